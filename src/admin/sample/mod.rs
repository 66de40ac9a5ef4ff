//! The sampler for the web console and `basalt top`: queries a node with ordinary commands and builds a [`Frame`].
//!
//! Invariants
//! - Only [`Sampler::sample`] queries the node, and at most once per interval however often it is called.
//! - The cost of a sample does not grow with the number of keys. Clients are listed only up to a limit.
//! - If a command is rejected, its panel shows the reason and the other panels keep working.
//! - All text from the node passes through [`frame::printable`].
//! - HOTKEYS and SLOWLOG ignore key permissions, so only a user who may read all keys sees their keys and arguments.

mod clients;
mod cluster_groups;
mod commands;
pub(super) mod frame;
mod group;
mod hot;
mod latency;
mod memory;
mod node;
mod problems;

use std::io;
use std::time::{Duration, Instant};

use self::frame::{Frame, Headline, Panel, Point, Row, Topic, printable};
use self::node::InfoSnapshot;
use super::client::{Client, Info, entry, items, pairs};
use crate::resp::reply::Reply;

/// The maximum number of rows in a ranked table, such as the hot keys or the busiest clients.
const MAX_ROWS: usize = 8;
/// The length at which the client of a slow command is truncated.
const MAX_CLIENT_BYTES: usize = 24;
/// The maximum number of samples in the charts.
const MAX_POINTS: usize = 120;
/// The sampling interval grows by one second for each group of this many shards. Large nodes are sampled less often
/// because every sample involves every shard.
const SHARDS_PER_INTERVAL_SECOND: usize = 4;
/// The sampler discards its state after this number of intervals without a sample. Otherwise it would show rates
/// averaged over the whole gap as if they were current.
const MAX_MISSED_SAMPLES: u32 = 15;
/// The number of samples between refreshes of the panel of clients.
const SAMPLES_PER_PANEL_REFRESH: u64 = 5;
/// Reads more entries than [`MAX_ROWS`], because the sampler's own are left out.
const SLOWLOG_COMMAND: [&str; 3] = ["SLOWLOG", "GET", "64"];
const HIDDEN: &str = "(needs %R~*)";
const INFO_COMMAND: [&str; 3] = ["INFO", "default", "commandstats"];
/// The sampler's commands, which would dominate the times of a quiet node.
const OWN_COMMANDS: [&str; 9] = [
    "info",
    "latency|histogram",
    "slowlog|get",
    "hotkeys|get",
    "hotkeys|start",
    "client|list",
    "memory|prefixes",
    "auth",
    "hello",
];

/// Summarises the node's group and its cluster of groups, as far as it has them.
pub(super) fn headlines(info: &Info) -> Vec<Headline> {
    let now = InfoSnapshot::of(info);
    group::headline(&now).into_iter().chain(cluster_groups::headline(&now)).collect()
}

#[derive(Default)]
pub(super) struct Sampler {
    frame: Frame,
    taken: Option<Instant>,
    samples: u64,
    before: Option<InfoSnapshot>,
    latency: latency::Latency,
    hot: hot::HotKeySampler,
    clients: clients::Clients,
    clients_panel: Panel,
    problems: problems::Problems,
}

impl Sampler {
    /// Returns the time to wait between samples.
    pub(super) fn interval(&self) -> Duration {
        let shards = self.before.as_ref().map_or(0, |reading| reading.shards().count());
        Duration::from_secs(shards.div_ceil(SHARDS_PER_INTERVAL_SECOND).max(1) as u64)
    }

    /// Returns the current frame (the console's data), querying the node if the sampling interval has passed. Rates
    /// appear from the second sample. After an error the connection is unusable, but the sampler can continue with a
    /// new one.
    pub(super) fn sample(&mut self, client: &mut Client) -> io::Result<&Frame> {
        match self.taken.map(|taken| taken.elapsed()) {
            Some(age) if age < self.interval() => return Ok(&self.frame),
            Some(age) if age > self.interval() * MAX_MISSED_SAMPLES => *self = Sampler::default(),
            Some(_) | None => {}
        }
        match split_failure(query(client, &INFO_COMMAND))? {
            Ok(info) => self.update(client, InfoSnapshot::of(&Info::of(info)?))?,
            Err(reason) => {
                *self = Sampler::default();
                self.frame.summary.push(reason);
            }
        }
        self.taken = Some(Instant::now());
        Ok(&self.frame)
    }

