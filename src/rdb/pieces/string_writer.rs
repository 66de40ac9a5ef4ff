//! Writes the record of a long string in steps, from bytes that it shares with the key.

use bytes::Bytes;

use super::PieceWriter;
use crate::rdb::record::write_head;
use crate::rdb::value::STRING;
use crate::rdb::{Access, Compression, Piece, SplitMode, length, string};

pub(crate) struct StringWriter {
    /// `None` if the output is one ordinary record.
    pieces: Option<PieceWriter>,
    /// The bytes before the text, until the first step has written them.
    prefix: Vec<u8>,
    rest: Bytes,
}

impl StringWriter {
    pub(crate) fn new(key: &[u8], text: Bytes, expire_at_ms: Option<u64>, access: Access, mode: SplitMode) -> Self {
        let mut prefix = Vec::new();
        write_head(&mut prefix, expire_at_ms, access);
        let pieces =
            (mode == SplitMode::Parts).then(|| PieceWriter { head: std::mem::take(&mut prefix), key: key.into() });
        prefix.push(STRING);
        if pieces.is_none() {
            string::write_bytes(&mut prefix, key, Compression::None);
        }
        length::write(&mut prefix, text.len() as u64);
        StringWriter { pieces, prefix, rest: text }
    }

    /// Appends the next piece, or about `budget` more bytes of an ordinary record.
    pub(crate) fn step(&mut self, out: &mut Vec<u8>, budget: usize) -> Piece {
        let len = self.pieces.as_ref().map_or(budget, PieceWriter::piece_bytes).min(self.rest.len());
        let (prefix, text) = (std::mem::take(&mut self.prefix), self.rest.split_to(len));
        let written = if let Some(pieces) = &mut self.pieces {
            pieces.write(out, &[&prefix, &text], self.rest.is_empty());
            Piece::Part
        } else {
            out.extend_from_slice(&prefix);
            out.extend_from_slice(&text);
            Piece::Open
        };
        if self.rest.is_empty() { Piece::Last } else { written }
    }
}

impl std::fmt::Debug for StringWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a string with {} unwritten bytes", self.rest.len())
    }
}
