//! Handles replies and messages from nodes and other Sentinels: ping replies, INFO and hello messages.
//!
//! Discovers replicas, and repoints nodes that have the wrong role or primary (`+convert-to-slave`,
//! `+fix-slave-config`).

use super::address::Address;
use super::failover::Stage;
use super::group::Group;
use super::hello::{CHANNEL, Hello};
use super::info::{Report, Role};
use super::instance::{Instance, Kind, Reconf};
use super::link::{ConnectionKind, LinkId, Owner, Pending};
use super::{Action, Level, Sentinel};
use crate::resp::reply::Reply;
use crate::types::byte_text;

/// The number of hello message intervals to wait before demoting a replica that reports itself as a primary. It may
/// have been promoted by a failover that this Sentinel has not seen yet.
const HELLO_PERIODS_BEFORE_DEMOTION: u64 = 4;

/// Time that each Sentinel gets to reconfigure a node before the next one tries. It covers one INFO period and the
/// node's CONFIG REWRITE.
const RECONFIGURATION_TURN_MS: u64 = 2000;

/// The maximum number of replicas per group. It exceeds any real deployment, and bounds the state that forged reports
/// can create.
pub(super) const MAX_REPLICAS: usize = 1000;

/// Whether a reply may require further work. Most replies only confirm that an instance is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    None,
    Some,
}

impl Sentinel {
    pub(super) fn on_reply(&mut self, id: LinkId, line: ConnectionKind, reply: &Reply) -> Change {
        let now_ms = self.clock.now_ms;
        let Some(link) = self.links.get_mut(&id) else { return Change::None };
        if line == ConnectionKind::Hellos {
            link.last_hello_ms = now_ms;
            let before = self.actions.len();
            if link.handshake_replies > 0 {
                self.on_handshake_reply(id, reply);
            } else {
                self.on_message(reply);
            }
            return if self.actions.len() > before { Change::Some } else { Change::None };
        }
        let Some(asked) = link.pending.pop_front() else { return Change::None };
        let (owner, seemed_down) = (link.owner.clone(), link.seems_down);
        match asked {
            Pending::Ignored | Pending::Hello { .. } => return Change::None,
            Pending::Ping => {
                self.on_pong(id, &owner, reply);
                if !seemed_down {
                    return Change::None;
                }
            }
            Pending::Info { number } => {
                if let Reply::Bulk(text) = reply {
                    self.on_info(id, &owner, number, &String::from_utf8_lossy(text));
                }
            }
            Pending::CandidateGroup => self.on_candidate_group(id, reply),
            Pending::CandidateId => self.on_candidate_id(id, reply),
            Pending::Configuration { group, sentinel } => {
                self.with_group(&group, |machine, group| machine.on_configuration(group, &sentinel, reply));
            }
            Pending::Priority => self.on_priority(&owner, reply),
            Pending::Opinion { group, sentinel, election } => {
                self.with_group(&group, |machine, group| machine.on_opinion(group, &sentinel, election, reply));
            }
            Pending::CorrectionVote { group, sentinel } => {
                self.with_group(&group, |machine, group| machine.on_correction_vote(group, sentinel, reply));
            }
            Pending::PeerState { group, sentinel, epoch } => {
                self.with_group(&group, |_, group| Self::on_peer_state(group, sentinel, epoch, reply));
            }
            Pending::HandOver { group, epoch, step } => {
                self.with_group(&group, |machine, group| {
                    if group.failover.epoch == epoch {
                        machine.on_hand_over(group, step, reply);
                    }
                });
            }
        }
        Change::Some
    }

    // Pings

