//! Per-connection behaviour: CLIENT REPLY, MONITOR, passwords, and the time and memory that one client can use.

use crate::common::conn::{Conn, Reply, encode};
use crate::common::proc::peak_rss;
use crate::common::server::exchange;
use crate::common::{Rng, Server, info_field, info_number, line_field, seed, sized, wait_until};

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

/// Returns a field of a client's line in CLIENT LIST, if the client is connected.
fn client_field(conn: &mut Conn, id: i64, field: &str) -> Option<String> {
    let list = conn.cmd("CLIENT LIST").text();
    let line = list.lines().find(|line| line.starts_with(&format!("id={id} ")))?;
    line_field(line, field).map(str::to_owned)
}

// CLIENT REPLY

/// A suppressed reply may have a large value attached, which must be dropped with it.
#[test]
fn large_suppressed_replies_are_dropped() {
    let mut server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let keys: Vec<String> = (0..8).map(|i| format!("k:{i}")).collect();
    let value = "v".repeat(20_000);
    for key in &keys {
        conn.argv(&["SET", key, &value]);
    }
    for key in &keys {
        let mut pipeline = Vec::new();
        for _ in 0..3 {
            pipeline.extend(encode(&["CLIENT", "REPLY", "SKIP"]));
            pipeline.extend(encode(&["GET", key]));
            pipeline.extend(encode(&["GET", &keys[0]]));
        }
        pipeline.extend(encode(&["CLIENT", "REPLY", "OFF"]));
        pipeline.extend(encode(&["MGET", key, &keys[0]]));
        pipeline.extend(encode(&["CLIENT", "REPLY", "ON"]));
        conn.send_raw(&pipeline).unwrap();
        for _ in 0..3 {
            assert_eq!(conn.read().unwrap(), bulk(&value));
        }
        assert_eq!(conn.read().unwrap(), Reply::Simple(b"OK".to_vec()));
        assert_eq!(conn.cmd("ECHO hello"), bulk("hello"));
    }
    server.assert_healthy();
}

/// Returns a server's raw replies to `commands`, up to the reply to a final marker.
fn answers(server: &Server, commands: &[&str]) -> String {
    const LAST: &[u8] = b"$5\r\n~end~\r\n";
    server.conn().ok("FLUSHALL");
    let mut conn = server.conn();
    // The first RESET may be skipped.
    let lines = commands.iter().chain(&["RESET", "RESET", "ECHO ~end~"]);
    let pipeline: Vec<u8> = lines.flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    conn.send_raw(&pipeline).unwrap();
    let mut all = Vec::new();
    while !all.ends_with(LAST) {
        all.extend(conn.read_raw().unwrap_or_else(|e| panic!("{e} behind {:?}", String::from_utf8_lossy(&all))).1);
    }
    String::from_utf8(all).unwrap()
}

/// Mixes CLIENT REPLY modes with every kind of command: local, remote, multi-shard, task-based, blocking, invalid, and
/// blocks.
#[test]
fn muted_commands_as_in_redis() {
    const COMMANDS: [&str; 22] = [
        "SET a 1",
        "GET a",
        "GET b",
        "GET c",
        "MGET a b c",
        "BLPOP l{x} 0.01",
        "RPUSH l 1 2 3",
        "BLPOP l 0.01",
        "BLMOVE l m LEFT LEFT 0.01",
        "DBSIZE",
        "WATCH a b c",
        "NOSUCH",
        "GET",
        "SUBSCRIBE ch",
        "UNSUBSCRIBE ch",
        "PUBLISH ch m",
        "PING",
        "CLIENT REPLY x",
        "RESET",
        "MULTI",
        "EXEC",
        "DISCARD",
    ];
    let (redis, basalt) = (Server::redis(&[]), Server::basalt(&["--shards", "2"]));
    let mut rng = Rng::new(seed());
    for _ in 0..sized(100, 300) {
        let mut commands: Vec<&str> = (0..1 + rng.below(8))
            .map(|_| match rng.below(3) {
                0 => rng.pick(&["CLIENT REPLY ON", "CLIENT REPLY OFF", "CLIENT REPLY SKIP", "CLIENT REPLY SKIP"]),
                _ => rng.pick(&COMMANDS),
            })
            .collect();
        // These two abort a block, as in Valkey 8 but not in Redis 7.0.
        let mut in_block = false;
        commands.retain(|command| {
            let refused = in_block && matches!(*command, "MULTI" | "WATCH a b c");
            in_block = !matches!(*command, "EXEC" | "DISCARD" | "RESET") && (in_block || *command == "MULTI");
            !refused
        });
        assert_eq!(answers(&basalt, &commands), answers(&redis, &commands), "{commands:?}");
    }
}

