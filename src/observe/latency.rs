//! One shard's latency monitor: records events that took at least `latency-monitor-threshold`.
//!
//! Invariants
//! - An event keeps only the worst sample of each second, and only the latest [`HISTORY_LEN`] samples.
//! - An event's samples are in time order.
//!
//! Every LATENCY reply is built from the monitors of all shards, combined by [`LatencyMonitor::merge`].

use std::collections::VecDeque;

use super::histogram::Histogram;
use super::latency_report::graph;
use super::stats::CommandStats;
use crate::base::sort::IndirectSort;
use crate::commands::Error;
use crate::resp::Writer;

/// The maximum number of samples per event.
pub(crate) const HISTORY_LEN: usize = 160;

/// The worst latency within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub unix_time_seconds: u64,
    pub latency_ms: u64,
}

/// The latency history of one event type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// `command`, `fast-command`, `expire-cycle`, `eviction-cycle`, ...
    pub name: &'static str,
    /// The worst latency since start-up or LATENCY RESET, even if its sample has left the history.
    pub max_ms: u64,
    samples: VecDeque<Sample>,
}

impl Event {
    /// Iterates over the samples, oldest first. There is always at least one.
    pub(crate) fn samples(&self) -> impl ExactSizeIterator<Item = Sample> {
        self.samples.iter().copied()
    }

    pub(crate) fn latest(&self) -> Sample {
        self.samples.back().copied().unwrap_or(Sample { unix_time_seconds: 0, latency_ms: self.max_ms })
    }

    fn add(&mut self, sample: Sample) {
        self.max_ms = self.max_ms.max(sample.latency_ms);
        match self.samples.back_mut() {
            Some(last) if last.unix_time_seconds == sample.unix_time_seconds => {
                last.latency_ms = last.latency_ms.max(sample.latency_ms);
            }
            _ => {
                self.samples.push_back(sample);
                if self.samples.len() > HISTORY_LEN {
                    self.samples.pop_front();
                }
            }
        }
    }

    fn merge(&mut self, other: &Event) {
        let mut all: Vec<Sample> = self.samples.drain(..).chain(other.samples()).collect();
        all.indirect_sort_by_key(|sample| sample.unix_time_seconds);
        all.into_iter().for_each(|sample| self.add(sample));
        self.max_ms = self.max_ms.max(other.max_ms);
    }
}

/// The latency events of one shard, or of all shards after merging.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LatencyMonitor {
    threshold_ms: u64,
    events: Vec<Event>,
}

impl LatencyMonitor {
    /// Creates a monitor. `threshold_ms` is the value of `latency-monitor-threshold`, and 0 disables the monitor.
    pub(crate) fn new(threshold_ms: u64) -> LatencyMonitor {
        LatencyMonitor { threshold_ms, events: Vec::new() }
    }

    /// Applies a new `latency-monitor-threshold`.
    pub(crate) fn set_threshold_ms(&mut self, threshold_ms: u64) {
        self.threshold_ms = threshold_ms;
    }

    pub(crate) fn threshold_ms(&self) -> u64 {
        self.threshold_ms
    }

    /// Records a sample for `event` if its latency reaches the threshold.
    #[inline]
    pub(crate) fn observe(&mut self, event: &'static str, unix_time_seconds: u64, latency_ms: u64) {
        if self.threshold_ms != 0 && latency_ms >= self.threshold_ms {
            self.add(event, Sample { unix_time_seconds, latency_ms });
        }
    }

    #[cold]
    fn add(&mut self, name: &'static str, sample: Sample) {
        self.entry(name).add(sample);
    }

    fn entry(&mut self, name: &'static str) -> &mut Event {
        let index = self.events.iter().position(|event| event.name == name).unwrap_or_else(|| {
            self.events.push(Event { name, max_ms: 0, samples: VecDeque::new() });
            self.events.len() - 1
        });
        &mut self.events[index]
    }

    pub(crate) fn events(&self) -> &[Event] {
        &self.events
    }

    /// Finds an event by its case-sensitive name.
    pub(crate) fn event(&self, name: &[u8]) -> Option<&Event> {
        self.events.iter().find(|event| event.name.as_bytes() == name)
    }

    /// Adds the events of another shard.
    pub(crate) fn merge(&mut self, other: &LatencyMonitor) {
        self.threshold_ms = self.threshold_ms.max(other.threshold_ms);
        for event in &other.events {
            self.entry(event.name).merge(event);
        }
    }

