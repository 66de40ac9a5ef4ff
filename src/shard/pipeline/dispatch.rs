//! Command dispatch, from received bytes to reply: parse, look up, check, route, run, record statistics.
//!
//! Checks that apply only in rare states are in `gates.rs`. Execution on another shard is in `remote.rs`.

use super::call::{Call, Route};
use super::lookahead::{Known, Lookahead};
use crate::base::clock;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::sort::uses_pattern_keys;
use crate::commands::{Command, Error, Flags, Handler, Server, keys};
use crate::config::Config;
use crate::keyspace::ExpiryMode;
use crate::observe::stats::CallResult;
use crate::resp::parser::{Limits, Parsed};
use crate::resp::{Args, Out, Writer};
use crate::session::batch::Response;
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::shard::limits::{COMMANDS_A_TURN, MAX_STRING_BYTES, OUTPUT_A_TURN_BYTES};
use crate::shard::mesh::backpressure;
use crate::shard::{Shard, ShardIo};
use crate::slots;
use crate::tracking::Reader;

/// Why parsing stopped.
enum Stop {
    /// The remaining input is an incomplete command, or may not run yet.
    Rest,
    /// A large value begins `header` bytes into the remaining input.
    Large { header: usize },
}

/// The limits that end a client's turn.
#[derive(Clone, Copy)]
struct Turn {
    /// The value of [`Client::written_bytes`] beyond which the turn ends.
    enough_bytes: usize,
    /// Deadline in clock ticks; `u64::MAX` for a light client.
    slice_end: u64,
}

/// The result of dispatching a command.
pub(in crate::shard) enum Step {
    Done,
    /// Queued until EXEC.
    Queued,
    /// Cannot run yet, and will be dispatched again from the start.
    Wait,
}

/// Where a command's keys are, for routing.
enum Location {
    /// On this shard, or the command has no keys.
    Here,
    There(usize),
    /// On several shards.
    Many,
    /// On this shard, and the command may block on them.
    Blocks,
    /// Determined by the data: SORT with BY or GET patterns.
    Elsewhere,
}

/// Per-shard dispatch state.
pub(in crate::shard) struct Dispatch {
    /// The route of each command, indexed by id.
    routes: Vec<Route>,
    pub exec_id: CommandId,
    /// Maximum size of one reply, from `client-output-buffer-limit`.
    pub max_reply_bytes: usize,
    /// Reusable buffer for commands parsed ahead.
    lookahead: Option<Box<Lookahead>>,
    /// When the warning about HTTP requests was last logged.
    pub http_logged_ms: u64,
}

impl Dispatch {
    pub fn new(commands: &Commands, config: &Config) -> Dispatch {
        Dispatch {
            routes: Route::table(commands),
            exec_id: commands.find(b"exec").unwrap_or(CommandId(0)),
            max_reply_bytes: max_reply_bytes(config),
            lookahead: None,
            http_logged_ms: 0,
        }
    }

    pub fn configure(&mut self, config: &Config) {
        self.max_reply_bytes = max_reply_bytes(config);
    }

    /// Returns whether a reply exceeds the client's output limit. The replies of a block count as one reply.
    pub fn is_too_large(&self, client: &Client, reply: &Out) -> bool {
        let before = if client.session.modes.in_block { client.output.ready.len() } else { 0 };
        reply.len() > self.max_reply_bytes.saturating_sub(before)
    }

    #[inline]
    pub fn route(&self, id: CommandId) -> Route {
        self.routes[id.index()]
    }
}

const DEBUG_NOT_ALLOWED: Error = Error::text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);
/// Returns whether this is a publish that can skip the barrier. It may follow publishes still in flight, since each
/// shard receives them in order.
fn may_skip_barrier(client: &Client, command: &Command) -> bool {
    matches!(command.handler, Handler::Server(Server::Publish | Server::Spublish))
        && !client.output.replies.awaits_key_command()
}

