//! Connections under stress: slow readers, clients that are killed while they are served, a process out of descriptors.

use crate::common::conn::{Conn, Reply, encode, encode_into, wait_readable};
use crate::common::{Rng, Server, info_number, line_field, proc, seed, shard_of, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const MIB: u64 = 1024 * 1024;

/// Output that a non-reading client is sure to accumulate. Output stops growing at 64 MiB, of which the kernel buffers
/// a few megabytes.
const NEAR_THE_BOUND: u64 = 50 * MIB;

fn pong() -> Reply {
    Reply::Simple(b"PONG".to_vec())
}

/// Returns a client's line in CLIENT LIST, if it is connected.
fn client_line(conn: &mut Conn, id: i64) -> Option<String> {
    let list = conn.cmd("CLIENT LIST").text();
    list.lines().find(|line| line.starts_with(&format!("id={id} "))).map(str::to_owned)
}

fn output_bytes(conn: &mut Conn, id: i64) -> u64 {
    client_line(conn, id).and_then(|line| line_field(&line, "omem")?.parse().ok()).unwrap_or(0)
}

/// Returns a client with far more unread output than the kernel buffers, and its ID.
fn slow_reader(server: &Server, key: &str, replies: usize) -> (Conn, i64) {
    let mut slow = server.conn();
    let id = slow.cmd("CLIENT ID").int();
    slow.send_raw(&encode(&["GET", key]).repeat(replies)).unwrap();
    (slow, id)
}

#[test]
fn output_above_the_soft_limit_is_tolerated_for_its_time() {
    let server = Server::basalt(&["--shards", "2", "--client-output-buffer-limit", "normal 0 8mb 2"]);
    let mut conn = server.conn();
    conn.argv(&["SET", "k", &"v".repeat(100_000)]);
    let start = Instant::now();
    let (mut slow, id) = slow_reader(&server, "k", 300);
    wait_until("it is closed", || client_line(&mut conn, id).is_none());
    assert!(start.elapsed() >= Duration::from_secs(2), "closed after {:?}", start.elapsed());
    assert!(server.log().contains("output buffer limits"), "{}", server.log());
    if server.flavour == crate::common::Flavour::Basalt {
        assert_eq!(info_number(&mut conn, "client_output_buffer_limit_disconnections"), 1);
    }
    assert!(slow.read_to_end().unwrap().len() < 30_000_000);
    // A client that keeps reading gets below the limit in time, and stays connected.
    let (mut reader, id) = slow_reader(&server, "k", 300);
    for _ in 0..280 {
        assert_eq!(reader.read().unwrap().bytes().len(), 100_000);
    }
    wait_until("little is left of its output", || output_bytes(&mut conn, id) < 4 * MIB);
    let later = Instant::now() + Duration::from_secs(3);
    wait_until("more than the tolerated time has passed", || Instant::now() > later);
    for _ in 0..20 {
        assert_eq!(reader.read().unwrap().bytes().len(), 100_000);
    }
    assert_eq!(reader.cmd("PING"), pong());
}

/// Without a configured limit, backpressure bounds the output: further commands wait in the socket until the client
/// reads.
#[test]
fn output_without_a_limit_is_still_bounded() {
    const REPLIES: usize = 80_000;
    for shards in ["1", "2"] {
        let mut server = Server::basalt(&["--shards", shards]);
        if !server.is_basalt_or_skip("pausing clients that do not read") {
            return;
        }
        let mut conn = server.conn();
        // Small enough to be copied into the output: 800 MB in all.
        let value = "v".repeat(10_000);
        for i in 0..4 {
            conn.argv(&["SET", &format!("k:{i}"), &value]);
        }
        let before = server.rss();
        let mut slow = server.conn();
        let id = slow.cmd("CLIENT ID").int();
        let mut pipeline = Vec::new();
        for i in 0..REPLIES {
            encode_into(&mut pipeline, &["GET", &format!("k:{}", i % 4)]);
        }
        let mut writer = slow.writer();
        let sender = std::thread::spawn(move || writer.write_all(&pipeline));
        wait_until("its output has reached the bound", || output_bytes(&mut conn, id) > NEAR_THE_BOUND);
        for _ in 0..100 {
            assert_eq!(conn.cmd("PING"), pong());
        }
        let held = server.rss().saturating_sub(before);
        println!("{} MiB held for a client that does not read", held / MIB);
        assert!(held < 350 * MIB, "{} MiB held for a client that does not read", held / MIB);
        for i in 0..REPLIES {
            assert_eq!(slow.read().unwrap().bytes().len(), value.len(), "reply {i}");
        }
        sender.join().unwrap().unwrap();
        assert_eq!(slow.cmd("PING"), pong());
        wait_until("the memory is given back", || {
            conn.cmd("PING");
            server.rss() < before + 48 * MIB
        });
        server.assert_healthy();
    }
}

/// Hundreds of commands are in flight to other shards before the first reply reveals their size. They wait there until
/// the client reads.
#[test]
fn commands_in_flight_to_other_shards_wait_for_a_client_that_does_not_read() {
    const REQUESTS: usize = 800;
    const CLIENTS: usize = 3;
    let mut server = Server::basalt(&["--shards", "3"]);
    if !server.is_basalt_or_skip("commands in flight between shards") {
        return;
    }
    let mut conn = server.conn();
    let element = "v".repeat(1000);
    // Gigabytes of replies are compared as bytes, because parsing them would take most of the test's time.
    let replies: Vec<Vec<u8>> = (0..9).map(|list| encode(&vec![element.as_str(); 1000 + list])).collect();
    let mut received = Vec::new();
    // Lists of about a megabyte, with distinct lengths. First all are on one shard, remote for most clients, then on
    // all shards.
    for name in ["{one}", "all:"] {
        for list in 0..9 {
            conn.argv(&[&["RPUSH", &format!("{name}{list}")][..], &vec![element.as_str(); 1000 + list]].concat());
        }
        let before = server.peak_rss();
        let pipeline: Vec<u8> =
            (0..REQUESTS).flat_map(|i| encode(&["LRANGE", &format!("{name}{}", i % 9), "0", "-1"])).collect();
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let socket = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
            let mut slow = Conn::over(socket.try_clone().unwrap()).unwrap();
            let id = slow.cmd("CLIENT ID").int();
            slow.send_raw(&pipeline).unwrap();
            wait_until("its output has reached the bound", || output_bytes(&mut conn, id) > NEAR_THE_BOUND);
            clients.push((slow, socket));
        }
        for _ in 0..100 {
            for list in 0..9 {
                assert_eq!(conn.cmd(&format!("LLEN {name}{list}")), Reply::Int(1000 + list as i64));
            }
        }
        let held = (server.peak_rss() - before) / MIB;
        assert!(held < 300 * CLIENTS as u64, "{held} MiB held for clients that do not read");
        // One client disconnects, and the others read everything.
        let (leaving, socket) = clients.pop().expect("a client");
        drop(socket);
        leaving.reset();
        for (client, socket) in &mut clients {
            for (i, expected) in replies.iter().cycle().take(REQUESTS).enumerate() {
                received.resize(expected.len(), 0);
                socket.read_exact(&mut received).unwrap();
                assert!(received == *expected, "reply {i}");
            }
            assert_eq!(client.cmd("PING"), pong());
        }
    }
    server.assert_healthy();
}

