//! The bytes of each hash slot, in memory and in the tier.

use super::Collector;
use crate::keyspace::entry::Entry;
use crate::slots::{SLOTS, cluster_slot_of};

pub(crate) struct SlotSizes(Vec<u64>);

impl SlotSizes {
    pub(crate) fn new() -> SlotSizes {
        SlotSizes(vec![0; SLOTS.into()])
    }

    /// Returns `slot:bytes` for each slot with keys, separated by spaces.
    pub(crate) fn text(&self) -> String {
        let used = self.0.iter().enumerate().filter(|(_, bytes)| **bytes > 0);
        used.map(|(slot, bytes)| format!("{slot}:{bytes}")).collect::<Vec<_>>().join(" ")
    }
}

impl Collector for SlotSizes {
    fn add(&mut self, _: usize, entry: &Entry) {
        let bytes = entry.usage_bytes() + entry.stub().map_or(0, |stub| stub.len());
        self.0[usize::from(cluster_slot_of(entry.key()))] += bytes as u64;
    }
}
