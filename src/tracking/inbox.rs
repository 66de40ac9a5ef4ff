//! The inbox for invalidations that other shards send to one shard's clients.
//!
//! The ordinary message queues (mailboxes) keep order only between two executors. A write's effect can also reach a
//! client through a third executor, or through the writer's next request, so invalidations bypass the mailboxes. The
//! sender puts them in this inbox before it sends any message or reply, and the receiver drains its inbox before it
//! handles any message or request. A write's invalidations are therefore delivered before any of its other
//! consequences.
//!
//! The lock is taken only while there are invalidations, and is held for a push or a swap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{MESSAGE_BYTES, Messages};

/// The maximum bytes of invalidations that may be queued for a stalled shard. Above the limit, the queue is replaced by
/// one invalidation of all keys per client.
pub const INBOX_BYTES: usize = 4 * MESSAGE_BYTES;

#[derive(Default)]
pub struct Inbox {
    /// Whether the inbox holds any invalidations. Changed only under the lock.
    is_filled: AtomicBool,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    batches: Vec<Messages>,
    bytes: usize,
}

impl Inbox {
    #[inline]
    pub fn is_filled(&self) -> bool {
        self.is_filled.load(Ordering::Acquire)
    }

    /// Adds a batch. Returns whether the inbox was empty, in which case the sender has to wake the receiver.
    pub fn put(&self, batch: Messages) -> bool {
        let mut waiting = self.lock();
        waiting.bytes += size_of::<Messages>() + batch.bytes();
        waiting.batches.push(batch);
        if waiting.bytes > INBOX_BYTES {
            let summary = Messages::invalidate_all_for_clients_of(&waiting.batches);
            *waiting = Waiting { batches: vec![summary], bytes: 0 };
        }
        !self.is_filled.swap(true, Ordering::Release)
    }

    /// Takes all batches, oldest first.
    pub fn take(&self) -> Vec<Messages> {
        let mut waiting = self.lock();
        self.is_filled.store(false, Ordering::Relaxed);
        std::mem::take(&mut *waiting).batches
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::SocketId;
    use crate::tracking::{Place, Reason, Texts, Value};

    #[test]
    fn a_full_inbox_keeps_one_invalidation_of_all_keys_per_client() {
        let (inbox, text) = (Inbox::default(), Texts::default().text(vec![b'k'; INBOX_BYTES / 8]));
        for n in 0..8 {
            let mut batch = Messages::default();
            batch.add(SocketId { index: n % 2, generation: 0 }, Reason::Read, Place::After(n), &text);
            assert_eq!(inbox.put(batch), n == 0, "only the first batch wakes the receiver");
        }
        let batches = inbox.take();
        let all = batches.iter().flat_map(Messages::iter);
        let all: Vec<_> = all.map(|(notice, value)| (notice.socket.index, notice.place, value)).collect();
        assert_eq!(all, [(0, Place::Last, Value::Anything), (1, Place::Last, Value::Anything)]);
        assert!(!inbox.is_filled());
    }
}
