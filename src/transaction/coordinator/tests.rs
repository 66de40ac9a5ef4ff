use super::Action::*;
use super::Answer::*;
use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// A coordinator wrapper that returns the actions of each event.
struct TestCoordinator(Coordinator);

fn start(participants: &[usize]) -> (TestCoordinator, Vec<Action>) {
    let mut actions = Vec::new();
    let coordinator = Coordinator::start(participants.iter().copied().collect(), &mut actions);
    (TestCoordinator(coordinator), actions)
}

impl TestCoordinator {
    fn answer(&mut self, shard: usize, answer: Answer) -> Vec<Action> {
        let mut actions = Vec::new();
        self.0.answer(shard, answer, &mut actions);
        actions
    }

    fn ran(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.0.on_commands_finished(&mut actions);
        actions
    }
}

#[test]
fn a_transaction_runs_if_all_shards_grant_at_once() {
    let (mut driven, actions) = start(&[0, 2, 3]);
    assert_eq!(actions, [Try(0), Try(2), Try(3)]);
    assert_eq!(driven.answer(3, Granted), []);
    assert_eq!(driven.answer(0, Granted), []);
    assert_eq!(driven.answer(2, Granted), [Run]);
    assert_eq!(driven.0.granted().iter().collect::<Vec<_>>(), [0, 2, 3]);
    assert_eq!(driven.ran(), [CheckIn(0), CheckIn(2), CheckIn(3), Done]);
}

#[test]
fn after_a_refusal_shards_are_awaited_in_order() {
    let (mut driven, _) = start(&[0, 1, 2, 3]);
    assert_eq!(driven.answer(1, Refused), []);
    assert_eq!(driven.answer(3, Granted), []);
    assert_eq!(driven.answer(2, Refused), []);
    assert_eq!(driven.answer(0, Granted), [GiveBack(3), Wait(1)], "what is below the first refusal is kept");
    assert_eq!(driven.answer(1, Granted), [Wait(2)]);
    assert_eq!(driven.answer(2, Granted), [Wait(3)]);
    assert_eq!(driven.answer(3, Granted), [Run]);
    assert_eq!(driven.ran(), [CheckIn(0), CheckIn(1), CheckIn(2), CheckIn(3), Done]);
}

#[test]
fn a_single_shard_is_awaited_without_trying() {
    let (mut driven, actions) = start(&[5]);
    assert_eq!(actions, [Wait(5)]);
    assert_eq!(driven.answer(5, Granted), [Run]);
    assert_eq!(driven.ran(), [CheckIn(5), Done]);
}

#[test]
fn a_transaction_without_keys_runs_immediately() {
    let (mut driven, actions) = start(&[]);
    assert_eq!(actions, [Run]);
    assert_eq!(driven.ran(), [Done]);
}

#[test]
fn abort_while_trying_all_shards() {
    let (mut driven, _) = start(&[0, 1, 2]);
    assert_eq!(driven.answer(1, Granted), []);
    driven.0.abort();
    assert_eq!(driven.answer(0, Refused), []);
    assert_eq!(driven.answer(2, Granted), [GiveBack(1), GiveBack(2), Done]);
}

#[test]
fn abort_while_waiting_for_a_shard() {
    let (mut driven, _) = start(&[0, 1, 2]);
    driven.answer(0, Granted);
    driven.answer(1, Refused);
    assert_eq!(driven.answer(2, Granted), [GiveBack(2), Wait(1)]);
    driven.0.abort();
    assert_eq!(driven.answer(1, Granted), [GiveBack(0), GiveBack(1), Done]);
}

#[test]
fn an_abort_does_not_interrupt_running_commands() {
    let (mut driven, _) = start(&[0, 1]);
    driven.answer(0, Granted);
    assert_eq!(driven.answer(1, Granted), [Run]);
    driven.0.abort();
    assert_eq!(driven.ran(), [CheckIn(0), CheckIn(1), Done]);
}

#[test]
#[should_panic(expected = "without being asked")]
fn a_duplicate_answer_panics() {
    let (mut driven, _) = start(&[0, 1]);
    driven.answer(0, Granted);
    driven.answer(0, Granted);
    driven.answer(1, Granted);
}

proptest! {
    #[test]
    fn a_shard_set_behaves_like_an_ordered_set(shards in proptest::collection::btree_set(0usize..300, 0..40), cut in 0usize..300) {
        let mut set: ShardSet = shards.iter().copied().collect();
        prop_assert_eq!(set.iter().collect::<BTreeSet<_>>(), shards.clone());
        prop_assert!(set.iter().is_sorted());
        prop_assert_eq!((set.len(), set.is_empty()), (shards.len(), shards.is_empty()));
        prop_assert!((0..400).all(|shard| set.contains(shard) == shards.contains(&shard)));
        set.keep_below(cut);
        prop_assert_eq!(set.iter().collect::<Vec<_>>(), shards.range(..cut).copied().collect::<Vec<_>>());
    }

    /// Checks three properties for any pattern of refusals and any abort time. No shard is locked twice. The
    /// coordinator never waits for a shard while holding a higher-numbered shard. At the end, no lock is held and no
    /// request is outstanding.
    #[test]
    fn every_grant_is_returned(
        shards in proptest::collection::btree_set(0usize..100, 0..8),
        order in any::<Vec<prop::sample::Index>>(),
        refused in any::<u128>(),
        abort_at in 0usize..20,
    ) {
        let mut actions = Vec::new();
        let mut coordinator = Coordinator::start(shards.iter().copied().collect(), &mut actions);
        let (mut held, mut asked, mut runs, mut done) = (BTreeSet::new(), Vec::new(), 0, false);
        let mut order = order.into_iter();
        for step in 0.. {
            for action in std::mem::take(&mut actions) {
                prop_assert!(!done);
                match action {
                    Try(shard) => asked.push((shard, refused >> shard & 1 == 1)),
                    Wait(shard) => {
                        prop_assert!(asked.is_empty() && held.range(shard..).next().is_none());
                        asked.push((shard, false));
                    }
                    GiveBack(shard) | CheckIn(shard) => prop_assert!(held.remove(&shard)),
                    Run => {
                        prop_assert_eq!(&held, &shards);
                        runs += 1;
                        coordinator.on_commands_finished(&mut actions);
                    }
                    Done => done = true,
                }
            }
            if !actions.is_empty() {
                continue;
            }
            if step == abort_at && !done {
                coordinator.abort();
            }
            if asked.is_empty() {
                break;
            }
            let at = order.next().map_or(0, |index| index.index(asked.len()));
            let (shard, refuses) = asked.swap_remove(at);
            if !refuses {
                prop_assert!(held.insert(shard));
            }
            coordinator.answer(shard, if refuses { Refused } else { Granted }, &mut actions);
        }
        prop_assert!(done && held.is_empty());
        prop_assert!(runs <= 1 && (runs == 1 || abort_at < 20));
    }
}
