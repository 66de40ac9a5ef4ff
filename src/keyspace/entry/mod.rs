//! A keyspace entry: one key and its value in a single allocation, referenced by an 8-byte tagged pointer.
//!
//! The pointer holds 48 address bits, 14 hash bits, a "has expiry" bit and a "lent" bit (shared with another shard). A
//! table can therefore compare, move and filter entries without dereferencing them.
//!
//! The allocation has no padding:
//!
//! | bytes | |
//! |---|---|
//! | 4 | "modified in place" flag (1 bit), "read" flag for the tier (1 bit), snapshot mark (1 bit), encoding (5 bits) and access clock (24 bits) |
//! | 4 | key length (8 bits) and length of an inline value (24 bits), or `WIDE` |
//! | 8 | only if `WIDE`: key length and value length, 4 bytes each |
//! | 8 | only if the pointer's expiry bit is set: expiry as Unix time in milliseconds |
//! | | key |
//! | | value: inline bytes, an 8-byte integer or pointer, or an 8-aligned `Bytes` or `BytesMut` |
//!
//! A small collection is stored inline as packed bytes, which only its type can interpret. A large one is a pointer to
//! an object. A [compressed] string is inline too, and so is the stub of a [cold] value.
//!
//! Invariants
//! - The pointer's expiry bit and the header determine the exact layout, so freeing needs no stored size.
//! - The header always describes the allocation. A function that changes the layout updates it before returning.
//! - The header width is fixed at allocation. An entry whose value outgrows a narrow header is reallocated.
//! - A string is stored as an integer only if it is exactly that integer's decimal form.

mod cold;
pub(super) mod compressed;
mod encoding;
mod layout;
mod lent;
mod relocate;

use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};

use encoding::{Encoding, StoredValue, any_cold, any_object, any_packed};
use layout::{EntryLayout, Lengths};
pub(super) use lent::Lent;

use super::hash::TAG_BITS;
use super::{Held, Kind, NewCollection, NewStr, StrRef, Value, ValueRef};
use crate::base::memory::good_size;
use crate::base::slab;
use crate::tier::Stub;
use crate::types::Object;
pub use crate::types::packed::parse_canonical;
use crate::types::{lazy_free, retired};

/// A value of this size or more gets an allocation of its own, which replies share instead of copying.
pub const SHARED_BYTES: usize = 16 << 10;
/// Maximum length of a string for which Redis reports the encoding `embstr`, if it was set as a whole.
pub const EMBEDDED_BYTES: usize = 44;
/// Redis's encoding name for strings that are neither `int` nor `embstr`.
pub(super) const RAW_ENCODING_NAME: &str = "raw";

const ADDRESS_BITS: u32 = 48;
const ADDRESS_MASK: usize = (1 << ADDRESS_BITS) - 1;
const EXPIRY_BIT: usize = 1 << (ADDRESS_BITS + TAG_BITS);
const LENT_BIT: usize = 1 << (ADDRESS_BITS + TAG_BITS + 1);

const CLOCK_MASK: u32 = (1 << 24) - 1;
/// Header flag for [`Entry::is_marked`].
const MARK_BIT: u32 = 1 << 29;
/// Header flag that is set when an inline string is modified in place. OBJECT ENCODING then reports `raw` for any
/// length.
const MODIFIED_IN_PLACE_BIT: u32 = 1 << 31;

/// An owned entry; dropping it frees key and value, unless it is [lent](Entry::lend).
#[derive(Debug)]
pub struct Entry {
    tagged: NonNull<u8>,
}

// SAFETY: an entry is the only owner of its allocation, and every type of value that it can hold is `Send`.
unsafe impl Send for Entry {}

impl Entry {
    /// Creates a string entry. `tag` is the key's 14 hash bits, and `clock` is its 24-bit access clock.
    pub fn new(tag: u16, key: &[u8], value: NewStr<'_>, expire_at_ms: Option<u64>, clock: u32) -> Self {
        Self::from_stored(tag, key, StoredValue::of(value), expire_at_ms, clock)
    }

    /// Creates a collection entry. `tag` is the key's 14 hash bits, and `clock` is its 24-bit access clock.
    pub fn of_collection(
        tag: u16,
        key: &[u8],
        value: NewCollection<'_>,
        expire_at_ms: Option<u64>,
        clock: u32,
    ) -> Self {
        Self::from_stored(tag, key, value.into(), expire_at_ms, clock)
    }

