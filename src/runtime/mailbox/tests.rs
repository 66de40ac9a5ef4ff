//! Tests the allocation, growth, ordering and freeing of mailbox queues.

use super::*;
use crate::runtime::limits::{FIRST_MAILBOX_MESSAGES, MAILBOX_MESSAGES};
use crate::runtime::{CONTROL, ExecutorId};

/// Returns the mailboxes of the control executor and shard 0.
fn pair() -> (Mailboxes<usize>, Mailboxes<usize>) {
    let mut ends = mesh(1).expect("mailboxes");
    (ends.remove(0), ends.remove(0))
}

fn send(sender: &mut Mailboxes<usize>, to: ExecutorId, messages: std::ops::Range<usize>) {
    messages.for_each(|message| sender.post(to, message));
    sender.flush(|_, _| {});
}

fn take_all(receiver: &mut Mailboxes<usize>, from: ExecutorId) -> Vec<usize> {
    receiver.adopt_queues();
    let waiting = receiver.waiting_from(from);
    let taken: Vec<usize> = std::iter::from_fn(|| receiver.take(from)).collect();
    assert_eq!(taken.len(), waiting);
    taken
}

#[test]
fn the_first_message_allocates_the_queue_and_keeps_the_receiver_awake() {
    let (mut sender, mut receiver) = pair();
    assert_eq!(sender.link(0).capacity(), 0);
    send(&mut sender, 0, 0..1);
    assert_eq!((sender.link(0).capacity(), sender.untaken(0)), (FIRST_MAILBOX_MESSAGES, 1));
    assert!(!receiver.park());
    assert_eq!(take_all(&mut receiver, CONTROL), [0]);
    assert!(receiver.park());
}

#[test]
fn a_queue_grows_up_to_the_limit_and_keeps_the_order() {
    let (mut sender, mut receiver) = pair();
    let mut sent = 0;
    while !sender.has_unsent() {
        send(&mut sender, 0, sent..sent + 3);
        sent += 3;
        assert!(sent < 2 * MAILBOX_MESSAGES + 3);
    }
    assert_eq!(sender.link(0).capacity(), MAILBOX_MESSAGES);
    let mut taken = take_all(&mut receiver, CONTROL);
    send(&mut sender, 0, 0..0);
    taken.extend(take_all(&mut receiver, CONTROL));
    assert!(taken.into_iter().eq(0..sent));
}

#[test]
fn an_idle_queue_is_freed_only_when_empty() {
    let (mut sender, mut receiver) = pair();
    let shed = |sender: &mut Mailboxes<usize>, receiver: &mut Mailboxes<usize>| {
        (0..2).for_each(|_| sender.free_idle_queues());
        receiver.free_idle_queues();
    };
    send(&mut sender, 0, 0..100);
    shed(&mut sender, &mut receiver);
    assert_eq!(take_all(&mut receiver, CONTROL).len(), 100);
    shed(&mut sender, &mut receiver);
    assert!(sender.link(0).to.is_none() && receiver.link(CONTROL).from.is_none());
    send(&mut sender, 0, 7..8);
    assert_eq!(take_all(&mut receiver, CONTROL), [7]);
}

#[test]
fn messages_of_a_new_shard_wait_until_its_link_is_taken() {
    let (_replication, mut old) = pair();
    let Extension { mut links, mut ends } = old.members().extend(2).expect("mailboxes");
    send(&mut ends[0], 0, 0..10);
    old.adopt_queues();
    assert!(!old.waiting());
    old.add_links(links.remove(1));
    assert!(take_all(&mut old, 1).into_iter().eq(0..10));
}

#[test]
fn messages_to_a_stopped_executor_are_dropped_without_keeping_a_queue() {
    let (mut sender, mut receiver) = pair();
    receiver.leave();
    send(&mut sender, 0, 0..2 * MAILBOX_MESSAGES);
    assert!(!sender.has_unsent());
}

#[test]
fn queues_grow_and_are_freed_while_another_thread_takes_messages() {
    const MESSAGES: usize = 50_000;
    let (mut sender, mut receiver) = pair();
    let sending = std::thread::spawn(move || {
        for first in (0..MESSAGES).step_by(10) {
            send(&mut sender, 0, first..first + 10);
            (0..2).for_each(|_| sender.free_idle_queues());
        }
        while sender.has_unsent() {
            send(&mut sender, 0, 0..0);
        }
    });
    let mut next = 0;
    while next < MESSAGES {
        receiver.adopt_queues();
        receiver.free_idle_queues();
        while let Some(message) = receiver.take(CONTROL) {
            assert_eq!(message, next);
            next += 1;
        }
    }
    sending.join().expect("the sender ends");
}

/// Flushes `sender`, and returns whether that wakes an executor.
fn wakes(sender: &mut Mailboxes<usize>) -> bool {
    let mut wakes = false;
    sender.flush(|_, _| wakes = true);
    wakes
}

#[test]
fn a_lazy_message_ends_a_sleep_but_not_a_nap() {
    let (mut sender, mut receiver) = pair();
    assert!(receiver.park_for_nap());
    sender.post_lazily(0, 1);
    assert!(!wakes(&mut sender));
    sender.post(0, 2);
    sender.post_lazily(0, 3);
    assert!(wakes(&mut sender));
    assert_eq!(take_all(&mut receiver, CONTROL), [1, 2, 3]);
    assert!(receiver.park_for_nap());
    sender.post_lazily(0, 4);
    assert!(!wakes(&mut sender), "the earlier urgent message counts only once");
    assert_eq!(take_all(&mut receiver, CONTROL), [4]);
    assert!(receiver.park());
    sender.post_lazily(0, 5);
    assert!(wakes(&mut sender));
}

#[test]
fn a_full_mailbox_ends_a_nap() {
    let (mut sender, receiver) = pair();
    assert!(receiver.park_for_nap());
    (0..MAILBOX_MESSAGES).for_each(|message| sender.post_lazily(0, message));
    assert!(!wakes(&mut sender));
    sender.post_lazily(0, 0);
    assert!(wakes(&mut sender));
}

#[test]
fn a_receiver_looks_only_at_the_senders_since_its_last_sleep() {
    let mut ends = mesh(130).expect("mailboxes");
    let mut receiver = ends.remove(1);
    for _ in 0..2 {
        assert!(receiver.senders().is_empty());
        [126, 0].into_iter().for_each(|end| send(&mut ends[end], 0, 0..1));
        assert!(!receiver.park());
        // Every 64th executor has the same bit.
        assert_eq!(receiver.senders(), [CONTROL, 62, 63, 126, 127]);
        assert_eq!([CONTROL, 126].map(|from| take_all(&mut receiver, from)), [[0], [0]]);
        assert!(receiver.park());
    }
}

#[test]
fn a_pass_over_the_mailboxes_finds_a_sender_that_joins_during_it() {
    let mut ends = mesh(4).expect("mailboxes");
    let receiver = ends.remove(1);
    send(&mut ends[1], 0, 0..1);
    assert_eq!(receiver.next_sender(None), Some(1));
    send(&mut ends[3], 0, 0..1);
    assert_eq!(receiver.next_sender(Some(1)), Some(3));
}
