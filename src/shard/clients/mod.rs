//! Client I/O on one shard: listening, accepting, reading, sending, closing, moving and pausing, plus pub/sub messages
//! and invalidations. Per-client state is in [`crate::session`].

mod connections;
mod handover;
pub mod in_process;
pub mod listeners;
pub mod pauses;
mod tls;
