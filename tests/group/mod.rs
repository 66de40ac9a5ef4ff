//! Black-box tests of groups: real members on loopback, with faults in their processes, files, clocks and network.

mod cluster;
mod faults;
mod last_replies;
mod monitoring;
mod notices;
pub(crate) mod operation;
mod owed_replies;
mod primary_port;
mod sentinel_port;
pub(crate) mod support;
mod uncommitted;
