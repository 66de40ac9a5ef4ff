//! Tests of sequenced commands whose surroundings change between the steps of their bundle.

use super::shards::key;
use super::world::World;
use crate::base::write_waits::WaitReason;
use crate::journal::log::{BACKPRESSURE_BYTES, LogBatch};
use crate::shard::WritePauseReason;
use crate::shard::limits::{BUNDLES_IN_FLIGHT, COSTLY_COMMAND_WEIGHT, SEQUENCED_KEYS_PER_CLIENT};

/// The MSET is gathered while no client caches a key, and a client begins to cache one before the MSET has a place.
#[test]
fn an_invalidation_precedes_the_other_effects_of_an_mset() {
    let mut world = World::new(3);
    let [early, cached] = [0, 2].map(|shard| {
        let is_on_shard = |name: &String| world.with(0, |own, _| own.env.slots.shard_of_key(name.as_bytes())) == shard;
        (0..).map(|n| format!("k{n}")).find(is_on_shard).expect("there are enough")
    });
    let (tracker, writer) = (world.connect(0), world.connect(1));
    world.send(tracker, "HELLO 3\nCLIENT TRACKING ON");
    world.settle();
    world.send(writer, &format!("MSET {early} new {cached} new"));
    world.send(tracker, &format!("GET {cached}"));
    for core in [0, 2, 0, 1] {
        world.tick(core, || usize::MAX);
    }
    assert!(world.replies(tracker).ends_with("_ "));
    world.send(tracker, &format!("GET {early}"));
    world.tick(0, || usize::MAX);
    world.settle();
    let output = world.replies(tracker);
    let before_new_value = output.split("new").next().unwrap_or_default();
    assert!(before_new_value.contains("invalidate"), "{output}");
    world.assert_idle(&[tracker, writer]);
}

/// A client's diverted commands wait for a lock that a block holds, and the client disconnects.
#[test]
fn diverted_commands_of_a_disconnected_client_release_their_locks() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (writer, holder) = (world.connect(0), world.connect(1));
    world.send(writer, &format!("MSET {here} 1 {there} 1\nAPPEND {there} 2\nMULTI\nAPPEND {here} 2\nEXEC"));
    world.send(holder, &format!("MULTI\nSET {there} 0\nSET {here} 0\nCONFIG GET maxmemory\nEXEC"));
    world.tick(1, || usize::MAX);
    world.tick(0, || usize::MAX);
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles_diverted), 1);
    world.hang_up(writer);
    world.settle();
    world.replies(holder);
    world.send(holder, &format!("MGET {here} {there}"));
    world.settle();
    assert_eq!(world.replies(holder), "*2 $2 12 $2 12 ");
    world.assert_idle(&[holder]);
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

#[test]
fn a_diverted_pipeline_on_one_key_runs_in_order() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (writer, holder) = (world.connect(0), world.connect(1));
    world.send(writer, &format!("INCR {there}\nINCR {}\n", key(0, "free")).repeat(500));
    world.send(holder, &format!("MULTI\nSET {there} 0\nSET {here} 0\nCONFIG GET maxmemory\nEXEC"));
    world.tick(1, || usize::MAX);
    world.settle();
    assert!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles_diverted) > 0);
    assert_eq!(world.replies(writer), (1..=500).map(|n| format!(":{n} :{n} ")).collect::<String>());
    world.replies(holder);
    world.assert_idle(&[writer, holder]);
    assert_eq!(world.data(), world.data_of_replica());
}

/// The MSET is taken out of the bundle for a pause, and then the offer of the MGET before it is withdrawn.
#[test]
fn a_withdrawn_offer_keeps_the_order_of_a_pipeline() {
    let mut world = World::new(2);
    let (here, there, client) = (key(0, "k"), key(1, "k"), world.connect(0));
    world.send(client, &format!("MGET {here} {there}\nMSET {here} 1 {there} 1"));
    world.with(0, |shard, _| {
        shard.hold_writes(WritePauseReason::Failover, true);
        shard.sequenced.loses_next_offer = true;
    });
    world.tick(0, || usize::MAX);
    world.with(0, |shard, _| shard.hold_writes(WritePauseReason::Failover, false));
    world.settle();
    assert_eq!(world.replies(client), "*2 $-1 $-1 +OK ");
    world.assert_idle(&[client]);
}

