//! The reactor: an executor's event loop.
//!
//! A tick: enter the kernel, take every event, take messages, let the service finish the tick, post messages. Between two ticks the tasks run
//! that can. To enter the kernel is the only way in which an executor sleeps; what may end the sleep is an event, a message, or a deadline of a task.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::ExecutorId;
use super::io::{Buffers, Completed, Event, Io};
use super::limits::MESSAGES_A_TICK;
use super::ring::Wait;
use super::task::Tasks;

/// What an executor runs.
pub trait Service: Sized + 'static {
    /// What crosses between executors.
    type Message: Send + 'static;

    /// A tick begins; the clock is read once for it.
    fn begin_tick(&mut self, _io: &mut Io<Self::Message>) {}

    fn on_event(&mut self, io: &mut Io<Self::Message>, event: Event<'_>);

    fn on_message(&mut self, io: &mut Io<Self::Message>, from: ExecutorId, message: Self::Message);

    /// Everything of this tick has been handled: hand over what is to be sent.
    fn end_tick(&mut self, io: &mut Io<Self::Message>);

    /// Tasks have run, between two ticks, and what they posted is about to leave.
    fn after_tasks(&mut self, _io: &mut Io<Self::Message>) {}

    /// When the service wants a tick even if nothing happens.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Whether the executor is to end after this tick.
    fn stopping(&self) -> bool;
}

/// One executor's service with its runtime; shared by the reactor and the executor's tasks, never borrowed over an `await`.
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

/// After so long a sleeping executor looks again whether another one has taken messages, where its mailbox is full or much waits in it.
const LOOK_AGAIN: Duration = Duration::from_micros(200);

/// Makes ticks until the service stops.
pub(super) fn run<S: Service>(core: Rc<Core<S>>, mut buffers: Buffers) -> io::Result<()> {
    loop {
        enter(&core)?;
        {
            let mut service = core.service.borrow_mut();
            let mut io = core.io.borrow_mut();
            service.begin_tick(&mut io);
            // In this order: whom a message lets go on does so when the next tick begins, before an event can tell that its client has ended.
            deliver_events(&mut io, &mut buffers, |io, event| service.on_event(io, event));
            deliver_messages(&mut *service, &mut io);
            service.end_tick(&mut io);
            io.flush_messages();
            // Not before the others have what was said to them, which may be that they are to stop.
            if service.stopping() && !io.messages_held() {
                return io.wind_up(&mut buffers);
            }
        }
        core.tasks.wake_due(Instant::now());
        if core.tasks.run_ready() {
            // What the tasks sent leaves with the next tick, which must not sleep before.
            core.with(|service, io| {
                service.after_tasks(io);
                io.flush_messages();
                io.tick_again();
            });
        }
    }
}

/// Enters the kernel; sleeps there if nothing is to be done.
fn enter<S: Service>(core: &Core<S>) -> io::Result<()> {
    let mut io = core.io.borrow_mut();
    let has_events = io.hand_over();
    let busy = io.take_again() || core.tasks.want_tick() || has_events;
    if busy || !io.park() {
        return io.enter(Wait::No);
    }
    let now = Instant::now();
    let deadline = core.tasks.next_deadline().into_iter().chain(core.service.borrow().deadline()).min();
    let until_deadline = deadline.map(|deadline| deadline.saturating_duration_since(now));
    let until_look = io.take_look_again().then_some(LOOK_AGAIN);
    let wait = match until_deadline.into_iter().chain(until_look).min() {
        Some(limit) => Wait::EventOr(limit.max(Duration::from_micros(1))),
        None => Wait::Event,
    };
    io.counters.parks += 1;
    let result = io.enter(wait);
    io.unpark();
    result
}

/// Tells all events of a tick.
pub(super) fn deliver_events<M>(io: &mut Io<M>, buffers: &mut Buffers, mut tell: impl FnMut(&mut Io<M>, Event<'_>)) {
    while let Some(completed) = io.next(buffers) {
        let mut back = None;
        match completed {
            Completed::Nothing => {}
            Completed::Unclaimed { buffer } => back = buffer,
            Completed::Received { socket, buffer, len, stopped } => {
                tell(io, Event::Received { socket, data: buffers.get(buffer, len) });
                back = Some(buffer);
                if stopped {
                    tell(io, Event::Stopped { socket });
                }
            }
            Completed::Opened { socket, plain, stopped } => {
                if !plain.is_empty() {
                    tell(io, Event::Received { socket, data: &plain });
                }
                if stopped {
                    tell(io, Event::Stopped { socket });
                }
                io.give_back(plain);
            }
            Completed::Event { event, buffer } => {
                back = buffer;
                tell(io, event);
            }
        }
        if let Some(buffer) = back {
            buffers.give_back(buffer);
        }
    }
    buffers.publish();
    io.end_events(buffers);
}

fn deliver_messages<S: Service>(service: &mut S, io: &mut Io<S::Message>) {
    io.mailboxes.adopt_queues();
    // What the replication executor brings of a primary's stream comes before the commands of clients that have waited for it on other cores.
    for from in io.executors() {
        // Not what comes meanwhile: a sender may have to hear first what this tick has to say, say that a client does not read.
        for _ in 0..io.mailboxes.waiting_from(from).min(MESSAGES_A_TICK) {
            let Some(message) = io.mailboxes.take(from) else { break };
            service.on_message(io, from, message);
        }
    }
}
