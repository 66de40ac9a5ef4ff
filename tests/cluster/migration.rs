//! Tests of atomic slot migration.
//!
//! `BASALT_MIGRATION_KEYS` and `BASALT_MIGRATION_ROUNDS` scale up the test with concurrent writers.

use crate::cluster::support::{Cluster, Router, cluster_info, key_in, line_of, repeating};
use crate::common::conn::encode_into;
use crate::common::{Conn, Kind, Node, Reply, Rng, info_field, info_number, seed, slot_of, wait_until};

/// Slots of the first of two primaries, spanning two of its shards. They include the hash tag `{b}`.
const SLOTS: &str = "2000 5999";
const BASALT: Kind = Kind::Basalt(3);

pub(crate) fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

pub(crate) fn pipeline(conn: &mut Conn, lines: impl Iterator<Item = String>) {
    for lines in lines.collect::<Vec<_>>().chunks(1000) {
        let mut bytes = Vec::new();
        lines.iter().for_each(|line| encode_into(&mut bytes, &line.split(' ').collect::<Vec<_>>()));
        conn.send_raw(&bytes).unwrap();
        lines.iter().for_each(|line| assert!(!conn.read().unwrap().is_error(), "{line}"));
    }
}

/// Returns a field of the newest job.
pub(crate) fn job(node: &Node, field: &str) -> String {
    node.conn()
        .ok("CLUSTER GETSLOTMIGRATIONS")
        .items()
        .first()
        .and_then(|job| job.get(field))
        .map_or_else(String::new, |value| value.text())
}

#[track_caller]
pub(crate) fn await_state(node: &Node, state: &str) {
    wait_until(&format!("a migration is in the state {state}"), || {
        let now = job(node, "state");
        assert!(now != "failed" || state == "failed", "{}", job(node, "message"));
        now == state
    });
}

#[track_caller]
pub(crate) fn await_failure(node: &Node, message: &str) {
    await_state(node, "failed");
    assert!(job(node, "message").contains(message), "{}", job(node, "message"));
}

pub(crate) fn begin(cluster: &Cluster, from: usize) {
    cluster.nodes[from].conn().ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOTS} NODE {}", cluster.ids[1 - from]));
}

/// Runs a migration from the first node to the second, and holds it just before its pause.
#[track_caller]
pub(crate) fn begin_and_hold(cluster: &Cluster) {
    cluster.nodes[0].conn().ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin(cluster, 0);
    await_state(&cluster.nodes[0], "waiting-to-pause");
}

/// Counts the keys in the slot of `{b}`, including hidden ones. A lost slot reports none, so all hidden keys count then.
pub(crate) fn tagged_keys(node: &Node) -> i64 {
    let (mut conn, count) = (node.conn(), format!("CLUSTER COUNTKEYSINSLOT {}", slot_of(b"b")));
    let [.., replies] = ["MULTI", &count, "INFO keyspace", "DBSIZE", "EXEC"].map(|line| conn.ok(line));
    let replies = replies.items();
    match replies[0].int() {
        0 => stored_keys(&replies[1]) - replies[2].int(),
        count => count,
    }
}

/// Returns the number of keys in database 0, including hidden ones, from the reply to INFO keyspace.
pub(crate) fn stored_keys(info: &Reply) -> i64 {
    info.text().split_once("db0:keys=").map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
}

pub(crate) fn restart(node: &mut Node) {
    node.restart();
    wait_until("a node has loaded its files", || info_number(&mut node.conn(), "loading") == 0);
}

pub(crate) fn digest(node: &Node) -> String {
    node.conn().ok("DEBUG DIGEST").text()
}

