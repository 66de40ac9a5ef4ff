//! Black-box tests of multi-shard commands, MULTI and WATCH. `tests/atomicity` checks atomicity under load, and
//! `tests/differential` compares the replies with Redis's.

use crate::commands::prepare_within_ttl;
use crate::common::{Conn, Reply, Server, info_number, wait_until};

fn node(shards: &str) -> Server {
    Server::basalt(&["--shards", shards, "--enable-debug-command", "yes"])
}

/// Returns keys that cover all four shards.
fn spread() -> Vec<String> {
    (0..16).map(|i| format!("key:{i}")).collect()
}

fn ints(reply: &Reply) -> Vec<i64> {
    reply.items().iter().map(Reply::int).collect()
}

fn exec(conn: &mut Conn, lines: &[&str]) -> Reply {
    assert_eq!(conn.cmd("MULTI").text(), "OK");
    for line in lines {
        assert_eq!(conn.cmd(line).text(), "QUEUED", "{line}");
    }
    conn.cmd("EXEC")
}

#[test]
fn keys_anywhere_in_one_command() {
    for shards in ["1", "2", "4"] {
        let server = node(shards);
        let mut conn = server.conn();
        let keys = spread();
        let pairs: Vec<String> = keys.iter().map(|key| format!("{key} v:{key}")).collect();
        assert_eq!(conn.cmd(&format!("MSET {}", pairs.join(" "))).text(), "OK");
        let values = conn.cmd(&format!("MGET {} none", keys.join(" "))).items();
        for (key, value) in keys.iter().zip(&values) {
            assert_eq!(value.text(), format!("v:{key}"));
        }
        assert!(values[keys.len()].is_nil());
        assert_eq!(conn.cmd(&format!("MSETNX fresh 1 {} 2", keys[3])).int(), 0);
        assert_eq!(conn.cmd("EXISTS fresh").int(), 0);
        assert_eq!(conn.cmd("MSETNX fresh 1 fresher 2").int(), 1);
        assert_eq!(conn.cmd(&format!("EXISTS {} fresh none", keys.join(" "))).int(), 17);
        assert_eq!(conn.cmd(&format!("DEL {} none", keys.join(" "))).int(), 16);
        assert_eq!(conn.cmd("DBSIZE").int(), 2);
    }
}

#[test]
fn a_block_does_not_wait_for_its_own_reload() {
    let server = node("2");
    assert!(exec(&mut server.conn(), &["DEBUG RELOAD"]).items()[0].text().contains("not allowed inside a transaction"));
}

/// A value keeps its contents and metadata when it moves to a key on another shard, by any command and any number of
/// times.
#[test]
fn values_move_between_shards() {
    let server = node("4");
    let mut conn = server.conn();
    let keys = spread();
    let large = "x".repeat(100_000);
    for value in ["17", "short", large.as_str()] {
        conn.argv(&["SET", &keys[0], value, "PX", "100000000"]);
        for pair in keys.windows(2) {
            assert_eq!(conn.cmd(&format!("RENAME {} {}", pair[0], pair[1])).text(), "OK");
        }
        let last = keys.last().expect("keys");
        assert_eq!(conn.cmd(&format!("GET {last}")).text(), value);
        assert!(conn.cmd(&format!("PTTL {last}")).int() > 99_000_000);
        assert_eq!(conn.cmd("DBSIZE").int(), 1);
        assert_eq!(conn.cmd(&format!("COPY {last} copy DB 3")).int(), 1);
        assert_eq!(conn.cmd(&format!("COPY {last} copy DB 3")).int(), 0);
        assert_eq!(conn.cmd(&format!("RENAMENX {last} {last}:new")).int(), 1);
        assert_eq!(conn.cmd("FLUSHALL").text(), "OK");
    }
    assert!(conn.cmd("RENAME none there").text().contains("no such key"));
    assert!(conn.cmd(&format!("COPY {} copy DB 99", keys[0])).text().contains("DB index is out of range"));
}

