//! The state of one connected client: its session, unparsed input and pending output.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use super::batch::{Batch, Origin};
use super::credit::Credit;
use super::hold::{Hold, Withheld};
use super::limits::{KEEP_BUFFER_BYTES, MAX_IN_FLIGHT_BYTES};
use super::multi::{Multi, Running};
use super::placement::Placement;
use super::query_buffer::{InputBlocks, QueryBuffer};
use super::reply_queue::Replies;
use super::upstream::{Path, Purpose, Upstream};
use super::usage::Usage;
use super::{Routing, Session};
use crate::acl::Users;
use crate::base::swarm::threshold;
use crate::commands::blocking::TimeoutReply;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::replication::ReplicaCapabilities;
use crate::net::Endpoints;
use crate::resp::parser::Parser;
use crate::resp::{ColdOutput, Mark, Out, Overflow, OwnedArgs};
use crate::runtime::{ExecutorId, ReceiveStep, SocketId};
use crate::tracking::Settings;
use crate::transaction::waiters::Waiter;
use crate::transaction::watch::{WatchList, Watched};

/// A connection's input state.
#[derive(Default)]
pub(crate) struct Input {
    pub parser: Parser,
    /// Input that has not been executed yet: an incomplete command, or commands received while the client is paused.
    pub bytes: QueryBuffer,
    /// The input after `bytes`. While there is any, the client is paused or scheduled.
    pub later: InputBlocks,
    /// The length of the command at the front of `bytes`, if it is already parsed.
    pub parsed: Option<usize>,
    /// Whether the client's input has reached end of file.
    pub ended: bool,
    pub step: ReceiveStep,
}

impl Input {
    /// Returns the bytes that have not been executed, without large arguments that the parser holds.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.later.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.later.is_empty()
    }

    pub(crate) fn into_vec(mut self) -> Vec<u8> {
        let mut all = self.bytes.to_vec();
        while let Some(block) = self.later.pop() {
            all.extend_from_slice(&block);
        }
        all
    }
}

/// A client and its input. They are separate so that a command can borrow the input while it mutates the client.
pub(crate) struct Connection {
    pub input: Input,
    pub client: Client,
}

// Connections count towards `maxmemory`, and the allocator's next size class would cost each 256 bytes more.
const _: () = assert!(size_of::<Connection>() <= 1280);

impl Connection {
    /// Returns the memory in transit that the client's unexecuted commands take.
    pub(crate) fn request_memory_bytes(&self) -> usize {
        let Connection { input, client } = self;
        let queued = client.block.queued.as_ref().map(|multi| &*multi.batch);
        let batches = queued.into_iter().chain(client.credit.retry.as_deref());
        let input_bytes = input.bytes.allocated_bytes() + input.later.len() + input.parser.allocated_bytes();
        input_bytes + client.output.replies.awaited_bytes() + batches.map(Batch::allocated_bytes).sum::<usize>()
    }

    /// Frees the spare capacity that is kept for the next request.
    pub(crate) fn free_idle_buffers(&mut self) {
        self.client.output.replies.shrink();
        self.client.output.free_unused_buffer();
        self.input.bytes.shrink();
    }
}

/// The set of reasons why a client's next command cannot run yet. An empty set means that it can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PauseReason(u32);

