//! The contents of a console sample: statistics and tables, already formatted so that the web page and the terminal
//! show the same text and units.

use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

/// The length at which names and command lines are truncated.
const MAX_TEXT_BYTES: usize = 120;
/// The length at which keys and their prefixes are truncated. They may differ only after a long stem.
const MAX_KEY_BYTES: usize = 256;

#[derive(Clone, Default)]
pub(crate) struct Frame {
    /// The node's role, port, version and uptime, as texts for the header line.
    pub summary: Vec<String>,
    pub problems: Vec<Problem>,
    /// The state of the group, if the node is a member.
    pub group: Option<Headline>,
    /// The state of the cluster, if its shards are groups.
    pub cluster: Option<Headline>,
    pub stats: Vec<Stat>,
    /// The chart points, oldest first.
    pub history: Vec<Point>,
    /// The reason why percentiles are unavailable, or empty.
    pub latency_problem: String,
    pub panels: Vec<(Topic, Panel)>,
}

#[derive(Clone)]
pub(crate) struct Headline {
    pub text: String,
    /// Sentences for the operator, or empty.
    pub problem: String,
    pub is_alarming: bool,
}

#[derive(Clone)]
pub(crate) struct Problem {
    pub text: String,
    pub remedy: &'static str,
}

#[derive(Clone)]
pub(crate) struct Stat {
    pub label: &'static str,
    pub value: String,
    pub detail: String,
}

#[derive(Clone, Copy)]
pub(crate) struct Point {
    /// The time of the sample on the node's clock.
    pub unix_ms: u64,
    pub operations: f64,
    pub errors: f64,
    pub memory_bytes: f64,
    /// `None` if no key was read.
    pub hit_rate: Option<f64>,
    /// The upper bounds of the p50, p99 and p99.9 latencies in microseconds, or `None` if no command ran.
    pub latency_us: Option<[u64; 3]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Groups,
    Transfers,
    Members,
    Shards,
    Replication,
    HotKeys,
    Prefixes,
    LargestKeys,
    Commands,
    Memory,
    Clients,
    Slow,
}

