//! The node-wide order of bundles, and each shard's bundles that have not run yet.
//!
//! A place comes from two counters. A logged bundle takes the next log batch number, so that the log shows the bundles
//! in the order in which they ran. Any other bundle reads that counter and takes a ticket, and leaves no gap in the
//! log. A replica's waves (`wave.rs`) follow the rules for bundles that are not logged.
//!
//! Invariants
//! - A bundle is in the inboxes of all its owners before it reads a counter. A shard that reads the counters and then
//!   its inbox therefore knows all its bundles with a lower place.
//! - A sender that has offered a bundle places or withdraws it in the same call, and then notifies the owners.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use super::inbox::{Inbox, Link};
use super::omission::Rule;
use super::{Bundle, WaveOffer};
use crate::base::sync::{AtomicU8, AtomicU64, fence, yield_now};
use crate::journal::log::{LogBatch, Sequencer};
use crate::runtime::ExecutorId;
use crate::transaction::summary::LockSummary;

/// The counter that orders the bundles that are not logged.
#[derive(Default)]
#[repr(align(128))]
pub(in crate::shard) struct Tickets(AtomicU64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The number of the bundle's own log batch, or else of the next batch.
    pub batch: u64,
    /// `u64::MAX` for a logged bundle, which follows the others with the same `batch`.
    ticket: u64,
}

impl Place {
    /// Returns a place above all that have been taken, and not above any that will be taken.
    pub(super) fn next(sequencer: &Sequencer, tickets: &Tickets) -> Place {
        Place { batch: sequencer.next(), ticket: tickets.0.load(SeqCst) }
    }
}

// The states of a placement. It is 0 while the bundle is only offered.
const PLACING: u8 = 1;
const PLACED: u8 = 2;
const WITHDRAWN: u8 = 3;

/// A bundle's place, once its sender has taken one.
#[derive(Default)]
pub(super) struct Placement {
    state: AtomicU8,
    batch: AtomicU64,
    ticket: AtomicU64,
}

impl Placement {
    pub(super) fn take_place(&self, is_logged: bool, sequencer: &Sequencer, tickets: &Tickets) {
        self.take_place_if(is_logged, sequencer, tickets, || true);
    }

    /// Takes a place, and keeps it if `is_valid` holds afterwards. Returns false if it has withdrawn the bundle instead.
    pub(super) fn take_place_if(
        &self,
        is_logged: bool,
        sequencer: &Sequencer,
        tickets: &Tickets,
        is_valid: impl FnOnce() -> bool,
    ) -> bool {
        self.state.store(PLACING, SeqCst);
        let (batch, ticket) = if is_logged {
            (sequencer.reserve(), u64::MAX)
        } else {
            (sequencer.next(), tickets.0.fetch_add(1, SeqCst))
        };
        self.batch.store(batch, Relaxed);
        self.ticket.store(ticket, Relaxed);
        let is_valid = is_valid();
        self.state.store(if is_valid { PLACED } else { WITHDRAWN }, Release);
        is_valid
    }

    pub(super) fn withdraw(&self) {
        self.state.store(WITHDRAWN, Release);
    }

    fn is_withdrawn(&self) -> bool {
        self.state.load(Acquire) == WITHDRAWN
    }

    /// Returns the place, or `None` if the sender has not begun to take one.
    pub(super) fn place(&self) -> Option<Place> {
        loop {
            match self.state.load(SeqCst) {
                // The sender is within `take_place_if`, which is short and cannot block.
                PLACING => yield_now(),
                PLACED => return Some(self.taken()),
                _ => return None,
            }
        }
    }

    /// Returns the place that the caller knows to be taken.
    pub(super) fn taken(&self) -> Place {
        Place { batch: self.batch.load(Relaxed), ticket: self.ticket.load(Relaxed) }
    }
}

/// Work that takes a place in the node's order.
#[derive(Clone)]
pub(super) enum Offer {
    Bundle(Arc<Bundle>),
    Wave(Arc<WaveOffer>),
}

impl Offer {
    pub(super) fn link(&self, owner: ExecutorId) -> &Link {
        match self {
            Offer::Bundle(bundle) => &bundle.parts[owner].link,
            Offer::Wave(wave) => wave.link(owner),
        }
    }

    fn placement(&self) -> &Placement {
        match self {
            Offer::Bundle(bundle) => &bundle.placement,
            Offer::Wave(wave) => &wave.placement,
        }
    }

    fn is_logged(&self) -> bool {
        matches!(self, Offer::Bundle(bundle) if bundle.is_logged)
    }

    fn has_locks(&self) -> bool {
        match self {
            Offer::Bundle(bundle) => bundle.transaction.is_some(),
            Offer::Wave(wave) => wave.transaction.is_some(),
        }
    }

