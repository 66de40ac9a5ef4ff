//! Client-side caching (CLIENT TRACKING) on one shard: records reads of its keys, sends invalidations when they change,
//! and delivers invalidations from all shards to its clients. Applies `tracking-table-max-keys`, and keeps the table
//! within its room in `maxmemory`. The tables are in `src/tracking/`.
//!
//! Invariants
//! - An invalidation arrives after the reply to the read that it outdates, so a client never keeps a stale value.
//! - It arrives before every reply and message caused by the write, on any shard: a blocked client's reply, a published
//!   message, a keyspace event, the reply to a later command. Only a reply that was outstanding before the read, or is
//!   half written, can precede it.
//! - As in Redis, the invalidation for a client's own write follows that command's reply, and `BCAST` reports the keys
//!   of a tick at the end of that tick.
//! - A flush (FLUSHALL, FLUSHDB, SWAPDB or a load) is reported once, after every live shard has completed its part.
//! - Other clients' writes add at most `OUTPUT_PAUSE_BYTES` to the output of a client that does not read.
//!
//! Without tracking, a command pays only for one branch on the shard's feature flags (gates).

mod borrowed;
mod delivery;
mod departures;
mod output;
pub(in crate::shard) mod renewal;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;

pub(crate) use output::{push_after_replies, send_missed_invalidations, write_last_invalidation};

use self::departures::Departures;
use self::renewal::Renewal;
use crate::base::memory;
use crate::base::shrinking::Map;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Flags, keys};
use crate::resp::Args;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::data::Data;
use crate::shard::data::eviction::TrackingRoom;
use crate::shard::data::key_changes::Author;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::Call;
use crate::shard::{Env, Notice, ShardIo, post_notice, post_notice_to_others};
use crate::tracking::{
    Messages, Mode, Part, Place, Prefixes, Reader, Readers, Reason, RouteCache, Settings, Table, Text, Texts, Tracker,
    all_bytes,
};
use crate::types::rng::Rng;

/// Identifies a flush: a FLUSHALL, FLUSHDB, SWAPDB or load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FlushId {
    coordinator: usize,
    /// The sequence number on the coordinating shard.
    number: u64,
    /// The number of shards that take part. Their own lists of live shards may differ from the coordinator's.
    shards: usize,
}

/// Per-shard client-side caching state.
pub(crate) struct Tracking {
    /// For each of this shard's keys, the tracking clients that have read it.
    table: Table,
    /// The `BCAST` subscribers of each prefix. Identical on every live shard.
    prefixes: Prefixes,
    /// Number of this shard's clients that have tracking on.
    clients: usize,
    texts: Texts,
    routes: RouteCache,
    /// For each key that this shard has borrowed for writing, the tracking clients that have read it.
    borrowed: Map<Box<[u8]>, Readers>,
    /// The tracking tables that came with borrowed tables of keys, by owner.
    borrowed_tables: Map<usize, Box<Table>>,
    /// While `table` is lent to another shard: whether it had any keys.
    lent_table_has_keys: Option<bool>,
    /// Invalidations for the clients of other shards, by shard.
    outgoing: Vec<Messages>,
    has_outgoing: bool,
    /// Invalidations that could not be delivered because their client on this shard was running a command or had
    /// disconnected.
    deferred: Messages,
    /// The number of `deferred` entries that have already been checked and are not for the client whose command is
    /// running.
    deferred_checked: usize,
    /// Number of FLUSHALL and FLUSHDB commands that this shard has started coordinating.
    flushes_begun: u64,
    /// Incomplete FLUSHALL and FLUSHDB commands, each with the number of shards that have finished it.
    flushes: Vec<(FlushId, usize)>,
    /// The slots that the node has lost, and whose tracked keys are still to be invalidated.
    lost_slots: BTreeSet<u16>,
    /// Picks the keys to evict from a full tracking table.
    rng: Rng,
    departures: Departures,
    renewal: Renewal,
    /// The size of the node's data after the table was last fitted into `maxmemory`. `None` without that limit.
    fitted_node_bytes: Option<usize>,
}

