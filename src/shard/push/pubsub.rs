//! Pub/sub delivery: writes a message to local subscribers, and posts it once to each other shard that has subscribers.
//!
//! Invariants
//! - Messages published by one shard reach a subscriber in publication order.
//! - The reply to a publish is sent once the message is in the output of every subscriber on every shard. A message
//!   published after that reply, on any shard, cannot overtake it.
//! - A message is encoded once per protocol. A large payload is shared by all receivers.
//! - A message that the running client publishes to itself follows its command's reply. No message is written inside a
//!   reply.

use bytes::Bytes;
use slab::Slab;

use crate::base::clock;
use crate::commands::lookup::CommandId;
use crate::keyspace::EventClass;
use crate::observe::slot_stats::Usage;
use crate::pubsub::{Kind, Registry};
use crate::resp::{ATTACH_MIN_BYTES, Args, Mark, Out, Proto, Span, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::limits::{
    BATCH_BYTES, BATCH_COMMANDS, GATHER_SUBSCRIBERS, GATHER_TICKS, KEEP_BUFFER_BYTES, SPARE_BUFFERS,
};
use crate::shard::{Message, Shard, ShardIo};
use crate::slots::slot_of;

/// The body of a message being published.
#[derive(Clone, Copy)]
pub struct Payload<'a> {
    bytes: &'a [u8],
    /// The same bytes, when they are large enough to be shared instead of copied.
    shared: Option<&'a Bytes>,
}

impl<'a> Payload<'a> {
    /// Creates a payload that is copied to each subscriber.
    pub fn small(bytes: &'a [u8]) -> Payload<'a> {
        Payload { bytes, shared: None }
    }

    fn shared(bytes: &'a Bytes) -> Payload<'a> {
        Payload { bytes, shared: Some(bytes) }
    }

    fn write(self, out: &mut Writer<'_>) {
        match self.shared {
            Some(bytes) => out.bulk_shared(bytes),
            None => out.bulk(self.bytes),
        }
    }
}

/// A published message bound for another shard.
struct Publication {
    kind: Kind,
    channel: Span,
    payload: Span,
    /// Index in the publishing shard's [`PubSub::waiting`], if a reply awaits the receiver count.
    ticket: Option<usize>,
}

/// The messages that one shard publishes to another in one tick. If a reply awaits the receiver counts, the same
/// allocation is sent back with them.
#[derive(Default)]
pub struct Publications {
    data: Vec<u8>,
    large_payloads: Vec<Bytes>,
    items: Vec<Publication>,
    received: Vec<u32>,
    awaited: bool,
}

impl Publications {
    fn push(&mut self, kind: Kind, channel: &[u8], payload: Payload<'_>, ticket: Option<usize>) {
        let channel = self.copy(channel);
        let payload = match payload.shared {
            Some(bytes) => {
                self.large_payloads.push(bytes.clone());
                Span::separate(self.large_payloads.len() - 1)
            }
            None => self.copy(payload.bytes),
        };
        self.items.push(Publication { kind, channel, payload, ticket });
        self.awaited |= ticket.is_some();
    }

    fn copy(&mut self, bytes: &[u8]) -> Span {
        self.data.extend_from_slice(bytes);
        Span::inline(self.data.len() - bytes.len(), bytes.len())
    }

    fn is_full(&self) -> bool {
        self.items.len() >= BATCH_COMMANDS || self.data.len() >= BATCH_BYTES
    }

    fn inline(&self, span: Span) -> &[u8] {
        span.range().map_or(&[], |range| &self.data[range])
    }

    fn payload(&self, publication: &Publication) -> Payload<'_> {
        match publication.payload.separate_index() {
            Some(index) => Payload::shared(&self.large_payloads[index]),
            None => Payload::small(self.inline(publication.payload)),
        }
    }

    fn clear(&mut self) {
        self.data.clear();
        self.large_payloads.clear();
        self.items.clear();
        self.received.clear();
        self.awaited = false;
    }
}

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
pub struct PubSub {
    pub registry: Registry,
    outgoing: Vec<Option<Box<Publications>>>,
    #[allow(clippy::vec_box)] // they travel boxed
    spare: Vec<Box<Publications>>,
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
    /// Messages for clients whose own command is running, in each protocol. Empty at other times.
    deferred: Vec<(SocketId, [Out; 2])>,
}

fn index(proto: Proto) -> usize {
    match proto {
        Proto::Resp2 => 0,
        Proto::Resp3 => 1,
    }
}

fn encode(out: &mut Out, proto: Proto, kind: Kind, pattern: Option<&Bytes>, channel: &[u8], payload: Payload<'_>) {
    let mut out = Writer::new(out, proto);
    match pattern {
        Some(pattern) => {
            out.push(4);
            out.bulk_str("pmessage");
            out.bulk(pattern);
        }
        None => {
            out.push(3);
            out.bulk_str(if kind == Kind::ShardChannel { "smessage" } else { "message" });
        }
    }
    out.bulk(channel);
    payload.write(&mut out);
}

impl PubSub {
    pub fn new(here: usize) -> PubSub {
        PubSub {
            registry: Registry::new(here, 0),
            outgoing: Vec::new(),
            spare: Vec::new(),
            waiting: Slab::new(),
            pushed: Vec::new(),
            pushed_this_tick: false,
            gathered: 0,
            reach: Vec::new(),
            encoded: Default::default(),
            deferred: Vec::new(),
        }
    }

