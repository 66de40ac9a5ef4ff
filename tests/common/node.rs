//! A test node, either Basalt or redis-server, with its own configuration file. It can be killed, paused and restarted.
//!
//! A restart uses the same file, so a node that rewrote its configuration comes back in its last role. Both kinds
//! accept the same directives, so one test covers both. Sentinels are managed in the same way.

use super::conn::is_gone;
use super::server::TempDir;
use super::{Conn, Flavour, Launch, Reply, Server, free_port};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Basalt with this many shards.
    Basalt(usize),
    /// Debian's Redis 7.0.
    Redis,
    /// Redis 8.8. Only `tests/peers.sh` provides it.
    Redis8,
    /// Valkey 9.1. Only `tests/peers.sh` provides it.
    Valkey,
}

/// Default directives for all nodes: minimal delays, and a replication timeout of three seconds.
const DEFAULTS: &[(&str, &str)] = &[
    ("bind", "0.0.0.0"),
    ("protected-mode", "no"),
    ("save", "\"\""),
    ("enable-debug-command", "yes"),
    ("repl-diskless-sync", "yes"),
    ("repl-diskless-sync-delay", "0"),
    ("repl-ping-replica-period", "1"),
    ("repl-timeout", "3"),
];

pub(crate) struct Node {
    /// May be changed between `kill` and `restart`. The other kind of server then uses the same files.
    pub kind: Kind,
    pub port: u16,
    is_sentinel: bool,
    /// The `requirepass` value, with which connections authenticate.
    password: Option<String>,
    server: Option<Server>,
    dir: Arc<TempDir>,
    pub file: PathBuf,
}

/// Returns the text of a node's configuration file.
fn config(kind: Kind, flavour: Flavour, port: u16, dir: &TempDir, directives: &[(&str, &str)]) -> String {
    let mut text = format!("port {port}\ndir {}\n", dir.path().display());
    if let (Kind::Basalt(shards), Flavour::Basalt) = (kind, flavour) {
        text += &format!("shards {shards}\n");
    }
    let given = |name: &str| directives.iter().any(|(directive, _)| *directive == name);
    for (name, value) in DEFAULTS.iter().filter(|(name, _)| !given(name)).chain(directives) {
        text += &format!("{name} {value}\n");
    }
    text
}

impl Kind {
    pub(crate) fn launch(self) -> Launch {
        match self {
            Kind::Basalt(_) => Launch::basalt(),
            Kind::Redis => Launch::redis(),
            Kind::Redis8 => Launch::of(peer_binary("REDIS8_SERVER")),
            Kind::Valkey => Launch::of(peer_binary("VALKEY_SERVER")),
        }
    }

    fn launch_sentinel(self) -> Launch {
        match self {
            Kind::Basalt(_) => Launch::basalt().bare().args(&["--sentinel"]),
            Kind::Redis => Launch::sentinel(),
            Kind::Redis8 | Kind::Valkey => self.launch().bare().args(&["--sentinel"]),
        }
    }
}

fn peer_binary(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set: see tests/peers.sh")).into()
}

impl Node {
    #[track_caller]
    pub(crate) fn start(kind: Kind, directives: &[(&str, &str)]) -> Node {
        Node::start_on(free_port(), kind, directives)
    }

    #[track_caller]
    pub(crate) fn start_on(port: u16, kind: Kind, directives: &[(&str, &str)]) -> Node {
        let launch = kind.launch();
        let dir = launch.shared_dir();
        let file = dir.path().join("node.conf");
        let text = config(kind, launch.flavour(), port, &dir, directives);
        let password = directives.iter().find(|(name, _)| *name == "requirepass").map(|(_, value)| (*value).to_owned());
        let mut node = Node { kind, port, is_sentinel: false, password, server: None, dir, file };
        node.write_file(&text);
        node.restart();
        node
    }

    /// Starts a Sentinel with these lines in its configuration file.
    #[track_caller]
    pub(crate) fn start_sentinel(kind: Kind, lines: &str) -> Node {
        let (port, dir) = (free_port(), Arc::new(TempDir::new()));
        let file = dir.path().join("sentinel.conf");
        let text = format!("port {port}\ndir {}\nbind 127.0.0.1\nprotected-mode no\n{lines}\n", dir.path().display());
        let password = lines.lines().find_map(|line| line.strip_prefix("requirepass ")).map(str::to_owned);
        let mut node = Node { kind, port, is_sentinel: true, password, server: None, dir, file };
        node.write_file(&text);
        node.restart();
        node
    }

    pub(crate) fn write_file(&self, text: &str) {
        fs::write(&self.file, text).unwrap_or_else(|e| panic!("writing {}: {e}", self.file.display()));
    }

    /// Restarts a stopped node from its current configuration file.
    #[track_caller]
    pub(crate) fn restart(&mut self) {
        self.server = None;
        if !matches!(self.kind, Kind::Basalt(_)) {
            self.wait_for_free_ports();
            self.remove_io_driver();
        }
        let launch = if self.is_sentinel { self.kind.launch_sentinel() } else { self.kind.launch().bare() };
        self.server = Some(launch.port(self.port).again(&self.dir, &self.file).start());
        if self.is_sentinel {
            // On a busy machine a Sentinel may stall for 2 s, and would then stay in tilt mode for 30 s.
            self.conn().ok("SENTINEL DEBUG TILT-PERIOD 1000");
        }
    }

    /// `CONFIG REWRITE` stores the driver that `BASALT_TEST_IO_DRIVER` selects, and Redis refuses that directive.
    fn remove_io_driver(&self) {
        if let Ok(driver) = std::env::var("BASALT_TEST_IO_DRIVER") {
            self.write_file(&self.config_file().replace(&format!("io-driver {driver}\n"), ""));
        }
    }

