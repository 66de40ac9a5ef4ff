//! One shard's data: runs commands on its keys, logs their writes, and handles expiry, eviction, snapshots and loading.
//!
//! Passes the encoding thresholds, such as `hash-max-listpack-entries` and `set-max-intset-entries`, to the value types
//! in `types/`, which do the conversions.
//!
//! Invariants
//! - A command touches only this shard's keys and the keys checked out for it.
//! - A command's changes are in the log when it returns.

pub(super) mod background;
pub(super) mod compaction;
mod compression;
pub(super) mod eviction;
pub(super) mod fetching;
mod hidden;
mod importing;
pub(super) mod key_changes;
pub(crate) mod loading;
mod miss_ratio;
pub(super) mod own_expiries;
pub(super) mod repair_copy;
pub(super) mod reply_gate;
mod slots;
pub(crate) mod snapshot;
pub(super) mod tier;
mod write_log;

use std::ops::Range;

use tracing::error;

use hidden::Lost;
use importing::Importing;
pub(super) use slots::MovedData;

use super::Env;
use super::limits::MAX_STRING_BYTES;
use super::pipeline::Dispatch;
use super::pipeline::admission::Gates;
use super::pipeline::call::{Call, Route};
use crate::base::clock::Now;
use crate::commands::blocking::Blocking;
use crate::commands::propagation::Propagation;
use crate::commands::{Ctx, Error, Flags, Outcome};
use crate::config::{Config, MaxmemoryPolicy};
use crate::journal::log::Log;
use crate::keyspace::{Changes, ExpiryMode, KeyView, Keyspace, Policy};
use crate::observe::crash;
use crate::observe::stats::Counters;
use crate::rdb::{Compression, Dialect};
use crate::resp::{Args, Out, Proto, Writer};
use crate::slots::SlotSet;
use crate::types::{Encodings, MemoryLimit, bloom, hash, list, set, stream, zset};

pub(super) struct Data {
    keyspace: Keyspace,
    /// Entries borrowed from other shards for the multi-key commands that are running on this shard.
    borrowed: Option<Box<Keyspace>>,
    log: Log,
    /// Whether replicas or files need the write log. `logs_for_export` is the corresponding flag for a slot migration.
    logs_for_stream: bool,
    logs_for_export: bool,
    importing: Importing,
    lost: Lost,
    /// Number of changes to the data, for INFO's `rdb_changes_since_last_save`.
    changes: u64,
    /// The commands to propagate instead of the running command, if it rewrites itself.
    propagation: Propagation,
    /// The keys that the running command blocks on.
    blocking: Blocking,
    /// Whether a script called the running command.
    in_script: bool,
    /// Whether the running script called `redis.set_repl(redis.REPL_NONE)`.
    is_unlogged: bool,

    // From the configuration
    policy: Policy,
    encodings: Encodings,
    compression: Compression,
    dialect: Dialect,
    max_bulk_bytes: u64,

    // Background work
    reply_gate: reply_gate::ReplyGate,
    snapshots: snapshot::Snapshots,
    load: Option<Box<loading::Load>>,
    own_expiries: own_expiries::OwnExpiries,
    eviction: eviction::Eviction,
    upkeep: background::Upkeep,
    /// Whether the task that compresses cold values is running.
    is_compressing: bool,
    compaction: compaction::Compaction,
    tier: Option<Box<tier::TierDriver>>,
}

impl Data {
    pub(super) fn new(slots: Range<u16>, config: &Config, seed: u64) -> Data {
        let mut data = Data {
            keyspace: Keyspace::new(slots, config.databases as usize, seed),
            borrowed: None,
            log: Log::default(),
            logs_for_stream: false,
            logs_for_export: false,
            importing: Importing::default(),
            lost: Lost::default(),
            changes: 0,
            in_script: false,
            is_unlogged: false,
            propagation: Propagation::default(),
            blocking: Blocking::default(),
            policy: eviction::policy(config),
            encodings: encodings(config),
            compression: Compression::from_directive(config.rdbcompression),
            dialect: config.rdb_dialect.into(),
            max_bulk_bytes: config.max_bulk_bytes(),
            reply_gate: Default::default(),
            snapshots: Default::default(),
            load: None,
            own_expiries: Default::default(),
            eviction: Default::default(),
            upkeep: Default::default(),
            is_compressing: false,
            compaction: compaction::Compaction::new(config),
            tier: None,
        };
        data.configure_compression(config);
        data.configure_tier(config);
        data
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.configure_eviction(config);
        self.compaction.configure(config);
        self.encodings = encodings(config);
        self.compression = Compression::from_directive(config.rdbcompression);
        self.dialect = config.rdb_dialect.into();
        self.max_bulk_bytes = config.max_bulk_bytes();
        self.configure_compression(config);
        self.configure_tier(config);
    }

