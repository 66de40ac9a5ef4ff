//! What the clients of a primary see when it hands over, stops, or loses its majority.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use basalt::shard::limits::FORWARDING_GRACE_MS;

use super::{assert_refused, make_primary, on_primary, start};
use crate::common::conn::encode;
use crate::common::{Conn, Reply, wait_until};
use crate::group::support::{DURABLE, Group};

/// Connects to the primary, and runs commands that are separated by semicolons.
fn session(group: &Group, lines: &str) -> Conn {
    let mut conn = group[group.primary()].conn();
    for line in lines.split("; ") {
        conn.ok(line);
    }
    conn
}

/// Moves the role to the next member. Returns the old primary and the new one.
fn hand_over(group: &Group) -> (usize, usize) {
    let old = group.settle();
    let new = (old + 1) % 3;
    make_primary(group, new);
    (old, new)
}

/// Asserts that the connection ends without a reply to the command.
fn assert_closes(mut conn: Conn, line: &str) {
    conn.send_raw(format!("{line}\r\n").as_bytes()).unwrap();
    assert_eq!(conn.read_to_end().unwrap(), b"", "{line}");
}

fn texts(reply: Reply) -> Vec<String> {
    reply.items().iter().map(Reply::text_or_nil).collect()
}

#[test]
fn busy_clients_get_every_reply_through_hand_overs() {
    let group = start(&[("shards", "3"), ("shards-balance", "no")]);
    for round in 0..3 {
        let is_over = &AtomicBool::new(false);
        thread::scope(|scope| {
            for client in 0..6 {
                let mut conn = session(&group, "SELECT 2");
                scope.spawn(move || {
                    let key = format!("{round}:{client}");
                    let batch =
                        format!("INCR {key}\r\nECHO x\r\nMULTI\r\nCOPY {key} {key}b REPLACE\r\nEXEC\r\nGET {key}b\r\n");
                    for count in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                        if client == 0 {
                            assert!(conn.cmd("GET missing").is_nil());
                            continue;
                        }
                        conn.send_raw(batch.as_bytes()).unwrap();
                        let replies = [(); 6].map(|()| conn.read().unwrap());
                        assert_eq!((replies[0].int(), replies[5].text()), (count, count.to_string()), "{replies:?}");
                    }
                });
            }
            hand_over(&group);
            is_over.store(true, Ordering::Relaxed);
        });
    }
}

#[test]
fn a_session_continues_on_the_successor_and_is_closed_when_idle() {
    let group = start(&[]);
    let mut plain = session(&group, "HELLO 3; SELECT 1; HSET hash a 1; EVAL return(7) 0");
    let sha = plain.ok("EVAL return(redis.sha1hex(ARGV[1])) 0 return(7)").text();
    let mut queued = session(&group, "MULTI; SET queued a");
    let mut watcher = session(&group, "WATCH watched");
    let mut idle = session(&group, "PING");
    let (old, _) = hand_over(&group);
    let mut reader = group[old].conn();
    assert!(reader.ok("GET watched").is_nil());
    reader.ok("FUNCTION LIST");

    assert_eq!(plain.ok("HGETALL hash").get("a").unwrap().text(), "1");
    assert_eq!(plain.ok(&format!("EVALSHA {sha} 0")).int(), 7);
    assert_eq!(plain.ok("ROLE").items()[0].text(), "slave");
    assert!(plain.ok("WAIT 1 0").int() >= 1);
    plain.send_raw(b"CLIENT REPLY SKIP\r\nINCR muted\r\n").unwrap();
    assert_eq!(plain.ok("INCR muted").int(), 2);
    queued.ok("GET queued");
    queued.ok("SELECT 3");
    assert_eq!(texts(queued.ok("EXEC")), ["OK", "a", "OK"]);
    plain.ok("SELECT 3");
    for conn in [&mut plain, &mut queued] {
        assert!(conn.ok("CLIENT INFO").text().contains(" db=3 "));
    }
    for is_broken in [true, false] {
        for line in ["WATCH watched", "MULTI", "INCR watched"] {
            watcher.ok(line);
        }
        assert_eq!(watcher.ok("EXEC").is_nil(), is_broken);
    }
    // A client that dials the old address again, and ends its input before the reply.
    let mut late = group[old].conn();
    late.send(&["INCR", "watched"]).unwrap();
    late.finish_writing();
    assert_eq!(late.read_to_end().unwrap(), b":2\r\n");

    assert_eq!(reader.ok("GET watched").text(), "2");
    assert_closes(queued, "SCAN 17");
    assert_closes(watcher, "CONFIG SET maxmemory 1gb");

    assert!(plain.closed() && idle.closed());
    assert_eq!(reader.ok("GET watched").text(), "2");
    assert_refused(&group[old], "INCR watched", "READONLY");
}

