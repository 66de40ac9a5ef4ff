//! The shards of one node on one thread, as production runs them: a test decides which core has its turn and which messages arrive in it
//! (see [`world`]).
//!
//! `BASALT_SIM_HISTORIES` (2000) says how many random histories there are, of which each test runs its share; `BASALT_TEST_SEED` repeats one.

mod fairness;
mod history;
mod own_expiries;
mod readers;
mod replica;
mod scripts;
mod shards;
mod slot_moves;
mod transactions;
mod world;

/// Which clients die.
#[derive(Clone, Copy, Debug)]
enum Deaths {
    /// As the seed will have it.
    Random,
    None,
    /// This client at this step.
    One {
        step: usize,
        client: usize,
    },
}

/// Tells the seed when a history fails.
struct Seed(u64, Deaths);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with BASALT_TEST_SEED={} (deaths: {:?})", self.0, self.1);
        }
    }
}

pub(crate) fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// The seeds to run: as many as are asked for, or the one that is to be repeated.
pub(crate) fn seeds(histories: u64) -> std::ops::Range<u64> {
    match number_from("BASALT_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..histories,
    }
}
