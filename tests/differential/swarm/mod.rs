//! The swarm test: a seed chooses nodes, thresholds, clients and disturbances, and every reply is checked.
//!
//! Each seed leaves a random half of the features out (`plan.rs`), so that the others meet often. A run has a few
//! rounds. In each, clients work side by side while the nodes are disturbed, and then all copies of the data are
//! compared (`checks.rs`).
//!
//! | client | its replies must |
//! |---|---|
//! | `cache.rs` | include no OOM while cold keys are left, and show that hot keys have stayed |
//! | `compared.rs` | equal those of Redis, or of a plain one-shard Basalt for commands that Redis 7.0 lacks |
//! | `ledger.rs` | show the last acknowledged version of each key, also across evictions, failovers and restarts |
//! | `messages.rs` | carry each published or queued message once and in order |
//! | `noise.rs` | be one per command, and show no half of an atomic write |
//! | `rereading.rs` | be the same in a long pipeline as alone |
//!
//! A client may be closed or refused only while a disturbance explains that. A wrong or missing reply always fails.
//!
//! By default, the seeds from 1 on run for a minute. `BASALT_SWARM_SECONDS` runs new seeds for that long, and
//! `BASALT_TEST_SEED` alone repeats one. A seed fixes all choices but not the timing, so a rare fault may need several
//! repeats. `BASALT_SWARM_TIER=1` gives every seed an SSD tier.

mod cache;
mod checks;
mod client;
mod compared;
mod coverage;
mod disturbances;
mod ledger;
mod messages;
mod nodes;
mod noise;
mod plan;
mod rereading;
mod templates;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::tls::Pki;
use crate::common::{Rng, seed};
use client::Interrupted;
use compared::References;
use ledger::Ledger;
use nodes::Nodes;
use plan::Plan;
use rereading::Reads;

const DEFAULT_SECONDS: u64 = 60;
/// A run of this length must reach every rare path. The rarest take about 150 seeds on average.
const LONG_SECONDS: u64 = 3600;
const ROUNDS: usize = 2;
/// The least length of a round. It also lasts until its disturbances have ended.
const ROUND_TIME: Duration = Duration::from_millis(900);

#[test]
fn every_reply_is_right() {
    let seconds = std::env::var("BASALT_SWARM_SECONDS").ok().map(|text| text.parse().expect("a number of seconds"));
    let (first, seconds) = match seconds {
        None if std::env::var_os("BASALT_TEST_SEED").is_none() => (1, DEFAULT_SECONDS),
        _ => (seed(), seconds.unwrap_or(0)),
    };
    let (began, pki, mut reached) = (Instant::now(), Pki::new(), BTreeMap::new());
    for seed in first.. {
        let (plan, start) = (Plan::new(seed), Instant::now());
        let nodes = Nodes::new(&plan, &pki);
        run(&nodes);
        coverage::count_rare_paths(&nodes, &mut reached);
        println!("seed {seed}: {} replies in {:.1?}", nodes.replies.load(Ordering::Relaxed), start.elapsed());
        if began.elapsed().as_secs() >= seconds {
            println!("{} seeds in {:.0?}; seeds per rare path: {reached:#?}", seed - first + 1, began.elapsed());
            if seconds >= LONG_SECONDS && !plan::always_has_tier() && nodes.has_hooks.load(Ordering::Relaxed) {
                coverage::assert_all_reached(&reached);
            }
            return;
        }
    }
}

fn run(nodes: &Nodes) {
    let plan = nodes.plan;
    let mut rng = Rng::new(!plan.seed);
    nodes.start_all();
    let (references, empty_bytes) = (References::start(plan), checks::data_bytes(nodes));
    let mut ledgers: Vec<Ledger> = (0..plan.ledgers).map(|number| Ledger::new(number, &mut rng)).collect();
    cache::run(nodes, &mut Rng::new(plan.seed.rotate_left(32)));
    noise::fill(nodes, &mut rng);
    let reads = (plan.rereaders > 0).then(|| Reads::prepare(nodes, &mut rng).ok()).flatten().unwrap_or_default();
    for _ in 0..ROUNDS {
        disturbances::limit_memory(nodes, &mut rng);
        run_round(nodes, &references, &reads, &mut ledgers, &mut rng);
        disturbances::end_shortage(nodes);
        checks::assert_clients_are_gone(nodes);
        checks::assert_data_fits(nodes);
        ledgers.iter_mut().for_each(|ledger| ledger.read_all(nodes));
        checks::assert_replicas_are_equal(nodes);
    }
    if rng.chance(3) {
        checks::assert_backup_is_equal(nodes, &mut rng);
    }
    if plan.has_files() {
        checks::assert_files_are_equal(nodes, &mut rng);
    } else {
        checks::assert_flush_frees_the_data(nodes, empty_bytes);
    }
}

/// What the clients of a round share.
struct Round<'a> {
    nodes: &'a Nodes<'a>,
    is_over: AtomicBool,
}

impl Round<'_> {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Runs one connection after another until the round is over.
    fn repeat(&self, seed: u64, mut connection: impl FnMut(&mut Rng) -> Result<(), Interrupted>) {
        let mut seeds = Rng::new(seed);
        while !self.is_over() {
            if connection(&mut Rng::new(seeds.next())).is_err() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

/// Ends a round when it is dropped, also by a panic.
struct End<'a>(&'a Round<'a>);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

fn run_round(nodes: &Nodes, references: &References, reads: &Reads, ledgers: &mut [Ledger], rng: &mut Rng) {
    let (round, plan) = (&Round { nodes, is_over: AtomicBool::new(false) }, nodes.plan);
    references.reuse_databases();
    std::thread::scope(|scope| {
        let _end = End(round);
        let mut seeds = std::iter::repeat_with(|| rng.next());
        for (ledger, seed) in ledgers.iter_mut().zip(&mut seeds) {
            scope.spawn(move || round.repeat(seed, |rng| ledger.run(round, rng)));
        }
        for seed in seeds.by_ref().take(plan.compared) {
            scope.spawn(move || round.repeat(seed, |rng| compared::run(round, references, rng)));
        }
        for seed in seeds.by_ref().take(plan.noisy) {
            scope.spawn(move || round.repeat(seed, |rng| noise::run(round, rng)));
        }
        for seed in seeds.by_ref().take(plan.rereaders) {
            scope.spawn(move || round.repeat(seed, |rng| reads.run(round, rng)));
        }
        for seed in seeds.take(plan.messengers) {
            scope.spawn(move || round.repeat(seed, |rng| messages::run(round, rng)));
        }
        disturbances::run(nodes, &mut Rng::new(rng.next()));
    });
}