#[test]
fn a_forwarded_client_neither_reads_nor_saves_the_old_primarys_data() {
    let group = start(&[]);
    let lines = ["DEBUG DIGEST-VALUE count", "SAVE", "BGSAVE", "BGREWRITEAOF", "SYNC"];
    let writers = lines.map(|line| (line, session(&group, "PING")));
    let [pooled, mut operator] = [(); 2].map(|()| session(&group, "INCR earlier"));
    let (old, _) = hand_over(&group);
    for (count, (line, mut writer)) in (1..).zip(writers) {
        assert_eq!(writer.ok("INCR count").int(), count);
        // This ends the link to the successor.
        writer.ok("HELLO 2");
        assert_closes(writer, line);
    }
    assert_closes(pooled, "DEBUG DIGEST-VALUE count");
    for line in ["WAIT 1 0", "MULTI", "DBSIZE", "EXEC", "SAVE"] {
        operator.ok(line);
    }
    group[old].conn().ok("DEBUG DIGEST");
}

#[test]
fn a_block_runs_on_the_old_primary_only_if_each_of_its_commands_would() {
    let group = start(&[]);
    let lines = ["CONFIG SET maxmemory-samples 9", "DEBUG DIGEST"];
    let queued = lines.map(|line| session(&group, &format!("MULTI; {line}")));
    let mut local = session(&group, "MULTI; INFO replication; LASTSAVE");
    let late = [(); 100].map(|()| session(&group, "MULTI; CONFIG SET maxmemory-samples 9"));
    let (old, _) = hand_over(&group);
    for conn in queued {
        assert_closes(conn, "EXEC");
    }
    assert!(local.ok("EXEC").items()[0].text().contains("role:slave"));

    // Idle clients are closed when the grace period begins. Some blocks end between its deadline and their close.
    assert!(local.closed());
    let pause = Duration::from_millis(2 * FORWARDING_GRACE_MS / late.len() as u64);
    for conn in late {
        assert_closes(conn, "EXEC");
        thread::sleep(pause);
    }
    assert_eq!(texts(group[old].conn().ok("CONFIG GET maxmemory-samples"))[1], "5");
}

