//! The tables that a script borrows from other shards while it holds the whole-node lock. One round trip per shard and
//! database then serves all its keys and SCAN pages.
//!
//! A command's keys move from their lent tables to the keyspace of borrowed keys and back, so commands see them as they
//! see any checked-out key.
//!
//! Invariants
//! - Between two commands, every key is in its table.
//! - A shard's tracking table is lent with its first table of keys, so the borrower sends the invalidations.
//! - The tables return with their change records, ahead of any later message to the owner, such as the lock's release.

use std::ops::Range;
use std::rc::Rc;

use super::due_moves::{hold_until_check_in, may_wake_move};
use crate::keyspace::{Change, KeyHash, LentTable};
use crate::runtime::{Core, ExecutorId};
use crate::shard::barrier::NO_CLIENT;
use crate::shard::data::Data;
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::mesh::tasks::ask;
use crate::shard::push::tracking::Tracking;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::tracking;
use crate::transaction::checkout::CheckOut;

/// Names one database of one shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TableId {
    pub owner: ExecutorId,
    pub db: usize,
}

/// The tables borrowed from one shard.
struct Loan {
    tables: Vec<LentTable>,
    /// Carries the change records to the owner. It has neither keys nor locks.
    checkout: Box<CheckOut>,
}

/// The tables that one script or MULTI block has borrowed.
#[derive(Default)]
pub(crate) struct Loans {
    by_owner: Vec<Option<Loan>>,
    /// The keys of the running command, each with the range of its name in `names`.
    checked_out: Vec<(TableId, KeyHash, Range<usize>)>,
    names: Vec<u8>,
    uses: usize,
}

impl Loans {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    /// Returns how often a key was checked out since the tables were borrowed.
    pub(crate) fn uses(&self) -> usize {
        self.uses
    }

    pub(crate) fn delays_snapshot(&self) -> bool {
        self.by_owner.iter().flatten().flat_map(|loan| &loan.tables).any(LentTable::delays_snapshot)
    }

    pub(crate) fn table_mut(&mut self, id: TableId) -> Option<&mut LentTable> {
        self.by_owner.get_mut(id.owner)?.as_mut()?.tables.iter_mut().find(|table| table.db() == id.db)
    }

    /// Borrows tables, all in one round trip. Returns `None` only if the process exits first.
    pub(crate) async fn borrow(&mut self, core: &Rc<Core<Shard>>, wanted: &[TableId]) -> Option<()> {
        let request = |&TableId { owner, db }| {
            (owner, ask(core, owner, move |shard, io| shard.observed_keys().lend_table(io, db)))
        };
        let requests: Vec<_> = wanted.iter().map(request).collect();
        for (owner, answer) in requests {
            let (table, readers) = answer.await?;
            if let Some(readers) = readers {
                core.with(|shard, _| shard.tracking.borrow_table(owner, readers));
            }
            self.by_owner.resize_with(self.by_owner.len().max(owner + 1), || None);
            let new = || Loan { tables: Vec::new(), checkout: Box::new(CheckOut::new(NO_CLIENT)) };
            self.by_owner[owner].get_or_insert_with(new).tables.push(table);
        }
        Some(())
    }

    /// Makes a key available to the next command. Returns false if its table has not been borrowed.
    pub(in crate::shard) fn check_out(&mut self, data: &mut Data, id: TableId, hash: KeyHash, key: &[u8]) -> bool {
        let Some(table) = self.table_mut(id) else { return false };
        table.check_out(data.borrowed(), hash, key);
        self.checked_out.push((id, hash, self.names.len()..self.names.len() + key.len()));
        self.names.extend_from_slice(key);
        self.uses += 1;
        true
    }

    /// Puts the keys of a command back into their tables.
    #[inline]
    pub(in crate::shard) fn check_in_all(&mut self, data: &mut Data) {
        if self.checked_out.is_empty() {
            return;
        }
        let mut names = std::mem::take(&mut self.names);
        while let Some((id, hash, name)) = self.checked_out.pop() {
            let Some(table) = self.table_mut(id) else { unreachable!("tables return between commands") };
            table.check_in(data.borrowed(), hash, &names[name]);
        }
        names.clear();
        self.names = names;
    }

    /// Puts the keys of a MULTI block's command back, and records their changes. Its invalidations have been sent.
    pub(super) fn end_command(&mut self, env: &Env, data: &mut Data) {
        if self.checked_out.is_empty() {
            return;
        }
        self.check_in_all(data);
        if let Some(changes) = data.take_borrowed_changes() {
            changes.iter().for_each(|(change, key)| self.note_for_owner(env, change, key));
            data.borrowed().changes.recycle(changes);
        }
    }

    /// Records a change to a key of a borrowed table, which its owner processes when the table is returned.
    pub(crate) fn note_for_owner(&mut self, env: &Env, change: &Change, key: &[u8]) {
        let Some(Some(Loan { checkout, .. })) = self.by_owner.get_mut(env.slots.shard_of(change.hash.slot)) else {
            unreachable!("a changed key of another shard was borrowed");
        };
        checkout.changes.push(change.db, change.hash, key, change.what);
        if may_wake_move(env, change.hash, change.what) {
            hold_until_check_in(env, checkout);
        }
    }

    /// Sends all borrowed tables back to their owners.
    #[inline]
    pub(in crate::shard) fn return_tables(&mut self, data: &mut Data, tracking: &mut Tracking, io: &mut ShardIo) {
        if self.is_empty() {
            return;
        }
        data.absorb_borrowed_stats();
        for (owner, loan) in std::mem::take(self).by_owner.into_iter().enumerate() {
            let Some(loan) = loan else { continue };
            let readers = tracking.return_table(owner);
            io.post(owner, Message::Question(Box::new(move |shard, io| shard.take_back_tables(io, loan, readers))));
        }
    }
}

impl ObservedKeys<'_> {
    fn lend_table(&mut self, io: &mut ShardIo, db: usize) -> (LentTable, Option<Box<tracking::Table>>) {
        // The hooks of earlier changes need the keys and their readers.
        if !self.data.keyspace().changes.is_empty() {
            self.process_key_changes(io, None);
        }
        (self.data.keyspace_mut().lend_table(db, self.env.now.unix_ms), self.tracking.lend_table())
    }
}

impl Shard {
    fn take_back_tables(&mut self, io: &mut ShardIo, loan: Loan, readers: Box<tracking::Table>) {
        loan.tables.into_iter().for_each(|table| self.data.keyspace_mut().take_back_table(table));
        // The hooks forget the readers of changed keys. They run first, because any such reader in the returned
        // tracking table has read the key after the change.
        self.observed_keys().on_check_in(io, loan.checkout);
        self.tracking.take_back_table(*readers);
        if !self.tracking.table().is_empty() {
            self.on_tracking_table_grown();
        }
    }
}
