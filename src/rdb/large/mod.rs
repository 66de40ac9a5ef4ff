//! Writes large collections incrementally and reassembles them, so that no single value blocks a shard.
//!
//! There are two modes:
//! - *whole*: one record in many pieces, for files and non-Basalt peers. Nothing else may be written between the
//!   pieces.
//! - *parts*: many records with some of the elements each, for frames. Every record after the first starts with the
//!   byte [`PART`]. The first record is a value by itself, and the others are applied to it in order.
//!
//! The writer works on a frozen clone of the object, which shares its nodes, so commands can keep modifying the
//! original.

use super::record::{Access, Record, RecordFormat, write_head};
use super::string::{self, Compression};
use super::{Dialect, Reason, hash, length, module, packed_write, set, stream};
use crate::base::swarm::threshold;
use crate::types::hash::{Hash, compact as compact_hash};
use crate::types::json::Json;
use crate::types::lazy_free;
use crate::types::list::{List, Side, compact as compact_list};
use crate::types::set::{Set, SetRef};
use crate::types::stream::Id;
use crate::types::value::{Kind, Value, ValueRef};
use crate::types::zset::{Zset, compact as compact_zset};
use crate::types::{Encodings, Object, module_object, never_packed};

/// The first byte of a record that continues the value of an earlier record for the same key. Used only in the snapshot
/// frames between Basalt nodes.
pub(super) const PART: u8 = 0xf3;

/// A collection with at least this many elements is written in pieces. Writing a smaller one takes less than a
/// millisecond.
pub(super) const MIN_LARGE_VALUE_ELEMENTS: usize = 2048;

/// The most elements written between two checks of whether the output has reached its byte budget.
const MAX_ELEMENTS_PER_STEP: usize = 64;
/// Fewer are written if their average size would exceed this many bytes.
const STEP_BYTES: usize = 32 << 10;

const LIST: u8 = 1;
const ZSET_2: u8 = 5;
const QUICKLIST_2: u8 = 18;

/// How a large value is written: as one RDB record (`Whole`), or as several records with some elements each (`Parts`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitMode {
    Whole,
    Parts,
}

/// The kind of output that one call of [`LargeWriter::step`] wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// A complete record. More records follow.
    Part,
    /// An incomplete record, which the next call of [`LargeWriter::step`] continues.
    Open,
    /// The end of the value.
    Last,
}

/// The position of the writer within a value.
enum WriteCursor {
    /// The position in a collection other than a stream: a scan cursor (set or hash), a rank (sorted set) or an index
    /// (list).
    At(u64),
    /// The ID of the next block of stream entries, or `None` for the stream's metadata, which follows the blocks.
    Blocks(Option<Id>),
    Module(module::Cursor),
}

/// An incremental writer for one large value.
pub struct LargeWriter {
    /// The key's encoded expiry time and LRU or LFU data, which precede the RDB type byte.
    head: Vec<u8>,
    key: Box<[u8]>,
    /// A copy-on-write clone of the value being written, or `None` once the clone has been passed to the lazy-free
    /// queue.
    object: Option<Object>,
    pieces: SplitMode,
    dialect: Dialect,
    /// The RDB type of the open record.
    kind: u8,
    cursor: WriteCursor,
    begun: bool,
    elements_per_step: usize,
    /// The elements that no part has yet.
    unwritten: u64,
    /// A buffer for list nodes, and for elements whose count is not known yet.
    scratch: Vec<u8>,
}

/// Returns whether `object` is large enough to be written in pieces.
pub fn is_large(object: &Object) -> bool {
    if matches!(object, module_object!()) {
        module::is_large(object)
    } else {
        object.len() >= threshold!(MIN_LARGE_VALUE_ELEMENTS)
    }
}

/// Returns the rough size of an object's record, without visiting its elements.
pub(crate) fn approximate_bytes(object: &Object) -> usize {
    if let Object::List(list) = object { list.packed_bytes() as usize } else { object.heap_bytes() }
}

