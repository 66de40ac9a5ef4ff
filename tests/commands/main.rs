//! What commands do, as clients see it: waiting, transactions, expiry and eviction, messages, client-side caching, and values that go to and from Redis. That
//! single replies are Redis's is for `tests/differential`.

#[path = "../common/mod.rs"]
mod common;

mod blocking;
mod blocking_streams;
mod claimed_keys;
mod expiry_memory;
mod info_counters;
mod keyspace_events;
mod long_scripts;
mod migrate;
mod pubsub;
mod rdb;
mod scan_cursors;
mod scripts;
mod sorted_sets;
mod stream_groups;
mod tracking;
mod transactions;
