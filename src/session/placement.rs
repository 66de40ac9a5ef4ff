//! Connection placement: a pure function with which each shard decides which of its connections to move to other
//! shards. `shard/rebalance/client_moves.rs` moves them, and `shard/clients/accepting.rs` chooses a connection's first
//! shard.
//!
//! The rules, in order of precedence:
//! 1. An inactive shard gives away all its connections.
//! 2. A connection whose keys are mostly on one other shard moves there, unless that would overload the target.
//! 3. A shard with clearly fewer connections than the mean receives more, unless that would overload it.
//! 4. A saturated shard moves its lightest connections to shards that are clearly less busy.
//!
//! For hysteresis, rules 2 and 3 load a target only up to [`MAX_TARGET_LOAD`], or to [`BALANCED_LOAD_GAP`] above the
//! source, while rule 4 starts only at [`SATURATED_LOAD`] and [`UNBALANCED_LOAD_GAP`]. Loads are fractions of one
//! executor's time.

use std::cell::Cell;

const MAX_TARGET_LOAD: f64 = 0.7;
const SATURATED_LOAD: f64 = 0.9;
const BALANCED_LOAD_GAP: f64 = 0.1;
const UNBALANCED_LOAD_GAP: f64 = 0.25;
/// A connection is moved only if its load is at most this fraction of the load difference between the two shards.
/// Moving a busier connection would just reverse the imbalance.
const MAX_GAP_FRACTION: f64 = 0.75;
/// The maximum number of connections that one call of [`plan`] moves. The rest wait for the next call.
pub(crate) const MAX_MOVES_PER_ROUND: usize = 512;

/// The penalty in the vote on which shard owns a client's keys ([`Affinity`]). A sampled key on the leading shard adds
/// 1 to the score, and any other key subtracts this amount. The score therefore rises only if over three quarters of
/// the keys are on that shard.
const MISS_PENALTY: u8 = 3;
const MIN_SCORE_FOR_HOME_SHARD: u8 = 32;
const MAX_SCORE: u8 = 64;

/// The per-client state used to choose the client's shard.
#[derive(Default)]
pub(crate) struct Placement {
    /// Whether the client must stay on its current shard. This applies if the client connected to that shard's own
    /// port, is an in-process client, or is the target of CLIENT TRACKING REDIRECT.
    pub pinned: Cell<bool>,
    pub affinity: Cell<Affinity>,
    /// The sampled execution time of the client's commands since the last load estimate, in microseconds.
    pub sampled_us: Cell<u32>,
    /// The time of the last load estimate. `weighed_commands` is the client's command count at that time.
    pub weighed_ms: u64,
    pub weighed_commands: u64,
    /// The time of the last attempted move.
    pub moved_ms: u64,
    /// The shard to which a blocked client moves when its wait ends.
    pub after_wait: Option<u16>,
}

impl Placement {
    /// Keeps a client that shares locked keys with other clients on their home shard, as if it had just moved there.
    /// Elsewhere it would relieve no shard, and the keys would travel back and forth.
    pub(crate) fn stay_if_at_home(&mut self, shard: usize, now_ms: u64) {
        if self.affinity.get().home() == Some(shard) {
            self.moved_ms = now_ms;
        }
    }
}

/// A running majority vote on which shard owns a client's keys.
#[derive(Clone, Copy, Default)]
pub(crate) struct Affinity {
    shard: u16,
    score: u8,
}

impl Affinity {
    pub(crate) fn with_sample(self, shard: usize) -> Affinity {
        if usize::from(self.shard) == shard {
            return Affinity { score: (self.score + 1).min(MAX_SCORE), ..self };
        }
        match self.score.checked_sub(MISS_PENALTY) {
            Some(score) => Affinity { score, ..self },
            None => Affinity { shard: shard as u16, score: 1 },
        }
    }

    pub(crate) fn home(self) -> Option<usize> {
        (self.score >= MIN_SCORE_FOR_HOME_SHARD).then_some(self.shard.into())
    }
}

/// The load of an active shard.
#[derive(Clone, Copy)]
pub(crate) struct ShardLoad {
    pub busy: f64,
    pub connections: usize,
}

/// A connection that could move.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<Id> {
    pub id: Id,
    pub load: f64,
    /// The shard that owns most of the connection's keys.
    pub home: Option<usize>,
    /// Whether the connection has not moved recently. Only such connections are moved to follow their keys or to
    /// relieve a saturated shard.
    pub is_settled: bool,
    /// Whether the connection can move only after its blocking command, which is too late for rules 3 and 4.
    pub is_blocked: bool,
}

