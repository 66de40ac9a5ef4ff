//! What a node takes beside its data and its memory in transit, and what a memory limit therefore leaves.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::cgroup;

/// This fraction of the limit is for free space in the allocators' pages, which grows with the data and the shards.
const MARGIN_DIVISOR: usize = 8;
/// The least headroom, as a fraction of the limit. A node whose data leaves none must still serve its clients.
const MIN_HEADROOM_DIVISOR: usize = 16;
/// The program and its stacks.
pub(super) const FIXED_BYTES: usize = 24 << 20;
/// The memory above `maxmemory` that allows one shard. Most of it is left for everything else.
pub const SPARE_BYTES_PER_SHARD: usize = 16 << 20;
/// Any limit allows this many shards.
const MIN_SHARDS: usize = 2;
/// What the kernel charges to a container for an idle connection, and for a request or reply in its socket.
const SOCKET_BYTES: usize = 4 << 10;
const SOCKET_BUFFER_BYTES: usize = 16 << 10;
/// All shards' receive buffers take at most this fraction of the limit, which bounds the input of one tick.
const RECEIVE_DIVISOR: usize = 128;
/// One queue of a load, a primary's stream or the SSD tier holds at most this fraction of the limit. With their copies,
/// those bytes take up to three times their size.
pub const QUEUE_DIVISOR: usize = 64;

static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
static MEASURED_KERNEL_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn set_connections(count: usize) {
    if CONNECTIONS.load(Ordering::Relaxed) != count {
        CONNECTIONS.store(count, Ordering::Relaxed);
    }
}

/// Reads the memory that the kernel has charged to the container for the connections, in whole MiB.
pub(super) fn measure_kernel() {
    // The kernel's figure includes caches of files, which it can drop. So the estimate is an upper bound.
    let mib = match Margin::now().kernel_bytes >> 20 {
        0 => 0,
        most => match cgroup::kernel_bytes() {
            Ok(bytes) => most.min((bytes >> 20) as usize),
            Err(_) => return,
        },
    };
    MEASURED_KERNEL_BYTES.store(mib << 20, Ordering::Relaxed);
}

/// A memory limit, with the part that the kernel takes for the connections.
#[derive(Clone, Copy)]
pub(crate) struct Margin {
    pub limit: usize,
    /// What the kernel may take in a burst. This estimate lowers the headroom, but evicts nothing.
    kernel_bytes: usize,
    pub measured_kernel_bytes: usize,
}

impl Margin {
    pub(crate) fn now() -> Margin {
        let connections = cgroup::memory_limit().map_or(0, |_| CONNECTIONS.load(Ordering::Relaxed));
        Margin {
            measured_kernel_bytes: MEASURED_KERNEL_BYTES.load(Ordering::Relaxed),
            ..Margin::of(cgroup::available_bytes() as usize, connections)
        }
    }

    pub(crate) fn of(limit: usize, connections: usize) -> Margin {
        // Of very many connections, most are idle.
        let buffers = (connections * SOCKET_BUFFER_BYTES).min(limit / MARGIN_DIVISOR);
        Margin { limit, kernel_bytes: connections * SOCKET_BYTES + buffers, measured_kernel_bytes: 0 }
    }

    /// Returns the memory for the data and for everything in transit.
    fn usable_bytes(self, kernel_bytes: usize) -> usize {
        self.max_data_bytes().saturating_sub(FIXED_BYTES + kernel_bytes)
    }

    /// Returns the memory for everything in transit beside `data_bytes`.
    pub(crate) fn headroom_bytes(self, data_bytes: usize) -> usize {
        self.usable_bytes(self.kernel_bytes).saturating_sub(data_bytes).max(self.limit / MIN_HEADROOM_DIVISOR)
    }

    /// Returns the limit for both eviction and OOM: `maxmemory`, less the kernel's measured part as far as that has no
    /// other room.
    pub(crate) fn effective_maxmemory(self, maxmemory: usize) -> usize {
        let least = maxmemory.saturating_sub(self.measured_kernel_bytes).max(maxmemory / 2);
        self.usable_bytes(self.measured_kernel_bytes).clamp(least, maxmemory)
    }

    /// Returns the most data that the node can hold for a moment.
    pub(crate) fn max_data_bytes(self) -> usize {
        self.limit - self.limit / MARGIN_DIVISOR
    }

    /// Returns the resident size above which the node cannot afford to keep free pages. Half of the memory above
    /// `data_bytes` must be gone too, or a high `maxmemory` would make a full cache critical for good.
    pub(crate) fn critical_bytes(self, data_bytes: usize) -> usize {
        self.max_data_bytes().max(data_bytes / 2 + self.limit / 2)
    }

    /// Returns the most data that leaves room for a write of unknown size.
    pub(crate) fn safe_data_bytes(self) -> usize {
        self.limit - 2 * (self.limit / MARGIN_DIVISOR)
    }

    pub(crate) fn max_queue_bytes(self) -> usize {
        self.limit / QUEUE_DIVISOR
    }

    pub(crate) fn receive_bytes_per_shard(self, shards: usize) -> usize {
        self.limit / RECEIVE_DIVISOR / shards.max(1)
    }

    /// Returns the number of shards that fit. A node without `maxmemory`, or with a high one, counts as having 75 %.
    pub(crate) fn max_shards(self, maxmemory: usize) -> usize {
        let data = Some(maxmemory).filter(|bytes| *bytes > 0).unwrap_or(usize::MAX).min(self.safe_data_bytes());
        ((self.limit - data) / SPARE_BYTES_PER_SHARD).max(MIN_SHARDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_memory_lowers_the_limit_of_a_small_container() {
        let limit = |mib: usize, kernel_mib: usize| {
            let margin = Margin { measured_kernel_bytes: kernel_mib << 20, ..Margin::of(mib << 20, 10_000) };
            margin.effective_maxmemory((3 * mib) << 18) >> 20
        };
        assert_eq!([256, 512, 2048].map(|mib| limit(mib, 8)), [192, 384, 1536]);
        assert_eq!([256, 512, 2048].map(|mib| limit(mib, 64)), [136, 360, 1536]);
        assert_eq!(limit(256, 4000), 96);
    }

    #[test]
    fn the_memory_above_maxmemory_bounds_the_shards() {
        let shards = |mib: usize, maxmemory: usize| Margin::of(mib << 20, 0).max_shards(maxmemory << 20);
        assert_eq!([0, 128, 384, 9000].map(|maxmemory| shards(512, maxmemory)), [8, 24, 8, 8]);
        assert_eq!(shards(32, 0), 2);
    }
}
