//! Replication commands: REPLICAOF, ROLE, FAILOVER, WAIT, and a replica's handshake up to its handover.
//!
//! The work is done elsewhere: REPLICAOF in `shard/replication/role_change.rs`, and PSYNC, FAILOVER and WAIT in
//! `control/replication/primary/`.

use std::rc::Rc;

use tracing::info;

use super::group;
use crate::commands::blocking::{TimeoutReply, deadline_from_millis};
use crate::commands::lookup::CommandId;
use crate::commands::options::int;
use crate::commands::replication::{ReplconfReply, primary_address};
use crate::commands::{self, Error, Outcome};
use crate::config::PrimaryAddress;
use crate::observe::replication::{Failover, LinkState, LinkStatus, ReplicaState, Status};
use crate::resp::{Args, Out, Writer};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::control::{Acknowledged, ControlRequest, Durability, GroupRequest, WaitFor};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::replication::role_change;
use crate::shard::transactions::blocking::AOF_DISABLED_ERROR;
use crate::shard::{Env, Shard, ShardIo, send_to_control};

const WAIT_ON_REPLICA: Error = Error::text(
    "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is configured to be \
     writable (which is not the default) writes to replicas are just local and are not propagated.",
);

const WAITAOF_ON_REPLICA: Error = Error::text(
    "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local and are not propagated.",
);

/// Returns the replication status. A replica has no link to its primary while it loads its files or switches to another
/// primary. It must still be reported as a replica, so a link that is down is filled in. So is a
/// primary without its quorum, which load balancers must not choose.
pub(super) async fn status(call: &TaskCall) -> Result<Status, Error> {
    let mut status = ask_control(&call.core, ControlRequest::Status).await.ok_or(SHUTTING_DOWN)?;
    if status.link.is_none() {
        let down = |PrimaryAddress { host, port }| LinkStatus {
            host,
            port,
            last_io_s: -1,
            down_since_s: -1,
            ..LinkStatus::default()
        };
        let primary = call.here(|shard, _| match shard.env.check_quorum() {
            Ok(()) => shard.replication.primary(&shard.env).cloned(),
            Err(_) => Some(PrimaryAddress::unknown()),
        });
        status.link = primary.map(down);
    }
    Ok(status)
}

// REPLICAOF

/// REPLICAOF host port | NO ONE
pub(super) async fn replica_of(call: Rc<TaskCall>) -> Result<Out, Error> {
    let target = primary_address(&call.args())?;
    let now = status(&call).await?;
    if now.group.is_some() {
        return Err(group::REPLICAOF_IN_GROUP);
    }
    if now.failover != Failover::None {
        return Err(Error::text("ERR REPLICAOF not allowed while failing over."));
    }
    let wanted = target.clone();
    let changed = role_change::replica_of(&call, target).await?;
    let who = call.here(|shard, _| describe_caller(&shard.clients, &call));
    match (&wanted, changed) {
        (None, true) => info!("MASTER MODE enabled (user request from '{who}')"),
        (Some(primary), true) => {
            info!("REPLICAOF {}:{} enabled (user request from '{who}')", primary.host, primary.port);
        }
        (None, false) => {}
        (Some(_), false) => {
            info!(
                "REPLICAOF would result into synchronization with the master we are already connected with. No operation performed."
            );
            return build_reply(call.proto, |out| {
                out.simple("OK Already connected to specified master");
                Ok(())
            });
        }
    }
    call.ok()
}

/// Describes the calling client for a log line.
fn describe_caller(clients: &ClientTable, call: &TaskCall) -> String {
    let asking = clients.iter().map(|connection| &connection.client).find(|client| client.id == call.client_id);
    match asking {
        Some(client) => format!("id={} addr={} name={}", client.id, client.address(), client.identity.name),
        None => format!("id={}", call.client_id),
    }
}

/// FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]
pub(super) async fn failover(call: Rc<TaskCall>) -> Result<Out, Error> {
    let request = commands::replication::failover(&call.args())?;
    if call.here(|shard, _| shard.env.config.group.is_some()) {
        return group::ask(&call, GroupRequest::FailOver(request)).await;
    }
    let done = ask_control(&call.core, |answer| ControlRequest::FailOver { request, answer });
    done.await.ok_or(SHUTTING_DOWN)?.map_err(Error::text)?;
    call.ok()
}

// ROLE

pub(super) async fn role(call: Rc<TaskCall>) -> Result<Out, Error> {
    let status = status(&call).await?;
    build_reply(call.proto, |out| {
        write_role(out, &status);
        Ok(())
    })
}

fn write_role(out: &mut Writer<'_>, status: &Status) {
    match &status.link {
        None => {
            let online = || status.replicas.iter().filter(|replica| replica.state == ReplicaState::Online);
            out.array(3);
            out.bulk_str("master");
            out.int(status.offset as i64);
            out.array(online().count());
            for replica in online() {
                out.array(3);
                out.bulk_str(&replica.ip);
                out.bulk_int(replica.port.into());
                out.bulk_int(replica.offset as i64);
            }
        }
        Some(link) => {
            out.array(5);
            out.bulk_str("slave");
            out.bulk_str(&link.host);
            out.int(link.port.into());
            out.bulk_str(link.reported_state().name());
            out.int(if link.reported_state() == LinkState::Connected { status.offset as i64 } else { -1 });
        }
    }
}

