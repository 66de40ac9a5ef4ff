//! Cuts received bytes into verified frames, and decompresses them.

use lz4_flex::block::decompress_into_with_dict;

use super::{Damage, HEADER_BYTES, Header, Kind, MAX_FRAME_BYTES, Window};
use crate::base::transit::Transit;

/// A frame whose checksum holds.
#[derive(Clone, Copy)]
pub(crate) struct Frame<'a> {
    pub kind: Kind,
    /// The header and the payload.
    pub bytes: &'a [u8],
    /// The number of stream bytes that the frame carries.
    pub stream_len: usize,
}

impl<'a> Frame<'a> {
    pub(crate) fn payload(self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }
}

/// The unread input of one connection. Once [`Reader::next`] returns `None`, it holds less than one frame.
#[derive(Default)]
pub(crate) struct Reader {
    buf: Vec<u8>,
    /// The number of bytes in `buf` that have been returned as frames.
    consumed: usize,
    sync_position: u64,
    stream_position: u64,
    transit: Transit,
}

impl Reader {
    /// Lends out the buffer, so that up to `bytes` more can be appended to it.
    pub(crate) fn lend(&mut self, bytes: usize) -> Vec<u8> {
        self.buf.drain(..std::mem::take(&mut self.consumed));
        if self.buf.capacity() - self.buf.len() < bytes {
            self.buf.reserve_exact(bytes + HEADER_BYTES + MAX_FRAME_BYTES);
            self.transit.cover([self.buf.capacity()]);
        }
        std::mem::take(&mut self.buf)
    }

    pub(crate) fn put_back(&mut self, buffer: Vec<u8>) {
        self.buf = buffer;
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.buf = self.lend(bytes.len());
        self.buf.extend_from_slice(bytes);
    }

    pub(crate) fn pending_bytes(&self) -> usize {
        self.buf.len() - self.consumed
    }

    pub(crate) fn stream_position(&self) -> u64 {
        self.stream_position
    }

    /// Returns the next frame if it is complete. After an error, every call returns that error.
    pub(crate) fn next(&mut self) -> Result<Option<Frame<'_>>, Damage> {
        let input = &self.buf[self.consumed..];
        let Some((head, rest)) = input.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let kinds = [Kind::Plain, Kind::Lz4, Kind::Sync, Kind::Start];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == head[0]).ok_or(Damage::Header)?;
        let [payload_len, plain_len] = [1, 3].map(|at| usize::from(u16::from_le_bytes([head[at], head[at + 1]])) + 1);
        let (position, stream_len) = match kind {
            Kind::Sync | Kind::Start => (self.sync_position, 0),
            Kind::Plain | Kind::Lz4 => (self.stream_position, plain_len),
        };
        let header = Header::new(kind, position, payload_len, plain_len);
        if !head.starts_with(&header.fields) || kind != Kind::Lz4 && payload_len != plain_len {
            return Err(Damage::Header);
        }
        let Some(payload) = rest.get(..payload_len) else { return Ok(None) };
        if header.finish(&[payload]) != *head {
            return Err(Damage::Checksum);
        }
        match kind {
            Kind::Sync => self.sync_position += plain_len as u64,
            Kind::Start if self.stream_position > 0 => return Err(Damage::Content),
            Kind::Start => self.stream_position = u64::from_le_bytes(payload.try_into().map_err(|_| Damage::Content)?),
            Kind::Plain | Kind::Lz4 => {
                self.stream_position = position.checked_add(plain_len as u64).ok_or(Damage::Content)?;
            }
        }
        self.consumed += HEADER_BYTES + payload_len;
        Ok(Some(Frame { kind, bytes: &input[..HEADER_BYTES + payload_len], stream_len }))
    }

    /// Returns an empty reader for the frames that follow the last one that this reader has returned.
    pub(crate) fn fork(&self) -> Reader {
        Reader { sync_position: self.sync_position, stream_position: self.stream_position, ..Reader::default() }
    }
}

/// Turns the frames of one connection back into its stream.
#[derive(Default)]
pub(crate) struct Decoder {
    window: Window,
    plain: Vec<u8>,
    transit: Transit,
}

impl Decoder {
    /// Returns the stream bytes of the next frame.
    pub(crate) fn decode<'a>(&'a mut self, frame: Frame<'a>) -> Result<&'a [u8], Damage> {
        let plain = match frame.kind {
            Kind::Sync => return Err(Damage::Content),
            Kind::Start => &[],
            Kind::Plain => frame.payload(),
            Kind::Lz4 => {
                self.plain.resize(MAX_FRAME_BYTES, 0);
                match decompress_into_with_dict(frame.payload(), &mut self.plain, self.window.bytes()) {
                    Ok(len) if len == frame.stream_len => &self.plain[..len],
                    Ok(_) | Err(_) => return Err(Damage::Content),
                }
            }
        };
        self.window.push(plain);
        self.transit.cover([self.window.0.capacity(), self.plain.capacity()]);
        Ok(plain)
    }
}
