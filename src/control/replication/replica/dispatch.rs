//! Sends the applier's stretches to the shards as waves (`shard/sequenced/wave.rs`), decides when the next may leave,
//! and finds the waves that are applied.
//!
//! Invariants
//! - Waves take their places in stream order. After a diverted wave, nothing leaves until all waves are applied.
//! - A message to the virtual client leaves once the earlier waves have their places. It cannot overtake them, because
//!   a shard catches up before it handles any message.
//! - Stretches that cannot leave stay with the applier, within its bounds, and later form larger waves.
//! - The orders that follow from a slot migration's notes, such as the removal of a slot's keys, reach the shards after
//!   the earlier waves and before the later ones.

use std::collections::VecDeque;
use std::sync::Arc;

use super::apply::{Applier, MAX_UNAPPLIED_WAVES, MAX_WAVE_STEPS, MAX_WAVE_WEIGHT, Ready};
use crate::base::swarm::threshold;
use crate::commands::lookup::Commands;
use crate::control::order_all;
use crate::keyspace::Hasher;
use crate::shard::orders::Order;
use crate::shard::{FailedCommand, KeyFinder, Message, ShardIo, Shared, Stretch, Wave};

pub(crate) struct Dispatcher {
    finder: Arc<KeyFinder>,
    /// The waves that have left and are not known to be applied, in stream order.
    waves: VecDeque<Arc<Wave>>,
    /// The weight of the waves that have left since all were last applied.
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
            waves: VecDeque::new(),
            weight: 0,
            has_diverted_wave: false,
            needs_confirmation: false,
            unconfirmed: 0,
        }
    }

    /// Sends as much of the applier's prepared work as may leave now.
    pub(crate) fn post(&mut self, io: &mut ShardIo, shared: &Shared, applier: &mut Applier) {
        while self.may_send(applier.ready.front())
            && let Some(ready) = applier.ready.pop_front()
        {
            match ready {
                Ready::Stretch { .. } => {
                    applier.ready.push_front(ready);
                    let wave = self.next_wave(applier);
                    if !wave.place(shared, io) {
                        self.has_diverted_wave = true;
                        io.post(0, Message::order(Order::PlaceWave(wave.clone())));
                    }
                    self.waves.push_back(wave);
                }
                Ready::Apply { bytes, merged_blocks } => io.post(0, Message::Apply { bytes, merged_blocks }),
                Ready::Notes(notes) => {
                    applier.migration_notes.extend(notes);
                    self.needs_confirmation = true;
                    io.tick_again();
                }
            }
        }
    }

    fn may_send(&self, next: Option<&Ready>) -> bool {
        let awaits_orders = self.needs_confirmation || self.unconfirmed > 0;
        let has_room = self.waves.len() < MAX_UNAPPLIED_WAVES && self.weight < MAX_WAVE_WEIGHT;
        !self.has_diverted_wave && (has_room && !awaits_orders || matches!(next, Some(Ready::Notes(_))))
    }

    fn next_wave(&mut self, applier: &mut Applier) -> Arc<Wave> {
        let (mut stretches, mut steps) = (Vec::<Stretch>::with_capacity(1), 0);
        while self.weight < MAX_WAVE_WEIGHT
            && steps < threshold!(MAX_WAVE_STEPS)
            && let Some(ready) = applier.ready.pop_front()
        {
            let Ready::Stretch { stretch, weight } = ready else {
                applier.ready.push_front(ready);
                break;
            };
            // A stretch with a tail forms its own wave. Later steps may depend on the tail, and earlier ones need no locks.
            if stretches.last().is_some_and(|last| last.has_tail() || stretch.has_tail()) {
                applier.ready.push_front(Ready::Stretch { stretch, weight });
                break;
            }
            self.weight += weight;
            steps += stretch.step_count();
            stretches.push(stretch);
        }
        Wave::new(stretches, self.finder.clone())
    }

    /// Returns whether [`Dispatcher::collect`] would find a wave.
    #[inline]
    pub(crate) fn has_applied_wave(&self) -> bool {
        self.waves.front().is_some_and(|wave| wave.is_applied())
    }

    /// Reports the applied waves to the applier, in order. Returns their failed commands.
    pub(crate) fn collect(&mut self, applier: &mut Applier) -> Vec<FailedCommand> {
        let mut failures = Vec::new();
        while self.has_applied_wave()
            && let Some(wave) = self.waves.pop_front()
        {
            failures.append(&mut wave.take_failures());
            applier.on_stretches_applied(wave.stretch_count());
        }
        if self.waves.is_empty() {
            self.weight = 0;
            self.needs_confirmation |= std::mem::take(&mut self.has_diverted_wave);
        }
        failures
    }

    /// Makes the next wave wait for the messages that it could otherwise overtake.
    pub(crate) fn end_tick(&mut self, io: &mut ShardIo) {
        if std::mem::take(&mut self.needs_confirmation) {
            self.unconfirmed += io.shards();
            order_all(io, || Order::Confirm);
        }
    }

    /// Arranges another tick for when the oldest wave is applied, if anything waits for that.
    #[inline]
    pub(crate) fn watch_oldest_wave(&self, io: &mut ShardIo, is_awaited: impl FnOnce() -> bool) {
        if let Some(oldest) = self.waves.front()
            && (self.has_diverted_wave || is_awaited())
            && !oldest.request_notification()
        {
            io.tick_again();
        }
    }

    pub(crate) fn on_confirmed(&mut self) {
        self.unconfirmed -= 1;
    }
}
