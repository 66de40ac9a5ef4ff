//! Expiry of set members.
//!
//! Members with an expiry are also stored as fields with empty values in a [`Hash`](crate::types::hash::Hash), which
//! keeps and orders the deadlines. A set without expiries has no such hash, and a compact set has no expiries. An
//! expired member is stored until it is removed, and readers hide it with [`SetRef::at`](super::SetRef::at).

use super::Set;
use crate::types::dict::hash;
use crate::types::hash::{Expired, is_live};

/// The maximum number of random picks when looking for an unexpired member. After that, the set is scanned in order.
const MAX_RANDOM_PICKS: usize = 256;

impl Set {
    /// Returns the earliest member expiry, which is in the past if an expired member has not been removed.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        self.expiries.as_ref()?.earliest_expiry()
    }

    /// Returns a member's expiry in Unix milliseconds, or `None` if it has none or is absent.
    #[inline]
    pub fn expiry(&self, member: &[u8]) -> Option<u64> {
        self.expiries.as_ref()?.field_state(member)?.expire_at_ms
    }

    #[inline]
    pub fn has_expired(&self, member: &[u8], now_ms: u64) -> bool {
        !is_live(self.expiry(member), now_ms)
    }

    /// Sets the expiry of an existing member.
    pub fn set_expiry(&mut self, member: &[u8], at_ms: u64) {
        debug_assert!(self.contains(member));
        let expiries = self.expiries.get_or_insert_default();
        if !expiries.load(member, b"", Some(at_ms)) {
            expiries.set_expiry(member, Some(at_ms));
        }
    }

    /// Adds a member with its expiry, and returns whether it is new.
    pub fn load(&mut self, member: &[u8], expire_at_ms: Option<u64>) -> bool {
        let is_new = self.add(member);
        if let Some(at_ms) = expire_at_ms.filter(|_| is_new) {
            self.set_expiry(member, at_ms);
        }
        is_new
    }

    /// Clears a member's expiry, and returns whether it had one.
    #[inline]
    pub fn persist(&mut self, member: &[u8]) -> bool {
        let had_one = self.expiries.as_mut().is_some_and(|expiries| expiries.delete(member).is_some());
        self.expiries.take_if(|expiries| expiries.is_empty());
        had_one
    }

    /// Removes up to `budget` expired members, earliest first, and calls `removed` for each.
    pub fn expire_some(&mut self, now_ms: u64, budget: usize, mut removed: impl FnMut(&[u8])) -> Expired {
        let Some(expiries) = &mut self.expiries else { return Expired { removed: 0, more: false } };
        let expired = expiries.expire_some(now_ms, budget, |member| {
            self.members.remove(hash(member), member);
            removed(member);
        });
        self.expiries.take_if(|expiries| expiries.is_empty());
        expired
    }

    /// Returns the number of unexpired members.
    pub fn live_len(&self, now_ms: u64) -> usize {
        self.len() - self.expiries.as_ref().map_or(0, |expiries| expiries.expired_len(now_ms))
    }

    /// Iterates over the unexpired members.
    pub fn live(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let all_live = is_live(self.earliest_expiry(), now_ms);
        self.iter().filter(move |member| all_live || !self.has_expired(member, now_ms))
    }

    /// Returns a random unexpired member. Scans the set if nearly all members have expired.
    pub fn random_live(&self, now_ms: u64, mut random: impl FnMut() -> u64) -> Option<&[u8]> {
        for _ in 0..MAX_RANDOM_PICKS {
            let member = self.random(&mut random)?;
            if !self.has_expired(member, now_ms) {
                return Some(member);
            }
        }
        self.live(now_ms).nth((random() as usize).checked_rem(self.live_len(now_ms))?)
    }
}
