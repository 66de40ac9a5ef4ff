//! Each kind of crash writes one report without user data, and the process then dies by its signal.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP};

use crate::common::server::{TempDir, basalt_binary};
use crate::common::{Conn, Launch, Server, free_port, info_field, info_number, proc, skip, wait_until};

/// The subcommands of DEBUG, with their signal and the cause in their report.
const CRASHES: [(&str, i32, &str); 4] = [
    ("PANIC", SIGABRT, "cause: panic at src/shard/server/debug_crashes.rs:"),
    ("OOM", SIGABRT, "cause: abort after a failed allocation of 1152921504606846976 bytes"),
    ("SEGFAULT", SIGSEGV, "cause: fault at address 0x1"),
    ("STACK-OVERFLOW", SIGSEGV, "cause: stack overflow"),
];

fn launch(args: &[&str]) -> Launch {
    launch_after("true", args)
}

/// Runs a shell command in the node's process before the node starts.
fn launch_after(setup: &str, args: &[&str]) -> Launch {
    let script = format!(r#"ulimit -c 0 && {setup} && exec "$0" "$@""#);
    let launch = Launch::basalt().through(&["sh", "-c", &script]);
    launch.args(&["--enable-debug-command", "yes", "--shards", "2"]).args(args)
}

/// A node answers PING while it still starts threads.
fn wait_for_start(server: &Server) {
    wait_until("the start is complete", || server.log().contains("Server initialized"));
}

fn crash(mut conn: Conn, subcommand: &str) {
    conn.send_raw(format!("DEBUG {subcommand}\r\n").as_bytes()).unwrap();
    assert!(conn.closed());
}

#[track_caller]
fn assert_one_report(log: &str, parts: &[&str]) {
    assert_eq!([log.matches("BUG REPORT START").count(), log.matches("BUG REPORT END").count()], [1, 1], "{log}");
    let report = log.split("BUG REPORT").nth(1).unwrap();
    for part in parts {
        assert!(report.contains(part), "{part:?} is not in {report}");
    }
}

fn log_file(server: &Server) -> String {
    fs::read_to_string(server.dir().join("node.log")).unwrap()
}

#[test]
fn a_report_describes_the_node_and_names_the_function() {
    for (subcommand, signal, cause) in CRASHES {
        let mut server = launch(&[]).start();
        wait_for_start(&server);
        let [version, kernel, driver] =
            ["basalt_version", "os", "multiplexing_api"].map(|field| info_field(&mut server.conn(), field).unwrap());
        crash(server.conn(), subcommand);
        assert_eq!(server.wait_for_end().signal(), Some(signal));
        assert_one_report(&server.log(), &[cause, &version, &kernel, &driver, "role: primary", "thread: basalt-"]);
        assert_one_report(&server.log(), &["this thread: debug\n", ": basalt::shard::server::debug_crashes::"]);
        assert!(!server.log().contains(" 64: "), "the stack is cut");
    }
}

#[test]
fn the_crash_commands_are_off_by_default() {
    let mut server = Server::basalt(&[]);
    for (subcommand, ..) in CRASHES {
        assert!(server.conn().argv(&["DEBUG", subcommand]).text().contains("not allowed"));
    }
    server.assert_healthy();
}

#[test]
fn each_fatal_signal_from_outside_ends_the_node() {
    for signal in [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP] {
        let mut server = launch(&["--replicaof", "127.0.0.1", &free_port().to_string()]).start();
        wait_for_start(&server);
        server.signal(signal);
        assert_eq!(server.wait_for_end().signal(), Some(signal));
        let sender = format!("signal from process {}", std::process::id());
        assert_one_report(&server.log(), &[&sender, "role: replica", "basalt::node::"]);
    }
}

#[test]
fn a_report_has_no_user_data() {
    let args = ["--logfile", "node.log", "--requirepass", "secret", "--rename-command", "debug", "secret-name"];
    let mut server = launch(&args).start();
    let mut conn = server.conn();
    conn.ok("AUTH secret");
    conn.ok("SET secret-key secret-value");
    conn.send(&["secret-name", "PANIC", "secret-message"]).unwrap();
    server.wait_for_end();
    let log = log_file(&server);
    assert_one_report(&log, &["the message is left out", "this thread: debug\n"]);
    assert!(!log.contains("secret"), "{log}");
}

#[test]
fn a_daemon_reports_to_its_rotated_file_in_its_format() {
    let args = ["--daemonize", "yes", "--pidfile", "pid", "--logfile", "node.log", "--log-format", "json"];
    let mut launcher = launch(&args).args(&["--loglevel", "nothing"]).spawn();
    assert!(launcher.wait_for_end().success());
    let pid = info_number(&mut launcher.conn(), "process_id") as u32;
    fs::remove_file(launcher.dir().join("node.log")).unwrap();
    crash(launcher.conn(), "PANIC");
    wait_until("the daemon ends", || !proc::alive(pid));
    assert_one_report(&log_file(&launcher), &[": DEBUG PANIC", "crash_if_asked"]);
    for line in log_file(&launcher).lines() {
        assert_eq!(serde_json::from_str::<serde_json::Value>(line).unwrap()["pid"], pid);
    }
}

/// Sends a signal to each shard's thread.
fn signal_shards(server: &Server, signal: i32) {
    for task in proc::tasks(server.pid()) {
        let name = fs::read_to_string(format!("{task}/comm")).unwrap_or_default();
        if name.strip_prefix("basalt-").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit())) {
            let thread: i32 = task.rsplit('/').next().unwrap().parse().unwrap();
            // SAFETY: `tgkill` takes only numbers.
            unsafe { libc::syscall(libc::SYS_tgkill, server.pid(), thread, signal) };
        }
    }
}

