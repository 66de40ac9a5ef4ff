//! The list of a shard's blocked clients, with their deadlines and the timer for the next one.
//!
//! The blocked command itself is stored in its client. [`blocking`](super::blocking) starts and ends the waits, and
//! times them out when the timer fires.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::blocking::run_timer;
use crate::base::clock;
use crate::keyspace::{Hasher, Keyspace};
use crate::runtime::SocketId;
use crate::session::client::Blocked;
use crate::session::table::ClientTable;
use crate::shard::Env;
use crate::shard::clients::pauses::Pauses;
use crate::shard::limits::HANG_UP_CHECKS_PER_ROUND;
use crate::transaction::checkout::Plan;
use crate::transaction::waiters::{KeyId, Turn, Waiter};

/// A timer is set only for a deadline within this time. Later deadlines are rechecked periodically before they are due.
const TIMER_HORIZON_MS: u64 = 250;

/// The blocked clients of one shard.
#[derive(Default)]
pub(crate) struct BlockedClients {
    /// The blocked clients, by serial number.
    sockets: BTreeMap<u64, SocketId>,
    /// The serial number of the last blocked client that was checked for a disconnect.
    last_checked: u64,
    /// Pairs of deadline and serial number.
    deadlines: BTreeSet<(u64, u64)>,
    last_serial: u64,
    /// When the most recently set timer fires.
    alarm_ms: Option<u64>,
}

impl BlockedClients {
    pub(crate) fn len(&self) -> usize {
        self.sockets.len()
    }

    /// Returns the number of clients blocked with a timeout.
    pub(crate) fn count_with_timeout(&self) -> usize {
        self.deadlines.len()
    }

    /// Adds a client of this shard under a new serial number.
    pub(super) fn insert(&mut self, shard: usize, socket: SocketId, until_ms: Option<u64>) -> Waiter {
        self.last_serial += 1;
        let serial = self.last_serial;
        self.sockets.insert(serial, socket);
        self.deadlines.extend(until_ms.map(|at| (at, serial)));
        Waiter { shard, socket, serial }
    }

    pub(super) fn remove(&mut self, waiter: Waiter, until_ms: Option<u64>) {
        self.sockets.remove(&waiter.serial);
        if let Some(at) = until_ms {
            self.deadlines.remove(&(at, waiter.serial));
        }
    }

    /// Returns all blocked clients, in the order in which they blocked.
    pub(super) fn sockets(&self) -> Vec<SocketId> {
        self.sockets.values().copied().collect()
    }

    /// Returns the next group of blocked clients to check for a disconnect that produced no I/O event. Until such a
    /// dead client is found, it could be served instead of a live one.
    pub(crate) fn next_to_check(&mut self) -> Vec<SocketId> {
        let unchecked = (Bound::Excluded(self.last_checked), Bound::Unbounded);
        let next = self.sockets.range(unchecked).take(HANG_UP_CHECKS_PER_ROUND);
        let (serials, sockets): (Vec<u64>, Vec<SocketId>) = next.map(|(serial, socket)| (*serial, *socket)).unzip();
        self.last_checked = serials.last().copied().unwrap_or(0);
        sockets
    }

    /// Sets a timer for the next blocked client's timeout or the end of CLIENT PAUSE, if that is soon.
    pub(crate) fn set_timer(&mut self, env: &Env, pauses: &Pauses) {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        let end_of_pause = pauses.by_client().map(|pause| pause.until_ms);
        let Some(next) = deadline.into_iter().chain(end_of_pause).min() else { return };
        let now_ms = clock::steady_ms();
        if next > now_ms + TIMER_HORIZON_MS || self.alarm_ms.is_some_and(|alarm| alarm <= next) {
            return;
        }
        if let Some((core, tasks)) = env.executor() {
            self.alarm_ms = Some(next);
            tasks.spawn(run_timer(core, next, next.saturating_sub(now_ms)));
        }
    }

    /// Notes that the timer for `alarm_ms` has fired.
    pub(super) fn on_alarm(&mut self, alarm_ms: u64) {
        self.alarm_ms.take_if(|alarm| *alarm == alarm_ms);
    }

    /// Removes the earliest deadline that has passed, and returns its client.
    pub(super) fn pop_timed_out(&mut self, now_ms: u64) -> Option<SocketId> {
        loop {
            let (_, serial) = self.deadlines.first().copied().filter(|(at, _)| *at <= now_ms)?;
            self.deadlines.pop_first();
            if let Some(socket) = self.sockets.get(&serial) {
                return Some(*socket);
            }
        }
    }
}

/// Returns the blocked command of a waiter, if that command is still blocked.
pub(super) fn blocked_command_of(clients: &ClientTable, waiter: Waiter) -> Option<&Blocked> {
    clients.get(waiter.socket)?.blocked.as_deref().filter(|blocked| blocked.waiter == waiter)
}

/// Returns the second key that a blocked command needs, such as BLMOVE's destination. Returns `None` if the command
/// needs none or is not blocked any more.
pub(super) fn second_key_of(clients: &ClientTable, hasher: &Hasher, turn: Turn) -> Option<(KeyId, Box<[u8]>)> {
    let blocked = blocked_command_of(clients, turn.waiter)?;
    let args = blocked.args.args();
    let database = blocked.database;
    let key = args.get(blocked.extra_key?);
    let of_turn = args.get(turn.argument);
    (key != of_turn).then(|| (KeyId::new(database, hasher.hash(key)), key.into()))
}

/// Returns a transaction plan for all keys of a blocked command.
pub(super) fn plan_of_blocked(env: &Env, keyspace: &Keyspace, blocked: &Blocked) -> Plan {
    let mut plan = Plan::new(&env.slots, blocked.waiter.socket);
    plan.command(keyspace, env.commands.get(blocked.command), &blocked.args.args(), blocked.database);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(index: u32) -> SocketId {
        SocketId { index, generation: 0 }
    }

    #[test]
    fn clients_time_out_in_deadline_order() {
        let mut blocked = BlockedClients::default();
        blocked.insert(0, socket(1), Some(30));
        blocked.insert(0, socket(2), None);
        blocked.insert(0, socket(3), Some(20));
        let served = blocked.insert(0, socket(4), Some(10));
        blocked.remove(served, Some(10));
        assert_eq!((blocked.len(), blocked.count_with_timeout()), (3, 2));
        assert_eq!(blocked.pop_timed_out(19), None);
        assert_eq!([(); 3].map(|()| blocked.pop_timed_out(30)), [Some(socket(3)), Some(socket(1)), None]);
    }

    #[test]
    fn hang_up_checks_cover_every_client_and_start_over() {
        let mut blocked = BlockedClients::default();
        for index in 0..=HANG_UP_CHECKS_PER_ROUND {
            blocked.insert(0, socket(index as u32), None);
        }
        let counts = [(); 4].map(|()| blocked.next_to_check().len());
        assert_eq!(counts, [HANG_UP_CHECKS_PER_ROUND, 1, 0, HANG_UP_CHECKS_PER_ROUND]);
    }
}
