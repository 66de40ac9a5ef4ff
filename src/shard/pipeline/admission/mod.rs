//! Admission: the one place that refuses or delays a command before it runs.
//!
//! On arrival, on the client's shard, in this order. Paths with a folder start at `shard/`.
//!
//! | condition | result | decided in |
//! |---|---|---|
//! | an HTTP request | connection ends | this file |
//! | unknown command, wrong arity | ERR | this file |
//! | a woken BLMOVE may be about to change its keys | waits | `transactions/due_moves.rs` |
//! | subscriptions await their confirmation | waits, unless it subscribes too | this file |
//! | beyond `maxclients`, unless a member opens a link | connection ends | `clients/reserve.rs` |
//! | not logged in | NOAUTH | `acl.rs` |
//! | the user lacks a permission | NOPERM | `acl.rs` |
//! | a RESP2 subscriber sends an ordinary command | ERR | `acl.rs` |
//! | a BARRIER command while replies are pending | waits | this file |
//! | DEBUG without `enable-debug-command` | ERR | this file |
//! | keys of another node or of several slots | CROSSSLOT, CLUSTERDOWN, MOVED | `cluster/route.rs` |
//! | the cluster role is changing, or the bus lags | waits | `cluster/checks.rs` |
//! | slots are about to move between shards | waits | this file |
//! | a group's former primary, for a client of the primary | waits, is forwarded or closed | `failover/mod.rs` |
//! | a replica, for a client with CAPA redirect | REDIRECT; waits during FAILOVER | `redirect.rs` |
//! | a member without a quorum, or that has not caught up | NOQUORUM, MASTERDOWN | `node_state.rs` |
//! | a write that the disk cannot take | MISCONF | `node_state.rs` |
//! | a write while Sentinels may be replacing a busy primary | BUSY | `node_state.rs` |
//! | a write with too few replicas, or on a replica | NOREPLICAS, READONLY | `node_state.rs` |
//! | small files are being loaded at start-up | waits | `clients/short_load.rs` |
//! | stale or incomplete data | MASTERDOWN, LOADING | `node_state.rs` |
//! | a read while the primary's stream has unapplied writes | waits | `replication/late_reads.rs` |
//! | CLIENT PAUSE, or a write pause of the node | waits, unless a member opens a link | `clients/pauses.rs` |
//! | a write while the stream has no room | waits | this file |
//! | a command that may allocate, and has no room yet | waits | `data/eviction/waiting.rs` |
//! | an edit, block or script whose values may be in the SSD tier | waits | `fetching.rs` |
//! | a block or KEYS whose reply may be large, and has no credit yet | waits | `clients/replies.rs` |
//! | very many keys or channels, which have no credit yet or do not fit | waits, OOM | `many_keys.rs` |
//!
//! A data command can run much later and on another shard, so [`Shard::admit`] checks it again there:
//!
//! | condition | result | decided in |
//! |---|---|---|
//! | the slot has moved or is migrating | MOVED, ASK, TRYAGAIN, CLUSTERDOWN | `cluster/route.rs` |
//! | the node's state, as above | MISCONF to LOADING | `node_state.rs` |
//! | eviction cannot make room | OOM | `data/eviction/mod.rs` |
//!
//! Between the two, a command can wait for locks, and gets BUSY if a busy script holds them (`transactions/busy.rs`).
//! A pause that overtakes a command in flight holds it in `transactions/postponed.rs`. Blocks, scripts and tasks call
//! the same checks once they have their locks. A sequenced command is checked when it takes its place instead
//! (`sequenced/placing.rs`).
//!
//! Errors that are specific to a command are not admission. Those of queueing in MULTI, including OOM, start in
//! `pipeline/route.rs`. Those of server commands, such as BUSY for PING and SAVE, are in `server/`.
//!
//! In the usual state a command pays four branches: for due moves, its session, BARRIER and the [`Gates`]. Commands
//! with one key then skip this file, so a new condition must also end their series (`pipeline/series.rs`).

pub(in crate::shard) mod acl;
pub(super) mod fetching;
mod gates;
pub(in crate::shard) mod many_keys;
pub(crate) mod node_state;
pub(crate) mod redirect;

pub(crate) use gates::Gates;
use redirect::redirect_error;
use tracing::warn;

use super::call::{Call, is_short_stream_read};
use super::lookahead::LookaheadHints;
use super::{Dispatch, Request, Step};
use crate::base::transit::SMALL_BYTES;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Error, Flags, Group, Handler, Outcome, Server};
use crate::observe::{crash, monitor};
use crate::resp::Args;
use crate::session::client::{Client, PauseReason};
use crate::shard::clients::reserve::{is_link_command, refuse_reserved};
use crate::shard::data::eviction::Demand;
use crate::shard::limits::HTTP_LOG_INTERVAL_MS;
use crate::shard::role::Role;
use crate::shard::server::{forwarded_peer, joins_unconfirmed, may_debug};
use crate::shard::{Shard, ShardIo, WritePauseReason};

