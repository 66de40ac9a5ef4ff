//! The CLUSTER command family. Shards answer the subcommands about keys, and the cluster state machine
//! (`cluster/commands.rs`) answers the rest. A single node with `core-endpoints` presents each of its shards as a node.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use tracing::warn;

use crate::cluster::Viewer;
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::commands::options::int;
use crate::keyspace::Keyspace;
use crate::observe::cluster_view::{ClusterView, ShardNode};
use crate::resp::{Args, Out};
use crate::session::Routing;
use crate::shard::Env;
use crate::shard::cluster::{NOT_ENABLED, await_removal, drop_slots, flush_slot};
use crate::shard::control::{ClusterCommand, ClusterControl, ControlRequest};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::role::Role;
use crate::slots::{self, SLOTS, SlotSet};
use crate::transaction::locks::{Claims, Mode};

const INVALID_SLOT: Error = Error::text("ERR Invalid slot");
const INVALID_SLOT_OR_COUNT: Error = Error::text("ERR Invalid slot or number of keys");

pub(super) async fn cluster(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let (name, config) = call.here(|shard, _| (shard.env.commands.get(id).name, shard.env.config.clone()));
    match name {
        "setslot" if call.applied => apply_replicated_set_slot(&call).await,
        "flushslot" if call.applied || config.cluster_enabled => flush_slot(call).await,
        _ if !config.cluster_enabled && !config.core_endpoints => Err(NOT_ENABLED),
        "keyslot" => call.int(slots::cluster_slot_of(call.args().get(2)).into()),
        "countkeysinslot" => {
            let (slot, db) = (parse_slot(&call.args())?, call.database);
            call.int(with_slot_locked(&call, slot, move |keys| keys.count_in_slots(db, slot..=slot)).await? as i64)
        }
        "getkeysinslot" => keys_in_slot(&call).await,
        "slot-stats" => super::slot_stats::slot_stats(&call).await,
        _ if !config.cluster_enabled => describe_shards_as_nodes(&call, name).await,
        "reset" | "replicate" => reset_or_replicate(&call, name).await,
        _ => ask_cluster_state_machine(&call, name).await,
    }
}

/// Passes a subcommand of CLUSTER or DEBUG to the cluster state machine.
pub(super) async fn ask_cluster_state_machine(call: &TaskCall, name: &'static str) -> Result<Out, Error> {
    if !call.here(|shard, _| shard.env.config.cluster_enabled) {
        return Err(NOT_ENABLED);
    }
    let viewer = viewer(call).await;
    if name == "setslot"
        && call.args().is(3, "importing")
        && !(call.applied || call.locked)
        && let Ok(slot) = parse_slot(&call.args())
    {
        await_removal(call, slot).await;
    }
    let depends_on_keys =
        matches!(name, "flushslots" | "replicate" | "reset") || name == "setslot" && call.args().is(3, "node");
    // Keep all keys locked from the check for keys until the new topology applies. A key written in between would be
    // stranded on this node.
    let lock = if depends_on_keys { call.lock_all(Mode::Shared).await? } else { None };
    let command = Box::new(ClusterCommand {
        name,
        args: call.args().to_owned(),
        proto: call.proto,
        viewer,
        has_keys: depends_on_keys && has_keys(call, name).await,
        from_primary: call.applied,
        holds_locks: call.locked,
    });
    let reply = ask_control(&call.core, |answer| ControlRequest::Cluster(ClusterControl::Command { command, answer }));
    if lock.is_some() {
        // Unlock as soon as the topology is applied. The command's reply also waits for the disk and for any role
        // change, and a role change needs these locks.
        ask_control(&call.core, |answer| ControlRequest::Cluster(ClusterControl::AwaitTopology(answer))).await;
        call.unlock(lock);
    }
    reply.await.ok_or(SHUTTING_DOWN)?
}

/// See [`crate::cluster::Request::has_keys`]. The caller has locked all keys.
async fn has_keys(call: &TaskCall, name: &str) -> bool {
    if name != "setslot" {
        return call.on_live(|shard, _| shard.data.key_count() > 0).await.contains(&true);
    }
    // The state machine reports an invalid slot with its own error.
    let Ok(slot) = parse_slot(&call.args()) else { return false };
    call.on(call.slots().shard_of(slot), move |shard, _| shard.data.keyspace().has_keys_in(slot)).await.unwrap_or(true)
}

