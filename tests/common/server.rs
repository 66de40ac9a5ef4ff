//! Starts, monitors and stops a server process.

use super::{Conn, Reply, WAIT_TIMEOUT, conn, proc};
use socket2::{Domain, SockRef, Socket, Type};
use std::collections::HashMap;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// The program that a binary really is, even if it stands in for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flavour {
    Basalt,
    Redis,
}

/// Basalt-only directives, each with one value. They are omitted when a redis-server stands in for Basalt.
const OWN_DIRECTIVES: [&str; 6] =
    ["--shards", "--shards-balance", "--pin", "--io-driver", "--core-endpoints", "--core-port-base"];

/// Test ports lie below the kernel's ephemeral range, so they do not collide with outgoing connections.
const FIRST_PORT: u32 = 17_000;
const PORTS: u32 = 15_000;
/// Distance between allocated ports. A test may use the following ports for per-shard endpoints.
const PORT_STRIDE: u32 = 20;
/// All suites share one process's ports. It leaves a third of the range to another test run on the same machine.
const MAX_CLAIMS: usize = (PORTS / PORT_STRIDE * 2 / 3) as usize;

/// Returns a free port that is followed by further free ports. No other test process gets it while this one lives, and
/// this process reuses it only after all its other ports.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    static CLAIMS: Mutex<BTreeMap<u16, UnixListener>> = Mutex::new(BTreeMap::new());
    for _ in 0..PORTS / PORT_STRIDE {
        let step = NEXT.fetch_add(1, Ordering::Relaxed) + std::process::id() * 7;
        let port = (FIRST_PORT + step * PORT_STRIDE % PORTS) as u16;
        // An abstract socket name acts as a lock between processes, which the kernel releases on exit.
        let name = UnixAddr::from_abstract_name(format!("basalt-test-port-{port}")).expect("a short name");
        let mut claims = CLAIMS.lock().expect("nothing panics while it holds the claims");
        let may_claim = claims.len() < MAX_CLAIMS;
        if let Entry::Vacant(unclaimed) = claims.entry(port) {
            let Some(Ok(claim)) = may_claim.then(|| UnixListener::bind_addr(&name)) else { continue };
            unclaimed.insert(claim);
        }
        if (port..port + 8).all(is_port_free) {
            return port;
        }
    }
    panic!("no free port between {FIRST_PORT} and {}", FIRST_PORT + PORTS);
}

/// Does not listen, because a child that another test is starting would hold the port until its exec.
pub(crate) fn is_port_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("an option of every socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok()
}

/// Frees a listener's port at once, even if such a child has a copy of it.
pub(crate) fn release_port(listener: TcpListener) {
    SockRef::from(&listener).shutdown(Shutdown::Both).expect("a socket that listens");
}

pub(crate) fn basalt_binary() -> PathBuf {
    std::env::var_os("BASALT_TEST_SERVER").map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_basalt")), PathBuf::from)
}

fn redis_binary() -> PathBuf {
    std::env::var_os("REDIS_SERVER").map_or_else(|| PathBuf::from("redis-server"), PathBuf::from)
}

fn flavour_of(binary: &Path) -> Flavour {
    static KNOWN: OnceLock<Mutex<HashMap<PathBuf, Flavour>>> = OnceLock::new();
    let mut known = KNOWN.get_or_init(Mutex::default).lock().unwrap_or_else(|e| e.into_inner());
    *known.entry(binary.to_path_buf()).or_insert_with(|| {
        let said = Command::new(binary).arg("--version").stdin(Stdio::null()).output();
        match said {
            Ok(out) if out.stdout.starts_with(b"Redis server") || out.stdout.starts_with(b"Valkey") => Flavour::Redis,
            Ok(_) => Flavour::Basalt,
            Err(e) => panic!("{} cannot be run: {e}", binary.display()),
        }
    })
}

