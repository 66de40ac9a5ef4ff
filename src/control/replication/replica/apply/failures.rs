//! The reasons for which a stream ends, and the count and log of the primary's commands that have failed here.

use tracing::{error, warn};

use crate::control::replication::replica::stream::StreamError;
use crate::shard::replay;
use crate::types::left_out;

/// The maximum number of failed commands from the primary that are logged individually per second. Further failures are
/// only counted.
const MAX_ERRORS_LOGGED_PER_SECOND: u64 = 20;

/// Why a primary cannot be followed any further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FollowError {
    Stream(StreamError),
    /// A command that this node does not know, or not with this number of arguments.
    Unknown(String),
    /// A command that a primary never propagates.
    NotReplicated(String),
    /// A command that failed on this node, with its error.
    Failed {
        command: String,
        error: String,
    },
}

impl std::fmt::Display for FollowError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FollowError::Stream(error) => error.fmt(f),
            FollowError::Unknown(command) => {
                let note = left_out::command_note(command.as_bytes());
                write!(
                    f,
                    "it has sent the command '{command}'{note}, which is not known here in this form or under this name"
                )
            }
            FollowError::NotReplicated(command) => {
                write!(f, "it has sent the command '{command}', which a primary never propagates to replicas")
            }
            FollowError::Failed { command, error } => {
                write!(f, "its command '{command}' has failed here, where it should not: '{error}'")
            }
        }
    }
}

impl FollowError {
    /// Returns whether the error could have been caused by writes of the replica's own clients. An unknown command or
    /// an invalid argument cannot be caused that way.
    pub(crate) fn may_depend_on_data(&self) -> bool {
        matches!(self, FollowError::Failed { error, .. } if replay::may_depend_on_data(error.as_bytes()))
    }
}

impl std::error::Error for FollowError {}

impl From<StreamError> for FollowError {
    fn from(error: StreamError) -> FollowError {
        FollowError::Stream(error)
    }
}

#[derive(Default)]
pub(crate) struct Failures {
    /// Whether the node must not drop writes that do not fit in its memory.
    pub needs_all_writes: bool,
    /// The first failure since the last [`Failures::take`].
    failure: Option<FollowError>,
    /// The total number of commands from the primary that have failed.
    pub count: u64,
    unlogged_errors: u64,
    logged_errors: u64,
}

impl Failures {
    /// Notes that a command of the primary has failed.
    pub(crate) fn record(&mut self, message: &[u8], command: &str) {
        self.count += 1;
        // An OOM error does not end replication: a replica with its own memory limit (`replica-ignore-maxmemory no`) is
        // expected to keep only what fits.
        if self.needs_all_writes || !message.starts_with(b"OOM ") {
            let error = message.escape_ascii().to_string();
            let failure = FollowError::Failed { command: command.to_owned(), error };
            // Keep the first failure. The exception is a failure that a writable replica tolerates, which must not hide
            // a later, fatal one.
            if self.failure.as_ref().is_none_or(|first| first.may_depend_on_data() && !failure.may_depend_on_data()) {
                self.failure = Some(failure);
            }
        }
        if self.logged_errors >= MAX_ERRORS_LOGGED_PER_SECOND {
            self.unlogged_errors += 1;
            return;
        }
        self.logged_errors += 1;
        let message = String::from_utf8_lossy(message);
        error!(
            "== CRITICAL == This replica is sending an error to its master: '{message}' after processing the command '{command}'"
        );
    }

    /// Takes the first failure since the last call. From that command on, the data differs from the primary's.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<FollowError> {
        self.failure.take()
    }

    /// Logs the number of suppressed errors. Call it once per second.
    pub(crate) fn report(&mut self) {
        self.logged_errors = 0;
        let more = std::mem::take(&mut self.unlogged_errors);
        if more > 0 {
            warn!("{more} more commands from the master failed in the last second");
        }
    }
}
