//! Leads the clients of a group's member to the primary, when that is or becomes another member.
//!
//! A close is the only signal that every client understands, but it fails the commands in flight. So:
//!
//! | a client that came for the primary | |
//! |---|---|
//! | while this primary resigns | Its commands wait (`resigning.rs`). |
//! | within the [`Window`] after a hand-over | They go to the successor (`routing.rs`, `links.rs`). A cluster answers MOVED. |
//! | on any other member that does not serve as the primary | It is closed. |
//!
//! A promoted member closes the clients that it has told that it is a replica, so that they ask again.
//!
//! Invariants
//! - A command is sent to the successor only if it has not run here, and at most once.
//! - A client that the primary has served never reads this member's data as a replica.
//! - A client that connects within the window may want either node. Its reads are forwarded too, so that it sees the writes
//!   of its application's other connections. If it only reads, it stays afterwards.

mod links;
mod places;
pub(super) mod resigning;
mod routing;

use std::num::NonZeroU64;

use super::limits::{FORWARDING_GRACE_MS, FORWARDING_MS, IDLE_BEFORE_CLOSE_MS, MIN_CONNECTION_MS, STALE_ADDRESS_MS};
use super::pipeline::{Request, Step};
use super::replication::Replication;
use super::{Env, Shard, ShardIo};
use crate::commands::traits::CombinedFlags;
use crate::commands::{Flags, Server};
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::Purpose;
use places::Place;

/// The time after this member's last hand-over in which it forwards, on the steady clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub began_ms: u64,
    /// From this time on, idle clients are closed.
    pub end_ms: u64,
}

impl Window {
    /// Returns the part for the clients that can find the primary by themselves, or that a link serves only in part.
    pub(crate) fn short(self) -> Window {
        Window { end_ms: self.end_ms.min(self.began_ms + FORWARDING_MS), ..self }
    }

    /// Returns the time from which no further command is forwarded.
    pub(crate) fn deadline_ms(self) -> u64 {
        if self.end_ms == 0 { 0 } else { self.end_ms + FORWARDING_GRACE_MS }
    }
}

/// What the control executor knows about the way to the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrimaryView {
    /// The serving primary.
    pub primary: Option<String>,
    /// When `primary` last changed.
    pub changed_ms: u64,
    /// See [`GroupStatus::gateways`](crate::observe::group::GroupStatus::gateways).
    pub gateways: Vec<String>,
    pub window: Window,
    pub own_id: u64,
    /// The IDs of the other members that do not answer.
    pub down: Vec<u64>,
}

#[derive(Default)]
pub(crate) struct Failover {
    view: PrimaryView,
    pub resignation: resigning::Resignation,
    pub links: links::ClientLinks,
    /// Whether the periodic check may find a client to close.
    needs_check: bool,
    /// The clients whose link needs attention at the end of the tick, or that may be ready to be closed.
    due: Vec<SocketId>,
}

impl Failover {
    pub(super) fn set_view(&mut self, view: PrimaryView) {
        self.view = view;
        self.needs_check = true;
    }

    /// Whether this member has just handed over, so that clients may still mistake it for the primary.
    pub(super) fn has_just_handed_over(&self, env: &Env) -> bool {
        !env.leads_group() && env.now.steady_ms < self.view.window.short().end_ms
    }

    /// Whether a new client can reach the primary through this member.
    pub(super) fn is_gateway(&self, env: &Env) -> bool {
        env.leads_group() || self.has_just_handed_over(env) && !env.config.cluster_enabled
    }

    pub(super) fn is_down(&self, member: NonZeroU64) -> bool {
        self.view.down.contains(&member.get())
    }

    fn is_orphan(&self, client: &Client) -> bool {
        client.identity.delegated_by.is_some_and(|member| self.is_down(member))
    }

    /// Records which node a client has come for. Cluster clients follow redirections instead.
    pub(super) fn set_purpose(&mut self, env: &Env, client: &mut Client, purpose: Purpose) {
        if purpose != Purpose::ThisNode && !env.config.cluster_enabled {
            client.identity.purpose = purpose;
            self.needs_check |= !env.serves_as_primary();
        }
    }

