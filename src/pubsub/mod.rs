//! Pub/Sub subscriptions as one shard sees them: its own subscribers, and the subscriber counts of the other shards.
//! The commands are in `shard/server/pubsub.rs`, and delivery is in `shard/push/pubsub/`.
//!
//! Invariants
//! - Every subscription is held by its client's shard. The other shards know only the count per name.
//! - A name with no subscribers on any shard has no entry.
//! - The subscribers of a name are served in subscription order.
//!
//! Treats sockets as opaque IDs. Knows nothing about protocols or published messages.

mod announcements;
mod registry;
#[cfg(test)]
mod tests;

pub(crate) use announcements::{Announcement, Announcements, Audience};
pub(crate) use registry::{Change, Counts, Kind, Registry};

/// The channel to which Sentinels subscribe on every node that they watch.
pub(crate) const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