    #[inline]
    fn from_stored(tag: u16, key: &[u8], value: StoredValue<'_>, expire_at_ms: Option<u64>, clock: u32) -> Self {
        assert!(u32::try_from(key.len()).is_ok(), "key too long: {} bytes", key.len());
        let lengths = Lengths::new(key.len(), value.inline_length());
        let shape = EntryLayout::new(lengths, expire_at_ms.is_some(), value.encoding());
        let block = slab::allocate(shape.size);
        let bits = usize::from(tag) << ADDRESS_BITS | if expire_at_ms.is_some() { EXPIRY_BIT } else { 0 };
        let mut entry = Self { tagged: tag_pointer(block, bits) };
        // SAFETY: the allocation has the size and offsets of `shape`, which was computed for this key, value and
        // expiry. `write_value` initialises the rest of the allocation.
        unsafe {
            let block = entry.block();
            block.cast::<u32>().write(clock & CLOCK_MASK);
            if let Some(at_ms) = expire_at_ms {
                block.add(lengths.header_bytes()).cast::<u64>().write_unaligned(at_ms);
            }
            ptr::copy_nonoverlapping(key.as_ptr(), block.add(shape.key_at), key.len());
            entry.write_value(shape, value);
        }
        entry
    }

    #[inline]
    fn block(&self) -> *mut u8 {
        self.tagged.as_ptr().map_addr(|address| address & ADDRESS_MASK)
    }

    #[inline]
    fn allocation(&self) -> NonNull<u8> {
        // SAFETY: the address bits are those of an allocation.
        unsafe { NonNull::new_unchecked(self.block()) }
    }

    #[inline]
    fn header_word(&self) -> u32 {
        self.atomic_header_word().load(Ordering::Relaxed)
    }

    /// Returns the first header word. Shards that share a lent entry may each set its access clock. The other bits do
    /// not change while it is lent.
    #[inline]
    fn atomic_header_word(&self) -> &AtomicU32 {
        // SAFETY: the entry's allocation starts with this aligned word, and all access to it after construction is
        // atomic.
        unsafe { AtomicU32::from_ptr(self.block().cast::<u32>()) }
    }

    #[inline]
    fn set_header_word(&mut self, word: u32) {
        self.atomic_header_word().store(word, Ordering::Relaxed);
    }

    #[inline]
    fn lengths(&self) -> Lengths {
        // SAFETY: an entry's allocation always starts with an initialised header.
        unsafe { Lengths::read(self.block()) }
    }

    #[inline]
    fn shape(&self) -> EntryLayout {
        EntryLayout::new(self.lengths(), self.has_expiry(), Encoding::of(self.header_word()))
    }

    /// Returns the layout of an entry with an inline string. This common case is much quicker to decode than any layout.
    #[inline(always)]
    fn inline_shape(&self) -> Option<EntryLayout> {
        let is_inline = Encoding::Inline.is_in(self.header_word());
        is_inline.then(|| EntryLayout::new(self.lengths(), self.has_expiry(), Encoding::Inline))
    }

    /// Returns the value if it is an inline string.
    #[inline(always)]
    pub(super) fn inline_string(&self) -> Option<&[u8]> {
        let shape = self.inline_shape()?;
        // SAFETY: the value has this offset and length, and `&self` prevents changes to the allocation.
        Some(unsafe { std::slice::from_raw_parts(self.block().add(shape.value_at), shape.lengths.value) })
    }

    /// Returns the 14 hash bits stored in the pointer.
    #[inline]
    pub fn tag(&self) -> u16 {
        (self.tagged.addr().get() >> ADDRESS_BITS) as u16 & ((1 << TAG_BITS) - 1)
    }

    /// Prefetches the first two cache lines of the entry's allocation, which hold the header, the key and usually the
    /// value.
    pub fn prefetch(&self) {
        let block = self.block().cast_const();
        super::prefetch::line(block);
        super::prefetch::line(block.wrapping_add(64));
    }

    /// Prefetches the cache line that holds the access clock.
    #[inline]
    pub fn prefetch_header(&self) {
        super::prefetch::line(self.block().cast_const());
    }

