//! Start-up, configuration and shutdown of a node, and how it spreads its connections.

use crate::common::conn::{Conn, Reply};
use crate::common::{
    Flavour, Launch, Server, config, free_port, info_field, info_number, is_port_free, line_field, ok, pong, proc,
    shard_of, wait_until,
};
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

#[test]
fn a_port_in_use_is_named() {
    let port = free_port();
    let holder = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let (status, said) = Launch::basalt().port(port).run();
    assert!(!status.success());
    assert!(said.contains(&port.to_string()) && said.to_lowercase().contains("in use"), "{said}");
    assert!(said.contains(&format!("Failed listening on port {port}")), "suites of Redis look for it: {said}");
    drop(holder);
}

/// The Redis and Valkey test suites write such a file for each server, and wait for these log lines before connecting.
#[test]
fn suites_can_start_a_node() {
    let file = "always-show-logo yes\nenable-debug-assert yes\nenable-module-command yes\nhide-user-data-from-log no\n\
                shutdown-on-sigterm force\npropagation-error-behavior panic\nsave ''\n";
    let server = Launch::basalt().config("suite.conf", file).start();
    // The server answers before it has finished logging.
    wait_until("it says that it is ready", || server.log().contains("Ready to accept"));
    let log = server.log();
    let mut rest = log.as_str();
    let pid = format!(" PID: {}", server.pid());
    for words in [pid.as_str(), "Server initialized", "Ready to accept"] {
        rest = rest.split_once(words).unwrap_or_else(|| panic!("no {words:?} in its place:\n{log}")).1;
    }
}

#[test]
fn a_bad_directive_is_named_with_its_file_and_line() {
    for (line, named) in [
        ("maxmemory lots", "maxmemory"),
        ("no-such-directive yes", "no-such-directive"),
        ("maxmemory-policy sometimes", "maxmemory-policy"),
        ("timeout -5", "timeout"),
        ("port 70000", "port"),
        ("tcp-keepalive", "tcp-keepalive"),
        ("protected-mode perhaps", "protected-mode"),
        ("requirepass \"unbalanced", "requirepass"),
        ("client-output-buffer-limit normal 1mb", "client-output-buffer-limit"),
    ] {
        let launch = Launch::basalt().bare().config("bad.conf", &format!("# a comment\n\n{line}\nport {{port}}\n"));
        let (flavour, file) = (launch.flavour(), launch.dir().join("bad.conf"));
        let (status, said) = launch.run();
        assert_eq!(status.code(), Some(1), "{line}: {said}");
        assert!(said.contains(named), "{line}: {said}");
        assert!(said.contains("line 3") || said.contains("bad.conf:3"), "{line}: no line number in {said}");
        // A redis-server names the line only.
        if flavour == Flavour::Basalt {
            assert!(said.contains(&*file.to_string_lossy()), "{line}: no file in {said}");
        }
    }
}

#[test]
fn a_bad_value_says_what_is_allowed() {
    let launch = Launch::basalt().args(&["--maxmemory-policy", "sometimes"]);
    let flavour = launch.flavour();
    let (status, said) = launch.run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("volatile-lru") || flavour == Flavour::Redis, "{said}");
    let launch = Launch::basalt().args(&["--no-such-directive", "1"]);
    let (status, said) = launch.run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("no-such-directive"), "{said}");
}

#[test]
fn a_missing_configuration_file_is_named() {
    let launch = Launch::basalt().bare().config("there.conf", "include {dir}/missing.conf\nport {port}\n");
    let (status, said) = launch.run();
    assert!(!status.success());
    assert!(said.contains("missing.conf"), "{said}");
}

#[test]
fn basalts_own_options_are_checked() {
    for args in [["--shards", "-1"], ["--shards", "many"], ["--pin", "maybe"], ["--core-endpoints", "perhaps"]] {
        let launch = Launch::basalt().args(&args);
        if launch.flavour() == Flavour::Redis {
            crate::common::skip("Basalt's own directives, and a redis-server plays Basalt here");
            return;
        }
        let (status, said) = launch.run();
        assert_eq!(status.code(), Some(1), "{args:?}: {said}");
        assert!(said.contains(args[0].trim_start_matches('-')), "{args:?}: {said}");
    }
}

