//! The end of a history: the faults stop, and the group must recover.

use std::collections::BTreeSet;

use noraft::NodeId;

use super::world::World;
use super::{HOSTS, host_at};
use crate::group::Group;
use crate::group::forming::has_foreign_data;
use crate::group::record::Standing;

/// How long a connected majority with data may take to acknowledge a write. A hand-over may first have to time out.
pub(super) const RECOVERY_MS: u64 = 10_000;
/// How long the members get to load their files and to reconnect, before they count as too few.
const PATIENCE_MS: u64 = 1500;

impl World {
    pub(super) fn end_faults(&mut self) {
        self.note("the faults end");
        for host in &mut self.hosts {
            (host.disk.is_full, host.disk.max_delay_ms) = (false, host.disk.max_delay_ms.min(40));
        }
        self.run_until(RECOVERY_MS, |world| {
            let mut processes = world.hosts.iter().flat_map(|host| &host.process);
            processes.all(|process| {
                let ends = [process.stalled_until_ms, process.plane.hung_shards.end, process.plane.hung_disk.end];
                !process.is_exiting && ends.iter().all(|end_ms| *end_ms <= world.env.now_ms)
            })
        });
    }

    /// Gets the group going again for further faults, without waiting for every member.
    pub(super) fn repair(&mut self) {
        self.note("repair");
        self.env.network.heal();
        self.hosts.iter_mut().for_each(|host| host.disk.is_full = false);
        self.tend_members();
        if !self.writes_within(PATIENCE_MS) {
            self.recover_somewhere();
        }
    }

    fn recover_somewhere(&mut self) {
        for host in self.running() {
            match self.recover(host) {
                Ok(()) => return,
                Err(error) if error.contains("restart this one") => {
                    self.kill(host);
                    self.start(host);
                }
                Err(_) => {}
            }
        }
    }

    /// Connects and starts a majority. The other members stay as they are, apart from further cuts.
    pub(super) fn check_recovery_of_a_majority(&mut self) {
        let members = self.member_hosts();
        let mut majority = members.clone();
        while majority.len() > members.len() / 2 + 1 {
            majority.remove(self.env.dice.between(0, majority.len() as u64 - 1) as usize);
        }
        let mut cuts = Vec::new();
        for (a, b) in members.iter().flat_map(|a| members.iter().map(move |b| (*a, *b))).filter(|(a, b)| a < b) {
            if majority.contains(&a) && majority.contains(&b) {
                self.env.network.set_cut(a, b, false);
            } else if self.env.dice.percent(30) {
                self.env.network.set_cut(a, b, true);
            }
            cuts.extend((!self.env.network.connects(a, b)).then_some((a, b)));
        }
        self.note(format!("{majority:?} are connected, and {cuts:?} are cut"));
        majority.iter().for_each(|host| self.start_listing_members(*host));
        self.await_writes(&majority);
    }

    /// Connects and starts all members, and recovers by force if too few have data. All must end up as voters.
    pub(super) fn check_recovery_of_all(&mut self) {
        self.note("all are connected");
        self.env.network.heal();
        let (all, end_ms): (Vec<usize>, _) = ((0..self.hosts.len()).collect(), self.env.now_ms + 4 * RECOVERY_MS);
        while self.env.now_ms < end_ms && self.env.oracle.violation.is_none() {
            self.tend_members();
            if !self.await_writes(&all) {
                self.recover_somewhere();
            } else if self.run_until(500, World::is_settled) {
                return;
            } else if self.machines().any(|machine| machine.status().problem.starts_with("No failover")) {
                self.recover_somewhere();
            }
        }
        self.env.oracle.fail("no recovery: the members do not all become voters".into());
    }

    /// Checks that only hand-overs change the primary of a healthy group.
    pub(super) fn check_calm(&mut self, duration_ms: u64) {
        self.note("all is calm");
        if self.run_until(duration_ms, |world| world.record().is_some_and(|record| record.primary.is_none())) {
            self.env.oracle.fail("needless failover: a healthy group has sealed its epoch".into());
        }
    }

