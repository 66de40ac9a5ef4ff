//! How writers, the compression and a snapshot share the control executor and a link.

use super::*;

const MIB: usize = 1 << 20;

/// Returns a primary whose replica has frames and awaits the content of its snapshot.
fn syncing() -> World {
    let mut world = World::new(settings());
    world.join_as(1, ReplicaCapabilities { frames: true, framed: true, ..capabilities() }, &["PSYNC", "?", "-1"]);
    world.cut();
    world.stall(1);
    world
}

/// Runs a tick in which the link takes its send, and a client writes `bytes` if it may. Returns whether it did.
fn tick(world: &mut World, bytes: usize) -> bool {
    world.machine.update_room(u64::MAX, world.now_ms);
    let may_write = world.machine.room_of_replicas() > 0;
    if may_write {
        world.machine.stream.append(&vec![7; bytes]);
    }
    world.machine.handle(Event::Sent { link: 1, bytes: world.stalled.insert(1, 0).unwrap() }, world.now_ms);
    world.machine.flush(world.now_ms);
    for action in world.machine.take_actions() {
        if let Action::Send { link, out } = action {
            world.stalled.insert(link, out.len());
        }
    }
    may_write
}

#[test]
fn large_values_neither_outrun_the_compression_nor_starve_the_snapshot() {
    let mut world = syncing();
    world.chunk(0, &vec![1; 8 * MIB], false);
    for _ in 0..30 {
        tick(&mut world, 4 * MIB);
        assert!(world.machine.links[&1].unsent_stream_bytes(world.offset()) < 8 * MIB as u64);
    }
    assert!(world.offset() >= 28 * MIB as u64);
    assert!(world.machine.links[&1].snapshot_bytes_sent() >= Some(8 * MIB as u64));
}

#[test]
fn writers_wait_neither_for_an_older_lag_nor_for_the_link() {
    let mut world = syncing();
    world.chunk(0, &vec![1; 8 * MIB], false);
    tick(&mut world, 20 * MIB);
    assert!((0..10).all(|_| tick(&mut world, MIB / 4)));
    assert!(world.machine.links[&1].snapshot_bytes_sent() < Some(MIB as u64), "the lagging stream goes first");
    tick(&mut world, 8 * MIB);
    world.machine.handle(Event::Sent { link: 1, bytes: 1 }, world.now_ms);
    world.machine.flush(world.now_ms);
    assert_eq!(world.machine.room_of_replicas(), 0, "a send goes in parts");
    world.machine.flush(world.now_ms);
    assert!(world.machine.room_of_replicas() > 0);
}