impl Tracking {
    pub(crate) fn new(seed: u64) -> Tracking {
        Tracking {
            table: Table::default(),
            prefixes: Prefixes::default(),
            clients: 0,
            texts: Texts::default(),
            routes: RouteCache::default(),
            borrowed: Map::default(),
            borrowed_tables: Map::default(),
            lent_table_has_keys: None,
            outgoing: Vec::new(),
            has_outgoing: false,
            deferred: Messages::default(),
            deferred_checked: 0,
            flushes_begun: 0,
            flushes: Vec::new(),
            lost_slots: BTreeSet::new(),
            rng: Rng::new(seed),
            departures: Departures::default(),
            renewal: Renewal::default(),
            fitted_node_bytes: None,
        }
    }

    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Messages::default);
    }

    /// Returns whether any client tracks changes to this shard's keys.
    pub(crate) fn watches_keys(&self) -> bool {
        !self.table.is_empty() || !self.prefixes.is_empty() || self.lent_table_has_keys == Some(true)
    }

    /// Returns whether a write to this shard may have to be reported. Recorded reads outlive their clients.
    pub(crate) fn may_invalidate(&self, env: &Env) -> bool {
        self.watches_keys() && env.shared.has_tracking_clients()
    }

    /// Returns whether any of these requests writes a key that a client may cache, on whichever shard.
    #[inline]
    pub(crate) fn writes_cached_key<'a>(
        &self,
        env: &Env,
        mut commands: impl Iterator<Item = (CommandId, Args<'a>)>,
    ) -> bool {
        let cached = &env.shared.tracking.cached;
        let writes_one = |(id, args): (CommandId, Args<'a>)| {
            let command = env.commands.get(id);
            let mut is_cached = false;
            if CombinedFlags::of_flags(command.flags).may_propagate() {
                _ = keys::for_each_key(command, &args, |index| {
                    is_cached |= cached.may_contain(args.get(index)) || self.prefixes.covers(args.get(index));
                });
            }
            is_cached
        };
        !(cached.is_unused() && self.prefixes.is_empty()) && commands.any(writes_one)
    }

    #[inline]
    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    /// Removes and returns the tracking table entries of slots that move to another shard.
    pub(crate) fn take_slots(&mut self, slots: &Range<u16>) -> Vec<(u16, Part)> {
        self.table.take_slots(slots)
    }

    /// Notes that this node will see no further change in these slots, also of keys that do not exist.
    pub(crate) fn lose_slots(&mut self, slots: impl Iterator<Item = u16>) {
        if self.watches_keys() {
            self.lost_slots.extend(slots);
        }
    }

    /// Adds the tracking table entries of slots that arrive from another shard.
    pub(crate) fn insert_slots(&mut self, env: &Env, readers: Vec<(u16, Part)>) {
        readers.iter().flat_map(|(_, part)| part.keys()).for_each(|key| env.shared.tracking.cached.add(key));
        self.table.insert_slots(readers);
        self.departures.on_slots_received();
    }

    /// Frees some of the recorded reads of clients that no longer track.
    pub(crate) fn forget_departed_clients(&mut self, env: &Env) {
        let roster = &env.shared.tracking.roster;
        self.departures.end_grace_periods(roster, env.now.steady_ms);
        if self.lent_table_has_keys.is_none() {
            self.departures.sweep(roster, &mut self.table);
        }
        if !env.shared.has_tracking_clients() {
            self.routes = RouteCache::default();
        }
    }

    /// Returns the number of this shard's clients that have tracking on.
    pub(crate) fn client_count(&self) -> usize {
        self.clients
    }

    /// Returns the number of `BCAST` prefixes in the node.
    pub(crate) fn prefix_count(&self) -> usize {
        self.prefixes.len()
    }

    /// Turns a client's tracking on, or changes its settings. Every live shard learns its `BCAST` prefixes.
    pub(crate) fn enable(
        &mut self,
        env: &Env,
        gates: &mut Gates,
        io: &mut ShardIo,
        client: &mut Client,
        settings: Settings,
    ) {
        let tracker = Tracker { shard: env.id, socket: client.socket };
        if client.tracking.is_none() {
            self.clients += 1;
            gates.tracking = true;
            env.shared.tracking.cached.add_client();
        }
        if settings.mode == Mode::Broadcast {
            self.add_prefixes(tracker, &settings);
            post_notice_to_others(env, io, || Notice::TracksPrefixes(client.socket, settings.clone()));
        } else {
            self.departures.on_enabled(&env.shared.tracking.roster, tracker);
        }
        env.shared.tracking.routes.set(tracker, settings.route(tracker));
        client.tracks = settings.tracks_reads();
        client.tracking = Some(Box::new(settings));
    }

    /// Turns a client's tracking off, and returns whether it was on. Its recorded reads stay for a few seconds, in
    /// which it is notified only if it tracks again.
    pub(crate) fn disable(&mut self, env: &Env, gates: &mut Gates, io: &mut ShardIo, client: &mut Client) -> bool {
        let Some(settings) = client.tracking.take() else { return false };
        let tracker = Tracker { shard: env.id, socket: client.socket };
        client.tracks = false;
        env.shared.tracking.routes.set(tracker, None);
        self.clients -= 1;
        gates.tracking = self.clients > 0;
        env.shared.tracking.cached.remove_client();
        if settings.mode == Mode::Broadcast {
            self.remove_prefixes(tracker, &settings);
            post_notice_to_others(env, io, || Notice::UntracksPrefixes(client.socket, (*settings).clone()));
        } else {
            self.departures.on_disabled(&env.shared.tracking.roster, tracker, env.now.steady_ms);
        }
        true
    }

    pub(crate) fn add_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.prefixes.add(prefix, tracker, settings.noloop));
    }

    pub(crate) fn remove_prefixes(&mut self, tracker: Tracker, settings: &Settings) {
        settings.prefixes.iter().for_each(|prefix| self.prefixes.remove(prefix, tracker));
    }

    /// Records that a client has read a command's keys. Returns whether the command counts as a read. The owner of a
    /// borrowed key is notified before the key is returned, so the key cannot change before the read is recorded.
    pub(in crate::shard) fn remember_reads(
        &mut self,
        env: &Env,
        data: &mut Data,
        io: &mut ShardIo,
        call: &Call,
        args: &Args<'_>,
        reader: Reader,
    ) -> bool {
        let command = env.commands.get(call.id);
        if !command.flags.has(Flags::READONLY) || command.flags.has(Flags::PUBSUB) {
            return false;
        }
        let (table, slots, own) = (&mut self.table, &env.slots, env.id);
        let mut others: Vec<Vec<Box<[u8]>>> = Vec::new();
        let found = keys::for_each_key(command, args, |index| {
            let key = args.get(index);
            // A script may read keys that `announce_reads` has not seen.
            env.shared.tracking.cached.add(key);
            match slots.shard_of_key(key) {
                owner if owner == own => table.remember(key, reader),
                owner => {
                    others.resize_with(slots.shard_count(), Vec::new);
                    others[owner].push(key.into());
                }
            }
        });
        if found.is_err() {
            return false; // the handler has already rejected these arguments
        }
        for (owner, keys) in others.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
            if let Some(table) = self.borrowed_tables.get_mut(&owner) {
                keys.iter().for_each(|key| table.remember(key, reader));
                continue;
            }
            self.remember_borrowed_reads(data.borrowed(), call.database, &keys, reader);
            let name_bytes: usize = keys.iter().map(|key| memory::good_size(key.len())).sum();
            let _transit = Transit::of(name_bytes + capacity_of(&keys));
            post_notice(io, owner, Notice::KeysRead { keys, reader, _transit });
        }
        true
    }

    /// Records that a client of another shard has read keys of this shard.
    pub(crate) fn remember_keys(&mut self, env: &Env, keys: &[Box<[u8]>], reader: Reader) {
        for key in keys {
            env.shared.tracking.cached.add(key);
            self.table.remember(key, reader);
        }
    }

    /// Allocates the id of a flush that this shard is about to coordinate on `shards` shards.
    pub(crate) fn begin_flush(&mut self, env: &Env, shards: usize) -> FlushId {
        self.flushes_begun += 1;
        FlushId { coordinator: env.id, number: self.flushes_begun, shards }
    }

    fn queue(&mut self, to: Tracker, reason: Reason, place: Place, text: &Text) {
        self.outgoing[to.shard].add(to.socket, reason, place, text);
        self.has_outgoing = true;
    }

    /// Returns whether a flush that this shard has completed still awaits notices from other shards.
    pub(crate) fn awaits_flush(&self, flush: FlushId) -> bool {
        self.flushes.iter().any(|(known, _)| *known == flush)
    }
}

