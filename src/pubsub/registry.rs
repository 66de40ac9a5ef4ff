//! The subscriptions of one shard's clients, and the counts that the other shards have announced.
//!
//! Invariants
//! - A client is among a topic's subscribers exactly when the topic is among the client's subscriptions.
//! - A topic's count for this shard equals the number of its local subscribers.
//! - Every topic has a non-zero count, and every known client has a subscription.

use std::iter;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use super::Audience;
use crate::runtime::{ExecutorId, SocketId};
use crate::types::glob::{self, Case};
use crate::types::prefix_map::PrefixMap;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Channel,
    /// A glob pattern over channel names.
    Pattern,
    /// A sharded channel (SSUBSCRIBE). These have their own namespace and never match patterns.
    ShardChannel,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::ShardChannel];
}

/// A subscriber joining or leaving on another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Joined,
    Left,
}

/// How many subscriptions a client has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
}

impl Counts {
    pub(crate) fn total(self) -> usize {
        self.channels + self.patterns + self.shard_channels
    }

    /// Returns the subscription count to send in the reply to a (un)subscribe command. Channels and patterns are
    /// counted together, and shard channels are counted separately.
    pub(crate) fn count_for_reply(self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.channels + self.patterns,
            Kind::ShardChannel => self.shard_channels,
        }
    }
}

struct Subscriber {
    /// The subscription's sequence number.
    number: u64,
    /// The first audience that includes the subscription.
    since: Audience,
    socket: SocketId,
}

/// A channel or pattern with at least one subscriber.
pub(crate) struct Topic {
    /// The local subscribers, in ascending order of their numbers.
    subscribers: Vec<Subscriber>,
    /// The number of subscribers on each shard.
    counts: Box<[u32]>,
}

impl Topic {
    fn new(shards: usize) -> Topic {
        Topic { subscribers: Vec::new(), counts: vec![0; shards].into() }
    }

    /// Returns the local subscribers in subscription order.
    pub(crate) fn subscribers(&self) -> impl ExactSizeIterator<Item = SocketId> + '_ {
        self.subscribers.iter().map(|subscriber| subscriber.socket)
    }

    /// Returns the local subscribers that belong to an audience, in subscription order.
    pub(crate) fn subscribers_in(&self, audience: Audience) -> impl Iterator<Item = SocketId> + '_ {
        self.subscribers.iter().filter(move |each| each.since <= audience).map(|each| each.socket)
    }

    /// Returns the number of subscribers on each shard.
    pub(crate) fn counts(&self) -> &[u32] {
        &self.counts
    }

    fn is_unused(&self) -> bool {
        self.counts.iter().all(|count| *count == 0)
    }
}

type Topics = HashMap<Bytes, Topic>;

/// The subscriptions of one client. Each name maps to a sequence number that gives the order of subscribing.
#[derive(Default)]
struct Subscriptions {
    channels: HashMap<Bytes, u64>,
    patterns: HashMap<Bytes, u64>,
    shard_channels: HashMap<Bytes, u64>,
    name_bytes: usize,
}

impl Subscriptions {
    fn of(&self, kind: Kind) -> &HashMap<Bytes, u64> {
        match kind {
            Kind::Channel => &self.channels,
            Kind::Pattern => &self.patterns,
            Kind::ShardChannel => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, kind: Kind) -> &mut HashMap<Bytes, u64> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::ShardChannel => &mut self.shard_channels,
        }
    }

    fn counts(&self) -> Counts {
        Counts {
            channels: self.channels.len(),
            patterns: self.patterns.len(),
            shard_channels: self.shard_channels.len(),
        }
    }
}

pub(crate) struct Registry {
    here: ExecutorId,
    shards: usize,
    channels: Topics,
    patterns: Topics,
    /// The names in `patterns`, by their literal prefixes.
    patterns_by_prefix: PrefixMap<HashSet<Bytes>>,
    shard_channels: Topics,
    clients: HashMap<SocketId, Subscriptions>,
    /// The sequence number for the next subscription. These numbers give the order of subscribing.
    next: u64,
}

