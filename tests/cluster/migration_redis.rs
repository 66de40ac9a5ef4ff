//! Tests of atomic slot migration in Redis's protocol.
//!
//! Each scenario runs by default between Basalt nodes that treat each other as Redis, and in `peers` with Redis 8.8.
//! `BASALT_MIGRATION_KEYS` and `BASALT_MIGRATION_ROUNDS` scale up the scenario with concurrent writers.

use crate::cluster::failover::wait_for_promotion;
use crate::cluster::migration::{digest, pipeline, restart, size, tagged_keys};
use crate::cluster::support::{Cluster, Router, cluster_info, key_in, line_of, repeating};
use crate::common::Kind::Basalt;
use crate::common::{Conn, Kind, Node, Reply, Rng, info_number, seed, slot_of, wait_until};

/// Slots of the first of two primaries, spanning two of three shards. They include the hash tag `{b}`.
const SLOTS: &str = "2000 3999 5000 5999 7000 7000";
const SECRET: &str = "0123456789abcdef0123456789abcdef01234567";
const LIBRARY: &str = "#!lua name=moved\nredis.register_function('seven', function() return 7 end)";
/// A pause timeout that does not expire during a test.
const PATIENT: (&str, &str) = ("cluster-slot-migration-write-pause-timeout", "600000");

/// Starts two primaries and their replicas.
fn start(primaries: [Kind; 2], replicas: &[Kind], directives: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start(&primaries, replicas, directives);
    if primaries.iter().all(|kind| matches!(kind, Basalt(_))) {
        cluster.nodes.iter().filter(|node| matches!(node.kind, Basalt(_))).for_each(assume_secret);
    }
    cluster
}

fn assume_secret(node: &Node) {
    node.conn().ok(&format!("DEBUG ASSUME-INTERNAL-SECRET {SECRET}"));
}

/// Returns a field of the newest task.
fn task(node: &Node, field: &str) -> String {
    let tasks = node.conn().ok("CLUSTER MIGRATION STATUS ALL").items();
    tasks.first().and_then(|task| task.get(field)).map_or_else(String::new, |value| value.text())
}

#[track_caller]
fn await_task(node: &Node, states: &[&str]) {
    wait_until(&format!("a task is in one of the states {states:?}"), || {
        let state = task(node, "state");
        // Redis retries a failed import.
        let has_failed = state == "failed" && !states.contains(&"failed") && node.kind != Kind::Redis8;
        assert!(!has_failed, "{}", task(node, "last_error"));
        states.contains(&state.as_str())
    });
}

#[track_caller]
fn await_error(node: &Node, message: &str) {
    wait_until(&format!("a task has failed with '{message}'"), || task(node, "last_error").contains(message));
}

/// Starts an import, and waits until the source has a task for it.
#[track_caller]
fn begin(source: &Node, target: &Node) {
    let id = target.conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}")).text();
    wait_until("the source has the task", || task(source, "id") == id);
}

#[track_caller]
fn migrate(source: &Node, target: &Node) {
    begin(source, target);
    await_task(target, &["completed"]);
    await_task(source, &["completed"]);
}

/// Keeps a source from pausing its writes, or lets it do so again.
fn hold_source(node: &Node, holds: bool) {
    match (node.kind, holds) {
        (Basalt(_), _) => node.conn().ok(&format!("DEBUG SLOTMIGRATION PREVENT-PAUSE {}", u8::from(holds))),
        (_, true) => node.conn().ok("DEBUG ASM-FAILPOINT migrate-main-channel handoff-prep"),
        (_, false) => node.conn().argv(&["DEBUG", "ASM-FAILPOINT", "", ""]),
    };
}

/// Keeps a target from claiming the slots.
fn hold_target(node: &Node) {
    let is_basalt = matches!(node.kind, Basalt(_));
    let hold =
        if is_basalt { "SLOTMIGRATION PREVENT-FAILOVER 1" } else { "ASM-FAILPOINT import-main-channel takeover" };
    node.conn().ok(&format!("DEBUG {hold}"));
}