    /// Whether the group has a primary, and all members are voters that have caught up.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(record) = self.record() else { return false };
        let is_ready = |machine: &Group| {
            let is_informed = machine.record() == Some(record) && machine.serving_primary().is_some();
            // A seal that was proposed during the faults may still be on its way.
            let is_decided = machine.consensus.iter().all(|raft| raft.known().position == raft.last_position());
            is_informed
                && is_decided
                && machine.is_caught_up()
                && machine.beacon.raft.has_leader
                && !machine.orders.pauses_writes
                && machine.requested_check().is_none()
        };
        // A primary that is being removed stays until a member with a `replica-priority` can take over.
        let has_heir = self.machines().any(|machine| {
            machine.settings.priority > 0 && record.member(machine.id).is_some_and(|m| m.standing == Standing::Voter)
        });
        record.members.iter().all(|member| {
            (member.standing == Standing::Voter || member.standing == Standing::Retiring && !has_heir)
                && self.machines().any(|machine| machine.id == member.id && is_ready(machine))
        })
    }

    /// Starts the members, and deletes the data that keeps a node from joining, as its status asks the operator to.
    fn tend_members(&mut self) {
        for host in self.member_hosts() {
            let machine = self.hosts[host].process.as_ref().map(|process| &process.machine);
            if let Some((machine, record)) = machine.zip(self.record())
                && !machine.is_member()
                && record.member(machine.id).is_none()
                && has_foreign_data(&machine.beacon, record) == Some(true)
            {
                self.wipe(host, false);
            }
            self.start_listing_members(host);
        }
        if self.record().is_none() {
            let with_state = (0..self.hosts.len()).filter(|host| self.hosts[*host].disk.state.is_some());
            with_state.collect::<Vec<_>>().into_iter().for_each(|host| self.start(host));
        }
    }

    /// Runs until a new write is acknowledged, and returns true. Returns false if `hosts` lack a majority with data.
    fn await_writes(&mut self, hosts: &[usize]) -> bool {
        let begin_ms = self.env.now_ms;
        let (mut had_majority, mut since_ms) = (false, begin_ms);
        while !self.run_until(100, |world| world.env.oracle.acknowledged_ms > begin_ms) {
            if std::mem::replace(&mut had_majority, self.has_majority_with_data(hosts)) != had_majority {
                since_ms = self.env.now_ms;
            }
            if had_majority && self.env.now_ms > since_ms + RECOVERY_MS {
                self.env.oracle.fail(format!("no recovery: {hosts:?} have the data, but take no writes"));
            }
            if self.env.oracle.violation.is_some() || !had_majority && self.env.now_ms > since_ms + PATIENCE_MS {
                return false;
            }
        }
        true
    }

    fn has_majority_with_data(&self, hosts: &[usize]) -> bool {
        let Some(consensus) = self.best_informed().and_then(|machine| machine.consensus.as_ref()) else { return false };
        let record = &consensus.known().record;
        let mut is_there = [false; HOSTS];
        hosts.iter().for_each(|host| is_there[*host] = true);
        let machine_of = |id: u64| {
            let address = &record.member(id)?.address;
            self.machines().find(|machine| machine.id == id && is_there[host_at(address)] && machine.is_member())
        };
        let is_async = self.env.oracle.is_async;
        let has_data = |machine: &Group| is_async || machine.holdings.is_intact() && machine.position().is_some();
        let has_floor = |machine: &Group| is_async && record.epoch > 0 || machine.position() >= Some(record.floor);
        let is_up = |ids: &BTreeSet<NodeId>| {
            ids.is_empty() || ids.iter().filter(|id| machine_of(id.get()).is_some()).count() > ids.len() / 2
        };
        // During a change of the voters, Raft needs a majority of the old ones too.
        let mut configs = self.machines().filter(|machine| machine_of(machine.id).is_some());
        let has_raft = configs.all(|machine| {
            machine.consensus.iter().all(|raft| is_up(&raft.config().voters) && is_up(&raft.config().new_voters))
        });
        record.is_majority(|member| machine_of(member.id).is_some_and(has_data))
            && record.voters().filter_map(|member| machine_of(member.id)).any(has_floor)
            && has_raft
    }
}
