//! Replication tests, with Basalt and Redis as both primary and replica, and with Sentinels.

#[path = "../common/mod.rs"]
mod common;
#[path = "../differential/families/mod.rs"]
#[allow(dead_code)] // only partly used
mod families;
#[path = "../differential/generator.rs"]
#[allow(dead_code)]
mod generator;

mod bloom;
mod busy_scripts;
mod damage;
mod deployed;
mod dialects;
mod digests;
mod empty_primary;
mod equality;
mod every_write;
mod failover;
mod following;
mod frames;
mod full_syncs;
mod import_mode;
mod interrupted_loads;
mod json;
mod large_records;
mod links;
mod matrix;
mod member_expiry;
mod newer_commands;
mod newer_streams;
mod newer_versions;
mod older_replicas;
mod own_sentinel;
mod parallel_apply;
mod peers;
mod pipelines;
mod repair;
mod rules;
mod sentinel;
mod sentinel_hostile;
mod sentinel_losses;
mod stream;
mod support;
