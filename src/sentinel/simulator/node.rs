//! A simulated node: the commands that a Sentinel sends, and its data as a list of writes.

use crate::sentinel::address::Address;
use crate::sentinel::history::History;

/// Identifies a simulated connection.
pub(super) type ConnectionId = u64;

/// The commands that a node supports for a planned failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverSupport {
    Failover,
    /// FAILOVER is denied.
    Pause,
    /// CLIENT PAUSE is denied too.
    Nothing,
    /// Like `Nothing`, and the node drops its replicas when it becomes a replica, as Redis before 6.2 does.
    Ancient,
}

impl FailoverSupport {
    pub(super) const ALL: [FailoverSupport; 4] =
        [FailoverSupport::Failover, FailoverSupport::Pause, FailoverSupport::Nothing, FailoverSupport::Ancient];
}

/// The link of a replica to its primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Upstream {
    Down,
    /// The replica keeps its data instead of syncing from a primary that has restarted empty.
    Refused,
    /// A snapshot is in transit. The old data is still present.
    Syncing {
        until_ms: u64,
    },
    /// The replica has dropped its old data and is loading the snapshot.
    Loading {
        until_ms: u64,
        snapshot: Vec<u64>,
        history: History,
    },
    /// Connected. `id` is the primary's replication ID when the link came up.
    Up {
        id: String,
    },
}

/// A FAILOVER command in progress on the node.
#[derive(Clone, Debug)]
pub(super) struct HandOver {
    pub to: Address,
    pub deadline_ms: u64,
}

#[derive(Debug)]
pub(super) struct Node {
    pub address: Address,
    pub is_running: bool,
    pub support: FailoverSupport,
    /// Whether the node refuses to sync from a primary that has restarted empty. Basalt refuses, and Redis does not.
    pub guards_data: bool,
    /// The node's current primary. `saved_primary` is the one in its configuration file.
    pub primary: Option<Address>,
    pub saved_primary: Option<Address>,
    pub upstream: Upstream,
    /// The node was explicitly pointed at its primary, so it copies that primary even if it is empty.
    pub is_sync_forced: bool,
    /// No data arrives before this time, although the link is up.
    pub lags_until_ms: u64,
    pub data: Vec<u64>,
    id: String,
    parent: Option<(String, u64)>,
    pub started_empty: bool,
    pub hand_over: Option<HandOver>,
    paused_until_ms: u64,
    pub subscribers: Vec<ConnectionId>,
    /// Commands that wait for the end of a pause, in order.
    pub held: Vec<(ConnectionId, Vec<String>)>,
    /// Commands of a transaction, by connection.
    queued: Vec<(ConnectionId, Vec<Vec<String>>)>,
    number: usize,
    starts: u64,
    histories: u64,
}

/// The effects of a command.
#[derive(Default)]
pub(super) struct Outcome {
    pub reply: String,
    /// A message for all subscribers.
    pub message: Option<String>,
    /// All other connections are closed.
    pub kills_clients: bool,
}

const OK: &str = "+OK\r\n";
const DENIED: &str = "-NOPERM\r\n";

impl Node {
    pub(super) fn new(number: usize, address: Address, primary: Option<Address>) -> Node {
        Node {
            address,
            is_running: true,
            support: FailoverSupport::Failover,
            guards_data: true,
            upstream: if primary.is_some() { Upstream::Up { id: "first".to_owned() } } else { Upstream::Down },
            saved_primary: primary.clone(),
            primary,
            is_sync_forced: false,
            lags_until_ms: 0,
            data: Vec::new(),
            id: "first".to_owned(),
            parent: None,
            started_empty: false,
            hand_over: None,
            paused_until_ms: 0,
            subscribers: Vec::new(),
            held: Vec::new(),
            queued: Vec::new(),
            number,
            starts: 0,
            histories: 0,
        }
    }

    pub(super) fn end(&mut self) {
        self.is_running = false;
        self.subscribers.clear();
        self.queued.clear();
        self.held.clear();
        (self.hand_over, self.paused_until_ms, self.is_sync_forced) = (None, 0, false);
        self.upstream = Upstream::Down;
    }

