//! Kills a node at random moments under writes of every type. After a restart it must have every acknowledged write, no
//! write without its predecessors, and each block entirely or not at all.
//!
//! `BASALT_CRASH_ROUNDS` (default 4) sets how often each node is killed.

use crate::common::conn::encode_into;
use crate::common::{Conn, Kind, Node, Rng, seed, wait_until};
use crate::persistence::wait_loaded;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

const CLIENTS: usize = 12;
/// Number of different ways in which a number is stored.
const WAYS: u64 = 7;

/// A client that writes the numbers from 1 up, rotating through the ways to store them, so the data shows which writes
/// survived.
///
/// Pipelined commands run in order only if they are for the same shard. Half of the clients therefore keep their keys
/// on one shard and pipeline. The others spread their keys and wait for each reply.
struct Writer {
    prefix: String,
    max_pipeline: usize,
    rng: Rng,
    sent: u64,
    acknowledged: u64,
    /// When each number of this round was acknowledged.
    times: Vec<Instant>,
}

impl Writer {
    fn new(name: usize, seed: u64) -> Writer {
        let (prefix, most_at_once) =
            if name.is_multiple_of(2) { (format!("{{writer-{name}}}"), 8) } else { (format!("writer-{name}"), 1) };
        Writer {
            prefix,
            max_pipeline: most_at_once,
            rng: Rng::new(seed ^ ((name as u64) << 32)),
            sent: 0,
            acknowledged: 0,
            times: Vec::new(),
        }
    }

    /// Returns the commands that store a number.
    fn commands(&self, number: u64) -> Vec<String> {
        let key = &self.prefix;
        match number % WAYS {
            0 => vec![format!("SET {key}:string {number}")],
            1 => vec![format!("RPUSH {key}:list {number}")],
            2 => vec![format!("HSET {key}:hash {number} x")],
            3 => vec![format!("SADD {key}:set {number}")],
            4 => vec![format!("ZADD {key}:zset {number} member-{number}")],
            5 => vec![format!("XADD {key}:stream {number}-1 field value")],
            _ => vec![
                "MULTI".to_owned(),
                format!("SET {key}:left {number}"),
                format!("SET {key}:right {number}"),
                format!("INCR {key}:blocks"),
                "EXEC".to_owned(),
            ],
        }
    }

    /// Writes until the node is gone.
    fn write(&mut self, mut conn: Conn, total: &AtomicU64) {
        loop {
            let first = self.sent + 1;
            self.sent += 1 + self.rng.below(self.max_pipeline) as u64;
            let mut bytes = Vec::new();
            for number in first..=self.sent {
                for line in self.commands(number) {
                    encode_into(&mut bytes, &line.split(' ').collect::<Vec<_>>());
                }
            }
            if conn.send_raw(&bytes).is_err() {
                return;
            }
            for number in first..=self.sent {
                for _ in self.commands(number) {
                    let Ok(reply) = conn.read() else { return };
                    assert!(!reply.is_error(), "{reply:?}");
                }
                self.acknowledged = number;
                self.times.push(Instant::now());
                total.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns the last surviving number for each way of storing.
    fn kept(&self, conn: &mut Conn) -> [u64; WAYS as usize] {
        let key = &self.prefix;
        let mut ask = |command: &str, what: &str| match conn.cmd(&format!("{command} {key}:{what}")) {
            reply if reply.is_nil() => 0,
            reply => reply.text().parse::<u64>().expect("a number"),
        };
        let (left, right) = (ask("GET", "left"), ask("GET", "right"));
        assert_eq!(left, right, "half of a block of {key}");
        let counts = [("LLEN", "list"), ("HLEN", "hash"), ("SCARD", "set"), ("ZCARD", "zset"), ("XLEN", "stream")];
        let string = ask("GET", "string");
        let [list, hash, set, zset, stream] = counts.map(|(command, what)| ask(command, what));
        let blocks = ask("GET", "blocks");
        let last = |way: u64, count: u64| if count == 0 { 0 } else { way + (count - 1) * WAYS };
        assert_eq!(left, last(6, blocks), "every block is there once");
        [string, last(1, list), last(2, hash), last(3, set), last(4, zset), last(5, stream), left]
    }

    /// Checks the surviving data against what was sent and acknowledged, and continues from it. Returns the
    /// acknowledgement times of the lost writes.
    fn compare(&mut self, conn: &mut Conn) -> Vec<Instant> {
        let kept = self.kept(conn);
        let last = kept.into_iter().max().expect("several ways");
        for (way, number) in kept.into_iter().enumerate() {
            let before = (0..WAYS).find_map(|back| last.checked_sub(back).filter(|n| n % WAYS == way as u64));
            assert_eq!(number, before.unwrap_or(0), "{}, way {way}: {last} is there, so {kept:?}", self.prefix);
        }
        assert!(last <= self.sent);
        let lost = self.acknowledged.saturating_sub(last);
        (self.sent, self.acknowledged) = (last, last);
        std::mem::take(&mut self.times).into_iter().rev().take(lost as usize).collect()
    }
}

pub(crate) fn rounds() -> usize {
    let text = std::env::var("BASALT_CRASH_ROUNDS").unwrap_or_else(|_| "4".to_owned());
    text.parse().expect("BASALT_CRASH_ROUNDS must be a number")
}

/// Runs the crash rounds and returns the total number of acknowledged writes that were lost.
fn crash(shards: usize, policy: &str) -> u64 {
    let (seed, mut lost) = (seed(), 0);
    let mut rng = Rng::new(seed);
    let directives = [("appendonly", "yes"), ("appendfsync", policy), ("auto-aof-rewrite-min-size", "200kb")];
    let mut node = Node::start(Kind::Basalt(shards), &directives);
    let mut writers: Vec<Writer> = (0..CLIENTS).map(|name| Writer::new(name, seed)).collect();
    for round in 0..rounds() {
        let (goal, acknowledged) = (rng.below(4000) as u64, AtomicU64::new(0));
        let killed = std::thread::scope(|scope| {
            for writer in &mut writers {
                let (conn, acknowledged) = (node.conn(), &acknowledged);
                scope.spawn(move || writer.write(conn, acknowledged));
            }
            if rng.chance(2) {
                node.conn().cmd("BGREWRITEAOF");
            }
            wait_until("writes are acknowledged", || acknowledged.load(Ordering::Relaxed) >= goal);
            let killed = Instant::now();
            node.kill();
            killed
        });
        node.restart();
        if rng.chance(3) {
            // This may kill the node while it is loading its files.
            node.kill();
            node.restart();
        }
        wait_loaded(&node);
        let mut conn = node.conn();
        let times: Vec<Instant> = writers.iter_mut().flat_map(|writer| writer.compare(&mut conn)).collect();
        let (now, age_ms) = (times.len() as u64, times.iter().min().map_or(0, |at| (killed - *at).as_millis()));
        println!("round {round}: {goal} writes and more, {now} lost, of the last {age_ms} ms");
        lost += now;
    }
    lost
}

#[test]
fn always_loses_nothing_on_one_shard() {
    assert_eq!(crash(1, "always"), 0);
}

#[test]
fn always_loses_nothing_on_two_shards() {
    assert_eq!(crash(2, "always"), 0);
}

#[test]
fn always_loses_nothing_on_four_shards() {
    assert_eq!(crash(4, "always"), 0);
}

/// The amount lost depends on timing, but the surviving data must be a prefix of the writes.
#[test]
fn everysec_loses_the_end_and_nothing_else() {
    for shards in [1, 2, 4] {
        crash(shards, "everysec");
    }
}
