//! Black-box tests of command behaviour: blocking, transactions, expiry and eviction, Pub/Sub, client-side caching, and
//! exchanging values with Redis. `tests/differential` compares individual replies with Redis's.

mod blocking;
mod blocking_streams;
mod bloom;
mod claimed_keys;
mod compression;
mod data_memory;
mod eviction;
mod expiry_memory;
mod full_cache;
mod info_counters;
mod json;
mod keyspace_events;
mod long_scripts;
mod migrate;
mod pipelines;
mod pubsub;
mod rdb;
mod reply_bursts;
mod scan_cursors;
mod scripts;
mod sorted_sets;
mod stream_groups;
mod tier;
mod tier_budgets;
mod tier_compression;
mod tier_fetching;
mod tier_operation;
mod tracking;
mod transactions;

/// Sets up a state that needs live keys with a short TTL. `prepare` receives the TTL in milliseconds, and returns `None`
/// if a key expired before the state was complete. The TTL then doubles, so it adapts to the machine's speed.
#[track_caller]
fn prepare_within_ttl<T>(prepare: impl FnMut(u64) -> Option<T>) -> T {
    const TTLS_MS: [u64; 8] = [50, 100, 200, 400, 800, 1600, 3200, 6400];
    TTLS_MS.into_iter().find_map(prepare).expect("the keys outlive their preparation")
}
