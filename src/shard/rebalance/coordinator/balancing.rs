//! Load balancing (`shards-balance`): a task on the first shard measures the shards, consults the [`Balancer`], and
//! starts moves of slots (`slot_moves.rs`) and connections (`shard/rebalance/client_moves.rs`).
//!
//! Invariants
//! - No measurement spans a slot move.
//! - A shard that still has slots counts as active, even after a partial move.
//! - A move required by the configuration is retried until it succeeds. The balancer's own moves have bounded retries
//!   (`balance/retry.rs`).

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::info;

use super::cpu_gauge::CpuGauge;
use super::polling::PollingDriver;
use super::slot_moves::{
    MoveUrgency, add_shards, find_large_slots, move_slots, retire_unused_shards, set_active_shards,
};
use crate::balance::{Balancer, Decision, LoadMetrics, MIN_CPUS_FOR_BALANCING, Sample, StepRetries};
use crate::base::memory;
use crate::base::random::random_u64;
use crate::commands::{Error, Outcome};
use crate::config::Balance;
use crate::runtime::Core;
use crate::shard::data::Data;
use crate::shard::mesh::tasks::{ask, on_all};
use crate::shard::role::Role;
use crate::shard::server::reconfigure;
use crate::shard::{Env, Shard, Shared};
use crate::slots::{SLOTS, SlotMap};

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before retrying a move that the configuration requires. Each attempt may stall clients.
const REQUIRED_MOVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of steps in which connections are spread after the shard count changes. `SPREAD_PAUSE` follows each step.
const SPREAD_STEPS: usize = 4;
const SPREAD_PAUSE: Duration = Duration::from_millis(20);
/// Interval between counts of idle CPUs under steady load. `/proc/stat` is slow to read on large machines.
const IDLE_CPU_CHECK_INTERVAL_MS: u128 = 1_000;
/// For load balancing, a replication stream counts as this many clients, because the stream never waits for replies.
const STREAM_WEIGHT_IN_CLIENTS: f64 = 256.0;
/// Interval at which the slots classified as too large to move are measured again. A slot that has shrunk but is still
/// pinned to its shard could otherwise block a rebalancing.
const LARGE_SLOT_CHECK_INTERVAL_MS: u64 = 2_000;
/// Number of slots that each round of `shards-balance shuffle` pins to a shard.
const SLOTS_PINNED_PER_SHUFFLE: usize = 2;

const SLOT_TOO_LARGE_ERROR: Error =
    Error::text("BUSY slots cannot move: one has so many keys that clients would wait too long");

struct Driver {
    core: Rc<Core<Shard>>,
    shared: Arc<Shared>,
    balancer: Balancer,
    gauge: CpuGauge,
    /// Time of the last load measurement, or `None` if a later change has made that measurement obsolete.
    measured: Option<Instant>,
    /// The CPU time that a snapshot took in that measurement.
    snapshot_time: Duration,
    /// Whether a slot move required by the configuration stopped halfway.
    is_unfinished: bool,
    /// The value of `shards-balance` in the previous balancing round.
    mode: Balance,
    /// Time of the last search for slots that are too large to move.
    large_slots_ms: u64,
    /// Number of shards whose listeners are open. The remaining shards get no slots. Opening their listeners is retried
    /// at `listen_at_ms`.
    listening: usize,
    listen_at_ms: u64,
}

/// Starts the balancing task unless it is running. A node that has only ever had one shard does not run it.
pub(crate) fn start(core: &Rc<Core<Shard>>) {
    if !core.with(|shard, _| std::mem::replace(&mut shard.coordinator.is_balancing, true)) {
        core.tasks.spawn(run_balancing_loop(core.clone()));
    }
}

/// Runs balancing rounds for the lifetime of the node.
async fn run_balancing_loop(core: Rc<Core<Shard>>) {
    let (shared, mode, listening) =
        core.with(|shard, _| (shard.env.shared.clone(), shard.env.config.balance(), shard.env.shards()));
    let mut driver = Driver {
        core,
        shared,
        balancer: Balancer::default(),
        gauge: CpuGauge::default(),
        measured: None,
        snapshot_time: Duration::ZERO,
        is_unfinished: false,
        mode,
        large_slots_ms: 0,
        listening,
        listen_at_ms: 0,
    };
    let mut polling = PollingDriver::default();
    loop {
        let pause = if driver.is_unfinished { REQUIRED_MOVE_RETRY_DELAY } else { ROUND_INTERVAL };
        driver.core.tasks.sleep_about(pause).await;
        polling.round(&driver.core, &driver.shared).await;
        driver.round().await;
        if !driver.is_unfinished {
            retire_unused_shards(&driver.core).await;
        }
    }
}

