//! Tests the primary's state machine alone, with simulated shards, sockets and clock.

mod absence;
mod framing;
mod repair;
mod turns;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::world::World;
use super::*;
use crate::base::transit::Headroom;
use crate::commands::replication::ReplicaCapabilities;
use crate::config::OutputLimit;
use crate::journal::log::LogBatch;
use crate::journal::stream::CutAt;
use crate::observe::replication::ReplicaState;
use crate::rdb::{Dialect, Item, Reader};
use crate::resp::OwnedArgs;
use crate::shard::control::Durability;
use crate::snapshot::{Chunk, SnapshotFormat};

const SHARDS: usize = 2;

fn settings() -> Settings {
    Settings { diskless_delay_s: 0, ..Settings::default() }
}

fn header() -> SnapshotHeader {
    SnapshotHeader { shards: SHARDS as u32, ..SnapshotHeader::default() }
}

fn capabilities() -> ReplicaCapabilities {
    ReplicaCapabilities { listening_port: 7000, eof: true, psync2: true, ..ReplicaCapabilities::default() }
}

fn command(words: &[&str]) -> String {
    let mut text = format!("*{}\r\n", words.len());
    for word in words {
        text += &format!("${}\r\n{word}\r\n", word.len());
    }
    text
}

fn select(db: &str) -> String {
    command(&["SELECT", db])
}

/// Checks a full resync reply with an EOF mark: its ID, its offset, and that it encloses an RDB file.
fn check_full_sync(sent: &[u8], id: &str, offset: u64) -> Vec<u8> {
    let head = format!("+FULLRESYNC {id} {offset}\r\n$EOF:");
    let rest = sent.strip_prefix(head.as_bytes()).unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(sent)));
    let (mark, rest) = rest.split_at(40);
    let rdb = rest.strip_prefix(b"\r\n").and_then(|rest| rest.strip_suffix(mark)).expect("enclosed by the mark");
    check_rdb(rdb);
    rdb.to_vec()
}

/// Checks that the bytes are exactly one RDB file with a valid checksum, and returns its record count.
fn check_rdb(rdb: &[u8]) -> usize {
    let mut reader = Reader::new(1 << 20, true);
    let mut input = rdb;
    let mut records = 0;
    while let Some(item) = reader.next(&mut input).expect("an RDB file") {
        records += usize::from(matches!(item, Item::Record { .. }));
    }
    reader.finish().expect("a whole file");
    assert!(input.is_empty());
    records
}

/// The pieces of a record stay adjacent, even if other shards send chunks meanwhile.
#[test]
fn a_record_split_across_chunks_is_sent_contiguously() {
    let mut world = World::new(settings());
    world.join(1);
    world.cut();
    let (a, b, c) = (record(b'a'), record(b'b'), record(b'c'));
    world.open_chunk(0, &a[..2]);
    world.open_chunk(1, &b[..3]);
    world.chunk(1, &b[3..], false);
    world.chunk(1, &c, true);
    world.open_chunk(0, &a[2..4]);
    world.chunk(0, &a[4..], true);
    let id = world.id();
    assert_eq!(check_rdb(&check_full_sync(&world.take(1), &id, 0)), 3);
}

/// Returns an RDB record with key `key` and value `v`.
fn record(key: u8) -> Vec<u8> {
    vec![0, 1, key, 1, b'v']
}

#[test]
fn a_replica_gets_a_snapshot_and_then_the_stream_from_its_cut_on() {
    let mut world = World::new(settings());
    world.join(1);
    assert_eq!(
        (world.snapshots.as_slice(), world.state(1)),
        (&[(1, SnapshotFormat::Rdb(Dialect::Redis))][..], ReplicaState::Waiting)
    );
    assert_eq!(world.take_text(1), "");
    world.cut();
    assert_eq!(world.state(1), ReplicaState::Sending);
    world.chunk(0, &record(b'a'), false);
    world.write(3, &["SET", "x", "1"]);
    world.chunk(0, b"", true);
    world.chunk(1, &record(b'b'), true);
    let id = world.id();
    let rdb = check_full_sync(&world.take(1), &id, 0);
    assert_eq!(check_rdb(&rdb), 2);
    assert_eq!(world.granted, BTreeMap::from([(0, 5), (1, 5)]));
    // The stream waits until the replica has found the EOF mark.
    world.write(3, &["SET", "y", "2"]);
    assert_eq!((world.take_text(1), world.state(1)), (String::new(), ReplicaState::Online));
    world.ack(1, 0);
    let stream = select("3") + &command(&["SET", "x", "1"]) + &command(&["SET", "y", "2"]);
    assert_eq!(world.take_text(1), stream);
    world.write(3, &["DEL", "x"]);
    world.write(0, &["DEL", "z"]);
    assert_eq!(world.take_text(1), command(&["DEL", "x"]) + &select("0") + &command(&["DEL", "z"]));
    let end = world.offset();
    world.ack(1, end);
    let replica = &world.machine.replicas(0, 0)[0];
    assert_eq!((replica.offset, replica.lag_s, replica.output_bytes), (end, 0, 0));
    assert_eq!((replica.ip.as_str(), replica.port), ("127.0.0.1", 7000));
}

