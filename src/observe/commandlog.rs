//! COMMANDLOG and SLOWLOG: each shard's command logs, and the replies built by merging them. SLOWLOG shows the log of
//! [`Kind::Slow`]. `shard/pipeline/metrics.rs` adds the entries.
//!
//! Invariants
//! - Entries are stored in logging order, with ascending IDs.
//! - Each [`Kind`] of log has one node-wide ID counter, so IDs are unique across shards and the newest entry has the
//!   highest ID.
//! - An entry holds at most `slowlog-entry-max-argc` arguments, each truncated to `slowlog-entry-max-string-len` bytes
//!   plus a `... (n more bytes)` suffix.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::shrinking::Shrink;
use crate::commands::Error;
use crate::commands::redaction::RedactedArgs;
use crate::resp::Writer;
use crate::types::numbers::parse_i64;

/// The length at which the client name is truncated.
const MAX_NAME_BYTES: usize = 128;
/// The number of entries that SLOWLOG GET returns by default.
const DEFAULT_GET_COUNT: usize = 10;

/// The quantity that a command log measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Microseconds of execution.
    Slow,
    /// Bytes of the request.
    LargeRequest,
    /// Bytes of the reply.
    LargeReply,
}

impl Kind {
    pub(crate) const COUNT: usize = 3;

    pub(crate) fn parse(word: &[u8]) -> Result<Kind, Error> {
        match word.to_ascii_lowercase().as_slice() {
            b"slow" => Ok(Kind::Slow),
            b"large-request" => Ok(Kind::LargeRequest),
            b"large-reply" => Ok(Kind::LargeReply),
            _ => Err(Error::text("ERR type should be one of the following: slow, large-request, large-reply")),
        }
    }
}

/// One logged command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub id: u64,
    pub unix_time_seconds: u64,
    /// The measured value, in the unit of the log's [`Kind`].
    pub value: u64,
    pub args: Vec<Vec<u8>>,
    pub client_addr: String,
    pub client_name: Vec<u8>,
}

/// The client that sent a command, as shown in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    pub addr: &'a str,
    pub name: &'a [u8],
}

/// How much of a command an entry keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryLimits {
    /// The number of arguments, including the note on omitted ones. At least 1.
    pub args: usize,
    pub arg_bytes: usize,
}

impl Default for EntryLimits {
    fn default() -> EntryLimits {
        EntryLimits { args: 32, arg_bytes: 128 }
    }
}

/// One shard's log of the commands that reached a threshold.
#[derive(Debug)]
pub(crate) struct CommandLog {
    entries: VecDeque<Entry>,
    max_len: usize,
    threshold: i64,
    entry_limits: EntryLimits,
    ids: Arc<AtomicU64>,
}

impl CommandLog {
    /// Creates a log. `ids` is the node-wide ID counter. A negative `threshold` logs nothing, and 0 logs everything.
    pub(crate) fn new(ids: Arc<AtomicU64>, threshold: i64, max_len: usize) -> CommandLog {
        CommandLog { entries: VecDeque::new(), max_len, threshold, entry_limits: EntryLimits::default(), ids }
    }

    pub(crate) fn set_threshold(&mut self, threshold: i64) {
        self.threshold = threshold;
    }

    /// Sets the limits for later entries.
    pub(crate) fn set_entry_limits(&mut self, limits: EntryLimits) {
        self.entry_limits = limits;
    }

    pub(crate) fn max_len(&self) -> usize {
        self.max_len
    }

    pub(crate) fn set_max_len(&mut self, max_len: usize) {
        self.max_len = max_len;
        self.trim();
    }

    /// Returns whether a command with this duration or size belongs in the log.
    #[inline]
    pub(crate) fn should_log(&self, value: u64) -> bool {
        self.threshold >= 0 && value >= self.threshold as u64
    }

    /// Logs a command.
    pub(crate) fn push(&mut self, unix_time_seconds: u64, value: u64, args: &RedactedArgs<'_>, sender: Sender<'_>) {
        // Relaxed is enough: the IDs must be unique, but do not synchronize other memory.
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        self.entries.push_back(Entry {
            id,
            unix_time_seconds,
            value,
            args: truncate_arguments(args, self.entry_limits),
            client_addr: sender.addr.to_owned(),
            client_name: truncated(sender.name, MAX_NAME_BYTES),
        });
        self.trim();
    }

    fn trim(&mut self) {
        while self.entries.len() > self.max_len {
            self.entries.pop_front();
        }
        self.entries.shrink_if_sparse();
    }

    pub(crate) fn reset(&mut self) {
        self.entries = VecDeque::new();
    }

    /// Returns a copy of the entries, oldest first, for merging with other shards' logs.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.entries.iter().cloned().collect()
    }
}

fn truncate_arguments(args: &RedactedArgs<'_>, limits: EntryLimits) -> Vec<Vec<u8>> {
    let kept = if args.len() > limits.args { limits.args - 1 } else { args.len() };
    let mut shown: Vec<Vec<u8>> = (0..kept).map(|i| truncated(args.get(i), limits.arg_bytes)).collect();
    if kept < args.len() {
        shown.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    shown
}

/// Truncates an argument to `max_bytes` and appends a note with the number of omitted bytes.
pub(super) fn truncated(arg: &[u8], max_bytes: usize) -> Vec<u8> {
    if arg.len() <= max_bytes {
        return arg.to_vec();
    }
    [&arg[..max_bytes], format!("... ({} more bytes)", arg.len() - max_bytes).as_bytes()].concat()
}

/// Merges the shards' logs into at most `max_len` entries, newest first.
pub(crate) fn merge(logs: impl IntoIterator<Item = Vec<Entry>>, max_len: usize) -> Vec<Entry> {
    let mut merged: Vec<Entry> = logs.into_iter().flatten().collect();
    merged.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.id));
    merged.truncate(max_len);
    merged
}