    /// Implements LATENCY RESET: removes the named events, ignoring case, or all events if `names` is empty. Returns
    /// the removed names.
    pub(crate) fn reset<'a>(&mut self, names: impl IntoIterator<Item = &'a [u8]>) -> Vec<&'static str> {
        let names: Vec<&[u8]> = names.into_iter().collect();
        let hit = |event: &Event| {
            names.is_empty() || names.iter().any(|name| event.name.as_bytes().eq_ignore_ascii_case(name))
        };
        let (gone, kept): (Vec<Event>, Vec<Event>) = self.events.drain(..).partition(hit);
        self.events = kept;
        gone.into_iter().map(|event| event.name).collect()
    }
}

/// Returns the reply to LATENCY RESET: the number of distinct events that the shards removed.
pub(crate) fn count_distinct_reset_events(forgotten: impl IntoIterator<Item = Vec<&'static str>>) -> i64 {
    let mut names: Vec<&str> = forgotten.into_iter().flatten().collect();
    names.sort_unstable();
    names.dedup();
    names.len() as i64
}

/// Writes the reply to LATENCY HISTORY.
pub(crate) fn write_history(out: &mut Writer<'_>, monitor: &LatencyMonitor, event: &[u8]) {
    let Some(event) = monitor.event(event) else { return out.array(0) };
    out.array(event.samples().len());
    for sample in event.samples() {
        out.array(2);
        out.int(sample.unix_time_seconds as i64);
        out.int(sample.latency_ms as i64);
    }
}

/// Writes the reply to LATENCY LATEST.
pub(crate) fn write_latest(out: &mut Writer<'_>, monitor: &LatencyMonitor) {
    out.array(monitor.events().len());
    for event in monitor.events() {
        out.array(4);
        out.bulk_str(event.name);
        out.int(event.latest().unix_time_seconds as i64);
        out.int(event.latest().latency_ms as i64);
        out.int(event.max_ms as i64);
    }
}

/// Writes the reply to LATENCY GRAPH.
pub(crate) fn write_graph(
    out: &mut Writer<'_>,
    monitor: &LatencyMonitor,
    event: &[u8],
    unix_time_seconds: u64,
) -> Result<(), Error> {
    let Some(found) = monitor.event(event) else {
        return Err(Error::concat(&[b"ERR No samples available for event '", event, b"'"]));
    };
    out.verbatim(&graph(found, unix_time_seconds));
    Ok(())
}

/// Writes the reply to LATENCY HISTOGRAM for the `wanted` commands and their subcommands, or for all commands if
/// `wanted` is empty. `names` holds the full command names (`config|get`), indexed by command ID.
pub(crate) fn write_histogram(out: &mut Writer<'_>, names: &[String], stats: &[CommandStats], wanted: &[&[u8]]) {
    let called = || names.iter().zip(stats).filter(|(_, stats)| !stats.latency.is_empty());
    let shown: Vec<(&String, &CommandStats)> = if wanted.is_empty() {
        called().collect()
    } else {
        wanted.iter().flat_map(|wanted| called().filter(|(name, _)| matches_command(name, wanted))).collect()
    };
    out.map(shown.len());
    for (name, stats) in shown {
        out.bulk_str(name);
        write_distribution(out, &stats.latency);
    }
}

/// Returns whether `name` is the command `wanted` or one of its subcommands.
fn matches_command(name: &str, wanted: &[u8]) -> bool {
    let name = name.as_bytes();
    name.len() >= wanted.len()
        && name[..wanted.len()].eq_ignore_ascii_case(wanted)
        && matches!(name.get(wanted.len()), None | Some(b'|'))
}

