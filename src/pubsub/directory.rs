//! The node's directory of channels and patterns: how many subscribers each has on each shard.
//!
//! A shard *announces* its changes to the one [`SharedDirectory`], and publishes from a copy of it, which needs no lock.
//! The copies share their memory, so a name is stored once however many shards there are.
//!
//! Invariants
//! - An announcement takes effect at one instant: once a shard's copy has it, every later copy does too.
//! - A name without subscribers has no entry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

use super::trie::Trie;
use super::{Change, Kind, Name};
use crate::runtime::ExecutorId;
use crate::types::glob::{self, Case};

/// The subscriptions that a message is for: those of the node's first n announcements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Audience(pub u64);

/// Subscriptions that one shard has gained or lost, with one name per subscriber.
#[derive(Clone, Copy)]
pub(super) struct Announcement<'a> {
    pub from: ExecutorId,
    pub kind: Kind,
    pub names: &'a [Name],
    pub change: Change,
}

/// The shards that have subscribers of a name, each with their number.
#[derive(Clone, Default)]
pub(crate) struct Reach(SmallVec<(u32, u32), 2>);

impl Reach {
    pub(crate) fn by_shard(&self) -> impl Iterator<Item = (ExecutorId, u32)> {
        self.0.iter().map(|(shard, count)| (*shard as ExecutorId, *count))
    }

    pub(crate) fn on(&self, shard: ExecutorId) -> u32 {
        self.by_shard().find(|(known, _)| *known == shard).map_or(0, |(_, count)| count)
    }

    pub(crate) fn total(&self) -> u64 {
        self.by_shard().map(|(_, count)| u64::from(count)).sum()
    }

    /// Returns whether any subscriber is left.
    fn apply(&mut self, shard: ExecutorId, change: Change) -> bool {
        let known = self.by_shard().position(|(known, _)| known == shard);
        match (change, known) {
            (Change::Joined, None) => self.0.push((shard as u32, 1)),
            (Change::Joined, Some(at)) => self.0[at].1 += 1,
            (Change::Left, Some(at)) if self.0[at].1 > 1 => self.0[at].1 -= 1,
            (Change::Left, Some(at)) => _ = self.0.swap_remove(at),
            (Change::Left, None) => debug_assert!(false, "a leaving subscriber was announced earlier"),
        }
        !self.0.is_empty()
    }
}

#[derive(Clone, Default)]
pub(super) struct Directory {
    channels: Trie<Reach>,
    shard_channels: Trie<Reach>,
    /// The patterns, by their literal prefixes.
    patterns: Trie<Trie<Reach>>,
    /// The number of patterns by the length of their prefixes. Matching a channel takes one lookup per length.
    prefix_lengths: Arc<BTreeMap<usize, usize>>,
}

impl Directory {
    pub(super) fn apply(&mut self, Announcement { from, kind, names, change }: Announcement<'_>) {
        for name in names {
            let apply = |reach: &mut Reach| reach.apply(from, change);
            match kind {
                Kind::Channel => self.channels.update(name, apply),
                Kind::ShardChannel => self.shard_channels.update(name, apply),
                Kind::Pattern => self.update_pattern(name, apply),
            }
        }
    }

    fn update_pattern(&mut self, pattern: &Name, change: impl FnOnce(&mut Reach) -> bool) {
        let prefix = glob::literal_prefix(pattern);
        let lengths = Arc::make_mut(&mut self.prefix_lengths);
        let count = lengths.entry(prefix.len()).or_default();
        self.patterns.update(&prefix.into(), |patterns| {
            *count -= patterns.len();
            patterns.update(pattern, change);
            *count += patterns.len();
            !patterns.is_empty()
        });
        if *count == 0 {
            lengths.remove(&prefix.len());
        }
    }

    /// Returns whether no shard has a channel or pattern subscriber.
    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty()
    }

    /// Returns the stored name, and where its subscribers are.
    pub(super) fn get(&self, kind: Kind, name: &[u8]) -> Option<(&Name, &Reach)> {
        match kind {
            Kind::Channel => self.channels.get(name),
            Kind::ShardChannel => self.shard_channels.get(name),
            Kind::Pattern => self.patterns.get(glob::literal_prefix(name))?.1.get(name),
        }
    }

    pub(super) fn len(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel => self.channels.len(),
            Kind::ShardChannel => self.shard_channels.len(),
            Kind::Pattern => self.prefix_lengths.values().sum(),
        }
    }

    pub(super) fn names(&self, kind: Kind) -> Vec<&Name> {
        let mut names = Vec::with_capacity(self.len(kind));
        let mut add = |name, _| names.push(name);
        match kind {
            Kind::Channel => self.channels.for_each(add),
            Kind::ShardChannel => self.shard_channels.for_each(add),
            Kind::Pattern => self.patterns.for_each(|_, patterns| patterns.for_each(&mut add)),
        }
        names
    }

    /// Calls `f` for each pattern that matches a channel.
    #[inline]
    pub(super) fn for_each_matching_pattern(&self, channel: &[u8], mut f: impl FnMut(&Name, &Reach)) {
        let prefixes = self.prefix_lengths.keys().map_while(|length| channel.get(..*length));
        for (_, patterns) in prefixes.filter_map(|prefix| self.patterns.get(prefix)) {
            patterns.for_each(|pattern, reach| {
                if glob::matches(pattern, channel, Case::Sensitive) {
                    f(pattern, reach);
                }
            });
        }
    }
}

#[derive(Default)]
#[repr(align(128))]
pub(crate) struct SharedDirectory {
    /// The number of announcements so far. It changes under the lock, and lets a shard with a current copy avoid that.
    count: AtomicU64,
    directory: Mutex<Directory>,
}

impl SharedDirectory {
    /// Applies an announcement. Returns a copy that includes it, and its audience.
    pub(super) fn announce(&self, announcement: Announcement<'_>) -> (Directory, Audience) {
        let mut directory = self.lock();
        directory.apply(announcement);
        (directory.clone(), Audience(self.count.fetch_add(1, Ordering::SeqCst) + 1))
    }

    #[inline]
    pub(super) fn audience(&self) -> Audience {
        Audience(self.count.load(Ordering::SeqCst))
    }

    pub(super) fn copy(&self) -> (Directory, Audience) {
        let directory = self.lock();
        (directory.clone(), self.audience())
    }

    fn lock(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
