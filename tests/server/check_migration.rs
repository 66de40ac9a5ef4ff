//! `basalt check-migration`: its verdicts, and that it only reads.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

use serde_json::Value;

use crate::cluster::support::Cluster;
use crate::common::server::basalt_binary;
use crate::common::{Kind, Node, free_port, wait_until};

const READY: i32 = 0;
const FAILED: i32 = 1;
const BLOCKED: i32 = 3;
const INCOMPLETE: i32 = 4;

fn run(args: &[&str]) -> (i32, String) {
    let output = Command::new(basalt_binary()).arg("check-migration").args(args).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Asserts the exit status and parts of the report. `login` ends with `@`, or is empty.
#[track_caller]
fn expect(node: &Node, login: &str, status: i32, parts: &[&str]) -> String {
    let (code, report) = run(&[&format!("redis://{login}127.0.0.1:{}", node.port)]);
    assert!(code == status && parts.iter().all(|part| report.contains(part)), "{code}: {report}");
    report
}

#[test]
fn an_ordinary_node_is_ready_and_nothing_is_written_or_revealed() {
    let node = Node::start(Kind::Redis, &[("requirepass", "s3cret"), ("databases", "20"), ("io-threads", "2")]);
    let mut conn = node.conn();
    for line in [
        "DEBUG POPULATE 5000 s3cret",
        "SELECT 19",
        "XADD s3cret * f v",
        "ACL SETUSER app on >s3cret ~* +@all",
        "CONFIG RESETSTAT",
    ] {
        conn.ok(line);
    }
    conn.argv(&["FUNCTION", "LOAD", "#!lua name=app\nredis.register_function('one', function() return 1 end)"]);
    let changes = node.info().number("rdb_changes_since_last_save");
    let parts = ["5001 of 5001 keys", "'databases 20'", "ignores: ", "io-threads", "'masterauth'", "Verdict: ready"];
    assert!(!expect(&node, ":s3cret@", READY, &parts).contains("s3cret"));
    let (code, text) = run(&["--json", "--sample", "1000", "-u", &format!("redis://:s3cret@127.0.0.1:{}", node.port)]);
    let report: Value = serde_json::from_str(&text).unwrap();
    assert!(code == READY && report["verdict"] == "ready" && report["blocks"] == serde_json::json!([]), "{text}");
    assert!((1000..2000).contains(&report["sampled_keys"].as_u64().unwrap()) && text.contains("rare type"), "{text}");
    let after = node.info();
    assert_eq!((after.number("rdb_changes_since_last_save"), after.number("total_forks")), (changes, 0));
    assert!(!conn.ok("INFO commandstats").text().contains("cmdstat_keys"));
}

#[test]
fn what_cannot_be_seen_is_named_and_never_ready() {
    let node = Node::start(Kind::Redis, &[("requirepass", "s3cret")]);
    let mut conn = node.conn();
    conn.ok("SET s3cret 1");
    conn.ok("ACL SETUSER managed on >word ~* +@all -config");
    conn.ok("ACL SETUSER narrow on >word ~other +@all");
    expect(&node, "managed:word@", INCOMPLETE, &["Not checked:\n- configuration: NOPERM", "Verdict: incomplete"]);
    assert!(!expect(&node, "narrow:word@", INCOMPLETE, &["- keys: this user may not"]).contains("s3cret"));
    assert!(!expect(&node, ":wr0ng@", FAILED, &["WRONGPASS", "Verdict: failed"]).contains("wr0ng"));
    expect(&node, "", FAILED, &["it wants a password"]);
    let (code, text) = run(&["--json", &format!("127.0.0.1:{}", free_port())]);
    assert!(code == FAILED && text.contains("Connection refused") && text.contains("\"failed\""), "{text}");

    let replica = Node::start(Kind::Redis, &[("masterauth", "s3cret")]);
    replica.replicate(node.port);
    wait_until("the replica has loaded", || replica.info().link_up());
    expect(&replica, "", INCOMPLETE, &[&format!("name its primary, 127.0.0.1:{}", node.port)]);
}

#[test]
fn a_setting_that_stops_a_replica_or_the_start_blocks_the_move() {
    expect(&Node::start(Kind::Redis, &[("rename-command", "PSYNC \"\"")]), "", BLOCKED, &["no replica can follow"]);
    expect(&Node::start(Kind::Redis, &[("rename-command", "SET PUT")]), "", BLOCKED, &["SET is disabled or renamed"]);
    let node = Node::start(Kind::Basalt(1), &[("json-auto-create-deep-paths", "yes")]);
    expect(&node, "", BLOCKED, &["'json-auto-create-deep-paths' is set", "Verdict: blocked"]);
}

#[test]
fn every_node_of_a_cluster_is_examined() {
    let mut cluster = Cluster::start(&[Kind::Redis, Kind::Redis], &[], &[("cluster-require-full-coverage", "no")]);
    (0..2).for_each(|at| _ = cluster.nodes[at].conn().ok(&format!("SET {} v", cluster.key_of(at))));
    expect(&cluster.nodes[0], "", READY, &["2 nodes", "2 of 2 keys", "A cluster"]);
    cluster.nodes[1].kill();
    let dead = format!("127.0.0.1:{}: Connection refused", cluster.nodes[1].port);
    expect(&cluster.nodes[0], "", INCOMPLETE, &[&dead, "Check that the node is up"]);
}

/// Checks a server that answers the first command on each of two connections, and then closes both.
fn run_against_dying_node(info: &str) -> (i32, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let replies = [format!("${}\r\n{info}\r\n", info.len()), "+PONG\r\n".to_owned()];
    std::thread::spawn(move || {
        replies.map(|reply| {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(reply.as_bytes()).unwrap();
        })
    });
    run(&[&address])
}

#[test]
fn after_a_lost_connection_the_next_step_is_to_check_the_node() {
    let (code, report) = run_against_dying_node("redis_version:7.2.0");
    assert!(code == INCOMPLETE && report.contains("Next step: Check that the node is up"), "{report}");
}

#[test]
fn invisible_characters_from_a_node_are_escaped() {
    let (_, report) = run_against_dying_node("redis_version:7.2.0\x1b\u{202e}");
    assert!(report.contains(r"(Redis 7.2.0\x1b\xe2\x80\xae)"), "{report}");
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn the_newest_peers_are_ready_until_they_use_what_is_left_out() {
        expect(&Node::start(Kind::Valkey, &[]), "", READY, &["Valkey 9"]);
        let node = Node::start(Kind::Redis8, &[]);
        expect(&node, "", READY, &["Redis 8"]);
        node.conn().ok("ARSET a 0 v");
        expect(&node, "", BLOCKED, &["Clients use ARSET", "type 'array' (Basalt does not support arrays)"]);
        node.conn().ok("CONFIG RESETSTAT");
        expect(&node, "", BLOCKED, &["type 'array'"]);
        node.conn().ok("DEL a");
        expect(&node, "", READY, &[]);
    }
}