#[test]
fn slots_move_back_and_forth_under_writers_that_check_every_value() {
    let mut cluster = Cluster::start(&[BASALT, Kind::Basalt(2)], &[BASALT, Kind::Redis], &[("appendonly", "yes")]);
    let names = (0..).map(|n| format!("key{n}")).filter(|key| (2000..6000).contains(&slot_of(key.as_bytes())));
    let keys: Vec<String> = names.take(size("BASALT_MIGRATION_KEYS", 1000)).collect();
    let mut conn = cluster.nodes[0].conn();
    pipeline(&mut conn, keys.iter().map(|key| format!("SET {key} 0 EX 100000")));
    // Make the slot span several parts, so that commands touch keys on both sides of the cursor.
    pipeline(&mut conn, (0..200).map(|n| format!("SETRANGE {{b}}filler{n} 10000 x")));
    pipeline(&mut conn, (0..32).map(|n| format!("RPUSH {{b}}ring{n} {n}")));

    let (mut router, mut rng, mut counts) = (Router::new(cluster.nodes[0].port), Rng::new(seed()), vec![0; keys.len()]);
    let count = || {
        let n = rng.below(keys.len());
        counts[n] += 1;
        assert_eq!(router.run(&["INCR", &keys[n]]).unwrap(), Reply::Int(counts[n]));
    };
    let (mut conns, mut owner, mut rng) = ([cluster.nodes[0].conn(), cluster.nodes[1].conn()], 0, Rng::new(seed()));
    let (mut ring, mut swaps): (Vec<usize>, i64) = ((0..32).collect(), 0);
    let swap = || {
        let (a, b) = (rng.below(32), rng.below(32));
        let (from, to, conn) = (format!("{{b}}ring{a}"), format!("{{b}}ring{b}"), &mut conns[owner]);
        let replies = if rng.chance(2) {
            let script = "return {redis.call('RPOPLPUSH', KEYS[1], KEYS[2]), redis.call('RPOPLPUSH', KEYS[2], KEYS[1]), redis.call('INCR', KEYS[3])}";
            vec![conn.argv(&["EVAL", script, "3", &from, &to, "{b}swaps"])]
        } else {
            conn.send_raw(
                format!("MULTI\r\nRPOPLPUSH {from} {to}\r\nRPOPLPUSH {to} {from}\r\nINCR {{b}}swaps\r\nEXEC\r\n")
                    .as_bytes(),
            )
            .unwrap();
            (0..5).map(|_| conn.read().unwrap()).collect()
        };
        if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
            assert!(error.text().starts_with("MOVED"), "{error:?}");
            owner = 1 - owner;
            return;
        }
        swaps += 1;
        let bulk = |n: usize| Reply::Bulk(n.to_string().into_bytes());
        assert_eq!(replies.last().unwrap().items(), [bulk(ring[a]), bulk(ring[b]), Reply::Int(swaps)]);
        ring.swap(a, b);
    };
    let there_and_back = || {
        for from in (0..=2 * size("BASALT_MIGRATION_ROUNDS", 1)).map(|turn| turn % 2) {
            begin(&cluster, from);
            await_state(&cluster.nodes[from], "success");
        }
    };
    repeating(count, || repeating(swap, there_and_back));

    let mut conn = cluster.nodes[1].conn();
    for (key, count) in keys.iter().zip(counts) {
        assert_eq!(conn.ok(&format!("GET {key}")).text(), count.to_string());
    }
    for (n, element) in ring.iter().enumerate() {
        assert_eq!(
            conn.ok(&format!("LRANGE {{b}}ring{n} 0 -1")).items(),
            [Reply::Bulk(element.to_string().into_bytes())]
        );
    }
    let moved = digest(&cluster.nodes[1]);
    wait_until("the target's replica has the keys", || digest(&cluster.nodes[3]) == moved);
    assert_eq!(info_number(&mut cluster.nodes[3].conn(), "unexpected_error_replies"), 0);
    wait_until("the source's replica has dropped them", || digest(&cluster.nodes[2]) == "0".repeat(40));
    conn.ok("CONFIG SET appendfsync always");
    conn.ok("INCRBY {b}swaps 0");
    cluster.nodes[1].kill();
    restart(&mut cluster.nodes[1]);
    assert_eq!(digest(&cluster.nodes[1]), moved);
}