#[test]
fn the_cut_is_found_whichever_batches_arrive_first() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    let first = world.offset();
    world.join(2);
    // Batches 0 and 1 precede the cut, 2 and 3 follow it, and all arrive out of order.
    let batches: Vec<_> = ["a", "b", "c", "d"].iter().map(|key| world.batch(0, &["DEL", key])).collect();
    let [a, b, c, d] = batches.try_into().expect("four");
    world.deliver(Event::Log(c));
    world.deliver(Event::Log(a));
    let (snapshot, at) = (world.snapshots[1].0, CutAt::Number(2));
    world.deliver(Event::Cut { snapshot, at, header: header() });
    world.chunk(0, b"", true);
    assert_eq!(world.take_text(2), "", "the place of the cut is not known yet");
    world.deliver(Event::Log(d));
    world.deliver(Event::Log(b));
    world.chunk(1, b"", true);
    let stream = world.take_text(1);
    let cut = stream.find(&(select("0") + &command(&["DEL", "c"]))).expect("a SELECT follows the cut");
    check_full_sync(&world.take(2), &world.id(), first + cut as u64);
    world.ack(2, 0);
    assert_eq!(world.take_text(2), stream[cut..]);
    assert_eq!(stream.replace(&select("0"), ""), ["a", "b", "c", "d"].map(|key| command(&["DEL", key])).concat());
}

#[test]
fn the_cut_is_found_among_batches_that_are_already_in_the_stream() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    let first = world.offset();
    world.join(2);
    for key in ["a", "b", "c"] {
        world.write(0, &["DEL", key]);
    }
    let (snapshot, at) = (world.snapshots[1].0, CutAt::Number(1));
    world.deliver(Event::Cut { snapshot, at, header: header() });
    (0..SHARDS).for_each(|shard| world.chunk(shard, b"", true));
    let stream = world.take_text(1);
    let cut = (select("0") + &command(&["DEL", "a"])).len();
    check_full_sync(&world.take(2), &world.id(), first + cut as u64);
    world.ack(2, 0);
    assert_eq!(world.take_text(2), stream[cut..]);
}

#[test]
fn a_reconnecting_replica_resumes_at_its_offset() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.write(2, &["SET", "x", "1"]);
    let (id, position) = (world.id(), world.offset());
    world.deliver(Event::Closed { link: 1 });
    world.write(2, &["SET", "y", "2"]);
    let asked = (position + 1).to_string();
    world.join_as(2, capabilities(), &["psync", &id.to_uppercase(), &asked]);
    assert_eq!(world.take_text(2), format!("+CONTINUE {id}\r\n{}", command(&["SET", "y", "2"])));
    assert_eq!(world.state(2), ReplicaState::Online);
    // A replica without psync2 is not sent the ID.
    world.join_as(3, ReplicaCapabilities { psync2: false, ..capabilities() }, &["PSYNC", &id, &asked]);
    assert_eq!(world.take_text(3), format!("+CONTINUE\r\n{}", command(&["SET", "y", "2"])));
    let next = (world.offset() + 1).to_string();
    world.join_as(4, capabilities(), &["PSYNC", &id, &next]);
    assert_eq!(world.take_text(4), format!("+CONTINUE {id}\r\n"));
    let counters = world.machine.counters();
    assert_eq!((counters.sync_full, counters.sync_partial_ok, counters.sync_partial_err), (1, 3, 0));
    assert_eq!(world.snapshots.len(), 1);
}

#[test]
fn a_replica_that_cannot_resume_gets_a_snapshot() {
    let mut world = World::new(Settings { backlog_bytes: 16 << 10, ..settings() });
    world.bring_replica_online(1);
    let id = world.id();
    let value = "v".repeat(1000);
    for _ in 0..200 {
        world.write(0, &["SET", "x", &value]);
    }
    let beyond = (world.offset() + 2).to_string();
    for (link, id, asked) in [(2, id.as_str(), "1"), (3, &"b".repeat(40), "1"), (4, id.as_str(), beyond.as_str())] {
        world.join_as(link, capabilities(), &["PSYNC", id, asked]);
        world.whole_snapshot();
        check_full_sync(&world.take(link), &world.id(), world.offset());
    }
    assert_eq!(world.machine.counters().sync_partial_err, 3);
    world.join_as(5, capabilities(), &["PSYNC", &id, "x"]);
    assert_eq!(world.take_text(5), "-ERR value is not an integer or out of range\r\n");
    assert_eq!(world.closed[&5], Reason::Done);
}

#[test]
fn a_slow_replica_loses_no_stream_bytes() {
    let mut world = World::new(Settings { backlog_bytes: 16 << 10, ..settings() });
    world.bring_replica_online(1);
    world.stall(1);
    let value = "v".repeat(1000);
    let before = world.offset();
    for _ in 0..300 {
        world.write(0, &["SET", "x", &value]);
    }
    assert!(world.machine.backlog_status().expect("live").length >= world.offset() - before - 2000);
    assert!(world.machine.replicas(0, 0)[0].output_bytes == world.offset() - before);
    while let Some(&bytes) = world.stalled.get(&1).filter(|bytes| **bytes > 0) {
        world.read(1, bytes.min(10_000));
    }
    assert_eq!(world.take(1).len() as u64, world.offset() - before);
    assert!(world.machine.backlog_status().expect("live").length < 100_000);
}

