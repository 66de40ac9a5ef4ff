//! Batches of client commands that run later or on another shard, and their replies.
//!
//! A [`Batch`] carries the commands that one shard sends to another in one tick (event loop iteration), and returns
//! with the replies in the same allocation. Steady traffic between two shards therefore allocates nothing, and every
//! batch is freed by the shard that created it.

use std::ops::Range;

use super::Routing;
use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::keyspace::KeyHash;
use crate::observe::stats::CallResult;
use crate::resp::{ArgStream, Args, ArgsAt, Mark, Out, Overflow, Proto};
use crate::runtime::SocketId;
use crate::session::hold::Hold;
use crate::transaction::watch::Watched;

/// The client and session settings that a command runs with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The connection that awaits the reply.
    pub socket: SocketId,
    /// The reply's sequence number in the connection's reply queue.
    pub sequence: u32,
    pub database: u16,
    pub proto: Proto,
    /// Whether the command counts as an access to its keys (false under CLIENT NO-TOUCH).
    pub touches: bool,
    /// Whether the keys that the command reads are tracked for client-side caching.
    pub tracks: bool,
    /// Whether the command comes from this node's primary.
    pub from_primary: bool,
    /// Whether the client is classified as heavy, because it sends long pipelines or slow commands (see `usage.rs`).
    /// Commands of other clients may then run before this command.
    pub heavy: bool,
    /// Whether the command has waited for the credit for its reply, and so is not dropped again.
    pub has_credit: bool,
    /// Whether an earlier run of the command has counted its keyspace hits and misses.
    pub has_counted_lookups: bool,
    pub routing: Routing,
}

/// A command sent to the shard that owns its keys.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub origin: Origin,
    pub command: CommandId,
    /// The slot of the command's key, if it has a key and the sender knew the slot.
    pub slot: Option<u16>,
    /// The hash of the command's key, once it has been computed.
    pub hash: Option<KeyHash>,
    args: ArgsAt,
}

/// The result of executing a request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Response {
    /// The position in `Batch::replies` at which this reply ends. The reply starts where the previous reply ends.
    pub end: Mark,
    pub nanoseconds: u64,
    /// The size of the reply, saturating at `u32::MAX`.
    pub reply_bytes: u32,
    pub result: CallResult,
    pub overflow: Overflow,
    /// Whether the request is waiting for a lock, so that its reply comes in a later batch.
    pub deferred: bool,
    /// What the reply must wait for in the reply gate.
    pub hold: Hold,
}

/// Marks a batch as one MULTI block, which runs completely or not at all.
pub(crate) struct Block {
    /// Keys that must not have changed since they were watched.
    pub watched: Vec<Watched>,
    pub verdict: Verdict,
}

/// The outcome of a MULTI block as a whole.
pub(crate) enum Verdict {
    Runs,
    /// A watched key has changed.
    WatchFailed,
    /// The node's current state does not allow the MULTI block to run. Holds the error reply for EXEC.
    Refused(Error),
}

#[derive(Default)]
pub(crate) struct Batch {
    args: ArgStream,
    pub requests: Vec<Request>,
    pub replies: Out,
    pub responses: Vec<Response>,
    pub block: Option<Box<Block>>,
    /// The name of the script's ACL user. Set only if the batch holds a script and that user is restricted.
    pub user: Option<Box<str>>,
    transit: Transit,
}

/// A batch whose buffers have grown beyond this is not kept for reuse.
const MAX_REUSED_BYTES: usize = 256 * 1024;

impl Batch {
    /// Appends a command and returns the size of its arguments in bytes. `slot` is the slot of its key, if known.
    pub(crate) fn push(&mut self, origin: Origin, command: CommandId, args: &Args<'_>, slot: Option<u16>) -> usize {
        self.requests.push(Request { origin, command, slot, hash: None, args: self.args.end() });
        self.count();
        self.args.push(args)
    }

    #[inline]
    fn count(&mut self) {
        self.transit.cover([capacity_of(&self.requests), capacity_of(&self.responses), size_of::<Batch>()]);
    }

    /// Returns the memory that the arguments take, excluding large ones that are stored separately.
    pub(crate) fn bytes(&self) -> usize {
        self.args.copied_bytes()
    }

    /// Returns the size of all arguments with their spans. The limits on a client's queued commands apply to it.
    pub(crate) fn held_bytes(&self) -> usize {
        self.args.copied_bytes() - self.requests.len() * ArgStream::HEADER_BYTES + self.args.large_bytes()
    }

