//! Which keys have writes that are not durable yet, and therefore what a command's reply must wait for.
//!
//! Keys are marked in buckets by hash. A collision makes a reply wait for one extra round.
//!
//! Invariants
//! - A mark lasts until every batch that was numbered by the end of its tick is durable.
//! - Work that writes under a lock may log its writes in a later tick or on another shard. Its keys are therefore
//!   marked again when the lock is returned. The whole-node lock marks all keys, which also covers slots that move
//!   under it.
//! - A lent key takes its mark to the shard that borrows it.

use super::ReplyGate;
use crate::commands::keys;
use crate::commands::sort::uses_pattern_keys;
use crate::keyspace::KeyHash;
use crate::resp::Args;
use crate::session::hold::Hold;
use crate::shard::Env;
use crate::shard::data::Data;
use crate::shard::pipeline::call::{Call, Route};
use crate::slots;
use crate::transaction::checkout::CheckOut;
use crate::transaction::locks::{Claims, Mode};

/// Number of hash buckets for recent writes. With a few hundred writes in flight, fewer than 1% of reads collide.
const BUCKETS: usize = 1 << 15;
/// The mark of a write whose batch may have no number yet.
const OPEN: u64 = u64::MAX;

/// A mark is a batch number: its write is durable once all batches below that number are.
#[derive(Default)]
pub(super) struct RecentWrites {
    /// The mark of each bucket. Empty until the first write.
    buckets: Vec<u64>,
    /// The buckets whose mark is [`OPEN`].
    open: Vec<usize>,
    /// The mark of the last write that may affect any key.
    any_key: u64,
    /// The highest mark.
    newest: u64,
}

fn bucket_of(hash: u64) -> usize {
    (hash >> 16) as usize % BUCKETS
}

/// Returns whether a mark stands for a write that is not durable. `durable_below` can be as high as [`OPEN`].
fn is_recent(mark: u64, durable_below: u64) -> bool {
    mark > durable_below || mark == OPEN
}

impl RecentWrites {
    fn mark(&mut self, hash: u64) {
        if self.buckets.is_empty() {
            self.buckets.resize(BUCKETS, 0);
        }
        if std::mem::replace(&mut self.buckets[bucket_of(hash)], OPEN) != OPEN {
            self.open.push(bucket_of(hash));
        }
        self.newest = OPEN;
    }

    fn mark_any_key(&mut self) {
        (self.any_key, self.newest) = (OPEN, OPEN);
    }

    /// Gives the marks of this tick their number, after the shard has closed its batch.
    pub(super) fn number_open_writes(&mut self, env: &Env) {
        if self.newest != OPEN {
            debug_assert!(self.open.is_empty() && self.any_key <= self.newest, "a mark is above the highest one");
            return;
        }
        let below = env.shared.sequencer.next();
        debug_assert!(self.open.iter().all(|bucket| self.buckets[*bucket] == OPEN), "a mark has ended within its tick");
        self.open.drain(..).for_each(|bucket| self.buckets[bucket] = below);
        (self.any_key, self.newest) = (self.any_key.min(below), below);
    }

    fn includes(&self, hash: u64, durable_below: u64) -> bool {
        let mark = self.buckets.get(bucket_of(hash)).copied().unwrap_or(0);
        is_recent(mark.max(self.any_key), durable_below)
    }

    /// Returns whether a write that may affect any key is not durable yet.
    pub(super) fn includes_any_key(&self, env: &Env) -> bool {
        is_recent(self.any_key, env.durable_below())
    }
}

impl ReplyGate {
    /// Records a write that may affect any key of this shard.
    pub(crate) fn note_write_to_any_key(&mut self) {
        if self.is_on {
            self.recent.mark_any_key();
        }
    }

    /// Records writes to the keys with these hashes. The writes must be in some shard's log.
    pub(crate) fn note_writes(&mut self, hashes: impl Iterator<Item = u64>) {
        if self.is_on {
            hashes.for_each(|hash| self.recent.mark(hash));
        }
    }

    /// Records that this shard's keys are back from work that may have written them.
    #[inline]
    pub(crate) fn note_returned(&mut self, checkout: &CheckOut) {
        if !self.is_on || checkout.is_unchanged {
            return;
        }
        let claims = &checkout.claims;
        if claims.whole() == Some(Mode::Exclusive) {
            self.note_write_to_any_key();
        }
        self.note_writes(claims.keys().iter().filter(|(_, mode)| *mode == Mode::Exclusive).map(|(key, _)| key.hash));
    }

