//! An incremental reader for RDB streams.
//!
//! Invariants
//! - An item is returned once all its bytes have arrived. It borrows from the input if it lies within one chunk.
//!   Otherwise it is buffered, and the buffer grows with the bytes received, whatever length the data claims.
//! - A large incomplete item is parsed again only after it has grown by half, so the total work is a small multiple of
//!   its length. It may therefore be returned late, and [`Reader::drain`] returns what remains at the end of the input.
//! - A [splitting](Reader::splitting_from) reader buffers no large record. It returns its pieces while it arrives.
//! - Every byte up to the end marker is checksummed exactly once.
//! - Input after the end of the stream is not consumed.
//!
//! Knows nothing of the source of the bytes, or of existing databases and keys.

use super::crc::Crc64;
use super::hash::templates::{self, Templates};
use super::large::PART;
use super::length;
use super::pieces::Splitter;
use super::record::{FIRST_OPCODE, Record};
use super::string::{self, Text};
use super::{Dialect, Error, ModuleId, Reason, Version, module, take_array, value};

pub(super) const SLOT_INFO: u8 = FIRST_OPCODE;
/// The opcode for a slot import in progress. It occurs only in Valkey's files.
const SLOT_IMPORT: u8 = 0xf3;
pub const FUNCTION: u8 = 0xf5;
const OLD_FUNCTION: u8 = 0xf6;
const MODULE_AUX: u8 = 0xf7;
pub(super) const AUX: u8 = 0xfa;
pub(super) const RESIZE: u8 = 0xfb;
pub(super) const SELECT_DB: u8 = 0xfe;
pub(super) const END: u8 = 0xff;

const END_MARK_BYTES: usize = 1;

/// The buffer capacity that is kept between items that span chunks.
const MAX_RETAINED_BUFFER_BYTES: usize = 64 << 10;

/// While an incomplete item is shorter than this, parsing is retried as soon as the bytes known to be missing have
/// arrived. Longer items must first grow by half.
const SHORT_ITEM_BYTES: usize = 1 << 10;

