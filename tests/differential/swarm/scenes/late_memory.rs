//! Eviction whose victims free their memory late, because a snapshot has yet to write them. It must not take more keys.

use super::snapshots::{begin_save, finish_snapshots};
use super::{Scene, Twins};
use crate::common::Rng;
use crate::differential::swarm::checks;
use crate::differential::swarm::plan::{Plan, one_of};

const KEYS: i64 = 200;

pub(super) const LATE_MEMORY: Scene = Scene {
    name: "late-memory",
    plan: |seed| Plan {
        eviction: Some("allkeys-random"),
        thresholds: "MIN_LARGE_VALUE_ELEMENTS=20 CHUNK_BYTES=2000 TURN_BYTES=500".to_owned(),
        ..Plan::plain(seed, &[2])
    },
    paths: &["a key is evicted during a snapshot"],
    min_plays: 3,
    play: evict_in_snapshot,
};

fn evict_in_snapshot(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    twins.ask("FLUSHALL SYNC");
    let empty_bytes = checks::data_bytes(twins.nodes);
    let command = one_of(rng, "SADD|HSET|RPUSH");
    let elements: String = (0..100).map(|number| format!(" e{number:0600}")).collect();
    (0..KEYS).for_each(|key| _ = twins.ask(&format!("{command} {key}{elements}")));
    let full_bytes = checks::data_bytes(twins.nodes);
    begin_save(node, "CONFIG SET rdb-key-save-delay 5000");
    node.ok(&format!("CONFIG SET maxmemory {}", full_bytes - (full_bytes - empty_bytes) / 5));
    finish_snapshots(node);
    checks::assert_data_fits(twins.nodes);
    let left = twins.ask("DBSIZE").int();
    assert!(left > KEYS * 3 / 5, "{left} of {KEYS} keys are left, although four fifths fit");
}