fn write_distribution(out: &mut Writer<'_>, latency: &Histogram) {
    let steps = latency.cumulative_micros();
    out.map(2);
    out.bulk_str("calls");
    out.int(latency.total() as i64);
    out.bulk_str("histogram_usec");
    out.map(steps.len());
    for (edge_us, calls) in steps {
        out.int(edge_us as i64);
        out.int(calls as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::stats::{CallResult, ShardStats};
    use crate::resp::{Proto, written};

    #[test]
    fn history_is_bounded_and_keeps_one_sample_per_second() {
        let mut monitor = LatencyMonitor::new(5);
        monitor.observe("command", 100, 4);
        assert!(monitor.events().is_empty());
        monitor.observe("command", 100, 20);
        monitor.observe("command", 100, 7);
        monitor.observe("command", 101, 6);
        let event = monitor.event(b"command").unwrap();
        assert_eq!((event.samples().len(), event.max_ms, event.latest().latency_ms), (2, 20, 6));
        for second in 0..200 {
            monitor.observe("command", 1_000 + second, 10);
        }
        let event = monitor.event(b"command").unwrap();
        assert_eq!((event.samples().len(), event.max_ms), (HISTORY_LEN, 20));
        assert_eq!(event.samples().next().map(|sample| sample.unix_time_seconds), Some(1_040));
        let mut off = LatencyMonitor::new(0);
        off.observe("command", 1, 1_000);
        assert!(off.events().is_empty());
    }

    #[test]
    fn monitors_of_shards_are_merged() {
        let (mut a, mut b) = (LatencyMonitor::new(1), LatencyMonitor::new(1));
        a.observe("command", 10, 5);
        a.observe("command", 12, 9);
        b.observe("command", 11, 3);
        b.observe("command", 12, 30);
        b.observe("expire-cycle", 12, 2);
        a.merge(&b);
        assert_eq!(
            written(Proto::Resp2, |out| write_history(out, &a, b"command")),
            "*3\r\n*2\r\n:10\r\n:5\r\n*2\r\n:11\r\n:3\r\n*2\r\n:12\r\n:30\r\n"
        );
        assert_eq!(
            written(Proto::Resp2, |out| write_latest(out, &a)),
            "*2\r\n*4\r\n$7\r\ncommand\r\n:12\r\n:30\r\n:30\r\n*4\r\n$12\r\nexpire-cycle\r\n:12\r\n:2\r\n:2\r\n"
        );
        assert_eq!(written(Proto::Resp2, |out| write_history(out, &a, b"COMMAND")), "*0\r\n");
    }

    #[test]
    fn reset_counts_an_event_once() {
        let (mut a, mut b) = (LatencyMonitor::new(1), LatencyMonitor::new(1));
        a.observe("command", 10, 5);
        b.observe("command", 10, 5);
        b.observe("fast-command", 10, 5);
        let named = || [&b"COMMAND"[..], b"nope"];
        assert_eq!(count_distinct_reset_events([a.reset(named()), b.reset(named())]), 1);
        assert_eq!(count_distinct_reset_events([a.reset([]), b.reset([])]), 1);
        assert!(b.events().is_empty());
    }

    #[test]
    fn latency_histogram_replies_list_the_requested_commands() {
        let names: Vec<String> = ["config|get", "config", "set", "get", "getdel"].map(String::from).to_vec();
        let mut stats = ShardStats::new(names.len());
        stats.record_call(0, 270_000, CallResult::Ok);
        stats.record_call(2, 6_000, CallResult::Ok);
        stats.record_call(2, 20_000, CallResult::Ok);
        let write =
            |wanted: &[&[u8]], proto| written(proto, |out| write_histogram(out, &names, stats.commands(), wanted));
        assert_eq!(
            write(&[b"SET"], Proto::Resp3),
            "%1\r\n$3\r\nset\r\n%2\r\n$5\r\ncalls\r\n:2\r\n$14\r\nhistogram_usec\r\n%2\r\n:8\r\n:1\r\n:33\r\n:2\r\n"
        );
        assert_eq!(
            write(&[b"config", b"nope", b"get"], Proto::Resp2),
            "*2\r\n$10\r\nconfig|get\r\n*4\r\n$5\r\ncalls\r\n:1\r\n$14\r\nhistogram_usec\r\n*2\r\n:528\r\n:1\r\n"
        );
        assert!(write(&[], Proto::Resp3).starts_with("%2\r\n"));
        assert_eq!(write(&[b"nope"], Proto::Resp3), "%0\r\n");
    }

    #[test]
    fn a_graph_needs_samples() {
        let nothing = written(Proto::Resp2, |out| {
            let result = write_graph(out, &LatencyMonitor::new(1), b"x", 0);
            assert_eq!(result.unwrap_err().to_string(), "ERR No samples available for event 'x'");
        });
        assert_eq!(nothing, "");
    }
}
