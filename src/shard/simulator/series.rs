//! Tests of pipelined commands that share their admission, and whose replies are written together.

use std::sync::Arc;

use super::shards::key;
use super::world::World;
use crate::base::clock;
use crate::observe::commandlog::Kind;
use crate::shard::limits::{BUNDLE_KEYS, FRAGMENTS_PER_STEP};

/// Runs a pipeline of the first shard's client, on one shard and on two, and returns its replies. `@0` and `@1` stand
/// for a key of each of two shards.
fn run(pipeline: &str) -> String {
    let [alone, spread] = [1, 2].map(|shards| {
        let mut world = World::new(shards);
        let client = world.connect(0);
        world.send(client, &with_keys(pipeline));
        world.settle();
        let replies = world.replies(client);
        world.assert_idle(&[client]);
        assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
        replies
    });
    assert_eq!(alone, spread);
    spread
}

fn with_keys(text: &str) -> String {
    text.replace("@0", &key(0, "k")).replace("@1", &key(1, "k"))
}

#[test]
fn a_refused_or_failed_command_keeps_its_place() {
    let replies = run("SET @1 a\nINCR @0\nGET @0 @1\nINCR @1\nINCR @0\nSET @0\nGET @1");
    let arity = |name| format!("-ERR wrong number of arguments for '{name}' command");
    assert_eq!(
        replies,
        format!("+OK :1 {} -ERR value is not an integer or out of range :2 {} $1 a ", arity("get"), arity("set"))
    );
}

#[test]
fn a_muted_reply_is_dropped_between_others() {
    assert_eq!(run("CLIENT REPLY SKIP\nINCR @1\nINCR @0\nINCR @1\nINCR @0"), ":1 :2 :2 ");
    assert_eq!(run("CLIENT REPLY OFF\nINCR @1\nINCR @0\nCLIENT REPLY ON\nINCR @1\nINCR @0"), "+OK :2 :2 ");
}

#[test]
fn a_long_pipeline_spans_steps_and_bundles() {
    let pairs = BUNDLE_KEYS + FRAGMENTS_PER_STEP + 1;
    assert_eq!(
        run(&"INCR @1\nINCR @0\n".repeat(pairs)),
        (1..=pairs).map(|n| format!(":{n} :{n} ")).collect::<String>()
    );
}

/// The keys of one command reach beyond a step, wherever it begins.
#[test]
fn commands_with_many_keys_run_once_between_series() {
    let many = |keys: &str| format!(" {keys}").repeat(FRAGMENTS_PER_STEP);
    for before in 0..3 {
        let lead = "INCR @1\n".repeat(before + 1);
        let pipeline = format!(
            "{lead}EXISTS{}\nMSET{}\nINCR @0\nMULTI\nEXISTS{}\nINCR @0\nEXEC\nDEL{}\nINCR @1",
            many("@1 @1"),
            many("@0 5 @1 7"),
            many("@1 @1"),
            many("@1 @0"),
        );
        let counts: String = (1..=before + 1).map(|n| format!(":{n} ")).collect();
        let found = 2 * FRAGMENTS_PER_STEP;
        assert_eq!(run(&pipeline), format!("{counts}:{found} +OK :6 +OK +QUEUED +QUEUED *2 :{found} :7 :2 :1 "));
    }
}

#[test]
fn the_writes_of_pipelines_and_blocks_are_logged_in_the_order_sent() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, &with_keys("SET @1 a\nSET @0 b\nMULTI\nSET @1 c\nSET @0 d\nEXEC\nGET @1\nSET @0 e\nSET @1 f"));
    world.settle();
    let log = world.log_as_text();
    let order: Vec<_> =
        log.split_whitespace().filter(|word| word.len() == 1 || ["MULTI", "EXEC"].contains(word)).collect();
    assert!(order.ends_with(&["a", "b", "MULTI", "c", "d", "EXEC", "e", "f"]), "{log}");
}

#[test]
fn the_writes_of_a_client_that_has_gone_are_logged_and_counted() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, &with_keys("SET @1 a\nSET @0 b\nMSET @0 c @1 d\nAPPEND @1 e"));
    world.hang_up(client);
    world.settle();
    assert_eq!(world.data().len(), 2);
    assert_eq!(world.data(), world.data_of_replica());
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.commands_processed), 4);
}

#[test]
fn each_command_is_counted_and_reaches_the_slow_log_with_its_own_arguments() {
    let mut world = World::new(2);
    clock::simulated::set_step(1000);
    world.with(0, |shard, _| {
        let mut config = (*shard.env.config).clone();
        config.slowlog_log_slower_than = 1;
        shard.set_config(Arc::new(config));
    });
    let client = world.connect(0);
    let commands = ["SET @1 a", "SET @0 b", "GET @1", "APPEND @1 c", "STRLEN @0"].map(with_keys);
    world.send(client, &commands.join("\n"));
    world.settle();
    assert_eq!(world.replies(client), "+OK +OK $1 a :2 :1 ");
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.commands_processed), 5);
    assert_eq!(world.with(0, |shard, _| shard.metrics.log(Kind::Slow).entries().len()), 5);
    world.send(client, "SLOWLOG GET");
    world.settle();
    let log = world.replies(client);
    let words: Vec<_> = log.split(' ').filter(|word| !word.starts_with(['*', '$', ':'])).collect();
    assert!(commands.iter().all(|command| words.join(" ").contains(command)), "{log}");
}

#[test]
fn only_touch_counts_as_an_access_under_no_touch() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, &with_keys("SET @0 a\nSET @1 b\nCLIENT NO-TOUCH ON"));
    world.settle();
    world.now_ms += 5000;
    world.replies(client);
    world.send(
        client,
        &with_keys("GET @1\nGET @0\nOBJECT IDLETIME @1\nTOUCH @1\nOBJECT IDLETIME @1\nOBJECT IDLETIME @0"),
    );
    world.settle();
    assert_eq!(world.replies(client), "$1 b $1 a :5 :1 :0 :5 ");
}
