//! The io_uring driver. Operations are queued as submission entries and submitted once per tick. A completion's user
//! data identifies its operation.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::time::Instant;

use io_uring::{cqueue, opcode, squeue, types};
use tracing::warn;

use super::cold_reads::ColdReads;
use super::driver::{Buffers, Completed, Driver};
use super::idle::{self, SleepRate};
use super::socket_table::{SocketTable, tag, untag};
use super::{Event, SocketId};
use crate::base::shrinking::Shrink;
use crate::runtime::activity::Activity;
use crate::runtime::limits::{ACCEPT_PAUSE_MS, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS};
use crate::runtime::mailbox::NO_RING;
use crate::runtime::receive_buffers::{BufferTable, ReceiveBuffers};
use crate::runtime::ring::{BUFFER_GROUP, Ring, Size, Wait};
use crate::runtime::socket::{Outgoing, ReceiveStep, Receiving, Socket};
use crate::runtime::{descriptor, signal};
use crate::tier::{Read, Tier};

/// The kinds of operations, in the top byte of a completion's user data.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq)]
enum Op {
    /// Nothing to do on completion.
    Ignore = 0,
    Accept = 1,
    Receive = 2,
    ReceiveInto = 3,
    Send = 4,
    WakeUp = 5,
    Woken = 6,
    Watch = 7,
    Pause = 8,
    Connect = 9,
    ReadCold = 10,
}

fn user_data(op: Op, id: SocketId) -> u64 {
    tag(op as u8, id)
}

fn token_data(op: Op, token: u32) -> u64 {
    user_data(op, SocketId { index: token, generation: 0 })
}

/// Returns whether `completion` merely finishes a quiet send (see `Io::send_quietly`), and so need not be handled
/// before sleeping.
fn is_end_of_quiet_send(open: &mut SocketTable, completion: &cqueue::Entry) -> bool {
    let (op, id) = untag(completion.user_data());
    op == Op::Send as u8
        && usize::try_from(completion.result())
            .is_ok_and(|bytes| open.socket(id).is_some_and(|socket| socket.completes_quiet_send(bytes)))
}

pub(super) struct Uring {
    ring: Ring,
    /// The receive buffers to register when the small io_uring ring is replaced with a full-size ring. This is `Some`
    /// only while the ring is small and has never had a socket.
    to_enlarge: Option<BufferTable>,
    /// The number of unhandled completions in this tick. Completions that arrive during the tick belong to the next
    /// one.
    left: usize,
    /// Sockets that found no receive buffer, in the order in which they are retried.
    starved: VecDeque<SocketId>,
    /// Sockets whose receive has ended in this tick. They start anew after its events, unless the service stops them.
    ended: Vec<SocketId>,
    watched: Vec<(u32, RawFd)>,
    cold_reads: ColdReads,
    /// The eventfd through which other executors wake this one when they cannot post a message to its io_uring ring.
    event_fd: RawFd,
    /// Identifies, by user data, the wake-ups that could not be posted to another executor's io_uring ring. Later
    /// wake-ups for that ring use the executor's eventfd instead. The user data includes the target ring's descriptor,
    /// so a failure on a replaced ring does not affect its replacement.
    failed_ring_wakeups: Vec<u64>,
    activity: Activity,
    /// `None` if all sleeps are in the ring.
    sleep_rate: Option<SleepRate>,
    /// Whether the next sleep is outside the ring.
    is_idle: bool,
    /// Whether sends were added to the submission queue since the last `hand_over`.
    has_new_sends: bool,
    /// The number to which the receive buffers may grow.
    pub max_buffers: u16,
    /// Whether `hand_over` has already called `io_uring_enter` to submit this tick's sends. The completions of those
    /// sends belong to the next tick.
    is_entered: bool,
    /// Completions that were taken from the ring before their tick began. They are handled before the completions that
    /// are still in the ring.
    early: VecDeque<cqueue::Entry>,
    /// Whether any completion in `early` must be handled before sleeping.
    is_urgent: bool,
    /// A ring error that is fatal to the executor.
    fatal_error: Option<io::Error>,
}

