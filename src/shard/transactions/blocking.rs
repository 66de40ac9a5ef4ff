//! Blocking commands, such as BLPOP and XREAD BLOCK, on the client's shard: how a command starts waiting, is served,
//! times out, or ends with UNBLOCKED. `ready_keys.rs` wakes it from the key's shard, and `commands/blocking.rs` is the
//! handlers' interface.
//!
//! Invariants
//! - A blocked command ends exactly once: served for one key, by its timeout, by CLIENT UNBLOCK, by a change of role or
//!   of its slot's owner, or by a disconnect.
//! - No shard serves it after that. If a key arrives for it later, the command's serial number does not match, or the
//!   client is gone.
//!
//! The key owners' side is in [`ready_keys`](crate::shard::transactions::ready_keys).

use std::rc::Rc;
use std::time::Duration;

use super::blocked_clients::plan_of_blocked;
use super::due_moves::keys_of_move;
use super::in_progress::Work;
use crate::commands::blocking::{Block, Blocking, TimeoutReply};
use crate::commands::clients::UnblockReason;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Handler};
use crate::keyspace::{Hasher, Kind};
use crate::observe::stats::CallResult;
use crate::resp::Args;
use crate::runtime::Core;
use crate::session::client::{Blocked, Client, Connection, PauseReason, ReplyStart};
use crate::session::credit::Dropped;
use crate::session::hold::Hold;
use crate::session::table::ClientTable;
use crate::shard::clients::credit::Need;
use crate::shard::control::{Acknowledged, ControlRequest};
use crate::shard::pipeline::admission::redirect::redirect_error;
use crate::shard::pipeline::call::Call;
use crate::shard::push::pubsub::PubSub;
use crate::shard::{Env, Notice, Shard, ShardIo, post_notice, send_to_control};
use crate::transaction::coordinator::ShardSet;
use crate::transaction::waiters::{KeyId, Turn, WaitCondition, Waiter};

