//! The keyspace of one shard: all keys of its slots, in all databases.
//!
//! Invariants
//! - No operation stalls. An insertion moves at most one segment's entries (112), a directory doubles in microseconds,
//!   and flushed data is freed in steps whose size the caller chooses.
//! - An expired value is never visible. Expired keys are removed on first access or by the active cycle. See
//!   [`ExpiryMode`] for replicas.
//! - A walk in position order (SCAN, KEYS, DIGEST) visits every key that exists throughout the walk at least once.
//! - A snapshot captures a single point in time. While none runs, this costs one branch per write.
//! - The overhead per key is about 20 bytes beyond the key and value.
//!
//! A [`Keyspace`] holds one `Table` per database. A table is a `Directory` of `Segment`s, a segment is a small table of
//! `Entry` pointers, and an entry is one allocation. Commands see only a [`KeyView`].
//!
//! A keyspace is bound to the thread that created it, but can lend keys and tables to another. Knows nothing about
//! commands, connections or replication.

mod arena;
mod borrowed;
mod changes;
mod claims;
mod compaction;
mod compression;
mod copies;
mod directory;
#[expect(unsafe_code)]
mod entry;
#[expect(unsafe_code)]
mod entry_array;
mod eviction;
mod expiry;
mod export;
mod field_expiry;
mod hand;
mod hash;
mod lent_table;
mod loading;
pub mod miss_ratio;
mod names;
mod prefetch;
mod producer_expiry;
mod removals;
mod scan;
mod segment;
mod slots;
mod snapshot;
mod space;
mod table;
mod tiering;
mod undo;
mod undo_log;
pub mod usage;
mod view;

pub use crate::types::value::{
    CollectionMut, CollectionRef, DetachedValue, Expiry, Held, Kind, Meta, NewCollection, NewStr, StrRef, Value,
    ValueError, ValueRef,
};
pub use borrowed::Borrowed;
pub use changes::{Change, ChangeKind, Changes, EventClass, EventDetails};
pub use compaction::Compaction;
pub use compression::{CompressionStep, Compressor, HotLimits};
pub(crate) use copies::{CopyReader, KeyCopy};
pub use entry::compressed::CompressionTotals;
pub use entry::{EMBEDDED_BYTES, SHARED_BYTES, parse_canonical};
pub(crate) use eviction::MAX_SAMPLING_ROUNDS;
pub(crate) use eviction::Victims;
pub use eviction::{AdaptiveNode, Evicted, LogicalTime, Policy, PolicyKind, Sample};
pub use expiry::{ExpireProgress, ExpiryMode};
pub(crate) use export::Exported;
pub use hash::{Hasher, KeyHash, Rng, first_position, slot_at};
pub(crate) use lent_table::LentTable;
pub(crate) use loading::MergedKey;
pub use loading::{Duplicate, Incoming};
pub use names::{MAX_NAME_BYTES, MAX_NAME_SET_BYTES};
pub(crate) use names::{NameQueue, NameSet, take_name};
pub(crate) use prefetch::PREFETCH_BATCH;
pub use removals::Removals;
pub use scan::{Next, ScannedKey, cursor_of, position_of};
pub use slots::MovedKeys;
pub use snapshot::{BACKLOG_BYTES, SnapshotChunk, SnapshotStats, Walk};
pub(crate) use snapshot::{ColdWindow, CopiedKeys, DataDigest};
pub use space::{DbStats, Garbage, Keyspace, Stats};
pub(crate) use tiering::Move;
pub use undo::{BeforeImage, UndoCost};
pub use undo_log::MAX_UNDO_BYTES;
pub(crate) use undo_log::{PartSaver, UndoLog};
pub(crate) use view::StrOrStub;
pub use view::{KeyView, StrPart};
