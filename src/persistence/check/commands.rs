//! Scans the commands and annotations of an append-only file for damage.

use std::ops::Range;

use super::conversion::detect_conversion;
use super::rdb::quote_excerpt;
use super::source::{Flaw, Source};
use crate::persistence::annotations::{Annotation, MAX_LINE_BYTES};
use crate::persistence::checksums;
use crate::types::numbers::parse_i64;

/// The maximum length of a `*` or `$` header line.
const MAX_NUMBER_LINE_BYTES: usize = 32;

/// The maximum number of offsets that are tried as the start of a file's last command. There can be several candidates,
/// because the arguments may contain text that looks like the start of a command.
const MAX_COMMAND_STARTS: usize = 16;

/// If a crash or a full disk interrupts a write, the file's length is a multiple of this number of bytes.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The result of scanning an append-only file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    /// The offset after the last complete command that is not part of an unfinished transaction.
    pub valid_bytes: usize,
    /// The line number at that offset. An argument counts as one line, whatever it contains.
    pub line: u64,
    pub end: End,
    /// Whether the only damage is that the file ends too early, as after a crash.
    pub is_torn: bool,
    /// A description of the text conversion or compression (such as changed line ends) that explains the damage, if
    /// any.
    pub conversion: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The file ends cleanly.
    Whole,
    /// The remaining commands are later than the requested timestamp.
    Later,
    Damaged(Flaw),
}

struct Scanner<'s, 'a> {
    source: &'s mut Source<'a>,
    at: usize,
    line: u64,
    /// The offset of the MULTI of the open transaction.
    transaction: Option<usize>,
    is_torn: bool,
    is_in_argument: bool,
    on_annotation: &'s mut dyn FnMut(Range<usize>),
}

/// Scans the commands starting at offset `from`, up to the Unix time `until_s`.
pub(crate) fn scan(source: &mut Source<'_>, from: usize, until_s: Option<u64>) -> Scan {
    scan_annotations(source, from, until_s, &mut |_| ())
}

/// Runs [`scan`], and calls `on_annotation` with the place of each annotation line.
pub(crate) fn scan_annotations(
    source: &mut Source<'_>,
    from: usize,
    until_s: Option<u64>,
    on_annotation: &mut dyn FnMut(Range<usize>),
) -> Scan {
    let mut scanner =
        Scanner { source, at: from, line: 1, transaction: None, is_torn: false, is_in_argument: false, on_annotation };
    loop {
        let (whole_bytes, line) = (scanner.at, scanner.line);
        let mut next = scanner.step(until_s);
        while next == Ok(None) && scanner.transaction.is_some() {
            next = scanner.step(until_s);
        }
        let end = match next {
            Ok(None) => continue,
            Ok(Some(end)) => end,
            Err(flaw) => End::Damaged(flaw),
        };
        let conversion = match &end {
            // Do not look for a file conversion inside an argument, which can hold any bytes, such as a gzip-compressed
            // value.
            End::Damaged(flaw) if !scanner.is_in_argument => detect_conversion(scanner.source.rest(flaw.at as usize)),
            End::Damaged(_) | End::Whole | End::Later => None,
        };
        return Scan { valid_bytes: whole_bytes, line, end, is_torn: scanner.is_torn, conversion };
    }
}