impl Driver {
    async fn round(&mut self) {
        let measured = self.measured.take();
        if self.core.with(|shard, _| shard.data.is_loading() || shard.env.role == Role::Restoring) {
            return;
        }
        if self.core.with(|shard, _| shard.coordinator.pending_shards.is_some() && !shard.data.snapshots().is_running())
        {
            return self.add_shards().await;
        }
        if self.listening < self.shards() && self.now_ms() >= self.listen_at_ms {
            return self.open_missing_listeners().await;
        }
        let config = self.core.with(|shard, _| shard.env.config.clone());
        let (allowed, active) = (config.active_shards(self.listening), self.shared.active_shards());
        let is_turned_off =
            std::mem::replace(&mut self.mode, config.balance()) != Balance::No && self.mode == Balance::No;
        if self.is_unfinished || is_turned_off || !allowed.contains(&active) {
            let active = active.clamp(*allowed.start(), *allowed.end());
            self.balancer = Balancer::default();
            self.steer_clients_from_isolating_shard();
            if self.mode == Balance::Yes {
                self.update_large_slots().await;
            }
            let slots = self.balancer.plan(active, self.shards());
            let decision = Decision { active, slots, reason: "the configuration has changed".into() };
            self.is_unfinished = !self.apply_decision(decision, MoveUrgency::Required).await;
            return;
        }
        match config.balance() {
            Balance::No => self.move_connections(active, vec![0.0; active]).await,
            Balance::Shuffle => self.shuffle().await,
            Balance::Yes => {
                if !self.balancer.large_slots().is_empty()
                    && self.now_ms() >= self.large_slots_ms + LARGE_SLOT_CHECK_INTERVAL_MS
                {
                    self.update_large_slots().await;
                }
                let Some((sample, busy)) = self.sample(measured).await else { return };
                let slots = self.core.with(|shard, _| shard.env.slots.clone());
                if self
                    .core
                    .with(|shard, _| is_load_representative(&shard.env, &shard.data, &sample, self.snapshot_time))
                    && let Some(decision) = self.balancer.decide(&sample, &slots, allowed)
                {
                    self.try_decision(decision).await;
                    if self.shared.active_shards() != active {
                        self.spread_connections().await;
                    } else {
                        self.move_connections(0, busy).await;
                    }
                    self.sample(None).await;
                } else {
                    self.move_connections(0, busy).await;
                }
            }
        }
    }

    async fn add_shards(&mut self) {
        let before = self.shards();
        match add_shards(&self.core).await {
            Ok(()) => {
                self.balancer = Balancer::default();
                info!("Shard count increased from {before} to {}", self.shards());
            }
            Err(error) => {
                self.report(
                    format!("{before} to more shards put off: {}", String::from_utf8_lossy(error.message())),
                    false,
                );
                self.core.tasks.sleep(REQUIRED_MOVE_RETRY_DELAY).await;
            }
        }
    }

    async fn open_missing_listeners(&mut self) {
        match reconfigure::open_listeners_for_new_shards(&self.core).await {
            Ok(()) => self.listening = self.shards(),
            Err(error) => {
                self.report(format!("{} to more shards put off: {error}", self.listening), false);
                self.listen_at_ms = self.now_ms() + REQUIRED_MOVE_RETRY_DELAY.as_millis() as u64;
            }
        }
    }

    fn shards(&self) -> usize {
        self.core.with(|shard, _| shard.env.shards())
    }

    fn now_ms(&self) -> u64 {
        self.shared.process.started.elapsed().as_millis() as u64
    }

