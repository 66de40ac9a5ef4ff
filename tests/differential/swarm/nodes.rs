//! The nodes of a run: their processes, their roles, and the outages that their clients must expect.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::plan::{Plan, TIER_BYTES, Topology};
use crate::common::conn::is_gone;
use crate::common::container::Container;
use crate::common::node::Info;
use crate::common::server::TempDir;
use crate::common::tls::Pki;
use crate::common::{Conn, Launch, Reply, Server, free_port, proc, skip_part, wait_up_to};
use crate::differential::runner::LONGEST_STRING;

pub(super) const DATABASES: usize = 128;
/// A reply or a state that takes longer counts as a hang.
pub(super) const PATIENCE: Duration = Duration::from_secs(40);
const SHOWN_LOG_LINES: usize = 30;

pub(super) struct Node {
    /// The plain port. TLS is on the next one.
    pub port: u16,
    pub dir: Arc<TempDir>,
    server: Mutex<Option<Server>>,
    peak_bytes: AtomicU64,
}

/// Counts the beginnings and ends of outages.
#[derive(Default)]
pub(super) struct Outages(AtomicU64);

impl Outages {
    pub(super) fn during(&self, outage: impl FnOnce()) {
        self.0.fetch_add(1, SeqCst);
        outage();
        self.0.fetch_add(1, SeqCst);
    }

    /// Returns the number of outages that have ended.
    pub(super) fn ended(&self) -> u64 {
        self.0.load(SeqCst) / 2
    }

    pub(super) fn any_after(&self, ended: u64) -> bool {
        self.0.load(SeqCst) > 2 * ended
    }
}

pub(super) struct Nodes<'a> {
    pub plan: &'a Plan,
    pub pki: &'a Pki,
    pub all: Vec<Node>,
    /// The limit that each node sees.
    pub container: Option<Container>,
    primary: AtomicUsize,
    pub primary_outages: Outages,
    pub replica_outages: Outages,
    pub is_short_of_memory: AtomicBool,
    /// Whether the nodes are a test build.
    pub has_hooks: AtomicBool,
    /// The work that clients have sent, in about the cost of a short command.
    pub work: AtomicUsize,
    events: Mutex<Vec<String>>,
}

/// Returns the directives that the nodes and the references share.
pub(super) fn common_directives(plan: &Plan) -> String {
    let encodings = plan.encodings.join("\n");
    format!("databases {DATABASES}\nenable-debug-command yes\nproto-max-bulk-len {LONGEST_STRING}\n{encodings}\n")
}

impl Node {
    pub(super) fn server(&self) -> MutexGuard<'_, Option<Server>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn try_conn(&self) -> std::io::Result<Conn> {
        Conn::try_open(&format!("127.0.0.1:{}", self.port)).inspect(|conn| conn.set_timeout(PATIENCE))
    }

    /// Runs a command, and repeats it if the node closes the connection.
    #[track_caller]
    pub(super) fn cmd(&self, line: &str) -> Reply {
        for _ in 0..100 {
            match self
                .try_conn()
                .and_then(|mut conn| conn.send_raw(format!("{line}\r\n").as_bytes()).and_then(|()| conn.read()))
            {
                Ok(reply) => return reply,
                Err(error) => assert!(is_gone(&error), "{line} on port {}: {error}", self.port),
            }
        }
        panic!("port {} closes every connection that sends {line}", self.port);
    }

    #[track_caller]
    pub(super) fn ok(&self, line: &str) {
        let reply = self.cmd(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }

    #[track_caller]
    pub(super) fn info(&self) -> Info {
        Info::parse(&self.cmd("INFO").text())
    }

    /// The delay applies to each chunk, so a snapshot in tiny chunks would take minutes.
    pub(super) fn hurry_snapshots(&self) {
        self.cmd("CONFIG SET rdb-key-save-delay 0");
    }

    /// Returns the most memory that any process of this node has taken.
    pub(super) fn peak_bytes(&self) -> u64 {
        let bytes = self.server().as_ref().map_or(0, |server| proc::peak_anonymous_rss(server.pid()));
        self.peak_bytes.fetch_max(bytes, SeqCst).max(bytes)
    }

    /// Ends the process with SIGTERM, or else with SIGKILL or a crash report, as its ID happens to decide.
    pub(super) fn stop(&self, is_graceful: bool) {
        if is_graceful {
            self.hurry_snapshots();
        }
        self.peak_bytes();
        let mut server = self.server().take().expect("a node that was started");
        assert!(server.running(), "the node on port {} has crashed", self.port);
        assert!(!is_graceful || server.stop().success(), "the node on port {} failed to shut down", self.port);
        if !is_graceful && server.pid().is_multiple_of(2) {
            server.signal(libc::SIGABRT);
            assert_eq!(server.wait_for_end().code(), None, "the node on port {} dies by its signal", self.port);
        }
    }

    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("server.log")).unwrap_or_default()).into_owned()
    }
}

