//! `maxmemory` as a percentage, the headroom of a container, and the warning about its limit.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::conn::{Conn, Reply, encode, is_gone};
use crate::common::container::Container;
use crate::common::{
    Launch, Server, config, free_port, info_number, pong, raise_open_files, wait_until, wait_until_data_fits,
};

const MIB: u64 = 1 << 20;
const WARNING: &str = "The kernel kills the node";

#[test]
fn clients_that_do_not_read_are_closed_before_the_container_is_full() {
    for container in Container::of_each_version(64 * MIB).iter().take(1) {
        let server = container.start(&["--shards", "2", "--maxmemory", "25%", "--maxmemory-policy", "allkeys-lru"]);
        let mut conn = server.conn();
        conn.argv(&["SET", "k", &"v".repeat(10_000)]);
        // One reply of 10 MB each, which no pause can prevent.
        let mut readers = [(); 8].map(|()| server.conn());
        readers.iter_mut().for_each(|reader| reader.send(&[&["MGET"][..], &["k"; 1000]].concat()).unwrap());
        wait_until("some are closed", || server.log().contains("headroom"));
        wait_until("the rest fits", || info_number(&mut conn, "used_memory") < 48 * MIB);
        assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
    }
}

/// Starts a cache that has about 23 MiB of headroom in a container of 128 MiB.
fn full_cache(container: &Container) -> (Server, Conn) {
    cache_of(container, 64)
}

/// Starts a cache that is 2 MiB short of full.
fn cache_of(container: &Container, data_mib: u64) -> (Server, Conn) {
    let server = container.start(&["--shards", "2", "--shards-active", "2", "--maxmemory-policy", "allkeys-lru"]);
    let mut conn = server.conn();
    (0..data_mib).for_each(|key| _ = conn.ok(&format!("SETRANGE {key} {} x", MIB - 1)));
    conn.argv(&["SET", "k", &"v".repeat(10_000)]);
    let limit = info_number(&mut conn, "used_memory") + 2 * MIB;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    conn.argv(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0"]);
    (server, conn)
}

#[test]
fn a_client_that_outgrows_the_headroom_is_closed_and_logged() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    let (mut small, padding) = (server.conn(), "p".repeat(5000));
    small.send_raw(&encode(&["GET", "k"]).repeat(1000)).unwrap();
    let floods = [
        ("PING", encode(&["MGET", "k", &padding])),
        ("CLIENT NO-EVICT on", encode(&["ECHO", &padding])),
        ("BLPOP queue 0", encode(&["EXISTS", &padding])),
        ("MULTI", encode(&["EXISTS", &padding])),
        ("SUBSCRIBE c", encode(&["PUBLISH", "c", &padding])),
    ];
    for (number, (first, request)) in floods.into_iter().enumerate() {
        let mut client = server.conn();
        let id = client.cmd("CLIENT ID").int();
        client.send_raw(format!("{first}\r\n").as_bytes()).unwrap();
        let mut publisher = server.conn();
        let writer = if first == "SUBSCRIBE c" { &mut publisher } else { &mut client };
        writer.set_timeout(Duration::from_secs(30));
        let is_logged = || server.log().contains(&format!("Evicting client: id={id} "));
        let mut sent_mb = 0;
        while !is_logged() && writer.send_raw(&request.repeat(200)).is_ok() {
            sent_mb += 1;
            let is_bounded = sent_mb < 200 && info_number(&mut conn, "used_memory") < 122 * MIB;
            assert!(is_bounded, "{first}, after {sent_mb} MB: {}", conn.cmd("CLIENT LIST").text());
        }
        assert!(is_logged(), "{first}, after {sent_mb} MB: {}", conn.cmd("CLIENT LIST").text());
        assert_eq!(info_number(&mut conn, "evicted_clients"), number as u64 + 1, "{}", server.log());
    }
    assert!((0..1000).all(|_| small.read().unwrap().bytes().len() == 10_000));
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}

