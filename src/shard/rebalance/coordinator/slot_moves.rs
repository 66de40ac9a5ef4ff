//! Moves slots between the shards of a running node, with their keys and all state attached to them. Each shard's own
//! steps are in `shard/rebalance/slot_moves.rs`.
//!
//! Every shard holds back new commands while those in flight finish. Then all keys on all shards are locked. Once no
//! message routed by the old map remains, segments move between tables by pointer, every shard adopts the new map, and
//! commands resume.
//!
//! Invariants
//! - No command sees half of a move. None is lost, runs twice or overtakes another command of its client.
//! - Clients keep watching, tracking or blocking on a moved key, and its TTL is unchanged.
//! - Large moves run in several steps ([`TRANSFERS_PER_STEP`]). After each, clients get as much time as the step took.
//! - A move is abandoned if work in flight does not finish in time ([`MoveUrgency`]), or at a lasting [`Obstacle`].
//!   Commands then resume, and the slots not yet moved stay where they are.
//! - While a long script runs, a move is refused without holding back any command.
//!
//! Only one move runs at a time, and a second request is refused. Adding shards quiesces the node in the same way
//! ([`add_shards`](mod@add_shards)). Each shard's part of a move is in `rebalance/slot_moves.rs`.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::info;

use crate::base::sys::SmallPagesGuard;
use crate::base::terminal::count_of;
use crate::commands::{Error, Outcome};
use crate::runtime::{Core, ExecutorId};
use crate::shard::barrier::lock_all;
use crate::shard::control::ControlRequest;
use crate::shard::mesh::tasks::{ask, ask_control, ask_task, drain_mailboxes, on_all};
use crate::shard::rebalance::slot_moves::{Obstacle, Phase, Step, TRANSFERS_PER_STEP, longest_step};
use crate::shard::rebalance::{add_shards, dormancy};
use crate::shard::{Shard, ShardIo};
use crate::slots::{SlotHandover, SlotMap};

/// A slot counts as large if moving it takes more than this many transfers (usually one per hash table segment). The
/// balancer avoids moving large slots.
const LARGE_SLOT_TRANSFERS: usize = 2 * TRANSFERS_PER_STEP;
/// Minimum number of checks for work in flight before a slot move gives up. With long ticks, a single check could use
/// up the whole drain timeout.
const MIN_DRAIN_CHECKS: usize = 3;
/// The delay between two checks for work in flight.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_micros(100);

const MOVE_IN_PROGRESS_ERROR: Error = Error::text("ERR slots are changing their core already");
const LONG_SCRIPT_ERROR: Error = Error::text("BUSY slots cannot move: a long script is running");
const SHUTTING_DOWN: Error = Error::text("ERR server is shutting down");

/// How much a slot move may delay clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveUrgency {
    /// An operator has requested the move.
    Required,
    Optional,
}

impl MoveUrgency {
    /// Returns how long new commands are held back while work in flight finishes.
    fn drain_timeout(self) -> Duration {
        Duration::from_millis(if self == MoveUrgency::Required { 100 } else { 8 })
    }
}

impl Obstacle {
    fn error(self) -> Error {
        match self {
            Obstacle::Commands => Error::text("BUSY slots cannot move: commands that are under way take too long"),
            Obstacle::Clients => {
                Error::text("BUSY slots cannot move: clients are paused, or do not read their replies")
            }
            Obstacle::Snapshot => Error::text("BUSY slots cannot move: a snapshot is being sent"),
            Obstacle::Loading => Error::text("LOADING slots cannot move: a data set is being loaded"),
        }
    }
}

