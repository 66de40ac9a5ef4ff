//! The invalidation messages that one shard has for another shard's clients in one tick.
//!
//! Invariants
//! - Messages stay in insertion order.
//! - After an overflow, each client gets at most one more message per reason, with [`Value::Anything`]. That covers
//!   every key, so only precision is lost, and the list is bounded by the number of clients.
//!
//! An encoded payload ([`Text`]) that goes to several clients of a shard is stored once.

use std::ops::Range;

use hashbrown::HashSet;

use super::Tracker;
use crate::base::transit::{Transit, capacity_of};
use crate::resp::{Out, Proto, Writer};
use crate::runtime::SocketId;

/// The limit on bytes of pending messages for one shard.
pub const MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// An encoded invalidation payload for any number of clients. Its encoding is the same in RESP2 and RESP3.
#[derive(Debug)]
pub struct Text {
    bytes: Vec<u8>,
    /// A serial number that distinguishes this payload from the other payloads created by the same shard.
    serial: u64,
}

impl Text {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn value(&self) -> Value<'_> {
        Value::Text(&self.bytes)
    }
}

/// Why a client gets an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The client has read the key.
    Read,
    /// The client has read the key and changed it itself.
    Own,
    /// The client tracks a prefix of the key (BCAST).
    Broadcast,
    /// The given client redirects its invalidations to the receiver.
    Redirected(Tracker),
}

/// Where an invalidation goes among the client's pending replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Before all pending replies.
    First,
    /// Right after the reply with this sequence number, or first if that reply has already been sent.
    After(u32),
    /// After all pending replies.
    Last,
}

/// One invalidation message to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub socket: SocketId,
    pub reason: Reason,
    pub place: Place,
    /// The range of the message's payload in the buffer of its [`Messages`], or `None` for [`Value::Anything`]. The
    /// buffer is limited by [`MESSAGE_BYTES`], so 32-bit offsets suffice.
    text: Option<Range<u32>>,
}

impl Notice {
    fn text(&self) -> Option<Range<usize>> {
        self.text.as_ref().map(|text| text.start as usize..text.end as usize)
    }
}

/// The keys that an invalidation covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// An encoded array of keys, or a null.
    Text(&'a [u8]),
    /// Any key.
    Anything,
}

#[derive(Debug, Default)]
pub struct Messages {
    bytes: Vec<u8>,
    list: Vec<Notice>,
    /// The serial number and buffer range of the payload added last, so that further clients can share it.
    last: Option<(u64, Range<u32>)>,
    /// `Some` once the size limit has been exceeded. Holds the clients that already have a message that invalidates all
    /// keys.
    overflowed: Option<HashSet<(SocketId, Reason)>>,
    transit: Transit,
}

impl Messages {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns the memory used by the payloads and the list of messages.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len() + self.list.len() * size_of::<Notice>()
    }

    pub fn add(&mut self, socket: SocketId, reason: Reason, place: Place, text: &Text) {
        if self.overflowed.is_some() {
            return self.add_all_keys_invalidation(socket, reason);
        }
        let range = match &self.last {
            Some((serial, range)) if *serial == text.serial => range.clone(),
            Some(_) | None => self.store_text(&text.bytes),
        };
        self.last = Some((text.serial, range.clone()));
        self.list.push(Notice { socket, reason, place, text: Some(range) });
        self.transit.cover([self.bytes.capacity(), capacity_of(&self.list)]);
        if self.bytes() > MESSAGE_BYTES {
            *self = Messages::invalidate_all_for_clients_of(std::slice::from_ref(self));
        }
    }

    fn store_text(&mut self, text: &[u8]) -> Range<u32> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(text);
        start as u32..self.bytes.len() as u32
    }

    fn add_all_keys_invalidation(&mut self, socket: SocketId, reason: Reason) {
        // An invalidation of all keys need not distinguish a client's own changes.
        let reason = if reason == Reason::Own { Reason::Read } else { reason };
        if self.overflowed.get_or_insert_default().insert((socket, reason)) {
            self.list.push(Notice { socket, reason, place: Place::Last, text: None });
        }
    }

    /// Returns a list with one all-keys invalidation for each client in `batches`.
    pub(super) fn invalidate_all_for_clients_of(batches: &[Messages]) -> Messages {
        let mut summary = Messages::default();
        for notice in batches.iter().flat_map(|batch| &batch.list) {
            summary.add_all_keys_invalidation(notice.socket, notice.reason);
        }
        summary
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Notice, Value<'_>)> {
        self.range(0..self.list.len())
    }

    /// Iterates over the messages with these indices, ignoring any past the end.
    pub fn range(&self, numbers: Range<usize>) -> impl Iterator<Item = (&Notice, Value<'_>)> {
        let end = numbers.end.min(self.list.len());
        let list = &self.list[numbers.start.min(end)..end];
        let value = |notice: &Notice| match notice.text() {
            Some(at) => Value::Text(&self.bytes[at]),
            None => Value::Anything,
        };
        list.iter().map(move |notice| (notice, value(notice)))
    }

    /// Removes and returns one client's messages from index `from` on, in order.
    pub fn take_for(&mut self, socket: SocketId, from: usize) -> Option<Messages> {
        let Messages { bytes, list, overflowed: overflowed_clients, .. } = self;
        let mut mine = Messages::default();
        for mut notice in list.extract_if(from.min(list.len()).., |notice| notice.socket == socket) {
            if let Some(notified) = overflowed_clients {
                // The client's all-keys invalidation is being taken, so later changes must be reported to it again.
                notified.remove(&(socket, notice.reason));
            }
            notice.text = notice.text().map(|range| mine.store_text(&bytes[range]));
            mine.list.push(notice);
        }
        if list.is_empty() {
            *self = Messages::default();
        }
        (!mine.is_empty()).then_some(mine)
    }
}

