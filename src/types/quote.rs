//! Quoting: splits inline commands and configuration lines into words, and quotes bytes for display.
//!
//! Words are separated by whitespace. `"..."` supports the escapes `\n \r \t \b \a \xHH` and takes any other escaped
//! byte literally. `'...'` supports only `\'`. A closing quote ends its word, so whitespace or the end of the line must
//! follow it.
//!
//! The rules are those of Redis's inline protocol and `redis.conf`, except for NUL. Redis ends a line at a NUL byte,
//! whereas here it is an ordinary byte, so that no request is executed in part.

use std::fmt::{self, Write};
use std::ops::Range;

/// Error: a quote is not closed, or a closing quote is not followed by whitespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnbalancedQuotes;

/// Splits `line` into words. Returns `None` if its quotes are unbalanced.
pub(crate) fn split_quoted(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut bytes = Vec::with_capacity(line.len());
    let mut ranges = Vec::new();
    split_quoted_into(line, &mut bytes, |range| ranges.push(range)).ok()?;
    Some(ranges.into_iter().map(|range| bytes[range].to_vec()).collect())
}

/// Appends the words of `line` to `out`, and calls `each` with each word's range in `out`.
///
/// `out` grows by at most `line.len()` bytes. After an error it holds the preceding words and part of the invalid one.
pub(crate) fn split_quoted_into(
    line: &[u8],
    out: &mut Vec<u8>,
    mut each: impl FnMut(Range<usize>),
) -> Result<(), UnbalancedQuotes> {
    let mut rest = line;
    loop {
        rest = skip_blanks(rest);
        if rest.is_empty() {
            return Ok(());
        }
        let start = out.len();
        rest = read_word(rest, out)?;
        each(start..out.len());
    }
}

/// Reads one word into `out` and returns the rest of the line.
fn read_word<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], UnbalancedQuotes> {
    while let Some((&byte, tail)) = rest.split_first() {
        match byte {
            b'"' => return read_double_quoted(tail, out),
            b'\'' => return read_single_quoted(tail, out),
            b' ' | b'\n' | b'\r' | b'\t' => return Ok(tail),
            other => out.push(other),
        }
        rest = tail;
    }
    Ok(rest)
}

fn read_double_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], UnbalancedQuotes> {
    loop {
        rest = match rest {
            [b'\\', b'x', high, low, tail @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                out.push(hex_value(*high) << 4 | hex_value(*low));
                tail
            }
            [b'\\', escaped, tail @ ..] => {
                out.push(unescape(*escaped));
                tail
            }
            [b'"', tail @ ..] => return check_after_closing_quote(tail),
            [byte, tail @ ..] => {
                out.push(*byte);
                tail
            }
            [] => return Err(UnbalancedQuotes),
        };
    }
}

fn read_single_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], UnbalancedQuotes> {
    loop {
        rest = match rest {
            [b'\\', b'\'', tail @ ..] => {
                out.push(b'\'');
                tail
            }
            [b'\'', tail @ ..] => return check_after_closing_quote(tail),
            [byte, tail @ ..] => {
                out.push(*byte);
                tail
            }
            [] => return Err(UnbalancedQuotes),
        };
    }
}

fn check_after_closing_quote(rest: &[u8]) -> Result<&[u8], UnbalancedQuotes> {
    match rest.first() {
        Some(&byte) if !is_blank(byte) => Err(UnbalancedQuotes),
        _ => Ok(rest),
    }
}

fn skip_blanks(line: &[u8]) -> &[u8] {
    let blanks = line.iter().take_while(|&&byte| is_blank(byte)).count();
    &line[blanks..]
}

/// Returns whether `byte` is whitespace according to C's `isspace`. Vertical tab and form feed count as whitespace,
/// although they do not end an unquoted word.
pub(crate) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | 0x0b | 0x0c | b'\r')
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn hex_value(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

/// Displays bytes in double quotes, escaping everything except printable ASCII. [`split_quoted`] parses the result.
pub(crate) struct Quoted<'a>(pub &'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for &byte in self.0 {
            match byte {
                b'\\' | b'"' => write!(f, "\\{}", char::from(byte))?,
                b'\n' => f.write_str("\\n")?,
                b'\r' => f.write_str("\\r")?,
                b'\t' => f.write_str("\\t")?,
                0x07 => f.write_str("\\a")?,
                0x08 => f.write_str("\\b")?,
                b' '..=b'~' => f.write_char(char::from(byte))?,
                other => write!(f, "\\x{other:02x}")?,
            }
        }
        f.write_char('"')
    }
}

/// Formats bytes as a [`Quoted`] string.
pub(crate) fn quote(bytes: &[u8]) -> String {
    Quoted(bytes).to_string()
}

/// Quotes `word` unless it consists only of printable ASCII without spaces or quotes. [`split_quoted`] can parse the
/// result.
pub(crate) fn quote_if_needed(word: &[u8]) -> String {
    let is_plain = !word.is_empty() && word.iter().all(|byte| byte.is_ascii_graphic() && !b"\"'".contains(byte));
    if is_plain { String::from_utf8_lossy(word).into_owned() } else { quote(word) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words(line: &str) -> Option<Vec<String>> {
        let words = split_quoted(line.as_bytes())?;
        Some(words.into_iter().map(|word| word.iter().map(|&byte| char::from(byte)).collect()).collect())
    }

    #[test]
    fn words_split_as_in_redis_conf() {
        let cases: &[(&str, &[&str])] = &[
            ("", &[]),
            (" \t ", &[]),
            ("get key", &["get", "key"]),
            ("  a\tb\r\nc  ", &["a", "b", "c"]),
            (r#"set k "a b\n\r\t\a\b\"\\\q\x41\x4g""#, &["set", "k", "a b\n\r\t\x07\x08\"\\qAx4g"]),
            (r#"'a "b" \n \'c' d"#, &[r#"a "b" \n 'c"#, "d"]),
            (r#"foo"bar" "" ''"#, &["foobar", "", ""]),
            ("a\x0bb \x0b\x0cc", &["a\x0bb", "c"]),
            ("\"a\"\x0bb", &["a", "b"]),
            (r"a\nb \", &[r"a\nb", r"\"]),
        ];
        for (line, expected) in cases {
            assert_eq!(words(line).unwrap(), *expected, "{line:?}");
        }
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        for line in [r#"""#, r#"a "b"#, "'", "'a", r#""a"b"#, "'a'b", r#""a\""#, r"'a\'", r#""\"#, r#""a"'b'"#] {
            assert_eq!(words(line), None, "{line:?}");
        }
    }

    #[test]
    fn quote_shows_bytes_as_redis_does() {
        assert_eq!(quote(b"a\"b\\\n\r\t\x07\x08\x00\x7f\xff ~"), r#""a\"b\\\n\r\t\a\b\x00\x7f\xff ~""#);
    }

    proptest! {
        #[test]
        fn quoted_words_round_trip(list in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..8)) {
            let line = list.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
            prop_assert_eq!(split_quoted(line.as_bytes()), Some(list));
        }

        #[test]
        fn splitting_an_arbitrary_line_does_not_panic(line in prop::collection::vec(prop::sample::select(b" \t\n\"'\\xa0\0\xff".to_vec()), 0..40)) {
            if let Some(list) = split_quoted(&line) {
                prop_assert!(list.iter().map(Vec::len).sum::<usize>() <= line.len());
            }
        }
    }
}
