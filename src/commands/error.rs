//! Error replies of commands, such as WRONGTYPE. The texts match Redis's byte for byte, because clients match on them.

use std::borrow::Cow;

use crate::keyspace::ValueError;
use crate::resp::Args;
use crate::tier::{UNREADABLE, Unreadable};

/// An error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    WrongType,
    NotInteger,
    NotFloat,
    Syntax,
    NoSuchKey,
    OutOfRange,
    OutOfMemory,
    /// The value is in the SSD tier. The shard fetches it, and runs the command again for the reply.
    Deferred,
    /// Any other text, including its code (`ERR ...`). Stored as bytes because it may echo client input.
    Text(Cow<'static, [u8]>),
}

impl Error {
    /// Creates an error from a static text that includes the error code.
    pub const fn text(text: &'static str) -> Error {
        Error::Text(Cow::Borrowed(text.as_bytes()))
    }

    /// Creates an error from an owned text that includes the error code.
    pub fn with(text: impl Into<Vec<u8>>) -> Error {
        Error::Text(Cow::Owned(text.into()))
    }

    /// Creates an error by concatenating `pieces`, which include the error code.
    pub fn concat(pieces: &[&[u8]]) -> Error {
        Error::with(pieces.concat())
    }

    /// Converts `error` for a command that has its own reply to a key of the wrong type.
    pub(crate) fn of_value(error: ValueError, wrong_type: Error) -> Error {
        if error == ValueError::WrongType { wrong_type } else { error.into() }
    }

    /// `ERR invalid expire time in 'NAME' command`.
    pub fn invalid_expire(command: &str) -> Error {
        Error::with(format!("ERR invalid expire time in '{command}' command"))
    }

    /// Returns `ERR wrong number of arguments for 'NAME' command`. `name` must be in lower case. For a subcommand it
    /// has the form `container|sub`.
    pub fn arity(name: &str) -> Error {
        Error::with(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// Returns the error for a subcommand call that passes the arity check, but whose argument count fits none of the
    /// subcommand's forms.
    pub fn subcommand_syntax(args: &Args<'_>) -> Error {
        let container = c_string(args.get(0)).to_ascii_uppercase();
        let what: &[u8] = b"ERR unknown subcommand or wrong number of arguments for '";
        Error::concat(&[what, clipped(args.get(1)), b"'. Try ", &container, b" HELP."])
    }

    /// Returns the reply text without its leading `-`.
    pub fn message(&self) -> &[u8] {
        match self {
            Error::WrongType => b"WRONGTYPE Operation against a key holding the wrong kind of value",
            Error::NotInteger => b"ERR value is not an integer or out of range",
            Error::NotFloat => b"ERR value is not a valid float",
            Error::Syntax => b"ERR syntax error",
            Error::NoSuchKey => b"ERR no such key",
            Error::OutOfRange => b"ERR index out of range",
            Error::OutOfMemory => b"OOM command not allowed when used memory > 'maxmemory'.",
            Error::Deferred => b"ERR the value was not fetched from the SSD tier",
            Error::Text(text) => text,
        }
    }
}

/// Formats the error text as lossy UTF-8.
impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.message()))
    }
}

impl From<ValueError> for Error {
    fn from(error: ValueError) -> Error {
        match error {
            ValueError::WrongType => Error::WrongType,
            ValueError::Unreadable => Unreadable.into(),
            ValueError::Deferred => Error::Deferred,
        }
    }
}

impl From<Unreadable> for Error {
    fn from(_: Unreadable) -> Error {
        Error::text(UNREADABLE)
    }
}

/// The result of a command handler: `Ok` if it wrote its reply, or the error to send as the reply.
pub type Outcome = Result<(), Error>;

/// The maximum number of bytes of an unknown command name that an error message quotes. The same limit applies to the
/// quoted arguments.
pub(super) const MAX_QUOTED_BYTES_IN_ERROR: usize = 128;

/// Truncates `arg` at its first NUL byte, as C would.
pub fn c_string(arg: &[u8]) -> &[u8] {
    arg.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Returns the prefix of `word` that an error echoes.
pub fn clipped(word: &[u8]) -> &[u8] {
    let text = c_string(word);
    &text[..text.len().min(MAX_QUOTED_BYTES_IN_ERROR)]
}
