//! Replies with values that are in the SSD tier. The reply waits for the disk, and its command does not.

use std::sync::Arc;

use super::writer::write_bulk;
use super::{Attachment, Mark, Out};
use crate::base::swarm::threshold;
use crate::tier::{Stub, UNREADABLE, Unreadable, Values};

/// The cold values of one client that are fetched and sent at a time.
const COLD_PIECE_BYTES: usize = 256 << 10;
/// A piece ends early once its replies are this many times as long.
const MAX_PIECE_GROWTH: usize = 4;
/// The further replies that the last value of a piece may serve, as in a pipeline of GETBITs. Each copies the value.
const MAX_REUSES: usize = 15;
/// If the runs of bytes between cold values are shorter on average, references to them would take as much memory.
const MIN_SHARED_RUN_BYTES: usize = 256;

/// Appends the reply of a deferred read, given the bytes of its value.
pub(crate) type Render = Arc<dyn Fn(&Stub, &[u8], &mut Vec<u8>) + Send + Sync>;

/// Stands for a whole reply or array element, so that an error can take its place. Only the last line end is in the
/// buffer, because buffers are recycled and compacted by their bytes.
#[derive(Clone)]
pub struct ColdReply {
    stub: Stub,
    /// A deferred read with the size of its request. Without one, the reply is the value as a bulk string.
    read: Option<(Render, usize)>,
    /// The result of [`ColdReply::read`].
    pub(super) reply: Vec<u8>,
}

impl ColdReply {
    pub(super) fn held_bytes(&self) -> usize {
        self.stub.max_plain_len() + self.read.as_ref().map_or(0, |(_, request_bytes)| *request_bytes)
    }

    /// Reads the value at once, as for a script.
    pub(super) fn read(&mut self) {
        let mut reply = Vec::new();
        self.write(&mut reply, self.stub.read().as_deref().map_err(|error| *error));
        self.reply = reply;
    }

    fn write(&self, out: &mut Vec<u8>, value: Result<&[u8], Unreadable>) {
        match (value, &self.read) {
            (Ok(bytes), None) => match self.stub.compressed(bytes) {
                Some(text) => text.with_plain(|text| write_bulk(out, text)),
                None => write_bulk(out, bytes),
            },
            (Ok(bytes), Some((render, _))) => render(&self.stub, bytes, out),
            (Err(Unreadable), _) => out.extend(format!("-{UNREADABLE}\r\n").bytes()),
        }
        out.truncate(out.len() - b"\r\n".len());
    }
}

/// Output that is due to be sent, but has cold replies. It leaves piece by piece.
pub(crate) struct ColdOutput {
    /// The next piece, with its values.
    piece: Out,
    rest: Out,
    from: Mark,
    is_fetching: bool,
}

impl Out {
    pub(crate) fn attach_cold(&mut self, stub: Stub, read: Option<(Render, usize)>) {
        self.attach(Attachment::Cold(Box::new(ColdReply { stub, read, reply: Vec::new() })));
        self.buf.extend_from_slice(b"\r\n");
    }

    /// Returns the part of the length that is still on the disk.
    pub(crate) fn cold_bytes(&self) -> usize {
        self.attached
            .iter()
            .map(|(_, part)| if let Attachment::Cold(cold) = part { cold.stub.max_plain_len() } else { 0 })
            .sum()
    }

    #[inline]
    pub(crate) fn has_cold_replies(&self) -> bool {
        self.attached.iter().any(|(_, part)| matches!(part, Attachment::Cold(_)))
    }
}

impl ColdOutput {
    pub(crate) fn new(mut rest: Out) -> ColdOutput {
        // A piece has credit only for its cold values, so it must not copy a long run of others.
        if rest.buf.len() > rest.attached.len() * MIN_SHARED_RUN_BYTES {
            rest.share_long_reply(Mark::default());
        }
        ColdOutput { piece: Out::default(), rest, from: Mark::default(), is_fetching: false }
    }

    pub(crate) fn len(&self) -> usize {
        self.piece.len() + self.rest.len() - self.from.bytes
    }

    pub(crate) fn unfetched_bytes(&self) -> usize {
        self.rest.cold_bytes()
    }

    pub(crate) fn take_piece(&mut self) -> Option<Out> {
        Some(std::mem::take(&mut self.piece)).filter(|piece| !piece.is_empty())
    }

    /// Returns the stubs to fetch for [`ColdOutput::fill`], unless a piece is on its way.
    pub(crate) fn next_fetch(&mut self) -> Option<Vec<Stub>> {
        if !self.piece.is_empty() || std::mem::replace(&mut self.is_fetching, true) {
            return None;
        }
        let mut bytes = 0;
        let fits = |stub: &&Stub| {
            bytes += stub.max_plain_len();
            bytes - stub.max_plain_len() < threshold!(COLD_PIECE_BYTES)
        };
        Some(self.cold_replies().map(|(_, stub)| stub).take_while(fits).cloned().collect())
    }

    /// Builds the next piece. `on_error` gets the text of each error reply.
    pub(crate) fn fill(&mut self, values: &Values, mut on_error: impl FnMut(&[u8])) {
        self.is_fetching = false;
        self.piece.reserve(values.iter().map(|(stub, _)| stub.max_plain_len() + super::writer::BULK_FRAME_BYTES).sum());
        self.advance_from(self.from.attached);
        // Replies may be far longer than their values. The rest is then fetched again.
        let max_bytes = self.piece.len() + MAX_PIECE_GROWTH * threshold!(COLD_PIECE_BYTES);
        let reuses = values.iter().last().into_iter().cycle().take(MAX_REUSES);
        // A reuse has no credit of its own.
        let reuses = reuses.map(|found| (found, threshold!(COLD_PIECE_BYTES)));
        for ((stub, value), max_bytes) in values.iter().map(|found| (found, max_bytes)).chain(reuses) {
            let start = self.piece.buf.len();
            match self.rest.attached.get(self.from.attached) {
                Some((_, Attachment::Cold(cold))) if cold.stub == *stub && self.piece.len() < max_bytes => {
                    cold.write(&mut self.piece.buf, value)
                }
                _ => break,
            }
            if let [b'-', text @ ..] = &self.piece.buf[start..] {
                on_error(text);
            }
            self.rest.release_attachment(self.from.attached);
            self.advance_from(self.from.attached + 1);
        }
        self.piece.count();
    }

    /// Forgets a running fetch, whose values will not arrive.
    pub(crate) fn without_fetch(self) -> ColdOutput {
        ColdOutput { is_fetching: false, ..self }
    }

    /// Moves the output from attachment `index` up to the next cold reply into the piece.
    fn advance_from(&mut self, index: usize) {
        self.from.attached = index;
        let to = self.cold_replies().next().map_or(self.rest.end(), |(mark, _)| mark);
        self.piece.take_range(&mut self.rest, std::mem::replace(&mut self.from, to)..to);
    }

    fn cold_replies(&self) -> impl Iterator<Item = (Mark, &Stub)> {
        self.rest.attached.iter().enumerate().skip(self.from.attached).filter_map(|(attached, (bytes, part))| {
            let Attachment::Cold(cold) = part else { return None };
            Some((Mark { bytes: *bytes, attached }, &cold.stub))
        })
    }
}
