//! `redis.call`: runs the commands of a script, within the script's time slice.

use std::pin::pin;
use std::rc::Rc;

use super::footprint::{Effect, Footprint};
use super::invocation::Invocation;
use super::rules::{COMMAND_NOT_ALLOWED_ERROR, Rules, WRONG_ARITY_ERROR};
use super::{Attempt, Need};
use crate::acl::Denial;
use crate::base::clock;
use crate::commands::lookup::CommandId;
use crate::commands::sort::uses_pattern_keys;
use crate::commands::{Error, Flags, Handler, Server};
use crate::net::Endpoints;
use crate::observe::crash;
use crate::observe::monitor::{self, Source};
use crate::observe::stats::CallResult;
use crate::pubsub::Kind;
use crate::resp::Writer;
use crate::runtime::Core;
use crate::script::{Event, ScriptCall};
use crate::session::Session;
use crate::session::batch::Origin;
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::shard::barrier::NO_CLIENT;
use crate::shard::data::Data;
use crate::shard::limits::SCRIPT_SLICE;
use crate::shard::mesh::tasks;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::call::{Call, DataHandler};
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::monitor::monitor_line;
use crate::shard::push::pubsub::PubSub;
use crate::shard::{Env, Shard, ShardIo, server};
use crate::tracking::Reader;
use crate::types::left_out;

const UNKNOWN_COMMAND: &[u8] = b"ERR Unknown Redis command called from script";
const REPLY_TOO_LARGE: Error =
    Error::text("ERR the reply is larger than script-max-memory or client-output-buffer-limit allows");

impl Shard {
    /// Runs a script for one time slice. Returns `Ok` if it has finished, and otherwise what it needs to continue.
    pub(super) fn run_slice(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        attempt: &mut Attempt,
    ) -> Result<(), Need> {
        // Key changes recorded before the script starts must be processed now, so that a rollback of the script does
        // not drop them.
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        let now_ms = std::mem::replace(&mut self.env.now.unix_ms, attempt.footprint.now_ms);
        self.data.set_in_script(true);
        self.pubsub.receive_announcements(&self.env);
        let result = self.run_events(io, invocation, attempt);
        self.env.now.unix_ms = now_ms;
        self.data.set_in_script(false);
        result
    }

    fn run_events(&mut self, io: &mut ShardIo, invocation: &Invocation, attempt: &mut Attempt) -> Result<(), Need> {
        let Attempt { run, footprint, is_calling, denials, .. } = attempt;
        let mut nanoseconds = 0;
        while nanoseconds < SCRIPT_SLICE.as_nanos() as u64 {
            crash::note_command(invocation.id);
            nanoseconds += match if *is_calling { Event::Call } else { run.resume() } {
                Event::Done => return Ok(()),
                Event::Tick => self.metrics.lap(),
                Event::Check => {
                    check_acl(&self.env, invocation, footprint.database, run.call());
                    self.metrics.lap()
                }
                Event::Call => {
                    *is_calling = true;
                    let outcome = self.call_for_script(io, invocation, footprint, denials, &mut run.call());
                    footprint.loans.check_in_all(&mut self.data);
                    let took = outcome?;
                    *is_calling = false;
                    if invocation.origin.from_primary {
                        self.replication.check_replayed_call(&self.env, run.call().reply);
                    }
                    took
                }
            };
            if footprint.is_too_large() {
                self.key_claims().claim_whole_node(footprint)?;
                break;
            }
        }
        footprint.time_us = None;
        Err(Need::Turn)
    }

