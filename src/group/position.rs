//! How far a member's data has come, in a form that elections can compare.
//!
//! Each epoch has its own replication ID, which names the epoch and the offset at which it began. Snapshots and the
//! append-only file already store the ID and the offset, so a restarted member reads its position from its data.

use super::wire::wire_struct;

/// A position in the group's history. The greater of two positions has every committed write of the lesser.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Position {
    /// The last epoch whose marker the data contains, or 0 for data from before the group's first primary.
    pub epoch: u64,
    /// The replication offset. In epoch 0 it is one more, and 0 stands for no data.
    pub offset: u64,
}
wire_struct!(Position { epoch, offset });

/// The content of a primary's replication ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EpochId {
    /// See [`Generation::tag`](super::record::Generation::tag).
    pub tag: u64,
    pub epoch: u64,
    /// The offset at which the primary took over. Its marker follows.
    pub start: u64,
}

impl EpochId {
    /// Returns the part of the ID that is known before the primary has taken over.
    pub(crate) fn prefix(tag: u64, epoch: u64) -> String {
        format!("{tag:016x}{epoch:08x}")
    }

    /// Returns the 40 hex digits of the replication ID.
    pub(crate) fn to_id(self) -> String {
        format!("{}{:016x}", EpochId::prefix(self.tag, self.epoch), self.start)
    }

    /// Returns the digits of the tag in a replication ID.
    pub(crate) fn generation_in(id: &str) -> Option<&str> {
        id.get(..16)
    }

    /// Reads a replication ID. Returns `None` unless a primary of generation `tag` has made it.
    pub(crate) fn parse(id: &str, tag: u64) -> Option<EpochId> {
        let number = |digits: Option<&str>| u64::from_str_radix(digits?, 16).ok();
        let (epoch, start) = (number(id.get(16..24))?, number(id.get(24..))?);
        (number(EpochId::generation_in(id))? == tag).then_some(EpochId { tag, epoch, start })
    }
}

/// A data set, as replication identifies it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The replication ID.
    pub id: String,
    pub offset: u64,
    /// The replication ID before the last promotion, or empty. The data follows it up to `previous_end`.
    pub previous_id: String,
    pub previous_end: u64,
    /// Whether the node has loaded, copied or written anything.
    pub has_data: bool,
}
wire_struct!(History { id, offset, previous_id, previous_end, has_data });

impl History {
    /// Returns the position of this data up to `offset`.
    ///
    /// A replica takes a new primary's ID as soon as it reconnects, but belongs to the new epoch only once it has the
    /// marker. Until then it may lack committed writes that members of `earlier_epoch` have.
    pub(crate) fn position_at(&self, offset: u64, tag: u64, earlier_epoch: u64) -> Position {
        let epoch = EpochId::parse(&self.id, tag).map_or(0, |id| match offset > id.start {
            true => id.epoch,
            // After a restart from an old file, `earlier_epoch` may be later than the data.
            false => earlier_epoch.min(id.epoch.saturating_sub(1)),
        });
        match epoch {
            0 => Position { epoch, offset: if self.has_data { offset + 1 } else { 0 } },
            _ => Position { epoch, offset },
        }
    }

    /// Whether this data set has every write of `other`.
    pub(crate) fn contains(&self, other: &History) -> bool {
        !other.has_data
            || self.has_data && (other.id == self.id && other.offset <= self.offset)
            || self.has_data && (other.id == self.previous_id && other.offset <= self.previous_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_counts_only_after_its_marker() {
        let id = EpochId { tag: 7, epoch: 5, start: 100 };
        assert_eq!((id.to_id().len(), EpochId::parse(&id.to_id(), 7)), (40, Some(id)));
        let history = History { id: id.to_id(), has_data: true, ..History::default() };
        assert_eq!(history.position_at(100, 7, 3), Position { epoch: 3, offset: 100 });
        assert_eq!(history.position_at(100, 7, 6).epoch, 4, "a file from before the member's last marker");
        assert_eq!(history.position_at(101, 7, 3), Position { epoch: 5, offset: 101 });
        assert_eq!(history.position_at(101, 8, 3).epoch, 0, "the ID of another generation");
    }

    #[test]
    fn data_without_an_offset_outranks_no_data() {
        let loaded = History { id: "a".repeat(40), has_data: true, ..History::default() };
        let empty = History { id: "b".repeat(40), ..History::default() };
        assert!(loaded.position_at(0, 1, 0) > empty.position_at(0, 1, 0));
        assert!(loaded.contains(&empty) && !empty.contains(&loaded));
        assert!(!loaded.contains(&History { has_data: true, ..empty }));
    }
}
