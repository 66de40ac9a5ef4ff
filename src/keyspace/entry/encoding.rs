//! The encodings in which an entry stores its value.

use bytes::{Bytes, BytesMut};

use super::{SHARED_BYTES, parse_canonical};
use crate::keyspace::{Kind, NewCollection, NewStr};
use crate::types::{Object, never_packed};

/// Declares [`Encoding`] with everything that lists the encodings: its decoder, the conversions from and to [`Kind`],
/// and the patterns `any_packed!()` and `any_object!()`. A new type is therefore one line per form.
macro_rules! encodings {
    (
        strings { $($(#[$doc:meta])* $string:ident = $string_code:literal $(| $flagged:literal)?,)* }
        packed { $($packed:ident($packed_kind:ident) = $packed_code:literal,)* }
        cold { $($cold:ident($cold_kind:ident) = $cold_code:literal,)* }
        objects { $($object:ident = $object_code:literal,)* }
    ) => {
        /// The value's encoding, stored from bit 24 of the first header word.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Encoding {
            $($(#[$doc])* $string = $string_code,)*
            $($packed = $packed_code,)*
            $($cold = $cold_code,)*
            $($object = $object_code,)*
        }

        const _: () = {
            let collection_bits = $($packed_code |)* $($cold_code |)* $($object_code)|*;
            let all_bits = $($string_code |)* collection_bits;
            assert!(all_bits <= Encoding::MASK >> Encoding::SHIFT, "a code does not fit in the header");
        };

        /// A pattern for every encoding that stores the bytes of a small collection in the entry.
        macro_rules! any_packed {
            () => { $(Encoding::$packed)|* };
        }

        /// A pattern for every encoding that stores a `Box<Object>`.
        macro_rules! any_object {
            () => { $(Encoding::$object)|* };
        }

        /// A pattern for every encoding that stores a stub of the SSD tier. See [`cold`](super::cold).
        macro_rules! any_cold {
            () => { $(Encoding::$cold)|* };
        }

        pub(super) use {any_cold, any_object, any_packed};

        impl Encoding {
            #[inline]
            pub(super) fn of(word: u32) -> Self {
                match (word & Self::MASK) >> Self::SHIFT {
                    $($string_code $(| $flagged)? => Self::$string,)*
                    $($packed_code => Self::$packed,)*
                    $($cold_code => Self::$cold,)*
                    $($object_code => Self::$object,)*
                    other => unreachable!("invalid value encoding {other}"),
                }
            }

            /// Returns whether a header word has this encoding. For a string's encoding, that is one comparison.
            #[inline(always)]
            pub(super) fn is_in(self, word: u32) -> bool {
                match self {
                    $(Self::$string => matches!((word & Self::MASK) >> Self::SHIFT, $string_code $(| $flagged)?),)*
                    _ => Self::of(word) == self,
                }
            }

            pub(super) fn packed(kind: Kind) -> Self {
                match kind {
                    $(Kind::$packed_kind => Self::$packed,)*
                    never_packed!() => unreachable!("a {} has no packed encoding", kind.name()),
                }
            }

            pub(super) fn cold(kind: Kind) -> Self {
                match kind {
                    $(Kind::$cold_kind => Self::$cold,)*
                    _ => unreachable!("a {} is never cold", kind.name()),
                }
            }

            #[inline]
            pub(super) fn is_cold(word: u32) -> bool {
                $((word & Self::MASK) >> Self::SHIFT == $cold_code)||*
            }

            pub(super) fn unpacked(kind: Kind) -> Self {
                match kind {
                    $(Kind::$object => Self::$object,)*
                    Kind::String => unreachable!("a string has no object encoding"),
                }
            }

            #[inline]
            pub(super) fn kind(self) -> Kind {
                match self {
                    $(Self::$string)|* => Kind::String,
                    $(Self::$packed => Kind::$packed_kind,)*
                    $(Self::$cold => Kind::$cold_kind,)*
                    $(Self::$object => Kind::$object,)*
                }
            }
        }
    };
}

/// Header flag of a plain string that did not shrink when it was compressed. It is the highest bit of the encoding, so
/// each encoding of plain strings has a second code.
pub(super) const INCOMPRESSIBLE_BIT: u32 = 16 << Encoding::SHIFT;

encodings! {
    strings {
        Int = 0,
        Inline = 1 | 17,
        /// A string stored as a `Bytes`, which replies can share without copying.
        Shared = 2 | 18,
        /// A `BytesMut`, for a string that is growing.
        Growing = 3 | 19,
        /// A compressed string. See [`compressed`](super::compressed).
        Compressed = 13,
    }
    packed {
        PackedList(List) = 4,
        PackedSet(Set) = 5,
        PackedZset(Zset) = 6,
        PackedHash(Hash) = 7,
        PackedJson(Json) = 15,
    }
    cold {
        ColdString(String) = 20,
        ColdHash(Hash) = 21,
        ColdJson(Json) = 22,
    }
    objects {
        List = 8,
        Set = 9,
        Zset = 10,
        Hash = 11,
        Stream = 12,
        Bloom = 14,
        Json = 16,
    }
}

impl Encoding {
    pub(super) const SHIFT: u32 = 24;
    pub(super) const MASK: u32 = 0x1f << Self::SHIFT;

    /// Returns whether a value in this encoding can have fields or members that expire.
    #[inline]
    pub(super) fn allows_field_expiry(self) -> bool {
        matches!(self, Self::PackedHash | Self::Hash | Self::Set | Self::Stream)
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
    #[inline(always)]
    pub(super) fn of(value: NewStr<'a>) -> Self {
        match value {
            NewStr::Int(number) => Self::Int(number),
            NewStr::Copy(text) => match parse_canonical(text) {
                Some(number) => Self::Int(number),
                None if text.len() < SHARED_BYTES => Self::Inline(text),
                None => Self::Shared(Bytes::copy_from_slice(text)),
            },
            NewStr::Take(text) => parse_canonical(&text).map_or_else(|| Self::of_text(text), Self::Int),
            NewStr::Text(text) => Self::of_text(text),
        }
    }

    #[inline]
    fn of_text(text: Bytes) -> Self {
        if text.len() >= SHARED_BYTES {
            return Self::Shared(text);
        }
        Self::InlineOwned(text)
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
