//! When the time of day jumps, only expiry and timestamps follow it.

use crate::common::faketime::{clean_up_after, faketime_library};
use crate::common::{Launch, Server, info_number, line_field, skip, wait_until};
use std::fs;

const DAY_S: i64 = 24 * 3600;

struct Node(Server);

impl Node {
    fn start(args: &[&str]) -> Option<Node> {
        let Some(library) = faketime_library() else {
            skip("needs libfaketime");
            return None;
        };
        let launch = Launch::basalt().args(&["--shards", "2"]).args(args);
        let file = launch.dir().join("clock");
        fs::write(&file, "+0\n").unwrap();
        let launch = launch.through(&[
            "env",
            &format!("LD_PRELOAD={}", library.display()),
            &format!("FAKETIME_TIMESTAMP_FILE={}", file.display()),
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "NO_FAKE_STAT=1",
        ]);
        Some(Node(launch.start()))
    }

    fn time(&self) -> i64 {
        self.0.conn().ok("TIME").items()[0].text().parse().unwrap()
    }

    fn jump(&self, seconds: i64) {
        let (before, draft) = (self.time(), self.0.dir().join("clock.new"));
        fs::write(&draft, format!("{seconds:+}\n")).unwrap();
        fs::rename(draft, self.0.dir().join("clock")).unwrap();
        wait_until("the clock has jumped", || (self.time() - before).abs() > seconds.abs() / 2);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        clean_up_after(self.0.pid());
    }
}

#[test]
fn timeouts_and_pauses_end_after_a_jump_back() {
    let Some(node) = Node::start(&[]) else { return };
    let blocked =
        ["BLPOP a b 1", "BLMOVE a b LEFT LEFT 1", "BZPOPMIN z 1", "XREAD BLOCK 1000 STREAMS s $"].map(|line| {
            let mut conn = node.0.conn();
            conn.ok("PING");
            conn.send_raw(format!("{line}\r\n").as_bytes()).unwrap();
            conn
        });
    let mut conn = node.0.conn();
    conn.ok("CLIENT PAUSE 1000 WRITE");
    node.jump(-DAY_S);
    conn.ok("SET key 1");
    for mut conn in blocked {
        assert!(conn.read().unwrap().is_nil());
    }
}

#[test]
fn a_save_point_comes_due_after_a_jump_back() {
    let Some(node) = Node::start(&["--save", "1 1"]) else { return };
    node.jump(-DAY_S);
    let mut conn = node.0.conn();
    conn.ok("SET key 1");
    wait_until("LASTSAVE shows the new time", || conn.ok("LASTSAVE").int() <= node.time());
}

#[test]
fn a_jump_forward_expires_keys_and_ends_no_wait() {
    let Some(node) = Node::start(&["--timeout", "3600"]) else { return };
    let (mut idle, mut blocked) = (node.0.conn(), node.0.conn());
    idle.ok("SET key 1 EX 3600");
    blocked.send(&["BLPOP", "list", "3600"]).unwrap();
    wait_until("the client blocks", || info_number(&mut idle, "blocked_clients") == 1);
    node.jump(DAY_S);
    let mut conn = node.0.conn();
    wait_until("the key expires", || info_number(&mut conn, "expired_keys") == 1);
    // This lets a few rounds of housekeeping pass.
    conn.ok("BLPOP other 0.3");
    idle.ok("RPUSH list element");
    assert!(!blocked.read().unwrap().is_nil());
}

#[test]
fn ages_leave_out_a_jump() {
    for seconds in [DAY_S, -DAY_S] {
        let Some(node) = Node::start(&[]) else { return };
        let mut conn = node.0.conn();
        conn.ok("SET key 1");
        conn.ok("HOTKEYS START METRICS 1 CPU DURATION 3600");
        assert!(conn.cmd("AUTH nobody wrong").is_error());
        node.jump(seconds);
        let ages: [f64; 3] = [
            conn.ok("OBJECT IDLETIME key").int() as f64,
            line_field(&conn.ok("CLIENT INFO").text(), "age").unwrap().parse().unwrap(),
            conn.ok("ACL LOG").items()[0].get("age-seconds").unwrap().text().parse().unwrap(),
        ];
        assert!(ages.iter().all(|age| *age < DAY_S as f64 / 2.0), "{ages:?}");
        assert!(conn.cmd("HOTKEYS RESET").is_error(), "the session is still active");
    }
}

#[test]
fn frequencies_survive_a_jump() {
    let Some(node) = Node::start(&["--maxmemory-policy", "allkeys-lfu"]) else { return };
    let mut conn = node.0.conn();
    conn.ok("SET key 1");
    node.jump(DAY_S);
    assert!(conn.ok("OBJECT FREQ key").int() > 0);
}

#[test]
fn the_lru_clock_is_shown_as_the_time_of_day() {
    let Some(node) = Node::start(&["--enable-debug-command", "yes"]) else { return };
    let mut conn = node.0.conn();
    conn.ok("SET key 1");
    node.jump(DAY_S);
    let object = conn.ok("DEBUG OBJECT key");
    let of_key: i64 = object.text().split(' ').find_map(|field| field.strip_prefix("lru:")).unwrap().parse().unwrap();
    for shown in [of_key, info_number(&mut conn, "lru_clock") as i64] {
        assert!((node.time() + 1 - shown).rem_euclid(1 << 24) < DAY_S / 2, "{shown}");
    }
}
