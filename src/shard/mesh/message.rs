//! The messages that executors send each other, and their dispatch on a shard.
//!
//! Messages between two executors arrive in the order in which they were sent.

use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use tracing::error;

use crate::acl::Denial;
use crate::base::memory;
use crate::commands::replication::ReplicaCapabilities;
use crate::journal::log::LogBatch;
use crate::net::Endpoints;
use crate::pubsub::{Change, Kind};
use crate::resp::{Out, OwnedArgs};
use crate::runtime::{Detached, ExecutorId, REPLICATION, SocketId};
use crate::session::batch::Batch;
use crate::shard::cluster::BusMessages;
use crate::shard::control::Control;
use crate::shard::orders::Order;
use crate::shard::push::pubsub::Publications;
use crate::shard::push::tracking::FlushId;
use crate::shard::rebalance::client_moves::MovedClient;
use crate::shard::transactions::blocking::WaitRequest;
use crate::shard::transactions::busy::ScriptKind;
use crate::shard::transactions::ready_keys::{ReadyKey, Serving};
use crate::shard::{Env, Shard, ShardIo};
use crate::snapshot::Chunk;
use crate::tracking::{Reader, Settings, Tracker};
use crate::transaction::checkout::CheckOut;
use crate::transaction::locks::Ticket;
use crate::transaction::waiters::{KeyId, Waiter};
use crate::transaction::watch::Watched;

/// A closure that a task runs on another shard.
pub type Job = Box<dyn FnOnce(&mut Shard, &mut ShardIo) + Send>;

/// A message from one executor to another.
pub enum Message {
    /// Execute these commands, and send the batch back.
    Requests(Box<Batch>),
    /// The batch with its replies.
    Replies(Box<Batch>),
    /// Lock these keys and lend their entries.
    CheckOut(Box<CheckOut>),
    /// The locked keys with their entries, or a refusal.
    CheckedOut(Box<CheckOut>),
    /// The borrowed entries, returned to their owner.
    CheckIn(Box<CheckOut>),
    /// Messages for subscribers.
    Publications(Box<Publications>),
    /// A batch of publications, returned with its receiver counts.
    Published(Box<Publications>),
    /// A key is ready for a blocked client of the receiver.
    ReadyKey(Box<ReadyKey>),
    /// A ready key, returned to its owner.
    ReadyKeyBack(Box<ReadyKey>),
    /// A connection accepted elsewhere, to be served here.
    Connection(Box<Arrival>),
    /// A client of the sender, to be served here from now on.
    MovedClient(Box<MovedClient>),
    /// Wakes the receiver, as there are invalidations in its [`Inbox`](crate::tracking::Inbox).
    InvalidationsPending,
    /// A notification that needs no answer.
    Notice(Box<Notice>),
    /// A question from an administrative task such as INFO. See [`fanout`](super::tasks).
    Question(Job),
    /// The answer to a question. The token identifies the waiting task.
    Answer { token: usize, value: Box<dyn Any + Send> },
    /// To the control executor: the writes of one tick.
    Log(Box<LogBatch>),
    /// To the control executor: a connection that wants to become a replica.
    Handover(Box<Handover>),
    /// To the control executor: a part of a snapshot.
    Chunk(Box<Chunk>),
    /// To the control executor: any other request or report.
    Control(Box<Control>),
    /// From the control executor: an instruction for a shard.
    Order(Box<Order>),
    /// From the control executor to the first shard: RESP commands from the primary's stream that involve several
    /// shards. They run in order through the virtual client, and a [`Message::Control`] reports their completion.
    Apply { bytes: Vec<u8> },
    /// The process is exiting: stop this executor.
    Stop,
}

// Each pair of executors has two mailboxes of a thousand messages.
const _: () = assert!(size_of::<Message>() <= 32);

/// Sends a request or a report to the control executor.
pub fn send_to_control(io: &mut ShardIo, request: Control) {
    io.post(REPLICATION, Message::Control(Box::new(request)));
}

/// Sends a notice to another shard. [`Shard::notify`] also accepts this shard.
pub fn post_notice(io: &mut ShardIo, to: ExecutorId, notice: Notice) {
    io.post(to, Message::Notice(Box::new(notice)));
}

