//! One shard's part of the estimate: collects the events of sampled keys, and reports them to the estimator.

use std::sync::Arc;

use super::estimator::{Estimator, Overhead, Report, Settings};
use super::miniature::{Key, Value};
use super::model::{Access, Event};
use crate::base::clock::Now;
use crate::keyspace::Keyspace;
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::KeyHash;

/// Events per report. They share the cost of the lock, and take too little time to delay a client.
const BATCH_EVENTS: usize = 32;
/// The most events that wait for a busy estimator. Later ones are lost, which affects all simulated sizes alike.
pub(super) const MAX_WAITING_EVENTS: usize = 256;
/// A key's share of the table, on average.
const TABLE_BYTES_PER_KEY: usize = 12;

#[derive(Debug, Default)]
pub(in crate::keyspace) struct Recorder {
    /// Keys with a hash below this are sampled. 0 while the estimate is off.
    threshold: u64,
    /// `None` until the estimate is first turned on.
    link: Option<Box<Link>>,
}

#[derive(Debug)]
struct Link {
    estimator: Arc<Estimator>,
    settings: Option<Settings>,
    overhead: Overhead,
    events: Vec<Event>,
    reported: Totals,
}

/// The shard's counters, of which the estimator gets the changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    hits: u64,
    misses: u64,
    keys: i64,
}

impl Recorder {
    #[inline]
    pub(in crate::keyspace) fn is_on(&self) -> bool {
        self.threshold != 0
    }

    #[inline]
    pub(in crate::keyspace) fn samples(&self, hash: KeyHash) -> bool {
        hash.hash < self.threshold
    }

    /// Notes that a database has lost all its keys.
    pub(in crate::keyspace) fn record_flush(&mut self, db: usize) {
        if self.is_on() {
            self.push(Event { key: Key { hash: 0, db: db as u16 }, access: Access::Flush, now_ms: 0 });
        }
    }

    /// Notes that the shard's hits and misses start from 0 again.
    pub(in crate::keyspace) fn reset_stats(&mut self) {
        if let Some(link) = &mut self.link {
            (link.reported.hits, link.reported.misses) = (0, 0);
            link.events.retain(|event| !matches!(event.access, Access::Hit(_) | Access::Miss));
            link.estimator.reset();
        }
    }

    /// Returns whether a report is due.
    fn push(&mut self, event: Event) -> bool {
        let Some(link) = &mut self.link else { return false };
        let is_full = link.events.len() >= MAX_WAITING_EVENTS;
        let is_write = |event: &Event| matches!(event.access, Access::Write(_));
        match link.events.last_mut() {
            // Several steps that build one value, such as HSET and EXPIRE, are one use of the key.
            Some(last) if last.key == event.key && is_write(last) && is_write(&event) => *last = event,
            _ if is_full => {}
            _ => link.events.push(event),
        }
        link.events.len() >= BATCH_EVENTS
    }

    #[cfg(test)]
    pub(super) fn waiting_events(&self) -> usize {
        self.link.as_ref().map_or(0, |link| link.events.len())
    }
}

/// The state of a key, as far as the estimate needs it. `None` means that the key is absent.
#[derive(Clone, Copy)]
pub(in crate::keyspace) struct Found(Option<Value>);

impl Found {
    /// The estimate runs on the steady clock, so this converts the key's expiry.
    pub(in crate::keyspace) fn of(entry: Option<&Entry>, now: Now) -> Found {
        let expiry = entry.and_then(Entry::expire_at_ms).map(|at_ms| now.steady_ms_at(at_ms));
        Found(entry.map(|entry| Value::new(entry.heap_bytes() + TABLE_BYTES_PER_KEY, expiry)))
    }
}

impl Keyspace {
    /// Applies the settings, where `None` turns the estimate off, and reports what has happened since the last report.
    /// Call it regularly, and whenever the settings change.
    pub fn update_estimator(
        &mut self,
        estimator: &Arc<Estimator>,
        settings: Option<Settings>,
        overhead: Overhead,
        now_ms: u64,
    ) {
        if settings.is_none() && self.recorder.link.is_none() {
            return;
        }
        let link = self.recorder.link.get_or_insert_with(|| {
            let (estimator, events, reported) = (estimator.clone(), Vec::new(), Totals::default());
            Box::new(Link { estimator, settings: None, overhead, events, reported })
        });
        link.overhead = overhead;
        if link.settings != settings {
            (link.settings, link.events) = (settings, Vec::new());
            (link.reported.hits, link.reported.misses) = (self.stats.hits, self.stats.misses);
            self.recorder.threshold = estimator.configure(settings);
        }
        self.report_to_estimator(now_ms);
    }

    /// Records a read of a sampled key.
    pub(in crate::keyspace) fn record_read(&mut self, db: usize, hash: KeyHash, found: Found, now_ms: u64) {
        self.record(db, hash, found.0.map_or(Access::Miss, Access::Hit), now_ms);
    }

    /// Records the state of a sampled key after a write or a deletion.
    pub(in crate::keyspace) fn record_write(&mut self, db: usize, hash: KeyHash, found: Found, now_ms: u64) {
        self.record(db, hash, found.0.map_or(Access::Delete, Access::Write), now_ms);
    }

    fn record(&mut self, db: usize, hash: KeyHash, access: Access, now_ms: u64) {
        if self.recorder.push(Event { key: Key { hash: hash.hash, db: db as u16 }, access, now_ms }) {
            self.report_to_estimator(now_ms);
        }
    }

    fn report_to_estimator(&mut self, now_ms: u64) {
        let Some(link) = self.recorder.link.as_mut().filter(|link| link.settings.is_some()) else { return };
        let keys = self.tables[..self.used_databases].iter().map(|table| table.len() as i64).sum();
        let totals = Totals { hits: self.stats.hits, misses: self.stats.misses, keys };
        // An idle shard leaves the lock alone, unless it has met the estimator while that was stopped.
        if totals == link.reported && link.events.is_empty() && self.recorder.threshold != 0 {
            return;
        }
        let report = Report {
            events: &link.events,
            // A read that will run again takes its lookups back.
            hits: totals.hits.saturating_sub(link.reported.hits),
            misses: totals.misses.saturating_sub(link.reported.misses),
            added_keys: totals.keys - link.reported.keys,
            overhead: link.overhead,
            now_ms,
        };
        if let Some(threshold) = link.estimator.try_apply(&report) {
            (self.recorder.threshold, link.reported) = (threshold, totals);
            link.events.clear();
            link.events.shrink_to(BATCH_EVENTS);
        }
    }
}
