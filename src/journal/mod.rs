//! The journal: one ordered log of the writes of all shards, with a backlog for its readers.
//!
//! Each shard closes and numbers a tick's batch before it sends any output of that tick ([`log`]). Batches are ordered
//! by number ([`merge`]). Their bytes get offsets in a [`history`], and the latest are kept in the [`backlog`]. Readers
//! register with the [`stream`] as followers. The stream is on while it has a follower, and keeps the bytes that the
//! slowest one needs.
//!
//! Knows nothing about the readers.

pub(crate) mod backlog;
pub(crate) mod cursor;
pub(crate) mod history;
pub mod log;
pub(crate) mod merge;
pub(crate) mod packed;
mod sequencer;
pub(crate) mod stream;
pub(crate) mod written_keys;
