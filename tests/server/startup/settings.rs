//! Settings from files, options and standard input, their effect, and their changes at run time.

use crate::common::conn::{Conn, Reply};
use crate::common::{Launch, Server, config, free_port, ok, pong, wait_until};
use std::fs;
use std::net::TcpListener;

const FILE: &str = "# the operator's own words\nport {port}\nbind 127.0.0.1\ndir {dir}\nsave \"\"\n\nmaxmemory 5mb\n\
     maxmemory-policy \"allkeys-lru\"\ntimeout 300\nrequirepass 'se\"cret'\nslowlog-max-len 77\n";

#[test]
fn a_file_and_options_that_override_it() {
    let server =
        Launch::basalt().bare().config("node.conf", FILE).args(&["--timeout", "400", "--maxmemory", "1gb"]).start();
    let mut conn = server.conn();
    assert_eq!(conn.cmd("AUTH se\"cret"), ok());
    for (name, value) in [
        ("timeout", "400"),
        ("maxmemory", "1073741824"),
        ("maxmemory-policy", "allkeys-lru"),
        ("slowlog-max-len", "77"),
        ("requirepass", "se\"cret"),
        ("port", &server.port.to_string()),
    ] {
        assert_eq!(config(&mut conn, name), value, "{name}");
    }
    let file = conn.cmd("INFO server").text();
    assert!(file.contains(&format!("config_file:{}", server.dir().join("node.conf").display())), "{file}");
}

#[test]
fn a_configuration_on_standard_input() {
    let text = "port {port}\nbind 127.0.0.1\ndir {dir}\nsave \"\"\nmaxmemory 12mb\n";
    let server = Launch::basalt().bare().config_on_stdin(text).args(&["--timeout", "17"]).start();
    let mut conn = server.conn();
    assert_eq!(config(&mut conn, "maxmemory"), (12 << 20).to_string());
    assert_eq!(config(&mut conn, "timeout"), "17");
}

#[test]
fn included_files() {
    let server = Launch::basalt()
        .bare()
        .config(
            "main.conf",
            "port {port}\nbind 127.0.0.1\ndir {dir}\nsave \"\"\ntimeout 1\ninclude {dir}/more.conf\nhz 25\n",
        )
        .config("more.conf", "timeout 2\nhz 20\nmaxmemory 1g\n")
        .start();
    let mut conn = server.conn();
    assert_eq!(config(&mut conn, "timeout"), "2", "the later line counts");
    assert_eq!(config(&mut conn, "hz"), "25");
    assert_eq!(config(&mut conn, "maxmemory"), "1000000000");
}

#[test]
fn settings_survive_rewrite_and_restart() {
    let mut server = Launch::basalt().bare().config("node.conf", FILE).start();
    let path = server.dir().join("node.conf");
    let mut conn = server.conn();
    conn.ok("AUTH se\"cret");
    let changed = [
        ("timeout", "123"),
        ("maxmemory", "77mb"),
        ("maxmemory-policy", "volatile-ttl"),
        ("hz", "33"),
        ("client-output-buffer-limit", "normal 1mb 512kb 9"),
        ("latency-monitor-threshold", "55"),
        ("requirepass", "new \"pass\" word"),
    ];
    for (name, value) in changed {
        assert_eq!(conn.argv(&["CONFIG", "SET", name, value]), ok(), "{name}");
    }
    let before: Vec<String> = changed.iter().map(|(name, _)| config(&mut conn, name)).collect();
    assert_eq!(conn.cmd("CONFIG REWRITE"), ok());
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains("# the operator's own words"), "comments stay:\n{text}");
    assert_eq!(text.matches("\ntimeout ").count(), 1, "a line is replaced, not repeated:\n{text}");
    assert_eq!(conn.cmd("CONFIG REWRITE"), ok());
    assert_eq!(fs::read_to_string(&path).unwrap().trim_end(), text.trim_end(), "rewriting twice changes nothing");
    assert_eq!(server.stop().code(), Some(0));

    let again = Launch::basalt().bare().port(server.port).config("node.conf", &text).start();
    let mut conn = again.conn();
    assert_eq!(conn.argv(&["AUTH", "new \"pass\" word"]), ok());
    let after: Vec<String> = changed.iter().map(|(name, _)| config(&mut conn, name)).collect();
    assert_eq!(after, before);
    assert_eq!(config(&mut conn, "slowlog-max-len"), "77");
}

#[test]
fn rewriting_without_a_file_is_an_error() {
    let server = Server::basalt(&[]);
    let reply = server.conn().cmd("CONFIG REWRITE");
    assert_eq!(reply, Reply::Error(b"ERR The server is running without a config file".to_vec()));
}

#[test]
fn settings_that_cannot_change_say_so() {
    let server = Server::basalt(&[]);
    let mut conn = server.conn();
    for (sent, error) in [
        (
            "CONFIG SET databases 4",
            "ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config",
        ),
        (
            "CONFIG SET maxmemory-policy x",
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - argument(s) must be one of the following: \
             volatile-lru, volatile-lfu, volatile-random, volatile-ttl, volatile-lrm, volatile-adaptive, allkeys-lru, \
             allkeys-lfu, allkeys-random, allkeys-lrm, allkeys-adaptive, noeviction",
        ),
        ("CONFIG SET nosuch x", "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'"),
        (
            "CONFIG SET timeout x",
            "ERR CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be parsed into an integer",
        ),
    ] {
        let got = conn.cmd(sent);
        assert_eq!(got, Reply::Error(error.as_bytes().to_vec()), "{sent}");
    }
    // All or nothing.
    assert!(conn.cmd("CONFIG SET timeout 5 maxmemory-policy nosuch").is_error());
    assert_eq!(config(&mut conn, "timeout"), "0");
}