    /// Runs one command for a script and returns the nanoseconds since the script's previous command. `Err` says what
    /// the script must wait for, and means that the command has had no effect.
    fn call_for_script(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        footprint: &mut Footprint,
        denials: &mut Vec<Denial>,
        call: &mut ScriptCall<'_>,
    ) -> Result<u64, Need> {
        let Some(id) = self.env.commands.lookup(&call.args) else {
            let error = Error::concat(&[UNKNOWN_COMMAND, left_out::command_note(call.args.get(0)).as_bytes()]);
            return Ok(fail_call(&mut self.metrics, call, &error));
        };
        let command = self.env.commands.get(id);
        let rules = Rules::new(&self.env, &self.gates, invocation);
        if let Err(error) =
            rules.check_call(&mut self.metrics, self.scripts.may_debug, footprint, denials, id, &call.args)
        {
            self.metrics.stats.record_rejected(id.index());
            return Ok(fail_call(&mut self.metrics, call, &error));
        }
        if let Some(sample) = &mut footprint.sample {
            sample.add_command(command, &call.args);
        }
        let writes = command.flags.has(Flags::WRITE);
        let is_task = match command.handler {
            Handler::Data(_) => uses_pattern_keys(command.name, &call.args),
            Handler::Server(server) => !replies_without_a_task(server) && !self.env.commands.is_help(id),
            Handler::Container => false,
        };
        // Lock all keys of the node if the command runs as a multi-shard task. Also do so for the script's first write
        // if a client pause began while the script was suspended. In that case the script waits for the pause to end
        // and then restarts.
        if is_task || self.gates.paused && writes && !footprint.wrote {
            self.key_claims().claim_whole_node(footprint)?;
        }
        if matches!(command.handler, Handler::Server(Server::Scan)) {
            self.key_claims().claim_database(footprint)?;
        }
        // A command that runs as a multi-shard task finds its keys itself. Reserve them for the script only in cluster
        // mode, where their slots must be checked first.
        let claims = !is_task || footprint.slots.is_some();
        let hash = if claims {
            let route = self.dispatch.route(id);
            self.key_claims().claim_keys(invocation, footprint, route, command, &call.args)?
        } else {
            None
        };
        if let Some(slots) = &mut footprint.slots
            && let Err(error) =
                self.cluster.check_script_call(&self.env, &mut self.data, slots, (id, call.args, footprint.database))
        {
            self.metrics.stats.record_rejected(id.index());
            return Ok(fail_call(&mut self.metrics, call, &error));
        }
        // A write without a key fails, and must not make the script count as having written.
        footprint.wrote |= writes && footprint.holds_anything();
        if self.gates.monitors && monitor::is_shown(command.flags) {
            let line = monitor_line(&self.env, footprint.database, Source::Script, id, &call.args);
            footprint.defer(Effect::MonitorLine(line));
        }
        match command.handler {
            _ if is_task => Err(Need::Task(id)),
            Handler::Data(handler) => {
                let data = Call { hash, ..data_call(&self.env, invocation, footprint, id, handler, call) };
                Ok(self.run_data_call(io, invocation, footprint, &data, call))
            }
            Handler::Server(server @ (Server::Publish | Server::Spublish)) => {
                let kind = if matches!(server, Server::Publish) { Kind::Channel } else { Kind::ShardChannel };
                publish_later(self.gates, &mut self.data, &mut self.pubsub, footprint, kind, call);
                Ok(count_call(&mut self.metrics, id))
            }
            Handler::Server(Server::Scan) => {
                Ok(run_scan_call(&self.env, &mut self.data, &mut self.metrics, invocation, footprint, id, call))
            }
            Handler::Server(Server::Time) => {
                server::write_time(
                    &mut Writer::new(call.reply, call.proto),
                    *footprint.time_us.get_or_insert_with(clock::unix_us),
                );
                Ok(count_call(&mut self.metrics, id))
            }
            Handler::Server(server) => Ok(self.run_session_call(io, footprint, id, server, call)),
            Handler::Container => Ok(fail_call(&mut self.metrics, call, &WRONG_ARITY_ERROR)),
        }
    }

