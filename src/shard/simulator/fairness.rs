//! Tests of fairness between heavy and light clients, on a clock where every command takes the same time.

use std::io::ErrorKind;
use std::sync::Arc;

use super::shards::key;
use super::world::{Peer, World};
use crate::base::clock;
use crate::runtime::Event;
use crate::runtime::Service;
use crate::shard::limits::{HEAVY_BATCHES_WAITING, HEAVY_RUNS, LONG_SLICE_NS, OUTPUT_PER_TURN_BYTES, SLICE_NS};
use crate::types::rng::Rng;

const COMMANDS_PER_SLICE: u64 = 10;

/// Connects a client to shard 0, and sends enough pipelined work for it to be classified as heavy.
fn heavy_client(world: &mut World) -> Peer {
    clock::simulated::set_step(SLICE_NS / COMMANDS_PER_SLICE);
    let client = world.connect(0);
    for _ in 0..10 {
        world.send(client, &"GET none\n".repeat(20));
        world.settle();
    }
    world.replies(client);
    client
}

fn tick_all(world: &mut World) {
    for core in 0..world.cores.len() {
        world.tick(core, || usize::MAX);
    }
}

fn numbers(replies: &str) -> Vec<u64> {
    replies.split_whitespace().map(|reply| reply[1..].parse().expect("an integer")).collect()
}

#[test]
fn a_light_client_overtakes_heavy_ones_and_does_not_starve_them() {
    for (owner, is_sequenced) in [(0, false), (1, false), (1, true)] {
        let (mut world, key) = (World::new(2), key(owner, "counter"));
        if !is_sequenced {
            world.relax_pipeline_order();
        }
        let (heavy, light) = ([(); 3].map(|()| heavy_client(&mut world)), world.connect(0));
        // Time slices are short only on shards that have seen a light client.
        world.send(light, &format!("INCRBY {key} 0"));
        world.settle();
        let mut seen = numbers(&world.replies(light));
        // A window follows the time of its client's last sequenced commands.
        for client in heavy.iter().filter(|_| is_sequenced) {
            world.send(*client, &format!("GET {key}\n").repeat(20));
            world.settle();
            world.replies(*client);
        }
        heavy.iter().for_each(|client| world.send(*client, &format!("INCR {key}\n").repeat(300)));
        while seen.last() != Some(&900) {
            assert!(seen.len() < 900, "starved: {seen:?}");
            world.send(light, &format!("INCRBY {key} 0"));
            (0..=owner).for_each(|_| tick_all(&mut world));
            seen.extend(numbers(&world.answer(light).expect("as few ticks as on an idle node")));
        }
        assert!(seen.windows(2).all(|pair| pair[1] - pair[0] <= 3 * COMMANDS_PER_SLICE), "{seen:?}");
        world.settle();
        assert_eq!(heavy.map(|client| numbers(&world.replies(client)).len()), [300; 3]);
    }
}

#[test]
fn heavy_replies_are_batched_and_light_replies_are_sent_at_once() {
    let mut world = World::new(1);
    let (heavy, light) = ([(); 40].map(|()| heavy_client(&mut world)), world.connect(0));
    world.send(light, "PING");
    world.settle();
    for client in heavy {
        world.leave_unread(client, 0);
        world.send(client, &"INCR counter\n".repeat(8));
    }
    let is_answered = |world: &World, peer: Peer| {
        world.with(0, |shard, _| shard.clients.get(peer.socket).is_some_and(|client| client.output.sending_bytes > 0))
    };
    let mut answered_by_tick = Vec::new();
    while answered_by_tick.last() != Some(&heavy.len()) {
        assert!(answered_by_tick.len() < 400, "held back: {answered_by_tick:?}");
        let light = world.connect(0);
        world.leave_unread(light, 0);
        world.send(light, "PING");
        tick_all(&mut world);
        assert!(is_answered(&world, light));
        answered_by_tick.push(heavy.iter().filter(|client| is_answered(&world, **client)).count());
    }
    let waits: Vec<usize> = answered_by_tick.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    assert!(waits.len() < heavy.len() / 2, "{answered_by_tick:?}");
    assert!(waits.iter().all(|ticks| *ticks as u64 <= LONG_SLICE_NS / SLICE_NS), "{answered_by_tick:?}");
}

#[test]
fn heavy_clients_order_few_runs_beside_a_light_one_but_do_not_wait_for_a_stalled_shard() {
    let mut world = World::new(2);
    let (heavy, light) = ([(); 3 * HEAVY_RUNS].map(|()| heavy_client(&mut world)), world.connect(0));
    clock::simulated::set_step(0);
    let runs_after = |world: &mut World, ticks| {
        for _ in 0..ticks {
            world.send(light, "PING");
            world.tick(0, || usize::MAX);
        }
        world.with(0, |shard, _| shard.transactions.runs.count())
    };
    runs_after(&mut world, 2);
    for (number, client) in heavy.iter().enumerate() {
        let [from, to] = [0, 1].map(|shard| key(shard, &format!("{number}:")));
        world.send(*client, &format!("COPY {from} {to}"));
    }
    assert_eq!(runs_after(&mut world, 10), HEAVY_RUNS);
    clock::simulated::set_step(SLICE_NS / COMMANDS_PER_SLICE);
    assert_eq!(runs_after(&mut world, 200), heavy.len());
    world.settle();
    assert!(heavy.iter().all(|client| world.replies(*client) == ":0 "));
}

