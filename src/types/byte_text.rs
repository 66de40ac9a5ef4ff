//! Lossless encoding of arbitrary bytes as text, for names and values that are parsed as text but need not be UTF-8.
//!
//! Valid UTF-8 is unchanged. Any other byte becomes U+FFFD followed by two hexadecimal digits, which is readable in a
//! log. The text is decoded where it leaves the process: as a path, in a file, in a command or in a reply.

use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::OsStringExt;

const ESCAPE: char = char::REPLACEMENT_CHARACTER;

/// Encodes arbitrary bytes as valid UTF-8 text. [`decode`] restores the original bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        // A literal escape character is doubled.
        text.push_str(&chunk.valid().replace(ESCAPE, "\u{fffd}\u{fffd}"));
        for byte in chunk.invalid() {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{ESCAPE}{byte:02x}");
        }
    }
    text
}

/// Returns the bytes that [`encode`] turned into `text`.
pub(crate) fn decode(mut text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((before, after)) = text.split_once(ESCAPE) {
        bytes.extend_from_slice(before.as_bytes());
        match after.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                bytes.push(byte);
                text = &after[2..];
            }
            None => {
                bytes.extend_from_slice("\u{fffd}".as_bytes());
                text = after.strip_prefix(ESCAPE).unwrap_or(after);
            }
        }
    }
    bytes.extend_from_slice(text.as_bytes());
    bytes
}

/// Decodes a path or a file name.
pub(crate) fn decode_os(text: &str) -> OsString {
    OsString::from_vec(decode(text))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn utf8_stays_as_it_is() {
        assert_eq!(encode("café".as_bytes()), "café");
        assert_eq!(encode(b"caf\xe9"), "caf\u{fffd}e9");
    }

    proptest! {
        #[test]
        fn all_bytes_round_trip(
            pieces in prop::collection::vec(prop::sample::select(vec![&b"\xef\xbf\xbd"[..], b"\xe9", b"e", b"9", b"\xef"]), 0..12),
        ) {
            prop_assert_eq!(decode(&encode(&pieces.concat())), pieces.concat());
        }
    }
}
