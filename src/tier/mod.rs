//! The SSD tier's storage: one scratch file for the node's cold values, without syncs or recovery.
//!
//! The file consists of *extents*, each written once as a whole. A [`Packer`] appends a value to them as one or more
//! *records*, and returns its [`Stub`]. A [`Reader`] fetches records in the background. Both queue [`Job`]s, which
//! `runtime/storage.rs` runs, but a shard runs short reads itself. `reclaiming.rs` chooses the extents to empty.
//!
//! Invariants
//! - An extent is reused only after its last stub has been dropped, so a stub always names the same bytes.
//! - An extent keeps its buffer, and serves reads from it, until a write has succeeded.
//! - A record's checksum covers its position and its extent's serial number. Bytes that fail it are never returned.
//!
//! Knows nothing about keys, shards or which values are cold.

mod extents;
mod faults;
mod file;
mod jobs;
mod reader;
mod reclaiming;
mod record;
mod stats;
#[expect(unsafe_code)]
mod stub;

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use extents::Extents;
pub use extents::{EXTENT_BYTES, LIVE_PERCENT};
use faults::Faults;
pub use file::MAX_IO_RETRIES;
use file::TierFile;
pub(crate) use file::{Blocks, check_file_system};
pub(crate) use jobs::{Job, OverdueRing, Write};
pub use jobs::{MAX_UNWRITTEN_EXTENTS, WRITE_STALL_MS};
use jobs::{PendingRead, Queue};
pub use reader::{MAX_FETCHING_BYTES, MAX_SHORT_FETCH_BYTES};
pub(crate) use reader::{Read, Reader, Values, max_fetching_bytes};
pub use reclaiming::MAX_DRAINED_PERCENT;
use reclaiming::Rounds;
pub use record::{MAX_VALUE_BYTES, MIN_COLD_BYTES};
pub(crate) use record::{Packer, UNREADABLE, Unreadable, accepts_length};
use stats::Stats;
pub(crate) use stub::Stub;

use crate::base::margin::Margin;
use crate::base::{clock, memory};

#[deprecated(note = "a value may span extents; use `MAX_VALUE_BYTES`")]
pub const MAX_VALUE_DIVISOR: usize = 4;
/// The least time between two lines of the log about failed reads.
const READ_ERROR_LOG_MS: u64 = 10_000;

/// Each read of a cold hash table builds it anew, which takes about half a millisecond at this size.
pub const MAX_COLD_FIELDS: usize = 4096;
pub const MIN_SIZE_BYTES: u64 = 16 << 20;

static TIER: OnceLock<Tier> = OnceLock::new();

pub(crate) struct Tier {
    pub file: TierFile,
    pub extents: Extents,
    pub rounds: Rounds,
    pub queue: Queue,
    pub faults: Faults,
    stats: Stats,
    /// The number of shards that expect to free memory by spilling.
    spillers: AtomicUsize,
    /// The most data that the node keeps in memory.
    limit_bytes: AtomicUsize,
    next_read_error_ms: AtomicU64,
}

/// Finds what would stop [`open`], as far as that is possible without creating the file.
pub(crate) fn check(dir: &Path, size_bytes: u64) -> Result<(), String> {
    if size_bytes < MIN_SIZE_BYTES {
        return Err(format!("'tier-dir' needs a 'tier-size' of at least {}mb.", MIN_SIZE_BYTES >> 20));
    }
    file::check_room(dir, size_bytes).map_err(|error| file::explain(dir, size_bytes, &error))
}

/// Creates the process's tier. The error is meant for the operator.
pub(crate) fn open(dir: &Path, size_bytes: u64) -> Result<&'static Tier, String> {
    check(dir, size_bytes)?;
    let file = TierFile::create(dir, size_bytes).map_err(|error| file::explain(dir, size_bytes, &error))?;
    Ok(TIER.get_or_init(|| Tier::new(file, size_bytes)))
}