impl PauseReason {
    /// The next command waits for the replies to all earlier commands.
    pub(crate) const BARRIER: PauseReason = PauseReason(1);
    /// An async task, such as that of INFO or KEYS, is executing the client's command.
    pub(crate) const TASK: PauseReason = PauseReason(1 << 1);
    /// The queue of outgoing messages to another shard is full, or slots are about to move between shards.
    pub(crate) const OUTBOX: PauseReason = PauseReason(1 << 2);
    /// The client is not reading its replies.
    pub(crate) const OUTPUT: PauseReason = PauseReason(1 << 3);
    /// CLIENT PAUSE is in effect.
    pub(crate) const PAUSE: PauseReason = PauseReason(1 << 4);
    /// The client has used up its execution budget for this event loop iteration.
    pub(crate) const TURN: PauseReason = PauseReason(1 << 5);
    /// No more input is read. The connection closes once its replies are sent.
    pub(crate) const ENDING: PauseReason = PauseReason(1 << 6);
    /// Too many of the client's replies are pending on other shards.
    pub(crate) const REPLIES: PauseReason = PauseReason(1 << 7);
    /// A multi-shard command or MULTI block is in progress.
    pub(crate) const TRANSACTION: PauseReason = PauseReason(1 << 8);
    /// A blocking command is waiting for a key or its timeout.
    pub(crate) const BLOCKED: PauseReason = PauseReason(1 << 9);
    /// The connection is being handed over to the control executor.
    pub(crate) const LEAVING: PauseReason = PauseReason(1 << 10);
    /// The next command waits for eviction, or for the credit for its reply.
    pub(crate) const MEMORY: PauseReason = PauseReason(1 << 11);
    /// The client's next command reads data that pending replicated writes from the primary may change.
    pub(crate) const STREAM: PauseReason = PauseReason(1 << 12);
    /// The connection is about to move to another shard.
    pub(crate) const MOVING: PauseReason = PauseReason(1 << 13);
    /// The client is classified as heavy (long pipelines or slow commands) and is waiting for its next time slice.
    pub(crate) const SLICE: PauseReason = PauseReason(1 << 14);
    /// The next command waits for blocked moves, such as BLMOVE, whose sources have received data.
    pub(crate) const DUE_MOVES: PauseReason = PauseReason(1 << 15);
    /// The next command waits for values from the SSD tier.
    pub(crate) const FETCH: PauseReason = PauseReason(1 << 16);
    /// The next command waits for a short load at start-up.
    pub(crate) const LOAD: PauseReason = PauseReason(1 << 17);
    /// The next command waits for the end of a hand-over, or for the successor's replies to earlier commands.
    pub(crate) const SUCCESSOR: PauseReason = PauseReason(1 << 18);
    /// The client must look for its group's primary, and is closed after its outstanding replies.
    pub(crate) const DISMISSED: PauseReason = PauseReason(1 << 19);
    /// A command is in progress and has not replied yet.
    pub(crate) const WORKING: PauseReason = PauseReason(PauseReason::TASK.0 | PauseReason::TRANSACTION.0);

    #[inline]
    pub(crate) fn any(self) -> bool {
        self.0 != 0
    }

    pub(crate) fn has(self, other: PauseReason) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) fn add(&mut self, other: PauseReason) {
        self.0 |= other.0;
    }

    pub(crate) fn remove(&mut self, other: PauseReason) {
        self.0 &= !other.0;
    }
}

/// A position between two replies in a client's output.
#[derive(Clone, Copy)]
pub(crate) struct ReplyStart {
    out: Mark,
    /// The number of earlier replies in the reply queue.
    waiting: usize,
}

/// A client's identity and connection metadata.
pub(crate) struct Identity {
    pub ends: Endpoints,
    /// The path of the Unix socket that the client connected through.
    pub unix_path: Option<Box<str>>,
    pub path: Path,
    pub purpose: Purpose,
    /// Whether the client has sent CLIENT MAINT_NOTIFICATIONS ON.
    pub wants_notices: bool,
    /// Whether this member of a group has told the client that it is a replica.
    pub was_told_replica: bool,
    /// Whether a command that may write has been forwarded for it since this member was last the primary.
    pub has_forwarded_write: bool,
    /// Whether the client has given the login of a member of the group (`acl/member.rs`).
    pub is_member: bool,
    /// Whether it has said that its next AUTH gives such a login.
    pub has_begun_member_login: bool,
    pub name: String,
    pub lib_name: Box<str>,
    pub lib_version: Box<str>,
    /// Whether the client sent CLIENT CAPA redirect. As in Valkey, RESET does not clear it.
    pub follows_redirects: bool,
    pub connected_ms: u64,
    /// The capabilities that the client announced with REPLCONF.
    pub capabilities: Option<Box<ReplicaCapabilities>>,
}

/// A client's traffic statistics since it connected.
#[derive(Default)]
pub(crate) struct Traffic {
    pub last_command: Option<CommandId>,
    pub active_ms: u64,
    /// When the client lost a shard channel or was refused one (`shard/cluster/stranded.rs`).
    pub stranded_ms: Option<u64>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub commands: u64,
    pub usage: Usage,
}

/// A client's MULTI and WATCH state.
#[derive(Default)]
pub(crate) struct MultiState {
    /// The commands queued for EXEC.
    pub queued: Option<Box<Multi>>,
    /// The MULTI block that EXEC is running.
    pub running: Option<Box<Running>>,
    /// The ID of the latest transaction (multi-shard command or MULTI block) that the client started on this shard.
    pub transaction: Option<usize>,
    /// The keys that the next EXEC depends on.
    pub watched: WatchList,
    /// The keys that were watched when the running EXEC started. They are unwatched when that EXEC finishes.
    pub unwatch_after: Vec<Watched>,
}

