//! Moves live connections between shards. [`placement`] (`session/placement.rs`) chooses the connections and their
//! destinations, when `coordinator/balancing.rs` requests it.
//!
//! A move pauses the client between two commands and stops its receive. Once every reply is sent, the socket, the
//! session and the unparsed input travel in one message. A move is cancelled when it has stalled for
//! [`MOVE_STALL_TIMEOUT`], or after [`MOVE_TIMEOUT`] in total. A blocked client begins its move when its wait ends,
//! because a queue's worker is hardly ever found between two commands.
//!
//! Invariants
//! - Nothing refers to a departing client by shard and socket. Clients with such state stay ([`may_move`]).
//! - No client is in transit while a [`hold_moves`] guard exists. A query to all shards thus sees each client exactly
//!   once, and users do not change during a move.
//! - `maxclients` counts a client throughout its move.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::base::random::random_u64;
use crate::base::swarm::rare_path;
use crate::runtime::{Core, Detached, ExecutorId, SocketId};
use crate::session::client::{Client, Connection, HeldBackOn, Identity, Input, PauseReason, Traffic};
use crate::session::hold::Hold;
use crate::session::placement::{self, Candidate, Placement, ShardLoad};
use crate::session::table::ClientTable;
use crate::session::upstream::Purpose;
use crate::session::{Routing, Session};
use crate::shard::limits::{
    CLIENTS_WEIGHED_PER_ROUND, MOVE_COOLDOWN_MS, MOVE_STALL_TIMEOUT, MOVE_TIMEOUT, TRANSIT_POLL,
};
use crate::shard::pipeline::fairness::Fairness;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::slots::SlotMap;

/// Upper estimate of the CPU time per request outside command execution, spent mostly in the kernel. The resulting
/// client loads are scaled down to match the shard's measured time.
const REQUEST_OVERHEAD_US: f64 = 20.0;

/// Per-shard state of connection moves.
#[derive(Default)]
pub(crate) struct ClientMoves {
    /// The moves in progress, one for each client with [`PauseReason::MOVING`].
    departures: Vec<Departure>,
    /// The slot map as of the last time that connections were balanced. Records of which shard owns a client's keys are
    /// invalid if they predate `slots_since_ms`.
    slots: Option<SlotMap>,
    slots_since_ms: u64,
}

