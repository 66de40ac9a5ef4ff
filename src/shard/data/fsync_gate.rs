//! Replies that wait until the append-only file has on disk what they tell of (`appendfsync always`).
//!
//! Guarantees
//! - no client is told of a write, its own or another's, before that is on disk
//! - a reply that tells of nothing newer than what is there does not wait, but for those of commands that look at more than their keys
//! - while replies of a client wait, those behind them gather, and leave together
//!
//! Which keys have unsaved writes is known by a part of their hashes, so that one key may be taken for another: then a reply waits for one sync too
//! many.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::commands::keys;
use crate::resp::{Args, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::call::{Call, Route};
use crate::shard::{Shard, Shared};
use crate::slots;
use crate::transaction::locks::{Claims, Mode};

/// Places for the last writes of keys: with some hundred writes that wait for a sync, fewer than one read in a hundred is taken for one of them.
const PLACES: usize = 1 << 15;

impl Shared {
    fn on_disk_below(&self) -> u64 {
        self.on_disk.load(Ordering::SeqCst)
    }

    /// The core is told when there is more on disk. Whoever says so looks once more at what there is.
    fn awaits_disk(&self, shard: usize) {
        self.of(shard).awaits_disk.store(true, Ordering::SeqCst);
    }

    /// Everything below that number is on disk; which of so many shards are to be told.
    pub fn set_on_disk(&self, below: u64, shards: usize) -> impl Iterator<Item = usize> {
        self.on_disk.store(below, Ordering::SeqCst);
        let waits = |awaits: &AtomicBool| awaits.load(Ordering::SeqCst) && awaits.swap(false, Ordering::SeqCst);
        (0..shards).filter(move |shard| waits(&self.of(*shard).awaits_disk))
    }
}

/// What this core knows of writes that are not on disk. Its own batches are counted from 1.
#[derive(Default)]
pub struct Unsaved {
    /// For each place the own batch with the last write of a key that has it.
    written: Vec<u64>,
    /// The last own batch with a write that may concern any key.
    anything: u64,
    /// The number behind the last write of another core to keys of this one.
    elsewhere: u64,
    /// Own batches that are on disk, and the numbers of those that are closed and are not.
    saved: u64,
    closed: VecDeque<u64>,
    /// Clients whose replies wait, and below which number everything has to be on disk for them.
    waiting: VecDeque<(u64, SocketId)>,
}

impl Unsaved {
    /// The own batch that is open.
    fn open(&self) -> u64 {
        self.saved + self.closed.len() as u64 + 1
    }

    /// The last own batch with a write of a key that has this place.
    fn last(&mut self, hash: u64) -> &mut u64 {
        if self.written.is_empty() {
            self.written.resize(PLACES, 0);
        }
        &mut self.written[(hash >> 16) as usize % PLACES]
    }

    /// Everything below this number is on disk.
    fn advance(&mut self, below: u64) {
        while self.closed.front().is_some_and(|number| *number < below) {
            self.closed.pop_front();
            self.saved += 1;
        }
    }

    pub fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Shard {
    /// A command has run over keys: whether its reply tells of what is not on disk.
    #[inline(never)]
    pub(in crate::shard) fn tells_of_unsaved(&mut self, call: &Call, args: &Args<'_>, changed: bool) -> bool {
        let below = self.shared.on_disk_below();
        let (unsaved, keyspace) = (&mut self.data.unsaved, &self.data.keyspace);
        unsaved.advance(below);
        let (open, saved) = (unsaved.open(), unsaved.saved);
        let mut tells = changed || unsaved.elsewhere > below || unsaved.anything > saved;
        let mut look = |hash: u64| {
            let last = unsaved.last(hash);
            if changed {
                *last = open;
            }
            tells |= *last > saved;
        };
        let hash_of = |index: usize| {
            let key = args.get(index);
            keyspace.hash(key, slots::slot_of(key)).hash
        };
        match self.dispatch.route(call.id) {
            Route::One(index) => look(call.hash.map_or_else(|| hash_of(index.into()), |hash| hash.hash)),
            Route::Many | Route::Blocking => {
                // What names no keys has failed, and tells of none.
                let _ = keys::for_each_key(self.commands.get(call.id), args, |index| look(hash_of(index)));
            }
            Route::Keyless => tells = self.commands.get(call.id).tells_of_data(),
        }
        tells
    }

    /// Something was written that may concern any key of this core.
    pub(in crate::shard) fn note_unsaved(&mut self) {
        if self.gates.unsaved {
            self.data.unsaved.anything = self.data.unsaved.open();
        }
    }

    /// Whether keys that are lent to another core may have writes that are not on disk.
    pub(in crate::shard) fn lends_unsaved(&mut self, claims: &Claims) -> bool {
        let (below, unsaved) = (self.shared.on_disk_below(), &mut self.data.unsaved);
        unsaved.advance(below);
        let saved = unsaved.saved;
        unsaved.elsewhere > below
            || unsaved.anything > saved
            || claims.keys().iter().any(|(key, _)| *unsaved.last(key.hash) > saved)
    }

    /// Keys have come back from another core.
    pub(in crate::shard) fn note_returned(&mut self, claims: &Claims) {
        let mut modes = claims.keys().iter().map(|(_, mode)| *mode).chain(claims.whole());
        if self.gates.unsaved && modes.any(|mode| mode == Mode::Exclusive) {
            self.note_written_elsewhere();
        }
    }

    /// Another core has written keys that are here now, in a batch that has its number.
    pub(in crate::shard) fn note_written_elsewhere(&mut self) {
        if self.gates.unsaved {
            self.data.unsaved.elsewhere = self.shared.sequencer.next();
        }
    }

    /// A batch of this core was closed.
    pub(super) fn note_closed(&mut self, number: u64) {
        if self.gates.unsaved {
            self.data.unsaved.closed.push_back(number);
        }
    }

    /// Takes what a client may be sent now.
    pub(in crate::shard) fn take_saved_output(&mut self, client: &mut Client) -> Option<Out> {
        let (output, shared) = (&mut client.output, &self.shared);
        if let Some(unsaved) = &output.unsaved {
            let is_saved = unsaved.0 <= shared.on_disk_below();
            return output.unsaved.take_if(|_| is_saved).map(|unsaved| unsaved.1);
        }
        let out = std::mem::take(&mut output.ready);
        if !std::mem::take(&mut output.tells_of_unsaved) {
            return Some(out);
        }
        // All batches that it can tell of are closed, on whatever core.
        let number = self.shared.sequencer.next();
        shared.awaits_disk(self.id);
        if number <= shared.on_disk_below() {
            return Some(out);
        }
        output.unsaved = Some(Box::new((number, out)));
        self.data.unsaved.waiting.push_back((number, client.socket));
        None
    }

    /// More is on disk: those who have waited for that get their replies.
    pub(in crate::shard) fn release_saved(&mut self) {
        loop {
            let below = self.shared.on_disk_below();
            self.data.unsaved.advance(below);
            while let Some((number, socket)) = self.data.unsaved.waiting.front().copied()
                && number <= below
            {
                self.data.unsaved.waiting.pop_front();
                self.clients.touch_socket(socket);
            }
            if self.data.unsaved.waiting.is_empty() {
                return self.set_gates();
            }
            self.shared.awaits_disk(self.id);
            if self.shared.on_disk_below() == below {
                return;
            }
        }
    }
}