#[test]
fn every_type_and_database_arrives_and_is_hidden_until_the_hand_over() {
    let cluster = Cluster::start(&[BASALT, BASALT], &[], &[("cluster-databases", "4")]);
    let (mut source, mut target) = (cluster.nodes[0].conn(), cluster.nodes[1].conn());
    for (db, elements) in [(3, 2100), (0, 3)] {
        let pairs = (0..elements).map(|n| format!("{n}.5 e{n}")).collect::<Vec<_>>().join(" ");
        source.ok(&format!("SELECT {db}"));
        for command in ["RPUSH {b}list", "SADD {b}set", "HSET {b}hash", "ZADD {b}zset", "XADD {b}stream 1-1"] {
            source.ok(&format!("{command} {pairs}"));
        }
        source.ok("HPEXPIREAT {b}hash 9000000000000 FIELDS 1 1.5");
        source.ok("PEXPIREAT {b}list 9000000000001");
    }
    source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    source.ok("DEBUG SET-ACTIVE-EXPIRE 0");
    source.ok("SET {b}due 1 PX 1");
    let id = target.ok(&format!("CLUSTER MIGRATION IMPORT {SLOTS}")).text();
    await_state(&cluster.nodes[0], "waiting-to-pause");

    let own = cluster.key_of(1);
    target.ok(&format!("SET {own} 1"));
    let only_own = [Reply::Bulk(own.clone().into_bytes())];
    assert_eq!(target.ok("DBSIZE").int(), 1);
    assert_eq!(target.ok("KEYS *").items(), only_own);
    assert_eq!(target.ok("SCAN 0 COUNT 1000").items()[1].items(), only_own);
    assert_eq!(target.ok("RANDOMKEY").text(), own);
    assert!(target.cmd("GET {b}due").text().starts_with("MOVED"));
    target.ok(&format!("PEXPIRE {own} 1"));
    wait_until("the target's own key expires", || target.ok("DBSIZE").int() == 0);
    target.ok(&format!("SET {own} 1"));
    target.ok("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    wait_until("it is evicted", || target.ok("DBSIZE").int() == 0);
    target.ok("CONFIG SET maxmemory 0");
    assert_eq!(tagged_keys(&cluster.nodes[1]), 6);

    source.ok("APPEND {b}due anew");
    source.ok("MOVE {b}set 2");
    let before = digest(&cluster.nodes[0]);
    source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    await_state(&cluster.nodes[1], "success");
    assert_eq!(
        target.ok(&format!("CLUSTER MIGRATION STATUS ID {id}")).items()[0].get("state").unwrap().text(),
        "completed"
    );
    assert_eq!(digest(&cluster.nodes[1]), before);
    for db in [0, 3] {
        target.ok(&format!("SELECT {db}"));
        assert_eq!(target.ok("HPEXPIRETIME {b}hash FIELDS 1 1.5").items(), [Reply::Int(9000000000000)]);
        assert_eq!(target.ok("PEXPIRETIME {b}list").int(), 9000000000001);
    }
}

#[test]
fn an_interrupted_migration_is_rolled_back() {
    let mut cluster =
        Cluster::start(&[BASALT, BASALT], &[BASALT, BASALT], &[("appendonly", "yes"), ("appendfsync", "always")]);
    let mut source = cluster.nodes[0].conn();
    for (node, command, state, message) in [
        (0, "CLUSTER CANCELSLOTMIGRATIONS", "cancelled", ""),
        (1, "CLUSTER MIGRATION CANCEL ALL", "cancelled", ""),
        (0, "FLUSHALL", "failed", "Data was flushed"),
        (1, "FLUSHDB", "failed", "Data was flushed"),
        (
            1,
            "CONFIG SET maxmemory 1 maxmemory-policy noeviction",
            "failed",
            "Ran out of memory (OOM) during slot import",
        ),
    ] {
        source.ok("SET {b} 1");
        begin_and_hold(&cluster);
        assert_eq!(tagged_keys(&cluster.nodes[1]), 1);
        cluster.nodes[node].conn().ok(command);
        source.ok("SET {b} 2");
        await_state(&cluster.nodes[node], state);
        assert_eq!(job(&cluster.nodes[node], "message"), message);
        await_failure(&cluster.nodes[1 - node], "Connection lost");
        assert_eq!(tagged_keys(&cluster.nodes[1]), 0, "{command}");
    }
    cluster.nodes[1].set("maxmemory", "0");

    begin_and_hold(&cluster);
    wait_until("the target's replica hides the key", || {
        tagged_keys(&cluster.nodes[3]) == 1 && cluster.nodes[3].conn().ok("DBSIZE").int() == 0
    });
    cluster.nodes[1].kill();
    await_failure(&cluster.nodes[0], "Connection lost");
    assert_eq!(source.ok("INCR {b}").int(), 3);
    cluster.nodes[3].conn().ok("CLUSTER FAILOVER TAKEOVER");
    wait_until("the promoted replica drops the key", || tagged_keys(&cluster.nodes[3]) == 0);

    source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOTS} NODE {}", cluster.ids[3]));
    await_state(&cluster.nodes[0], "waiting-to-pause");
    cluster.nodes[0].kill();
    await_failure(&cluster.nodes[3], "Connection lost");
    assert_eq!(tagged_keys(&cluster.nodes[3]), 0);

    // Keep the old target from learning that it was replaced.
    cluster.nodes[2..].iter_mut().for_each(Node::kill);
    restart(&mut cluster.nodes[1]);
    wait_until("it drops the key of its file", || tagged_keys(&cluster.nodes[1]) == 0);
    assert!(cluster.nodes[1].log().contains("import of 4000 slots was interrupted"));
    assert!(!line_of(&cluster.nodes[1], &cluster.ids[1]).contains("-<-"));
}