impl ClientMoves {
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        !self.departures.is_empty()
    }

    /// Decides which of this shard's connections move to another shard, and starts those moves. `busy` holds the load
    /// of each active shard.
    pub(crate) fn balance(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        fairness: &mut Fairness,
        io: &mut ShardIo,
        busy: &[f64],
    ) {
        if self.slots.as_ref() != Some(&env.slots) {
            self.slots = Some(env.slots.clone());
            self.slots_since_ms = env.now.steady_ms;
        }
        if env.id == 0 && busy.len() == 1 {
            return;
        }
        let counts = (0..busy.len()).map(|shard| env.shared.of(shard).clients.load(Ordering::Relaxed));
        let shard_states: Vec<_> =
            busy.iter().zip(counts).map(|(&busy, connections)| ShardLoad { busy, connections }).collect();
        let candidates = self.estimate_client_loads(env, clients, io, shard_states.get(env.id));
        for (socket, to) in placement::plan(env.id, &shard_states, candidates) {
            self.begin(env, clients, fairness, io, socket, to);
        }
    }

    /// Sends every movable client to another active shard, chosen at random. For tests.
    pub(crate) fn shuffle(&mut self, env: &Env, clients: &mut ClientTable, fairness: &mut Fairness, io: &mut ShardIo) {
        let others: Vec<_> = (0..env.shared.active_shards()).filter(|shard| *shard != env.id).collect();
        if others.is_empty() {
            return;
        }
        let movable = clients.iter().filter(|connection| may_begin_move(io, connection, env.now.steady_ms));
        for socket in movable.map(|connection| connection.client.socket).collect::<Vec<_>>() {
            self.begin(env, clients, fairness, io, socket, others[random_u64() as usize % others.len()]);
        }
    }

    /// Estimates the load of the next [`CLIENTS_WEIGHED_PER_ROUND`] clients, and returns those that can move.
    fn estimate_client_loads(
        &self,
        env: &Env,
        clients: &mut ClientTable,
        io: &mut ShardIo,
        own: Option<&ShardLoad>,
    ) -> Vec<Candidate<SocketId>> {
        let now_ms = env.now.steady_ms;
        let mut candidates = Vec::new();
        let mut weighed = 0;
        let mut total = 0.0;
        for connection in clients.next_for_load_estimate(CLIENTS_WEIGHED_PER_ROUND) {
            let client = &mut connection.client;
            if client.placement.weighed_ms < self.slots_since_ms {
                client.placement.affinity.take();
                client.placement.after_wait = None;
            }
            let candidate = Candidate {
                id: client.socket,
                load: take_load(client, now_ms),
                home: client.placement.affinity.get().home(),
                is_settled: now_ms.abs_diff(client.placement.moved_ms) >= MOVE_COOLDOWN_MS,
                is_blocked: client.blocked.is_some(),
            };
            weighed += 1;
            total += candidate.load;
            if may_begin_move(io, connection, now_ms) {
                candidates.push(candidate);
            }
        }
        let measured = own.map_or(total, |own| own.busy * weighed as f64 / own.connections.max(weighed).max(1) as f64);
        if total > measured {
            candidates.iter_mut().for_each(|candidate| candidate.load *= measured / total);
        }
        candidates
    }

    fn begin(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        fairness: &mut Fairness,
        io: &mut ShardIo,
        socket: SocketId,
        to: ExecutorId,
    ) {
        let Some(Connection { client, .. }) = clients.get_mut(socket) else { return };
        if client.blocked.is_some() {
            client.placement.after_wait = Some(to as u16);
        } else {
            self.pause_for_move(env, fairness, io, client, to);
        }
    }

    /// Begins the move that was planned while a client was blocked, if any.
    pub(crate) fn on_wait_ended(&mut self, env: &Env, fairness: &mut Fairness, io: &mut ShardIo, client: &mut Client) {
        if let Some(to) = client.placement.after_wait.take() {
            self.pause_for_move(env, fairness, io, client, to.into());
        }
    }

    fn pause_for_move(
        &mut self,
        env: &Env,
        fairness: &mut Fairness,
        io: &mut ShardIo,
        client: &mut Client,
        to: ExecutorId,
    ) {
        let socket = client.socket;
        client.paused_by.add(PauseReason::MOVING);
        fairness.dequeue(client);
        client.placement.moved_ms = env.now.steady_ms;
        self.departures.push(Departure { socket, to, began: Instant::now(), stalled_since: None });
        io.stop_receiving(socket);
        io.await_sent(socket);
        io.tick_again();
    }
}

struct Departure {
    socket: SocketId,
    to: ExecutorId,
    began: Instant,
    /// When the moving client's last command finished. Only the time after that counts towards [`MOVE_STALL_TIMEOUT`].
    stalled_since: Option<Instant>,
}

/// A client in transit between two shards.
pub(crate) struct MovedClient {
    connection: Detached,
    input: Input,
    id: u64,
    identity: Identity,
    session: Session<String>,
    traffic: Traffic,
    routing: Routing,
    placement: Placement,
    wrote: bool,
    hold: Hold,
    _in_transit: CountGuard,
}

/// Mutual exclusion between connection moves and queries over all clients. Moves and queries each have a counter, and
/// each increments its own counter before it reads the other.
#[derive(Default)]
pub(crate) struct MoveExclusion {
    clients: Arc<AtomicUsize>,
    holds: Arc<AtomicUsize>,
}

impl MoveExclusion {
    fn enter(&self) -> Option<CountGuard> {
        let is_open = || self.holds.load(Ordering::SeqCst) == 0;
        is_open().then(|| CountGuard::new(&self.clients)).filter(|_| is_open())
    }
}

