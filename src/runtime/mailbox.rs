//! The mesh of mailboxes: one bounded queue for each ordered pair of executors, and the flags by which sleepers are woken.
//!
//! Invariants
//! - each queue has one producer and one consumer, so no lock is needed
//! - an executor that is about to sleep raises its flag and then looks into its mailboxes once more; a sender puts its message and then
//!   looks at the flag. Both orders are sequentially consistent, so one of the two sees the other.
//! - shards can be added: each executor takes its new links when it is ready, and messages sent over them wait until then
//! - the number of pairs grows with the square of the shards, so a queue is allocated by its first message and replaced
//!   by a larger one when it is full. The receiver takes all messages of a queue before any of its replacement.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rtrb::{Consumer, Producer, RingBuffer};

use super::limits::{FIRST_MAILBOX_MESSAGES, MAILBOX_MESSAGES};
use super::signal::Signal;
use super::{ExecutorId, REPLICATION};

/// The part of an executor that the others use to wake it and to give it queues. Padded: the flag is written at each park.
#[repr(align(128))]
struct Sleeper<M> {
    parked: AtomicBool,
    /// The ring that a wake-up is posted to, or [`NO_RING`].
    ring_fd: AtomicI32,
    /// What wakes an executor without a ring, or where the kernel cannot post to another one.
    signal: Signal,
    /// Queues that the executor has not adopted yet, oldest first. `None` once it has left the mesh.
    new_queues: Mutex<Option<Vec<NewQueue<M>>>>,
    /// Spares a tick the lock.
    has_new_queues: AtomicBool,
}

struct NewQueue<M> {
    sender: ExecutorId,
    consumer: Consumer<M>,
}

impl<M> Sleeper<M> {
    fn new() -> io::Result<Sleeper<M>> {
        Ok(Sleeper {
            parked: AtomicBool::new(false),
            ring_fd: AtomicI32::new(NO_RING),
            signal: Signal::new()?,
            new_queues: Mutex::new(Some(Vec::new())),
            has_new_queues: AtomicBool::new(false),
        })
    }

    fn new_queues(&self) -> MutexGuard<'_, Option<Vec<NewQueue<M>>>> {
        self.new_queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// In the place of the ring of an executor that has none, or does not run yet.
const NO_RING: RawFd = -1;

/// What one executor has of another. To itself it has no queues.
struct Link<M> {
    sleeper: Arc<Sleeper<M>>,
    to: Option<Producer<M>>,
    /// Whether `to` was used since the last [`Mailboxes::shed`].
    is_used: bool,
    /// What waits to be put into the mailbox, oldest first.
    outbox: VecDeque<M>,
    from: Option<Consumer<M>>,
    /// Messages left in the queues that `from` has replaced.
    earlier: VecDeque<M>,
}

impl<M> Link<M> {
    fn new(sleeper: &Arc<Sleeper<M>>) -> Link<M> {
        let (outbox, earlier) = (VecDeque::new(), VecDeque::new());
        Link { sleeper: sleeper.clone(), to: None, is_used: false, outbox, from: None, earlier }
    }

    fn capacity(&self) -> usize {
        self.to.as_ref().map_or(0, |producer| producer.buffer().capacity())
    }

    /// Moves messages from the outbox into the queue, as many as fit. Returns whether it moved any.
    #[inline]
    fn fill_queue(&mut self) -> bool {
        let Some(producer) = &mut self.to else { return false };
        if producer.is_abandoned() {
            // That executor has ended.
            self.outbox.clear();
        }
        let mut moved = false;
        while let Some(message) = self.outbox.pop_front() {
            if let Err(rtrb::PushError::Full(message)) = producer.push(message) {
                self.outbox.push_front(message);
                break;
            }
            moved = true;
        }
        moved
    }

    /// Replaces a queue that is full or missing by a larger one, within the limit, and fills it. Returns whether it
    /// moved any message.
    #[cold]
    fn fill_larger_queue(&mut self, sender: ExecutorId) -> bool {
        if self.capacity() >= MAILBOX_MESSAGES {
            return false;
        }
        let wanted = (self.capacity() + self.outbox.len()).next_power_of_two();
        let (producer, consumer) = RingBuffer::new(wanted.clamp(FIRST_MAILBOX_MESSAGES, MAILBOX_MESSAGES));
        self.to = Some(producer);
        // Filled first: the receiver never adopts an empty queue.
        self.fill_queue();
        let mut queues = self.sleeper.new_queues();
        // If the executor has ended, the consumer is dropped and the queue counts as abandoned.
        let Some(queues) = &mut *queues else {
            self.outbox.clear();
            return false;
        };
        queues.push(NewQueue { sender, consumer });
        self.sleeper.has_new_queues.store(true, Ordering::Relaxed);
        true
    }

