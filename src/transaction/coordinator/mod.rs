//! The coordinator of one multi-shard transaction: it checks out (locks and borrows) the keys of each shard, runs the
//! commands, and checks the keys back in.
//!
//! Invariants
//! - The transaction runs once while holding the locks of all participants, or not at all.
//! - Every grant is given back or checked in, even if the client disconnects.
//! - It never waits for a shard while holding a higher-numbered one, so transactions cannot deadlock each other. It
//!   first tries all shards at once without waiting. If that fails, it keeps the shards below the first refusal and
//!   waits for the rest one at a time, in ascending order.
//!
//! Relies on messages between two shards staying in order, so that a shard sees a release before the next request.
//!
//! Sans-I/O: takes events and emits actions, and knows nothing about keys, entries, messages or clients. The driver
//! executes the actions in order, and its own shard may answer while it does so.

#[cfg(test)]
mod tests;

/// An action that the transaction coordinator asks its caller, the driver, to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Request the given shard's locks and entries without waiting. The shard grants or refuses them.
    Try(usize),
    /// Request the given shard's locks and entries. The shard answers once it can grant them.
    Wait(usize),
    /// Return the locks and unchanged entries to the given shard. The shard sends no answer.
    GiveBack(usize),
    /// All shards have granted their locks. The caller must run the commands and then call
    /// [`Coordinator::on_commands_finished`].
    Run,
    /// Return the possibly modified entries to the given shard and release its locks. The shard sends no answer.
    CheckIn(usize),
    /// The transaction is over. No answer is outstanding.
    Done,
}

/// A shard's answer to a request. [`Action::Wait`] is refused only if the wait was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Granted,
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// All shards were asked for their locks at once, without waiting. `unanswered` of them have not answered yet.
    Trying {
        unanswered: usize,
    },
    /// The transaction waits for the locks of `shard`, and holds the locks of all lower-numbered participating shards.
    Waiting {
        shard: usize,
    },
    Running,
    Over,
}

#[derive(Debug)]
pub(crate) struct Coordinator {
    participants: ShardSet,
    granted: ShardSet,
    phase: Phase,
    /// Whether the transaction was aborted, for example because the client disconnected.
    aborted: bool,
    /// Whether the transaction gives up instead of waiting.
    never_waits: bool,
}

impl Coordinator {
    /// Starts a transaction on the `participants` shards, and appends the caller's first steps to `actions`.
    pub(crate) fn start(participants: ShardSet, actions: &mut Vec<Action>) -> Coordinator {
        let unanswered = participants.len();
        let mut coordinator = Coordinator {
            participants,
            granted: ShardSet::default(),
            phase: Phase::Trying { unanswered },
            aborted: false,
            never_waits: false,
        };
        // With a single shard, skip the non-blocking attempt and wait right away. No other locks are held, so waiting
        // cannot deadlock.
        if unanswered <= 1 {
            coordinator.advance(actions);
        } else {
            actions.extend(coordinator.participants.iter().map(Action::Try));
        }
        coordinator
    }

    /// Starts a transaction that never waits, for a caller that holds other locks. If a shard refuses, it finishes
    /// without running.
    pub(crate) fn start_without_waiting(participants: ShardSet, actions: &mut Vec<Action>) -> Coordinator {
        debug_assert!(!participants.is_empty());
        actions.extend(participants.iter().map(Action::Try));
        let phase = Phase::Trying { unanswered: participants.len() };
        Coordinator { participants, granted: ShardSet::default(), phase, aborted: false, never_waits: true }
    }

    /// Returns the shards that have granted their locks and entries.
    #[cfg(test)]
    pub(crate) fn granted(&self) -> &ShardSet {
        &self.granted
    }

    /// Handles a shard's answer. Panics if the shard was not asked.
    pub(crate) fn answer(&mut self, shard: usize, answer: Answer, actions: &mut Vec<Action>) {
        let expected = self.participants.contains(shard) && !self.granted.contains(shard);
        assert!(expected, "shard {shard} answered without being asked");
        match &mut self.phase {
            Phase::Trying { unanswered } => {
                *unanswered -= 1;
                let all_in = *unanswered == 0;
                if answer == Answer::Granted {
                    self.granted.insert(shard);
                }
                if all_in {
                    self.on_all_answered(actions);
                }
            }
            Phase::Waiting { shard: asked } => {
                assert_eq!(*asked, shard, "only the awaited shard may answer");
                assert!(answer == Answer::Granted || self.aborted, "a wait is refused only after an abort");
                if answer == Answer::Granted {
                    self.granted.insert(shard);
                }
                self.advance(actions);
            }
            Phase::Running | Phase::Over => panic!("shard {shard} answered with no request outstanding"),
        }
    }

