//! Tests that only the clients that need a slow shard wait for it.

use super::world::World;
use crate::shard::limits::SLOW_TICK_MS;

#[test]
fn other_clients_pass_a_slow_shard() {
    for (waiting, reply) in [("INCR {near}a\nGET far", ":1 $-1 "), ("MGET near far", "*2 $-1 $-1 "), ("DBSIZE", ":1 ")]
    {
        let mut world = World::new(3);
        let [near, far] = [1, 2].map(|shard| world.key_on(shard));
        let (stuck, other) = (world.connect(0), world.connect(0));
        world.with(2, |shard, _| shard.env.set_busy(true));
        world.now_ms += SLOW_TICK_MS as u64;
        world.with(0, |shard, _| shard.env.check_slow_shards());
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
        world.settle();
        assert_eq!(world.replies(stuck), reply);
        world.assert_idle(&[stuck, other]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
    }
}
