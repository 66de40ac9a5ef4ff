//! The way of a command from bytes to reply, top down: parse, look up, check, route, run, book.
//!
//! What it meets only while something rare is on is in `gates.rs`; its way to another core and back in `remote.rs`.

use super::call::{Call, Route};
use super::limits::{COMMANDS_A_TURN, MAX_STRING_BYTES, OUTPUT_A_TURN_BYTES};
use super::lookahead::{Known, Lookahead};
use super::{Shard, ShardIo};
use crate::base::clock;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::sort::looks_elsewhere;
use crate::commands::{Command, Error, Flags, Handler, Outcome, Server, keys};
use crate::config::Config;
use crate::keyspace::ExpiryMode;
use crate::observe::stats::CallResult;
use crate::resp::parser::{Limits, Parsed};
use crate::resp::{Args, Out, Writer};
use crate::session::batch::Response;
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::slots;
use crate::tracking::Reader;

/// Why parsing stopped.
enum Stop {
    /// What is left is not a whole command, or may not run yet.
    Rest,
    /// A large value begins behind that many bytes of the rest.
    Large { header: usize },
}

/// Where a client's turn ends.
#[derive(Clone, Copy)]
struct Turn {
    /// Of [`Client::written_bytes`].
    enough_bytes: usize,
    /// In clock ticks; `u64::MAX` for a light client.
    slice_end: u64,
}

/// What became of a command.
pub(super) enum Step {
    Done,
    /// It waits for EXEC.
    Queued,
    /// It has to wait; it is to be executed again from the start later.
    Wait,
}

/// The keys of a command, as far as routing cares.
enum Location {
    /// Here, or without keys.
    Here,
    There(usize),
    /// On several cores.
    Many,
    /// Here, and the command may wait for them.
    Blocks,
    /// Wherever its elements say.
    Elsewhere,
}

/// What dispatch keeps at hand.
pub(super) struct Dispatch {
    /// How each command finds its core, by id.
    routes: Vec<Route>,
    pub exec_id: CommandId,
    /// What one reply may take, of `client-output-buffer-limit`.
    pub most_reply_bytes: usize,
    /// What was read ahead of the connection at work; kept for its memory.
    lookahead: Option<Box<Lookahead>>,
    /// When the log said last that a connection speaks HTTP.
    pub http_logged_ms: u64,
}

impl Dispatch {
    pub fn new(commands: &Commands, config: &Config) -> Dispatch {
        Dispatch {
            routes: Route::table(commands),
            exec_id: commands.find(b"exec").unwrap_or(CommandId(0)),
            most_reply_bytes: most_reply_bytes(config),
            lookahead: None,
            http_logged_ms: 0,
        }
    }

    pub fn configure(&mut self, config: &Config) {
        self.most_reply_bytes = most_reply_bytes(config);
    }

    #[inline]
    pub fn route(&self, id: CommandId) -> Route {
        self.routes[id.index()]
    }
}

const DEBUG_NOT_ALLOWED: Error = Error::text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);
/// A message may follow messages that other cores still deliver, as no core is sent a later one before an earlier one.
fn overtakes_none(client: &Client, command: &Command) -> bool {
    matches!(command.handler, Handler::Server(Server::Publish | Server::Spublish))
        && !client.output.replies.await_data()
}

