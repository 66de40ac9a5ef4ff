//! Many clients whose commands must wait: for a snapshot, for eviction, for headroom, or for a pause. Each has its own
//! database and its own twin, so every reply is known.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::sleep;
use std::time::Duration;

use super::snapshots::{assert_replica_follows, begin_save, finish_snapshots};
use super::{Scene, Twins};
use crate::common::{Reply, Rng, ok};
use crate::differential::generator::{Args, words};
use crate::differential::swarm::checks;
use crate::differential::swarm::nodes::Node;
use crate::differential::swarm::plan::{Plan, Topology, one_of, size_up_to};
use crate::differential::swarm::templates::{SIZED, Templates};

const CLIENTS: usize = 8;
const PIPELINES: usize = 6;
/// Each read shows whether it has overtaken a write.
const ORDERED: &str = "INCR n#; GET n#, GET s#, GET s#, SET s# V; GET s#, APPEND s# M; STRLEN s#, GET n#";

pub(super) const THROTTLED: Scene = Scene {
    name: "throttled",
    plan: |seed| unordered(seed, "MAX_KEPT_BYTES=20000 CHUNK_BYTES=4000 TURN_BYTES=500"),
    paths: &["reads overtake throttled writes"],
    min_plays: 2,
    play: outrun_snapshot,
};

pub(super) const FULL_MEMORY: Scene = Scene {
    name: "full-memory",
    plan: |seed| Plan {
        eviction: Some("volatile-lru"),
        ..unordered(seed, "EVICTIONS_PER_COMMAND=1 EVICTIONS_PER_TURN=4 OVERSHOOT_BYTES=10000 FREE_PER_TURN=4")
    },
    paths: &[
        "a batch meets full memory",
        "a block waits for eviction",
        "a client meets full memory",
        "a shard evicts for another",
        "flushed keys make room",
    ],
    min_plays: 2,
    play: outrun_eviction,
};

pub(super) const SHORT_HEADROOM: Scene = Scene {
    name: "short-headroom",
    plan: |seed| unordered(seed, "MIN_CREDIT_BYTES=4000 SMALL_REPLY_BYTES=4000"),
    paths: &[
        "a remote reply waits for credit",
        "a reply is only measured",
        "a reply waits for credit",
        "a request waits in its socket",
        "the oldest waiter gets the pass",
    ],
    min_plays: 2,
    play: fill_headroom,
};

pub(super) const SHORT_HEADROOM_IN_ORDER: Scene = Scene {
    name: "short-headroom-in-order",
    plan: |seed| Plan {
        thresholds: "MIN_CREDIT_BYTES=4000 SMALL_REPLY_BYTES=4000".to_owned(),
        ..Plan::plain(seed, &[3])
    },
    paths: &["a deferred read waits for credit", "a transaction waits for credit"],
    min_plays: 2,
    play: fill_headroom,
};

pub(super) const PAUSES: Scene = Scene {
    name: "pauses",
    plan: |seed| {
        let thresholds = "UNDEFERRED_REPLY_BYTES=64 STASH_COMPACTION_THRESHOLD_BYTES=16 OUTPUT_PER_TURN_BYTES=500";
        Plan { thresholds: thresholds.to_owned(), ..Plan::plain(seed, &[3]) }
    },
    paths: &[
        "a local command waits for a lock",
        "a read is deferred",
        "a run borrows predicted keys",
        "a script is rolled back",
        "a sequenced unit is refused",
        "a sequenced unit takes locks",
        "commands resume after a pause",
        "the stash of replies is compacted",
        "units follow a diverted unit",
    ],
    min_plays: 3,
    play: pause_and_refuse,
};

pub(super) const LAGGING_REPLICA: Scene = Scene {
    name: "lagging-replica",
    plan: |seed| Plan {
        topology: Topology::Replica,
        settings: vec!["repl-compression yes".to_owned()],
        thresholds: "RECEIVE_BYTES=4000 MIN_LOT_BYTES=1 MAX_LOT_BYTES=2000 MIN_UNREAD_BYTES=1 DEALING_PAUSE_BYTES=0 \
            PACKING_LAG_BYTES=0 MIN_PACKED_BYTES=30"
            .to_owned(),
        ..Plan::plain(seed, &[2, 3])
    },
    paths: &[
        "a lot returns unprepared",
        "a precut does not fit",
        "a replica adopts a precut",
        "a replica receives a large value",
        "a shard compresses its batch",
    ],
    min_plays: 4,
    play: outrun_replica,
};

