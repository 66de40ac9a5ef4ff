//! A service's interface to sockets, listeners and messages. Calls only *queue* operations, and the reactor submits
//! them once per tick. `start.rs` chooses the driver, falling back from io_uring to epoll.
//!
//! The two drivers, [`uring`] and [`epoll`], share the socket table ([`socket_table`]), the mailboxes and this
//! interface. Dispatching between them costs one branch per socket or listener operation, and none per command.

mod cold_reads;
mod driver;
mod epoll;
mod event;
mod idle;
mod layered;
mod messages;
mod shared_listeners;
mod socket_table;
mod sockets;
mod uring;

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::CONTROL;
use super::limits::{FIRST_RECEIVE_BUFFERS, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, SHARED_BUFFER_BYTES};
use super::mailbox::Mailboxes;
use super::ring::{Size, Wait};
use crate::tier::{Read, Tier};
use driver::Driver;
pub(super) use driver::{Buffers, Completed};
use epoll::Epoll;
pub use event::{Event, SocketId};
pub(crate) use shared_listeners::SharedListeners;
use socket_table::{Listener, SocketTable};
use uring::Uring;

/// The kernel interface that executors use for I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverKind {
    IoUring,
    Epoll,
}

impl DriverKind {
    pub fn name(self) -> &'static str {
        match self {
            DriverKind::IoUring => "io_uring",
            DriverKind::Epoll => "epoll",
        }
    }
}

/// Counters of one executor's kernel interface.
#[derive(Clone, Copy, Debug, Default)]
pub struct IoCounters {
    /// Calls of `io_uring_enter` or `epoll_wait`.
    pub enters: u64,
    pub parks: u64,
    pub wake_ups_sent: u64,
    pub messages_sent: u64,
}

#[expect(clippy::large_enum_variant, reason = "there is one per executor, and it is on the hot path")]
enum AnyDriver {
    Uring(Uring),
    Epoll(Epoll),
}

/// Evaluates `$call` with the active driver.
macro_rules! ask {
    ($kernel:expr, $driver:ident => $call:expr) => {
        match $kernel {
            AnyDriver::Uring($driver) => $call,
            AnyDriver::Epoll($driver) => $call,
        }
    };
}
use ask;

/// Work queued by [`Io`] itself for the next tick, in addition to the driver's events.
enum Pending {
    Event(Event<'static>),
    /// The service has resumed receiving on a socket whose transport has buffered plaintext.
    BufferedInput(SocketId),
}

/// The longest sleep of an executor that polls another one: while a mailbox is full, or after [`Io::poll_soon`].
const SHORT_SLEEP: Duration = Duration::from_micros(200);

/// The longest time that [`Io::shut_down`] waits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

pub struct Io<M> {
    kernel: AnyDriver,
    open: SocketTable,
    /// Items to deliver at the start of the next tick, before the driver's events.
    pending: VecDeque<Pending>,
    /// The number of `pending` items that belong to the current tick.
    pending_this_tick: usize,
    /// Whether any socket has ever had a transport such as TLS. If not, completions skip the transport lookup.
    has_layers: bool,
    /// A reusable buffer for plaintext decoded by transports.
    plain: Vec<u8>,
    /// The sockets that have unprocessed handshake input, in order of arrival and without duplicates.
    handshakes: VecDeque<SocketId>,
    /// Time spent on handshakes in this tick.
    handshake_time: Duration,
    pub(super) mailboxes: Mailboxes<M>,
    /// Whether the next tick must run without sleeping first, even if no event arrives.
    again: bool,
    /// The longest that the next sleep may last, apart from timers.
    sleep_limit: Option<Duration>,
    /// The interval that [`Io::poll_after`] has requested in this tick.
    poll_interval: Option<Duration>,
    /// The end of the nap that [`Io::nap_until`] has requested in this tick.
    nap: Option<Instant>,
    pub counters: IoCounters,
}

impl<M> Io<M> {
    /// Creates the I/O state and the receive buffers for this thread.
    pub(super) fn new(kind: DriverKind, mailboxes: Mailboxes<M>) -> io::Result<(Io<M>, Buffers)> {
        let event_fd = mailboxes.event_fd();
        let (kernel, buffers) = match kind {
            DriverKind::IoUring => {
                // Only shard 0 and the control executor start with a full-size io_uring ring. The other shards may
                // never get a connection, so they start with a small ring.
                let size = if matches!(mailboxes.id(), 0 | CONTROL) { Size::Full } else { Size::Small };
                let (uring, buffers) = Uring::new(size, event_fd)?;
                mailboxes.publish_ring(uring.sleeping_ring());
                (AnyDriver::Uring(uring), Buffers::Provided(buffers))
            }
            DriverKind::Epoll => {
                let buffer = vec![0; SHARED_BUFFER_BYTES].into_boxed_slice();
                (AnyDriver::Epoll(Epoll::new(event_fd)?), Buffers::Single(buffer))
            }
        };
        let io = Io {
            kernel,
            open: SocketTable::default(),
            pending: VecDeque::new(),
            pending_this_tick: 0,
            has_layers: false,
            plain: Vec::new(),
            handshakes: VecDeque::new(),
            handshake_time: Duration::ZERO,
            mailboxes,
            again: false,
            sleep_limit: None,
            poll_interval: None,
            nap: None,
            counters: IoCounters::default(),
        };
        Ok((io, buffers))
    }

