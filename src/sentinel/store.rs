//! Persists a Sentinel's state, either in its configuration file or, with `sentinel state-file`, in a separate file so
//! that the configuration can be read-only. [`config::replace`] writes both kinds.
//!
//! A state file does not duplicate the configuration. A setting or group that is removed from the configuration is gone
//! at the next start.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tracing::{info, warn};

use super::directives::is_group_directive;
use crate::base::sys;
use crate::config::{self, Config, LineOrigin, SentinelLine};
use crate::types::byte_text;
use crate::types::quote::split_quoted;

const HEAD: &str = "# What this Sentinel has to remember. It is written by itself; do not edit it while it runs.";
/// Directives that are saved even if the configuration has them too. For all others the configuration takes precedence.
const ALWAYS_SAVED: [&str; 6] =
    ["myid", "current-epoch", "config-epoch", "leader-epoch", "known-replica", "known-sentinel"];
/// The directive that the state file uses instead of `monitor` for a group defined in the configuration. It records the
/// primary's address without adding a group.
const PRIMARY: &str = "known-primary";

#[derive(Clone, Debug, Default)]
pub(crate) struct Store {
    state_file: Option<PathBuf>,
    /// The `sentinel` directives of the configuration. Empty unless a separate state file is used.
    configured: Vec<Vec<String>>,
}

impl Store {
    /// Reads the store, and returns it with the initial directives, each without the leading word `sentinel`. Writes
    /// nothing. The error text is for the operator.
    pub(crate) fn open(config: &Config, lines: &[SentinelLine]) -> Result<(Store, Vec<Vec<String>>), String> {
        let configured = deduplicate(config.file.as_deref(), lines);
        let path = configured.iter().rev().find_map(|words| match &words[..] {
            [name, path] if name.eq_ignore_ascii_case("state-file") => Some(PathBuf::from(byte_text::decode_os(path))),
            _ => None,
        });
        let Some(path) = path else { return Ok((Store::default(), configured)) };
        let kept = read(&path).map_err(|error| unusable(&path, &error))?;
        let store = Store { state_file: Some(path), configured };
        let directives = store.merge(kept);
        Ok((store, directives))
    }

    /// Checks that the state can be saved. Writes nothing.
    pub(crate) fn check_writable(&self, config: &Config) -> Result<(), String> {
        let Some(path) = &self.state_file else { return check_config_file_is_writable(config) };
        let new_in = path.parent().filter(|_| !path.exists());
        new_in.map_or(Ok(()), |folder| sys::check_writable(&folder.join("."))).map_err(|error| unusable(path, &error))
    }

    /// Creates a missing state file with mode 0600, because it may come to hold passwords.
    pub(crate) fn create(&self) -> Result<(), String> {
        let Some(path) = self.state_file.as_ref().filter(|path| !path.exists()) else { return Ok(()) };
        let created = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
        created.map(drop).map_err(|error| unusable(path, &error))
    }

    /// Returns whether the configuration overrides this directive.
    fn is_configured(&self, words: &[String]) -> bool {
        !ALWAYS_SAVED.contains(&words[0].as_str()) && self.configured.iter().any(|other| set_same_option(other, words))
    }

    /// Returns the contents of the state file for these directives.
    fn text(&self, lines: &[String]) -> String {
        let kept = lines.iter().filter_map(|line| match words(line) {
            Some(words) if self.is_configured(&words) => {
                is_directive(&words, "monitor").then(|| line.replacen("monitor", PRIMARY, 1))
            }
            _ => Some(line.clone()),
        });
        kept.fold(format!("{HEAD}\n"), |text, line| text + &line + "\n")
    }

    /// Merges the saved directives into the configured ones.
    fn merge(&self, kept: Vec<Vec<String>>) -> Vec<Vec<String>> {
        let mut all = self.configured.clone();
        for words in kept {
            let names_primary = is_directive(&words, "monitor") || is_directive(&words, PRIMARY);
            match all.iter_mut().find(|other| is_directive(other, "monitor") && other.get(1) == words.get(1)) {
                // The primary's address comes from the saved state, and the quorum from the configuration.
                Some(line) if names_primary => copy_address(line, &words),
                // Drop the saved line, because its group was removed from the configuration.
                None if is_group_directive(&words[0]) && !is_directive(&words, "monitor") && words.len() > 2 => {}
                _ if self.is_configured(&words) => {}
                _ => all.push(words),
            }
        }
        all
    }