/// Adds one to a count until it is dropped.
pub(crate) struct CountGuard(Arc<AtomicUsize>);

impl CountGuard {
    fn new(count: &Arc<AtomicUsize>) -> CountGuard {
        count.fetch_add(1, Ordering::SeqCst);
        CountGuard(count.clone())
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Waits for clients in transit to arrive, and blocks new moves until the guard is dropped.
pub(crate) async fn hold_moves(core: &Rc<Core<Shard>>) -> CountGuard {
    let shared = core.with(|shard, _| shard.env.shared.clone());
    let hold = CountGuard::new(&shared.clients.transit.holds);
    while shared.clients.transit.clients.load(Ordering::SeqCst) > 0 {
        core.tasks.sleep(TRANSIT_POLL).await;
    }
    hold
}

impl Shard {
    /// Completes or cancels pending connection moves. Runs last in a tick, so that a client's messages reach the other
    /// shard before the client itself.
    #[cold]
    pub(in crate::shard) fn advance_moves(&mut self, io: &mut ShardIo) {
        let now = Instant::now();
        let mut departures = std::mem::take(&mut self.moves.departures);
        departures.retain_mut(|Departure { socket, to, began, stalled_since }| {
            let Some(connection) = self.clients.get_mut(*socket) else { return false };
            // A shard that has become inactive meanwhile may be about to fall dormant.
            let is_possible = may_move(connection)
                && connection.client.blocked.is_none()
                && !self.stop
                && *to < self.env.shared.active_shards();
            if is_possible
                && is_drained(io, &connection.client)
                && let Some(in_transit) = self.env.shared.clients.transit.enter()
            {
                self.depart(io, *socket, *to, in_transit);
                return false;
            }
            *stalled_since = if waits_for_node(io, connection) { None } else { stalled_since.or(Some(now)) };
            let is_overdue =
                now - *began >= MOVE_TIMEOUT || stalled_since.is_some_and(|since| now - since >= MOVE_STALL_TIMEOUT);
            if is_possible && !is_overdue {
                io.poll_soon();
                return true;
            }
            connection.client.paused_by.remove(PauseReason::MOVING);
            // Schedule the client even if it is paused for another reason: its receive must restart.
            self.clients.schedule(*socket);
            self.metrics.stats.counters.connection_moves_cancelled += 1;
            false
        });
        self.moves.departures = departures;
    }

    fn depart(&mut self, io: &mut ShardIo, socket: SocketId, to: ExecutorId, in_transit: CountGuard) {
        let Some(detached) = io.detach(socket) else { return self.close(io, socket) };
        let Some(mut connection) = self.clients.remove(socket) else { return };
        self.client_memory.release(&self.env, &mut connection.client);
        // Every field is named, so that adding one causes a compile error here.
        let Client {
            id,
            identity,
            session,
            traffic,
            routing,
            placement,
            wrote,
            output,
            socket: _,
            block: _,
            credit: _,
            paused_by: _,
            blocked: _,
            has_awaited_moves: _,
            fetched_commands: _,
            monitor: _,
            subscribed: _,
            is_subscribing: _,
            tracking: _,
            tracks: _,
            disconnected: _,
            replica_handover: _,
            upstream: _,
        } = connection.client;
        let moved = MovedClient {
            connection: detached,
            input: connection.input,
            id,
            identity,
            session: session.detach(),
            traffic,
            routing,
            placement,
            wrote,
            hold: output.hold,
            _in_transit: in_transit,
        };
        self.env.shared.move_client(self.env.id, to);
        io.post(to, Message::MovedClient(Box::new(moved)));
    }

    pub(in crate::shard) fn on_moved_client(&mut self, io: &mut ShardIo, moved: MovedClient) {
        rare_path!("a client changes its shard");
        let MovedClient { id, identity, traffic, routing, placement, wrote, .. } = moved;
        // If the client's user was deleted, or the group's primary has closed its clients meanwhile, close the
        // connection.
        let Some(session) =
            moved.session.attach(&self.access.users).filter(|_| id >= self.replication.first_current_client)
        else {
            return self.env.shared.remove_client(self.env.id);
        };
        let socket = io.attach(moved.connection);
        let fresh = Client::new(id, socket, identity.ends.clone(), None, session, self.env.now.steady_ms);
        let mut client = Client { identity, traffic, routing, placement, wrote, ..fresh };
        client.output.hold = moved.hold;
        let has_stayed = id < self.failover.resignation.first_later_client;
        let purpose = if has_stayed { Purpose::Primary } else { client.identity.purpose };
        self.failover.set_purpose(&self.env, &mut client, purpose);
        self.client_memory.admit(&mut client);
        let input = Input { step: Default::default(), ..moved.input };
        self.clients.insert(Box::new(Connection { input, client }));
        self.metrics.stats.counters.connections_moved_in += 1;
        self.resume_input(io, socket);
    }
}

/// Returns the share of a shard's time that a client has used since the last call.
fn take_load(client: &mut Client, now_ms: u64) -> f64 {
    let placement = &mut client.placement;
    let since_ms = std::mem::replace(&mut placement.weighed_ms, now_ms).max(client.identity.connected_ms);
    let before = std::mem::replace(&mut placement.weighed_commands, client.traffic.commands);
    let overhead_us = client.traffic.commands.saturating_sub(before) as f64 * REQUEST_OVERHEAD_US;
    (f64::from(placement.sampled_us.take()) + overhead_us) / (now_ms.saturating_sub(since_ms).max(1) as f64 * 1000.0)
}

fn may_begin_move(io: &mut ShardIo, connection: &Connection, now_ms: u64) -> bool {
    let client = &connection.client;
    let reads_slowly = client.output.sending_bytes > 0
        && client.paused_by.has(PauseReason::OUTPUT)
        && u128::from(now_ms.saturating_sub(client.output.sent_ms)) > MOVE_STALL_TIMEOUT.as_millis();
    may_move(connection)
        && !client.paused_by.has(PauseReason::MOVING)
        && client.placement.after_wait.is_none()
        && !reads_slowly
        && !io.is_handshaking(client.socket)
}

/// Returns whether nothing ties a client to its shard, apart from unfinished commands and replies in flight.
fn may_move(Connection { input, client }: &Connection) -> bool {
    let is_in_transaction =
        client.session.modes.any() || client.block.running.is_some() || !client.block.watched.is_empty();
    let is_pushed_to =
        client.subscribed || client.monitor || client.tracking.is_some() || client.output.missed_invalidations;
    let waits = client.paused_by.has(PauseReason::PAUSE) || client.paused_by.has(PauseReason::SUCCESSOR);
    let ends = input.ended
        || client.disconnected
        || client.replica_handover.is_some()
        || client.output.overflow.is_some()
        || client.paused_by.has(PauseReason::DISMISSED)
        || client.paused_by.has(PauseReason::ENDING);
    let is_tied = client.placement.pinned.get() || client.upstream.is_some();
    !(is_tied || is_in_transaction || is_pushed_to || waits || ends)
}

/// Returns whether a moving client is waiting for this node rather than for its peer: its commands are still running,
/// or its I/O completions may be queued after those of other clients.
fn waits_for_node(io: &mut ShardIo, Connection { input, client }: &mut Connection) -> bool {
    // A pending receive is being cancelled, which depends only on this node. The exception is the receive of a large
    // value, which has to wait for the peer.
    let is_cancelling = io.is_receiving(client.socket) && input.parser.large().is_none();
    is_cancelling
        || !client.output.replies.is_empty()
        || client.paused_by.has(PauseReason::WORKING)
        || !(io.can_detach(client.socket) || io.has_delivered_all_events())
}

/// Returns whether a client has nothing in flight, between shards or in the kernel.
fn is_drained(io: &mut ShardIo, client: &Client) -> bool {
    client.paused_by == PauseReason::MOVING
        && client.output.replies.is_empty()
        && client.output.held_back == HeldBackOn::Nowhere
        && client.output_bytes() == 0
        && io.can_detach(client.socket)
}