    fn on_pong(&mut self, id: LinkId, owner: &Owner, reply: &Reply) {
        let now_ms = self.clock.now_ms;
        let Some(link) = self.links.get_mut(&id) else { return };
        let (Reply::Simple(text) | Reply::Error(text)) = reply else { return };
        link.answered_ms = now_ms;
        link.is_busy = text.starts_with("BUSY");
        let answers_well = text.starts_with("PONG");
        if answers_well || text.starts_with("LOADING") || text.starts_with("MASTERDOWN") {
            link.good_ms = now_ms;
            link.silent_since = None;
            link.round_trip_ms = link.pinged_ms.map_or(0, |pinged_ms| now_ms - pinged_ms);
        }
        let (Owner::Primary { group } | Owner::Replica { group, .. }) = owner else { return };
        if answers_well && matches!(owner, Owner::Primary { .. }) {
            self.with_group(group, |_, group| group.primary.rebooted_ms = None);
        }
        if text.starts_with("BUSY") && !link_mut(self, id).killed_script {
            self.with_group(group, |machine, group| {
                let is_down = group.instances().any(|instance| instance.link == id && instance.down_since.is_some());
                let command = if text.contains("FUNCTION KILL") { "FUNCTION" } else { "SCRIPT" };
                if is_down && machine.request(id, &[group.settings.command_name(command), "KILL"], Pending::Ignored) {
                    link_mut(machine, id).killed_script = true;
                }
            });
        }
    }

    // INFO

    fn on_info(&mut self, id: LinkId, owner: &Owner, number: u64, text: &str) {
        match owner {
            Owner::Primary { group } => {
                self.with_group(group, |machine, group| {
                    let before = machine.store_info(group, None, number, text);
                    machine.find_replicas(group);
                    machine.log_role_change(group, None, before);
                    machine.check_hinted_primary(group);
                });
            }
            Owner::Replica { group, name } => {
                self.with_group(group, |machine, group| {
                    if group.replicas.contains_key(name) {
                        let before = machine.store_info(group, Some(name), number, text);
                        machine.log_role_change(group, Some(name), before);
                        machine.note_refused_sync(group, name);
                        machine.check_replica(group, name);
                        machine.check_hinted_primary(group);
                    }
                });
            }
            Owner::Sentinel { .. } => link_mut(self, id).is_basalt = text.contains("\nbasalt_version:"),
            Owner::Candidate { .. } => {}
        }
    }

    fn on_priority(&mut self, owner: &Owner, reply: &Reply) {
        let (Owner::Replica { group, name }, Reply::Array(parts)) = (owner, reply) else { return };
        if let Some(node) = self.groups.get_mut(group).and_then(|group| group.replicas.get_mut(name)) {
            node.priority = parts.get(1).and_then(|value| value.text()?.parse().ok()).or(node.priority);
        }
    }

    /// Stores a node's INFO report. Returns the node's previous role if the role changed.
    fn store_info(&mut self, group: &mut Group, name: Option<&str>, number: u64, text: &str) -> Option<Role> {
        let now_ms = self.clock.now_ms;
        let reboot_matters = group.settings.reboot_down_after_ms > 0;
        let report = Report::parse(text);
        let node = node(group, name);
        let is_rebooted = report.run_id.is_some() && node.run_id.is_some() && report.run_id != node.run_id;
        if is_rebooted && reboot_matters && node.kind == Kind::Primary {
            node.rebooted_ms = Some(now_ms);
        }
        node.run_id = report.run_id.clone().or(node.run_id.take());
        if report.primary != node.report.primary {
            node.follows_since = now_ms;
            node.recheck_ms = None;
        }
        let unknown = report.primary.as_ref().map(|primary| &primary.host).filter(|host| self.names.is_unknown(host));
        self.actions.extend(unknown.map(|name| Action::Resolve { name: name.clone() }));
        node.was_replica |= report.role == Some(Role::Replica);
        let role = report.role.unwrap_or(node.role);
        let before = std::mem::replace(&mut node.role, role);
        if before != role {
            node.role_since = now_ms;
            node.follows_since = now_ms;
            node.recheck_ms = None;
        }
        node.info = text.to_owned();
        node.info_ms = Some(now_ms);
        node.priority = report.priority.or(node.priority);
        node.report = report;
        node.report_number = number;
        node.track_history(is_rebooted, now_ms);
        if is_rebooted {
            if name.is_none() {
                // The primary has restarted, so request INFO from the replicas at once: they may be about to copy an
                // empty primary.
                group.replicas.values_mut().for_each(|replica| replica.info_asked_ms = None);
            }
            self.instance_event(Level::Notice, "+reboot", group, node_of(group, name), "");
        }
        (before != role).then_some(before)
    }

