//! A log-linear latency histogram for durations from 1 ns to 1 s.
//!
//! Each value below 256 ns has its own bucket. Above that, every power of two is split into 128 buckets, so a bucket is
//! never wider than 1/128 of its value. Redis uses the same bucket edges (two significant digits, up to one second), so
//! percentiles and LATENCY HISTOGRAM match Redis for the same calls.
//!
//! Invariants
//! - Buckets are allocated on first use, in chunks of 128 (1 KiB). A command whose calls all take 0.3 to 5 µs uses five
//!   chunks.
//! - `total` is the sum of all buckets.

/// The shortest recorded duration. Shorter calls are clamped to it.
pub(crate) const MIN_NANOS: u64 = 1;
/// The longest recorded duration. Longer calls are clamped to it.
pub(crate) const MAX_NANOS: u64 = 1_000_000_000;

const CHUNK_BITS: u32 = 7;
const CHUNK_BUCKETS: usize = 1 << CHUNK_BITS;
/// The number of chunks needed to cover [`MAX_NANOS`].
const CHUNKS: usize = (bucket_of(MAX_NANOS) >> CHUNK_BITS) + 1;

/// The approximate upper bound of the first bucket in the LATENCY HISTOGRAM reply. Each further bucket doubles the
/// bound.
const FIRST_STEP_NANOS: u64 = 1024;

type Chunk = Box<[u64; CHUNK_BUCKETS]>;

/// The latency distribution of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    /// The buckets, grouped into lazily allocated chunks. The slice is empty until the first duration is recorded,
    /// because most commands are never called. After that it has [`CHUNKS`] entries.
    chunks: Box<[Option<Chunk>]>,
    total: u64,
}

/// Returns the bucket index of a duration. Values 0 to 255 map to themselves; above that there are 128 buckets per
/// power of two.
const fn bucket_of(nanos: u64) -> usize {
    // `| 255` makes `power` 0 for all values below 256.
    let power = (nanos | 255).ilog2() - CHUNK_BITS;
    ((power as usize) << CHUNK_BITS) + (nanos >> power) as usize
}

/// Returns the smallest and largest value of a bucket.
fn bounds_of(bucket: usize) -> (u64, u64) {
    let power = (bucket >> CHUNK_BITS).saturating_sub(1) as u32;
    let low = ((bucket - ((power as usize) << CHUNK_BITS)) as u64) << power;
    (low, low + (1 << power) - 1)
}

impl Histogram {
    /// Counts one call.
    #[inline]
    pub(crate) fn record(&mut self, nanos: u64) {
        let bucket = bucket_of(nanos.clamp(MIN_NANOS, MAX_NANOS));
        let chunk = match self.chunks.get_mut(bucket >> CHUNK_BITS) {
            Some(Some(chunk)) => chunk,
            _ => self.chunk(bucket >> CHUNK_BITS),
        };
        chunk[bucket & (CHUNK_BUCKETS - 1)] += 1;
        self.total += 1;
    }

    /// Returns the chunk at `index`, allocating it if needed.
    #[cold]
    fn chunk(&mut self, index: usize) -> &mut Chunk {
        if self.chunks.is_empty() {
            self.chunks = vec![None; CHUNKS].into();
        }
        self.chunks[index].get_or_insert_with(|| Box::new([0; CHUNK_BUCKETS]))
    }

    /// Returns the number of recorded calls.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Adds the calls recorded by another shard.
    pub(crate) fn merge(&mut self, other: &Histogram) {
        for (index, theirs) in other.chunks.iter().enumerate() {
            let Some(theirs) = theirs else { continue };
            self.chunk(index).iter_mut().zip(theirs.iter()).for_each(|(mine, theirs)| *mine += theirs);
        }
        self.total += other.total;
    }

    /// Clears all counts. The memory is kept, because the command is likely to be called again.
    pub(crate) fn reset(&mut self) {
        for chunk in self.chunks.iter_mut().flatten() {
            chunk.fill(0);
        }
        self.total = 0;
    }

    /// Iterates over the non-empty buckets and their counts, in ascending order.
    fn non_empty_buckets(&self) -> impl Iterator<Item = (usize, u64)> {
        self.chunks.iter().enumerate().flat_map(|(index, chunk)| {
            let counts = chunk.iter().flat_map(|chunk| chunk.iter());
            counts
                .enumerate()
                .filter(|(_, count)| **count > 0)
                .map(move |(at, count)| (index * CHUNK_BUCKETS + at, *count))
        })
    }

