//! Warns the operator about a directive that is set but has no effect, or whose value loses data. Start-up,
//! `check-config` and CONFIG SET use the same text.

use super::directives::Config;
use super::fields::RdbDialect;
use super::table::Directive;

/// The prefix that marks the description of a directive without effect. The reason follows after a colon.
const NO_EFFECT: &str = "No effect";

const VALKEY_DIALECT_WARNING: &str = "'rdb-dialect valkey' saves streams without their idempotent producers and XCFGSET \
    settings, and assigns entries released by XNACK to the consumer 'released-by-xnack'. A restart from such a file \
    loses that state, and the node then differs from a primary or replica that kept it. Set 'rdb-dialect redis' \
    unless Valkey must read the files.";

impl Directive {
    /// Returns the line to log when the directive is set to its value in `config`.
    pub(crate) fn warning(&self, config: &Config) -> Option<String> {
        match self.name {
            "rdb-dialect" if config.dialect_of_files() == RdbDialect::Valkey => Some(VALKEY_DIALECT_WARNING.to_owned()),
            _ => self.no_effect_warning(config),
        }
    }

    /// Returns whether the directive is documented as having no effect.
    pub fn has_no_effect(&self) -> bool {
        self.doc.starts_with(NO_EFFECT)
    }

    /// Returns the line to log if the directive's value in `config` is not the default and has no effect. The line does
    /// not contain the value, which could be a secret.
    fn no_effect_warning(&self, config: &Config) -> Option<String> {
        let rest = match self.name {
            "locale-collate" if !compares_bytes(&config.locale_collate) => {
                ": strings are compared by their bytes, as in the C locale."
            }
            "metrics-console" if config.metrics_console && config.metrics_port == 0 => {
                " without 'metrics-port': start the node with, for example, 'metrics-port 9121'."
            }
            "cluster-slot-stats-enabled" if config.cluster_slot_stats_enabled.has("mem") => {
                " for mem: memory is not counted per slot."
            }
            _ => self.doc.strip_prefix(NO_EFFECT).filter(|_| self.value(config) != self.default_value())?,
        };
        Some(format!("'{}' has no effect{rest}", self.name))
    }
}

impl Config {
    /// Logs a warning if `shards-active` exceeds the number of shards, given that the process has `started` shards.
    pub(crate) fn warn_of_capped_shards(&self, started: usize) {
        let wanted = self.shards_active as usize;
        let most = *self.active_shards(started).end();
        if wanted > most {
            tracing::warn!("'shards-active {wanted}' is capped at the number of shards, {most}.");
        }
    }
}

/// Returns whether the locale orders strings by their bytes. UTF-8 keeps the order of code points, so C.UTF-8 does too.
fn compares_bytes(locale: &str) -> bool {
    matches!(locale.split('.').next(), Some("" | "C" | "POSIX"))
}
