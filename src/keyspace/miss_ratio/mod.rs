//! Estimates the miss ratio at half and at twice `maxmemory` (`miss-ratio-estimate`).
//!
//! Keys are sampled by their hash, as in SHARDS (Waldspurger and others, FAST 2015). A cache of a hundredth of the size
//! misses about as often on a hundredth of the keys, whatever its policy, so the sample is replayed in scaled-down
//! caches (miniature simulation, ATC 2017).
//!
//! Each shard's [`Recorder`] collects the events of sampled keys, and applies them in batches to the node's one
//! [`Estimator`]. The estimate therefore does not depend on the number of shards or on where a key lives.
//!
//! Invariants
//! - A key that is not sampled costs one comparison, also while the estimate is off.
//! - A command on keys never waits for the estimator. A shard that finds it busy tries again at its next event.
//! - The estimator's memory has a fixed bound, and is left out of `used_memory` so that it takes no room from keys.
//!
//! Changes no key, and knows nothing about commands or the configuration.

mod budget;
mod estimator;
mod miniature;
mod model;
mod recorder;
#[cfg(test)]
mod tests;

pub use estimator::{Estimate, Estimator, Overhead, Settings};
pub use miniature::{Order, Rules};
pub use model::MissRatios;
pub(super) use recorder::{Found, Recorder};
