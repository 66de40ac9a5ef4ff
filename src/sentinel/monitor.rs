//! Periodic monitoring of every instance: connects, sends PING, INFO and hello messages, and detects failures: `+sdown`
//! after `down-after-milliseconds` or `refused-after-milliseconds`, and `+odown` at the quorum. `replies.rs` handles
//! the answers.

use std::net::IpAddr;

use tracing::warn;

use super::group::{Group, Settings};
use super::hello::{CHANNEL, Hello};
use super::info::Role;
use super::instance::{Instance, Kind, Reconf};
use super::link::{ConnectionKind, LinkId, Owner, Pending, State};
use super::planned::{ABANDONED_MS, MAX_HAND_OVER_MS};
use super::restart::Restart;
use super::{Action, Address, Level, Sentinel, send};

/// Initial delay after a failed connection attempt. Each further failure doubles it.
const RETRY_MS: u64 = 50;
/// Connect timeout. After this time, SYN retransmissions are so far apart that a new attempt is faster.
const CONNECT_TIMEOUT_MS: u64 = 2000;
/// The shortest time between two pings.
const MIN_PING_INTERVAL_MS: u64 = 50;
/// The minimum number of pings sent to a primary within `down-after-milliseconds`, provided that this setting is at
/// least 400 ms. Frequent pings speed up detection, because the timeout starts at the first unanswered ping.
const PINGS_PER_TIMEOUT: u64 = 8;
/// INFO interval for a node that is changing its role or primary.
const RECONF_INFO_INTERVAL_MS: u64 = 100;
/// INFO interval for a replica whose primary is down, whose link is down, or that follows the wrong primary.
const URGENT_INFO_INTERVAL_MS: u64 = 1000;
/// How long all nodes are polled at the short INFO interval after a vote. The vote may be for a planned failover, in
/// which roles change although no node is down.
const FAST_POLLING_AFTER_VOTE_MS: u64 = 3 * MAX_HAND_OVER_MS;
/// How long no hello messages are sent to a primary after a write pause there has blocked a hello message.
const HELLO_PAUSE_MS: u64 = 5000;

impl Sentinel {
    pub(super) fn monitor_group(&mut self, group: &mut Group) {
        self.settle_claims(group);
        self.ask_configurations(group);
        let primary = &group.primary;
        let urgent = group.agreed_down_since.is_some()
            || group.failover.stage.is_some()
            || group.failover.attempted_ms.is_some_and(|at_ms| self.clock.now_ms < at_ms + FAST_POLLING_AFTER_VOTE_MS)
            || primary.role == Role::Replica
            || primary.report.is_failing_over
            || primary.restart != Restart::None;
        let current = group.current_primary().address.clone();
        let is_handing_over = group.failover.is_handing_over();
        let mut listeners = Vec::new();
        let Group { settings, primary, replicas, sentinels, .. } = &mut *group;
        for instance in std::iter::once(primary).chain(replicas.values_mut()).chain(sentinels.values_mut()) {
            let is_primary = instance.kind == Kind::Primary;
            let holds_writes = is_primary
                && (self.is_blocking_hellos(settings, instance.link)
                    || is_handing_over
                    || instance.report.is_failing_over);
            self.connect(settings, instance);
            if !self.links.get(&instance.link).is_some_and(|link| link.has_room()) {
                continue;
            }
            let info_ms = if is_primary && is_handing_over {
                RECONF_INFO_INTERVAL_MS
            } else {
                self.info_period(instance, urgent, &current)
            };
            self.send_periodic_requests(settings, instance, info_ms);
            if holds_writes {
                // Skip the hello message: PUBLISH would block along with the writes and delay later pings, so the
                // primary would seem down.
                continue;
            }
            if instance.hello_sent_ms.is_none_or(|told_ms| self.clock.is_period_due(told_ms, self.periods.publish_ms)) {
                // A failed send is not retried, because the next hello message follows soon.
                instance.hello_sent_ms = Some(self.clock.now_ms);
                listeners.push(instance.link);
            }
        }
        if !listeners.is_empty() {
            self.send_hello(group, &listeners);
        }
        if let Some(since) = self.tilt_since {
            return self.advance_hand_over_in_tilt(group, since);
        }
        self.expire_empty_restart(group);
        self.update_sdown(group);
        self.update_odown(group);
        self.advance_failover(group);
        self.advance_correction(group);
        self.ask_opinions(group);
    }

    // Connections

