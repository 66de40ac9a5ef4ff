//! A worker thread for blocking work such as disk I/O, so that no executor waits for it.
//!
//! Invariants
//! - jobs run in submission order, and each yields one result
//! - when its [`Worker`] is dropped, the thread finishes the queued jobs and ends
//! - a worker that replaces another starts after that one has ended

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use super::{Signal, spawn_helper};

pub struct Worker<J, D> {
    jobs: Sender<J>,
    done: Receiver<D>,
    thread: JoinHandle<()>,
}

impl<J: Send + 'static, D: Send + 'static> Worker<J, D> {
    /// Starts a thread that runs `work` on each job and raises `signal` for each result. If `before` is given, the new
    /// thread first waits for that earlier worker thread to exit.
    pub fn start(
        name: &str,
        before: Option<JoinHandle<()>>,
        signal: Arc<Signal>,
        mut work: impl FnMut(J) -> D + Send + 'static,
    ) -> io::Result<Worker<J, D>> {
        let (jobs, receiver) = mpsc::channel();
        let (sender, done) = mpsc::channel();
        let thread = spawn_helper(name, move || {
            // If the previous thread panicked, the panic has been logged and the thread is gone.
            let _ = before.map(JoinHandle::join);
            for job in receiver {
                // The job still runs if its result is no longer wanted.
                if sender.send(work(job)).is_ok() {
                    signal.raise();
                }
            }
        })?;
        Ok(Worker { jobs, done, thread })
    }

    /// Lets the thread finish its queued jobs, and returns its handle for the replacing worker.
    pub fn end(self) -> JoinHandle<()> {
        self.thread
    }

    /// Waits for the queued jobs, and returns the last result.
    pub(crate) fn finish(self) -> Option<D> {
        drop(self.jobs);
        self.done.iter().last()
    }

    /// Queues a job. Returns false if the thread has ended, which happens only after a panic.
    pub fn submit(&self, job: J) -> bool {
        self.jobs.send(job).is_ok()
    }

    /// Returns the results completed since the last call.
    pub fn done(&self) -> Vec<D> {
        self.done.try_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_arrive_in_submission_order() {
        let signal = Arc::new(Signal::new().expect("a descriptor"));
        let worker = Worker::start("test", None, signal.clone(), |job: u32| job * 2).expect("a thread");
        assert!((0..100).all(|job| worker.submit(job)));
        let mut done = Vec::new();
        while done.len() < 100 {
            done.extend(worker.done());
            std::thread::yield_now();
        }
        assert!(done.into_iter().eq((0..100).map(|job| job * 2)));
    }
}
