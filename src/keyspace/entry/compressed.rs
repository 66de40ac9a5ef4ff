//! Compressed string entries, and the flags by which plain strings are chosen for compression.
//!
//! A compressed value is stored inline: a [`Header`], then the blocks. The allocator's size classes would waste up to
//! an eighth of such entries, so an entry is cut to fill a class exactly, and the rest of the blocks is a second, small
//! allocation: the *tail*.
//!
//! Invariants
//! - Compressing or decompressing an entry keeps its key, expiry, access clock and snapshot mark.
//! - [`CompressionTotals`] counts exactly the compressed entries that exist, on whichever shard they are.

use std::ptr;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use super::encoding::{Encoding, INCOMPRESSIBLE_BIT, StoredValue};
use super::{EMBEDDED_BYTES, Entry, MODIFIED_IN_PLACE_BIT, SHARED_BYTES};
use crate::base::memory::good_size;
use crate::base::relocation::Mover;
use crate::base::slab;
use crate::keyspace::{StrRef, ValueRef};
use crate::types::compressed::CompressedStr;

/// Shorter strings are not compressed: LZ4 finds few repetitions in them.
pub(in crate::keyspace) const MIN_VALUE_BYTES: usize = 512;
/// Longer strings are not compressed, because a command that needs all of one would stall the shard for many
/// milliseconds.
pub(in crate::keyspace) const MAX_VALUE_BYTES: usize = 1 << 20;
const _: () = assert!(MAX_VALUE_BYTES <= crate::types::cold::MAX_LABELLED_BYTES);

/// The bytes before the blocks of a compressed value.
pub(in crate::keyspace) const HEADER_BYTES: usize = size_of::<Header>();

/// Header flag of a plain string that was read or modified since [`Entry::clear_used`]. It shares its bit with a flag
/// that matters only for short strings.
const USED_BIT: u32 = MODIFIED_IN_PLACE_BIT;
const _: () = assert!(MIN_VALUE_BYTES > EMBEDDED_BYTES);

#[derive(Clone, Copy)]
#[repr(C, packed)]
struct Header {
    /// The pointer of a `Box<[u8]>` of `tail_bytes`, which the entry owns.
    tail: *mut u8,
    plain_bytes: u32,
    tail_bytes: u16,
    /// Recent reads, in a format that the caller chooses.
    reads: u16,
}

impl Entry {
    #[inline]
    pub fn is_compressed(&self) -> bool {
        Encoding::Compressed.is_in(self.header_word())
    }

    /// Returns the bytes of a plain string that is worth an attempt to compress it.
    #[inline]
    pub fn compressible(&self) -> Option<&[u8]> {
        if self.header_word() & INCOMPRESSIBLE_BIT != 0 {
            return None;
        }
        let text: &[u8] = match self.value().warm()? {
            ValueRef::Str(StrRef::Inline(text)) => text,
            ValueRef::Str(StrRef::Shared(text)) => text,
            ValueRef::Str(StrRef::Int(_)) | ValueRef::Compressed(_) => return None,
            ValueRef::Packed(..) | ValueRef::Object(_) => return None,
        };
        (MIN_VALUE_BYTES..=MAX_VALUE_BYTES).contains(&text.len()).then_some(text)
    }

    /// Returns whether a [compressible](Entry::compressible) string was used since [`Entry::clear_used`].
    #[inline]
    pub fn is_used(&self) -> bool {
        self.header_word() & USED_BIT != 0
    }

    /// Records a use of a [compressible](Entry::compressible) string.
    pub fn set_used(&mut self) {
        self.assert_not_lent();
        self.set_header_word(self.header_word() | USED_BIT);
    }

    pub fn clear_used(&mut self) {
        self.assert_not_lent();
        self.set_header_word(self.header_word() & !USED_BIT);
    }

    /// Forgets that compression failed, because the string is about to change.
    pub fn clear_incompressible(&mut self) {
        self.assert_not_lent();
        self.set_header_word(self.header_word() & !INCOMPRESSIBLE_BIT);
    }

    /// Replaces a [compressible](Entry::compressible) string with its compressed form. `stored` is [`HEADER_BYTES`] of
    /// any content, followed by the blocks. If that saves less than an eighth, the string stays and is no longer
    /// compressible.
    pub fn store_compressed(&mut self, stored: &[u8]) {
        self.assert_not_lent();
        let Some(plain_bytes) = self.compressible().map(<[u8]>::len) else { return };
        if stored.len() > plain_bytes - plain_bytes / 8 {
            return self.set_header_word(self.header_word() | INCOMPRESSIBLE_BIT);
        }
        self.exchange_for(self.with_blocks(stored, plain_bytes));
    }