/// A short list can refer to a long value a million times. Fetching it each time would take minutes, although the reply
/// is already over its limit.
#[test]
fn a_sort_ends_where_its_reply_has_no_more_room() {
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards, "--client-output-buffer-limit", "normal 8mb 0 0"]);
        let mut conn = server.conn();
        assert!(!conn.argv(&["SET", "{a}1", &"v".repeat(5_000_000)]).is_error());
        let elements = vec!["1"; 1_000_000];
        assert_eq!(conn.argv(&[&["RPUSH", "{a}list"][..], &elements[..]].concat()), Reply::Int(1_000_000));
        conn.send(&["SORT", "{a}list", "BY", "nosort", "GET", "{a}*"]).unwrap();
        assert_eq!(conn.read_to_end().unwrap().len(), 0, "a part of a reply was sent");
    }
}

/// A small command can request the same large value many times. The output limit is enforced while the reply is built,
/// not afterwards.
#[test]
fn a_single_reply_stops_at_the_output_limit() {
    const NAMES: usize = 40_000;
    for shards in ["1", "2"] {
        let mut server =
            Server::basalt(&["--shards", shards, "--client-output-buffer-limit", "normal 8mb 0 0", "--save", ""]);
        let mut conn = server.conn();
        let value = "v".repeat(16_000);
        // On either shard, and across both.
        for key in ["a", "b", "c", "d"] {
            conn.argv(&["SET", key, &value]);
            conn.argv(&["HSET", &format!("hash:{key}"), "f", &value]);
        }
        conn.argv(&["RPUSH", "{a}list", &value]);
        conn.argv(&["RPUSH", "{a}empty", ""]);
        let before = server.peak_rss();
        let requests = [
            format!("MGET{}", " a".repeat(NAMES)),
            format!("MGET{}", " b".repeat(NAMES)),
            format!("MGET{}", " a b c d".repeat(NAMES / 4)),
            format!("HMGET hash:a{}", " f".repeat(NAMES)),
            format!("SORT {{a}}list BY nosort{}", " GET #".repeat(NAMES)),
            format!("SORT {{a}}empty BY nosort{}", " GET hash:a*->f".repeat(NAMES / 2)),
        ];
        for request in &requests {
            let words: Vec<&str> = request.split(' ').collect();
            let mut alone = server.conn();
            alone.send(&words).unwrap();
            assert_eq!(alone.read_to_end().unwrap().len(), 0, "a part of a reply was sent");
            // A block has one reply, and runs to its end.
            let mut block = server.conn();
            block.ok("MULTI");
            for _ in 0..100 {
                block.argv(&[&["MGET"][..], &["a"; 300]].concat());
            }
            block.argv(&words);
            block.ok("INCR {a}blocks");
            block.send(&["EXEC"]).unwrap();
            // A block that fetches keys from another shard takes several ticks, so part of its reply has been sent by
            // then.
            block.read_to_end().unwrap();
        }
        let blocks = requests.len().to_string();
        wait_until("all blocks have run", || conn.cmd("GET {a}blocks").text() == blocks);
        // With its reply suppressed, the command is allowed to run.
        conn.send(&["CLIENT", "REPLY", "SKIP"]).unwrap();
        conn.send(&requests[0].split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(conn.cmd("PING"), pong());
        if server.flavour == crate::common::Flavour::Basalt {
            let taken = server.peak_rss() - before;
            assert!(taken < 200 * MIB, "{} MiB for replies that may take 8", taken / MIB);
        }
        server.assert_healthy();
    }
}

/// A sort key is stored once, however often its element occurs in the list.
#[test]
fn sorting_by_one_large_value() {
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        conn.argv(&[&["RPUSH", "l"][..], &["x"; 1000]].concat());
        conn.argv(&["SET", "weight:x", &"v".repeat(MIB as usize)]);
        let before = server.peak_rss();
        let sorted = conn.cmd("SORT l BY weight:* ALPHA GET # LIMIT 998 5");
        assert_eq!(sorted.items().iter().map(Reply::text).collect::<Vec<_>>(), ["x", "x"]);
        let taken = server.peak_rss() - before;
        assert!(taken < 80 * MIB, "{} MiB for a value of one", taken / MIB);
    }
}

