//! The fuzz targets: their entry points, seeds and oracles. `tests/fuzz/README.md` says how to run them.
//!
//! Only unit tests and cargo-fuzz compile this folder. An entry point that needs private items is in a
//! `fuzz_entries.rs` beside them.
//!
//! Invariants
//! - The first byte of an input selects one of the target's entry points.
//! - An entry point completes checksums itself, and uses what its parser has accepted.
//! - No input opens a socket or selects a file.

mod acl;
mod append_only;
mod commands;
mod foreign_values;
pub(crate) mod input;
mod languages;
mod links;
mod mutation;
mod requests;
mod snapshots;
mod store;
mod targets;
mod values;

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

#[cfg(feature = "address-sanitizer")]
pub use crate::base::slab::sanitizer::misuse as misuse_slab;
pub use mutation::mutate_word;
pub use targets::*;

pub(crate) type Seeds = Vec<Vec<u8>>;

/// Lets the code format its log lines, which often quote the input, and discards them.
pub fn format_log_lines() {
    tracing_subscriber::fmt().without_time().with_writer(io::sink).init();
}

/// An entry point into one parser and the code that uses its result.
pub(crate) struct Entry {
    pub name: &'static str,
    /// Returns `None` if the input is rejected, and panics on a finding.
    pub run: fn(&[u8]) -> Option<()>,
    /// Returns inputs that `run` accepts.
    pub seeds: fn() -> Seeds,
}

/// Related entry points that share a program and a corpus.
pub struct Target {
    entries: &'static [Entry],
    /// The paths below `src` whose coverage is reported, separated by spaces. A file counts for its first match.
    sources: &'static str,
    /// Returns the words of the dictionary, apart from those in the seeds.
    words: fn() -> Vec<String>,
}

impl Target {
    pub fn run(&self, input: &[u8]) {
        if let [selector, rest @ ..] = input {
            (self.entries[usize::from(*selector) % self.entries.len()].run)(rest);
        }
    }

    /// Writes `seeds/`, `dictionary` and `sources` into `folder`. Fails if an entry point rejects one of its seeds,
    /// because the fuzzer would then no longer reach that part of the format.
    pub fn prepare(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder.join("seeds"))?;
        let mut words: BTreeSet<Vec<u8>> = (self.words)().into_iter().map(String::into_bytes).collect();
        let mut rejected = Vec::new();
        for (entry, selector) in self.entries.iter().zip(0..) {
            let seeds = (entry.seeds)();
            assert!(!seeds.is_empty(), "{} has no seeds", entry.name);
            for (index, seed) in seeds.iter().enumerate() {
                let name = format!("seeds/{}-{index}", entry.name);
                fs::write(folder.join(&name), [&[selector], &seed[..]].concat())?;
                words.extend(mutation::keywords(seed));
                rejected.extend((entry.run)(seed).is_none().then_some(name));
            }
        }
        fs::write(folder.join("dictionary"), mutation::dictionary(words))?;
        fs::write(folder.join("sources"), self.sources.replace(' ', "\n"))?;
        if rejected.is_empty() { Ok(()) } else { Err(io::Error::other(format!("rejected: {rejected:?}"))) }
    }
}
