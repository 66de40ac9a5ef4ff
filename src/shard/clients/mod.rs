//! The I/O of a core's clients: listening, accepting, reading, sending, closing; moves; pauses; and what they are sent beside replies: pub/sub messages and
//! invalidations. What is kept for each client is in [`crate::session`].

pub mod caching;
mod connections;
mod handover;
pub mod in_process;
pub mod listeners;
pub mod moves;
pub mod pauses;
pub mod publish;
mod tls;
