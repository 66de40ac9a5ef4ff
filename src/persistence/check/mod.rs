//! `basalt check-rdb` and `basalt check-aof`: validate files, locate any damage and suggest a remedy.
//!
//! Invariants
//! - Exit codes, prompts, and the lines that scripts look for match redis-check-rdb and redis-check-aof.
//! - A file may have any content and any length: it is mapped, not read into memory.
//! - Only the end of an append-only file is ever changed, and only with `--fix` or `--truncate-to-timestamp`.
//! - Truncated bytes are kept in a side file.

pub(crate) mod aof;
pub(crate) mod commands;
pub(crate) mod conversion;
pub mod rdb;
pub mod source;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::Path;

use crate::base::clock;
use crate::base::sys::MappedFile;
use crate::config::cli::{Checker, version_line};
use source::Source;

const RDB_USAGE: &str = "Usage: basalt check-rdb FILE...";
const AOF_USAGE: &str = "Usage: basalt check-aof [--fix] [--truncate-to-timestamp SECONDS] FILE|MANIFEST";

/// Runs a checker on the process's standard streams. Returns whether the check passed.
pub fn main(checker: Checker, args: &[OsString]) -> bool {
    // An error means that stdout is closed, so it cannot be reported.
    run(checker, args, &mut io::stdout().lock(), &mut io::stdin().lock()).unwrap_or(false)
}

/// Runs a checker with `args` and returns whether the check passed. Errors come from writing to `out`.
pub fn run(checker: Checker, args: &[OsString], out: &mut dyn Write, input: &mut dyn BufRead) -> io::Result<bool> {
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
    match checker {
        Checker::Rdb if !args.is_empty() => {
            let mut is_well = true;
            for path in args {
                is_well &= check_rdb(Path::new(path), out)?;
            }
            Ok(is_well)
        }
        Checker::Aof if let Some((options, path)) = aof::Options::parse(args) => {
            aof::Session { options, out, input }.check(Path::new(path))
        }
        Checker::Rdb | Checker::Aof => {
            writeln!(out, "{usage}")?;
            Ok(false)
        }
    }
}

fn check_rdb(path: &Path, out: &mut dyn Write) -> io::Result<bool> {
    let opened = File::open(path).and_then(|file| Ok((MappedFile::new(&file)?, file)));
    match opened {
        Ok((mapped, file)) => {
            let mut source = Source::of_file(&mapped, &file);
            Ok(rdb::check(&path.display().to_string(), &mut source, clock::unix_ms(), out)?.is_some())
        }
        Err(error) => {
            writeln!(out, "Cannot open file {}: {error}", path.display())?;
            Ok(false)
        }
    }
}
