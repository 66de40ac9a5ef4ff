//! A node with the shards of a host with 64 CPUs: an inactive shard costs almost nothing.

use std::fs;

use crate::common::{Conn, Launch, Server, info_field, info_number, wait_until};

/// The target of 48 MiB, minus 9 MiB for the program and its libraries in a release build, plus 4 MiB for the larger
/// stacks of a debug build.
fn empty_node_bytes() -> u64 {
    if crate::common::is_test_build() { 43 << 20 } else { 39 << 20 }
}

fn start(args: &[&str]) -> Server {
    let common =
        ["--shards", "63", "--shards-balance", "yes", "--maxmemory", "20mb", "--repl-diskless-sync-delay", "0"];
    Launch::basalt().args(&common).args(args).start()
}

/// Returns the sum of an `smaps` field, in bytes, over all non-file mappings and the io_uring rings.
fn mapped_bytes(server: &Server, field: &str) -> u64 {
    let (mut is_file, mut kib) = (false, 0);
    for line in fs::read_to_string(format!("/proc/{}/smaps", server.pid())).unwrap().lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if !words[0].ends_with(':') {
            is_file = words.get(5).is_some_and(|path| path.starts_with('/'));
        } else if words[0] == field && !is_file {
            kib += words[1].parse::<u64>().unwrap();
        }
    }
    kib << 10
}

#[track_caller]
fn assert_small_and_writable(server: &Server, conn: &mut Conn, after: &str) {
    assert_eq!(conn.cmd("SET k v").text(), "OK", "after {after}");
    let resident = mapped_bytes(server, "Rss:");
    assert!(resident <= empty_node_bytes(), "{} MiB are resident after {after}", resident >> 20);
}

#[test]
fn an_empty_node_is_small_and_takes_writes() {
    for driver in ["auto", "epoll"] {
        let server = start(&["--io-driver", driver, "--shards-active", "1"]);
        let mut conn = server.conn();
        assert_small_and_writable(&server, &mut conn, "the start");
        for line in ["INFO everything", "DBSIZE", "FLUSHALL", "CONFIG SET hz 20", "SAVE", "CLIENT LIST", "KEYS *"] {
            conn.ok(line);
            assert_small_and_writable(&server, &mut conn, line);
        }
        // Every shard accepts connections, and must not keep the buffers for them.
        (0..200).for_each(|_| drop(server.conn().ok("PING")));
        assert_small_and_writable(&server, &mut conn, "many connections");

        let replica = start(&["--io-driver", driver, "--replicaof", "127.0.0.1", &server.port.to_string()]);
        let mut following = replica.conn();
        wait_until("the link is up", || info_field(&mut following, "master_link_status").unwrap() == "up");
        assert_small_and_writable(&server, &mut conn, "a full sync");
        following.ok("REPLICAOF NO ONE");
        assert_small_and_writable(&replica, &mut following, "a promotion");
    }
}

#[test]
fn a_node_takes_writes_when_all_its_shards_serve_clients() {
    let mut server = start(&["--shards-active", "1"]);
    let mut conn = server.conn();
    conn.ok("CONFIG SET shards-active 63");
    wait_until("all shards serve", || info_number(&mut conn, "active_shards") == 63);
    let mut clients: Vec<Conn> = (0..63).map(|_| server.conn()).collect();
    for (at, client) in clients.iter_mut().enumerate() {
        // Sends a message to every other shard.
        client.ok("DBSIZE");
        (0..20).for_each(|key| drop(client.ok(&format!("SET {at}:{key} v"))));
    }
    conn.ok("INFO everything");
    conn.ok("SET k v");
    assert_eq!(conn.ok("DBSIZE").int(), 63 * 20 + 1);
    // Shards whose rings were replaced still accept.
    (0..200).for_each(|_| drop(server.conn().ok("PING")));
    server.assert_healthy();
}

#[test]
fn data_gets_huge_pages() {
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if !setting.as_ref().is_ok_and(|setting| !setting.contains("[never]")) {
        crate::common::skip(&format!("this host gives no transparent huge pages: {setting:?}"));
        return;
    }
    let server = start(&["--shards-active", "1", "--maxmemory", "0", "--enable-debug-command", "yes"]);
    server.conn().ok("DEBUG POPULATE 30000 key 1000");
    wait_until("half of the data is in huge pages", || mapped_bytes(&server, "AnonHugePages:") >= 15_000_000);
}
