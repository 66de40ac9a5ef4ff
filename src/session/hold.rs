//! What a client's output must wait for before it may be sent, and the output that is waiting.
//! `shard/data/reply_gate/` decides when the wait ends.

use std::collections::VecDeque;
use std::mem::take;
use std::ops::BitOrAssign;
use std::sync::Arc;

use super::limits::MAX_WITHHELD_PARTS;
use crate::resp::Out;

/// The conditions for sending a reply or a push. They add up with `|=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hold(u8);

impl Hold {
    pub(crate) const NONE: Hold = Hold(0);
    /// The reply reveals data, so a group's primary needs its lease.
    pub(crate) const LEASE: Hold = Hold(0b0001);
    /// The reply may also reveal a logged write that is not durable yet.
    pub(crate) const WRITES: Hold = Hold(0b0011);
    /// The reply may also reveal an [`UnloggedWrite`].
    pub(crate) const UNLOGGED: Hold = Hold(0b0111);
    /// A push, or the reply to PUBLISH. On a group's primary it waits for all earlier writes, logged or not. It makes
    /// no claim about the present data, so it needs no lease.
    pub(crate) const PUSH: Hold = Hold(0b1000);

    /// Returns whether all conditions of `other` are included.
    #[inline]
    pub(crate) fn has(self, other: Hold) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOrAssign for Hold {
    #[inline]
    fn bitor_assign(&mut self, other: Hold) {
        self.0 |= other.0;
    }
}

/// A guard for work that changes data in one tick and logs the change in a later one. Keep it until the change is in
/// the log. Locks hide such a change from commands, but not from the receivers of its events and invalidations.
#[derive(Clone, Default)]
pub(crate) struct UnloggedWrite(Arc<()>);

impl UnloggedWrite {
    /// Returns whether all other clones have been dropped.
    pub(crate) fn has_ended(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// The point at which output may be sent. A field that is 0 sets no condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Release {
    /// The write-log batches below this number must be durable.
    pub below: u64,
    /// The lease must reach beyond this time, by which the output had been produced.
    pub at_us: u64,
    /// Each [`UnloggedWrite`] up to this serial number must be logged, and then durable.
    pub unlogged: u64,
}

impl Release {
    fn and(self, other: Release) -> Release {
        Release {
            below: self.below.max(other.below),
            at_us: self.at_us.max(other.at_us),
            unlogged: self.unlogged.max(other.unlogged),
        }
    }
}

/// A client's output in the reply gate. It precedes `Output::ready`.
#[derive(Default)]
pub(crate) struct Withheld {
    /// Output that has been released, and waits only for the send in flight.
    pub released: Out,
    /// The output that follows, each part with its release.
    parts: VecDeque<(Release, Out)>,
    /// Whether the client is in the gate's list of waiting clients.
    pub is_listed: bool,
}

impl Withheld {
    pub(crate) fn bytes(&self) -> usize {
        self.released.len() + self.parts.iter().map(|(_, out)| out.len()).sum::<usize>()
    }

    /// Moves all of `ready` to the end of the waiting output.
    pub(crate) fn push(&mut self, release: Release, ready: &mut Out) {
        let joins_last = release == Release::default() || self.parts.len() == MAX_WITHHELD_PARTS;
        match self.parts.back_mut().filter(|_| joins_last) {
            Some((last, out)) => {
                *last = last.and(release);
                out.append(ready);
                ready.clear();
            }
            None => self.parts.push_back((release, take(ready))),
        }
    }

    /// Lets the waiting output leave without a lease.
    pub(crate) fn waive_lease(&mut self) {
        for (release, _) in &mut self.parts {
            release.at_us = 0;
        }
    }

    /// Returns the release of the first part that is waiting.
    pub(crate) fn next_release(&mut self) -> Option<&mut Release> {
        self.parts.front_mut().map(|(release, _)| release)
    }

    /// Releases the first part that is waiting. Returns a buffer if one has become free.
    pub(crate) fn release_next(&mut self) -> Option<Out> {
        let (_, out) = self.parts.pop_front()?;
        if self.released.is_empty() {
            self.released = out;
            return None;
        }
        self.released.append(&out);
        Some(out)
    }
}
