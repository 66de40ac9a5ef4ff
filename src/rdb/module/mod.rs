//! The data of Redis modules in RDB streams. Basalt reads and writes the module types that it has built in, refuses the
//! keys of any other by name, and skips a module's global (AUX) record.
//!
//! All module types share one type byte, so this file dispatches by the [`ModuleId`] with which a value starts. Each
//! type writes its own ID and end mark. Each part of a split value is a complete list of items too, so that a reader
//! finds its end without knowing the type.

mod bloom;
mod items;
mod json;

pub use items::ModuleId;
use items::{ItemReader, ItemWriter};

use super::source::Source;
use super::{Compression, Reason, SplitMode, string};
use crate::types::Object;
use crate::types::json::Json;
use crate::types::value::{Kind, Value, ValueRef};

/// The type byte of module keys.
pub(super) const TYPE: u8 = 7;
/// The type byte of module keys in release candidates of Redis 4.0, whose items have no opcodes.
pub(super) const OLD_TYPE: u8 = 6;

/// A module type that Basalt has built in.
#[derive(Clone, Copy)]
enum BuiltIn {
    Json,
    Bloom,
}

impl BuiltIn {
    fn of(id: ModuleId) -> Result<BuiltIn, Reason> {
        let types = [(json::ID, BuiltIn::Json), (bloom::ID, BuiltIn::Bloom)];
        let found = types.into_iter().find(|(known, _)| known.with_version(id.version()) == id);
        found.map(|(_, built_in)| built_in).ok_or(Reason::ModuleKey(id))
    }
}

/// Appends a value of a module type, without its type byte.
pub(super) fn write(out: &mut Vec<u8>, value: ValueRef<'_>, compression: Compression) {
    let out = &mut ItemWriter(out);
    match value {
        ValueRef::Packed(Kind::Json, bytes) => json::write(out, Json::Packed(bytes), compression),
        ValueRef::Object(Object::Json(document)) => json::write(out, document.root(), compression),
        ValueRef::Object(Object::Bloom(filter)) => bloom::write(out, filter, compression),
        _ => unreachable!("not a value of a module type"),
    }
}

/// Consumes a value without decoding it.
pub(super) fn skip(input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    let items = ItemReader::open(input, max_string_bytes)?;
    BuiltIn::of(items.id())?;
    items.skip_rest()
}

/// Reads a whole value, or the first part of a split one.
pub(super) fn read(input: &mut impl Source, max_string_bytes: u64) -> Result<Value, Reason> {
    let mut items = ItemReader::open(input, max_string_bytes)?;
    let value = match BuiltIn::of(items.id())? {
        BuiltIn::Json => json::read(&mut items)?,
        BuiltIn::Bloom => Value::Object(Box::new(Object::Bloom(bloom::read(&mut items)?))),
    };
    items.end().map(|()| value)
}

/// Returns whether the encoded `value` with the type byte `kind` is only a part of a module's value.
pub(super) fn is_part(kind: u8, mut value: &[u8]) -> bool {
    kind == TYPE && ModuleId::read(&mut value).is_ok_and(|id| id.version() == ModuleId::PARTS_VERSION)
}

/// Applies `part`, the encoded value of a later record, to the object built from the earlier records.
pub(super) fn append(object: &mut Object, mut part: &[u8], max_string_bytes: u64) -> Result<(), Reason> {
    let mut items = ItemReader::open(&mut part, max_string_bytes)?;
    match (BuiltIn::of(items.id())?, object) {
        (BuiltIn::Json, Object::Json(document)) => json::append(document, &mut items)?,
        (BuiltIn::Bloom, Object::Bloom(filter)) => bloom::append(filter, &mut items)?,
        _ => return Err(Reason::OrphanPart),
    }
    items.end()
}

/// Returns whether an object of a module type is large enough to be written in pieces.
pub(super) fn is_large(object: &Object) -> bool {
    match object {
        Object::Json(document) => json::is_large(document),
        Object::Bloom(filter) => bloom::is_large(filter),
        _ => unreachable!("not an object of a module type"),
    }
}

/// The position of the writer of a large value.
pub(super) enum Cursor {
    Json(json::Cursor),
    Bloom(bloom::Cursor),
}

impl Cursor {
    /// Returns the position at the start of an object of a module type.
    pub(super) fn new(object: &Object) -> Cursor {
        match object {
            Object::Json(_) => Cursor::Json(json::Cursor::default()),
            Object::Bloom(_) => Cursor::Bloom(bloom::Cursor::default()),
            _ => unreachable!("not an object of a module type"),
        }
    }

    /// Appends about `budget` bytes: the next piece of a single record's value, or the whole value of the next part.
    /// Returns whether more remains.
    pub(super) fn step(&mut self, out: &mut Vec<u8>, object: &Object, mode: SplitMode, budget: usize) -> bool {
        let out = &mut ItemWriter(out);
        match (self, object) {
            (Cursor::Json(cursor), Object::Json(document)) => match mode {
                SplitMode::Whole => cursor.continue_record(out, document.root(), budget),
                SplitMode::Parts => cursor.write_part(out, document.root(), budget),
            },
            (Cursor::Bloom(cursor), Object::Bloom(filter)) => match mode {
                SplitMode::Whole => cursor.continue_record(out, filter, budget),
                SplitMode::Parts => cursor.write_part(out, filter, budget),
            },
            _ => unreachable!("the cursor belongs to another object"),
        }
    }
}

/// Returns why the key at `input`, which follows the byte [`OLD_TYPE`], cannot be read.
#[cold]
pub(super) fn refuse_old_key(input: &mut &[u8], max_string_bytes: u64) -> Reason {
    let id = string::skip(input, max_string_bytes).and_then(|()| ModuleId::read(input));
    id.map_or_else(|reason| reason, Reason::ModuleKey)
}

/// Consumes an AUX record after its opcode, and returns its owner.
pub(super) fn skip_aux(input: &mut &[u8], max_string_bytes: u64) -> Result<ModuleId, Reason> {
    let items = ItemReader::open(input, max_string_bytes)?;
    let id = items.id();
    items.skip_rest().map(|()| id)
}