/// Returns the process's tier. It is global, because a stub has no room to name it.
#[inline]
pub(crate) fn get() -> Option<&'static Tier> {
    #[cfg(test)]
    if let Some(tier) = tests::OWN_TIER.get() {
        return Some(tier);
    }
    TIER.get()
}

fn opened() -> &'static Tier {
    get().expect("stubs and jobs exist only with a tier")
}

/// Returns whether a load or a primary's stream must wait for spilling. It waits for a failing disk only once the
/// container or machine is nearly full.
#[inline]
pub(crate) fn is_behind() -> bool {
    get().is_some_and(|tier| {
        (tier.has_spillers() || tier.queue.is_failing(clock::steady_ms()) && is_memory_nearly_full())
            && tier.is_above_limit()
    })
}

/// Returns whether the data exceeds its limit because deleted values still occupy the file. It is false for a file that
/// is too small for its live values, where waiting would not help.
pub(crate) fn awaits_free_extents() -> bool {
    get().is_some_and(|tier| {
        !tier.extents.has_room() && tier.value_bytes() < tier.extents.capacity_bytes() && tier.is_above_limit()
    })
}

/// Returns whether further data would endanger the container or machine.
pub(crate) fn is_memory_nearly_full() -> bool {
    memory::data_bytes() > Margin::now().safe_data_bytes()
}

/// Returns about the size of the cold values without compression.
pub(crate) fn plain_bytes() -> usize {
    get().map_or(0, |tier| tier.stats.plain_bytes.load(Relaxed) as usize)
}

/// Returns whether the node has keys whose values are unreadable.
pub(crate) fn has_lost_values() -> bool {
    get().is_some_and(|tier| tier.extents.has_losses())
}

impl Tier {
    fn new(file: TierFile, size_bytes: u64) -> Tier {
        Tier {
            file,
            extents: Extents::new(size_bytes),
            rounds: Rounds::default(),
            queue: Queue::new(),
            faults: Faults::default(),
            stats: Stats::default(),
            spillers: AtomicUsize::new(0),
            limit_bytes: AtomicUsize::new(usize::MAX),
            next_read_error_ms: AtomicU64::new(0),
        }
    }

    /// Returns whether the file has no room, and reclaiming finds none.
    pub(crate) fn is_full(&self) -> bool {
        self.rounds.is_futile() && !self.extents.has_room()
    }

    /// Returns whether the file takes values now or soon.
    pub(crate) fn can_spill(&self, now_ms: u64) -> bool {
        !self.is_full() && !self.queue.is_failing(now_ms)
    }

    /// Returns the result of a read, which is empty after an error.
    fn blocks_of_read(&self, result: io::Result<Blocks>, is_retry: bool) -> Blocks {
        if let Err(error) = &result
            && clock::steady_ms() >= self.next_read_error_ms.load(Relaxed)
        {
            self.next_read_error_ms.store(clock::steady_ms() + READ_ERROR_LOG_MS, Relaxed);
            tracing::warn!("Reading {} has failed: {error}.", self.file.path().display());
        }
        self.faults.spoil(result.unwrap_or_default(), is_retry)
    }

    pub(crate) fn is_above_limit(&self) -> bool {
        memory::data_bytes() > self.limit_bytes.load(Relaxed)
    }

    pub(crate) fn has_spillers(&self) -> bool {
        self.spillers.load(Relaxed) > 0
    }

    /// Records that a shard has become able or unable to spill.
    pub(crate) fn count_spiller(&self, is_able: bool) {
        _ = if is_able { self.spillers.fetch_add(1, Relaxed) } else { self.spillers.fetch_sub(1, Relaxed) };
    }

    pub(crate) fn set_limit_bytes(&self, bytes: usize) {
        if self.limit_bytes.load(Relaxed) != bytes {
            self.limit_bytes.store(bytes, Relaxed);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
