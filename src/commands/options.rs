//! Parsers for arguments that several command families share: numbers, ranges, expiry times.
//!
//! Each function parses one item and fails with the same error as Redis.

use std::ops::Range;

use super::{Ctx, Error};
use crate::config::PrimaryAddress;
use crate::keyspace::Expiry;
use crate::resp::Args;
use crate::slots::SLOTS;
use crate::types::numbers::parse_i64;

/// Looks up `word` in a table of keywords, ignoring case.
#[inline]
pub(crate) fn keyword<T: Copy>(word: &[u8], keywords: &[(&[u8], T)]) -> Option<T> {
    keywords.iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
}

/// Parses an integer argument.
#[inline]
pub(crate) fn int(arg: &[u8]) -> Result<i64, Error> {
    parse_i64(arg).ok_or(Error::NotInteger)
}

/// Parses a hash slot number.
pub(crate) fn slot(arg: &[u8]) -> Result<u16, Error> {
    let slot = parse_i64(arg).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| *slot < SLOTS).ok_or(Error::text("ERR Invalid or out of range slot"))
}

/// Parses the address of a group's member, and returns the spelling that members compare.
pub(crate) fn member_address(arg: &[u8]) -> Result<String, Error> {
    let address = str::from_utf8(arg).ok().and_then(PrimaryAddress::of_member);
    address.map(|address| address.to_member()).ok_or(Error::text("ERR A member's address is HOST:PORT or [IPV6]:PORT."))
}

/// Parses a database index, which must be below `databases`.
pub(crate) fn database(databases: usize, arg: &[u8]) -> Result<usize, Error> {
    const NOT_AN_INT: Error = Error::text("ERR value is out of range, value must between -2147483648 and 2147483647");
    let index = i32::try_from(int(arg)?).map_err(|_| NOT_AN_INT)?;
    usize::try_from(index).ok().filter(|index| *index < databases).ok_or(Error::text("ERR DB index is out of range"))
}

pub(crate) const STRING_TOO_LONG: Error = Error::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

/// Fails if a string of `bytes` bytes would exceed `proto-max-bulk-len`.
pub(crate) fn check_string_length(ctx: &Ctx<'_>, bytes: u64) -> Result<(), Error> {
    if bytes > ctx.max_bulk_bytes {
        return Err(STRING_TOO_LONG);
    }
    Ok(())
}

/// Converts the inclusive range `start..=end` over `len` elements to a half-open range, or `None` if it is empty.
/// Negative indices count from the end. Indices are clamped, so a range entirely before the first element selects that
/// element.
pub(crate) fn clamp_range(start: i64, end: i64, len: u64) -> Option<Range<u64>> {
    let from_front = |index: i64| {
        if index < 0 { len.saturating_sub(index.unsigned_abs()) } else { index as u64 }
    };
    let (first, last) = (from_front(start), from_front(end).min(len.checked_sub(1)?));
    (first <= last).then_some(first..last + 1)
}

/// Like [`clamp_range`], but returns `None` if both indices are negative and `start > end` (GETRANGE, BITCOUNT).
pub(crate) fn clamp_range_unless_reversed(start: i64, end: i64, len: u64) -> Option<Range<u64>> {
    if start < 0 && end < 0 && start > end {
        return None;
    }
    clamp_range(start, end, len)
}

/// The unit of an expiry argument, and whether it is relative to now or a Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeForm {
    /// EX
    Seconds,
    /// PX
    Millis,
    /// EXAT
    AtSeconds,
    /// PXAT
    AtMillis,
}

impl TimeForm {
    pub(crate) fn from_word(word: &[u8]) -> Option<TimeForm> {
        const WORDS: [(&[u8], TimeForm); 4] = [
            (b"ex", TimeForm::Seconds),
            (b"px", TimeForm::Millis),
            (b"exat", TimeForm::AtSeconds),
            (b"pxat", TimeForm::AtMillis),
        ];
        keyword(word, &WORDS)
    }

    pub(crate) fn is_absolute(self) -> bool {
        matches!(self, TimeForm::AtSeconds | TimeForm::AtMillis)
    }

    /// Converts `amount` to Unix milliseconds, which may be in the past or negative. Returns `None` on overflow.
    pub(crate) fn at_ms(self, amount: i64, now_ms: u64) -> Option<i64> {
        let millis = match self {
            TimeForm::Seconds | TimeForm::AtSeconds => amount.checked_mul(1000)?,
            TimeForm::Millis | TimeForm::AtMillis => amount,
        };
        if self.is_absolute() { Some(millis) } else { millis.checked_add_unsigned(now_ms) }
    }
}

/// An expiry argument whose number is not parsed yet, because the syntax of all options is checked first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeArg<'a> {
    pub form: TimeForm,
    pub amount: &'a [u8],
}

