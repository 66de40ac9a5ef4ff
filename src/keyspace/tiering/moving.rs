//! Moves cold values: into memory after repeated reads, and out of draining or damaged extents, which frees those.
//!
//! Records do not name their keys, so a *pass* over the keyspace finds the entries of such extents.

use super::{Hand, MAX_VISITS_PER_STEP};
use crate::base::swarm::{rare_path, threshold};
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::Hasher;
use crate::keyspace::table::EntryPlace;
use crate::keyspace::{KeyHash, Keyspace, Policy};
use crate::tier::{Stub, Tier, Values};

/// The size of a batch. One is fetched while the next is collected, and further promotions are dropped.
const MAX_MOVED_BYTES: usize = 1 << 20;
/// The pause between passes that look for unreadable values.
const DAMAGE_PASS_MS: u64 = 1000;

/// The owner of a fetched stub. A promotion fetches the whole value, and a pass one part.
#[derive(Debug)]
pub(crate) struct Move {
    db: usize,
    hash: KeyHash,
    is_promotion: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Mover {
    batch: Vec<(Move, Stub)>,
    batch_bytes: usize,
    is_fetching: bool,
    /// The moves of a pass that are in the batch or being fetched.
    pending_moves: usize,
    pass: Option<Hand>,
    /// The tier's round and its count of unreadable values when the last pass began.
    round: u64,
    unreadable_count: u64,
    pass_ended_ms: u64,
    /// Whether a lock or a lack of room has kept the last pass from dealing with a value.
    is_pass_owed: bool,
}

impl Mover {
    pub(in crate::keyspace) fn on_read(&mut self, entry: &mut Entry, db: usize, hasher: &Hasher) {
        if !entry.is_lent()
            && entry.count_read()
            && !self.is_batch_full()
            && let Some(stub) = entry.stub()
        {
            self.add(stub, Move { db, hash: hasher.hash(entry.key()), is_promotion: true });
        }
    }

    /// Returns the tier's round that this keyspace has finished, unless a pass is running.
    pub(crate) fn finished_round(&self) -> Option<u64> {
        (self.pass.is_none() && self.pending_moves == 0).then_some(self.round)
    }

    fn begin_pass_if_due(&mut self, tier: &Tier, now_ms: u64) {
        let has_leftovers = self.is_pass_owed || self.unreadable_count != tier.unreadable_count();
        let has_rested = now_ms >= self.pass_ended_ms + DAMAGE_PASS_MS;
        if self.finished_round().is_some_and(|round| round != tier.rounds.current() || has_leftovers && has_rested) {
            self.round = tier.rounds.current();
            self.unreadable_count = tier.unreadable_count();
            self.is_pass_owed = false;
            self.pass = Some(Hand::default());
        }
    }

    fn is_batch_full(&self) -> bool {
        self.batch_bytes >= threshold!(MAX_MOVED_BYTES)
    }

    fn add(&mut self, stub: &Stub, wanted: Move) {
        self.pending_moves += usize::from(!wanted.is_promotion);
        self.batch_bytes += stub.len();
        self.batch.push((wanted, stub.clone()));
    }

