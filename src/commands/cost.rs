//! What the command table states about a command's work and memory. Shards limit the work in flight by it.

use super::{Command, Flags, Group};
use crate::resp::Args;

/// How a command's time, allocations and number of returned values relate to its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// In proportion to the arguments.
    Bounded,
    /// In proportion to the arguments, and the command only reads the value of its one key.
    BoundedRead,
    /// Up to the size of the value of its one key, which the command only reads.
    UnboundedRead,
    Unbounded,
}

impl Cost {
    #[inline]
    pub(crate) fn is_bounded(self) -> bool {
        matches!(self, Cost::Bounded | Cost::BoundedRead)
    }

    /// Returns whether the command can run later, on a copy of its key.
    #[inline]
    pub(crate) fn reads_one_value(self) -> bool {
        matches!(self, Cost::BoundedRead | Cost::UnboundedRead)
    }
}

/// How much a write may add to the data.
#[derive(Clone, Copy)]
pub enum Growth {
    /// About what the request carries.
    Carried,
    /// What the request carries, at the end of a string.
    Appended,
    /// A string is edited, and padded up to the length that the function finds in the arguments.
    Padded(fn(&Args<'_>) -> usize),
    /// Usually what the request carries, but any amount is possible.
    Unknown,
    /// A whole value that the request does not carry.
    NewValue,
}

impl Growth {
    /// Returns whether a short request may store any amount.
    #[inline]
    pub(crate) fn is_open_ended(self) -> bool {
        !matches!(self, Growth::Carried | Growth::Appended)
    }

    /// Returns whether a string changes in place, so that a running snapshot copies all of it.
    #[inline]
    pub(crate) fn is_in_place(self) -> bool {
        matches!(self, Growth::Appended | Growth::Padded(_))
    }
}

impl Command {
    /// Sets the cost, where the flags and keys suggest another.
    pub const fn costs(mut self, cost: Cost) -> Command {
        self.stated_cost = Some(cost);
        self
    }

    /// Lets a read of one key return [`Error::Deferred`](super::Error::Deferred) instead of waiting for the SSD tier.
    /// The handler then runs again on the fetched value alone, without the key's expiry or the shard's random numbers.
    /// Its reply is built in one piece.
    pub const fn deferrable(mut self) -> Command {
        self.is_deferrable = true;
        self
    }

    pub const fn grows(mut self, growth: Growth) -> Command {
        self.growth = growth;
        self
    }

    pub(crate) fn cost(&self) -> Cost {
        // Generic commands read the properties of a key, which a copy does not keep.
        let reads_one_value = self.flags.has(Flags::READONLY)
            && self.group != Group::Generic
            && self.keys.len() == 1
            && self.legacy_key_range() == (1, 1, 1);
        self.stated_cost.unwrap_or(match (self.flags.has(Flags::FAST), reads_one_value) {
            (true, false) => Cost::Bounded,
            (true, true) => Cost::BoundedRead,
            (false, true) => Cost::UnboundedRead,
            (false, false) => Cost::Unbounded,
        })
    }
}
