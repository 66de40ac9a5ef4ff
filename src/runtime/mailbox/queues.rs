//! One executor's end of the mailbox mesh: its queues, and the protocol for parking and waking.

use std::collections::VecDeque;
use std::io;
use std::iter::successors;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use crate::base::sync::{
    AtomicBool, AtomicI32, AtomicU8, AtomicU64, Consumer, Mutex, MutexGuard, Producer, PushError, RingBuffer, fence,
};
use crate::base::transit::Transit;
use crate::runtime::limits::{FIRST_MAILBOX_MESSAGES, MAILBOX_MESSAGES};
use crate::runtime::signal::Signal;
use crate::runtime::{CONTROL, ExecutorId};

/// The shared state that other executors use to wake one executor and to pass new queues to it. The struct is aligned
/// to avoid false sharing, because `parked` is written before every sleep.
#[repr(align(128))]
struct WakeupState<M> {
    /// [`AWAKE`], [`NAPPING`] or [`ASLEEP`].
    parked: AtomicU8,
    /// The [`bit_of`] each executor that has sent a message since the last sleep.
    senders: AtomicU64,
    /// The descriptor of the executor's io_uring ring, to which wake-ups are posted, or [`NO_RING`].
    ring_fd: AtomicI32,
    /// The eventfd that wakes the executor if it has no io_uring ring, or if the kernel cannot post to its ring.
    signal: Signal,
    /// New incoming queues that the executor has not started to read yet, oldest first. `None` after the executor has
    /// stopped receiving messages.
    new_queues: Mutex<Option<Vec<NewQueue<M>>>>,
    /// Lets a tick check for new queues without taking the lock.
    has_new_queues: AtomicBool,
}

const AWAKE: u8 = 0;
const NAPPING: u8 = 1;
const ASLEEP: u8 = 2;

struct NewQueue<M> {
    sender: ExecutorId,
    consumer: Consumer<M>,
    _transit: Transit,
}

/// Returns the sizes of a queue's two allocations.
fn queue_bytes<M>(capacity: usize) -> [usize; 2] {
    [size_of::<RingBuffer<M>>(), capacity * size_of::<M>()]
}

