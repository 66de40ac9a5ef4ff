//! Drives `value-compression`: paces the background work, and derives from `maxmemory` how much memory hot values may
//! take. `keyspace/compression/` decides which values are compressed.
//!
//! The task exists only while it has work, so an idle shard does not wake up for it.
//!
//! A value that finds no room stays compressed. A node cannot evict most keys under `noeviction`, as a replica, or if
//! its policy is volatile and few keys have an expiry.
//!
//! | the data | the node can evict most keys | it cannot |
//! |---|---|---|
//! | below [`CEILING_SIXTEENTHS`] | Any value may become hot. | Any value may become hot. |
//! | above it | Hot values grow to their share, by [`CREDIT_BYTES`] at a time. | Reads make no value hot. |
//! | above [`SHORT_SIXTEENTHS`] | Hot values beyond their share are compressed. | Likewise, with a smaller share. |

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Data;
use crate::base::{clock, memory};
use crate::config::{Config, ValueCompression};
use crate::keyspace::{CompressionStep, HotLimits, PolicyKind};
use crate::runtime::Core;
use crate::shard::role::Role;
use crate::shard::{Env, Shard};

/// How many times longer the task sleeps than it has compressed, which leaves clients three quarters of the time.
const REST_AFTER_COMPRESSING: u32 = 3;
/// How many times longer the task sleeps than it has searched. Searching never ends while there are hot values, so it
/// gets only 2 % of the time.
const REST_AFTER_SEARCHING: u32 = 50;
/// The longest sleep, in case the thread was descheduled during a step.
const MAX_REST: Duration = Duration::from_millis(20);

/// Any value may become hot below this many sixteenths of `maxmemory`.
const CEILING_SIXTEENTHS: usize = 14;
/// Above this many sixteenths of `maxmemory`, hot values are cut back to their share.
const SHORT_SIXTEENTHS: usize = 15;
/// The share of hot values in a full cache is `maxmemory` divided by this.
const SHARE_DIVISOR: usize = 10;
/// The divisor for a node that cannot evict, where hot values take the room of writes. The share is not zero, because
/// values that are modified in place would then be compressed over and over.
const SHARE_DIVISOR_WITHOUT_EVICTION: usize = 64;
/// The bytes that may become hot in a full cache per shard and housekeeping interval. This bounds how far reads can
/// run ahead of eviction.
const CREDIT_BYTES: usize = 1 << 20;

impl Data {
    /// Applies the directives. A changed `maxmemory` holds at once, and the other limits follow with housekeeping.
    pub(super) fn configure_compression(&mut self, config: &Config) {
        let is_on = config.value_compression == ValueCompression::Lz4;
        if let Some(load) = &mut self.load {
            load.set_compression(is_on);
        }
        let compressor = &mut self.keyspace.compressor;
        compressor.set_on(is_on);
        compressor.set_limits(HotLimits { ceiling_bytes: ceiling_bytes(config), ..HotLimits::default() });
    }

    /// Renews the limits of hot values, and starts the task if there is work. Housekeeping calls this.
    pub(in crate::shard) fn maintain_compression(&mut self, env: &Env) {
        let limits = self.hot_limits(env);
        if let Some(borrowed) = &mut self.borrowed {
            borrowed.compressor.free_buffers();
        }
        let compressor = &mut self.keyspace.compressor;
        compressor.free_buffers();
        compressor.set_limits(limits);
        compressor.set_loading(env.role == Role::Restoring);
        if compressor.has_work(env.now.steady_ms)
            && !self.is_compressing
            && let Some((core, tasks)) = env.executor()
        {
            self.is_compressing = true;
            tasks.spawn(compress(core));
        }
    }

    fn hot_limits(&self, env: &Env) -> HotLimits {
        let (limit, ceiling_bytes) = (env.config.maxmemory as usize, ceiling_bytes(&env.config));
        if limit == 0 {
            return HotLimits { ceiling_bytes, ..HotLimits::default() };
        }
        // Under a volatile policy, hot values must not displace the last few keys that have an expiry.
        let can_evict = super::eviction::enforces_maxmemory(env)
            && self.policy.kind != PolicyKind::NoEviction
            && self.keyspace.evictable(self.policy.kind.is_volatile()) > self.key_count() / 2;
        let divisor = if can_evict { SHARE_DIVISOR } else { SHARE_DIVISOR_WITHOUT_EVICTION };
        HotLimits {
            ceiling_bytes,
            share_bytes: limit / divisor / env.shared.active_shards().max(1),
            credit_bytes: if can_evict { CREDIT_BYTES } else { 0 },
            is_short: memory::data_bytes() > limit / 16 * SHORT_SIXTEENTHS,
        }
    }
}

fn ceiling_bytes(config: &Config) -> usize {
    if config.maxmemory == 0 { usize::MAX } else { config.maxmemory as usize / 16 * CEILING_SIXTEENTHS }
}

/// Runs steps of background compression until there is no more work.
async fn compress(core: Rc<Core<Shard>>) {
    loop {
        let began = Instant::now();
        let rest = match core.with(|shard, _| shard.data.keyspace.compress_some(clock::steady_ms())) {
            CompressionStep::Compressed => REST_AFTER_COMPRESSING,
            CompressionStep::Searched => REST_AFTER_SEARCHING,
            CompressionStep::Idle => return core.with(|shard, _| shard.data.is_compressing = false),
        };
        core.tasks.sleep((began.elapsed() * rest).min(MAX_REST)).await;
    }
}
