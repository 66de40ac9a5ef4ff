//! The server version and mode reported to clients.

use std::sync::OnceLock;

/// The `redis-ver` field of a snapshot.
pub(crate) const RDB_REDIS_VERSION: &str = "7.4.6";

/// The value of `reported-redis-version`, set once at start-up.
pub(crate) static REPORTED_VERSION: OnceLock<String> = OnceLock::new();

/// Returns the Redis version reported to clients, some of which gate features on it. Unit tests start no node, and get
/// the version of snapshots.
pub(crate) fn reported_version() -> &'static str {
    REPORTED_VERSION.get().map_or(RDB_REDIS_VERSION, String::as_str)
}

/// The version that this node announces with `REPLCONF version`, which only Valkey reads. Valkey refuses to
/// send a hash with expiring fields to a replica below 9.0.
pub(crate) const REPLICA_VERSION: &str = "9.0.0";

/// The server mode reported to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Standalone,
    Cluster,
    Sentinel,
}

impl Mode {
    /// Returns the name used by INFO and HELLO.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Standalone => "standalone",
            Mode::Cluster => "cluster",
            Mode::Sentinel => "sentinel",
        }
    }
}
