//! Tests of commands and scripts that share a check-out.

use super::shards::{BlockHoldingKeys, key, write_both};
use super::world::{Peer, World};
use super::{Disconnects, Seed, seeds};
use crate::base::clock;
use crate::keyspace::Rng;
use crate::observe::stats::Counters;
use crate::shard::limits::{OUTPUT_PER_TURN_BYTES, RUN_COMMANDS, RUN_INPUT_BYTES, RUN_KEYS, RUN_QUEUE_LENGTH};
use crate::shard::pipeline::borrowing::SENDING_CROWD;

const HISTORIES: u64 = 50;
const INCR: &str = "EVAL \"return redis.call('incr', KEYS[#KEYS])\"";

/// Returns a key of each shard.
fn pair(n: usize) -> String {
    format!("{} {}", key(0, &format!("k{n}-")), remote(n))
}

fn remote(n: usize) -> String {
    key(1, &format!("k{n}-"))
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| line(n) + "\n").collect()
}

fn counter(world: &World, read: impl Fn(&Counters) -> u64) -> u64 {
    world.with(0, |shard, _| read(&shard.metrics.stats.counters))
}

/// Sends a pipeline from a new client of shard 0. Returns its replies, and the number of transactions that it took.
fn run(world: &mut World, pipeline: &str) -> (String, u64) {
    let (client, before) = (world.connect(0), counter(world, |all| all.transactions));
    world.send(client, pipeline);
    world.settle();
    (world.replies(client), counter(world, |all| all.transactions) - before)
}

fn tick_each(world: &mut World, shards: &[usize]) {
    for shard in shards {
        world.tick(*shard, || usize::MAX);
    }
}

