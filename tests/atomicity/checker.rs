//! Checks whether a history is strictly serialisable: whether its commands have a total order that explains all
//! replies, and in which no command precedes one that was answered before it was sent.
//!
//! The search is Wing and Gong's, with Lowe's memoisation: depth first over the commands that may come next, caching
//! the pairs of (commands done, state) that failed. It is exact. These rules prune it:
//! - A candidate whose reply matches the current state and proves that it changed nothing is placed without branching.
//!   Any valid order can be rearranged to have it there.
//! - A write is not tried if it would overwrite a value that a later reply shows (values are unique, see `model`), or
//!   touch a key watched by a transaction that is known to have succeeded.
//! - A state is abandoned as soon as one of the next replies becomes impossible.
//! - Only a stubborn set of candidates is tried: the command that was answered first, and the commands that
//!   transitively conflict with it.
//! - The WATCH of a successful transaction is placed as late as possible, and that of an aborted one as early as
//!   possible.
//!
//! A search that exceeds its budget returns [`Verdict::Undecided`].

use crate::atomicity::facts::Facts;
use crate::atomicity::model::{Cmd, Data, Id, NONE, Out, SLOTS, Slots, Values, is_sink};
use crate::common::Rng;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Maximum states that a search may visit. A window from a correct server takes hundreds to thousands.
pub(crate) const BUDGET: usize = 3_000_000;
/// State budget of the first attempt. Each further attempt doubles it. Restarting with a different branch order escapes
/// a bad early choice much faster than backtracking does.
const FIRST_BUDGET: usize = 2_000;
/// How far, in event positions, later attempts may deviate from trying commands in reply order.
const DEVIATION: usize = 30;
/// Number of commands, in send order, whose replies are checked ahead of their turn.
const LOOK_AHEAD: usize = 48;
pub(crate) const MAX_CLIENTS: usize = 64;

/// One command of a history.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub client: usize,
    pub database: u8,
    pub cmd: Cmd,
    /// Positions in the global order of send and receive events. `answered` is `None` if the client was killed first.
    pub sent: u64,
    pub answered: Option<u64>,
    /// The reply. A command without a reply may or may not have taken effect.
    pub out: Option<Out>,
    /// History indices of the commands in the same pipeline that must take effect before this one.
    pub after: Vec<usize>,
    /// For an EXEC, the index of its WATCH.
    pub watch: Option<usize>,
}

impl Op {
    fn deadline(&self) -> u64 {
        self.answered.unwrap_or(u64::MAX)
    }

    fn optional(&self) -> bool {
        self.out.is_none()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A valid order was found, after this many steps.
    Serialisable(usize),
    /// No valid order exists. Holds the longest valid prefix found.
    Violation(Vec<usize>),
    /// The budget is used up.
    Undecided(Vec<usize>),
}

#[derive(Clone, Copy)]
struct State {
    data: Data,
    /// The slots that each client watches.
    watched: [Slots; MAX_CLIENTS],
    /// Bitmask of the clients with a watched key that was touched.
    broken: u64,
    /// Bitmask of the clients whose current transaction is known to succeed. Their watched keys must not be touched.
    held: u64,
    /// How many of the late WATCHes are in force.
    late: usize,
}

/// The outcome of the transaction that follows a WATCH.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Not a WATCH, or the outcome is unknown.
    None,
    Held,
    Broken,
}

struct Search<'a> {
    ops: &'a [Op],
    values: &'a mut Values,
    fates: Vec<Fate>,
    /// Linked list of the unplaced commands, ordered by `sent`. The head is at index `ops.len()`.
    next: Vec<usize>,
    prev: Vec<usize>,
    done: Vec<bool>,
    /// The WATCHes that are placed as late as possible, ordered by `answered`. They are not in the linked list.
    late: Vec<usize>,
    /// The branch priority of each command. The lowest is tried first.
    priorities: Vec<u64>,
    facts: Vec<Facts>,
    /// For each value ID, the number of unplaced commands whose replies show it.
    needed: Vec<u32>,
    left: usize,
    marks: Vec<u128>,
    done_mark: u128,
    seen: HashSet<u128>,
    budget: usize,
    order: Vec<usize>,
    longest: Vec<usize>,
}

