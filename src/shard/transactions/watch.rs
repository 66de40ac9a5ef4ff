//! The WATCH and UNWATCH commands, and SWAPDB, which affects all watched keys of two databases. `transaction/watch.rs`
//! stores the versions, and marks a watched key when it is written.

use std::rc::Rc;

use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::resp::{Args, Out, Writer};
use crate::session::client::{Client, Connection};
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::mesh::tasks::TaskCall;
use crate::shard::server::keys::replace_databases;
use crate::shard::{Notice, Shard, ShardIo, post_notice};
use crate::slots::{SlotMap, slot_of};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::{Claims, Mode};
use crate::transaction::watch::{WatchList, Watched};
use crate::types::numbers::parse_i64;

impl ObservedKeys<'_> {
    fn swap_databases(&mut self, io: &mut ShardIo, a: usize, b: usize) {
        // First remove watched keys that have expired in either database, or the swap would count them as changed.
        // Inside a MULTI block no keys are removed, so in that case expired keys do count as changed.
        for hash in [a, b].into_iter().flat_map(|db| self.transactions.watches.in_database(db)) {
            self.data.keyspace_mut().remove_due_hash(a, hash, self.env.now.unix_ms);
            self.data.keyspace_mut().remove_due_hash(b, hash, self.env.now.unix_ms);
        }
        if !self.data.keyspace().changes.is_empty() {
            self.process_key_changes(io, None);
        }
        self.transactions.touch_watched_keys(self.data.keyspace(), a, Some(b));
        self.transactions.touch_watched_keys(self.data.keyspace(), b, Some(a));
        self.data.keyspace_mut().swap_db(a, b);
        self.data.own_expiries_mut().move_databases(|db| match db {
            _ if db == a => Some(b),
            _ if db == b => Some(a),
            _ => Some(db),
        });
        self.rounds().database_changed(a);
        self.rounds().database_changed(b);
    }

    /// Returns whether a local key is unchanged since it was watched. Expiry in the meantime counts as a change.
    pub(super) fn is_unchanged(&mut self, io: &mut ShardIo, watched: &Watched) -> bool {
        let gone =
            self.data.keyspace_mut().remove_due_key(watched.db, watched.hash, &watched.key, self.env.now.unix_ms);
        if !self.data.keyspace().changes.is_empty() {
            self.process_key_changes(io, None);
        }
        let is_stored = || self.data.keyspace().has_hash(watched.db, watched.hash);
        (!gone || watched.expired) && self.transactions.watches.is_unchanged(watched, is_stored)
    }
}

impl Shard {
    /// Unwatches all of a client's keys, including those that its running MULTI block depended on.
    pub(in crate::shard) fn unwatch(&mut self, io: &mut ShardIo, client: &mut Client) {
        let mut watched = client.block.watched.take();
        watched.append(&mut client.block.unwatch_after);
        self.forget_watched(io, watched);
    }

    /// Notifies the owners of these keys that one client has stopped watching them.
    pub(in crate::shard) fn forget_watched(&mut self, io: &mut ShardIo, watched: Vec<Watched>) {
        if watched.is_empty() {
            return;
        }
        if self.slot_moves.has_keys_in_transit() {
            return self.slot_moves.postpone_unwatched(watched);
        }
        let parts = by_shard(watched, &self.env.slots);
        for (shard, part) in parts.into_iter().enumerate().filter(|(_, part)| !part.is_empty()) {
            if shard == self.env.id {
                part.iter().for_each(|watched| self.unwatch_here(watched));
            } else {
                post_notice(io, shard, Notice::Unwatch(part));
            }
        }
    }

    /// Starts watching keys of this shard, and fills in their versions.
    fn watch_here(&mut self, io: &mut ShardIo, keys: &mut [Watched]) {
        for watched in keys.iter_mut() {
            // Remove an expired key before watching it, or its removal would count as a change.
            let due =
                self.data.keyspace_mut().remove_due_key(watched.db, watched.hash, &watched.key, self.env.now.unix_ms);
            watched.expired = due && self.data.keyspace().has_hash(watched.db, watched.hash);
        }
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        for watched in keys {
            watched.version = self.transactions.watches.watch(watched.db, watched.hash);
        }
        self.update_recording();
    }

    pub(in crate::shard) fn unwatch_here(&mut self, watched: &Watched) {
        self.transactions.watches.unwatch(watched.db, watched.hash);
        if self.transactions.watches.is_empty() {
            self.update_recording();
        }
    }

