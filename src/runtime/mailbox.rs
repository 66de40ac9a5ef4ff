//! The mesh of mailboxes: one bounded queue for each ordered pair of executors, and the flags by which sleepers are woken.
//!
//! Invariants
//! - each queue has one producer and one consumer, so no lock is needed
//! - an executor that is about to sleep raises its flag and then looks into its mailboxes once more; a sender puts its message and then
//!   looks at the flag. Both orders are sequentially consistent, so one of the two sees the other.
//! - shards can be added: each executor takes its new links when it is ready, and what was sent over them before waits there

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering, fence};

use rtrb::{Consumer, Producer, RingBuffer};

use super::limits::MAILBOX_MESSAGES;
use super::signal::Signal;
use super::{ExecutorId, REPLICATION};

/// What others need to know of an executor to wake it. Padded: the flag is written at each park.
#[repr(align(128))]
struct Sleeper {
    parked: AtomicBool,
    /// The ring that a wake-up is posted to, or [`NO_RING`].
    ring_fd: AtomicI32,
    /// What wakes an executor without a ring, or where the kernel cannot post to another one.
    signal: Signal,
}

/// In the place of the ring of an executor that has none, or does not run yet.
const NO_RING: RawFd = -1;

/// What one executor has of another. To itself it has no queues.
struct Link<M> {
    sleeper: Arc<Sleeper>,
    to: Option<Producer<M>>,
    from: Option<Consumer<M>>,
    /// What waits to be put into the mailbox, oldest first.
    outbox: VecDeque<M>,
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
#[derive(Default)]
pub struct Members(Vec<Arc<Sleeper>>);

/// What makes a mesh larger.
pub(super) struct Extension<M> {
    /// What each present member lacks.
    pub links: Vec<Links<M>>,
    /// Those of the new members.
    pub ends: Vec<Mailboxes<M>>,
}

impl Members {
    pub fn shards(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// Makes a mesh of the replication executor and so many shards.
    pub(super) fn extend<M>(self, shards: usize) -> io::Result<Extension<M>> {
        let (present, mut sleepers) = (self.0.len(), self.0);
        for _ in present..=shards {
            let signal = Signal::new()?;
            sleepers.push(Arc::new(Sleeper {
                parked: AtomicBool::new(false),
                ring_fd: AtomicI32::new(NO_RING),
                signal,
            }));
        }
        let link = |at: usize, to, from| Link { sleeper: sleepers[at].clone(), to, from, outbox: VecDeque::new() };
        let mut links: Vec<Vec<Link<M>>> = sleepers.iter().map(|_| Vec::new()).collect();
        for new in present..sleepers.len() {
            for other in 0..new {
                let (to_new, from_other) = RingBuffer::new(MAILBOX_MESSAGES);
                let (to_other, from_new) = RingBuffer::new(MAILBOX_MESSAGES);
                links[other].push(link(new, Some(to_new), Some(from_new)));
                links[new].push(link(other, Some(to_other), Some(from_other)));
            }
            links[new].push(link(new, None, None));
        }
        let ends = links.drain(present..).zip(present..);
        let ends = ends.map(|(links, at)| Mailboxes { id: at.wrapping_sub(1), links }).collect();
        Ok(Extension { links: links.into_iter().map(Links).collect(), ends })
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

    pub fn members(&self) -> Members {
        Members(self.links.iter().map(|link| link.sleeper.clone()).collect())
    }

    pub fn add_links(&mut self, links: Links<M>) {
        self.links.extend(links.0);
    }

    #[inline]
    fn link(&self, to: ExecutorId) -> &Link<M> {
        &self.links[position(to)]
    }

    fn own(&self) -> &Sleeper {
        &self.link(self.id).sleeper
    }

    /// Tells the others in which ring this executor sleeps.
    pub fn announce(&self, ring_fd: RawFd) {
        self.own().ring_fd.store(ring_fd, Ordering::Release);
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

    /// Messages that `to` has not taken yet.
    pub fn untaken(&self, to: ExecutorId) -> usize {
        let link = self.link(to);
        link.outbox.len() + link.to.as_ref().map_or(0, |producer| MAILBOX_MESSAGES - producer.slots())
    }

    /// Whether any message waits for room.
    pub fn holding(&self) -> bool {
        self.links.iter().any(|link| !link.outbox.is_empty())
    }

    /// Moves messages from the outboxes into the mailboxes, as many as fit, and calls `wake` for each sleeper that got one: with its event descriptor,
    /// and the ring that it sleeps in, if it does.
    pub fn flush(&mut self, mut wake: impl FnMut(RawFd, Option<RawFd>)) {
        for Link { sleeper, to, outbox, .. } in self.links.iter_mut().filter(|link| !link.outbox.is_empty()) {
            let Some(producer) = to else { continue };
            if producer.is_abandoned() {
                // That executor has ended.
                outbox.clear();
                continue;
            }
            let mut moved = false;
            while let Some(message) = outbox.pop_front() {
                if let Err(rtrb::PushError::Full(message)) = producer.push(message) {
                    outbox.push_front(message);
                    break;
                }
                moved = true;
            }
            if moved {
                fence(Ordering::SeqCst);
                // The first to see the flag takes it down, so a sleeper gets one wake-up.
                if sleeper.parked.load(Ordering::Relaxed) && sleeper.parked.swap(false, Ordering::Relaxed) {
                    let ring = sleeper.ring_fd.load(Ordering::Acquire);
                    wake(sleeper.signal.fd(), (ring != NO_RING).then_some(ring));
                }
            }
        }
    }

    /// How many messages from `from` have come.
    pub fn waiting_from(&self, from: ExecutorId) -> usize {
        self.link(from).from.as_ref().map_or(0, Consumer::slots)
    }

    /// Takes the next message from `from`.
    pub fn take(&mut self, from: ExecutorId) -> Option<M> {
        self.links[position(from)].from.as_mut()?.pop().ok()
    }

    /// Takes nothing more. The others learn of it, and keep nothing for this executor: whoever waited for room here would never end.
    pub fn leave(&mut self) {
        // Its tasks may keep this end of the mesh for as long as the process lives.
        self.links.iter_mut().for_each(|link| link.from = None);
    }

    /// Whether a message waits in a mailbox of this executor.
    pub fn waiting(&self) -> bool {
        self.links.iter().filter_map(|link| link.from.as_ref()).any(|consumer| !consumer.is_empty())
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
