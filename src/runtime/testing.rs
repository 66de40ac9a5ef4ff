//! Executors that a test steps manually on one thread, choosing the order of messages and tasks.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use super::io::{Buffers, DriverKind, Event, Io};
pub(crate) use super::reactor::deliver_messages;
use super::reactor::{self, Core, Service};
use super::ring::{Ring, Size, Wait};
use super::task::Tasks;
use super::{ExecutorId, mailbox};
use crate::resp::{Attachment, Pool, Proto, RandomDraws};
use crate::types::rng::Rng;

/// Returns connected I/O for the control executor and `shards` shards. None of them ever sleeps.
pub(crate) fn mesh<M>(shards: usize) -> io::Result<Vec<Io<M>>> {
    let ends = mailbox::mesh(shards)?;
    ends.into_iter().map(|mailboxes| Ok(Io::new(DriverKind::Epoll, mailboxes)?.0)).collect()
}

pub(crate) fn core<S: Service>(service: S, io: Io<S::Message>) -> Rc<Core<S>> {
    Rc::new(Core { service: RefCell::new(service), io: RefCell::new(io), tasks: Tasks::default() })
}

/// Takes the next message from an executor, if one has arrived.
pub(crate) fn take<M>(io: &mut Io<M>, from: ExecutorId) -> Option<M> {
    io.mailboxes.adopt_queues();
    io.mailboxes.take(from)
}

/// Returns whether a message has arrived from any executor.
pub(crate) fn has_mail<M>(io: &Io<M>) -> bool {
    io.mailboxes.waiting()
}

/// Flushes the posted messages.
pub(crate) fn flush<M>(io: &mut Io<M>) {
    io.flush_messages();
}

/// Runs the ready tasks of `core`. Returns whether there were any.
pub(crate) fn run_tasks<S: Service>(core: &Core<S>) -> bool {
    core.tasks.wake_due(Instant::now());
    let mut any = false;
    while core.tasks.run_ready() {
        any = true;
    }
    any
}

/// The I/O and receive buffers of an executor without a service.
pub(crate) struct TestExecutor {
    pub io: Io<()>,
    buffers: Buffers,
}

impl TestExecutor {
    pub(crate) fn new(kind: DriverKind) -> io::Result<TestExecutor> {
        let (io, buffers) = Io::new(kind, mailbox::mesh(0)?.remove(0))?;
        Ok(TestExecutor { io, buffers })
    }

    /// Returns one instance for each driver that this machine supports.
    pub(crate) fn with_each_driver() -> impl Iterator<Item = TestExecutor> {
        drivers().map(|kind| TestExecutor::new(kind).expect("a driver"))
    }

    /// Sleeps until there are events, and delivers them.
    pub(crate) fn tick(&mut self, deliver: impl FnMut(&mut Io<()>, Event<'_>)) {
        let has_events = self.io.hand_over();
        self.io.enter(if has_events { Wait::No } else { Wait::Event }).expect("the kernel");
        reactor::deliver_events(&mut self.io, &mut self.buffers, deliver);
    }
}

/// Returns the drivers that this machine supports.
pub(crate) fn drivers() -> impl Iterator<Item = DriverKind> {
    let has_io_uring = Ring::new(Size::Small).is_ok();
    if !has_io_uring {
        crate::skip::skip_part("this host has no io_uring, so only epoll is tested");
    }
    [DriverKind::Epoll].into_iter().chain(has_io_uring.then_some(DriverKind::IoUring))
}

/// Returns an attachment that generates `count` numbers while it is being sent.
pub(crate) fn generated_attachment(count: u64) -> Attachment {
    let mut pool = Pool::new(Proto::Resp2);
    [1, 22, 333].into_iter().for_each(|number| pool.add(|out| out.int(number)));
    Attachment::Generated(Box::new(RandomDraws::new(pool, count, Rng::new(1))))
}
