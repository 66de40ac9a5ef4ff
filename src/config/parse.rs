//! The configuration parser. It reads files with their includes, standard input and the command line as lines of words.
//!
//! Invariants
//! - Each line is applied as it is read, so the last line for a directive wins.
//! - Parsing stops at the first invalid line, except in a [`Review`]. The error gives the line's location and the
//!   allowed values.
//! - Include depth and file size are bounded.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use super::directives::Config;
use super::error::{ConfigError, LineError, Origin};
use super::table::{self, Directive, Storage};
use super::text;
use super::values::{Kind, Reason};
use super::{modules, paths};
use crate::types::byte_text;
use crate::types::left_out::{Family, command_note};
use crate::types::quote::split_quoted;

/// The maximum nesting depth of `include`. It prevents a stack overflow if a file includes itself.
const MAX_INCLUDE_DEPTH: usize = 16;
/// The maximum size of a configuration file. It is far above any real configuration, and limits the memory used if the
/// path names a device by mistake.
pub(super) const MAX_FILE_BYTES: u64 = 16 << 20;
/// The number of errors after which a review stops reading, because the file is probably no configuration.
const MAX_REVIEWED_ERRORS: usize = 1000;
const SENTINEL_PORT: u16 = 26379;
/// The maximum edit distance at which an unknown name is treated as a typo of a directive or a tool.
pub(super) const MAX_SUGGESTION_DISTANCE: usize = 2;

/// A `sentinel` directive, which the Sentinel interprets later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelLine {
    pub origin: Origin,
    /// The line number, starting at 1.
    pub number: usize,
    /// The words after `sentinel`.
    pub words: Vec<String>,
    /// A hint about the likely typing or encoding mistake, shown if this line turns out to be invalid. See
    /// [`text::likely_cause`].
    pub hint_for_directive: Option<String>,
}

impl SentinelLine {
    /// Builds the error to report if the directive is invalid.
    pub fn error(&self, reason: String) -> ConfigError {
        let all = self.words.join(" ");
        let holds_secret = first_word(&all).to_ascii_lowercase().contains("pass");
        let shown = if holds_secret { format!("{} (redacted)", first_word(&all)) } else { all };
        ConfigError::Line(Box::new(LineError {
            origin: self.origin.clone(),
            number: self.number,
            text: format!("sentinel {shown}"),
            reason: reason.into(),
            hint_for_directive: self.hint_for_directive.clone(),
        }))
    }
}

/// The declaration of a user, which `acl` compiles.
#[derive(Clone, PartialEq)]
pub struct UserLine {
    pub origin: Origin,
    pub number: usize,
    pub name: Vec<u8>,
    pub rules: Vec<Vec<u8>>,
    /// A hint about the likely typing or encoding mistake, shown if this line turns out to be invalid. See
    /// [`text::likely_cause`].
    pub hint_for_directive: Option<String>,
}

impl fmt::Debug for UserLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user {} (redacted)", self.name.escape_ascii())
    }
}

/// The configuration parser. It applies each source (file, standard input, command line) in the order in which its
/// methods are called.
pub struct Reader {
    config: Config,
    /// The names of the directives whose values come from included files. It also contains `dir` if an `include` has a
    /// relative path, because that path is resolved against `dir`.
    included: BTreeSet<&'static str>,
    /// The directive and `FILE:LINE` of each line that was applied, in order.
    places: Vec<(&'static str, String)>,
    /// The errors of a review so far. `None` if the first error ends the reading.
    errors: Option<Vec<String>>,
}

/// A configuration that was read to its end despite errors, for `check-config`.
#[derive(Debug)]
pub struct Review {
    /// The result of all valid lines.
    pub config: Config,
    /// One line of text per error.
    pub errors: Vec<String>,
    places: Vec<(&'static str, String)>,
}

impl Review {
    /// Iterates over the `FILE:LINE` of the valid lines that have this directive, in order.
    pub fn places_of(&self, name: &str) -> impl Iterator<Item = &str> {
        self.places.iter().filter(move |(known, _)| *known == name).map(|(_, place)| place.as_str())
    }
}

impl Reader {
    pub fn new() -> Reader {
        let config = Config::default();
        let config = Config { start_dir: config.dir.clone(), ..config };
        Reader { config, included: BTreeSet::new(), places: Vec::new(), errors: None }
    }

