//! The input from a primary that sends frames: separates the snapshot from the stream, and holds the stream back until
//! the snapshot is loaded (`replica-full-sync-buffer-limit`).
//!
//! Invariants
//! - The stream is passed on in order, and only from verified frames. Held frames stay compressed and are verified again.
//! - Held bytes count towards no offset, so they are never acknowledged.
//! - Lack of room never stops the snapshot. The replica asks the primary to pause the stream, and keeps reading.
//! - While it catches up, the replica accepts less than it applies. The held stream therefore ends at any rate of writes.
//! - The held stream outlives its connection and precedes a role change, because no backlog may have it any more.
//!
//! No sockets, files or clock: those are in `driver` and `file`.

mod buffer;
pub mod driver;
mod file;
mod lots;
#[cfg(test)]
mod tests;

use buffer::Buffer;
use lots::Lots;

use crate::control::replication::frames::{Damage, Decoder, Frame, Kind, Reader};
use crate::observe::replication::FramedBytes;

/// How much of the stream may still arrive after the request for a pause. It is more than two socket buffers hold.
pub const MAX_BYTES_AFTER_PAUSE: u64 = if cfg!(test) { 1 << 20 } else { 128 << 20 };
/// A replica that catches up accepts this fraction less of the stream than it applies.
const CATCH_UP_DIVISOR: usize = 8;

/// The stream that has arrived and cannot be applied yet.
struct Held {
    buffer: Buffer,
    reader: Reader,
    /// The size of the frames in `buffer` and `reader`.
    bytes: u64,
    /// Once the replica catches up: the stream bytes that it may accept.
    credit: Option<i64>,
    /// The value of `bytes` when the pause was requested.
    paused_at: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Inbound {
    reader: Reader,
    /// Whether `reader` is known to have no complete frame.
    is_starved: bool,
    decoder: Decoder,
    held: Option<Box<Held>>,
    lots: Lots,
    limit_bytes: Option<u64>,
    received: FramedBytes,
}

impl Inbound {
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.reader.feed(bytes);
        self.is_starved = false;
    }

    fn put_back(&mut self, buffer: Vec<u8>) {
        self.reader.put_back(buffer);
        self.is_starved = false;
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.as_ref().map_or(0, |held| held.bytes)
    }

    /// Sets how much of the stream may be held in memory, and in all.
    pub(crate) fn set_limits(&mut self, memory_bytes: usize, limit_bytes: Option<u64>) {
        self.limit_bytes = limit_bytes;
        self.held.iter_mut().for_each(|held| held.buffer.set_allowance(memory_bytes));
    }

    fn is_full(&self) -> bool {
        let is_full = |held: &Held| held.buffer.is_full() || self.limit_bytes.is_some_and(|limit| held.bytes >= limit);
        self.held.as_deref().is_some_and(is_full)
    }

    /// Whether more input can be taken. `awaits_snapshot` is whether a part of the snapshot has yet to arrive.
    fn has_room(&self, awaits_snapshot: bool) -> bool {
        let admits = |held: &Held| !held.buffer.awaits_writes() && held.credit.is_none_or(|credit| credit > 0);
        self.is_starved && self.held.as_deref().is_none_or(admits) && (awaits_snapshot || !self.is_full())
    }

    /// Returns true once, when the primary must be asked to pause the stream.
    pub(crate) fn take_pause_request(&mut self) -> bool {
        let is_full = self.is_full();
        let Some(held) = self.held.as_mut().filter(|held| is_full && held.paused_at.is_none()) else { return false };
        held.paused_at = Some(held.bytes);
        true
    }

    /// Holds the stream's frames up to the next part of the replies or the snapshot, and appends that part to `input`.
    /// Returns whether there was one. `input` is `None` after the end of the snapshot.
    pub(crate) fn read_sync(&mut self, input: Option<&mut Vec<u8>>) -> Result<bool, Damage> {
        loop {
            let reader = self.reader.fork();
            let Some(frame) = self.reader.next()? else {
                self.is_starved = true;
                return Ok(false);
            };
            if frame.kind == Kind::Sync {
                input.ok_or(Damage::Content)?.extend_from_slice(frame.payload());
                return Ok(true);
            }
            self.received.add(frame.stream_len, frame.bytes.len());
            let new = || Box::new(Held { buffer: Buffer::default(), reader, bytes: 0, credit: None, paused_at: None });
            let held = self.held.get_or_insert_with(new);
            if input.is_some() && held.paused_at.is_some_and(|bytes| held.bytes > bytes + MAX_BYTES_AFTER_PAUSE) {
                return Err(Damage::Content);
            }
            held.push(frame);
        }
    }

    /// Passes the next frame of the stream to `take`. Returns its length, or `None` if no frame is ready. After an error,
    /// nothing is held.
    pub(crate) fn read_stream(&mut self, take: impl FnOnce(&[u8])) -> Result<Option<usize>, Damage> {
        if let Some(held) = &mut self.held {
            let result = held.pop(&mut self.decoder, take);
            self.held.take_if(|held| held.bytes == 0 || result.is_err());
            return result;
        }
        let reader = if self.lots.is_empty() { Some(&mut self.reader) } else { self.lots.returned.as_mut() };
        let Some(reader) = reader else { return Ok(None) };
        let Some(frame @ Frame { stream_len, .. }) = reader.next()? else {
            self.is_starved = true;
            return Ok(None);
        };
        take(self.decoder.decode(frame)?);
        self.received.add(stream_len, frame.bytes.len());
        self.lots.returned.take_if(|reader| reader.pending_bytes() == 0);
        Ok(Some(stream_len))
    }
}

impl Held {
    fn push(&mut self, frame: Frame<'_>) {
        self.buffer.push(frame.bytes);
        self.bytes += frame.bytes.len() as u64;
        self.credit.iter_mut().for_each(|credit| *credit -= frame.stream_len as i64);
    }

    fn pop(&mut self, decoder: &mut Decoder, take: impl FnOnce(&[u8])) -> Result<Option<usize>, Damage> {
        loop {
            if let Some(frame) = self.reader.next()? {
                take(decoder.decode(frame)?);
                self.bytes -= frame.bytes.len() as u64;
                *self.credit.get_or_insert(0) += (frame.stream_len - frame.stream_len / CATCH_UP_DIVISOR) as i64;
                return Ok(Some(frame.stream_len));
            }
            let Some(block) = self.buffer.pop() else { return Ok(None) };
            self.reader.feed(&block);
        }
    }
}
