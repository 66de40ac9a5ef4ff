//! Parsing: cuts a client's input into commands and executes them one by one, until the client pauses or its turn ends.
//!
//! Sets the limits `proto-max-bulk-len` and `proto-inline-max-size` for the parser, `resp/parser/mod.rs`.

use super::Step;
use super::fairness::Fairness;
use super::lookahead::LookaheadHints;
use super::metrics::Metrics;
use crate::base::clock;
use crate::base::swarm::threshold;
use crate::commands::Error;
use crate::config::Config;
use crate::resp::parser::{Limits, Parsed};
use crate::session::client::{Client, Connection, Input, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::{COMMANDS_PER_TURN, MAX_STRING_BYTES, STALLED_INPUT_BYTES};
use crate::shard::scripts::is_script;
use crate::shard::{Shard, ShardIo};

/// Why parsing stopped.
enum Stop {
    /// The remaining input is an incomplete command, or may not run yet.
    Rest,
    /// A large value begins `header` bytes into the remaining input.
    Large { header: usize },
}

/// The limits on one turn, which is an uninterrupted run of one client's commands.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The value of [`Client::buffered_output_bytes`] beyond which the turn ends.
    enough_bytes: usize,
    /// The end of the client's time slice, in clock ticks. `u64::MAX` for a light client, which has no time limit.
    slice_end: u64,
}

impl Turn {
    /// Returns whether the client may run another command.
    #[inline(always)]
    pub(super) fn continues(self, client: &Client, metrics: &Metrics) -> bool {
        !client.paused_by.any()
            && client.buffered_output_bytes() <= self.enough_bytes
            && metrics.command_began() <= self.slice_end
    }
}

impl Fairness {
    /// Charges the time slice for a heavy client's commands since `began`. Returns their time.
    #[inline]
    pub(super) fn charge_turn(&mut self, metrics: &Metrics, began: u64, is_heavy: bool) -> u64 {
        let nanoseconds = metrics.nanoseconds_since(began);
        if is_heavy {
            self.charge(nanoseconds);
        }
        nanoseconds
    }
}

impl Shard {
    /// Takes a client's input and executes the commands that it completes.
    pub(in crate::shard) fn receive(&mut self, io: &mut ShardIo, connection: &mut Connection, data: &[u8]) {
        if connection.client.paused_by.has(PauseReason::ENDING) {
            return;
        }
        if !data.is_empty() {
            let client = &mut connection.client;
            if !client.paused_by.any() {
                self.fairness.schedule_input(&self.batches, self.env.now.steady_ms, client);
            }
            if !client.is_heavy() {
                client.output.pipeline_began_ms = None;
            }
        }
        let Connection { input, client } = connection;
        if input.later.is_empty()
            && !(client.paused_by.any() && input.bytes.len() + data.len() > threshold!(STALLED_INPUT_BYTES))
        {
            self.run_input(io, connection, data);
        } else {
            input.later.append(data);
            self.run_waiting_input(io, connection);
        }
    }

    /// Executes the query buffer, and then one block of the input after it.
    fn run_waiting_input(&mut self, io: &mut ShardIo, connection: &mut Connection) {
        self.run_input(io, connection, &[]);
        if !connection.client.paused_by.any()
            && let Some(block) = connection.input.later.pop()
        {
            self.run_input(io, connection, &block);
        }
        if !connection.input.later.is_empty() {
            self.clients.yield_turn(&mut connection.client);
        }
    }

