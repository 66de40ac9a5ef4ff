//! Repair instead of a full sync: a replica whose history has diverged from this node's gets only the keys that either
//! has written since their last common offset. The replica's side is `replica/link/repair.rs`.
//!
//! ```text
//! replica: REPLCONF capa basalt-repair-1,<earlier ID>:<its end>,...   then PSYNC as usual
//! primary: +DIVERGED <common offset>                                  both scan their backlogs from there
//! replica: REPLCONF repair-keys <block of names> ...
//! replica: REPLCONF repair-end <checksum of the blocks>               or "no"
//! primary: +REPAIR <number of all its keys>                           left out if a full sync follows instead
//! primary: +FULLRESYNC ...                                            a snapshot with the names, and those keys' values
//! ```
//!
//! Invariants
//! - The names cover the replica's writes after the common offset, and this node's from there to the snapshot's cut. No
//!   other key can differ.
//! - The snapshot cannot end before it has all names, because the shards get them last.
//! - The snapshot of a repair has one reader.

use tracing::info;

use super::link::{Link, Phase};
use super::{Action, Primary, Reason};
use crate::base::swarm::threshold;
use crate::cluster::migration::is_note;
use crate::commands::lookup::Commands;
use crate::journal::history::Refusal;
use crate::journal::stream::Stream;
use crate::journal::written_keys::WrittenKeys;
use crate::keyspace::take_name;
use crate::snapshot::SnapshotHeader;
use crate::snapshot::assembly::Snapshot;

/// The blocks of names that one step adds to the snapshot.
const BLOCKS_PER_STEP: usize = 64;
/// The most names of a repair during a save. One shard copies their keys in about a tenth of a second.
pub const MAX_NAMES_BESIDE_SAVE: usize = 250_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The replica is sending its names.
    Receiving,
    Scanning,
    /// The scan has reached the end of the stream, and follows it until the snapshot's cut.
    Ready,
    /// The snapshot is cut at `offset`, and has `blocks` blocks of names.
    Cut {
        offset: u64,
        blocks: usize,
    },
    Failed(&'static str),
}

/// A repair whose names the shards do not have yet.
pub(super) struct Repair {
    stage: Stage,
    keys: WrittenKeys,
    checksum: crc64fast::Digest,
    heard_ms: u64,
}

enum Progress {
    Waits,
    Works,
    Complete,
}

impl Repair {
    /// Whether the snapshot may start.
    pub(super) fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    /// Whether the snapshot may start, and has so few keys that clients can wait while they are copied.
    pub(super) fn is_ready_and_small(&self, stream: &Stream) -> bool {
        self.is_ready()
            && self.keys.names.len() <= threshold!(MAX_NAMES_BESIDE_SAVE)
            && self.keys.offset() == stream.offset()
    }

    /// Returns the offset from which the scan needs the stream.
    pub(super) fn offset(&self) -> u64 {
        self.keys.offset()
    }

    pub(super) fn on_names(&mut self, mut block: &[u8], now_ms: u64) {
        self.heard_ms = now_ms;
        self.checksum.write(block);
        while !block.is_empty() && self.stage == Stage::Receiving {
            let name = take_name(&mut block).ok_or("the replica's list of keys is damaged");
            if let Err(why) = name.and_then(|name| self.keys.names.insert(name)) {
                self.stage = Stage::Failed(why);
            }
        }
    }

    pub(super) fn on_end_of_names(&mut self, checksum: Option<u64>) {
        self.stage = match checksum {
            _ if self.stage != Stage::Receiving => return,
            Some(sum) if sum == self.checksum.sum64() => Stage::Scanning,
            Some(_) => Stage::Failed("the replica's list of keys is damaged"),
            None => Stage::Failed("the replica cannot list its own writes"),
        };
    }

    fn step(
        &mut self,
        stream: &Stream,
        snapshot: Option<&mut Snapshot>,
        commands: &Commands,
    ) -> Result<Progress, &'static str> {
        let end = match self.stage {
            Stage::Failed(why) => return Err(why),
            Stage::Cut { offset, .. } => offset,
            Stage::Receiving | Stage::Scanning | Stage::Ready => stream.offset(),
        };
        if !self.keys.step(stream.backlog(), end, commands)? {
            return Ok(Progress::Works);
        }
        if self.stage == Stage::Scanning {
            self.stage = Stage::Ready;
        }
        let (Stage::Cut { blocks, .. }, Some(snapshot)) = (&mut self.stage, snapshot) else {
            return Ok(Progress::Waits);
        };
        let left = &self.keys.names.blocks()[*blocks..];
        left.iter().take(BLOCKS_PER_STEP).for_each(|block| snapshot.add_names(block));
        *blocks += BLOCKS_PER_STEP;
        Ok(if left.len() > BLOCKS_PER_STEP { Progress::Works } else { Progress::Complete })
    }
}