impl Uring {
    pub(super) fn new(size: Size, event_fd: RawFd) -> io::Result<(Uring, ReceiveBuffers)> {
        let ring = Ring::new(size)?;
        let buffers = ReceiveBuffers::new()?;
        // SAFETY: the buffers are new, and are unmapped only if the ring never receives.
        if let Err(error) = unsafe { ring.register(buffers.table()) } {
            // SAFETY: registration failed, so no ring uses the buffers.
            unsafe { buffers.unmap() };
            return Err(error);
        }
        let mut uring = Uring {
            sleep_rate: ring.counts_iowait().then(|| SleepRate::new(Instant::now())),
            is_idle: false,
            ring,
            to_enlarge: (size == Size::Small).then(|| buffers.table()),
            left: 0,
            starved: VecDeque::new(),
            ended: Vec::new(),
            watched: Vec::new(),
            cold_reads: ColdReads::default(),
            event_fd,
            failed_ring_wakeups: Vec::new(),
            activity: Activity::new(),
            has_new_sends: false,
            max_buffers: RECEIVE_BUFFERS,
            is_entered: false,
            early: VecDeque::new(),
            is_urgent: false,
            fatal_error: None,
        };
        uring.poll_own_event_fd();
        Ok((uring, buffers))
    }

    /// Decides where the next sleep is. Returns whether that has changed.
    #[inline]
    pub(super) fn plan_sleep(&mut self, open: &SocketTable) -> bool {
        let Some(rate) = &mut self.sleep_rate else { return false };
        let is_idle = rate.count(Instant::now(), open.sockets().len()) && self.cold_reads.is_empty();
        std::mem::replace(&mut self.is_idle, is_idle) != is_idle
    }

    /// Returns the ring in which the executor sleeps, or [`NO_RING`].
    pub(super) fn sleeping_ring(&self) -> RawFd {
        if self.is_idle { NO_RING } else { self.ring.fd() }
    }

    #[cold]
    fn sleep_outside_ring(&mut self, open: &SocketTable, wait: Wait) -> io::Result<()> {
        self.ring.enter(Wait::No, 0)?;
        if self.ring.completions() > 0 {
            return Ok(());
        }
        let others = self.watched.iter().map(|(_, fd)| *fd).chain([self.event_fd]);
        self.ring.enter(if idle::sleep(open, others, wait) { Wait::No } else { wait }, 0)
    }

    /// Submits any queued entries, and makes the next [`Driver::enter`] ask the kernel for completions.
    pub(super) fn submit(&mut self) -> io::Result<()> {
        self.is_entered = false;
        if self.ring.has_queued() { self.ring.enter(Wait::No, 0) } else { Ok(()) }
    }

    pub(super) fn read_cold(&mut self, tier: &Tier, reads: impl Iterator<Item = Read>, tick_ms: u64) {
        for read in reads {
            // A small ring may be replaced, and a read cannot be cancelled. Only the threads simulate a delay.
            if self.cold_reads.has_room() && self.to_enlarge.is_none() && tier.faults.delay().is_zero() {
                let (entry, token) = self.cold_reads.begin(tier, read);
                self.push(entry, token_data(Op::ReadCold, token));
            } else {
                read.queue();
            }
        }
        self.cold_reads.check_progress(tick_ms);
    }

    /// Replaces a small ring with a full-size ring, and returns whether it did. Call this before adding a socket. If
    /// the kernel refuses the new ring, the small ring serves the sockets, at the cost of more system calls under load.
    pub(super) fn enlarge_ring(&mut self) -> bool {
        let Some(table) = self.to_enlarge.take() else { return false };
        // SAFETY: the small ring has never had a socket, so it has never received into the buffers. It is replaced if
        // the registration succeeds.
        match Ring::new(Size::Full).and_then(|ring| unsafe { ring.register(table) }.map(|()| ring)) {
            Ok(mut full) => {
                self.drain_ring();
                full.enters = self.ring.enters;
                self.ring = full;
                true
            }
            Err(error) => {
                warn!(
                    "A shard keeps its small io_uring ring, which is slower with many clients: {error}. \
                     Check the limits of locked memory ('ulimit -l') and open files ('ulimit -n')."
                );
                false
            }
        }
    }