    pub(super) fn start(&mut self) {
        if !self.is_running {
            self.is_running = true;
            self.starts += 1;
            self.started_empty = self.data.is_empty();
            self.primary.clone_from(&self.saved_primary);
            if self.primary.is_none() && !self.started_empty {
                self.branch();
            }
        }
    }

    pub(super) fn lose_data(&mut self) {
        self.data.clear();
        self.branch();
        self.parent = None;
    }

    pub(super) fn history(&self) -> History {
        History { id: self.id.clone(), offset: self.data.len() as u64, parent: self.parent.clone() }
    }

    pub(super) fn adopt(&mut self, history: &History) {
        if self.id != history.id {
            (self.id, self.parent) = (history.id.clone(), history.parent.clone());
        }
        (self.is_sync_forced, self.started_empty) = (false, false);
        self.upstream = Upstream::Up { id: history.id.clone() };
    }

    fn branch(&mut self) {
        self.histories += 1;
        let before = std::mem::replace(&mut self.id, format!("{}-{}", self.number, self.histories));
        self.parent = Some((before, self.data.len() as u64));
    }

    pub(super) fn is_linked(&self) -> bool {
        matches!(self.upstream, Upstream::Up { .. })
    }

    pub(super) fn is_loading(&self) -> bool {
        matches!(self.upstream, Upstream::Loading { .. })
    }

    pub(super) fn holds_writes(&self, now_ms: u64) -> bool {
        self.hand_over.is_some() || now_ms < self.paused_until_ms
    }

    pub(super) fn follow(&mut self, primary: Option<Address>) {
        if self.primary != primary {
            self.upstream = Upstream::Down;
            if primary.is_none() {
                self.branch();
            }
        }
        self.is_sync_forced = primary.is_some();
        self.primary = primary;
    }

    /// Aborts the node's FAILOVER and makes it a primary again.
    pub(super) fn abort_hand_over(&mut self) {
        self.hand_over = None;
        self.follow(None);
    }

    pub(super) fn execute(&mut self, from: ConnectionId, words: &[&str], replicas: &[Address], now_ms: u64) -> Outcome {
        let mut outcome = Outcome::default();
        let block = self.queued.iter().position(|(of, _)| *of == from);
        outcome.reply = match (words, block) {
            (["MULTI"], _) => {
                self.queued.push((from, Vec::new()));
                OK.to_owned()
            }
            (["EXEC"], Some(index)) => {
                let (_, commands) = self.queued.remove(index);
                if self.is_loading() {
                    return Outcome { reply: "-EXECABORT\r\n".to_owned(), ..outcome };
                }
                let mut reply = format!("*{}\r\n", commands.len());
                for words in &commands {
                    let words: Vec<&str> = words.iter().map(String::as_str).collect();
                    let one = self.execute(from, &words, replicas, now_ms);
                    reply += &one.reply;
                    outcome.kills_clients |= one.kills_clients;
                }
                reply
            }
            (_, Some(index)) => {
                self.queued[index].1.push(words.iter().map(|word| (*word).to_owned()).collect());
                "+QUEUED\r\n".to_owned()
            }
            (["INFO"], None) => {
                let text = self.info(replicas);
                format!("${}\r\n{text}\r\n", text.len())
            }
            (["PUBLISH", _, message], None) => {
                outcome.message = Some((*message).to_owned());
                ":1\r\n".to_owned()
            }
            (_, None) => {
                outcome.kills_clients = words.contains(&"KILL");
                self.apply(from, words, replicas, now_ms).to_owned()
            }
        };
        outcome
    }