/// If the snapshot at `offset` is the repair of `link`, notifies the replica, and makes `header` describe only its keys.
pub(super) fn announce(link: &mut Link, header: &mut SnapshotHeader, offset: u64) {
    if link.phase == Phase::AwaitingSnapshot
        && let Some(repair) = &mut link.repair
    {
        repair.stage = Stage::Cut { offset, blocks: 0 };
        let sizes = std::mem::replace(&mut header.sizes, vec![(repair.keys.names.len() as u64, 0)]);
        link.reply(&format!("+REPAIR {}\r\n", sizes.iter().map(|(keys, _)| keys).sum::<u64>()));
    }
}

impl Primary {
    /// Starts the repair of a replica that could not resume at byte `asked` of history `id`. Returns false if it needs a
    /// full sync.
    pub(super) fn begin_repair(&self, link: &mut Link, id: &[u8], asked: i64, refusal: &Refusal, now_ms: u64) -> bool {
        let capabilities = &link.handshake.capabilities;
        let follows = capabilities.frames && capabilities.eof && !capabilities.rdb_only && !capabilities.filtered;
        let has_diverged = matches!(refusal, Refusal::OtherId | Refusal::BeyondSecond { .. }) && asked > 0;
        let ancestors =
            capabilities.repair_ancestors.as_ref().filter(|_| self.settings.repairs && follows && has_diverged);
        let common = ancestors.and_then(|ancestors| {
            let lineage = ancestors.iter().map(|(id, end)| (id.as_bytes(), *end)).chain([(id, asked as u64 - 1)]);
            lineage.filter_map(|(id, end)| Some(self.stream.history().end_of(id)?.min(end))).max()
        });
        let Some(common) = common else { return false };
        if self.may_have_local_writes {
            // No backlog names those keys, so a repair would leave them out.
            info!("Replica {} is not repaired, because this node may have a replica's local writes.", link.display());
            return false;
        }
        info!("Replica {} has diverged after offset {common}. Looking for the keys that differ.", link.display());
        link.reply(&format!("+DIVERGED {common}\r\n"));
        link.repair = Some(Box::new(Repair {
            stage: Stage::Receiving,
            keys: WrittenKeys::after(common, is_note),
            checksum: crc64fast::Digest::new(),
            heard_ms: now_ms,
        }));
        true
    }

    pub(crate) fn has_repairs(&self) -> bool {
        self.links.values().any(|link| link.repair.is_some())
    }

    /// Whether snapshot `id` is a running repair whose names are still to come.
    pub(super) fn awaits_names(&self, id: u64) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.id == id)
            && self.links.values().any(|link| link.repair.is_some() && link.wants_snapshot())
    }

    /// Does a bounded amount of work for each repair. Returns whether more could be done at once.
    pub(crate) fn advance_repairs(&mut self, commands: &Commands, now_ms: u64) -> bool {
        let (mut has_work, mut broken) = (false, Vec::new());
        for link in self.links.values_mut() {
            let Some(mut repair) = link.repair.take().filter(|_| link.phase != Phase::Leaving) else { continue };
            let is_silent =
                repair.stage == Stage::Receiving && now_ms - repair.heard_ms > self.settings.timeout_s * 1000;
            if is_silent {
                repair.stage = Stage::Failed("it has not sent its list of keys in time");
            }
            match repair.step(&self.stream, self.snapshot.as_mut(), commands) {
                Ok(Progress::Waits) => link.repair = Some(repair),
                Ok(Progress::Works) => (link.repair, has_work) = (Some(repair), true),
                Ok(Progress::Complete) => {
                    let names = &mut repair.keys.names;
                    info!("Repairing {} keys of replica {}.", names.len(), link.display());
                    self.counters.sync_repair += 1;
                    self.counters.sync_repair_keys += names.len() as u64;
                    let select =
                        |snapshot: &Snapshot| Action::SelectKeys { id: snapshot.id, names: names.blocks().into() };
                    self.actions.extend(self.snapshot.as_ref().map(select));
                }
                Err(why) => {
                    info!("Replica {} cannot be repaired: {why}.", link.display());
                    self.counters.sync_repair_err += 1;
                    match link.phase {
                        _ if is_silent => broken.push((link.id, Reason::TimedOut)),
                        Phase::Waiting { .. } => self.counters.sync_full += 1,
                        _ => broken.push((link.id, Reason::SnapshotFailed)),
                    }
                }
            }
        }
        broken.into_iter().for_each(|(id, reason)| self.close(id, reason, now_ms));
        self.start_snapshot(now_ms);
        has_work
    }
}