#[test]
fn the_old_primary_caches_a_forwarded_script_only_if_it_compiles() {
    let group = start(&[]);
    let mut conn = session(&group, "SET key 1");
    let shas =
        ["return(7)", "return(("].map(|body| conn.ok(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {body}")).text());
    let (old, _) = hand_over(&group);
    assert_eq!(conn.ok("EVAL return(7) 0").int(), 7);
    conn.send(&["EVAL", "return((", "0"]).unwrap();
    conn.read().unwrap();
    make_primary(&group, old);
    let known = group[old].conn().ok(&format!("SCRIPT EXISTS {}", shas.join(" ")));
    assert_eq!(known.items().iter().map(Reply::int).collect::<Vec<_>>(), [1, 0]);
}

/// StackExchange.Redis releases a lock in this way, and does not try again after a conflict.
#[test]
fn a_hand_over_waits_for_an_open_watch() {
    let group = start(&[]);
    // A slow machine may need another attempt, because the wait is limited.
    wait_until("the block runs", || {
        let old = group.settle();
        let mut conn = session(&group, "SET lock owner; WATCH lock; GET lock");
        group[old].conn().ok("FAILOVER");
        thread::sleep(Duration::from_millis(100));
        conn.send_raw(b"MULTI\r\nDEL lock\r\nEXEC\r\n").unwrap();
        let reply = (0..3).map(|_| conn.read()).last().unwrap();
        group.primary_among(&group.others(old));
        reply.is_ok_and(|reply| !reply.is_nil())
    });
}

#[test]
fn a_hand_over_does_not_wait_for_an_idle_watch() {
    let group = start(&[]);
    wait_until("a hand-over with a short timeout succeeds", || {
        let old = group.settle();
        let _watcher = session(&group, "WATCH key");
        thread::sleep(Duration::from_millis(100));
        group[old].conn().cmd("FAILOVER TIMEOUT 150");
        thread::sleep(Duration::from_millis(500));
        group.settle() != old
    });
}

/// StackExchange.Redis keeps a connection to each member, and asks for its role only once a minute, or after a close.
#[test]
fn a_promoted_member_closes_the_clients_that_take_it_for_a_replica() {
    let mut group = start(&[]);
    let old = group.settle();
    let connect = |member: usize| {
        ["INFO", "ROLE", "HELLO 3", "GET key"].map(|line| {
            let mut conn = group[member].conn();
            conn.ok(line);
            conn
        })
    };
    let mut conns: Vec<_> = group.others(old).into_iter().map(|member| (member, connect(member))).collect();
    group[old].kill();
    let new = group.primary_among(&group.others(old));
    conns.sort_by_key(|(member, _)| *member != new);
    let [(_, on_new), (_, on_other)] = &mut conns[..] else { unreachable!() };
    assert!(on_new[..3].iter_mut().all(Conn::closed));
    on_new[3..].iter_mut().chain(on_other).for_each(|conn| _ = conn.ok("PING"));
}

/// On `+switch-master`, go-redis closes its connections and repeats their unanswered commands on the new primary.
#[test]
fn a_held_command_is_dropped_when_its_client_leaves() {
    let group = start(&[]);
    // A command that comes too late to be held is answered, and the next hand-over gives another chance.
    wait_until("a held command is dropped", || {
        let old = group.settle();
        let [mut leaving, mut staying] = [(); 2].map(|()| session(&group, "DEL count"));
        group[old].conn().ok("FAILOVER");
        group.wait_for_field(old, "role", "slave");
        group.primary_among(&group.others(old));
        leaving.send(&["INCR", "count"]).unwrap();
        leaving.finish_writing();
        let is_dropped = leaving.read_to_end().unwrap().is_empty();
        assert_eq!(staying.ok("INCR count").int(), if is_dropped { 1 } else { 2 });
        is_dropped
    });
}

#[test]
fn blocked_commands_continue_on_the_successor() {
    let group = start(&[]);
    let lines = ["BLPOP list 0", "BLMPOP 100 1 other LEFT", "XREAD BLOCK 100000 STREAMS stream $", "BLPOP left 0"];
    let [mut list, mut other, mut stream, leaving] = lines.map(|line| {
        let mut conn = session(&group, "PING");
        conn.send(&Vec::from_iter(line.split(' '))).unwrap();
        conn
    });
    group.wait_for_field(group.primary(), "blocked_clients", "4");
    hand_over(&group);
    let (_, new) = hand_over(&group);
    group.wait_for_field(new, "blocked_clients", "4");
    drop(leaving);
    group.wait_for_field(new, "blocked_clients", "3");
    session(&group, "RPUSH list a; RPUSH other b; XADD stream * f v");
    assert_eq!(texts(list.read().unwrap()), ["list", "a"]);
    assert_eq!(other.read().unwrap().items()[0].text(), "other");
    assert_eq!(stream.read().unwrap().items().len(), 1);
}

#[test]
fn a_wait_continues_on_the_successor_with_the_time_that_it_has_left() {
    const TIMEOUT_MS: u64 = 1_000_000;
    let group = start(&[]);
    let old = group.settle();
    let new = (old + 1) % 3;
    let _waiting = ["WAIT 3", "WAITAOF 0 3"].map(|line| {
        let mut conn = session(&group, "SET key 1");
        conn.send_raw(format!("{line} {TIMEOUT_MS}\r\n").as_bytes()).unwrap();
        conn
    });
    group.wait_for_field(old, "blocked_clients", "2");
    let mut monitor = group[new].conn();
    monitor.ok("MONITOR");
    thread::sleep(Duration::from_millis(100));
    make_primary(&group, new);
    let lines = std::iter::repeat_with(|| monitor.read().unwrap().text());
    for line in lines.filter(|line| line.contains("\"WAIT")).take(2) {
        let left_ms: u64 = line.rsplit('"').nth(1).unwrap().parse().unwrap();
        assert!((1..TIMEOUT_MS).contains(&left_ms), "{line}");
    }
}

#[test]
fn a_forwarded_client_may_write_a_whole_pipeline_before_it_reads() {
    let group = start(&[]);
    let mut conn = session(&group, "SETRANGE large 299999 x");
    hand_over(&group);
    let pair = [encode(&["GET", "large"]), encode(&["SET", "other", &"x".repeat(100_000)])].concat();
    conn.send_raw(&pair.repeat(100)).unwrap();
    for _ in 0..100 {
        assert_eq!(conn.read().unwrap().bytes().len(), 300_000);
        assert_eq!(conn.read().unwrap().text(), "OK");
    }
}

#[test]
fn a_forwarded_client_gains_no_right() {
    let group = start(&[]);
    for member in group.current() {
        let keys = if member == group.primary() { "~own:*" } else { "~*" };
        group[member].conn().ok("ACL SETUSER app on >pw ~own:* +@all -@admin");
        group[member].conn().ok(&format!("ACL SETUSER differing on >pw {keys} +@all"));
    }
    let mut app = session(&group, "AUTH app pw");
    let mut differing = session(&group, "AUTH differing pw");
    let (_, new) = hand_over(&group);
    app.ok("SET own:1 1");
    for line in ["SET foreign 1", "EVAL return(redis.call(ARGV[1],ARGV[2])) 0 INCR foreign", "CONFIG GET dir"] {
        assert!(app.cmd(line).is_error(), "{line}");
    }
    assert!(on_primary(&group, "CLIENT LIST").text().contains(&format!(" addr={} ", app.local_address())));
    differing.send_raw(b"SET own:2 1\r\nSET foreign 1\r\n").unwrap();
    assert!(differing.closed());
    app.ok("AUTH differing pw");
    app.send_raw(b"SET foreign 1\r\n").unwrap();
    assert!(app.closed());
    assert_eq!(on_primary(&group, "DBSIZE").int(), 1);
    assert_refused(&group[new], "REPLCONF group-session g 127.0.0.1:1 app 00 0 2 touch 1", "NOPERM");
}

#[test]
fn a_broadcast_cache_keeps_no_forwarded_read_and_is_emptied_before_the_close() {
    let group = start(&[]);
    let mut cache = session(&group, "HELLO 3; CLIENT TRACKING ON BCAST");
    hand_over(&group);
    cache.send(&["GET", "key"]).unwrap();
    let flush = ">2\r\n$10\r\ninvalidate\r\n_\r\n";
    let expected = format!("{flush}_\r\n{flush}{flush}");
    assert_eq!(String::from_utf8(cache.read_to_end().unwrap()).unwrap(), expected);
}

#[test]
fn a_forwarded_client_is_closed_when_the_successor_freezes() {
    let mut group = start(&[]);
    let mut conn = session(&group, "PING");
    let (_, new) = hand_over(&group);
    conn.ok("SET key 1");
    group[new].pause();
    conn.send(&["GET", "key"]).unwrap();
    assert!(conn.closed());
    group[new].resume();
}

#[test]
fn the_successor_ends_the_sessions_of_a_frozen_member() {
    let mut group = start(&[]);
    let mut worker = session(&group, "PING");
    let (old, new) = hand_over(&group);
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    group.wait_for_field(new, "blocked_clients", "1");
    group[old].pause();
    group.wait_for_field(new, "blocked_clients", "0");
    group[old].resume();
    assert!(worker.closed());
}

#[test]
fn a_stopping_primary_forwards_before_it_exits() {
    let mut group = start(&[]);
    let old = group.primary();
    let mut conn = session(&group, "PING");
    group[old].server().signal(libc::SIGTERM);
    let new = group.primary_among(&group.others(old));
    conn.ok("SET key 1");
    assert!(conn.closed() && group[old].wait_for_end().success());
    assert_eq!(group[new].conn().ok("GET key").text(), "1");
}

#[test]
fn a_primary_without_a_majority_neither_attracts_nor_keeps_clients() {
    let mut group = start(&[("shards", "1")]);
    let old = group.primary();
    let mut earlier = session(&group, "PING");
    group.others(old).into_iter().for_each(|member| group[member].kill());
    group.wait_for_field(old, "role", "slave");
    assert!(earlier.closed());
    let [mut monitor, mut writer] = [(); 2].map(|()| group[old].conn());
    assert!(writer.cmd("SET key 1").text().starts_with("NOQUORUM"));
    assert!(writer.closed());
    assert_eq!(monitor.ok("ROLE").items()[0].text(), "slave");
    assert_eq!(monitor.ok("HELLO 3").get("role").unwrap().text(), "replica");
}

#[test]
fn a_writer_that_connected_in_an_outage_does_not_stay_on_a_replica() {
    let mut group = start(&DURABLE);
    super::kill_all(&mut group);
    group[0].configure("replica-priority", "0");
    group[0].start();
    let [mut reader, mut writer, mut subscriber] = [(); 3].map(|()| group[0].conn());
    subscriber.ok("SUBSCRIBE news");
    assert!(subscriber.closed());
    group.others(0).into_iter().for_each(|member| group[member].start());
    group.primary_among(&[1, 2]);
    group.settle();
    // It may have been elected for its data. Then it forwards for a while, and closes all its earlier clients.
    let has_led = group[0].log().contains("This primary resigns");
    writer.send(&["SET", "key", "1"]).unwrap();
    assert!(writer.read_to_end().unwrap().starts_with(if has_led { b"+OK" } else { b"-READONLY" }));
    assert!(has_led || reader.ok("GET key").is_nil());
}