impl LargeWriter {
    pub fn new(
        key: &[u8],
        object: &Object,
        expire_at_ms: Option<u64>,
        access: Access,
        format: RecordFormat,
    ) -> LargeWriter {
        let mut head = Vec::new();
        write_head(&mut head, expire_at_ms, access);
        let object = format.dialect.representable(object);
        let place = match object {
            Object::Stream(_) => WriteCursor::Blocks(Some(Id::MIN)),
            Object::List(_) | Object::Set(_) | Object::Zset(_) | Object::Hash(_) => WriteCursor::At(0),
            module_object!() => WriteCursor::Module(module::Cursor::new(&object)),
        };
        LargeWriter {
            head,
            key: key.into(),
            elements_per_step: (STEP_BYTES * object.len() / approximate_bytes(&object).max(1))
                .clamp(1, threshold!(MAX_ELEMENTS_PER_STEP)),
            unwritten: object.len() as u64,
            object: Some(object),
            pieces: format.pieces,
            dialect: format.dialect,
            kind: 0,
            cursor: place,
            begun: false,
            scratch: Vec::new(),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the memory of the value, which the writer keeps until its last step.
    pub(crate) fn value_heap_bytes(&self) -> usize {
        self.object.as_ref().map_or(0, Object::heap_bytes)
    }

    /// Appends about `budget` more bytes of the value.
    pub fn step(&mut self, out: &mut Vec<u8>, budget: usize) -> Piece {
        // Move the object out, so that it can be read while `self` is mutated.
        let Some(object) = self.object.take() else { return Piece::Last };
        let parts = self.pieces == SplitMode::Parts;
        if !self.begun || parts {
            self.open_record(out, &object, parts);
        }
        let more = match &mut self.cursor {
            WriteCursor::Module(cursor) => cursor.step(out, &object, self.pieces, budget),
            WriteCursor::At(_) | WriteCursor::Blocks(_) if parts => self.write_part(out, &object, budget),
            WriteCursor::At(_) | WriteCursor::Blocks(_) => self.continue_record(out, &object, budget),
        };
        self.begun = true;
        if !more {
            lazy_free::free_later(Box::new(object));
            return Piece::Last;
        }
        self.object = Some(object);
        if parts { Piece::Part } else { Piece::Open }
    }

    fn open_record(&mut self, out: &mut Vec<u8>, object: &Object, parts: bool) {
        if self.begun {
            out.push(PART);
        } else {
            out.extend_from_slice(&self.head);
        }
        self.kind = match object {
            Object::List(_) if parts => LIST,
            Object::List(_) => QUICKLIST_2,
            Object::Set(set) => set::type_of(set),
            Object::Zset(_) => ZSET_2,
            Object::Hash(_) => self.dialect.type_of(ValueRef::Object(object)),
            Object::Stream(stream) => stream::type_in(self.dialect, self.pieces, stream),
            module_object!() => module::TYPE,
        };
        out.push(self.kind);
        string::write_bytes(out, &self.key, Compression::None);
        // If a hash or set is split into several records, each one carries the earliest expiry of the whole value.
        match object {
            Object::Hash(_) if self.dialect == Dialect::Valkey => {}
            Object::Hash(hash) => hash::write_earliest_expiry(out, hash),
            Object::Set(set) => set::write_earliest_expiry(out, set),
            Object::List(_) | Object::Zset(_) | Object::Stream(_) | module_object!() => {}
        }
        if !parts {
            match object {
                Object::List(list) => length::write(out, packed_write::list::node_count(list)),
                Object::Set(_) | Object::Zset(_) | Object::Hash(_) => length::write(out, object.len() as u64),
                Object::Stream(stream) => length::write(out, stream.log().blocks() as u64),
                module_object!() => {}
            }
        }
    }

    /// Appends the element count and the elements for one record of a split value. Returns whether more elements
    /// remain.
    fn write_part(&mut self, out: &mut Vec<u8>, object: &Object, budget: usize) -> bool {
        if let (Object::Stream(stream), WriteCursor::Blocks(Some(from))) = (object, &mut self.cursor) {
            let next = stream::write_part(out, stream, *from, budget, Compression::None);
            self.cursor = WriteCursor::Blocks(next);
            return next.is_some();
        }
        let mut elements = std::mem::take(&mut self.scratch);
        elements.clear();
        let (mut count, mut more) = (0, true);
        while more && elements.len() < budget {
            let (written, left) = self.write_elements(&mut elements, object);
            count += written;
            self.unwritten -= written;
            // A scan may have only empty ranges left, and a reader refuses a part without elements.
            more = left && self.unwritten > 0;
        }
        length::write(out, count);
        out.extend_from_slice(&elements);
        self.scratch = elements;
        more
    }

    /// Appends about `budget` more bytes of a value that is written as a single record. Returns whether more remains.
    fn continue_record(&mut self, out: &mut Vec<u8>, object: &Object, budget: usize) -> bool {
        let enough = out.len() + budget;
        let mut more = true;
        while more && out.len() < enough {
            more = match (object, &mut self.cursor) {
                (Object::Stream(stream), WriteCursor::Blocks(next)) => match *next {
                    Some(from) => {
                        *next = stream::write_blocks(out, stream, from, enough, Compression::None);
                        true
                    }
                    None => {
                        stream::write_metadata(out, self.kind, stream, stream.len(), Compression::None);
                        stream::Supplement::write(out, self.kind, &self.key, stream);
                        false
                    }
                },
                (Object::List(list), WriteCursor::At(at)) => {
                    self.scratch.clear();
                    match packed_write::list::write_node(list, *at, &mut self.scratch) {
                        Some(written) => {
                            length::write(out, written.kind);
                            string::write_bytes(out, &self.scratch, Compression::None);
                            *at = written.next;
                            *at < list.len()
                        }
                        None => false,
                    }
                }
                _ => self.write_elements(out, object).1,
            };
        }
        more
    }

    /// Appends a few elements. Returns their number and whether more remain.
    fn write_elements(&mut self, out: &mut Vec<u8>, object: &Object) -> (u64, bool) {
        let WriteCursor::At(at) = &mut self.cursor else { return (0, false) };
        let mut count = 0;
        match object {
            Object::Set(set) => {
                *at = set.scan(*at, self.elements_per_step, |member| {
                    set::write_member(out, set, member, Compression::None);
                    count += 1;
                });
                (count, *at != 0)
            }
            Object::Hash(hash) => {
                let earliest_ms = hash.earliest_expiry();
                let is_valkey_type = self.dialect == Dialect::Valkey && earliest_ms.is_some();
                *at = hash.walk(*at, self.elements_per_step, |pair| {
                    if is_valkey_type {
                        let at_ms = pair.expire_at_ms();
                        hash::write_field_for_valkey(out, pair.field(), pair.value(), at_ms, Compression::None);
                    } else {
                        hash::write_pair(out, pair, earliest_ms, Compression::None);
                    }
                    count += 1;
                });
                (count, *at != 0)
            }
            Object::Zset(zset) => {
                let end = zset.len() - *at as usize;
                let begin = end.saturating_sub(self.elements_per_step);
                for element in zset.descending(begin..end) {
                    string::write_bytes(out, element.name(), Compression::None);
                    out.extend_from_slice(&element.score().to_le_bytes());
                    count += 1;
                }
                *at += count;
                (count, begin > 0)
            }
            Object::List(list) => {
                list.range(Side::Front, *at, self.elements_per_step as u64, |item| {
                    string::write_bytes(out, item.text(&mut [0; _]), Compression::None);
                    count += 1;
                });
                *at += count;
                (count, *at < list.len())
            }
            Object::Stream(_) | module_object!() => (0, false),
        }
    }
}

impl Drop for LargeWriter {
    fn drop(&mut self) {
        if let Some(object) = self.object.take() {
            lazy_free::free_later(Box::new(object));
        }
    }
}

impl std::fmt::Debug for LargeWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} being written", self.object)
    }
}

