//! The encodings in which an entry stores its value.

use bytes::{Bytes, BytesMut};

use super::{SHARED_BYTES, parse_canonical};
use crate::keyspace::{Kind, NewCollection, NewStr};
use crate::types::Object;

/// Declares [`Encoding`] together with its decoder, so that every encoding that is written can be read.
macro_rules! encodings {
    ($($(#[$doc:meta])* $variant:ident = $code:literal $(| $flagged:literal)?,)*) => {
        /// The value's encoding, stored from bit 24 of the first header word.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Encoding {
            $($(#[$doc])* $variant = $code,)*
        }

        const _: () = {
            let all_bits = $(Encoding::$variant as u32)|*;
            assert!(all_bits <= Encoding::MASK >> Encoding::SHIFT, "a code does not fit in the header");
        };

        impl Encoding {
            #[inline]
            pub(super) fn of(word: u32) -> Self {
                match (word & Self::MASK) >> Self::SHIFT {
                    $($code $(| $flagged)? => Self::$variant,)*
                    other => unreachable!("invalid value encoding {other}"),
                }
            }
        }
    };
}

/// Header flag of a plain string that did not shrink when it was compressed. It is the highest bit of the encoding, so
/// each encoding of plain strings has a second code.
pub(super) const INCOMPRESSIBLE_BIT: u32 = 16 << Encoding::SHIFT;

encodings! {
    Int = 0,
    Inline = 1 | 17,
    /// A string stored as a `Bytes`, which replies can share without copying.
    Shared = 2 | 18,
    /// A `BytesMut`, for a string that is growing.
    Growing = 3 | 19,
    /// The bytes of a small collection.
    PackedList = 4,
    PackedSet = 5,
    PackedZset = 6,
    PackedHash = 7,
    /// A list stored as a `Box<Object>`. The encodings below it store the other variants of `Object` in the same way.
    List = 8,
    Set = 9,
    Zset = 10,
    Hash = 11,
    Stream = 12,
    /// A compressed string. See [`compressed`](super::compressed).
    Compressed = 13,
}

impl Encoding {
    pub(super) const SHIFT: u32 = 24;
    pub(super) const MASK: u32 = 0x1f << Self::SHIFT;

    pub(super) fn packed(kind: Kind) -> Self {
        match kind {
            Kind::List => Self::PackedList,
            Kind::Set => Self::PackedSet,
            Kind::Zset => Self::PackedZset,
            Kind::Hash => Self::PackedHash,
            Kind::String | Kind::Stream => unreachable!("a {} has no packed encoding", kind.name()),
        }
    }

    pub(super) fn unpacked(kind: Kind) -> Self {
        match kind {
            Kind::List => Self::List,
            Kind::Set => Self::Set,
            Kind::Zset => Self::Zset,
            Kind::Hash => Self::Hash,
            Kind::Stream => Self::Stream,
            Kind::String => unreachable!("a string has no object encoding"),
        }
    }

    #[inline]
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Int | Self::Inline | Self::Shared | Self::Growing | Self::Compressed => Kind::String,
            Self::PackedList | Self::List => Kind::List,
            Self::PackedSet | Self::Set => Kind::Set,
            Self::PackedZset | Self::Zset => Kind::Zset,
            Self::PackedHash | Self::Hash => Kind::Hash,
            Self::Stream => Kind::Stream,
        }
    }

    /// Returns whether a value in this encoding can have fields or members that expire.
    #[inline]
    pub(super) fn allows_field_expiry(self) -> bool {
        match self {
            Self::PackedHash | Self::Hash | Self::Set | Self::Stream => true,
            Self::Int | Self::Inline | Self::Shared | Self::Growing | Self::Compressed => false,
            Self::PackedList | Self::PackedSet | Self::PackedZset | Self::List | Self::Zset => false,
        }
    }
}

/// A value converted to the encoding in which it will be stored.
pub(super) enum StoredValue<'a> {
    Int(i64),
    Inline(&'a [u8]),
    InlineOwned(Bytes),
    Shared(Bytes),
    Growing(BytesMut),
    Packed(Kind, &'a [u8]),
    PackedOwned(Kind, Bytes),
    Object(Box<Object>),
}

impl<'a> From<NewCollection<'a>> for StoredValue<'a> {
    fn from(value: NewCollection<'a>) -> Self {
        match value {
            NewCollection::Packed(kind, bytes) => Self::Packed(kind, bytes),
            NewCollection::Object(object) => Self::Object(object),
        }
    }
}

impl<'a> StoredValue<'a> {
    #[inline]
    pub(super) fn of(value: NewStr<'a>) -> Self {
        match value {
            NewStr::Int(number) => Self::Int(number),
            NewStr::Copy(text) => match parse_canonical(text) {
                Some(number) => Self::Int(number),
                None if text.len() < SHARED_BYTES => Self::Inline(text),
                None => Self::Shared(Bytes::copy_from_slice(text)),
            },
            NewStr::Take(text) => match parse_canonical(&text) {
                Some(number) => Self::Int(number),
                None => Self::of(NewStr::Text(text)),
            },
            NewStr::Text(text) if text.len() < SHARED_BYTES => Self::InlineOwned(text),
            NewStr::Text(text) => Self::Shared(text),
        }
    }

    #[inline]
    pub(super) fn encoding(&self) -> Encoding {
        match self {
            Self::Int(_) => Encoding::Int,
            Self::Inline(_) | Self::InlineOwned(_) => Encoding::Inline,
            Self::Shared(_) => Encoding::Shared,
            Self::Growing(_) => Encoding::Growing,
            Self::Packed(kind, _) | Self::PackedOwned(kind, _) => Encoding::packed(*kind),
            Self::Object(object) => Encoding::unpacked(object.kind()),
        }
    }

    #[inline]
    pub(super) fn inline_length(&self) -> usize {
        match self {
            Self::Inline(text) | Self::Packed(_, text) => text.len(),
            Self::InlineOwned(text) | Self::PackedOwned(_, text) => text.len(),
            Self::Int(_) | Self::Shared(_) | Self::Growing(_) | Self::Object(_) => 0,
        }
    }
}