    fn run_data_call(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        footprint: &mut Footprint,
        data: &Call,
        call: &mut ScriptCall<'_>,
    ) -> u64 {
        let max_bytes = self.dispatch.max_reply_bytes;
        self.dispatch.max_reply_bytes = max_bytes.min(self.env.config.script_max_memory as usize);
        footprint.enter_log(&mut self.data, call.replicates || self.env.leads_group());
        let response = self.run_handler(data, &call.args, call.reply);
        footprint.leave_log(&mut self.data);
        if call.reply.has_cold_replies() {
            self.data.keyspace_mut().tiering.has_needed_cold_value = true;
        }
        self.dispatch.max_reply_bytes = max_bytes;
        self.metrics.record(data.id, &response);
        self.metrics.stats.counters.nested_commands += 1;
        self.metrics.stats.counters.nested_nanos += response.nanoseconds;
        footprint.hold |= response.hold;
        // Queue the changes to keys borrowed from other shards first, so that their invalidations precede the keyspace
        // events of local keys.
        if let Some(changes) = self.data.take_borrowed_changes() {
            footprint.defer(Effect::BorrowedKeyChanges(changes));
        }
        if !self.data.keyspace().changes.is_empty() {
            footprint.defer(Effect::KeyChanges(self.data.keyspace_mut().changes.take()));
        }
        if data.tracks && self.env.commands.get(data.id).flags.has(Flags::READONLY) {
            let reader = Reader::new(invocation.client_shard, invocation.origin.socket, invocation.origin.sequence);
            self.remember_reads(io, data, &call.args, reader);
            footprint.repeat_read_after_changes(data, &call.args, reader);
        }
        if response.overflow.is_some() {
            fail_call(&mut self.metrics, call, &REPLY_TOO_LARGE);
        }
        response.nanoseconds
    }

    /// Runs a command that needs only a session, such as PING or SELECT.
    fn run_session_call(
        &mut self,
        io: &mut ShardIo,
        footprint: &mut Footprint,
        id: CommandId,
        server: Server,
        call: &mut ScriptCall<'_>,
    ) -> u64 {
        let mut client = self.scripts.client.take().unwrap_or_else(|| new_client(self.env.now.steady_ms));
        client.session.database = footprint.database;
        client.session.proto = call.proto;
        std::mem::swap(&mut client.output.ready, call.reply);
        self.execute_server(io, &mut client, id, server, &call.args);
        std::mem::swap(&mut client.output.ready, call.reply);
        footprint.database = client.session.database;
        let overflowed = std::mem::take(&mut client.output.overflow).is_some();
        self.scripts.client = Some(client);
        if overflowed { fail_call(&mut self.metrics, call, &REPLY_TOO_LARGE) } else { self.metrics.lap() }
    }
}

fn run_scan_call(
    env: &Env,
    data: &mut Data,
    metrics: &mut Metrics,
    invocation: &Invocation,
    footprint: &mut Footprint,
    id: CommandId,
    call: &mut ScriptCall<'_>,
) -> u64 {
    let mut database = server::HeldDatabase {
        slots: &env.slots,
        data,
        loans: &mut footprint.loans,
        db: footprint.database,
        now_ms: env.listing_ms(invocation.origin.routing),
    };
    let error = match database.scan(&call.args, &mut Writer::new(call.reply, call.proto)) {
        Ok(()) if call.reply.len() as u64 > env.config.script_max_memory => REPLY_TOO_LARGE,
        Ok(()) => return count_call(metrics, id),
        Err(error) => error,
    };
    let nanoseconds = fail_call(metrics, call, &error);
    metrics.stats.record_call(id.index(), nanoseconds, CallResult::Failed);
    nanoseconds
}

/// Runs PUBLISH or SPUBLISH, deferring the message until the script has ended.
fn publish_later(
    gates: Gates,
    data: &mut Data,
    pubsub: &mut PubSub,
    footprint: &mut Footprint,
    kind: Kind,
    call: &mut ScriptCall<'_>,
) {
    let database = footprint.database;
    let channel = call.args.get(1);
    if !gates.cluster {
        footprint.enter_log(data, call.replicates);
        data.log_command(database, &call.args);
        footprint.leave_log(data);
    }
    footprint.hold |= Hold::PUSH;
    let receivers = pubsub.receivers(kind, channel);
    footprint.has_receivers |= receivers > 0;
    Writer::new(call.reply, call.proto).int(receivers);
    footprint.defer(Effect::Publish { kind, channel: channel.to_vec(), payload: call.args.get(2).to_vec() });
}

