//! Command-line parsing with redis-server's rules: `basalt [file.conf] [--directive value ...] [-]`.
//!
//! Options are converted to configuration lines and read after the file and standard input, so all three sources share
//! one parser and the same errors.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{ErrorKind, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{self, Path};

use super::directives::Config;
use super::error::{ConfigError, Origin};
use super::parse::{MAX_SUGGESTION_DISTANCE, Reader, Review, edit_distance};
use crate::base::version::VERSION;
use crate::types::quote::{quote, split_quoted};

/// The environment variable that holds the default of `protected-mode`. It is meant for container images.
const PROTECTED_MODE_VARIABLE: &str = "BASALT_DEFAULT_PROTECTED_MODE";

/// The action that the command line requests.
#[derive(Debug)]
pub enum Startup {
    /// Run the server with this configuration.
    Serve(Box<Config>),
    /// Print this text to standard output and exit with code 0.
    Print(String),
    /// Run a file checker with these arguments.
    Check(Checker, Vec<OsString>),
    /// Report on this configuration instead of starting a node.
    CheckConfig(Box<Review>),
}

/// A file checker, selected by a subcommand (`basalt check-rdb`) or by the suffix of the binary's name
/// (`redis-check-rdb`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checker {
    Rdb,
    Aof,
}

impl Checker {
    fn of(command: &[u8]) -> Option<Checker> {
        match command {
            b"check-rdb" => Some(Checker::Rdb),
            b"check-aof" => Some(Checker::Aof),
            _ => None,
        }
    }

    /// Returns the checker that the program name or first argument selects. A subcommand is removed from `args`.
    fn take(program: &[u8], args: &mut Vec<Vec<u8>>) -> Option<Checker> {
        let suffix = program.len().checked_sub("-check-rdb".len()).map(|at| &program[at..]);
        let by_name = suffix.and_then(|suffix| Checker::of(suffix.strip_prefix(b"-")?));
        by_name.or_else(|| {
            let checker = Checker::of(args.first()?)?;
            args.remove(0);
            Some(checker)
        })
    }
}

/// Why the server cannot start. `Display` is the whole message, for standard error.
#[derive(Debug)]
pub enum CliError {
    Config(ConfigError),
    /// Invalid use of a short option, `--help`, `--version` or `check-config`, or an unknown tool. Holds the message.
    Usage(String),
}

impl CliError {
    /// Returns the process exit code, which is 1 as in redis-server.
    pub fn exit_code(&self) -> u8 {
        1
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CliError::Config(error) => error.fmt(f),
            CliError::Usage(message) => f.write_str(message),
        }
    }
}

impl std::error::Error for CliError {}

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> CliError {
        CliError::Config(error)
    }
}

/// Parses the command line, including the program name, and reads the files and standard input that it refers to.
pub fn from_args(args: impl IntoIterator<Item = OsString>) -> Result<Startup, CliError> {
    parse(args, &mut std::io::stdin().lock())
}

/// The role that the command line selects for this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Node,
    Sentinel,
    Checker(Checker),
}

/// Returns whether the command line starts a Sentinel.
pub fn is_sentinel(args: impl IntoIterator<Item = OsString>) -> bool {
    take_role(args).0 == Role::Sentinel
}

/// Determines the role from the program name and arguments, and returns it with the remaining arguments.
fn take_role(args: impl IntoIterator<Item = OsString>) -> (Role, Vec<Vec<u8>>) {
    let mut args: Vec<Vec<u8>> = args.into_iter().map(OsString::into_vec).collect();
    let program = if args.is_empty() { Vec::new() } else { args.remove(0) };
    let role = match Checker::take(&program, &mut args) {
        Some(checker) => Role::Checker(checker),
        None if take_sentinel_flag(&mut args) || program.ends_with(b"-sentinel") => Role::Sentinel,
        None => Role::Node,
    };
    (role, args)
}