impl<M> WakeupState<M> {
    fn new() -> io::Result<WakeupState<M>> {
        Ok(WakeupState {
            parked: AtomicU8::new(AWAKE),
            senders: AtomicU64::new(0),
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

/// The ring descriptor of an executor that sleeps in no ring or is not running yet.
pub(in crate::runtime) const NO_RING: RawFd = -1;

/// One executor's queues to and from another. An executor's link to itself has no queues.
pub(super) struct Link<M> {
    sleeper: Arc<WakeupState<M>>,
    pub to: Option<Producer<M>>,
    /// Whether the outgoing queue `to` was used since the last [`Mailboxes::free_idle_queues`].
    is_used: bool,
    /// Messages waiting to enter the outgoing queue `to`, oldest first.
    outbox: VecDeque<M>,
    /// Whether the outbox has a message that ends a nap.
    is_urgent: bool,
    pub from: Option<Consumer<M>>,
    /// Unread messages from this sender's earlier, smaller queues. They are delivered before the messages in `from`.
    leftover_messages: VecDeque<M>,
    /// Counts the outbox and `from`, which outlives its sender's end.
    transit: Transit,
}

impl<M> Link<M> {
    fn new(sleeper: &Arc<WakeupState<M>>) -> Link<M> {
        Link {
            sleeper: sleeper.clone(),
            to: None,
            is_used: false,
            outbox: VecDeque::new(),
            is_urgent: false,
            from: None,
            leftover_messages: VecDeque::new(),
            transit: Transit::default(),
        }
    }

    #[inline]
    fn count(&mut self) {
        let [header, slots] = self.from.as_ref().map_or([0, 0], |from| queue_bytes::<M>(from.buffer().capacity()));
        let [outbox, leftover] = [&self.outbox, &self.leftover_messages].map(|list| list.capacity() * size_of::<M>());
        self.transit.cover([header, slots, outbox, leftover]);
    }

    pub(super) fn capacity(&self) -> usize {
        self.to.as_ref().map_or(0, |producer| producer.buffer().capacity())
    }

    /// Moves messages from the outbox into the queue, as many as fit. Returns whether it moved any.
    #[inline]
    fn fill_queue(&mut self) -> bool {
        let Some(producer) = &mut self.to else { return false };
        if producer.is_abandoned() {
            // The receiving executor has stopped, so drop its messages.
            self.outbox.clear();
        }
        let mut moved = false;
        while let Some(message) = self.outbox.pop_front() {
            if let Err(PushError::Full(message)) = producer.push(message) {
                self.outbox.push_front(message);
                break;
            }
            moved = true;
        }
        moved
    }

    /// Allocates a queue, or replaces a full queue with a larger one of at most [`MAILBOX_MESSAGES`], and fills it from
    /// the outbox. Returns whether any message was moved.
    #[cold]
    fn fill_larger_queue(&mut self, sender: ExecutorId) -> bool {
        if self.capacity() >= MAILBOX_MESSAGES {
            return false;
        }
        let wanted = (self.capacity() + self.outbox.len()).next_power_of_two();
        let (producer, consumer) = RingBuffer::new(wanted.clamp(FIRST_MAILBOX_MESSAGES, MAILBOX_MESSAGES));
        self.to = Some(producer);
        // Fill the queue before passing it to the receiver, so that the receiver never gets an empty queue.
        self.fill_queue();
        let mut queues = self.sleeper.new_queues();
        // If the receiving executor has stopped, drop the consumer. The queue then counts as abandoned.
        let Some(queues) = &mut *queues else {
            self.outbox.clear();
            return false;
        };
        let _transit = Transit::of(queue_bytes::<M>(self.capacity()).iter().sum());
        queues.push(NewQueue { sender, consumer, _transit });
        self.sleeper.has_new_queues.store(true, Ordering::Relaxed);
        true
    }

    fn adopt(&mut self, consumer: Consumer<M>) {
        // The old queue can be drained now, because the sender stopped writing to it before it handed over the new one.
        if let Some(mut old) = self.from.replace(consumer) {
            self.leftover_messages.extend(std::iter::from_fn(|| old.pop().ok()));
        }
        self.count();
    }

    fn waiting(&self) -> usize {
        self.from.as_ref().map_or(0, |consumer| self.leftover_messages.len() + consumer.slots())
    }

    fn free_idle_queues(&mut self) {
        let capacity = self.capacity();
        let is_drained = self.outbox.is_empty() && self.to.as_ref().is_some_and(|to| to.slots() == capacity);
        if !std::mem::take(&mut self.is_used) && is_drained {
            (self.to, self.outbox) = (None, VecDeque::new());
        }
        if self.from.as_ref().is_some_and(Consumer::is_abandoned) && self.waiting() == 0 {
            (self.from, self.leftover_messages) = (None, VecDeque::new());
        }
        self.count();
    }
}

/// The message links from one executor to newly started shards.
pub struct Links<M>(Vec<Link<M>>);

/// One executor's message queues to and from all other executors.
pub(in crate::runtime) struct Mailboxes<M> {
    id: ExecutorId,
    /// The links, indexed by [`position`].
    links: Vec<Link<M>>,
    /// The executors whose outboxes are not empty.
    unsent: Vec<ExecutorId>,
}

/// Returns an executor's index in the list of all executors. The control executor comes first, so that shards can be
/// appended.
#[inline]
fn position(id: ExecutorId) -> usize {
    const _: () = assert!(CONTROL == usize::MAX);
    id.wrapping_add(1)
}

/// Returns an executor's bit in a set of senders. Executors share the bits if there are more than 64.
#[inline]
fn bit_of(id: ExecutorId) -> u64 {
    1 << (position(id) % u64::BITS as usize)
}

/// Returns the first executor in a set of senders whose position is after that of `after`, and below `count`.
#[inline]
fn next_in(senders: u64, after: Option<ExecutorId>, count: usize) -> Option<ExecutorId> {
    let start = after.map_or(0, |id| position(id) + 1);
    let position = start + senders.rotate_right(start as u32).trailing_zeros() as usize;
    (senders != 0 && position < count).then_some(position.wrapping_sub(1))
}

/// The wake-up state of all executors that exchange messages, indexed by [`position`].
pub struct Members<M>(Vec<Arc<WakeupState<M>>>);

impl<M> Default for Members<M> {
    fn default() -> Members<M> {
        Members(Vec::new())
    }
}

/// The parts needed to connect new shards to the existing executors.
pub(in crate::runtime) struct Extension<M> {
    /// For each existing executor, its links to the new shards.
    pub links: Vec<Links<M>>,
    /// The mailboxes of the new executors.
    pub ends: Vec<Mailboxes<M>>,
}

impl<M> Members<M> {
    pub fn shards(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// Creates the missing executors' mailboxes and links, so that the control executor and `shards` shards are all
    /// connected.
    pub(in crate::runtime) fn extend(self, shards: usize) -> io::Result<Extension<M>> {
        let (present, mut sleepers) = (self.0.len(), self.0);
        for _ in present..=shards {
            sleepers.push(Arc::new(WakeupState::new()?));
        }
        let links_from = |first: usize| sleepers[first..].iter().map(Link::new).collect();
        Ok(Extension {
            links: (0..present).map(|_| Links(links_from(present))).collect(),
            ends: (present..sleepers.len())
                .map(|at| Mailboxes {
                    id: at.wrapping_sub(1),
                    links: links_from(0),
                    unsent: Vec::with_capacity(shards),
                })
                .collect(),
        })
    }
}

/// Returns the mailboxes of the control executor and of `shards` shards.
#[cfg(test)]
pub(in crate::runtime) fn mesh<M>(shards: usize) -> io::Result<Vec<Mailboxes<M>>> {
    Ok(Members::default().extend(shards)?.ends)
}

impl<M> Mailboxes<M> {
    pub(in crate::runtime) fn id(&self) -> ExecutorId {
        self.id
    }

    pub(in crate::runtime) fn shards(&self) -> usize {
        self.links.len() - 1
    }

    pub(in crate::runtime) fn members(&self) -> Members<M> {
        Members(self.links.iter().map(|link| link.sleeper.clone()).collect())
    }

    pub(in crate::runtime) fn add_links(&mut self, links: Links<M>) {
        self.links.extend(links.0);
        // The new shards may have sent messages already.
        self.adopt_queues_unconditionally();
    }

    #[inline]
    pub(super) fn link(&self, to: ExecutorId) -> &Link<M> {
        &self.links[position(to)]
    }

    fn own_wakeup_state(&self) -> &WakeupState<M> {
        &self.link(self.id).sleeper
    }

    /// Publishes the descriptor of the io_uring ring in which this executor will sleep. A wake-up that is still in
    /// flight to the previous ring may safely get lost, because the sleep that it was meant for has ended.
    pub(in crate::runtime) fn publish_ring(&self, ring_fd: RawFd) {
        self.own_wakeup_state().ring_fd.store(ring_fd, Ordering::Release);
        // This fence ensures that a sender that sees `parked` set for the next sleep also sees the new ring descriptor.
        fence(Ordering::Release);
    }

    /// Returns the eventfd that becomes readable when another thread [signals](crate::runtime::signal) this executor.
    /// It lives as long as any link to this executor.
    pub(in crate::runtime) fn event_fd(&self) -> RawFd {
        self.own_wakeup_state().signal.fd()
    }

    /// Queues a message. It is sent at the end of the tick.
    #[inline]
    pub(in crate::runtime) fn post(&mut self, to: ExecutorId, message: M) {
        self.post_lazily(to, message);
        self.links[position(to)].is_urgent = true;
    }

    /// Queues a message that does not end a nap of its receiver.
    #[inline]
    pub(in crate::runtime) fn post_lazily(&mut self, to: ExecutorId, message: M) {
        debug_assert_ne!(to, self.id, "a message to oneself is a function call");
        let outbox = &mut self.links[position(to)].outbox;
        if outbox.is_empty() {
            // The control executor gets a tick's log before any shard gets what follows from it.
            self.unsent.insert(if to == CONTROL { 0 } else { self.unsent.len() }, to);
        }
        outbox.push_back(message);
    }

    /// Returns the number of messages for `to` that were posted in this tick or did not fit into its mailbox.
    pub(in crate::runtime) fn outbox_len(&self, to: ExecutorId) -> usize {
        self.link(to).outbox.len()
    }

    /// Returns the number of messages that executor `to` has not taken yet. Messages left in a queue that a larger one
    /// has replaced are not counted, but the result is never zero while such messages remain.
    pub(in crate::runtime) fn untaken(&self, to: ExecutorId) -> usize {
        let link = self.link(to);
        link.outbox.len() + link.to.as_ref().map_or(0, |producer| link.capacity() - producer.slots())
    }

    /// Returns whether any message is waiting in an outbox.
    pub(in crate::runtime) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns the highest [`Mailboxes::outbox_len`] of any shard.
    #[inline]
    pub(in crate::runtime) fn longest_outbox(&self) -> usize {
        self.unsent.iter().filter(|to| **to != CONTROL).map(|to| self.outbox_len(*to)).max().unwrap_or(0)
    }

    /// Moves as many messages as fit from the outboxes into the mailboxes. Calls `wake` for each sleeping executor that
    /// received a message. The arguments of `wake` are that executor's eventfd and its ring descriptor, if it has a
    /// ring.
    pub(in crate::runtime) fn flush(&mut self, mut wake: impl FnMut(RawFd, Option<RawFd>)) {
        self.unsent.retain(|to| {
            let link = &mut self.links[position(*to)];
            link.is_used = true;
            let mut moved = link.fill_queue();
            if !link.outbox.is_empty() {
                moved |= link.fill_larger_queue(self.id);
                link.count();
            }
            // A full mailbox ends a nap too.
            let is_full = !link.outbox.is_empty();
            let is_urgent = std::mem::replace(&mut link.is_urgent, is_full) || is_full;
            if moved || is_full {
                let sleeper = &link.sleeper;
                fence(Ordering::SeqCst);
                if sleeper.senders.load(Ordering::Acquire) & bit_of(self.id) == 0 {
                    sleeper.senders.fetch_or(bit_of(self.id), Ordering::AcqRel);
                }
                // The first sender to see `parked` set clears it, so a sleeping executor gets only one wake-up.
                let parked = sleeper.parked.load(Ordering::Relaxed);
                let must_wake = parked == ASLEEP || parked == NAPPING && is_urgent;
                if must_wake && sleeper.parked.swap(AWAKE, Ordering::Acquire) != AWAKE {
                    let ring = sleeper.ring_fd.load(Ordering::Acquire);
                    wake(sleeper.signal.fd(), (ring != NO_RING).then_some(ring));
                }
            }
            is_full
        });
    }

    /// Frees the queues that were unused since the last call, so that a burst of messages or a broadcast does not keep
    /// memory allocated.
    pub(in crate::runtime) fn free_idle_queues(&mut self) {
        self.links.iter_mut().for_each(Link::free_idle_queues);
    }

    /// Returns whether senders have allocated new queues, with messages, that [`Mailboxes::adopt_queues`] has not
    /// installed yet.
    #[inline]
    pub(in crate::runtime) fn has_new_queues(&self) -> bool {
        self.own_wakeup_state().has_new_queues.load(Ordering::Relaxed)
    }

    /// Installs the incoming queues that senders have newly allocated. Call this before counting or taking messages.
    #[inline]
    pub(in crate::runtime) fn adopt_queues(&mut self) {
        if self.has_new_queues() {
            self.adopt_queues_unconditionally();
        }
    }

    #[cold]
    fn adopt_queues_unconditionally(&mut self) {
        let (own, known) = (self.link(self.id).sleeper.clone(), self.links.len());
        let mut queues = own.new_queues();
        own.has_new_queues.store(false, Ordering::Relaxed);
        let Some(queues) = &mut *queues else { return };
        for NewQueue { sender, consumer, .. } in queues.extract_if(.., |queue| position(queue.sender) < known) {
            self.links[position(sender)].adopt(consumer);
            own.senders.fetch_or(bit_of(sender), Ordering::Relaxed);
        }
    }

    /// Returns the next executor whose mailbox may have messages. The control executor comes first.
    #[inline]
    pub(in crate::runtime) fn next_sender(&self, after: Option<ExecutorId>) -> Option<ExecutorId> {
        next_in(self.own_wakeup_state().senders.load(Ordering::Relaxed), after, self.links.len())
    }

    #[cfg(test)]
    pub(in crate::runtime) fn senders(&self) -> Vec<ExecutorId> {
        successors(self.next_sender(None), |last| self.next_sender(Some(*last))).collect()
    }

    /// Returns the number of messages waiting from `from`.
    #[inline]
    pub(in crate::runtime) fn waiting_from(&self, from: ExecutorId) -> usize {
        self.link(from).waiting()
    }

    /// Takes the next message from `from`.
    pub(in crate::runtime) fn take(&mut self, from: ExecutorId) -> Option<M> {
        let link = &mut self.links[position(from)];
        link.leftover_messages.pop_front().or_else(|| link.from.as_mut()?.pop().ok())
    }

    /// Stops receiving messages for good. Other executors notice this and drop their messages for this executor.
    /// Otherwise they would wait forever for mailbox space.
    pub(in crate::runtime) fn leave(&mut self) {
        // Drop the queues explicitly, because tasks may keep this `Mailboxes` alive until the process exits.
        let unadopted = self.own_wakeup_state().new_queues().take();
        drop(unadopted);
        self.own_wakeup_state().has_new_queues.store(false, Ordering::Relaxed);
        for link in &mut self.links {
            link.from = None;
            link.leftover_messages.clear();
        }
    }

    /// Returns whether any message is waiting for this executor.
    #[cfg(test)]
    pub(in crate::runtime) fn waiting(&self) -> bool {
        self.has_messages_from(self.own_wakeup_state().senders.load(Ordering::Relaxed))
    }

    fn has_messages_from(&self, senders: u64) -> bool {
        let next = |after| next_in(senders, after, self.links.len());
        self.has_new_queues()
            || successors(next(None), |last| next(Some(*last))).any(|from| self.waiting_from(from) > 0)
    }

    /// Sets the `parked` flag before a sleep, so that senders wake this executor. Returns false if a message has
    /// already arrived, in which case the executor must not sleep.
    #[inline]
    pub(in crate::runtime) fn park(&self) -> bool {
        self.park_as(ASLEEP)
    }

    /// Sets the `parked` flag before a nap, so that only senders of messages that are not lazy wake this executor.
    /// Returns false if any message has already arrived.
    pub(in crate::runtime) fn park_for_nap(&self) -> bool {
        self.park_as(NAPPING)
    }

    #[inline]
    fn park_as(&self, state: u8) -> bool {
        let own = self.own_wakeup_state();
        own.parked.store(state, Ordering::Relaxed);
        let senders = own.senders.swap(0, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        if self.has_messages_from(senders) {
            own.senders.fetch_or(senders, Ordering::Relaxed);
            self.unpark();
            return false;
        }
        true
    }

    /// Returns whether an executor is asleep or about to sleep.
    pub(in crate::runtime) fn is_parked(&self, executor: ExecutorId) -> bool {
        self.link(executor).sleeper.parked.load(Ordering::Relaxed) != AWAKE
    }

    pub(in crate::runtime) fn unpark(&self) {
        self.own_wakeup_state().parked.store(AWAKE, Ordering::Relaxed);
    }
}

impl<M> Drop for Mailboxes<M> {
    fn drop(&mut self) {
        self.leave();
    }
}
