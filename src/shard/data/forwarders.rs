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

    #[deprecated(note = "use self.evictor().make_room_for(flags)")]
    #[inline]
    pub(in crate::shard) fn make_room_for(&mut self, flags: Flags) -> Outcome {
        self.evictor().make_room_for(flags)
    }

    #[deprecated(note = "use self.data.reset_expiry_mode(&self.env, &self.pauses)")]
    #[inline]
    pub(in crate::shard) fn reset_expiry_mode(&mut self) {
        self.data.reset_expiry_mode(&self.env, &self.pauses)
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

    #[deprecated(note = "use self.cluster.removal.on_lock(io, ticket)")]
    #[inline]
    pub(in crate::shard) fn on_removal_lock(&mut self, io: &mut ShardIo, ticket: Ticket) {
        self.cluster.removal.on_lock(io, ticket)
    }

    #[deprecated(note = "use self.cluster.publish_on_bus(io, kind, channel, message)")]
    #[inline]
    pub(in crate::shard) fn publish_on_bus(&mut self, io: &mut ShardIo, kind: Kind, channel: &[u8], message: Bytes) {
        self.cluster.publish_on_bus(io, kind, channel, message)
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
}
