//! The slots whose keys a replica's primary is deleting, although the replica's record still has them.
//!
//! The record and the stream travel on different links, so the deletions after a transfer can arrive first. The replica
//! redirects reads of those slots, which would otherwise miss keys that exist.

use crate::cluster::groups::SILENCE_MS;
use crate::cluster::migration::Inherited;
use crate::resp::OwnedArgs;
use crate::slots::{SlotSet, Topology};

#[derive(Default)]
pub(super) struct Purged {
    slots: SlotSet,
    /// When the slots open again if the record keeps them. The note was then from an earlier transfer.
    until_ms: Option<u64>,
}

impl Purged {
    /// Adds the slots whose removal the stream announces.
    pub(super) fn read(&mut self, notes: &[OwnedArgs], now_ms: u64) {
        let mut announced = Inherited::default();
        for note in notes {
            announced.take_note(&note.args());
            let slots = announced.take_removals();
            if !slots.is_empty() {
                (self.slots, self.until_ms) = (self.slots.union(&slots), Some(now_ms + SILENCE_MS));
            }
        }
    }

    /// Returns whether slots have opened.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        self.until_ms.take_if(|until_ms| now_ms >= *until_ms).is_some() && !std::mem::take(&mut self.slots).is_empty()
    }

    /// Closes the slots that `topology` gives to this node's primary, and forgets the others.
    pub(super) fn close_in(&mut self, mut topology: Topology) -> Topology {
        let followed = topology.primary.map(|primary| topology.slots_of(primary)).unwrap_or_default();
        self.slots = self.slots.intersection(&followed);
        if let Some(group) = &mut topology.group {
            group.closed = group.closed.union(&self.slots);
        }
        topology
    }
}
