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
//! | `users.rs` | acknowledge only changes of users that all members of a group then have |
//!
//! A client may be closed or refused only while a disturbance explains that. A wrong or missing reply always fails.
//!
//! Those are the *mixed* runs. `look_aside/` checks a cache under pressure, and `scenes/` sets up rare races.
//!
//! By default, each of these parts does a fixed amount of work on fixed seeds. A seed fixes all choices but not the
//! timing, so a rare fault may need several repeats. `tests/README.md` lists the variables.

mod cache;
mod checks;
mod client;
mod compared;
mod coverage;
mod disturbances;
mod ledger;
mod look_aside;
mod messages;
mod nodes;
mod noise;
mod plan;
mod rereading;
mod scenes;
mod templates;
mod users;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::tls::Pki;
use crate::common::{Rng, amount, is_test_build, seed, skip_part, wait_up_to};
use client::Interrupted;
use compared::References;
use coverage::Coverage;
use ledger::Ledger;
use nodes::{Nodes, PATIENCE};
use plan::Plan;
use rereading::Reads;
use scenes::Scene;
use users::Users;

/// The seeds of the default run.
const MIXED_SEEDS: &[u64] = &[2, 3, 13, 15, 19, 26, 39];
const LOOK_ASIDE_SEEDS: &[u64] = &[192, 112, 24, 2];
/// Among new seeds, one in this many runs a look-aside cache, and another plays a scene.
const SEEDS_PER_CYCLE: u64 = 8;
/// A run of this length must reach every rare path.
const LONG_SECONDS: u64 = 3600;
const ROUNDS: usize = 2;

#[derive(Clone, Copy)]
enum Part {
    Mixed,
    LookAside,
    Scene(&'static Scene),
}

impl Part {
    fn of_new_seed(seed: u64) -> Part {
        match seed % SEEDS_PER_CYCLE {
            0 => Part::LookAside,
            1 => Part::Scene(&scenes::ALL[(seed / SEEDS_PER_CYCLE) as usize % scenes::ALL.len()]),
            _ => Part::Mixed,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Part::Mixed => "mixed",
            Part::LookAside => "look-aside",
            Part::Scene(scene) => scene.name,
        }
    }

    fn default_seeds(self) -> &'static [u64] {
        match self {
            Part::Mixed => MIXED_SEEDS,
            Part::LookAside => LOOK_ASIDE_SEEDS,
            Part::Scene(_) => &[1],
        }
    }

    fn run(self, seed: u64, pki: &Pki, coverage: &mut Coverage) {
        println!("BASALT_SWARM_PARTS={} BASALT_TEST_SEED={seed}", self.name());
        let began = Instant::now();
        let plan = match self {
            Part::Mixed => Plan::new(seed),
            Part::LookAside => look_aside::plan(seed),
            Part::Scene(scene) => (scene.plan)(seed),
        };
        let nodes = &Nodes::new(&plan, pki);
        match self {
            Part::Mixed => run_mixed(nodes),
            Part::LookAside => look_aside::run(nodes),
            Part::Scene(scene) => scene.run(nodes),
        }
        coverage.add(nodes);
        println!("passed in {:.1?}", began.elapsed());
    }
}

#[test]
fn every_reply_is_right() {
    let (pki, coverage) = (&Pki::new(), &mut Coverage::default());
    let names = std::env::var("BASALT_SWARM_PARTS").ok();
    let is_chosen = |part: &Part| names.as_ref().is_none_or(|names| names.split(',').any(|name| name == part.name()));
    let parts: Vec<Part> =
        scenes::ALL.iter().map(Part::Scene).chain([Part::Mixed, Part::LookAside]).filter(is_chosen).collect();
    assert!(!parts.is_empty(), "BASALT_SWARM_PARTS names no part");
    let given_seed = std::env::var_os("BASALT_TEST_SEED").map(|_| seed());
    let seconds = amount("BASALT_SWARM_SECONDS", 0) as u64;
    if seconds > 0 {
        let began = Instant::now();
        let seeds = (seed()..).take_while(|_| began.elapsed().as_secs() < seconds);
        for (part, seed) in seeds.map(|seed| (Part::of_new_seed(seed), seed)).filter(|(part, _)| is_chosen(part)) {
            part.run(seed, pki, coverage);
        }
    } else {
        for part in parts {
            let seeds = given_seed.as_ref().map_or(part.default_seeds(), std::slice::from_ref);
            seeds.iter().for_each(|seed| part.run(*seed, pki, coverage));
        }
    }
    if !is_test_build() {
        return skip_part("needs the test build to count rare paths");
    }
    coverage.print();
    if seconds >= LONG_SECONDS && names.is_none() && !plan::always_has_tier() {
        let missed = coverage.rarer_than(1, &coverage::rare_paths());
        assert!(missed.is_empty(), "no seed has reached {missed:?}");
    }
}

fn run_mixed(nodes: &Nodes) {
    let plan = nodes.plan;
    let mut rng = Rng::new(!plan.seed);
    nodes.start_all();
    let (references, empty_bytes) = (References::start(plan), checks::data_bytes(nodes));
    let mut ledgers: Vec<Ledger> = (0..plan.ledgers).map(|number| Ledger::new(number, &mut rng)).collect();
    cache::run(nodes, &mut Rng::new(plan.seed.rotate_left(32)));
    noise::fill(nodes, &mut rng);
    let reads = (plan.rereaders > 0).then(|| Reads::prepare(nodes, &mut rng).ok()).flatten().unwrap_or_default();
    let mut users = Users::default();
    for _ in 0..ROUNDS {
        disturbances::limit_memory(nodes, &mut rng);
        run_round(nodes, &references, &reads, &mut ledgers, &mut users, &mut rng);
        disturbances::end_shortage(nodes);
        checks::assert_clients_are_gone(nodes);
        checks::assert_data_fits(nodes);
        ledgers.iter_mut().for_each(|ledger| ledger.read_all(nodes));
        checks::assert_replicas_are_equal(nodes);
        if plan.shares_users() {
            users.assert_all_members_agree(nodes);
        }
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

    /// Waits until the clients' work has reached `total`, or a client has failed.
    fn wait_for_work(&self, total: usize) {
        let work = || self.nodes.work.load(Ordering::Relaxed);
        wait_up_to(2 * PATIENCE, "the clients make progress", || work() >= total || self.is_over());
    }

    /// Runs one connection after another until the round is over.
    fn repeat(&self, seed: u64, mut connection: impl FnMut(&mut Rng) -> Result<(), Interrupted>) {
        let _end = End(self);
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

fn run_round(
    nodes: &Nodes,
    references: &References,
    reads: &Reads,
    ledgers: &mut [Ledger],
    users: &mut Users,
    rng: &mut Rng,
) {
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
        let seed = rng.next();
        if plan.shares_users() {
            scope.spawn(move || users.change_until_over(round, &mut Rng::new(!seed)));
        }
        disturbances::run(round, &mut Rng::new(seed));
    });
}