    fn is_free(&self, owner: ExecutorId, summary: &LockSummary) -> bool {
        match self {
            Offer::Bundle(bundle) => bundle.parts[owner].is_free(summary),
            Offer::Wave(wave) => wave.is_free(owner, summary),
        }
    }
}

/// A bundle that has not run on this shard yet.
struct Pending {
    offer: Offer,
    /// The bundle's position in the order of arrival on this shard.
    arrival: u64,
    prelude: LogBatch,
}

/// A shard's end of its [`Inbox`].
#[derive(Default)]
pub(in crate::shard) struct Incoming {
    shard: ExecutorId,
    inbox: Arc<Inbox>,
    /// The bundles that had no place when they were last looked at: at most one per sender.
    offered: Vec<Pending>,
    /// The others in the order of their places, including the one that is running. They arrive nearly in that order.
    placed: VecDeque<(Place, Pending)>,
    arrivals: u64,
    /// Whether a bundle is running without locks.
    is_running_unlocked: bool,
}

impl Incoming {
    pub(in crate::shard) fn new(shard: ExecutorId, inbox: Arc<Inbox>) -> Incoming {
        Incoming { shard, inbox, ..Incoming::default() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.offered.is_empty() && self.placed.is_empty() && self.inbox.is_empty()
    }

    /// Handles a notification. The bundles that it announces run by the end of the tick.
    pub(in crate::shard) fn on_notification(&self) {
        self.inbox.on_notification();
    }

    fn receive(&mut self) {
        let known = self.offered.len();
        self.inbox.take(|offer| self.offered.push(Pending { offer, arrival: 0, prelude: LogBatch::default() }));
        self.offered[known..].reverse();
        for pending in &mut self.offered[known..] {
            pending.arrival = self.arrivals;
            self.arrivals += 1;
        }
        self.offered.retain(|pending| !pending.offer.placement().is_withdrawn());
    }

    /// Returns the bundles that have a place, in order.
    fn in_order(&mut self) -> impl Iterator<Item = &mut (Place, Pending)> {
        self.receive();
        for pending in self.offered.extract_if(.., |pending| pending.offer.placement().place().is_some()) {
            let place = pending.offer.placement().taken();
            let at = match Rule::Order.is_omitted() {
                // Any rule of thumb would do here, provided that the shards disagree.
                true if self.shard % 2 == 1 => 0,
                true => self.placed.len(),
                false => self.placed.partition_point(|(other, _)| *other < place),
            };
            self.placed.insert(at, (place, pending));
        }
        self.placed.iter_mut()
    }

    fn pending(&self) -> impl DoubleEndedIterator<Item = &Pending> {
        self.placed.iter().map(|(_, pending)| pending).chain(&self.offered)
    }

    /// Returns the next bundle whose place is below `limit`, with its prelude. Call [`Incoming::end`] after running it.
    pub(super) fn begin_next(&mut self, limit: Place) -> Option<(Offer, LogBatch)> {
        let (_, next) = self.in_order().find(|(place, _)| *place < limit)?;
        let offer = next.offer.clone();
        let prelude = std::mem::take(&mut next.prelude);
        self.is_running_unlocked = !offer.has_locks();
        Some((offer, prelude))
    }

    pub(super) fn end(&mut self, offer: &Offer) {
        if let Some(at) = self.placed.iter().position(|(_, own)| std::ptr::eq(own.offer.placement(), offer.placement()))
        {
            self.placed.remove(at);
        }
        self.is_running_unlocked = false;
    }

    /// Returns the prelude of the first logged bundle that has not run here, if its batch number is below `number`.
    pub(super) fn prelude_below(&mut self, number: u64) -> Option<&mut LogBatch> {
        let (_, first) = self.in_order().find(|(place, pending)| pending.offer.is_logged() && place.batch < number)?;
        Some(&mut first.prelude)
    }

    // Keeping locks away from the keys of bundles

    pub(in crate::shard) fn is_running_unlocked(&self) -> bool {
        self.is_running_unlocked
    }

    /// Checks a lock request that has just marked its keys in `summary`. Returns the arrival number of the last bundle
    /// that conflicts with any mark, which may also be another request's.
    #[inline]
    pub(in crate::shard) fn last_conflict(&mut self, summary: &LockSummary) -> Option<u64> {
        fence(SeqCst);
        if self.is_empty() || Rule::LockCheck.is_omitted() {
            return None;
        }
        self.receive();
        let conflicts = |offer: &Offer| !offer.has_locks() && !offer.is_free(self.shard, summary);
        self.pending().rfold(None, |last, pending| {
            if Some(pending.arrival) > last && conflicts(&pending.offer) { Some(pending.arrival) } else { last }
        })
    }

    /// Returns whether all bundles up to an arrival number have run or were withdrawn.
    pub(in crate::shard) fn has_passed(&self, arrival: u64) -> bool {
        self.pending().all(|pending| pending.arrival > arrival)
    }
}
