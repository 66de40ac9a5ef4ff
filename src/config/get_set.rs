//! CONFIG GET and CONFIG SET, implemented as functions on a `Config`. Refuses invalid values, immutable directives and
//! protected ones (`enable-protected-configs`). `shard/server/reconfigure.rs` applies the result to the node.

use std::collections::{BTreeMap, BTreeSet};

use super::derived::Origin;
use super::directives::Config;
use super::table::{self, Change, Directive};
use super::values::Reason;
use crate::types::byte_text;
use crate::types::glob::{self, Case};

/// A directive whose value CONFIG SET has changed.
#[derive(Clone, Copy, Debug)]
pub struct Changed {
    pub directive: &'static Directive,
}

/// Returns the names and values of all directives whose name or alias matches a pattern, sorted by name. Secrets are
/// included in plain text.
///
/// A pattern without glob characters is compared literally, with no backslash escapes, and is returned as the client
/// spelled it.
pub fn get<P: AsRef<[u8]>>(config: &Config, patterns: &[P]) -> Vec<(String, Vec<u8>)> {
    let mut found = BTreeMap::new();
    for pattern in patterns.iter().map(AsRef::as_ref) {
        if pattern.iter().any(|byte| b"[*?".contains(byte)) {
            let matches = |name: &str| glob::matches(pattern, name.as_bytes(), Case::Insensitive);
            for (name, directive) in table::all_names().filter(|(name, _)| matches(name)) {
                found.entry(name).or_insert_with(|| (name.to_owned(), directive));
            }
        } else if let Some((name, directive)) = table::find_with_name(pattern) {
            found.entry(name).or_insert_with(|| (String::from_utf8_lossy(pattern).into_owned(), directive));
        }
    }
    let shown = found.into_values().filter(|(_, directive)| directive.has_value());
    shown.map(|(name, directive)| (name, byte_text::decode(&directive.show(config)))).collect()
}

impl Config {
    /// Returns a directive's value in a form that is equal on nodes with equal files. A percentage stays one.
    pub(crate) fn as_written(&self, name: &str) -> String {
        match name {
            "rename-command" => format!("{:?}", self.rename_command.iter().collect::<BTreeSet<_>>()),
            _ => table::find(name).map(|directive| directive.kind.show(&directive.value(self))).unwrap_or_default(),
        }
    }
}

/// Applies all pairs and returns the new configuration with the list of changes. On failure, returns the error reply
/// and changes nothing. `origin` determines whether the client may set protected directives.
pub fn set<S: AsRef<[u8]>>(
    config: &Config,
    pairs: &[(S, S)],
    origin: Origin,
) -> Result<(Config, Vec<Changed>), String> {
    let directives = check_names(config, pairs, origin)?;
    let mut new = config.clone();
    new.had_tls_core_endpoints = config.has_tls_core_endpoints();
    for (directive, (name, value)) in directives.iter().zip(pairs) {
        let known = directive.names().find(|known| known.as_bytes().eq_ignore_ascii_case(name.as_ref()));
        assign(directive, &mut new, value.as_ref())
            .map_err(|reason| config_set_error(known.unwrap_or(directive.name), &reason))?;
    }
    // The state file says what the data files beside it hold.
    if config.group.is_some() && new.dir != config.dir {
        return Err(config_set_error("dir", "a member of a group keeps its files beside its group.state"));
    }
    let named = table::all().filter(|directive| directives.iter().any(|named| std::ptr::eq(*named, *directive)));
    let changed = named.filter(|directive| directive.value(config) != directive.value(&new));
    let changed = changed.map(|directive| Changed { directive }).collect();
    Ok((new, changed))
}

/// Validates the directive names before any value is parsed. The error quotes the first bad name as the client wrote
/// it.
fn check_names<S: AsRef<[u8]>>(
    config: &Config,
    pairs: &[(S, S)],
    origin: Origin,
) -> Result<Vec<&'static Directive>, String> {
    let mut directives = Vec::with_capacity(pairs.len());
    for (index, (name, _)) in pairs.iter().enumerate() {
        let shown = String::from_utf8_lossy(name.as_ref());
        let directive = table::find(&shown).filter(|directive| directive.has_value());
        let Some(directive) = directive else {
            return Err(format!("ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"));
        };
        match directive.change {
            Change::Start => return Err(config_set_error(&shown, "can't set immutable config")),
            Change::Protected if !Config::permits(config.enable_protected_configs, origin) => {
                return Err(config_set_error(&shown, "can't set protected config"));
            }
            Change::Protected | Change::Runtime => {}
        }
        if pairs[..index].iter().any(|(earlier, _)| earlier.as_ref().eq_ignore_ascii_case(name.as_ref())) {
            return Err(config_set_error(&shown, "duplicate parameter"));
        }
        directives.push(directive);
    }
    Ok(directives)
}

fn config_set_error(name: &str, reason: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

fn assign(directive: &Directive, config: &mut Config, value: &[u8]) -> Result<(), Reason> {
    let value = byte_text::encode(value);
    let words: Vec<String> = match directive.kind.takes_several_words() {
        true if value.is_empty() => Vec::new(),
        true => value.split(' ').map(str::to_owned).collect(),
        false => vec![value],
    };
    directive.assign(config, &words)
}