    fn update(&mut self, client: &mut Client, mut now: InfoSnapshot) -> io::Result<()> {
        if self.before.as_ref().is_some_and(|before| before.text("run_id") != now.text("run_id")) {
            *self = Sampler::default();
        }
        // Increment the sample counter before querying. If one of the periodic queries below breaks the connection, the
        // next sample then does not repeat that query.
        let turn = self.samples;
        self.samples += 1;
        client.errors = 0;
        if turn == 1 || turn.is_multiple_of(SAMPLES_PER_PANEL_REFRESH) {
            self.clients_panel = panel(self.clients.sample(client, &now))?;
        }
        let report = split_failure(query(client, &memory::COMMAND))?;
        let shows_keys = may_read_all_keys(client, report.as_ref().ok())?;
        let [prefixes, largest, types] = match report {
            Ok(report) => memory::panels(&report),
            Err(reason) => [&reason; 3].map(Panel::with_note),
        };
        let mut hot = panel(self.hot.sample(client, &now, turn))?;
        hot.rows.iter_mut().filter(|_| !shows_keys).for_each(|row| row.cells[0] = HIDDEN.into());
        let slow = query(client, &SLOWLOG_COMMAND).map(|log| slow_commands(&log, now.unix_seconds(), shows_keys));
        let slow = panel(slow)?;
        let latency = split_failure(self.latency.sample(client))?;

        let (frame, before) = (&mut self.frame, self.before.as_ref());
        frame.latency_problem = latency.clone().err().unwrap_or_default();
        let latency_us = latency.ok().flatten();
        if let Some(operations) = now.rate(before, "total_commands_processed") {
            frame.history.push(Point {
                unix_ms: (now.unix_seconds() * 1000.0) as u64,
                operations,
                errors: now.rate(before, "total_error_replies").unwrap_or(0.0),
                latency_us,
                memory_bytes: now.number("used_memory"),
                hit_rate: now.hit_rate(before),
            });
            frame.history.drain(..frame.history.len().saturating_sub(MAX_POINTS));
        }
        frame.summary = node::summary(&now);
        frame.problems = self.problems.update(&now, before);
        frame.group = group::headline(&now);
        frame.cluster = cluster_groups::headline(&now);
        frame.stats = node::stats(&now, before, latency_us);
        frame.stats.extend(node::miss_ratios(&now));
        frame.stats.extend(node::tier(&now, before));
        frame.panels = cluster_groups::panels(&now);
        frame.panels.extend(group::members(&now).map(|members| (Topic::Members, members)));
        frame.panels.extend([
            (Topic::Shards, node::shards(&now, before)),
            (Topic::Replication, node::replication(&now)),
            (Topic::Prefixes, prefixes),
            (Topic::LargestKeys, largest),
            (Topic::Memory, types),
            (Topic::Commands, commands::time_by_command(&now, before)),
            (Topic::Slow, slow),
            (Topic::HotKeys, hot),
            (Topic::Clients, self.clients_panel.clone()),
        ]);
        // The refusals of these queries are not the application's errors.
        now.add("total_error_replies", client.errors.into());
        self.before = Some(now);
        Ok(())
    }
}

/// Without a `report` of MEMORY PREFIXES, which older nodes and users lack, asks for a key that only `*` should match.
fn may_read_all_keys(client: &mut Client, report: Option<&Reply>) -> io::Result<bool> {
    Ok(match report {
        Some(report) => number(entry(report, "may-read-all-keys")) > 0.0,
        None => match client.request(&["MEMORY", "USAGE", "\0"])? {
            Reply::Error(text) => text.starts_with("MOVED"),
            _ => true,
        },
    })
}

/// Returns whether a logged command is one of the sampler's. Its CLIENT LIST does not count, because applications
/// send the same words.
fn is_own_query(words: &[&[u8]]) -> bool {
    match words {
        [b"HOTKEYS", ..] | [b"LATENCY", b"HISTOGRAM"] => true,
        _ => words == INFO_COMMAND.map(str::as_bytes) || words == SLOWLOG_COMMAND.map(str::as_bytes),
    }
}