    /// Creates a reader with Sentinel defaults: port 26379, and protected mode off because remote peers must reach it.
    pub fn for_sentinel() -> Reader {
        let mut reader = Reader::new();
        reader.config =
            Config { sentinel: Some(Vec::new()), port: SENTINEL_PORT, protected_mode: false, ..reader.config };
        reader
    }

    /// Makes `no` the default of `protected-mode`. Call this before any source is read.
    pub(super) fn open_by_default(&mut self) {
        self.config.is_open_by_default = true;
        self.config.protected_mode = false;
    }

    /// Parses `lines` from a running node's configuration file as the node would at its next start. Returns the
    /// resulting configuration, and the names of the directives that depend on included files.
    pub(super) fn preview(
        running: &Config,
        lines: &[Vec<u8>],
    ) -> Result<(Config, BTreeSet<&'static str>), ConfigError> {
        let mut reader = if running.sentinel.is_some() { Reader::for_sentinel() } else { Reader::new() };
        if running.is_open_by_default {
            reader.open_by_default();
        }
        reader.config.start_dir.clone_from(&running.start_dir);
        reader.config.dir.clone_from(&running.start_dir);
        reader.lines(&Origin::File(running.file.clone().unwrap_or_default()), lines, 0)?;
        Ok((reader.config, reader.included))
    }

    /// Reads the file, or every file that matches a glob pattern.
    pub fn file(&mut self, path: &Path) -> Result<(), ConfigError> {
        self.files(path, 0)
    }

    pub fn stdin(&mut self, input: &mut dyn Read) -> Result<(), ConfigError> {
        let text = read_bounded(input).map_err(|error| match error {
            Some(error) => ConfigError::StandardInput(error),
            None => ConfigError::TooLarge { origin: Origin::StandardInput },
        })?;
        self.text(&Origin::StandardInput, &text, 0)
    }

    /// Reads the lines generated from command-line options.
    pub fn options(&mut self, lines: &[u8]) -> Result<(), ConfigError> {
        self.text(&Origin::CommandLine, lines, 0)
    }

    /// Runs the checks that involve several directives and returns the configuration.
    pub fn finish(mut self) -> Result<Config, ConfigError> {
        self.conclude().map(|()| self.config)
    }

    /// Runs `read`, and the checks of [`Reader::finish`], without stopping at invalid lines. A `sentinel` line makes
    /// the configuration a Sentinel's.
    pub(super) fn review(mut self, read: impl FnOnce(&mut Reader) -> Result<(), ConfigError>) -> Review {
        self.errors = Some(Vec::new());
        let (read, concluded) = (read(&mut self), self.conclude());
        let mut errors = self.errors.unwrap_or_default();
        errors.extend([read, concluded].into_iter().filter_map(Result::err).map(|error| error.summary()));
        Review { config: self.config, errors, places: self.places }
    }

    /// Records the file that CONFIG REWRITE updates.
    pub(super) fn set_main_file(&mut self, path: PathBuf) {
        self.config.file = Some(path);
    }

    fn conclude(&mut self) -> Result<(), ConfigError> {
        let config = &mut self.config;
        // Only the last line of a directive counts.
        let mut seen = BTreeSet::new();
        let last_lines = self.places.iter().rev().filter(|(name, _)| seen.insert(*name));
        let warning =
            |(name, place): &(&str, String)| Some(format!("{place}: {}", table::find(name)?.warning(config)?));
        let warnings: Vec<String> = last_lines.filter_map(warning).collect();
        config.warnings.extend(warnings.into_iter().rev());
        if !config.listens_anywhere() {
            return Err(ConfigError::NowhereToListen);
        }
        if config.core_endpoints && config.core_port(config.shards.saturating_sub(1)).is_none() {
            return Err(ConfigError::CorePorts);
        }
        Ok(())
    }

    /// Records the error of a line if this is a review. Otherwise returns the error, which ends the reading.
    fn tolerate(&mut self, error: ConfigError, origin: &Origin, number: usize) -> Result<(), ConfigError> {
        let Some(errors) = &mut self.errors else { return Err(error) };
        if errors.len() == MAX_REVIEWED_ERRORS {
            return Err(ConfigError::TooManyErrors);
        }
        errors.push(match error {
            ConfigError::Line(_) => error.summary(),
            // The line includes a file that cannot be read.
            _ => format!("{origin}:{number}: {}", error.summary()),
        });
        Ok(())
    }

