//! Drives the SSD tier on one shard: one step of spilling and reclaiming per tick, and the fetches for replies,
//! snapshots and migrations. `keyspace/tiering/` chooses the values, and `tier/` stores them.
//!
//! Invariants
//! - While any shard expects to free memory by spilling, no key is evicted and no write is refused. Writers wait at
//!   `maxmemory` instead, and so do loads and a primary's stream.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::Data;
use crate::base::swarm::threshold;
use crate::base::{clock, memory};
use crate::keyspace::{ColdWindow, Move};
use crate::resp::Out;
use crate::runtime::task::Sender;
use crate::runtime::{Core, Signal, SocketId};
use crate::session::client::Client;
use crate::shard::{Env, Shard, ShardIo};
use crate::tier::{self, Reader, Stub, Tier, Values};

pub(in crate::shard) const SIGNAL_TOKEN: u32 = 3;
/// How often work that waits for the tier's writes looks again.
pub(crate) const TIER_POLL: Duration = Duration::from_millis(1);
/// Strings are spilled above the first percentage of `maxmemory`, and promoted below the second.
const SPILL_PERCENT: usize = 90;
const PROMOTION_PERCENT: usize = 95;
/// The swarm test lowers this, so that it spills without a `maxmemory`.
const MAX_WARM_BYTES: usize = usize::MAX;
/// The cold bytes that the edits of one tick may bring into memory before they must make room themselves.
const MAX_WARMED_BYTES: usize = 4 << 20;

enum Purpose {
    Reply { socket: SocketId, client_id: u64 },
    Snapshot(ColdWindow),
    Moves(Vec<Move>),
    Task(Sender<Values>),
}

/// Fetches values for a task. Returns `None` if there are none.
pub(in crate::shard) async fn fetch(core: &Core<Shard>, stubs: Vec<Stub>) -> Option<Values> {
    stubs.first()?;
    let (sender, receiver) = core.tasks.oneshot();
    core.with(|shard, _| shard.data.tier.as_mut().map(|driver| driver.reader.fetch(Purpose::Task(sender), stubs)))?;
    receiver.await
}

pub(super) struct TierDriver {
    tier: &'static Tier,
    reader: Reader<Purpose>,
    /// Without a descriptor for this, the shard polls.
    signal: Option<Arc<Signal>>,
    is_spiller: bool,
}

impl Data {
    pub(in crate::shard) fn start_tier(&mut self, io: &mut ShardIo) {
        let Some(tier) = tier::get() else { return };
        let signal = Signal::new().inspect_err(|error| warn!("A shard must poll the tier: {error}")).ok().map(Arc::new);
        let raised = signal.clone().inspect(|signal| io.watch(SIGNAL_TOKEN, signal.fd()));
        let reader = Reader::new(move || raised.iter().for_each(|signal| signal.raise()));
        self.tier = Some(Box::new(TierDriver { tier, reader, signal, is_spiller: false }));
        self.keyspace.tiering.is_on = true;
    }

    pub(in crate::shard) fn on_tier_signal(&self) {
        self.tier.iter().flat_map(|driver| &driver.signal).for_each(|signal| signal.take());
    }

    /// Returns whether spilling will make room, on this shard or another.
    #[inline]
    pub(in crate::shard) fn tier_makes_room(&mut self, env: &Env) -> bool {
        let Some(driver) = &mut self.tier else { return false };
        let (tier, tiering) = (driver.tier, &self.keyspace.tiering);
        let is_spiller = tiering.spiller.has_candidates()
            && !tier.queue.is_failing(env.now.steady_ms)
            && (tier.extents.has_room() || tiering.mover.is_reclaiming(tier));
        if is_spiller != std::mem::replace(&mut driver.is_spiller, is_spiller) {
            tier.count_spiller(is_spiller);
        }
        tier.has_spillers()
    }

    /// Takes the next piece of a client's cold output if that may be sent, and fetches the one after it.
    #[cold]
    pub(in crate::shard) fn take_cold_piece(&mut self, client: &mut Client) -> Option<Out> {
        let (driver, cold) = (self.tier.as_mut()?, client.output.cold.as_mut()?);
        let piece = if client.output.sending_bytes == 0 { cold.take_piece() } else { None };
        if cold.len() == 0 {
            client.output.cold = None;
        } else if let Some(stubs) = cold.next_fetch() {
            driver.reader.fetch(Purpose::Reply { socket: client.socket, client_id: client.id }, stubs);
        }
        piece
    }

    pub(super) fn fetch_for_snapshot(&mut self) {
        while let Some(driver) = &mut self.tier
            && let Some((window, stubs)) = self.keyspace.take_cold_window()
        {
            driver.reader.fetch(Purpose::Snapshot(window), stubs);
        }
    }

