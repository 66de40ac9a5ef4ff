//! The epoll driver, used when io_uring is unavailable. It needs Linux 4.18 or later, or a compatible sandbox.
//!
//! A tick makes at most one `epoll_wait`, one `recv` per readable socket and one `send` per socket with output. Sockets
//! are edge-triggered, and [`Readiness`](crate::runtime::socket::Readiness) stores their state. Pausing and resuming
//! input therefore needs no system call, and the kernel does not poll a socket that was just read. Listeners are
//! level-triggered, so connections not accepted in this tick are reported again.
//!
//! Invariants
//! - A socket that may have input is marked readable, and is queued in `due` unless its input is paused.
//! - The executor does not sleep while `due` has entries.
//! - A socket is read once per tick, so that it cannot starve the others.
//!
//! Kernel events are handled in the tick that receives them. Completed sends are reported in the next tick, which
//! follows immediately without `epoll_wait`.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::driver::{Buffers, Completed, Driver};
use super::socket_table::{SocketTable, tag, untag};
use super::{Event, SocketId};
use crate::base::shrinking::Shrink;
use crate::runtime::limits::{ACCEPT_PAUSE_MS, ACCEPTS_PER_TICK, READY_EVENTS};
use crate::runtime::ring::Wait;
use crate::runtime::socket::{Outgoing, Receiving, Socket};
use crate::runtime::{descriptor, signal};

/// The source of an epoll event, stored in the top byte of the event's user data. The lower bytes hold a socket's
/// generation and index, a listener's index, or the token of a watched descriptor.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Socket = 0,
    Listener = 1,
    Watched = 2,
    /// A wake-up sent by another executor.
    Wakeup = 3,
}

fn data(source: Source, id: SocketId) -> u64 {
    tag(source as u8, id)
}

fn token_data(source: Source, token: u32) -> u64 {
    data(source, SocketId { index: token, generation: 0 })
}

const READABLE: u32 = libc::EPOLLIN as u32;
const WRITABLE: u32 = libc::EPOLLOUT as u32;
const EDGE_TRIGGERED: u32 = libc::EPOLLET as u32;
/// The events that every socket is watched for. epoll always reports errors.
const INPUT_EVENTS: u32 = READABLE | libc::EPOLLRDHUP as u32 | libc::EPOLLPRI as u32 | EDGE_TRIGGERED;
const ERROR_EVENTS: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

