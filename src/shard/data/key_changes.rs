//! Key-change hooks, run on the shard that owns the keys. A change marks the key for WATCH (`transaction/watch.rs`),
//! invalidates it for CLIENT TRACKING, wakes blocked clients, and raises a keyspace notification, which
//! `shard/push/pubsub/events.rs` filters and publishes.
//!
//! While any hook is active, the keyspace records each change. The records are processed in order after the command
//! that made them, by [`ObservedKeys`].

use super::Data;
use crate::keyspace::{Change, ChangeKind, Changes, EventClass};
use crate::runtime::{ExecutorId, SocketId};
use crate::session::table::ClientTable;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::{KeyEvent, PubSub, Publisher};
use crate::shard::push::tracking::{Cause, Invalidator, Tracking};
use crate::shard::transactions::{Rounds, Transactions};
use crate::shard::{Env, Shard, ShardIo};
use crate::tracking::Place;
use crate::transaction::checkout::CheckOut;

/// The client whose command made a change: its shard and its socket there.
pub(crate) type Author = (ExecutorId, SocketId);

/// The shard's keys, with the parts that observe their changes. Runs the key-change hooks, lends keys to other shards,
/// and makes the changes that no data command makes, such as active expiry and flushes.
pub(in crate::shard) struct ObservedKeys<'a> {
    pub env: &'a Env,
    pub gates: &'a mut Gates,
    pub data: &'a mut Data,
    pub transactions: &'a mut Transactions,
    pub clients: &'a mut ClientTable,
    pub pubsub: &'a mut PubSub,
    pub tracking: &'a mut Tracking,
    pub metrics: &'a mut Metrics,
}

impl ObservedKeys<'_> {
    /// Processes the recorded changes to this shard's keys. `author` is the client that made them; expiry and eviction
    /// have none.
    #[cold]
    pub(in crate::shard) fn process_key_changes(&mut self, io: &mut ShardIo, author: Option<Author>) {
        let changes = self.data.keyspace.changes.take();
        self.process_changes(io, &changes, author);
    }

    /// Processes change records that were set aside, such as those of a script.
    pub(in crate::shard) fn process_changes(&mut self, io: &mut ShardIo, changes: &Changes, author: Option<Author>) {
        self.run_hooks(io, changes, |keys, key, cause| keys.invalidator().invalidate(key, author, Place::Last, cause));
    }

    /// Runs the key-change hooks for a command whose reply has the number `sequence` in its client's reply queue.
    #[cold]
    pub(in crate::shard) fn process_request_changes(&mut self, io: &mut ShardIo, author: Author, sequence: u32) {
        let changes = self.data.keyspace.changes.take();
        let place = Place::After(sequence);
        self.run_hooks(io, &changes, |keys, key, cause| keys.invalidator().invalidate(key, Some(author), place, cause));
    }

    /// Runs the key-change hooks for keys that were lent to another shard and have been returned. The borrowing shard
    /// has already sent the tracking invalidations.
    pub(in crate::shard) fn process_returned_changes(&mut self, io: &mut ShardIo, checkout: &CheckOut) {
        self.run_hooks(io, &checkout.changes, |keys, key, _| keys.tracking.restore_readers(keys.env, checkout, key));
        // Eviction may have emptied the tracking table, and so ended the recording, while the keys were away.
        self.update_recording();
    }

    fn update_recording(&mut self) {
        let has_hooks = has_key_change_hooks(self.env, self.transactions, self.tracking);
        self.data.keyspace.changes.set_recording(has_hooks);
    }

    /// Runs the key-change hooks: WATCH, tracking (`track`), blocked clients and keyspace events.
    fn run_hooks(&mut self, io: &mut ShardIo, changes: &Changes, track: impl Fn(&mut Self, &[u8], Cause)) {
        let mut fields = Vec::new();
        for (change, key, cause) in with_causes(changes.iter()) {
            match change.what {
                ChangeKind::Modified => {
                    self.transactions.note_modified(usize::from(change.db), change.hash);
                    track(self, key, cause);
                    if !self.transactions.waiters().is_empty() {
                        self.rounds().key_changed(usize::from(change.db), change.hash);
                    }
                }
                ChangeKind::Ready => self.rounds().key_changed(usize::from(change.db), change.hash),
                ChangeKind::Field => fields.push(key),
                ChangeKind::Event(class, name) => {
                    self.publisher().publish_event(io, &KeyEvent { db: change.db, class, name, key, fields: &fields });
                    fields.clear();
                }
            }
        }
    }

    #[inline]
    fn invalidator(&mut self) -> Invalidator<'_> {
        Invalidator { tracking: self.tracking, env: self.env, clients: self.clients }
    }

    #[inline]
    fn publisher(&mut self) -> Publisher<'_> {
        Publisher { pubsub: self.pubsub, env: self.env, clients: self.clients, slot_stats: &mut self.metrics.slots }
    }

    #[inline]
    pub(in crate::shard) fn rounds(&mut self) -> Rounds<'_> {
        let counters = &mut self.metrics.stats.counters;
        Rounds::new(self.transactions, self.env, self.data.keyspace(), self.gates, counters)
    }
}

impl Shard {
    /// Makes the keyspace record changes exactly if a hook is active. Call this after adding or removing a hook.
    pub(in crate::shard) fn update_recording(&mut self) {
        self.observed_keys().update_recording();
    }

    #[inline]
    pub(in crate::shard) fn observed_keys(&mut self) -> ObservedKeys<'_> {
        let Shard { env, gates, data, transactions, clients, pubsub, tracking, metrics, .. } = self;
        ObservedKeys { env, gates, data, transactions, clients, pubsub, tracking, metrics }
    }
}

/// Returns whether any key-change hook is active.
pub(in crate::shard) fn has_key_change_hooks(env: &Env, transactions: &Transactions, tracking: &Tracking) -> bool {
    !transactions.watches().is_empty()
        || tracking.watches_keys()
        || !transactions.waiters().is_empty()
        || env.config.notify_keyspace_events.any()
}

/// Pairs each change record with its cause, which is derived from the event that follows it.
pub(in crate::shard) fn with_causes<'a>(
    notes: impl Iterator<Item = (&'a Change, &'a [u8])>,
) -> impl Iterator<Item = (&'a Change, &'a [u8], Cause)> {
    let mut notes = notes.peekable();
    std::iter::from_fn(move || {
        let (change, key) = notes.next()?;
        let cause = match notes.peek().map(|(next, _)| next.what) {
            Some(ChangeKind::Event(EventClass::Expired, _)) => Cause::Expiry,
            Some(ChangeKind::Event(EventClass::Evicted, _)) => Cause::Eviction,
            _ => Cause::Command,
        };
        Some((change, key, cause))
    })
}
