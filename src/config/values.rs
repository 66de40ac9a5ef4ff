//! The kinds of directive values, and how each kind is parsed and printed.
//!
//! Invariants
//! - A `Setting` returned by `Kind::read` is within the bounds of its kind.
//! - `Kind::read` parses the output of `Kind::lines` back to the same setting. CONFIG REWRITE depends on this.
//!
//! Error texts match Redis 7. Knows nothing about files, directive names or the command line.

use std::borrow::Cow;
use std::net::IpAddr;
use std::path::Path;

use super::cpu_list;
use super::events::KeyspaceEvents;
use super::fields::{OutputLimit, OutputLimits, Secret};
use super::names::Name;
use super::proc_title;
use crate::slots::ImplicitTags;
use crate::types::byte_text::{decode, decode_os, encode};
use crate::types::numbers::{parse_f64, parse_i64, parse_memory};
use crate::types::quote::{quote, quote_if_needed};

/// The reason why a value was rejected, worded as in Redis.
pub type Reason = Cow<'static, str>;

/// The maximum number of addresses in `bind`, as in Redis.
const MAX_BIND_ADDRESSES: usize = 16;
const OOM_SCORE_LIMIT: i32 = 2000;
const KEYSPACE_EVENT_CLASSES: &str = "Ag$lshzxeKEtmdnocaSTIV";

/// The form of a directive's value, with its bounds.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    YesNo,
    /// `yes` or `no`. As in Valkey 9.2, the name of an algorithm also means `yes`, although Basalt keeps its own.
    Compression {
        /// Whether a number is accepted, as in Redis 8.10. Level 0 means `no`.
        takes_level: bool,
    },
    Number {
        min: i64,
        max: i64,
    },
    /// A size in bytes, with an optional redis.conf unit.
    Bytes {
        min: u64,
        max: u64,
    },
    /// A `Number` of bytes. It may have a unit, but is written without one, because some servers take none.
    ByteCount {
        min: i64,
        max: i64,
    },
    /// A size as in `Bytes`, or -1 for no limit.
    BytesOrUnlimited,
    /// A size as in `Bytes`, or a whole percentage such as `75%`.
    BytesOrPercent {
        min_percent: u8,
        /// The reason for rejecting a value that is neither. Redis words it differently for each directive.
        malformed: &'static str,
    },
    /// A probability above 0 and below 1. A value above `cap` counts as `cap`.
    Rate {
        cap: f64,
    },
    /// File permissions.
    Octal {
        max: u32,
    },
    /// Exactly one of the listed words.
    Choice(&'static [&'static str]),
    /// One or more of the listed words. The first stands for none of the others.
    Choices(&'static [&'static str]),
    Text,
    /// An IP address, or empty.
    IpAddress,
    /// A name or address that the node announces, or empty.
    Name(Name),
    /// A file name without a directory.
    FileName,
    /// An existing directory.
    Directory,
    TitleTemplate,
    /// Numbers and ranges of CPUs, or empty.
    CpuList,
    Secret,
    Addresses,
    /// Patterns of implicit tags.
    KeyPrefixes,
    OutputLimits,
    Percentiles,
    OomScores,
    SavePoints,
    KeyspaceEvents,
    /// `host port`, or `no one`.
    Master,
    /// A group's name and its members' addresses.
    Group,
    /// A configuration line that stores no value. Holds the line's syntax.
    Line(&'static str),
}

/// A parsed directive value in a generic form, independent of the type of its `Config` field.
#[derive(Clone, Debug, PartialEq)]
pub enum Setting {
    Flag(bool),
    Number(i128),
    Percent(u8),
    Rate(f64),
    Choice(&'static str),
    Text(String),
    Secret(Secret),
    Words(Vec<String>),
    Limits(OutputLimits),
}

impl Kind {
    /// Returns whether a value may have several words, in which case CONFIG SET splits its argument at spaces.
    pub fn takes_several_words(&self) -> bool {
        matches!(
            self,
            Kind::Choices(_)
                | Kind::Addresses
                | Kind::KeyPrefixes
                | Kind::OutputLimits
                | Kind::Percentiles
                | Kind::OomScores
                | Kind::SavePoints
                | Kind::Master
                | Kind::Group
        )
    }

