//! The reactor: an executor's event loop. One iteration is a *tick*.
//!
//! Each tick enters the kernel, delivers all events, delivers messages, lets the service finish the tick, and flushes
//! outgoing messages. Ready tasks run between ticks. An executor sleeps when it enters the kernel, and wakes on an
//! event, a message or a deadline. The exception is an executor that polls ([`Io::poll_after`]).

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use glommio::LocalExecutor;

use super::ExecutorId;
use super::io::{Buffers, Completed, Event, Io};
use super::limits::MESSAGES_PER_TICK;
use super::ring::Wait;
use super::task::Tasks;
use crate::base::memory;
use crate::base::swarm::threshold;

/// The application logic that an executor runs.
pub trait Service: Sized + 'static {
    /// The type of messages between executors.
    type Message: Send + 'static;

    /// Called at the start of a tick. This is where the service reads the clock, once per tick.
    fn begin_tick(&mut self, _io: &mut Io<Self::Message>) {}

    fn on_event(&mut self, io: &mut Io<Self::Message>, event: Event<'_>);

    fn on_message(&mut self, io: &mut Io<Self::Message>, from: ExecutorId, message: Self::Message);

    /// Called after all events and messages of a tick. The service submits its output here.
    fn end_tick(&mut self, io: &mut Io<Self::Message>);

    /// Called after tasks have run between two ticks, before their messages are flushed.
    fn after_tasks(&mut self, _io: &mut Io<Self::Message>) {}

    /// Returns the time by which the service needs a tick even without events.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Returns whether the executor should stop after this tick.
    fn stopping(&self) -> bool;
}

/// One executor's service together with its runtime. The reactor and the executor's tasks share it, and never borrow it
/// across an `await`.
pub struct Core<S: Service> {
    pub service: RefCell<S>,
    pub io: RefCell<Io<S::Message>>,
    pub tasks: Tasks,
}

impl<S: Service> Core<S> {
    /// Runs `f` with the service and its I/O.
    pub fn with<R>(&self, f: impl FnOnce(&mut S, &mut Io<S::Message>) -> R) -> R {
        f(&mut self.service.borrow_mut(), &mut self.io.borrow_mut())
    }
}

/// Runs ticks and tasks until the service stops, on glommio's scheduler if the thread has one.
pub(super) fn run<S: Service>(
    core: Rc<Core<S>>,
    mut buffers: Buffers,
    glommio: Option<&LocalExecutor>,
) -> io::Result<()> {
    let Some(glommio) = glommio else {
        while tick_until_tasks(&core, &mut buffers)? {
            core.tasks.run_ready();
            after_tasks(&core);
        }
        return Ok(());
    };
    glommio.run(async {
        while tick_until_tasks(&core, &mut buffers)? {
            core.tasks.yield_to_ready().await;
            after_tasks(&core);
        }
        Ok(())
    })
}

/// Runs ticks until a task is ready. Returns false if the service has stopped instead.
#[inline(never)]
fn tick_until_tasks<S: Service>(core: &Core<S>, buffers: &mut Buffers) -> io::Result<bool> {
    loop {
        enter(core)?;
        {
            let mut service = core.service.borrow_mut();
            let mut io = core.io.borrow_mut();
            service.begin_tick(&mut io);
            // Deliver I/O events before messages. A client that a message unblocks then resumes at the start of the
            // next tick, before any event can report that the client has disconnected.
            deliver_events(&mut io, buffers, |io, event| service.on_event(io, event));
            deliver_messages(&mut *service, &mut io);
            service.end_tick(&mut io);
            memory::settle();
            io.flush_messages();
            // Stop only after all outgoing messages are in their mailboxes, because they may ask the other executors to
            // stop.
            if service.stopping() && !io.has_unsent_messages() {
                return io.shut_down(buffers).map(|()| false);
            }
        }
        core.tasks.wake_due(Instant::now());
        if core.tasks.has_ready() {
            return Ok(true);
        }
    }
}

fn after_tasks<S: Service>(core: &Core<S>) {
    core.with(|service, io| {
        service.after_tasks(io);
        memory::settle();
        io.flush_messages();
        // Output from the tasks is sent in the next tick, so the executor must not sleep first.
        io.tick_again();
    });
}

/// Enters the kernel, and sleeps there if there is no work.
fn enter<S: Service>(core: &Core<S>) -> io::Result<()> {
    let mut io = core.io.borrow_mut();
    let has_events = io.hand_over();
    let busy = io.take_tick_request() || core.tasks.want_tick() || has_events;
    let nap = io.take_nap();
    if let Some(interval) = io.take_poll_interval().filter(|_| !busy) {
        return sleep_through_events(&mut io, interval);
    }
    if busy || !io.park(nap.is_some()) {
        return io.enter(Wait::No);
    }
    let now = Instant::now();
    let deadline = core.tasks.next_deadline().into_iter().chain(core.service.borrow().deadline()).chain(nap).min();
    let until_deadline = deadline.map(|deadline| deadline.saturating_duration_since(now));
    let until_poll = io.take_sleep_limit();
    let wait = match until_deadline.into_iter().chain(until_poll).min() {
        Some(limit) => Wait::EventOr(limit.max(Duration::from_micros(1))),
        None => Wait::Event,
    };
    io.counters.parks += 1;
    let result = io.enter(wait);
    io.unpark();
    result
}

/// Sleeps outside the ring, where each completion would wake the thread, and then collects the events.
fn sleep_through_events<M>(io: &mut Io<M>, interval: Duration) -> io::Result<()> {
    io.submit()?;
    io.counters.parks += 1;
    std::thread::sleep(interval);
    io.enter(Wait::No)
}

/// Delivers all events of a tick.
pub(super) fn deliver_events<M>(io: &mut Io<M>, buffers: &mut Buffers, mut deliver: impl FnMut(&mut Io<M>, Event<'_>)) {
    while let Some(completed) = io.next(buffers) {
        let mut back = None;
        match completed {
            Completed::Nothing => {}
            Completed::Unclaimed { buffer } => back = buffer,
            Completed::Received { socket, buffer, len, stopped } => {
                deliver(io, Event::Received { socket, data: buffers.get(buffer, len) });
                back = Some(buffer);
                if stopped {
                    deliver(io, Event::Stopped { socket });
                }
            }
            Completed::Decoded { socket, plain, stopped } => {
                if !plain.is_empty() {
                    deliver(io, Event::Received { socket, data: &plain });
                }
                if stopped {
                    deliver(io, Event::Stopped { socket });
                }
                io.recycle_plaintext(plain);
            }
            Completed::Event { event, buffer } => {
                back = buffer;
                deliver(io, event);
            }
        }
        if let Some(buffer) = back {
            buffers.give_back(buffer);
        }
    }
    buffers.publish();
    io.end_events(buffers);
}

pub(crate) fn deliver_messages<S: Service>(service: &mut S, io: &mut Io<S::Message>) {
    io.mailboxes.adopt_queues();
    // Take the control executor's messages first. On a replica they carry the replication stream. A client on another
    // shard may have waited for that stream, so the stream must be applied before that client's commands.
    let mut last = None;
    while let Some(from) = io.mailboxes.next_sender(last) {
        last = Some(from);
        // Messages that arrive during this loop wait for the next tick. The sender may first need feedback from this
        // tick, for example that a client has stopped reading.
        for _ in 0..io.mailboxes.waiting_from(from).min(threshold!(MESSAGES_PER_TICK)) {
            let Some(message) = io.mailboxes.take(from) else { break };
            service.on_message(io, from, message);
        }
    }
}
