//! Deprecated forwarders to the parts.
#![allow(unused_imports, dead_code)]

use std::time::Duration;

use bytes::Bytes;

use super::eviction;
use crate::commands::{Flags, Outcome, lookup::CommandId, traits::CombinedFlags};
use crate::session::{
    Routing,
    batch::{Batch, Origin},
    client::{Client, Connection},
};
use crate::shard::{
    Shard, ShardIo,
    cluster::{self, ScriptSlots},
    mesh::tasks::Call as TaskCall,
    pipeline::call::Call,
};
use crate::transaction::{
    locks::{Claims, Ticket},
    waiters::KeyId,
};
use crate::{
    config::PrimaryAddress,
    keyspace::Garbage,
    observe::info::SnapshotInfo,
    pubsub::Kind,
    resp::{Args, Out},
    runtime::SocketId,
};

impl Shard {
    #[deprecated(note = "use self.data.log_command(self.gates, database, args)")]
    #[inline]
    pub(in crate::shard) fn log_command(&mut self, database: usize, args: &Args<'_>) {
        self.data.log_command(self.gates, database, args)
    }

    #[deprecated(note = "use self.data.log_call(self.gates, &mut self.clients, call)")]
    #[inline]
    pub(in crate::shard) fn log_call(&mut self, call: &TaskCall) {
        self.data.log_call(self.gates, &mut self.clients, call)
    }

    #[deprecated(note = "use self.data.is_log_behind(&self.env, &mut self.gates)")]
    #[inline]
    pub(in crate::shard) fn is_log_behind(&mut self) -> bool {
        self.data.is_log_behind(&self.env, &mut self.gates)
    }

    #[deprecated(note = "use self.data.unsaved_mut().note_any_key(self.gates)")]
    #[inline]
    pub(in crate::shard) fn note_unsaved(&mut self) {
        self.data.unsaved_mut().note_any_key(self.gates)
    }

    #[deprecated(note = "use self.data.unsaved_mut().affects(&self.env, claims)")]
    #[inline]
    pub(in crate::shard) fn lends_unsaved(&mut self, claims: &Claims) -> bool {
        self.data.unsaved_mut().affects(&self.env, claims)
    }

    #[deprecated(note = "use self.data.unsaved_mut().note_returned(&self.env, self.gates, claims)")]
    #[inline]
    pub(in crate::shard) fn note_returned(&mut self, claims: &Claims) {
        self.data.unsaved_mut().note_returned(&self.env, self.gates, claims)
    }

    #[deprecated(note = "use self.data.unsaved_mut().note_written_elsewhere(&self.env, self.gates)")]
    #[inline]
    pub(in crate::shard) fn note_written_elsewhere(&mut self) {
        self.data.unsaved_mut().note_written_elsewhere(&self.env, self.gates)
    }

    #[deprecated(note = "use self.data.unsaved_mut().take_saved_output(&self.env, client)")]
    #[inline]
    pub(in crate::shard) fn take_saved_output(&mut self, client: &mut Client) -> Option<Out> {
        self.data.unsaved_mut().take_saved_output(&self.env, client)
    }