/// Applies a CLUSTER SETSLOT received from the primary, since Valkey replicates that command. It changes no data, so a
/// failure does not break the replication stream.
async fn apply_replicated_set_slot(call: &TaskCall) -> Result<Out, Error> {
    let follows = call.here(|shard, _| shard.env.config.cluster_enabled && shard.env.role != Role::Restoring);
    if follows && let Err(error) = ask_cluster_state_machine(call, "setslot").await {
        warn!("A CLUSTER SETSLOT of the primary has no effect here: {}", String::from_utf8_lossy(error.message()));
    }
    call.ok()
}

/// Runs RESET or REPLICATE. A replica that becomes a primary without slots drops all its keys.
async fn reset_or_replicate(call: &TaskCall, name: &'static str) -> Result<Out, Error> {
    let is_replica = || call.here(|shard, _| shard.cluster.topology().primary.is_some());
    let was_replica = is_replica();
    let reply = ask_cluster_state_machine(call, name).await?;
    if was_replica && !is_replica() {
        let all: SlotSet = (0..SLOTS).collect();
        if call.locked {
            call.on_all(move |shard, io| shard.begin_removal(io, &all)).await;
        } else {
            drop_slots(&call.core, all).await;
        }
    }
    Ok(reply)
}

async fn keys_in_slot(call: &TaskCall) -> Result<Out, Error> {
    let (args, db) = (call.args(), call.database);
    let (Ok(slot @ 0..SLOTS), Ok(max)) = (u16::try_from(int(args.get(2))?), usize::try_from(int(args.get(3))?)) else {
        return Err(INVALID_SLOT_OR_COUNT);
    };
    let collect = move |keys: &Keyspace| {
        let mut found = Vec::new();
        keys.keys_in_slot(db, slot, max, |key| found.push(key.to_vec()));
        found
    };
    let found = with_slot_locked(call, slot, collect).await?;
    build_reply(call.proto, |out| {
        out.array(found.len());
        found.iter().for_each(|key| out.bulk(key));
        Ok(())
    })
}

/// Runs `look` on the shard that owns a slot, while none of its keys is lent to another shard. A lost slot
/// gives the empty result.
async fn with_slot_locked<R: Default + Send + 'static>(
    call: &TaskCall,
    slot: u16,
    look: impl FnOnce(&Keyspace) -> R + Send + 'static,
) -> Result<R, Error> {
    call.on_locked(call.slots().shard_of(slot), Claims::all(Mode::Shared), move |shard, _| {
        // A group hides both ends of a transfer as imports. Other imports are counted, as in Valkey.
        let is_transferred = shard.env.config.group.is_some() && shard.data.importing().contains(slot);
        if is_transferred || shard.data.has_lost(slot) { R::default() } else { look(shard.data.keyspace()) }
    })
    .await
}

fn parse_slot(args: &Args<'_>) -> Result<u16, Error> {
    u16::try_from(int(args.get(2))?).ok().filter(|slot| *slot < SLOTS).ok_or(INVALID_SLOT)
}

async fn viewer(call: &TaskCall) -> Viewer {
    let ((home, socket), uses_tls) = (call.sender, call.routing.has(Routing::TLS));
    let viewer = call.on(home, move |shard, _| {
        let local = shard.clients.get(socket).and_then(|client| client.identity.ends.local);
        Viewer { uses_tls, local_ip: local.map(|local| local.ip().to_canonical()) }
    });
    viewer.await.unwrap_or_default()
}

async fn describe_shards_as_nodes(call: &TaskCall, name: &str) -> Result<Out, Error> {
    let local_ip = viewer(call).await.local_ip;
    let view = call.here(|shard, _| cluster_view(&shard.env, local_ip));
    build_reply(call.proto, |out| {
        match name {
            "slots" => view.write_slots(out),
            "shards" => view.write_shards(out),
            "nodes" => view.write_nodes(out),
            "info" => view.write_info(out),
            "myid" => view.write_my_id(out),
            _ => return Err(NOT_ENABLED),
        }
        Ok(())
    })
}

fn cluster_view(env: &Env, local_ip: Option<IpAddr>) -> ClusterView {
    let announced = &env.config.cluster_announce_ip;
    let host = if announced.is_empty() {
        local_ip.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string()
    } else {
        announced.clone()
    };
    let nodes = (0..env.shards()).map(|shard| ShardNode {
        id: env.shared.of(shard).node_id.clone(),
        // The port always exists: start-up and CONFIG SET reject a base port that is too high for the shard count.
        port: env.config.core_port(shard as u32).unwrap_or(0),
        slots: env.slots.range_of(shard),
    });
    ClusterView::of_shards(host, nodes.collect(), env.id, 0)
}
