//! The scripts that are waiting or suspended on one shard, as SCRIPT KILL, FUNCTION STATS and CLIENT PAUSE see them.
//! Decides whether a script is UNKILLABLE.

use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

use slab::Slab;

use super::long::Stage;
use crate::base::shrinking::Shrink;
use crate::commands::{Error, Outcome};
use crate::resp::OwnedArgs;
use crate::shard::limits::SCRIPT_KILLABLE_AFTER;
use crate::shard::transactions::busy::ScriptKind;

const UNKILLABLE_AFTER_WRITE_ERROR: Error = Error::text(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
);
const UNKILLABLE_FROM_PRIMARY_ERROR: Error = Error::text(
    "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot be killed.",
);

/// The state of a script that SCRIPT KILL and FUNCTION STATS see.
pub(super) struct Status {
    pub kind: ScriptKind,
    /// The script's arguments, for FUNCTION STATS. Empty for an EVAL.
    pub args: OwnedArgs,
    /// When the script was first suspended since its latest start or restart. `None` while it waits to begin.
    pub running_since: Option<Instant>,
    /// How long the script had run when it was last suspended, without its waits.
    pub running_time: Duration,
    pub is_from_primary: bool,
    pub may_write: bool,
    pub wrote: bool,
    pub is_killed: bool,
    pub stage: Stage,
}

impl Status {
    /// Marks the script to end when it is next resumed, if it is of this kind and has not written.
    pub(super) fn kill(&mut self, kind: ScriptKind) -> Outcome {
        match *self {
            Status { is_from_primary: true, .. } => Err(UNKILLABLE_FROM_PRIMARY_ERROR),
            Status { wrote: true, .. } => Err(UNKILLABLE_AFTER_WRITE_ERROR),
            Status { kind: other, .. } if other != kind => Err(other.busy()),
            Status { .. } => {
                self.is_killed = true;
                Ok(())
            }
        }
    }
}

/// The status of each waiting or suspended script, by index.
#[derive(Default)]
pub(super) struct PendingScripts(Slab<Status>);

impl PendingScripts {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn shrink(&mut self) {
        self.0.shrink_if_sparse();
    }

    pub(super) fn insert(&mut self, status: Status) -> usize {
        self.0.insert(status)
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.0.remove(index);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Status> {
        self.0.iter().map(|(_, status)| status)
    }

    /// Returns this shard's long-running scripts with their ages. Scripts that have only just begun are
    /// excluded, because even a short script can be suspended.
    pub(super) fn long_running(&mut self) -> impl Iterator<Item = (&mut Status, Duration)> {
        self.0.iter_mut().filter_map(|(_, status)| {
            let age = status.running_since?.elapsed();
            (status.stage >= Stage::Delayed || age >= SCRIPT_KILLABLE_AFTER).then_some((status, age))
        })
    }

    /// Returns the indexes of the scripts that were killed and have not ended yet.
    pub(super) fn killed(&self) -> Vec<usize> {
        self.0.iter().filter(|(_, status)| status.is_killed).map(|(index, _)| index).collect()
    }
}

impl Index<usize> for PendingScripts {
    type Output = Status;

    fn index(&self, index: usize) -> &Status {
        &self.0[index]
    }
}

impl IndexMut<usize> for PendingScripts {
    fn index_mut(&mut self, index: usize) -> &mut Status {
        &mut self.0[index]
    }
}
