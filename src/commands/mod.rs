//! The command table and the data command handlers, with one module per command family.
//!
//! Invariants
//! - A data command is written once, as a synchronous function over the keys it names. It cannot observe which shard
//!   runs it, or whether its keys were fetched from another shard.
//! - Error texts and reply types match Redis.
//!
//! Knows keys, values and replies, but never connections, sockets or other shards.

pub(crate) mod bitmap;
pub(crate) mod blocking;
pub(crate) mod bloom;
pub(crate) mod clients;
mod cost;
mod error;
pub(crate) mod fetched_keys;
mod field_options;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod identity;
pub(crate) mod introspect;
pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod list;
pub mod lookup;
pub(crate) mod modules;
pub(crate) mod options;
pub(crate) mod propagation;
mod random_repeats;
#[cfg(test)]
mod recorded_replies;
pub(crate) mod redaction;
pub(crate) mod replication;
pub(crate) mod room;
pub(crate) mod scan_options;
pub(crate) mod scratch;
pub(crate) mod set;
pub(crate) mod sort;
mod spec;
pub(crate) mod split;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod syntax;
pub mod table;
#[cfg(test)]
mod testing;
pub(crate) mod traits;
pub(crate) mod undo;
pub(crate) mod zset;

pub use cost::{Cost, Growth};
pub use error::{Error, Outcome, c_string, clipped};
pub use spec::{Acl, BeginSearch, Command, FindKeys, Flags, Group, Handler, KeyAccess, KeyParser, KeySpec, Server};

use blocking::Blocking;
use propagation::Propagation;

use crate::keyspace::{EventClass, KeyView};
use crate::rdb::{Compression, Dialect};
use crate::resp::Writer;
use crate::types::Encodings;

/// The execution context of a data command.
pub struct Ctx<'a> {
    /// The keyspace, scoped to the client's selected database.
    pub keys: KeyView<'a>,
    /// The writer for the reply.
    pub out: Writer<'a>,
    /// The maximum size of a string value in bytes (`proto-max-bulk-len`).
    pub max_bulk_bytes: u64,
    /// The size limits for the compact encodings of collections.
    pub encodings: &'a Encodings,
    /// `rdbcompression`, which applies to DUMP payloads.
    pub compression: Compression,
    /// `rdb-dialect`, which applies to DUMP payloads.
    pub dialect: Dialect,
    /// Number of changes the command made, counted like Redis's `rdb_changes_since_last_save`. Zero means nothing to
    /// replicate.
    pub dirty: u64,
    /// Whether a script called the command.
    pub in_script: bool,
    /// The blocking state, or `None` if the command is not allowed to block.
    pub blocking: Option<&'a mut Blocking>,
    /// Collects the commands to send to replicas and the append-only file in place of the running command. `None` while
    /// the write log is off.
    pub propagation: Option<&'a mut Propagation>,
}

impl<'a> Ctx<'a> {
    pub fn new(keys: KeyView<'a>, out: Writer<'a>, max_bulk_bytes: u64, encodings: &'a Encodings) -> Ctx<'a> {
        let compression = Compression::Lzf;
        Ctx {
            keys,
            out,
            max_bulk_bytes,
            encodings,
            compression,
            dialect: Dialect::Redis,
            dirty: 0,
            in_script: false,
            blocking: None,
            propagation: None,
        }
    }

    /// Adds `changes` to the command's change count. Every handler that modifies data must call this after the change
    /// takes effect, because the shard uses only this count to decide whether the command wrote anything.
    #[inline]
    pub fn changed(&mut self, changes: u64) {
        self.dirty += changes;
    }

    /// Emits a keyspace event of the generic class.
    #[inline]
    pub fn event(&mut self, key: &[u8], name: &'static str) {
        self.keys.event(key, EventClass::Generic, name);
    }

    /// Emits a keyspace event of the string class.
    #[inline]
    pub fn string_event(&mut self, key: &[u8], name: &'static str) {
        self.keys.event(key, EventClass::String, name);
    }
}
