//! Configuration: the directives of redis.conf and Basalt's own.
//!
//! One table (`table`) names every directive with kind, bounds, default and documentation. From it come the typed `Config`,
//! the parser of files and command line (`parse`, `cli`), CONFIG GET and SET (`get_set`), CONFIG REWRITE (`rewrite`) and the
//! user's documentation (`document`).
//!
//! Guarantees
//! - a `Config` holds only values within their bounds; `set` yields a new one with all changes, or none
//! - what `rewrite` writes and `parse` reads again gives the same values
//! - a directive that would switch on what Basalt does not have is refused, never ignored
//! - secrets show in CONFIG GET and REWRITE alone
//!
//! A value may be any bytes. It is parsed as text (`types::byte_text`), and paths and passwords are decoded again when
//! they are stored in their fields.
//!
//! Knows nothing of connections, commands or executors. Settings are applied by whoever receives the `Config`.

mod absent;
pub mod cli;
mod directives;
pub mod document;
mod events;
mod fields;
mod get_set;
mod names;
mod parse;
mod paths;
mod replace;
mod rewrite;
pub mod table;
pub mod template;
#[cfg(test)]
mod tests;
pub mod text;
mod tls;
mod values;

pub use directives::{BUS_PORT_OFFSET, Config, MAX_SHARDS, Origin};
pub use events::KeyspaceEvents;
pub use fields::{
    AppendFsync, Balance, BindAddress, ChannelsDefault, DisklessLoad, EndpointType, IoDriver, LogLevel,
    MaxmemoryPolicy, OomScoreAdj, OutputLimit, OutputLimits, Permission, PrimaryAddress, PropagationErrors, SavePoint,
    SavePoints, Secret, ShutdownWords, Supervised, TlsAuthClients, TlsUserField,
};
pub use get_set::{Changed, get, set};
pub use names::Name;
pub use parse::{ConfigError, LineError, Origin as LineOrigin, Reader, SentinelLine, UserLine};
pub use replace::replace;
pub use rewrite::{rewrite, rewrite_sentinel, rewrite_to};
pub use values::{Kind, Reason, Setting};

/// Whether the value of the directive of this name or alias is secret. `None`: there is no such directive.
pub fn is_secret(name: &[u8]) -> Option<bool> {
    table::find(std::str::from_utf8(name).ok()?).map(|directive| directive.is_secret())
}
