//! Stands in for `src/shard/sequenced`, and has the models of bundles: their order, locks and notifications.
//!
//! The models have one owner. Several owners agree if each runs its bundles in order of place.

#[expect(dead_code, reason = "the library uses more")]
#[path = "../../src/shard/sequenced/inbox.rs"]
mod inbox;
#[expect(dead_code, reason = "the library uses more")]
#[path = "../../src/shard/sequenced/order.rs"]
mod order;

mod omission {
    pub(super) enum Rule {
        Order,
        LockCheck,
    }

    impl Rule {
        pub(super) fn is_omitted(&self) -> bool {
            false
        }
    }
}

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};

use inbox::{Inbox, Link};
use loom::thread::{self, JoinHandle};
use order::{Incoming, Offer, Place, Placement, Tickets};

use crate::base::sync::AtomicBool;
use crate::journal::log::Sequencer;
use crate::transaction::locks::Mode;
use crate::transaction::summary::{LockSummary, Refusal};
use crate::transaction::{KEY, lock_key, lock_shard};
use crate::weakening::{Exception, Model, Verdict, check, ensure};
use crate::{journal, transaction};

const LOGGED: bool = true;
const UNLOGGED: bool = false;

#[derive(Default)]
struct Bundle {
    placement: Placement,
    parts: [Part; 1],
    transaction: Option<usize>,
    is_logged: bool,
}

#[derive(Default)]
struct Part {
    link: Link,
}

impl Part {
    fn is_free(&self, summary: &LockSummary) -> bool {
        summary.is_free(KEY, Mode::Exclusive)
    }
}

/// A wave uses the same atomics as a bundle that is not logged, so it has no model of its own.
struct WaveOffer {
    placement: Placement,
    transaction: Option<usize>,
    part: Part,
}

impl WaveOffer {
    fn link(&self, _owner: usize) -> &Link {
        &self.part.link
    }

    fn is_free(&self, _owner: usize, summary: &LockSummary) -> bool {
        self.part.is_free(summary)
    }
}

#[derive(Default)]
struct Shared {
    sequencer: Sequencer,
    tickets: Tickets,
    inbox: Arc<Inbox>,
    summary: LockSummary,
}

impl Shared {
    /// Follows `Sequenced::offer` up to the notification. Returns `None` if the bundle is withdrawn.
    fn offer(&self, is_logged: bool) -> Option<Arc<Bundle>> {
        let bundle = Arc::new(Bundle { is_logged, ..Bundle::default() });
        Inbox::offer([&*self.inbox].into_iter(), Offer::Bundle(bundle.clone()));
        if !bundle.parts[0].is_free(&self.summary) || self.summary.refuses(Refusal::MultiShardWrites) {
            bundle.placement.withdraw();
            return None;
        }
        bundle.placement.take_place(is_logged, &self.sequencer, &self.tickets);
        Some(bundle)
    }
}

struct Owner {
    shared: Rc<Shared>,
    incoming: Incoming,
    ran: Vec<Arc<Bundle>>,
}

impl Owner {
    fn new() -> Owner {
        let shared = Rc::new(Shared::default());
        Owner { incoming: Incoming::new(0, shared.inbox.clone()), shared, ran: Vec::new() }
    }

    fn spawn<T: 'static>(&self, sender: impl FnOnce(&Shared) -> T + 'static) -> JoinHandle<T> {
        let shared = self.shared.clone();
        thread::spawn(move || sender(&shared))
    }

    /// Follows `Shard::run_bundles`.
    fn run_bundles(&mut self) {
        if !self.incoming.is_empty() {
            let limit = Place::next(&self.shared.sequencer, &self.shared.tickets);
            while let Some((offer, _)) = self.incoming.begin_next(limit) {
                self.incoming.end(&offer);
                let Offer::Bundle(bundle) = offer else { unreachable!("the models offer only bundles") };
                self.ran.push(bundle);
            }
        }
    }
}

fn join<T>(thread: JoinHandle<T>) -> T {
    thread.join().expect("the thread ends")
}

fn two_senders_place_while_the_owner_runs(are_logged: [bool; 2]) -> Verdict {
    let mut owner = Owner::new();
    let senders = are_logged.map(|is_logged| owner.spawn(move |shared| shared.offer(is_logged)));
    owner.run_bundles();
    _ = senders.map(join);
    owner.run_bundles();
    let [first, second] = &owner.ran[..] else { return Err("a bundle does not run exactly once") };
    ensure(first.placement.place() < second.placement.place(), "bundles run out of order")
}

/// A bundle takes effect at the moment when it gets its place. The flag stands for time alone, so the model does not
/// rely on the kernel to synchronise the shards that one client talks to.
fn the_owner_catches_up_after_a_sender_has_placed(is_logged: bool) -> Verdict {
    let (mut owner, is_placed) = (Owner::new(), Rc::new(AtomicBool::new(false)));
    let flag = is_placed.clone();
    let sender = owner.spawn(move |shared| flag.store(shared.offer(is_logged).is_some(), Relaxed));
    let must_run = is_placed.load(Relaxed);
    owner.run_bundles();
    join(sender);
    ensure(!must_run || owner.ran.len() == 1, "the owner shows the state before a placed bundle")
}

