//! A group outside any cluster takes the place that a cluster still keeps for it.
//!
//! When all members of a group lose their files, they form a new group, and the cluster's heartbeats keep arriving at their
//! addresses. The new group reads that cluster's directory. It can then continue from its *predecessor's* last summary as
//! from a forced recovery (`recovery.rs`). So can a group that was recovered from a record without a cluster.
//!
//! Invariants
//! - The predecessor is forgotten in the same record, and all its addresses are those of members that are up.
//! - The slots keep their version, so the replacement takes none from another group.

use super::directory::Directory;
use super::message::{Body, Message, Summary};
use super::recovery::add_forgotten;
use super::{Chore, GroupCluster, SILENCE_MS, Wanted};
use crate::group::Assignment;

/// The cluster whose heartbeats reach a group that is in none.
#[derive(Default)]
pub(super) struct Caller {
    pub directory: Directory,
    /// The digest in the last heartbeat, and until when that counts.
    digest: u64,
    until_ms: u64,
}

impl GroupCluster {
    pub(super) fn on_message_from_outside(&mut self, Message { cluster, from, body }: Message) {
        if self.caller.directory.cluster() != cluster {
            self.caller = Caller { directory: Directory::new(cluster, self.now_ms), ..Caller::default() };
        }
        let directory = &mut self.caller.directory;
        directory.set_time(self.now_ms);
        if let Body::Summary { summary } = body {
            directory.learn(summary);
        } else if let Body::Heartbeat { group, digest, offsets: Some(offsets), inventory } = body {
            directory.on_heartbeat(group, &from, digest, offsets, inventory);
            (self.caller.digest, self.caller.until_ms) = (digest, self.now_ms + SILENCE_MS);
            if digest != directory.digest() {
                let body = Body::Have { stamps: directory.summaries().map(|it| it.stamp).collect(), is_reply: true };
                self.outbox.push((from, Message { cluster, from: self.address.clone(), body }));
            }
        }
    }

    /// Returns the group that a cluster expects at this member's address, under this group's name.
    pub(super) fn predecessor(&self) -> Option<&Summary> {
        let generation = self.outline.as_ref().filter(|_| self.now_ms < self.caller.until_ms)?.generation;
        self.caller.directory.active().map(|entry| &*entry.summary).find(|it| {
            it.stamp.generation != generation
                && it.name == self.settings.name
                && it.addresses().any(|at| *at == self.address)
        })
    }

    /// Returns the assignment that takes the predecessor's place. The error is the reply.
    pub(super) fn replacement(&self, own: &Assignment) -> Result<Assignment, String> {
        if own.cluster != 0 {
            return Err("ERR This group is or was in a cluster.".into());
        }
        self.check_members()?;
        let old = self.predecessor().filter(|_| self.caller.digest == self.caller.directory.digest());
        let old = old.ok_or("TRYAGAIN No cluster is known to miss a group with this name and address.")?;
        let Assignment { cluster, slots, version, mut forgotten, .. } = Assignment::clone(&old.assignment);
        if old.group() == self.group_id() {
            // With version 0, the verification deletes the old keys of other groups' slots.
            return Ok(Assignment { cluster, forgotten, is_unverified: true, ..own.clone() });
        }
        let members = || self.outline.iter().flat_map(|outline| &outline.members).filter(|member| member.is_up);
        if let Some(address) = old.addresses().find(|address| members().all(|member| member.address != **address)) {
            return Err(format!(
                "TRYAGAIN {address} belonged to the lost group, and is not a working member of this one."
            ));
        }
        add_forgotten(&mut forgotten, old.group());
        Ok(Assignment { cluster, slots, version, forgotten, is_unverified: true, ..Assignment::default() })
    }

    /// Returns `Some` once a replacement has the cluster's users, scripts and libraries, or if this group is none.
    pub(super) fn inherit_as_replacement(&mut self) -> Option<()> {
        // Every other unverified group has been recovered by force.
        let is_replacement = |it: &Summary| it.assignment.is_unverified && it.stamp.generation.recoveries == 0;
        let own = self.own_summary(&self.address, 0)?;
        let others =
            self.others().map(|entry| &*entry.summary).filter(|it| is_replacement(&own) && !is_replacement(it));
        let Some(source) = others.min_by_key(|it| it.assignment.slots.is_empty()) else { return Some(()) };
        self.inherit(source.group(), &[Wanted::AllUsers, Wanted::Scripts, Wanted::Libraries])?.ok()?;
        self.result_of(Chore::Commit).map(drop)
    }
}
