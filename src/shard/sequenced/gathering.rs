//! Decides which commands and MULTI blocks are sequenced, and adds them to the tick's bundle.

use super::bundle::{Series, Unit, UnitKind};
use super::draft::{Router, mode_of};
use super::part::BYTES_PER_KEY;
use super::{Bundle, Sequenced};
use crate::base::swarm::threshold;
use crate::base::transit;
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Cost, Flags};
use crate::config::ValueCompression;
use crate::keyspace::KeyHash;
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::session::multi::Needs;
use crate::shard::data::Data;
use crate::shard::data::eviction::Demand;
use crate::shard::limits::{
    BUNDLES_IN_FLIGHT, COSTLY_COMMAND_WEIGHT, MAX_IN_FLIGHT_BYTES, SEQUENCED_COMMAND_WEIGHT, SEQUENCED_KEYS_PER_CLIENT,
    STRING_COPY_WEIGHT,
};
use crate::shard::mesh::backpressure;
use crate::shard::pipeline::Dispatch;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::admission::acl::allows_block;
use crate::shard::pipeline::call::{Call, Route, is_short_stream_read};
use crate::shard::pipeline::lookahead::MAX_LOOKAHEAD_COMMANDS;
use crate::shard::pipeline::series::OneKey;
use crate::shard::transactions::multi::forget_block;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::locks::Mode;
use crate::transaction::summary::Refusal;

/// Weighs commands on one shard, for [`SEQUENCED_KEYS_PER_CLIENT`].
struct Scale<'a> {
    env: &'a Env,
    dispatch: &'a Dispatch,
    data: &'a mut Data,
    is_saving: bool,
    may_decompress: bool,
    has_memory_limit: bool,
}

impl<'a> Scale<'a> {
    #[inline(always)]
    fn new(env: &'a Env, gates: &Gates, dispatch: &'a Dispatch, data: &'a mut Data) -> Scale<'a> {
        Scale {
            env,
            dispatch,
            is_saving: data.snapshots().is_running(),
            may_decompress: env.config.value_compression == ValueCompression::Lz4,
            has_memory_limit: gates.memory_limit,
            data,
        }
    }

    /// Returns the weight that a command has beyond its arguments, or `None` if it may store so much that it must be
    /// able to wait for eviction.
    #[inline(always)]
    fn extra_weight(&mut self, id: CommandId, args: Args<'_>, writes: bool) -> Option<usize> {
        let growth = &self.env.commands.get(id).growth;
        let copies_old_value = writes && self.is_saving;
        let weight = match self.dispatch.cost(id) {
            _ if copies_old_value && growth.is_in_place() => STRING_COPY_WEIGHT,
            Cost::Bounded | Cost::BoundedRead if !(copies_old_value || self.may_decompress) => 0,
            Cost::UnboundedRead => SEQUENCED_COMMAND_WEIGHT,
            Cost::Bounded | Cost::BoundedRead | Cost::Unbounded => COSTLY_COMMAND_WEIGHT,
        };
        if !(self.has_memory_limit && growth.is_open_ended()) {
            return Some(weight);
        }
        let bytes_per_key = self.data.growth_allowance(self.env) / SEQUENCED_KEYS_PER_CLIENT;
        let keys = self.data.expected_growth(self.env, *growth, &args) / bytes_per_key;
        (keys < SEQUENCED_KEYS_PER_CLIENT).then_some(weight.max(keys))
    }
}

impl Shard {
    /// Returns the weight of the drafted command on one shard, if it may be sequenced now.
    #[inline(always)]
    fn admit_single(&mut self, id: CommandId, args: &Args<'_>) -> Option<usize> {
        let Sequenced { draft, summaries, .. } = &self.sequenced;
        let is_admitted = draft.is_free(summaries)
            && !draft.needs_slow_shard(&self.env)
            && !draft.is_write_refused(summaries, Refusal::AllWrites);
        let (items, writes) = is_admitted.then(|| (draft.items(), draft.traits().may_propagate()))?;
        let mut scale = Scale::new(&self.env, &self.gates, &self.dispatch, &mut self.data);
        Some(items + scale.extra_weight(id, *args, writes)?)
    }

