//! The Redis serialisation protocol (RESP), versions 2 and 3: request parsing and reply writing.
//!
//! Invariants
//! - A request is parsed in place, however it is fragmented.
//! - No input makes the parser panic or hold more than the configured limits.
//! - Replies match Redis byte for byte.
//!
//! Knows nothing about commands, connections or sockets.

mod args;
mod attachment;
mod double;
pub mod parser;
pub(crate) mod reply;
mod writer;

pub(crate) use args::LargeArgs;
pub use args::{Args, OwnedArgs, Span};
pub(crate) use attachment::MAX_REPLY_BYTES;
#[cfg(test)]
pub(crate) use attachment::PIECE_BYTES;
pub use attachment::{Attachment, POOL_BYTES, Pool, RandomDraws};
pub use double::DoubleText;
#[cfg(test)]
pub use writer::written;
pub use writer::{ATTACH_MIN_BYTES, Mark, Out, Proto, Writer, write_command};
pub(crate) use writer::{BLOCK_BYTES, Overflow, auth_command, write_bulk};
