//! Tests of pipelined reads whose replies exceed the budget of a bundle.

use super::shards::key;
use super::world::{Peer, World};
use crate::base::clock;
use crate::shard::limits::{DEFERRED_READ_WAIT_MS, LONG_SLICE_NS, OUTPUT_PAUSE_BYTES, OUTPUT_PER_TURN_BYTES};

const READS: usize = 100;
const VALUE_BYTES: usize = 50_000;

fn deferred_reads(world: &World) -> u64 {
    world.with(0, |shard, _| shard.metrics.stats.counters.deferred_reads)
}

fn buffered_bytes(world: &World, peer: Peer) -> usize {
    world.with(0, |shard, _| shard.clients.get(peer.socket).map_or(0, |client| client.buffered_output_bytes()))
}

/// Returns a client that has pipelined large reads and then a write of the same field, and reads nothing.
fn stalled_reader(world: &mut World) -> Peer {
    let (hash, client) = (key(1, "h"), world.connect(0));
    world.send(client, &format!("HSET {hash} f {}", "v".repeat(VALUE_BYTES)));
    world.settle();
    world.replies(client);
    let read = format!("HGET {hash} f\n");
    world.send(client, &format!("{}HSET {hash} f new\n{read}", read.repeat(READS)));
    world.leave_unread(client, OUTPUT_PAUSE_BYTES + 1);
    world.with(0, |shard, _| {
        shard.clients.get_mut(client.socket).unwrap().client.output.sent_ms = shard.env.now.steady_ms
    });
    world.settle();
    assert!(buffered_bytes(world, client) < OUTPUT_PER_TURN_BYTES + 2 * VALUE_BYTES);
    client
}

#[test]
fn deferred_reads_hold_up_nobody_and_show_the_data_of_their_moment() {
    let mut world = World::new(2);
    let (client, other) = (stalled_reader(&mut world), world.connect(1));
    world.send(other, &format!("HGET {} f\nFLUSHALL", key(1, "h")));
    world.settle();
    assert_eq!(world.replies(other), "$3 new +OK ");
    world.leave_unread(client, 1);
    world.settle();
    let old = format!("${VALUE_BYTES} {} ", "v".repeat(VALUE_BYTES));
    assert!(world.replies(client) == old.repeat(READS) + ":0 $3 new ");
    world.assert_idle(&[client, other]);
}

#[test]
fn deferred_reads_end_with_their_client() {
    let mut world = World::new(2);
    let client = stalled_reader(&mut world);
    world.hang_up(client);
    world.settle();
    assert_eq!(deferred_reads(&world), 0);
    assert!(!world.with(0, |shard, _| shard.sequenced.has_deferred_reads()));
}

#[test]
fn a_stuck_client_does_not_keep_old_data_for_ever() {
    let mut world = World::new(2);
    let client = stalled_reader(&mut world);
    world.now_ms += DEFERRED_READ_WAIT_MS;
    world.settle();
    assert!(buffered_bytes(&world, client) > READS * VALUE_BYTES);
    assert!(!world.with(0, |shard, _| shard.sequenced.has_deferred_reads()));
}

#[test]
fn slow_reads_are_deferred_with_the_same_replies_and_statistics() {
    let long = "m".repeat(10_000);
    let fills = ["HSET @ f % g 2", "RPUSH @ a % %", "SADD @ %", "ZADD @ 1 % 2 b", "XADD @ 1-1 f %"];
    let reads = "HLEN @\nHMGET @ g f\nLRANGE @ 1 -1\nSMEMBERS @\nZRANGE @ 0 -1 WITHSCORES\nXRANGE @ - +\nGET @\nTYPE @";
    for fill in fills {
        let [direct, deferred] = [0, 2 * LONG_SLICE_NS].map(|step_ns| {
            let (mut world, key) = (World::new(2), key(1, "k"));
            let client = world.connect(0);
            world.send(client, &format!("SELECT 3\n{}", fill.replace('@', &key).replace('%', &long)));
            world.settle();
            world.send(client, &reads.replace('@', &key));
            clock::simulated::set_step(step_ns);
            world.settle();
            clock::simulated::set_step(0);
            assert_eq!(deferred_reads(&world), if step_ns > 0 { 6 } else { 0 }, "{fill}");
            (world.replies(client), world.with(1, |shard, _| shard.data.keyspace().stats().hits))
        });
        assert!(direct == deferred, "{fill}");
    }
}
