//! Does the file work of `group/losses.rs` on a thread: notes the committed position, keeps the data files, and notices
//! when the operator has taken them away. It acts only in the group's steps, and so wakes no idle member.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::data_files::{DataFiles, lost_writes_folder};
use crate::config::Config;
use crate::control::persistence::Files;
use crate::group::{CommitMark, Losses};
use crate::persistence::bounds_file::{self, BoundsFile, Line};
use crate::runtime::{Signal, Worker};

/// The least time between two jobs. Only one is in flight.
const JOB_INTERVAL_MS: u64 = 100;

enum Job {
    Note { committed: Option<CommitMark>, has_alarm: bool },
    Keep(DataFiles),
}

enum Done {
    Noted { folder: Option<String> },
    Kept(io::Result<String>),
}

pub(super) struct LossKeeper {
    worker: Worker<Job, Done>,
    noted: Option<CommitMark>,
    /// The state of [`Files::secure_data`].
    saves_before: Option<u64>,
    /// When the next job may start. `None` while one is in flight.
    next_job_ms: Option<u64>,
}

impl LossKeeper {
    /// Starts the thread, and gives `losses` the state of the previous run.
    pub(super) fn start(committed: Option<CommitMark>, losses: &mut Losses) -> io::Result<LossKeeper> {
        (losses.committed, losses.folder) = (committed, lost_writes_folder());
        let mut bounds = BoundsFile::open(Path::new(bounds_file::FILE_NAME))?;
        let work = move |job| match job {
            Job::Note { committed, has_alarm } => {
                bounds.write(Line::Committed, &committed.map(CommitMark::encode).unwrap_or_default());
                Done::Noted { folder: has_alarm.then(lost_writes_folder).flatten() }
            }
            Job::Keep(files) => Done::Kept(files.keep_lost_writes()),
        };
        let worker = Worker::start("group-bounds", None, Arc::new(Signal::new()?), work)?;
        Ok(LossKeeper { worker, noted: committed, saves_before: None, next_job_ms: Some(0) })
    }

    pub(super) fn step(&mut self, config: &Config, files: &mut Files, losses: &mut Losses, now_ms: u64) {
        for done in self.worker.done() {
            self.next_job_ms = Some(now_ms + JOB_INTERVAL_MS);
            match done {
                Done::Noted { folder } => losses.folder = folder,
                Done::Kept(result) => losses.on_kept(result.map_err(|error| error.to_string())),
            }
        }
        if !losses.must_keep {
            self.saves_before = None;
        } else if !files.secure_data(&mut self.saves_before) {
            return losses.on_kept(Err("its snapshot is not saved yet, and the log says why if that lasts".into()));
        }
        let has_alarm = losses.folder.is_some();
        let has_work = losses.must_keep || has_alarm || self.noted != losses.committed;
        if self.next_job_ms.take_if(|due_ms| has_work && now_ms >= *due_ms).is_none() {
            return;
        }
        if losses.must_keep {
            self.worker.submit(Job::Keep(DataFiles::of(config)));
        } else {
            self.noted = losses.committed;
            self.worker.submit(Job::Note { committed: self.noted, has_alarm });
        }
    }
}