impl MultiState {
    #[inline]
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued.as_ref().map_or(0, |multi| multi.bytes())
    }
}

/// A blocked command, stored with its client.
pub(crate) struct Blocked {
    pub waiter: Waiter,
    pub command: CommandId,
    pub args: OwnedArgs,
    pub database: usize,
    pub touches: bool,
    /// The range of arguments that name the awaited keys.
    pub keys: Range<usize>,
    pub until_ms: Option<u64>,
    pub at_timeout: TimeoutReply,
    /// The argument index of a second key, such as BLMOVE's destination. The command does not wait for this key, but
    /// needs it once unblocked.
    pub extra_key: Option<usize>,
    /// The command's ID on the control executor, if it waits there for replica acknowledgements.
    pub ack_wait_id: Option<u64>,
    /// Whether the command has been woken, and waits for the credit for its reply. A transaction then serves it.
    pub is_dropped: bool,
    /// The total execution time of the command's attempts so far.
    pub nanoseconds: u64,
}

/// The shards on which a client's forwarded commands are paused, because the client is not reading its replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HeldBackOn {
    #[default]
    Nowhere,
    Everywhere,
    /// All shards except the given shard. That shard must keep running the client's commands, because the client's
    /// oldest pending reply comes from it.
    NotOn(ExecutorId),
}

impl HeldBackOn {
    pub(crate) fn is_on(self, shard: ExecutorId) -> bool {
        match self {
            HeldBackOn::Nowhere => false,
            HeldBackOn::Everywhere => true,
            HeldBackOn::NotOn(other) => shard != other,
        }
    }
}

/// A client's pending output.
pub(crate) struct Output {
    pub replies: Replies,
    /// Replies to be sent next.
    pub ready: Out,
    /// What the output that has been produced since the last flush must wait for in the reply gate.
    pub hold: Hold,
    /// Earlier output that is in the reply gate.
    pub withheld: Option<Box<Withheld>>,
    /// Still earlier output that waits for the SSD tier.
    pub cold: Option<Box<ColdOutput>>,
    /// Push messages that are delayed until the client's running command has replied.
    pub held: Option<Box<Out>>,
    /// Whether the reply to the running command is suppressed.
    pub muted: bool,
    /// The size of the send in flight, or 0 if there is none.
    pub sending_bytes: usize,
    /// The time at which the send in flight started or last made progress.
    pub sent_ms: u64,
    pub send_began_ms: u64,
    /// The output in the kernel's buffer when the node last checked whether the client reads.
    pub kernel_bytes: usize,
    /// The time at which the current pipeline started executing, if all its commands arrived together.
    pub pipeline_began_ms: Option<u64>,
    /// Whether the client is in the shard's list of clients whose output is to be flushed.
    pub queued: bool,
    /// The shards that hold back the client's commands because it is not reading its replies.
    pub held_back: HeldBackOn,
    /// The time at which the output exceeded the soft limit.
    pub over_soft_limit: Option<Instant>,
    /// Whether invalidation messages were dropped because the client was not reading its output. When the client reads
    /// again, it is sent an invalidation of all keys.
    pub missed_invalidations: bool,
    /// After an overflow, the client gets no more pushes and is closed at the end of the tick.
    pub overflow: Overflow,
    /// Whether the connection has failed. The input that has arrived still runs, and the output is dropped.
    pub is_broken: bool,
    /// The bytes that the client has written since its socket last took output.
    pub written_bytes: usize,
    /// Whether the client is in the shard's list of sockets to read again.
    pub is_polled: bool,
    /// When the client was last seen waiting for the node while headroom was short.
    pub held_ms: u64,
    /// The client's part of the sum that `maxmemory-clients` limits.
    pub charged_bytes: usize,
}

impl Output {
    /// Frees the large buffer that a suppressed reply has left. No send would take it.
    fn free_unused_buffer(&mut self) {
        if self.ready.buf.capacity() > KEEP_BUFFER_BYTES {
            self.free_empty_buffer();
        }
    }

    pub(crate) fn free_empty_buffer(&mut self) {
        if self.ready.is_empty() {
            self.ready = Out::default();
        }
    }