    /// Returns the latency at percentile `percent`, rounded to the bucket's upper edge (lower edge for percentile 0).
    /// Returns 0 if there are no calls.
    pub(crate) fn percentile_nanos(&self, percent: f64) -> u64 {
        let wanted = ((percent.clamp(0.0, 100.0) / 100.0 * self.total as f64 + 0.5) as u64).max(1);
        let mut seen = 0;
        for (index, chunk) in self.chunks.iter().enumerate() {
            let Some(chunk) = chunk else { continue };
            let in_chunk: u64 = chunk.iter().sum();
            if seen + in_chunk < wanted {
                seen += in_chunk;
                continue;
            }
            for (at, count) in chunk.iter().enumerate() {
                seen += count;
                if seen >= wanted {
                    let (low, high) = bounds_of(index * CHUNK_BUCKETS + at);
                    return if percent == 0.0 { low } else { high };
                }
            }
        }
        0
    }

    /// Returns the cumulative distribution for LATENCY HISTOGRAM. Each pair is an upper bound in microseconds and the
    /// number of calls that took at most that long. The bounds double at each step, and steps without new calls are
    /// omitted.
    pub(crate) fn cumulative_micros(&self) -> Vec<(u64, u64)> {
        let mut steps: Vec<(u64, u64)> = Vec::new();
        let mut seen = 0;
        for (bucket, count) in self.non_empty_buckets() {
            seen += count;
            let edge_micros = step_upper_bound(bounds_of(bucket).1) / 1000;
            match steps.last_mut() {
                Some((last, calls)) if *last == edge_micros => *calls = seen,
                _ => steps.push((edge_micros, seen)),
            }
        }
        steps
    }
}

/// Iterates over the upper bounds of the buckets that LATENCY HISTOGRAM reports, up to about half an hour.
pub(crate) fn step_edges_nanos() -> impl Iterator<Item = u64> {
    (0..32).map(|step| step_upper_bound(FIRST_STEP_NANOS << step))
}

/// Returns the upper bound of the LATENCY HISTOGRAM step (a coarse bucket in the reply) that contains `high`
/// nanoseconds. As in Redis, the bound is not a power of two itself, but the end of the fine bucket that starts at that
/// power.
fn step_upper_bound(high: u64) -> u64 {
    let mut power = FIRST_STEP_NANOS;
    loop {
        let edge = bounds_of(bucket_of(power)).1;
        if high <= edge {
            return edge;
        }
        power *= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous_and_narrow() {
        assert_eq!(bounds_of(0), (0, 0));
        let mut next = 0;
        for bucket in 0..CHUNKS * CHUNK_BUCKETS {
            let (low, high) = bounds_of(bucket);
            assert_eq!(low, next, "bucket {bucket}");
            assert_eq!((bucket_of(low), bucket_of(high)), (bucket, bucket));
            assert!(high - low <= low / 128);
            next = high + 1;
        }
        assert!(next > MAX_NANOS);
    }

    #[test]
    fn percentile_edges_match_redis() {
        // Calls of 6 and 20 µs in redis-server 7.0.15: p50=6.015, p99=20.095.
        let mut calls = Histogram::default();
        calls.record(6_000);
        calls.record(20_000);
        assert_eq!((calls.percentile_nanos(50.0), calls.percentile_nanos(99.0)), (6_015, 20_095));
        // One call of 270 µs: p50=270.335; one of 26 µs: p0=25.984.
        let mut one = Histogram::default();
        one.record(270_000);
        assert_eq!(one.percentile_nanos(50.0), 270_335);
        let mut one = Histogram::default();
        one.record(26_000);
        assert_eq!((one.percentile_nanos(0.0), one.percentile_nanos(100.0)), (25_984, 26_111));
        assert_eq!(Histogram::default().percentile_nanos(50.0), 0);
    }

    #[test]
    fn steps_match_redis_latency_histogram() {
        // DEBUG SLEEP of 10, 20, 30, 50, 80 and 200 ms in redis-server 7.0.15 fall into these steps.
        let mut calls = Histogram::default();
        for millis in [10, 20, 30, 50, 80, 200] {
            calls.record(millis * 1_000_000 + 70_000);
        }
        calls.record(20_000);
        assert_eq!(calls.cumulative_micros(), [(33, 1), (16908, 2), (33816, 4), (67633, 5), (135266, 6), (270532, 7)]);
        let mut short = Histogram::default();
        short.record(0);
        short.record(900);
        assert_eq!(short.cumulative_micros(), [(1, 2)]);
        let mut long = Histogram::default();
        long.record(u64::MAX);
        assert_eq!(long.cumulative_micros(), [(1082130, 1)]);
    }

    #[test]
    fn merging_equals_recording_into_one_histogram() {
        let (mut left, mut right, mut both) = (Histogram::default(), Histogram::default(), Histogram::default());
        for i in 0..2_000u64 {
            let nanos = i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (34 + i % 20);
            both.record(nanos);
            if i % 3 == 0 { left.record(nanos) } else { right.record(nanos) }
        }
        left.merge(&right);
        assert_eq!(left, both);
        assert_eq!(left.total(), 2_000);
        left.reset();
        assert!(left.is_empty() && left.cumulative_micros().is_empty());
    }
}
