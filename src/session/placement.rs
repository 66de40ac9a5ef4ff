//! Which connections a core gives to which other core: a pure rule that each core applies to its own connections.
//!
//! In order of precedence
//! 1. a core that is not active gives all away
//! 2. a connection whose keys are mostly on one other core goes there, unless that overloads it
//! 3. a core with clearly fewer connections than the mean gets its share, unless that overloads it
//! 4. a saturated core gives its lightest connections to cores that are clearly less busy
//!
//! Hysteresis: 2 and 3 fill a core only up to [`COMFORTABLE`], or to [`EVEN_GAP`] above the giver; 4 begins only at [`SATURATED`] and [`UNEVEN_GAP`].
//! Loads are fractions of one core's time.

use std::cell::Cell;

const COMFORTABLE: f64 = 0.7;
const SATURATED: f64 = 0.9;
const EVEN_GAP: f64 = 0.1;
const UNEVEN_GAP: f64 = 0.25;
/// A connection that weighs more than this part of the gap between two cores would only reverse it.
const MOST_OF_GAP: f64 = 0.75;
/// Moves in one plan. Further ones are left to the next.
pub const MOVES_A_ROUND: usize = 512;

/// A sample on the leading core scores 1 and any other costs this, so the score rises only if over three quarters agree.
const MISS_PENALTY: u8 = 3;
const HOME_SCORE: u8 = 32;
const MAX_SCORE: u8 = 64;

/// What is kept with each client to choose its core.
#[derive(Default)]
pub struct Placement {
    /// It never moves: it has chosen its core, is part of this process, or was named by a CLIENT TRACKING REDIRECT.
    pub pinned: Cell<bool>,
    pub affinity: Cell<Affinity>,
    /// Sampled command time since `weighed_ms`.
    pub sampled_us: Cell<u32>,
    /// When its load was last estimated, and its count of commands then.
    pub weighed_ms: u64,
    pub weighed_commands: u64,
    /// When a move was last tried.
    pub moved_ms: u64,
}

/// A running majority vote on the core that has a client's keys.
#[derive(Clone, Copy, Default)]
pub struct Affinity {
    core: u16,
    score: u8,
}

impl Affinity {
    pub fn with_sample(self, core: usize) -> Affinity {
        if usize::from(self.core) == core {
            return Affinity { score: (self.score + 1).min(MAX_SCORE), ..self };
        }
        match self.score.checked_sub(MISS_PENALTY) {
            Some(score) => Affinity { score, ..self },
            None => Affinity { core: core as u16, score: 1 },
        }
    }

    pub fn home(self) -> Option<usize> {
        (self.score >= HOME_SCORE).then_some(self.core.into())
    }
}

/// An active core.
#[derive(Clone, Copy)]
pub struct CoreState {
    pub busy: f64,
    pub connections: usize,
}

/// A connection that could move.
#[derive(Clone, Copy)]
pub struct Candidate<Id> {
    pub id: Id,
    pub load: f64,
    /// The core with most of its keys.
    pub home: Option<usize>,
    /// It has not moved lately, which rules 2 and 4 require.
    pub is_settled: bool,
}

/// The connections that core `own` gives away, each with its target.
pub fn plan<Id: Copy>(own: usize, cores: &[CoreState], mut candidates: Vec<Candidate<Id>>) -> Vec<(Id, usize)> {
    let mean_busy = cores.iter().map(|core| core.busy).sum::<f64>() / cores.len() as f64;
    let givers = cores.iter().filter(|core| core.busy > mean_busy).count();
    let crowd = (givers / (cores.len() - givers).max(1)).max(1) as f64;
    let mut plan = Plan { own, cores: cores.to_vec(), crowd, moves: Vec::new() };
    if own >= cores.len() {
        plan.give(&mut candidates, |plan, _| plan.others().min_by_key(|core| plan.cores[*core].connections));
    } else {
        plan.follow_keys(&mut candidates);
        plan.share(&mut candidates);
        plan.relieve(&mut candidates);
    }
    plan.moves
}

struct Plan<Id> {
    own: usize,
    /// As they will be after `moves`.
    cores: Vec<CoreState>,
    /// How many cores are likely to choose the same target in this round.
    crowd: f64,
    moves: Vec<(Id, usize)>,
}

impl<Id: Copy> Plan<Id> {
    fn follow_keys(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        self.give(candidates, |plan, candidate| {
            let home = candidate.home.filter(|home| *home != plan.own && *home < plan.cores.len())?;
            // Then what that core does is mostly this connection's commands, and the hops go away.
            let is_main_user = plan.cores[home].connections == 0 && candidate.load >= plan.cores[home].busy;
            (candidate.is_settled && (is_main_user || plan.has_room(home, candidate.load))).then_some(home)
        });
    }

    fn share(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        let mean = self.cores.iter().map(|core| core.connections).sum::<usize>().div_ceil(self.cores.len());
        let short: Vec<usize> = self.others().filter(|core| self.cores[*core].connections * 8 < mean * 7).collect();
        self.give(candidates, |plan, candidate| {
            if plan.cores[plan.own].connections <= mean || candidate.home == Some(plan.own) {
                return None;
            }
            let takes = |core: &usize| plan.cores[*core].connections < mean && plan.has_room(*core, candidate.load);
            short.iter().copied().filter(takes).min_by_key(|core| plan.cores[*core].connections)
        });
    }

