//! The groups, the time, and the state in which a history must end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use super::network::{Network, Payload};
use super::node::Node;
use super::oracle::Oracle;
use super::users::{Users, configured};
use super::{KEYS, Place, address, name, places, slot_of};
use crate::group::simulator::{Dice, Member, Persistence, TICK_MS, World};
use crate::group::{Assignment, Rule, TransferStage};

/// How long anything may take that needs no operator.
pub(super) const PATIENCE_MS: u64 = 30_000;

/// Everything that a node can reach outside its group's world.
pub(super) struct Env {
    pub now_ms: u64,
    pub dice: Dice,
    pub network: Network,
    pub max_delay_ms: u64,
    pub oracle: Oracle,
    pub users: Users,
    /// The text of each node's `group.routes`.
    pub routes: BTreeMap<Place, String>,
    /// The chance that a primary gets a command in a tick, and whether that may be a flush.
    pub write_percent: u64,
    pub flushes: bool,
}

impl Env {
    pub(super) fn send(&mut self, from: Place, to: Place, payload: Payload) {
        self.network.send(from, to, self.now_ms + self.dice.between(1, self.max_delay_ms), payload);
    }
}

pub(super) struct Cluster {
    pub env: Env,
    pub worlds: Vec<World>,
    pub nodes: BTreeMap<Place, Node>,
    /// The latest assignment and epoch that any member of each group has learned.
    pub records: Vec<Arc<Assignment>>,
    epochs: Vec<u64>,
    /// The groups whose record comes from a backup, and does not say so yet.
    pub restored: BTreeSet<usize>,
    pub events: BTreeMap<&'static str, u64>,
    trace: String,
}

impl Cluster {
    /// Returns groups that have formed, and are in no cluster.
    pub(super) fn apart(seed: u64, groups: usize, persistence: Persistence, omitted: Option<Rule>) -> Cluster {
        let mut dice = Dice::new(seed);
        let worlds = (0..groups).map(|group| World::for_cluster(dice.next(), &name(group), persistence, omitted));
        let worlds = worlds.collect();
        let (network, oracle, routes) = (Network::default(), Oracle::new(), BTreeMap::new());
        let users = Users { documents: vec![configured(); groups], ..Users::default() };
        let mut cluster = Cluster {
            env: Env {
                now_ms: 0,
                dice,
                network,
                max_delay_ms: 5,
                oracle,
                users,
                routes,
                write_percent: 20,
                flushes: false,
            },
            worlds,
            nodes: BTreeMap::new(),
            records: vec![Arc::default(); groups],
            epochs: vec![1; groups],
            restored: BTreeSet::new(),
            events: BTreeMap::new(),
            trace: format!("seed {seed}\n"),
        };
        cluster.wait_for("the groups form", |cluster| cluster.worlds.iter().all(World::is_settled));
        cluster
    }

    pub(super) fn note(&mut self, event: impl AsRef<str>) {
        writeln!(self.trace, "{:6} {}", self.env.now_ms, event.as_ref()).expect("a string");
    }

    pub(super) fn count(&mut self, kind: &'static str) {
        *self.events.entry(kind).or_default() += 1;
    }

    // Time

    fn tick(&mut self) {
        self.env.now_ms += TICK_MS;
        for group in self.groups() {
            self.worlds[group].tick();
            self.worlds[group].take_trace().lines().for_each(|line| self.note(format!("g{group}: {}", &line[7..])));
            self.env.oracle.violation = self.env.oracle.violation.take().or(self.worlds[group].violation());
            places(group).for_each(|place| self.tick_node(place));
        }
    }

    fn tick_node(&mut self, place @ (group, host): Place) {
        let member = self.worlds[group].member(host);
        if self.nodes.get(&place).map(|node| node.run) != member.as_ref().map(Member::run) {
            self.nodes.remove(&place);
        }
        let Some(mut member) = member else { return drop(self.env.network.receive(place, self.env.now_ms)) };
        let node = self.nodes.entry(place).or_insert_with(|| Node::start(&mut self.env, place, &member));
        node.tick(&mut self.env, &mut member);
        let (own, epoch) = (node.machine.assignment(), node.machine.epoch());
        if epoch > self.epochs[group] {
            self.epochs[group] = epoch;
            self.count("failovers");
        }
        if own.serial > self.records[group].serial {
            let Assignment { serial, slots, version, has_left, is_unverified, failure, .. } = &*own;
            let transfer = own.transfer.as_ref().map(|it| (it.stage, it.slots.pairs()));
            let flags =
                [(*has_left, " left"), (*is_unverified, " unverified")].map(|(is, it)| if is { it } else { "" });
            self.note(format!(
                "g{group} #{serial} v{version}{slots}{} {transfer:?} {}",
                flags.concat(),
                failure.as_str()
            ));
            let before = self.stage(group);
            self.records[group] = own;
            self.check_claim(group);
            if before == Some(TransferStage::Exporting) {
                self.count(if self.stage(group) == Some(TransferStage::Given) { "transfers" } else { "aborts" });
            }
        }
    }

