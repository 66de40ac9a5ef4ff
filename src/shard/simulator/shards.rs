//! Tests of interactions between shards (see [`world`](super::world)): named cases, and random histories with role
//! changes, eviction, expiry, pauses, blocked clients, SWAPDB, slot moves, and disconnects at any step.
//!
//! Every history checks that the node becomes idle, that no client waits for available data, that no lock remains, that
//! each connection's commands took effect in order, and that a replica replaying the log has the same keys.

use std::collections::BTreeMap;
use std::io::Write;

use super::world::{Peer, World, first_key};
use super::{Disconnects, Seed, number_from_env, seeds};
use crate::base::clock;
use crate::keyspace::Rng;
use crate::runtime::{Service, testing};
use crate::session::limits::SWEEPS_PER_FULL_PASS;
use crate::shard::WritePauseReason;
use crate::shard::limits::COALESCE_MS;
use crate::shard::limits::{MAX_PENDING_REPLIES, OUTPUT_PAUSE_BYTES};
use crate::slots::SlotMap;

/// Returns a key owned by the given shard of a two-shard node.
pub(super) fn key(core: usize, name: &str) -> String {
    first_key(&SlotMap::even(2), core, name)
}

/// A simulated node of two shards with one key on each. A client of the first shard has locked both keys in a MULTI
/// block, which is suspended on a command that runs as a task.
pub(super) struct BlockHoldingKeys {
    pub world: World,
    pub keys: [String; 2],
    pub holder: Peer,
}

impl BlockHoldingKeys {
    pub(super) fn by(commands: impl Fn(&[String; 2]) -> String) -> BlockHoldingKeys {
        let mut world = World::new(2);
        let keys = [key(0, "k"), key(1, "k")];
        let holder = world.connect(0);
        world.send(holder, &format!("MULTI\n{}\nCONFIG GET maxmemory\nEXEC", commands(&keys)));
        // Three ticks: shard 0 requests the remote key, shard 1 lends it, and the MULTI block runs up to CONFIG GET,
        // which runs as a task.
        world.tick(0, || usize::MAX);
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
        assert_eq!(world.replies(holder).matches("QUEUED").count(), commands(&keys).lines().count() + 1);
        BlockHoldingKeys { world, keys, holder }
    }
}

pub(super) fn write_both(keys: &[String; 2]) -> String {
    format!("SET {} block\nSET {} block", keys[0], keys[1])
}

