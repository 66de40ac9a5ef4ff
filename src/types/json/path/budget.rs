//! The limit on the work of one command.
//!
//! A budget counts steps of some tens of nanoseconds. It depends only on the command and on the document's text, so a
//! command that passes on one node passes on all.

use super::Path;
use super::pattern::Patterns;
use crate::types::json::packed::TREE_FROM_BYTES;
use crate::types::json::{Json, MAX_DEPTH, Type};

/// The steps that a command may take on any document: a few seconds. The limit only stops runaway paths, so it lies far
/// above real use. Unit tests have a lower one, which they reach quickly.
const BASE_STEPS: usize = if cfg!(test) { 20_000_000 } else { 200_000_000 };
/// The further steps per byte of the document, which allow several passes over it.
const STEPS_PER_BYTE: usize = 4;
/// The working memory that a command may use on any document, and per byte of the document.
const BASE_MEMORY_BYTES: usize = 40_000_000;
const MEMORY_PER_BYTE: usize = 8;
/// The bytes that one step searches.
const SEARCHED_BYTES_PER_STEP: usize = 32;
/// The digits that one step parses.
const DIGITS_PER_STEP: usize = 12;
/// The steps for finding an entry and entering it.
const MAX_STEPS_PER_LOOKUP: usize = 3 + TREE_FROM_BYTES / SEARCHED_BYTES_PER_STEP;
/// The most values that a path may select. It bounds the memory of a command.
const MAX_MATCHES: usize = 5_000_000;

/// The limit that a query exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overrun {
    Steps,
    Matches,
    Pattern,
}

impl std::fmt::Display for Overrun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Overrun::Steps => f.write_str("the path needs too much work for a document of this size"),
            Overrun::Matches => write!(f, "a path may select at most {MAX_MATCHES} values"),
            Overrun::Pattern => f.write_str("the regular expression in the path is too large"),
        }
    }
}

/// The work that one command may still do on a document.
pub(crate) struct Budget {
    steps: usize,
    memory_bytes: usize,
    matches: usize,
    /// The patterns that the command has paid to compile.
    patterns: Patterns,
}

impl Budget {
    /// For a command from a primary, which may have had no limit.
    pub(crate) const UNLIMITED: Budget =
        Budget { steps: usize::MAX, memory_bytes: usize::MAX, matches: usize::MAX, patterns: Patterns::NONE };

    /// Returns the budget for a document and arguments that have `text_bytes` together.
    pub(crate) fn new(text_bytes: usize) -> Budget {
        Budget {
            steps: BASE_STEPS + STEPS_PER_BYTE * text_bytes,
            memory_bytes: BASE_MEMORY_BYTES + MEMORY_PER_BYTE * text_bytes,
            matches: MAX_MATCHES,
            patterns: Patterns::NONE,
        }
    }

    /// Extends the budget by one more document.
    pub(crate) fn allow(&mut self, text_bytes: usize) {
        self.steps = self.steps.saturating_add(STEPS_PER_BYTE * text_bytes);
        self.memory_bytes = self.memory_bytes.saturating_add(MEMORY_PER_BYTE * text_bytes);
    }

    /// Extends the budget by one more path, which is followed a few times to a single value.
    pub(crate) fn allow_lookups(&mut self, path: &Path<'_>) {
        self.allow(path.segments.len().min(MAX_DEPTH) * MAX_STEPS_PER_LOOKUP);
    }

    /// Extends the budget by what one merge of `patch` can take: a lookup for each member.
    pub(crate) fn allow_merge(&mut self, patch: Json<'_>) {
        const MIN_MEMBER_BYTES: usize = r#""a":0,"#.len();
        self.steps = self.steps.saturating_add(patch.text_len() / MIN_MEMBER_BYTES * MAX_STEPS_PER_LOOKUP);
    }

    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Overrun> {
        self.steps = self.steps.checked_sub(steps).ok_or(Overrun::Steps)?;
        Ok(())
    }

    /// Pays for finding or counting the entries of `container`, which passes over one packed value or run.
    #[inline]
    pub(crate) fn spend_on_lookup(&mut self, container: Json<'_>) -> Result<(), Overrun> {
        self.spend_on_text(container.text_len().min(TREE_FROM_BYTES))
    }

    /// Pays for passing over `bytes` of text.
    #[inline]
    pub(super) fn spend_on_text(&mut self, bytes: usize) -> Result<(), Overrun> {
        self.spend(1 + bytes / SEARCHED_BYTES_PER_STEP)
    }

    /// Pays for comparing two values, apart from their entries.
    #[inline]
    pub(super) fn spend_on_comparison(&mut self, a: Json<'_>, b: Json<'_>) -> Result<(), Overrun> {
        let digits = |value: Json<'_>| if value.kind() == Type::Float { value.text_len() } else { 0 };
        self.spend(1 + (digits(a) + digits(b)) / DIGITS_PER_STEP)
    }

    /// Pays for working memory that the number of selected values does not bound.
    pub(crate) fn spend_on_memory(&mut self, bytes: usize) -> Result<(), Overrun> {
        self.memory_bytes = self.memory_bytes.checked_sub(bytes).ok_or(Overrun::Steps)?;
        Ok(())
    }

    /// Pays for a selected value at `depth`.
    #[inline]
    pub(super) fn spend_on_match(&mut self, depth: usize) -> Result<(), Overrun> {
        self.matches = self.matches.checked_sub(1).ok_or(Overrun::Matches)?;
        self.spend(depth)
    }

    /// Returns whether the regular expression `pattern` matches anywhere in `text`.
    pub(super) fn is_match(&mut self, pattern: &[u8], text: &[u8]) -> Result<bool, Overrun> {
        let mut patterns = std::mem::replace(&mut self.patterns, Patterns::NONE);
        let is_match = patterns.is_match(pattern, text, self);
        self.patterns = patterns;
        is_match
    }

    /// Compares two values, ignoring the order of members. An integer never equals a float.
    pub(crate) fn equal(&mut self, a: Json<'_>, b: Json<'_>) -> Result<bool, Overrun> {
        self.spend_on_comparison(a, b)?;
        match a.kind() {
            kind if kind != b.kind() => Ok(false),
            Type::Null | Type::Bool => Ok(a.as_bool() == b.as_bool()),
            Type::Integer | Type::Float => Ok(a.as_number() == b.as_number()),
            Type::String if a.text_len() != b.text_len() => Ok(false),
            Type::String => self.spend_on_text(a.text_len()).map(|()| a.as_str() == b.as_str()),
            Type::Array | Type::Object => self.equal_entries(a, b),
        }
    }

    fn equal_entries(&mut self, a: Json<'_>, b: Json<'_>) -> Result<bool, Overrun> {
        let mut others = b.entries();
        for (name, value) in a.entries() {
            self.spend_on_text(name.escaped().len())?;
            let other = match others.next() {
                Some((other_name, other)) if other_name == name => Some(other),
                Some(_) => self.spend_on_lookup(b).map(|()| b.member(&name))?.map(|(_, other)| other),
                None => None,
            };
            if !other.map_or(Ok(false), |other| self.equal(value, other))? {
                return Ok(false);
            }
        }
        Ok(others.next().is_none())
    }
}
