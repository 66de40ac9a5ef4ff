//! Decides what happens when a file cannot be loaded completely (`aof-load-truncated`, `aof-load-skip-failed`), and
//! explains it to the operator.
//!
//! Invariants
//! - A file is called damaged only if its bytes are malformed, not if this node merely cannot use them.
//! - A tail counts as torn only if it is a prefix of well-formed commands.
//! - A failing command aborts start-up, unless the configuration says that it may have failed originally.

use std::fs::File;

use tracing::warn;

use super::{Restore, exit_with_error};
use crate::base::sys::MappedFile;
use crate::config::Config;
use crate::control::persistence::Files;
use crate::control::replication::replica::apply::FollowError;
use crate::control::replication::replica::load::LoadError;
use crate::control::replication::replica::stream::StreamError;
use crate::persistence::check::commands::{End, scan};
use crate::persistence::check::conversion::{CONVERSION_ADVICE, detect_conversion};
use crate::persistence::check::source::Source;
use crate::rdb::{self, Reason};
use crate::shard::replay::may_depend_on_data;
use crate::types::left_out;

const ADVICE_RAISE_DATABASES: &str = "Raise 'databases' (in a cluster, 'cluster-databases') and start again. \
    If 'cluster-enabled' is new, you can also start without it, empty all databases but 0, and save or rewrite the file.";
const ADVICE_USE_ORIGINAL_SERVER: &str =
    "Load it with the server that wrote it, and remove or convert those data there.";

impl Restore {
    /// Ends the process because RDB data cannot be loaded.
    pub(super) fn refuse_rdb(&self, error: &LoadError) -> ! {
        let place = self.display_path();
        let converted = self.inspect(detect_conversion);
        let what = match (error, converted) {
            (_, Some(conversion)) => format!("cannot be loaded: {conversion}. {CONVERSION_ADVICE}"),
            (LoadError::NoSuchDatabase { database, .. }, _) => {
                format!("has keys in database {database}, which is beyond 'databases'. {ADVICE_RAISE_DATABASES}")
            }
            (LoadError::Damaged(rdb::Error { reason, .. }), _) if reason.is_unsupported() => {
                format!("has data that Basalt does not support, {error}. {ADVICE_USE_ORIGINAL_SERVER}")
            }
            (LoadError::Damaged(rdb::Error { reason: Reason::Type(_), .. }), _) => {
                format!("was written by a newer server or has a wrong byte, {error}. {ADVICE_USE_ORIGINAL_SERVER}")
            }
            (LoadError::Damaged(_) | LoadError::Trailing { .. }, _) => format!(
                "is damaged {error}. 'basalt check-rdb {place}' shows details; restore it from a backup, or move it away \
                 to begin without its data."
            ),
        };
        exit_with_error(&format!("Fatal error loading the DB, check server logs. Exiting. {place} {what}"))
    }

    /// Exits the process if the file's bytes `from..end` are malformed. A range that merely ends in the middle of a
    /// command is accepted.
    fn refuse_malformed(&self, from: u64, end: u64) {
        self.inspect(|bytes| {
            let bytes = bytes.get(..end as usize).unwrap_or(bytes);
            let found = scan(&mut Source::of_bytes(bytes, bytes.len()), from as usize, None);
            let End::Damaged(flaw) = found.end else { return };
            match found.conversion {
                Some(conversion) => self.refuse_format(flaw.at, conversion, CONVERSION_ADVICE),
                None if found.is_torn => {}
                None => self.refuse_damaged(from, &flaw.what),
            }
        });
    }

    fn refuse_damaged(&self, at: u64, what: &str) -> ! {
        let advice = "Restore it from a backup, or use 'basalt check-aof --fix' on its manifest, which moves everything \
                      from there on to a side file.";
        self.refuse_format(at, what, advice)
    }

    fn refuse_format(&self, at: u64, what: &str, advice: &str) -> ! {
        let place = self.display_path();
        exit_with_error(&format!(
            "Bad file format reading the append only file {place}: at byte {at}, {what}. {advice}"
        ))
    }

    /// Ends the process because well-formed commands cannot be replayed.
    fn refuse_commands(&self, what: &str, advice: &str) -> ! {
        exit_with_error(&format!("The append only file {} cannot be loaded: {what}. {advice}", self.display_path()))
    }