    /// Cancels all requests and keeps their completions. The ring has no sockets, so the requests are only accepts,
    /// polls and accept back-off timers. Each is re-armed when its completion is handled.
    fn drain_ring(&mut self) {
        self.push(opcode::AsyncCancel2::new(types::CancelBuilder::any()).build(), token_data(Op::Ignore, 0));
        // Repeat until no new completion arrives, because the kernel runs only a limited amount of deferred work per
        // call.
        let mut kept = None;
        while kept.replace(self.early.len()) != Some(self.early.len()) {
            if let Err(error) = self.ring.enter(Wait::No, 0) {
                self.fatal_error.get_or_insert(error);
            }
            self.early.extend(std::iter::from_fn(|| self.ring.next()));
        }
        self.is_urgent = true;
    }

    fn push(&mut self, entry: squeue::Entry, data: u64) {
        // SAFETY: an entry points only to static memory, or to memory that its `Socket` or `ColdReads` keeps until the
        // completion.
        if let Err(error) = unsafe { self.ring.push(&entry.user_data(data)) } {
            self.fatal_error.get_or_insert(error);
        }
    }

    fn cancel(&mut self, data: u64) {
        self.push(opcode::AsyncCancel::new(data).build(), token_data(Op::Ignore, 0));
    }

    fn close_fd(&mut self, fd: RawFd) {
        self.push(opcode::Close::new(types::Fd(fd)).build(), token_data(Op::Ignore, 0));
    }

