//! The gates: flags that summarise the shard's rare states, so that a command can skip all their checks with one
//! branch.
//!
//! The part that owns a state takes `&mut Gates` in the methods that change it, and sets its own gate.
//!
//! | gates | set by |
//! |---|---|
//! | `monitors`, `tracking`, `paused`, `locks`, `moving` | `Monitors`, `Tracking`, `Pauses`, `Locks`, `SlotMoves` |
//! | `memory_limit`, `full`, `lacks_room` | `data/eviction/` |
//! | `holds_replies` | `ReplyGate` |
//! | `writers_wait` | `data/write_log.rs`, `data/snapshot.rs` |
//! | `guarded` | [`Shard::update_guard`] |
//! | `import_mode`, `tier`, `cluster` | [`Shard::follow_config_and_role`] |
//!
//! Invariant: a gate is on before a command can meet its state. Debug builds check this after every tick.

use crate::base::write_waits::WaitReason;
use crate::shard::Shard;
use crate::shard::data::eviction::enforces_maxmemory;
use crate::shard::data::key_changes::has_key_change_hooks;
use crate::shard::role::Loading;
use crate::shard::transactions::Transactions;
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

    /// Returns whether expiry and eviction must not change data: clients are paused, or the whole shard is locked. The
    /// lock may belong to a SWAPDB that this shard has applied but that is not logged yet. A deletion logged before it
    /// would hit the wrong database on a replica.
    pub(in crate::shard) fn is_data_frozen(&self, transactions: &Transactions) -> bool {
        self.paused || transactions.lock_table().is_shard_exclusive()
    }

    /// Returns whether any gate other than `cluster` is on. Cluster mode has its own fast path.
    #[inline]
    pub(crate) fn any_rare(self) -> bool {
        self.tracking | self.memory_limit | self.locks | Gates { cluster: false, ..self }.concern_one_key_commands()
    }
}

impl Shard {
    /// Sets the gates that depend on the configuration or the role, after either has changed.
    pub(in crate::shard) fn follow_config_and_role(&mut self) {
        self.gates.import_mode = self.env.config.import_mode;
        self.gates.tier = tier::get().is_some();
        self.gates.cluster = self.env.config.cluster_enabled;
        self.data.set_memory_gate(&self.env, &mut self.gates);
        self.data.reply_gate_mut().set_gate(&self.env, &mut self.gates);
        self.data.keyspace_mut().changes.details = self.env.config.notify_keyspace_events.details();
        self.update_recording();
        self.update_guard();
    }

    /// Sets [`Gates::guarded`]. Other executors own some of its states, and notify every shard when they change one.
    pub(in crate::shard) fn update_guard(&mut self) {
        self.gates.guarded = self.env.may_refuse_commands() || self.failover.resignation.is_draining();
    }

    /// Checks the gates against this shard's states. A notice about another executor's state may still be in flight.
    pub(in crate::shard) fn debug_assert_gates(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Shard { env, gates, tracking, transactions, .. } = self;
        let expected = Gates {
            monitors: self.monitors.any(),
            tracking: tracking.client_count() > 0,
            paused: self.pauses.is_paused(),
            import_mode: env.config.import_mode,
            memory_limit: enforces_maxmemory(env),
            locks: !transactions.lock_table().is_idle(),
            guarded: gates.guarded
                || env.role.is_replica()
                || env.loading != Loading::No
                || self.failover.resignation.is_draining(),
            moving: self.slot_moves.is_on(),
            cluster: env.config.cluster_enabled,
            holds_replies: gates.holds_replies || env.config.syncs_always() || env.leads_group(),
            ..*gates
        };
        assert_eq!(*gates, expected, "a gate is stale");
        let needs_records = has_key_change_hooks(env, transactions, tracking);
        assert!(self.data.keyspace().changes.is_recording() || !needs_records, "a key-change hook gets no records");
    }
}