#[test]
fn replicas_that_join_before_a_snapshot_starts_share_it() {
    let mut world = World::new(Settings { diskless_delay_s: 5, ..settings() });
    world.join(1);
    world.advance_time(3000);
    world.join(2);
    assert_eq!(world.snapshots, []);
    assert_eq!(world.take_text(1), "\n\n\n", "a sign of life each second");
    world.advance_time(2000);
    assert_eq!(world.snapshots.len(), 1);
    world.cut();
    world.join(3);
    world.advance_time(10_000);
    assert_eq!(world.snapshots.len(), 1);
    let waiting = world.take_text(3);
    assert!(waiting.len() >= 9 && waiting.bytes().all(|byte| byte == b'\n'), "{waiting:?}");
    (0..SHARDS).for_each(|shard| world.chunk(shard, b"", true));
    assert_eq!(world.snapshots.len(), 2);
    let id = world.id();
    for link in [1, 2] {
        let sent = world.take(link);
        let newlines = sent.iter().take_while(|byte| **byte == b'\n').count();
        check_full_sync(&sent[newlines..], &id, 0);
    }
    world.whole_snapshot();
    assert!(world.take_text(3).starts_with("+FULLRESYNC"));
}

#[test]
fn a_snapshot_starts_once_the_expected_replicas_are_waiting() {
    let mut world = World::new(Settings { diskless_delay_s: 50, diskless_max_replicas: 2, ..settings() });
    world.join(1);
    assert_eq!(world.snapshots.len(), 0);
    world.join(2);
    assert_eq!(world.snapshots.len(), 1);
}

#[test]
fn replicas_of_different_dialects_get_one_snapshot_each() {
    let mut world = World::new(Settings { diskless_delay_s: 50, diskless_max_replicas: 2, ..settings() });
    let announcing = |version: &str, frames| ReplicaCapabilities { version: version.into(), frames, ..capabilities() };
    world.join_as(1, announcing("9.1.0", false), &["PSYNC", "?", "-1"]);
    world.join_as(2, announcing("9.0.0", true), &["PSYNC", "?", "-1"]);
    assert_eq!(world.snapshots, [(1, SnapshotFormat::Rdb(Dialect::Valkey))]);
    world.whole_snapshot();
    assert!(world.take(1).windows(9).any(|bytes| bytes == b"VALKEY080"));
    world.join_as(3, announcing("8.1.0", false), &["PSYNC", "?", "-1"]);
    assert_eq!(world.snapshots.last(), Some(&(2, SnapshotFormat::Rdb(Dialect::Redis))));
}

#[test]
fn frames_are_used_only_if_all_replicas_support_them() {
    let mut world = World::new(Settings { diskless_delay_s: 50, diskless_max_replicas: 2, ..settings() });
    let basalt = || ReplicaCapabilities { frames: true, ..capabilities() };
    world.join_as(1, basalt(), &["PSYNC", "?", "-1"]);
    world.join(2);
    assert_eq!(world.snapshots.last(), Some(&(1, SnapshotFormat::Rdb(Dialect::Redis))));
    world.whole_snapshot();
    world.join_as(3, basalt(), &["PSYNC", "?", "-1"]);
    world.join_as(4, basalt(), &["PSYNC", "?", "-1"]);
    assert_eq!(world.snapshots.last(), Some(&(2, SnapshotFormat::Frames)));
    world.whole_snapshot();
    for link in [3, 4] {
        let sent = world.take(link);
        let head = sent.windows(2).position(|pair| pair == b"\r\n").expect("a line") + 2;
        let body = &sent[head + b"$EOF:".len() + 40 + 2..];
        assert!(body.starts_with(b"BASALTF1"));
    }
}

#[test]
fn the_slowest_replica_governs_how_fast_shards_may_send() {
    let mut world = World::new(Settings { diskless_delay_s: 50, diskless_max_replicas: 2, ..settings() });
    world.join(1);
    world.join(2);
    world.cut();
    world.take(2);
    world.stall(2);
    world.chunk(0, &record(b'a'), false);
    assert_eq!(world.granted, BTreeMap::new());
    let on_the_way = world.stalled[&2];
    world.read(2, on_the_way - 1);
    assert_eq!(world.granted, BTreeMap::new());
    world.read(2, 1);
    let on_the_way = world.stalled[&2];
    if on_the_way > 0 {
        world.read(2, on_the_way);
    }
    assert_eq!(world.granted, BTreeMap::from([(0, 5)]));
    // When the slow replica disconnects, the others continue.
    world.chunk(1, &record(b'b'), false);
    assert_eq!(world.granted.get(&1), None);
    world.deliver(Event::Closed { link: 2 });
    assert_eq!(world.granted.get(&1), Some(&5));
}

#[test]
fn an_unneeded_snapshot_is_aborted_before_the_next_starts() {
    let mut world = World::new(settings());
    world.join(1);
    world.cut();
    world.chunk(0, &record(b'a'), false);
    world.deliver(Event::Closed { link: 1 });
    assert_eq!(world.aborted, BTreeSet::from([1]));
    world.join(2);
    world.chunk(0, &record(b'b'), true);
    assert_eq!(world.snapshots.len(), 1, "the shards are not through with the first");
    world.deliver(Event::SnapshotOver { snapshot: 1, error: None });
    assert_eq!(world.snapshots.len(), 2);
    world.whole_snapshot();
    check_full_sync(&world.take(2), &world.id(), 0);
}

#[test]
fn an_aborted_snapshot_leaves_a_backlog_only_if_it_was_cut() {
    let mut world = World::new(settings());
    world.join(1);
    world.deliver(Event::Closed { link: 1 });
    world.deliver(Event::SnapshotOver { snapshot: 1, error: None });
    assert!(world.machine.backlog_status().is_none());
    world.join(2);
    world.deliver(Event::Closed { link: 2 });
    world.cut();
    world.write(0, &["DEL", "a"]);
    world.deliver(Event::SnapshotOver { snapshot: 2, error: None });
    let backlog = world.machine.backlog_status().expect("the log is on");
    assert_eq!(backlog.length, (select("0") + &command(&["DEL", "a"])).len() as u64);
    world.join_as(3, capabilities(), &["PSYNC", &world.id(), "1"]);
    assert!(world.take_text(3).starts_with("+CONTINUE"));
}