    /// Records that this shard has borrowed keys from another shard.
    #[inline]
    pub(crate) fn note_borrowed(&mut self, checkout: &CheckOut) {
        if checkout.has_recent_writes {
            self.note_writes(checkout.claims.keys().iter().map(|(key, _)| key.hash));
        }
    }
}

impl Data {
    /// Returns whether keys that have just been lent to another shard may have writes that are not durable.
    pub(crate) fn may_have_recent_writes(&self, env: &Env, claims: &Claims) -> bool {
        self.reply_gate.is_on && {
            let (recent, durable_below) = (&self.reply_gate.recent, env.durable_below());
            !self.keyspace.removals.is_empty()
                || claims.keys().iter().any(|(key, _)| recent.includes(key.hash, durable_below))
        }
    }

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
        let (recent, keyspace, command) = (&mut self.reply_gate.recent, &self.keyspace, env.commands.get(call.id));
        let durable_below = env.durable_below();
        let mut waits = changed || !keyspace.removals.is_empty();
        let looks = changed || !waits && is_recent(recent.newest, durable_below);
        let mut look = |hash| if changed { recent.mark(hash) } else { waits |= recent.includes(hash, durable_below) };
        let hash_of = |index: usize| {
            let key = args.get(index);
            keyspace.hash(key, slots::slot_of(key)).hash
        };
        match route {
            Route::Keyless if command.may_reveal_data() => return Hold::WRITES,
            Route::Keyless => return Hold::NONE,
            Route::One(_) | Route::Many | Route::Blocking if !looks => {}
            Route::One(index) => look(call.hash.map_or_else(|| hash_of(index.into()), |hash| hash.hash)),
            Route::Many | Route::Blocking => {
                // If the keys cannot be extracted, the command failed and revealed nothing.
                let _ = keys::for_each_key(command, args, |index| look(hash_of(index)));
                waits |= uses_pattern_keys(command.name, args);
            }
        }
        if waits { Hold::WRITES } else { Hold::LEASE }
    }

    /// Records a finished fragment's writes to `keys`, and returns what its command's reply must wait for.
    #[inline(never)]
    pub(crate) fn hold_for_keys(&mut self, env: &Env, keys: &[KeyHash], changed: bool) -> Hold {
        let (recent, durable_below) = (&mut self.reply_gate.recent, env.durable_below());
        if changed {
            keys.iter().for_each(|key| recent.mark(key.hash));
        }
        let is_recent = |key: &KeyHash| recent.includes(key.hash, durable_below);
        if changed || !self.keyspace.removals.is_empty() || keys.iter().any(is_recent) {
            Hold::WRITES
        } else {
            Hold::LEASE
        }
    }

    /// Records the keys that have expired or been evicted, just before their removal is logged.
    pub(in crate::shard::data) fn note_removals(&mut self) {
        let Data { reply_gate, keyspace, borrowed, .. } = self;
        for removals in std::iter::once(&keyspace.removals).chain(borrowed.as_ref().map(|borrowed| &borrowed.removals))
        {
            removals.for_each_command(|_, words| {
                reply_gate.recent.mark(keyspace.hash(words[1], slots::slot_of(words[1])).hash)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::log::Log;

    #[test]
    fn a_write_is_recent_until_its_batch_is_durable() {
        let (env, mut recent, mut log) = (Env::for_tests(), RecentWrites::default(), Log::default());
        let (written, other) = (1 << 16, 2 << 16);
        recent.mark(written);
        assert!(recent.includes(written, u64::MAX), "the batch has no number yet");
        log.set_enabled(true);
        log.enter(1, |batch| batch.words(0, &[b"DEL", b"k"]));
        let number = log.close(&env.shared.sequencer).expect("a batch").number;
        recent.number_open_writes(&env);
        assert!(recent.includes(written, number) && !recent.includes(other, number));
        assert!(!recent.includes(written, number + 1));

        recent.mark_any_key();
        recent.number_open_writes(&env);
        assert!(recent.includes(other, number) && !recent.includes(other, number + 1));
    }
}
