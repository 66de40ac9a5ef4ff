//! The messages that executors send each other, and the handling of notices (one-way messages). `shard/mod.rs` handles
//! the other messages.
//!
//! Messages between two executors arrive in the order in which they were sent.
//!
//! This is not a complete list of what one shard asks of another: [`Message::Question`] carries any closure. See
//! [`mesh`](super) for when each is used.

use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::acl::Denial;
use crate::base::transit::Transit;
use crate::commands::replication::ReplicaCapabilities;
use crate::journal::log::LogBatch;
use crate::net::{self, Endpoints};
use crate::resp::{Out, OwnedArgs};
use crate::runtime::{CONTROL, Detached, ExecutorId, SocketId};
use crate::session::batch::Batch;
use crate::session::upstream::Path;
use crate::shard::clients::credit::Need;
use crate::shard::cluster::BusMessages;
use crate::shard::control::ControlRequest;
use crate::shard::listeners::Listener;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::acl::client_line;
use crate::shard::push::pubsub::Publications;
use crate::shard::push::tracking::FlushId;
use crate::shard::rebalance::client_moves::MovedClient;
use crate::shard::sequenced::Bundle;
use crate::shard::transactions::blocking::WaitRequest;
use crate::shard::transactions::busy::BusyScript;
use crate::shard::transactions::ready_keys::{ReadyKey, Serving};
use crate::shard::{Env, Shard, ShardIo};
use crate::snapshot::Chunk;
use crate::tracking::{Reader, Settings, Tracker};
use crate::transaction::checkout::CheckOut;
use crate::transaction::locks::Ticket;
use crate::transaction::waiters::{KeyId, Waiter};
use crate::transaction::watch::Watched;

/// A closure that a task runs on another shard.
pub(crate) type Job = Box<dyn FnOnce(&mut Shard, &mut ShardIo) + Send>;

/// A message from one executor to another.
pub(crate) enum Message {
    /// Execute these commands, and send the batch back.
    Requests(Box<Batch>),
    /// The batch with its replies.
    Replies(Box<Batch>),
    /// Wakes the receiver, as there are bundles of [sequenced](crate::shard::sequenced) commands in its inbox.
    BundlesPending,
    /// A bundle of the receiving shard, whose owners have all run it.
    BundleFinished(Arc<Bundle>),
    /// A request to lock these keys and lend their entries to the sender.
    CheckOut(Box<CheckOut>),
    /// The locked keys with their entries, or a refusal.
    CheckedOut(Box<CheckOut>),
    /// The borrowed entries, returned to their owner.
    CheckIn(Box<CheckOut>),
    /// The sender has put a batch of messages for subscribers into the receiver's inbox.
    PublicationsPending,
    /// A batch of publications, returned with its receiver counts.
    Published(Box<Publications>),
    /// A key that a client of the receiving shard is blocked on has received data.
    ReadyKey(Box<ReadyKey>),
    /// The key of a `ReadyKey` message, returned to the shard that owns it.
    ReadyKeyBack(Box<ReadyKey>),
    /// A newly accepted connection for the receiving shard to serve.
    Connection(Box<Arrival>),
    /// An existing client that moves from the sending shard to the receiving shard.
    MovedClient(Box<MovedClient>),
    /// Wakes the receiver, as there are invalidations in its [`Inbox`](crate::tracking::Inbox).
    InvalidationsPending,
    /// A notification that needs no answer.
    Notice(Box<Notice>),
    /// A closure from a task, such as the task of INFO, to run on the receiver. See [`tasks`](super::tasks).
    Question(Job),
    /// The result of a `Question` closure. The token identifies the waiting task.
    Answer { token: usize, value: Box<dyn Any + Send> },
    /// To the control executor: the writes of one tick.
    Log(Box<LogBatch>),
    /// To the control executor: a connection that wants to become a replica.
    Handover(Box<Handover>),
    /// To the control executor: a part of a snapshot.
    Chunk(Box<Chunk>),
    /// To the control executor: any other request or report.
    Control(Box<ControlRequest>),
    /// From the control executor: an instruction for a shard.
    Order(Box<Order>),
    /// From the control executor to the first shard: RESP commands from the primary's stream that involve several
    /// shards. An internal client without a socket runs them in order, and a [`Message::Control`] reports their
    /// completion. `merged_blocks` of the primary's blocks have no MULTI and EXEC of their own in `bytes`.
    Apply { bytes: Vec<bytes::Bytes>, merged_blocks: u32 },
    /// The process is exiting: stop this executor.
    Stop,
}

