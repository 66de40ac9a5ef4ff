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

use crate::base::clock;
use crate::base::sys::MappedFile;
use crate::config::Config;
use crate::config::cli::{Checker, version_line};
use crate::persistence::compressed;
use source::Source;

const RDB_USAGE: &str = "Usage: basalt check-rdb [--config FILE] FILE...";
const AOF_USAGE: &str = "Usage: basalt check-aof [--config FILE] [--format-only] [--fix] [--accept-edits] \
    [--truncate-to-timestamp SECONDS] FILE|MANIFEST";

/// Runs a checker on the process's standard streams. Returns whether the check passed.
pub fn main(checker: Checker, args: &[OsString]) -> bool {
    // An error means that stdout is closed, so it cannot be reported.
    run_with(checker, args, true, &mut io::stdout().lock(), &mut io::stdin().lock()).unwrap_or(false)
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