    /// Returns the weight of the drafted multi-shard command or block, if it may be sequenced now. If not, the ordinary
    /// path waits or reports the error.
    #[inline(always)]
    fn admit_multi_shard(&mut self, client: &Client, request_bytes: usize) -> Option<usize> {
        let Sequenced { draft, summaries, .. } = &self.sequenced;
        let traits = draft.traits();
        // A writable replica has to note the expiry of each key that its own clients write.
        let writes_to_replica =
            traits.may_propagate() && self.env.role.is_replica() && !client.session.modes.from_primary;
        let weight = match draft.has_costly_command() && !client.session.modes.from_primary {
            true => threshold!(SEQUENCED_KEYS_PER_CLIENT),
            false => draft.items() + draft.commands().len() * SEQUENCED_COMMAND_WEIGHT,
        };
        // The bundle, the keys, the log and the stream may each copy the request.
        let work_bytes = 4 * request_bytes + draft.keys().len() * BYTES_PER_KEY;
        let is_admitted = !writes_to_replica
            && !self.gates.cluster
            && client.tracking.is_none()
            && draft.is_free(summaries)
            && !draft.is_write_refused(summaries, Refusal::MultiShardWrites)
            // A read would take far more as a transaction.
            && (transit::may_allocate(work_bytes) || !traits.may_propagate() && transit::fits_beside_data(work_bytes))
            && (!self.gates.memory_limit || self.evictor().admit(traits.flags(), Demand::carried(request_bytes)).is_ok());
        is_admitted.then_some(weight)
    }

    #[inline(always)]
    fn after_gathering_draft(&mut self, io: &mut ShardIo, client: &mut Client) {
        let draft = &self.sequenced.draft;
        let counts = [draft.commands().len(), draft.keys().len()];
        self.after_gathering(io, client, counts);
    }

    #[inline(always)]
    fn after_gathering(&mut self, io: &mut ShardIo, client: &mut Client, [commands, keys]: [usize; 2]) {
        let counters = &mut self.metrics.stats.counters;
        counters.sequenced_commands += commands as u64;
        counters.sequenced_keys += keys as u64;
        // Fragments run outside time slices, whether or not the client reads or memory has filled up meanwhile. So
        // limit the work that a client can order in advance.
        if client.output.replies.sequenced_weight() >= threshold!(SEQUENCED_KEYS_PER_CLIENT) {
            client.paused_by.add(PauseReason::BARRIER);
        }
        client.pause_if_too_much_in_flight();
        if self.env.config.notify_keyspace_events.any() {
            backpressure::apply(&mut self.clients, io, client);
        }
    }

    /// Sequences a data command if possible, and returns whether it did. The client's earlier commands must be answered
    /// or sequenced.
    #[inline]
    pub(in crate::shard) fn sequence_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> bool {
        match (self.dispatch.route(call.id), call.hash) {
            _ if !self.sequenced.has_room() => false,
            (Route::Blocking, _) if !is_short_stream_read(self.env.commands.get(call.id), args) => false,
            (Route::One(_), Some(hash)) if !call.applied => {
                let flags = self.env.commands.get(call.id).flags;
                let is_here = self.data.keyspace().slots().contains(hash.slot);
                let command = OneKey { id: call.id, handler: call.handler, flags, args: *args, hash, is_here };
                self.sequence_series(io, client, std::iter::once(command)) > 0
            }
            _ => self.sequence_by_draft(io, client, call, args),
        }
    }

    /// Sequences admitted commands of a pipeline that have one key each, and need no draft. Stops at one that cannot be
    /// sequenced, or when the client has reached a limit. Returns their number.
    #[inline]
    pub(in crate::shard) fn sequence_series<'a>(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        commands: impl Iterator<Item = OneKey<'a>> + Clone,
    ) -> usize {
        let series = self.measure_series(client, commands.clone());
        if series.count == 0 || !self.sequenced.has_room() {
            return 0;
        }
        let open = self.sequenced.open_bundle(client.socket, false);
        self.sequenced.ready[open].add_series(client.origin(), &series, commands);
        client.traffic.last_command = series.last;
        client.wrote |= series.traits.flags().has(Flags::WRITE);
        client.output.replies.wait_in_sequence(self.env.id, client.output.muted, series.count, series.weight);
        client.output.replies.add_request_bytes(series.bytes);
        self.metrics.stats.counters.remote_commands_sent += series.remote;
        self.after_gathering(io, client, [series.count; 2]);
        series.count
    }