#[test]
fn a_failed_snapshot_notifies_waiting_replicas_and_closes_receiving_ones() {
    let mut world = World::new(settings());
    world.join(1);
    world.deliver(Event::SnapshotOver { snapshot: 1, error: Some("no memory".into()) });
    assert_eq!(world.take_text(1), "-ERR BGSAVE failed, replication can't continue\r\n");
    assert_eq!(world.closed[&1], Reason::Done);
    world.join(2);
    world.cut();
    world.chunk(0, &record(b'a'), false);
    world.deliver(Event::SnapshotOver { snapshot: 2, error: Some("no memory".into()) });
    assert_eq!(world.closed[&2], Reason::SnapshotFailed);
    world.bring_replica_online(3);
    assert_eq!(world.state(3), ReplicaState::Online);
}

#[test]
fn a_replica_without_eof_support_gets_the_snapshot_through_a_file() {
    let mut world = World::new(Settings { diskless_delay_s: 50, ..settings() });
    world.join(1);
    world.join_as(2, ReplicaCapabilities::default(), &["SYNC"]);
    // Both replicas share the snapshot, which starts at once.
    assert_eq!(world.snapshots, [(1, SnapshotFormat::Rdb(Dialect::Redis))]);
    world.cut();
    world.chunk(0, &record(b'a'), true);
    world.advance_time(1000);
    assert_eq!(world.take_text(1), format!("+FULLRESYNC {} 0\r\n\n", world.id()));
    assert_eq!(world.granted, BTreeMap::from([(0, 5)]), "what is in the file counts as taken");
    world.write(0, &["DEL", "a"]);
    world.chunk(1, &record(b'b'), true);
    let stream = select("0") + &command(&["DEL", "a"]);
    for link in [1, 2] {
        // The stream follows at once.
        let sent = world.take(link);
        let start = sent.iter().position(|byte| *byte == b'$').expect("a length");
        assert!(sent[..start].iter().all(|byte| *byte == b'\n'));
        let line = start + sent[start..].iter().position(|byte| *byte == b'\r').expect("a line");
        let len: usize = std::str::from_utf8(&sent[start + 1..line]).expect("text").parse().expect("a number");
        let (rdb, rest) = sent[line + 2..].split_at(len);
        assert_eq!(check_rdb(rdb), 2);
        assert_eq!(rest, stream.as_bytes());
        assert_eq!(world.state(link), ReplicaState::Online);
    }
    assert!(world.files.is_empty());
}

#[test]
fn a_file_that_cannot_be_written_ends_the_snapshot() {
    let mut world = World::new(Settings { diskless: false, ..settings() });
    world.join(1);
    world.cut();
    world.deliver(Event::SpoolWritten { spool: 1, result: Err("No space left on device".into()) });
    assert_eq!(world.closed[&1], Reason::SnapshotFailed);
    assert!(world.files.is_empty());
    assert_eq!(world.aborted, BTreeSet::from([1]));
}

#[test]
fn an_rdb_only_replica_gets_no_stream() {
    let mut world = World::new(settings());
    world.join_as(1, ReplicaCapabilities { rdb_only: true, ..capabilities() }, &["PSYNC", "?", "-1"]);
    world.whole_snapshot();
    check_full_sync(&world.take(1), &world.id(), 0);
    assert_eq!(world.closed[&1], Reason::Done);
    // A request without keys needs no snapshot.
    world.join_as(2, ReplicaCapabilities { rdb_only: true, filtered: true, ..capabilities() }, &["SYNC"]);
    let sent = world.take(2);
    assert_eq!(check_rdb(&sent[b"$EOF:".len() + 42..sent.len() - 40]), 0);
    assert_eq!(world.closed[&2], Reason::Done);
    world.join_as(3, ReplicaCapabilities { filtered: true, eof: false, ..capabilities() }, &["PSYNC", "?", "-1"]);
    assert_eq!(world.take_text(3), "-ERR Filtered replica requires EOF capability\r\n");
    assert_eq!(world.snapshots.len(), 1);
}

#[test]
fn a_stream_only_replica_starts_the_stream_if_needed() {
    let mut world = World::new(settings());
    world.join_as(1, ReplicaCapabilities { filtered: true, ..capabilities() }, &["SYNC"]);
    assert_eq!(world.take(1), b"", "there is no place in the stream yet");
    world.cut();
    let sent = world.take(1);
    assert_eq!(check_rdb(&sent[b"$EOF:".len() + 42..sent.len() - 40]), 0);
    assert_eq!(world.aborted, BTreeSet::from([1]), "the data are not sent to anybody");
    world.ack(1, 0);
    world.write(0, &["SET", "k", "v"]);
    assert_eq!(world.take_text(1), select("0") + &command(&["SET", "k", "v"]));
    assert_eq!(world.state(1), ReplicaState::Online);
}

