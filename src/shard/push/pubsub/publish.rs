//! Publishing (PUBLISH, SPUBLISH and keyspace notifications): writes a message to this shard's subscribers, and batches
//! it for each other shard that has subscribers.

use bytes::Bytes;

use super::batch::{Address, Payload};
use super::{PendingPublish, PubSub, index};
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::observe::slot_stats::{SlotStats, Usage};
use crate::pubsub::Kind;
use crate::resp::{ATTACH_MIN_BYTES, Args, BLOCK_BYTES, Out, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::limits::{KEEP_BUFFER_BYTES, SHARED_MESSAGE_MIN_BYTES};
use crate::shard::{Env, Message, ShardIo};
use crate::slots::slot_of;

/// Borrows the pub/sub state together with the other parts of the shard that are needed to deliver a message and count
/// it in the statistics.
pub(crate) struct Publisher<'a> {
    pub pubsub: &'a mut PubSub,
    pub env: &'a Env,
    pub clients: &'a mut ClientTable,
    pub slot_stats: &'a mut SlotStats,
}

impl Publisher<'_> {
    /// Publishes the message of a client's PUBLISH or SPUBLISH. Returns the receiver count, or `None` if other shards
    /// have subscribers. [`PubSub::on_published`] then writes the reply.
    pub(crate) fn publish_for(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        kind: Kind,
        args: &Args<'_>,
    ) -> Option<i64> {
        self.pubsub.receive_announcements(self.env);
        self.deliver_arrived(io, usize::MAX);
        let to = Address { kind, channel: args.get(1), audience: self.pubsub.audience() };
        let large = args.get(2).len() >= threshold!(ATTACH_MIN_BYTES);
        let shared = large.then(|| match args.separate(2) {
            Some(bytes) => transit::share(bytes.len(), bytes.clone()),
            None => shared_copy(args.get(2)),
        });
        let payload = shared.as_ref().map_or(Payload::small(args.get(2)), Payload::shared);
        let receivers = i64::from(self.publish_here(to, payload));
        if !self.has_remote_subscribers() {
            return Some(receivers);
        }
        let sequence = client.output.replies.wait_for_publish(self.env.id, client.output.muted);
        client.output.replies.add_request_bytes(args.get(2).len());
        let waiting = PendingPublish { socket: client.socket, sequence, receivers, pending_shards: 0 };
        let ticket = self.pubsub.waiting.insert(waiting);
        self.pubsub.waiting[ticket].pending_shards = self.publish_elsewhere(io, to, payload, Some(ticket));
        None
    }

    /// Publishes without waiting for other shards, for transactions, scripts and keyspace events. Returns the receiver
    /// count, trusting the counts that other shards have announced.
    ///
    /// Call [`PubSub::receive_announcements`] or [`PubSub::fix_audience`] first.
    pub(crate) fn publish_now(&mut self, io: &mut ShardIo, kind: Kind, channel: &[u8], payload: &[u8]) -> i64 {
        self.deliver_arrived(io, usize::MAX);
        let to = Address { kind, channel, audience: self.pubsub.audience() };
        let shared = (payload.len() >= threshold!(ATTACH_MIN_BYTES)).then(|| shared_copy(payload));
        let payload = shared.as_ref().map_or(Payload::small(payload), Payload::shared);
        let receivers = i64::from(self.publish_here(to, payload));
        self.publish_elsewhere(io, to, payload, None);
        let others = self.pubsub.reach.iter().enumerate().filter(|(shard, _)| *shard != self.env.id);
        receivers + others.map(|(_, count)| i64::from(*count)).sum::<i64>()
    }

    /// Delivers the next batch from a shard to this shard's subscribers, after the batches that precede it.
    pub(crate) fn on_publications_pending(&mut self, io: &mut ShardIo, from: usize) {
        self.deliver_arrived(io, self.pubsub.exchange.count_through(from));
    }

    /// Delivers the arrived batches before a subscriber's commands run. Its own PUBLISH would otherwise deliver them
    /// after a reply that is still pending, where later messages could overtake them.
    #[cold]
    pub(crate) fn deliver_before_commands_of(&mut self, io: &mut ShardIo, socket: SocketId) {
        if self.clients.get(socket).is_some_and(|client| client.subscribed && client.session.proto == Proto::Resp3) {
            self.deliver_arrived(io, usize::MAX);
        }
    }

    #[inline]
    fn deliver_arrived(&mut self, io: &mut ShardIo, max_batches: usize) {
        for _ in 0..max_batches {
            let Some((from, mut batch)) = self.pubsub.exchange.take_next(self.env) else { return };
            batch.deliver(|to, payload| self.publish_here(to, payload));
            if batch.is_awaited() {
                io.post(from, Message::Published(batch));
            }
        }
    }

    /// Writes a message to this shard's subscribers and returns their number. Leaves every shard's subscriber count in
    /// `reach`.
    fn publish_here(&mut self, Address { kind, channel, audience }: Address<'_>, payload: Payload<'_>) -> u32 {
        let Publisher { pubsub, env, clients, slot_stats } = self;
        let PubSub { registry, reach, encoded, deferred, pushed, pushed_this_tick, .. } = pubsub;
        let limit = env.config.client_output_buffer_limit.pubsub.hard_bytes;
        let mut receivers = 0;
        reach.fill(0);
        registry.for_each_match(kind, channel, |pattern, topic| {
            topic.reach.by_shard().for_each(|(shard, count)| reach[shard] += count);
            encoded.iter_mut().for_each(Out::clear);
            let mut sharing = [Sharing::Nobody, Sharing::Nobody];
            for socket in topic.subscribers_in(audience) {
                receivers += 1;
                match clients.get_for_writing(socket) {
                    Some(client) => {
                        let message = &mut encoded[index(client.session.proto)];
                        if message.is_empty() {
                            encode(message, client.session.proto, kind, pattern, channel, payload);
                        }
                        let message = match is_lagging(client) {
                            true => sharing[index(client.session.proto)].form_of(message),
                            false => message,
                        };
                        if client.push(message, limit) {
                            pushed.push(socket);
                        }
                        *pushed_this_tick = true;
                    }
                    // A subscriber that is absent from the connection table is the client whose command is running.
                    // Defer its copy until after that command's reply.
                    None => {
                        let own = deferred.of(socket);
                        for proto in [Proto::Resp2, Proto::Resp3] {
                            encode(&mut own[index(proto)], proto, kind, pattern, channel, payload);
                        }
                    }
                }
            }
        });
        if slot_stats.is_enabled() && kind == Kind::ShardChannel && receivers > 0 {
            // A message has the same length in both protocols.
            let bytes_out = encoded.iter().map(Out::len).max().unwrap_or(0) as u64 * u64::from(receivers);
            slot_stats.add(slot_of(channel), Usage { bytes_out, ..Usage::default() });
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
        to: Address<'_>,
        payload: Payload<'_>,
        ticket: Option<usize>,
    ) -> usize {
        let mut shards = 0;
        for shard in 0..self.pubsub.reach.len() {
            if shard == self.env.id || self.pubsub.reach[shard] == 0 {
                continue;
            }
            shards += 1;
            self.pubsub.exchange.add(self.env, io, shard, to, payload, ticket);
        }
        shards
    }

    fn has_remote_subscribers(&self) -> bool {
        self.pubsub.reach.iter().enumerate().any(|(shard, count)| shard != self.env.id && *count > 0)
    }
}

