//! The place of the tracking tables in `maxmemory`: they keep a small share, and otherwise only use free room.
//!
//! Their *surplus* beyond that share counts as free, so no shard evicts a key or refuses a write for it. When the data
//! needs the room, `shard/push/tracking/mod.rs` drops entries and sends their invalidations.

use super::{any_shard_can_shrink, enforces_maxmemory};
use crate::shard::Env;
use crate::shard::data::Data;
use crate::tracking;

/// The tables keep this fraction of `maxmemory`, so that client-side caching works in a cache that is always full.
const TRACKING_SHARE_DIVISOR: u64 = 64;

/// The memory of the node's tracking tables at one moment.
#[derive(Clone, Copy)]
pub(crate) struct TrackingRoom {
    /// The size that the tables may have together.
    pub allowed_bytes: usize,
    /// The size of the data, including the whole tables.
    pub node_bytes: usize,
}

/// Returns the tables' share. They have none on a node that would have to refuse writes for it.
fn share_bytes(env: &Env) -> usize {
    let would_refuse = enforces_maxmemory(env) && !any_shard_can_shrink(env);
    if would_refuse { 0 } else { (env.config.maxmemory / TRACKING_SHARE_DIVISOR) as usize }
}

#[inline]
pub(crate) fn surplus_bytes(env: &Env) -> usize {
    match tracking::all_bytes() {
        0 => 0,
        bytes => bytes.saturating_sub(share_bytes(env)),
    }
}

impl Data {
    /// Returns the room for the tracking tables. `maxmemory` must be set.
    pub(in crate::shard) fn tracking_room(&mut self, env: &Env) -> TrackingRoom {
        let (data_bytes, limit_bytes) = self.bytes_and_limit(env);
        let node_bytes = data_bytes + surplus_bytes(env);
        let other_bytes = node_bytes.saturating_sub(tracking::all_bytes());
        TrackingRoom { allowed_bytes: limit_bytes.saturating_sub(other_bytes).max(share_bytes(env)), node_bytes }
    }
}
