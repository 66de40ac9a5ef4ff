//! Async tasks that run alongside the reactor, for work that spans several ticks.
//!
//! Invariants
//! - A task awaits only futures from this module: a sleep, a tick or a [`oneshot`](Tasks::oneshot). The reactor
//!   therefore knows whether any task is ready, and an executor sleeps only in its driver.
//! - A task is polled only after an event that it awaits has happened.
//! - Tasks run between two ticks, each at most once, in the order in which they were woken.
//!
//! With io_uring, each task is a task of glommio's scheduler. It is woken there only between two ticks, because the
//! reactor must know of it. Without glommio, the reactor polls the ready tasks itself.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use glommio::TaskQueueHandle;
use slab::Slab;

use crate::base::shrinking::Shrink;

type Work = Pin<Box<dyn Future<Output = ()>>>;

struct Task {
    /// `None` while the task is running.
    work: Option<Work>,
    /// Wakes the task in glommio's scheduler, once it has run there.
    waker: Option<Waker>,
}

/// The tasks of one executor.
#[derive(Clone, Default)]
pub struct Tasks(Rc<Inner>);

#[derive(Default)]
struct Inner {
    tasks: RefCell<Slab<Task>>,
    /// The indices of runnable tasks, without duplicates.
    ready: RefCell<VecDeque<usize>>,
    /// The index of the running task.
    current: Cell<usize>,
    /// The wake events that fire at the end of the tick.
    next_tick: RefCell<Vec<Rc<Wake>>>,
    timers: RefCell<BinaryHeap<Reverse<Timer>>>,
    next_timer: Cell<u64>,
}

struct Timer {
    deadline: Instant,
    order: u64,
    wake: Rc<Wake>,
}

impl PartialEq for Timer {
    fn eq(&self, other: &Timer) -> bool {
        self.order == other.order
    }
}
impl Eq for Timer {}
impl PartialOrd for Timer {
    fn partial_cmp(&self, other: &Timer) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Timer {
    fn cmp(&self, other: &Timer) -> std::cmp::Ordering {
        (self.deadline, self.order).cmp(&(other.deadline, other.order))
    }
}

/// A one-time event that a task can await.
struct Wake {
    tasks: Tasks,
    state: Cell<WakeState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WakeState {
    /// The event has not happened, and no task has polled it yet.
    NotPolled,
    /// The task with this index awaits the event.
    Awaited(usize),
    Happened,
}

impl Wake {
    fn new(tasks: &Tasks) -> Rc<Wake> {
        Rc::new(Wake { tasks: tasks.clone(), state: Cell::new(WakeState::NotPolled) })
    }

    /// Fires the event, and makes the task that awaits it runnable.
    fn wake(&self) {
        if let WakeState::Awaited(task) = self.state.replace(WakeState::Happened) {
            self.tasks.0.ready.borrow_mut().push_back(task);
        }
    }

    fn poll(&self) -> Poll<()> {
        if self.state.get() == WakeState::Happened {
            return Poll::Ready(());
        }
        self.state.set(WakeState::Awaited(self.tasks.0.current.get()));
        Poll::Pending
    }

    /// Cancels the wait, so that the event wakes no task.
    fn cancel_wait(&self) {
        self.state.set(WakeState::Happened);
    }
}

/// Waits for one [`Wake`].
struct WakeFuture(Rc<Wake>);

impl Future for WakeFuture {
    type Output = ();
    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        self.0.poll()
    }
}

impl Drop for WakeFuture {
    fn drop(&mut self) {
        self.0.cancel_wait();
    }
}

impl Tasks {
    /// Spawns a task, which first runs after the current tick. It may await only futures from this module.
    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        let task = self.0.tasks.borrow_mut().insert(Task { work: Some(Box::pin(future)), waker: None });
        self.0.ready.borrow_mut().push_back(task);
    }

    /// Frees the room of tasks that have ended.
    pub(crate) fn shrink(&self) {
        self.0.tasks.borrow_mut().shrink_if_sparse();
        self.0.ready.borrow_mut().shrink_if_sparse();
        self.0.next_tick.borrow_mut().shrink_if_sparse();
    }

    /// Yields to the reactor for one full tick.
    pub fn turn(&self) -> impl Future<Output = ()> + use<> {
        let wake = Wake::new(self);
        self.0.next_tick.borrow_mut().push(wake.clone());
        WakeFuture(wake)
    }

