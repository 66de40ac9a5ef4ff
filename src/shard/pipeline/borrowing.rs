//! A pipeline's part in a run (`transactions/runs.rs`): borrows keys for a client's next commands in advance, and
//! executes those commands while the keys are here.
//!
//! Invariants
//! - Planning leaves the input as it is. The commands are parsed again and admitted when their turn comes.
//! - Keys that are requested in advance are optional: an owner leaves out those that are locked. Local keys are not
//!   requested at all. A transaction holds no optional key while it waits for a lock.
//! - The pipeline leaves the run at its first command with a key that is neither held nor local and free. That command
//!   takes the ordinary path.

use super::call::Route;
use super::lookahead::LookaheadHints;
use super::parse::request_limits;
use super::{Dispatch, Request, Step};
use crate::base::swarm::threshold;
use crate::commands::Handler;
use crate::commands::sort::uses_pattern_keys;
use crate::keyspace::{KeyHash, Keyspace};
use crate::resp::Args;
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, Input};
use crate::session::table::ClientTable;
use crate::shard::data::Data;
use crate::shard::limits::{RUN_COMMANDS, RUN_INPUT_BYTES, RUN_KEYS};
use crate::shard::scripts::{first_script_key, is_script, script_keys, shard_of_script};
use crate::shard::{Env, Shard, ShardIo};
use crate::slots;
use crate::transaction::checkout::{KeyUse, Plan, for_each_claim};

/// A script that could be sent to its keys' owner borrows them instead if this many scripts on other keys follow it.
/// A check-out costs about as much as sending those.
const MIN_FOLLOWING_SCRIPTS: usize = 3;
/// From this many busy clients on a shard, such a script is sent anyway. Their scripts then share round trips, and the
/// shard has other work while each is away.
pub(in crate::shard) const SENDING_CROWD: usize = 12;
/// What a planned command adds to [`Borrowing::waste`], and what an executed one subtracts. Planning pays if a third
/// of the commands run.
const PLANNED_COST: usize = 4;
const EXECUTED_GAIN: usize = 3 * PLANNED_COST;
/// The waste above which pipelines do not plan ahead: that of four full runs in vain.
const MAX_WASTE: usize = 4 * RUN_COMMANDS * PLANNED_COST;

#[derive(Default)]
pub(in crate::shard) struct Borrowing {
    /// Whether the script that is being dispatched runs here even if another shard owns all its keys.
    pub keeps_script: bool,
    /// The recent cost of keys that were borrowed in vain, as happens when pipelines contend for a few keys.
    waste: usize,
    parser: Parser,
}

/// The pipelined commands for which a run has requested keys in advance.
#[derive(Default)]
pub(in crate::shard) struct PlannedCommands {
    pub count: usize,
    db: usize,
    local_keys: Vec<KeyHash>,
}

impl PlannedCommands {
    /// Prefetches the commands' local keys. This is done when the remote keys have arrived, because other clients
    /// would displace them from the cache during the round trip.
    pub(in crate::shard) fn prefetch(&self, keyspace: &Keyspace) {
        keyspace.prefetch(self.db, &self.local_keys);
    }
}

impl Borrowing {
    /// Records how many commands a run has executed after its first.
    pub(in crate::shard) fn record_run(&mut self, planned: usize, executed: usize) {
        self.waste = (self.waste + planned * PLANNED_COST).saturating_sub(executed * EXECUTED_GAIN);
    }

    /// Returns whether planning ahead pays. Each refusal reduces the waste, so that planning is tried again.
    fn should_plan(&mut self) -> bool {
        let pays = self.waste <= MAX_WASTE;
        self.waste -= usize::from(!pays);
        pays
    }
}

/// The complete commands in the first [`RUN_INPUT_BYTES`] of a client's input.
pub(super) struct Upcoming<'a> {
    parser: &'a mut Parser,
    bytes: &'a [u8],
    limits: Limits,
    /// The end of the latest command.
    at: usize,
}

impl<'a> Upcoming<'a> {
    pub(super) fn new(parser: &'a mut Parser, bytes: &'a [u8], limits: Limits) -> Upcoming<'a> {
        Upcoming { parser, bytes: &bytes[..bytes.len().min(RUN_INPUT_BYTES)], limits, at: 0 }
    }

    pub(super) fn next_command(&mut self) -> Option<Args<'_>> {
        let rest = &self.bytes[self.at..];
        self.parser.reset();
        let Ok(Parsed::Command { consumed }) = self.parser.parse(rest, &self.limits) else {
            self.parser.reset();
            return None;
        };
        self.at += consumed;
        Some(self.parser.args(rest))
    }
}

