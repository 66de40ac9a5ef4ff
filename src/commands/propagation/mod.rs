//! Command propagation: the form in which a command enters the write log for replicas.
//!
//! A command that changed data (`Ctx::dirty > 0`) is logged verbatim, unless its handler rewrites it. A command that
//! depends on the clock, on rounding or on existing data is rewritten to a deterministic form (SET with EX becomes SET
//! with PXAT). The forms match Redis 7.0.
//!
//! Invariants
//! - The logged form needs nothing of the client but its database. A replay runs in RESP2, without the client's user
//!   or modes, and outside any script. `tests/replication/every_write.rs` checks each option of each write.
//! - Each shard reuses one [`Propagation`], so a command only allocates if its rewritten form outgrows the reused
//!   buffer.
//! - While the write log is off, handlers receive no [`Propagation`], and a call to rewrite the command costs only one
//!   branch.

use super::Ctx;
use crate::resp::write_command;

/// A buffer that has grown beyond this size is freed instead of reused.
const MAX_RETAINED_BYTES: usize = 256 * 1024;

/// The default number of elements per command when [`Ctx::propagate_in_chunks`] splits a long command.
/// [`elements_per_chunk`] uses more if the repeated prefix (command name and key) is long.
const CHUNK_ELEMENTS: usize = 1024;

/// Returns how many elements to put in each command when a long command is split and each part repeats the arguments
/// `head`.
///
/// The result is the larger of `usual` and the size of `head` in bytes, so repeating `head` costs at most one byte per
/// element. It is rounded up to an even number, so that pairs stay together.
pub(super) fn elements_per_chunk(usual: usize, head: &[&[u8]]) -> usize {
    usual.max(head.iter().map(|word| word.len()).sum()).next_multiple_of(2)
}

/// The form in which a command that changed data is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagated {
    /// The command as its client sent it.
    #[default]
    Verbatim,
    /// The rewritten commands in [`Propagation::commands`].
    Rewritten,
    /// The command is not logged.
    Nothing,
}

/// The propagation state of the running command.
#[derive(Default)]
pub struct Propagation {
    form: Propagated,
    /// The rewritten commands, concatenated in RESP.
    commands: Vec<u8>,
    count: usize,
}

impl Propagation {
    /// Resets the state for the next command. Returns the value to pass to its handler: `None` while the log is off.
    #[inline]
    pub fn begin(&mut self, log_is_on: bool) -> Option<&mut Propagation> {
        if !log_is_on {
            return None;
        }
        self.form = Propagated::Verbatim;
        if self.count > 0 {
            self.clear();
        }
        Some(self)
    }

    /// Drops the rewritten commands.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.count = 0;
        self.commands.clear();
        if self.commands.capacity() > MAX_RETAINED_BYTES {
            self.commands = Vec::new();
        }
    }

    /// Returns the form to log. Only meaningful if the command changed data.
    #[inline]
    pub fn form(&self) -> Propagated {
        self.form
    }

    /// Returns the rewritten commands in RESP and their count, for [`Propagated::Rewritten`]. Several commands are
    /// logged as one atomic unit.
    #[inline]
    pub fn commands(&self) -> (&[u8], usize) {
        (&self.commands, self.count)
    }

    pub(super) fn push(&mut self, args: &[&[u8]]) {
        self.form = Propagated::Rewritten;
        self.count += 1;
        write_command(&mut self.commands, args.len(), args.iter().copied());
    }

    /// Appends a command of `count` arguments from an iterator.
    pub(super) fn push_all<'a>(&mut self, count: usize, args: impl Iterator<Item = &'a [u8]>) {
        self.form = Propagated::Rewritten;
        self.count += 1;
        write_command(&mut self.commands, count, args);
    }

    fn push_with_number(&mut self, args: &[&[u8]], number: u64) {
        self.form = Propagated::Rewritten;
        self.count += 1;
        let mut digits = itoa::Buffer::new();
        let words = args.iter().copied().chain([digits.format(number).as_bytes()]);
        write_command(&mut self.commands, args.len() + 1, words);
    }

    pub(super) fn suppress(&mut self) {
        self.form = Propagated::Nothing;
        self.clear();
    }
}

impl Ctx<'_> {
    /// Logs `args` in place of the running command. Each call adds one command.
    #[inline]
    pub fn propagate_as(&mut self, args: &[&[u8]]) {
        if let Some(propagation) = &mut self.propagation {
            propagation.push(args);
        }
    }

    /// Like [`Ctx::propagate_as`], but splits `elements` over as many commands as needed, each starting with `head`.
    /// Logs no command if there are no elements.
    pub fn propagate_in_chunks<E: AsRef<[u8]>>(&mut self, head: &[&[u8]], elements: impl Iterator<Item = E>) {
        let Some(propagation) = &mut self.propagation else { return };
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let chunk: Vec<E> = elements.by_ref().take(elements_per_chunk(CHUNK_ELEMENTS, head)).collect();
            let words = head.iter().copied().chain(chunk.iter().map(AsRef::as_ref));
            propagation.push_all(head.len() + chunk.len(), words);
        }
    }

    /// Returns whether the write log is on. Check it before building an expensive rewritten command.
    #[inline]
    pub fn propagates(&self) -> bool {
        self.propagation.is_some()
    }

    /// Like [`Ctx::propagate_as`], with `number` appended as the last argument.
    #[inline]
    pub fn propagate_with_number(&mut self, args: &[&[u8]], number: u64) {
        if let Some(propagation) = &mut self.propagation {
            propagation.push_with_number(args, number);
        }
    }

    /// Suppresses propagation of the running command.
    #[inline]
    pub fn propagate_nothing(&mut self) {
        if let Some(propagation) = &mut self.propagation {
            propagation.suppress();
        }
    }
}

#[cfg(test)]
mod tests;
