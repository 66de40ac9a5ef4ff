//! The panels that come from MEMORY PREFIXES: the memory by prefix and by type, and the largest keys.

use super::frame::{Panel, Row, bytes, count, percent, printable, printable_key, share};
use super::node::format_or_dash;
use super::{MAX_ROWS, Reply, bulk, entry, items, number};

pub(super) const COMMAND: [&str; 3] = ["MEMORY", "PREFIXES", "STEP"];
/// A prefix with this share of the reads is shown however small it is.
const BUSY_SHARE: f64 = 0.1;

/// Returns the panels of the prefixes, the largest keys and the types.
pub(super) fn panels(report: &Reply) -> [Panel; 3] {
    let [prefixes, largest, types] = ["prefixes", "largest-keys", "types"].map(|name| items(entry(report, name)));
    let (total, all_reads): (f64, f64) = (types.iter().map(size).sum(), prefixes.iter().map(reads).sum());
    let cold: f64 = types.iter().map(|kind| figure(kind, "cold-bytes")).sum();
    let panel = |rows: Vec<Row>| {
        let note = match figure(report, "scanned-share") {
            scanned if scanned < 1.0 => format!("from {} of the keys so far", percent(scanned)),
            _ if types.is_empty() => "No keys".into(),
            _ if rows.is_empty() => "This user may not read them".into(),
            _ if cold > 0.0 => format!("of {}, {} on SSD", bytes(total), bytes(cold)),
            _ => format!("of {} in keys", bytes(total)),
        };
        Panel { note, rows }
    };
    let key = |key: &Reply| {
        let cells = [name(key), count(figure(key, "db")), printable(bulk(entry(key, "type"))), bytes(size(key))];
        Row::new(cells).with_bar(size(key), total)
    };
    let kind = |kind: &Reply| {
        Row::new([name(kind), count(figure(kind, "keys")), bytes(size(kind))]).with_bar(size(kind), total)
    };
    let shown = prefixes.iter().enumerate().filter(|(rank, it)| *rank < MAX_ROWS || reads(it) > all_reads * BUSY_SHARE);
    [
        panel(shown.map(|(_, prefix)| prefix_row(prefix).with_bar(size(prefix), total)).collect()),
        panel(largest.iter().take(MAX_ROWS).map(key).collect()),
        panel(types.iter().map(kind).collect()),
    ]
}

fn prefix_row(prefix: &Reply) -> Row {
    let ratio = |part, whole: f64| format_or_dash((whole > 0.0).then(|| share(figure(prefix, part), whole)), percent);
    let (text, keys) = (name(prefix), figure(prefix, "keys"));
    Row::new([
        if text.is_empty() { "(other keys)".into() } else { text + "*" },
        count(keys),
        ratio("keys-without-ttl", keys),
        count(figure(prefix, "evictions-per-second")),
        count(reads(prefix)),
        ratio("hits-per-second", reads(prefix)),
        bytes(size(prefix)),
    ])
}

fn figure(row: &Reply, name: &str) -> f64 {
    number(entry(row, name))
}

fn name(row: &Reply) -> String {
    printable_key(bulk(entry(row, "name")))
}

fn size(row: &Reply) -> f64 {
    figure(row, "bytes") + figure(row, "cold-bytes")
}

fn reads(row: &Reply) -> f64 {
    figure(row, "hits-per-second") + figure(row, "misses-per-second")
}
