//! Tests of scripts that are suspended while other commands run.

use super::shards::{BlockHoldingKeys, key, write_both};
use super::world::World;
use crate::shard::limits::{SCRIPT_CONFLICTS, SCRIPT_EXPECTED_KEY_BYTES, SCRIPT_EXPECTED_KEYS, SCRIPT_KEYS};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::{Claims, Mode};

/// Each of the script's keys is fetched from the other shard.
#[test]
fn client_pause_waits_for_a_script_that_has_written() {
    let mut world = World::new(2);
    let (runner, pauser) = (world.connect(0), world.connect(0));
    world.send(runner, "EVAL \"for i = 1, 30 do redis.call('set', '{a}' .. i, i) end return 1\" 0");
    for core in [0, 1, 0] {
        world.tick(core, || usize::MAX);
    }
    world.send(pauser, "CLIENT PAUSE 1000000000000 WRITE");
    while world.answer(pauser).is_none() {
        for core in 0..2 {
            world.run_tasks(core);
            world.tick(core, || usize::MAX);
        }
    }
    assert_eq!(world.replies(runner), ":1 ");
}

#[test]
fn expiry_in_a_script_is_logged_regardless_of_set_repl() {
    let mut world = World::new(1);
    let client = world.connect(0);
    world.send(client, "SET k 5 PX 10");
    world.now_ms += 20;
    world.send(client, "EVAL \"redis.set_repl(redis.REPL_NONE) redis.call('get', 'k')\" 0\nINCR k");
    world.settle();
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn script_time_is_frozen_for_whole_keyspace_commands_too() {
    let mut world = World::new(1);
    let client = world.connect(0);
    world.send(client, "MULTI\nEVAL \"redis.call('set', 'k', 1, 'px', 10) return #redis.call('keys', '*')\" 0\nEXEC");
    world.tick(0, || 0);
    world.now_ms += 20;
    world.settle();
    assert_eq!(world.replies(client), "+OK +QUEUED *1 :1 ");
}

#[test]
fn a_function_that_was_deleted_while_its_call_waited_does_not_run() {
    let mut world = World::new(1);
    let (caller, other) = (world.connect(0), world.connect(0));
    world.send(other, "FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function() return 1 end)\"");
    world.settle();
    assert_eq!(world.replies(other), "$1 l ");
    world.send(other, "MULTI\nFUNCTION FLUSH\nEXEC");
    world.send(caller, "FCALL f 1 k");
    world.settle();
    assert_eq!(world.replies(caller), "-ERR Function not found ");
}

#[test]
fn one_whole_node_lock_does_not_force_all_later_scripts_to_take_it() {
    const SCRIPT: &str = "EVAL \"return redis.call('incr', '{b}')\" 0\n";
    let mut world = World::new(2);
    world.send(world.connect(0), "MULTI\nDBSIZE\nEXEC");
    let clients = [(); 10].map(|()| world.connect(0));
    clients.iter().for_each(|client| world.send(*client, &SCRIPT.repeat(20)));
    world.settle();
    assert!(clients.iter().any(|client| world.replies(*client).ends_with(":200 ")));
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.scripts_restarted), 1);
}

#[test]
fn scripts_with_many_undeclared_keys_stop_taking_the_whole_node() {
    let mut world = World::new(2);
    world.send(world.connect(0), "MULTI\nDBSIZE\nEXEC");
    let clients: Vec<_> = (0..10).map(|_| world.connect(0)).collect();
    for (number, client) in clients.iter().enumerate() {
        for call in 0..20 {
            let keys: String = (0..6).map(|n| key(n % 2, &format!("{number}:{call}:{n}")) + " ").collect();
            world.send(*client, &format!("{INCR_ARGUMENTS} {keys}"));
        }
    }
    world.settle();
    assert_eq!(world.data().len(), 10 * 20 * 6);
    assert!(restarts(&world) < 100, "{} restarts in 200 calls", restarts(&world));
}

const DELETE_ALL: &str = "EVAL \"local cursor = '0' repeat local page = redis.call('scan', cursor) cursor = page[1] \
    for _, key in ipairs(page[2]) do redis.call('del', key) end until cursor == '0'\" 0";

fn fetches(world: &World) -> u64 {
    world.with(0, |shard, _| shard.metrics.stats.counters.script_fetches)
}

#[test]
fn a_script_that_holds_the_node_fetches_once_for_all_keys_and_pages() {
    let mut world = World::new(3);
    let client = world.connect(0);
    (0..200).for_each(|n| world.send(client, &format!("SET k{n} v")));
    world.send(client, DELETE_ALL);
    world.settle();
    assert_eq!(fetches(&world), 1);
    assert!(world.data().is_empty() && world.data_of_replica().is_empty());
    world.assert_idle(&[client]);
}