    /// The kernel closes the listeners of a killed io_uring process a moment after it has ended. Basalt waits for
    /// that when it starts, but Redis exits.
    #[track_caller]
    fn wait_for_free_ports(&self) {
        let text = self.config_file();
        let bus_ports = text.lines().filter_map(|line| line.strip_prefix("cluster-port ")?.parse().ok());
        for port in bus_ports.chain([self.port]) {
            super::wait_until("the port is free", || super::is_port_free(port));
        }
    }

    #[track_caller]
    pub(crate) fn server(&self) -> &Server {
        self.server.as_ref().expect("a node that was not killed")
    }

    #[track_caller]
    pub(crate) fn conn(&self) -> Conn {
        self.try_conn().unwrap_or_else(|e| panic!("connecting to port {}: {e}", self.port))
    }

    pub(crate) fn try_conn(&self) -> io::Result<Conn> {
        let mut conn = Conn::try_open(&format!("127.0.0.1:{}", self.port))?;
        if let Some(password) = &self.password {
            conn.send(&["AUTH", password])?;
            conn.read()?;
        }
        Ok(conn)
    }

    /// Returns INFO, or an error if the node does not answer within five seconds.
    pub(crate) fn try_info(&self) -> io::Result<Info> {
        let mut conn = self.try_conn()?;
        conn.set_timeout(Duration::from_secs(5));
        Info::from(&mut conn)
    }

    /// SIGKILL; returns when the process is gone.
    pub(crate) fn kill(&mut self) {
        self.server = None;
    }

    /// SIGTERM; returns when the process has ended.
    #[track_caller]
    pub(crate) fn stop(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.stop();
        }
    }

    /// Sends SIGSTOP, so the node keeps its sockets but stops responding. Returns once all its threads have stopped,
    /// which needs one of them to be scheduled.
    #[track_caller]
    pub(crate) fn pause(&self) {
        let server = self.server();
        server.signal(libc::SIGSTOP);
        super::wait_until("it stands still", || super::proc::is_stopped(server.pid()));
    }

    pub(crate) fn resume(&self) {
        self.server().signal(libc::SIGCONT);
    }

    #[track_caller]
    pub(crate) fn assert_healthy(&mut self) {
        self.server.as_mut().expect("a node that was not killed").assert_healthy();
    }

    /// Returns whether this is really Basalt, and not a redis-server standing in for it.
    pub(crate) fn is_basalt(&self) -> bool {
        self.server().flavour == Flavour::Basalt
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("server.log")).unwrap_or_default()
    }

    pub(crate) fn config_file(&self) -> String {
        fs::read_to_string(&self.file).unwrap_or_else(|e| panic!("reading {}: {e}", self.file.display()))
    }

    /// The names of the files in the node's directory.
    pub(crate) fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path()).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    #[track_caller]
    pub(crate) fn info(&self) -> Info {
        // Sentinel disconnects a node's clients when it changes the node's role, so retry.
        for _ in 0..10 {
            match self.try_info() {
                Err(e) if is_gone(&e) => {}
                other => return other.unwrap_or_else(|e| panic!("INFO of port {}: {e}", self.port)),
            }
        }
        panic!("port {} ends every connection that asks for INFO", self.port);
    }

    /// Sends REPLICAOF for a local port, which belongs to a node or to a proxy.
    #[track_caller]
    pub(crate) fn replicate(&self, port: u16) {
        assert_eq!(self.conn().cmd(&format!("REPLICAOF 127.0.0.1 {port}")).text(), "OK");
    }

    #[track_caller]
    pub(crate) fn promote(&self) {
        assert_eq!(self.conn().cmd("REPLICAOF NO ONE").text(), "OK");
    }

    #[track_caller]
    pub(crate) fn set(&self, directive: &str, value: &str) {
        let reply = self.conn().argv(&["CONFIG", "SET", directive, value]);
        assert_eq!(reply.text(), "OK", "CONFIG SET {directive} {value}");
    }
}

/// The fields of INFO at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Info(HashMap<String, String>);

impl Info {
    /// Fetches INFO from a port. Fails if there is no answer within five seconds.
    pub(crate) fn of(port: u16) -> io::Result<Info> {
        let mut conn = Conn::try_open(&format!("127.0.0.1:{port}"))?;
        conn.set_timeout(Duration::from_secs(5));
        Info::from(&mut conn)
    }

    pub(crate) fn from(conn: &mut Conn) -> io::Result<Info> {
        conn.send(&["INFO"])?;
        let reply = conn.read()?;
        let (Reply::Bulk(_) | Reply::Verbatim(_)) = reply else {
            return Err(io::Error::other(format!("INFO was answered with {reply:?}")));
        };
        Ok(Info::parse(&reply.text()))
    }

    pub(crate) fn parse(text: &str) -> Info {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info(fields.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
    }

    #[track_caller]
    pub(crate) fn text(&self, field: &str) -> &str {
        self.0.get(field).unwrap_or_else(|| panic!("INFO has no {field}"))
    }

    pub(crate) fn has(&self, field: &str) -> bool {
        self.0.contains_key(field)
    }

    #[track_caller]
    pub(crate) fn number(&self, field: &str) -> i64 {
        let text = self.text(field);
        text.parse().unwrap_or_else(|_| panic!("INFO {field} is {text:?}"))
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.text("role") == "slave"
    }

    pub(crate) fn link_up(&self) -> bool {
        self.is_replica() && self.text("master_link_status") == "up"
    }

    /// Returns the replication offset: applied on a replica, written on a primary.
    pub(crate) fn offset(&self) -> i64 {
        self.number(if self.is_replica() { "slave_repl_offset" } else { "master_repl_offset" })
    }
}
