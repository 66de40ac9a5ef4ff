//! An operator's requests. One runs at a time. An error is the text of the reply: `TRYAGAIN` and `CLUSTERDOWN` mean
//! that nothing has changed, and that the request may succeed later.

use tracing::warn;

use super::directory::Entry;
use super::message::Body;
use super::transfer::undecided;
use super::{Chore, CopyProgress, GroupCluster, MAX_GROUPS, Operation};
use crate::group::wire::Text;
use crate::group::{Assignment, Group, GroupId, Transfer, TransferStage, random_id};
use crate::slots::Ranges;

/// How long a request may take.
pub const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// The most slot ranges that a transfer may have, or leave a group with. Every beacon carries them.
pub const MAX_RANGES: usize = 1024;
/// The interval at which a joining group repeats its application.
const APPLY_INTERVAL_MS: u64 = 200;

/// The reply after which the tools repeat a request.
pub(crate) const UNCONFIRMED: &str = "ERR The change was not confirmed. It may still take effect; see INFO cluster.";
/// The failure after which the tools do not repeat a transfer.
pub(crate) const CANCELLED: &str = "An operator has cancelled the transfer";
pub(super) const BUSY: &str = "TRYAGAIN Another change of the slots is in progress.";
const NO_PRIMARY: &str = "CLUSTERDOWN This group has no serving primary. GROUP STATUS says why.";

#[derive(Default)]
pub(super) struct Requests {
    pending: Option<Pending>,
    outcome: Option<Result<(), String>>,
    /// The replica that has asked this primary to hand over.
    heir: Option<String>,
}

struct Pending {
    wait: Wait,
    /// The epoch and the assignment's serial number when the request arrived.
    epoch: u64,
    serial: u64,
    deadline_ms: u64,
}

#[derive(Clone)]
enum Wait {
    Record,
    /// For the copy of a new transfer to begin.
    Copy,
    /// The three steps of a join: the contact's verdict, the check for keys, and the other groups' summaries.
    Verdict {
        contact: String,
        keeps_keys: bool,
        repeat_ms: u64,
    },
    Inspection {
        contact: String,
        keeps_keys: bool,
        cluster: u64,
    },
    Summaries {
        contact: String,
        cluster: u64,
    },
}

impl GroupCluster {
    /// Starts a request, whose result [`GroupCluster::take_outcome`] returns. Steps of both machines must follow.
    pub(crate) fn request(&mut self, group: &mut Group, operation: Operation, now_ms: u64) -> Result<(), String> {
        self.step(group, now_ms);
        let outline = group.outline().filter(|outline| outline.is_serving).ok_or(NO_PRIMARY)?;
        if self.requests.pending.is_some() || self.requests.outcome.is_some() || outline.is_changing {
            return Err(BUSY.into());
        }
        let (own, primary) = (self.assignment(), outline.primary.unwrap_or_default());
        let (next, wait) = match operation {
            Operation::FailOver => return self.ask_for_hand_over(&primary),
            _ if !self.leads() => return Err(format!("TRYAGAIN This member is not the primary. Ask {primary}.")),
            _ if self.directory.is_forgotten(self.group_id()) => return Err(format!("ERR {}", self.problem())),
            Operation::Create => (Some(self.create(&own)?), Wait::Record),
            Operation::Replace => (Some(self.replacement(&own)?), Wait::Record),
            Operation::Join { contact, keeps_keys } => {
                self.check_members()?;
                (None, Wait::Verdict { contact, keeps_keys, repeat_ms: 0 })
            }
            _ if !self.is_in_cluster() => return Err("ERR This group is not in a cluster.".into()),
            Operation::Forget { name, also_lost, is_forced } => {
                (Some(self.forget(&own, &name, &also_lost, is_forced)?), Wait::Record)
            }
            _ if own.is_unverified => return Err(format!("CLUSTERDOWN {}", self.problem())),
            Operation::Cancel => (Some(self.cancel(&own)?), Wait::Record),
            _ if own.transfer.is_some() => return Err(BUSY.into()),
            Operation::Leave => (Some(self.leave(&own)?), Wait::Record),
            Operation::Move { target, slots, keeps_keys } => {
                (Some(self.offer(&own, &target, slots, keeps_keys)?), Wait::Copy)
            }
        };
        next.into_iter().for_each(|next| group.request_assignment(next));
        let deadline_ms = now_ms + REQUEST_TIMEOUT_MS;
        self.requests.pending = Some(Pending { wait, epoch: self.epoch(), serial: own.serial, deadline_ms });
        Ok(())
    }

    pub(crate) fn take_outcome(&mut self) -> Option<Result<(), String>> {
        self.requests.outcome.take()
    }

