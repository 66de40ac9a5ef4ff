//! Client pauses: CLIENT PAUSE, and write pauses that the node imposes, such as during failover and shutdown.

use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::shard::data::Data;
use crate::shard::pipeline::admission::Gates;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Shard};

/// The parameters of a CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    pub until_ms: u64,
    pub writes_only: bool,
}

/// A reason for pausing writes, other than CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePauseReason {
    Failover,
    Shutdown,
    /// DEBUG RELOAD.
    Reload,
    /// The hand-over of migrated slots.
    Migration,
}

/// The pauses in force on this shard, and the clients waiting for them to end.
#[derive(Default)]
pub(crate) struct Pauses {
    by_client: Option<Pause>,
    /// Whether writes are paused for each reason, as by CLIENT PAUSE WRITE. Indexed by [`WritePauseReason`].
    by_node: [bool; 4],
    /// Number of CLIENT PAUSE commands waiting for running scripts. Writes are paused meanwhile, so that no new scripts
    /// start.
    pending: usize,
    waiting: Vec<SocketId>,
}

impl Pauses {
    /// Returns whether any kind of pause is in force.
    pub(crate) fn is_paused(&self) -> bool {
        self.by_client.is_some() || self.are_writes_held()
    }

    pub(crate) fn are_writes_held(&self) -> bool {
        self.by_node.contains(&true) || self.pending > 0
    }

    /// The CLIENT PAUSE that is in force.
    pub(crate) fn by_client(&self) -> Option<Pause> {
        self.by_client
    }

    pub(crate) fn is_held_for(&self, why: WritePauseReason) -> bool {
        self.by_node[why as usize]
    }

    /// Returns whether writes are paused for any reason other than `why`.
    pub(crate) fn is_paused_except_for(&self, why: WritePauseReason) -> bool {
        let is_held = self.by_node.iter().enumerate().any(|(other, holds)| *holds && other != why as usize);
        is_held || self.by_client.is_some() || self.pending > 0
    }

    /// Returns whether a client's command must wait for a pause to end.
    pub(crate) fn applies_to(
        &self,
        env: &Env,
        transactions: &Transactions,
        client: &Client,
        id: CommandId,
        traits: CombinedFlags,
    ) -> bool {
        match self.by_client {
            None if !self.are_writes_held() => false,
            // The replication stream is never paused.
            _ if client.session.modes.from_primary => false,
            // Some of this client's in-flight commands were postponed by the pause. Its later commands must not
            // overtake them.
            _ if transactions.postponed.has_commands_of(env.id, client.socket) => true,
            None | Some(Pause { writes_only: true, .. }) => traits.may_propagate(),
            // CLIENT commands are exempt, so that CLIENT UNPAUSE can get through.
            Some(_) => !env.commands.full_name(id).starts_with("client|"),
        }
    }

    /// Pauses writes while a CLIENT PAUSE waits for running scripts. Follow with [`Shard::apply_holds`].
    pub(crate) fn begin_pending(&mut self) {
        self.pending += 1;
    }

    /// Ends the wait of a CLIENT PAUSE that has taken effect or was refused. Follow with [`Shard::apply_holds`].
    pub(crate) fn end_pending(&mut self) {
        self.pending -= 1;
    }

    /// Makes a client wait until no pause is in force.
    pub(crate) fn hold(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::PAUSE);
        self.waiting.push(client.socket);
    }

    /// Sets the gate and the expiry mode after a pause has begun or ended.
    fn apply(&self, env: &Env, gates: &mut Gates, data: &mut Data) {
        gates.paused = self.is_paused();
        data.reset_expiry_mode(env, gates);
    }
}

impl Shard {
    /// Starts a CLIENT PAUSE on this shard. The data does not change during it.
    pub(in crate::shard) fn pause(&mut self, pause: Pause) {
        self.pauses.by_client = Some(pause);
        self.pauses.apply(&self.env, &mut self.gates, &mut self.data);
        self.transactions.blocked.set_timer(&self.env, &self.pauses);
    }

    /// Ends CLIENT PAUSE on this shard.
    pub(in crate::shard) fn unpause(&mut self) {
        self.pauses.by_client = None;
        self.pauses.apply(&self.env, &mut self.gates, &mut self.data);
        self.lock_for_removal();
        self.rounds().unpark();
        self.evictor().enforce_maxmemory();
        for socket in std::mem::take(&mut self.pauses.waiting) {
            self.clients.resume_socket(&self.env.commands, socket, PauseReason::PAUSE);
        }
    }

    /// Pauses or resumes writes for the given reason. As in Redis, CLIENT PAUSE and UNPAUSE do not affect this.
    pub(in crate::shard) fn hold_writes(&mut self, why: WritePauseReason, hold: bool) {
        self.pauses.by_node[why as usize] = hold;
        self.failover.resignation.end_drain(&self.env, &mut self.clients);
        self.update_guard();
        self.apply_holds();
    }

    /// Updates the shard after the node's reasons for pausing writes have changed.
    pub(in crate::shard) fn apply_holds(&mut self) {
        if self.pauses.is_paused() {
            self.pauses.apply(&self.env, &mut self.gates, &mut self.data);
        } else {
            self.unpause();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_stay_paused_until_the_last_pending_pause_ends() {
        let mut pauses = Pauses::default();
        pauses.begin_pending();
        pauses.begin_pending();
        pauses.end_pending();
        assert!(pauses.are_writes_held() && pauses.is_paused_except_for(WritePauseReason::Failover));
        pauses.end_pending();
        assert!(!pauses.is_paused());
    }
}
