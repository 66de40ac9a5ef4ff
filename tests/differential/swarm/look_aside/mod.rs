//! A look-aside cache in a container, whose contents turn over several times. A seed chooses its size, its policy, the
//! disturbances, and what else the application does (`behaviours.rs`). After each step, `audit.rs` checks:
//!
//! | check | rule |
//! |---|---|
//! | conservation | Over any interval, the bytes evicted are at most twice the bytes written, plus 5 % of the capacity, any lowering of the limit, and the fixed size of new connections. |
//! | fullness | At rest, a cache that has evicted is at least 90 % full. Its limit is below `maxmemory` only if the container is nearly full. |
//! | service | Hot keys stay, no write gets OOM, and no client is closed. |
//! | bounds | Resident memory stays within the container's limit on the primary, on a replica, and in a restart. |

mod audit;
mod behaviours;
mod items;

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::checks;
use super::client::{Client, Interrupted};
use super::disturbances::{Disturbance, disturb};
use super::nodes::{Nodes, PATIENCE};
use super::plan::{Plan, Topology, always_has_tier, half_of, one_of};
use crate::common::{Rng, raise_open_files, skip_part, wait_up_to};
use crate::differential::generator::{Args, words};
use audit::Audit;
use behaviours::{Behaviour, IdlePool, POOL_CONNECTIONS};
use items::{Class, Item};

const MIB: i64 = 1 << 20;
/// Pairs of a container's limit and `maxmemory`, in MiB.
const BUDGETS: &[(i64, i64)] = &[(128, 80), (128, 80), (192, 64), (192, 64), (256, 192), (512, 384)];
/// A container allows one shard for this much memory above `maxmemory`.
const SHARD_MIB: i64 = 16;
const TURNOVERS: i64 = 3;
const STEPS_PER_TURNOVER: i64 = 3;
const WORKERS: usize = 3;
const HOT_KEYS: usize = 100;
/// LRU counts seconds, so it can tell hot keys only from those unused for this long.
const LRU_RESOLUTION: Duration = Duration::from_millis(1100);

#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub container_bytes: i64,
    pub maxmemory: i64,
}

impl Budget {
    pub(super) fn tier_bytes(self) -> i64 {
        2 * self.maxmemory
    }

    /// Returns the memory in transit on which an application can rely, with all its connections open.
    fn headroom_bytes(self) -> i64 {
        (self.container_bytes / 4 * 3 - 32 * MIB - self.maxmemory).max(self.container_bytes / 16)
    }
}

/// Chooses nodes with equal settings and the thresholds of a release build.
pub(super) fn plan(seed: u64) -> Plan {
    let rng = &mut Rng::new(seed);
    let has_tier = seed % 3 == 2 || always_has_tier();
    // A tier multiplies the data, so it comes with the small budgets.
    let (container_mib, maxmemory_mib) = rng.pick(if has_tier { &BUDGETS[..4] } else { BUDGETS });
    let shards = rng.pick(&[1, 2, 4, 8]).min((container_mib - maxmemory_mib) / SHARD_MIB) as usize;
    let (topology, nodes) = rng.pick(&[(Topology::Single, 1), (Topology::Replica, 2)]);
    let policies =
        "allkeys-lru|allkeys-lfu|allkeys-adaptive|allkeys-random|volatile-lru|volatile-adaptive|volatile-ttl";
    Plan {
        topology,
        budget: Some(Budget { container_bytes: container_mib * MIB, maxmemory: maxmemory_mib * MIB }),
        eviction: Some(one_of(rng, policies)),
        balance: one_of(rng, "no|no|yes"),
        saves: rng.chance(2),
        fsync: rng.chance(5).then_some("everysec"),
        disturbances: half_of(rng, Disturbance::ALL),
        max_value_bytes: (maxmemory_mib * rng.pick(&[1000, 2000])) as usize,
        has_tier,
        ..Plan::plain(seed, &vec![shards; nodes])
    }
}

