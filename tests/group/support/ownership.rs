//! Checks that the slots and keys of a cluster are where they belong.

use super::Cluster;
use crate::common::{Reply, slot_of, wait_until};
use basalt::slots::SLOTS;
use std::collections::BTreeSet;

impl Cluster {
    /// Returns the slots that a group has, as its own primary sees it.
    #[track_caller]
    pub(crate) fn owned_slots(&self, group: usize) -> BTreeSet<u16> {
        let ranges = self.field(group, "ranges");
        let pairs = ranges.split(';').filter_map(|range| range.split_once('-'));
        pairs.flat_map(|(first, last)| first.parse::<u16>().unwrap()..=last.parse().unwrap()).collect()
    }

    /// Waits until no transfer is left. Then every slot must have one owner, and all members of a group must have the
    /// same keys, none of them in a foreign slot.
    #[track_caller]
    pub(crate) fn assert_ownership(&self) {
        self.groups.iter().for_each(|group| _ = group.settle());
        self.settle();
        let mut all = Vec::new();
        for (index, group) in self.groups.iter().enumerate() {
            let (slots, mut primary) = (self.owned_slots(index), self.conn(index));
            let mut keys: Vec<String> = primary.ok("KEYS *").items().iter().map(Reply::text).collect();
            keys.retain(|key| !slots.contains(&slot_of(key.as_bytes())));
            assert!(keys.is_empty(), "{} has keys of foreign slots: {keys:?}", group.name);
            let [.., counts] = ["MULTI", "DBSIZE", "INFO keyspace", "EXEC"].map(|line| primary.ok(line));
            let (visible, info) = (counts.items()[0].text(), counts.items()[1].text());
            let stored = info.split_once("db0:keys=").and_then(|(_, rest)| rest.split(',').next());
            assert_eq!(stored.unwrap_or("0"), visible, "{} has hidden keys", group.name);
            for mut member in group.current().into_iter().map(|member| group[member].conn()) {
                wait_until("all members have the same keys", || {
                    member.cmd("DEBUG DIGEST") == primary.ok("DEBUG DIGEST")
                });
            }
            all.extend(slots);
        }
        all.sort_unstable();
        assert!(all.into_iter().eq(0..SLOTS), "a slot has no owner, or two");
    }
}