#[test]
fn writes_queued_after_a_demotion_are_refused() {
    let BlockHoldingKeys { mut world, keys: [here, there], holder } = BlockHoldingKeys::by(write_both);
    world.begin_demotion();
    world.run_tasks(0);
    world.tick(1, || usize::MAX);
    // All of these are sent while the node is still a primary.
    let writers: Vec<Peer> = (0..7).map(|n| world.connect(n % 2)).collect();
    world.send(writers[0], &format!("SET {here} late"));
    world.send(writers[1], &format!("SET {here} late"));
    world.send(writers[2], &format!("MSET {here} late {there} late"));
    world.send(writers[3], &format!("MULTI\nSET {here} late\nSET {there} late\nEXEC"));
    world.send(writers[4], &format!("MULTI\nSET {there} late\nEXEC"));
    world.send(writers[5], "FLUSHALL ASYNC");
    world.send(writers[6], "SWAPDB 0 1");
    world.settle();
    let replies: Vec<String> = writers.iter().map(|writer| world.replies(*writer)).collect();
    for (number, reply) in replies.iter().enumerate() {
        let refused = if number == 3 || number == 4 {
            "EXECABORT Transaction discarded because of: READONLY"
        } else {
            "-READONLY"
        };
        assert!(reply.contains(refused), "{number}: {reply}");
    }
    assert!(world.replies(holder).contains("maxmemory"), "its block has run to its end");
    world.assert_idle(&writers);
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

#[test]
fn writes_pending_when_a_pause_begins_wait_for_its_end() {
    let BlockHoldingKeys { mut world, keys: [here, there], .. } = BlockHoldingKeys::by(write_both);
    let writers: Vec<Peer> = (0..5).map(|n| world.connect(n % 2)).collect();
    world.send(writers[0], &format!("SET {here} late\nGET {here}"));
    world.send(writers[1], &format!("SET {here} late\nGET {here}"));
    world.send(writers[2], &format!("MSET {here} late {there} late"));
    world.send(writers[3], &format!("MULTI\nSET {here} late\nSET {there} late\nEXEC"));
    world.send(writers[4], "SELECT 1\nFLUSHDB ASYNC");
    let hold = |world: &World, hold| {
        (0..2).for_each(|core| world.with(core, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold)))
    };
    let replies = |world: &World| writers.iter().map(|writer| world.replies(*writer)).collect::<Vec<_>>();
    hold(&world, true);
    world.settle();
    assert_eq!(replies(&world), ["", "", "", "+OK +QUEUED +QUEUED ", "+OK "]);
    let data = world.data();
    assert_eq!(data, world.data_of_replica(), "{}", world.log_as_text());
    // The paused writers hold no locks, so a reader gets through.
    let reader = world.connect(1);
    world.send(reader, &format!("MGET {here} {there}"));
    world.settle();
    assert_eq!(world.replies(reader), "*2 $5 block $5 block ");
    hold(&world, false);
    world.settle();
    let in_order = "+OK $4 late ";
    assert_eq!(replies(&world), [in_order, in_order, "+OK ", "*2 +OK +OK ", "+OK "]);
    world.assert_idle(&writers);
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

#[test]
fn a_blocks_keys_are_neither_evicted_nor_expired_before_its_end() {
    let expiring = |keys: &[String; 2]| format!("SET {} block PX 5\nSET {} block PX 5", keys[0], keys[1]);
    for (writes, evicts) in [(&write_both as &dyn Fn(&[String; 2]) -> String, true), (&expiring, false)] {
        let BlockHoldingKeys { mut world, keys, holder } = BlockHoldingKeys::by(writes);
        world.now_ms += 10;
        for core in 0..2 {
            let other = world.connect(core);
            world.set_memory_pressure(core, evicts);
            // Any command triggers eviction, even one that is only queued.
            world.send(other, &format!("SET {} 1\nMULTI\nSET none 1\nDISCARD", key(core, "aside")));
            world.set_memory_pressure(core, false);
            world.expire(core);
        }
        world.settle();
        world.assert_idle(&[holder]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
        (0..2).for_each(|core| world.expire(core));
        world.settle();
        let data = world.data();
        let left = data.keys().filter(|(_, key)| keys.contains(key)).count();
        assert_eq!(left, if evicts { 2 } else { 0 });
        assert_eq!(data, world.data_of_replica(), "{}", world.log_as_text());
    }
}

/// A MULTI block that has locked all keys borrows remote keys as it goes, and so sees its own writes expire.
#[test]
fn a_key_written_by_a_block_can_expire_within_it() {
    let mut world = World::new(2);
    let there = key(1, "k");
    let client = world.connect(0);
    world.send(
        client,
        &format!("MULTI\nSET {there} v PX 5\nDBSIZE\nGET {there}\nRANDOMKEY\nSORT {there} BY w* STORE s\nEXEC"),
    );
    for _ in 0..40 {
        world.now_ms += 1;
        world.tick(0, || 1);
        world.run_tasks(0);
        world.tick(1, || 1);
    }
    world.settle();
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

/// SCAN and SWAPDB remove expired keys, but not those written by a MULTI block that is not logged yet.
#[test]
fn a_key_written_by_a_block_is_not_removed_before_the_block_is_logged() {
    for task in ["SCAN 0 COUNT 1000", "SWAPDB 0 1\nSWAPDB 0 1"] {
        let mut world = World::new(2);
        let there = key(1, "k");
        let (client, watcher) = (world.connect(0), world.connect(1));
        world.send(watcher, &format!("WATCH {there}"));
        // Each DBSIZE takes at least one iteration of the loop below, which advances the simulated clock by a
        // millisecond.
        let until_due = "DBSIZE\n".repeat(10);
        world.send(client, &format!("MULTI\nSET {there} 10 PX 5\n{until_due}{task}\nINCR {there}\nEXEC"));
        for _ in 0..40 {
            world.now_ms += 1;
            world.tick(0, || usize::MAX);
            world.run_tasks(0);
            world.tick(1, || usize::MAX);
        }
        world.settle();
        assert!(world.replies(client).ends_with(":11 "), "{task}: no key expires within a block");
        assert_eq!(world.data(), world.data_of_replica(), "{task}: {}", world.log_as_text());
    }
}

#[test]
fn a_key_that_expired_while_lent_does_not_return_in_a_long_tick_of_its_owner() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let client = world.connect(0);
    world.send(client, &format!("SADD {there} v\nPEXPIRE {there} 5"));
    world.settle();
    assert_eq!(world.replies(client), ":1 :1 ");
    world.send(client, &format!("SUNION {here} {there}"));
    world.tick(0, || usize::MAX);
    world.tick(1, || usize::MAX);
    world.now_ms += 10;
    (0..2).for_each(|_| _ = world.tick(0, || usize::MAX));
    assert_eq!(world.replies(client), "*0 ");
    world.send(client, &format!("SCARD {there}"));
    world.tick(0, || usize::MAX);
    // The owner has not read the clock since it lent the key.
    world.cores[1].with(|shard, io| {
        let executed = shard.metrics.stats.counters.remote_commands_executed;
        while let Some(message) = testing::take(io, 0) {
            shard.on_message(io, 0, message);
        }
        assert_eq!(shard.metrics.stats.counters.remote_commands_executed, executed + 1);
    });
    world.settle();
    assert_eq!(world.replies(client), ":0 ");
}

#[test]
fn a_bundle_of_a_long_tick_does_not_see_a_later_write_with_an_expired_key() {
    let mut world = World::new(2);
    let (here, old, new) = (key(0, "k"), key(1, "old"), key(1, "new"));
    let (reader, writer) = (world.connect(0), world.connect(1));
    world.send(writer, &format!("SET {old} v PX 5"));
    world.settle();
    world.send(reader, &format!("MGET {here} {old} {new}"));
    world.now_ms += 10;
    world.send(writer, &format!("SET {new} v"));
    world.cores[0].with(|shard, io| shard.end_tick(io));
    world.settle();
    assert_eq!(world.replies(reader), "*3 $-1 $-1 $1 v ");
}

/// A key expires while one client reads it and another is blocked on it.
#[test]
fn a_blocked_client_is_woken_when_its_key_expires_under_a_read_lock() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (waiter, reader) = (world.connect(0), world.connect(0));
    world.send(waiter, &format!("XGROUP CREATE {here} g $ MKSTREAM\nXREADGROUP GROUP g c BLOCK 0 STREAMS {here} >"));
    world.settle();
    world.send(reader, &format!("PEXPIRE {here} 5\nMULTI\nEXISTS {here}\nEXISTS {there}\nCONFIG GET maxmemory\nEXEC"));
    (0..2).for_each(|_| {
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
    });
    world.now_ms += 10;
    // Another reader finds it expired.
    world.send(world.connect(0), &format!("EXISTS {here}"));
    world.settle();
    world.expire(0);
    world.settle();
    assert!(world.replies(waiter).contains("+OK -"), "it is gone");
    world.assert_idle(&[waiter, reader]);
}

#[test]
fn replies_wait_for_the_rest_of_their_pipeline_until_more_arrives_or_time_is_up() {
    for (more, elapsed_ms, unsent) in [("", 0, "+PONG "), ("PING", 0, ""), ("", COALESCE_MS, "")] {
        let mut world = World::new(2);
        let client = world.connect(0);
        world.leave_unread(client, 0);
        world.send(client, &format!("PING\nGET {}", key(1, "k")));
        world.tick(0, || 0);
        more.lines().for_each(|line| world.send(client, line));
        world.now_ms += elapsed_ms;
        world.tick(0, || 0);
        assert_eq!(world.replies(client), unsent, "{more:?} after {elapsed_ms} ms");
    }
}

#[test]
fn a_blocked_client_is_served_after_the_second_of_two_pauses() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (waiter, reader) = (world.connect(0), world.connect(0));
    world.send(waiter, &format!("BLPOP {here} 0"));
    let hold = |world: &World, hold| {
        (0..2).for_each(|core| world.with(core, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold)))
    };
    // The list key becomes ready during the first pause, when a MULTI block that began earlier unlocks it.
    world.send(reader, &format!("MULTI\nRPUSH {here} v\nRPUSH {there} v\nCONFIG GET maxmemory\nEXEC"));
    (0..2).for_each(|_| {
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
    });
    hold(&world, true);
    world.settle();
    assert_eq!(world.replies(waiter), "");
    // The key's lock is granted only after the second pause has begun.
    world.send(reader, &format!("MULTI\nEXISTS {here}\nEXISTS {there}\nCONFIG GET maxmemory\nEXEC"));
    (0..2).for_each(|_| {
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
    });
    hold(&world, false);
    world.tick(0, || 0);
    hold(&world, true);
    world.settle();
    assert_eq!(world.replies(waiter), "");
    hold(&world, false);
    world.settle();
    assert!(world.replies(waiter).contains("$1 v"));
    world.assert_idle(&[waiter, reader]);
}

