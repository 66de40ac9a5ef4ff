//! Health reporting to service managers and container engines.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::common::server::basalt_binary;
use crate::common::{Kind, Launch, Node, Server, WAIT_TIMEOUT, free_port, wait_until};

/// Runs `--healthcheck`. Returns the reason if it fails.
pub(crate) fn check(port: u16, words: &str) -> Result<(), String> {
    let mut command = Command::new(basalt_binary());
    command.args(["--healthcheck", "-p", &port.to_string()]).args(words.split_whitespace()).env_remove("REDISCLI_AUTH");
    let output = command.output().expect("the binary runs");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[track_caller]
fn assert_fails(port: u16, words: &str, reason: &str) {
    let said = check(port, words).expect_err("it fails");
    assert!(said.contains(reason), "{said}");
}

#[test]
fn the_healthcheck_knows_roles_and_passwords() {
    let primary = Node::start(Kind::Basalt(1), &[("requirepass", "secret")]);
    let file = primary.server().dir().join("password");
    fs::write(&file, "secret\n").expect("a file");
    assert_eq!(check(primary.port, "alive"), Ok(()));
    assert_fails(primary.port, "ready", "wants a password");
    assert_eq!(check(primary.port, &format!("primary --pass-file {}", file.display())), Ok(()));

    let replica = Node::start(Kind::Basalt(1), &[("masterauth", "secret")]);
    replica.replicate(free_port());
    assert_fails(replica.port, "", "not synchronised");
    replica.replicate(primary.port);
    wait_until("it is ready", || check(replica.port, "").is_ok());
    assert_fails(replica.port, "primary", "not a primary");
    assert_eq!(check(free_port(), &format!("127.0.0.1:{}", replica.port)), Ok(()));
    replica.pause();
    assert_fails(replica.port, "alive --timeout 50", "does not answer");

    primary.conn().ok("CLIENT PAUSE 600000 ALL");
    let words = format!("alive --timeout 200 --pass-file {}", file.display());
    wait_until("a paused node is alive", || check(primary.port, &words).is_ok());

    assert_fails(free_port(), "alive", "refused");
    assert_fails(free_port(), "well", "possible values");
    assert_eq!(check(Node::start_sentinel(Kind::Basalt(1), "").port, "ready"), Ok(()));
    let alone = Server::basalt(&["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()]);
    assert_fails(alone.port, "ready", "cluster is down");
}

#[test]
fn an_unready_node_passes_only_while_other_pods_are_missing() {
    let alone = Server::basalt(&["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()]);
    assert_eq!(check(alone.port, "ready --service 127.0.0.1 --pods 2"), Ok(()));
    assert_fails(alone.port, "ready --service 127.0.0.1 --pods 1", "cluster is down");
    assert_fails(alone.port, "primary --service 127.0.0.1 --pods 2", "cluster is down");
    // An address for documentation, which is not this machine's. Nothing is sent to it.
    assert_fails(alone.port, "ready --service 192.0.2.1 --pods 2", "cluster is down");
    assert_fails(free_port(), "ready --service 127.0.0.1 --pods 2", "refused");
}

#[test]
fn a_node_with_a_busy_script_is_alive_but_not_ready() {
    let node = Server::basalt(&["--shards", "2", "--busy-reply-threshold", "20"]);
    let (mut runner, mut conn) = (node.conn(), node.conn());
    runner.send(&["EVAL", "while true do end", "0"]).expect("sent");
    wait_until("the script is busy", || conn.cmd("PING").is_error());
    assert_eq!(check(node.port, "alive"), Ok(()));
    assert_fails(node.port, "primary", "busy running a script");
    conn.ok("SCRIPT KILL");
    assert_eq!(check(node.port, "primary"), Ok(()));
}

#[test]
fn the_watchdog_is_fed() {
    let launch = Launch::basalt().args(&["--supervised", "systemd", "--shards", "2"]);
    let path = launch.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    let _server =
        launch.through(&["env", &format!("NOTIFY_SOCKET={}", path.display()), "WATCHDOG_USEC=100000"]).start();
    let mut message = [0; 100];
    for _ in 0..3 {
        wait_until("it is fed", || systemd.recv(&mut message).is_ok_and(|len| message[..len] == *b"WATCHDOG=1\n"));
    }
}
