//! Predicts the undeclared keys of the scripts in a run's queue, so that the run borrows them with its other keys.
//!
//! A job queue's script derives a key from a counter: `jobs:41`, then `jobs:42`. Each such key on another shard would
//! cost a round trip, during which all other scripts on the counter wait.
//!
//! Invariants
//! - A predicted key is optional (`pipeline/borrowing.rs`), so a wrong prediction only locks it for nothing.
//! - Keys are predicted only if each script of the queue's previous run has used the next number. So shards that take
//!   turns on one counter predict nothing.

use crate::transaction::checkout::KeyUse;
use crate::types::numbers::parse_u64;

/// The number of queues that a shard follows. Further ones displace each other.
const SERIES: usize = 16;
/// Longer keys are not predicted.
const MAX_KEY_BYTES: usize = 256;

/// The numbered key of a queue's latest script.
#[derive(Default)]
struct Series {
    queue: u64,
    db: usize,
    prefix: Vec<u8>,
    number: u64,
    /// Whether all scripts of the latest run have continued the series. `None` until one has ended.
    is_consecutive: Option<bool>,
}

#[derive(Default)]
pub(super) struct ReadAhead(Box<[Series; SERIES]>);

impl ReadAhead {
    /// Records the first of a script's undeclared keys that ends with a number.
    pub(super) fn record<'a>(&mut self, queue: u64, mut keys: impl Iterator<Item = KeyUse<'a>>) {
        let series = &mut self.0[queue as usize % SERIES];
        let Some((db, (prefix, number))) = keys.find_map(|key| Some((key.db, split_number(key.name)?))) else { return };
        let is_next = (series.queue, series.db, &series.prefix[..]) == (queue, db, prefix)
            && series.number.checked_add(1) == Some(number);
        series.is_consecutive = Some(is_next && series.is_consecutive != Some(false));
        series.queue = queue;
        series.db = db;
        series.number = number;
        prefix.clone_into(&mut series.prefix);
    }

    /// Begins a run. Calls `f` with the database and the name of the key for each of the queue's next `scripts`.
    pub(super) fn predict(&mut self, queue: u64, scripts: usize, mut f: impl FnMut(usize, &[u8])) {
        let series = &mut self.0[queue as usize % SERIES];
        if series.queue != queue || series.is_consecutive.take() != Some(true) {
            return;
        }
        let mut name = series.prefix.clone();
        for number in (series.number..=u64::MAX).skip(1).take(scripts) {
            name.truncate(series.prefix.len());
            name.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            f(series.db, &name);
        }
    }
}

/// Splits a key before the decimal number at its end. Leading zeros belong to the prefix.
fn split_number(key: &[u8]) -> Option<(&[u8], u64)> {
    let digits =
        key.iter().enumerate().rev().take_while(|(_, byte)| key.len() <= MAX_KEY_BYTES && byte.is_ascii_digit());
    let (at, _) = digits.filter(|(_, byte)| **byte != b'0').last()?;
    Some((&key[..at], parse_u64(&key[at..])?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_numbers_of_one_queue_are_continued() {
        let long = format!("{0}1 {0}2", "k".repeat(MAX_KEY_BYTES));
        for (used, expected) in [
            ("j:7 j:8", "j:9 j:10"),
            ("j:0041 j:0042", "j:0043 j:0044"),
            ("j:7 j:9", ""),
            ("j:7 k:8", ""),
            ("j:7 j:9 j:10", ""),
            ("j:7 other", ""),
            ("18446744073709551613 18446744073709551614", "18446744073709551615"),
            (&long, ""),
        ] {
            let (mut ahead, mut names) = (ReadAhead::default(), Vec::new());
            for (at, name) in used.split(' ').map(str::as_bytes).enumerate() {
                if at == 1 {
                    ahead.predict(1, 2, |_, _| panic!("one number is no series"));
                }
                ahead.record(1, [KeyUse { db: 0, hash: Default::default(), name, changes: true }].into_iter());
            }
            for queue in [1 + SERIES as u64, 1] {
                ahead.predict(queue, 2, |_, name| names.push(name.escape_ascii().to_string()));
            }
            assert_eq!(names.join(" "), expected, "{used}");
        }
    }
}