const UNBLOCKED: Error = Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");
pub(crate) const AOF_DISABLED_ERROR: Error =
    Error::text("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
const ROLE_CHANGED: Error =
    Error::text("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)");

/// A request to the shard that owns a key to add a blocked command to that key's wait queue.
pub(crate) struct WaitRequest {
    turn: Turn,
    name: KeyId,
    key: Box<[u8]>,
    want: WaitCondition,
}

/// Builds the requests that register a blocked command for each of its keys, grouped by the shard that owns the key.
fn wait_requests(
    env: &Env,
    hasher: &Hasher,
    waiter: Waiter,
    db: usize,
    args: &Args<'_>,
    block: &Block,
) -> Vec<Vec<WaitRequest>> {
    let mut requests: Vec<Vec<WaitRequest>> = (0..env.shards()).map(|_| Vec::new()).collect();
    for (at, argument) in block.keys.clone().enumerate() {
        let key = args.get(argument);
        let name = KeyId::new(db, hasher.hash(key));
        let owner = env.slots.shard_of(name.slot);
        let news = block.wake_conditions.get(at).cloned().unwrap_or_default();
        let want = WaitCondition { kind: block.kind, wakes_when_gone: block.wakes_on_delete, news };
        requests[owner].push(WaitRequest { turn: Turn { waiter, argument }, name, key: key.into(), want });
    }
    requests
}

/// Records the control executor's ID for a client's WAIT, so that the WAIT can be cancelled. Cancels it at once if the
/// client has stopped waiting.
pub(crate) fn record_wait_number(clients: &mut ClientTable, io: &mut ShardIo, waiter: Waiter, number: u64) {
    let blocked = clients.get_mut(waiter.socket).and_then(|connection| connection.client.blocked.as_mut());
    match blocked.filter(|blocked| blocked.waiter == waiter) {
        Some(blocked) => blocked.ack_wait_id = Some(number),
        None => send_to_control(io, ControlRequest::WaitOver(number)),
    }
}

impl Shard {
    /// Blocks a client. The locks on its keys are still held, so no change to them is missed.
    fn start_waiting(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
        block: Block,
        nanoseconds: u64,
    ) -> Waiter {
        // The control executor ends a WAIT at its timeout, because the reply needs its count.
        let timer_ms = block.until_ms.filter(|_| !block.keys.is_empty());
        let waiter = self.transactions.blocked.insert(self.env.id, client.socket, timer_ms);
        let requests = wait_requests(&self.env, self.data.keyspace().hasher(), waiter, call.database, args, &block);
        for (shard, requests) in requests.into_iter().enumerate().filter(|(_, requests)| !requests.is_empty()) {
            if shard == self.env.id {
                self.register_waiter(requests);
            } else {
                post_notice(io, shard, Notice::Blocked(requests));
            }
        }
        let blocked = client.blocked.insert(Box::new(Blocked {
            waiter,
            command: call.id,
            args: self.data.blocking_mut().retry_args.take().unwrap_or_else(|| args.to_owned()),
            database: call.database,
            touches: call.touches,
            keys: block.keys,
            until_ms: block.until_ms,
            at_timeout: block.timeout_reply,
            extra_key: block.extra_key,
            ack_wait_id: None,
            is_dropped: false,
            nanoseconds,
        }));
        if let Some(keys) = keys_of_move(self.data.keyspace().hasher(), blocked) {
            self.env.shared.blocked_moves.insert(keys);
        }
        client.paused_by.add(PauseReason::BLOCKED);
        // Schedule the client, so that a hang-up in the meantime is noticed.
        self.clients.schedule(client.socket);
        self.transactions.blocked.set_timer(&self.env, &self.pauses);
        waiter
    }

    /// Blocks a client in WAIT until the control executor answers.
    pub(in crate::shard) fn wait_for_replicas(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        until_ms: Option<u64>,
        at_timeout: TimeoutReply,
    ) -> Waiter {
        let handler = |_: &mut crate::commands::Ctx<'_>, _: &Args<'_>| Ok(());
        let call = Call::of(client, id, handler, false);
        let block = Block::on(0..0, Kind::String, until_ms, at_timeout);
        self.start_waiting(io, client, &call, args, block, 0)
    }

    /// Ends a WAIT with the acknowledgements received, on success or at its timeout. `None` means that the node has
    /// stopped being a primary.
    pub(in crate::shard) fn end_wait(&mut self, io: &mut ShardIo, waiter: Waiter, acknowledged: Option<Acknowledged>) {
        self.with_connection(waiter.socket, |shard, Connection { client, .. }| {
            let Some(blocked) = client.blocked.as_mut().filter(|blocked| blocked.waiter == waiter) else { return };
            blocked.ack_wait_id = None;
            let Acknowledged { replicas, local, file_is_gone } = acknowledged.unwrap_or_default();
            blocked.at_timeout = match blocked.at_timeout {
                TimeoutReply::Pair(..) => TimeoutReply::Pair(local.into(), replicas as i64),
                _ => TimeoutReply::Int(replicas as i64),
            };
            let error = match acknowledged {
                None => Some(ROLE_CHANGED),
                Some(_) => file_is_gone.then_some(AOF_DISABLED_ERROR),
            };
            shard.abort_wait(io, client, error);
        });
    }

    /// Unregisters a client's blocked command and returns it.
    pub(in crate::shard) fn end_waiting(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Box<Blocked>> {
        let blocked = client.blocked.take()?;
        self.moves.on_wait_ended(&self.env, &mut self.fairness, io, client);
        let waiter = blocked.waiter;
        if let Some(number) = blocked.ack_wait_id {
            send_to_control(io, ControlRequest::WaitOver(number));
        }
        self.transactions.blocked.remove(waiter, blocked.until_ms);
        if let Some(keys) = keys_of_move(self.data.keyspace().hasher(), &blocked) {
            self.env.shared.blocked_moves.remove(keys);
        }
        if self.slot_moves.has_keys_in_transit() {
            self.slot_moves.postpone_unblocked(waiter);
            return Some(blocked);
        }
        let args = blocked.args.args();
        let owners: ShardSet = blocked.keys.clone().map(|key| self.env.slots.shard_of_key(args.get(key))).collect();
        for shard in owners.iter() {
            if shard == self.env.id {
                self.remove_waiter(waiter);
            } else {
                post_notice(io, shard, Notice::Unblocked(waiter));
            }
        }
        Some(blocked)
    }

    /// Ends a client's wait with its timeout reply, or with an error. Returns whether it was blocked.
    fn abort_wait(&mut self, io: &mut ShardIo, client: &mut Client, error: Option<Error>) -> bool {
        let Some(blocked) = self.end_waiting(io, client) else { return false };
        let start = client.reply_start();
        let at_timeout = blocked.at_timeout;
        let failed = error.is_some();
        if self.gates.holds_replies && !failed && !blocked.keys.is_empty() {
            // The timeout reply says that the keys are still empty.
            client.output.hold |= Hold::LEASE;
        }
        self.clients.reply(&mut self.metrics.stats, client, |out| match error {
            Some(error) => Err(error),
            None => {
                at_timeout.write(out);
                Ok(())
            }
        });
        drop_reply_if_muted(&mut self.clients, &mut self.pubsub, client, start);
        let result = if failed { CallResult::Failed } else { CallResult::Ok };
        self.metrics.stats.record_call(blocked.command.index(), blocked.nanoseconds, result);
        if self.metrics.charge_and_should_observe(blocked.nanoseconds) {
            self.metrics.observe(&self.env, client, blocked.command, &blocked.args.args(), blocked.nanoseconds, 0);
        }
        self.clients.resume(&self.env.commands, client, PauseReason::BLOCKED);
        true
    }

    /// Runs CLIENT UNBLOCK for a client, if it is on this shard. Returns whether it was blocked.
    pub(in crate::shard) fn unblock(&mut self, io: &mut ShardIo, id: i64, reason: UnblockReason) -> bool {
        let found = self.clients.iter().find(|connection| connection.client.id as i64 == id);
        let Some(socket) = found.map(|connection| connection.client.socket) else { return false };
        let error = match reason {
            UnblockReason::Timeout => None,
            UnblockReason::Error => Some(UNBLOCKED),
        };
        self.with_connection(socket, |shard, it| shard.abort_wait(io, &mut it.client, error)).unwrap_or(false)
    }

    /// Finishes serving the clients that are blocked on a key of this shard.
    pub(super) fn end_round(&mut self, name: KeyId) {
        if self.rounds().end(name) && self.transactions.waiters.is_empty() {
            self.update_recording();
        }
    }

    /// Adds a blocked command to the wait queues of its keys, on the shard that owns them.
    pub(in crate::shard) fn register_waiter(&mut self, requests: Vec<WaitRequest>) {
        for WaitRequest { turn, name, key, want } in requests {
            self.transactions.waiters.wait(name, &key, turn, want);
        }
        self.update_recording();
    }

    /// Removes a blocked command from the wait queues of its keys, on the shard that owns them.
    pub(in crate::shard) fn remove_waiter(&mut self, waiter: Waiter) {
        self.transactions.waiters.leave(waiter);
        self.update_recording();
    }

    /// Runs a command that may block. All its keys must be available on this shard, without lock conflicts.
    pub(in crate::shard) fn execute_blocking(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Result<(), Dropped> {
        self.client_memory.admit_stream_read(&self.env, client, call.id)?;
        let response = self.run_here(io, client, call, args)?;
        match self.data.blocking_mut().block.take() {
            Some(block) => {
                self.start_waiting(io, client, call, args, block, response.nanoseconds);
            }
            None => self.metrics.record_run(&self.env, &mut self.clients, client, call.id, args, &response),
        }
        Ok(())
    }

    /// Reruns a local client's command, if it is still blocked, now that an awaited key is ready and available on this
    /// shard.
    pub(super) fn serve_waiter(&mut self, io: &mut ShardIo, turn: Turn) {
        self.serve_blocked(io, turn.waiter, Some(turn.argument));
    }

    /// Begins the transaction that serves a dropped reader, and returns its number.
    pub(in crate::shard) fn check_out_for_dropped_reader(&mut self, io: &mut ShardIo, blocked: &Blocked) -> usize {
        let plan = plan_of_blocked(&self.env, self.data.keyspace(), blocked);
        self.transactor().begin_transaction(io, plan, Work::ServeDropped(blocked.waiter))
    }

    /// Reruns a blocked command for the key at the argument `ready_key`, or a dropped one for all its keys.
    pub(super) fn serve_blocked(&mut self, io: &mut ShardIo, waiter: Waiter, ready_key: Option<usize>) {
        self.with_connection(waiter.socket, |shard, connection| {
            let client = &mut connection.client;
            if client.blocked.as_ref().is_some_and(|it| it.waiter == waiter && it.is_dropped == ready_key.is_none()) {
                shard.serve_client(io, client, ready_key);
            }
        });
    }

    fn serve_client(&mut self, io: &mut ShardIo, client: &mut Client, ready_key: Option<usize>) {
        let Some(mut blocked) = client.blocked.take() else { return };
        let Blocked { command: id, database, touches, .. } = *blocked;
        let Handler::Data(handler) = self.env.commands.get(id).handler else {
            unreachable!("only data commands block on keys")
        };
        let may_wait = self.dispatch.is_repeatable(id);
        let call = Call { database, visiting: true, blocks: true, may_wait, ..Call::of(client, id, handler, touches) };
        let start = client.reply_start();
        if client.session.needs_acl_check()
            && let Err(error) = self.authorizer().authorize(io, client, id, &blocked.args.args())
        {
            client.blocked = Some(blocked);
            self.end_waiting(io, client);
            self.reject(io, client, id, &error);
            drop_reply_if_muted(&mut self.clients, &mut self.pubsub, client, start);
            return self.clients.resume(&self.env.commands, client, PauseReason::BLOCKED);
        }
        self.metrics.begin_command();
        *self.data.blocking_mut() = Blocking { ready_key, ..Blocking::default() };
        let args = blocked.args.args();
        let admitted = self.client_memory.admit_stream_read(&self.env, client, id);
        let outcome = admitted.and_then(|()| self.run_here(io, client, &call, &args));
        let still_blocked = std::mem::take(self.data.blocking_mut()).block.is_some();
        let was_dropped = std::mem::replace(&mut blocked.is_dropped, outcome.is_err());
        let mut response = match outcome {
            Ok(response) => response,
            Err(dropped) => {
                client.blocked = Some(blocked);
                client.block.transaction = None;
                return self.client_memory.await_credit_in_flight(&self.env, client, Need::InFlight, dropped);
            }
        };
        blocked.nanoseconds += response.nanoseconds;
        response.nanoseconds = blocked.nanoseconds;
        let has_timed_out = was_dropped && blocked.until_ms.is_some_and(|at_ms| at_ms <= self.env.now.steady_ms);
        client.blocked = Some(blocked);
        if still_blocked {
            if has_timed_out {
                self.abort_wait(io, client, None);
            }
            return;
        }
        if let Some(blocked) = self.end_waiting(io, client) {
            self.metrics.record_run(&self.env, &mut self.clients, client, id, &blocked.args.args(), &response);
        }
        drop_reply_if_muted(&mut self.clients, &mut self.pubsub, client, start);
        self.clients.resume(&self.env.commands, client, PauseReason::BLOCKED);
    }

    /// Unblocks all clients because the node is becoming a replica. They are redirected, or get an error and are
    /// closed.
    pub(crate) fn unblock_all(&mut self, io: &mut ShardIo) {
        for socket in self.transactions.blocked.sockets() {
            self.with_connection(socket, |shard, connection| {
                let flags =
                    connection.client.blocked.as_ref().map(|blocked| shard.env.commands.get(blocked.command).flags);
                if let Some(redirect) = flags.and_then(|flags| {
                    redirect_error(&shard.env, shard.replication.primary.as_ref(), &connection.client, flags)
                }) {
                    shard.abort_wait(io, &mut connection.client, Some(redirect));
                    return;
                }
                shard.abort_wait(io, &mut connection.client, Some(ROLE_CHANGED));
                shard.clients.end(&mut connection.client);
            });
        }
    }

    /// Ends the waits for keys that this cluster node no longer serves.
    pub(in crate::shard) fn redirect_blocked(&mut self, io: &mut ShardIo) {
        for socket in self.transactions.blocked.sockets() {
            self.with_connection(socket, |shard, connection| {
                if let Err(error) = shard.cluster.check_blocked(&shard.env, &connection.client) {
                    shard.abort_wait(io, &mut connection.client, Some(error));
                }
            });
        }
    }

    /// Checks the next group of blocked clients, and ends those that have disconnected without an event.
    pub(in crate::shard) fn end_disconnected_blocked_clients(&mut self, io: &mut ShardIo) {
        let sockets = self.transactions.blocked.next_to_check();
        self.end_disconnected_clients(io, &sockets);
    }

    /// Times out the blocked clients whose deadlines have passed, and ends CLIENT PAUSE if it is over.
    fn time_out(&mut self, io: &mut ShardIo, alarm_ms: u64) {
        self.read_clock();
        self.transactions.blocked.on_alarm(alarm_ms);
        while let Some(socket) = self.transactions.blocked.pop_timed_out(self.env.now.steady_ms) {
            self.with_connection(socket, |shard, connection| {
                // The data of a dropped reader has arrived in time.
                !connection.client.is_dropped_reader() && shard.abort_wait(io, &mut connection.client, None)
            });
        }
        if self.pauses.by_client().is_some_and(|pause| pause.until_ms <= self.env.now.steady_ms) {
            self.unpause();
        }
        self.transactions.blocked.set_timer(&self.env, &self.pauses);
        io.tick_again();
    }
}

/// Drops the reply that was just written, if CLIENT REPLY suppresses it.
fn drop_reply_if_muted(clients: &mut ClientTable, pubsub: &mut PubSub, client: &mut Client, start: ReplyStart) {
    if std::mem::take(&mut client.output.muted) {
        client.drop_reply(start);
        pubsub.flush_deferred(clients, client);
    }
}

pub(super) async fn run_timer(core: Rc<Core<Shard>>, alarm_ms: u64, sleep_ms: u64) {
    core.tasks.sleep(Duration::from_millis(sleep_ms)).await;
    core.with(|shard, io| shard.time_out(io, alarm_ms));
}
