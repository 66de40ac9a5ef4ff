//! The simulated network and clock that connect Sentinels and nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;

use super::false_hellos::forge;
use super::node::{ConnectionId, Node};
use super::replication::Replication;
use crate::keyspace::Rng;
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::resp::{Args, Out, OwnedArgs, Proto, Writer, reply};
use crate::sentinel::address::Address;
use crate::sentinel::link::{ConnectionKind, LinkId};
use crate::sentinel::{Action, Event, Sentinel};

pub(super) const GROUP: &str = "group";
/// A host that only false hellos name.
pub(super) const STRANGER: &str = "10.0.9.99";
/// An epoch that only false hellos reach.
pub(super) const FALSE_EPOCH: u64 = 1 << 31;
/// How often nodes replicate and clients write.
const STEP_MS: u64 = 40;
/// The number of most recent events that are printed when a test fails.
const SHOWN_EVENTS: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Host {
    Node(usize),
    Sentinel(usize),
}

pub(super) struct Watcher {
    machine: Sentinel,
    is_running: bool,
    /// The directives on this Sentinel's simulated disk.
    saved: Vec<String>,
    is_disk_full: bool,
    /// Clock drift in parts per thousand. The clock counts from `began_ms`.
    drift: i64,
    began_ms: u64,
    connections: BTreeMap<(LinkId, ConnectionKind), ConnectionId>,
    /// The time of this Sentinel's next wake-up.
    wakes_ms: Option<u64>,
}

struct Connection {
    sentinel: usize,
    link: LinkId,
    line: ConnectionKind,
    to: Host,
    is_up: bool,
}

enum WorldEvent {
    Connected(ConnectionId),
    Failed {
        connection: ConnectionId,
        refused: bool,
    },
    /// One whole command, or one whole reply.
    ToPeer {
        connection: ConnectionId,
        bytes: Vec<u8>,
    },
    ToSentinel {
        connection: ConnectionId,
        bytes: Vec<u8>,
    },
    Wake {
        sentinel: usize,
    },
    Step,
}

pub(super) struct World {
    pub nodes: Vec<Node>,
    pub sentinels: Vec<Watcher>,
    now_ms: u64,
    rng: Rng,
    pub delay_ms: usize,
    /// How long a snapshot takes to arrive.
    pub sync_ms: u64,
    pub clients_write: bool,
    /// Whether an application publishes a false hello at every step.
    pub has_false_hellos: bool,
    are_peers_listed: bool,
    /// A host that opens connections, but accepts none.
    pub unreachable: Option<Host>,
    /// The node that every Sentinel must name from now on.
    pub required_primary: Option<usize>,
    /// For each Sentinel, the node to which that Sentinel's client is connected.
    clients: Vec<Option<usize>>,
    pub acknowledged: Vec<u64>,
    /// If set, the failover leader is killed after it has sent this many more failover commands.
    pub leader_dies_in: Option<u32>,
    /// Number of times a Sentinel has marked the primary down.
    pub primary_downs: usize,
    /// Scheduled events, ordered by time and then by insertion.
    schedule_queue: BTreeMap<(u64, u64), WorldEvent>,
    next: u64,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Arrival time of the last message per connection and direction, which keeps messages in order.
    arrivals: BTreeMap<(ConnectionId, bool), u64>,
    /// Connections that the peer has closed, which the Sentinel has not noticed yet.
    closed: BTreeSet<ConnectionId>,
    cut: BTreeSet<Host>,
    /// Data sent to or from a partitioned host, in order. TCP retransmits it, so a surviving connection has no gaps.
    held: Vec<(ConnectionId, bool, Vec<u8>)>,
    quorum: usize,
    /// Events that the Sentinels have published, for failure reports.
    events: Vec<String>,
    /// The leader of each epoch. `primaries` has the primary of each epoch.
    leaders: BTreeMap<u64, usize>,
    primaries: BTreeMap<u64, Address>,
}

pub(super) fn address_of(host: Host) -> Address {
    match host {
        Host::Node(number) => Address::new(&format!("10.0.0.{}", number + 1), 6379),
        Host::Sentinel(number) => Address::new(&format!("10.0.1.{}", number + 1), 26379),
    }
}

fn host_at(address: &Address) -> Option<Host> {
    let number = address.host.rsplit('.').next()?.parse::<usize>().ok()? - 1;
    Some(if address.port == 26379 { Host::Sentinel(number) } else { Host::Node(number) })
}

