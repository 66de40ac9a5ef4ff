//! Cuts received bytes into verified frames, and decompresses them.

use bytes::Bytes;
use lz4_flex::block::decompress_into_with_dict;

use super::{Damage, HEADER_BYTES, Header, Kind, MAX_FRAME_BYTES, WINDOW_BYTES, Window};
use crate::base::transit::{self, Transit};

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

    /// Writes the stream bytes of a [`Kind::Lz4`] frame to the start of `plain`.
    fn decompress(self, dictionary: &[u8], plain: &mut [u8]) -> Result<(), Damage> {
        match decompress_into_with_dict(self.payload(), plain, dictionary) {
            Ok(len) if len == self.stream_len => Ok(()),
            Ok(_) | Err(_) => Err(Damage::Content),
        }
    }
}

/// How much of a frame is verified.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Header,
    Whole,
}

/// A position between two frames in a buffer.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The number of bytes in the buffer that have been returned as frames.
    consumed: usize,
    sync_position: u64,
    stream_position: u64,
}

impl Cursor {
    fn next<'a>(&mut self, buf: &'a [u8], check: Check) -> Result<Option<Frame<'a>>, Damage> {
        let input = &buf[self.consumed..];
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
        if check == Check::Whole && header.finish(&[payload]) != *head {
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
}

/// The unread input of one connection. Once [`Reader::next`] returns `None`, it holds less than one frame.
#[derive(Default)]
pub(crate) struct Reader {
    buf: Vec<u8>,
    cursor: Cursor,
    transit: Transit,
}

impl Reader {
    /// Lends out the buffer, so that up to `bytes` more can be appended to it.
    pub(crate) fn lend(&mut self, bytes: usize) -> Vec<u8> {
        self.buf.drain(..std::mem::take(&mut self.cursor.consumed));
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
        self.buf.len() - self.cursor.consumed
    }

    pub(crate) fn stream_position(&self) -> u64 {
        self.cursor.stream_position
    }

    /// Returns the next frame if it is complete. After an error, every call returns that error.
    pub(crate) fn next(&mut self) -> Result<Option<Frame<'_>>, Damage> {
        self.cursor.next(&self.buf, Check::Whole)
    }

    /// Returns whether [`Reader::next`] needs more input.
    pub(crate) fn is_starved(&self) -> bool {
        matches!({ self.cursor }.next(&self.buf, Check::Header), Ok(None))
    }

    /// Returns an empty reader for the frames that follow the last one that this reader has returned.
    pub(crate) fn fork(&self) -> Reader {
        Reader { cursor: Cursor { consumed: 0, ..self.cursor }, ..Reader::default() }
    }

    /// Removes complete frames of the stream until they carry `enough_bytes`.
    pub(crate) fn split_off(&mut self, enough_bytes: usize) -> Option<Unverified> {
        let (mut end, mut ahead, mut stream_len) = (self.cursor, self.cursor, 0);
        while stream_len < enough_bytes
            && let Ok(Some(Frame { stream_len: len @ 1.., .. })) = ahead.next(&self.buf, Check::Header)
        {
            (end, stream_len) = (ahead, stream_len + len);
        }
        if stream_len == 0 {
            return None;
        }
        // Copy the shorter side. It is usually the beginning of one further frame.
        let (mut front, taken) = (self.fork(), self.cursor.consumed..end.consumed);
        if taken.len() < self.buf.len() - taken.end {
            (front.buf, self.cursor) = (self.buf[taken].to_vec(), end);
        } else {
            std::mem::swap(self, &mut front);
            self.cursor = Cursor { consumed: 0, ..end };
            self.buf.reserve_exact(front.buf.capacity());
            self.buf.extend_from_slice(&front.buf[taken.end..]);
            self.transit.cover([self.buf.capacity()]);
            front.buf.truncate(taken.end);
        }
        front.transit.cover([front.buf.capacity()]);
        Some(Unverified { frames: front, stream_len })
    }
}

/// Consecutive frames of the stream, of which only the headers have been checked.
pub(crate) struct Unverified {
    frames: Reader,
    stream_len: usize,
}

impl Unverified {
    pub(crate) fn wire_bytes(&self) -> usize {
        self.frames.pending_bytes()
    }

    /// Returns a reader with a copy of the frames.
    pub(crate) fn to_reader(&self) -> Reader {
        let mut reader = self.frames.fork();
        reader.feed(&self.frames.buf[self.frames.cursor.consumed..]);
        reader
    }

    /// Verifies the frames and returns their stream bytes. It also fails if a frame refers to the stream before them.
    pub(crate) fn decode(&self) -> Result<Bytes, Damage> {
        let (mut text, transit) = transit::counted(|| Vec::with_capacity(self.stream_len));
        let mut cursor = self.frames.cursor;
        while let Some(frame) = cursor.next(&self.frames.buf, Check::Whole)? {
            if frame.kind == Kind::Plain {
                text.extend_from_slice(frame.payload());
                continue;
            }
            let at = text.len();
            text.resize(at + frame.stream_len, 0);
            let (before, plain) = text.split_at_mut(at);
            frame.decompress(&before[at.saturating_sub(WINDOW_BYTES)..], plain)?;
        }
        Ok(transit::share_counted(text, transit))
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
                frame.decompress(self.window.bytes(), &mut self.plain)?;
                &self.plain[..frame.stream_len]
            }
        };
        self.window.push(plain);
        self.transit.cover([self.window.0.capacity(), self.plain.capacity()]);
        Ok(plain)
    }

    /// Advances past the result of [`Unverified::decode`].
    pub(crate) fn skip(&mut self, plain: &[u8]) {
        self.window.push(plain);
        self.transit.cover([self.window.0.capacity(), self.plain.capacity()]);
    }
}