// MONITOR

/// Reads until the `wanted` reply. MONITOR output may come first, but only as whole lines.
#[track_caller]
fn read_past_monitor_lines(conn: &mut Conn, wanted: &Reply) {
    loop {
        let reply = conn.read().unwrap();
        if reply == *wanted {
            return;
        }
        assert!(matches!(&reply, Reply::Simple(line) if line.contains(&b'[')), "{reply:?} instead of {wanted:?}");
    }
}

#[test]
fn a_monitor_sees_its_own_block_after_the_reply() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    conn.ok("MONITOR");
    let queued = Reply::Simple(b"QUEUED".to_vec());
    let values = Reply::Array(vec![bulk("1"), bulk("2"), bulk("3")]);
    for (block, replies) in [
        (vec!["SET a 1", "GET a"], vec![ok(), bulk("1")]),
        (vec!["PING", "SET b 2", "GET b"], vec![Reply::Simple(b"PONG".to_vec()), ok(), bulk("2")]),
        (vec!["SET c 3", "DBSIZE", "MGET a b c"], vec![ok(), Reply::Int(3), values]),
    ] {
        conn.send(&["MULTI"]).unwrap();
        read_past_monitor_lines(&mut conn, &ok());
        for command in &block {
            conn.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
            read_past_monitor_lines(&mut conn, &queued);
        }
        conn.send(&["EXEC"]).unwrap();
        read_past_monitor_lines(&mut conn, &Reply::Array(replies));
    }
}

// Passwords

/// Passwords are never shown, even with renamed commands and at any argument position.
#[test]
fn passwords_are_never_shown() {
    const PASSWORD: &str = "hunter2";
    let renamed = ["--rename-command", "AUTH", "ENTER", "--rename-command", "CONFIG", "ADJUST"];
    let args =
        [&["--shards", "2", "--slowlog-log-slower-than", "0", "--slowlog-max-len", "1000"][..], &renamed].concat();
    let server = Server::basalt(&args);
    let mut monitor = server.conn();
    monitor.ok("MONITOR");
    let mut conn = server.conn();
    conn.ok("ADJUST SET requirepass hunter2 primaryauth hunter2 masteruser hunter2");
    conn.ok("ADJUST SET masterauth hunter2");
    conn.ok("ENTER hunter2");
    conn.ok("ENTER default hunter2");
    assert!(!conn.cmd("HELLO 2 SETNAME auth AUTH default hunter2").is_error());
    assert!(conn.cmd("HELLO 2 AUTH hunter2").is_error());
    assert!(conn.cmd("ADJUST SET requirepas hunter2").is_error());
    for old in ["AUTH hunter2", "CONFIG SET requirepass hunter2"] {
        let error = conn.cmd(old).text();
        assert!(error.starts_with("ERR unknown command") && !error.contains(PASSWORD), "{error}");
    }
    conn.ok("MULTI");
    for line in ["ADJUST SET masterauth hunter2", "ENTER hunter2", "HELLO 2 AUTH default hunter2 SETNAME auth"] {
        conn.cmd(line);
    }
    conn.cmd("EXEC");
    let mut told = format!("{:?}", conn.cmd("SLOWLOG GET 1000"));
    assert!(told.contains("(redacted)"), "{told}");
    told += &conn.cmd("CLIENT LIST").text();
    conn.cmd("ECHO the-end");
    while !told.ends_with("the-end\"") {
        told += &monitor.read().unwrap().text();
    }
    told += &server.log();
    assert!(!told.contains(PASSWORD), "{told}");
}

