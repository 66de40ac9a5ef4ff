//! Replication links: `primary` serves replicas, and `replica` follows a primary.
//!
//! Each side is a state machine without sockets or a clock, with a thin driver.

pub mod status;
#[cfg(test)]
mod simulator;
pub mod replica;
pub mod primary;
