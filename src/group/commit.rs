//! The commit rule of the data plane: a write is committed when the primary and a majority of the voters have it.
//!
//! Knows only offsets and member IDs, and allocates nothing per write.

use super::record::MemberId;

/// The acknowledgements that the primary has received in its epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commits {
    /// The offset at which the epoch began.
    start: u64,
    acknowledged: Vec<(MemberId, u64)>,
    committed: Option<u64>,
}

impl Commits {
    /// Starts an epoch whose marker follows offset `start`.
    pub(crate) fn new(start: u64) -> Commits {
        Commits { start, ..Commits::default() }
    }

    /// Returns the offset up to which the stream is committed, or `None` until the epoch's marker is.
    pub(crate) fn committed(&self) -> Option<u64> {
        self.committed
    }

    /// Returns the length of this epoch's stream up to `end` that is not committed.
    pub(crate) fn uncommitted(&self, end: u64) -> u64 {
        end.saturating_sub(self.committed.unwrap_or(self.start))
    }

    pub(crate) fn acknowledged_by(&self, member: MemberId) -> u64 {
        self.acknowledged.iter().find(|(id, _)| *id == member).map_or(0, |(_, offset)| *offset)
    }

    pub(crate) fn acknowledge(&mut self, member: MemberId, offset: u64) {
        match self.acknowledged.iter_mut().find(|(id, _)| *id == member) {
            Some((_, known)) => *known = offset.max(*known),
            None => self.acknowledged.push((member, offset)),
        }
    }

    /// Forgets the acknowledgements, so that only those of the open links are entered again.
    pub(crate) fn forget_acknowledgements(&mut self) {
        self.acknowledged.clear();
    }

    /// Returns how many of the other voters form a majority with the primary.
    pub(crate) fn needed_of(others: &[MemberId]) -> usize {
        others.len().div_ceil(2)
    }

    /// Returns the offset that a majority has, given that the primary has `own` and the other voters are `others`.
    pub(crate) fn majority_offset(&self, own: u64, others: &[MemberId]) -> u64 {
        let needed = Commits::needed_of(others);
        let offsets = || others.iter().map(|member| self.acknowledged_by(*member));
        let is_reached = |offset: &u64| offsets().filter(|other| other >= offset).count() >= needed;
        offsets().chain([own]).filter(is_reached).max().unwrap_or(0).min(own)
    }

    /// Advances the committed offset. Writes of earlier epochs commit only together with this epoch's marker: until a
    /// majority has the marker, a member with another tail could still win an election.
    pub(crate) fn advance(&mut self, own: u64, others: &[MemberId]) {
        let offset = self.majority_offset(own, others);
        debug_assert!(
            offset <= own
                && 2 * others.iter().filter(|id| self.acknowledged_by(**id) >= offset).count() >= others.len(),
            "a write commits without a majority that includes the primary"
        );
        self.committed = self.committed.max(Some(offset).filter(|offset| *offset > self.start));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_commits_with_a_majority_that_includes_the_primary() {
        let mut commits = Commits::new(10);
        for (member, offset) in [(2, 40), (3, 30), (4, 20), (9, 50)] {
            commits.acknowledge(member, offset);
        }
        assert_eq!(commits.majority_offset(50, &[]), 50);
        assert_eq!(commits.majority_offset(50, &[4]), 20);
        assert_eq!(commits.majority_offset(50, &[2, 3]), 40);
        assert_eq!(commits.majority_offset(35, &[2, 3]), 35);
        assert_eq!(commits.majority_offset(50, &[2, 3, 4]), 30);
        assert_eq!(commits.majority_offset(50, &[2, 3, 4, 5]), 30);
        assert_eq!(commits.majority_offset(50, &[2, 5, 6, 7]), 0);
    }

    #[test]
    fn nothing_commits_before_the_marker_and_nothing_is_taken_back() {
        let mut commits = Commits::new(10);
        commits.acknowledge(2, 10);
        commits.advance(24, &[2, 3]);
        assert_eq!(commits.committed(), None);
        commits.acknowledge(2, 24);
        commits.advance(24, &[2, 3]);
        commits.forget_acknowledgements();
        commits.advance(30, &[2, 3]);
        assert_eq!(commits.committed(), Some(24));
    }
}