pub(super) fn run(nodes: &Nodes) {
    let plan = nodes.plan;
    let rng = &mut Rng::new(!plan.seed);
    let behaviours = choose_behaviours(rng);
    nodes.start_all();
    let app = &Application::start(nodes, rng);
    let mut audit = Audit::new(app);
    audit.judge("filling".to_owned(), || app.serve(app.evictable_bytes, rng));
    let mut step_end = Instant::now();
    let mut left_bytes = TURNOVERS * STEPS_PER_TURNOVER * app.step_bytes();
    for step in 0.. {
        if left_bytes <= 0 {
            break;
        }
        let bytes = app.step_bytes();
        left_bytes -= bytes;
        if app.policy().ends_with("lru") {
            std::thread::sleep(LRU_RESOLUTION.saturating_sub(step_end.elapsed()));
        }
        let beside = rng.chance(3).then(|| rng.pick(&behaviours));
        let disturbance = (!plan.disturbances.is_empty()).then(|| rng.pick(&plan.disturbances));
        audit.judge(format!("traffic with {beside:?} and {disturbance:?}"), || {
            app.step(bytes, beside, disturbance, rng)
        });
        step_end = Instant::now();
        // Without traffic, few bytes are written, so few may be evicted.
        if let Some(behaviour) = behaviours.get(step) {
            audit.judge(format!("{behaviour:?}"), || {
                app.heat(rng);
                _ = behaviour.run(app, rng);
            });
        }
    }
    audit.judge("the end".to_owned(), || {
        let pool = app.stock().pool.take();
        if let Some(pool) = pool {
            pool.close(nodes);
        }
        checks::assert_clients_are_gone(nodes);
        assert_replica_is_equal(nodes, app.budget);
        disturb(nodes, Disturbance::RestartPrimary, rng);
    });
    audit.finish();
}

fn assert_replica_is_equal(nodes: &Nodes, budget: Budget) {
    let [first, second] = &nodes.all[..] else { return };
    // The comparison itself could evict keys.
    nodes.primary().ok("CONFIG SET maxmemory 0");
    checks::wait_while_replicas_catch_up(nodes);
    // Comparing key by key takes much longer.
    let digest = first.cmd("DEBUG DIGEST");
    if digest.is_error() || digest != second.cmd("DEBUG DIGEST") {
        checks::assert_replicas_are_equal(nodes);
    }
    nodes.primary().ok(&format!("CONFIG SET maxmemory {}", budget.maxmemory));
}

/// Returns two thirds of the behaviours, in random order.
fn choose_behaviours(rng: &mut Rng) -> Vec<Behaviour> {
    let mut behaviours = Behaviour::ALL.to_vec();
    behaviours.sort_by_cached_key(|_| rng.next());
    behaviours.truncate(Behaviour::ALL.len() * 2 / 3);
    let files = 2 * POOL_CONNECTIONS as u64;
    if raise_open_files(files) < files {
        skip_part("too few open files are allowed for a pool of connections");
        behaviours.retain(|behaviour| !matches!(behaviour, Behaviour::Pool));
    }
    behaviours
}

/// Runs `work` on a thread per input, and passes a panic on with its message.
fn side_by_side<T: Send>(inputs: impl IntoIterator<Item = T>, work: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        let threads: Vec<_> = inputs.into_iter().map(|input| scope.spawn(|| work(input))).collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    });
}

/// What the application has in the cache.
#[derive(Default)]
struct Stock {
    /// The items that were present at the last rest, or have been written since.
    items: BTreeSet<Item>,
    /// The bytes written since the last rest.
    written_bytes: i64,
    pool: Option<IdlePool>,
}

struct Application<'a> {
    nodes: &'a Nodes<'a>,
    budget: Budget,
    /// The capacity that permanent keys leave.
    evictable_bytes: i64,
    hot: Vec<Item>,
    stock: Mutex<Stock>,
}