/// Parses the optional count argument of SLOWLOG GET or COMMANDLOG GET.
pub(crate) fn parse_get_count(count: Option<&[u8]>) -> Result<usize, Error> {
    let Some(count) = count else { return Ok(DEFAULT_GET_COUNT) };
    match parse_i64(count) {
        Some(-1) => Ok(usize::MAX),
        Some(count) if count >= 0 => Ok(count as usize),
        _ => Err(Error::text("ERR count should be greater than or equal to -1")),
    }
}

/// Writes the reply to SLOWLOG GET or COMMANDLOG GET from the merged log of all shards.
pub(crate) fn write_get(out: &mut Writer<'_>, merged: &[Entry], count: usize) {
    let shown = &merged[..count.min(merged.len())];
    out.array(shown.len());
    for entry in shown {
        out.array(6);
        out.int(entry.id as i64);
        out.int(entry.unix_time_seconds as i64);
        out.int(entry.value as i64);
        out.array(entry.args.len());
        for arg in &entry.args {
            out.bulk(arg);
        }
        out.bulk_str(&entry.client_addr);
        out.bulk(&entry.client_name);
    }
}

/// Writes the reply to SLOWLOG LEN or COMMANDLOG LEN from the merged log of all shards.
pub(crate) fn write_len(out: &mut Writer<'_>, merged: &[Entry]) {
    out.int(merged.len() as i64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{OwnedArgs, Proto, written};

    const SENDER: Sender<'static> = Sender { addr: "127.0.0.1:49718", name: b"joe" };

    fn args(words: &[&str]) -> OwnedArgs {
        words.iter().collect()
    }

    fn plain(args: &OwnedArgs) -> RedactedArgs<'_> {
        RedactedArgs::of(None, &args.args())
    }

    #[test]
    fn a_long_client_name_is_trimmed() {
        let mut log = CommandLog::new(Arc::default(), 0, 1);
        log.push(0, 0, &plain(&args(&["ping"])), Sender { name: &[b'n'; 1128], ..SENDER });
        assert_eq!(log.entries()[0].client_name, format!("{}... (1000 more bytes)", "n".repeat(128)).into_bytes());
    }

    #[test]
    fn arguments_are_trimmed_as_redis_trims_them() {
        // Expected values from redis-server 7.0.15 for an MSET with 41 arguments, where each even argument i has 8 * i
        // bytes.
        let words: Vec<String> =
            (0..40).map(|i| if i % 2 == 1 { format!("k{i}") } else { "v".repeat(8 * i) }).collect();
        let command: OwnedArgs = std::iter::once("mset").chain(words.iter().map(String::as_str)).collect();
        let shown = truncate_arguments(&plain(&command), EntryLimits::default());
        assert_eq!(shown.len(), 32);
        assert_eq!(shown[17], "v".repeat(128).into_bytes());
        assert_eq!(shown[19], format!("{}... (16 more bytes)", "v".repeat(128)).into_bytes());
        assert_eq!(shown[31], b"... (10 more arguments)");
        let exact: OwnedArgs = (0..32).map(|i| i.to_string()).collect();
        assert_eq!(truncate_arguments(&plain(&exact), EntryLimits::default())[31], b"31");
    }

    #[test]
    fn commands_at_or_above_the_threshold_are_logged() {
        let mut log = CommandLog::new(Arc::default(), 10_000, 10);
        assert!(!log.should_log(9_999) && log.should_log(10_000));
        log.set_threshold(0);
        assert!(log.should_log(0));
        log.set_threshold(-1);
        assert!(!log.should_log(u64::MAX));
    }

    #[test]
    fn shard_logs_merge_newest_first() {
        let ids = Arc::new(AtomicU64::new(0));
        let (mut a, mut b) = (CommandLog::new(ids.clone(), 0, 3), CommandLog::new(ids, 0, 3));
        for i in 0..10 {
            let log = if i % 3 == 0 { &mut a } else { &mut b };
            log.push(1_000 + i, i, &plain(&args(&["get", "x"])), SENDER);
        }
        let merged = merge([a.entries(), b.entries()], 4);
        assert_eq!(merged.iter().map(|entry| entry.id).collect::<Vec<_>>(), [9, 8, 7, 6]);
        a.set_max_len(1);
        assert_eq!(a.entries().len(), 1);
        a.reset();
        assert!(a.entries().is_empty());
    }

    #[test]
    fn get_parses_its_count_and_formats_entries() {
        assert_eq!(parse_get_count(None), Ok(10));
        assert_eq!(parse_get_count(Some(b"0")), Ok(0));
        assert_eq!(parse_get_count(Some(b"-1")), Ok(usize::MAX));
        for bad in [&b"-2"[..], b"abc", b"", b"1.5", b"9223372036854775808"] {
            let message = parse_get_count(Some(bad)).unwrap_err();
            assert_eq!(message.to_string(), "ERR count should be greater than or equal to -1");
        }
        let mut log = CommandLog::new(Arc::new(AtomicU64::new(5)), 0, 10);
        log.push(1795221926, 18, &plain(&args(&["debug", "jmap"])), SENDER);
        let reply = written(Proto::Resp2, |out| write_get(out, &log.entries(), usize::MAX));
        let expected = "*1\r\n*6\r\n:5\r\n:1795221926\r\n:18\r\n*2\r\n$5\r\ndebug\r\n$4\r\njmap\r\n$15\r\n127.0.0.1:49718\r\n$3\r\njoe\r\n";
        assert_eq!(reply, expected);
    }
}
