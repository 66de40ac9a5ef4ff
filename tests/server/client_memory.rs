//! Memory held for clients: long pipelines, clients that do not read, working memory, and `maxmemory-clients`.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::conn::{Conn, Reply, encode, encode_into};
use crate::common::server::Launch;
use crate::common::{Server, config, data_bytes, info_number, line_field, ok, pong, wait_until};

const MIB: usize = 1 << 20;
const KEYS: usize = 2000;
const VALUE_BYTES: usize = 8000;

/// Starts a cache that evicts a key for any further byte that counts towards `maxmemory`, apart from `room` bytes.
fn full_cache(args: &[&str], room: usize) -> (Server, Conn) {
    let server = Launch::basalt().args(args).args(&["--maxmemory-policy", "allkeys-lru"]).with_unix_socket().start();
    let mut conn = server.conn();
    for key in 0..KEYS {
        conn.argv(&["SET", &key.to_string(), &value(key)]);
    }
    let elements: Vec<String> = (0..64).map(value).collect();
    conn.argv(&[&["RPUSH".to_owned(), "list".to_owned()][..], &elements].concat());
    let limit = info_number(&mut conn, "used_memory") + room as u64;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    (server, conn)
}

fn value(key: usize) -> String {
    format!("{key:08}").repeat(VALUE_BYTES / 8)
}

/// Limits the kernel's receive buffer, so that unread output soon waits in the node.
fn with_small_buffer(conn: Conn) -> Conn {
    let bytes: libc::c_int = 64 * 1024;
    // SAFETY: the option's value is a `c_int` that outlives the call.
    let result =
        unsafe { libc::setsockopt(conn.fd(), libc::SOL_SOCKET, libc::SO_RCVBUF, (&raw const bytes).cast(), 4) };
    assert_eq!(result, 0);
    conn
}

/// Waits until the node has stopped running commands other than these queries.
fn wait_until_quiet(conn: &mut Conn) {
    let (mut before, mut quiet) = (0, 0);
    wait_until("the node is quiet", || {
        let commands = info_number(conn, "total_commands_processed");
        quiet = if commands <= std::mem::replace(&mut before, commands) + 1 { quiet + 1 } else { 0 };
        quiet >= 3
    });
}

/// Waits until only the buffers of these queries, and the Lua interpreters, are in transit.
fn wait_until_nothing_is_held(conn: &mut Conn) {
    wait_until("nothing is held any more", || {
        info_number(conn, "mem_not_counted_for_evict") < 2 * info_number(conn, "used_memory_lua") + (128 << 10)
    });
}

fn client_field(conn: &mut Conn, id: i64, field: &str) -> Option<String> {
    line_field(&conn.cmd(&format!("CLIENT LIST ID {id}")).text(), field).map(str::to_owned)
}

fn client_number(conn: &mut Conn, id: i64, field: &str) -> Option<usize> {
    client_field(conn, id, field).map(|number| number.parse().unwrap())
}

fn assert_nothing_was_evicted(conn: &mut Conn) {
    assert_eq!((info_number(conn, "evicted_keys"), info_number(conn, "evicted_clients")), (0, 0));
}

/// Returns the strings of a reply, however they are nested.
fn strings(reply: Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(strings).collect(),
        Reply::Simple(_) => Vec::new(),
        other => vec![other.bytes()],
    }
}

