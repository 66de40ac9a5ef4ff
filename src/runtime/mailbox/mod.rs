//! The mailbox mesh: one bounded message queue for each ordered pair of executors, and the flags for waking sleeping
//! executors.
//!
//! Invariants
//! - Each queue has one producer and one consumer, so no lock is needed.
//! - Before sleeping, an executor sets its `parked` flag and then checks its mailboxes again. A sender pushes its
//!   message and then checks the flag. Both sequences are sequentially consistent, so at least one side sees the other.
//! - An executor looks only at the mailboxes of its recent senders. A sender joins that set before it checks the flag,
//!   and the executor empties the set when it sleeps. The set of a busy executor is therefore only read.
//! - A lazy message wakes a sleeping executor, but not a napping one, which finds it when the nap ends.
//! - Shards can be added. Each executor installs its links to the new shards when it is ready, and messages from those
//!   shards wait until then.
//! - The number of pairs is quadratic in the shard count, so a queue is allocated by its first message and replaced by
//!   a larger one when full. The receiver takes all messages from a queue before any from its replacement.

mod queues;

#[cfg(test)]
pub(super) use queues::mesh;
pub(super) use queues::{Extension, Mailboxes, NO_RING};
pub use queues::{Links, Members};

#[cfg(test)]
mod tests;
