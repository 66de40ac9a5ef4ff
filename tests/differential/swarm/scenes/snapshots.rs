//! Slow snapshots, during which keys change, slots move, and databases are swapped or flushed. A file must have exactly
//! the data of the snapshot's start, and a replica must end with the primary's.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use super::{Scene, Twins};
use crate::common::conn::encode;
use crate::common::node::Info;
use crate::common::{Launch, Reply, Rng, wait_up_to};
use crate::differential::generator::{Args, with, words};
use crate::differential::swarm::checks::wait_while_replicas_catch_up;
use crate::differential::swarm::nodes::{Node, PATIENCE, common_directives};
use crate::differential::swarm::plan::{Plan, Topology, one_of, size_up_to};
use crate::differential::swarm::templates::{SIZED, Templates};

/// The keys of each database. Small tables move key by key, and large ones in segments.
const KEYS: [usize; 3] = [600, 2500, 40];
const THRESHOLDS: &str = "CHUNK_BYTES=2000 TURN_BYTES=500 MIN_LARGE_VALUE_ELEMENTS=20 HUGE_BYTES=20000 \
    PIECE_BYTES=1000 SCRIPT_KEYS=4 SCRIPT_FETCHES=2 KEYS_PER_STEP=8 ";
const SLOW_DOWN: &str = "CONFIG SET rdb-key-save-delay 30";
/// A snapshot then lasts until it is hurried.
const STALL: &str = "CONFIG SET rdb-key-save-delay 1000";

pub(super) const SAVE: Scene = Scene {
    name: "save",
    plan: |seed| Plan { thresholds: THRESHOLDS.to_owned(), ..Plan::plain(seed, &[3]) },
    paths: &[
        "a finished walk resumes",
        "a key changes during a snapshot",
        "a key is evicted during a snapshot",
        "a lent table returns with records",
        "a moved key joins a written segment",
        "a moved key meets stale marks",
        "a partly written segment moves",
        "a snapshot defers a string",
        "a snapshot walks a flushed table",
        "a snapshot writes a value in steps",
        "a walk returns to an earlier database",
        "a walk returns to an earlier position",
        "a written segment joins an unwritten table",
        "slots move during a snapshot",
        "unwritten keys join a written table",
        "unwritten keys of a swapped database move",
    ],
    min_plays: 20,
    play: save,
};

pub(super) const COLD_SAVE: Scene = Scene {
    name: "cold-save",
    plan: |seed| Plan {
        has_tier: true,
        thresholds: format!("{THRESHOLDS}MAX_WARM_BYTES=0 EXTENT_BYTES=16384 MIN_COLD_BYTES=45 COLD_WINDOW_BYTES=5000"),
        ..Plan::plain(seed, &[2])
    },
    paths: &[
        "a lent table returns with records",
        "a snapshot fetches a cold value",
        "cold values arrive for an earlier snapshot",
    ],
    min_plays: 8,
    play: save,
};

pub(super) const FULL_SYNC: Scene = Scene {
    name: "full-sync",
    plan: with_replica,
    paths: &["a full sync is sent from disk", "a save gives way to a sync", "a value is loaded in pieces"],
    min_plays: 8,
    play: full_sync,
};

pub(super) const REPAIR: Scene = Scene {
    name: "repair",
    plan: |seed| Plan { fsync: Some("always"), ..with_replica(seed) },
    paths: &["a repair is appended", "a repair runs beside a save", "a replica is repaired"],
    min_plays: 4,
    play: repair,
};

fn with_replica(seed: u64) -> Plan {
    Plan { topology: Topology::Replica, thresholds: THRESHOLDS.to_owned(), ..Plan::plain(seed, &[3, 2]) }
}

