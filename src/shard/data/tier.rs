//! Drives the SSD tier on one shard: one step of spilling and reclaiming per tick, and the fetches for replies,
//! snapshots and migrations. `keyspace/tiering/` chooses the values, and `tier/` stores them.
//!
//! Invariants
//! - While any shard expects to free memory by spilling, no key is evicted for memory and no write is refused. Writers
//!   wait at `maxmemory` instead, and so do loads and a primary's stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tracing::warn;

use super::Data;
use super::eviction::Evictor;
use crate::base::clock::Now;
use crate::base::margin::Margin;
use crate::base::resident::Resident;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Headroom, Reservation};
use crate::base::{clock, memory, resident};
use crate::commands::{Ctx, Error};
use crate::config::Config;
use crate::keyspace::{ColdWindow, DetachedValue, Keyspace, Move, Policy, ValueError};
use crate::observe::crash;
use crate::observe::stats::Counters;
use crate::resp::{Args, Out, Overflow, Render, Writer};
use crate::runtime::task::Sender;
use crate::runtime::{Core, Signal, SocketId};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::limits::{BORROWED_WARMED_DIVISOR, MIN_CREDIT_BYTES};
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::Call;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::role::Role;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Message, Shard, ShardIo, Token};
use crate::slots::slot_of;
use crate::tier::{self, Reader, Stub, Tier, Values};
use crate::transaction::checkout::for_each_claim;

/// How often work that waits for the tier's writes looks again.
pub(crate) const TIER_POLL: Duration = Duration::from_millis(1);
/// Values are spilled above this percentage of `maxmemory`.
const SPILL_PERCENT: usize = 90;
/// The swarm test lowers this, so that it spills without a `maxmemory`.
const MAX_WARM_BYTES: usize = usize::MAX;
/// The cold bytes that the edits of one tick may bring into memory before they must make room themselves.
const MAX_WARMED_BYTES: usize = 4 << 20;

/// How long a client with cold replies may read nothing while the file is full.
const MAX_COLD_STALL_MS: u64 = 10_000;

/// Returns the data above which values are spilled.
pub(super) fn max_warm_bytes(limit_bytes: usize) -> usize {
    threshold!(MAX_WARM_BYTES).min(limit_bytes / 100 * SPILL_PERCENT)
}

#[derive(Clone, Copy)]
struct Recipient {
    socket: SocketId,
    client_id: u64,
}

enum Purpose {
    Reply(Recipient, FetchCredit),
    Snapshot(ColdWindow),
    Moves(Vec<Move>),
    Task(Sender<Values>),
}

impl Purpose {
    /// Returns the memory in transit that a fetched value takes. A move copies the bytes as they are in the file.
    fn bytes_of(&self, stub: &Stub) -> usize {
        match self {
            Purpose::Moves(_) => stub.len(),
            Purpose::Reply(..) | Purpose::Snapshot(_) | Purpose::Task(_) => stub.max_plain_len(),
        }
    }
}

/// Fetches values for a task. Returns `None` if there are none.
pub(in crate::shard) async fn fetch(core: &Core<Shard>, stubs: Vec<Stub>) -> Option<Values> {
    stubs.first()?;
    let (sender, receiver) = core.tasks.oneshot();
    core.with(|shard, _| shard.data.tier.as_mut().map(|driver| driver.reader.fetch(Purpose::Task(sender), stubs)))?;
    receiver.await
}

/// Returns whether a client must be closed, because its unread replies keep a full file from being reclaimed.
pub(in crate::shard) fn is_hindered_by(client: &Client, now_ms: u64) -> bool {
    let output = &client.output;
    tier::get().is_some_and(Tier::is_full)
        && output.sending_bytes > 0
        && now_ms > output.sent_ms + MAX_COLD_STALL_MS
        && (output.cold.is_some() || output.ready.has_cold_replies())
}

/// Returns the tier if its file can take a value now.
fn tier_with_room() -> Option<&'static Tier> {
    tier::get().filter(|tier| tier.extents.has_room() && !tier.queue.is_failing(clock::steady_ms()))
}

pub(super) struct TierDriver {
    tier: &'static Tier,
    reader: Reader<Purpose>,
    /// Without a descriptor for this, the shard polls.
    signal: Option<Arc<Signal>>,
    is_spiller: bool,
    /// The large fetches for replies that wait for headroom. A client has at most one.
    awaiting_credit: VecDeque<(Recipient, Vec<Stub>)>,
}

