//! Disk faults: a full or missing disk, and files that are damaged or belong to another node. Clients and the operator
//! must be informed, and no further damage may occur.

use crate::common::{Conn, Kind, Launch, Node, shard_of, wait_until};
use crate::persistence::wait_loaded;
use crate::replication::support::{wait_link_up, wait_synced};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Limits the size of the node's files to `bytes`, or lifts the limit for `None`.
fn limit_files(node: &Node, bytes: Option<u64>) {
    let limit = libc::rlimit { rlim_cur: bytes.unwrap_or(libc::RLIM_INFINITY), rlim_max: libc::RLIM_INFINITY };
    let pid = node.server().pid() as libc::pid_t;
    // SAFETY: `limit` is read during the call; nothing is written.
    let done = unsafe { libc::prlimit(pid, libc::RLIMIT_FSIZE, &limit, std::ptr::null_mut()) };
    assert_eq!(done, 0, "{}", std::io::Error::last_os_error());
}

#[track_caller]
fn assert_refused(conn: &mut Conn, line: &str, prefix: &str) {
    let reply = conn.cmd(line);
    assert!(reply.is_error() && reply.text().starts_with(prefix), "{line}: {reply:?}");
}

#[test]
fn a_full_disk_stops_writers_until_there_is_room() {
    for policy in ["always", "everysec"] {
        let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", policy)]);
        let mut conn = node.conn();
        let value = "v".repeat(1000);
        (0..50).for_each(|i| drop(conn.ok(&format!("SET before:{i} {value}"))));
        wait_until("it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
        limit_files(&node, Some(60_000));
        let (mut other, mut written) = (node.conn(), 0);
        wait_until("writes are refused", || {
            // With `always`, these writes are neither acknowledged nor dropped.
            written += 1;
            other.send(&["SET", &format!("during:{written}"), &value]).unwrap();
            other.send(&["INCR", "count"]).unwrap();
            node.info().text("aof_last_write_status") == "err"
        });
        assert_refused(&mut conn, "SET a b", "MISCONF Errors writing to the AOF file");
        assert_eq!(conn.cmd("GET before:7").text(), value, "reads are still served");
        assert!(node.log().contains("Error writing to the AOF file"), "{}", node.log());
        limit_files(&node, None);
        wait_until("writes are taken again", || !conn.cmd("SET after it").is_error());
        // The shards learn of the disk error at different times.
        let (mut taken, mut counted) = (Vec::new(), 0);
        for i in 1..=written {
            taken.extend((!other.read().unwrap().is_error()).then_some(i));
            counted += usize::from(!other.read().unwrap().is_error());
        }
        assert!(node.log().contains("looks solved"));
        wait_until("all of it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
        node.kill();
        node.restart();
        wait_loaded(&node);
        let mut conn = node.conn();
        assert_eq!(conn.cmd("GET count").text(), counted.to_string(), "each is there once, {policy}");
        for i in taken {
            assert_eq!(conn.cmd(&format!("GET during:{i}")).text(), value, "{i} of {written}, {policy}");
        }
        assert_eq!(conn.cmd("GET after").text(), "it");
    }
}

#[test]
fn a_failed_snapshot_keeps_the_previous_one() {
    let mut node = Node::start(Kind::Basalt(2), &[("save", "10000 100000000")]);
    let mut conn = node.conn();
    conn.ok("SET kept yes");
    conn.ok("SAVE");
    let value = "v".repeat(1000);
    (0..100).for_each(|i| drop(conn.argv(&["SET", &format!("key:{i}"), &format!("{value}{i}")])));
    conn.ok("CONFIG SET rdbcompression no");
    limit_files(&node, Some(2000));
    assert_refused(&mut conn, "SAVE", "ERR");
    assert_refused(&mut conn, "SET a b", "MISCONF Redis is configured to save RDB snapshots");
    assert_eq!(node.info().text("rdb_last_bgsave_status"), "err");
    assert_eq!(conn.cmd("GET kept").text(), "yes");
    conn.ok("CONFIG SET stop-writes-on-bgsave-error no");
    conn.ok("SET a b");
    conn.ok("CONFIG SET stop-writes-on-bgsave-error yes");
    assert_refused(&mut conn, "SET a b", "MISCONF");
    wait_until("the file's thread has removed it", || !node.files().iter().any(|name| name.contains("temp")));
    node.kill();
    node.restart();
    wait_loaded(&node);
    let mut conn = node.conn();
    assert_eq!((conn.cmd("GET kept").text(), conn.cmd("DBSIZE").int()), ("yes".to_owned(), 1));
    conn.ok("SAVE");
}

#[test]
fn a_missing_folder_is_reported() {
    let node = Node::start(Kind::Basalt(1), &[("enable-protected-configs", "yes")]);
    let mut conn = node.conn();
    let gone = node.file.parent().expect("a folder").join("gone");
    fs::create_dir(&gone).unwrap();
    conn.ok(&format!("CONFIG SET dir {}", gone.display()));
    fs::remove_dir(&gone).unwrap();
    assert_refused(&mut conn, "SAVE", "ERR");
    fs::create_dir(&gone).unwrap();
    assert_refused(&mut conn, &format!("CONFIG SET dir {}/none", gone.display()), "ERR CONFIG SET failed");
    conn.ok(&format!("CONFIG SET dir {}", gone.display()));
    conn.ok("SAVE");
    assert!(gone.join("dump.rdb").exists());
}

#[test]
fn a_second_node_does_not_touch_the_files() {
    for directives in [&[("appendonly", "yes")][..], &[("save", "100 100")]] {
        let node = Node::start(Kind::Basalt(1), directives);
        let dir = node.file.parent().expect("a folder").display().to_string();
        let words: Vec<&str> = directives.iter().flat_map(|(name, value)| [*name, *value]).collect();
        let name = format!("--{}", words[0]);
        let (status, said) = Launch::basalt().args(&["--dir", &dir, &name, words[1]]).run();
        assert!(!status.success() && said.contains("another"), "{said}");
        node.conn().ok("SET still there");
    }
}

/// Returns the path of the last incremental AOF file.
fn increment(node: &Node) -> PathBuf {
    let folder = node.file.parent().expect("a folder").join("appendonlydir");
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    names.filter(|path| path.to_string_lossy().ends_with(".incr.aof")).max().expect("an increment")
}

fn append(path: &Path, bytes: &[u8]) {
    fs::OpenOptions::new().append(true).open(path).unwrap().write_all(bytes).unwrap();
}

#[test]
fn a_torn_tail_is_cut_and_other_damage_stops_the_start() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
    node.conn().ok("SET a 1");
    node.stop();
    let tails = [
        &b"*3\r\n$3\r\nSET\r\n$1\r\na"[..],
        b"*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n2\r\n",
        &[0; 9000],
    ];
    for tail in tails {
        let file = increment(&node);
        let whole = fs::read(&file).unwrap().len();
        append(&file, tail);
        node.restart();
        wait_loaded(&node);
        assert_eq!(node.conn().cmd("GET a").text(), "1");
        assert!(node.log().contains(&format!("it is cut to {whole} bytes")), "{}", node.log());
        node.stop();
        assert!(fs::read(&file).unwrap()[whole..].starts_with(b"#"), "it continues there");
    }
    let file = increment(&node);
    let whole = fs::read(&file).unwrap();
    append(&file, tails[0]);
    let text = node.config_file();
    let starts = |more: &str| {
        fs::write(&node.file, format!("{text}{more}\n")).unwrap();
        let launch = Launch::basalt();
        let words =
            ["--dir", &node.file.parent().unwrap().display().to_string(), "--appendonly", "yes"].map(str::to_owned);
        launch.config("c.conf", more).args(&words).run()
    };
    let (status, said) = starts("aof-load-truncated no");
    assert!(!status.success() && said.contains("Unexpected end of file") && said.contains("check-aof --fix"), "{said}");
    let middle = whole.windows(3).rposition(|name| name == b"SET").expect("a SET");
    let damaged = [&whole[..middle - 4], b"!", &whole[middle - 3..]].concat();
    fs::write(&file, &damaged).unwrap();
    let (status, said) = starts("");
    assert!(!status.success() && said.contains("Bad file format") && said.contains("at byte"), "{said}");
    assert_eq!(fs::read(&file).unwrap(), damaged, "it is left as it is");
}

#[test]
fn a_damaged_snapshot_stops_the_start() {
    let mut node = Node::start(Kind::Basalt(2), &[("save", "100 100")]);
    (0..100).for_each(|i| drop(node.conn().ok(&format!("SET key:{i} {}", "value".repeat(10)))));
    node.stop();
    let path = node.file.with_file_name("dump.rdb");
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x55;
    fs::write(&path, &bytes).unwrap();
    let dir = node.file.parent().unwrap().display().to_string();
    let (status, said) = Launch::basalt().args(&["--dir", &dir]).run();
    assert!(!status.success() && said.contains("dump.rdb") && said.contains("check-rdb"), "{said}");
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

#[test]
fn a_failed_rewrite_blocks_no_client() {
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes")]);
    let mut conn = node.conn();
    conn.ok(&format!("SET a {}", "v".repeat(10_000)));
    wait_until("it is in the file", || conn.cmd("WAITAOF 1 0 0").items()[0].int() == 1);
    limit_files(&node, Some(0));
    conn.cmd("BGREWRITEAOF");
    wait_until("it has failed", || node.info().text("aof_last_bgrewrite_status") == "err");
    limit_files(&node, None);
    conn.ok("SET b 1");
    conn.cmd("BGREWRITEAOF");
    wait_until("it goes well", || node.info().text("aof_last_bgrewrite_status") == "ok");
}

/// Simulates a full disk. The limit applies to the server log too, so it must exceed the log's length.
fn fill_disk(node: &Node) {
    limit_files(node, Some(60_000));
}

/// Sends a write that does not fit on the full disk.
fn write_too_much(node: &Node, conn: &mut Conn) {
    conn.send(&["SET", "unsaved", &"v".repeat(100_000)]).unwrap();
    wait_until("the disk has refused it", || node.info().text("aof_last_write_status") == "err");
}

#[test]
fn the_first_write_after_a_promotion_waits_for_the_disk() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", "always")]);
    node.replicate(primary.port);
    wait_link_up(&node);
    wait_until("its file has the primary's data", || node.info().number("aof_rewrites") > 0);
    node.promote();
    fill_disk(&node);
    let mut conn = node.conn();
    write_too_much(&node, &mut conn);
    assert_eq!(conn.try_read().unwrap(), None);
    limit_files(&node, None);
    assert_eq!(conn.read().unwrap().text(), "OK");
}

#[test]
fn a_multi_shard_read_waits_only_for_writes_that_it_sees() {
    let node = Node::start(Kind::Basalt(4), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let mut writer = node.conn();
    fill_disk(&node);
    write_too_much(&node, &mut writer);
    // A key on the same shard may be mistaken for the unsaved one.
    let elsewhere = |key: &&str| shard_of(key.as_bytes(), 4) != shard_of(b"unsaved", 4);
    let mut words: Vec<&str> =
        std::iter::once("EXISTS").chain(["a", "b", "c", "d"].into_iter().filter(elsewhere)).collect();
    let mut readers: Vec<Conn> = (0..8).map(|_| node.conn()).collect();
    readers.iter_mut().for_each(|reader| assert_eq!(reader.argv(&words).int(), 0));
    words.push("unsaved");
    readers.iter_mut().for_each(|reader| reader.send(&words).unwrap());
    wait_until("all have run", || node.conn().cmd("INFO commandstats").text().contains("cmdstat_exists:calls=16,"));
    readers.iter_mut().for_each(|reader| assert_eq!(reader.try_read().unwrap(), None));
    limit_files(&node, None);
    readers.iter_mut().for_each(|reader| assert_eq!(reader.read().unwrap().int(), 1));
}

#[test]
fn a_replica_with_a_full_disk_stops_reading_its_primary() {
    let primary = Node::start(Kind::Basalt(1), &[("repl-timeout", "60")]);
    let replica = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("repl-timeout", "60")]);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    wait_until("its file has the primary's data", || replica.info().number("aof_rewrites") > 0);
    fill_disk(&replica);
    let (mut conn, value) = (primary.conn(), "v".repeat(1 << 20));
    (0..65).for_each(|_| drop(conn.argv(&["SET", "a", &value])));
    wait_until("too much waits for the disk", || replica.info().number("aof_delayed_fsync") > 0);
    conn.ok("SET late 1");
    assert_eq!(conn.cmd("WAIT 1 300").int(), 0);
    limit_files(&replica, None);
    wait_synced(&primary, &[&replica]);
}
