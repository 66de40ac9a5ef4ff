//! The subscriptions of one shard's clients, and its copy of the node's directory.
//!
//! Invariants
//! - A client is among a name's subscribers exactly when the name is among the client's subscriptions.
//! - Every name has a subscriber, and every known client has a subscription.
//! - The copy includes all that this shard has announced.

use smallvec::SmallVec;

use super::directory::{Announcement, Directory, Reach};
use super::{Audience, Name, SharedDirectory};
use crate::base::shrinking::Map;
use crate::runtime::{ExecutorId, SocketId};

/// The memory of a subscription's entries in three tables, and of its name's reference counts.
const BYTES_PER_SUBSCRIPTION: usize = 136;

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

/// A subscriber joining or leaving.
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

/// The local subscribers of a name, in ascending order of their numbers.
type Subscribers = SmallVec<Subscriber, 1>;

/// A channel or pattern with at least one subscriber.
pub(crate) struct Topic<'a> {
    subscribers: &'a [Subscriber],
    pub reach: &'a Reach,
}

impl Topic<'_> {
    /// Returns the local subscribers in subscription order.
    pub(crate) fn subscribers(&self) -> impl ExactSizeIterator<Item = SocketId> + '_ {
        self.subscribers.iter().map(|subscriber| subscriber.socket)
    }

    /// Returns the local subscribers that belong to an audience, in subscription order.
    pub(crate) fn subscribers_in(&self, audience: Audience) -> impl Iterator<Item = SocketId> + '_ {
        self.subscribers.iter().filter(move |each| each.since <= audience).map(|each| each.socket)
    }
}

/// The subscriptions of one client.
#[derive(Default)]
struct Subscriptions {
    /// Indexed by [`Kind`]. Each name maps to a sequence number that gives the order of subscribing.
    numbers: [Map<Name, u64>; Kind::ALL.len()],
    name_bytes: usize,
}

impl Subscriptions {
    fn counts(&self) -> Counts {
        let [channels, patterns, shard_channels] = Kind::ALL.map(|kind| self.numbers[kind as usize].len());
        Counts { channels, patterns, shard_channels }
    }
}

#[derive(Default)]
pub(crate) struct Registry {
    here: ExecutorId,
    /// Indexed by [`Kind`].
    subscribers: [Map<Name, Subscribers>; Kind::ALL.len()],
    clients: Map<SocketId, Subscriptions>,
    /// The sequence number for the next subscription. These numbers give the order of subscribing.
    next: u64,
    directory: Directory,
    /// The announcements that `directory` includes, apart from this shard's later ones.
    audience: Audience,
}

impl Registry {
    pub(crate) fn new(here: ExecutorId) -> Registry {
        Registry { here, ..Registry::default() }
    }

    // Clients of this shard. The caller announces each change.

    /// Subscribes a client, and returns the name to announce. Returns `None` if it was already subscribed.
    pub(crate) fn subscribe(&mut self, kind: Kind, name: &[u8], client: SocketId) -> Option<Name> {
        let name = self.directory.get(kind, name).map_or_else(|| name.into(), |(known, _)| known.clone());
        let number = self.next;
        let subscriptions = self.clients.entry(client).or_default();
        subscriptions.numbers[kind as usize].try_insert(name.clone(), number).ok()?;
        subscriptions.name_bytes += name.len();
        self.next += 1;
        let subscriber = Subscriber { number, since: Audience::default(), socket: client };
        self.subscribers[kind as usize].entry(name.clone()).or_default().push(subscriber);
        Some(name)
    }

    /// Excludes the newest subscriber of a name from the audiences before `since`.
    pub(crate) fn date_newest(&mut self, kind: Kind, name: &[u8], since: Audience) {
        if let Some(newest) = self.subscribers[kind as usize].get_mut(name).and_then(|all| all.last_mut()) {
            newest.since = since;
        }
    }

    /// Removes a subscription, and returns the name to announce. Returns `None` if it did not exist.
    pub(crate) fn unsubscribe(&mut self, kind: Kind, name: &[u8], client: SocketId) -> Option<Name> {
        let subscriptions = self.clients.get_mut(&client)?;
        let (name, number) = subscriptions.numbers[kind as usize].remove_entry(name)?;
        subscriptions.name_bytes -= name.len();
        if subscriptions.counts().total() == 0 {
            self.clients.remove(&client);
        }
        self.remove_subscriber(kind, &name, number);
        Some(name)
    }

    /// Removes all subscriptions of a client, and returns the names of each kind.
    pub(crate) fn unsubscribe_all(&mut self, client: SocketId) -> [(Kind, Vec<Name>); Kind::ALL.len()] {
        let subscriptions = self.clients.remove(&client).unwrap_or_default();
        Kind::ALL.map(|kind| {
            let numbers = &subscriptions.numbers[kind as usize];
            numbers.iter().for_each(|(name, number)| self.remove_subscriber(kind, name, *number));
            (kind, numbers.keys().cloned().collect())
        })
    }