    fn relieve(&mut self, candidates: &mut Vec<Candidate<Id>>) {
        if self.cores[self.own].busy < SATURATED || self.idlest().is_none_or(|(_, gap)| gap < UNEVEN_GAP) {
            return;
        }
        candidates.retain(|candidate| candidate.is_settled && candidate.load > 0.0);
        let is_home = |candidate: &Candidate<Id>| candidate.home == Some(self.own);
        candidates.sort_by(|a, b| is_home(a).cmp(&is_home(b)).then(a.load.total_cmp(&b.load)));
        self.give(candidates, |plan, candidate| {
            let (core, gap) = plan.idlest()?;
            let is_main_user = candidate.home == Some(plan.own) && plan.cores[plan.own].connections == 1;
            (!is_main_user && gap > EVEN_GAP && candidate.load <= gap * MOST_OF_GAP).then_some(core)
        });
    }

    /// Moves each candidate for which `target` names a core, and leaves the others in the list.
    fn give(&mut self, candidates: &mut Vec<Candidate<Id>>, target: impl Fn(&Self, &Candidate<Id>) -> Option<usize>) {
        candidates.retain(|candidate| {
            if self.moves.len() >= MOVES_A_ROUND {
                return true;
            }
            let Some(to) = target(self, candidate) else { return true };
            self.moves.push((candidate.id, to));
            self.cores[to].busy += candidate.load * self.crowd;
            self.cores[to].connections += 1;
            if let Some(own) = self.cores.get_mut(self.own) {
                own.busy -= candidate.load;
                own.connections = own.connections.saturating_sub(1);
            }
            false
        });
    }

    fn has_room(&self, core: usize, load: f64) -> bool {
        self.cores[core].busy + load <= COMFORTABLE.max(self.cores[self.own].busy - load + EVEN_GAP)
    }

    /// The least busy other core, and how far it is below this one.
    fn idlest(&self) -> Option<(usize, f64)> {
        let core = self.others().min_by(|a, b| self.cores[*a].busy.total_cmp(&self.cores[*b].busy))?;
        Some((core, self.cores[self.own].busy - self.cores[core].busy))
    }

    /// Starts behind this core, so that different cores break ties differently.
    fn others(&self) -> impl Iterator<Item = usize> {
        (1..=self.cores.len()).map(|step| (self.own + step) % self.cores.len()).filter(|core| *core != self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes groups of connections as (count, core, load, home), and what each active core does for others. Returns the connections of each core once
    /// nothing moves, which must be within eight rounds.
    fn settle(base: &[f64], groups: &[(usize, usize, f64, Option<usize>)]) -> Vec<usize> {
        let mut all: Vec<_> =
            groups.iter().flat_map(|&(count, core, load, home)| vec![(core, load, home); count]).collect();
        for _ in 0..8 {
            let on = |core: usize| -> Vec<_> {
                let own = all.iter().enumerate().filter(|(_, connection)| connection.0 == core);
                own.map(|(id, &(_, load, home))| Candidate { id, load, home, is_settled: true }).collect()
            };
            let state = |core: usize| CoreState {
                busy: (base[core] + on(core).iter().map(|candidate| candidate.load).sum::<f64>()).min(1.0),
                connections: on(core).len(),
            };
            let cores: Vec<_> = (0..base.len()).map(state).collect();
            let moves: Vec<_> = (0..=base.len()).flat_map(|core| plan(core, &cores, on(core))).collect();
            if moves.is_empty() {
                return cores.iter().map(|core| core.connections).collect();
            }
            moves.into_iter().for_each(|(id, to)| all[id].0 = to);
        }
        panic!("connections keep moving: {base:?} {groups:?}");
    }

    #[test]
    fn connections_follow_the_active_cores() {
        assert_eq!(settle(&[0.0; 2], &[(2000, 2, 0.0001, None)]), [1000, 1000]);
        assert_eq!(settle(&[0.0; 2], &[(2000, 0, 0.0005, None)]), [1000, 1000]);
        let groups: Vec<_> = (0..15).map(|core| (64, core, 0.015, None)).collect();
        assert_eq!(settle(&[0.0; 16], &groups), [60; 16]);
    }

    #[test]
    fn nearly_even_load_moves_nothing() {
        assert_eq!(settle(&[0.1, 0.0], &[(53, 0, 0.017, None), (47, 1, 0.017, None)]), [53, 47]);
        assert_eq!(settle(&[0.0; 2], &[(1, 0, 1.0, None)]), [1, 0]);
    }

    #[test]
    fn light_connections_leave_a_saturated_core() {
        assert_eq!(settle(&[0.0; 2], &[(1, 0, 0.95, None), (20, 0, 0.002, None), (21, 1, 0.002, None)]), [1, 41]);
        assert_eq!(settle(&[0.95, 0.0], &[(20, 0, 0.01, None), (20, 1, 0.01, None)]), [0, 40]);
    }

    #[test]
    fn connections_follow_their_keys_unless_that_overloads() {
        assert_eq!(settle(&[0.0; 2], &[(10, 0, 0.02, Some(1)), (10, 1, 0.02, Some(1))]), [0, 20]);
        assert_eq!(settle(&[0.0, 0.6], &[(10, 0, 0.02, Some(1)), (10, 1, 0.02, Some(1))]), [10, 10]);
    }

    #[test]
    fn a_home_takes_a_clear_majority() {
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
                    for (core, home) in [(0, None), (1, None), (0, Some(0)), (1, Some(0))] {
                        let load = f64::from(total) / 10.0 / count as f64;
                        settle(&[f64::from(base) / 10.0, 0.0], &[(count, core, load, home)]);
                    }
                }
            }
        }
    }
}