/// Returns the connections that shard `own` should move, each with its target shard.
pub(crate) fn plan<Id: Copy>(own: usize, shards: &[ShardLoad], mut candidates: Vec<Candidate<Id>>) -> Vec<(Id, usize)> {
    let mean_busy = shards.iter().map(|shard| shard.busy).sum::<f64>() / shards.len() as f64;
    let givers = shards.iter().filter(|shard| shard.busy > mean_busy).count();
    let crowd = (givers / (shards.len() - givers).max(1)).max(1) as f64;
    let mut plan = Plan { own, shards: shards.to_vec(), sources_per_target: crowd, moves: Vec::new() };
    if own >= shards.len() {
        plan.move_candidates(&mut candidates, |plan, _| {
            plan.other_shards().min_by_key(|shard| plan.shards[*shard].connections)
        });
    } else {
        plan.move_connections_to_their_keys(&mut candidates);
        candidates.retain(|candidate| !candidate.is_blocked);
        plan.even_out_counts(&mut candidates);
        plan.offload_if_saturated(&mut candidates);
    }
    plan.moves
}

struct Plan<Id> {
    own: usize,
    /// The projected shard loads after `moves`.
    shards: Vec<ShardLoad>,
    /// The number of shards that are likely to move connections to the same target shard at the same time.
    sources_per_target: f64,
    moves: Vec<(Id, usize)>,
}

impl<Id: Copy> Plan<Id> {
    fn move_connections_to_their_keys(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        self.move_candidates(candidates, |plan, candidate| {
            let home = candidate.home.filter(|home| *home != plan.own && *home < plan.shards.len())?;
            // Allow the move even without spare capacity if the keys' shard has no connections and most of its load
            // comes from this connection. That shard already does the work, and the move saves the cross-shard
            // messages.
            let is_main_user = plan.shards[home].connections == 0 && candidate.load >= plan.shards[home].busy;
            (candidate.is_settled && (is_main_user || plan.has_room(home, candidate.load))).then_some(home)
        });
    }

    fn even_out_counts(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        let mean = self.shards.iter().map(|shard| shard.connections).sum::<usize>().div_ceil(self.shards.len());
        let short: Vec<usize> =
            self.other_shards().filter(|shard| self.shards[*shard].connections * 8 < mean * 7).collect();
        self.move_candidates(candidates, |plan, candidate| {
            if plan.shards[plan.own].connections <= mean || candidate.home == Some(plan.own) {
                return None;
            }
            let takes = |shard: &usize| plan.shards[*shard].connections < mean && plan.has_room(*shard, candidate.load);
            short.iter().copied().filter(takes).min_by_key(|shard| plan.shards[*shard].connections)
        });
    }

    fn offload_if_saturated(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        if self.shards[self.own].busy < SATURATED_LOAD
            || self.least_busy_other_shard().is_none_or(|(_, gap)| gap < UNBALANCED_LOAD_GAP)
        {
            return;
        }
        candidates.retain(|candidate| candidate.is_settled && candidate.load > 0.0);
        let is_home = |candidate: &Candidate<Id>| candidate.home == Some(self.own);
        candidates.sort_by(|a, b| is_home(a).cmp(&is_home(b)).then(a.load.total_cmp(&b.load)));
        self.move_candidates(candidates, |plan, candidate| {
            let (shard, gap) = plan.least_busy_other_shard()?;
            let is_main_user = candidate.home == Some(plan.own) && plan.shards[plan.own].connections == 1;
            (!is_main_user && gap > BALANCED_LOAD_GAP && candidate.load <= gap * MAX_GAP_FRACTION).then_some(shard)
        });
    }

    /// Moves each candidate for which `target` returns a shard, and leaves the others in the list.
    fn move_candidates(
        &mut self,
        candidates: &mut Vec<Candidate<Id>>,
        target: impl Fn(&Self, &Candidate<Id>) -> Option<usize>,
    ) {
        candidates.retain(|candidate| {
            if self.moves.len() >= MAX_MOVES_PER_ROUND {
                return true;
            }
            let Some(to) = target(self, candidate) else { return true };
            self.moves.push((candidate.id, to));
            self.shards[to].busy += candidate.load * self.sources_per_target;
            self.shards[to].connections += 1;
            if let Some(own) = self.shards.get_mut(self.own) {
                own.busy -= candidate.load;
                own.connections = own.connections.saturating_sub(1);
            }
            false
        });
    }

    fn has_room(&self, shard: usize, load: f64) -> bool {
        self.shards[shard].busy + load <= MAX_TARGET_LOAD.max(self.shards[self.own].busy - load + BALANCED_LOAD_GAP)
    }

    /// Returns the least busy other shard, and how far its load is below this shard's.
    fn least_busy_other_shard(&self) -> Option<(usize, f64)> {
        let shard = self.other_shards().min_by(|a, b| self.shards[*a].busy.total_cmp(&self.shards[*b].busy))?;
        Some((shard, self.shards[self.own].busy - self.shards[shard].busy))
    }