/// Work queued for the start of the next tick.
enum QueuedWork {
    /// The socket may have something to receive.
    Read(SocketId),
    Event(Event<'static>),
}

pub(super) struct Epoll {
    epoll: OwnedFd,
    events: Vec<libc::epoll_event>,
    /// The number of `events` already handled.
    taken: usize,
    /// The index of the listener with pending connections, and how many more may be accepted from it in this tick.
    accepting: Option<(usize, usize)>,
    due: VecDeque<QueuedWork>,
    /// The number of entries in the `due` work queue that belong to the current tick.
    due_this_tick: usize,
    /// The number of entries in the `due` work queue that only report the completion of an `Io::send_quietly`. They
    /// wait for the next tick, but do not keep the executor awake.
    quiet: usize,
    /// Sockets with something to send.
    to_send: Vec<SocketId>,
    /// Listeners paused after a failed accept, with the time at which each resumes.
    paused_listeners: Vec<(Instant, usize)>,
    /// Whether the kernel accepts timeouts in nanoseconds (`epoll_pwait2`, Linux 5.11).
    has_pwait2: bool,
    /// An error that is fatal to the executor.
    fatal_error: Option<io::Error>,
    /// Whether the last tick skipped `epoll_wait`. If so, the next tick must call it.
    skipped: bool,
    waits: u64,
}

impl Epoll {
    pub(super) fn new(event_fd: RawFd) -> io::Result<Epoll> {
        // SAFETY: `epoll_create1` takes no pointer. The new descriptor is checked before `OwnedFd` takes ownership.
        let epoll = unsafe {
            match libc::epoll_create1(libc::EPOLL_CLOEXEC) {
                -1 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        let epoll = Epoll {
            epoll,
            events: Vec::with_capacity(READY_EVENTS),
            taken: 0,
            accepting: None,
            due: VecDeque::new(),
            due_this_tick: 0,
            quiet: 0,
            to_send: Vec::new(),
            paused_listeners: Vec::new(),
            has_pwait2: true,
            fatal_error: None,
            skipped: false,
            waits: 0,
        };
        // The eventfd is edge-triggered, so each write produces an event and the eventfd never has to be read.
        epoll.epoll_ctl(libc::EPOLL_CTL_ADD, event_fd, READABLE | EDGE_TRIGGERED, token_data(Source::Wakeup, 0))?;
        Ok(epoll)
    }

    fn epoll_ctl(&self, operation: i32, fd: RawFd, events: u32, data: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: data };
        // SAFETY: the kernel only reads `event`, which outlives the call.
        match unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), operation, fd, &mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn queue_event(&mut self, event: Event<'static>) {
        self.due.push_back(QueuedWork::Event(event));
    }

    // Receiving

    /// Queues a read for the next tick if the socket may have input.
    fn read_later(&mut self, id: SocketId, socket: &mut Socket) {
        if socket.ready.readable && !socket.ready.queued {
            socket.ready.queued = true;
            self.due.push_back(QueuedWork::Read(id));
        }
    }

    /// Receives once, unless the socket's input is paused.
    fn read(&mut self, id: SocketId, socket: &mut Socket, buffer: &mut [u8]) -> Completed {
        let (place, len, into) = match socket.receiving {
            Receiving::Armed => (buffer.as_mut_ptr(), socket.step_bytes(buffer.len()), false),
            Receiving::Into { .. } => {
                let room = socket.receive_space();
                (room.as_mut_ptr().cast(), room.len(), true)
            }
            // Input is paused. The socket stays marked as readable, so it is read when receiving resumes.
            Receiving::Idle | Receiving::Restarting | Receiving::Stopping => return Completed::Nothing,
        };
        // SAFETY: `len` bytes at `place` are live and writable, and are not otherwise referenced during the call.
        let received = match unsafe { libc::recv(socket.fd, place.cast(), len, libc::MSG_DONTWAIT) } {
            -1 => Err(io::Error::last_os_error()),
            received => Ok(received as usize),
        };
        match received {
            Ok(received) if received > 0 => {
                // A short read has drained the socket. Later data triggers a new event.
                socket.ready.readable = received == len || socket.ready.more;
                if !into {
                    self.read_later(id, socket);
                    return Completed::Received { socket: id, buffer: 0, len: received, stopped: false };
                }
                // SAFETY: the kernel has written `received` bytes to the spare capacity.
                match unsafe { socket.received_into(received) } {
                    Some(buffer) => Event::ReceivedInto { socket: id, buffer }.into(),
                    None => Completed::Nothing,
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                (socket.ready.readable, socket.ready.more) = (false, false);
                Completed::Nothing
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.read_later(id, socket);
                Completed::Nothing
            }
            // The socket stays marked as readable, so a later receive reports the end of the stream again.
            ended => {
                socket.receiving = Receiving::Idle;
                Event::Ended { socket: id, error: ended.err() }.into()
            }
        }
    }

    // Sending

    /// Sends once, and queues the result for the next tick.
    fn write(&mut self, id: SocketId, socket: &mut Socket) {
        const FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
        let fd = socket.fd;
        let Some(outgoing) = socket.outgoing() else { return };
        // SAFETY: the socket's send in flight owns the bytes, the header and the buffers that the header points to, and
        // it outlives the call.
        let sent = match unsafe {
            match outgoing {
                Outgoing::Bytes(bytes) => libc::send(fd, bytes.as_ptr().cast(), bytes.len(), FLAGS),
                Outgoing::Gathered(header) => libc::sendmsg(fd, header, FLAGS),
            }
        } {
            -1 => Err(io::Error::last_os_error()),
            sent => Ok(sent as usize),
        };
        let failed = match sent {
            Ok(bytes) => {
                let (bytes, done) = socket.sent(bytes);
                if let Some(buffer) = done {
                    self.quiet += usize::from(socket.quiet);
                    self.queue_event(Event::Sent { socket: id, buffer, bytes });
                    return;
                }
                self.to_send.push(id);
                self.queue_event(Event::SentPart { socket: id, bytes, held: socket.held_bytes() });
                return;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.to_send.push(id);
                return;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // `EPOLL_CTL_MOD` checks readiness immediately, so buffer space that was freed since the failed send
                // still triggers an event.
                match self.epoll_ctl(libc::EPOLL_CTL_MOD, fd, INPUT_EVENTS | WRITABLE, data(Source::Socket, id)) {
                    Ok(()) => {
                        socket.ready.blocked = true;
                        return;
                    }
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        socket.take_send();
        self.queue_event(Event::SendFailed { socket: id, error: failed });
    }

    /// Resumes a blocked send. Either the socket has space, or the send will find that the connection is broken.
    fn resume_write(&mut self, id: SocketId, socket: &mut Socket) {
        socket.ready.blocked = false;
        self.to_send.push(id);
        self.watch_only_input(id, socket);
    }

    /// Stops watching the socket for writability. A local socket reports writability each time its peer reads, which
    /// would cause needless wake-ups.
    fn watch_only_input(&mut self, id: SocketId, socket: &Socket) {
        if let Err(error) = self.epoll_ctl(libc::EPOLL_CTL_MOD, socket.fd, INPUT_EVENTS, data(Source::Socket, id)) {
            self.queue_event(Event::Ended { socket: id, error: Some(error) });
        }
    }

    // Kernel events

    fn on_socket(&mut self, open: &mut SocketTable, id: SocketId, events: u32, buffer: &mut [u8]) -> Completed {
        let Some(socket) = open.socket(id) else { return Completed::Nothing };
        if socket.connecting.is_some() {
            return self.finish_connect(id, socket);
        }
        if socket.ready.blocked && events & (WRITABLE | ERROR_EVENTS) != 0 {
            self.resume_write(id, socket);
        }
        if events & !WRITABLE == 0 {
            return Completed::Nothing;
        }
        socket.ready.readable = true;
        socket.ready.more |= events & !(READABLE | WRITABLE) != 0;
        // If a read is already queued, leave the socket to it, so that the socket is read only once per tick.
        if socket.ready.queued { Completed::Nothing } else { self.read(id, socket, buffer) }
    }

    fn finish_connect(&mut self, id: SocketId, socket: &mut Socket) -> Completed {
        socket.connecting = None;
        let error = SockRef::from(&socket.as_fd()).take_error().unwrap_or_else(Some);
        if error.is_none() {
            self.watch_only_input(id, socket);
        }
        Event::Connected { socket: id, error }.into()
    }

    fn accept(&mut self, open: &mut SocketTable, place: usize) -> Completed {
        let Some((listener, Some(fd))) = open.listeners.get(place).map(|of| (of.token, of.fd.as_ref())) else {
            // The listener was closed in this tick.
            self.accepting = None;
            return Completed::Nothing;
        };
        // SAFETY: the address pointers are null, so the kernel writes nothing. The new descriptor is checked before
        // `OwnedFd` takes ownership.
        let accepted = unsafe {
            match libc::accept4(fd.as_raw_fd(), ptr::null_mut(), ptr::null_mut(), libc::SOCK_CLOEXEC) {
                -1 => Err(io::Error::last_os_error()),
                fd => Ok(OwnedFd::from_raw_fd(fd)),
            }
        };
        match accepted {
            Ok(fd) => Event::Accepted { listener, fd }.into(),
            Err(error) if descriptor::is_transient_accept_error(&error) => {
                if error.kind() == io::ErrorKind::WouldBlock {
                    self.accepting = None;
                }
                Completed::Nothing
            }
            // The process is out of descriptors or memory. Pause the listener, because retrying immediately would only
            // spin.
            Err(error) => {
                self.accepting = None;
                if let Err(error) = self.epoll_ctl(libc::EPOLL_CTL_DEL, fd.as_raw_fd(), 0, 0) {
                    self.fatal_error.get_or_insert(error);
                }
                self.pause_listener(place);
                Event::AcceptFailed { listener, error }.into()
            }
        }
    }

    fn pause_listener(&mut self, place: usize) {
        self.paused_listeners.push((Instant::now() + Duration::from_millis(ACCEPT_PAUSE_MS), place));
    }

    /// Resumes the listeners whose pause has ended.
    fn resume_listeners(&mut self, open: &mut SocketTable) {
        let now = Instant::now();
        for (_, place) in self.paused_listeners.extract_if(.., |(until, _)| *until <= now).collect::<Vec<_>>() {
            self.listen(open, place);
        }
    }

    // Sleeping

    /// Waits for events and stores them in `self.events`.
    fn wait(&mut self, limit: Option<Duration>) -> io::Result<()> {
        self.waits += 1;
        self.taken = 0;
        self.events.clear();
        let (epoll, events, room) = (self.epoll.as_raw_fd(), self.events.as_mut_ptr(), READY_EVENTS as i32);
        let exactly = limit.filter(|limit| self.has_pwait2 && !limit.is_zero());
        let got = match exactly {
            Some(limit) => {
                // Cap the timeout at a value that every kernel accepts and that no real wait reaches.
                let seconds = limit.as_secs().min(i32::MAX as u64);
                let time = libc::timespec { tv_sec: seconds as _, tv_nsec: limit.subsec_nanos() as _ };
                let no_mask = ptr::null::<libc::sigset_t>();
                // SAFETY: `events` has capacity for the `room` events that the kernel may write, and `time` outlives
                // the call.
                unsafe {
                    libc::syscall(libc::SYS_epoll_pwait2, epoll, events, room, &raw const time, no_mask, 0usize) as i32
                }
            }
            None => {
                // Round up, because waking too early would only cause another wait.
                let ms = limit.map_or(-1, |limit| limit.as_nanos().div_ceil(1_000_000).min(i32::MAX as u128) as i32);
                // SAFETY: `events` has capacity for the `room` events that the kernel may write.
                unsafe { libc::epoll_wait(epoll, events, room, ms) }
            }
        };
        if got >= 0 {
            // SAFETY: the kernel has written `got` events.
            unsafe { self.events.set_len(got as usize) };
            return Ok(());
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => Ok(()),
            // Older kernels lack `epoll_pwait2`, and some sandboxes forbid unknown system calls.
            Some(libc::ENOSYS | libc::EPERM) if exactly.is_some() => {
                self.has_pwait2 = false;
                self.wait(limit)
            }
            _ => Err(error),
        }
    }
}

impl Driver for Epoll {
    fn listen(&mut self, open: &mut SocketTable, place: usize) {
        let Some((listener, Some(fd))) = open.listeners.get(place).map(|of| (of.token, of.fd.as_ref())) else { return };
        let data = token_data(Source::Listener, place as u32);
        if let Err(error) = self.epoll_ctl(libc::EPOLL_CTL_ADD, fd.as_raw_fd(), READABLE, data) {
            self.pause_listener(place);
            self.queue_event(Event::AcceptFailed { listener, error });
        }
    }

    fn stop_listening(&mut self, open: &mut SocketTable, place: usize) {
        self.paused_listeners.retain(|(_, resting)| *resting != place);
        // Closing the only descriptor also removes it from epoll.
        open.listeners.remove(place);
    }

    fn watch(&mut self, token: u32, fd: RawFd) {
        let watched =
            self.epoll_ctl(libc::EPOLL_CTL_ADD, fd, READABLE | EDGE_TRIGGERED, token_data(Source::Watched, token));
        if let Err(error) = watched {
            self.fatal_error.get_or_insert(error);
        }
    }

    fn attach(&mut self, id: SocketId, socket: &mut Socket) {
        if let Err(error) = self.epoll_ctl(libc::EPOLL_CTL_ADD, socket.fd, INPUT_EVENTS, data(Source::Socket, id)) {
            self.queue_event(Event::Ended { socket: id, error: Some(error) });
        }
    }

    fn detach(&mut self, socket: &Socket) {
        // The call fails only if `attach` could not register the socket, and then there is nothing to remove.
        let _ = self.epoll_ctl(libc::EPOLL_CTL_DEL, socket.fd, 0, 0);
    }

    fn connect(&mut self, id: SocketId, socket: &mut Socket) {
        let Some(address) = &socket.connecting else { return };
        let (fd, connecting) = (socket.as_fd(), SockRef::from(&socket.as_fd()).set_nonblocking(true));
        let begun = connecting.and_then(|()| match SockRef::from(&fd).connect(address) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            // Register only after `connect`, because epoll reports an unconnected socket as hung up.
            _ => self.epoll_ctl(libc::EPOLL_CTL_ADD, socket.fd, INPUT_EVENTS | WRITABLE, data(Source::Socket, id)),
        });
        if let Err(error) = begun {
            socket.connecting = None;
            self.queue_event(Event::Connected { socket: id, error: Some(error) });
        }
    }

    fn receive(&mut self, id: SocketId, socket: &mut Socket) {
        socket.receiving = Receiving::Armed;
        self.read_later(id, socket);
    }

    fn stop_receiving(&mut self, _: SocketId, socket: &mut Socket) {
        if matches!(socket.receiving, Receiving::Armed) {
            socket.receiving = Receiving::Idle;
        }
    }

    fn receive_into(&mut self, id: SocketId, socket: &mut Socket) {
        self.read_later(id, socket);
    }

    fn send(&mut self, id: SocketId, _: &mut Socket) {
        self.to_send.push(id);
    }

    fn close(&mut self, open: &mut SocketTable, id: SocketId) {
        if let Some(socket) = open.socket(id)
            && !socket.ready.blocked
        {
            // Send as much of this tick's output as the kernel accepts without blocking. The service gets no event for
            // this send.
            self.write(id, socket);
        }
        let socket = open.remove(id);
        // SAFETY: the socket owned the descriptor.
        drop(unsafe { OwnedFd::from_raw_fd(socket.fd) });
    }

    fn wake(&mut self, event_fd: RawFd, _: Option<RawFd>) {
        signal::raise(event_fd);
    }

    fn hand_over(&mut self, open: &mut SocketTable) {
        let mut to_send = std::mem::take(&mut self.to_send);
        for id in to_send.drain(..) {
            if let Some(socket) = open.socket(id) {
                self.write(id, socket);
            }
        }
        // Keep the sockets that the loop above queued again. Their sends continue in the next tick.
        to_send.append(&mut self.to_send);
        self.to_send = to_send;
    }

    fn has_events(&mut self) -> bool {
        self.due.len() > self.quiet || !self.to_send.is_empty()
    }

    fn enter(&mut self, open: &mut SocketTable, wait: Wait) -> io::Result<()> {
        if let Some(error) = self.fatal_error.take() {
            return Err(error);
        }
        self.taken = 0;
        self.events.clear();
        self.due_this_tick = self.due.len();
        let is_due = self.has_events();
        self.quiet = 0;
        self.skipped = is_due && !self.skipped;
        if self.skipped {
            return Ok(());
        }
        if !self.paused_listeners.is_empty() {
            self.resume_listeners(open);
        }
        let limit = match wait {
            _ if is_due => Some(Duration::ZERO),
            Wait::No => Some(Duration::ZERO),
            Wait::Event => None,
            Wait::EventOr(limit) => Some(limit),
        };
        let rests = self.paused_listeners.iter().map(|(until, _)| until.saturating_duration_since(Instant::now()));
        self.wait(rests.chain(limit).min())
    }

    #[inline]
    fn next(&mut self, open: &mut SocketTable, buffers: &mut Buffers) -> Option<Completed> {
        let Buffers::Single(buffer) = buffers else { return None };
        if let Some((place, left)) = self.accepting {
            self.accepting = (left > 1).then_some((place, left - 1));
            return Some(self.accept(open, place));
        }
        if self.due_this_tick > 0 {
            self.due_this_tick -= 1;
            return self.due.pop_front().map(|due| match due {
                QueuedWork::Read(id) => open.socket(id).map_or(Completed::Nothing, |socket| {
                    socket.ready.queued = false;
                    self.read(id, socket, buffer)
                }),
                // The socket may have been closed since the event was queued.
                QueuedWork::Event(event) if event.socket().is_some_and(|id| open.socket(id).is_none()) => {
                    Completed::Nothing
                }
                QueuedWork::Event(event) => event.into(),
            });
        }
        let libc::epoll_event { events, u64: data } = *self.events.get(self.taken)?;
        self.taken += 1;
        let (source, id) = untag(data);
        Some(match source {
            source if source == Source::Socket as u8 => self.on_socket(open, id, events, buffer),
            source if source == Source::Listener as u8 => {
                self.accepting = Some((id.index as usize, ACCEPTS_PER_TICK));
                Completed::Nothing
            }
            source if source == Source::Watched as u8 => Event::Readable { token: id.index }.into(),
            _ => Completed::Nothing,
        })
    }

    fn end_events(&mut self, _: &mut SocketTable, _: &mut Buffers) {}

    fn enters(&self) -> u64 {
        self.waits
    }

    fn shrink(&mut self) {
        self.due.shrink_if_sparse();
        self.to_send.shrink_if_sparse();
    }
}