/// An item in an RDB stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// The RDB version, which is always the first item.
    Version(u32),
    /// An auxiliary metadata field, such as `redis-ver`. A hash template appears as `hash-template` with its ID.
    Aux { key: Text<'a>, value: Text<'a> },
    /// The records that follow are in this database.
    SelectDb(u64),
    /// The approximate number of keys in the database, and of keys with an expiry.
    Resize { keys: u64, expires: u64 },
    /// The approximate number of keys in a slot, and of keys with an expiry.
    SlotInfo { slot: u64, keys: u64, expires: u64 },
    /// A slot import that was in progress when Valkey wrote the file. `bounds` has the first and last slot of each range.
    SlotImport { name: Text<'a>, bounds: Vec<u64> },
    /// A module's own state, such as the definitions of search indexes. Its content is skipped.
    ModuleAux(ModuleId),
    /// A function library.
    FunctionLibrary { code: Text<'a> },
    /// A key with its value, and the record's byte offset in the RDB stream.
    Record { offset: u64, record: Record<'a> },
    /// The last item. The checksum was valid or absent.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Signature,
    Body { version: Version },
    Ended,
}

/// Reads an RDB stream of any version, as long as it knows each record.
///
/// ```
/// # use basalt::rdb::{Item, Reader};
/// let mut reader = Reader::new(512 << 20, true);
/// let mut items = 0;
/// for mut input in [&b"REDIS00"[..], b"03\xfe\x00\xff", b"behind"] {
///     while let Some(item) = reader.next(&mut input).unwrap() {
///         items += 1;
///     }
///     if reader.has_ended() {
///         assert_eq!(input, b"");
///         break;
///     }
/// }
/// assert_eq!(items, 3);
/// ```
pub struct Reader {
    max_string_bytes: u64,
    progress: Progress,
    /// The buffer for items that span chunks. Its first `consumed` bytes have already been returned.
    buffer: Vec<u8>,
    consumed: usize,
    /// The number of bytes to buffer before the next parse attempt, or 0 if none are needed.
    missing: u64,
    /// The size from which an incomplete record is split, if any.
    min_split_bytes: Option<u64>,
    min_split_string_bytes: u64,
    /// The latest record that was split, with its offset.
    splitter: Option<Box<(u64, Splitter)>>,
}

/// The state of the stream after the last returned item.
struct Progress {
    state: State,
    offset: u64,
    /// The running checksum, or `None` if verification is off.
    checksum: Option<Crc64>,
    templates: Templates,
}

impl Reader {
    /// Creates a reader that rejects strings over `max_string_bytes`. With `verify` (`rdbchecksum`), it also rejects a
    /// wrong checksum.
    pub fn new(max_string_bytes: u64, verify: bool) -> Reader {
        let progress = Progress {
            state: State::Signature,
            offset: 0,
            checksum: verify.then(Crc64::new),
            templates: Templates::default(),
        };
        Reader {
            max_string_bytes,
            progress,
            buffer: Vec::new(),
            consumed: 0,
            missing: 0,
            min_split_bytes: None,
            min_split_string_bytes: 0,
            splitter: None,
        }
    }

    /// Makes the reader return a record in [pieces](super::pieces) instead of buffering `bytes` or more of it.
    /// An uncompressed string must also have at least `string_bytes`.
    pub(crate) fn splitting_from(mut self, bytes: usize, string_bytes: usize) -> Reader {
        self.min_split_string_bytes = string_bytes as u64;
        self.min_split_bytes = Some(bytes as u64);
        self
    }

    /// Consumes the next item from `input`, which continues the previous input. Returns `None` if all input was
    /// consumed, or if the stream has ended and the remaining input is not part of it.
    ///
    /// Errors are fatal.
    #[inline]
    pub fn next<'a, 'b: 'a>(&'a mut self, input: &mut &'b [u8]) -> Result<Option<Item<'a>>, Error> {
        if self.progress.state == State::Ended || input.is_empty() {
            return Ok(None);
        }
        if self.is_splitting() {
            return self.next_piece(input);
        }
        if self.has_buffered() {
            return self.next_buffered(input);
        }
        let (all, mut rest) = (*input, *input);
        match self.progress.parse(&mut rest, self.max_string_bytes) {
            Ok(item) => {
                self.progress.advance(&all[..all.len() - rest.len()], &item)?;
                *input = rest;
                self.progress.convert(item, self.max_string_bytes).map(Some)
            }
            Err(Reason::Incomplete { missing }) => {
                self.start_buffering(all, missing);
                self.split_if_large(missing)?;
                *input = &[];
                Ok(None)
            }
            Err(reason) => Err(self.progress.error(all.len() - rest.len(), reason)),
        }
    }

    /// Returns the next buffered item after the input has ended, or `None` if no complete item remains.
    pub fn drain(&mut self) -> Result<Option<Item<'_>>, Error> {
        if self.progress.state == State::Ended || !self.has_buffered() || self.is_splitting() {
            return Ok(None);
        }
        match self.buffered_item_length() {
            Err(Reason::Incomplete { .. }) => Ok(None),
            Ok(_) | Err(_) => self.take_buffered().map(Some),
        }
    }

    /// Returns whether the next item starts in the buffer.
    #[inline]
    fn has_buffered(&self) -> bool {
        self.consumed < self.buffer.len()
    }

    /// Buffers the start of an incomplete item.
    fn start_buffering(&mut self, bytes: &[u8], missing: u64) {
        self.buffer.clear();
        self.buffer.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        self.buffer.extend_from_slice(bytes);
        self.consumed = 0;
        self.missing = missing;
    }

    /// Continues reading an item that starts in the buffer.
    fn next_buffered<'a>(&'a mut self, input: &mut &[u8]) -> Result<Option<Item<'a>>, Error> {
        let all = *input;
        loop {
            if self.missing == 0 {
                match self.buffered_item_length() {
                    Err(Reason::Incomplete { missing }) => {
                        self.buffer.drain(..self.consumed);
                        self.consumed = 0;
                        let length = self.buffer.len() as u64;
                        self.missing = if length < SHORT_ITEM_BYTES as u64 { missing } else { missing.max(length / 2) };
                        if self.split_if_large(missing)? {
                            return self.next_piece(input);
                        }
                    }
                    Ok(length) => {
                        // Bytes after the item that were buffered from the current chunk are given back to `input`.
                        let beyond = self.buffer.len() - self.consumed - length;
                        let back = beyond.min(all.len() - input.len());
                        *input = &all[all.len() - input.len() - back..];
                        self.buffer.truncate(self.buffer.len() - back);
                        return self.take_buffered().map(Some);
                    }
                    Err(_) => return self.take_buffered().map(Some),
                }
            }
            let take = input.len().min(usize::try_from(self.missing).unwrap_or(usize::MAX));
            let (taken, rest) = input.split_at(take);
            *input = rest;
            self.buffer.extend_from_slice(taken);
            self.missing -= take as u64;
            if self.missing > 0 {
                return Ok(None);
            }
        }
    }

    #[inline]
    fn is_splitting(&self) -> bool {
        self.splitter.as_deref().is_some_and(|(_, splitter)| splitter.is_open())
    }

    /// Starts to split the buffered item, which lacks `missing` bytes, if it is a large record. Returns whether it is.
    fn split_if_large(&mut self, missing: u64) -> Result<bool, Error> {
        let (State::Body { version }, Some(min_bytes)) = (self.progress.state, self.min_split_bytes) else {
            return Ok(false);
        };
        let mut held = &self.buffer[self.consumed..];
        if missing.saturating_add(held.len() as u64) < min_bytes {
            return Ok(false);
        }
        let head = Record::read_with(&mut held, self.max_string_bytes, |kind| version.check_type(kind), |_, _| Ok(&[]));
        let Some(head) = head.ok().filter(|head| !head.part && Splitter::supports(head.kind)) else { return Ok(false) };
        let is_short = |len| len < self.min_split_string_bytes;
        if head.kind == value::STRING && length::read_plain(&mut held).is_ok_and(is_short) {
            return Ok(false);
        }
        let splitter = Splitter::new(&head, self.max_string_bytes).map_err(|reason| self.progress.error(0, reason))?;
        self.splitter = Some(Box::new((self.progress.offset, splitter)));
        self.progress.pass(head.raw);
        self.consumed += head.raw.len();
        self.missing = 0;
        Ok(true)
    }

    /// Continues the record that is being split, first from the buffer and then from `input`.
    fn next_piece(&mut self, input: &mut &[u8]) -> Result<Option<Item<'_>>, Error> {
        let Some((offset, splitter)) = self.splitter.as_deref_mut() else { return Ok(None) };
        while !splitter.has_piece() {
            let mut held = &self.buffer[self.consumed..];
            let taken = match (held, *input) {
                ([], []) => return Ok(None),
                ([], _) => self.progress.pass_to(splitter, input),
                _ => self.progress.pass_to(splitter, &mut held),
            };
            self.consumed = self.buffer.len() - held.len();
            taken?;
        }
        let record = splitter.piece().map_err(|reason| self.progress.error(0, reason))?;
        Ok(Some(Item::Record { offset: *offset, record }))
    }

    /// Returns the length of the buffered item.
    fn buffered_item_length(&self) -> Result<usize, Reason> {
        self.item_length(&self.buffer[self.consumed..])
    }

    /// Returns the length of the next item, which starts at `bytes`. A caller that has all the data in memory can check
    /// this first, so that [`Self::next`] does not copy an incomplete item.
    pub fn item_length(&self, bytes: &[u8]) -> Result<usize, Reason> {
        let mut rest = bytes;
        self.progress.parse(&mut rest, self.max_string_bytes)?;
        Ok(bytes.len() - rest.len())
    }

    /// Returns the buffered item or its parse error.
    fn take_buffered(&mut self) -> Result<Item<'_>, Error> {
        let held = &self.buffer[self.consumed..];
        let mut rest = held;
        match self.progress.parse(&mut rest, self.max_string_bytes) {
            Ok(item) => {
                let length = held.len() - rest.len();
                self.progress.advance(&held[..length], &item)?;
                self.consumed += length;
                self.missing = 0;
                self.progress.convert(item, self.max_string_bytes)
            }
            Err(reason) => Err(self.progress.error(held.len() - rest.len(), reason)),
        }
    }

    /// Returns whether [`Item::End`] has been returned.
    pub fn has_ended(&self) -> bool {
        self.progress.state == State::Ended
    }

    /// Returns the number of bytes consumed so far.
    pub fn offset(&self) -> u64 {
        self.progress.offset + (self.buffer.len() - self.consumed) as u64
    }

    /// Returns the offset after the item or piece that was returned last.
    pub(crate) fn item_end(&self) -> u64 {
        self.progress.offset
    }

    /// Call at the end of the input, after [`Reader::drain`] has returned all items. Fails unless the stream has ended.
    pub fn finish(&self) -> Result<(), Error> {
        if self.has_ended() && self.has_buffered() {
            return Err(self.progress.error(0, Reason::Trailing));
        }
        if self.has_ended() {
            return Ok(());
        }
        Err(Error { offset: self.offset(), reason: Reason::Incomplete { missing: self.missing.max(1) } })
    }
}

