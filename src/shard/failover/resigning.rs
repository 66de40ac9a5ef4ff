//! Keeps a primary's clients through its hand-over.
//!
//! 1. Before writes are paused, new commands wait until those in flight have finished ([`drain`]). The pause would
//!    otherwise stop some on another shard, from where they cannot be forwarded. A client in the middle of a WATCH
//!    may continue for most of that time, because its EXEC would fail on the successor.
//! 2. During the pause, reads are admitted only while the lease lasts. The resignation ends it.
//! 3. Every admitted command has therefore begun before the resignation, and has seen committed data. If the lease has
//!    lasted until then, no other primary existed at that time, so the replies may leave however late they are.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use super::places::needs_primary;
use super::routing::with_remaining_timeout;
use crate::base::clock;
use crate::commands::options::int;
use crate::commands::{Handler, Server};
use crate::resp::Writer;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::hold::Hold;
use crate::session::table::ClientTable;
use crate::session::upstream::{Owed, Purpose};
use crate::shard::clients::pauses::Pauses;
use crate::shard::control::Acknowledged;
use crate::shard::limits::{HAND_OVER_DRAIN_MS, INPUT_POLL, LAST_WATCH_MS};
use crate::shard::mesh::tasks::on_all;
use crate::shard::pipeline::{Request, Step};
use crate::shard::{Env, Shard, ShardIo, WritePauseReason};

/// The replicas that are sure to have all writes of a primary that has handed over: its successor.
const CERTAIN_REPLICAS: usize = 1;

#[derive(Default)]
pub(crate) struct Resignation {
    /// Until when new commands wait for the write pause.
    drains_until_ms: Option<u64>,
    /// Whether the shard has the primary's role, which the member has given to a successor while it had its lease.
    pub is_orderly: bool,
    /// Clients with a lower ID have stayed through a hand-over. One may have been between two shards.
    pub first_later_client: u64,
    held: Vec<SocketId>,
    /// The active clients that watched keys when the drain began, sorted by ID.
    watchers: Vec<u64>,
}

impl Resignation {
    pub(crate) fn is_draining(&self) -> bool {
        self.drains_until_ms.is_some()
    }

    fn begin_drain(&mut self, env: &Env, clients: &ClientTable, until_ms: u64) {
        self.drains_until_ms = Some(until_ms);
        let is_active = |client: &&Client| env.now.steady_ms < client.traffic.active_ms + LAST_WATCH_MS;
        let active = clients.iter().map(|connection| &connection.client).filter(is_active);
        self.watchers = active.filter(|client| !client.block.watched.is_empty()).map(|client| client.id).collect();
        self.watchers.sort_unstable();
    }

    pub(crate) fn end_drain(&mut self, env: &Env, clients: &mut ClientTable) {
        self.drains_until_ms = None;
        self.watchers = Vec::new();
        self.release(env, clients);
    }

    /// Makes a command on the primary's data wait, if it must.
    pub(super) fn hold(&mut self, env: &Env, pauses: &Pauses, client: &mut Client) -> Option<Step> {
        let drains = self.drains_until_ms.is_some_and(|until_ms| env.now.steady_ms < until_ms);
        let waits = drains && !self.awaits_watch(env, client)
            || pauses.is_held_for(WritePauseReason::Failover) && !env.has_lease();
        waits.then(|| {
            client.paused_by.add(PauseReason::SUCCESSOR);
            self.held.push(client.socket);
            Step::Wait
        })
    }

    /// Whether the drain lets a client finish its WATCH.
    fn awaits_watch(&self, env: &Env, client: &Client) -> bool {
        !client.block.watched.is_empty()
            && self.watchers.binary_search(&client.id).is_ok()
            && self.drains_until_ms.is_some_and(|until_ms| env.now.steady_ms + LAST_WATCH_MS < until_ms)
    }

    /// Lets the held clients try again.
    pub(crate) fn release(&mut self, env: &Env, clients: &mut ClientTable) {
        for socket in std::mem::take(&mut self.held) {
            clients.resume_socket(&env.commands, socket, PauseReason::SUCCESSOR);
        }
    }
}

/// Holds new commands on a group's primary, and waits for those in flight. The barrier of the write pause must follow.
pub(crate) async fn drain(core: &Rc<Core<Shard>>) {
    if !core.with(|shard, _| shard.env.leads_group() && !shard.pauses.is_paused()) {
        return;
    }
    let until_ms = clock::steady_ms() + HAND_OVER_DRAIN_MS;
    let is_busy = move |shard: &mut Shard, _: &mut ShardIo| {
        if shard.failover.resignation.drains_until_ms != Some(until_ms) {
            shard.failover.resignation.begin_drain(&shard.env, &shard.clients, until_ms);
            shard.update_guard();
        }
        let Shard { env, clients, failover, .. } = shard;
        clients
            .iter()
            .any(|it| runs_data_command(env, &it.client) || failover.resignation.awaits_watch(env, &it.client))
    };
    while on_all(core, is_busy).await.contains(&true) && clock::steady_ms() < until_ms {
        core.tasks.sleep(INPUT_POLL).await;
    }
}

