//! A node's place in a replication history, which makes the offsets of different nodes comparable.

/// The replication IDs from INFO (`master_replid`, `master_replid2`) and their offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The replication ID. It is empty for a node that reports none (Redis before 4.0), and all such nodes count as
    /// sharing one history.
    pub id: String,
    pub offset: u64,
    /// The replication ID before the last promotion, and the offset at which the ID changed.
    pub parent: Option<(String, u64)>,
}

impl History {
    /// Returns the offset up to which this node has the same replication stream as `reference`, or `None` if the
    /// histories are unrelated. The current offset of `reference` is no limit, because its stream may have grown since
    /// it was reported.
    pub(super) fn shared_offset(&self, reference: &History) -> Option<u64> {
        let shared = self.parts(self.offset).flat_map(|(id, end)| {
            reference.parts(u64::MAX).filter(move |(other, _)| *other == id).map(move |(_, other)| other.min(end))
        });
        shared.max()
    }

    /// Whether this node has every write that the node with history `other` had at the time of its report.
    pub(super) fn contains(&self, other: &History) -> bool {
        self.parts(self.offset).any(|(id, end)| id == other.id && end >= other.offset)
    }

    /// Returns the current and the previous replication ID, each with its last offset. `end` is used as the last offset
    /// of the current ID.
    fn parts(&self, end: u64) -> impl Iterator<Item = (&str, u64)> {
        let parent = self.parent.as_ref().map(|(id, branch)| (id.as_str(), *branch));
        std::iter::once((self.id.as_str(), end)).chain(parent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(id: &str, offset: u64, parent: Option<(&str, u64)>) -> History {
        History { id: id.to_owned(), offset, parent: parent.map(|(id, branch)| (id.to_owned(), branch)) }
    }

    #[test]
    fn only_the_common_part_of_two_histories_counts() {
        let primary = history("b", 500, Some(("a", 100)));
        let shared = |node: History| node.shared_offset(&primary);
        assert_eq!(shared(history("b", 700, Some(("a", 100)))), Some(700), "a replica with a later report");
        assert_eq!(shared(history("c", 900, Some(("b", 300)))), Some(300), "a promoted replica");
        assert_eq!(shared(history("a", 900, None)), Some(100), "the former primary");
        assert_eq!(shared(history("d", 900, Some(("a", 50)))), Some(50), "a sibling");
        assert_eq!(shared(history("x", 900, None)), None);
    }

    #[test]
    fn a_branch_contains_its_parent_up_to_the_branch_point() {
        let promoted = history("b", 500, Some(("a", 100)));
        assert!(promoted.contains(&history("a", 100, None)));
        assert!(!promoted.contains(&history("a", 101, None)));
    }
}
