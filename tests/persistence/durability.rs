//! Durability guarantees: what the files contain after a command's reply, a full sync, or a kill.

use crate::common::{Conn, Kind, Node, wait_until};
use crate::persistence::wait_loaded;
use crate::replication::support::fake::{await_psync, take_snapshot};
use crate::replication::support::wait_link_up;
use std::fs;
use std::net::TcpListener;

const SAVED: (&str, &str) = ("save", "10000 100000000");
const PROTECTED: (&str, &str) = ("enable-protected-configs", "yes");
/// Makes a snapshot of even one key take forever.
const ENDLESS_SAVE: &str = "CONFIG SET rdb-key-save-delay 1000000000";

fn crash(node: &mut Node) {
    node.kill();
    node.restart();
    wait_loaded(node);
}

fn keys(node: &Node) -> Vec<String> {
    node.conn().cmd("KEYS *").items().iter().map(|key| key.text()).collect()
}

/// Makes `node` a replica of a scripted primary, and returns the link after the replica's PSYNC.
fn follow_fake(node: &Node) -> Conn {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    node.replicate(listener.local_addr().unwrap().port());
    let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
    await_psync(&mut link).unwrap();
    link
}

fn send_snapshot(link: &mut Conn, snapshot: &[u8]) {
    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len());
    link.send_raw(&[head.as_bytes(), snapshot].concat()).unwrap();
}

#[test]
fn flushall_is_on_disk_when_it_is_answered() {
    let mut node = Node::start(Kind::Basalt(2), &[SAVED]);
    let library = "#!lua name=kept\nredis.register_function('one', function() return 1 end)";
    node.conn().argv(&["FUNCTION", "LOAD", library]);
    for lines in [
        &["FLUSHALL"][..],
        &["FLUSHALL ASYNC"],
        &["MULTI", "FLUSHALL", "EXEC"],
        &["EVAL return(redis.call('flushall')) 0"],
        &[ENDLESS_SAVE, "BGREWRITEAOF", "FLUSHALL"],
        &[ENDLESS_SAVE, "BGSAVE", "FLUSHALL"],
    ] {
        let mut conn = node.conn();
        ["SET a 1", "SAVE"].iter().chain(lines).for_each(|line| drop(conn.ok(line)));
        crash(&mut node);
        assert!(keys(&node).is_empty(), "{lines:?}");
        assert_eq!(node.conn().cmd("FCALL one 0").int(), 1);
    }
}

#[test]
fn flushall_succeeds_where_no_snapshot_exists_or_can_be_written() {
    let node = Node::start(Kind::Basalt(1), &[SAVED, PROTECTED]);
    let dir = node.file.with_file_name("gone");
    fs::create_dir(&dir).unwrap();
    let mut conn = node.conn();
    conn.ok(&format!("CONFIG SET dir {}", dir.display()));
    fs::remove_dir(&dir).unwrap();
    ["SET a 1", "FLUSHALL", "SET a 2"].iter().for_each(|line| drop(conn.ok(line)));
    assert_eq!(node.info().number("rdb_saves"), 0);
}

#[test]
fn flushall_and_the_end_of_appendonly_wait_for_the_append_only_file() {
    for (line, expected) in [("FLUSHALL", 0), ("CONFIG SET appendonly no", 2)] {
        let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
        let mut conn = node.conn();
        ["SET a 1", "CONFIG SET appendfsync always", "SET a 2", "CONFIG SET appendfsync no", "SET b 1", line]
            .iter()
            .for_each(|line| drop(conn.ok(line)));
        crash(&mut node);
        assert_eq!(keys(&node).len(), expected, "{line}");
    }
}

#[test]
fn a_new_dir_has_the_append_only_file_when_config_set_is_answered() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), PROTECTED]);
    let other = Node::start(Kind::Basalt(1), &[("appendonly", "yes")]);
    let mut conn = node.conn();
    conn.ok("SET a 1");
    let taken = conn.cmd(&format!("CONFIG SET dir {}", other.file.parent().unwrap().display()));
    assert!(taken.text().starts_with("ERR CONFIG SET failed"), "{taken:?}");
    let dir = node.file.with_file_name("new");
    fs::create_dir(&dir).unwrap();
    conn.ok("CONFIG SET rdb-key-save-delay 200000");
    conn.ok(&format!("CONFIG SET dir {}", dir.display()));
    node.write_file(&format!("{}dir {}\n", node.config_file(), dir.display()));
    crash(&mut node);
    assert_eq!(keys(&node), ["a"]);
}

