//! The process's score for the kernel's OOM killer (`oom-score-adj`, `oom-score-adj-values`), which follows its role.
//!
//! Invariants
//! - With `oom-score-adj no`, the score is the one that the process had before this module changed it.
//! - A change that the kernel refuses leaves the earlier settings in force.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use tracing::warn;

use crate::config::{Config, OomScoreAdj};

const SCORE_FILE: &str = "/proc/self/oom_score_adj";
/// The kernel's bound on the score, in both directions.
const MAX_SCORE: i32 = 1000;

#[derive(Clone, Copy)]
struct State {
    mode: OomScoreAdj,
    /// The scores of a primary and of a replica.
    values: [i32; 2],
    is_replica: bool,
    /// The score before it was changed, or `None` while it is unchanged.
    initial: Option<i32>,
}

static STATE: Mutex<State> =
    Mutex::new(State { mode: OomScoreAdj::No, values: [0; 2], is_replica: false, initial: None });

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies the directives at the start. If the kernel refuses the score, that is logged, and a later role gets its own.
pub(crate) fn init(config: &Config) {
    let [primary, replica, _] = config.oom_score_adj_values;
    let is_replica = config.replicaof.is_some();
    let new = State { mode: config.oom_score_adj, values: [primary, replica], is_replica, initial: None };
    *state() = new.apply().inspect_err(log_failure).unwrap_or(new);
}

/// Applies changed directives. Returns whether that succeeded, and logs the reason if not.
pub(crate) fn configure(config: &Config) -> bool {
    let [primary, replica, _] = config.oom_score_adj_values;
    let mut state = state();
    let new = State { mode: config.oom_score_adj, values: [primary, replica], ..*state };
    new.apply().map(|new| *state = new).inspect_err(log_failure).is_ok()
}

/// Sets the score of the node's new role.
pub(crate) fn set_role(is_replica: bool) {
    let mut state = state();
    if std::mem::replace(&mut state.is_replica, is_replica) != is_replica {
        *state = state.apply().inspect_err(log_failure).unwrap_or(*state);
    }
}

fn log_failure(error: &io::Error) {
    warn!("Unable to write oom_score_adj: {error}. Lowering the score needs the capability CAP_SYS_RESOURCE.");
}

impl State {
    /// Writes the score, and returns the state after that.
    fn apply(self) -> io::Result<State> {
        let initial = match (self.initial, self.mode) {
            (Some(initial), _) => initial,
            (None, OomScoreAdj::No) => return Ok(self),
            (None, _) => fs::read_to_string(SCORE_FILE)?.trim().parse::<i32>().map_err(io::Error::other)?,
        };
        let value = self.values[usize::from(self.is_replica)];
        let score = match self.mode {
            OomScoreAdj::No => initial,
            OomScoreAdj::Yes | OomScoreAdj::Relative => initial + value,
            OomScoreAdj::Absolute => value,
        };
        fs::write(SCORE_FILE, score.clamp(-MAX_SCORE, MAX_SCORE).to_string())?;
        Ok(State { initial: (self.mode != OomScoreAdj::No).then_some(initial), ..self })
    }
}
