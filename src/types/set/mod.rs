//! The set type: a compact encoding for small sets, a hash table for large ones, and one interface to both.
//!
//! Guarantees
//! - Encodings and their limits match Redis 7.2. A set that has become a hash table never converts back.
//! - Operations on a hash table touch a bounded number of elements. See [`dict`](crate::types::dict).
//!
//! Knows nothing about keys, commands or replies.

pub(crate) mod compact;
mod expiry;
#[cfg(test)]
mod tests;

use crate::base::relocation::{Mover, Relocate, Walk};
use crate::types::dict::{Dict, hash};
use crate::types::hash::{Hash, is_live};
use crate::types::member::Member;
use crate::types::packed::{Item, MAX_INTEGER_TEXT};
use compact::{AddResult, Limits};

/// Redis's encoding name for a full set.
#[cfg(test)]
pub(crate) const HASHTABLE_ENCODING: &str = "hashtable";

/// A set in the full (hash table) encoding.
#[derive(Clone, Debug, Default)]
pub struct Set {
    members: Dict<Member>,
    /// The members that have an expiry, or `None` if there are none. See [`expiry`].
    expiries: Option<Box<Hash>>,
}

impl Set {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn from_compact(set: &[u8]) -> Self {
        let mut full = Self::new();
        let mut room = [0; MAX_INTEGER_TEXT];
        compact::members(set).for_each(|member| full.push(member.text(&mut room)));
        full
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.members.contains(hash(member), member)
    }

    /// Adds a member, and returns whether it is new.
    #[inline]
    pub fn add(&mut self, member: &[u8]) -> bool {
        self.members.insert_with(hash(member), member, || Member::new(member))
    }

    /// Adds a member that is known to be absent, for example when copying another set.
    #[inline]
    pub fn push(&mut self, member: &[u8]) {
        self.members.insert(hash(member), Member::new(member));
    }

    /// Removes a member, and returns whether it was present.
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.persist(member);
        self.members.remove(hash(member), member).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(Member::name)
    }

    /// Visits about `count` members from `cursor` with the guarantees of SCAN, and returns the next cursor. A scan
    /// starts with cursor 0 and is complete when 0 is returned.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(&[u8])) -> u64 {
        self.members.scan(cursor, count, |member| visit(member.name()))
    }

    /// Returns a random member. `random` returns 64 random bits per call.
    pub fn random(&self, random: impl FnMut() -> u64) -> Option<&[u8]> {
        self.members.random(random).map(Member::name)
    }

    /// Removes and returns a random member.
    pub fn pop_random(&mut self, random: impl FnMut() -> u64) -> Option<Member> {
        self.members.take_random(random).inspect(|member| {
            self.persist(member.name());
        })
    }

    pub fn heap_bytes(&self) -> usize {
        self.members.heap_bytes()
            + self.expiries.as_ref().map_or(0, |expiries| size_of::<Hash>() + expiries.heap_bytes())
    }

    /// Empties the set and frees about `budget` members. Returns whether more remain to be freed.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.members.drop_some(budget) || self.expiries.as_mut().is_some_and(|expiries| expiries.drop_some(budget))
    }
}