/// Sends a notice to every shard except this one.
pub fn post_notice_to_others(env: &Env, io: &mut ShardIo, notice: impl Fn() -> Notice) {
    (0..env.shards()).filter(|shard| *shard != env.id).for_each(|shard| post_notice(io, shard, notice()));
}

impl Message {
    pub fn order(order: Order) -> Message {
        Message::Order(Box::new(order))
    }
}

/// A one-way notification between shards. Sockets and transactions are the sender's unless stated otherwise.
pub enum Notice {
    /// Cancels a transaction's lock request, if it is still waiting.
    CancelCheckOut {
        transaction: usize,
    },
    /// This lock of the receiver is held by a script that has run for too long.
    LockIsBusy(Ticket, ScriptKind),
    /// A long script has ended, or has passed `busy-reply-threshold`.
    LongScriptsChanged,
    /// The ACL denials of a script run by this client of the receiver, for ACL LOG.
    ScriptDenials(SocketId, Vec<Denial>),
    /// This transaction of the receiver waits for a lock held by a busy script, and cannot be refused.
    TransactionIsStuck(usize, ScriptKind),
    /// One client has stopped watching these keys.
    Unwatch(Vec<Watched>),
    /// A client blocks on these keys.
    Blocked(Vec<WaitRequest>),
    /// A client has stopped blocking.
    Unblocked(Waiter),
    /// A blocked command that is being served needs a key of the receiver, too: BLMOVE's destination.
    SecondKeyWanted(Serving, Box<CheckOut>),
    /// The requested second key, or a refusal.
    SecondKey(Serving, Box<CheckOut>),
    /// A client has stopped reading its replies, so its commands must wait.
    StopsReading(SocketId),
    ReadsAgain(SocketId),
    /// Clients have subscribed or unsubscribed.
    Subscriptions {
        kind: Kind,
        names: Arc<[Bytes]>,
        change: Change,
    },
    /// Follows the receiver's share of these messages, which count as undelivered until every shard has received this
    /// notice.
    BusMessagesDelivered(Arc<BusMessages>),
    /// The sender's number of MONITOR clients.
    Monitors(usize),
    MonitorLine(Out),
    /// A client with client-side caching has read keys of the receiver.
    KeysRead {
        keys: Vec<Box<[u8]>>,
        reader: Reader,
    },
    /// A client has turned on CLIENT TRACKING with BCAST. `UntracksPrefixes` reverses it.
    TracksPrefixes(SocketId, Settings),
    UntracksPrefixes(SocketId, Settings),
    /// The redirection target of this client of the receiver has disconnected.
    RedirectLost(SocketId),
    /// The sender has done its part of a FLUSHALL or FLUSHDB.
    Flushed(FlushId),
    /// A client of a writable replica has written a key of the receiver.
    OwnExpiry {
        name: KeyId,
        at_ms: Option<u64>,
    },
    /// Memory is above `maxmemory`, and the receiver has more keys than the sender.
    Evict,
    /// Release free pages to the operating system.
    ReleaseMemory,
}

/// A connection in transit from a shard to the control executor. It has no receive or send in flight.
pub struct Handover {
    pub connection: Detached,
    pub ends: Endpoints,
    pub client_id: u64,
    pub name: String,
    /// The user that it authenticated as.
    pub user: Option<String>,
    pub connected_ms: u64,
    /// The capabilities that it announced with REPLCONF.
    pub capabilities: ReplicaCapabilities,
    /// Whether it is the source of a slot migration instead of a replica.
    pub imports_slots: bool,
    /// Its PSYNC, SYNC or CLUSTER SYNCSLOTS ESTABLISH.
    pub request: OwnedArgs,
    /// The input that followed the request.
    pub rest: Vec<u8>,
}

/// A freshly accepted connection.
pub struct Arrival {
    pub fd: OwnedFd,
    pub ends: Endpoints,
    /// The token of the listener that accepted it.
    pub listener: u32,
}

