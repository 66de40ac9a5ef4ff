//! Holds replies back until the writes they reveal are fsynced to the append-only file (`appendfsync always`).
//! `persistence/aof_writer.rs` decides when to sync.
//!
//! Invariants
//! - No client sees a write, its own or another's, before it is on disk.
//! - A reply that reveals only durable data does not wait, unless its command reads more than its own keys.
//! - While a client's replies wait, its later replies accumulate and are sent together.
//!
//! Keys with unsynced writes are tracked in buckets by hash. A collision makes a reply wait for one extra sync.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Data;
use crate::commands::keys;
use crate::resp::{Args, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::{Call, Route};
use crate::shard::{Env, Shared};
use crate::slots;
use crate::transaction::locks::{Claims, Mode};

/// Number of hash buckets for recent writes. With a few hundred writes awaiting a sync, fewer than 1% of reads collide.
const BUCKETS: usize = 1 << 15;

impl Shared {
    fn on_disk_below(&self) -> u64 {
        self.on_disk.load(Ordering::SeqCst)
    }

    /// Requests a notification for `shard` when more data is on disk. The caller must then recheck the durable
    /// position.
    fn request_fsync_notification(&self, shard: usize) {
        self.of(shard).awaits_disk.store(true, Ordering::SeqCst);
    }

    /// Records that every batch numbered below `below` is on disk. Returns the shards to notify.
    pub(crate) fn set_on_disk(&self, below: u64, shards: usize) -> impl Iterator<Item = usize> {
        self.on_disk.store(below, Ordering::SeqCst);
        let waits = |awaits: &AtomicBool| awaits.load(Ordering::SeqCst) && awaits.swap(false, Ordering::SeqCst);
        (0..shards).filter(move |shard| waits(&self.of(*shard).awaits_disk))
    }
}

/// This shard's record of writes that are not on disk yet. A "local batch" is a write-log batch of this shard, counted
/// from 1. Each also gets a node-wide number when it is closed.
#[derive(Default)]
pub(crate) struct Unsaved {
    /// For each bucket of key hashes, the index of this shard's log batch that last wrote one of the bucket's keys.
    written: Vec<u64>,
    /// The index of this shard's last log batch with a write that may affect any key.
    anything: u64,
    /// The next node-wide log batch number at the time when another shard last wrote to this shard's keys.
    elsewhere: u64,
    /// The number of this shard's log batches that are on disk. `closed` holds the node-wide numbers of its batches
    /// that are closed but not on disk yet.
    saved: u64,
    closed: VecDeque<u64>,
    /// Clients whose replies wait for an fsync. Each is paired with a batch number: all earlier batches must be on disk
    /// first.
    waiting: VecDeque<(u64, SocketId)>,
}

impl Unsaved {
    /// Returns the local index of the log batch that this shard is currently filling.
    fn open(&self) -> u64 {
        self.saved + self.closed.len() as u64 + 1
    }

    /// Returns the entry of `written` for a key hash: the last local log batch that wrote a key in that bucket.
    fn last(&mut self, hash: u64) -> &mut u64 {
        if self.written.is_empty() {
            self.written.resize(BUCKETS, 0);
        }
        &mut self.written[(hash >> 16) as usize % BUCKETS]
    }

    /// Marks the batches numbered below `below` as on disk.
    fn advance(&mut self, below: u64) {
        while self.closed.front().is_some_and(|number| *number < below) {
            self.closed.pop_front();
            self.saved += 1;
        }
    }

    pub(crate) fn has_waiting_clients(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Records a write that may affect any key of this shard.
    pub(crate) fn note_write_to_any_key(&mut self, gates: Gates) {
        if gates.unsaved {
            self.anything = self.open();
        }
    }

    /// Returns whether keys lent to another shard may have writes that are not on disk.
    pub(crate) fn may_have_unsynced_writes(&mut self, env: &Env, claims: &Claims) -> bool {
        let below = env.shared.on_disk_below();
        self.advance(below);
        let saved = self.saved;
        self.elsewhere > below
            || self.anything > saved
            || claims.keys().iter().any(|(key, _)| *self.last(key.hash) > saved)
    }

    /// Records that keys lent for writing have been returned by another shard.
    pub(crate) fn note_returned(&mut self, env: &Env, gates: Gates, claims: &Claims) {
        let mut modes = claims.keys().iter().map(|(_, mode)| *mode).chain(claims.whole());
        if gates.unsaved && modes.any(|mode| mode == Mode::Exclusive) {
            self.note_written_elsewhere(env, gates);
        }
    }

    /// Records that another shard wrote keys that this shard now holds. The log batch with those writes must already
    /// have its node-wide number.
    pub(crate) fn note_written_elsewhere(&mut self, env: &Env, gates: Gates) {
        if gates.unsaved {
            self.elsewhere = env.shared.sequencer.next();
        }
    }

    /// Records that this shard has closed a log batch with the node-wide number `number`.
    pub(super) fn note_closed(&mut self, gates: Gates, number: u64) {
        if gates.unsaved {
            self.closed.push_back(number);
        }
    }

    /// Takes the output that may be sent to a client now.
    pub(crate) fn take_saved_output(&mut self, env: &Env, client: &mut Client) -> Option<Out> {
        let (output, shared) = (&mut client.output, &env.shared);
        if let Some(unsaved) = &output.awaiting_fsync {
            let is_saved = unsaved.0 <= shared.on_disk_below();
            return output.awaiting_fsync.take_if(|_| is_saved).map(|unsaved| unsaved.1);
        }
        let out = std::mem::take(&mut output.ready);
        if !std::mem::take(&mut output.reply_needs_fsync) {
            return Some(out);
        }
        // Any write that this output can reveal, on any shard, is in a log batch that is already closed. It is
        // therefore enough to wait for all batches below the next number.
        let number = env.shared.sequencer.next();
        shared.request_fsync_notification(env.id);
        if number <= shared.on_disk_below() {
            return Some(out);
        }
        output.awaiting_fsync = Some(Box::new((number, out)));
        self.waiting.push_back((number, client.socket));
        None
    }

    /// Releases the replies whose writes have reached the disk. Returns true if no reply waits any more, in which case
    /// the caller must recompute the shard's [`Gates`].
    pub(crate) fn release_saved(&mut self, env: &Env, clients: &mut ClientTable) -> bool {
        loop {
            let below = env.shared.on_disk_below();
            self.advance(below);
            while let Some((number, socket)) = self.waiting.front().copied()
                && number <= below
            {
                self.waiting.pop_front();
                clients.mark_socket_for_flush(socket);
            }
            if self.waiting.is_empty() {
                return true;
            }
            env.shared.request_fsync_notification(env.id);
            if env.shared.on_disk_below() == below {
                return false;
            }
        }
    }
}

impl Data {
    /// Records a finished command's writes, and returns whether its reply reveals data that is not on disk.
    #[inline(never)]
    pub(crate) fn reply_needs_fsync(
        &mut self,
        env: &Env,
        route: Route,
        call: &Call,
        args: &Args<'_>,
        changed: bool,
    ) -> bool {
        let below = env.shared.on_disk_below();
        let (unsaved, keyspace) = (&mut self.unsaved, &self.keyspace);
        unsaved.advance(below);
        let (open, saved) = (unsaved.open(), unsaved.saved);
        let mut needs_fsync = changed || unsaved.elsewhere > below || unsaved.anything > saved;
        let mut look = |hash: u64| {
            let last = unsaved.last(hash);
            if changed {
                *last = open;
            }
            needs_fsync |= *last > saved;
        };
        let hash_of = |index: usize| {
            let key = args.get(index);
            keyspace.hash(key, slots::slot_of(key)).hash
        };
        match route {
            Route::One(index) => look(call.hash.map_or_else(|| hash_of(index.into()), |hash| hash.hash)),
            Route::Many | Route::Blocking => {
                // If the keys cannot be extracted, the command failed and revealed nothing.
                let _ = keys::for_each_key(env.commands.get(call.id), args, |index| look(hash_of(index)));
            }
            Route::Keyless => needs_fsync = env.commands.get(call.id).may_reveal_data(),
        }
        needs_fsync
    }
}