/// A large value is sent from its own allocation. If it is built for the reply, as by DUMP, it must count as output
/// memory.
#[test]
fn values_made_for_a_reply_count_as_its_bytes_do() {
    const VALUE_BYTES: usize = 1 << 20;
    for (limit, held_mib) in [("normal 0 0 0", 350), ("normal 8mb 0 0", 80)] {
        let server =
            Server::basalt(&["--shards", "1", "--client-output-buffer-limit", limit, "--rdbcompression", "no"]);
        if !server.is_basalt_or_skip("bounding the output of a client that does not read") {
            return;
        }
        let mut conn = server.conn();
        conn.argv(&["SET", "k", &"v".repeat(VALUE_BYTES)]);
        let before = server.peak_rss();
        let mut slow = server.conn();
        if limit == "normal 0 0 0" {
            let id = slow.cmd("CLIENT ID").int();
            slow.send_raw(&encode(&["DUMP", "k"]).repeat(2000)).unwrap();
            wait_until("its output has reached the bound", || output_bytes(&mut conn, id) > NEAR_THE_BOUND);
        } else {
            slow.ok("MULTI");
            for _ in 0..200 {
                slow.argv(&["DUMP", "k"]);
            }
            slow.send(&["EXEC"]).unwrap();
            assert_eq!(slow.read_to_end().unwrap().len(), 0, "a part of a reply was sent");
        }
        assert_eq!(conn.cmd("PING"), pong());
        let held = (server.peak_rss() - before) / MIB;
        assert!(held < held_mib, "{held} MiB held with the limit '{limit}'");
    }
}