/// Moves slots between shards. On success, the slot map equals `target`.
pub(crate) async fn move_slots(core: &Rc<Core<Shard>>, target: &SlotMap, need: MoveUrgency) -> Result<(), Error> {
    let (started, mut steps) = (Instant::now(), 0);
    let outcome = run_exclusively(core, async {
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
        let slots = core.with(|shard, _| shard.env.slots.clone());
        info!(
            "Moved slots between shards in {} ms ({}). New map of slots to shards: {slots}",
            started.elapsed().as_millis(),
            count_of(steps, "step")
        );
    }
    outcome
}

/// Lets the pending shards join the node.
pub(crate) async fn add_shards(core: &Rc<Core<Shard>>) -> Outcome {
    run_exclusively(core, take_step(core, Step::AddShards, MoveUrgency::Required)).await
}

/// Makes the inactive shards without slots and clients dormant. During a slot move, leaves that to the next call.
pub(crate) async fn retire_unused_shards(core: &Rc<Core<Shard>>) {
    if core.with(|shard, _| !dormancy::unused_shards(&shard.env).is_empty()) {
        let retire = async {
            dormancy::retire_unused(core).await;
            Ok(())
        };
        drop(run_exclusively(core, retire).await);
    }
}

/// Sets the number of shards that get new connections. Only the balancing task calls this.
pub(crate) async fn set_active_shards(core: &Rc<Core<Shard>>, active: usize) {
    let shared = core.with(|shard, _| shard.env.shared.clone());
    if active > shared.active_shards() {
        dormancy::revive(core, active).await;
    }
    shared.shards.active.store(active, Ordering::Relaxed);
}

/// Runs `steps`, unless another move is in progress.
async fn run_exclusively(core: &Rc<Core<Shard>>, steps: impl Future<Output = Outcome>) -> Outcome {
    let flag = |to: bool| core.with(|shard, _| shard.env.shared.shards.moves_slots.swap(to, Ordering::AcqRel));
    if flag(true) {
        return Err(MOVE_IN_PROGRESS_ERROR);
    }
    // A step of a slot move makes small allocations of many sizes, possibly sizes that the executor has never
    // allocated. Each such allocation could fault in a huge page while all clients wait.
    let small_pages = SmallPagesGuard::begin();
    let outcome = steps.await;
    drop(small_pages);
    flag(false);
    outcome
}

/// Returns the slots above [`LARGE_SLOT_TRANSFERS`], each with its shard.
pub(crate) async fn find_large_slots(core: &Rc<Core<Shard>>) -> Vec<(u16, usize)> {
    let look = |shard: &mut Shard, _: &mut ShardIo| -> Vec<_> {
        shard.data.keyspace().large_slots(LARGE_SLOT_TRANSFERS).into_iter().map(|slot| (slot, shard.env.id)).collect()
    };
    on_all(core, look).await.concat()
}

/// Returns the next intermediate slot map on the way to `target`, or `None` once it is reached.
async fn next_step(core: &Rc<Core<Shard>>, target: &SlotMap) -> Option<SlotMap> {
    let now = core.with(|shard, _| shard.env.slots.clone());
    if now == *target {
        return None;
    }
    let map = target.clone();
    let slots =
        on_all(core, move |shard, _| longest_step(&shard.env, &shard.data, shard.tracking.table().keys(), &map))
            .await
            .into_iter()
            .min()
            .unwrap_or(1);
    Some(now.towards(target, slots))
}

/// Quiesces the node, then performs one step of a slot move or adds the pending shards.
async fn take_step(core: &Rc<Core<Shard>>, step: Step, need: MoveUrgency) -> Result<(), Error> {
    // A script that is already older than the drain timeout is unlikely to end within it, and each attempt would stall
    // all clients.
    if on_all(core, move |shard, _| shard.scripts.has_script_older_than(need.drain_timeout())).await.contains(&true) {
        return Err(LONG_SCRIPT_ERROR);
    }
    // Check first, without stalling any client, for obstacles that will last, such as a load or a client pause.
    let early = find_obstacle(core, &step, None).await.filter(|found| *found > Obstacle::Commands);
    let lock = match early {
        Some(obstacle) => Err(obstacle.error()),
        None => {
            if let Step::Move(next) = &step {
                dormancy::revive(core, next.shards_in_use()).await;
            }
            quiesce(core, &step, need).await
        }
    };
    if let Ok(lock) = lock {
        match step {
            Step::Move(slots) => {
                move_keys(core, &slots).await;
                ask_control(core, |answer| ControlRequest::SlotsMoved { slots, answer }).await;
            }
            Step::AddShards => add_shards::admit(core).await,
        }
        core.with(|shard, io| shard.end_transaction(io, lock));
    }
    // Resume the primary's stream first, because a replica's clients must see the writes that arrived meanwhile.
    ask_control(core, ControlRequest::ResumeStream).await;
    on_all(core, |shard, io| shard.end_slot_move(io)).await;
    lock.map(drop)
}

/// Holds back new commands, waits until nothing is in flight, and locks all keys. Returns the transaction that the
/// caller must end.
async fn quiesce(core: &Rc<Core<Shard>>, step: &Step, need: MoveUrgency) -> Result<usize, Error> {
    on_all(core, |shard, _| shard.slot_moves.enter_phase(&mut shard.gates, Phase::Draining)).await;
    let (until, mut checks) = (Instant::now() + need.drain_timeout(), 0);
    loop {
        checks += 1;
        // Check for work in flight before taking the locks. Otherwise commands would queue for those locks and add to
        // the work in flight.
        let mut obstacle = find_obstacle(core, step, None).await;
        if obstacle.is_none() {
            let lock = lock_all(core).await.ok_or(SHUTTING_DOWN)?;
            on_all(core, |shard, _| shard.slot_moves.enter_phase(&mut shard.gates, Phase::Moving)).await;
            let own = core.with(|shard, _| shard.env.id);
            obstacle = find_obstacle(core, step, Some(own)).await;
            if obstacle.is_none() {
                return Ok(lock);
            }
            on_all(core, |shard, io| shard.send_postponed_notices(io, Phase::Draining)).await;
            core.with(|shard, io| shard.end_transaction(io, lock));
        }
        match obstacle {
            Some(obstacle)
                if obstacle > Obstacle::Commands || checks >= MIN_DRAIN_CHECKS && Instant::now() >= until =>
            {
                return Err(obstacle.error());
            }
            Some(_) | None => core.tasks.sleep(DRAIN_POLL_INTERVAL).await,
        }
    }
}

/// Drains in-flight messages. Of the obstacles to `step` that the shards report before and after that, returns the kind
/// that tends to last longest. `holder` is the shard whose task holds all locks.
async fn find_obstacle(core: &Rc<Core<Shard>>, step: &Step, holder: Option<ExecutorId>) -> Option<Obstacle> {
    let mut found = ask_control(core, ControlRequest::PauseStream).await.flatten();
    let step = step.clone();
    let look = move |shard: &mut Shard, _: &mut ShardIo| shard.obstacle(&step, holder);
    let look_and_drain = |shard: usize| {
        let look = look.clone();
        ask_task(core, shard, |core| async move {
            let before = core.with(look);
            drain_mailboxes(&core).await;
            before
        })
    };
    let answers: Vec<_> = (0..core.with(|shard, _| shard.env.shards())).map(look_and_drain).collect();
    for answer in answers {
        found = found.max(answer.await.flatten());
    }
    on_all(core, look).await.into_iter().fold(found, Option::max)
}

/// Makes every shard hand over the slots it loses and adopt the new map. The node must be quiesced.
async fn move_keys(core: &Rc<Core<Shard>>, next: &SlotMap) {
    let map = next.clone();
    on_all(core, move |shard, _| shard.data.add_slots(&map.slots_of(shard.env.id))).await;
    let shards = next.shard_count();
    let hand_over = |shard: usize| {
        let map = next.clone();
        ask_task(core, shard, move |core| async move { hand_over(&core, &map).await })
    };
    let answers: Vec<_> = (0..shards).map(hand_over).collect();
    for answer in answers {
        answer.await;
    }
    let map = next.clone();
    on_all(core, move |shard, _| shard.adopt_slot_map(&map)).await;
}

/// Hands over the slots that this map assigns to other shards.
async fn hand_over(core: &Rc<Core<Shard>>, map: &SlotMap) {
    for SlotHandover { slots, to } in core.with(|shard, _| shard.env.slots.handovers(shard.env.id, map)) {
        let slot_data = core.with(|shard, _| shard.take_slot_data(&slots));
        ask(core, to, |shard, _| shard.insert_slot_data(slot_data)).await;
    }
}