    /// Checks that a group's new record takes no slot that an intact group has not given.
    fn check_claim(&mut self, group: usize) {
        let new = &self.records[group];
        self.restored.retain(|it| *it != group || !new.is_unverified);
        let is_robbed = |other: &usize| {
            let Assignment { slots, version, transfer, is_unverified, .. } = &*self.records[*other];
            let given = transfer.iter().find(|it| it.stage == TransferStage::Given).map(|it| it.slots.clone());
            let taken = slots.without(&given.unwrap_or_default()).intersection(&new.slots);
            !is_unverified && *version < new.version && !taken.is_empty()
        };
        let victim = self.active().filter(|it| !new.is_unverified && !self.restored.contains(it)).find(is_robbed);
        if let Some(victim) = victim {
            self.env.oracle.violation.get_or_insert(format!("two owners: g{group} has taken slots of g{victim}"));
        }
    }

    /// Runs until `is_done`, a violation or the limit. Returns whether it is done.
    pub(super) fn run_until(&mut self, limit_ms: u64, mut is_done: impl FnMut(&mut Cluster) -> bool) -> bool {
        let end_ms = self.env.now_ms + limit_ms;
        while self.env.now_ms < end_ms && self.env.oracle.violation.is_none() {
            self.tick();
            if is_done(self) {
                return true;
            }
        }
        false
    }

    pub(super) fn run_for(&mut self, duration_ms: u64) {
        self.run_until(duration_ms, |_| false);
    }

    #[track_caller]
    pub(super) fn wait_for(&mut self, what: &str, is_done: impl FnMut(&mut Cluster) -> bool) {
        let is_done = self.run_until(PATIENCE_MS, is_done);
        self.check(what, is_done);
    }

    #[track_caller]
    pub(super) fn check(&self, what: &str, holds: bool) {
        let Some(fault) = self.env.oracle.violation.clone().or((!holds).then(|| format!("expected: {what}"))) else {
            return;
        };
        let mut report = self.trace.clone();
        for (place, Node { machine, routing, .. }) in &self.nodes {
            writeln!(report, "{place:?} {} {routing:?} {}", machine.group_id(), machine.problem()).expect("a string");
        }
        panic!("{report}{:6} {fault}", self.env.now_ms);
    }

    /// Waits until no transfer is left, every key is served, and all nodes route alike.
    #[track_caller]
    pub(super) fn settle(&mut self) {
        self.wait_for("every transfer ends", |cluster| {
            cluster.active().all(|group| cluster.stage(group).is_none() && !cluster.records[group].is_unverified)
                && (0..KEYS).all(|key| cluster.server(key).is_some())
                && cluster.has_converged()
                && cluster.has_one_set_of_users()
        });
        // A forced recovery can combine a record with older data.
        if !self.events.contains_key("recoveries") {
            for group in self.active() {
                let shards = self.primary(group).and_then(|place| self.nodes[&place].shards.as_ref());
                let mut keys = shards.iter().flat_map(|shards| shards.used_keys());
                self.check("no copy is left", keys.all(|key| self.owner(key) == Some(group)));
            }
        }
    }

    // Observation

    pub(super) fn groups(&self) -> std::ops::Range<usize> {
        0..self.worlds.len()
    }

    /// Iterates over the groups that are in the cluster.
    pub(super) fn active(&self) -> impl Iterator<Item = usize> {
        self.groups().filter(|group| self.records[*group].cluster != 0 && !self.records[*group].has_left)
    }

    pub(super) fn stage(&self, group: usize) -> Option<TransferStage> {
        self.records[group].transfer.as_ref().map(|transfer| transfer.stage)
    }

    /// Returns the member that serves in the latest epoch.
    pub(super) fn primary(&self, group: usize) -> Option<Place> {
        Some((group, self.worlds[group].primary()?))
            .filter(|it| self.nodes.get(it).is_some_and(|it| it.machine.leads()))
    }

    /// Returns the group with the latest claim to the key.
    pub(super) fn owner(&self, key: usize) -> Option<usize> {
        let claimants = self.active().filter(|group| self.records[*group].slots.contains(slot_of(key)));
        claimants.max_by_key(|group| self.records[*group].version)
    }

    pub(super) fn server(&self, key: usize) -> Option<usize> {
        self.env.oracle.server(key, self.env.now_ms)
    }

    /// Whether every running node sends the slots of each group to that group's primary.
    pub(super) fn has_converged(&self) -> bool {
        self.active().all(|group| self.is_routed(group))
    }

    pub(super) fn is_routed(&self, group: usize) -> bool {
        let Some(place) = self.primary(group) else { return false };
        let (id, primary, record) = (self.nodes[&place].machine.group_id(), address(place), &self.records[group]);
        self.active().flat_map(places).filter_map(|place| self.nodes.get(&place)).all(|node| {
            let summary = node.machine.directory.get(id).map(|entry| &entry.summary);
            summary.is_some_and(|summary| summary.primary == primary && summary.assignment == *record)
                && node.routing.owners.get(&id) == Some(&record.slots).filter(|slots| !slots.is_empty())
                && (node.machine.group_id() != id || node.routing.primary == primary)
        })
    }
}