#[test]
fn replicas_that_do_not_acknowledge_are_closed_after_the_timeout() {
    let mut world = World::new(Settings { timeout_s: 10, ..settings() });
    world.bring_replica_online(1);
    world.bring_replica_online(2);
    world.join(3);
    world.cut();
    world.stall(3);
    world.chunk(0, &record(b'a'), false);
    for _ in 0..3 {
        world.advance_time(4000);
        world.ack(1, 0);
    }
    assert_eq!(world.closed, BTreeMap::from([(2, Reason::TimedOut), (3, Reason::TimedOut)]));
    // A newline also resets the timeout.
    for _ in 0..3 {
        world.advance_time(4000);
        world.receive(1, b"\n");
    }
    assert_eq!(world.closed.len(), 2);
    assert_eq!(world.good, 1);
}

#[test]
fn a_replica_waiting_for_more_snapshot_data_does_not_time_out() {
    let mut world = World::new(Settings { timeout_s: 10, ..settings() });
    world.join(1);
    world.cut();
    world.advance_time(60_000);
    world.stall(1);
    world.chunk(0, &record(b'a'), false);
    world.advance_time(9_000);
    assert!(world.closed.is_empty());
    world.advance_time(2_000);
    assert_eq!(world.closed[&1], Reason::TimedOut);
}

#[test]
fn the_hard_output_limit_disconnects_at_once_and_the_soft_limit_after_a_delay() {
    let output_limit = OutputLimit { hard_bytes: 100_000, soft_bytes: 50_000, soft_seconds: 3 };
    let mut world = World::new(Settings { backlog_bytes: 16 << 10, output_limit, ..settings() });
    for link in [1, 2] {
        world.bring_replica_online(link);
        world.stall(link);
    }
    let value = "v".repeat(1000);
    let write = |world: &mut World, bytes: u64| {
        let end = world.offset() + bytes;
        while world.offset() < end {
            world.write(0, &["SET", "x", &value]);
        }
    };
    write(&mut world, 60_000);
    world.advance_time(2_000);
    // The second replica catches up, which resets its soft-limit timer.
    while world.stalled[&2] > 0 {
        let bytes = world.stalled[&2];
        world.read(2, bytes);
    }
    write(&mut world, 20_000);
    world.advance_time(1_000);
    assert!(world.closed.is_empty());
    world.advance_time(200);
    assert_eq!(world.closed, BTreeMap::from([(1, Reason::OutputLimit)]));
    write(&mut world, 90_000);
    assert_eq!(world.closed.get(&2), Some(&Reason::OutputLimit));
    assert_eq!(world.machine.counters().output_limit_disconnections, 2);
}

#[test]
fn the_hard_output_limit_is_at_least_the_backlog_size() {
    let output_limit = OutputLimit { hard_bytes: 1, soft_bytes: 0, soft_seconds: 0 };
    let mut world = World::new(Settings { backlog_bytes: 64 << 10, output_limit, ..settings() });
    world.bring_replica_online(1);
    world.stall(1);
    let value = "v".repeat(1000);
    while world.offset() < 60_000 {
        world.write(0, &["SET", "x", &value]);
    }
    assert!(world.closed.is_empty());
    while world.offset() < 70_000 {
        world.write(0, &["SET", "x", &value]);
    }
    assert_eq!(world.closed[&1], Reason::OutputLimit);
}

#[test]
fn writers_wait_a_while_for_a_loading_replica_that_fills_the_headroom() {
    let mut world = World::new(Settings { backlog_bytes: 16 << 10, ..settings() });
    world.join(1);
    world.whole_snapshot();
    world.write(0, &["SET", "x", &"v".repeat(100_000)]);
    let states = [1000, 2000, 2000].map(|ms| {
        world.advance_time(ms);
        world.machine.check_headroom(Headroom::default(), 1, world.now_ms);
        world.settle();
        (world.machine.holds_writers(), world.closed.len())
    });
    assert_eq!(states, [(true, 0), (true, 0), (false, 1)]);
}

#[test]
fn pings_are_part_of_the_stream() {
    let mut world = World::new(Settings { ping_period_s: 2, ..settings() });
    world.advance_time(10_000);
    world.bring_replica_online(1);
    world.advance_time(5_000);
    assert_eq!(world.take_text(1), "*1\r\n$4\r\nPING\r\n".repeat(3));
}

#[test]
fn a_wait_for_all_replicas_ignores_a_disconnected_one() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.bring_replica_online(2);
    world.write(0, &["SET", "x", "1"]);
    let end = world.offset();
    let target = WaitFor::Number(world.next_number);
    world.deliver(Event::Wait { who: 1, replicas: None, place: Durability::Memory, target, deadline_ms: None });
    world.ack(1, end);
    assert_eq!(world.answers, BTreeMap::new());
    world.deliver(Event::Closed { link: 2 });
    assert_eq!(world.answers, BTreeMap::from([(1, Some(1))]));
}

#[test]
fn a_late_empty_batch_ends_the_wait_for_the_local_file() {
    let mut world = World::new(settings());
    world.machine.set_aof_synced_offset(Some(0), true);
    let (place, target) = (Durability::Disk { local: true }, WaitFor::Number(2));
    world.deliver(Event::Wait { who: 1, replicas: Some(0), place, target, deadline_ms: None });
    for number in [1, 0] {
        assert!(world.answers.is_empty() && world.machine.awaits_writes());
        world.deliver(Event::Log(Box::new(LogBatch { number, ..LogBatch::default() })));
    }
    assert_eq!((world.offset(), &world.answers), (0, &BTreeMap::from([(1, Some(0))])));
    assert!(!world.machine.awaits_writes());
}

