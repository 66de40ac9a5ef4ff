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
//! A promoted member closes the clients that it has told that it is a replica, so that they ask again. Before a planned
//! close, a client that has asked for it gets a notice (`notices.rs`).
//!
//! `machine.rs` decides, and this file carries out its answers.
//!
//! Invariants
//! - A client that the primary has served never reads this member's data as a replica.
//! - A client that connects within the window may want either node. Its reads are forwarded too, so that it sees the writes
//!   of its application's other connections. If it only reads, it stays afterwards.

mod links;
mod machine;
pub(super) mod notices;
mod places;
pub(super) mod resigning;
mod routing;
#[cfg(test)]
mod simulator;
mod view;

use std::num::NonZeroU64;
use std::time::Duration;

use super::limits::INPUT_POLL;
use super::pipeline::{Request, Step};
use super::replication::Replication;
use super::{Env, Shard, ShardIo};
use crate::commands::traits::CombinedFlags;
use crate::commands::{Flags, Server};
use crate::config::PrimaryAddress;
use crate::runtime::SocketId;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::{PackedId, Path, Purpose};
use machine::{Admission, Advance, Check, Demand, Reading, Situation, Standing};
pub(crate) use view::{MemberView, PrimaryView, Window};

#[derive(Default)]
pub(crate) struct Failover {
    view: PrimaryView,
    pub resignation: resigning::Resignation,
    pub links: links::ClientLinks,
    /// Whether the periodic check may find a client to notify or to close.
    needs_check: bool,
    /// The clients whose link needs attention at the end of the tick, or that may be ready to be closed.
    due: Vec<SocketId>,
}