    /// Parses `words` into a value. `current` is the previous value, because some kinds update only part of it.
    pub fn read(&self, words: &[String], current: Option<&Setting>) -> Result<Setting, Reason> {
        if self.takes_several_words() {
            return self.read_multi_word_value(words, current);
        }
        let [word] = words else { return Err("wrong number of arguments".into()) };
        self.read_single_word_value(word, current)
    }

    fn read_single_word_value(&self, word: &str, current: Option<&Setting>) -> Result<Setting, Reason> {
        match *self {
            Kind::YesNo => read_flag(word),
            Kind::Compression { takes_level } => read_compression(word, takes_level),
            Kind::ByteCount { min, max }
                if word.starts_with(|it: char| it.is_ascii_digit()) && word.ends_with(char::is_alphabetic) =>
            {
                match parse_memory(word.as_bytes()) {
                    Some(bytes) => check_range(bytes.into(), min.into(), max.into()),
                    None => read_number(word, min, max),
                }
            }
            Kind::Number { min, max } | Kind::ByteCount { min, max } => read_number(word, min, max),
            Kind::Bytes { min, max } => read_bytes(word, min, max),
            Kind::BytesOrUnlimited if word.starts_with('-') => read_number(word, -1, i64::MAX),
            Kind::BytesOrUnlimited => read_bytes(word, 0, MAX_SIGNED_SIZE),
            Kind::BytesOrPercent { min_percent, malformed } => read_bytes_or_percent(word, min_percent, malformed),
            Kind::Rate { cap } => read_rate(word, cap),
            Kind::Octal { max } => read_octal(word, max),
            Kind::Choice(names) => read_choice(word, names).map(Setting::Choice),
            Kind::Text => Ok(Setting::Text(word.to_owned())),
            Kind::IpAddress if !word.is_empty() && word.parse::<IpAddr>().is_err() => {
                Err("argument must be an IP address".into())
            }
            Kind::Name(name) => name.check(word).map(|()| Setting::Text(word.to_owned())).map_err(Reason::from),
            Kind::IpAddress => Ok(Setting::Text(word.to_owned())),
            Kind::FileName if word.contains('/') => Err("dbfilename can't be a path, just a filename".into()),
            Kind::FileName => Ok(Setting::Text(word.to_owned())),
            Kind::Directory => read_directory(word, current),
            Kind::TitleTemplate if word.is_empty() || !proc_title::is_valid(word) => {
                Err("template format is invalid or contains unknown variables".into())
            }
            Kind::TitleTemplate => Ok(Setting::Text(word.to_owned())),
            Kind::CpuList if cpu_list::parse(word).is_none() => Err("argument must be a list of CPUs".into()),
            Kind::CpuList => Ok(Setting::Text(word.to_owned())),
            Kind::Secret => Ok(Setting::Secret(Secret::new(&decode(word)))),
            Kind::KeyspaceEvents => match KeyspaceEvents::parse(word) {
                Some(events) => Ok(Setting::Text(events.letters())),
                None => Err(format!("Invalid event class character. Use '{KEYSPACE_EVENT_CLASSES}'.").into()),
            },
            Kind::Line(_)
            | Kind::Choices(_)
            | Kind::Addresses
            | Kind::KeyPrefixes
            | Kind::OutputLimits
            | Kind::Percentiles
            | Kind::OomScores
            | Kind::SavePoints
            | Kind::Master
            | Kind::Group => Err("wrong number of arguments".into()),
        }
    }

    fn read_multi_word_value(&self, words: &[String], current: Option<&Setting>) -> Result<Setting, Reason> {
        match self {
            Kind::Choices(names) => read_choices(words, names),
            Kind::Addresses => read_addresses(words),
            Kind::KeyPrefixes => read_key_prefixes(words),
            Kind::OutputLimits => read_output_limits(words, current),
            Kind::Percentiles => read_percentiles(words),
            Kind::OomScores => read_oom_scores(words),
            Kind::SavePoints => read_save_points(words),
            Kind::Master => read_master(words),
            Kind::Group => super::group::read_group(words),
            _ => Err("wrong number of arguments".into()),
        }
    }