impl Registry {
    /// Creates the registry of shard `here` in a node with `shards` shards.
    pub(crate) fn new(here: ExecutorId, shards: usize) -> Registry {
        Registry {
            here,
            shards,
            channels: Topics::default(),
            patterns: Topics::default(),
            patterns_by_prefix: PrefixMap::default(),
            shard_channels: Topics::default(),
            clients: HashMap::default(),
            next: 0,
        }
    }

    /// Grows the number of shards. The new shards have no subscribers.
    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.shards = shards;
        for topic in
            [&mut self.channels, &mut self.patterns, &mut self.shard_channels].into_iter().flat_map(Topics::values_mut)
        {
            topic.counts = topic.counts.iter().copied().chain(iter::repeat(0)).take(shards).collect();
        }
    }

    fn topics(&self, kind: Kind) -> &Topics {
        match kind {
            Kind::Channel => &self.channels,
            Kind::Pattern => &self.patterns,
            Kind::ShardChannel => &self.shard_channels,
        }
    }

    fn topics_mut(&mut self, kind: Kind) -> &mut Topics {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::ShardChannel => &mut self.shard_channels,
        }
    }

    fn topic_or_new(&mut self, kind: Kind, name: Bytes) -> &mut Topic {
        if kind == Kind::Pattern && !self.patterns.contains_key(&name) {
            self.patterns_by_prefix.get_or_default(glob::literal_prefix(&name)).insert(name.clone());
        }
        let shards = self.shards;
        self.topics_mut(kind).entry(name).or_insert_with(|| Topic::new(shards))
    }

    fn remove_topic(&mut self, kind: Kind, name: &[u8]) {
        self.topics_mut(kind).remove(name);
        if kind == Kind::Pattern
            && let prefix = glob::literal_prefix(name)
            && let Some(patterns) = self.patterns_by_prefix.get_mut(prefix)
        {
            patterns.remove(name);
            if patterns.is_empty() {
                self.patterns_by_prefix.remove(prefix);
            }
        }
    }

    // Clients of this shard

    /// Subscribes a client. Returns false if it was already subscribed.
    pub(crate) fn subscribe(&mut self, kind: Kind, name: Bytes, client: SocketId) -> bool {
        let number = self.next;
        let subscriptions = self.clients.entry(client).or_default();
        if subscriptions.of_mut(kind).try_insert(name.clone(), number).is_err() {
            return false;
        }
        subscriptions.name_bytes += name.len();
        self.next += 1;
        let here = self.here;
        let topic = self.topic_or_new(kind, name);
        topic.subscribers.push(Subscriber { number, since: Audience::default(), socket: client });
        topic.counts[here] += 1;
        true
    }

    /// Excludes the newest subscriber of a topic from the audiences before `since`.
    pub(crate) fn date_newest(&mut self, kind: Kind, name: &[u8], since: Audience) {
        if let Some(newest) = self.topics_mut(kind).get_mut(name).and_then(|topic| topic.subscribers.last_mut()) {
            newest.since = since;
        }
    }

    /// Removes a subscription. Returns whether it existed.
    pub(crate) fn unsubscribe(&mut self, kind: Kind, name: &[u8], client: SocketId) -> bool {
        let Some(subscriptions) = self.clients.get_mut(&client) else { return false };
        let Some(number) = subscriptions.of_mut(kind).remove(name) else { return false };
        subscriptions.name_bytes -= name.len();
        if subscriptions.counts().total() == 0 {
            self.clients.remove(&client);
        }
        self.remove_subscriber(kind, name, number);
        true
    }

    /// Removes and returns all subscriptions of a client.
    pub(crate) fn unsubscribe_all(&mut self, client: SocketId) -> Vec<(Kind, Bytes)> {
        let Some(subscriptions) = self.clients.remove(&client) else { return Vec::new() };
        let mut left = Vec::with_capacity(subscriptions.counts().total());
        for kind in Kind::ALL {
            for (name, number) in subscriptions.of(kind) {
                self.remove_subscriber(kind, name, *number);
                left.push((kind, name.clone()));
            }
        }
        left
    }

    fn remove_subscriber(&mut self, kind: Kind, name: &[u8], number: u64) {
        let here = self.here;
        let Some(topic) = self.topics_mut(kind).get_mut(name) else { return };
        if let Ok(index) = topic.subscribers.binary_search_by_key(&number, |subscriber| subscriber.number) {
            topic.subscribers.remove(index);
            topic.counts[here] -= 1;
        }
        if topic.is_unused() {
            self.remove_topic(kind, name);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_subscribed(&self, kind: Kind, name: &[u8], client: SocketId) -> bool {
        self.clients.get(&client).is_some_and(|subscriptions| subscriptions.of(kind).contains_key(name))
    }

    /// How many subscriptions a client has.
    pub(crate) fn counts(&self, client: SocketId) -> Counts {
        self.clients.get(&client).map(Subscriptions::counts).unwrap_or_default()
    }

    /// Returns the memory that a client's subscriptions hold, as if no other client shared their topics.
    pub(crate) fn bytes_of(&self, client: SocketId) -> usize {
        let entry = size_of::<(Bytes, u64)>() + size_of::<(Bytes, Topic)>() + size_of::<Subscriber>();
        self.clients.get(&client).map_or(0, |own| own.name_bytes + own.counts().total() * entry)
    }

    /// Returns a client's subscriptions in subscription order.
    pub(crate) fn subscriptions(&self, kind: Kind, client: SocketId) -> Vec<Bytes> {
        let Some(subscriptions) = self.clients.get(&client) else { return Vec::new() };
        let mut names: Vec<_> = subscriptions.of(kind).iter().collect();
        names.sort_unstable_by_key(|(_, number)| **number);
        names.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// Iterates over the subscriptions of this shard's clients. A name appears once per local subscriber.
    pub(crate) fn all_subscriptions(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.clients.values().flat_map(move |subscriptions| subscriptions.of(kind).keys())
    }

    /// Returns the number of this shard's clients that have a subscription.
    pub(crate) fn clients(&self) -> usize {
        self.clients.len()
    }

    // Other shards

    /// Records that another shard has gained or lost a subscriber.
    pub(crate) fn on_announcement(&mut self, kind: Kind, name: &Bytes, shard: ExecutorId, change: Change) {
        debug_assert!(shard != self.here, "a shard counts its own subscribers itself");
        let topic = self.topic_or_new(kind, name.clone());
        match change {
            Change::Joined => topic.counts[shard] += 1,
            Change::Left => {
                debug_assert!(topic.counts[shard] > 0, "a leaving subscriber was announced earlier");
                topic.counts[shard] = topic.counts[shard].saturating_sub(1);
            }
        }
        if topic.is_unused() {
            self.remove_topic(kind, name);
        }
    }

    // Names

    /// Whether no shard has a channel or pattern subscriber.
    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty()
    }

    /// Calls `f` for each topic that a message matches: first its channel, then the matching patterns.
    #[inline]
    pub(crate) fn for_each_match(&self, kind: Kind, channel: &[u8], mut f: impl FnMut(Option<&Bytes>, &Topic)) {
        if let Some(topic) = self.topics(kind).get(channel) {
            f(None, topic);
        }
        if kind != Kind::Channel {
            return;
        }
        for pattern in self.patterns_by_prefix.matching(channel).flatten() {
            if glob::matches(pattern, channel, Case::Sensitive) {
                f(Some(pattern), &self.patterns[pattern]);
            }
        }
    }

    /// Returns the names that have a subscriber on any shard.
    pub(crate) fn names(&self, kind: Kind) -> impl ExactSizeIterator<Item = &Bytes> {
        self.topics(kind).keys()
    }

    /// Returns the total number of subscribers of `name` across all shards.
    pub(crate) fn subscribers(&self, kind: Kind, name: &[u8]) -> u64 {
        self.topics(kind).get(name).map_or(0, |topic| topic.counts.iter().map(|count| u64::from(*count)).sum())
    }
}
