//! The coefficients of the queueing model that were fitted to simulations, grouped by the quantity that they predict.
//!
//! A name with `PER` is the change of that quantity per unit of an input. `Layout` in `model.rs` defines the inputs
//! `crosses`, `width` and `in_commands`.

/// The largest share of a pipeline's commands that any one shard gets, beyond the mean share.
pub(super) mod longest_part {
    /// Scales the variance of a shard's share, which dominates with many keys per shard.
    pub(crate) const VARIANCE: f64 = 0.79;
    /// Scales the long tail of that share, which dominates with few keys per shard.
    pub(crate) const TAIL: f64 = 0.35;
}

/// The latency of a pipeline without queueing.
pub(super) mod latency {
    /// The relative increase per unit of speed that shards lose to other threads.
    pub(crate) const PER_LOST_SPEED: f64 = 0.78;
    /// The mean share of the longest coalescing sleep that a pipeline waits.
    pub(crate) const GATHERING_SHARE: f64 = 0.6;
}

/// The fraction of the queue's service time that adds to the latency under light load.
pub(super) mod early {
    pub(crate) const BASE: f64 = 0.78;
    /// A client that has a shard to itself queues less.
    pub(crate) const DROP_PER_SHARD_PER_CLIENT: f64 = 0.24;
    /// A queue saves wake-ups. The input is one wake-up's share of the latency.
    pub(crate) const DROP_PER_WAKE_UP_SHARE: f64 = 3.1;
    /// Commands queue at their owners, unlike socket I/O.
    pub(crate) const PER_IN_COMMANDS: f64 = 0.48;
    /// The bounds of the result. It is negative if the saved wake-ups outweigh the queue.
    pub(crate) const MIN: f64 = -0.5;
    pub(crate) const MAX: f64 = 0.95;
}

/// How sharply the latency rises near saturation.
pub(super) mod knee {
    /// The amount by which the exponent exceeds 1 with very many shards.
    pub(crate) const MAX_RISE: f64 = 4.06;
    /// The shard count at which the rise is 1/e of its maximum.
    pub(crate) const SHARDS: f64 = 1.88;
}

/// The probability that an event finds its shard busy, relative to the shard's CPU usage.
pub(super) mod overlap {
    /// The values without batches, for arrivals at random and at regular intervals.
    pub(crate) const RANDOM: f64 = 0.65;
    pub(crate) const REGULAR: f64 = 0.38;
    /// The growth of the logarithm with the share of the shards that a pipeline visits.
    pub(crate) const PER_VISITED_SHARE: f64 = 0.29;
}

/// The number of event-loop ticks for which a pipeline stays at the node.
pub(super) mod ticks {
    /// The ticks of a pipeline that stays on its client's shard.
    pub(crate) const BASE: f64 = 1.53;
    /// The ticks spent waiting for another shard, and for the slowest of many.
    pub(crate) const PER_CROSSES_SQUARED: f64 = 1.51;
    pub(crate) const PER_WIDTH: f64 = 1.69;
}

/// The share of the clients with a crossing pipeline that wait for another shard.
pub(super) mod waiting {
    pub(crate) const BASE: f64 = 1.02;
    /// If most pipelines cross, each spends more of its time unread at its client's shard.
    pub(crate) const DROP_PER_CROSSES: f64 = 0.39;
    /// The input is the share of socket I/O in the time at the node.
    pub(crate) const DROP_PER_IO_SHARE: f64 = 0.34;
    /// Slow commands keep a pipeline at their owners.
    pub(crate) const PER_IN_COMMANDS: f64 = 0.12;
    /// The increase if the hottest shard is the bottleneck, and the exponent with which it fades otherwise.
    pub(crate) const AT_HOT_BOTTLENECK: f64 = 0.11;
    pub(crate) const HOT_BOTTLENECK_EXPONENT: i32 = 4;
}

/// The number of events that share a wake-up.
pub(super) mod sharing {
    /// The input is the number of events that arrive during the longest coalescing sleep.
    pub(crate) const PER_GATHERED_EVENT: f64 = 0.36;
    /// The input is the number of events that arrive during a wake-up. The second factor applies in proportion to
    /// `width`.
    pub(crate) const PER_EVENT_WHILE_WAKING: f64 = 1.57;
    pub(crate) const PER_WIDE_EVENT_WHILE_WAKING: f64 = 0.47;
}

/// The share of a slow shard's loss of speed that the pipelines which visit it pass on to the other shards.
pub(super) mod held_up {
    /// The share for pure socket I/O. It rises to 1 for pure command execution.
    pub(crate) const BASE: f64 = 0.33;
    pub(crate) const PER_IN_COMMANDS: f64 = 0.67;
}