fn parse(args: impl IntoIterator<Item = OsString>, stdin: &mut dyn Read) -> Result<Startup, CliError> {
    let (role, args) = take_role(args);
    let mut reader = match role {
        Role::Checker(checker) => {
            return Ok(Startup::Check(checker, args.into_iter().map(OsString::from_vec).collect()));
        }
        Role::Sentinel => Reader::for_sentinel(),
        Role::Node => Reader::new(),
    };
    let is_help = |arg: &[u8]| matches!(arg, b"-h" | b"--help");
    match &args[..] {
        [first, host, ..] if first == b"-h" && !host.starts_with(b"-") => {
            Err(CliError::Usage(short_option_hint(first).unwrap_or_default()))
        }
        [first, ..] if is_help(first) || first == b"-v" || first == b"--version" => help_or_version(&args),
        [first, file, parts @ ..] if first == TRIAL_OPTION.as_bytes() && !parts.is_empty() => {
            let mut config = Config::for_checks(OsStr::from_bytes(file))?;
            config.trial_parts = parts.iter().map(|part| OsStr::from_bytes(part).into()).collect();
            Ok(Startup::Serve(Box::new(config)))
        }
        [first, rest @ ..] if first == CHECK_CONFIG => match rest {
            [] => Err(CliError::Usage(CHECK_CONFIG_USAGE.trim_end().to_owned())),
            [first, ..] if is_help(first) => Ok(Startup::Print(CHECK_CONFIG_USAGE.to_owned())),
            _ => Ok(Startup::CheckConfig(Box::new(reader.review(|reader| read(reader, rest, stdin))))),
        },
        [first, ..] if role == Role::Node && is_meant_as_tool(first) => match first.as_slice() {
            b"version" => Ok(Startup::Print(version_line() + "\n")),
            word => Err(CliError::Usage(unknown_tool(&String::from_utf8_lossy(word)))),
        },
        _ => {
            read(&mut reader, &args, stdin).map_err(|error| explain(error, &args))?;
            Ok(Startup::Serve(Box::new(reader.finish()?)))
        }
    }
}

