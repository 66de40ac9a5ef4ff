//! Checks the hello messages that arrive through a node. Any client of the node may have published such a hint.
//!
//! Sentinels also send every hello straight to each other's ports, where they log in. `peers.rs` acts on those, so a
//! hint matters only to find a new Sentinel, and to a Sentinel that the others cannot reach.
//!
//! Invariants
//! - No ID or epoch of a hint is adopted.
//! - A hinted Sentinel is a candidate until it has answered. A candidate is not counted, listed or saved.
//! - With `sentinel peers`, only the listed addresses become candidates. Otherwise the hinted address does, and gets the
//!   Sentinels' password: two new Sentinels could not meet unless one logged in first.
//! - A hinted primary is neither contacted nor adopted until a known Sentinel or the monitored nodes confirm it.

use tracing::warn;

use super::address::Address;
use super::group::Group;
use super::hello::{Hello, is_id, parse_epoch};
use super::info::Role;
use super::instance::Instance;
use super::link::{ConnectionKind, Link, LinkId, Owner, Pending, State};
use super::{Action, Level, Sentinel};
use crate::resp::reply::{Reply, entry};

/// The maximum number of hinted addresses per group that are checked at a time. Real Sentinels repeat a dropped hint.
pub const MAX_CANDIDATES: usize = 16;
/// The time that a candidate has to answer. Its address is not dialled again meanwhile.
pub const CANDIDATE_LIFETIME_MS: u64 = 3000;
/// The number of hello periods without direct hellos from a majority, after which the nodes may confirm a primary.
const HELLO_PERIODS_UNTIL_UNREACHED: u64 = 3;
/// After a hint of a newer configuration, the voters are asked at this interval and for this long. They may learn of
/// that configuration slightly later.
const ASK_INTERVAL_MS: u64 = 50;
const ASK_DURATION_MS: u64 = 1000;

/// What a Sentinel remembers of a group's hints.
#[derive(Debug, Default)]
pub(super) struct Hints {
    /// The successor of the primary according to the last hint.
    primary: Option<Address>,
    /// The number of INFO commands sent before the primary changed. Their replies may show the earlier roles.
    infos_before: u64,
    /// The time since which hints have arrived without a gap. After an outage, direct hellos need time to resume too.
    steady_since_ms: u64,
    last_ms: u64,
    /// When the last hint with another Sentinel's ID arrived.
    other_ms: Option<u64>,
    has_logged_isolation: bool,
    next_ask_ms: u64,
    ask_until_ms: u64,
}

impl Hints {
    pub(super) fn note_switch(&mut self, infos_requested: u64) {
        self.primary = None;
        self.ask_until_ms = 0;
        self.infos_before = infos_requested;
    }
}

impl Sentinel {
    pub(super) fn on_hint(&mut self, group: &mut Group, hint: &Hello) {
        if self.is_hint_overdue(group) {
            group.hints.steady_since_ms = self.clock.now_ms;
        }
        group.hints.last_ms = self.clock.now_ms;
        if hint.run_id == self.identity.id || !self.names.is_allowed(&hint.primary.host) {
            return;
        }
        group.hints.other_ms = Some(self.clock.now_ms);
        if self.is_missing(group, &hint.run_id, &hint.sentinel) {
            for address in self.identity.peers.clone() {
                self.dial_candidate(group, address);
            }
            if self.identity.peers.is_empty() && self.candidates(group).count() < MAX_CANDIDATES {
                self.dial_candidate(group, hint.sentinel.clone());
            }
        }
        if hint.config_epoch > group.config_epoch {
            group.hints.ask_until_ms = self.clock.now_ms + ASK_DURATION_MS;
            self.ask_configurations(group);
        }
        if hint.config_epoch > group.config_epoch && !self.names.same_address(&hint.primary, &group.primary.address) {
            group.hints.primary = Some(hint.primary.clone());
            self.check_hinted_primary(group);
        }
    }

