//! The CONFIG command: GET, SET, REWRITE and RESETSTAT. A change reaches every shard before the reply is sent.
//! `config/get_set.rs` validates it, and `reconfigure.rs` applies it.

use std::rc::Rc;

use tracing::info;

use super::saving::sync_log;
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::config::{self, Config, Origin};
use crate::resp::Out;
use crate::session::client::Client;
use crate::session::upstream::Path;
use crate::shard::control::ControlRequest;
use crate::shard::mesh::tasks::{TaskCall, ask_control, build_reply};
use crate::shard::server::{group_events, group_users, reconfigure};

pub(super) async fn config(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let args = call.args();
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    match name {
        "get" => {
            let patterns: Vec<&[u8]> = args.iter_from(2).collect();
            let found = call.here(|shard, _| config::get(&shard.env.config, &patterns));
            return build_reply(call.proto, |out| {
                out.map(found.len());
                for (name, value) in &found {
                    out.bulk_str(name);
                    out.bulk(value);
                }
                Ok(())
            });
        }
        "set" => set(&call).await?,
        "rewrite" => {
            reconfigure::rewrite(&call.core).await.map_err(Error::with)?;
            info!("CONFIG REWRITE executed with success.");
        }
        "resetstat" => {
            let reset = ask_control(&call.core, ControlRequest::ResetStats);
            call.on_all(|shard, _| {
                shard.metrics.stats.reset();
                shard.metrics.slots.reset_where(|_| true);
                shard.data.keyspace_mut().reset_stats();
                shard.env.shared.scripting.registry.reset_stats();
            })
            .await;
            reset.await;
        }
        _ => return Err(Error::Syntax),
    }
    call.ok()
}

async fn set(call: &TaskCall) -> Result<(), Error> {
    let args = call.args();
    if args.len() % 2 == 1 {
        return Err(Error::Syntax);
    }
    let words: Vec<&[u8]> = args.iter_from(2).collect();
    let names = |name: &str| words.iter().step_by(2).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    if names("appendonly") || names("dir") {
        // Ignore a failed sync: a failing disk must not prevent the operator from turning the append-only file off or
        // moving it.
        let _ = sync_log(call).await;
    }
    let pairs = words.as_chunks::<2>().0.iter().map(|pair| (pair[0].to_vec(), pair[1].to_vec())).collect();
    let origin = call.here(|shard, _| shard.clients.get(call.socket).map_or(Origin::Remote, origin_of));
    let receipt = reconfigure::set(&call.core, pairs, origin).await.map_err(Error::with)?;
    group_events::publish(&call.core, &words).await;
    group_users::confirm(&call.core, receipt).await?;
    if names("dir") { sync_log(call).await } else { Ok(()) }
}

fn origin_of(client: &Client) -> Origin {
    if is_local(client) { Origin::Local } else { Origin::Remote }
}

/// Returns whether a client may call DEBUG.
pub(crate) fn may_debug(config: &Config, client: &Client) -> bool {
    Config::permits(config.enable_debug_command, origin_of(client))
}

fn is_local(client: &Client) -> bool {
    let has_local_address = client.identity.ends.peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    client.identity.unix_path.is_some() || has_local_address && client.identity.path == Path::Direct
}
