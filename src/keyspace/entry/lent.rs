//! Lent entries, which stay with their owner while other shards read them.
//!
//! Every holder of a lent entry, including the owner, can read it and set its access clock. Modifying it panics, and
//! dropping it frees nothing.

use std::ops::Deref;

use super::{ADDRESS_MASK, Entry, LENT_BIT};

/// A read-only alias of an entry, held by another shard.
#[derive(Debug)]
pub struct Lent(Entry);

impl Deref for Lent {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.0
    }
}

impl Lent {
    /// Converts the alias to an `Entry` for storage in a table. [`Entry::is_lent`] still identifies it.
    pub fn into_entry(self) -> Entry {
        self.0
    }

    /// Reverses [`Lent::into_entry`]. Returns the entry as `Err` if it is not lent.
    pub fn of(entry: Entry) -> Result<Lent, Entry> {
        if entry.is_lent() { Ok(Lent(entry)) } else { Err(entry) }
    }
}

impl Entry {
    /// Returns whether the entry is shared with another shard, without dereferencing the pointer.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.tagged.addr().get() & LENT_BIT != 0
    }

    /// Returns an alias that another shard can read until [`Entry::end_lending`].
    pub fn lend(&mut self) -> Lent {
        self.share();
        self.set_pointer_tag_bits(self.tagged.addr().get() & !ADDRESS_MASK | LENT_BIT);
        Lent(Entry { tagged: self.tagged })
    }

    /// Makes the entry writable again. The owner calls this once all aliases are gone.
    pub fn end_lending(&mut self) {
        self.set_pointer_tag_bits(self.tagged.addr().get() & !ADDRESS_MASK & !LENT_BIT);
    }

    /// Panics if the entry is lent to another shard. Every mutation calls this, so a caller that may hold a lent entry
    /// must check [`Entry::is_lent`] first.
    #[inline]
    pub(super) fn assert_not_lent(&self) {
        assert!(!self.is_lent(), "cannot modify an entry that is lent to another shard");
    }
}