    /// Formats the value as CONFIG GET prints it.
    pub fn show(&self, setting: &Setting) -> String {
        match (self, setting) {
            (Kind::Octal { .. }, Setting::Number(number)) => format!("{number:o}"),
            (Kind::KeyspaceEvents, Setting::Text(letters)) => {
                KeyspaceEvents::parse(letters).unwrap_or_default().to_config_get_string()
            }
            (_, Setting::Flag(flag)) => yes_no(*flag).to_owned(),
            (_, Setting::Number(number)) => number.to_string(),
            (_, Setting::Percent(percent)) => format!("{percent}%"),
            (_, Setting::Rate(rate)) => format!("{rate:?}"),
            (_, Setting::Choice(name)) => (*name).to_owned(),
            (_, Setting::Text(text)) => text.clone(),
            (_, Setting::Secret(secret)) => encode(secret.expose()),
            (_, Setting::Words(words)) => words.join(" "),
            (_, Setting::Limits(limits)) => limits.show("slave", |bytes| bytes.to_string()).join(" "),
        }
    }

    /// Formats the value for a configuration file. Each item is the text after the directive name on one line.
    pub fn lines(&self, setting: &Setting) -> Vec<String> {
        match (self, setting) {
            (Kind::Bytes { .. } | Kind::BytesOrPercent { .. }, Setting::Number(number)) => {
                vec![u64::try_from(*number).map_or_else(|_| number.to_string(), format_size)]
            }
            (_, Setting::Text(text)) => vec![quote(&decode(text))],
            (_, Setting::Secret(secret)) => vec![quote(secret.expose())],
            (Kind::Master, Setting::Words(words)) if words.is_empty() => vec!["no one".to_owned()],
            (_, Setting::Words(words)) if words.is_empty() => vec![quote(b"")],
            (Kind::SavePoints, Setting::Words(words)) => words.chunks(2).map(|point| point.join(" ")).collect(),
            (_, Setting::Words(words)) => {
                vec![words.iter().map(|word| quote_if_needed(&decode(word))).collect::<Vec<_>>().join(" ")]
            }
            (_, Setting::Limits(limits)) => limits.show("replica", format_size),
            _ => vec![self.show(setting)],
        }
    }

