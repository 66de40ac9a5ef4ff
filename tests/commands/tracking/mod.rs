//! Tests of client-side caching. Every scenario runs with the same assertions against redis-server and against Basalt
//! with one, two and four shards. Exceptions are marked.
//!
//! A test cannot wait for the absence of a message. It instead triggers a marker invalidation that takes the same path,
//! and asserts that the marker is the first message to arrive.

mod broadcast;
mod coherence;
mod harness;
mod memory;
mod order;
mod reads;
mod redirect;
mod removal;
mod replies;
