//! The checksums of the append-only file: what a node outside a group refuses, and the ways to continue.

use crate::common::server::basalt_binary;
use crate::common::{Kind, Launch, Node, wait_until};
use crate::persistence::unloadable::{INCREMENT, MANIFEST, commands};
use crate::persistence::wait_loaded;
use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

fn start(writes: &str) -> Node {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let mut conn = node.conn();
    writes.split("; ").for_each(|line| drop(conn.ok(line)));
    node
}

fn restart(node: &mut Node) {
    node.restart();
    wait_loaded(node);
}

fn replace(node: &Node, name: &str, old: &str, new: &str) {
    let path = node.file.with_file_name(name);
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(old), "{text}");
    fs::write(path, text.replacen(old, new, 1)).unwrap();
}

fn check(node: &Node, options: &[&str]) -> (bool, String) {
    let mut command = Command::new(basalt_binary());
    command.arg("check-aof").args(options).arg(node.file.with_file_name(MANIFEST));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // The checker may exit without prompting.
    let _ = child.stdin.take().unwrap().write_all(b"y\n");
    let output = child.wait_with_output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn in_folder_of(node: &Node, launch: Launch) -> Launch {
    launch.args(&["--dir", node.file.parent().unwrap().to_str().unwrap(), "--appendonly", "yes"])
}

/// Asserts that a start and the checker both refuse the files for `cause`. Returns the log of the start.
#[track_caller]
fn assert_refused(node: &Node, cause: &str) -> String {
    let ((status, log), (is_valid, said)) = (in_folder_of(node, Launch::basalt()).run(), check(node, &[]));
    assert!(status.code() == Some(1) && log.contains(cause), "{log}");
    assert!(!is_valid && said.contains(cause), "{said}");
    log
}

#[test]
fn a_flipped_bit_is_refused_with_its_position_and_can_be_cut_off() {
    let mut node = start("SET a 1; SET balance 1000; SET b 2");
    node.kill();
    let at = fs::read_to_string(node.file.with_file_name(INCREMENT)).unwrap().find("*3\r\n$3\r\nSET\r\n$7").unwrap();
    replace(&node, INCREMENT, "\n1000", "\n9000");
    assert!(assert_refused(&node, "do not match their checksum").contains(&format!("{INCREMENT}: at byte {at},")));
    assert!(check(&node, &["--fix"]).0);
    restart(&mut node);
    assert_eq!(node.conn().ok("KEYS *").items().len(), 1);
}

#[test]
fn a_block_that_takes_several_appends_is_covered_whatever_its_values_contain() {
    let mut node = start("SET a 1");
    let (mut conn, value) = (node.conn(), "v".repeat(9 << 20) + "\r\n#SUM:0:0000000000000000\r\n");
    conn.ok("MULTI");
    conn.argv(&["SET", "large", &value]);
    conn.ok("SET b 2");
    conn.ok("EXEC");
    node.kill();
    restart(&mut node);
    assert!(node.conn().ok("GET large").text() == value);
    node.kill();
    replace(&node, INCREMENT, "vv", "vw");
    assert_refused(&node, "do not match their checksum");
}

#[test]
fn an_edit_is_accepted_on_request_and_starts_a_new_history() {
    let mut node = start("SELECT 3; SET a 1; FLUSHALL; SET b 2");
    let id = node.info().text("master_replid").to_owned();
    node.stop();
    replace(&node, INCREMENT, &String::from_utf8(commands("FLUSHALL")).unwrap(), "");
    assert_refused(&node, "--accept-edits");
    assert!(check(&node, &["--accept-edits"]).0);
    for _ in 0..2 {
        restart(&mut node);
        assert!(node.info().text("db3").starts_with("keys=2,") && node.info().text("master_replid2") != id);
        node.kill();
    }
}

#[test]
fn commands_that_redis_appends_are_loaded_and_then_covered() {
    let mut node = start("MULTI; SET a 1; SET b 2; EXEC");
    node.kill();
    let checked = Command::new("redis-check-aof").arg(node.file.with_file_name(INCREMENT)).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
    let mut redis = in_folder_of(&node, Launch::redis()).start();
    wait_until("Redis has loaded the files", || !redis.conn().cmd("SET c foreign").is_error());
    redis.stop();
    restart(&mut node);
    assert_eq!(node.conn().ok("DBSIZE").int(), 3);
    node.kill();
    replace(&node, INCREMENT, "foreign", "Foreign");
    assert_refused(&node, "do not match their checksum");
}

#[test]
fn parts_that_do_not_continue_each_other_are_refused() {
    let mut node = start("SET a 1; CONFIG SET rdb-key-save-delay 100000000; BGREWRITEAOF; SET b 2");
    node.kill();
    let manifest = fs::read_to_string(node.file.with_file_name(MANIFEST)).unwrap();
    let [base, first, second] = manifest.split_inclusive('\n').collect::<Vec<_>>()[..] else { panic!("{manifest}") };
    let older = fs::read_to_string(node.file.with_file_name(INCREMENT)).unwrap();
    let later = fs::read_to_string(node.file.with_file_name(INCREMENT.replace('1', "2"))).unwrap();
    for (name, old, new, cause) in [
        (MANIFEST, base, "", "does not list"),
        (MANIFEST, first, "", "does not continue"),
        (MANIFEST, second, "", "has later writes"),
        (MANIFEST, "2 type i", "2 type h", "has later writes"),
        (MANIFEST, "1 type b", "0 type b", "'seq'"),
        (INCREMENT, &older[older.find('*').unwrap()..], "", "does not continue"),
        (INCREMENT, &older[..], &later[..], "does not continue"),
    ] {
        let sound = fs::read(node.file.with_file_name(name)).unwrap();
        replace(&node, name, old, new);
        assert_refused(&node, cause);
        fs::write(node.file.with_file_name(name), sound).unwrap();
    }
    restart(&mut node);
    assert_eq!(node.conn().ok("DBSIZE").int(), 2);
}