    /// Waits for at least `duration`.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        self.sleep_until(Instant::now() + duration)
    }

    /// Waits for `period`, give or take a tenth. A loop drifts until it shares its wake-ups with another loop of that
    /// period.
    pub(crate) fn sleep_about(&self, period: Duration) -> impl Future<Output = ()> + use<> {
        let now = Instant::now();
        let range = now + period * 9 / 10..now + period * 21 / 20;
        self.sleep_until(self.next_deadline().filter(|other| range.contains(other)).unwrap_or(range.end))
    }

    fn sleep_until(&self, deadline: Instant) -> WakeFuture {
        let wake = Wake::new(self);
        let order = self.0.next_timer.get();
        self.0.next_timer.set(order + 1);
        let timer = Timer { deadline, order, wake: wake.clone() };
        self.0.timers.borrow_mut().push(Reverse(timer));
        WakeFuture(wake)
    }

    /// Creates a channel that passes one value within this executor.
    pub fn oneshot<T>(&self) -> (Sender<T>, Receiver<T>) {
        let shared = Rc::new(Shared { wake: Wake::new(self), value: RefCell::new(None) });
        (Sender(shared.clone()), Receiver(shared))
    }

    /// Runs the tasks that are ready at the time of the call. Returns whether there were any.
    pub(super) fn run_ready(&self) -> bool {
        let count = self.0.ready.borrow().len();
        for _ in 0..count {
            let Some(task) = self.0.ready.borrow_mut().pop_front() else { break };
            _ = self.poll(task, &mut Context::from_waker(Waker::noop()));
        }
        count > 0
    }

    /// Lets glommio's scheduler run the tasks that are ready at the time of the call.
    pub(super) async fn yield_to_ready(&self) {
        for task in self.0.ready.borrow_mut().drain(..) {
            match self.0.tasks.borrow().get(task) {
                Some(Task { waker: Some(waker), .. }) => waker.wake_by_ref(),
                Some(Task { waker: None, .. }) => {
                    let tasks = self.clone();
                    // Unlike `spawn_local`, this only queues the task.
                    glommio::spawn_local_into(
                        poll_fn(move |context| tasks.poll(task, context)),
                        TaskQueueHandle::default(),
                    )
                    .expect("the default queue always exists")
                    .detach();
                }
                None => {}
            }
        }
        // The caller joins the end of the queue. As it stays runnable, glommio never sleeps in its own rings.
        let mut has_yielded = false;
        let yielding = poll_fn(|context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });
        yielding.await;
    }

    fn poll(&self, task: usize, context: &mut Context<'_>) -> Poll<()> {
        let work = self.0.tasks.borrow_mut().get_mut(task).and_then(|task| task.work.take());
        let Some(mut work) = work else { return Poll::Ready(()) };
        self.0.current.set(task);
        if work.as_mut().poll(context).is_ready() {
            drop(work);
            self.0.tasks.borrow_mut().remove(task);
            return Poll::Ready(());
        }
        let task = &mut self.0.tasks.borrow_mut()[task];
        task.work = Some(work);
        task.waker.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.0.ready.borrow().is_empty()
    }

    /// Returns whether any task is ready or is waiting only for a tick.
    pub(super) fn want_tick(&self) -> bool {
        self.has_ready() || !self.0.next_tick.borrow().is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.timers.borrow().peek().map(|Reverse(timer)| timer.deadline)
    }

    /// Wakes the tasks that wait for a tick or whose timer has expired.
    pub(super) fn wake_due(&self, now: Instant) {
        self.0.next_tick.borrow_mut().drain(..).for_each(|wake| wake.wake());
        let mut timers = self.0.timers.borrow_mut();
        while timers.peek().is_some_and(|Reverse(timer)| timer.deadline <= now) {
            if let Some(Reverse(timer)) = timers.pop() {
                timer.wake.wake();
            }
        }
    }
}

struct Shared<T> {
    wake: Rc<Wake>,
    value: RefCell<Option<T>>,
}

pub struct Sender<T>(Rc<Shared<T>>);

impl<T> Sender<T> {
    pub fn send(self, value: T) {
        // Dropping `self` wakes the receiver.
        *self.0.value.borrow_mut() = Some(value);
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.wake.wake();
    }
}

/// Resolves to the value, or to `None` when the sender is dropped without one.
pub struct Receiver<T>(Rc<Shared<T>>);

