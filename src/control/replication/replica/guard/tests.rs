//! Tests the guard with snapshots of a given history, offset and size.

use super::*;
use crate::keyspace::StrRef;
use crate::rdb::{Access, Compression, write_record};

const OWN_KEYS: u64 = 100;
const OWN_OFFSET: u64 = 5000;

fn snapshot(keys: u64) -> Vec<u8> {
    let mut bytes = b"REDIS0010".to_vec();
    for key in 0..keys {
        let key = key.to_string();
        write_record(&mut bytes, key.as_bytes(), StrRef::Inline(b"v"), None, Access::Unknown, Compression::None);
    }
    // The end mark, and a checksum that is turned off.
    [&bytes[..], &[0xff], &[0; 8]].concat()
}

fn offer(guard: &mut Guard, id: &str, offset: u64, keys: u64, now_ms: u64) -> Verdict {
    let (own, position) = (Position { id: "own".into(), offset: OWN_OFFSET }, Position { id: id.into(), offset });
    guard.begin(Some(OfferedSnapshot { own: &own, own_keys: OWN_KEYS, snapshot: &position }), now_ms);
    let mut verdicts = snapshot(keys).chunks(7).map(|piece| guard.feed(piece, now_ms).unwrap()).collect::<Vec<_>>();
    verdicts.push(guard.finish(now_ms).unwrap());
    verdicts.into_iter().find(|verdict| *verdict != Verdict::Proceed).unwrap_or(Verdict::Proceed)
}

fn accepts_snapshot(guard: &mut Guard, id: &str, offset: u64, keys: u64, now_ms: u64) -> bool {
    offer(guard, id, offset, keys, now_ms) == Verdict::Proceed
}

fn watched_guard() -> Guard {
    let mut guard = Guard::default();
    guard.mark_watched(0);
    guard.mark_in_sync(0);
    guard
}

#[test]
fn only_a_primary_that_has_lost_its_data_is_refused() {
    for (what, id, offset, keys, now_ms, is_copied) in [
        ("an empty restart", "new", 0, 0, 1, false),
        ("an empty restart long ago", "new", 4000, 0, 10 * RECENT_SYNC_WINDOW_MS, false),
        ("an empty restart that has overtaken the offset", "new", 9000, 0, 1, false),
        ("a new ID and deletions during a long absence", "new", 9000, 0, RECENT_SYNC_WINDOW_MS, true),
        ("a few writes since the restart", "new", 0, 49, 1, false),
        ("a restart from files", "new", 0, 50, 1, true),
        ("FLUSHALL", "own", 9000, 0, 1, true),
        ("a new ID after the backlog was freed", "new", OWN_OFFSET, 1, 1, true),
        ("an obsolete replica", "new", 0, 1, RECENT_SYNC_WINDOW_MS, true),
    ] {
        let mut guard = watched_guard();
        assert_eq!(accepts_snapshot(&mut guard, id, offset, keys, now_ms), is_copied, "{what}");
        assert_eq!(guard.refusal(now_ms), (!is_copied).then_some(SyncRefusal::EmptyPrimary), "{what}");
    }
}

#[test]
fn an_explicit_replicaof_overrides_the_guard_until_the_replica_is_in_sync() {
    let mut guard = watched_guard();
    assert!(!accepts_snapshot(&mut guard, "new", 0, 0, 1));
    assert!(guard.allow_empty_primary());
    assert!(accepts_snapshot(&mut guard, "new", 0, 0, 2) && accepts_snapshot(&mut guard, "new", 0, 0, 3));
    guard.mark_in_sync(4);
    assert!(!accepts_snapshot(&mut guard, "newer", 0, 0, 5));
}

#[test]
fn a_refused_history_stays_refused_and_stops_asking_for_a_failover() {
    let mut guard = watched_guard();
    let pauses: Vec<Verdict> = (0..8).map(|_| offer(&mut guard, "new", 0, 0, 1000)).collect();
    assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60].map(|seconds| Verdict::Decline { pause_ms: seconds * 1000 }));
    assert!(!accepts_snapshot(&mut guard, "new", 9000, 1000, RECENT_SYNC_WINDOW_MS));
    assert_eq!(guard.refusal(1000 + RECENT_SYNC_WINDOW_MS), Some(SyncRefusal::EmptyPrimary));
    assert_eq!(guard.refusal(1001 + RECENT_SYNC_WINDOW_MS), Some(SyncRefusal::Diverged));
    assert!(!accepts_snapshot(&mut guard, "restarted again", 0, 3, 2 * RECENT_SYNC_WINDOW_MS));
    assert!(accepts_snapshot(&mut guard, "restored from a backup", 0, OWN_KEYS, 2 * RECENT_SYNC_WINDOW_MS));
    assert_eq!(guard.refusal(2 * RECENT_SYNC_WINDOW_MS), None);
}

#[test]
fn sentinels_are_forgotten_only_while_the_replica_is_in_sync() {
    assert!(!accepts_snapshot(&mut watched_guard(), "new", 0, 0, 100 * UNWATCHED_AFTER_MS));
    let mut guard = watched_guard();
    guard.mark_in_sync(UNWATCHED_AFTER_MS + 1);
    assert!(accepts_snapshot(&mut guard, "new", 0, 0, UNWATCHED_AFTER_MS + 2));
}

#[test]
fn a_replica_that_starts_from_files_waits_for_sentinels() {
    let started = |age_ms| {
        let mut guard = Guard::default();
        guard.on_restored_from_files(age_ms, 0);
        guard.on_link_created(0);
        guard
    };
    let mut guard = started(1000);
    assert!(!accepts_snapshot(&mut guard, "new", 0, 3, 1));
    assert_eq!(guard.refusal(1), None);
    assert!(accepts_snapshot(&mut guard, "new", 0, 3, SENTINEL_WAIT_MS));
    let mut guard = started(1000);
    guard.mark_watched(1);
    assert!(accepts_snapshot(&mut guard, "emptied by its clients", OWN_OFFSET + 1, 0, 2));
    for (age_ms, is_copied) in [(1000, false), (RECENT_SYNC_WINDOW_MS, true)] {
        let mut guard = started(age_ms);
        guard.mark_watched(1);
        assert_eq!(accepts_snapshot(&mut guard, "new", 0, 3, SENTINEL_WAIT_MS), is_copied);
    }
}
