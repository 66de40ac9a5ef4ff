//! Tests the registries of several shards against a plain list of subscriptions.

use proptest::prelude::*;

use super::*;
use crate::runtime::SocketId;
use crate::types::glob::{self, Case};

const SHARDS: usize = 3;
const CLIENTS: u32 = 4;
const NAMES: [&str; 9] = ["a", "ab", "abc", "a*", "a?", "ab*", r"a\b", "?b*", "[a-c]"];
const KINDS: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::ShardChannel];

fn socket(n: u32) -> SocketId {
    SocketId { index: n, generation: 1 }
}

fn name(n: usize) -> Name {
    NAMES[n].as_bytes().into()
}

#[derive(Clone, Debug)]
enum Step {
    Subscribe {
        shard: usize,
        client: u32,
        kind: usize,
        name: usize,
    },
    Unsubscribe {
        shard: usize,
        client: u32,
        kind: usize,
        name: usize,
    },
    Leave {
        shard: usize,
        client: u32,
    },
    Receive {
        shard: usize,
    },
    /// A block or script begins or ends.
    KeepAudience(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let one = || (0..SHARDS, 0..CLIENTS, 0..KINDS.len(), 0..NAMES.len());
    prop_oneof![
        4 => one().prop_map(|(shard, client, kind, name)| Step::Subscribe { shard, client, kind, name }),
        3 => one().prop_map(|(shard, client, kind, name)| Step::Unsubscribe { shard, client, kind, name }),
        1 => (0..SHARDS, 0..CLIENTS).prop_map(|(shard, client)| Step::Leave { shard, client }),
        2 => (0..SHARDS).prop_map(|shard| Step::Receive { shard }),
        2 => any::<bool>().prop_map(Step::KeepAudience),
    ]
}

#[derive(Default)]
struct Shards {
    registries: Vec<Registry>,
    shared: SharedDirectory,
    keeps_audience: bool,
    /// Every subscription, oldest first.
    model: Vec<(usize, u32, Kind, Name)>,
}

impl Shards {
    fn new() -> Shards {
        Shards { registries: (0..SHARDS).map(Registry::new).collect(), ..Shards::default() }
    }

    fn announce(&mut self, from: usize, kind: Kind, name: &Name, change: Change) {
        let registry = &mut self.registries[from];
        let before = registry.audience();
        let since = registry.announce(&self.shared, (kind, change), std::slice::from_ref(name), self.keeps_audience);
        assert_eq!(registry.audience(), if self.keeps_audience { before } else { since });
    }

    fn subscribe(&mut self, shard: usize, kind: Kind, name: &[u8], client: SocketId) -> Option<Name> {
        let name = self.registries[shard].subscribe(kind, name, client)?;
        self.announce(shard, kind, &name, Change::Joined);
        Some(name)
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Subscribe { shard, client, kind, name: n } => {
                let (kind, name) = (KINDS[kind], name(n));
                let is_new = !self.model.contains(&(shard, client, kind, name.clone()));
                assert_eq!(self.subscribe(shard, kind, &name, socket(client)).is_some(), is_new);
                if is_new {
                    self.model.push((shard, client, kind, name));
                }
            }
            Step::Unsubscribe { shard, client, kind, name: n } => {
                let (kind, name) = (KINDS[kind], name(n));
                let known = self.model.iter().position(|known| *known == (shard, client, kind, name.clone()));
                assert_eq!(self.registries[shard].unsubscribe(kind, &name, socket(client)).is_some(), known.is_some());
                if let Some(index) = known {
                    self.model.remove(index);
                    self.announce(shard, kind, &name, Change::Left);
                }
            }
            Step::Leave { shard, client } => {
                let left = self.registries[shard].unsubscribe_all(socket(client));
                let before = self.model.len();
                self.model.retain(|(on, who, _, _)| (*on, *who) != (shard, client));
                assert_eq!(before - self.model.len(), left.iter().map(|(_, names)| names.len()).sum::<usize>());
                for (kind, names) in left {
                    names.iter().for_each(|name| self.announce(shard, kind, name, Change::Left));
                }
            }
            Step::Receive { shard } => self.registries[shard].receive_announcements(&self.shared),
            Step::KeepAudience(keeps) => self.keeps_audience = keeps,
        }
    }

