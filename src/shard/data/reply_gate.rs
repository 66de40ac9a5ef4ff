//! Holds replies back until the writes that they reveal are durable, and on a group's primary until it has a lease.
//!
//! A write is durable once both sources of progress have passed it: the append-only file with `appendfsync always`
//! (`persistence/aof_writer.rs`), and a majority of the group (`control/group/commit.rs`).
//!
//! Invariants
//! - No client sees a write, its own or another's, before it is durable. An expiry or an eviction is a write.
//! - A reply that reveals only durable data does not wait for writes, unless its command reads more than its own keys.
//! - A group's primary sends a reply that reveals data only if its lease ends after the reply was produced.
//! - A client's replies leave in order.
//!
//! Keys with recent writes are tracked in buckets by hash. A collision makes a reply wait for one extra round.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Data;
use crate::base::clock;
use crate::commands::keys;
use crate::resp::{Args, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::hold::{Hold, Release, Withheld};
use crate::session::table::ClientTable;
use crate::shard::limits::COALESCE_BYTES;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::{Call, Route};
use crate::shard::{Env, Shared};
use crate::slots;
use crate::transaction::locks::{Claims, Mode};

/// Number of hash buckets for recent writes. With a few hundred writes in flight, fewer than 1% of reads collide.
const BUCKETS: usize = 1 << 15;

/// The control executor publishes progress with these methods, and then notifies [`Shared::take_waiting_shards`].
impl Shared {
    /// Records that every batch numbered below `below` is on disk.
    pub(crate) fn set_on_disk(&self, below: u64) {
        self.on_disk.store(below, Ordering::SeqCst);
    }

    /// Records that every batch numbered below `below` is on a majority of the group.
    pub(crate) fn set_committed(&self, below: u64) {
        self.committed.store(below, Ordering::SeqCst);
    }

    pub(crate) fn set_lease(&self, until_ms: u64) {
        self.lease_until_ms.store(until_ms, Ordering::SeqCst);
    }

    /// Returns the shards that have asked to be notified of progress.
    pub(crate) fn take_waiting_shards(&self, shards: usize) -> impl Iterator<Item = usize> {
        let waits = |awaits: &AtomicBool| awaits.load(Ordering::SeqCst) && awaits.swap(false, Ordering::SeqCst);
        (0..shards).filter(move |shard| waits(&self.of(*shard).has_withheld_replies))
    }
}

impl Env {
    /// Returns the number of the first write-log batch that is not durable.
    #[inline]
    fn durable_below(&self) -> u64 {
        let on_disk = self.shared.on_disk.load(Ordering::SeqCst);
        if self.leads_group() { on_disk.min(self.shared.committed.load(Ordering::SeqCst)) } else { on_disk }
    }

    fn has_reached(&self, release: Release) -> bool {
        release.below <= self.durable_below()
            && (!self.leads_group() || release.at_ms < self.shared.lease_until_ms.load(Ordering::SeqCst))
    }

    /// Returns whether `release` is reached. If not, this shard will be notified of the next progress.
    fn reaches_or_awaits(&self, release: Release) -> bool {
        self.has_reached(release) || {
            self.shared.of(self.id).has_withheld_replies.store(true, Ordering::SeqCst);
            self.has_reached(release)
        }
    }
}

/// This shard's record of writes that are not durable yet. A "local batch" is a write-log batch of this shard, counted
/// from 1. Each also gets a node-wide number when it is closed.
#[derive(Default)]
pub(crate) struct ReplyGate {
    /// A copy of [`Gates::holds_replies`].
    pub is_on: bool,
    /// For each bucket of key hashes, the local batch that last wrote one of the bucket's keys.
    written: Vec<u64>,
    /// The highest entry of `written`. If that batch is durable, a read need not look at its bucket.
    last_written: u64,
    /// The last local batch with a write that may affect any key.
    anything: u64,
    /// The next node-wide log batch number at the time when another shard last wrote to this shard's keys.
    elsewhere: u64,
    /// The number of durable local batches. `closed` holds the node-wide numbers of the closed ones that follow.
    durable: u64,
    closed: VecDeque<u64>,
    /// The clients whose replies wait, at most one entry for each.
    waiting: VecDeque<(Release, SocketId)>,
}

impl ReplyGate {
    /// Returns the local batch that this shard is currently filling.
    fn open(&self) -> u64 {
        self.durable + self.closed.len() as u64 + 1
    }

    fn note_write(&mut self, hash: u64) {
        if self.written.is_empty() {
            self.written.resize(BUCKETS, 0);
        }
        self.last_written = self.open();
        self.written[(hash >> 16) as usize % BUCKETS] = self.last_written;
    }

    fn has_recent_write(&self, hash: u64) -> bool {
        self.last_written > self.durable && self.written[(hash >> 16) as usize % BUCKETS] > self.durable
    }

    /// Catches up with the durable batches. Returns whether a write that may affect any key is not among them.
    fn advance(&mut self, env: &Env) -> bool {
        let below = env.durable_below();
        while self.closed.front().is_some_and(|number| *number < below) {
            self.closed.pop_front();
            self.durable += 1;
        }
        self.elsewhere > below || self.anything > self.durable
    }

    pub(crate) fn has_waiting_clients(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Forgets the waiting clients, which have been closed.
    pub(crate) fn forget_waiting_clients(&mut self) {
        self.waiting.clear();
    }

    /// Records a write that may affect any key of this shard.
    pub(crate) fn note_write_to_any_key(&mut self, gates: Gates) {
        if gates.holds_replies {
            self.anything = self.open();
        }
    }

    /// Returns whether keys lent to another shard may have writes that are not durable.
    pub(crate) fn may_have_recent_writes(&mut self, env: &Env, claims: &Claims) -> bool {
        self.advance(env) || claims.keys().iter().any(|(key, _)| self.has_recent_write(key.hash))
    }

    /// Records that keys lent for writing have been returned by another shard.
    pub(crate) fn note_returned(&mut self, env: &Env, gates: Gates, claims: &Claims) {
        let mut modes = claims.keys().iter().map(|(_, mode)| *mode).chain(claims.whole());
        if gates.holds_replies && modes.any(|mode| mode == Mode::Exclusive) {
            self.note_written_elsewhere(env, gates);
        }
    }

    /// Records that another shard wrote keys that this shard now holds. The log batch with those writes must already
    /// have its node-wide number.
    pub(crate) fn note_written_elsewhere(&mut self, env: &Env, gates: Gates) {
        if gates.holds_replies {
            self.elsewhere = env.shared.sequencer.next();
        }
    }

    /// Records that this shard has closed a log batch with the node-wide number `number`.
    pub(super) fn note_closed(&mut self, env: &Env, gates: Gates, number: u64) {
        if gates.holds_replies {
            self.advance(env);
            self.closed.push_back(number);
        }
    }

    /// Takes the output that may be sent to a client now.
    pub(crate) fn take_output(&mut self, env: &Env, client: &mut Client) -> Option<Out> {
        let release = take_release(env, client);
        let (socket, output) = (client.socket, &mut client.output);
        let mut must_wait = |release: &Release| {
            let must_wait = !env.reaches_or_awaits(*release);
            self.waiting.extend(must_wait.then_some((*release, socket)));
            must_wait
        };
        let Some(withheld) = &mut output.withheld else {
            let out = take(&mut output.ready);
            let Some(release) = release.filter(must_wait) else { return Some(out) };
            output.withheld = Some(Box::new(Withheld { release, out, later: None }));
            return None;
        };
        if let Some(release) = release {
            let below = withheld.later.map_or(release.below, |later| later.below.max(release.below));
            withheld.later = Some(Release { below, ..release });
        }
        if !env.has_reached(withheld.release) {
            return None;
        }
        let mut out = take(&mut withheld.out);
        if let Some(release) = withheld.later.take().filter(&mut must_wait) {
            (withheld.release, withheld.out) = (release, take(&mut output.ready));
        } else {
            output.withheld = None;
            if out.is_empty() || output.ready.len() <= COALESCE_BYTES {
                out.append(&output.ready);
                output.ready.clear();
            }
        }
        Some(out).filter(|out| !out.is_empty())
    }

    /// Schedules the clients whose replies may leave. Returns true if no reply waits any more, in which case the caller
    /// must recompute the shard's [`Gates`].
    pub(crate) fn release(&mut self, env: &Env, clients: &mut ClientTable) -> bool {
        while let Some((release, socket)) = self.waiting.front().copied()
            && env.reaches_or_awaits(release)
        {
            self.waiting.pop_front();
            clients.mark_socket_for_flush(socket);
        }
        self.waiting.is_empty()
    }
}

/// Returns the release of the output that a client has gained since its last flush, if it needs one.
fn take_release(env: &Env, client: &mut Client) -> Option<Release> {
    let mut hold = take(&mut client.output.hold);
    // A keyspace event, an invalidation or a line of MONITOR reveals a write of another client.
    let gets_pushes = client.subscribed || client.tracking.is_some() || client.monitor;
    if gets_pushes && env.leads_group() && !client.output.ready.is_empty() {
        hold |= Hold::WRITES;
    }
    (hold != Hold::NONE).then(|| Release {
        // Any write that this output can reveal, on any shard, is in a log batch that is already closed. It is
        // therefore enough to wait for all batches below the next number.
        below: if hold == Hold::WRITES { env.shared.sequencer.next() } else { 0 },
        at_ms: if env.leads_group() { clock::lease_ms() } else { 0 },
    })
}

impl Data {
    /// Records a finished command's writes, and returns what its reply must wait for.
    #[inline(never)]
    pub(crate) fn hold_for_reply(
        &mut self,
        env: &Env,
        route: Route,
        call: &Call,
        args: &Args<'_>,
        changed: bool,
    ) -> Hold {
        let (gate, keyspace) = (&mut self.reply_gate, &self.keyspace);
        let mut is_recent = gate.advance(env) || changed || !keyspace.removals.is_empty();
        let looks = changed || !is_recent && gate.last_written > gate.durable;
        let mut look =
            |hash: u64| if changed { gate.note_write(hash) } else { is_recent |= gate.has_recent_write(hash) };
        let hash_of = |index: usize| {
            let key = args.get(index);
            keyspace.hash(key, slots::slot_of(key)).hash
        };
        match route {
            Route::Keyless if env.commands.get(call.id).may_reveal_data() => return Hold::WRITES,
            Route::Keyless => return Hold::NONE,
            Route::One(_) | Route::Many | Route::Blocking if !looks => {}
            Route::One(index) => look(call.hash.map_or_else(|| hash_of(index.into()), |hash| hash.hash)),
            Route::Many | Route::Blocking => {
                // If the keys cannot be extracted, the command failed and revealed nothing.
                let _ = keys::for_each_key(env.commands.get(call.id), args, |index| look(hash_of(index)));
            }
        }
        if is_recent { Hold::WRITES } else { Hold::LEASE }
    }

    /// Records the keys that have expired or been evicted, just before their removal is logged.
    pub(super) fn note_removals(&mut self) {
        let Data { reply_gate, keyspace, borrowed, .. } = self;
        for removals in std::iter::once(&keyspace.removals).chain(borrowed.as_ref().map(|borrowed| &borrowed.removals))
        {
            removals.for_each_command(|_, words| {
                reply_gate.note_write(keyspace.hash(words[1], slots::slot_of(words[1])).hash)
            });
        }
    }
}
