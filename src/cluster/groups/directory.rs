//! The latest known summary of each group, and its file, `group.routes`.
//!
//! The file is only a cache: any node that has a directory fills the others. It has a format line with the cluster's
//! ID, and one line per summary that starts with a checksum. A line that cannot be read is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;

use super::message::{Inventory, Stamp, Summary};
use crate::group::GroupId;
use crate::group::wire::{MAX_NUMBER, Wire};

/// The most groups in a cluster. Each primary keeps a link to every node.
pub const MAX_GROUPS: usize = 256;
/// The most entries. A group that has left keeps its entry, so that an older summary does not bring it back. Beyond the
/// limit, the one that left first is dropped.
pub(super) const MAX_ENTRIES: usize = 2 * MAX_GROUPS;
/// A group counts as down when its primary has been silent for this long.
pub const SILENCE_MS: u64 = 4000;
const FORMAT: &str = "basalt-group-routes 1 ";

pub(super) struct Entry {
    pub summary: Arc<Summary>,
    pub is_down: bool,
    /// When the group last showed that it has a serving primary.
    alive_ms: u64,
    /// Whether a heartbeat or a later summary has followed the first summary, which may be of a group that is long gone.
    has_shown_life: bool,
    /// The digest in the primary's last heartbeat.
    digest: Option<u64>,
    pub offsets: Vec<u64>,
    pub inventory: Inventory,
}

impl Entry {
    /// Whether `name` is the group's name, or its ID in hexadecimal.
    pub(super) fn is_called(&self, name: &str) -> bool {
        self.summary.name == name || format!("{:016x}", self.summary.group()) == name
    }
}

#[derive(Default)]
pub(super) struct Directory {
    cluster: u64,
    entries: BTreeMap<GroupId, Entry>,
    forgotten: BTreeSet<GroupId>,
    /// Equal on nodes that have the same summaries.
    digest: u64,
    now_ms: u64,
    is_unsaved: bool,
    has_new_addresses: bool,
}

fn hash(stamp: Stamp) -> u64 {
    let mut text = String::new();
    stamp.write(&mut text);
    xxh3_64(text.as_bytes()) % MAX_NUMBER
}

impl Directory {
    pub(super) fn new(cluster: u64, now_ms: u64) -> Directory {
        Directory { cluster, now_ms, ..Directory::default() }
    }

    pub(super) fn cluster(&self) -> u64 {
        self.cluster
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn get(&self, group: GroupId) -> Option<&Entry> {
        self.entries.get(&group)
    }

    pub(super) fn summaries(&self) -> impl Iterator<Item = &Arc<Summary>> {
        self.entries.values().map(|entry| &entry.summary)
    }

    /// Iterates over the groups that have neither left nor been forgotten.
    pub(super) fn active(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| self.is_active(&entry.summary))
    }

    /// Iterates over the groups that have left, but still have a serving primary.
    pub(super) fn lingering(&self) -> impl Iterator<Item = &Entry> {
        self.entries
            .values()
            .filter(|entry| entry.summary.assignment.has_left && entry.has_shown_life && !entry.is_down)
    }

    fn is_active(&self, summary: &Summary) -> bool {
        !summary.assignment.has_left && !self.is_forgotten(summary.group())
    }

    pub(super) fn is_forgotten(&self, group: GroupId) -> bool {
        self.forgotten.contains(&group)
    }

    /// Whether the group's primary is up, and had the same summaries at its last heartbeat.
    pub(super) fn agrees_with(&self, entry: &Entry) -> bool {
        !entry.is_down && entry.digest == Some(self.digest)
    }

    pub(super) fn is_news(&self, stamp: Stamp) -> bool {
        self.get(stamp.generation.group).is_none_or(|entry| entry.summary.stamp < stamp)
    }

