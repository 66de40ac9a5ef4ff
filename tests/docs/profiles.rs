//! The server of a test build and the suites link no unoptimised crate. They would call that crate's copies of generic
//! functions, which makes them several times slower everywhere. `Cargo.toml` explains why.

use std::collections::BTreeSet;
use std::fs;

use crate::root;

/// Returns the settings in a table of the manifest, as names and values.
fn settings<'a>(manifest: &'a str, table: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let (_, rest) = manifest.split_once(&format!("\n[{table}]\n")).unwrap_or_else(|| panic!("no [{table}]"));
    let lines = rest.lines().take_while(|line| !line.starts_with('['));
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(" = "))
}

/// Returns the direct dependencies of every version of a package. The lock file has those of all features.
fn dependencies<'a>(lock: &'a str, name: &str) -> Vec<&'a str> {
    let head = format!("name = \"{name}\"\n");
    let packages = lock.split("[[package]]\n").filter(|package| package.starts_with(&head));
    packages.flat_map(str::lines).filter_map(|line| line.strip_prefix(" \"")?.split(['"', ' ']).next()).collect()
}

#[test]
fn the_server_and_the_suites_link_no_unoptimised_crate() {
    let [manifest, lock] = ["Cargo.toml", "Cargo.lock"].map(|file| fs::read_to_string(root().join(file)).unwrap());
    let mut pending: Vec<&str> = settings(&manifest, "dependencies")
        .map(|(name, source)| {
            source.split_once("package = ").and_then(|(_, rest)| rest.split('"').nth(1)).unwrap_or(name)
        })
        .chain(["redis"]) // the client library of the suites
        .collect();
    let mut linked = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if linked.insert(name) {
            pending.extend(dependencies(&lock, name));
        }
    }
    assert!(linked.contains("memchr"), "indirect dependencies are found");
    let unoptimised: Vec<&str> = settings(&manifest, "profile.dev.package")
        .filter_map(|(setting, level)| setting.strip_suffix(".opt-level").filter(|_| level == "0"))
        .filter(|name| linked.contains(name))
        .collect();
    assert!(unoptimised.is_empty(), "the server or the suites link {unoptimised:?}");
}

/// `cargo remove` silently deletes the settings of every package that is no direct dependency, Basalt included.
#[test]
fn the_settings_that_shorten_a_build_are_present() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    for (table, setting) in [
        ("profile.dev.package", ("basalt.opt-level", "1")),
        ("profile.release.package", ("clap_builder.opt-level", "0")),
    ] {
        assert!(settings(&manifest, table).any(|found| found == setting), "[{table}] lacks {setting:?}");
    }
}
