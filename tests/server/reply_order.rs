//! Replies come in the order of their requests, and to the client that asked.

use std::time::Duration;

use crate::common::conn::{Reply, encode_into, wait_readable};
use crate::common::{Server, ok, wait_until};

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

/// A keyless or whole-keyspace command is answered after those sent before it, however long their shards take.
#[test]
fn commands_without_keys_are_answered_in_their_turn() {
    const COMMANDS: [&str; 36] = [
        "PING",
        "ECHO x",
        "DBSIZE",
        "CONFIG HELP",
        "SLOWLOG HELP",
        "LATENCY HELP",
        "MEMORY HELP",
        "COMMAND HELP",
        "OBJECT HELP",
        "CLIENT HELP",
        "CONFIG GET maxmemory",
        "CONFIG SET timeout 0",
        "CONFIG SET nosuch 1",
        "COMMAND COUNT",
        "COMMAND DOCS get",
        "COMMAND INFO get",
        "COMMAND GETKEYS GET x",
        "CLIENT GETNAME",
        "CLIENT SETNAME x",
        "CLIENT ID",
        "CLIENT NO-EVICT off",
        "SELECT 0",
        "SELECT 99",
        "SLOWLOG LEN",
        "SLOWLOG GET 0",
        "LATENCY LATEST",
        "LATENCY RESET",
        "MEMORY USAGE nosuch",
        "LASTSAVE",
        "NOSUCH",
        "GET",
        "KEYS nosuch*",
        "MGET key:0 key:1 key:2",
        "EXISTS key:0 key:1 key:2",
        "OBJECT ENCODING nosuch",
        "DEBUG SLEEP 0",
    ];
    for shards in ["1", "2", "3"] {
        let server = Server::basalt(&["--shards", shards, "--enable-debug-command", "yes"]);
        let mut conn = server.conn();
        // Any command is slow if its thread is preempted, and would then change the reply to SLOWLOG LEN.
        conn.ok("CONFIG SET slowlog-log-slower-than -1");
        for i in 0..20 {
            conn.ok(&format!("SET key:{i} value:{i}"));
        }
        for command in COMMANDS {
            let alone = conn.cmd(command);
            let mut pipeline = Vec::new();
            for i in 0..20 {
                encode_into(&mut pipeline, &["GET", &format!("key:{i}")]);
                encode_into(&mut pipeline, &command.split(' ').collect::<Vec<_>>());
            }
            conn.send_raw(&pipeline).unwrap();
            for i in 0..20 {
                assert_eq!(conn.read().unwrap(), bulk(&format!("value:{i}")), "before {command}, {shards} shards");
                assert_eq!(conn.read().unwrap(), alone, "{command}, {shards} shards");
            }
            // Clear the name for the next CLIENT GETNAME.
            conn.ok("CLIENT SETNAME \"\"");
        }
    }
}

/// Replies in flight when a client disconnects must not reach the next client, whatever state is reused for it.
#[test]
fn replies_of_disconnected_clients_reach_no_other_client() {
    for shards in ["1", "2", "3"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        for i in 0..20 {
            conn.ok(&format!("SET key:{i} value:{i}"));
        }
        let mut abandoned = Vec::new();
        for i in 0..40 {
            encode_into(&mut abandoned, &["GET", &format!("key:{}", i % 20)]);
            encode_into(&mut abandoned, &["SLOWLOG", "HELP"]);
            encode_into(&mut abandoned, &["MGET", &format!("key:{}", i % 20), "key:0", "key:1", "key:2"]);
            encode_into(&mut abandoned, &["DBSIZE"]);
        }
        for round in 0..400 {
            let mut leaving = server.conn();
            leaving.send_raw(&abandoned).unwrap();
            match round % 3 {
                0 => leaving.reset(),
                1 => drop(leaving),
                _ => {
                    leaving.read().unwrap();
                    drop(leaving);
                }
            }
            let mut next = server.conn();
            let mut pipeline = Vec::new();
            for i in 0..20 {
                encode_into(&mut pipeline, &["ECHO", &format!("{round}:{i}")]);
                encode_into(&mut pipeline, &["GET", &format!("key:{i}")]);
            }
            next.send_raw(&pipeline).unwrap();
            for i in 0..20 {
                assert_eq!(next.read().unwrap(), bulk(&format!("{round}:{i}")), "round {round}, {shards} shards");
                assert_eq!(next.read().unwrap(), bulk(&format!("value:{i}")), "round {round}, {shards} shards");
            }
        }
    }
}

