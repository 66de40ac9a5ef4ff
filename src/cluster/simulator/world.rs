//! The simulated hosts, each with a state machine, a disk and a clock, and the network between them.
//!
//! It replaces the production driver and uses the real wire format. Links behave like TCP: they are ordered, delayed by
//! packet loss, blocked by a partition, and reset when one end is gone.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use hashbrown::HashMap;

use crate::cluster::node::NodeId;
use crate::cluster::{Action, Cluster, Event, LinkId, LossReason, ReplicationState, Request, Viewer};
use crate::config::Config;
use crate::resp::{OwnedArgs, Proto, written};
use crate::slots::Ranges;
use crate::slots::{SLOTS, SlotSet};
use crate::types::rng::Rng;

const UNIX_START_MS: u64 = 1_700_000_000_000;
const RETRANSMIT_MS: u64 = 200;

#[derive(Default)]
pub(super) struct Host {
    pub machine: Option<Cluster>,
    pub disk: Option<String>,
    pub address: u32,
    /// Hosts on different sides cannot reach each other.
    pub side: usize,
    /// Whether the process is suspended, as by SIGSTOP.
    pub is_stalled: bool,
    pub offset: u64,
    /// Whether this replica refuses to sync because its primary has restarted without data. Cleared when a primary is
    /// chosen again.
    pub refuses_primary: bool,
    /// Whether the state machine has explicitly chosen a primary. The host then syncs from that primary even if it is
    /// empty.
    pub has_chosen_primary: bool,
    pub are_writes_paused: bool,
    pub may_leave: bool,
    /// The slots of each [`Action::DropSlots`] so far.
    pub dropped: Vec<SlotSet>,
    /// The clock's milliseconds per real second. `skew_ms` is how far the clock is ahead.
    rate: u64,
    skew_ms: u64,
    /// The number of crashes. Messages in flight to an earlier process are not delivered.
    generation: u32,
    wake_ms: u64,
    pub is_saving: bool,
    /// Actions that wait for the disk.
    delayed: Vec<Action>,
    links: HashMap<LinkId, Option<Peer>>,
}

#[derive(Clone, Copy)]
struct Peer {
    host: usize,
    generation: u32,
    link: LinkId,
    /// The arrival time of the last packet sent to this peer.
    arrival_ms: u64,
}

enum Message {
    Wake,
    Saved(Option<String>),
    WritesPaused,
    /// Delivered to the connecting host.
    Connect(LinkId),
    Data(LinkId, Bytes),
    Lost(LinkId),
}

struct Delivery {
    to: usize,
    generation: u32,
    from: usize,
    message: Message,
}

pub(super) struct World {
    pub hosts: Vec<Host>,
    pub config: Config,
    pub announces_names: bool,
    pub loss_percent: usize,
    pub max_save_ms: usize,
    /// Whether nodes.conf is generated. Tests that never read the file turn this off, because generating it takes most
    /// of the run time at 1000 nodes.
    pub writes_files: bool,
    /// Whether the caller runs slot migrations, and therefore reports [`Event::Drained`] itself.
    pub has_migrations: bool,
    /// Whether bus messages are held back until a state change is saved, as the production driver does. `false` models
    /// a disk that is slower than the driver is willing to wait for.
    pub holds_bus: bool,
    /// The IDs of the nodes created by [`World::populate`].
    pub ids: Vec<NodeId>,
    /// How many hash slots [`World::populate`] assigns. Fewer slots make simulations faster.
    pub slots: u16,
    pub now_ms: u64,
    pub rng: Rng,
    pub traffic: super::Traffic,
    max_connect_ms: usize,
    queue: BTreeMap<u64, VecDeque<Delivery>>,
    /// The deliveries blocked by a partition or a stall, in order.
    held: VecDeque<Delivery>,
    last_link: u64,
    /// All slots that each primary has ever considered its own, by epoch.
    claims: BTreeMap<u64, Vec<(usize, Ranges)>>,
}

impl Host {
    pub(super) fn ip(&self) -> IpAddr {
        Ipv4Addr::from(0x0a00_0001 + self.address).into()
    }

    fn clock_ms(&self, now_ms: u64) -> u64 {
        UNIX_START_MS + self.skew_ms + now_ms * self.rate / 1000
    }
}