#[test]
fn a_block_is_one_reply_of_many() {
    for shards in ["1", "2", "4"] {
        let server = node(shards);
        let mut conn = server.conn();
        let reply =
            exec(&mut conn, &["SET a 1", "INCR a", "MSET b 2 c 3 d 4", "MGET a b c d", "INCR nothing", "GET a"]);
        let items = reply.items();
        assert_eq!((items[0].text(), items[1].int(), items[2].text()), ("OK".into(), 2, "OK".into()));
        let values: Vec<String> = items[3].items().iter().map(Reply::text).collect();
        assert_eq!(values, ["2", "2", "3", "4"]);
        // A failing command does not roll back the others.
        let items = exec(&mut conn, &["SET a x", "INCR a", "INCR b"]).items();
        assert!(items[1].is_error());
        assert_eq!((items[2].int(), conn.cmd("GET b").text()), (3, "3".into()));
        assert_eq!(exec(&mut conn, &[]).items(), []);
        // All keys on one shard, either the client's or another.
        for tag in 0..8 {
            let lines = [format!("SET {{{tag}}}x 5"), format!("INCR {{{tag}}}x"), format!("DEL {{{tag}}}x")];
            let items = exec(&mut conn, &lines.each_ref().map(String::as_str)).items();
            assert_eq!((items[1].int(), items[2].int()), (6, 1));
        }
    }
}

/// Whole-keyspace commands see the block's earlier writes on every shard.
#[test]
fn blocks_with_commands_over_all_keys() {
    for shards in ["1", "4"] {
        let server = node(shards);
        let mut conn = server.conn();
        let sets: Vec<String> = spread().iter().map(|key| format!("SET {key} v")).collect();
        let mut lines: Vec<&str> = sets.iter().map(String::as_str).collect();
        lines.extend([
            "DBSIZE",
            "SELECT 1",
            "SET other 1",
            "DBSIZE",
            "SWAPDB 0 1",
            "DBSIZE",
            "GET key:3",
            "FLUSHALL",
            "DBSIZE",
            "PING",
        ]);
        let items = exec(&mut conn, &lines).items();
        let tail: Vec<String> = items[16..].iter().map(Reply::text).collect();
        assert_eq!(tail, ["16", "OK", "OK", "1", "OK", "16", "v", "OK", "0", "PONG"]);
        // SELECT stays in effect after the block.
        conn.cmd("SET here 1");
        assert_eq!(conn.cmd("DBSIZE").int(), 1);
        conn.cmd("SELECT 0");
        assert_eq!(conn.cmd("DBSIZE").int(), 0);
        let items =
            exec(&mut conn, &["MSET a 1 b 2 c 3", "KEYS *", "RANDOMKEY", "SCAN 0", "INFO keyspace", "DEBUG DIGEST"])
                .items();
        assert_eq!(items[1].items().len(), 3);
        assert!(items[4].text().contains("db0:keys=3"), "{}", items[4].text());
        assert_eq!(conn.cmd("DEBUG DIGEST").text(), items[5].text());
    }
}

