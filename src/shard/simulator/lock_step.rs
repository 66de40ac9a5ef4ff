//! Shards that tick in lock-step, as if each had a core. `bench/README.md` shows how to count their instructions.

use std::sync::Arc;

use super::number_from_env;
use super::world::{Peer, World};
use crate::base::memory;
use crate::base::transit::Transit;
use crate::config::{Config, MaxmemoryPolicy};
use crate::resp::write_command;
use crate::runtime::{Service, testing};

const CLIENTS: usize = 1000;
const TICKS_PER_MS: usize = 10;
const REPLY: &[u8] = b"+OK\r\n";

/// Shows `bench/cache_lines.c` which shard runs from now on, or with -1 that none does.
#[inline(never)]
extern "C" fn lock_step_switch_to(shard: isize) {
    // The text keeps this function from being merged with another.
    std::hint::black_box((shard, "switch"));
}

/// Runs one tick of every shard, with the given input of its clients. Messages arrive in the next tick.
#[inline(never)]
fn tick_all(world: &World, input: &[Vec<(Peer, Vec<u8>)>]) {
    for (core, input) in input.iter().enumerate() {
        lock_step_switch_to(core as isize);
        world.with(core, |shard, io| {
            shard.prepare_tick(io);
            for (peer, bytes) in input {
                shard.read_inboxes(io);
                shard.serve(io, peer.socket, |shard, io, connection| shard.receive(io, connection, bytes));
            }
            testing::deliver_messages(shard, io);
        });
    }
    for (id, core) in world.cores.iter().enumerate() {
        lock_step_switch_to(id as isize);
        core.with(|shard, io| {
            shard.end_tick(io);
            memory::settle();
            testing::flush(io);
        });
        testing::run_tasks(core);
    }
    lock_step_switch_to(-1);
}

#[test]
fn clients_of_shards_in_lock_step_get_all_replies() {
    let setting = |name: &str, default| number_from_env(&format!("BASALT_STEP_{name}")).unwrap_or(default) as usize;
    let (shards, pipeline, requests) = (setting("SHARDS", 64), setting("PIPELINE", 30), setting("REQUESTS", 60_000));
    let mut world = World::new(shards);
    let mut clients: Vec<_> = (0..CLIENTS).map(|client| (world.connect(client % shards), 0)).collect();
    let mut config = Config::default();
    (config.databases, config.maxmemory_policy) = (2, MaxmemoryPolicy::AllkeysLru);
    config.maxmemory = number_from_env("BASALT_STEP_ROOM").map_or(0, |room| memory::data_bytes() as u64 + room);
    for core in 0..shards {
        world.with(core, |shard, _| {
            shard.data.log_for_stream(false);
            shard.set_config(Arc::new(config.clone()));
        });
    }
    let (mut sent, mut ticks) = (0, 0);
    while sent < requests || clients.iter().any(|(_, awaited)| *awaited > 0) {
        let mut input = vec![Vec::new(); shards];
        // The clients begin in different ticks.
        for (peer, awaited) in clients.iter_mut().take((ticks + 1) * CLIENTS / 3) {
            world.cores[peer.core].with(|shard, _| {
                let ready = &mut shard.clients.get_mut(peer.socket).expect("connected").client.output.ready;
                assert!(ready.buf.chunks(REPLY.len()).all(|reply| reply == REPLY));
                *awaited -= ready.len() / REPLY.len();
                ready.clear();
            });
            if *awaited == 0 && sent < requests {
                let mut bytes = Vec::new();
                for key in (sent..sent + pipeline).map(|number| format!("key:{number}")) {
                    write_command(&mut bytes, 3, [b"SET", key.as_bytes(), &[b'v'; 100]].into_iter());
                }
                (sent, *awaited) = (sent + pipeline, pipeline);
                input[peer.core].push((*peer, bytes));
            }
        }
        let _transit = Transit::of(input.iter().flatten().map(|(_, bytes)| bytes.capacity()).sum());
        tick_all(&world, &input);
        ticks += 1;
        world.now_ms += u64::from(ticks % TICKS_PER_MS == 0);
        assert!(ticks < requests, "the clients get no replies");
    }
    let count =
        |core| world.with(core, |shard, _| shard.data.key_count() + shard.data.keyspace().stats().evicted as usize);
    assert_eq!((0..shards).map(count).sum::<usize>(), sent);
    println!("{sent} requests in {ticks} ticks");
}