/// Builds the panel of slow commands. The sampler's queries wait for every shard, and would fill it on a busy node.
fn slow_commands(log: &Reply, unix_seconds: f64, shows_keys: bool) -> Panel {
    let row = |entry: &Reply| {
        let [_, time, took, words, address, name, ..] = items(entry) else { return None };
        let mut words: Vec<_> = items(words).iter().map(bulk).collect();
        if is_own_query(&words) {
            return None;
        } else if !shows_keys && words.len() > 1 {
            words = vec![words[0], HIDDEN.as_bytes()];
        }
        let client = frame::printable_up_to(bulk(if bulk(name).is_empty() { address } else { name }), MAX_CLIENT_BYTES);
        let ago = frame::age(unix_seconds - number(time));
        Some(Row::new([printable(words.join(&b' ')), ago, client, frame::microseconds(number(took))]))
    };
    let rows: Vec<Row> = items(log).iter().filter_map(row).take(MAX_ROWS).collect();
    let note = match (items(log).is_empty(), rows.is_empty()) {
        (true, _) => "The slow log is empty",
        (false, true) => "The newest entries are all this view's own queries",
        (false, false) => "newest first",
    };
    Panel { note: note.into(), rows }
}

enum Failure {
    /// An error reply, escaped for printing.
    Refused(String),
    Disconnected(io::Error),
}

fn query<A: AsRef<[u8]>>(client: &mut Client, words: &[A]) -> Result<Reply, Failure> {
    match client.request(words).map_err(Failure::Disconnected)? {
        Reply::Error(reason) => Err(Failure::Refused(printable(reason))),
        reply => Ok(reply),
    }
}

/// Separates the two kinds of failure. The outer error is a connection error, which aborts the sample. The inner error
/// is an error reply, which is shown in a panel.
fn split_failure<T>(result: Result<T, Failure>) -> io::Result<Result<T, String>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Failure::Refused(reason)) => Ok(Err(reason)),
        Err(Failure::Disconnected(error)) => Err(error),
    }
}

fn panel(result: Result<Panel, Failure>) -> io::Result<Panel> {
    Ok(split_failure(result)?.unwrap_or_else(Panel::with_note))
}

// These accessors return an empty slice or zero if the reply has a different type.

fn bulk(reply: &Reply) -> &[u8] {
    if let Reply::Bulk(bytes) = reply { bytes } else { &[] }
}

fn number(reply: &Reply) -> f64 {
    if let Reply::Int(number) = reply {
        *number as f64
    } else {
        reply.text().and_then(|text| text.parse().ok()).unwrap_or(0.0)
    }
}

/// A line of `name=value` pairs, and the separator between pairs.
#[derive(Clone, Copy)]
struct Fields<'a>(&'a str, char);

impl<'a> Fields<'a> {
    fn text(self, name: &str) -> &'a str {
        self.0.split(self.1).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    fn number(self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_panel(commands: &[&[&str]]) -> Panel {
        let logged = |words: &&[&str]| {
            let words = words.iter().map(|word| Reply::Bulk(word.as_bytes().to_vec())).collect();
            Reply::Array(vec![
                Reply::Int(0),
                Reply::Int(1),
                Reply::Int(20_000),
                Reply::Array(words),
                Reply::Null,
                Reply::Null,
            ])
        };
        slow_commands(&Reply::Array(commands.iter().map(logged).collect()), 2.0, true)
    }

    #[test]
    fn the_samplers_own_queries_are_not_listed_as_slow() {
        let mut commands: Vec<&[&str]> = vec![&INFO_COMMAND[..]; MAX_ROWS];
        commands.push(&SLOWLOG_COMMAND);
        commands.push(&["HOTKEYS", "GET"]);
        commands.push(&["LATENCY", "HISTOGRAM"]);
        assert_eq!(slow_panel(&[&["SCAN", "7", "COUNT", "1000000", "TYPE", "set"]]).rows.len(), 1);
        assert!(slow_panel(&commands).note.contains("own queries"));
        commands.resize(3 * MAX_ROWS, &["INFO", "server"]);
        let rows = slow_panel(&commands).rows;
        assert_eq!(rows.iter().map(|row| row.cells[0].as_str()).collect::<Vec<_>>(), ["INFO server"; MAX_ROWS]);
    }
}
