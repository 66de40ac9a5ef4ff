//! Benchmarks a cluster of three primaries: the time from killing one to the first write to its slots, and the time to
//! migrate slots under a write load.

use crate::cluster_support::{Cluster, Router, line_of, repeating};
use crate::common::conn::encode_into;
use crate::common::{Kind, Node, slot_of, wait_until, wait_up_to};
use crate::stats::{Table, format_number, median};
use crate::{Error, Options, VALUE_BYTES, name};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const MOVED_SLOTS: u16 = 4000;
const TIMEOUT: Duration = Duration::from_secs(600);

fn fail_over(kind: Kind, refused_ms: Option<&str>) -> f64 {
    let mut directives = vec![("cluster-node-timeout", "2000")];
    directives.extend(refused_ms.map(|ms| ("cluster-refused-after", ms)));
    let mut cluster = Cluster::start(&[kind; 3], &[kind; 3], &directives);
    let (set, mut replica) = (format!("SET {} 1", cluster.key_of(0)), cluster.nodes[3].conn());
    cluster.nodes[0].conn().ok(&set);
    let killed = Instant::now();
    cluster.nodes[0].kill();
    wait_until("the replica takes the write", || !replica.cmd(&set).is_error());
    killed.elapsed().as_secs_f64()
}

fn value(writes: usize) -> String {
    format!("{writes:0VALUE_BYTES$}")
}

/// Sends a command for each key, and compares the replies.
fn for_all(node: &Node, keys: &[String], words: &[&str], expected: impl Fn(usize) -> String) -> Result<(), Error> {
    const PIPELINE: usize = 1000;
    let mut conn = node.conn();
    for (chunk, keys) in keys.chunks(PIPELINE).enumerate() {
        let mut bytes = Vec::new();
        keys.iter().for_each(|key| encode_into(&mut bytes, &[&[words[0], key], &words[1..]].concat()));
        conn.send_raw(&bytes)?;
        for (n, key) in keys.iter().enumerate() {
            if conn.read()?.text_or_nil() != expected(chunk * PIPELINE + n) {
                return Err(format!("{} {key} has an unexpected reply", words[0]).into());
            }
        }
    }
    Ok(())
}

/// Migrates slots: atomically between Basalt nodes, otherwise with `redis-cli --cluster reshard`.
fn move_slots(cluster: &Cluster, from: usize, to: usize) {
    let source = &cluster.nodes[from];
    if source.is_basalt() {
        source.conn().ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {} NODE {}", MOVED_SLOTS - 1, cluster.ids[to]));
    } else {
        let mut cli = Command::new("redis-cli");
        cli.args(["--cluster", "reshard", &format!("127.0.0.1:{}", source.port), "--cluster-yes"]);
        cli.args(["--cluster-from", &cluster.ids[from], "--cluster-to", &cluster.ids[to]]);
        cli.args(["--cluster-slots", &MOVED_SLOTS.to_string()]).stdout(Stdio::null());
        assert!(cli.status().expect("redis-cli").success());
    }
    let has_moved = |node| line_of(node, &cluster.ids[to]).contains(" 0-");
    wait_up_to(TIMEOUT, "the slots have moved", || {
        cluster.nodes.iter().all(has_moved) && source.conn().ok("DBSIZE").int() == 0
    });
}

/// Migrates slots to another node and back. Returns the total seconds and the slowest write in milliseconds. Every
/// write checks the value that it replaces.
fn reshard(kind: Kind, keys: &[String]) -> Result<[f64; 2], Error> {
    let cluster = Cluster::start(&[kind; 3], &[], &[]);
    for_all(&cluster.nodes[0], keys, &["SET", &value(0)], |_| "OK".into())?;
    let (mut router, mut writes, mut slowest) = (Router::new(cluster.nodes[0].port), 0, Duration::ZERO);
    let write = || {
        let (round, began) = (writes / keys.len(), Instant::now());
        let old = router.run(&["SET", &keys[writes % keys.len()], &value(round + 1), "GET"]).expect("a reply");
        assert_eq!(old.text_or_nil(), value(round));
        slowest = slowest.max(began.elapsed());
        writes += 1;
    };
    let began = Instant::now();
    repeating(write, || [(0, 1), (1, 0)].into_iter().for_each(|(from, to)| move_slots(&cluster, from, to)));
    let took = began.elapsed();
    for_all(&cluster.nodes[0], keys, &["GET"], |n| value(writes.saturating_sub(n).div_ceil(keys.len())))?;
    Ok([took.as_secs_f64(), slowest.as_secs_f64() * 1000.0])
}

pub(crate) fn run(options: &Options) -> Result<(), Error> {
    let basalt = Kind::Basalt(options.shards);
    let kinds = [(Kind::Redis, None), (basalt, None), (basalt, Some("300"))];
    let rounds: Vec<_> =
        (0..options.rounds).map(|_| kinds.map(|(kind, refused_ms)| fail_over(kind, refused_ms))).collect();
    println!("a cluster of six, cluster-node-timeout 2000; {} rounds", options.rounds);
    let mut table = Table::new(&["nodes", "refused-after ms", "kill to first write s", "slowest"]);
    for (n, (kind, refused_ms)) in kinds.into_iter().enumerate() {
        let times: Vec<f64> = rounds.iter().map(|round| round[n]).collect();
        let slowest = times.iter().copied().fold(0.0, f64::max);
        table.row(vec![
            name(kind),
            refused_ms.unwrap_or("off").into(),
            format_number(median(&times), 2),
            format_number(slowest, 2),
        ]);
    }
    table.print(1);

    let names = (0u64..).map(|n| format!("key:{n}")).filter(|key| slot_of(key.as_bytes()) < MOVED_SLOTS);
    let keys: Vec<String> = names.take(options.keys as usize).collect();
    let round = |_| Ok([reshard(Kind::Redis, &keys)?, reshard(basalt, &keys)?]);
    let rounds = (0..options.rounds).map(round).collect::<Result<Vec<_>, Error>>()?;
    println!("{MOVED_SLOTS} slots with {} keys to another node and back, under a writer", keys.len());
    let mut table = Table::new(&["nodes", "seconds", "slowest write ms"]);
    for (n, kind) in [Kind::Redis, basalt].into_iter().enumerate() {
        let figure = |at: usize| format_number(median(&rounds.iter().map(|round| round[n][at]).collect::<Vec<_>>()), 1);
        table.row(vec![name(kind), figure(0), figure(1)]);
    }
    table.print(1);
    Ok(())
}