#[test]
fn refused_commands_end_a_block() {
    let server = node("2");
    let mut conn = server.conn();
    for wrong in ["NOSUCH", "GET", "CONFIG", "SHUTDOWN NOSAVE", "SAVE", "WATCH"] {
        conn.ok("MULTI");
        assert_eq!(conn.cmd("SET a 1").text(), "QUEUED");
        assert!(conn.cmd(wrong).is_error(), "{wrong}");
        assert_eq!(conn.cmd("EXEC").text(), "EXECABORT Transaction discarded because of previous errors.", "{wrong}");
    }
    assert_eq!(conn.cmd("EXISTS a").int(), 0);
    let monitor = exec(&mut conn, &["MONITOR"]).items();
    assert_eq!(monitor[0].text(), "ERR MONITOR isn't allowed for DENY BLOCKING client");
    conn.ok("MULTI");
    assert!(conn.cmd("EXEC now").text().starts_with("EXECABORT Transaction discarded because of: wrong number"));
    assert_eq!(conn.cmd("EXEC").text(), "ERR EXEC without MULTI");
    conn.ok("MULTI");
    assert_eq!(conn.cmd("SAVE").text(), "ERR Command not allowed inside a transaction");
    conn.cmd("SET a 1");
    conn.ok("DISCARD");
    assert_eq!(conn.cmd("DISCARD").text(), "ERR DISCARD without MULTI");
    assert_eq!(conn.cmd("EXISTS a").int(), 0);
    // RESET discards the block, and a block has a size limit.
    conn.ok("MULTI");
    assert_eq!(conn.cmd("RESET").text(), "RESET");
    assert_eq!(conn.cmd("EXEC").text(), "ERR EXEC without MULTI");
    conn.ok("CONFIG SET client-query-buffer-limit 1mb");
    conn.ok("MULTI");
    let value = "v".repeat(100_000);
    let refused = (0..20).any(|i| conn.send(&["SET", &format!("k{i}"), &value]).is_err() || conn.read().is_err());
    assert!(refused, "a block of more than client-query-buffer-limit was taken");
}

/// Checks which operations abort a WATCH, for keys on every shard.
#[test]
fn watched_keys() {
    for shards in ["1", "2", "4"] {
        let server = node(shards);
        let mut other = server.conn();
        let breaks = |other: &mut Conn, before: &[&str], between: &[&str]| {
            let mut broken = Vec::new();
            for i in 0..8 {
                let mut conn = server.conn();
                other.ok("FLUSHALL");
                other.ok("SELECT 0");
                for line in before {
                    other.ok(&line.replace("KEY", &format!("key:{i}")));
                }
                conn.ok(&format!("WATCH key:{i} never:{i}"));
                for line in between {
                    other.ok(&line.replace("KEY", &format!("key:{i}")));
                }
                let reply = exec(&mut conn, &["PING", "SET done 1"]);
                assert_eq!(other.cmd("SELECT 0").text(), "OK");
                assert_eq!(other.cmd("EXISTS done").int(), i64::from(!reply.is_nil()));
                // EXEC ends the watch, whatever its outcome.
                other.ok(&format!("SET key:{i} again"));
                assert!(!exec(&mut conn, &["PING"]).is_nil());
                broken.push(reply.is_nil());
            }
            assert!(broken.iter().all(|one| *one == broken[0]), "{before:?} {between:?} {shards}: {broken:?}");
            broken[0]
        };
        let set = ["SET KEY v"];
        for (before, between) in [
            (&[][..], &["SET KEY v"][..]),
            (&set, &["SET KEY v"]),
            (&set, &["DEL KEY"]),
            (&set, &["DEL KEY", "SET KEY v"]),
            (&set, &["APPEND KEY x"]),
            (&set, &["EXPIRE KEY 100"]),
            (&set, &["RENAME KEY elsewhere"]),
            (&["SET elsewhere v"], &["RENAME elsewhere KEY"]),
            (&set, &["MSET a 1 b 2 KEY 3 c 4"]),
            (&set, &["MULTI", "SET KEY 1", "SET other 1", "EXEC"]),
            (&set, &["FLUSHALL"]),
            (&set, &["FLUSHDB"]),
            (&set, &["SWAPDB 0 1"]),
            (&["SELECT 1", "SET KEY v", "SELECT 0"], &["SWAPDB 0 1"]),
            (&set, &["MOVE KEY 1"]),
            (&["SET KEY v PX 1000000"], &["PERSIST KEY"]),
        ] {
            assert!(breaks(&mut other, before, between), "{between:?} after {before:?}, {shards} shards");
        }
        for (before, between) in [
            (&set[..], &["GET KEY", "SET elsewhere 1", "EXISTS KEY", "TTL KEY"][..]),
            (&[], &["FLUSHALL", "SWAPDB 0 1", "DEL KEY"]),
            (&set, &["SELECT 1", "SET KEY v", "FLUSHDB"]),
            (&set, &["SWAPDB 2 3"]),
            (&set, &["SETRANGE elsewhere 0 x", "COPY KEY elsewhere REPLACE"]),
        ] {
            assert!(!breaks(&mut other, before, between), "{between:?} after {before:?}, {shards} shards");
        }
    }
}

