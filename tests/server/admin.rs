//! COMMANDLOG, HOTKEYS, the filters of CLIENT and redirection. Expected replies are those of Valkey 9.1 and Redis 8.8.

use crate::common::conn::{Conn, Reply, encode};
use crate::common::server::free_port;
use crate::common::{Server, config, info_field, info_number, line_field, proc, shard_of, slot_of, wait_until};

/// Starts a node with two shards, where the keys `a` and `b` are on different shards.
fn node(args: &[&str]) -> Server {
    assert_ne!(shard_of(b"a", 2), shard_of(b"b", 2));
    Server::basalt(&[&["--shards", "2"], args].concat())
}

fn run(conn: &mut Conn, lines: &[&str]) {
    for line in lines {
        let reply = conn.cmd(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
}

/// Name and size of the logged commands, oldest first. Empties the log.
fn take_log(conn: &mut Conn, kind: &str) -> Vec<String> {
    let entries = conn.cmd(&format!("COMMANDLOG GET -1 {kind}")).items();
    conn.ok(&format!("COMMANDLOG RESET {kind}"));
    entries
        .iter()
        .rev()
        .map(Reply::items)
        .map(|entry| format!("{} {}", entry[3].items()[0].text(), entry[2].int()))
        .collect()
}

#[test]
fn large_requests_and_replies_are_logged_on_every_route() {
    let server = node(&["--commandlog-request-larger-than", "1029", "--commandlog-reply-larger-than", "1009"]);
    let (mut conn, mut admin) = (server.conn(), server.conn());
    // Just below the thresholds, at them, and large enough to be attached.
    for length in [999, 1000, 200_000] {
        let value = "v".repeat(length);
        for key in ["a", "b"] {
            conn.argv(&["SET", key, &value]);
            let get = format!("GET {key}");
            run(&mut conn, &[&get, "MULTI", &get, "EXEC"]);
        }
        let logged = usize::from(length >= 1000);
        let (request, reply) = (encode(&["SET", "a", &value]).len(), format!("${length}\r\n{value}\r\n").len());
        assert_eq!(take_log(&mut admin, "large-request"), vec![format!("SET {request}"); 2 * logged]);
        assert_eq!(take_log(&mut admin, "large-reply"), vec![format!("GET {reply}"); 4 * logged]);
    }
    let long = "k".repeat(2000);
    run(&mut conn, &["MGET a b", &format!("ECHO {long}"), &format!("SET {long} 1"), "KEYS k*"]);
    assert_eq!(take_log(&mut admin, "large-reply"), ["MGET 400026", "ECHO 2009", "KEYS 2013"]);
    admin.ok("CONFIG SET commandlog-large-request-max-len 1 commandlog-reply-larger-than -1");
    run(&mut conn, &["GET a"]);
    assert_eq!(admin.cmd("COMMANDLOG LEN large-request").int(), 1);
    assert_eq!(admin.cmd("COMMANDLOG LEN large-reply").int(), 0);
}

#[test]
fn the_slow_log_has_two_names() {
    let server = node(&["--commandlog-execution-slower-than", "0", "--commandlog-slow-execution-max-len", "2"]);
    let mut conn = server.conn();
    run(&mut conn, &["GET a", "GET b", "PING", "CONFIG SET slowlog-log-slower-than -1"]);
    assert_eq!(config(&mut conn, "commandlog-execution-slower-than"), "-1");
    assert_eq!(conn.cmd("COMMANDLOG LEN slow").int(), 2);
    assert_eq!(conn.cmd("COMMANDLOG GET 9 slow"), conn.cmd("SLOWLOG GET 9"));
    conn.ok("COMMANDLOG RESET slow");
    assert_eq!(conn.cmd("SLOWLOG LEN").int(), 0);
}

fn reported(conn: &mut Conn, field: &str) -> Reply {
    conn.cmd("HOTKEYS GET").items()[0].get(field).expect(field)
}

fn by_traffic(conn: &mut Conn) -> Vec<String> {
    reported(conn, "by-net-bytes")
        .items()
        .chunks(2)
        .map(|pair| format!("{} {}", pair[0].text(), pair[1].int()))
        .collect()
}

#[test]
fn hot_keys_add_up_over_the_shards() {
    let server = node(&[]);
    let (mut conn, mut other) = (server.conn(), server.conn());
    assert!(conn.cmd("HOTKEYS GET").is_nil() && conn.cmd("HOTKEYS STOP").is_nil());
    conn.ok("HOTKEYS START METRICS 2 CPU NET COUNT 2");
    assert_eq!(other.cmd("HOTKEYS START METRICS 1 CPU").text(), "ERR hotkey tracking session already in progress");
    assert!(other.cmd("HOTKEYS RESET").is_error());
    for conn in [&mut conn, &mut other] {
        // A GET is 25 bytes with its reply, the MGET 42.
        run(
            conn,
            &["CONFIG SET hz 11", "GET a", "GET b", "GET c", "MGET a b", "MULTI", "GET b", "EXEC", "SPUBLISH a 1"],
        );
    }
    other.ok("HOTKEYS STOP");
    run(&mut conn, &["CONFIG SET slowlog-log-slower-than 0", "GET a"]);
    assert_eq!(by_traffic(&mut conn), ["b 142", "a 92"]);
    assert_eq!(reported(&mut conn, "total-net-bytes").int(), 284);
    assert_eq!(reported(&mut conn, "by-cpu-time-us").items().len(), 4);
    conn.ok("HOTKEYS RESET");
    assert!(other.cmd("HOTKEYS GET").is_nil());
    conn.ok("HOTKEYS START METRICS 1 CPU DURATION 1");
    wait_until("tracking ends by itself", || reported(&mut other, "tracking-active").int() == 0);
}

#[test]
fn hot_keys_are_found_among_many_and_long_names_stay_apart() {
    let server = node(&[]);
    let mut conn = server.conn();
    conn.ok("HOTKEYS START METRICS 1 NET COUNT 2");
    let prefix = "k".repeat(512);
    for round in 0..20 {
        let cold: Vec<String> = (0..500).map(|i| format!("{round}:{i}")).collect();
        run(&mut conn, &[&format!("EXISTS {}", cold.join(" ")), &format!("GET {prefix}1"), &format!("GET {prefix}2")]);
    }
    assert_eq!(by_traffic(&mut conn), vec![format!("{prefix}... (1 more bytes) {}", 20 * 539); 2]);
}

#[test]
fn hot_keys_of_a_sample_of_some_slots() {
    let port = free_port().to_string();
    let server = Server::basalt(&["--shards", "1", "--core-endpoints", "yes", "--core-port-base", &port]);
    let mut conn = server.conn();
    conn.ok(&format!("HOTKEYS START METRICS 1 NET SLOTS 3 {} 2 1 SAMPLE 2", slot_of(b"a")));
    (0..64).for_each(|_| run(&mut conn, &["GET a", "GET b"]));
    let ranges: Vec<_> = reported(&mut conn, "selected-slots").items().iter().map(Reply::items).collect();
    assert_eq!(ranges, [vec![Reply::Int(1), Reply::Int(2)], vec![Reply::Int(slot_of(b"a").into())]]);
    assert_eq!(reported(&mut conn, "net-bytes-all-commands-all-slots").int(), 3200);
    assert_eq!(reported(&mut conn, "net-bytes-all-commands-selected-slots").int(), 1600);
    let sampled = reported(&mut conn, "net-bytes-sampled-commands-selected-slots").int();
    assert!((1..1600).contains(&sampled), "{sampled}");
    assert_eq!(by_traffic(&mut conn), [format!("a {sampled}")]);
}

#[test]
fn wrong_arguments() {
    let server = node(&[]);
    let mut conn = server.conn();
    for (line, error) in [
        ("COMMANDLOG LEN x", "type should be one of the following: slow, large-request, large-reply"),
        ("COMMANDLOG GET -2 x", "count should be greater than or equal to -1"),
        ("HOTKEYS START", "METRICS parameter is required"),
        ("HOTKEYS START METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
        ("HOTKEYS START METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
        ("HOTKEYS START METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
        ("HOTKEYS START METRICS 1 CPU SLOTS 1 1", "SLOTS parameter cannot be used in non-cluster mode"),
        ("CLIENT LIST IDLE 0", "idle should be greater than 0"),
        ("CLIENT LIST NOT-IDLE 1", "syntax error"),
        ("CLIENT KILL NOT-DB 16", "NOT-DB number should be between 0 and 15"),
        ("CLIENT KILL FLAGS q", "Unknown flags found in the provided filter: q"),
        ("CLIENT KILL NOT-CAPA q", "Unknown capa found in the NOT-CAPA filter: q"),
    ] {
        assert_eq!(conn.cmd(line).text(), format!("ERR {error}"), "{line}");
    }
}

#[test]
fn clients_are_listed_and_killed_by_filters() {
    let server = node(&[]);
    let [mut a, mut b, mut c] = [(); 3].map(|()| server.conn());
    run(&mut a, &["CLIENT SETNAME a"]);
    run(&mut b, &["CLIENT SETNAME b", "SELECT 3", "CLIENT SETINFO LIB-NAME x", "CLIENT CAPA new redirect", "READONLY"]);
    run(&mut c, &["CLIENT SETNAME c", "SELECT 3", "CLIENT SETINFO LIB-VER 1", "CLIENT NO-TOUCH ON", "READONLY"]);
    let ids = format!("ID {} {}", c.cmd("CLIENT ID").int(), a.cmd("CLIENT ID").int());
    let mut names = |filter: &str| {
        let list = a.cmd(&format!("CLIENT LIST {filter}")).text();
        let mut names: Vec<&str> = list.lines().map(|line| line_field(line, "name").expect(line)).collect();
        names.sort_unstable();
        names.concat()
    };
    for (filter, matching, others) in [
        ("NAME b", "b", "ac"),
        ("DB 3", "bc", "a"),
        ("LIB-NAME x", "b", "ac"),
        ("LIB-VER 1", "c", "ab"),
        ("CAPA r", "b", "ac"),
        ("FLAGS N", "a", "bc"),
        ("FLAGS Tr", "c", "ab"),
        ("IP 127.0.0.1", "abc", ""),
        ("IP 127.0.0", "", "abc"),
        ("TYPE primary", "", "abc"),
        ("USER default", "abc", ""),
        (&format!("ADDR {}", b.local_address()), "b", "ac"),
        (&ids, "ac", "b"),
    ] {
        assert_eq!([names(filter), names(&format!("NOT-{filter}"))], [matching, others], "{filter}");
    }
    assert_eq!(names(&format!("{ids} SKIPME yes")), "c");
    assert_eq!(names("DB 3 DB 0"), "a");
    assert_eq!(names("MAXAGE 100000"), "");
    wait_until("the others are idle", || names("IDLE 1") == "bc");
    assert_eq!(a.cmd("CLIENT KILL DB 3 NOT-CAPA r").int(), 1);
    assert!(c.closed());
    run(&mut b, &["PING"]);
}

#[test]
fn a_replica_redirects_clients_that_can_follow() {
    let server = node(&["--replicaof", "127.0.0.1", "1"]);
    let [mut plain, mut conn, mut blocked] = [(); 3].map(|()| server.conn());
    conn.ok("CLIENT CAPA redirect");
    for line in ["GET a", "SET b 1", "DBSIZE"] {
        assert_eq!(conn.cmd(line).text(), "REDIRECT 127.0.0.1:1", "{line}");
    }
    assert!(plain.cmd("GET a").is_nil() && plain.cmd("SET a 1").text().starts_with("READONLY"));
    for end in ["READWRITE", "RESET"] {
        run(&mut conn, &["PING", "READONLY", "GET a"]);
        assert_eq!(conn.cmd("SET a 1").text(), "REDIRECT 127.0.0.1:1");
        run(&mut conn, &[end, "MULTI"]);
        assert_eq!(conn.cmd("GET a").text(), "REDIRECT 127.0.0.1:1");
        assert!(conn.cmd("EXEC").text().starts_with("EXECABORT"));
    }
    run(&mut conn, &["REPLICAOF NO ONE", "SET a 1", "MULTI", "SET a 2"]);
    blocked.ok("CLIENT CAPA redirect");
    blocked.send(&["BLPOP", "list", "0"]).unwrap();
    wait_until("it is blocked", || info_number(&mut plain, "blocked_clients") == 1);
    plain.ok("REPLICAOF 127.0.0.1 2");
    assert_eq!(blocked.read().unwrap().text(), "REDIRECT 127.0.0.1:2");
    assert_eq!(conn.cmd("EXEC").text(), "REDIRECT 127.0.0.1:2");
    assert_eq!([conn.cmd("PING").text(), blocked.cmd("PING").text()], ["PONG", "PONG"]);
}

#[test]
fn redirection_waits_for_the_end_of_a_failover() {
    let primary = node(&["--repl-diskless-sync-delay", "0"]);
    let replica = node(&["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    let (mut admin, mut conn) = (primary.conn(), primary.conn());
    conn.ok("CLIENT CAPA redirect");
    admin.ok("SET a 1");
    wait_until("the replica follows", || admin.cmd("WAIT 1 100").int() == 1);
    replica.signal(libc::SIGSTOP);
    wait_until("the replica stands still", || proc::is_stopped(replica.pid()));
    admin.ok(&format!("FAILOVER TO 127.0.0.1 {} FORCE TIMEOUT 1", replica.port));
    wait_until("both are replicas", || info_field(&mut admin, "role").as_deref() == Some("slave"));
    conn.send(&["GET", "a"]).unwrap();
    wait_until("the client is held", || !admin.cmd("CLIENT LIST CAPA r FLAGS b").text().is_empty());
    replica.signal(libc::SIGCONT);
    assert_eq!(conn.read().unwrap().text(), format!("REDIRECT 127.0.0.1:{}", replica.port));
    replica.conn().ok("SET a 2");
}
