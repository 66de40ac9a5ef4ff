//! Recognises files that an editor, git or a transfer has converted. Their data is intact, so truncation would be
//! wrong.

/// The advice printed for a file that an editor, git or a file transfer has altered.
pub(crate) const CONVERSION_ADVICE: &str =
    "Undo that change or restore the original file; editors and git must treat it as binary.";

const SIGNATURES: [(&[u8], &str); 7] = [
    (b"\xef\xbb\xbf", "it has a byte order mark"),
    (b"\xff\xfe", "it was converted to UTF-16"),
    (b"\xfe\xff", "it was converted to UTF-16"),
    (b"\x1f\x8b\x08", "it is compressed with gzip"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd"),
    (b"version https://git-lfs", "it is a Git LFS pointer, not the data"),
    (b"<<<<<<< ", "it has the markers of a merge conflict"),
];

/// Describes the file conversion (such as UTF-16, gzip or changed line ends) that `bytes` show signs of, if any.
/// `bytes` must start where the file or one of its commands should start.
pub(crate) fn detect_conversion(bytes: &[u8]) -> Option<&'static str> {
    if let Some((_, name)) = SIGNATURES.iter().find(|(signature, _)| bytes.starts_with(signature)) {
        return Some(name);
    }
    let line_bytes = match bytes {
        [b'*' | b'#', 0, 1..=255, 0, ..] | [0, b'*' | b'#', 0, 1..=255, ..] => {
            return Some("it was converted to UTF-16");
        }
        [b'*', rest @ ..] => rest.iter().take_while(|byte| byte.is_ascii_digit()).count(),
        [b'#', rest @ ..] => rest.iter().take_while(|byte| byte.is_ascii_graphic()).count(),
        _ => return None,
    };
    match &bytes[1 + line_bytes..] {
        [b'\n', b'$' | b'*' | b'#', ..] => Some("its line ends were converted from CRLF to LF"),
        [b'\r', b'$' | b'*' | b'#', ..] => Some("its line ends were converted from CRLF to CR"),
        [b'\r', b'\r', b'\n', ..] => Some("its line ends were converted from CRLF to CRCRLF"),
        _ => None,
    }
}
