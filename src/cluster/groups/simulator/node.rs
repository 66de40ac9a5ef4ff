//! A running node: the production state machine, and a model of its driver (`control/cluster/groups/`).
//!
//! Commands ignore [`Routing::held`], as if each had been admitted just before. Safety must not depend on it.

use std::mem;

use super::cluster::Env;
use super::copy::Job;
use super::network::Payload;
use super::oracle::ABSENT;
use super::shards::Shards;
use super::{KEYS, Place, keys_in, name, place_at, slot_of};
use crate::cluster::groups::{Chore, GroupCluster, Message, Routing, Settings};
use crate::group::TransferStage;
use crate::group::simulator::Member;
use crate::slots::Ranges;

pub(super) const PAUSE_TIMEOUT_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Set(usize),
    Delete(usize),
    Flush,
}

pub(super) struct Node {
    place: Place,
    pub run: u64,
    pub machine: GroupCluster,
    needs_step: bool,
    /// The routing that the shards have, and whether the machine has a later one.
    pub routing: Routing,
    has_new_routing: bool,
    /// `None` on a replica.
    pub shards: Option<Shards>,
    job: Option<Job>,
    /// The ticket of the last chore, the offset of its barrier, and the slots that had keys there.
    barrier: (u64, u64, Ranges),
    pub outcome: Option<Result<(), String>>,
    pub users: super::users::Driver,
}

impl Node {
    pub(super) fn start(env: &mut Env, place: Place, member: &Member<'_>) -> Node {
        let settings = Settings { name: name(place.0), pause_timeout_ms: PAUSE_TIMEOUT_MS, ..Settings::default() };
        let routes = env.routes.entry(place).or_default();
        Node {
            place,
            run: member.run(),
            machine: GroupCluster::new(settings, routes, env.dice.next(), member.clock_ms()),
            needs_step: true,
            routing: Routing::default(),
            has_new_routing: false,
            shards: None,
            job: None,
            barrier: Default::default(),
            outcome: None,
            users: Default::default(),
        }
    }

    pub(super) fn tick(&mut self, env: &mut Env, member: &mut Member<'_>) {
        let epoch = member.stream().map(|stream| stream.epoch);
        if epoch != self.shards.as_ref().map(|shards| shards.epoch) {
            self.shards = epoch.map(|epoch| Shards::load(epoch, member));
        }
        if env.dice.percent(60) && mem::take(&mut self.has_new_routing) {
            self.routing.clone_from(self.machine.routing());
        }
        self.serve(env, member);
        if member.is_stalled() {
            return;
        }
        self.receive(env);
        self.drive_copy(env, member);
        self.advance_chore(member);
        if mem::take(&mut self.needs_step) | member.take_stepped() {
            self.step(env, member);
        }
        if env.dice.percent(2) && self.machine.take_unsaved() {
            env.routes.insert(self.place, self.machine.directory_text());
        }
    }

    fn receive(&mut self, env: &mut Env) {
        for payload in env.network.receive(self.place, env.now_ms) {
            match (payload, &self.job) {
                (Payload::Line(line), _) => self.machine.on_message(Message::decode(&line).expect("a message")),
                (Payload::Call(call), None) => {
                    self.job = self.machine.copy_order().and_then(|order| Job::accept(self.place, call, order));
                }
                (Payload::Call(_), Some(_)) => {}
            }
            self.needs_step = true;
        }
    }

    fn step(&mut self, env: &mut Env, member: &mut Member<'_>) {
        let now_ms = member.clock_ms();
        self.share_users(env, self.place.0, member.stream().is_some_and(|stream| stream.may_answer));
        if self.machine.step(member.group(), now_ms) {
            member.step_soon();
        }
        for (address, message) in self.machine.take_messages() {
            place_at(&address).into_iter().for_each(|to| env.send(self.place, to, Payload::Line(message.encode())));
        }
        self.has_new_routing |= self.machine.take_routing_changed();
        self.outcome = self.machine.take_outcome().or(self.outcome.take());
    }

