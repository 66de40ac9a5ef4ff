//! Black-box tests of the blocking list commands and WAIT.

use crate::common::conn::{Conn, Reply, encode, encode_into};
use crate::common::{Launch, Rng, Server, free_port, info_number, line_field, seed, shard_of, wait_until};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SHARDS: usize = 4;

fn server(shards: usize) -> Server {
    Server::basalt(&["--shards", &shards.to_string(), "--enable-debug-command", "yes"])
}

/// A key on each shard.
fn keys() -> Vec<String> {
    let on = |shard: usize| (0..).map(|n| format!("key:{n}")).find(|key| shard_of(key.as_bytes(), SHARDS) == shard);
    (0..SHARDS).map(|shard| on(shard).unwrap()).collect()
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn popped(key: &str, value: &str) -> Reply {
    Reply::Array(vec![bulk(key), bulk(value)])
}

fn error(text: &str) -> Reply {
    Reply::Error(text.as_bytes().to_vec())
}

/// Sends a blocking command, and returns once the client is blocked.
fn block(conn: &mut Conn, admin: &mut Conn, line: &str) {
    let before = info_number(admin, "blocked_clients");
    conn.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    wait_until("the client is blocked", || info_number(admin, "blocked_clients") == before + 1);
}

/// Waits until no shard has any blocked-client state left.
fn wait_until_none_blocked(admin: &mut Conn) {
    for field in ["blocked_clients", "total_blocking_keys", "clients_in_timeout_table"] {
        wait_until(field, || info_number(admin, field) == 0);
    }
}

/// A client blocks on very many keys, and a block over two shards makes all of them ready. A quadratic implementation
/// would take minutes.
#[test]
fn very_many_keys() {
    const COUNT: usize = 50_000;
    let server = server(2);
    let (mut admin, mut waiting, mut conn) = (server.conn(), server.conn(), server.conn());
    let names: Vec<String> = (0..COUNT).map(|n| format!("{{k}}{n}")).collect();
    let away = (0..).map(|n| format!("away:{n}")).find(|key| shard_of(key.as_bytes(), 2) != shard_of(b"k", 2)).unwrap();
    let wait: Vec<&str> = ["BLPOP"].into_iter().chain(names.iter().map(String::as_str)).chain(["0"]).collect();
    waiting.send(&wait).unwrap();
    wait_until("the client is blocked", || info_number(&mut admin, "blocked_clients") == 1);
    let mut block = encode(&["MULTI"]);
    names.iter().for_each(|name| encode_into(&mut block, &["RPUSH", name, "v"]));
    encode_into(&mut block, &["SET", &away, "v"]);
    conn.send_raw(&block).unwrap();
    (0..COUNT + 2).for_each(|_| assert!(!conn.read().unwrap().is_error()));
    assert_eq!(conn.cmd("EXEC").items().len(), COUNT + 1);
    assert_eq!(waiting.read().unwrap(), popped(&names[0], "v"));
    assert_eq!(admin.cmd(&format!("LLEN {}", names[COUNT - 1])), Reply::Int(1));
    wait_until_none_blocked(&mut admin);
}

#[test]
fn takes_at_once_or_waits() {
    for shards in [1, 2, SHARDS] {
        let server = server(shards);
        let (mut admin, keys) = (server.conn(), keys());
        for key in &keys {
            // Connections are spread over the shards, so these cover both local and remote keys.
            for _ in 0..shards {
                let mut conn = server.conn();
                admin.ok(&format!("RPUSH {key} there"));
                assert_eq!(conn.cmd(&format!("BLPOP {key} 0")), popped(key, "there"));
                assert_eq!(admin.cmd(&format!("EXISTS {key}")), Reply::Int(0));
                block(&mut conn, &mut admin, &format!("BLPOP none {key} 0"));
                wait_until("both owners know", || info_number(&mut admin, "total_blocking_keys") == 2);
                admin.ok(&format!("RPUSH {key} 12345"));
                assert_eq!(conn.read().unwrap(), popped(key, "12345"));
                assert_eq!(admin.cmd(&format!("EXISTS {key}")), Reply::Int(0));
                assert_eq!(conn.cmd("PING"), Reply::Simple(b"PONG".to_vec()), "the client is still served");
            }
        }
        wait_until_none_blocked(&mut admin);
    }
}

#[test]
fn first_come_first_served() {
    let server = server(SHARDS);
    let mut admin = server.conn();
    for key in keys() {
        let mut waiters: Vec<Conn> = (0..12).map(|_| server.conn()).collect();
        for conn in &mut waiters {
            block(conn, &mut admin, &format!("BLPOP {key} 0"));
        }
        // Two clients disconnect, one with a reset. The others move up in the queue.
        drop(waiters.remove(1));
        waiters.remove(3).reset();
        wait_until("both are gone", || info_number(&mut admin, "blocked_clients") == 10);
        for (n, conn) in waiters.iter_mut().enumerate() {
            let value = format!("v{n}");
            let lines = match n % 3 {
                0 => vec![format!("RPUSH {key} {value}")],
                1 => vec![format!("RPUSH other:{n} {value}"), format!("RENAME other:{n} {key}")],
                _ => vec!["MULTI".into(), format!("RPUSH {key} first"), format!("LSET {key} 0 {value}"), "EXEC".into()],
            };
            lines.iter().for_each(|line| drop(admin.ok(line)));
            assert_eq!(conn.read().unwrap(), popped(&key, &value));
        }
    }
    wait_until_none_blocked(&mut admin);
}

/// If a block fills several keys, a client that waits on more than one gets the first that is still non-empty.
#[test]
fn keys_filled_together_are_taken_one_after_the_other() {
    let server = server(1);
    let mut admin = server.conn();
    let mut waiters: Vec<Conn> = (0..3).map(|_| server.conn()).collect();
    for (conn, count) in waiters.iter_mut().zip([1, 10, 10]) {
        block(conn, &mut admin, &format!("BLMPOP 0 2 a b LEFT COUNT {count}"));
    }
    for line in ["MULTI", "RPUSH a 1 2 3", "RPUSH b 4 5", "EXEC"] {
        admin.ok(line);
    }
    for (conn, (key, taken)) in
        waiters.iter_mut().zip([("a", &["1"][..]), ("a", &["2", "3"][..]), ("b", &["4", "5"][..])])
    {
        let taken = taken.iter().map(|value| bulk(value)).collect();
        assert_eq!(conn.read().unwrap(), Reply::Array(vec![bulk(key), Reply::Array(taken)]));
    }
    wait_until_none_blocked(&mut admin);
}

#[test]
fn a_value_handed_to_a_waiter_is_never_visible() {
    let server = server(SHARDS);
    let mut admin = server.conn();
    for key in keys() {
        for round in 0..40 {
            let mut waiter = server.conn();
            block(&mut waiter, &mut admin, &format!("BLPOP {key} 0"));
            let mut writer = server.conn();
            let write = if round % 2 == 0 {
                format!("RPUSH {key} v\r\n")
            } else {
                format!("MULTI\r\nRPUSH {key} v\r\nSET elsewhere:{round} x\r\nEXEC\r\n")
            };
            writer.send_raw(format!("{write}LPOP {key}\r\nRPUSHX {key} w\r\nDEL {key}\r\n").as_bytes()).unwrap();
            (0..if round % 2 == 0 { 1 } else { 4 }).for_each(|_| assert!(!writer.read().unwrap().is_error()));
            assert_eq!(writer.read().unwrap(), Reply::NilBulk, "LPOP, round {round}");
            assert_eq!(writer.read().unwrap(), Reply::Int(0), "RPUSHX, round {round}");
            assert_eq!(writer.read().unwrap(), Reply::Int(0), "DEL, round {round}");
            assert_eq!(waiter.read().unwrap(), popped(&key, "v"));
        }
    }
}

#[test]
fn one_key_is_enough() {
    let server = server(SHARDS);
    let (mut admin, keys) = (server.conn(), keys());
    let mut conn = server.conn();
    for _ in 0..50 {
        block(&mut conn, &mut admin, &format!("BLPOP {} 0", keys.join(" ")));
        admin.ok("MULTI");
        keys.iter().for_each(|key| drop(admin.ok(&format!("RPUSH {key} of-{key}"))));
        admin.ok("EXEC");
        let taken = conn.read().unwrap().items();
        let (key, value) = (taken[0].text(), taken[1].text());
        assert_eq!(value, format!("of-{key}"));
        wait_until_none_blocked(&mut admin);
        assert_eq!(admin.cmd(&format!("DEL {}", keys.join(" "))), Reply::Int(SHARDS as i64 - 1), "the others are left");
    }
}

#[test]
fn ways_to_become_ready() {
    let server = server(SHARDS);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    for key in keys() {
        let mut wake = |commands: &[String], value: &str| {
            block(&mut conn, &mut admin, &format!("BLPOP {key} 0"));
            commands.iter().for_each(|line| assert!(!admin.cmd(line).is_error(), "{line}"));
            assert_eq!(conn.read().unwrap(), popped(&key, value), "{commands:?}");
        };
        wake(&["RPUSH from renamed".into(), format!("RENAME from {key}")], "renamed");
        wake(&["RPUSH from copied".into(), format!("COPY from {key}")], "copied");
        wake(&[format!("SORT from BY nosort STORE {key}")], "copied");
        wake(&[format!("LMOVE from {key} LEFT LEFT")], "copied");
        wake(&["SELECT 1".into(), format!("RPUSH {key} moved"), format!("MOVE {key} 0"), "SELECT 0".into()], "moved");
        wake(&["SELECT 1".into(), format!("RPUSH {key} swapped"), "SWAPDB 0 1".into(), "SELECT 0".into()], "swapped");
        let block =
            ["MULTI".into(), format!("RPUSH {key} x"), "FLUSHALL".into(), format!("RPUSH {key} y"), "EXEC".into()];
        wake(&block, "y");
        admin.ok("FLUSHALL");
    }
    wait_until_none_blocked(&mut admin);
}

#[test]
fn unrelated_changes_do_not_unblock() {
    let server = server(SHARDS);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    for key in keys() {
        block(&mut conn, &mut admin, &format!("BLPOP {key} 0"));
        admin.ok("MULTI");
        admin.cmd(&format!("RPUSH {key} gone"));
        admin.cmd(&format!("DEL {key}"));
        admin.cmd("EXEC");
        admin.ok("SELECT 1");
        admin.ok(&format!("RPUSH {key} elsewhere"));
        admin.ok("SELECT 0");
        admin.ok("FLUSHALL");
        assert_eq!(info_number(&mut admin, "blocked_clients"), 1);
        admin.ok(&format!("SET {key} text"));
        admin.ok(&format!("DEL {key}"));
        admin.ok(&format!("RPUSH {key} at-last"));
        assert_eq!(conn.read().unwrap(), popped(&key, "at-last"));
    }
}

#[test]
fn giving_up() {
    let server = server(SHARDS);
    let (mut admin, all) = (server.conn(), keys().join(" "));
    for _ in 0..SHARDS {
        let mut conn = server.conn();
        let id = conn.cmd("CLIENT ID").int();
        assert_eq!(conn.cmd(&format!("BLPOP {all} 0.01")), Reply::NilArray);
        assert_eq!(admin.cmd(&format!("CLIENT UNBLOCK {id}")), Reply::Int(0), "it does not wait");
        block(&mut conn, &mut admin, &format!("BLPOP {all} 1000"));
        assert_eq!(info_number(&mut admin, "clients_in_timeout_table"), 1);
        let list = admin.cmd("CLIENT LIST").text();
        let line = list.lines().find(|line| line_field(line, "id") == Some(&id.to_string())).unwrap();
        assert_eq!((line_field(line, "flags"), line_field(line, "cmd")), (Some("b"), Some("blpop")));
        assert_eq!(admin.cmd(&format!("CLIENT UNBLOCK {id}")), Reply::Int(1));
        assert_eq!(conn.read().unwrap(), Reply::NilArray);
        block(&mut conn, &mut admin, &format!("BLPOP {all} 0"));
        assert_eq!(admin.cmd(&format!("CLIENT UNBLOCK {id} ERROR")), Reply::Int(1));
        assert_eq!(conn.read().unwrap(), error("UNBLOCKED client unblocked via CLIENT UNBLOCK"));
        block(&mut conn, &mut admin, &format!("BLPOP {all} 0"));
        assert_eq!(admin.cmd(&format!("CLIENT KILL ID {id}")), Reply::Int(1));
        assert!(conn.closed());
        wait_until_none_blocked(&mut admin);
        let mut conn = server.conn();
        block(&mut conn, &mut admin, &format!("BLPOP {all} 0"));
        conn.finish_writing();
        wait_until_none_blocked(&mut admin);
    }
    assert_eq!(admin.cmd("CLIENT UNBLOCK 99999"), Reply::Int(0));
    assert_eq!(admin.cmd("CLIENT UNBLOCK x"), error("ERR value is not an integer or out of range"));
}

#[test]
fn pipelined_commands_wait_for_a_blocked_command() {
    let server = server(SHARDS);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    for key in keys() {
        conn.send_raw(format!("SET before {key}\r\nBLPOP {key} 0\r\nGET before\r\nSET behind {key}\r\n").as_bytes())
            .unwrap();
        assert_eq!(conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
        wait_until("it is blocked", || info_number(&mut admin, "blocked_clients") == 1);
        assert_ne!(admin.cmd("GET behind"), bulk(&key));
        admin.ok(&format!("RPUSH {key} v"));
        assert_eq!(conn.read().unwrap(), popped(&key, "v"));
        assert_eq!(conn.read().unwrap(), bulk(&key));
        assert_eq!(conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
    }
}

#[test]
fn no_reply_is_wanted() {
    let server = server(SHARDS);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    for key in keys() {
        conn.send_raw(b"CLIENT REPLY SKIP\r\n").unwrap();
        block(&mut conn, &mut admin, &format!("BLPOP {key} 0"));
        admin.ok(&format!("RPUSH {key} v"));
        assert_eq!(conn.cmd("PING"), Reply::Simple(b"PONG".to_vec()));
        assert_eq!(admin.cmd(&format!("EXISTS {key}")), Reply::Int(0));
        conn.send_raw(b"CLIENT REPLY OFF\r\nBLPOP a 0.01\r\nWAIT 1 1\r\nCLIENT REPLY ON\r\n").unwrap();
        assert_eq!(conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
    }
}

#[test]
fn commands_do_not_block_inside_multi() {
    let server = server(SHARDS);
    let mut conn = server.conn();
    for key in keys() {
        conn.ok("MULTI");
        for line in [&format!("BLPOP {key} 0"), &format!("RPUSH {key} v"), &format!("BLPOP {key} 0")] {
            assert_eq!(conn.cmd(line), Reply::Simple(b"QUEUED".to_vec()));
        }
        conn.cmd("WAIT 1 0");
        let replies = vec![Reply::NilArray, Reply::Int(1), popped(&key, "v"), Reply::Int(0)];
        assert_eq!(conn.cmd("EXEC"), Reply::Array(replies));
    }
}

#[test]
fn no_waiter_is_served_while_clients_are_paused() {
    let server = server(SHARDS);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    for key in keys() {
        block(&mut conn, &mut admin, &format!("BLPOP {key} 0"));
        admin.ok("MULTI");
        admin.cmd("CLIENT PAUSE 1000000 WRITE");
        admin.cmd(&format!("RPUSH {key} v"));
        assert_eq!(admin.cmd("EXEC").items().len(), 2);
        assert_eq!(admin.cmd(&format!("LINDEX {key} 0")), bulk("v"));
        assert_eq!(info_number(&mut admin, "blocked_clients"), 1);
        admin.ok("CLIENT UNPAUSE");
        assert_eq!(conn.read().unwrap(), popped(&key, "v"));
        assert_eq!(admin.cmd(&format!("EXISTS {key}")), Reply::Int(0));
    }
}

#[test]
fn refused() {
    let server = server(SHARDS);
    let mut conn = server.conn();
    for (line, text) in [
        ("BLPOP a x", "ERR timeout is not a float or out of range"),
        ("BLPOP a -1", "ERR timeout is negative"),
        ("BLPOP a 1e300", "ERR timeout is out of range"),
        ("BLPOP a", "ERR wrong number of arguments for 'blpop' command"),
        ("WAIT a 0", "ERR value is not an integer or out of range"),
        ("WAIT 0 a", "ERR timeout is not an integer or out of range"),
        ("WAIT 0 -1", "ERR timeout is negative"),
        ("WAIT 1 9223372036854775807", "ERR timeout is out of range"),
    ] {
        assert_eq!(conn.cmd(line), error(text), "{line}");
    }
    let closed = Server::basalt(&["--shards", "2"]);
    let mut conn = closed.conn();
    assert!(conn.cmd("DEBUG JMAP").text().starts_with("ERR DEBUG command not allowed."));
}

#[test]
fn wait_for_replicas_that_are_not_there() {
    let server = server(2);
    let (mut admin, mut conn) = (server.conn(), server.conn());
    assert_eq!(conn.cmd("WAIT 0 0"), Reply::Int(0));
    assert_eq!(conn.cmd("WAIT -1 100000"), Reply::Int(0));
    assert_eq!(conn.cmd("WAIT 1 10"), Reply::Int(0));
    let id = conn.cmd("CLIENT ID").int();
    block(&mut conn, &mut admin, "WAIT 1 0");
    assert_eq!(admin.cmd(&format!("CLIENT UNBLOCK {id} TIMEOUT")), Reply::Int(1));
    assert_eq!(conn.read().unwrap(), Reply::Int(0));
    wait_until_none_blocked(&mut admin);
}

/// How many times each value was delivered to the consumers.
type Given = Arc<Mutex<HashMap<String, usize>>>;

/// Stops the consumers on drop, even if the test fails.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_timeout_is_not_early() {
    let server = server(2);
    let mut conn = server.conn();
    conn.set_timeout(Duration::from_secs(30));
    for ms in [1u64, 30, 400] {
        let before = std::time::Instant::now();
        assert_eq!(conn.cmd(&format!("BLPOP a b c {}", ms as f64 / 1000.0)), Reply::NilArray);
        assert!(before.elapsed() >= Duration::from_millis(ms - 1), "after {:?}", before.elapsed());
    }
}

// Lists

fn list_of(admin: &mut Conn, key: &str) -> Vec<String> {
    admin.cmd(&format!("LRANGE {key} 0 -1")).items().iter().map(Reply::text).collect()
}

#[test]
fn a_chain_of_moves_crosses_all_shards() {
    for shards in [1, SHARDS] {
        let server = server(shards);
        let (mut admin, keys) = (server.conn(), keys());
        for round in 0..6 {
            // Each client waits for the element that the previous one moves, and the last pops it. The shards rotate
            // with each round.
            let mut conns: Vec<Conn> = (0..SHARDS).map(|_| server.conn()).collect();
            let key = |n: usize| &keys[(n + round) % SHARDS];
            for (n, conn) in conns.iter_mut().enumerate() {
                let line = match n {
                    _ if n + 1 == SHARDS => format!("BLPOP {} 0", key(n)),
                    _ if round % 2 == 0 => format!("BLMOVE {} {} LEFT RIGHT 0", key(n), key(n + 1)),
                    _ => format!("BRPOPLPUSH {} {} 0", key(n), key(n + 1)),
                };
                block(conn, &mut admin, &line);
            }
            assert_eq!(admin.cmd(&format!("RPUSH {} v{round}", key(0))), Reply::Int(1));
            for (n, conn) in conns.iter_mut().enumerate() {
                let value = format!("v{round}");
                let expected = if n + 1 == SHARDS { popped(key(n), &value) } else { bulk(&value) };
                assert_eq!(conn.read().unwrap(), expected, "round {round}, waiter {n}");
            }
            assert_eq!(admin.cmd("DBSIZE"), Reply::Int(0));
        }
        wait_until_none_blocked(&mut admin);
    }
}

#[test]
fn moves_in_a_circle_end() {
    let server = server(SHARDS);
    let (mut admin, keys) = (server.conn(), keys());
    let mut conns: Vec<Conn> = (0..SHARDS).map(|_| server.conn()).collect();
    for (n, conn) in conns.iter_mut().enumerate() {
        block(conn, &mut admin, &format!("BLMOVE {} {} LEFT RIGHT 0", keys[n], keys[(n + 1) % SHARDS]));
    }
    admin.cmd(&format!("RPUSH {} v", keys[0]));
    conns.iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap(), bulk("v")));
    assert_eq!(list_of(&mut admin, &keys[0]), ["v"]);
    // The source is also the destination.
    admin.cmd(&format!("DEL {}", keys[0]));
    for key in &keys {
        block(&mut conns[0], &mut admin, &format!("BLMOVE {key} {key} LEFT RIGHT 0"));
        admin.cmd(&format!("RPUSH {key} 1 2"));
        assert_eq!(conns[0].read().unwrap(), bulk("1"));
        assert_eq!(list_of(&mut admin, key), ["2", "1"]);
    }
    wait_until_none_blocked(&mut admin);
}

#[test]
fn a_destination_of_another_type_ends_the_wait_and_the_next_is_served() {
    let server = server(SHARDS);
    let (mut admin, keys) = (server.conn(), keys());
    let (mut first, mut second) = (server.conn(), server.conn());
    for source in &keys {
        for destination in keys.iter().filter(|key| *key != source) {
            block(&mut first, &mut admin, &format!("BLMOVE {source} {destination} LEFT RIGHT 0"));
            block(&mut second, &mut admin, &format!("BLPOP {source} 0"));
            admin.ok(&format!("SET {destination} text"));
            admin.cmd(&format!("RPUSH {source} v"));
            let text = "WRONGTYPE Operation against a key holding the wrong kind of value";
            assert_eq!(first.read().unwrap(), error(text));
            assert_eq!(second.read().unwrap(), popped(source, "v"));
            assert_eq!(admin.cmd(&format!("GET {destination}")), bulk("text"));
            admin.cmd(&format!("DEL {destination}"));
        }
    }
    wait_until_none_blocked(&mut admin);
}

#[test]
fn a_moved_element_is_never_seen_in_transit() {
    let server = server(SHARDS);
    let (mut admin, keys) = (server.conn(), keys());
    let mut waiter = server.conn();
    for (n, source) in keys.iter().enumerate() {
        for destination in &keys[n + 1..] {
            block(&mut waiter, &mut admin, &format!("BLMOVE {source} {destination} LEFT RIGHT 0"));
            let mut writer = server.conn();
            writer.send_raw(format!("RPUSH {source} v\r\nLLEN {source}\r\nLPOP {source}\r\n").as_bytes()).unwrap();
            for expected in [Reply::Int(1), Reply::Int(0), Reply::NilBulk] {
                assert_eq!(writer.read().unwrap(), expected);
            }
            assert_eq!(waiter.read().unwrap(), bulk("v"));
            assert_eq!(writer.cmd(&format!("LPOP {destination}")), bulk("v"));
        }
    }
}

#[test]
fn several_elements_serve_several_waiters() {
    let server = server(SHARDS);
    let (mut admin, keys) = (server.conn(), keys());
    for (n, key) in keys.iter().enumerate() {
        let other = &keys[(n + 1) % SHARDS];
        let mut conns: Vec<Conn> = (0..4).map(|_| server.conn()).collect();
        let lines = [
            format!("BLPOP {key} 0"),
            format!("BLMOVE {key} {other} LEFT LEFT 0"),
            format!("BLMPOP 0 1 {key} LEFT COUNT 2"),
            format!("BRPOP none {key} 0"),
        ];
        conns.iter_mut().zip(&lines).for_each(|(conn, line)| block(conn, &mut admin, line));
        admin.cmd(&format!("RPUSH {key} 1 2 3 4 5 6"));
        assert_eq!(conns[0].read().unwrap(), popped(key, "1"));
        assert_eq!(conns[1].read().unwrap(), bulk("2"));
        assert_eq!(conns[2].read().unwrap(), Reply::Array(vec![bulk(key), Reply::Array(vec![bulk("3"), bulk("4")])]));
        assert_eq!(conns[3].read().unwrap(), popped(key, "6"));
        assert_eq!(list_of(&mut admin, key), ["5"]);
        assert_eq!(admin.cmd(&format!("DEL {key} {other}")), Reply::Int(2));
    }
    wait_until_none_blocked(&mut admin);
}

/// While another command has the destination locked, the element stays in the source. A non-blocking client may take
/// it, but a later waiter may not.
#[test]
fn a_destination_that_is_locked_is_waited_for() {
    let port = free_port();
    let (shards, base) = (SHARDS.to_string(), (port + 1).to_string());
    let args = ["--shards", &shards, "--core-endpoints", "yes", "--core-port-base", &base];
    let server = Launch::basalt().port(port).args(&args).args(&["--enable-debug-command", "yes"]).start();
    let on = |core: usize| Conn::open(server.port + 1 + core as u16);
    let all = keys();
    let (source, destination) = (&all[0], &all[1]);
    let (mut admin, mut behind, mut sleeper, mut holder) = (on(0), on(1), on(3), on(2));
    let mut taken = 0;
    for core in [0, 1, 2, 3].repeat(6) {
        let mut waiter = on(core);
        block(&mut waiter, &mut admin, &format!("BLMOVE {source} {destination} LEFT RIGHT 0"));
        block(&mut behind, &mut admin, &format!("BLPOP {source} 0"));
        // Both requests queue up while the shards sleep. The block then keeps the destination locked while it awaits
        // replies.
        sleeper.send(&["DEBUG", "SLEEP", "0.1"]).unwrap();
        std::thread::sleep(Duration::from_millis(30));
        holder.send_raw(format!("MULTI\r\nLLEN {destination}\r\nCLIENT LIST\r\nEXEC\r\n").as_bytes()).unwrap();
        admin.send_raw(format!("RPUSH {source} v1\r\nLPOP {source}\r\n").as_bytes()).unwrap();
        assert_eq!(admin.read().unwrap(), Reply::Int(1));
        let first = match admin.read().unwrap() {
            Reply::NilBulk => "v1",
            _ => {
                taken += 1;
                assert_eq!(admin.cmd(&format!("RPUSH {source} v2")), Reply::Int(1));
                "v2"
            }
        };
        assert_eq!(waiter.read().unwrap(), bulk(first));
        assert!(!sleeper.read().unwrap().is_error());
        (0..4).for_each(|_| assert!(!holder.read().unwrap().is_error()));
        assert_eq!(admin.cmd(&format!("LRANGE {destination} 0 -1")), Reply::Array(vec![bulk(first)]));
        assert_eq!(info_number(&mut admin, "blocked_clients"), 1);
        admin.cmd(&format!("RPUSH {source} v3"));
        assert_eq!(behind.read().unwrap(), popped(source, "v3"));
        admin.cmd(&format!("DEL {destination}"));
    }
    println!("{taken} of 24 elements were taken while their destination was locked");
    wait_until_none_blocked(&mut admin);
}

/// A blocked client.
struct Waiting {
    conn: Conn,
    id: i64,
}

/// Runs sequentially, so the expected deliveries are known exactly: a key's waiters are served in order, whichever of
/// them have been killed, disconnected or timed out.
#[test]
fn a_thousand_are_served_in_their_order() {
    const WAITERS: usize = 1000;
    let server = server(SHARDS);
    let mut rng = Rng::new(seed());
    let keys: Vec<String> = keys().into_iter().flat_map(|key| [key.clone(), format!("{{{key}}}b")]).collect();
    let sinks: Vec<String> = keys.iter().map(|key| format!("sink:{key}")).collect();
    let mut admin = server.conn();
    let mut queues: HashMap<String, std::collections::VecDeque<(Waiting, bool)>> = HashMap::new();
    let mut waiting = 0;
    let mut started = 0;
    let mut pushed = 0;
    while started < WAITERS || waiting > 0 {
        let key = rng.pick(&keys.iter().map(String::as_str).collect::<Vec<_>>()).to_owned();
        let queue = queues.entry(key.clone()).or_default();
        match rng.below(10) {
            0..=5 if started < WAITERS => {
                let mut conn = server.conn();
                let id = conn.cmd("CLIENT ID").int();
                let moves = rng.chance(3);
                let line = match moves {
                    true => format!("BLMOVE {key} {} LEFT RIGHT 1000", sinks[rng.below(sinks.len())]),
                    false => format!("BLPOP {key} 1000"),
                };
                block(&mut conn, &mut admin, &line);
                queue.push_back((Waiting { conn, id }, moves));
                (started, waiting) = (started + 1, waiting + 1);
            }
            6 if !queue.is_empty() => {
                let (mut gone, _) = queue.remove(rng.below(queue.len())).unwrap();
                match rng.below(3) {
                    0 => {
                        assert_eq!(admin.cmd(&format!("CLIENT UNBLOCK {}", gone.id)), Reply::Int(1));
                        assert_eq!(gone.conn.read().unwrap(), Reply::NilArray);
                    }
                    1 => assert_eq!(admin.cmd(&format!("CLIENT KILL ID {}", gone.id)), Reply::Int(1)),
                    _ => {
                        gone.conn.reset();
                        wait_until("it is gone", || info_number(&mut admin, "blocked_clients") == waiting - 1);
                    }
                }
                waiting -= 1;
            }
            _ => {
                let count = (1 + rng.below(3)).min(queue.len());
                if count == 0 {
                    continue;
                }
                let values: Vec<String> = (0..count).map(|n| format!("v{}", pushed + n)).collect();
                pushed += count;
                admin.cmd(&format!("RPUSH {key} {}", values.join(" ")));
                for value in &values {
                    let (mut served, moves) = queue.pop_front().unwrap();
                    let expected = if moves { bulk(value) } else { popped(&key, value) };
                    assert_eq!(served.conn.read().unwrap(), expected);
                    waiting -= 1;
                }
            }
        }
    }
    assert_eq!(admin.cmd(&format!("EXISTS {}", keys.join(" "))), Reply::Int(0));
    wait_until_none_blocked(&mut admin);
}

/// Consumes elements with a mix of commands, and occasionally resets its connection.
fn consume_lists(
    server: u16,
    seed: u64,
    keys: &[String],
    sinks: &[String],
    given: &Given,
    deaths: &AtomicUsize,
    done: &AtomicBool,
) {
    let mut rng = Rng::new(seed);
    let mut conn = Conn::open(server);
    while !done.load(Ordering::Relaxed) {
        let (key, other) = (&keys[rng.below(keys.len())], &keys[rng.below(keys.len())]);
        let timeout = rng.pick(&["0.002", "0.05", "0.2"]);
        let (line, at) = match rng.below(4) {
            0 => (format!("BLPOP {key} {other} {timeout}"), Some(1)),
            1 => (format!("BRPOP {key} {timeout}"), Some(1)),
            2 => (format!("BLMPOP {timeout} 2 {key} {other} LEFT COUNT 2"), None),
            _ => (format!("BLMOVE {key} {} LEFT RIGHT {timeout}", sinks[rng.below(sinks.len())]), None),
        };
        if rng.chance(25) {
            // A reset may lose up to two elements.
            deaths.fetch_add(2, Ordering::Relaxed);
            conn.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
            std::mem::replace(&mut conn, Conn::open(server)).reset();
            continue;
        }
        let reply = conn.cmd(&line);
        let mut given = given.lock().unwrap();
        let mut note = |element: &Reply| *given.entry(element.text()).or_default() += 1;
        match (&reply, at) {
            (Reply::Array(items), Some(at)) => note(&items[at]),
            (Reply::Array(items), None) => items[1].items().iter().for_each(note),
            // Moved elements are checked at their destination.
            (reply, _) => assert!(!reply.is_error(), "{line}: {reply:?}"),
        }
    }
}

/// Pushes with a mix of commands, and keeps the move destinations busy.
fn produce_lists(server: u16, seed: u64, keys: &[String], sinks: &[String], values: usize) {
    let mut rng = Rng::new(seed);
    let mut conn = Conn::open(server);
    for n in 0..values {
        let (key, sink) = (&keys[rng.below(keys.len())], &sinks[rng.below(sinks.len())]);
        let value = format!("{seed}.{n}");
        match n % 4 {
            0 => drop(conn.cmd(&format!("LPUSH {key} {value}"))),
            1 => drop(conn.cmd(&format!("RPUSH {key} {value}"))),
            2 => {
                conn.ok("MULTI");
                conn.cmd(&format!("RPUSH {key} {value}"));
                conn.cmd(&format!("LLEN {sink}"));
                conn.cmd(&format!("EXPIRE {sink} 1000"));
                conn.cmd("EXEC");
            }
            _ => {
                conn.cmd(&format!("RPUSH {{{key}}}from {value}"));
                conn.cmd(&format!("LMOVE {{{key}}}from {key} LEFT LEFT"));
            }
        }
        if rng.chance(30) {
            conn.cmd(&format!("CLIENT UNBLOCK {}", rng.below(200)));
        }
    }
}

#[test]
fn every_element_is_delivered_once() {
    let server = server(SHARDS);
    let (port, seed) = (server.port, seed());
    let keys: Vec<String> = keys().into_iter().flat_map(|key| [key.clone(), format!("{{{key}}}b")]).collect();
    let sinks: Vec<String> = (0..6).map(|n| format!("sink:{n}")).collect();
    let given: Given = Arc::default();
    let (deaths, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    const PRODUCERS: usize = 3;
    const VALUES: usize = 600;
    let mut admin = server.conn();
    std::thread::scope(|scope| {
        let _ends_them = Done(&done);
        for n in 0..24 {
            let (given, deaths, done, keys, sinks) = (&given, &deaths, &done, &keys, &sinks);
            scope.spawn(move || consume_lists(port, seed.wrapping_add(n), keys, sinks, given, deaths, done));
        }
        let producing: Vec<_> = (0..PRODUCERS as u64)
            .map(|n| {
                let (keys, sinks) = (&keys, &sinks);
                scope.spawn(move || produce_lists(port, seed.wrapping_add(100 + n), keys, sinks, VALUES))
            })
            .collect();
        producing.into_iter().for_each(|thread| thread.join().unwrap());
        wait_until("all is taken", || admin.cmd(&format!("EXISTS {}", keys.join(" "))) == Reply::Int(0));
    });
    let mut given = given.lock().unwrap();
    for element in sinks.iter().flat_map(|sink| list_of(&mut admin, sink)) {
        *given.entry(element).or_default() += 1;
    }
    assert!(given.values().all(|times| *times == 1), "an element was given twice: {given:?}");
    let lost = PRODUCERS * VALUES - given.len();
    let deaths = deaths.load(Ordering::Relaxed);
    assert!(lost <= deaths, "{lost} elements are lost, and only {deaths} could be");
    wait_until_none_blocked(&mut admin);
}