/// Returns whether `arg` is a plain word that names no file. A path or a pattern is always taken for a file.
fn is_meant_as_tool(arg: &[u8]) -> bool {
    let is_word = arg.first().is_some_and(u8::is_ascii_alphabetic)
        && arg.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    is_word
        && match Path::new(OsStr::from_bytes(arg)).metadata() {
            Ok(found) => found.is_dir(),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
}

/// Returns the first argument of the [`EXAMPLES`] that is most similar to `word`, after the number of typos.
fn similar_tool(word: &str) -> Option<(usize, &'static str)> {
    let known = EXAMPLES.lines().filter_map(|line| line.strip_prefix("  basalt ")?.split(' ').next());
    let distance = |name: &str| edit_distance(&word.to_ascii_lowercase(), name.trim_start_matches('-'));
    let nearest = known.filter(|name| !name.is_empty()).map(|name| (distance(name), name)).min();
    nearest.filter(|(typos, _)| *typos <= MAX_SUGGESTION_DISTANCE)
}

/// Returns whether `word` is a misspelt tool. As the first argument, it causes an error that suggests the tool.
pub(crate) fn is_mistyped_tool(word: &str) -> bool {
    is_meant_as_tool(word.as_bytes()) && similar_tool(word).is_some_and(|(typos, _)| typos > 0)
}

fn unknown_tool(word: &str) -> String {
    let hint = similar_tool(word).map(|(_, name)| format!(" Did you mean 'basalt {name}'?")).unwrap_or_default();
    format!("'{word}' is neither a tool nor a configuration file.{hint}\n'basalt help' lists the tools.")
}

/// Replaces an error in the options with advice, if they include a short option of redis-cli.
fn explain(error: ConfigError, args: &[Vec<u8>]) -> CliError {
    let is_in_options = matches!(&error, ConfigError::Line(line) if line.origin == Origin::CommandLine);
    // A directive's value may start with a dash.
    let mut candidates = (0..args.len()).filter(|&index| index == 0 || !args[index - 1].starts_with(b"--"));
    match candidates.find_map(|index| short_option_hint(&args[index])) {
        Some(hint) if is_in_options => CliError::Usage(hint),
        _ => CliError::Config(error),
    }
}

/// Names the server's counterpart of a short option of redis-cli.
pub(super) fn short_option_hint(option: &[u8]) -> Option<String> {
    let counterpart = match option {
        b"-p" => "--port",
        b"-h" => "--bind",
        b"-a" => "--requirepass",
        b"-s" => "--unixsocket",
        b"-u" => "--bind and --port",
        _ => return None,
    };
    Some(format!("'{}' is an option of clients. To start a server, use {counterpart}.", option.escape_ascii()))
}

/// The internal option with which `check-aof` starts a trial load. A configuration file and the parts follow it.
pub(crate) const TRIAL_OPTION: &str = "--trial-load";
const CHECK_CONFIG: &[u8] = b"check-config";
const CHECK_CONFIG_USAGE: &str = "\
Usage: basalt check-config [FILE] [--DIRECTIVE VALUE...]... [-]

Reads the configuration of a node or a Sentinel as a start would, and prints
every error and every directive that has no effect. It starts nothing and writes
no file. The exit status is 1 if there is an error, otherwise 0.

Arguments:
  [FILE]  Configuration file in redis.conf format
  [-]     Also read directives from standard input

Options:
      --DIRECTIVE VALUE...  Any directive, for example --port 7777
      --sentinel            Check it as a Sentinel's configuration, even if it
                            has no 'sentinel' line
  -h, --help                Print help
";

/// Returns the output of `--version`, in redis-server's format.
pub fn version_line() -> String {
    let dirty = u8::from(VERSION.is_dirty);
    format!("Basalt server v={} sha={}:{dirty} malloc=mimalloc bits={}", VERSION.number, VERSION.commit, usize::BITS)
}

const EXAMPLES: &str = "\
Every directive of the configuration file can be given as an option. The file is
read first, then standard input, then the options. The last value wins.

Examples:
  basalt                                runs with the default configuration
  basalt /etc/basalt.conf --loglevel verbose
  basalt --port 7777 --maxmemory 2gb --maxmemory-policy allkeys-lfu
  basalt --bind 127.0.0.1 ::1 --shards 4 --core-endpoints yes
  basalt --requirepass-env PASSWORD     reads the password from $PASSWORD
  echo 'maxmemory 128mb' | basalt -     reads directives from standard input
  basalt --sentinel /etc/sentinel.conf  monitors nodes, as redis-sentinel does
  basalt help TOOL                      explains the options of that tool
  basalt version                        prints the version

Tools:
  basalt top              shows what a node is doing
  basalt --healthcheck    exits with 0 if a node is ready
  basalt backup           saves a node, or its whole group or cluster
  basalt restore          loads such a backup
  basalt check-migration  says whether Basalt can replace a Redis or Valkey node
  basalt check-config     lists errors and directives without effect
  basalt check-rdb        checks a snapshot, as redis-check-rdb does
  basalt check-aof        checks an append-only file, as redis-check-aof does
  basalt create-cluster   joins empty nodes or groups into a cluster
  basalt add-group        adds a group to a cluster of groups
  basalt remove-group     drains a group and takes it out of its cluster
  basalt rebalance        divides the slots evenly among the groups
  basalt --join           starts a node in the role that Sentinels assign
  basalt --hand-over      asks Sentinels to replace a primary before it stops
";

fn help_or_version(args: &[Vec<u8>]) -> Result<Startup, CliError> {
    use clap::{Arg, ArgAction, Command};
    let command = Command::new("basalt")
        .about("A multi-threaded Redis-protocol cache node with a single keyspace")
        .override_usage("basalt [FILE] [--DIRECTIVE VALUE...]... [-]")
        .after_help(EXAMPLES)
        .disable_version_flag(true)
        .arg(Arg::new("FILE").help("Configuration file in redis.conf format"))
        .arg(
            Arg::new("DIRECTIVE")
                .long("DIRECTIVE")
                .value_name("VALUE")
                .num_args(1..)
                .help("Any directive, for example --port 7777"),
        )
        .arg(Arg::new("version").short('v').long("version").action(ArgAction::SetTrue).help("Print version"));
    let words =
        std::iter::once("basalt".to_owned()).chain(args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()));
    match command.try_get_matches_from(words) {
        Ok(_) => Ok(Startup::Print(version_line() + "\n")),
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => Ok(Startup::Print(error.to_string())),
        Err(error) => Err(CliError::Usage(error.to_string())),
    }
}

/// Returns whether `--sentinel` is among `args`, and removes it where it stands alone. `--sentinel monitor ...` is also
/// a directive and stays.
fn take_sentinel_flag(args: &mut Vec<Vec<u8>>) -> bool {
    let is_sentinel = args.iter().any(|arg| arg == b"--sentinel");
    let is_flag = |(index, arg): (usize, &Vec<u8>)| {
        let is_alone = args.get(index + 1).is_none_or(|next| next.starts_with(b"-"));
        let is_first = index == usize::from(args[0] == CHECK_CONFIG);
        arg == b"--sentinel" && (is_first || is_alone)
    };
    if let Some(index) = args.iter().enumerate().position(is_flag) {
        args.remove(index);
    }
    is_sentinel
}

