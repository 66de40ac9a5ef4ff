//! Checks the write log under pipelines that mix single-key and cross-shard writes whose order matters.
//!
//! Every copy of the data must end up equal to the primary: replicas that joined before or during the load, and a
//! restart from the append-only file. Every view during the load must be a consistent cut: reads on the primary and on
//! the replicas, and snapshots.

use crate::common::conn::encode_into;
use crate::common::{Conn, Kind, Launch, Node, Reply, Rng, config, info_field, seed, shard_of, wait_until};
use crate::replication::support::{wait_link_up, wait_synced};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const SHARDS: usize = 4;
const WRITERS: usize = 4;
/// Half of all choices among the `GROUPS` go to the first `HOT_GROUPS`.
const GROUPS: usize = 30;
const HOT_GROUPS: usize = 2;
const MAX_PIPELINE: usize = 24;
const SNAPSHOTS: usize = 3;
/// Pipelines that each writer sends at least, however soon the copies are made.
const MIN_PIPELINES: usize = 40;

/// A script without blanks, which separate the words of a line.
const APPEND_TO_ALL: &str = "for\ti=1,#KEYS\tdo\tredis.call('APPEND',KEYS[i],ARGV[1])end";

/// Returns one key on each shard, as long as slots stay.
fn spread(name: &str) -> [String; SHARDS] {
    ["{b}", "{c}", "{d}", "{a}"].map(|tag| format!("{tag}{name}"))
}

/// Returns keys that are only ever written together, with the same value.
fn twins(group: usize) -> [String; SHARDS] {
    spread(&format!("twin:{group}"))
}

/// Returns the keys that a writer sets to the number of its pipeline: the first, the middle two, and the last.
fn steps(writer: usize) -> [String; SHARDS] {
    spread(&format!("step:{writer}"))
}

struct Writer {
    rng: Rng,
    number: usize,
    /// Number of values so far. No value is written twice.
    values: usize,
    lines: Vec<String>,
    msets: usize,
}

impl Writer {
    /// Sends pipelines until `is_over`, and returns the number of MSETs.
    fn run(mut self, mut conn: Conn, is_over: &AtomicBool) -> usize {
        let [first, second, third, last] = steps(self.number);
        for round in (1..).take_while(|round| *round <= MIN_PIPELINES || !is_over.load(Ordering::Relaxed)) {
            self.lines.push(format!("SET {first} {round}"));
            self.lines.push(format!("MSET {second} {round} {third} {round}"));
            self.lines.push(format!("SET {last} {round}"));
            (0..self.rng.below(MAX_PIPELINE)).for_each(|_| self.add_write());
            let mut bytes = Vec::new();
            self.lines.iter().for_each(|line| encode_into(&mut bytes, &line.split(' ').collect::<Vec<_>>()));
            conn.send_raw(&bytes).expect("sending a pipeline");
            for line in self.lines.drain(..) {
                let reply = conn.read().unwrap_or_else(|e| panic!("no reply to {line}: {e}"));
                assert!(!reply.is_error(), "{line}: {reply:?}");
                self.msets += usize::from(line.starts_with("MSET "));
            }
        }
        self.msets
    }

    fn group(&mut self) -> usize {
        let groups = if self.rng.chance(2) { HOT_GROUPS } else { GROUPS };
        self.rng.below(groups)
    }

    fn key(&mut self, kind: &str) -> String {
        let group = self.group();
        spread(&format!("{kind}:{group}"))[self.rng.below(SHARDS)].clone()
    }

