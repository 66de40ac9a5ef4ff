//! What an operator or a client does to the cluster.

use std::sync::Arc;

use super::cluster::Cluster;
use super::node::Command;
use super::users::configured;
use super::{KEYS, MEMBERS, Place, address, name, places, slots_of};
use crate::cluster::groups::Operation;
use crate::group::simulator::{Backup, Persistence, World};
use crate::group::{Assignment, Rule};
use crate::slots::Ranges;

/// A member's disk, routes and users.
type Files = (Backup, String, Vec<u8>);

pub(super) fn join(contact: Place) -> Operation {
    Operation::Join { contact: address(contact), keeps_keys: false }
}

pub(super) fn move_to(target: usize, slots: Ranges) -> Operation {
    Operation::Move { target: name(target), slots, keeps_keys: false }
}

pub(super) fn forget(group: usize) -> Operation {
    forget_without(group, [])
}

pub(super) fn forget_without(group: usize, also_lost: impl IntoIterator<Item = usize>) -> Operation {
    Operation::Forget { name: name(group), also_lost: also_lost.into_iter().map(name).collect(), is_forced: true }
}

impl Cluster {
    /// Returns three groups. Groups 1 and 2 have the key with their number, and group 0 has the others.
    pub(super) fn of_three(seed: u64, omitted: Option<Rule>) -> Cluster {
        let mut cluster = Cluster::apart(seed, 3, Persistence::Always, omitted);
        cluster.unite(3);
        cluster
    }

    pub(super) fn unite(&mut self, groups: usize) {
        self.carry_out(0, Operation::Create);
        for group in 1..groups {
            self.carry_out(group, join((0, 0)));
            self.carry_out(0, move_to(group, slots_of(group)));
        }
    }

    /// Sends a request to the group's primary, and returns that node.
    pub(super) fn submit(&mut self, group: usize, operation: Operation) -> Result<Place, String> {
        self.submit_at(self.primary(group).ok_or("TRYAGAIN no primary")?, operation)
    }

    pub(super) fn submit_at(&mut self, place: Place, operation: Operation) -> Result<Place, String> {
        let found = self.worlds[place.0].member(place.1).zip(self.nodes.get_mut(&place));
        let found = found.filter(|(member, node)| !member.is_stalled() && member.run() == node.run);
        let (mut member, node) = found.ok_or("TRYAGAIN no answer")?;
        let now_ms = member.clock_ms();
        member.step_soon();
        node.machine.request(member.group(), operation.clone(), now_ms)?;
        node.outcome = None;
        self.note(format!("{place:?} begins {operation:?}"));
        Ok(place)
    }

    #[track_caller]
    pub(super) fn reply(&mut self, place: Place) -> Result<(), String> {
        self.wait_for("a reply", |cluster| cluster.nodes[&place].outcome.is_some());
        self.nodes[&place].outcome.clone().expect("a reply")
    }

    /// Repeats a request while the reply is TRYAGAIN.
    #[track_caller]
    pub(super) fn ask(&mut self, group: usize, operation: Operation) -> Result<(), String> {
        let mut begun = Err(String::new());
        self.wait_for("the request begins", |cluster| {
            begun = cluster.submit(group, operation.clone());
            !begun.as_ref().is_err_and(|error| error.starts_with("TRYAGAIN"))
        });
        self.reply(begun?)
    }

    #[track_caller]
    pub(super) fn carry_out(&mut self, group: usize, operation: Operation) {
        let reply = self.ask(group, operation);
        self.check(&format!("OK, not {reply:?}"), reply.is_ok());
        self.settle();
    }

    #[track_caller]
    pub(super) fn check_refusal(&mut self, group: usize, operation: Operation, reason: &str) {
        let reply = self.ask(group, operation);
        self.check(&format!("'{reason}', not {reply:?}"), reply.is_err_and(|error| error.contains(reason)));
    }

    /// Runs a command as soon as the group's primary accepts it, and leaves time for its commit.
    #[track_caller]
    pub(super) fn command(&mut self, group: usize, command: Command) {
        self.wait_for("the command runs", |cluster| {
            let Some(place) = cluster.primary(group) else { return false };
            let found = cluster.worlds[group].member(place.1).zip(cluster.nodes.get_mut(&place));
            found.is_some_and(|(mut member, node)| node.run_command(&mut cluster.env, &mut member, command))
        });
        self.run_for(50);
    }

    /// Stops all members, and accepts the loss of the keys that the group owns.
    pub(super) fn lose(&mut self, group: usize) {
        let lost: Vec<usize> = (0..KEYS).filter(|key| self.owner(*key) == Some(group)).collect();
        lost.into_iter().for_each(|key| self.env.oracle.give_up(key));
        (0..MEMBERS).for_each(|host| self.worlds[group].kill(host));
        self.records[group] = Arc::new(Assignment::default());
        // A deletion is lost with the last group that has it.
        let survives = |user: &usize| self.active().any(|other| !self.env.users.has(other, *user));
        self.env.users.revoked = self.env.users.revoked.iter().copied().filter(survives).collect();
    }

    /// Starts all members of a lost group without their files.
    pub(super) fn restart_empty(&mut self, group: usize) {
        self.worlds[group] = World::for_cluster(self.env.dice.next(), &name(group), Persistence::Always, None);
        self.env.routes.retain(|place, _| place.0 != group);
        self.env.users.documents[group] = configured();
        self.wait_for("the new group forms", |cluster| cluster.worlds[group].is_settled());
    }

    #[track_caller]
    pub(super) fn replace(&mut self, group: usize) {
        self.count("replacements");
        self.lose(group);
        self.restart_empty(group);
        let reply = self.ask(group, Operation::Replace);
        self.check(&format!("OK, not {reply:?}"), reply.is_ok());
    }

    /// Returns the files of the group's first member.
    pub(super) fn back_up(&self, group: usize) -> Files {
        (self.worlds[group].back_up(0), self.env.routes[&(group, 0)].clone(), self.env.users.documents[group].clone())
    }

    /// Replaces all files of the group with a backup, and sends GROUP RECOVER FORCE.
    #[track_caller]
    pub(super) fn recover_from(&mut self, group: usize, (files, routes, users): &Files) {
        self.count("recoveries");
        self.lose(group);
        self.restored.insert(group);
        self.env.users.documents[group].clone_from(users);
        for place in places(group) {
            self.worlds[group].wipe(place.1, true);
            self.env.routes.insert(place, if place.1 == 0 { routes.clone() } else { String::new() });
        }
        self.worlds[group].restore(0, files);
        self.run_for(1500);
        self.wait_for("the recovery begins", |cluster| cluster.worlds[group].recover(0).is_ok());
        self.worlds[group].mend();
    }
}