impl Topic {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Topic::Groups => "Groups",
            Topic::Transfers => "Transfers",
            Topic::Members => "Members",
            Topic::Shards => "Shards",
            Topic::Replication => "Replication",
            Topic::HotKeys => "Hot keys",
            Topic::Prefixes => "Memory by prefix",
            Topic::LargestKeys => "Largest keys",
            Topic::Commands => "Time by command",
            Topic::Memory => "Memory by type",
            Topic::Clients => "Clients",
            Topic::Slow => "Slow commands",
        }
    }

    /// Returns the column headings. The first column holds a name of any length; the others are short.
    pub(crate) fn columns(self) -> &'static [&'static str] {
        match self {
            Topic::Groups => &["Group", "Primary", "Ranges", "Up", "Slots", "State"],
            Topic::Transfers => &["Group", "Ranges", "Copied", "Slots", "Peer", "Stage"],
            Topic::Members => &["Member", "Vote", "Epoch", "Lag", "Role", "State"],
            Topic::Shards => &["Shard", "Clients", "Keys", "Ops/s", "CPU"],
            Topic::Replication => &["Node", "State", "Unacked", "Last seen"],
            Topic::HotKeys => &["Key", "Shard", "Share"],
            Topic::Prefixes => &["Prefix", "Keys", "No TTL", "Evicted/s", "Reads/s", "Hit rate", "Size"],
            Topic::LargestKeys => &["Key", "DB", "Type", "Size"],
            Topic::Commands => &["Command", "Errors/s", "Calls/s", "Mean", "Time/s"],
            Topic::Memory => &["Type", "Keys", "Size"],
            Topic::Clients => &["Client", "Last", "Memory", "Ops/s"],
            Topic::Slow => &["Command", "Ago", "Client", "Took"],
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Panel {
    /// A caption for the rows, or the reason why there are none.
    pub note: String,
    pub rows: Vec<Row>,
}

impl Panel {
    pub(crate) fn with_note(note: impl Into<String>) -> Panel {
        Panel { note: note.into(), rows: Vec::new() }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Row {
    pub cells: Vec<String>,
    /// The length of the row's bar chart, from 0 to 1, or `None` if the row has no bar.
    pub bar: Option<f64>,
    /// The indentation level in a tree view.
    pub depth: usize,
    pub is_alarming: bool,
}

impl Row {
    pub(crate) fn new<const N: usize>(cells: [String; N]) -> Row {
        Row { cells: cells.into(), ..Row::default() }
    }

    pub(crate) fn with_bar(self, part: f64, whole: f64) -> Row {
        Row { bar: Some(share(part, whole)), ..self }
    }
}

pub(crate) fn share(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { (part / whole).clamp(0.0, 1.0) } else { 0.0 }
}

/// Escapes invalid UTF-8, control characters and invisible characters as `\xNN`. The result has no terminal escape
/// sequences, line breaks or bidirectional controls.
pub(crate) fn printable(text: impl AsRef<[u8]>) -> String {
    printable_up_to(text, MAX_TEXT_BYTES)
}

pub(crate) fn printable_key(key: &[u8]) -> String {
    printable_up_to(key, MAX_KEY_BYTES)
}

/// Escapes `text` like [`printable`], and truncates the result to the whole characters within `max_bytes`.
pub(crate) fn printable_up_to(text: impl AsRef<[u8]>, max_bytes: usize) -> String {
    let mut shown = String::new();
    for chunk in text.as_ref().utf8_chunks() {
        let characters = chunk.valid().graphemes(true).map(printable_character);
        for piece in characters.chain(chunk.invalid().iter().copied().map(escape)) {
            if shown.len() + piece.len() > max_bytes {
                return shown + "…";
            }
            shown.push_str(&piece);
        }
    }
    shown
}

/// Accents and joiners are part of a `character`. A bidirectional control always stands alone, and has no width.
fn printable_character(character: &str) -> String {
    let is_control = |part: char| part.is_control() || matches!(part, '\u{2028}' | '\u{2029}');
    if character.width() == 0 || character.contains(is_control) {
        character.bytes().map(escape).collect()
    } else {
        character.to_owned()
    }
}

fn escape(byte: u8) -> String {
    format!("\\x{byte:02x}")
}

pub(crate) fn count(number: f64) -> String {
    format_with_unit(number, 1000.0, &["", " k", " M", " G"])
}

pub(crate) fn bytes(number: f64) -> String {
    format_with_unit(number, 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
}

pub(crate) fn microseconds(number: f64) -> String {
    format_with_unit(number, 1000.0, &[" µs", " ms", " s"])
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

pub(crate) fn age(seconds: f64) -> String {
    match seconds as u64 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn format_with_unit(mut number: f64, step: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while number >= step && unit + 1 < units.len() {
        number /= step;
        unit += 1;
    }
    let decimals = usize::from(unit > 0 && number < 100.0);
    // Summing an empty iterator of floats gives -0.0. `abs` prevents that from being printed as "-0".
    format!("{:.decimals$}{}", number.abs(), units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readable_text_is_not_escaped() {
        for text in ["café", "cafe\u{301}", "заказ 用户", "שלום", "हिन्दी", "می\u{200c}رود", "👩\u{200d}💻"]
        {
            assert_eq!(printable(text), text);
        }
    }

    #[test]
    fn invalid_bytes_and_controls_are_escaped() {
        assert_eq!(printable(b"\xff\xc3\xa9\r\n\xe7\x94"), r"\xffé\x0d\x0a\xe7\x94");
        let ranges = ['\0'..='\x1f', '\x7f'..='\u{9f}', '\u{2028}'..='\u{202e}', '\u{2066}'..='\u{206f}'];
        for control in ranges.into_iter().flatten().chain(['\u{61c}', '\u{200e}', '\u{200f}', '\u{feff}']) {
            let shown = printable(format!("a{control}\u{301}\u{600}{control}b"));
            assert!(shown.starts_with(r"a\x") && !shown.contains(control), "{shown:?}");
        }
    }

    #[test]
    fn truncation_keeps_characters_whole() {
        assert_eq!(printable_up_to("用户", 5), "用…");
        assert_eq!(printable_up_to("cafe\u{301}", 4), "caf…");
        assert_eq!(printable_up_to("a\x1b", 4), "a…");
        assert_eq!(printable(format!("ab{}", "\u{301}".repeat(1000))), "a…");
    }
}