impl<'a> Application<'a> {
    /// Stores the permanent keys, if the policy spares such keys.
    fn start(nodes: &'a Nodes<'a>, rng: &mut Rng) -> Application<'a> {
        let plan = nodes.plan;
        let budget = plan.budget.expect("the plan of a cache");
        let capacity_bytes = audit::capacity_bytes(budget, plan.has_tier);
        let permanent_bytes = if plan.may_evict(false) { 0 } else { budget.maxmemory * rng.pick(&[30, 75]) / 100 };
        let hot = (0..HOT_KEYS).map(|_| Item::any(Class::Hot, 4000, rng)).collect();
        let evictable_bytes = capacity_bytes - permanent_bytes;
        let app = Application { nodes, budget, evictable_bytes, hot, stock: Mutex::default() };
        while checks::data_bytes(nodes) < permanent_bytes {
            let items: Vec<Item> = (0..100).map(|_| Item::any(Class::Permanent, plan.max_value_bytes, rng)).collect();
            app.retry(0, |client| client.ask_all(app.writes(&items)));
        }
        app
    }

    fn policy(&self) -> &'static str {
        self.nodes.plan.eviction.expect("the plan of a cache")
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        self.stock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Repeats `work` on a new connection until no outage interrupts it.
    fn retry<T>(&self, seed: u64, mut work: impl FnMut(&mut Client) -> Result<T, Interrupted>) -> T {
        let mut result = None;
        wait_up_to(2 * PATIENCE, "the application is served", || {
            result = Client::connect(self.nodes, &mut Rng::new(seed)).and_then(|mut client| work(&mut client)).ok();
            result.is_some()
        });
        result.expect("the wait has ended")
    }

    /// Counts the items as written, and returns the commands that write them.
    fn writes(&self, items: &[Item]) -> Vec<Args> {
        self.stock().items.extend(items);
        self.stock().written_bytes += items.iter().map(Item::bytes).sum::<i64>();
        items.iter().flat_map(Item::write).collect()
    }

    /// Reads the items, and stores the missing ones.
    fn look_up(&self, client: &mut Client, items: &[Item]) -> Result<(), Interrupted> {
        let replies = client.ask_all(items.iter().map(Item::read).collect())?;
        let missing = items.iter().zip(&replies).filter(|(item, reply)| !item.is_hit(reply));
        client.ask_all(self.writes(&missing.map(|(item, _)| *item).collect::<Vec<_>>())).map(drop)
    }

    /// Restores the hot keys, and uses them often enough for any policy.
    fn heat(&self, rng: &mut Rng) {
        let touch = words(&self.hot.iter().fold("TOUCH".to_owned(), |line, item| format!("{line} {}", item.key())));
        self.retry(rng.next(), |client| {
            self.look_up(client, &self.hot)?;
            client.ask_all(vec![touch.clone(); 30])
        });
    }

    /// Looks up new items of about `bytes` in all, and among them recent and hot ones.
    fn serve(&self, bytes: i64, rng: &mut Rng) {
        side_by_side([(); WORKERS].map(|()| Rng::new(rng.next())), |mut rng| {
            let mut left_bytes = bytes / WORKERS as i64;
            let mut recent = Vec::new();
            self.retry(rng.next(), |client| {
                while left_bytes > 0 {
                    let new = [(); 40].map(|()| Item::any(Class::Ordinary, self.nodes.plan.max_value_bytes, &mut rng));
                    recent.extend(new);
                    self.look_up(client, &[&new[..], &[(); 4].map(|()| rng.pick(&recent))].concat())?;
                    left_bytes -= new.iter().map(Item::bytes).sum::<i64>();
                    // An evicted hot key stays missing until the audit has seen that.
                    client.ask_all((0..8).map(|_| rng.pick(&self.hot).read()).collect())?;
                }
                Ok(())
            });
        });
    }

    /// Returns how much the next step writes. Most ordinary items must outlast it, or hot keys would not be the hottest.
    fn step_bytes(&self) -> i64 {
        let bytes: i64 = self.stock().items.iter().filter(|item| item.class == Class::Ordinary).map(Item::bytes).sum();
        bytes.max(self.evictable_bytes / 2) / STEPS_PER_TURNOVER
    }

    /// Replaces a part of the cache.
    fn step(&self, bytes: i64, behaviour: Option<Behaviour>, disturbance: Option<Disturbance>, rng: &mut Rng) {
        self.heat(rng);
        let jobs: [&(dyn Fn(&mut Rng) + Sync); 3] =
            [&|rng| self.serve(bytes, rng), &|rng| _ = behaviour.map(|behaviour| behaviour.run(self, rng)), &|rng| {
                _ = disturbance.inspect(|disturbance| disturb(self.nodes, *disturbance, rng))
            }];
        side_by_side(jobs.map(|job| (job, Rng::new(rng.next()))), |(job, mut rng)| job(&mut rng));
        self.nodes.all.iter().for_each(|node| node.hurry_snapshots());
    }
}
