//! A record of the keys, hash fields and set members deleted by expiry or eviction, so that the deletions can be
//! propagated to replicas.
//!
//! Disabled, it costs one branch per removal. Enabled, it is drained after each command and each step of expiry or
//! eviction, which bounds its length.

use super::Kind;

/// Recorded removals, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Removals {
    on: bool,
    names: Vec<u8>,
    /// One item per record: its database, its kind, and the offset in `names` at which its name ends.
    list: Vec<(u16, RemovalKind, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalKind {
    Key,
    /// A hash. The following `Field` records are its removed fields.
    Hash,
    /// A set. The following `Field` records are its removed members.
    Set,
    Field,
}

impl Removals {
    /// Turns recording on or off. Turning it off drops the existing records.
    pub(super) fn set_enabled(&mut self, on: bool) {
        self.on = on;
        if !on {
            self.clear();
        }
    }

    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        self.on
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    #[inline]
    pub(super) fn note(&mut self, db: usize, key: &[u8]) {
        if self.on {
            self.push(db, RemovalKind::Key, key);
        }
    }

    /// Records the removal of fields from a hash or members from a set.
    pub(super) fn note_fields<'a>(
        &mut self,
        db: usize,
        kind: Kind,
        key: &[u8],
        fields: impl Iterator<Item = &'a [u8]>,
    ) {
        if self.on {
            self.push(db, if kind == Kind::Set { RemovalKind::Set } else { RemovalKind::Hash }, key);
            fields.for_each(|field| self.push(db, RemovalKind::Field, field));
        }
    }

    fn push(&mut self, db: usize, what: RemovalKind, name: &[u8]) {
        self.names.extend_from_slice(name);
        self.list.push((db as u16, what, self.names.len()));
    }

    /// Calls `f` with the database and arguments of the DEL, HDEL or SREM that replays each removal.
    pub fn for_each_command(&self, mut f: impl FnMut(usize, &[&[u8]])) {
        let (mut from, mut words) = (0, Vec::new());
        for (at, (db, what, end)) in self.list.iter().enumerate() {
            let name = &self.names[std::mem::replace(&mut from, *end)..*end];
            match what {
                RemovalKind::Key => words.extend([b"DEL".as_slice(), name]),
                RemovalKind::Hash => words.extend([b"HDEL".as_slice(), name]),
                RemovalKind::Set => words.extend([b"SREM".as_slice(), name]),
                RemovalKind::Field => words.push(name),
            }
            if self.list.get(at + 1).is_none_or(|(_, next, _)| *next != RemovalKind::Field) {
                f(usize::from(*db), &words);
                words.clear();
            }
        }
    }

    pub fn clear(&mut self) {
        self.names.clear();
        self.list.clear();
    }
}
