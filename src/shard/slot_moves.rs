//! Slots that change their core while the node serves, with all that hangs on their keys.
//!
//! Every core holds new commands back, and what is under way comes to its end. Then all keys of all cores are locked, and when nothing is left anywhere that
//! was sent by the old map, segments change their tables, by pointer, every core goes by the new map, and commands go on.
//!
//! Guarantees
//! - no command sees half of a move; none is lost, runs twice or overtakes another one of its client
//! - who watches, tracks or waits for a key goes on doing so; a time to live stays what it is
//! - many keys move in several steps ([`TRANSFERS_A_STEP`]), between which clients have as much time as the last one has taken
//! - what does not come to its end in time ([`Need`]), a snapshot, and a data set that is being loaded end the move: commands go on, and the slots that
//!   have not moved yet stay where they are
//! - while a long script runs, a move is refused without holding any command back
//!
//! One move at a time; whoever asks for another one is refused. Shards are added at such a standstill, too ([`growth`]).

use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::info;

use super::barrier::lock_all;
use super::control::Control;
use super::data::own_expiries::MovedExpiries;
use super::fanout::{ask, ask_replication, ask_task, on_all};
use super::{Notice, Shard, ShardIo, growth};
use crate::base::sys::SmallPages;
use crate::commands::{Error, Outcome};
use crate::keyspace::Moving;
use crate::runtime::{Core, ExecutorId};
use crate::session::batch::Batch;
use crate::slots::{SLOTS, SlotHandover, SlotMap};
use crate::tracking;
use crate::transaction::checkout::for_each_claim;
use crate::transaction::waiters::{MovedQueue, Waiter};
use crate::transaction::watch::{MovedVersions, Watched};

/// Transfers (as a rule, segments of some 80 keys) that leave one core at once: a few milliseconds of standing still. One slot moves as a whole, even if it takes more.
const TRANSFERS_A_STEP: usize = 4 * 1024;
/// A slot that takes more is large: the balancer leaves it where it is, if it can.
const TRANSFERS_A_SLOT: usize = 2 * TRANSFERS_A_STEP;
/// How often it is looked at least whether what is under way has ended. Where ticks are long, so is each look.
const LEAST_LOOKS: usize = 3;
/// The pause between two looks.
const LOOK_AGAIN: Duration = Duration::from_micros(100);

const MOVING: Error = Error::text("ERR slots are changing their core already");
const LONG_SCRIPT: Error = Error::text("BUSY slots cannot move: a long script is running");
const ENDING: Error = Error::text("ERR server is shutting down");

/// How much a move may delay clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// An operator has asked for it.
    Required,
    Optional,
}

impl Need {
    /// How long commands are held back for what is under way.
    fn patience(self) -> Duration {
        Duration::from_millis(if self == Need::Required { 100 } else { 8 })
    }
}

/// What the node stands still for.
#[derive(Clone)]
enum Step {
    /// The cores are to have these slots.
    Move(SlotMap),
    AddShards,
}

/// What keeps slots from moving; the greater, the longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hindrance {
    /// Commands are under way.
    Commands,
    /// Clients are paused, or do not read what they have asked for.
    Clients,
    Snapshot,
    Loading,
}