/// Creates the invalidation payloads ([`Text`]) of one shard and gives each a serial number.
#[derive(Debug, Default)]
pub struct Texts {
    serial: u64,
}

impl Texts {
    /// Encodes an array of keys.
    pub fn keys<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Text {
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2);
        let mut count = 0;
        for key in keys {
            writer.bulk(key);
            count += 1;
        }
        let items = std::mem::take(&mut out.buf);
        let mut writer = Writer::new(&mut out, Proto::Resp2);
        writer.array(count);
        writer.raw(&items);
        self.text(out.buf)
    }

    /// Wraps bytes that are already encoded.
    pub fn text(&mut self, bytes: Vec<u8>) -> Text {
        self.serial += 1;
        Text { bytes, serial: self.serial }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(index: u32) -> SocketId {
        SocketId { index, generation: 0 }
    }

    fn listed(messages: &Messages) -> Vec<(u32, Reason, Option<String>)> {
        let text = |value: Value<'_>| match value {
            Value::Text(bytes) => Some(String::from_utf8_lossy(bytes).replace("\r\n", " ")),
            Value::Anything => None,
        };
        messages.iter().map(|(notice, value)| (notice.socket.index, notice.reason, text(value))).collect()
    }

    #[test]
    fn clients_share_one_text() {
        let (mut texts, mut messages) = (Texts::default(), Messages::default());
        let both = texts.keys([&b"a"[..], b"bc"].into_iter());
        let one = texts.keys([&b"a"[..]].into_iter());
        messages.add(socket(1), Reason::Read, Place::Last, &both);
        messages.add(socket(2), Reason::Own, Place::Last, &both);
        let kept = messages.bytes.len();
        messages.add(socket(1), Reason::Broadcast, Place::Last, &one);
        assert_eq!((kept, messages.bytes.len()), (both.bytes.len(), both.bytes.len() + one.bytes.len()));
        let text = Some("*2 $1 a $2 bc ".to_owned());
        let last = (1, Reason::Broadcast, Some("*1 $1 a ".to_owned()));
        assert_eq!(listed(&messages), [(1, Reason::Read, text.clone()), (2, Reason::Own, text.clone()), last.clone()]);
        assert!(messages.take_for(socket(1), 3).is_none());
        let mine = messages.take_for(socket(1), 0).expect("two");
        assert_eq!(listed(&mine), [(1, Reason::Read, text.clone()), last]);
        assert_eq!(listed(&messages), [(2, Reason::Own, text)]);
        // Payloads that stayed would add up to an overflow.
        assert!(messages.take_for(socket(2), 0).is_some());
        assert_eq!(messages.bytes(), 0);
    }

    #[test]
    fn an_overflow_leaves_one_message_per_client() {
        let (mut texts, mut messages) = (Texts::default(), Messages::default());
        let origin = Tracker { shard: 1, socket: socket(7) };
        let large = vec![b'k'; 1024 * 1024];
        for n in 0..40 {
            let text = texts.keys(std::iter::once(&large[..]));
            messages.add(socket(n % 2), if n % 4 == 0 { Reason::Own } else { Reason::Read }, Place::Last, &text);
        }
        messages.add(socket(2), Reason::Redirected(origin), Place::Last, &texts.text(b"_\r\n".to_vec()));
        let expected = [(0, Reason::Read, None), (1, Reason::Read, None), (2, Reason::Redirected(origin), None)];
        assert_eq!(listed(&messages), expected);
        assert!(messages.bytes.capacity() < MESSAGE_BYTES);
        // A client whose message was taken is notified again of later changes.
        let change = texts.keys(std::iter::once(&b"k"[..]));
        let mine = messages.take_for(socket(0), 0).expect("one");
        assert_eq!(listed(&mine), expected[..1]);
        (0..2).for_each(|index| messages.add(socket(index), Reason::Read, Place::Last, &change));
        assert_eq!(listed(&messages), [&expected[1..], &expected[..1]].concat());
    }
}
