//! The input of the decoders: a whole value in memory, or a large one that is still arriving.
//!
//! A decoder reads its value in small steps, such as one element. Each step sees a plain slice. So one decoder serves
//! both kinds of input, and an arriving value needs a buffer only for its longest step.

use std::io;

use super::{Reason, length, string, take_array};
use crate::base::transit::Transit;
use crate::types::lazy_free;
use crate::types::value::Value;

/// Once this much of a string has arrived, the rest is reserved, because further doubling would copy it.
pub(super) const TRUSTED_BYTES: usize = 2 << 20;
/// Room after a long string for the rest of the piece in which it ends.
const SLACK_BYTES: usize = 256 << 10;

pub(crate) trait Source: Sized {
    /// Whether all bytes are in memory.
    const IS_WHOLE: bool;

    /// Runs `step`, which consumes some bytes. If it fails with [`Reason::Incomplete`], it may run again with more
    /// bytes. It must therefore change nothing until it has read all that it needs.
    fn parse<T>(&mut self, step: impl FnMut(&mut &[u8]) -> Result<T, Reason>) -> Result<T, Reason>;

    /// Consumes a string without decoding or buffering it.
    fn skip_string(&mut self, max_bytes: u64) -> Result<(), Reason>;

    /// Runs [`Source::parse`] `count` times.
    #[inline]
    fn repeat(&mut self, count: u64, mut step: impl FnMut(&mut &[u8]) -> Result<(), Reason>) -> Result<(), Reason> {
        (0..count).try_for_each(|_| self.parse(&mut step))
    }

    #[inline]
    fn length(&mut self) -> Result<u64, Reason> {
        self.parse(length::read_plain)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Reason> {
        self.parse(take_array)
    }

    /// Reads a string, and passes its bytes to `visit`.
    #[inline]
    fn with_string<T>(
        &mut self,
        max_bytes: u64,
        mut visit: impl FnMut(&[u8]) -> Result<T, Reason>,
    ) -> Result<T, Reason> {
        self.parse(|input| string::read_text(input, max_bytes).map(|text| visit(&text)))?
    }

    /// Returns `value` if all its elements were `read`. Otherwise drops it, in steps if it was arriving.
    fn keep_if(&self, read: Result<(), Reason>, value: Result<Value, Reason>) -> Result<Value, Reason> {
        let Err(reason) = read else { return value };
        if let (false, Ok(Value::Object(object))) = (Self::IS_WHOLE, value) {
            lazy_free::free_later(object);
        }
        Err(reason)
    }
}

impl Source for &[u8] {
    const IS_WHOLE: bool = true;

    #[inline(always)]
    fn parse<T>(&mut self, mut step: impl FnMut(&mut &[u8]) -> Result<T, Reason>) -> Result<T, Reason> {
        step(self)
    }

    #[inline]
    fn skip_string(&mut self, max_bytes: u64) -> Result<(), Reason> {
        string::skip(self, max_bytes)
    }
}

/// Appends the next bytes to a buffer. Returns false if there are no more.
type Refill<'a> = &'a mut dyn FnMut(&mut Vec<u8>) -> Result<bool, Reason>;

/// A source that fetches its bytes when a step needs them.
pub(super) struct Arriving<'a> {
    refill: Refill<'a>,
    buffer: Vec<u8>,
    consumed: usize,
    transit: Transit,
}

impl<'a> Arriving<'a> {
    pub(super) fn new(refill: Refill<'a>) -> Arriving<'a> {
        Arriving { refill, buffer: Vec::new(), consumed: 0, transit: Transit::default() }
    }

    /// Returns the number of bytes that were fetched but not consumed.
    pub(super) fn unread(&self) -> usize {
        self.buffer.len() - self.consumed
    }

    /// Fetches at least `missing` more bytes.
    #[cold]
    fn fetch(&mut self, missing: u64) -> Result<(), Reason> {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        let wanted = self.buffer.len().saturating_add(usize::try_from(missing.max(1)).unwrap_or(usize::MAX));
        while let left @ 1.. = wanted.saturating_sub(self.buffer.len()) {
            if self.buffer.len() >= TRUSTED_BYTES && self.buffer.capacity() < wanted {
                // If this fails, the buffer keeps doubling.
                _ = self.buffer.try_reserve_exact(left.saturating_add(SLACK_BYTES));
            }
            self.transit.cover([self.buffer.capacity()]);
            if !(self.refill)(&mut self.buffer)? {
                return Err(Reason::Incomplete { missing: left as u64 });
            }
        }
        Ok(())
    }

    /// Consumes between one and `max` bytes.
    fn take_some(&mut self, max: usize) -> Result<&[u8], Reason> {
        if self.unread() == 0 {
            self.fetch(1)?;
        }
        let start = self.consumed;
        self.consumed += max.min(self.unread());
        Ok(&self.buffer[start..self.consumed])
    }
}

impl Source for Arriving<'_> {
    const IS_WHOLE: bool = false;

    #[inline]
    fn parse<T>(&mut self, mut step: impl FnMut(&mut &[u8]) -> Result<T, Reason>) -> Result<T, Reason> {
        loop {
            let mut rest = &self.buffer[self.consumed..];
            match step(&mut rest) {
                Err(Reason::Incomplete { missing }) => self.fetch(missing)?,
                result => {
                    self.consumed = self.buffer.len() - rest.len();
                    return result;
                }
            }
        }
    }

    #[inline]
    fn skip_string(&mut self, max_bytes: u64) -> Result<(), Reason> {
        let mut left = self.parse(|input| string::read_stored_len(input, max_bytes))?;
        while left > 0 {
            left -= self.take_some(left)?.len();
        }
        Ok(())
    }
}

impl io::Read for Arriving<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match self.take_some(out.len()) {
            Ok(mut bytes) => bytes.read(out),
            Err(Reason::Incomplete { .. }) => Ok(0),
            Err(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