/// A read-only view of a set in either encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SetRef<'a> {
    Compact(&'a [u8]),
    /// A set in the hash table encoding, including any expired members.
    Full(&'a Set),
    /// A set in the hash table encoding, without the members that have expired by the given time.
    Live(&'a Set, u64),
}

impl<'a> SetRef<'a> {
    /// The empty set.
    pub(crate) const NONE: SetRef<'static> = SetRef::Compact(&compact::EMPTY_INTSET);

    /// Returns a view of a full set that hides the members expired at `now_ms`.
    #[inline]
    pub(crate) fn at(set: &'a Set, now_ms: u64) -> Self {
        if is_live(set.earliest_expiry(), now_ms) { Self::Full(set) } else { Self::Live(set, now_ms) }
    }

    /// Returns whether any member has an expiry.
    pub(crate) fn has_expiries(self) -> bool {
        matches!(self, Self::Full(set) | Self::Live(set, _) if set.expiries.is_some())
    }

    /// Returns a member's expiry. See [`Set::expiry`].
    pub(crate) fn expiry(self, member: &[u8]) -> Option<u64> {
        match self {
            Self::Compact(_) => None,
            Self::Full(set) | Self::Live(set, _) => set.expiry(member),
        }
    }

    #[cfg(test)]
    pub(crate) fn encoding(self) -> &'static str {
        match self {
            Self::Compact(set) => compact::encoding(set),
            Self::Full(_) | Self::Live(..) => HASHTABLE_ENCODING,
        }
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Compact(set) => compact::len(set),
            Self::Full(set) => set.len(),
            Self::Live(set, now_ms) => set.live_len(now_ms),
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub(crate) fn contains(self, member: &[u8]) -> bool {
        match self {
            Self::Compact(set) => compact::contains(set, Item::of(member)),
            Self::Full(set) => set.contains(member),
            Self::Live(set, now_ms) => set.contains(member) && !set.has_expired(member, now_ms),
        }
    }

    /// Returns whether the set contains an item that [`Self::iter`] yielded for this or another set.
    #[inline]
    pub(crate) fn contains_item(self, member: Item<'_>) -> bool {
        match (self, member) {
            (Self::Compact(set), Item::Int(_)) => compact::contains(set, member),
            _ => self.contains(member.text(&mut [0; MAX_INTEGER_TEXT])),
        }
    }

    /// Iterates over all members. A hash-table set yields every member as `Item::Str`, including numbers, so compare
    /// items by their text.
    pub(crate) fn iter(self) -> impl Iterator<Item = Item<'a>> {
        let (small, full) = match self {
            Self::Compact(set) => (Some(compact::members(set)), None),
            Self::Full(set) => (None, Some(set.live(0))),
            Self::Live(set, now_ms) => (None, Some(set.live(now_ms))),
        };
        small.into_iter().flatten().chain(full.into_iter().flatten().map(Item::Str))
    }

    /// Returns a random member. `random` returns 64 random bits per call.
    pub(crate) fn random(self, mut random: impl FnMut() -> u64) -> Option<Item<'a>> {
        match self {
            Self::Compact(set) => {
                let index = (u128::from(random()) * compact::len(set) as u128) >> 64;
                compact::nth(set, index as usize)
            }
            Self::Full(set) => set.random(random).map(Item::Str),
            Self::Live(set, now_ms) => set.random_live(now_ms, random).map(Item::Str),
        }
    }
}

/// An owned set that is being built or modified, and changes encoding as it grows.
#[derive(Clone, Debug)]
pub(crate) enum Draft {
    Compact(Vec<u8>),
    Full(Set),
}

impl Draft {
    /// Creates an empty intset, the starting point for the results of SUNIONSTORE and SDIFFSTORE.
    pub(crate) fn integers() -> Self {
        Self::Compact(compact::intset())
    }

    /// Creates an empty set in the encoding that suits `count` members, of which `first` is the first (Redis's
    /// `setTypeCreate`). A compact set reuses the buffer `room`, which must be empty.
    pub(crate) fn new_for_members(mut room: Vec<u8>, first: &[u8], count: usize, limits: &Limits) -> Self {
        let is_integer = matches!(Item::of(first), Item::Int(_));
        if is_integer && count <= limits.intset_entries {
            room.extend_from_slice(&compact::EMPTY_INTSET);
            Self::Compact(room)
        } else if count <= limits.listpack_entries {
            room.extend_from_slice(&compact::EMPTY_LISTPACK);
            Self::Compact(room)
        } else {
            Self::Full(Set::new())
        }
    }

    pub(crate) fn as_ref(&self) -> SetRef<'_> {
        match self {
            Self::Compact(set) => SetRef::Compact(set),
            Self::Full(set) => SetRef::Full(set),
        }
    }

    /// Converts a compact set to a hash table if the `count` members about to be added would by themselves exceed the
    /// entry limit (Redis's `setTypeMaybeConvert`).
    pub(crate) fn prepare_for(&mut self, count: usize, limits: &Limits) {
        if let Self::Compact(set) = self
            && exceeds_compact_limit(set, count, limits)
        {
            *self = Self::Full(Set::from_compact(set));
        }
    }

    /// Adds a member, and returns whether it is new.
    pub(crate) fn add(&mut self, member: &[u8], limits: &Limits) -> bool {
        match self {
            Self::Full(set) => set.add(member),
            Self::Compact(set) => match compact::add(set, Item::of(member), limits) {
                AddResult::Added => true,
                AddResult::Present => false,
                AddResult::NeedsFull => {
                    let mut full = Set::from_compact(set);
                    full.push(member);
                    *self = Self::Full(full);
                    true
                }
            },
        }
    }

    /// Removes a member, and returns whether it was present.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Full(set) => set.remove(member),
            Self::Compact(set) => compact::remove(set, Item::of(member)),
        }
    }
}

/// Returns whether `count` new members would by themselves exceed the entry limit of the set's compact encoding.
pub(crate) fn exceeds_compact_limit(set: &[u8], count: usize, limits: &Limits) -> bool {
    let max_entries = if compact::is_intset(set) { limits.intset_entries } else { limits.listpack_entries };
    count > max_entries
}

impl Relocate for Set {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.members, &mut self.expiries])
    }
}