    /// Frees the receive buffers of an executor that ends before its first tick.
    pub(super) fn discard(self, buffers: Buffers) {
        if let (AnyDriver::Uring(uring), Buffers::Provided(buffers)) = (&self.kernel, buffers)
            && uring.enters() == 0
        {
            // SAFETY: `io_uring_enter` was never called, so no receive was submitted. The ring is closed when `self` is
            // dropped.
            unsafe { buffers.unmap() };
        }
    }

    /// Returns the driver that this executor uses.
    pub fn driver(&self) -> DriverKind {
        match self.kernel {
            AnyDriver::Uring(_) => DriverKind::IoUring,
            AnyDriver::Epoll(_) => DriverKind::Epoll,
        }
    }

    /// Keeps io_uring's receive buffers from growing beyond about `bytes`.
    pub(crate) fn limit_receive_buffers(&mut self, bytes: usize) {
        if let AnyDriver::Uring(driver) = &mut self.kernel {
            driver.max_buffers =
                (bytes / RECEIVE_BUFFER_BYTES).clamp(FIRST_RECEIVE_BUFFERS.into(), RECEIVE_BUFFERS.into()) as u16;
        }
    }

    /// Returns whether all events have been delivered to the service.
    pub fn has_delivered_all_events(&mut self) -> bool {
        self.pending.is_empty() && ask!(&mut self.kernel, driver => !driver.has_events())
    }

    // Listeners and other descriptors

    /// Starts accepting on `listener`. Its connections are reported with `token`.
    pub fn listen(&mut self, token: u32, listener: OwnedFd) {
        match SockRef::from(&listener).set_nonblocking(true) {
            Ok(()) => self.open.shared_listeners.lock().push((token, listener.as_raw_fd())),
            Err(error) => tracing::warn!("A listener cannot be made non-blocking: {error}"),
        }
        let place = self.open.listeners.insert(Listener { token, fd: Some(listener) });
        ask!(&mut self.kernel, driver => driver.listen(&mut self.open, place));
    }

    /// Returns each open listener with its token.
    pub fn listeners(&self) -> impl Iterator<Item = (u32, BorrowedFd<'_>)> {
        self.open.listeners.iter().filter_map(|(_, listener)| Some((listener.token, listener.fd.as_ref()?.as_fd())))
    }

    pub(crate) fn shared_listeners(&self) -> SharedListeners {
        self.open.shared_listeners.clone()
    }

    /// Closes the listeners for which `stays` returns false. Their ports are released immediately.
    pub fn retain_listeners(&mut self, stays: impl Fn(u32, BorrowedFd<'_>) -> bool) {
        let ends = |listener: &Listener| listener.fd.as_ref().is_some_and(|fd| !stays(listener.token, fd.as_fd()));
        let places: Vec<usize> =
            self.open.listeners.iter().filter(|(_, listener)| ends(listener)).map(|(place, _)| place).collect();
        for place in places {
            let closed = self.open.listeners[place].fd.as_ref().map(AsRawFd::as_raw_fd);
            self.open.shared_listeners.lock().retain(|(_, fd)| Some(*fd) != closed);
            ask!(&mut self.kernel, driver => driver.stop_listening(&mut self.open, place));
        }
    }

    /// Reports [`Event::Readable`] with `token` each time `fd` becomes readable. The caller keeps ownership and must
    /// keep `fd` open.
    pub fn watch(&mut self, token: impl Into<u32>, fd: RawFd) {
        ask!(&mut self.kernel, driver => driver.watch(token.into(), fd));
    }

    /// Starts reads of the SSD tier. Call this at the end of every tick, with the time of its start.
    pub(crate) fn read_cold(&mut self, tier: &Tier, reads: impl Iterator<Item = Read>, tick_ms: u64) {
        match &mut self.kernel {
            AnyDriver::Uring(uring) => uring.read_cold(tier, reads, tick_ms),
            AnyDriver::Epoll(_) => reads.for_each(Read::queue),
        }
    }

    // Interface for the reactor

    /// Submits the queued sends to the kernel before the executor may sleep. Returns whether work is already pending,
    /// in which case the executor must not sleep.
    #[inline]
    pub(super) fn hand_over(&mut self) -> bool {
        let has_pending = !self.pending.is_empty() || !self.handshakes.is_empty();
        ask!(&mut self.kernel, driver => {
            driver.hand_over(&mut self.open);
            driver.has_events() || has_pending
        })
    }

    /// Submits the operations that are still queued, such as wake-ups, before a sleep outside the ring.
    pub(super) fn submit(&mut self) -> io::Result<()> {
        match &mut self.kernel {
            AnyDriver::Uring(uring) => uring.submit(),
            AnyDriver::Epoll(_) => Ok(()),
        }
    }

    #[inline]
    pub(super) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        ask!(&mut self.kernel, driver => {
            driver.enter(&mut self.open, wait)?;
            self.counters.enters = driver.enters();
        });
        self.pending_this_tick = self.pending.len();
        self.handshake_time = Duration::ZERO;
        Ok(())
    }