impl Shard {
    /// Executes a pipelined script, and lets it begin a run if the input in `rest` gains from that.
    pub(super) fn execute_pipelined_script(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        args: &Args<'_>,
        known: LookaheadHints,
        rest: &[u8],
    ) -> Step {
        let id = known.command.filter(|id| self.env.commands.get(*id).accepts(args));
        let busy_clients = self.transactions.runs.count() + self.fairness.queued_clients() + self.batches.crowd();
        self.dispatch.borrowing.keeps_script = busy_clients < threshold!(SENDING_CROWD)
            && id.and_then(|id| shard_of_script(&self.env, id, args)).is_some_and(|owner| owner != self.env.id)
            && self.gates.may_join_run(&self.env, client)
            && self.dispatch.borrowing.should_plan()
            && self.dispatch.begins_series_of_scripts(&self.env, client, args, rest);
        let step = self.execute(io, client, args, known);
        self.dispatch.borrowing.keeps_script = false;
        step
    }

    /// Executes a client's next commands as far as the run `number` has their keys. The client's previous command has
    /// already scheduled the rest of its input.
    pub(in crate::shard) fn execute_in_run(&mut self, io: &mut ShardIo, connection: &mut Connection, number: usize) {
        let Connection { input, client } = connection;
        if !begins_with_command(input) || !self.gates.may_join_run(&self.env, client) || self.are_turns_held() {
            return;
        }
        self.metrics.begin_command();
        let began = self.metrics.command_began();
        let is_heavy = client.is_heavy();
        let enough_bytes = self.client_memory.turn_bytes();
        let mut upcoming = Upcoming::new(&mut input.parser, &input.bytes, request_limits(&self.env.config, client));
        let mut consumed = 0;
        self.transactions.runs.current = Some(number);
        while !client.paused_by.any()
            && client.output.replies.is_empty()
            && client.buffered_output_bytes() <= enough_bytes
            && let Some(args) = upcoming.next_command()
            && let Some(known) = self.fit_into_run(number, client.session.database, &args)
            && let Step::Done = self.execute(io, client, &args, known)
        {
            consumed = upcoming.at;
            client.traffic.commands += 1;
            self.transactions.run_of(number).count_command();
        }
        self.transactions.runs.current = None;
        input.parser.reset();
        input.bytes.remove(0..consumed);
        let nanoseconds = self.fairness.charge_turn(&self.metrics, began, is_heavy);
        client.traffic.usage.add(nanoseconds);
    }

    /// Returns a command's hints if it can run now as part of the run `number`.
    fn fit_into_run(&mut self, number: usize, db: usize, args: &Args<'_>) -> Option<LookaheadHints> {
        let now = self.metrics.command_began();
        let has_scripts = Some(self.transactions.run_of(number)).filter(|run| run.has_room(now))?.has_scripts;
        let request = self.dispatch.request_for_run(&self.env, args, has_scripts)?;
        let mut has_keys = true;
        self.data.for_each_key_use(&request, db, |key| {
            let is_free_here =
                self.data.keyspace().slots().contains(key.hash.slot) && key.is_free(self.transactions.lock_table());
            has_keys = has_keys && (is_free_here || self.transactions.in_progress.run_holds(&self.env, number, key));
        });
        has_keys.then_some(request.known)
    }
}

impl Data {
    fn for_each_key_use(&self, request: &Request<'_>, db: usize, mut f: impl FnMut(KeyUse<'_>)) {
        let keyspace = self.keyspace();
        let mut visit = |db: usize, name: &[u8], changes: bool| {
            if db < keyspace.databases() {
                f(KeyUse { db, hash: keyspace.hasher().hash(name), name, changes });
            }
        };
        if is_script(request.command) {
            script_keys(request.command, request.args).for_each(|name| visit(db, name, true));
        } else {
            for_each_claim(request.command, request.args, db, visit);
        }
    }
}

