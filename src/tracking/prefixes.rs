//! Broadcast tracking (BCAST): the clients registered for each key prefix, and the changed keys not yet reported.
//!
//! Every shard has all registrations, but only the changes to its own keys. Changes are reported once per tick, as one
//! message per prefix with sorted keys, just as Redis reports them once per event loop iteration.
//!
//! Invariants
//! - A prefix exists as long as it has a listener.
//! - `changed` holds exactly the prefixes that have keys to report.
//!
//! The collected keys are bounded by the changes of one tick.

use std::collections::{BTreeMap, BTreeSet};

use super::{Text, Texts, Tracker};
use crate::base::memory;
use crate::base::transit::Transit;
use crate::types::prefix_map::PrefixMap;

/// A client registered for a prefix.
#[derive(Clone, Copy, Debug)]
struct Listener {
    tracker: Tracker,
    /// Whether the client is not notified of its own changes (NOLOOP).
    noloop: bool,
}

#[derive(Debug, Default)]
struct Prefix {
    listeners: Vec<Listener>,
    /// The changed keys, each with the client that changed it last. The client is `None` if the key expired or was
    /// evicted.
    keys: BTreeMap<Box<[u8]>, Option<Tracker>>,
    transit: Transit,
}

#[derive(Debug, Default)]
pub struct Prefixes {
    prefixes: PrefixMap<Prefix>,
    changed: BTreeSet<Box<[u8]>>,
}

impl Prefixes {
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    pub fn len(&self) -> usize {
        self.prefixes.len()
    }

    /// Registers a client for one more prefix.
    pub fn add(&mut self, prefix: &[u8], tracker: Tracker, noloop: bool) {
        let listeners = &mut self.prefixes.get_or_default(prefix).listeners;
        match listeners.iter_mut().find(|listener| listener.tracker == tracker) {
            Some(listener) => listener.noloop = noloop,
            None => listeners.push(Listener { tracker, noloop }),
        }
    }

    /// Removes a registration. The pending keys of a prefix without other listeners are dropped.
    pub fn remove(&mut self, prefix: &[u8], tracker: Tracker) {
        let Some(known) = self.prefixes.get_mut(prefix) else { return };
        known.listeners.retain(|listener| listener.tracker != tracker);
        if !known.listeners.is_empty() {
            return;
        }
        self.prefixes.remove(prefix);
        self.changed.remove(prefix);
    }

