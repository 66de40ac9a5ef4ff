//! A client's credit: the part of the headroom that is set aside for its current request. `shard/clients/credit.rs`
//! grants it.

use super::batch::Batch;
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

impl ReplyCredit {
    pub(crate) fn is_granted(self) -> bool {
        self == ReplyCredit::Granted
    }
}

/// The result of a command that must run again when its reply of `bytes` has room.
#[derive(Clone, Copy)]
pub(crate) struct Dropped {
    pub bytes: usize,
}

#[derive(Default)]
pub(crate) struct Credit {
    pub grant: Option<Box<Grant>>,
    pub reply: ReplyCredit,
    /// Whether the rest of the client's request waits in its socket.
    pub awaits_input: bool,
    /// The command that begins its transaction anew when the credit is granted.
    pub retry: Option<Box<Batch>>,
}

#[derive(Default)]
pub(crate) struct Grant {
    pub reservation: Reservation,
    /// The unexecuted input that the client may hold.
    pub input_bytes: usize,
    /// The part of the reservation that is for a large value whose buffer does not exist yet.
    pub value_bytes: usize,
    /// The size of the reply that the client has waited for.
    pub reply_bytes: usize,
    /// The value of [`Client::begun_requests`] at which the credit has served its purpose.
    pub until_request: u64,
}

impl Client {
    /// Returns the number of requests that have begun to run. It stays the same while a MULTI block is queued.
    pub(crate) fn begun_requests(&self) -> u64 {
        let queued = self.block.queued.as_ref().map_or(0, |multi| multi.batch.requests.len());
        self.traffic.commands.saturating_sub(queued as u64)
    }

    /// Returns whether a blocked command has been woken, and has yet to run with credit.
    pub(crate) fn is_dropped_reader(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.is_dropped)
    }

    /// Returns whether a command has begun whose reply is not built yet.
    pub(crate) fn has_commands_in_flight(&self) -> bool {
        !self.output.replies.is_empty() || self.paused_by.has(PauseReason::WORKING)
    }
}