    /// Requests a completion each time `fd` becomes readable.
    fn poll(&mut self, fd: RawFd, data: u64) {
        self.push(opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32).multi(true).build(), data);
    }

    fn poll_own_event_fd(&mut self) {
        self.poll(self.event_fd, token_data(Op::Woken, 0));
    }

    fn push_send(&mut self, id: SocketId, socket: &mut Socket) {
        // With `MSG_WAITALL` the kernel retries until everything is sent, so a slow reader causes few completions.
        const FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
        let fd = types::Fd(socket.fd);
        let Some(outgoing) = socket.outgoing() else { return };
        let entry = match outgoing {
            Outgoing::Bytes(bytes) => opcode::Send::new(fd, bytes.as_ptr(), bytes.len() as u32).flags(FLAGS).build(),
            Outgoing::Gathered(header) => opcode::SendMsg::new(fd, header).flags(FLAGS as u32).build(),
        };
        self.push(entry, user_data(Op::Send, id));
    }

    /// Restarts the receives of sockets that found no free receive buffer. Restarts only as many as are likely to get a
    /// buffer. Restarting all of them would make most fail again, which takes quadratic time with thousands of busy
    /// connections.
    fn retry_receives_without_buffer(&mut self, open: &mut SocketTable) {
        for _ in 0..usize::from(self.max_buffers / 2).min(self.starved.len()) {
            let Some(id) = self.starved.pop_front() else { break };
            self.restart_receive(open, id);
        }
    }

    fn restart_receive(&mut self, open: &mut SocketTable, id: SocketId) {
        let ending = open.is_shutting_down;
        if let Some(socket) = open.socket(id).filter(|socket| matches!(socket.receiving, Receiving::Restarting)) {
            socket.receiving = Receiving::Idle;
            if !ending {
                self.receive(id, socket);
            }
        }
    }

    fn finish_close(&mut self, open: &mut SocketTable, id: SocketId) {
        if open.socket(id).is_some_and(|socket| socket.closing && !socket.has_operation_in_flight()) {
            let socket = open.remove(id);
            self.close_fd(socket.fd);
        }
    }

    /// Updates the socket state for a completion, and returns the result for the service.
    fn complete(&mut self, open: &mut SocketTable, completion: &cqueue::Entry) -> Completed {
        let (op, id) = untag(completion.user_data());
        let result = completion.result();
        let flags = completion.flags();
        match op {
            op if op == Op::Receive as u8 => self.complete_receive(open, id, result, flags),
            op if op == Op::Send as u8 => self.complete_send(open, id, result),
            op if op == Op::ReceiveInto as u8 => self.complete_receive_into(open, id, result),
            op if op == Op::Connect as u8 => self.complete_connect(open, id, result),
            op if op == Op::Accept as u8 => self.complete_accept(open, id.index as usize, result, flags),
            op if op == Op::WakeUp as u8 => {
                // The kernel could not post the wake-up to the other executor's ring, so use that executor's eventfd.
                self.failed_ring_wakeups.push(completion.user_data());
                signal::raise(id.index as RawFd);
                Completed::Nothing
            }
            op if op == Op::Woken as u8 => {
                signal::take(self.event_fd);
                if !cqueue::more(flags) {
                    self.poll_own_event_fd();
                }
                Completed::Nothing
            }
            op if op == Op::Watch as u8 => {
                if !cqueue::more(flags)
                    && let Some((token, fd)) = self.watched.iter().find(|(token, _)| *token == id.index).copied()
                {
                    self.poll(fd, token_data(Op::Watch, token));
                }
                if result > 0 { Event::Readable { token: id.index }.into() } else { Completed::Nothing }
            }
            op if op == Op::ReadCold as u8 => {
                self.cold_reads.finish(id.index, result);
                Completed::Nothing
            }
            op if op == Op::Pause as u8 => {
                self.listen(open, id.index as usize);
                Completed::Nothing
            }
            _ => Completed::Nothing,
        }
    }

    fn complete_accept(&mut self, open: &mut SocketTable, place: usize, result: i32, flags: u32) -> Completed {
        let ended = !cqueue::more(flags);
        let (listener, closed) = (open.listeners[place].token, open.listeners[place].fd.is_none());
        if result >= 0 {
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            let fd = unsafe { OwnedFd::from_raw_fd(result) };
            if ended {
                self.listen(open, place);
            }
            return Event::Accepted { listener, fd }.into();
        }
        let error = io::Error::from_raw_os_error(-result);
        if closed || result == -libc::ECANCELED || descriptor::is_transient_accept_error(&error) {
            if ended {
                self.listen(open, place);
            }
            return Completed::Nothing;
        }
        // The process is out of descriptors or memory. Pause the listener, because retrying immediately would only
        // spin.
        static PAUSE: types::Timespec = types::Timespec::new().nsec(ACCEPT_PAUSE_MS as u32 * 1_000_000);
        self.push(opcode::Timeout::new(&raw const PAUSE).build(), token_data(Op::Pause, place as u32));
        Event::AcceptFailed { listener, error }.into()
    }

    fn complete_receive(&mut self, open: &mut SocketTable, id: SocketId, result: i32, flags: u32) -> Completed {
        let buffer = cqueue::buffer_select(flags);
        let ending = open.is_shutting_down;
        let Some(socket) = open.socket(id) else { return Completed::Unclaimed { buffer } };
        let mut stopped = false;
        if !cqueue::more(flags) {
            stopped = matches!(socket.receiving, Receiving::Stopping);
            socket.receiving = Receiving::Idle;
        }
        if socket.closing {
            self.finish_close(open, id);
            return Completed::Unclaimed { buffer };
        }
        match result {
            _ if result > 0 => {
                let Some(buffer) = buffer else { return Completed::Nothing };
                if !cqueue::more(flags) && !stopped && !ending {
                    socket.receiving = Receiving::Restarting;
                    self.ended.push(id);
                }
                self.activity.record_input(&mut socket.activity_window);
                Completed::Received { socket: id, buffer, len: result as usize, stopped }
            }
            0 => {
                // A transport can cause this end itself, while the peer is still connected.
                socket.has_ended = socket.layer.is_none();
                Completed::Event { event: Event::Ended { socket: id, error: None }, buffer }
            }
            _ if result == -libc::ENOBUFS => {
                if stopped {
                    return Event::Stopped { socket: id }.into();
                }
                socket.receiving = Receiving::Restarting;
                self.starved.push_back(id);
                Completed::Nothing
            }
            _ if result == -libc::ECANCELED => Event::Stopped { socket: id }.into(),
            _ => {
                let error = Some(io::Error::from_raw_os_error(-result));
                Completed::Event { event: Event::Ended { socket: id, error }, buffer }
            }
        }
    }

    fn complete_receive_into(&mut self, open: &mut SocketTable, id: SocketId, result: i32) -> Completed {
        let Some(socket) = open.socket(id) else { return Completed::Nothing };
        // SAFETY: the kernel has written `result` bytes to the buffer of this receive.
        let Some(buffer) = (unsafe { socket.received_into(result.max(0) as usize) }) else { return Completed::Nothing };
        if socket.closing {
            self.finish_close(open, id);
            return Completed::Nothing;
        }
        match result {
            _ if result > 0 => Event::ReceivedInto { socket: id, buffer }.into(),
            0 => Event::Ended { socket: id, error: None }.into(),
            _ => Event::Ended { socket: id, error: Some(io::Error::from_raw_os_error(-result)) }.into(),
        }
    }

    fn complete_connect(&mut self, open: &mut SocketTable, id: SocketId, result: i32) -> Completed {
        let Some(socket) = open.socket(id) else { return Completed::Nothing };
        socket.connecting = None;
        if socket.closing {
            self.finish_close(open, id);
            return Completed::Nothing;
        }
        let error = (result < 0).then(|| io::Error::from_raw_os_error(-result));
        Event::Connected { socket: id, error }.into()
    }

    fn complete_send(&mut self, open: &mut SocketTable, id: SocketId, result: i32) -> Completed {
        let Some(socket) = open.socket(id) else { return Completed::Nothing };
        if socket.closing {
            socket.take_send();
            self.finish_close(open, id);
            return Completed::Nothing;
        }
        if result < 0 {
            socket.take_send();
            return Event::SendFailed { socket: id, error: io::Error::from_raw_os_error(-result) }.into();
        }
        let (bytes, done) = socket.sent(result as usize);
        if let Some(buffer) = done {
            return Event::Sent { socket: id, buffer, bytes }.into();
        }
        let held = socket.held_bytes();
        self.push_send(id, socket);
        Event::SentPart { socket: id, bytes, held }.into()
    }
}

