//! The files in which data survives: the append-only file, RDB files, and what checks both.
//!
//! Guarantees
//! - whatever a power loss leaves, the append-only file is a base and a prefix of what was appended behind it, which has everything that was synced
//! - the files are Redis's: names, forms and their order, so that a redis-server of version 7 goes on from them, and we from its
//!
//! What there is
//! - [`schedule`] says when a save point or a rewrite is due, and when a failed one is retried
//! - [`AofWriter`] says when the append-only file is written and synced (`appendfsync`); [`aof_threads`] do it
//! - [`AppendOnly`] is the append-only file: base, increments, manifest
//! - [`SnapshotFile`] is an RDB file on its way
//! - [`Lock`] keeps two processes from writing the same files
//! - [`side_files`] keep what is cut off or overwritten; [`leftovers`] removes temporary files of killed processes
//! - [`Annotation`] is a line between commands that says to which time, or to which place in a replication stream, the next bytes belong
//! - [`check`] is `basalt check-rdb` and `basalt check-aof`
//!
//! Knows nothing of cores, sockets or commands. Its driver is `replication/files/`, on the executor that owns the journal: SAVE and BGSAVE (`mod.rs`,
//! `saving.rs`), turning the append-only file on and off (`aof.rs`), loading at the start (`restore.rs`).

pub mod annotations;
pub mod aof_threads;
pub mod aof_writer;
pub mod append_only;
pub mod check;
mod error;
#[cfg(test)]
pub mod forgetful;
pub mod leftovers;
pub mod lock;
pub mod manifest;
pub mod schedule;
pub mod side_files;
pub mod snapshot_file;
pub mod storage;

pub use annotations::Annotation;
pub use aof_writer::AofWriter;
pub use append_only::{AppendOnly, Kind, Part};
pub use error::Error;
pub use lock::Lock;
pub use snapshot_file::{Destination, Destinations, SnapshotFile, Syncs};
pub use storage::{Disk, Storage};