    /// Takes the next batch to fetch for [`Keyspace::finish_moves`].
    pub(crate) fn take_batch(&mut self) -> Option<(Vec<Move>, Vec<Stub>)> {
        if self.is_fetching || self.batch.is_empty() {
            return None;
        }
        self.is_fetching = true;
        // One segment can add far more than a batch.
        let rest_bytes = self.batch_bytes.saturating_sub(threshold!(MAX_MOVED_BYTES));
        let mut count = 0;
        while self.batch_bytes > rest_bytes {
            self.batch_bytes -= self.batch[count].1.len();
            count += 1;
        }
        Some(self.batch.drain(..count).unzip())
    }
}

impl Keyspace {
    /// Runs one step of a pass, if one is due. Returns whether it did.
    pub(crate) fn reclaim_some(&mut self, tier: &Tier, now_ms: u64) -> bool {
        let mover = &mut self.tiering.mover;
        mover.begin_pass_if_due(tier, now_ms);
        let mut visits = 0;
        while let Some(hand) = mover.pass.filter(|_| visits < MAX_VISITS_PER_STEP && !mover.is_batch_full()) {
            let Some((segment, next)) = hand.segment(self.tables.iter_mut()) else {
                mover.pass = None;
                mover.pass_ended_ms = now_ms;
                return true;
            };
            segment.iter().for_each(Entry::prefetch_header);
            for entry in segment.iter() {
                for part in entry.stub().into_iter().flat_map(Stub::parts_to_move) {
                    mover.add(part, Move { db: hand.table, hash: self.hasher.hash(entry.key()), is_promotion: false });
                }
            }
            mover.pass = Some(next);
            visits += segment.len() + 1;
        }
        visits > 0
    }

    /// Installs the values of a batch. Promotions take at most `room_bytes`. The key of an unreadable value is evicted
    /// if `policy` is given and allows that. A key that is not `is_unclaimed` waits for a later pass.
    pub(crate) fn finish_moves(
        &mut self,
        (moves, values): (&[Move], &Values),
        mut room_bytes: usize,
        are_writes_failing: bool,
        policy: Option<&Policy>,
        is_unclaimed: impl Fn(KeyHash) -> bool,
    ) {
        self.tiering.mover.is_fetching = false;
        for (wanted @ &Move { db, hash, is_promotion }, (stub, value)) in moves.iter().zip(values.iter()) {
            self.tiering.mover.pending_moves -= usize::from(!is_promotion);
            let Some(place) = self.find_owner(wanted, stub) else { continue };
            let entry = self.tables[db].entry_mut(place);
            let tiering = &mut self.tiering;
            match value {
                // A pass finds the part that is damaged.
                Err(_) if is_promotion => _ = stub.report_damage(),
                Err(_) => match policy.filter(|policy| entry.has_expiry() || !policy.kind.is_volatile()) {
                    Some(_) if entry.is_lent() || !is_unclaimed(hash) => tiering.mover.is_pass_owed = true,
                    Some(policy) => _ = self.evict_at(policy, db, place, hash),
                    None => stub.report_loss(),
                },
                Ok(bytes) if is_promotion => {
                    if stub.warm_bytes() <= room_bytes && !entry.is_lent() {
                        rare_path!("a cold value is promoted");
                        room_bytes -= stub.warm_bytes();
                        entry.make_warm(bytes);
                        tiering.spiller.note_stored(stub.max_plain_len());
                        self.compressor.request_pass();
                    }
                }
                Ok(bytes) => {
                    if !(entry.is_lent() || are_writes_failing)
                        && let Some(copy) = tiering.packer.pack(bytes, stub.label())
                        && let Some(whole) = entry.stub()
                    {
                        rare_path!("the tier reclaims space");
                        rare_path!("a part of a cold value moves" if whole != stub);
                        entry.make_cold(whole.with_moved_part(stub, &copy));
                    } else {
                        tiering.mover.is_pass_owed = true;
                    }
                }
            }
        }
    }

    /// Returns the entry for which `stub` was fetched, if that still refers to it.
    fn find_owner(&self, &Move { db, hash, is_promotion }: &Move, stub: &Stub) -> Option<EntryPlace> {
        let found = self.slots.contains(hash.slot).then(|| self.tables[db].find_hash(&self.hasher, hash));
        rare_path!("a fetched value's slot has left" if found.is_none());
        let place = found??;
        let current = self.tables[db].entry(place).stub();
        let is_same = current.is_some_and(|own| if is_promotion { own == stub } else { own.parts().contains(stub) });
        rare_path!("a promotion meets a newer cold value" if is_promotion && !is_same && current.is_some());
        rare_path!("reclaiming meets a newer value" if !is_promotion && !is_same);
        is_same.then_some(place)
    }
}