// REPLCONF, PSYNC, SYNC, WAIT and WAITAOF

/// Runs REPLCONF, which records what a replica announces before its PSYNC.
pub(super) fn replconf(client: &mut Client, args: &Args<'_>, out: &mut Out) -> Outcome {
    let capabilities = client.identity.capabilities.get_or_insert_default();
    if commands::replication::replconf(capabilities, args)? == ReplconfReply::Ok {
        Writer::new(out, client.session.proto).ok();
    }
    Ok(())
}

/// Runs PSYNC or SYNC by handing the connection to the control executor, which replies.
pub(super) fn psync(clients: &mut ClientTable, client: &mut Client, args: &Args<'_>) {
    // As in Redis, a monitor already counts as a replica and gets no reply.
    if client.monitor {
        return;
    }
    let capabilities = client.identity.capabilities.take().unwrap_or_default();
    clients.hand_over(client, args, *capabilities);
}

impl Shard {
    /// Runs WAIT or WAITAOF. It waits for all writes made so far by any client, not just those of the calling client.
    pub(super) fn wait(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        wait: Result<Wait, Error>,
    ) {
        let Wait { replicas, place, until_ms } = match wait {
            Ok(wait) => wait,
            Err(error) => return self.answer(client, id, args, |_, _, _| Err(error)),
        };
        let timeout_ms = until_ms.map_or(0, |until_ms| until_ms - self.env.now.steady_ms);
        let on_timeout = match place {
            Durability::Memory if client.session.modes.in_block => {
                return self.start_call(client, id, args, count_acknowledged);
            }
            Durability::Disk { .. } if client.session.modes.in_block => {
                return self.start_call(client, id, args, count_fsynced);
            }
            Durability::Memory => TimeoutReply::Int(0),
            Durability::Disk { .. } => TimeoutReply::Pair(0, 0),
        };
        // As in Redis, a client that has not written has nothing to wait for.
        let target = if client.wrote { self.wait_target_for_all_writes(io) } else { WaitFor::Nothing };
        let who = self.wait_for_replicas(io, client, id, args, until_ms, on_timeout);
        send_to_control(io, ControlRequest::Wait { who, replicas, place, target, timeout_ms });
    }
}

/// The arguments of WAIT or WAITAOF.
pub(super) struct Wait {
    replicas: usize,
    place: Durability,
    until_ms: Option<u64>,
}

/// Parses WAIT numreplicas timeout.
pub(super) fn parse_wait(env: &Env, args: &Args<'_>) -> Result<Wait, Error> {
    if env.role.is_replica() {
        return Err(WAIT_ON_REPLICA);
    }
    let replicas = usize::try_from(int(args.get(1))?).unwrap_or(0);
    Ok(Wait { replicas, place: Durability::Memory, until_ms: deadline_from_millis(args.get(2), env.now.steady_ms)? })
}

/// Parses WAITAOF numlocal numreplicas timeout.
pub(super) fn parse_wait_aof(env: &Env, args: &Args<'_>) -> Result<Wait, Error> {
    let local = match int(args.get(1))? {
        0 => false,
        1 => true,
        _ => return Err(Error::text("ERR value is out of range, value must between 0 and 1")),
    };
    let replicas = int(args.get(2))?;
    let replicas = usize::try_from(replicas).map_err(|_| Error::text("ERR value is out of range, must be positive"))?;
    let until_ms = deadline_from_millis(args.get(3), env.now.steady_ms)?;
    if env.role.is_replica() {
        return Err(WAITAOF_ON_REPLICA);
    }
    if local && !env.config.appendonly {
        return Err(AOF_DISABLED_ERROR);
    }
    Ok(Wait { replicas, place: Durability::Disk { local }, until_ms })
}

/// Runs WAIT inside a MULTI block or script, where it reports the current count without waiting.
pub(super) async fn count_acknowledged(call: Rc<TaskCall>) -> Result<Out, Error> {
    call.here(|shard, _| parse_wait(&shard.env, &call.args()))?;
    let acknowledged = count_now(&call, Durability::Memory).await.ok_or(WAIT_ON_REPLICA)?;
    call.int(acknowledged.replicas as i64)
}

/// Runs WAITAOF inside a MULTI block or script, without waiting.
pub(super) async fn count_fsynced(call: Rc<TaskCall>) -> Result<Out, Error> {
    call.here(|shard, _| parse_wait_aof(&shard.env, &call.args()))?;
    let acknowledged = count_now(&call, Durability::Disk { local: false }).await.ok_or(WAITAOF_ON_REPLICA)?;
    build_reply(call.proto, |out| {
        out.array(2);
        out.int(acknowledged.local.into());
        out.int(acknowledged.replicas as i64);
        Ok(())
    })
}

/// Returns which nodes have all writes so far, or `None` on a replica.
async fn count_now(call: &TaskCall, place: Durability) -> Option<Acknowledged> {
    let target = call.here(|shard, io| shard.wait_target_for_all_writes(io));
    ask_control(&call.core, |answer| ControlRequest::CountAcknowledged { place, target, answer }).await.flatten()
}