    fn drive_copy(&mut self, env: &mut Env, member: &mut Member<'_>) {
        let Some((order, shards)) = self.machine.copy_order().zip(self.shards.as_mut()) else { return self.job = None };
        self.job.take_if(|job| job.transfer.serial != order.transfer.serial);
        if let Some(job) = &mut self.job {
            job.advance(env, &order, shards, member);
        } else if order.may_start && order.transfer.stage == TransferStage::Exporting {
            self.job = Some(Job::begin(env, self.place, self.machine.group_id(), order, shards));
        }
        if let Some(job) = &self.job {
            self.needs_step |= self.machine.on_copy_progress(job.transfer.serial, job.progress.clone());
        }
    }

    fn advance_chore(&mut self, member: &mut Member<'_>) {
        let (Some((ticket, chore)), Some(shards), Some(stream)) =
            (self.machine.chore(), &mut self.shards, member.stream())
        else {
            return;
        };
        if self.barrier.0 == *ticket {
            if stream.committed >= self.barrier.1 || *chore == Chore::Drain {
                self.machine.on_chore_done(self.barrier.0, self.barrier.2.clone());
                self.needs_step = true;
            }
        } else if !self.has_new_routing {
            let is_doomed = |key: &usize| matches!(chore, Chore::Purge(slots) if slots.contains(slot_of(*key)));
            let doomed = shards.used_keys().find(is_doomed);
            if doomed.is_none() {
                let mut used = Ranges::default();
                shards.used_keys().for_each(|key| used.insert(slot_of(key)));
                self.barrier = (*ticket, stream.end, used);
            } else if member.may_write() {
                shards.write(member, doomed, ABSENT);
            }
        }
    }

    /// Models `shard/cluster/route.rs`.
    pub(super) fn served_keys(&self) -> Vec<usize> {
        let Routing { owners, primary, is_group_down, closed, .. } = &self.routing;
        let own = owners.get(&self.machine.group_id()).filter(|_| !is_group_down && *primary == self.machine.address);
        own.into_iter().flat_map(keys_in).filter(|key| !closed.contains(slot_of(*key))).collect()
    }

    /// Lets clients read every key, and perhaps write. The shards do that even while the control executor stalls.
    fn serve(&mut self, env: &mut Env, member: &mut Member<'_>) {
        let keys = self.served_keys();
        let Some((shards, stream)) = self.shards.as_mut().zip(member.stream()) else { return };
        if stream.may_answer {
            shards.release_replies(stream, &mut env.oracle);
            keys.iter().for_each(|key| env.oracle.on_read(env.now_ms, self.place.0, *key, shards.read(stream, *key)));
        }
        if env.dice.percent(env.write_percent) {
            let key = env.dice.below(KEYS);
            let command = match env.dice.below(100) {
                0..2 if env.flushes => Command::Flush,
                0..25 => Command::Delete(key),
                _ => Command::Set(key),
            };
            self.run_command(env, member, command);
        }
    }

    /// Returns false if the command is refused.
    pub(super) fn run_command(&mut self, env: &mut Env, member: &mut Member<'_>, command: Command) -> bool {
        let served = self.served_keys();
        let Some(shards) = self.shards.as_mut().filter(|_| member.may_write()) else { return false };
        match command {
            Command::Set(key) | Command::Delete(key) if served.contains(&key) => {
                let deletes = command == Command::Delete(key);
                let write = env.oracle.on_write(key, deletes);
                shards.write(member, [key], if deletes { ABSENT } else { write });
                shards.reply_after_commit(key, write);
                self.job.iter_mut().for_each(|job| job.on_write(key, shards.values[key]));
            }
            Command::Flush if self.routing.closed.is_empty() => {
                shards.write(member, 0..KEYS, ABSENT);
                for key in self.routing.owners.get(&self.machine.group_id()).into_iter().flat_map(keys_in) {
                    shards.reply_after_commit(key, env.oracle.on_write(key, true));
                }
                self.job.iter_mut().for_each(|job| job.fail("Data was flushed"));
            }
            Command::Set(_) | Command::Delete(_) | Command::Flush => return false,
        }
        true
    }
}