impl TimeArg<'_> {
    /// Returns the time in Unix milliseconds, for commands that require a positive amount. `command` is named in the
    /// error.
    pub(crate) fn at_ms(self, now_ms: u64, command: &str) -> Result<u64, Error> {
        let amount = int(self.amount)?;
        let at_ms = self.form.at_ms(amount, now_ms).filter(|_| amount > 0);
        at_ms.map(|at_ms| at_ms as u64).ok_or_else(|| Error::invalid_expire(command))
    }
}

/// The expiry option of SET and GETEX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime<'a> {
    Unspecified,
    /// KEEPTTL
    Keep,
    /// PERSIST
    Persist,
    At(TimeArg<'a>),
}

impl<'a> Lifetime<'a> {
    /// Accepts the option at argument `i` if it is `EX`, `PX`, `EXAT` or `PXAT` followed by a time, and no earlier
    /// option conflicts with it. If the same option is repeated, the last one applies.
    pub(crate) fn accept_time_option(&mut self, args: &Args<'a>, i: usize) -> bool {
        let (Some(form), Some(amount)) = (TimeForm::from_word(args.get(i)), args.opt(i + 1)) else { return false };
        let agrees = match self {
            Lifetime::Unspecified => true,
            Lifetime::At(earlier) => earlier.form == form,
            Lifetime::Keep | Lifetime::Persist => false,
        };
        if agrees {
            *self = Lifetime::At(TimeArg { form, amount });
        }
        agrees
    }

    /// Accepts KEEPTTL or PERSIST if no other expiry option came before.
    pub(crate) fn accept_keepttl_or_persist(&mut self, word: Lifetime<'a>) -> bool {
        let agrees = *self == Lifetime::Unspecified || *self == word;
        if agrees {
            *self = word;
        }
        agrees
    }

    /// Returns the expiry to apply to the key being set.
    pub(crate) fn expiry(self, now_ms: u64, command: &str) -> Result<Expiry, Error> {
        match self {
            Lifetime::Unspecified | Lifetime::Persist => Ok(Expiry::None),
            Lifetime::Keep => Ok(Expiry::Keep),
            Lifetime::At(time) => time.at_ms(now_ms, command).map(Expiry::AtMs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_clamped_to_the_length() {
        for (start, end, len, want) in [
            (0, -1, 5, Some(0..5)),
            (1, 3, 5, Some(1..4)),
            (-3, -2, 5, Some(2..4)),
            (-2, -3, 5, None),
            (-9, -8, 5, Some(0..1)),
            (-8, -9, 5, Some(0..1)),
            (3, 1, 5, None),
            (4, 99, 5, Some(4..5)),
            (5, 99, 5, None),
            (0, 0, 0, None),
            (i64::MIN, i64::MAX, 5, Some(0..5)),
        ] {
            assert_eq!(clamp_range(start, end, len), want, "{start} {end} of {len}");
        }
        assert_eq!(clamp_range_unless_reversed(-8, -9, 5), None);
        assert_eq!(clamp_range_unless_reversed(-9, -8, 5), Some(0..1));
    }

    /// The expected errors are redis-server 7.0.15's replies to SELECT.
    #[test]
    fn invalid_database_indices_give_redis_errors() {
        let index = |arg: &str| database(16, arg.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(index("15"), Ok(15));
        for (arg, text) in [
            ("16", "ERR DB index is out of range"),
            ("-1", "ERR DB index is out of range"),
            ("2147483648", "ERR value is out of range, value must between -2147483648 and 2147483647"),
            ("9223372036854775808", "ERR value is not an integer or out of range"),
            ("x", "ERR value is not an integer or out of range"),
        ] {
            assert_eq!(index(arg), Err(text.to_owned()), "{arg}");
        }
    }

    #[test]
    fn overflowing_expiry_times_are_rejected() {
        let at = |form, amount: &'static [u8]| TimeArg { form, amount }.at_ms(1000, "set");
        assert_eq!(at(TimeForm::Seconds, b"2"), Ok(3000));
        assert_eq!(at(TimeForm::AtSeconds, b"2"), Ok(2000));
        assert_eq!(at(TimeForm::Millis, b"9223372036854775807"), Err(Error::invalid_expire("set")));
        assert_eq!(at(TimeForm::Seconds, b"9223372036854775"), Err(Error::invalid_expire("set")));
        assert_eq!(at(TimeForm::AtMillis, b"9223372036854775807"), Ok(i64::MAX as u64));
        assert_eq!(at(TimeForm::AtMillis, b"0"), Err(Error::invalid_expire("set")));
        assert_eq!(at(TimeForm::Seconds, b"x"), Err(Error::NotInteger));
    }
}