#[test]
fn a_replica_that_missed_the_end_of_an_import_keeps_keys_that_were_moved_by_hand() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &[]);
    let ([source, target, replica], slot) = ([0, 1, 2].map(|n| &cluster.nodes[n]), slot_of(b"b"));
    let follow = |primary: usize, visible_keys| {
        replica.conn().ok(&format!("CLUSTER REPLICATE {}", cluster.ids[primary]));
        wait_until("the replica has its primary's keys", || {
            replica.info().link_up() && replica.conn().cmd("DBSIZE") == Reply::Int(visible_keys)
        });
    };
    source.conn().ok("MSET b 1 {b}2 2");
    target.conn().ok(&format!("SET {} 1", cluster.key_of(1)));
    follow(1, 1);
    begin_and_hold(&cluster);
    wait_until("it hides the imported keys", || tagged_keys(replica) == 2 && replica.conn().ok("DBSIZE").int() == 1);
    source.conn().ok(&format!("SET {} 1", key_in(0..=1999)));
    follow(0, 3);
    source.conn().ok("CLUSTER CANCELSLOTMIGRATIONS");
    await_state(target, "failed");
    follow(1, 1);

    target.conn().ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.ids[0]));
    source.conn().ok(&format!("MIGRATE 127.0.0.1 {} b 0 60000", target.port));
    wait_until("it has the key and the open slot", || {
        tagged_keys(replica) == 1 && line_of(replica, &cluster.ids[2]).contains("-<-")
    });
    replica.conn().ok("CLUSTER FAILOVER TAKEOVER");
    wait_until("it shows the key", || replica.conn().ok("DBSIZE").int() == 2);
}