impl<T> Future for Receiver<T> {
    type Output = Option<T>;
    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.wake.poll().map(|()| self.0.value.borrow_mut().take())
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.wake.cancel_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a shared log and a function that appends to it.
    fn log() -> (Rc<RefCell<Vec<&'static str>>>, impl Fn(&'static str)) {
        let log = Rc::new(RefCell::new(Vec::new()));
        let writer = log.clone();
        (log, move |line| writer.borrow_mut().push(line))
    }

    /// A value that is sent before any task awaits it must not make a task runnable, or the executor would spin.
    #[test]
    fn an_early_value_wakes_no_task_until_awaited() {
        let tasks = Tasks::default();
        let (first, first_answer) = tasks.oneshot::<u8>();
        let (second, second_answer) = tasks.oneshot::<u8>();
        let (seen, note) = log();
        tasks.spawn(async move {
            assert_eq!(first_answer.await, Some(1));
            note("first");
            assert_eq!(second_answer.await, Some(2));
            note("second");
        });
        assert!(tasks.want_tick() && tasks.run_ready());
        second.send(2);
        assert!(!tasks.want_tick() && !tasks.run_ready());
        first.send(1);
        assert!(tasks.want_tick() && tasks.run_ready());
        assert_eq!(*seen.borrow(), ["first", "second"]);
        assert!(!tasks.want_tick() && tasks.0.tasks.borrow().is_empty());
    }

    #[test]
    fn a_yield_lasts_one_tick_and_a_sleep_ends_at_its_deadline() {
        let tasks = Tasks::default();
        let (seen, note) = log();
        let inner = tasks.clone();
        tasks.spawn(async move {
            inner.turn().await;
            note("turned");
            inner.sleep(Duration::from_secs(1)).await;
            note("slept");
        });
        tasks.run_ready();
        assert!(seen.borrow().is_empty() && tasks.want_tick());
        tasks.wake_due(Instant::now());
        tasks.run_ready();
        assert_eq!(*seen.borrow(), ["turned"]);
        let deadline = tasks.next_deadline().expect("it sleeps");
        tasks.wake_due(deadline - Duration::from_millis(1));
        assert!(!tasks.run_ready());
        tasks.wake_due(deadline);
        assert!(tasks.run_ready());
        assert_eq!((seen.borrow().len(), tasks.next_deadline()), (2, None));
    }

    /// A spawned task does not run in the same `run_ready` call as its parent, so a chain of spawns cannot starve the
    /// reactor.
    #[test]
    fn a_task_spawned_by_a_task_runs_after_the_next_tick() {
        let tasks = Tasks::default();
        let (seen, note) = log();
        let inner = tasks.clone();
        tasks.spawn(async move { inner.spawn(async move { note("child") }) });
        tasks.run_ready();
        assert!(seen.borrow().is_empty() && tasks.want_tick());
        tasks.run_ready();
        assert_eq!(*seen.borrow(), ["child"]);
    }

    #[test]
    fn a_dropped_sender_resolves_the_receiver() {
        let tasks = Tasks::default();
        let (sender, answer) = tasks.oneshot::<u8>();
        let (seen, note) = log();
        tasks.spawn(async move { note(if answer.await.is_none() { "none" } else { "some" }) });
        tasks.run_ready();
        drop(sender);
        tasks.run_ready();
        assert_eq!(*seen.borrow(), ["none"]);
    }

    #[test]
    fn glommio_runs_each_ready_task_once_and_in_order() {
        if !crate::runtime::testing::drivers().any(|kind| kind == crate::runtime::DriverKind::IoUring) {
            return;
        }
        let (tasks, (seen, note)) = (Tasks::default(), log());
        let note = Rc::new(note);
        for name in ["first", "second"] {
            let (inner, note) = (tasks.clone(), note.clone());
            tasks.spawn(async move {
                note(name);
                inner.turn().await;
                note(name);
                inner.spawn(async move { note("child") });
            });
        }
        let executor = glommio::LocalExecutorBuilder::default().io_memory(0).make().expect("an executor");
        executor.run(async {
            for expected in [["first", "second"], ["first", "second"], ["child", "child"]] {
                tasks.wake_due(Instant::now());
                tasks.yield_to_ready().await;
                assert_eq!(seen.take(), expected);
            }
        });
        assert!(!tasks.want_tick() && tasks.0.tasks.borrow().is_empty());
    }
}