impl<'a> Scanner<'_, 'a> {
    /// Consumes one command or annotation, or returns why the scan ends.
    fn step(&mut self, until_s: Option<u64>) -> Result<Option<End>, Flaw> {
        if !self.source.reach(self.at + 1)? {
            self.is_torn = self.transaction.is_some();
            return match self.transaction {
                Some(begin) => self.flaw(format!("the file ends before the EXEC of the MULTI at byte {begin}")),
                None => Ok(Some(End::Whole)),
            };
        }
        match self.source.rest(self.at)[0] {
            b'*' => self.command()?,
            b'#' => {
                let line = self.take_line(MAX_LINE_BYTES)?;
                (self.on_annotation)(self.at - line.len()..self.at);
                let time = Annotation::parse(line);
                if let (Some(until_s), Some(Annotation::Time { unix_s })) = (until_s, time)
                    && unix_s > until_s
                {
                    return Ok(Some(End::Later));
                }
            }
            _ => return self.flaw(format!("a command begins with '*', not with {}", self.next_bytes())),
        }
        Ok(None)
    }

    fn command(&mut self) -> Result<(), Flaw> {
        let begin = self.at;
        let count = self.number(b'*', 1)?;
        for index in 0..count {
            let len = self.number(b'$', 0)?;
            let argument = self.argument(len).inspect_err(|_| self.is_in_argument = true)?;
            if index > 0 {
                continue;
            }
            if argument.eq_ignore_ascii_case(b"MULTI") && self.transaction.replace(begin).is_some() {
                return Err(Flaw { at: begin as u64, what: "Unexpected MULTI: there is one already".to_owned() });
            }
            if argument.eq_ignore_ascii_case(b"EXEC") && self.transaction.take().is_none() {
                return Err(Flaw { at: begin as u64, what: "Unexpected EXEC: there was no MULTI".to_owned() });
            }
        }
        Ok(())
    }

    /// Consumes a line made of `prefix` and a number.
    fn number(&mut self, prefix: u8, min: i64) -> Result<u64, Flaw> {
        let begin = self.at;
        let line = self.take_line(MAX_NUMBER_LINE_BYTES)?;
        let digits = line.strip_prefix(&[prefix]).and_then(|rest| rest.strip_suffix(b"\r\n"));
        match digits.and_then(parse_i64).filter(|&number| number >= min) {
            Some(number) => Ok(number as u64),
            None => {
                let what = format!("expected '{}' and a number, read {}", char::from(prefix), quote_excerpt(line));
                Err(Flaw { at: begin as u64, what })
            }
        }
    }

    /// Consumes an argument and its line end.
    fn argument(&mut self, len: u64) -> Result<&'a [u8], Flaw> {
        let left = self.source.len() - self.at;
        let Some(len) = usize::try_from(len).ok().filter(|len| len.checked_add(2).is_some_and(|len| len <= left))
        else {
            self.source.reach(self.source.len())?;
            let rest = self.source.rest(self.at);
            let what = format!("an argument of {len} bytes was announced, and the file ends after {left}");
            if !self.source.len().is_multiple_of(SECTOR_BYTES) && ends_with_command(rest) {
                return self.flaw(format!("{what}, with whole commands: the length is probably wrong"));
            }
            self.is_torn = left as u64 <= len || rest.ends_with(b"\r");
            return self.flaw(what);
        };
        self.source.reach(self.at + len + 2)?;
        let (argument, after) = self.source.rest(self.at).split_at(len);
        if !after.starts_with(b"\r\n") {
            self.at += len;
            let hint = "was a value edited, or were line ends converted?";
            return self.flaw(format!("expected the end of an argument, read {} ({hint})", self.next_bytes()));
        }
        self.at += len + 2;
        self.line += 1;
        Ok(argument)
    }

    /// Consumes a line and its line end, which must come within `max` bytes.
    fn take_line(&mut self, max: usize) -> Result<&'a [u8], Flaw> {
        loop {
            let rest = self.source.rest(self.at);
            let rest = &rest[..rest.len().min(max)];
            if let Some(end) = rest.iter().position(|&byte| byte == b'\n') {
                self.at += end + 1;
                self.line += 1;
                return Ok(&rest[..=end]);
            }
            if rest.len() == max {
                return self.flaw(format!("no line ends within {max} bytes: {}", self.next_bytes()));
            }
            if !self.source.more(1)? {
                self.is_torn = match rest.strip_suffix(b"\r").unwrap_or(rest) {
                    [b'#', text @ ..] => !text.contains(&b'\r'),
                    [b'*' | b'$', digits @ ..] => digits.iter().all(u8::is_ascii_digit),
                    other => other.is_empty(),
                };
                return self.flaw(format!("the file ends in the middle of a line: {}", self.next_bytes()));
            }
        }
    }

    fn next_bytes(&self) -> String {
        quote_excerpt(self.source.rest(self.at))
    }

    fn flaw<T>(&self, what: String) -> Result<T, Flaw> {
        Err(Flaw { at: self.at as u64, what })
    }
}

/// Returns whether `bytes` end with a complete command that starts on a new line, optionally followed by annotations. A
/// truncated value passes this test only if the value itself contains commands.
fn ends_with_command(mut bytes: &[u8]) -> bool {
    let last_line = |bytes: &[u8]| bytes.windows(2).rposition(|pair| pair == b"\r\n").map_or(0, |end| end + 2);
    while let Some(lines) = bytes.strip_suffix(b"\r\n")
        && let line = &lines[last_line(lines)..]
        && (Annotation::parse(line).is_some() || checksums::is_proof(line))
    {
        bytes = &lines[..last_line(lines)];
    }
    let is_command = |command: &[u8]| {
        let mut rest = command;
        let mut is_whole = || {
            for _ in 0..take_number(&mut rest, b'*')? {
                let len = take_number(&mut rest, b'$')?;
                rest = rest.get(len..)?.strip_prefix(b"\r\n")?;
            }
            Some(rest.is_empty())
        };
        is_whole() == Some(true)
    };
    let starts = bytes.windows(3).enumerate().rev().filter(|(_, start)| *start == b"\r\n*");
    bytes.ends_with(b"\r\n") && starts.take(MAX_COMMAND_STARTS).any(|(at, _)| is_command(&bytes[at + 2..]))
}

