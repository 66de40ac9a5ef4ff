//! Black-box tests of groups: real members on loopback, with faults in their processes, files, clocks and network.

#[path = "../common/mod.rs"]
mod common;
#[path = "../differential/families/mod.rs"]
#[allow(dead_code)] // only partly used
mod families;
#[path = "../differential/generator.rs"]
#[allow(dead_code)]
mod generator;

mod cluster;
mod faults;
mod monitoring;
mod operation;
mod primary_port;
mod sentinel_port;
mod support;
mod uncommitted;
