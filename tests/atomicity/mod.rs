//! Checks that concurrent commands over keys on several shards appear to run one after another.
//!
//! Each test checks a fixed number of random histories. `BASALT_ATOMICITY_SECONDS` makes it continue for that long.
//! `BASALT_TEST_SEED` repeats the same requests.

mod checker;
mod checker_tests;
mod driver;
mod facts;
mod guarantees;
mod model;
mod omissions;
mod replicas;
mod workload;

use crate::common::{Flavour, Launch, Rng, Server, amount, pong, seed, shard_of, skip, slot_of};
use crate::group::support::Group;
use driver::Driver;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CLIENTS: usize = 50;
const WINDOWS: usize = 10 * workload::LOCKING_PERCENT.len();

/// Whether slots move between shards during the test.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Slots {
    Stay,
    Move,
}

fn seconds() -> Duration {
    Duration::from_secs(amount("BASALT_ATOMICITY_SECONDS", 0) as u64)
}

/// Moves slots and connections between shards repeatedly until `over` is set. Returns the number of slot moves.
fn move_slots(server: &Server, seed: u64, over: &AtomicBool) -> usize {
    let (mut conn, mut rng, mut moves) = (server.conn(), Rng::new(seed), 0);
    while !over.load(Ordering::Relaxed) {
        let mut ends: Vec<usize> = (1..workload::SHARDS).map(|_| rng.below(16385)).chain([0, 16384]).collect();
        ends.sort_unstable();
        let counts: Vec<String> = ends.windows(2).map(|pair| (pair[1] - pair[0]).to_string()).collect();
        let (slot, core) = (slot_of(conn.cmd("RANDOMKEY").text_or_nil().as_bytes()), rng.below(workload::SHARDS));
        moves += usize::from(!conn.cmd(&format!("DEBUG CORE-SLOTS {} PIN {slot} {core}", counts.join(" "))).is_error());
        conn.ok("DEBUG SHUFFLE-CLIENTS");
    }
    moves
}

/// Sets a flag on drop, even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn start_node() -> Server {
    Server::basalt(&["--shards", &workload::SHARDS.to_string(), "--enable-debug-command", "yes"])
}

#[test]
fn histories_are_strictly_serialisable() {
    check_histories(&start_node(), Slots::Stay);
}

#[test]
fn histories_are_strictly_serialisable_while_slots_and_clients_move() {
    check_histories(&start_node(), Slots::Move);
}

/// A group's primary logs every write, and holds back replies until the writes that they reveal are committed.
#[test]
fn histories_are_strictly_serialisable_in_a_group() {
    if Launch::basalt().flavour() == Flavour::Redis {
        return skip("groups are Basalt's own, and a redis-server plays Basalt here");
    }
    let group = Group::start(3, &[("shards", &workload::SHARDS.to_string()), ("group-timeout", "60000")]);
    check_histories(group[group.primary()].server(), Slots::Stay);
}

fn check_histories(server: &Server, slots: Slots) {
    for shard in 0..workload::SHARDS {
        let keys = model::KEYS.iter().filter(|key| shard_of(key.as_bytes(), workload::SHARDS) == shard);
        assert!(keys.count() >= 2, "shard {shard} has keys of the workload");
    }
    let (seed, over) = (seed(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let ends = SetOnDrop(&over);
        let mover = (slots == Slots::Move).then(|| scope.spawn(|| move_slots(server, seed, &over)));
        let mut driver = Driver::new(server, seed, CLIENTS);
        let end = Instant::now() + seconds();
        while Instant::now() < end || driver.tally.windows < WINDOWS {
            driver.window();
        }
        drop(ends);
        let moves = mover.map(|mover| mover.join().expect("slots move"));
        println!("{:?}, moves: {moves:?}", driver.tally);
        assert_ne!(moves, Some(0));
    });
    assert_eq!(server.conn().cmd("PING"), pong());
}
