//! The slow path of dispatch, for rare states: pauses, monitors, full memory, and clients that are unauthenticated, in
//! MULTI or muted.
//!
//! While none of these applies, a command pays one branch for [`Gates`] and one for its session's modes.

pub mod acl;
pub mod node_state;
pub mod redirect;
use tracing::warn;

use super::call::Call;
use super::dispatch::Step;
use super::lookahead::Known;
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Error, Flags, Group, Handler, Outcome};
use crate::observe::monitor;
use crate::resp::{Args, Proto};
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::HTTP_LOG_INTERVAL_MS;
use crate::shard::server::is_for_subscribers;
use crate::shard::transactions::multi::{NOT_IN_BLOCK, aborted_by};
use crate::shard::{Shard, ShardIo};

const NOAUTH: Error = Error::text("NOAUTH Authentication required.");

const ONLY_FOR_SUBSCRIBERS: &[u8] =
    b"': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";

/// Flags for rare states. While all are off, they cost each command one branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    pub monitors: bool,
    /// Clients of this shard have tracking on.
    pub tracking: bool,
    pub paused: bool,
    /// `maxmemory` is set.
    pub memory_limit: bool,
    /// Memory is too far above `maxmemory`, so commands that may allocate wait.
    pub full: bool,
    /// Some keys of this shard are locked.
    pub locks: bool,
    /// The node's role, or the state of its data, may forbid commands.
    pub guarded: bool,
    /// The control executor is lagging, so writers wait.
    pub log_backpressure: bool,
    /// Slots are about to move between shards, so new commands wait.
    pub moving: bool,
    /// `cluster-enabled`: commands may be for another node.
    pub cluster: bool,
    /// Replies wait for fsync. Commands do not.
    pub unsaved: bool,
}

impl Gates {
    #[inline]
    pub(in crate::shard) fn any(self) -> bool {
        self.cluster | self.any_rare()
    }

    /// Returns whether any gate other than `cluster` is on. Cluster mode has its own fast path.
    #[inline]
    pub(in crate::shard) fn any_rare(self) -> bool {
        self.monitors
            | self.tracking
            | self.paused
            | self.memory_limit
            | self.full
            | self.locks
            | self.guarded
            | self.log_backpressure
            | self.moving
    }
}

impl Shard {
    /// Recomputes the gates from the shard's state.
    pub fn set_gates(&mut self) {
        self.gates = Gates {
            monitors: self.monitors.any(),
            tracking: self.caching.clients > 0,
            paused: self.pauses.is_paused(),
            memory_limit: self.enforces_maxmemory(),
            full: self.gates.full,
            locks: !self.transactions.locks().is_idle(),
            guarded: self.env.is_guarded(),
            log_backpressure: self.gates.log_backpressure,
            moving: self.slot_moves.is_on(),
            cluster: self.env.config.cluster_enabled,
            unsaved: self.env.config.syncs_always() || self.data.unsaved.is_waited_for(),
        };
        let watches = self.watches_keys();
        self.data.keyspace.changes.set_recording(watches);
    }

    /// Runs [`Shard::execute_command`] with the extra checks for the gates that are on.
    #[cold]
    pub(in crate::shard) fn execute_gated(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        command: &Command,
        args: &Args<'_>,
        known: Known,
    ) -> Step {
        if self.gates.moving && !client.session.modes.from_primary {
            self.clients.throttle(client);
            return Step::Wait;
        }
        let Gates { guarded, paused, log_backpressure: behind, full, .. } = self.gates;
        let traits = if guarded | paused | behind | full {
            self.traits(client, id, command, args)
        } else {
            CombinedFlags::default()
        };
        // A script without flags does not declare whether it writes.
        let may_write = command.group == Group::Scripting && traits.may_propagate();
        if self.gates.guarded
            && client.identity.follows_redirects
            && let Some(step) = self.redirect_to_primary(io, client, id, traits.flags())
        {
            return step;
        }
        if self.gates.guarded
            && let Err(error) = self.env.check_node_state(traits, self.data.in_script)
        {
            return self.reject(io, client, id, &error);
        }
        let reads = command.flags.has(Flags::READONLY) || command.group == Group::Scripting;
        if self.gates.guarded && reads && self.waits_for_stream(io, client) {
            return Step::Wait;
        }
        if self.gates.paused && self.waits_for_unpause(client, id, traits) {
            return Step::Wait;
        }
        if self.gates.log_backpressure && (may_write || command.flags.has(Flags::WRITE)) {
            self.clients.throttle(client);
            return Step::Wait;
        }
        if self.gates.full && (may_write || traits.flags().has(Flags::DENYOOM)) && self.waits_for_memory(client) {
            return Step::Wait;
        }
        let step = self.execute_command(io, client, id, command, args, known);
        if client.tracking.is_some() && matches!(step, Step::Done) {
            self.after_command(client, id);
        }
        // As in Redis, MONITOR shows a command after it ran, so SELECT appears with the new database. EXEC appears
        // after the commands of its block.
        let shown = monitor::is_shown(command.flags)
            && !(id == self.dispatch.exec_id && client.paused_by.has(PauseReason::TRANSACTION));
        if self.gates.monitors && shown && matches!(step, Step::Done) {
            self.feed_monitors(io, client, id, args);
        }
        step
    }