/// The node's one fetch for a reply that may exceed the headroom.
#[derive(Default)]
pub(crate) struct Overdraft {
    is_taken: AtomicBool,
    taken_ms: AtomicU64,
}

impl Overdraft {
    /// New replies may fill the memory until the shortage is critical, and those with cold values leave only after
    /// their fetches. A fetch may therefore go further if it fits twice. Any other is then allowed only now and then.
    fn try_take(&self, headroom: Headroom, bytes: usize, now_ms: u64) -> bool {
        let fits = !headroom.is_critical() || headroom.admits_value(2 * bytes);
        let is_due = fits || now_ms >= self.taken_ms.load(SeqCst) + MAX_COLD_STALL_MS;
        let is_granted = is_due && !self.is_taken.swap(true, SeqCst);
        if is_granted {
            self.taken_ms.store(now_ms, SeqCst);
        }
        is_granted
    }
}

/// Room for fetched values and the replies that copy them, until this is dropped.
#[derive(Default)]
pub(in crate::shard) struct FetchCredit {
    _reservation: Option<Reservation>,
    overdraft: Option<Arc<Overdraft>>,
}

impl FetchCredit {
    pub(in crate::shard) fn take(env: &Env, stubs: &[Stub]) -> Option<FetchCredit> {
        if is_small(stubs) {
            return Some(FetchCredit::default());
        }
        let headroom = Headroom::now();
        let bytes = 2 * total_bytes(stubs);
        if let Some(reservation) = headroom.reserve(bytes) {
            return Some(FetchCredit { _reservation: Some(reservation), overdraft: None });
        }
        let overdraft = &env.shared.memory.cold_overdraft;
        let is_granted = overdraft.try_take(headroom, bytes, env.now.steady_ms);
        is_granted.then(|| FetchCredit { _reservation: None, overdraft: Some(overdraft.clone()) })
    }
}

impl Drop for FetchCredit {
    fn drop(&mut self) {
        if let Some(overdraft) = &self.overdraft {
            overdraft.is_taken.store(false, SeqCst);
        }
    }
}

impl TierDriver {
    fn fetch_for_reply(&mut self, env: &Env, recipient: Recipient, stubs: Vec<Stub>) {
        if is_small(&stubs) {
            self.reader.fetch(Purpose::Reply(recipient, FetchCredit::default()), stubs);
        } else {
            self.awaiting_credit.push_back((recipient, stubs));
            self.grant_credit(env);
        }
    }

    /// Starts the fetches that have room for their values and their replies.
    fn grant_credit(&mut self, env: &Env) {
        while let Some((recipient, stubs)) = self.awaiting_credit.pop_front() {
            let Some(credit) = FetchCredit::take(env, &stubs) else {
                return self.awaiting_credit.push_front((recipient, stubs));
            };
            self.reader.fetch(Purpose::Reply(recipient, credit), stubs);
        }
    }

    /// Runs a step of this shard's pass, and begins the node's next round when all shards have finished theirs.
    fn reclaim(&mut self, env: &Env, keyspace: &mut Keyspace, io: &mut ShardIo) {
        let tier = self.tier;
        let now_ms = env.now.steady_ms;
        let is_failing = tier.queue.is_failing(now_ms);
        if let Some(round) = keyspace.tiering.mover.finished_round() {
            let round_of = |shard: usize| &env.shared.of(shard).reclaimed_round;
            if round_of(env.id).load(SeqCst) != round {
                round_of(env.id).store(round, SeqCst);
            }
            let is_finished = |round| env.live.iter().all(|shard| round_of(*shard).load(SeqCst) == round);
            if !is_failing && tier.rounds.try_begin(&tier.extents, now_ms, is_finished) {
                let others = env.live.iter().filter(|shard| **shard != env.id);
                others.for_each(|shard| io.post(*shard, Message::order(Order::Wake)));
            }
        }
        if !tier.queue.takes_writes() && !is_failing {
            if keyspace.tiering.mover.finished_round() != Some(tier.rounds.current()) {
                io.wake_within(TIER_POLL);
            }
            return;
        }
        if keyspace.reclaim_some(tier, now_ms) {
            io.tick_again();
        }
        if let Some((moves, stubs)) = keyspace.tiering.mover.take_batch() {
            self.reader.fetch(Purpose::Moves(moves), stubs);
        }
    }
}

