//! The frames of a slot migration between Basalt nodes.
//!
//! The source offers them with CLUSTER SYNCSLOTS CAPA, and the target accepts them in its reply to ESTABLISH. A damaged
//! frame fails the migration, as a lost link does.

use crate::base::transit::Transit;
use crate::control::replication::frames::{Decoder, Reader, Writer};
use crate::control::replication::replica::stream::Stream;
use crate::observe::replication::Counters;

/// The most bytes that are compressed in one step.
const MAX_BYTES_PER_SEND: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Outgoing {
    writer: Writer,
    /// The output that is being sent, and how much of it has been framed.
    batch: Vec<u8>,
    framed: usize,
    transit: Transit,
}

impl Outgoing {
    pub(super) fn has_output(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Returns the frames for one send. Takes all of `unsent` once the earlier output has been framed.
    pub(super) fn next_send(&mut self, unsent: &mut Vec<u8>, compresses: bool, counters: &mut Counters) -> Vec<u8> {
        if !self.has_output() {
            self.batch = std::mem::take(unsent);
        }
        let plain = &self.batch[self.framed..self.batch.len().min(self.framed + MAX_BYTES_PER_SEND)];
        let mut out = Vec::new();
        self.writer.write(plain, compresses, &mut out);
        counters.framed_output.add(plain.len(), out.len());
        self.framed += plain.len();
        if self.framed == self.batch.len() {
            (self.batch, self.framed) = (Vec::new(), 0);
        }
        self.transit.cover([self.batch.capacity()]);
        out
    }
}

#[derive(Default)]
pub(super) struct Incoming {
    pub reader: Reader,
    decoder: Decoder,
}

impl Incoming {
    /// Feeds `stream` the next frame. Returns whether there was one.
    pub(super) fn refill(&mut self, stream: &mut Stream, counters: &mut Counters) -> Result<bool, String> {
        let result = self.reader.next().and_then(|frame| {
            let Some(frame) = frame else { return Ok(false) };
            stream.drain(|_| {});
            stream.feed(self.decoder.decode(frame)?);
            counters.framed_input.add(frame.stream_len, frame.bytes.len());
            Ok(true)
        });
        counters.damaged_frames += u64::from(result.is_err());
        result.map_err(|damage| format!("The source cannot be followed: {damage}"))
    }
}
