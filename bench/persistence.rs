//! Compares persistence with redis-server's: `cargo bench --bench persistence -- [options]`.
//!
//! Servers take turns within each round, and each result is the median over the rounds. Files are in the temporary
//! directory (TMPDIR), and the page cache is not dropped. Basalt is cargo's build, or BASALT_TEST_SERVER. The peer is
//! `redis-server`, or REDIS_SERVER.

#[path = "../tests/common/mod.rs"]
mod common;
#[path = "replication/load.rs"]
#[allow(dead_code)] // only partly used
mod load;
#[path = "compare/stats.rs"]
#[allow(dead_code)] // only partly used
mod stats;

use clap::{Arg, ArgAction, Command, value_parser};
use common::conn::encode_into;
use common::{Kind, Node, Rng, wait_up_to};
use load::{Until, Writers, Writes};
use stats::{Table, format_number, median, percentile};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

type Error = Box<dyn std::error::Error>;

const VALUE_BYTES: usize = 64;
const CLIENTS: usize = 50;
const KEYS: u64 = 30_000;
/// Value size in the large data set. With keys and overhead, about 2000 entries take a megabyte.
const LARGE_VALUE_BYTES: usize = 480;
const RUN: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(600);

/// Measures all cases in turns, and prints a row of medians for each.
fn compare<C: std::fmt::Debug>(
    rounds: u64,
    head: &[&str],
    cases: &[C],
    measure: impl Fn(&C) -> Result<Vec<f64>, Error>,
) -> Result<(), Error> {
    let mut samples = vec![Vec::new(); cases.len()];
    for _ in 0..rounds {
        for (case, samples) in cases.iter().zip(&mut samples) {
            samples.push(measure(case)?);
        }
    }
    let mut table = Table::new(head);
    for (case, samples) in cases.iter().zip(&samples) {
        let column = |i: usize| format_number(median(&samples.iter().map(|row| row[i]).collect::<Vec<_>>()), 2);
        table.row(std::iter::once(format!("{case:?}")).chain((0..head.len() - 1).map(column)).collect());
    }
    table.print(1);
    Ok(())
}

/// Runs `work` while the writers write.
fn under_load<T>(node: &Node, writers: Writers, work: impl FnOnce() -> T) -> Result<(T, Writes), Error> {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let writing = scope.spawn(|| writers.run(&Until::Flag(&stop)).map_err(|error| error.to_string()));
        wait_for(node, "connected_clients", |clients| clients > CLIENTS as i64);
        let result = work();
        stop.store(true, Ordering::Relaxed);
        Ok((result, writing.join().map_err(|_| "the writers have panicked")??))
    })
}

fn wait_for(node: &Node, field: &str, is_reached: impl Fn(i64) -> bool) {
    wait_up_to(TIMEOUT, field, || {
        thread::sleep(Duration::from_millis(20));
        node.try_info().is_ok_and(|info| is_reached(info.number(field)))
    });
}

/// Returns the p99 latency, in milliseconds, of reads of keys that are not being written.
fn read_p99_ms(node: &Node) -> f64 {
    let (mut conn, began, mut took) = (node.conn(), Instant::now(), Vec::new());
    while began.elapsed() < RUN {
        let sent = Instant::now();
        conn.cmd(&format!("GET other:{}", took.len()));
        took.push(sent.elapsed().as_nanos() as u64);
        thread::sleep(Duration::from_micros(500));
    }
    took.sort_unstable();
    percentile(&took, 0.99) as f64 / 1e6
}

fn appends(rounds: u64, kinds: [Kind; 2], policy: &str, pipeline: usize) -> Result<(), Error> {
    let cases = kinds.map(|kind| [(kind, "off"), (kind, policy)]).concat();
    let head = [&format!("pipeline {pipeline}"), "thousand SETs/s", "CPU µs/SET", "p99 of reads ms"];
    compare(rounds, &head, &cases, |(kind, mode)| {
        let on = if *mode == "off" { "no" } else { "yes" };
        let node =
            Node::start(*kind, &[("appendonly", on), ("appendfsync", policy), ("auto-aof-rewrite-percentage", "0")]);
        load::fill(node.port, KEYS)?;
        let before = node.server().cpu();
        let (p99_ms, writes) =
            under_load(&node, Writers::new(node.port, CLIENTS, pipeline, KEYS), || read_p99_ms(&node))?;
        let (cpu_s, requests) = (node.server().cpu().since(before).total.as_secs_f64(), writes.requests as f64);
        Ok(vec![requests / writes.took.as_secs_f64() / 1e3, cpu_s * 1e6 / requests, p99_ms])
    })
}

