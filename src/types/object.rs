//! Types common to all collections: their kinds, the limits of their compact encodings, and the [`Object`] enum for
//! large ones.

use super::bloom::{self, Bloom};
use super::hash::{self, Hash};
use super::json::Document as Json;
use super::list::{self, List};
use super::set::{self, Set};
use super::stream::{self, Stream};
use super::zset::{self, Zset};
use crate::base::relocation::{Mover, Relocate, Walk};

/// Declares the [`Kind`] enum, `Kind::ALL` and `Kind::name` from a single list, so that they always cover the same
/// types.
macro_rules! kinds {
    ($($variant:ident = $name:literal,)*) => {
        /// The type of a value.
        ///
        /// Code that must decide something for every type matches on this enum or on [`Object`] without a wildcard.
        /// After adding a type, the compiler's errors lead to those places.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $($variant,)*
        }

        impl Kind {
            pub const ALL: [Kind; [$($name),*].len()] = [$(Kind::$variant),*];

            /// Returns the name that TYPE reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$variant => $name,)*
                }
            }
        }
    };
}

kinds! {
    String = "string",
    List = "list",
    Set = "set",
    Zset = "zset",
    Hash = "hash",
    Stream = "stream",
    Json = "ReJSON-RL",
    Bloom = "MBbloom--",
}

/// A pattern for the kinds that have no packed form.
macro_rules! never_packed {
    () => {
        $crate::types::Kind::String | $crate::types::Kind::Stream | $crate::types::Kind::Bloom
    };
}

/// A pattern for the kinds that are module types in Redis. They share a type number and an RDB type byte.
macro_rules! module_kind {
    () => {
        $crate::types::Kind::Json | $crate::types::Kind::Bloom
    };
}

/// A pattern for the objects of the kinds in `module_kind!()`.
macro_rules! module_object {
    () => {
        $crate::types::Object::Json(_) | $crate::types::Object::Bloom(_)
    };
}

pub(crate) use {module_kind, module_object, never_packed};

impl Kind {
    /// Returns the type with this name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }
}

/// The limits of the compact encodings, each set by the corresponding directives.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Encodings {
    pub hash: hash::Limits,
    pub list: list::encoding::Limit,
    pub list_compress_depth: list::CompressDepth,
    pub set: set::compact::Limits,
    pub zset: zset::compact::Limits,
    pub hll_sparse_max_bytes: usize,
    pub stream: stream::BlockLimits,
    /// Not an encoding, but likewise fixed when a stream is created or loaded.
    pub stream_idempotency: stream::IdempotencyLimits,
    /// Not an encoding either, but decides the layout of a new Bloom filter.
    pub bloom: bloom::Settings,
    pub memory: MemoryLimit,
    /// Whether the node is a member of a group, which also replicates the state that Redis leaves to each node.
    pub is_member: bool,
}

/// The node's `maxmemory` settings, for commands that can ask for much memory at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit {
    /// In bytes, or 0 for no limit.
    pub maxmemory: usize,
    /// Whether the node evicts keys to stay within the limit.
    pub evicts: bool,
    /// Whether the node has flushed or evictable keys now.
    pub can_shrink: bool,
    /// About the size of the node's data before the running command, block or script, or 0 if it is within the limit.
    pub base_bytes: usize,
}

/// The bytes that a change adds to a value, and the value's size afterwards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub added_bytes: usize,
    pub total_bytes: usize,
}

impl Default for Encodings {
    /// Returns Redis's defaults.
    fn default() -> Self {
        Self {
            hash: hash::Limits::DEFAULT,
            list: list::encoding::Limit::from_directive(-2),
            list_compress_depth: list::CompressDepth::from_directive(0),
            set: set::compact::Limits::default(),
            zset: zset::compact::Limits::REDIS,
            hll_sparse_max_bytes: 3000,
            stream: stream::BlockLimits::default(),
            stream_idempotency: stream::IdempotencyLimits::DEFAULT,
            bloom: bloom::Settings::DEFAULT,
            memory: MemoryLimit::default(),
            is_member: false,
        }
    }
}

/// A collection in its full (non-compact) encoding.
#[derive(Clone)]
pub enum Object {
    List(List),
    Set(Set),
    Zset(Zset),
    Hash(Hash),
    Stream(Stream),
    Json(Json),
    Bloom(Bloom),
}

/// A full collection type that can be stored in an [`Object`].
pub trait Collection: Sized {
    const KIND: Kind;
    fn of(object: &Object) -> Option<&Self>;
    fn of_mut(object: &mut Object) -> Option<&mut Self>;
    fn into_object(self) -> Object;
}

macro_rules! collections {
    ($($variant:ident)*) => {
        $(impl Collection for $variant {
            const KIND: Kind = Kind::$variant;

            fn of(object: &Object) -> Option<&Self> {
                if let Object::$variant(collection) = object { Some(collection) } else { None }
            }

            fn of_mut(object: &mut Object) -> Option<&mut Self> {
                if let Object::$variant(collection) = object { Some(collection) } else { None }
            }

            fn into_object(self) -> Object {
                Object::$variant(self)
            }
        })*

        impl Relocate for Object {
            fn relocate(&mut self, mover: &mut Mover) -> Walk {
                match self {
                    $(Object::$variant(collection) => collection.relocate(mover),)*
                }
            }
        }

        impl Object {
            #[inline]
            pub fn kind(&self) -> Kind {
                match self {
                    $(Object::$variant(_) => Kind::$variant,)*
                }
            }

            /// Returns the number of elements, fields, entries or layers.
            pub fn len(&self) -> usize {
                match self {
                    $(Object::$variant(collection) => collection.len() as usize,)*
                }
            }

            pub fn is_empty(&self) -> bool {
                self.len() == 0
            }

            /// Returns the approximate heap size, excluding the `Object` itself.
            pub fn heap_bytes(&self) -> usize {
                match self {
                    $(Object::$variant(collection) => collection.heap_bytes(),)*
                }
            }

            /// Frees about `budget` elements of a discarded object. Returns whether more remain.
            pub fn drop_some(&mut self, budget: usize) -> bool {
                match self {
                    $(Object::$variant(collection) => collection.drop_some(budget),)*
                }
            }
        }
    };
}

collections! { List Set Zset Hash Stream Json Bloom }

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a {} of {}", self.kind().name(), self.len())
    }
}

impl Object {
    /// Returns the encoding name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self {
            Object::List(list) => list.encoding().name(),
            Object::Zset(_) => "skiplist",
            Object::Set(_) | Object::Hash(_) => "hashtable",
            Object::Stream(_) => "stream",
            module_object!() => "raw",
        }
    }
}

/// Returns the encoding name that OBJECT ENCODING reports for a compact collection.
pub fn packed_encoding(kind: Kind, bytes: &[u8]) -> &'static str {
    match kind {
        Kind::Set => set::compact::encoding(bytes),
        Kind::Hash if hash::compact::keeps_expiries(bytes) => "listpackex",
        Kind::Hash | Kind::List | Kind::Zset => "listpack",
        Kind::Json => "raw",
        never_packed!() => unreachable!("a {} has no packed encoding", kind.name()),
    }
}