/// Follows `Incoming::keep_writes_before_bundles`.
fn the_owner_numbers_a_batch_while_a_sender_places() -> Verdict {
    let mut owner = Owner::new();
    let sender = owner.spawn(|shared| shared.offer(LOGGED));
    let number = owner.shared.sequencer.reserve();
    let is_prelude = !owner.incoming.is_empty() && owner.incoming.prelude_below(number).is_some();
    let place = join(sender).and_then(|bundle| bundle.placement.place()).ok_or("the bundle has no place")?;
    ensure(is_prelude == (place.batch < number), "the log's order is not the order of execution")
}

fn the_owner_locks_while_a_sender_offers(lock: fn(&LockSummary)) -> Verdict {
    let mut owner = Owner::new();
    let sender = owner.spawn(|shared| shared.offer(UNLOGGED));
    lock(&owner.shared.summary);
    let conflict = owner.incoming.last_conflict(&owner.shared.summary);
    ensure(join(sender).is_none() || conflict.is_some(), "a key of a placed bundle is locked")?;
    owner.run_bundles();
    ensure(conflict.is_none_or(|arrival| owner.incoming.has_passed(arrival)), "a lock request waits for ever")
}

fn a_notification_arrives_while_a_sender_offers(is_withdrawn: bool) -> Verdict {
    let mut owner = Owner::new();
    owner.shared.summary.set_refusal(if is_withdrawn { Refusal::AllWrites } else { Refusal::None });
    ensure(owner.shared.inbox.needs_notification(), "the first sender does not notify")?;
    let sender = owner.spawn(|shared| {
        shared.offer(UNLOGGED);
        shared.inbox.needs_notification()
    });
    owner.incoming.on_notification();
    owner.run_bundles();
    ensure(join(sender) || owner.incoming.is_empty(), "a bundle is pending without a notification")
}

/// The small models come first, because the search for a weakening ends at the first failure.
const MODELS: &[Model] = &[
    ("marks", transaction::a_mark_conflicts_as_its_lock_does_until_it_is_removed),
    ("overlapping marks", transaction::a_key_is_marked_before_the_shard_is_unlocked),
    ("blocking", transaction::a_key_is_awaited_before_it_is_unlocked),
    ("backpressure", journal::a_shard_pauses_while_its_batches_are_merged),
    ("hold", journal::a_hold_ends),
    ("key lock", || the_owner_locks_while_a_sender_offers(lock_key)),
    ("shard lock", || the_owner_locks_while_a_sender_offers(lock_shard)),
    ("notification of a place", || a_notification_arrives_while_a_sender_offers(false)),
    ("notification of a withdrawal", || a_notification_arrives_while_a_sender_offers(true)),
    ("prelude", the_owner_numbers_a_batch_while_a_sender_places),
    ("catching up, logged", || the_owner_catches_up_after_a_sender_has_placed(LOGGED)),
    ("catching up, unlogged", || the_owner_catches_up_after_a_sender_has_placed(UNLOGGED)),
    ("order, mixed", || two_senders_place_while_the_owner_runs([UNLOGGED, LOGGED])),
    ("order, unlogged", || two_senders_place_while_the_owner_runs([UNLOGGED, UNLOGGED])),
    ("order, logged", || two_senders_place_while_the_owner_runs([LOGGED, LOGGED])),
];

const ONE_FLAG: &str = "Both sides swap one flag, so the later swap acquires the earlier one.";
const WITHDRAWAL: &str = "A withdrawal publishes no data, and the notification makes it visible.";
const REFUSAL: &str = "The flag publishes no data, and under any ordering a sender may read it just before it is set.";
const AWAITED: &str = "The mark publishes no data, and the release of the key's lock makes it visible.";

const EXCEPTIONS: &[Exception] = &[
    ("needs_notification/self.is_notified.swap", AcqRel, ONE_FLAG),
    ("on_notification/self.is_notified.swap", AcqRel, ONE_FLAG),
    ("take/self.latest.swap", AcqRel, "An update reads the latest offer under any ordering."),
    ("withdraw/self.state.store", Relaxed, WITHDRAWAL),
    ("is_withdrawn/self.state.load", Relaxed, WITHDRAWAL),
    ("refusal/self.refusal.load", Relaxed, REFUSAL),
    ("set_refusal/self.refusal.store", Relaxed, REFUSAL),
    ("add_key/self.0.store", Relaxed, AWAITED),
    ("may_contain/self.0.load", Relaxed, AWAITED),
    ("take_waiters/self.waited_for.swap", Relaxed, "The load before it decides, and a message to every shard follows."),
];

#[test]
fn bundles_locks_and_log_batches_agree_on_one_order() {
    check(MODELS, EXCEPTIONS);
}