const DEBUG_NOT_ALLOWED: Error = Error::text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);

impl Shard {
    /// Looks a command up, checks that the client may use it now, and executes it.
    pub(super) fn check_and_execute(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        args: &Args<'_>,
        known: LookaheadHints,
    ) -> Step {
        let resolved = match known.command {
            Some(id) => self.env.commands.check(id, args),
            None => self.env.commands.resolve(args),
        };
        let (id, command) = match resolved {
            Ok(resolved) => resolved,
            Err(_) if client.session.is_reserved() => {
                refuse_reserved(&mut self.clients, &mut self.metrics.stats, client);
                return Step::Done;
            }
            Err(error) => {
                let known = self.env.commands.lookup(args);
                if known.is_none() && is_http(args) {
                    self.dispatch.log_http_request(self.env.now.steady_ms, client);
                    self.clients.end(client);
                    return Step::Done;
                }
                if let Some(id) = known {
                    self.metrics.stats.record_rejected(id.index());
                }
                client.clear_caching_flag(&self.env.commands, known);
                // As in Redis, an unknown command is reported before a missing password.
                self.refuse_command(io, client, known, &error);
                return Step::Done;
            }
        };
        crash::note_command(id);
        let request = &Request { id, command, args, known };
        if self.env.shared.blocked_moves.period().is_some() | client.has_awaited_moves
            && self.transactions.delay_for_due_moves(
                &self.env,
                &self.dispatch,
                self.data.keyspace(),
                &self.pauses,
                client,
                request,
            )
        {
            return Step::Wait;
        }
        if client.session.needs_acl_check() | client.subscribed | client.is_subscribing {
            if client.is_subscribing && !joins_unconfirmed(command) {
                return Step::after_earlier_commands(client);
            }
            if client.session.is_reserved() && (!is_link_command(client, args) || forwarded_peer(args).is_some()) {
                refuse_reserved(&mut self.clients, &mut self.metrics.stats, client);
                return Step::Done;
            }
            if let Err(error) = self.authorizer().may_run(io, client, request) {
                return self.reject(io, client, id, &error);
            }
        }
        if command.flags.has(Flags::BARRIER) {
            if !client.output.replies.is_empty() && !may_skip_barrier(client, command, args) {
                return Step::after_earlier_commands(client);
            }
            if command.flags.has(Flags::SYSCMD) && !may_debug(&self.env.config, client) {
                return self.reject(io, client, id, &DEBUG_NOT_ALLOWED);
            }
        }
        if self.gates.any() {
            if self.gates.cluster {
                return self.execute_in_cluster(io, client, request);
            }
            return self.execute_gated(io, client, request);
        }
        self.execute_command(io, client, request)
    }

    /// Runs [`Shard::execute_command`] after the extra admission checks for whichever rare states ([`Gates`]) are
    /// active.
    #[cold]
    pub(in crate::shard) fn execute_gated(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        request: &Request<'_>,
    ) -> Step {
        let Request { id, command, args, .. } = *request;
        if self.gates.moving && !client.session.modes.from_primary {
            self.clients.throttle(client);
            return Step::Wait;
        }
        let Gates { guarded, paused, writers_wait, full, .. } = self.gates;
        let traits = if guarded | paused | writers_wait.is_some() | full {
            request.traits(&self.dispatch, &mut self.scripts, client)
        } else {
            CombinedFlags::default()
        };
        if guarded | paused
            && self.env.config.group.is_some()
            && let Some(step) = self.lead_to_primary(io, client, request, traits)
        {
            return step;
        }
        // A script without flags does not declare whether it writes.
        let may_write = command.group == Group::Scripting && traits.may_propagate();
        if self.gates.guarded
            && client.identity.follows_redirects
            && matches!(self.env.role, Role::Replica { .. })
            && let Some(error) = redirect_error(&self.env, self.replication.primary.as_ref(), client, traits.flags())
        {
            if self.pauses.is_held_for(WritePauseReason::Failover) {
                // During a failover, wait instead of redirecting: the other node may not be the primary yet, and would
                // send the client back.
                self.pauses.hold(client);
                return Step::Wait;
            }
            return self.reject_with_redirect(io, client, id, &error);
        }
        if self.gates.guarded
            && let Err(error) = self.env.check_node_state(traits, self.data.in_script())
        {
            if self.short_load.hold(client) {
                return Step::Wait;
            }
            return self.reject(io, client, id, &error);
        }
        let reads = command.flags.has(Flags::READONLY) || command.group == Group::Scripting;
        if self.gates.guarded && reads && self.replication.late_reads.park_if_stream_has_input(&self.env, io, client) {
            return Step::Wait;
        }
        if self.gates.paused
            && self.pauses.applies_to(&self.env, &self.transactions, client, id, traits)
            && !(self.env.config.group.is_some() && client.output.replies.is_empty() && is_link_command(client, args))
        {
            self.pauses.hold(client);
            return Step::Wait;
        }
        // Published messages fill a group's window too. Elsewhere they pass, because Sentinels depend on them.
        if self.gates.writers_wait.is_some()
            && (may_write || command.flags.has(Flags::WRITE) || traits.may_propagate() && self.env.leads_group())
        {
            self.clients.throttle(client);
            return Step::Wait;
        }
        if self.gates.full
            && (may_write || traits.flags().has(Flags::DENYOOM))
            && self.evictor().waits_for_memory(client, request.demand(client))
        {
            return Step::Wait;
        }
        if self.gates.tier && self.dispatch.probes.waits_for_fetch(&self.env, self.data.keyspace(), client, request) {
            return Step::Wait;
        }
        let step = self.execute_command(io, client, request);
        if client.tracking.is_some() && matches!(step, Step::Done) {
            self.invalidator().after_command(client, id);
        }
        // As in Redis, MONITOR shows a command after it ran, so SELECT appears with the new database. EXEC appears
        // after the commands that it runs.
        let shown = monitor::is_shown(command.flags)
            && !(id == self.dispatch.exec_id && client.paused_by.has(PauseReason::TRANSACTION));
        if self.gates.monitors && shown && matches!(step, Step::Done) {
            self.feed_monitors(io, client, id, args);
        }
        step
    }

