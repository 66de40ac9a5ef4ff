//! Checks that the keyspace of a group is linearisable under faults, with the checker `porcupine-rs`.
//!
//! `random` applies random faults under random clients. `omissions` shows that the same checker notices when a safety
//! rule is missing. `progress` has fixed schedules after which a group must not stay stuck. `cluster` applies the
//! random faults to three groups while slots move.

mod clients;
mod cluster;
mod history;
mod model;
mod mover;
mod nemesis;
mod omissions;
mod progress;
mod random;
mod requests;
