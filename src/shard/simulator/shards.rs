//! Named cases of interactions between shards (see [`world`](super::world)).

use std::io::Write;

use super::world::{Peer, World, first_key};
use crate::runtime::{Service, testing};
use crate::session::limits::SWEEPS_PER_FULL_PASS;
use crate::shard::WritePauseReason;
use crate::shard::limits::{COALESCE_MS, MAX_PENDING_REPLIES, OUTPUT_PAUSE_BYTES};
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