    /// Returns a new entry with this key, expiry and access clock, and a copy of `text`.
    pub(super) fn with_compressed(&self, text: CompressedStr<'_>) -> Entry {
        let [head, tail] = text.pieces();
        self.with_blocks(&[&[0; HEADER_BYTES], head, tail].concat(), text.plain_len())
    }

    /// Builds a compressed entry from `stored`, which is as for [`Entry::store_compressed`].
    fn with_blocks(&self, stored: &[u8], plain_bytes: usize) -> Entry {
        // Leave room for an expiry, so that setting one does not move the entry to the next size class.
        let before_value = self.lengths().key_at(true) + self.key().len();
        let tail_bytes = best_tail_bytes(before_value + stored.len()).min(stored.len() - HEADER_BYTES);
        let (inline, tail) = stored.split_at(stored.len() - tail_bytes);
        self.with_compressed_value(inline, tail, plain_bytes)
    }

    /// Replaces a compressed string with the original.
    pub fn decompress(&mut self) {
        self.assert_not_lent();
        let text = self.compressed();
        let plain = if text.plain_len() < SHARED_BYTES {
            text.with_plain(|text| self.with_value(StoredValue::Inline(text)))
        } else {
            self.with_value(StoredValue::Shared(text.to_vec().into()))
        };
        self.exchange_for(plain);
    }

    /// Returns the value of a compressed entry. Panics for other entries.
    pub fn compressed(&self) -> CompressedStr<'_> {
        CompressedStr::new(&self.inline_part()[HEADER_BYTES..], self.tail(), self.header().plain_bytes as usize)
    }

    /// Returns a copy of a compressed entry, without its snapshot mark.
    pub fn duplicate_compressed(&self) -> Entry {
        self.with_compressed_value(self.inline_part(), self.tail(), self.header().plain_bytes as usize)
    }

    /// Returns a new entry with this key, expiry and access clock, and an empty value.
    pub fn duplicate_key(&self) -> Entry {
        self.with_value(StoredValue::Inline(&[]))
    }

    /// Returns what [`Entry::set_reads`] stored in a compressed entry, or 0.
    pub fn reads(&self) -> u16 {
        self.header().reads
    }

    pub fn set_reads(&mut self, reads: u16) {
        self.write_header(Header { reads, ..self.header() });
    }

    /// Returns a new entry with this key, expiry and access clock. A new allocation has exactly the right size class,
    /// whereas a reallocation may keep a larger one.
    pub(super) fn with_value(&self, value: StoredValue<'_>) -> Entry {
        Self::from_stored(self.tag(), self.key(), value, self.expire_at_ms(), self.clock())
    }

    fn with_compressed_value(&self, inline: &[u8], tail: &[u8], plain_bytes: usize) -> Entry {
        let Ok(tail_bytes) = u16::try_from(tail.len()) else { unreachable!("a tail of {} bytes", tail.len()) };
        assert!(inline.len() >= HEADER_BYTES);
        // Both encodings have the same layout.
        let mut entry = self.with_value(StoredValue::Inline(inline));
        let tail = Box::into_raw(Box::<[u8]>::from(tail)).cast();
        entry.set_header_word(entry.header_word() & !Encoding::MASK | (Encoding::Compressed as u32) << Encoding::SHIFT);
        entry.write_header(Header { tail, plain_bytes: plain_bytes as u32, tail_bytes, reads: 0 });
        entry.add_to_totals(1);
        entry
    }

    pub(super) fn exchange_for(&mut self, mut entry: Entry) {
        entry.set_marked(self.is_marked());
        *self = entry;
    }

    /// Returns the header and the blocks that are in the entry's own allocation.
    fn inline_part(&self) -> &[u8] {
        assert!(self.is_compressed());
        let shape = self.shape();
        // SAFETY: the inline value extends to the end of the allocation, and `&self` prevents changes to it.
        unsafe { std::slice::from_raw_parts(self.block().add(shape.value_at), shape.size - shape.value_at) }
    }

    fn header(&self) -> Header {
        // SAFETY: the inline part of a compressed entry starts with a header, which needs no alignment.
        unsafe { self.inline_part().as_ptr().cast::<Header>().read() }
    }

    fn write_header(&mut self, header: Header) {
        self.assert_not_lent();
        assert!(self.is_compressed());
        // SAFETY: a compressed value starts with room for a header, and `&mut self` makes the access exclusive.
        unsafe { self.block().add(self.shape().value_at).cast::<Header>().write(header) }
    }

    pub(super) fn tail(&self) -> &[u8] {
        let Header { tail, tail_bytes, .. } = self.header();
        // SAFETY: the entry owns a boxed slice with this pointer and length.
        unsafe { std::slice::from_raw_parts(tail, tail_bytes.into()) }
    }

    /// Returns the size of the tail's allocation.
    pub(super) fn tail_heap_bytes(&self) -> usize {
        if self.tail().is_empty() { 0 } else { good_size(self.tail().len()) }
    }

    pub(super) fn relocate_tail(&mut self, mover: &mut Mover) {
        if !mover.should_move(self.tail().as_ptr(), self.tail().len()) {
            return;
        }
        let (old, tail) = (self.header(), Box::into_raw(Box::<[u8]>::from(self.tail())).cast());
        self.write_header(Header { tail, ..old });
        // SAFETY: the entry no longer refers to the old tail.
        unsafe { old.free_tail() };
    }

    /// Frees what a compressed value owns outside the entry's allocation.
    ///
    /// # Safety
    /// The caller must then overwrite the value or free the allocation.
    pub(super) unsafe fn drop_compressed(&mut self) {
        self.add_to_totals(-1);
        // SAFETY: the caller guarantees that the tail is not used again.
        unsafe { self.header().free_tail() }
    }

    fn add_to_totals(&self, sign: i64) {
        let Header { plain_bytes, tail_bytes, .. } = self.header();
        let stored_bytes = self.inline_part().len() as i64 + i64::from(tail_bytes);
        let stripe = &STRIPES[STRIPE.with(|stripe| *stripe)];
        stripe.values.fetch_add(sign, Ordering::Relaxed);
        stripe.stored_bytes.fetch_add(sign * stored_bytes, Ordering::Relaxed);
        stripe.saved_bytes.fetch_add(sign * (i64::from(plain_bytes) - stored_bytes), Ordering::Relaxed);
    }
}

