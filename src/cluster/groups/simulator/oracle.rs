//! Judges what clients see. No two groups may serve a key at once, and a read must return the last revealed write or a
//! later one.

use super::KEYS;

/// The value of a key that does not exist. Any other value is the number of the write that has set it.
pub(super) const ABSENT: u32 = 0;

struct Key {
    /// The number and the value of the last revealed write, and of all later ones.
    writes: Vec<(u32, u32)>,
    /// The time and the group of the last read.
    read: Option<(u64, usize)>,
    /// Whether an operator has accepted the loss of its writes.
    is_given_up: bool,
}

pub(super) struct Oracle {
    keys: [Key; KEYS],
    writes: u32,
    pub violation: Option<String>,
}

impl Oracle {
    pub(super) fn new() -> Oracle {
        let key = |_| Key { writes: vec![(0, ABSENT)], read: None, is_given_up: false };
        Oracle { keys: std::array::from_fn(key), writes: 0, violation: None }
    }

    /// Notes a write that may or may not be committed. Returns its number.
    pub(super) fn on_write(&mut self, key: usize, deletes: bool) -> u32 {
        self.writes += 1;
        self.keys[key].writes.push((self.writes, if deletes { ABSENT } else { self.writes }));
        self.writes
    }

    pub(super) fn on_acknowledged(&mut self, key: usize, write: u32) {
        self.keys[key].writes.retain(|(number, _)| *number >= write);
    }

    /// Checks a read. `value` is `None` if the reply has to wait for a commit.
    pub(super) fn on_read(&mut self, now_ms: u64, group: usize, key: usize, value: Option<u32>) {
        let Key { writes, read, is_given_up } = &mut self.keys[key];
        if let Some((_, other)) = read.replace((now_ms, group)).filter(|last| last.0 == now_ms && last.1 != group) {
            self.violation.get_or_insert(format!("two owners: g{other} and g{group} serve key {key}"));
        }
        let Some(value) = value else { return };
        if std::mem::take(is_given_up) {
            *writes = vec![(self.writes, value)];
        } else if let Some(at) = writes.iter().position(|write| write.1 == value) {
            writes.drain(..at);
        } else {
            let kind = if writes[0].1 == ABSENT { "revived" } else { "lost" };
            self.violation.get_or_insert(format!("{kind} key: g{group} has {value} in key {key} after {writes:?}"));
        }
    }

    pub(super) fn give_up(&mut self, key: usize) {
        self.keys[key].is_given_up = true;
    }

    /// Returns the group that serves the key now.
    pub(super) fn server(&self, key: usize, now_ms: u64) -> Option<usize> {
        self.keys[key].read.filter(|(read_ms, _)| *read_ms == now_ms).map(|(_, group)| group)
    }
}