impl Shard {
    /// Takes a client's input and executes the commands that it completes.
    pub(in crate::shard) fn receive(&mut self, io: &mut ShardIo, connection: &mut Connection, data: &[u8]) {
        let mut data = data;
        if connection.client.paused_by.has(PauseReason::ENDING) {
            return;
        }
        if !data.is_empty() && !connection.client.paused_by.any() {
            self.schedule_input(&mut connection.client);
        }
        if let Some(large) = connection.input.parser.large()
            && !large.is_full()
        {
            let taken = large.fill(data);
            data = &data[taken..];
            if !large.is_full() {
                return;
            }
        }
        if connection.client.paused_by.any() {
            return connection.input.bytes.append(data);
        }
        let mut stop = if connection.input.bytes.is_empty() {
            let (consumed, stop) = self.run_turn(io, connection, data);
            connection.input.bytes.append(&data[consumed..]);
            stop
        } else {
            connection.input.bytes.append(data);
            self.run_buffered(io, connection)
        };
        // A large value has begun: the bytes after its header belong to it.
        while let Stop::Large { header } = stop
            && let Some(large) = connection.input.parser.large()
        {
            let taken = large.fill(&connection.input.bytes[header..]);
            connection.input.bytes.remove(header..header + taken);
            stop = if large.is_full() { self.run_buffered(io, connection) } else { Stop::Rest };
        }
    }

    fn run_buffered(&mut self, io: &mut ShardIo, connection: &mut Connection) -> Stop {
        let mut bytes = std::mem::take(&mut connection.input.bytes);
        let (consumed, stop) = self.run_turn(io, connection, &bytes);
        bytes.remove(0..consumed);
        connection.input.bytes = bytes;
        stop
    }

    /// Executes the commands in `bytes` and charges the client for their time. Returns the bytes consumed and why
    /// parsing stopped.
    fn run_turn(&mut self, io: &mut ShardIo, connection: &mut Connection, bytes: &[u8]) -> (usize, Stop) {
        self.metrics.begin_command();
        let client = &mut connection.client;
        let (began, is_heavy) = (self.metrics.command_began(), client.is_heavy());
        if client.output.replies.is_empty() && client.output.ready.is_empty() {
            client.output.pipeline_began_ms = Some(self.env.now_ms);
        } else if !is_heavy {
            client.output.pipeline_began_ms = None;
        }
        let slice_end = if is_heavy { self.slice_end() } else { u64::MAX };
        let turn = Turn { enough_bytes: client.written_bytes() + OUTPUT_A_TURN_BYTES, slice_end };
        let stopped = self.run(io, connection, bytes, turn);
        let nanoseconds = self.metrics.nanoseconds_since(began);
        connection.client.traffic.usage.add(nanoseconds);
        if is_heavy {
            self.fairness.charge(nanoseconds);
        }
        stopped
    }

    fn run(&mut self, io: &mut ShardIo, connection: &mut Connection, bytes: &[u8], turn: Turn) -> (usize, Stop) {
        let Connection { input: Input { parser, parsed, .. }, client } = connection;
        let mut at = 0;
        let mut commands = 0;
        let mut limits = self.request_limits(client);
        while !client.paused_by.any() {
            let rest = &bytes[at..];
            if turn.slice_end < u64::MAX && commands > 0 && !rest.is_empty() && clock::ticks() > turn.slice_end {
                self.fairness.enqueue(client);
                break;
            }
            if parsed.is_none() && client.session.is_authenticated() && parser.is_idle() {
                let (length, count) = self.run_ahead(io, client, rest, &limits, turn);
                at += length;
                commands += count;
                if count > 0 {
                    self.end_turn(client, commands, turn.enough_bytes);
                    continue;
                }
                if client.paused_by.any() {
                    break;
                }
            }
            let length = match parsed.take() {
                Some(length) => length,
                None => {
                    limits.authenticated = client.session.is_authenticated();
                    match parser.parse(rest, &limits) {
                        Ok(Parsed::Command { consumed }) => consumed,
                        Ok(Parsed::Nothing { consumed }) => {
                            at += consumed;
                            continue;
                        }
                        Ok(Parsed::Incomplete) => break,
                        Ok(Parsed::Large { header }) => return (at, Stop::Large { header }),
                        Err(error) => {
                            self.clients.end_with_error(
                                &mut self.metrics.stats,
                                client,
                                &Error::concat(&[b"ERR ", &error.message()]),
                            );
                            parser.reset();
                            return (bytes.len(), Stop::Rest);
                        }
                    }
                }
            };
            match self.execute(io, client, &parser.args(rest), Known::default()) {
                Step::Done | Step::Queued => {
                    at += length;
                    parser.reset();
                }
                Step::Wait => {
                    *parsed = Some(length);
                    break;
                }
            }
            commands += 1;
            client.traffic.commands += 1;
            self.end_turn(client, commands, turn.enough_bytes);
        }
        (at, Stop::Rest)
    }

