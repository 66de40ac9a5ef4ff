//! `metrics-port`: the contents of `/metrics`, access control, and hostile HTTP. tests/deploy/monitoring.py adds a real
//! Prometheus.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine};
use socket2::{Domain, Socket, Type};

use crate::common::server::exchange;
use crate::common::{Conn, Launch, Server, free_port};

/// HTTP is on the port after the node's.
fn start(launch: Launch, lines: &str) -> Server {
    let port = free_port();
    launch.port(port).config("metrics.conf", &format!("metrics-port {}\n{lines}\n", port + 1)).start()
}

fn send(server: &Server, request: &str) -> String {
    String::from_utf8(exchange(server.port + 1, request.as_bytes())).unwrap()
}

fn get(server: &Server, path: &str, headers: &str) -> String {
    send(server, &format!("GET {path} HTTP/1.1\r\n{headers}\r\n"))
}

fn basic(credentials: &str) -> String {
    format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(credentials))
}

fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or("none")
}

#[track_caller]
fn assert_lines(response: &str, lines: &[&str]) {
    for wanted in lines {
        assert!(response.lines().any(|line| line == *wanted), "no {wanted} in\n{response}");
    }
}

fn values(response: &str, prefix: &str) -> Vec<f64> {
    let lines = response.lines().filter(|line| line.starts_with(prefix));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn metrics_follow_the_node_even_if_it_is_full_and_has_no_port() {
    let server = start(Launch::basalt().with_unix_socket(), "shards 2\nmaxmemory 1gb\nappendonly yes");
    let mut conn = server.conn();
    assert_lines(&get(&server, "/metrics", ""), &[r#"redis_db_keys{db="db0"} 0"#]);
    for command in ["SET a 1", "SET b 2 EX 1000", "CONFIG SET maxclients 1 port 0"] {
        conn.ok(command);
    }
    assert!(conn.argv(&["EVAL", "return redis.error_reply(ARGV[1])", "0", r#"A"B\C text"#]).is_error());
    let response = get(&server, "/metrics?ignored", "");
    assert_lines(
        &response,
        &[
            "redis_up 1",
            "redis_memory_max_bytes 1073741824",
            "redis_config_maxclients 1",
            "redis_aof_last_write_status 1",
            r#"redis_db_keys{db="db0"} 2"#,
            r#"redis_db_keys_expiring{db="db0"} 1"#,
            r#"redis_commands_total{cmd="set"} 2"#,
            r#"redis_errors_total{err="A\"B\\C"} 1"#,
            r#"basalt_core_keys{core="1"} 1"#,
        ],
    );
    for metric in ["basalt_core_cpu_seconds_total", "basalt_core_journal_bytes_total"] {
        assert!(matches!(values(&response, metric)[..], [first, second] if first > 0.0 && second > 0.0), "{metric}");
    }
    let mut buckets = values(&response, r#"basalt_command_duration_seconds_bucket{cmd="set""#);
    assert!(buckets.len() == 22 && buckets.is_sorted() && buckets.pop() == Some(2.0), "{buckets:?}");
    assert!(buckets.pop() > Some(0.0));
}

#[test]
fn requests_log_in_as_users_and_lose_only_what_is_denied() {
    let server = start(Launch::basalt(), "user scraper on >a:b +info +slowlog|len\nrename-command latency other");
    let mut conn = server.conn();
    conn.ok("CONFIG SET requirepass secret metrics-console yes");
    let refusal = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"restricted\", charset=\"UTF-8\"\r\n\
                   Content-Length: 0\r\nConnection: close\r\n\r\n";
    let long = basic(&format!("default:{}", "x".repeat(10_000)));
    for headers in ["", "Authorization: Basic !\r\n", &long, &basic("scraper:a"), &basic("nobody:\r\nPING\r\n")] {
        for path in ["/metrics", "/", "/console.json", "/missing"] {
            assert_eq!(get(&server, path, headers), refusal, "{path} {headers}");
        }
    }
    assert!(conn.cmd("ACL LOG 1").items()[0].get("client-info").unwrap().text().contains(" addr=127.0.0.1:"));
    assert_eq!(status(&get(&server, "/metrics", &basic(":secret"))), "200");
    let response = get(&server, "/metrics", &basic("scraper:a:b"));
    assert_lines(
        &response,
        &[
            "redis_up 1",
            r#"basalt_scrape_command_success{cmd="slowlog|get"} 0"#,
            r#"basalt_scrape_command_success{cmd="latency|histogram"} 0"#,
        ],
    );
    assert!(response.contains("redis_slowlog_length") && !response.contains("redis_slowlog_last_id"));
    conn.ok("ACL SETUSER scraper off");
    assert_eq!(get(&server, "/metrics", &basic("scraper:a:b")), refusal);
}

#[test]
fn a_node_without_password_resists_dns_rebinding() {
    let server = start(Launch::basalt(), "");
    for host in ["localhost:1", "127.0.0.1", "[::1]:9121"] {
        assert_eq!(status(&get(&server, "/metrics", &format!("Host: {host}\r\n"))), "200", "{host}");
    }
    // A web page can send credentials, and a user without a password accepts any.
    let headers = format!("Host: localhost.example.org\r\n{}", basic("default:secret"));
    let statuses = || ["/metrics", "/"].map(|path| status(&get(&server, path, &headers)).to_owned());
    assert_eq!(statuses(), ["401", "401"]);
    server.conn().ok("CONFIG SET protected-mode no");
    assert_eq!(statuses(), ["200", "401"]);
    server.conn().ok("CONFIG SET protected-mode yes requirepass secret");
    assert_eq!(statuses(), ["200", "404"]);
}

#[test]
fn the_console_is_no_way_around_a_closed_port() {
    let server = start(Launch::basalt().with_unix_socket(), "metrics-console yes");
    let mut conn = server.conn();
    conn.ok("CONFIG SET port 0");
    assert_eq!(status(&get(&server, "/console.json", &basic(":secret"))), "401");
    conn.ok("CONFIG SET requirepass secret");
    assert_eq!(status(&get(&server, "/console.json", &basic(":secret"))), "200");
}

#[test]
fn a_named_user_without_password_is_restricted_like_the_default_one() {
    let server = start(Launch::basalt().with_unix_socket(), "metrics-console yes\nuser app on nopass +info");
    let mut conn = server.conn();
    conn.ok("CONFIG SET requirepass secret");
    let ask = |host| get(&server, "/console.json", &format!("Host: {host}\r\n{}", basic("app:word")));
    let statuses = || ["localhost", "example.org"].map(|host| status(&ask(host)).to_owned());
    assert_eq!(statuses(), ["200", "401"]);
    conn.ok("CONFIG SET port 0");
    assert_eq!(statuses(), ["401", "401"]);
    conn.ok("ACL SETUSER app >word");
    assert_eq!(statuses(), ["200", "200"]);
}

#[test]
fn a_client_cannot_spoil_metrics_or_console() {
    let server = start(Launch::basalt(), "metrics-console yes");
    let mut conn = server.conn();
    for error in ["A:B text", "A_B text"] {
        conn.argv(&["EVAL", "return redis.error_reply(ARGV[1])", "0", error]);
    }
    assert_eq!(values(&get(&server, "/metrics", ""), r#"redis_errors_total{err="A_B"}"#).len(), 1);
    let long = "x".repeat(2 << 20);
    conn.argv(&["SET", &long, "1"]);
    conn.argv(&["CLIENT", "SETNAME", &long]);
    let response = get(&server, "/console.json", "");
    assert_eq!(response.matches("The reply is too long").count(), 1, "{response}");
    assert!(response.contains("xxx…"), "the largest key in {response}");
}

#[test]
fn malformed_requests_are_refused() {
    let mut server = start(Launch::basalt(), "io-driver epoll");
    for (request, expected) in [
        ("*1\r\n$8\r\nSHUTDOWN\r\n", "400"),
        ("GET /metrics HTTP/1.1\r\nA\0: b\r\n\r\n", "400"),
        ("GET /metrics HTTP/1.1\r\nHost: loc", "none"),
        ("GET /../metrics HTTP/1.1\r\n\r\n", "404"),
        ("POST /metrics HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n", "405"),
        (&format!("GET /{}", "a".repeat(16 * 1024 - 5)), "431"),
        (&format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(65)), "431"),
    ] {
        assert_eq!(status(&send(&server, request)), expected, "{request:.60}");
    }
    let head = send(&server, "HEAD /metrics HTTP/1.0\r\n\r\n");
    assert!(status(&head) == "200" && head.ends_with("\r\n\r\n"), "{head}");
    server.assert_healthy();
}

#[test]
fn idle_strangers_displace_each_other_and_not_a_scraper() {
    let server = start(Launch::basalt(), "");
    let mut scraper = Conn::open(server.port + 1);
    scraper.send_raw(b"GET /metrics HT").unwrap();
    let stranger = |_| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
        socket.connect(&SocketAddr::from(([127, 0, 0, 1], server.port + 1)).into()).unwrap();
        (&socket).write_all(b"GET /").unwrap();
        TcpStream::from(socket)
    };
    let mut strangers: Vec<_> = (0..64).map(stranger).collect();
    assert_eq!(status(&get(&server, "/metrics", "")), "200");
    assert!(matches!(strangers[0].read(&mut [0]), Ok(0) | Err(_)));
    // The scraper's connection is older than the idle ones, so they have not merely timed out.
    scraper.send_raw(b"TP/1.1\r\n\r\n").unwrap();
    assert!(scraper.read_to_end().unwrap().starts_with(b"HTTP/1.1 200"));
}

#[test]
fn a_sentinel_reports_its_groups() {
    let server = start(Launch::basalt().args(&["--sentinel"]), "sentinel monitor group 127.0.0.1 1 2");
    let response = get(&server, "/metrics", "");
    let quorum = r#"redis_sentinel_master_setting_ckquorum{master_name="group",master_address="127.0.0.1:1"} 2"#;
    assert_lines(&response, &["redis_sentinel_masters 1", quorum]);
    assert_eq!(values(&response, "redis_sentinel_master_ok_sentinels"), [1.0]);
    assert_eq!(values(&response, "redis_sentinel_master_ckquorum_status"), [0.0]);
    assert_eq!(values(&response, "basalt_scrape_command_success"), [1.0; 5]);
}

#[test]
fn the_console_is_off_by_default_and_keeps_users_apart() {
    let off = start(Launch::basalt(), "");
    let server = start(Launch::basalt(), "metrics-console yes\nuser viewer on >word +info");
    let mut conn = server.conn();
    conn.ok("CLIENT SETNAME confidential");
    conn.ok("CONFIG SET requirepass secret");
    let login = basic("default:secret");
    for path in ["/", "/console.css", "/console.js", "/console.json"] {
        assert_eq!(status(&get(&off, path, "")), "404");
        assert_eq!(status(&get(&server, path, "")), "401");
        assert_eq!(status(&get(&server, path, &login)), "200");
    }
    assert!(get(&server, "/", &login).contains("Content-Security-Policy: default-src 'none'"));
    assert!(get(&server, "/console.json", &login).contains("confidential"));
    let limited = get(&server, "/console.json", &basic("viewer:word"));
    assert!(limited.contains("NOPERM") && !limited.contains("confidential"), "{limited}");
}
