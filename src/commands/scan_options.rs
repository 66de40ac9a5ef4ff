//! The cursor, options and reply format shared by HSCAN, SSCAN and ZSCAN.
//!
//! Checks run in Redis's order: first the cursor ([`cursor`]), then the key ([`reply_empty`] if it is missing), and
//! only then the options ([`ScanOptions::parse`]).

use super::Error;
use super::options::int;
use crate::resp::{Args, Writer};
use crate::types::glob;
use crate::types::numbers::parse_u64;

const DEFAULT_COUNT: usize = 10;

/// Parses the cursor at argument 2.
pub(crate) fn cursor(args: &Args<'_>) -> Result<u64, Error> {
    parse_u64(args.get(2)).ok_or(Error::text("ERR invalid cursor"))
}

/// The data that HSCAN or ZSCAN returns with each element name, unless NOVALUES or NOSCORES is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanPayload {
    Nothing,
    /// The value of a hash field, which HSCAN omits with NOVALUES.
    Value,
    /// The score of a member, which ZSCAN omits with NOSCORES.
    Score,
}

/// The options after the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScanOptions<'a> {
    /// The approximate number of elements to examine, at least 1.
    pub count: usize,
    /// Whether NOVALUES or NOSCORES was given.
    pub names_only: bool,
    pattern: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(args: &Args<'a>, beside: ScanPayload) -> Result<ScanOptions<'a>, Error> {
        let mut options = ScanOptions { count: DEFAULT_COUNT, names_only: false, pattern: None };
        let mut at = 3;
        while at < args.len() {
            if args.is(at, "novalues") || args.is(at, "noscores") {
                match beside {
                    ScanPayload::Value if args.is(at, "novalues") => {}
                    ScanPayload::Score if args.is(at, "noscores") => {}
                    _ if args.is(at, "novalues") => {
                        return Err(Error::text("ERR NOVALUES option can only be used in HSCAN"));
                    }
                    _ => return Err(Error::text("ERR NOSCORES option can only be used in ZSCAN")),
                }
                options.names_only = true;
                at += 1;
                continue;
            }
            let value = args.opt(at + 1).ok_or(Error::Syntax)?;
            if args.is(at, "count") {
                options.count = usize::try_from(int(value)?).ok().filter(|count| *count > 0).ok_or(Error::Syntax)?;
            } else if args.is(at, "match") {
                options.pattern = (value != b"*").then_some(value);
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        Ok(options)
    }

    /// Returns whether `name` matches the pattern.
    #[inline]
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name, glob::Case::Sensitive))
    }
}

/// Writes and counts the elements of a reply.
pub(crate) struct ScanResults<'a, 'w> {
    out: &'a mut Writer<'w>,
    count: usize,
}

impl ScanResults<'_, '_> {
    /// Adds a member, field, value or score to the reply.
    #[inline]
    pub(crate) fn push(&mut self, text: &[u8]) {
        self.count += 1;
        self.out.bulk(text);
    }
}

/// Replies with the cursor that `step` returns and the elements that it pushed.
pub(crate) fn reply(out: &mut Writer<'_>, step: impl FnOnce(&mut ScanResults<'_, '_>) -> u64) {
    let start = out.mark();
    let mut found = ScanResults { out, count: 0 };
    let next = step(&mut found);
    let count = found.count;
    out.insert(start, |out| {
        out.array(2);
        out.bulk(itoa::Buffer::new().format(next).as_bytes());
        out.array(count);
    });
}

/// Replies with cursor 0 and no elements.
pub(crate) fn reply_empty(out: &mut Writer<'_>) {
    reply(out, |_| 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Out, OwnedArgs, Proto, written};

    fn args_from_line(line: &str) -> OwnedArgs {
        line.split_whitespace().collect()
    }

    fn error_text(line: &str) -> String {
        ScanOptions::parse(&args_from_line(line).args(), ScanPayload::Nothing).expect_err(line).to_string()
    }

    #[test]
    fn options() {
        let args = args_from_line("hscan k 5 MATCH a* count 3 novalues match b*");
        assert_eq!(cursor(&args.args()), Ok(5));
        let options = ScanOptions::parse(&args.args(), ScanPayload::Value).expect("sound");
        assert_eq!((options.count, options.names_only), (3, true));
        assert!(options.matches(b"bc") && !options.matches(b"ab"));
        let none = args_from_line("sscan k 0");
        let options = ScanOptions::parse(&none.args(), ScanPayload::Nothing).expect("sound");
        assert_eq!((options.count, options.names_only), (10, false));
        assert!(options.matches(b"") && options.matches(b"x"));
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in ["sscan k 0 count", "sscan k 0 count 0", "sscan k 0 count -1", "sscan k 0 type set", "sscan k 0 x"]
        {
            assert_eq!(error_text(line), "ERR syntax error", "{line}");
        }
        assert_eq!(error_text("sscan k 0 count x"), "ERR value is not an integer or out of range");
        assert_eq!(error_text("sscan k 0 novalues"), "ERR NOVALUES option can only be used in HSCAN");
        for line in ["sscan k x", "sscan k -1", "sscan k 18446744073709551616"] {
            assert_eq!(cursor(&args_from_line(line).args()), Err(Error::text("ERR invalid cursor")), "{line}");
        }
    }

    #[test]
    fn replies() {
        let text = written(Proto::Resp3, |out| {
            reply(out, |found| {
                found.push(b"abc");
                found.push(b"");
                7
            });
            reply_empty(out);
        });
        assert_eq!(text, "*2\r\n$1\r\n7\r\n*2\r\n$3\r\nabc\r\n$0\r\n\r\n*2\r\n$1\r\n0\r\n*0\r\n");
    }

    #[test]
    fn a_reply_stays_within_the_size_limit() {
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2).with_limit(1000);
        reply(&mut writer, |found| {
            (0..10_000).for_each(|_| found.push(b"abc"));
            assert!(found.out.room().is_none());
            0
        });
        assert!(writer.room().is_none() && out.len() < 1050, "{} bytes", out.len());
    }
}