    fn remove_subscriber(&mut self, kind: Kind, name: &[u8], number: u64) {
        let by_name = &mut self.subscribers[kind as usize];
        let Some(subscribers) = by_name.get_mut(name) else { return };
        if let Ok(index) = subscribers.binary_search_by_key(&number, |subscriber| subscriber.number) {
            subscribers.remove(index);
        }
        if subscribers.is_empty() {
            by_name.remove(name);
        } else if subscribers.len() < subscribers.capacity() / 4 {
            subscribers.shrink_to_fit();
        }
    }

    /// How many subscriptions a client has.
    pub(crate) fn counts(&self, client: SocketId) -> Counts {
        self.clients.get(&client).map(Subscriptions::counts).unwrap_or_default()
    }

    /// Returns the memory that a client's subscriptions hold, as if no other client shared their names.
    pub(crate) fn bytes_of(&self, client: SocketId) -> usize {
        self.clients.get(&client).map_or(0, |own| own.name_bytes + own.counts().total() * BYTES_PER_SUBSCRIPTION)
    }

    /// Returns a client's subscriptions in subscription order.
    pub(crate) fn subscriptions(&self, kind: Kind, client: SocketId) -> Vec<Name> {
        let Some(subscriptions) = self.clients.get(&client) else { return Vec::new() };
        let mut names: Vec<_> = subscriptions.numbers[kind as usize].iter().collect();
        names.sort_unstable_by_key(|(_, number)| **number);
        names.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// Iterates over the names that have a subscriber on this shard.
    pub(crate) fn local_names(&self, kind: Kind) -> impl Iterator<Item = &Name> {
        self.subscribers[kind as usize].keys()
    }

    /// Returns the number of this shard's clients that have a subscription.
    pub(crate) fn clients(&self) -> usize {
        self.clients.len()
    }

    // The directory

    /// Announces a change, and returns the first audience that reflects it. This also receives the other shards'
    /// announcements, unless `keeps_audience` is true.
    pub(crate) fn announce(
        &mut self,
        shared: &SharedDirectory,
        (kind, change): (Kind, Change),
        names: &[Name],
        keeps_audience: bool,
    ) -> Audience {
        let announcement = Announcement { from: self.here, kind, names, change };
        if keeps_audience {
            self.directory.apply(announcement);
            return shared.announce(announcement).1;
        }
        // The nodes that no other shard has copied then change in place.
        self.directory = Directory::default();
        (self.directory, self.audience) = shared.announce(announcement);
        self.audience
    }

    /// Brings the copy of the directory up to date.
    #[inline]
    pub(crate) fn receive_announcements(&mut self, shared: &SharedDirectory) {
        if shared.audience() != self.audience {
            (self.directory, self.audience) = shared.copy();
        }
    }

    #[inline]
    pub(crate) fn audience(&self) -> Audience {
        self.audience
    }

    /// Whether no shard has a channel or pattern subscriber.
    pub(crate) fn is_empty(&self) -> bool {
        self.directory.is_empty()
    }

    /// Calls `f` for each topic that a message matches: first its channel, then the matching patterns.
    #[inline]
    pub(crate) fn for_each_match(&self, kind: Kind, channel: &[u8], mut f: impl FnMut(Option<&[u8]>, Topic<'_>)) {
        if let Some((_, reach)) = self.directory.get(kind, channel) {
            f(None, self.topic(kind, channel, reach));
        }
        if kind == Kind::Channel {
            let visit = |pattern: &Name, reach: &Reach| f(Some(pattern), self.topic(Kind::Pattern, pattern, reach));
            self.directory.for_each_matching_pattern(channel, visit);
        }
    }

    fn topic<'a>(&'a self, kind: Kind, name: &[u8], reach: &'a Reach) -> Topic<'a> {
        let subscribers = if reach.on(self.here) > 0 { self.subscribers[kind as usize].get(name) } else { None };
        Topic { subscribers: subscribers.map_or(&[], |all| all), reach }
    }

    /// Returns the names that have a subscriber on any shard.
    pub(crate) fn names(&self, kind: Kind) -> Vec<&Name> {
        self.directory.names(kind)
    }

    pub(crate) fn name_count(&self, kind: Kind) -> usize {
        self.directory.len(kind)
    }

    /// Returns the total number of subscribers of `name` across all shards.
    pub(crate) fn subscribers(&self, kind: Kind, name: &[u8]) -> u64 {
        self.directory.get(kind, name).map_or(0, |(_, reach)| reach.total())
    }
}
