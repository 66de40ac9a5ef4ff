//! The runtime: executors, their drivers, mailboxes and timers.
//!
//! Each executor is a thread with a *driver*, which speaks to the kernel: an io_uring ring of ours, or epoll where the kernel has none for us. The
//! *reactor* enters the kernel once a tick, hands what has happened to a [`Service`], runs [tasks](task), and sleeps in the driver when there is
//! nothing to do: there and nowhere else. Executors share nothing: what crosses goes through a [`mailbox`] as an owned message.
//!
//! Guarantees
//! - with io_uring, at most one `io_uring_enter` a tick carries all receives, sends and wake-ups of that tick
//! - memory that the kernel reads or writes is owned by this module until the kernel is done with it
//! - a message is never lost or reordered between two executors, and a sleeping executor is woken by one
//! - a full mailbox never blocks: the rest waits in the sender's outbox, whose length the service can see
//!
//! This is the only folder that names glommio or io_uring. It knows nothing of commands, keys or protocols, except that bytes
//! to be sent come as [`crate::resp::Out`].

mod activity;
mod descriptor;
pub mod files;
mod io;
#[cfg(test)]
mod io_tests;
pub mod limits;
mod mailbox;
mod reactor;
mod receive_buffers;
mod ring;
mod signal;
pub mod slice;
mod socket;
mod start;
pub mod task;
#[cfg(test)]
pub mod testing;
mod threads;
mod transport;
#[cfg(test)]
mod transport_tests;
mod worker;

pub use descriptor::unread_bytes;
pub use io::{DriverKind, Event, Io, IoCounters, SocketId};
pub use mailbox::{Links, Members};
pub use reactor::{Core, Service};
pub use signal::Signal;
pub use start::{Choice, Cpus, Executors, FILES_AN_EXECUTOR, Seat, StartError, available_cpus, executor_bytes, start};
pub use threads::bind_to;
pub use transport::{Detached, Progress, Transport};
pub use worker::Worker;

/// Which executor: shards count from 0.
pub type ExecutorId = usize;

/// The one executor beside the shards. In a Sentinel it watches the nodes.
pub const REPLICATION: ExecutorId = usize::MAX;
