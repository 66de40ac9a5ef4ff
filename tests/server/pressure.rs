//! A cache under pressure keeps its keys and its clients: one limit, provisional data, and credit for large work.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::conn::{Conn, Reply, encode};
use crate::common::container::Container;
use crate::common::{Launch, Server, data_bytes, info_number, ok, raise_open_files, wait_until, wait_until_data_fits};

const MIB: u64 = 1 << 20;

fn start(container: &Container, shards: usize, policy: &str) -> (Server, Conn) {
    let args = format!("--shards {shards} --shards-active {shards} --maxmemory 75% --maxmemory-policy {policy}");
    let server = container.start(&args.split(' ').collect::<Vec<_>>());
    let conn = server.conn();
    (server, conn)
}

fn fill(conn: &mut Conn, mib: u64) {
    let value = "v".repeat(100_000);
    while data_bytes(conn) < mib * MIB {
        let first = conn.ok("DBSIZE").int();
        (first..first + 10).for_each(|key| assert_eq!(conn.argv(&["SET", &format!("filler{key}"), &value]), ok()));
    }
}

#[test]
fn only_measured_memory_lowers_the_limit_and_then_also_for_refusals() {
    raise_open_files(5000);
    for container in Container::of_each_version(256 * MIB) {
        let (server, mut conn) = start(&container, 2, "volatile-lru");
        fill(&mut conn, 165);
        let mut pool: Vec<Conn> = (0..2000).map(|_| server.conn()).collect();
        pool.iter_mut().for_each(|client| _ = client.ok("PING"));
        let wait_for_limit = |conn: &mut Conn, kernel_mib: u64, mib: u64| {
            container.set_kernel_bytes(kernel_mib * MIB);
            wait_until("the limit follows", || info_number(conn, "effective_maxmemory") == mib * MIB);
        };
        wait_for_limit(&mut conn, 9, 191);
        wait_for_limit(&mut conn, 8, 192);
        let holders = pool[..5].iter_mut().map(|client| client.cmd("SET lock 1 NX EX 600")).filter(|it| *it == ok());
        assert_eq!((holders.count(), info_number(&mut conn, "evicted_keys")), (1, 0));
        wait_for_limit(&mut conn, 39, 161);
        wait_until("the lock is evicted", || conn.ok("EXISTS lock").int() == 0);
        wait_until("no other lock is granted", || conn.cmd("SET lock 1 NX EX 600").is_error());
        drop(pool);
        wait_for_limit(&mut conn, 39, 192);
        wait_until("writes resume", || conn.cmd("SET new 1") == ok());
    }
}

#[test]
fn temporary_keys_evict_nothing_even_beside_other_writers() {
    let copies = "for n = 2, #KEYS do redis.call('COPY', KEYS[1], KEYS[n]) redis.call('BITCOUNT', KEYS[n]) end \
        for n = 1, 1000000 do end return redis.call('DEL', unpack(KEYS, 2))";
    let block = |keys: &str, more: &str| {
        let (source, targets) = keys.split_once(' ').unwrap();
        let steps: String = targets.split(' ').map(|key| format!("BITOP NOT {key} {source}\n")).collect();
        format!("MULTI\n{steps}{more}DEL {targets}\nEXEC\n")
    };
    for shards in ["1", "3"] {
        let server =
            Server::basalt(&["--shards", shards, "--shards-active", shards, "--maxmemory-policy", "allkeys-lru"]);
        let (mut conn, mut writer) = (server.conn(), server.conn());
        fill(&mut conn, 30);
        conn.ok("SETRANGE {s} 3000000 x");
        let limit = data_bytes(&mut conn) + MIB;
        conn.ok(&format!("CONFIG SET maxmemory {limit}"));
        for keys in ["{s} a b c d e", "{s} {s}a {s}b {s}c {s}d {s}e"] {
            for lines in [block(keys, ""), block(keys, "DBSIZE\n"), format!("EVAL \"{copies}\" 6 {keys}\n")] {
                let is_done = AtomicBool::new(false);
                let last = std::thread::scope(|scope| {
                    scope.spawn(|| {
                        for key in (0..9).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                            writer.ok(&format!("SET tiny{key} 1"));
                        }
                    });
                    conn.send_raw(lines.as_bytes()).unwrap();
                    let mut replies: Vec<_> = lines.lines().map(|_| conn.read()).collect();
                    is_done.store(true, Ordering::Relaxed);
                    replies.pop().unwrap().unwrap()
                });
                let deleted = if let Reply::Array(replies) = &last { replies.last().unwrap() } else { &last };
                assert_eq!((deleted.int(), info_number(&mut conn, "evicted_keys")), (5, 0), "{shards} shards: {lines}");
            }
        }
        // What a block keeps counts once it has ended.
        ["MULTI", "COPY {s} a", "COPY {s} b", "EXEC"].iter().for_each(|line| _ = conn.ok(line));
        wait_until_data_fits(&mut conn, limit);
    }
}

