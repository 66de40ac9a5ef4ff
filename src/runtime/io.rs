//! A service's interface to sockets, listeners and messages. Calls only *queue* operations; the reactor submits them once a tick.
//! `start.rs` chooses the driver, and falls back from io_uring to epoll.
//!
//! The two drivers, [`uring`] and [`epoll`], share the socket table ([`socket_table`]), the mailboxes and this interface. The choice between them costs one branch per
//! socket or listener operation, and none per command.

mod driver;
mod epoll;
mod layered;
mod socket_table;
mod uring;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use super::descriptor::unread_bytes;
use super::limits::SHARED_BUFFER_BYTES;
use super::mailbox::{Links, Mailboxes, Members};
use super::ring::{Size, Wait};
use super::transport::{Detached, Layer, Transport};
use super::{ExecutorId, REPLICATION};
use crate::resp::Out;
use driver::Driver;
pub(super) use driver::{Buffers, Completed};
use epoll::Epoll;
use socket_table::{Listener, Open};
use uring::Uring;

/// How executors reach the kernel.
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

/// A socket of one executor. The generation tells it from an earlier socket in the same place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SocketId {
    pub index: u32,
    pub generation: u32,
}

/// What a service is told.
pub enum Event<'a> {
    /// A connection was accepted at the listener with this token.
    Accepted {
        listener: u32,
        fd: OwnedFd,
    },
    /// Accepting failed; it goes on after a pause.
    AcceptFailed {
        listener: u32,
        error: io::Error,
    },
    Received {
        socket: SocketId,
        data: &'a [u8],
    },
    /// [`Io::receive_into`] has added bytes to the buffer.
    ReceivedInto {
        socket: SocketId,
        buffer: Vec<u8>,
    },
    /// [`Io::stop_receiving`] has taken effect.
    Stopped {
        socket: SocketId,
    },
    /// The peer has closed its side, or the connection broke.
    Ended {
        socket: SocketId,
        error: Option<io::Error>,
    },
    /// A part of the send has left; `bytes` of them since the last such event. The rest takes `held` bytes of memory.
    SentPart {
        socket: SocketId,
        bytes: usize,
        held: usize,
    },
    /// The send is done; the buffer comes back empty. `bytes` are those of its last part.
    Sent {
        socket: SocketId,
        buffer: Out,
        bytes: usize,
    },
    SendFailed {
        socket: SocketId,
        error: io::Error,
    },
    /// [`Io::connect`] or [`Io::accept_handshake`] has come to its end; a socket that failed is to be closed.
    Connected {
        socket: SocketId,
        error: Option<io::Error>,
    },
    /// A descriptor given to [`Io::watch`] is readable.
    Readable {
        token: u32,
    },
}