    fn files(&mut self, path: &Path, depth: usize) -> Result<(), ConfigError> {
        if !paths::is_pattern(&path.to_string_lossy()) {
            return self.read_one_file(path, depth);
        }
        paths::expand_glob(path).iter().try_for_each(|path| self.read_one_file(path, depth))
    }

    fn read_one_file(&mut self, path: &Path, depth: usize) -> Result<(), ConfigError> {
        let open_error = |error| ConfigError::Open { path: path.to_owned(), error };
        let origin = Origin::File(path.to_owned());
        let mut file = std::fs::File::open(path).map_err(open_error)?;
        let text = read_bounded(&mut file).map_err(|error| match error {
            Some(error) => ConfigError::Open { path: path.to_owned(), error },
            None => ConfigError::TooLarge { origin: origin.clone() },
        })?;
        self.text(&origin, &text, depth)
    }

    fn text(&mut self, origin: &Origin, text: &[u8], depth: usize) -> Result<(), ConfigError> {
        let lines = text::lines(text).map_err(|reason| ConfigError::Encoding { origin: origin.clone(), reason })?;
        self.lines(origin, &lines, depth)
    }

    pub(super) fn lines(&mut self, origin: &Origin, lines: &[Vec<u8>], depth: usize) -> Result<(), ConfigError> {
        for (line, number) in lines.iter().map(|line| line.trim_ascii()).zip(1..) {
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            if let Err(error) = self.line(origin, number, line, depth) {
                self.tolerate(error, origin, number)?;
                continue;
            }
            if let Some(character) = text::misleading_character(line) {
                let advice = "It is taken as a part of the value; if that is intended, put the value in quotes.";
                self.config.warnings.push(format!("{origin}:{number}: {character} {advice}"));
            }
        }
        Ok(())
    }