    pub(super) fn watch(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let mut new = WatchList::default();
        for key in args.iter_from(1) {
            let hash = self.data.keyspace().hasher().hash(key);
            let watched = Watched { db: client.session.database, hash, key: key.into(), version: 0, expired: false };
            if !client.block.watched.contains(&watched) {
                new.insert(watched);
            }
        }
        let mut new = new.take();
        if self.gates.cluster && self.cluster.is_open(slot_of(args.get(1))) {
            return self.start_call(client, id, args, move |call| watch_in_open_slot(call, id, new));
        }
        let slots = &self.env.slots;
        let here = |watched: &Watched| slots.shard_of(watched.hash.slot) == self.env.id;
        if !self.gates.locks && new.iter().all(here) {
            self.watch_here(io, &mut new);
            new.into_iter().for_each(|watched| client.block.watched.insert(watched));
            return self.answer(client, id, args, |_, client, out| {
                Writer::new(out, client.session.proto).ok();
                Ok(())
            });
        }
        self.start_call(client, id, args, move |call| watch_everywhere(call, new));
    }
}

fn by_shard(watched: Vec<Watched>, slots: &SlotMap) -> Vec<Vec<Watched>> {
    let mut parts: Vec<Vec<Watched>> = (0..slots.shard_count()).map(|_| Vec::new()).collect();
    for watched in watched {
        parts[slots.shard_of(watched.hash.slot)].push(watched);
    }
    parts
}

/// Runs WATCH in a cluster slot that is being migrated key by key. First checks that the keys are on this node.
async fn watch_in_open_slot(call: Rc<TaskCall>, id: CommandId, new: Vec<Watched>) -> Result<Out, Error> {
    let args = call.args();
    let check = call.slot_check(id);
    let mut claims = Claims::new();
    call.here(|shard, _| {
        args.iter_from(1).for_each(|key| claims.add(lock_key(shard.data.keyspace().hasher().hash(key)), Mode::Shared));
    });
    call.on_locked(call.slots().shard_of_key(args.get(1)), claims, |shard, _| check(shard)).await??;
    watch_everywhere(call, new).await
}

/// Runs WATCH for keys that are locked or on other shards. Each owning shard answers once no change to its keys is in
/// flight.
async fn watch_everywhere(call: Rc<TaskCall>, new: Vec<Watched>) -> Result<Out, Error> {
    let mut all = Vec::new();
    for (shard, mut part) in by_shard(new, &call.slots()).into_iter().enumerate() {
        if part.is_empty() {
            continue;
        }
        let mut claims = Claims::new();
        part.iter().for_each(|watched| claims.add(lock_key(watched.hash), Mode::Shared));
        let watch = move |shard: &mut Shard, io: &mut ShardIo| {
            shard.watch_here(io, &mut part);
            part
        };
        match call.on_locked(shard, claims, watch).await {
            Ok(watched) => all.extend(watched),
            Err(error) => {
                call.here(|shard, io| shard.forget_watched(io, all));
                return Err(error);
            }
        }
    }
    call.here(|shard, io| {
        let keep = |_: &mut Shard, connection: &mut Connection| {
            all.drain(..).for_each(|watched| connection.client.block.watched.insert(watched));
        };
        if shard.with_connection(call.socket, keep).is_none() {
            shard.forget_watched(io, all);
        }
    });
    call.ok()
}

pub(crate) async fn swap_db(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let index = |i: usize, what: &'static str| {
        parse_i64(args.get(i)).and_then(|n| i32::try_from(n).ok()).ok_or(Error::text(what))
    };
    let first = index(1, "ERR invalid first DB index")?;
    let second = index(2, "ERR invalid second DB index")?;
    let databases = call.here(|shard, _| shard.env.config.databases as i64);
    let fits = |db: i32| (0..databases).contains(&i64::from(db));
    if !fits(first) || !fits(second) {
        return Err(Error::text("ERR DB index is out of range"));
    }
    let (a, b) = (first as usize, second as usize);
    let lock = call.lock_all(Mode::Exclusive).await?;
    call.here(|shard, _| shard.data.add_changes(1));
    if a == b {
        call.here(|shard, _| shard.data.log_call(&mut shard.clients, &call));
    } else {
        replace_databases(&call, move |shard, io| shard.observed_keys().swap_databases(io, a, b)).await;
    }
    call.unlock(lock);
    call.ok()
}