/// A missing feature whose absence would lose protection may be configured off, but not on.
#[test]
fn features_that_are_missing_are_refused_when_switched_on() {
    let launch = Launch::basalt().args(&["--socket-mark-id", "7"]);
    if launch.flavour() == Flavour::Redis {
        crate::common::skip("a redis-server plays Basalt here, and has all its features");
        return;
    }
    let (status, said) = launch.run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("socket-mark-id"), "{said}");
    Server::basalt(&["--socket-mark-id", "0", "--appendonly", "no", "--save", ""]).assert_healthy();
}

#[test]
fn version_and_help() {
    let (status, said) = Launch::basalt().bare().args(&["--version"]).run();
    assert!(status.success() && said.contains("v="), "{said}");
    let (_, said) = Launch::basalt().bare().args(&["--help"]).run();
    assert!(said.contains("Usage") && said.contains("--port"), "{said}");
}

#[test]
fn the_version_line_info_the_log_and_top_name_the_same_build() {
    let server = Server::basalt(&["--loglevel", "notice"]);
    if !server.is_basalt_or_skip("Basalt's version") {
        return;
    }
    let mut conn = server.conn();
    let fields = ["basalt_version", "redis_git_sha1", "redis_git_dirty"];
    let [number, commit, dirty] = fields.map(|field| info_field(&mut conn, field).unwrap());
    assert_eq!(number, env!("CARGO_PKG_VERSION"));
    assert!(commit.len() == 8 && commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "{commit}");
    let (_, line) = Launch::basalt().bare().args(&["--version"]).run();
    assert!(line.contains(&format!(" v={number} sha={commit}:{dirty} ")), "{line}");

    let version = match (commit.as_str(), dirty.as_str()) {
        ("00000000", _) => number,
        (_, "0") => format!("{number} ({commit})"),
        _ => format!("{number} ({commit}-dirty)"),
    };
    wait_until("the version is logged", || server.log().contains(&format!("Basalt {version} starts")));
    let (_, screen) = Launch::basalt().bare().args(&["top", "--once", "-p", &server.port.to_string()]).run();
    assert!(screen.contains(&format!("version {version}")), "{screen}");
}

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
fn signals_shut_the_node_down_cleanly() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        for shards in ["1", "2"] {
            let mut server = Launch::basalt().args(&["--shards", shards, "--pidfile", "{dir}/node.pid"]).start();
            let pidfile = server.dir().join("node.pid");
            assert_eq!(fs::read_to_string(&pidfile).unwrap().trim(), server.pid().to_string());
            let mut conns: Vec<Conn> = (0..20).map(|_| server.conn()).collect();
            conns.iter_mut().for_each(|c| assert_eq!(c.cmd("PING"), pong()));
            server.signal(signal);
            assert_eq!(server.wait_for_end().code(), Some(0), "{}", server.log());
            assert!(conns.iter_mut().all(Conn::closed));
            assert!(!pidfile.exists(), "the pid file is removed");
            assert!(is_port_free(server.port), "the port is free again");
        }
    }
}

