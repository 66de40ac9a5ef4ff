//! Checks that readers on a replica see each connection's writes in order, and that no later read sees fewer.
//!
//! A writer pipelines the numbers 0, 1, 2 and so on to its keys in turn, and sometimes announces the last one in a
//! stream. So one number shows how far the replica has come, and gives a minimum for every other key.

use crate::atomicity::workload::SHARDS;
use crate::atomicity::{SetOnDrop, Slots, move_slots, seconds, start_node};
use crate::common::conn::encode_into;
use crate::common::{Conn, Flavour, Launch, Reply, Rng, Server, seed, skip, wait_until};
use crate::group::support::Group;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

/// Two keys for each shard, as long as slots stay.
const TAGS: [&str; 8] = ["b", "a", "c", "d", "a", "d", "b", "c"];
const MAX_PIPELINE: usize = 64;
const READERS_PER_WRITER: usize = 2;
/// The writes that the readers must see.
const MIN_WRITES: usize = 20_000;
/// The writes by which a writer may lead its readers. A replica that falls far behind would need a full sync.
const MAX_LEAD: usize = 50_000;

/// One writer's keys.
struct Sequence {
    keys: Vec<String>,
    queue: String,
    /// The highest number in any reply so far.
    seen: AtomicUsize,
}

fn pipeline(conn: &mut Conn, lines: &[String]) -> Vec<Reply> {
    let mut bytes = Vec::new();
    lines.iter().for_each(|line| encode_into(&mut bytes, &line.split(' ').collect::<Vec<_>>()));
    conn.send_raw(&bytes).expect("sending a pipeline");
    let replies: Vec<Reply> = lines.iter().map(|_| conn.read().expect("a reply")).collect();
    assert!(!replies.iter().any(Reply::is_error), "{lines:?}: {replies:?}");
    replies
}

impl Sequence {
    fn begin(name: &str, primary: &Server, replica: &Server) -> Sequence {
        let keys: Vec<String> = TAGS.iter().enumerate().map(|(at, tag)| format!("{{{tag}}}{name}:{at}")).collect();
        for (number, key) in keys.iter().enumerate() {
            primary.conn().ok(&format!("SET {key} {number}"));
            wait_until("the replica has the key", || matches!(replica.conn().argv(&["GET", key]), Reply::Bulk(_)));
        }
        Sequence { keys, queue: format!("{name}:queue"), seen: AtomicUsize::new(0) }
    }

    fn write(&self, conn: &mut Conn, rng: &mut Rng, next: &mut usize) {
        let mut lines = Vec::new();
        for _ in 0..=rng.below(MAX_PIPELINE) {
            let count = if rng.chance(500) { 2 } else { 1 };
            let pairs: Vec<_> = (*next..*next + count).map(|n| format!("{} {n}", self.keys[n % TAGS.len()])).collect();
            lines.push(format!("{} {}", if count == 1 { "SET" } else { "MSET" }, pairs.join(" ")));
            *next += count;
        }
        if rng.chance(4) {
            lines.push(format!("XADD {} MAXLEN 1 {}-0 job x", self.queue, *next - 1));
        }
        pipeline(conn, &lines);
    }

    fn read(&self, conn: &mut Conn, rng: &mut Rng) {
        let (all, count) = (self.keys.join(" "), self.keys.len());
        let mut gets: Vec<String> = self.keys.iter().map(|key| format!("GET {key}")).collect();
        gets.rotate_left(rng.below(count));
        let mut seen = self.seen.load(SeqCst);
        let lines = match rng.below(20) {
            0 => vec![format!("EVAL_RO return(redis.call('MGET',unpack(KEYS))) {count} {all}")],
            1 => vec![format!("EVAL_RO return(redis.call('MGET',unpack(ARGV))) 0 {all}")],
            2..6 => [vec!["MULTI".to_owned()], gets, vec!["EXEC".to_owned()]].concat(),
            6..10 => vec![format!("MGET {all}")],
            10..14 => gets,
            _ => vec![gets.remove(0)],
        };
        for reply in pipeline(conn, &lines) {
            let values = match reply {
                Reply::Simple(_) => continue,
                Reply::Array(values) => values,
                value => vec![value],
            };
            let numbers: Vec<usize> = values.iter().map(|value| value.text().parse().expect("a number")).collect();
            seen = numbers.iter().copied().fold(seen, usize::max);
            assert!(numbers.iter().all(|n| n + count > seen), "{lines:?} misses a write before {seen}: {numbers:?}");
        }
        self.seen.fetch_max(seen, SeqCst);
    }

    fn await_job(&self, conn: &mut Conn) {
        if let Reply::Array(streams) = conn.ok(&format!("XREAD BLOCK 20 STREAMS {} $", self.queue)) {
            let id = streams[0].items()[1].items()[0].items()[0].text();
            self.seen.fetch_max(id.trim_end_matches("-0").parse().expect("a number"), SeqCst);
        }
    }
}

fn check_readers(primary: &Server, replica: &Server, slots: Slots) {
    replica.conn().ok("CONFIG SET busy-reply-threshold 120000");
    let sequences = ["one", "other"].map(|name| Sequence::begin(name, primary, replica));
    let (seed, over, end) = (seed(), &AtomicBool::new(false), Instant::now() + seconds());
    let is_enough =
        || Instant::now() >= end && sequences.iter().all(|sequence| sequence.seen.load(SeqCst) >= MIN_WRITES);
    thread::scope(|scope| {
        for (number, sequence) in sequences.iter().enumerate() {
            for role in 0..=READERS_PER_WRITER {
                let mut conn = if role == 0 { primary.conn() } else { replica.conn() };
                let (mut rng, mut next) = (Rng::new(seed ^ (16 * number + role) as u64), TAGS.len());
                scope.spawn(move || {
                    let _ends = SetOnDrop(over);
                    while !over.load(SeqCst) && !is_enough() {
                        assert!(end.elapsed().as_secs() < 120, "the replica has stopped following");
                        match role {
                            0 if next > sequence.seen.load(SeqCst) + MAX_LEAD => {
                                thread::sleep(Duration::from_millis(1))
                            }
                            0 => sequence.write(&mut conn, &mut rng, &mut next),
                            _ if rng.chance(50) => sequence.await_job(&mut conn),
                            _ => sequence.read(&mut conn, &mut rng),
                        }
                    }
                });
            }
        }
        for server in [primary, replica].into_iter().filter(|_| slots == Slots::Move) {
            scope.spawn(move || println!("{} moves", move_slots(server, seed, over)));
        }
    });
    println!("writes seen: {:?}", sequences.map(|sequence| sequence.seen));
}

fn check_replica(slots: Slots) {
    let (primary, replica) = (start_node(), start_node());
    primary.conn().ok("CONFIG SET repl-diskless-sync-delay 0");
    replica.conn().ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    check_readers(&primary, &replica, slots);
}

#[test]
fn a_replica_shows_writes_in_order() {
    check_replica(Slots::Stay);
}

#[test]
fn a_replica_shows_writes_in_order_while_slots_and_clients_move() {
    check_replica(Slots::Move);
}

#[test]
fn a_member_shows_writes_in_order_while_slots_and_clients_move() {
    if Launch::basalt().flavour() == Flavour::Redis {
        return skip("groups are Basalt's own, and a redis-server plays Basalt here");
    }
    let group = Group::start(3, &[("shards", &SHARDS.to_string()), ("group-timeout", "60000")]);
    let primary = group.settle();
    check_readers(group[primary].server(), group[group.others(primary)[0]].server(), Slots::Move);
}
