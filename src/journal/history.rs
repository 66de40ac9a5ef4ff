//! Replication IDs and offsets, as PSYNC (version 2) compares them. `control/replication/primary/join.rs` answers the
//! PSYNC.
//!
//! [`History::can_continue`] decides between a partial and a full resync.
//!
//! A history is a byte stream with an ID. A node has one current history. After a promotion it also remembers the ID of
//! its former primary, and the offset up to which the two histories are equal. After `n` bytes the offset is `n`, and
//! the next byte has number `n + 1`; PSYNC requests a byte by its number.
//!
//! Invariants
//! - The offset of a history never decreases.
//! - An earlier ID is valid only up to the offset at which the next one began. PSYNC accepts only the latest of them.
//!
//! Knows nothing about the bytes themselves.

/// The number of hex digits in an ID.
pub(crate) const ID_LEN: usize = 40;

/// The highest offset accepted from a file. It is far from overflowing, even as PSYNC's signed number.
pub(crate) const MAX_OFFSET: u64 = 1 << 62;

/// The number of earlier IDs that a node remembers, and so of the failovers after which it can repair another.
pub(crate) const MAX_ANCESTORS: usize = 8;

/// The placeholder that INFO shows when there is no second ID.
pub(crate) const NO_ID: &str = "0000000000000000000000000000000000000000";

/// The replication IDs and the offset that identify this node's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    id: String,
    /// The earlier IDs, latest first, each with the offset up to which this history equals that one.
    ancestors: Vec<(String, u64)>,
    offset: u64,
}

/// Why a partial resync is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The replica requested a full sync (ID `?`).
    FullSyncRequested,
    /// The replica's ID matches neither of this node's IDs.
    OtherId,
    /// The replica's ID matches this node's previous ID, but its offset is past the point of the promotion.
    BeyondSecond { valid_to: u64 },
    /// The requested bytes are not in the backlog.
    Backlog {
        /// The replica's offset is ahead of this node's.
        ahead: bool,
    },
}

impl History {
    pub fn new(id: String) -> History {
        History { id, ancestors: Vec::new(), offset: 0 }
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the previous replication ID (`master_replid2`) and the number of the first stream byte that does not
    /// belong to it.
    pub fn second(&self) -> Option<(&str, u64)> {
        self.ancestors().next().map(|(id, end)| (id, end + 1))
    }

    pub(crate) fn ancestors(&self) -> impl Iterator<Item = (&str, u64)> {
        self.ancestors.iter().map(|(id, end)| (id.as_str(), *end))
    }

    /// Returns the offset up to which this history is known to equal history `id`.
    pub(crate) fn end_of(&self, id: &[u8]) -> Option<u64> {
        let mut lineage = std::iter::once((self.id(), self.offset)).chain(self.ancestors());
        lineage.find(|(known, _)| known.as_bytes() == id).map(|(_, end)| end)
    }

    /// The number of bytes in the history so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn advance(&mut self, bytes: u64) {
        self.offset += bytes;
    }

    /// Switches to the new replication ID `id` and forgets the previous IDs, so that no replica can resync partially.
    pub fn renew(&mut self, id: String) {
        self.id = id;
        self.ancestors.clear();
    }

    /// Switches to the new replication ID `id` on promotion. The old ID becomes the second ID, so that other replicas
    /// of the former primary can still resync partially.
    pub fn shift(&mut self, id: String) {
        self.shift_at(id, self.offset);
    }

    fn shift_at(&mut self, id: String, offset: u64) {
        self.ancestors.insert(0, (std::mem::replace(&mut self.id, id), offset));
        self.ancestors.truncate(MAX_ANCESTORS);
    }

    /// Replaces the history with history `id` at `offset`.
    pub fn adopt(&mut self, id: String, offset: u64) {
        *self = History { id, ancestors: Vec::new(), offset };
    }

    /// Switches to the primary's ID `id` from `offset` on, keeping the previous ID as the second ID.
    pub fn follow(&mut self, id: &str, offset: u64) {
        if id != self.id {
            self.shift_at(id.to_owned(), offset.min(self.offset));
        }
    }

