//! Persistence files: the append-only file, RDB files, and the checkers for both.
//!
//! Invariants
//! - After any power loss, the append-only file is a base plus a prefix of the later appends that includes everything
//!   synced.
//! - File names, formats and order match Redis's, so redis-server 7 and Basalt can each start from the other's files.
//!
//! Contents
//! - [`schedule`] decides when a save point or a rewrite is due, and when a failed one is retried.
//! - [`AofWriter`] decides when the append-only file is written and synced (`appendfsync`); [`aof_threads`] does the
//!   I/O.
//! - [`AppendOnly`] is the append-only file: base file, incremental files and manifest.
//! - [`SnapshotFile`] is an RDB file that is being written, and a [`spool`] is a temporary file for replication.
//!   [`page_cache`] keeps both out of memory.
//! - [`Lock`] keeps two processes from writing the same files.
//! - [`side_files`] keeps data that is truncated or overwritten; [`leftovers`] removes temporary files of killed
//!   processes.
//! - [`Annotation`] is a line between commands that gives the time or the replication position of the following bytes.
//! - [`checksums`] are the annotations that prove a file's content, and [`verify`] checks them before a load.
//! - [`bounds_file`] records how far the files of a group's member must reach.
//! - [`check`] implements `basalt check-rdb` and `basalt check-aof`.
//!
//! Knows nothing about shards, sockets or commands. `control/persistence/` drives it on the control executor: SAVE and
//! BGSAVE (`schedule.rs`, `saving.rs`), turning the append-only file on and off (`aof.rs`), and loading at start-up
//! (`restore/`).

pub(crate) mod annotations;
pub(crate) mod aof_threads;
pub mod aof_writer;
pub(crate) mod append_only;
pub(crate) mod bounds_file;
pub mod check;
pub(crate) mod checksums;
pub(crate) mod compressed;
mod error;
pub(crate) mod leftovers;
pub(crate) mod lock;
pub(crate) mod manifest;
pub(crate) mod page_cache;
pub(crate) mod patch;
pub(crate) mod schedule;
pub(crate) mod side_files;
#[cfg(test)]
pub(crate) mod simulated_disk;
pub(crate) mod snapshot_file;
pub mod spool;
pub(crate) mod storage;
pub(crate) mod verify;

pub use annotations::Annotation;
pub use aof_writer::AofWriter;
pub use append_only::{AppendOnly, Kind, Part};
pub use error::Error;
pub use lock::Lock;
pub use snapshot_file::{Cancellation, Destination, Destinations, SnapshotFile, Syncs};
pub use storage::{Disk, Storage};