    /// Rechecks, just before a data command runs, that it is still allowed. It may have been sent long before.
    pub(in crate::shard) fn admit(&mut self, call: &Call, args: &Args<'_>) -> Outcome {
        let Call { id, applied, .. } = *call;
        if self.gates.cluster {
            self.cluster.check_call(&self.env, &mut self.data, call, args)?;
        }
        // Skip the remaining checks inside a MULTI block or script. As in Redis, it was checked as a whole beforehand,
        // and memory was freed for it then. Keys evicted here would also be logged with its writes, possibly after
        // other clients' concurrent writes to those keys.
        if self.data.log().is_in_block() {
            if self.gates.memory_limit && !self.data.in_script() && self.env.commands.get(id).growth.is_open_ended() {
                self.evictor().extend_ceiling();
            }
            return Ok(());
        }
        if self.gates.guarded && !applied {
            self.env.check_node_state(CombinedFlags::of(self.env.commands.get(id)), self.data.in_script())?;
        }
        if !self.gates.memory_limit {
            return Ok(());
        }
        let flags = self.env.commands.get(id).flags;
        let bytes = if applied { 0 } else { args.request_bytes() };
        if bytes > SMALL_BYTES {
            // Only a string keeps the allocation in which it arrived.
            let keeps = self.env.commands.get(id).group == Group::String && args.frame().is_none();
            if !self.evictor().can_copy(flags, bytes, if keeps { 0 } else { bytes }) {
                return Err(Error::OutOfMemory);
            }
        }
        let demand = Demand::of(self.env.commands.get(id), bytes);
        self.evictor().admit(flags, demand)
    }
}

impl Dispatch {
    /// Warns about a client that sent HTTP, at most once per [`HTTP_LOG_INTERVAL_MS`].
    #[cold]
    fn log_http_request(&mut self, now_ms: u64, client: &Client) {
        if now_ms.saturating_sub(self.http_logged_ms) >= HTTP_LOG_INTERVAL_MS {
            self.http_logged_ms = now_ms;
            warn!(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to Redis. This is likely \
                 due to an attacker attempting to use Cross Protocol Scripting to compromise your Redis instance. Connection from {} aborted.",
                client.address()
            );
        }
    }
}

/// Returns whether a command need not wait for the client's pending replies.
fn may_skip_barrier(client: &Client, command: &Command, args: &Args<'_>) -> bool {
    let replies = &client.output.replies;
    match command.handler {
        // A publish may follow other publishes that are still in flight, because each shard receives them in order.
        Handler::Server(Server::Publish | Server::Spublish) => !replies.awaits_key_command(),
        // Subscriptions share a round trip.
        Handler::Server(Server::Subscribe | Server::Psubscribe) => client.is_subscribing,
        Handler::Server(Server::Multi) => replies.is_sequenced(),
        // Each sequenced command carries its database.
        Handler::Server(Server::Select) => replies.is_sequenced() && !client.session.modes.from_primary,
        Handler::Data(_) => replies.is_sequenced() && is_short_stream_read(command, args),
        // Routing makes EXEC wait if its block cannot join the sequence.
        Handler::Server(Server::Exec) => replies.is_sequenced() && client.session.modes.in_multi,
        _ => false,
    }
}

/// Returns whether a line starts an HTTP POST request or is a `Host:` header. A web page can make a browser
/// send such a request with commands in its body, and none of them may run.
pub(crate) fn is_http(args: &Args<'_>) -> bool {
    args.is(0, "post") || args.is(0, "host:")
}
