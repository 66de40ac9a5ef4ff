//! Measures a full sync from a filled primary to an empty replica: its duration when idle and under writes, the
//! writers' latency, and the primary's peak memory.

use crate::common::node::Info;
use crate::common::{Kind, Node, proc};
use crate::load::{Until, Writers, fill, peak};
use crate::stats::{Table, format_number, median};
use crate::{Error, Options, name};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(300);
/// How long the writers run before the sync begins, to measure their baseline latency.
const LEAD: Duration = Duration::from_secs(1);

const DIRECTIVES: &[(&str, &str)] = &[("repl-timeout", "60"), ("client-output-buffer-limit", "replica 0 0 0")];

/// Syncs a new empty replica from `primary`. Returns the start time and the time at which the link came up.
fn sync(primary: &Node, replica: Kind, load: &str) -> Result<(Instant, Instant), Error> {
    let replica = Node::start(replica, &[DIRECTIVES, &[("repl-diskless-load", load)]].concat());
    let start = Instant::now();
    replica.replicate(primary.port);
    loop {
        if Info::of(replica.port)?.link_up() {
            return Ok((start, Instant::now()));
        }
        if start.elapsed() > TIMEOUT {
            return Err(format!("no link after {TIMEOUT:?}; the replica's log:\n{}", replica.log()).into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[derive(Default)]
struct Samples {
    rest_s: Vec<f64>,
    busy_s: Vec<f64>,
    before_p99: Vec<f64>,
    p99: Vec<f64>,
    worst: Vec<f64>,
    memory: Vec<f64>,
}

/// Measures a sync while clients write.
fn busy(primary: &Node, replica: Kind, options: &Options, samples: &mut Samples) -> Result<(), Error> {
    let stop = AtomicBool::new(false);
    let writers = Writers::new(primary.port, options.clients, 1, options.keys);
    let pid = primary.server().pid();
    let before = proc::rss(pid);
    let (writes, begun, synced, most) = std::thread::scope(|scope| {
        let writing = scope.spawn(|| writers.run(&Until::Flag(&stop)).map_err(|e| e.to_string()));
        let begun = Instant::now();
        std::thread::sleep(LEAD);
        let (synced, most) = peak(pid, || sync(primary, replica, &options.load));
        stop.store(true, Ordering::Relaxed);
        let writes = writing.join().map_err(|_| "the writers have panicked")?;
        Ok::<_, Error>((writes?, begun, synced?, most))
    })?;
    let (lead, during) = (writes.latency(begun, synced.0), writes.latency(synced.0, synced.1));
    // Pages copied for redis-server's child are in addition to the parent's. Basalt does not fork, and reports 0.
    let copied = primary.info().number("rdb_last_cow_size").max(0) as u64;
    samples.busy_s.push((synced.1 - synced.0).as_secs_f64());
    samples.before_p99.push(lead.p99_ms);
    samples.p99.push(during.p99_ms);
    samples.worst.push(during.worst_ms);
    samples.memory.push((most + copied) as f64 / before as f64);
    if during.count == 0 {
        return Err("nothing was answered during the sync".into());
    }
    Ok(())
}

pub(crate) fn run(options: &Options) -> Result<(), Error> {
    let basalt = Kind::Basalt(options.shards);
    let primaries = [Node::start(Kind::Redis, DIRECTIVES), Node::start(basalt, DIRECTIVES)];
    for primary in &primaries {
        fill(primary.port, options.keys)?;
    }
    let [redis, own] = &primaries;
    let pairs = [(redis, Kind::Redis), (own, basalt), (own, Kind::Redis), (redis, basalt)];
    let mut all: Vec<Samples> = pairs.iter().map(|_| Samples::default()).collect();
    for _ in 0..options.rounds {
        for ((primary, replica), samples) in pairs.iter().zip(&mut all) {
            let (from, to) = sync(primary, *replica, &options.load)?;
            samples.rest_s.push((to - from).as_secs_f64());
            busy(primary, *replica, options, samples)?;
        }
    }
    println!(
        "full sync of {} keys, replicas load {}, {} writers; {} rounds",
        options.keys, options.load, options.clients, options.rounds
    );
    let mut table = Table::new(&[
        "primary",
        "replica",
        "at rest s",
        "with writers s",
        "their p99 before ms",
        "during ms",
        "worst ms",
        "peak memory / before",
    ]);
    for ((primary, replica), samples) in pairs.iter().zip(&all) {
        table.row(vec![
            name(primary.kind),
            name(*replica),
            format_number(median(&samples.rest_s), 2),
            format_number(median(&samples.busy_s), 2),
            format_number(median(&samples.before_p99), 2),
            format_number(median(&samples.p99), 2),
            format_number(median(&samples.worst), 1),
            format_number(median(&samples.memory), 2),
        ]);
    }
    table.print(2);
    Ok(())
}