    /// Returns the next completion of this tick.
    pub(super) fn next(&mut self, buffers: &mut Buffers) -> Option<Completed> {
        if self.pending_this_tick > 0
            && let Some(queued_item) = self.pending.pop_front()
        {
            self.pending_this_tick -= 1;
            return Some(match queued_item {
                // The socket may have been closed since the event was queued.
                Pending::Event(event) if event.socket().is_none_or(|id| !self.open.is_open(id)) => Completed::Nothing,
                Pending::Event(event) => event.into(),
                Pending::BufferedInput(id) => self.deliver_buffered(id),
            });
        }
        let Some(completed) = ask!(&mut self.kernel, driver => driver.next(&mut self.open, buffers)) else {
            return self.next_handshake();
        };
        Some(if self.has_layers { self.apply_transport(completed, buffers) } else { completed })
    }

    /// Notifies the driver that all events were delivered and the receive buffers are reusable.
    pub(super) fn end_events(&mut self, buffers: &mut Buffers) {
        ask!(&mut self.kernel, driver => driver.end_events(&mut self.open, buffers));
    }

    /// Shuts down the executor's I/O. Finishes the last sends and closes the listeners, so that a restarted server can
    /// bind their ports immediately. The wait is bounded, because a peer may not read.
    pub(super) fn shut_down(&mut self, buffers: &mut Buffers) -> io::Result<()> {
        self.open.is_shutting_down = true;
        self.mailboxes.leave();
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        loop {
            self.hand_over();
            // Do not sleep here. The sends that were just submitted may have completed already, and those completions
            // would not wake the executor.
            self.enter(Wait::No)?;
            while self.next(buffers).is_some() {}
            let left = deadline.saturating_duration_since(Instant::now());
            if !self.open.is_busy() || left.is_zero() {
                // Shut down the connections explicitly, so that peers do not have to wait until the process has exited.
                self.open.hang_up();
                // Enter once more to submit the closes queued in the meantime.
                return self.enter(Wait::No);
            }
            self.enter(Wait::EventOr(left))?;
            while self.next(buffers).is_some() {}
        }
    }

    /// Limits the next sleep to a short interval. Use this to poll another executor that sends no notification when it
    /// is ready.
    pub fn poll_soon(&mut self) {
        self.wake_within(SHORT_SLEEP);
    }

    /// Limits the next sleep.
    #[inline]
    pub fn wake_within(&mut self, limit: Duration) {
        self.sleep_limit = Some(self.sleep_limit.map_or(limit, |other| other.min(limit)));
    }

    pub(super) fn take_sleep_limit(&mut self) -> Option<Duration> {
        if self.has_unsent_messages() {
            self.poll_soon();
        }
        self.sleep_limit.take()
    }

    /// Makes the sleep after this tick last for `interval`, whatever arrives meanwhile. Nothing has to wake the
    /// executor, and its next tick handles more work at once.
    pub fn poll_after(&mut self, interval: Duration) {
        self.poll_interval = Some(interval);
    }

    pub(super) fn take_poll_interval(&mut self) -> Option<Duration> {
        self.poll_interval.take()
    }

    /// Prevents the executor from sleeping before the next tick.
    pub fn tick_again(&mut self) {
        self.again = true;
    }

    pub(super) fn take_tick_request(&mut self) -> bool {
        std::mem::take(&mut self.again)
    }

    /// Sets the flag that tells message senders to wake this executor. Returns false if a message has already arrived,
    /// in which case the executor must not sleep.
    pub(super) fn park(&mut self, is_nap: bool) -> bool {
        if let AnyDriver::Uring(uring) = &mut self.kernel
            && uring.plan_sleep(&self.open)
        {
            self.mailboxes.publish_ring(uring.sleeping_ring());
        }
        if is_nap { self.mailboxes.park_for_nap() } else { self.mailboxes.park() }
    }

    pub(super) fn take_nap(&mut self) -> Option<Instant> {
        self.nap.take()
    }

    pub(super) fn unpark(&mut self) {
        self.mailboxes.unpark();
    }
}

#[cfg(test)]
mod tests;