/// Passes the file, standard input and the options to `reader`.
fn read(reader: &mut Reader, args: &[Vec<u8>], stdin: &mut dyn Read) -> Result<(), ConfigError> {
    let (file, options) = match args {
        // An empty first argument is no file, as in Redis. It is what `"$CONFIG_FILE"` gives if the variable is unset.
        [first, rest @ ..] if !first.starts_with(b"-") => (Some(first).filter(|name| !name.is_empty()), rest),
        _ => (None, args),
    };
    if is_open_by_default()? {
        reader.open_by_default();
    }
    if let Some(file) = file {
        let given = OsString::from_vec(file.clone());
        let absolute =
            path::absolute(Path::new(&given)).map_err(|error| ConfigError::Open { path: given.into(), error })?;
        reader.set_main_file(absolute.clone());
        reader.file(&absolute)?;
    }
    let options = Options::from_args(options, file.is_none())?;
    if options.reads_stdin {
        reader.stdin(stdin)?;
    }
    reader.options(options.lines.as_slice())
}

/// Returns whether the environment turns protected mode off unless a directive sets it.
fn is_open_by_default() -> Result<bool, ConfigError> {
    match std::env::var_os(PROTECTED_MODE_VARIABLE).unwrap_or_default() {
        value if value.eq_ignore_ascii_case("no") => Ok(true),
        value if value.eq_ignore_ascii_case("yes") || value.is_empty() => Ok(false),
        _ => Err(ConfigError::NotYesOrNo { variable: PROTECTED_MODE_VARIABLE }),
    }
}

/// The options as lines of a configuration file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    lines: Vec<u8>,
    reads_stdin: bool,
}

impl Options {
    /// Converts command-line arguments to configuration lines. A last argument `-` selects standard input. If
    /// `stdin_may_be_first` is set (no file name was given), so does a first argument `-`.
    ///
    /// An argument that starts with `--` is normally an option name. Directly after an option name that still needs a
    /// value, it is taken as that value, so a password may start with dashes. A password's option with the suffix
    /// `-env` takes the name of an environment variable instead.
    fn from_args(args: &[Vec<u8>], stdin_may_be_first: bool) -> Result<Options, ConfigError> {
        let mut options = Options::default();
        let mut value_is_due = false;
        let mut rest = args.iter().enumerate();
        while let Some((index, arg)) = rest.next() {
            let is_last = index + 1 == args.len();
            if arg == b"-" && (is_last || (index == 0 && stdin_may_be_first)) {
                options.reads_stdin = true;
                continue;
            }
            match arg.strip_prefix(b"--") {
                Some(name) if !value_is_due => {
                    if let Some(name) = name.strip_suffix(b"-env").filter(|name| super::is_secret(name) == Some(true)) {
                        let value = rest.next().and_then(|(_, variable)| std::env::var_os(OsStr::from_bytes(variable)));
                        let unset = || ConfigError::UnsetVariable { directive: name.escape_ascii().to_string() };
                        options.start_line(name);
                        options.add_word(value.ok_or_else(unset)?.as_bytes());
                        continue;
                    }
                    options.start_line(name);
                    let next_is_name = args.get(index + 1).is_none_or(|next| next.starts_with(b"--"));
                    value_is_due = split_quoted(name).is_none_or(|words| words.len() == 1);
                    if value_is_due && next_is_name && name.trim_ascii().eq_ignore_ascii_case(b"save") {
                        // As in Redis, a bare `--save` disables snapshots.
                        options.add_word(b"");
                        value_is_due = false;
                    }
                }
                _ => {
                    options.add_word(arg);
                    value_is_due = false;
                }
            }
        }
        Ok(options)
    }

    fn start_line(&mut self, name: &[u8]) {
        if !self.lines.is_empty() {
            self.lines.push(b'\n');
        }
        self.lines.extend_from_slice(name);
    }

    fn add_word(&mut self, word: &[u8]) {
        self.lines.push(b' ');
        self.lines.extend_from_slice(quote(word).as_bytes());
    }
}