/// Returns a plan in which pipelines reach other shards as batches.
fn unordered(seed: u64, thresholds: &str) -> Plan {
    let settings = vec!["shards-pipeline-order no".to_owned()];
    Plan { settings, thresholds: thresholds.to_owned(), ..Plan::plain(seed, &[3]) }
}

/// Lets the clients run their pipelines, and repeats `meanwhile` until they are done.
fn crowd(twins: &Twins, rng: &mut Rng, pipeline: impl Fn(&mut Rng) -> Vec<Args> + Sync, mut meanwhile: impl FnMut()) {
    std::thread::scope(|scope| {
        let pipeline = &pipeline;
        let start = |database| {
            let (mut client, mut rng) = (twins.another(), Rng::new(rng.next()));
            scope.spawn(move || {
                client.run_lines(&format!("SELECT {database}"));
                (0..PIPELINES).for_each(|_| client.run(&pipeline(&mut rng)));
            })
        };
        let clients: Vec<_> = (1..=CLIENTS).map(start).collect();
        while !clients.iter().all(|client| client.is_finished()) {
            meanwhile();
            sleep(Duration::from_millis(5));
        }
    });
}

fn pipelines(rows: &[&'static str], max_value_bytes: usize) -> impl Fn(&mut Rng) -> Vec<Args> + Sync {
    let templates = Templates::new(rows, max_value_bytes);
    move |rng| (0..size_up_to(rng, 40)).flat_map(|_| templates.sequence(rng)).collect()
}

fn outrun_snapshot(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    twins.run_lines("FLUSHALL");
    for database in 1..=CLIENTS {
        twins.run_lines(&format!("SELECT {database};DEBUG POPULATE 300 old 2000"));
    }
    node.ok("CONFIG SET rdbcompression no");
    begin_save(node, "CONFIG SET rdb-key-save-delay 200");
    crowd(twins, rng, pipelines(&[ORDERED, "APPEND old% x, APPEND old% y, DEL old%"], 100), || {});
    finish_snapshots(node);
    twins.assert_equal(node);
}

/// Only keys that Redis lacks have an expiry, so evictions change no reply.
fn outrun_eviction(twins: &mut Twins, rng: &mut Rng) {
    const FILL: &str = "for n = 1, 3000 do redis.call('SETEX', KEYS[1] .. n, 9999, ARGV[1]) end";
    const GROWTH: &str = "SETRANGE a# 70000 x;INCR n#;STRLEN a#;GET n#|SETBIT b# 600000 1;STRLEN b#|\
        MULTI;SETRANGE c# 70000 x;COPY c# d#;COPY c# e#;STRLEN e#;EXEC";
    let node = twins.nodes.primary();
    let mut filler = node.try_conn().expect("a node");
    twins.run_lines("FLUSHALL");
    for (database, bytes) in [(0, 6000), (CLIENTS + 1, 300)] {
        filler.ok(&format!("SELECT {database}"));
        let reply = filler.argv(&["EVAL", FILL, "1", "{filler}", &"f".repeat(bytes)]);
        assert!(reply.is_nil(), "{reply:?}");
    }
    let limit = checks::data_bytes(twins.nodes) - (1 << 20);
    filler.send_raw(format!("FLUSHDB ASYNC\r\nCONFIG SET maxmemory {limit}\r\n").as_bytes()).expect("the node reads");
    (0..2).for_each(|_| assert_eq!(filler.read().expect("a reply"), ok()));
    let pipeline =
        |rng: &mut Rng| one_of(rng, GROWTH).replace('#', &rng.next().to_string()).split(';').map(words).collect();
    crowd(twins, rng, pipeline, || {});
    checks::assert_data_fits(twins.nodes);
    let data_bytes = checks::data_bytes(twins.nodes);
    assert!(data_bytes > limit / 4 * 3, "eviction has left {data_bytes} of {limit} bytes");
    node.ok("FLUSHDB");
    twins.assert_equal(node);
}

fn fill_headroom(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    // A release build lacks this command.
    node.cmd("DEBUG SHORT-MEMORY 0 1000000");
    let pipeline = |rng: &mut Rng| {
        let (key, value) = (rng.next(), format!("{:020}", rng.next()).repeat(rng.pick(&[500, 5000])));
        let script = format!("EVAL return{{redis.call('INCR',KEYS[2]),redis.call('LRANGE',KEYS[1],0,-1)}} 2 {key} n");
        let mget = format!("MSET a {value:.4000} b {value:.4000} c 1;MGET{}", " a b c".repeat(20));
        let reads = format!("LRANGE {key} 0 -1;LLEN {key};LPOP {key};LRANGE {key} 0 -1;{script};{mget}");
        let lines = format!(
            "SET s {value};RPUSH {key}{};INCR n;{reads};DEL {key};INCR n;GET s",
            format!(" {value:.4000}").repeat(30)
        );
        lines.split(';').map(words).collect()
    };
    crowd(twins, rng, pipeline, || node.ok("CLIENT PAUSE 4 WRITE"));
    node.cmd("DEBUG SHORT-MEMORY 0 0");
    twins.assert_equal(node);
}

fn pause_and_refuse(twins: &mut Twins, rng: &mut Rng) {
    const JOB: &str = "EVAL return(redis.call('INCR',ARGV[1]..redis.call('INCR',KEYS[1]))) 2 next other job:;";
    let node = twins.nodes.primary();
    twins.run_lines(&format!("FLUSHALL;{0}SET next 50;{0}", JOB.repeat(150)));
    crowd(twins, rng, pipelines(&[SIZED, &[ORDERED]].concat(), 300), || node.ok("CLIENT PAUSE 2 WRITE"));
    twins.assert_equal(node);
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for name in [(); 4].map(|()| rng.next()) {
            scope.spawn(move || write_beside_refusals(node, name, is_over));
        }
        for replicas in [1, 0].repeat(10) {
            sleep(Duration::from_millis(3));
            node.cmd(&format!("CONFIG SET min-replicas-to-write {replicas}"));
        }
        is_over.store(true, SeqCst);
    });
}

