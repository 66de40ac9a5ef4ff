//! Chooses the keys that stand for all others in the trial of a restore, and adds up the memory of all keys.
//!
//! An empty primary decides about a short value of a plain type by its database, encoding and RDB version alone, if the
//! user may write any key. So the sample has the first such key of each [`Class`], and every other key.
//!
//! Invariants
//! - Nothing is sent from here. The files are not verified yet, and a damaged payload can crash Redis.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::capacity::{Capacity, Need};
use super::scan::{Head, Key};
use super::upload::Needs;

/// Bounds the tool's memory. A larger sample is given up, and the trial reads all keys from the files.
const MAX_SAMPLE_BYTES: usize = 16 << 20;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    target: usize,
    database: u64,
    kind: u8,
    rdb_version: u16,
}

/// A copy of a [`Key`], and its file.
struct Chosen {
    name: Vec<u8>,
    head: Head,
    end: u64,
    value: Option<Vec<u8>>,
    path: PathBuf,
}

pub(super) struct Sample {
    targets: Vec<(Capacity, Need)>,
    classes: BTreeSet<Class>,
    chosen: Vec<Chosen>,
    bytes: usize,
}

impl Sample {
    pub(super) fn new(targets: Vec<Capacity>) -> Sample {
        let empty = targets.into_iter().filter(|target| target.node.keys == 0);
        let targets = empty.map(|target| (target, Need::default())).collect();
        Sample { targets, classes: BTreeSet::new(), chosen: Vec::new(), bytes: 0 }
    }

    /// Considers a key of the file at `path`.
    pub(super) fn note(&mut self, key: &Key<'_>, path: &Path) {
        let slot = key.slot();
        let Some(index) = self.targets.iter().position(|(target, _)| target.node.slots.contains(slot)) else { return };
        let (target, need) = &mut self.targets[index];
        let needs_trial = key.with_encoding_for(target.node.foreign, path, |sent| {
            need.add(target.need_of(sent));
            let Head { database, kind, rdb_version, .. } = sent.head;
            let is_first = self.classes.insert(Class { target: index, database, kind, rdb_version });
            Ok(is_first || !is_plain(kind) || target.may_be_too_long(sent))
        });
        // The trial reports a failed conversion, after damage has been ruled out as its cause.
        if needs_trial.unwrap_or(true) {
            self.choose(key, path);
        }
    }

    fn choose(&mut self, key: &Key<'_>, path: &Path) {
        let Key { name, head, end, value } = *key;
        self.bytes += size_of::<Chosen>() + name.len() + value.map_or(0, <[u8]>::len) + path.as_os_str().len();
        if self.is_complete() {
            let value = value.map(<[u8]>::to_vec);
            self.chosen.push(Chosen { name: name.to_vec(), head, end, value, path: path.to_path_buf() });
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.bytes <= MAX_SAMPLE_BYTES
    }

    /// Whether the sample was taken for these primaries, and they are empty. A key that a primary already has takes no
    /// further memory, and its trial says nothing about other keys.
    pub(super) fn applies_to(&self, targets: &[Capacity]) -> bool {
        targets.iter().all(|Capacity { node, .. }| {
            let mut earlier = self.targets.iter().map(|(target, _)| &target.node);
            node.keys == 0
                && earlier.any(|it| it.name == node.name && it.identity == node.identity && it.slots == node.slots)
        })
    }

    pub(super) fn needs(&self) -> Needs {
        self.targets.iter().map(|(target, need)| (target.node.name.clone(), *need)).collect()
    }

    /// Visits the chosen keys, as they are in their files.
    pub(super) fn read(&self, mut visit: impl FnMut(&Key<'_>, &Path) -> io::Result<()>) -> io::Result<()> {
        for Chosen { name, head, end, value, path } in &self.chosen {
            visit(&Key { name, head: *head, end: *end, value: value.as_deref() }, path)?;
        }
        Ok(())
    }
}

/// Whether an RDB type is a string, list, set, sorted set or hash without expiring elements. A server may reject other
/// types for their contents, such as a module's name, a stream's counters or a field's expiry time.
fn is_plain(kind: u8) -> bool {
    matches!(kind, 0..=5 | 9..=14 | 16..=18 | 20)
}
