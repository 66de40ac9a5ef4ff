//! Tests of a replica whose primary streams continuously.

use std::sync::atomic::Ordering;

use super::world::World;
use crate::shard::limits::OUTPUT_PAUSE_BYTES;

fn replica() -> World {
    let mut world = World::new(1);
    world.with(0, |shard, io| {
        shard.become_replica(io);
        shard.set_link_up(true);
    });
    world.settle();
    world
}

/// A busy replication stream always has more input, so a read that has waited once must not check the stream again.
#[test]
fn a_read_waits_for_the_stream_once() {
    let mut world = replica();
    world.with(0, |shard, _| shard.env.shared.replication.upstream_fd.store(0, Ordering::Relaxed));
    let reader = world.connect(0);
    world.send(reader, "GET k\nGET k");
    world.settle();
    assert_eq!(world.replies(reader), "");
    world.with(0, |shard, io| shard.replication.late_reads.release(&shard.env, &mut shard.clients, io));
    world.settle();
    assert_eq!(world.replies(reader), "$-1 $-1 ");
    world.assert_idle(&[reader]);
}

/// The control executor's answer covers only the stream input that had arrived when the shard asked.
#[test]
fn a_read_is_not_released_with_an_earlier_one() {
    let mut world = replica();
    world.with(0, |shard, _| shard.env.shared.replication.upstream_fd.store(0, Ordering::Relaxed));
    let (first, second) = (world.connect(0), world.connect(0));
    for reader in [first, second] {
        world.send(reader, "GET k");
        world.settle();
    }
    for (one, other) in [("$-1 ", ""), ("", "$-1 ")] {
        world.with(0, |shard, io| shard.replication.late_reads.release(&shard.env, &mut shard.clients, io));
        world.settle();
        assert_eq!((world.replies(first), world.replies(second)), (one.to_owned(), other.to_owned()));
    }
    world.assert_idle(&[first, second]);
}

/// Replies to commands from the stream are discarded, so they cause no backpressure.
#[test]
fn the_stream_continues_after_a_large_reply() {
    let mut world = replica();
    let block = "MULTI\r\nGETSET k v\r\nPUBLISH c m\r\nEXEC";
    let stream = format!("SETRANGE k {OUTPUT_PAUSE_BYTES} v\r\n{block}\r\nSET last v\r\n");
    world.with(0, |shard, io| shard.apply(io, stream.as_bytes()));
    world.settle();
    assert!(!world.with(0, |shard, _| shard.replication.is_applying()), "the stream is executed to its end");
    assert_eq!(world.data().len(), 2);
}
