//! What the target receives, checked and sorted into batches for its cores.
//!
//! Invariants
//! - only writes to keys of one imported slot get through
//! - a core has one batch at a time, so the commands of a slot run in order

use std::sync::Arc;

use crate::commands::lookup::Commands;
use crate::commands::{Flags, Handler, clipped, keys};
use crate::resp::Args;
use crate::session::batch::{Batch, Origin};
use crate::slots::{SlotMap, SlotSet, slot_of};

/// The size of a core's next batch at which the link is not read any further.
const BATCH_BYTES: usize = 64 << 10;

#[derive(Default)]
struct Lane {
    next: Box<Batch>,
    bytes: usize,
    is_busy: bool,
}

pub struct Intake {
    commands: Arc<Commands>,
    slots: SlotSet,
    /// By core.
    lanes: Vec<Lane>,
}

impl Intake {
    pub fn new(commands: Arc<Commands>, slots: SlotSet, cores: usize) -> Intake {
        Intake { commands, slots, lanes: (0..cores).map(|_| Lane::default()).collect() }
    }

    /// `cores` must not change until the intake is idle.
    pub fn push(&mut self, args: &Args<'_>, origin: Origin, cores: &SlotMap) -> Result<(), String> {
        let refuse =
            |why: &str| format!("The source sent the command '{}', {why}", clipped(args.get(0)).escape_ascii());
        let (id, command) = self.commands.resolve(args).map_err(|_| refuse("which is not known in this form"))?;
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
        let lane = &mut self.lanes[cores.core_of(slot)];
        lane.bytes += lane.next.push(origin, id, args, Some(slot));
        Ok(())
    }

    /// The batches for the cores that have none.
    pub fn take_batches(&mut self) -> impl Iterator<Item = (usize, Box<Batch>)> {
        let ready = self.lanes.iter_mut().enumerate().filter(|(_, lane)| !lane.is_busy && lane.bytes > 0);
        ready.map(|(core, lane)| (core, std::mem::replace(lane, Lane { is_busy: true, ..Lane::default() }).next))
    }

    /// A core has finished its batch.
    pub fn finish(&mut self, core: usize) {
        self.lanes[core].is_busy = false;
    }

    pub fn is_full(&self) -> bool {
        self.lanes.iter().any(|lane| lane.bytes >= BATCH_BYTES)
    }

    pub fn is_running(&self) -> bool {
        self.lanes.iter().any(|lane| lane.is_busy)
    }

    /// Whether everything has been run.
    pub fn is_idle(&self) -> bool {
        self.lanes.iter().all(|lane| !lane.is_busy && lane.bytes == 0)
    }
}