fn fill(twins: &mut Twins, rng: &mut Rng) {
    let mut commands = vec![words("FLUSHALL")];
    for (database, keys) in KEYS.into_iter().enumerate() {
        commands.push(words(&format!("SELECT {database}")));
        commands.extend(
            (0..keys)
                .map(|key| words(&format!("SET k{key} {:060} {}", rng.next(), one_of(rng, "||PXAT 4000000000000")))),
        );
        for number in 0..2 {
            commands.push(with(words(&format!("SET s{number}")), [rng.bytes(17_000 << number)]));
            commands.push(words(&format!("PEXPIREAT s{number} 4000000000000")));
            for (name, key) in [("RPUSH", 'l'), ("HSET", 'h'), ("SADD", 'e'), ("ZADD", 'z')] {
                let elements = (0..300).map(|_| format!("{}.5", rng.below(1 << 20)).into_bytes());
                commands.push(with(words(&format!("{name} {key}{number}")), elements));
            }
            commands.push(words(&format!("PEXPIREAT {}{number} 4000000000000", one_of(rng, "l|h|e|z"))));
        }
    }
    twins.run(&commands);
}

/// Returns writes to old and new keys of each database. Most have another result if they run twice.
fn writes(rng: &mut Rng) -> Vec<Args> {
    let (sized, mut commands) = (Templates::new(SIZED, 300), Vec::new());
    for (database, keys) in KEYS.into_iter().enumerate() {
        commands.push(words(&format!("SELECT {database}")));
        for _ in 0..keys / 40 {
            let line = one_of(rng, "APPEND # x|APPEND # y|DEL #|INCR new#|PERSIST #|RENAME # other#");
            commands.push(words(&line.replace('#', &format!("k{}", rng.below(keys)))));
        }
        commands.extend((0..4).flat_map(|_| sized.commands(rng)));
    }
    commands
}

/// Acts while a snapshot runs. There may be few events, because a later move can undo the harm of an earlier one.
fn interfere(twins: &mut Twins, rng: &mut Rng) {
    const WIDE_SCRIPT: &[u8] =
        b"local keys = #redis.call('KEYS', 'k1*') for n = 0, 200 do redis.call('APPEND', 'k' .. n, 'z') end \
        redis.call('APPEND', 's0', 'z') redis.call('LPOP', 'l0') return keys";
    for _ in 0..size_up_to(rng, 6) {
        sleep(Duration::from_millis(rng.pick(&[0, 5, 20, 50])));
        let database = rng.below(KEYS.len());
        match rng.below(8) {
            0..=2 => twins.run(&writes(rng)),
            4 => twins.run_lines(&format!("SWAPDB {database} {}", (database + 1) % KEYS.len())),
            5 => twins.run_lines(&format!("SELECT {database};FLUSHDB {};INCR new", one_of(rng, "SYNC|ASYNC"))),
            3 | 6 => twins
                .run(&[words(&format!("SELECT {database}")), with(words("EVAL"), [WIDE_SCRIPT.into(), "0".into()])]),
            _ => {}
        }
        if !rng.chance(5) {
            twins.move_slots(rng);
        }
    }
    twins.run(&writes(rng));
}

pub(super) fn begin_save(node: &Node, pace: &str) {
    node.ok(pace);
    wait_up_to(PATIENCE, "a save begins", || !node.cmd("BGSAVE").is_error());
}

pub(super) fn finish_snapshots(node: &Node) {
    node.hurry_snapshots();
    wait_up_to(PATIENCE, "the snapshots end", || {
        let info = node.info();
        ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"].map(|it| info.number(it))
            == [0; 3]
    });
}

fn loaded_digest(launch: Launch) -> Reply {
    let server = launch.start();
    wait_up_to(PATIENCE, "the file is loaded", || Info::of(server.port).expect("a sound file").number("loading") == 0);
    server.conn().ok("DEBUG DIGEST")
}