    fn add_write(&mut self) {
        self.values += 1;
        let value = format!("{}.{};", self.number, self.values);
        let (twins, life_ms) = (twins(self.group()), self.rng.between(1, 20));
        let [one, other, list, second_list] = ["text", "text", "list", "list"].map(|kind| self.key(kind));
        let block = |commands: Vec<String>| [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat();
        // A copy under a new name preserves a value that later writes would overwrite, and so any wrong order.
        let trace = format!("COPY {one} {one}:{value}");
        let lines = match self.rng.below(60) {
            0..6 => vec![format!("MSET {} {value}", twins.join(&format!(" {value} ")))],
            6..8 => vec![format!("DEL {}", twins.join(" "))],
            8..14 => block(twins.iter().map(|key| format!("APPEND {key} {value}")).collect()),
            14..22 => vec![format!("MSET {one} {value} {other} {value}")],
            22..24 => vec![format!("UNLINK {one} {other}")],
            24..30 => block(vec![format!("RPUSH {list} {value}"), format!("RPUSH {second_list} {value}"), trace]),
            30..33 => block(vec![format!("SET {one} {value} PX {life_ms}"), format!("APPEND {other} {value}")]),
            33 => block(vec![format!("RPUSH queue {value}"), format!("SET {one} {value}")]),
            34..36 => vec![format!("MGET {one} {other}")],
            36..38 => vec![format!("PEXPIRE {one} {life_ms}")],
            38..46 => vec![format!("APPEND {one} {value}")],
            46..52 => vec![format!("RPUSH {list} {value}")],
            52..59 => vec![trace],
            // These take locks.
            _ => vec![match self.rng.below(3) {
                0 => format!("MSETNX {} {value}", twins.join(&format!(" {value} "))),
                1 => format!("LMOVE {list} {second_list} RIGHT LEFT"),
                _ => format!("EVAL {APPEND_TO_ALL} {SHARDS} {} {value}", twins.join(" ")),
            }],
        };
        self.lines.extend(lines);
    }
}

/// Asserts that one MGET sees no write in part, and, if `is_ordered`, no step of a writer before an earlier one.
fn assert_consistent(conn: &mut Conn, is_ordered: bool, view: &str) {
    let keys = (0..WRITERS).map(steps).chain((0..GROUPS).map(twins)).flatten();
    let values = conn.argv(&["MGET".to_owned()].into_iter().chain(keys).collect::<Vec<_>>()).items();
    let (steps, twins) = values.split_at(WRITERS * SHARDS);
    for group in twins.chunks(SHARDS) {
        assert!(group.iter().all(|value| *value == group[0]), "{view} has a part of a write: {group:?}");
    }
    let number = |value: &Reply| if value.is_nil() { 0 } else { value.text().parse::<u64>().expect("a number") };
    for writer in steps.chunks(SHARDS) {
        let [first, second, third, last] = [0, 1, 2, 3].map(|at| number(&writer[at]));
        assert_eq!(second, third, "{view} has half an MSET");
        let is_prefix = first >= second && second >= last && last + 1 >= first;
        assert!(is_prefix || !is_ordered, "{view} has a pipeline out of order: {writer:?}");
    }
}

/// Returns a snapshot that the node has saved just now.
fn save(node: &Node) -> Vec<u8> {
    let mut conn = node.conn();
    wait_until("a snapshot is saved", || !conn.cmd("SAVE").is_error());
    std::fs::read(node.server().dir().join("dump.rdb")).expect("the snapshot")
}

fn calls(node: &Node, command: &str) -> usize {
    let stats = info_field(&mut node.conn(), &format!("cmdstat_{command}")).expect("calls of the command");
    stats.strip_prefix("calls=").and_then(|rest| rest.split(',').next()?.parse().ok()).expect("a number of calls")
}

/// Sets a flag on drop, even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn check_copies(balance: Option<&str>) {
    assert_eq!(spread("").map(|key| shard_of(key.as_bytes(), SHARDS)), [0, 1, 2, 3]);
    let patient = ("repl-timeout", "60");
    let mut primary = Node::start(Kind::Basalt(SHARDS), &[("appendonly", "yes"), patient]);
    if !primary.server().is_basalt_or_skip("the log of several shards") {
        return;
    }
    if let Some(mode) = balance {
        primary.set("shards-balance", mode);
    }
    // If slots move, the two keys of a writer's MSET may share a shard, and it then need not keep its place.
    let is_ordered = config(&mut primary.conn(), "shards-balance") == "no";
    let replicas =
        [Kind::Redis, Kind::Basalt(3), Kind::Redis, Kind::Basalt(2)].map(|kind| Node::start(kind, &[patient]));
    let (early, late) = replicas.split_at(2);
    early.iter().for_each(|replica| replica.replicate(primary.port));
    early.iter().for_each(wait_link_up);

    let (seed, is_over) = (seed(), &AtomicBool::new(false));
    let (snapshots, msets) = thread::scope(|scope| {
        let stop = SetOnDrop(is_over);
        let writers: [_; WRITERS] = std::array::from_fn(|number| {
            let writer = Writer { rng: Rng::new(seed ^ number as u64), number, values: 0, lines: Vec::new(), msets: 0 };
            let conn = primary.conn();
            scope.spawn(move || writer.run(conn, is_over))
        });
        let mut consumer = primary.conn();
        scope.spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                consumer.ok("BLMOVE queue {b}list:0 LEFT RIGHT 0.05");
            }
        });
        for (view, node) in [("the primary", &primary), ("Redis", &early[0]), ("a replica", &early[1])] {
            let mut conn = node.conn();
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    assert_consistent(&mut conn, is_ordered, view);
                }
            });
        }
        wait_until("the load runs", || primary.conn().cmd("DBSIZE").int() > 150);
        let snapshots = [(); SNAPSHOTS].map(|()| save(&primary));
        late.iter().for_each(|replica| replica.replicate(primary.port));
        late.iter().for_each(wait_link_up);
        primary.conn().ok("BGREWRITEAOF");
        wait_until("the file is rewritten", || {
            let info = primary.info();
            info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
        });
        drop(stop);
        (snapshots, writers.map(|writer| writer.join().expect("a writer")).iter().sum::<usize>())
    });

    wait_until("the short lives are over", || {
        primary.conn().ok("KEYS none");
        primary.info().text("db0").contains("expires=0,")
    });
    wait_synced(&primary, &replicas.iter().collect::<Vec<_>>());
    assert_eq!((calls(&primary, "mset"), calls(&early[0], "mset")), (msets, msets), "each MSET is logged as one");
    for snapshot in snapshots {
        let launch = Launch::basalt();
        std::fs::write(launch.dir().join("dump.rdb"), snapshot).expect("copying the snapshot");
        let server = launch.start();
        wait_until("the snapshot is loaded", || !server.conn().cmd("DBSIZE").is_error());
        assert_consistent(&mut server.conn(), is_ordered, "a snapshot");
    }
    let digest = primary.conn().ok("DEBUG DIGEST");
    println!("{msets} MSETs, {}", primary.info().text("db0"));
    drop(replicas);
    primary.stop();
    primary.restart();
    wait_until("the file is loaded", || !primary.conn().cmd("DBSIZE").is_error());
    assert_eq!(primary.conn().ok("DEBUG DIGEST"), digest, "after a restart from the append-only file");
}

#[test]
fn all_copies_agree() {
    check_copies(None);
}

#[test]
fn all_copies_agree_while_slots_and_clients_move() {
    check_copies(Some("shuffle"));
}
