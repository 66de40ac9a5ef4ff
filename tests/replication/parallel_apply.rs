//! A replica applies commands and blocks with keys on several shards in parallel, and no client can tell.

use std::thread;

use crate::common::{Conn, Kind, Node, Reply, wait_until};
use crate::replication::support::{in_parallel, wait_link_up, wait_synced};

const ROUNDS: usize = 300;
/// With three shards, each owns one of `a`, `b` and `c`.
const REPLICA: Kind = Kind::Basalt(3);

fn pair(kind: Kind, directives: &[(&str, &str)]) -> (Node, Node) {
    let (primary, replica) = (Node::start(kind, &[]), Node::start(REPLICA, directives));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    (primary, replica)
}

/// Sends commands separated by `;` as one pipeline, and returns the last reply.
fn pipeline(conn: &mut Conn, text: &str) -> Reply {
    conn.send_raw(format!("{}\r\n", text.replace(';', "\r\n")).as_bytes()).expect("sent");
    let replies = text.split(';').map(|_| conn.read().expect("a reply"));
    replies.inspect(|reply| assert!(!reply.is_error(), "{text}: {reply:?}")).reduce(|_, last| last).expect("a command")
}

/// Returns commands that set `a`, `b` and `c` from `n - 1` to `n` at one moment, and announce that.
fn round(n: usize) -> String {
    let (set, announce) = (format!("MSET a {n} b {n} c {n}"), format!("PUBLISH news {n};XADD log {n}-1 n {n}"));
    match n % 5 {
        0 => format!("{set};{announce}"),
        1 => format!("MULTI;{announce};INCR a;SELECT 1;INCR a;SELECT 0;INCR b;INCR c;EXEC"),
        2 => format!("MULTI;UNLINK a b c;{announce};{set};EXEC"),
        3 => format!("EVAL \"for i = 1, 3 do redis.call('incr', KEYS[i]) end\" 3 a b c;{announce}"),
        _ => format!("MULTI;INCR a;RENAME a b;{announce};COPY b a;COPY b c REPLACE;EXEC"),
    }
}

/// Returns the common value of the three keys.
fn read_round(conn: &mut Conn, read: &str) -> usize {
    let values = pipeline(conn, read).items();
    assert!(values.iter().all(|value| *value == values[0]), "{read} sees half a block: {values:?}");
    values[0].text().parse().expect("a number")
}

fn has_calls(node: &Node, command: &str, calls: usize) -> bool {
    node.conn().ok("INFO commandstats").text().contains(&format!("cmdstat_{command}:calls={calls},"))
}

#[test]
fn readers_see_whole_blocks_and_the_file_replays_them() {
    in_parallel(vec![(Kind::Redis, false), (Kind::Basalt(2), true)], |&(kind, takes_locks)| {
        let (primary, mut replica) = pair(kind, &[("appendonly", "yes")]);
        let [mut writer, mut subscriber, mut checker] = [&primary, &replica, &replica].map(Node::conn);
        writer.ok("MSET a 0 b 0 c 0");
        wait_synced(&primary, &[&replica]);
        wait_until("the file is open", || {
            let info = replica.info();
            info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
        });
        subscriber.ok("SUBSCRIBE news");
        let reads = [
            "MGET a b c",
            "MULTI;GET a;GET b;GET c;EXEC",
            "EVAL_RO \"return redis.call('mget', unpack(KEYS))\" 3 a b c",
            "XREAD BLOCK 20 STREAMS log $;MGET a b c",
        ];
        thread::scope(|scope| {
            for read in reads.into_iter().take(if takes_locks { 4 } else { 2 }) {
                let mut conn = replica.conn();
                scope.spawn(move || {
                    wait_until("the last round is seen", || (0..20).any(|_| read_round(&mut conn, read) == ROUNDS))
                });
            }
            scope.spawn(|| (1..=ROUNDS).for_each(|n| drop(pipeline(&mut writer, &round(n)))));
            for n in 1..=ROUNDS {
                assert_eq!(subscriber.read().expect("a message").items()[2].text(), n.to_string());
                assert!(read_round(&mut checker, "MGET a b c") >= n, "a message has overtaken its block");
            }
        });
        wait_synced(&primary, &[&replica]);
        let digest = checker.ok("DEBUG DIGEST");
        drop(primary);
        replica.stop();
        replica.restart();
        wait_until("the file is loaded", || !replica.conn().cmd("DBSIZE").is_error());
        assert_eq!(replica.conn().ok("DEBUG DIGEST"), digest);
    });
}

