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
use crate::base::clock::Now;
use crate::base::swarm::{rare_path, threshold};
use crate::base::{clock, memory};
use crate::commands::{Cost, Ctx, Error};
use crate::config::Config;
use crate::keyspace::{ColdWindow, DetachedValue, Keyspace, Move, Policy, ValueError};
use crate::resp::{Args, Out, Overflow, Render, Writer};
use crate::runtime::task::Sender;
use crate::runtime::{Core, Signal, SocketId};
use crate::session::client::Client;
use crate::shard::pipeline::call::Call;
use crate::shard::role::Role;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots::slot_of;
use crate::tier::{self, Reader, Stub, Tier, Values};

pub(in crate::shard) const SIGNAL_TOKEN: u32 = 3;
/// How often work that waits for the tier's writes looks again.
pub(crate) const TIER_POLL: Duration = Duration::from_millis(1);
/// Values are spilled above the first percentage of `maxmemory`, and promoted below the second.
const SPILL_PERCENT: usize = 90;
const PROMOTION_PERCENT: usize = 95;
/// The swarm test lowers this, so that it spills without a `maxmemory`.
const MAX_WARM_BYTES: usize = usize::MAX;
/// The cold bytes that the edits of one tick may bring into memory before they must make room themselves.
const MAX_WARMED_BYTES: usize = 4 << 20;

/// How long a client with cold replies may read nothing while the file is nearly full.
const MAX_COLD_STALL_MS: u64 = 10_000;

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

/// Returns whether a client must be closed, because its unread replies keep a nearly full file from being reclaimed.
pub(in crate::shard) fn is_hindered_by(client: &Client, now_ms: u64) -> bool {
    let output = &client.output;
    tier::get().is_some_and(|tier| tier.extents.is_nearly_full())
        && output.sending_bytes > 0
        && now_ms > output.sent_ms + MAX_COLD_STALL_MS
        && (output.cold.is_some() || output.ready.has_cold_replies())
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

    pub(super) fn configure_tier(&mut self, config: &Config) {
        let (tiering, takes_collections) =
            (&mut self.keyspace.tiering, config.tier_collections && tier::get().is_some());
        if std::mem::replace(&mut tiering.takes_collections, takes_collections) != takes_collections {
            tiering.spiller.expect_candidates();
        }
    }

    /// Takes the stub of a read that has failed with `error` only because its value is cold. Returns it with a function
    /// that runs the command again on the fetched value.
    #[cold]
    pub(in crate::shard) fn take_cold_read(
        &mut self,
        error: &Error,
        call: &Call,
        args: &Args<'_>,
        now: Now,
        max_bytes: usize,
    ) -> Option<(Stub, Render)> {
        let stub = self.keyspace.tiering.deferred.take().filter(|_| *error == ValueError::Unreadable.into())?;
        rare_path!("a read of a cold value is deferred");
        let (args, Call { handler, proto, .. }) = (args.to_owned(), *call);
        let Data { max_bulk_bytes, encodings, compression, dialect, .. } = *self;
        let render = move |stub: &Stub, bytes: &[u8], reply: &mut Vec<u8>| {
            let (args, policy, mut out) = (args.args(), Policy::default(), Out::default());
            let slot = slot_of(args.get(1));
            let mut space = Keyspace::new(slot..slot + 1, 1, 0);
            let mut keys = space.view_at(0, now, &policy);
            keys.put(args.get(1), DetachedValue { value: stub.value(bytes.to_vec()), raw: true, expire_at_ms: None });
            let written = out.write_reply(proto, max_bytes, |out| {
                handler(&mut Ctx { compression, dialect, ..Ctx::new(keys, out, max_bulk_bytes, &encodings) }, &args)
            });
            if written != Ok(Overflow::None) {
                Writer::new(&mut out, proto).error(written.err().unwrap_or(Error::OutOfMemory).message());
            }
            out.pieces().into_iter().for_each(|piece| reply.extend_from_slice(piece));
        };
        Some((stub, Arc::new(render)))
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

    /// Spills before a command if short edits have loaded many values, as a block or script cannot wait for a tick.
    /// Returns whether the command's read of a cold value may be deferred.
    #[inline(never)]
    pub(super) fn prepare_tier(&mut self, cost: Cost) -> bool {
        if self.keyspace.tiering.warmed_bytes > MAX_WARMED_BYTES {
            self.spill_at_once();
        }
        cost.reads_one_value() && !self.in_script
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
        // The tier compares this with all the data, but nothing is spilled for the tracking tables' surplus.
        tier.set_limit_bytes(limit_bytes.saturating_add(super::eviction::surplus_bytes(env)));
        keyspace.tiering.warmed_bytes = 0;
        if is_short && tier.queue.takes_writes() && keyspace.tiering.spiller.has_work(now_ms) && tier.extents.has_room()
        {
            let bytes = keyspace.spill_some(tier, self.load.as_mut().map(|load| &mut load.incoming), now_ms);
            memory::settle();
            env.shared.memory.level.note_freed(bytes);
            io.tick_again();
        }
        if tier.queue.takes_writes() || tier.queue.is_failing(now_ms) {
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
                        cold.fill(&values, |text| self.metrics.stats.record_error(text));
                        self.clients.mark_socket_for_flush(socket);
                    }
                }
                Purpose::Snapshot(window) => {
                    if self.data.keyspace.return_cold_window(window, values).is_err() {
                        let (counters, error) =
                            (&mut self.metrics.stats.counters, "a value in 'tier-dir' is unreadable");
                        self.data.fail_snapshot(&self.env, counters, io, error);
                    }
                }
                Purpose::Task(sender) => sender.send(values),
                Purpose::Moves(moves) => {
                    let (data_bytes, limit_bytes) = self.data.bytes_and_limit(&self.env);
                    let room_bytes = (limit_bytes / 100 * PROMOTION_PERCENT).saturating_sub(data_bytes);
                    let evicts = self.env.role == Role::Primary && self.evictor().may_evict();
                    let is_frozen = self.pauses.is_data_frozen(&self.transactions);
                    let Data { keyspace, policy, importing, .. } = &mut self.data;
                    let is_unclaimed =
                        |hash| !is_frozen && super::eviction::is_evictable(&self.transactions, importing, hash);
                    let is_failing = tier::get().is_some_and(|tier| tier.queue.is_failing(self.env.now.steady_ms));
                    keyspace.finish_moves(
                        (&moves, &values),
                        room_bytes,
                        is_failing,
                        evicts.then_some(policy),
                        is_unclaimed,
                    );
                }
            }
        }
    }
}
