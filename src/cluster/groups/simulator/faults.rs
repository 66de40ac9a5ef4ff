//! Random histories. In three of four no group loses a majority's data, so every key must survive. The fourth also
//! recovers groups from backups, forgets them or replaces them, which may lose only the keys that they own.

use super::cluster::Cluster;
use super::operator::{forget, join, move_to};
use super::users::USERS;
use super::{KEYS, MEMBERS, Place, keys_in, places, slots_of};
use crate::cluster::groups::Operation;
use crate::group::simulator::{Persistence, World};
use crate::slots::Ranges;

const GROUPS: usize = 4;

pub(super) fn run_history(seed: u64) -> Cluster {
    let persistence = [Persistence::Always, Persistence::Always, Persistence::Nothing][seed as usize % 3];
    let mut cluster = Cluster::apart(seed, GROUPS, persistence, None);
    cluster.unite(GROUPS - 1);
    let env = &mut cluster.env;
    (env.write_percent, env.max_delay_ms) = (env.dice.pick(&[3, 15, 40]), env.dice.pick(&[1, 20, 150]));
    env.flushes = env.dice.percent(70);
    let mut backups: Vec<_> = cluster.groups().map(|group| cluster.back_up(group)).collect();
    for _ in 0..cluster.env.dice.between(20, 60) {
        let pause_ms = cluster.env.dice.pick(&[10, 50, 200, 400, 1200]);
        cluster.run_until(pause_ms, |cluster| {
            cluster.request_something();
            false
        });
        let group = cluster.env.dice.below(GROUPS);
        match cluster.env.dice.below(100) {
            0..5 if seed % 4 == 3 => {
                cluster.mend();
                cluster.recover_from(group, &backups[group]);
            }
            5..8 if seed % 4 == 3 && group > 0 => {
                cluster.give_up(group);
                // A recovery from before FORGET needs the operator again.
                backups = cluster.groups().map(|group| cluster.back_up(group)).collect();
            }
            0..25 if cluster.worlds[group].is_settled() => backups[group] = cluster.back_up(group),
            0..40 => cluster.mend(),
            _ => cluster.inject_fault(),
        }
    }
    cluster.end_faults();
    (0..cluster.env.users.revoked.len()).for_each(|_| cluster.count("revocations"));
    cluster
}

impl Cluster {
    fn end_faults(&mut self) {
        self.mend();
        self.wait_for("the groups recover", |cluster| {
            cluster.worlds.iter_mut().for_each(World::mend);
            cluster.worlds.iter().all(World::is_settled)
        });
        self.rejoin();
        self.settle();
    }

    /// Loses a group at some step of a transfer. Then replaces it, or sends FORGET to all other groups at once.
    fn give_up(&mut self, group: usize) {
        self.end_faults();
        let key = self.env.dice.below(KEYS);
        let (source, pause_ms) = (self.owner(key).expect("an owner"), self.env.dice.between(5, 600));
        _ = self.submit(source, move_to(if source == group { 0 } else { group }, slots_of(key)));
        self.run_for(pause_ms);
        if self.env.dice.percent(50) {
            self.replace(group);
        } else {
            self.count("forgettings");
            let id = self.nodes[&(group, 0)].machine.group_id();
            self.lose(group);
            self.wait_for("the group is forgotten", |cluster| {
                cluster.groups().for_each(|other| _ = cluster.submit(other, forget(group)));
                cluster.records.iter().any(|record| record.forgotten.contains(&id))
            });
            self.restart_empty(group);
        }
        self.end_faults();
        self.run_for(1000);
    }

    pub(super) fn mend(&mut self) {
        self.note("mend");
        self.env.network.cuts.clear();
        self.worlds.iter_mut().for_each(World::mend);
    }

    /// Cuts the links between a group and all others.
    pub(super) fn isolate(&mut self, group: usize) {
        self.groups().filter(|other| *other != group).for_each(|other| self.separate(group, other));
    }

    pub(super) fn separate(&mut self, a: usize, b: usize) {
        self.note(format!("cut g{a} and g{b}"));
        places(a).for_each(|from| places(b).for_each(|to| self.env.network.cut(from, to)));
    }

    /// Repeats JOIN everywhere, as an operator does after one that was not confirmed.
    fn rejoin(&mut self) {
        for group in 1..GROUPS {
            self.wait_for("the group joins", |cluster| cluster.ask(group, join((0, 0))).is_ok());
        }
    }

    /// Prefers primaries, and groups with a transfer.
    fn pick_node(&mut self) -> Place {
        let busy = self.groups().filter(|group| self.stage(*group).is_some());
        let groups: Vec<usize> = busy.flat_map(|group| [group; 3]).chain(self.groups()).collect();
        let group = self.env.dice.pick(&groups);
        self.primary(group).filter(|_| self.env.dice.percent(60)).unwrap_or((group, self.env.dice.below(MEMBERS)))
    }

    fn request_something(&mut self) {
        let dice = &mut self.env.dice;
        let (group, other) = (dice.below(GROUPS), dice.below(GROUPS));
        let operation = match dice.below(1000) {
            0..80 => {
                let keys = keys_in(&self.records[group].slots).filter(|_| dice.percent(60));
                match keys.fold(Ranges::default(), |slots, key| slots.union(&slots_of(key))) {
                    slots if slots.is_empty() => return,
                    slots => move_to(other, slots),
                }
            }
            80..84 => Operation::Cancel,
            84..90 if group > 0 => Operation::Leave,
            90..110 if group != other && self.records[group].slots.is_empty() => join((other, dice.below(MEMBERS))),
            110..120 => {
                let (user, deletes) = (dice.below(USERS), dice.percent(30));
                return self.change_user(group, user, deletes);
            }
            _ => return,
        };
        if self.submit(group, operation.clone()).is_ok() && operation == Operation::Leave {
            self.count("departures");
        }
    }

    fn inject_fault(&mut self) {
        let (place @ (group, host), other) = (self.pick_node(), self.pick_node());
        match self.env.dice.below(20) {
            0..7 => {
                let has_stopped = self.worlds[group].stop_without_loss(host);
                if has_stopped && self.env.dice.percent(40) {
                    self.note(format!("{place:?} loses its routes"));
                    self.env.routes.insert(place, String::new());
                }
            }
            7..10 => self.worlds[group].disturb_network(host, other.1, &[0, 1, 2]),
            10..13 => self.worlds[group].disturb_host(host),
            13 => _ = self.submit_at((group, (host + 1) % MEMBERS), Operation::FailOver),
            14 => self.isolate(group),
            15 => self.separate(group, other.0),
            16..18 => {
                self.note(format!("cut from {place:?} to {other:?}"));
                self.env.network.cuts.insert((place, other));
            }
            _ => {
                self.worlds[group].isolate(host);
                self.groups().flat_map(places).for_each(|to| self.env.network.cut(place, to));
            }
        }
    }
}
