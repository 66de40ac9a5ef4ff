//! A primary's steps in a move of slots. Each function returns the assignment to request, once one is due.
//!
//! ```text
//! source                                          target
//! Exporting                                  ->   Importing
//! copies the keys and the writes to them     ->   runs them, with the slots hidden
//! closes the slots, commits, sends the rest  ->   commits
//! Given, the only decision                   <-   Prepared
//!                                            ->   claims the slots under a higher version
//! Purging, and then no transfer              <-
//! ```
//!
//! Invariants
//! - A group reaches `Prepared` or `Given` only in the epoch in which it began the transfer.
//! - After requesting either, a primary keeps the slots closed until the record changes.
//! - From then on a group acts only on the other's committed assignment, never on a timeout.

use std::sync::Arc;

use tracing::{info, warn};

use super::{Chore, CopyOrder, CopyProgress, GroupCluster, SILENCE_MS, Wanted};
use crate::group::wire::Text;
use crate::group::{Assignment, Generation, Group, Transfer, TransferStage};
use crate::slots::Ranges;

/// How long a source waits for its target to record the import.
pub(super) const ACCEPT_TIMEOUT_MS: u64 = 2 * SILENCE_MS;
/// The longest reason for a failure. Every beacon carries it.
const MAX_FAILURE_CHARS: usize = 200;

/// What a primary has done on top of one assignment.
#[derive(Default)]
pub(super) struct Round {
    /// The generation, the epoch and the assignment's serial number. `None` unless this member is appointed.
    basis: Option<(Generation, u64, u64)>,
    pub began_ms: u64,
    /// The latest chore with its ticket, and its result once it is done.
    chore: Option<(u64, Chore)>,
    chore_result: Option<Ranges>,
    pub freeze: Option<Freeze>,
    pub copy: CopyProgress,
}

/// Slots on which the primary has stopped commands, although its record does not say so yet.
pub(super) struct Freeze {
    pub slots: Ranges,
    /// False while new commands only wait, so that those in flight can finish without an error.
    pub is_closed: bool,
    since_ms: u64,
}

impl Round {
    pub(super) fn thaw(&mut self) {
        (self.freeze, self.chore, self.chore_result) = (None, None, None);
    }
}

/// What the other group's assignment says about a transfer.
enum Counterpart {
    /// No assignment is known that is late enough.
    Unknown,
    At(TransferStage),
    /// The group takes no further part. The text is its reason.
    Over(String),
}

impl GroupCluster {
    /// Returns the chore that is due, with its ticket.
    pub(crate) fn chore(&self) -> Option<&(u64, Chore)> {
        self.round.chore.as_ref().filter(|_| self.round.chore_result.is_none())
    }

    /// Reports that a chore is done. `used` is the result of [`Chore::Inspect`]. A call of `step` must follow.
    pub(crate) fn on_chore_done(&mut self, ticket: u64, used: Ranges) {
        if self.chore().is_some_and(|(due, _)| *due == ticket) {
            self.round.chore_result = Some(used);
        }
    }

    /// Returns the transfer for which a copy may exist. The driver ends any other copy.
    pub(crate) fn copy_order(&self) -> Option<CopyOrder> {
        let transfer = self.outline.as_ref()?.assignment.as_ref()?.transfer.as_ref()?;
        let is_current = self.is_appointed() && transfer.epoch == self.epoch();
        let peer = &self.directory.get(transfer.peer).filter(|_| is_current)?.summary;
        let is_due = match transfer.stage {
            TransferStage::Exporting => matches!(self.counterpart(transfer), Counterpart::At(TransferStage::Importing)),
            TransferStage::Importing => true,
            TransferStage::Prepared | TransferStage::Given => false,
            TransferStage::Purging => return None,
        };
        Some(CopyOrder {
            transfer: transfer.clone(),
            peer_name: peer.name.clone(),
            peer_address: peer.primary.clone(),
            may_start: is_due && self.leads() && self.round.copy == CopyProgress::NotStarted,
            may_finish: matches!(self.round.chore, Some((_, Chore::Commit))) && self.round.chore_result.is_some(),
        })
    }