    fn line(&mut self, origin: &Origin, number: usize, line: &[u8], depth: usize) -> Result<(), ConfigError> {
        let cause = text::likely_cause(line);
        if let Some((name, rules)) = parse_user_line(line) {
            self.included.extend((depth > 0).then_some("user"));
            self.config.users.push(UserLine { origin: origin.clone(), number, name, rules, hint_for_directive: cause });
            return Ok(());
        }
        let at_line = |reason: Reason, hint: Option<String>| {
            let (text, hint) = (without_secrets(line), cause.clone().or(hint));
            ConfigError::Line(Box::new(LineError {
                origin: origin.clone(),
                number,
                text,
                reason,
                hint_for_directive: hint,
            }))
        };
        let words = split_into_words(line).map_err(|reason| at_line(reason, None))?;
        let takes_sentinel_lines = self.config.sentinel.is_some() || self.errors.is_some();
        match words.split_first() {
            None => Ok(()),
            Some((name, [path])) if name.eq_ignore_ascii_case("include") => {
                if depth == MAX_INCLUDE_DEPTH {
                    let reason = format!("includes are nested more than {MAX_INCLUDE_DEPTH} deep");
                    return Err(at_line(reason.into(), Some("Does a file include itself?".to_owned())));
                }
                self.included.extend(Path::new(path).is_relative().then_some("dir"));
                self.files(&self.config.dir.join(byte_text::decode_os(path)), depth + 1)
            }
            Some((name, [path])) if name.eq_ignore_ascii_case("dir") && is_current_dir(&self.config, path) => Ok(()),
            Some((name, words)) if name.eq_ignore_ascii_case("sentinel") && takes_sentinel_lines => {
                let line =
                    SentinelLine { origin: origin.clone(), number, words: words.to_vec(), hint_for_directive: cause };
                if words.is_empty() {
                    return Err(line.error("a sentinel directive needs arguments".to_owned()));
                }
                self.config.sentinel.get_or_insert_default().push(line);
                Ok(())
            }
            Some((name, [path, arguments @ ..])) if name.eq_ignore_ascii_case("loadmodule") => {
                let note = modules::load(&mut self.config, path, arguments).map_err(|reason| at_line(reason, None))?;
                self.config.warnings.push(format!("{origin}:{number}: {note}"));
                Ok(())
            }
            Some((name, [old, _]))
                if name.eq_ignore_ascii_case("rename-command") && Family::of_command(old.as_bytes()).is_some() =>
            {
                let note = command_note(old.as_bytes());
                self.config.warnings.push(format!("{origin}:{number}: 'rename-command' has no effect{note}."));
                Ok(())
            }
            Some((name, arguments)) if Family::of_directive(name).is_some() => {
                let note = modules::ignore_directive(name, arguments).map_err(|reason| at_line(reason, None))?;
                self.config.warnings.push(format!("{origin}:{number}: {note}"));
                Ok(())
            }
            Some((name, arguments)) => {
                self.included.extend(table::find(name).filter(|_| depth > 0).map(|directive| directive.name));
                apply(&mut self.config, name, arguments).map_err(|reason| at_line(reason, hint_for_directive(name)))?;
                let place = format!("{origin}:{number}");
                if let Some(meaning) = meaning_of_missing_value(name, arguments) {
                    self.config.warnings.push(format!("{place}: The value of '{name}' {meaning}."));
                }
                self.places.extend(table::find(name).map(|directive| (directive.name, place)));
                Ok(())
            }
        }
    }
}

/// Says how a value counts that lacks its main part, such as the size `""` or `mb`. This happens when a shell script
/// expands an unset variable.
fn meaning_of_missing_value(name: &str, arguments: &[String]) -> Option<&'static str> {
    let value = arguments.concat();
    match table::find(name)?.kind {
        Kind::Bytes { .. } | Kind::BytesOrPercent { .. } if !value.bytes().any(|byte| byte.is_ascii_digit()) => {
            Some("has no number and counts as 0")
        }
        Kind::Master if value.is_empty() => Some("is empty and counts as 'no one'"),
        _ => None,
    }
}

/// Returns whether the relative path `dir` names the directory that is already configured, so that it must not be
/// applied again.
///
/// For example, after a start with `--dir data`, CONFIG REWRITE saves the absolute path. At the next start, `--dir
/// data` must not resolve to `data/data`.
fn is_current_dir(config: &Config, dir: &str) -> bool {
    let dir = PathBuf::from(byte_text::decode_os(dir));
    let names: PathBuf = dir.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    let leads_here = config.start_dir.join(&dir).canonicalize().is_ok_and(|path| path == config.dir);
    if config.dir.join(&dir).exists() {
        // A path that consists only of `..` components always exists. Applying it again would move `dir` further up at
        // every restart.
        return leads_here && names.as_os_str().is_empty();
    }
    dir.is_relative() && (leads_here || config.dir.ends_with(names))
}

impl Default for Reader {
    fn default() -> Reader {
        Reader::new()
    }
}

/// Reads the whole input. Fails with `None` if it is too large.
fn read_bounded(input: &mut dyn Read) -> Result<Vec<u8>, Option<io::Error>> {
    let mut text = Vec::new();
    input.take(MAX_FILE_BYTES + 1).read_to_end(&mut text).map_err(Some)?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(None);
    }
    Ok(text)
}

/// Splits a line into words, encoded by [`byte_text`].
pub(super) fn split_into_words(line: &[u8]) -> Result<Vec<String>, Reason> {
    let words = split_quoted(line).ok_or("Unbalanced quotes in configuration line")?;
    Ok(words.iter().map(|word| byte_text::encode(word)).collect())
}

/// Returns the line for display. The value is redacted if the directive holds a secret, even if its name is misspelled.
fn without_secrets(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let name = first_word(&line);
    let bare = name.trim_matches(['"', '\'']);
    let meant = table::find(bare).or_else(|| most_similar_directive(bare));
    // An option that lacks its value takes the next option, and that one's value, into its line.
    let is_secret_option =
        |word: &str| word.strip_prefix("--").and_then(table::find).is_some_and(|directive| directive.is_secret());
    // Also redact lines that contain NUL. They are probably UTF-16, in which the directive name cannot be recognised.
    let holds_secret = meant.is_some_and(|directive| directive.is_secret() || directive.name == "user")
        || bare.to_ascii_lowercase().contains("pass")
        || Family::of_directive(bare).is_some()
        || line.split(['"', '=']).any(is_secret_option)
        || line.contains('\0')
        || (bare.eq_ignore_ascii_case("sentinel") && line.to_ascii_lowercase().contains("-pass"));
    if holds_secret { format!("{name} (redacted)") } else { line.into_owned() }
}