    fn adopt(&mut self, consumer: Consumer<M>) {
        // The sender wrote to the old queue for the last time before it handed over the new one.
        if let Some(mut old) = self.from.replace(consumer) {
            self.earlier.extend(std::iter::from_fn(|| old.pop().ok()));
        }
    }

    fn waiting(&self) -> usize {
        self.from.as_ref().map_or(0, |consumer| self.earlier.len() + consumer.slots())
    }

    fn shed(&mut self) {
        let capacity = self.capacity();
        let is_drained = self.outbox.is_empty() && self.to.as_ref().is_some_and(|to| to.slots() == capacity);
        if !std::mem::take(&mut self.is_used) && is_drained {
            (self.to, self.outbox) = (None, VecDeque::new());
        }
        if self.from.as_ref().is_some_and(Consumer::is_abandoned) && self.waiting() == 0 {
            (self.from, self.earlier) = (None, VecDeque::new());
        }
    }
}

/// One executor's links to shards that are new to it.
pub struct Links<M>(Vec<Link<M>>);

/// One executor's end of the mesh.
pub struct Mailboxes<M> {
    id: ExecutorId,
    /// By [`position`].
    links: Vec<Link<M>>,
}

/// The replication executor comes first, so that shards can be added behind.
#[inline]
fn position(id: ExecutorId) -> usize {
    const _: () = assert!(REPLICATION == usize::MAX);
    id.wrapping_add(1)
}

/// The executors of a mesh, by [`position`].
pub struct Members<M>(Vec<Arc<Sleeper<M>>>);

impl<M> Default for Members<M> {
    fn default() -> Members<M> {
        Members(Vec::new())
    }
}

/// What makes a mesh larger.
pub(super) struct Extension<M> {
    /// What each present member lacks.
    pub links: Vec<Links<M>>,
    /// Those of the new members.
    pub ends: Vec<Mailboxes<M>>,
}

impl<M> Members<M> {
    pub fn shards(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// Makes a mesh of the replication executor and so many shards.
    pub(super) fn extend(self, shards: usize) -> io::Result<Extension<M>> {
        let (present, mut sleepers) = (self.0.len(), self.0);
        for _ in present..=shards {
            sleepers.push(Arc::new(Sleeper::new()?));
        }
        let links_from = |first: usize| sleepers[first..].iter().map(Link::new).collect();
        Ok(Extension {
            links: (0..present).map(|_| Links(links_from(present))).collect(),
            ends: (present..sleepers.len())
                .map(|at| Mailboxes { id: at.wrapping_sub(1), links: links_from(0) })
                .collect(),
        })
    }
}

/// The ends of the replication executor and of so many shards.
#[cfg(test)]
pub fn mesh<M>(shards: usize) -> io::Result<Vec<Mailboxes<M>>> {
    Ok(Members::default().extend(shards)?.ends)
}

impl<M> Mailboxes<M> {
    pub fn id(&self) -> ExecutorId {
        self.id
    }

    pub fn shards(&self) -> usize {
        self.links.len() - 1
    }

    pub fn members(&self) -> Members<M> {
        Members(self.links.iter().map(|link| link.sleeper.clone()).collect())
    }

    pub fn add_links(&mut self, links: Links<M>) {
        self.links.extend(links.0);
        // The new shards may have sent messages already.
        self.adopt_now();
    }

    #[inline]
    fn link(&self, to: ExecutorId) -> &Link<M> {
        &self.links[position(to)]
    }

    fn own(&self) -> &Sleeper<M> {
        &self.link(self.id).sleeper
    }

    /// Publishes the ring in which this executor sleeps from now on. A wake-up that is still on its way to an earlier
    /// ring is for a sleep that is over, and may fail or get lost.
    pub fn announce(&self, ring_fd: RawFd) {
        self.own().ring_fd.store(ring_fd, Ordering::Release);
        // A sender that sees the next park flag also sees this ring.
        fence(Ordering::Release);
    }

    /// The descriptor that becomes readable when somebody [signals](super::signal) this executor. It lives as long as any link to it.
    pub fn event_fd(&self) -> RawFd {
        self.own().signal.fd()
    }

    /// Queues a message; it leaves at the end of the tick.
    pub fn post(&mut self, to: ExecutorId, message: M) {
        debug_assert_ne!(to, self.id, "a message to oneself is a function call");
        self.links[position(to)].outbox.push_back(message);
    }