    /// Returns how many more keys may be read by commands that cannot be dropped.
    #[inline]
    fn room_for_reads(&self) -> usize {
        self.client_memory.max_read_keys().saturating_sub(self.sequenced.read_keys())
    }

    /// Finds how many of the commands may be sequenced now. The last one may exceed a limit of the client.
    #[inline(never)]
    fn measure_series<'a>(&mut self, client: &Client, commands: impl Iterator<Item = OneKey<'a>>) -> Series {
        let max_reads = self.room_for_reads();
        let Shard { env, gates, dispatch, data, sequenced, .. } = self;
        let mut scale = Scale::new(env, gates, dispatch, data);
        let replies = &client.output.replies;
        let max_count = replies.window.room_after(replies.len()).clamp(1, MAX_LOOKAHEAD_COMMANDS);
        let max_bytes = threshold!(MAX_IN_FLIGHT_BYTES).saturating_sub(replies.awaited_bytes());
        let max_weight = threshold!(SEQUENCED_KEYS_PER_CLIENT).saturating_sub(replies.sequenced_weight());
        let mut series = Series::default();
        for (OneKey { id, flags, args, hash, is_here, .. }, place) in commands.zip(&mut series.owners[..max_count]) {
            let traits = CombinedFlags::of_flags(flags);
            let owner = env.slots.shard_of(hash.slot);
            let reads = series.reads + usize::from(!traits.may_propagate());
            if reads > max_reads || !sequenced.admits_key(env, owner, hash, mode_of(traits)) {
                break;
            }
            let Some(extra_weight) = scale.extra_weight(id, args, traits.may_propagate()) else { break };
            *place = owner as u16;
            series.count += 1;
            series.bytes += args.request_bytes();
            series.weight += args.len() - 1 + extra_weight;
            series.reads = reads;
            series.remote += u64::from(!is_here);
            series.traits = series.traits.and(traits);
            series.last = Some(id);
            if series.bytes >= max_bytes || series.weight >= max_weight {
                break;
            }
        }
        series
    }

    #[inline(never)]
    fn sequence_by_draft(&mut self, io: &mut ShardIo, client: &mut Client, call: &Call, args: &Args<'_>) -> bool {
        let router = Router { env: &self.env, dispatch: &self.dispatch, hasher: self.data.keyspace().hasher() };
        if !self.sequenced.draft.of_command(router, call.id, args) {
            return false;
        }
        let may_wait = self.sequenced.draft.read_keys() > self.room_for_reads() && !call.applied;
        if may_wait
            && !(self.sequenced.draft.has_split_command() && client.output.replies.is_empty() && !client.output.muted)
        {
            return false;
        }
        let (kind, weight) = match self.sequenced.draft.has_split_command() {
            true => (UnitKind::Split, self.admit_multi_shard(client, args.request_bytes())),
            false => (UnitKind::Pipeline, self.admit_single(call.id, args)),
        };
        let Some(weight) = weight else { return false };
        let is_remote = kind == UnitKind::Pipeline && !self.sequenced.draft.is_all_on(self.env.id);
        self.metrics.stats.counters.remote_commands_sent += u64::from(is_remote);
        // Routing has already counted a command that begins a sequence.
        if client.output.replies.is_sequenced() && self.sequenced.draft.spans_slots() {
            self.metrics.stats.counters.coordinated_commands += 1;
            self.metrics.stats.counters.extra_split_keys += self.sequenced.draft.keys().len() as u64 - 1;
        }
        self.sequenced.gather(&self.env, client, kind, weight, may_wait, std::iter::once((call.id, *args)));
        if may_wait {
            client.paused_by.add(PauseReason::BARRIER);
        }
        self.after_gathering_draft(io, client);
        self.sequenced.draft.free_if_long();
        true
    }

    /// Runs EXEC by sequencing the client's MULTI block if possible, and returns whether it did. The client's earlier
    /// commands must be answered or sequenced.
    pub(in crate::shard) fn sequence_block(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        let Some(multi) = client.block.queued.as_ref().filter(|multi| !multi.failed) else { return false };
        let follows = client.output.replies.is_sequenced();
        let router = Router { env: &self.env, dispatch: &self.dispatch, hasher: self.data.keyspace().hasher() };
        let qualifies = (follows || !self.env.slots.owns_all_slots(self.env.id))
            && self.sequenced.has_room()
            && !self.gates.cluster
            && !self.gates.monitors
            && client.block.watched.is_empty()
            && multi.needs == Needs::Keys
            && client.session.restricted_user().is_none_or(|user| allows_block(&self.env, user, &multi.batch))
            && self.sequenced.draft.of_commands(router, multi.batch.commands())
            && (follows || !self.sequenced.draft.is_all_on(self.env.id));
        let weight = if qualifies { self.admit_multi_shard(client, multi.bytes()) } else { None };
        let Some(weight) = weight else { return false };
        self.metrics.stats.counters.coordinated_commands += 1;
        if let Some(multi) = client.block.queued.take() {
            self.sequenced.gather(&self.env, client, UnitKind::Block, weight, false, multi.batch.commands());
            client.block.queued = Some(multi);
        }
        forget_block(&mut self.batches, client);
        self.after_gathering_draft(io, client);
        self.sequenced.draft.free_if_long();
        true
    }
}