#[test]
fn migration_records_of_redis_and_valkey_are_understood() {
    let mut node = crate::cluster::support::start_node(BASALT, &[("appendonly", "yes")]);
    let dir = node.server().dir().to_owned();
    node.stop();
    let mut log = Vec::new();
    for line in [
        "CLUSTER SYNCSLOTS ESTABLISH SOURCE s NAME interrupted SLOTSRANGE 7000 8000",
        "CLUSTER SYNCSLOTS ESTABLISH SOURCE s NAME finished SLOTSRANGE 3000 4000",
        "CLUSTER SYNCSLOTS ACK",
        "SET a trimmed",
        "SET c interrupted",
        // The string "x", in version 9 and without a checksum.
        "RESTORE b 0 \x00\x01x\x09\0\0\0\0\0\0\0\0\0",
        "MULTI",
        "TRIMSLOTS RANGES 1 15490 15499",
        "CLUSTER SYNCSLOTS FINISH STATE success NAME finished",
        "EXEC",
        "CLUSTER SYNCSLOTS CONF ASM-TASK id:s:t:import:completed:3000-4000",
    ] {
        encode_into(&mut log, &line.split(' ').collect::<Vec<_>>());
    }
    std::fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    std::fs::write(dir.join("appendonly.aof"), log).unwrap();
    restart(&mut node);
    wait_until("only the finished import is left", || {
        info_field(&mut node.conn(), "db0").is_some_and(|line| line.starts_with("keys=1,"))
    });
    assert_eq!(tagged_keys(&node), 1);
}

#[test]
fn a_grant_without_an_answer_holds_writes_until_the_source_outranks_the_target() {
    let mut cluster = Cluster::start(&[BASALT, BASALT], &[], &[]);
    // The source alone is the majority, so the cluster stays up without the target.
    cluster.nodes[1].set("cluster-allow-replica-migration", "no");
    cluster.nodes[1].conn().ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 8192 16383 NODE {}", cluster.ids[0]));
    await_state(&cluster.nodes[1], "success");
    let epoch: u64 = cluster_info(&cluster.nodes[0], "cluster_current_epoch").parse().unwrap();
    cluster.nodes[0].set("cluster-node-timeout", "200");
    cluster.nodes[1].conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin(&cluster, 0);
    wait_until("the grant is given", || {
        matches!(job(&cluster.nodes[0], "state").as_str(), "failover-granted" | "failed")
    });
    cluster.nodes[1].kill();
    assert_eq!(cluster.nodes[0].conn().ok("INCR {b}").int(), 1);
    assert!(job(&cluster.nodes[0], "message").contains("did not claim"));
    assert_eq!(cluster_info(&cluster.nodes[0], "cluster_my_epoch"), (epoch + 2).to_string());
}

