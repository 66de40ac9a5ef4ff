//! An ACL selector: one set of permissions for commands, keys, channels and databases. A command runs only if a single
//! selector allows everything that it accesses.

use std::collections::BTreeSet;

use super::command_set::{CommandSet, Sign};
use super::rules::{RuleError, SYNTAX_ERROR, has_whitespace_or_nul};
use crate::commands::lookup::Commands;
use crate::resp::Writer;
use crate::types::glob::{self, Case};
use crate::types::numbers::parse_i64;

const PATTERN_AFTER_ALL_KEYS_ERROR: RuleError = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
    have any effect. Try 'resetkeys' to start with an empty list of patterns";
const PATTERN_AFTER_ALL_CHANNELS_ERROR: RuleError = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
    does not have any effect. Try 'resetchannels' to start with an empty list of channels";

/// The permission bits of a key pattern.
pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;

#[derive(Clone, PartialEq, Eq)]
struct KeyPattern {
    glob: Vec<u8>,
    permissions: u8,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Selector {
    pub commands: CommandSet,
    pub all_keys: bool,
    keys: Vec<KeyPattern>,
    pub all_channels: bool,
    channels: Vec<Vec<u8>>,
    /// The allowed databases, or `None` for all.
    pub databases: Option<BTreeSet<usize>>,
}

impl Selector {
    pub(super) fn unrestricted() -> Selector {
        Selector { commands: CommandSet::all(Sign::Allow), all_keys: true, all_channels: true, ..Selector::default() }
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && self.databases.is_none() && self.commands.allows_all()
    }

    pub(super) fn allows_key(&self, key: &[u8], wanted: u8) -> bool {
        self.all_keys || self.key_globs_with_permissions(wanted).any(|glob| glob::matches(glob, key, Case::Sensitive))
    }

    pub(super) fn allows_every_key(&self, wanted: u8) -> bool {
        self.all_keys || self.key_globs_with_permissions(wanted).any(|glob| glob == b"*")
    }

    fn key_globs_with_permissions(&self, wanted: u8) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter(move |pattern| pattern.permissions & wanted == wanted).map(|pattern| &pattern.glob[..])
    }

    pub(super) fn allows_channel(&self, channel: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|glob| glob::matches(glob, channel, Case::Sensitive))
    }

    /// Returns whether PSUBSCRIBE may use `pattern`. It must equal one of the selector's patterns exactly.
    pub(super) fn allows_channel_pattern(&self, pattern: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|glob| glob == pattern)
    }

    // Applying ACL rules to the selector.

    pub(super) fn apply(&mut self, rule: &[u8], commands: &Commands) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" | b"+@all" => self.commands = CommandSet::all(Sign::Allow),
            b"nocommands" | b"-@all" => self.commands = CommandSet::all(Sign::Deny),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => {
                self.databases =
                    Some(list.split(|byte| *byte == b',').map(parse_database_index).collect::<Result<_, _>>()?);
            }
            [b'~' | b'%', ..] => self.add_key_pattern(rule)?,
            [b'&', ..] => self.add_channel_pattern(&rule[1..])?,
            [b'+', name @ ..] => self.commands.apply(Sign::Allow, name, commands)?,
            [b'-', name @ ..] => self.commands.apply(Sign::Deny, name, commands)?,
            _ => return Err(SYNTAX_ERROR),
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(PATTERN_AFTER_ALL_KEYS_ERROR);
        }
        let tilde = rule.iter().position(|byte| *byte == b'~').ok_or(SYNTAX_ERROR)?;
        let letters = rule[..tilde].strip_prefix(b"%").unwrap_or(b"RW");
        let permissions = letters.iter().try_fold(0, |all, letter| match letter {
            b'R' | b'r' => Ok(all | READ),
            b'W' | b'w' => Ok(all | WRITE),
            _ => Err(SYNTAX_ERROR),
        })?;
        let glob = &rule[tilde + 1..];
        if permissions == 0 || has_whitespace_or_nul(glob) {
            return Err(SYNTAX_ERROR);
        }
        match self.keys.iter_mut().find(|pattern| pattern.glob == glob) {
            Some(pattern) => pattern.permissions |= permissions,
            None => self.keys.push(KeyPattern { glob: glob.to_vec(), permissions }),
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, glob: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(PATTERN_AFTER_ALL_CHANNELS_ERROR);
        }
        if has_whitespace_or_nul(glob) {
            return Err(SYNTAX_ERROR);
        }
        if !self.allows_channel_pattern(glob) {
            self.channels.push(glob.to_vec());
        }
        Ok(())
    }

    pub(super) fn rule_count(&self) -> usize {
        1 + self.keys.len() + self.channels.len() + self.commands.rule_count()
    }

    // The methods below format the selector as ACL rules. They list databases only if access to databases is
    // restricted, because Redis cannot parse database rules.

    pub(super) fn describe(&self) -> Vec<u8> {
        let reset = if self.all_channels { Vec::new() } else { b"resetchannels".to_vec() };
        let databases = match self.describe_databases() {
            Some(text) if text.is_empty() => b"resetdbs".to_vec(),
            text => text.unwrap_or_default(),
        };
        let mut parts =
            vec![self.describe_keys(), reset, self.describe_channels(), databases, self.commands.describe()];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }

    /// Returns the number of fields that [`Selector::write_fields`] writes.
    pub(super) fn field_count(&self) -> usize {
        3 + usize::from(self.databases.is_some())
    }

    /// Writes this selector's part of the ACL GETUSER reply.
    pub(super) fn write_fields(&self, out: &mut Writer<'_>) {
        let fields = [
            ("commands", self.commands.describe()),
            ("keys", self.describe_keys()),
            ("channels", self.describe_channels()),
        ];
        for (name, text) in fields.into_iter().chain(self.describe_databases().map(|text| ("databases", text))) {
            out.bulk_str(name);
            out.bulk(&text);
        }
    }

    fn describe_keys(&self) -> Vec<u8> {
        // Write just `~*` for the pair `%R~* %W~*` too. Listing further patterns after `~*` would give rules that do
        // not parse.
        if self.allows_every_key(READ | WRITE) {
            return b"~*".to_vec();
        }
        let rules = self.keys.iter().map(|pattern| {
            let prefix = match pattern.permissions {
                READ => "%R~",
                WRITE => "%W~",
                _ => "~",
            };
            [prefix.as_bytes(), &pattern.glob].concat()
        });
        rules.collect::<Vec<_>>().join(&b' ')
    }

    fn describe_channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|glob| [b"&", &glob[..]].concat()).collect::<Vec<_>>().join(&b' ')
    }

    fn describe_databases(&self) -> Option<Vec<u8>> {
        let numbers: Vec<String> = self.databases.as_ref()?.iter().map(usize::to_string).collect();
        Some(if numbers.is_empty() { Vec::new() } else { format!("db={}", numbers.join(",")).into_bytes() })
    }
}

fn parse_database_index(number: &[u8]) -> Result<usize, RuleError> {
    let number = u16::try_from(parse_i64(number).ok_or(SYNTAX_ERROR)?);
    number.map(usize::from).map_err(|_| "The provided database ID is out of range")
}
