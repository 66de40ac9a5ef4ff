//! `basalt check-rdb` and `basalt check-aof`: validate files, locate any damage and suggest a remedy.
//!
//! Invariants
//! - Exit codes, prompts, and the lines that scripts look for match redis-check-rdb and redis-check-aof.
//! - A file passes if and only if a node loads it whole. `check-rdb` uses the loader's reader, decoders and compiler
//!   without keeping the data. `check-aof` runs the loader itself ([`trial`]).
//! - A file may have any content and any length: it is mapped, not read into memory.
//! - Only `--fix` and `--truncate-to-timestamp` remove commands, and only from the end of an append-only file.
//! - Removed bytes are kept in a side file.

pub(crate) mod aof;
pub(crate) mod commands;
mod contents;
pub(crate) mod conversion;
mod edits;
pub mod rdb;
pub mod source;
pub(crate) mod trial;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::Path;

use crate::base::sys::MappedFile;
use crate::base::{clock, terminal};
use crate::config::Config;
use crate::config::cli::{Checker, version_line};
use crate::persistence::compressed;
use source::Source;

const RDB_USAGE: &str = "\
Usage: basalt check-rdb [OPTIONS] FILE...

Checks that a node would load each snapshot, and locates any damage. It changes
no file. The exit status is 0 if all files are valid, otherwise 1.

Options:
      --config FILE  Judge the data under the directives of this configuration
  -v, --version      Print version
  -h, --help         Print help";

const AOF_USAGE: &str = "\
Usage: basalt check-aof [OPTIONS] FILE|MANIFEST

Checks that a node would load an append-only file, or all files of a manifest.
The exit status is 0 if they are valid or have been repaired, otherwise 1.

Options:
      --config FILE   Judge the data under the directives of this configuration
      --format-only   Do not replay the commands, which takes the time and
                      memory of a start
      --fix           Ask, and then cut the last file at its first damage. All
                      later writes are dropped
      --accept-edits  Remove the checksums and replication positions of files
                      that were edited on purpose. Do not use it on damage:
                      wrong values would pass
      --truncate-to-timestamp SECONDS
                      Drop the writes after this Unix time, without asking. The
                      node must have run with 'aof-timestamp-enabled yes'
  -v, --version       Print version
  -h, --help          Print help

Stop the node before --fix, --accept-edits or --truncate-to-timestamp. They
change files, and keep what they remove in a file beside the original.";

/// Runs a checker on the process's standard streams. Returns whether the check passed.
pub fn main(checker: Checker, args: &[OsString]) -> bool {
    // An error means that stdout is closed, so it cannot be reported.
    run_with(checker, args, true, &mut terminal::stdout(), &mut io::stdin().lock()).unwrap_or(false)
}

/// Runs a checker with `args` and returns whether the check passed. Errors come from writing to `out`. It is for
/// programs other than `basalt`, so it makes no trial load.
pub fn run(checker: Checker, args: &[OsString], out: &mut dyn Write, input: &mut dyn BufRead) -> io::Result<bool> {
    run_with(checker, args, false, out, input)
}

fn run_with(
    checker: Checker,
    args: &[OsString],
    may_load: bool,
    out: &mut dyn Write,
    input: &mut dyn BufRead,
) -> io::Result<bool> {
    let usage = match checker {
        Checker::Rdb => RDB_USAGE,
        Checker::Aof => AOF_USAGE,
    };
    match args.first().and_then(|arg| arg.to_str()) {
        Some("-h" | "--help") => {
            writeln!(out, "{usage}")?;
            return Ok(true);
        }
        Some("-v" | "--version") => {
            writeln!(out, "{}", version_line())?;
            return Ok(true);
        }
        _ => {}
    }
    let mut args = args.to_vec();
    let config_file = take_value(&mut args, "--config").unwrap_or_default();
    let config = &match Config::for_checks(&config_file) {
        Ok(config) => config,
        Err(error) => return writeln!(out, "{error}").map(|()| false),
    };
    match (checker, aof::Options::parse(&args)) {
        (Checker::Rdb, _) if !args.is_empty() => {
            let mut is_well = true;
            for path in &args {
                is_well &= check_rdb(Path::new(path), config, out)?;
            }
            Ok(is_well)
        }
        (Checker::Aof, Some((options, path))) => {
            let trial_config: Option<&OsStr> = (may_load && !options.is_format_only).then_some(&config_file);
            aof::Session { options, config, trial_config, verdict: None, out, input }.check(Path::new(path))
        }
        (Checker::Rdb, _) | (Checker::Aof, None) => {
            writeln!(out, "{usage}")?;
            Ok(false)
        }
    }
}

/// Removes `option` and its value from `args`, and returns the value.
fn take_value(args: &mut Vec<OsString>, option: &str) -> Option<OsString> {
    let at = args.windows(2).position(|pair| pair[0] == option)?;
    args.drain(at..at + 2).next_back()
}

fn check_rdb(path: &Path, config: &Config, out: &mut dyn Write) -> io::Result<bool> {
    let opened =
        compressed::open(path, File::options().read(true)).and_then(|file| Ok((MappedFile::new(&file)?, file)));
    match opened {
        Ok((mapped, file)) => {
            let mut source = Source::of_file(&mapped, &file);
            let rules = rdb::Rules { config, now_ms: clock::unix_ms(), is_preamble: false };
            Ok(rdb::check_under(&rules, &path.display().to_string(), &mut source, out)?.is_some())
        }
        Err(error) => {
            writeln!(out, "Cannot open file {}: {error}", path.display())?;
            Ok(false)
        }
    }
}
