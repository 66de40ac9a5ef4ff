//! The parts of a console frame that come from INFO: headline statistics, shards and replication.

use std::collections::BTreeMap;

use super::frame::{Panel, Row, Stat, age, bytes, count, microseconds, percent, printable, share};
use super::{Fields, Info};
use crate::base::version::Version;

/// The CPU utilization above which a shard is highlighted.
const CPU_ALARM_THRESHOLD: f64 = 0.9;
/// The lag above which a replica is highlighted. Replicas normally acknowledge every second.
pub(super) const LAG_ALARM_SECONDS: f64 = 3.0;
const MISSING_VALUE_TEXT: &str = "–";

/// One reply to INFO. Missing fields read as empty or zero.
pub(super) struct InfoSnapshot(BTreeMap<String, String>);

impl InfoSnapshot {
    pub(super) fn of(info: &Info) -> InfoSnapshot {
        InfoSnapshot(info.fields().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or_default()
    }

    pub(super) fn add(&mut self, name: &str, amount: f64) {
        self.0.insert(name.into(), (self.number(name) + amount).to_string());
    }

    pub(super) fn unix_seconds(&self) -> f64 {
        self.number("server_time_usec") / 1e6
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = Fields<'_>> {
        self.numbered_lines("shard")
    }

    pub(super) fn shard_of(&self, slot: u16) -> String {
        let owner = |run: &str| {
            let (slots, shard) = run.split_once('=')?;
            (slot <= slots.rsplit('-').next()?.parse().ok()?).then(|| shard.to_owned())
        };
        format_or_dash(self.text("slot_map").split(',').find_map(owner), |shard| shard)
    }

    /// Iterates over the databases, giving the index and key count of each.
    pub(super) fn databases(&self) -> impl Iterator<Item = (u32, f64)> {
        let index = |name: &str| name.strip_prefix("db")?.parse().ok();
        self.0.iter().filter_map(move |(name, line)| Some((index(name)?, Fields(line, ',').number("keys"))))
    }

    /// Returns the increase of a counter per second.
    pub(super) fn rate(&self, before: Option<&InfoSnapshot>, name: &str) -> Option<f64> {
        self.per_second(before?, self.number(name) - before?.number(name))
    }

    /// Returns the increase per second of one counter in a field such as `cmdstat_get`, or 0 if it is unknown.
    pub(super) fn rate_in_line(&self, before: Option<&InfoSnapshot>, name: &str, counter: &str) -> f64 {
        let value = |info: &InfoSnapshot| Fields(info.text(name), ',').number(counter);
        before.and_then(|before| self.per_second(before, value(self) - value(before))).unwrap_or(0.0)
    }

    pub(super) fn names_after(&self, prefix: &'static str) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(move |name| name.strip_prefix(prefix))
    }

    pub(super) fn hit_rate(&self, before: Option<&InfoSnapshot>) -> Option<f64> {
        let (hits, misses) = (self.rate(before, "keyspace_hits")?, self.rate(before, "keyspace_misses")?);
        (hits + misses > 0.0).then(|| share(hits, hits + misses))
    }

    /// Converts a counter's `growth` since `before` to a rate per second. Returns `None` if the counter was reset or
    /// the clock went backwards.
    fn per_second(&self, before: &InfoSnapshot, growth: f64) -> Option<f64> {
        let seconds = self.unix_seconds() - before.unix_seconds();
        (seconds > 0.0 && growth >= 0.0).then(|| growth / seconds)
    }

    fn line(&self, prefix: &str, index: usize) -> Option<Fields<'_>> {
        self.0.get(&format!("{prefix}{index}")).map(|line| Fields(line, ','))
    }