/// Random elements with repetition can exceed any memory, so they are generated as the client reads them.
#[test]
fn an_endless_reply_is_generated_as_it_is_read() {
    const ENDLESS: [&str; 3] = [
        "SRANDMEMBER s -9223372036854775807",
        "HRANDFIELD h -9223372036854775807",
        "ZRANDMEMBER z -9223372036854775807",
    ];
    for shards in ["1", "2"] {
        let mut server = Server::basalt(&["--shards", shards]);
        if !server.is_basalt_or_skip("making a reply while it is read") {
            return;
        }
        let mut conn = server.conn();
        let long = "x".repeat(1000);
        conn.ok(&format!("SADD s {long} yy"));
        conn.ok(&format!("HSET h {long} 1 yy 2"));
        conn.ok(&format!("ZADD z 1 {long} 2 yy"));
        let (before, used_before) = (server.rss(), info_number(&mut conn, "used_memory"));
        let mut clients = Vec::new();
        for line in ENDLESS.iter().cycle().take(12) {
            let mut client = server.conn();
            let id = client.cmd("CLIENT ID").int();
            client.send_raw(format!("{line}\r\nPING\r\n").as_bytes()).unwrap();
            clients.push((client, id));
        }
        for (_, id) in &clients {
            wait_until("its reply has begun", || output_bytes(&mut conn, *id) > 0);
        }
        // While no client reads, nothing is generated and the node is idle.
        let mut used = server.cpu();
        wait_until("the node is idle", || {
            let start = Instant::now();
            while start.elapsed() < Duration::from_millis(200) {
                std::thread::sleep(Duration::from_millis(20));
                assert_eq!(conn.cmd("PING"), pong());
            }
            let now = server.cpu();
            let spent = now.since(std::mem::replace(&mut used, now)).total;
            spent < Duration::from_millis(100)
        });
        let held = server.rss().saturating_sub(before);
        assert!(held < 128 * MIB, "{} MiB held for unread replies", held / MIB);
        // Reading for a while does not increase a client's memory.
        for (client, _) in clients.iter_mut().take(3) {
            let mut read = 0;
            while read < 8 << 20 {
                read += client.skip().unwrap();
            }
            assert_eq!(conn.cmd("PING"), pong());
        }
        let held = server.rss().saturating_sub(before);
        assert!(held < 128 * MIB, "{} MiB held for replies that are read", held / MIB);
        // The clients disconnect in every possible way.
        for (i, (client, id)) in clients.into_iter().enumerate() {
            match i % 3 {
                0 => client.reset(),
                1 => drop(client),
                _ => assert_eq!(conn.cmd(&format!("CLIENT KILL ID {id}")), Reply::Int(1)),
            }
        }
        wait_until("they are gone", || info_number(&mut conn, "connected_clients") == 1);
        wait_until("their memory is released", || info_number(&mut conn, "used_memory") < used_before + 2 * MIB);
        // A finite reply is sent completely before later replies, also in a block and from the other shard.
        for line in ["SRANDMEMBER s -5000", "HRANDFIELD h -5000", "ZRANDMEMBER z -5000"] {
            conn.send_raw(format!("{line}\r\nPING\r\nMULTI\r\n{line}\r\nPING\r\nEXEC\r\nPING\r\n").as_bytes()).unwrap();
            assert_eq!(conn.read().unwrap().items().len(), 5000, "{line}");
            assert_eq!(conn.read().unwrap(), pong());
            for answer in ["OK", "QUEUED", "QUEUED"] {
                assert_eq!(conn.read().unwrap().text(), answer);
            }
            let block = conn.read().unwrap().items();
            assert_eq!((block[0].items().len(), &block[1]), (5000, &pong()), "{line} in a block");
            assert_eq!(conn.read().unwrap(), pong());
        }
        server.assert_healthy();
    }
}

