//! Command lines as people write them for redis-server, the program's other names, and its environment.

use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use crate::common::server::{TempDir, basalt_binary};
use crate::common::tool;
use crate::common::{Launch, Server, config, free_port, info_field, ok, wait_until};
use crate::server::top::shown_at_80_columns;

/// A configuration without anything that the cases below set.
const FILE: &str = "port {port}\nbind 127.0.0.1\ndir {dir}\n";

/// The expected values are those of Redis 8.8.
#[test]
fn options_from_compose_files_are_read_as_in_redis() {
    for (args, name, expected) in [
        (&["--save", "60", "1", "--loglevel", "warning"][..], "save", "60 1"),
        (&["--save 60 1", "--save", "30 2"], "save", "60 1 30 2"),
        (&["--save", "", "--appendonly", "no"], "save", ""),
        (&["--save", "\"\""], "save", ""),
        (&["--save", "''"], "save", ""),
        (&["--requirepass", ""], "requirepass", ""),
        (&["--masterauth x"], "masterauth", "x"),
        (&["--shutdown-on-sigterm", "nosave  now"], "shutdown-on-sigterm", "nosave now"),
    ] {
        let server = Launch::basalt().bare().config("node.conf", FILE).args(args).start();
        assert_eq!(config(&mut server.conn(), name), expected, "{args:?}");
    }
    // An unset variable in `--requirepass $PASSWORD` must not start a node without a password.
    let (status, said) = Launch::basalt().args(&["--requirepass"]).run();
    assert!(status.code() == Some(1) && said.contains("wrong number of arguments"), "{said}");
}

#[test]
fn an_empty_first_argument_is_no_file() {
    let args = ["", "--port", "{port}", "--bind", "127.0.0.1", "--dir", "{dir}"];
    let server = Launch::basalt().bare().args(&args).start();
    assert_eq!(info_field(&mut server.conn(), "config_file").unwrap(), "");
}

