//! Basalt: a Redis-protocol cache node for Linux, thread-per-core, on io_uring or epoll.
//!
//! These modules exist for the `basalt` binary, its tests and its benchmarks. They are not a stable library interface.
//! `src/README.md` describes the layers, and `src/reference.md` says where to find what.

#![deny(unsafe_code)]
#![cfg_attr(fuzzing, allow(dead_code, unused_imports))]

pub mod acl;
mod admin;
mod balance;
pub mod base;
mod cluster;
pub mod commands;
pub mod config;
pub mod control;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod group;
pub mod journal;
pub mod keyspace;
mod net;
// Without this root, the instrumented build leaves out the code that no fuzz target calls.
#[cfg(not(fuzzing))]
pub mod node;
pub mod observe;
pub mod persistence;
pub mod ports;
mod pubsub;
pub mod rdb;
pub mod resp;
pub mod runtime;
#[expect(unsafe_code)]
mod script;
pub mod sentinel;
mod session;
pub mod shard;
#[cfg(test)]
#[allow(unreachable_pub, reason = "the file is shared with the suites in tests/")]
#[path = "../tests/common/skip.rs"]
mod skip;
pub mod slots;
mod snapshot;
pub mod tier;
pub mod tracking;
mod transaction;
pub mod types;

/// Former paths of items that are in [`control`].
#[deprecated(note = "use `basalt::control`")]
pub mod replication {
    pub use crate::control::cluster;
    pub use crate::control::replication::replica;
}
