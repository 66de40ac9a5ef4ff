//! Spreads the load over the shards: moves slots and connections, and adds shards to a running node.
//!
//! [`coordinator`] decides and drives these changes. The other modules are the part that every shard plays in them.

pub mod add_shards;
pub mod client_moves;
pub mod coordinator;
pub(super) mod load_meter;
pub mod slot_moves;
