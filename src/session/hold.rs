//! What a reply must wait for before it may be sent. `shard/data/reply_gate.rs` does the waiting.

use std::ops::BitOrAssign;

use crate::resp::Out;

/// The conditions for sending a reply. They add up with `|=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hold(u8);

impl Hold {
    pub(crate) const NONE: Hold = Hold(0);
    /// The reply reveals data, so a group's primary needs its lease.
    pub(crate) const LEASE: Hold = Hold(0b01);
    /// The reply may also reveal a write that is not durable yet.
    pub(crate) const WRITES: Hold = Hold(0b11);
}

impl BitOrAssign for Hold {
    #[inline]
    fn bitor_assign(&mut self, other: Hold) {
        self.0 |= other.0;
    }
}

/// The point at which replies may be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Release {
    /// The write-log batches below this number must be durable.
    pub below: u64,
    /// The lease must reach beyond this time, by which the replies had been produced.
    pub at_ms: u64,
}

/// Replies that wait for their release.
pub(crate) struct Withheld {
    pub release: Release,
    pub out: Out,
    /// The release of the replies that have been produced since, if they need one.
    pub later: Option<Release>,
}
