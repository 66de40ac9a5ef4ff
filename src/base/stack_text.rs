//! Formats text without the heap, for code that runs during a crash.

use std::io::{self, Cursor, Write};
use std::{fmt, ops};

/// A text that is cut at `N` bytes.
#[derive(Clone, Copy)]
pub(crate) struct StackText<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> StackText<N> {
    pub(crate) fn of(text: impl fmt::Display) -> StackText<N> {
        StackText::written_by(|out| write!(out, "{text}"))
    }

    pub(crate) fn written_by(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> StackText<N> {
        let mut cursor = Cursor::new([0; N]);
        // An error means that the buffer is full.
        let _ = write(&mut cursor);
        StackText { len: cursor.position() as usize, bytes: cursor.into_inner() }
    }
}

impl<const N: usize> ops::Deref for StackText<N> {
    type Target = str;

    fn deref(&self) -> &str {
        self.bytes[..self.len].utf8_chunks().next().map_or("", |chunk| chunk.valid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(&*StackText::<4>::of(12), "12");
        assert_eq!(&*StackText::<4>::of(123456), "1234");
        assert_eq!(&*StackText::<4>::of("abcé"), "abc");
    }
}