    /// Reports the state of the copy for the transfer with this serial number. Returns whether it is new, in which case
    /// a call of `step` must follow.
    pub(crate) fn on_copy_progress(&mut self, serial: u64, progress: CopyProgress) -> bool {
        let is_current = self.round.basis.is_some_and(|(.., current)| current == serial);
        let is_new = is_current && self.round.copy != progress && !matches!(self.round.copy, CopyProgress::Failed(_));
        if is_new {
            self.round.copy = progress;
        }
        is_new
    }

    /// Returns how the transfer ended for which [`GroupCluster::copy_order`] has stopped asking.
    pub(crate) fn copy_outcome(&self) -> Result<(), String> {
        match self.assignment().failure.as_str() {
            _ if !self.is_appointed() => Err("This member is no longer the primary".into()),
            "" => Ok(()),
            failure => Err(failure.into()),
        }
    }

    pub(super) fn renew_round(&mut self) {
        let outline = self.outline.as_ref().filter(|_| self.is_appointed());
        let basis = outline.map(|outline| (outline.generation, outline.epoch, self.assignment().serial));
        if basis != self.round.basis {
            self.round = Round { basis, began_ms: self.now_ms, ..Round::default() };
            self.sharing.renew();
        }
    }

    /// Logs and counts the end of a transfer, if `before` has one that the current assignment has decided.
    pub(super) fn note_outcome(&mut self, before: &Assignment) {
        let now = self.assignment();
        let Some(ended) = undecided(before).filter(|old| undecided(&now).is_none_or(|new| new.serial != old.serial))
        else {
            return;
        };
        if before.slots == now.slots {
            self.stats.failed += 1;
            warn!("Cluster: the transfer of slots{} has failed. {}", ended.slots, now.failure.as_str());
        } else {
            self.stats.completed += 1;
            info!("Cluster: slots{} have moved. This group has {} slots.", ended.slots, now.slots.len());
        }
    }

    /// Starts `chore` unless it is the latest one. Returns its result once it is done.
    pub(super) fn result_of(&mut self, chore: Chore) -> Option<Ranges> {
        if self.round.chore.as_ref().is_none_or(|(_, latest)| *latest != chore) {
            self.tickets += 1;
            (self.round.chore, self.round.chore_result) = (Some((self.tickets, chore)), None);
        }
        self.round.chore_result.clone()
    }

    /// Stops all commands on `slots`, and then does `chore`. Returns its result once it is done.
    pub(super) fn freeze_for(&mut self, slots: &Ranges, chore: Chore) -> Option<Ranges> {
        // No command is in flight for slots that this group does not have.
        let is_closed = slots.intersection(&self.assignment().slots).is_empty();
        let new = || Freeze { slots: slots.clone(), is_closed, since_ms: self.now_ms };
        if !self.round.freeze.get_or_insert_with(new).is_closed {
            self.result_of(Chore::Drain)?;
            self.round.freeze.as_mut()?.is_closed = true;
        }
        self.result_of(chore)
    }

    /// Returns the other group's assignment, unless it is from before the transfer.
    fn peer_assignment(&self, transfer: &Transfer) -> Option<&Arc<Assignment>> {
        Some(&self.directory.get(transfer.peer)?.summary.assignment).filter(|it| it.serial >= transfer.peer_serial)
    }