#[test]
fn an_oversized_reply_leaves_the_other_replies_of_its_bundle_whole() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    conn.argv(&["SET", "k", &"v".repeat(16_000)]);
    let (value, keys) = (conn.cmd("GET k"), ["k", "a", "b", "k"]);
    let oversized = format!("MGET a b {}\r\n", "k ".repeat(7600));
    for _ in 0..10 {
        let mut clients: Vec<Conn> = (0..7).map(|_| server.conn()).collect();
        // Small replies open the clients' windows.
        (0..700).for_each(|turn| _ = clients[turn % 7].cmd("MGET a b c d"));
        server.signal(libc::SIGSTOP);
        clients[0].send_raw(oversized.as_bytes()).unwrap();
        let pipeline = keys.map(|key| format!("GET {key}\r\n")).concat() + "PING\r\n";
        clients[1..].iter_mut().for_each(|client| client.send_raw(pipeline.as_bytes()).unwrap());
        server.signal(libc::SIGCONT);
        assert!(clients[0].read().is_err_and(|error| is_gone(&error)));
        for client in &mut clients[1..] {
            for expected in [&value, &Reply::NilBulk, &Reply::NilBulk, &value, &pong()] {
                assert_eq!(&client.read().unwrap(), expected);
            }
        }
    }
}

#[test]
fn a_command_whose_copies_do_not_fit_fails_alone() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    // The log and the counters must not blame a limit that was not reached.
    conn.argv(&["CONFIG", "SET", "client-output-buffer-limit", "normal 1gb 0 0"]);
    let keys = ["a", "b", "c", "d"];
    keys.iter().for_each(|key| _ = conn.ok(&format!("COPY k {key}")));
    for (number, keys) in [vec!["k"; 50_000], keys.repeat(12_500)].iter().enumerate() {
        let mut greedy = server.conn();
        greedy.send(&[&["MGET"][..], keys].concat()).unwrap();
        assert!(greedy.read_to_end().unwrap().is_empty() && server.log().contains("has no room for it"));
        assert_eq!(info_number(&mut conn, "evicted_clients"), number as u64 + 1);
    }
    let mut greedy = server.conn();
    greedy.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$64000000\r\n").unwrap();
    assert!(greedy.closed() && info_number(&mut conn, "evicted_clients") == 3);
    conn.ok("CONFIG SET appendonly yes");
    wait_until("the file is written", || server.log().contains("rewrite finished successfully"));
    let (evicted, value) = (info_number(&mut conn, "evicted_keys"), "v".repeat(12 * MIB as usize));
    assert!(conn.argv(&["SET", "large", &value]).text().starts_with("OOM"));
    conn.ok("MULTI");
    conn.argv(&["SET", "large", &value]);
    assert!(conn.cmd("EXEC").text().contains("OOM"));
    assert_eq!(info_number(&mut conn, "evicted_keys"), evicted);
}

/// Has all clients begin a request in turn, and then finish it together.
fn send_side_by_side(server: &Server, clients: usize, request: &[&str]) {
    let (request, mut conn) = (encode(request), server.conn());
    let (head, rest) = request.split_at(16_000);
    let mut clients: Vec<Conn> = (0..clients).map(|_| server.conn()).collect();
    for client in &mut clients {
        client.send_raw(head).unwrap();
        conn.ok("DBSIZE");
    }
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || assert_eq!(client.send_raw(rest).and_then(|()| client.read()).unwrap().int(), 0));
        }
    });
    assert_eq!((info_number(&mut conn, "evicted_keys"), info_number(&mut conn, "evicted_clients")), (0, 0));
}

#[test]
fn large_values_that_do_not_fit_side_by_side_arrive_one_after_another() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, _) = full_cache(&container);
    send_side_by_side(&server, 12, &["EXISTS", &"v".repeat(8 * MIB as usize)]);
}

