//! The arguments of one command, as slices into the buffer they were received in.
//!
//! A command is a list of [`Span`]s over one buffer. It can be parsed in place, executed in place, or copied whole
//! (buffer and spans) into a message for another shard without touching each argument. A large bulk string that was
//! received into its own allocation is referenced by index, and can be kept without a copy.
//!
//! Knows nothing about commands or connections.

use bytes::Bytes;

use crate::base::memory::good_size;
use crate::base::transit::{Transit, capacity_of};

/// The location of one argument: a range of the buffer or, for a large argument, an index into the separate
/// allocations. It has no alignment, so that an [`ArgStream`](super::ArgStream) can keep it among bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub struct Span {
    start: u32,
    len: u32,
}

/// The `start` value that marks a span as referring to a separately allocated argument. The span's `len` is then an
/// index into the list of separate allocations.
const SEPARATE_ALLOCATION_MARKER: u32 = u32::MAX;

impl Span {
    /// Creates a span of `len` bytes at offset `start` in the buffer.
    pub fn inline(start: usize, len: usize) -> Span {
        debug_assert!(start < SEPARATE_ALLOCATION_MARKER as usize && len <= u32::MAX as usize);
        Span { start: start as u32, len: len as u32 }
    }

    /// Creates a span for the separate allocation at `index`.
    pub fn separate(index: usize) -> Span {
        Span { start: SEPARATE_ALLOCATION_MARKER, len: index as u32 }
    }

    /// Returns the index of the separate allocation, if this span refers to one.
    pub fn separate_index(self) -> Option<usize> {
        (self.start == SEPARATE_ALLOCATION_MARKER).then_some(self.len as usize)
    }

    /// Returns the byte range in the buffer, or `None` for a separate allocation.
    pub fn range(self) -> Option<std::ops::Range<usize>> {
        (self.start != SEPARATE_ALLOCATION_MARKER).then(|| self.start as usize..self.start as usize + self.len as usize)
    }

    /// Returns this span adjusted for a copy of its command into another buffer. A span into the buffer is shifted by
    /// `delta` bytes. If the span refers to a separately allocated argument, its index is increased by `bigs`, the
    /// number of such arguments that the destination already holds.
    pub fn moved(self, delta: isize, bigs: usize) -> Span {
        match self.separate_index() {
            Some(index) => Span::separate(index + bigs),
            None => Span { start: (self.start as isize + delta) as u32, len: self.len },
        }
    }
}

/// The arguments of one command; argument 0 is its name.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buf: &'a [u8],
    spans: &'a [Span],
    bigs: &'a [Bytes],
    /// The length of the multibulk (RESP array) request at the start of `buf`, or 0 if `buf` does not hold the whole
    /// request in one piece.
    framed: usize,
}

impl<'a> Args<'a> {
    pub fn new(buf: &'a [u8], spans: &'a [Span], bigs: &'a [Bytes]) -> Args<'a> {
        Args { buf, spans, bigs, framed: 0 }
    }

    /// Creates arguments that lie in `frame`, which is the whole command as a multibulk request.
    pub fn framed(frame: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args { buf: frame, spans, bigs: &[], framed: frame.len() }
    }

    /// Returns the multibulk request that contains the arguments, if it is available in one piece.
    #[inline]
    pub fn frame(&self) -> Option<&'a [u8]> {
        (self.framed > 0).then(|| &self.buf[..self.framed])
    }