    /// Intercepts a command because of the client's mode, such as MULTI. Returns `None` if it should run normally.
    #[cold]
    pub(in crate::shard) fn execute_in_mode(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        command: &Command,
        args: &Args<'_>,
    ) -> Option<Step> {
        if client.session.modes.in_multi && !bypasses_multi_queue(command) {
            let outcome = if command.flags.has(Flags::NO_MULTI) {
                Err(NOT_IN_BLOCK)
            } else {
                self.enqueue(client, id, command, args)
            };
            if let Err(error) = outcome {
                return Some(self.reject(io, client, id, &error));
            }
            self.clients.reply(&mut self.metrics.stats, client, |out| {
                out.simple("QUEUED");
                Ok(())
            });
            return Some(Step::Queued);
        }
        None
    }

    /// Executes a command and drops its reply, for CLIENT REPLY OFF or SKIP.
    #[cold]
    pub(in crate::shard) fn execute_muted(&mut self, io: &mut ShardIo, client: &mut Client, args: &Args<'_>) -> Step {
        let start = client.reply_start();
        let mode = client.session.reply_mode;
        if mode == ReplyMode::Skip {
            client.session.reply_mode = ReplyMode::On;
        }
        client.output.muted = true;
        let step = self.check_and_execute(io, client, args, Known::default());
        // CLIENT REPLY ON does reply, and so does RESET if replies were off.
        if client.output.muted {
            client.drop_reply(start);
            client.output.muted =
                client.paused_by.has(PauseReason::WORKING) || client.paused_by.has(PauseReason::BLOCKED);
            self.flush_deferred_pushes(client);
            if matches!(step, Step::Wait) {
                client.session.reply_mode = mode;
            }
        }
        step
    }

    /// Checks that an unauthenticated, restricted or subscribed client may use a command.
    #[inline(never)]
    pub(in crate::shard) fn may_run(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        command: &Command,
        args: &Args<'_>,
    ) -> Outcome {
        if !client.session.is_authenticated() && !command.flags.has(Flags::NO_AUTH) {
            return Err(NOAUTH);
        }
        self.authorize(io, client, id, args)?;
        if client.subscribed && client.session.proto == Proto::Resp2 && !is_for_subscribers(command) {
            let name = self.env.commands.full_name(id).as_bytes();
            return Err(Error::concat(&[b"ERR Can't execute '", name, ONLY_FOR_SUBSCRIBERS]));
        }
        Ok(())
    }

    /// Ends a connection that sent HTTP. A web page can make a browser send a request with commands in its body, and
    /// none of them may run.
    #[cold]
    pub(in crate::shard) fn abort_http(&mut self, client: &mut Client) {
        if self.env.now_ms.saturating_sub(self.dispatch.http_logged_ms) >= HTTP_LOG_INTERVAL_MS {
            self.dispatch.http_logged_ms = self.env.now_ms;
            warn!(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to Redis. This is likely \
                 due to an attacker attempting to use Cross Protocol Scripting to compromise your Redis instance. Connection from {} aborted.",
                client.address()
            );
        }
        self.clients.end(client);
    }

    /// Refuses a command before it runs.
    #[cold]
    pub(in crate::shard) fn reject(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        error: &Error,
    ) -> Step {
        self.metrics.stats.record_rejected(id.index());
        self.refuse_command(io, client, Some(id), error);
        Step::Done
    }

    /// Replies to a refused command. Inside MULTI this fails the block, and a refused EXEC discards it.
    pub(in crate::shard) fn refuse_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: Option<CommandId>,
        error: &Error,
    ) {
        client.session.end_asking();
        if let Some(multi) = &mut client.block.queued {
            multi.fail();
        }
        if id == Some(self.dispatch.exec_id) {
            self.forget_block(client);
            self.unwatch(io, client);
            let error = aborted_by(error);
            return self.clients.reply_error(&mut self.metrics.stats, client, &error);
        }
        self.clients.reply_error(&mut self.metrics.stats, client, error);
    }

    /// Checks that a command may run now, which can be long after it was sent.
    pub(in crate::shard) fn admit(&mut self, call: &Call, args: &Args<'_>) -> Outcome {
        let Call { id, applied, .. } = *call;
        if self.gates.cluster {
            self.check_call(call, args)?;
        }
        // As in Redis, a block is checked, and room is made for it, as a whole beforehand. Its log entries may be
        // ordered after other clients' concurrent writes to keys that it does not name.
        if self.data.log.is_in_block() {
            return Ok(());
        }
        if self.gates.guarded && !applied {
            self.env.check_node_state(CombinedFlags::of(self.env.commands.get(id)), self.data.in_script)?;
        }
        if self.gates.memory_limit { self.make_room(id) } else { Ok(()) }
    }
}

/// Returns whether a command runs immediately inside MULTI instead of being queued.
fn bypasses_multi_queue(command: &Command) -> bool {
    use crate::commands::Server::{Discard, Exec, Quit, Reset};
    matches!(command.handler, Handler::Server(Discard | Exec | Quit | Reset))
}