impl Header {
    /// # Safety
    /// The tail has not been freed, and is not used afterwards.
    unsafe fn free_tail(self) {
        // SAFETY: the pointer and the length are those of a boxed slice.
        drop(unsafe { Box::from_raw(ptr::slice_from_raw_parts_mut(self.tail, self.tail_bytes.into())) });
    }
}

/// Returns how many of an entry's `size` bytes to store as a tail, so that the rest fills a size class. Returns 0 if
/// that saves no memory.
fn best_tail_bytes(size: usize) -> usize {
    // There are four or eight size classes per doubling.
    let tails = [0, size % (1 << size.ilog2().saturating_sub(3)), size % (1 << size.ilog2().saturating_sub(2))];
    let total_bytes = |tail: &usize| slab::block_bytes(size - tail) + if *tail > 0 { good_size(*tail) } else { 0 };
    tails.into_iter().filter(|tail| u16::try_from(*tail).is_ok()).min_by_key(total_bytes).unwrap_or(0)
}

/// The compressed strings of the whole process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionTotals {
    pub values: u64,
    /// Their compressed size.
    pub stored_bytes: u64,
    /// Their original size minus their compressed size.
    pub saved_bytes: u64,
}

impl CompressionTotals {
    /// Returns the totals. They are exact if no shard changes a compressed value concurrently.
    pub fn current() -> Self {
        let sum = |of: fn(&Stripe) -> &AtomicI64| {
            u64::try_from(STRIPES.iter().map(|stripe| of(stripe).load(Ordering::Relaxed)).sum::<i64>()).unwrap_or(0)
        };
        Self {
            values: sum(|stripe| &stripe.values),
            stored_bytes: sum(|stripe| &stripe.stored_bytes),
            saved_bytes: sum(|stripe| &stripe.saved_bytes),
        }
    }
}

/// One thread's part of the totals, on cache lines of its own. It is negative if the thread has freed more than it has
/// compressed.
#[repr(align(128))]
struct Stripe {
    values: AtomicI64,
    stored_bytes: AtomicI64,
    saved_bytes: AtomicI64,
}

/// Threads beyond this number share stripes.
const STRIPE_COUNT: usize = 64;

static STRIPES: [Stripe; STRIPE_COUNT] =
    [const { Stripe { values: AtomicI64::new(0), stored_bytes: AtomicI64::new(0), saved_bytes: AtomicI64::new(0) } };
        STRIPE_COUNT];
static NEXT_STRIPE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = NEXT_STRIPE.fetch_add(1, Ordering::Relaxed) % STRIPE_COUNT;
}
