//! Deprecated forwarders to methods of the shard's parts.
#![allow(dead_code)]

use super::mesh::backpressure;
use super::mesh::tasks::Call;
use super::pipeline::admission::{acl, redirect};
use super::{Shard, ShardIo};
use crate::acl::{Denial, Reason, User};
use crate::commands::lookup::CommandId;
use crate::commands::replication::ReplicaCapabilities;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Flags, Outcome};
use crate::resp::{Args, Out, Writer};
use crate::session::batch::{Batch, Response};
use crate::session::client::{Client, PauseReason};

impl Shard {
    #[deprecated(note = "use self.clients.resume(&self.env.commands, client, reason)")]
    pub(super) fn resume_client(&mut self, client: &mut Client, reason: PauseReason) {
        self.clients.resume(&self.env.commands, client, reason)
    }

    #[deprecated(note = "use self.clients.end(client)")]
    pub(super) fn end_client(&mut self, client: &mut Client) {
        self.clients.end(client)
    }

    #[deprecated(note = "use self.clients.reply(&mut self.metrics.stats, client, write)")]
    pub(super) fn reply(&mut self, client: &mut Client, write: impl FnOnce(&mut Writer<'_>) -> Outcome) -> bool {
        self.clients.reply(&mut self.metrics.stats, client, write)
    }

    #[deprecated(note = "use self.clients.reply_error(&mut self.metrics.stats, client, error)")]
    pub(super) fn reply_error(&mut self, client: &mut Client, error: &Error) {
        self.clients.reply_error(&mut self.metrics.stats, client, error)
    }

    #[deprecated(note = "use client.touches(&self.env.commands, id)")]
    pub(super) fn touches(&self, client: &Client, id: CommandId) -> bool {
        client.touches(&self.env.commands, id)
    }

    #[deprecated(note = "use self.clients.on_remote_reply(&self.env.commands, client)")]
    pub(super) fn on_remote_reply(&mut self, client: &mut Client) {
        self.clients.on_remote_reply(&self.env.commands, client)
    }

    #[deprecated(note = "use self.clients.hand_over(client, args, capabilities)")]
    pub(super) fn hand_over(&mut self, client: &mut Client, args: &Args<'_>, capabilities: ReplicaCapabilities) {
        self.clients.hand_over(client, args, capabilities)
    }

    #[deprecated(note = "use self.metrics.observe(&self.env, client, id, args, nanoseconds, reply_bytes)")]
    pub(super) fn observe(
        &mut self,
        client: &Client,
        id: CommandId,
        args: &Args<'_>,
        nanoseconds: u64,
        reply_bytes: usize,
    ) {
        self.metrics.observe(&self.env, client, id, args, nanoseconds, reply_bytes)
    }

    #[deprecated(note = "use self.metrics.record_run(&self.env, &mut self.clients, client, id, args, response)")]
    pub(super) fn record_run(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>, response: &Response) {
        self.metrics.record_run(&self.env, &mut self.clients, client, id, args, response)
    }

    #[deprecated(note = "use self.metrics.count_denial(reason)")]
    pub(super) fn count_denial(&mut self, reason: Reason) {
        self.metrics.count_denial(reason)
    }

    #[deprecated(note = "use self.metrics.take_heat()")]
    pub(super) fn take_heat(&mut self) -> Vec<(u16, u32)> {
        self.metrics.take_heat()
    }

    #[deprecated(note = "use self.env.acl_request(id, args, database)")]
    pub(super) fn acl_request<'a>(
        &'a self,
        id: CommandId,
        args: &Args<'a>,
        database: usize,
    ) -> crate::acl::Request<'a> {
        self.env.acl_request(id, args, database)
    }

    #[deprecated(note = "use acl::allows_block(&self.env, user, batch)")]
    pub(super) fn allows_block(&self, user: &User, batch: &Batch) -> bool {
        acl::allows_block(&self.env, user, batch)
    }

    #[deprecated(note = "use self.access.log_script_denials(&self.env.config, denials, client)")]
    pub(super) fn log_script_denials(&mut self, denials: Vec<Denial>, client: &str) {
        self.access.log_script_denials(&self.env.config, denials, client)
    }

    #[deprecated(note = "use self.env.check_node_state(traits, self.data.in_script())")]
    pub(super) fn check_node_state(&self, traits: CombinedFlags) -> Outcome {
        self.env.check_node_state(traits, self.data.in_script())
    }

    #[deprecated(note = "use self.env.disk_trouble()")]
    pub(super) fn disk_trouble(&self) -> Outcome {
        self.env.disk_trouble()
    }

    #[deprecated(note = "use self.env.refuses_stale_data()")]
    pub(super) fn refuses_stale_data(&self) -> bool {
        self.env.refuses_stale_data()
    }

    #[deprecated(note = "use backpressure::apply(&self.env, &mut self.clients, io, client)")]
    pub(super) fn apply_backpressure(&mut self, io: &mut ShardIo, client: &mut Client) {
        backpressure::apply(&self.env, &mut self.clients, io, client)
    }

    #[deprecated(note = "use backpressure::may_run_remote_commands(&self.env, &self.gates, io)")]
    pub(super) fn may_run_remote_commands(&self, io: &ShardIo) -> bool {
        backpressure::may_run_remote_commands(&self.env, &self.gates, io)
    }

    #[deprecated(note = "use self.batches.recycle(batch)")]
    pub(super) fn recycle(&mut self, batch: Box<Batch>) {
        self.batches.recycle(batch)
    }

    #[deprecated(note = "use self.batches.post(&mut self.metrics.stats.counters, io, shard)")]
    pub(super) fn post_batch(&mut self, io: &mut ShardIo, shard: usize) {
        self.batches.post(&mut self.metrics.stats.counters, io, shard)
    }

    #[deprecated(note = "use self.dispatch.is_too_large(client, reply)")]
    pub(super) fn is_too_large(&self, client: &Client, reply: &Out) -> bool {
        self.dispatch.is_too_large(client, reply)
    }

    #[deprecated(note = "use call.record(&mut self.slot_moves, &mut self.metrics, id, outcome, started)")]
    pub(super) fn record_call(
        &mut self,
        call: &Call,
        id: CommandId,
        outcome: &Result<Out, Error>,
        started: u64,
    ) -> u64 {
        call.record(&mut self.slot_moves, &mut self.metrics, id, outcome, started)
    }

    #[deprecated(note = "use self.pauses.is_data_frozen(&self.transactions)")]
    pub(super) fn is_data_frozen(&self) -> bool {
        self.pauses.is_data_frozen(&self.transactions)
    }

    #[deprecated(note = "use redirect::redirect_error(&self.env, self.replication.primary.as_ref(), client, flags)")]
    pub(super) fn redirect_error(&self, client: &Client, flags: Flags) -> Option<Error> {
        redirect::redirect_error(&self.env, self.replication.primary.as_ref(), client, flags)
    }

    #[deprecated(note = "use self.authorizer().authorize(io, client, id, args)")]
    pub(super) fn authorize(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) -> Outcome {
        self.authorizer().authorize(io, client, id, args)
    }

    #[deprecated(note = "use self.authorizer().authorize_in_block(io, client, id, args, database)")]
    pub(super) fn authorize_in_block(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        database: usize,
    ) -> Outcome {
        self.authorizer().authorize_in_block(io, client, id, args, database)
    }

    #[deprecated(note = "use self.authorizer().deny(io, client, denial, context)")]
    pub(super) fn deny(
        &mut self,
        io: Option<&mut ShardIo>,
        client: &Client,
        denial: Denial,
        context: crate::acl::log::Context,
    ) {
        self.authorizer().deny(io, client, denial, context)
    }

    #[deprecated(note = "use acl::client_line(&self.env, self.pubsub.registry(), io, client)")]
    pub(super) fn client_line(&self, io: Option<&mut ShardIo>, client: &Client) -> String {
        acl::client_line(&self.env, self.pubsub.registry(), io, client)
    }

    #[deprecated(note = "use self.pauses.begin_pending(); self.apply_holds()")]
    pub(super) fn begin_pending_pause(&mut self) {
        self.pauses.begin_pending();
        self.apply_holds()
    }

    #[deprecated(note = "use self.pauses.end_pending(); self.apply_holds()")]
    pub(super) fn end_pending_pause(&mut self) {
        self.pauses.end_pending();
        self.apply_holds()
    }
}
