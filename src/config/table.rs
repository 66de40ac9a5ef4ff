//! The directive table, with one row per directive. It drives parsing, CONFIG GET, SET and REWRITE, and the
//! documentation.
//!
//! The rows are in two modules. `directives` has the implemented directives, each with a typed field in `Config`.
//! `absent` has directives of other Redis-compatible servers, which are accepted unless they would enable an
//! unsupported feature.

use std::sync::LazyLock;

use hashbrown::HashMap;

use super::absent;
use super::directives::{self, Config};
use super::values::{Kind, Reason, Setting};
use crate::types::byte_text;
use crate::types::quote::quote;

/// When a directive may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// CONFIG SET may change it at any time.
    Runtime,
    /// CONFIG SET may change it only if `enable-protected-configs` allows that for the client.
    Protected,
    /// It can be set only in the configuration that the server starts with.
    Start,
}

/// The feature that a directive belongs to, which is its section in the documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Threads,
    Network,
    Clients,
    Security,
    Memory,
    Expiry,
    Encodings,
    Observability,
    Process,
    Scripting,
    Persistence,
    Replication,
    Group,
    Cluster,
    Notifications,
    Acl,
    Tls,
    Modules,
    Sentinel,
    Files,
}

impl Feature {
    /// All features, in documentation order.
    pub const ALL: [Feature; 20] = [
        Feature::Files,
        Feature::Threads,
        Feature::Network,
        Feature::Clients,
        Feature::Security,
        Feature::Memory,
        Feature::Expiry,
        Feature::Encodings,
        Feature::Observability,
        Feature::Process,
        Feature::Persistence,
        Feature::Replication,
        Feature::Group,
        Feature::Cluster,
        Feature::Sentinel,
        Feature::Notifications,
        Feature::Scripting,
        Feature::Acl,
        Feature::Tls,
        Feature::Modules,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Feature::Threads => "Shards and threads",
            Feature::Network => "Network",
            Feature::Clients => "Clients",
            Feature::Security => "Security",
            Feature::Memory => "Memory",
            Feature::Expiry => "Expiry and background work",
            Feature::Encodings => "Data type encodings",
            Feature::Observability => "Logs, slow log, latency",
            Feature::Process => "Process",
            Feature::Scripting => "Scripting",
            Feature::Persistence => "Persistence",
            Feature::Replication => "Replication",
            Feature::Group => "Groups",
            Feature::Cluster => "Cluster",
            Feature::Notifications => "Keyspace notifications and client-side caching",
            Feature::Acl => "Access control lists",
            Feature::Tls => "TLS",
            Feature::Modules => "Modules",
            Feature::Sentinel => "Sentinel",
            Feature::Files => "Configuration files",
        }
    }
}

/// One row of the table.
#[derive(Debug)]
pub struct Directive {
    pub name: &'static str,
    /// Alternative names, accepted wherever the name is.
    pub aliases: &'static [&'static str],
    pub kind: Kind,
    /// The default value, as written in a configuration file.
    pub default: &'static str,
    pub change: Change,
    pub feature: Feature,
    /// The description for users, as a single paragraph.
    pub doc: &'static str,
    pub(super) storage: Storage,
}

/// Where a directive's value is stored.
#[derive(Debug)]
pub(super) enum Storage {
    /// The value is stored in a typed field of `Config`.
    Field { store: fn(&Config) -> Setting, load: fn(&mut Config, &Setting) },
    /// The directive has no effect. Its value is stored in `Config::kept` only for CONFIG GET and CONFIG REWRITE.
    Kept,
    /// The directive controls an unsupported feature and accepts only values that disable the feature. The value is
    /// stored in `Config::kept`.
    Off(Off),
    /// As `Kept`, but only a file can set the directive: CONFIG GET and CONFIG SET do not know it.
    Obsolete,
    /// No value is stored. The parser executes or rejects the line directly.
    Line,
}

/// The restriction on a directive for an unsupported feature.
#[derive(Debug)]
pub(super) struct Off {
    /// The accepted values, as CONFIG GET prints them. The first value is the default.
    pub values: &'static [&'static str],
    /// The missing feature that any other value would require.
    pub needs: &'static str,
}

/// Iterates over all directives: the implemented ones first, then the rest.
pub fn all() -> impl Iterator<Item = &'static Directive> {
    directives::WORKING.iter().chain(absent::ABSENT)
}

/// Finds a directive by name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Directive> {
    find_with_name(name.as_bytes()).map(|(_, directive)| directive)
}

/// Finds a directive by name or alias, ignoring case. Also returns the table's spelling of that name.
pub(super) fn find_with_name(name: &[u8]) -> Option<(&'static str, &'static Directive)> {
    static BY_NAME: LazyLock<HashMap<&str, &Directive>> = LazyLock::new(|| all_names().collect());
    let (name, directive) = BY_NAME.get_key_value(str::from_utf8(name).ok()?.to_ascii_lowercase().as_str())?;
    Some((name, directive))
}

/// Iterates over all names and aliases, each with its directive.
pub(super) fn all_names() -> impl Iterator<Item = (&'static str, &'static Directive)> {
    all().flat_map(|directive| directive.names().map(move |name| (name, directive)))
}