impl<'a> Nodes<'a> {
    pub(super) fn new(plan: &'a Plan, pki: &'a Pki) -> Nodes<'a> {
        let node = |_| Node {
            port: free_port(),
            dir: Arc::new(TempDir::new()),
            server: Mutex::default(),
            peak_bytes: AtomicU64::new(0),
        };
        let container = plan.budget.and_then(|budget| {
            if std::env::var_os("BASALT_TEST_EMULATED").is_some() {
                skip_part("the emulator's own memory would fill the container, so no limit is checked");
                return None;
            }
            let container = Container::new(budget.container_bytes as u64);
            if container.is_none() {
                skip_part("unshare cannot create a mount namespace, so no container's limit is checked");
            }
            container
        });
        Nodes {
            plan,
            pki,
            container,
            all: plan.shards.iter().map(node).collect(),
            primary: AtomicUsize::new(0),
            primary_outages: Outages::default(),
            replica_outages: Outages::default(),
            is_short_of_memory: AtomicBool::new(false),
            has_hooks: AtomicBool::new(false),
            work: AtomicUsize::new(0),
            events: Mutex::default(),
        }
    }

    pub(super) fn start_all(&self) {
        (0..self.all.len()).for_each(|index| self.start(index));
        self.wait_for_primary();
        self.has_hooks.store(!self.primary().cmd("DEBUG SHORT-MEMORY 0 0").is_error(), SeqCst);
    }

    /// Starts a node in its current role.
    pub(super) fn start(&self, index: usize) {
        let node = &self.all[index];
        let file = node.dir.path().join("node.conf");
        fs::write(&file, self.directives(index)).expect("a writable folder");
        let launch = Launch::basalt().bare().port(node.port).again(&node.dir, &file).with_unix_socket();
        let launch = self.with_thresholds(launch).args(&["--shards-balance", self.plan.balance]);
        *node.server() = Some(launch.start());
    }

    pub(super) fn with_thresholds(&self, launch: Launch) -> Launch {
        let variable = format!("BASALT_SWARM={}", self.plan.thresholds);
        let container = self.container.iter().flat_map(Container::wrapper);
        launch.through(&container.chain(["env", &variable]).collect::<Vec<_>>())
    }

    fn directives(&self, index: usize) -> String {
        let (plan, node) = (self.plan, &self.all[index]);
        let save_rule = if plan.budget.is_some() { "60 10000" } else { "1 1" };
        let mut lines = vec![
            common_directives(plan),
            format!("port {}\nbind 127.0.0.1\ndir {}", node.port, node.dir.path().display()),
            format!("shards {}\nsave {}", plan.shards[index], if plan.saves { save_rule } else { "\"\"" }),
            "repl-diskless-sync-delay 0\nshutdown-timeout 1\nclient-output-buffer-limit pubsub 0 0 0".to_owned(),
            plan.settings.join("\n"),
        ];
        lines.extend(plan.fsync.map(|policy| format!("appendonly yes\nappendfsync {policy}")));
        lines.extend(plan.eviction.map(|policy| format!("maxmemory-policy {policy}")));
        let tier_bytes = plan.budget.map_or(TIER_BYTES, |budget| budget.tier_bytes());
        lines.extend(plan.has_tier.then(|| format!("tier-dir .\ntier-size {tier_bytes}\ntier-collections yes")));
        lines.extend(plan.budget.map(|budget| format!("maxmemory {}\nproto-max-bulk-len 512mb", budget.maxmemory)));
        lines.extend(plan.has_tls.then(|| self.pki.directives(node.port + 1)));
        match plan.topology {
            Topology::Replica if index != self.primary_index() => lines.push(self.replica_of_primary()),
            Topology::Single | Topology::Replica => {}
            Topology::Group => {
                let members = self.all.iter().map(|node| format!(" 127.0.0.1:{}", self.link_port(node)));
                lines.push(format!("group swarm{}\ngroup-sentinel-port 0", members.collect::<String>()));
                lines.extend(plan.shares_users().then(|| "group-replicate-acl yes".to_owned()));
                lines.extend(self.primary_port(node).map(|port| format!("group-primary-port {port}")));
            }
        }
        lines.join("\n")
    }

    /// Half of the groups without TLS use that port as their primary port.
    pub(super) fn primary_port(&self, node: &Node) -> Option<u16> {
        let plan = self.plan;
        (plan.topology == Topology::Group && !plan.has_tls && plan.seed.is_multiple_of(2)).then_some(node.port + 1)
    }

    fn link_port(&self, node: &Node) -> u16 {
        node.port + u16::from(self.plan.has_tls)
    }

    pub(super) fn replica_of_primary(&self) -> String {
        format!("REPLICAOF 127.0.0.1 {}", self.link_port(self.primary()))
    }

    pub(super) fn primary_index(&self) -> usize {
        self.primary.load(SeqCst)
    }

    pub(super) fn primary(&self) -> &Node {
        &self.all[self.primary_index()]
    }

    /// Returns the index of a replica, or of the only node.
    pub(super) fn replica_index(&self) -> usize {
        (self.primary_index() + 1) % self.all.len()
    }

    /// Waits until a node serves as the primary, and directs new clients to it.
    #[track_caller]
    pub(super) fn wait_for_primary(&self) {
        let serves =
            |node: &Node| node.server().is_some() && !node.info().is_replica() && !node.cmd("DEL nothing").is_error();
        wait_up_to(PATIENCE, "a primary serves", || {
            self.all.iter().position(serves).inspect(|index| self.primary.store(*index, SeqCst)).is_some()
        });
    }

    /// Records an event for the report of a failure.
    pub(super) fn note(&self, event: String) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).push(event);
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in &self.all {
            let log = node.log();
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains("rare path")).collect();
            let (earlier, last) = lines.split_at(lines.len().saturating_sub(SHOWN_LOG_LINES));
            let warnings = earlier.iter().filter(|line| line.contains(" # ")).take(SHOWN_LOG_LINES);
            eprintln!("--- port {}:\n{}", node.port, warnings.chain(last).copied().collect::<Vec<_>>().join("\n"));
        }
        let events = self.events.get_mut().unwrap_or_else(PoisonError::into_inner).join(", ");
        eprintln!("{:?}\nevents: {events}", self.plan);
    }
}