    /// Messages that did not fit into the mailbox of `to` yet, or that were posted in this tick.
    pub fn outbox_len(&self, to: ExecutorId) -> usize {
        self.link(to).outbox.len()
    }

    /// Messages that `to` has not taken yet. Those in a replaced queue are left out, but then the result is not 0.
    pub fn untaken(&self, to: ExecutorId) -> usize {
        let link = self.link(to);
        link.outbox.len() + link.to.as_ref().map_or(0, |producer| link.capacity() - producer.slots())
    }

    /// Whether any message waits for room.
    pub fn holding(&self) -> bool {
        self.links.iter().any(|link| !link.outbox.is_empty())
    }

    /// Moves messages from the outboxes into the mailboxes, as many as fit, and calls `wake` for each sleeper that got one: with its event descriptor,
    /// and the ring that it sleeps in, if it does.
    pub fn flush(&mut self, mut wake: impl FnMut(RawFd, Option<RawFd>)) {
        for link in self.links.iter_mut().filter(|link| !link.outbox.is_empty()) {
            link.is_used = true;
            let mut moved = link.fill_queue();
            if !link.outbox.is_empty() {
                moved |= link.fill_larger_queue(self.id);
            }
            if moved {
                let sleeper = &link.sleeper;
                fence(Ordering::SeqCst);
                // The first to see the flag takes it down, so a sleeper gets one wake-up.
                if sleeper.parked.load(Ordering::Relaxed) && sleeper.parked.swap(false, Ordering::Acquire) {
                    let ring = sleeper.ring_fd.load(Ordering::Acquire);
                    wake(sleeper.signal.fd(), (ring != NO_RING).then_some(ring));
                }
            }
        }
    }

    /// Frees the queues that were idle since the last call, so that neither a burst nor a broadcast holds memory.
    pub fn shed(&mut self) {
        self.links.iter_mut().for_each(Link::shed);
    }

    /// Whether messages may wait in queues that [`Mailboxes::adopt_queues`] has not adopted yet.
    #[inline]
    pub fn has_new_queues(&self) -> bool {
        self.own().has_new_queues.load(Ordering::Relaxed)
    }

    /// Adopts the queues that senders have allocated. To be called before messages are counted and taken.
    #[inline]
    pub fn adopt_queues(&mut self) {
        if self.has_new_queues() {
            self.adopt_now();
        }
    }

    #[cold]
    fn adopt_now(&mut self) {
        let (own, known) = (self.link(self.id).sleeper.clone(), self.links.len());
        let mut queues = own.new_queues();
        own.has_new_queues.store(false, Ordering::Relaxed);
        let Some(queues) = &mut *queues else { return };
        for NewQueue { sender, consumer } in queues.extract_if(.., |queue| position(queue.sender) < known) {
            self.links[position(sender)].adopt(consumer);
        }
    }

    /// How many messages from `from` have come.
    pub fn waiting_from(&self, from: ExecutorId) -> usize {
        self.link(from).waiting()
    }

    /// Takes the next message from `from`.
    pub fn take(&mut self, from: ExecutorId) -> Option<M> {
        let link = &mut self.links[position(from)];
        link.earlier.pop_front().or_else(|| link.from.as_mut()?.pop().ok())
    }

    /// Takes nothing more. The others learn of it, and keep nothing for this executor: whoever waited for room here would never end.
    pub fn leave(&mut self) {
        // Its tasks may keep this end of the mesh for as long as the process lives.
        let unadopted = self.own().new_queues().take();
        drop(unadopted);
        self.own().has_new_queues.store(false, Ordering::Relaxed);
        for link in &mut self.links {
            link.from = None;
            link.earlier.clear();
        }
    }

    /// Whether a message waits in a mailbox of this executor.
    pub fn waiting(&self) -> bool {
        // A queue has a message for as long as `earlier` has one.
        self.has_new_queues() || self.links.iter().filter_map(|link| link.from.as_ref()).any(|from| !from.is_empty())
    }

    /// Raises the flag for a sleep. False if a message has come meanwhile: then do not sleep.
    pub fn park(&self) -> bool {
        self.own().parked.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.waiting() {
            self.unpark();
            return false;
        }
        true
    }

    /// Whether an executor sleeps, or is about to.
    pub fn is_parked(&self, executor: ExecutorId) -> bool {
        self.link(executor).sleeper.parked.load(Ordering::Relaxed)
    }

    pub fn unpark(&self) {
        self.own().parked.store(false, Ordering::Relaxed);
    }
}

impl<M> Drop for Mailboxes<M> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests;
