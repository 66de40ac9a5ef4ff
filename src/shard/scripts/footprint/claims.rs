//! Claims (reserves) keys for a running script. Decides whether a key is available, must be fetched from another shard,
//! or is locked, and saves its old value for rollback.

use super::{Fetch, FetchedKeys, Footprint};
use crate::commands::undo::PlannedWrite;
use crate::commands::{Command, Flags};
use crate::keyspace::{Held, KeyHash, UndoCost, ValueRef};
use crate::resp::Args;
use crate::session::hold::Hold;
use crate::shard::data::Data;
use crate::shard::pipeline::admission::Gates;
use crate::shard::scripts::Need;
use crate::shard::scripts::invocation::{Invocation, declared_keys};
use crate::shard::transactions::loans::TableId;
use crate::shard::transactions::{InProgress, Locks};
use crate::shard::{Env, Route};
use crate::transaction::checkout::{KeyUse, Plan, for_each_claim, lock_key};
use crate::transaction::locks::{Claims, Mode};

/// A shard's keys and their locks, as a script sees them.
pub(in crate::shard::scripts) struct KeyClaims<'a> {
    pub env: &'a Env,
    pub gates: &'a mut Gates,
    pub locks: &'a mut Locks,
    pub transactions: &'a InProgress,
    pub data: &'a mut Data,
}

