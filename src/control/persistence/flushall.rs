//! FLUSHALL: replaces `dump.rdb` with an empty snapshot before the command is answered. `shard/server/keys.rs` removes
//! the keys.
//!
//! Writing the empty file does not involve the shards. It therefore does not wait for a rewrite, a full sync, or the
//! locks of the MULTI block or script that called FLUSHALL.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::Instant;

use tracing::{info, warn};

use super::{Files, Purpose, Saved};
use crate::base::{clock, memory};
use crate::commands::Error;
use crate::control::{ControlExecutor, Env};
use crate::persistence::{Destination, Syncs};
use crate::runtime::Worker;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;
use crate::snapshot::SnapshotHeader;
use crate::snapshot::assembly::flushed_rdb;

/// Empty snapshots that are being written.
pub(super) struct EmptySnapshots {
    writer: Worker<(Destination, Vec<u8>), io::Result<u64>>,
    /// The FLUSHALL commands that wait for the writer thread, in job order. There is at most one per client.
    flushes: VecDeque<Flush>,
}

struct Flush {
    /// The node's total number of changes to the data, including those made by this FLUSHALL.
    changes: u64,
    began: Instant,
    answer: Answer<Saved>,
}

fn write((destination, bytes): (Destination, Vec<u8>)) -> io::Result<u64> {
    let installed = destination.create(Syncs::AtTheEnd).and_then(|mut file| {
        file.write(&bytes)?;
        destination.install(file)
    });
    // A cancelled save that contains the flushed keys may still be finishing. Even if this write has failed, prevent
    // that save from replacing `dump.rdb`.
    installed.inspect_err(|_| destination.supersede_older())
}

impl Files {
    /// Starts replacing `dump.rdb` with an empty snapshot. FLUSHALL is answered when the write has finished.
    fn save_empty_snapshot(&mut self, io: &mut ShardIo, env: &Env, flush: Flush) {
        match self.submit_empty_snapshot(io, env) {
            Ok(emptying) => emptying.flushes.push_back(flush),
            Err(error) => self.finish_flush(io, env, flush, Err(error)),
        }
    }

    fn submit_empty_snapshot(&mut self, io: &mut ShardIo, env: &Env) -> io::Result<&mut EmptySnapshots> {
        let destination = self.snapshot_destination(&env.config)?;
        let header = SnapshotHeader {
            unix_s: clock::unix_ms() / 1000,
            used_memory: memory::used_bytes(),
            libraries: env.shared.library_codes(),
            ..SnapshotHeader::default()
        };
        let emptying = match self.emptying.take() {
            Some(emptying) => emptying,
            None => {
                let writer = Worker::start("emptying", None, self.signal(io)?, write)?;
                EmptySnapshots { writer, flushes: VecDeque::new() }
            }
        };
        emptying.writer.submit((destination, flushed_rdb(&header, super::writes_rdb_checksum(&env.config))));
        Ok(self.emptying.insert(emptying))
    }

    /// Answers the FLUSHALL commands whose empty snapshots have been written. Stops the writer thread when no command
    /// is left.
    pub(super) fn on_empty_snapshots_written(&mut self, io: &mut ShardIo, env: &Env) {
        let Some(mut emptying) = self.emptying.take() else { return };
        for result in emptying.writer.done() {
            if let Some(flush) = emptying.flushes.pop_front() {
                self.finish_flush(io, env, flush, result);
            }
        }
        self.emptying = Some(emptying).filter(|emptying| !emptying.flushes.is_empty());
    }

    fn finish_flush(&mut self, io: &mut ShardIo, env: &Env, flush: Flush, result: io::Result<u64>) {
        let name = env.config.dbfilename.display();
        let reply = match &result {
            Ok(bytes) => {
                info!("DB saved on disk: {bytes} bytes");
                Ok(())
            }
            // If no snapshot file exists, as in a read-only folder, the flushed keys cannot reappear. The failure is
            // then harmless and must not block later writes.
            Err(error) if matches!(Path::new(&env.config.dbfilename).try_exists(), Ok(false)) => {
                warn!("No {name} can be written after FLUSHALL: {error}");
                return flush.answer.send(io, Ok(()));
            }
            Err(error) => {
                warn!("{name} cannot be emptied after FLUSHALL: {error}. Its keys would return with a restart.");
                let text = format!("ERR The keys are removed from memory, but {name} cannot be emptied: {error}");
                if env.config.stop_writes_on_bgsave_error { Err(Error::with(text)) } else { Ok(()) }
            }
        };
        self.record_save(io, env, result.is_ok().then_some(flush.changes), flush.began.elapsed().as_secs());
        flush.answer.send(io, reply);
    }
}

impl ControlExecutor {
    /// Cancels a running save of `dump.rdb`, which may contain the flushed keys. If save points are configured, also
    /// empties `dump.rdb` before sending `answer`.
    pub(crate) fn save_after_flushall(&mut self, io: &mut ShardIo, changes: u64, answer: Answer<Saved>) {
        self.files.cancel_postponed(&[Purpose::Rdb]);
        if self.files.saving.as_ref().is_some_and(|saving| saving.purpose == Purpose::Rdb) {
            self.cancel_save(io, "all databases were emptied");
        }
        if self.files.is_restoring() || self.env.config.save.0.is_empty() {
            return answer.send(io, Ok(()));
        }
        self.files.save_empty_snapshot(io, &self.env, Flush { changes, began: Instant::now(), answer });
    }
}
