//! Measures failover time under three Sentinels, from killing a primary under write load to the next accepted write.

use crate::common::conn::{Conn, Reply};
use crate::common::sentinels::FAILOVER_TIMEOUT;
use crate::common::{Kind, Node, Sentinels, wait_until};
use crate::load::{Until, Writers};
use crate::stats::{Table, format_number, median};
use crate::{Error, Options, name};
use std::time::{Duration, Instant};

const KEYS: u64 = 10_000;
/// The Sentinels' `down-after-milliseconds`.
const DOWN_AFTER_MS: u32 = 1000;

/// Waits until one of the nodes accepts a write.
fn first_write(nodes: &[Node]) -> Result<(), Error> {
    let start = Instant::now();
    while start.elapsed() < FAILOVER_TIMEOUT {
        for node in nodes {
            let mut conn = node.conn();
            if conn.send(&["SET", "after", "1"]).is_ok() && matches!(conn.read(), Ok(Reply::Simple(_))) {
                return Ok(());
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Err("no node takes writes".into())
}

/// The Sentinel implementations to compare, with their `refused-after-milliseconds`.
const SENTINELS: [(Kind, Option<u32>); 3] =
    [(Kind::Redis, None), (Kind::Basalt(1), None), (Kind::Basalt(1), Some(300))];

fn measure(kind: Kind, (sentinel, refused_ms): (Kind, Option<u32>)) -> Result<f64, Error> {
    let mut primary = Node::start(kind, &[]);
    let replicas: Vec<Node> = (0..2).map(|_| Node::start(kind, &[])).collect();
    for replica in &replicas {
        replica.replicate(primary.port);
        wait_until("the replica's link is up", || replica.info().link_up());
    }
    let mut lines = format!("sentinel down-after-milliseconds group {DOWN_AFTER_MS}\n");
    lines.extend(refused_ms.map(|ms| format!("sentinel refused-after-milliseconds group {ms}")));
    let _sentinels = Sentinels::of([sentinel; 3], &primary, &replicas.iter().collect::<Vec<_>>(), &lines);
    let writers = Writers::new(primary.port, 4, 1, KEYS);
    std::thread::scope(|scope| {
        // The writers stop with an error when the primary is killed.
        scope.spawn(|| drop(writers.run(&Until::Sent(u64::MAX))));
        let mut conn = Conn::open(primary.port);
        conn.ok("SET there 1");
        wait_until("the writers write", || conn.cmd("DBSIZE").int() > 1000);
        primary.kill();
        let killed = Instant::now();
        first_write(&replicas)?;
        Ok(killed.elapsed().as_secs_f64())
    })
}

pub(crate) fn run(options: &Options) -> Result<(), Error> {
    let mut kinds = vec![(Kind::Redis, SENTINELS[0])];
    kinds.extend(SENTINELS.map(|sentinels| (Kind::Basalt(options.shards), sentinels)));
    let mut all: Vec<Vec<f64>> = vec![Vec::new(); kinds.len()];
    for _ in 0..options.rounds {
        for ((kind, sentinels), times) in kinds.iter().zip(&mut all) {
            times.push(measure(*kind, *sentinels)?);
        }
    }
    println!("three Sentinels, down-after-milliseconds 1000, two replicas; {} rounds", options.rounds);
    let mut table =
        Table::new(&["nodes", "Sentinels", "refused-after ms", "kill to first write s", "fastest", "slowest"]);
    for ((kind, (sentinel, refused_ms)), times) in kinds.iter().zip(&all) {
        let least = times.iter().copied().fold(f64::INFINITY, f64::min);
        let most = times.iter().copied().fold(0.0, f64::max);
        let refused = refused_ms.map_or_else(|| "off".to_owned(), |ms| ms.to_string());
        table.row(vec![
            name(*kind),
            name(*sentinel),
            refused,
            format_number(median(times), 2),
            format_number(least, 2),
            format_number(most, 2),
        ]);
    }
    table.print(1);
    Ok(())
}