#[test]
fn wait_is_answered_when_enough_replicas_have_acknowledged() {
    let mut world = World::new(settings());
    let wait = |world: &mut World, who, replicas, target, deadline_ms| {
        world.deliver(Event::Wait { who, replicas: Some(replicas), place: Durability::Memory, target, deadline_ms });
    };
    world.bring_replica_online(1);
    world.bring_replica_online(2);
    world.write(0, &["SET", "x", "1"]);
    let end = world.offset();
    world.take(1);
    let number = WaitFor::Number(world.next_number);
    wait(&mut world, 1, 2, number, None);
    assert_eq!(world.take_text(1), "*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n");
    world.ack(1, end);
    assert_eq!(world.answers, BTreeMap::new());
    world.ack(2, end);
    assert_eq!(world.answers, BTreeMap::from([(1, Some(2))]));
    // Enough replicas have already acknowledged, so no GETACK is sent.
    world.take(1);
    wait(&mut world, 2, 1, WaitFor::Nothing, None);
    assert_eq!((world.answers[&2], world.take_text(1)), (Some(2), String::new()));
    // The write has not been merged yet, and too few replicas acknowledge in time.
    let number = WaitFor::Number(world.next_number + 1);
    let deadline_ms = Some(world.now_ms + 500);
    wait(&mut world, 3, 3, number, deadline_ms);
    assert_eq!(world.take_text(1), "");
    world.write(0, &["SET", "y", "1"]);
    assert!(world.take_text(1).contains("GETACK"));
    let end = world.offset();
    world.ack(2, end);
    world.advance_time(400);
    assert!(!world.answers.contains_key(&3));
    world.advance_time(100);
    assert_eq!(world.answers[&3], Some(1));
    // A cancelled wait gets no answer. A pending wait is answered when the node becomes a replica.
    wait(&mut world, 4, 3, WaitFor::Nothing, None);
    wait(&mut world, 5, 3, WaitFor::Nothing, None);
    world.deliver(Event::WaitOver { who: 4 });
    let number = world.next_number;
    world.deliver(Event::Demoted { number });
    assert_eq!((world.answers.get(&4), world.answers[&5]), (None, None));
}

#[test]
fn a_replica_counts_as_good_while_its_lag_is_small() {
    let mut world = World::new(Settings { min_replicas_max_lag_s: 2, ..settings() });
    world.bring_replica_online(1);
    assert_eq!(world.good, 1);
    world.advance_time(2_900);
    assert_eq!(world.good, 1);
    world.advance_time(200);
    assert_eq!(world.good, 0);
    world.ack(1, 0);
    world.advance_time(100);
    assert_eq!(world.good, 1);
    world.deliver(Event::Closed { link: 1 });
    assert_eq!(world.good, 0);
}

#[test]
fn without_replicas_the_backlog_and_history_expire() {
    let mut world = World::new(Settings { backlog_ttl_s: 30, ..settings() });
    world.bring_replica_online(1);
    let id = world.id();
    world.deliver(Event::Closed { link: 1 });
    world.advance_time(30_000);
    assert_eq!((world.log_off, world.id()), (0, id.clone()));
    world.advance_time(1_100);
    assert_eq!(world.log_off, 1);
    assert_ne!(world.id(), id);
    assert!(world.machine.backlog_status().is_none());
    // No snapshot starts until the shards have turned the write log off. Otherwise the log would stop while the new
    // replica needs it.
    world.join(2);
    assert_eq!(world.snapshots.len(), 1);
    world.deliver(Event::LogIsOff);
    assert_eq!(world.snapshots.len(), 2);

    world.whole_snapshot();
    check_full_sync(&world.take(2), &world.id(), world.offset());
}

#[test]
fn an_unexpected_command_closes_the_link() {
    for text in ["PING\r\n", "*1\r\n$4\r\nQUIT\r\n", "*x\r\n", "REPLCONF listening-port 1\r\n", "REPLCONF ack\r\n"] {
        let mut world = World::new(settings());
        world.bring_replica_online(1);
        world.receive(1, text.as_bytes());
        assert_eq!(world.closed.get(&1), Some(&Reason::Protocol), "{text}");
    }
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    for text in ["\n", "PSYNC ? -1\r\n", "SYNC\r\n", "REPLCONF GETACK *\r\n", "REPLCONF ACK x\r\n", "\r\n"] {
        world.receive(1, text.as_bytes());
    }
    assert!(world.closed.is_empty());
    assert_eq!(world.take_text(1), "");
    // A command may be split at any byte.
    world.write(0, &["DEL", "x"]);
    for byte in "*5\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n5\r\n$4\r\nFACK\r\n$1\r\n4\r\n".bytes() {
        world.receive(1, &[byte]);
    }
    assert_eq!(world.machine.replicas(0, 0)[0].offset, 5);
    // An endless line is a protocol error.
    world.receive(1, &vec![b'x'; 17 << 10]);
    assert_eq!(world.closed[&1], Reason::Protocol);
}

#[test]
fn acknowledged_offsets_never_go_back() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.write(0, &["DEL", "x"]);
    world.ack(1, 20);
    world.ack(1, 10);
    assert_eq!(world.machine.replicas(0, 0)[0].offset, 20);
}

