//! Splits a configuration or ACL file into lines, handling the encodings and line endings that editors produce.
//!
//! Invariants
//! - A file in UTF-16, with byte order marks, or with CR or CRLF line endings gives the same lines as the plain file.
//! - No byte of a value changes. A character that only looks like a space or a quote is reported, not replaced, because
//!   Redis treats it as part of the value.
//!
//! Knows nothing about directives.

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
/// The number of hexadecimal digits in a password hash. In an ACL rule, `#` followed by that many digits is a hash, not
/// a comment.
const HASH_DIGITS: usize = 64;

/// Splits a file into lines, without their line ends. The error says why the file is not readable text.
pub(crate) fn lines(file: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let text = match file {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err("it is encoded in UTF-32; save it as UTF-8"),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => from_utf16(file, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => from_utf16(file, u16::from_be_bytes)?,
        _ => file.to_vec(),
    };
    let mut lines = Vec::new();
    let mut rest = &text[..];
    while !rest.is_empty() {
        // Concatenated files have a byte order mark at the start of each part.
        let (line, after) = first_line(rest.strip_prefix(UTF8_BOM).unwrap_or(rest));
        lines.push(line.to_vec());
        rest = after;
    }
    Ok(lines)
}

fn from_utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, &'static str> {
    let (units, odd_byte) = file.as_chunks();
    let text: Option<String> = char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect();
    let text = text.filter(|_| odd_byte.is_empty());
    text.map(String::into_bytes).ok_or("it begins as UTF-16 but is not valid UTF-16 throughout; save it as UTF-8")
}

/// Returns the first line and the text after its line end. A CR between quotes is part of a value, as in Redis.
fn first_line(text: &[u8]) -> (&[u8], &[u8]) {
    let is_comment = text.iter().find(|byte| !b" \t".contains(byte)) == Some(&b'#');
    let mut quotes = Quotes::default();
    let is_end = |&byte: &u8| {
        let is_quoted = !is_comment && quotes.advance_and_is_quoted(byte);
        byte == b'\n' || (byte == b'\r' && !is_quoted)
    };
    match text.split_at(text.iter().position(is_end).unwrap_or(text.len())) {
        (line, [b'\r', b'\n', after @ ..] | [_, after @ ..] | after @ []) => (line, after),
    }
}

/// Tracks which bytes of a line are between quotes.
#[derive(Default)]
struct Quotes {
    open: Option<u8>,
    is_escaped: bool,
}

impl Quotes {
    /// Takes the next byte of the line and returns whether it belongs to a quoted value.
    fn advance_and_is_quoted(&mut self, byte: u8) -> bool {
        let Some(quote) = self.open else {
            self.open = Some(byte).filter(|byte| b"\"'".contains(byte));
            return self.open.is_some();
        };
        if !self.is_escaped && byte == quote {
            self.open = None;
        }
        self.is_escaped = !self.is_escaped && byte == b'\\';
        true
    }
}

/// Returns the line with its quoted values masked.
fn mask_quoted_values(line: &[u8]) -> Vec<u8> {
    let mut quotes = Quotes::default();
    line.iter().map(|&byte| if quotes.advance_and_is_quoted(byte) { b'x' } else { byte }).collect()
}

/// Returns a hint if the line has a common typing or encoding mistake, such as a trailing comment or a typographic
/// quote. The hint is shown when the line is rejected.
pub(crate) fn likely_cause(line: &[u8]) -> Option<String> {
    let is_comment = |word: &[u8]| word.strip_prefix(b"#").is_some_and(|rest| rest.len() != HASH_DIGITS);
    if mask_quoted_values(line).split(u8::is_ascii_whitespace).any(is_comment) {
        return Some("A comment cannot follow a directive: move it to a line of its own.".to_owned());
    }
    misleading_character(line)
}

/// Describes the first character outside quotes that is invisible or that only looks like a space, a quote or a dash.
pub(crate) fn misleading_character(line: &[u8]) -> Option<String> {
    let line = mask_quoted_values(line);
    // A byte that is not UTF-8 is read as Latin-1, where the no-break space is a single byte.
    let mut characters = line
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().map(|&byte| char::from(byte))));
    characters.find_map(|character| {
        let (name, advice) = match character {
            '\0' => ("a NUL byte", "If a part of the file is UTF-16, save all of it as UTF-8"),
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "Replace it with a plain space"),
            '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a typographic space", "Replace it with a plain space"),
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "Replace it with a plain quote"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "Replace it with a plain hyphen"),
            '\u{1a}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}' | '\u{2029}' | '\u{2060}' | '\u{feff}' => {
                ("an invisible character", "Delete it")
            }
            _ => return None,
        };
        Some(format!("The line contains {name} (U+{:04X}). {advice}.", u32::from(character)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "# it's a cache\n\nrequirepass \"é \\\" x\"\nport 1\n";

    #[test]
    fn all_encodings_and_line_endings_give_the_same_lines() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        let expected: Vec<&[u8]> = PLAIN.lines().map(str::as_bytes).collect();
        for end in ["\n", "\r\n", "\r"] {
            for mark in ["", "\u{feff}"] {
                let text = format!("{mark}{}", PLAIN.replace('\n', end));
                let forms = [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.clone().into_bytes()];
                forms.iter().for_each(|form| assert_eq!(lines(form).unwrap(), expected, "{form:?}"));
            }
        }
    }

    #[test]
    fn a_quoted_carriage_return_is_part_of_the_value() {
        assert_eq!(lines(b"requirepass \"a\rb\"\rport 1").unwrap(), [&b"requirepass \"a\rb\""[..], b"port 1"]);
    }

    #[test]
    fn errors_name_the_unsupported_encoding() {
        assert!(lines(b"\xff\xfe\0\0p\0\0\0").unwrap_err().contains("UTF-32"));
        assert!(lines(b"\xff\xfep\0\n\0hz 5\n").unwrap_err().contains("UTF-16"));
    }

    #[test]
    fn quoted_values_and_password_hashes_produce_no_hint() {
        assert_eq!(likely_cause("requirepass \"a\u{a0} # b\" à".as_bytes()), None);
        assert_eq!(likely_cause(format!("user a #{}", "0".repeat(HASH_DIGITS)).as_bytes()), None);
        assert!(likely_cause(b"maxmemory\xa01gb").unwrap().contains("no-break space"));
    }
}
