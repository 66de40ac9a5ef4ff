//! Black-box tests of groups: real members on loopback, with faults in their processes, files, clocks and network.

#[path = "../common/mod.rs"]
mod common;

mod faults;
mod monitoring;
mod operation;
mod primary_port;
mod sentinel_port;
mod support;
mod uncommitted;
