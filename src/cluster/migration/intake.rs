//! The target's input in a slot migration: validates commands and batches them by shard.
//!
//! Invariants
//! - Only writes whose keys are all in one imported slot are accepted, and functions if this node has asked for the
//!   slots.
//! - Each shard has at most one batch in flight, so the commands of a slot run in order.

use std::sync::Arc;

use crate::commands::lookup::Commands;
use crate::commands::{Flags, Handler, Server, clipped, keys};
use crate::resp::Args;
use crate::session::batch::{Batch, Origin};
use crate::slots::{SlotMap, SlotSet, slot_of};

/// The size of a shard's pending batch at which reading from the link stops.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_COMMANDS: usize = 1024;

#[derive(Default)]
struct Lane {
    next: Box<Batch>,
    bytes: usize,
    is_busy: bool,
}

pub(crate) struct Intake {
    commands: Arc<Commands>,
    slots: SlotSet,
    takes_functions: bool,
    /// The pending batch of commands for each shard, and whether that shard has a batch in flight.
    lanes: Vec<Lane>,
}

impl Intake {
    pub(crate) fn new(commands: Arc<Commands>, slots: SlotSet, takes_functions: bool, shards: usize) -> Intake {
        Intake { commands, slots, takes_functions, lanes: (0..shards).map(|_| Lane::default()).collect() }
    }

    /// Validates a command and queues it for its shard. The slot map must not change until all queued commands have
    /// run.
    pub(crate) fn push(&mut self, args: &Args<'_>, origin: Origin, slot_map: &SlotMap) -> Result<(), String> {
        let refuse =
            |why: &str| format!("The source sent the command '{}', {why}", clipped(args.get(0)).escape_ascii());
        let (id, command) = self.commands.resolve(args).map_err(|_| refuse("which is not known in this form"))?;
        if matches!((command.handler, command.name), (Handler::Server(Server::Function), "restore"))
            && self.takes_functions
        {
            let lane = &mut self.lanes[0];
            lane.bytes += lane.next.push(origin, id, args, None);
            return Ok(());
        }
        let writes = command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE);
        if !matches!(command.handler, Handler::Data(_)) || !writes || command.flags.has(Flags::BLOCKING) {
            return Err(refuse("which has no place in a slot migration"));
        }
        let (mut first, mut several) = (None, false);
        let found = keys::for_each_key(command, args, |index| {
            let slot = slot_of(args.get(index));
            several |= *first.get_or_insert(slot) != slot;
        });
        let slot = first.filter(|slot| found.is_ok() && !several && self.slots.contains(*slot));
        let slot = slot.ok_or_else(|| refuse("whose keys are not in one of the imported slots"))?;
        let lane = &mut self.lanes[slot_map.shard_of(slot)];
        lane.bytes += lane.next.push(origin, id, args, Some(slot));
        Ok(())
    }

    /// Takes the pending batch of each shard that has none in flight.
    pub(crate) fn take_batches(&mut self) -> impl Iterator<Item = (usize, Box<Batch>)> {
        let ready = self.lanes.iter_mut().enumerate().filter(|(_, lane)| !lane.is_busy && lane.bytes > 0);
        ready.map(|(shard, lane)| (shard, std::mem::replace(lane, Lane { is_busy: true, ..Lane::default() }).next))
    }

    /// Records that a shard has finished its batch.
    pub(crate) fn finish(&mut self, shard: usize) {
        self.lanes[shard].is_busy = false;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lanes.iter().any(|lane| lane.bytes >= BATCH_BYTES || lane.next.requests.len() >= BATCH_COMMANDS)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.lanes.iter().any(|lane| lane.is_busy)
    }

    /// Whether all queued commands have run.
    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.iter().all(|lane| !lane.is_busy && lane.bytes == 0)
    }
}
