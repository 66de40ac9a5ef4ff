//! The temporary file of a [`Buffer`], on a thread of its own.
//!
//! Unlike a spool, it is written at any offset, and stays readable after a write has failed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::buffer::{BLOCK_BYTES, Buffer, Job};
use crate::base::transit::{Transit, share_counted};
use crate::base::{clock, sys};
use crate::persistence::{page_cache, spool};
use crate::runtime::{Signal, Worker};

#[derive(Default)]
pub(super) struct BlockFile(Option<Worker<Job, io::Result<Bytes>>>);

impl BlockFile {
    pub(super) fn close(&mut self) {
        self.0 = None;
    }

    /// Reports the finished job to `buffer` and starts its next one. Returns whether a job has finished.
    pub(super) fn serve(
        &mut self,
        buffer: &mut Buffer,
        signal: impl FnOnce() -> io::Result<Arc<Signal>>,
    ) -> io::Result<bool> {
        let done = self.0.as_ref().and_then(|worker| worker.done().pop());
        let has_finished = done.map(|result| buffer.on_job_done(result)).transpose()?.is_some();
        if let Some(job) = buffer.next_job() {
            match self.0.take().map_or_else(|| start(signal()?), Ok) {
                Ok(worker) => _ = self.0.insert(worker).submit(job),
                Err(error) => buffer.on_job_done(Err(error))?,
            }
        }
        Ok(has_finished)
    }
}

fn start(signal: Arc<Signal>) -> io::Result<Worker<Job, io::Result<Bytes>>> {
    let (mut file, mut moved_bytes) = (None, 0);
    Worker::start("spool", None, signal, move |job| {
        let file = match &mut file {
            Some(file) => file,
            none => none.insert(spool::create(Path::new("."), clock::unix_ms() / 1000)?),
        };
        let block = run(file, job)?;
        moved_bytes += block.len() as u64;
        if moved_bytes.is_multiple_of(page_cache::WINDOW_BYTES) {
            page_cache::release_written(file, 0..file.metadata()?.len() + page_cache::WINDOW_BYTES)?;
        }
        Ok(block)
    })
}

fn run(file: &File, job: Job) -> io::Result<Bytes> {
    match job {
        // The snapshot and the append-only file need the same disk, and cannot do without it.
        Job::Write(place, _) if sys::free_disk_bytes(file).is_some_and(|free| free < place) => {
            Err(io::Error::other("it would take more than half of the free space in 'dir'"))
        }
        Job::Write(place, block) => file.write_all_at(&block, place).map(|()| block),
        Job::Read(place) => {
            let (mut block, transit) = (vec![0; BLOCK_BYTES], Transit::of(BLOCK_BYTES));
            file.read_exact_at(&mut block, place)?;
            Ok(share_counted(block, transit))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_leaves_half_of_the_disk_free_and_stays_readable() {
        let (file, block) = (spool::create(&std::env::temp_dir(), 1).unwrap(), Bytes::from(vec![7; BLOCK_BYTES]));
        run(&file, Job::Write(0, block.clone())).unwrap();
        let beyond = Job::Write(2 * sys::free_disk_bytes(&file).unwrap(), block.clone());
        assert!(run(&file, beyond).unwrap_err().to_string().contains("free space"));
        assert_eq!(run(&file, Job::Read(0)).unwrap(), block);
    }
}