/// The input of a single read can produce any amount of output, so the bound must hold within it.
#[test]
fn a_pipeline_of_large_replies_waits_for_its_reader() {
    const REPLIES: usize = 60;
    let mut server = Server::basalt(&["--shards", "1"]);
    if !server.is_basalt_or_skip("pausing clients that do not read") {
        return;
    }
    let mut conn = server.conn();
    // 4 MB, copied for each reply: 240 MB in all.
    let element = "v".repeat(10_000);
    for _ in 0..4 {
        conn.argv(&[&["RPUSH", "l"][..], &vec![element.as_str(); 100]].concat());
    }
    let request = encode(&["LRANGE", "l", "0", "-1"]);
    conn.send_raw(&request).unwrap();
    let (_, reply) = conn.read_raw().unwrap();
    let mut slow = server.conn();
    let id = slow.cmd("CLIENT ID").int();
    slow.send_raw(&request.repeat(REPLIES)).unwrap();
    wait_until("its output has reached the bound", || output_bytes(&mut conn, id) > NEAR_THE_BOUND);
    let held = output_bytes(&mut conn, id);
    assert!(held < 80 * MIB, "{} MiB wait for a client that does not read", held / MIB);
    let mut left = REPLIES * reply.len();
    while left > 0 {
        left -= slow.skip().unwrap();
    }
    assert_eq!(slow.cmd("PING"), pong());
    server.assert_healthy();
}

#[test]
fn clients_are_killed_while_a_send_is_in_flight() {
    let mut server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let before = server.rss();
    for round in 0..10 {
        conn.argv(&["SET", "k", &"v".repeat(2_000_000)]);
        let (mut slow, id) = slow_reader(&server, "k", 50);
        wait_until("its output waits", || output_bytes(&mut conn, id) > MIB);
        // Delete the value while the kernel is still sending from it.
        if round % 2 == 0 {
            conn.ok("DEL k");
        }
        assert_eq!(conn.cmd(&format!("CLIENT KILL ID {id}")), Reply::Int(1));
        assert_eq!(client_line(&mut conn, id), None);
        assert!(slow.read_to_end().unwrap().len() < 100_000_000);
    }
    conn.ok("FLUSHALL");
    server.assert_healthy();
    wait_until("the memory is given back", || {
        conn.cmd("PING");
        server.rss() < before + 48 * MIB
    });
}

#[test]
fn a_client_may_half_close_and_still_read() {
    for shards in ["1", "2", "3"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut pipeline = Vec::new();
        for i in 0..5000 {
            encode_into(&mut pipeline, &["SET", &format!("key:{i}"), &"v".repeat(100)]);
            encode_into(&mut pipeline, &["GET", &format!("key:{i}")]);
        }
        encode_into(&mut pipeline, &["DBSIZE"]);
        // An incomplete command.
        pipeline.extend_from_slice(b"*2\r\n$3\r\nGE");
        let mut conn = server.conn();
        let mut writer = conn.writer();
        let sender = std::thread::spawn(move || writer.write_all(&pipeline));
        for i in 0..5000 {
            assert_eq!(conn.read().unwrap(), Reply::Simple(b"OK".to_vec()), "SET {i}");
            assert_eq!(conn.read().unwrap().bytes().len(), 100, "GET {i}");
        }
        sender.join().unwrap().unwrap();
        conn.finish_writing();
        assert_eq!(conn.read().unwrap(), Reply::Int(5000));
        assert_eq!(conn.read_to_end().unwrap(), b"");
    }
}

