//! Enforces `client-output-buffer-limit replica`: disconnects a replica that lags too far. The limits for other clients
//! are in `shard/clients/output.rs`.

use tracing::warn;

use super::{Primary, Reason};

impl Primary {
    pub(super) fn check_output_limits(&mut self, now_ms: u64) {
        let limit = self.settings.output_limit;
        let end = self.stream.offset();
        // Raise the hard limit to at least the backlog size. A lower limit could disconnect a replica right after its
        // partial resync.
        let hard = limit.hard_bytes.max(self.settings.backlog_bytes);
        let mut over = Vec::new();
        for link in self.links.values_mut() {
            let pending = link.unsent_stream_bytes(end);
            let soft = limit.soft_bytes > 0 && pending >= limit.soft_bytes;
            let since = *link.soft_since_ms.get_or_insert(now_ms);
            if !soft {
                link.soft_since_ms = None;
            }
            let soft_over = soft && now_ms - since > u64::from(limit.soft_seconds) * 1000;
            if soft_over || (limit.hard_bytes > 0 && pending >= hard) {
                over.push((link.id, pending));
            }
        }
        for (id, pending) in over {
            warn!(
                "Client {} closed for overcoming of output buffer limits: {pending} bytes of the replication stream are pending.",
                self.display(id)
            );
            self.counters.output_limit_disconnections += 1;
            self.close(id, Reason::OutputLimit, now_ms);
        }
    }
}
