//! The start of a node: its errors, its version and its first log lines.

mod daemon;
mod settings;
mod shards;
mod shutdown;
mod system_limits;

use crate::common::{Flavour, Launch, Server, free_port, info_field, wait_until};
use std::net::TcpListener;

/// Returns whether the binary is really Basalt, and reports the test as skipped if not.
fn is_basalt(launch: &Launch) -> bool {
    let basalt = launch.flavour() == Flavour::Basalt;
    if !basalt {
        crate::common::skip("this tests Basalt's host requirements, and a redis-server stands in");
    }
    basalt
}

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
