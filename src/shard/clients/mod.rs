//! Client I/O on one shard: listening, accepting, reading, sending, closing, moving and pausing, plus pub/sub messages
//! and invalidations. Per-client state is in [`crate::session`].

pub mod caching;
mod connections;
mod handover;
pub mod in_process;
pub mod listeners;
pub mod moves;
pub mod pauses;
pub mod publish;
mod tls;
