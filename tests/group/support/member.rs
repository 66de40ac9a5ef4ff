//! One member of a test group: its folder, its ports, and its process.

use super::network::{Network, source_address};
use crate::common::conn::is_gone;
use crate::common::node::Info;
use crate::common::server::TempDir;
use crate::common::{Conn, Launch, Server, free_port, proc, wait_until};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const STATE_FILE: &str = "group.state";
const CONFIG_FILE: &str = "member.conf";
const CLOCK_FILE: &str = "clock";
const LOG_FILE: &str = "server.log";
const LOG_LINES_ON_FAILURE: usize = 60;

const DEFAULTS: &[(&str, &str)] = &[
    ("bind", "127.0.0.1"),
    ("save", "\"\""),
    ("shards", "1"),
    ("enable-debug-command", "yes"),
    ("repl-diskless-sync-delay", "0"),
    ("group-timeout", super::TIMEOUT_MS),
];

pub(crate) struct Member {
    /// The client port, which no proxy disturbs.
    pub port: u16,
    pub sentinel_port: u16,
    /// A free port for the test, such as for `group-primary-port` or `tls-port`.
    pub spare_port: u16,
    /// The address in the `group` line: the proxy's, if the group has one.
    pub address: String,
    /// The binary for the next start, in place of this build.
    pub binary: Option<PathBuf>,
    index: usize,
    /// The lines of the configuration file, which `start` writes.
    directives: Vec<(String, String)>,
    environment: Vec<String>,
    server: Option<Server>,
    is_paused: bool,
    network: Option<Arc<Network>>,
    dir: Arc<TempDir>,
}

impl Member {
    pub(super) fn new(index: usize, network: Option<Arc<Network>>) -> Member {
        let port = free_port();
        let mut member = Member {
            port,
            sentinel_port: port + 2,
            spare_port: port + 3,
            address: format!("127.0.0.1:{}", if network.is_some() { proxy_port(port) } else { port }),
            binary: None,
            index,
            directives: Vec::new(),
            environment: Vec::new(),
            server: None,
            is_paused: false,
            network,
            dir: Arc::new(TempDir::new()),
        };
        DEFAULTS.iter().for_each(|(name, value)| member.configure(name, value));
        member.configure("port", &port.to_string());
        member.configure("dir", &member.dir().display().to_string());
        // The default Sentinel port would be among the kernel's ephemeral ports.
        member.configure("group-sentinel-port", &member.sentinel_port.to_string());
        if member.network.is_some() {
            member.configure("bind-source-addr", &source_address(index).to_string());
        }
        member
    }

    /// Sets a directive for the next start, in place of an earlier value.
    pub(crate) fn configure(&mut self, name: &str, value: &str) {
        self.unconfigure(name);
        self.directives.push((name.to_owned(), value.to_owned()));
    }

    /// Leaves a directive out at the next start.
    pub(crate) fn unconfigure(&mut self, name: &str) {
        self.directives.retain(|(directive, _)| directive != name);
    }