impl World {
    pub(super) fn new(seed: u64, node_timeout_ms: u64) -> World {
        let mut config = Config::default();
        (config.cluster_node_timeout, config.cluster_replica_validity_factor) = (node_timeout_ms, 0);
        World {
            hosts: Vec::new(),
            config,
            announces_names: false,
            loss_percent: 0,
            max_save_ms: 5,
            writes_files: true,
            has_migrations: false,
            holds_bus: false,
            ids: Vec::new(),
            slots: SLOTS,
            now_ms: 0,
            rng: Rng::new(seed),
            traffic: super::Traffic::default(),
            max_connect_ms: 2,
            queue: BTreeMap::new(),
            held: VecDeque::new(),
            last_link: 0,
            claims: BTreeMap::new(),
        }
    }

    /// Adds a host whose clock runs up to 2% fast or slow and is up to a minute ahead.
    pub(super) fn add_host(&mut self) -> usize {
        let (rate, skew_ms) = (980 + self.rng.below(41) as u64, self.rng.below(60_000) as u64);
        self.hosts.push(Host { address: self.hosts.len() as u32, offset: 1, rate, skew_ms, ..Host::default() });
        self.hosts.len() - 1
    }

    /// Starts a cluster from files. The first hosts are the primaries; host `n` is in shard `n % shards`.
    pub(super) fn populate(&mut self, nodes: usize, shards: usize) {
        let ids: Vec<NodeId> = (0..nodes).map(|_| NodeId::random(&mut self.rng)).collect();
        let mut lines = Vec::new();
        for id in &ids {
            let host = self.add_host();
            let (shard, first_slot) = (host % shards, |shard| shard * usize::from(self.slots) / shards);
            let role = if host < shards {
                format!("master - 0 0 {} connected {}-{}\n", shard + 1, first_slot(shard), first_slot(shard + 1) - 1)
            } else {
                format!("slave {} 0 0 {} connected\n", ids[shard], shard + 1)
            };
            lines.push((format!("{id} {}:6379@16379 ", self.hosts[host].ip()), role));
        }
        self.ids = ids;
        // Spread out the connection attempts. With 1000 nodes, a million simultaneous first messages would not fit in
        // memory.
        self.max_connect_ms = nodes;
        for host in 0..nodes {
            let words = lines
                .iter()
                .enumerate()
                .flat_map(|(of, (name, role))| [name.as_str(), if of == host { "myself," } else { "" }, role]);
            self.hosts[host].disk = Some(words.collect());
            self.start(host);
        }
        self.run(2100 + nodes as u64);
        self.max_connect_ms = 2;
        self.converge(100);
    }

    pub(super) fn machine(&self, host: usize) -> &Cluster {
        self.hosts[host].machine.as_ref().expect("the host runs")
    }

