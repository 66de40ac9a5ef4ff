//! `basalt check-aof`: checks a single append-only file or all parts of a manifest, and repairs by truncation.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};

use super::commands::{End, Scan, scan};
use super::conversion::CONVERSION_ADVICE;
use super::source::Source;
use super::trial::{self, Verdict};
use super::{edits, rdb};
use crate::base::clock;
use crate::base::sys::MappedFile;
use crate::config::Config;
use crate::persistence::append_only::MAX_MANIFEST_BYTES;
use crate::persistence::compressed;
use crate::persistence::manifest::{Manifest, without_byte_order_mark};
use crate::persistence::{Kind, side_files, verify};
use crate::types::byte_text;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    /// Whether the file may be truncated at the first damage (`--fix`).
    pub fixes: bool,
    /// Whether the checksums are removed first (`--accept-edits`).
    pub accepts_edits: bool,
    /// If set, the commands that ran after this Unix time are removed from the file (`--truncate-to-timestamp`).
    pub until_s: Option<u64>,
    /// Whether the trial load is left out (`--format-only`).
    pub is_format_only: bool,
}

impl Options {
    /// Parses the arguments into the options and the file path.
    pub(crate) fn parse(args: &[OsString]) -> Option<(Options, &OsStr)> {
        let (path, args) = args.split_last()?;
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.to_str()? {
                "--format-only" => options.is_format_only = true,
                "--accept-edits" => options.accepts_edits = true,
                "--fix" => options.fixes = true,
                "--truncate-to-timestamp" => options.until_s = Some(args.next()?.to_str()?.parse().ok()?),
                _ => return None,
            }
        }
        Some((options, path))
    }
}

/// One file to check.
struct Part<'a> {
    path: &'a Path,
    /// The name used in the output.
    name: String,
    /// The kind of file, as printed in the output: `AOF`, `BASE AOF` or `INCR AOF`.
    kind: &'static str,
    /// Whether this is the last file. Only the last file may be truncated, because later files depend on earlier ones.
    is_last: bool,
}

pub(super) struct Session<'a> {
    pub options: Options,
    pub config: &'a Config,
    /// The configuration file for trial loads, which may be empty. `None` if none are made.
    pub trial_config: Option<&'a OsStr>,
    /// The result of a trial load of the files as they are now.
    pub verdict: Option<Verdict>,
    pub out: &'a mut dyn Write,
    pub input: &'a mut dyn BufRead,
}

