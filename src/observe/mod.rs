//! Observability: INFO, SLOWLOG, COMMANDLOG, HOTKEYS, LATENCY, MEMORY, MONITOR, DEBUG DIGEST and the CLUSTER view of
//! the shards, plus logging and running as a daemon.
//!
//! Each shard has its own counters, so counting needs no atomics. Commands report a merge of all shards' counters,
//! computed by pure functions. Field names, reply formats and error texts match Redis.
//!
//! The statistics modules know about counters, samples and reply writers, but not about connections, sockets, clocks or
//! other shards. Time is passed in as an argument.

pub mod cluster_view;
pub mod commandlog;
pub mod daemon;
pub mod digest;
pub mod histogram;
pub mod hotkeys;
pub mod info;
mod info_text;
pub mod latency;
pub mod latency_report;
pub mod logging;
pub mod lolwut;
pub mod memory;
pub mod monitor;
pub mod persistence;
pub mod replication;
mod replication_text;
pub mod slot_stats;
pub mod stats;