    /// Returns [`Args::frame`] if every line in it ends with CRLF, which the parser does not enforce.
    #[inline]
    pub fn clean_frame(&self) -> Option<&'a [u8]> {
        const LINE_END: &[u8] = b"\r\n";
        let frame = self.frame()?;
        let ends_at = |at: usize| frame.get(at..at + LINE_END.len()) == Some(LINE_END);
        // The parser accepts no leading zeros, so the argument count determines the length of the `*<count>` line.
        let count_digits = self.spans.len().checked_ilog10()? as usize + 1;
        let clean = |span: &Span| {
            let start = span.start as usize;
            ends_at(start - LINE_END.len()) && ends_at(start + span.len as usize)
        };
        (ends_at(1 + count_digits) && self.spans.iter().all(clean)).then_some(frame)
    }

    /// Returns the number of arguments, including the command name.
    #[allow(clippy::len_without_is_empty)] // a command has at least its name
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns argument `i`. Panics if `i >= len()`; arity is checked before a handler runs.
    #[inline]
    pub fn get(&self, i: usize) -> &'a [u8] {
        let span = self.spans[i];
        match span.separate_index() {
            None => &self.buf[span.start as usize..span.start as usize + span.len as usize],
            Some(index) => &self.bigs[index],
        }
    }

    /// Returns argument `i`, if it exists.
    #[inline]
    pub fn opt(&self, i: usize) -> Option<&'a [u8]> {
        (i < self.len()).then(|| self.get(i))
    }

    /// Returns argument `i` if it was received into its own allocation, which can be kept without a copy.
    pub fn separate(&self, i: usize) -> Option<&'a Bytes> {
        self.spans[i].separate_index().map(|index| &self.bigs[index])
    }

    /// Returns whether argument `i` equals `word`, ignoring ASCII case.
    pub fn is(&self, i: usize, word: &str) -> bool {
        self.get(i).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Iterates over the arguments, starting at index `from`.
    pub fn iter_from(self, from: usize) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (from..self.len()).map(move |i| self.get(i))
    }

    /// Returns the size of the command as a multibulk request.
    #[inline(always)]
    pub fn request_bytes(&self) -> usize {
        if self.framed > 0 { self.framed } else { self.encoded_bytes() }
    }

    #[inline(never)]
    fn encoded_bytes(self) -> usize {
        let header = |number: usize| "*0\r\n".len() + number.checked_ilog10().unwrap_or(0) as usize;
        header(self.len()) + self.iter_from(0).map(|arg| header(arg.len()) + arg.len() + "\r\n".len()).sum::<usize>()
    }

    /// Returns the raw parts, for copying into a message to another shard.
    pub fn parts(&self) -> (&'a [u8], &'a [Span], &'a [Bytes]) {
        (self.buf, self.spans, self.bigs)
    }

    /// Returns an owned copy, for work that outlives the receive buffer. Separate allocations are shared, not copied.
    pub fn to_owned(&self) -> OwnedArgs {
        let mut owned = OwnedArgs::default();
        (0..self.len()).for_each(|i| owned.push_from(self, i));
        owned
    }
}

/// Arguments with allocations of their own. They count as in transit while they are in this list.
#[derive(Default)]
pub(crate) struct LargeArgs {
    list: Vec<Bytes>,
    bytes: usize,
    transit: Transit,
}

impl LargeArgs {
    pub(crate) fn push(&mut self, arg: Bytes) {
        self.bytes += arg.len();
        self.transit.add(good_size(arg.len()));
        self.list.push(arg);
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if !self.list.is_empty() {
            self.list.clear();
            self.bytes = 0;
            self.transit.set(0);
        }
    }
}

impl std::ops::Deref for LargeArgs {
    type Target = [Bytes];

    #[inline]
    fn deref(&self) -> &[Bytes] {
        &self.list
    }
}

/// Arguments that own their bytes.
#[derive(Default)]
pub struct OwnedArgs {
    buf: Vec<u8>,
    spans: Vec<Span>,
    bigs: LargeArgs,
    transit: Transit,
}

impl OwnedArgs {
    pub fn push(&mut self, arg: &[u8]) {
        self.spans.push(Span::inline(self.buf.len(), arg.len()));
        self.buf.extend_from_slice(arg);
        self.transit.cover([self.buf.capacity(), capacity_of(&self.spans)]);
    }

    /// Appends argument `i` of `args`. A separate allocation is shared, not copied.
    pub fn push_from(&mut self, args: &Args<'_>, i: usize) {
        match args.separate(i) {
            Some(big) => self.push_separate(big.clone()),
            None => self.push(args.get(i)),
        }
    }

    pub fn push_separate(&mut self, arg: Bytes) {
        self.spans.push(Span::separate(self.bigs.len()));
        self.bigs.push(arg);
    }

    pub fn args(&self) -> Args<'_> {
        Args::new(&self.buf, &self.spans, &self.bigs)
    }
}

impl Clone for OwnedArgs {
    fn clone(&self) -> OwnedArgs {
        // The original already counts the large arguments, which are shared.
        let bigs = LargeArgs { list: self.bigs.list.clone(), bytes: self.bigs.bytes, transit: Transit::default() };
        let (buf, spans, mut transit) = (self.buf.clone(), self.spans.clone(), Transit::default());
        transit.cover([buf.capacity(), capacity_of(&spans)]);
        OwnedArgs { buf, spans, bigs, transit }
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for OwnedArgs {
    fn from_iter<I: IntoIterator<Item = T>>(iter: I) -> OwnedArgs {
        let mut owned = OwnedArgs::default();
        for arg in iter {
            owned.push(arg.as_ref());
        }
        owned
    }
}