    /// Returns whether a client is registered for a prefix of `key`.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.matching(key).next().is_some()
    }

    /// Records that a key was changed by `author`.
    pub fn record_change(&mut self, key: &[u8], author: Option<Tracker>) {
        for (name, prefix) in self.prefixes.matching_mut(key) {
            if prefix.keys.is_empty() {
                self.changed.insert(name.into());
            }
            let data_before = memory::thread_data_bytes();
            prefix.keys.insert(key.into(), author);
            prefix.transit.absorb_since(data_before);
        }
    }

    /// Whether there is nothing to report.
    pub fn has_no_changes(&self) -> bool {
        self.changed.is_empty()
    }

    /// Drains the changes in prefix order, calling `notify` with each listener and its keys.
    pub fn drain_changes(&mut self, texts: &mut Texts, mut notify: impl FnMut(Tracker, &Text)) {
        for prefix in std::mem::take(&mut self.changed) {
            let Some(Prefix { listeners, keys, transit }) = self.prefixes.get_mut(&prefix) else { continue };
            let _transit = std::mem::take(transit);
            let keys = std::mem::take(keys);
            let all = texts.keys(keys.keys().map(|key| &**key));
            for Listener { tracker, noloop } in listeners {
                let is_own = |author: &Option<Tracker>| *noloop && *author == Some(*tracker);
                if !keys.values().any(is_own) {
                    notify(*tracker, &all);
                    continue;
                }
                let mut others = keys.iter().filter(|(_, author)| !is_own(author)).map(|(key, _)| &**key).peekable();
                if others.peek().is_some() {
                    notify(*tracker, &texts.keys(others));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::SocketId;
    use proptest::prelude::*;

    fn tracker(index: u32) -> Tracker {
        Tracker { shard: index as usize % 2, socket: SocketId { index, generation: 0 } }
    }

    fn drained(prefixes: &mut Prefixes) -> Vec<(u32, Vec<String>)> {
        let mut notified = Vec::new();
        let mut texts = Texts::default();
        prefixes.drain_changes(&mut texts, |tracker, text| {
            let words: Vec<&[u8]> = text.bytes().split(|byte| *byte == b'\n').collect();
            // In the encoded array, a length line and a key line alternate after the count. Each item still ends with
            // part of its line terminator.
            let keys = words[1..]
                .as_chunks::<2>()
                .0
                .iter()
                .map(|pair| String::from_utf8_lossy(pair[1].trim_ascii_end()).into());
            notified.push((tracker.socket.index, keys.collect()));
        });
        assert!(prefixes.has_no_changes());
        notified
    }

    #[test]
    fn each_prefix_reports_its_keys_once_and_in_order() {
        let mut prefixes = Prefixes::default();
        prefixes.add(b"b", tracker(1), false);
        prefixes.add(b"a", tracker(1), false);
        prefixes.add(b"", tracker(2), true);
        for (key, author) in [("a3", None), ("b", None), ("a1", Some(tracker(2))), ("a3", None), ("c", None)] {
            prefixes.record_change(key.as_bytes(), author);
        }
        let list = |keys: &[&str]| keys.iter().map(|key| key.to_string()).collect::<Vec<_>>();
        assert_eq!(drained(&mut prefixes), [(2, list(&["a3", "b", "c"])), (1, list(&["a1", "a3"])), (1, list(&["b"]))]);
        assert_eq!(drained(&mut prefixes), []);
        prefixes.record_change(b"x", Some(tracker(2)));
        assert_eq!(drained(&mut prefixes), [], "its own change alone is no message");
        prefixes.record_change(b"a", None);
        prefixes.remove(b"a", tracker(1));
        assert_eq!(drained(&mut prefixes), [(2, list(&["a"]))]);
        prefixes.remove(b"", tracker(2));
        prefixes.remove(b"b", tracker(1));
        assert!(prefixes.is_empty());
    }

    proptest! {
        /// Checks broadcasts against a simple model. For each prefix, a client receives all changed keys that match.
        /// With NOLOOP, it does not receive keys that it was the last to change.
        #[test]
        fn broadcasts_match_a_naive_model(
            wants in prop::collection::btree_map(("[ab]{0,3}", 0u32..4), any::<bool>(), 0..12),
            gone in prop::collection::btree_set(("[ab]{0,3}", 0u32..4), 0..6),
            changes in prop::collection::vec(("[ab]{0,4}", prop::option::of(0u32..4)), 0..20),
        ) {
            let mut prefixes = Prefixes::default();
            for ((prefix, client), noloop) in &wants {
                prefixes.add(prefix.as_bytes(), tracker(*client), *noloop);
            }
            for (prefix, client) in &gone {
                prefixes.remove(prefix.as_bytes(), tracker(*client));
            }
            for (key, author) in &changes {
                prefixes.record_change(key.as_bytes(), author.map(tracker));
            }
            let last: BTreeMap<_, _> = changes.iter().cloned().collect();
            let mut expected: Vec<(String, u32, Vec<String>)> = wants
                .iter()
                .filter(|(want, _)| !gone.contains(*want))
                .map(|((prefix, client), noloop)| {
                    let mine = |author: &Option<u32>| *noloop && *author == Some(*client);
                    let keys = last.iter().filter(|(key, author)| key.starts_with(prefix) && !mine(author));
                    (prefix.clone(), *client, keys.map(|(key, _)| key.clone()).collect())
                })
                .filter(|(_, _, keys): &(_, _, Vec<String>)| !keys.is_empty())
                .collect();
            expected.sort();
            let expected: Vec<_> = expected.into_iter().map(|(_, client, keys)| (client, keys)).collect();
            prop_assert_eq!(drained(&mut prefixes), expected);
        }
    }
}