impl Shard {
    pub fn on_message(&mut self, io: &mut ShardIo, from: usize, message: Message) {
        self.receive_invalidations(io);
        match message {
            Message::Requests(batch) => self.on_requests(io, from, batch),
            Message::Replies(batch) => self.deliver_replies(io, batch),
            Message::CheckOut(checkout) => self.on_check_out(io, from, checkout),
            Message::CheckedOut(checkout) => self.on_checked_out(io, from, checkout),
            Message::CheckIn(checkout) => self.on_check_in(io, checkout),
            Message::Publications(batch) => self.on_publications(io, from, batch),
            Message::Published(batch) => self.on_published(batch),
            Message::InvalidationsPending => {}
            Message::ReadyKey(offer) => self.take_turn(io, Serving::of(offer)),
            Message::ReadyKeyBack(offer) => self.on_ready_key_back(io, *offer),
            Message::Connection(arrival) => self.on_arrival(io, *arrival),
            Message::MovedClient(moved) => self.on_moved_client(io, *moved),
            Message::Notice(notice) => self.on_notice(io, from, *notice),
            Message::Question(job) => job(self, io),
            Message::Answer { token, value } => self.on_answer(token, value),
            Message::Order(order) => self.on_order(io, *order),
            Message::Apply { bytes } => self.apply(io, &bytes),
            Message::Log(_) | Message::Handover(_) | Message::Chunk(_) | Message::Control(_) => {
                error!("A shard received a message meant for the control executor.");
            }
            Message::Stop => self.stop_serving(io),
        }
        self.run_granted(io);
    }

    fn on_notice(&mut self, io: &mut ShardIo, from: ExecutorId, notice: Notice) {
        let tracker = |socket| Tracker { shard: from, socket };
        match notice {
            Notice::CancelCheckOut { transaction } => self.cancel_check_out(io, from, transaction),
            Notice::LockIsBusy(ticket, kind) => self.transactions.locks.mark_busy(ticket, kind),
            Notice::LongScriptsChanged => self.on_long_scripts_changed(io),
            Notice::ScriptDenials(socket, denials) => self.on_script_denials(io, socket, denials),
            Notice::TransactionIsStuck(transaction, kind) => self.on_stuck(io, transaction, kind),
            Notice::Unwatch(keys) => keys.iter().for_each(|watched| self.unwatch_here(watched)),
            Notice::Blocked(wishes) => self.register_waiter(wishes),
            Notice::Unblocked(waiter) => self.remove_waiter(waiter),
            Notice::SecondKeyWanted(serving, checkout) => self.hand_out_second_key(io, from, serving, checkout),
            Notice::SecondKey(serving, checkout) => self.on_second_key(io, serving, from, checkout),
            Notice::StopsReading(socket) => self.batches.hold_commands_of((from, socket)),
            Notice::ReadsAgain(socket) => self.batches.release_commands_of((from, socket)),
            Notice::Subscriptions { kind, names, change } => self.on_subscription_change(from, kind, &names, change),
            Notice::BusMessagesDelivered(messages) => drop(messages),
            Notice::Monitors(count) => self.set_monitor_count(from, count),
            Notice::MonitorLine(line) => self.show_to_monitors(&line),
            Notice::KeysRead { keys, reader } => self.remember_keys(&keys, reader),
            Notice::TracksPrefixes(socket, settings) => self.add_prefixes(tracker(socket), &settings),
            Notice::UntracksPrefixes(socket, settings) => self.remove_prefixes(tracker(socket), &settings),
            Notice::RedirectLost(socket) => self.on_redirect_lost(socket),
            Notice::Flushed(flush) => self.on_flush(flush),
            Notice::OwnExpiry { name, at_ms } => self.note_own_expiry(name, at_ms),
            Notice::Evict => self.enforce_maxmemory(),
            Notice::ReleaseMemory => memory::release(),
        }
    }

    /// Sends a notice to a shard. A notice to this shard is handled at once.
    pub(in crate::shard) fn notify(&mut self, io: &mut ShardIo, core: ExecutorId, notice: Notice) {
        if core == self.env.id {
            self.on_notice(io, core, notice);
        } else {
            post_notice(io, core, notice);
        }
    }

    /// Sends a notice to every shard, including this one.
    pub(in crate::shard) fn notify_all(&mut self, io: &mut ShardIo, notice: impl Fn() -> Notice) {
        (0..self.env.shards()).for_each(|core| self.notify(io, core, notice()));
    }
}
