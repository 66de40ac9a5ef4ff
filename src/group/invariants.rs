//! Assertions on a member's own decisions, before they take effect. A crash is a fault that the group tolerates, and a
//! wrong acknowledgement or report is not.
//!
//! Each assertion must hold for any record, beacon, state file, setting and time. None may rely on another member's
//! good behaviour, such as epochs that only grow or IDs that are unique.

use super::record::Record;
use super::{Duty, Epoch, Group, Orders, Rule};

impl Group {
    /// Checks the orders that are about to replace the current ones.
    pub(super) fn assert_orders(&self, next: &Orders) {
        if next.duty != self.orders.duty && next.duty != Duty::Idle {
            assert_eq!(self.orders.duty, Duty::Idle, "a duty starts before the last one has ended");
            assert!(!self.is_member() || self.is_epoch_saved(), "a duty starts before its epoch is saved");
        }
        if next.acknowledges {
            assert!(self.is_current_duty(&next.duty) || self.omits(Rule::Fencing), "a fenced member acknowledges");
            let is_covered = self.saved.files_cover.is_none() || self.saved.relies_on_log && next.needs_disk;
            assert!(is_covered, "an acknowledgement would make the state file untrue");
        }
    }

    /// Whether `duty` is this member's part in an epoch that is not over.
    fn is_current_duty(&self, duty: &Duty) -> bool {
        let Some(record) = self.record() else { return false };
        let Some(primary) = record.primary else { return false };
        let current = Epoch { tag: record.generation.tag, number: record.epoch };
        match duty {
            Duty::Follow { epoch, .. } => *epoch == current && primary.member != self.id,
            Duty::Lead(epoch) => *epoch == current && primary.member == self.id,
            Duty::Idle | Duty::Import(_) => false,
        }
    }

    /// Checks that a report in this step's beacon is final.
    pub(super) fn assert_report(&self) {
        if self.beacon.reports {
            assert!(!self.orders.acknowledges && !self.holdings.grants, "a member reports and supports a primary");
            assert!(self.now_ms >= self.promised_until_ms, "a member reports during a lease that it has granted");
            assert!(self.is_epoch_saved(), "a member reports before the seal is saved");
        }
    }
}

/// Checks the record that this member proposes as the successor of `known`.
pub(super) fn assert_proposal(known: &Record, next: &Record) {
    let appoints = next.primary.is_some() && next.primary != known.primary;
    assert!(!appoints || next.epoch > known.epoch, "an epoch gets a second primary");
    if next.revision == known.revision {
        let is_same = known.voters().map(|member| member.id).eq(next.voters().map(|member| member.id));
        assert!(is_same, "the voters change without a new revision");
    } else {
        assert!(known.voters().count().abs_diff(next.voters().count()) <= 1, "several voters change at once");
        assert!(known.has_same_primary(next), "the voters and the primary change at once");
    }
}
