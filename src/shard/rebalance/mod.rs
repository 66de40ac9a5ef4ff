//! Spreads the load over the shards: moves slots and connections, lets unused shards fall dormant, and adds shards to a
//! running node.
//!
//! [`coordinator`] decides and drives these changes. The other modules are the part that every shard plays in them.

pub(crate) mod add_shards;
pub(crate) mod client_moves;
pub(crate) mod coordinator;
pub(super) mod dormancy;
pub(super) mod key_usage;
pub(super) mod load_meter;
pub(crate) mod slot_moves;
pub(super) mod tag_hint;
