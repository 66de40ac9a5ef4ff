//! The owner's part in fetching a request's cold values (`pipeline/admission/fetching.rs`), and its memory limits.

use std::rc::Rc;

use super::Data;
use super::tier::fetch;
use crate::base::memory;
use crate::base::transit::{self, Headroom};
use crate::keyspace::KeyHash;
use crate::runtime::Core;
use crate::shard::{Env, Shard};
use crate::tier::{self, Stub};

/// One request may fetch this fraction of `maxmemory`, in equal shares per shard. All requests together may exceed
/// `maxmemory` by that fraction until spilling has caught up.
const FETCHED_DIVISOR: usize = 8;
/// Values are promoted below this percentage of `maxmemory`.
const PROMOTION_PERCENT: usize = 95;
/// The largest share, which a shard installs in a few milliseconds.
const MAX_SHARE_BYTES: usize = 8 << 20;

/// Brings the cold values of this shard's `keys` into memory. Returns false if a limit has left some out.
pub(in crate::shard) async fn warm_keys(core: Rc<Core<Shard>>, mut keys: Vec<(usize, KeyHash)>) -> bool {
    let share_bytes = core.with(|shard, _| shard.data.share_for_fetch(&shard.env));
    let (stubs, is_complete) =
        core.with(|shard, _| shard.data.keyspace.plan_fetch(&mut keys, share_bytes, shard.env.now.steady_ms));
    if stubs.is_empty() {
        return true;
    }
    let bytes: usize = stubs.iter().map(Stub::warm_bytes).sum();
    let has_room = || core.with(|shard, _| shard.data.has_room_for_fetch(&shard.env, bytes));
    if !has_room() {
        return false;
    }
    let Some(values) = fetch(&core, stubs).await else { return false };
    // Other fetches may have taken the room meanwhile.
    if !has_room() {
        return false;
    }
    core.with(|shard, _| shard.data.keyspace.install_fetched(&keys, &values, share_bytes, shard.env.now.steady_ms));
    memory::settle();
    is_complete
}

impl Data {
    fn share_for_fetch(&mut self, env: &Env) -> usize {
        let (_, limit_bytes) = self.bytes_and_limit(env);
        (limit_bytes / FETCHED_DIVISOR / env.live.len()).min(MAX_SHARE_BYTES)
    }

    /// Returns the bytes that one batch may promote. A long value needs more than spilling keeps free.
    pub(super) fn room_for_promotions(&mut self, env: &Env) -> usize {
        let (data_bytes, limit_bytes) = self.bytes_and_limit(env);
        match (limit_bytes / 100 * PROMOTION_PERCENT).saturating_sub(data_bytes) {
            0 => 0,
            free_bytes => free_bytes.saturating_add(self.allowed_excess(env, limit_bytes)),
        }
    }

    /// Returns the bytes that spilling will make up for.
    fn allowed_excess(&self, env: &Env, limit_bytes: usize) -> usize {
        let can_spill = tier::get().is_some_and(|tier| tier.can_spill(env.now.steady_ms));
        if can_spill && self.keyspace.tiering.spiller.has_candidates() { limit_bytes / FETCHED_DIVISOR } else { 0 }
    }

    /// Returns whether `bytes` may become warm. If nothing can be spilled, they must cause neither eviction nor OOM.
    fn has_room_for_fetch(&mut self, env: &Env, bytes: usize) -> bool {
        let (data_bytes, limit_bytes) = self.bytes_and_limit(env);
        let excess_bytes = (data_bytes + bytes).saturating_sub(limit_bytes);
        excess_bytes <= self.allowed_excess(env, limit_bytes)
            && Headroom::now().grants(excess_bytes + bytes)
            && transit::may_allocate(excess_bytes + 2 * bytes)
    }
}
