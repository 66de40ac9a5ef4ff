//! A model of `control/cluster/migration/groups.rs`: a snapshot of the slots, their later writes, and an end mark.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::cluster::Env;
use super::network::Payload;
use super::shards::Shards;
use super::{Place, place_at, slot_of};
use crate::cluster::groups::{CopyOrder, CopyProgress};
use crate::group::simulator::Member;
use crate::group::{GroupId, Transfer, TransferStage};

enum Packet {
    Write(usize, u32),
    End,
}

/// A connection. It is closed once either side has dropped it.
type Link = Rc<RefCell<VecDeque<Packet>>>;

/// A source's greeting.
pub(super) struct Call {
    from: Place,
    name: (GroupId, u64),
    link: Link,
}

pub(super) struct Job {
    pub transfer: Transfer,
    pub progress: CopyProgress,
    /// The source and the target.
    path: (Place, Place),
    link: Link,
}

impl Job {
    pub(super) fn begin(env: &mut Env, from: Place, group: GroupId, order: CopyOrder, shards: &Shards) -> Job {
        let (to, link) = (place_at(&order.peer_address).expect("a node"), Link::default());
        env.send(from, to, Payload::Call(Call { from, name: (group, order.transfer.serial), link: link.clone() }));
        let mut job = Job { transfer: order.transfer, progress: CopyProgress::Running, path: (from, to), link };
        shards.used_keys().for_each(|key| job.on_write(key, shards.values[key]));
        job
    }

    pub(super) fn accept(to: Place, call: Call, CopyOrder { transfer, may_start, .. }: CopyOrder) -> Option<Job> {
        (may_start && transfer.stage == TransferStage::Importing && call.name == (transfer.peer, transfer.peer_serial))
            .then_some(Job { transfer, progress: CopyProgress::Running, path: (call.from, to), link: call.link })
    }

    fn is_running(&self) -> bool {
        matches!(self.progress, CopyProgress::Running | CopyProgress::CaughtUp)
    }

    pub(super) fn on_write(&mut self, key: usize, value: u32) {
        if self.is_running() && self.transfer.slots.contains(slot_of(key)) {
            self.link.borrow_mut().push_back(Packet::Write(key, value));
        }
    }

    pub(super) fn fail(&mut self, reason: &str) {
        (self.progress, self.link) = (CopyProgress::Failed(reason.into()), Link::default());
    }

    pub(super) fn advance(&mut self, env: &mut Env, order: &CopyOrder, shards: &mut Shards, member: &mut Member<'_>) {
        if !self.is_running() || env.dice.percent(50) {
            return;
        }
        let is_cut = env.network.cuts.contains(&self.path);
        if env.dice.percent(if is_cut { 1 } else { 30 }) && (is_cut || Rc::strong_count(&self.link) == 1) {
            return self.fail("The link is lost");
        }
        let mut link = self.link.borrow_mut();
        if self.transfer.stage == TransferStage::Exporting {
            self.progress = match link.len() {
                _ if order.may_finish && self.progress == CopyProgress::CaughtUp => CopyProgress::Complete,
                0..2 => CopyProgress::CaughtUp,
                _ => CopyProgress::Running,
            };
            link.extend((self.progress == CopyProgress::Complete).then_some(Packet::End));
        } else if !is_cut && member.may_write() {
            match link.pop_front() {
                Some(Packet::Write(key, value)) => shards.write(member, [key], value),
                Some(Packet::End) => self.progress = CopyProgress::Complete,
                None => {}
            }
        }
    }
}