impl Progress {
    /// Parses the next item from `input`.
    #[inline]
    fn parse<'a>(&self, input: &mut &'a [u8], max: u64) -> Result<Item<'a>, Reason> {
        match self.state {
            State::Body { version } if input.first().is_some_and(|&byte| is_opcode_of(version, byte)) => {
                parse_non_record_item(input, version, max)
            }
            // In Basalt's frames this byte continues a large value. In Redis's files it starts the metadata of a key.
            State::Body { .. } if input.first() == Some(&PART) => {
                take_array::<1>(input).and(Err(Reason::ModuleKeyMetadata))
            }
            State::Body { version } if input.first().is_some_and(|&byte| Record::is_record_start(byte)) => {
                let check_type = |kind| version.check_type(kind);
                let record = Record::read_with(input, max, check_type, |kind, input| {
                    if templates::is_reference(kind) {
                        return self.templates.skip(kind, input, max);
                    }
                    value::skip(kind, input, max)
                })?;
                Ok(Item::Record { offset: self.offset, record })
            }
            State::Body { version } => parse_non_record_item(input, version, max),
            State::Signature => Version::read(input).map(|version| Item::Version(version.number)),
            State::Ended => Err(Reason::Trailing),
        }
    }

    /// Gives a compact hash its field names. Returns any other item unchanged.
    #[inline]
    fn convert<'a>(&'a mut self, item: Item<'a>, max: u64) -> Result<Item<'a>, Error> {
        match item {
            Item::Record { offset, record } if templates::is_reference(record.kind) => {
                let record = self.templates.resolve(&record, max).map_err(|reason| Error { offset, reason })?;
                Ok(Item::Record { offset, record })
            }
            item => Ok(item),
        }
    }

    /// Advances past `item`, whose encoding is `bytes`.
    #[inline]
    fn advance(&mut self, bytes: &[u8], item: &Item<'_>) -> Result<(), Error> {
        match item {
            Item::End => {
                self.verify(bytes)?;
                self.state = State::Ended;
            }
            Item::Aux { .. } if bytes.first() == Some(&templates::DEFINITION) => {
                self.templates.define(&bytes[1..]).map_err(|reason| self.error(0, reason))?;
                self.update_checksum(bytes);
            }
            Item::Version(_) => {
                let version = Version::read(&mut { bytes }).map_err(|reason| self.error(0, reason))?;
                if version.needs_checksum() {
                    self.checksum = Some(Crc64::new());
                }
                self.state = State::Body { version };
                self.update_checksum(bytes);
            }
            _ => self.update_checksum(bytes),
        }
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Advances past the bytes that `splitter` takes from `input`.
    fn pass_to(&mut self, splitter: &mut Splitter, input: &mut &[u8]) -> Result<(), Error> {
        let all = *input;
        let taken = splitter.take(input);
        self.pass(&all[..all.len() - input.len()]);
        taken.map_err(|reason| self.error(0, reason))
    }

    /// Advances past some bytes of a record.
    fn pass(&mut self, bytes: &[u8]) {
        self.update_checksum(bytes);
        self.offset += bytes.len() as u64;
    }

    #[inline]
    fn update_checksum(&mut self, bytes: &[u8]) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
    }

    /// Compares the computed checksum with the one after the end marker.
    fn verify(&mut self, end: &[u8]) -> Result<(), Error> {
        let (mark, stored) = end.split_at(END_MARK_BYTES);
        let (Some(checksum), Some(stored)) = (&mut self.checksum, stored.first_chunk()) else { return Ok(()) };
        checksum.update(mark);
        let (computed, stored) = (checksum.finish(), u64::from_le_bytes(*stored));
        let reason = match (stored, self.state) {
            _ if computed == stored => return Ok(()),
            // Zero means that the writer had checksums turned off.
            (0, State::Body { version }) if version.needs_checksum() => Reason::Unverified(version.number),
            (0, _) => return Ok(()),
            _ => Reason::Checksum { computed, stored },
        };
        Err(self.error(END_MARK_BYTES, reason))
    }

    /// Returns an error at offset `at` within the next item.
    fn error(&self, at: usize, reason: Reason) -> Error {
        Error { offset: self.offset + at as u64, reason }
    }
}