fn is_small(stubs: &[Stub]) -> bool {
    total_bytes(stubs) <= threshold!(MIN_CREDIT_BYTES)
}

fn total_bytes(stubs: &[Stub]) -> usize {
    stubs.iter().map(Stub::max_plain_len).sum()
}

impl Data {
    pub(in crate::shard) fn start_tier(&mut self, io: &mut ShardIo) {
        let Some(tier) = tier::get() else { return };
        let signal = Signal::new().inspect_err(|error| warn!("A shard must poll the tier: {error}")).ok().map(Arc::new);
        let raised = signal.clone().inspect(|signal| io.watch(Token::Tier, signal.fd()));
        let reader = Reader::new(Purpose::bytes_of, move || {
            if let Some(signal) = &raised {
                signal.raise();
            }
        });
        self.tier =
            Some(Box::new(TierDriver { tier, reader, signal, is_spiller: false, awaiting_credit: VecDeque::new() }));
        self.keyspace.tiering.is_on = true;
    }

    pub(super) fn configure_tier(&mut self, config: &Config) {
        let tiering = &mut self.keyspace.tiering;
        let takes_collections = config.tier_collections && tier::get().is_some();
        tiering.has_taken_collections |= takes_collections;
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
        let stub = self.keyspace.tiering.deferred.take().filter(|_| *error == ValueError::Deferred.into())?;
        rare_path!("a read of a cold value is deferred");
        let args = args.to_owned();
        let Call { id, handler, proto, .. } = *call;
        let Data { max_bulk_bytes, encodings, compression, dialect, .. } = *self;
        let render = move |stub: &Stub, bytes: &[u8], reply: &mut Vec<u8>| {
            crash::note_command(id);
            let args = args.args();
            let policy = Policy::default();
            let mut out = Out::default();
            let slot = slot_of(args.get(1));
            let mut space = Keyspace::new(slot..slot + 1, 1, 0);
            let mut keys = space.view_at(0, now, &policy);
            keys.put(args.get(1), DetachedValue { value: stub.value(bytes), raw: true, expire_at_ms: None });
            let written = out.write_reply(proto, max_bytes, |out| {
                handler(&mut Ctx { compression, dialect, ..Ctx::new(keys, out, max_bulk_bytes, &encodings) }, &args)
            });
            if written != Ok(Overflow::None) {
                Writer::new(&mut out, proto).error(written.err().unwrap_or(Error::OutOfMemory).message());
            }
            out.pieces().into_iter().for_each(|piece| reply.extend_from_slice(piece));
            // Dropping the keyspace would queue a table for lazy freeing, which cannot keep pace with reads.
            if stub.is_table() {
                drop(space.view_at(0, now, &policy).take_moving(args.get(1)));
            }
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
        let tier = driver.tier;
        let tiering = &self.keyspace.tiering;
        let is_spiller = tiering.spiller.has_candidates() && tier.can_spill(env.now.steady_ms);
        if is_spiller != std::mem::replace(&mut driver.is_spiller, is_spiller) {
            tier.count_spiller(is_spiller);
        }
        tier.has_spillers()
    }

    /// Takes the next piece of a client's cold output if that may be sent, and fetches the one after it.
    #[cold]
    pub(in crate::shard) fn take_cold_piece(
        &mut self,
        env: &Env,
        io: &mut ShardIo,
        client: &mut Client,
    ) -> Option<Out> {
        let driver = self.tier.as_mut()?;
        let cold = client.output.cold.as_mut()?;
        let piece = if client.output.sending_bytes == 0 { cold.take_piece() } else { None };
        if cold.len() == 0 {
            client.output.cold = None;
        } else if let Some(stubs) = cold.next_fetch() {
            driver.fetch_for_reply(env, Recipient { socket: client.socket, client_id: client.id }, stubs);
            if !driver.awaiting_credit.is_empty() {
                io.wake_within(TIER_POLL);
            }
        }
        piece
    }

    /// Starts the short reads that this tick has asked for.
    #[inline]
    pub(in crate::shard) fn start_cold_reads(&mut self, env: &Env, io: &mut ShardIo) {
        if let Some(driver) = &mut self.tier {
            io.read_cold(driver.tier, driver.reader.take_short_reads(), env.now.steady_ms);
        }
    }

    pub(super) fn fetch_for_snapshot(&mut self) {
        while let Some(driver) = &mut self.tier
            && let Some((window, stubs)) = self.keyspace.take_cold_window()
        {
            driver.reader.fetch(Purpose::Snapshot(window), stubs);
        }
    }

    /// Spills before a command if short edits have loaded many values, as a block or script cannot wait for a tick.
    /// Returns whether a read of a cold value may be deferred.
    #[inline(never)]
    pub(super) fn prepare_tier(&mut self, env: &Env, counters: &mut Counters) -> bool {
        if self.keyspace.tiering.warmed_bytes > MAX_WARMED_BYTES {
            self.spill_at_once(env, counters);
        }
        !self.in_script
    }

    /// Spills as much of what the edits have loaded as the disk takes now. The edits may read faster than it writes,
    /// so in a nearly full container the shard writes the rest itself.
    #[cold]
    fn spill_at_once(&mut self, env: &Env, counters: &mut Counters) {
        while let Some(tier) = tier_with_room()
            && self.keyspace.tiering.warmed_bytes > 0
            && self.keyspace.tiering.spiller.has_candidates()
            && tier.is_above_limit()
        {
            // Spilled values leave free and sparse pages, and the next values may take others.
            self.compact_after_writes(env, counters, clock::steady_ms());
            // The gauge reads too seldom for large values in a container that `maxmemory` nearly fills.
            resident::check_for_shortage();
            let is_queue_full = !tier.queue.takes_writes();
            if is_queue_full && !tier::is_memory_nearly_full() {
                break;
            }
            self.keyspace.tiering.packer.bypasses_queue = is_queue_full;
            let bytes = self.keyspace.spill_some(tier, None, clock::steady_ms());
            self.keyspace.tiering.packer.bypasses_queue = false;
            self.keyspace.tiering.warmed_bytes = self.keyspace.tiering.warmed_bytes.saturating_sub(bytes);
        }
    }

    /// Spills the borrowed values that a command has edited, if their block or script has loaded many and memory is
    /// short. No spiller sees them until it ends. Otherwise they stay, because it may edit them again.
    #[cold]
    pub(super) fn spill_borrowed(&mut self, env: &Env, call: &Call, args: &Args<'_>) {
        let Some(borrowed) = &mut self.borrowed else { return };
        let margin = Margin::now();
        let exceeds = |bytes: usize, limit: usize| bytes > limit.min(threshold!(MAX_WARM_BYTES));
        // The owners spill other values meanwhile. That hides the growth from the data's size, but leaves sparse pages.
        let is_due = exceeds(borrowed.tiering.warmed_bytes, margin.limit / BORROWED_WARMED_DIVISOR)
            && Resident::now().is_ok_and(|now| exceeds(now.total_bytes, margin.safe_data_bytes()));
        let Some(tier) = tier_with_room().filter(|_| is_due) else { return };
        let is_critical = resident::check_for_shortage();
        self.keyspace.tiering.packer.bypasses_queue = !tier.queue.takes_writes();
        for_each_claim(env.commands.get(call.id), args, call.database, |db, key, changes| {
            if changes {
                self.keyspace.spill_borrowed(borrowed, db, key, is_critical);
            }
        });
        self.keyspace.tiering.packer.bypasses_queue = false;
    }

    fn step_tier(&mut self, env: &Env, io: &mut ShardIo) {
        let (data_bytes, limit_bytes) = self.bytes_and_limit(env);
        let (Some(driver), keyspace, now_ms) = (&mut self.tier, &mut self.keyspace, env.now.steady_ms) else { return };
        let tier = driver.tier;
        let is_short = data_bytes > max_warm_bytes(limit_bytes);
        // The tier compares this with all the data, but nothing is spilled for the tracking tables' surplus.
        tier.set_limit_bytes(limit_bytes.saturating_add(super::eviction::surplus_bytes(env)));
        keyspace.tiering.warmed_bytes = 0;
        let cold_need_ms = &env.shared.memory.cold_need_ms;
        if std::mem::take(&mut keyspace.tiering.has_needed_cold_value) && cold_need_ms.load(SeqCst) < now_ms {
            cold_need_ms.store(now_ms, SeqCst);
        }
        driver.grant_credit(env);
        // This comes first, because spilling could keep the disk's queue full.
        driver.reclaim(env, keyspace, io);
        if is_short && tier.queue.takes_writes() && keyspace.tiering.spiller.has_work(now_ms) && tier.extents.has_room()
        {
            let incoming = self.load.as_mut().map(|load| &mut load.incoming);
            let bytes = keyspace.spill_some(tier, incoming, now_ms);
            memory::settle();
            env.shared.memory.level.note_freed(bytes);
            io.tick_again();
        }
        if driver.signal.is_none() || is_short && driver.is_spiller || !driver.awaiting_credit.is_empty() {
            io.wake_within(TIER_POLL);
        }
        self.tier_makes_room(env);
    }
}

/// Does the SSD tier's work at the end of a tick.
struct TierTick<'a> {
    env: &'a Env,
    gates: &'a mut Gates,
    data: &'a mut Data,
    transactions: &'a Transactions,
    clients: &'a mut ClientTable,
    metrics: &'a mut Metrics,
}