#[test]
fn a_listening_port_can_move() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let moved = free_port();
    conn.ok("SET k v");
    conn.ok(&format!("CONFIG SET port {moved}"));
    assert_eq!(conn.cmd("PING"), pong(), "connections that are open stay");
    for _ in 0..10 {
        assert_eq!(Conn::open(moved).cmd("GET k"), Reply::Bulk(b"v".to_vec()));
    }
    wait_until("the old port is closed", || Conn::try_open(&format!("127.0.0.1:{}", server.port)).is_err());
}

#[test]
fn several_addresses() {
    let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
    if !has_ipv6 {
        crate::common::skip_part("this host has no IPv6 loopback address");
    }
    let addresses = if has_ipv6 { "127.0.0.1 ::1 127.0.0.2" } else { "127.0.0.1 -::1 127.0.0.2" };
    let server = Server::basalt(&["--bind", addresses, "--shards", "2"]);
    for address in ["127.0.0.1", "127.0.0.2", "[::1]"].iter().take(if has_ipv6 { 3 } else { 2 }) {
        let mut conn =
            Conn::try_open(&format!("{address}:{}", server.port)).unwrap_or_else(|e| panic!("{address}: {e}"));
        assert_eq!(conn.cmd("PING"), pong(), "{address}");
    }
    assert!(Conn::try_open(&format!("127.0.0.3:{}", server.port)).is_err(), "an address that is not bound");
}

#[test]
fn passwords() {
    let server = Server::basalt(&["--requirepass", "secret"]);
    let error = |text: &str| Reply::Error(text.as_bytes().to_vec());
    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    let mut conn = server.conn();
    for command in ["PING", "GET k", "SET k v", "CONFIG GET x", "COMMAND", "INFO", "SELECT 1", "ECHO x", "CLIENT ID"] {
        assert_eq!(conn.cmd(command), error("NOAUTH Authentication required."), "{command}");
    }
    // Redis 7.2 has added the word `<proto>`.
    assert_eq!(
        conn.cmd("HELLO 3").text().replace(" <proto>", ""),
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
    );
    assert_eq!(conn.cmd("AUTH wrong"), wrong);
    assert_eq!(conn.cmd("AUTH nobody secret"), wrong);
    assert_eq!(conn.cmd("AUTH default secret"), ok());
    assert_eq!(conn.cmd("PING"), pong());
    assert_eq!(conn.cmd("AUTH wrong"), wrong);
    assert_eq!(conn.cmd("PING"), pong(), "a failed AUTH does not log out");
    assert_eq!(conn.cmd("RESET"), Reply::Simple(b"RESET".to_vec()));
    assert_eq!(conn.cmd("PING"), error("NOAUTH Authentication required."), "RESET does");
    assert!(!conn.cmd("HELLO 3 AUTH default secret").is_error());
    conn.ok("CONFIG SET requirepass \"\"");
    let mut other = server.conn();
    assert_eq!(other.cmd("PING"), pong());
    assert_eq!(
        other.cmd("AUTH secret"),
        error(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
        )
    );
    assert_eq!(other.cmd("QUIT"), ok());
    assert!(other.closed());
}

#[test]
fn renamed_commands() {
    let text = "port {port}\nbind 127.0.0.1\ndir {dir}\nsave \"\"\nrename-command FLUSHALL \"\"\nrename-command CONFIG hidden-config\n";
    let server = Launch::basalt().bare().config("node.conf", text).start();
    let mut conn = server.conn();
    let unknown = |reply: Reply| matches!(reply, Reply::Error(text) if text.starts_with(b"ERR unknown command"));
    assert!(unknown(conn.cmd("FLUSHALL")));
    assert!(unknown(conn.cmd("CONFIG GET port")));
    assert_eq!(conn.cmd("HIDDEN-CONFIG GET port").items()[1].text(), server.port.to_string());
}

#[test]
fn bind_can_change_at_run_time() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    let at = |address: &str| Conn::try_open(&format!("{address}:{}", server.port));
    assert!(at("127.0.0.2").is_err());
    assert_eq!(conn.argv(&["CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2"]), ok());
    for _ in 0..10 {
        assert_eq!(at("127.0.0.2").unwrap().cmd("PING"), pong());
        assert_eq!(at("127.0.0.1").unwrap().cmd("PING"), pong());
    }
    assert_eq!(conn.argv(&["CONFIG", "SET", "bind", "127.0.0.1"]), ok());
    wait_until("the other address is closed", || at("127.0.0.2").is_err());
    assert_eq!(at("127.0.0.1").unwrap().cmd("PING"), pong());
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap().port();
    assert_eq!(
        conn.cmd(&format!("CONFIG SET port {taken}")),
        Reply::Error(
            b"ERR CONFIG SET failed (possibly related to argument 'port') - Unable to listen on this port. Check server logs."
                .to_vec()
        )
    );
    assert_eq!(config(&mut conn, "port"), server.port.to_string());
    assert_eq!(at("127.0.0.1").unwrap().cmd("PING"), pong());
}