    pub(super) fn id(&self, host: usize) -> NodeId {
        self.machine(host).myself().id
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Cluster> {
        self.hosts.iter().filter_map(|host| host.machine.as_ref())
    }

    pub(super) fn start(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        if host.machine.is_some() {
            return;
        }
        if self.announces_names {
            self.config.cluster_announce_hostname = format!("host-{index}");
        }
        host.machine = Some(
            Cluster::new(&self.config, host.disk.as_deref(), self.rng.next_u64(), host.clock_ms(self.now_ms)).unwrap(),
        );
        (host.wake_ms, host.is_saving, host.are_writes_paused, host.may_leave) = (u64::MAX, false, false, false);
        (host.delayed, host.dropped, host.has_chosen_primary) = Default::default();
        self.set_offset(index, self.hosts[index].offset);
    }

    pub(super) fn set_offset(&mut self, host: usize, offset: u64) {
        self.hosts[host].offset = offset;
        let primary_heard_ms = Some(self.hosts[host].clock_ms(self.now_ms));
        let is_primary_empty = self.hosts[host].refuses_primary;
        let is_link_down = is_primary_empty;
        let state = ReplicationState { offset, primary_heard_ms, is_link_down, is_primary_empty, ..Default::default() };
        self.send_event(host, Event::Replication(state));
    }

    /// Kills a host and starts it with nodes.conf but without data. Its replicas with data refuse to copy it.
    pub(super) fn restart_empty(&mut self, host: usize) {
        self.kill(host);
        self.hosts[host].offset = 0;
        self.start(host);
        let id = self.id(host);
        for replica in 0..self.hosts.len() {
            let Host { machine: Some(machine), offset: offset @ 1.., .. } = &self.hosts[replica] else { continue };
            if machine.myself().primary().is_some_and(|primary| machine.table[primary].id == id) {
                let offset = *offset;
                self.hosts[replica].refuses_primary = true;
                self.set_offset(replica, offset);
            }
        }
    }

    /// Kills the host as with kill -9. A save in progress is lost.
    pub(super) fn kill(&mut self, host: usize) {
        self.hosts[host].machine = None;
        self.reset_links(host);
        self.hosts[host].generation += 1;
    }

    pub(super) fn reset_links(&mut self, host: usize) {
        let mut links: Vec<LinkId> = self.hosts[host].links.keys().copied().collect();
        links.sort();
        for link in links {
            self.close(host, link);
            self.send_event(host, Event::Lost { link, reason: LossReason::Other });
        }
    }

    /// Changes partition sides or stalls, and delivers the messages that this unblocks.
    pub(super) fn update_hosts(&mut self, mut change: impl FnMut(usize, &mut Host)) {
        self.hosts.iter_mut().enumerate().for_each(|(index, host)| change(index, host));
        std::mem::take(&mut self.held).into_iter().for_each(|delivery| self.deliver(delivery));
    }

    /// Runs a CLUSTER subcommand, and returns the reply in RESP.
    pub(super) fn command(&mut self, host: usize, line: &str) -> String {
        let now_ms = self.hosts[host].clock_ms(self.now_ms);
        let Some(machine) = &mut self.hosts[host].machine else { return String::new() };
        let reply = command(machine, line, now_ms);
        self.carry_out(host);
        reply
    }

    pub(super) fn send_event(&mut self, host: usize, event: Event<'_>) {
        let now_ms = self.hosts[host].clock_ms(self.now_ms);
        if let Some(machine) = &mut self.hosts[host].machine {
            machine.handle(event, now_ms);
            self.carry_out(host);
        }
    }

    pub(super) fn run(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        while let Some(due) = self.queue.first_entry().filter(|due| *due.key() <= end_ms) {
            self.now_ms = *due.key();
            due.remove().into_iter().for_each(|delivery| self.deliver(delivery));
        }
        self.now_ms = end_ms;
    }

    /// Runs until `condition` holds. Returns the elapsed time, a multiple of `step_ms`.
    #[track_caller]
    pub(super) fn run_until(&mut self, step_ms: u64, condition: impl Fn(&World) -> bool) -> u64 {
        let start_ms = self.now_ms;
        while !condition(self) {
            if self.now_ms > start_ms + 20 * self.config.cluster_node_timeout {
                panic!("the condition is never met:\n{}", self.tables());
            }
            self.run(step_ms);
        }
        self.now_ms - start_ms
    }

    /// Formats the node tables for an assertion message.
    pub(super) fn tables(&self) -> String {
        let tables = self.running().take(12).map(|machine| format!("{:.3000}\n", machine.nodes_conf()));
        format!("at {} ms\n{}", self.now_ms, tables.collect::<String>())
    }

    /// Runs until the cluster is up everywhere and all nodes agree with each running node's view of itself.
    #[track_caller]
    pub(super) fn converge(&mut self, step_ms: u64) -> u64 {
        self.run_until(step_ms, |world| {
            world.running().all(|machine| machine.state.is_ok && !machine.is_primary_empty())
                && world.hosts.iter().all(|host| world.is_known_to_all_nodes(host))
        })
    }

    pub(super) fn is_known_to_all_nodes(&self, host: &Host) -> bool {
        let Some(subject) = &host.machine else { return true };
        let (truth, ip) = (subject.myself(), host.ip().to_string());
        let true_head = &subject.table[subject.table.primary_or_self(0)];
        self.running().all(|Cluster { table, .. }| {
            table.find(&truth.id).is_some_and(|key| {
                let (node, head) = (&table[key], &table[table.primary_or_self(key)]);
                (key == 0 || node.is_linked())
                    && node.is_healthy()
                    && head.is_primary()
                    && (&node.slots, &node.address.ip, node.shard) == (&truth.slots, &ip, truth.shard)
                    && (head.id, head.config_epoch) == (true_head.id, true_head.config_epoch)
            })
        })
    }

    fn deliver(&mut self, delivery: Delivery) {
        let Delivery { to, generation: life, from, .. } = delivery;
        if self.hosts[to].generation != life {
            return;
        }
        if self.hosts[to].is_stalled || self.hosts[to].side != self.hosts[from].side {
            // Drop a connection attempt, so that it times out. Other messages are held for later delivery.
            if !matches!(delivery.message, Message::Connect(_)) {
                self.held.push_back(delivery);
            }
            return;
        }
        let host = &mut self.hosts[to];
        match delivery.message {
            Message::Wake if host.wake_ms > self.now_ms => {}
            Message::Wake => {
                host.wake_ms = u64::MAX;
                self.send_event(to, Event::Woken);
            }
            Message::Saved(text) => {
                (host.disk, host.is_saving) = (text.or(host.disk.take()), false);
                self.send_event(to, Event::Saved(true));
            }
            Message::WritesPaused => self.send_event(to, Event::WritesPaused { offset: self.hosts[to].offset }),
            Message::Connect(link) | Message::Data(link, _) | Message::Lost(link)
                if !host.links.contains_key(&link) => {}
            Message::Connect(link) => self.establish(to, link, from),
            Message::Data(link, bytes) => {
                let cut = if self.loss_percent > 0 { self.rng.below(bytes.len()) } else { 0 };
                for bytes in [&bytes[..cut], &bytes[cut..]].into_iter().filter(|part| !part.is_empty()) {
                    self.send_event(to, Event::Received { link, bytes });
                }
            }
            Message::Lost(link) => {
                host.links.remove(&link);
                self.send_event(to, Event::Lost { link, reason: LossReason::Other });
            }
        }
    }

    fn establish(&mut self, client: usize, link: LinkId, server: usize) {
        if self.hosts[server].machine.is_none() {
            self.hosts[client].links.remove(&link);
            return self.send_event(client, Event::Lost { link, reason: LossReason::Refused });
        }
        if self.hosts[server].is_stalled {
            return;
        }
        self.last_link += 1;
        let accepted = LinkId::Incoming(self.last_link);
        for (host, link, other, other_link) in [(server, accepted, client, link), (client, link, server, accepted)] {
            let peer = Peer { host: other, generation: self.hosts[other].generation, link: other_link, arrival_ms: 0 };
            self.hosts[host].links.insert(link, Some(peer));
            self.send_event(
                host,
                Event::Connected { link, own_ip: self.hosts[host].ip(), peer_ip: self.hosts[other].ip() },
            );
        }
    }

    fn post(&mut self, delay_ms: u64, to: usize, from: usize, what: Message) {
        self.queue.entry(self.now_ms + delay_ms).or_default().push_back(Delivery {
            to,
            generation: self.hosts[to].generation,
            from,
            message: what,
        });
    }

    fn transmit(&mut self, from: usize, link: LinkId, what: impl FnOnce(LinkId) -> Message) {
        let Some(Some(peer)) = self.hosts[from].links.get_mut(&link) else { return };
        let mut delay_ms = 1 + self.rng.below(2) as u64;
        while self.rng.below(100) < self.loss_percent && delay_ms < 16 * RETRANSMIT_MS {
            delay_ms = 2 * delay_ms + RETRANSMIT_MS;
        }
        peer.arrival_ms = peer.arrival_ms.max(self.now_ms + delay_ms);
        self.queue.entry(peer.arrival_ms).or_default().push_back(Delivery {
            to: peer.host,
            generation: peer.generation,
            from,
            message: what(peer.link),
        });
    }

    fn close(&mut self, host: usize, link: LinkId) {
        self.transmit(host, link, Message::Lost);
        self.hosts[host].links.remove(&link);
    }

    fn resolve(&self, name: &str) -> Option<usize> {
        let Ok(ip) = name.parse::<Ipv4Addr>() else { return name.strip_prefix("host-")?.parse().ok() };
        let first_owner = u32::from(ip) as usize - 0x0a00_0001;
        [first_owner]
            .into_iter()
            .chain(0..self.hosts.len())
            .find(|host| self.hosts.get(*host).is_some_and(|host| host.ip() == ip))
    }

    fn carry_out(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let Some(machine) = &mut host.machine else { return };
        let (actions, has_changed) = (machine.take_actions(), machine.take_topology_changed());
        let text = (!host.is_saving && machine.take_unsaved()).then(|| self.writes_files.then(|| machine.nodes_conf()));
        let wake_ms = ((machine.wakes_at() - UNIX_START_MS - host.skew_ms) * 1000).div_ceil(host.rate).max(self.now_ms);
        if wake_ms < host.wake_ms {
            host.wake_ms = wake_ms;
            self.post(wake_ms - self.now_ms, index, index, Message::Wake);
        }
        if let Some(text) = text {
            self.hosts[index].is_saving = true;
            let delay_ms = 1 + self.rng.below(self.max_save_ms) as u64;
            self.post(delay_ms, index, index, Message::Saved(text));
        }
        // Skip the one-owner-per-epoch check if migrations run, because a migration takes its epoch without a vote.
        if has_changed && !self.has_migrations {
            self.check_claim(index);
        }
        let host = &mut self.hosts[index];
        host.delayed.extend(actions);
        let is_held = self.holds_bus && host.is_saving;
        let is_due = |action: &mut Action| match action {
            Action::Connect { .. } | Action::Send { .. } | Action::Close { .. } | Action::MayLeave => !is_held,
            Action::PauseWrites | Action::ResumeWrites | Action::DropSlots(_) | Action::Deliver(_) => true,
        };
        let due: Vec<Action> = host.delayed.extract_if(.., is_due).collect();
        due.into_iter().for_each(|action| self.act(index, action));
        let has_chosen = self.hosts[index].machine.as_mut().is_some_and(Cluster::take_chosen_primary);
        self.hosts[index].has_chosen_primary |= has_chosen;
        if has_chosen && std::mem::take(&mut self.hosts[index].refuses_primary) {
            self.set_offset(index, self.hosts[index].offset);
        }
        if !self.has_migrations && self.hosts[index].machine.as_ref().is_some_and(|it| it.wanted_drain().is_some()) {
            self.send_event(index, Event::Drained);
        }
    }

    fn act(&mut self, host: usize, action: Action) {
        match action {
            Action::Connect { link, host: name, .. } => {
                self.hosts[host].links.insert(link, None);
                if let Some(server) = self.resolve(&name) {
                    let delay_ms = 1 + self.rng.below(self.max_connect_ms) as u64;
                    self.post(delay_ms, host, server, Message::Connect(link));
                }
            }
            Action::Send { link, bytes } => {
                self.traffic.count(bytes.len());
                self.transmit(host, link, |link| Message::Data(link, bytes));
            }
            Action::Close { link } => self.close(host, link),
            Action::PauseWrites => {
                self.hosts[host].are_writes_paused = true;
                self.post(1, host, host, Message::WritesPaused);
            }
            Action::ResumeWrites => self.hosts[host].are_writes_paused = false,
            Action::MayLeave => self.hosts[host].may_leave = true,
            Action::DropSlots(slots) => self.hosts[host].dropped.push(slots),
            Action::Deliver(_) => {}
        }
    }

    /// Asserts that no slot has two owners in one epoch, even at different times.
    fn check_claim(&mut self, host: usize) {
        let myself = self.machine(host).myself();
        let (epoch, claim) = (myself.config_epoch, (host, myself.slots.clone()));
        let claims = self.claims.entry(epoch).or_default();
        if !claim.1.is_empty() && !claims.contains(&claim) {
            for (other, slots) in claims.iter().filter(|(other, _)| *other != host) {
                assert_eq!(slots.without(&claim.1), *slots, "hosts {host} and {other} own a slot in epoch {epoch}");
            }
            claims.push(claim);
        }
    }
}

pub(super) fn command(machine: &mut Cluster, line: &str, now_ms: u64) -> String {
    let mut args = OwnedArgs::default();
    ["cluster"].into_iter().chain(line.split(' ')).for_each(|word| args.push(word.as_bytes()));
    let name = line.split(' ').next().unwrap();
    let request = Request {
        name,
        args: args.args(),
        viewer: Viewer::default(),
        has_keys: false,
        from_primary: false,
        unsent_bytes: &|_| 0,
    };
    written(Proto::Resp2, |out| {
        machine.command(&request, now_ms, out).unwrap_or_else(|error| out.error(error.message()))
    })
}