    /// Saves the directives. Returns whether that succeeded, and logs the reason if not.
    pub(crate) fn save(&self, config: &Config, lines: &[String]) -> bool {
        let result = match &self.state_file {
            None => config::rewrite_sentinel(config, lines),
            Some(path) => config::replace(path, self.text(lines).as_bytes()).map_err(|error| error.to_string()),
        };
        match result {
            Ok(()) => info!("Sentinel new configuration saved on disk"),
            Err(ref error) => {
                warn!("WARNING: Sentinel was not able to save the new configuration on disk!!!: {error}");
            }
        }
        result.is_ok()
    }
}

fn unusable(state_file: &Path, error: &io::Error) -> String {
    format!("The state file {} cannot be used: {error}", state_file.display())
}

fn check_config_file_is_writable(config: &Config) -> Result<(), String> {
    let Some(file) = &config.file else {
        return Err("Sentinel needs config file on disk to save state. Exiting... Start it as: basalt --sentinel /path/to/sentinel.conf".to_owned());
    };
    sys::check_writable(file).map_err(|error| {
        format!(
            "Sentinel config file {} is not writable: {error}. Exiting... Let this user write to it, or name a \
             'sentinel state-file'.",
            file.display()
        )
    })
}

/// Returns the directives without duplicates. Directives from the command line or an included file are saved into the
/// configuration file, so they appear twice at the next start. The later line wins as usual, except that the primary's
/// address comes from the saved file. Lines of `peers` add up, within that file and outside it.
fn deduplicate(file: Option<&Path>, lines: &[SentinelLine]) -> Vec<Vec<String>> {
    let is_saved = |line: &SentinelLine| matches!(&line.origin, LineOrigin::File(path) if Some(path.as_path()) == file);
    let mut kept: Vec<SentinelLine> = Vec::new();
    for line in lines {
        let mut line = line.clone();
        let is_copy = |earlier: &SentinelLine| {
            is_saved(earlier) != is_saved(&line) && are_conflicting_directives(&earlier.words, &line.words)
        };
        if let Some(index) = kept.iter().position(is_copy) {
            let earlier = kept.remove(index);
            if is_saved(&earlier) {
                copy_address(&mut line.words, &earlier.words);
            }
        }
        let is_same_list = |earlier: &&mut SentinelLine| is_saved(earlier) == is_saved(&line) && lists_peers(earlier);
        match kept.iter_mut().rfind(is_same_list).filter(|_| lists_peers(&line)) {
            Some(earlier) => earlier.words[1] += &format!(",{}", line.words[1]),
            None => kept.push(line),
        }
    }
    kept.into_iter().map(|line| line.words).collect()
}

fn lists_peers(line: &SentinelLine) -> bool {
    matches!(&line.words[..], [name, peers] if name.eq_ignore_ascii_case("peers") && !peers.is_empty())
}

/// Whether both lines monitor the same group, or rename the same command.
fn are_conflicting_directives(one: &[String], other: &[String]) -> bool {
    (is_directive(one, "monitor") || is_directive(one, "rename-command")) && set_same_option(one, other)
}

/// Copies the primary's address from another `monitor` line for the group.
fn copy_address(line: &mut [String], from: &[String]) {
    if let ([_, _, host, port, _], [_, _, new_host, new_port, _]) = (line, from) {
        (*host, *port) = (new_host.clone(), new_port.clone());
    }
}

fn words(line: &str) -> Option<Vec<String>> {
    let line = line.trim();
    if line.starts_with('#') {
        return None;
    }
    let words = split_quoted(line.as_bytes())?;
    let mut words = words.into_iter().map(|word| byte_text::encode(&word));
    words.next().filter(|first| first == "sentinel")?;
    Some(words.collect()).filter(|words: &Vec<String>| !words.is_empty())
}

/// Reads the directives of a state file. A missing file has none.
fn read(path: &Path) -> io::Result<Vec<Vec<String>>> {
    if !path.try_exists()? {
        return Ok(Vec::new());
    }
    let text = fs::read_to_string(path)?;
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let damaged = |number: usize| io::Error::other(format!("line {number} is not a sentinel directive"));
    lines.map(|(number, line)| words(line).ok_or_else(|| damaged(number))).collect()
}

fn is_directive(words: &[String], name: &str) -> bool {
    words[0].eq_ignore_ascii_case(name)
}