    pub fn set_shards(&mut self, shards: usize) {
        self.registry.set_shards(shards);
        self.outgoing.resize_with(shards, || None);
        self.reach.resize(shards, 0);
    }

    /// Defers a message for the running client until after its command's reply.
    pub fn defer_for(&mut self, client: &Client, message: &Out) {
        deferred(&mut self.deferred, client.socket)[index(client.session.proto)].append(message);
    }

    /// Returns how many subscribers would receive a message, based on the counts that other shards have announced.
    pub fn receivers(&mut self, kind: Kind, channel: &[u8]) -> i64 {
        let mut receivers = 0;
        self.registry.for_each_match(kind, channel, |_, topic| {
            receivers += topic.counts().iter().map(|count| i64::from(*count)).sum::<i64>()
        });
        receivers
    }

    /// Takes the messages deferred for the running client.
    #[inline]
    pub fn take_deferred(&mut self, client: &Client) -> Option<Out> {
        let at = self.deferred.iter().position(|(socket, _)| *socket == client.socket)?;
        let (_, mut messages) = self.deferred.swap_remove(at);
        Some(std::mem::take(&mut messages[index(client.session.proto)]))
    }
}

fn deferred(late: &mut Vec<(SocketId, [Out; 2])>, client: SocketId) -> &mut [Out; 2] {
    let at = late.iter().position(|(socket, _)| *socket == client).unwrap_or_else(|| {
        late.push((client, Default::default()));
        late.len() - 1
    });
    &mut late[at].1
}

impl Shard {
    /// Writes a message to this shard's subscribers and returns their number. Leaves every shard's subscriber count in
    /// `reach`.
    fn publish_here(&mut self, kind: Kind, channel: &[u8], payload: Payload<'_>) -> u32 {
        let Shard { pubsub, clients, env, .. } = self;
        let PubSub { registry, reach, encoded, deferred: kept, pushed, pushed_this_tick: pushes, .. } = pubsub;
        let limit = env.config.client_output_buffer_limit.pubsub.hard_bytes;
        let mut receivers = 0;
        reach.fill(0);
        registry.for_each_match(kind, channel, |pattern, topic| {
            reach.iter_mut().zip(topic.counts()).for_each(|(sum, count)| *sum += count);
            encoded.iter_mut().for_each(Out::clear);
            for socket in topic.subscribers() {
                receivers += 1;
                match clients.with_output(socket) {
                    Some(client) => {
                        let message = &mut encoded[index(client.session.proto)];
                        if message.is_empty() {
                            encode(message, client.session.proto, kind, pattern, channel, payload);
                        }
                        if client.push(message, limit) {
                            pushed.push(socket);
                        }
                        *pushes = true;
                    }
                    // The running client is the only subscriber that is absent from the connection table.
                    None => {
                        let own = deferred(kept, socket);
                        for proto in [Proto::Resp2, Proto::Resp3] {
                            encode(&mut own[index(proto)], proto, kind, pattern, channel, payload);
                        }
                    }
                }
            }
        });
        if self.metrics.slots.is_enabled() && kind == Kind::ShardChannel && receivers > 0 {
            // A message has the same length in both protocols.
            let bytes_out = encoded.iter().map(Out::len).max().unwrap_or(0) as u64 * u64::from(receivers);
            self.metrics.slots.add(slot_of(channel), Usage { bytes_out, ..Usage::default() });
        }
        for out in encoded {
            // Do not retain a shared payload or a large buffer.
            out.clear();
            if out.buf.capacity() > KEEP_BUFFER_BYTES {
                *out = Out::default();
            }
        }
        receivers
    }