#[test]
fn heavy_clients_take_turns() {
    let mut world = World::new(1);
    let [long, short] = [(); 2].map(|()| heavy_client(&mut world));
    world.send(long, &"INCR counter\n".repeat(2000));
    world.send(short, "INCR counter");
    world.settle();
    assert!(numbers(&world.replies(short))[0] < 300);
}

#[test]
fn commands_stay_in_order_while_a_client_becomes_heavy_and_light() {
    let (mut world, mut rng) = (World::new(2), Rng::new(1));
    let (client, command) = (world.connect(0), format!("INCR {}\n", key(1, "counter")));
    let mut sent = 0;
    for _ in 0..5000 {
        match rng.below(20) {
            0 => clock::simulated::set_step([0, 0, 20_000, 1_000_000][rng.below(4)]),
            1..5 => {
                let count = 1 + rng.below(10);
                world.send(client, &command.repeat(count));
                sent += count as u64;
            }
            _ => drop(world.tick(rng.below(2), || rng.below(4))),
        }
    }
    world.settle();
    assert!(numbers(&world.replies(client)).into_iter().eq(1..=sent));
    assert!(world.with(1, |shard, _| shard.metrics.stats.counters.heavy_slices) > 0);
}

/// Resets the connection of a heavy client in the middle of a pipeline of 500 increments.
fn reset_within_pipeline(world: &mut World) {
    let client = heavy_client(world);
    world.send(client, &"INCR counter\n".repeat(500));
    tick_all(world);
    assert!(numbers(&world.replies(client)).len() < 500);
    let reset = Event::Ended { socket: client.socket, error: Some(ErrorKind::ConnectionReset.into()) };
    world.with(0, |shard, io| shard.on_event(io, reset));
    world.settle();
}

#[test]
fn input_that_waits_for_a_slice_survives_a_reset() {
    let mut world = World::new(1);
    reset_within_pipeline(&mut world);
    let reader = world.connect(0);
    world.send(reader, "INCRBY counter 0");
    assert_eq!(numbers(&world.replies(reader)), [500]);
}

#[test]
fn time_without_heavy_work_does_not_lengthen_the_next_slice() {
    let mut world = World::new(1);
    let client = heavy_client(&mut world);
    reset_within_pipeline(&mut world);
    clock::simulated::set_step(1000 * SLICE_NS);
    tick_all(&mut world);
    clock::simulated::set_step(SLICE_NS / COMMANDS_PER_SLICE);
    world.send(client, &"INCR counter\n".repeat(500));
    tick_all(&mut world);
    assert!(numbers(&world.replies(client)).len() < 500);
}

#[test]
fn the_query_buffer_limit_spares_commands_that_wait_for_a_slice() {
    let mut world = World::new(1);
    let client = heavy_client(&mut world);
    world.with(0, |shard, _| Arc::make_mut(&mut shard.env.config).client_query_buffer_limit = 1000);
    world.send(client, &"INCR counter\n".repeat(500));
    world.settle();
    assert_eq!(numbers(&world.replies(client)).len(), 500);
    world.send(client, &format!("*1\n$3000\n{}", "x".repeat(2000)));
    world.settle();
    assert_eq!(world.replies(client), "(gone)");
}

#[test]
fn too_many_heavy_batches_do_not_wait_for_slices() {
    // With three large replies, the first batch is split, and the queued batches wait until its remainder has run.
    for large_replies in [0, 3] {
        let (mut world, large) = (World::new(2), key(1, "large"));
        // Otherwise one client has only one batch in flight.
        world.relax_pipeline_order();
        let client = heavy_client(&mut world);
        world.send(client, &format!("SETRANGE {large} {OUTPUT_PER_TURN_BYTES} x"));
        world.settle();
        world.send(client, &format!("GET {large}\n").repeat(large_replies));
        let mut most = 0;
        for sent in 1..=2 * HEAVY_BATCHES_WAITING {
            world.send(client, &format!("INCR {}", key(1, "counter")));
            world.tick(0, || usize::MAX);
            if sent % 200 == 0 {
                world.tick(1, || usize::MAX);
                most = most.max(world.with(1, |shard, _| shard.batches.held_back_len()));
            }
        }
        assert!((HEAVY_BATCHES_WAITING / 2..=HEAVY_BATCHES_WAITING).contains(&most), "{most}");
    }
}