/// Runs a migration until the target has the snapshot and waits for the pause.
#[track_caller]
fn begin_and_hold(source: &Node, target: &Node) {
    hold_source(source, true);
    begin(source, target);
    await_task(target, &["wait-stream-eof"]);
}

/// Counts a node's keys, including those of slots that it does not own.
fn stored_keys(node: &Node) -> u64 {
    let info = node.info();
    let count = |line: &str| line.strip_prefix("keys=")?.split(',').next()?.parse().ok();
    if info.has("db0") { count(info.text("db0")).expect("a count") } else { 0 }
}

#[track_caller]
fn await_empty(node: &Node) {
    wait_until("a node has removed the keys", || stored_keys(node) == 0);
}

/// Writes keys of every type, small and large, and returns commands that read them.
fn fill(conn: &mut Conn) -> Vec<String> {
    let mut reads = Vec::new();
    for count in [3, 2100] {
        let pairs = (0..count).map(|n| format!("{n}.5 e{n}")).collect::<Vec<_>>().join(" ");
        let key = |name: &str| format!("{{b}}{name}{count}");
        for (command, name) in [("RPUSH", "list"), ("SADD", "set"), ("HSET", "hash"), ("ZADD", "zset")] {
            conn.ok(&format!("{command} {} {pairs}", key(name)));
            conn.ok(&format!("PEXPIREAT {} 9000000000001", key(name)));
            reads.push(format!("PEXPIRETIME {}", key(name)));
        }
        conn.ok(&format!("HPEXPIREAT {} 9000000000000 FIELDS 1 1.5", key("hash")));
        pipeline(conn, (1..=count).map(|n| format!("XADD {} {n}-1 field {n}", key("stream"))));
        conn.ok(&format!("XGROUP CREATE {} group 0", key("stream")));
        conn.ok(&format!("XREADGROUP GROUP group reader COUNT 2 STREAMS {} >", key("stream")));
        conn.ok(&format!("SETRANGE {} {} x", key("string"), count * 200));
        reads.extend([
            format!("LRANGE {} 0 -1", key("list")),
            format!("SORT {} ALPHA", key("set")),
            format!("HMGET {} {pairs}", key("hash")),
            format!("HPEXPIRETIME {} FIELDS 2 0.5 1.5", key("hash")),
            format!("ZRANGE {} 0 -1 WITHSCORES", key("zset")),
            format!("XRANGE {} - +", key("stream")),
            format!("XPENDING {} group", key("stream")),
            format!("BITPOS {} 1", key("string")),
        ]);
    }
    conn.argv(&["FUNCTION", "LOAD", LIBRARY]);
    reads.push("FCALL seven 0".to_owned());
    reads
}

fn there_and_back_under_writers(primaries: [Kind; 2], replicas: &[Kind]) {
    move_there_and_back(start(primaries, replicas, &[("appendonly", "yes")]));
}