    /// Returns whether all output that has passed the reply gate is sent.
    #[inline]
    pub(crate) fn can_send(&self) -> bool {
        self.sending_bytes == 0 && self.cold.is_none()
    }

    /// Returns whether more output may be sent once the send in flight has completed.
    #[inline]
    pub(crate) fn has_more_to_send(&self) -> bool {
        !self.ready.is_empty()
            || self.missed_invalidations
            || self.cold.is_some()
            || self.withheld.as_ref().is_some_and(|withheld| !withheld.released.is_empty())
    }

    #[inline]
    pub(crate) fn withheld_bytes(&self) -> usize {
        self.withheld.as_ref().map_or(0, |withheld| withheld.bytes()) + self.cold.as_ref().map_or(0, |cold| cold.len())
    }

    /// Returns the size of the output that waits for no earlier reply.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.ready.len() + self.withheld_bytes() + self.sending_bytes
    }
}

/// The state of a connection on its shard, excluding its input.
pub(crate) struct Client {
    pub id: u64,
    pub socket: SocketId,
    pub identity: Identity,
    pub session: Session,
    pub traffic: Traffic,
    pub placement: Placement,
    pub block: MultiState,
    pub output: Output,
    pub credit: Credit,
    /// The reasons why the next command cannot run yet.
    pub paused_by: PauseReason,
    /// The command that the client is blocked on.
    pub blocked: Option<Box<Blocked>>,
    /// Whether the next command has already waited with [`PauseReason::DUE_MOVES`].
    pub has_awaited_moves: bool,
    /// The number of next commands for which the client has already waited with [`PauseReason::FETCH`].
    pub fetched_commands: u8,
    pub monitor: bool,
    /// Whether the client is subscribed to any channel, pattern or shard channel.
    pub subscribed: bool,
    /// Whether a SUBSCRIBE or PSUBSCRIBE awaits its confirmation.
    pub is_subscribing: bool,
    /// The CLIENT TRACKING settings, if tracking is on.
    pub tracking: Option<Box<Settings>>,
    /// Whether the keys that the next command reads are tracked for client-side caching.
    pub tracks: bool,
    /// The cluster routing flags of the latest command.
    pub routing: Routing,
    /// Whether the client has sent a write command. WAIT uses this flag.
    pub wrote: bool,
    /// Whether the client is closed at its next flush, or, if its MULTI block is running, when that has finished.
    pub disconnected: bool,
    /// Set when the client has sent PSYNC and its connection is about to move to the control executor. Holds the PSYNC
    /// arguments and the replica's capabilities.
    pub replica_handover: Option<Box<(OwnedArgs, ReplicaCapabilities)>>,
    /// Set once the client's commands are forwarded to the successor of this primary.
    pub upstream: Option<Box<Upstream>>,
}