// Keep messages small: each pair of executors has two mailboxes with room for a thousand messages.
const _: () = assert!(size_of::<Message>() <= 32);

/// Sends a request or a report to the control executor.
pub(crate) fn send_to_control(io: &mut ShardIo, request: ControlRequest) {
    io.post(CONTROL, Message::Control(Box::new(request)));
}

/// Sends a notice (a one-way message) to another shard. Use [`Shard::notify`] if the target may be the sender itself.
pub(crate) fn post_notice(io: &mut ShardIo, to: ExecutorId, notice: Notice) {
    io.post(to, Message::Notice(Box::new(notice)));
}

/// Sends a notice to every live shard except this one.
pub(crate) fn post_notice_to_others(env: &Env, io: &mut ShardIo, notice: impl Fn() -> Notice) {
    env.live.iter().filter(|shard| **shard != env.id).for_each(|shard| post_notice(io, *shard, notice()));
}

impl Message {
    pub(crate) fn order(order: Order) -> Message {
        Message::Order(Box::new(order))
    }
}

/// A one-way notification between shards. Socket ids and transaction numbers refer to the sending shard unless stated
/// otherwise.
pub(crate) enum Notice {
    /// Cancels a transaction's lock request, if it is still waiting.
    CancelCheckOut {
        transaction: usize,
    },
    /// The given lock on the receiving shard is held by a script that has run for too long.
    LockIsBusy(Ticket, BusyScript),
    /// A long script has ended, or has passed `busy-reply-threshold`.
    LongScriptsChanged,
    /// Reports, for ACL LOG, the denials of a script run by the given client of the receiving shard. The client may
    /// have disconnected.
    ScriptDenials(SocketId, Vec<Denial>),
    /// The given transaction of the receiving shard waits for a lock held by a script that is past
    /// `busy-reply-threshold`. The sending shard cannot refuse the lock request itself.
    TransactionIsStuck(usize, BusyScript),
    /// One client has stopped watching these keys.
    Unwatch(Vec<Watched>),
    /// A client blocks on these keys.
    Blocked(Vec<WaitRequest>),
    /// A client has stopped blocking.
    Unblocked(Waiter),
    /// Wakes the receiver, as the due moves that its clients wait for have run.
    MovesServed,
    /// Asks the receiving shard to lend a second key, such as the destination of BLMOVE, to a blocked command that is
    /// being served.
    SecondKeyWanted(Serving, Box<CheckOut>),
    /// The requested second key, or a refusal.
    SecondKey(Serving, Box<CheckOut>),
    /// A client has stopped reading its replies, so its commands must wait.
    StopsReading(SocketId),
    ReadsAgain(SocketId),
    /// The sender holds a client's command back until the client has this much credit. `ReadsAgain` is the answer.
    NeedsCredit(SocketId, usize),
    /// Sent after cluster bus messages that were forwarded to the receiving shard. Those messages count as undelivered
    /// until every shard has received this notice.
    BusMessagesDelivered(Arc<BusMessages>),
    /// The sender's number of MONITOR clients.
    Monitors(usize),
    MonitorLine(Out),
    /// A client with client-side caching has read keys that the receiving shard owns.
    KeysRead {
        keys: Vec<Box<[u8]>>,
        reader: Reader,
        _transit: Transit,
    },
    /// A client has turned on CLIENT TRACKING with BCAST. `UntracksPrefixes` reverses it.
    TracksPrefixes(SocketId, Settings),
    UntracksPrefixes(SocketId, Settings),
    /// The given client on the receiving shard has lost its CLIENT TRACKING REDIRECT target, which has disconnected.
    RedirectLost(SocketId),
    /// The sender has done its part of a FLUSHALL or FLUSHDB.
    Flushed(FlushId),
    /// A client of a writable replica has written a key that the receiving shard owns. `at_ms` is the key's expiry
    /// time, which the replica must enforce itself.
    OwnExpiry {
        name: KeyId,
        at_ms: Option<u64>,
    },
    /// Asks the receiving shard to evict, because memory is above `maxmemory` and it has more keys than the sender.
    Evict,
}

/// What is at the other end of a [`Handover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoverPeer {
    Replica,
    /// The source of a slot migration.
    SlotSource,
    /// A Redis node that has logged in with the cluster's internal secret, to import slots.
    SlotTarget,
    /// A member of the group.
    Member,
    /// A node of a cluster of groups, for gossip or for the keys of a transfer.
    Node,
}

