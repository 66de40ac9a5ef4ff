//! The threads that run the SSD tier's jobs: glommio executors with a `DmaFile` each, or blocking helpers under epoll.
//!
//! A job that ends after the file was removed is dropped, because its failure would look like damage.

use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::mpsc;

use glommio::LocalExecutor;
use glommio::io::{DmaFile, OpenOptions};
use glommio::sync::Semaphore;
use tracing::warn;

use super::threads::{self, SpawnError};
use super::{DriverKind, spawn_helper};
use crate::base::transit::Transit;
use crate::tier::{Job, Tier};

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
            let (position, len, wanted) = tier.file.blocks_around(read.range());
            let _transit = Transit::of(len);
            let blocks = file.read_at_aligned(position, len).await.map_err(io::Error::from);
            if !tier.file.is_removed() {
                read.finish(blocks.map(|blocks| blocks.get(wanted).unwrap_or_default().to_vec()));
            }
        }
        Job::Write(write) => {
            let (mut buffer, _transit) = (file.alloc_dma_buffer(write.len()), Transit::of(write.len()));
            write.copy_to(buffer.as_bytes_mut());
            let written = file.write_at(buffer, write.position()).await.map_err(io::Error::from);
            let result = written.and_then(|len| (len == write.len()).then_some(()).ok_or(ErrorKind::WriteZero.into()));
            if !tier.file.is_removed() {
                write.finish(result);
            }
        }
    }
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