#[test]
fn a_pipeline_shares_one_check_out() {
    let world = &mut World::new(2);
    assert_eq!(run(world, &lines(16, |n| format!("COPY {}", pair(n)))), (":0 ".repeat(16), 1));
    assert_eq!(run(world, &lines(16, |n| format!("{INCR} 2 {}", pair(n)))), (":1 ".repeat(16), 1));
    assert_eq!(run(world, &lines(16, |n| format!("{INCR} 1 {}", remote(n)))), (":2 ".repeat(16), 1));
    let mixed = lines(8, |n| format!("COPY {}\nINCR {}", pair(n), remote(n + 1)));
    assert_eq!(run(world, &mixed), (":0 :3 ".repeat(8), 1));
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn scripts_on_one_key_or_with_a_tag_go_to_the_owner() {
    let world = &mut World::new(2);
    assert_eq!(run(world, &lines(16, |_| format!("{INCR} 1 {}", remote(0)))).1, 0);
    assert_eq!(run(world, &lines(16, |n| format!("{INCR} 1 {{{}}}", remote(n)))).1, 0);
}

#[test]
fn pipelined_scripts_of_many_clients_go_to_the_owner_until_the_crowd_has_left() {
    let world = &mut World::new(2);
    let pipeline = |client: usize| lines(16, |n| format!("{INCR} 1 {}", remote(16 * client + n)));
    let clients: Vec<Peer> = (0..3 * SENDING_CROWD).map(|_| world.connect(0)).collect();
    for (number, client) in clients.iter().enumerate() {
        world.send(*client, &pipeline(number));
    }
    world.settle();
    assert!(clients.iter().all(|client| world.replies(*client) == ":1 ".repeat(16)));
    assert_eq!(counter(world, |all| all.transactions), SENDING_CROWD as u64);
    assert_eq!(counter(world, |all| all.batches_sent), 16);
    assert_eq!(run(world, &pipeline(0)), (":2 ".repeat(16), 0));
    assert_eq!(run(world, &pipeline(0)), (":3 ".repeat(16), 1));
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn a_run_is_limited_in_commands_keys_input_and_time() {
    let world = &mut World::new(2);
    let copy = |n| format!("COPY {}", pair(n));
    assert_eq!(run(world, &lines(RUN_COMMANDS + 1, copy)).1, 2);
    assert_eq!(run(world, &lines(3, |n| format!("SINTER {}", (pair(n) + " ").repeat(RUN_KEYS / 4)))).1, 2);
    assert_eq!(run(world, &lines(3, |n| format!("SMOVE {} {}", pair(n), "m".repeat(RUN_INPUT_BYTES / 2)))).1, 2);
    clock::simulated::set_step(1 << 30);
    assert_eq!(run(world, &lines(3, copy)).1, 3);
}

#[test]
fn a_run_returns_its_keys_when_replies_pile_up() {
    let mut world = World::new(2);
    let client = world.connect(0);
    let script = format!("EVAL \"return string.rep('x', {OUTPUT_PER_TURN_BYTES})\" 2 {}\n", pair(0));
    world.send(client, &script.repeat(8));
    tick_each(&mut world, &[0, 1]);
    world.begin_tick(0, || usize::MAX);
    assert_eq!(world.with(0, |shard, _| shard.clients.get(client.socket).unwrap().traffic.commands), 1);
    assert!(world.with(0, |shard, _| shard.transactions.is_idle_except(0)));
    world.end_tick(0);
    world.settle();
    assert_eq!(run(&mut world, &format!("INCR {}", remote(0))).0, ":1 ");
}

#[test]
fn clients_share_a_check_out_across_their_fetches() {
    let mut world = World::new(2);
    let script = "local n = redis.call('incr', KEYS[2]) redis.call('set', '{a}' .. n, n) return n";
    let clients = [(); 10].map(|()| world.connect(0));
    clients.iter().for_each(|client| world.send(*client, &format!("EVAL \"{script}\" 2 {}", pair(0))));
    world.settle();
    (0..10).for_each(|n| assert_eq!(world.replies(clients[n]), format!(":{} ", n + 1)));
    assert_eq!(counter(&world, |all| all.script_fetches), 10);
    assert_eq!(counter(&world, |all| all.transactions), 11);
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn a_run_borrows_the_keys_that_its_scripts_derive_from_a_counter() {
    let mut world = World::new(2);
    let script = "local n = redis.call('incr', KEYS[2]) return n * redis.call('incr', '{a}' .. n)";
    let (call, clients) = (format!("EVAL \"{script}\" 2 {}", pair(0)), [(); 40].map(|()| world.connect(0)));
    assert_eq!([(); 2].map(|()| run(&mut world, &call).0), [":1 ", ":2 "]);
    clients.iter().for_each(|client| world.send(*client, &call));
    world.settle();
    (0..40).for_each(|n| assert_eq!(world.replies(clients[n]), format!(":{} ", n + 3)));
    assert_eq!(run(&mut world, &lines(3, |_| call.clone())), (":43 :44 :45 ".into(), 1));
    assert_eq!(counter(&world, |all| all.script_fetches), 2);

    // After a wrong prediction, the borrowed key is unchanged also for WATCH.
    run(&mut world, &format!("SET {{a}}46 7\nSET {} 9", remote(0)));
    world.send(clients[0], "WATCH {a}46");
    world.settle();
    assert_eq!(run(&mut world, &call).0, ":20 ");
    world.send(clients[0], "MULTI\nINCR {a}46\nEXEC");
    world.settle();
    assert_eq!(world.replies(clients[0]), "+OK +OK +QUEUED *1 :8 ");
    assert_eq!(world.data(), world.data_of_replica());
}

#[test]
fn a_full_queue_leaves_commands_to_their_own_transactions() {
    let mut world = World::new(2);
    let clients: Vec<Peer> = (0..RUN_QUEUE_LENGTH + 2).map(|_| world.connect(0)).collect();
    clients.iter().for_each(|client| world.send(*client, &format!("COPY {}", pair(0))));
    assert_eq!(counter(&world, |all| all.transactions), 2);
    world.hang_up(clients[0]);
    world.settle();
    assert!(clients[1..].iter().all(|client| world.replies(*client) == ":0 "));
    world.assert_idle(&clients[1..]);
}

#[test]
fn a_script_uses_the_key_of_a_later_script_without_declaring_it() {
    let mut world = World::new(2);
    let pipeline = format!("EVAL \"return redis.call('incr', '{}')\" 2 {}\n{INCR} 2 {}", remote(1), pair(0), pair(1));
    assert_eq!(run(&mut world, &pipeline), (":1 :2 ".into(), 1));
}

#[test]
fn a_command_does_not_wait_for_the_keys_of_later_ones() {
    for owner in 0..2 {
        let BlockHoldingKeys { mut world, keys, .. } = BlockHoldingKeys::by(write_both);
        let client = world.connect(0);
        world.send(client, &format!("COPY {}\nCOPY {} {}", pair(0), keys[owner], remote(0)));
        tick_each(&mut world, &[0, 1].repeat(4));
        assert_eq!(world.replies(client), ":0 ");
        world.settle();
        assert_eq!(world.replies(client), ":1 ");
    }
}

#[test]
fn blocked_clients_are_served_between_the_commands_of_a_pipeline() {
    for (owner, earlier) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut world = World::new(2);
        let (worker, jobs, other) = (world.connect(1), key(owner, "jobs"), key(1 - owner, "other"));
        world.send(worker, &format!("LPUSH {other} job\nBLPOP {jobs} 0"));
        world.settle();
        let copies = lines(earlier, |n| format!("COPY {}", pair(n)));
        let (replies, _) = run(&mut world, &format!("{copies}RPOPLPUSH {other} {jobs}\nRPOPLPUSH {jobs} {other}"));
        assert!(replies.ends_with("job $-1 "), "{replies}");
        assert!(world.replies(worker).ends_with(" job "));
    }
}

#[test]
fn each_command_of_a_run_is_authorised() {
    let mut world = World::new(2);
    run(&mut world, "ACL SETUSER app on nopass +@all ~k*");
    let pipeline = format!("AUTH app x\nCOPY {0}\nSET {1} v\nCOPY {0}", pair(0), key(1, "secret"));
    let (replies, transactions) = run(&mut world, &pipeline);
    assert!(replies.starts_with("+OK :0 -NOPERM") && replies.ends_with(" :0 "), "{replies}");
    assert!(transactions == 1 && world.data().is_empty());
}

/// Returns a command on the client's own keys. It may also change shared keys, which do not affect its reply.
fn random_command(rng: &mut Rng, client: usize, is_script: bool) -> String {
    let [a, b] = [(); 2].map(|()| format!("own{client}-{}", rng.below(6)));
    let (shared, value) = (format!("shared{}", rng.below(3)), rng.below(10));
    let append = |other| format!("EVAL \"redis.call('incr', {other}) return redis.call('append', KEYS[1], {value})\"");
    match (is_script, rng.below(8)) {
        (true, 0..2) => format!("{} 2 {a} {shared}", append("KEYS[2]")),
        (true, 2) => format!("{} 1 {a} {shared}", append("ARGV[1]")),
        (true, 3) => format!("EVAL \"return redis.call('copy', KEYS[1], ARGV[1], 'replace')\" 1 {a} {b}"),
        (true, 4..6) => format!("EVAL \"return redis.call('getset', KEYS[1], {value})\" 1 {a}"),
        (true, _) => format!("EVAL \"redis.call('incr', KEYS[2]) return redis.call('get', '{a}')\" 2 shared0 {shared}"),
        (false, 0) => format!("RENAME {a} {b}"),
        (false, 1) => format!("COPY {a} {b} DB {} REPLACE", rng.below(2)),
        (false, 2) => format!("LCS {a} {b}"),
        (false, 3) => format!("MGET {a} {b}"),
        (false, 4) => format!("COPY missing {shared}"),
        (false, 5) => ["SELECT 0", "SELECT 1", "CLIENT REPLY SKIP", "COPY"][rng.below(4)].into(),
        (false, _) => format!("APPEND {a} {value}"),
    }
}

#[test]
fn contending_pipelines_get_the_results_of_one_shard() {
    for seed in seeds(HISTORIES) {
        let _seed = Seed(seed, Disconnects::None);
        let (mut world, mut single, mut rng) = (World::new(3), World::new(1), Rng::new(seed));
        let (mut clients, mut expected) = (Vec::new(), Vec::new());
        for client in 0..5 {
            let (mut pipeline, mut is_script) = (String::new(), rng.below(2) == 0);
            for _ in 0..30 {
                is_script ^= rng.below(8) == 0;
                pipeline += &(random_command(&mut rng, client, is_script) + "\n");
            }
            expected.push(run(&mut single, &pipeline).0);
            clients.push(world.connect(rng.below(3)));
            world.send(clients[client], &pipeline);
        }
        for _ in 0..300 {
            let shard = rng.below(3);
            world.tick(shard, || rng.below(4));
            world.run_tasks(shard);
        }
        world.settle();
        assert_eq!(clients.iter().map(|client| world.replies(*client)).collect::<Vec<_>>(), expected);
        assert_eq!(world.data(), single.data());
        assert_eq!(world.data(), world.data_of_replica());
        world.assert_idle(&clients);
    }
}

#[test]
fn earlier_replies_of_a_pipeline_wait_for_its_check_out() {
    let mut world = World::new(2);
    let (client, _socket) = world.connect_without_events(0);
    world.send(client, &format!("PING\nCOPY {}", pair(0)));
    tick_each(&mut world, &[0]);
    assert_eq!(world.replies(client), "+PONG ", "the reply is unsent");
}

#[test]
fn a_waiting_run_holds_no_keys_of_later_commands() {
    for hangs_up in [false, true] {
        let BlockHoldingKeys { mut world, keys: [_, held], .. } = BlockHoldingKeys::by(write_both);
        let (client, other, later) = (world.connect(1), world.connect(0), key(0, "later"));
        world.send(client, &format!("COPY {held} {}\nCOPY {later} {}", key(0, "copy"), remote(0)));
        tick_each(&mut world, &[1]);
        if hangs_up {
            world.hang_up(client);
        }
        tick_each(&mut world, &[0, 1].repeat(6));
        world.send(other, &format!("INCR {later}"));
        assert_eq!(world.replies(other), ":1 ");
        world.settle();
        assert!(hangs_up || world.replies(client) == ":1 :1 ");
        world.assert_idle(&[other]);
    }
}

#[test]
fn a_script_does_not_overtake_a_client_blocked_in_another_database() {
    for owner in 0..2 {
        let mut world = World::new(2);
        let (worker, jobs, other) = (world.connect(1), key(owner, "jobs"), key(1 - owner, "other"));
        world.send(worker, &format!("SELECT 1\nBLPOP {jobs} 0"));
        world.settle();
        let script = |call| format!("EVAL \"redis.call('select', 1) return redis.call({call})\" 2 {jobs} {other}\n");
        let pipeline = script("'lpush', KEYS[1], 'job'") + &script("'lpop', KEYS[1]");
        assert_eq!(run(&mut world, &pipeline).0, ":1 $-1 ");
        assert!(world.replies(worker).ends_with(" job "));
    }
}

#[test]
fn a_watcher_sees_the_changes_of_a_run() {
    let mut world = World::new(2);
    let watcher = world.connect(1);
    world.send(watcher, &format!("WATCH {}", remote(3)));
    assert_eq!(run(&mut world, &lines(4, |n| format!("{INCR} 2 {}", pair(n)))).1, 1);
    world.send(watcher, "MULTI\nEXEC");
    world.settle();
    assert_eq!(world.replies(watcher), "+OK +OK *-1 ");
}