/// Checks a history that begins in the state `start`.
pub(crate) fn check(ops: &[Op], start: &Data, values: &mut Values, budget: usize) -> Verdict {
    let mut states = 0;
    let mut longest = Vec::new();
    let mut portion = FIRST_BUDGET;
    for attempt in 0.. {
        let mut search = Search::new(ops, values, portion.min(budget - states), attempt);
        let state = State { data: *start, watched: [0; MAX_CLIENTS], broken: 0, held: 0, late: 0 };
        let found = search.explore(state);
        states += search.seen.len();
        if search.longest.len() > longest.len() {
            longest = search.longest;
        }
        if found {
            return Verdict::Serialisable(states);
        } else if search.seen.len() < search.budget {
            return Verdict::Violation(longest);
        } else if states == budget {
            break;
        }
        portion *= 2;
    }
    Verdict::Undecided(longest)
}

fn fates(ops: &[Op]) -> Vec<Fate> {
    let mut fates = vec![Fate::None; ops.len()];
    for op in ops {
        if let Some(watch) = op.watch {
            fates[watch] = match op.out {
                Some(Out::Aborted) => Fate::Broken,
                Some(Out::List(_)) => Fate::Held,
                _ => Fate::None,
            };
        }
    }
    fates
}

impl<'a> Search<'a> {
    fn new(ops: &'a [Op], values: &'a mut Values, budget: usize, attempt: u64) -> Search<'a> {
        let fates = fates(ops);
        let facts: Vec<Facts> = ops.iter().map(|op| Facts::of(op, op.watch.map(|watch| &ops[watch]), values)).collect();
        let mut needed = vec![0; values.count()];
        facts.iter().flat_map(|facts| &facts.needs).for_each(|&(_, id)| needed[id as usize] += 1);

        let mut late: Vec<usize> = (0..ops.len()).filter(|&i| fates[i] == Fate::Held).collect();
        late.sort_by_key(|&i| ops[i].deadline());
        let mut listed: Vec<usize> = (0..ops.len()).filter(|&i| fates[i] != Fate::Held).collect();
        listed.sort_by_key(|&i| ops[i].sent);
        let head = ops.len();
        let (mut next, mut prev) = (vec![head; head + 1], vec![head; head + 1]);
        let mut last = head;
        for &i in &listed {
            (next[last], prev[i]) = (i, last);
            last = i;
        }
        (next[last], prev[head]) = (head, last);