impl Sequenced {
    fn has_room(&self) -> bool {
        self.in_flight + self.ready.len() < threshold!(BUNDLES_IN_FLIGHT)
    }

    /// Returns whether a pipelined command on this key may be sequenced now.
    #[inline(always)]
    fn admits_key(&self, env: &Env, owner: usize, hash: KeyHash, mode: Mode) -> bool {
        let summary = &self.summaries[owner];
        summary.is_free(hash.hash, mode)
            && !(mode == Mode::Exclusive && summary.refuses(Refusal::AllWrites))
            && !(env.had_slow_shards() && env.is_slow(owner))
    }

    /// Returns the index of a ready bundle that has room for a client's next unit.
    #[inline]
    fn open_bundle(&mut self, client: SocketId, needs_slow_shard: bool) -> usize {
        let fits = |bundle: &Bundle| !bundle.is_full() && bundle.needs_slow_shard == needs_slow_shard;
        match &self.ready[..] {
            [.., last] if fits(last) => {}
            [.., other, last]
                if fits(other) && !last.is_full() && last.units.iter().rev().all(|unit| unit.socket() != client) =>
            {
                return self.ready.len() - 2;
            }
            // Keeping the units for slow shards apart must not use up the bundles.
            [.., last] if !last.is_full() && self.in_flight + self.ready.len() >= BUNDLES_IN_FLIGHT / 4 => {}
            _ => self.begin_bundle(needs_slow_shard),
        }
        self.ready.len() - 1
    }

    #[inline(never)]
    fn begin_bundle(&mut self, needs_slow_shard: bool) {
        let mut bundle = self.new_bundle();
        bundle.needs_slow_shard = needs_slow_shard;
        self.ready.push(bundle);
    }

    /// Adds the drafted command or block to the tick's bundle, and reserves the place of its reply.
    #[inline]
    fn gather<'a>(
        &mut self,
        env: &Env,
        client: &mut Client,
        kind: UnitKind,
        weight: usize,
        may_wait: bool,
        commands: impl Iterator<Item = (CommandId, Args<'a>)>,
    ) {
        let open = self.open_bundle(client.socket, self.draft.needs_slow_shard(env));
        let draft = &self.draft;
        let bundle = &mut self.ready[open];
        let traits = if client.session.modes.from_primary { CombinedFlags::default() } else { draft.traits() };
        let unit = Unit { origin: client.origin(), kind, traits, commands: 0..0, may_wait };
        let replies = &mut client.output.replies;
        replies.wait_in_sequence(env.id, client.output.muted, 1, weight);
        replies.add_request_bytes(bundle.add(unit, draft, commands));
    }
}
