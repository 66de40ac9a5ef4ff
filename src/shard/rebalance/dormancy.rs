//! Which shards are *live*, and which are *dormant*. A dormant shard has no slots and no clients, so commands on keys,
//! subscriptions and clients leave it out. It still accepts connections for the active shards, and still receives
//! changes of the configuration, the users, the role and the topology.
//!
//! Each shard has its own list of live shards, [`Env::live`], which commands read without synchronisation.
//!
//! These leave a dormant shard out: commands on keys, MULTI, scripts and functions, pub/sub, DBSIZE, KEYS, SCAN,
//! RANDOMKEY, FLUSHDB, FLUSHALL, SWAPDB, CLIENT TRACKING, LIST, KILL and UNBLOCK, and INFO with only `server`,
//! `clients`, `replication`, `cluster` or `keyspace`.
//!
//! These include it: other forms of INFO, MEMORY except USAGE, SLOWLOG, COMMANDLOG, LATENCY, HOTKEYS, ACL LOG, CLUSTER
//! SLOT-STATS, CONFIG SET and RESETSTAT, CLIENT PAUSE and UNPAUSE, MONITOR, snapshots, SHUTDOWN, DEBUG, and the notice
//! that a long script has ended.
//!
//! Invariants
//! - A shard is in every list before it gets a slot or a client ([`revive`]), and leaves the first list only after it
//!   has none ([`retire_unused`]). Lists therefore differ only in shards that no command can be on.
//! - Shard B knows the `BCAST` prefixes of shard A exactly if B is in A's list. A announces them when
//!   it adds B and withdraws them when it removes B, by the same way as each later change.
//! - A request for the whole-node lock covers the list at its time. Slots move only while no such request exists, and
//!   after the revival, so the lock covers every key.
//! - The first shard and the active shards are live. With `core-endpoints`, every shard is, because a client may
//!   connect to any.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::pubsub::Change;
use crate::runtime::Core;
use crate::session::table::ClientTable;
use crate::shard::mesh::tasks::{ask_task, drain_mailboxes, on_all, on_each};
use crate::shard::{Env, Notice, Shard, ShardIo, post_notice};
use crate::tracking::Mode;

/// Makes the first `count` shards live. Afterwards they may get slots and clients.
pub(super) async fn revive(core: &Rc<Core<Shard>>, count: usize) {
    let add = move |core: Rc<Core<Shard>>| async move {
        core.with(|shard, io| shard.env.set_live(&shard.clients, io, |id, is_live| is_live || id < count));
        // This delivers the announcements. It also completes what this shard sent under its shorter list, such as a
        // FLUSHALL, before a client of a revived shard can observe it.
        drain_mailboxes(&core).await;
    };
    let answers: Vec<_> = (0..core.with(|shard, _| shard.env.shards())).map(|id| ask_task(core, id, add)).collect();
    for answer in answers {
        answer.await;
    }
}

/// Returns the live shards that are inactive and seem to have neither slots nor clients. Sends no message.
pub(super) fn unused_shards(env: &Env) -> Vec<usize> {
    let is_unused = |id: &usize| !env.config.core_endpoints && *id >= env.shared.active_shards() && is_empty(env, *id);
    env.live.iter().copied().filter(is_unused).collect()
}

/// Makes the unused shards dormant. No slot move and no change of the active shards may run meanwhile.
pub(super) async fn retire_unused(core: &Rc<Core<Shard>>) {
    // A shard that has answered assigns no more clients to an inactive shard, and has counted those that it assigned.
    on_all(core, |_, _| ()).await;
    let unused = core.with(|shard, _| unused_shards(&shard.env));
    let answers = on_each(core, &unused, |shard, _| shard.prepare_to_retire().then_some(shard.env.id)).await;
    let retiring: Arc<[usize]> = answers.into_iter().flatten().collect();
    if !retiring.is_empty() {
        on_all(core, move |shard, io| {
            shard.env.set_live(&shard.clients, io, |id, is_live| is_live && !retiring.contains(&id))
        })
        .await;
    }
}

/// Returns whether a shard has no slots and no clients, not even in transit.
fn is_empty(env: &Env, id: usize) -> bool {
    env.shared.of(id).clients.load(Ordering::Relaxed) == 0 && env.slots.runs().all(|(_, owner)| owner != id)
}

/// Returns the number of changes to the data of the shards that are not in `live`.
pub(in crate::shard) fn changes_of_dormant(env: &Env, live: &[usize]) -> u64 {
    let dormant = (0..env.shards()).filter(|id| live.binary_search(id).is_err());
    dormant.map(|id| env.shared.of(id).changes.load(Ordering::Relaxed)).sum()
}

impl Env {
    /// Replaces the list of live shards. `rule` gets each shard, and whether it is live so far.
    fn set_live(&mut self, clients: &ClientTable, io: &mut ShardIo, rule: impl Fn(usize, bool) -> bool) {
        let before = self.live.clone();
        let was_live = |id: usize| before.binary_search(&id).is_ok();
        let after: Arc<[usize]> = (0..self.shards()).filter(|id| rule(*id, was_live(*id))).collect();
        for (change, list, other) in [(Change::Joined, &after, &before), (Change::Left, &before, &after)] {
            let is_changed = |id: &usize| *id != self.id && other.binary_search(id).is_err();
            let changed: Vec<usize> = list.iter().copied().filter(is_changed).collect();
            if !changed.is_empty() {
                announce_prefixes(clients, io, &changed, change);
            }
        }
        self.live = after;
    }
}

impl Shard {
    /// Publishes this shard's final change count, and returns whether the work of its former clients has ended.
    fn prepare_to_retire(&self) -> bool {
        self.env.shared.of(self.env.id).changes.store(self.data.changes(), Ordering::Relaxed);
        !self.slot_moves.has_calls()
            && self.transactions.is_idle_except(0)
            && self.batches.is_idle()
            && self.sequenced.is_idle()
            && self.scripts.is_idle()
            && !self.client_memory.has_credit_work()
    }
}

/// Announces or withdraws the `BCAST` prefixes of this shard's clients.
fn announce_prefixes(clients: &ClientTable, io: &mut ShardIo, to: &[usize], change: Change) {
    let mut post = |notice: &dyn Fn() -> Notice| to.iter().for_each(|id| post_notice(io, *id, notice()));
    for client in clients.iter().map(|connection| &connection.client) {
        if let Some(settings) = client.tracking.as_deref().filter(|settings| settings.mode == Mode::Broadcast) {
            post(&|| match change {
                Change::Joined => Notice::TracksPrefixes(client.socket, settings.clone()),
                Change::Left => Notice::UntracksPrefixes(client.socket, settings.clone()),
            });
        }
    }
}