    /// Opens any missing connections to an instance.
    fn connect(&mut self, settings: &Settings, instance: &Instance) {
        if instance.address.port == 0 {
            return;
        }
        self.leave_reassigned_address(instance.link);
        let lines: &[ConnectionKind] = if instance.kind == Kind::Sentinel {
            &[ConnectionKind::Commands]
        } else {
            &[ConnectionKind::Commands, ConnectionKind::Hellos]
        };
        for line in lines {
            self.close_if_silent(settings, instance.link, *line);
            let Some(link) = self.links.get_mut(&instance.link) else { return };
            if *link.state(*line) == State::Down && self.clock.is_due(link.retry_ms) {
                *link.state(*line) = State::Connecting { since_ms: self.clock.now_ms };
                let mut address = link.address.clone();
                // In case the host name has stopped resolving, alternate between the name and its last known address.
                if link.failures % 2 == 1
                    && let Some(ip) = self.names.ip(&address.host)
                {
                    address.host = ip.to_string();
                }
                if *line == ConnectionKind::Commands {
                    link.uses_last_address = address != link.address;
                }
                self.actions.push(Action::Connect { link: instance.link, line: *line, address });
            }
        }
    }

    /// Returns whether the node has recently blocked a hello message. A node blocks every PUBLISH while its writes are
    /// paused.
    ///
    /// Pings would queue up after the blocked message, so this function also closes the connection, to be replaced by a
    /// new one. A node that is really unresponsive does not answer on the new connection either.
    fn is_blocking_hellos(&mut self, settings: &Settings, id: LinkId) -> bool {
        let now_ms = self.clock.now_ms;
        let Some(link) = self.links.get_mut(&id) else { return false };
        let timeout_ms = (settings.down_after_ms / 4).min(self.periods.ping_ms) + 2 * link.round_trip_ms;
        if let Some(Pending::Hello { sent_ms }) = link.pending.front()
            && self.clock.is_due(sent_ms + timeout_ms)
        {
            link.hello_held_ms = Some(now_ms);
            self.close(id, ConnectionKind::Commands);
            return true;
        }
        link.hello_held_ms.is_some_and(|at_ms| now_ms < at_ms + HELLO_PAUSE_MS)
    }

    /// Drops a name's last known address once another name resolves to it. Containers reuse each other's addresses.
    fn leave_reassigned_address(&mut self, id: LinkId) {
        let Some(link) = self.links.get(&id).filter(|link| link.uses_last_address) else { return };
        let mut looked_up = self.links.values().filter(|other| other.is_up() && !other.uses_last_address);
        if looked_up.any(|other| self.names.names_share_address(&link.address, &other.address)) {
            self.resolve_host_again(id);
        }
    }

    /// Forgets the address of a link's host name, and makes the link reconnect.
    pub(super) fn resolve_host_again(&mut self, id: LinkId) {
        let Some(link) = self.links.get(&id) else { return };
        warn!("Another host name has the same address as {}: resolving it again", link.address.host);
        self.names.forget(&link.address.host);
        self.close(id, ConnectionKind::Commands);
        self.close(id, ConnectionKind::Hellos);
    }

