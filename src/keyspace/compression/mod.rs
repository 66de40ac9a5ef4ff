//! `value-compression`: decides which strings are stored compressed, and reads those that are.
//!
//! A new string is *cold* and is compressed, unless it replaces a hot one. [`HOT_READS`] reads within a short time make
//! it *hot*: it is stored plain, as far as [`HotLimits`] allow. A string that is modified in place is hot too. The
//! [`background`] work compresses strings that are no longer used, and those too long to compress within a command.
//!
//! A string that shrinks too little stays plain, and is not tried again until it changes. A read of a compressed string
//! decompresses it for that command. GETRANGE and GETBIT decompress only the blocks that they need, and STRLEN is not a
//! read.
//!
//! Invariants
//! - Compression changes no value, so it is not logged, notifies no client and needs no key lock. It skips lent
//!   entries.
//! - A single read never changes how a value is stored.
//! - While compression is on, every compressible string is queued, ahead of a running pass, or `needs_pass` is set.
//! - Compressed strings stay readable when compression is turned off.

mod background;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

pub use background::CompressionStep;
use background::{Job, Pass};

use super::entry::Entry;
use super::entry::compressed::{HEADER_BYTES, MIN_VALUE_BYTES};
use super::{KeyHash, SHARED_BYTES, StrRef};
use crate::base::memory;
use crate::types::compressed::{BLOCK_BYTES, append_blocks};

/// The number of reads within [`HOT_WINDOW_TICKS`] that make a value hot. Compressing it again costs about as much as
/// these reads.
const HOT_READS: u16 = 4;
/// About two seconds.
const HOT_WINDOW_TICKS: u16 = 8;
const TICK_MS: u64 = 256;
/// A compressed value records its reads in 16 bits: their number in these low bits, and the tick of the first above.
const READ_COUNT_BITS: u32 = 2;
const _: () = assert!(HOT_READS <= 1 << READ_COUNT_BITS);

/// The longest string that is compressed by the command that stores it, which takes about half a millisecond.
const MAX_IMMEDIATE_BYTES: usize = 2 * BLOCK_BYTES;
/// The number of longer strings that can wait for compression. Further ones are compressed by the command that
/// stores them, or a fast writer would fill the memory with plain values.
const MAX_QUEUED_KEYS: usize = 8;

/// The limits on the memory that hot values take from the cache. The default allows no value to become hot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HotLimits {
    /// Any value may become hot while the process uses less memory than this.
    pub ceiling_bytes: usize,
    /// Above the ceiling, the total length of this keyspace's hot values.
    pub share_bytes: usize,
    /// Above the ceiling, the total length of the values that may become hot until the limits are set again.
    pub credit_bytes: usize,
    /// Whether memory is so short that hot values beyond the share are compressed.
    pub is_short: bool,
}

/// The compression state of one keyspace.
#[derive(Debug, Default)]
pub struct Compressor {
    pub(super) is_on: bool,
    /// Whether no client is served, so that strings of any length are compressed when they are stored.
    is_loading: bool,
    limits: HotLimits,
    /// An estimate of the total length of the hot values, which each pass corrects.
    hot_bytes: usize,
    /// Whether the limits have kept a value from becoming hot since the last pass began.
    has_refused: bool,

    /// The database and hash of long strings that were stored recently.
    queue: VecDeque<(usize, KeyHash)>,
    job: Option<Job>,
    pass: Option<Pass>,
    needs_pass: bool,
    last_pass_ms: u64,

    /// The output of compression.
    stored: Vec<u8>,
    /// The most recently decompressed short string.
    short: Vec<u8>,
    /// The most recently decompressed long string, which a reply can share.
    long: Bytes,
}

/// How much a string was in use before it was replaced.
#[derive(Clone, Copy)]
pub(super) enum Heat {
    Hot,
    /// The recent reads of a compressed string, or 0.
    Cold(u16),
}

impl Heat {
    pub(super) fn of(entry: &Entry) -> Heat {
        match entry.compressible() {
            Some(_) if entry.is_used() => Heat::Hot,
            None if entry.is_compressed() => Heat::Cold(entry.reads()),
            Some(_) | None => Heat::Cold(0),
        }
    }
}

impl Compressor {
    /// Turns compression on or off. Existing strings are compressed in the background.
    #[inline]
    pub fn set_on(&mut self, is_on: bool) {
        if is_on != self.is_on {
            *self = Self { is_on, needs_pass: is_on, limits: self.limits, ..Self::default() };
        }
    }

    pub fn set_loading(&mut self, is_loading: bool) {
        self.is_loading = is_loading;
    }

    pub fn set_limits(&mut self, limits: HotLimits) {
        self.limits = limits;
    }

    /// Frees the buffers, which are allocated again on demand.
    pub fn free_buffers(&mut self) {
        (self.stored, self.short, self.long) = Default::default();
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
    }

    /// Records that the keyspace may have gained compressible strings.
    pub(super) fn request_pass(&mut self) {
        self.needs_pass = self.is_on;
    }

    /// Returns whether a string of this length needs [`Compressor::on_stored`].
    #[inline]
    pub(super) fn wants(&self, length: usize) -> bool {
        self.is_on && length >= MIN_VALUE_BYTES
    }