#[test]
fn writes_resume_when_the_disk_has_recovered() {
    let nodes = ["SAVE", "FLUSHALL", "SHUTDOWN"].map(|line| {
        let node = Node::start(Kind::Basalt(1), &[SAVED]);
        let obstacle = node.file.with_file_name("dump.rdb");
        fs::create_dir(&obstacle).unwrap();
        let mut conn = node.conn();
        assert!(conn.cmd(line).is_error(), "{line}");
        wait_until("writes are refused", || conn.cmd("PING").is_error());
        fs::remove_dir(&obstacle).unwrap();
        node
    });
    for node in &nodes {
        wait_until("writes are accepted", || !node.conn().cmd("SET a 1").is_error());
    }
}

#[test]
fn a_full_synchronisation_replaces_the_snapshot() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    primary.conn().ok("SET new 1");
    for directives in [&[SAVED][..], &[]] {
        let mut node = Node::start(Kind::Basalt(2), directives);
        ["SET old 1", "SAVE"].iter().for_each(|line| drop(node.conn().ok(line)));
        node.replicate(primary.port);
        wait_link_up(&node);
        node.promote();
        wait_until("the data are saved", || node.info().number("rdb_saves") == 2);
        crash(&mut node);
        assert_eq!(keys(&node), ["new"]);
    }
}

#[test]
fn the_save_after_a_full_synchronisation_gives_way_to_clients() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    primary.conn().ok("SET a 1");
    let node = Node::start(Kind::Basalt(1), &[SAVED]);
    node.conn().ok(ENDLESS_SAVE);
    node.replicate(primary.port);
    wait_until("it saves", || node.info().number("rdb_bgsave_in_progress") == 1);
    node.set("rdb-key-save-delay", "0");
    node.conn().ok("SAVE");
}

#[test]
fn a_failed_full_synchronisation_does_not_empty_the_files() {
    for directive in [SAVED, ("appendonly", "yes")] {
        let mut node = Node::start(Kind::Basalt(1), &[directive]);
        ["SET old 1", "SAVE"].iter().for_each(|line| drop(node.conn().ok(line)));
        send_snapshot(&mut follow_fake(&node), b"REDIS0009\x00\x01k\x01v\xffchecksum");
        wait_until("the load has failed", || node.log().contains("Failed trying to load"));
        node.stop();
        node.restart();
        wait_loaded(&node);
        assert_eq!(keys(&node), ["old"], "{directive:?}");
    }
}

#[test]
fn a_full_synchronisation_waits_for_a_shutdown_and_resumes_if_that_is_aborted() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    primary.conn().ok("SET new 1");
    let snapshot = take_snapshot(primary.port).unwrap();
    for aborts in [false, true] {
        let mut node = Node::start(Kind::Basalt(1), &[SAVED, PROTECTED, ("repl-timeout", "60")]);
        let mut conn = node.conn();
        conn.ok("SET old 1");
        conn.ok(ENDLESS_SAVE);
        let mut link = follow_fake(&node);
        node.server().signal(libc::SIGTERM);
        wait_until("it saves", || node.info().number("rdb_bgsave_in_progress") == 1);
        send_snapshot(&mut link, &snapshot);
        wait_until("the snapshot has arrived", || node.log().contains("sync: receiving"));
        if aborts {
            conn.ok("SHUTDOWN ABORT");
            wait_link_up(&node);
        } else {
            // Changing `dir` restarts the final snapshot, this time without the delay.
            conn.ok("CONFIG SET rdb-key-save-delay 0");
            let dir = node.file.with_file_name("new");
            fs::create_dir(&dir).unwrap();
            conn.send(&["CONFIG", "SET", "dir", dir.to_str().unwrap()]).unwrap();
            wait_until("it ends", || node.log().contains("bye bye"));
            node.write_file(&format!("{}dir {}\n", node.config_file(), dir.display()));
            crash(&mut node);
        }
        assert_eq!(keys(&node), [if aborts { "new" } else { "old" }]);
    }
}