    /// Closes a connection that takes too long to establish or has stopped receiving data.
    fn close_if_silent(&mut self, settings: &Settings, id: LinkId, line: ConnectionKind) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let is_silent = match *link.state(line) {
            State::Down => false,
            State::Connecting { since_ms } => self.clock.is_due(since_ms + CONNECT_TIMEOUT_MS),
            State::Up { since_ms } if !self.clock.is_due(since_ms + self.periods.min_link_reconnect_ms) => false,
            State::Up { .. } if line == ConnectionKind::Hellos => {
                self.clock.is_due(link.last_hello_ms + 3 * self.periods.publish_ms)
            }
            State::Up { .. } => {
                let timeout_ms = settings.down_after_ms / 2;
                let owes = link.silent_since.is_some_and(|since| self.clock.is_due(since + timeout_ms));
                owes && self.clock.is_due(link.answered_ms + timeout_ms)
            }
        };
        if is_silent {
            // A connection attempt that times out counts as a failure too, because the cause may be a slow DNS lookup.
            link.failures += u32::from(matches!(*link.state(line), State::Connecting { .. }));
            self.close(id, line);
        }
    }

    pub(super) fn on_connected(
        &mut self,
        id: LinkId,
        line: ConnectionKind,
        own_ip: Option<IpAddr>,
        peer_ip: Option<IpAddr>,
    ) {
        let now_ms = self.clock.now_ms;
        let Some(link) = self.links.get_mut(&id) else { return };
        *link.state(line) = State::Up { since_ms: now_ms };
        let owner = link.owner.clone();
        if let Some(ip) = peer_ip {
            self.names.learn(&link.address.host, ip);
        }
        if line == ConnectionKind::Commands {
            link.own_ip = own_ip.map(|ip| ip.to_string());
            link.refused_since = None;
        } else {
            link.last_hello_ms = now_ms;
        }
        let greeting = self.handshake(&owner, line);
        if let Some(link) = self.links.get_mut(&id).filter(|_| line == ConnectionKind::Hellos) {
            link.handshake_replies = greeting.len();
        }
        for words in greeting {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match line {
                ConnectionKind::Commands => {
                    self.request(id, &words, Pending::Ignored);
                }
                ConnectionKind::Hellos => self.actions.push(send(id, line, &words)),
            }
        }
        if let Owner::Candidate { group, .. } = &owner {
            self.with_group(group, |machine, group| machine.question_candidate(group, id));
        } else if line == ConnectionKind::Commands {
            let word = self.settings_of(&owner).map_or("PING", |settings| settings.command_name("PING")).to_owned();
            self.ping(id, &word);
            if matches!(owner, Owner::Sentinel { .. }) {
                self.request(id, &["INFO", "server"], Pending::Info { number: 0 });
            }
        }
    }

    /// Returns the group settings for a link to a node, or `None` for a link to a Sentinel.
    fn settings_of(&self, owner: &Owner) -> Option<&Settings> {
        match owner {
            Owner::Primary { group } | Owner::Replica { group, .. } => {
                self.groups.get(group).map(|group| &group.settings)
            }
            Owner::Sentinel { .. } | Owner::Candidate { .. } => None,
        }
    }

    /// Returns the handshake commands for a new connection.
    fn handshake(&self, owner: &Owner, line: ConnectionKind) -> Vec<Vec<String>> {
        let identity = &self.identity;
        let settings = self.settings_of(owner);
        let (user, password) = match settings {
            Some(settings) => (&settings.auth_user, &settings.auth_pass),
            None if identity.sentinel_pass.is_some() => (&identity.sentinel_user, &identity.sentinel_pass),
            None => (&None, &identity.requirepass),
        };
        let word = |command: &str| settings.map_or(command, |settings| settings.command_name(command)).to_owned();
        let mut greeting = Vec::new();
        if let Some(password) = password {
            greeting.push([word("AUTH")].into_iter().chain(user.clone()).chain([password.clone()]).collect());
        }
        let purpose = if line == ConnectionKind::Commands { "cmd" } else { "pubsub" };
        let name = format!("sentinel-{}-{purpose}", identity.id.get(..8).unwrap_or_default());
        greeting.push(vec![word("CLIENT"), "SETNAME".to_owned(), name]);
        if line == ConnectionKind::Hellos {
            greeting.push(vec![word("SUBSCRIBE"), CHANNEL.to_owned()]);
        }
        greeting
    }

    pub(super) fn on_connection_lost(&mut self, id: LinkId, line: ConnectionKind, refused: bool) {
        let now_ms = self.clock.now_ms;
        let refused_after_ms = self.links.get(&id).and_then(|link| self.settings_of(&link.owner)?.refused_after_ms);
        let Some(link) = self.links.get_mut(&id) else { return };
        let working_since = match (std::mem::take(link.state(line)), line) {
            (State::Up { since_ms }, ConnectionKind::Commands) => (link.answered_ms >= since_ms).then_some(since_ms),
            (State::Up { since_ms }, ConnectionKind::Hellos) => (link.handshake_replies == 0).then_some(since_ms),
            (State::Down | State::Connecting { .. }, _) => None,
        };
        if line == ConnectionKind::Commands {
            link.pending.clear();
            link.silent_since.get_or_insert(now_ms);
            link.refused_since = if refused { link.refused_since.or(Some(now_ms)) } else { None };
        }
        if let Some(since_ms) = working_since {
            // The connection was working, so the instance may still be up: reconnect immediately. The minimum interval
            // prevents a busy loop with a peer that closes each connection right after replying.
            link.retry_ms = now_ms.max(since_ms + RETRY_MS);
            link.failures = 0;
        } else if link.refused_since.zip(refused_after_ms).is_some_and(|(since, after_ms)| now_ms < since + after_ms) {
            // Retry quickly, so that a process that returns within `refused-after-milliseconds` is not marked down.
            link.retry_ms = now_ms + RETRY_MS;
        } else {
            link.retry_ms = now_ms + (RETRY_MS << link.failures.min(10)).min(self.periods.ping_ms);
            link.failures += 1;
        }
    }

    // Periodic requests

    fn ping(&mut self, id: LinkId, word: &str) {
        if !self.request(id, &[word], Pending::Ping) {
            return;
        }
        let now_ms = self.clock.now_ms;
        if let Some(link) = self.links.get_mut(&id) {
            link.pinged_ms = Some(now_ms);
            link.silent_since.get_or_insert(now_ms);
        }
    }

    fn send_periodic_requests(&mut self, settings: &Settings, instance: &mut Instance, info_ms: u64) {
        let Some(link) = self.links.get(&instance.link) else { return };
        let max_ms = settings.down_after_ms.min(self.periods.ping_ms);
        let ping_ms = match instance.kind {
            Kind::Primary => (settings.down_after_ms / PINGS_PER_TIMEOUT).max(MIN_PING_INTERVAL_MS).min(max_ms),
            Kind::Replica | Kind::Sentinel => max_ms,
        };
        let pinged_ms = link.pinged_ms.unwrap_or(0);
        let connected_ms = link.up_since().unwrap_or(0);
        if self.clock.is_period_due(pinged_ms, ping_ms) {
            self.ping(instance.link, settings.command_name("PING"));
        }
        if instance.kind != Kind::Sentinel {
            let last_ms = instance.info_asked_ms.map(|asked_ms| asked_ms.max(instance.info_ms.unwrap_or(0)));
            let is_old = |last_ms: u64| {
                // Ask again after a reconnect, because the node may have restarted or changed its role.
                last_ms < connected_ms
                    || self.clock.is_period_due(last_ms, info_ms)
                    || instance.recheck_ms.is_some_and(|at_ms| last_ms < at_ms && self.clock.is_due(at_ms))
            };
            if last_ms.is_none_or(is_old) {
                self.request_info(settings, instance);
            }
        }
    }

    fn info_period(&self, instance: &Instance, urgent: bool, primary: &Address) -> u64 {
        let strays = !instance.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, primary));
        let moves = instance.is_promoted || matches!(instance.reconf, Reconf::Sent { .. } | Reconf::Synchronising);
        if moves {
            RECONF_INFO_INTERVAL_MS
        } else if urgent || instance.kind == Kind::Replica && (!instance.report.link_up || strays) {
            URGENT_INFO_INTERVAL_MS.min(self.periods.info_ms)
        } else {
            self.periods.info_ms
        }
    }

    pub(super) fn request_all_infos(&mut self, group: &mut Group) {
        let Group { settings, primary, replicas, .. } = group;
        std::iter::once(primary).chain(replicas.values_mut()).for_each(|node| self.request_info(settings, node));
    }

    pub(super) fn request_info(&mut self, settings: &Settings, instance: &mut Instance) {
        let may_be_primary = instance.info_ms.is_some() && instance.role == Role::Primary;
        if may_be_primary && instance.kind == Kind::Replica && instance.priority.is_none() {
            self.request(instance.link, &[settings.command_name("CONFIG"), "GET", "slave-priority"], Pending::Priority);
        }
        self.infos_requested += 1;
        if self.request(instance.link, &[settings.command_name("INFO")], Pending::Info { number: self.infos_requested })
        {
            instance.info_asked_ms = Some(self.clock.now_ms);
        }
    }

    /// Sends a hello message, with this Sentinel's identity and the current primary, on the given links.
    pub(super) fn send_hello(&mut self, group: &Group, listeners: &[LinkId]) {
        let current = &group.current_primary().address;
        let mut hello = Hello {
            sentinel: Address::new("", self.identity.announce_port.unwrap_or(self.identity.port)),
            run_id: self.identity.id.clone(),
            epoch: self.epoch,
            group: group.name.clone(),
            primary: Address { host: self.names.announced_host(current), port: current.port },
            config_epoch: group.config_epoch,
        };
        for id in listeners {
            let Some(link) = self.links.get(id) else { continue };
            let publish = match link.owner {
                Owner::Primary { .. } | Owner::Replica { .. } => group.settings.command_name("PUBLISH"),
                Owner::Sentinel { .. } | Owner::Candidate { .. } => "PUBLISH",
            };
            // Announce the local address of this link, which the recipient can reach.
            if let Some(host) = self.identity.announce_ip.as_ref().or(link.own_ip.as_ref()) {
                hello.sentinel.host.clone_from(host);
                let asked = Pending::Hello { sent_ms: self.clock.now_ms };
                self.request(*id, &[publish, CHANNEL, &hello.text()], asked);
            }
        }
    }

    /// Sends the hello message to the other Sentinels and the replicas immediately. The old primary gets it later,
    /// because it may be blocking PUBLISH.
    pub(super) fn announce(&mut self, group: &mut Group) {
        let mut listeners = Vec::new();
        for instance in group.sentinels.values_mut().chain(group.replicas.values_mut()) {
            instance.hello_sent_ms = Some(self.clock.now_ms);
            listeners.push(instance.link);
        }
        group.primary.hello_sent_ms = None;
        self.send_hello(group, &listeners);
    }

    // Failure detection

    /// Updates the subjective down state (SDOWN) of every instance in the group.
    fn update_sdown(&mut self, group: &mut Group) {
        let Group { primary, replicas, sentinels, .. } = &*group;
        let all = std::iter::once(primary).chain(replicas.values()).chain(sentinels.values());
        let changed = all.filter(|instance| self.is_down(group, instance) != instance.down_since.is_some());
        let changed: Vec<(Kind, String)> = changed.map(|instance| (instance.kind, instance.name.clone())).collect();
        for (kind, name) in changed {
            let instance = match kind {
                Kind::Primary => &group.primary,
                Kind::Replica => &group.replicas[&name],
                Kind::Sentinel => &group.sentinels[&name],
            };
            let is_down = instance.down_since.is_none();
            let channel = if is_down { "+sdown" } else { "-sdown" };
            self.instance_event(Level::Warning, channel, group, instance, "");
            let now_ms = self.clock.now_ms;
            let instance = match kind {
                Kind::Primary => &mut group.primary,
                Kind::Replica => group.replicas.get_mut(&name).expect("the instance was listed above"),
                Kind::Sentinel => group.sentinels.get_mut(&name).expect("the instance was listed above"),
            };
            instance.down_since = is_down.then_some(now_ms);
            if let Some(link) = self.links.get_mut(&instance.link) {
                link.seems_down = is_down;
                link.killed_script &= is_down;
            }
            if is_down {
                instance.last_down_ms = Some(now_ms);
            }
        }
    }

    fn is_down(&mut self, group: &Group, instance: &Instance) -> bool {
        let settings = &group.settings;
        let Some(link) = self.links.get(&instance.link) else { return true };
        let clock = &mut self.clock;
        let is_silent = link.silent_since.is_some_and(|since| clock.is_due(since + settings.down_after_ms));
        let is_gone = link
            .refused_since
            .zip(settings.refused_after_ms)
            .is_some_and(|(since, after_ms)| clock.is_due(since + after_ms));
        let is_primary = instance.kind == Kind::Primary;
        let is_replica = is_primary && instance.role == Role::Replica && {
            let is_followed = |node: &Instance| {
                instance.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, &node.address))
            };
            // If the primary replicates a node outside the group, wait longer before marking it down. That node may be
            // a new primary that only another Sentinel knows so far.
            let is_in_group = is_followed(instance) || group.replicas.values().any(is_followed);
            let is_abandoned = is_in_group && !group.failover.has_promoted();
            let wait_ms = if is_abandoned { ABANDONED_MS } else { settings.down_after_ms + 2 * self.periods.info_ms };
            clock.is_due(instance.role_since + wait_ms)
        };
        let reboots =
            is_primary && instance.rebooted_ms.is_some_and(|since| clock.is_due(since + settings.reboot_down_after_ms));
        is_silent || is_gone || is_replica || reboots || is_primary && group.has_primary_lost_data()
    }

    /// Updates the objective down state (ODOWN): whether a quorum agrees that the primary is down.
    fn update_odown(&mut self, group: &mut Group) {
        let others = group.sentinels.values().filter(|sentinel| sentinel.opinion.is_down).count();
        let agree = others + 1;
        let is_down = group.primary.down_since.is_some() && agree >= group.settings.quorum as usize;
        if is_down == group.agreed_down_since.is_some() {
            return;
        }
        if is_down {
            let more = format!(" #quorum {agree}/{}", group.settings.quorum);
            self.instance_event(Level::Warning, "+odown", group, &group.primary, &more);
            group.agreed_down_since = Some(self.clock.now_ms);
        } else {
            self.instance_event(Level::Warning, "-odown", group, &group.primary, "");
            group.agreed_down_since = None;
        }
    }
}