    /// Measures the active shards, and also returns each one's CPU share. If `since` is `None`, only starts a new
    /// interval.
    async fn sample(&mut self, since: Option<Instant>) -> Option<(Sample, Vec<f64>)> {
        let measure = |id| {
            ask(&self.core, id, |shard, io| {
                let (counters, background) =
                    (&shard.metrics.stats.counters, shard.data.take_background_eviction_time());
                let load = shard.load_meter.measure(&shard.env, &shard.clients, counters, io, background);
                let (heat, data) = (shard.metrics.take_slot_load_samples(), &mut shard.data);
                (load, heat, data.transfers(), data.key_count(), data.take_snapshot_time())
            })
        };
        let answers: Vec<_> = (0..self.shared.active_shards()).map(measure).collect();
        let now = *self.measured.insert(Instant::now());
        let (mut sample, mut busy) = (Sample { active: answers.len(), ..Sample::default() }, Vec::new());
        self.snapshot_time = Duration::ZERO;
        for answer in answers {
            let (load, heat, transfers, keys, snapshot_time) = answer.await?;
            self.snapshot_time += snapshot_time;
            busy.push(load.busy);
            sample.total.add(&load, 1.0);
            sample.heat.extend(heat);
            sample.transfers += transfers;
            sample.size.keys += keys;
        }
        sample.size.bytes = memory::data_bytes();
        sample.size.cpus = self.shared.shards.processors.quota();
        if self.core.with(|shard, _| shard.env.shared.replication.upstream_fd.load(Ordering::Relaxed)) >= 0 {
            sample.total.clients += STREAM_WEIGHT_IN_CLIENTS;
        }
        let elapsed = since.map(|since| now - since);
        let processors = self.count_processors(&sample.total, elapsed);
        Some((Sample { now_ms: self.now_ms(), elapsed_ms: elapsed?.as_millis() as u64, processors, ..sample }, busy))
    }

    /// Estimates the available CPUs, but only while the node is busy enough for the answer to matter.
    fn count_processors(&mut self, total: &LoadMetrics, elapsed: Option<Duration>) -> Option<f64> {
        let is_warm = total.busy + total.waited >= MIN_CPUS_FOR_BALANCING;
        match elapsed {
            Some(elapsed) if is_warm => self.gauge.used += total.busy * elapsed.as_secs_f64(),
            _ => self.gauge = CpuGauge::default(),
        }
        if is_warm
            && (!self.balancer.is_settled()
                || self.gauge.age_ms().is_none_or(|age_ms| age_ms >= IDLE_CPU_CHECK_INTERVAL_MS))
        {
            self.gauge.read(&self.shared.shards.processors);
        }
        self.gauge.available
    }

    /// Attempts the balancer's decision and reports the result back to it.
    async fn try_decision(&mut self, mut decision: Decision) {
        let is_outdated = self.update_large_slots().await;
        let needed = self.balancer.large_slots().iter().map(|(_, shard)| shard + 1).max().unwrap_or(0);
        if decision.active < needed && needed >= self.shared.active_shards() {
            self.record(decision, &Err(SLOT_TOO_LARGE_ERROR)).await;
            return self.balancer.refused();
        }
        if is_outdated || decision.active < needed {
            decision.active = decision.active.max(needed);
            decision.slots = self.balancer.plan(decision.active, self.shards());
        }
        if decision.active == self.shared.active_shards()
            && self.core.with(|shard, _| shard.env.slots == decision.slots)
        {
            return self.balancer.refused();
        }
        let outcome = self.move_with_retries(&decision.slots).await;
        self.record(decision, &outcome).await;
        self.balancer.moved(self.now_ms(), outcome.is_ok());
    }

    /// Moves slots until the map equals `target`, or one step has used up its retries.
    async fn move_with_retries(&self, target: &SlotMap) -> Outcome {
        let mut retries = StepRetries::default();
        loop {
            let before = self.core.with(|shard, _| shard.env.slots.clone());
            let Err(error) = move_slots(&self.core, target, MoveUrgency::Optional).await else { return Ok(()) };
            let has_advanced = self.core.with(|shard, _| shard.env.slots != before);
            let pause = retries.pause(has_advanced).ok_or(error)?;
            self.core.tasks.sleep(pause).await;
        }
    }

    /// Refreshes the list of slots that are too large to move. Returns whether it changed.
    async fn update_large_slots(&mut self) -> bool {
        let large = find_large_slots(&self.core).await;
        let has_changed = large != self.balancer.large_slots();
        self.balancer.set_large_slots(large);
        self.large_slots_ms = self.now_ms();
        has_changed
    }

