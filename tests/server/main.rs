//! Tests of a single node: start-up and shutdown, configuration, connections, the wire protocol, sessions, tools and
//! drivers.

#[path = "../common/mod.rs"]
mod common;

mod acl;
mod admin;
mod balancing;
mod check_config;
mod churn;
mod client_memory;
mod client_tools;
mod clock_jumps;
mod command_line;
mod compaction;
mod config_files;
mod configuration;
mod connection_moves;
mod connections;
mod core_endpoints;
mod dormant_shards;
mod epoll;
mod executors;
mod group_tools;
mod growth;
mod health;
mod hosts;
mod implicit_tags;
mod large_host;
mod log_output;
mod memory_limit;
mod metrics;
mod miss_ratio;
mod peer_directives;
mod pinning;
mod pressure;
mod protocol;
mod reply_order;
mod sessions;
mod slot_moves;
mod startup;
mod tls;
mod top;
mod usage;
