//! Access control lists: users, their permission rules, the log of denials, and the ACL file.
//!
//! Rules are compiled when they are set. Each selector of a [`User`] holds one bit per command, and lists of key
//! patterns, channel patterns and databases. Users are immutable: a change creates a new `User`.
//!
//! Invariants
//! - A list of rules or a file is applied completely or not at all.
//! - Parsing a user's description as rules gives the same permissions.
//! - The keys that are checked are the same keys that routing and locking use (`commands/keys.rs`).
//! - Passwords are stored only as SHA-256 digests and compared in constant time.
//! - Checking an allowed command takes no lock.
//!
//! Depends on the command table and the configuration, and knows nothing about connections or shards.
//! `shard/pipeline/admission/acl.rs` runs the checks, and `shard/server/acl.rs` implements the commands.

pub(crate) mod absent;
mod check;
mod command_set;
pub(crate) mod file;
pub mod limits;
pub(crate) mod list;
pub(crate) mod log;
pub(crate) mod login;
pub(crate) mod member;
mod rules;
mod selector;
mod user;
mod users;
pub(crate) mod utilities;

pub use check::{Denial, Reason, Request};
pub use rules::Compiler;
pub use user::{DEFAULT_USER, User};
pub use users::{Change, Users};
