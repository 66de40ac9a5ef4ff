//! The findings of `check-migration`, their verdict, and their two printed forms.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde_json::json;

use crate::admin::sample::frame::printable_up_to;
use crate::base::terminal::count_of;

/// The longest text of a finding. A node chooses parts of it.
const MAX_TEXT_BYTES: usize = 1000;

/// The value is the exit status. Container engines reserve 2.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ready = 0,
    Failed = 1,
    Blocked = 3,
    Incomplete = 4,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Blocks,
    NotChecked,
    Differs,
    /// What no run of the tool can see.
    Caveat,
}

/// Each kind, with its heading and its name in JSON.
const KINDS: [(Kind, &str, &str); 4] = [
    (Kind::Blocks, "Blocks the move", "blocks"),
    (Kind::NotChecked, "Not checked", "not_checked"),
    (Kind::Differs, "Differs", "differs"),
    (Kind::Caveat, "Beyond this check", "caveats"),
];

#[derive(Default)]
pub(super) struct Report {
    /// The address and the product of each examined node.
    pub nodes: Vec<(String, String)>,
    pub is_cluster: bool,
    /// Whether a node could not be reached, or its connection was lost.
    has_lost_node: bool,
    keys: u64,
    sampled_keys: u64,
    /// The nodes of each kind, topic and text.
    findings: BTreeMap<(Kind, &'static str, String), BTreeSet<String>>,
    failure: Option<String>,
}

/// Adds findings about one topic on one node.
pub(super) struct Findings<'a> {
    report: &'a mut Report,
    node: &'a str,
    topic: &'static str,
}

impl Findings<'_> {
    pub(super) fn blocks(&mut self, text: impl Display) {
        self.add(Kind::Blocks, text);
    }

    pub(super) fn differs(&mut self, text: impl Display) {
        self.add(Kind::Differs, text);
    }

    pub(super) fn caveat(&mut self, text: impl Display) {
        self.add(Kind::Caveat, text);
    }

    pub(super) fn not_checked(&mut self, reason: impl Display) {
        self.add(Kind::NotChecked, reason);
    }

    pub(super) fn count_keys(&mut self, sampled: u64, all: u64) {
        self.report.sampled_keys += sampled.min(all);
        self.report.keys = self.report.keys.saturating_add(all);
    }

    fn add(&mut self, kind: Kind, text: impl Display) {
        self.report.findings.entry((kind, self.topic, printable(text))).or_default().insert(printable(self.node));
    }
}

fn printable(text: impl Display) -> String {
    printable_up_to(text.to_string().trim_end(), MAX_TEXT_BYTES)
}

impl Report {
    pub(super) fn on<'a>(&'a mut self, node: &'a str, topic: &'static str) -> Findings<'a> {
        Findings { report: self, node, topic }
    }

    pub(super) fn lose(&mut self, node: &str, reason: impl Display) {
        self.has_lost_node = true;
        self.on(node, "node").not_checked(reason);
    }

    pub(super) fn fail(&mut self, reason: &dyn Display) {
        self.failure = Some(printable(reason));
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&str, &str, &BTreeSet<String>)> {
        let chosen = self.findings.iter().filter(move |((of, ..), _)| *of == kind);
        chosen.map(|((_, topic, text), nodes)| (*topic, text.as_str(), nodes))
    }

    pub(super) fn verdict(&self) -> Verdict {
        let has = |kind| self.of_kind(kind).next().is_some();
        if self.failure.is_some() {
            Verdict::Failed
        } else if has(Kind::Blocks) {
            Verdict::Blocked
        } else if has(Kind::NotChecked) {
            Verdict::Incomplete
        } else {
            Verdict::Ready
        }
    }

    /// Returns the verdict's name and the next step.
    fn conclusion(&self) -> (&'static str, &'static str) {
        match self.verdict() {
            Verdict::Failed => ("failed", "Remove that cause, and check again."),
            Verdict::Blocked => ("blocked", "Remove what blocks the move, and check again."),
            Verdict::Incomplete if self.has_lost_node => {
                ("incomplete", "Check that the node is up and reachable, and run this tool again.")
            }
            Verdict::Incomplete => (
                "incomplete",
                "Give the tool access to those parts, or compare them with compatibility.md in the manual.",
            ),
            Verdict::Ready if self.is_cluster => (
                "ready",
                "Give each primary a Basalt replica, as in the section \"A cluster\" of migration.md in the manual.",
            ),
            Verdict::Ready => (
                "ready",
                "Start Basalt with a copy of this node's configuration and 'replicaof', as in migration.md in the manual.",
            ),
        }
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        if let Some(failure) = &self.failure {
            lines.push(format!("Nothing was checked: {failure}"));
        } else {
            let products = BTreeSet::from_iter(self.nodes.iter().map(|(_, product)| printable(product)));
            let nodes = count_of(self.nodes.len(), "node");
            let products = Vec::from_iter(products).join(", ");
            lines.push(format!("Examined {nodes} ({products}), and {} of {} keys.", self.sampled_keys, self.keys));
        }
        for (kind, heading, _) in KINDS {
            lines.extend(self.of_kind(kind).next().map(|_| format!("\n{heading}:")));
            for (topic, text, nodes) in self.of_kind(kind) {
                let is_everywhere = nodes.len() == self.nodes.len() || nodes.iter().all(|node| text.contains(node));
                let place = if is_everywhere {
                    String::new()
                } else {
                    format!(" [{}]", Vec::from_iter(nodes.clone()).join(", "))
                };
                lines.push(format!("- {topic}: {text}{place}"));
            }
        }
        let (verdict, next_step) = self.conclusion();
        lines.push(format!("\nVerdict: {verdict}\nNext step: {next_step}\n"));
        lines.join("\n")
    }

    pub(super) fn json(&self) -> String {
        let (verdict, next_step) = self.conclusion();
        let nodes = self.nodes.iter().map(|(address, product)| json!({ "address": address, "product": product }));
        let mut report = json!({
            "verdict": verdict,
            "next_step": next_step,
            "error": self.failure,
            "nodes": Vec::from_iter(nodes),
            "keys": self.keys,
            "sampled_keys": self.sampled_keys,
        });
        for (kind, _, name) in KINDS {
            let finding = |(topic, text, nodes)| json!({ "topic": topic, "text": text, "nodes": nodes });
            report[name] = self.of_kind(kind).map(finding).collect();
        }
        format!("{report:#}\n")
    }
}
