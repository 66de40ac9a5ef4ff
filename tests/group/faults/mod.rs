//! Checks that the keyspace of a group is linearisable under faults, with the checker `porcupine-rs`.
//!
//! `random` applies random faults under random clients. `omissions` shows that the same checker notices when a safety
//! rule is missing.

mod clients;
mod history;
mod model;
mod nemesis;
mod omissions;
mod random;
mod requests;