#[test]
fn clients_that_do_not_read_are_paused_and_the_cache_keeps_its_keys() {
    const ROUNDS: usize = 24;
    // Each request reads the first 64 values: half a megabyte.
    let keys: Vec<String> = (0..64).map(|key| key.to_string()).collect();
    let gets: String = keys.iter().map(|key| format!("GET {key}\r\n")).collect();
    let requests = [
        gets.clone(),
        format!("MGET {}\r\n", keys.join(" ")),
        format!("MULTI\r\n{gets}EXEC\r\n"),
        format!("WATCH w\r\nMULTI\r\nMGET {}\r\nEXEC\r\n", keys.join(" ")),
        "LRANGE list 0 -1\r\n".to_owned(),
        "EVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 list\r\n".to_owned(),
    ];
    let expected: Vec<Vec<u8>> = (0..64).map(|key| value(key).into_bytes()).collect();
    for args in [["--shards", "1", "--io-driver", "epoll"], ["--shards", "4", "--io-driver", "auto"]] {
        let (server, mut conn) = full_cache(&args, 8 * MIB);
        let mut readers: Vec<Conn> = (0..12).map(|_| with_small_buffer(server.conn())).collect();
        for (reader, request) in readers.iter_mut().zip(requests.iter().cycle()) {
            reader.send_raw(request.repeat(ROUNDS).as_bytes()).unwrap();
        }
        wait_until_quiet(&mut conn);
        // The readers have asked for 150 MB. They share a sixteenth of maxmemory, and each may be one reply beyond it.
        let waiting = info_number(&mut conn, "mem_clients_normal") as usize;
        assert!(waiting < 16 * MIB, "{waiting} bytes wait with {args:?}");
        conn.ok("SET new v");
        // A client that reads is served meanwhile. Then the others get everything, in order.
        let mut reader = server.conn();
        reader.send_raw(gets.repeat(ROUNDS).as_bytes()).unwrap();
        for mut reader in [reader].into_iter().chain(readers.drain(..requests.len())) {
            let mut due = expected.iter().cycle().take(ROUNDS * expected.len()).peekable();
            while due.peek().is_some() {
                assert!(strings(reader.read().unwrap()).iter().all(|string| Some(string) == due.next()));
            }
            assert_eq!(reader.cmd("PING"), pong());
        }
        drop(readers);
        wait_until_nothing_is_held(&mut conn);
        assert_nothing_was_evicted(&mut conn);
    }
}

#[test]
fn an_unread_reply_causes_no_refusal_even_if_its_key_is_gone() {
    let (server, mut conn) = full_cache(&["--shards", "2"], 12 * MIB);
    conn.ok("CONFIG SET maxmemory-policy noeviction");
    let mut readers = [server.conn(), server.conn()].map(with_small_buffer);
    let large = "v".repeat(5 * MIB);
    assert_eq!(conn.argv(&["SET", "large", &large]), ok());
    readers[0].send(&["MGET", "large"]).unwrap();
    wait_until("the value waits", || info_number(&mut conn, "mem_clients_normal") as usize > MIB / 4);
    readers[1].send_raw(&encode(&[&["MGET"][..], &["1"; 3000]].concat())).unwrap();
    wait_until("both replies wait", || info_number(&mut conn, "mem_not_counted_for_evict") as usize > 22 * MIB);
    assert_eq!(conn.cmd("DEL large"), Reply::Int(1));
    assert_eq!(conn.argv(&["SET", "larger", &"v".repeat(8 * MIB)]), ok());
    conn.ok("SET small v");
    assert!(readers[0].read().unwrap().items()[0].text() == large);
}

