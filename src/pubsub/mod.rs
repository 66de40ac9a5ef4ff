//! Pub/Sub subscriptions: each shard's own subscribers, and the node's directory of their numbers. The commands are in
//! `shard/server/pubsub.rs`, and delivery is in `shard/push/pubsub/`.
//!
//! Invariants
//! - Every subscription is held by its client's shard. The other shards know only the count per name.
//! - The subscribers of a name are served in subscription order.
//!
//! Treats sockets as opaque IDs. Knows nothing about protocols or published messages.

mod directory;
mod registry;
#[cfg(test)]
mod tests;
mod trie;

pub(crate) use directory::{Audience, SharedDirectory};
pub(crate) use registry::{Change, Counts, Kind, Registry};

/// The name of a channel or pattern. All tables of the node share it.
pub(crate) type Name = std::sync::Arc<[u8]>;

/// The channel to which Sentinels subscribe on every node that they watch.
pub(crate) const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
