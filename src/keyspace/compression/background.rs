//! Compression between commands, in steps of at most one block.
//!
//! A *pass* visits every entry. It compresses the strings that were not used since the previous pass, and clears the
//! "used" flag of the others. Passes repeat only while hot strings remain. A string of several blocks becomes a *job*,
//! which takes one step per block.

use bytes::Bytes;

use super::{Compressor, compress};
use crate::keyspace::entry::Entry;
use crate::keyspace::entry::compressed::HEADER_BYTES;
use crate::keyspace::hand::Hand;
use crate::keyspace::hash::Hasher;
use crate::keyspace::segment::Segment;
use crate::keyspace::{KeyHash, Keyspace, StrRef};
use crate::types::compressed::{BLOCK_BYTES, append_blocks};

/// The time between two passes. A hot string is compressed after one to two such times without a use.
pub(super) const PASS_INTERVAL_MS: u64 = 5000;
/// The time between two passes while hot strings exceed their share of scarce memory.
const SHORT_PASS_INTERVAL_MS: u64 = 500;
/// The bytes that one step of a pass compresses, which takes about 0.15 ms. A longer string gets a step of its own.
pub(super) const MAX_BYTES_PER_STEP: usize = 32 << 10;
/// The entries and segments that one step visits, which takes about 50 µs.
const MAX_VISITS_PER_STEP: usize = 1024;
/// If strings were kept from becoming hot, a pass compresses one in this many hot strings. The strings that are read
/// most often are the first to take the room.
const ROTATED_ONE_IN: usize = 8;

/// What a step of background compression did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionStep {
    Compressed,
    /// It only looked for strings to compress.
    Searched,
    /// There is nothing to do now.
    Idle,
}

/// The progress of a pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    hand: Hand,
    /// The total length of the hot strings that were visited and left plain.
    kept_bytes: usize,
    /// The total length of the hot strings that were compressed, and the least total to compress.
    shed_bytes: usize,
    rotated_bytes: usize,
    /// [`Compressor::hot_bytes`] when the pass began.
    hot_bytes_before: usize,
}

/// A long string that is partly compressed.
#[derive(Debug)]
pub(super) struct Job {
    db: usize,
    hash: KeyHash,
    /// The string. While this reference exists, a write must give the entry another allocation.
    text: Bytes,
    done_bytes: usize,
    stored: Vec<u8>,
}

impl Job {
    fn of(entry: &mut Entry, db: usize, hash: KeyHash) -> Option<Job> {
        entry.compressible()?;
        entry.share();
        let StrRef::Shared(text) = entry.string() else { return None };
        Some(Job { db, hash, text: text.clone(), done_bytes: 0, stored: vec![0; HEADER_BYTES] })
    }
}

impl Compressor {
    /// Returns whether [`Keyspace::compress_some`] has work.
    pub fn has_work(&self, now_ms: u64) -> bool {
        let interval_ms = if self.has_excess() { SHORT_PASS_INTERVAL_MS } else { PASS_INTERVAL_MS };
        let is_pass_due = self.needs_pass && now_ms.abs_diff(self.last_pass_ms) >= interval_ms;
        is_pass_due || self.pass.is_some() || self.job.is_some() || !self.queue.is_empty()
    }

    fn has_excess(&self) -> bool {
        self.limits.is_short && self.hot_bytes > self.limits.share_bytes
    }

    fn begin_pass(&mut self) -> Pass {
        self.needs_pass = false;
        let rotates = std::mem::take(&mut self.has_refused) && self.limits.credit_bytes > 0;
        let rotated_bytes = if rotates { self.hot_bytes / ROTATED_ONE_IN } else { 0 };
        Pass { rotated_bytes, hot_bytes_before: self.hot_bytes, ..Pass::default() }
    }

    fn end_pass(&mut self, pass: &Pass, now_ms: u64) {
        // Strings that became hot during the pass may be counted twice, until the next pass.
        let added_bytes = (self.hot_bytes + pass.shed_bytes).saturating_sub(pass.hot_bytes_before);
        self.hot_bytes = pass.kept_bytes + added_bytes;
        self.last_pass_ms = now_ms;
    }

