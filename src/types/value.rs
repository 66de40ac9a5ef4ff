//! The types in which values are passed to and from the keyspace.

use bytes::Bytes;

pub use super::Kind;
use super::Object;
pub use super::compressed::CompressedStr;
use crate::tier::Stub;

/// A borrowed string value in its stored encoding.
#[derive(Clone, Copy)]
pub enum StrRef<'a> {
    Int(i64),
    /// Bytes stored in the entry's own allocation.
    Inline(&'a [u8]),
    /// Bytes in a separate allocation, which a reply can share.
    Shared(&'a Bytes),
}

/// A string value to be stored. The keyspace picks the encoding: a canonical decimal of at most 20 characters becomes
/// an integer, unless it is passed as `Text`.
pub enum NewStr<'a> {
    Copy(&'a [u8]),
    /// Owned bytes, stored without a copy if they are large.
    Take(Bytes),
    /// Owned bytes, stored without a copy if they are large, and never converted to an integer.
    Text(Bytes),
    Int(i64),
}

impl NewStr<'_> {
    /// Returns the length of a value that is passed as bytes, or 0.
    #[inline]
    pub(crate) fn text_len(&self) -> usize {
        match self {
            NewStr::Copy(text) => text.len(),
            NewStr::Take(text) | NewStr::Text(text) => text.len(),
            NewStr::Int(_) => 0,
        }
    }
}

/// What happens to a key's expiry when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    None,
    Keep,
    /// Unix time in milliseconds.
    AtMs(u64),
}

/// Why a key's value is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueError {
    WrongType,
    /// The SSD tier has lost the value.
    Unreadable,
    /// The value is cold, and the command has [chosen](crate::keyspace::KeyView::defer_cold_reads) not to wait for it.
    Deferred,
}

/// The content of a key: a value in memory, or the stub of a value in the SSD tier. Serialisers take a [`ValueRef`], so
/// a cold value reaches them only after it has been fetched.
#[derive(Clone, Copy)]
pub enum Held<'a> {
    Warm(ValueRef<'a>),
    Cold(&'a Stub),
}

// Both enums share one tag, so a match on a warm encoding is a single test.
const _: () = assert!(size_of::<Held<'_>>() == size_of::<ValueRef<'_>>());

impl<'a> Held<'a> {
    /// Returns the value if it is in memory.
    #[inline]
    pub fn warm(self) -> Option<ValueRef<'a>> {
        match self {
            Held::Warm(value) => Some(value),
            Held::Cold(_) => None,
        }
    }
}

/// A borrowed value of any type in its encoding in memory.
#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    Str(StrRef<'a>),
    /// A string that is stored compressed.
    Compressed(CompressedStr<'a>),
    /// A small collection as packed bytes, whose format depends on the type.
    Packed(Kind, &'a [u8]),
    Object(&'a Object),
}

impl ValueRef<'_> {
    pub(crate) fn kind(self) -> Kind {
        match self {
            ValueRef::Str(_) | ValueRef::Compressed(_) => Kind::String,
            ValueRef::Packed(kind, _) => kind,
            ValueRef::Object(object) => object.kind(),
        }
    }
}

impl<'a> From<StrRef<'a>> for ValueRef<'a> {
    #[inline]
    fn from(text: StrRef<'a>) -> Self {
        ValueRef::Str(text)
    }
}

/// A collection to be stored.
pub enum NewCollection<'a> {
    Packed(Kind, &'a [u8]),
    Object(Box<Object>),
}

/// A borrowed collection in its stored encoding.
pub enum CollectionRef<'a, T> {
    Packed(&'a [u8]),
    Full(&'a T),
}

/// A collection borrowed for writing. To change a packed one, pass the new bytes to
/// [`KeyView::set_packed`](crate::keyspace::KeyView::set_packed).
pub enum CollectionMut<'a, T> {
    Packed(&'a [u8]),
    Full(&'a mut T),
}

/// An owned value that is not stored under a key, used for moves and copies.
#[derive(Clone, Debug)]
pub enum Value {
    Int(i64),
    Str(Bytes),
    Packed(Kind, Bytes),
    Object(Box<Object>),
}

impl PartialEq for Value {
    /// Compares encodings and contents. Objects are compared by identity.
    fn eq(&self, other: &Value) -> bool {
        match (self, other) {
            (Value::Int(a), Value::Int(b)) => a == b,
            (Value::Str(a), Value::Str(b)) => a == b,
            (Value::Packed(kind, a), Value::Packed(other, b)) => kind == other && a == b,
            (Value::Object(a), Value::Object(b)) => std::ptr::eq(&**a, &**b),
            (Value::Int(_) | Value::Str(_) | Value::Packed(..) | Value::Object(_), _) => false,
        }
    }
}

impl Value {
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::Int(number) => ValueRef::Str(StrRef::Int(*number)),
            Value::Str(text) => ValueRef::Str(StrRef::Shared(text)),
            Value::Packed(kind, bytes) => ValueRef::Packed(*kind, bytes),
            Value::Object(object) => ValueRef::Object(object),
        }
    }
}

/// An owned value together with its key's expiry and encoding hint.
#[derive(Clone, Debug)]
pub struct DetachedValue {
    pub value: Value,
    /// Whether the string had the `raw` encoding. The key keeps that encoding when the value is stored again, even if
    /// the string is short.
    pub raw: bool,
    pub expire_at_ms: Option<u64>,
}

/// The key metadata that OBJECT, MEMORY USAGE and DEBUG OBJECT report.
#[derive(Clone, Copy, Debug)]
pub struct Meta {
    pub kind: Kind,
    /// Redis's encoding name, such as `int`, `embstr` or `raw`.
    pub encoding: &'static str,
    pub idle_ms: u64,
    /// The LFU counter after decay.
    pub frequency: u8,
    /// The entry's memory in bytes: its allocations, and its pointer and fingerprint in the hash table.
    pub bytes: usize,
}
