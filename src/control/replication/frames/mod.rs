//! The frames in which one Basalt node sends another its replication stream, a full sync or a slot migration.
//!
//! The node that connects offers `FRAMED_CAPABILITY`, and the other one accepts with the line [`ACCEPTED`]. All data
//! after that line is framed. Acknowledgements in the opposite direction are not.
//!
//! | bytes | field, little-endian |
//! |---|---|
//! | 1 | [`Kind`] |
//! | 2 | the length of the payload, minus 1 |
//! | 2 | the length of the payload after decompression, minus 1 |
//! | 3 | the low bytes of the CRC-64/XZ of the frame's position (8 bytes) and the fields above |
//! | 8 | the same CRC, continued over the payload |
//!
//! A frame's position is not sent. It is the stream offset of its first byte, or, for the kinds outside the stream, the
//! number of [`Kind::Sync`] bytes before it. A lost, repeated or displaced frame therefore counts as damage.
//!
//! Invariants
//! - A length is used only after the header's own check, so a damaged length causes no wait.
//! - No byte of a damaged frame, or of a later one, is passed on.
//! - A frame of the stream depends only on the stream, so one encoding serves all replicas.
//!
//! Knows nothing about commands, sockets or the clock. The snapshot's own format is in `rdb/frame/`.

mod read;
#[cfg(test)]
pub(super) mod tests;
mod write;

use crate::base::checksum::StreamDigest;

pub(crate) use read::{Decoder, Frame, Reader, Unverified};
pub(crate) use write::{Encoder, Writer};

/// The reply line with which a node accepts frames.
pub(crate) const ACCEPTED: &str = "+FRAMES";
/// The REPLCONF option with which a replica asks for no more of the stream until it has loaded its snapshot.
pub(crate) const PAUSE_OPTION: &str = "stream-pause";

/// The largest payload, before and after compression.
pub const MAX_FRAME_BYTES: usize = 64 << 10;
/// How far a compressed frame may refer back into the stream that its connection has carried.
const WINDOW_BYTES: usize = 16 << 10;
const FIELD_BYTES: usize = 5;
const CHECKED_FIELD_BYTES: usize = 8;
const HEADER_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The replies to PSYNC and the snapshot, as a connection without frames would carry them.
    Sync = 1,
    /// The offset at which the stream begins, in 8 bytes.
    Start = 2,
    /// Bytes of the stream.
    Plain = 3,
    /// Bytes of the stream as an LZ4 block, whose dictionary is the preceding stream.
    Lz4 = 4,
}

/// Why a connection's frames cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    Header,
    Checksum,
    /// The checksums hold, but the frame breaks the protocol.
    Content,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Damage::Header => "a frame has a damaged header",
            Damage::Checksum => "a frame has a wrong checksum",
            Damage::Content => "a frame has invalid content",
        })
    }
}

/// A header whose checksum does not cover the payload yet.
struct Header {
    fields: [u8; CHECKED_FIELD_BYTES],
    digest: StreamDigest,
}

impl Header {
    fn new(kind: Kind, position: u64, payload_len: usize, plain_len: usize) -> Header {
        debug_assert!([payload_len, plain_len].iter().all(|len| (1..=MAX_FRAME_BYTES).contains(len)));
        let fields = kind as u64 | (payload_len as u64 - 1) << 8 | (plain_len as u64 - 1) << 24;
        let mut digest = StreamDigest::default();
        digest.write(&(u128::from(position) | u128::from(fields) << 64).to_le_bytes()[..8 + FIELD_BYTES]);
        Header { fields: (fields | digest.sum64() << (8 * FIELD_BYTES)).to_le_bytes(), digest }
    }

    fn finish(mut self, payload: &[&[u8]]) -> [u8; HEADER_BYTES] {
        payload.iter().for_each(|piece| self.digest.write(piece));
        (u128::from(u64::from_le_bytes(self.fields)) | u128::from(self.digest.sum64()) << 64).to_le_bytes()
    }
}

/// The end of the stream that a connection has carried.
#[derive(Default)]
struct Window(Vec<u8>);

impl Window {
    fn bytes(&self) -> &[u8] {
        &self.0[self.0.len().saturating_sub(WINDOW_BYTES)..]
    }

    fn push(&mut self, bytes: &[u8]) {
        let bytes = &bytes[bytes.len().saturating_sub(WINDOW_BYTES)..];
        let len = self.0.len() + bytes.len();
        if len >= 2 * WINDOW_BYTES {
            self.0.drain(..len - WINDOW_BYTES);
        }
        self.0.extend_from_slice(bytes);
    }
}