    /// Checks that all members can follow the group into a cluster.
    pub(super) fn check_members(&self) -> Result<(), String> {
        let mut members = self.outline.iter().filter(|it| it.assignment.is_none()).flat_map(|it| &it.members);
        match members.find(|member| !member.is_up || member.profile.is_none()) {
            Some(member) if member.is_up => {
                Err(format!("ERR Restart {} with 'cluster-enabled yes' first.", member.address))
            }
            Some(member) => Err(format!("TRYAGAIN All members must be up, and {} is not.", member.address)),
            None => Ok(()),
        }
    }

    fn create(&mut self, own: &Assignment) -> Result<Assignment, String> {
        if self.is_in_cluster() && self.may_be_alone(own) {
            // The version stays, so any group that has taken slots since this record keeps them.
            return Ok(Assignment { is_unverified: false, ..own.clone() });
        } else if self.is_in_cluster() {
            return Err("ERR This group is already in a cluster.".into());
        }
        self.check_members()?;
        let (cluster, version) = (random_id(&mut self.rng), own.version + 1);
        Ok(Assignment { cluster, slots: Ranges::all(), version, ..Assignment::default() })
    }

    fn leave(&self, own: &Assignment) -> Result<Assignment, String> {
        let next = self.claim(own, &Ranges::default());
        match next.slots.len() {
            0 => Ok(Assignment { has_left: true, ..next }),
            count => Err(format!("ERR This group still has {count} slots. Move them away first.")),
        }
    }

    fn cancel(&mut self, own: &Assignment) -> Result<Assignment, String> {
        let transfer = undecided(own).ok_or("ERR No migrations ongoing")?;
        if matches!(transfer.stage, TransferStage::Prepared | TransferStage::Given) {
            return Err("ERR The transfer can no longer be cancelled here.".into());
        }
        Ok(self.abort(own, transfer, CANCELLED))
    }

    /// Finds another group by its name, or by its ID in hexadecimal.
    pub(super) fn find_group(&self, name: &str) -> Result<&Entry, String> {
        let mut found = self.others().filter(|it| it.is_called(name));
        match (found.next(), found.next()) {
            (Some(entry), None) => Ok(entry),
            (Some(_), Some(_)) => Err(format!("ERR Two groups are named '{name}'. Use the ID from INFO cluster.")),
            (None, _) => Err(format!("ERR The cluster has no other group named '{name}'.")),
        }
    }

    fn offer(&self, own: &Assignment, target: &str, slots: Ranges, keeps_keys: bool) -> Result<Assignment, String> {
        let peer = self.find_group(target)?;
        let theirs = &peer.summary.assignment;
        let is_scattered = |before: &Ranges, after: &Ranges| after.pairs().len() > before.pairs().len().max(MAX_RANGES);
        if let Some(slot) = slots.without(&own.slots.without(&self.outbid(own))).iter().next() {
            return Err(format!("ERR Slot {slot} does not belong to this group."));
        } else if slots.pairs().len() > MAX_RANGES
            || is_scattered(&own.slots, &own.slots.without(&slots))
            || is_scattered(&theirs.slots, &theirs.slots.union(&slots))
        {
            return Err(format!("ERR A group or a transfer may have at most {MAX_RANGES} ranges of slots."));
        } else if peer.is_down || theirs.is_unverified {
            return Err(format!("CLUSTERDOWN Group '{}' does not serve.", peer.summary.name));
        } else if theirs.transfer.is_some() {
            return Err(BUSY.into());
        }
        let (peer, serial, peer_serial, epoch) =
            (peer.summary.group(), own.serial + 1, theirs.serial + 1, self.epoch());
        let transfer =
            Transfer { stage: TransferStage::Exporting, slots, peer, serial, peer_serial, epoch, keeps_keys };
        Ok(Assignment { transfer: Some(transfer), failure: Text::default(), ..own.clone() })
    }

    fn ask_for_hand_over(&mut self, primary: &str) -> Result<(), String> {
        if self.leads() {
            return Err("ERR You should send CLUSTER FAILOVER to a replica".into());
        }
        self.send(primary, Body::HandOver { epoch: self.epoch() });
        self.requests.outcome = Some(Ok(()));
        Ok(())
    }

    pub(super) fn on_hand_over_request(&mut self, from: String, epoch: u64) {
        self.requests.heir = (epoch == self.epoch()).then_some(from);
    }

    /// Passes a replica's request on to the group. Returns whether there was one.
    pub(super) fn step_hand_over(&mut self, group: &mut Group) -> bool {
        let Some(heir) = self.requests.heir.take() else { return false };
        if let Err(reason) = group.fail_over(Some(&heir), None) {
            warn!("Cluster: {heir} has asked for a failover, which is refused: {reason}");
        }
        true
    }

