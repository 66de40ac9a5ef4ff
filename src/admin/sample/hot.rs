//! Hot keys, measured with short HOTKEYS runs.
//!
//! These runs use the BACKGROUND option, so a run that an operator starts takes priority. While an operator's run or
//! its result exists, the console's panel shows that run.

use super::frame::{Panel, Row, age, percent, printable_key, share};
use super::{Client, Failure, InfoSnapshot, MAX_ROWS, Reply, bulk, entry, items, number, pairs, query};
use crate::slots::{ImplicitTags, cluster_slot_of};

/// The number of console samples between two one-second HOTKEYS runs. Runs are spaced out because they slow down every
/// command slightly.
const SAMPLES_PER_RUN: u64 = 10;
/// The maximum age in seconds of a HOTKEYS result from another viewer that is reused instead of starting a new run.
const MAX_RESULT_AGE_SECONDS: f64 = 9.0;
/// The approximate number of commands that one HOTKEYS run should sample. It determines the run's SAMPLE ratio.
const TARGET_SAMPLED_COMMANDS: f64 = 5000.0;

#[derive(Default)]
pub(super) struct HotKeySampler {
    /// `None` until the first HOTKEYS result.
    panel: Option<Panel>,
    /// Whether the panel shows the latest result, so that no query is needed until the next scheduled HOTKEYS run.
    is_up_to_date: bool,
    /// Whether this sampler has started a HOTKEYS run and not yet read its result.
    has_started: bool,
}

impl HotKeySampler {
    pub(super) fn sample(&mut self, client: &mut Client, now: &InfoSnapshot, turn: u64) -> Result<Panel, Failure> {
        if !self.is_up_to_date || turn.is_multiple_of(SAMPLES_PER_RUN) {
            self.refresh(client, now)?;
        }
        Ok(self.panel.clone().unwrap_or_else(|| Panel::with_note("Measuring…")))
    }

    fn refresh(&mut self, client: &mut Client, now: &InfoSnapshot) -> Result<(), Failure> {
        self.is_up_to_date = false;
        let reply = query(client, &["HOTKEYS", "GET"])?;
        let Some(report) = items(&reply).first() else { return self.start(client, now) };
        let figure = |name| number(entry(report, name));
        let seconds = now.unix_seconds() - figure("collection-start-time-unix-ms") / 1000.0;
        let origin = if figure("background") == 0.0 {
            format!("manual run {} ago (until HOTKEYS RESET)", age(seconds))
        } else if figure("tracking-active") != 0.0 {
            return Ok(());
        } else if seconds >= MAX_RESULT_AGE_SECONDS && !self.has_started {
            return self.start(client, now);
        } else {
            "sampled".to_owned()
        };
        self.panel = Some(panel(report, now, &origin));
        (self.is_up_to_date, self.has_started) = (true, false);
        Ok(())
    }

    /// Starts a HOTKEYS run that ranks keys by network traffic. Ranking by CPU time is unreliable in a short run: a
    /// single preempted command could put a rarely used key at the top.
    fn start(&mut self, client: &mut Client, now: &InfoSnapshot) -> Result<(), Failure> {
        let ratio = (now.number("instantaneous_ops_per_sec") / TARGET_SAMPLED_COMMANDS).max(1.0) as u32;
        let command = format!("HOTKEYS START METRICS 1 NET COUNT 64 DURATION 1 SAMPLE {ratio} BACKGROUND");
        query(client, &command.split(' ').collect::<Vec<_>>())?;
        self.has_started = true;
        Ok(())
    }
}

fn panel(report: &Reply, now: &InfoSnapshot, origin: &str) -> Panel {
    let (metric, ranking, total) = match entry(report, "by-cpu-time-us") {
        Reply::Null => ("traffic", entry(report, "by-net-bytes"), "net-bytes-all-commands-all-slots"),
        ranking => ("command time", ranking, "all-commands-all-slots-us"),
    };
    let keys: Vec<(&[u8], f64)> = pairs(ranking).map(|(key, weight)| (bulk(key), number(weight))).collect();
    let Some(&(_, max_weight)) = keys.first() else { return Panel::with_note(format!("No key was used ({origin})")) };
    let tags = ImplicitTags::new(now.text("implicit_tags").split_whitespace().map(String::from).collect());
    let sampled = number(entry(report, total)) / number(entry(report, "sample-ratio"));
    let total = sampled.max(keys.iter().map(|(_, weight)| weight).sum());
    let row = |&(key, weight): &(&[u8], f64)| {
        let shard = now.shard_of(tags.slot_of(key).unwrap_or_else(|| cluster_slot_of(key)));
        Row::new([printable_key(key), shard, percent(share(weight, total))]).with_bar(weight, max_weight)
    };
    Panel { note: format!("{origin}, by {metric}"), rows: keys.iter().take(MAX_ROWS).map(row).collect() }
}
