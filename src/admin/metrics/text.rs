//! Prometheus's text format, version 0.0.4. Samples are added in any order, and written by family.

use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

pub type Labels<'a> = [(&'a str, &'a str)];

#[derive(Default)]
pub struct Exposition(BTreeMap<String, Family>);

pub struct Family {
    name: String,
    text: String,
}

impl Exposition {
    /// `name` and `help` are not escaped: they never come from a client.
    pub fn family(&mut self, kind: Kind, name: &str, help: &str) -> &mut Family {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        };
        let new = || Family { name: name.to_owned(), text: format!("# HELP {name} {help}\n# TYPE {name} {kind}\n") };
        self.0.entry(name.to_owned()).or_insert_with(new)
    }

    pub fn gauge(&mut self, name: &str, help: &str, labels: &Labels<'_>, value: f64) {
        self.family(Kind::Gauge, name, help).sample("", labels, value);
    }

    pub fn into_text(self) -> String {
        self.0.into_values().map(|family| family.text).collect()
    }
}

impl Family {
    /// `suffix` is for the parts of a histogram or summary.
    pub fn sample(&mut self, suffix: &str, labels: &Labels<'_>, value: f64) {
        let text = &mut self.text;
        text.extend([&self.name, suffix]);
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
        let _ = writeln!(text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }
}