/// One command waits for a lock when the pause begins. The next arrives during the pause or just after it.
#[test]
fn a_pause_keeps_the_commands_of_a_connection_in_order() {
    let BlockHoldingKeys { mut world, keys: [here, there], .. } = BlockHoldingKeys::by(write_both);
    let hold =
        |world: &World, core, hold| world.with(core, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold));
    let (near, far) = (world.connect(0), world.connect(0));
    world.send(near, &format!("SET {here} 1"));
    let send_far = |world: &mut World, value| {
        world.send(far, &format!("SET {there} {value}"));
        world.tick(0, || 0);
        world.tick(1, || usize::MAX);
    };
    send_far(&mut world, 1);
    // Shard 1 is paused before the client's own shard, which meanwhile forwards one more command to it.
    hold(&world, 1, true);
    send_far(&mut world, 2);
    hold(&world, 0, true);
    world.settle();
    world.send(near, &format!("GET {here}"));
    world.settle();
    assert_eq!((world.replies(near), world.replies(far)), (String::new(), String::new()));
    (0..2).for_each(|core| hold(&world, core, false));
    world.settle();
    world.send(far, &format!("GET {there}"));
    world.settle();
    assert_eq!((&*world.replies(near), &*world.replies(far)), ("+OK $1 1 ", "+OK +OK $1 2 "));
    world.assert_idle(&[near, far]);
}