    pub(super) fn on_application(&mut self, from: &str, group: GroupId, name: &str, contact: String) {
        let others = || self.others().map(|entry| &entry.summary).filter(|summary| summary.group() != group);
        let refusal = if group == self.group_id() {
            Some("it is a member of this group".into())
        } else if !self.is_in_cluster() {
            Some("its group is not in a cluster".into())
        } else if self.directory.is_forgotten(group) {
            Some("its cluster has given this group up".into())
        } else if name == self.settings.name || others().any(|summary| summary.name == name) {
            Some(format!("its cluster already has a group named '{name}'"))
        } else {
            (others().count() + 1 >= MAX_GROUPS).then(|| format!("a cluster has at most {MAX_GROUPS} groups"))
        };
        self.send(from, Body::Verdict { contact, refusal: refusal.as_deref().map(Text::new) });
    }

    pub(super) fn on_verdict(&mut self, cluster: u64, asked: &str, refusal: Option<Text>) {
        let Some(Wait::Verdict { contact, keeps_keys, .. }) = self.wait() else { return };
        match refusal {
            // An application is repeated, so an earlier request may still get verdicts.
            _ if asked != contact => {}
            Some(refusal) => self.on_unreachable(&contact, refusal.as_str()),
            None if !self.is_in_cluster() => self.wait_for(Wait::Inspection { contact, keeps_keys, cluster }),
            None if cluster == self.cluster_id() => self.wait_for(Wait::Summaries { contact, cluster }),
            None => self.on_unreachable(&contact, "this group is in another cluster"),
        }
    }

    /// Reports that no link to `address` can be made. `reason` is a clause. A call of `step` must follow.
    pub(crate) fn on_unreachable(&mut self, address: &str, reason: &str) {
        if matches!(self.wait(), Some(Wait::Verdict { contact, .. }) if contact == address) {
            self.finish(Err(format!("ERR This group cannot join {address}: {}.", reason.trim_end_matches('.'))));
        }
    }

    fn wait(&self) -> Option<Wait> {
        self.requests.pending.as_ref().map(|pending| pending.wait.clone())
    }

    fn wait_for(&mut self, wait: Wait) {
        if let Some(pending) = &mut self.requests.pending {
            pending.wait = wait;
        }
    }

    fn finish(&mut self, outcome: Result<(), String>) {
        if let Some(Pending { wait: Wait::Inspection { .. }, .. }) = self.requests.pending.take() {
            self.round.thaw();
        }
        self.requests.outcome = Some(outcome);
    }

    /// Advances the pending request. Returns an assignment to request only if `may_change` is true.
    pub(super) fn step_requests(&mut self, may_change: bool) -> Option<Assignment> {
        let Pending { epoch, serial, deadline_ms, .. } = *self.requests.pending.as_ref()?;
        let own = self.assignment();
        let is_late = self.now_ms >= deadline_ms;
        match self.wait()? {
            Wait::Verdict { contact, .. } if is_late || contact == self.address => {
                self.on_unreachable(&contact, "no other group answers there; it must be able to log in here too");
            }
            _ if is_late || epoch != self.epoch() || !self.is_appointed() => {
                self.finish(Err(UNCONFIRMED.into()));
            }
            Wait::Record if own.serial > serial => self.finish(Ok(())),
            Wait::Copy if own.serial > serial + 1 => {
                self.finish(self.copy_outcome().map_err(|why| format!("ERR {why}.")))
            }
            Wait::Copy if !matches!(self.round.copy, CopyProgress::NotStarted | CopyProgress::Failed(_)) => {
                self.finish(Ok(()))
            }
            Wait::Verdict { contact, keeps_keys, repeat_ms } if self.now_ms >= repeat_ms => {
                let (group, name) = (self.group_id(), self.settings.name.clone());
                self.send(&contact, Body::Apply { group, name, contact: contact.clone() });
                self.wait_for(Wait::Verdict { contact, keeps_keys, repeat_ms: self.now_ms + APPLY_INTERVAL_MS });
            }
            Wait::Inspection { contact, keeps_keys, cluster } if may_change => {
                if self.freeze_for(&Ranges::all(), Chore::Inspect(Ranges::all()))?.is_empty() || keeps_keys {
                    self.wait_for(Wait::Summaries { contact, cluster });
                    let forgotten = if own.cluster == cluster { own.forgotten.clone() } else { Vec::new() };
                    return Some(Assignment {
                        cluster,
                        forgotten,
                        is_unverified: own.is_unverified,
                        ..Assignment::default()
                    });
                }
                self.finish(Err("ERR This group has keys. Only the first group of a cluster may have any.".into()));
            }
            Wait::Summaries { contact, cluster } if self.is_in_cluster() && own.cluster == cluster => {
                self.begin_exchange(&contact);
                if self.others().next().is_some() {
                    self.finish(Ok(()));
                }
            }
            Wait::Record | Wait::Copy | Wait::Verdict { .. } | Wait::Inspection { .. } | Wait::Summaries { .. } => {}
        }
        None
    }
}
