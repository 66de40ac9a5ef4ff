//! The check of test builds that a reply is well-formed RESP with the expected number of values.

use std::ops::RangeBounds;

use super::attachment::Attachment;
use super::output::{Mark, Out};

impl Out {
    /// Asserts, in test builds, that the output after `start` is an `expected` number of whole values. Pushes and
    /// attributes do not count.
    #[inline(always)]
    #[track_caller]
    pub(crate) fn debug_assert_values(&self, start: Mark, expected: impl RangeBounds<i128>) {
        debug_assert!(
            self.count_values(start).is_some_and(|count| expected.contains(&count)),
            "a reply has {:?} values: {}",
            self.count_values(start),
            self.buf[start.bytes..self.buf.len().min(start.bytes + 200)].escape_ascii()
        );
    }

    /// Returns the number of values after `start`, or `None` if one is malformed or unfinished.
    fn count_values(&self, start: Mark) -> Option<i128> {
        let (mut counter, mut from) = (Counter::default(), start.bytes);
        for (offset, part) in &self.attached[start.attached..] {
            counter.read(self.buf.get(from..*offset)?)?;
            match part {
                Attachment::Shared(bytes) => counter.read(bytes)?,
                Attachment::Generated(draws) => {
                    let ((element, count), mut one) = (draws.sample(), Counter::default());
                    one.read(element)?;
                    counter.missing -= one.finish()? * i128::from(count);
                }
                Attachment::Cold(_) => counter.read(b"$0\r\n")?,
                Attachment::Omitted => return None,
            }
            from = *offset;
        }
        counter.read(&self.buf[from..])?;
        counter.finish()
    }
}

/// Reads RESP in pieces. No piece may end within a line.
#[derive(Default)]
struct Counter {
    values: i128,
    /// The elements that the open arrays and maps still lack.
    missing: i128,
    /// The unread bytes of a string, until its line end has been read.
    string_bytes: Option<usize>,
}

impl Counter {
    fn read(&mut self, mut input: &[u8]) -> Option<()> {
        while !input.is_empty() {
            input = match self.string_bytes.take() {
                Some(0) => input.strip_prefix(b"\r\n")?,
                Some(left) => {
                    self.string_bytes = Some(left.saturating_sub(input.len()));
                    input.get(left..).unwrap_or_default()
                }
                None => {
                    let (line, rest) = input.split_at(input.iter().position(|byte| *byte == b'\r')?);
                    self.read_line(line)?;
                    rest.strip_prefix(b"\r\n")?
                }
            };
        }
        Some(())
    }

    fn read_line(&mut self, line: &[u8]) -> Option<()> {
        let (kind, text) = line.split_first()?;
        let number = || std::str::from_utf8(text).ok()?.parse::<i64>().ok();
        if self.missing > 0 {
            self.missing -= 1;
        } else if !matches!(kind, b'>' | b'|') {
            self.values += 1;
        }
        match kind {
            b'$' | b'*' if text == b"-1" => {}
            b'$' | b'=' => self.string_bytes = Some(number()?.try_into().ok()?),
            b'*' | b'~' | b'>' => self.missing += i128::from(number()?),
            b'%' | b'|' => self.missing += 2 * i128::from(number()?),
            b':' => _ = number()?,
            b'+' | b'-' | b',' | b'(' | b'#' | b'_' => {}
            _ => return None,
        }
        Some(())
    }

    fn finish(self) -> Option<i128> {
        (self.missing == 0 && self.string_bytes.is_none()).then_some(self.values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_values_are_counted() {
        let count = |text: &str| Out::from(text.replace(' ', "\r\n").into_bytes()).count_values(Mark::default());
        assert_eq!(["", "*2 $0  %1 :1 _ ", "+OK $-1 ", ">1 +a :1 "].map(count), [0, 1, 2, 1].map(Some));
        assert_eq!(["*2 :1 ", "$3 ab ", "$1 ab ", ":x ", "OK ", "+OK"].map(count), [None; 6]);
    }
}