#[test]
fn writes_after_the_snapshot_begin_in_database_0() {
    let cluster = Cluster::start(&[BASALT, BASALT], &[], &[("cluster-databases", "2")]);
    let (mut source, id) = (cluster.nodes[1].conn(), &cluster.ids[0]);
    source.ok(&format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {id} NAME {id} SLOTSRANGE {SLOTS}"));
    source.send_raw(b"CLUSTER SYNCSLOTS ACK\r\nSELECT 1\r\nCLUSTER SYNCSLOTS SNAPSHOT-EOF\r\nSET b 1\r\n").unwrap();
    wait_until("the key is in database 0", || tagged_keys(&cluster.nodes[1]) == 1);
}

#[test]
fn slots_move_in_frames_and_a_damaged_frame_fails_the_import() {
    let cluster = Cluster::start(&[BASALT, BASALT], &[], &[]);
    let number =
        |node: usize, field: &str| info_number(&mut cluster.nodes[node].conn(), &format!("repl_frames_{field}"));
    cluster.nodes[0].set("repl-compression", "yes");
    pipeline(&mut cluster.nodes[0].conn(), (0..3000).map(|n| format!("SET {{b}}{n} {}", "abc".repeat(300))));
    let before = digest(&cluster.nodes[0]);
    for (from, is_compressed) in [(0, true), (1, false)] {
        begin(&cluster, from);
        cluster.nodes.iter().cycle().skip(from).take(2).for_each(|node| await_state(node, "success"));
        wait_until("the source has removed its keys", || tagged_keys(&cluster.nodes[from]) == 0);
        assert_eq!(digest(&cluster.nodes[1 - from]), before);
        for (node, way) in [(from, "output"), (1 - from, "input")] {
            let [plain, wire] = ["plain", "wire"].map(|form| number(node, &format!("{way}_{form}_bytes")));
            assert!(plain > 100_000 && (wire < plain / 2) == is_compressed, "{way}: {wire} of {plain}");
        }
    }
    let (mut source, id) = (cluster.nodes[1].conn(), &cluster.ids[0]);
    source.send_raw(b"CLUSTER SYNCSLOTS CAPA basalt-stream-1\r\n").unwrap();
    assert_eq!(
        source.ok(&format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {id} NAME {id} SLOTSRANGE {SLOTS}")).text(),
        "FRAMES"
    );
    source.send_raw(&[3; 16]).unwrap();
    await_failure(&cluster.nodes[1], "damaged header");
    assert_eq!(number(1, "damaged"), 1);
}

#[test]
fn a_hostile_source_fails_its_import_and_nothing_else() {
    let cluster = Cluster::start(&[BASALT, BASALT], &[], &[]);
    let (target, own) = (&cluster.nodes[1], cluster.key_of(1));
    let establish = |ranges: &str| {
        format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {} NAME {} SLOTSRANGE {ranges}", cluster.ids[0], "a".repeat(40))
    };
    let mut conn = target.conn();
    conn.ok(&format!("SET {own} 1"));
    for (command, error) in [
        (establish("1"), "No end slot"),
        (establish("0 16384"), "out of range"),
        (establish("0 5 5 6"), "overlaps"),
        (establish("9000 9001"), "does not agree"),
        (establish("0 1 NAME"), "syntax error"),
        ("CLUSTER SYNCSLOTS FAILOVER-GRANTED".into(), "should only be used by slot migration clients"),
        ("TRIMSLOTS RANGES 1 0 16383".into(), "served by this node"),
    ] {
        assert!(conn.cmd(&command).text().contains(error), "{command}");
    }
    for (input, message) in [
        (format!("DEL {own}").as_str(), "not in one of the imported slots"),
        ("FLUSHALL", "no place"),
        ("BLPOP {b}list 0", "no place"),
        ("SET {b}", "not known"),
        ("LPUSH {b} 1", "WRONGTYPE"),
        ("SELECT 99", "database"),
        ("*1\r\n$-5", "no command"),
        ("CLUSTER SYNCSLOTS", "Unknown SYNCSLOTS"),
        ("CLUSTER SYNCSLOTS FAILOVER-GRANTED", "Unexpected state"),
    ] {
        let mut source = target.conn();
        source.ok(&establish(SLOTS));
        source.send_raw(format!("CLUSTER SYNCSLOTS ACK\r\nSET {{b}} 1\r\n{input}\r\n").as_bytes()).unwrap();
        await_failure(target, message);
        assert_eq!((tagged_keys(target), conn.ok("DBSIZE").int()), (0, 1), "{input}");
    }
}

#[test]
fn two_nodes_hand_slots_to_each_other_at_once() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[], &[]);
    let mut conns = [0, 1].map(|n| cluster.nodes[n].conn());
    for (n, conn) in conns.iter_mut().enumerate() {
        let slot = slot_of(cluster.key_of(n).as_bytes());
        conn.ok(&format!("SET {} {n}", cluster.key_of(n)));
        conn.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        conn.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", cluster.ids[1 - n]));
        await_state(&cluster.nodes[n], "waiting-to-pause");
    }
    // Both nodes claim before either learns of the other's claim.
    for command in ["DEBUG DROP-CLUSTER-PACKET-FILTER -2", "DEBUG SLOTMIGRATION PREVENT-PAUSE 0"] {
        conns.iter_mut().for_each(|conn| drop(conn.ok(command)));
    }
    let get = |conn: &mut Conn, n| conn.cmd(&format!("GET {}", cluster.key_of(n))).text();
    wait_until("both have claimed", || (0..2).all(|n| get(&mut conns[1 - n], n) == n.to_string()));
    conns.iter_mut().for_each(|conn| drop(conn.ok("DEBUG DROP-CLUSTER-PACKET-FILTER -1")));
    wait_until("both have let go", || (0..2).all(|n| get(&mut conns[n], n).starts_with("MOVED")));
    (0..2).for_each(|n| assert_eq!(get(&mut conns[1 - n], n), n.to_string()));
}