/// Returns a stopped node whose `dump.rdb` has `keys` keys with incompressible values.
fn saved(keys: u64) -> Result<Node, Error> {
    const BATCH: u64 = 500;
    let mut node = Node::start(Kind::Basalt(2), &[("rdbcompression", "no")]);
    let (mut conn, mut rng) = (node.conn(), Rng::new(1));
    let noise = rng.bytes(1 << 20);
    for first in (0..keys).step_by(BATCH as usize) {
        let mut bytes = Vec::new();
        for number in first..first + BATCH {
            let value = &noise[rng.below(noise.len() - LARGE_VALUE_BYTES)..][..LARGE_VALUE_BYTES];
            encode_into(&mut bytes, &[b"SET", load::key(number).as_bytes(), value]);
        }
        conn.send_raw(&bytes)?;
        (0..BATCH).try_for_each(|_| conn.read().map(drop))?;
    }
    conn.set_timeout(TIMEOUT);
    conn.ok("SAVE");
    node.kill();
    Ok(node)
}

/// Starts a node from the snapshot of `saved`. Returns the node and the load time in seconds.
fn start_from(saved: &Node, kind: Kind) -> Result<(Node, f64), Error> {
    let mut node = Node::start(kind, &[]);
    node.kill();
    std::fs::hard_link(saved.file.with_file_name("dump.rdb"), node.file.with_file_name("dump.rdb"))?;
    let began = Instant::now();
    node.restart();
    wait_for(&node, "loading", |loading| loading == 0);
    Ok((node, began.elapsed().as_secs_f64()))
}

fn save_under_load(node: &Node, keys: u64) -> Result<Vec<f64>, Error> {
    let writers =
        Writers { value_bytes: LARGE_VALUE_BYTES, pipelines: 1 << 19, ..Writers::new(node.port, CLIENTS, 1, keys) };
    let ((lead, began, ended, memory), writes) = under_load(node, writers, || {
        let lead = Instant::now();
        thread::sleep(RUN);
        let (before, began) = (node.server().rss(), Instant::now());
        node.conn().ok("BGSAVE");
        let ((), most) = load::peak(node.server().pid(), || wait_for(node, "rdb_bgsave_in_progress", |on| on == 0));
        // Pages copied for redis-server's child process are in addition to the parent's.
        let copied = node.info().number("rdb_last_cow_size") as u64;
        (lead, began, Instant::now(), (most + copied) as f64 / before as f64)
    })?;
    if node.info().text("rdb_last_bgsave_status") != "ok" {
        return Err(format!("BGSAVE has failed:\n{}", node.log()).into());
    }
    let (before, during, seconds) =
        (writes.latency(lead, began), writes.latency(began, ended), (ended - began).as_secs_f64());
    let rate = during.count as f64 / seconds / (before.count as f64 / RUN.as_secs_f64());
    Ok(vec![seconds, memory, before.p99_ms, during.p99_ms, during.worst_ms, rate])
}

fn main() -> Result<(), Error> {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name).long(name).default_value(default).value_parser(value_parser!(u64).range(1..)).help(help)
    };
    let matches = Command::new("persistence")
        .arg(number("rounds", "3", "Number of rounds; results are medians"))
        .arg(number("shards", "1", "Shards of Basalt"))
        .arg(number("keys", "4000000", "Keys of the snapshot, 500 bytes each"))
        .arg(flag("always", "Only: appendfsync always, pipeline 1"))
        .arg(flag("everysec", "Only: appendfsync everysec, pipeline 16"))
        .arg(flag("start", "Only: the start from a snapshot"))
        .arg(flag("bgsave", "Only: BGSAVE while clients write"))
        .arg(flag("bench", "Passed by cargo bench, and not by cargo test").hide(true))
        .get_matches();
    if !matches.get_flag("bench") {
        return Ok(());
    }
    let [rounds, shards, keys] =
        ["rounds", "shards", "keys"].map(|name| *matches.get_one::<u64>(name).expect("a default"));
    let only = ["always", "everysec", "start", "bgsave"].map(|name| matches.get_flag(name));
    let [always, everysec, start, bgsave] = only.map(|wanted| wanted || !only.contains(&true));
    let kinds = [Kind::Basalt(shards as usize), Kind::Redis];
    println!("{}", stats::machine());
    if always {
        appends(rounds, kinds, "always", 1)?;
    }
    if everysec {
        appends(rounds, kinds, "everysec", 16)?;
    }
    if !start && !bgsave {
        return Ok(());
    }
    let saved = saved(keys)?;
    if start {
        compare(rounds, &["start", "s", "CPU s"], &kinds, |kind| {
            let (node, seconds) = start_from(&saved, *kind)?;
            Ok(vec![seconds, node.server().cpu().total.as_secs_f64()])
        })?;
    }
    if bgsave {
        let head = ["BGSAVE", "s", "peak memory / before", "p99 before ms", "during ms", "worst ms", "SETs / before"];
        compare(rounds, &head, &kinds, |kind| save_under_load(&start_from(&saved, *kind)?.0, keys))?;
    }
    Ok(())
}