/// Converts a collection from the compact to the full encoding, so that more elements can be appended.
pub fn unpacked(kind: Kind, bytes: &[u8], encodings: &Encodings) -> Object {
    match kind {
        Kind::List => Object::List(List::from_compact(bytes, encodings.list_compress_depth)),
        Kind::Set => Object::Set(Set::from_compact(bytes)),
        Kind::Zset => Object::Zset(Zset::from_compact(bytes)),
        Kind::Hash => Object::Hash(Hash::from_compact(bytes)),
        Kind::Json => Object::Json(Json::Packed(bytes).into()),
        never_packed!() => unreachable!("no packed form of a {}", kind.name()),
    }
}

/// Applies `part`, a later record of a split value, to the object built from the earlier records.
pub fn append(
    object: &mut Object,
    part: &Record<'_>,
    max_string_bytes: u64,
    encodings: &Encodings,
) -> Result<(), Reason> {
    if part.kind == module::TYPE {
        return module::append(object, part.value, max_string_bytes);
    }
    append_elements(object, &part.decode(max_string_bytes, encodings)?, encodings)
}

fn append_elements(object: &mut Object, part: &Value, encodings: &Encodings) -> Result<(), Reason> {
    match (object, part) {
        (Object::Set(set), Value::Packed(Kind::Set, bytes)) => add_members(set, SetRef::Compact(bytes)),
        (Object::Set(set), Value::Object(part)) => match &**part {
            Object::Set(part) => add_members(set, SetRef::Full(part)),
            _ => Err(Reason::OrphanPart),
        },
        (Object::Hash(hash), Value::Packed(Kind::Hash, bytes)) => {
            let mut fields = compact_hash::fields(bytes);
            fields.try_for_each(|field| {
                let (mut name, mut value) = ([0; _], [0; _]);
                reject_duplicate(hash.load(
                    field.name.text(&mut name),
                    field.value.text(&mut value),
                    field.expire_at_ms,
                ))
            })
        }
        (Object::Hash(hash), Value::Object(part)) => match &**part {
            Object::Hash(part) => part
                .iter()
                .try_for_each(|pair| reject_duplicate(hash.load(pair.field(), pair.value(), pair.expire_at_ms()))),
            _ => Err(Reason::OrphanPart),
        },
        (Object::Zset(zset), Value::Packed(Kind::Zset, bytes)) => {
            let before = zset.len();
            for entry in compact_zset::entries(bytes) {
                zset.insert(entry.score, entry.name.text(&mut [0; _]));
            }
            reject_duplicate(zset.len() == before + compact_zset::len(bytes))
        }
        (Object::Zset(zset), Value::Object(part)) => match &**part {
            Object::Zset(part) => {
                let before = zset.len();
                for element in part.ascending(0..part.len()) {
                    zset.insert(element.score(), element.name());
                }
                reject_duplicate(zset.len() == before + part.len())
            }
            _ => Err(Reason::OrphanPart),
        },
        (Object::List(list), Value::Packed(Kind::List, bytes)) => {
            compact_list::range(bytes, Side::Front, 0, usize::MAX, |item| list.push_item(Side::Back, item));
            list.after_loading(encodings.list);
            Ok(())
        }
        (Object::List(list), Value::Object(part)) => match &**part {
            Object::List(part) => {
                part.range(Side::Front, 0, u64::MAX, |item| list.push_item(Side::Back, item));
                list.after_loading(encodings.list);
                Ok(())
            }
            _ => Err(Reason::OrphanPart),
        },
        (Object::Stream(stream), Value::Object(part)) => match &**part {
            Object::Stream(part) => {
                if stream.append(part) {
                    Ok(())
                } else {
                    Err(stream::Flaw::Order.into())
                }
            }
            _ => Err(Reason::OrphanPart),
        },
        (
            Object::List(_) | Object::Set(_) | Object::Zset(_) | Object::Hash(_) | Object::Stream(_) | module_object!(),
            _,
        ) => Err(Reason::OrphanPart),
    }
}

fn add_members(set: &mut Set, part: SetRef<'_>) -> Result<(), Reason> {
    part.iter().try_for_each(|member| {
        let mut room = [0; _];
        let member = member.text(&mut room);
        reject_duplicate(set.load(member, part.expiry(member)))
    })
}

fn reject_duplicate(new: bool) -> Result<(), Reason> {
    if new { Ok(()) } else { Err(Reason::DuplicateElement) }
}

#[cfg(test)]
pub(super) mod tests;
