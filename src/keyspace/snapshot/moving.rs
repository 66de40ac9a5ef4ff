//! Carries a running snapshot across a slot move. Keys that are still to be written stay so on their new shard, whose
//! walk returns to them. The move itself writes nothing.

use super::{EPOCH_STEP, SnapshotProgress, Stage, ValueWriter, Walk};
use crate::base::swarm::rare_path;
use crate::keyspace::Keyspace;
use crate::keyspace::segment::Segment;

impl SnapshotProgress {
    /// Returns the version that segments of a stage have. Each shard numbers its snapshots separately.
    pub(in crate::keyspace) fn version_of(self, stage: Stage) -> u64 {
        match stage {
            Stage::Untouched => self.epoch - EPOCH_STEP,
            Stage::Open => self.epoch - 1,
            Stage::Written => self.epoch,
        }
    }

    /// Makes a segment of any stage open, so that its marks alone show which entries are written. None may be lent.
    pub(in crate::keyspace) fn reopen(self, segment: &mut Segment) {
        rare_path!("a moved key joins a written segment" if self.stage_of(segment) == Stage::Written && segment.len() > 0);
        rare_path!("a moved key meets stale marks"
            if self.stage_of(segment) == Stage::Untouched && segment.iter().any(|entry| entry.is_marked()));
        match self.stage_of(segment) {
            Stage::Untouched => _ = segment.clear_marks(),
            Stage::Open => {}
            Stage::Written => (0..segment.len()).for_each(|bucket| _ = segment.mark(bucket)),
        }
        segment.version = self.version_of(Stage::Open);
    }
}

impl Keyspace {
    /// Iterates over the keys whose large values the snapshot shares. Only their own shard can count them as evicted.
    pub(crate) fn keys_shared_with_snapshot(&self) -> impl Iterator<Item = &[u8]> {
        self.snapshot.iter().flat_map(|snapshot| &snapshot.large).filter_map(|large| match &large.writer {
            ValueWriter::Object(writer) if large.evicted.is_none() => Some(writer.key()),
            ValueWriter::Object(_) | ValueWriter::String(_) => None,
        })
    }

    /// Makes the walk return to position `at` of a database, which is about to get keys from a table with the cut `from`.
    pub(in crate::keyspace) fn resume_snapshot(&mut self, db: usize, from: SnapshotProgress, at: u64) {
        let Some(snapshot) = &mut self.snapshot else { return };
        rare_path!("a finished walk resumes" if snapshot.walk == Walk::Done);
        rare_path!("a walk returns to an earlier database" if snapshot.walk == Walk::More && db < snapshot.walk_db);
        rare_path!("unwritten keys of a swapped database move" if from.db as usize != db);
        (snapshot.walk, snapshot.walk_db) = (Walk::More, snapshot.walk_db.min(db));
        let table = &mut self.tables[db];
        debug_assert!(table.cut.is_none_or(|cut| cut.db == from.db), "all shards swap databases together");
        rare_path!("a walk returns to an earlier position" if table.cut.is_some_and(|cut| at < cut.at));
        rare_path!("unwritten keys join a written table" if table.cut.is_none() && table.len() > 0);
        if table.cut.is_none() {
            // All its keys are written, or newer than the cut.
            table.set_versions(self.epoch);
        }
        table.cut =
            Some(SnapshotProgress { epoch: self.epoch, db: from.db, at: table.cut.map_or(at, |cut| cut.at.min(at)) });
    }
}