impl Hindrance {
    fn error(self) -> Error {
        match self {
            Hindrance::Commands => Error::text("BUSY slots cannot move: commands that are under way take too long"),
            Hindrance::Clients => {
                Error::text("BUSY slots cannot move: clients are paused, or do not read their replies")
            }
            Hindrance::Snapshot => Error::text("BUSY slots cannot move: a snapshot is being sent"),
            Hindrance::Loading => Error::text("LOADING slots cannot move: a data set is being loaded"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Rest,
    /// New commands wait for what is under way.
    Draining,
    /// Keys and what hangs on them may be anywhere.
    Moving,
}

/// What one core has to do with it.
#[derive(Default)]
pub struct SlotMoves {
    phase: Phase,
    /// Tasks of commands, and those of them that go by the map of this moment.
    pub(super) calls: usize,
    pub(super) routed_calls: usize,
    /// Who has stopped to wait or to watch in the meantime, for their owners to be told later.
    pub(super) gone: Vec<Waiter>,
    pub(super) unwatched: Vec<Watched>,
}

impl SlotMoves {
    /// New commands wait.
    pub fn is_on(&self) -> bool {
        self.phase != Phase::Rest
    }

    /// Nobody can be told now of what concerns one of its keys.
    pub(super) fn postpones(&self) -> bool {
        self.phase == Phase::Moving
    }
}

/// Gives the cores other slots. They have what `target` says when this has ended well.
pub async fn move_slots(core: &Rc<Core<Shard>>, target: &SlotMap, need: Need) -> Result<(), Error> {
    let (started, mut steps) = (Instant::now(), 0);
    let outcome = alone(core, async {
        while let Some(next) = next_step(core, target).await {
            let step_began = Instant::now();
            let outcome = take_step(core, Step::Move(next), need).await;
            core.tasks.sleep(step_began.elapsed()).await;
            outcome?;
            steps += 1;
        }
        Ok(())
    })
    .await;
    if steps > 0 {
        let slots = core.with(|shard, _| shard.slots.clone());
        info!(
            "Slots have changed their core in {steps} steps and {} ms: the map is {slots} now",
            started.elapsed().as_millis()
        );
    }
    outcome
}

/// Lets the shards that wait for it join the node.
pub async fn add_shards(core: &Rc<Core<Shard>>) -> Outcome {
    alone(core, take_step(core, Step::AddShards, Need::Required)).await
}

/// Takes some steps, unless somebody else is doing so.
async fn alone(core: &Rc<Core<Shard>>, steps: impl Future<Output = Outcome>) -> Outcome {
    let flag = |to: bool| core.with(|shard, _| shard.shared.moves_slots.swap(to, Ordering::AcqRel));
    if flag(true) {
        return Err(MOVING);
    }
    // A step makes small allocations of many sizes on cores that may have had none. Each could fault in a huge page while all clients wait.
    let small_pages = SmallPages::begin();
    let outcome = steps.await;
    drop(small_pages);
    flag(false);
    outcome
}

/// The slots above [`TRANSFERS_A_SLOT`], each with its core.
pub async fn find_large_slots(core: &Rc<Core<Shard>>) -> Vec<(u16, usize)> {
    let look = |shard: &mut Shard, _: &mut ShardIo| -> Vec<_> {
        shard.data.keyspace.large_slots(TRANSFERS_A_SLOT).into_iter().map(|slot| (slot, shard.id)).collect()
    };
    on_all(core, look).await.concat()
}

/// The next map on the way. `None` at the end of the way.
async fn next_step(core: &Rc<Core<Shard>>, target: &SlotMap) -> Option<SlotMap> {
    let now = core.with(|shard, _| shard.slots.clone());
    if now == *target {
        return None;
    }
    let map = target.clone();
    let slots = on_all(core, move |shard, _| shard.longest_step(&map)).await.into_iter().min().unwrap_or(1);
    Some(now.towards(target, slots))
}

/// Lets everything come to its end, and takes the step.
async fn take_step(core: &Rc<Core<Shard>>, step: Step, need: Need) -> Result<(), Error> {
    // A script that has outlasted the patience once is unlikely to end within it, and each try would stall all clients.
    if on_all(core, move |shard, _| shard.has_script_older_than(need.patience())).await.contains(&true) {
        return Err(LONG_SCRIPT);
    }
    // What takes long anyway holds nobody up.
    let early = find_hindrance(core, &step, None).await.filter(|found| *found > Hindrance::Commands);
    let lock = match early {
        Some(hindrance) => Err(hindrance.error()),
        None => stand_still(core, &step, need).await,
    };
    if let Ok(lock) = lock {
        match step {
            Step::Move(slots) => {
                move_keys(core, &slots).await;
                ask_replication(core, |answer| Control::SlotsMoved { slots, answer }).await;
            }
            Step::AddShards => growth::admit(core).await,
        }
        core.with(|shard, io| shard.end_transaction(io, lock));
    }
    // First what has come of the primary's stream meanwhile: clients of a replica are promised to read that.
    ask_replication(core, Control::ResumeStream).await;
    on_all(core, |shard, io| shard.end_slot_move(io)).await;
    lock.map(drop)
}

/// Waits until nothing is under way, with new commands held back, and locks all keys; the transaction to be ended then.
async fn stand_still(core: &Rc<Core<Shard>>, step: &Step, need: Need) -> Result<usize, Error> {
    on_all(core, |shard, _| shard.enter_phase(Phase::Draining)).await;
    let (until, mut looks) = (Instant::now() + need.patience(), 0);
    loop {
        looks += 1;
        // Without locks first: who had to wait for them behind this would be one more who is under way.
        let mut hindrance = find_hindrance(core, step, None).await;
        if hindrance.is_none() {
            let lock = lock_all(core).await.ok_or(ENDING)?;
            on_all(core, |shard, _| shard.enter_phase(Phase::Moving)).await;
            let own = core.with(|shard, _| shard.id);
            hindrance = find_hindrance(core, step, Some(own)).await;
            if hindrance.is_none() {
                return Ok(lock);
            }
            on_all(core, |shard, io| shard.tell_postponed(io, Phase::Draining)).await;
            core.with(|shard, io| shard.end_transaction(io, lock));
        }
        match hindrance {
            Some(hindrance) if hindrance > Hindrance::Commands || looks >= LEAST_LOOKS && Instant::now() >= until => {
                return Err(hindrance.error());
            }
            Some(_) | None => core.tasks.sleep(LOOK_AGAIN).await,
        }
    }
}

/// Has every core ask every other one: behind their questions nothing is left on its way between them. `holder`: the core whose task has all locks.
async fn find_hindrance(core: &Rc<Core<Shard>>, step: &Step, holder: Option<ExecutorId>) -> Option<Hindrance> {
    let mut found = ask_replication(core, Control::RestStream).await.flatten();
    let ask_all = |shard: usize| {
        let step = step.clone();
        let look = move |shard: &mut Shard, _: &mut ShardIo| shard.hindrance(&step, holder);
        ask_task(core, shard, |core| async move { on_all(&core, look).await.into_iter().flatten().max() })
    };
    let answers: Vec<_> = (0..core.with(|shard, _| shard.shards())).map(ask_all).collect();
    for answer in answers {
        found = found.max(answer.await.flatten());
    }
    found
}

/// With everything at rest: all cores hand over what is no longer theirs, and go by the new map.
async fn move_keys(core: &Rc<Core<Shard>>, next: &SlotMap) {
    let map = next.clone();
    on_all(core, move |shard, _| shard.widen_slots(&map)).await;
    let cores = next.cores();
    let hand_over = |shard: usize| {
        let map = next.clone();
        ask_task(core, shard, move |core| async move { hand_over(&core, &map).await })
    };
    let answers: Vec<_> = (0..cores).map(hand_over).collect();
    for answer in answers {
        answer.await;
    }
    let map = next.clone();
    on_all(core, move |shard, _| shard.take_slots(&map)).await;
}

/// Hands over what belongs to other cores by this map.
async fn hand_over(core: &Rc<Core<Shard>>, map: &SlotMap) {
    for SlotHandover { slots, to } in core.with(|shard, _| shard.slots.handovers(shard.id, map)) {
        let belongings = core.with(|shard, _| shard.take_belongings(&slots));
        ask(core, to, |shard, _| shard.take_in_belongings(belongings)).await;
    }
}

/// The keys of some slots, and what hangs on them.
struct Belongings {
    keys: Moving,
    queues: Vec<MovedQueue>,
    versions: MovedVersions,
    readers: Vec<(u16, tracking::Part)>,
    expiries: MovedExpiries,
}

impl Shard {
    /// How many slots each core has.
    pub fn slot_counts(&self) -> Vec<usize> {
        (0..self.slots.cores()).map(|core| self.slots.slots_of(core).len()).collect()
    }

    /// The work of moving all of this core's slots. A key among a replica's own expiries counts as one transfer.
    pub(super) fn transfers(&self) -> usize {
        self.data.keyspace.transfers() + self.data.own_expiries.len()
    }

    /// By how many slots the borders can move towards `target` while this core stays within [`TRANSFERS_A_STEP`]; at least by one.
    fn longest_step(&self, target: &SlotMap) -> u16 {
        let of_handover = |SlotHandover { slots, .. }: &SlotHandover| {
            let expiries = self.data.own_expiries.in_slots(slots).take(TRANSFERS_A_STEP + 1).count();
            let tracked = self.caching.table.keys().min(slots.len());
            self.data.keyspace.transfers_of(slots, TRANSFERS_A_STEP) + expiries + tracked
        };
        let of_step = |slots: u16| -> usize {
            self.slots.handovers(self.id, &self.slots.towards(target, slots)).iter().map(of_handover).sum()
        };
        // Counting costs a fifth of what moving does, so it begins with a step that fits if keys are spread evenly.
        let even = TRANSFERS_A_STEP * 3 / 4 * self.data.keyspace.slots().len() / self.transfers().max(1);
        let mut slots = even.clamp(1, SLOTS.into()) as u16;
        let mut transfers = of_step(slots);
        while transfers <= TRANSFERS_A_STEP / 2 && slots < SLOTS {
            slots *= 2;
            transfers = of_step(slots);
        }
        while transfers > TRANSFERS_A_STEP && slots > 1 {
            slots /= 2;
            transfers = of_step(slots);
        }
        slots
    }

    fn enter_phase(&mut self, phase: Phase) {
        self.slot_moves.phase = phase;
        self.set_gates();
    }

    /// Commands go on.
    fn end_slot_move(&mut self, io: &mut ShardIo) {
        self.tell_postponed(io, Phase::Rest);
        io.tick_again();
    }

    /// Keys are where the map says: owners are told who has stopped to wait or to watch.
    fn tell_postponed(&mut self, io: &mut ShardIo, phase: Phase) {
        self.enter_phase(phase);
        let unwatched = std::mem::take(&mut self.slot_moves.unwatched);
        self.forget_watched(io, unwatched);
        for waiter in std::mem::take(&mut self.slot_moves.gone) {
            self.notify_all(io, || Notice::Unblocked(waiter));
        }
    }

    /// What is under way here, with other cores, or on behalf of them. `holder`: the core that has all locks with its one transaction.
    fn hindrance(&self, step: &Step, holder: Option<ExecutorId>) -> Option<Hindrance> {
        if self.data.is_loading() {
            return Some(Hindrance::Loading);
        }
        if self.data.snapshots.is_running() {
            return Some(Hindrance::Snapshot);
        }
        let (kept_commands_stay, calls) = match step {
            Step::Move(next) => {
                (self.batches.kept().all(|batch| self.stays(batch, next)), self.slot_moves.routed_calls)
            }
            // Any call may have told all cores the first half of something.
            Step::AddShards => (true, self.slot_moves.calls),
        };
        // Nobody is held up for what lasts as long as others like.
        if self.is_paused() || !kept_commands_stay {
            return Some(Hindrance::Clients);
        }
        let is_still = self.transactions.locks().len() == usize::from(holder.is_some())
            && self.transactions.are_still(usize::from(holder == Some(self.id)))
            && self.batches.are_still()
            && self.scripts.are_still()
            && !self.cluster.removal.is_running()
            && self.data.own_expiries.are_told()
            && calls == 0;
        (!is_still).then_some(Hindrance::Commands)
    }

    /// Whether all keys of some commands keep their core.
    fn stays(&self, batch: &Batch, next: &SlotMap) -> bool {
        let mut stays = true;
        for request in &batch.requests {
            for_each_claim(self.commands.get(request.command), &batch.args(request), 0, |_, key, _| {
                stays &= self.slots.core_of_key(key) == next.core_of_key(key);
            });
        }
        stays
    }

    /// Keys of other cores are to come: this one has its old slots and its new ones.
    fn widen_slots(&mut self, map: &SlotMap) {
        self.data.keyspace.set_slots(self.data.keyspace.slots().union(&map.slots_of(self.id)));
    }

    /// From now on this core has the slots of that map, and goes by it.
    fn take_slots(&mut self, map: &SlotMap) {
        let slots = map.slots_of(self.id);
        self.metrics.stats.counters.slot_moves += u64::from(slots != self.slots.slots_of(self.id));
        self.data.keyspace.set_slots(slots);
        self.slots = map.copy();
    }

    fn take_belongings(&mut self, slots: &Range<u16>) -> Belongings {
        let (queues, versions) = self.transactions.take_slots(slots);
        Belongings {
            keys: self.data.keyspace.take_slots(slots),
            queues,
            versions,
            readers: self.caching.table.take_slots(slots),
            expiries: self.data.own_expiries.take_slots(slots),
        }
    }

    fn take_in_belongings(&mut self, belongings: Belongings) {
        let Belongings { keys, queues, versions, readers, expiries } = belongings;
        let before = self.key_count();
        self.data.keyspace.take_in(keys);
        self.metrics.stats.counters.keys_moved_in += (self.key_count() - before) as u64;
        self.data.own_expiries.take_in(expiries);
        self.caching.table.take_in(readers);
        let names: Vec<_> = queues.iter().map(MovedQueue::name).collect();
        self.transactions.take_in(queues, versions);
        // One that became ready while clients were paused is still to be served.
        names.into_iter().for_each(|name| self.key_changed(name.db, name.key_hash()));
        self.set_gates();
    }
}