/// Returns whether the action is a command that a leader sends as a step of its failover.
fn is_failover_command(action: &Action) -> bool {
    let Action::Send { bytes, .. } = action else { return false };
    let command = bytes.split(|byte| *byte == b'\n').nth(2).unwrap_or_default().trim_ascii_end();
    [&b"FAILOVER"[..], b"CLIENT", b"SLAVEOF", b"EXEC", b"PUBLISH", b"SENTINEL"].contains(&command)
}

impl Watcher {
    fn save(&mut self) -> bool {
        while self.machine.take_unsaved() {
            if !self.is_disk_full {
                self.saved = self.machine.directives();
            }
            self.machine.saved(!self.is_disk_full);
        }
        !self.is_disk_full
    }
}

impl World {
    pub(super) fn new(rng: &mut Rng) -> World {
        let sentinels = [3, 3, 3, 4, 5, 5, 7, 9][rng.below(8)];
        let nodes = 2 + rng.below(3);
        let primary = address_of(Host::Node(0));
        let mut world = World {
            nodes: (0..nodes)
                .map(|number| Node::new(number, address_of(Host::Node(number)), (number > 0).then(|| primary.clone())))
                .collect(),
            sentinels: Vec::new(),
            now_ms: 0,
            rng: Rng::new(rng.below(usize::MAX) as u64),
            delay_ms: [1, 5, 30][rng.below(3)],
            sync_ms: 500,
            clients_write: true,
            has_false_hellos: false,
            are_peers_listed: false,
            unreachable: None,
            required_primary: None,
            clients: vec![None; sentinels],
            acknowledged: Vec::new(),
            leader_dies_in: None,
            primary_downs: 0,
            schedule_queue: BTreeMap::new(),
            next: 0,
            connections: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            closed: BTreeSet::new(),
            cut: BTreeSet::new(),
            held: Vec::new(),
            quorum: 1 + rng.below(sentinels / 2 + 1),
            events: Vec::new(),
            leaders: BTreeMap::new(),
            primaries: BTreeMap::new(),
        };
        for number in 0..sentinels {
            let lines = [
                format!("sentinel myid {number:040}"),
                format!("sentinel monitor {GROUP} {} {} {}", primary.host, primary.port, world.quorum),
                format!("sentinel down-after-milliseconds {GROUP} 1000"),
                format!("sentinel failover-timeout {GROUP} 4000"),
            ];
            let watcher = world.make_sentinel(lines.to_vec());
            world.sentinels.push(watcher);
            world.run_actions(number);
        }
        world.schedule(0, WorldEvent::Step);
        world
    }

    fn make_sentinel(&mut self, saved: Vec<String>) -> Watcher {
        let mut machine = Sentinel::new(self.rng.below(usize::MAX) as u64, 0);
        let words = |line: &String| line.split(' ').skip(1).map(str::to_owned).collect();
        machine.load(&saved.iter().map(words).collect::<Vec<_>>()).expect("saved directives load");
        machine.identity.port = 26379;
        machine.start();
        machine.handle(Event::Woken, 0);
        Watcher {
            machine,
            is_running: true,
            saved,
            is_disk_full: false,
            drift: self.rng.below(100) as i64 - 50,
            began_ms: self.now_ms,
            connections: BTreeMap::new(),
            wakes_ms: None,
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the time on a Sentinel's own clock.
    fn clock(&self, sentinel: usize) -> u64 {
        let watcher = &self.sentinels[sentinel];
        let passed = (self.now_ms - watcher.began_ms) as i64;
        (passed + passed * watcher.drift / 1000) as u64
    }

    // Faults

    pub(super) fn primary(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.is_running && node.primary.is_none())
    }

    pub(super) fn end_node(&mut self, number: usize) {
        self.nodes[number].end();
        self.disconnect_clients(number);
        let gone: Vec<ConnectionId> =
            self.connections.iter().filter(|(_, of)| of.to == Host::Node(number)).map(|(id, _)| *id).collect();
        gone.into_iter().for_each(|connection| self.fail(connection, false));
    }

    pub(super) fn start_node(&mut self, number: usize) {
        self.nodes[number].start();
    }

    pub(super) fn restart_empty(&mut self, number: usize) {
        self.end_node(number);
        self.nodes[number].lose_data();
        self.start_node(number);
    }

    /// Stalls a replica's replication stream for `ms`, while the link stays up.
    pub(super) fn lag(&mut self, number: usize, ms: u64) {
        self.nodes[number].lags_until_ms = self.now_ms + ms;
    }

    /// Whether the node can restart without data loss: it is a replica, also in its saved configuration, and a running
    /// primary has its data.
    pub(super) fn can_restart_without_data_loss(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        let is_source =
            |other: &Node| other.is_running && other.primary.is_none() && node.primary.as_ref() == Some(&other.address);
        node.hand_over.is_none() && node.saved_primary.is_some() && self.nodes.iter().any(is_source)
    }

    /// Kills a Sentinel. Messages that it has already sent still arrive.
    fn end_sentinel(&mut self, number: usize) {
        self.sentinels[number].is_running = false;
        let to_it = self.connections.iter().filter(|(_, connection)| connection.to == Host::Sentinel(number));
        for connection in to_it.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.fail(connection, false);
        }
    }

