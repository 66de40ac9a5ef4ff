//! Role changes, by REPLICAOF or by a failover. `control/roles.rs` has the control executor's steps.
//!
//! First the link to the old primary ends and everything received over it is applied. Then all shards take the new role
//! at the same moment, and finally the control executor does. Concurrent changes run one after the other.

use std::rc::Rc;

use crate::commands::Error;
use crate::config::PrimaryAddress;
use crate::runtime::{Core, SocketId};
use crate::session::table::ClientTable;
use crate::shard::barrier::{lock_all, run_at_barrier};
use crate::shard::control::ControlRequest;
use crate::shard::mesh::tasks::{TaskCall, ask_control};
use crate::shard::server::reconfigure;
use crate::shard::{Env, Shard, ShardIo, send_to_control};

const REPLICAOF_HOLDS_LOCKS_ERROR: Error =
    Error::text("ERR the role of the node cannot change in a transaction that also has commands over keys");

/// Runs REPLICAOF. Returns whether anything changed.
pub(crate) async fn replica_of(call: &TaskCall, target: Option<PrimaryAddress>) -> Result<bool, Error> {
    if call.here(|shard, _| holds_locks(&mut shard.clients, call.socket)) {
        // The role change locks all keys, so it would deadlock on the locks of the client's own MULTI block.
        return Err(REPLICAOF_HOLDS_LOCKS_ERROR);
    }
    Ok(change_role(&call.core, target).await)
}

/// Makes the node a replica of `target`, or a primary if `target` is `None`. Returns whether anything changed.
pub(crate) async fn change_role(core: &Rc<Core<Shard>>, target: Option<PrimaryAddress>) -> bool {
    let wanted = target.clone();
    let begun = ask_control(core, |answer| ControlRequest::BeginRoleChange { target: wanted, answer });
    let Some(Some(logs)) = begun.await else { return false };
    let Some(lock) = lock_all(core).await else { return false };
    let role = target.clone();
    let primary = target.clone();
    let take = move |shard: &mut Shard, io: &mut ShardIo| shard.take_role(io, role.as_ref(), logs);
    let number = run_at_barrier(core, take).await;
    let done = ask_control(core, |answer| ControlRequest::TakeRole { target, number, answer });
    done.await;
    core.with(|shard, io| shard.end_transaction(io, lock));
    // Update the configuration after unlocking, so that keys do not stay locked while this waits for another
    // configuration change.
    reconfigure::set_primary(core, primary).await;
    ask_control(core, ControlRequest::EndRoleChange).await;
    true
}

/// Starts a role change that the control executor has requested. If `reports` is set, notifies the control executor
/// when the change is done or turns out to be unnecessary.
pub(super) fn start(env: &Env, target: Option<PrimaryAddress>, reports: bool) {
    let Some((core, tasks)) = env.executor() else {
        return; // the executor is stopping
    };
    tasks.spawn(async move {
        change_role(&core, target).await;
        if reports {
            core.with(|_, io| send_to_control(io, ControlRequest::RoleChanged));
        }
    });
}

/// Returns whether a client's running MULTI block holds locks.
fn holds_locks(clients: &mut ClientTable, socket: SocketId) -> bool {
    let connection = clients.get_mut(socket);
    connection.and_then(|connection| connection.client.block.running.as_ref()?.transaction).is_some()
}

impl Shard {
    fn take_role(&mut self, io: &mut ShardIo, target: Option<&PrimaryAddress>, logs: bool) {
        self.replication.primary = target.cloned();
        match target {
            Some(_) => self.become_replica(io),
            None => self.become_primary(io, logs),
        }
    }
}
