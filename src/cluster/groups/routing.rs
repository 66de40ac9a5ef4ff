//! Decides where this node sends each slot, and on which slots commands wait or are refused.
//!
//! A slot goes to the group that claims it under the highest version. A source keeps its claim until it knows the
//! target's, and holds the slot's commands meanwhile. So a client is never sent back and forth.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{GroupCluster, Routing};
use crate::base::sort::IndirectSort;
use crate::group::{Assignment, GroupId, Outline, TransferStage};
use crate::slots::Ranges;

/// How long commands wait for an election or the end of a transfer. After that they get CLUSTERDOWN or TRYAGAIN.
pub const HOLD_MS: u64 = 1000;

/// The slots whose commands should wait, and since when.
#[derive(Default)]
pub(super) struct Hold {
    slots: Ranges,
    since_ms: u64,
    is_for_transfer: bool,
}

impl GroupCluster {
    pub(crate) fn routing(&self) -> &Routing {
        &self.routing
    }

    /// Whether the routing, or the address or health of a node, may have changed.
    pub(crate) fn take_routing_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_routing_changed)
    }

    pub(super) fn step_routing(&mut self) {
        let own = self.assignment();
        if std::mem::take(&mut self.has_news) {
            (self.routing.owners, self.has_routing_changed) = (self.find_owners(&own), true);
        }
        let next = self.outline.clone().map(|outline| self.own_routing(&outline, &own)).unwrap_or_default();
        let owners = std::mem::take(&mut self.routing.owners);
        self.has_routing_changed |= next != self.routing;
        self.routing = Routing { owners, ..next };
    }

    fn find_owners(&self, own: &Assignment) -> BTreeMap<GroupId, Ranges> {
        let mut claims: Vec<_> =
            self.others().map(|entry| (entry.summary.group(), &*entry.summary.assignment)).collect();
        claims.push((self.group_id(), own));
        claims.indirect_sort_by_key(|(group, assignment)| Reverse((assignment.version, *group)));
        // A source's summary can arrive before its target's. A gap in CLUSTER SLOTS would make some clients fail.
        let earlier = claims.iter().filter_map(|(group, _)| Some((*group, self.routing.owners.get(group)?)));
        let (mut owners, mut free) = (BTreeMap::<GroupId, Ranges>::new(), Ranges::all());
        for (group, slots) in claims.iter().map(|(group, assignment)| (*group, &assignment.slots)).chain(earlier) {
            let won = slots.intersection(&free);
            if !won.is_empty() {
                free = free.without(&won);
                owners.entry(group).and_modify(|owned| *owned = owned.union(&won)).or_insert(won);
            }
        }
        owners
    }

    /// Returns the routing without its owners.
    fn own_routing(&mut self, outline: &Outline, own: &Assignment) -> Routing {
        let routed = self.routing.owners.get(&self.group_id()).cloned().unwrap_or_default();
        let moving = |stages: &[TransferStage]| {
            let transfer = own.transfer.as_ref().filter(|transfer| stages.contains(&transfer.stage));
            transfer.map(|transfer| transfer.slots.clone()).unwrap_or_default()
        };
        let served = own.slots.without(&moving(&[TransferStage::Given]));
        let mut closed = routed.without(&served).union(&moving(&[TransferStage::Prepared]));
        let mut wanted = if self.is_appointed() { closed.clone() } else { Ranges::default() };
        if let Some(freeze) = &self.round.freeze {
            wanted = wanted.union(&freeze.slots);
            if freeze.is_closed {
                closed = closed.union(&freeze.slots);
            }
        }
        let successor = self.later_primary(outline);
        let is_barred = own.is_unverified
            || self.directory.is_forgotten(self.group_id())
            || self.predecessor().is_some_and(|old| old.group() == self.group_id());
        let is_electing = !outline.is_serving && successor.is_none();
        if is_barred || !outline.has_caught_up || successor.is_some() {
            closed = closed.union(&routed);
        }
        if is_electing {
            wanted = routed;
        }
        let is_member = |address: &String| outline.members.iter().any(|member| member.address == *address);
        let last = Some(self.routing.primary.clone());
        let known = [successor, outline.primary.clone(), last].into_iter().flatten().find(is_member);
        Routing {
            owners: BTreeMap::new(),
            primary: known.or_else(|| Some(outline.members.first()?.address.clone())).unwrap_or_default(),
            is_group_down: is_barred || is_electing,
            fallback: if is_electing && !is_barred { self.fallback(outline) } else { None },
            held: self.hold(wanted, !is_electing && own.transfer.is_some()),
            closed,
            hidden: moving(&[TransferStage::Importing, TransferStage::Prepared, TransferStage::Purging]),
        }
    }

    /// Returns the own group's primary, if gossip knows a later one than the record. This member is then cut off.
    fn later_primary(&self, outline: &Outline) -> Option<String> {
        let summary = &self.directory.get(self.group_id())?.summary;
        let is_later = (summary.stamp.generation, summary.stamp.epoch) > (outline.generation, outline.epoch);
        let is_known = outline.members.iter().any(|member| member.address == summary.primary);
        (is_later && is_known && !outline.is_serving && summary.primary != self.address)
            .then(|| summary.primary.clone())
    }

    /// Returns another member, if this primary reaches no node at all. It has then probably been replaced, and most
    /// clients reload their slots only after MOVED.
    fn fallback(&self, outline: &Outline) -> Option<String> {
        let mut members = outline.members.iter().filter(|member| member.address != self.address);
        let is_isolated = self.others().next().is_some()
            && self.others().all(|entry| self.is_down(entry))
            && members.clone().all(|member| !member.is_up);
        let member = members.next().filter(|_| is_isolated && self.is_appointed() && outline.has_caught_up)?;
        Some(member.address.clone())
    }

    /// Returns `wanted`, unless commands on those slots have been waiting for too long.
    fn hold(&mut self, wanted: Ranges, is_for_transfer: bool) -> Ranges {
        if wanted != self.hold.slots {
            if self.hold.is_for_transfer && !self.hold.slots.is_empty() {
                self.stats.last_pause_ms = self.now_ms - self.hold.since_ms;
            }
            self.hold = Hold { slots: wanted.clone(), since_ms: self.now_ms, is_for_transfer };
        }
        if self.now_ms < self.hold.since_ms + HOLD_MS { wanted } else { Ranges::default() }
    }
}
