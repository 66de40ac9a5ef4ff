//! Runs: several commands or scripts use one check-out in turn, which saves their round trips.
//!
//! Work that needs keys of other shards waits in a *queue* with this shard's other work on the same keys. The first in
//! the queue begins a transaction, which also borrows keys for its client's next commands (`pipeline/borrowing.rs`).
//! When that work has ended, its client's pipeline continues. Then the next in the queue takes over the transaction.
//!
//! Invariants
//! - One command or script uses a run's keys at a time. A run is not atomic: each is admitted, logged and counted alone.
//! - A run never waits for a client. It ends when no command is ready, or after [`RUN_COMMANDS`] or [`RUN_NS`].
//! - The owners run the key-change hooks when the run ends. So a run ends after one command if a client is blocked on
//!   one of its writable keys. No client can begin to block on them meanwhile, because that needs their locks.
//! - A lock covers its key's name in all databases, but the owners look for blocked clients only in the requested one.
//!   So a run also ends after a script that has used several databases.
//! - Each queue has one transaction, or is listed in `Runs::unserved`.

use std::collections::VecDeque;

use super::in_progress::Work;
use super::read_ahead::ReadAhead;
use super::{Transactions, Transactor};
use crate::base::clock;
use crate::base::shrinking::Map;
use crate::base::swarm::{rare_path, threshold};
use crate::keyspace::Keyspace;
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::limits::{RUN_COMMANDS, RUN_KEYS, RUN_NS, RUN_QUEUE_LENGTH};
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::borrowing::PlannedCommands;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::{KeyUse, Plan};

/// The state of a transaction that several commands may use.
pub(crate) struct Run {
    /// The [`Plan::fingerprint`] of its queue.
    pub(super) queue: u64,
    /// The client of the latest command, if its pipeline may continue in the run.
    client: Option<SocketId>,
    /// Whether the run consists of scripts, or else of data commands. Only data commands take shared locks, under which
    /// a script could not use a key.
    pub has_scripts: bool,
    planned: PlannedCommands,
    commands: usize,
    /// The number of commands that are known to have written nothing.
    pub(super) unchanged: usize,
    /// The time after which no further command begins, in clock ticks.
    deadline: u64,
    is_in_use: bool,
}

impl Run {
    /// Returns whether another command may begin at `now`, in clock ticks.
    pub(crate) fn has_room(&self, now: u64) -> bool {
        !self.is_in_use && self.commands < threshold!(RUN_COMMANDS) && now < self.deadline
    }

    /// Counts a command that has been taken from a pipeline.
    pub(crate) fn count_command(&mut self) {
        self.commands += 1;
    }

    /// Reserves the keys for a script, until it ends the transaction.
    pub(crate) fn begin_use(&mut self) {
        self.is_in_use = true;
    }
}

struct Waiting {
    client: Option<SocketId>,
    plan: Plan,
    work: Work,
}

/// The work that waits for one set of keys. Most queues have one entry, which needs no allocation.
#[derive(Default)]
struct Queue {
    first: Option<Waiting>,
    rest: VecDeque<Waiting>,
}

impl Queue {
    fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    fn push(&mut self, waiting: Waiting) {
        match self.first {
            None => self.first = Some(waiting),
            Some(_) => self.rest.push_back(waiting),
        }
    }

    fn pop(&mut self) -> Option<Waiting> {
        std::mem::replace(&mut self.first, self.rest.pop_front())
    }
}

#[derive(Default)]
pub(crate) struct Runs {
    /// The work that waits for a transaction, by [`Plan::fingerprint`].
    queues: Map<u64, Queue>,
    /// The queues without a transaction.
    unserved: VecDeque<u64>,
    /// The transactions whose latest command has ended.
    idle: VecDeque<usize>,
    /// The transaction under which a pipelined command is being dispatched.
    pub current: Option<usize>,
    read_ahead: ReadAhead,
}