    /// Iterates over the other shards, starting after this one so that different shards break ties differently.
    fn other_shards(&self) -> impl Iterator<Item = usize> {
        (1..=self.shards.len()).map(|step| (self.own + step) % self.shards.len()).filter(|shard| *shard != self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies placement plans repeatedly until no connection moves, and returns the number of connections per shard.
    /// Fails if that takes more than eight rounds.
    ///
    /// `base` is each active shard's load from other shards' clients. Each element of `groups` describes identical
    /// connections: their count, their current shard, their load, and the shard that owns their keys.
    fn run_until_stable(base: &[f64], groups: &[(usize, usize, f64, Option<usize>)]) -> Vec<usize> {
        let mut all: Vec<_> =
            groups.iter().flat_map(|&(count, shard, load, home)| vec![(shard, load, home); count]).collect();
        for _ in 0..8 {
            let on = |shard: usize| -> Vec<_> {
                let own = all.iter().enumerate().filter(|(_, connection)| connection.0 == shard);
                own.map(|(id, &(_, load, home))| Candidate { id, load, home, is_settled: true, is_blocked: false })
                    .collect()
            };
            let state = |shard: usize| ShardLoad {
                busy: (base[shard] + on(shard).iter().map(|candidate| candidate.load).sum::<f64>()).min(1.0),
                connections: on(shard).len(),
            };
            let shards: Vec<_> = (0..base.len()).map(state).collect();
            let moves: Vec<_> = (0..=base.len()).flat_map(|shard| plan(shard, &shards, on(shard))).collect();
            if moves.is_empty() {
                return shards.iter().map(|shard| shard.connections).collect();
            }
            moves.into_iter().for_each(|(id, to)| all[id].0 = to);
        }
        panic!("connections keep moving: {base:?} {groups:?}");
    }

    #[test]
    fn connections_follow_the_active_shards() {
        assert_eq!(run_until_stable(&[0.0; 2], &[(2000, 2, 0.0001, None)]), [1000, 1000]);
        assert_eq!(run_until_stable(&[0.0; 2], &[(2000, 0, 0.0005, None)]), [1000, 1000]);
        let groups: Vec<_> = (0..15).map(|shard| (64, shard, 0.015, None)).collect();
        assert_eq!(run_until_stable(&[0.0; 16], &groups), [60; 16]);
    }

    #[test]
    fn nearly_even_load_moves_nothing() {
        assert_eq!(run_until_stable(&[0.1, 0.0], &[(53, 0, 0.017, None), (47, 1, 0.017, None)]), [53, 47]);
        assert_eq!(run_until_stable(&[0.0; 2], &[(1, 0, 1.0, None)]), [1, 0]);
    }

    #[test]
    fn light_connections_leave_a_saturated_shard() {
        assert_eq!(
            run_until_stable(&[0.0; 2], &[(1, 0, 0.95, None), (20, 0, 0.002, None), (21, 1, 0.002, None)]),
            [1, 41]
        );
        assert_eq!(run_until_stable(&[0.95, 0.0], &[(20, 0, 0.01, None), (20, 1, 0.01, None)]), [0, 40]);
    }

    #[test]
    fn connections_follow_their_keys_unless_that_overloads() {
        assert_eq!(run_until_stable(&[0.0; 2], &[(10, 0, 0.02, Some(1)), (10, 1, 0.02, Some(1))]), [0, 20]);
        assert_eq!(run_until_stable(&[0.0, 0.6], &[(10, 0, 0.02, Some(1)), (10, 1, 0.02, Some(1))]), [10, 10]);
    }

    #[test]
    fn a_home_shard_needs_a_clear_majority() {
        let home = |every| {
            (0..999).map(|n| usize::from(n % every != 0)).fold(Affinity::default(), Affinity::with_sample).home()
        };
        assert_eq!([home(2), home(3), home(10)], [None, None, Some(1)]);
    }

    #[test]
    fn no_mix_of_loads_oscillates() {
        for base in 0..=10 {
            for count in [1, 2, 3, 5, 20, 200] {
                for total in 1..=10 {
                    for (shard, home) in [(0, None), (1, None), (0, Some(0)), (1, Some(0))] {
                        let load = f64::from(total) / 10.0 / count as f64;
                        run_until_stable(&[f64::from(base) / 10.0, 0.0], &[(count, shard, load, home)]);
                    }
                }
            }
        }
    }

    #[test]
    fn sharing_locked_keys_keeps_a_client_only_on_its_home_shard() {
        let mut placement = Placement::default();
        (0..MAX_SCORE).for_each(|_| placement.affinity.update(|affinity| affinity.with_sample(1)));
        placement.stay_if_at_home(1, 5);
        placement.stay_if_at_home(0, 9);
        assert_eq!(placement.moved_ms, 5);
    }
}