    /// Calls a command's handler and logs its writes. Returns its outcome and whether it changed data.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        call: &Call,
        dispatch: &Dispatch,
        args: &Args<'_>,
        out: Writer<'_>,
        env: &Env,
        counters: &mut Counters,
    ) -> (Outcome, bool) {
        let defers_cold_reads =
            self.tier.is_some() && self.prepare_tier(env, counters) && dispatch.is_deferrable(call.id);
        crash::note_command(call.id);
        self.policy.touches = call.touches;
        let logs = self.log.is_on();
        let (mut outcome, dirty) = {
            let mut ctx = Ctx {
                keys: self.keyspace.view_at(call.database, env.now, &self.policy),
                out,
                max_bulk_bytes: if call.applied { MAX_STRING_BYTES } else { self.max_bulk_bytes },
                encodings: &self.encodings,
                compression: self.compression,
                dialect: self.dialect,
                dirty: 0,
                in_script: self.in_script,
                blocking: call.blocks.then_some(&mut self.blocking),
                propagation: self.propagation.begin(logs),
            };
            ctx.keys.defer_cold_reads(defers_cold_reads);
            if call.visiting
                && let Some(borrowed) = &mut self.borrowed
            {
                ctx.keys.add_borrowed(borrowed);
            }
            if let (Some(hash), Route::One(index)) = (call.hash, dispatch.route(call.id)) {
                ctx.keys.hint_hash(args.get(index.into()), hash);
            }
            ((call.handler)(&mut ctx, args), ctx.dirty)
        };
        self.changes += dirty;
        let mut changed = dirty > 0;
        if self.keyspace.take_had_strays() {
            (outcome, changed) = (Err(self.fail_on_unlocked_keys(args)), false);
        }
        if logs {
            self.log_write(call.database, args, changed);
        }
        if call.visiting && changed && self.borrowed.as_ref().is_some_and(|borrowed| borrowed.tiering.warmed_bytes > 0)
        {
            self.spill_borrowed(env, call, args);
        }
        (outcome, changed)
    }

    /// Calls `run` for some keys of a command that is split among shards. Logs only the keys that expire, because the
    /// client's shard logs the command. Returns whether it changed data.
    #[inline(always)]
    pub(super) fn run_for_keys(
        &mut self,
        call: &Call,
        out: Writer<'_>,
        now: Now,
        run: impl FnOnce(&mut Ctx<'_>),
    ) -> bool {
        crash::note_command(call.id);
        self.policy.touches = call.touches;
        let keys = self.keyspace.view_at(call.database, now, &self.policy);
        let mut ctx = Ctx::new(keys, out, self.max_bulk_bytes, &self.encodings);
        run(&mut ctx);
        let changes = ctx.dirty;
        self.changes += changes;
        if self.log.is_on() {
            self.log_removals();
        }
        changes > 0
    }

    /// Calls a read's handler on other keys than this shard's.
    pub(super) fn read_from(&self, keys: KeyView<'_>, call: &Call, args: &Args<'_>, out: Writer<'_>) -> Outcome {
        crash::note_command(call.id);
        let mut ctx = Ctx::new(keys, out, self.max_bulk_bytes, &self.encodings);
        (ctx.compression, ctx.dialect) = (self.compression, self.dialect);
        (call.handler)(&mut ctx, args)
    }

    /// Fails a command that touched keys it had not locked. The changes to those keys are already undone. The command's
    /// other changes are not propagated.
    #[cold]
    fn fail_on_unlocked_keys(&mut self, args: &Args<'_>) -> Error {
        error!("'{}' was stopped, as it touched keys that are not locked for it", args.get(0).escape_ascii());
        (self.blocking.block, self.blocking.retry_args) = (None, None);
        Error::text("ERR internal error: the command touched keys that are not locked for it")
    }

    /// Lets a task change a database as a command's handler would, but without a reply or a log entry. Returns whether
    /// it changed data.
    pub(super) fn write_unlogged(&mut self, database: usize, now: Now, write: impl FnOnce(&mut Ctx<'_>)) -> bool {
        let mut out = Out::default();
        let keys = self.keyspace.view_at(database, now, &self.policy);
        let mut ctx = Ctx::new(keys, Writer::new(&mut out, Proto::Resp2), self.max_bulk_bytes, &self.encodings);
        write(&mut ctx);
        let changes = ctx.dirty;
        self.changes += changes;
        changes > 0
    }

    /// Returns a view of a database's keys. If `visiting` is true, it includes the keys borrowed from other shards.
    pub(super) fn view(&mut self, database: usize, now: Now, visiting: bool) -> KeyView<'_> {
        let keys = self.keyspace.view_at(database, now, &self.policy);
        match &mut self.borrowed {
            Some(borrowed) if visiting => keys.with_borrowed(borrowed),
            _ => keys,
        }
    }

    /// Returns the keyspace that holds entries borrowed from other shards.
    pub(super) fn borrowed(&mut self) -> &mut Keyspace {
        self.borrowed.get_or_insert_with(|| Box::new(self.keyspace.new_for_borrowed()))
    }

    /// Returns the keyspace in which this shard finds a slot's keys: its own keyspace, or the one for entries borrowed
    /// from other shards.
    pub(super) fn keyspace_with(&mut self, slot: u16) -> &mut Keyspace {
        if self.keyspace.slots().contains(slot) { &mut self.keyspace } else { self.borrowed() }
    }

    /// Takes the change records of borrowed keys, if there are any.
    pub(super) fn take_borrowed_changes(&mut self) -> Option<Changes> {
        self.borrowed.as_mut().filter(|borrowed| !borrowed.changes.is_empty()).map(|borrowed| borrowed.changes.take())
    }

    /// Adds hits and misses on borrowed keys to this shard's statistics.
    pub(super) fn absorb_borrowed_stats(&mut self) {
        if let Some(borrowed) = &mut self.borrowed {
            self.keyspace.absorb_stats(borrowed);
        }
    }

    /// Follows the return of a transaction's keys to their owners. A return of tables does not count, because they
    /// are borrowed again before their owners can spill much.
    pub(super) fn end_borrowing(&mut self) {
        self.absorb_borrowed_stats();
        if let Some(borrowed) = &mut self.borrowed {
            borrowed.forget_returned_keys();
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.load.is_some()
    }

    /// Returns the number of keys in all databases.
    pub(super) fn key_count(&self) -> usize {
        (0..self.keyspace.used_databases()).map(|database| self.keyspace.len(database)).sum()
    }

    /// Returns the number of changes to the data since start-up.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts changes that were made outside [`Data::run`].
    pub(super) fn add_changes(&mut self, changes: u64) {
        self.changes += changes;
    }

    /// Returns whether a script called the running command.
    #[inline]
    pub(super) fn in_script(&self) -> bool {
        self.in_script
    }

    #[inline]
    pub(super) fn set_in_script(&mut self, in_script: bool) {
        self.in_script = in_script;
    }

    /// Sets whether writes stay out of the log, as after `redis.set_repl(redis.REPL_NONE)`.
    #[inline]
    pub(super) fn set_unlogged(&mut self, is_unlogged: bool) {
        self.is_unlogged = is_unlogged;
    }

    /// Sets the expiry mode for one command, if it differs from the shard's. Returns whether it does.
    ///
    /// Replicas, paused nodes and nodes in `import-mode` normally do not delete expired keys. For a command from the
    /// primary or an import source, even a read that caches state in a value, keys never count as expired. Any other
    /// client's write deletes expired keys as usual, so that its effect is the same on a replica.
    #[inline]
    pub(super) fn override_expiry_mode(&mut self, env: &Env, gates: &Gates, call: &Call) -> bool {
        if !(env.role.is_replica() | gates.paused | gates.import_mode) {
            return false;
        }
        let mode = if call.applied {
            ExpiryMode::Ignored
        } else if env.shows_expired_to(call.routing) {
            ExpiryMode::Imported
        } else if env.commands.get(call.id).flags.has(Flags::WRITE) {
            ExpiryMode::Own
        } else {
            return false;
        };
        self.keyspace.set_expiry_mode(mode);
        true
    }

    /// Restores the default handling of expired keys, which applies to commands that do not come from a primary. On a
    /// replica, expired keys are hidden but not removed. The same holds during a client pause, because a removal would
    /// advance the replication offset that a failover waits for, and in `import-mode`.
    pub(super) fn reset_expiry_mode(&mut self, env: &Env, gates: &Gates) {
        let stays = env.role.is_replica() || gates.paused || env.config.import_mode;
        self.keyspace.set_expiry_mode(if stays { ExpiryMode::Hidden } else { ExpiryMode::Own });
    }

    /// Returns the state that a new shard must copy.
    pub(super) fn settings(&self) -> Settings {
        Settings {
            logs_for_stream: self.logs_for_stream,
            logs_for_export: self.logs_for_export,
            aborted_snapshot: self.snapshots.aborted,
            importing: self.importing.slots.clone(),
            lost: self.lost.clone(),
            active_expiry_disabled: self.upkeep.active_expiry_disabled,
        }
    }

    pub(super) fn apply_settings(&mut self, settings: Settings) {
        self.log_for_stream(settings.logs_for_stream);
        self.log_for_export(settings.logs_for_export);
        self.snapshots.aborted = settings.aborted_snapshot;
        self.importing.slots = settings.importing;
        self.lost = settings.lost;
        self.upkeep.active_expiry_disabled = settings.active_expiry_disabled;
    }
}

/// Accessors for the components of [`Data`].
impl Data {
    #[inline]
    pub(super) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.policy
    }

    #[inline]
    pub(super) fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    #[inline]
    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    #[inline]
    pub(super) fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    #[inline]
    pub(super) fn blocking_mut(&mut self) -> &mut Blocking {
        &mut self.blocking
    }

    #[inline]
    pub(super) fn importing(&self) -> &Importing {
        &self.importing
    }

    #[inline]
    pub(super) fn snapshots(&self) -> &snapshot::Snapshots {
        &self.snapshots
    }

    #[inline]
    pub(super) fn snapshots_mut(&mut self) -> &mut snapshot::Snapshots {
        &mut self.snapshots
    }

    #[inline]
    pub(super) fn reply_gate_mut(&mut self) -> &mut reply_gate::ReplyGate {
        &mut self.reply_gate
    }

    #[inline]
    pub(super) fn own_expiries(&self) -> &own_expiries::OwnExpiries {
        &self.own_expiries
    }

    #[inline]
    pub(super) fn own_expiries_mut(&mut self) -> &mut own_expiries::OwnExpiries {
        &mut self.own_expiries
    }

    #[inline]
    pub(super) fn upkeep(&self) -> &background::Upkeep {
        &self.upkeep
    }

    #[inline]
    pub(super) fn upkeep_mut(&mut self) -> &mut background::Upkeep {
        &mut self.upkeep
    }
}

