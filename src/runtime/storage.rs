//! The threads that run the SSD tier's jobs: glommio executors with a `DmaFile` each, or blocking helpers under epoll.
//!
//! A job that ends after the file was removed is dropped, because its failure would look like damage.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use glommio::LocalExecutor;
use glommio::io::{DmaFile, OpenOptions};
use tracing::warn;

use super::threads::{self, SpawnError};
use super::{DriverKind, spawn_helper};
use crate::base::transit::Transit;
use crate::tier::{Blocks, Job, Tier, Write};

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
    let serve = move || tier.queue.jobs.iter().for_each(|job| job.run_blocking(tier));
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
    let intake = Rc::new(Intake::new());
    while let Some(job) = intake.begin_job(&tier.queue.jobs).await {
        let (file, intake) = (file.clone(), intake.clone());
        let task = async move {
            run(tier, &file, job).await;
            intake.end_job();
        };
        glommio::spawn_local(task).detach();
    }
}

/// Admits an executor's jobs. Without any it parks the thread, because a sleep in glommio's ring counts as iowait.
struct Intake {
    in_flight: Cell<usize>,
    task: Cell<Option<Waker>>,
    thread: Waker,
}

impl Intake {
    fn new() -> Intake {
        Intake { in_flight: Cell::new(0), task: Cell::new(None), thread: Arc::new(Unpark(thread::current())).into() }
    }

    async fn begin_job(&self, jobs: &flume::Receiver<Job>) -> Option<Job> {
        // An idle thread polls this too: flume can lose a blocking receiver when another executor drops its future.
        let mut arrival = pin!(jobs.recv_async());
        let next = poll_fn(|context| {
            while self.in_flight.get() == 0 {
                match arrival.as_mut().poll(&mut Context::from_waker(&self.thread)) {
                    Poll::Ready(job) => return Poll::Ready(job),
                    Poll::Pending => thread::park(),
                }
            }
            self.task.set(Some(context.waker().clone()));
            if self.in_flight.get() < QUEUE_DEPTH { arrival.as_mut().poll(context) } else { Poll::Pending }
        });
        let job = next.await.ok()?;
        self.in_flight.set(self.in_flight.get() + 1);
        Some(job)
    }

    fn end_job(&self) {
        let before = self.in_flight.replace(self.in_flight.get() - 1);
        if matches!(before, 1 | QUEUE_DEPTH)
            && let Some(task) = self.task.take()
        {
            task.wake();
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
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

async fn read_range(tier: &Tier, file: &DmaFile, range: &Range<u64>) -> io::Result<Blocks> {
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
    Ok(bytes.into())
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