/// Returns whether `byte` is an opcode that only some versions have.
#[inline]
fn is_opcode_of(version: Version, byte: u8) -> bool {
    match byte {
        SLOT_IMPORT => version.dialect == Dialect::Valkey,
        templates::DEFINITION => version.has_templates(),
        _ => false,
    }
}

/// Parses an item other than a record from `input`.
fn parse_non_record_item<'a>(input: &mut &'a [u8], version: Version, max: u64) -> Result<Item<'a>, Reason> {
    let [opcode] = take_array(input)?;
    Ok(match opcode {
        AUX => Item::Aux { key: string::read_text(input, max)?, value: string::read_text(input, max)? },
        SELECT_DB => Item::SelectDb(length::read_plain(input)?),
        RESIZE => Item::Resize { keys: length::read_plain(input)?, expires: length::read_plain(input)? },
        SLOT_INFO => Item::SlotInfo {
            slot: length::read_plain(input)?,
            keys: length::read_plain(input)?,
            expires: length::read_plain(input)?,
        },
        SLOT_IMPORT => {
            let name = string::read_text(input, max)?;
            let count = length::read_plain(input)?.saturating_mul(2);
            Item::SlotImport { name, bounds: (0..count).map(|_| length::read_plain(input)).collect::<Result<_, _>>()? }
        }
        templates::DEFINITION => {
            let id = Templates::skip_definition(input, max)?;
            Item::Aux { key: Text::Borrowed(b"hash-template"), value: Text::Owned(id.to_string().into_bytes()) }
        }
        FUNCTION => Item::FunctionLibrary { code: string::read_text(input, max)? },
        END => {
            if version.has_checksum() {
                take_array::<8>(input)?;
            }
            Item::End
        }
        OLD_FUNCTION => return Err(Reason::OldFunctions),
        MODULE_AUX => Item::ModuleAux(module::skip_aux(input, max)?),
        other => return Err(Reason::Type(other)),
    })
}

/// Returns the name from the first line of a function library, such as `#!lua name=mylib`.
pub fn library_name(code: &[u8]) -> Option<&[u8]> {
    let line = code.split(|&byte| byte == b'\n').next()?;
    line.split(u8::is_ascii_whitespace).find_map(|word| word.strip_prefix(b"name="))
}

#[cfg(test)]
pub(super) mod tests;
