//! `/metrics`: the replies of INFO and a few other commands, in Prometheus's text format.
//!
//! Guarantees
//! - a command that is denied or renamed loses only its own metrics, and `basalt_scrape_command_success` names it
//! - no metric contains a key, a value or a secret

mod cluster_groups;
mod group;
mod table;
mod text;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::Instant;

use super::client::{Client, Info, items, pairs, parse_name_value_pairs};
use crate::observe::histogram;
use crate::resp::reply::Reply;
use table::{Key, LabelFields, Metric};
use text::{Exposition, Family, Kind, Labels};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The number of buckets in `basalt_command_duration_seconds`. Their bounds double from a microsecond to a second.
const DURATION_BUCKETS: usize = 21;

type Fields<'a> = HashMap<&'a str, &'a str>;

/// Collects all metrics. Fails only if the connection fails.
pub(super) fn scrape(client: &mut Client) -> io::Result<String> {
    let started = Instant::now();
    let mut scrape = Scrape { client, out: Exposition::default(), succeeded: BTreeMap::new() };
    let info = scrape.query("info", &["everything"])?.map(Info::of).transpose()?.unwrap_or_default();
    let fields: Fields<'_> = info.fields().collect();
    scrape.info(&fields);
    group::add_metrics(&mut scrape.out, &fields);
    cluster_groups::add_metrics(&mut scrape.out, &fields);
    for (name, line) in info.fields().filter(|(_, line)| line.contains('=')) {
        scrape.add_info_line_metrics(name, line, &fields);
    }
    if fields.get("redis_mode") == Some(&"sentinel") {
        scrape.add_sentinel_metrics()?;
    } else {
        scrape.add_latency_histograms(&fields)?;
        scrape.add_latency_spikes()?;
        scrape.add_slowlog_metrics()?;
    }
    if fields.get("cluster_enabled") == Some(&"1") {
        scrape.add_cluster_metrics()?;
    }
    let Scrape { mut out, succeeded, .. } = scrape;
    for (command, success) in succeeded {
        let help = "Whether this command succeeded during the scrape.";
        out.gauge("basalt_scrape_command_success", help, &[("cmd", command)], success.into());
    }
    out.gauge("redis_up", "Whether the node answered INFO.", &[], (!fields.is_empty()).into());
    let seconds = started.elapsed().as_secs_f64();
    out.gauge("redis_exporter_last_scrape_duration_seconds", "Duration of this scrape.", &[], seconds);
    Ok(out.into_text())
}

struct Scrape<'a> {
    client: &'a mut Client,
    out: Exposition,
    /// Whether each command of this scrape succeeded. The key is the command's name as written in ACL rules.
    succeeded: BTreeMap<&'static str, bool>,
}