    pub(super) fn restart_sentinel(&mut self, number: usize) {
        let of = |connection: &Connection| connection.sentinel == number || connection.to == Host::Sentinel(number);
        let gone: Vec<ConnectionId> =
            self.connections.iter().filter(|(_, connection)| of(connection)).map(|(id, _)| *id).collect();
        for connection in gone {
            if self.connections[&connection].sentinel == number {
                self.connections.remove(&connection);
            } else {
                self.fail(connection, false);
            }
        }
        let saved = self.sentinels[number].saved.clone();
        self.sentinels[number] = self.make_sentinel(saved);
        self.run_actions(number);
    }

    /// Partitions a host from all others until `end_partitions` is called. Data sent on a connection that has ended by
    /// then is lost.
    pub(super) fn partition_host(&mut self, host: Host) {
        self.cut.insert(host);
    }

    pub(super) fn end_partitions(&mut self) {
        self.cut.clear();
        for (connection, to_peer, bytes) in std::mem::take(&mut self.held) {
            self.transmit(connection, to_peer, bytes);
        }
    }

    pub(super) fn fill_disk(&mut self, sentinel: usize) {
        self.sentinels[sentinel].is_disk_full = true;
    }

    pub(super) fn heal(&mut self) {
        self.end_partitions();
        self.sentinels.iter_mut().for_each(|watcher| watcher.is_disk_full = false);
        (0..self.nodes.len()).for_each(|number| self.start_node(number));
        self.leader_dies_in = None;
        for number in 0..self.sentinels.len() {
            if !self.sentinels[number].is_running {
                self.restart_sentinel(number);
            }
        }
    }

    pub(super) fn ask_for_failover(&mut self, sentinel: usize, options: &[&str]) {
        if !self.sentinels[sentinel].is_running {
            return;
        }
        let mut args = OwnedArgs::default();
        ["SENTINEL", "FAILOVER", GROUP].iter().chain(options).for_each(|word| args.push(word.as_bytes()));
        self.command(sentinel, &args.args());
    }

    /// Makes these Sentinels adopt `primary` in a higher epoch without any check.
    pub(super) fn deceive(&mut self, sentinels: Range<usize>, primary: &Address) {
        let epoch = self.sentinels[0].machine.epoch + 100;
        for number in sentinels {
            self.dispatch(number, Event::Woken);
            self.sentinels[number].machine.with_group(GROUP, |machine, group| {
                machine.learn_epoch(group, epoch);
                machine.adopt_configuration(group, "", primary, epoch);
            });
            self.dispatch(number, Event::Woken);
        }
    }

    /// Sets `sentinel peers` on all Sentinels.
    pub(super) fn list_peers(&mut self) {
        let hosts: Vec<String> =
            (0..self.sentinels.len()).map(|number| address_of(Host::Sentinel(number)).host).collect();
        let mut args = OwnedArgs::default();
        ["SENTINEL", "CONFIG", "SET", "peers", &hosts.join(",")].iter().for_each(|word| args.push(word.as_bytes()));
        for number in 0..hosts.len() {
            self.command(number, &args.args());
        }
        self.are_peers_listed = true;
    }

    // Time

    pub(super) fn run_until(&mut self, until_ms: u64) {
        while let Some(next) = self.schedule_queue.first_entry().filter(|next| next.key().0 <= until_ms) {
            self.now_ms = next.key().0;
            let world_event = next.remove();
            self.process(world_event);
        }
        self.now_ms = until_ms;
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        self.run_until(self.now_ms + ms);
    }

