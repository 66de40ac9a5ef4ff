//! Tests of commands that need no round trip of their own to another executor.

use super::shards::key;
use super::world::World;

/// Returns the replies to a pipeline on the first of two shards, which must travel as one bundle.
fn run_in_one_bundle(pipeline: &str) -> String {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, pipeline);
    world.settle();
    let counters = world.with(0, |shard, _| shard.metrics.stats.counters.clone());
    assert_eq!((counters.bundles, counters.batches_sent, counters.transactions), (1, 0, 0));
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
    world.replies(client)
}

#[test]
fn select_does_not_interrupt_a_sequence() {
    let k = key(1, "k");
    let pipeline = format!("SET {k} a\nSELECT 1\nGET {k}\nSET {k} b\nSELECT 0\nGET {k}\nSELECT 1\nGET {k}");
    assert_eq!(run_in_one_bundle(&pipeline), "+OK +OK $-1 +OK +OK $1 a +OK $1 b ");
}

#[test]
fn short_stream_reads_are_sequenced() {
    let k = key(1, "k");
    let (read, consume) =
        (format!("XREAD COUNT 5 STREAMS {k} 0"), format!("XREADGROUP GROUP block c COUNT 100 STREAMS {k} >"));
    let pipeline = format!("{read}\nXADD {k} 1-1 f v\nXGROUP CREATE {k} block 0\n{read}\n{consume}\n{consume}");
    let entry = format!("*1 *2 ${} {k} *1 *2 $3 1-1 *2 $1 f $1 v", k.len());
    assert_eq!(run_in_one_bundle(&pipeline), format!("*-1 $3 1-1 +OK {entry} {entry} *-1 "));
}

#[test]
fn long_stream_reads_are_not_sequenced() {
    let (mut world, k) = (World::new(2), key(1, "k"));
    let client = world.connect(0);
    world
        .send(client, &["", "COUNT 0", "COUNT 101", ""].map(|count| format!("XREAD {count} STREAMS {k} 0\n")).concat());
    world.settle();
    assert_eq!(world.replies(client), "*-1 ".repeat(4));
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles), 0);
}

#[test]
fn a_stream_read_with_block_still_blocks_after_a_sequence() {
    let (mut world, k) = (World::new(2), key(1, "k"));
    let client = world.connect(0);
    world.send(client, &format!("DEL {k}\nXREAD COUNT 1 BLOCK 0 STREAMS {k} 0\nPING"));
    world.settle();
    assert_eq!(world.replies(client), ":0 ");
}

#[test]
fn config_set_without_a_change_involves_no_other_executor() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, "CONFIG SET hz 10");
    while world.run_tasks(0) {}
    assert_eq!(world.replies(client), "+OK ");
}

#[test]
fn randomkey_needs_no_task_on_the_shard_that_has_all_slots() {
    let world = World::new(1);
    let client = world.connect(0);
    world.send(client, "RANDOMKEY\nSET k v\nRANDOMKEY");
    assert_eq!(world.replies(client), "$-1 +OK $1 k ");
}

/// Sends each command from a client of its own, while the other shard has a key. Also returns the number of locks.
fn run_concurrently<const N: usize>(commands: [&str; N]) -> ([String; N], u64) {
    let mut world = World::new(2);
    world.send(world.connect(1), &format!("SET {} v", key(1, "k")));
    let clients = commands.map(|command| {
        let client = world.connect(0);
        world.send(client, command);
        client
    });
    world.settle();
    (clients.map(|client| world.replies(client)), world.with(0, |shard, _| shard.metrics.stats.counters.transactions))
}

#[test]
fn concurrent_dbsize_calls_share_one_lock_per_database() {
    let (replies, locks) = run_concurrently(["DBSIZE", "SELECT 1\nDBSIZE", "DBSIZE", "DBSIZE"]);
    assert_eq!(replies, [":1 ", "+OK :0 ", ":1 ", ":1 "]);
    assert_eq!(locks, 2);
}

#[test]
fn randomkey_locks_the_node_only_for_an_empty_reply() {
    let ([found, empty], locks) = run_concurrently(["RANDOMKEY", "SELECT 1\nRANDOMKEY"]);
    assert!(found.contains(&key(1, "k")), "{found}");
    assert_eq!((empty.as_str(), locks), ("+OK $-1 ", 1));
}

#[test]
fn concurrent_info_calls_share_one_report_per_set_of_sections() {
    let ([first, keyspace, second], _) = run_concurrently(["INFO shards", "INFO keyspace", "INFO shards"]);
    assert!(first.contains("messages_sent=") && keyspace.contains("db0:keys=1,"), "{first} {keyspace}");
    assert_eq!(first, second);
}