impl Scrape<'_> {
    /// Runs a command and records whether it succeeded. Returns `None` if the node rejects it.
    fn query(&mut self, command: &'static str, args: &[&str]) -> io::Result<Option<Reply>> {
        let words: Vec<&str> = command.split('|').chain(args.iter().copied()).collect();
        let reply = self.client.request(&words)?;
        // NOQUORUM is a valid result of SENTINEL CKQUORUM, not a failure.
        let success = !matches!(&reply, Reply::Error(text) if !text.starts_with("NOQUORUM"));
        *self.succeeded.entry(command).or_insert(true) &= success;
        Ok(success.then_some(reply))
    }

    fn info(&mut self, info: &Fields<'_>) {
        add(&mut self.out, "INFO", table::INFO, info, &[]);
        add(&mut self.out, "INFO", table::PRIMARY_LINK_METRICS, info, &labels(table::PRIMARY_ADDRESS_LABELS, info));
        for (name, fields) in table::LABEL_ONLY_METRICS {
            if fields.first().is_some_and(|(_, field)| info.contains_key(field)) {
                self.out.gauge(name, "Fields of INFO, as labels.", &labels(fields, info), 1.0);
            }
        }
        // INFO omits empty databases. Report db0 with zero keys anyway, so that summing the key counts of an empty node
        // gives 0 instead of no value.
        if info.contains_key("role") && !info.contains_key("db0") {
            self.add_info_line_metrics("db0", "keys=0,expires=0", info);
        }
        if let Some((now_us, uptime_s)) = number(info, "server_time_usec").zip(number(info, "uptime_in_seconds")) {
            self.out.gauge(
                "redis_start_time_seconds",
                "Unix time at which the node started.",
                &[],
                (now_us / 1e6).floor() - uptime_s,
            );
        }
    }

    fn add_info_line_metrics(&mut self, name: &str, line: &str, info: &Fields<'_>) {
        for lines in table::INFO_LINE_METRICS {
            let Some(key) = name.strip_prefix(lines.prefix) else { continue };
            let fields = parse_name_value_pairs(line).collect();
            let mut labels = labels(lines.labels, &fields);
            match lines.key {
                Key::None => {}
                Key::WithoutPrefix(label) => labels.push((label, key)),
                Key::WithPrefix(label) => labels.push((label, name)),
            }
            add(&mut self.out, &format!("the {}* lines of INFO", lines.prefix), lines.metrics, &fields, &labels);
        }
        if let Some(command) = name.strip_prefix("latency_percentiles_usec_") {
            let family = self.out.family(Kind::Summary, "redis_latency_percentiles_usec", "From INFO latencystats.");
            for (percent, micros) in
                parse_name_value_pairs(line).filter_map(|(name, us)| name.strip_prefix('p').zip(us.parse().ok()))
            {
                family.sample("", &[("cmd", command), ("quantile", percent)], micros);
            }
            add_sum_and_count(
                family,
                command,
                command_stat(info, command, "calls"),
                command_stat(info, command, "usec"),
            );
        }
    }

    fn add_latency_histograms(&mut self, info: &Fields<'_>) -> io::Result<()> {
        let Some(reply) = self.query("latency|histogram", &[])? else { return Ok(()) };
        let edges = histogram::step_edges_nanos().take(DURATION_BUCKETS);
        let edges: Vec<_> = edges.map(|nanos| ((nanos / 1000) as f64, (nanos as f64 / 1e9).to_string())).collect();
        for (command, details) in pairs(&reply) {
            let (Some(command), [_, _, _, steps]) = (command.text(), items(details)) else { continue };
            let steps: Vec<_> = pairs(steps).filter_map(|(us, calls)| integer(us).zip(integer(calls))).collect();
            let up_to = |edge_us: f64| steps.iter().rfind(|(us, _)| *us <= edge_us).map_or(0.0, |(_, calls)| *calls);
            let (calls, micros) = (up_to(f64::INFINITY), command_stat(info, command, "usec"));
            let bucket = |family: &mut Family, edge: &str, calls| {
                family.sample("_bucket", &[("cmd", command), ("le", edge)], calls);
            };

            let sparse = self.out.family(Kind::Histogram, "redis_commands_latencies_usec", "From LATENCY HISTOGRAM.");
            steps.iter().for_each(|(us, calls)| bucket(sparse, &us.to_string(), *calls));
            bucket(sparse, "+Inf", calls);
            add_sum_and_count(sparse, command, Some(calls), micros);

            let help = "Execution time, in buckets that are the same for all commands and nodes.";
            let fixed = self.out.family(Kind::Histogram, "basalt_command_duration_seconds", help);
            edges.iter().for_each(|(us, seconds)| bucket(fixed, seconds, up_to(*us)));
            bucket(fixed, "+Inf", calls);
            add_sum_and_count(fixed, command, Some(calls), micros.map(|micros| micros / 1e6));
        }
        Ok(())
    }

    fn add_latency_spikes(&mut self) -> io::Result<()> {
        for spike in self.query("latency|latest", &[])?.iter().flat_map(items) {
            let [event, Reply::Int(unix_s), Reply::Int(millis), ..] = items(spike) else { continue };
            let (help, labels) = ("From LATENCY LATEST.", [("event_name", event.text().unwrap_or_default())]);
            self.out.gauge("redis_latency_spike_last", help, &labels, *unix_s as f64);
            self.out.gauge("redis_latency_spike_duration_seconds", help, &labels, *millis as f64 / 1e3);
        }
        Ok(())
    }

    fn add_slowlog_metrics(&mut self) -> io::Result<()> {
        if let Some(Reply::Int(length)) = self.query("slowlog|len", &[])? {
            self.out.gauge("redis_slowlog_length", "From SLOWLOG LEN.", &[], length as f64);
        }
        if let Some(entries) = self.query("slowlog|get", &["1"])? {
            let (id, micros) = match items(&entries).first().map(items) {
                Some([Reply::Int(id), _, Reply::Int(micros), ..]) => (*id as f64, *micros as f64),
                _ => (0.0, 0.0),
            };
            let help = "From the newest entry of SLOWLOG GET.";
            self.out.gauge("redis_slowlog_last_id", help, &[], id);
            self.out.gauge("redis_last_slow_execution_duration_seconds", help, &[], micros / 1e6);
        }
        Ok(())
    }

    fn add_cluster_metrics(&mut self) -> io::Result<()> {
        let Some(info) = self.query("cluster|info", &[])?.map(Info::of).transpose()? else { return Ok(()) };
        let fields: Fields<'_> = info.fields().filter(|(field, _)| field.starts_with("cluster_")).collect();
        add(&mut self.out, "CLUSTER INFO", table::CLUSTER_METRICS, &fields, &[]);
        for field in fields.keys().filter(|field| table::CLUSTER_METRICS.iter().all(|metric| metric.field != **field)) {
            if let Some(value) = number(&fields, field) {
                let name = format!("redis_{}", field.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
                self.out.gauge(&name, "From CLUSTER INFO.", &[], value);
            }
        }
        Ok(())
    }

    fn add_sentinel_metrics(&mut self) -> io::Result<()> {
        for primary in self.query("sentinel|masters", &[])?.iter().flat_map(items).map(map) {
            let [Some(name), Some(ip), Some(port)] = ["name", "ip", "port"].map(|field| primary.get(field).copied())
            else {
                continue;
            };
            let address = format!("{ip}:{port}");
            let labels = [("master_name", name), ("master_address", &address)];
            add(&mut self.out, "SENTINEL MASTERS", table::SENTINEL_METRICS, &primary, &labels);
            for (command, metric, itself) in [
                ("sentinel|sentinels", "redis_sentinel_master_ok_sentinels", 1),
                ("sentinel|replicas", "redis_sentinel_master_ok_slaves", 0),
            ] {
                let Some(members) = self.query(command, &[name])? else { continue };
                let is_up = |member: &&Reply| map(member).get("flags").is_some_and(|flags| !flags.contains("_down"));
                let up = items(&members).iter().filter(is_up).count() + itself;
                self.out.gauge(metric, "Members that are not flagged as down.", &labels, up as f64);
            }
            let (message, status) = match self.query("sentinel|ckquorum", &[name])? {
                Some(Reply::Simple(message)) => (message, 1.0),
                Some(Reply::Error(message)) => (message, 0.0),
                _ => continue,
            };
            let labels = [("master_name", name), ("message", &message)];
            self.out.gauge(
                "redis_sentinel_master_ckquorum_status",
                "Whether a failover can be authorized.",
                &labels,
                status,
            );
        }
        Ok(())
    }
}