impl Config {
    /// Returns whether a file, an option or CONFIG SET has given the directive a value, which may be its default. This
    /// is recorded only for the directives that `Directive::differs_when_unset` names.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.explicit.contains(name)
    }
}

impl Directive {
    /// Iterates over the name and the aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// Returns whether the value is a password or another credential.
    pub fn is_secret(&self) -> bool {
        matches!(self.kind, Kind::Secret) || self.name == "masteruser"
    }

    /// Returns whether the directive stores a value and is therefore visible to CONFIG GET and SET.
    pub fn has_value(&self) -> bool {
        !matches!(self.storage, Storage::Line | Storage::Obsolete)
    }

    /// Returns whether the directive controls an unsupported feature and accepts only values that disable it.
    pub fn is_absent(&self) -> bool {
        matches!(self.storage, Storage::Off(_))
    }

    /// Returns whether an argument of RedisBloom's `loadmodule` line can set the directive.
    pub(super) fn is_bloom_argument(&self) -> bool {
        self.name.starts_with("bf-") || self.name.starts_with("cf-")
    }

    /// Returns whether leaving the directive out can mean something other than its default value.
    fn differs_when_unset(&self) -> bool {
        matches!(self.name, "active-defrag-ignore-bytes" | "repl-backlog-size" | "repl-diskless-sync-delay")
            || self.is_bloom_argument()
    }

    /// Returns the current value.
    pub fn value(&self, config: &Config) -> Setting {
        match self.storage {
            Storage::Field { store, .. } => store(config),
            Storage::Kept | Storage::Off(_) | Storage::Obsolete => {
                config.kept.get(self.name).cloned().unwrap_or_else(|| self.default_value())
            }
            Storage::Line => Setting::Words(Vec::new()),
        }
    }

    /// Returns the current value as CONFIG GET prints it.
    pub fn show(&self, config: &Config) -> String {
        match self.name {
            // Clients and exporters parse this value as a number, because Redis has no percentage here.
            "maxmemory" => config.maxmemory.to_string(),
            _ => self.kind.show(&self.value(config)),
        }
    }

    /// Parses `words` and stores the value in `config`.
    pub(super) fn assign(&self, config: &mut Config, words: &[String]) -> Result<(), Reason> {
        let setting = self.kind.read(words, Some(&self.value(config)))?;
        self.check_feature_stays_disabled(&setting)?;
        // As in Redis, `dbfilename` is the only file name that may be empty. With an empty `dbfilename`, snapshots are
        // neither loaded nor saved.
        if matches!(self.kind, Kind::FileName) && self.name != "dbfilename" && words.concat().is_empty() {
            return Err(format!("{} can't be empty", self.name).into());
        }
        match self.storage {
            Storage::Field { load, .. } => load(config, &setting),
            Storage::Kept | Storage::Off(_) | Storage::Obsolete => {
                config.kept.insert(self.name, setting);
            }
            Storage::Line => return Err("Bad directive or wrong number of arguments".into()),
        }
        if self.differs_when_unset() {
            config.explicit.insert(self.name);
        }
        if self.name == "maxmemory" {
            config.resolve_maxmemory();
        }
        config.hz = config.hz.clamp(directives::MIN_HZ, directives::MAX_HZ);
        config.repl_backlog_size = config.repl_backlog_size.max(directives::MIN_BACKLOG_BYTES);
        Ok(())
    }

    /// Stores a value in the form that CONFIG GET prints.
    pub(crate) fn assign_shown(&self, config: &mut Config, shown: &str) -> Result<(), Reason> {
        let words = shown.split_whitespace().filter(|_| self.kind.takes_several_words()).map(str::to_owned);
        let words = Some(Vec::from_iter(words)).filter(|words| !words.is_empty());
        self.assign(config, &words.unwrap_or_else(|| vec![shown.to_owned()]))
    }

    fn check_feature_stays_disabled(&self, setting: &Setting) -> Result<(), Reason> {
        let Storage::Off(off) = &self.storage else { return Ok(()) };
        let shown = self.kind.show(setting);
        if off.values.contains(&shown.as_str()) {
            return Ok(());
        }
        Err(format!(
            "'{} {}' needs {}, which this version of Basalt does not have: write '{} {}' or leave it out",
            self.name,
            quote_if_empty(&shown),
            off.needs,
            self.name,
            quote_if_empty(self.default),
        )
        .into())
    }

    /// Returns the default value.
    pub fn default_value(&self) -> Setting {
        if let Kind::Directory = self.kind {
            let current = std::env::current_dir().unwrap_or_else(|_| ".".into());
            return Setting::Text(byte_text::encode(current.as_os_str().as_encoded_bytes()));
        }
        let words: Vec<String> = match self.kind.takes_several_words() {
            true => self.default.split_whitespace().map(str::to_owned).collect(),
            false => vec![self.default.to_owned()],
        };
        self.kind.read(&words, None).unwrap_or_else(|reason| panic!("default of {}: {reason}", self.name))
    }
}

/// Formats a value as it would appear in a file. Only an empty value needs quotes here.
fn quote_if_empty(shown: &str) -> String {
    if shown.is_empty() { quote(b"") } else { shown.to_owned() }
}
