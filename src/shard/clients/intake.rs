//! Lets new requests wait in their sockets while the headroom is tight, so that those that have begun can finish.
//!
//! A shard then receives only the first bytes of a request, which is enough for most reads and for an operator. To get
//! the rest, a client needs one of a few *places*, or waits for one in the order of arrival.
//!
//! Invariants
//! - A client that got a place is read until it holds no input.
//! - A slow or busy client frees its place after [`INTAKE_PLACE_MS`], unless it waits for a node without headroom.

use std::collections::VecDeque;

use crate::base::swarm::{rare_path, threshold};
use crate::runtime::limits::FIRST_RECEIVE_BYTES;
use crate::runtime::{ReceiveStep, SocketId};
use crate::session::client::{Connection, Input};
use crate::shard::limits::{INPUT_POLL, INTAKE_PLACE_MS, MAX_INTAKE_PLACES, MIN_INTAKE_PLACES};
use crate::shard::{Shard, ShardIo};

/// The free headroom that allows one place: a request of some kilobytes, its copies and its reply.
const BYTES_PER_PLACE: usize = 128 << 10;
/// How long the intake stays limited after the headroom was last tight. Each start visits all clients.
const LINGER_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Intake {
    limited_until_ms: Option<u64>,
    places: usize,
    /// The clients that take a place, and since when.
    admitted: Vec<(SocketId, u64)>,
    /// Each client is in it at most once.
    queue: VecDeque<SocketId>,
}

fn held_bytes(Connection { input, client }: &Connection) -> usize {
    input.len() + input.parser.unread_bytes(&[]) + client.block.queued_bytes()
}

impl Intake {
    /// Returns whether a client's socket may be read, and sets in which steps.
    #[inline]
    pub(super) fn admits(&mut self, io: &mut ShardIo, connection: &mut Connection, now_ms: u64) -> bool {
        if self.limited_until_ms.is_none() {
            set_step(io, connection.client.socket, &mut connection.input, ReceiveStep::All);
            return true;
        }
        self.admits_while_limited(io, connection, now_ms)
    }

    #[cold]
    fn admits_while_limited(&mut self, io: &mut ShardIo, connection: &mut Connection, now_ms: u64) -> bool {
        let (held, socket) = (held_bytes(connection), connection.client.socket);
        let input = &mut connection.input;
        // A large value has its memory from the first byte on.
        let has_begun = input.step == ReceiveStep::Buffer || input.parser.large().is_some_and(|it| it.is_filling());
        let gets_place = held > 0 && !has_begun && self.queue.is_empty() && self.admitted.len() < self.places;
        self.admitted.extend(gets_place.then_some((socket, now_ms)));
        let is_admitted = held > 0 && has_begun || gets_place || connection.client.session.modes.from_primary;
        set_step(io, socket, input, if is_admitted { ReceiveStep::Buffer } else { ReceiveStep::First });
        let waits = !is_admitted && held >= FIRST_RECEIVE_BYTES;
        if waits && !std::mem::replace(&mut input.is_queued, true) {
            rare_path!("a request waits in its socket");
            self.queue.push_back(socket);
        }
        !waits
    }
}

#[inline]
fn set_step(io: &mut ShardIo, socket: SocketId, input: &mut Input, step: ReceiveStep) {
    if input.step != step {
        input.step = step;
        io.set_receive_step(socket, step);
    }
}

impl Shard {
    /// Starts the limit within a tick, because epoll reads a thousand sockets in one.
    #[inline]
    pub(super) fn check_intake(&mut self, io: &mut ShardIo) {
        if self.client_memory.is_tight() && self.client_memory.intake.limited_until_ms.is_none() {
            self.limit_intake(io);
        }
    }

    /// Starts or ends the limit, and passes free places on. Runs at the end of each tick.
    #[inline]
    pub(super) fn regulate_intake(&mut self, io: &mut ShardIo) {
        if self.client_memory.is_tight() || self.client_memory.intake.limited_until_ms.is_some() {
            self.limit_intake(io);
        }
    }

    #[cold]
    fn limit_intake(&mut self, io: &mut ShardIo) {
        let now_ms = self.env.now.steady_ms;
        if !self.client_memory.intake.queue.is_empty() {
            self.client_memory.read_headroom();
            io.wake_within(INPUT_POLL);
        }
        if self.client_memory.is_tight() {
            self.trim_spare_buffers();
            if self.client_memory.intake.limited_until_ms.replace(now_ms + LINGER_MS).is_none() {
                for connection in self.clients.iter_mut() {
                    connection.free_idle_buffers();
                    set_step(io, connection.client.socket, &mut connection.input, ReceiveStep::First);
                }
            }
        }
        let (headroom, intake) = (self.client_memory.headroom, &mut self.client_memory.intake);
        let share = headroom.bytes.saturating_sub(headroom.used_bytes) / self.env.shared.active_shards().max(1);
        intake.places = (share / BYTES_PER_PLACE).max(MIN_INTAKE_PLACES).min(threshold!(MAX_INTAKE_PLACES));
        intake.admitted.retain(|&(socket, since_ms)| {
            self.clients.get_mut(socket).is_some_and(|connection| {
                let waits = connection.client.waits_for_node();
                let is_recent = now_ms.abs_diff(since_ms) < INTAKE_PLACE_MS;
                waits && headroom.is_exhausted() || is_recent && (waits || held_bytes(connection) > 0)
            })
        });
        while intake.admitted.len() < intake.places
            && let Some(socket) = intake.queue.pop_front()
        {
            let Some(Connection { input, client }) = self.clients.get_mut(socket) else { continue };
            (input.is_queued, client.output.held_ms) = (false, now_ms);
            set_step(io, socket, input, ReceiveStep::Buffer);
            intake.admitted.push((socket, now_ms));
            self.clients.schedule(socket);
        }
        if intake.queue.is_empty() && intake.limited_until_ms.is_some_and(|until_ms| now_ms >= until_ms) {
            *intake = Intake::default();
        }
    }
}
