//! Runs a decoder on its own stack, and pauses it whenever it needs bytes that have not arrived.
//!
//! Invariants
//! - A decoder always returns, so it frees its memory without unwinding. A dropped one sees the end of its input.

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult, Yielder};

use crate::base::sys;
use crate::rdb::Reason;
use crate::rdb::source::Arriving;

/// Enough for the most deeply nested JSON document, also without optimisation. Only used pages take memory.
const STACK_BYTES: usize = 2 << 20;

/// The result of a decoder that has returned.
pub(super) struct Outcome<T> {
    pub result: Result<T, Reason>,
    /// The number of bytes that it was given but did not consume.
    pub unread: usize,
}

pub(super) struct Paused<T: 'static> {
    /// Yields its buffer, and is resumed with more bytes in it, or with `None` at the end of the input.
    coroutine: Coroutine<Option<Vec<u8>>, Vec<u8>, Outcome<T>>,
    buffer: Vec<u8>,
}

impl<T: 'static> Paused<T> {
    pub(super) fn new(decode: impl FnOnce(&mut Arriving<'_>) -> Result<T, Reason> + 'static) -> Result<Self, Reason> {
        let stack = DefaultStack::new(STACK_BYTES).map_err(|_| Reason::NoRoomForPieces)?;
        sys::avoid_huge_pages(stack.limit().get()..stack.base().get());
        let run = move |yielder: &Yielder<Option<Vec<u8>>, Vec<u8>>, mut first: Option<Vec<u8>>| {
            let mut refill = |buffer: &mut Vec<u8>| {
                let refilled = first.take().or_else(|| yielder.suspend(std::mem::take(buffer)));
                Ok(refilled.map(|refilled| *buffer = refilled).is_some())
            };
            let mut input = Arriving::new(&mut refill);
            Outcome { result: decode(&mut input), unread: input.unread() }
        };
        Ok(Paused { coroutine: Coroutine::with_stack(stack, run), buffer: Vec::new() })
    }

    /// Gives the decoder its next bytes. Returns `None` if it needs more. Nothing may be fed after an outcome.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Option<Outcome<T>> {
        self.buffer.extend_from_slice(bytes);
        match self.coroutine.resume(Some(std::mem::take(&mut self.buffer))) {
            CoroutineResult::Yield(buffer) => {
                self.buffer = buffer;
                None
            }
            CoroutineResult::Return(outcome) => Some(outcome),
        }
    }
}

impl<T: 'static> Drop for Paused<T> {
    fn drop(&mut self) {
        while !self.coroutine.done() {
            self.coroutine.resume(None);
        }
    }
}
