//! Blocked clients on their own core: how a command begins to wait, is served, and gives up.
//!
//! Guarantees
//! - a blocked command ends once: served for one key, at its timeout, by CLIENT UNBLOCK, by a change of role or of its slot's owner, or with its client
//! - from then on no core serves it: who offers it a key later finds another serial, or nobody
//!
//! The owners' side is in [`ready_keys`](crate::shard::transactions::ready_keys).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use crate::base::clock;
use crate::commands::blocking::{AtTimeout, Block, Blocking};
use crate::commands::clients::UnblockReason;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Handler};
use crate::keyspace::Kind;
use crate::observe::stats::CallResult;
use crate::resp::Args;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Blocked, Client, PauseReason, ReplyStart};
use crate::shard::call::Call;
use crate::shard::control::{Acknowledged, Control};
use crate::shard::limits::HANG_UPS_ASKED;
use crate::shard::{Notice, Shard, ShardIo};
use crate::transaction::checkout::Plan;
use crate::transaction::coordinator::ShardSet;
use crate::transaction::waiters::{Name, Turn, Waiter, Want};

const UNBLOCKED: Error = Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");
pub const NO_FILE: Error = Error::text("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
const ROLE_CHANGED: Error =
    Error::text("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)");

/// A timer is set only for what ends within this time; the housekeeping looks again before.
const TIMER_AHEAD_MS: u64 = 250;

/// The blocked clients of one core.
#[derive(Default)]
pub struct BlockedClients {
    /// By serial.
    sockets: BTreeMap<u64, SocketId>,
    /// The last whose socket was asked whether the peer is gone.
    asked: u64,
    /// When which serials give up.
    deadlines: BTreeSet<(u64, u64)>,
    last_serial: u64,
    /// When the timer rings that was set last.
    alarm_ms: Option<u64>,
}

impl BlockedClients {
    pub fn len(&self) -> usize {
        self.sockets.len()
    }

    /// Those that wait for a limited time.
    pub fn with_timeout(&self) -> usize {
        self.deadlines.len()
    }
}

/// Keys of one owner that a command waits for.
pub struct Wish {
    turn: Turn,
    name: Name,
    key: Box<[u8]>,
    want: Want,
}

impl Shard {
    /// A command that may wait, whose keys are all here and free.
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
            None => self.book_run(client, call.id, args, &response),
        }
    }

    /// Lets a client wait. The locks of its keys are still held, so no change to them is missed.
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
        let waiter = Waiter { core: self.id, socket: client.socket, serial: self.transactions.blocked.last_serial };
        self.send_wishes(io, waiter, call.database, args, &block);
        self.transactions.blocked.sockets.insert(waiter.serial, client.socket);
        self.transactions.blocked.deadlines.extend(block.until_ms.map(|at| (at, waiter.serial)));
        client.blocked = Some(Box::new(Blocked {
            waiter,
            command: call.id,
            args: self.data.blocking.again.take().unwrap_or_else(|| args.to_owned()),
            database: call.database,
            touches: call.touches,
            keys: block.keys,
            until_ms: block.until_ms,
            at_timeout: block.at_timeout,
            beside: block.beside,
            acknowledgements: None,
            nanoseconds,
        }));
        client.paused_by.add(PauseReason::BLOCKED);
        // If it has hung up meanwhile, it is time to notice.
        self.clients.schedule(client.socket);
        self.set_timer();
        waiter
    }

    /// Enters a waiter at the owners of its keys, which these are.
    fn send_wishes(&mut self, io: &mut ShardIo, waiter: Waiter, db: usize, args: &Args<'_>, block: &Block) {
        let mut wishes: Vec<Vec<Wish>> = (0..self.shards()).map(|_| Vec::new()).collect();
        for (at, argument) in block.keys.clone().enumerate() {
            let key = args.get(argument);
            let name = Name::new(db, self.data.keyspace.hasher().hash(key));
            let owner = self.slots.core_of(name.slot);
            let news = block.news.get(at).cloned().unwrap_or_default();
            let want = Want { kind: block.kind, wakes_when_gone: block.wakes_when_gone, news };
            wishes[owner].push(Wish { turn: Turn { waiter, argument }, name, key: key.into(), want });
        }
        for (shard, wishes) in wishes.into_iter().enumerate().filter(|(_, wishes)| !wishes.is_empty()) {
            self.notify(io, shard, Notice::Blocked(wishes));
        }
    }

    pub(in crate::shard) fn enter_waiter(&mut self, wishes: Vec<Wish>) {
        wishes.into_iter().for_each(|wish| self.transactions.waiters.wait(wish.name, &wish.key, wish.turn, wish.want));
        self.set_gates();
    }

    /// WAIT: the client waits until the replication executor answers.
    pub(in crate::shard) fn wait_for_replicas(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        at_timeout: AtTimeout,
    ) -> Waiter {
        let handler = |_: &mut crate::commands::Ctx<'_>, _: &Args<'_>| Ok(());
        let call = Call::of(client, id, handler, false);
        let block = Block::on(0..0, Kind::String, None, at_timeout);
        self.start_waiting(io, client, &call, args, block, 0)
    }

    /// The replication executor knows the client's wait by this number, to call it off with.
    pub fn note_wait(&mut self, io: &mut ShardIo, waiter: Waiter, number: u64) {
        let noted = self.with_connection(waiter.socket, |_, connection| {
            let blocked = connection.client.blocked.as_mut().filter(|blocked| blocked.waiter == waiter)?;
            blocked.acknowledgements = Some(number);
            Some(())
        });
        if noted.flatten().is_none() {
            self.call_off_wait(io, number);
        }
    }

    fn call_off_wait(&mut self, io: &mut ShardIo, number: u64) {
        self.tell_replication(io, Control::WaitOver(number));
    }

    /// So many replicas have acknowledged what a client waits for, or all that did within its time. `None`: this is no primary any more.
    pub fn end_wait(&mut self, io: &mut ShardIo, waiter: Waiter, acknowledged: Option<Acknowledged>) {
        self.with_connection(waiter.socket, |shard, connection| {
            let client = &mut connection.client;
            let Some(blocked) = client.blocked.as_mut().filter(|blocked| blocked.waiter == waiter) else { return };
            blocked.acknowledgements = None;
            let Acknowledged { replicas, local, file_is_gone } = acknowledged.unwrap_or_default();
            blocked.at_timeout = match blocked.at_timeout {
                AtTimeout::Pair(..) => AtTimeout::Pair(local.into(), replicas as i64),
                _ => AtTimeout::Int(replicas as i64),
            };
            let error = match acknowledged {
                None => Some(ROLE_CHANGED),
                Some(_) => file_is_gone.then_some(NO_FILE),
            };
            shard.give_up(io, client, error);
        });
    }

    /// The client's command waits no more; what it was.
    pub(in crate::shard) fn end_waiting(&mut self, io: &mut ShardIo, client: &mut Client) -> Option<Box<Blocked>> {
        let blocked = client.blocked.take()?;
        let waiter = blocked.waiter;
        if let Some(number) = blocked.acknowledgements {
            self.call_off_wait(io, number);
        }
        self.transactions.blocked.sockets.remove(&waiter.serial);
        if let Some(at) = blocked.until_ms {
            self.transactions.blocked.deadlines.remove(&(at, waiter.serial));
        }
        if self.slot_moves.postpones() {
            self.slot_moves.gone.push(waiter);
            return Some(blocked);
        }
        let args = blocked.args.args();
        let owners: ShardSet = blocked.keys.clone().map(|key| self.slots.core_of_key(args.get(key))).collect();
        for shard in owners.iter() {
            self.notify(io, shard, Notice::Unblocked(waiter));
        }
        Some(blocked)
    }

    pub(in crate::shard) fn remove_waiter(&mut self, waiter: Waiter) {
        self.transactions.waiters.leave(waiter);
        self.set_gates();
    }

    // Being served

    /// The other key that a command needs to be served, if it still waits and needs one: its database, and its name.
    pub(super) fn wanted_beside(&self, turn: Turn) -> Option<(Name, Box<[u8]>)> {
        let blocked = self.blocked_by(turn)?;
        let (args, database) = (blocked.args.args(), blocked.database);
        let key = args.get(blocked.beside?);
        let of_turn = args.get(turn.argument);
        (key != of_turn).then(|| (Name::new(database, self.data.keyspace.hasher().hash(key)), key.into()))
    }

    /// The command of a client that still waits.
    pub(super) fn command_of_waiter(&self, turn: Turn) -> Option<CommandId> {
        self.blocked_by(turn).map(|blocked| blocked.command)
    }

    /// The command whose turn it is, if it still waits.
    fn blocked_by(&self, turn: Turn) -> Option<&Blocked> {
        self.clients.get(turn.waiter.socket)?.blocked.as_deref().filter(|blocked| blocked.waiter == turn.waiter)
    }

    /// The keys of a command that still waits, for a transaction over all of them.
    pub(super) fn plan_of_waiter(&self, turn: Turn) -> Option<Plan> {
        let blocked = self.blocked_by(turn)?;
        let mut plan = Plan::new(&self.slots, turn.waiter.socket);
        plan.command(&self.data.keyspace, self.commands.get(blocked.command), &blocked.args.args(), blocked.database);
        Some(plan)
    }

    /// A key is ready for a blocked client of this core, and at hand: its command is run again for that key, if it still waits.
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
        let Handler::Data(handler) = self.commands.get(id).handler else { unreachable!("it waits for a key") };
        let call = Call { database, visiting: true, blocks: true, ..Call::of(client, id, handler, touches) };
        let start = client.reply_start();
        if client.session.is_checked()
            && let Err(error) = self.authorize(io, client, id, &blocked.args.args())
        {
            client.blocked = Some(blocked);
            self.end_waiting(io, client);
            self.reject(io, client, id, &error);
            self.unmute(client, start);
            return self.release(client, PauseReason::BLOCKED);
        }
        self.metrics.begin_command();
        self.data.blocking = Blocking { serves: Some(argument), ..Blocking::default() };
        let mut response = self.run_here(io, client, &call, &blocked.args.args());
        let waits_on = std::mem::take(&mut self.data.blocking).block.is_some();
        blocked.nanoseconds += response.nanoseconds;
        response.nanoseconds = blocked.nanoseconds;
        client.blocked = Some(blocked);
        if waits_on {
            return;
        }
        if let Some(blocked) = self.end_waiting(io, client) {
            self.book_run(client, id, &blocked.args.args(), &response);
        }
        self.unmute(client, start);
        self.release(client, PauseReason::BLOCKED);
    }

    /// Drops the reply that was just written, if the client does not want it.
    fn unmute(&mut self, client: &mut Client, start: ReplyStart) {
        if std::mem::take(&mut client.output.muted) {
            client.drop_reply(start);
            self.tell_late(client);
        }
    }

    // Giving up

    /// Ends a client's wait with the reply of its timeout, or an error. Whether it waited.
    fn give_up(&mut self, io: &mut ShardIo, client: &mut Client, error: Option<Error>) -> bool {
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
        self.unmute(client, start);
        let result = if failed { CallResult::Failed } else { CallResult::Ok };
        self.metrics.stats.record_call(blocked.command.index(), blocked.nanoseconds, result);
        if self.metrics.observes(blocked.nanoseconds) {
            self.observe(client, blocked.command, &blocked.args.args(), blocked.nanoseconds, 0);
        }
        self.release(client, PauseReason::BLOCKED);
        true
    }

    /// CLIENT UNBLOCK for a client that may be one of this core. Whether it waited.
    pub(in crate::shard) fn unblock(&mut self, io: &mut ShardIo, id: i64, reason: UnblockReason) -> bool {
        let found = self.clients.iter().find(|connection| connection.client.id as i64 == id);
        let Some(socket) = found.map(|connection| connection.client.socket) else { return false };
        let error = match reason {
            UnblockReason::Timeout => None,
            UnblockReason::Error => Some(UNBLOCKED),
        };
        self.with_connection(socket, |shard, connection| shard.give_up(io, &mut connection.client, error))
            .unwrap_or(false)
    }

    /// This node becomes a replica: nobody may wait here any longer. The clients are redirected, or told and closed.
    pub fn unblock_all(&mut self, io: &mut ShardIo) {
        let sockets: Vec<SocketId> = self.transactions.blocked.sockets.values().copied().collect();
        for socket in sockets {
            self.with_connection(socket, |shard, connection| {
                let flags = connection.client.blocked.as_ref().map(|blocked| shard.commands.get(blocked.command).flags);
                if let Some(redirect) = flags.and_then(|flags| shard.redirect_error(&connection.client, flags)) {
                    shard.give_up(io, &mut connection.client, Some(redirect));
                    return;
                }
                shard.give_up(io, &mut connection.client, Some(ROLE_CHANGED));
                shard.end(&mut connection.client);
            });
        }
    }

    /// Ends the waits for keys that this node of a cluster no longer serves.
    pub(in crate::shard) fn redirect_blocked(&mut self, io: &mut ShardIo) {
        for socket in self.transactions.blocked.sockets.values().copied().collect::<Vec<_>>() {
            self.with_connection(socket, |shard, connection| {
                if let Err(error) = shard.check_blocked(&connection.client) {
                    shard.give_up(io, &mut connection.client, Some(error));
                }
            });
        }
    }

    /// Ends waits whose clients are gone without a word: such a client is not to be served in another's place until the sweep finds it.
    pub(in crate::shard) fn find_hung_up(&mut self, io: &mut ShardIo) {
        let behind = (Bound::Excluded(self.transactions.blocked.asked), Bound::Unbounded);
        let next = self.transactions.blocked.sockets.range(behind).take(HANG_UPS_ASKED);
        let (serials, sockets): (Vec<u64>, Vec<SocketId>) = next.map(|(serial, socket)| (*serial, *socket)).unzip();
        self.transactions.blocked.asked = serials.last().copied().unwrap_or(0);
        self.end_hung_up(io, &sockets);
    }

    // Time

    /// Sets a timer for who gives up next, or the end of a pause, if that is soon.
    pub(in crate::shard) fn set_timer(&mut self) {
        let deadline = self.transactions.blocked.deadlines.first().map(|(at, _)| *at);
        let end_of_pause = self.pauses.by_client().map(|pause| pause.until_ms);
        let Some(next) = deadline.into_iter().chain(end_of_pause).min() else { return };
        let now_ms = clock::unix_ms();
        if next > now_ms + TIMER_AHEAD_MS || self.transactions.blocked.alarm_ms.is_some_and(|alarm| alarm <= next) {
            return;
        }
        if let Some((core, tasks)) = self.executor() {
            self.transactions.blocked.alarm_ms = Some(next);
            tasks.spawn(ring(core, next, next.saturating_sub(now_ms)));
        }
    }

    /// Ends the waits whose time is over, and a pause.
    fn time_out(&mut self, io: &mut ShardIo, alarm_ms: u64) {
        self.begin_tick();
        if self.transactions.blocked.alarm_ms == Some(alarm_ms) {
            self.transactions.blocked.alarm_ms = None;
        }
        while let Some((at, serial)) = self.transactions.blocked.deadlines.first().copied()
            && at <= self.now_ms
        {
            self.transactions.blocked.deadlines.pop_first();
            if let Some(socket) = self.transactions.blocked.sockets.get(&serial).copied() {
                self.with_connection(socket, |shard, connection| shard.give_up(io, &mut connection.client, None));
            }
        }
        if self.pauses.by_client().is_some_and(|pause| pause.until_ms <= self.now_ms) {
            self.unpause();
        }
        self.set_timer();
        io.tick_again();
    }
}

async fn ring(core: Rc<Core<Shard>>, alarm_ms: u64, sleep_ms: u64) {
    core.tasks.sleep(Duration::from_millis(sleep_ms)).await;
    core.with(|shard, io| shard.time_out(io, alarm_ms));
}
