//! `--report`: measures the figures that `bench/README.md` publishes, and writes them and their plot into that folder.

use crate::peers::Peer;
use crate::scenarios::{self, Row};
use crate::stats::{self, Table, format_number};
use crate::{Error, Options, memory, svg};
use std::fs;
use std::path::Path;

/// The published scenarios, with their labels.
const SCENARIOS: [(&str, &str); 6] = [
    ("start-p1", "defaults, pipeline 1"),
    ("start-p16", "defaults, pipeline 16"),
    ("one-p16", "1 shard, pipeline 16"),
    ("two-p1", "2 shards, pipeline 1"),
    ("two-p16", "2 shards, pipeline 16"),
    ("mget-two", "2 shards, MGET"),
];

/// The length of a run, unless the options give one.
const RUN_SECONDS: u64 = 2;

const START_MARKER: &str = "<!-- figures -->\n";
const END_MARKER: &str = "<!-- /figures -->";

pub(crate) fn run(options: &Options, peers: &[Peer]) -> Result<(), Error> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("bench");
    let readme = fs::read_to_string(folder.join("README.md"))?;
    let (before, rest) = readme.split_once(START_MARKER).ok_or("bench/README.md has no start marker")?;
    let (_, after) = rest.split_once(END_MARKER).ok_or("bench/README.md has no end marker")?;

    let seconds = options.seconds.or(options.requests.is_none().then_some(RUN_SECONDS));
    let options = Options { seconds, ..options.clone() };
    let rows = scenarios::measure_all(&options, peers, |name| SCENARIOS.iter().any(|(chosen, _)| *chosen == name))?;
    let memory = memory::table(&options, peers)?;
    let versions: Vec<&str> = peers.iter().map(|peer| peer.version.as_str()).collect();
    let figures = format!(
        "{}; medians of {} rounds.\nServers: {}.\n\n{}\n{}",
        stats::machine(),
        options.rounds,
        versions.join(", "),
        throughput_table(&rows).markdown(),
        memory.markdown(),
    );

    scenarios::plot(&rows, label)?;
    fs::copy(svg::folder().join(scenarios::PLOT_FILE), folder.join("figures.svg"))?;
    fs::write(folder.join("README.md"), format!("{before}{START_MARKER}\n{figures}\n{END_MARKER}{after}"))?;
    println!("\n{figures}");
    Ok(())
}

fn label(scenario: &str) -> &str {
    SCENARIOS.iter().find(|(name, _)| *name == scenario).map_or(scenario, |(_, label)| label)
}

fn throughput_table(rows: &[Row]) -> Table {
    let mut table = Table::new(&["load", "server", "thousand requests/s", "CPU µs per request", "p99 ms"]);
    for row in rows {
        table.row(vec![
            label(row.scenario_name()).to_owned(),
            row.peer.name.to_owned(),
            format_number(row.median(|sample| sample.load.per_second) / 1000.0, 0),
            format_number(row.median(|sample| sample.cpu_us), 2),
            format_number(row.median(|sample| sample.load.p99), 1),
        ]);
    }
    table
}