/// A shard that gathers more bundles than it may have in flight runs its further commands with locks.
#[test]
fn bundles_in_flight_are_bounded() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let clients: Vec<_> = (0..BUNDLES_IN_FLIGHT + 10).map(|_| world.connect(0)).collect();
    for client in &clients {
        world.send(*client, &format!("MULTI\nINCR {here}\nINCR {there}\nEXEC"));
        world.tick(0, || 0);
    }
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles), BUNDLES_IN_FLIGHT as u64);
    world.settle();
    for (count, client) in (1..).zip(&clients) {
        assert_eq!(world.replies(*client), format!("+OK +QUEUED +QUEUED *2 :{count} :{count} "));
    }
    world.assert_idle(&clients);
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn a_block_waits_for_a_shard_that_holds_back_writers() {
    let mut world = World::new(2);
    let (there, client) = (key(1, "k"), world.connect(0));
    let backlog = LogBatch { bytes: vec![0; 2 * BACKPRESSURE_BYTES], ..LogBatch::default() };
    world.with(1, |shard, _| {
        shard.env.shared.sequencer.submit(&backlog);
        shard.gates.writers_wait = Some(WaitReason::Merge);
    });
    world.tick(1, || usize::MAX);
    world.send(client, &format!("MULTI\nSET {there} v\nEXEC"));
    world.settle();
    assert!(world.data().is_empty());
    world.with(1, |shard, _| shard.env.shared.sequencer.withdraw(&backlog));
    world.settle();
    assert_eq!(world.replies(client), "+OK +QUEUED *1 +OK ");
    world.assert_idle(&[client]);
}

#[test]
fn no_read_sees_an_element_that_a_blocked_client_receives() {
    let mut world = World::new(2);
    let (list, there) = (key(0, "l"), key(1, "k"));
    let (waiter, pusher, reader) = (world.connect(0), world.connect(0), world.connect(1));
    world.send(waiter, &format!("BLPOP {list} 0"));
    world.settle();
    world.send(reader, &format!("EXISTS {list} {there}"));
    world.tick(1, || usize::MAX);
    world.send_without_catching_up(pusher, &format!("LPUSH {list} v"));
    world.settle();
    assert!(world.replies(waiter).ends_with("$1 v "));
    assert_eq!(world.replies(reader), ":0 ");
    world.assert_idle(&[waiter, pusher, reader]);
}

/// Fragments run outside time slices, so a client may have only a limited number in flight.
#[test]
fn costly_commands_end_a_sequence_early() {
    let costly = SEQUENCED_KEYS_PER_CLIENT.div_ceil(COSTLY_COMMAND_WEIGHT + 3) as u64;
    for (command, sequenced) in
        [("SET @ v", 100), ("DEL @", 100), ("LREM @ 0 v", costly), ("MULTI\nLREM @ 0 v\nEXEC", 1)]
    {
        let mut world = World::new(2);
        let client = world.connect(0);
        world.send(client, &vec![command.replace('@', &key(1, "k")); 100].join("\n"));
        assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.sequenced_commands), sequenced, "{command}");
        world.settle();
        world.assert_idle(&[client]);
    }
}

#[test]
fn a_flag_is_not_seen_before_the_data_that_was_pipelined_ahead_of_it() {
    let mut world = World::new(2);
    let (flag, data) = (key(0, "flag"), key(1, "data"));
    let (producer, watcher, reader) = (world.connect(0), world.connect(0), world.connect(1));
    world.send(producer, &format!("SET {data} d\nSET {flag} f"));
    world.tick(0, || 0);
    world.send(watcher, &format!("GET {flag}"));
    world.send(reader, &format!("GET {data}"));
    world.settle();
    assert_eq!([watcher, reader, producer].map(|peer| world.replies(peer)), ["$1 f ", "$1 d ", "+OK +OK "]);
    let log = world.log_as_text();
    assert!(log.find(&data) < log.find(&flag) && !log.contains("MULTI"), "{log}");
    world.assert_idle(&[producer, watcher, reader]);
}
