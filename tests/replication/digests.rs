//! Runs random commands on a primary with both Redis and Basalt replicas. At every pause all nodes must have the same
//! keys, values and expiry times.
//!
//! `BASALT_REPLICATION_SECONDS` prolongs each seed to that time, and `BASALT_REPLICATION_SEEDS` (default 1) sets the
//! number of consecutive seeds. `BASALT_TEST_SEED` sets the first.

use crate::common::{Kind, Node, amount, seed};
use crate::replication::support::{Load, Mix, wait_link_up, wait_synced};
use std::time::{Duration, Instant};

/// How many connections write at once.
const WRITERS: u64 = 3;
/// Number of times that a run stops to compare the nodes.
const PAUSES: u32 = 3;
/// The commands of each writer before a pause.
const COMMANDS: u64 = 2000;

/// A placeholder `maxmemory` value, replaced by an empty node's usage plus `ROOM_BYTES`.
const ROOM_ABOVE_EMPTY: &str = "0";
/// Room for the keys and for what grows over time: the backlog, and each shard's latency histograms.
const ROOM_BYTES: i64 = 10 << 20;

/// One replica joins before the load, the others in the middle of it.
fn random_commands(primary: Kind, directives: &[(&str, &str)]) {
    let (first, seeds) = (seed(), amount("BASALT_REPLICATION_SEEDS", 1) as u64);
    let time = Duration::from_secs(amount("BASALT_REPLICATION_SECONDS", 0) as u64);
    let evicts = directives.contains(&("maxmemory", ROOM_ABOVE_EMPTY));
    let mix = Mix { pause: Duration::ZERO, flush: !evicts, flush_all: !evicts, large: evicts, ..Mix::ALL };
    for seed in (0..seeds).map(|i| first.wrapping_add(i)) {
        let primary = Node::start(primary, directives);
        let kinds = [Kind::Redis, Kind::Basalt(1), Kind::Basalt(2), Kind::Basalt(4)];
        let replicas = kinds.map(|kind| Node::start(kind, &[("repl-diskless-load", "swapdb")]));
        replicas[2].replicate(primary.port);
        wait_link_up(&replicas[2]);
        if evicts {
            let limit = primary.info().number("used_memory") + ROOM_BYTES;
            primary.set("maxmemory", &limit.to_string());
        }
        let mut acknowledged = 0;
        for pause in 0..PAUSES {
            let start = Instant::now();
            let loads: Vec<Load> = (0..WRITERS)
                .map(|i| Load::start(primary.port, seed ^ (u64::from(pause) << 32) ^ (i << 40), mix))
                .collect();
            loads.iter().for_each(|load| load.wait_for(500));
            if pause == 0 {
                for replica in [&replicas[0], &replicas[1], &replicas[3]] {
                    replica.replicate(primary.port);
                }
            }
            let is_full = || !evicts || primary.info().number("evicted_keys") > 0;
            while loads.iter().any(|load| load.acknowledged() < COMMANDS)
                || start.elapsed() < time / PAUSES
                || !is_full()
            {
                loads.iter().for_each(|load| load.wait_for(50));
            }
            acknowledged += loads.into_iter().map(|load| load.stop().acknowledged).sum::<u64>();
            wait_synced(&primary, &replicas.iter().collect::<Vec<_>>());
        }
        assert_eq!(primary.info().number("evicted_keys") > 0, evicts);
        println!("seed {seed}: {acknowledged} commands, the same on all replicas");
    }
}

#[test]
fn of_basalt_with_four_shards() {
    random_commands(Kind::Basalt(4), &[]);
}

#[test]
fn of_a_redis_server() {
    random_commands(Kind::Redis, &[]);
}

/// Evictions on the primary are replicated.
#[test]
fn of_a_primary_that_evicts() {
    let evicting = [("maxmemory-policy", "allkeys-random"), ("maxmemory", ROOM_ABOVE_EMPTY)];
    random_commands(Kind::Basalt(2), &evicting);
}
