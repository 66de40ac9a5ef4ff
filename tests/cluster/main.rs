//! Clusters of Basalt nodes, and of Basalt and Redis together.

#[path = "../common/mod.rs"]
mod common;

mod failover;
mod migration;
mod node;
mod slot_commands;
mod support;
mod tools;
