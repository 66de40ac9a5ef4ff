//! The server version and mode reported to clients.

/// The Redis version reported to clients. Some clients gate features on it.
pub(crate) const REDIS_VERSION: &str = "7.4.6";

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