fn move_there_and_back(mut cluster: Cluster) {
    let replicas = cluster.nodes.len() - 2;
    let names =
        (0..).map(|n| format!("key{n}")).filter(|key| matches!(slot_of(key.as_bytes()), 2000..4000 | 5000..6000));
    let keys: Vec<String> = names.take(size("BASALT_MIGRATION_KEYS", 1000)).collect();
    let mut conn = cluster.nodes[0].conn();
    pipeline(&mut conn, keys.iter().map(|key| format!("SET {key} 0 EX 100000")));
    let reads = fill(&mut conn);
    let read = |node: &Node| reads.iter().map(|command| node.conn().ok(command)).collect::<Vec<_>>();
    let values = read(&cluster.nodes[0]);

    let (mut router, mut rng, mut counts) = (Router::new(cluster.nodes[0].port), Rng::new(seed()), vec![0; keys.len()]);
    let count = || {
        let n = rng.below(keys.len());
        counts[n] += 1;
        assert_eq!(router.run(&["INCR", &keys[n]]).unwrap(), Reply::Int(counts[n]));
    };
    let (mut router, mut pushed) = (Router::new(cluster.nodes[0].port), 0);
    let rotate = || {
        pushed += 1;
        router.run(&["RPUSH", "{b}new", &pushed.to_string()]).unwrap();
        assert_eq!(router.run(&["RPOPLPUSH", "{b}new", "{b}all"]).unwrap().text(), pushed.to_string());
        assert_eq!(router.run(&["LLEN", "{b}all"]).unwrap(), Reply::Int(pushed));
    };
    let there_and_back = || {
        for from in (0..=2 * size("BASALT_MIGRATION_ROUNDS", 1)).map(|turn| turn % 2) {
            migrate(&cluster.nodes[from], &cluster.nodes[1 - from]);
            assert!(read(&cluster.nodes[1 - from]) == values, "the values differ after a move from node {from}");
        }
    };
    repeating(count, || repeating(rotate, there_and_back));
    println!("{} checked writes", counts.iter().sum::<i64>() + 2 * pushed);

    let mut conn = cluster.nodes[1].conn();
    for (key, count) in keys.iter().zip(counts) {
        assert_eq!(conn.ok(&format!("GET {key}")).text(), count.to_string());
        assert!(conn.ok(&format!("TTL {key}")).int() > 0);
    }
    let moved = digest(&cluster.nodes[1]);
    for (n, node) in cluster.nodes.iter().enumerate() {
        if n % 2 == 0 {
            await_empty(node);
        } else {
            wait_until("the target's replica has the keys", || stored_keys(node) == stored_keys(&cluster.nodes[1]));
            let mut conn = node.conn();
            conn.ok("READONLY");
            wait_until("it has the last write", || conn.cmd("LLEN {b}all") == Reply::Int(pushed));
            assert_eq!(conn.ok("FUNCTION LIST").items().len(), 1);
        }
        assert_eq!(info_number(&mut node.conn(), "unexpected_error_replies"), 0, "node {n}");
        assert_eq!(node.info().number("sync_full"), if n < 2 { replicas as i64 / 2 } else { 0 }, "node {n}");
        assert_eq!(cluster_info(node, "cluster_slot_migration_active_tasks"), "0");
    }
    conn.ok("CONFIG SET appendfsync always");
    conn.ok(&format!("INCRBY {} 0", keys[0]));
    cluster.nodes[1].kill();
    restart(&mut cluster.nodes[1]);
    assert_eq!(digest(&cluster.nodes[1]), moved);
}

fn cancels_and_crashes(kinds: [Kind; 2]) {
    let mut cluster = start(kinds, &[], &[PATIENT, ("appendonly", "yes"), ("appendfsync", "always")]);
    let mut count = 0;
    let mut write = |source: &Node| {
        count += 1;
        assert_eq!(source.conn().ok("INCR b").int(), count);
    };
    for canceller in [0, 1] {
        let [source, target] = &cluster.nodes[..] else { unreachable!() };
        write(source);
        begin_and_hold(source, target);
        assert_eq!((stored_keys(target), cluster_info(source, "cluster_slot_migration_active_tasks")), (1, "1".into()));
        assert_eq!(cluster.nodes[canceller].conn().ok("CLUSTER MIGRATION CANCEL ALL").int(), 1);
        if target.kind == Kind::Redis8 {
            target.conn().ok("CLUSTER MIGRATION CANCEL ALL");
        }
        cluster.nodes.iter().for_each(|node| await_task(node, &["canceled", "failed"]));
        await_empty(target);
        wait_until("the import has ended", || cluster_info(target, "cluster_slot_migration_active_tasks") == "0");
    }

    begin_and_hold(&cluster.nodes[0], &cluster.nodes[1]);
    cluster.nodes[1].kill();
    await_task(&cluster.nodes[0], &["failed"]);
    write(&cluster.nodes[0]);
    restart(&mut cluster.nodes[1]);
    await_empty(&cluster.nodes[1]);
    if kinds.iter().all(|kind| matches!(kind, Basalt(_))) {
        assume_secret(&cluster.nodes[1]);
    } else {
        // A restarted node has to learn the secrets again.
        wait_until("the target serves", || cluster_info(&cluster.nodes[1], "cluster_state") == "ok");
    }

    begin_and_hold(&cluster.nodes[0], &cluster.nodes[1]);
    cluster.nodes[0].kill();
    await_task(&cluster.nodes[1], &["failed"]);
    await_empty(&cluster.nodes[1]);
    assert!(!line_of(&cluster.nodes[1], &cluster.ids[1]).contains("2000"));
}

