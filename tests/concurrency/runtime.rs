//! Stands in for `src/runtime`, and has the models of mailboxes: parking, waking and the replacement of queues.

#[expect(dead_code, unreachable_pub, reason = "the library uses and exports more")]
#[path = "../../src/runtime/mailbox/queues.rs"]
mod queues;

mod limits {
    pub(super) const FIRST_MAILBOX_MESSAGES: usize = 1;
    pub(super) const MAILBOX_MESSAGES: usize = 2;
}

mod signal {
    pub(super) struct Signal;

    impl Signal {
        pub(super) fn new() -> std::io::Result<Signal> {
            Ok(Signal)
        }

        pub(super) fn fd(&self) -> std::os::fd::RawFd {
            0
        }
    }
}

use std::os::fd::RawFd;
use std::sync::atomic::Ordering::Relaxed;

use loom::thread::{self, JoinHandle};

use crate::weakening::{Exception, Model, Verdict, check, ensure};

pub(crate) type ExecutorId = usize;
/// The receiver in all models.
const CONTROL: ExecutorId = usize::MAX;

type Mailboxes = queues::Mailboxes<u8>;
type Post = fn(&mut Mailboxes, ExecutorId, u8);
/// The ring that each wake-up was sent to.
type Wakeups = Vec<Option<RawFd>>;

/// Returns the receiver, followed by the senders.
fn mesh<const N: usize>() -> [Mailboxes; N] {
    let mut ends = queues::mesh(N - 1).expect("mailboxes");
    std::array::from_fn(|_| ends.remove(0))
}

fn send(sender: &mut Mailboxes, post: Post, message: u8) -> Wakeups {
    let mut wakeups = Wakeups::new();
    post(sender, CONTROL, message);
    sender.flush(|_, ring| wakeups.push(ring));
    wakeups
}

/// The thread returns its mailboxes, so that dropping them is not part of the race.
fn spawn_sender(mut sender: Mailboxes, post: Post) -> JoinHandle<(Wakeups, Mailboxes)> {
    thread::spawn(move || (send(&mut sender, post, 1), sender))
}

fn take_all(receiver: &mut Mailboxes) -> Vec<u8> {
    receiver.adopt_queues();
    std::iter::from_fn(|| receiver.senders().into_iter().find_map(|from| receiver.take(from))).collect()
}

fn a_message_arrives_while_the_receiver_parks(post: Post, park: fn(&Mailboxes) -> bool) -> Verdict {
    let [mut receiver, mut sender] = mesh();
    send(&mut sender, post, 0);
    take_all(&mut receiver);
    let sender = spawn_sender(sender, post);
    // At the second sleep the sender is no longer a recent one.
    let sleeps = park(&receiver) && {
        receiver.unpark();
        park(&receiver)
    };
    let (wakeups, _) = sender.join().expect("the thread ends");
    ensure(!sleeps || wakeups.len() == 1, "the receiver sleeps with a message waiting")?;
    ensure(take_all(&mut receiver) == [1], "the receiver does not look at the sender's mailbox")
}

fn two_new_queues_arrive_while_the_receiver_parks() -> Verdict {
    let [mut receiver, first, second] = mesh();
    let senders = [first, second].map(|sender| spawn_sender(sender, Mailboxes::post));
    let taken = take_all(&mut receiver).len();
    let sleeps = receiver.park();
    let ended = senders.map(|sender| sender.join().expect("the thread ends"));
    let wakeups: usize = ended.iter().map(|(wakeups, _)| wakeups.len()).sum();
    ensure(taken == 2 || !sleeps || wakeups > 0, "the receiver sleeps with a message waiting")?;
    ensure(wakeups <= 1, "one sleep gets two wake-ups")?;
    ensure(taken + take_all(&mut receiver).len() == 2, "a message is lost")
}

fn the_receiver_changes_its_ring_and_parks() -> Verdict {
    let [mut receiver, sender] = mesh();
    receiver.publish_ring(1);
    let sender = spawn_sender(sender, Mailboxes::post);
    take_all(&mut receiver);
    receiver.publish_ring(2);
    receiver.park();
    let (wakeups, _) = sender.join().expect("the thread ends");
    ensure(wakeups.iter().all(|ring| *ring == Some(2)), "a wake-up goes to the old ring")
}

fn queues_grow_and_are_freed_while_the_receiver_takes_messages() -> Verdict {
    let [mut receiver, mut sender] = mesh();
    send(&mut sender, Mailboxes::post, 0);
    let mut taken = take_all(&mut receiver);
    let sender = thread::spawn(move || {
        send(&mut sender, Mailboxes::post, 1);
        (0..2).for_each(|_| sender.free_idle_queues());
        send(&mut sender, Mailboxes::post, 2);
        sender
    });
    for _ in 0..2 {
        receiver.free_idle_queues();
        taken.extend(take_all(&mut receiver));
    }
    sender.join().expect("the thread ends");
    taken.extend(take_all(&mut receiver));
    ensure(taken == [0, 1, 2], "messages are lost or out of order")
}

const MODELS: &[Model] = &[
    ("sleep", || a_message_arrives_while_the_receiver_parks(Mailboxes::post_lazily, Mailboxes::park)),
    ("nap", || a_message_arrives_while_the_receiver_parks(Mailboxes::post, Mailboxes::park_for_nap)),
    ("new ring", the_receiver_changes_its_ring_and_parks),
    ("replaced queues", queues_grow_and_are_freed_while_the_receiver_takes_messages),
    ("new queues", two_new_queues_arrive_while_the_receiver_parks),
];

const RING: &str = "The fence and the swap of `parked` order the descriptor. The ring itself is the kernel's memory.";

const EXCEPTIONS: &[Exception] = &[
    ("flush/sleeper.senders.load", Relaxed, "It matters only if another sender has the same bit."),
    ("publish_ring/.ring_fd.store", Relaxed, RING),
    ("flush/sleeper.ring_fd.load", Relaxed, RING),
];

#[test]
fn no_message_and_no_wakeup_is_lost() {
    check(MODELS, EXCEPTIONS);
}