    #[inline]
    pub(super) fn has_due_clients(&self) -> bool {
        !self.due.is_empty()
    }

    fn mark_due(&mut self, socket: SocketId) {
        if self.due.last() != Some(&socket) {
            self.due.push(socket);
        }
    }

    /// Closes a client after the replies that it is owed. Its further commands do not run.
    pub(super) fn dismiss(&mut self, client: &mut Client) -> Step {
        client.paused_by.add(PauseReason::DISMISSED);
        self.mark_due(client.socket);
        self.needs_check = true;
        Step::Wait
    }

    /// Returns the time in which a client's commands are forwarded.
    fn window_of(&self, env: &Env, client: &Client) -> Window {
        if is_fully_forwarded(env, client) { self.view.window } else { self.view.window.short() }
    }

    /// Begins to end a client's session on another member if the primary has changed again, or if the client has only read
    /// and stays here. Until a session can end, that member forwards it.
    fn end_outdated_session(&mut self, env: &Env, client: &mut Client) {
        let Some(upstream) = &mut client.upstream else { return };
        let stays_as_reader = client.identity.purpose == Purpose::Unknown && !self.has_just_handed_over(env);
        let is_detour = upstream.link.as_ref().is_some_and(|link| {
            env.serves_as_primary() || self.view.primary.as_ref().is_some_and(|primary| *primary != link.member)
        });
        upstream.is_ending |= (stays_as_reader || is_detour) && !upstream.has_state();
        // An open cursor would skip keys on the next primary.
        if is_detour && !upstream.cursors.is_empty() {
            upstream.cursors.clear();
            self.dismiss(client);
        }
    }

    /// Whether a client that stays beyond the short window should get a link, so that the primary lists it and can close it.
    fn lacks_link(&self, env: &Env, Connection { input, client }: &Connection) -> bool {
        let is_idle = input.is_empty() && !client.paused_by.any() && !is_owed_reply(client);
        let extension = self.view.window.short().end_ms..self.window_of(env, client).end_ms;
        is_idle
            && client.upstream.is_none()
            && client.session.user().is_some()
            && !env.leads_group()
            && extension.contains(&env.now.steady_ms)
    }

    /// Returns whether a client that needs another member should be closed now.
    fn is_time_to_leave(&self, env: &Env, connection: &Connection) -> bool {
        let client = &connection.client;
        let window = self.window_of(env, client);
        // A replica delivers published messages, but not all keyspace events, and the primary does not count them.
        // A subscriber misses the least if it reconnects while the publishers are still held.
        let misses_events = client.subscribed
            && client.upstream.is_none()
            && client.identity.connected_ms <= window.began_ms
            && self.view.primary.is_some();
        let end_ms = if misses_events { self.view.changed_ms } else { window.end_ms };
        is_time_to_close(env, connection, end_ms, window.deadline_ms())
    }

    /// Dismisses the clients whose time is up, and schedules a check of all links. Call it periodically.
    pub(super) fn maintain(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        self.resignation.release(env, clients);
        if !self.needs_check {
            return;
        }
        self.links.check_timeouts(io);
        // Until the group has settled, a client of unknown purpose may yet subscribe.
        self.needs_check = !self.is_settled(env);
        for connection in clients.iter_mut() {
            let client = &mut connection.client;
            if self.is_orphan(client) {
                self.dismiss(client);
            }
            let is_early = self.view.primary.is_none()
                || client.identity.connected_ms < self.view.changed_ms.max(self.view.window.short().end_ms);
            let needs_primary = match client.identity.purpose {
                Purpose::ThisNode => false,
                Purpose::Unknown => client.subscribed && is_early,
                Purpose::Primary | Purpose::Astray => client.replica_handover.is_none(),
            };
            let is_leaving = client.upstream.is_some() || client.paused_by.has(PauseReason::DISMISSED);
            if is_leaving || needs_primary && !env.serves_as_primary() {
                self.needs_check = true;
                self.mark_due(client.socket);
                if needs_primary && self.is_time_to_leave(env, connection) {
                    self.dismiss(&mut connection.client);
                }
            } else if client.identity.was_told_replica && env.serves_as_primary() && client.replica_handover.is_none() {
                self.needs_check = true;
                if is_time_to_close(env, connection, 0, self.view.changed_ms + FORWARDING_GRACE_MS) {
                    self.dismiss(&mut connection.client);
                }
            }
        }
    }

