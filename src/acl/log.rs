//! ACL LOG: recent denials, up to `acllog-max-len`, with identical denials merged into one entry.
//!
//! Each shard has its own log, so recording a denial needs no cross-shard traffic. ACL LOG merges the shards' logs into
//! the node's log.

use std::collections::VecDeque;

use super::check::{Denial, Reason};
use super::limits::{GROUPED_ENTRIES, GROUPED_WITHIN_US};
use crate::base::clock;
use crate::base::sort::IndirectSort;
use crate::resp::Writer;

/// The context in which the denied command ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Multi,
    Script,
}

/// The time of a denial. The steady clock orders and ages the entries, and the Unix time is only shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    steady_us: u64,
    unix_ms: u64,
}

struct Entry {
    id: u64,
    denial: Denial,
    context: Context,
    count: u64,
    /// The most recently denied client, in CLIENT LIST format.
    client: String,
    created: Moment,
    updated: Moment,
    /// The value of `acllog-max-len` when the entry was recorded. Adding the entry truncates the log to this length.
    /// So, as in Redis, a changed `acllog-max-len` takes effect at the next denial.
    max_len: usize,
    /// While shards' logs are being merged, the index of the log that this entry came from. Two entries from the same
    /// log are never combined.
    source: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Log {
    /// The entries, newest first.
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl Log {
    pub(crate) fn record(&mut self, denial: Denial, context: Context, client: String, max_len: usize) {
        let now = Moment { steady_us: clock::steady_us(), unix_ms: clock::unix_ms() };
        self.add(Entry { id: 0, denial, context, count: 1, client, created: now, updated: now, max_len, source: None });
    }

    fn add(&mut self, mut new: Entry) {
        let like = self.entries.iter().take(GROUPED_ENTRIES).position(|old| {
            let is_recent = new.created.steady_us.saturating_sub(old.updated.steady_us) <= GROUPED_WITHIN_US;
            let stays_apart = new.source.is_some() && new.source == old.source;
            is_recent && !stays_apart && old.context == new.context && old.denial == new.denial
        });
        if let Some(old) = like.and_then(|index| self.entries.remove(index)) {
            new = Entry { id: old.id, count: old.count + new.count, created: old.created.min(new.created), ..new };
        } else {
            new.id = self.next_id;
            self.next_id += 1;
        }
        let max_len = new.max_len;
        self.entries.push_front(new);
        self.entries.truncate(max_len);
    }

    /// Merges the entries of the shards' `logs` into this log in time order. The next entry ID also advances by the
    /// number of entries that `logs` had already dropped.
    pub(crate) fn merge_from(&mut self, logs: Vec<Log>) {
        self.next_id += logs.iter().map(|log| log.next_id - log.entries.len() as u64).sum::<u64>();
        let mut entries = Vec::new();
        for (index, log) in logs.into_iter().enumerate() {
            entries.extend(log.entries.into_iter().rev().map(|entry| Entry { source: Some(index), ..entry }));
        }
        entries.indirect_sort_by_key(|entry| entry.updated.steady_us);
        entries.into_iter().for_each(|entry| self.add(entry));
        self.entries.iter_mut().for_each(|entry| entry.source = None);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Writes the reply to ACL LOG.
    pub(crate) fn write(&self, out: &mut Writer<'_>, count: usize) {
        let now_us = clock::steady_us();
        out.array(self.entries.len().min(count));
        self.entries.iter().take(count).for_each(|entry| entry.write(out, now_us));
    }
}

impl Entry {
    fn write(&self, out: &mut Writer<'_>, now_us: u64) {
        out.map(10);
        out.bulk_str("count");
        out.int(self.count as i64);
        out.bulk_str("reason");
        out.bulk_str(match self.denial.reason {
            Reason::Database => "database",
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Auth => "auth",
            Reason::TlsCertificate => "tls-cert",
        });
        out.bulk_str("context");
        out.bulk_str(match self.context {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Script => "lua",
        });
        out.bulk_str("object");
        out.bulk(&self.denial.object);
        out.bulk_str("username");
        out.bulk(&self.denial.user);
        out.bulk_str("age-seconds");
        out.double((now_us.saturating_sub(self.updated.steady_us) / 1000) as f64 / 1000.0);
        out.bulk_str("client-info");
        out.bulk_str(&self.client);
        out.bulk_str("entry-id");
        out.int(self.id as i64);
        out.bulk_str("timestamp-created");
        out.int(self.created.unix_ms as i64);
        out.bulk_str("timestamp-last-updated");
        out.int(self.updated.unix_ms as i64);
    }
}