/// Adds each metric whose field is present in `fields`.
fn add(out: &mut Exposition, source: &str, metrics: &[Metric], fields: &Fields<'_>, labels: &Labels<'_>) {
    for Metric { field, name, kind, divisor } in metrics {
        if let Some(value) = number(fields, field) {
            out.family(*kind, name, &format!("From {field} of {source}.")).sample("", labels, value / divisor);
        }
    }
}

/// Adds the `_sum` and `_count` samples of a command's histogram or summary.
fn add_sum_and_count(family: &mut Family, command: &str, count: Option<f64>, sum: Option<f64>) {
    for (suffix, value) in [("_sum", sum), ("_count", count)] {
        if let Some(value) = value {
            family.sample(suffix, &[("cmd", command)], value);
        }
    }
}

fn command_stat(info: &Fields<'_>, command: &str, field: &str) -> Option<f64> {
    number(&parse_name_value_pairs(info.get(format!("cmdstat_{command}").as_str())?).collect(), field)
}

/// Parses a field as a number. A status field gives 1 if healthy and 0 otherwise.
fn number(fields: &Fields<'_>, field: &str) -> Option<f64> {
    match *fields.get(field)? {
        "ok" | "up" => Some(1.0),
        "err" | "fail" | "down" | "sdown" | "odown" => Some(0.0),
        text => text.parse().ok(),
    }
}

fn labels<'a>(wanted: LabelFields, fields: &Fields<'a>) -> Vec<(&'a str, &'a str)> {
    wanted.iter().map(|(label, field)| (*label, fields.get(field).copied().unwrap_or_default())).collect()
}

fn integer(reply: &Reply) -> Option<f64> {
    if let Reply::Int(number) = reply { Some(*number as f64) } else { None }
}

fn map(reply: &Reply) -> Fields<'_> {
    pairs(reply).filter_map(|(name, value)| name.text().zip(value.text())).collect()
}