#[test]
fn blocks_that_fit_alone_are_not_refused_while_others_wait_in_the_headroom() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let (server, mut conn) = cache_of(&container, 192);
    conn.ok("CONFIG SET appendonly yes auto-aof-rewrite-percentage 0");
    wait_until("the file is written", || server.log().contains("rewrite finished successfully"));
    // With its copies, a block takes more than half of the 16 MiB of headroom.
    let set = encode(&["SET", "k", &"v".repeat(10_000)]);
    let block = &[encode(&["MULTI"]), set.repeat(300), encode(&["EXEC"])].concat();
    let mut clients: Vec<Conn> = (0..32).map(|_| server.conn()).collect();
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || {
                client.send_raw(block).unwrap();
                assert_eq!((0..302).map(|_| client.read().unwrap()).find(Reply::is_error), None);
            });
        }
    });
}

#[test]
fn a_block_is_refused_if_its_many_small_commands_would_fill_the_container() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let (_server, mut conn) = cache_of(&container, 205);
    // Its arguments take less than half of the headroom.
    const COMMANDS: usize = 100_000;
    conn.ok("MULTI");
    for _ in 0..COMMANDS / 1000 {
        conn.send_raw(&encode(&["INCR", "n"]).repeat(1000)).unwrap();
        (0..1000).for_each(|_| assert_eq!(conn.read().unwrap().text(), "QUEUED"));
    }
    assert!(conn.cmd("EXEC").text().contains("OOM"));
    assert_eq!(conn.cmd("EXISTS n").int(), 0);
}

#[test]
fn values_wait_for_the_headroom_that_paused_writes_hold() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    // Longer than a stalled client is spared.
    conn.ok("CLIENT PAUSE 2500 WRITE");
    send_side_by_side(&server, 130, &["SREM", "set", &"v".repeat(256 << 10)]);
}

#[test]
fn a_burst_waits_in_its_sockets_and_costs_no_connection() {
    raise_open_files(5000);
    for (container, driver) in Container::of_each_version(64 * MIB).iter().zip(["auto", "epoll"]) {
        let limits = "--shards 2 --shards-active 2 --maxmemory 75% --maxmemory-policy allkeys-lru --io-driver";
        let server = container.start(&limits.split(' ').chain([driver]).collect::<Vec<_>>());
        let (mut conn, value) = (server.conn(), "v".repeat(10_000));
        (0..500).for_each(|key| _ = conn.ok(&format!("SETRANGE old{key} 100000 x")));
        let mut clients: Vec<Conn> = (0..800).map(|_| server.conn()).collect();
        // No write finishes during the pause, which lasts longer than a stalled client is spared.
        conn.ok("CLIENT PAUSE 1500 WRITE");
        server.signal(libc::SIGSTOP);
        for (key, client) in clients.iter_mut().enumerate() {
            client.send_raw(&encode(&["SET", &key.to_string(), &value]).repeat(2)).unwrap();
        }
        server.signal(libc::SIGCONT);
        assert_eq!(conn.cmd("PING"), pong());
        clients.iter_mut().for_each(|client| (0..2).for_each(|_| assert_eq!(client.read().unwrap().text(), "OK")));
        assert_eq!(info_number(&mut conn, "evicted_clients"), 0);
        // The kernel's memory for the connections has no other room.
        container.set_kernel_bytes(8 * MIB);
        wait_until_data_fits(&mut conn, 40 * MIB);
    }
}

#[test]
fn the_memory_limit_bounds_the_shards() {
    let Some(container) = Container::of_each_version(512 * MIB).pop() else { return };
    let server = container.start(&["--shards", "63", "--shards-active", "63", "--maxmemory", "75%"]);
    let mut conn = server.conn();
    assert!(server.log().contains("has room for 8 shards, not 63"), "{}", server.log());
    assert_eq!(info_number(&mut conn, "active_shards"), 8);
    container.set_limit(256 * MIB);
    wait_until("fewer shards serve", || info_number(&mut conn, "active_shards") == 4);
}