fn runs_data_command(env: &Env, client: &Client) -> bool {
    let uses_data = client.traffic.last_command.is_some_and(|id| needs_primary(env.commands.get(id)));
    !client.output.replies.is_empty()
        || client.block.running.is_some()
        || client.paused_by.has(PauseReason::WORKING) && uses_data
}

impl Shard {
    /// Prepares the clients for the replica's role. Returns false if they must all be closed.
    pub(in crate::shard) fn keep_clients_of_primary(&mut self, io: &mut ShardIo) -> bool {
        // A cluster with one owner may have clients that do not follow MOVED, and others that wait for it.
        let is_orderly = self.failover.resignation.is_orderly;
        let can_lead_on = if self.env.config.cluster_enabled { self.cluster.has_several_owners() } else { is_orderly };
        if !(can_lead_on && self.env.has_committed_all()) {
            return false;
        }
        self.failover.resignation.first_later_client = self.env.shared.clients.next_id.load(Ordering::Relaxed);
        let mut closed = Vec::new();
        let mut blocked = Vec::new();
        for Connection { client, .. } in self.clients.iter_mut() {
            self.failover.set_purpose(&self.env, client, Purpose::Primary);
            // This member has had all earlier writes as the primary, but a blocked command moves to the successor.
            client.identity.has_forwarded_write = client.blocked.is_some();
            let is_owed =
                client.output.withheld.is_some() || client.output.hold != Hold::NONE || client.blocked.is_some();
            if let Some(withheld) = client.output.withheld.as_mut().filter(|_| is_orderly) {
                withheld.waive_lease();
            }
            if runs_data_command(&self.env, client) || is_owed && !is_orderly {
                closed.push(client.socket);
            } else if client.blocked.is_some() {
                blocked.push(client.socket);
            }
        }
        closed.extend(blocked.into_iter().filter(|socket| self.pass_on_blocked(io, *socket).is_none()));
        self.close_after_released_output(io, closed);
        if !self.env.config.cluster_enabled {
            // This member may never see the successor's writes, for example if it is being removed.
            self.invalidator().invalidate_everything(|_| true);
        }
        self.on_gate_progress();
        self.cluster.post_committed(&self.env, &mut self.clients, io);
        true
    }

    /// Makes a blocked command continue on the successor. Returns `None` if that is not possible.
    fn pass_on_blocked(&mut self, io: &mut ShardIo, socket: SocketId) -> Option<()> {
        if self.env.config.cluster_enabled {
            let blocked = self.clients.get(socket)?.blocked.as_ref()?;
            let waiter = blocked.waiter;
            match self.env.commands.get(blocked.command).handler {
                // It gets MOVED with the next topology.
                Handler::Data(_) => {}
                Handler::Server(Server::Wait) => {
                    self.end_wait(io, waiter, Some(Acknowledged { replicas: CERTAIN_REPLICAS, ..Default::default() }));
                }
                Handler::Server(_) | Handler::Container => return None,
            }
            return Some(());
        }
        self.with_connection(socket, |shard, Connection { client, .. }| {
            shard.begin_forwarding(io, client);
            let blocked = shard.end_waiting(io, client)?;
            let owed = if std::mem::take(&mut client.output.muted) { Owed::Discard } else { Owed::Deliver };
            let args = with_remaining_timeout(&shard.env, &blocked);
            client.upstream.as_mut()?.push(&Vec::from_iter(args.args().iter_from(0)), owed);
            Some(())
        })?
    }

    /// Answers WAIT on a cluster's former primary. It has no key to redirect, and may follow a write that ran here.
    pub(super) fn answer_wait_after_hand_over(&mut self, client: &mut Client, request: &Request<'_>) -> Option<Step> {
        let is_wait = matches!(request.command.handler, Handler::Server(Server::Wait)) && !client.session.modes.any();
        (is_wait && self.failover.has_just_handed_over(&self.env)).then(|| {
            self.answer(client, request.id, request.args, |_, client, out| {
                int(request.args.get(1))?;
                int(request.args.get(2))?;
                Writer::new(out, client.session.proto).int(CERTAIN_REPLICAS as i64);
                Ok(())
            });
            Step::Done
        })
    }
}