impl Event<'_> {
    /// The socket that it is about.
    pub fn socket(&self) -> Option<SocketId> {
        match self {
            Event::Received { socket, .. }
            | Event::ReceivedInto { socket, .. }
            | Event::Stopped { socket }
            | Event::Ended { socket, .. }
            | Event::SentPart { socket, .. }
            | Event::Sent { socket, .. }
            | Event::SendFailed { socket, .. }
            | Event::Connected { socket, .. } => Some(*socket),
            Event::Accepted { .. } | Event::AcceptFailed { .. } | Event::Readable { .. } => None,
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

#[expect(clippy::large_enum_variant, reason = "there is one an executor, and it is asked all the time")]
enum Kernel {
    Uring(Uring),
    Epoll(Epoll),
}

/// Asks whichever driver it is.
macro_rules! ask {
    ($kernel:expr, $driver:ident => $call:expr) => {
        match $kernel {
            Kernel::Uring($driver) => $call,
            Kernel::Epoll($driver) => $call,
        }
    };
}
use ask;

/// What a tick begins with, beside what the driver has.
enum Told {
    Event(Event<'static>),
    /// A transport has bytes that the service asks for again.
    Held(SocketId),
}

/// How long [`Io::wind_up`] waits, at most.
const WIND_UP: Duration = Duration::from_millis(100);

pub struct Io<M> {
    kernel: Kernel,
    open: Open,
    /// What the next tick begins with, beside what the driver has.
    told: VecDeque<Told>,
    /// So many of those belong to this tick.
    told_now: usize,
    /// Some socket has, or had, a transport.
    has_layers: bool,
    /// Where transports put what they have received.
    plain: Vec<u8>,
    /// Sockets whose handshake has input to process, each once, in order of arrival.
    handshakes: VecDeque<SocketId>,
    /// Time spent on them in this tick.
    handshake_time: Duration,
    pub(super) mailboxes: Mailboxes<M>,
    /// Whether the next tick has work that no event announces.
    again: bool,
    /// Whether it is to come soon.
    looks_again: bool,
    pub counters: IoCounters,
}

impl<M> Io<M> {
    /// The I/O of this thread, and where it receives.
    pub(super) fn new(kind: DriverKind, mailboxes: Mailboxes<M>) -> io::Result<(Io<M>, Buffers)> {
        let event_fd = mailboxes.event_fd();
        let (kernel, buffers) = match kind {
            DriverKind::IoUring => {
                // Any other shard may stay inactive.
                let size = if matches!(mailboxes.id(), 0 | REPLICATION) { Size::Full } else { Size::Small };
                let (uring, buffers) = Uring::new(size, event_fd)?;
                mailboxes.announce(uring.fd());
                (Kernel::Uring(uring), Buffers::Provided(buffers))
            }
            DriverKind::Epoll => {
                let buffer = vec![0; SHARED_BUFFER_BYTES].into_boxed_slice();
                (Kernel::Epoll(Epoll::new(event_fd)?), Buffers::One(buffer))
            }
        };
        let io = Io {
            kernel,
            open: Open::default(),
            told: VecDeque::new(),
            told_now: 0,
            has_layers: false,
            plain: Vec::new(),
            handshakes: VecDeque::new(),
            handshake_time: Duration::ZERO,
            mailboxes,
            again: false,
            looks_again: false,
            counters: IoCounters::default(),
        };
        Ok((io, buffers))
    }

    /// Frees the receive buffers of an executor that ends before its first tick.
    pub(super) fn discard(self, buffers: Buffers) {
        if let (Kernel::Uring(uring), Buffers::Provided(buffers)) = (&self.kernel, buffers)
            && uring.enters() == 0
        {
            // SAFETY: the ring has never been entered, and is closed with `self`.
            unsafe { buffers.unmap() };
        }
    }

    /// How this executor reaches the kernel.
    pub fn driver(&self) -> DriverKind {
        match self.kernel {
            Kernel::Uring(_) => DriverKind::IoUring,
            Kernel::Epoll(_) => DriverKind::Epoll,
        }
    }

    // Listeners and other descriptors

    /// Starts accepting at `listener`; its connections come with `token`.
    pub fn listen(&mut self, token: u32, listener: OwnedFd) {
        let place = self.open.listeners.insert(Listener { token, fd: Some(listener) });
        ask!(&mut self.kernel, driver => driver.listen(&mut self.open, place));
    }

    /// Where it accepts: each listener with its token.
    pub fn listeners(&self) -> impl Iterator<Item = (u32, BorrowedFd<'_>)> {
        self.open.listeners.iter().filter_map(|(_, listener)| Some((listener.token, listener.fd.as_ref()?.as_fd())))
    }

    /// Closes the listeners that `stays` does not want. Their ports are free at once.
    pub fn keep_listeners(&mut self, stays: impl Fn(u32, BorrowedFd<'_>) -> bool) {
        let ends = |listener: &Listener| listener.fd.as_ref().is_some_and(|fd| !stays(listener.token, fd.as_fd()));
        let places: Vec<usize> =
            self.open.listeners.iter().filter(|(_, listener)| ends(listener)).map(|(place, _)| place).collect();
        for place in places {
            ask!(&mut self.kernel, driver => driver.stop_listening(&mut self.open, place));
        }
    }

    /// Reports with `token` each time that `fd` becomes readable. The descriptor stays the caller's and open.
    pub fn watch(&mut self, token: u32, fd: RawFd) {
        ask!(&mut self.kernel, driver => driver.watch(token, fd));
    }

    // Sockets

    /// Takes over a connection: a connected descriptor, or what [`Io::detach`] gave. Nothing is received until [`Io::start_receiving`].
    pub fn attach(&mut self, connection: Detached) -> SocketId {
        self.prepare_for_sockets();
        let Detached { fd, layer } = connection;
        let id = self.open.add(fd);
        self.has_layers |= layer.is_some();
        if let Some(socket) = self.open.socket(id) {
            socket.layer = layer;
            ask!(&mut self.kernel, driver => driver.attach(id, socket));
        }
        id
    }

    /// Lets a transport stand between the service and the wire, before anything is received or sent there. One that is only being connected is connected
    /// when the handshake is over; of another one, that goes on while the service receives.
    pub fn set_transport(&mut self, id: SocketId, transport: Box<dyn Transport>) {
        self.has_layers = true;
        if let Some(socket) = self.open.socket(id) {
            // What it had begun to send plain would count as waiting for the handshake, and be freed while the kernel reads it.
            assert!(!socket.busy(), "a transport for a socket in use");
            socket.layer = Some(Box::new(Layer::new(transport)));
        }
    }

    /// A place among the sockets without a connection behind it, for a client of the process itself. Whatever is asked of it does nothing.
    pub fn reserve(&mut self) -> SocketId {
        self.open.reserve()
    }

    /// A socket that is not connected yet. Until [`Io::connect`] has come to its end it may only be closed.
    pub fn new_socket(&mut self) -> SocketId {
        self.prepare_for_sockets();
        self.open.add_unconnected()
    }

    fn prepare_for_sockets(&mut self) {
        if let Kernel::Uring(uring) = &mut self.kernel
            && uring.enlarge_ring()
        {
            self.mailboxes.announce(uring.fd());
        }
    }

    /// Connects a [new socket](Io::new_socket) with this descriptor; [`Event::Connected`] tells how that went. If it has failed, another address may
    /// be tried.
    pub fn connect(&mut self, id: SocketId, fd: OwnedFd, address: SocketAddr) {
        let Some(socket) = self.open.socket(id) else { return };
        // The address would be freed while the kernel reads it.
        assert!(!socket.busy(), "a second connect on a socket");
        let failed = std::mem::replace(&mut socket.fd, fd.into_raw_fd());
        if failed >= 0 {
            // SAFETY: the socket owned it, and the kernel has no operation on it.
            drop(unsafe { OwnedFd::from_raw_fd(failed) });
        }
        socket.connecting = Some(Box::new(address.into()));
        ask!(&mut self.kernel, driver => driver.connect(id, socket));
    }

    /// Tells with [`Event::Connected`] that a new socket will not be connected.
    pub fn fail_connect(&mut self, id: SocketId, error: io::Error) {
        self.told.push_back(Told::Event(Event::Connected { socket: id, error: Some(error) }));
    }

    /// Whether the connection is open, and nothing is being received or sent.
    pub fn can_detach(&mut self, id: SocketId) -> bool {
        self.open.socket(id).is_some_and(|socket| !(socket.busy() || socket.is_receiving() || socket.closing))
    }

    /// Takes a connection out of this executor, so that another can have it. Only while nothing is being received or sent; else it is closed.
    pub fn detach(&mut self, id: SocketId) -> Option<Detached> {
        if !self.can_detach(id) {
            self.close(id);
            return None;
        }
        let socket = self.open.remove(id);
        ask!(&mut self.kernel, driver => driver.detach(&socket));
        // SAFETY: the socket owned the descriptor, and the kernel has no operation on it.
        Some(Detached { fd: unsafe { OwnedFd::from_raw_fd(socket.fd) }, layer: socket.layer })
    }

    /// The descriptor, for socket options.
    pub fn fd(&mut self, id: SocketId) -> Option<RawFd> {
        self.open.socket(id).map(|socket| socket.fd)
    }

    /// The same, for as long as the socket cannot be closed.
    pub fn borrow_fd(&mut self, id: SocketId) -> Option<BorrowedFd<'_>> {
        self.open.socket(id).filter(|socket| !socket.closing && socket.fd >= 0).map(|socket| socket.as_fd())
    }

    /// Receives whatever comes, unless something is being received.
    pub fn start_receiving(&mut self, id: SocketId) {
        let ending = self.open.ending;
        let Some(socket) = self.open.socket(id) else { return };
        if !ending && !socket.closing && !socket.is_receiving() {
            if socket.layer.as_ref().is_some_and(|layer| !layer.held.is_empty()) {
                self.told.push_back(Told::Held(id));
            }
            ask!(&mut self.kernel, driver => driver.receive(id, socket));
        }
    }

    /// Ends that: at once, as [`Io::is_receiving`] then says, or [`Event::Stopped`] tells when. Until then bytes may still be delivered.
    pub fn stop_receiving(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            ask!(&mut self.kernel, driver => driver.stop_receiving(id, socket));
        }
    }

    /// Whether the service has been told of all that has happened.
    pub fn has_told_all(&mut self) -> bool {
        self.told.is_empty() && ask!(&mut self.kernel, driver => !driver.has_events())
    }

    /// Bytes that have arrived and were not received yet.
    pub fn unread_bytes(&mut self, id: SocketId) -> usize {
        let Some(socket) = self.open.socket(id) else { return 0 };
        unread_bytes(socket.fd)
            + socket.layer.as_ref().map_or(0, |layer| layer.held.len() + layer.handshake_input.len())
    }

    /// Whether a receive is in flight.
    pub fn is_receiving(&mut self, id: SocketId) -> bool {
        self.open.socket(id).is_some_and(|socket| socket.is_receiving())
    }

    /// Receives once, up to `max` bytes, straight into the spare capacity of `buffer`. Only while nothing else is being received.
    pub fn receive_into(&mut self, id: SocketId, buffer: Vec<u8>, max: usize) {
        let Some(socket) = self.open.socket(id) else { return };
        if !socket.closing {
            if socket.layer.is_some() {
                return self.receive_into_layered(id, buffer, max);
            }
            socket.receive_into(buffer, max);
            ask!(&mut self.kernel, driver => driver.receive_into(id, socket));
        }
    }

    /// Whether a send is in flight; a second one must wait for its [`Event::Sent`].
    pub fn is_sending(&mut self, id: SocketId) -> bool {
        self.open.socket(id).is_some_and(|socket| socket.sending.is_some())
    }

    /// Sends `out`, all of it. Only while no other send is in flight.
    pub fn send(&mut self, id: SocketId, out: Out) {
        self.begin_send(id, out, false);
    }

    /// The same for a service that will have nothing to do when it is done: it is told of that with whatever happens next.
    pub fn send_quietly(&mut self, id: SocketId, out: Out) {
        self.begin_send(id, out, true);
    }

    /// The service has come to wait for the end of what it sends quietly: more is to follow, or a client is held up by it.
    pub fn await_sent(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            socket.quiet = false;
        }
    }

    fn begin_send(&mut self, id: SocketId, out: Out, quiet: bool) {
        let Some(socket) = self.open.socket(id) else { return };
        if !socket.closing && !out.is_empty() {
            socket.send(out, quiet);
            ask!(&mut self.kernel, driver => driver.send(id, socket));
        }
    }

    /// Gives back memory kept for the socket's next send.
    pub fn shed(&mut self, id: SocketId) {
        if let Some(socket) = self.open.socket(id) {
            socket.shed();
        }
    }

    /// Ends the connection. No further event names this socket; the descriptor is closed as soon as the kernel lets go of it.
    pub fn close(&mut self, id: SocketId) {
        let Some(socket) = self.open.socket(id).filter(|socket| !socket.closing) else { return };
        if socket.fd < 0 {
            self.open.remove(id);
            return;
        }
        socket.closing = true;
        socket.say_goodbye();
        ask!(&mut self.kernel, driver => driver.close(&mut self.open, id));
    }

    // Messages

    /// Queues a message for another executor; it leaves at the end of the tick.
    pub fn post(&mut self, to: ExecutorId, message: M) {
        self.counters.messages_sent += 1;
        self.mailboxes.post(to, message);
    }

    /// Messages for `to` that its mailbox had no room for, with those of this tick.
    pub fn outbox_len(&self, to: ExecutorId) -> usize {
        self.mailboxes.outbox_len(to)
    }

    /// Messages that `to` has not taken yet.
    pub fn untaken(&self, to: ExecutorId) -> usize {
        self.mailboxes.untaken(to)
    }

    /// Whether another executor sleeps, and this one has taken all that it had to say.
    pub fn is_quiet(&self, executor: ExecutorId) -> bool {
        self.mailboxes.is_parked(executor)
            && !self.mailboxes.has_new_queues()
            && self.mailboxes.waiting_from(executor) == 0
    }

    /// The executor that this is.
    pub fn id(&self) -> ExecutorId {
        self.mailboxes.id()
    }

    /// How many shards this executor has links to, itself included.
    pub fn shards(&self) -> usize {
        self.mailboxes.shards()
    }

    /// The replication executor, then the shards.
    pub fn executors(&self) -> impl Iterator<Item = ExecutorId> + use<M> {
        std::iter::once(REPLICATION).chain(0..self.shards())
    }

    /// What [`Executors::start_more`](super::Executors::start_more) needs to know of them.
    pub fn members(&self) -> Members<M> {
        self.mailboxes.members()
    }

    /// There are more shards from now on.
    pub fn add_links(&mut self, links: Links<M>) {
        self.mailboxes.add_links(links);
    }

    /// Frees the mailboxes that were idle since the last call.
    pub fn shed_mailboxes(&mut self) {
        self.mailboxes.shed();
    }

    /// Whether messages wait for room in the mailbox of an executor that still runs.
    pub(super) fn messages_held(&self) -> bool {
        self.mailboxes.holding()
    }

    /// Lets the messages leave that were posted, ahead of what is sent from here on.
    pub fn flush_messages(&mut self) {
        let Io { kernel, mailboxes, counters, .. } = self;
        mailboxes.flush(|event_fd, ring| {
            counters.wake_ups_sent += 1;
            ask!(&mut *kernel, driver => driver.wake(event_fd, ring));
        });
    }

    // The reactor's side

    /// Hands over what is to leave before a sleep. Whether there is something to do already, so that there must be none.
    pub(super) fn hand_over(&mut self) -> bool {
        let is_told = !self.told.is_empty() || !self.handshakes.is_empty();
        ask!(&mut self.kernel, driver => {
            driver.hand_over(&mut self.open);
            driver.has_events() || is_told
        })
    }

    pub(super) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        ask!(&mut self.kernel, driver => {
            driver.enter(&mut self.open, wait)?;
            self.counters.enters = driver.enters();
        });
        self.told_now = self.told.len();
        self.handshake_time = Duration::ZERO;
        Ok(())
    }

    /// The next thing of this tick.
    pub(super) fn next(&mut self, buffers: &mut Buffers) -> Option<Completed> {
        if self.told_now > 0
            && let Some(told) = self.told.pop_front()
        {
            self.told_now -= 1;
            return Some(match told {
                // Its socket may be closed since.
                Told::Event(event) if event.socket().is_none_or(|id| !self.open.has(id)) => Completed::Nothing,
                Told::Event(event) => event.into(),
                Told::Held(id) => self.tell_held(id),
            });
        }
        let Some(completed) = ask!(&mut self.kernel, driver => driver.next(&mut self.open, buffers)) else {
            return self.next_handshake();
        };
        Some(if self.has_layers { self.through_layer(completed, buffers) } else { completed })
    }

    /// The service has been told of everything, and the buffers can be used again.
    pub(super) fn end_events(&mut self, buffers: &mut Buffers) {
        ask!(&mut self.kernel, driver => driver.end_events(&mut self.open, buffers));
    }

    /// Ends an executor: what was sent last still leaves, and listeners are closed for good, so that a successor can have their ports
    /// at once. Bounded, as a peer may not read.
    pub(super) fn wind_up(&mut self, buffers: &mut Buffers) -> io::Result<()> {
        self.open.ending = true;
        self.mailboxes.leave();
        let deadline = Instant::now() + WIND_UP;
        loop {
            self.hand_over();
            // What came of that is here already, and no sleep would end for it.
            self.enter(Wait::No)?;
            while self.next(buffers).is_some() {}
            let left = deadline.saturating_duration_since(Instant::now());
            if !self.open.is_busy() || left.is_zero() {
                // The end of the process may take its time, and peers are not to wait for it.
                self.open.hang_up();
                // Once more for the closes that were pushed meanwhile.
                return self.enter(Wait::No);
            }
            self.enter(Wait::EventOr(left))?;
            while self.next(buffers).is_some() {}
        }
    }

    /// Lets the executor sleep only for a moment before the next tick: it waits for another one, who does not tell when it is ready.
    pub fn look_again(&mut self) {
        self.looks_again = true;
    }

    pub(super) fn take_look_again(&mut self) -> bool {
        std::mem::take(&mut self.looks_again) || self.messages_held()
    }

    /// Does not let the executor sleep before the next tick.
    pub fn tick_again(&mut self) {
        self.again = true;
    }

    pub(super) fn take_again(&mut self) -> bool {
        std::mem::take(&mut self.again)
    }

    /// Raises the park flag; false if there is something to do after all.
    pub(super) fn park(&mut self) -> bool {
        self.mailboxes.park()
    }

    pub(super) fn unpark(&mut self) {
        self.mailboxes.unpark();
    }
}
