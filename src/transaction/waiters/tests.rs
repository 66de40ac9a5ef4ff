use super::*;
use crate::transaction::locks::Mode;
use crate::types::dict;
use proptest::prelude::*;

const ANY_STRING_CONDITION: WaitCondition =
    WaitCondition { kind: Kind::String, wakes_when_gone: false, news: WakeCondition::Anything };

fn name(n: u64) -> KeyId {
    KeyId { db: 0, slot: 1, hash: n }
}

fn waiter(n: u64) -> Waiter {
    Waiter { shard: (n % 3) as usize, socket: SocketId { index: n as u32, generation: 0 }, serial: n }
}

fn wait(table: &mut WaiterTable, waiter_id: u64, keys: &[u64]) {
    for (argument, key) in keys.iter().enumerate() {
        table.wait(name(*key), &key.to_be_bytes(), Turn { waiter: waiter(waiter_id), argument }, ANY_STRING_CONDITION);
    }
}

fn next(table: &mut WaiterTable, key: u64) -> Option<u64> {
    table.next_turn(name(key), Some(Kind::String), &ValueView::Other).map(|turn| turn.waiter.serial)
}

#[test]
fn turns_follow_arrival_order_once_per_round() {
    let mut table = WaiterTable::default();
    (1..4).for_each(|waiter_id| wait(&mut table, waiter_id, &[7]));
    assert!(
        table.needs_serving_round(name(7), Some(Kind::String))
            && !table.needs_serving_round(name(8), Some(Kind::String))
    );
    assert!(table.begin_round(name(7)));
    assert!(!table.begin_round(name(7)) && !table.needs_serving_round(name(7), Some(Kind::String)), "a round is on");
    assert_eq!(next(&mut table, 7), Some(1));
    table.leave(waiter(1));
    assert_eq!(next(&mut table, 7), Some(2), "the second did not want it");
    assert_eq!(next(&mut table, 7), Some(3));
    table.leave(waiter(3));
    assert_eq!(next(&mut table, 7), None);
    assert!(table.begin_round(name(7)));
    assert_eq!(next(&mut table, 7), Some(2), "it kept its place");
}

#[test]
fn waiters_with_the_same_condition_are_tested_once() {
    let mut table = WaiterTable::default();
    let search = |table: &WaiterTable| {
        let tests = std::cell::Cell::new(0);
        let found = table.queues[&name(7)].find_after(0, |want| {
            tests.set(tests.get() + 1);
            want.is_met_by(Some(Kind::List))
        });
        (found.map(|(_, turn)| turn.waiter.serial), tests.get())
    };
    (0..100).for_each(|id| wait(&mut table, id, &[7]));
    assert_eq!(search(&table), (None, 1));
    let wants_list = WaitCondition { kind: Kind::List, ..ANY_STRING_CONDITION };
    table.wait(name(7), b"k", Turn { waiter: waiter(100), argument: 0 }, wants_list);
    (101..200).for_each(|id| wait(&mut table, id, &[7]));
    assert_eq!(search(&table), (Some(100), 101));
    (0..=100).for_each(|id| table.leave(waiter(id)));
    assert_eq!(search(&table), (None, 1));
}

#[test]
fn a_round_ends_when_the_value_is_gone() {
    let mut table = WaiterTable::default();
    wait(&mut table, 1, &[7]);
    wait(&mut table, 2, &[7]);
    table.begin_round(name(7));
    assert_eq!(next(&mut table, 7), Some(1));
    table.leave(waiter(1));
    assert_eq!(table.next_turn(name(7), None, &ValueView::Other), None);
    assert!(table.needs_serving_round(name(7), Some(Kind::String)), "the second still waits");
}

#[test]
fn leaving_removes_a_waiter_from_all_queues() {
    let mut table = WaiterTable::default();
    wait(&mut table, 1, &[7, 8, 7]);
    wait(&mut table, 2, &[8]);
    assert_eq!(table.keys(), 2);
    assert_eq!(table.key(name(7)), Some(&7u64.to_be_bytes()[..]));
    table.begin_round(name(7));
    assert_eq!(
        table.next_turn(name(7), Some(Kind::String), &ValueView::Other),
        Some(Turn { waiter: waiter(1), argument: 0 })
    );
    table.leave(waiter(1));
    table.leave(waiter(1));
    assert_eq!(table.keys(), 1);
    assert!(!table.is_empty() && table.key(name(7)).is_some(), "its round is still on");
    assert_eq!(next(&mut table, 7), None);
    assert_eq!(table.key(name(7)), None);
    table.begin_round(name(8));
    assert_eq!(next(&mut table, 8), Some(2));
    table.leave(waiter(2));
    assert_eq!(next(&mut table, 8), None);
    assert!(table.is_empty() && table.positions.is_empty());
}

