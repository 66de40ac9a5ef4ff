//! The suites that start a server. They are one program, so that their shared harness is compiled once.
//!
//! A test's name begins with its suite: `cargo test --test suites persistence::` runs one suite.

mod common;

mod atomicity;
mod cluster;
mod commands;
mod differential;
mod group;
mod persistence;
mod replication;
mod server;
mod upgrade;
