//! Checks that the keyspace of a group is linearisable under faults, with the checker `porcupine-rs`.
//!
//! `random` applies random faults under random clients. `omissions` shows that the same checker notices when a safety
//! rule is missing. `progress` has fixed schedules after which a group must not stay stuck.

mod clients;
mod history;
mod model;
mod nemesis;
mod omissions;
mod progress;
mod random;
mod requests;