    /// Calls `look` with the bytes of the file that is being read.
    fn inspect<R>(&self, look: impl FnOnce(&[u8]) -> R) -> R {
        let mapped = File::open(&self.part.path).and_then(|file| MappedFile::new(&file));
        look(mapped.unwrap_or_else(|error| self.exit_on_read_error(&error)).bytes())
    }
}

impl Files {
    /// Handles a file that ends with an incomplete command. `whole` is the offset where the last complete command ends.
    /// From offset `end` on, the file contains only zeros.
    pub(super) fn on_incomplete_end(&mut self, config: &Config, whole: u64, end: u64) {
        let Some(restore) = &mut self.restore else { return };
        restore.refuse_malformed(whole, end);
        let place = restore.display_path();
        if !restore.parts.is_empty() {
            exit_with_error(&format!(
                "{place} ends in the middle of a command, at byte {whole}, and is not the last part of the append-only \
                 file: what follows cannot be relied on. Restore it from a backup."
            ));
        }
        if !config.aof_load_truncated {
            exit_with_error(&format!(
                "Unexpected end of file reading the append only file {place}: it ends in the middle of a command, at \
                 byte {whole}. You can: 1) Make a backup of your AOF file, then use 'basalt check-aof --fix' on its \
                 manifest. 2) Alternatively you can set the 'aof-load-truncated' configuration option to yes and \
                 restart the server."
            ));
        }
        warn!("!!! Warning: short read while loading the AOF file {place}!!!");
        restore.torn_at = Some(whole);
    }

    /// Ends the process because the next command cannot be parsed or is unknown. `pending_bytes` is the number of bytes
    /// read since the start of that command.
    #[cold]
    pub(crate) fn exit_on_unreadable_command(&self, pending_bytes: u64, error: &FollowError) {
        let Some(restore) = &self.restore else { return };
        let at = restore.read - pending_bytes;
        match error {
            FollowError::Stream(StreamError::NoSuchDatabase) => {
                let what = format!("at byte {at}, it selects a database beyond 'databases'");
                restore.refuse_commands(&what, ADVICE_RAISE_DATABASES)
            }
            FollowError::Stream(StreamError::TooLargeBlock(limit)) => {
                let what = format!("at byte {at}, it has a MULTI block of more than {limit} bytes");
                restore.refuse_commands(&what, "Rewrite it with the server that wrote it (BGREWRITEAOF).")
            }
            FollowError::Stream(error @ (StreamError::Protocol(_) | StreamError::NoCommand(_))) => {
                restore.refuse_malformed(at, restore.part.len);
                restore.refuse_damaged(at, &error.to_string())
            }
            FollowError::Unknown(command)
            | FollowError::NotReplicated(command)
            | FollowError::Failed { command, .. } => {
                let note = left_out::command_note(command.as_bytes());
                let what = format!("at byte {at}, it has the command '{command}'{note}, which Basalt cannot replay");
                let advice =
                    "Check 'rename-command', or rewrite the file with the server that wrote it (BGREWRITEAOF).";
                restore.refuse_commands(&what, advice)
            }
        }
    }

    /// Ends the process because a command of the file has failed, unless the configuration allows skipping it.
    #[cold]
    pub(crate) fn on_replay_error(&mut self, config: &Config, command: &str, error: &[u8]) {
        let Some(restore) = &mut self.restore else { return };
        // Some failures are expected on a writable replica: its file records the primary's whole stream, including
        // commands that failed because of local writes.
        if config.skips_failed_commands() || !config.is_read_only_as_replica() && may_depend_on_data(error) {
            restore.skipped_commands += 1;
            return;
        }
        let remedy = if error.starts_with(b"ERR DB index") {
            ADVICE_RAISE_DATABASES
        } else {
            "Use the limits of the server that wrote the file, or rewrite the file with that server (BGREWRITEAOF)."
        };
        let otherwise = match config.group {
            Some(_) => "To copy the group's primary instead, move the append-only folder away.",
            None => "To start without the commands that fail, set 'aof-load-skip-failed yes'.",
        };
        restore.refuse_commands(
            &format!("{command} failed with '{}'", String::from_utf8_lossy(error).escape_debug()),
            &format!("{remedy} {otherwise}"),
        )
    }
}