impl KeyClaims<'_> {
    /// Reserves the keys that a script declares in KEYS, and its expected keys. Returns `false` if it must wait for them.
    #[inline]
    pub(crate) fn claim_declared(&self, invocation: &Invocation, footprint: &mut Footprint, args: &Args<'_>) -> bool {
        declared_keys(args, invocation.keys).all(|name| {
            let db = footprint.database;
            let hash = footprint.hash(self.data.keyspace().hasher(), name);
            self.claim_at_start(footprint, KeyUse { db, hash, name, changes: true })
        }) && invocation.expected_keys().all(|key| self.claim_at_start(footprint, key))
    }

    /// Reserves a key if it is available. If `footprint` has a transaction, that has locked the key, unless it is a run.
    #[inline]
    fn claim_at_start(&self, footprint: &mut Footprint, key: KeyUse<'_>) -> bool {
        let holds = |number: &usize| !self.transactions.is_run(*number) || self.is_held_by_run(footprint, key);
        let holder = footprint.transaction.filter(holds);
        let is_available = holder.is_some() || self.claim_here(footprint, key.hash);
        if is_available {
            footprint.add((key.db, key.hash.hash), holder);
        }
        is_available
    }

    /// Returns whether the script is part of a run that holds a key, possibly for another of its scripts.
    fn is_held_by_run(&self, footprint: &Footprint, key: KeyUse<'_>) -> bool {
        footprint.transaction.is_some_and(|number| self.transactions.run_holds(self.env, number, key))
    }

    /// Returns whether a further key may show later writes of the primary than the script's locked keys. A replica with
    /// one shard applies those while an earlier write waits for a lock.
    fn may_see_gap(&self, footprint: &Footprint) -> bool {
        self.env.role.is_replica()
            && self.env.shards() == 1
            && (footprint.was_suspended || footprint.transaction.is_some())
            && self.locks.table().waiting() > 0
    }

    /// Reserves a key for the script if the key is on this shard and unlocked. Returns whether it did.
    fn claim_here(&self, footprint: &mut Footprint, hash: KeyHash) -> bool {
        let is_free = self.env.slots.shard_of(hash.slot) == self.env.id
            && self.locks.table().is_free(lock_key(hash), Mode::Exclusive);
        if is_free {
            footprint.unlocked.add(lock_key(hash), Mode::Exclusive);
        }
        is_free
    }

    /// Returns whether the script can expect to lock all keys of the node without messages or waiting.
    fn can_claim_node_immediately(&self) -> bool {
        self.env.is_alone() && !self.gates.locks && !self.gates.paused
    }

    /// Locks all keys of the node, if that needs no message and no wait. The script cannot be rolled back afterwards, so
    /// the lock cannot wait until it is suspended, as those of single keys do.
    pub(crate) fn claim_whole_node(&mut self, footprint: &mut Footprint) -> Result<(), Need> {
        if !footprint.holds_whole_node {
            if !self.can_claim_node_immediately() {
                return Err(Need::WholeNode);
            }
            let ticket = self.locks.try_acquire(self.gates, &Claims::all(Mode::Exclusive));
            footprint.tickets.push(ticket.ok_or(Need::WholeNode)?);
            footprint.holds_whole_node = true;
            footprint.keys.clear();
            footprint.unlocked.clear();
        }
        Ok(())
    }

    /// Ensures that the script holds the whole node, and has every shard's table of the selected database.
    pub(crate) fn claim_database(&mut self, footprint: &mut Footprint) -> Result<(), Need> {
        self.claim_whole_node(footprint)?;
        self.hold_for_any_write(footprint);
        let mut missing = Vec::new();
        for id in self.env.slots.runs().map(|(_, owner)| TableId { owner, db: footprint.database }) {
            if id.owner != self.env.id && footprint.loans.table_mut(id).is_none() && !missing.contains(&id) {
                missing.push(id);
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(Need::Tables(missing)) }
    }

    /// Makes the script's reply wait until all earlier writes are durable. Only a table's owner knows which of its keys
    /// they have changed.
    fn hold_for_any_write(&self, footprint: &mut Footprint) {
        if self.gates.holds_replies {
            footprint.hold |= Hold::WRITES;
        }
    }

    /// Takes a key of another shard from its borrowed table, or adds that table to `need`.
    fn claim_from_table(
        &mut self,
        footprint: &mut Footprint,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        need: &mut Option<Need>,
    ) {
        let id = TableId { owner: self.env.slots.shard_of(hash.slot), db };
        self.hold_for_any_write(footprint);
        if !footprint.loans.check_out(self.data, id, hash, key)
            && let Need::Tables(missing) = need.get_or_insert(Need::Tables(Vec::new()))
            && !missing.contains(&id)
        {
            missing.push(id);
        }
    }

    /// Ensures that a command's keys are available and that its changes can be undone. Returns the hash of its single
    /// key, if that was computed.
    #[inline]
    pub(crate) fn claim_keys(
        &mut self,
        invocation: &Invocation,
        footprint: &mut Footprint,
        route: Route,
        command: &Command,
        args: &Args<'_>,
    ) -> Result<Option<KeyHash>, Need> {
        if footprint.holds_whole_node && self.env.is_alone() {
            return Ok(None);
        }
        let mut need = None;
        let mut single = None;
        let write = PlannedWrite { name: command.name, args, now_ms: footprint.now_ms };
        match route {
            // MOVE takes the general path below, because it uses its one key in two databases.
            Route::One(index) if command.name != "move" => {
                let changes = command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE);
                let db = footprint.database;
                let key = args.get(index.into());
                single = Some(self.claim_key(invocation, footprint, db, key, changes.then_some(&write), &mut need));
            }
            _ => for_each_claim(command, args, footprint.database, |db, key, changes| {
                if db < self.data.keyspace().databases() {
                    self.claim_key(invocation, footprint, db, key, changes.then_some(&write), &mut need);
                }
            }),
        }
        match need {
            None => Ok(single),
            Some(Need::Keys(mut fetch)) if fetch.are_locked => {
                fetch.plan.mark_locked();
                Err(Need::Keys(fetch))
            }
            Some(need) => Err(need),
        }
    }

    fn claim_key(
        &mut self,
        invocation: &Invocation,
        footprint: &mut Footprint,
        db: usize,
        key: &[u8],
        write: Option<&PlannedWrite<'_>>,
        need: &mut Option<Need>,
    ) -> KeyHash {
        let hash = footprint.hash(self.data.keyspace().hasher(), key);
        let name = (db, hash.hash);
        let is_here = self.env.slots.shard_of(hash.slot) == self.env.id;
        if footprint.holds_whole_node {
            if !is_here {
                self.claim_from_table(footprint, db, hash, key, need);
            }
            return hash;
        }
        let known = footprint.keys.get(&name).copied();
        let wanted = KeyUse { db, hash, name: key, changes: true };
        if known.is_none() {
            footprint.undeclared.insert(wanted);
        }
        match known {
            Some(known) if known.was_read && write.is_none() => return hash,
            Some(known) if known.has_image && !write.is_some_and(PlannedWrite::edits_string) => return hash,
            Some(_) => {}
            None if self.is_held_by_run(footprint, wanted) => footprint.add(name, footprint.transaction),
            None if !is_here => {
                let are_locked = footprint.covers(hash);
                let new = || {
                    let plan =
                        Plan::new(&self.env.slots, invocation.origin.socket).with_client_shard(invocation.client_shard);
                    Need::Keys(Box::new(Fetch { plan, keys: FetchedKeys::default(), are_locked }))
                };
                // One fetch holds either keys that the script has already locked or keys that it has not. A key of the
                // other kind is left for a later fetch.
                if let Need::Keys(fetch) = need.get_or_insert_with(new)
                    && fetch.are_locked == are_locked
                {
                    fetch.plan.key(db, hash, key);
                    fetch.keys.0.push(name);
                }
                return hash;
            }
            None if self.may_see_gap(footprint) && !footprint.covers(hash) => {
                *need = Some(Need::WholeNode);
                return hash;
            }
            None if footprint.covers(hash) || self.claim_here(footprint, hash) => footprint.add(name, None),
            None => {
                *need = Some(Need::LockedKey);
                return hash;
            }
        }
        if let Err(more) = self.save_old_state(footprint, db, hash, key, write) {
            *need = Some(more);
        }
        hash
    }

    /// Saves what the next command may change in a key: some parts, or else the whole value. If that would cost more
    /// than locking all keys of the node, takes that lock instead, which makes rollback unnecessary.
    fn save_old_state(
        &mut self,
        footprint: &mut Footprint,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        write: Option<&PlannedWrite<'_>>,
    ) -> Result<(), Need> {
        let most = if self.can_claim_node_immediately() { UndoCost::Small } else { UndoCost::Collection };
        let space = self.data.keyspace_with(hash.slot);
        let known = footprint.keys.entry((db, hash.hash)).or_default();
        known.was_read = true;
        let edits_string = write.is_some_and(PlannedWrite::edits_string);
        if edits_string && known.has_image && footprint.undo.unshare_string(space, db, hash, key) {
            known.has_image = false;
        }
        if !known.has_image
            && let Some(write) = write
            && let Some((value, expiry)) = space.unexpired_value(db, hash, key, footprint.now_ms)
            && (most > UndoCost::Small || !matches!(value, Held::Warm(ValueRef::Object(_))))
            && footprint.undo.save(db, hash, |saver| write.save_parts(value, expiry, saver))
        {
            return Ok(());
        }
        if !known.has_image && (write.is_some() || space.has_due(db, hash, key, footprint.now_ms)) {
            let Some(image) = space.before_image(db, hash, key, most) else { return self.claim_whole_node(footprint) };
            // An image keeps a replaced string in memory, so a script that rewrites many would double them all.
            if image.has_long_string() && footprint.undo.images().any(|earlier| earlier.has_long_string()) {
                return self.claim_whole_node(footprint);
            }
            known.has_image = true;
            footprint.undo.save_image(image);
        }
        if edits_string && space.shares_long_string(db, hash, key) {
            return self.claim_whole_node(footprint);
        }
        Ok(())
    }
}