impl Driver for Uring {
    /// Starts a multishot accept on the listener. If the listener was closed, removes its table entry instead.
    fn listen(&mut self, open: &mut SocketTable, place: usize) {
        let Some(fd) = open.listeners[place].fd.as_ref().map(AsRawFd::as_raw_fd) else {
            open.listeners.remove(place);
            return;
        };
        let entry = opcode::AcceptMulti::new(types::Fd(fd)).flags(libc::SOCK_CLOEXEC).build();
        self.push(entry, token_data(Op::Accept, place as u32));
    }

    fn stop_listening(&mut self, open: &mut SocketTable, place: usize) {
        let Some(fd) = open.listeners[place].fd.take() else { return };
        // Shut the listener down first. The accept in flight would otherwise hold the port until it is cancelled.
        descriptor::stop_accepting(&fd);
        self.cancel(token_data(Op::Accept, place as u32));
        self.close_fd(fd.into_raw_fd());
    }

    fn watch(&mut self, token: u32, fd: RawFd) {
        self.watched.push((token, fd));
        self.poll(fd, token_data(Op::Watch, token));
    }

    fn attach(&mut self, _: SocketId, _: &mut Socket) {}

    fn detach(&mut self, _: &Socket) {}

    fn connect(&mut self, id: SocketId, socket: &mut Socket) {
        let Some(address) = &socket.connecting else { return };
        let entry = opcode::Connect::new(types::Fd(socket.fd), address.as_ptr().cast(), address.len()).build();
        self.push(entry, user_data(Op::Connect, id));
    }

    fn receive(&mut self, id: SocketId, socket: &mut Socket) {
        debug_assert!(matches!(socket.receiving, Receiving::Idle));
        socket.receiving = Receiving::Armed;
        let entry = if socket.step != ReceiveStep::All || socket.single_receives > 0 {
            socket.single_receives = socket.single_receives.saturating_sub(1);
            let once = opcode::Recv::new(
                types::Fd(socket.fd),
                std::ptr::null_mut(),
                socket.step_bytes(RECEIVE_BUFFER_BYTES) as u32,
            );
            once.buf_group(BUFFER_GROUP).build().flags(squeue::Flags::BUFFER_SELECT)
        } else {
            opcode::RecvMulti::new(types::Fd(socket.fd), BUFFER_GROUP).build()
        };
        self.push(entry, user_data(Op::Receive, id));
    }

    fn stop_receiving(&mut self, id: SocketId, socket: &mut Socket) {
        match socket.receiving {
            Receiving::Armed => {
                socket.receiving = Receiving::Stopping;
                self.cancel(user_data(Op::Receive, id));
            }
            // No receive is in flight, so there is nothing to cancel.
            Receiving::Restarting => socket.receiving = Receiving::Idle,
            Receiving::Idle | Receiving::Stopping | Receiving::Into { .. } => {}
        }
    }

    fn receive_into(&mut self, id: SocketId, socket: &mut Socket) {
        let fd = types::Fd(socket.fd);
        let room = socket.receive_space();
        let entry = opcode::Recv::new(fd, room.as_mut_ptr().cast(), room.len() as u32).build();
        self.push(entry, user_data(Op::ReceiveInto, id));
    }

