//! Implicit tags (`shards-implicit-tags`): key prefixes that place their keys in one slot, as a `{tag}` does.
//!
//! The tag is the prefix without the separators at its end. A key that consists of the bare name, such as `dramatiq` for
//! the pattern `dramatiq:`, therefore hashes to the same slot.
//!
//! Invariants
//! - A node installs its patterns before it has a key, and they never change. A process that runs no node has none.
//! - A node that shows slots to clients for routing has no patterns.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{SLOTS, SlotSet, hashed_part, slot_of_part};

/// Bounds the time to locate a key, which may be compared with each pattern.
const MAX_PATTERNS: usize = 64;
const START_BYTES: usize = (1 << u16::BITS) / 8;
const USED_WORDS: usize = SLOTS as usize / 64;

static INSTALLED: OnceLock<ImplicitTags> = OnceLock::new();

/// A list of prefix patterns, in which `*` stands for the text between two colons, and `%XX` for a byte.
/// The first match counts.
pub(crate) struct ImplicitTags {
    /// A bitmap of the patterns' first two bytes. It rules out most keys with one lookup.
    starts: [u8; START_BYTES],
    patterns: Vec<Vec<u8>>,
    /// A bitmap of the slots that matching keys have had.
    used: [AtomicU64; USED_WORDS],
}

impl ImplicitTags {
    /// Returns the first invalid pattern, with the reason.
    pub(crate) fn check(patterns: &[String]) -> Result<(), (&str, String)> {
        if let Some(pattern) = patterns.get(MAX_PATTERNS) {
            return Err((pattern, format!("is beyond the limit of {MAX_PATTERNS} patterns")));
        }
        patterns.iter().try_for_each(|text| parse(text).map(drop).map_err(|reason| (text.as_str(), reason.into())))
    }

    /// Compiles patterns that have passed [`ImplicitTags::check`].
    pub(crate) fn new(patterns: Vec<String>) -> ImplicitTags {
        let patterns = patterns.iter().filter_map(|text| parse(text).ok()).collect();
        let mut tags =
            ImplicitTags { starts: [0; START_BYTES], patterns, used: [const { AtomicU64::new(0) }; USED_WORDS] };
        for start in tags.patterns.iter().filter_map(|pattern| start_of(pattern)) {
            tags.starts[start / 8] |= 1 << (start % 8);
        }
        tags
    }

    /// Applies these patterns to [`slot_of`](super::slot_of) for the rest of the process's life.
    pub(crate) fn install(self) {
        assert!(INSTALLED.set(self).is_ok(), "a process runs one node");
    }

    /// Returns the slot of a key's implicit tag, or `None` if the key matches no pattern or has an explicit tag.
    #[inline]
    pub(crate) fn slot_of(&self, key: &[u8]) -> Option<u16> {
        let start = start_of(key)?;
        if self.starts[start / 8] & 1 << (start % 8) == 0 { None } else { self.match_patterns(key) }
    }

    #[inline(never)]
    fn match_patterns(&self, key: &[u8]) -> Option<u16> {
        let prefix = self.patterns.iter().find_map(|pattern| matched_prefix(pattern, key))?;
        if hashed_part(key).len() < key.len() {
            return None;
        }
        let slot = slot_of_part(without_final_separators(prefix));
        let (word, bit) = self.used_bit(slot);
        // Reading first keeps the cache line shared between the shards.
        if word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
        Some(slot)
    }

    fn used_slots(&self) -> SlotSet {
        let is_set = |(word, bit): (&AtomicU64, u64)| word.load(Ordering::Relaxed) & bit != 0;
        (0..SLOTS).filter(|slot| is_set(self.used_bit(*slot))).collect()
    }

    fn used_bit(&self, slot: u16) -> (&AtomicU64, u64) {
        (&self.used[usize::from(slot / 64)], 1 << (slot % 64))
    }
}

/// Returns the slot of a key's implicit tag on this node, if the key has one.
#[inline]
pub(crate) fn implicit_slot_of(key: &[u8]) -> Option<u16> {
    INSTALLED.get()?.slot_of(key)
}

