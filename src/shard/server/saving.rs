//! The SAVE, BGSAVE and BGREWRITEAOF commands. `control/persistence/schedule.rs` starts or refuses the work.

use std::rc::Rc;

use crate::commands::Error;
use crate::resp::Out;
use crate::shard::control::{ControlRequest, SaveOrder, SaveStart};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};

/// Runs SAVE. Unlike in Redis, other clients are served meanwhile.
pub(super) async fn save(call: Rc<TaskCall>) -> Result<Out, Error> {
    let saved = ask_control(&call.core, |answer| ControlRequest::SaveNow { reloads: false, answer });
    saved.await.ok_or(SHUTTING_DOWN)??;
    call.ok()
}

/// BGSAVE [SCHEDULE | CANCEL]
pub(super) async fn save_in_background(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let order = match args.len() {
        1 => SaveOrder::Save(start(&call, SaveStart::Now)),
        2 if args.is(1, "schedule") => SaveOrder::Save(start(&call, SaveStart::Soon)),
        2 if args.is(1, "cancel") => SaveOrder::Cancel,
        _ => return Err(Error::Syntax),
    };
    begin(&call, order).await
}

/// BGREWRITEAOF
pub(super) async fn rewrite(call: Rc<TaskCall>) -> Result<Out, Error> {
    begin(&call, SaveOrder::Rewrite(start(&call, SaveStart::Soon))).await
}

/// Returns when the work may start. A cut needs all locks, so it follows the client's own MULTI block.
fn start(call: &TaskCall, wanted: SaveStart) -> SaveStart {
    if call.locked { SaveStart::Later } else { wanted }
}

/// Waits until all writes so far are fsynced to the append-only file, if there is one. A MULTI block or script does not
/// wait, because its writes are logged only when it ends, and a rewrite may be waiting for its locks.
pub(super) async fn sync_log(call: &TaskCall) -> Result<(), Error> {
    if call.locked || call.applied || !call.here(|shard, _| shard.env.config.appendonly) {
        return Ok(());
    }
    let number = call.here(|shard, io| {
        shard.close_log(io);
        shard.env.shared.sequencer.next()
    });
    ask_control(&call.core, |answer| ControlRequest::SyncLog { number, answer }).await.ok_or(SHUTTING_DOWN)?
}

async fn begin(call: &TaskCall, order: SaveOrder) -> Result<Out, Error> {
    let begun = ask_control(&call.core, |answer| ControlRequest::Save { order, answer });
    let reply = begun.await.ok_or(SHUTTING_DOWN)??;
    build_reply(call.proto, |out| {
        out.simple(reply);
        Ok(())
    })
}