#[test]
fn the_stack_leads_from_a_script_to_its_shard() {
    // The signal may also arrive between two of the script's time slices.
    let in_script = (0..20).find_map(|_| {
        let mut server = launch(&["--shards", "1", "--io-driver", "epoll"]).start();
        let mut conn = server.conn();
        conn.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'looping') while true do end", "0"]).unwrap();
        wait_until("the script runs", || server.log().contains("looping"));
        signal_shards(&server, SIGSEGV);
        assert_eq!(server.wait_for_end().signal(), Some(SIGSEGV));
        Some(server.log()).filter(|log| log.contains("luaV_execute"))
    });
    assert_one_report(&in_script.unwrap(), &["this thread: eval\n", "basalt::shard::"]);
}

#[test]
fn threads_that_crash_together_write_one_report() {
    let mut server = launch(&["--shards", "63", "--io-driver", "epoll"]).start();
    wait_for_start(&server);
    signal_shards(&server, SIGBUS);
    assert_eq!(server.wait_for_end().signal(), Some(SIGBUS));
    assert_one_report(&server.log(), &["SIGBUS", "basalt::runtime::"]);
}

#[test]
fn a_report_needs_no_memory_and_no_descriptor() {
    let mut server = launch_after("ulimit -v 1000000", &["--shards", "1"]).start();
    let mut conn = server.conn();
    conn.ok("PING");
    // A thread that is still starting would crash first, for lack of a signal stack.
    wait_for_start(&server);
    wait_until("all threads have started", || proc::is_waiting(server.pid()));
    proc::limit_open_files(server.pid(), 3);
    let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel only reads `none`.
    assert_eq!(unsafe { libc::prlimit(server.pid() as i32, libc::RLIMIT_AS, &none, std::ptr::null_mut()) }, 0);
    let value = "x".repeat(20_000);
    let store =
        |field: u32| conn.send(&["HSET", "hash", &field.to_string(), &value]).and_then(|()| conn.read()).is_ok();
    assert!(!(0..20_000).all(store), "the memory runs out");
    assert_eq!(server.wait_for_end().signal(), Some(SIGABRT));
    assert_one_report(&server.log(), &["failed allocation", "basalt::"]);
}

#[test]
fn on_a_full_disk_the_report_goes_to_standard_error() {
    let mut server = launch(&["--logfile", "/dev/full"]).start();
    crash(server.conn(), "SEGFAULT");
    assert_eq!(server.wait_for_end().signal(), Some(SIGSEGV));
    assert_one_report(&server.log(), &["write_to_unmapped_memory"]);
}

/// Creates a named pipe that is full, and keeps it open.
fn full_pipe(path: &Path) -> File {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
    let mut pipe = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path).unwrap();
    while pipe.write(&[0; 4096]).is_ok() {}
    pipe
}

#[test]
fn a_stuck_log_does_not_keep_the_process_alive() {
    let folder = TempDir::new();
    let path = folder.path().join("pipe");
    let _pipe = full_pipe(&path);
    for (subcommand, signal, _) in CRASHES {
        let mut server = launch_after(&format!("exec >'{}' 2>&1", path.display()), &["--loglevel", "nothing"]).start();
        crash(server.conn(), subcommand);
        assert_eq!(server.wait_for_end().signal(), Some(signal), "{subcommand}");
    }
}

#[test]
fn a_node_that_hangs_in_its_first_log_line_reports_to_standard_error() {
    let launch = launch(&["--logfile", "node.log"]);
    let _pipe = full_pipe(&launch.dir().join("node.log"));
    let mut server = launch.spawn();
    wait_until("it handles SIGSYS", || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        let is_handled = u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (SIGSYS - 1)) != 0;
        let program = fs::read_link(format!("/proc/{}/exe", server.pid())).ok();
        is_handled && program == fs::canonicalize(basalt_binary()).ok() && status.contains("(sleeping)")
    });
    server.signal(SIGSYS);
    assert_eq!(server.wait_for_end().signal(), Some(SIGSYS));
    assert_one_report(&server.log(), &["I/O driver: not started"]);
}

/// Opening a pipe without a reader hangs, as a call to a lost file server does.
#[test]
fn the_other_threads_end_a_report_that_hangs() {
    let mut server = launch(&["--logfile", "node.log", "--loglevel", "nothing"]).start();
    let path = server.dir().join("node.log");
    fs::remove_file(&path).unwrap();
    drop(full_pipe(&path));
    crash(server.conn(), "SEGFAULT");
    assert_eq!(server.wait_for_end().signal(), Some(SIGSEGV));
}

#[test]
fn the_first_process_of_a_container_exits_with_the_signals_status() {
    let unshare = ["unshare", "-rpf", "--kill-child"];
    if !Command::new(unshare[0]).args(&unshare[1..]).arg("true").status().is_ok_and(|status| status.success()) {
        return skip("unshare cannot create a PID namespace");
    }
    let mut server = launch(&[]).through(&unshare).start();
    crash(server.conn(), "PANIC");
    assert_eq!(server.wait_for_end().code(), Some(128 + SIGABRT));
    assert_one_report(&server.log(), &["crash_if_asked"]);
}