/// Watches a new key while it is alive, and waits for its expiry time without accessing it again.
fn watch_until_expired(conn: &mut Conn, key: &str) {
    let ttl_ms = prepare_within_ttl(|ttl_ms| {
        conn.ok("UNWATCH");
        conn.ok(&format!("SET {key} v PX {ttl_ms}"));
        // The control: the same steps do not abort a block while the key lives.
        conn.ok(&format!("WATCH {key}"));
        conn.ok(&format!("EXISTS {key}"));
        let is_aborted = exec(conn, &["PING"]).is_nil();
        conn.ok(&format!("WATCH {key}"));
        let is_alive = conn.ok(&format!("EXISTS {key}")).int() == 1;
        assert!(!(is_alive && is_aborted), "{key} has not changed");
        is_alive.then_some(ttl_ms)
    });
    // The hash tag makes both keys use the same shard's clock.
    conn.ok(&format!("SET {{{key}}}later v PX {}", ttl_ms + 1));
    wait_until("the time has passed", || conn.ok(&format!("EXISTS {{{key}}}later")).int() == 0);
}

#[test]
fn a_watched_key_that_expires_or_is_evicted() {
    for shards in ["1", "4"] {
        let server = node(shards);
        let (mut conn, mut other) = (server.conn(), server.conn());
        other.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for i in 0..4 {
            watch_until_expired(&mut conn, &format!("soon:{i}"));
            assert!(exec(&mut conn, &["PING"]).is_nil(), "soon:{i} with {shards} shards");
            // Gone before it was watched.
            conn.ok(&format!("WATCH soon:{i}"));
            assert!(!exec(&mut conn, &["PING"]).is_nil(), "soon:{i} with {shards} shards");
        }
        other.ok("DEBUG SET-ACTIVE-EXPIRE 1");
        watch_until_expired(&mut conn, "volatile");
        wait_until("it was collected", || other.cmd("DBSIZE").int() == 0);
        assert!(exec(&mut conn, &["PING"]).is_nil());

        other.ok("SET victim v");
        conn.ok("WATCH victim");
        other.ok("CONFIG SET maxmemory-policy allkeys-random");
        other.ok("CONFIG SET maxmemory 1");
        wait_until("it was evicted", || other.cmd("DBSIZE").int() == 0);
        other.ok("CONFIG SET maxmemory 0");
        assert!(exec(&mut conn, &["PING"]).is_nil());
    }
}

/// A write pause keeps an expired key in memory, so it is removed only after WATCH.
#[test]
fn removing_a_key_that_had_expired_before_watch_is_no_change() {
    for shards in ["1", "4"] {
        let server = node(shards);
        let (mut conn, mut other) = (server.conn(), server.conn());
        other.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        let cases: [(&[&str], bool); 5] = [
            (&[], false),
            (&["DEL old"], false),
            (&["FLUSHDB"], false),
            (&["SET old new"], true),
            (&["SET old new", "DEL old"], true),
        ];
        for (commands, is_aborted) in cases {
            other.ok("SET old v PX 20");
            other.ok("CLIENT PAUSE 60000 WRITE");
            wait_until("the key has expired", || other.ok("EXISTS old").int() == 0);
            conn.ok("WATCH old");
            other.ok("CLIENT UNPAUSE");
            commands.iter().for_each(|command| drop(other.ok(command)));
            assert_eq!(exec(&mut conn, &["SET z 1"]).is_nil(), is_aborted, "{commands:?} with {shards} shards");
        }
    }
}