#[test]
fn config_set_refuses_shards_until_the_memory_limit_has_room() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let server = container.start(&["--shards", "6", "--shards-active", "6", "--maxmemory", "75%"]);
    let mut conn = server.conn();
    for (name, count) in [("shards", 7), ("shards", 6), ("shards-active", 5)] {
        let refused = conn.cmd(&format!("CONFIG SET {name} {count}")).text();
        assert!(refused.contains(&format!("'{name}') - The memory limit")), "{refused}");
        assert!(refused.contains(&format!("has room for 4 shards, not {count}")), "{refused}");
        assert_eq!(config(&mut conn, name), "6");
    }
    conn.ok("CONFIG SET maxmemory 50%");
    conn.ok("CONFIG SET shards 6");
    wait_until("all shards serve", || info_number(&mut conn, "active_shards") == 6);
}

#[test]
fn a_block_evicts_between_copies_that_would_fill_the_container() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let server = container.start(&["--shards", "2", "--maxmemory", "75%", "--maxmemory-policy", "volatile-lru"]);
    let mut conn = server.conn();
    conn.ok("SETRANGE source 7000000 x");
    (0..1000).for_each(|key| _ = conn.argv(&["SETEX", &key.to_string(), "999", &"v".repeat(100_000)]));
    conn.ok("MULTI");
    (0..5).for_each(|n| _ = conn.ok(&format!("COPY source copy{n}")));
    conn.ok("DEL source");
    assert_eq!(conn.ok("EXEC").items(), vec![Reply::Int(1); 6]);
}

#[test]
fn the_pages_of_evicted_values_are_used_again() {
    let server = Server::basalt(&["--shards", "1", "--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let (mut conn, value) = (server.conn(), "v".repeat(6_000_000));
    let [before, after] = [0..30, 30..80].map(|keys| {
        keys.for_each(|key| assert_eq!(conn.argv(&["SET", &key.to_string(), &value]).text(), "OK"));
        let stat = fs::read_to_string(format!("/proc/{}/stat", server.pid())).unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(7).unwrap().parse::<usize>().unwrap()
    });
    assert!((after - before) * 4096 < 50 * value.len() / 4, "{} page faults", after - before);
}

#[test]
fn a_stalled_replica_gives_way_to_a_waiting_value() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let server = container.start(&["--repl-diskless-sync-delay", "0"]);
    let (mut conn, mut replica) = (server.conn(), server.conn());
    replica.send(&["SYNC"]).unwrap();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    let value = "v".repeat(MIB as usize);
    (0..165).for_each(|_| assert_eq!(conn.argv(&["SET", "k", &value]).text(), "OK"));
    assert_eq!(info_number(&mut conn, "connected_slaves"), 1);
    assert_eq!(conn.argv(&["EXISTS", &value.repeat(60)]).int(), 0);
    assert!(server.log().contains("closed for lack of headroom"), "{}", server.log());
}

#[test]
fn large_replies_that_do_not_fit_side_by_side_are_built_one_after_another() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    let mut clients = [(); 80].map(|()| server.conn());
    clients.iter_mut().for_each(|client| _ = client.ok("PING"));
    let request = encode(&[&["MGET"][..], &["k"; 200]].concat());
    server.signal(libc::SIGSTOP);
    clients.iter_mut().for_each(|client| client.send_raw(&request).unwrap());
    // A reader whose thread has yet to start is a client that does not read, and may be closed.
    let started = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(move || {
                started.fetch_add(1, Ordering::Relaxed);
                assert_eq!(client.read().unwrap().items().len(), 200);
            });
        }
        wait_until("all readers run", || started.load(Ordering::Relaxed) == 80);
        server.signal(libc::SIGCONT);
    });
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}

/// Sends a short write to each of 400 long strings, which makes a snapshot queue their old values.
fn assert_snapshot_stays_within_the_headroom(pipeline: &str) {
    for (container, shards) in Container::of_each_version(256 * MIB).iter().zip(["1", "3"]) {
        let server = container.start(&["--shards", shards, "--shards-active", shards, "--rdb-key-save-delay", "1000"]);
        let mut conn = server.conn();
        // The values fill their allocations. Unused ends would become resident when the values are copied.
        (0..400).for_each(|key| _ = conn.argv(&["SET", &key.to_string(), &"v".repeat(458_000)]));
        // A new connection is light, so no time slice ends its turn.
        let (before, mut light) = (server.peak_rss(), server.conn());
        conn.ok("BGSAVE");
        light.send_raw(pipeline.as_bytes()).unwrap();
        pipeline.lines().for_each(|_| assert!(!light.read().unwrap().is_error()));
        let grown = server.peak_rss() - before;
        assert!(grown < 50 * MIB, "{shards} shards: {} MiB", grown / MIB);
    }
}