    fn schedule(&mut self, at_ms: u64, world_event: WorldEvent) {
        self.schedule_queue.insert((at_ms, self.next), world_event);
        self.next += 1;
    }

    fn delay(&mut self) -> u64 {
        let slow = if self.rng.below(50) == 0 { 20 } else { 1 };
        (self.rng.below(self.delay_ms + 1) * slow) as u64
    }

    /// Sends bytes over a connection, preserving order.
    fn transmit(&mut self, connection: ConnectionId, to_peer: bool, bytes: Vec<u8>) {
        let Some(of) = self.connections.get(&connection) else { return };
        if self.cut.contains(&of.to) || self.cut.contains(&Host::Sentinel(of.sentinel)) {
            return self.held.push((connection, to_peer, bytes));
        }
        let at_ms = self.now_ms + self.delay();
        let arrival = self.arrivals.entry((connection, to_peer)).or_default();
        *arrival = at_ms.max(*arrival);
        let at_ms = *arrival;
        let world_event = match to_peer {
            true => WorldEvent::ToPeer { connection, bytes },
            false => WorldEvent::ToSentinel { connection, bytes },
        };
        self.schedule(at_ms, world_event);
    }

    fn fail(&mut self, connection: ConnectionId, refused: bool) {
        self.closed.insert(connection);
        let at_ms = self.now_ms + self.delay();
        self.schedule(at_ms, WorldEvent::Failed { connection, refused });
    }

    fn process(&mut self, world_event: WorldEvent) {
        match world_event {
            WorldEvent::Connected(connection) => {
                let Some(of) = self.connections.get_mut(&connection) else { return };
                of.is_up = true;
                let (sentinel, link, line) = (of.sentinel, of.link, of.line);
                let ip: IpAddr = address_of(Host::Sentinel(sentinel)).host.parse().expect("an address");
                self.dispatch(sentinel, Event::Connected { link, line, own_ip: Some(ip), peer_ip: None });
            }
            WorldEvent::Failed { connection, refused } => {
                let Some(of) = self.connections.remove(&connection) else { return };
                self.sentinels[of.sentinel].connections.remove(&(of.link, of.line));
                self.dispatch(of.sentinel, Event::Lost { link: of.link, line: of.line, refused });
            }
            WorldEvent::ToPeer { connection, bytes } => self.arrive(connection, &bytes),
            WorldEvent::ToSentinel { connection, bytes } => {
                let Some(of) = self.connections.get(&connection) else { return };
                let (reply, len) = reply::parse(&bytes).expect("it is well formed").expect("it is whole");
                assert_eq!(len, bytes.len(), "one reply");
                self.dispatch(of.sentinel, Event::Replied { link: of.link, line: of.line, reply: &reply });
            }
            WorldEvent::Step => self.step(),
            WorldEvent::Wake { sentinel } => {
                // Ignore a wake-up that an earlier one has superseded.
                if self.sentinels[sentinel].wakes_ms.take_if(|at_ms| *at_ms == self.now_ms).is_some() {
                    self.dispatch(sentinel, Event::Woken);
                }
            }
        }
    }

    // Sentinels

    fn dispatch(&mut self, sentinel: usize, event: Event<'_>) {
        if !self.sentinels[sentinel].is_running {
            return;
        }
        let now_ms = self.clock(sentinel);
        self.sentinels[sentinel].machine.handle(event, now_ms);
        self.run_actions(sentinel);
    }

    fn command(&mut self, sentinel: usize, args: &Args<'_>) -> Vec<u8> {
        let now_ms = self.clock(sentinel);
        let mut out = Out::default();
        let machine = &mut self.sentinels[sentinel].machine;
        let answered = machine.command(args, now_ms, &mut Writer::new(&mut out, Proto::Resp2));
        let is_saved = self.sentinels[sentinel].save();
        let machine = &self.sentinels[sentinel].machine;
        let result = answered
            .and_then(|answered| machine.finish_reply(answered, is_saved, &mut Writer::new(&mut out, Proto::Resp2)));
        self.run_actions(sentinel);
        match result {
            Ok(()) => out.to_vec(),
            Err(error) => format!("-{error}\r\n").into_bytes(),
        }
    }