/// UNWATCH, DISCARD, EXEC and disconnecting remove a watch from every shard.
#[test]
fn a_watch_is_forgotten() {
    let server = node("4");
    let (mut conn, mut other) = (server.conn(), server.conn());
    let watched = |conn: &mut Conn| -> usize {
        let info = conn.cmd("INFO shards").text();
        let counts = info
            .lines()
            .filter_map(|line| line.split_once("watched_keys=")?.1.split(',').next()?.parse::<usize>().ok());
        counts.sum()
    };
    for end in ["UNWATCH", "DISCARD", "EXEC", "EXEC NOW", "RESET", "QUIT"] {
        conn.ok("WATCH a b c d e a b");
        assert_eq!(watched(&mut other), 5);
        if end.starts_with(['D', 'E']) {
            conn.ok("MULTI");
        }
        conn.cmd(end);
        wait_until("nothing is watched", || watched(&mut other) == 0);
        if end == "QUIT" {
            conn = server.conn();
        }
        other.ok("MSET a 1 b 2 c 3");
        assert!(!exec(&mut conn, &["PING"]).is_nil(), "{end}");
    }
}

/// Clients that vanish at any moment of a transaction leave no lock behind.
#[test]
fn clients_that_vanish_leave_no_lock() {
    let server = node("4");
    let keys = spread();
    let all = keys.join(" ");
    for round in 0..200 {
        let mut conn = server.conn();
        // The node must count the client before it vanishes.
        conn.ok("PING");
        let mut bytes = Vec::new();
        for line in [
            "WATCH key:1 key:7",
            "MULTI",
            "INCR key:1",
            "INCR key:2",
            if round % 3 == 0 { "DBSIZE" } else { "INCR key:3" },
            &format!("MGET {all}"),
            "EXEC",
            &format!("DEL {all}"),
            "RENAME key:1 key:2",
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            crate::common::conn::encode_into(&mut bytes, &words);
        }
        let _ = conn.send_raw(&bytes[..bytes.len() - round % 60]);
        if round % 2 == 0 {
            conn.reset();
        }
    }
    let mut conn = server.conn();
    wait_until("the other clients are gone", || info_number(&mut conn, "connected_clients") == 1);
    assert_eq!(conn.cmd("FLUSHALL").text(), "OK");
    wait_until("every lock is free", || {
        conn.cmd("FLUSHALL");
        conn.cmd("INFO shards")
            .text()
            .lines()
            .filter(|line| line.starts_with("shard"))
            .all(|line| line.contains("locks=0,"))
    });
    assert_eq!(conn.cmd("DBSIZE").int(), 0);
}

#[test]
fn a_muted_block_is_silent() {
    let server = node("4");
    let mut conn = server.conn();
    for lines in [
        &["SET a 1", "SET b 2", "SET c 3", "SET d 4"][..],
        &["SET {t}a 1", "SET {t}b 2"],
        &["DBSIZE", "SET a 1", "SET b 2"],
    ] {
        let mut bytes = Vec::new();
        for line in
            ["CLIENT REPLY OFF", "MULTI"].iter().chain(lines).chain(&["EXEC", "MGET a b c", "CLIENT REPLY ON", "PING"])
        {
            let words: Vec<&str> = line.split(' ').collect();
            crate::common::conn::encode_into(&mut bytes, &words);
        }
        conn.send_raw(&bytes).expect("sent");
        assert_eq!(conn.read().expect("a reply").text(), "OK");
        assert_eq!(conn.read().expect("a reply").text(), "PONG");
    }
    assert_eq!(ints(&Reply::Array(vec![conn.cmd("EXISTS a b c d")])), [4]);
}

/// Input that follows a block still runs if the block waits for other shards without holding locks.
#[test]
fn commands_pipelined_after_a_block_run() {
    for shards in ["1", "4"] {
        let server = node(shards);
        let mut conn = server.conn();
        conn.send_raw(b"MULTI\r\nCLIENT SETNAME inside\r\nCONFIG GET maxmemory\r\nEXEC\r\nECHO behind\r\n")
            .expect("sent");
        let replies: Vec<Reply> = (0..5).map(|_| conn.read().expect("a reply")).collect();
        assert_eq!((replies[3].items().len(), replies[4].text().as_str()), (2, "behind"));
    }
}

