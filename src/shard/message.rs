//! Everything that one executor can say to another, and where a shard takes each message.
//!
//! Messages between two executors arrive in the order in which they were sent.

use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use tracing::error;

use super::clients::caching::FlushId;
use super::clients::moves::MovedClient;
use super::clients::publish::Publications;
use super::cluster::BusMessages;
use super::control::Control;
use super::orders::Order;
use super::transactions::blocking::Wish;
use super::transactions::busy::ScriptKind;
use super::transactions::ready_keys::{ReadyKey, Serving};
use super::{Shard, ShardIo};
use crate::acl::Denial;
use crate::base::memory;
use crate::commands::replication::ReplicaCapabilities;
use crate::journal::log::LogBatch;
use crate::net::Ends;
use crate::pubsub::{Change, Kind};
use crate::resp::{Out, OwnedArgs};
use crate::runtime::{Detached, ExecutorId, SocketId};
use crate::session::batch::Batch;
use crate::snapshot::Chunk;
use crate::tracking::{Reader, Settings, Tracker};
use crate::transaction::checkout::CheckOut;
use crate::transaction::locks::Ticket;
use crate::transaction::waiters::{Name, Waiter};
use crate::transaction::watch::Watched;

/// What a task asks of another core.
pub type Job = Box<dyn FnOnce(&mut Shard, &mut ShardIo) + Send>;

/// A message from one executor to another.
pub enum Message {
    /// Execute these commands, and send the batch back.
    Requests(Box<Batch>),
    /// The batch with its replies.
    Replies(Box<Batch>),
    /// Hand out these keys.
    CheckOut(Box<CheckOut>),
    /// The keys with their entries, or not.
    CheckedOut(Box<CheckOut>),
    /// The entries come home.
    CheckIn(Box<CheckOut>),
    /// Messages for subscribers.
    Publications(Box<Publications>),
    /// The same with the numbers of those who got them.
    Published(Box<Publications>),
    /// A key is ready for a blocked client of that core.
    ReadyKey(Box<ReadyKey>),
    /// The key comes back.
    ReadyKeyBack(Box<ReadyKey>),
    /// A connection accepted elsewhere, to be served here.
    Connection(Box<Arrival>),
    /// A client of the sender, to be served here from now on.
    MovedClient(Box<MovedClient>),
    /// Wakes the receiver, as there are invalidations in its [`Inbox`](crate::tracking::Inbox).
    Changed,
    /// Bookkeeping for the other core, without an answer.
    Notice(Box<Notice>),
    /// A question of an administrative task, such as INFO's: see [`fanout`](super::fanout).
    Question(Job),
    /// The answer to a question; the token names who waits.
    Answer { token: usize, value: Box<dyn Any + Send> },
    /// To the replication executor: what the writes of a tick propagate.
    Log(Box<LogBatch>),
    /// To the replication executor: a connection that wants to be a replica.
    Handover(Box<Handover>),
    /// To the replication executor: a part of a snapshot.
    Chunk(Box<Chunk>),
    /// To the replication executor: whatever else there is to ask or to tell.
    Control(Box<Control>),
    /// From the replication executor.
    Order(Box<Order>),
    /// From the replication executor to the first shard: commands of the primary's stream, in RESP, that concern more than one core. They run in order
    /// through the virtual client; when all have, a [`Message::Control`] says so.
    Apply { bytes: Vec<u8> },
    /// The process ends: finish this executor.
    Stop,
}

// Each pair of executors has two mailboxes of a thousand messages.
const _: () = assert!(size_of::<Message>() <= 32);

impl Message {
    pub fn order(order: Order) -> Message {
        Message::Order(Box::new(order))
    }
}

/// What one shard tells another. Sockets and transactions are the sender's, unless it says otherwise.
pub enum Notice {
    /// It wants its locks no more, if it still waits for them.
    CancelCheckOut {
        transaction: usize,
    },
    /// This lock of the receiver is held by a script that has run for too long.
    LockIsBusy(Ticket, ScriptKind),
    /// A long script has ended, or has passed `busy-reply-threshold`.
    LongScriptsChanged,
    /// What the script of this client of the receiver was denied, for ACL LOG.
    ScriptDenials(SocketId, Vec<Denial>),
    /// This transaction of the receiver waits for such a lock, and cannot be refused.
    TransactionIsStuck(usize, ScriptKind),
    /// One client less watches these keys.
    Unwatch(Vec<Watched>),
    /// A client waits for these keys.
    Blocked(Vec<Wish>),
    /// It waits no more.
    Unblocked(Waiter),
    /// A blocked command that is being served needs a key of the receiver, too: BLMOVE's destination.
    SecondKeyWanted(Serving, Box<CheckOut>),
    /// That key, or a refusal.
    SecondKey(Serving, Box<CheckOut>),
    /// A client does not read its replies: its commands are to wait.
    StopsReading(SocketId),
    ReadsAgain(SocketId),
    /// Subscribers have come or gone.
    Subscriptions {
        kind: Kind,
        names: Arc<[Bytes]>,
        change: Change,
    },
    /// Follows the receiver's share of these messages, which count as undelivered until every core has come this far.
    BusMessagesDelivered(Arc<BusMessages>),
    /// So many clients of the sender are monitors.
    Monitors(usize),
    MonitorLine(Out),
    /// A client with client-side caching has read keys of the receiver.
    KeysRead {
        keys: Vec<Box<[u8]>>,
        reader: Reader,
    },
    /// CLIENT TRACKING with BCAST begins and ends.
    TracksPrefixes(SocketId, Settings),
    UntracksPrefixes(SocketId, Settings),
    /// The client that this client of the receiver redirects to is gone.
    RedirectLost(SocketId),
    /// The sender has done its part of a FLUSHALL or FLUSHDB.
    Flushed(FlushId),
    /// A client of a writable replica has written a key of the receiver.
    OwnExpiry {
        name: Name,
        at_ms: Option<u64>,
    },
    /// Memory is above `maxmemory`, and the receiver has more keys than the sender.
    Evict,
    /// Free pages are to go back to the system.
    ReleaseMemory,
}

