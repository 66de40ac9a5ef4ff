//! Observability: INFO, SLOWLOG, COMMANDLOG, HOTKEYS, LATENCY, MEMORY, MONITOR, DEBUG DIGEST and the CLUSTER view of
//! the shards, plus logging, crash reports and running as a daemon.
//!
//! Each shard has its own counters, so counting needs no atomics. Commands report a merge of all shards' counters,
//! computed by pure functions. Field names, reply formats and error texts match Redis.
//!
//! The statistics modules know about counters, samples and reply writers, but not about connections, sockets, clocks or
//! other shards. Time is passed in as an argument.

pub(crate) mod cluster_groups;
pub(crate) mod cluster_view;
pub(crate) mod commandlog;
pub(crate) mod crash;
#[expect(unsafe_code)]
pub(crate) mod daemon;
pub mod digest;
pub(crate) mod group;
pub(crate) mod histogram;
pub mod hotkeys;
pub(crate) mod info;
mod info_text;
pub(crate) mod latency;
pub(crate) mod latency_report;
mod log_line;
pub(crate) mod logging;
pub(crate) mod lolwut;
pub(crate) mod memory;
pub(crate) mod monitor;
pub(crate) mod oom_score;
pub(crate) mod persistence;
#[expect(unsafe_code)]
pub(crate) mod process_title;
pub(crate) mod replication;
mod replication_text;
pub(crate) mod slot_stats;
pub(crate) mod stats;
mod syslog;
pub(crate) mod verification;