/// Returns the slots that may hold keys with an implicit tag. The set is complete while the caller holds all locks.
pub(crate) fn implicit_slots() -> SlotSet {
    INSTALLED.get().map(ImplicitTags::used_slots).unwrap_or_default()
}

#[inline]
fn start_of(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|pair| u16::from_le_bytes(*pair).into())
}

/// Returns a pattern with its escapes decoded, or the reason why it is invalid.
fn parse(text: &str) -> Result<Vec<u8>, &'static str> {
    // Braces and glob syntax would not do what they suggest. Commas and equals signs are separators in INFO.
    if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"{}?[]\\,=".contains(&byte)) {
        return Err("must be printable ASCII without spaces or any of {}?[]\\,= (write other bytes as %XX)");
    }
    if !text.match_indices('*').all(|(at, _)| text[..at].ends_with(':') && text[at + 1..].starts_with(':')) {
        return Err("is a prefix, and may have * only between two colons, as in bull:*:");
    }
    let mut parts = text.split('%');
    let mut pattern = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let digits = part.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).filter(|byte| *byte != b'*');
        pattern.push(byte.ok_or("must have two hexadecimal digits other than 2A after each %")?);
        pattern.extend(part[2..].bytes());
    }
    if pattern.get(..2).is_none_or(|start| start.contains(&b'*')) {
        return Err("must begin with two characters other than *");
    }
    Ok(pattern)
}

fn without_final_separators(prefix: &[u8]) -> &[u8] {
    let last = prefix.iter().rposition(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii());
    last.map_or(prefix, |last| &prefix[..=last])
}

fn matched_prefix<'a>(pattern: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    for &wanted in pattern {
        length += match wanted {
            b'*' => key[length..].iter().position(|byte| *byte == b':')?,
            _ if key.get(length) == Some(&wanted) => 1,
            _ => return None,
        };
    }
    Some(&key[..length])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::{cluster_slot_of, slot_of};

    fn tags() -> ImplicitTags {
        ImplicitTags::new(["bull:*:", "rq:", "a:*:q:*:", "a:", "c%06"].map(String::from).to_vec())
    }

    #[test]
    fn the_first_matching_prefix_is_the_tag() {
        let (tags, mut used) = (tags(), SlotSet::default());
        for (key, tag) in [
            ("bull:mail:", "bull:mail"),
            ("bull:mail:1:lock", "bull:mail"),
            ("bull:é:1", "bull:é"),
            ("bull::1", "bull"),
            ("rq:job:{}", "rq"),
            ("a:x:q:y:z", "a:x:q:y"),
            ("a:x:y:q:z:", "a"),
            ("c\x06\x163", "c"),
        ] {
            let slot = cluster_slot_of(tag.as_bytes());
            assert_eq!(tags.slot_of(key.as_bytes()), Some(slot), "{key}");
            used.insert(slot);
            assert!(tags.used_slots() == used, "{key}");
        }
    }

    #[test]
    fn other_keys_and_keys_with_explicit_tags_have_none() {
        for key in ["", "r", "rq", "RQ:1", "xrq:1", "bull:", "bull:mail", "bulk:a:", "bull:{mail}:1", "rq:job:{1}"] {
            assert_eq!(tags().slot_of(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn a_process_without_a_node_has_no_patterns() {
        assert_eq!(slot_of(b"bull:mail:1"), cluster_slot_of(b"bull:mail:1"));
    }

    #[test]
    fn patterns_are_checked() {
        for valid in ["rq:", "a:*:*:", ":1:", "jobs-", "%c3%A9"] {
            assert!(parse(valid).is_ok(), "{valid}");
        }
        for invalid in ["", "a", "*:a:", ":*:", "a:*", "ab*:", "a:**:", "{a}:", "a?:", "a: b:", "a:,b:", "é:"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        for invalid in ["%06", "ab%", "ab%6", "ab%+6", "ab%zz", "a:%2a:"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        let many = vec!["ab".to_owned(); MAX_PATTERNS + 1];
        assert!(ImplicitTags::check(&many[1..]).is_ok() && ImplicitTags::check(&many).is_err());
    }
}