    /// Parses several commands ahead and executes them until the turn ends. Returns the number of bytes and commands
    /// consumed.
    fn run_ahead(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        bytes: &[u8],
        limits: &Limits,
        turn: Turn,
    ) -> (usize, usize) {
        let mut ahead = self.dispatch.lookahead.take().unwrap_or_default();
        self.read_ahead(&mut ahead, client.session.database, bytes, limits);
        let (mut length, mut count) = (0, 0);
        while count < ahead.len()
            && !client.paused_by.any()
            && client.written_bytes() <= turn.enough_bytes
            && self.metrics.command_began() <= turn.slice_end
        {
            let (args, known) = ahead.get(count, bytes);
            if let Step::Wait = self.execute(io, client, &args, known) {
                break;
            }
            length = ahead.end(count);
            count += 1;
        }
        client.traffic.commands += count as u64;
        ahead.clear();
        self.dispatch.lookahead = Some(ahead);
        (length, count)
    }

    /// Ends the client's turn once it has run `COMMANDS_A_TURN` commands or its output has passed `enough`.
    fn end_turn(&mut self, client: &mut Client, commands: usize, enough: usize) {
        // Local replies also queue up after a pending reply from another shard.
        client.limit_replies();
        if (commands >= COMMANDS_A_TURN || client.written_bytes() > enough) && !client.paused_by.any() {
            client.paused_by.add(PauseReason::TURN);
            self.clients.schedule(client.socket);
        }
    }

    fn request_limits(&self, client: &Client) -> Limits {
        Limits {
            // Accept any length that the primary has accepted.
            max_bulk_bytes: if client.session.modes.from_primary {
                MAX_STRING_BYTES
            } else {
                self.env.config.max_bulk_bytes()
            },
            max_inline_bytes: self.env.config.proto_inline_max_size as usize,
            authenticated: client.session.is_authenticated(),
            ..Limits::default()
        }
    }

    #[inline]
    fn execute(&mut self, io: &mut ShardIo, client: &mut Client, args: &Args<'_>, known: Known) -> Step {
        if client.session.reply_mode == ReplyMode::On {
            return self.check_and_execute(io, client, args, known);
        }
        self.execute_muted(io, client, args)
    }

    pub(in crate::shard) fn check_and_execute(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        args: &Args<'_>,
        known: Known,
    ) -> Step {
        let resolved = match known.command {
            Some(id) => self.env.commands.check(id, args),
            None => self.env.commands.resolve(args),
        };
        let (id, command) = match resolved {
            Ok(resolved) => resolved,
            Err(error) => {
                let known = self.env.commands.lookup(args);
                if known.is_none() && is_http(args) {
                    self.abort_http(client);
                    return Step::Done;
                }
                if let Some(id) = known {
                    self.metrics.stats.record_rejected(id.index());
                }
                client.end_caching(&self.env.commands, known);
                // As in Redis, an unknown command is reported before a missing password.
                self.refuse_command(io, client, known, &error);
                return Step::Done;
            }
        };
        if (client.session.needs_acl_check() | client.subscribed)
            && let Err(error) = self.may_run(io, client, id, command, args)
        {
            return self.reject(io, client, id, &error);
        }
        if command.flags.has(Flags::BARRIER) {
            if !client.output.replies.is_empty() && !may_skip_barrier(client, command) {
                client.paused_by.add(PauseReason::BARRIER);
                return Step::Wait;
            }
            if command.flags.has(Flags::SYSCMD) && !self.may_debug(client) {
                return self.reject(io, client, id, &DEBUG_NOT_ALLOWED);
            }
        }
        if self.gates.any() {
            if self.gates.cluster {
                return self.execute_in_cluster(io, client, id, command, args, known);
            }
            return self.execute_gated(io, client, id, command, args, known);
        }
        self.execute_command(io, client, id, command, args, known)
    }