/// As in Redis, a password change is applied to unauthenticated clients immediately, and authenticated clients stay
/// logged in.
#[test]
fn a_password_comes_and_goes() {
    for server in [Server::basalt(&["--shards", "2", "--requirepass", "a"]), Server::redis(&["--requirepass", "a"])] {
        let mut admin = server.conn();
        admin.ok("AUTH a");
        // Some on each shard.
        let mut strangers: Vec<Conn> = (0..4).map(|_| server.conn()).collect();
        let mut say = |admin: &mut Conn, password: &str, answer: &str| {
            admin.argv(&["CONFIG", "SET", "requirepass", password]);
            for conn in &mut strangers {
                assert_eq!(conn.cmd("ECHO x").text(), answer);
            }
        };
        say(&mut admin, "a", "NOAUTH Authentication required.");
        say(&mut admin, "", "x");
        say(&mut admin, "b", "NOAUTH Authentication required.");
        admin.ok("CONFIG SET requirepass \"\"");
        let mut friend = server.conn();
        assert_eq!(friend.cmd("ECHO x"), bulk("x"));
        admin.ok("CONFIG SET requirepass c");
        assert_eq!(friend.cmd("ECHO x"), bulk("x"), "it came when no password was asked for");
        assert_eq!(friend.cmd("RESET").text(), "RESET");
        assert_eq!(friend.cmd("ECHO x").text(), "NOAUTH Authentication required.");
    }
}

#[test]
fn unauthenticated_clients_that_do_not_read_are_closed() {
    let server = Server::basalt(&["--requirepass", "secret"]);
    let mut stranger = server.conn();
    // 50 MB of errors, far more than sockets buffer.
    let pipeline = "HELLO\r\n".repeat(10_000);
    for _ in 0..20 {
        if stranger.send_raw(pipeline.as_bytes()).is_err() {
            break;
        }
    }
    let mut conn = server.conn();
    conn.ok("AUTH secret");
    wait_until("it is closed", || info_number(&mut conn, "client_output_buffer_limit_disconnections") == 1);
    let mut slow_learner = server.conn();
    for _ in 0..2000 {
        assert!(slow_learner.cmd("AUTH wrong").text().starts_with("WRONGPASS"));
    }
    slow_learner.ok("AUTH secret");
}

#[test]
fn http_requests_run_nothing() {
    // Each shard logs the warning once per minute.
    let server = Server::basalt(&["--shards", "1"]);
    let body = "SET injected 1\r\nPING\r\n";
    let post = exchange(server.port, format!("POST / HTTP/1.1\r\nAccept: */*\r\n\r\n{body}").as_bytes());
    assert_eq!(String::from_utf8_lossy(&post), "");
    let get = exchange(server.port, format!("GET / HTTP/1.1\r\nhost: localhost\r\n\r\n{body}").as_bytes());
    assert_eq!(String::from_utf8_lossy(&get), "-ERR wrong number of arguments for 'get' command\r\n");
    assert_eq!(server.conn().cmd("EXISTS injected"), Reply::Int(0));
    assert_eq!(server.log().matches("Possible SECURITY ATTACK detected").count(), 1, "{}", server.log());
}

// Time and memory

#[test]
fn clients_that_take_nothing_time_out() {
    let server = Server::basalt(&["--shards", "2", "--timeout", "2"]);
    let mut conn = server.conn();
    conn.argv(&["SET", "k", &"v".repeat(1_000_000)]);
    let mut slow = server.conn();
    let id = slow.cmd("CLIENT ID").int();
    slow.send_raw(&encode(&["GET", "k"]).repeat(100)).unwrap();
    // As in Redis, a client that still writes its pipeline is not idle.
    wait_until("it has written for longer than the timeout", || {
        slow.send(&["PING"]).unwrap();
        client_field(&mut conn, id, "age").unwrap().parse::<u32>().unwrap() >= 4
    });
    wait_until("the silent client is closed", || client_field(&mut conn, id, "id").is_none());
    // Output counts as activity, so a client that was just served is not idle.
    let mut waiting = server.conn();
    let id = waiting.cmd("CLIENT ID").int();
    waiting.send(&["BLPOP", "l", "0"]).unwrap();
    wait_until("it has waited for longer than the timeout", || {
        client_field(&mut conn, id, "idle").is_some_and(|idle| idle.parse::<u32>().unwrap() >= 3)
    });
    conn.cmd("RPUSH l 1");
    assert_eq!(waiting.read().unwrap(), Reply::Array(vec![bulk("l"), bulk("1")]));
    assert_eq!(waiting.cmd("PING"), Reply::Simple(b"PONG".to_vec()));
}

