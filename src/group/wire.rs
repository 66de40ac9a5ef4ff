//! The text form of messages and of the state file: words separated by spaces, in the order of the fields.
//!
//! Invariants
//! - A value contains no space and no line end.
//! - Decoding fails on a number above [`MAX_NUMBER`], so that adding to a decoded counter cannot overflow.
//! - Words after the last known field are ignored, so a later version may append fields.

use std::collections::BTreeSet;
use std::str::SplitAsciiWhitespace;
use std::sync::Arc;

use noraft::{ClusterConfig, LogIndex, LogPosition, NodeId, Term};

use crate::slots::Ranges;

pub(crate) const MAX_NUMBER: u64 = 1 << 62;
/// The longest list. Members, uncommitted Raft entries and the groups of a cluster are fewer.
const MAX_ITEMS: u64 = 1024;

pub(crate) type Words<'a> = SplitAsciiWhitespace<'a>;

pub(crate) trait Wire: Sized {
    fn write(&self, out: &mut String);
    fn read(words: &mut Words<'_>) -> Option<Self>;
}

/// Reads a last field, or returns its default if an earlier version has left it out. Fails on a part of the field.
pub(crate) fn read_unless_ended<T: Wire + Default>(words: &mut Words<'_>) -> Option<T> {
    if words.clone().next().is_none() { Some(T::default()) } else { T::read(words) }
}

/// Implements [`Wire`] for a struct. A field after a semicolon gets its default if an earlier version has left it out.
/// The field after `without` is neither written nor read.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* $(,)? $(; $($later:ident),*)? } $(without $unwritten:ident)?) => {
        impl $crate::group::wire::Wire for $name {
            fn write(&self, out: &mut String) {
                let $name { $($field,)* $($unwritten: _,)? $($($later),*)? } = self;
                $($crate::group::wire::Wire::write($field, out);)*
                $($($crate::group::wire::Wire::write($later, out);)*)?
            }

            fn read(words: &mut $crate::group::wire::Words<'_>) -> Option<Self> {
                Some($name {
                    $($field: $crate::group::wire::Wire::read(words)?,)*
                    $($unwritten: Default::default(),)?
                    $($($later: $crate::group::wire::Wire::read(words).unwrap_or_default()),*)?
                })
            }
        }
    };
}

/// Implements [`Wire`] for an enum with named fields. Each variant starts with its word. A field after a semicolon gets
/// its default if an earlier version has left it out.
macro_rules! wire_enum {
    ($name:ident { $($word:literal => $variant:ident { $($field:ident),* $(; $later:ident)? }),* $(,)? }) => {
        impl $crate::group::wire::Wire for $name {
            fn write(&self, out: &mut String) {
                match self {
                    $($name::$variant { $($field,)* $($later)? } => {
                        out.push_str(concat!($word, " "));
                        $($crate::group::wire::Wire::write($field, out);)*
                        $($crate::group::wire::Wire::write($later, out);)?
                    })*
                }
            }

            fn read(words: &mut $crate::group::wire::Words<'_>) -> Option<Self> {
                match words.next()? {
                    $($word => Some($name::$variant {
                        $($field: $crate::group::wire::Wire::read(words)?,)*
                        $($later: $crate::group::wire::read_unless_ended(words)?)?
                    }),)*
                    _ => None,
                }
            }
        }
    };
}

pub(crate) use {wire_enum, wire_struct};

impl Wire for u64 {
    #[inline(never)]
    fn write(&self, out: &mut String) {
        out.push_str(itoa::Buffer::new().format(*self));
        out.push(' ');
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

impl<T: Wire> Wire for Arc<T> {
    fn write(&self, out: &mut String) {
        T::write(self, out);
    }

    fn read(words: &mut Words<'_>) -> Option<Arc<T>> {
        T::read(words).map(Arc::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn write(&self, out: &mut String) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<(A, B)> {
        Some((A::read(words)?, B::read(words)?))
    }
}

/// Forced changes can leave a group with any set of slots, so the number of ranges is limited only by the slots.
impl Wire for Ranges {
    fn write(&self, out: &mut String) {
        (self.pairs().len() as u16).write(out);
        self.pairs().iter().for_each(|pair| pair.write(out));
    }

    fn read(words: &mut Words<'_>) -> Option<Ranges> {
        Ranges::from_valid_pairs((0..u16::read(words)?).map(|_| Wire::read(words)).collect::<Option<_>>()?)
    }
}

/// Printable ASCII with spaces. It is written as one word, with `~` for a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Text(String);

impl Text {
    /// Replaces the characters that would not survive the encoding.
    pub(crate) fn new(text: &str) -> Text {
        Text(text.replace(|c: char| !(' '..'~').contains(&c), "?"))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Wire for Text {
    fn write(&self, out: &mut String) {
        self.0.replace(' ', "~").write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<Text> {
        String::read(words).map(|word| Text(word.replace('~', " ")))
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

impl Wire for ClusterConfig {
    fn write(&self, out: &mut String) {
        [&self.voters, &self.new_voters, &self.non_voters].iter().for_each(|ids| ids.write(out));
    }

    /// Refuses a voter that is also a non-voter, as `noraft` asserts that there is none.
    fn read(words: &mut Words<'_>) -> Option<ClusterConfig> {
        let (voters, new_voters, non_voters) = (Wire::read(words)?, Wire::read(words)?, Wire::read(words)?);
        let config = ClusterConfig { voters, new_voters, non_voters };
        (config.non_voters.is_disjoint(&config.voters) && config.non_voters.is_disjoint(&config.new_voters))
            .then_some(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &impl Wire) -> String {
        let mut out = String::new();
        value.write(&mut out);
        out
    }

    fn read<T: Wire>(text: &str) -> Option<T> {
        T::read(&mut text.split_ascii_whitespace())
    }

    #[test]
    fn values_return_as_they_were_written_and_further_words_are_ignored() {
        let value = vec![Some(String::new()), None, Some("[::1]:6379".to_owned()), Some("'".to_owned())];
        assert_eq!(text(&value), "4 1 ' 0 1 '[::1]:6379 1 '' ");
        assert_eq!(read(&(text(&value) + "later 1")), Some(value));
        assert_eq!(read(&text(&MAX_NUMBER)), Some(MAX_NUMBER));
    }

    #[test]
    fn a_string_stays_one_word() {
        assert_eq!(read::<String>(&text(&"a b\r\nü".to_owned())).as_deref(), Some("a?b???"));
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for word in ["", "-1", "x", &(MAX_NUMBER + 1).to_string()] {
            assert_eq!(read::<u64>(word), None, "{word}");
        }
        assert_eq!((read::<u16>("65536"), read::<bool>("2"), read::<Option<u64>>("1")), (None, None, None));
        assert_eq!((read::<String>("unquoted"), read::<String>("'\u{1b}")), (None, None));
        let configs = ["1 7 1 8 1 9", "1 7 1 8 1 8", "1 7 0 1 7"].map(|text| read::<ClusterConfig>(text).is_some());
        assert_eq!(configs, [true, false, false]);
    }

    #[test]
    fn a_list_is_complete_and_has_a_limit() {
        let longest = vec![true; MAX_ITEMS as usize];
        assert_eq!(read::<Vec<bool>>(&text(&[&longest[..], &[true]].concat())), None);
        assert_eq!(read(&text(&longest)), Some(longest));
        assert_eq!(read::<Vec<bool>>("2 1"), None);
    }
}
