//! Fuzz entry points for configuration files and CONFIG SET. Accepted settings must survive CONFIG REWRITE.

use std::sync::LazyLock;

use super::parse::split_into_words;
use super::rewrite::rewrite_file_content;
use super::{Config, Origin, Reader, error, table, text};
use crate::fuzzing::input::{crc64, fixtures, join, parts};
use crate::fuzzing::{Entry, Seeds};

pub(crate) const FILE: Entry = Entry { name: "file", run: run_file, seeds: files };
/// A directive and its value, as parts.
pub(crate) const SET: Entry = Entry { name: "set", run: run_set, seeds: settings };

static DEFAULTS: LazyLock<Config> = LazyLock::new(Config::default);

/// Lines whose syntax the default values do not show.
const LINES: [&str; 14] = [
    "maxmemory 50%",
    "maxmemory-clients 1gb",
    "save 900 1 30 10",
    "notify-keyspace-events KEA",
    "client-output-buffer-limit pubsub 1mb 2kb 3",
    "requirepass \"a b\\x00\\n\"",
    "replicaof 10.0.0.1 6379",
    "group g 10.0.0.1:1 [::1]:2 name:3",
    "server-cpulist 0-7:2,9",
    "rename-command get ''",
    "user u on >p ~* (+get ~a)",
    "loadmodule redisbloom.so ERROR_RATE 0.1",
    "tls-protocols \"TLSv1.2 TLSv1.3\"",
    "\u{feff}# note\r\nshutdown-on-sigterm nosave now",
];

fn opens_path(name: &str) -> bool {
    ["dir", "include"].iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Returns the lines of a file, without those that would make the parser look at another path.
fn confined_lines(file: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut lines = text::lines(file).ok()?;
    lines.retain(|line| {
        let readings = [line, line.trim_ascii()].into_iter().flat_map(split_into_words);
        !readings.filter_map(|words| words.into_iter().next()).any(|name| opens_path(&name))
    });
    Some(lines)
}

fn check_rewrite(input: &[u8], config: &Config, old: &[Vec<u8>]) {
    // This takes far longer than parsing, so only a share of the inputs gets it.
    if !crc64(&[input]).is_multiple_of(4) {
        return;
    }
    let lines = confined_lines(&rewrite_file_content(config, old, &[])).expect("text");
    let (loaded, _) = Reader::preview(config, &lines).expect("a rewritten file loads");
    for directive in table::all().filter(|directive| directive.has_value() && !opens_path(directive.name)) {
        assert_eq!(directive.value(&loaded), directive.value(config), "{}", directive.name);
    }
}

fn run_file(input: &[u8]) -> Option<()> {
    let lines = confined_lines(input)?;
    Reader::new().review(|reader| reader.lines(&error::Origin::StandardInput, &lines, 0));
    let (config, _) = Reader::preview(&DEFAULTS, &lines).map_err(|error| error.to_string()).ok()?;
    check_rewrite(input, &config, &lines);
    Some(())
}

fn files() -> Seeds {
    let defaults = table::all().map(|directive| format!("{} {}", directive.name, directive.default).into_bytes());
    let utf16 = "\u{feff}port 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let is_valid = |line: &Vec<u8>| confined_lines(line).is_some_and(|it| Reader::preview(&DEFAULTS, &it).is_ok());
    defaults.filter(is_valid).chain(LINES.map(Vec::from)).chain(fixtures("basalt.conf")).chain([utf16]).collect()
}

fn set(input: &[u8]) -> Option<Config> {
    let mut parts = parts(input);
    let name = parts.next().filter(|name| !opens_path(&String::from_utf8_lossy(name)))?;
    let (config, _) = super::set(&DEFAULTS, &[(name, parts.next()?)], Origin::Local).ok()?;
    assert_eq!(super::get(&config, &[name]).len(), 1);
    Some(config)
}

fn run_set(input: &[u8]) -> Option<()> {
    set(input).map(|config| check_rewrite(input, &config, &[]))
}

fn settings() -> Seeds {
    let defaults = table::all().filter(|it| it.has_value()).map(|it| join([it.name, &it.show(&DEFAULTS)]));
    defaults.chain(LINES.map(|line| join(line.splitn(2, ' ')))).filter(|input| set(input).is_some()).collect()
}