#[test]
fn blocks_that_do_not_fit_side_by_side_all_run() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 2, "allkeys-lru");
    fill(&mut conn, 88);
    // The last blocks each take most of the headroom, and arrive over more than a second.
    for (clients, count, bytes, pause_ms) in [(24, 400, 4000, 2), (24, 16, 100_000, 2), (4, 50, 100_000, 20)] {
        let sets = (0..count).flat_map(|key| encode(&["SET", &key.to_string(), &"v".repeat(bytes)]));
        let block = &[encode(&["MULTI"]), sets.collect(), encode(&["EXEC"])].concat();
        std::thread::scope(|scope| {
            for mut client in (0..clients).map(|_| server.conn()) {
                scope.spawn(move || {
                    for part in block.chunks(50_000) {
                        client.send_raw(part).unwrap();
                        std::thread::sleep(Duration::from_millis(pause_ms));
                    }
                    (0..=count).for_each(|_| assert!(!client.read().unwrap().is_error()));
                    assert_eq!(client.read().unwrap().items(), vec![ok(); count]);
                });
            }
        });
    }
    assert_eq!(info_number(&mut conn, "evicted_clients"), 0);
}

#[test]
fn a_stampede_of_large_writes_leaves_room_to_finish_them() {
    let Some(container) = Container::of_each_version(192 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 2, "allkeys-lru");
    fill(&mut conn, 88);
    let members = (0..375).map(|member| format!("{member:08000}"));
    let request = &encode(&Vec::from_iter(["SADD".into(), "set".into()].into_iter().chain(members)));
    let mut held = Vec::new();
    std::thread::scope(|scope| {
        let writers = [(); 160].map(|()| server.conn()).map(|mut client| {
            scope.spawn(move || {
                client.send_raw(request).unwrap();
                assert!(!client.read().unwrap().is_error());
            })
        });
        while writers.iter().filter(|writer| writer.is_finished()).count() < 120 {
            held.push(info_number(&mut conn, "mem_clients_normal") / MIB);
        }
    });
    held.sort_unstable();
    // The last quarter of the headroom is for the request that runs, with its copies.
    let median_mib = held[held.len() / 2];
    assert!(median_mib < 40, "{median_mib} MiB");
}

#[test]
fn a_long_mget_of_short_strings_never_waits_for_credit() {
    for (container, shards) in Container::of_each_version(128 * MIB).iter().zip(["1", "2"]) {
        let launch = Launch::basalt().through(&[&container.wrapper()[..], &["env", "BASALT_SWARM="]].concat());
        let server = launch.args(&["--shards", shards, "--shards-active", shards, "--maxmemory", "64mb"]).start();
        let mut conn = server.conn();
        conn.ok(&format!("MSET a 1 b 2 long {}", "v".repeat(9000)));
        assert_eq!(conn.ok(&format!("MGET{}", " a b".repeat(5000))).items().len(), 10_000);
        assert!(!server.log().contains("waits for credit"), "{}", server.log());
    }
}

#[test]
fn a_burst_of_mgets_of_the_longest_copied_strings_costs_no_connection() {
    let Some(container) = Container::of_each_version(192 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 4, "allkeys-lru");
    let value = "v".repeat(16_000);
    for key in 0..3600 {
        conn.argv(&["SET", &key.to_string(), &value]);
    }
    // The reply just outgrows a buffer, which then doubles.
    let request = (0..130).fold("MGET".to_owned(), |line, key| format!("{line} {key}")) + "\r\n";
    for _ in 0..4 {
        let clients = [(); 80].map(|()| server.conn());
        std::thread::scope(|scope| {
            server.signal(libc::SIGSTOP);
            for mut client in clients {
                client.send_raw(request.as_bytes()).unwrap();
                scope.spawn(move || assert_eq!(client.read().unwrap().items().len(), 130));
            }
            server.signal(libc::SIGCONT);
        });
    }
}

