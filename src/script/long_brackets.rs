//! Rewrites Lua long strings and comments that contain `[[`.
//!
//! Redis accepts `[[a[[b]]`. Stock Lua 5.1 rejects it, because Lua 5.0 nested such brackets. It accepts the same text
//! between brackets of a higher level, `[=[a[[b]=]`, so a source that is rejected for this reason is rewritten and
//! compiled again.

use crate::base::sys;

/// The end of the syntax error that Lua reports for a long string or comment that contains `[[`.
pub(super) const NESTING_ERROR: &[u8] = b"nesting of [[...]] is deprecated near '['";

/// Rewrites each long string or comment that contains `[[` to use brackets with equals signs, such as `[=[...]=]`. Line
/// numbers stay the same.
pub(super) fn rewrite_nested_brackets(mut source: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(source.len());
    while !source.is_empty() {
        let after_dashes = source.strip_prefix(b"--");
        let len = match (opening_level(after_dashes.unwrap_or(source)), source[0]) {
            (Some(level), _) => {
                output.extend_from_slice(if after_dashes.is_some() { b"--" } else { b"" });
                source = copy_long_string(after_dashes.unwrap_or(source), level, &mut output);
                continue;
            }
            (None, _) if after_dashes.is_some() => source.iter().take_while(|byte| !b"\r\n".contains(byte)).count(),
            (None, b'"' | b'\'') => quoted_len(source),
            (None, _) => 1,
        };
        output.extend_from_slice(&source[..len]);
        source = &source[len..];
    }
    output
}

/// Returns the number of equals signs in the opening long bracket at the start of `text`.
fn opening_level(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let level = rest.iter().take_while(|byte| **byte == b'=').count();
    (rest.get(level) == Some(&b'[')).then_some(level)
}

/// Copies the long string at the start of `text`, and returns the text after it.
fn copy_long_string<'a>(text: &'a [u8], level: usize, output: &mut Vec<u8>) -> &'a [u8] {
    let bracket = |side: u8, level: usize| [&[side][..], &vec![b'='; level], &[side]].concat();
    let (inside, closing) = (&text[level + 2..], bracket(b']', level));
    let end = sys::memmem(inside, &closing);
    let content = &inside[..end.unwrap_or(inside.len())];
    let new_level = if level == 0 && sys::memmem(content, b"[[").is_some() {
        1 + content.split(|byte| *byte != b'=').map(<[u8]>::len).max().unwrap_or(0)
    } else {
        level
    };
    output.extend(bracket(b'[', new_level));
    output.extend_from_slice(content);
    let Some(end) = end else { return &[] };
    output.extend(bracket(b']', new_level));
    &inside[end + closing.len()..]
}

/// Returns the length of the quoted string at the start of `text`, including its quotes.
fn quoted_len(text: &[u8]) -> usize {
    let mut at = 1;
    while at < text.len() && text[at] != text[0] {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}
