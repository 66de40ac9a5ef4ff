//! The gates: flags that summarise the shard's rare states, so that a command can skip all their checks with one
//! branch.

use crate::base::write_waits::WaitReason;
use crate::shard::Shard;
use crate::shard::data::eviction::enforces_maxmemory;
use crate::shard::data::key_changes::has_key_change_hooks;
use crate::tier;

/// Flags for rare states. While all are off, they cost each command one branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gates {
    pub monitors: bool,
    /// Clients of this shard have tracking on.
    pub tracking: bool,
    pub paused: bool,
    /// `import-mode` is on, so expired keys stay. It needs no check before a command, so `any` leaves it out.
    pub import_mode: bool,
    /// `maxmemory` is set.
    pub memory_limit: bool,
    /// The data is too far above `maxmemory`, so a write must check that it has room.
    pub full: bool,
    /// A write from another executor waits for room. It concerns no client of this shard, so `any` leaves it out.
    pub lacks_room: bool,
    /// The node has an SSD tier, so a command may have to wait for its values.
    pub tier: bool,
    /// Some keys of this shard are locked.
    pub locks: bool,
    /// The node's role, or the state of its data, may forbid commands.
    pub guarded: bool,
    /// Why all write commands wait.
    pub writers_wait: Option<WaitReason>,
    /// Slots are about to move between shards, so new commands wait.
    pub moving: bool,
    /// `cluster-enabled`: commands may be for another node.
    pub cluster: bool,
    /// The reply gate is on: output waits until the writes that it reveals are durable, and on a group's primary for
    /// the lease. The commands themselves run without delay.
    pub holds_replies: bool,
}

impl Gates {
    #[inline]
    pub(crate) fn any(self) -> bool {
        self.cluster | self.any_rare()
    }

    /// Returns whether a gate is on that can refuse, delay or observe a one-key command before it is routed. `tracking`
    /// concerns only tracking clients, `locks` only routing, and `memory_limit` only the shard that runs the command.
    #[inline(always)]
    pub(crate) fn concern_one_key_commands(&self) -> bool {
        self.cluster
            | self.monitors
            | self.paused
            | self.full
            | self.tier
            | self.guarded
            | self.writers_wait.is_some()
            | self.moving
    }

    /// Returns whether any gate other than `cluster` is on. Cluster mode has its own fast path.
    #[inline]
    pub(crate) fn any_rare(self) -> bool {
        self.tracking | self.memory_limit | self.locks | Gates { cluster: false, ..self }.concern_one_key_commands()
    }
}

impl Shard {
    /// Recomputes the gates (the flags that enable rarely needed checks) from the shard's state.
    pub(crate) fn set_gates(&mut self) {
        self.gates = Gates {
            monitors: self.monitors.any(),
            tracking: self.tracking.client_count() > 0,
            paused: self.pauses.is_paused(),
            import_mode: self.env.config.import_mode,
            memory_limit: enforces_maxmemory(&self.env),
            full: self.gates.full,
            tier: tier::get().is_some(),
            locks: !self.transactions.lock_table().is_idle(),
            guarded: self.env.may_refuse_commands() || self.failover.resignation.is_draining(),
            lacks_room: self.gates.lacks_room,
            writers_wait: self.gates.writers_wait,
            moving: self.slot_moves.is_on(),
            cluster: self.env.config.cluster_enabled,
            holds_replies: self.env.config.syncs_always()
                || self.env.leads_group()
                || self.data.reply_gate().has_waiting_clients(),
        };
        self.data.reply_gate_mut().is_on = self.gates.holds_replies;
        self.data.limit_growth(if self.gates.memory_limit { self.env.config.maxmemory } else { 0 });
        let watches = has_key_change_hooks(&self.env, &self.transactions, &self.tracking);
        let changes = &mut self.data.keyspace_mut().changes;
        changes.set_recording(watches);
        changes.details = self.env.config.notify_keyspace_events.details();
    }
}