impl TierTick<'_> {
    #[inline(never)]
    fn drive_tier(&mut self, tier: &Tier, io: &mut ShardIo) {
        self.deliver_fetches();
        if self.data.keyspace.has_snapshot_lost_values() {
            self.data.fail_unreadable_snapshot(self.env, &mut self.metrics.stats.counters, io);
        }
        self.data.step_tier(self.env, io);
        self.evictor().relieve_file(tier, io);
    }

    fn deliver_fetches(&mut self) {
        if let Some(driver) = &mut self.data.tier {
            driver.awaiting_credit.retain(|(recipient, _)| self.clients.get(recipient.socket).is_some());
        }
        while let Some((purpose, values)) = self.data.tier.as_mut().and_then(|driver| driver.reader.next_done()) {
            if !matches!(purpose, Purpose::Moves(_)) {
                values.report_damage();
            }
            match purpose {
                Purpose::Reply(Recipient { socket, client_id }, credit) => {
                    let connection = self.clients.get_mut(socket).filter(|it| it.client.id == client_id);
                    if let Some(cold) = connection.and_then(|it| it.client.output.cold.as_mut()) {
                        cold.fill(&values, |text| self.metrics.stats.record_error(text));
                        self.clients.mark_socket_for_flush(socket);
                    }
                    drop(credit);
                }
                Purpose::Snapshot(window) => self.data.keyspace.return_cold_window(window, values),
                Purpose::Task(sender) => sender.send(values),
                Purpose::Moves(moves) => {
                    let room_bytes = self.data.room_for_promotions(self.env);
                    let evicts = self.env.role == Role::Primary && self.evictor().may_evict();
                    let is_frozen = self.gates.is_data_frozen(self.transactions);
                    let Data { keyspace, policy, importing, .. } = &mut *self.data;
                    let is_unclaimed =
                        |hash| !is_frozen && super::eviction::is_evictable(self.transactions, importing, hash);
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

    #[inline]
    fn evictor(&mut self) -> Evictor<'_> {
        Evictor::new(self.env, self.data, self.gates, self.transactions, &mut self.metrics.stats.counters)
    }
}

impl Shard {
    /// Passes fetched values to their users, and runs the next steps.
    #[inline]
    pub(in crate::shard) fn end_tier_tick(&mut self, io: &mut ShardIo) {
        if let Some(driver) = &self.data.tier {
            let tier = driver.tier;
            let Shard { env, gates, data, transactions, clients, metrics, .. } = self;
            TierTick { env, gates, data, transactions, clients, metrics }.drive_tier(tier, io);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::{MAX_FETCHING_BYTES, Packer};

    #[test]
    fn compressed_moves_do_not_delay_the_next_fetch() {
        // This gives the thread a tier.
        drop(tier::tests::short_read());
        let mut packer = Packer::default();
        let labelled = (0..=u8::MAX).filter_map(|label| packer.pack(b"short", label));
        let stub = labelled.max_by_key(Stub::max_plain_len).unwrap();
        let batch = vec![stub.clone(); MAX_FETCHING_BYTES.div_ceil(stub.max_plain_len())];
        // A fetch of unwritten records is done as soon as it starts.
        let (report, done) = std::sync::mpsc::channel();
        let mut reader = Reader::new(Purpose::bytes_of, move || report.send(()).unwrap());
        reader.fetch(Purpose::Moves(Vec::new()), batch);
        reader.fetch(Purpose::Moves(Vec::new()), vec![stub]);
        assert_eq!(done.try_iter().count(), 2);
    }
}