    /// Carries out a Sentinel's pending actions, and checks the invariants on its state.
    fn run_actions(&mut self, number: usize) {
        let watcher = &mut self.sentinels[number];
        watcher.save();
        let leads = watcher.machine.groups[GROUP].failover.stage.is_some();
        for action in watcher.machine.take_actions() {
            if leads
                && is_failover_command(&action)
                && let Some(steps) = self.leader_dies_in
            {
                self.leader_dies_in = steps.checked_sub(1);
                if steps == 0 {
                    return self.end_sentinel(number);
                }
            }
            if let Action::Publish { channel, message } = &action {
                self.events.push(format!("{} Sentinel {number}: {channel} {message}", self.now_ms));
            }
            match action {
                Action::Connect { link, line, address } => self.connect(number, link, line, &address),
                Action::Send { link, line, bytes } => {
                    if let Some(connection) = self.sentinels[number].connections.get(&(link, line)).copied() {
                        self.transmit(connection, true, bytes);
                    }
                }
                Action::Close { link, line } => {
                    if let Some(connection) = self.sentinels[number].connections.remove(&(link, line)) {
                        self.connections.remove(&connection);
                    }
                }
                Action::Publish { channel: "+elected-leader", .. } => self.elected(number),
                Action::Publish { channel: "+sdown", message } if message.starts_with("master") => {
                    self.primary_downs += 1;
                }
                Action::Publish { .. } | Action::Resolve { .. } => {}
                Action::RunScript { .. } | Action::KillScript { .. } | Action::Crash => unreachable!("not asked for"),
            }
        }
        self.check_primary(number);
        self.check_not_deceived(number);
        let clock_ms = self.clock(number);
        let watcher = &mut self.sentinels[number];
        let wait_ms = watcher.machine.wakes_at().saturating_sub(clock_ms).max(1);
        let at_ms = self.now_ms + wait_ms;
        if watcher.wakes_ms.is_none_or(|earlier_ms| at_ms < earlier_ms) {
            watcher.wakes_ms = Some(at_ms);
            self.schedule(at_ms, WorldEvent::Wake { sentinel: number });
        }
    }

    fn connect(&mut self, sentinel: usize, link: LinkId, line: ConnectionKind, address: &Address) {
        assert!(!self.are_peers_listed || address.host != STRANGER, "a stranger is dialled\n{}", self.describe());
        let Some(to) = host_at(address) else { return };
        let id = self.next;
        self.next += 1;
        self.connections.insert(id, Connection { sentinel, link, line, to, is_up: false });
        self.sentinels[sentinel].connections.insert((link, line), id);
        if self.unreachable == Some(to) || self.cut.contains(&to) || self.cut.contains(&Host::Sentinel(sentinel)) {
            return; // the connection attempt gets no answer
        }
        let runs = match to {
            Host::Node(number) => self.nodes.get(number).is_some_and(|node| node.is_running),
            Host::Sentinel(number) => self.sentinels.get(number).is_some_and(|watcher| watcher.is_running),
        };
        if runs {
            let at_ms = self.now_ms + self.delay();
            self.schedule(at_ms, WorldEvent::Connected(id));
        } else {
            self.fail(id, true);
        }
    }

    /// Delivers a command to a node or to another Sentinel.
    fn arrive(&mut self, id: ConnectionId, bytes: &[u8]) {
        let Some(connection) = self.connections.get(&id) else { return };
        let mut parser = Parser::default();
        let parsed = parser.parse(bytes, &Limits::default());
        assert!(matches!(parsed, Ok(Parsed::Command { consumed }) if consumed == bytes.len()), "one whole command");
        let args = parser.args(bytes);
        match connection.to {
            Host::Sentinel(number) if !self.sentinels[number].is_running => self.fail(id, false),
            Host::Sentinel(number) => {
                let reply = match args.get(0) {
                    b"PING" => b"+PONG\r\n".to_vec(),
                    b"INFO" => b"$20\r\n\r\nbasalt_version:0\r\n\r\n"[..].into(),
                    b"CLIENT" => b"+OK\r\n".to_vec(),
                    _ => self.command(number, &args),
                };
                self.transmit(id, false, reply);
            }
            Host::Node(number) => {
                let words: Vec<&str> =
                    args.iter_from(0).map(|word| str::from_utf8(word).expect("a Sentinel sends text")).collect();
                self.arrive_at_node(number, id, &words);
            }
        }
    }

