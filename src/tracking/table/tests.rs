use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

fn tracker(shard_id: ExecutorId, index: u32, generation: u32) -> Reader {
    Reader::new(shard_id, SocketId { index, generation }, generation + 7)
}

fn listed(readers: &Readers) -> BTreeMap<(ExecutorId, u32), u32> {
    let mut list = BTreeMap::new();
    readers.for_each(|reader| {
        let Tracker { shard: shard_id, socket } = reader.tracker();
        assert_eq!(reader.sequence, socket.generation + 7, "the sequence number of the latest read");
        assert_eq!(list.insert((shard_id, socket.index), socket.generation), None, "each socket once");
    });
    assert_eq!(list.len(), readers.len());
    list
}

#[test]
fn a_read_replaces_only_an_earlier_one() {
    let read = |(generation, sequence)| Reader::new(0, SocketId { index: 1, generation }, sequence);
    let last = (1 << 24) - 1;
    let in_order = [[(1, 5), (1, 6)], [(1, u32::MAX), (1, 0)], [(1, 9), (2, 0)], [(last, 9), (0, 0)]];
    let overtaken = in_order.map(|[earlier, later]| [later, earlier, later]);
    // The known reader has left so long ago that the generations have wrapped around.
    let stale = [(500_000, 0), (1, 0), (1, 0)];
    for case in in_order.map(|[earlier, later]| [earlier, later, later]).into_iter().chain(overtaken).chain([stale]) {
        let ([known, reported, kept], mut table) = (case.map(read), Table::default());
        table.remember(b"k", known);
        table.remember(b"k", reported);
        table.readers(slot_of(b"k"), b"k").unwrap().for_each(|reader| assert_eq!(reader, kept, "{case:?}"));
    }
}

#[test]
fn a_new_client_replaces_the_disconnected_reader_with_the_same_socket_index() {
    let mut table = Table::default();
    for generation in 0..1000 {
        for index in 0..20 {
            table.remember(b"k", tracker(0, index, generation));
        }
    }
    assert_eq!((table.keys(), table.items()), (1, 20));
    let readers = table.take(b"k").expect("it was read");
    assert!(listed(&readers).values().all(|generation| *generation == 999));
    assert!(table.take(b"k").is_none());
    assert_eq!((table.keys(), table.items()), (0, 0));
}

#[test]
fn every_key_can_be_picked_at_random() {
    let mut drawn = BTreeSet::new();
    for rng in 0..10 {
        let mut table = Table::default();
        (0..10u8).for_each(|n| table.remember(&[n], tracker(0, 1, 1)));
        drawn.extend(table.take_random(rng).map(|(key, _)| key));
        assert_eq!(table.keys(), 9);
    }
    assert_eq!(drawn.len(), 10);
    assert!(Table::default().take_random(3).is_none());
}

#[test]
fn random_removal_weights_slots_by_their_key_count() {
    let mut table = Table::default();
    for n in 0..2000 {
        table.remember(format!("{{tag}}{n}").as_bytes(), tracker(0, 1, 1));
        table.remember(format!("key:{n}").as_bytes(), tracker(0, 1, 1));
    }
    let mut rng = crate::types::rng::Rng::new(1);
    let tagged = (0..1000).filter_map(|_| table.take_random(rng.next_u64())).filter(|(key, _)| key[0] == b'{').count();
    assert!((450..550).contains(&tagged), "{tagged}");
}

#[derive(Clone, Debug)]
enum Step {
    Remember(u8, Reader),
    Take(u8),
    TakeAny(u64),
    /// Moves the slots from this one on to another table and back.
    Move(u16),
    /// Removes the readers of this shard, in small steps.
    Sweep(ExecutorId),
    Clear,
}

fn any_step() -> impl Strategy<Value = Step> {
    let tracker =
        (0usize..3, 0u32..12, 0u32..3).prop_map(|(shard_id, index, generation)| tracker(shard_id, index, generation));
    prop_oneof![
        20 => (0u8..40, tracker).prop_map(|(key, tracker)| Step::Remember(key, tracker)),
        3 => (0u8..40).prop_map(Step::Take),
        2 => any::<u64>().prop_map(Step::TakeAny),
        1 => (0..SLOTS).prop_map(Step::Move),
        1 => (0usize..3).prop_map(Step::Sweep),
        1 => Just(Step::Clear),
    ]
}

proptest! {
    #[test]
    fn the_table_matches_a_plain_map(steps in prop::collection::vec(any_step(), 0..400)) {
        let mut table = Table::default();
        let mut model: BTreeMap<Vec<u8>, BTreeMap<(ExecutorId, u32), u32>> = BTreeMap::new();
        let name = |n: u8| format!("{{{}}}{n}", n % 7).into_bytes();
        for step in steps {
            match step {
                Step::Remember(key, tracker) => {
                    table.remember(&name(key), tracker);
                    let place = (tracker.tracker().shard, tracker.socket.index);
                    let generation = model.entry(name(key)).or_default().entry(place).or_default();
                    *generation = tracker.socket.generation.max(*generation);
                }
                Step::Take(key) => {
                    prop_assert_eq!(table.take(&name(key)).as_ref().map(listed), model.remove(&name(key)));
                }
                Step::TakeAny(rng) => match table.take_random(rng) {
                    Some((key, readers)) => prop_assert_eq!(Some(listed(&readers)), model.remove(&key.to_vec())),
                    None => prop_assert!(model.is_empty()),
                },
                Step::Move(first) => {
                    let mut other = Table::default();
                    other.insert_slots(table.take_slots(&(first..SLOTS)));
                    prop_assert_eq!(other.keys(), model.keys().filter(|key| slot_of(key) >= first).count());
                    table.insert_slots(other.take_slots(&(0..SLOTS)));
                    prop_assert_eq!((other.keys(), other.items()), (0, 0));
                }
                Step::Sweep(shard) => {
                    let mut next = Some(Cursor::default());
                    while let Some(cursor) = next {
                        next = table.sweep(cursor, 3, |client| client.shard != shard);
                    }
                    model.values_mut().for_each(|readers| readers.retain(|place, _| place.0 != shard));
                    model.retain(|_, readers| !readers.is_empty());
                }
                Step::Clear => {
                    table.clear();
                    model.clear();
                }
            }
            prop_assert_eq!(table.keys(), model.len());
            prop_assert_eq!(table.items(), model.values().map(BTreeMap::len).sum::<usize>());
        }
        for (key, readers) in model {
            prop_assert_eq!(table.take(&key).as_ref().map(listed), Some(readers));
        }
        prop_assert_eq!(table.bytes(), 0);
        prop_assert!(table.is_empty() && table.parts.is_empty() && table.counts.keys_by_group.iter().all(|keys| *keys == 0));
    }
}
