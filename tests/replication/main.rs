//! Primaries and replicas, Basalt's and Redis's in either role, and the Sentinels that look after them.

#[path = "../common/mod.rs"]
mod common;
#[path = "../differential/families/mod.rs"]
#[allow(dead_code)] // the load uses a part
mod families;
#[path = "../differential/generator.rs"]
#[allow(dead_code)]
mod generator;

mod busy_scripts;
mod damage;
mod deployed;
mod digests;
mod empty_primary;
mod failover;
mod following;
mod interrupted_loads;
mod links;
mod matrix;
mod member_expiry;
mod newer_commands;
mod own_sentinel;
mod rules;
mod sentinel;
mod sentinel_harm;
mod sentinel_losses;
mod stream;
mod support;
