//! Reads commands in place from the blocks of the backlog, and skips the arguments that are not wanted.

use super::backlog::Backlog;

/// A position in the backlog. Its methods return `None` at bytes that are not RESP.
pub(crate) struct Cursor<'a> {
    backlog: &'a Backlog,
    at: u64,
    /// The bytes from `at` to the end of their block, or none if the block has not been looked up.
    rest: &'a [u8],
}

impl Cursor<'_> {
    /// `offset` must be within the backlog.
    pub(crate) fn new(backlog: &Backlog, offset: u64) -> Cursor<'_> {
        Cursor { backlog, at: offset, rest: &[] }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.at
    }

    /// Consumes an argument, and appends up to `max_bytes` of its start to `out`.
    pub(crate) fn append_argument(&mut self, out: &mut Vec<u8>, max_bytes: usize) -> Option<()> {
        self.byte().filter(|byte| *byte == b'$')?;
        let len = self.number()?;
        let (mut at, mut block) = (self.at, self.rest);
        self.skip(len)?;
        let end = at + len.min(max_bytes as u64);
        while at + (block.len() as u64) < end {
            out.extend_from_slice(block);
            at += block.len() as u64;
            block = self.backlog.block_from(at);
        }
        out.extend_from_slice(&block[..(end - at) as usize]);
        Some(())
    }

    /// Consumes `len` bytes and the end of their line.
    #[inline]
    fn skip(&mut self, len: u64) -> Option<()> {
        let skipped = len.checked_add(2).filter(|bytes| *bytes <= self.backlog.end() - self.at)?;
        self.at += skipped;
        self.rest = self.rest.get(skipped as usize..).unwrap_or_default();
        Some(())
    }

    pub(crate) fn skip_arguments(&mut self, count: u64) -> Option<()> {
        (0..count).try_for_each(|_| self.argument(&mut []).map(drop))
    }

    /// Consumes an argument, and returns as much of its start as fits in `room`.
    #[inline]
    pub(crate) fn argument<'r>(&mut self, room: &'r mut [u8]) -> Option<&'r [u8]> {
        self.byte().filter(|byte| *byte == b'$')?;
        let len = self.number()?;
        let kept = room.len().min(len as usize);
        for byte in &mut room[..kept] {
            *byte = self.byte()?;
        }
        self.skip(len - kept as u64)?;
        Some(&room[..kept])
    }

    /// Consumes a number and the end of its line.
    #[inline]
    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number: u64 = 0;
        loop {
            match self.byte()? {
                digit @ b'0'..=b'9' => number = number.checked_mul(10)?.checked_add((digit - b'0').into())?,
                b'\r' => return self.byte().map(|_| number),
                _ => return None,
            }
        }
    }

    #[cold]
    #[inline(never)]
    fn enter_block(&mut self) {
        self.rest = self.backlog.block_from(self.at);
    }

    #[inline(always)]
    pub(crate) fn byte(&mut self) -> Option<u8> {
        if self.rest.is_empty() {
            self.enter_block();
        }
        let (byte, rest) = self.rest.split_first()?;
        (self.at, self.rest) = (self.at + 1, rest);
        Some(*byte)
    }
}
