//! Tests the order of invalidations among the effects of a pipeline.

use super::world::World;
use crate::shard::push::tracking::renewal::renew_cached_keys;

/// The owner of the cached key stalls after each number of ticks, while the tracking client reads the later write.
#[test]
fn an_invalidation_precedes_the_later_writes_of_its_pipeline() {
    for stalls_at in 0..6 {
        let mut world = World::new(3);
        let [flag, cached] = [0, 2].map(|shard| world.key_on(shard));
        let (tracker, writer) = (world.connect(0), world.connect(1));
        world.send(tracker, &format!("HELLO 3\nCLIENT TRACKING ON\nGET {cached}"));
        world.settle();
        world.replies(tracker);
        world.send(writer, &format!("SET {cached} new\nSET {flag} new\n").repeat(10));
        for round in 0..12 {
            for core in 0..if round < stalls_at { 3 } else { 2 } {
                world.tick(core, || usize::MAX);
            }
        }
        world.send(tracker, &format!("GET {flag}"));
        world.settle();
        let output = world.replies(tracker);
        assert!(output.split("new").next().is_some_and(|before| before.contains(&cached)), "{output}");
        assert_eq!(world.replies(writer), "+OK ".repeat(20));
        assert_eq!(world.with(1, |shard, _| shard.metrics.stats.counters.bundles), 1);
        world.assert_idle(&[tracker, writer]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
    }
}

#[test]
fn only_writes_of_cached_keys_take_locks() {
    for (tracking, is_read_late, diverted) in [
        ("", false, 0),
        ("\nGET other", false, 0),
        ("BCAST PREFIX other", false, 0),
        ("BCAST PREFIX k", false, 1),
        ("", true, 1),
    ] {
        let mut world = World::new(3);
        let [one, two] = [0, 2].map(|shard| world.key_on(shard));
        let (tracker, writer) = (world.connect(0), world.connect(1));
        world.send(tracker, &format!("HELLO 3\nCLIENT TRACKING ON {tracking}"));
        world.settle();
        world.with(1, |shard, _| shard.sequenced.key_read_at_next_offer = is_read_late.then(|| two.clone()));
        world.send(writer, &format!("INCR {one}\nINCR {two}\nINCR {one}"));
        world.settle();
        assert_eq!(world.replies(writer), ":1 :1 :2 ");
        assert_eq!(world.with(1, |shard, _| shard.metrics.stats.counters.bundles_diverted), diverted, "{tracking}");
        world.assert_idle(&[tracker, writer]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
    }
}

fn begin_renewal(world: &World) {
    let core = world.cores[0].clone();
    world.cores[0].tasks.spawn(async move { renew_cached_keys(&core).await });
}

fn is_cached(world: &World, key: &str) -> bool {
    world.with(0, |shard, _| shard.env.shared.tracking.cached.may_contain(key.as_bytes()))
}

#[test]
fn a_renewal_keeps_recorded_and_queued_reads_and_drops_invalidated_ones() {
    let mut world = World::new(3);
    let [recorded, queued, invalidated] = [0, 1, 2].map(|shard| world.key_on(shard));
    let (tracker, writer) = (world.connect(1), world.connect(0));
    world.send(tracker, &format!("HELLO 3\nCLIENT TRACKING ON\nMGET {recorded} {invalidated}\nMULTI\nGET {queued}"));
    world.settle();
    world.send(writer, &format!("SET {invalidated} new"));
    world.settle();
    assert!(is_cached(&world, &invalidated));
    begin_renewal(&world);
    world.settle();
    assert_eq!([&recorded, &queued, &invalidated].map(|key| is_cached(&world, key)), [true, true, false]);
}

/// The owner holds the read back, so its table lacks the key.
#[test]
fn a_renewal_waits_for_a_read_in_flight() {
    let mut world = World::new(2);
    let key = world.key_on(0);
    let tracker = world.connect(1);
    world.send(tracker, "HELLO 3\nCLIENT TRACKING ON");
    world.settle();
    world.with(0, |shard, _| shard.batches.hold_commands_of((1, tracker.socket)));
    world.send(tracker, &format!("GET {key}"));
    begin_renewal(&world);
    for step in 0..40 {
        world.run_tasks(step % 2);
        world.tick(step % 2, || usize::MAX);
        assert!(is_cached(&world, &key), "step {step}");
    }
    assert_eq!(world.with(0, |shard, _| shard.tracking.table().keys()), 0);
}