/// One command waits for a pause to end, and the next waits because the client has stopped reading.
#[test]
fn a_pause_keeps_the_commands_of_a_client_that_does_not_read_in_order() {
    let mut world = World::new(2);
    let there = key(1, "k");
    let client = world.connect(0);
    let hold = |world: &World, hold| world.with(1, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold));
    hold(&world, true);
    world.send(client, &format!("SET {there} 1"));
    world.tick(0, || usize::MAX);
    world.tick(1, || usize::MAX);
    world.send(client, &format!("SET {there} 2"));
    world.leave_unread(client, OUTPUT_PAUSE_BYTES + 1);
    world.settle();
    assert!(
        !world.with(1, |shard, _| shard.batches.batches_of_stalled_clients().next().is_none()),
        "the second waits for the client"
    );
    hold(&world, false);
    world.settle();
    world.leave_unread(client, 1);
    world.settle();
    world.send(client, &format!("GET {there}"));
    world.settle();
    assert_eq!(world.replies(client), "+OK +OK $1 2 ");
    world.assert_idle(&[client]);
}

/// One reply from another shard is late, so the replies to all later commands queue up on the client's shard.
#[test]
fn a_client_has_a_bounded_number_of_pending_replies() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, &format!("GET {}", key(1, "k")));
    let reads = format!("GET {}\n", key(0, "k")).repeat(1000);
    for _ in 0..10 {
        world.send(client, &reads);
        world.tick(0, || 0);
    }
    let waiting = world.with(0, |shard, _| shard.clients.get(client.socket).map(|client| client.output.replies.len()));
    assert!(waiting < Some(MAX_PENDING_REPLIES + 100), "{waiting:?} wait");
    world.settle();
    assert_eq!(world.replies(client), "$-1 ".repeat(10_001));
    world.assert_idle(&[client]);
}

#[test]
fn eviction_outlasts_a_lock_on_all_keys() {
    let mut world = World::new(2);
    world.send(world.connect(0), &format!("SET {} v\nMULTI\nDBSIZE\nEXEC", key(0, "k")));
    world.set_memory_pressure(0, true);
    world.tick(0, || 0);
    assert_eq!(world.with(0, |shard, _| (shard.data.key_count(), shard.data.is_evicting())), (1, true));
}

#[test]
fn no_key_stays_locked_for_a_disconnected_client() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (waiter, writer) = (world.connect(0), world.connect(0));
    world.send(waiter, &format!("BLPOP {here} 0"));
    world.settle();
    world.send(writer, &format!("MULTI\nRPUSH {here} v\nRPUSH {there} v\nCONFIG GET maxmemory\nEXEC"));
    (0..2).for_each(|_| {
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
    });
    world.hang_up(waiter);
    world.settle();
    world.assert_idle(&[writer]);
}