/// Shows all shards the keys that a tracking client's command may read, before the command runs anywhere.
#[cold]
pub(crate) fn announce_reads(env: &Env, command: &Command, args: &Args<'_>) {
    if !env.is_alone() && !command.flags.has(Flags::WRITE) {
        _ = keys::for_each_key(command, args, |index| env.shared.tracking.cached.add(args.get(index)));
    }
}

/// The cause of a change, which determines whether NOLOOP applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Command,
    /// The key expired, either actively or lazily during a command. In the lazy case, the command's client need not be
    /// notified.
    Expiry,
    Eviction,
}

/// The tracking state, together with the clients that its invalidations are written to.
pub(crate) struct Invalidator<'a> {
    pub tracking: &'a mut Tracking,
    pub env: &'a Env,
    pub clients: &'a mut ClientTable,
}

impl Invalidator<'_> {
    /// Sends invalidations for a changed key of this shard. If the client that made the change has read the key, `own`
    /// gives the position of its invalidation among its replies.
    pub(crate) fn invalidate(&mut self, key: &[u8], author: Option<Author>, own: Place, cause: Cause) {
        let readers = self.tracking.table.take(key);
        self.invalidate_for(readers, key, author, own, cause);
    }

    fn invalidate_for(
        &mut self,
        readers: Option<Readers>,
        key: &[u8],
        author: Option<Author>,
        own: Place,
        cause: Cause,
    ) {
        let author = author.map(|(shard, socket)| Tracker { shard, socket });
        if !self.tracking.prefixes.is_empty() {
            // As in Redis, BCAST mode does not attribute an expiry to the client whose command triggered it. The
            // default tracking mode, handled below, does.
            let author = if cause == Cause::Command { author } else { None };
            self.tracking.prefixes.record_change(key, author);
        }
        let Some(readers) = readers else { return };
        let text = self.tracking.texts.keys(std::iter::once(key));
        readers.for_each(|reader| {
            if author == Some(reader.tracker()) && cause != Cause::Eviction {
                self.send_invalidation(reader.tracker(), Reason::Own, own, &text);
            } else {
                self.send_invalidation(reader.tracker(), Reason::Read, Place::After(reader.sequence), &text);
            }
        });
    }

    /// Evicts up to `max_keys` random keys until the table is within its limit. Their readers receive invalidations.
    pub(crate) fn enforce_table_limit(&mut self, max_keys: usize) {
        let limit = self.env.config.tracking_table_max_keys;
        if limit == 0 {
            return;
        }
        // The table limit is divided among the active shards. During a slot move, each shard may use the whole limit,
        // because a shard receives the tracked keys of its new slots before the number of active shards drops.
        let shares = if self.env.shared.shards.moves_slots.load(Ordering::Relaxed) {
            1
        } else {
            self.env.shared.active_shards()
        };
        let limit = (limit / shares as u64).max(1) as usize;
        for _ in 0..max_keys {
            if self.tracking.table.keys() <= limit {
                return;
            }
            self.evict_random_key();
        }
    }

    /// Evicts random keys while the node's tables exceed their `room`, and this one has more than an equal part of it.
    /// Returns whether more must be evicted.
    ///
    /// One call frees at most `step_bytes` plus the node's growth since the last call, so it keeps pace with any load.
    pub(crate) fn enforce_room(&mut self, room: Option<TrackingRoom>, step_bytes: usize) -> bool {
        let earlier_bytes = self.tracking.fitted_node_bytes.take();
        let Some(TrackingRoom { allowed_bytes, node_bytes }) = room else { return false };
        let max_bytes = step_bytes + earlier_bytes.map_or(0, |earlier| node_bytes.saturating_sub(earlier));
        let shared = &self.env.shared;
        let is_too_large = |table: &Table| {
            all_bytes() > allowed_bytes && table.bytes() > allowed_bytes / shared.active_shards().max(1)
        };
        let bytes_before = self.tracking.table.bytes();
        let mut freed_bytes = 0;
        while freed_bytes < max_bytes && is_too_large(&self.tracking.table) {
            self.evict_random_key();
            // Other shards must not take the freed entry for data.
            memory::settle();
            freed_bytes = bytes_before - self.tracking.table.bytes();
        }
        self.tracking.fitted_node_bytes = Some(node_bytes.saturating_sub(freed_bytes));
        is_too_large(&self.tracking.table)
    }

    fn evict_random_key(&mut self) {
        if let Some((key, readers)) = self.tracking.table.take_random(self.tracking.rng.next_u64()) {
            self.notify_readers(&key, &readers);
        }
    }

    /// Sends invalidations for up to about `max_keys` tracked keys of the slots that have passed to another node.
    pub(crate) fn invalidate_lost_slots(&mut self, mut max_keys: usize) {
        while max_keys > 0
            && self.tracking.lent_table_has_keys.is_none()
            && let Some(slot) = self.tracking.lost_slots.pop_first()
        {
            for (key, readers) in
                self.tracking.take_slots(&(slot..slot + 1)).into_iter().flat_map(|(_, part)| part.into_keys())
            {
                self.notify_readers(&key, &readers);
                max_keys = max_keys.saturating_sub(1);
            }
        }
    }

    fn notify_readers(&mut self, key: &[u8], readers: &Readers) {
        let text = self.tracking.texts.keys(std::iter::once(key));
        readers.for_each(|reader| {
            self.send_invalidation(reader.tracker(), Reason::Read, Place::After(reader.sequence), &text);
        });
    }
}
