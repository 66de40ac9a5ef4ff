//! Decides whether the miss ratio estimate runs (`miss-ratio-estimate`), and passes the node's settings to it.
//! `keyspace/miss_ratio/` computes it.

use std::sync::atomic::Ordering;

use super::Data;
use super::eviction::enforces_maxmemory;
use crate::config::{Config, MaxmemoryPolicy};
use crate::keyspace::miss_ratio::{Order, Overhead, Rules, Settings};
use crate::shard::Env;

/// About the most that a shard allocates after start-up for itself and a few clients.
const MAX_SHARD_OVERHEAD_BYTES: u64 = 512 << 10;

impl Data {
    /// Brings the estimate up to date. Called by housekeeping, and when the configuration or the role changes.
    pub(in crate::shard) fn update_miss_ratio(&mut self, env: &Env) {
        let (config, shared) = (&env.config, &env.shared);
        // A replica that leaves eviction to its primary receives evictions as deletions, so it cannot simulate them.
        // With an SSD tier, the number of keys is not proportional to `maxmemory`, as the estimate assumes.
        let is_on = config.miss_ratio_estimate && enforces_maxmemory(env) && crate::tier::get().is_none();
        let settings = rules(config).filter(|_| is_on).map(|rules| Settings { maxmemory: config.maxmemory, rules });
        let startup = shared.memory.startup_bytes.load(Ordering::Relaxed) as u64;
        let backlog = if self.logs_for_stream { config.repl_backlog_size } else { 0 };
        let overhead = Overhead {
            min_bytes: startup,
            max_bytes: (startup + env.shards() as u64 * MAX_SHARD_OVERHEAD_BYTES).saturating_add(backlog),
        };
        if env.id == 0 && settings.is_some() {
            shared.memory.miss_ratio.review();
        }
        self.keyspace.update_estimator(&shared.memory.miss_ratio, settings, overhead, env.now.steady_ms);
    }
}

/// Returns `None` if the policy evicts nothing.
fn rules(config: &Config) -> Option<Rules> {
    use MaxmemoryPolicy::*;
    let order = match config.maxmemory_policy {
        Noeviction => return None,
        AllkeysLru | VolatileLru => Order::LeastRecentlyUsed,
        AllkeysLrm | VolatileLrm => Order::LeastRecentlyModified,
        AllkeysAdaptive | VolatileAdaptive => Order::Adaptive,
        AllkeysLfu | VolatileLfu => Order::LeastFrequentlyUsed,
        AllkeysRandom | VolatileRandom => Order::Random,
        VolatileTtl => Order::SoonestExpiry,
    };
    Some(Rules {
        order,
        is_volatile: super::eviction::policy(config).kind.is_volatile(),
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_minutes: config.lfu_decay_time,
    })
}