    /// Whether the clients have had time to learn which member is the primary.
    fn is_settled(&self, env: &Env) -> bool {
        self.view.primary.is_some()
            && env.now.steady_ms >= self.view.changed_ms + STALE_ADDRESS_MS
            && !self.has_just_handed_over(env)
    }

    /// Returns which node a client that connects to the ordinary port now has come for.
    pub(in crate::shard) fn purpose_of_new_client(&self, env: &Env, replication: &Replication) -> Purpose {
        if env.config.group.is_none() {
            return Purpose::ThisNode;
        }
        let imports = env.config.imports_from.is_some() && env.config.imports_from == replication.primary;
        if env.serves_as_primary() {
            Purpose::Primary
        } else if self.is_settled(env) || imports {
            Purpose::ThisNode
        } else {
            Purpose::Unknown
        }
    }
}

/// Records whether a command reports this member as a replica. Some libraries then ask only once a minute.
#[inline]
pub(super) fn note_role_query(env: &Env, client: &mut Client, server: Server) {
    if matches!(server, Server::Info | Server::Role | Server::Hello) && env.config.group.is_some() {
        // Cluster clients follow redirections, and the node's own tools are pinned.
        client.identity.was_told_replica |=
            !env.serves_as_primary() && !env.config.cluster_enabled && !client.placement.pinned.get();
    }
}

/// Returns whether to close a client that may be closed from `idle_ms` on while it is idle, and from `busy_ms` on anyway.
fn is_time_to_close(env: &Env, Connection { input, client }: &Connection, idle_ms: u64, busy_ms: u64) -> bool {
    let now_ms = env.now.steady_ms;
    let is_idle = input.is_empty()
        && !client.paused_by.any()
        && !is_owed_reply(client)
        && !client.upstream.as_ref().map_or(client.session.modes.in_multi, |upstream| upstream.in_multi)
        && now_ms >= client.traffic.active_ms + IDLE_BEFORE_CLOSE_MS;
    now_ms >= client.identity.connected_ms + MIN_CONNECTION_MS && now_ms >= if is_idle { idle_ms } else { busy_ms }
}

/// A session that another member forwards counts too. That member decides when it ends.
fn uses_primary_port(env: &Env, client: &Client) -> bool {
    client.identity.is_forwarded
        || client.identity.ends.local.is_some_and(|local| local.port() == env.config.group_primary_port)
}

/// Whether a client has no other way to the primary, and a link can give it all that it gets there.
fn is_fully_forwarded(env: &Env, client: &Client) -> bool {
    uses_primary_port(env, client)
        && !client.subscribed
        && !client.monitor
        && (client.tracking.is_none() || routing::has_portable_tracking(client))
}

fn is_owed_reply(client: &Client) -> bool {
    !client.output.replies.is_empty() || client.paused_by.has(PauseReason::WORKING) || client.awaits_upstream()
}

