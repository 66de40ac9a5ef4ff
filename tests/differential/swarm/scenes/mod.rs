//! Directed work for the races that random clients seldom meet. A *scene* sets a race up with data that a fault in it
//! would damage, and checks the result at once, before a later write or snapshot can hide it.
//!
//! A scene is played a fixed number of times, and then repeated until it has reached its rare paths often enough. It
//! fails if they stay out of reach.

mod cold_values;
mod crowds;
mod late_memory;
mod retries;
mod snapshots;
mod twins;
mod waiting;

use super::coverage::Coverage;
use super::nodes::Nodes;
use super::plan::Plan;
use crate::common::{Rng, is_test_build};
use twins::Twins;

/// One visit may be harmless by chance.
const MIN_VISITS: usize = 4;
/// Far more than any scene needs, also on a busy machine.
const MAX_PLAYS: usize = 300;

pub(super) struct Scene {
    pub name: &'static str,
    pub plan: fn(u64) -> Plan,
    pub paths: &'static [&'static str],
    min_plays: usize,
    play: fn(&mut Twins, &mut Rng),
}

pub(super) const ALL: &[Scene] = &[
    snapshots::SAVE,
    snapshots::COLD_SAVE,
    snapshots::FULL_SYNC,
    snapshots::REPAIR,
    cold_values::LATE_FETCHES,
    cold_values::COLD_COMPRESSED,
    crowds::THROTTLED,
    crowds::FULL_MEMORY,
    crowds::SHORT_HEADROOM,
    crowds::SHORT_HEADROOM_IN_ORDER,
    crowds::PAUSES,
    crowds::LAGGING_REPLICA,
    late_memory::LATE_MEMORY,
    retries::RETRIES,
    retries::COLD_RETRIES,
    waiting::MOVED_KEYS,
    waiting::SLOW_READERS,
];

impl Scene {
    pub(super) fn run(&self, nodes: &Nodes) {
        nodes.start_all();
        let rng = &mut Rng::new(nodes.plan.seed);
        let twins = &mut Twins::start(nodes);
        for plays in 1.. {
            nodes.note(format!("{} {plays}", self.name));
            (self.play)(twins, rng);
            let missed = Coverage::of(nodes).rarer_than(MIN_VISITS, self.paths);
            if plays >= self.min_plays && (missed.is_empty() || !is_test_build()) {
                return println!("{plays} plays");
            }
            assert!(plays < MAX_PLAYS, "{plays} plays of {} have hardly reached {missed:?}", self.name);
        }
    }
}
