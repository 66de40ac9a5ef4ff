//! A deposed primary returns with writes that the group lacks, and a further fault strikes at each step of its return.

use super::disk::Persistence;
use super::scenarios::settled;
use super::world::World;

/// Returns a group whose deposed primary has just become reachable again, that member, and the new primary.
fn after_partition(persistence: Persistence, repairs: bool) -> (World, usize, usize) {
    let mut world = settled(World::new(1, 3, persistence));
    let [old, ..] = world.roles();
    (world.env.repairs, world.env.write_percent) = (repairs, 50);
    world.env.network.isolate(old);
    world.await_that(|world| world.primary().is_some_and(|primary| primary != old));
    world.assert_writes();
    world.env.network.heal();
    world.await_that(|world| world.machine(old).record() == world.record());
    let [new, ..] = world.roles();
    (world, old, new)
}

#[test]
fn a_crash_or_a_failover_at_any_step_of_a_return_loses_nothing() {
    let mut cases = 0;
    for repairs in [true, false] {
        for fault in 0..4 {
            for ticks in 0.. {
                let (mut world, old, new) = after_partition(Persistence::Always, repairs);
                (0..ticks).for_each(|_| world.tick());
                let is_over = world.machine(old).is_in_step();
                match fault {
                    0 => world.kill(old),
                    1 => world.kill(new),
                    2 => world.env.network.isolate(new),
                    _ => (0..3).for_each(|host| world.cut_power(host)),
                }
                world.run_for(700);
                world.env.network.heal();
                (0..3).for_each(|host| world.start(host));
                world.assert_settles();
                cases += 1;
                if is_over {
                    break;
                }
            }
        }
    }
    println!("{cases} cases");
}

/// The third member is cut off, so commits depend on the returning one. Those two then continue without the primary.
#[test]
fn a_returning_member_keeps_the_writes_that_only_it_has_acknowledged() {
    let mut cases = 0;
    for (repairs, loses_power) in [(true, false), (true, true), (false, false), (false, true)] {
        for ticks in 0.. {
            let (mut world, old, new) = after_partition(Persistence::Always, repairs);
            world.env.network.isolate(3 - old - new);
            (0..ticks).for_each(|_| world.tick());
            let is_over = world.machine(old).is_in_step();
            if is_over {
                world.assert_writes();
            }
            world.cut_power(new);
            if loses_power {
                world.cut_power(old);
                world.start(old);
            }
            world.env.network.set_cut(old, 3 - old - new, false);
            // A member that has dropped its data for a full sync cannot elect.
            let writes = world.writes_within(5000);
            world.check(writes || !repairs);
            world.env.network.heal();
            world.start(new);
            world.assert_settles();
            cases += 1;
            if is_over {
                break;
            }
        }
    }
    println!("{cases} cases");
}

#[test]
fn the_oracle_notices_a_broken_repair() {
    for is_broken in [false, true] {
        let (mut world, old, new) = after_partition(Persistence::Nothing, true);
        world.env.has_broken_repairs = is_broken;
        world.assert_settles();
        // Only the repaired member gets the last writes, so it is elected.
        world.env.network.isolate(3 - old - new);
        world.assert_writes();
        world.kill(new);
        world.run_for(3000);
        world.env.network.heal();
        world.run_for(3000);
        let violation = world.env.oracle.violation.as_ref().and_then(|found| found.split(':').next());
        assert_eq!(violation, is_broken.then_some("lost write"), "{}", world.report());
    }
}
