//! What clients are told that they are talking to.

/// The version that clients are to take for granted; some gate features on it.
pub const REDIS_VERSION: &str = "7.4.6";

/// The version in `REPLCONF version`. Only Valkey reads it, and takes anything after 7.2 for a Valkey 8 that applies `CLUSTER SETSLOT` from its stream.
pub const REPLICA_VERSION: &str = "7.2.4";

/// What kind of node clients are told they are talking to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Standalone,
    Cluster,
    Sentinel,
}

impl Mode {
    /// As INFO and HELLO name it.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Standalone => "standalone",
            Mode::Cluster => "cluster",
            Mode::Sentinel => "sentinel",
        }
    }
}