    fn send(&mut self, id: SocketId, socket: &mut Socket) {
        self.has_new_sends = true;
        self.push_send(id, socket);
    }

    fn close(&mut self, open: &mut SocketTable, id: SocketId) {
        let Some(socket) = open.socket(id) else { return };
        // Notify the peer immediately, unless it has closed first. The descriptor stays open while the kernel has
        // operations on it.
        if !socket.has_ended || socket.has_operation_in_flight() {
            descriptor::announce_close(socket.fd);
        }
        let receiving = match socket.receiving {
            Receiving::Idle | Receiving::Stopping => None,
            Receiving::Restarting => {
                socket.receiving = Receiving::Idle;
                None
            }
            Receiving::Armed => Some(Op::Receive),
            Receiving::Into { .. } => Some(Op::ReceiveInto),
        };
        let sending = socket.sending.as_ref().map(|_| Op::Send);
        let connecting = socket.connecting.as_ref().map(|_| Op::Connect);
        for op in [receiving, sending, connecting].into_iter().flatten() {
            self.cancel(user_data(op, id));
        }
        self.finish_close(open, id);
    }

    fn wake(&mut self, event_fd: RawFd, ring: Option<RawFd>) {
        let data = |ring: RawFd| user_data(Op::WakeUp, SocketId { index: event_fd as u32, generation: ring as u32 });
        let Some(fd) = ring.filter(|fd| !self.failed_ring_wakeups.contains(&data(*fd)) && *fd != self.ring.fd()) else {
            return signal::raise(event_fd);
        };
        let message = opcode::MsgRingData::new(types::Fd(fd), 0, token_data(Op::Ignore, 0), None);
        self.push(message.build().flags(squeue::Flags::SKIP_SUCCESS), data(fd));
    }

    /// Submits pending sends in a separate system call before the executor sleeps, because sends usually complete on
    /// submission.
    ///
    /// Submitting the sends and sleeping in one call would need a timer, and arming a timer causes a VM exit on a
    /// virtual machine.
    fn hand_over(&mut self, open: &mut SocketTable) {
        if !std::mem::take(&mut self.has_new_sends) {
            return;
        }
        if let Err(error) = self.ring.enter(Wait::No, 0) {
            self.fatal_error.get_or_insert(error);
            return;
        }
        self.is_entered = true;
        while let Some(completion) = self.ring.next() {
            self.is_urgent |= !is_end_of_quiet_send(open, &completion);
            self.early.push_back(completion);
        }
    }

    fn has_events(&mut self) -> bool {
        self.is_urgent || self.ring.completions() > 0 || !self.starved.is_empty()
    }

    fn enter(&mut self, open: &mut SocketTable, wait: Wait) -> io::Result<()> {
        if let Some(error) = self.fatal_error.take() {
            return Err(error);
        }
        let is_entered = std::mem::take(&mut self.is_entered);
        match wait {
            Wait::No if is_entered => {}
            Wait::No => self.ring.enter(wait, 0)?,
            Wait::Event | Wait::EventOr(_) if self.is_idle && !open.is_shutting_down => {
                self.sleep_outside_ring(open, wait)?
            }
            Wait::Event | Wait::EventOr(_) => {
                self.ring.enter(wait, self.activity.extra_events_to_wait_for(Instant::now()))?
            }
        }
        self.is_urgent = false;
        self.left = self.early.len() + self.ring.completions();
        Ok(())
    }

    #[inline]
    fn next(&mut self, open: &mut SocketTable, _: &mut Buffers) -> Option<Completed> {
        self.left = self.left.checked_sub(1)?;
        let completion = self.early.pop_front().or_else(|| self.ring.next())?;
        Some(self.complete(open, &completion))
    }

    fn end_events(&mut self, open: &mut SocketTable, buffers: &mut Buffers) {
        while let Some(id) = self.ended.pop() {
            self.restart_receive(open, id);
        }
        if self.starved.is_empty() {
            return;
        }
        if let Buffers::Provided(buffers) = buffers {
            buffers.double_available_buffers(self.max_buffers);
        }
        self.retry_receives_without_buffer(open);
    }

    fn enters(&self) -> u64 {
        self.ring.enters
    }

    fn shrink(&mut self) {
        self.starved.shrink_if_sparse();
        self.ended.shrink_if_sparse();
        self.early.shrink_if_sparse();
    }
}
