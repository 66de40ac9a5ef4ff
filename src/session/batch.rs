//! Commands of sessions that run later or on another core, and their replies.
//!
//! A [`Batch`] carries the commands that one core has for another in one tick, and comes back with their replies in the same memory: a steady
//! flow between two cores allocates nothing, and every batch is freed where it was made.

use std::ops::Range;

use bytes::Bytes;

use super::Routing;
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::keyspace::KeyHash;
use crate::observe::stats::CallResult;
use crate::resp::{Args, Mark, Out, Proto, Span};
use crate::runtime::SocketId;
use crate::transaction::watch::Watched;

/// Where a command comes from.
#[derive(Clone, Copy)]
pub struct Origin {
    /// Who waits for the reply.
    pub socket: SocketId,
    /// Its place in the connection's reply queue.
    pub sequence: u32,
    pub database: u16,
    pub proto: Proto,
    /// Whether it counts as an access to its keys.
    pub touches: bool,
    /// Whether the keys it reads are to be remembered.
    pub tracks: bool,
    /// Whether it comes from this node's primary.
    pub applied: bool,
    /// Whether commands of light clients may overtake it.
    pub heavy: bool,
    pub routing: Routing,
}

/// One command on its way to the core that owns its keys.
#[derive(Clone, Copy)]
pub struct Request {
    pub origin: Origin,
    pub command: CommandId,
    /// The slot of its key, if it has one and whoever sent it knew it.
    pub slot: Option<u16>,
    /// The hash of that key, once the core that executes it has looked.
    pub hash: Option<KeyHash>,
    /// Its bytes are the request as its client sent it.
    framed: bool,
    first_byte: usize,
    bytes: u32,
    first_span: usize,
    spans: u32,
    first_big: usize,
}

/// How a request went.
#[derive(Clone, Copy, Default)]
pub struct Response {
    /// Where its reply ends in `replies`; it begins where the one before ends.
    pub end: Mark,
    pub nanoseconds: u64,
    /// The size of its reply; saturates.
    pub reply_bytes: u32,
    pub result: CallResult,
    /// The reply was more than may wait for a client, and is left out: the client is to be closed.
    pub too_large: bool,
    /// It waits for a lock, and its reply comes in another batch.
    pub deferred: bool,
    /// The reply tells of writes that are not on disk, while replies wait for that.
    pub tells_of_unsaved: bool,
}

/// That a batch is one MULTI block, and runs as a whole or not at all.
pub struct Block {
    /// Keys that must not have changed since they were watched.
    pub watched: Vec<Watched>,
    pub verdict: Verdict,
}

/// What becomes of a block as a whole.
pub enum Verdict {
    Runs,
    /// A watched key has changed.
    Broken,
    /// The node's state forbids it; what EXEC answers.
    Refused(Error),
}

#[derive(Default)]
pub struct Batch {
    data: Vec<u8>,
    spans: Vec<Span>,
    bigs: Vec<Bytes>,
    pub requests: Vec<Request>,
    pub replies: Out,
    pub responses: Vec<Response>,
    pub block: Option<Box<Block>>,
    /// Of a script: the name of its user, if that is restricted.
    pub user: Option<Box<str>>,
}

/// A batch whose buffers have grown beyond this is not kept for reuse.
const KEEP_BYTES: usize = 256 * 1024;

impl Batch {
    /// Appends a command; how many bytes of arguments it has. `slot` is that of its key, if it has one and that is known.
    pub fn push(&mut self, origin: Origin, command: CommandId, args: &Args<'_>, slot: Option<u16>) -> usize {
        let (first_byte, first_span, first_big) = (self.data.len(), self.spans.len(), self.bigs.len());
        if let Some(frame) = args.frame() {
            let (_, spans, _) = args.parts();
            self.data.extend_from_slice(frame);
            self.spans.extend_from_slice(spans);
        } else {
            for i in 0..args.len() {
                match args.separate(i) {
                    Some(big) => {
                        self.spans.push(Span::separate(self.bigs.len() - first_big));
                        self.bigs.push(big.clone());
                    }
                    None => {
                        let arg = args.get(i);
                        self.spans.push(Span::inline(self.data.len() - first_byte, arg.len()));
                        self.data.extend_from_slice(arg);
                    }
                }
            }
        }
        self.requests.push(Request {
            origin,
            command,
            slot,
            hash: None,
            framed: args.frame().is_some(),
            first_byte,
            // The parser takes no request of more.
            bytes: (self.data.len() - first_byte) as u32,
            first_span,
            spans: args.len() as u32,
            first_big,
        });
        self.data.len() - first_byte + self.bigs[first_big..].iter().map(Bytes::len).sum::<usize>()
    }

    /// Bytes of arguments it carries, large ones not counted.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    /// Bytes it holds on to, large arguments included.
    pub fn held_bytes(&self) -> usize {
        let spans = self.spans.len() * size_of::<Span>();
        self.data.len() + spans + self.bigs.iter().map(Bytes::len).sum::<usize>()
    }

    /// Heavy and light clients never share a batch.
    #[inline]
    pub fn is_heavy(&self) -> bool {
        self.requests.first().is_some_and(|request| request.origin.heavy)
    }

    /// Whether every request has its response.
    pub fn is_executed(&self) -> bool {
        self.responses.len() == self.requests.len()
    }

    /// The arguments of a request.
    pub fn args(&self, request: &Request) -> Args<'_> {
        let data = &self.data[request.first_byte..request.first_byte + request.bytes as usize];
        let spans = &self.spans[request.first_span..request.first_span + request.spans as usize];
        if request.framed {
            return Args::framed(data, spans);
        }
        Args::new(data, spans, &self.bigs[request.first_big..])
    }

    /// Executes requests, those before them having been executed, with `execute`, which writes one reply and says how it went.
    pub fn execute(&mut self, which: Range<usize>, mut execute: impl FnMut(&Request, &Args<'_>, &mut Out) -> Response) {
        self.execute_while(which, |request, args, out| Some(execute(request, args, out)));
    }

    /// The same, but stops before the first request for which `execute` returns `None`.
    pub fn execute_while(
        &mut self,
        which: Range<usize>,
        mut execute: impl FnMut(&Request, &Args<'_>, &mut Out) -> Option<Response>,
    ) {
        let mut replies = std::mem::take(&mut self.replies);
        let mut responses = std::mem::take(&mut self.responses);
        for request in &self.requests[which] {
            let Some(response) = execute(request, &self.args(request), &mut replies) else { break };
            responses.push(response);
        }
        self.replies = replies;
        self.responses = responses;
    }

    /// Empties the batch for reuse; `None` if it has grown too large to keep.
    pub fn recycle(mut self: Box<Batch>) -> Option<Box<Batch>> {
        if self.data.capacity() + self.replies.buf.capacity() > KEEP_BYTES {
            return None;
        }
        self.data.clear();
        self.spans.clear();
        self.bigs.clear();
        self.requests.clear();
        self.replies.clear();
        self.responses.clear();
        self.block = None;
        self.user = None;
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::OwnedArgs;
    use crate::resp::parser::{Limits, Parser};

    /// The frame of a request, and its arguments.
    type Carried<'a> = (Option<&'a [u8]>, Vec<&'a [u8]>);

    #[test]
    fn requests_carry_what_their_clients_sent() {
        let origin = Origin {
            socket: SocketId { index: 0, generation: 0 },
            sequence: 0,
            database: 0,
            proto: Proto::Resp2,
            touches: true,
            tracks: false,
            routing: Routing::default(),
            applied: false,
            heavy: false,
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
        let carried: Vec<Carried<'_>> = batch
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
    }
}
