//! The inboxes through which shards announce their subscriptions to each other, without waking the receiver.
//!
//! Invariants
//! - An announcement enters all inboxes at one instant: once a shard has received it, every later call of
//!   [`Announcements::receive`] on another shard does too.
//! - Each shard receives announcements in the order in which they were made.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::{Change, Kind};
use crate::runtime::ExecutorId;

/// The subscriptions that a message is for: those of the node's first n announcements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Audience(pub u64);

/// Subscriptions that one shard has gained or lost, with one name per subscriber.
#[derive(Clone)]
pub(crate) struct Announcement {
    pub from: ExecutorId,
    pub kind: Kind,
    pub names: Arc<[Bytes]>,
    pub change: Change,
}

#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Announcements {
    /// The number of announcements so far. It changes under the lock, and lets a receiver avoid the lock.
    count: AtomicU64,
    /// Indexed by the receiving shard.
    inboxes: Mutex<Vec<Inbox>>,
}

#[derive(Default)]
struct Inbox {
    announcements: Vec<Announcement>,
    bytes: usize,
}

impl Announcements {
    /// Adds an announcement to the inboxes of `shards`, except the sender's. Returns its number, which is the new
    /// [`count`](Self::count), and the bytes in the fullest inbox.
    pub(crate) fn send(&self, shards: &[ExecutorId], announcement: &Announcement) -> (u64, usize) {
        let name_bytes: usize = announcement.names.iter().map(|name| size_of::<Bytes>() + name.len()).sum();
        let mut inboxes = self.inboxes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut fullest = 0;
        for &shard in shards.iter().filter(|shard| **shard != announcement.from) {
            if inboxes.len() <= shard {
                inboxes.resize_with(shard + 1, Inbox::default);
            }
            let inbox = &mut inboxes[shard];
            inbox.announcements.push(announcement.clone());
            inbox.bytes += size_of::<Announcement>() + name_bytes;
            fullest = fullest.max(inbox.bytes);
        }
        (self.count.fetch_add(1, Ordering::SeqCst) + 1, fullest)
    }

    #[inline]
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Empties a shard's inbox. Also returns the [`count`](Self::count) at that instant.
    pub(crate) fn receive(&self, shard: ExecutorId) -> (Vec<Announcement>, u64) {
        let mut inboxes = self.inboxes.lock().unwrap_or_else(PoisonError::into_inner);
        (inboxes.get_mut(shard).map(std::mem::take).unwrap_or_default().announcements, self.count())
    }
}
