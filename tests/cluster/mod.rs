//! Black-box tests of clusters of Basalt nodes, and of mixed Basalt and Redis clusters.

mod bloom;
mod create;
mod empty_primary;
mod failover;
mod json;
mod lost_slots;
mod migration;
mod migration_redis;
mod migration_safety;
mod node;
mod pubsub;
mod redirection;
mod shutdown;
mod slot_commands;
pub(crate) mod support;
mod tools;
