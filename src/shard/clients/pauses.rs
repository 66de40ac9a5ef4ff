//! Clients that are held up: by CLIENT PAUSE, and by the node itself during a failover and a shutdown.

use crate::commands::lookup::CommandId;
use crate::commands::traits::Traits;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::Shard;

/// CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    pub until_ms: u64,
    pub writes_only: bool,
}

/// Why writes are held up, beside CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    Failover,
    Shutdown,
    /// DEBUG RELOAD.
    Reload,
    /// The hand-over of migrated slots.
    Migration,
}

/// What holds clients of this core up, and whom.
#[derive(Default)]
pub struct Pauses {
    by_client: Option<Pause>,
    /// By [`Hold`]: writes are held up for that, as by CLIENT PAUSE WRITE.
    by_node: [bool; 4],
    /// CLIENT PAUSE commands that wait for running scripts. Writes are held up meanwhile, so that no new ones begin.
    pending: usize,
    waiting: Vec<SocketId>,
}

impl Pauses {
    /// The CLIENT PAUSE that is in force.
    pub fn by_client(&self) -> Option<Pause> {
        self.by_client
    }

    pub fn is_held_for(&self, why: Hold) -> bool {
        self.by_node[why as usize]
    }

    /// Whether writes are held up for any other reason.
    pub fn is_paused_beside(&self, why: Hold) -> bool {
        let is_held = self.by_node.iter().enumerate().any(|(other, holds)| *holds && other != why as usize);
        is_held || self.by_client.is_some() || self.pending > 0
    }

    /// Lets a client wait until no pause is in force.
    pub fn hold(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::PAUSE);
        self.waiting.push(client.socket);
    }
}

impl Shard {
    /// Holds clients up, as CLIENT PAUSE says. The data stands still meanwhile.
    pub fn pause(&mut self, pause: Pause) {
        self.pauses.by_client = Some(pause);
        self.rest_expiry_mode();
        self.set_gates();
        self.set_timer();
    }

    /// Ends CLIENT PAUSE on this shard.
    pub fn unpause(&mut self) {
        self.pauses.by_client = None;
        self.rest_expiry_mode();
        self.set_gates();
        self.lock_for_removal();
        self.unpark();
        self.meet_limit();
        for socket in std::mem::take(&mut self.pauses.waiting) {
            self.with_connection(socket, |shard, connection| shard.release(&mut connection.client, PauseReason::PAUSE));
        }
    }

    /// Holds up whoever writes, or no longer. CLIENT PAUSE and UNPAUSE change nothing about that, as in Redis.
    pub fn hold_writes(&mut self, why: Hold, hold: bool) {
        self.pauses.by_node[why as usize] = hold;
        self.apply_holds();
    }

    /// A CLIENT PAUSE begins to wait for running scripts.
    pub fn begin_pending_pause(&mut self) {
        self.pauses.pending += 1;
        self.apply_holds();
    }

    /// It is in force by now, or was refused.
    pub fn end_pending_pause(&mut self) {
        self.pauses.pending -= 1;
        self.apply_holds();
    }

    fn apply_holds(&mut self) {
        if self.is_paused() {
            self.rest_expiry_mode();
            self.set_gates();
        } else {
            self.unpause();
        }
    }

    /// Whether a client's command has to wait for the end of a pause: then it is to be executed again later.
    pub(in crate::shard) fn waits_for_unpause(&mut self, client: &mut Client, id: CommandId, traits: Traits) -> bool {
        let waits = self.is_held_up(client, id, traits);
        if waits {
            self.pauses.hold(client);
        }
        waits
    }

    fn is_held_up(&self, client: &Client, id: CommandId, traits: Traits) -> bool {
        match self.pauses.by_client {
            None if !self.are_writes_held() => false,
            // The stream of a primary does not stop for clients.
            _ if client.session.modes.applies => false,
            // Nothing overtakes what was under way when the pause began.
            _ if self.has_put_off(self.id, client.socket) => true,
            None | Some(Pause { writes_only: true, .. }) => traits.propagate(),
            // The client that ends the pause must get through.
            Some(_) => !self.commands.full_name(id).starts_with("client|"),
        }
    }

    /// Whether some clients are held up.
    pub(in crate::shard) fn is_paused(&self) -> bool {
        self.pauses.by_client.is_some() || self.are_writes_held()
    }

    pub(super) fn are_writes_held(&self) -> bool {
        self.pauses.by_node.contains(&true) || self.pauses.pending > 0
    }

    /// Whether nothing may change by itself: clients are paused, or somebody has the whole shard. That may be a SWAPDB, which is under way while it
    /// has happened here and has no place in the log yet: a key that went now would be another one on a replica.
    pub(in crate::shard) fn stands_still(&self) -> bool {
        self.is_paused() || self.transactions.locks().is_held_whole()
    }
}