/// Sends values near the sizes at which the I/O path changes, split at random points.
#[test]
fn values_of_every_boundary_cut_anywhere() {
    const SIZES: [usize; 14] =
        [0, 1, 8191, 8192, 8193, 16_383, 16_384, 16_385, 24_576, 32_768, 65_536, 262_144, 262_145, 1_100_000];
    let mut rng = Rng::new(seed());
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards]);
        for _ in 0..30 {
            let sizes: Vec<usize> = (0..20).map(|_| rng.pick(&SIZES)).collect();
            let mut pipeline = Vec::new();
            let mut expected = Vec::new();
            for (i, size) in sizes.iter().enumerate() {
                let (key, value) = (format!("k:{}", i % 7), rng.bytes(*size));
                encode_into(&mut pipeline, &[b"SET", key.as_bytes(), &value]);
                encode_into(&mut pipeline, &["GET", &key]);
                encode_into(&mut pipeline, &["STRLEN", &key]);
                expected.extend([Reply::Simple(b"OK".to_vec()), Reply::Bulk(value), Reply::Int(*size as i64)]);
            }
            let mut conn = server.conn();
            let mut writer = conn.writer();
            let mut cuts = rng.clone();
            let longest = rng.pick(&[1500, 9000, 70_000]);
            let sender = std::thread::spawn(move || {
                let mut rest = pipeline.as_slice();
                while !rest.is_empty() {
                    let (part, behind) = rest.split_at((1 + cuts.below(longest)).min(rest.len()));
                    writer.write_all(part)?;
                    rest = behind;
                }
                Ok::<(), std::io::Error>(())
            });
            for (i, wanted) in expected.into_iter().enumerate() {
                assert!(conn.read().unwrap() == wanted, "reply {i}, sizes {sizes:?}");
            }
            sender.join().unwrap().unwrap();
        }
    }
}

/// Without free descriptors, a node keeps serving its clients, and accepts new ones as soon as it can.
#[test]
fn out_of_descriptors() {
    for shards in ["1", "2"] {
        let mut server = Server::basalt(&["--shards", shards, "--maxclients", "100"]);
        let mut conn = server.conn();
        assert_eq!(conn.cmd("PING"), pong());
        let open = proc::open_files(server.pid()).len() as u64;
        proc::limit_open_files(server.pid(), open + 5);
        // An accept uses the limit that was in force when it was armed.
        let port = crate::common::free_port();
        conn.ok(&format!("CONFIG SET port {port}"));
        let mut others: Vec<Conn> = (0..20).map(|_| Conn::open(port)).collect();
        others.iter_mut().for_each(|other| other.send(&["PING"]).unwrap());
        wait_until("the log reports it", || server.log().contains("Too many open files"));
        assert_eq!(conn.cmd("PING"), pong(), "a client that is in is served");
        // The node retries at intervals, without spinning.
        let (start, cpu) = (Instant::now(), server.cpu());
        wait_until("a while has passed", || start.elapsed() > Duration::from_secs(1));
        let used = server.cpu().since(cpu).total;
        assert!(used < start.elapsed() / 4, "{used:?} of CPU time in {:?}", start.elapsed());
        proc::limit_open_files(server.pid(), 1000);
        for other in &mut others {
            assert_eq!(other.read().unwrap(), pong());
        }
        assert_eq!(conn.cmd("PING"), pong());
        assert_eq!(server.stop().code(), Some(0), "{}", server.log());
    }
}

/// A field of CLIENT INFO.
fn client_info_field(conn: &mut Conn, field: &str) -> u64 {
    let line = conn.cmd("CLIENT INFO").text();
    line_field(&line, field).and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {field} in {line}"))
}

#[test]
fn client_info_counts_input_and_output() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let asking = encode(&["CLIENT", "INFO"]).len() as u64;
    assert_eq!(client_info_field(&mut conn, "tot-net-in") + asking, client_info_field(&mut conn, "tot-net-in"));
    assert_eq!(client_info_field(&mut conn, "tot-cmds") + 1, client_info_field(&mut conn, "tot-cmds"));
    let before = client_info_field(&mut conn, "tot-net-out");
    assert!(client_info_field(&mut conn, "tot-net-out") > before + 100);
    let id = conn.cmd("CLIENT ID").int();
    assert_eq!(line_field(&client_line(&mut conn, id).unwrap(), "events"), Some("r"));
    conn.cmd("WATCH a b");
    assert_eq!(client_info_field(&mut conn, "watch"), 2);
    assert_eq!((info_number(&mut conn, "watching_clients"), info_number(&mut conn, "total_watched_keys")), (1, 2));
    assert_eq!(conn.cmd("MODULE LIST").items().len(), 2);
    assert_eq!(conn.cmd("ACL WHOAMI").text(), "default");
}

