//! Operations that need the whole node wait for a long script without stalling other clients. Only a script's own
//! running time makes the node busy.

use crate::common::scripts::{SHORT_SCRIPT, send_burst};
use crate::common::{Conn, Server, wait_until};

const SHARDS: usize = 3;

/// A node on which no script ever counts as busy.
fn node() -> Server {
    let shards = SHARDS.to_string();
    Server::basalt(&["--shards", &shards, "--enable-debug-command", "yes", "--busy-reply-threshold", "0"])
}

/// Starts an endless function that holds the key `held`, and waits until the node reports it as long.
fn start_endless(server: &Server) -> Conn {
    let (mut runner, mut observer) = (server.conn(), server.conn());
    runner.argv(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=lib\nredis.register_function('spin', function() while true do end end)",
    ]);
    runner.send(&["FCALL", "spin", "1", "held"]).expect("sent");
    wait_until("the function is long", || {
        !observer.cmd("FUNCTION STATS").get("running_script").expect("the field").is_nil()
    });
    runner
}

#[test]
fn slots_do_not_try_to_move_while_a_long_script_runs() {
    let server = node();
    let (mut runner, mut conn) = (start_endless(&server), server.conn());
    // An attempt to move would stall clients and fail with a timeout error instead.
    assert_eq!(conn.cmd("DEBUG CORE-SLOTS 16384 0 0").text(), "BUSY slots cannot move: a long script is running");
    conn.ok("FUNCTION KILL");
    assert!(runner.read().expect("a reply").is_error());
    wait_until("the slots move", || !conn.cmd("DEBUG CORE-SLOTS 16384 0 0").is_error());
}

#[test]
fn requests_for_all_keys_wait_without_stalling_other_clients() {
    let server = node();
    let (mut runner, mut conn) = (start_endless(&server), server.conn());
    assert!(!conn.cmd("BGSAVE").is_error());
    let requests: [&[&str]; 5] = [
        &["DBSIZE"],
        &["SCAN", "0", "COUNT", "1000"],
        &["KEYS", "*"],
        &["FUNCTION", "DELETE", "lib"],
        &["EVAL", "return redis.call('dbsize')", "0"],
    ];
    let mut waiting = requests.map(|request| {
        let mut waiter = server.conn();
        waiter.send(request).expect("sent");
        waiter
    });
    // These keys cover all shards, and the round trips give the requests time to arrive.
    for round in 0..100 {
        conn.ok(&format!("SET key{round} 1"));
    }
    assert!(waiting.iter_mut().all(|waiter| waiter.try_read().expect("open").is_none()));
    conn.ok("FUNCTION KILL");
    assert!(runner.read().expect("a reply").is_error());
    let replies = waiting.map(|mut waiter| waiter.read().expect("a reply"));
    assert!(replies.iter().all(|reply| !reply.is_error()), "{replies:?}");
    assert_eq!((replies[0].int(), replies[4].int()), (100, 100));
    wait_until("the snapshot is saved", || server.dir().join("dump.rdb").exists());
}

#[test]
fn waiting_requests_are_refused_when_the_script_becomes_busy() {
    let server = node();
    let (_runner, mut conn) = (start_endless(&server), server.conn());
    let waiting = [&["DBSIZE"][..], &["SCAN", "0", "COUNT", "1000"]].map(|request| {
        let mut waiter = server.conn();
        waiter.send(request).expect("sent");
        waiter
    });
    conn.ok("SET other 1");
    conn.ok("CONFIG SET busy-reply-threshold 1");
    for mut waiter in waiting {
        assert!(waiter.read().expect("a reply").text().starts_with("BUSY"));
    }
    conn.ok("FUNCTION KILL");
    assert_eq!(conn.cmd("PING").text(), "PONG");
}

#[test]
fn scripts_that_wait_to_share_the_keys_of_a_busy_script_are_refused() {
    let server = node();
    // More clients than shards, so that some queue on the shard of the script that runs.
    let mut waiting: Vec<Conn> = (0..3 * SHARDS).map(|_| server.conn()).collect();
    for conn in &mut waiting {
        conn.send(&["EVAL", "while true do end", "3", "a", "b", "c"]).expect("sent");
    }
    let mut conn = server.conn();
    wait_until("all scripts have arrived", || conn.cmd("CLIENT LIST").text().matches("cmd=eval").count() == 3 * SHARDS);
    conn.ok("CONFIG SET busy-reply-threshold 1");
    wait_until("all but the running script are refused", || {
        waiting.retain_mut(|conn| conn.try_read().expect("open").is_none_or(|reply| !reply.text().starts_with("BUSY")));
        waiting.len() == 1
    });
    conn.ok("SCRIPT KILL");
}

#[test]
fn short_scripts_that_wait_for_each_other_are_not_slow() {
    let server = node();
    let mut conn = server.conn();
    conn.ok("CONFIG SET busy-reply-threshold 1000 slowlog-log-slower-than 1000000");
    for mut runner in send_burst(server.port, 200, SHORT_SCRIPT) {
        assert_eq!(runner.read().expect("a reply").int(), 1);
        conn.ok("PING");
    }
    assert!(!server.log().contains("Slow script"));
    assert_eq!(conn.ok("SLOWLOG LEN").int(), 0);
}

#[test]
fn scripts_put_off_slot_moves_and_can_be_killed_by_their_age() {
    let server = node();
    let (runners, mut conn) = (send_burst(server.port, 50, "while true do end"), server.conn());
    // This script needs several turns among the endless ones.
    assert_eq!(conn.argv(&["EVAL", SHORT_SCRIPT, "1", "{a}short"]).int(), 1);
    conn.ok("BLPOP nothing 0.5");
    assert_eq!(conn.cmd("DEBUG CORE-SLOTS 16384 0 0").text(), "BUSY slots cannot move: a long script is running");
    conn.ok("SCRIPT KILL");
    for mut runner in runners {
        assert!(runner.read().expect("a reply").text().contains("killed"));
    }
}

#[test]
fn many_endless_scripts_make_the_node_busy_and_end_with_one_kill() {
    let server = node();
    let mut conn = server.conn();
    conn.ok("CONFIG SET busy-reply-threshold 300");
    let runners = send_burst(server.port, 200, "while true do end");
    wait_until("the node is busy", || conn.cmd("PING").is_error());
    for n in 0..runners.len() {
        wait_until("the key is refused", || conn.cmd(&format!("GET {{a}}{n}")).is_error());
    }
    assert!(conn.cmd("DBSIZE").text().starts_with("BUSY"));
    conn.ok("SCRIPT KILL");
    for mut runner in runners {
        assert!(runner.read().expect("a reply").text().contains("killed"));
    }
    conn.ok("PING");
}

#[test]
fn commands_that_other_shards_run_for_a_script_count_as_its_time() {
    let server = node();
    let mut conn = server.conn();
    conn.ok("CONFIG SET busy-reply-threshold 100");
    let _runner = send_burst(server.port, 1, "while true do redis.call('keys', '*') end");
    wait_until("the node is busy", || conn.cmd("PING").is_error());
    conn.ok("SCRIPT KILL");
}
