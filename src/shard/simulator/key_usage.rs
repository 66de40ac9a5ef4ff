//! Tests the check-outs that scripts and blocks report to the balancer.

use super::world::World;

#[test]
fn check_outs_follow_the_slots_used_and_not_the_keys_declared() {
    const RUNS: u32 = 320;
    for (commands, expected) in [
        ("EVAL \"return redis.call('GET', '{a}3')\" 2 {a}1 {a}2", 0.0),
        ("EVAL \"return 1\" 2 a b", 1.0),
        ("EVAL \"return {redis.call('GET', 'd'), redis.call('GET', 'e')}\" 1 a", 2.0),
        ("WATCH {a}1\nMULTI\nGET {a}2\nEXEC", 0.0),
        ("WATCH a\nMULTI\nGET b\nEXEC", 1.0),
    ] {
        let mut world = World::new(2);
        let client = world.connect(1);
        for _ in 0..RUNS {
            world.send(client, commands);
            world.settle();
        }
        let counted = |core| world.with(core, |shard, _| shard.metrics.stats.counters.check_out_commands);
        assert_eq!(((counted(0) + counted(1)) as f64 / f64::from(RUNS)).round(), expected, "{commands}");
    }
}
