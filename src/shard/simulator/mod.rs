//! Deterministic simulator: runs a node's production shard code on one thread. The test decides which shard ticks and
//! which messages arrive (see [`world`]).
//!
//! `BASALT_SIM_HISTORIES` (default 2000) sets the total number of random histories, of which each test runs a share.
//! `BASALT_TEST_SEED` replays one.

mod backpressure;
mod blocked_moves;
mod deferred_reads;
mod dormancy;
mod fairness;
mod history;
mod invalidations;
mod key_usage;
mod lock_step;
mod omissions;
mod own_expiries;
mod readers;
mod replica;
mod round_trips;
mod runs;
mod scripts;
mod sequenced;
mod series;
mod shard_histories;
mod shards;
mod slot_moves;
mod slow_shards;
mod subscriptions;
mod transactions;
mod upstream;
mod waves;
mod workload;
mod world;

/// Which clients disconnect during a history.
#[derive(Clone, Copy, Debug)]
enum Disconnects {
    /// Chosen by the seed.
    Random,
    None,
    /// The given client disconnects at the given step.
    One {
        step: usize,
        client: usize,
    },
}

/// Prints the seed when a history fails.
struct Seed(u64, Disconnects);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with BASALT_TEST_SEED={} (deaths: {:?})", self.0, self.1);
        }
    }
}

pub(crate) fn number_from_env(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Returns the seeds to run: `histories` of them, or the single one to replay.
pub(crate) fn seeds(histories: u64) -> std::ops::Range<u64> {
    match number_from_env("BASALT_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..histories,
    }
}