/// Stores 1 MB as strings and as a list, and returns the MGET for the strings.
fn store_items(conn: &mut Conn) -> String {
    let value = "v".repeat(4000);
    for key in 0..250 {
        conn.argv(&["SET", &key.to_string(), &value]);
        conn.argv(&["RPUSH", "list", &value]);
    }
    (0..250).fold("MGET".to_owned(), |line, key| format!("{line} {key}"))
}

#[test]
fn a_burst_of_large_replies_stays_within_the_container_on_every_path() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    for shards in [1, 4] {
        let (server, mut conn) = start(&container, shards, "allkeys-lru");
        let mget = store_items(&mut conn);
        fill(&mut conn, 188);
        let before = server.peak_rss();
        for lines in [
            format!("{mget}\n"),
            format!("WATCH w\nMULTI\n{mget}\nEXEC\n"),
            "LRANGE list 0 -1\n".to_owned(),
            "LRANGE list 0 -1\nLLEN list\n".to_owned(),
            "MULTI\nLRANGE list 0 -1\nEXEC\n".to_owned(),
            "EVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 list\n".to_owned(),
            // The first script of the burst is slow, so the others queue for its lock.
            "EVAL \"if redis.call('INCR', KEYS[2]) == 2 then for n = 1, 9e6 do end end \
                return redis.call('LRANGE', KEYS[1], 0, -1)\" 2 list {list}calls\n"
                .to_owned(),
        ] {
            let read = |conn: &mut Conn| lines.lines().map(|_| conn.read().unwrap()).collect::<Vec<_>>();
            conn.send_raw(lines.as_bytes()).unwrap();
            let expected = read(&mut conn);
            let mut clients = [(); 100].map(|()| server.conn());
            // Small replies open the clients' windows.
            clients.iter_mut().for_each(|client| (0..3).for_each(|_| _ = client.ok("MGET a b c d")));
            std::thread::scope(|scope| {
                server.signal(libc::SIGSTOP);
                for client in &mut clients {
                    client.send_raw(lines.as_bytes()).unwrap();
                    scope.spawn(|| {
                        let replies = read(client);
                        assert!(replies == expected, "{lines:.40}: {:.200}", format!("{replies:?}"));
                    });
                }
                server.signal(libc::SIGCONT);
            });
            let grown = server.peak_rss() - before;
            assert!(grown < 48 * MIB, "{} MiB on {shards} shards: {lines:.40}", grown / MIB);
        }
        assert_eq!((info_number(&mut conn, "evicted_clients"), info_number(&mut conn, "evicted_keys")), (0, 0));
    }
}

#[test]
fn slow_readers_keep_their_connections_and_stalled_ones_make_way() {
    let Some(container) = Container::of_each_version(128 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 2, "allkeys-lru");
    let mget = store_items(&mut conn);
    fill(&mut conn, 88);
    let ask = || {
        let mut client = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        client.write_all("LRANGE list 0 -1\n".repeat(8).as_bytes()).unwrap();
        client
    };
    let is_slow = &AtomicBool::new(true);
    std::thread::scope(|scope| {
        for mut reader in [(); 4].map(|()| ask()) {
            scope.spawn(move || {
                for _ in 0..400 {
                    reader.read_exact(&mut [0; 20_000]).unwrap();
                    std::thread::sleep(Duration::from_millis(if is_slow.load(Ordering::Relaxed) { 30 } else { 0 }));
                }
            });
        }
        let _stalled = [(); 16].map(|()| ask());
        wait_until("stalled clients are closed", || {
            assert_eq!(conn.argv(&["SET", "small", &"v".repeat(100_000)]), ok());
            ["MULTI", "HGETALL none", "EXEC", "MGET a b c d e f g h i j"].iter().for_each(|line| _ = conn.ok(line));
            info_number(&mut conn, "evicted_clients") > 0
        });
        is_slow.store(false, Ordering::Relaxed);
        assert_eq!(conn.ok(&mget).items().len(), 250);
    });
}

#[test]
fn keys_does_not_wait_for_stalled_readers() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 1, "allkeys-lru");
    fill(&mut conn, 185);
    store_items(&mut conn);
    let mut stalled = [(); 30].map(|()| server.conn());
    stalled.iter_mut().for_each(|reader| reader.send_raw("LRANGE list 0 -1\n".repeat(8).as_bytes()).unwrap());
    for _ in 0..10 {
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(conn.ok("KEYS lis?").items().len(), 1);
    }
}