#[test]
fn a_replica_passes_its_primarys_stream_on() {
    let mut world = World::new(settings());
    world.deliver(Event::Demoted { number: 0 });
    assert_eq!(world.demoted, 1);
    world.join(1);
    assert_eq!(world.take_text(1), "-NOMASTERLINK Can't SYNC while not connected with my master\r\n");
    let id = "f".repeat(40);
    world.deliver(Event::NewHistory { id: id.clone(), offset: 1000 });
    world.deliver(Event::Upstream { up: true });
    world.deliver(Event::Stream(b"verbatim"));
    world.join(2);
    let (snapshot, at) = (world.snapshots[0].0, CutAt::Offset { offset: 1004, db: 5 });
    world.deliver(Event::Cut { snapshot, at, header: header() });
    (0..SHARDS).for_each(|shard| world.chunk(shard, b"", true));
    let rdb = check_full_sync(&world.take(2), &id, 1004);
    let aux = b"\x0erepl-stream-db\xc0\x05";
    assert!(rdb.windows(aux.len()).any(|bytes| bytes == aux));
    world.ack(2, 1004);
    assert_eq!(world.take_text(2), "atim");
    // A replica adds no pings, because it must forward its primary's stream unchanged.
    world.advance_time(11_000);
    assert_eq!(world.take_text(2), "");
    // Nothing is sent while the primary is down either: the replica would count a newline as a stream byte.
    world.deliver(Event::Upstream { up: false });
    world.advance_time(11_000);
    assert_eq!(world.take_text(2), "");
    // The primary continues under its old ID, then under a new one.
    world.deliver(Event::Continued { id: id.clone(), offset: 1004 });
    world.deliver(Event::Upstream { up: true });
    world.deliver(Event::Stream(b" and on"));
    assert_eq!(world.take_text(2), " and on");
    world.deliver(Event::Continued { id: "e".repeat(40), offset: u64::MAX });
    assert_eq!(world.closed[&2], Reason::Resync);
    world.join_as(3, capabilities(), &["PSYNC", &id, "1016"]);
    assert_eq!(world.take_text(3), format!("+CONTINUE {}\r\n", "e".repeat(40)));
}

#[test]
fn a_promoted_replica_serves_its_former_siblings() {
    let mut world = World::new(settings());
    world.deliver(Event::Demoted { number: 0 });
    let id = "f".repeat(40);
    world.deliver(Event::NewHistory { id: id.clone(), offset: 1000 });
    world.deliver(Event::Upstream { up: true });
    world.deliver(Event::Stream(b"0123456789"));
    world.join_as(1, capabilities(), &["PSYNC", &id, "1011"]);
    world.deliver(Event::Promoted);
    assert_eq!(world.closed[&1], Reason::Resync);
    world.write(0, &["DEL", "x"]);
    let stream = select("0") + &command(&["DEL", "x"]);
    world.join_as(2, capabilities(), &["PSYNC", &id, "1006"]);
    let now = world.id();
    assert_ne!(now, id);
    assert_eq!(world.take_text(2), format!("+CONTINUE {now}\r\n56789{stream}"));
    // A replica that is past the promotion offset has a different history.
    world.join_as(3, capabilities(), &["PSYNC", &id, "1012"]);
    world.whole_snapshot();
    check_full_sync(&world.take(3), &now, world.offset());
}

#[test]
fn a_node_that_becomes_a_replica_ends_its_stream_with_its_last_write() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    let (a, b) = (world.batch(0, &["DEL", "a"]), world.batch(0, &["DEL", "b"]));
    world.deliver(Event::Log(b));
    let number = world.next_number;
    world.deliver(Event::Demoted { number });
    assert_eq!(world.demoted, 0);
    world.deliver(Event::Log(a));
    assert_eq!(world.demoted, 1);
    assert_eq!(world.take_text(1), select("0") + &command(&["DEL", "a"]) + &command(&["DEL", "b"]));
    // A full sync of this node makes its replicas resync.
    world.deliver(Event::NewHistory { id: "f".repeat(40), offset: 7 });
    assert_eq!(world.closed[&1], Reason::Resync);
    assert_eq!(world.offset(), 7);
}

#[test]
fn a_killed_replica_is_gone() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    assert!(world.machine.kill(1, 0));
    assert!(!world.machine.kill(1, 0));
    world.settle();
    assert_eq!(world.closed[&1], Reason::Killed);
}

fn failover(world: &mut World, request: FailoverRequest) -> Result<(), &'static str> {
    let result = world.machine.fail_over(request, world.now_ms);
    world.settle();
    result
}

fn failover_target(port: i64) -> Option<(String, i64)> {
    Some(("127.0.0.1".into(), port))
}

#[test]
fn a_failover_waits_for_a_replica_that_has_everything_and_makes_it_the_primary() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.join_as(2, ReplicaCapabilities { listening_port: 7001, ..capabilities() }, &["PSYNC", "?", "-1"]);
    world.whole_snapshot();
    world.ack(2, 0);
    let late = world.batch(0, &["DEL", "a"]);
    assert_eq!(failover(&mut world, FailoverRequest::default()), Ok(()));
    assert!(world.paused);
    assert_eq!(world.machine.failover_status(), crate::observe::replication::Failover::WaitingForSync);
    world.advance_time(20_000);
    assert!(world.follows.is_empty(), "writes may still be on the way");
    let number = world.next_number;
    world.deliver(Event::WritesPaused { number });
    assert!(world.follows.is_empty(), "the last batch is still on the way");
    world.deliver(Event::Log(late));
    let end = world.offset();
    world.ack(1, end - 1);
    world.ack(2, end);
    world.advance_time(100);
    assert_eq!(world.follows, [Some(("127.0.0.1".into(), 7001))]);
    world.join(3);
    assert_eq!(world.take_text(3), "-NOMASTERLINK Can't SYNC while failing over\r\n");
    world.deliver(Event::Demoted { number });
    assert!(world.paused);
    world.deliver(Event::FailoverAnswered { accepted: true });
    assert!(!world.paused);
    assert_eq!(world.machine.failover_status(), crate::observe::replication::Failover::None);
    assert_eq!(world.offset(), end, "no ping has moved the end meanwhile");
}

