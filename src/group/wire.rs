//! The text form of messages and of the state file: words separated by spaces, in the order of the fields.
//!
//! Invariants
//! - A value contains no space and no line end.
//! - Decoding fails on a number above [`MAX_NUMBER`], so that adding to a decoded counter cannot overflow.
//! - Words after the last known field are ignored, so a later version may append fields.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::str::SplitAsciiWhitespace;

use noraft::{ClusterConfig, LogIndex, LogPosition, NodeId, Term};

pub(super) const MAX_NUMBER: u64 = 1 << 62;
/// The longest list. Members and uncommitted Raft entries are far fewer.
const MAX_ITEMS: u64 = 1024;

pub(super) type Words<'a> = SplitAsciiWhitespace<'a>;

pub(super) trait Wire: Sized {
    fn write(&self, out: &mut String);
    fn read(words: &mut Words<'_>) -> Option<Self>;
}

/// Implements [`Wire`] for a struct.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::group::wire::Wire for $name {
            fn write(&self, out: &mut String) {
                let $name { $($field),* } = self;
                $($crate::group::wire::Wire::write($field, out);)*
            }

            fn read(words: &mut $crate::group::wire::Words<'_>) -> Option<Self> {
                Some($name { $($field: $crate::group::wire::Wire::read(words)?),* })
            }
        }
    };
}

/// Implements [`Wire`] for an enum with named fields. Each variant starts with its word.
macro_rules! wire_enum {
    ($name:ident { $($word:literal => $variant:ident { $($field:ident),* }),* $(,)? }) => {
        impl $crate::group::wire::Wire for $name {
            fn write(&self, out: &mut String) {
                match self {
                    $($name::$variant { $($field),* } => {
                        out.push_str(concat!($word, " "));
                        $($crate::group::wire::Wire::write($field, out);)*
                    })*
                }
            }

            fn read(words: &mut $crate::group::wire::Words<'_>) -> Option<Self> {
                match words.next()? {
                    $($word => Some($name::$variant { $($field: $crate::group::wire::Wire::read(words)?),* }),)*
                    _ => None,
                }
            }
        }
    };
}

pub(super) use {wire_enum, wire_struct};

impl Wire for u64 {
    fn write(&self, out: &mut String) {
        // Writing to a `String` cannot fail.
        let _ = write!(out, "{self} ");
    }

    fn read(words: &mut Words<'_>) -> Option<u64> {
        words.next()?.parse().ok().filter(|number| *number <= MAX_NUMBER)
    }
}

impl Wire for u16 {
    fn write(&self, out: &mut String) {
        u64::from(*self).write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<u16> {
        u64::read(words)?.try_into().ok()
    }
}

impl Wire for bool {
    fn write(&self, out: &mut String) {
        u64::from(*self).write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<bool> {
        u64::read(words).filter(|number| *number <= 1).map(|number| number == 1)
    }
}

/// A string starts with a quote, so that an empty one is a word too.
impl Wire for String {
    fn write(&self, out: &mut String) {
        out.push('\'');
        out.extend(self.chars().map(|c| if c.is_ascii_graphic() { c } else { '?' }));
        out.push(' ');
    }

    fn read(words: &mut Words<'_>) -> Option<String> {
        words.next()?.strip_prefix('\'').filter(|text| text.bytes().all(|b| b.is_ascii_graphic())).map(str::to_owned)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn write(&self, out: &mut String) {
        self.is_some().write(out);
        self.iter().for_each(|value| value.write(out));
    }

    fn read(words: &mut Words<'_>) -> Option<Option<T>> {
        if bool::read(words)? { T::read(words).map(Some) } else { Some(None) }
    }
}

impl<T: Wire> Wire for Box<T> {
    fn write(&self, out: &mut String) {
        T::write(self, out);
    }

    fn read(words: &mut Words<'_>) -> Option<Box<T>> {
        T::read(words).map(Box::new)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn write(&self, out: &mut String) {
        (self.len() as u64).write(out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(words: &mut Words<'_>) -> Option<Vec<T>> {
        (0..u64::read(words).filter(|count| *count <= MAX_ITEMS)?).map(|_| T::read(words)).collect()
    }
}

impl Wire for BTreeSet<NodeId> {
    fn write(&self, out: &mut String) {
        self.iter().copied().collect::<Vec<_>>().write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<Self> {
        Vec::read(words).map(BTreeSet::from_iter)
    }
}

macro_rules! wire_number {
    ($($name:ident),*) => {$(
        impl Wire for $name {
            fn write(&self, out: &mut String) {
                self.get().write(out);
            }

            fn read(words: &mut Words<'_>) -> Option<$name> {
                u64::read(words).map($name::new)
            }
        }
    )*};
}

wire_number!(NodeId, Term, LogIndex);
wire_struct!(LogPosition { term, index });
wire_struct!(ClusterConfig { voters, new_voters, non_voters });