    /// Moves slots as decided. Returns whether all of them moved.
    async fn apply_decision(&self, decision: Decision, need: MoveUrgency) -> bool {
        let outcome = move_slots(&self.core, &decision.slots, need).await;
        self.record(decision, &outcome).await;
        outcome.is_ok()
    }

    /// Updates the active shard count, INFO and the log.
    async fn record(&self, Decision { active, reason, .. }: Decision, outcome: &Outcome) {
        let before = self.shared.active_shards();
        let text = match outcome {
            Ok(()) => format!("{before} to {active} active shards: {reason}"),
            Err(error) => {
                format!("{before} to {active} active shards put off: {}", String::from_utf8_lossy(error.message()))
            }
        };
        let with_slots = self.core.with(|shard, _| shard.env.slots.shards_in_use());
        set_active_shards(&self.core, if outcome.is_ok() { active } else { before.max(with_slots) }).await;
        self.report(text, outcome.is_ok());
    }

    fn report(&self, text: String, is_done: bool) {
        self.core.with(|shard, _| shard.coordinator.record_outcome(text, is_done));
    }

    /// Evens out connection counts, so that the next sample reflects the new number of shards.
    async fn spread_connections(&self) {
        for _ in 0..SPREAD_STEPS {
            self.move_connections(0, vec![0.0; self.shared.active_shards()]).await;
            self.core.tasks.sleep(SPREAD_PAUSE).await;
        }
    }

    /// Steers new connections away from the shard that the balancer uses to isolate a slot whose commands delay other
    /// clients. Returns that shard.
    fn steer_clients_from_isolating_shard(&self) -> Option<usize> {
        let slots = self.core.with(|shard, _| shard.env.slots.clone());
        let isolated = self.balancer.disturbing_slot(self.now_ms()).filter(|slot| slots.isolates(*slot));
        let avoided = isolated.map(|slot| slots.shard_of(slot));
        self.shared.shards.avoided.store(avoided.unwrap_or(usize::MAX), Ordering::Relaxed);
        avoided
    }

    /// Lets each shard with index `first` or higher move connections to other shards. The shard that new connections
    /// avoid is treated as fully loaded.
    async fn move_connections(&self, first: usize, mut busy: Vec<f64>) {
        if let Some(busy) = self.steer_clients_from_isolating_shard().and_then(|shard| busy.get_mut(shard)) {
            *busy = 1.0;
        }
        let busy: Arc<[f64]> = busy.into();
        let has_clients = |id: &usize| self.shared.of(*id).clients.load(Ordering::Relaxed) > 0;
        let request = |id| {
            let busy = busy.clone();
            ask(&self.core, id, move |shard, io| {
                if busy.len() > 1 {
                    shard.metrics.renew_affinity_votes();
                }
                shard.moves.balance(&shard.env, &mut shard.clients, &mut shard.fairness, io, &busy)
            })
        };
        for answer_pending in (first..self.shards()).filter(has_clients).map(request).collect::<Vec<_>>() {
            answer_pending.await;
        }
    }

    async fn shuffle(&self) {
        self.steer_clients_from_isolating_shard();
        let active = self.shared.active_shards();
        let any_shard = || random_u64() as usize % active;
        let pins = (0..SLOTS_PINNED_PER_SHUFFLE).map(|_| (random_u64() as u16 % SLOTS, any_shard()));
        let slots = SlotMap::even_over(1 + any_shard(), self.shards()).with_pins(pins);
        self.apply_decision(Decision { active, slots, reason: "shuffling".into() }, MoveUrgency::Optional).await;
        on_all(&self.core, |shard, io| shard.moves.shuffle(&shard.env, &mut shard.clients, &mut shard.fairness, io))
            .await;
    }
}

/// Returns whether the measured load is a sound basis for a balancing decision. It is not while a snapshot fills most of
/// the shards' time or blocks slot moves. Nor is it while a replica awaits its first sync, which all shards should help
/// to load.
fn is_load_representative(env: &Env, data: &Data, sample: &Sample, snapshot_time: Duration) -> bool {
    let serves_clients = sample.total.busy * sample.elapsed_ms as f64 >= 2.0 * snapshot_time.as_millis() as f64;
    let awaits_data = env.role == (Role::Replica { link_up: false }) && data.key_count() == 0;
    serves_clients && data.snapshots().allows_slot_moves() && !awaits_data
}
