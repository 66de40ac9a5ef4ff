//! The bundles and waves that have been offered to one shard: a list that any thread extends and the shard takes whole.
//!
//! The list runs through the offers themselves, which have one [`Link`] per owner. An offer therefore allocates nothing,
//! and writes to only one cache line of each owner. Each sender has a bounded number of offers in flight.
//!
//! Invariants
//! - The list owns one reference to each of its offers.
//! - A link is zero unless its offer is in the list.

use std::ptr::with_exposed_provenance;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::order::Offer;
use crate::base::sync::{AtomicBool, AtomicU64, fence};
use crate::runtime::ExecutorId;

// The flags in the low bits of an offer's address, which alignment leaves free.
const WAVE: u64 = 1;
const LINKED: u64 = 2;

/// The offer that precedes another in one owner's inbox.
#[derive(Default)]
pub(super) struct Link(AtomicU64);

#[derive(Default)]
#[repr(align(128))]
pub(in crate::shard) struct Inbox {
    owner: ExecutorId,
    /// The address of the latest offer, or zero.
    latest: AtomicU64,
    /// Whether a [`Message::BundlesPending`](crate::shard::Message::BundlesPending) is on its way to the shard.
    is_notified: AtomicBool,
}

impl Inbox {
    pub(in crate::shard) fn new(owner: ExecutorId) -> Inbox {
        Inbox { owner, latest: AtomicU64::new(0), is_notified: AtomicBool::new(false) }
    }

    /// Puts a bundle into the inboxes of its owners. The sender reads their lock summaries next.
    #[inline]
    pub(super) fn offer<'a>(inboxes: impl Iterator<Item = &'a Inbox>, offer: Offer) {
        inboxes.for_each(|inbox| inbox.push(&offer));
        // Pairs with the fence in `last_conflict`: the sender sees the mark, or the owner sees the bundle.
        fence(SeqCst);
    }

    #[inline]
    fn push(&self, offer: &Offer) {
        let Link(link) = offer.link(self.owner);
        assert_eq!(link.swap(LINKED, Relaxed), 0, "an offer enters an inbox twice");
        let address = match offer.clone() {
            Offer::Bundle(bundle) => Arc::into_raw(bundle).expose_provenance() as u64,
            Offer::Wave(wave) => Arc::into_raw(wave).expose_provenance() as u64 | WAVE,
        };
        // The first attempt guesses, because a load would fetch the cache line once to read and once to write.
        let mut expected = 0;
        while let Err(latest) = self.latest.compare_exchange(expected, address, SeqCst, Relaxed) {
            link.store(latest | LINKED, Relaxed);
            expected = latest;
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.latest.load(SeqCst) == 0
    }

    /// Empties the inbox, and passes its offers to `receive`, latest first.
    pub(super) fn take(&self, mut receive: impl FnMut(Offer)) {
        let mut next = if self.is_empty() { 0 } else { self.latest.swap(0, SeqCst) };
        while next != 0 {
            let address = (next & !WAVE) as usize;
            // SAFETY: `push` made the address from a reference of the flagged type. It entered the list once, and the
            // swap has made the list this call's alone.
            let offer = unsafe {
                match next & WAVE {
                    0 => Offer::Bundle(Arc::from_raw(with_exposed_provenance(address))),
                    _ => Offer::Wave(Arc::from_raw(with_exposed_provenance(address))),
                }
            };
            next = offer.link(self.owner).0.swap(0, Relaxed) & !LINKED;
            receive(offer);
        }
    }

    /// Returns whether the caller must notify the shard. One notification serves all senders until it arrives.
    pub(super) fn needs_notification(&self) -> bool {
        !self.is_notified.swap(true, SeqCst)
    }

    pub(super) fn on_notification(&self) {
        self.is_notified.swap(false, SeqCst);
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Loom's atomics cannot be used during a panic.
        if !std::thread::panicking() {
            self.take(drop);
        }
    }
}
