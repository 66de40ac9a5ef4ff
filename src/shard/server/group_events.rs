//! Passes `notify-keyspace-events` between this member's configuration and its group. `group/catalog/events.rs` has the
//! rules.

use std::rc::Rc;

use tracing::info;

use super::reconfigure::broadcast_config;
use crate::config::{Config, KeyspaceEvents};
use crate::runtime::Core;
use crate::shard::control::{CatalogRequest, ControlRequest};
use crate::shard::mesh::tasks::ask_control;
use crate::shard::rebalance::coordinator::with_config_lock;
use crate::shard::{Env, Shard};

/// Reports the value to the group, if it is among the names and values of a successful CONFIG SET.
pub(super) async fn publish(core: &Rc<Core<Shard>>, words: &[&[u8]]) {
    if core.with(|shard, _| shard.env.config.group.is_some())
        && let Some(pair) =
            words.as_chunks::<2>().0.iter().find(|pair| pair[0].eq_ignore_ascii_case(b"notify-keyspace-events"))
        && let Some(events) = KeyspaceEvents::parse(&String::from_utf8_lossy(pair[1]))
    {
        ask_control(core, |answer| ControlRequest::Catalog(CatalogRequest::ChangeEvents { events, answer })).await;
    }
}

/// Starts applying the group's value to all shards.
pub(in crate::shard) fn start_adoption(env: &Env) {
    let Some((core, tasks)) = env.executor() else { return };
    tasks.spawn(async move {
        // `None` means that the process is exiting.
        let _ = with_config_lock(&core, adopt).await;
    });
}

async fn adopt(core: Rc<Core<Shard>>) {
    let taken = ask_control(&core, |answer| ControlRequest::Catalog(CatalogRequest::TakeEvents(answer)));
    let Some(events) = taken.await.flatten() else { return };
    let mut config = core.with(|shard, _| Config::clone(&shard.env.config));
    if config.notify_keyspace_events != events {
        info!("Group: 'notify-keyspace-events' is now \"{}\", after a CONFIG SET on a primary.", events.letters());
        config.notify_keyspace_events = events;
        broadcast_config(&core, config).await;
    }
}