impl Failover {
    fn situation(&self, env: &Env) -> Situation<'_> {
        let standing = if !env.leads_group() {
            Standing::Replica
        } else if env.serves_as_primary() {
            Standing::Primary
        } else {
            Standing::PrimaryWithoutQuorum
        };
        Situation {
            view: &self.view,
            now_ms: env.now.steady_ms,
            standing,
            is_in_cluster: env.config.cluster_enabled,
            primary_port: env.config.group_primary_port,
        }
    }

    pub(super) fn set_view(&mut self, view: PrimaryView) {
        self.view = view;
        self.needs_check = true;
    }

    /// Whether this member has just handed over, so that clients may still mistake it for the primary.
    pub(super) fn has_just_handed_over(&self, env: &Env) -> bool {
        self.situation(env).has_just_handed_over()
    }

    /// Whether a new client can reach the primary through this member.
    pub(super) fn is_gateway(&self, env: &Env) -> bool {
        self.situation(env).is_gateway()
    }

    pub(super) fn is_down(&self, member: NonZeroU64) -> bool {
        self.view.is_down(member)
    }

    /// Returns the path of the client that a member's connection relays, by the address that it has announced.
    pub(super) fn path_through(&self, relay: &Client) -> Path {
        let Some(announced) = relay.identity.capabilities.as_deref() else { return Path::RelayedByEarlierRelease };
        let address = PrimaryAddress { host: announced.ip_address.clone(), port: announced.listening_port };
        let member =
            self.view.members.iter().find(|it| PrimaryAddress::of_member(&it.address).as_ref() == Some(&address));
        let id = member.and_then(|member| NonZeroU64::new(member.id));
        id.map(PackedId).map_or(Path::RelayedByRemovedMember, Path::Relayed)
    }

    /// Records which node a client has come for. Cluster clients follow redirections instead.
    pub(super) fn set_purpose(&mut self, env: &Env, client: &mut Client, purpose: Purpose) {
        if purpose != Purpose::ThisNode && !env.config.cluster_enabled {
            client.identity.purpose = purpose;
            self.needs_check |= !env.serves_as_primary();
        }
    }

    /// Returns which node a client that connects to the ordinary port now has come for.
    pub(in crate::shard) fn purpose_of_new_client(&self, env: &Env, replication: &Replication) -> Purpose {
        let imports = || env.config.imports_from.is_some() && env.config.imports_from == replication.primary;
        if env.config.group.is_none() || !env.serves_as_primary() && imports() {
            return Purpose::ThisNode;
        }
        self.situation(env).purpose_of_new_client()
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

    /// Notifies or dismisses the clients whose time has come, and schedules a check of all links. Call it periodically.
    pub(super) fn maintain(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo) {
        self.resignation.release(env, clients);
        if !self.needs_check {
            return;
        }
        self.links.check_timeouts(io);
        // Until the group has settled, a client of unknown purpose may yet subscribe.
        self.needs_check =
            !self.situation(env).is_settled() || self.view.members.iter().any(|member| member.exit_ms.is_some());
        let mut to_notify = Vec::new();
        for connection in clients.iter_mut() {
            let situation = self.situation(env);
            if notices::is_due(env, &situation, &connection.client) {
                to_notify.push(connection.client.socket);
            }
            match situation.check(connection) {
                Check::Settled => {}
                Check::Pending => {
                    self.needs_check = true;
                    self.mark_due(connection.client.socket);
                }
                Check::Dismiss => _ = self.dismiss(&mut connection.client),
            }
        }
        for socket in to_notify {
            clients.with_client(socket, |clients, client| notices::send(env, clients, client));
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
        let situation = self.failover.situation(&self.env);
        let purpose = client.identity.purpose;
        let admission = situation.admit(client, self.demand(&situation, client, request, traits));
        self.failover.needs_check |= client.identity.purpose != purpose;
        match admission {
            Admission::Here => None,
            Admission::AsPrimary => self.failover.resignation.hold(&self.env, &self.pauses, client),
            Admission::AsClusterNode => self.answer_wait_after_hand_over(client, request),
            Admission::AfterEarlierCommands => Some(Step::after_earlier_commands(client)),
            Admission::BeginSession if self.begin_forwarding(io, client) => {
                // The next attempt is routed like the commands after it.
                self.clients.yield_turn(client);
                Some(Step::Wait)
            }
            Admission::BeginSession | Admission::Dismiss => Some(self.failover.dismiss(client)),
        }
    }

    fn demand(
        &self,
        situation: &Situation<'_>,
        client: &Client,
        request: &Request<'_>,
        traits: CombinedFlags,
    ) -> Demand {
        let env = &self.env;
        let needs_other_member = situation.needs_other_member(client);
        let uses_data = traits.may_propagate() || traits.flags().has(Flags::READONLY);
        // A block without data commands may still check a WATCH, or hold a command that must not run here.
        let ends_block = || {
            request.id == self.dispatch.exec_id
                && (!client.block.watched.is_empty()
                    || needs_other_member && places::has_block_for_primary(env, situation, client))
        };
        // A resigning primary would describe itself as a replica.
        let asks_role = || matches!(request.command.name, "role" | "info") && situation.is_fully_forwarded(client);
        Demand {
            place: if needs_other_member { places::for_client(env, situation, client, request.id) } else { None },
            needs_primary: uses_data || places::needs_primary(request.command) || ends_block() || asks_role(),
            may_write: traits.may_propagate(),
            is_scan: client.identity.purpose == Purpose::Unknown && places::is_scan(request.command),
            lacks_quorum: env.lacks_quorum_for(traits),
        }
    }

    /// Sends the tick's forwarded commands, and closes the dismissed clients that have all their replies.
    #[cold]
    pub(in crate::shard) fn end_failover_tick(&mut self, io: &mut ShardIo) {
        let mut due = std::mem::take(&mut self.failover.due);
        due.sort_unstable_by_key(|socket| socket.index);
        due.dedup();
        due.retain(|socket| self.with_connection(*socket, |shard, it| !shard.advance_client(io, it)) == Some(true));
        if !due.is_empty() {
            self.close_after_released_output(io, due);
        }
    }

    /// Takes a due client's next step. Returns whether it stays connected.
    fn advance_client(&mut self, io: &mut ShardIo, connection: &mut Connection) -> bool {
        let Shard { env, failover, clients, tracking, .. } = self;
        let advance = failover.situation(env).advance(connection);
        let client = &mut connection.client;
        match advance {
            Advance::Nothing => {}
            Advance::BeginSession => {
                if self.begin_forwarding(io, client) {
                    io.tick_again();
                }
            }
            Advance::OpenLink => return failover.links.open(env, io, client, &failover.view).is_some(),
            Advance::Exchange { is_last, reading } => {
                failover.links.exchange(io, client, is_last, reading == Reading::On);
                failover.needs_check |= reading != Reading::On;
                if reading == Reading::Paused {
                    io.wake_within(INPUT_POLL);
                    failover.mark_due(client.socket);
                }
            }
            Advance::Wait(wait_ms) => {
                io.wake_within(Duration::from_millis(wait_ms));
                failover.mark_due(client.socket);
            }
            Advance::EndSession => failover.end_forwarding(env, clients, tracking, io, client),
            Advance::Dismiss => {
                failover.dismiss(client);
                io.tick_again();
            }
            Advance::Close => return false,
        }
        if !machine::is_finished(client) {
            return true;
        }
        // A close would drop the output in the reply gate. An ending client gets no more pushes, so the wait ends.
        let awaits_gate = self.gates.holds_replies && !client.output.ready.is_empty()
            || client.output.withheld.as_mut().is_some_and(|withheld| withheld.next_release().is_some());
        if awaits_gate {
            self.clients.end(client);
        }
        awaits_gate
    }
}