    fn is_hint_overdue(&self, group: &Group) -> bool {
        self.clock.now_ms > group.hints.last_ms + 2 * self.periods.publish_ms
    }

    // Sentinels

    /// Whether other Sentinels announce themselves, but none has become a voter. With a quorum of 1, each of them would
    /// be its own majority.
    pub(super) fn is_isolated(&mut self, group: &mut Group) -> bool {
        let wait_ms = HELLO_PERIODS_UNTIL_UNREACHED * self.periods.publish_ms;
        let is_isolated =
            group.sentinels.is_empty() && group.hints.other_ms.is_some_and(|at_ms| !self.clock.is_due(at_ms + wait_ms));
        if is_isolated && !group.hints.has_logged_isolation {
            warn!(
                "No failover of {} starts: other Sentinels announce themselves, but none answers. Check their \
                 passwords, the firewall and 'sentinel peers'.",
                group.name
            );
        }
        group.hints.has_logged_isolation = is_isolated;
        is_isolated
    }

    /// Whether the Sentinel `id` is unknown, or is disconnected and may have moved to `address`.
    fn is_missing(&self, group: &Group, id: &str, address: &Address) -> bool {
        group.sentinels.get(id).is_none_or(|known| {
            !self.names.same_address(&known.address, address) && !self.links.get(&known.link).is_some_and(Link::is_up)
        })
    }

    fn candidates(&self, of: &Group) -> impl Iterator<Item = &Link> {
        self.links.values().filter(|link| matches!(&link.owner, Owner::Candidate { group, .. } if *group == of.name))
    }

    fn dial_candidate(&mut self, group: &Group, address: Address) {
        if self.candidates(group).any(|link| link.address == address) {
            return;
        }
        let since_ms = self.clock.now_ms;
        let id = self.new_link(Owner::Candidate { group: group.name.clone(), since_ms }, &address);
        if let Some(link) = self.links.get_mut(&id) {
            link.commands = State::Connecting { since_ms };
        }
        self.actions.push(Action::Connect { link: id, line: ConnectionKind::Commands, address });
    }

    /// Asks a candidate whether it monitors the group, and for its ID. A Sentinel that refuses these commands learns of
    /// this one from the hello, and then sends its own.
    pub(super) fn question_candidate(&mut self, group: &Group, id: LinkId) {
        self.send_hello(group, &[id]);
        self.request(id, &["SENTINEL", "get-master-addr-by-name", &group.name], Pending::CandidateGroup);
        self.request(id, &["SENTINEL", "myid"], Pending::CandidateId);
    }

    pub(super) fn on_candidate_group(&mut self, id: LinkId, reply: &Reply) {
        if !matches!(reply, Reply::Array(address) if address.len() == 2) {
            self.disconnect(id);
        }
    }

    pub(super) fn on_candidate_id(&mut self, id: LinkId, reply: &Reply) {
        self.disconnect(id);
        let Some(Link { owner: Owner::Candidate { group, .. }, address, .. }) = self.links.get(&id) else { return };
        let (name, address) = (group.clone(), address.clone());
        let Some(run_id) = reply.text().filter(|run_id| is_id(run_id) && *run_id != self.identity.id) else { return };
        if self.groups.get(&name).is_some_and(|group| self.is_missing(group, run_id, &address)) {
            self.register_sentinel(&name, run_id, &address);
        }
    }

    pub(super) fn expire_candidates(&mut self) {
        let mut expired = Vec::new();
        for (id, link) in &self.links {
            if let Owner::Candidate { since_ms, .. } = link.owner
                && self.clock.is_due(since_ms + CANDIDATE_LIFETIME_MS)
            {
                expired.push(*id);
            }
        }
        expired.into_iter().for_each(|id| self.release_link(id));
    }

    // Primaries