#[test]
fn a_failure_on_any_shard_is_reported_under_its_name() {
    let cases = vec![("MULTI;SET b 1;INCR a;SET c 1;EXEC", "incr"), ("SADD a x;SUNIONSTORE b a c", "sunionstore")];
    in_parallel(cases, |(writes, name)| {
        let (primary, replica) = pair(Kind::Basalt(1), &[("replica-read-only", "no")]);
        replica.conn().ok("SET a text");
        pipeline(&mut primary.conn(), &format!("{writes};SET last 1"));
        wait_until("the failure is logged", || replica.server().log().contains(&format!("the command '{name}'")));
        wait_until("a writable replica continues", || replica.conn().cmd("EXISTS last").int() == 1);
    });
}

#[test]
fn a_replica_without_memory_drops_whole_commands() {
    let (primary, replica) = pair(Kind::Basalt(1), &[("replica-ignore-maxmemory", "no")]);
    primary.conn().ok("MSET a 0 b 0 c 0 last 0");
    wait_synced(&primary, &[&replica]);
    replica.set("maxmemory-policy", "noeviction");
    replica.set("maxmemory", "1");
    pipeline(&mut primary.conn(), "MSET a 1 b 1 c 1;DEL last");
    wait_until("the stream is applied", || replica.conn().cmd("EXISTS last").int() == 0);
    assert_eq!(read_round(&mut replica.conn(), "MGET a b c"), 0);
}

#[test]
fn the_statistics_count_each_block_once() {
    let (primary, replica) = pair(Kind::Basalt(1), &[]);
    let bodies = ["INCR a;INCR b", "INCR a;INCR a", "INCR c;SELECT 1;INCR c;SELECT 0", "INCR a;RENAME a b"];
    for (done, body) in bodies.into_iter().enumerate() {
        pipeline(&mut primary.conn(), &(format!("MULTI;{body};EXEC;").repeat(10) + "PING"));
        wait_synced(&primary, &[&replica]);
        for name in ["multi", "exec"] {
            wait_until(&format!("{name} is counted for {body}"), || has_calls(&replica, name, 10 * (done + 1)));
        }
    }
}

#[test]
fn monitor_shows_each_command_once() {
    let (primary, replica) = pair(Kind::Basalt(1), &[]);
    let mut monitor = replica.conn();
    monitor.ok("MONITOR");
    // This round trip to all shards follows the monitor's announcement.
    monitor.send(&["INFO"]).expect("sent");
    while !monitor.read().expect("a reply").text().contains("# Keyspace") {}
    for command in ["MSET a 1 b 1 c 1", "PUBLISH news 1", "SET c 2", "DEL c b a", "FLUSHDB"] {
        primary.conn().ok(command);
        let mut lines = std::iter::repeat_with(|| monitor.read().expect("a line").text().replace('"', ""));
        let line = lines.find(|line| line.contains("?:0") && !line.contains("SELECT")).expect("endless");
        assert!(line.ends_with(&format!("[0 ?:0] {command}")), "{line}");
    }
}

#[test]
fn the_output_limit_hides_no_failure() {
    let (primary, replica) = pair(Kind::Basalt(1), &[("replica-read-only", "no")]);
    replica.conn().ok("SET c text");
    // The replies to the commands fill the limit, wherever they begin.
    replica.set("client-output-buffer-limit", "normal 64 0 0");
    pipeline(&mut primary.conn(), &format!("SET a 1;MULTI;{}INCR c;EXEC", "COPY a b REPLACE;".repeat(20)));
    wait_until("the failure is logged", || replica.server().log().contains("the command 'incr'"));
}

#[test]
fn a_replica_evicts_for_blocks() {
    let directives = [("replica-ignore-maxmemory", "no"), ("maxmemory", "8mb"), ("maxmemory-policy", "allkeys-lru")];
    let (primary, replica) = (Node::start(Kind::Redis, &[]), Node::start(Kind::Basalt(1), &directives));
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let before = replica.server().peak_rss();
    replica.pause();
    let blocks: String = (0..6000).map(|n| format!("MULTI;SETRANGE {n} 8000 x;EXPIRE {n} 999;EXEC;")).collect();
    pipeline(&mut primary.conn(), &(blocks + "PING"));
    replica.resume();
    wait_until("the stream is applied", || has_calls(&replica, "setrange", 6000));
    let growth = replica.server().peak_rss() - before;
    assert!(growth < 15 << 20, "{growth}");
}
