//! Configuration: the directives of redis.conf and Basalt's own.
//!
//! One table (`table`) lists every directive with its kind, bounds, default and documentation. It drives the typed
//! `Config`, the file and command-line parsers (`parse`, `cli`), CONFIG GET and SET (`get_set`), CONFIG REWRITE
//! (`rewrite`) and the user documentation (`document`).
//!
//! Invariants
//! - A `Config` holds only values within their bounds. `set` applies all changes to a new `Config`, or none.
//! - Parsing a file that `rewrite` wrote gives the same values.
//! - No directive is ignored silently. One that has no effect is logged (`no_effect`), or rejected if the node would
//!   otherwise lose data or protection (`absent`).
//! - Secrets appear only in CONFIG GET and CONFIG REWRITE.
//!
//! A value may contain any bytes. It is parsed as text (`types::byte_text`), and paths and passwords are decoded again
//! when they are stored in their fields.
//!
//! Knows nothing about connections, commands or executors. The code that receives a `Config` applies its settings.

mod absent;
mod checks;
pub mod cli;
mod cpu_list;
mod derived;
mod directives;
pub mod document;
mod error;
mod events;
mod fields;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_entries;
mod get_set;
mod group;
mod memory;
mod modules;
mod names;
mod parse;
mod paths;
pub(crate) mod proc_title;
mod replace;
mod rewrite;
pub mod table;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod tls;
mod values;
mod warnings;

pub use derived::{BUS_PORT_OFFSET, Origin};
pub use directives::{Config, MAX_SHARDS};
pub use error::{ConfigError, LineError, Origin as LineOrigin};
pub use events::{EventChannel, KeyspaceEvents};
pub use fields::{
    AppendFsync, Balance, BindAddress, ChannelsDefault, DisklessLoad, Durability, EndpointType, Flags, IoDriver,
    LogFormat, LogLevel, LogTimestamp, MaxmemoryPolicy, OomScoreAdj, OutputLimit, OutputLimits, Permission,
    PrimaryAddress, PropagationErrors, RdbDialect, SavePoint, SavePoints, Secret, ShutdownOptions, Supervised,
    SyslogFacility, TlsAuthClients, TlsUserField, ValueCompression,
};
pub use get_set::{Changed, get, set};
pub use group::GroupLine;
pub use memory::BytesOrPercent;
pub(crate) use modules::BUILT_IN_MODULES;
pub use names::Name;
pub use parse::{Reader, Review, SentinelLine, UserLine};
pub use replace::replace;
pub(crate) use replace::replace_private;
pub use rewrite::{rewrite, rewrite_sentinel, rewrite_to};
pub use values::{Kind, Reason, Setting};

/// Returns whether the directive with this name or alias holds a secret, or `None` if there is no such directive.
pub fn is_secret(name: &[u8]) -> Option<bool> {
    table::find(std::str::from_utf8(name).ok()?).map(|directive| directive.is_secret())
}