    /// Asks the voters for their primary, in case their direct hellos do not arrive. Each gets one question at a time.
    pub(super) fn ask_configurations(&mut self, group: &mut Group) {
        if self.clock.now_ms >= group.hints.ask_until_ms || !self.clock.is_due(group.hints.next_ask_ms) {
            return;
        }
        group.hints.next_ask_ms = self.clock.now_ms + ASK_INTERVAL_MS;
        self.clock.wake_ms = self.clock.wake_ms.min(group.hints.next_ask_ms);
        for sentinel in group.sentinels.values() {
            let asked = Pending::Configuration { group: group.name.clone(), sentinel: sentinel.name.clone() };
            if self.links.get(&sentinel.link).is_some_and(|link| !link.pending.contains(&asked)) {
                self.request(sentinel.link, &["SENTINEL", "master", &group.name], asked);
            }
        }
    }

    pub(super) fn on_configuration(&mut self, group: &mut Group, id: &str, reply: &Reply) {
        if let Some((primary, epoch)) = parse_configuration(reply)
            && epoch > group.config_epoch
            && self.is_plausible_epoch(epoch)
            && self.names.is_allowed(&primary.host)
        {
            self.on_claim(group, id, &primary, epoch);
        }
    }

    /// Adopts the hinted primary if the nodes confirm it, unless the other Sentinels are in touch and will announce it.
    pub(super) fn check_hinted_primary(&mut self, group: &mut Group) {
        let Some(address) = group.hints.primary.clone() else { return };
        let since_ms = self.clock.now_ms.saturating_sub(HELLO_PERIODS_UNTIL_UNREACHED * self.periods.publish_ms);
        let is_steady = group.hints.steady_since_ms < since_ms && !self.is_hint_overdue(group);
        let is_unreached = is_steady && !self.is_primary_confirmed(group, since_ms);
        if is_unreached && group.failover.promoted.is_none() && self.do_nodes_confirm(group, &address) {
            // This is the lowest epoch that the failover can have had, so it cannot overrule a later failover.
            group.config_epoch += 1;
            self.learn_epoch(group, group.config_epoch);
            self.instance_event(Level::Warning, "+config-update-from-nodes", group, &group.primary, "");
            self.adopt_primary(group, &address);
        }
    }

    /// Whether the nodes show that `address` has succeeded the primary. Its role alone does not show that, because an
    /// earlier primary that returns reports the same role.
    fn do_nodes_confirm(&self, group: &Group, address: &Address) -> bool {
        let is_current = |node: &Instance| node.report_number > group.hints.infos_before;
        let is_linked = |node: &Instance, to: &Address| node.report.link_up && self.follows(node, to);
        let old = &group.primary;
        if !is_current(old) {
            return false;
        }
        let Some(new) = group.replicas.values().find(|node| self.names.same_address(&node.address, address)) else {
            return is_linked(old, address);
        };
        let branches = new.report.history.parent.as_ref().zip(old.history.as_ref());
        let has_taken_over = branches.is_some_and(|((parent, _), history)| *parent == history.id)
            && !group.replicas.values().any(|node| is_linked(node, &old.address));
        let is_primary = is_current(new) && new.role == Role::Primary && new.down_since.is_none();
        is_primary && (has_taken_over || self.follows(old, address))
    }

    pub(super) fn follows(&self, node: &Instance, primary: &Address) -> bool {
        node.down_since.is_none() && node.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, primary))
    }
}

/// Whether a reply to SENTINEL MASTER shows that its sender leads a failover, or stands for election to lead one.
pub(super) fn shows_failover(reply: &Reply) -> bool {
    entry(reply, "flags").text().is_some_and(|flags| flags.contains("failover_in_progress"))
}

/// Returns the primary and its epoch from a reply to SENTINEL MASTER. Returns `None` during a failover, because the
/// leader shows the new epoch with the old address.
fn parse_configuration(reply: &Reply) -> Option<(Address, u64)> {
    let field = |name: &str| entry(reply, name).text();
    if shows_failover(reply) {
        return None;
    }
    Some((Address::new(field("ip")?, field("port")?.parse().ok()?), parse_epoch(field("config-epoch")?)?))
}