/// The state of [`Data`] that is identical on every shard. A shard that joins a running node starts with a copy.
pub(super) struct Settings {
    logs_for_stream: bool,
    logs_for_export: bool,
    aborted_snapshot: Option<u64>,
    importing: Option<SlotSet>,
    lost: Lost,
    active_expiry_disabled: bool,
}

/// Upper bounds on the element count and total bytes of a compact collection, regardless of the directives. Redis has
/// the same byte limit, and a keyspace entry stores the size in 32 bits.
const MAX_COMPACT_ELEMENTS: usize = u16::MAX as usize;

const MAX_COMPACT_BYTES: usize = 1 << 30;

/// Returns the configured limits of the compact encodings.
fn encodings(config: &Config) -> Encodings {
    let size = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    let compact = |elements: u64, bytes_each: u64| {
        let elements = size(elements).min(MAX_COMPACT_ELEMENTS);
        (elements, size(bytes_each).min(MAX_COMPACT_BYTES / elements.max(1)))
    };
    let (max_fields, max_bytes) = compact(config.hash_max_listpack_entries, config.hash_max_listpack_value);
    let (entries, value) = compact(config.zset_max_listpack_entries, config.zset_max_listpack_value);
    let (listpack_entries, listpack_value) = compact(config.set_max_listpack_entries, config.set_max_listpack_value);
    Encodings {
        hash: hash::Limits { max_fields, max_bytes },
        list: list::encoding::Limit::from_directive(config.list_max_listpack_size),
        list_compress_depth: list::CompressDepth::from_directive(config.list_compress_depth),
        zset: zset::compact::Limits { entries, value },
        set: set::compact::Limits {
            intset_entries: size(config.set_max_intset_entries).min(MAX_COMPACT_BYTES / size_of::<i64>()),
            listpack_entries,
            listpack_value,
        },
        hll_sparse_max_bytes: size(config.hll_sparse_max_bytes),
        stream: stream::BlockLimits {
            max_bytes: size(config.stream_node_max_bytes),
            max_entries: u32::try_from(config.stream_node_max_entries).unwrap_or(u32::MAX),
        },
        stream_idempotency: stream::IdempotencyLimits {
            duration_s: config.stream_idmp_duration,
            max_size: config.stream_idmp_maxsize,
        },
        bloom: bloom::Settings {
            error_rate: config.bf_error_rate,
            capacity: config.bf_initial_size,
            expansion: config.bf_expansion_factor,
        },
        is_member: config.group.is_some(),
        memory: MemoryLimit {
            can_shrink: false,
            base_bytes: 0,
            maxmemory: size(config.maxmemory),
            evicts: config.maxmemory_policy != MaxmemoryPolicy::Noeviction,
        },
    }
}

#[cfg(test)]
mod tests;
