//! A node as a service: its daemon, its PID and log files, and SIGHUP.

use super::is_basalt;
use crate::common::conn::Conn;
use crate::common::{Launch, Server, free_port, info_number, pong, proc, wait_until};
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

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