    fn log_role_change(&mut self, group: &Group, name: Option<&str>, before: Option<Role>) {
        if before.is_none() {
            return;
        }
        let node = node_of(group, name);
        let is_right = (node.kind == Kind::Primary) == (node.role == Role::Primary);
        let channel = if is_right { "+role-change" } else { "-role-change" };
        let more = format!(" new reported role is {}", node.role.name());
        self.instance_event(Level::Debug, channel, group, node, &more);
    }

    /// Adds the replicas that the primary's INFO reply lists.
    fn find_replicas(&mut self, group: &mut Group) {
        let named = group.primary.report.replicas.clone();
        self.recheck_shared_addresses(group, &named);
        self.remove_duplicates(group, &named);
        for address in named {
            let is_known = group.replicas.values().any(|replica| self.names.same_address(&replica.address, &address));
            let is_new = !is_known && !self.names.same_address(&group.primary.address, &address);
            if is_new && self.names.is_allowed(&address.host) && group.replicas.len() < MAX_REPLICAS {
                let name = self.add_replica(group, address);
                self.instance_event(Level::Notice, "+slave", group, &group.replicas[&name], "");
                self.unsaved = true;
            }
        }
    }

    /// Resolves names again if two connected replicas appear to share an address, which suggests a stale DNS answer.
    /// The interval doubles each time, because lookups do not help if the replicas announce wrong names.
    pub(super) fn recheck_shared_addresses(&mut self, group: &Group, named: &[Address]) {
        let mut doubtful = Vec::new();
        for replica in group.replicas.values() {
            let Some(link) = self.links.get_mut(&replica.link) else { continue };
            let collides = named.contains(&replica.address)
                && named.iter().any(|other| self.names.names_share_address(&replica.address, other));
            link.collisions = if collides { link.collisions.saturating_add(1) } else { 0 };
            if link.collisions.is_power_of_two() {
                doubtful.push(replica.link);
            }
        }
        for link in doubtful {
            self.resolve_host_again(link);
        }
    }

    /// Removes duplicate entries for a process that is known under two addresses, because it moved or has several.
    /// Keeps the primary, or the entry that the primary lists.
    fn remove_duplicates(&mut self, group: &mut Group, named: &[Address]) {
        if group.failover.stage.is_some() {
            return;
        }
        let is_named = |node: &Instance| named.iter().any(|address| self.names.same_address(address, &node.address));
        let is_twin = |node: &&Instance| {
            let is_same = |other: &Instance| node.run_id.is_some() && other.run_id == node.run_id;
            is_same(&group.primary)
                || !is_named(node) && group.replicas.values().any(|other| is_same(other) && is_named(other))
        };
        let twins: Vec<String> = group.replicas.values().filter(is_twin).map(|twin| twin.name.clone()).collect();
        for name in twins {
            let Some(twin) = group.replicas.remove(&name) else { continue };
            self.instance_event(Level::Notice, "-dup-slave", group, &twin, "");
            self.release_link(twin.link);
            self.unsaved = true;
        }
    }

    pub(super) fn add_replica(&mut self, group: &mut Group, address: Address) -> String {
        let name = self.names.host_port(&address);
        let link = self.new_link(Owner::Replica { group: group.name.clone(), name: name.clone() }, &address);
        let replica = Instance::new(Kind::Replica, name.clone(), address, link, self.clock.now_ms);
        // The new entry may replace a replica whose host name once resolved to this address. That replica is added
        // again when the primary lists it under its new address.
        if let Some(moved) = group.replicas.insert(name.clone(), replica) {
            self.release_link(moved.link);
        }
        name
    }

