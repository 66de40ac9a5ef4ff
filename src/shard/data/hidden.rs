//! The keys that a shard stores but does not list or count for clients: those of slots that are being imported
//! (`importing.rs`), and those of lost slots.
//!
//! A slot is lost from the moment at which it passes to another node, until it returns or is opened for an import. Its
//! keys are removed in the background. Keys that a manual import has stranded in another node's slot are not hidden,
//! because they may be the only copy, and `redis-cli --cluster fix` must find them.

use super::Data;
use crate::slots::{SlotSet, slot_of};

#[derive(Clone, Default)]
pub(super) struct Lost {
    /// The lost slots of the whole node, because a script also scans the tables of other shards.
    slots: Option<SlotSet>,
    /// False once a count has found these slots empty on this shard, so that DBSIZE takes constant time again.
    may_have_keys: bool,
}

impl Data {
    /// Adds `slots` to the lost slots, and then keeps only those that are `foreign`.
    pub(crate) fn lose_slots(&mut self, slots: &SlotSet, foreign: &SlotSet) {
        let lost = self.lost.slots.take().unwrap_or_default().union(slots).intersection(foreign);
        self.lost = Lost { may_have_keys: !lost.is_empty(), slots: Some(lost).filter(|lost| !lost.is_empty()) };
    }

    /// Returns whether any keys of the slot only await their removal.
    pub(crate) fn has_lost(&self, slot: u16) -> bool {
        self.lost.slots.as_ref().is_some_and(|lost| lost.contains(slot)) && !self.importing.contains(slot)
    }

    #[inline]
    pub(crate) fn hides(&self, key: &[u8]) -> bool {
        let is_in = |slots: &Option<SlotSet>| slots.as_ref().is_some_and(|slots| slots.contains(slot_of(key)));
        is_in(&self.importing.slots) || is_in(&self.lost.slots)
    }

    fn hidden_slots(&self) -> SlotSet {
        self.importing.slots.iter().chain(&self.lost.slots).fold(SlotSet::default(), |all, slots| all.union(slots))
    }

    /// Returns the number of keys in a database that are not hidden.
    pub(crate) fn visible_keys(&mut self, db: usize) -> usize {
        let keyspace = &self.keyspace;
        if self.importing.slots.is_none() && !self.lost.may_have_keys {
            return keyspace.len(db);
        }
        let hidden = self.hidden_slots();
        let count = |db| hidden.ranges().map(|slots| keyspace.count_in_slots(db, slots)).sum::<usize>();
        let hidden_keys = count(db);
        let mut others = (0..keyspace.databases()).filter(|other| *other != db && keyspace.len(*other) > 0);
        self.lost.may_have_keys &= hidden_keys > 0 || others.any(|other| count(other) > 0);
        keyspace.len(db) - hidden_keys
    }

    /// Picks a key for RANDOMKEY. If the first pick is hidden, picks a random visible slot and takes a key
    /// from that slot or a later one.
    pub(crate) fn random_visible_key(&mut self, db: usize, now_ms: u64) -> Option<Vec<u8>> {
        let key = self.keyspace.random_key(db, now_ms)?.to_vec();
        if !self.hides(&key) {
            return Some(key);
        }
        let keyspace = &self.keyspace;
        let visible = keyspace.slots().difference(&self.hidden_slots());
        let start = visible.iter().nth(crate::base::random::random_u64() as usize % visible.len().max(1))?;
        let from_start = visible
            .ranges()
            .filter(|slots| *slots.end() >= start)
            .map(|slots| start.max(*slots.start())..=*slots.end());
        from_start
            .chain(visible.ranges())
            .find_map(|slots| keyspace.live_key_in_slots(db, slots, now_ms).map(<[u8]>::to_vec))
    }
}