    /// Stores a summary if it is later than the known one. Returns whether it was.
    pub(super) fn learn(&mut self, summary: Arc<Summary>) -> bool {
        if summary.assignment.cluster != self.cluster || !self.is_news(summary.stamp) {
            return false;
        }
        let old = self.remove(summary.group());
        self.has_new_addresses |= old.as_ref().is_none_or(|old| old.summary.addresses().ne(summary.addresses()));
        let term = |Stamp { generation, epoch, .. }| (generation, epoch);
        let of_same_primary = old.as_ref().filter(|old| term(old.summary.stamp) == term(summary.stamp));
        let inventory = of_same_primary.map(|old| old.inventory).unwrap_or_default();
        let has_shown_life = old.is_some();
        let offsets = old.map(|old| old.offsets).unwrap_or_default();
        self.digest ^= hash(summary.stamp);
        let entry =
            Entry { summary, is_down: false, alive_ms: self.now_ms, has_shown_life, digest: None, offsets, inventory };
        self.entries.insert(entry.summary.group(), entry);
        self.forgotten = self.summaries().flat_map(|summary| &summary.assignment.forgotten).copied().collect();
        if self.entries.len() > MAX_ENTRIES
            && let Some(oldest) = self.summaries().min_by_key(|it| (self.is_active(it), it.assignment.version))
        {
            self.remove(oldest.group());
        }
        self.is_unsaved = true;
        true
    }

    fn remove(&mut self, group: GroupId) -> Option<Entry> {
        self.entries.remove(&group).inspect(|old| self.digest ^= hash(old.summary.stamp))
    }

    /// Records a heartbeat, if it comes from the group's latest primary.
    pub(super) fn on_heartbeat(
        &mut self,
        group: GroupId,
        from: &str,
        digest: u64,
        offsets: Vec<u64>,
        inventory: Inventory,
    ) {
        if let Some(entry) = self.entries.get_mut(&group).filter(|entry| entry.summary.primary == from) {
            entry.has_shown_life = true;
            (entry.alive_ms, entry.digest, entry.offsets, entry.inventory) =
                (self.now_ms, Some(digest), offsets, inventory);
        }
    }

    /// Returns whether a group has gone down or come back.
    pub(super) fn set_time(&mut self, now_ms: u64) -> bool {
        // Silence during a stall of this process says nothing about the others.
        let stalled_ms = now_ms.saturating_sub(self.now_ms + SILENCE_MS / 8);
        self.now_ms = now_ms;
        let mut has_changed = false;
        for entry in self.entries.values_mut() {
            entry.alive_ms += stalled_ms;
            let is_down = now_ms >= entry.alive_ms + SILENCE_MS;
            has_changed |= std::mem::replace(&mut entry.is_down, is_down) != is_down;
        }
        has_changed
    }

    pub(super) fn take_unsaved(&mut self) -> bool {
        std::mem::take(&mut self.is_unsaved)
    }

    pub(super) fn take_new_addresses(&mut self) -> bool {
        std::mem::take(&mut self.has_new_addresses)
    }

    pub(super) fn encode(&self) -> String {
        self.summaries().fold(format!("{FORMAT}{}\n", self.cluster), |text, summary| {
            let mut line = String::new();
            summary.write(&mut line);
            let line = line.trim_end();
            text + &format!("{:016x} {line}\n", xxh3_64(line.as_bytes()))
        })
    }

    pub(super) fn decode(text: &str, now_ms: u64) -> Directory {
        let read = |line: &str| {
            let (checksum, line) = line.split_once(' ')?;
            let is_whole = u64::from_str_radix(checksum, 16) == Ok(xxh3_64(line.as_bytes()));
            Arc::read(&mut line.split_ascii_whitespace()).filter(|_| is_whole)
        };
        let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty());
        let cluster = lines.next().map_or(Some(0), |line| line.strip_prefix(FORMAT)?.parse().ok());
        let mut directory = Directory::new(cluster.unwrap_or(0), now_ms);
        let skipped = lines.filter(|line| !read(line).is_some_and(|summary| directory.learn(summary))).count();
        if skipped > 0 || cluster.is_none() {
            warn!("Cluster: group.routes is damaged. This node gets the missing routes from the other nodes.");
        }
        directory
    }
}