/// The target receives the source's last message, but does not act on it.
fn a_late_target_does_not_take_the_slots(kinds: [Kind; 2]) {
    let cluster =
        start(kinds, &[], &[("cluster-slot-migration-write-pause-timeout", "2000"), ("cluster-node-timeout", "1000")]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok("SET b 1");
    hold_target(target);
    begin(source, target);
    await_task(source, &["stream-eof"]);
    // The source has fixed the length of its pause. From now on the node timeout is how long it defends the slots.
    cluster.nodes.iter().for_each(|node| node.set("cluster-node-timeout", "600000"));
    assert_eq!(source.conn().ok("INCR b").int(), 2);
    await_task(source, &["failed"]);
    target.conn().ok("CLUSTER MIGRATION CANCEL ALL");
    await_empty(target);
    if source.kind != Kind::Redis8 {
        // Claim as a Redis target does that reads STREAM-EOF after a stall.
        let epoch = |node: &Node, which| cluster_info(node, which).parse::<u64>().unwrap();
        let reclaimed = epoch(source, "cluster_my_epoch");
        wait_until("the target knows the source's epoch", || epoch(target, "cluster_current_epoch") == reclaimed);
        target.conn().ok("CLUSTER BUMPEPOCH");
        target.conn().ok(&format!("CLUSTER SETSLOT {} NODE {}", slot_of(b"b"), cluster.ids[1]));
        wait_until("the target gives the slot back", || target.conn().cmd("GET b").text_or_nil().starts_with("MOVED"));
        assert!(epoch(source, "cluster_my_epoch") > reclaimed + 1);
    }
    assert_eq!(source.conn().ok("INCR b").int(), 3);
}

fn a_stalled_target_fails_the_export(kinds: [Kind; 2]) {
    let cluster = start(kinds, &[], &[PATIENT]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok("SET b 1");
    begin_and_hold(source, target);
    target.pause();
    source.set("client-output-buffer-limit", "replica 1mb 0 0");
    let (mut conn, value) = (source.conn(), "x".repeat(200_000));
    wait_until("the export fails", || {
        conn.argv(&["SET", "{b}large", &value]);
        task(source, "state") == "failed"
    });
    target.resume();
    target.conn().ok("CLUSTER MIGRATION CANCEL ALL");
    await_empty(target);
    assert_eq!(conn.ok("INCR b").int(), 2);
}

/// The source (`side` 0) fails over by hand in the middle of a migration, or the target dies and is replaced.
fn failover_in_the_middle(primaries: [Kind; 2], replicas: [Kind; 2], side: usize) {
    let mut cluster = start(primaries, &replicas, &[PATIENT]);
    cluster.nodes[0].conn().ok("SET b 1");
    begin_and_hold(&cluster.nodes[0], &cluster.nodes[1]);
    wait_until("both replicas have the key", || cluster.nodes[2..].iter().all(|node| stored_keys(node) == 1));
    if side == 0 {
        cluster.nodes[2].conn().ok("CLUSTER FAILOVER");
        wait_for_promotion(&cluster.nodes[2], &key_in(0..=1999));
        cluster.nodes[1].conn().ok("CLUSTER MIGRATION CANCEL ALL");
        // A Redis target may have retried with the new primary, and succeeded.
        assert_eq!(Router::new(cluster.nodes[2].port).run(&["INCR", "b"]).unwrap(), Reply::Int(2));
        wait_until("one shard has the key", || {
            let keys = [2, 1, 3].map(|n| stored_keys(&cluster.nodes[n]));
            keys == [1, 0, 0] || keys == [0, 1, 1]
        });
    } else {
        cluster.nodes[1].kill();
        cluster.nodes[3].conn().ok("CLUSTER FAILOVER TAKEOVER");
        await_empty(&cluster.nodes[3]);
        await_task(&cluster.nodes[0], &["failed"]);
        assert_eq!(cluster.nodes[0].conn().ok("INCR b").int(), 2);
        hold_source(&cluster.nodes[0], false);
        cluster.nodes[3].conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}"));
        await_task(&cluster.nodes[3], &["completed"]);
        assert_eq!(cluster.nodes[3].conn().ok("INCR b").int(), 3);
    }
}

fn data_that_redis_lacks_stays(target: Kind) {
    let nodes = [(Basalt(1), &[("cluster-databases", "2")][..]), (target, &[])];
    let cluster =
        Cluster::of(nodes.map(|(kind, directives)| crate::cluster::support::start_node(kind, directives)).into(), 2);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    if matches!(target.kind, Basalt(_)) {
        cluster.nodes.iter().for_each(assume_secret);
    }
    let mut conn = source.conn();
    for (db, write, message, is_late) in [
        (1, "SET b 1", "outside database 0", false),
        (1, "SET b 1", "outside database 0", true),
        (0, "SEXPIRE {b}set 1000 MEMBERS 1 a", "expiring members", false),
        (0, "SEXPIRE {b}set 1000 MEMBERS 1 a", "expiring members", true),
    ] {
        conn.ok(&format!("SELECT {db}"));
        source.conn().ok("SADD {b}set a");
        if is_late {
            begin_and_hold(source, target);
            conn.ok(write);
        } else {
            conn.ok(write);
            begin(source, target);
        }
        await_error(source, message);
        target.conn().ok("CLUSTER MIGRATION CANCEL ALL");
        await_task(target, &["canceled", "failed"]);
        await_empty(target);
        conn.ok("FLUSHALL");
    }
}

#[test]
fn slots_move_there_and_back_under_writers() {
    there_and_back_under_writers([Basalt(3), Basalt(1)], &[Basalt(1), Basalt(2)]);
}

/// The newer `redis-cli --cluster reshard` sends the same commands, and waits for the same ID on both nodes.
#[test]
fn an_import_between_basalt_nodes_shares_its_id_and_brings_the_functions() {
    let copier = ("user", "copier on >two +psync +replconf +ping +cluster|syncslots ~*");
    let directives = [("appendonly", "yes"), copier, ("masteruser", "copier"), ("masterauth", "two")];
    move_there_and_back(Cluster::start(&[Basalt(3), Basalt(1)], &[Basalt(1), Basalt(2)], &directives));
}

#[test]
fn a_cancel_or_a_crash_leaves_the_slots_with_the_source() {
    cancels_and_crashes([Basalt(1), Basalt(3)]);
}

#[test]
fn a_source_resumes_its_writes_if_the_target_does_not_claim() {
    a_late_target_does_not_take_the_slots([Basalt(1); 2]);
}

#[test]
fn a_slow_target_fails_at_the_output_limit() {
    a_stalled_target_fails_the_export([Basalt(1); 2]);
}

#[test]
fn an_export_fails_if_the_target_does_not_catch_up() {
    let cluster = start([Basalt(1); 2], &[], &[("cluster-slot-migration-sync-buffer-drain-timeout", "1")]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok("SET b 1");
    // Keep the initial rewrite of the target's append-only file from finishing.
    target.conn().ok(&format!("SET {} 1", cluster.key_of(1)));
    target.conn().ok("CONFIG SET rdb-key-save-delay 600000000 cluster-slot-migration-sync-buffer-drain-timeout 600000");
    target.set("appendonly", "yes");
    begin(source, target);
    await_error(source, "Sync buffer drain timeout");
    await_task(target, &["failed"]);
    assert_eq!(source.conn().ok("INCR b").int(), 2);
}

#[test]
fn a_promoted_replica_of_the_target_drops_the_import() {
    failover_in_the_middle([Basalt(1); 2], [Basalt(1); 2], 1);
}

#[test]
fn keys_that_redis_cannot_store_fail_the_export() {
    data_that_redis_lacks_stays(Basalt(1));
}

fn texts(reply: &Reply) -> String {
    if matches!(reply, Reply::Array(_)) { reply.items().iter().map(texts).collect() } else { reply.text_or_nil() }
}

#[test]
fn the_internal_login_gives_no_rights_of_a_client() {
    let cluster = Cluster::start(&[Basalt(1); 2], &[], &[("requirepass", "word"), ("slowlog-log-slower-than", "0")]);
    let node = &cluster.nodes[0];
    let mut monitor = node.conn();
    monitor.ok("MONITOR");
    let log_in = |secret: &str| {
        let mut conn = Conn::open(node.port);
        let reply = conn.argv(&["AUTH", "internal connection", secret]).text();
        (conn, reply)
    };
    // Without a Redis node there is no secret.
    for secret in [SECRET, ""] {
        assert_eq!(log_in(secret).1, "WRONGPASS invalid internal password");
    }
    assume_secret(node);
    node.set("cluster-allow-internal-login", "yes");
    assert!(log_in(&SECRET[1..]).0.cmd("GET b").text().starts_with("NOAUTH"));
    let sync = |slots: &str| format!("CLUSTER SYNCSLOTS SYNC {} {slots}", cluster.ids[1]);
    assert!(node.conn().cmd(&sync("0 0")).text().contains("only allowed for internal clients"));
    for (command, error) in [
        ("GET b".to_owned(), "ERR An internal connection can only migrate slots"),
        ("CONFIG SET requirepass x maxmemory 1".to_owned(), "ERR An internal connection can only migrate slots"),
        (format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {}", cluster.ids[1]), "ERR syntax error"),
        (sync("9000 9000"), "ERR This node is not the owner of the slots"),
        (sync("0 1 2"), "ERR wrong number of arguments for 'cluster|syncslots' command"),
        ("CLUSTER SYNCSLOTS SYNC x 0 0".to_owned(), "ERR Invalid task id"),
        ("CLUSTER SYNCSLOTS RDBCHANNEL x".to_owned(), "ERR No slot migration task in progress: x"),
    ] {
        let (mut conn, reply) = log_in(SECRET);
        assert_eq!(reply, "OK");
        conn.ok(&format!("CLUSTER SYNCSLOTS CONF NODE-ID {}", cluster.ids[1]));
        assert_eq!(conn.cmd(&command).text(), error);
        assert!(conn.read().is_err(), "{command}");
    }
    node.conn().ok("CLUSTER DELSLOTS 1");
    wait_until("the cluster is down", || node.conn().cmd("GET b").text_or_nil().starts_with("CLUSTERDOWN"));
    let (mut conn, _) = log_in(SECRET);
    conn.ok(&format!("CLUSTER SYNCSLOTS CONF NODE-ID {}", cluster.ids[1]));
    assert_eq!(conn.cmd(&sync("0 0")).text(), "CLUSTERDOWN The cluster is down");
    let (mut oldest, _) = log_in(SECRET);
    let _others: Vec<_> = (0..64).map(|_| log_in(SECRET)).collect();
    assert!(oldest.read().is_err());

    node.conn().ok("ECHO end");
    let mut shown = node.log();
    while !shown.ends_with("\"end\"") {
        shown += &monitor.read().unwrap().text();
    }
    for command in ["SLOWLOG GET -1", "ACL LOG", "CLUSTER NODES", "CLIENT LIST"] {
        shown += &texts(&node.conn().ok(command));
    }
    assert!(shown.contains("(redacted)") && !shown.contains(&SECRET[1..]), "{shown}");
}

#[test]
fn a_node_that_restricts_access_accepts_the_internal_login_only_by_directive() {
    let cluster = start([Basalt(1); 2], &[], &[]);
    let node = &cluster.nodes[0];
    let mut admin = node.conn();
    let log_in = || Conn::open(node.port).argv(&["AUTH", "internal connection", SECRET]).text();
    assert_eq!(log_in(), "OK");
    for rules in [">word", "nopass resetkeys ~public:*", "allkeys off"] {
        admin.ok(&format!("ACL SETUSER default {rules}"));
        assert!(log_in().contains("'cluster-allow-internal-login yes'"), "{rules}");
    }
    admin.ok("CONFIG SET cluster-allow-internal-login yes");
    assert_eq!(log_in(), "OK");
}

#[test]
fn a_migration_keeps_the_active_times_of_consumers() {
    let cluster = start([Basalt(1); 2], &[], &[]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok("XGROUP CREATE b g $ MKSTREAM");
    source.conn().ok("XGROUP CREATECONSUMER b g never");
    migrate(source, target);
    assert_eq!(target.conn().ok("XINFO CONSUMERS b g").items()[0].get("inactive"), Some(Reply::Int(-1)));
}

#[test]
fn a_migration_keeps_the_sign_of_a_zero_score() {
    let cluster = start([Basalt(1); 2], &[], &[]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok(&(1..3000).fold("ZADD b -0 zero".to_owned(), |line, n| format!("{line} {n} {n}")));
    migrate(source, target);
    assert_eq!((target.conn().ok("ZSCORE b zero").text(), target.conn().ok("ZCARD b").int()), ("-0".into(), 3000));
}

#[test]
fn an_import_asks_again_while_the_source_refuses() {
    let cluster = Cluster::start(&[Basalt(1); 2], &[], &[]);
    let [source, target] = &cluster.nodes[..] else { unreachable!() };
    source.conn().ok("MSET b 1 {b}2 2");
    assume_secret(target);
    target.conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}"));
    await_error(target, "Error reply to AUTH from the source: -WRONGPASS");
    assume_secret(source);
    await_task(target, &["completed"]);
    assert!(task(target, "retries") != "0" && task(target, "last_error").is_empty());
    assert_eq!(tagged_keys(target), 2);
    let trim = |field: &str| cluster_info(source, &format!("cluster_slot_migration_{field}"));
    wait_until("the source has removed the keys", || trim("stats_active_trim_completed") == "1");
    let fields = ["running", "current_job_keys", "current_job_trimmed"];
    assert_eq!(fields.map(|field| trim(&format!("active_trim_{field}"))), ["0", "2", "2"]);

    source.set("repl-timeout", "1");
    target.conn().argv(&["DEBUG", "ASSUME-INTERNAL-SECRET", ""]);
    source.conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}"));
    await_task(source, &["failed"]);
}

mod peers {
    use super::*;
    use crate::common::Kind::Redis8;

    const BOTH_WAYS: [[Kind; 2]; 2] = [[Basalt(3), Redis8], [Redis8, Basalt(3)]];

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn redis_imports_from_a_node_with_a_password_only_by_directive() {
        let cluster = start([Basalt(1), Redis8], &[], &[("requirepass", "word")]);
        let [source, target] = &cluster.nodes[..] else { unreachable!() };
        target.conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}"));
        await_error(target, "cluster-allow-internal-login");
        source.set("cluster-allow-internal-login", "yes");
        await_task(target, &["completed"]);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn an_import_from_valkey_uses_its_command() {
        let cluster = start([Kind::Valkey, Basalt(2)], &[], &[]);
        cluster.nodes[0].conn().ok("SET {b} v");
        cluster.nodes[1].conn().ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}"));
        await_task(&cluster.nodes[1], &["completed"]);
        assert_eq!(cluster.nodes[1].conn().ok("GET {b}").text(), "v");
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn slots_move_between_basalt_and_redis_under_writers() {
        let replicas = [Basalt(2), Basalt(1), Redis8, Redis8];
        there_and_back_under_writers([Basalt(3), Redis8], &replicas);
        there_and_back_under_writers([Redis8, Basalt(1)], &replicas);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_cancel_or_a_crash_leaves_the_slots_with_the_source() {
        BOTH_WAYS.into_iter().for_each(cancels_and_crashes);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_source_resumes_its_writes_if_the_target_does_not_claim() {
        BOTH_WAYS.into_iter().for_each(a_late_target_does_not_take_the_slots);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_slow_target_fails_at_the_output_limit() {
        BOTH_WAYS.into_iter().for_each(a_stalled_target_fails_the_export);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_failover_of_either_side_loses_nothing_and_leaves_nothing() {
        for [source, target] in BOTH_WAYS {
            (0..2).for_each(|side| failover_in_the_middle([source, target], [target, source], side));
        }
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn keys_that_redis_cannot_store_fail_the_export() {
        data_that_redis_lacks_stays(Redis8);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_key_that_basalt_cannot_store_fails_the_import() {
        let cluster = start([Redis8, Basalt(1)], &[], &[]);
        let [source, target] = &cluster.nodes[..] else { unreachable!() };
        source.conn().ok("SET b 1");
        source.conn().ok("ARSET {b}array 0 x");
        begin(source, target);
        await_task(target, &["failed"]);
        await_empty(target);
        assert_eq!(tagged_keys(source), 2);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn writes_during_a_slow_snapshot_wait_for_its_end() {
        let mut cluster = start([Redis8, Basalt(3)], &[], &[]);
        let mut conn = cluster.nodes[0].conn();
        pipeline(&mut conn, (0..40).map(|n| format!("SET {{b}}{n} first")));
        cluster.nodes[0].set("rdb-key-save-delay", "50000");
        cluster.nodes[1].set("client-output-buffer-limit", "replica 100kb 0 0");
        begin(&cluster.nodes[0], &cluster.nodes[1]);
        await_task(&cluster.nodes[1], &["accumulate-buffer"]);
        let mut router = Router::new(cluster.nodes[0].port);
        let (keys, tail) = ((0..40).map(|n| format!("{{b}}{n}")).collect::<Vec<_>>(), "x".repeat(200_000));
        keys.iter().for_each(|key| assert_eq!(router.run(&["APPEND", key, &tail]).unwrap().int(), 200_005));
        await_task(&cluster.nodes[1], &["completed"]);
        keys.iter().for_each(|key| assert!(router.run(&["GET", key]).unwrap().text() == format!("first{tail}")));

        migrate(&cluster.nodes[1], &cluster.nodes[0]);
        await_empty(&cluster.nodes[1]);
        cluster.nodes[0].set("rdb-key-save-delay", "200000");
        begin(&cluster.nodes[0], &cluster.nodes[1]);
        wait_until("a key has arrived", || stored_keys(&cluster.nodes[1]) > 0);
        cluster.nodes[0].kill();
        await_task(&cluster.nodes[1], &["failed"]);
        await_empty(&cluster.nodes[1]);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_replica_that_joins_during_an_import_drops_its_keys_when_promoted() {
        for [source, target] in BOTH_WAYS {
            let mut cluster = start([source, target], &[source], &[PATIENT]);
            cluster.nodes[0].conn().ok("MSET b 1 {b}2 2");
            cluster.nodes[0].conn().ok(&format!("SET {} 1", key_in(0..=1999)));
            begin_and_hold(&cluster.nodes[0], &cluster.nodes[1]);
            let replica = &cluster.nodes[2];
            replica.conn().ok(&format!("CLUSTER REPLICATE {}", cluster.ids[1]));
            wait_until("it has the imported keys", || replica.info().link_up() && stored_keys(replica) == 2);
            if target != Redis8 {
                wait_until("it has the record", || replica.conn().ok("INFO commandstats").text().contains("syncslots"));
            }
            cluster.nodes[1].kill();
            cluster.nodes[2].conn().ok("CLUSTER FAILOVER TAKEOVER");
            await_empty(&cluster.nodes[2]);
        }
    }
}