    fn counterpart(&self, transfer: &Transfer) -> Counterpart {
        if self.directory.is_forgotten(transfer.peer) {
            return Counterpart::Over("The other group has been forgotten".into());
        }
        let Some(theirs) = self.peer_assignment(transfer) else { return Counterpart::Unknown };
        let identity = (self.group_id(), transfer.peer_serial, transfer.serial);
        let stage = undecided(theirs).filter(|it| (it.peer, it.serial, it.peer_serial) == identity).map(|it| it.stage);
        // Two offers that have crossed name each other's serial numbers too.
        match stage.filter(|stage| *stage != transfer.stage) {
            Some(stage) if stage == TransferStage::Given || !theirs.is_unverified => Counterpart::At(stage),
            _ if theirs.is_unverified => Counterpart::Over("The other group has been recovered by force".into()),
            _ if theirs.failure.as_str().is_empty() => Counterpart::Over("The other group was busy".into()),
            _ => Counterpart::Over(theirs.failure.as_str().into()),
        }
    }

    /// Begins the import that another group has offered on top of this group's assignment.
    pub(super) fn accept_offer(&mut self, own: &Assignment) -> Option<Assignment> {
        let wanted = (TransferStage::Exporting, self.group_id(), own.serial + 1);
        let Some((peer, offer)) = self.others().find_map(|entry| {
            let offer = entry.summary.assignment.transfer.as_ref()?;
            ((offer.stage, offer.peer, offer.peer_serial) == wanted).then(|| (entry.summary.group(), offer.clone()))
        }) else {
            self.round.thaw();
            self.sharing.forget_offer();
            return None;
        };
        let used =
            if offer.keeps_keys { Ranges::default() } else { self.result_of(Chore::Inspect(offer.slots.clone()))? };
        if let Some(slot) = used.union(&own.slots).intersection(&offer.slots).iter().next() {
            let name = &self.settings.name;
            let reason = format!(
                "Group '{name}' already has keys in slot {slot}. They may be the only copy: keep the file of a SAVE before \
                 you use TRIMSLOTS"
            );
            return Some(Assignment { failure: Text::new(&reason), ..own.clone() });
        }
        let wanted: &[Wanted] =
            if offer.keeps_keys { &[Wanted::Scripts] } else { &[Wanted::AllUsers, Wanted::Scripts] };
        if !own.slots.is_empty() {
            self.try_to_inherit_scripts(peer)?;
        } else if let Err(reason) = self.inherit(peer, wanted)? {
            let reason = format!("Group '{}' cannot take the users or scripts: {reason}", self.settings.name);
            return Some(Assignment { failure: failure_text(&reason), ..own.clone() });
        }
        let (serial, peer_serial, epoch) = (offer.peer_serial, offer.serial, self.epoch());
        let transfer = Transfer { stage: TransferStage::Importing, peer, serial, peer_serial, epoch, ..offer };
        Some(Assignment { transfer: Some(transfer), failure: Text::default(), ..own.clone() })
    }

    pub(super) fn advance_transfer(
        &mut self,
        group: &Group,
        own: &Assignment,
        transfer: &Transfer,
    ) -> Option<Assignment> {
        use TransferStage::{Exporting, Given, Importing, Prepared, Purging};
        if let Some(reason) = self.reason_to_abort(group, transfer) {
            return Some(self.abort(own, transfer, &reason));
        }
        let at = |stage| Assignment { transfer: Some(Transfer { stage, ..transfer.clone() }), ..own.clone() };
        match (transfer.stage, &self.round.copy, self.counterpart(transfer)) {
            (Exporting, CopyProgress::Complete, Counterpart::At(Prepared)) => Some(at(Given)),
            (Exporting, CopyProgress::CaughtUp, _) => self.freeze_for(&transfer.slots, Chore::Commit).and(None),
            (Exporting, CopyProgress::Running, _) => {
                self.round.thaw();
                None
            }
            (Importing, CopyProgress::Complete, _) => {
                self.freeze_for(&transfer.slots, Chore::Commit).map(|_| at(Prepared))
            }
            (Prepared, _, Counterpart::At(Given)) => Some(self.claim(own, &transfer.slots)),
            (Exporting | Importing | Prepared, ..) => None,
            (Given, ..) => self.release(own, transfer),
            (Purging, ..) => {
                self.result_of(Chore::Purge(transfer.slots.without(&own.slots)))?;
                Some(Assignment { transfer: None, ..own.clone() })
            }
        }
    }