/// Complete arguments do not count towards the query buffer limit, as in Redis.
#[test]
fn the_query_buffer_holds_only_unparsed_input() {
    const LIMIT: [&str; 2] = ["--client-query-buffer-limit", "1mb"];
    for server in [Server::basalt(&LIMIT), Server::redis(&LIMIT)] {
        let mut conn = server.conn();
        let value = "v".repeat(400_000);
        assert_eq!(conn.argv(&["MSET", "a", &value, "b", &value, "c", &value, "d", &value, "e", &value]), ok());
        let members: Vec<String> = (0..20_000).map(|i| format!("{i:0100}")).collect();
        let command: Vec<&str> = ["SADD", "s"].into_iter().chain(members.iter().map(String::as_str)).collect();
        assert_eq!(conn.argv(&command), Reply::Int(20_000));
        // Use a new client, because a heavy one may receive the whole command before its turn. It may be closed
        // mid-send.
        let mut conn = server.conn();
        let _ = conn.send(&["SET", "k", &"v".repeat(1_500_000)]);
        assert!(conn.closed());
    }
}

/// A quadratic implementation of any of these would take minutes.
#[test]
fn commands_with_very_many_keys_or_prefixes() {
    let server = Server::basalt(&["--shards", "2"]);
    let names: Vec<String> = (0..sized(100_000, 200_000)).map(|i| format!("k:{i}:")).collect();
    let mut conn = server.conn();
    let watch: Vec<&str> = ["WATCH"].into_iter().chain(names.iter().map(String::as_str)).collect();
    for _ in 0..2 {
        assert_eq!(conn.argv(&watch), ok());
    }
    server.conn().ok("SET k:77: 1");
    conn.ok("MULTI");
    assert_eq!(conn.cmd("EXEC"), Reply::NilArray);
    let mut track: Vec<&str> = vec!["CLIENT", "TRACKING", "ON", "BCAST"];
    names.iter().for_each(|name| track.extend(["PREFIX", name]));
    let overlapping: Vec<&str> = track.iter().copied().chain(["PREFIX", "k:77"]).collect();
    let error = conn.argv(&overlapping).text();
    assert!(error.starts_with("ERR Prefix 'k:77:' overlaps with another provided prefix 'k:77'"), "{error}");
    assert_eq!(conn.argv(&track), ok());
}

/// DEBUG POPULATE yields so that other clients are served, and refuses sizes that no machine could hold.
#[test]
fn populating_is_bounded() {
    const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    const TOO_MUCH: &str = "ERR OOM in dictTryExpand";
    let server = Server::basalt(&["--shards", "2", "--enable-debug-command", "yes"]);
    let mut conn = server.conn();
    let most = i64::MAX.to_string();
    assert_eq!(conn.argv(&["DEBUG", "POPULATE", "1", "key", &most]).text(), TOO_LONG);
    assert_eq!(conn.argv(&["DEBUG", "POPULATE", &most]).text(), TOO_MUCH);
    assert_eq!(conn.cmd("DEBUG POPULATE 1000000000 key 500000000").text(), TOO_MUCH);
    assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
    // This takes longer than the test.
    conn.send(&["DEBUG", "POPULATE", "30000000"]).unwrap();
    let mut others: Vec<Conn> = (0..4).map(|_| server.conn()).collect();
    wait_until("there are keys, and all are served", || {
        others.iter_mut().for_each(|other| assert_eq!(other.cmd("ECHO x"), bulk("x")));
        info_field(&mut others[0], "db0").is_some()
    });
}

/// A pattern can be as long as a command, so only one key name built from it may exist at a time.
#[test]
fn sorting_by_long_names_takes_little_memory() {
    const ELEMENTS: usize = 1000;
    const PATTERN_BYTES: usize = 500_000;
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let numbers: Vec<String> = (0..ELEMENTS).map(|n| format!("{n:03}")).collect();
    let push: Vec<&str> = ["RPUSH", "list"].into_iter().chain(numbers.iter().map(String::as_str)).collect();
    assert_eq!(conn.argv(&push), Reply::Int(ELEMENTS as i64));
    conn.ok("SET {here}007 found");
    let pattern = format!("{{x}}{}*", "x".repeat(PATTERN_BYTES));
    let sorted = conn.argv(&["SORT", "list", "BY", &pattern, "GET", &pattern, "GET", "{here}*", "LIMIT", "6", "2"]);
    assert_eq!(sorted, Reply::Array(vec![Reply::NilBulk, Reply::NilBulk, Reply::NilBulk, bulk("found")]));
    let peak = peak_rss(server.pid());
    assert!(peak < (ELEMENTS * PATTERN_BYTES / 4) as u64, "{peak} bytes");
}