/// While a MULTI block has locked all keys, other clients should not have to wait for one round trip between shards per
/// command of that block.
#[test]
fn a_block_that_locks_everything_fetches_the_keys_of_many_commands_at_once() {
    let mut world = World::new(2);
    let client = world.connect(0);
    let commands = format!("INCR {}\nINCR {}\n", key(0, "k"), key(1, "k")).repeat(100);
    world.send(client, &format!("MULTI\nDBSIZE\n{commands}EXEC"));
    for core in [0, 1].repeat(10) {
        world.tick(core, || usize::MAX);
        world.run_tasks(core);
    }
    assert!(world.replies(client).ends_with(":100 :100 "));
    world.settle();
    world.assert_idle(&[client]);
}

/// Thousands of whole-node requests in every shard's lock queue would stall all other clients.
#[test]
fn whole_node_transactions_resume_one_at_a_time_after_a_pause() {
    let BlockHoldingKeys { mut world, keys: [here, _], .. } = BlockHoldingKeys::by(write_both);
    let writers: Vec<Peer> = (0..20).map(|_| world.connect(0)).collect();
    writers.iter().for_each(|writer| world.send(*writer, &format!("MULTI\nSET {here} late\nDBSIZE\nEXEC")));
    let hold = |world: &World, hold| {
        (0..2).for_each(|core| world.with(core, |shard, _| shard.hold_writes(WritePauseReason::Failover, hold)))
    };
    hold(&world, true);
    world.settle();
    // A client that disconnects while waiting is skipped.
    world.hang_up(writers[7]);
    hold(&world, false);
    for core in [0, 1].repeat(200) {
        world.tick(core, || usize::MAX);
        world.run_tasks(core);
        assert!(world.with(core, |shard, _| shard.transactions.lock_table().waiting()) <= 1);
    }
    for writer in writers.iter().filter(|writer| **writer != writers[7]) {
        assert!(world.replies(*writer).ends_with("*2 +OK :2 "));
    }
    world.assert_idle(&writers);
}

