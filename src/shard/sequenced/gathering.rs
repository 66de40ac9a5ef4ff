//! Decides which commands and MULTI blocks are sequenced, and adds them to the tick's bundle.

use super::bundle::Unit;
use super::draft::Router;
use super::{Bundle, Sequenced};
use crate::base::transit;
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::resp::Args;
use crate::session::batch::Origin;
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::{BUNDLES_IN_FLIGHT, SEQUENCED_COMMAND_WEIGHT, SEQUENCED_KEYS_PER_CLIENT};
use crate::shard::mesh::backpressure;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::admission::acl::allows_block;
use crate::shard::pipeline::call::{Call, Route};
use crate::shard::transactions::multi::forget_block;
use crate::shard::{Env, Shard, ShardIo};

impl Shard {
    /// Sequences a data command if possible, and returns whether it did. The client's earlier commands must be answered
    /// or sequenced.
    pub(in crate::shard) fn sequence_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> bool {
        let router = Router { env: &self.env, dispatch: &self.dispatch, hasher: self.data.keyspace().hasher() };
        if !self.sequenced.accepts_from(&self.gates, client)
            || matches!(self.dispatch.route(call.id), Route::Blocking)
            || !self.sequenced.draft.of_command(router, call.id, args)
            || !self.admit_draft(client, args.request_bytes())
        {
            return false;
        }
        // Routing has already counted a command that begins a sequence.
        if client.output.replies.is_sequenced() && self.sequenced.draft.spans_slots() {
            self.metrics.stats.counters.coordinated_commands += 1;
            self.metrics.stats.counters.extra_split_keys += self.sequenced.draft.keys().len() as u64 - 1;
        }
        let origin = Origin { touches: call.touches, ..client.origin() };
        self.sequenced.gather(&self.env, client, false, std::iter::once((origin, call.id, *args)));
        self.after_gathering(io, client);
        true
    }

    /// Runs EXEC by sequencing the client's MULTI block if possible, and returns whether it did. The client's earlier
    /// commands must be answered or sequenced.
    pub(in crate::shard) fn sequence_block(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        let Some(multi) = client.block.queued.as_ref().filter(|multi| !multi.failed) else { return false };
        let follows = client.output.replies.is_sequenced();
        let router = Router { env: &self.env, dispatch: &self.dispatch, hasher: self.data.keyspace().hasher() };
        let qualifies = (follows || !self.env.slots.owns_all_slots(self.env.id))
            && self.sequenced.accepts_from(&self.gates, client)
            && !self.gates.monitors
            && client.block.watched.is_empty()
            && client.session.restricted_user().is_none_or(|user| allows_block(&self.env, user, &multi.batch))
            && self.sequenced.draft.of_requests(router, &multi.batch, &multi.batch.requests)
            && (follows || !self.sequenced.draft.is_all_on(self.env.id));
        if !qualifies || !self.admit_draft(client, multi.bytes()) {
            return false;
        }
        self.metrics.stats.counters.coordinated_commands += 1;
        if let Some(multi) = client.block.queued.take() {
            let batch = &multi.batch;
            let commands = batch.requests.iter().map(|request| (request.origin, request.command, batch.args(request)));
            self.sequenced.gather(&self.env, client, true, commands);
            client.block.queued = Some(multi);
        }
        forget_block(&mut self.batches, client);
        self.after_gathering(io, client);
        true
    }

    /// Returns whether the drafted work may be sequenced now. If not, the ordinary path waits or reports the error.
    fn admit_draft(&mut self, client: &Client, request_bytes: usize) -> bool {
        let Sequenced { draft, summaries, .. } = &self.sequenced;
        let traits = draft.traits();
        // A writable replica has to note the expiry of each key that its own clients write.
        let writes_to_replica =
            traits.may_propagate() && self.env.role.is_replica() && !client.session.modes.from_primary;
        !writes_to_replica
            && draft.is_free(summaries)
            && !draft.is_write_refused(summaries)
            // The bundle, the keys, the log and the stream may each copy the request.
            && transit::may_allocate(4 * request_bytes)
            && (!self.gates.memory_limit || self.evictor().admit(traits.flags(), request_bytes).is_ok())
    }

    fn after_gathering(&mut self, io: &mut ShardIo, client: &mut Client) {
        let counters = &mut self.metrics.stats.counters;
        counters.sequenced_commands += self.sequenced.draft.commands().len() as u64;
        counters.sequenced_keys += self.sequenced.draft.keys().len() as u64;
        if !self.sequenced.draft.traits().may_propagate() {
            self.client_memory.tick.note_output(self.sequenced.forecast.bytes_for(self.sequenced.draft.keys().len()));
        }
        client.pause_if_too_much_in_flight();
        if self.env.config.notify_keyspace_events.any() {
            backpressure::apply(&self.env, &mut self.clients, io, client);
        }
    }
}

impl Sequenced {
    /// Returns whether a client's commands may be sequenced now.
    fn accepts_from(&self, gates: &Gates, client: &Client) -> bool {
        let has_room = self.in_flight + self.ready.len() < BUNDLES_IN_FLIGHT;
        has_room && !gates.cluster && client.tracking.is_none()
    }

    /// Adds the drafted command or block to the tick's bundle, and reserves the place of its reply.
    #[inline]
    fn gather<'a>(
        &mut self,
        env: &Env,
        client: &mut Client,
        is_block: bool,
        commands: impl Iterator<Item = (Origin, CommandId, Args<'a>)>,
    ) {
        if self.ready.last().is_none_or(Bundle::is_full) {
            let bundle = self.new_bundle();
            self.ready.push(bundle);
        }
        let (draft, Some(bundle)) = (&self.draft, self.ready.last_mut()) else { return };
        let replies = &mut client.output.replies;
        let weight = draft.items() + draft.commands().len() * SEQUENCED_COMMAND_WEIGHT;
        let sequence = replies.wait_in_sequence(env.id, client.output.muted, weight);
        let traits = if client.session.modes.from_primary { CombinedFlags::default() } else { draft.traits() };
        let unit = Unit { socket: client.socket, sequence, is_block, traits, commands: 0..0 };
        replies.add_request_bytes(bundle.add(unit, draft, commands));
        // Fragments run outside time slices, whether or not the client reads or memory has filled up meanwhile. So
        // limit the work that a client can order in advance.
        let is_costly = draft.has_costly_command() && !client.session.modes.from_primary;
        if is_costly || replies.sequenced_weight() >= SEQUENCED_KEYS_PER_CLIENT {
            client.paused_by.add(PauseReason::BARRIER);
        }
    }
}