impl Client {
    /// Returns whether a forwarded command has not been answered yet.
    pub(crate) fn awaits_upstream(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| !upstream.owed.is_empty())
    }

    /// Returns whether a command of the client waits for the node, as opposed to a key or the client itself.
    pub(crate) fn waits_for_node(&self) -> bool {
        (self.paused_by.any()
            || !self.output.replies.is_empty()
            || self.output.cold.is_some()
            || self.credit.awaits_input)
            && self.blocked.is_none()
            && self.output.sending_bytes == 0
    }

    pub(crate) fn new(
        id: u64,
        socket: SocketId,
        ends: Endpoints,
        unix_path: Option<String>,
        session: Session,
        now_ms: u64,
    ) -> Client {
        let is_ipv6 = ends.peer.is_some_and(|peer| peer.ip().to_canonical().is_ipv6());
        let routing =
            Routing::default().with(Routing::IPV6, is_ipv6).with(Routing::IMPORT_SOURCE, session.import_source);
        let identity = Identity {
            ends,
            unix_path: unix_path.map(Box::from),
            path: Path::Direct,
            was_told_replica: false,
            has_forwarded_write: false,
            wants_notices: false,
            purpose: Purpose::ThisNode,
            is_member: false,
            has_begun_member_login: false,
            name: String::new(),
            lib_name: Box::default(),
            lib_version: Box::default(),
            follows_redirects: false,
            connected_ms: now_ms,
            capabilities: None,
        };
        let output = Output {
            replies: Replies::default(),
            ready: Out::default(),
            hold: Hold::NONE,
            withheld: None,
            cold: None,
            held: None,
            muted: false,
            sending_bytes: 0,
            sent_ms: now_ms,
            send_began_ms: now_ms,
            kernel_bytes: 0,
            pipeline_began_ms: None,
            queued: false,
            held_back: HeldBackOn::Nowhere,
            over_soft_limit: None,
            missed_invalidations: false,
            overflow: Overflow::None,
            is_broken: false,
            written_bytes: 0,
            is_polled: false,
            held_ms: 0,
            charged_bytes: 0,
        };
        Client {
            id,
            socket,
            identity,
            session,
            traffic: Traffic { active_ms: now_ms, ..Traffic::default() },
            placement: Placement::default(),
            block: MultiState::default(),
            output,
            credit: Credit::default(),
            paused_by: PauseReason::default(),
            blocked: None,
            has_awaited_moves: false,
            fetched_commands: 0,
            monitor: false,
            subscribed: false,
            is_subscribing: false,
            tracking: None,
            tracks: false,
            routing,
            wrote: false,
            disconnected: false,
            replica_handover: None,
            upstream: None,
        }
    }

    /// Applies backpressure: pauses the client if it has too many commands, or too many bytes, in flight to other
    /// shards.
    pub(crate) fn pause_if_too_much_in_flight(&mut self) {
        let replies = &mut self.output.replies;
        if replies.window.is_reached_by(replies.len()) || replies.awaited_bytes() >= threshold!(MAX_IN_FLIGHT_BYTES) {
            self.paused_by.add(PauseReason::REPLIES);
        }
    }

    /// Returns whether the client is heavy: it sends long pipelines or slow commands, so it gets a lower priority.
    ///
    /// The replication stream from a primary is never heavy. A client with CLIENT TRACKING is never heavy either: if
    /// its batch of commands were interrupted, an invalidation could arrive before the reply to the read that it
    /// invalidates.
    #[inline]
    pub(crate) fn is_heavy(&self) -> bool {
        self.traffic.usage.is_heavy() && !self.session.modes.from_primary && self.tracking.is_none()
    }

    /// Returns whether the client is a subscriber or a monitor, whose output comes from other clients' commands.
    #[inline]
    pub(crate) fn is_listening(&self) -> bool {
        self.subscribed || self.monitor
    }

    /// Returns the context for the client's next command, on whichever shard it runs.
    pub(crate) fn origin(&self) -> Origin {
        Origin {
            socket: self.socket,
            sequence: self.output.replies.next_sequence(),
            database: self.session.database as u16,
            proto: self.session.proto,
            touches: !self.session.no_touch,
            tracks: self.tracks,
            routing: self.routing,
            from_primary: self.session.modes.from_primary,
            heavy: self.is_heavy(),
            has_credit: false,
            has_counted_lookups: false,
        }
    }

    /// Returns whether a command updates the LRU/LFU data of its keys.
    #[inline]
    pub(crate) fn touches(&self, commands: &Commands, id: CommandId) -> bool {
        !self.session.no_touch || commands.always_touches(id)
    }

    /// Clears the CLIENT CACHING flag after a command. The flag stays set after a CLIENT subcommand, and while commands
    /// are queued in MULTI.
    pub(crate) fn clear_caching_flag(&mut self, commands: &Commands, id: Option<CommandId>) {
        let Some(settings) = &mut self.tracking else { return };
        if settings.caching
            && !self.session.modes.in_multi
            && !id.is_some_and(|id| commands.full_name(id).starts_with("client"))
        {
            settings.caching = false;
            self.tracks = settings.tracks_reads();
        }
    }

    /// Copies the session's ASKING and READONLY flags into `routing` for a newly arrived command. The command keeps
    /// these values even if it runs later.
    #[inline]
    pub(crate) fn capture_routing_flags(&mut self) {
        self.routing =
            self.routing.with(Routing::ASKING, self.session.asking).with(Routing::READ_ONLY, self.session.read_only);
    }

    /// Returns the position at which the next reply will start.
    pub(crate) fn reply_start(&self) -> ReplyStart {
        ReplyStart { out: self.output.ready.end(), waiting: self.output.replies.len() }
    }

    /// Returns whether a [`ReplyStart`] may be in use, so that the output must not be rearranged.
    #[inline]
    pub(crate) fn may_drop_reply(&self) -> bool {
        self.output.muted || self.session.modes.in_block
    }

    /// Discards the reply written since `start`, because the client has suppressed it.
    pub(crate) fn drop_reply(&mut self, start: ReplyStart) {
        self.output.ready.truncate(start.out);
        self.output.free_unused_buffer();
        self.output.replies.truncate_stashed_replies(start.waiting);
    }

    /// Returns the size of all pending output, in bytes.
    #[inline]
    pub(crate) fn output_bytes(&self) -> usize {
        let deferred = self.block.running.as_ref().map_or(0, |running| running.deferred_pushes.len());
        let held = self.output.held.as_ref().map_or(0, |held| held.len());
        self.buffered_output_bytes() + self.output.withheld_bytes() + held + self.output.sending_bytes + deferred
    }

    /// Returns the number of bytes written for the client but not yet passed to its socket.
    #[inline]
    pub(crate) fn buffered_output_bytes(&self) -> usize {
        self.output.ready.len() + self.output.replies.stashed_bytes()
    }

    /// Appends a push message to the client's output. `hard_limit` is the output buffer limit in bytes, or 0 for no
    /// limit. Returns true if the caller must add the client to the list of clients to flush.
    pub(crate) fn push(&mut self, message: &Out, hard_limit: u64) -> bool {
        if self.output.overflow.is_some() || self.paused_by.has(PauseReason::ENDING) {
            return false;
        }
        self.output.hold |= Hold::PUSH;
        let may_drop_reply = self.may_drop_reply();
        match &mut self.block.running {
            // The EXEC reply is only partly written, so the message must wait.
            Some(running) if self.session.modes.in_block => running.deferred_pushes.append(message),
            _ if may_drop_reply => self.output.ready.append(message),
            _ => self.output.ready.append_in_blocks(message),
        }
        self.check_hard_limit(hard_limit);
        !std::mem::replace(&mut self.output.queued, true)
    }

    /// Records an overflow if the output exceeds `hard_limit`, which is 0 for no limit.
    #[inline]
    pub(crate) fn check_hard_limit(&mut self, hard_limit: u64) {
        if hard_limit > 0 {
            self.output.overflow = Overflow::of(self.output_bytes(), hard_limit as usize);
        }
    }

    /// Records the overflow of a reply, unless the client has turned replies off.
    #[inline]
    pub(crate) fn note_overflow(&mut self, overflow: Overflow) {
        if overflow.is_some() && !self.output.muted {
            self.output.overflow |= overflow;
        }
    }

    /// Returns the peer address as Redis prints it: `ip:port`, or `path:0` for a Unix socket.
    pub(crate) fn address(&self) -> String {
        self.format_address(self.identity.ends.peer)
    }

    /// Returns the local address in the same format as [`Client::address`].
    pub(crate) fn local_address(&self) -> String {
        self.format_address(self.identity.ends.local)
    }

    fn format_address(&self, address: Option<SocketAddr>) -> String {
        match (address, &self.identity.unix_path) {
            (Some(address), _) => address.to_string(),
            (None, Some(path)) => format!("{path}:0"),
            (None, None) => "?:0".into(),
        }
    }

    /// Restores the state of a new connection, for RESET.
    pub(crate) fn reset(&mut self, users: &Users) {
        self.identity.name.clear();
        self.identity.wants_notices = false;
        (self.identity.is_member, self.identity.has_begun_member_login) = (false, false);
        // As in Redis, RESET cancels CLIENT REPLY OFF, so RESET itself gets a reply. A preceding CLIENT REPLY SKIP
        // still suppresses that reply.
        self.output.muted &= self.session.reply_mode != ReplyMode::Off;
        self.session = Session { modes: self.session.modes, ..Session::new(users) };
        self.set_import_source(false);
    }

    pub(crate) fn set_import_source(&mut self, on: bool) {
        self.session.import_source = on;
        self.routing = self.routing.with(Routing::IMPORT_SOURCE, on);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns an unrestricted client without a real socket.
    pub(crate) fn client(index: u32) -> Client {
        let ends = Endpoints { peer: None, local: None };
        Client::new(index.into(), SocketId { index, generation: 0 }, ends, None, Session::internal(), 0)
    }

    #[test]
    fn a_dropped_reply_leaves_earlier_replies() {
        let mut client = client(0);
        client.output.ready.buf.extend_from_slice(b"+first\r\n");
        let start = client.reply_start();
        client.output.ready.buf.extend_from_slice(b"+second\r\n");
        client.drop_reply(start);
        assert_eq!(client.output_bytes(), b"+first\r\n".len());
    }
}