    /// Executes the query buffer and `data`, which directly follows it, until the client pauses.
    fn run_input(&mut self, io: &mut ShardIo, connection: &mut Connection, mut data: &[u8]) {
        if let Some(large) = connection.input.parser.large()
            && large.is_filling()
        {
            let taken = large.fill(data);
            data = &data[taken..];
            if !large.is_full() {
                return;
            }
        }
        if self.are_turns_held() && !connection.client.session.modes.from_primary {
            self.clients.yield_turn(&mut connection.client);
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
            && self.client_memory.has_room_for_value(&self.env, &mut connection.input, &mut connection.client)
            && let Some(large) = connection.input.parser.large()
        {
            let taken = large.fill(&connection.input.bytes[header..]);
            connection.input.bytes.remove(header..header + taken);
            stop = if large.is_full() { self.run_buffered(io, connection) } else { Stop::Rest };
        }
    }

    /// Returns whether clients wait for this tick's output to be sent, or for the replies of the bundles in flight.
    #[inline]
    pub(super) fn are_turns_held(&self) -> bool {
        self.client_memory.is_tick_full() || self.sequenced.has_enough_reads(&self.env, &self.client_memory)
    }

    /// Executes the connection's buffered commands until the input runs out or the client must yield to other clients.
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
        let began = self.metrics.command_began();
        let is_heavy = client.is_heavy();
        if client.output.replies.is_empty() && client.output.ready.is_empty() {
            client.output.pipeline_began_ms = Some(self.env.now.steady_ms);
        }
        let slice_end = if is_heavy { self.fairness.slice_end(&self.metrics) } else { u64::MAX };
        let turn = Turn { enough_bytes: client.buffered_output_bytes() + self.client_memory.turn_bytes(), slice_end };
        let commands_before = client.traffic.commands;
        let stopped = self.parse_and_execute(io, connection, bytes, turn);
        let nanoseconds = self.fairness.charge_turn(&self.metrics, began, is_heavy);
        let traffic = &mut connection.client.traffic;
        traffic.usage.add_turn(nanoseconds, stopped.0, traffic.commands - commands_before);
        stopped
    }

    /// Executes the commands in `bytes` until the client pauses or reaches a limit in `turn`.
    fn parse_and_execute(
        &mut self,
        io: &mut ShardIo,
        connection: &mut Connection,
        bytes: &[u8],
        turn: Turn,
    ) -> (usize, Stop) {
        let Connection { input: Input { parser, parsed, .. }, client } = connection;
        let mut at = 0;
        let mut commands = 0;
        let mut limits = request_limits(&self.env.config, client);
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
                    end_turn(&mut self.clients, client, commands, turn.enough_bytes);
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
            let known = LookaheadHints { is_last: length == rest.len(), ..LookaheadHints::default() };
            match self.execute(io, client, &parser.args(rest), known) {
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
            end_turn(&mut self.clients, client, commands, turn.enough_bytes);
        }
        (at, Stop::Rest)
    }

    /// Parses several commands ahead and executes them until a limit in `turn` is reached. Returns the number of bytes
    /// and commands consumed.
    fn run_ahead(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        bytes: &[u8],
        limits: &Limits,
        turn: Turn,
    ) -> (usize, usize) {
        let mut ahead = self.dispatch.lookahead.take().unwrap_or_default();
        ahead.read(&self.env, &self.dispatch, self.data.keyspace(), client, bytes, limits);
        let mut count = 0;
        while count < ahead.len() && turn.continues(client, &self.metrics) {
            if let length @ 1.. = self.execute_series(io, client, (&ahead, bytes), count, turn) {
                count += length;
                continue;
            } else if client.paused_by.any() {
                break;
            }
            let (args, known) = ahead.get(count, bytes);
            let may_begin_run = known.slot.is_none()
                && !known.is_last
                && known.command.is_some_and(|id| is_script(self.env.commands.get(id)));
            let step = if may_begin_run {
                self.execute_pipelined_script(io, client, &args, known, &bytes[ahead.end(count)..])
            } else {
                self.execute(io, client, &args, known)
            };
            if let Step::Wait = step {
                break;
            }
            count += 1;
        }
        let length = count.checked_sub(1).map_or(0, |last| ahead.end(last));
        client.traffic.commands += count as u64;
        ahead.clear();
        self.dispatch.lookahead = Some(ahead);
        (length, count)
    }
}

/// Makes the client yield to other clients once it has run `COMMANDS_PER_TURN` commands or its output exceeds `enough`
/// bytes.
#[inline]
fn end_turn(clients: &mut ClientTable, client: &mut Client, commands: usize, enough: usize) {
    // Check this after local commands too: their replies also queue up while an earlier reply is pending on another
    // shard.
    client.pause_if_too_much_in_flight();
    if commands >= threshold!(COMMANDS_PER_TURN) || client.buffered_output_bytes() > enough {
        clients.yield_turn(client);
    }
}

#[inline]
pub(super) fn request_limits(config: &Config, client: &Client) -> Limits {
    Limits {
        // Accept any length that the primary has accepted.
        max_bulk_bytes: if client.session.modes.from_primary { MAX_STRING_BYTES } else { config.max_bulk_bytes() },
        max_inline_bytes: config.proto_inline_max_size as usize,
        authenticated: client.session.is_authenticated(),
        ..Limits::default()
    }
}