    /// Checks whether a replica can resync partially, and returns its offset. `id` and `asked` are the replication ID
    /// and the byte number from its PSYNC. `kept` is the number of the backlog's first byte and the number of the byte
    /// after its last.
    pub fn can_continue(&self, id: &[u8], asked: i64, kept: Option<(u64, u64)>) -> Result<u64, Refusal> {
        let is = |known: &str| id.eq_ignore_ascii_case(known.as_bytes());
        if !is(&self.id) {
            match self.second() {
                _ if id.first() == Some(&b'?') => return Err(Refusal::FullSyncRequested),
                Some((second, valid_to)) if is(second) => {
                    if i128::from(asked) > i128::from(valid_to) {
                        return Err(Refusal::BeyondSecond { valid_to });
                    }
                }
                _ => return Err(Refusal::OtherId),
            }
        }
        let byte = u64::try_from(asked).ok();
        match (byte, kept) {
            (Some(byte), Some((first, end))) if first <= byte && byte <= end => Ok(byte - 1),
            _ => Err(Refusal::Backlog { ahead: byte.is_some_and(|byte| byte > self.offset) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(digit: &str) -> String {
        digit.repeat(ID_LEN)
    }

    fn history(offset: u64) -> History {
        let mut history = History::new(id("a"));
        history.advance(offset);
        history
    }

    #[test]
    fn a_limited_number_of_earlier_ids_is_remembered() {
        let mut history = History::new("0".into());
        for number in 1..=MAX_ANCESTORS + 1 {
            history.advance(10);
            history.shift(number.to_string());
        }
        history.advance(1);
        assert_eq!([b"0", b"1", b"8", b"9"].map(|id| history.end_of(id)), [None, Some(20), Some(90), Some(91)]);
    }

    #[test]
    fn a_replica_resumes_at_any_kept_byte_or_the_next_one() {
        let history = history(100);
        let kept = Some((51, 101));
        let ask = |asked| history.can_continue(history.id().as_bytes(), asked, kept);
        assert_eq!(ask(51), Ok(50));
        assert_eq!(ask(101), Ok(100));
        assert_eq!(ask(50), Err(Refusal::Backlog { ahead: false }));
        assert_eq!(ask(102), Err(Refusal::Backlog { ahead: true }));
        assert_eq!(ask(-1), Err(Refusal::Backlog { ahead: false }));
        assert_eq!(ask(i64::MAX), Err(Refusal::Backlog { ahead: true }));
        let nothing_kept = history.can_continue(history.id().as_bytes(), 101, None);
        assert_eq!(nothing_kept, Err(Refusal::Backlog { ahead: true }));
        assert!(history.can_continue(history.id().to_ascii_uppercase().as_bytes(), 101, kept).is_ok());
    }

    #[test]
    fn another_history_is_refused() {
        let history = history(100);
        let kept = Some((1, 101));
        assert_eq!(history.can_continue(b"?", -1, kept), Err(Refusal::FullSyncRequested));
        assert_eq!(history.can_continue(id("d").as_bytes(), 101, kept), Err(Refusal::OtherId));
        assert_eq!(history.can_continue(b"", 101, kept), Err(Refusal::OtherId));
        // INFO's placeholder for a missing second ID is not a valid ID.
        assert_eq!(history.can_continue(NO_ID.as_bytes(), 1, kept), Err(Refusal::OtherId));
    }

    #[test]
    fn the_history_before_a_promotion_is_valid_up_to_it() {
        let mut history = history(100);
        let before = history.id().to_owned();
        history.shift(id("b"));
        assert_ne!(history.id(), before);
        assert_eq!(history.second(), Some((before.as_str(), 101)));
        history.advance(20);
        let kept = Some((1, 121));
        let ask = |asked| history.can_continue(before.as_bytes(), asked, kept);
        assert_eq!(ask(90), Ok(89));
        assert_eq!(ask(101), Ok(100));
        assert_eq!(ask(102), Err(Refusal::BeyondSecond { valid_to: 101 }));
        assert_eq!(history.can_continue(history.id().as_bytes(), 121, kept), Ok(120));
    }

    #[test]
    fn a_new_history_forgets_the_second_id() {
        let mut history = history(7);
        history.shift(id("b"));
        history.renew(id("c"));
        assert_eq!((history.second(), history.offset()), (None, 7));
        history.shift(id("d"));
        history.adopt(id("e"), 1000);
        assert_eq!((history.id(), history.second(), history.offset()), (id("e").as_str(), None, 1000));
    }

    #[test]
    fn following_a_new_id_makes_the_old_id_the_second() {
        let mut history = history(7);
        let before = history.id().to_owned();
        history.follow(&before, history.offset());
        assert_eq!(history.second(), None);
        history.follow(&id("c"), history.offset());
        assert_eq!(history.second(), Some((before.as_str(), 8)));
    }
}
