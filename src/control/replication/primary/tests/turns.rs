//! When replicas get their snapshot, and which of them share it.

use super::*;
use crate::control::replication::primary::majority::Majority;

fn join_basalt(world: &mut World, link: LinkId) {
    world.join_as(link, ReplicaCapabilities { frames: true, ..capabilities() }, &["PSYNC", "?", "-1"]);
}

fn world_without_a_set_delay() -> World {
    World::new(Settings { may_sync_early: true, ..Settings::default() })
}

/// Starts an early snapshot of `keys` keys for links 1 and 2, and sends one key. Link 3 arrives a second later.
fn world_with_a_latecomer(keys: u64) -> World {
    let mut world = world_without_a_set_delay();
    for link in [1, 2] {
        join_basalt(&mut world, link);
        world.advance_time(150);
    }
    let header = SnapshotHeader { sizes: vec![(keys, 0)], ..header() };
    world.deliver(Event::Cut { snapshot: 1, at: CutAt::Number(0), header });
    world.chunk(0, &record(b'a'), false);
    assert_eq!([1, 2].map(|link| world.state(link)), [ReplicaState::Sending; 2]);
    world.advance_time(1000);
    join_basalt(&mut world, 3);
    world.advance_time(500);
    world
}

#[test]
fn a_set_delay_and_a_redis_replica_get_the_whole_delay() {
    let mut worlds = [World::new(Settings::default()), world_without_a_set_delay()];
    join_basalt(&mut worlds[0], 1);
    worlds[1].join(1);
    for mut world in worlds {
        world.advance_time(4900);
        assert!(world.snapshots.is_empty());
        world.advance_time(100);
        assert_eq!(world.snapshots.len(), 1);
    }
}

#[test]
fn a_latecomer_follows_a_short_early_snapshot() {
    let mut world = world_with_a_latecomer(2);
    (0..SHARDS).for_each(|shard| world.chunk(shard, b"", true));
    assert_eq!((world.closed.len(), world.snapshots.len()), (0, 2));
}

#[test]
fn a_long_early_snapshot_starts_again_once_for_a_latecomer() {
    let mut world = world_with_a_latecomer(100);
    assert_eq!(world.closed.len(), 2);
    world.deliver(Event::SnapshotOver { snapshot: 1, error: None });
    world.advance_time(1000);
    join_basalt(&mut world, 4);
    world.advance_time(5000 - world.now_ms);
    world.cut();
    join_basalt(&mut world, 5);
    world.advance_time(10_000);
    assert_eq!([3, 4].map(|link| world.state(link)), [ReplicaState::Sending; 2]);
}

#[test]
fn a_needed_member_goes_before_other_replicas_and_an_overdue_save() {
    let mut world = World::new(settings());
    world.machine.majority.insert(Majority::default()).voters = vec![7, 8];
    world.join(1);
    world.cut();
    world.join(2);
    world.machine.save_goes_first = true;
    let member = ReplicaCapabilities { group_member: Some((world.id(), 7)), ..capabilities() };
    world.join_as(3, member, &["PSYNC", "?", "-1"]);
    world.advance_time(100);
    assert_eq!(world.closed[&1], Reason::Resync);
    world.deliver(Event::SnapshotOver { snapshot: 1, error: None });
    world.cut();
    assert_eq!([2, 3].map(|link| world.state(link)), [ReplicaState::Waiting, ReplicaState::Sending]);
}

#[test]
fn a_sync_does_not_wait_for_the_disk_to_finish_a_save() {
    let mut world = World::new(settings());
    world.machine.begin_saving(false);
    world.join(1);
    assert!(world.snapshots.is_empty());
    world.machine.release_shards_from_save();
    world.advance_time(100);
    world.machine.end_saving(world.now_ms);
    world.whole_snapshot();
    assert_eq!(world.state(1), ReplicaState::Online);
}