    /// Spills between commands if short edits have loaded many values, as a block or script cannot wait for a tick.
    #[inline]
    pub(super) fn limit_warming(&mut self) {
        if self.keyspace.tiering.warmed_bytes > MAX_WARMED_BYTES {
            self.spill_at_once();
        }
    }

    #[cold]
    fn spill_at_once(&mut self) {
        let mut owed_bytes = std::mem::take(&mut self.keyspace.tiering.warmed_bytes);
        while let Some(tier) = tier::get().filter(|tier| owed_bytes > 0 && tier.is_above_limit())
            && self.keyspace.tiering.spiller.has_candidates()
            && tier.extents.has_room()
            && !tier.queue.is_failing(clock::steady_ms())
        {
            if tier.queue.takes_writes() {
                let bytes = self.keyspace.spill_some(tier, None, clock::steady_ms());
                tier.count_spilled(bytes);
                owed_bytes = owed_bytes.saturating_sub(bytes);
            } else {
                std::thread::sleep(TIER_POLL);
            }
        }
    }

    fn step_tier(&mut self, env: &Env, io: &mut ShardIo) {
        let (data_bytes, limit_bytes) = self.bytes_and_limit(env);
        let (Some(driver), keyspace, now_ms) = (&mut self.tier, &mut self.keyspace, env.now.steady_ms) else { return };
        let (tier, is_short) =
            (driver.tier, data_bytes > threshold!(MAX_WARM_BYTES).min(limit_bytes / 100 * SPILL_PERCENT));
        tier.set_limit_bytes(limit_bytes);
        keyspace.tiering.warmed_bytes = 0;
        if tier.queue.takes_writes() {
            if is_short && keyspace.tiering.spiller.has_work(now_ms) && tier.extents.has_room() {
                let bytes = keyspace.spill_some(tier, self.load.as_mut().map(|load| &mut load.incoming), now_ms);
                tier.count_spilled(bytes);
                memory::settle();
                env.shared.memory.level.note_freed(bytes);
                io.tick_again();
            }
            if keyspace.reclaim_some(tier, now_ms) {
                io.tick_again();
            }
            if let Some((moves, stubs)) = keyspace.tiering.mover.take_batch() {
                driver.reader.fetch(Purpose::Moves(moves), stubs);
            }
        }
        if driver.signal.is_none() || is_short && driver.is_spiller {
            io.wake_within(TIER_POLL);
        }
        self.tier_makes_room(env);
    }
}

impl Shard {
    /// Passes fetched values to their users, and runs the next steps.
    #[inline]
    pub(in crate::shard) fn end_tier_tick(&mut self, io: &mut ShardIo) {
        if self.data.tier.is_some() {
            self.deliver_fetches(io);
            self.data.step_tier(&self.env, io);
        }
    }

    #[inline(never)]
    fn deliver_fetches(&mut self, io: &mut ShardIo) {
        while let Some((purpose, values)) = self.data.tier.as_mut().and_then(|driver| driver.reader.next_done()) {
            if !matches!(purpose, Purpose::Moves(_)) {
                values.report_damage();
            }
            match purpose {
                Purpose::Reply { socket, client_id } => {
                    let connection = self.clients.get_mut(socket).filter(|it| it.client.id == client_id);
                    if let Some(cold) = connection.and_then(|it| it.client.output.cold.as_mut()) {
                        cold.fill(&values);
                        self.clients.mark_socket_for_flush(socket);
                    }
                }
                Purpose::Snapshot(window) => {
                    if self.data.keyspace.return_cold_window(window, values).is_err() {
                        let (counters, error) = (&mut self.metrics.stats.counters, "a value in the tier is unreadable");
                        self.data.fail_snapshot(&self.env, counters, io, error);
                    }
                }
                Purpose::Task(sender) => sender.send(values),
                Purpose::Moves(moves) => {
                    let (data_bytes, limit_bytes) = self.data.bytes_and_limit(&self.env);
                    let room_bytes = (limit_bytes / 100 * PROMOTION_PERCENT).saturating_sub(data_bytes);
                    let evicts = self.evictor().may_evict_now();
                    let Data { keyspace, policy, importing, .. } = &mut self.data;
                    let may_evict = |hash| evicts && super::eviction::is_evictable(&self.transactions, importing, hash);
                    keyspace.finish_moves((&moves, &values), room_bytes, policy, may_evict, |db, key| {
                        // The log never has key names.
                        warn!(
                            "A key in slot {} of database {db} cannot be read from the tier.",
                            crate::slots::cluster_slot_of(key)
                        );
                    });
                }
            }
        }
    }
}
