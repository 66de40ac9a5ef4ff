//! The threads that run the SSD tier's jobs: glommio executors with a `DmaFile` each, or blocking helpers under epoll.
//!
//! A job that ends after the file was removed is dropped, because its failure would look like damage.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::mpsc;

use glommio::LocalExecutor;
use glommio::io::{DmaFile, OpenOptions};
use glommio::sync::Semaphore;
use tracing::warn;

use super::threads::{self, SpawnError};
use super::{DriverKind, spawn_helper};
use crate::base::transit::Transit;
use crate::tier::{Job, Tier, Write};

const THREAD_NAME: &str = "basalt-tier";
const SHARDS_PER_EXECUTOR: usize = 8;
/// The jobs that one executor has in flight, and the number of helpers, which have one each.
const QUEUE_DEPTH: usize = 128;
const HELPERS: usize = 32;

pub(crate) fn start(tier: &'static Tier, driver: DriverKind, shards: usize) -> io::Result<()> {
    if driver == DriverKind::IoUring {
        match (0..shards.div_ceil(SHARDS_PER_EXECUTOR)).try_for_each(|_| start_executor(tier)) {
            Ok(()) => return Ok(()),
            Err(error) => warn!("The tier uses helper threads, because an executor cannot start: {error}"),
        }
    }
    let serve = move || tier.queue.jobs.iter().for_each(|job| run_blocking(tier, job));
    (0..HELPERS).try_for_each(|_| spawn_helper(THREAD_NAME, serve).map(drop))
}

fn start_executor(tier: &'static Tier) -> io::Result<()> {
    let (report, opened) = mpsc::channel();
    let job = move |glommio: Option<&LocalExecutor>| glommio.map(|glommio| glommio.run(serve(tier, report)));
    threads::spawn(DriverKind::IoUring, THREAD_NAME, None, QUEUE_DEPTH, job)
        .map_err(|(SpawnError::Thread(error) | SpawnError::Executor(error))| error)?;
    opened.recv().map_err(io::Error::other)?
}

async fn serve(tier: &'static Tier, report: mpsc::Sender<io::Result<()>>) {
    let file = match OpenOptions::new().read(true).write(true).dma_open(tier.file.path()).await {
        Ok(file) => Rc::new(file),
        Err(error) => return drop(report.send(Err(error.into()))),
    };
    _ = report.send(Ok(()));
    let places = Rc::new(Semaphore::new(QUEUE_DEPTH as u64));
    while let Ok(place) = places.acquire_static_permit(1).await
        && let Ok(job) = tier.queue.jobs.recv_async().await
    {
        let file = file.clone();
        let task = async move {
            run(tier, &file, job).await;
            drop(place);
        };
        glommio::spawn_local(task).detach();
    }
}

async fn run(tier: &Tier, file: &DmaFile, job: Job) {
    if !tier.faults.delay().is_zero() {
        glommio::timer::sleep(tier.faults.delay()).await;
    }
    match job {
        Job::Read(read) => {
            let result = read_range(tier, file, read.range()).await;
            if !tier.file.is_removed() {
                read.finish(result);
            }
        }
        Job::Write(write) => {
            let result = write_extent(tier, file, &write).await;
            if !tier.file.is_removed() {
                write.finish(result);
            }
        }
    }
}

async fn read_range(tier: &Tier, file: &DmaFile, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let (position, len, wanted) = tier.file.blocks_around(range);
    let _transit = Transit::of(len);
    let mut bytes: Vec<u8> = Vec::new();
    let mut transfer = tier.file.transfer(len);
    while let Some(done) = transfer.next_offset() {
        let result = file.read_at_aligned(position + done as u64, len - done).await.map(|blocks| {
            let missing = wanted.start + bytes.len() - done..blocks.len().min(wanted.end - done);
            bytes.extend_from_slice(blocks.get(missing).unwrap_or_default());
            blocks.len()
        });
        if let Some(pause) = transfer.advance(result.map_err(io::Error::from))? {
            glommio::timer::sleep(pause).await;
        }
    }
    Ok(bytes)
}

async fn write_extent(tier: &Tier, file: &DmaFile, write: &Write) -> io::Result<()> {
    let mut transfer = tier.file.transfer(write.len());
    while let Some(done) = transfer.next_offset() {
        let mut buffer = file.alloc_dma_buffer(write.len());
        let _transit = Transit::of(write.len());
        write.copy_to(buffer.as_bytes_mut());
        if done > 0 {
            buffer.as_bytes_mut().copy_within(done.., 0);
            buffer.trim_to_size(write.len() - done);
        }
        let result = file.write_at(buffer, write.position() + done as u64).await;
        if let Some(pause) = transfer.advance(result.map_err(io::Error::from))? {
            glommio::timer::sleep(pause).await;
        }
    }
    Ok(())
}

fn run_blocking(tier: &Tier, job: Job) {
    std::thread::sleep(tier.faults.delay());
    match job {
        Job::Read(read) => {
            let result = tier.file.read(read.range());
            if !tier.file.is_removed() {
                read.finish(result);
            }
        }
        Job::Write(write) => {
            let result = tier.file.write(write.position(), write.len(), |blocks| write.copy_to(blocks));
            if !tier.file.is_removed() {
                write.finish(result);
            }
        }
    }
}