    /// Handles a string that was just stored in place of one with the given heat. If it stays compressible, its owner
    /// must call [`Compressor::schedule`].
    pub(super) fn on_stored(&mut self, entry: &mut Entry, heat: Heat) {
        let Some(length) = entry.compressible().map(<[u8]>::len) else { return };
        match heat {
            Heat::Hot => entry.set_used(),
            Heat::Cold(reads) if length <= MAX_IMMEDIATE_BYTES || self.is_loading => {
                compress(entry, &mut self.stored);
                if entry.is_compressed() {
                    entry.set_reads(reads);
                }
            }
            Heat::Cold(_) => {}
        }
    }

    /// Arranges for an entry to be compressed in the background, if it is compressible. If the background is behind with
    /// long strings, compresses it now.
    pub(super) fn schedule(&mut self, entry: &mut Entry, db: usize, hash: KeyHash) {
        let Some(length) = entry.compressible().map(<[u8]>::len) else { return };
        if length <= MAX_IMMEDIATE_BYTES || entry.is_used() {
            self.request_pass();
        } else if self.queue.len() < MAX_QUEUED_KEYS {
            self.queue.push_back((db, hash));
        } else {
            compress(entry, &mut self.stored);
        }
    }

    /// Compresses a string that is about to be spilled. Its size in the file must not depend on timing, or a replica or
    /// a restart would need more room than the primary.
    pub(super) fn on_spill(&mut self, entry: &mut Entry) {
        if self.is_on {
            compress(entry, &mut self.stored);
        }
    }

    /// Prepares a string for a modification in place that extends it to `min_length`.
    pub(super) fn on_modify(&mut self, entry: &mut Entry, min_length: usize) {
        let was_compressed = entry.is_compressed();
        let Some(length) = entry.bytes_mut(min_length).map(|text| text.len()) else { return };
        entry.clear_incompressible();
        if entry.compressible().is_some() {
            entry.set_used();
            self.hot_bytes += if was_compressed { length } else { 0 };
            self.request_pass();
        }
    }

    /// Counts a read of an entry of any type, which may make it hot.
    #[inline]
    pub(super) fn on_read(&mut self, entry: &mut Entry, now_ms: u64) {
        if entry.is_used() || entry.is_lent() {
            return;
        }
        if entry.is_compressed() {
            self.on_compressed_read(entry, now_ms);
        } else if entry.compressible().is_some() {
            entry.set_used();
        }
    }

    fn on_compressed_read(&mut self, entry: &mut Entry, now_ms: u64) {
        let now = ((now_ms / TICK_MS) as u16) << READ_COUNT_BITS;
        let count = entry.reads() % (1 << READ_COUNT_BITS);
        let first = entry.reads() - count;
        if count == 0 || now.wrapping_sub(first) >> READ_COUNT_BITS >= HOT_WINDOW_TICKS {
            entry.set_reads(now + 1);
        } else if count + 1 < HOT_READS {
            entry.set_reads(first + count + 1);
        } else if self.admit_hot(entry.compressed().plain_len()) {
            entry.decompress();
            entry.set_used();
            self.request_pass();
        } else {
            self.has_refused = true;
            entry.set_reads(0);
        }
    }

    /// Returns whether a value of this length may become hot, and counts it if so.
    fn admit_hot(&mut self, length: usize) -> bool {
        let limits = &mut self.limits;
        if memory::data_bytes() + length > limits.ceiling_bytes {
            if limits.credit_bytes < length || self.hot_bytes + length > limits.share_bytes {
                return false;
            }
            limits.credit_bytes -= length;
        }
        // While compression is off, all values may become plain in the end.
        self.hot_bytes += if self.is_on { length } else { 0 };
        true
    }

    /// Keeps a value from the tier for the running command, like a decompressed one.
    pub(super) fn keep(&mut self, bytes: Vec<u8>) -> &Bytes {
        self.long = bytes.into();
        &self.long
    }

    /// Decompresses at least `range` of a compressed entry. Returns those bytes and the range's position in them.
    pub(super) fn read(&mut self, entry: &Entry, range: Range<usize>) -> (StrRef<'_>, Range<usize>) {
        if range.is_empty() {
            return (StrRef::Inline(&[]), 0..0);
        }
        let text = entry.compressed();
        let blocks = text.blocks_around(&range);
        let within = range.start - blocks.start..range.end - blocks.start;
        if range.len() >= SHARED_BYTES {
            let mut long = vec![0; blocks.len()];
            text.decompress(blocks.start, &mut long);
            self.long = long.into();
            return (StrRef::Shared(&self.long), within);
        }
        if self.short.len() < blocks.len() {
            self.short.resize(blocks.len(), 0);
        }
        let short = &mut self.short[..blocks.len()];
        text.decompress(blocks.start, short);
        (StrRef::Inline(short), within)
    }
}

/// Compresses an entry in one step, if it is compressible. `stored` is a reusable buffer.
pub(super) fn compress(entry: &mut Entry, stored: &mut Vec<u8>) {
    let Some(text) = entry.compressible() else { return };
    stored.resize(HEADER_BYTES, 0);
    append_blocks(stored, text);
    entry.store_compressed(stored);
}

#[cfg(test)]
mod tests;
