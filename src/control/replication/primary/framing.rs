//! The frames for one Basalt replica, and how its snapshot and its stream share the connection.
//!
//! Invariants
//! - The stream goes first, because it takes memory while it waits, whereas the snapshot is produced on demand.
//! - The snapshot gets a share of every send, so a full sync ends at any rate of writes.
//! - Writers cannot outrun the compression, which would end at the output limit although the link has room.

use crate::control::replication::frames::{Encoder, MAX_FRAME_BYTES};
use crate::journal::backlog::Backlog;
use crate::resp::Out;

/// A send takes no further frame once it has this much of the stream. That bounds the time spent on compressing it.
const MAX_STREAM_BYTES_PER_SEND: u64 = 1 << 20;
/// While the stream is behind, it gets this many times the snapshot's bytes.
pub(super) const STREAM_SHARE: usize = 7;

#[derive(Default)]
pub(super) struct Framing {
    sync_position: u64,
    /// The offset at which this connection's stream began.
    stream_start: Option<u64>,
    /// Whether the replica has no room for more of the stream until it has loaded its snapshot.
    pub is_paused: bool,
    /// Whether the last send was compressed and had to leave a part of the stream for the next one.
    is_compression_behind: bool,
}

impl Framing {
    /// Returns how much may be written until the control executor runs again. It is never 0, so writers wait only while
    /// that executor is busy, and never for the replica.
    pub(super) fn room_bytes(&self) -> u64 {
        if self.is_compression_behind { MAX_STREAM_BYTES_PER_SEND / 2 } else { u64::MAX }
    }

    /// Frames up to `max` bytes of replies or of the snapshot. `read` appends at most the given number of bytes.
    pub(super) fn write_sync(&mut self, max: usize, out: &mut Out, mut read: impl FnMut(usize, &mut Out)) {
        let (mut payload, mut taken) = (Out::default(), 0);
        while taken < max {
            read(MAX_FRAME_BYTES.min(max - taken), &mut payload);
            if payload.is_empty() {
                break;
            }
            Encoder::write_sync(self.sync_position, &payload, out);
            self.sync_position += payload.len() as u64;
            taken += payload.len();
            payload.clear();
        }
    }

    /// Frames one send's part of `unsent` into an empty `out`, and returns the offset that it has reached.
    pub(super) fn write_stream(
        &mut self,
        encoder: &mut Encoder,
        backlog: &Backlog,
        unsent: std::ops::Range<u64>,
        compresses: bool,
        out: &mut Out,
    ) -> u64 {
        let mut offset = unsent.start;
        let start = *self.stream_start.get_or_insert_with(|| {
            encoder.write_start(self.sync_position, offset, out);
            offset
        });
        while offset < unsent.end.min(unsent.start + MAX_STREAM_BYTES_PER_SEND) {
            offset = encoder.write_stream(backlog, offset, &(start..unsent.end), compresses, out);
        }
        self.is_compression_behind = offset < unsent.end && (out.len() as u64) < offset - unsent.start;
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_get_less_than_a_send_while_compression_is_behind() {
        let mut backlog = Backlog::new(1 << 20, 0);
        backlog.append(&vec![7; 1_200_000]);
        for compresses in [false, true] {
            let (mut framing, mut encoder, mut offset) = (Framing::default(), Encoder::default(), 0);
            for is_limited in [compresses, false] {
                offset = framing.write_stream(
                    &mut encoder,
                    &backlog,
                    offset..backlog.end(),
                    compresses,
                    &mut Out::default(),
                );
                assert_eq!(framing.room_bytes() < MAX_STREAM_BYTES_PER_SEND, is_limited);
            }
            assert_eq!(offset, backlog.end());
        }
    }
}