#[test]
fn the_memory_of_a_burst_comes_back_on_many_shards() {
    let server = Server::basalt(&["--shards", "63", "--shards-active", "63"]);
    let mget = store_items(&mut server.conn());
    let request = format!("{mget}{}\n", &mget["MGET".len()..]);
    let mut clients = [(); 100].map(|()| server.conn());
    clients.iter_mut().for_each(|client| _ = client.ok("MGET a b c d"));
    let before = server.rss();
    for _ in 0..3 {
        clients.iter_mut().for_each(|client| client.send_raw(request.as_bytes()).unwrap());
        clients.iter_mut().for_each(|client| assert_eq!(client.read().unwrap().items().len(), 500));
    }
    wait_until("the buffers are returned", || server.rss() < before + 45 * MIB);
}

#[test]
fn suppressed_replies_keep_no_buffers() {
    for shards in ["1", "3"] {
        let server = Server::basalt(&["--shards", shards, "--shards-active", shards]);
        let mut conn = server.conn();
        let lines = format!("CLIENT REPLY OFF\n{}\nINCR done\n", store_items(&mut conn));
        let mut clients = [(); 20].map(|()| server.conn());
        clients.iter_mut().for_each(|client| client.send_raw(lines.as_bytes()).unwrap());
        wait_until("all have run", || conn.ok("INCRBY done 0").int() == 20);
        wait_until("the buffers are freed", || info_number(&mut conn, "mem_not_counted_for_evict") < 2 * MIB);
    }
}

#[test]
fn large_values_wait_until_their_copies_for_a_replica_fit() {
    let Some(container) = Container::of_each_version(512 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 2, "allkeys-lru");
    conn.ok("CONFIG SET repl-diskless-sync-delay 0");
    let _replica = Server::basalt(&["--replicaof", "127.0.0.1", &server.port.to_string()]);
    fill(&mut conn, 370);
    wait_until("the replica has all data", || conn.ok("WAIT 1 100").int() == 1);
    let value = &"v".repeat(12 * MIB as usize);
    std::thread::scope(|scope| {
        for mut client in [(); 12].map(|()| server.conn()) {
            scope.spawn(move || assert_eq!(client.argv(&["SET", "large", value]), ok()));
        }
    });
}

#[test]
fn a_slow_upload_does_not_hold_other_large_writes() {
    let Some(container) = Container::of_each_version(256 * MIB).pop() else { return };
    let (server, mut conn) = start(&container, 2, "allkeys-lru");
    fill(&mut conn, 188);
    let request = encode(&["SET", "slow", &"v".repeat(9 * MIB as usize)]);
    let (head, mut rest) = request.split_at(8 * MIB as usize);
    let mut slow = server.conn();
    slow.send_raw(head).unwrap();
    std::thread::scope(|scope| {
        let other = scope.spawn(|| assert_eq!(conn.argv(&["SET", "other", &"v".repeat(2_000_000)]), ok()));
        while !other.is_finished() {
            slow.send_raw(rest.split_off(..100).expect("the other write ends first")).unwrap();
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    slow.send_raw(rest).unwrap();
    assert_eq!(slow.read().unwrap(), ok());
}

#[test]
fn the_locks_of_large_requests_leave_no_data_behind() {
    let server = Server::basalt(&["--shards", "2", "--shards-active", "2"]);
    let keys: String = (0..1500).map(|key| format!(" {key}")).collect();
    let block = format!("WATCH w\nMULTI\nEXISTS{keys}\nEXEC\n");
    let run = |clients: &mut [Conn]| {
        server.signal(libc::SIGSTOP);
        clients.iter_mut().for_each(|client| client.send_raw(block.as_bytes()).unwrap());
        server.signal(libc::SIGCONT);
        clients.iter_mut().for_each(|client| block.lines().for_each(|_| assert!(!client.read().unwrap().is_error())));
    };
    let mut clients = [(); 100].map(|()| server.conn());
    clients.chunks_mut(1).for_each(run);
    let before = data_bytes(&mut clients[0]);
    run(&mut clients);
    wait_until("the data is as before", || data_bytes(&mut clients[0]) < before + MIB / 2);
}
