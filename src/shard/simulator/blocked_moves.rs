//! Tests that the commands after a push see the result of the blocked moves that it wakes.

use super::shards::key;
use super::world::{Peer, World};
use super::{Disconnects, Seed, seeds};
use crate::keyspace::Rng;

const HISTORIES: u64 = 300;

/// A node of two shards, with a chain of blocked moves from `source` to `destination`. Keys and clients are on random
/// shards.
struct Chain {
    world: World,
    rng: Rng,
    source: String,
    destination: String,
    workers: Vec<Peer>,
}

impl Chain {
    fn new(seed: u64) -> Chain {
        let (mut world, mut rng) = (World::new(2), Rng::new(seed));
        let lists: Vec<String> = (0..2 + rng.below(3)).map(|n| key(rng.below(2), &format!("list{n}-"))).collect();
        let mut workers = Vec::new();
        for pair in lists.windows(2) {
            let (worker, keys) = (world.connect(rng.below(2)), pair.join(" "));
            let moves = [
                format!("BLMOVE {keys} LEFT LEFT 0"),
                format!("BRPOPLPUSH {keys} 0"),
                format!("BLMOVEM {keys} LEFT LEFT 0"),
            ];
            world.send(worker, &moves[rng.below(moves.len())]);
            world.settle();
            workers.push(worker);
        }
        Chain { world, rng, source: lists[0].clone(), destination: lists[workers.len()].clone(), workers }
    }

    /// Returns a request that pushes a job to the source.
    fn push(&mut self) -> String {
        let (source, other) = (&self.source, key(self.rng.below(2), "other"));
        match self.rng.below(6) {
            0 => format!("LPUSH {source} job"),
            1 => format!("MULTI\nSET {other} v\nLPUSH {source} job\nEXEC"),
            2 => format!("MULTI\nLPUSH {source} job\nDBSIZE\nEXEC"),
            3 => format!("EVAL \"return redis.call('lpush', KEYS[2], 'job')\" 2 {other} {source}"),
            4 => format!("EVAL \"return redis.call('lpush', '{source}', 'job')\" 0"),
            _ => format!("LPUSH {other} job\nRENAME {other} {source}"),
        }
    }

    /// Returns a request whose reply ends with 1 if the job is in the destination.
    fn read(&mut self) -> String {
        let destination = &self.destination;
        match self.rng.below(4) {
            0 => format!("LLEN {destination}"),
            1 => format!("EXISTS {destination} {} {}", key(0, "none"), key(1, "none")),
            2 => format!("MULTI\nLLEN {destination}\nEXEC"),
            _ => format!("EVAL \"return redis.call('llen', '{destination}')\" 0"),
        }
    }

    /// Sends a request from a new client, and runs random ticks only until it is answered.
    fn ask(&mut self, request: &str) -> String {
        let client = self.world.connect(self.rng.below(2));
        self.world.send(client, request);
        for _ in 0..10_000 {
            if let Some(answer) = self.world.answer(client) {
                return answer;
            }
            let shard = self.rng.below(2);
            self.world.tick(shard, || self.rng.below(3));
            self.world.run_tasks(shard);
        }
        panic!("no answer to {request}");
    }
}

/// Checks the last reply that `run` gets for a push and a read, in many histories.
fn check_chains(run: impl Fn(&mut Chain, &str, &str) -> String) {
    for seed in seeds(HISTORIES) {
        let _seed = Seed(seed, Disconnects::None);
        let mut chain = Chain::new(seed);
        let (push, read) = (chain.push(), chain.read());
        let answer = run(&mut chain, &push, &read);
        assert!(answer.ends_with(":1 "), "{push}\n{read}\n{answer}");
        chain.world.settle();
        assert!(chain.workers.iter().all(|worker| chain.world.replies(*worker).ends_with("$3 job ")));
        chain.world.assert_idle(&chain.workers);
    }
}

#[test]
fn the_pushers_next_command_sees_the_moves() {
    check_chains(|chain, push, read| chain.ask(&format!("{push}\n{read}")));
}

#[test]
fn any_client_sees_the_moves_after_the_pushers_reply() {
    check_chains(|chain, push, read| {
        chain.ask(push);
        chain.ask(read)
    });
}

fn tick_without_tasks(world: &mut World) {
    for shard in [0, 1].repeat(10) {
        world.tick(shard, || usize::MAX);
    }
}

#[test]
fn a_move_that_waits_for_its_destination_delays_only_commands_on_its_keys() {
    let mut world = World::new(2);
    let (source, destination) = (key(0, "source"), key(1, "destination"));
    let peers @ [worker, holder, pusher, other] = [1, 1, 0, 0].map(|shard| world.connect(shard));
    world.send(worker, &format!("BLMOVE {source} {destination} LEFT LEFT 0"));
    world.settle();
    // The block keeps its lock until tasks run.
    world.send(holder, &format!("MULTI\nLLEN {destination}\nCONFIG GET maxmemory\nEXEC"));
    tick_without_tasks(&mut world);
    world.send(pusher, &format!("LPUSH {source} job\nLPOP {source}\nLLEN {destination}"));
    tick_without_tasks(&mut world);
    assert_eq!(world.replies(pusher), ":1 ");
    world.send(other, &format!("INCR {}", key(0, "unrelated")));
    assert_eq!(world.replies(other), ":1 ");
    world.settle();
    assert_eq!(world.replies(pusher), "$-1 :1 ");
    world.assert_idle(&peers);
}

#[test]
fn a_delayed_command_does_not_wait_for_later_moves() {
    let mut world = World::new(2);
    let (source, destination) = (key(0, "source"), key(0, "destination"));
    let peers @ [first, second, pusher, reader] = [0, 0, 0, 1].map(|shard| world.connect(shard));
    for worker in [first, second] {
        world.send(worker, &format!("BLMOVE {source} {destination} LEFT LEFT 0"));
    }
    world.send(pusher, &format!("LPUSH {source} job"));
    world.send(reader, "EVAL \"return 1\" 0");
    world.tick(1, || usize::MAX);
    assert_eq!(world.replies(reader), "");
    world.tick(0, || usize::MAX);
    assert!(world.is_due(1), "the reader's shard is woken");
    world.send(pusher, &format!("LPUSH {source} job"));
    world.tick(1, || usize::MAX);
    world.tick(1, || usize::MAX);
    assert_eq!(world.replies(reader), ":1 ");
    world.settle();
    world.assert_idle(&peers);
}