    fn arrive_at_node(&mut self, number: usize, id: ConnectionId, words: &[&str]) {
        let node = &mut self.nodes[number];
        if !node.is_running || self.closed.contains(&id) {
            return;
        }
        if node.holds_writes(self.now_ms) && words[0] == "PUBLISH" || node.held.iter().any(|(of, _)| *of == id) {
            return node.held.push((id, words.iter().map(|word| (*word).to_owned()).collect()));
        }
        let own = self.nodes[number].address.clone();
        let follows = |node: &&Node| node.is_running && node.is_linked() && node.primary.as_ref() == Some(&own);
        let replicas: Vec<Address> = self.nodes.iter().filter(follows).map(|node| node.address.clone()).collect();
        let outcome = self.nodes[number].execute(id, words, &replicas, self.now_ms);
        self.transmit(id, false, outcome.reply.into_bytes());
        if let Some(text) = outcome.message {
            self.publish(number, &text);
        }
        if outcome.kills_clients {
            let others =
                self.connections.iter().filter(|(other, of)| **other != id && of.to == Host::Node(number) && of.is_up);
            let others: Vec<ConnectionId> = others.map(|(other, _)| *other).collect();
            self.nodes[number].subscribers.clear();
            self.disconnect_clients(number);
            others.into_iter().for_each(|other| self.fail(other, false));
        }
    }

    fn publish(&mut self, number: usize, text: &str) {
        let message = format!("*3\r\n$7\r\nmessage\r\n$18\r\n__sentinel__:hello\r\n${}\r\n{text}\r\n", text.len());
        for subscriber in self.nodes[number].subscribers.clone() {
            self.transmit(subscriber, false, message.clone().into_bytes());
        }
    }

    // Data

    fn step(&mut self) {
        let is_cut = (0..self.nodes.len()).map(|number| self.cut.contains(&Host::Node(number))).collect();
        Replication { nodes: &mut self.nodes, is_cut, sync_ms: self.sync_ms, now_ms: self.now_ms }.step();
        for number in 0..self.nodes.len() {
            for (id, words) in std::mem::take(&mut self.nodes[number].held) {
                if self.connections.contains_key(&id) {
                    self.arrive_at_node(number, id, &words.iter().map(String::as_str).collect::<Vec<_>>());
                }
            }
        }
        if self.has_false_hellos {
            let hello = forge(&mut self.rng, self.nodes.len(), self.sentinels.len());
            let number = self.rng.below(self.nodes.len());
            self.publish(number, &hello.text());
        }
        if self.clients_write {
            let client = self.rng.below(self.clients.len());
            self.write(client);
        }
        self.schedule(self.now_ms + STEP_MS, WorldEvent::Step);
    }

    /// Sends a write. A client keeps its connection until it is closed or a write is refused, and then asks its
    /// Sentinel for the primary again.
    fn write(&mut self, client: usize) {
        let watcher = &self.sentinels[client];
        let named = &watcher.machine.groups[GROUP].current_primary().address;
        let named = || self.nodes.iter().position(|node| watcher.is_running && node.address == *named);
        let Some(number) = self.clients[client].or_else(named) else { return };
        let node = &mut self.nodes[number];
        let (waits, accepts) = (node.holds_writes(self.now_ms), node.is_running && node.primary.is_none());
        self.clients[client] = (waits || accepts).then_some(number);
        if accepts && !waits {
            node.data.push(self.now_ms);
            self.acknowledged.push(self.now_ms);
        }
    }

    fn disconnect_clients(&mut self, number: usize) {
        self.clients.iter_mut().filter(|to| **to == Some(number)).for_each(|to| *to = None);
    }

    // Invariants

    /// Asserts that the primary has all of these writes.
    #[track_caller]
    pub(super) fn assert_has(&self, writes: &[u64], context: &str) {
        let data = self.primary().map_or(&[][..], |number| &self.nodes[number].data);
        // Each write is its own timestamp, so the data is sorted.
        let lost: Vec<&u64> = writes.iter().filter(|write| data.binary_search(write).is_err()).collect();
        assert!(!writes.is_empty() && lost.is_empty(), "{context}: lost {lost:?}\n{}", self.describe());
    }

    fn elected(&mut self, number: usize) {
        let epoch = self.sentinels[number].machine.groups[GROUP].failover.epoch;
        let other = self.leaders.insert(epoch, number);
        assert!(other.is_none_or(|other| other == number), "two leaders of epoch {epoch}\n{}", self.describe());
    }