#[test]
fn an_impossible_failover_is_refused_with_the_reason() {
    let mut world = World::new(settings());
    let refused = |world: &mut World, request, text: &str| assert_eq!(failover(world, request), Err(text));
    refused(&mut world, FailoverRequest::default(), "ERR FAILOVER requires connected replicas.");
    world.bring_replica_online(1);
    let force = FailoverRequest { force: true, to: failover_target(7000), timeout_ms: None };
    refused(&mut world, force, "ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
    let elsewhere = FailoverRequest { to: failover_target(7009), ..FailoverRequest::default() };
    refused(&mut world, elsewhere, "ERR FAILOVER target HOST and PORT is not a replica.");
    world.join_as(2, ReplicaCapabilities { listening_port: 7001, ..capabilities() }, &["PSYNC", "?", "-1"]);
    let joining = FailoverRequest { to: failover_target(7001), ..FailoverRequest::default() };
    refused(&mut world, joining, "ERR FAILOVER target replica is not online.");
    assert_eq!(world.machine.abort_failover(), Err("ERR No failover in progress."));
    assert_eq!(
        failover(&mut world, FailoverRequest { to: failover_target(7000), ..FailoverRequest::default() }),
        Ok(())
    );
    refused(&mut world, FailoverRequest::default(), "ERR FAILOVER already in progress.");
    assert_eq!(world.machine.abort_failover(), Ok(()));
    world.settle();
    assert!(!world.paused);
    let number = world.next_number;
    world.deliver(Event::Demoted { number });
    refused(&mut world, FailoverRequest::default(), "ERR FAILOVER is not valid when server is a replica.");
}

#[test]
fn a_failover_is_aborted_or_forced_at_its_timeout() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.write(0, &["DEL", "a"]);
    let number = world.next_number;
    let timed = FailoverRequest { to: failover_target(7000), timeout_ms: Some(1000), force: false };
    assert_eq!(failover(&mut world, timed.clone()), Ok(()));
    world.deliver(Event::WritesPaused { number });
    world.advance_time(1000);
    assert!(!world.paused && world.follows.is_empty());
    assert_eq!(failover(&mut world, FailoverRequest { force: true, ..timed }), Ok(()));
    world.advance_time(1000);
    assert_eq!(world.follows, [Some(("127.0.0.1".into(), 7000))]);
    // The target refuses, so the node reverts to primary.
    world.deliver(Event::FailoverAnswered { accepted: false });
    assert_eq!(world.follows[1..], [None]);
    assert!(!world.paused);
}

#[test]
fn a_failover_whose_target_does_not_answer_ends() {
    for (timeout_ms, lasts_ms) in [(Some(8000), 8000), (Some(100), 5000), (None, settings().timeout_s * 1000)] {
        let mut world = World::new(settings());
        world.bring_replica_online(1);
        let number = world.next_number;
        assert_eq!(
            failover(&mut world, FailoverRequest { to: failover_target(7000), timeout_ms, force: false }),
            Ok(())
        );
        world.deliver(Event::WritesPaused { number });
        world.deliver(Event::Demoted { number });
        world.advance_time(lasts_ms - 100);
        assert_eq!(world.follows, [Some(("127.0.0.1".into(), 7000))]);
        world.advance_time(100);
        assert_eq!((&world.follows[1..], world.paused), (&[None][..], false));
    }
}

#[test]
fn a_failover_without_a_timeout_ends_when_its_replica_is_gone() {
    let mut world = World::new(settings());
    world.bring_replica_online(1);
    world.write(0, &["DEL", "a"]);
    let number = world.next_number;
    assert_eq!(failover(&mut world, FailoverRequest::default()), Ok(()));
    world.deliver(Event::WritesPaused { number });
    world.advance_time(settings().timeout_s * 1000 + 200);
    assert!(!world.paused && world.follows.is_empty());
}

#[test]
fn a_replica_that_is_asked_to_take_over_promotes_itself_and_then_lets_the_old_primary_in() {
    let mut world = World::new(settings());
    world.bring_replica_online(9);
    let own = world.id();
    world.join_as(1, capabilities(), &["PSYNC", &own, "1", "FAILOVER"]);
    assert_eq!(world.take_text(1), "-ERR PSYNC FAILOVER can't be sent to a master.\r\n");
    let number = world.next_number;
    world.deliver(Event::Demoted { number });
    let id = "f".repeat(40);
    world.deliver(Event::NewHistory { id: id.clone(), offset: 100 });
    world.join_as(2, capabilities(), &["PSYNC", &own, "101", "FAILOVER"]);
    assert_eq!(world.take_text(2), "-ERR PSYNC FAILOVER replid must match my replid.\r\n");
    world.join_as(3, capabilities(), &["PSYNC", &id, "101", "FAILOVER"]);
    assert_eq!((world.promote_self, world.take_text(3)), (1, String::new()));
    world.deliver(Event::Promoted);
    assert_eq!(world.take_text(3), format!("+CONTINUE {}\r\n", world.id()));
    assert_eq!(world.state(3), ReplicaState::Online);
}
