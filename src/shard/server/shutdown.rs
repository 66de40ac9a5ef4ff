//! The SHUTDOWN command, and a shard's part in a shutdown. Signals arrive in `control/shutdown.rs`.
//!
//! First the control executor lets replicas catch up and writes the files. Then every shard stops accepting, ready
//! replies are sent, and each executor exits after its tick.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use tracing::warn;

use crate::commands::Error;
use crate::resp::Out;
use crate::shard::control::{ControlRequest, Shutdown};
use crate::shard::mesh::tasks::{TaskCall, ask_control};
use crate::shard::scripts::check_no_busy_locks;
use crate::shard::{Message, Shard, ShardIo};

pub(super) async fn shutdown(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let has = |word: &str| (1..args.len()).any(|i| args.is(i, word));
    let known =
        |i: usize| ["save", "nosave", "now", "force", "safe", "failover", "abort"].iter().any(|word| args.is(i, word));
    if !(1..args.len()).all(known) || (has("save") && has("nosave")) || (has("abort") && args.len() > 2) {
        return Err(Error::Syntax);
    }
    if has("abort") {
        let aborted = ask_control(&call.core, ControlRequest::AbortShutdown);
        return match aborted.await {
            Some(true) => call.ok(),
            Some(false) | None => Err(Error::text("ERR No shutdown in progress.")),
        };
    }
    if !has("nosave") {
        call.here(|shard, _| check_no_busy_locks(&shard.env))?;
    }
    warn!("User requested shutdown...");
    let saves = has("save").then_some(true).or(has("nosave").then_some(false));
    let how = Shutdown { saves, now: has("now"), force: has("force"), safe: has("safe"), fails_over: has("failover") };
    let ends = ask_control(&call.core, |answer| ControlRequest::ShutDown { how, answer });
    // An answer means that the shutdown failed. Otherwise the connection ends with the process.
    ends.await.map_or(Ok(Out::default()), |_| Err(Error::text("ERR Errors trying to SHUTDOWN. Check logs.")))
}

impl Shard {
    /// Starts an orderly stop of all executors.
    pub(crate) fn shut_down(&mut self, io: &mut ShardIo) {
        if self.env.shared.process.stopping.swap(true, Ordering::SeqCst) {
            return;
        }
        let own = self.env.id;
        for executor in io.executors().filter(|executor| *executor != own) {
            io.post(executor, Message::Stop);
        }
        self.stop_serving(io);
    }

    /// Stops accepting connections, and stops the executor after this tick.
    pub(crate) fn stop_serving(&mut self, io: &mut ShardIo) {
        io.retain_listeners(|_, _| false);
        if self.env.config.group.is_some() {
            self.invalidator().invalidate_everything(|_| true);
        }
        self.stop = true;
        io.tick_again();
    }
}