/// A write that spans shards must take effect on all of them if it succeeds, and on none if it is refused.
fn write_beside_refusals(node: &Node, name: u64, is_over: &AtomicBool) {
    const WRITES: usize = 30;
    let mut conn = node.try_conn().expect("a node");
    let mut value = Reply::NilBulk;
    // Scripts lock the keys, so that the other commands wait after they have been admitted.
    let lines = format!("MSET a{name} # b{name} # c{name} #\r\nMGET a{name} b{name} c{name}\r\nMSET x 1 y 1 z 1\r\n");
    let pipeline: String = (0..WRITES).map(|number| lines.replace('#', &number.to_string())).collect();
    while !is_over.load(SeqCst) {
        conn.send_raw(format!("{pipeline}EVAL return(1) 3 x y z\r\n").as_bytes()).expect("the node reads");
        for number in 0..WRITES {
            let [written, read, _] = [(); 3].map(|()| conn.read().expect("a reply"));
            if written == ok() {
                value = Reply::Bulk(number.to_string().into_bytes());
            } else {
                assert!(written.text().starts_with("NOREPLICAS"), "{written:?}");
            }
            assert_eq!(read.items(), vec![value.clone(); 3], "after {written:?}");
        }
        assert_eq!(conn.read().expect("a reply"), Reply::Int(1));
    }
}

fn outrun_replica(twins: &mut Twins, rng: &mut Rng) {
    const WRITES: &str = "INCR n%, APPEND s% M, RPUSH l# M, MSET a% M b% M, SET t% V";
    let (primary, replica) = (&twins.nodes.all[0], &twins.nodes.all[1]);
    let syncs = || ["sync_full", "sync_partial_ok", "sync_repair"].map(|field| primary.info().number(field));
    twins.run_lines("FLUSHALL");
    assert_replica_follows(twins);
    let earlier_syncs = syncs();
    replica.server().iter().for_each(|server| server.signal(libc::SIGSTOP));
    crowd(twins, rng, pipelines(&[WRITES], 1000), || {});
    twins.run_lines(&format!("MSET a {0} b 1 c 1{0};APPEND a {0}", rng.next().to_string().repeat(5000)));
    replica.server().iter().for_each(|server| server.signal(libc::SIGCONT));
    let moves = &mut Rng::new(rng.next());
    crowd(twins, rng, pipelines(&[WRITES], 1000), || {
        replica.cmd(&format!("DEBUG CORE-SLOTS {}", one_of(moves, "384 8000 8000|8000 8000 384|8000 384 8000")));
    });
    assert_replica_follows(twins);
    assert_eq!(syncs(), earlier_syncs, "the replica has dropped its link");
}