    /// Sets an environment variable for the next start.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        self.environment.push(format!("{name}={value}"));
    }

    /// Writes the configuration file and returns the command line, for example to `run` a start that must fail.
    pub(crate) fn launch(&self) -> Launch {
        let file = self.dir().join(CONFIG_FILE);
        let text: String = self.directives.iter().map(|(name, value)| format!("{name} {value}\n")).collect();
        fs::write(&file, text).unwrap_or_else(|e| panic!("writing {}: {e}", file.display()));
        let env: Vec<&str> = ["env"].into_iter().chain(self.environment.iter().map(String::as_str)).collect();
        self.binary
            .clone()
            .map_or_else(Launch::basalt, Launch::of)
            .bare()
            .port(self.port)
            .again(&self.dir, &file)
            .through(&env)
    }

    /// Starts the process with the files that are in its folder, and waits until it answers.
    #[track_caller]
    pub(crate) fn start(&mut self) {
        assert!(self.server.is_none(), "member {} runs already", self.index);
        self.note("start");
        if let Some(network) = &self.network {
            network.listen(self.index, proxy_port(self.port), self.port);
        }
        self.server = Some(self.launch().start());
    }

    /// Sends SIGKILL, and returns when the process is gone. Panics if it has ended by itself.
    #[track_caller]
    pub(crate) fn kill(&mut self) {
        if let Some(server) = &mut self.server {
            assert!(server.running(), "member {} has ended by itself", self.index);
        }
        self.note("SIGKILL");
        self.forget_process();
    }

    /// Sends SIGTERM, and returns when the process has ended.
    #[track_caller]
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.note("SIGTERM");
        self.server().signal(libc::SIGTERM);
        self.wait_for_end()
    }

    /// Waits until the process has ended, for example after SHUTDOWN.
    #[track_caller]
    pub(crate) fn wait_for_end(&mut self) -> ExitStatus {
        let status = self.server.as_mut().expect("a member that was started").wait_for_end();
        self.forget_process();
        status
    }

    fn forget_process(&mut self) {
        if let Some(network) = &self.network {
            network.stop_listening(self.index);
        }
        self.is_paused = false;
        let Some(pid) = self.server.take().map(|server| server.pid()) else { return };
        if self.dir().join(CLOCK_FILE).exists() {
            crate::common::faketime::clean_up_after(pid);
        }
    }

    /// Deletes the RDB and append-only files of a stopped member, and keeps its state file.
    pub(crate) fn lose_data(&self) {
        self.note("the data files are deleted");
        self.delete_files_except(&[LOG_FILE, CLOCK_FILE, STATE_FILE]);
    }

    /// Deletes all files of a stopped member, like a lost volume.
    pub(crate) fn wipe(&self) {
        self.note("all files are deleted");
        self.delete_files_except(&[LOG_FILE, CLOCK_FILE]);
    }

    fn delete_files_except(&self, kept: &[&str]) {
        assert!(self.server.is_none(), "member {} still runs", self.index);
        for entry in fs::read_dir(self.dir()).expect("the member's folder").flatten() {
            if !kept.iter().any(|name| entry.file_name() == *name) {
                let path = entry.path();
                let result = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
                result.unwrap_or_else(|e| panic!("deleting {}: {e}", path.display()));
            }
        }
    }

    /// Sends SIGSTOP, and returns when all threads have stopped.
    #[track_caller]
    pub(crate) fn pause(&mut self) {
        self.note("SIGSTOP");
        self.server().signal(libc::SIGSTOP);
        wait_until("the member has stopped", || proc::is_stopped(self.server().pid()));
        self.is_paused = true;
    }

    #[track_caller]
    pub(crate) fn resume(&mut self) {
        self.note("SIGCONT");
        self.server().signal(libc::SIGCONT);
        self.is_paused = false;
    }

    /// Puts the wall clock under libfaketime from the next start on. The monotonic clocks stay real.
    pub(crate) fn fake_clock(&mut self, library: &Path) {
        self.set_clock_offset(0);
        self.set_env("LD_PRELOAD", &library.to_string_lossy());
        self.set_env("FAKETIME_TIMESTAMP_FILE", &self.dir().join(CLOCK_FILE).display().to_string());
        self.set_env("FAKETIME_CACHE_DURATION", "1");
        self.set_env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        self.set_env("NO_FAKE_STAT", "1");
    }

    /// Sets a faked wall clock to the real time plus `seconds`. The process notices within two seconds.
    pub(crate) fn set_clock_offset(&self, seconds: i64) {
        let draft = self.dir().join("clock.new");
        let written = fs::write(&draft, format!("{seconds:+}\n"));
        written.and_then(|()| fs::rename(&draft, self.dir().join(CLOCK_FILE))).expect("writing the clock's file");
    }

    /// Whether the member was started, and is not paused.
    pub(crate) fn is_up(&self) -> bool {
        self.server.is_some() && !self.is_paused
    }

    #[track_caller]
    pub(crate) fn server(&self) -> &Server {
        self.server.as_ref().expect("a member that was started")
    }

    #[track_caller]
    pub(crate) fn conn(&self) -> Conn {
        self.try_conn().unwrap_or_else(|e| panic!("connecting to member {}: {e}", self.index))
    }

    /// Connects to the client port, and logs in if `requirepass` is configured.
    pub(crate) fn try_conn(&self) -> io::Result<Conn> {
        let mut conn = Conn::try_open(&format!("127.0.0.1:{}", self.port))?;
        if let Some((_, password)) = self.directives.iter().find(|(name, _)| name == "requirepass") {
            conn.send(&["AUTH", password])?;
            conn.read()?;
        }
        Ok(conn)
    }

    #[track_caller]
    pub(crate) fn info(&self) -> Info {
        self.retry("INFO", || self.try_info())
    }

    /// Repeats a request whose connection the member closes, as it does when it loses its role or its quorum.
    #[track_caller]
    fn retry<T>(&self, what: &str, request: impl Fn() -> io::Result<T>) -> T {
        for _ in 0..10 {
            match request() {
                Ok(result) => return result,
                Err(e) => assert!(is_gone(&e), "{what} on member {}: {e}", self.index),
            }
        }
        panic!("member {} closes every connection that sends {what}", self.index);
    }

    /// Returns INFO, or an error if the member is down, is paused, or does not answer within five seconds.
    pub(crate) fn try_info(&self) -> io::Result<Info> {
        Info::from(&mut self.impatient_conn()?)
    }

    fn impatient_conn(&self) -> io::Result<Conn> {
        if !self.is_up() {
            return Err(io::Error::other("the member is down or paused"));
        }
        let conn = self.try_conn()?;
        conn.set_timeout(Duration::from_secs(5));
        Ok(conn)
    }

    /// Runs CONFIG SET. The value lasts until the next start.
    #[track_caller]
    pub(crate) fn set(&self, directive: &str, value: &str) {
        let reply = self.retry("CONFIG SET", || {
            let mut conn = self.try_conn()?;
            conn.send(&["CONFIG", "SET", directive, value]).and_then(|()| conn.read())
        });
        assert_eq!(reply.text(), "OK", "CONFIG SET {directive} {value}");
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the output of all runs of this member.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir().join(LOG_FILE)).unwrap_or_default()).into_owned()
    }

    /// Adds a line to the log, so that a failure shows the test's steps among the member's own lines.
    pub(crate) fn note(&self, text: &str) {
        let log = File::options().create(true).append(true).open(self.dir().join(LOG_FILE));
        log.and_then(|mut log| log.write_all(format!("[test] {text}\n").as_bytes())).expect("writing the log");
    }

    /// Prints the member's view of the group, the group's events in its log, and the end of its log.
    pub(super) fn print_diagnosis(&self) {
        eprintln!("--- member {}, port {}, address {}", self.index, self.port, self.address);
        match self
            .impatient_conn()
            .and_then(|mut conn| conn.send(&["INFO", "group", "cluster"]).and_then(|()| conn.read()))
        {
            Ok(info) => eprintln!("{}", info.text().replace('\r', "").trim_end()),
            Err(e) => eprintln!("no INFO: {e}"),
        }
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let (earlier, last) = lines.split_at(lines.len().saturating_sub(LOG_LINES_ON_FAILURE));
        let events: Vec<&&str> = earlier.iter().filter(|l| l.contains("Group: ") || l.starts_with("[test]")).collect();
        events.iter().skip(events.len().saturating_sub(LOG_LINES_ON_FAILURE)).for_each(|line| eprintln!("{line}"));
        eprintln!("--- the end of the log:\n{}", last.join("\n"));
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.forget_process();
    }
}

/// `free_port` returns a port that is followed by further free ones.
fn proxy_port(port: u16) -> u16 {
    port + 1
}

pub(crate) fn port_behind_proxy(proxy_port: u16) -> u16 {
    proxy_port - 1
}
