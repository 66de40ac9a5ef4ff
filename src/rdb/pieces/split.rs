//! Cuts a large record of an RDB stream into pieces while it arrives. A record has no length, so the splitter follows
//! the value's structure to find its end.

use super::PieceWriter;
use super::paused::{Outcome, Paused};
use crate::rdb::hash::templates;
use crate::rdb::record::write_head;
use crate::rdb::{Reason, Record, value};

/// The state of one large record.
pub(in crate::rdb) struct Splitter {
    /// Skips the value. It is `None` once the value has ended.
    scanner: Option<Paused<()>>,
    writer: PieceWriter,
    /// The bytes of the next piece so far.
    pending: Vec<u8>,
    /// The latest piece.
    record: Vec<u8>,
}

impl Splitter {
    /// Whether values of this type can be split. A hash with a template has its names apart from its values.
    pub(in crate::rdb) fn supports(kind: u8) -> bool {
        !matches!(kind, templates::LISTPACK | templates::STRINGS) && !templates::is_reference(kind)
    }

    /// Starts after `head`, a record that was read up to its value.
    pub(in crate::rdb) fn new(head: &Record<'_>, max_string_bytes: u64) -> Result<Splitter, Reason> {
        let kind = head.kind;
        let scanner = Paused::new(move |input| value::pass(kind, input, max_string_bytes))?;
        let mut writer = PieceWriter { head: Vec::new(), key: head.key[..].into() };
        write_head(&mut writer.head, head.expire_at_ms, head.access);
        Ok(Splitter { scanner: Some(scanner), writer, pending: vec![kind], record: Vec::new() })
    }

    /// Whether the next bytes of the stream belong to this record.
    pub(in crate::rdb) fn is_open(&self) -> bool {
        self.scanner.is_some()
    }

    /// Consumes `input` up to the end of the next piece, or up to an error.
    pub(in crate::rdb) fn take(&mut self, input: &mut &[u8]) -> Result<(), Reason> {
        let Some(scanner) = &mut self.scanner else { return Ok(()) };
        let offered = input.len().min(self.writer.piece_bytes() - self.pending.len());
        let outcome = scanner.feed(&input[..offered]).inspect(|_| self.scanner = None);
        let Outcome { result, unread } = outcome.unwrap_or(Outcome { result: Ok(()), unread: 0 });
        let (taken, rest) = input.split_at(offered.saturating_sub(unread));
        self.pending.extend_from_slice(taken);
        *input = rest;
        result
    }

    pub(in crate::rdb) fn has_piece(&self) -> bool {
        !self.is_open() || self.pending.len() == self.writer.piece_bytes()
    }

    /// Returns the bytes taken since the last call, as a piece.
    pub(in crate::rdb) fn piece(&mut self) -> Result<Record<'_>, Reason> {
        self.record.clear();
        self.writer.write(&mut self.record, &[&self.pending], self.scanner.is_none());
        self.pending.clear();
        Record::read(&mut &self.record[..], u64::MAX)
    }
}
