//! The tables and state machines that make commands atomic across shards: key locks, cross-shard lock ordering,
//! check-out of entries, versions for WATCH, and the queues of blocked clients.
//!
//! There is no deadlock and no starvation. Within a shard, a request waits only for earlier requests ([`locks`]).
//! Across shards, waits happen in one fixed order ([`coordinator`]).
//!
//! Sans-I/O: knows nothing about sessions or messages. `shard/transactions/` drives it.

pub(crate) mod blocked_moves;
pub(crate) mod checkout;
pub(crate) mod coordinator;
pub(crate) mod locks;
pub(crate) mod summary;
pub(crate) mod waiters;
pub(crate) mod watch;

/// The size of a lock [`summary`]. With a few hundred locks on a shard, about 3 % of its free keys appear marked. The
/// buckets take 64 KiB for locks, and as much for awaited keys.
const SUMMARY_BUCKETS: usize = 8192;