/// Whether both lines set the same thing, whatever their values.
fn set_same_option(one: &[String], other: &[String]) -> bool {
    let name = |words: &[String]| words[0].to_ascii_lowercase().replace("primary-", "master-");
    let same_command = || one.get(2).zip(other.get(2)).is_some_and(|(one, other)| one.eq_ignore_ascii_case(other));
    (one.get(1) == other.get(1) || !is_group_directive(&one[0]))
        && name(one) == name(other)
        && (!is_directive(one, "rename-command") || same_command())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directive_repeated_on_the_command_line_is_kept_once() {
        let file = PathBuf::from("/etc/sentinel.conf");
        let from = |origin: &LineOrigin, text: &str| {
            let line = |words| SentinelLine { origin: origin.clone(), number: 1, words, hint_for_directive: None };
            text.lines().filter_map(words).map(line).collect::<Vec<_>>()
        };
        let included = from(
            &LineOrigin::File("/etc/common.conf".into()),
            "sentinel monitor b 10.0.0.1 1 3\nsentinel parallel-syncs b 2",
        );
        let own = from(
            &LineOrigin::File(file.clone()),
            "sentinel monitor a 10.0.0.2 6380 1\nsentinel rename-command a PING X\nsentinel monitor b 10.0.0.3 1 1\n\
             sentinel known-replica a 10.0.0.1 6379\nsentinel monitor c ::1 1 1\nsentinel monitor c ::1 1 1",
        );
        let given = from(
            &LineOrigin::CommandLine,
            "sentinel monitor a 10.0.0.1 6379 2\nsentinel rename-command a ping Y\nsentinel rename-command b ping Y",
        );
        let text: Vec<String> =
            deduplicate(Some(&file), &[included, own, given].concat()).iter().map(|words| words.join(" ")).collect();
        let expected = "parallel-syncs b 2|monitor b 10.0.0.3 1 1|known-replica a 10.0.0.1 6379|monitor c ::1 1 1|monitor c ::1 1 1|\
                        monitor a 10.0.0.2 6380 2|rename-command a ping Y|rename-command b ping Y";
        assert_eq!(text.join("|"), expected);
    }

    #[test]
    fn removed_directives_are_dropped_and_runtime_settings_are_kept() {
        let lines = |text: &str| text.split('|').map(|line| format!("sentinel {line}")).collect::<Vec<_>>();
        let store = |text: &str| Store {
            state_file: None,
            configured: lines(text).iter().filter_map(|line| words(line)).collect(),
        };
        let before = store("deny-scripts-reconfig no|monitor a ::1 1 1|auth-pass a secret|monitor b ::2 1 1");
        let text = before.text(&lines(
            "deny-scripts-reconfig no|monitor a ::9 9 1|auth-pass a secret|parallel-syncs a 3|monitor b ::2 1 1|config-epoch b 1|\
             monitor c ::3 1 1|sentinel-user a",
        ));
        assert!(!text.contains("secret"), "{text}");
        let after = store("monitor a ::1 1 2").merge(text.lines().filter_map(words).collect());
        let after: Vec<String> = after.iter().map(|words| words.join(" ")).collect();
        assert_eq!(after.join("|"), "monitor a ::9 9 2|parallel-syncs a 3|monitor c ::3 1 1|sentinel-user a");
    }

    #[test]
    fn the_configuration_overrides_saved_settings_but_not_saved_state() {
        let lines = |text: &str| text.lines().filter_map(words).collect::<Vec<_>>();
        let configured = lines(
            "sentinel monitor a 10.0.0.1 6379 2\nsentinel down-after-milliseconds a 1000\nsentinel announce-port 7\n\
             sentinel state-file /x",
        );
        let kept = lines(
            "# a comment\nsentinel myid 5\nsentinel monitor a 10.0.0.2 6380 1\nsentinel down-after-milliseconds a 5\n\
             sentinel config-epoch a 3\nsentinel known-replica a 10.0.0.1 6379\nsentinel monitor b ::1 1 1\n\
             sentinel parallel-syncs b 2\nsentinel announce-port 8\nsentinel current-epoch 4",
        );
        let text: Vec<String> =
            Store { state_file: None, configured }.merge(kept).iter().map(|words| words.join(" ")).collect();
        let expected = "monitor a 10.0.0.2 6380 2|down-after-milliseconds a 1000|announce-port 7|state-file /x|myid 5|config-epoch a 3|\
                        known-replica a 10.0.0.1 6379|monitor b ::1 1 1|parallel-syncs b 2|current-epoch 4";
        assert_eq!(text.join("|"), expected);
    }
}