#[test]
fn some_waiters_are_served_when_the_key_is_deleted() {
    let mut table = WaiterTable::default();
    wait(&mut table, 1, &[7]);
    for key in [7u64, 8] {
        let turn = Turn { waiter: waiter(key), argument: 0 };
        table.wait(
            name(7),
            &7u64.to_be_bytes(),
            turn,
            WaitCondition { kind: Kind::Stream, wakes_when_gone: key == 8, news: WakeCondition::Anything },
        );
    }
    assert!(table.needs_serving_round(name(7), None) && table.needs_serving_round(name(7), Some(Kind::Hash)));
    for gone in [None, Some(Kind::Hash)] {
        assert!(table.begin_round(name(7)));
        assert_eq!(table.next_turn(name(7), gone, &ValueView::Other).map(|turn| turn.waiter.serial), Some(8));
        assert_eq!(table.next_turn(name(7), gone, &ValueView::Other), None, "it has had its turn");
    }
    table.leave(waiter(8));
    assert!(!table.needs_serving_round(name(7), None) && !table.needs_serving_round(name(7), Some(Kind::Hash)));
    assert!(table.needs_serving_round(name(7), Some(Kind::Stream)));
}

#[test]
fn an_aborted_round_restarts_from_the_first_waiter() {
    let mut table = WaiterTable::default();
    (1..3).for_each(|waiter_id| wait(&mut table, waiter_id, &[7]));
    table.begin_round(name(7));
    assert_eq!(next(&mut table, 7), Some(1));
    table.abort_round(name(7));
    assert!(table.begin_round(name(7)));
    assert_eq!(next(&mut table, 7), Some(1), "at the one it was broken off at");
    (1..3).for_each(|waiter_id| table.leave(waiter(waiter_id)));
    table.abort_round(name(7));
    assert!(table.is_empty());
}

#[derive(Clone, Debug)]
enum Step {
    Wait(u64, Vec<u64>),
    Leave(u64),
    Begin(u64),
    Next(u64, bool),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0u64..8, proptest::collection::vec(0u64..4, 0..4)).prop_map(|(waiter_id, keys)| Step::Wait(waiter_id, keys)),
        (0u64..8).prop_map(Step::Leave),
        (0u64..4).prop_map(Step::Begin),
        (0u64..4, any::<bool>()).prop_map(|(key, there)| Step::Next(key, there)),
    ]
}

/// A reference model: each key's waiters in order, and the waiters that were offered the key in the current pass over
/// its queue.
#[derive(Default)]
struct Model {
    waiting: [Vec<u64>; 4],
    tried: [Option<Vec<u64>>; 4],
}

proptest! {
    #[test]
    fn matches_the_model(steps in proptest::collection::vec(any_step(), 0..100)) {
        let (mut table, mut model) = (WaiterTable::default(), Model::default());
        for step in steps {
            match step {
                // Like a blocked client, a waiter leaves before it waits again.
                Step::Wait(waiter_id, keys) => {
                    table.leave(waiter(waiter_id));
                    wait(&mut table, waiter_id, &keys);
                    for key in 0..4 {
                        model.waiting[key].retain(|other| *other != waiter_id);
                        if keys.contains(&(key as u64)) {
                            model.waiting[key].push(waiter_id);
                        }
                        // A waiter that blocks again counts as a new command, so it may be offered the key again in the
                        // same pass over the queue.
                        model.tried[key].iter_mut().for_each(|tried| tried.retain(|other| *other != waiter_id));
                    }
                }
                Step::Leave(waiter_id) => {
                    table.leave(waiter(waiter_id));
                    model.waiting.iter_mut().for_each(|queue| queue.retain(|other| *other != waiter_id));
                }
                Step::Begin(key) => {
                    let begins = !model.waiting[key as usize].is_empty() && model.tried[key as usize].is_none();
                    prop_assert_eq!(table.begin_round(name(key)), begins);
                    if begins {
                        model.tried[key as usize] = Some(Vec::new());
                    }
                }
                Step::Next(key, there) => {
                    let kind = there.then_some(Kind::String);
                    let turn = table.next_turn(name(key), kind, &ValueView::Other).map(|turn| turn.waiter.serial);
                    let tried = &mut model.tried[key as usize];
                    let expected = tried.as_ref().filter(|_| there).and_then(|tried| {
                        model.waiting[key as usize].iter().copied().find(|waiter_id| !tried.contains(waiter_id))
                    });
                    prop_assert_eq!(turn, expected);
                    match (turn, &mut *tried) {
                        (Some(waiter_id), Some(had)) => had.push(waiter_id),
                        _ => *tried = None,
                    }
                }
            }
            prop_assert_eq!(table.keys(), model.waiting.iter().filter(|queue| !queue.is_empty()).count());
        }
    }
}

#[test]
fn thousands_of_awaited_keys_leave_the_other_keys_free() {
    let summary = LockSummary::default();
    let hashes: Vec<u64> = (0..15_000u32).map(|n| dict::hash(&n.to_le_bytes())).collect();
    let marked = |hashes: &[u64]| hashes.iter().filter(|hash| !summary.is_free(**hash, Mode::Shared)).count();
    let (awaited, free) = hashes.split_at(5000);
    awaited.iter().for_each(|hash| summary.mark_awaited(*hash, 1));
    assert_eq!(marked(awaited), 5000);
    assert!(marked(free) < 100, "{}", marked(free));

    let (staying, leaving) = awaited.split_at(100);
    leaving.iter().for_each(|hash| summary.mark_awaited(*hash, -1));
    assert_eq!(marked(staying), 100);
    assert!(marked(leaving) < 200, "{}", marked(leaving));
}