    /// Returns whether the key has an expiry, without dereferencing the pointer.
    #[inline]
    pub fn has_expiry(&self) -> bool {
        self.tagged.addr().get() & EXPIRY_BIT != 0
    }

    /// Returns the expiry as Unix time in milliseconds.
    #[inline]
    pub fn expire_at_ms(&self) -> Option<u64> {
        let at = || self.lengths().header_bytes();
        // SAFETY: the expiry bit is set, so the field exists.
        self.has_expiry().then(|| unsafe { self.block().add(at()).cast::<u64>().read_unaligned() })
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        let lengths = self.lengths();
        let key_at = lengths.key_at(self.has_expiry());
        // SAFETY: the whole key is stored at this offset, and `&self` prevents changes to the allocation.
        unsafe { std::slice::from_raw_parts(self.block().add(key_at), lengths.key) }
    }

    #[inline]
    pub fn kind(&self) -> Kind {
        Encoding::of(self.header_word()).kind()
    }

    /// Returns the earliest expiry among the fields of a hash, the members of a set or the producers of a stream.
    #[inline(always)]
    pub(super) fn field_expiry(&self) -> Option<super::field_expiry::Deadline> {
        let may_have = Encoding::of(self.header_word()).allows_field_expiry();
        if may_have { super::field_expiry::earliest_field_expiry(self.value().warm()?) } else { None }
    }

    /// Returns the 24-bit access clock.
    #[inline]
    pub fn clock(&self) -> u32 {
        self.header_word() & CLOCK_MASK
    }

    #[inline]
    pub fn set_clock(&mut self, clock: u32) {
        self.set_header_word(self.header_word() & !CLOCK_MASK | clock & CLOCK_MASK);
    }

    /// Sets the access clock, if one is given. An LRU clock changes at most once per second, so this usually avoids
    /// dirtying the entry's cache line.
    #[inline(always)]
    pub(super) fn update_clock(&mut self, clock: Option<u32>) {
        if let Some(clock) = clock.filter(|clock| *clock != self.clock()) {
            self.set_clock(clock);
        }
    }

    /// Returns whether the entry has the mark by which a running snapshot recognises entries to skip. A new entry has
    /// none, and changing the value keeps it.
    #[inline]
    pub fn is_marked(&self) -> bool {
        self.header_word() & MARK_BIT != 0
    }

    /// Sets the snapshot mark. The entry must not be lent to another shard, which could be updating the access clock in
    /// the same header word.
    #[inline]
    pub fn set_marked(&mut self, is_marked: bool) {
        debug_assert!(!self.is_lent());
        self.set_header_word(self.header_word() & !MARK_BIT | if is_marked { MARK_BIT } else { 0 });
    }