#[test]
fn a_target_that_cannot_save_its_claim_does_not_get_the_slots() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[], &[]);
    cluster.nodes[0].conn().ok("SET b 1");
    let file = cluster.nodes[1].server().dir().join("nodes.conf");
    wait_until("something is in the file's way", || {
        std::fs::remove_file(&file).and_then(|()| std::fs::create_dir(&file)).is_ok()
    });
    begin(&cluster, 0);
    await_failure(&cluster.nodes[1], "cannot be saved");
    assert_eq!(cluster.nodes[0].conn().ok("INCR b").int(), 2);
}

#[test]
fn slot_commands_do_not_reach_beyond_a_users_keys_and_databases() {
    let node = crate::cluster::support::start_node(Kind::Basalt(1), &[("cluster-databases", "2")]);
    let mut conn = node.conn();
    for command in ["ACL SETUSER keys on nopass +@all ~own:*", "ACL SETUSER db on nopass +@all ~* db=0", "SELECT 1"] {
        conn.ok(command);
    }
    for (user, command) in [("keys", "SYNCSLOTS ESTABLISH"), ("db", "SYNCSLOTS ESTABLISH"), ("db", "GETKEYSINSLOT 0 1")]
    {
        conn.ok(&format!("AUTH {user} any"));
        assert!(conn.cmd(&format!("CLUSTER {command}")).text().starts_with("NOPERM"), "{user}: {command}");
    }
    conn.ok("SELECT 0");
    assert!(conn.cmd("TRIMSLOTS RANGES 1 0 0").text().starts_with("NOPERM"));
}

#[test]
fn redis_rs_follows_slots_there_and_back() {
    let cluster = Cluster::start(&[BASALT; 2], &[], &[("core-endpoints", "yes")]);
    let client = redis::cluster::ClusterClient::new([format!("redis://127.0.0.1:{}", cluster.nodes[0].port)]);
    let (mut conn, mut count) = (client.and_then(|client| client.get_connection()).expect("a cluster"), 0);
    for from in [0, 1] {
        let write = || {
            count += 1;
            assert_eq!(redis::cmd("INCR").arg("b").query(&mut conn), Ok(count));
        };
        repeating(write, || {
            begin(&cluster, from);
            await_state(&cluster.nodes[from], "success");
        });
    }
}

mod peers {
    use super::*;

    /// Valkey records an import that is in progress in its snapshot, and not again in its stream.
    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_replica_learns_of_valkeys_import_from_a_full_sync() {
        let mut cluster = Cluster::start(&[Kind::Valkey, Kind::Valkey], &[Kind::Valkey, BASALT], &[]);
        cluster.nodes[3].kill();
        let mut source = cluster.nodes[0].conn();
        pipeline(&mut source, (0..100).map(|n| format!("SET {{b}}{n} v")));
        source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOTS} NODE {}", cluster.ids[1]));
        wait_until("the target has the keys", || cluster.nodes[1].info().number("rdb_changes_since_last_save") >= 100);
        cluster.nodes[3].restart();
        wait_until("the replica is synchronised", || cluster.nodes[3].info().link_up());
        cluster.nodes[1].kill();
        cluster.nodes[3].conn().ok("CLUSTER FAILOVER TAKEOVER");
        wait_until("the imported keys are removed", || cluster.nodes[3].log().contains("slots was interrupted"));
        assert_eq!(source.ok("DBSIZE").int(), 100);
    }
}