    #[inline(always)]
    pub(in crate::shard) fn execute_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        command: &Command,
        args: &Args<'_>,
        known: Known,
    ) -> Step {
        client.traffic.last_command = Some(id);
        client.wrote |= command.flags.has(Flags::WRITE);
        if client.session.modes.any()
            && let Some(step) = self.execute_in_mode(io, client, id, command, args)
        {
            return step;
        }
        match command.handler {
            Handler::Data(handler) => {
                let call =
                    Call { hash: known.hash, ..Call::of(client, id, handler, client.touches(&self.env.commands, id)) };
                self.execute_data(io, client, &call, args, known.slot)
            }
            Handler::Server(server) => {
                self.execute_server(io, client, id, server, args);
                Step::Done
            }
            // Unreachable in practice: a container without a subcommand fails the arity check.
            Handler::Container => self.reject(io, client, id, &Error::Syntax),
        }
    }

    #[inline]
    pub(in crate::shard) fn execute_data(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        slot: Option<u16>,
    ) -> Step {
        match self.place(call.id, args, slot) {
            Location::Here
                if self.gates.locks
                    && !self.transactions.locks.are_free(
                        self.env.commands.get(call.id),
                        args,
                        self.data.keyspace.hasher(),
                    ) =>
            {
                self.defer_here(client, call, args)
            }
            Location::Here => self.execute_here(io, client, call, args),
            Location::There(shard) => self.execute_there(io, client, call, shard, args, slot),
            Location::Many => return self.execute_cross_shard(io, client, call, args),
            Location::Elsewhere => self.sort_across_shards(client, call.id, args),
            Location::Blocks if self.gates.locks => return self.execute_cross_shard(io, client, call, args),
            Location::Blocks => {
                let call = Call { blocks: true, ..*call };
                self.execute_blocking(io, client, &call, args);
            }
        }
        Step::Done
    }

    #[inline]
    fn place(&mut self, id: CommandId, args: &Args<'_>, slot: Option<u16>) -> Location {
        let slots = &self.env.slots;
        if slots.shard_count() == 1 {
            return if matches!(self.dispatch.route(id), Route::Blocking) { Location::Blocks } else { Location::Here };
        }
        let at = |shard: usize| if shard == self.env.id { Location::Here } else { Location::There(shard) };
        match self.dispatch.route(id) {
            Route::Keyless => Location::Here,
            Route::One(index) => {
                let slot = slot.unwrap_or_else(|| slots::slot_of(args.get(index.into())));
                at(slots.shard_of(slot))
            }
            Route::Many if uses_pattern_keys(self.env.commands.get(id).name, args) => Location::Elsewhere,
            route @ (Route::Many | Route::Blocking) => {
                let mut first = None;
                let (mut several, mut first_slot, mut several_slots) = (false, None, false);
                let has_all = slots.owns_all_slots(self.env.id);
                let found = keys::for_each_key(self.env.commands.get(id), args, |index| {
                    if has_all && several_slots {
                        return;
                    }
                    let slot = slots::slot_of(args.get(index));
                    let shard = slots.shard_of(slot);
                    several_slots |= *first_slot.get_or_insert(slot) != slot;
                    several |= *first.get_or_insert(shard) != shard;
                });
                self.metrics.stats.counters.coordinated_commands += u64::from(several_slots);
                match (found, several) {
                    (Ok(()), true) => Location::Many,
                    // A command may block only on its client's shard.
                    (Ok(()), false) if matches!(route, Route::Blocking) => match first.map_or(Location::Here, at) {
                        Location::There(_) => Location::Many,
                        _ => Location::Blocks,
                    },
                    // If the keys cannot be extracted, the handler reports the error.
                    (Ok(()), false) | (Err(_), _) => first.map_or(Location::Here, at),
                }
            }
        }
    }

    #[inline]
    pub(in crate::shard) fn execute_here(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) {
        let response = self.run_here(io, client, call, args);
        self.metrics.record_run(&self.env, &mut self.clients, client, call.id, args, &response);
    }

    /// Runs a command on the client's shard, then the key-change hooks.
    #[inline(always)]
    pub(in crate::shard) fn run_here(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Response {
        let response = if client.output.replies.is_empty() {
            self.clients.ensure_output_buffer(client);
            self.run_handler(call, args, &mut client.output.ready)
        } else {
            client.output.replies.stash(|out| self.run_handler(call, args, out))
        };
        client.output.overflowed |= response.too_large && !client.output.muted;
        client.output.reply_needs_fsync |= response.reply_needs_fsync;
        if call.visiting {
            self.invalidate_borrowed(Some((self.env.id, client.socket)));
        }
        if !self.data.keyspace.changes.is_empty() {
            self.process_key_changes(io, Some((self.env.id, client.socket)));
            self.flush_deferred_pushes(client);
            backpressure::apply(&self.env, &mut self.clients, io, client);
        }
        if call.tracks {
            let sequence = client.output.replies.next_sequence().wrapping_sub(1);
            self.remember_reads(io, call, args, Reader::new(self.env.id, client.socket, sequence));
        }
        response
    }

    /// Runs a data command over this shard's keys.
    pub(in crate::shard) fn run_handler(&mut self, call: &Call, args: &Args<'_>, out: &mut Out) -> Response {
        let Call { id, proto, applied, .. } = *call;
        let (start, bytes_before) = (out.end(), out.len());
        // The replies of a block count as one reply.
        let max_bytes =
            if self.data.log.is_in_block() { 0 } else { out.len() }.saturating_add(self.dispatch.max_reply_bytes);
        let needs_admission = self.gates.guarded | self.gates.memory_limit | self.gates.cluster;
        let refused = if needs_admission { self.admit(call, args) } else { Ok(()) };
        let mut result = if refused.is_err() { CallResult::Rejected } else { CallResult::Ok };
        // Keys never expire for commands from the primary, even for reads that cache state in a value. A client's
        // write, on a writable replica or one that a pause came too late for, expires keys normally.
        let expiry_suspended = self.env.role.is_replica() || self.gates.paused;
        let overrides_expiry_mode = expiry_suspended && (applied || self.env.commands.get(id).flags.has(Flags::WRITE));
        if overrides_expiry_mode {
            let mode = if applied { ExpiryMode::Ignored } else { ExpiryMode::Own };
            self.data.keyspace.set_expiry_mode(mode);
        }
        let (outcome, changed) = match refused {
            Ok(()) => {
                let route = self.dispatch.route(id);
                self.data.run(call, route, args, Writer::new(out, proto).with_limit(max_bytes), self.env.now_ms)
            }
            Err(error) => (Err(error), false),
        };
        if overrides_expiry_mode {
            if changed && !applied && self.env.role.is_replica() {
                self.note_own_expiries(call, args);
            }
            self.reset_expiry_mode();
        }
        if let Err(error) = outcome {
            if result == CallResult::Ok {
                result = CallResult::Failed;
            }
            out.truncate(start);
            Writer::new(out, proto).error(error.message());
            self.metrics.stats.record_error(error.message());
        }
        let reply_bytes = u32::try_from(out.len() - bytes_before).unwrap_or(u32::MAX);
        let too_large = out.len() > max_bytes;
        if too_large {
            out.truncate(start);
        }
        let reply_needs_fsync = self.gates.unsaved && !applied && self.reply_needs_fsync(call, args, changed);
        let nanoseconds = self.metrics.lap();
        Response { end: out.end(), nanoseconds, reply_bytes, result, too_large, deferred: false, reply_needs_fsync }
    }
}

/// Returns whether a line starts an HTTP POST request or is a `Host:` header.
fn is_http(args: &Args<'_>) -> bool {
    args.is(0, "post") || args.is(0, "host:")
}

fn max_reply_bytes(config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard_bytes {
        0 => usize::MAX,
        bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}