#[test]
fn a_pipeline_that_is_written_before_any_reply_is_read_completes() {
    let (server, mut conn) = full_cache(&["--shards", "2"], 4 * MIB);
    let padding = "p".repeat(1000);
    // A Unix socket buffers little. The replies are first larger than the commands, and then smaller.
    for (command, count) in [(["MGET", "1", &padding], 3000), (["EXISTS", "1", &padding], 20_000)] {
        let mut pipeline = encode(&["LRANGE", "list", "0", "-1"]).repeat(12);
        (0..count).for_each(|_| encode_into(&mut pipeline, &command));
        let mut client = Conn::open_unix(&server.unix_socket()).unwrap();
        client.set_timeout(Duration::from_secs(20));
        client.send_raw(&pipeline).unwrap();
        assert!((0..12).all(|_| client.read().unwrap().items().len() == 64));
        let first = client.read().unwrap();
        assert!(!first.is_error() && (1..count).all(|_| client.read().unwrap() == first));
    }
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn large_replies_after_small_ones_wait_for_their_client() {
    const READS: usize = 600;
    let (server, mut conn) = full_cache(&["--shards", "2"], 8 * MIB);
    // The hashes `a` and `b` are on different shards.
    let (mut client, large) = (with_small_buffer(server.conn()), page(1));
    for key in ["a", "b"] {
        conn.argv(&["HSET", key, "small", "v", "large", &large]);
    }
    let reads = |field: &str, count: usize| format!("HGET a {field}\r\nHGET b {field}\r\n").repeat(count / 2);
    client.send_raw(reads("small", 4000).as_bytes()).unwrap();
    assert!((0..4000).all(|_| client.read().unwrap().text() == "v"));
    client.send_raw(reads("large", READS).as_bytes()).unwrap();
    wait_until_quiet(&mut conn);
    let waiting = info_number(&mut conn, "mem_clients_normal") as usize;
    assert!(waiting < 16 * MIB, "{waiting} bytes wait");
    assert!((0..READS).all(|_| client.read().unwrap().text() == large));
    assert_nothing_was_evicted(&mut conn);
}

/// Writes `pairs` of SET and GET with values of 100 KB, without reading.
fn write_pairs(server: &Server, key: &str, pairs: usize) -> Conn {
    let mut client = server.conn();
    client.set_timeout(Duration::from_secs(30));
    for number in 0..pairs {
        client.send_raw(&[encode(&["SET", key, &page(number)]), encode(&["GET", key])].concat()).unwrap();
    }
    client
}

fn read_pairs(client: &mut Conn, pairs: usize) {
    assert!((0..pairs).all(|number| client.read().unwrap() == ok() && client.read().unwrap().text() == page(number)));
}

fn page(number: usize) -> String {
    format!("{number:010}").repeat(10_000)
}

#[test]
fn a_pipeline_of_100_mb_completes_under_any_limits_that_allow_it() {
    for limits in ["", "--maxmemory 2gb --maxmemory-clients 50%", "--maxmemory 16mb --io-driver epoll"] {
        let server = Server::basalt(&format!("--shards 2 {limits}").split_whitespace().collect::<Vec<_>>());
        read_pairs(&mut write_pairs(&server, "k", 1000), 1000);
    }
}

#[test]
fn a_stuck_client_neither_holds_up_other_pipelines_nor_evicts_keys() {
    let (server, mut conn) = full_cache(&["--shards", "2"], 2 * MIB);
    let mut stuck = write_pairs(&server, "stuck", 500);
    read_pairs(&mut write_pairs(&server, "healthy", 500), 500);
    read_pairs(&mut stuck, 500);
    wait_until_nothing_is_held(&mut conn);
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn a_save_on_many_shards_evicts_no_keys() {
    let (_server, mut conn) = full_cache(&["--shards", "32"], 3 * MIB);
    conn.ok("SAVE");
    (0..KEYS).for_each(|key| assert_eq!(conn.argv(&["SET", &key.to_string(), &value(key)]), ok()));
    assert_nothing_was_evicted(&mut conn);
}

/// Returns a client that is postponed with 100 MB of replies to come.
fn postponed(server: &Server) -> Conn {
    let mut client = with_small_buffer(server.conn());
    client.set_timeout(Duration::from_secs(30));
    client.send_raw(&encode(&["LRANGE", "list", "0", "-1"]).repeat(200)).unwrap();
    client
}

#[test]
fn postponed_commands_run_before_the_query_buffer_is_full() {
    let (server, mut conn) = full_cache(&["--shards", "2", "--client-query-buffer-limit", "1mb"], 2 * MIB);
    let mut client = postponed(&server);
    client.send_raw(&encode(&["EXISTS", &value(0)]).repeat(3000)).unwrap();
    assert!((0..200).all(|_| client.read().unwrap().items().len() == 64));
    assert!((0..3000).all(|_| client.read().unwrap() == Reply::Int(0)));
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn postponed_commands_run_when_their_client_closes() {
    close_while_postponed("PING");
}

#[test]
fn postponed_commands_run_when_their_client_closes_during_a_pause() {
    close_while_postponed("CLIENT PAUSE 500 WRITE");
}

fn close_while_postponed(last_command: &str) {
    let (server, mut conn) = full_cache(&["--shards", "2"], 2 * MIB);
    let mut client = postponed(&server);
    client.send_raw(&encode(&["INCR", "n"]).repeat(20_000)).unwrap();
    wait_until("the input has arrived", || {
        let list = conn.cmd("CLIENT LIST").text();
        list.lines().any(|line| line_field(line, "qbuf").unwrap().parse::<usize>().unwrap() > 20_000 * 21)
    });
    wait_until_quiet(&mut conn);
    conn.ok(last_command);
    drop(client);
    wait_until("the client is gone", || info_number(&mut conn, "connected_clients") == 1);
    assert_eq!(conn.cmd("GET n").text(), "20000");
    assert!(!conn.cmd("INFO commandstats").text().contains("lrange:calls=200,"), "reads are skipped");
}

#[test]
fn a_slow_pipeline_runs_to_its_end_after_its_client_has_stopped_writing() {
    let server = Server::basalt(&["--shards", "1", "--enable-debug-command", "yes"]);
    let mut clients = [(); 40].map(|()| server.conn());
    for client in &mut clients {
        // The search for dead clients meets each of them between two commands.
        client
            .send_raw(format!("CLIENT REPLY OFF\n{}", "DEBUG SLEEP 0.0005\nINCR n\n".repeat(120)).as_bytes())
            .unwrap();
        client.finish_writing();
    }
    assert!(clients.iter_mut().all(Conn::closed));
    assert_eq!(server.conn().cmd("GET n").text(), "4800");
}

#[test]
fn an_output_limit_closes_a_client_that_would_otherwise_be_postponed() {
    let (server, mut conn) = full_cache(&["--client-output-buffer-limit", "normal 80mb 0 0"], 2 * MIB);
    let _client = postponed(&server);
    wait_until("it is closed", || info_number(&mut conn, "client_output_buffer_limit_disconnections") == 1);
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn a_blocked_client_can_write_the_rest_of_its_pipeline() {
    let (server, mut conn) = full_cache(&["--shards", "2"], 2 * MIB);
    let mut client = server.conn();
    client.set_timeout(Duration::from_secs(30));
    client.send_raw(&[encode(&["BLPOP", "queue", "0"]), encode(&["EXISTS", &value(0)]).repeat(6000)].concat()).unwrap();
    conn.cmd("RPUSH queue job");
    assert_eq!(client.read().unwrap().items().len(), 2);
    assert!((0..6000).all(|_| client.read().unwrap() == Reply::Int(0)));
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn unfinished_requests_evict_nothing() {
    let (server, mut conn) = full_cache(&["--shards", "2"], MIB);
    let requests = [
        [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n"[..], &vec![b'v'; 8 * MIB]].concat(),
        [&b"*9000000\r\n"[..], &b"$1\r\nv\r\n".repeat(MIB)].concat(),
        [b"MULTI\r\n".to_vec(), encode(&["SET", "k", &value(0)]).repeat(1000)].concat(),
        [b"MULTI\r\n".to_vec(), encode(&["SET", "k", &page(0)]).repeat(80)].concat(),
    ];
    let all = info_number(&mut conn, "total_net_input_bytes") + requests.iter().map(Vec::len).sum::<usize>() as u64;
    let _clients = requests.map(|request| {
        let mut client = server.conn();
        client.send_raw(&request).unwrap();
        client
    });
    wait_until("the requests have arrived", || info_number(&mut conn, "total_net_input_bytes") >= all);
    conn.ok("SET new v");
    let too_large = conn.argv(&["SET", "new", &"v".repeat(30 * MIB)]);
    assert!(format!("{too_large:?}").contains("OOM"), "{too_large:?}");
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn the_working_memory_of_a_command_evicts_nothing() {
    let (server, mut conn) = full_cache(&["--shards", "3", "--shards-active", "3"], 200 * MIB);
    let members: Vec<String> = (0..100_000).map(|number| format!("member:{number:032}")).collect();
    let with_members =
        |head: &[&str]| encode(&[head, &members.iter().map(String::as_str).collect::<Vec<_>>()].concat());
    for head in [&["SADD", "members"][..], &["MSET"]] {
        conn.send_raw(&with_members(head)).unwrap();
        assert!(!conn.read().unwrap().is_error());
    }
    wait_until_nothing_is_held(&mut conn);
    let limit = info_number(&mut conn, "used_memory") as usize + MIB;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    let script = "local all = redis.call('SMEMBERS', KEYS[1]) for i = 1, 9999 do redis.call('SCARD', KEYS[1]) end";
    let requests = [
        encode(&["SORT_RO", "members", "ALPHA", "LIMIT", "0", "1"]),
        encode(&["SORT_RO", "members", "BY", "*", "ALPHA", "GET", "*"]),
        encode(&["SUNION", "members", "other"]),
        encode(&["KEYS", "*"]),
        encode(&["DUMP", "members"]),
        encode(&["EVAL", script, "1", "members"]),
        with_members(&["MGET"]),
    ];
    let mut writers = [(); 9].map(|()| server.conn());
    for (number, request) in requests.iter().enumerate() {
        let is_done = &AtomicBool::new(false);
        let reply = std::thread::scope(|scope| {
            for (key, writer) in writers.iter_mut().enumerate() {
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        writer.ok(&format!("SET tiny{key} 1"));
                        std::thread::sleep(Duration::from_millis(2));
                    }
                });
            }
            let reply = conn.send_raw(request).and_then(|()| conn.read());
            is_done.store(true, Ordering::Relaxed);
            reply
        });
        assert!(!reply.unwrap().is_error());
        assert_eq!(info_number(&mut conn, "evicted_keys"), 0, "request {number}");
    }
}

#[test]
fn reports_that_wait_for_other_shards_evict_nothing() {
    let (server, mut conn) = full_cache(&["--shards", "3", "--shards-active", "3"], 200 * MIB);
    conn.ok("CONFIG SET slowlog-log-slower-than 0");
    let mut askers = [(); 150].map(|()| server.conn());
    let mut writers = [(); 3].map(|()| server.conn());
    let mut ask_all = || {
        for request in ["INFO", "CLIENT LIST", "LATENCY HISTOGRAM", "SLOWLOG LEN"] {
            for (key, asker) in askers.iter_mut().enumerate() {
                asker.send_raw(format!("{request}\r\n").as_bytes()).unwrap();
                writers[key % 3].send(&["SET", &format!("tiny{key}"), "1"]).unwrap();
            }
            for (key, asker) in askers.iter_mut().enumerate() {
                assert!(!asker.read().unwrap().is_error() && !writers[key % 3].read().unwrap().is_error());
            }
        }
    };
    ask_all();
    let limit = data_bytes(&mut conn);
    conn.ok(&format!("CONFIG SET maxmemory {}", limit + MIB as u64));
    (0..3).for_each(|_| ask_all());
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}

#[test]
fn a_long_string_that_a_script_rolls_back_stays_data() {
    let server = Server::basalt(&["--shards", "3", "--shards-active", "3"]);
    let mut conn = server.conn();
    // DBSIZE needs the whole node, so the script is rolled back and runs again.
    for (key, end) in ["", "redis.call('DBSIZE')"].iter().cycle().take(40).enumerate() {
        assert_eq!(conn.argv(&["SET", &key.to_string(), &page(key)]), ok());
        let script = format!("redis.call('EXPIRE', KEYS[1], 999) {end}");
        assert!(!conn.argv(&["EVAL", &format!("{script} return {key}"), "1", &key.to_string()]).is_error());
    }
    wait_until_nothing_is_held(&mut conn);
}

#[test]
fn writes_are_kept_when_their_client_closes_without_reading() {
    let server = Server::basalt(&["--shards", "4", "--shards-active", "4", "--maxmemory", "64mb"]);
    let mut conn = server.conn();
    for client in 1..=8 {
        let writes: String = (0..300).map(|key| format!("SET {client}:{key} v\r\n")).collect();
        server.conn().send_raw(writes.as_bytes()).unwrap();
        wait_until("all writes have run", || conn.ok("DBSIZE").int() == client * 300);
    }
}

fn subscriber(server: &Server, commands: &[&str]) -> (Conn, i64) {
    let mut conn = with_small_buffer(server.conn());
    let id = conn.cmd("CLIENT ID").int();
    commands.iter().for_each(|command| assert!(!conn.cmd(command).is_error()));
    (conn, id)
}

fn publish(conn: &mut Conn, command: &str, messages: &[String]) {
    for part in messages.chunks(100) {
        conn.send_raw(&part.iter().flat_map(|message| encode(&[command, "c", message])).collect::<Vec<u8>>()).unwrap();
        part.iter().for_each(|_| assert!(!conn.read().unwrap().is_error()));
    }
}

#[test]
fn slow_subscribers_share_their_backlog() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let kinds: [&[&str]; 4] = [&["SUBSCRIBE c"], &["HELLO 3", "SUBSCRIBE c"], &["PSUBSCRIBE c*"], &["SSUBSCRIBE c"]];
    // Consecutive connections go to different shards, so each shard has several of each kind.
    let mut subscribers: Vec<(Conn, i64)> = (0..48).map(|n| subscriber(&server, kinds[n / 12])).collect();
    let sizes = [10, 4000, 40_000, 4000, 4000, 1000];
    let messages: Vec<String> = (0..900).map(|n| format!("{n:010}").repeat(sizes[n % sizes.len()] / 10)).collect();
    let before = info_number(&mut conn, "used_memory") as usize;
    publish(&mut conn, "PUBLISH", &messages);
    publish(&mut conn, "SPUBLISH", &messages);
    let waiting: Vec<usize> =
        subscribers.iter().map(|(_, id)| client_number(&mut conn, *id, "omem").unwrap()).collect();
    assert!(waiting.iter().all(|bytes| *bytes > 3 * MIB), "each counts the full size: {waiting:?}");
    let grown = info_number(&mut conn, "used_memory") as usize - before;
    assert!(grown < waiting.iter().sum::<usize>() / 5, "{grown} bytes for {waiting:?}");
    for (subscriber, _) in subscribers.iter_mut().step_by(11) {
        assert!(messages.iter().all(|message| subscriber.read().unwrap().items().last().unwrap().text() == *message));
    }
    drop(subscribers);
    wait_until_nothing_is_held(&mut conn);
}

#[test]
fn listeners_that_pause_get_every_message_within_their_limits() {
    let (server, mut conn) =
        full_cache(&["--shards", "2", "--client-output-buffer-limit", "pubsub 256mb 0 0"], 2 * MIB);
    let listeners = [subscriber(&server, &["MONITOR"]), subscriber(&server, &["SUBSCRIBE c"])];
    let messages = vec!["m".repeat(10_000); 7500];
    publish(&mut conn, "PUBLISH", &messages);
    conn.ok("SET new v");
    for (mut listener, _) in listeners {
        messages.iter().for_each(|_| assert!(!listener.read().unwrap().is_error()));
    }
    assert_nothing_was_evicted(&mut conn);
}

#[test]
fn maxmemory_clients_is_configured_as_in_redis() {
    let server = Launch::basalt().config("node.conf", "maxmemory-clients 5%\n").start();
    let (redis, mut conn) = (Server::redis(&[]), server.conn());
    assert_eq!(config(&mut conn, "maxmemory-clients"), "5%");
    let mut peer = redis.conn();
    for setting in ["5mb", "100%", "101%", "0%", "1k", "-5", "1.5%", "many", "10%"] {
        let set = format!("CONFIG SET maxmemory-clients {setting}");
        assert_eq!(conn.cmd(&set), peer.cmd(&set), "{setting}");
        assert_eq!(config(&mut conn, "maxmemory-clients"), config(&mut peer, "maxmemory-clients"), "{setting}");
    }
    conn.ok("CONFIG REWRITE");
    assert!(std::fs::read_to_string(server.dir().join("node.conf")).unwrap().contains("maxmemory-clients 10%\n"));
    // A share of no limit is no limit.
    assert_eq!(conn.argv(&["SET", "k", &"v".repeat(MIB)]), ok());
    conn.ok("CONFIG SET maxmemory 5mb");
    _ = conn.send(&["GET", "k"]);
    assert_eq!(conn.read_to_end().unwrap().len(), 0);
}

#[test]
fn everything_that_a_client_holds_counts_towards_maxmemory_clients() {
    let server = Server::basalt(&["--shards", "2", "--maxmemory-clients", "1mb"]);
    let mut conn = server.conn();
    conn.ok("CLIENT NO-EVICT on");
    assert_eq!(conn.argv(&["SET", "large", &"v".repeat(8 * MIB)]), ok());
    let with_names = |command: &[&str]| -> Vec<u8> {
        (0..200).flat_map(|n| encode(&[command, &[&format!("{n:03}").repeat(3000)]].concat())).collect()
    };
    let inputs = [
        [&b"*2\r\n$4\r\nECHO\r\n$9000000\r\n"[..], &vec![b'v'; 2 * MIB]].concat(),
        [&b"*9000000\r\n"[..], &b"$1\r\nv\r\n".repeat(200_000)].concat(),
        [b"MULTI\r\n".to_vec(), with_names(&["GET"])].concat(),
        with_names(&["WATCH"]),
        with_names(&["SUBSCRIBE"]),
        with_names(&["CLIENT", "TRACKING", "on", "BCAST", "PREFIX"]),
        b"GET large\r\n".to_vec(),
    ];
    for (number, input) in inputs.iter().enumerate() {
        let mut client = server.conn();
        let id = client.cmd("CLIENT ID").int();
        let mut writer = client.writer();
        std::thread::scope(|scope| {
            scope.spawn(move || drop(writer.write_all(input)));
            assert!(client.closed(), "input {number}");
        });
        assert_eq!(info_number(&mut conn, "evicted_clients"), number as u64 + 1);
        wait_until("it is logged", || server.log().contains(&format!("Evicting client: id={id} addr=")));
    }
}

#[test]
fn the_largest_clients_of_the_node_are_evicted_first() {
    let server = Server::basalt(&["--shards", "3", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::basalt(&["--replicaof", "127.0.0.1", &server.port.to_string(), "--maxmemory-clients", "1"]);
    let mut conn = server.conn();
    conn.ok("CLIENT NO-EVICT on");
    let clients = [2, 5, 1, 6, 4, 3].map(|size| {
        let mut client = server.conn();
        let id = client.cmd("CLIENT ID").int();
        client.ok(if size == 6 { "CLIENT NO-EVICT on" } else { "CLIENT NO-EVICT off" });
        client.ok("MULTI");
        client.argv(&["SET", "k", &"v".repeat(size * MIB)]);
        assert!(client_number(&mut conn, id, "tot-mem").unwrap() > size * MIB);
        (size, id, client)
    });
    assert_eq!(client_field(&mut conn, clients[3].1, "flags").unwrap(), "xe");
    for (limit, left) in [(22, &[2, 5, 1, 6, 4, 3][..]), (17, &[2, 1, 6, 4, 3]), (10, &[2, 1, 6]), (1, &[6])] {
        conn.ok(&format!("CONFIG SET maxmemory-clients {limit}mb"));
        wait_until("enough are closed", || info_number(&mut conn, "evicted_clients") as usize >= 6 - left.len());
        let connected = clients.iter().filter(|(_, id, _)| client_field(&mut conn, *id, "id").is_some());
        assert_eq!(connected.map(|(size, ..)| *size).collect::<Vec<_>>(), left);
    }
    // Neither end of a replication link is evicted.
    let [_, _, _, (_, _, mut largest), _, _] = clients;
    wait_until("the replica is online", || conn.cmd("WAIT 1 10") == Reply::Int(1));
    assert_eq!(largest.cmd("EXEC").items(), [ok()]);
    wait_until("the write is replicated", || replica.conn().cmd("STRLEN k") == Reply::Int(6 * MIB as i64));
    assert_eq!((info_number(&mut conn, "sync_full"), info_number(&mut conn, "sync_partial_ok")), (1, 0));
}
