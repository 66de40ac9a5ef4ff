//! `basalt check-rdb` and `basalt check-aof`: whether files are whole, and if not, where they are damaged and what can be done.
//!
//! Guarantees
//! - exit codes, questions, and the lines that scripts look for are those of redis-check-rdb and redis-check-aof
//! - a file may hold anything and be of any length: it is mapped, not read into memory
//! - nothing is changed but the end of an append-only file, and only where `--fix` or `--truncate-to-timestamp` says so
//! - what is cut off is kept in a side file

pub mod aof;
pub mod commands;
pub mod conversion;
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

/// Runs a checker as the whole process. Whether all is well.
pub fn main(checker: Checker, args: &[OsString]) -> bool {
    // An error: nobody reads what is said.
    run(checker, args, &mut io::stdout().lock(), &mut io::stdin().lock()).unwrap_or(false)
}

/// Runs a checker with these arguments. Whether all is well. An error is one of `out`.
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
