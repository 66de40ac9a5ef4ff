//! WAIT and WAITAOF: waits that complete when enough replicas have acknowledged a write. `shard/server/replication.rs`
//! parses the commands.

use super::link::Link;
use super::{Action, Primary, WaitFor};
use crate::base::shrinking::Shrink;
use crate::shard::control::{Acknowledged, Durability};

/// The offset that replicas must acknowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// The offset at which the replication stream ends once all journal batches below this number are merged.
    Number(u64),
    Offset(u64),
}

struct Wait {
    who: u64,
    /// The number of replicas that must acknowledge. `None` means all replicas that are still online.
    replicas: Option<usize>,
    place: Durability,
    target: Target,
    /// Whether the wait confirms a client's write. If so, a replica that has reported no offset does not count as 0.
    needs_report: bool,
    deadline_ms: Option<u64>,
}

/// The pending waits, in arrival order.
#[derive(Default)]
pub(super) struct Waits(Vec<Wait>);

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn remove(&mut self, who: u64) {
        self.0.retain(|wait| wait.who != who);
    }

    /// Removes all waits and returns their IDs.
    pub(super) fn clear(&mut self) -> Vec<u64> {
        self.0.drain(..).map(|wait| wait.who).collect()
    }
}

impl Primary {
    pub(super) fn wait(
        &mut self,
        who: u64,
        replicas: Option<usize>,
        place: Durability,
        target: WaitFor,
        deadline_ms: Option<u64>,
        now_ms: u64,
    ) {
        if !self.is_primary() {
            self.actions.push(Action::Answer { who, acknowledged: None });
            return;
        }
        let needs_report = replicas.is_some() && matches!(target, WaitFor::Number(_));
        let target = match target {
            WaitFor::Nothing => Target::Offset(0),
            WaitFor::Number(number) => Target::Number(number),
        };
        self.waits.0.push(Wait { who, replicas, place, target, needs_report, deadline_ms });
        let asked = self.wants_acks;
        self.resolve_waits();
        self.answer_waits();
        self.expire_waits(now_ms);
        if self.waits.0.iter().all(|wait| wait.who != who) {
            self.wants_acks = asked;
        }
    }

    /// Converts each wait's target from a journal batch number into a stream offset, once the batches before it are
    /// merged. Returns whether it converted any.
    pub(super) fn resolve_waits(&mut self) -> bool {
        let mut has_resolved = false;
        let (next, offset) = (self.stream.next_number(), self.stream.offset());
        for wait in &mut self.waits.0 {
            if matches!(wait.target, Target::Number(number) if number <= next) {
                wait.target = Target::Offset(offset);
                has_resolved = true;
            }
        }
        self.wants_acks |= has_resolved;
        has_resolved
    }

    /// Counts the replicas that have the stream up to `offset` with the given durability, and checks the local file.
    fn count_acknowledgements(&self, offset: u64, wait: &Wait) -> Acknowledged {
        // A wait for all replicas only drains the stream, and promises nothing to a client.
        let is_intact = |link: &&Link| wait.replicas.is_none() || !link.has_gap_before(offset);
        let has = |link: &&Link| {
            let reported = if wait.place == Durability::Memory { link.ack } else { link.fsynced };
            link.is_online() && reported.map_or(offset == 0 && !wait.needs_report, |reported| reported >= offset)
        };
        let local = self.durable_offset().is_some_and(|synced| synced >= offset);
        Acknowledged { replicas: self.links.values().filter(has).filter(is_intact).count(), local, file_is_gone: false }
    }

    /// Answers the waits that have enough acknowledgements.
    pub(super) fn answer_waits(&mut self) {
        if self.waits.0.is_empty() {
            return;
        }
        let mut waits = std::mem::take(&mut self.waits.0);
        waits.retain(|wait| {
            let Target::Offset(offset) = wait.target else { return true };
            let acknowledged = self.count_acknowledgements(offset, wait);
            let following = || self.links.values().filter(|link| link.is_online()).count();
            let lacks_own = wait.place == (Durability::Disk { local: true }) && !acknowledged.local;
            if lacks_own || acknowledged.replicas < wait.replicas.unwrap_or_else(following) {
                return true;
            }
            self.actions.push(Action::Answer { who: wait.who, acknowledged: Some(acknowledged) });
            false
        });
        self.waits.0 = waits;
    }

    /// Ends the waits for the local append-only file, which has been turned off.
    pub(crate) fn on_aof_disabled(&mut self) {
        let mut waits = std::mem::take(&mut self.waits.0);
        waits.retain(|wait| {
            let waits_on = wait.place != Durability::Disk { local: true };
            if !waits_on {
                let acknowledged = Some(Acknowledged { file_is_gone: true, ..Acknowledged::default() });
                self.actions.push(Action::Answer { who: wait.who, acknowledged });
            }
            waits_on
        });
        self.waits.0 = waits;
    }

    /// Answers the expired waits with the current counts.
    pub(super) fn expire_waits(&mut self, now_ms: u64) {
        let mut waits = std::mem::take(&mut self.waits.0);
        waits.retain(|wait| {
            if wait.deadline_ms.is_none_or(|deadline_ms| now_ms < deadline_ms) {
                return true;
            }
            let acknowledged = match wait.target {
                Target::Offset(offset) => self.count_acknowledgements(offset, wait),
                Target::Number(_) => Acknowledged::default(),
            };
            self.actions.push(Action::Answer { who: wait.who, acknowledged: Some(acknowledged) });
            false
        });
        waits.shrink_if_sparse();
        self.waits.0 = waits;
    }
}