    /// Describes the allowed values for an operator.
    pub fn allowed(&self) -> String {
        match self {
            Kind::YesNo | Kind::Compression { .. } => "yes or no".to_owned(),
            Kind::Number { min, max } => format!("an integer from {min} to {max}"),
            Kind::ByteCount { min, max } => {
                format!("an integer from {min} to {max}, or a size with a unit such as 64kb")
            }
            Kind::Bytes { min, max: u64::MAX } | Kind::Bytes { min, max: MAX_SIGNED_SIZE } if *min == 0 => {
                "a size in bytes, or with a unit: 1k = 1000, 1kb = 1024, likewise m, mb, g, gb".to_owned()
            }
            Kind::Bytes { min, max: u64::MAX } | Kind::Bytes { min, max: MAX_SIGNED_SIZE } => {
                format!("a size of {min} bytes or more, or with a unit: 1k = 1000, 1kb = 1024, likewise m, mb, g, gb")
            }
            Kind::Bytes { min, max } => format!("a size from {min} to {max} bytes, or with a unit such as 64kb"),
            Kind::BytesOrUnlimited => "a size in bytes, or with a unit such as 64kb; or -1".to_owned(),
            Kind::BytesOrPercent { min_percent, .. } => {
                format!("{}; or {min_percent}% to 100%", Kind::Bytes { min: 0, max: u64::MAX }.allowed())
            }
            Kind::Rate { .. } => "a number above 0 and below 1".to_owned(),
            Kind::Octal { max } => format!("octal permissions from 0 to {max:o}"),
            Kind::Choice(names) => format!("one of {}", names.join(", ")),
            Kind::Choices(names) => format!("one or more of {}", names.join(", ")),
            Kind::Text => "text".to_owned(),
            Kind::Name(Name::Version) => Name::Version.describe().to_owned(),
            Kind::Name(name) => format!("{}; empty for none", name.describe()),
            Kind::IpAddress => "an IP address; empty for none".to_owned(),
            Kind::FileName => "a file name without a path".to_owned(),
            Kind::Directory => "an existing directory".to_owned(),
            Kind::TitleTemplate => {
                format!("text with the variables {}", proc_title::VARIABLES.map(wrap_in_braces).join(", "))
            }
            Kind::CpuList => "numbers, FIRST-LAST or FIRST-LAST:STEP, separated by commas; empty for all".to_owned(),
            Kind::Secret => "a password; empty for none".to_owned(),
            Kind::Addresses => {
                format!("up to {MAX_BIND_ADDRESSES} addresses; * and ::* stand for all, a leading - makes one optional")
            }
            Kind::OutputLimits => {
                "normal|replica|pubsub HARD-LIMIT SOFT-LIMIT SOFT-SECONDS, repeated for each class".to_owned()
            }
            Kind::KeyPrefixes => "prefixes, in which * is the text between two colons, or \"\" for none".to_owned(),
            Kind::Percentiles => "percentiles from 0 to 100, or \"\" for none".to_owned(),
            Kind::OomScores => format!("three integers from -{OOM_SCORE_LIMIT} to {OOM_SCORE_LIMIT}"),
            Kind::SavePoints => "one or more pairs of SECONDS CHANGES, or \"\" for none".to_owned(),
            Kind::KeyspaceEvents => format!("letters of {KEYSPACE_EVENT_CLASSES}, or \"\" for none"),
            Kind::Master => "HOST PORT, or no one".to_owned(),
            Kind::Group => "NAME and three or five HOST:PORT, or \"\" for none".to_owned(),
            Kind::Line(syntax) => (*syntax).to_owned(),
        }
    }
}

/// The largest size that Redis's signed 64-bit directives accept.
pub(super) const MAX_SIGNED_SIZE: u64 = i64::MAX as u64;

fn wrap_in_braces(name: &str) -> String {
    format!("{{{name}}}")
}

fn yes_no(flag: bool) -> &'static str {
    if flag { "yes" } else { "no" }
}

fn read_flag(word: &str) -> Result<Setting, Reason> {
    match () {
        () if word.eq_ignore_ascii_case("yes") => Ok(Setting::Flag(true)),
        () if word.eq_ignore_ascii_case("no") => Ok(Setting::Flag(false)),
        () => Err("argument must be 'yes' or 'no'".into()),
    }
}

fn read_compression(word: &str, takes_level: bool) -> Result<Setting, Reason> {
    match word.parse::<u8>() {
        Ok(level) if takes_level => Ok(Setting::Flag(level > 0)),
        _ if read_choice(word, &["lzf", "lz4", "zstd"]).is_ok() => Ok(Setting::Flag(true)),
        _ => read_flag(word),
    }
}

fn read_number(word: &str, min: i64, max: i64) -> Result<Setting, Reason> {
    let number = parse_i64(word.as_bytes()).ok_or("argument couldn't be parsed into an integer")?;
    check_range(i128::from(number), i128::from(min), i128::from(max))
}

fn read_rate(word: &str, cap: f64) -> Result<Setting, Reason> {
    let rate = parse_f64(word.as_bytes()).filter(|rate| *rate > 0.0 && *rate < 1.0);
    Ok(Setting::Rate(rate.ok_or("argument must be a number above 0 and below 1")?.min(cap)))
}

fn check_range(number: i128, min: i128, max: i128) -> Result<Setting, Reason> {
    if (min..=max).contains(&number) {
        return Ok(Setting::Number(number));
    }
    Err(format!("argument must be between {min} and {max} inclusive").into())
}