#[test]
fn changes_to_long_strings_wait_for_a_snapshot() {
    assert_snapshot_stays_within_the_headroom(&(0..400).map(|key| format!("SETRANGE {key} 0 x\n")).collect::<String>());
}

#[test]
fn a_block_that_expires_long_strings_during_a_snapshot_does_not_copy_them() {
    let commands: String = (0..400).map(|key| format!("EXPIRE {key} 1000\n")).collect();
    assert_snapshot_stays_within_the_headroom(&format!("MULTI\n{commands}EXEC\n"));
}

#[test]
fn a_percentage_is_reported_in_bytes_and_rewritten_as_a_percentage() {
    let server = Launch::basalt().config("node.conf", "maxmemory 100%\n").start();
    let mut conn = server.conn();
    let whole = info_number(&mut conn, "maxmemory");
    assert!(whole > 0 && whole <= info_number(&mut conn, "total_system_memory"), "{whole}");
    conn.ok("CONFIG SET maxmemory 75%");
    assert!(conn.cmd("CONFIG SET maxmemory 50% hz x").is_error());
    assert!(conn.cmd("CONFIG SET maxmemory 150%").is_error());
    assert_eq!(config(&mut conn, "maxmemory"), (whole * 3 / 4).to_string());
    assert_eq!(info_number(&mut conn, "maxmemory"), whole * 3 / 4);
    for (value, line) in [("75%", "maxmemory 75%"), ("1073741824", "maxmemory 1gb")] {
        conn.ok(&format!("CONFIG SET maxmemory {value}"));
        conn.ok("CONFIG REWRITE");
        let file = fs::read_to_string(server.dir().join("node.conf")).unwrap();
        assert!(file.lines().any(|has| has == line), "{file}");
    }
}

#[test]
fn a_percentage_follows_the_limit_of_the_container() {
    for container in Container::of_each_version(512 * MIB) {
        let server = container.start(&["--maxmemory", "75%", "--maxmemory-policy", "allkeys-lru", "--shards", "2"]);
        let mut conn = server.conn();
        assert_eq!(info_number(&mut conn, "maxmemory"), 384 * MIB);
        for key in 0..30 {
            conn.ok(&format!("SETRANGE key:{key} {MIB} x"));
        }
        container.set_limit(32 * MIB);
        wait_until("the node has shrunk", || info_number(&mut conn, "used_memory") < 25 * MIB);
        assert_eq!(config(&mut conn, "maxmemory"), (24 * MIB).to_string());
        assert!(!server.log().contains(WARNING), "{}", server.log());
    }
}

#[test]
fn the_log_warns_if_the_node_can_outgrow_its_container() {
    for container in Container::of_each_version(512 * MIB) {
        let server = container.start(&[]);
        assert!(server.log().contains("limit of 536870912 bytes, but maxmemory is not set"), "{}", server.log());
        for (value, warnings) in [("400mb", 1), ("1gb", 2), ("50%", 2), ("0", 3)] {
            server.conn().ok(&format!("CONFIG SET maxmemory {value}"));
            assert_eq!(server.log().matches(WARNING).count(), warnings, "{value}: {}", server.log());
        }
    }
}

#[test]
fn a_stalled_replica_does_not_push_the_node_out_of_its_container() {
    let Some(container) = Container::of_each_version(64 * MIB).pop() else { return };
    let args = ["--maxmemory", "75%", "--maxmemory-policy", "allkeys-lru", "--repl-diskless-sync-delay", "0"];
    let server = container.start(&args);
    let (mut conn, mut replica) = (server.conn(), server.conn());
    replica.send(&["PSYNC", "?", "-1"]).unwrap();
    wait_until("the replica is attached", || info_number(&mut conn, "connected_slaves") == 1);
    let value = "v".repeat(100_000);
    for key in 0..1000 {
        assert_eq!(conn.argv(&["SET", &key.to_string(), &value]).text(), "OK");
        let used = info_number(&mut conn, "used_memory");
        assert!(used < 56 * MIB, "{used} bytes after {key} keys");
        assert!(conn.ok("DBSIZE").int() >= key.min(400), "after {key} keys");
    }
    wait_until("the replica is dropped", || info_number(&mut conn, "connected_slaves") == 0);
    assert!(server.log().contains("closed for lack of headroom"), "{}", server.log());
}