#[test]
fn monitors_see_a_block_before_its_exec() {
    for shards in ["1", "4"] {
        let server = node(shards);
        let (mut monitor, mut conn) = (server.conn(), server.conn());
        monitor.ok("MONITOR");
        // Other shards learn of a monitor shortly after its reply. A thousand commands give them enough time.
        (0..1000).for_each(|i| drop(conn.cmd(&format!("ECHO {i}"))));
        while !monitor.read().expect("a line").text().contains("\"999\"") {}
        for lines in [&["SET a 1", "SET b 2", "SET c 3"][..], &["SET {t}a 1", "GET {t}a"], &["DBSIZE", "SET a 1"]] {
            exec(&mut conn, lines);
            let mut seen = Vec::new();
            while seen.last().is_none_or(|line: &String| !line.contains("EXEC")) {
                let line = monitor.read().expect("a line").text();
                seen.push(line.split_once("] ").expect("a source").1.replace('"', ""));
            }
            let expected: Vec<&str> = ["MULTI"].iter().chain(lines).chain(&["EXEC"]).copied().collect();
            assert_eq!(seen, expected, "{shards} shards");
        }
    }
}

/// While a block waits for other shards, other transactions run on its shard. Each tracks its own changes.
#[test]
fn waiting_blocks_interleave_with_other_transactions() {
    let mut server = node("4");
    std::thread::scope(|scope| {
        for n in 0..8 {
            let server = &server;
            scope.spawn(move || {
                let mut conn = server.conn();
                for round in 0..200 {
                    let (a, b) = (format!("a:{}", (n + round) % 50), format!("b:{}", (n * round) % 50));
                    if n % 2 == 0 {
                        let replies = exec(&mut conn, &[&format!("INCR {a}"), "CLIENT LIST", &format!("INCR {b}")]);
                        assert_eq!(replies.items().len(), 3);
                    } else {
                        assert_eq!(conn.cmd(&format!("MSET {a}:x 1 {b}:x 2")), Reply::Simple(b"OK".to_vec()));
                    }
                }
            });
        }
    });
    server.assert_healthy();
    let mut conn = server.conn();
    let sum: i64 = ["a", "b"]
        .iter()
        .flat_map(|name| (0..50).map(move |n| format!("{name}:{n}")))
        .map(|key| conn.cmd(&format!("INCRBY {key} 0")).int())
        .sum();
    assert_eq!(sum, 4 * 200 * 2);
}

/// An expired key counts as missing in both databases of a SWAPDB.
#[test]
fn expired_keys_that_are_exchanged_do_not_count_as_changes() {
    for shards in ["1", "2"] {
        let server = node(shards);
        let mut conn = server.conn();
        conn.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for databases in [&["0"][..], &["1"], &["0", "1"]] {
            conn.ok("FLUSHALL");
            for database in databases {
                conn.ok(&format!("SELECT {database}"));
                conn.ok("SET x v PX 1");
            }
            conn.ok("SET later v PX 2");
            wait_until("they have expired", || conn.cmd("GET later").is_nil());
            conn.ok("SELECT 1");
            conn.ok("WATCH x");
            conn.ok("SWAPDB 0 1");
            assert_eq!(exec(&mut conn, &["PING"]).items().len(), 1, "{databases:?}");
        }
        // A key that was alive when WATCH ran counts as changed.
        watch_until_expired(&mut conn, "x");
        conn.ok("SWAPDB 0 1");
        assert!(exec(&mut conn, &["PING"]).is_nil());
    }
}

#[test]
fn multi_and_watch_are_refused_inside_a_block_which_still_runs() {
    let server = node("2");
    let mut conn = server.conn();
    conn.ok("MULTI");
    conn.ok("INCR a");
    assert_eq!(conn.cmd("MULTI").text(), "ERR MULTI calls can not be nested");
    assert_eq!(conn.cmd("WATCH a").text(), "ERR WATCH inside MULTI is not allowed");
    server.conn().ok("SET a 5");
    assert_eq!(conn.cmd("EXEC").items()[0].int(), 6);
}