    fn reason_to_abort(&self, group: &Group, transfer: &Transfer) -> Option<String> {
        let Round { began_ms, freeze, copy, .. } = &self.round;
        let is_overdue = |freeze: &Freeze| self.now_ms >= freeze.since_ms + self.settings.pause_timeout_ms;
        let reason = match (transfer.stage, self.counterpart(transfer), copy) {
            (TransferStage::Given | TransferStage::Purging, ..) => return None,
            (_, Counterpart::Over(reason), _) => return Some(reason),
            (TransferStage::Prepared, ..) => return None,
            _ if transfer.epoch != self.epoch() && !group.omits_epoch_condition() => "The primary has changed",
            (.., CopyProgress::Failed(reason)) => reason,
            _ if self.directory.get(transfer.peer).is_none_or(|peer| peer.is_down) => "The other group is down",
            (_, Counterpart::Unknown, _) if self.now_ms >= began_ms + ACCEPT_TIMEOUT_MS => "The target does not answer",
            _ if freeze.as_ref().is_some_and(is_overdue) => "The last writes were not committed in time",
            _ => return None,
        };
        Some(format!("Group '{}': {reason}", self.settings.name))
    }

    /// Returns the assignment that calls the transfer off. This primary must not have requested another.
    pub(super) fn abort(&mut self, own: &Assignment, transfer: &Transfer, reason: &str) -> Assignment {
        self.round.thaw();
        self.round.copy = CopyProgress::Failed(reason.into());
        let has_copies = transfer.stage != TransferStage::Exporting && !transfer.keeps_keys;
        let failure = failure_text(reason);
        let transfer = has_copies.then(|| Transfer { stage: TransferStage::Purging, ..transfer.clone() });
        Assignment { transfer, failure, ..own.clone() }
    }

    /// Drops the claim to the given slots once another group has them. If the target is forgotten, or has been
    /// recovered without them, the source keeps them.
    fn release(&self, own: &Assignment, transfer: &Transfer) -> Option<Assignment> {
        let taken = self.outbid(own).intersection(&transfer.slots);
        let is_abandoned = self.directory.is_forgotten(transfer.peer)
            || self.peer_assignment(transfer).is_some_and(|theirs| theirs.is_unverified);
        let failure = match taken == transfer.slots {
            true => Text::default(),
            false if is_abandoned && self.all_agree() => Text::new("The target has lost the slots"),
            false => return None,
        };
        let slots = own.slots.without(&taken);
        let transfer = Transfer { stage: TransferStage::Purging, slots: taken, ..transfer.clone() };
        Some(Assignment { slots, transfer: Some(transfer), failure, ..own.clone() })
    }

    /// Returns the assignment without a transfer that adds `slots`, under a version above all known ones.
    pub(super) fn claim(&self, own: &Assignment, slots: &Ranges) -> Assignment {
        let version = self.directory.summaries().map(|it| it.assignment.version).fold(own.version, u64::max) + 1;
        Assignment { slots: own.slots.without(&self.outbid(own)).union(slots), version, transfer: None, ..own.clone() }
    }

    /// Returns the slots that other groups claim under a higher version than `own`.
    pub(super) fn outbid(&self, own: &Assignment) -> Ranges {
        let others = self.others().map(|entry| &entry.summary);
        let higher = others.filter(|it| (it.assignment.version, it.group()) > (own.version, self.group_id()));
        own.slots.without(&higher.fold(own.slots.clone(), |kept, it| kept.without(&it.assignment.slots)))
    }
}

fn failure_text(reason: &str) -> Text {
    Text::new(&reason.chars().take(MAX_FAILURE_CHARS).collect::<String>())
}

/// Returns the transfer of `assignment`, unless only the deletion of keys is left.
pub(super) fn undecided(assignment: &Assignment) -> Option<&Transfer> {
    assignment.transfer.as_ref().filter(|transfer| transfer.stage != TransferStage::Purging)
}