        let mut done = vec![false; ops.len()];
        late.iter().for_each(|&i| done[i] = true);
        let mut rng = Rng::new(attempt);
        let mut turn = |op: &Op| match attempt {
            0 => op.deadline(),
            _ => op.deadline().saturating_add(rng.below(DEVIATION) as u64),
        };
        Search {
            priorities: ops.iter().map(&mut turn).collect(),
            ops,
            values,
            left: listed.iter().filter(|&&i| !ops[i].optional()).count(),
            fates,
            next,
            prev,
            done,
            late,
            facts,
            needed,
            marks: (0..ops.len()).map(|i| fingerprint(&i)).collect(),
            done_mark: 0,
            seen: HashSet::new(),
            budget,
            order: Vec::new(),
            longest: Vec::new(),
        }
    }

    /// Returns the commands that may come next: those sent before any unplaced command was answered.
    fn candidates(&self) -> Vec<usize> {
        let mut found = Vec::new();
        let mut first_answer = u64::MAX;
        let mut at = self.next[self.ops.len()];
        while at != self.ops.len() && self.ops[at].sent < first_answer {
            if self.ops[at].after.iter().all(|&before| self.done[before]) {
                found.push(at);
            }
            first_answer = first_answer.min(self.ops[at].deadline());
            at = self.next[at];
        }
        found
    }

    /// Returns the candidates that must be tried. Any valid order can be rearranged to begin with one of them.
    fn branches(&self, candidates: &[usize], state: &State) -> Vec<usize> {
        let Some(&first) = candidates.iter().min_by_key(|&&i| self.ops[i].deadline()) else { return Vec::new() };
        // A command that precedes the set also precedes `first`, so it was sent before `first` was answered.
        let mut around = Vec::new();
        let mut at = self.next[self.ops.len()];
        while at != self.ops.len() && self.ops[at].sent < self.ops[first].deadline() {
            around.push((at, self.dependencies(at, state)));
            at = self.next[at];
        }
        let mut set: Vec<usize> = vec![first];
        let mut grown = 0;
        around.retain(|&(i, _)| i != first);
        while let Some(&i) = set.get(grown) {
            grown += 1;
            let (looks_at, may_touch) = (self.dependencies(i, state), self.facts[i].may_touch);
            around.retain(|&(other, others_looks_at)| {
                let meet = may_touch & (others_looks_at | self.facts[other].may_touch)
                    | self.facts[other].may_touch & looks_at;
                let before = self.ops[other].deadline() < self.ops[i].sent || self.ops[i].after.contains(&other);
                if meet != 0 || before {
                    set.push(other);
                }
                meet == 0 && !before
            });
        }
        candidates.iter().copied().filter(|i| set.contains(i)).collect()
    }

    /// Returns the slots that a command depends on, plus those of the late WATCHes that take effect before it.
    fn dependencies(&self, i: usize, state: &State) -> Slots {
        let late = self.late[state.late..].iter().take_while(|&&watch| self.ops[watch].deadline() < self.ops[i].sent);
        late.fold(self.facts[i].depends_on, |a, &watch| a | self.ops[watch].cmd.slots(self.ops[watch].database))
    }

    fn take(&mut self, i: usize) {
        let (before, after) = (self.prev[i], self.next[i]);
        (self.next[before], self.prev[after]) = (after, before);
        self.done[i] = true;
        self.done_mark ^= self.marks[i];
        self.left -= usize::from(!self.ops[i].optional());
        self.facts[i].needs.iter().for_each(|&(_, id)| self.needed[id as usize] -= 1);
        self.order.push(i);
        if self.order.len() > self.longest.len() {
            self.longest.clone_from(&self.order);
        }
    }

    /// Undoes the last `take`.
    fn put_back(&mut self) {
        let Some(i) = self.order.pop() else { return };
        let (before, after) = (self.prev[i], self.next[i]);
        (self.next[before], self.prev[after]) = (i, i);
        self.done[i] = false;
        self.done_mark ^= self.marks[i];
        self.left += usize::from(!self.ops[i].optional());
        self.facts[i].needs.iter().for_each(|&(_, id)| self.needed[id as usize] += 1);
    }

    /// Applies the late WATCHes that were answered before `op` was sent. Returns whether there were any.
    fn apply_late_watches(&self, state: &mut State, op: &Op) -> bool {
        let before = state.late;
        while let Some(&watch) = self.late.get(state.late).filter(|&&w| self.ops[w].deadline() < op.sent) {
            let op = &self.ops[watch];
            state.watched[op.client] = op.cmd.slots(op.database);
            state.held |= 1 << op.client;
            state.late += 1;
        }
        state.late != before
    }

    /// Returns the state after command `i` and whether it can be placed without branching, or `None` if it cannot come
    /// next.
    fn step(&mut self, i: usize, from: &State) -> Option<(State, bool)> {
        let (ops, client) = (self.ops, self.ops[i].client);
        let op = &ops[i];
        let mut state = *from;
        let in_force = self.apply_late_watches(&mut state, op);
        if op.out == Some(Out::Aborted) {
            let broken = op.watch.is_some() && state.broken & (1 << client) != 0;
            state.broken &= !(1 << client);
            state.watched[client] = 0;
            return broken.then_some((state, !in_force));
        }
        if self.fates[i] == Fate::Broken {
            state.watched[client] = op.cmd.slots(op.database);
            return Some((state, !in_force));
        }
        if op.watch.is_some_and(|watch| self.fates[watch] == Fate::Held) {
            state.watched[client] = 0;
            state.held &= !(1 << client);
        }
        let touched = op.cmd.run(op.database, &mut state.data, self.values, op.out.as_ref())?;
        if touched == 0 {
            // A command that could have an effect later, with the same reply or none, still needs a branch.
            let idle = op.out.as_ref().map_or(op.cmd.is_read_only(), |out| op.cmd.changed_nothing(out));
            return Some((state, !in_force && idle));
        }
        let possible = Self::touch(&mut state, touched) && self.keeps_what_is_needed(i, from, &state, touched);
        possible.then_some((state, false))
    }

    /// Aborts the transactions that watch the touched slots. Returns false if one of them is known to have succeeded.
    fn touch(state: &mut State, touched: Slots) -> bool {
        for (client, _) in state.watched.iter().enumerate().filter(|(_, watched)| **watched & touched != 0) {
            state.broken |= 1 << client;
        }
        state.broken & state.held == 0
    }

    fn keeps_what_is_needed(&self, i: usize, from: &State, to: &State, touched: Slots) -> bool {
        (0..SLOTS).filter(|&slot| touched & (1 << slot) != 0 && !is_sink(slot)).all(|slot| {
            let id = from.data[slot];
            if id == NONE || !self.values.unique(id) {
                return true;
            }
            let own = self.facts[i].needs.iter().filter(|&&(_, n)| n == id).count() as u32;
            let needed = self.needed.get(id as usize).is_some_and(|&n| n > own);
            !needed || (0..SLOTS).any(|s| !is_sink(s) && to.data[s] == id)
        })
    }

    /// Places all commands that need no branching, and returns their number.
    fn place_forced(&mut self, state: &mut State) -> usize {
        let before = self.order.len();
        loop {
            let placed = self.order.len();
            for i in self.candidates() {
                if let Some((after_step, true)) = self.step(i, state) {
                    *state = after_step;
                    self.take(i);
                }
            }
            if self.order.len() == placed {
                return placed - before;
            }
        }
    }

    /// Returns whether each upcoming reply is still possible: the value that it shows exists or can still be written.
    fn is_feasible(&self, state: &State) -> bool {
        let mut looked = 0;
        let mut at = self.next[self.ops.len()];
        while at != self.ops.len() && looked < LOOK_AHEAD {
            looked += 1;
            let missing = self.facts[at].needs.iter().filter(|&&(slot, id)| state.data[slot] != id);
            if missing.into_iter().any(|&(slot, id)| !self.may_be_written(at, slot, id)) {
                return false;
            }
            at = self.next[at];
        }
        true
    }

    /// Returns whether some command can run before `reader` and leave `id` in `slot`.
    fn may_be_written(&self, reader: usize, slot: usize, id: Id) -> bool {
        let mut at = self.next[self.ops.len()];
        while at != self.ops.len() && self.ops[at].sent < self.ops[reader].deadline() {
            if at != reader && self.facts[at].may_leave(slot, id) {
                return true;
            }
            at = self.next[at];
        }
        false
    }

    fn explore(&mut self, mut state: State) -> bool {
        let absorbed = self.place_forced(&mut state);
        if self.left == 0 {
            return true;
        }
        let mark = self.done_mark ^ fingerprint(&(state.data, state.broken));
        if self.seen.len() < self.budget && self.is_feasible(&state) && self.seen.insert(mark) {
            let mut branches = self.branches(&self.candidates(), &state);
            branches.sort_by_key(|&i| (self.ops[i].optional(), self.priorities[i]));
            for i in branches {
                let Some((after_step, _)) = self.step(i, &state) else { continue };
                self.take(i);
                if self.explore(after_step) {
                    return true;
                }
                self.put_back();
            }
        }
        (0..absorbed).for_each(|_| self.put_back());
        false
    }
}

fn fingerprint(of: &impl Hash) -> u128 {
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        (salt, of).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(1) << 64 | half(2)
}