/// A temporary directory that is removed on drop.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn new() -> TempDir {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("basalt-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        fs::create_dir_all(&path).unwrap_or_else(|e| panic!("creating {}: {e}", path.display()));
        TempDir(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Ignore errors: leftovers are in the system's temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A builder for a server's command line. Use `start` for a server that must come up, and `run` for one that should
/// exit.
pub(crate) struct Launch {
    binary: PathBuf,
    port: u16,
    /// A configuration file, or `-`, which comes before the options.
    file: Option<String>,
    args: Vec<String>,
    stdin: Option<Vec<u8>>,
    unix_socket: bool,
    defaults: bool,
    /// A wrapper command that precedes the server on the command line.
    through: Vec<String>,
    /// A hook that runs between fork and exec.
    prepare: Option<fn() -> std::io::Result<()>>,
    dir: Arc<TempDir>,
}

impl Launch {
    pub(crate) fn basalt() -> Launch {
        Launch::of(basalt_binary())
    }

    pub(crate) fn redis() -> Launch {
        Launch::of(redis_binary())
    }

    /// Launches redis-sentinel, which takes only a configuration file.
    pub(crate) fn sentinel() -> Launch {
        let binary = std::env::var_os("REDIS_SENTINEL").map_or_else(|| PathBuf::from("redis-sentinel"), PathBuf::from);
        Launch::of(binary).bare()
    }

    pub(crate) fn of(binary: PathBuf) -> Launch {
        Launch {
            binary,
            port: free_port(),
            file: None,
            args: Vec::new(),
            stdin: None,
            unix_socket: false,
            defaults: true,
            through: Vec::new(),
            prepare: None,
            dir: Arc::new(TempDir::new()),
        }
    }

    pub(crate) fn args<A: AsRef<str>>(mut self, args: &[A]) -> Launch {
        self.args.extend(args.iter().map(|a| a.as_ref().to_owned()));
        self
    }

    pub(crate) fn port(mut self, port: u16) -> Launch {
        self.port = port;
        self
    }

    /// Writes a configuration file into the server's directory and passes it first. `{dir}` and `{port}` stand for the
    /// server's.
    pub(crate) fn config(mut self, name: &str, text: &str) -> Launch {
        let path = self.dir.path().join(name);
        fs::write(&path, self.fill_in(text)).unwrap_or_else(|e| panic!("writing {}: {e}", path.display()));
        self.file.get_or_insert_with(|| path.to_string_lossy().into_owned());
        self
    }

    /// Reuses the directory of an earlier run, and passes a configuration file from it first.
    pub(crate) fn again(mut self, dir: &Arc<TempDir>, file: &Path) -> Launch {
        self.dir = Arc::clone(dir);
        self.file = Some(file.to_string_lossy().into_owned());
        self
    }

    /// Passes `-` first and this text as standard input.
    pub(crate) fn config_on_stdin(mut self, text: &str) -> Launch {
        self.file = Some("-".to_owned());
        self.stdin = Some(self.fill_in(text).into_bytes());
        self
    }

    pub(crate) fn with_unix_socket(mut self) -> Launch {
        self.unix_socket = true;
        self
    }

    /// Leaves out the harness's own options (port, bind, dir, save), for tests of the configuration itself.
    pub(crate) fn bare(mut self) -> Launch {
        self.defaults = false;
        self
    }

    /// Runs `f` in the child before exec, for example to set limits. It must be async-signal-safe.
    pub(crate) fn prepare(mut self, f: fn() -> std::io::Result<()>) -> Launch {
        self.prepare = Some(f);
        self
    }

    fn fill_in(&self, text: &str) -> String {
        text.replace("{dir}", &self.dir.path().to_string_lossy()).replace("{port}", &self.port.to_string())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the directory, for reuse with `again`.
    pub(crate) fn shared_dir(&self) -> Arc<TempDir> {
        Arc::clone(&self.dir)
    }

    pub(crate) fn flavour(&self) -> Flavour {
        flavour_of(&self.binary)
    }

    fn names_shards(&self) -> bool {
        let text = self.file.as_ref().and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        self.args.iter().any(|arg| arg == "--shards") || text.lines().any(|line| line.starts_with("shards "))
    }

    fn command(&self) -> Command {
        let mut words = self.through.iter().map(OsString::from).chain([self.binary.clone().into_os_string()]);
        let mut command = Command::new(words.next().expect("at least the server itself"));
        command.args(words);
        command.args(&self.file);
        if self.defaults {
            command.args(["--port", &self.port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
            command.arg("--dir").arg(self.dir.path());
        }
        if self.unix_socket {
            command.arg("--unixsocket").arg(self.dir.path().join("server.sock"));
        }
        if let Some(prepare) = self.prepare {
            // SAFETY: the functions given make system calls only.
            unsafe { command.pre_exec(prepare) };
        }
        let serves = self.defaults || self.file.is_some();
        if let Some(driver) = std::env::var_os("BASALT_TEST_IO_DRIVER")
            && serves
            && self.flavour() == Flavour::Basalt
        {
            // This precedes the test's own arguments, so they can override it.
            command.arg("--io-driver").arg(driver);
        }
        if serves && self.flavour() == Flavour::Basalt && self.names_shards() {
            // Tests that set the shard count rely on keys and connections staying on their shards.
            command.arg("--shards-balance").arg(std::env::var_os("BASALT_TEST_BALANCE").unwrap_or("no".into()));
        }
        let mut args = self.args.iter().map(|a| self.fill_in(a));
        while let Some(arg) = args.next() {
            if self.flavour() == Flavour::Redis && OWN_DIRECTIVES.contains(&arg.as_str()) {
                args.next();
                continue;
            }
            command.arg(arg);
        }
        command
    }

    /// Runs the server through a wrapper that execs it, such as `ip netns exec`.
    pub(crate) fn through(mut self, words: &[&str]) -> Launch {
        self.through = words.iter().map(|&word| word.to_owned()).collect();
        self
    }

    /// Starts the process and appends its output to `server.log` in its directory.
    pub(crate) fn spawn(self) -> Server {
        let log = self.dir.path().join("server.log");
        let out = File::options().create(true).append(true).open(&log);
        let out = out.unwrap_or_else(|e| panic!("creating {}: {e}", log.display()));
        let err = out.try_clone().expect("duplicating a descriptor");
        let mut command = self.command();
        command.stdout(out).stderr(err).stdin(if self.stdin.is_some() { Stdio::piped() } else { Stdio::null() });
        let mut child = command.spawn().unwrap_or_else(|e| panic!("starting {}: {e}", self.binary.display()));
        if let (Some(text), Some(mut pipe)) = (&self.stdin, child.stdin.take()) {
            pipe.write_all(text).expect("the server reads its standard input");
        }
        Server { flavour: self.flavour(), port: self.port, child, log, ended: None, dir: self.dir }
    }

    /// Starts the process and waits until it answers.
    #[track_caller]
    pub(crate) fn start(self) -> Server {
        let mut server = self.spawn();
        server.wait_for_pong();
        server
    }

    /// Runs a process that is expected to exit. Returns its status and output.
    #[track_caller]
    pub(crate) fn run(self) -> (ExitStatus, String) {
        let mut server = self.spawn();
        let status = server.wait_for_end();
        (status, server.log())
    }
}

pub(crate) struct Server {
    pub flavour: Flavour,
    pub port: u16,
    child: Child,
    log: PathBuf,
    ended: Option<ExitStatus>,
    dir: Arc<TempDir>,
}

impl Server {
    #[track_caller]
    pub(crate) fn basalt(args: &[&str]) -> Server {
        Launch::basalt().args(args).start()
    }

    #[track_caller]
    pub(crate) fn redis(args: &[&str]) -> Server {
        Launch::redis().args(args).start()
    }

    /// Returns whether this is really Basalt. If not, reports that the Basalt-only test `what` is skipped.
    pub(crate) fn is_basalt_or_skip(&self, what: &str) -> bool {
        if self.flavour == Flavour::Redis {
            super::skip(&format!("{what} is Basalt's own, and a redis-server plays Basalt here"));
        }
        self.flavour == Flavour::Basalt
    }

    #[track_caller]
    fn wait_for_pong(&mut self) {
        let start = Instant::now();
        loop {
            if let Some(status) = self.poll_end() {
                panic!("the server ended with {status} instead of answering\n{}", self.log());
            }
            // A server that wants a password, or is still loading, is up as well.
            if let Ok(mut conn) = Conn::try_open(&format!("127.0.0.1:{}", self.port))
                && conn.send(&["PING"]).is_ok()
                && let Ok(Reply::Simple(_) | Reply::Error(_)) = conn.read()
            {
                return;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "the server does not answer\n{}\n{}", self.waits(), self.log());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Describes where each thread waits in the kernel, and how long it has run and waited for a CPU.
    fn waits(&self) -> String {
        let describe = |task: String| {
            ["comm", "wchan", "schedstat"]
                .map(|file| std::fs::read_to_string(format!("{task}/{file}")).unwrap_or_default())
        };
        format!("{:?}", super::proc::tasks(self.pid()).map(describe).collect::<Vec<_>>())
    }

    fn poll_end(&mut self) -> Option<ExitStatus> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().expect("waiting for a child of ours");
        }
        self.ended
    }

    /// Waits until the process has ended by itself.
    #[track_caller]
    pub(crate) fn wait_for_end(&mut self) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.poll_end() {
                return status;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "the server does not end\n{}", self.log());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    #[track_caller]
    pub(crate) fn conn(&self) -> Conn {
        Conn::open(self.port)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn running(&mut self) -> bool {
        self.poll_end().is_none()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn unix_socket(&self) -> PathBuf {
        self.dir.path().join("server.sock")
    }

    /// Returns everything that the process has written to standard output and standard error.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    pub(crate) fn rss(&self) -> u64 {
        proc::rss(self.pid())
    }

    pub(crate) fn peak_rss(&self) -> u64 {
        proc::peak_rss(self.pid())
    }

    pub(crate) fn cpu(&self) -> proc::Cpu {
        proc::cpu(self.pid())
    }

    pub(crate) fn signal(&self, signal: libc::c_int) {
        // SAFETY: kill only takes numbers; the child has not been reaped while `self.child` is unwaited.
        unsafe { libc::kill(self.pid() as libc::pid_t, signal) };
    }

    /// Sends SIGTERM and returns the exit status.
    #[track_caller]
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait_for_end()
    }

    /// Asserts that the server is still running and answering.
    #[track_caller]
    pub(crate) fn assert_healthy(&mut self) {
        if let Some(status) = self.poll_end() {
            panic!("the server ended with {status}\n{}", self.log());
        }
        let reply = self.conn().cmd("PING");
        assert_eq!(reply, Reply::Simple(b"PONG".to_vec()), "log:\n{}", self.log());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.poll_end().is_none() {
            // Errors only mean that the process has already exited.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            let report_lines = log.lines().skip_while(|line| !line.contains("BUG REPORT START")).count();
            let tail: Vec<&str> = log.lines().rev().take(12 + report_lines.min(100)).collect();
            eprintln!("--- last lines of the server on port {}:", self.port);
            tail.iter().rev().for_each(|line| eprintln!("{}", line.chars().take(300).collect::<String>()));
        }
    }
}

/// Sends raw bytes on a fresh connection and returns all that comes back until the server closes.
pub(crate) fn exchange(port: u16, bytes: &[u8]) -> Vec<u8> {
    let mut conn = Conn::open(port);
    match conn.send_raw(bytes) {
        Err(e) if !conn::is_gone(&e) => panic!("sending: {e}"),
        _ => {}
    }
    conn.finish_writing();
    conn.read_to_end().unwrap_or_else(|e| panic!("reading to the end: {e}"))
}