fn save(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    fill(twins, rng);
    if !rng.chance(3) {
        abort_save(twins, rng);
    }
    let expected = twins.expected_digest();
    begin_save(node, SLOW_DOWN);
    if rng.chance(2) {
        // Most segments are still untouched, and the walks are within their first tables.
        sleep(Duration::from_millis(rng.pick(&[0, 5, 30])));
        twins.move_slots(rng);
    }
    interfere(twins, rng);
    twins.run_lines("DBSIZE");
    let evicts = rng.chance(5);
    if evicts {
        node.ok("CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    }
    finish_snapshots(node);
    node.ok("CONFIG SET maxmemory 0");
    if !evicts {
        twins.assert_equal(node);
    }
    // Redis also refuses a file that has a key twice.
    let launch = Launch::redis().config("node.conf", &common_directives(twins.nodes.plan));
    fs::rename(node.dir.path().join("dump.rdb"), launch.dir().join("dump.rdb")).expect("a saved file");
    assert_eq!(loaded_digest(launch), expected, "the file differs from the data at BGSAVE");
}

/// Leaves the marks of a snapshot behind, or its reads of the tier.
fn abort_save(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    if twins.nodes.plan.has_tier {
        node.ok("DEBUG TIER-FAULTS 100000 0 0");
        begin_save(node, SLOW_DOWN);
        sleep(Duration::from_millis(20));
        node.ok("DEBUG TIER-FAULTS 0 0 0");
    } else {
        begin_save(node, STALL);
        (0..3).for_each(|_| twins.run(&writes(rng)));
    }
    node.cmd("BGSAVE CANCEL");
}

pub(super) fn assert_replica_follows(twins: &mut Twins) {
    let replica = &twins.nodes.all[1];
    wait_up_to(PATIENCE, "the link is up", || replica.info().link_up());
    wait_while_replicas_catch_up(twins.nodes);
    twins.assert_equal(replica);
}

fn full_sync(twins: &mut Twins, rng: &mut Rng) {
    let (primary, replica) = (&twins.nodes.all[0], &twins.nodes.all[1]);
    assert_replica_follows(twins);
    replica.ok("REPLICAOF NO ONE");
    replica.ok("FLUSHALL");
    replica.ok("SET diverged 1");
    replica.ok(&format!("CONFIG SET repl-diskless-load {}", one_of(rng, "disabled|swapdb")));
    primary.ok(&format!("CONFIG SET repl-diskless-sync {}", one_of(rng, "yes|no")));
    fill(twins, rng);
    let syncs = primary.info().number("sync_full");
    let meets_save = rng.chance(2);
    if meets_save {
        begin_save(primary, STALL);
    }
    replica.ok(&twins.nodes.replica_of_primary());
    primary.ok(SLOW_DOWN);
    interfere(twins, rng);
    finish_snapshots(primary);
    assert_replica_follows(twins);
    assert_eq!(primary.info().number("sync_full"), syncs + 1, "a second sync would hide a fault in the first");
    if meets_save {
        wait_up_to(PATIENCE, "the save is complete", || fs::remove_file(primary.dir.path().join("dump.rdb")).is_ok());
    }
}

fn repair(twins: &mut Twins, rng: &mut Rng) {
    let nodes = twins.nodes;
    let (primary, replica) = (&nodes.all[0], &nodes.all[1]);
    fill(twins, rng);
    assert_replica_follows(twins);
    nodes.all.iter().for_each(finish_snapshots);
    let syncs = primary.info().number("sync_full");
    replica.ok("REPLICAOF NO ONE");
    let (mut conn, own_writes) = (replica.try_conn().expect("a node"), writes(rng));
    conn.send_raw(&own_writes.iter().flat_map(|args| encode(args)).collect::<Vec<u8>>()).expect("the node reads");
    own_writes.iter().for_each(|_| _ = conn.read().expect("a reply"));
    if !rng.chance(4) {
        begin_save(primary, STALL);
    }
    twins.run(&writes(rng));
    // The rewrite that follows a repair must not replace the file yet.
    replica.ok(STALL);
    replica.ok(&nodes.replica_of_primary());
    twins.run(&writes(rng));
    assert_replica_follows(twins);
    assert_eq!(primary.info().number("sync_full"), syncs, "a full sync has replaced the repair");
    twins.run_lines("INCR repaired");
    twins.ask("WAITAOF 0 1 0");
    replica.stop(false);
    finish_snapshots(primary);
    let launch = Launch::basalt().config("node.conf", &(common_directives(nodes.plan) + "appendonly yes"));
    fs::rename(replica.dir.path().join("appendonlydir"), launch.dir().join("appendonlydir")).expect("the files");
    assert_eq!(loaded_digest(launch), twins.expected_digest(), "the repaired replica's file differs from Redis");
    nodes.start(1);
    assert_replica_follows(twins);
}
