//! A thin wrapper around one io_uring ring.
//!
//! Invariants
//! - Entries are pushed in order. A full submission queue is submitted, never dropped.
//!
//! The unsafe parts of the kernel interface are here, in `receive_buffers.rs` and in `socket.rs`.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, squeue};

use super::limits::{COMPLETION_ENTRIES, RECEIVE_BUFFERS, RING_ENTRIES, SMALL_COMPLETION_ENTRIES, SMALL_RING_ENTRIES};
use super::receive_buffers::BufferTable;
use crate::base::swarm::threshold;

/// The buffer group that every receive of a ring draws from.
pub(super) const BUFFER_GROUP: u16 = 0;

/// The longest time, in microseconds, by which waiting for several completions may delay the first one.
const MAX_COALESCE_WAIT_US: u32 = 25;

pub(super) struct Ring {
    uring: IoUring,
    /// Whether the kernel supports a minimum wait (Linux 6.12): it waits briefly for several completions, and after
    /// that returns as soon as there is one.
    can_gather: bool,
    enter_flags: u32,
    /// The number of `io_uring_enter` calls, for statistics.
    pub enters: u64,
}

/// The size of a ring's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    /// Queues that are only large enough for listeners and wake-ups.
    Small,
    Full,
}

/// How long [`Ring::enter`] may wait.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    No,
    Event,
    EventOr(Duration),
}

impl Ring {
    pub(super) fn new(size: Size) -> io::Result<Ring> {
        let (submissions, completions) = match size {
            Size::Small => (SMALL_RING_ENTRIES, SMALL_COMPLETION_ENTRIES),
            Size::Full => (RING_ENTRIES, COMPLETION_ENTRIES),
        };
        let uring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_submit_all()
            .setup_cqsize(completions)
            .build(submissions)?;
        let can_gather = uring.params().is_feature_min_timeout();
        // Without this flag the kernel counts a sleep in the ring as iowait. Linux before 6.15 rejects it.
        // SAFETY: the call submits nothing, waits for nothing and has no argument.
        let has_no_iowait = unsafe { uring.submitter().enter::<()>(0, 0, EnterFlags::NO_IOWAIT.bits(), None) }.is_ok();
        let mut flags = EnterFlags::GETEVENTS | EnterFlags::EXT_ARG;
        flags.set(EnterFlags::NO_IOWAIT, has_no_iowait);
        Ok(Ring { uring, can_gather, enter_flags: flags.bits(), enters: 0 })
    }

    /// Registers `table` as the source of this ring's receive buffers.
    ///
    /// # Safety
    /// The buffers must stay mapped while this ring may receive. If this ring receives into them, no other ring may
    /// ever do so.
    pub(super) unsafe fn register(&self, table: BufferTable) -> io::Result<()> {
        // SAFETY: the table is page-aligned and has `RECEIVE_BUFFERS` entries. The caller guarantees the rest.
        unsafe {
            self.uring.submitter().register_buf_ring_with_flags(table.address(), RECEIVE_BUFFERS, BUFFER_GROUP, 0)
        }
    }

    /// Returns whether the kernel may count a sleep in this ring as waiting for a disk.
    pub(super) fn counts_iowait(&self) -> bool {
        // Only the swarm test lowers this, to act as on an older kernel.
        const NEW_KERNEL: usize = usize::MAX;
        self.enter_flags & EnterFlags::NO_IOWAIT.bits() == 0 || threshold!(NEW_KERNEL) < NEW_KERNEL
    }

    pub(super) fn fd(&self) -> RawFd {
        self.uring.as_raw_fd()
    }

    /// Adds an entry to the next submission.
    ///
    /// # Safety
    /// Memory that `entry` points to stays valid and unaliased until its completion has been seen.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        loop {
            // SAFETY: guaranteed by the caller.
            if unsafe { self.uring.submission().push(entry) }.is_ok() {
                return Ok(());
            }
            self.enters += 1;
            match self.uring.submit() {
                Ok(_) => {}
                Err(error) if is_retryable(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Submits the pushed entries, runs the kernel's deferred work, and waits for a completion according to `wait`.
    ///
    /// The wait is for `1 + gather` completions during the first [`MAX_COALESCE_WAIT_US`], and for any completion after
    /// that.
    pub(super) fn enter(&mut self, wait: Wait, gather: u32) -> io::Result<()> {
        let timespec;
        let mut args = match wait {
            Wait::EventOr(limit) => {
                timespec = Timespec::new().sec(limit.as_secs()).nsec(limit.subsec_nanos());
                SubmitArgs::new().timespec(&timespec)
            }
            Wait::No | Wait::Event => SubmitArgs::new(),
        };
        let pending = self.uring.submission().len();
        let want = match wait {
            Wait::No => 0,
            Wait::Event | Wait::EventOr(_) if gather > 0 && self.can_gather => {
                args = args.min_wait_usec(MAX_COALESCE_WAIT_US);
                1 + gather
            }
            Wait::Event | Wait::EventOr(_) => 1,
        };
        self.enters += 1;
        // SAFETY: `args` and the timespec it points to outlive the call. The flags are those documented for an extended
        // argument.
        let result = unsafe { self.uring.submitter().enter(pending as u32, want, self.enter_flags, Some(&args)) };
        match result {
            Ok(_) => Ok(()),
            Err(error) if is_retryable(&error) || error.raw_os_error() == Some(libc::ETIME) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn has_queued(&mut self) -> bool {
        !self.uring.submission().is_empty()
    }

    /// Takes the next completion.
    pub(super) fn next(&mut self) -> Option<cqueue::Entry> {
        self.uring.completion().next()
    }

    /// Returns the number of completions waiting to be taken.
    pub(super) fn completions(&mut self) -> usize {
        self.uring.completion().len()
    }
}

fn is_retryable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY))
}