    /// Compares a replica's INFO reply with its expected configuration, and acts on any difference.
    fn check_replica(&mut self, group: &mut Group, name: &str) {
        if self.tilt_since.is_some() {
            return;
        }
        let replica = &group.replicas[name];
        match replica.role {
            Role::Primary if replica.is_promoted => {
                // During a hand-over from a healthy primary, the reported role is not enough: `advance_hand_over`
                // decides when the promotion is complete.
                let is_awaited =
                    group.failover.stage == Some(Stage::WaitPromotion) && group.failover.hand_over.is_none();
                if is_awaited && !group.has_chosen_replica_lost_data(replica) {
                    self.promoted(group);
                }
            }
            Role::Primary => {
                let since = replica.role_since;
                if group.primary.info_asked_ms.is_none_or(|asked_ms| asked_ms < since) {
                    let Group { settings, primary, .. } = &mut *group;
                    self.request_info(settings, primary);
                }
                let replica = &group.replicas[name];
                // Do not demote the node yet: another Sentinel may have promoted it, and that Sentinel's hello message
                // may still be in flight.
                let wait_ms = HELLO_PERIODS_BEFORE_DEMOTION * self.periods.publish_ms;
                if self.is_misconfiguration_stable(group, replica, replica.role_since, wait_ms)
                    && self.point_at_primary(group, name)
                {
                    self.instance_event(Level::Notice, "+convert-to-slave", group, &group.replicas[name], "");
                }
            }
            Role::Replica => {
                self.track_reconf(group, name);
                self.fix_wrong_primary(group, name);
            }
        }
    }

    /// Returns whether a replica's misconfiguration, seen since `since_ms`, is stable enough to correct: a majority has
    /// confirmed the primary since then, or `wait_ms` has passed.
    fn is_misconfiguration_stable(&mut self, group: &Group, replica: &Instance, since_ms: u64, wait_ms: u64) -> bool {
        let was_up = replica.was_up_for(wait_ms, self.clock.now_ms);
        // A Redis Sentinel notices its own promotion only at its next INFO, and names the old primary until then.
        let may_be_promoted =
            (was_up || replica.was_replica) && replica.role == Role::Primary && self.has_redis_peer(group);
        let delay_ms = if may_be_promoted { self.periods.publish_ms } else { 0 };
        self.is_primary_confirmed(group, since_ms + delay_ms) || self.clock.is_due(since_ms + wait_ms) && was_up
    }

    /// Returns whether a majority of the Sentinels has confirmed the current primary by hello messages. Only messages
    /// received at least a quarter of a hello period after `since_ms` count.
    pub(super) fn is_primary_confirmed(&self, group: &Group, since_ms: u64) -> bool {
        let confirms = |sentinel: &&Instance| sentinel.hello_ms > since_ms + self.periods.publish_ms / 4;
        let voters = group.sentinels.len() + 1;
        group.sentinels.values().filter(confirms).count() + 1 > voters / 2 && !group.sentinels.is_empty()
    }

    /// Makes a node replicate the primary, if the primary is healthy and this Sentinel is the next to try (see
    /// `is_turn`). Returns whether it did.
    fn point_at_primary(&mut self, group: &mut Group, name: &str) -> bool {
        let primary = &group.primary;
        // An INFO reply from the primary that predates the other node's role change may be outdated.
        let since = group.replicas[name].role_since;
        let is_recent = primary
            .info_ms
            .is_some_and(|info_ms| info_ms >= since && self.clock.now_ms - info_ms < 2 * self.periods.info_ms);
        let is_sane = primary.role == Role::Primary
            && primary.down_since.is_none()
            // A primary that has just exited is not marked down yet, and may already have been replaced.
            && self.is_safe_to_sync_from(primary)
            && !self.may_have_only_copy(group, &group.replicas[name])
            && !primary.report.is_failing_over
            && group.agreed_down_since.is_none()
            && group.failover.stage.is_none()
            && is_recent;
        is_sane
            && self.is_turn(group, name)
            && self.send_replica_of(group, &group.replicas[name], Some(&group.primary.address))
    }