#[test]
fn a_script_returns_its_tables_at_the_limit_on_keys() {
    let mut world = World::new(2);
    let client = world.connect(0);
    let script = "for i = 1, 20 do redis.call('exists', unpack(ARGV)) end return redis.call('exists', 'a', 'a')";
    let keys = " a".repeat(SCRIPT_KEYS / 16);
    world.send(client, &format!("SET a 1\nMULTI\nEVAL \"{script}\" 0{keys}\nEXEC"));
    world.settle();
    assert_eq!((&*world.replies(client), fetches(&world)), ("+OK +OK +QUEUED *1 :2 ", 2));
}

#[test]
fn changes_in_borrowed_tables_reach_watchers_blocked_clients_and_the_log() {
    let mut world = World::new(2);
    let [runner, watcher, mover] = [0, 1, 1].map(|shard| world.connect(shard));
    world.send(watcher, "SET {a}old 5 PX 10\nSET {a}moved 1\nWATCH {a}moved");
    world.send(mover, "BLMOVE {a}list b LEFT LEFT 0");
    world.settle();
    world.now_ms += 20;
    let script = "local live = #redis.call('scan', 0)[2] redis.call('move', '{a}moved', 1) \
        redis.call('rpush', '{a}list', 'x') return {live, redis.call('dbsize'), redis.call('incr', '{a}old')}";
    world.send(runner, &format!("EVAL \"{script}\" 0\nLLEN b"));
    world.settle();
    world.send(watcher, "MULTI\nEXEC");
    world.settle();
    assert_eq!(world.replies(runner), "*3 :1 :2 :1 :1 ");
    assert_eq!(world.replies(watcher), "+OK +OK +OK +OK *-1 ");
    assert_eq!(world.replies(mover), "$1 x ");
    assert_eq!(world.data(), world.data_of_replica());
    world.assert_idle(&[runner, watcher, mover]);
}

#[test]
fn the_commands_of_a_block_share_the_tables_of_its_scripts() {
    let mut world = World::new(3);
    let client = world.connect(0);
    let rounds = |count| (0..count).map(|n| format!("{INCR_ARGUMENTS} k{n}\nINCR l{n}\nPING\n")).collect::<String>();
    world.send(client, &format!("MULTI\n{}DBSIZE\nEXEC", rounds(100)));
    world.settle();
    assert!(world.replies(client).ends_with(":1 +PONG :200 "));
    let transactions = world.with(0, |shard, _| shard.metrics.stats.counters.transactions);
    assert!(fetches(&world) <= 2 && transactions <= 3, "{} fetches, {transactions} transactions", fetches(&world));
    assert_eq!(world.data(), world.data_of_replica());
    world.assert_idle(&[client]);
}

#[test]
fn changes_after_a_script_in_a_block_reach_watchers_blocked_clients_and_the_log() {
    let mut world = World::new(2);
    let [runner, watcher, mover] = [0, 1, 1].map(|shard| world.connect(shard));
    world.send(watcher, "SET {a}old 5 PX 10\nSET {a}moved 1\nWATCH {a}moved");
    world.send(mover, "BLMOVE {a}list b LEFT LEFT 0");
    world.settle();
    world.now_ms += 20;
    let commands = "MOVE {a}moved 1\nMOVE a 99\nRPUSH {a}list x\nINCR {a}old\nSELECT 1\nEXISTS {a}moved {a}moved";
    world.send(runner, &format!("MULTI\n{INCR_ARGUMENTS} a\n{commands}\nEXEC\nSELECT 0\nLLEN b"));
    world.settle();
    world.send(watcher, "MULTI\nEXEC");
    world.settle();
    let replies = world.replies(runner);
    assert!(replies.ends_with("*7 $-1 :1 -ERR DB index is out of range :1 :1 +OK :2 +OK :1 "), "{replies}");
    assert_eq!(world.replies(watcher), "+OK +OK +OK +OK *-1 ");
    assert_eq!(world.replies(mover), "$1 x ");
    assert_eq!(world.data(), world.data_of_replica());
    world.assert_idle(&[runner, watcher, mover]);
}

const INCR_ARGUMENTS: &str = "EVAL \"for _, key in ipairs(ARGV) do redis.call('incr', key) end\" 0";

fn restarts(world: &World) -> u64 {
    world.with(0, |shard, _| shard.metrics.stats.counters.scripts_restarted)
}

