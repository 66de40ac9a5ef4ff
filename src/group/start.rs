//! Decides what a starting member may believe of its files.
//!
//! Each file proves its own content with a checksum, but an older or shorter file has a valid one too. [`Bounds`] are
//! kept apart from those files, and say how far each must at least reach.
//!
//! Invariants
//! - A member whose state file is damaged or outdated may have forgotten a vote, and never uses its ID again.
//! - All conclusions go into [`Start::saved`], which the driver writes before it changes any other file.

use super::losses::CommitMark;
use super::saved::Unreadable;
use super::wire::Wire;
use super::{EpochId, Group, History, Rule, Saved, Settings};

/// The content of `group.bounds`. After a power loss, each field may have an earlier value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bounds {
    pub state: StateMark,
    /// The replication ID and the offset up to which the append-only file has been synced.
    pub synced: Option<(String, u64)>,
    pub committed: Option<CommitMark>,
}

/// Identifies a write of the state file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StateMark {
    serial: u64,
    /// A hash of the member's address, or 0 until the node is a member.
    owner: u64,
}

impl StateMark {
    pub(crate) fn of(saved: &Saved, serial: u64) -> StateMark {
        let mut digest = crc64fast::Digest::new();
        digest.write(saved.address.as_bytes());
        StateMark { serial, owner: digest.sum64() }
    }

    pub(crate) fn encode(self) -> String {
        format!("{} {}", self.serial, self.owner)
    }

    /// Another member's file is not comparable. The links report it, because it points to a wrong set-up.
    fn is_before(self, other: StateMark) -> bool {
        self.serial < other.serial && (self.owner == other.owner || self.owner == 0 || other.owner == 0)
    }
}

impl Bounds {
    pub(crate) fn decode([state, synced, committed]: [String; 3]) -> Bounds {
        let mark = |(serial, owner): (&str, &str)| {
            Some(StateMark { serial: serial.parse().ok()?, owner: owner.parse().ok()? })
        };
        Bounds {
            state: state.split_once(' ').and_then(mark).unwrap_or_default(),
            synced: synced.split_once(' ').and_then(|(id, offset)| Some((id.to_owned(), offset.parse().ok()?))),
            committed: CommitMark::read(&mut committed.split_ascii_whitespace()),
        }
    }
}

pub(crate) struct Start {
    pub saved: Saved,
    /// The highest serial number that a write of the state file is known to have had.
    pub serial: u64,
    /// Whether the state file comes from a version that keeps bounds.
    pub is_numbered: bool,
    /// Why the state file is replaced by that of a new member. It completes the sentence "The file ...".
    pub rejection: Option<String>,
    /// Whether the node has been a member, so that others have its data.
    was_member: bool,
}

impl Start {
    /// Judges the state file's `text`. It and `bounds` are `None` if there are none. `has_log` says whether an
    /// append-only file will be loaded. The error completes the sentence "The file ...".
    pub(crate) fn judge(
        settings: &Settings,
        text: Option<&str>,
        bounds: Option<&Bounds>,
        has_log: bool,
        seed: impl FnOnce() -> u64,
    ) -> Result<Start, String> {
        let last = bounds.map(|bounds| bounds.state).unwrap_or_default();
        let is_outdated =
            |saved: &Saved, serial| StateMark::of(saved, serial).is_before(last) && !settings.omits(Rule::StateBound);
        let rejection = match text.map(Saved::decode_numbered) {
            None => None,
            Some(Err(Unreadable::Newer(fault))) => return Err(fault),
            Some(Err(Unreadable::Damaged(fault))) => Some(fault),
            Some(Ok((saved, Some(serial)))) if is_outdated(&saved, serial) => Some("is an older copy".into()),
            Some(Ok((saved, serial))) => {
                // A file without a serial number comes from a version that keeps no bounds.
                let has_lost_bounds = serial.is_some() && bounds.is_none();
                let mut saved = if has_log && !has_lost_bounds { saved } else { saved.without_log() };
                if let Some((id, offset)) = bounds.and_then(|bounds| bounds.synced.as_ref())
                    && !settings.omits(Rule::SyncedBound)
                {
                    require_synced(&mut saved, id, *offset);
                }
                let was_member = saved.raft.is_some() || saved.files_cover.is_none();
                return Ok(Start {
                    saved,
                    serial: last.serial.max(serial.unwrap_or(0)),
                    is_numbered: serial.is_some(),
                    rejection: None,
                    was_member,
                });
            }
        };
        let mut saved = Group::first_state(&settings.name, seed());
        // A node that is not intact founds no group, which might lack the old one's data.
        saved.files_cover.take_if(|_| rejection.is_some());
        Ok(Start {
            saved,
            serial: last.serial,
            is_numbered: false,
            was_member: rejection.is_some() || last.owner != 0,
            rejection,
        })
    }

    /// Whether damaged data files are set aside. Otherwise they may be the data that a group is to be founded with.
    pub(crate) fn replaces_damaged_data(&self, settings: &Settings) -> bool {
        self.was_member && !settings.omits(Rule::Checksums)
    }

    /// Records that the member starts without its data files.
    pub(crate) fn forget_data(&mut self) {
        (self.saved.files_cover, self.saved.relies_on_log, self.saved.data_epoch) = (None, false, 0);
    }
}

/// Makes `saved` require the position that the append-only file has had. Within a generation that position only grows,
/// also when a full sync drops a tail, because the new data has a later epoch.
fn require_synced(saved: &mut Saved, id: &str, offset: u64) {
    let Some(tag) = saved.raft.as_ref().map(|raft| raft.known.record.generation.tag) else { return };
    if saved.relies_on_log && EpochId::parse(id, tag).is_some() {
        let synced = History { id: id.to_owned(), ..History::default() }.position_at(offset, tag, saved.data_epoch);
        saved.files_cover = saved.files_cover.map(|needed| needed.max(synced));
    }
}