    /// Reports that the transaction's commands have run. Emits the actions that return the borrowed entries to their
    /// shards.
    pub(crate) fn on_commands_finished(&mut self, actions: &mut Vec<Action>) {
        assert_eq!(self.phase, Phase::Running, "the handlers run only after Action::Run");
        self.finish(Action::CheckIn, actions);
    }

    /// Aborts the transaction because the client disconnected. The coordinator waits for outstanding answers from
    /// shards, and then returns all locks and entries without running the commands. Commands that have already started
    /// run to completion.
    pub(crate) fn abort(&mut self) {
        self.aborted = true;
    }

    /// Returns the shard that the transaction is waiting for, if any.
    pub(crate) fn waits_for(&self) -> Option<usize> {
        match self.phase {
            Phase::Waiting { shard } => Some(shard),
            Phase::Trying { .. } | Phase::Running | Phase::Over => None,
        }
    }

    /// Continues after all shards have answered the initial attempt.
    fn on_all_answered(&mut self, actions: &mut Vec<Action>) {
        self.aborted |= self.never_waits && self.first_ungranted_shard().is_some();
        if let Some(refused) = self.first_ungranted_shard()
            && !self.aborted
        {
            for shard in self.granted.iter().filter(|shard| *shard > refused) {
                actions.push(Action::GiveBack(shard));
            }
            self.granted.keep_below(refused);
        }
        self.advance(actions);
    }

    /// Requests the locks of the next shard that has not granted them, or runs the commands if all shards have. Must
    /// not be called while an answer from a shard is outstanding.
    fn advance(&mut self, actions: &mut Vec<Action>) {
        if self.aborted {
            return self.finish(Action::GiveBack, actions);
        }
        let (phase, action) = match self.first_ungranted_shard() {
            Some(shard) => (Phase::Waiting { shard }, Action::Wait(shard)),
            None => (Phase::Running, Action::Run),
        };
        self.phase = phase;
        actions.push(action);
    }

    fn finish(&mut self, end: fn(usize) -> Action, actions: &mut Vec<Action>) {
        actions.extend(self.granted.iter().map(end));
        actions.push(Action::Done);
        self.granted = ShardSet::default();
        self.phase = Phase::Over;
    }

    /// Returns the lowest-numbered participant that has not granted its locks.
    #[inline]
    fn first_ungranted_shard(&self) -> Option<usize> {
        self.participants.iter().find(|shard| !self.granted.contains(*shard))
    }
}

/// A bit set of shards. The first 64 need no allocation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardSet {
    low: u64,
    /// The bits for shard 64 and above.
    high: Vec<u64>,
}

const BITS: usize = u64::BITS as usize;

impl ShardSet {
    pub(crate) fn insert(&mut self, shard: usize) {
        let word = match (shard / BITS).checked_sub(1) {
            None => &mut self.low,
            Some(at) => {
                if self.high.len() <= at {
                    self.high.resize(at + 1, 0);
                }
                &mut self.high[at]
            }
        };
        *word |= 1 << (shard % BITS);
    }

    pub(crate) fn contains(&self, shard: usize) -> bool {
        self.words().nth(shard / BITS).is_some_and(|word| word >> (shard % BITS) & 1 == 1)
    }

    pub(crate) fn len(&self) -> usize {
        self.words().map(|word| word.count_ones() as usize).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words().all(|word| word == 0)
    }

    /// Iterates over the shards in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        self.words().enumerate().flat_map(|(at, word)| {
            let following = |rest: &u64| rest.checked_sub(1).map(|less| rest & less);
            std::iter::successors(Some(word), following)
                .take_while(|rest| *rest != 0)
                .map(move |rest| at * BITS + rest.trailing_zeros() as usize)
        })
    }

    /// Removes `shard` and all higher-numbered shards.
    fn keep_below(&mut self, shard: usize) {
        let words = std::iter::once(&mut self.low).chain(&mut self.high);
        for (at, word) in words.enumerate().skip(shard / BITS) {
            *word &= if at == shard / BITS { (1 << (shard % BITS)) - 1 } else { 0 };
        }
    }

    fn words(&self) -> impl Iterator<Item = u64> + '_ {
        std::iter::once(self.low).chain(self.high.iter().copied())
    }
}

impl FromIterator<usize> for ShardSet {
    fn from_iter<I: IntoIterator<Item = usize>>(shards: I) -> ShardSet {
        let mut set = ShardSet::default();
        shards.into_iter().for_each(|shard| set.insert(shard));
        set
    }
}
