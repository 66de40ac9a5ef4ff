//! Sends the applier's batches to the shards as waves (`shard/sequenced/wave.rs`), and decides when the next may leave.
//!
//! Invariants
//! - Waves take their places in stream order. After a diverted wave, the next one waits for all answers.
//! - Batches that cannot leave stay with the applier, within its bounds, and later form larger waves.
//! - The orders that follow from a slot migration's notes, such as the removal of a slot's keys, reach the shards after
//!   the earlier waves and before the later ones.
//!
//! A node with one shard needs no waves, nor does one that loads its files and so has no readers.

use std::sync::Arc;

use super::apply::{Applier, MAX_WAVE_COMMANDS, MAX_WAVE_WEIGHT, Ready};
use crate::commands::lookup::Commands;
use crate::control::order_all;
use crate::keyspace::Hasher;
use crate::shard::orders::Order;
use crate::shard::{KeyFinder, Message, ShardIo, Shared, Wave};

/// The number of unanswered batches at which the next wave waits. It bounds the waves that a shard has to sort.
const MAX_UNANSWERED_BATCHES: usize = 256;

pub(crate) struct Dispatcher {
    finder: Arc<KeyFinder>,
    unanswered_batches: usize,
    /// The weight of the waves that have left since all batches were last answered.
    weight: usize,
    has_diverted_wave: bool,
    /// Whether the shards must handle their messages before the next wave: a migration's orders, or the release of a
    /// diverted wave's locks, which would divert that wave too.
    needs_confirmation: bool,
    /// The number of missing answers to [`Order::Confirm`].
    unconfirmed: usize,
}

impl Dispatcher {
    pub(crate) fn new(commands: Arc<Commands>, hash_seed: u64) -> Dispatcher {
        Dispatcher {
            finder: Arc::new(KeyFinder { commands, hasher: Hasher::new(hash_seed) }),
            unanswered_batches: 0,
            weight: 0,
            has_diverted_wave: false,
            needs_confirmation: false,
            unconfirmed: 0,
        }
    }

    /// Sends as much of the applier's prepared work as may leave now.
    pub(crate) fn post(&mut self, io: &mut ShardIo, shared: &Shared, applier: &mut Applier, is_restoring: bool) {
        let uses_waves = applier.slots().shard_count() > 1 && !is_restoring;
        while !self.has_diverted_wave {
            if uses_waves && matches!(applier.ready.front(), Some(Ready::Batch(..))) {
                if !self.has_room() {
                    return;
                }
                if let Err(wave) = self.next_wave(applier).place(shared, io) {
                    self.has_diverted_wave = true;
                    io.post(0, Message::order(Order::PlaceWave(wave)));
                }
                continue;
            }
            match applier.ready.pop_front() {
                None => return,
                Some(Ready::Batch(shard, batch)) => io.post(shard, Message::Requests(batch)),
                Some(Ready::Boundary { .. }) => {}
                Some(Ready::Apply(bytes)) => io.post(0, Message::Apply { bytes }),
                Some(Ready::Notes(notes)) => {
                    applier.migration_notes.extend(notes);
                    self.needs_confirmation |= uses_waves;
                    io.tick_again();
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        let awaits_orders = self.needs_confirmation || self.unconfirmed > 0;
        self.unanswered_batches < MAX_UNANSWERED_BATCHES && self.weight < MAX_WAVE_WEIGHT && !awaits_orders
    }

    fn next_wave(&mut self, applier: &mut Applier) -> Wave {
        let (mut wave, mut commands) = (Wave::new(self.finder.clone()), 0);
        while self.weight < MAX_WAVE_WEIGHT
            && let Some(ready) = applier.ready.pop_front()
        {
            match ready {
                Ready::Batch(shard, batch) => {
                    self.unanswered_batches += 1;
                    commands += batch.requests.len();
                    wave.add(shard, batch);
                }
                Ready::Boundary { weight } => {
                    self.weight += weight;
                    if commands >= MAX_WAVE_COMMANDS {
                        break;
                    }
                }
                Ready::Apply(_) | Ready::Notes(_) => {
                    applier.ready.push_front(ready);
                    break;
                }
            }
        }
        wave
    }

    /// Records that a shard has answered a batch, which need not belong to a wave.
    pub(crate) fn on_answered(&mut self) {
        self.unanswered_batches = self.unanswered_batches.saturating_sub(1);
        if self.unanswered_batches == 0 {
            self.weight = 0;
            self.needs_confirmation |= std::mem::take(&mut self.has_diverted_wave);
        }
    }

    /// Makes the next wave wait for the messages that it could otherwise overtake.
    pub(crate) fn end_tick(&mut self, io: &mut ShardIo) {
        if std::mem::take(&mut self.needs_confirmation) {
            self.unconfirmed += io.shards();
            order_all(io, || Order::Confirm);
        }
    }

    pub(crate) fn on_confirmed(&mut self) {
        self.unconfirmed -= 1;
    }
}