    #[deprecated(
        note = "use self.data.reply_needs_fsync(&self.env, self.dispatch.route(call.id), call, args, changed)"
    )]
    #[inline]
    pub(in crate::shard) fn reply_needs_fsync(&mut self, call: &Call, args: &Args<'_>, changed: bool) -> bool {
        self.data.reply_needs_fsync(&self.env, self.dispatch.route(call.id), call, args, changed)
    }

    #[deprecated(note = "use self.data.upkeep_mut().compact_memory(&self.env)")]
    #[inline]
    pub(in crate::shard) fn compact_memory(&mut self) {
        self.data.upkeep_mut().compact_memory(&self.env)
    }

    #[deprecated(note = "use self.data.upkeep_mut().discard(&self.env, garbage)")]
    #[inline]
    pub(in crate::shard) fn discard(&mut self, garbage: Garbage) {
        self.data.upkeep_mut().discard(&self.env, garbage)
    }

    #[deprecated(note = "use self.data.upkeep_mut().free_in_background(&self.env)")]
    #[inline]
    pub(in crate::shard) fn free_in_background(&mut self) {
        self.data.upkeep_mut().free_in_background(&self.env)
    }

    #[deprecated(note = "use self.data.upkeep().pending_frees()")]
    #[inline]
    pub(in crate::shard) fn pending_frees(&self) -> usize {
        self.data.upkeep().pending_frees()
    }

    #[deprecated(
        note = "use self.data.check_snapshot_backlog(&self.env, &mut self.gates, &mut self.metrics.stats.counters, io)"
    )]
    #[inline]
    pub(in crate::shard) fn check_snapshot_backlog(&mut self, io: &mut ShardIo) {
        self.data.check_snapshot_backlog(&self.env, &mut self.gates, &mut self.metrics.stats.counters, io)
    }

    #[deprecated(note = "use self.data.snapshot_info(self.env.now_ms)")]
    #[inline]
    pub(in crate::shard) fn snapshot_info(&self) -> Option<SnapshotInfo> {
        self.data.snapshot_info(self.env.now_ms)
    }

    #[deprecated(note = "use self.data.snapshots().last_took_s()")]
    #[inline]
    pub(in crate::shard) fn last_snapshot_s(&self) -> Option<u64> {
        self.data.snapshots().last_took_s()
    }

    #[deprecated(note = "use self.evictor().make_room(id)")]
    #[inline]
    pub(in crate::shard) fn make_room(&mut self, id: CommandId) -> Outcome {
        self.evictor().make_room(id)
    }

    #[deprecated(note = "use self.evictor().make_room_for(flags)")]
    #[inline]
    pub(in crate::shard) fn make_room_for(&mut self, flags: Flags) -> Outcome {
        self.evictor().make_room_for(flags)
    }

    #[deprecated(note = "use self.evictor().waits_for_memory(client)")]
    #[inline]
    pub(in crate::shard) fn waits_for_memory(&mut self, client: &mut Client) -> bool {
        self.evictor().waits_for_memory(client)
    }

    #[deprecated(note = "use self.evictor().has_filled_memory(next)")]
    #[inline]
    pub(in crate::shard) fn has_filled_memory(&mut self, next: CommandId) -> bool {
        self.evictor().has_filled_memory(next)
    }

    #[deprecated(note = "use self.evictor().sample_time_above_limit()")]
    #[inline]
    pub(in crate::shard) fn sample_time_above_limit(&mut self) -> Duration {
        self.evictor().sample_time_above_limit()
    }

    #[deprecated(note = "use self.evictor().enforce_maxmemory()")]
    #[inline]
    pub(in crate::shard) fn enforce_maxmemory(&mut self) {
        self.evictor().enforce_maxmemory()
    }

    #[deprecated(note = "use self.evictor().share_eviction(io)")]
    #[inline]
    pub(in crate::shard) fn share_eviction(&mut self, io: &mut ShardIo) {
        self.evictor().share_eviction(io)
    }

    #[deprecated(note = "use eviction::is_memory_full(&self.env, &mut self.gates)")]
    #[inline]
    pub(in crate::shard) fn is_memory_full(&mut self) -> bool {
        eviction::is_memory_full(&self.env, &mut self.gates)
    }

    #[deprecated(note = "use eviction::enforces_maxmemory(&self.env)")]
    #[inline]
    pub(in crate::shard) fn enforces_maxmemory(&self) -> bool {
        eviction::enforces_maxmemory(&self.env)
    }

    #[deprecated(note = "use self.data.note_own_expiries(&self.env, call, args)")]
    #[inline]
    pub(in crate::shard) fn note_own_expiries(&mut self, call: &Call, args: &Args<'_>) {
        self.data.note_own_expiries(&self.env, call, args)
    }

    #[deprecated(note = "use self.data.own_expiries_mut().note(name, at_ms)")]
    #[inline]
    pub(in crate::shard) fn note_own_expiry(&mut self, name: KeyId, at_ms: Option<u64>) {
        self.data.own_expiries_mut().note(name, at_ms)
    }

    #[deprecated(note = "use self.data.key_count()")]
    #[inline]
    pub(in crate::shard) fn key_count(&self) -> usize {
        self.data.key_count()
    }

    #[deprecated(note = "use self.data.importing().fail_all(io)")]
    #[inline]
    pub(in crate::shard) fn fail_imports(&self, io: &mut ShardIo) {
        self.data.importing().fail_all(io)
    }

    #[deprecated(note = "use self.data.visible_keys(db)")]
    #[inline]
    pub(in crate::shard) fn visible_keys(&self, db: usize) -> usize {
        self.data.visible_keys(db)
    }

    #[deprecated(note = "use self.data.random_visible_key(&self.env, db)")]
    #[inline]
    pub(in crate::shard) fn random_visible_key(&mut self, db: usize) -> Option<Vec<u8>> {
        self.data.random_visible_key(&self.env, db)
    }

    #[deprecated(note = "use self.data.reset_expiry_mode(&self.env, &self.pauses)")]
    #[inline]
    pub(in crate::shard) fn reset_expiry_mode(&mut self) {
        self.data.reset_expiry_mode(&self.env, &self.pauses)
    }

    #[deprecated(note = "use self.replication.primary(&self.env)")]
    #[inline]
    pub(in crate::shard) fn primary(&self) -> Option<&PrimaryAddress> {
        self.replication.primary(&self.env)
    }

    #[deprecated(note = "use self.replication.late_reads.suspend_check(&self.env, io)")]
    #[inline]
    pub(in crate::shard) fn suspend_stream_check(&mut self, io: &ShardIo) -> bool {
        self.replication.late_reads.suspend_check(&self.env, io)
    }

    #[deprecated(note = "use self.replication.late_reads.set_check(due)")]
    #[inline]
    pub(in crate::shard) fn set_stream_check(&mut self, due: bool) {
        self.replication.late_reads.set_check(due)
    }

    #[deprecated(note = "use self.replication.late_reads.waits_for_stream(&self.env, io, client)")]
    #[inline]
    pub(in crate::shard) fn waits_for_stream(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        self.replication.late_reads.waits_for_stream(&self.env, io, client)
    }

    #[deprecated(note = "use self.replication.check_replayed_call(&self.env, reply)")]
    #[inline]
    pub(in crate::shard) fn check_replayed_call(&mut self, reply: &Out) {
        self.replication.check_replayed_call(&self.env, reply)
    }

    #[deprecated(note = "use self.replication.check_replayed_script(&self.env, reply)")]
    #[inline]
    pub(in crate::shard) fn check_replayed_script(&mut self, reply: &mut Out) {
        self.replication.check_replayed_script(&self.env, reply)
    }

    #[deprecated(note = "use self.replication.applier.report_progress(&self.env, io, connection)")]
    #[inline]
    pub(in crate::shard) fn report_apply_progress(&mut self, io: &mut ShardIo, connection: &mut Connection) {
        self.replication.applier.report_progress(&self.env, io, connection)
    }

    #[deprecated(note = "use self.cluster.removal.on_lock(io, ticket)")]
    #[inline]
    pub(in crate::shard) fn on_removal_lock(&mut self, io: &mut ShardIo, ticket: Ticket) {
        self.cluster.removal.on_lock(io, ticket)
    }

    #[deprecated(note = "use self.advance_removal(io)")]
    #[inline]
    pub(in crate::shard) fn tend_removal(&mut self, io: &mut ShardIo) {
        self.advance_removal(io)
    }

    #[deprecated(note = "use self.cluster.serves_slot(&self.env, slot)")]
    #[inline]
    pub(in crate::shard) fn serves_slot(&self, slot: u16) -> bool {
        self.cluster.serves_slot(&self.env, slot)
    }

    #[deprecated(note = "use self.cluster.publish_on_bus(io, kind, channel, message)")]
    #[inline]
    pub(in crate::shard) fn publish_on_bus(&mut self, io: &mut ShardIo, kind: Kind, channel: &[u8], message: Bytes) {
        self.cluster.publish_on_bus(io, kind, channel, message)
    }

    #[deprecated(note = "use self.cluster.post_to_bus(io)")]
    #[inline]
    pub(in crate::shard) fn post_to_bus(&mut self, io: &mut ShardIo) {
        self.cluster.post_to_bus(io)
    }

    #[deprecated(note = "use cluster::is_bus_behind(self.gates, io)")]
    #[inline]
    pub(in crate::shard) fn is_bus_behind(&self, io: &ShardIo) -> bool {
        cluster::is_bus_behind(self.gates, io)
    }

    #[deprecated(note = "use self.cluster.check_call(&self.env, &mut self.data, call, args)")]
    #[inline]
    pub(in crate::shard) fn check_call(&mut self, call: &Call, args: &Args<'_>) -> Outcome {
        self.cluster.check_call(&self.env, &mut self.data, call, args)
    }

    #[deprecated(note = "use self.cluster.check_slot_kept(&self.env, slot, routing)")]
    #[inline]
    pub(in crate::shard) fn check_slot_kept(&self, slot: u16, routing: Routing) -> Outcome {
        self.cluster.check_slot_kept(&self.env, slot, routing)
    }

    #[deprecated(note = "use self.cluster.writable_slot(&self.env, batch)")]
    #[inline]
    pub(in crate::shard) fn writable_slot(&self, batch: &Batch) -> Option<u16> {
        self.cluster.writable_slot(&self.env, batch)
    }

    #[deprecated(note = "use self.cluster.check_block_slot(&self.env, &mut self.data, batch, traits)")]
    #[inline]
    pub(in crate::shard) fn check_block_slot(&mut self, batch: &Batch, traits: CombinedFlags) -> Outcome {
        self.cluster.check_block_slot(&self.env, &mut self.data, batch, traits)
    }

    #[deprecated(note = "use self.cluster.is_in_open_slot(&self.env, batch)")]
    #[inline]
    pub(in crate::shard) fn is_in_open_slot(&self, batch: &Batch) -> bool {
        self.cluster.is_in_open_slot(&self.env, batch)
    }

    #[deprecated(note = "use self.cluster.is_open(slot)")]
    #[inline]
    pub(in crate::shard) fn is_open(&self, slot: u16) -> bool {
        self.cluster.is_open(slot)
    }

    #[deprecated(note = "use self.cluster.check_blocked(&self.env, client)")]
    #[inline]
    pub(in crate::shard) fn check_blocked(&self, client: &Client) -> Outcome {
        self.cluster.check_blocked(&self.env, client)
    }

    #[deprecated(note = "use self.cluster.check_script(&self.env, &mut self.data, id, args, origin, traits)")]
    #[inline]
    pub(in crate::shard) fn check_script(
        &mut self,
        id: CommandId,
        args: &Args<'_>,
        origin: Origin,
        traits: CombinedFlags,
    ) -> Outcome {
        self.cluster.check_script(&self.env, &mut self.data, id, args, origin, traits)
    }

    #[deprecated(note = "use self.cluster.script_slots(first_key, routing)")]
    #[inline]
    pub(in crate::shard) fn script_slots(&self, first_key: Option<&[u8]>, routing: Routing) -> ScriptSlots {
        self.cluster.script_slots(first_key, routing)
    }

    #[deprecated(note = "use self.cluster.check_script_call(&self.env, &mut self.data, script, used)")]
    #[inline]
    pub(in crate::shard) fn check_script_call(
        &mut self,
        script: &mut ScriptSlots,
        used: (CommandId, Args<'_>, usize),
    ) -> Outcome {
        self.cluster.check_script_call(&self.env, &mut self.data, script, used)
    }

    #[deprecated(note = "use self.cluster.check_script_writes(&self.env, script)")]
    #[inline]
    pub(in crate::shard) fn check_script_writes(&self, script: &ScriptSlots) -> Outcome {
        self.cluster.check_script_writes(&self.env, script)
    }

    #[deprecated(note = "use self.moves.shuffle(&self.env, &mut self.clients, &mut self.fairness, io)")]
    #[inline]
    pub(in crate::shard) fn shuffle_connections(&mut self, io: &mut ShardIo) {
        self.moves.shuffle(&self.env, &mut self.clients, &mut self.fairness, io)
    }

    #[deprecated(note = "use self.env.slots.slot_counts()")]
    #[inline]
    pub(in crate::shard) fn slot_counts(&self) -> Vec<usize> {
        self.env.slots.slot_counts()
    }

    #[deprecated(note = "use self.data.log_for_call(&mut self.clients, call, |data| ...)")]
    pub(in crate::shard) fn log_for_call(&mut self, call: &TaskCall, enter: impl Fn(&mut Shard)) {
        if !self.data.log.is_on() {
            return;
        }
        if let Some(log) = call.script_log.take() {
            self.data.begin_block(log);
            enter(self);
            return call.script_log.set(Some(self.data.log.leave_block()));
        }
        let entered = self.with_connection(call.socket, |shard, connection| {
            let Some(running) = connection.client.block.running.as_mut().filter(|_| call.locked) else { return false };
            shard.data.begin_block(std::mem::take(&mut running.log));
            enter(shard);
            running.log = shard.data.log.leave_block();
            true
        });
        if entered != Some(true) {
            enter(self);
        }
    }
}