impl Shard {
    /// Holds or forwards a command on a group's member, or closes its client. Returns `None` if the usual checks decide.
    pub(in crate::shard) fn lead_to_primary(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        request: &Request<'_>,
        traits: CombinedFlags,
    ) -> Option<Step> {
        if client.session.modes.from_primary || client.upstream.is_some() {
            return None;
        }
        let forwards = self.env.now.steady_ms < self.failover.window_of(&self.env, client).deadline_ms()
            && !self.failover.view.gateways.is_empty();
        let needs_other_member = client.identity.purpose == Purpose::Primary && !self.env.leads_group();
        let is_forwarded = forwards && needs_other_member;
        let place = if needs_other_member { places::for_client(&self.env, client, request.id) } else { None };
        if place == Some(Place::Nowhere) {
            return Some(self.failover.dismiss(client));
        }
        let uses_data = traits.may_propagate() || traits.flags().has(Flags::READONLY);
        // A block without data commands may still check a WATCH, or hold a command that must not run here.
        let ends_block = request.id == self.dispatch.exec_id
            && (!client.block.watched.is_empty()
                || needs_other_member && places::has_block_for_primary(&self.env, client));
        // A resigning primary would describe itself as a replica.
        let asks_role = || matches!(request.command.name, "role" | "info") && is_fully_forwarded(&self.env, client);
        let is_for_primary = forwards && place.is_some() || places::needs_primary(request.command);
        if !is_for_primary && !uses_data && !ends_block && !asks_role() {
            return None;
        }
        if self.env.serves_as_primary() {
            return self.failover.resignation.hold(&self.env, &self.pauses, client);
        }
        if self.env.config.cluster_enabled {
            return self.answer_wait_after_hand_over(client, request);
        }
        if self.env.lacks_quorum_for(traits) && !is_forwarded {
            // Other members may have a primary, which the client looks for only after a close.
            let purpose = if client.identity.purpose == Purpose::Primary { Purpose::Primary } else { Purpose::Astray };
            self.failover.set_purpose(&self.env, client, purpose);
            return None;
        }
        let may_be_misled = client.identity.purpose == Purpose::Unknown && !client.identity.follows_redirects;
        if may_be_misled && traits.may_propagate() {
            let purpose = if forwards { Purpose::Primary } else { Purpose::Astray };
            self.failover.set_purpose(&self.env, client, purpose);
        }
        let reads_from_primary = may_be_misled
            && forwards
            && self.failover.has_just_handed_over(&self.env)
            && !client.session.read_only
            && !places::is_scan(request.command);
        if client.identity.purpose != Purpose::Primary && !reads_from_primary || self.env.leads_group() {
            return None;
        }
        if !client.output.replies.is_empty() {
            Some(Step::after_earlier_commands(client))
        } else if forwards && self.begin_forwarding(io, client) {
            // The next attempt is routed like the commands after it.
            self.clients.yield_turn(client);
            Some(Step::Wait)
        } else {
            Some(self.failover.dismiss(client))
        }
    }

    /// Sends the tick's forwarded commands, and closes the dismissed clients that have all their replies.
    #[cold]
    pub(in crate::shard) fn end_failover_tick(&mut self, io: &mut ShardIo) {
        let mut due = std::mem::take(&mut self.failover.due);
        due.sort_unstable_by_key(|socket| socket.index);
        due.dedup();
        due.retain(|socket| {
            let is_finished = |shard: &mut Shard, connection: &mut Connection| {
                if shard.failover.lacks_link(&shard.env, connection) {
                    shard.begin_forwarding(io, &mut connection.client);
                }
                let client = &mut connection.client;
                // The client may have sent its held commands to the new primary itself.
                if connection.input.ended && client.upstream.take_if(|upstream| upstream.is_held).is_some() {
                    shard.failover.dismiss(client);
                }
                shard.failover.end_outdated_session(&shard.env, client);
                if client.upstream.as_ref().is_some_and(|upstream| upstream.is_ending && upstream.owed.is_empty()) {
                    shard.failover.end_forwarding(&shard.env, &mut shard.clients, &mut shard.tracking, io, client);
                }
                let has_link = shard.failover.advance_link(&shard.env, io, client);
                !has_link || client.paused_by.has(PauseReason::DISMISSED) && !is_owed_reply(client)
            };
            self.with_connection(*socket, is_finished) == Some(true)
        });
        if !due.is_empty() {
            self.close_after_released_output(io, due);
        }
    }
}