/// Runs `redis.acl_check_cmd`.
fn check_acl(env: &Env, invocation: &Invocation, database: usize, call: ScriptCall<'_>) {
    let mut out = Writer::new(call.reply, call.proto);
    match env.commands.lookup(&call.args) {
        Some(id) if !env.commands.get(id).accepts(&call.args) => out.error(WRONG_ARITY_ERROR.message()),
        Some(id) => {
            let request = env.acl_request(id, &call.args, database);
            out.int(invocation.user.as_ref().is_none_or(|user| user.check(&request).is_ok()).into());
        }
        None => out.error("ERR Invalid command passed to redis.acl_check_cmd()"),
    }
}

fn data_call(
    env: &Env,
    invocation: &Invocation,
    footprint: &Footprint,
    id: CommandId,
    handler: DataHandler,
    call: &ScriptCall<'_>,
) -> Call {
    let Origin { touches, tracks, from_primary: applied, routing, .. } = invocation.origin;
    let touches = touches || env.commands.get(id).name == "touch";
    let database = footprint.database;
    let proto = call.proto;
    let visiting = footprint.locks().1.next().is_some() || !footprint.loans.is_empty();
    Call {
        id,
        handler,
        database,
        proto,
        touches,
        tracks,
        applied,
        routing,
        hash: None,
        visiting,
        blocks: false,
        may_wait: false,
    }
}

/// Replies to a call with an error. Returns the nanoseconds since the previous call.
fn fail_call(metrics: &mut Metrics, call: &mut ScriptCall<'_>, error: &Error) -> u64 {
    call.reply.clear();
    Writer::new(call.reply, call.proto).error(error.message());
    metrics.stats.record_error(error.message());
    metrics.lap()
}

/// Counts a successful call. Returns the nanoseconds since the previous call.
fn count_call(metrics: &mut Metrics, id: CommandId) -> u64 {
    let nanoseconds = metrics.lap();
    metrics.stats.record_call(id.index(), nanoseconds, CallResult::Ok);
    nanoseconds
}

/// Creates the pseudo-client under which a script's keyless commands run.
fn new_client(now_ms: u64) -> Box<Client> {
    let mut client =
        Client::new(0, NO_CLIENT, Endpoints { peer: None, local: None }, None, Session::internal(), now_ms);
    // The pseudo-client has no socket. Mark it as already queued so that it is never flushed.
    client.output.queued = true;
    client.session.modes.in_block = true;
    Box::new(client)
}

fn replies_without_a_task(server: Server) -> bool {
    use Server::{Command, Echo, LastSave, Lolwut, Ping, PubSub, Publish, Scan, Select, Spublish, Time};
    matches!(server, Command | Echo | LastSave | Lolwut | Ping | PubSub | Publish | Scan | Select | Spublish | Time)
}

/// Runs a script's pending command that queries other shards, such as KEYS. The script holds the lock on all keys.
pub(super) async fn run_task(core: &Rc<Core<Shard>>, invocation: &Invocation, attempt: &mut Attempt, id: CommandId) {
    let mut call = attempt.run.call();
    let footprint = &mut attempt.footprint;
    let origin = Origin { database: footprint.database as u16, proto: call.proto, ..invocation.origin };
    let task = Rc::new(tasks::TaskCall::of_script(
        core.clone(),
        &call.args,
        invocation.client_shard,
        origin,
        footprint.now_ms,
    ));
    let started = clock::ticks();
    let outcome = crash::noting_command(id, pin!(server::run_task(task.clone(), id)))
        .await
        .unwrap_or(Err(COMMAND_NOT_ALLOWED_ERROR));
    if (call.replicates || task.here(|shard, _| shard.env.leads_group()))
        && let Some(log) = task.script_log.take()
    {
        footprint.log.extend(&log);
    }
    core.with(|shard, _| {
        if shard.gates.holds_replies && shard.env.commands.get(id).may_reveal_data() {
            footprint.hold |= Hold::WRITES;
        }
        task.record(&mut shard.slot_moves, &mut shard.metrics, id, &outcome, started);
        match outcome {
            Ok(out) if out.len() as u64 > shard.env.config.script_max_memory => {
                fail_call(&mut shard.metrics, &mut call, &REPLY_TOO_LARGE);
            }
            Ok(out) => *call.reply = out,
            Err(error) => Writer::new(call.reply, call.proto).error(error.message()),
        }
    });
    attempt.is_calling = false;
}