fn read_bytes(word: &str, min: u64, max: u64) -> Result<Setting, Reason> {
    let bytes = parse_memory(word.as_bytes()).ok_or("argument must be a memory value")?;
    check_range(i128::from(bytes), i128::from(min), i128::from(max))
}

fn read_bytes_or_percent(word: &str, min_percent: u8, malformed: &'static str) -> Result<Setting, Reason> {
    let Some(number) = word.strip_suffix('%') else {
        return Ok(Setting::Number(parse_memory(word.as_bytes()).ok_or(malformed)?.into()));
    };
    match parse_i64(number.as_bytes()) {
        Some(101..) => Err("percentage argument must be less or equal to 100".into()),
        Some(0) if min_percent == 0 => Ok(Setting::Number(0)),
        Some(percent) if percent >= min_percent.into() => Ok(Setting::Percent(percent as u8)),
        _ if min_percent == 0 => Err(malformed.into()),
        _ => Err(format!("{malformed} or a whole percentage from {min_percent}% to 100%").into()),
    }
}

/// Formats a size with the largest unit that divides it, as CONFIG REWRITE does.
fn format_size(bytes: u64) -> String {
    match bytes {
        0 => "0".to_owned(),
        _ if bytes.is_multiple_of(1 << 30) => format!("{}gb", bytes >> 30),
        _ if bytes.is_multiple_of(1 << 20) => format!("{}mb", bytes >> 20),
        _ if bytes.is_multiple_of(1 << 10) => format!("{}kb", bytes >> 10),
        _ => bytes.to_string(),
    }
}

fn read_octal(word: &str, max: u32) -> Result<Setting, Reason> {
    let all_octal = !word.is_empty() && word.bytes().all(|digit| (b'0'..=b'7').contains(&digit));
    let number = all_octal.then(|| u32::from_str_radix(word, 8).ok()).flatten();
    let number = number.ok_or("argument couldn't be parsed as an octal number")?;
    if number > max {
        return Err(format!("argument must be between 0 and {max:o} inclusive").into());
    }
    Ok(Setting::Number(i128::from(number)))
}

fn read_choice(word: &str, names: &'static [&'static str]) -> Result<&'static str, Reason> {
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(word)).copied();
    name.ok_or_else(|| format!("argument(s) must be one of the following: {}", names.join(", ")).into())
}

/// Parses a `Kind::Choices` value.
fn read_choices(words: &[String], names: &'static [&'static str]) -> Result<Setting, Reason> {
    if words.is_empty() {
        return Err("wrong number of arguments".into());
    }
    let mut chosen: Vec<&str> = words.iter().map(|word| read_choice(word, names)).collect::<Result<_, _>>()?;
    if chosen.contains(&"save") && chosen.contains(&"nosave") {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
    }
    if chosen.iter().any(|word| *word != names[0]) {
        chosen.retain(|word| *word != names[0]);
    }
    let in_table_order = names.iter().filter(|name| chosen.contains(name)).map(|&name| name.to_owned());
    Ok(Setting::Words(in_table_order.collect()))
}

/// Resolves the value of `dir` to an absolute path. A relative path is resolved against the previous value of `dir`,
/// because Redis changes its working directory as soon as it reads the directive.
fn read_directory(word: &str, current: Option<&Setting>) -> Result<Setting, Reason> {
    let base = match current {
        Some(Setting::Text(directory)) => decode_os(directory),
        _ => ".".into(),
    };
    let path = Path::new(&base).join(decode_os(word)).canonicalize().map_err(|error| system_error(&error))?;
    if !path.is_dir() {
        return Err("Not a directory".into());
    }
    Ok(Setting::Text(encode(path.as_os_str().as_encoded_bytes())))
}

/// Returns the OS error message without Rust's "(os error N)" suffix.
pub(super) fn system_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

fn is_empty_value(words: &[String]) -> bool {
    matches!(words, [] | [_] if words.iter().all(String::is_empty))
}