/// Returns the first word of a line. `=` and any character other than visible ASCII end the word. A password that
/// follows one of them, such as a no-break space, is therefore never printed as part of the directive name.
fn first_word(line: &str) -> &str {
    let ends_word = |character: char| character == '=' || !character.is_ascii_graphic();
    line.split(ends_word).find(|word| !word.is_empty()).unwrap_or_default()
}

fn apply(config: &mut Config, name: &str, arguments: &[String]) -> Result<(), Reason> {
    let directive = table::find(name).ok_or("Bad directive or wrong number of arguments")?;
    // A multi-word value may be given as one argument, as in `--bind "127.0.0.1 ::1"` or `--save '""'`.
    let split = match arguments {
        [all] if directive.kind.takes_several_words() => split_into_words(&byte_text::decode(all)).ok(),
        _ => None,
    };
    let arguments = split.as_deref().filter(|words| !words.is_empty()).unwrap_or(arguments);
    if directive.name == "save" && std::mem::replace(&mut config.has_save_points, true) {
        // Each `save` line adds save points to those of earlier lines, and `save ""` clears them all. Duplicate save
        // points are dropped, because CONFIG REWRITE may have copied a save point from the command line to the file.
        let before = std::mem::take(&mut config.save.0);
        directive.assign(config, arguments)?;
        if !config.save.0.is_empty() {
            config.save.0.retain(|point| !before.contains(point));
            config.save.0.splice(0..0, before);
        }
        return Ok(());
    }
    if !matches!(directive.storage, Storage::Line) {
        return directive.assign(config, arguments);
    }
    match (directive.name, arguments) {
        ("rename-command", [old, new]) => {
            config.rename_command.push((byte_text::decode(old), byte_text::decode(new)));
            Ok(())
        }
        ("sentinel", _) => {
            Err("sentinel directive while not in sentinel mode: start it as 'basalt --sentinel FILE', or leave it out"
                .into())
        }
        _ => Err("Bad directive or wrong number of arguments".into()),
    }
}

/// Returns the name and rules if the line is a `user` directive. Patterns and passwords need not be UTF-8.
pub(super) fn parse_user_line(line: &[u8]) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut words = split_quoted(line)?.into_iter();
    words.next().filter(|directive| directive.eq_ignore_ascii_case(b"user"))?;
    Some((words.next()?, words.collect()))
}

/// Returns a hint for an invalid line: the allowed values, or a similar directive name.
fn hint_for_directive(name: &str) -> Option<String> {
    match table::find(name) {
        // The reason has said what to do.
        Some(directive) if directive.is_absent() || ["loadmodule", "sentinel"].contains(&directive.name) => None,
        Some(directive) => Some(format!("{} takes {}", directive.name, directive.kind.allowed())),
        None if name.len() == 2 && name.starts_with('-') => super::cli::short_option_hint(name.as_bytes()),
        None if name.contains('=') => Some("Write a space, not '=', between a directive and its value.".to_owned()),
        None => most_similar_directive(name).map(|directive| format!("Did you mean '{}'?", directive.name)),
    }
}

fn most_similar_directive(name: &str) -> Option<&'static Directive> {
    let name = name.to_ascii_lowercase();
    let rated = table::all().map(|directive| (edit_distance(&name, directive.name), directive));
    let (distance, directive) = rated.min_by_key(|(distance, _)| *distance)?;
    (distance <= MAX_SUGGESTION_DISTANCE).then_some(directive)
}

/// Levenshtein distance, in bytes. It stops counting above [`MAX_SUGGESTION_DISTANCE`], because `a` may be a whole file.
pub(super) fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, left) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, right) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(left != right);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
        if row.iter().all(|distance| *distance > MAX_SUGGESTION_DISTANCE) {
            break;
        }
    }
    row[b.len()].min(MAX_SUGGESTION_DISTANCE + 1)
}
