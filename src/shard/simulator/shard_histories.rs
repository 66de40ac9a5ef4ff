//! Random histories of interactions between shards (see [`world`](super::world)), with role changes, eviction, expiry,
//! pauses, blocked clients, SWAPDB, slot moves, and disconnects at any step.
//!
//! Every history checks that the node becomes idle, that no client waits for available data, that no lock remains, that
//! each connection's commands took effect in order, and that a replica replaying the log has the same keys.

use std::collections::BTreeMap;

use super::world::{Peer, World};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::base::clock;
use crate::keyspace::Rng;
use crate::shard::limits::OUTPUT_PAUSE_BYTES;

const STEPS: usize = 400;
const CLIENTS: usize = 6;

struct Scenario {
    world: World,
    rng: Rng,
    peers: Vec<Peer>,
    /// For each client, the identifier that it puts into the increasing values that it pushes to its own list.
    names: Vec<usize>,
    pushed: usize,
    demoted: bool,
    /// A client is killed once per this many steps on average; 0 means never.
    kill_every: usize,
    /// The minimum share of lines that need no locks.
    lock_free_percent: usize,
}

impl Scenario {
    fn string(&mut self) -> String {
        format!("s{}", self.rng.below(4))
    }

    fn list(&mut self) -> String {
        format!("l{}", self.rng.below(3))
    }

    /// Returns a random command that may be part of a MULTI block.
    fn command(&mut self) -> String {
        let (string, other) = (self.string(), self.string());
        let (list, into) = (self.list(), self.list());
        let (stream, soon) = (self.rng.below(2), self.rng.below(30));
        match self.rng.below(28) {
            0..3 => format!("SET {string} {soon}"),
            3..5 => format!("SET {string} v PX {}", soon + 1),
            5 => format!("GET {string}"),
            6 => format!("MSET {string} 1 {other} 2"),
            7 => format!("MGET {string} {other}"),
            8 => format!("DEL {string} {list}"),
            9 => format!("RENAME {string} {other}"),
            10..13 => format!("RPUSH {list} {soon}"),
            13 => format!("LPOP {list}"),
            14 => format!("LMOVE {list} {into} LEFT RIGHT"),
            15 => format!("EXISTS {string} {list} x{stream}"),
            16 => format!("PEXPIRE x{stream} {soon}"),
            17 => format!("XGROUP CREATE x{stream} g $ MKSTREAM"),
            18 => format!("PEXPIRE {list} {soon}"),
            19 => "DBSIZE".into(),
            20 => "RANDOMKEY".into(),
            21 => format!("SWAPDB 0 {}", self.rng.below(2)),
            22 => format!("SELECT {}", self.rng.below(2)),
            23 => format!("XADD x{stream} * f v"),
            24 => format!("SORT {list} BY nosort GET s* STORE {into}"),
            25 => format!("LLEN n{}", self.rng.below(CLIENTS)),
            26 => format!("LTRIM n{} 0 -1", self.rng.below(CLIENTS)),
            _ => "CONFIG GET maxmemory".into(),
        }
    }

    /// Returns a random script that declares up to two keys, whether it uses them or not.
    fn script(&mut self) -> String {
        let calls: Vec<String> = (0..1 + self.rng.below(5)).map(|_| self.command().replace(' ', "','")).collect();
        let (keys, string, list) = (self.rng.below(3), self.string(), self.list());
        format!("EVAL \"redis.pcall('{}')\" {keys} {string} {list}", calls.join("') redis.pcall('"))
    }

    /// Returns a command or a block that needs no locks, wherever its keys are.
    fn lock_free_line(&mut self) -> String {
        let (string, other, list, soon) = (self.string(), self.string(), self.list(), 1 + self.rng.below(30));
        match self.rng.below(8) {
            0 | 1 => format!("MSET {string} {soon} {other} {soon}"),
            2 => format!("MGET {string} {other} {list}"),
            3 => format!("UNLINK {string} {other} {list}"),
            4 => format!("MULTI\nRPUSH {list} {soon}\nAPPEND {string} {soon}\nPEXPIRE {other} {soon}\nEXEC"),
            5 => format!("MULTI\nSET {string} v PX {soon}\nTOUCH {other} {list}\nLPOP {list}\nEXEC"),
            6 => format!("APPEND {string} {soon}"),
            _ => format!("RPUSH {list} {soon}"),
        }
    }

    fn line(&mut self) -> String {
        if self.rng.below(100) < self.lock_free_percent {
            return self.lock_free_line();
        }
        match self.rng.below(27) {
            0..3 => format!("BLPOP {} {} 0", self.list(), self.list()),
            3 => format!("BLMOVE {} {} LEFT RIGHT 0", self.list(), self.list()),
            4 => format!("XREADGROUP GROUP g c BLOCK 0 STREAMS x{} >", self.rng.below(2)),
            5..9 => {
                let commands: Vec<String> = (0..1 + self.rng.below(4)).map(|_| self.command()).collect();
                format!("MULTI\n{}\nEXEC", commands.join("\n"))
            }
            9 => format!("WATCH {}", self.string()),
            10 if self.rng.below(3) == 0 => "FLUSHDB ASYNC".into(),
            // Pause until the far future, because timers use the real clock.
            11 if self.rng.below(2) == 0 => "CLIENT PAUSE 1000000000000 WRITE".into(),
            12 => "CLIENT UNPAUSE".into(),
            13 => format!("XREAD BLOCK 0 STREAMS x{} $", self.rng.below(2)),
            14..19 => self.script(),
            19 => format!("MULTI\n{}\n{}\n{}\nEXEC", self.command(), self.script(), self.command()),
            _ => self.command(),
        }
    }

