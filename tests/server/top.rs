//! `basalt top`, and through it the sampler that also feeds the console. tests/deploy/console.py tests the page in a
//! browser.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use crate::common::server::basalt_binary;
use crate::common::{Kind, Node, Server, tool, wait_until};
use crate::server::client_tools::terminal;

fn top(server: &Server) -> Command {
    let mut command = Command::new(basalt_binary());
    command.args(["top", "-p", &server.port.to_string()]).env_remove("REDISCLI_AUTH");
    command
}

fn frame(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_plain_frame_escapes_keys_and_keeps_the_operators_hot_keys() {
    let server = Server::basalt(&[]);
    let mut conn = server.conn();
    conn.ok("CLIENT SETNAME shop");
    conn.ok("HOTKEYS START METRICS 1 NET");
    conn.argv(&["HSET", "\x1b[2J{a}", "field", "value"]);
    conn.ok("HOTKEYS STOP");
    let report = conn.cmd("HOTKEYS GET");
    let text = frame(&mut top(&server));
    for part in [r"\x1b[2J{a}", "(other keys)", "100.0 %", "manual run", " hash ", "shop 127.0.0.1", "this node"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains('\x1b'));
    assert_eq!(conn.cmd("HOTKEYS GET"), report);
}

#[test]
fn a_forbidden_command_costs_only_its_panel() {
    let server = Server::basalt(&[]);
    server.conn().ok("ACL SETUSER viewer on >secret +info");
    let text = frame(top(&server).args(["--user", "viewer"]).env("REDISCLI_AUTH", "secret"));
    assert_eq!(text.matches("NOPERM").count(), 9, "six tables and three charts in {text}");
    assert!(text.contains("this node") && text.contains(" 0 errors/s"), "{text}");
    server.conn().ok("CONFIG SET requirepass secret");
    let refused = top(&server).output().unwrap();
    assert!(!refused.status.success() && refused.stderr.starts_with(b"NOAUTH"), "{refused:?}");
}

#[test]
fn no_panel_names_a_key_that_the_user_may_not_read() {
    let server = Server::basalt(&["--slowlog-log-slower-than", "0"]);
    let mut conn = server.conn();
    conn.ok("HOTKEYS START METRICS 1 NET");
    conn.ok("SET payroll:1 x");
    conn.ok("HOTKEYS STOP");
    conn.ok("CONFIG SET slowlog-log-slower-than -1");
    for (rules, panels) in [("~own:*", 0), ("%R~*", 4), ("~own:* -memory|prefixes", 0), ("%R~* -memory|prefixes", 2)] {
        conn.ok(&format!("ACL SETUSER viewer reset on >secret +@all {rules}"));
        let text = frame(top(&server).args(["--user", "viewer"]).env("REDISCLI_AUTH", "secret"));
        assert_eq!(text.matches("payroll").count(), panels, "{rules}: {text}");
        assert_eq!(text.contains("SET (needs %R~*)"), panels == 0, "{rules}: {text}");
    }
}

#[test]
fn refused_writes_are_shown_with_the_key_and_the_client_that_cause_them() {
    let server = Server::basalt(&[]);
    let mut conn = server.conn();
    conn.ok("CLIENT SETNAME importer");
    conn.ok("CONFIG SET slowlog-log-slower-than 0");
    conn.ok("SETRANGE export:all 20000000 x");
    conn.ok("CONFIG SET slowlog-log-slower-than -1 maxmemory 10mb");
    let mut child = top(&server).stdout(Stdio::piped()).spawn().unwrap();
    wait_until("top ends", || conn.cmd("SET k v").is_error() && child.try_wait().unwrap().is_some());
    let text = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    for part in ["refused with OOM", "Raise maxmemory", "\nexport:* ", "\nexport:all ", "\nset "] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(text.lines().any(|line| line.contains("SETRANGE") && line.contains("importer")), "{text}");
}

#[test]
fn background_hot_keys_give_way() {
    let server = Server::basalt(&[]);
    let mut conn = server.conn();
    let background = "HOTKEYS START METRICS 1 CPU BACKGROUND";
    conn.ok(background);
    conn.ok("HOTKEYS START METRICS 1 CPU");
    assert!(conn.cmd(background).is_error());
    conn.ok("HOTKEYS STOP");
    assert!(conn.cmd(background).is_error());
    conn.ok("HOTKEYS RESET");
    conn.ok(background);
    conn.ok("HOTKEYS RESET");
}

fn stty(terminal: &OwnedFd, args: &[&str]) -> String {
    frame(Command::new("stty").args(args).stdin(terminal.try_clone().unwrap()))
}

/// Runs a command to its end on a terminal, and returns what it has printed.
pub(super) fn shown_at_80_columns(mut command: Command) -> String {
    let (mut screen, theirs) = terminal();
    stty(&theirs, &["cols", "80"]);
    let mut child = command.stdout(theirs.try_clone().unwrap()).stderr(theirs).spawn().unwrap();
    drop(command);
    let mut shown = Vec::new();
    // Reading fails once the other end is closed.
    _ = screen.read_to_end(&mut shown);
    child.wait().unwrap();
    String::from_utf8(shown).unwrap()
}

#[test]
fn an_inactive_shard_is_labelled_and_captions_are_whole_at_80_columns() {
    let server = Server::basalt(&["--shards", "2", "--shards-active", "1"]);
    let mut conn = server.conn();
    for line in ["HOTKEYS START METRICS 1 NET", "SET key value", "HOTKEYS STOP"] {
        conn.ok(line);
    }
    let mut command = top(&server);
    command.arg("--once");
    let text = shown_at_80_columns(command);
    for part in ["1 of 2 active", "\n1 inactive ", "RESET),", " traffic"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains("0 inactive"), "{text}");
}

#[test]
fn redis_is_shown_without_shards() {
    let node = Node::start(Kind::Redis, &[]);
    let text = tool::run(&format!("top -p {}", node.port));
    assert!(text.contains("reports no shards") && text.contains("this node"), "{text}");
}

#[test]
fn a_terminal_is_followed_and_restored_and_a_lost_node_found_again() {
    let server = Server::basalt(&[]);
    let (mut screen, theirs) = terminal();
    let settings = stty(&theirs, &["-g"]);
    let end = || Stdio::from(theirs.try_clone().unwrap());
    let mut child = top(&server).stdin(end()).stdout(end()).spawn().unwrap();
    let mut keyboard = screen.try_clone().unwrap();
    let (sender, chunks) = mpsc::channel();
    std::thread::spawn(move || {
        let mut chunk = [0; 4096];
        while screen.read(&mut chunk).is_ok_and(|len| len > 0 && sender.send(chunk[..len].to_vec()).is_ok()) {}
    });
    let mut shown = Vec::new();
    let mut expect = |text: &str| {
        wait_until(text, || {
            shown.extend(chunks.try_iter().flatten());
            let at = shown.windows(text.len()).position(|window| window == text.as_bytes());
            at.map(|at| shown.drain(..at)).is_some()
        });
    };
    expect("Slow commands");
    assert_ne!(stty(&theirs, &["-g"]), settings);
    server.conn().ok("CLIENT KILL TYPE normal");
    expect("Node lost");
    expect("live");
    stty(&theirs, &["cols", "4"]);
    expect("Bas…");
    keyboard.write_all(b"\x03").unwrap();
    expect("\x1b[?1049l");
    assert!(child.wait().unwrap().success());
    assert_eq!(stty(&theirs, &["-g"]), settings);
}
