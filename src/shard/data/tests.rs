use super::*;
use crate::keyspace::{Expiry, NewStr};
use crate::shard::clients::pauses::Pauses;
use crate::slots::{SLOTS, slot_of};

fn data_with(keys: &[&str]) -> Data {
    let mut data = Data::new(0..SLOTS, &Config::default(), 7);
    for key in keys {
        data.view(0, Default::default(), false).set_string(key.as_bytes(), NewStr::Copy(b"value"), Expiry::None);
    }
    data
}

#[test]
fn imported_keys_are_hidden() {
    let (env, mut data) = (Env::for_tests(), data_with(&["{a}1", "{a}2", "b"]));
    data.set_importing(&env, &Pauses::default(), [slot_of(b"a")].into_iter().collect());
    assert_eq!((data.key_count(), data.visible_keys(0)), (3, 1));
    for _ in 0..20 {
        assert_eq!(data.random_visible_key(0, env.now.unix_ms), Some(b"b".to_vec()));
    }
    data.set_importing(&env, &Pauses::default(), SlotSet::default());
    assert_eq!(data.visible_keys(0), 3);
}

#[test]
fn a_slot_is_emptied_in_bounded_steps() {
    let mut data = data_with(&["{a}1", "{a}2", "{a}3", "b"]);
    let removed = [(); 3].map(|()| data.remove_from_slot(slot_of(b"a"), 2, Default::default()).len());
    assert_eq!((removed, data.changes()), ([2, 1, 0], 3));
    assert_eq!(data.used_slots().iter().collect::<Vec<_>>(), [slot_of(b"b")]);
}

#[test]
fn the_log_stays_on_while_the_stream_or_an_export_needs_it() {
    let mut data = data_with(&[]);
    data.log_for_stream(true);
    data.log_for_export(true);
    data.log_for_stream(false);
    let mut joined = data_with(&[]);
    joined.apply_settings(data.settings());
    assert!(data.log.is_on() && joined.log.is_on());
    joined.log_for_export(false);
    assert!(!joined.log.is_on());
}

#[test]
fn compact_encodings_fit_an_entry_for_any_configuration() {
    let mut most = Config::default();
    most.hash_max_listpack_entries = u64::MAX;
    most.hash_max_listpack_value = u64::MAX;
    most.set_max_intset_entries = u64::MAX;
    let Encodings { hash, set, .. } = encodings(&most);
    assert!(hash.max_fields * hash.max_bytes <= MAX_COMPACT_BYTES);
    assert!(set.intset_entries <= MAX_COMPACT_BYTES / size_of::<i64>());
}