    /// Returns the value of a plain string entry. Panics for other types and for a compressed or cold string.
    #[inline]
    pub fn string(&self) -> StrRef<'_> {
        match self.value() {
            Held::Warm(ValueRef::Str(text)) => text,
            Held::Warm(ValueRef::Compressed(_)) | Held::Cold(_) => {
                unreachable!("a compressed or cold string is read as a plain one")
            }
            Held::Warm(ValueRef::Packed(kind, _)) => unreachable!("a {} is read as a string", kind.name()),
            Held::Warm(ValueRef::Object(object)) => unreachable!("a {} is read as a string", object.kind().name()),
        }
    }

    #[inline]
    pub fn value(&self) -> Held<'_> {
        let shape = self.shape();
        let form = Encoding::of(self.header_word());
        // SAFETY: each arm reads the type that the encoding specifies, and `&self` prevents changes to the allocation.
        unsafe {
            let value = self.block().add(shape.value_at);
            let inline = |value: *mut u8| std::slice::from_raw_parts(value, shape.size - shape.value_at);
            Held::Warm(match form {
                Encoding::Int => ValueRef::Str(StrRef::Int(value.cast::<i64>().read_unaligned())),
                Encoding::Inline => ValueRef::Str(StrRef::Inline(inline(value))),
                Encoding::Shared => ValueRef::Str(StrRef::Shared(&*value.cast::<Bytes>())),
                Encoding::Growing => ValueRef::Str(StrRef::Inline(&*value.cast::<BytesMut>())),
                Encoding::Compressed => ValueRef::Compressed(self.compressed()),
                any_cold!() => return Held::Cold(&*value.cast()),
                any_packed!() => ValueRef::Packed(form.kind(), inline(value)),
                any_object!() => ValueRef::Object(&*value.cast::<*mut Object>().read_unaligned()),
            })
        }
    }

    /// Returns the collection if it is stored as an `Object` rather than as packed bytes. Panics if the entry is lent
    /// to another shard.
    #[inline]
    pub fn object_mut(&mut self) -> Option<&mut Object> {
        self.assert_not_lent();
        let shape = self.shape();
        match Encoding::of(self.header_word()) {
            any_object!() => {
                // SAFETY: this encoding stores the pointer of a box that the entry owns, and `&mut self` makes the
                // access exclusive.
                Some(unsafe { &mut *self.block().add(shape.value_at).cast::<*mut Object>().read_unaligned() })
            }
            Encoding::Int | Encoding::Inline | Encoding::Shared | Encoding::Growing | Encoding::Compressed => None,
            any_cold!() | any_packed!() => None,
        }
    }

    /// Converts a large `BytesMut` string to `Bytes` without copying, so that it can be shared. This must be done
    /// before the entry is lent to another shard.
    #[inline(always)]
    pub fn share(&mut self) {
        if Encoding::Growing.is_in(self.header_word()) && !self.is_lent() {
            self.share_growing();
        }
    }

    fn share_growing(&mut self) {
        let large =
            matches!(self.value(), Held::Warm(ValueRef::Str(StrRef::Inline(text))) if text.len() >= SHARED_BYTES);
        if large && let Ok(StoredValue::Growing(text)) = self.take_value() {
            self.replace(StoredValue::Shared(text.freeze()), self.has_expiry());
        }
    }

    /// Sets the entry to a string value with the given expiry. Reuses the allocation if its size class is unchanged.
    #[inline(always)]
    pub fn assign(&mut self, value: NewStr<'_>, expire_at_ms: Option<u64>) {
        match (StoredValue::of(value), self.inline_shape()) {
            (StoredValue::Inline(text), Some(old)) => {
                // SAFETY: `old` is the entry's layout.
                unsafe { self.replace_from(old, StoredValue::Inline(text), expire_at_ms.is_some()) }
            }
            (value, _) => self.replace(value, expire_at_ms.is_some()),
        }
        self.write_expiry(expire_at_ms);
    }

    /// Sets the entry to a collection value with the given expiry. Reuses the allocation if its size class is
    /// unchanged.
    pub fn assign_collection(&mut self, value: NewCollection<'_>, expire_at_ms: Option<u64>) {
        self.replace(value.into(), expire_at_ms.is_some());
        self.write_expiry(expire_at_ms);
    }

    pub fn set_expire_at_ms(&mut self, at_ms: Option<u64>) {
        if at_ms.is_some() != self.has_expiry() {
            self.toggle_expiry_field();
        }
        self.write_expiry(at_ms);
    }

    /// Returns the string as writable bytes, zero-extended to at least `min_length`, or `None` if it is cold.
    pub fn bytes_mut(&mut self, min_length: usize) -> Option<&mut [u8]> {
        self.assert_not_lent();
        let word = self.header_word();
        if Encoding::of(word) == Encoding::Inline && self.lengths().value >= min_length {
            self.set_header_word(word | MODIFIED_IN_PLACE_BIT);
            let shape = self.shape();
            // SAFETY: the inline value extends to the end of the allocation, and `&mut self` makes the slice exclusive.
            return Some(unsafe {
                std::slice::from_raw_parts_mut(self.block().add(shape.value_at), shape.size - shape.value_at)
            });
        }
        if Encoding::of(word) != Encoding::Growing {
            let text = match self.take_value().ok()? {
                StoredValue::Int(number) => zero_extended(itoa::Buffer::new().format(number).as_bytes(), min_length),
                StoredValue::Inline(text) => zero_extended(text, min_length),
                StoredValue::InlineOwned(text) => zero_extended(&text, min_length),
                StoredValue::Growing(text) => text,
                StoredValue::Shared(text) => match text.try_into_mut() {
                    Ok(text) => text,
                    Err(shared) => {
                        let copy = zero_extended(&shared, min_length);
                        retired::release(shared);
                        copy
                    }
                },
                StoredValue::Packed(kind, _) | StoredValue::PackedOwned(kind, _) => {
                    unreachable!("a {} is changed as a string", kind.name())
                }
                StoredValue::Object(object) => unreachable!("a {} is changed as a string", object.kind().name()),
            };
            self.replace(StoredValue::Growing(text), self.has_expiry());
        }
        let shape = self.shape();
        // SAFETY: the encoding is `Growing` here, so the value is a `BytesMut`, and `&mut self` makes the reference
        // exclusive.
        let text = unsafe { &mut *self.block().add(shape.value_at).cast::<BytesMut>() };
        if text.len() < min_length {
            text.resize(min_length, 0);
        }
        Some(text)
    }

    /// Shortens a warm string to at most `length` bytes. Its buffer keeps its capacity.
    pub(super) fn truncate_string(&mut self, length: usize) {
        if self.bytes_mut(0).is_some_and(|text| text.len() > length) {
            let mut text = match self.take_value() {
                Ok(StoredValue::Growing(text)) => text,
                Ok(StoredValue::InlineOwned(text)) => text.into(),
                _ => unreachable!("a writable string is growing or inline"),
            };
            text.truncate(length);
            self.replace(StoredValue::Growing(text), self.has_expiry());
        }
    }

    /// Returns a copy of a warm value, or the stub of a cold one. A large string is shared instead of copied.
    pub fn shared_value(&mut self) -> Result<Value, Stub> {
        self.share();
        let value = match self.value() {
            Held::Warm(value) => value,
            Held::Cold(stub) => return Err(stub.clone()),
        };
        Ok(match value {
            ValueRef::Str(StrRef::Int(number)) => Value::Int(number),
            ValueRef::Str(StrRef::Inline(text)) => Value::Str(Bytes::copy_from_slice(text)),
            ValueRef::Str(StrRef::Shared(text)) => Value::Str(text.clone()),
            ValueRef::Compressed(text) => Value::Str(text.to_vec().into()),
            ValueRef::Packed(kind, bytes) => Value::Packed(kind, Bytes::copy_from_slice(bytes)),
            ValueRef::Object(object) => Value::Object(Box::new(object.clone())),
        })
    }

    /// Returns a new entry with the same key and a copy of the value.
    pub fn duplicate(&mut self) -> Entry {
        self.share();
        let value = match self.value() {
            Held::Warm(ValueRef::Str(StrRef::Int(number))) => StoredValue::Int(number),
            Held::Warm(ValueRef::Str(StrRef::Inline(text))) if Encoding::of(self.header_word()) == Encoding::Inline => {
                StoredValue::Inline(text)
            }
            Held::Warm(ValueRef::Str(StrRef::Inline(text))) => StoredValue::Growing(text.into()),
            Held::Warm(ValueRef::Str(StrRef::Shared(text))) => StoredValue::Shared(text.clone()),
            Held::Cold(stub) => return self.with_stub(stub.clone(), self.decompressed_len()),
            Held::Warm(ValueRef::Compressed(_)) => return self.duplicate_compressed(),
            Held::Warm(ValueRef::Packed(kind, bytes)) => StoredValue::Packed(kind, bytes),
            Held::Warm(ValueRef::Object(object)) => StoredValue::Object(Box::new(object.clone())),
        };
        let mut copy = Self::from_stored(self.tag(), self.key(), value, self.expire_at_ms(), self.clock());
        copy.set_header_word(copy.header_word() | self.header_word() & MODIFIED_IN_PLACE_BIT);
        copy
    }

    /// Lets go of a long string that a [duplicate](Entry::duplicate) may share with its key. Dropping the duplicate would
    /// count that string as [retired].
    pub(super) fn unshare(&mut self) {
        if Encoding::of(self.header_word()) == Encoding::Shared {
            drop(self.take_value());
        }
    }

    /// Consumes the entry and returns its warm value, or the stub of a cold one.
    pub fn into_value(mut self) -> Result<Value, Stub> {
        Ok(match self.take_value()? {
            StoredValue::Int(number) => Value::Int(number),
            StoredValue::Inline(text) => Value::Str(Bytes::copy_from_slice(text)),
            StoredValue::InlineOwned(text) | StoredValue::Shared(text) => Value::Str(text),
            StoredValue::Growing(text) => Value::Str(text.freeze()),
            StoredValue::Packed(kind, bytes) => Value::Packed(kind, Bytes::copy_from_slice(bytes)),
            StoredValue::PackedOwned(kind, bytes) => Value::Packed(kind, bytes),
            StoredValue::Object(object) => Value::Object(object),
        })
    }

    /// Returns the encoding name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        let word = self.header_word();
        match Encoding::of(word) {
            Encoding::Int => "int",
            Encoding::Inline if word & MODIFIED_IN_PLACE_BIT == 0 && self.lengths().value <= EMBEDDED_BYTES => "embstr",
            Encoding::Inline | Encoding::Shared | Encoding::Growing | Encoding::Compressed => RAW_ENCODING_NAME,
            Encoding::ColdString | Encoding::ColdJson => RAW_ENCODING_NAME,
            Encoding::ColdHash if self.stub().is_some_and(|stub| stub.is_table()) => "hashtable",
            Encoding::ColdHash => "listpack",
            any_packed!() => match self.value() {
                Held::Warm(ValueRef::Packed(kind, bytes)) => crate::types::packed_encoding(kind, bytes),
                Held::Warm(_) | Held::Cold(_) => {
                    unreachable!("a packed encoding holds bytes")
                }
            },
            any_object!() => match self.value() {
                Held::Warm(ValueRef::Object(object)) => object.encoding(),
                Held::Warm(_) | Held::Cold(_) => {
                    unreachable!("a full encoding holds an object")
                }
            },
        }
    }

    /// Returns the size that MEMORY USAGE reports.
    pub(super) fn usage_bytes(&self) -> usize {
        /// Table overhead per entry: a pointer and a fingerprint byte.
        const TABLE_SLOT_BYTES: usize = 9;
        self.heap_bytes() + TABLE_SLOT_BYTES
    }

    /// Returns the total size of the entry's allocations, rounded as the allocator rounds them.
    pub fn heap_bytes(&self) -> usize {
        let shape = self.shape();
        // SAFETY: each arm reads the type that the encoding specifies.
        let own = unsafe {
            let value = self.block().add(shape.value_at);
            match Encoding::of(self.header_word()) {
                Encoding::Int | Encoding::Inline | any_cold!() => 0,
                any_packed!() => 0,
                any_object!() => {
                    good_size(size_of::<Object>()) + (*value.cast::<*mut Object>().read_unaligned()).heap_bytes()
                }
                Encoding::Compressed => self.tail_heap_bytes(),
                Encoding::Shared => good_size((*value.cast::<Bytes>()).len()),
                Encoding::Growing => good_size((*value.cast::<BytesMut>()).capacity()),
            }
        };
        slab::block_bytes(shape.size) + own
    }

    #[inline]
    fn write_expiry(&mut self, expire_at_ms: Option<u64>) {
        self.assert_not_lent();
        if let Some(at_ms) = expire_at_ms {
            debug_assert!(self.has_expiry());
            let at = self.lengths().header_bytes();
            // SAFETY: the caller has made room for the expiry field.
            unsafe { self.block().add(at).cast::<u64>().write_unaligned(at_ms) }
        }
    }

    /// Moves the value out, leaving an empty inline value and shrinking the entry's allocation to fit. A cold entry
    /// stays unchanged, and returns a copy of its stub.
    fn take_value(&mut self) -> Result<StoredValue<'static>, Stub> {
        self.assert_not_lent();
        let shape = self.shape();
        // SAFETY: each arm moves out the type that the encoding specifies, and `forget_value` then marks the value as
        // empty.
        unsafe {
            let value = self.block().add(shape.value_at);
            let taken = match Encoding::of(self.header_word()) {
                Encoding::Int => StoredValue::Int(value.cast::<i64>().read_unaligned()),
                Encoding::Inline => {
                    let text = std::slice::from_raw_parts(value, shape.size - shape.value_at);
                    StoredValue::InlineOwned(Bytes::copy_from_slice(text))
                }
                Encoding::Shared => StoredValue::Shared(value.cast::<Bytes>().read()),
                Encoding::Growing => StoredValue::Growing(value.cast::<BytesMut>().read()),
                Encoding::Compressed => {
                    let text = self.compressed().to_vec();
                    self.drop_compressed();
                    StoredValue::Shared(text.into())
                }
                any_cold!() => return Err((*value.cast::<Stub>()).clone()),
                form @ any_packed!() => {
                    let bytes = std::slice::from_raw_parts(value, shape.size - shape.value_at);
                    StoredValue::PackedOwned(form.kind(), Bytes::copy_from_slice(bytes))
                }
                any_object!() => StoredValue::Object(Box::from_raw(value.cast::<*mut Object>().read_unaligned())),
            };
            self.forget_value(shape);
            Ok(taken)
        }
    }

    /// Replaces the value with an empty inline one, without dropping the old value.
    ///
    /// # Safety
    /// `shape` is the entry's current layout, and anything the value owned has been moved out or dropped.
    unsafe fn forget_value(&mut self, shape: EntryLayout) {
        let empty = EntryLayout::new(Lengths { value: 0, ..shape.lengths }, self.has_expiry(), Encoding::Inline);
        // SAFETY: the allocation shrinks to end after the key, and the header is rewritten to match.
        unsafe {
            self.resize_block(shape.size, empty.size);
            self.write_value(empty, StoredValue::Inline(&[]));
        }
    }

    /// Replaces the value, and adds or removes the expiry field. If the field is added, the caller must write it.
    fn replace(&mut self, value: StoredValue<'_>, with_expiry: bool) {
        // SAFETY: this is the entry's layout.
        unsafe { self.replace_from(self.shape(), value, with_expiry) }
    }

    /// The body of [`Entry::replace`]. Little of it remains in a caller that knows the encodings.
    ///
    /// # Safety
    /// `old` is the entry's current layout.
    #[inline(always)]
    unsafe fn replace_from(&mut self, old: EntryLayout, value: StoredValue<'_>, with_expiry: bool) {
        self.assert_not_lent();
        let Some(lengths) = old.lengths.with_value(value.inline_length()) else {
            return self.reallocate_wide(value, with_expiry);
        };
        let new = EntryLayout::new(lengths, with_expiry, value.encoding());
        // SAFETY: the old value is dropped once. While the key is moved, the allocation is large enough for both the
        // old and the new layout. It has the new size when the header is written.
        unsafe {
            if !Encoding::Inline.is_in(self.header_word()) {
                self.drop_value_in_place(old);
            }
            if new.size > old.size {
                self.resize_block(old.size, new.size);
            }
            if new.key_at != old.key_at {
                let block = self.block();
                ptr::copy(block.add(old.key_at), block.add(new.key_at), lengths.key);
                self.flip_expiry_bit();
            }
            if new.size < old.size {
                self.resize_block(old.size, new.size);
            }
            self.write_value(new, value);
        }
    }

    /// Replaces the value by reallocating the entry with a wide header, which has 32-bit length fields.
    #[cold]
    fn reallocate_wide(&mut self, value: StoredValue<'_>, with_expiry: bool) {
        let expire_at_ms = with_expiry.then(|| self.expire_at_ms().unwrap_or_default());
        let mut wide = Self::from_stored(self.tag(), self.key(), value, expire_at_ms, self.clock());
        wide.set_marked(self.is_marked());
        *self = wide;
    }

    /// Adds or removes the expiry field. Key and value shift together by 8 bytes, which preserves the value's
    /// alignment.
    fn toggle_expiry_field(&mut self) {
        self.assert_not_lent();
        let old = self.shape();
        let new = EntryLayout::new(old.lengths, !self.has_expiry(), Encoding::of(self.header_word()));
        // SAFETY: while the key and value are moved, the allocation is large enough for both the old and the new
        // layout. Flipping the pointer's expiry bit afterwards makes the pointer describe the new layout.
        unsafe {
            if new.size > old.size {
                self.resize_block(old.size, new.size);
            }
            let block = self.block();
            ptr::copy(block.add(old.key_at), block.add(new.key_at), old.size - old.key_at);
            if new.size < old.size {
                self.resize_block(old.size, new.size);
            }
        }
        self.flip_expiry_bit();
    }

    fn flip_expiry_bit(&mut self) {
        self.set_pointer_tag_bits(self.tagged.addr().get() & !ADDRESS_MASK ^ EXPIRY_BIT);
    }

    fn set_pointer_tag_bits(&mut self, bits: usize) {
        let block = self.tagged.as_ptr().map_addr(|address| address & ADDRESS_MASK | bits);
        let Some(tagged) = NonNull::new(block) else { unreachable!("a block at address 0") };
        self.tagged = tagged;
    }

    /// Reallocates the entry from `old` to `new` bytes.
    ///
    /// # Safety
    /// `old` is the current size of the allocation, and the caller must update the header to match `new`.
    #[inline]
    unsafe fn resize_block(&mut self, old: usize, new: usize) {
        if old == new {
            return;
        }
        // SAFETY: the caller guarantees that the allocation has `old` bytes.
        let moved = unsafe { slab::resize(self.allocation(), old, new) };
        self.tagged = tag_pointer(moved, self.tagged.addr().get() & !ADDRESS_MASK);
    }

    /// Writes the value, its encoding and the lengths.
    ///
    /// # Safety
    /// The entry's allocation has the layout `shape`, which was computed for this value, and holds no value that owns
    /// memory.
    #[inline(always)]
    unsafe fn write_value(&mut self, shape: EntryLayout, value: StoredValue<'_>) {
        let word = self.header_word() & (CLOCK_MASK | MARK_BIT) | (value.encoding() as u32) << Encoding::SHIFT;
        self.set_header_word(word);
        // SAFETY: the caller guarantees that the allocation has the layout `shape`, in which `value_at` is aligned for
        // a `Bytes` or `BytesMut`.
        unsafe {
            shape.lengths.write(self.block());
            let at = self.block().add(shape.value_at);
            match value {
                StoredValue::Int(number) => at.cast::<i64>().write_unaligned(number),
                StoredValue::Inline(text) | StoredValue::Packed(_, text) => {
                    ptr::copy_nonoverlapping(text.as_ptr(), at, text.len())
                }
                StoredValue::InlineOwned(text) | StoredValue::PackedOwned(_, text) => {
                    ptr::copy_nonoverlapping(text.as_ptr(), at, text.len())
                }
                StoredValue::Object(object) => at.cast::<*mut Object>().write_unaligned(Box::into_raw(object)),
                StoredValue::Shared(text) => at.cast::<Bytes>().write(text),
                StoredValue::Growing(text) => at.cast::<BytesMut>().write(text),
            }
        }
    }

    /// Drops any memory that the value owns outside the entry's allocation.
    ///
    /// # Safety
    /// `shape` is the entry's current layout. The caller must then overwrite the value or free the allocation.
    #[inline]
    unsafe fn drop_value_in_place(&mut self, shape: EntryLayout) {
        // SAFETY: drops the type that the encoding specifies, exactly once.
        unsafe {
            let value = self.block().add(shape.value_at);
            match Encoding::of(self.header_word()) {
                Encoding::Int | Encoding::Inline => {}
                any_packed!() => {}
                any_object!() => {
                    lazy_free::free_later(Box::from_raw(value.cast::<*mut Object>().read_unaligned()));
                }
                Encoding::Compressed => self.drop_compressed(),
                any_cold!() => self.drop_stub(),
                Encoding::Shared => retired::release(value.cast::<Bytes>().read()),
                Encoding::Growing => value.cast::<BytesMut>().drop_in_place(),
            }
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.is_lent() {
            return;
        }
        let shape = self.shape();
        // SAFETY: the entry owns its allocation, whose layout is `shape`. The entry is not lent, so no other shard
        // refers to it.
        unsafe {
            self.drop_value_in_place(shape);
            slab::free(self.allocation(), shape.size);
        }
    }
}

#[inline]
fn tag_pointer(block: NonNull<u8>, bits: usize) -> NonNull<u8> {
    // Linux returns addresses above 48 bits only on explicit request.
    assert!(block.addr().get() <= ADDRESS_MASK, "an address of more than 48 bits");
    block.map_addr(|address| address | bits)
}

fn zero_extended(text: &[u8], min_length: usize) -> BytesMut {
    let mut long = BytesMut::zeroed(text.len().max(min_length));
    long[..text.len()].copy_from_slice(text);
    long
}

#[cfg(test)]
mod tests;
