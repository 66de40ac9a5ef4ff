//! Blocking commands on the client's shard: how a command starts waiting, is served, and times out.
//!
//! Invariants
//! - A blocked command ends exactly once: served for one key, by its timeout, by CLIENT UNBLOCK, by a change of role or
//!   of its slot's owner, or by a disconnect.
//! - No shard serves it after that. A later offer of a key finds a different serial number, or no client.
//!
//! The key owners' side is in [`ready_keys`](crate::shard::transactions::ready_keys).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use crate::base::clock;
use crate::commands::blocking::{Block, Blocking, TimeoutReply};
use crate::commands::clients::UnblockReason;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Handler};
use crate::keyspace::Kind;
use crate::observe::stats::CallResult;
use crate::resp::Args;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Blocked, Client, PauseReason, ReplyStart};
use crate::shard::control::{Acknowledged, Control};
use crate::shard::limits::HANG_UP_CHECKS_PER_ROUND;
use crate::shard::pipeline::call::Call;
use crate::shard::{Notice, Shard, ShardIo, send_to_control};
use crate::transaction::checkout::Plan;
use crate::transaction::coordinator::ShardSet;
use crate::transaction::waiters::{KeyId, Turn, WaitCondition, Waiter};

const UNBLOCKED: Error = Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");
pub const NO_FILE: Error = Error::text("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
const ROLE_CHANGED: Error =
    Error::text("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)");

/// A timer is set only for a deadline within this time. Housekeeping rechecks later deadlines before they are due.
const TIMER_AHEAD_MS: u64 = 250;

/// The blocked clients of one shard.
#[derive(Default)]
pub struct BlockedClients {
    /// The blocked clients, by serial number.
    sockets: BTreeMap<u64, SocketId>,
    /// The serial of the last client checked for a hang-up.
    last_checked: u64,
    /// Pairs of deadline and serial number.
    deadlines: BTreeSet<(u64, u64)>,
    last_serial: u64,
    /// When the most recently set timer fires.
    alarm_ms: Option<u64>,
}

impl BlockedClients {
    pub fn len(&self) -> usize {
        self.sockets.len()
    }

    /// Returns the number of clients blocked with a timeout.
    pub fn with_timeout(&self) -> usize {
        self.deadlines.len()
    }
}

/// A request to a key's owner to register a blocked command for that key.
pub struct WaitRequest {
    turn: Turn,
    name: KeyId,
    key: Box<[u8]>,
    want: WaitCondition,
}

impl Shard {
    /// Runs a command that may block. All its keys are here and unlocked.
    pub(in crate::shard) fn execute_blocking(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) {
        let response = self.run_here(io, client, call, args);
        match self.data.blocking.block.take() {
            Some(block) => {
                self.start_waiting(io, client, call, args, block, response.nanoseconds);
            }
            None => self.record_run(client, call.id, args, &response),
        }
    }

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
        self.transactions.blocked.last_serial += 1;
        let waiter =
            Waiter { shard: self.env.id, socket: client.socket, serial: self.transactions.blocked.last_serial };
        self.send_wait_requests(io, waiter, call.database, args, &block);
        self.transactions.blocked.sockets.insert(waiter.serial, client.socket);
        self.transactions.blocked.deadlines.extend(block.until_ms.map(|at| (at, waiter.serial)));
        client.blocked = Some(Box::new(Blocked {
            waiter,
            command: call.id,
            args: self.data.blocking.retry_args.take().unwrap_or_else(|| args.to_owned()),
            database: call.database,
            touches: call.touches,
            keys: block.keys,
            until_ms: block.until_ms,
            at_timeout: block.timeout_reply,
            extra_key: block.extra_key,
            ack_wait_id: None,
            nanoseconds,
        }));
        client.paused_by.add(PauseReason::BLOCKED);
        // Schedule the client, so that a hang-up in the meantime is noticed.
        self.clients.schedule(client.socket);
        self.set_timer();
        waiter
    }

    /// Registers a waiter with the owners of its keys.
    fn send_wait_requests(&mut self, io: &mut ShardIo, waiter: Waiter, db: usize, args: &Args<'_>, block: &Block) {
        let mut requests: Vec<Vec<WaitRequest>> = (0..self.env.shards()).map(|_| Vec::new()).collect();
        for (at, argument) in block.keys.clone().enumerate() {
            let key = args.get(argument);
            let name = KeyId::new(db, self.data.keyspace.hasher().hash(key));
            let owner = self.env.slots.shard_of(name.slot);
            let news = block.wake_conditions.get(at).cloned().unwrap_or_default();
            let want = WaitCondition { kind: block.kind, wakes_when_gone: block.wakes_on_delete, news };
            requests[owner].push(WaitRequest { turn: Turn { waiter, argument }, name, key: key.into(), want });
        }
        for (shard, requests) in requests.into_iter().enumerate().filter(|(_, requests)| !requests.is_empty()) {
            self.notify(io, shard, Notice::Blocked(requests));
        }
    }

    pub(in crate::shard) fn register_waiter(&mut self, requests: Vec<WaitRequest>) {
        requests
            .into_iter()
            .for_each(|request| self.transactions.waiters.wait(request.name, &request.key, request.turn, request.want));
        self.set_gates();
    }

    /// Blocks a client in WAIT until the control executor answers.
    pub(in crate::shard) fn wait_for_replicas(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        at_timeout: TimeoutReply,
    ) -> Waiter {
        let handler = |_: &mut crate::commands::Ctx<'_>, _: &Args<'_>| Ok(());
        let call = Call::of(client, id, handler, false);
        let block = Block::on(0..0, Kind::String, None, at_timeout);
        self.start_waiting(io, client, &call, args, block, 0)
    }

    /// Records the number by which the control executor knows a client's WAIT, for cancelling it.
    pub fn note_wait(&mut self, io: &mut ShardIo, waiter: Waiter, number: u64) {
        let noted = self.with_connection(waiter.socket, |_, connection| {
            let blocked = connection.client.blocked.as_mut().filter(|blocked| blocked.waiter == waiter)?;
            blocked.ack_wait_id = Some(number);
            Some(())
        });
        if noted.flatten().is_none() {
            self.cancel_wait(io, number);
        }
    }

    fn cancel_wait(&mut self, io: &mut ShardIo, number: u64) {
        send_to_control(io, Control::WaitOver(number));
    }

    /// Ends a WAIT with the acknowledgements received, on success or at its timeout. `None` means that the node has
    /// stopped being a primary.
    pub fn end_wait(&mut self, io: &mut ShardIo, waiter: Waiter, acknowledged: Option<Acknowledged>) {
        self.with_connection(waiter.socket, |shard, connection| {
            let client = &mut connection.client;
            let Some(blocked) = client.blocked.as_mut().filter(|blocked| blocked.waiter == waiter) else { return };
            blocked.ack_wait_id = None;
            let Acknowledged { replicas, local, file_is_gone } = acknowledged.unwrap_or_default();
            blocked.at_timeout = match blocked.at_timeout {
                TimeoutReply::Pair(..) => TimeoutReply::Pair(local.into(), replicas as i64),
                _ => TimeoutReply::Int(replicas as i64),
            };
            let error = match acknowledged {
                None => Some(ROLE_CHANGED),
                Some(_) => file_is_gone.then_some(NO_FILE),
            };
            shard.abort_wait(io, client, error);
        });
    }

    /// Unregisters a client's blocked command and returns it.
    pub(in crate::shard) fn end_waiting(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Box<Blocked>> {
        let blocked = client.blocked.take()?;
        let waiter = blocked.waiter;
        if let Some(number) = blocked.ack_wait_id {
            self.cancel_wait(io, number);
        }
        self.transactions.blocked.sockets.remove(&waiter.serial);
        if let Some(at) = blocked.until_ms {
            self.transactions.blocked.deadlines.remove(&(at, waiter.serial));
        }
        if self.slot_moves.postpones_notices() {
            self.slot_moves.unblocked.push(waiter);
            return Some(blocked);
        }
        let args = blocked.args.args();
        let owners: ShardSet = blocked.keys.clone().map(|key| self.env.slots.shard_of_key(args.get(key))).collect();
        for shard in owners.iter() {
            self.notify(io, shard, Notice::Unblocked(waiter));
        }
        Some(blocked)
    }

    pub(in crate::shard) fn remove_waiter(&mut self, waiter: Waiter) {
        self.transactions.waiters.leave(waiter);
        self.set_gates();
    }

    // Serving

    /// Returns the second key that a blocked command needs, if it is still blocked and needs one.
    pub(super) fn second_key_of(&self, turn: Turn) -> Option<(KeyId, Box<[u8]>)> {
        let blocked = self.blocked_by(turn)?;
        let (args, database) = (blocked.args.args(), blocked.database);
        let key = args.get(blocked.extra_key?);
        let of_turn = args.get(turn.argument);
        (key != of_turn).then(|| (KeyId::new(database, self.data.keyspace.hasher().hash(key)), key.into()))
    }

    /// Returns a waiter's command id, if it is still blocked.
    pub(super) fn command_of_waiter(&self, turn: Turn) -> Option<CommandId> {
        self.blocked_by(turn).map(|blocked| blocked.command)
    }

    /// Returns the blocked command whose turn it is, if it is still blocked.
    fn blocked_by(&self, turn: Turn) -> Option<&Blocked> {
        self.clients.get(turn.waiter.socket)?.blocked.as_deref().filter(|blocked| blocked.waiter == turn.waiter)
    }

    /// Returns a transaction plan for all keys of a command, if it is still blocked.
    pub(super) fn plan_of_waiter(&self, turn: Turn) -> Option<Plan> {
        let blocked = self.blocked_by(turn)?;
        let mut plan = Plan::new(&self.env.slots, turn.waiter.socket);
        plan.command(
            &self.data.keyspace,
            self.env.commands.get(blocked.command),
            &blocked.args.args(),
            blocked.database,
        );
        Some(plan)
    }

    /// Reruns a local client's blocked command for a key that is ready and available here, if it is still blocked.
    pub(super) fn serve_waiter(&mut self, io: &mut ShardIo, turn: Turn) {
        self.with_connection(turn.waiter.socket, |shard, connection| {
            let client = &mut connection.client;
            if client.blocked.as_ref().is_some_and(|blocked| blocked.waiter == turn.waiter) {
                shard.serve_client(io, client, turn.argument);
            }
        });
    }

    fn serve_client(&mut self, io: &mut ShardIo, client: &mut Client, argument: usize) {
        let Some(mut blocked) = client.blocked.take() else { return };
        let Blocked { command: id, database, touches, .. } = *blocked;
        let Handler::Data(handler) = self.env.commands.get(id).handler else {
            unreachable!("only data commands block on keys")
        };
        let call = Call { database, visiting: true, blocks: true, ..Call::of(client, id, handler, touches) };
        let start = client.reply_start();
        if client.session.needs_acl_check()
            && let Err(error) = self.authorize(io, client, id, &blocked.args.args())
        {
            client.blocked = Some(blocked);
            self.end_waiting(io, client);
            self.reject(io, client, id, &error);
            self.drop_reply_if_muted(client, start);
            return self.resume_client(client, PauseReason::BLOCKED);
        }
        self.metrics.begin_command();
        self.data.blocking = Blocking { ready_key: Some(argument), ..Blocking::default() };
        let mut response = self.run_here(io, client, &call, &blocked.args.args());
        let still_blocked = std::mem::take(&mut self.data.blocking).block.is_some();
        blocked.nanoseconds += response.nanoseconds;
        response.nanoseconds = blocked.nanoseconds;
        client.blocked = Some(blocked);
        if still_blocked {
            return;
        }
        if let Some(blocked) = self.end_waiting(io, client) {
            self.record_run(client, id, &blocked.args.args(), &response);
        }
        self.drop_reply_if_muted(client, start);
        self.resume_client(client, PauseReason::BLOCKED);
    }

    /// Drops the reply that was just written, if the client does not want it.
    fn drop_reply_if_muted(&mut self, client: &mut Client, start: ReplyStart) {
        if std::mem::take(&mut client.output.muted) {
            client.drop_reply(start);
            self.flush_deferred_pushes(client);
        }
    }

    // Timeouts and cancellation

    /// Ends a client's wait with its timeout reply, or with an error. Returns whether it was blocked.
    fn abort_wait(&mut self, io: &mut ShardIo, client: &mut Client, error: Option<Error>) -> bool {
        let Some(blocked) = self.end_waiting(io, client) else { return false };
        let start = client.reply_start();
        let at_timeout = blocked.at_timeout;
        let failed = error.is_some();
        self.reply(client, |out| match error {
            Some(error) => Err(error),
            None => {
                at_timeout.write(out);
                Ok(())
            }
        });
        self.drop_reply_if_muted(client, start);
        let result = if failed { CallResult::Failed } else { CallResult::Ok };
        self.metrics.stats.record_call(blocked.command.index(), blocked.nanoseconds, result);
        if self.metrics.observes(blocked.nanoseconds) {
            self.observe(client, blocked.command, &blocked.args.args(), blocked.nanoseconds, 0);
        }
        self.resume_client(client, PauseReason::BLOCKED);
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
        self.with_connection(socket, |shard, connection| shard.abort_wait(io, &mut connection.client, error))
            .unwrap_or(false)
    }

    /// Unblocks all clients because the node is becoming a replica. They are redirected, or get an error and are
    /// closed.
    pub fn unblock_all(&mut self, io: &mut ShardIo) {
        let sockets: Vec<SocketId> = self.transactions.blocked.sockets.values().copied().collect();
        for socket in sockets {
            self.with_connection(socket, |shard, connection| {
                let flags =
                    connection.client.blocked.as_ref().map(|blocked| shard.env.commands.get(blocked.command).flags);
                if let Some(redirect) = flags.and_then(|flags| shard.redirect_error(&connection.client, flags)) {
                    shard.abort_wait(io, &mut connection.client, Some(redirect));
                    return;
                }
                shard.abort_wait(io, &mut connection.client, Some(ROLE_CHANGED));
                shard.end_client(&mut connection.client);
            });
        }
    }

    /// Ends the waits for keys that this cluster node no longer serves.
    pub(in crate::shard) fn redirect_blocked(&mut self, io: &mut ShardIo) {
        for socket in self.transactions.blocked.sockets.values().copied().collect::<Vec<_>>() {
            self.with_connection(socket, |shard, connection| {
                if let Err(error) = shard.check_blocked(&connection.client) {
                    shard.abort_wait(io, &mut connection.client, Some(error));
                }
            });
        }
    }

    /// Detects blocked clients that disconnected silently. Otherwise they could be served in place of a live client
    /// until the sweep finds them.
    pub(in crate::shard) fn find_hung_up(&mut self, io: &mut ShardIo) {
        let unchecked = (Bound::Excluded(self.transactions.blocked.last_checked), Bound::Unbounded);
        let next = self.transactions.blocked.sockets.range(unchecked).take(HANG_UP_CHECKS_PER_ROUND);
        let (serials, sockets): (Vec<u64>, Vec<SocketId>) = next.map(|(serial, socket)| (*serial, *socket)).unzip();
        self.transactions.blocked.last_checked = serials.last().copied().unwrap_or(0);
        self.end_hung_up(io, &sockets);
    }

    // Timers

    /// Sets a timer for the next timeout or the end of a pause, if that is soon.
    pub(in crate::shard) fn set_timer(&mut self) {
        let deadline = self.transactions.blocked.deadlines.first().map(|(at, _)| *at);
        let end_of_pause = self.pauses.by_client().map(|pause| pause.until_ms);
        let Some(next) = deadline.into_iter().chain(end_of_pause).min() else { return };
        let now_ms = clock::unix_ms();
        if next > now_ms + TIMER_AHEAD_MS || self.transactions.blocked.alarm_ms.is_some_and(|alarm| alarm <= next) {
            return;
        }
        if let Some((core, tasks)) = self.env.executor() {
            self.transactions.blocked.alarm_ms = Some(next);
            tasks.spawn(run_timer(core, next, next.saturating_sub(now_ms)));
        }
    }

    /// Ends the waits and the pause whose deadlines have passed.
    fn time_out(&mut self, io: &mut ShardIo, alarm_ms: u64) {
        self.begin_tick();
        if self.transactions.blocked.alarm_ms == Some(alarm_ms) {
            self.transactions.blocked.alarm_ms = None;
        }
        while let Some((at, serial)) = self.transactions.blocked.deadlines.first().copied()
            && at <= self.env.now_ms
        {
            self.transactions.blocked.deadlines.pop_first();
            if let Some(socket) = self.transactions.blocked.sockets.get(&serial).copied() {
                self.with_connection(socket, |shard, connection| shard.abort_wait(io, &mut connection.client, None));
            }
        }
        if self.pauses.by_client().is_some_and(|pause| pause.until_ms <= self.env.now_ms) {
            self.unpause();
        }
        self.set_timer();
        io.tick_again();
    }
}

async fn run_timer(core: Rc<Core<Shard>>, alarm_ms: u64, sleep_ms: u64) {
    core.tasks.sleep(Duration::from_millis(sleep_ms)).await;
    core.with(|shard, io| shard.time_out(io, alarm_ms));
}
