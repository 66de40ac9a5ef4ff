//! A stateless scan for the common case: a complete command in the form in which servers write it.
//!
//! The scan accepts a subset of the parser's input, and finds the same arguments. It leaves everything else, including
//! all errors, to the parser.

use crate::resp::Span;
use crate::types::numbers::parse_u64;

pub(crate) const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub(crate) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";

/// The size of the longest length line that is scanned: a marker, five digits and CRLF.
const MAX_LINE_BYTES: usize = 8;

/// Appends the arguments of the command at `text[at]` to `spans`, and returns the position after it. If it returns
/// `None`, it may have appended some of them.
#[inline(always)]
pub(crate) fn command(text: &[u8], at: usize, spans: &mut Vec<Span>) -> Option<usize> {
    let (count, mut at) = length_line(text, at, b'*')?;
    for _ in 0..count {
        let (length, start) = length_line(text, at, b'$')?;
        spans.push(Span::inline(start, length));
        at = start + length + 2;
    }
    (count > 0 && at <= text.len()).then_some(at)
}

/// Returns the database of the SELECT at `text[at]`, and the position after it.
pub(crate) fn select(text: &[u8], at: usize) -> Option<(u16, usize)> {
    let (length, start) = length_line(text, at + SELECT.len(), b'$').filter(|_| text[at..].starts_with(SELECT))?;
    let digits = text.get(start..start + length + 2)?.strip_suffix(b"\r\n")?;
    Some((parse_u64(digits)?.try_into().ok()?, start + length + 2))
}

/// Returns the number in a length line, and the position after the line.
#[inline(always)]
fn length_line(text: &[u8], at: usize, marker: u8) -> Option<(usize, usize)> {
    let line: &[u8; MAX_LINE_BYTES] = text.get(at..at + MAX_LINE_BYTES)?.first_chunk()?;
    let digit = |index: usize| Some(usize::from(line[index]).wrapping_sub(b'0'.into())).filter(|digit| *digit < 10);
    let mut number = digit(1).filter(|_| line[0] == marker)?;
    let mut index = 2;
    while index < MAX_LINE_BYTES - 1 {
        if line[index] == b'\r' {
            return Some((number, at + index + 2));
        }
        number = 10 * number + digit(index).filter(|_| number > 0)?;
        index += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::resp::parser::{Limits, Parsed, Parser};
    use crate::resp::write_command;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn the_scan_agrees_with_the_parser(
            lengths in vec(select(&[0, 1, 3, 9, 10, 12, 100][..]), 1..12),
            damage in vec((any::<Index>(), select(&b"*$-019:/\r\n"[..])), 0..3),
            cut in any::<Index>(),
        ) {
            let mut text = Vec::new();
            write_command(&mut text, lengths.len(), lengths.iter().map(|length| &[b'1'; 100][..*length]));
            let length = text.len();
            text.extend_from_slice(EXEC);
            prop_assert_eq!(command(&text, 0, &mut Vec::new()), Some(length));
            damage.iter().for_each(|(at, byte)| text[at.index(length)] = *byte);
            for text in [&text[..], &text[..cut.index(length)]] {
                let (mut spans, mut parser) = (Vec::new(), Parser::default());
                if let Some(consumed) = command(text, 0, &mut spans) {
                    prop_assert_eq!(parser.parse(text, &Limits::default()), Ok(Parsed::Command { consumed }));
                    prop_assert_eq!(parser.args(text).parts().1, &spans[..]);
                }
            }
        }
    }
}
