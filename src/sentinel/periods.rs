//! Sentinel's intervals and timeouts, which `SENTINEL DEBUG` shows and changes.

/// Upper limit of any period: far above practical values, but low enough that sums of times cannot overflow.
pub(super) const MAX_PERIOD_MS: u64 = 1 << 40;

/// Sentinel's intervals and timeouts, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Periods {
    pub info_ms: u64,
    pub ping_ms: u64,
    pub ask_ms: u64,
    pub publish_ms: u64,
    pub default_down_after_ms: u64,
    pub default_failover_timeout_ms: u64,
    pub tilt_trigger_ms: u64,
    pub tilt_period_ms: u64,
    pub replica_reconf_timeout_ms: u64,
    pub min_link_reconnect_ms: u64,
    pub election_timeout_ms: u64,
    pub script_max_runtime_ms: u64,
    pub script_retry_delay_ms: u64,
}

impl Default for Periods {
    fn default() -> Periods {
        Periods {
            info_ms: 10_000,
            ping_ms: 1000,
            ask_ms: 1000,
            publish_ms: 2000,
            default_down_after_ms: 30_000,
            default_failover_timeout_ms: 180_000,
            tilt_trigger_ms: 2000,
            tilt_period_ms: 30_000,
            replica_reconf_timeout_ms: 10_000,
            min_link_reconnect_ms: 15_000,
            election_timeout_ms: 10_000,
            script_max_runtime_ms: 60_000,
            script_retry_delay_ms: 30_000,
        }
    }
}

impl Periods {
    /// Returns all periods with their names, in Redis's order.
    pub(super) fn named(&mut self) -> [(&'static str, &mut u64); 13] {
        [
            ("info-period", &mut self.info_ms),
            ("ping-period", &mut self.ping_ms),
            ("ask-period", &mut self.ask_ms),
            ("publish-period", &mut self.publish_ms),
            ("default-down-after", &mut self.default_down_after_ms),
            ("default-failover-timeout", &mut self.default_failover_timeout_ms),
            ("tilt-trigger", &mut self.tilt_trigger_ms),
            ("tilt-period", &mut self.tilt_period_ms),
            ("slave-reconf-timeout", &mut self.replica_reconf_timeout_ms),
            ("min-link-reconnect-period", &mut self.min_link_reconnect_ms),
            ("election-timeout", &mut self.election_timeout_ms),
            ("script-max-runtime", &mut self.script_max_runtime_ms),
            ("script-retry-delay", &mut self.script_retry_delay_ms),
        ]
    }
}