#[test]
fn a_stalled_migration_target_does_not_push_the_source_out_of_its_container() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let [(_source, mut conn, _), (target, mut to_target, bus)] = [(); 2].map(|()| {
        let bus = free_port().to_string();
        let server =
            container.start(&["--cluster-enabled", "yes", "--cluster-port", &bus, "--enable-debug-command", "yes"]);
        let conn = server.conn();
        (server, conn, bus)
    });
    conn.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    conn.ok(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", target.port));
    let id = to_target.ok("CLUSTER MYID").text();
    wait_until("the nodes have met", || {
        [&mut conn, &mut to_target].into_iter().all(|conn| {
            conn.ok("CLUSTER INFO").text().contains("state:ok") && conn.ok("CLUSTER NODES").text().contains(&id)
        })
    });
    conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    conn.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 9999 NODE {id}"));
    let job = |conn: &mut Conn, field| conn.ok("CLUSTER GETSLOTMIGRATIONS").items()[0].get(field).unwrap().text();
    wait_until("the snapshot is sent", || job(&mut conn, "state") == "waiting-to-pause");
    // This leaves little headroom for a large write. Neither key is in a moving slot.
    conn.ok(&format!("SETRANGE {{a}}data {} x", 72 * MIB));
    assert_eq!(conn.argv(&["SET", "a", &"v".repeat(5 * MIB as usize)]).text(), "OK");
    assert_eq!(job(&mut conn, "state"), "waiting-to-pause");
    target.signal(libc::SIGSTOP);
    let value = "v".repeat(100_000);
    while job(&mut conn, "state") != "failed" {
        assert_eq!(conn.argv(&["SET", "b", &value]).text(), "OK");
        assert!(info_number(&mut conn, "used_memory") < 120 * MIB);
    }
    assert!(job(&mut conn, "message").contains("headroom"));
}

#[test]
fn writers_wait_for_a_slow_replica_that_the_headroom_has_no_room_for() {
    let Some(container) = Container::of_each_version(64 * MIB).pop() else { return };
    let server = container.start(&["--maxmemory", "8mb", "--repl-diskless-sync-delay", "0"]);
    let (mut conn, mut replica) = (server.conn(), TcpStream::connect(("127.0.0.1", server.port)).unwrap());
    replica.write_all(b"SYNC\r\n").unwrap();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    let reader = std::thread::spawn(move || {
        for _ in 0..70 {
            replica.read_exact(&mut vec![0; 1_000_000]).unwrap();
            std::thread::sleep(Duration::from_millis(15));
        }
    });
    let value = "v".repeat(1_000_000);
    (0..70).for_each(|_| assert_eq!(conn.argv(&["SET", "k", &value]).text(), "OK"));
    reader.join().unwrap();
}

#[test]
fn a_stalled_snapshot_is_abandoned_at_the_headroom_and_evicts_nothing() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = full_cache(&container);
    conn.ok("CONFIG SET repl-diskless-sync-delay 0");
    let mut replica = server.conn();
    replica.ok("REPLCONF capa eof");
    replica.send(&["PSYNC", "?", "-1"]).unwrap();
    wait_until("the snapshot runs", || info_number(&mut conn, "current_save_keys_processed") > 0);
    for key in 0..64 {
        conn.ok(&format!("SETRANGE {key} 0 y"));
        assert!(info_number(&mut conn, "mem_not_counted_for_evict") < 24 * MIB);
    }
    assert!(server.log().contains("A snapshot was abandoned"), "{}", server.log());
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}