#[test]
fn temporary_files_of_killed_nodes_are_removed_and_no_others() {
    let mut node = Node::start(Kind::Basalt(1), &[SAVED]);
    let dir = node.file.parent().unwrap().to_owned();
    let temporary = |folder: &str| {
        let names = fs::read_dir(dir.join(folder)).into_iter().flatten().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.retain(|name| name.starts_with("temp-") && !name.ends_with(".begun"));
        names.sort();
        names
    };
    let begin = |node: &Node, line| ["SET a 1", ENDLESS_SAVE, line].iter().for_each(|line| drop(node.conn().ok(line)));
    let shared = [("dir", dir.to_str().unwrap()), ("dbfilename", "other.rdb")];
    let neighbour = Node::start(Kind::Basalt(1), &shared);
    begin(&neighbour, "BGSAVE");
    wait_until("the neighbour saves", || temporary("").len() == 1);
    fs::write(dir.join("temp-4999999.rdb"), "of a Redis in another container").unwrap();
    let others = temporary("");

    begin(&node, "BGSAVE");
    wait_until("the node saves", || temporary("").len() == 3);
    fs::write(dir.join(format!("temp-{}.rdb", node.server().pid())), "of an older release").unwrap();
    crash(&mut node);
    assert_eq!(temporary(""), others);

    begin(&node, "BGREWRITEAOF");
    wait_until("the node rewrites", || temporary("appendonlydir").len() == 1);
    crash(&mut node);
    assert!(temporary("appendonlydir").is_empty());
}

#[test]
fn a_background_save_has_nothing_that_its_client_did_afterwards() {
    let node = Node::start(Kind::Basalt(3), &[("appendonly", "yes")]);
    let dir = node.server().dir();
    // The connections are on different shards, and the first shard makes the cut.
    let mut conns = [(); 3].map(|()| node.conn());
    for round in 0..24 {
        let (conn, command) = (&mut conns[round % 3], ["BGSAVE", "BGREWRITEAOF"][round % 2]);
        conn.ok("SET key earlier");
        conn.send_raw(format!("{command}\r\nSET key later\r\nFLUSHDB\r\n").as_bytes()).unwrap();
        let replies = [(); 3].map(|()| conn.read().unwrap().text());
        assert!(replies[0].ends_with("started"), "{replies:?}");
        wait_until("the file is written", || {
            let info = node.info();
            info.number("rdb_bgsave_in_progress") + info.number("aof_rewrite_in_progress") == 0
        });
        let manifest = fs::read_to_string(dir.join("appendonlydir/appendonly.aof.manifest")).unwrap();
        let base = format!("appendonlydir/{}", manifest.split(' ').nth(1).unwrap());
        let bytes = fs::read(dir.join(["dump.rdb", &base][round % 2])).unwrap();
        assert!(bytes.windows(7).any(|value| value == b"earlier"), "{command} in round {round}");
    }
}

#[test]
fn a_background_save_in_a_block_is_scheduled_and_has_the_whole_block() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    let mut conn = node.conn();
    for line in ["MULTI", "SET a 1", "BGSAVE", "BGREWRITEAOF", "SET b 1"] {
        conn.ok(line);
    }
    let replies = conn.ok("EXEC").items();
    assert_eq!(replies[1].text(), "Background saving scheduled");
    assert!(replies[2].text().ends_with("rewriting scheduled"));
    wait_until("both are done", || node.info().number("rdb_saves") == 1 && node.info().number("aof_rewrites") == 1);
    crash(&mut node);
    assert_eq!(keys(&node).len(), 2);
}

#[test]
fn a_background_save_keeps_its_file_name() {
    let node = Node::start(Kind::Basalt(3), &[PROTECTED]);
    let mut conn = node.conn();
    conn.send_raw(b"BGSAVE\r\nCONFIG SET dbfilename later.rdb\r\n").unwrap();
    wait_until("the file is written", || node.info().number("rdb_saves") == 1);
    assert!(node.server().dir().join("dump.rdb").exists(), "{:?}", node.files());
}