impl Runs {
    /// Returns the number of runs that are in progress or about to begin.
    pub(crate) fn count(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    #[inline]
    pub(super) fn has_runnable(&self) -> bool {
        !(self.unserved.is_empty() && self.idle.is_empty())
    }

    /// Records that a queue's transaction is over, whether or not it has run.
    pub(super) fn on_done(&mut self, queue: u64) {
        self.unserved.push_back(queue);
    }

    /// Requests the remote keys that `scripts` of the first client, and then the queued ones, will probably use.
    fn add_predicted_keys(&mut self, keyspace: &Keyspace, queue: u64, scripts: usize, plan: &mut Plan) {
        let Runs { queues, read_ahead, .. } = self;
        let scripts = (scripts + queues.get(&queue).map_or(0, Queue::len)).min(threshold!(RUN_COMMANDS));
        read_ahead.predict(queue, scripts, |db, name| {
            rare_path!("a run borrows predicted keys");
            let hash = keyspace.hasher().hash(name);
            if !keyspace.slots().contains(hash.slot) {
                plan.optional_key(KeyUse { db, hash, name, changes: true }, RUN_COMMANDS);
            }
        });
    }
}

impl Transactor<'_> {
    /// Acquires the keys for a command or script, as part of a run if possible. The next commands of this shard's
    /// `client` may follow. Returns the transaction's number if the work has begun its own.
    pub(in crate::shard) fn join_run(
        &mut self,
        io: &mut ShardIo,
        client: Option<SocketId>,
        plan: Plan,
        work: Work,
    ) -> Option<usize> {
        if plan.involves_other_shards(self.env.id) && plan.key_count() <= RUN_KEYS {
            let Runs { queues, unserved, .. } = &mut self.transactions.runs;
            let fingerprint = plan.fingerprint();
            let queue = queues.entry(fingerprint).or_insert_with(|| {
                unserved.push_back(fingerprint);
                Queue::default()
            });
            if queue.len() < RUN_QUEUE_LENGTH {
                queue.push(Waiting { client, plan, work });
                return None;
            }
        }
        Some(self.begin_transaction(io, plan, work))
    }

    /// Begins the transaction of queued work, unless its client's disconnection has cancelled it.
    fn begin_waiting(&mut self, io: &mut ShardIo, Waiting { plan, work, .. }: Waiting) -> Option<usize> {
        self.begin_if_connected(io, plan.into_parts(), work)
    }

    /// Gives all queued work its own transactions, because runs are no longer allowed.
    pub(super) fn dissolve_run_queues(&mut self, io: &mut ShardIo) {
        let queues = self.transactions.runs.queues.values_mut();
        for waiting in queues.flat_map(|queue| std::iter::from_fn(|| queue.pop())).collect::<Vec<_>>() {
            self.begin_waiting(io, waiting);
        }
    }
}

impl Shard {
    /// Continues the runs whose latest command has ended, and begins those that are due.
    pub(super) fn advance_runs(&mut self, io: &mut ShardIo) {
        while let Some(number) = self.transactions.runs.idle.pop_front() {
            self.continue_run(io, number);
        }
        while let Some(queue) = self.transactions.runs.unserved.pop_front() {
            match self.transactions.runs.queues.get_mut(&queue).and_then(Queue::pop) {
                Some(first) => self.begin_run(io, queue, first),
                None => drop(self.transactions.runs.queues.remove(&queue)),
            }
        }
    }

    fn begin_run(&mut self, io: &mut ShardIo, queue: u64, mut first: Waiting) {
        let client = first.client;
        let has_scripts = first.work.is_script();
        let planned = client
            .map(|client| {
                self.dispatch.plan_ahead(&self.env, &self.data, &mut self.clients, client, has_scripts, &mut first.plan)
            })
            .unwrap_or_default();
        if has_scripts {
            self.transactions.runs.add_predicted_keys(self.data.keyspace(), queue, 1 + planned.count, &mut first.plan);
        }
        let Some(number) = self.transactor().begin_waiting(io, first) else {
            return self.transactions.runs.on_done(queue);
        };
        let run = Run { queue, client, has_scripts, planned, commands: 1, unchanged: 0, deadline: 0, is_in_use: true };
        self.transactions.in_progress.set_run(number, run);
    }

    /// Continues the latest client's pipeline, and then passes the keys to the next work in the queue or returns them.
    fn continue_run(&mut self, io: &mut ShardIo, number: usize) {
        if let Some(client) = self.transactions.run_of(number).client {
            self.with_connection(client, |shard, connection| shard.execute_in_run(io, connection, number));
        }
        self.transactions.collect_changes(&self.env, &mut self.data, &mut self.clients, &mut self.tracking, number);
        if self.transactions.run_of(number).is_in_use {
            return;
        }
        if let Some(Waiting { client, work, .. }) = self.transactions.take_next_in_queue(&self.env, &self.gates, number)
        {
            let run = self.transactions.run_of(number);
            run.client = client;
            run.commands += 1;
            run.is_in_use = true;
            if let Some(connection) = client.and_then(|socket| self.clients.get_mut(socket)) {
                connection.client.placement.stay_if_at_home(self.env.id, self.env.now.steady_ms);
            }
            return self.run_work(io, number, work, false);
        }
        let Run { planned: PlannedCommands { count: planned, .. }, commands, unchanged, .. } =
            *self.transactions.run_of(number);
        self.dispatch.borrowing.record_run(planned, commands - 1);
        if unchanged == commands {
            self.transactions.in_progress.mark_parts_unchanged(number);
        }
        let whole_node = self.transactor().return_keys(io, number);
        self.pass_on_whole_node(io, whole_node);
    }
}

