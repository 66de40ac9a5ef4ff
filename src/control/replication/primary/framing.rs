//! The frames for one Basalt replica, and how its snapshot and its stream share the connection.
//!
//! Invariants
//! - A lagging stream goes first, because it takes memory while it waits, whereas the snapshot is produced on demand.
//! - The snapshot gets a share of every send, so a full sync ends at any rate of writes.
//! - Writers cannot outrun the compression, which would end at the output limit although the link has room.

use crate::control::replication::frames::{Encoder, MAX_FRAME_BYTES};
use crate::journal::backlog::Backlog;
use crate::resp::Out;

/// A send takes no further frame once it has this much of the stream. That bounds the time spent on compressing it.
const MAX_STREAM_BYTES_PER_SEND: u64 = 1 << 20;
/// The stream lags once a send leaves more than this. Writers wait for the compression from half of it, so that only a
/// slow link takes the snapshot's share.
pub(super) const LAG_BYTES: u64 = 4 << 20;
/// Writers make up for at most this much, which bounds their wait after a huge value.
const MAX_DEBT_BYTES: u64 = 16 << 20;
/// While the stream lags, it gets this many times the snapshot's bytes.
pub(super) const STREAM_SHARE: usize = 7;

#[derive(Default)]
pub(super) struct Framing {
    sync_position: u64,
    /// The offset at which this connection's stream began.
    stream_start: Option<u64>,
    /// Whether the replica has no room for more of the stream until it has loaded its snapshot.
    pub is_paused: bool,
    /// The end of the stream at the last send.
    known_end: Option<u64>,
    /// The bytes by which the writers have outrun the sends. It excludes an older lag, such as that from an absence.
    debt_bytes: u64,
    holds_writers: bool,
    /// Whether the socket has taken a part of its send since the last flush, and has more to take.
    is_flowing: bool,
}

impl Framing {
    pub(super) fn holds_writers(&self) -> bool {
        self.holds_writers
    }

    pub(super) fn on_sent(&mut self, has_more: bool) {
        self.is_flowing = has_more;
    }

    /// Releases the writers in the first tick in which the socket takes nothing, so they never wait for the replica.
    pub(super) fn begin_flush(&mut self) {
        self.holds_writers &= std::mem::take(&mut self.is_flowing);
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
        let written = unsent.end.saturating_sub(self.known_end.replace(unsent.end).unwrap_or(unsent.end));
        let (sent, left) = (offset - unsent.start, unsent.end - offset);
        // The other half of the send reduces an older lag.
        self.debt_bytes = (self.debt_bytes + written).saturating_sub(sent / 2).min(left).min(MAX_DEBT_BYTES);
        self.holds_writers = self.debt_bytes > LAG_BYTES / 2 && (out.len() as u64) < sent;
        offset
    }
}