    /// Returns the memory in transit that the requests take.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.transit.bytes() + self.args.allocated_bytes()
    }

    /// Returns whether the batch belongs to heavy clients, which send long pipelines or slow commands. Their commands
    /// never share a batch with those of other clients.
    #[inline]
    pub(crate) fn is_heavy(&self) -> bool {
        self.requests.first().is_some_and(|request| request.origin.heavy)
    }

    /// Returns whether every request has a response.
    pub(crate) fn is_executed(&self) -> bool {
        self.responses.len() == self.requests.len()
    }

    /// Returns the arguments of a request.
    #[inline]
    pub(crate) fn args(&self, request: &Request) -> Args<'_> {
        self.args.get(request.args)
    }

    /// Iterates over the commands with their arguments.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (CommandId, Args<'_>)> {
        self.requests.iter().map(|request| (request.command, self.args(request)))
    }

    /// Calls `execute` for each request in the index range `which`. The callback must write exactly one reply and
    /// return a `Response`. All requests before that range must already have been executed.
    pub(crate) fn execute(
        &mut self,
        which: Range<usize>,
        mut execute: impl FnMut(&Request, &Args<'_>, &mut Out) -> Response,
    ) {
        self.execute_while(which, |request, args, out| Some(execute(request, args, out)));
    }

    /// Like [`Batch::execute`], but stops at the first request for which `execute` returns `None`.
    pub(crate) fn execute_while(
        &mut self,
        which: Range<usize>,
        mut execute: impl FnMut(&Request, &Args<'_>, &mut Out) -> Option<Response>,
    ) {
        self.responses.reserve(which.len());
        self.count();
        let mut replies = std::mem::take(&mut self.replies);
        let mut responses = std::mem::take(&mut self.responses);
        for request in &self.requests[which] {
            let Some(response) = execute(request, &self.args(request), &mut replies) else { break };
            responses.push(response);
        }
        self.replies = replies;
        self.responses = responses;
    }

    /// Empties the batch for reuse. Returns `None` if it has grown too large to keep.
    pub(crate) fn recycle(mut self: Box<Batch>) -> Option<Box<Batch>> {
        if self.args.capacity() + self.replies.buf.capacity() > threshold!(MAX_REUSED_BYTES) {
            return None;
        }
        self.clear();
        Some(self)
    }

    pub(crate) fn clear(&mut self) {
        self.args.clear();
        self.requests.clear();
        self.replies.clear();
        self.responses.clear();
        self.block = None;
        self.user = None;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::resp::parser::{Limits, Parser};
    use crate::resp::{OwnedArgs, Span};

    /// The frame of a request, and its arguments.
    type FrameAndArguments<'a> = (Option<&'a [u8]>, Vec<&'a [u8]>);

    #[test]
    fn requests_preserve_frames_and_arguments() {
        let origin = Origin {
            socket: SocketId { index: 0, generation: 0 },
            sequence: 0,
            database: 0,
            proto: Proto::Resp2,
            touches: true,
            tracks: false,
            routing: Routing::default(),
            from_primary: false,
            heavy: false,
            has_credit: false,
            has_counted_lookups: false,
        };
        let frames: [&[u8]; 2] = [b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n12\r\n", b"*2\r\n$3\r\nGET\r\n$1\r\nb\r\n"];
        let mut large = OwnedArgs::from_iter(["SET", "c"]);
        large.push_separate(Bytes::from(vec![b'x'; 100]));
        let mut batch = Batch::default();
        let mut parser = Parser::default();
        for frame in frames {
            assert!(parser.parse(frame, &Limits::default()).is_ok());
            batch.push(origin, CommandId(1), &parser.args(frame), None);
            batch.push(origin, CommandId(2), &large.args(), None);
            batch.push(origin, CommandId(3), &OwnedArgs::from_iter(["DEL", "d", ""]).args(), None);
        }
        let carried: Vec<FrameAndArguments<'_>> = batch
            .requests
            .iter()
            .map(|request| batch.args(request))
            .map(|args| (args.frame(), (0..args.len()).map(|i| args.get(i)).collect()))
            .collect();
        let value = [b'x'; 100];
        let (set, del): (Vec<&[u8]>, Vec<&[u8]>) = (vec![b"SET", b"c", &value], vec![b"DEL", b"d", b""]);
        let expected = [
            (Some(frames[0]), vec![&b"SET"[..], b"a", b"12"]),
            (None, set.clone()),
            (None, del.clone()),
            (Some(frames[1]), vec![&b"GET"[..], b"b"]),
            (None, set),
            (None, del),
        ];
        assert_eq!(carried, expected);
        let (words, spans) = (2 * "SETcDELd".len() + 2 * value.len(), 3 + 2 + 4 * 3);
        assert_eq!(batch.held_bytes(), frames.concat().len() + words + spans * size_of::<Span>());
    }
}