    /// Returns a command whose order within its connection can be checked at the end.
    fn push(&mut self, peer: usize) -> String {
        self.pushed += 1;
        let element = format!("{}:{}", self.names[peer], self.pushed);
        match self.rng.below(4) {
            // The element must appear only once, even if the second key restarts the script.
            0 => format!("EVAL \"redis.call('RPUSH','n{peer}','{element}') redis.call('GET','{}')\" 0", self.string()),
            1 => format!("MULTI\nRPUSH n{peer} {element}\nGET {}\nEXEC", self.string()),
            _ => format!("RPUSH n{peer} {element}"),
        }
    }

    fn assert_in_order(&mut self) {
        let reader = self.world.connect(0);
        for list in 0..CLIENTS * 2 {
            self.world.send(reader, &format!("SELECT {}\nLRANGE n{} 0 -1", list % 2, list / 2));
            self.world.settle();
            let list = self.world.replies(reader);
            let mut last = BTreeMap::new();
            for (name, number) in
                list.split(' ').filter_map(|word| word.split_once(':')).filter(|word| !word.0.is_empty())
            {
                let number: usize = number.parse().expect("a number");
                assert!(last.insert(name, number) < Some(number), "{list}");
            }
        }
    }

    fn step(&mut self) {
        let core = self.world.any_shard(&mut self.rng);
        if self.kill_every > 0 && self.rng.below(self.kill_every) == 0 {
            let gone = self.rng.below(self.peers.len());
            self.world.hang_up(self.peers[gone]);
            self.peers[gone] = self.world.connect(core);
            self.pushed += 1;
            self.names[gone] = self.pushed;
        }
        match self.rng.below(30) {
            0..7 => {
                let peer = self.rng.below(CLIENTS);
                for _ in 0..[1, 1, 1, 4][self.rng.below(4)] {
                    let line = if self.rng.below(4) == 0 { self.push(peer) } else { self.line() };
                    self.world.send(self.peers[peer], &line);
                }
            }
            7..9 => self.world.now_ms += self.rng.below(10) as u64,
            9..11 => self.world.expire(core),
            11 => {
                let pressed = self.rng.below(3) == 0;
                self.world.set_memory_pressure(core, pressed);
            }
            12 if !self.demoted && self.rng.below(40) == 0 => {
                self.demoted = true;
                self.world.begin_demotion();
            }
            13 => {
                let bytes = if self.rng.below(2) == 0 { OUTPUT_PAUSE_BYTES + 1 } else { 1 };
                self.world.leave_unread(self.peers[self.rng.below(CLIENTS)], bytes);
            }
            14 if self.rng.below(4) == 0 => self.world.move_slots(&mut self.rng),
            14..18 => drop(self.world.run_tasks(core)),
            _ => {
                let rng = &mut self.rng;
                self.world.tick(core, || rng.below(3));
            }
        }
    }

    /// Checks the final state. Returns the number of slot moves.
    fn end(mut self) -> u64 {
        let cores = 0..self.world.cores.len();
        cores.clone().for_each(|core| self.world.set_memory_pressure(core, false));
        self.peers.iter().for_each(|peer| self.world.leave_unread(*peer, 1));
        self.world.settle();
        // A client that was paused or blocked may issue another CLIENT PAUSE.
        loop {
            cores.clone().for_each(|core| self.world.with(core, |shard, _| shard.unpause()));
            self.world.now_ms += 1000;
            self.world.settle();
            cores.clone().for_each(|core| self.world.expire(core));
            self.world.settle();
            if !cores.clone().any(|core| self.world.with(core, |shard, _| shard.pauses.is_paused())) {
                break;
            }
        }
        self.world.assert_idle(&self.peers);
        let data = self.world.data();
        assert_eq!(data, self.world.data_of_replica(), "{}", self.world.log_as_text());
        self.assert_in_order();
        cores.map(|core| self.world.with(core, |shard, _| shard.metrics.stats.counters.slot_moves)).sum()
    }
}

#[test]
fn random_histories_of_shards() {
    let mut moves = 0;
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 20) {
        let _printed_on_failure = Seed(seed, Disconnects::Random);
        let mut rng = Rng::new(seed);
        let world = World::new(1 + rng.below(3));
        let peers: Vec<Peer> = (0..CLIENTS).map(|_| world.connect(world.any_shard(&mut rng))).collect();
        let kill_every = [0, 0, 100, 20][rng.below(4)];
        let names = (0..CLIENTS).collect();
        let lock_free_percent = [0, 50, 90][rng.below(3)];
        let mut play =
            Scenario { world, rng, peers, names, pushed: CLIENTS, demoted: false, kill_every, lock_free_percent };
        for step in 0..STEPS {
            // Vary the simulated time per command, so that clients switch between being classified as heavy and light.
            if seed % 2 == 1 && step % 10 == 0 {
                clock::simulated::set_step([0, 0, 1_000, 20_000, 1_000_000][play.rng.below(5)]);
            }
            play.step();
        }
        moves += play.end();
    }
    assert!(moves > 0 || number_from_env("BASALT_TEST_SEED").is_some(), "no slots have moved");
}