fn shared_copy(bytes: &[u8]) -> Bytes {
    transit::share(bytes.len(), Box::<[u8]>::from(bytes))
}

/// Returns whether a subscriber has so much unread output that a new message will wait.
#[inline]
fn is_lagging(client: &Client) -> bool {
    client.output.sending_bytes > 0 && client.output.ready.len() >= threshold!(BLOCK_BYTES) / 2
}

/// The lagging subscribers that have received one encoded message so far. A message below [`ATTACH_MIN_BYTES`] is
/// cheaper to copy than to share, unless several copies would wait.
enum Sharing {
    Nobody,
    One,
    Several(Out),
}

impl Sharing {
    /// Returns `message` in the form that the next lagging subscriber gets.
    fn form_of<'a>(&'a mut self, message: &'a Out) -> &'a Out {
        if message.buf.len() < SHARED_MESSAGE_MIN_BYTES || !message.attached.is_empty() {
            return message;
        }
        match self {
            Sharing::Nobody => *self = Sharing::One,
            Sharing::One => {
                let mut shared = Out::default();
                shared.attach(shared_copy(&message.buf));
                *self = Sharing::Several(shared);
            }
            Sharing::Several(_) => {}
        }
        match self {
            Sharing::Nobody | Sharing::One => message,
            Sharing::Several(shared) => shared,
        }
    }
}

fn encode(out: &mut Out, proto: Proto, kind: Kind, pattern: Option<&[u8]>, channel: &[u8], payload: Payload<'_>) {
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