/// Returns a primary that is shutting down, and the stalled replica that it is waiting for.
fn waiting_primary(signal: libc::c_int) -> (Server, Server) {
    let primary = Server::basalt(&["--shutdown-timeout", "1000", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::basalt(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let mut conn = primary.conn();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    replica.signal(libc::SIGSTOP);
    wait_until("the replica stands still", || proc::is_stopped(replica.pid()));
    conn.ok("SET k v");
    assert!(!conn.cmd("INFO server").text().contains("shutdown_in_milliseconds"));
    primary.signal(signal);
    wait_until("the primary waits", || primary.log().contains("Waiting for replicas"));
    assert!((900_000..=1_000_000).contains(&info_number(&mut conn, "shutdown_in_milliseconds")));
    (primary, replica)
}

#[test]
fn a_second_interrupt_waits_for_nobody() {
    let (mut primary, _replica) = waiting_primary(libc::SIGINT);
    assert!(primary.running());
    primary.signal(libc::SIGINT);
    assert_eq!(primary.wait_for_end().code(), Some(0), "{}", primary.log());
}

/// A primary blocks writes during shutdown, so it acknowledges no write that its stalled replica might never get.
#[test]
fn writers_wait_while_a_primary_shuts_down() {
    let primary = Server::basalt(&["--shards", "2", "--shutdown-timeout", "1000", "--repl-diskless-sync-delay", "0"]);
    let replica = Server::basalt(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (mut conn, mut admin, mut writer) = (primary.conn(), primary.conn(), primary.conn());
    let mut second = primary.conn();
    wait_until("the replica is online", || conn.cmd("INFO replication").text().contains("state=online"));
    replica.signal(libc::SIGSTOP);
    wait_until("the replica stands still", || proc::is_stopped(replica.pid()));
    conn.ok("SET k v");
    // Aborting the shutdown immediately leaves no client blocked.
    for _ in 0..20 {
        conn.send(&["SHUTDOWN"]).unwrap();
        wait_until("it is called off", || admin.cmd("SHUTDOWN ABORT").text() == "OK");
        assert!(conn.read().unwrap().is_error());
        writer.ok("SET k v");
    }
    let waits = || primary.log().matches("Waiting for replicas").count();
    let before = waits();
    conn.send(&["SHUTDOWN"]).unwrap();
    wait_until("the primary waits", || waits() > before);
    // This lifts CLIENT PAUSE, but not the shutdown's pause.
    admin.ok("CLIENT UNPAUSE");
    writer.send(&["SET", "late", "1"]).unwrap();
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(writer.try_read().unwrap(), None);
    // A second SHUTDOWN gets the same outcome as the first.
    second.send(&["SHUTDOWN"]).unwrap();
    wait_until("the second one has asked", || primary.log().matches("User requested shutdown").count() > 21);
    // The log line precedes the request to the control core. This waits until every shard has sent what it had.
    admin.ok("CLIENT LIST");
    admin.ok("SHUTDOWN ABORT");
    assert_eq!(writer.read().unwrap().text(), "OK");
    assert!(conn.read().unwrap().is_error() && second.read().unwrap().is_error());
}

#[test]
fn a_shutdown_does_not_wait_for_a_replica_that_is_gone() {
    let (mut primary, replica) = waiting_primary(libc::SIGTERM);
    assert!(primary.running());
    drop(replica);
    assert_eq!(primary.wait_for_end().code(), Some(0), "{}", primary.log());
}

#[test]
fn shutdown_exits_cleanly() {
    for command in ["SHUTDOWN", "SHUTDOWN NOSAVE", "SHUTDOWN NOSAVE NOW FORCE"] {
        let mut server = Server::basalt(&["--shards", "2"]);
        let mut conn = server.conn();
        for refused in ["SHUTDOWN BOGUS", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"] {
            assert_eq!(conn.cmd(refused), Reply::Error(b"ERR syntax error".to_vec()), "{refused}");
        }
        assert_eq!(conn.cmd("SHUTDOWN ABORT"), Reply::Error(b"ERR No shutdown in progress.".to_vec()));
        conn.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(conn.read_to_end().unwrap(), b"", "no reply, only the end");
        assert_eq!(server.wait_for_end().code(), Some(0), "{}", server.log());
    }
}

/// Kills a daemonised server on drop, in case its test fails first.
struct Daemon(PathBuf);

impl Daemon {
    fn pid(&self) -> Option<u32> {
        fs::read_to_string(&self.0).ok()?.trim().parse().ok()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(pid) = self.pid().filter(|&pid| pid > 1 && proc::alive(pid)) {
            // SAFETY: kill only takes numbers; the pid is from a file that only the daemon of this test writes and
            // removes.
            unsafe { libc::kill(pid as libc::pid_t, libc::SIGKILL) };
        }
    }
}

#[test]
fn a_daemon_with_its_pid_and_log_files() {
    let launch = Launch::basalt().args(&[
        "--daemonize",
        "yes",
        "--pidfile",
        "{dir}/node.pid",
        "--logfile",
        "{dir}/node.log",
        "--shards",
        "2",
    ]);
    let mut launcher = launch.spawn();
    let (pidfile, logfile) = (launcher.dir().join("node.pid"), launcher.dir().join("node.log"));
    let daemon = Daemon(pidfile.clone());
    assert_eq!(launcher.wait_for_end().code(), Some(0), "{}", launcher.log());
    // A service manager assumes that the node is serving once the first process exits.
    let first = Conn::try_open(&format!("127.0.0.1:{}", launcher.port));
    assert_eq!(first.expect("it listens").cmd("PING"), pong());
    let pid = daemon.pid().expect("a pid file");
    assert_ne!(pid, launcher.pid());
    assert_eq!(info_number(&mut Conn::open(launcher.port), "process_id"), u64::from(pid));
    // SAFETY: getsid only takes a number.
    assert_eq!(unsafe { libc::getsid(pid as libc::pid_t) }, pid as libc::pid_t, "it leads a session of its own");
    Conn::open(launcher.port).send(&["SHUTDOWN"]).unwrap();
    wait_until("the daemon ends", || !proc::alive(pid));
    assert!(!pidfile.exists());
    let log = fs::read_to_string(&logfile).unwrap();
    assert!(log.lines().count() >= 3, "{log}");
}

#[test]
fn a_daemon_that_cannot_start_fails_where_it_was_started() {
    let port = free_port();
    let holder = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let launch = Launch::basalt().port(port).args(&["--daemonize", "yes", "--pidfile", "{dir}/node.pid"]);
    if !is_basalt(&launch) {
        return;
    }
    let pidfile = launch.dir().join("node.pid");
    let (status, said) = launch.run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains(&port.to_string()) && said.to_lowercase().contains("in use"), "{said}");
    assert!(!pidfile.exists());
    drop(holder);
}

/// systemd units reload with `kill -s HUP $MAINPID`.
#[test]
fn a_reload_by_signal_does_not_end_the_node() {
    let mut server = Server::basalt(&["--shards", "2"]);
    [libc::SIGHUP, libc::SIGPIPE, libc::SIGALRM].into_iter().for_each(|signal| server.signal(signal));
    server.assert_healthy();
    assert_eq!(server.stop().code(), Some(0), "it exits cleanly, and only now");
}

#[test]
fn a_log_file_takes_all_lines() {
    let server = Launch::basalt().args(&["--logfile", "{dir}/node.log"]).start();
    let log = fs::read_to_string(server.dir().join("node.log")).unwrap();
    assert!(!log.is_empty());
    let quiet = Server::basalt(&["--loglevel", "warning"]);
    let chatty = Server::basalt(&["--loglevel", "debug"]);
    chatty.conn().cmd("PING");
    wait_until("the debug level says more", || chatty.log().len() > quiet.log().len());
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

/// One connection reaches every key, wherever it lives; commands over all keys see all of them.
#[test]
fn one_connection_serves_every_shard() {
    const KEYS: usize = 500;
    for shards in [1, 2, 3, 5] {
        let mut server = Server::basalt(&["--shards", &shards.to_string()]);
        let mut conn = server.conn();
        let mut of_shard = vec![0; shards];
        for i in 0..KEYS {
            let key = format!("key:{i}");
            of_shard[shard_of(key.as_bytes(), shards)] += 1;
            assert_eq!(conn.argv(&["SET", &key, &i.to_string()]), ok());
        }
        assert!(of_shard.iter().all(|&n| n > 0), "keys on every shard: {of_shard:?}");
        for i in 0..KEYS {
            assert_eq!(conn.cmd(&format!("INCR key:{i}")), Reply::Int(i as i64 + 1));
        }
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(KEYS as i64));
        assert_eq!(conn.cmd("KEYS *").items().len(), KEYS);
        let all: Vec<String> = (0..KEYS).map(|i| format!("key:{i}")).collect();
        let values = conn.argv(&[vec!["MGET".to_owned()], all.clone()].concat()).items();
        assert!(values.iter().enumerate().all(|(i, v)| v.text() == (i + 1).to_string()), "MGET over {shards} shards");
        assert_eq!(conn.argv(&[vec!["EXISTS".to_owned()], all.clone()].concat()), Reply::Int(KEYS as i64));
        assert_eq!(conn.argv(&[vec!["DEL".to_owned()], all[..100].to_vec()].concat()), Reply::Int(100));
        conn.ok("SELECT 5");
        conn.ok("SET key:0 elsewhere");
        conn.ok("SELECT 0");
        assert_eq!(conn.cmd("FLUSHDB"), ok());
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
        conn.ok("SELECT 5");
        assert_eq!(conn.cmd("GET key:0"), Reply::Bulk(b"elsewhere".to_vec()));
        conn.ok("FLUSHALL");
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
        assert_eq!(server.stop().code(), Some(0));
    }
}

/// Even a few connections are spread evenly, as the `shard` field of CLIENT LIST shows.
#[test]
fn connections_are_spread_evenly() {
    for shards in [2usize, 3] {
        let server = Server::basalt(&["--shards", &shards.to_string()]);
        if !server.is_basalt_or_skip("the spreading of connections over shards") {
            return;
        }
        wait_until("the harness's own connection is gone", || {
            info_number(&mut server.conn(), "connected_clients") == 1
        });
        for count in [2 * shards, 10 * shards] {
            let mut conns: Vec<Conn> = (0..count).map(|_| server.conn()).collect();
            conns.iter_mut().for_each(|c| assert_eq!(c.cmd("PING"), pong()));
            let list = conns[0].cmd("CLIENT LIST").text();
            let mut of_shard = vec![0usize; shards];
            for line in list.lines() {
                let shard: usize = line_field(line, "shard").expect("a field shard").parse().unwrap();
                of_shard[shard] += 1;
            }
            let (fewest, most) = (of_shard.iter().min().unwrap(), of_shard.iter().max().unwrap());
            assert!(most - fewest <= 2, "{count} connections over {shards} shards: {of_shard:?}");
            drop(conns);
            wait_until("they are gone", || info_number(&mut server.conn(), "connected_clients") == 1);
        }
    }
}

#[test]
fn more_shards_than_processors() {
    let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
    let mut server = Server::basalt(&["--shards", &(cpus * 2 + 1).to_string()]);
    let mut conn = server.conn();
    for i in 0..2000 {
        assert_eq!(conn.cmd(&format!("SET key:{i} {i}")), ok());
    }
    assert_eq!(conn.cmd("DBSIZE"), Reply::Int(2000));
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
}

/// An idle node sleeps. The bound on wake-ups is far above what timers need and far below a busy loop.
#[test]
fn an_idle_node_sleeps() {
    const WATCHED: Duration = Duration::from_secs(2);
    let server = Server::basalt(&["--shards", "2"]);
    // A node with connected clients and long TTLs must also be idle.
    let mut conns: Vec<Conn> = (0..10).map(|_| server.conn()).collect();
    for (i, conn) in conns.iter_mut().enumerate() {
        conn.ok(&format!("SET key:{i} v EX 100000"));
    }
    let (cpu, switches) = (server.cpu(), proc::voluntary_switches(server.pid()));
    std::thread::sleep(WATCHED);
    let (cpu, switches) = (server.cpu().since(cpu), proc::voluntary_switches(server.pid()) - switches);
    println!("in {WATCHED:?} idle: {:?} of CPU time, {switches} wake-ups", cpu.total);
    assert!(switches < 2000, "{switches} wake-ups in {WATCHED:?}");
    assert!(cpu.total < WATCHED / 4, "{:?} of CPU time in {WATCHED:?}", cpu.total);
}

/// Returns whether the binary is really Basalt, and reports the test as skipped if not.
fn is_basalt(launch: &Launch) -> bool {
    let basalt = launch.flavour() == Flavour::Basalt;
    if !basalt {
        crate::common::skip("this tests Basalt's host requirements, and a redis-server stands in");
    }
    basalt
}

/// Sets the soft and hard limits of a resource.
fn limit(resource: libc::__rlimit_resource_t, to: libc::rlim_t) -> std::io::Result<()> {
    let limit = libc::rlimit { rlim_cur: to, rlim_max: to };
    // SAFETY: reads a live local.
    match unsafe { libc::setrlimit(resource, &limit) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Without usable io_uring, a node that requires it exits with the reason. Any other node logs the reason and uses
/// epoll.
fn serves_without_io_uring(prepare: fn() -> std::io::Result<()>, why: &[&str]) {
    let launch = || Launch::basalt().prepare(prepare);
    if !is_basalt(&launch()) {
        return;
    }
    let (status, said) = launch().args(&["--io-driver", "io_uring"]).run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(why.iter().all(|part| said.contains(part)) && said.contains("'io-driver'"), "{said}");
    let mut server = launch().args(&["--io-driver", "auto", "--shards", "2"]).start();
    wait_until("the log names the driver", || server.log().contains("I/O driver: "));
    let log = server.log();
    let line = log.lines().find(|line| line.contains("I/O driver: epoll")).unwrap_or_else(|| panic!("{log}"));
    assert!(why.iter().all(|part| line.contains(part)), "{line}");
    let mut conn = server.conn();
    for field in ["io_driver", "multiplexing_api"] {
        assert_eq!(info_field(&mut conn, field).as_deref(), Some("epoll"));
    }
    server.assert_healthy();
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
}

#[test]
fn too_little_locked_memory() {
    serves_without_io_uring(|| limit(libc::RLIMIT_MEMLOCK, 64 * 1024), &["locked memory is 65536 bytes", "ulimit -l"]);
}

/// Makes io_uring_setup fail as a container's seccomp profile does.
fn forbid_io_uring() -> std::io::Result<()> {
    let op = |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
    let mut filter = [
        // The number of the system call is the first field that a filter sees.
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, libc::SYS_io_uring_setup as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the kernel copies the program, which is alive during the call.
    let done = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) == 0
    };
    if done { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

#[test]
fn a_forbidden_io_uring() {
    serves_without_io_uring(forbid_io_uring, &["io_uring is forbidden", "seccomp"]);
}

#[test]
fn too_few_open_files_are_named() {
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    let launch = Launch::basalt().args(&["--shards", "2"]).prepare(|| {
        // With this capability, root's node would raise the limit. The call fails for other users, who lack it anyway.
        // SAFETY: the call takes no pointer.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0) };
        limit(libc::RLIMIT_NOFILE, 40)
    });
    if is_basalt(&launch) {
        let (status, said) = launch.run();
        assert_eq!(status.code(), Some(1), "{said}");
        assert!(said.contains("open files is 40") && said.contains("ulimit -n"), "{said}");
    }
}

#[test]
fn the_listeners_of_many_shards_leave_room_for_all_clients() {
    let args = "--shards 15 --maxclients 100 --bind 127.0.0.1 127.0.0.2 127.0.0.3 127.0.0.4 127.0.0.5 127.0.0.6";
    let launch = Launch::basalt().args(&args.split(' ').collect::<Vec<_>>());
    if is_basalt(&launch) {
        let server = launch.through(&["prlimit", "--nofile=64:"]).start();
        let mut conns: Vec<Conn> = (0..99).map(|_| server.conn()).collect();
        conns.iter_mut().for_each(|conn| drop(conn.ok("PING")));
        conns[0].ok("SAVE");
    }
}

/// A stopped node must not keep its successor from binding the port, whatever its clients were doing.
#[test]
fn a_successor_gets_the_port_at_once() {
    let port = free_port();
    for shards in ["1", "2", "2", "1"] {
        let mut server = Launch::basalt().port(port).args(&["--shards", shards]).start();
        let mut conns: Vec<Conn> = (0..10).map(|_| server.conn()).collect();
        let value = "v".repeat(1_000_000);
        assert_eq!(conns[0].argv(&["SET", "k", &value]), ok());
        // Some clients have unread replies in flight.
        for conn in &mut conns[5..] {
            (0..20).for_each(|_| conn.send(&["GET", "k"]).unwrap());
        }
        assert_eq!(server.stop().code(), Some(0), "{}", server.log());
    }
}

/// By default one CPU is left free, even if the CPU count comes from a quota. With two CPUs, the second is held in
/// reserve.
#[test]
fn by_default_a_node_leaves_one_cpu_free() {
    let processors = std::thread::available_parallelism().unwrap().get();
    let but_one = (processors - 1).max(1);
    for (args, active, most) in
        [(&[][..], 1, but_one.max(processors.min(2))), (&["--shards-balance", "no"], but_one, but_one)]
    {
        let server = Server::basalt(args);
        if !server.is_basalt_or_skip("the number of shards") {
            return;
        }
        let info = server.conn().cmd("INFO shards").text();
        assert_eq!(info.lines().filter(|line| line.starts_with("shard")).count(), most, "{info}");
        assert!(info.contains(&format!("active_shards:{active}\r")), "{info}");
    }
}

#[test]
fn pinned_shards_serve() {
    let mut server = Server::basalt(&["--shards", "2", "--pin", "yes"]);
    let mut conn = server.conn();
    for i in 0..100 {
        assert_eq!(conn.cmd(&format!("SET key:{i} {i}")), ok());
    }
    assert_eq!(conn.cmd("DBSIZE"), Reply::Int(100));
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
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