impl Shard {
    /// Takes bytes of a client and executes what they complete.
    pub(super) fn receive(&mut self, io: &mut ShardIo, connection: &mut Connection, data: &[u8]) {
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
        // A large value has begun: what follows its header belongs to it.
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

    /// Executes the commands in `bytes` and charges the client for their time; how many bytes they took.
    fn run_turn(&mut self, io: &mut ShardIo, connection: &mut Connection, bytes: &[u8]) -> (usize, Stop) {
        self.metrics.begin_command();
        let client = &mut connection.client;
        let (began, is_heavy) = (self.metrics.command_began(), client.is_heavy());
        if client.output.replies.is_empty() && client.output.ready.is_empty() {
            client.output.pipeline_began_ms = Some(self.now_ms);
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
                            self.refuse(client, &Error::concat(&[b"ERR ", &error.message()]));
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

    /// Reads several commands ahead and executes them until the turn ends: how many bytes and commands that were.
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

    /// Lets others have a turn after so many commands of one client, or when `enough` is written for it.
    fn end_turn(&mut self, client: &mut Client, commands: usize, enough: usize) {
        // Those of this core wait behind another one's.
        client.limit_replies();
        if (commands >= COMMANDS_A_TURN || client.written_bytes() > enough) && !client.paused_by.any() {
            client.paused_by.add(PauseReason::TURN);
            self.clients.schedule(client.socket);
        }
    }

    fn request_limits(&self, client: &Client) -> Limits {
        Limits {
            // What the primary has accepted is taken.
            max_bulk_bytes: if client.session.modes.applies { MAX_STRING_BYTES } else { self.config.max_bulk_bytes() },
            max_inline_bytes: self.config.proto_inline_max_size as usize,
            authenticated: client.session.is_authenticated(),
            ..Limits::default()
        }
    }

    #[inline]
    fn execute(&mut self, io: &mut ShardIo, client: &mut Client, args: &Args<'_>, known: Known) -> Step {
        if client.session.reply_mode == ReplyMode::On {
            return self.execute_answered(io, client, args, known);
        }
        self.execute_muted(io, client, args)
    }

    pub(super) fn execute_answered(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        args: &Args<'_>,
        known: Known,
    ) -> Step {
        let resolved = match known.command {
            Some(id) => self.commands.check(id, args),
            None => self.commands.resolve(args),
        };
        let (id, command) = match resolved {
            Ok(resolved) => resolved,
            Err(error) => {
                let known = self.commands.lookup(args);
                if known.is_none() && is_http(args) {
                    self.abort_http(client);
                    return Step::Done;
                }
                if let Some(id) = known {
                    self.metrics.stats.record_rejected(id.index());
                }
                self.end_caching(client, known);
                // As Redis, which asks for a password only before a command that it knows.
                self.refuse_command(io, client, known, &error);
                return Step::Done;
            }
        };
        if (client.session.is_checked() | client.subscribed)
            && let Err(error) = self.may_run(io, client, id, command, args)
        {
            return self.reject(io, client, id, &error);
        }
        if command.flags.has(Flags::BARRIER) {
            if !client.output.replies.is_empty() && !overtakes_none(client, command) {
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
    pub(super) fn execute_command(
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
                let call = Call { hash: known.hash, ..Call::of(client, id, handler, self.touches(client, id)) };
                self.execute_data(io, client, &call, args, known.slot)
            }
            Handler::Server(server) => {
                self.execute_server(io, client, id, server, args);
                Step::Done
            }
            // Every container's bare name fails its arity.
            Handler::Container => self.reject(io, client, id, &Error::Syntax),
        }
    }

    #[inline]
    pub(super) fn execute_data(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        slot: Option<u16>,
    ) -> Step {
        match self.place(call.id, args, slot) {
            Location::Here if self.gates.locks && !self.is_free(call.id, args) => self.defer_here(client, call, args),
            Location::Here => self.execute_here(io, client, call, args),
            Location::There(shard) => self.execute_there(io, client, call, shard, args, slot),
            Location::Many => return self.execute_many(io, client, call, args),
            Location::Elsewhere => self.sort_elsewhere(client, call.id, args),
            Location::Blocks if self.gates.locks => return self.execute_many(io, client, call, args),
            Location::Blocks => {
                let call = Call { blocks: true, ..*call };
                self.execute_blocking(io, client, &call, args);
            }
        }
        Step::Done
    }

    #[inline]
    fn place(&mut self, id: CommandId, args: &Args<'_>, slot: Option<u16>) -> Location {
        let slots = &self.slots;
        if slots.cores() == 1 {
            return if matches!(self.dispatch.route(id), Route::Blocking) { Location::Blocks } else { Location::Here };
        }
        let at = |shard: usize| if shard == self.id { Location::Here } else { Location::There(shard) };
        match self.dispatch.route(id) {
            Route::Keyless => Location::Here,
            Route::One(index) => {
                let slot = slot.unwrap_or_else(|| slots::slot_of(args.get(index.into())));
                at(slots.core_of(slot))
            }
            Route::Many if looks_elsewhere(self.commands.get(id).name, args) => Location::Elsewhere,
            route @ (Route::Many | Route::Blocking) => {
                let mut first = None;
                let (mut several, mut first_slot, mut several_slots) = (false, None, false);
                let has_all = slots.has_all(self.id);
                let found = keys::for_each_key(self.commands.get(id), args, |index| {
                    if has_all && several_slots {
                        return;
                    }
                    let slot = slots::slot_of(args.get(index));
                    let shard = slots.core_of(slot);
                    several_slots |= *first_slot.get_or_insert(slot) != slot;
                    several |= *first.get_or_insert(shard) != shard;
                });
                self.metrics.stats.counters.coordinated_commands += u64::from(several_slots);
                match (found, several) {
                    (Ok(()), true) => Location::Many,
                    // It may not wait on another core than its client's.
                    (Ok(()), false) if matches!(route, Route::Blocking) => match first.map_or(Location::Here, at) {
                        Location::There(_) => Location::Many,
                        _ => Location::Blocks,
                    },
                    // Arguments that name no keys are the handler's to refuse.
                    (Ok(()), false) | (Err(_), _) => first.map_or(Location::Here, at),
                }
            }
        }
    }

    #[inline]
    pub(super) fn execute_here(&mut self, io: &mut ShardIo, client: &mut Client, call: &Call, args: &Args<'_>) {
        let response = self.run_here(io, client, call, args);
        self.book_run(client, call.id, args, &response);
    }

    /// Runs a command on the client's core, and lets follow what follows from its changes.
    #[inline(always)]
    pub(super) fn run_here(&mut self, io: &mut ShardIo, client: &mut Client, call: &Call, args: &Args<'_>) -> Response {
        let response = if client.output.replies.is_empty() {
            self.clients.ready_output(client);
            self.run_handler(call, args, &mut client.output.ready)
        } else {
            client.output.replies.stash(|out| self.run_handler(call, args, out))
        };
        client.output.overflowed |= response.too_large && !client.output.muted;
        client.output.tells_of_unsaved |= response.tells_of_unsaved;
        if call.visiting {
            self.invalidate_borrowed(Some((self.id, client.socket)));
        }
        if !self.data.keyspace.changes.is_empty() {
            self.process_key_changes(io, Some((self.id, client.socket)));
            self.tell_late(client);
            self.hold_back(io, client);
        }
        if call.tracks {
            let sequence = client.output.replies.next_sequence().wrapping_sub(1);
            self.remember_reads(io, call, args, Reader::new(self.id, client.socket, sequence));
        }
        response
    }

    /// Runs a data command over this shard's keys.
    pub(super) fn run_handler(&mut self, call: &Call, args: &Args<'_>, out: &mut Out) -> Response {
        let Call { id, proto, applied, .. } = *call;
        let (start, bytes_before) = (out.end(), out.len());
        // All of a block's replies are one.
        let most_bytes =
            if self.data.log.is_in_block() { 0 } else { out.len() }.saturating_add(self.dispatch.most_reply_bytes);
        let looks = self.gates.guarded | self.gates.memory_limit | self.gates.cluster;
        let refused = if looks { self.admit(call, args) } else { Ok(()) };
        let mut result = if refused.is_err() { CallResult::Rejected } else { CallResult::Ok };
        // For a replica's primary time stands still: also in what a reading command keeps in a value. A write of a client, where the replica takes any
        // or a pause came too late for it, is as any other.
        let rests = self.role().is_replica() || self.gates.paused;
        let leaves_rest = rests && (applied || self.commands.get(id).flags.has(Flags::WRITE));
        if leaves_rest {
            let mode = if applied { ExpiryMode::Ignored } else { ExpiryMode::Own };
            self.data.keyspace.set_expiry_mode(mode);
        }
        let (outcome, changed) = match refused {
            Ok(()) => {
                let route = self.dispatch.route(id);
                self.data.run(call, route, args, Writer::new(out, proto).up_to(most_bytes), self.now_ms)
            }
            Err(error) => (Err(error), false),
        };
        if leaves_rest {
            if changed && !applied && self.role().is_replica() {
                self.note_own_expiries(call, args);
            }
            self.rest_expiry_mode();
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
        let too_large = out.len() > most_bytes;
        if too_large {
            out.truncate(start);
        }
        let tells_of_unsaved = self.gates.unsaved && !applied && self.tells_of_unsaved(call, args, changed);
        let nanoseconds = self.metrics.lap();
        Response { end: out.end(), nanoseconds, reply_bytes, result, too_large, deferred: false, tells_of_unsaved }
    }

    /// Books a command that has run on the client's core, and sees to its reply.
    #[inline(always)]
    pub(super) fn book_run(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>, response: &Response) {
        self.metrics.record(id, response);
        if self.metrics.observes(response.nanoseconds) {
            self.observe(client, id, args, response.nanoseconds, response.reply_bytes as usize);
        }
        self.clients.touch(client);
    }

    /// Whether a command counts as an access to its keys.
    #[inline]
    pub(super) fn touches(&self, client: &Client, id: CommandId) -> bool {
        !client.session.no_touch || self.commands.get(id).name == "touch"
    }

    // Replies

    /// Writes a reply of a command that ran on the client's own core.
    pub(super) fn reply(&mut self, client: &mut Client, write: impl FnOnce(&mut Writer<'_>) -> Outcome) -> bool {
        let proto = client.session.proto;
        let mut failure = None;
        let run = |out: &mut Out| {
            let start = out.end();
            let mut writer = Writer::new(out, proto);
            if let Err(error) = write(&mut writer) {
                out.truncate(start);
                Writer::new(out, proto).error(error.message());
                failure = Some(error);
            }
        };
        self.clients.write(client, run);
        if let Some(error) = &failure {
            self.metrics.stats.record_error(error.message());
        }
        failure.is_none()
    }

    pub(super) fn reply_error(&mut self, client: &mut Client, error: &Error) {
        let error = error.clone();
        self.reply(client, |_| Err(error));
    }
}

/// Whether a line is the beginning of an HTTP request with a body, or a header that each one has.
fn is_http(args: &Args<'_>) -> bool {
    args.is(0, "post") || args.is(0, "host:")
}

fn most_reply_bytes(config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard_bytes {
        0 => usize::MAX,
        bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}