#[test]
fn every_waiting_client_is_counted() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    conn.cmd("XGROUP CREATE s g $ MKSTREAM");
    let mut reader = server.conn();
    reader.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]).unwrap();
    wait_until("it waits", || info_number(&mut conn, "blocked_clients") == 1);
    wait_until("the key's shard knows", || info_number(&mut conn, "total_blocking_keys_on_nokey") == 1);
    conn.cmd("CLIENT PAUSE 100000 WRITE");
    let mut writer = server.conn();
    writer.send(&["SET", "k", "v"]).unwrap();
    wait_until("another one waits for the end of the pause", || info_number(&mut conn, "blocked_clients") == 2);
    conn.cmd("CLIENT UNPAUSE");
    assert_eq!(writer.read().unwrap().text(), "OK");
    assert_eq!(info_number(&mut conn, "blocked_clients"), 1);
    assert!(info_number(&mut conn, "eventloop_duration_sum") > 0);
}

/// The whole server sleeps at once, not one shard after another.
#[test]
fn debug_sleep_stops_all_cores_at_once() {
    let server = Server::basalt(&["--shards", "2", "--enable-debug-command", "yes"]);
    let mut sleeper = server.conn();
    assert_eq!(sleeper.cmd("DEBUG SLEEP 0.01").text(), "OK");
    // This sleep outlasts the test.
    sleeper.send(&["DEBUG", "SLEEP", "1000"]).unwrap();
    wait_until("both shards sleep", || (0..2).all(|shard| proc::is_asleep(server.pid(), &format!("basalt-{shard}"))));
}

#[test]
fn debug_fills_a_database_and_speaks_every_type() {
    let server = Server::basalt(&["--shards", "2", "--enable-debug-command", "yes"]);
    let mut conn = server.conn();
    conn.cmd("SET key:7 own");
    assert_eq!(conn.cmd("DEBUG POPULATE 100").text(), "OK");
    assert_eq!((conn.cmd("DBSIZE").int(), conn.cmd("GET key:7").text()), (100, "own".into()));
    assert_eq!(conn.cmd("GET key:99").text(), "value:99");
    assert_eq!(conn.cmd("DEBUG POPULATE 10 large 1000").text(), "OK");
    assert_eq!(conn.cmd("STRLEN large:9").int(), 1000);
    assert!(conn.cmd("DEBUG POPULATE -1").is_error());
    assert_eq!(conn.cmd("DEBUG PROTOCOL bignum").text(), "1234567999999999999999999999999999999");
    assert!(conn.cmd("DEBUG PROTOCOL nonsense").is_error());
    conn.cmd("HELLO 3");
    assert_eq!(conn.cmd("DEBUG PROTOCOL map").items().len(), 6);
}

#[test]
fn new_clients_are_served_while_another_shard_runs_a_slow_command() {
    for slow_shard in [0, 1] {
        let mut server = Server::basalt(&["--shards", "2"]);
        if !server.is_basalt_or_skip("shards") {
            return;
        }
        let key = (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), 2) == slow_shard).unwrap();
        let mut slow = server.conn();
        slow.ok(&format!("ZADD {key}{}", (0..50_000).map(|member| format!(" 1 {member}")).collect::<String>()));
        slow.send(&[vec!["ZUNION", "100000"], vec![key.as_str(); 100_000]].concat()).unwrap();
        // A connection may still reach the shard as the command begins.
        wait_until("40 new clients in a row are answered beside the slow shard", || {
            (0..40).all(|_| {
                let mut conn = server.conn();
                conn.set_timeout(Duration::from_secs(1));
                conn.send_raw(b"INFO replication\r\nCLIENT INFO\r\n").unwrap();
                let info = conn.read().and_then(|_| conn.read());
                info.is_ok_and(|info| !info.text().contains(&format!("shard={slow_shard}")))
            })
        });
        assert_eq!(wait_readable(&[slow.fd()], Duration::ZERO).unwrap(), [false]);
        server.signal(libc::SIGKILL);
        server.wait_for_end();
    }
}
