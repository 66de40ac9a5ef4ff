//! Glob matching for KEYS, SCAN MATCH, PSUBSCRIBE and CONFIG GET: `*`, `?`, `[a-z]`, `[^x]`, and `\` to escape.
//!
//! A match takes O(pattern length * text length) steps, because it backtracks only to the last `*`. Backtracking to an
//! earlier `*` could only retry the rest of the pattern on text where it has already failed.
//!
//! Redis's corner cases are kept: an unclosed `[` ends with the pattern, `[a-]` is a range up to `]`, and an empty text
//! matches only the empty pattern, not `*`.

/// Whether matching is sensitive to ASCII case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Case {
    Sensitive,
    Insensitive,
}

/// Returns whether all of `text` matches `pattern`.
pub(crate) fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    let (mut at, mut seen) = (0, 0);
    // Where to resume after a mismatch: the pattern offset after the last `*`, and the text offset up to which that `*`
    // has matched.
    let mut star = None;
    while seen < text.len() {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            star = Some((at, seen));
            continue;
        }
        if let Some(next) = match_one(&pattern[at..], text[seen], case) {
            at += next;
            seen += 1;
            continue;
        }
        let Some((after_star, left)) = star else { return false };
        at = after_star;
        seen = left + 1;
        star = Some((after_star, seen));
    }
    pattern[at..].iter().all(|&byte| byte == b'*')
}

/// Returns the bytes with which every case-sensitive match of `pattern` begins.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    &pattern[..pattern.iter().position(|byte| br"*?[\".contains(byte)).unwrap_or(pattern.len())]
}

/// Matches `byte` against the pattern's first element, which must not be `*`. Returns the element's length on a match.
fn match_one(pattern: &[u8], byte: u8, case: Case) -> Option<usize> {
    let (literal, len) = match pattern {
        [] => return None,
        [b'?', ..] => return Some(1),
        [b'[', class @ ..] => {
            let (matched, len) = match_class(class, byte, case);
            return matched.then_some(1 + len);
        }
        [b'\\', escaped, ..] => (*escaped, 2),
        [literal, ..] => (*literal, 1),
    };
    bytes_equal(literal, byte, case).then_some(len)
}

/// Matches `byte` against a character class. `class` starts after the `[`. Also returns the class's length, including
/// the `]`.
fn match_class(class: &[u8], byte: u8, case: Case) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match &class[at..] {
            [] => break,
            // Redis compares an escaped byte case-sensitively even in case-insensitive mode.
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [first, b'-', last, ..] => {
                found |= in_range(*first, *last, byte, case);
                at += 3;
            }
            [literal, ..] => {
                found |= bytes_equal(*literal, byte, case);
                at += 1;
            }
        }
    }
    (found != negated, at)
}

fn bytes_equal(a: u8, b: u8, case: Case) -> bool {
    match case {
        Case::Sensitive => a == b,
        Case::Insensitive => a.eq_ignore_ascii_case(&b),
    }
}

/// Returns whether `byte` is in a range whose ends may be in either order. Bytes from 0x80 sort before ASCII, as with
/// C's signed `char`.
fn in_range(first: u8, last: u8, byte: u8, case: Case) -> bool {
    let (low, high) = if first as i8 > last as i8 { (last, first) } else { (first, last) };
    match case {
        Case::Sensitive => (low as i8..=high as i8).contains(&(byte as i8)),
        Case::Insensitive => {
            (low.to_ascii_lowercase()..=high.to_ascii_lowercase()).contains(&byte.to_ascii_lowercase())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches_case_sensitively(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive)
    }

    #[test]
    fn wildcards_classes_and_escapes_match() {
        for (pattern, text, expected) in [
            ("hello", "hello", true),
            ("hello", "hell", false),
            ("hell", "hello", false),
            ("h?llo", "hallo", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "hllo", true),
            ("*", "x", true),
            ("*", "", false),
            ("", "", true),
            ("", "x", false),
            ("a*", "a", true),
            ("a**", "a", true),
            ("*a*b*", "xxaxxbxx", true),
            ("*a", "aba", true),
            ("*ab", "aab", true),
            ("*ab*cd", "ababcxcd", true),
            ("h[ae]llo", "hello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hbllo", true),
            ("h[a-b]llo", "hcllo", false),
            ("[]", "a", false),
            ("[^]", "a", true),
            ("[a-]", "]", true),
            ("[a-]", "b", false),
            ("[a-]", "_", true),
            ("[abc", "c", true),
            ("[", "a", false),
            ("[^", "a", true),
            ("[\\]]", "]", true),
            ("[\\", "\\", true),
            ("[a\\-z]", "-", true),
            ("[a\\-z]", "c", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("\\\\", "\\", true),
            ("\\?a", "?a", true),
            ("user:*:[0-9]?", "user:x:y:42", true),
        ] {
            assert_eq!(matches_case_sensitively(pattern, text), expected, "{pattern:?} on {text:?}");
        }
    }

    #[test]
    fn case_can_be_ignored() {
        for (pattern, text, expected) in [
            ("MaxMemory*", "maxmemory-policy", true),
            ("[A-C]x", "bX", true),
            ("[a-c]x", "Bx", true),
            ("[abc]", "B", true),
            ("[\\b]", "B", false),
            ("\\B", "b", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), Case::Insensitive), expected, "{pattern:?}");
        }
        assert!(!matches_case_sensitively("MAX*", "maxmemory"));
    }

    #[test]
    fn bytes_beyond_ascii_sort_as_signed() {
        assert!(matches(b"[\x80-\xff]", b"\xc3", Case::Sensitive));
        assert!(matches(b"[\xff-a]", b"A", Case::Sensitive));
        assert!(!matches(b"[a-\xff]", b"\x80", Case::Sensitive));
    }

    #[test]
    fn patterns_with_many_stars_match_quickly() {
        let pattern = "a*".repeat(5000) + "b";
        let text = "a".repeat(20_000);
        assert!(!matches_case_sensitively(&pattern, &text));
    }

    /// A naive reference implementation.
    fn reference(pattern: &[u8], text: &[u8], case: Case) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| reference(rest, &text[skip..], case)),
            (_, []) => false,
            (_, [first, rest @ ..]) => {
                match_one(pattern, *first, case).is_some_and(|len| reference(&pattern[len..], rest, case))
            }
        }
    }

    fn bytes_of(alphabet: &'static [u8], max: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(alphabet.to_vec()), 0..max)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn agrees_with_a_naive_matcher(pattern in bytes_of(b"ab**?[]^-\\A", 10), text in bytes_of(b"abAB]-\\*", 8)) {
            for case in [Case::Sensitive, Case::Insensitive] {
                let expected = if text.is_empty() { pattern.is_empty() } else { reference(&pattern, &text, case) };
                prop_assert_eq!(matches(&pattern, &text, case), expected);
            }
        }

        #[test]
        fn arbitrary_input_does_not_panic(pattern: Vec<u8>, text: Vec<u8>) {
            matches(&pattern, &text, Case::Insensitive);
        }
    }
}
