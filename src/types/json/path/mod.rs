//! Paths into JSON documents, in the two dialects of Redis: JSONPath, which starts with `$`, and the legacy syntax.
//!
//! Both predate RFC 9535 and differ from it, so no crate for that standard fits. Basalt accepts exactly Redis's syntax,
//! because a Redis replica must understand every write.

mod budget;
mod parse;
mod pattern;
mod select;

use std::num::NonZeroUsize;

pub(crate) use budget::{Budget, Overrun};
pub(crate) use parse::SyntaxError;
use smallvec::SmallVec;

use super::{Document, Name};

/// The longest path. It leaves room for generated filters with thousands of alternatives.
pub(crate) const MAX_PATH_BYTES: usize = 1 << 20;

/// A parsed path. It borrows the names from its text.
pub(crate) struct Path<'a> {
    segments: SmallVec<Segment<'a>, 6>,
    is_legacy: bool,
}

struct Segment<'a> {
    /// Whether the selector also applies to all descendants (`..`).
    descends: bool,
    selector: Selector<'a>,
}

enum Selector<'a> {
    Name(Name<'a>),
    Names(Vec<Name<'a>>),
    Index(i64),
    Indexes(Vec<i64>),
    Slice { start: i64, end: i64, step: NonZeroUsize },
    All,
    Filter(Box<Condition<'a>>),
}

enum Condition<'a> {
    Any(Vec<Condition<'a>>),
    All(Vec<Condition<'a>>),
    Exists(Operand<'a>),
    Compare(Operand<'a>, Operator, Operand<'a>),
}

enum Operand<'a> {
    Literal(Document),
    /// A path from the tested value (`@`).
    Relative(Vec<Segment<'a>>),
    /// A path from the root (`$`).
    Absolute(Vec<Segment<'a>>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

/// What a path names if it selects nothing, and so whether JSON.SET can create it.
pub(crate) enum Missing<'p> {
    /// A member of the object that [`Path::parent`] finds.
    Member(Name<'p>),
    Element,
    /// The path can select several values.
    Unknown,
}

/// Returns whether `text` is in the legacy syntax, for which commands reply with one result instead of a list.
pub(crate) fn is_legacy(text: &[u8]) -> bool {
    !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
}

impl Path<'_> {
    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn missing(&self) -> Missing<'_> {
        let is_single = |segment: &Segment<'_>| {
            !segment.descends && matches!(segment.selector, Selector::Name(_) | Selector::Index(_))
        };
        match self.segments.last().filter(|_| self.segments.iter().all(is_single)).map(|last| &last.selector) {
            Some(Selector::Name(name)) => Missing::Member(name.as_ref()),
            Some(_) => Missing::Element,
            None => Missing::Unknown,
        }
    }
}

/// Appends a step to the text of a JSONPath: a name, or else an index. Returns false if Redis would misread it, because it
/// skips spaces at the start of a name.
pub(crate) fn write_step(path: &mut Vec<u8>, step: Result<Name<'_>, usize>) -> bool {
    match &step {
        Ok(name) => {
            path.extend_from_slice(b"[\"");
            for &byte in name.text().iter() {
                path.extend(matches!(byte, b'"' | b'\\').then_some(b'\\').into_iter().chain([byte]));
            }
            path.extend_from_slice(b"\"]");
        }
        Err(index) => path.extend_from_slice(format!("[{index}]").as_bytes()),
    }
    !step.is_ok_and(|name| name.escaped().starts_with(b" "))
}