    /// Compresses the cold strings of a segment, and adds their lengths to `spent_bytes`. Returns false if the step
    /// must end first. The next step then starts the segment again, because its entries may have moved.
    fn compress_segment(
        &mut self,
        segment: &mut Segment,
        hasher: &Hasher,
        pass: &mut Pass,
        spent_bytes: &mut usize,
    ) -> bool {
        segment.iter().for_each(Entry::prefetch);
        for entry in segment.iter_mut().filter(|entry| !entry.is_lent()) {
            let Some(length) = entry.compressible().map(<[u8]>::len) else { continue };
            if entry.is_used() && !self.has_excess() && pass.shed_bytes >= pass.rotated_bytes {
                continue;
            }
            if *spent_bytes > 0 && *spent_bytes + length > MAX_BYTES_PER_STEP {
                return false;
            }
            if entry.is_used() {
                pass.shed_bytes += length;
                self.hot_bytes = self.hot_bytes.saturating_sub(length);
            }
            if length > BLOCK_BYTES {
                let hash = hasher.hash(entry.key());
                self.job = Job::of(entry, pass.hand.table, hash);
                return false;
            }
            compress(entry, &mut self.stored);
            *spent_bytes += length;
        }
        true
    }

    /// Starts a new period of observation for the strings of a segment that stay plain.
    fn age_segment(&mut self, segment: &mut Segment, pass: &mut Pass) {
        for entry in segment.iter_mut() {
            let Some(length) = entry.compressible().map(<[u8]>::len) else { continue };
            pass.kept_bytes += length;
            self.needs_pass = true;
            if !entry.is_lent() {
                entry.clear_used();
            }
        }
    }
}

impl Keyspace {
    /// Runs one step of background compression.
    pub fn compress_some(&mut self, now_ms: u64) -> CompressionStep {
        if !self.compressor.has_work(now_ms) {
            return CompressionStep::Idle;
        }
        self.absent_tables.iter_mut().for_each(|absent| absent.has_missed_compression = true);
        if let Some(job) = self.compressor.job.take() {
            self.continue_job(job);
            CompressionStep::Compressed
        } else if let Some((db, hash)) = self.compressor.queue.pop_front() {
            self.compressor.job = self.entry_to_compress(db, hash).and_then(|entry| Job::of(entry, db, hash));
            CompressionStep::Compressed
        } else {
            self.continue_pass(now_ms)
        }
    }

    fn continue_job(&mut self, mut job: Job) {
        let end = job.text.len().min(job.done_bytes + BLOCK_BYTES);
        append_blocks(&mut job.stored, &job.text[job.done_bytes..end]);
        job.done_bytes = end;
        let Some(entry) = self.entry_to_compress(job.db, job.hash) else { return };
        if !entry.compressible().is_some_and(|text| std::ptr::eq(text, &*job.text)) {
            // The command that changed the string has queued it or requested a pass.
        } else if end == job.text.len() {
            entry.store_compressed(&job.stored);
        } else {
            self.compressor.job = Some(job);
        }
    }

    /// Returns the entry with this hash, unless it has left the keyspace or is lent.
    fn entry_to_compress(&mut self, db: usize, hash: KeyHash) -> Option<&mut Entry> {
        let table = &mut self.tables[db];
        let place = self.slots.contains(hash.slot).then(|| table.find_hash(&self.hasher, hash))??;
        let entry = table.entry_mut(place);
        if entry.is_lent() {
            self.compressor.request_pass();
            return None;
        }
        Some(entry)
    }

    fn continue_pass(&mut self, now_ms: u64) -> CompressionStep {
        let compressor = &mut self.compressor;
        let mut pass = compressor.pass.take().unwrap_or_else(|| compressor.begin_pass());
        let (mut visits, mut spent_bytes) = (0, 0);
        loop {
            let Some((segment, next)) = pass.hand.segment(self.tables.iter_mut()) else {
                compressor.end_pass(&pass, now_ms);
                break;
            };
            if visits >= MAX_VISITS_PER_STEP
                || !compressor.compress_segment(segment, &self.hasher, &mut pass, &mut spent_bytes)
            {
                compressor.pass = Some(pass);
                break;
            }
            compressor.age_segment(segment, &mut pass);
            visits += segment.len() + 1;
            pass.hand = next;
        }
        if spent_bytes > 0 || compressor.job.is_some() {
            CompressionStep::Compressed
        } else {
            CompressionStep::Searched
        }
    }
}
