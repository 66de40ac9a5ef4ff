//! A client's credit: the part of the headroom that is set aside for its current request. `shard/clients/credit.rs`
//! grants it.

use super::client::{Client, PauseReason};
use crate::base::transit::Reservation;

/// The state of the credit for a client's next reply.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReplyCredit {
    #[default]
    None,
    Awaited,
    /// The wait is over, and the command has yet to run.
    Granted,
}

#[derive(Default)]
pub(crate) struct Credit {
    pub grant: Option<Grant>,
    pub reply: ReplyCredit,
    /// Whether the rest of the client's request waits in its socket.
    pub awaits_input: bool,
}

#[derive(Default)]
pub(crate) struct Grant {
    pub reservation: Reservation,
    /// The unexecuted input that the client may hold.
    pub input_bytes: usize,
    /// The value of [`Client::begun_requests`] at which the credit has served its purpose.
    pub until_request: u64,
}

impl Client {
    /// Returns the number of requests that have begun to run. It stays the same while a MULTI block is queued.
    pub(crate) fn begun_requests(&self) -> u64 {
        let queued = self.block.queued.as_ref().map_or(0, |multi| multi.batch.requests.len());
        self.traffic.commands.saturating_sub(queued as u64)
    }

    /// Returns whether a command has begun whose reply is not built yet.
    pub(crate) fn has_commands_in_flight(&self) -> bool {
        !self.output.replies.is_empty() || self.paused_by.has(PauseReason::WORKING)
    }
}