    /// Checks a shard's view of its own clients, which is exact at all times.
    fn check_local_subscriptions(&self, shard: usize) {
        let registry = &self.registries[shard];
        let own = || self.model.iter().filter(|(on, ..)| *on == shard);
        for client in 0..CLIENTS {
            let of = |kind: Kind| own().filter(move |(_, who, of, _)| (*who, *of) == (client, kind));
            for kind in KINDS {
                let names: Vec<Name> = of(kind).map(|(.., name)| name.clone()).collect();
                assert_eq!(registry.subscriptions(kind, socket(client)), names);
            }
            let counts = Counts {
                channels: of(Kind::Channel).count(),
                patterns: of(Kind::Pattern).count(),
                shard_channels: of(Kind::ShardChannel).count(),
            };
            assert_eq!(registry.counts(socket(client)), counts);
        }
        for channel in NAMES {
            let mut reached = Vec::new();
            registry.for_each_match(Kind::Channel, channel.as_bytes(), |pattern, topic| {
                reached.push((pattern.map(Name::from), topic.subscribers().collect::<Vec<_>>()));
            });
            reached.retain(|(_, subscribers)| !subscribers.is_empty());
            let mut expected: Vec<(Option<Name>, Vec<SocketId>)> = Vec::new();
            for (_, client, kind, name) in own() {
                let pattern = match kind {
                    Kind::Channel if **name == *channel.as_bytes() => None,
                    Kind::Pattern if glob::matches(name, channel.as_bytes(), Case::Sensitive) => Some(name.clone()),
                    _ => continue,
                };
                match expected.iter_mut().find(|(known, _)| *known == pattern) {
                    Some((_, subscribers)) => subscribers.push(socket(*client)),
                    None => expected.push((pattern, vec![socket(*client)])),
                }
            }
            // A match by channel name comes before the pattern matches, whose order is unspecified.
            assert!(reached.iter().skip(1).all(|(pattern, _)| pattern.is_some()));
            reached.sort_by_key(|(pattern, _)| pattern.clone());
            expected.sort_by_key(|(pattern, _)| pattern.clone());
            assert_eq!(reached, expected);
        }
    }

    /// Receives all announcements, then checks that every shard has all counts and no name without subscribers.
    fn check_counts(&mut self) {
        for registry in &mut self.registries {
            registry.receive_announcements(&self.shared);
            for kind in KINDS {
                let mut names = registry.names(kind);
                assert_eq!(registry.name_count(kind), names.len());
                names.sort();
                let subscribed = self.model.iter().filter(|(_, _, of, _)| *of == kind);
                let mut expected: Vec<&Name> = subscribed.clone().map(|(.., name)| name).collect();
                expected.sort();
                expected.dedup();
                assert_eq!(names, expected);
                for name in names {
                    let count = subscribed.clone().filter(|(.., of)| of == name).count();
                    assert_eq!(registry.subscribers(kind, name), count as u64);
                }
            }
        }
    }
}

proptest! {
    #[test]
    fn registries_agree_with_the_list_of_subscriptions(steps in prop::collection::vec(step(), 1..150)) {
        let mut shards = Shards::new();
        for step in &steps {
            shards.run(step);
            (0..SHARDS).for_each(|shard| shards.check_local_subscriptions(shard));
        }
        shards.check_counts();
    }
}

#[test]
fn a_pattern_reaches_no_shard_channel() {
    let mut shards = Shards::new();
    shards.subscribe(0, Kind::Pattern, b"*", socket(1));
    shards.subscribe(0, Kind::ShardChannel, b"x", socket(2));
    let registry = &shards.registries[0];
    let mut reached = Vec::new();
    registry.for_each_match(Kind::ShardChannel, b"x", |pattern, topic| {
        assert!(pattern.is_none());
        reached.extend(topic.subscribers());
    });
    assert_eq!(reached, [socket(2)]);
    registry.for_each_match(Kind::ShardChannel, b"y", |_, _| panic!("there is no subscriber"));
}

#[test]
fn a_reused_socket_slot_is_a_different_client() {
    let mut registry = Registry::new(0);
    let (old, new) = (SocketId { index: 7, generation: 1 }, SocketId { index: 7, generation: 2 });
    registry.subscribe(Kind::Channel, b"x", old);
    assert_eq!(registry.counts(new), Counts::default());
    assert_eq!(registry.unsubscribe(Kind::Channel, b"x", new), None);
    assert_eq!(registry.unsubscribe_all(old).map(|(_, names)| names.len()), [1, 0, 0]);
    assert_eq!((registry.clients(), registry.local_names(Kind::Channel).count()), (0, 0));
}

#[test]
fn the_subscribers_on_all_shards_share_one_name() {
    let mut shards = Shards::new();
    let first = shards.subscribe(0, Kind::Channel, b"x", socket(1)).unwrap();
    shards.run(&Step::Receive { shard: 1 });
    assert!(Name::ptr_eq(&first, &shards.subscribe(1, Kind::Channel, b"x", socket(1)).unwrap()));
}
