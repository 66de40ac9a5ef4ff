//! Moves cold values: into memory after repeated reads, and out of sparse or damaged extents, which frees those.
//!
//! Records do not name their keys, so a *pass* over the keyspace finds the entries of such extents.

use super::{Hand, MAX_VISITS_PER_STEP};
use crate::base::swarm::{rare_path, threshold};
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::Hasher;
use crate::keyspace::{KeyHash, Keyspace, Policy};
use crate::tier::{Stub, Tier, Values};

/// The size of a batch. One is fetched while the next is collected, and further promotions are dropped.
const MAX_MOVED_BYTES: usize = 1 << 20;
/// The pause between passes that look for unreadable values.
const DAMAGE_PASS_MS: u64 = 1000;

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
    /// While a batch is being fetched: whether it has moves of a pass.
    fetching: Option<bool>,
    pass: Option<Hand>,
    /// The tier's counts when the last pass began.
    waste_epoch: usize,
    drain_epoch: usize,
    unreadable_count: u64,
    pass_ended_ms: u64,
    /// Whether the last pass has left values behind. It is then repeated when the draining extents change.
    has_lacked_room: bool,
    /// Whether failing writes have kept the last pass from moving values.
    is_pass_owed: bool,
}

impl Mover {
    pub(in crate::keyspace) fn on_read(&mut self, entry: &mut Entry, db: usize, hasher: &Hasher) {
        if !entry.is_lent() && entry.count_read() && !self.is_batch_full() {
            self.add(entry, Move { db, hash: hasher.hash(entry.key()), is_promotion: true });
        }
    }

    /// Returns whether extents are about to be freed.
    pub(crate) fn is_reclaiming(&self, tier: &Tier) -> bool {
        self.is_in_pass() || self.has_waste(tier)
    }

    fn is_in_pass(&self) -> bool {
        self.pass.is_some() || self.fetching == Some(true) || self.has_moves_of_pass()
    }

    fn has_moves_of_pass(&self) -> bool {
        self.batch.iter().any(|(it, _)| !it.is_promotion)
    }

    fn has_waste(&self, tier: &Tier) -> bool {
        let has_more = self.waste_epoch != tier.extents.waste_epoch()
            || self.has_lacked_room && self.drain_epoch != tier.extents.drain_epoch();
        self.is_pass_owed || has_more && tier.extents.is_scarce()
    }

    fn is_batch_full(&self) -> bool {
        self.batch_bytes >= threshold!(MAX_MOVED_BYTES)
    }

    fn add(&mut self, entry: &Entry, wanted: Move) {
        if let Some(stub) = entry.stub() {
            self.batch_bytes += stub.len();
            self.batch.push((wanted, stub.clone()));
        }
    }

    /// Takes the next batch to fetch for [`Keyspace::finish_moves`].
    pub(crate) fn take_batch(&mut self) -> Option<(Vec<Move>, Vec<Stub>)> {
        if self.fetching.is_some() || self.batch.is_empty() {
            return None;
        }
        (self.fetching, self.batch_bytes) = (Some(self.has_moves_of_pass()), 0);
        Some(std::mem::take(&mut self.batch).into_iter().unzip())
    }
}

impl Keyspace {
    /// Runs one step of a pass, if one is due. Returns whether it did.
    pub(crate) fn reclaim_some(&mut self, tier: &Tier, now_ms: u64) -> bool {
        let mover = &mut self.tiering.mover;
        let has_damage =
            mover.unreadable_count != tier.unreadable_count() && now_ms >= mover.pass_ended_ms + DAMAGE_PASS_MS;
        if (has_damage || mover.has_waste(tier) && tier.queue.takes_writes()) && !mover.is_in_pass() {
            mover.is_pass_owed = false;
            (mover.waste_epoch, mover.unreadable_count) = (tier.extents.waste_epoch(), tier.unreadable_count());
            (mover.pass, mover.drain_epoch, mover.has_lacked_room) =
                (Some(Hand::default()), tier.extents.drain_epoch(), false);
        }
        let mut visits = 0;
        while let Some(hand) = mover.pass.filter(|_| visits < MAX_VISITS_PER_STEP && !mover.is_batch_full()) {
            let Some((segment, next)) = hand.segment(self.tables.iter_mut()) else {
                (mover.pass, mover.pass_ended_ms) = (None, now_ms);
                return true;
            };
            for (entry, stub) in segment.iter().filter_map(|entry| Some((entry, entry.stub()?))) {
                let is_sparse = stub.is_in_sparse_extent();
                if is_sparse && stub.try_drain_extent() || stub.is_in_damaged_extent() {
                    mover.add(entry, Move { db: hand.table, hash: self.hasher.hash(entry.key()), is_promotion: false });
                } else {
                    mover.has_lacked_room |= is_sparse;
                }
            }
            (mover.pass, visits) = (Some(next), visits + segment.len() + 1);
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
        self.tiering.mover.fetching = None;
        for (&Move { db, hash, is_promotion }, (stub, value)) in moves.iter().zip(values.iter()) {
            let (table, tiering) = (&mut self.tables[db], &mut self.tiering);
            let found = self.slots.contains(hash.slot).then(|| table.find_hash(&self.hasher, hash));
            rare_path!("a fetched value's slot has left" if found.is_none());
            let Some(place) = found.flatten() else { continue };
            let entry = table.entry_mut(place);
            rare_path!("a promotion meets a newer cold value" if is_promotion && entry.stub().is_some_and(|it| it != stub));
            rare_path!("reclaiming meets a newer value" if !is_promotion && entry.stub() != Some(stub));
            match value {
                _ if entry.stub() != Some(stub) => {}
                // This makes another pass due.
                Err(_) if policy.is_some() && (entry.is_lent() || !is_unclaimed(hash)) => {
                    tiering.mover.unreadable_count = u64::MAX
                }
                Ok(_) if entry.is_lent() => {}
                Ok(_) if !is_promotion && are_writes_failing => tiering.mover.is_pass_owed = true,
                Ok(text) if !is_promotion => match tiering.packer.pack(text, stub.label()) {
                    Some(moved) => {
                        rare_path!("the tier reclaims space");
                        entry.make_cold(moved);
                    }
                    None => tiering.mover.has_lacked_room = true,
                },
                Ok(text) if text.len() <= room_bytes => {
                    rare_path!("a cold value is promoted");
                    room_bytes -= text.len();
                    entry.make_warm(text);
                    tiering.spiller.note_stored(text.len());
                    self.compressor.request_pass();
                }
                Err(_) => match policy.filter(|policy| entry.has_expiry() || !policy.kind.is_volatile()) {
                    Some(policy) => _ = self.evict_at(policy, db, place, hash),
                    None => stub.report_loss(),
                },
                Ok(_) => {}
            }
        }
    }
}