fn read_addresses(words: &[String]) -> Result<Setting, Reason> {
    if words.len() > MAX_BIND_ADDRESSES {
        return Err("Too many bind addresses specified.".into());
    }
    if is_empty_value(words) {
        return Ok(Setting::Words(Vec::new()));
    }
    let well_formed = |word: &String| {
        let host = word.strip_prefix('-').unwrap_or(word);
        !host.is_empty() && !host.starts_with('#') && !host.contains(|c: char| c.is_whitespace() || c.is_control())
    };
    if !words.iter().all(well_formed) {
        return Err("argument must be a list of addresses".into());
    }
    Ok(Setting::Words(words.to_vec()))
}

fn read_key_prefixes(words: &[String]) -> Result<Setting, Reason> {
    let patterns = if is_empty_value(words) { &[] } else { words };
    ImplicitTags::check(patterns)
        .map_err(|(pattern, reason)| format!("pattern {} {reason}", quote(&decode(pattern))))?;
    Ok(Setting::Words(patterns.to_vec()))
}

fn read_output_limits(words: &[String], current: Option<&Setting>) -> Result<Setting, Reason> {
    let mut limits = match current {
        Some(Setting::Limits(limits)) => *limits,
        _ => OutputLimits::default(),
    };
    if !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    for group in words.as_chunks::<4>().0 {
        let class =
            limits.class_mut(&group[0]).ok_or("Invalid client class specified in buffer limit configuration.")?;
        let read = (parse_memory(group[1].as_bytes()), parse_memory(group[2].as_bytes()), group[3].parse::<i32>().ok());
        let (Some(hard_bytes), Some(soft_bytes), Some(seconds @ 0..)) = read else {
            return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".into());
        };
        *class = OutputLimit { hard_bytes, soft_bytes, soft_seconds: seconds.unsigned_abs() };
    }
    Ok(Setting::Limits(limits))
}

fn read_percentiles(words: &[String]) -> Result<Setting, Reason> {
    if is_empty_value(words) {
        return Ok(Setting::Words(Vec::new()));
    }
    let read = |word: &String| -> Result<String, Reason> {
        let number: f64 = word.parse().map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&number) {
            return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".into());
        }
        let text = format!("{number:.6}");
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    };
    words.iter().map(read).collect::<Result<_, _>>().map(Setting::Words)
}

fn read_oom_scores(words: &[String]) -> Result<Setting, Reason> {
    if words.len() != 3 {
        return Err("wrong number of arguments".into());
    }
    let limits = -OOM_SCORE_LIMIT..=OOM_SCORE_LIMIT;
    if words.iter().all(|word| word.parse::<i32>().is_ok_and(|score| limits.contains(&score))) {
        return Ok(Setting::Words(words.to_vec()));
    }
    Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".into())
}

fn read_save_points(words: &[String]) -> Result<Setting, Reason> {
    // Some configurations put all save points in one quoted string.
    let words: Vec<String> = words.iter().flat_map(|word| word.split_whitespace()).map(str::to_owned).collect();
    let valid = |point: &[String]| {
        let numbers = point.iter().map(|word| word.parse::<i64>().ok());
        numbers.zip([1, 0]).all(|(number, least)| number.is_some_and(|number| number >= least))
    };
    if words.len().is_multiple_of(2) && words.chunks(2).all(valid) {
        return Ok(Setting::Words(words));
    }
    Err("Invalid save parameters".into())
}

fn read_master(words: &[String]) -> Result<Setting, Reason> {
    // CONFIG GET shows a primary's value as the empty string.
    if matches!(words, [word] if word.is_empty()) {
        return Ok(Setting::Words(Vec::new()));
    }
    let [host, port] = words else { return Err("wrong number of arguments".into()) };
    if host.eq_ignore_ascii_case("no") && port.eq_ignore_ascii_case("one") {
        return Ok(Setting::Words(Vec::new()));
    }
    match port.parse::<u16>() {
        Ok(_) => Ok(Setting::Words(words.to_vec())),
        Err(_) => Err("Invalid master port".into()),
    }
}
