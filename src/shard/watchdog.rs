//! Feeds the service manager's watchdog while every executor responds. A single hung executor thus gets the node
//! restarted.

use std::rc::Rc;

use tracing::warn;

use super::Shard;
use super::control::ControlRequest;
use super::mesh::tasks::{ask_control, on_all};
use crate::observe::daemon::Supervisor;
use crate::runtime::Core;

const FEEDS_PER_TIMEOUT: u32 = 4;

pub(super) async fn feed(core: Rc<Core<Shard>>) {
    let supervisor = Supervisor::detect(core.with(|shard, _| shard.env.config.supervised));
    let Some(timeout) = supervisor.watchdog_timeout() else { return };
    while ask_control(&core, ControlRequest::Status).await.is_some() {
        on_all(&core, |_, _| ()).await;
        if let Err(error) = supervisor.send_watchdog_ping() {
            warn!("{error}");
        }
        core.tasks.sleep(timeout / FEEDS_PER_TIMEOUT).await;
    }
}
