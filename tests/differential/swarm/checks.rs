//! The checks after a round: nothing is left of its clients, and replicas and files have the primary's data.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::nodes::{DATABASES, Node, Nodes, PATIENCE, common_directives};
use super::plan::Topology;
use crate::common::conn::{encode, escape};
use crate::common::contents::Contents;
use crate::common::node::Info;
use crate::common::{Conn, Launch, Reply, Rng, tool};
use crate::differential::generator::{with, words};
use crate::differential::runner::keys;

/// The spare buffers that a node may keep for reuse, per shard.
const SPARE_BYTES: i64 = 8 << 20;
/// What a shard keeps without any key, such as histograms and an interpreter.
const BOOKKEEPING_BYTES: i64 = 2 << 20;
/// The memory above `maxmemory` that the INFO command itself may cause, per shard.
const INFO_BYTES: i64 = 64 << 10;

/// Polls until `check` passes, and otherwise fails with its last complaint.
#[track_caller]
pub(super) fn eventually(mut check: impl FnMut() -> Result<(), String>) {
    let began = Instant::now();
    while let Err(complaint) = check() {
        assert!(began.elapsed() < PATIENCE, "{complaint}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn at_most(what: &str, value: i64, limit: i64) -> Result<(), String> {
    if value <= limit { Ok(()) } else { Err(format!("{what} stays at {value}, above {limit}")) }
}

pub(super) fn data_bytes(nodes: &Nodes) -> i64 {
    let info = nodes.primary().info();
    info.number("used_memory") - info.number("mem_not_counted_for_evict")
}

fn shards_of_primary(nodes: &Nodes) -> i64 {
    nodes.plan.shards[nodes.primary_index()] as i64
}

pub(super) fn assert_clients_are_gone(nodes: &Nodes) {
    const COUNTS: &str = "blocked_clients tracking_clients pubsub_clients watching_clients total_watched_keys \
        total_blocking_keys pubsub_channels pubsub_patterns pubsubshard_channels lazyfree_pending_objects";
    for (node, &shards) in nodes.all.iter().zip(&nodes.plan.shards) {
        eventually(|| {
            let info = node.info();
            at_most("connected_clients", info.number("connected_clients"), 1 + i64::from(info.is_replica()))
                .map_err(|complaint| format!("{complaint}\n{}", node.cmd("CLIENT LIST").text()))?;
            COUNTS.split(' ').try_for_each(|field| at_most(field, info.number(field), 0))?;
            let transit = info.number("mem_not_counted_for_evict") - info.number("mem_total_replication_buffers");
            at_most("memory in transit", transit, SPARE_BYTES * (shards as i64 + 1))
        });
    }
    nodes.wait_for_primary();
}

/// Checks that eviction has met the limit, and then lifts the limit so that the data stays as it is.
pub(super) fn assert_data_fits(nodes: &Nodes) {
    eventually(|| {
        let info = nodes.primary().info();
        let is_evictable = |database| nodes.plan.may_evict(!info.text(&format!("db{database}")).contains("expires=0,"));
        match info.number("maxmemory") {
            limit if limit > 0 && databases(&info).into_iter().any(is_evictable) => {
                at_most("the data", data_bytes(nodes), limit + INFO_BYTES * shards_of_primary(nodes))
            }
            _ => Ok(()),
        }
    });
    nodes.all.iter().for_each(|node| node.ok("CONFIG SET maxmemory 0"));
}

/// Fails if the lag stops shrinking. With sends of a few bytes, a replica can need a minute.
pub(super) fn wait_while_replicas_catch_up(nodes: &Nodes) {
    let mut least = i64::MAX;
    while least > 0 {
        std::thread::sleep(Duration::from_millis(10));
        eventually(|| {
            let offsets: Vec<_> = nodes.all.iter().map(|node| node.info().offset()).collect();
            let lag = offsets.iter().max().unwrap() - offsets.iter().min().unwrap();
            at_most("the lag", lag, least - 1).map(|()| least = lag)
        });
    }
}

pub(super) fn assert_replicas_are_equal(nodes: &Nodes) {
    if nodes.plan.topology == Topology::Single {
        return;
    }
    wait_while_replicas_catch_up(nodes);
    // Expiry may still write, so a comparison counts only if no node's position changes meanwhile.
    let position = |node: &Node| {
        let info = node.info();
        let serves = (info.link_up() || !info.is_replica()) && !node.cmd("EXISTS nothing").is_error();
        serves.then(|| (info.text("master_replid").to_owned(), info.offset()))
    };
    let common_position = || {
        let all: Vec<_> = nodes.all.iter().map(position).collect();
        all[0].clone().filter(|_| all.iter().all(|it| *it == all[0])).ok_or(format!("the nodes stay at {all:?}"))
    };
    eventually(|| {
        let before = common_position()?;
        let copies: Vec<Data> = nodes.all.iter().map(|node| Data::of(node.try_conn().expect("a node"))).collect();
        let Some(difference) = copies[1..].iter().find_map(|copy| copies[0].difference(copy)) else { return Ok(()) };
        std::thread::sleep(Duration::from_millis(200));
        assert!(common_position()? != before, "primary {} and a replica differ: {difference}", nodes.primary_index());
        Err(difference)
    });
    for node in &nodes.all {
        assert_eq!(node.info().number("unexpected_error_replies"), 0, "a replicated command failed on {}", node.port);
        // A new link would hide this from the comparison.
        assert_eq!(node.log().lines().find(|line| line.contains("a frame ")), None, "on port {}", node.port);
    }
}

/// Reads the collections whose elements get short TTLs. A digest includes expired elements until they are removed, and
/// a node that loads the files leaves them out.
fn remove_expired_elements(nodes: &Nodes) {
    // The shortest TTLs must have passed.
    std::thread::sleep(Duration::from_millis(30));
    let mut conn = nodes.primary().try_conn().expect("a node");
    for database in databases(&nodes.primary().info()) {
        conn.ok(&format!("SELECT {database}"));
        for number in 0..4 {
            conn.cmd(&format!("SMEMBERS e{number}"));
            conn.cmd(&format!("HGETALL h{number}"));
        }
    }
    // The removals reach the stream at the end of their tick.
    conn.ok("PING");
    wait_while_replicas_catch_up(nodes);
}

/// Stops a node, and loads its files into a node with another number of shards.
pub(super) fn assert_files_are_equal(nodes: &Nodes, rng: &mut Rng) {
    let node = &nodes.all[rng.below(nodes.all.len())];
    remove_expired_elements(nodes);
    let before = Data::of(node.try_conn().expect("a node"));
    node.stop(true);
    let appends = if nodes.plan.fsync.is_some() { "yes" } else { "no" };
    let directives = format!("{}shards {}\nappendonly {appends}", common_directives(nodes.plan), 1 + rng.below(4));
    let launch = nodes.with_thresholds(Launch::basalt()).config("node.conf", &directives);
    let name = if nodes.plan.fsync.is_some() { "appendonlydir" } else { "dump.rdb" };
    fs::rename(node.dir.path().join(name), launch.dir().join(name)).expect(name);
    let server = launch.start();
    eventually(|| at_most("loading", Info::from(&mut server.conn()).expect("INFO").number("loading"), 0));
    if let Some(difference) = before.difference(&Data::of(server.conn())) {
        panic!("port {} and its {name} differ: {difference}", node.port);
    }
}

/// Backs the primary up, and restores the backup into a node with another number of shards.
pub(super) fn assert_backup_is_equal(nodes: &Nodes, rng: &mut Rng) {
    let directives = format!("{}proto-max-bulk-len 512mb\nshards {}", common_directives(nodes.plan), 1 + rng.below(4));
    let target = nodes.with_thresholds(Launch::basalt()).config("node.conf", &directives).start();
    let (folder, primary) = (target.dir().join("backup"), nodes.primary());
    tool::run(&format!("backup {} 127.0.0.1:{}", folder.display(), primary.port));
    tool::run(&format!("restore {} 127.0.0.1:{}", folder.display(), target.port));
    eventually(|| {
        let difference = Data::of(primary.try_conn().expect("a node")).difference(&Data::of(target.conn()));
        difference.map_or(Ok(()), |difference| Err(format!("the primary and its backup differ: {difference}")))
    });
}

pub(super) fn assert_flush_frees_the_data(nodes: &Nodes, empty_bytes: i64) {
    eventually(|| {
        nodes.wait_for_primary();
        nodes.primary().cmd("FLUSHALL");
        if nodes.plan.has_tier && nodes.has_hooks.load(Ordering::SeqCst) {
            let info = nodes.primary().info();
            at_most("tier_values", info.number("tier_values"), 0)?;
            at_most(
                "the extents in use",
                info.number("tier_used_bytes") / nodes.plan.extent_bytes(),
                shards_of_primary(nodes),
            )?;
        }
        let kept = data_bytes(nodes) - empty_bytes - nodes.primary().info().number("mem_replication_backlog");
        at_most("the memory after FLUSHALL", kept, BOOKKEEPING_BYTES * (shards_of_primary(nodes) + 1))
    });
}

fn databases(info: &Info) -> Vec<usize> {
    (0..DATABASES).filter(|database| info.has(&format!("db{database}"))).collect()
}

/// A description of each key, by database and name.
struct Data(BTreeMap<(usize, String), String>);

impl Data {
    fn of(mut conn: Conn) -> Data {
        // A former primary would otherwise show its successor's data.
        conn.cmd("READONLY");
        let mut all = BTreeMap::from([((0, "the functions".to_owned()), format!("{:?}", conn.ok("FUNCTION LIST")))]);
        for database in databases(&Info::from(&mut conn).expect("INFO")) {
            conn.ok(&format!("SELECT {database}"));
            for keys in Vec::from_iter(keys(&mut conn)).chunks(500) {
                let digests = conn.argv(&with(words("DEBUG DIGEST-VALUE"), keys.to_vec())).items();
                let [kinds, times] = ["TYPE", "PEXPIRETIME"].map(|command| -> Vec<Reply> {
                    let requests: Vec<u8> = keys.iter().flat_map(|key| encode(&[command.as_bytes(), key])).collect();
                    conn.send_raw(&requests).expect(command);
                    keys.iter().map(|_| conn.read().expect(command)).collect()
                });
                for (at, key) in keys.iter().enumerate() {
                    // A digest leaves out consumer groups.
                    let more =
                        (kinds[at].text() == "stream").then(|| Contents::of(&mut conn, key).without_idle_consumers());
                    all.insert((database, escape(key)), format!("{:?}", (&kinds[at], &times[at], &digests[at], more)));
                }
            }
        }
        Data(all)
    }

    fn difference(&self, other: &Data) -> Option<String> {
        let key = self.0.keys().chain(other.0.keys()).find(|key| self.0.get(key) != other.0.get(key))?;
        let [here, there] = [self, other].map(|data| data.0.get(key).map_or("absent", String::as_str));
        let [here, there] = super::client::excerpts([here, there]);
        Some(format!("{key:?}\n  {here}\n  {there}"))
    }
}