impl Session<'_> {
    /// Checks a file, or all files of a manifest. Returns whether they are valid, possibly after a repair.
    pub(crate) fn check(&mut self, path: &Path) -> io::Result<bool> {
        let mut text = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_MANIFEST_BYTES).read_to_end(&mut text));
        if let Err(error) = read {
            return self.report_failure(format_args!("Cannot open file {}: {error}", path.display()));
        }
        match Manifest::parse(&text) {
            Ok(manifest) => {
                let paths = manifest.paths(path);
                let is_well = self.with_trial(&paths, |session| session.check_parts(path, &manifest))?;
                if is_well {
                    writeln!(self.out, "All AOF files and manifest are valid")?;
                }
                Ok(is_well)
            }
            Err(bad) if is_manifest(path, &text) => self.report_failure(format_args!("{}, {bad}", path.display())),
            Err(_) => {
                writeln!(self.out, "Start checking Old-Style AOF")?;
                let part = Part { path, name: path.display().to_string(), kind: "AOF", is_last: true };
                if path.as_os_str().as_encoded_bytes().ends_with(b".incr.aof") && self.trial_config.take().is_some() {
                    // Its commands may need the keys of earlier parts.
                    writeln!(
                        self.out,
                        "Only the format of a single increment is checked. Name the manifest to check more."
                    )?;
                }
                self.with_trial(&[path.to_owned()], |session| session.check_part(&part))
            }
        }
    }

    /// Runs `check_format`, which locates and repairs damage, and leaves the last word to the loader.
    fn with_trial(
        &mut self,
        paths: &[PathBuf],
        check_format: impl FnOnce(&mut Self) -> io::Result<bool>,
    ) -> io::Result<bool> {
        if self.options.accepts_edits && !self.accept_edits(paths)? {
            return Ok(false);
        }
        let Some(config) = self.trial_config else { return check_format(self) };
        self.verdict = self.options.until_s.is_none().then(|| trial::run(config, paths));
        if !check_format(self)? {
            return Ok(false);
        }
        match self.verdict.take().unwrap_or_else(|| trial::run(config, paths)) {
            Verdict::Loads => Ok(true),
            Verdict::Unknown(why) => {
                writeln!(self.out, "Only the format was checked, not the commands: {why}").map(|()| true)
            }
            Verdict::Refused(why) => {
                let hint = if config.is_empty() { " To apply a node's directives, add --config FILE." } else { "" };
                self.report_failure(format_args!("{why}\nThe AOF is not valid: a node does not load it.{hint}"))
            }
        }
    }

    fn accept_edits(&mut self, paths: &[PathBuf]) -> io::Result<bool> {
        for path in paths {
            let name = path.display();
            match edits::accept(path) {
                Ok(Some(side)) => writeln!(self.out, "Removed the checksums of {name}; {} has them", side.display())?,
                Ok(None) => {}
                Err(error) => return self.report_failure(format_args!("Cannot accept {name}: {error}")),
            }
        }
        Ok(true)
    }

    fn report_failure(&mut self, why: std::fmt::Arguments<'_>) -> io::Result<bool> {
        writeln!(self.out, "{why}")?;
        Ok(false)
    }

    fn check_parts(&mut self, manifest_path: &Path, manifest: &Manifest) -> io::Result<bool> {
        writeln!(self.out, "Start checking Multi Part AOF")?;
        let last = manifest.increments.last().or(manifest.base.as_ref());
        if let Some(base) = &manifest.base {
            let path = manifest_path.with_file_name(byte_text::decode_os(&base.name));
            let form = if begins_as_rdb(&path) { "RDB" } else { "RESP" };
            writeln!(self.out, "Start to check BASE AOF ({form} format).")?;
            let is_last = last == Some(base);
            if !self.check_part(&Part { path: &path, name: base.name.clone(), kind: "BASE AOF", is_last })? {
                return Ok(false);
            }
        }
        if !manifest.increments.is_empty() {
            writeln!(self.out, "Start to check INCR files.")?;
        }
        for entry in &manifest.increments {
            let path = manifest_path.with_file_name(byte_text::decode_os(&entry.name));
            let is_last = last == Some(entry);
            if !self.check_part(&Part { path: &path, name: entry.name.clone(), kind: "INCR AOF", is_last })? {
                return Ok(false);
            }
        }
        match verify::order_of_parts(manifest_path, manifest) {
            Ok(()) => Ok(true),
            Err(damage) => self.report_failure(format_args!("{damage}\nThe AOF is not valid. {}", verify::ADVICE)),
        }
    }

    fn check_part(&mut self, part: &Part<'_>) -> io::Result<bool> {
        let may_cut = self.options.fixes || self.options.until_s.is_some();
        let opened = trial::inspect(part.path)
            .and_then(|_| compressed::open(part.path, File::options().read(true).write(may_cut)));
        let (mapped, file) = match opened.and_then(|file| Ok((MappedFile::new(&file)?, file))) {
            Ok(opened) => opened,
            Err(error) => {
                return self.report_failure(format_args!("Cannot open file {}: {error}", part.path.display()));
            }
        };
        let mut source = Source::of_file(&mapped, &file);
        if source.is_empty() {
            writeln!(self.out, "{} {} is empty", part.kind, part.name)?;
            return Ok(true);
        }
        let mut from = 0;
        if begins_as_rdb(part.path) {
            let rules = rdb::Rules { config: self.config, now_ms: clock::unix_ms(), is_preamble: true };
            match rdb::check_under(&rules, &part.name, &mut source, self.out)? {
                Some(end) => from = end,
                None => return self.report_failure(format_args!("RDB preamble of AOF file is not sane, aborting.")),
            }
            writeln!(self.out, "RDB preamble is OK, proceeding with AOF tail...")?;
        }
        let mut scan = scan(&mut source, from, self.options.until_s);
        if let (End::Damaged(flaw), Some(Verdict::Loads)) = (&scan.end, &self.verdict) {
            // Cutting here would remove commands that a node loads.
            writeln!(self.out, "[offset {}] {}: {}. The loader accepts this.", flaw.at, part.name, flaw.what)?;
            (scan.end, scan.valid_bytes) = (End::Whole, source.len());
        }
        if let End::Damaged(flaw) = &scan.end
            && let Some(conversion) = scan.conversion
        {
            let (name, at) = (&part.name, flaw.at);
            return self.report_failure(format_args!(
                "[offset {at}] AOF {name} is not valid: {conversion}. {CONVERSION_ADVICE}"
            ));
        }
        if from == 0
            && source.reach(source.len()).is_ok()
            && let Err(flaw) = verify::proven_start(source.rest(0))
            && (scan.end != End::Later || flaw.at < scan.valid_bytes as u64)
        {
            let sound = &source.rest(0)[..flaw.at as usize];
            let before = super::commands::scan(&mut Source::of_bytes(sound, sound.len()), 0, None);
            scan = Scan { valid_bytes: sound.len(), end: End::Damaged(flaw), is_torn: false, ..before };
        }
        self.report_and_truncate(part, &file, source.len(), &scan)
    }

    /// Reports the scan's result and truncates the file if requested.
    fn report_and_truncate(&mut self, part: &Part<'_>, file: &File, size: usize, scan: &Scan) -> io::Result<bool> {
        let Part { name, kind, .. } = part;
        let Scan { valid_bytes: whole_bytes, line, end, .. } = scan;
        match (end, self.options.until_s) {
            (End::Later, Some(until_s)) => return self.truncate_to_timestamp(part, file, *whole_bytes, until_s),
            (End::Whole, Some(until_s)) => writeln!(self.out, "Truncate nothing in AOF {name} to timestamp {until_s}")?,
            (End::Damaged(flaw), _) => writeln!(self.out, "[offset {}] {name}: {}", flaw.at, flaw.what)?,
            (End::Whole | End::Later, None) => {}
        }
        let beyond = size - whole_bytes;
        writeln!(
            self.out,
            "AOF analyzed: filename={name}, size={size}, ok_up_to={whole_bytes}, ok_up_to_line={line}, diff={beyond}"
        )?;
        if *end == End::Whole {
            let is_refused = part.is_last && matches!(self.verdict, Some(Verdict::Refused(_)));
            writeln!(self.out, "{kind} {name} is {}", if is_refused { "well formed" } else { "valid" })?;
            return Ok(true);
        }
        if !scan.is_torn {
            writeln!(self.out, "This is damage, not the torn end that a crash leaves. {}", verify::ADVICE)?;
        }
        if !self.options.fixes {
            return self
                .report_failure(format_args!("AOF {name} is not valid. Use the --fix option to try fixing it."));
        }
        if !part.is_last {
            return self.report_failure(format_args!(
                "Failed to truncate AOF {name} because it is not the last file: the later files depend on it. Restore it from a backup."
            ));
        }
        writeln!(self.out, "The last {beyond} of {size} bytes of {name} will be cut off; {whole_bytes} remain.")?;
        write!(self.out, "Continue? [y/N]: ")?;
        self.out.flush()?;
        let mut answer = Vec::new();
        self.input.take(16).read_until(b'\n', &mut answer)?;
        if !answer.first().is_some_and(|byte| byte.eq_ignore_ascii_case(&b'y')) {
            return self.report_failure(format_args!("Aborting..."));
        }
        self.truncate_part(part, file, *whole_bytes, format_args!("Successfully truncated AOF {name}"))
    }

    fn truncate_to_timestamp(&mut self, part: &Part<'_>, file: &File, len: usize, until_s: u64) -> io::Result<bool> {
        let name = &part.name;
        if len == 0 {
            return self.report_failure(format_args!("AOF {name} has nothing before timestamp {until_s}, aborting..."));
        }
        if !part.is_last {
            return self.report_failure(format_args!(
                "Failed to truncate AOF {name} to timestamp {until_s} to offset {len} because it is not the last file.\n\
                 To truncate it anyway, first remove the later files from the manifest."
            ));
        }
        self.truncate_part(part, file, len, format_args!("Successfully truncated AOF {name} to timestamp {until_s}"))
    }

    fn truncate_part(
        &mut self,
        part: &Part<'_>,
        file: &File,
        len: usize,
        done: std::fmt::Arguments<'_>,
    ) -> io::Result<bool> {
        let name = &part.name;
        match side_files::preserve_tail(part.path, len as u64) {
            Ok(side) => writeln!(self.out, "The bytes from offset {len} on are kept in {}", side.display())?,
            Err(error) => {
                return self
                    .report_failure(format_args!("Failed to truncate AOF {name}: its end cannot be kept: {error}"));
            }
        }
        if let Err(error) = file.set_len(len as u64).and_then(|()| file.sync_all()) {
            return self.report_failure(format_args!("Failed to truncate AOF {name}: {error}"));
        }
        self.verdict = None;
        writeln!(self.out, "{done}")?;
        Ok(true)
    }
}

/// Whether a file has the name of a manifest, or a manifest entry as its first non-comment line.
fn is_manifest(path: &Path, text: &[u8]) -> bool {
    let mut lines = without_byte_order_mark(text).split(|&byte| byte == b'\n');
    path.extension().is_some_and(|extension| extension == "manifest")
        || lines.find(|line| !line.starts_with(b"#")).is_some_and(|line| line.starts_with(b"file"))
}

fn begins_as_rdb(path: &Path) -> bool {
    // A read error is reported later, by the check itself.
    trial::inspect(path).is_ok_and(|part| part.kind == Kind::Rdb)
}