impl Dispatch {
    /// Looks a command up, if it can be part of a run of scripts or of data commands.
    fn request_for_run<'a>(&self, env: &Env, args: &'a Args<'a>, has_scripts: bool) -> Option<Request<'a>> {
        let id = env.commands.lookup(args)?;
        let command = Some(env.commands.get(id)).filter(|command| command.accepts(args))?;
        let qualifies = if has_scripts {
            // A tag suggests undeclared keys on the same shard, each of which would be a fetch here.
            let is_for_owner = || shard_of_script(env, id, args).is_some_and(|owner| owner != env.id);
            first_script_key(command, args).is_some_and(|key| !(slots::has_tag(key) && is_for_owner()))
        } else {
            matches!(command.handler, Handler::Data(_))
                && matches!(self.route(id), Route::One(_) | Route::Many)
                && !uses_pattern_keys(command.name, args)
        };
        let known = LookaheadHints { command: Some(id), ..LookaheadHints::default() };
        qualifies.then_some(Request { id, command, args, known })
    }

    fn begins_series_of_scripts(&mut self, env: &Env, client: &Client, args: &Args<'_>, rest: &[u8]) -> bool {
        let Some(first) = self.request_for_run(env, args, true) else { return false };
        let key = first_script_key(first.command, args);
        let mut parser = std::mem::take(&mut self.borrowing.parser);
        let mut upcoming = Upcoming::new(&mut parser, rest, request_limits(&env.config, client));
        let is_on_other_key = |args: Args<'_>| {
            self.request_for_run(env, &args, true).is_some_and(|next| first_script_key(next.command, &args) != key)
        };
        let is_series = (0..MIN_FOLLOWING_SCRIPTS).all(|_| upcoming.next_command().is_some_and(is_on_other_key));
        self.borrowing.parser = parser;
        is_series
    }

    fn plan_commands(
        &self,
        env: &Env,
        data: &Data,
        mut upcoming: Upcoming<'_>,
        db: usize,
        has_scripts: bool,
        plan: &mut Plan,
    ) -> PlannedCommands {
        let mut local_keys = Vec::with_capacity(RUN_COMMANDS);
        local_keys.extend(plan.keys().map(|key| key.hash).filter(|hash| data.keyspace().slots().contains(hash.slot)));
        let mut planned = 0;
        let mut keys = plan.key_count();
        for position in 1..RUN_COMMANDS {
            let Some(args) = upcoming.next_command() else { break };
            let Some(request) = self.request_for_run(env, &args, has_scripts) else { break };
            data.for_each_key_use(&request, db, |key| {
                keys += 1;
                match data.keyspace().slots().contains(key.hash.slot) {
                    _ if keys > RUN_KEYS => {}
                    true => local_keys.push(key.hash),
                    false => plan.optional_key(key, position),
                }
            });
            if keys > RUN_KEYS {
                break;
            }
            // Commands that can be sequenced are worth borrowing for only if one that cannot follows them.
            let has_many_keys = matches!(self.route(request.id), Route::Many);
            if has_scripts || has_many_keys && self.split(request.id).is_none() {
                planned = position;
            }
        }
        plan.drop_keys_after(planned);
        PlannedCommands { count: planned, db, local_keys }
    }

    /// Adds the remote keys of a client's next commands to `plan`.
    pub(in crate::shard) fn plan_ahead(
        &mut self,
        env: &Env,
        data: &Data,
        clients: &mut ClientTable,
        socket: SocketId,
        has_scripts: bool,
        plan: &mut Plan,
    ) -> PlannedCommands {
        let Some(Connection { input, client }) = clients.get_mut(socket) else { return PlannedCommands::default() };
        if !begins_with_command(input) || !self.borrowing.should_plan() {
            return PlannedCommands::default();
        }
        let limits = request_limits(&env.config, client);
        let upcoming = Upcoming::new(&mut input.parser, &input.bytes, limits);
        let planned = self.plan_commands(env, data, upcoming, client.session.database, has_scripts, plan);
        input.parser.reset();
        planned
    }
}

/// Returns whether a client has buffered input that its parser has not begun to read.
fn begins_with_command(input: &Input) -> bool {
    !input.bytes.is_empty() && input.parsed.is_none() && input.parser.is_idle()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planning_pauses_after_runs_in_vain_and_is_tried_again() {
        let mut borrowing = Borrowing::default();
        (0..1000).for_each(|_| borrowing.record_run(15, 5));
        assert!(borrowing.should_plan());
        while borrowing.should_plan() {
            borrowing.record_run(15, 0);
        }
        assert!((0..15 * PLANNED_COST).any(|_| borrowing.should_plan()));
    }
}
