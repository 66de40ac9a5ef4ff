//! Prometheus's text format, version 0.0.4. Samples are added in any order, and written grouped by metric family.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

pub(super) type Labels<'a> = [(&'a str, &'a str)];

#[derive(Default)]
pub(super) struct Exposition(BTreeMap<String, Family>);

pub(super) struct Family {
    name: String,
    text: String,
    series: HashSet<String>,
}

impl Exposition {
    /// Returns the metric family called `name`, creating it if needed. `name` and `help` are not escaped, because they
    /// never come from a client.
    pub(super) fn family(&mut self, kind: Kind, name: &str, help: &str) -> &mut Family {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        };
        let new = || Family {
            name: name.to_owned(),
            text: format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"),
            series: HashSet::new(),
        };
        self.0.entry(name.to_owned()).or_insert_with(new)
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, labels: &Labels<'_>, value: f64) {
        self.family(Kind::Gauge, name, help).sample("", labels, value);
    }

    pub(super) fn into_text(self) -> String {
        self.0.into_values().map(|family| family.text).collect()
    }
}

impl Family {
    /// Adds a sample. `suffix` selects a part of a histogram or summary.
    ///
    /// The format forbids duplicate series, so the first sample wins. Duplicates occur when replicas announce the same
    /// address, or when different error names look the same in INFO.
    pub(super) fn sample(&mut self, suffix: &str, labels: &Labels<'_>, value: f64) {
        let mut text = [&self.name, suffix].concat();
        for (index, (label, content)) in labels.iter().enumerate() {
            text.extend([if index == 0 { "{" } else { "," }, label, "=\""]);
            for character in content.chars() {
                match character {
                    '\\' | '"' => text.extend(['\\', character]),
                    '\n' => text.push_str("\\n"),
                    _ => text.push(character),
                }
            }
            text.push('"');
        }
        if !self.series.contains(&text) {
            let _ = writeln!(self.text, "{text}{} {value}", if labels.is_empty() { "" } else { "}" });
            self.series.insert(text);
        }
    }
}
