//! Replication links: `primary` serves replicas, and `replica` follows a primary.
//!
//! Each side is a state machine without sockets or a clock, with a thin driver. Between Basalt nodes, the data travels
//! in [`frames`].

pub mod frames;
pub(crate) mod primary;
pub mod replica;
#[cfg(test)]
mod simulator;
pub(crate) mod spools;
pub(crate) mod status;
