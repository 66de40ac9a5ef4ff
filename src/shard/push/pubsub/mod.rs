//! Pub/sub on one shard: its subscriptions, the batches for other shards, and the publishes that wait for their counts.
//!
//! [`Publisher`] writes a message to local subscribers, and posts it once to each other shard that has subscribers.
//!
//! Invariants
//! - Messages published by one shard reach a subscriber in publication order.
//! - The reply to a publish is sent once the message is in the output of every subscriber on every shard.
//! - A message that is published after a reply, on any shard, cannot overtake that command's messages (`exchange.rs`).
//! - The messages of one block or script have one [`Audience`], so a new subscriber gets all of them or none.
//! - A message is encoded once per protocol. A large payload is shared by all receivers, and a message of middle size
//!   by the shard's lagging subscribers.
//! - A message that the running client publishes to itself follows its command's reply. No message is written inside a
//!   reply.

mod batch;
mod deferred;
mod events;
mod exchange;
mod publish;
mod subscriptions;
mod unconfirmed;

use slab::Slab;

pub(crate) use batch::Publications;
pub(crate) use events::KeyEvent;
pub(crate) use exchange::Inbox;
pub(crate) use publish::Publisher;
pub(crate) use subscriptions::confirm_from_task;

use self::deferred::DeferredMessages;
use self::exchange::Exchange;
use self::unconfirmed::Unconfirmed;
use crate::base::shrinking::Shrink;
use crate::pubsub::{Audience, Kind, Registry};
use crate::resp::{Mark, Out, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::limits::{GATHER_SUBSCRIBERS, GATHER_TICKS};
use crate::shard::{Env, ShardIo};

/// A publish whose reply waits for other shards.
struct PendingPublish {
    socket: SocketId,
    /// Position in the publisher's reply queue.
    sequence: u32,
    receivers: i64,
    /// Number of shards that have not answered yet.
    pending_shards: usize,
}

/// Per-shard pub/sub state.
pub(crate) struct PubSub {
    registry: Registry,
    /// The audience of the running block or script.
    fixed_audience: Option<Audience>,
    unconfirmed: Unconfirmed,
    pub exchange: Exchange,
    waiting: Slab<PendingPublish>,
    /// Subscribers with unsent messages.
    pushed: Vec<SocketId>,
    /// Whether any message was pushed in this tick.
    pushed_this_tick: bool,
    /// Number of ticks for which pushed messages have been held for batching.
    gathered: u32,
    /// Subscriber count of the current message, by shard.
    reach: Vec<u32>,
    /// Reusable buffers for the current message, one per protocol.
    encoded: [Out; 2],
    deferred: DeferredMessages,
}

fn index(proto: Proto) -> usize {
    match proto {
        Proto::Resp2 => 0,
        Proto::Resp3 => 1,
    }
}

impl PubSub {
    pub(crate) fn new(here: usize) -> PubSub {
        PubSub {
            registry: Registry::new(here),
            fixed_audience: None,
            unconfirmed: Unconfirmed::default(),
            exchange: Exchange::default(),
            waiting: Slab::new(),
            pushed: Vec::new(),
            pushed_this_tick: false,
            gathered: 0,
            reach: Vec::new(),
            encoded: Default::default(),
            deferred: DeferredMessages::default(),
        }
    }

    /// Lets go of an outdated directory, and frees what is left over from a burst. Part of housekeeping.
    pub(crate) fn maintain(&mut self, env: &Env) {
        self.receive_announcements(env);
        self.exchange.trim();
        self.waiting.shrink_if_sparse();
        self.pushed.shrink_if_sparse();
    }

    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.exchange.set_shards(shards);
        self.reach.resize(shards, 0);
    }

    /// Returns this shard's subscriptions, with the other shards' counts as of [`PubSub::receive_announcements`].
    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Returns how many subscribers would receive a message, based on the counts that other shards have announced.
    pub(crate) fn receivers(&mut self, kind: Kind, channel: &[u8]) -> i64 {
        let mut receivers = 0;
        self.registry.for_each_match(kind, channel, |_, topic| receivers += topic.reach.total() as i64);
        receivers
    }

    /// Schedules the sending of subscribers' pending messages. Sending to many subscribers costs far more than polling
    /// for more messages, so the send waits for a tick without new messages, for up to `GATHER_TICKS` ticks.
    pub(crate) fn flush_subscribers(&mut self, clients: &mut ClientTable, io: &mut ShardIo) {
        let more = std::mem::take(&mut self.pushed_this_tick);
        if more && self.pushed.len() >= GATHER_SUBSCRIBERS && self.gathered < GATHER_TICKS {
            self.gathered += 1;
            return io.tick_again();
        }
        self.gathered = 0;
        clients.flush_later(self.pushed.drain(..));
    }

    /// Adds another shard's receiver counts, and sends the replies that were waiting only for that shard.
    pub(crate) fn on_published(&mut self, env: &Env, clients: &mut ClientTable, batch: Box<Publications>) {
        for (ticket, received) in batch.counts() {
            let Some(waiting) = self.waiting.get_mut(ticket) else { continue };
            waiting.receivers += i64::from(received);
            waiting.pending_shards -= 1;
            if waiting.pending_shards == 0 {
                let waiting = self.waiting.remove(ticket);
                self.answer_publish(env, clients, &waiting);
            }
        }
        self.exchange.recycle(batch);
    }

    fn answer_publish(&mut self, env: &Env, clients: &mut ClientTable, waiting: &PendingPublish) {
        let reply = &mut self.encoded[0];
        reply.clear();
        // The publishing client may have disconnected.
        clients.with_client(waiting.socket, |clients, client| {
            Writer::new(reply, client.session.proto).int(waiting.receivers);
            clients.ensure_output_buffer(client);
            let output = &mut client.output;
            output.replies.answer(waiting.sequence, reply, Mark::default()..reply.end(), &mut output.ready);
            clients.on_remote_reply(&env.commands, client);
        });
    }
}

/// Sends a client an out-of-band message.
pub(crate) fn push_message(env: &Env, clients: &mut ClientTable, client: &mut Client, message: &Out) {
    clients.ensure_output_buffer(client);
    if client.push(message, env.config.client_output_buffer_limit.pubsub.hard_bytes) {
        clients.flush_later([client.socket]);
    }
}