    /// Returns whether it is this Sentinel's turn to reconfigure a node. All Sentinels notice a misconfiguration at
    /// about the same time, and each correction disconnects the node's clients. They therefore take turns in ID order,
    /// and check the node again first.
    fn is_turn(&self, group: &mut Group, name: &str) -> bool {
        let now_ms = self.clock.now_ms;
        let is_ahead = |sentinel: &&Instance| sentinel.down_since.is_none() && sentinel.name < self.identity.id;
        let ahead = group.sentinels.values().filter(is_ahead).count() as u64;
        let voters = group.sentinels.len() as u64 + 1;
        let Some(replica) = group.replicas.get_mut(name) else { return false };
        let is_turn = replica.recheck_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if is_turn {
            replica.recheck_ms = Some(now_ms + voters * RECONFIGURATION_TURN_MS);
        } else {
            replica.recheck_ms.get_or_insert(now_ms + 1 + ahead * RECONFIGURATION_TURN_MS);
        }
        is_turn
    }

    /// Tracks the progress of a replica that was pointed at the new primary.
    fn track_reconf(&mut self, group: &mut Group, name: &str) {
        let Some(target) = group.promoted().map(|promoted| promoted.address.clone()) else { return };
        let Some(replica) = group.replicas.get_mut(name) else { return };
        let follows = replica.report.primary.as_ref().is_some_and(|primary| self.names.same_address(primary, &target));
        if matches!(replica.reconf, Reconf::Sent { .. }) && follows {
            replica.reconf = Reconf::Synchronising;
            self.instance_event(Level::Notice, "+slave-reconf-inprog", group, &group.replicas[name], "");
        }
        let Some(replica) = group.replicas.get_mut(name) else { return };
        if replica.reconf == Reconf::Synchronising && replica.report.link_up {
            replica.reconf = Reconf::Done;
            self.instance_event(Level::Notice, "+slave-reconf-done", group, &group.replicas[name], "");
        }
    }

    /// Reconfigures a replica that follows the wrong primary, for example because it missed a failover.
    fn fix_wrong_primary(&mut self, group: &mut Group, name: &str) {
        let replica = &group.replicas[name];
        let wait_ms = group.settings.failover_timeout_ms;
        let follows =
            replica.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, &group.primary.address));
        if !follows
            && self.is_misconfiguration_stable(group, replica, replica.follows_since, wait_ms)
            && self.point_at_primary(group, name)
        {
            self.instance_event(Level::Notice, "+fix-slave-config", group, &group.replicas[name], "");
        }
    }

    // Hello messages

    /// Handles a handshake reply on the hello connection. Closes the connection if SUBSCRIBE fails, for example for
    /// lack of a password.
    fn on_handshake_reply(&mut self, id: LinkId, reply: &Reply) {
        let retry_ms = self.clock.now_ms + self.periods.ping_ms;
        let link = link_mut(self, id);
        link.handshake_replies -= 1;
        if link.handshake_replies == 0 && matches!(reply, Reply::Error(_)) {
            link.retry_ms = retry_ms;
            self.close(id, ConnectionKind::Hellos);
        }
    }

    /// Handles a message on a hello connection.
    fn on_message(&mut self, reply: &Reply) {
        let Reply::Array(parts) = reply else { return };
        if let [kind, channel, Reply::Bulk(message)] = &parts[..]
            && kind.text() == Some("message")
            && channel.text() == Some(CHANNEL)
            && let Some(hello) = Hello::parse(&byte_text::encode(message))
        {
            self.with_group(&hello.group, |machine, group| machine.on_hint(group, &hello));
        }
    }
}

fn link_mut(machine: &mut Sentinel, id: LinkId) -> &mut super::link::Link {
    machine.links.get_mut(&id).expect("the link has just replied")
}

/// Returns the named replica, or the primary if `name` is `None`.
fn node<'a>(group: &'a mut Group, name: Option<&str>) -> &'a mut Instance {
    match name {
        Some(name) => group.replicas.get_mut(name).expect("the caller checked that the replica exists"),
        None => &mut group.primary,
    }
}

fn node_of<'a>(group: &'a Group, name: Option<&str>) -> &'a Instance {
    match name {
        Some(name) => &group.replicas[name],
        None => &group.primary,
    }
}
