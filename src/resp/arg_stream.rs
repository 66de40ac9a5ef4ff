//! The arguments of many commands in one buffer, for commands that run later or on another shard.
//!
//! A command is a header, its spans and its bytes, in that order. A shard that runs the commands in turn therefore
//! reads consecutive cache lines. Large arguments are shared, not copied.

use super::{Args, LargeArgs, Span};
use crate::base::prefetch;
use crate::base::transit::Transit;

/// Replaces the index of the first large argument in a header, if the bytes are the client's whole frame.
const FRAMED: u32 = u32::MAX;

/// Where a command is in its [`ArgStream`]. Its low alignment saves padding in the records that hold it.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
pub(crate) struct ArgsAt(usize);

#[derive(Default)]
pub(crate) struct ArgStream {
    buf: Vec<u8>,
    transit: Transit,
    large_args: LargeArgs,
}

impl ArgStream {
    /// A header is the number of spans, the number of bytes, and the index of the command's first large argument.
    pub(crate) const HEADER_BYTES: usize = 3 * size_of::<u32>();

    /// Returns the position that the next command will have.
    #[inline(always)]
    pub(crate) fn end(&self) -> ArgsAt {
        ArgsAt(self.buf.len())
    }

    /// Appends a command, and returns the size of its arguments.
    #[inline(always)]
    pub(crate) fn push(&mut self, args: &Args<'_>) -> usize {
        let Some(frame) = args.frame() else { return self.push_each(*args) };
        let (_, spans, _) = args.parts();
        self.begin_command(spans.len(), frame.len(), FRAMED);
        self.buf.extend_from_slice(bytes_of(spans));
        self.buf.extend_from_slice(frame);
        frame.len()
    }

    #[inline(never)]
    fn push_each(&mut self, args: Args<'_>) -> usize {
        let small_args = (0..args.len()).filter(|index| args.separate(*index).is_none()).map(|index| args.get(index));
        let first_large = self.large_args.len();
        let large_bytes_before = self.large_args.bytes();
        self.begin_command(args.len(), small_args.clone().map(<[u8]>::len).sum(), first_large as u32);
        let mut small_bytes = 0;
        for index in 0..args.len() {
            let span = if let Some(large) = args.separate(index) {
                self.large_args.push(large.clone());
                Span::separate(self.large_args.len() - 1 - first_large)
            } else {
                let len = args.get(index).len();
                small_bytes += len;
                Span::inline(small_bytes - len, len)
            };
            self.buf.extend_from_slice(bytes_of(&[span]));
        }
        small_args.for_each(|arg| self.buf.extend_from_slice(arg));
        small_bytes + self.large_args.bytes() - large_bytes_before
    }

    /// Makes room for a command, and writes its header. The parser rejects requests that would overflow a `u32`.
    #[inline(always)]
    fn begin_command(&mut self, spans: usize, bytes: usize, first_large: u32) {
        let total_bytes = Self::HEADER_BYTES + spans * size_of::<Span>() + bytes;
        if self.buf.capacity() - self.buf.len() < total_bytes {
            self.grow(total_bytes);
        }
        self.buf.extend_from_slice([spans as u32, bytes as u32, first_large].map(u32::to_ne_bytes).as_flattened());
    }

    #[cold]
    fn grow(&mut self, bytes: usize) {
        self.buf.reserve(bytes);
        self.transit.cover([self.buf.capacity()]);
    }

    #[inline(always)]
    pub(crate) fn get(&self, ArgsAt(at): ArgsAt) -> Args<'_> {
        let (header, rest) = self.buf[at..].split_at(Self::HEADER_BYTES);
        let [spans, bytes, first_large] = [0, 1, 2].map(|field| u32::from_ne_bytes(header.as_chunks().0[field]));
        let (spans, rest) = rest.split_at(spans as usize * size_of::<Span>());
        match first_large {
            FRAMED => Args::framed(&rest[..bytes as usize], spans_of(spans)),
            _ => Args::new(&rest[..bytes as usize], spans_of(spans), &self.large_args[first_large as usize..]),
        }
    }

    /// Prefetches the room for a small command that will be pushed soon.
    #[inline(always)]
    pub(crate) fn prefetch_room(&self) {
        prefetch::for_append(&self.buf, 6);
        prefetch::for_append(&self.buf, 7);
    }

    /// Prefetches the two cache lines that hold most small commands.
    #[inline]
    pub(crate) fn prefetch(&self, ArgsAt(at): ArgsAt) {
        prefetch::line(self.buf.as_ptr().wrapping_add(at));
        prefetch::line(self.buf.as_ptr().wrapping_add(at + prefetch::LINE_BYTES));
    }

    /// Returns the size of the buffer's content, which excludes large arguments.
    #[inline]
    pub(crate) fn copied_bytes(&self) -> usize {
        self.buf.len()
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.transit.bytes() + self.large_bytes()
    }

    pub(crate) fn large_bytes(&self) -> usize {
        self.large_args.bytes()
    }

    #[inline]
    pub(crate) fn capacity(&self) -> usize {
        self.buf.capacity()
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.buf.clear();
        self.large_args.clear();
    }
}

const _: () = assert!(size_of::<Span>() == 2 * size_of::<u32>() && align_of::<Span>() == 1);

#[inline(always)]
fn bytes_of(spans: &[Span]) -> &[u8] {
    // SAFETY: a span is two integers without padding, so all its bytes are initialised.
    unsafe { std::slice::from_raw_parts(spans.as_ptr().cast(), size_of_val(spans)) }
}

#[inline(always)]
fn spans_of(bytes: &[u8]) -> &[Span] {
    // SAFETY: a span needs no alignment, any bytes are a valid span, and the spans end within `bytes`.
    unsafe { std::slice::from_raw_parts(bytes.as_ptr().cast(), bytes.len() / size_of::<Span>()) }
}
