//! One connected client: its session, its unparsed input, its replies.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use super::batch::Origin;
use super::limits::{REPLIES_WAITING, REQUESTED_BYTES};
use super::multi::{Multi, Running};
use super::placement::Placement;
use super::query_buffer::QueryBuffer;
use super::reply_queue::Replies;
use super::usage::Usage;
use super::{Routing, Session};
use crate::acl::Users;
use crate::base::memory::Uncounted;
use crate::commands::blocking::AtTimeout;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::replication::ReplicaCapabilities;
use crate::net::Ends;
use crate::resp::parser::Parser;
use crate::resp::{Mark, Out, OwnedArgs};
use crate::runtime::{ExecutorId, SocketId};
use crate::tracking::Settings;
use crate::transaction::waiters::Waiter;
use crate::transaction::watch::{WatchList, Watched};

/// Bytes in.
#[derive(Default)]
pub struct Input {
    pub parser: Parser,
    /// Bytes of an incomplete command, or of commands that wait for the client to go on.
    pub bytes: QueryBuffer,
    /// The command at the front of `bytes` is parsed already and this long.
    pub parsed: Option<usize>,
    /// The client sends no more.
    pub ended: bool,
}

/// A client with its input apart, so that a command can refer to the one while it changes the other.
pub struct Connection {
    pub input: Input,
    pub client: Client,
}

/// Why a client's next command does not run yet. A set; empty means go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PauseReason(u16);

impl PauseReason {
    /// The next command waits for the replies of all before it.
    pub const BARRIER: PauseReason = PauseReason(1);
    /// A coordinator task works on its command.
    pub const TASK: PauseReason = PauseReason(1 << 1);
    /// The way to another core is full, or slots are about to change their core.
    pub const OUTBOX: PauseReason = PauseReason(1 << 2);
    /// The client does not read what it asked for.
    pub const OUTPUT: PauseReason = PauseReason(1 << 3);
    /// CLIENT PAUSE.
    pub const PAUSE: PauseReason = PauseReason(1 << 4);
    /// It had its share of this tick.
    pub const TURN: PauseReason = PauseReason(1 << 5);
    /// Nothing more is read: the connection ends when its replies are out.
    pub const ENDING: PauseReason = PauseReason(1 << 6);
    /// Too many of its replies are still with other cores.
    pub const REPLIES: PauseReason = PauseReason(1 << 7);
    /// A command or block over several cores is under way.
    pub const TRANSACTION: PauseReason = PauseReason(1 << 8);
    /// Its command waits for a key, or for the time.
    pub const BLOCKED: PauseReason = PauseReason(1 << 9);
    /// It goes to the replication executor.
    pub const LEAVING: PauseReason = PauseReason(1 << 10);
    /// Eviction has to make room for its next command.
    pub const MEMORY: PauseReason = PauseReason(1 << 11);
    /// Its next command reads what the stream of the primary may be about to change.
    pub const STREAM: PauseReason = PauseReason(1 << 12);
    /// It is about to move to another core.
    pub const MOVING: PauseReason = PauseReason(1 << 13);
    /// It is heavy, and waits for a time slice.
    pub const SLICE: PauseReason = PauseReason(1 << 14);
    /// A command is at work that has not answered yet.
    pub const WORKING: PauseReason = PauseReason(PauseReason::TASK.0 | PauseReason::TRANSACTION.0);

    #[inline]
    pub fn any(self) -> bool {
        self.0 != 0
    }

    pub fn has(self, other: PauseReason) -> bool {
        self.0 & other.0 != 0
    }

    pub fn add(&mut self, other: PauseReason) {
        self.0 |= other.0;
    }

    pub fn remove(&mut self, other: PauseReason) {
        self.0 &= !other.0;
    }
}

/// A place in a client's output, between two replies.
#[derive(Clone, Copy)]
pub struct ReplyStart {
    out: Mark,
    /// Replies before it that wait behind those of other cores.
    waiting: usize,
}

/// Who a client is.
pub struct About {
    pub ends: Ends,
    /// The path of the UNIX socket it came through.
    pub unix_path: Option<String>,
    pub name: String,
    pub lib_name: String,
    pub lib_version: String,
    /// CLIENT CAPA redirect. RESET leaves it, as in Valkey.
    pub follows_redirects: bool,
    pub connected_ms: u64,
    /// What it has said of itself with REPLCONF.
    pub capabilities: Option<Box<ReplicaCapabilities>>,
}

/// What has come and gone in a client's whole life.
#[derive(Default)]
pub struct Traffic {
    pub last_command: Option<CommandId>,
    pub active_ms: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub commands: u64,
    pub usage: Usage,
}

