//! The memory that slots take, and how much of it fits into a group. Does no I/O.

use super::plan::Move;
use super::view::View;
use crate::admin::client::Info;
use crate::observe::info::bytes_to_human;
use crate::slots::{Ranges, SLOTS};
use crate::tier::LIVE_PERCENT;

/// The transfers that a group's moves share when their targets are full. With only save points, each transfer makes all
/// members of both groups save. But a target cannot evict arriving keys, so a large transfer costs it warmer ones.
const TRANSFERS_PER_GROUP: usize = 4;
/// The share of a full target's limit that a transfer may always bring.
const SMALL_TRANSFER_PERCENT: u64 = 3;
/// The most of a target's data that a larger transfer displaces.
const MAX_DISPLACED_PERCENT: u64 = 50;

/// A primary's memory, in bytes. An SSD tier counts as further memory.
#[derive(Clone, Copy, Default)]
pub(in crate::admin) struct Memory {
    /// What counts towards the limit, and the part of it that holds keys.
    used: u64,
    data: u64,
    limit: Option<u64>,
    has_tier: bool,
    eviction: Eviction,
}

#[derive(Clone, Copy, Default)]
enum Eviction {
    #[default]
    None,
    Expiring,
    All,
}

impl Memory {
    pub(super) fn of(info: &Info) -> Memory {
        let used = info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"));
        let cold = info.number("tier_values_bytes");
        let tier = info.number("tier_size_bytes") / 100 * LIVE_PERCENT as u64;
        Memory {
            used: used + cold,
            data: used.min(info.number("used_memory_dataset")) + cold,
            limit: Some(info.number("maxmemory")).filter(|limit| *limit > 0).map(|limit| limit.saturating_add(tier)),
            has_tier: tier > 0,
            eviction: match info.get("maxmemory_policy").and_then(|policy| policy.split('-').next()) {
                Some("allkeys") => Eviction::All,
                Some("volatile") => Eviction::Expiring,
                _ => Eviction::None,
            },
        }
    }

    fn room(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.used))
    }

    /// Returns what one transfer can bring at hardly any cost to this primary's own keys.
    fn transfer_bytes(&self) -> u64 {
        self.room().max(self.limit.unwrap_or(0) / 100 * SMALL_TRANSFER_PERCENT)
    }

    /// Returns the part of `bytes`, out of the data of `owner`, that this primary's policy may evict.
    fn evictable(&self, bytes: u64, owner: &View) -> u64 {
        match self.eviction {
            Eviction::None => 0,
            Eviction::Expiring => share(bytes, owner.expiring_keys, owner.keys),
            Eviction::All => bytes,
        }
    }
}

fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole))).checked_div(whole.into()).unwrap_or(0) as u64
}

/// The bytes of each slot.
pub(super) struct Weights(Vec<u64>);

impl Weights {
    pub(super) fn new() -> Weights {
        Weights(vec![0; SLOTS.into()])
    }

    /// Divides a group's data among its slots, in proportion to their sizes or their numbers of keys.
    pub(super) fn add(&mut self, group: &View, parts: &[(u16, u64)]) {
        let whole = parts.iter().map(|(_, part)| part).sum();
        for (slot, part) in parts {
            self.0[usize::from(*slot)] += share(group.memory.data, *part, whole);
        }
    }

    /// Adds the measured sizes of the slots that a group owns.
    pub(super) fn add_measured(&mut self, group: &View, sizes: &[(u16, u64)]) {
        for (slot, bytes) in sizes.iter().filter(|(slot, _)| group.own.slots.contains(*slot)) {
            self.0[usize::from(*slot)] += bytes;
        }
    }

    pub(super) fn by_slot(&self) -> &[u64] {
        &self.0
    }

    pub(super) fn of_slot(&self, slot: u16) -> u64 {
        self.0[usize::from(slot)]
    }

    pub(super) fn of(&self, slots: &Ranges) -> u64 {
        slots.iter().map(|slot| self.of_slot(slot)).sum()
    }

    /// Returns the bytes that each transfer of `planned` must reach for its groups to keep to [`TRANSFERS_PER_GROUP`].
    pub(super) fn portion(&self, planned: &Move, moves: &[Move]) -> u64 {
        let moves_of = |group: usize| moves.iter().filter(|it| it.from == group || it.to == group).count();
        let transfers = TRANSFERS_PER_GROUP / moves_of(planned.from).max(moves_of(planned.to));
        self.of(&planned.slots).div_ceil(transfers.max(1) as u64)
    }

    /// Returns the first of `slots` that make one transfer to `target`. They include at least one with keys, and
    /// `portion` bytes if the target can make room for that.
    pub(super) fn next_transfer(&self, slots: &Ranges, target: &View, portion: u64) -> Ranges {
        let memory = &target.memory;
        // Even a few keys that cannot be evicted may hold most of the memory.
        let spare = if memory.evictable(memory.data, target) == memory.data { memory.data } else { 0 };
        let most = memory.room().saturating_add(spare / 100 * MAX_DISPLACED_PERCENT);
        let mut bytes = 0;
        let end = slots.iter().find(|slot| {
            let (before, weight) = (bytes, self.of_slot(*slot));
            bytes += weight;
            before > 0 && weight > 0 && bytes > memory.transfer_bytes() && (before >= portion || bytes > most)
        });
        slots.within(&(0..end.unwrap_or(SLOTS)))
    }

    /// Describes a group's memory before and after the moves. The error is such a text for keys that cannot fit.
    pub(super) fn forecast(&self, groups: &[View], index: usize, moves: &[Move]) -> Result<String, String> {
        let View { name, memory, .. } = &groups[index];
        let (mut after, mut spare) = (memory.used, memory.evictable(memory.data, &groups[index]));
        for Move { from, to, slots, .. } in moves.iter().filter(|it| !it.keeps_keys) {
            if *to == index {
                after += self.of(slots);
                spare += memory.evictable(self.of(slots), &groups[*from]);
            } else if *from == index {
                after = after.saturating_sub(self.of(slots));
            }
        }
        let text = format!("'{name}' goes from {} to about {}", bytes_to_human(memory.used), bytes_to_human(after));
        let Some(limit) = memory.limit else { return Ok(text) };
        let bound = if memory.has_tier { "capacity in memory and tier" } else { "maxmemory" };
        let text = format!("{text}, with a {bound} of {}", bytes_to_human(limit));
        match after.saturating_sub(limit.max(memory.used)) {
            0 => Ok(text),
            excess if excess <= spare => Ok(format!("{text}, so it will evict about {}", bytes_to_human(excess))),
            _ => Err(format!("{text}, and cannot evict enough")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::reply::Reply;

    fn memory(fields: &str) -> Memory {
        let text = format!("used_memory:900\nused_memory_dataset:800\n{fields}");
        Memory::of(&Info::of(Reply::Bulk(text.bytes().collect())).unwrap())
    }

    #[test]
    fn cold_values_count_as_data_and_three_quarters_of_the_tier_as_room() {
        let plain = memory("maxmemory:1000");
        assert_eq!((plain.data, plain.transfer_bytes()), (800, 100));
        let tiered = memory("maxmemory:1000\ntier_size_bytes:20000\ntier_values_bytes:4000");
        assert_eq!((tiered.data, tiered.transfer_bytes()), (4800, 11_100));
        let full = memory("maxmemory:1000\ntier_size_bytes:20000\ntier_values_bytes:15000");
        assert_eq!(full.transfer_bytes(), 480);
        assert_eq!(memory("maxmemory:0\ntier_size_bytes:20000").limit, None);
    }
}
