//! The persistence status that the control executor reports for INFO.

/// The status of snapshots and the append-only file.
#[derive(Clone, Debug, Default)]
pub(crate) struct PersistenceStatus {
    /// The seconds since the running snapshot started, if there is one.
    pub saving_s: Option<u64>,
    /// Whether the last snapshot succeeded, and its duration in seconds.
    pub last_save: Option<(bool, u64)>,
    pub saves: u64,
    /// The seconds since the running AOF rewrite started, if there is one.
    pub rewriting_s: Option<u64>,
    pub rewrite_is_scheduled: bool,
    pub last_rewrite: Option<(bool, u64)>,
    pub rewrites: u64,
    /// The number of consecutive failed rewrites.
    pub rewrite_failures: u64,
    /// The number of times that writes were held back because the disk fell behind with the append-only file.
    pub delayed_syncs: u64,
    /// The status of the append-only file, if it is enabled.
    pub log: Option<AofStatus>,
    pub keys_loaded: u64,
    pub keys_expired: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AofStatus {
    pub last_write_ok: bool,
    pub bytes: u64,
    pub base_bytes: u64,
    /// The bytes of client writes that are not in the file yet.
    pub waiting_bytes: u64,
    pub is_syncing: bool,
}