impl Gates {
    /// Returns whether commands may share a check-out in the node's present state.
    pub(in crate::shard) fn allows_runs(&self, env: &Env) -> bool {
        // Only work with its own transaction can be postponed or get BUSY.
        !self.paused
            && env.shared.scripting.long.busy_kind().is_none()
            // Reads must not overtake the primary's writes in the lock queues.
            && !env.role.is_replica()
            // The events of local keys would overtake those of borrowed keys.
            && !env.config.notify_keyspace_events.any()
            && !self.cluster
    }

    /// Returns whether a client's commands may be part of a run.
    pub(in crate::shard) fn may_join_run(&self, env: &Env, client: &Client) -> bool {
        client.tracking.is_none() && !client.session.modes.any() && self.allows_runs(env)
    }
}

impl Transactions {
    /// Records the undeclared keys of a script that has ended under the transaction `number`.
    pub(in crate::shard) fn note_undeclared_keys<'a>(&mut self, number: usize, keys: impl Iterator<Item = KeyUse<'a>>) {
        if let Some(run) = self.in_progress.run(number) {
            self.runs.read_ahead.record(run.queue, keys);
        }
    }

    /// Lets no further command use a transaction, if it is a run.
    pub(in crate::shard) fn close_run(&mut self, number: usize) {
        if let Some(run) = self.in_progress.run(number) {
            run.deadline = 0;
        }
    }

    /// Keeps a transaction whose work has ended, if it is a run. Returns whether it is.
    pub(super) fn keep_for_run(&mut self, number: usize) -> bool {
        let Some(run) = self.in_progress.run(number) else { return false };
        debug_assert!(run.is_in_use, "work ends its transaction once");
        run.is_in_use = false;
        if self.runs.current != Some(number) {
            self.runs.idle.push_back(number);
        }
        true
    }

    /// Returns the state of a transaction that is known to be a run.
    pub(in crate::shard) fn run_of(&mut self, number: usize) -> &mut Run {
        match self.in_progress.run(number) {
            Some(run) => run,
            None => unreachable!("transaction {number} is not a run"),
        }
    }

    /// Starts the time limit of a run that has received its keys.
    pub(super) fn on_run_granted(&mut self, keyspace: &Keyspace, metrics: &mut Metrics, number: usize) {
        let has_blocked_clients = self.in_progress.has_blocked_clients(number);
        if let Some(run) = self.in_progress.run(number).filter(|_| !has_blocked_clients) {
            run.planned.prefetch(keyspace);
            metrics.begin_command();
            run.deadline = metrics.ticks_from_command(RUN_NS);
        }
    }

    fn take_next_in_queue(&mut self, env: &Env, gates: &Gates, number: usize) -> Option<Waiting> {
        let Run { queue, has_scripts, .. } = *self.run_of(number);
        let next = self.runs.queues.get(&queue)?.first.as_ref()?;
        // Different keys may have the same fingerprint.
        let fits = next.work.is_script() == has_scripts
            && next.plan.keys().all(|key| self.in_progress.run_holds(env, number, key))
            && gates.allows_runs(env)
            && self.run_of(number).has_room(clock::ticks());
        self.runs.queues.get_mut(&queue).filter(|_| fits)?.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::SlotMap;

    #[test]
    fn a_queue_keeps_its_order_and_allocates_only_for_a_second_entry() {
        let mut queue = Queue::default();
        for index in 0..3 {
            let socket = SocketId { index, generation: 0 };
            let (plan, work) = (Plan::new(&SlotMap::even(1), socket), Work::Block { socket });
            queue.push(Waiting { client: None, plan, work });
            assert_eq!(queue.rest.capacity() > 0, index > 0);
        }
        assert!(std::iter::from_fn(|| queue.pop()?.work.client()).map(|socket| socket.index).eq(0..3));
    }
}
