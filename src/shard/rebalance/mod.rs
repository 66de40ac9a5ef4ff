//! Spreads the load over the shards: moves slots and connections, and adds shards to a running node.

pub mod add_shards;
pub mod balancing;
pub mod client_moves;
pub mod cpu_gauge;
pub mod slot_moves;