    fn apply(&mut self, from: ConnectionId, words: &[&str], replicas: &[Address], now_ms: u64) -> &'static str {
        let address = |host: &str, port: &str| Address::new(host, port.parse().expect("a port"));
        let after = |ms: &str| now_ms + ms.parse::<u64>().expect("a time");
        match words {
            ["PING"] if self.is_loading() => return "-LOADING\r\n",
            ["PING"] => return "+PONG\r\n",
            ["SUBSCRIBE", _] => {
                self.subscribers.push(from);
                return "*3\r\n$9\r\nsubscribe\r\n$1\r\nx\r\n:1\r\n";
            }
            ["CONFIG", "REWRITE"] => self.saved_primary.clone_from(&self.primary),
            ["SLAVEOF", ..] if self.hand_over.is_some() => return "-ERR REPLICAOF not allowed while failing over.\r\n",
            ["SLAVEOF", ..] if self.is_loading() => return "-LOADING\r\n",
            ["SLAVEOF", "NO", "ONE"] => self.follow(None),
            ["SLAVEOF", host, port] => {
                let primary = Some(address(host, port));
                let is_same = self.primary == primary;
                self.follow(primary);
                if is_same {
                    return "+OK Already connected to specified master\r\n";
                }
            }
            ["FAILOVER", ..] if self.support != FailoverSupport::Failover => return DENIED,
            ["FAILOVER", "ABORT"] if self.hand_over.is_none() => return "-ERR No failover in progress.\r\n",
            ["FAILOVER", "ABORT"] => self.abort_hand_over(),
            ["FAILOVER", ..] if self.hand_over.is_some() => return "-ERR FAILOVER already in progress.\r\n",
            ["FAILOVER", ..] if self.primary.is_some() => return "-ERR FAILOVER is not valid on a replica.\r\n",
            ["FAILOVER", "TO", host, port, "TIMEOUT", timeout] => {
                let to = address(host, port);
                if !replicas.contains(&to) {
                    return "-ERR FAILOVER target replica is not online.\r\n";
                }
                self.hand_over = Some(HandOver { to, deadline_ms: after(timeout) });
            }
            ["CLIENT", "PAUSE", ..] if matches!(self.support, FailoverSupport::Nothing | FailoverSupport::Ancient) => {
                return DENIED;
            }
            ["CLIENT", "PAUSE", ms, ..] => self.paused_until_ms = self.paused_until_ms.max(after(ms)),
            ["CLIENT", "UNPAUSE"] => self.paused_until_ms = 0,
            _ => {}
        }
        OK
    }

    fn info(&self, replicas: &[Address]) -> String {
        let offset = self.data.len();
        let mut text = format!("run_id:{:030}{:010}\r\n", self.number, self.starts);
        text += &format!("loading:{}\r\n", u8::from(self.is_loading()));
        text += &format!("rdb_last_load_keys_loaded:{}\r\n", u8::from(!self.started_empty));
        match &self.primary {
            None => text += "role:master\r\n",
            Some(Address { host, port }) => {
                let link = if self.is_linked() { "up" } else { "down" };
                let is_syncing = matches!(self.upstream, Upstream::Syncing { .. } | Upstream::Loading { .. });
                text += &format!(
                    "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:{link}\r\n\
                     master_sync_in_progress:{}\r\nslave_repl_offset:{offset}\r\nslave_priority:100\r\n",
                    u8::from(is_syncing)
                );
                if !self.is_linked() {
                    text += "master_link_down_since_seconds:1\r\n";
                }
                if self.upstream == Upstream::Refused {
                    text += "master_sync_refused:empty-primary\r\n";
                }
            }
        }
        for (number, Address { host, port }) in replicas.iter().enumerate() {
            text += &format!("slave{number}:ip={host},port={port},state=online,offset=0,lag=0\r\n");
        }
        let state = match (&self.hand_over, &self.primary) {
            (None, _) => "no-failover",
            (Some(_), None) => "waiting-for-sync",
            (Some(_), Some(_)) => "failover-in-progress",
        };
        text += &format!("master_failover_state:{state}\r\nmaster_replid:{}\r\n", self.id);
        if let Some((id, branch)) = &self.parent {
            text += &format!("master_replid2:{id}\r\nsecond_repl_offset:{}\r\n", branch + 1);
        }
        text += &format!("master_repl_offset:{offset}\r\n# Keyspace\r\n");
        if offset > 0 {
            text += &format!("db0:keys={offset}\r\n");
        }
        text
    }
}