/// However many clients block on a stream, a new entry costs a round trip between shards only for the clients that
/// receive it.
#[test]
fn a_stream_is_offered_only_to_readers_with_new_entries() {
    let mut world = World::new(2);
    let stream = key(0, "x");
    let (writer, later) = (world.connect(0), world.connect(1));
    let consumers = [world.connect(1), world.connect(1)];
    world.send(writer, &format!("XGROUP CREATE {stream} g $ MKSTREAM"));
    world.send(later, &format!("XREAD BLOCK 0 STREAMS {stream} 5-0"));
    for consumer in consumers {
        world.send(consumer, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {stream} >"));
    }
    world.settle();
    world.send(writer, &format!("XADD {stream} 5-0 f v"));
    // Run exactly one round trip between the two shards.
    for core in [0, 1, 0] {
        world.tick(core, || usize::MAX);
    }
    assert!(
        world.with(0, |shard, _| shard.transactions.lock_table().is_idle()),
        "the stream was also offered to another client"
    );
    assert!(world.replies(consumers[0]).contains("$3 5-0"));
    world.send(writer, &format!("XADD {stream} 6-0 f v"));
    world.settle();
    assert!(world.replies(consumers[1]).contains("$3 6-0") && world.replies(later).contains("$3 6-0"));
    world.send(consumers[0], &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {stream} >"));
    world.settle();
    world.send(writer, &format!("XGROUP DESTROY {stream} g"));
    world.settle();
    assert!(world.replies(consumers[0]).starts_with("-NOGROUP"));
    world.assert_idle(&[writer, later]);
}

/// SORT is logged when a key has expired but has not been removed yet.
#[test]
fn sort_store_replicates_correctly_with_expired_keys_present() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, "RPUSH l 1 2\nSET w1 v PX 5\nSET w2 v");
    world.settle();
    world.now_ms += 10;
    world.send(client, "SORT l BY nosort GET w* STORE sorted\nLRANGE sorted 0 -1");
    world.settle();
    assert!(world.replies(client).ends_with(":2 *2 $0  $1 v "));
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

#[test]
fn an_unreported_hang_up_of_a_blocked_client_is_detected() {
    let mut world = World::new(1);
    let (peer, stream) = world.connect_without_events(0);
    world.send(peer, "BLPOP none 0");
    world.settle();
    let is_there = |world: &World| world.with(0, |shard, _| shard.clients.get(peer.socket).is_some());
    world.with(0, |shard, io| shard.end_disconnected_blocked_clients(io));
    assert!(is_there(&world), "it waits");
    drop(stream);
    world.settle();
    assert!(is_there(&world), "no event reports the hang-up");
    // Call twice: the first call only finds that all blocked clients have been checked, and starts a new pass.
    (0..2).for_each(|_| world.with(0, |shard, io| shard.end_disconnected_blocked_clients(io)));
    assert_eq!(world.with(0, |shard, _| shard.transactions.blocked().len()), 0, "its wait ends at once");
    world.end_tick(0);
    assert!(!is_there(&world));
    world.settle();
    world.assert_idle(&[]);
}

#[test]
fn an_unreported_hang_up_of_an_idle_client_is_detected() {
    let mut world = World::new(1);
    let ((silent, stream), (unheard, mut last_words)) =
        (world.connect_without_events(0), world.connect_without_events(0));
    let sweep = |world: &mut World| {
        world.now_ms += 2000;
        (0..SWEEPS_PER_FULL_PASS).for_each(|_| world.with(0, |shard, io| shard.sweep_clients(io)));
        world.settle();
        [silent, unheard].map(|peer| world.with(0, |shard, _| shard.clients.get(peer.socket).is_some()))
    };
    last_words.write_all(b"PING\r\n").expect("room");
    assert_eq!(sweep(&mut world), [true, true], "both are connected");
    drop((stream, last_words));
    assert_eq!(sweep(&mut world), [false, true], "the client with unread input must stay");
}

#[test]
fn a_pause_ends_without_housekeeping() {
    let mut world = World::new(2);
    let there = key(1, "k");
    let (admin, writer) = (world.connect(0), world.connect(1));
    world.send(admin, "CLIENT PAUSE 1 WRITE");
    world.run_tasks(0);
    world.tick(1, || usize::MAX);
    world.send(writer, &format!("SET {there} v"));
    assert_eq!(world.replies(writer), "");
    // Timers use the real clock, by which the pause is already over.
    world.settle();
    assert_eq!(world.replies(writer), "+OK ");
    (0..2).for_each(|core| assert!(!world.with(core, |shard, _| shard.pauses.is_paused())));
}

/// On a single-shard node, no message between shards flushes the log between the expiry and the SWAPDB.
#[test]
fn keys_that_swapdb_expires_are_logged_before_it() {
    let mut world = World::new(1);
    let client = world.connect(0);
    world.send(client, "SET k v PX 5\nWATCH k");
    world.now_ms += 10;
    world.send(client, "SWAPDB 0 1");
    world.settle();
    assert!(world.data().is_empty());
    assert_eq!(world.data_of_replica(), world.data(), "{}", world.log_as_text());
}

// Random histories

const STEPS: usize = 400;
const CLIENTS: usize = 6;

struct Scenario {
    world: World,
    rng: Rng,
    peers: Vec<Peer>,
    /// For each client, the identifier that it puts into the increasing values that it pushes to its own list.
    names: Vec<usize>,
    pushed: usize,
    demoted: bool,
    /// A client is killed once per this many steps on average; 0 means never.
    kill_every: usize,
    /// The minimum share of lines that need no locks.
    lock_free_percent: usize,
}

impl Scenario {
    fn string(&mut self) -> String {
        format!("s{}", self.rng.below(4))
    }

    fn list(&mut self) -> String {
        format!("l{}", self.rng.below(3))
    }

    /// Returns a random command that may be part of a MULTI block.
    fn command(&mut self) -> String {
        let (string, other) = (self.string(), self.string());
        let (list, into) = (self.list(), self.list());
        let (stream, soon) = (self.rng.below(2), self.rng.below(30));
        match self.rng.below(28) {
            0..3 => format!("SET {string} {soon}"),
            3..5 => format!("SET {string} v PX {}", soon + 1),
            5 => format!("GET {string}"),
            6 => format!("MSET {string} 1 {other} 2"),
            7 => format!("MGET {string} {other}"),
            8 => format!("DEL {string} {list}"),
            9 => format!("RENAME {string} {other}"),
            10..13 => format!("RPUSH {list} {soon}"),
            13 => format!("LPOP {list}"),
            14 => format!("LMOVE {list} {into} LEFT RIGHT"),
            15 => format!("EXISTS {string} {list} x{stream}"),
            16 => format!("PEXPIRE x{stream} {soon}"),
            17 => format!("XGROUP CREATE x{stream} g $ MKSTREAM"),
            18 => format!("PEXPIRE {list} {soon}"),
            19 => "DBSIZE".into(),
            20 => "RANDOMKEY".into(),
            21 => format!("SWAPDB 0 {}", self.rng.below(2)),
            22 => format!("SELECT {}", self.rng.below(2)),
            23 => format!("XADD x{stream} * f v"),
            24 => format!("SORT {list} BY nosort GET s* STORE {into}"),
            25 => format!("LLEN n{}", self.rng.below(CLIENTS)),
            26 => format!("LTRIM n{} 0 -1", self.rng.below(CLIENTS)),
            _ => "CONFIG GET maxmemory".into(),
        }
    }

    /// Returns a random script that declares up to two keys, whether it uses them or not.
    fn script(&mut self) -> String {
        let calls: Vec<String> = (0..1 + self.rng.below(5)).map(|_| self.command().replace(' ', "','")).collect();
        let (keys, string, list) = (self.rng.below(3), self.string(), self.list());
        format!("EVAL \"redis.pcall('{}')\" {keys} {string} {list}", calls.join("') redis.pcall('"))
    }

    /// Returns a command or a block that needs no locks, wherever its keys are.
    fn lock_free_line(&mut self) -> String {
        let (string, other, list, soon) = (self.string(), self.string(), self.list(), 1 + self.rng.below(30));
        match self.rng.below(8) {
            0 | 1 => format!("MSET {string} {soon} {other} {soon}"),
            2 => format!("MGET {string} {other} {list}"),
            3 => format!("UNLINK {string} {other} {list}"),
            4 => format!("MULTI\nRPUSH {list} {soon}\nAPPEND {string} {soon}\nPEXPIRE {other} {soon}\nEXEC"),
            5 => format!("MULTI\nSET {string} v PX {soon}\nTOUCH {other} {list}\nLPOP {list}\nEXEC"),
            6 => format!("APPEND {string} {soon}"),
            _ => format!("RPUSH {list} {soon}"),
        }
    }

    fn line(&mut self) -> String {
        if self.rng.below(100) < self.lock_free_percent {
            return self.lock_free_line();
        }
        match self.rng.below(27) {
            0..3 => format!("BLPOP {} {} 0", self.list(), self.list()),
            3 => format!("BLMOVE {} {} LEFT RIGHT 0", self.list(), self.list()),
            4 => format!("XREADGROUP GROUP g c BLOCK 0 STREAMS x{} >", self.rng.below(2)),
            5..9 => {
                let commands: Vec<String> = (0..1 + self.rng.below(4)).map(|_| self.command()).collect();
                format!("MULTI\n{}\nEXEC", commands.join("\n"))
            }
            9 => format!("WATCH {}", self.string()),
            10 if self.rng.below(3) == 0 => "FLUSHDB ASYNC".into(),
            // Pause until the far future, because timers use the real clock.
            11 if self.rng.below(2) == 0 => "CLIENT PAUSE 1000000000000 WRITE".into(),
            12 => "CLIENT UNPAUSE".into(),
            13 => format!("XREAD BLOCK 0 STREAMS x{} $", self.rng.below(2)),
            14..19 => self.script(),
            19 => format!("MULTI\n{}\n{}\n{}\nEXEC", self.command(), self.script(), self.command()),
            _ => self.command(),
        }
    }

    /// Returns a command whose order within its connection can be checked at the end.
    fn push(&mut self, peer: usize) -> String {
        self.pushed += 1;
        let element = format!("{}:{}", self.names[peer], self.pushed);
        match self.rng.below(4) {
            // The element must appear only once, even if the second key restarts the script.
            0 => format!("EVAL \"redis.call('RPUSH','n{peer}','{element}') redis.call('GET','{}')\" 0", self.string()),
            1 => format!("MULTI\nRPUSH n{peer} {element}\nGET {}\nEXEC", self.string()),
            _ => format!("RPUSH n{peer} {element}"),
        }
    }

    fn assert_in_order(&mut self) {
        let reader = self.world.connect(0);
        for list in 0..CLIENTS * 2 {
            self.world.send(reader, &format!("SELECT {}\nLRANGE n{} 0 -1", list % 2, list / 2));
            self.world.settle();
            let list = self.world.replies(reader);
            let mut last = BTreeMap::new();
            for (name, number) in
                list.split(' ').filter_map(|word| word.split_once(':')).filter(|word| !word.0.is_empty())
            {
                let number: usize = number.parse().expect("a number");
                assert!(last.insert(name, number) < Some(number), "{list}");
            }
        }
    }

    fn step(&mut self) {
        let core = self.world.any_shard(&mut self.rng);
        if self.kill_every > 0 && self.rng.below(self.kill_every) == 0 {
            let gone = self.rng.below(self.peers.len());
            self.world.hang_up(self.peers[gone]);
            self.peers[gone] = self.world.connect(core);
            self.pushed += 1;
            self.names[gone] = self.pushed;
        }
        match self.rng.below(30) {
            0..7 => {
                let peer = self.rng.below(CLIENTS);
                for _ in 0..[1, 1, 1, 4][self.rng.below(4)] {
                    let line = if self.rng.below(4) == 0 { self.push(peer) } else { self.line() };
                    self.world.send(self.peers[peer], &line);
                }
            }
            7..9 => self.world.now_ms += self.rng.below(10) as u64,
            9..11 => self.world.expire(core),
            11 => {
                let pressed = self.rng.below(3) == 0;
                self.world.set_memory_pressure(core, pressed);
            }
            12 if !self.demoted && self.rng.below(40) == 0 => {
                self.demoted = true;
                self.world.begin_demotion();
            }
            13 => {
                let bytes = if self.rng.below(2) == 0 { OUTPUT_PAUSE_BYTES + 1 } else { 1 };
                self.world.leave_unread(self.peers[self.rng.below(CLIENTS)], bytes);
            }
            14 if self.rng.below(4) == 0 => self.world.move_slots(&mut self.rng),
            14..18 => drop(self.world.run_tasks(core)),
            _ => {
                let rng = &mut self.rng;
                self.world.tick(core, || rng.below(3));
            }
        }
    }

    /// Checks the final state. Returns the number of slot moves.
    fn end(mut self) -> u64 {
        let cores = 0..self.world.cores.len();
        cores.clone().for_each(|core| self.world.set_memory_pressure(core, false));
        self.peers.iter().for_each(|peer| self.world.leave_unread(*peer, 1));
        self.world.settle();
        // A client that was paused or blocked may issue another CLIENT PAUSE.
        loop {
            cores.clone().for_each(|core| self.world.with(core, |shard, _| shard.unpause()));
            self.world.now_ms += 1000;
            self.world.settle();
            cores.clone().for_each(|core| self.world.expire(core));
            self.world.settle();
            if !cores.clone().any(|core| self.world.with(core, |shard, _| shard.pauses.is_paused())) {
                break;
            }
        }
        self.world.assert_idle(&self.peers);
        let data = self.world.data();
        assert_eq!(data, self.world.data_of_replica(), "{}", self.world.log_as_text());
        self.assert_in_order();
        cores.map(|core| self.world.with(core, |shard, _| shard.metrics.stats.counters.slot_moves)).sum()
    }
}

#[test]
fn random_histories_of_shards() {
    let mut moves = 0;
    for seed in seeds(number_from_env("BASALT_SIM_HISTORIES").unwrap_or(2000) / 20) {
        let _printed_on_failure = Seed(seed, Disconnects::Random);
        let mut rng = Rng::new(seed);
        let world = World::new(1 + rng.below(3));
        let peers: Vec<Peer> = (0..CLIENTS).map(|_| world.connect(world.any_shard(&mut rng))).collect();
        let kill_every = [0, 0, 100, 20][rng.below(4)];
        let names = (0..CLIENTS).collect();
        let lock_free_percent = [0, 50, 90][rng.below(3)];
        let mut play =
            Scenario { world, rng, peers, names, pushed: CLIENTS, demoted: false, kill_every, lock_free_percent };
        for step in 0..STEPS {
            // Vary the simulated time per command, so that clients switch between being classified as heavy and light.
            if seed % 2 == 1 && step % 10 == 0 {
                clock::simulated::set_step([0, 0, 1_000, 20_000, 1_000_000][play.rng.below(5)]);
            }
            play.step();
        }
        moves += play.end();
    }
    assert!(moves > 0 || number_from_env("BASALT_TEST_SEED").is_some(), "no slots have moved");
}