/// Removes a line of `prefix` and a number from the front of `bytes`.
fn take_number(bytes: &mut &[u8], prefix: u8) -> Option<usize> {
    let rest = bytes.strip_prefix(&[prefix])?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    *bytes = rest.strip_prefix(b"\r\n")?;
    usize::try_from(parse_i64(digits)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SET: &str = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n\r\n\r\n";

    fn scan_text(text: &str, until_s: Option<u64>) -> Scan {
        scan(&mut Source::of_bytes(text.as_bytes(), 3), 0, until_s)
    }

    #[test]
    fn commands_and_annotations_are_scanned() {
        let text = format!("#TS:5\r\n{SET}*1\r\n$5\r\nmulti\r\n{SET}#x\r\n*1\r\n$4\r\nEXEC\r\n");
        let whole = |whole_bytes, line| Scan {
            valid_bytes: whole_bytes,
            line,
            end: End::Whole,
            is_torn: false,
            conversion: None,
        };
        assert_eq!(scan_text(&text, None), whole(text.len(), 23));
        assert_eq!(scan_text("", None), whole(0, 1));
    }

    #[test]
    fn a_timestamp_stops_the_scan_before_later_commands() {
        let text = format!("#TS:5\r\n{SET}#TS:6\r\n*1\r\n$5\r\nMULTI\r\n#TS:7\r\n{SET}*1\r\n$4\r\nEXEC\r\n");
        let whole_bytes = |until_s| scan_text(&text, Some(until_s)).valid_bytes;
        assert_eq!((whole_bytes(4), whole_bytes(5), whole_bytes(7)), (0, 7 + SET.len(), text.len()));
        assert_eq!(whole_bytes(6), 14 + SET.len(), "not within a transaction");
    }

    #[test]
    fn damage_is_reported_with_its_offset() {
        for (after, at, what) in [
            ("x", 0, "not with \"x\""),
            ("*1\n", 0, "expected '*' and a number, read \"*1\\n\""),
            ("*0\r\n", 0, "expected '*'"),
            ("*1\r\n:3\r\n", 4, "expected '$' and a number, read \":3"),
            ("*1\r\n$-1\r\n", 4, "expected '$'"),
            ("*1\r\n$9223372036854775807\r\n", 26, "announced, and the file ends after 0"),
            ("*1\r\n$3\r\nabcd\r\n", 11, "expected the end of an argument, read \"d"),
            ("*1\r\n$3", 4, "in the middle of a line"),
            ("#TS:1", 0, "in the middle of a line"),
            ("*1\r\n$4\r\nEXEC\r\n", 0, "Unexpected EXEC"),
            ("*1\r\n$5\r\nMULTI\r\n", 15, "EXEC of the MULTI at byte 28"),
            ("*1\r\n$5\r\nMULTI\r\n*1\r\n$5\r\nMULTI\r\n", 15, "Unexpected MULTI"),
            ("*111111111111111111111111111111111111", 0, "no line ends within"),
        ] {
            let scan = scan_text(&format!("{SET}{after}"), None);
            let End::Damaged(flaw) = &scan.end else { panic!("{after:?} is not found") };
            assert!(flaw.what.contains(what), "{after:?}: {flaw:?}");
            assert_eq!((scan.valid_bytes, flaw.at), (SET.len(), (SET.len() + at) as u64), "{after:?}: {flaw:?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_scanned_or_refused(text in "(\\*[0-3]\r\n|\\$[0-5]\r\n|MULTI\r\n|EXEC\r\n|#TS:[0-9]\r\n|a|\r\n){0,30}", step in 1..20usize) {
            let scan = scan(&mut Source::of_bytes(text.as_bytes(), step), 0, Some(5));
            prop_assert!(scan.valid_bytes <= text.len());
            prop_assert!(scan.end != End::Whole || scan.valid_bytes == text.len());
            // The valid prefix is a valid file by itself.
            prop_assert_eq!(scan_text(&text[..scan.valid_bytes], None).end, End::Whole);
        }

        #[test]
        fn a_truncated_file_is_valid_up_to_its_last_complete_command(cut in 0..200usize) {
            let text = SET.repeat(8);
            let cut = cut.min(text.len());
            let scan = scan_text(&text[..cut], None);
            prop_assert_eq!(scan.valid_bytes, cut / SET.len() * SET.len());
            prop_assert_eq!(scan.is_torn, cut % SET.len() != 0);
        }
    }
}
