//! Client-side caching (CLIENT TRACKING): which clients must be notified when a key changes. This folder has the
//! tables. `shard/push/tracking/` fills them and sends the invalidations.
//!
//! Invariants
//! - Each shard tracks the keys that it owns: their readers ([`Table`]), and the broadcast prefixes ([`Prefixes`],
//!   registered on every shard).
//! - A key that changes after a tracked read is reported to the reader, and never before the reply to that read: each
//!   [`Reader`] has the sequence number of that reply.
//! - Invalidations cross shards through an [`Inbox`], so they arrive before anything else that the change causes.
//! - Memory is bounded. The table is limited by `tracking-table-max-keys` and `maxmemory`, with one reader per socket
//!   and key. Pending messages are limited by [`MESSAGE_BYTES`] and [`INBOX_BYTES`], beyond which a client gets an
//!   invalidation of all keys.
//!
//! As in Redis, databases are not distinguished: a message names only keys.
//!
//! Knows keys and sockets, but nothing about connections, commands or messages between shards.

mod cached_keys;
mod inbox;
mod messages;
mod prefixes;
mod roster;
mod routes;
mod settings;
mod table;

pub(crate) use cached_keys::CachedKeys;
pub use inbox::{INBOX_BYTES, Inbox};
pub use messages::{MESSAGE_BYTES, Messages, Notice, Place, Reason, Text, Texts, Value};
pub use prefixes::Prefixes;
pub(crate) use roster::Roster;
pub use routes::{Route, RouteCache, Routes};
pub use settings::{Mode, Redirect, Settings};
pub(crate) use table::{Cursor, all_bytes};
pub use table::{Part, Reader, Readers, Table};

use crate::runtime::{ExecutorId, SocketId};

/// Identifies a tracking client on any shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tracker {
    pub shard: ExecutorId,
    pub socket: SocketId,
}