fn tick_both(world: &mut World) {
    for shard in [0, 1].repeat(16) {
        world.tick(shard, || usize::MAX);
    }
}

fn requests_whole_node(world: &World) -> bool {
    world.with(0, |shard, _| shard.transactions.whole_node.current().is_some())
}

#[test]
fn scripts_that_contend_for_undeclared_keys_learn_to_queue_for_them() {
    let mut world = World::new(2);
    let clients: Vec<_> = (0..20).map(|n| world.connect(n % 2)).collect();
    let costs = [(); 3].map(|()| {
        clients.iter().for_each(|client| world.send(*client, &format!("{INCR_ARGUMENTS} a b")));
        world.settle();
        (restarts(&world), fetches(&world), world.with(0, |shard, _| shard.metrics.stats.counters.transactions))
    });
    assert_eq!(costs[2], (costs[1].0, costs[1].1, costs[1].2 + 1));
    let reader = world.connect(0);
    world.send(reader, "MGET a b");
    world.settle();
    assert_eq!(world.replies(reader), "*2 $2 60 $2 60 ");
    assert_eq!(world.data(), world.data_of_replica());
    world.assert_idle(&clients);
}

#[test]
fn a_key_is_expected_until_a_call_leaves_it_unused_or_none_comes() {
    for is_idle in [false, true] {
        let BlockHoldingKeys { mut world, keys: [_, held], .. } = BlockHoldingKeys::by(write_both);
        let client = world.connect(0);
        world.send(client, &format!("{INCR_ARGUMENTS} {held}"));
        tick_both(&mut world);
        assert!(restarts(&world) == 1 && !requests_whole_node(&world));
        world.settle();
        if is_idle {
            world.with(0, |shard, _| (0..2).for_each(|_| shard.scripts.maintain()));
        } else {
            world.send(client, &format!("{INCR_ARGUMENTS} b"));
            world.settle();
        }
        world.replies(client);
        world.send(client, &format!("{INCR_ARGUMENTS} b"));
        assert_eq!(world.replies(client), "$-1 ", "the script needs no other shard");
    }
}

#[test]
fn a_key_after_the_contended_one_is_expected_once_two_calls_have_fetched_it() {
    let BlockHoldingKeys { mut world, keys: [held, _], .. } = BlockHoldingKeys::by(write_both);
    let client = world.connect(0);
    world.send(client, &format!("EVAL \"redis.call('get', '{held}') return redis.call('incr', 'a')\" 0\n").repeat(5));
    world.settle();
    assert_eq!((&*world.replies(client), fetches(&world)), (":1 :2 :3 :4 :5 ", 2));
}

#[test]
fn a_script_with_too_many_keys_to_expect_takes_the_whole_node() {
    let many = (0..SCRIPT_EXPECTED_KEYS).map(|n| format!("{{b}}{n} ")).collect();
    for earlier in [many, key(0, &"x".repeat(SCRIPT_EXPECTED_KEY_BYTES))] {
        let BlockHoldingKeys { mut world, keys: [held, _], .. } = BlockHoldingKeys::by(write_both);
        let client = world.connect(0);
        world.send(client, &format!("{INCR_ARGUMENTS} {earlier} {held}"));
        assert!(requests_whole_node(&world));
        world.settle();
        world.assert_idle(&[client]);
    }
}

#[test]
fn a_script_that_keeps_meeting_locks_takes_the_whole_node() {
    let mut world = World::new(2);
    let (client, other) = (world.connect(0), world.connect(1));
    let keys: Vec<_> = (0..=SCRIPT_CONFLICTS).map(|n| format!("{{b}}{n}")).collect();
    let lock = |key: &String| {
        world.with(0, |shard, _| {
            let key = lock_key(shard.data.keyspace().hasher().hash(key.as_bytes()));
            shard.transactions.locks.try_acquire(&mut shard.gates, &Claims::one(key, Mode::Exclusive)).unwrap()
        })
    };
    let tickets: Vec<_> = keys.iter().map(lock).collect();
    world.send(client, &format!("{INCR_ARGUMENTS} {}", keys.join(" ")));
    for (conflicts, ticket) in tickets.into_iter().enumerate() {
        assert_eq!(requests_whole_node(&world), conflicts == SCRIPT_CONFLICTS);
        world.with(0, |shard, _| shard.rounds().release_lock(ticket));
        tick_both(&mut world);
    }
    world.send(other, "GET {b}0");
    world.settle();
    assert_eq!(world.replies(other), "$1 1 ");
}
