//! The batch in which one shard posts published messages to another, and gets their receiver counts back.

use bytes::Bytes;

use crate::base::swarm::threshold;
use crate::base::transit::{Transit, capacity_of};
use crate::pubsub::{Audience, Kind};
use crate::resp::{Span, Writer};
use crate::shard::limits::{BATCH_BYTES, BATCH_COMMANDS, KEEP_BUFFER_BYTES};

/// The subscribers that a message is for.
#[derive(Clone, Copy)]
pub(super) struct Address<'a> {
    pub kind: Kind,
    pub channel: &'a [u8],
    pub audience: Audience,
}

/// The body of a message being published.
#[derive(Clone, Copy)]
pub(super) struct Payload<'a> {
    bytes: &'a [u8],
    /// The payload as a reference-counted buffer, if it is large enough to be shared instead of copied.
    shared: Option<&'a Bytes>,
}

impl<'a> Payload<'a> {
    /// Creates a payload that is copied to each subscriber.
    pub(super) fn small(bytes: &'a [u8]) -> Payload<'a> {
        Payload { bytes, shared: None }
    }

    pub(super) fn shared(bytes: &'a Bytes) -> Payload<'a> {
        Payload { bytes, shared: Some(bytes) }
    }

    pub(super) fn write(self, out: &mut Writer<'_>) {
        match self.shared {
            Some(bytes) => out.bulk_shared(bytes),
            None => out.bulk(self.bytes),
        }
    }
}

/// A published message bound for another shard.
struct Publication {
    kind: Kind,
    audience: Audience,
    channel: Span,
    payload: Span,
    /// Index in the publishing shard's `PubSub::waiting`, if a reply awaits the receiver count.
    ticket: Option<usize>,
}

/// The messages that one shard publishes to another in one tick. If a reply awaits the receiver counts, the same
/// allocation is sent back with them.
#[derive(Default)]
pub(crate) struct Publications {
    data: Vec<u8>,
    large_payloads: Vec<Bytes>,
    items: Vec<Publication>,
    received: Vec<u32>,
    awaited: bool,
    transit: Transit,
}

impl Publications {
    pub(super) fn push(&mut self, to: Address<'_>, payload: Payload<'_>, ticket: Option<usize>) {
        let channel = self.copy(to.channel);
        let payload = match payload.shared {
            Some(bytes) => {
                self.large_payloads.push(bytes.clone());
                Span::separate(self.large_payloads.len() - 1)
            }
            None => self.copy(payload.bytes),
        };
        self.items.push(Publication { kind: to.kind, audience: to.audience, channel, payload, ticket });
        self.awaited |= ticket.is_some();
        self.transit.cover([self.data.capacity(), capacity_of(&self.items)]);
    }

    fn copy(&mut self, bytes: &[u8]) -> Span {
        self.data.extend_from_slice(bytes);
        Span::inline(self.data.len() - bytes.len(), bytes.len())
    }

    pub(super) fn is_full(&self) -> bool {
        self.items.len() >= threshold!(BATCH_COMMANDS) || self.data.len() >= threshold!(BATCH_BYTES)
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

    /// Calls `deliver` for each message in order, and records the number of receivers that it returns.
    pub(super) fn deliver(&mut self, mut deliver: impl FnMut(Address<'_>, Payload<'_>) -> u32) {
        let mut received = std::mem::take(&mut self.received);
        for item in &self.items {
            let to = Address { kind: item.kind, channel: self.inline(item.channel), audience: item.audience };
            received.push(deliver(to, self.payload(item)));
        }
        self.received = received;
    }

    /// Returns whether any reply awaits the receiver counts.
    pub(super) fn is_awaited(&self) -> bool {
        self.awaited
    }

    /// For each delivered message whose reply is waiting, returns its index in `PubSub::waiting` and its receiver
    /// count.
    pub(super) fn counts(&self) -> impl Iterator<Item = (usize, u32)> {
        self.items.iter().zip(&self.received).filter_map(|(item, received)| Some((item.ticket?, *received)))
    }

    /// Returns whether the allocation is small enough to keep for reuse.
    pub(super) fn is_reusable(&self) -> bool {
        self.data.capacity() <= KEEP_BUFFER_BYTES
    }

    pub(super) fn clear(&mut self) {
        self.data.clear();
        self.large_payloads.clear();
        self.items.clear();
        self.received.clear();
        self.awaited = false;
    }
}
