//! The thread-per-core runtime: executors, their I/O drivers, mailboxes and timers.
//!
//! Each executor is a thread with a *driver*: its own io_uring ring, or epoll if io_uring is unavailable. Its event
//! loop is the *reactor*, and one iteration is a *tick*. In each tick the reactor enters the kernel, delivers events to
//! a [`Service`], and runs [tasks](task). An idle executor sleeps in the driver and nowhere else. Executors share no
//! data. They exchange owned messages through a [`mailbox`].
//!
//! Invariants
//! - With io_uring, the receives, sends and wake-ups of a tick are submitted together, normally in one
//!   `io_uring_enter`. If that call carries sends, a sleep needs a second call.
//! - This module owns any memory that the kernel reads or writes until the kernel is done with it.
//! - Messages between two executors are never lost or reordered, and a message wakes a sleeping executor. Only a
//!   lazy message may wait, until its receiver's nap ends ([`Io::nap_until`]).
//! - A full mailbox never blocks. Further messages wait in the sender's outbox, whose length the service can see.
//!
//! This is the only folder that uses glommio or io_uring. It knows nothing of commands, keys or protocols, except that
//! output arrives as [`crate::resp::Out`].

mod activity;
mod delivery;
#[expect(unsafe_code)]
mod descriptor;
#[expect(unsafe_code)]
pub(crate) mod file_limit;
#[expect(unsafe_code)]
mod io;
pub mod limits;
mod mailbox;
mod placement;
mod reactor;
#[expect(unsafe_code)]
mod receive_buffers;
#[expect(unsafe_code)]
mod ring;
#[expect(unsafe_code)]
mod signal;
#[expect(unsafe_code)]
mod socket;
#[expect(unsafe_code)]
mod start;
pub(crate) mod storage;
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod testing;
#[expect(unsafe_code)]
mod threads;
#[expect(unsafe_code)]
pub(crate) mod time_slice;
mod tokens;
mod transport;
mod worker;

pub(crate) use delivery::{DeliveryProgress, is_delivered};
pub use descriptor::unread_bytes;
pub(crate) use descriptor::{detect_hang_ups, unsent_bytes};
pub(crate) use io::SharedListeners;
pub use io::{DriverKind, Event, Io, IoCounters, SocketId};
pub use mailbox::{Links, Members};
pub(crate) use placement::CpuOrder;
pub use reactor::{Core, Service};
pub use signal::Signal;
pub use socket::ReceiveStep;
pub use start::{
    Choice, Cpus, Executors, FILES_PER_EXECUTOR, Seat, StartError, available_cpus, executor_bytes, start, start_alone,
};
pub use threads::bind_to;
pub(crate) use threads::{set_affinity, spawn_helper};
pub(crate) use tokens::tokens;
pub use transport::{Detached, Progress, Transport};
pub use worker::Worker;

/// Identifies an executor. Shards are numbered from 0.
pub type ExecutorId = usize;

/// The ID of the control executor, the only executor that is not a shard. In a Sentinel it monitors the nodes.
pub const CONTROL: ExecutorId = usize::MAX;

/// Former name of [`CONTROL`].
#[deprecated(note = "use `CONTROL`")]
pub const REPLICATION: ExecutorId = CONTROL;
