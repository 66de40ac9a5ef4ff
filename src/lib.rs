//! Basalt: a Redis-protocol cache node for Linux, one keyspace shard per core, on io_uring or epoll.
//!
//! Imports point downwards: `runtime`, `resp` and `types` know nothing of commands; `commands` know nothing of connections;
//! `shard` brings them together; `node` starts it all.

pub mod acl;
pub mod admin;
pub mod balance;
pub mod base;
pub mod cluster;
pub mod commands;
pub mod config;
pub mod journal;
pub mod keyspace;
pub mod net;
pub mod node;
pub mod observe;
pub mod persistence;
pub mod pubsub;
pub mod rdb;
pub mod replication;
pub mod resp;
pub mod runtime;
pub mod script;
pub mod sentinel;
pub mod session;
pub mod shard;
pub mod slots;
pub mod snapshot;
pub mod tracking;
pub mod transaction;
pub mod types;