/// MULTI and WATCH of a client.
#[derive(Default)]
pub struct Block {
    /// What waits for EXEC.
    pub queued: Option<Box<Multi>>,
    /// What EXEC runs.
    pub running: Option<Box<Running>>,
    /// The last transaction that it has begun on this core.
    pub transaction: Option<usize>,
    /// The keys that the next EXEC depends on.
    pub watched: WatchList,
    /// The keys that the running EXEC depended on.
    pub unwatch_after: Vec<Watched>,
}

/// A command that waits, with its client.
pub struct Blocked {
    pub waiter: Waiter,
    pub command: CommandId,
    pub args: OwnedArgs,
    pub database: usize,
    pub touches: bool,
    /// The arguments that name the keys it waits for.
    pub keys: Range<usize>,
    pub until_ms: Option<u64>,
    pub at_timeout: AtTimeout,
    /// The argument that names another key which it needs while it is served.
    pub beside: Option<usize>,
    /// What the replication executor knows it by, if it waits for replicas there.
    pub acknowledgements: Option<u64>,
    /// What its attempts have taken so far.
    pub nanoseconds: u64,
}

/// Which other cores keep what a client has sent them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kept {
    #[default]
    Nowhere,
    Everywhere,
    /// Everywhere but there, where the reply is to come from that all others wait behind.
    NotOn(ExecutorId),
}

impl Kept {
    pub fn is_on(self, core: ExecutorId) -> bool {
        match self {
            Kept::Nowhere => false,
            Kept::Everywhere => true,
            Kept::NotOn(other) => core != other,
        }
    }
}

/// What a client is to get.
pub struct Output {
    pub replies: Replies,
    /// Replies to be sent next.
    pub ready: Out,
    /// They tell of writes that are not on disk, while replies wait for that.
    pub tells_of_unsaved: bool,
    /// Replies that wait until everything below that number is on disk.
    pub unsaved: Option<Box<(u64, Out)>>,
    /// What follows the reply of the task at work.
    pub held: Option<Box<Out>>,
    /// The command at work is not to be answered.
    pub muted: bool,
    /// Bytes held for the send in flight; 0 if there is none.
    pub sending_bytes: usize,
    /// When that send began, or went on last.
    pub sent_ms: u64,
    /// When the commands began to run that are being answered, if they all arrived together.
    pub pipeline_began_ms: Option<u64>,
    /// Whether the client is in the shard's list of those with something to send.
    pub queued: bool,
    /// Where its commands are kept, as it does not read.
    pub kept: Kept,
    /// Since when its output is above the soft limit.
    pub over_soft_limit: Option<Instant>,
    /// Changes to keys were not told to it, as it does not take what waits for it: once it has, it hears that any key may have changed.
    pub missed_changes: bool,
    /// The memory that tells it of evicted keys and is not on its way yet.
    pub uncounted: Uncounted,
    /// A message has taken its output above the hard limit: it gets no more, and is closed at the end of the tick.
    pub overflowed: bool,
}

/// A connection as a core serves it, without its input.
pub struct Client {
    pub id: u64,
    pub socket: SocketId,
    pub about: About,
    pub session: Session,
    pub traffic: Traffic,
    pub placement: Placement,
    pub block: Block,
    pub output: Output,
    /// Why its next command does not run yet.
    pub paused_by: PauseReason,
    /// The command that waits.
    pub blocked: Option<Box<Blocked>>,
    pub monitor: bool,
    /// It has subscriptions, to channels, patterns or shard channels.
    pub subscribed: bool,
    /// CLIENT TRACKING, while it is on.
    pub tracking: Option<Box<Settings>>,
    /// The keys that its next command reads are to be remembered.
    pub tracks: bool,
    /// Of its latest command, in cluster mode.
    pub routing: Routing,
    /// It has sent a command that writes, so WAIT has something to wait for.
    pub wrote: bool,
    /// It is gone, and stays only until its block has run.
    pub leaving: bool,
    /// It is to be handed over, with its PSYNC.
    pub leaves: Option<Box<(OwnedArgs, ReplicaCapabilities)>>,
}

impl Client {
    pub fn new(
        id: u64,
        socket: SocketId,
        ends: Ends,
        unix_path: Option<String>,
        session: Session,
        now_ms: u64,
    ) -> Client {
        let is_ipv6 = ends.peer.is_some_and(|peer| peer.ip().to_canonical().is_ipv6());
        let about = About {
            ends,
            unix_path,
            name: String::new(),
            lib_name: String::new(),
            lib_version: String::new(),
            follows_redirects: false,
            connected_ms: now_ms,
            capabilities: None,
        };
        let output = Output {
            replies: Replies::default(),
            ready: Out::default(),
            tells_of_unsaved: false,
            unsaved: None,
            held: None,
            muted: false,
            sending_bytes: 0,
            sent_ms: now_ms,
            pipeline_began_ms: None,
            queued: false,
            kept: Kept::Nowhere,
            over_soft_limit: None,
            missed_changes: false,
            uncounted: Uncounted::default(),
            overflowed: false,
        };
        Client {
            id,
            socket,
            about,
            session,
            traffic: Traffic { active_ms: now_ms, ..Traffic::default() },
            placement: Placement::default(),
            block: Block::default(),
            output,
            paused_by: PauseReason::default(),
            blocked: None,
            monitor: false,
            subscribed: false,
            tracking: None,
            tracks: false,
            routing: Routing::default().with(Routing::IPV6, is_ipv6),
            wrote: false,
            leaving: false,
            leaves: None,
        }
    }