    /// Adds a message to the batch for each other shard that has subscribers. Returns the number of those shards.
    fn publish_elsewhere(
        &mut self,
        io: &mut ShardIo,
        kind: Kind,
        channel: &[u8],
        payload: Payload<'_>,
        ticket: Option<usize>,
    ) -> usize {
        let mut cores = 0;
        for core in 0..self.pubsub.reach.len() {
            if core == self.env.id || self.pubsub.reach[core] == 0 {
                continue;
            }
            cores += 1;
            let PubSub { outgoing, spare, .. } = &mut self.pubsub;
            let batch = outgoing[core].get_or_insert_with(|| spare.pop().unwrap_or_default());
            batch.push(kind, channel, payload, ticket);
            if batch.is_full() {
                self.post_publications_to(io, core);
            }
        }
        cores
    }

    fn reaches_others(&self) -> bool {
        self.pubsub.reach.iter().enumerate().any(|(core, count)| core != self.env.id && *count > 0)
    }

    /// Runs PUBLISH or SPUBLISH. Replies at once if no other shard has a subscriber, otherwise when those shards have
    /// answered.
    pub(in crate::shard) fn publish(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        kind: Kind,
        args: &Args<'_>,
    ) {
        let started = clock::ticks();
        let channel = args.get(1);
        if !self.gates.cluster {
            self.log_command(client.session.database, args);
        } else if !client.session.modes.from_primary {
            let message = args.separate(2).cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(2)));
            self.publish_on_bus(io, kind, channel, message);
        }
        if client.session.modes.in_block {
            let receivers = self.publish_now(io, kind, channel, args.get(2));
            return self.finish_publish(client, id, args, started, Some(receivers));
        }
        let large = args.get(2).len() >= ATTACH_MIN_BYTES;
        let shared = large.then(|| args.separate(2).cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(2))));
        let payload = shared.as_ref().map_or(Payload::small(args.get(2)), Payload::shared);
        let receivers = i64::from(self.publish_here(kind, channel, payload));
        if self.reaches_others() {
            let sequence = client.output.replies.wait_for_publish(self.env.id, client.output.muted);
            client.output.replies.add_request_bytes(args.get(2).len());
            let waiting = PendingPublish { socket: client.socket, sequence, receivers, pending_shards: 0 };
            let ticket = self.pubsub.waiting.insert(waiting);
            self.pubsub.waiting[ticket].pending_shards =
                self.publish_elsewhere(io, kind, channel, payload, Some(ticket));
            self.apply_backpressure(io, client);
            self.finish_publish(client, id, args, started, None);
        } else {
            self.finish_publish(client, id, args, started, Some(receivers));
        }
    }

    fn finish_publish(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        started: u64,
        receivers: Option<i64>,
    ) {
        if let Some(receivers) = receivers {
            self.reply(client, |out| {
                out.int(receivers);
                Ok(())
            });
        }
        self.flush_deferred_pushes(client);
        // The number of receivers may not be known yet.
        self.record_command(client, id, args, started, ":0\r\n".len());
    }

    /// Publishes without waiting, for transactions, scripts and keyspace events. Returns the receiver count, trusting
    /// the counts that other shards have announced.
    pub fn publish_now(&mut self, io: &mut ShardIo, kind: Kind, channel: &[u8], payload: &[u8]) -> i64 {
        let shared = (payload.len() >= ATTACH_MIN_BYTES).then(|| Bytes::copy_from_slice(payload));
        let payload = shared.as_ref().map_or(Payload::small(payload), Payload::shared);
        let receivers = i64::from(self.publish_here(kind, channel, payload));
        self.publish_elsewhere(io, kind, channel, payload, None);
        let others = self.pubsub.reach.iter().enumerate().filter(|(core, _)| *core != self.env.id);
        receivers + others.map(|(_, count)| i64::from(*count)).sum::<i64>()
    }

    /// Publishes a keyspace event, if `notify-keyspace-events` enables it.
    pub(in crate::shard) fn publish_event(
        &mut self,
        io: &mut ShardIo,
        db: u16,
        class: EventClass,
        name: &str,
        key: &[u8],
    ) {
        let wanted = self.env.config.notify_keyspace_events;
        if !wanted.has(class) || self.pubsub.registry.is_empty() {
            return;
        }
        let channel =
            |form: &str, rest: &[u8]| [form.as_bytes(), b"@", db.to_string().as_bytes(), b"__:", rest].concat();
        if wanted.has_keyspace() {
            self.publish_now(io, Kind::Channel, &channel("__keyspace", key), name.as_bytes());
        }
        if wanted.has_keyevent() {
            self.publish_now(io, Kind::Channel, &channel("__keyevent", name.as_bytes()), key);
        }
    }

    /// Appends the messages that a client received during its own command after the reply. Inside a MULTI block they
    /// stay deferred.
    #[inline]
    pub(in crate::shard) fn flush_deferred_pushes(&mut self, client: &mut Client) {
        if !self.pubsub.deferred.is_empty() && !client.output.muted && !client.session.modes.in_block {
            self.write_deferred_pushes(client);
        }
    }

    #[cold]
    fn write_deferred_pushes(&mut self, client: &mut Client) {
        let Some(messages) = self.pubsub.take_deferred(client) else { return };
        self.clients.write(client, |output| output.append(&messages));
    }

    pub(in crate::shard) fn has_deferred_pushes(&self) -> bool {
        !self.pubsub.deferred.is_empty()
    }

    /// Delivers all deferred messages. Runs at the end of the tick, when no command is running.
    #[cold]
    pub(in crate::shard) fn flush_all_deferred_pushes(&mut self) {
        for (socket, messages) in std::mem::take(&mut self.pubsub.deferred) {
            self.with_connection(socket, |shard, connection| {
                let client = &mut connection.client;
                shard.push_message(client, &messages[index(client.session.proto)]);
            });
        }
    }

    /// Sends a client an out-of-band message.
    pub(in crate::shard) fn push_message(&mut self, client: &mut Client, message: &Out) {
        self.clients.ensure_output_buffer(client);
        if client.push(message, self.env.config.client_output_buffer_limit.pubsub.hard_bytes) {
            self.clients.flush_later([client.socket]);
        }
    }

    /// Schedules subscribers with pushed messages for sending. Sending to many subscribers costs far more than polling
    /// for more messages, so it waits for a tick without new messages, up to `GATHER_TICKS`.
    pub(in crate::shard) fn send_pushed(&mut self, io: &mut ShardIo) {
        let PubSub { pushed, pushed_this_tick: pushes, gathered, .. } = &mut self.pubsub;
        let more = std::mem::take(pushes);
        if more && pushed.len() >= GATHER_SUBSCRIBERS && *gathered < GATHER_TICKS {
            *gathered += 1;
            return io.tick_again();
        }
        *gathered = 0;
        self.clients.flush_later(pushed.drain(..));
    }

    // Between shards

    fn post_publications_to(&mut self, io: &mut ShardIo, core: usize) {
        if let Some(batch) = self.pubsub.outgoing[core].take() {
            io.post(core, Message::Publications(batch));
        }
    }

    /// Posts the messages published in this tick to the other shards and the cluster bus.
    pub(in crate::shard) fn post_publications(&mut self, io: &mut ShardIo) {
        self.post_to_bus(io);
        for core in 0..self.pubsub.outgoing.len() {
            self.post_publications_to(io, core);
        }
    }

    /// Delivers another shard's publications to this shard's subscribers.
    pub(in crate::shard) fn on_publications(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Publications>) {
        let mut received = std::mem::take(&mut batch.received);
        for item in &batch.items {
            received.push(self.publish_here(item.kind, batch.inline(item.channel), batch.payload(item)));
        }
        batch.received = received;
        if batch.awaited {
            io.post(from, Message::Published(batch));
        }
    }

    /// Adds another shard's receiver counts, and sends the replies that were waiting only for that shard.
    pub(in crate::shard) fn on_published(&mut self, mut batch: Box<Publications>) {
        for (item, received) in batch.items.iter().zip(&batch.received) {
            let Some(ticket) = item.ticket else { continue };
            let Some(waiting) = self.pubsub.waiting.get_mut(ticket) else { continue };
            waiting.receivers += i64::from(*received);
            waiting.pending_shards -= 1;
            if waiting.pending_shards == 0 {
                let waiting = self.pubsub.waiting.remove(ticket);
                self.answer_publish(&waiting);
            }
        }
        batch.clear();
        if self.pubsub.spare.len() < SPARE_BUFFERS && batch.data.capacity() <= KEEP_BUFFER_BYTES {
            self.pubsub.spare.push(batch);
        }
    }

    fn answer_publish(&mut self, waiting: &PendingPublish) {
        let mut reply = std::mem::take(&mut self.pubsub.encoded[0]);
        reply.clear();
        // The publisher may be gone.
        self.with_connection(waiting.socket, |shard, connection| {
            let client = &mut connection.client;
            Writer::new(&mut reply, client.session.proto).int(waiting.receivers);
            shard.clients.ensure_output_buffer(client);
            client.output.replies.answer(
                waiting.sequence,
                &reply,
                Mark::default()..reply.end(),
                &mut client.output.ready,
            );
            shard.on_remote_reply(client);
        });
        self.pubsub.encoded[0] = reply;
    }
}
