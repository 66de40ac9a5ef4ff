//! Replies with strings that are in the SSD tier. The reply waits for the disk, and its command does not.

use super::writer::write_bulk;
use super::{Attachment, Mark, Out};
use crate::base::swarm::threshold;
use crate::tier::{Stub, UNREADABLE, Unreadable, Values};

/// The cold values of one client that are fetched and sent at a time.
const COLD_PIECE_BYTES: usize = 256 << 10;

/// Stands for a bulk string with its header, so that an error can take its place. Only the last line end is in the
/// buffer, because buffers are recycled and compacted by their bytes.
#[derive(Clone)]
pub struct ColdString {
    pub(super) stub: Stub,
    /// The result of [`ColdString::read`].
    pub(super) reply: Vec<u8>,
}

impl ColdString {
    /// Reads the value at once, as for a script.
    pub(super) fn read(&mut self) {
        write_value(&mut self.reply, self.stub.read().as_deref().map_err(|error| *error));
    }
}

fn write_value(out: &mut Vec<u8>, value: Result<&[u8], Unreadable>) {
    match value {
        Ok(text) => write_bulk(out, text),
        Err(Unreadable) => out.extend(format!("-{UNREADABLE}\r\n").bytes()),
    }
    out.truncate(out.len() - b"\r\n".len());
}

/// Output that is due to be sent, but has cold strings. It leaves piece by piece.
pub(crate) struct ColdOutput {
    /// The next piece, with its values.
    piece: Out,
    rest: Out,
    from: Mark,
    is_fetching: bool,
}

impl Out {
    #[inline]
    pub(crate) fn has_cold_strings(&self) -> bool {
        self.attached.iter().any(|(_, part)| matches!(part, Attachment::Cold(_)))
    }
}

impl ColdOutput {
    pub(crate) fn new(rest: Out) -> ColdOutput {
        ColdOutput { piece: Out::default(), rest, from: Mark::default(), is_fetching: false }
    }

    pub(crate) fn len(&self) -> usize {
        self.piece.len() + self.rest.len() - self.from.bytes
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
            bytes += stub.len();
            bytes - stub.len() < threshold!(COLD_PIECE_BYTES)
        };
        Some(self.cold_strings().map(|(_, stub)| stub).take_while(fits).cloned().collect())
    }

    pub(crate) fn fill(&mut self, values: &Values) {
        self.is_fetching = false;
        self.piece.reserve(values.iter().map(|(stub, _)| stub.len() + super::writer::BULK_FRAME_BYTES).sum());
        self.advance_from(self.from.attached);
        for (_, value) in values.iter() {
            write_value(&mut self.piece.buf, value);
            self.rest.release_attachment(self.from.attached);
            self.advance_from(self.from.attached + 1);
        }
        self.piece.count();
    }

    /// Returns all unsent output. Sending it blocks for each cold string.
    pub(crate) fn into_unsent(mut self) -> Out {
        self.piece.append_range(&self.rest, self.from..self.rest.end());
        self.piece
    }

    /// Moves the output from attachment `index` up to the next cold string into the piece.
    fn advance_from(&mut self, index: usize) {
        self.from.attached = index;
        let to = self.cold_strings().next().map_or(self.rest.end(), |(mark, _)| mark);
        self.piece.take_range(&mut self.rest, std::mem::replace(&mut self.from, to)..to);
    }

    fn cold_strings(&self) -> impl Iterator<Item = (Mark, &Stub)> {
        self.rest.attached.iter().enumerate().skip(self.from.attached).filter_map(|(attached, (bytes, part))| {
            let Attachment::Cold(string) = part else { return None };
            Some((Mark { bytes: *bytes, attached }, &string.stub))
        })
    }
}