    /// Asserts that all Sentinels with the same configuration epoch have the same primary.
    fn check_primary(&mut self, number: usize) {
        let group = &self.sentinels[number].machine.groups[GROUP];
        let address = &group.current_primary().address;
        let known = self.primaries.entry(group.config_epoch).or_insert_with(|| address.clone());
        assert!(known == address, "two primaries of epoch {}\n{}", group.config_epoch, self.describe());
    }

    /// Asserts that a Sentinel has adopted no false epoch, primary or voter.
    fn check_not_deceived(&self, number: usize) {
        if !self.has_false_hellos {
            return;
        }
        let machine = &self.sentinels[number].machine;
        let group = &machine.groups[GROUP];
        assert!(machine.epoch < FALSE_EPOCH, "a false epoch\n{}", self.describe());
        let named = self.nodes.iter().position(|node| node.address == group.current_primary().address);
        let is_right = named.is_some_and(|named| self.required_primary.is_none_or(|required| named == required));
        assert!(is_right, "a false primary\n{}", self.describe());
        for (id, voter) in &group.sentinels {
            assert_eq!(host_at(&voter.address), id.parse().ok().map(Host::Sentinel), "{}", self.describe());
        }
    }

    pub(super) fn voters(&self, sentinel: usize) -> usize {
        self.sentinels[sentinel].machine.groups[GROUP].sentinels.len() + 1
    }

    pub(super) fn named_by(&self, sentinel: usize) -> Option<Host> {
        host_at(&self.sentinels[sentinel].machine.groups[GROUP].current_primary().address)
    }

    pub(super) fn do_all_name_the_primary(&self) -> bool {
        (0..self.sentinels.len()).all(|number| self.named_by(number) == self.primary().map(Host::Node))
    }

    /// Returns whether all connected Sentinels know all nodes, and agree on a running primary that the running nodes
    /// follow.
    pub(super) fn has_converged(&self) -> bool {
        let is_joined =
            |number: &usize| self.sentinels[*number].is_running && !self.cut.contains(&Host::Sentinel(*number));
        let joined = || (0..self.sentinels.len()).filter(is_joined);
        let groups = || joined().map(|number| &self.sentinels[number].machine.groups[GROUP]);
        let Some(primary) = groups().next().map(|group| group.current_primary().address.clone()) else { return false };
        groups().all(|group| group.current_primary().address == primary && group.failover.stage.is_none())
            && groups().all(|group| group.replicas.len() + 1 == self.nodes.len())
            && self.primary().is_some()
            && self.nodes.iter().filter(|node| node.is_running).all(|node| match &node.primary {
                None => node.address == primary && !node.holds_writes(self.now_ms),
                Some(of) => node.address != primary && *of == primary && node.is_linked(),
            })
    }

    /// Returns the largest number of pending requests on any link.
    pub(super) fn max_pending(&self) -> usize {
        let links = self.sentinels.iter().flat_map(|watcher| watcher.machine.links.values());
        links.map(|link| link.pending.len()).max().unwrap_or(0)
    }

    pub(super) fn describe(&self) -> String {
        let mut text = self.events[self.events.len().saturating_sub(SHOWN_EVENTS)..].join("\n");
        text += &format!("\nat {} ms, quorum {}, cut off: {:?}\n", self.now_ms, self.quorum, self.cut);
        for node in &self.nodes {
            let of = node.primary.as_ref().map(|primary| &primary.host);
            let (host, history) = (&node.address.host, node.history());
            text +=
                &format!("{host} runs {} follows {of:?} linked {} {history:?}\n", node.is_running, node.is_linked());
        }
        for watcher in &self.sentinels {
            let group = &watcher.machine.groups[GROUP];
            text += &format!(
                "{} primary {} config epoch {} epoch {} down {:?}/{:?} stage {:?} vote {:?}/{} sentinels {}\n",
                &watcher.machine.identity.id[36..],
                group.current_primary().address.host,
                group.config_epoch,
                watcher.machine.epoch,
                group.primary.down_since,
                group.agreed_down_since,
                group.failover.stage,
                group.vote.as_ref().map(|vote| &vote[36..]),
                group.vote_epoch,
                group.sentinels.len()
            );
        }
        text
    }
}