/// A connection on its way from a shard to the replication executor. Nothing of it is being received or sent.
pub struct Handover {
    pub connection: Detached,
    pub ends: Ends,
    pub client_id: u64,
    pub name: String,
    /// The user that it has logged in as.
    pub user: Option<String>,
    pub connected_ms: u64,
    /// What it said with REPLCONF.
    pub capabilities: ReplicaCapabilities,
    /// It is the source of a slot migration, and no replica.
    pub imports_slots: bool,
    /// Its PSYNC, SYNC or CLUSTER SYNCSLOTS ESTABLISH.
    pub request: OwnedArgs,
    /// What it sent behind that.
    pub rest: Vec<u8>,
}

/// A freshly accepted connection.
pub struct Arrival {
    pub fd: OwnedFd,
    pub ends: Ends,
    /// Which listener it came from.
    pub listener: u32,
}

impl Shard {
    pub fn on_message(&mut self, io: &mut ShardIo, from: usize, message: Message) {
        self.receive_invalidations(io);
        match message {
            Message::Requests(batch) => self.on_requests(io, from, batch),
            Message::Replies(batch) => self.deliver(io, batch),
            Message::CheckOut(checkout) => self.on_check_out(io, from, checkout),
            Message::CheckedOut(checkout) => self.on_checked_out(io, from, checkout),
            Message::CheckIn(checkout) => self.on_check_in(io, checkout),
            Message::Publications(batch) => self.on_publications(io, from, batch),
            Message::Published(batch) => self.on_published(batch),
            Message::Changed => {}
            Message::ReadyKey(offer) => self.on_ready_key(io, offer),
            Message::ReadyKeyBack(offer) => self.on_ready_key_back(io, *offer),
            Message::Connection(arrival) => self.on_arrival(io, *arrival),
            Message::MovedClient(moved) => self.on_moved_client(io, *moved),
            Message::Notice(notice) => self.on_notice(io, from, *notice),
            Message::Question(job) => job(self, io),
            Message::Answer { token, value } => self.on_answer(token, value),
            Message::Order(order) => self.on_order(io, *order),
            Message::Apply { bytes } => self.apply(io, &bytes),
            Message::Log(_) | Message::Handover(_) | Message::Chunk(_) | Message::Control(_) => {
                error!("A shard got a message that is for the replication executor.");
            }
            Message::Stop => self.stop_serving(io),
        }
        self.run_unlocked(io);
    }

    fn on_notice(&mut self, io: &mut ShardIo, from: ExecutorId, notice: Notice) {
        let tracker = |socket| Tracker { core: from, socket };
        match notice {
            Notice::CancelCheckOut { transaction } => self.end_wait_for_locks(io, from, transaction),
            Notice::LockIsBusy(ticket, kind) => self.mark_busy(ticket, kind),
            Notice::LongScriptsChanged => self.on_long_scripts_changed(io),
            Notice::ScriptDenials(socket, denials) => self.on_script_denials(io, socket, denials),
            Notice::TransactionIsStuck(transaction, kind) => self.on_stuck(io, transaction, kind),
            Notice::Unwatch(keys) => keys.iter().for_each(|watched| self.unwatch_here(watched)),
            Notice::Blocked(wishes) => self.enter_waiter(wishes),
            Notice::Unblocked(waiter) => self.remove_waiter(waiter),
            Notice::SecondKeyWanted(serving, checkout) => self.hand_out_second_key(io, from, serving, checkout),
            Notice::SecondKey(serving, checkout) => self.on_second_key(io, serving, from, checkout),
            Notice::StopsReading(socket) => self.batches.keep_commands_of((from, socket)),
            Notice::ReadsAgain(socket) => self.batches.release_commands_of((from, socket)),
            Notice::Subscriptions { kind, names, change } => self.hear(from, kind, &names, change),
            Notice::BusMessagesDelivered(messages) => drop(messages),
            Notice::Monitors(count) => self.count_monitors(from, count),
            Notice::MonitorLine(line) => self.show_to_monitors(&line),
            Notice::KeysRead { keys, reader } => self.remember_keys(&keys, reader),
            Notice::TracksPrefixes(socket, settings) => self.add_prefixes(tracker(socket), &settings),
            Notice::UntracksPrefixes(socket, settings) => self.remove_prefixes(tracker(socket), &settings),
            Notice::RedirectLost(socket) => self.on_redirect_lost(socket),
            Notice::Flushed(flush) => self.on_flush(flush),
            Notice::OwnExpiry { name, at_ms } => self.note_own_expiry(name, at_ms),
            Notice::Evict => self.meet_limit(),
            Notice::ReleaseMemory => memory::release(),
        }
    }

    /// Tells a core. This one takes notice at once.
    pub(super) fn notify(&mut self, io: &mut ShardIo, core: ExecutorId, notice: Notice) {
        if core == self.id {
            self.on_notice(io, core, notice);
        } else {
            io.post(core, Message::Notice(Box::new(notice)));
        }
    }

    /// Tells every core, this one included.
    pub(super) fn notify_all(&mut self, io: &mut ShardIo, notice: impl Fn() -> Notice) {
        (0..self.shards()).for_each(|core| self.notify(io, core, notice()));
    }
}
