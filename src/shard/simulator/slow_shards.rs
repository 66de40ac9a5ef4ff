//! Tests that only the clients that need a slow shard wait for it.

use super::world::World;
use crate::base::clock;
use crate::shard::limits::SLOW_COMMAND_US;

#[test]
fn other_clients_pass_a_slow_shard() {
    for (waiting, reply) in [("INCR {near}a\nGET far", ":1 $-1 "), ("MGET near far", "*2 $-1 $-1 "), ("DBSIZE", ":1 ")]
    {
        let mut world = World::new(3);
        let [near, far] = [1, 2].map(|shard| world.key_on(shard));
        let (stuck, other) = (world.connect(0), world.connect(0));
        clock::simulated::set_step(SLOW_COMMAND_US as u64 * 1000);
        world.with(2, |shard, _| shard.env.set_busy_since(clock::ticks()));
        assert!(world.with(0, |shard, _| shard.env.check_slow_shards(&shard.metrics)));
        clock::simulated::set_step(0);
        world.send(stuck, &waiting.replace("near", &near).replace("far", &far));
        for expected in [":1 :2 ", ":3 :4 "] {
            world.send(other, &format!("INCR {near}\nINCR {near}"));
            for core in [0, 1].repeat(10) {
                world.tick(core, || usize::MAX);
                world.run_tasks(core);
            }
            assert_eq!(world.replies(other), expected, "{waiting}");
        }
        assert_eq!(world.answer(stuck), None);
        world.with(2, |shard, _| shard.env.set_busy_since(0));
        world.settle();
        assert_eq!(world.replies(stuck), reply);
        world.assert_idle(&[stuck, other]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
    }
}

#[test]
fn one_shard_per_millisecond_looks_for_slow_ones_until_it_finds_one() {
    let mut world = World::new(3);
    let finds = |world: &World, id| world.with(id, |shard, _| shard.env.check_slow_shards(&shard.metrics));
    clock::simulated::set_step(SLOW_COMMAND_US as u64 * 1000);
    assert!(!finds(&world, 0));
    world.with(2, |shard, _| shard.env.set_busy_since(clock::ticks()));
    assert!(!finds(&world, 1));
    world.now_ms += 1;
    assert!(finds(&world, 0) && finds(&world, 1));
}