/// Replies wait only briefly for the rest of their pipeline.
#[test]
fn replies_are_sent_while_a_later_command_waits() {
    let server = Server::basalt(&["--shards", "2", "--busy-reply-threshold", "3600000"]);
    let (mut script, mut conn) = (server.conn(), server.conn());
    script.send(&["EVAL", "redis.call('GET', KEYS[1]) while true do end", "1", "k"]).unwrap();
    wait_until("SET waits for the script's lock", || {
        conn.send_raw(b"ECHO first\r\nSET k v\r\n").unwrap();
        assert_eq!(conn.read().unwrap(), bulk("first"));
        wait_readable(&[conn.fd()], Duration::from_millis(100)).unwrap();
        conn.try_read().unwrap().is_none()
    });
    wait_until("the script is killed", || server.conn().cmd("SCRIPT KILL") == ok());
    assert_eq!(conn.read().unwrap(), ok());
}

/// The pipeline fits in one read, so without time slicing no other client could see it half done.
#[test]
fn a_light_client_is_served_within_the_pipeline_of_a_heavy_one() {
    const PAIRS: i64 = 100;
    let server = Server::basalt(&["--shards", "2"]);
    let (mut heavy, mut light) = (server.conn(), server.conn());
    // One hash tag for each shard.
    for tag in ["{a}", "{b}"] {
        heavy.ok(&format!("SETRANGE {tag} 100000 x"));
        let (pipeline, mut count) = (format!("BITCOUNT {tag}\r\nINCR {tag}n\r\n").repeat(PAIRS as usize), 0);
        wait_until("the light client sees half of a pipeline", || {
            heavy.send_raw(pipeline.as_bytes()).unwrap();
            let mut seen = count;
            while seen == count {
                seen = light.ok(&format!("INCRBY {tag}n 0")).int();
            }
            for _ in 0..PAIRS {
                count += 1;
                assert_eq!([(); 2].map(|()| heavy.read().unwrap().int()), [4, count]);
            }
            seen < count
        });
    }
}

/// These commands write their header last, here at the start of a buffer whose earlier replies wait in blocks.
#[test]
fn a_late_header_stays_after_the_replies_that_wait() {
    let server = Server::basalt(&["--shards", "1"]);
    let (mut conn, mut other) = (server.conn(), server.conn());
    let set_up =
        ["SETRANGE large 20000000 x", "SETRANGE small 9000 x", "XADD s 1 f v", "XGROUP CREATE s g 0", "BF.ADD b x"];
    set_up.iter().for_each(|line| _ = conn.ok(line));
    for command in ["XRANGE s - +", "XREAD STREAMS s 0", "XAUTOCLAIM s g c 0 0", "BF.MADD b x", "SUNION none"] {
        let parts = [vec!["GET large"], vec!["GET small"; 10], vec![command]];
        for part in &parts {
            conn.send_raw(format!("{}\r\nSET ran 1\r\n", part.join("\r\n")).as_bytes()).unwrap();
            wait_until("the commands have run", || other.cmd("DEL ran").int() == 1);
        }
        for part in parts {
            part.iter().for_each(|line| assert_eq!(conn.read().unwrap(), other.cmd(line), "{line} before {command}"));
            assert_eq!(conn.read().unwrap(), ok());
        }
    }
}