#[test]
fn a_failed_start_removes_the_tiers_file() {
    let (folder, taken) = (TempDir::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (dir, port) = (folder.path().to_str().unwrap(), taken.local_addr().unwrap().port().to_string());
    // The metrics port is opened after the tier.
    let args = ["--tier-dir", dir, "--tier-size", "16mb", "--metrics-port", &port];
    let (status, said) = Launch::basalt().args(&args).run();
    assert!(status.code() == Some(1) && said.contains(&format!("Failed listening on port {port}")), "{said}");
    assert!(!folder.path().join("basalt.tier").exists());
}

fn link(folder: &TempDir, name: &str) -> PathBuf {
    let path = folder.path().join(name);
    symlink(basalt_binary(), &path).unwrap();
    path
}

#[test]
fn a_name_or_an_option_selects_the_sentinel() {
    let folder = TempDir::new();
    for launch in [
        Launch::of(link(&folder, "redis-sentinel")),
        Launch::of(link(&folder, "valkey-sentinel")),
        Launch::of(link(&folder, "redis-server")).args(&["--sentinel"]),
        Launch::basalt().args(&["--sentinel", "announce-port", "1"]),
    ] {
        let server = launch.bare().config("sentinel.conf", FILE).start();
        assert_eq!(info_field(&mut server.conn(), "redis_mode").unwrap(), "sentinel");
    }
}

#[test]
fn the_environment_sets_the_default_of_protected_mode() {
    const WARNING: &str = "protected mode is off and the default user has no password";
    // The second address is reserved for documentation, so the node listens on loopback only.
    let file = "port {port}\nbind 127.0.0.1 -192.0.2.1\ndir {dir}\n";
    let launch = |value: &str, more: &str| {
        let variable = format!("BASALT_DEFAULT_PROTECTED_MODE={value}");
        Launch::basalt().through(&["env", &variable]).bare().config("node.conf", &format!("{file}{more}"))
    };
    for (value, more, mode, warns) in [
        ("no", "", "no", true),
        ("no", "protected-mode yes", "yes", false),
        ("no", "bind 127.0.0.1", "no", false),
        ("no", "requirepass x", "no", false),
        ("", "", "yes", false),
    ] {
        let server = launch(value, more).start();
        let mut conn = server.conn();
        conn.cmd("AUTH default x");
        assert_eq!(config(&mut conn, "protected-mode"), mode, "{value} {more}");
        wait_until("it is ready", || server.log().contains("Ready to accept"));
        assert_eq!(server.log().contains(WARNING), warns, "{value} {more}");
    }

    let server = launch("no", "").start();
    let mut conn = server.conn();
    conn.ok("CONFIG REWRITE");
    assert!(!std::fs::read_to_string(server.dir().join("node.conf")).unwrap().contains("protected-mode"));
    assert_eq!((conn.cmd("CONFIG SET protected-mode yes"), conn.cmd("CONFIG REWRITE")), (ok(), ok()));
    assert!(std::fs::read_to_string(server.dir().join("node.conf")).unwrap().contains("\nprotected-mode yes\n"));

    let (status, said) = launch("off", "").run();
    assert!(status.code() == Some(1) && said.contains("BASALT_DEFAULT_PROTECTED_MODE must be"), "{said}");
}

/// Returns the command line as `ps` shows it.
fn title(server: &Server) -> String {
    std::fs::read_to_string(format!("/proc/{}/cmdline", server.pid())).unwrap().replace('\0', " ")
}

#[test]
fn the_process_list_shows_no_password() {
    let node = "--set-proc-title|no|--requirepass|hush|--PrimaryAuth|--hush|--tls-key-file-pass hush|--masteruser||\
                --tls-client-key-file-pass|hush|--user|u|on|>hush|--rename-command|KEYS|hush|--hz 9\nmasterauth hush";
    let sentinel = "--sentinel|--requirepass|hush|--sentinel|monitor|g|127.0.0.1|{port}|2|--sentinel|auth-pass|g|hush|\
                    --sentinel sentinel-pass hush";
    for args in [node, sentinel] {
        let args: Vec<&str> = args.split('|').chain(["--timeout", "77"]).collect();
        let server = Launch::basalt().bare().config("node.conf", FILE).args(&args).start();
        server.conn().ok("AUTH hush");
        let title = title(&server);
        assert!(
            !title.contains("hush") && title.contains("--requirepass * --") && title.contains("--timeout 77"),
            "{title}"
        );
    }
    // This tool holds a node's options while it waits for the Sentinels.
    let args = "--join g --node 127.0.0.1:{port} --sentinels 127.0.0.1:{port} -- --requirepass hush";
    let waiting = Launch::basalt().bare().args(&args.split(' ').collect::<Vec<_>>()).spawn();
    wait_until("the password is hidden", || title(&waiting).trim_end().ends_with("--requirepass *"));
}

#[test]
fn a_password_can_come_from_the_environment() {
    const PASSWORD: &str = "--a \"b\" \\ $c";
    let launch = || Launch::basalt().args(&["--requirepass-env", "WORD", "--masterauth-env", "WORD"]);
    let server = launch().through(&["env", &format!("WORD={PASSWORD}")]).start();
    let mut conn = server.conn();
    assert_eq!(conn.argv(&["AUTH", PASSWORD]), ok());
    assert_eq!(config(&mut conn, "masterauth"), PASSWORD);
    let (status, said) = launch().through(&["env", "-u", "WORD"]).run();
    assert!(status.code() == Some(1) && said.contains("--requirepass-env must name"), "{said}");
}

#[test]
fn short_options_of_clients_name_the_option_of_the_server() {
    tool::assert_fails("-p 7777", "use --port");
    tool::assert_fails("-h 127.0.0.1", "use --bind");
    tool::assert_fails("--hz 10 -a word", "use --requirepass");
    tool::assert_fails("--requirepass -p --hz x", "hz takes");
}

#[test]
fn help_is_a_subcommand() {
    for (topic, name) in
        [("", ""), ("nothing", ""), ("top", "top"), ("join", "--join"), ("check-config", "check-config")]
    {
        assert_eq!(tool::run(&format!("help {topic}")), tool::run(&format!("{name} --help")));
    }
}

/// Returns the options that `help` explains. An explanation follows two spaces, or is on the next line.
fn explained_options(help: &str) -> Vec<&str> {
    let lines: Vec<&str> = help.lines().map(str::trim_start).chain([""]).collect();
    let is_entry = |line: &str| line.starts_with('-');
    let mut options = Vec::new();
    for pair in lines.windows(2).filter(|pair| is_entry(pair[0])) {
        if pair[0].trim_end().contains("  ") || !(pair[1].is_empty() || is_entry(pair[1])) {
            options.extend(pair[0].split(' ').find(|word| word.starts_with("--")));
        }
    }
    options
}

#[test]
fn every_help_explains_its_options_within_80_columns() {
    let overview = tool::run("--help");
    let (_, list) = overview.split_once("\nTools:\n").unwrap();
    let tools: Vec<&str> = list.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert!(tools.len() >= 14, "{overview}");
    for name in tools {
        let help = tool::run(&format!("{name} --help"));
        assert_eq!(tool::run(&format!("help {name}")), help);
        let explained = explained_options(&help);
        let words = help.split(|it: char| !it.is_ascii_alphabetic() && it != '-');
        for option in words.filter(|word| word.starts_with("--") && !["--", name, "--port"].contains(word)) {
            assert!(explained.contains(&option), "{option} in {help}");
        }
        assert!(explained.contains(&"--help"), "{help}");
        for line in help.lines().chain(overview.lines()) {
            assert!(line.chars().count() <= 80, "{name}: {line}");
        }
    }
}

#[test]
fn messages_are_wrapped_on_a_terminal_but_not_in_a_pipe() {
    let missing = format!("/none/{}", "long name ".repeat(15));
    let closed = format!("127.0.0.1:{}", free_port());
    for args in [
        &["check-config", "--rdb-dialect", "valkey"][..],
        &["check-rdb", &missing],
        &["check-aof", &missing],
        &["check-migration", "--pass-file", &missing, &closed],
        &["create-cluster", "--wait", "1", &closed],
        &["restore", &missing, &closed],
        &[&missing],
    ] {
        let mut command = Command::new(basalt_binary());
        let output = command.args(args).output().unwrap();
        let piped = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let shown = shown_at_80_columns(command);
        assert!(piped.lines().any(|line| line.len() > 80), "{piped}");
        assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
        assert!(shown.split_whitespace().eq(piped.split_whitespace()), "{shown}");
    }
}

#[test]
fn tools_take_a_url_or_an_address() {
    let server = Server::basalt(&[]);
    let node = format!("127.0.0.1:{}", server.port);
    for line in ["--healthcheck -h", "--healthcheck ready", "top --once"] {
        tool::run(&format!("{line} {node}"));
    }
    tool::assert_fails(&format!("rebalance --wait 0 -u redis://{node}"), &node);
    server.conn().ok("ACL SETUSER a:b on >p@/% +@all");
    server.conn().ok("CONFIG SET requirepass word");
    for start in ["redis://word", "redis://:word", "valkey://a%3Ab:p%40%2f%25"] {
        tool::run(&format!("--healthcheck -u {start}@{node}/3"));
    }
    for (words, reason) in [
        ("-u redis://:s3cret", "WRONGPASS"),
        ("-u redis://:s3cret%", "-u takes"),
        ("-u http://:s3cret", "-u takes"),
        ("-u rediss://:s3cret", "--cacert"),
        ("redis://:s3cret", "must follow -u"),
        ("-h s3cret", "must follow -u"),
    ] {
        let said = tool::Tool::start(&format!("--healthcheck {words}@{node}")).finish(1);
        assert!(said.contains(reason) && !said.contains("s3cret"), "{said}");
    }
}

#[test]
fn the_reported_version_is_set_at_the_start() {
    for (args, version, number) in
        [(&["--reported-redis-version", "7.2.10"][..], "7.2.10", 0x07_02_0a), (&[], "8.8.0", 0x08_08_00)]
    {
        let server = Server::basalt(args);
        let mut conn = server.conn();
        assert_eq!(info_field(&mut conn, "redis_version").unwrap(), version);
        assert_eq!(conn.cmd("HELLO 2").items()[3].text(), version);
        assert_eq!(conn.argv(&["EVAL", "return redis.REDIS_VERSION", "0"]).text(), version);
        assert_eq!(conn.argv(&["EVAL", "return redis.REDIS_VERSION_NUM", "0"]).int(), number);
        assert!(conn.cmd("CONFIG SET reported-redis-version 8.0.0").is_error());
    }
    for invalid in ["8.8", "8.8.0.1", "8.256.0", "8.+8.0"] {
        tool::assert_fails(&format!("check-config --reported-redis-version {invalid}"), "Invalid version");
    }
}