    /// Keeps its next commands back while too many, or too large ones, are with other cores.
    pub fn limit_replies(&mut self) {
        if self.output.replies.len() >= REPLIES_WAITING || self.output.replies.awaited_bytes() >= REQUESTED_BYTES {
            self.paused_by.add(PauseReason::REPLIES);
        }
    }

    /// Whether its commands give way to those of other clients. Never for a primary's stream, nor with tracking: an invalidation could overtake the reply
    /// to a read whose batch was interrupted.
    #[inline]
    pub fn is_heavy(&self) -> bool {
        self.traffic.usage.is_heavy() && !self.session.modes.applies && self.tracking.is_none()
    }

    /// What its next command runs under, wherever that is.
    pub fn origin(&self) -> Origin {
        Origin {
            socket: self.socket,
            sequence: self.output.replies.next_sequence(),
            database: self.session.database as u16,
            proto: self.session.proto,
            touches: !self.session.no_touch,
            tracks: self.tracks,
            routing: self.routing,
            applied: self.session.modes.applies,
            heavy: self.is_heavy(),
        }
    }

    /// Fixes how the command that has just arrived is routed, however long it waits.
    #[inline]
    pub fn begin_routing(&mut self) {
        self.routing =
            self.routing.with(Routing::ASKING, self.session.asking).with(Routing::READ_ONLY, self.session.read_only);
    }

    /// Where the reply to its next command will begin.
    pub fn reply_start(&self) -> ReplyStart {
        ReplyStart { out: self.output.ready.end(), waiting: self.output.replies.len() }
    }

    /// Drops the reply that was written since `start`, as the client does not want it.
    pub fn drop_reply(&mut self, start: ReplyStart) {
        self.output.ready.truncate(start.out);
        self.output.replies.unstash(start.waiting);
    }

    /// Output that the client has not taken yet, in bytes.
    pub fn output_bytes(&self) -> usize {
        let kept = self.block.running.as_ref().map_or(0, |running| running.later.len());
        let held = self.output.held.as_ref().map_or(0, |held| held.len());
        let unsaved = self.output.unsaved.as_ref().map_or(0, |unsaved| unsaved.1.len());
        self.written_bytes() + unsaved + held + self.output.sending_bytes + kept
    }

    /// Bytes written for the client and not handed to its socket yet.
    #[inline]
    pub fn written_bytes(&self) -> usize {
        self.output.ready.len() + self.output.replies.stashed_bytes()
    }

    /// Appends a message that comes beside its replies. `hard_limit` bounds its output in bytes, 0 does not. Returns whether it is to be
    /// put into the list of those with something to send.
    pub fn push(&mut self, message: &Out, hard_limit: u64) -> bool {
        if self.output.overflowed || self.paused_by.has(PauseReason::ENDING) {
            return false;
        }
        match &mut self.block.running {
            // The block is in the middle of its reply.
            Some(running) if self.session.modes.in_block => running.later.append(message),
            _ => self.output.ready.append(message),
        }
        self.output.overflowed = hard_limit > 0 && self.output_bytes() as u64 > hard_limit;
        !std::mem::replace(&mut self.output.queued, true)
    }

    /// The peer as Redis prints it: `ip:port`, or `path:0` for a UNIX socket.
    pub fn address(&self) -> String {
        self.shown(self.about.ends.peer)
    }

    /// The local end, printed likewise.
    pub fn local_address(&self) -> String {
        self.shown(self.about.ends.local)
    }

    fn shown(&self, address: Option<SocketAddr>) -> String {
        match (address, &self.about.unix_path) {
            (Some(address), _) => address.to_string(),
            (None, Some(path)) => format!("{path}:0"),
            (None, None) => "?:0".into(),
        }
    }

    /// Back to the state of a new connection (RESET).
    pub fn reset(&mut self, users: &Users) {
        self.about.name.clear();
        // As in Redis: it ends CLIENT REPLY OFF, and is answered, but may itself be the command that CLIENT REPLY SKIP is for.
        self.output.muted &= self.session.reply_mode != ReplyMode::Off;
        self.session = Session { modes: self.session.modes, ..Session::new(users) };
    }
}