/// A connection in transit from a shard to the control executor. It has no receive or send in flight.
pub(crate) struct Handover {
    pub connection: Detached,
    pub ends: Endpoints,
    pub client_id: u64,
    pub name: String,
    /// The user that the connection authenticated as.
    pub user: Option<String>,
    pub connected_ms: u64,
    /// The capabilities that the peer announced with REPLCONF.
    pub capabilities: ReplicaCapabilities,
    pub peer: HandoverPeer,
    /// The command that caused the handover: PSYNC, SYNC, AUTH, CLUSTER SYNCSLOTS ESTABLISH or REPLCONF group-link.
    pub request: OwnedArgs,
    /// The input that followed the request.
    pub rest: Vec<u8>,
}

/// A freshly accepted connection.
pub(crate) struct Arrival {
    pub fd: OwnedFd,
    pub ends: Endpoints,
    pub listener: Listener,
    pub path: Path,
}

impl Arrival {
    pub(crate) fn accepted(fd: OwnedFd, listener: Listener) -> Arrival {
        Arrival { ends: net::endpoints(&fd), fd, listener, path: Path::Direct }
    }
}

impl Shard {
    /// Handles a notice from a shard, which may be this one.
    pub(in crate::shard) fn on_notice(&mut self, io: &mut ShardIo, from: ExecutorId, notice: Notice) {
        let tracker = |socket| Tracker { shard: from, socket };
        match notice {
            Notice::CancelCheckOut { transaction } => self.cancel_check_out(io, from, transaction),
            Notice::LockIsBusy(ticket, script) => self.transactions.locks.mark_busy(ticket, &script),
            Notice::LongScriptsChanged => self.on_long_scripts_changed(io),
            Notice::ScriptDenials(socket, denials) => {
                let client = self
                    .clients
                    .get(socket)
                    .map(|client| client_line(&self.env, self.pubsub.registry(), Some(io), client));
                self.access.log_script_denials(&self.env.config, denials, &client.unwrap_or_default());
            }
            Notice::TransactionIsStuck(transaction, script) => {
                self.transactions.on_blocked_by_script(&self.env, io, transaction, &script)
            }
            Notice::Unwatch(keys) => keys.iter().for_each(|watched| self.unwatch_here(watched)),
            Notice::Blocked(requests) => self.register_waiter(requests),
            Notice::Unblocked(waiter) => self.remove_waiter(waiter),
            Notice::MovesServed => {}
            Notice::SecondKeyWanted(serving, checkout) => self.hand_out_second_key(io, from, serving, checkout),
            Notice::SecondKey(serving, checkout) => self.on_second_key(io, serving, from, checkout),
            Notice::StopsReading(socket) => self.batches.hold_commands_of((from, socket)),
            Notice::ReadsAgain(socket) => self.batches.release_commands_of((from, socket)),
            Notice::NeedsCredit(socket, bytes) => {
                self.client_memory.await_credit(&self.env, socket, Need::Remote(from), bytes)
            }
            Notice::BusMessagesDelivered(messages) => drop(messages),
            Notice::Monitors(count) => self.monitors.set_count(&mut self.gates, from, count),
            Notice::MonitorLine(line) => {
                self.monitors.write_to_local_monitors(&self.env, &mut self.clients, &mut self.pubsub, &line)
            }
            Notice::KeysRead { keys, reader, .. } => {
                self.tracking.remember_keys(&self.env, &keys, reader);
                self.on_tracking_table_grown();
            }
            Notice::TracksPrefixes(socket, settings) => {
                self.tracking.add_prefixes(tracker(socket), &settings);
                self.update_recording();
            }
            Notice::UntracksPrefixes(socket, settings) => {
                self.tracking.remove_prefixes(tracker(socket), &settings);
                self.update_recording();
            }
            Notice::RedirectLost(socket) => self.invalidator().on_redirect_lost(socket),
            Notice::Flushed(flush) => self.invalidator().on_flush(flush),
            Notice::OwnExpiry { name, at_ms } => self.data.own_expiries_mut().note(name, at_ms),
            Notice::Evict => self.evictor().on_request(),
        }
    }

    /// Sends a notice to a shard. A notice to this shard is handled at once.
    pub(in crate::shard) fn notify(&mut self, io: &mut ShardIo, shard: ExecutorId, notice: Notice) {
        if shard == self.env.id {
            self.on_notice(io, shard, notice);
        } else {
            post_notice(io, shard, notice);
        }
    }

    /// Sends a notice to every shard, including this one and the dormant ones.
    pub(in crate::shard) fn notify_all(&mut self, io: &mut ShardIo, notice: impl Fn() -> Notice) {
        (0..self.env.shards()).for_each(|shard| self.notify(io, shard, notice()));
    }
}
