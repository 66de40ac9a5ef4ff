//! Generates the table of Basalt's commands, and checks it against the commands of Redis 8.8 and Valkey 9.1.

use std::collections::{BTreeMap, BTreeSet};

use basalt::commands::table::compatibility;

/// The group, full name and first version of each command, one per line.
const REFERENCE: &str = include_str!("commands.txt");

/// The groups of the reference that Basalt leaves out. Vector sets are its only module.
const LEFT_OUT: [&str; 2] = ["array", "module"];

/// Maps each command to its subcommands. A plain command has none.
type Commands<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// The groups in table order, with their titles.
const GROUPS: &[(&str, &str)] = &[
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("generic", "Generic"),
    ("connection", "Connection"),
    ("server", "Server"),
    ("cluster", "Cluster"),
    ("sentinel", "Sentinel (`basalt --sentinel`)"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("hash", "Hashes"),
    ("stream", "Streams"),
    ("geo", "Geospatial indices"),
    ("hyperloglog", "HyperLogLog"),
    ("json", "JSON"),
    ("bloom", "Bloom filters"),
    ("pubsub", "Pub/sub"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts and functions"),
];

/// Returns the group and full name of each command of the reference that is not left out.
fn reference() -> Vec<(&'static str, &'static str)> {
    let lines = REFERENCE.lines().filter(|line| !line.starts_with('#'));
    let words = lines.map(|line| line.split(' ').collect::<Vec<_>>());
    words.map(|words| (words[0], words[1])).filter(|(group, _)| !LEFT_OUT.contains(group)).collect()
}

fn grouped<'a>(names: impl Iterator<Item = &'a str>) -> Commands<'a> {
    let mut commands = Commands::new();
    for name in names {
        match name.split_once('|') {
            Some((container, sub)) => commands.entry(container).or_default().push(sub),
            None => {
                commands.entry(name).or_default();
            }
        }
    }
    commands
}

fn cell(commands: &Commands<'_>) -> String {
    let shown = commands.iter().map(|(name, subs)| match subs.as_slice() {
        [] => format!("`{}`", name.to_uppercase()),
        subs => format!("`{}` ({})", name.to_uppercase(), subs.join(", ").to_uppercase()),
    });
    shown.collect::<Vec<_>>().join(", ")
}

pub(crate) fn markdown() -> String {
    let own: Vec<(&str, String)> = compatibility().map(|(group, name, _)| (group.name(), name)).collect();
    let mut text = "| group | commands |\n|---|---|\n".to_owned();
    for (group, title) in GROUPS.iter().copied() {
        let supported = grouped(own.iter().filter(|(of, _)| *of == group).map(|(_, name)| name.as_str()));
        text.push_str(&format!("| {title} | {} |\n", cell(&supported)));
    }
    text
}

#[test]
fn every_group_is_in_the_table() {
    let known: BTreeSet<&str> = GROUPS.iter().map(|(group, _)| *group).collect();
    let used: BTreeSet<&str> = compatibility()
        .map(|(group, _, _)| group.name())
        .chain(reference().into_iter().map(|(group, _)| group))
        .collect();
    assert_eq!(known, used);
}

#[test]
fn no_command_of_the_reference_is_missing() {
    let own: BTreeSet<String> = compatibility().map(|(_, name, _)| name).collect();
    for (_, name) in reference() {
        assert!(own.contains(name), "the manual says that Basalt has {name}");
    }
}

/// Any command that the reference lacks must be newer than Redis 7.2, or belong to a module.
#[test]
fn the_reference_is_complete() {
    let reference = reference();
    for (group, name, since) in compatibility().filter(|(group, ..)| group.module().is_none()) {
        let version: Vec<u32> = since.split('.').map(|number| number.parse().expect(since)).collect();
        let is_newer = version[..] >= [7, 4, 0][..];
        assert!(is_newer || reference.contains(&(group.name(), name.as_str())), "{name} of {since}");
    }
}
