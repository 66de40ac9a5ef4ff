//! The Redis serialisation protocol (RESP), versions 2 and 3: request parsing and reply writing.
//!
//! Invariants
//! - A request is parsed in place, however it is fragmented.
//! - No input makes the parser panic or hold more than the configured limits.
//! - Replies match Redis byte for byte.
//!
//! Knows nothing about commands, connections or sockets.

#[expect(unsafe_code)]
mod arg_stream;
mod args;
mod attachment;
mod cold;
mod double;
pub(crate) mod framing;
mod output;
pub mod parser;
pub(crate) mod reply;
mod verify;
mod writer;

pub(crate) use arg_stream::{ArgStream, ArgsAt};
pub(crate) use args::LargeArgs;
pub use args::{Args, OwnedArgs, Span};
pub(crate) use attachment::MAX_REPLY_BYTES;
#[cfg(test)]
pub(crate) use attachment::PIECE_BYTES;
pub use attachment::{Attachment, POOL_BYTES, Pool, RandomDraws};
pub(crate) use cold::{ColdOutput, Render};
pub use double::DoubleText;
pub(crate) use output::{BLOCK_BYTES, Overflow};
pub use output::{Mark, Out, SMALL_REPLY_BYTES};
#[cfg(any(test, fuzzing))]
pub use writer::written;
pub use writer::{ATTACH_MIN_BYTES, Position, Proto, Writer, write_command};
pub(crate) use writer::{BULK_FRAME_BYTES, auth_command, write_bulk};