    pub(super) fn numbered_lines(&self, prefix: &'static str) -> impl Iterator<Item = Fields<'_>> {
        (0..).map_while(move |index| self.line(prefix, index))
    }

    fn is_replica(&self) -> bool {
        self.text("role") == "slave"
    }

    fn role(&self) -> &str {
        match self.text("role") {
            "master" => "primary",
            "slave" => "replica",
            _ => self.text("redis_mode"),
        }
    }
}

pub(super) fn format_or_dash<T>(value: Option<T>, format: impl Fn(T) -> String) -> String {
    value.map_or(MISSING_VALUE_TEXT.into(), format)
}

pub(super) fn summary(now: &InfoSnapshot) -> Vec<String> {
    let version = Version {
        number: now.text("basalt_version"),
        commit: now.text("redis_git_sha1"),
        is_dirty: now.text("redis_git_dirty") == "1",
    };
    let facts = [
        format!("{} on port {}", now.role(), now.text("tcp_port")),
        if version.number.is_empty() { "not a Basalt node".to_owned() } else { format!("version {version}") },
        now.text("multiplexing_api").to_owned(),
        format!("up {}", age(now.number("uptime_in_seconds"))),
    ];
    facts.map(printable).into()
}

pub(super) fn stats(now: &InfoSnapshot, before: Option<&InfoSnapshot>, latency_us: Option<[u64; 3]>) -> Vec<Stat> {
    let rate = |name| now.rate(before, name);
    let latency = |rank: usize| format_or_dash(latency_us, |bounds| microseconds(bounds[rank] as f64));
    let limit = now.number("maxmemory");
    let figure = |label, value, detail| Stat { label, value, detail };
    vec![
        figure(
            "Operations/s",
            format_or_dash(rate("total_commands_processed"), count),
            format!("{} errors/s", format_or_dash(rate("total_error_replies"), count)),
        ),
        figure("Latency p99", latency(1), format!("median {}", latency(0))),
        figure(
            "Hit rate",
            format_or_dash(now.hit_rate(before), percent),
            format!("{} misses/s", format_or_dash(rate("keyspace_misses"), count)),
        ),
        figure(
            "Memory",
            bytes(now.number("used_memory")),
            if limit > 0.0 { format!("of {}", bytes(limit)) } else { "no limit".into() },
        ),
        figure(
            "Keys",
            count(now.databases().map(|(_, keys)| keys).sum()),
            format!("{} evicted/s", format_or_dash(rate("evicted_keys"), count)),
        ),
        figure(
            "Clients",
            count(now.number("connected_clients")),
            format!("{} blocked", count(now.number("blocked_clients"))),
        ),
    ]
}

/// Returns the figures of the SSD tier, if the node has one.
pub(super) fn tier(now: &InfoSnapshot, before: Option<&InfoSnapshot>) -> Vec<Stat> {
    if now.text("tier_size_bytes").is_empty() {
        return Vec::new();
    }
    let rate = |name| now.rate(before, name);
    let ratio = |part, whole| Some(rate(part)? / rate(whole).filter(|whole| *whole > 0.0)?);
    let figure = |label, value, detail| Stat { label, value, detail };
    vec![
        figure(
            "SSD tier",
            bytes(now.number("tier_used_bytes")),
            format!("of {}", bytes(now.number("tier_size_bytes"))),
        ),
        figure(
            "Hits from SSD",
            format_or_dash(ratio("tier_hits", "keyspace_hits").map(|share| share.min(1.0)), percent),
            format!("{} per read", format_or_dash(ratio("tier_read_usec", "tier_reads"), microseconds)),
        ),
        figure(
            "SSD writes/s",
            format_or_dash(rate("tier_written_bytes"), bytes),
            format!("{} in all", bytes(now.number("tier_written_bytes"))),
        ),
    ]
}

/// Returns the miss ratios at half, the same and twice `maxmemory`, or nothing if the node does not estimate them.
pub(super) fn miss_ratios(now: &InfoSnapshot) -> Vec<Stat> {
    if !["collecting", "ready"].contains(&now.text("miss_ratio_estimate")) {
        return Vec::new();
    }
    let figure = |(label, field, how, factor): (_, _, _, f64)| {
        let ratio = now.text(field).parse().ok();
        let size = bytes(now.number("maxmemory") * factor);
        let detail = if ratio.is_some() { format!("{how} {size}") } else { "too few reads".into() };
        Stat { label, value: format_or_dash(ratio, percent), detail }
    };
    let sizes = [
        ("Misses, half", "estimated_miss_ratio_half_maxmemory", "est. at", 0.5),
        ("Misses, now", "recent_miss_ratio", "at", 1.0),
        ("Misses, 2x", "estimated_miss_ratio_double_maxmemory", "est. at", 2.0),
    ];
    sizes.map(figure).into()
}

/// Builds the panel of shards. The first `active_shards` of them are active.
pub(super) fn shards(now: &InfoSnapshot, before: Option<&InfoSnapshot>) -> Panel {
    let all = now.shards().count();
    if all == 0 {
        return Panel::with_note("This server reports no shards");
    }
    let active = now.text("active_shards").parse().unwrap_or(all);
    let row = |(index, shard): (usize, Fields<'_>)| {
        let rate = |name| now.per_second(before?, shard.number(name) - before?.line("shard", index)?.number(name));
        let load = rate("cpu_usec").map(|used| share(used, 1e6));
        let (clients, keys) = (count(shard.number("connections")), count(shard.number("keys")));
        let is_active = index < active;
        let name = if is_active { index.to_string() } else { format!("{index} inactive") };
        let cells = [name, clients, keys, format_or_dash(rate("commands"), count), format_or_dash(load, percent)];
        let bar = is_active.then(|| load.unwrap_or(0.0));
        Row { bar, is_alarming: load > Some(CPU_ALARM_THRESHOLD), ..Row::new(cells) }
    };
    let output = format_or_dash(now.rate(before, "total_net_output_bytes"), bytes);
    Panel {
        note: format!("{active} of {all} active; {output}/s out"),
        rows: now.shards().enumerate().map(row).collect(),
    }
}

/// Builds the replication panel: this node, its primary above and its replicas below. No other node is queried.
pub(super) fn replication(now: &InfoSnapshot) -> Panel {
    let mut rows = Vec::new();
    let mut unapplied = String::new();
    if now.is_replica() {
        let is_up = now.text("master_link_status") == "up";
        let state = match now.text("master_sync_in_progress") {
            "1" => "syncing",
            _ if is_up => "link up",
            _ => "link down",
        };
        let last_io = format_or_dash(is_up.then(|| now.number("master_last_io_seconds_ago")), age);
        let primary = match (now.text("master_host"), now.text("master_port")) {
            // A member of a group that follows no primary.
            ("?", "0") => "no primary".into(),
            (host, port) => address(host, port),
        };
        let cells = [primary, state.into(), String::new(), last_io];
        rows.push(with_progress(Row { is_alarming: !is_up, ..Row::new(cells) }, incoming_sync(now)));
        unapplied = format_or_dash(
            is_up.then(|| now.number("slave_read_repl_offset") - now.number("slave_repl_offset")),
            bytes,
        );
    }
    let depth = rows.len();
    rows.push(Row { depth, ..Row::new(["this node".into(), printable(now.role()), unapplied, String::new()]) });
    rows.extend(now.numbered_lines("slave").enumerate().map(|(index, replica)| {
        let (is_online, silent) = (replica.text("state") == "online", replica.number("lag"));
        let lag_bytes = is_online.then(|| (now.number("master_repl_offset") - replica.number("offset")).max(0.0));
        let state = if is_online { "online" } else { "syncing" };
        let cells = [
            address(replica.text("ip"), replica.text("port")),
            state.into(),
            format_or_dash(lag_bytes, bytes),
            age(silent),
        ];
        let row = Row { depth: depth + 1, is_alarming: !is_online || silent > LAG_ALARM_SECONDS, ..Row::new(cells) };
        let sync = now.line("full_sync", index);
        with_progress(row, sync.and_then(|sync| Progress::of("sync", sync.text("perc"), sync.text("eta_seconds"))))
    }));
    Panel { note: if rows.len() == 1 { "no replicas" } else { "acks come once per second" }.into(), rows }
}

/// How far one step of a full sync is.
struct Progress {
    step: &'static str,
    percent: f64,
    left_s: u32,
}

impl Progress {
    /// Returns `None` if the node has no estimate.
    fn of(step: &'static str, percent: &str, left_s: &str) -> Option<Progress> {
        Some(Progress { step, percent: percent.parse().ok()?, left_s: left_s.parse().ok()? })
    }
}

/// Returns the progress of the transfer from the primary, or of the load that follows it.
fn incoming_sync(now: &InfoSnapshot) -> Option<Progress> {
    let transfer = Progress::of("sync", now.text("master_sync_perc"), now.text("master_sync_eta_seconds"))?;
    let load = Progress::of("load", now.text("loading_loaded_perc"), now.text("loading_eta_seconds"));
    load.filter(|_| transfer.left_s == 0).or(Some(transfer))
}

/// Shows the progress as a bar, and in place of a replication row's state and last contact.
fn with_progress(mut row: Row, progress: Option<Progress>) -> Row {
    let (Some(progress), [_, state, _, last_seen]) = (progress, &mut row.cells[..]) else { return row };
    *state = format!("{} {} %", progress.step, progress.percent.floor());
    *last_seen = format!("{} left", age(progress.left_s.into()));
    row.with_bar(progress.percent, 100.0)
}

fn address(host: &str, port: &str) -> String {
    printable(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(index: usize, info: &str) -> String {
        let fields = info.split(' ').filter_map(|line| line.split_once(':'));
        let now = InfoSnapshot(fields.map(|(name, value)| (name.into(), value.into())).collect());
        replication(&now).rows[index].cells[1..].join("|")
    }

    #[test]
    fn both_sides_show_the_progress_of_a_sync_once_it_is_known() {
        let primary = "slave0:state=online slave1:state=send_bulk full_sync1:perc=42.90,eta_seconds=";
        assert_eq!(row(2, &format!("{primary}7")), "sync 42 %|–|7 s left");
        assert_eq!(row(2, &format!("{primary}-1")), "syncing|–|0 s");
        let replica = "role:slave loading_loaded_perc:9 loading_eta_seconds:3 master_sync_perc:";
        assert_eq!(row(0, &format!("{replica}10 master_sync_eta_seconds:180")), "sync 10 %||3 min left");
        assert_eq!(row(0, &format!("{replica}100 master_sync_eta_seconds:0")), "load 9 %||3 s left");
    }
}
