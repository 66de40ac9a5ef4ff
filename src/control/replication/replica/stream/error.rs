//! The errors that end a stream.

use crate::resp::parser::ProtocolError;

/// Why the stream cannot be followed any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamError {
    Protocol(ProtocolError),
    /// A MULTI block exceeds this size limit.
    TooLargeBlock(usize),
    /// SELECT of a database that this node does not have.
    NoSuchDatabase,
    /// A line in an append-only file starts with this byte, and is neither a command nor an annotation.
    NoCommand(u8),
}

impl std::fmt::Display for StreamError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StreamError::Protocol(error) => {
                write!(f, "what it has sent is no command: {}", error.to_string().escape_debug())
            }
            StreamError::TooLargeBlock(limit) => {
                write!(f, "it has sent a MULTI block of more than {limit} bytes")
            }
            StreamError::NoCommand(byte) => write!(f, "expected '*', read '{}'", byte.escape_ascii()),
            StreamError::NoSuchDatabase => f.write_str("it has selected a database beyond 'databases'"),
        }
    }
}

impl std::error::Error for StreamError {}

impl From<ProtocolError> for StreamError {
    fn from(error: ProtocolError) -> StreamError {
        StreamError::Protocol(error)
    }
}
