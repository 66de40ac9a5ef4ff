//! The configuration under which `check-rdb` and `check-aof` judge a file.

use std::ffi::OsStr;
use std::path::Path;

use super::{Config, ConfigError, IoDriver, Reader, SavePoints};

/// The number of databases without a configuration file. Few nodes have more, and more would slow a replayed FLUSHALL.
const ASSUMED_DATABASES: u32 = 1024;

impl Config {
    /// Returns a configuration for one shard that writes no file and contacts no peer. Of the configuration `file` it
    /// has only the directives that decide whether data loads. An empty `file` stands for the defaults.
    pub(crate) fn for_checks(file: &OsStr) -> Result<Config, ConfigError> {
        let node = if file.is_empty() {
            Config { databases: ASSUMED_DATABASES, ..Config::default() }
        } else {
            let mut reader = Reader::new();
            reader.file(Path::new(file))?;
            reader.finish()?
        };
        Ok(Config {
            databases: if node.cluster_enabled { node.cluster_databases } else { node.databases },
            replica_read_only: node.is_read_only_as_replica(),
            rdbchecksum: node.rdbchecksum,
            aof_load_skip_failed: node.skips_failed_commands(),
            rename_command: node.rename_command,
            proto_max_bulk_len: node.proto_max_bulk_len,
            script_max_memory: node.script_max_memory,
            bf_error_rate: node.bf_error_rate,
            bf_initial_size: node.bf_initial_size,
            bf_expansion_factor: node.bf_expansion_factor,
            // A torn end is reported, as redis-check-aof does.
            aof_load_truncated: false,
            shards: 1,
            io_driver: IoDriver::Epoll,
            logfile: "/dev/null".into(),
            save: SavePoints(Vec::new()),
            ..Config::default()
        })
    }

    /// Returns whether this process only tries to load [`Config::trial_parts`], and then exits.
    pub(crate) fn is_trial(&self) -> bool {
        !self.trial_parts.is_empty()
    }
}
