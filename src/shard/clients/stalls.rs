//! Decides whether a client has stalled. A pause of its shard gives the client more time before it is closed. The
//! client may still lose its credit during a pause, because clients of other shards wait for credit.

use crate::runtime::unsent_bytes;
use crate::session::client::Client;
use crate::shard::ShardIo;
use crate::shard::limits::{CLOSABLE_AFTER_MS, MAX_COUNTED_PAUSES, MIN_PAUSE_MS, STALLED_MS};

/// The last times in which a shard did not run its housekeeping, because of a slow command or a lack of CPU time.
#[derive(Clone, Copy, Default)]
pub(super) struct ShardPauses {
    ran_ms: Option<u64>,
    /// The start and the end of each pause, latest first.
    spans_ms: [(u64, u64); MAX_COUNTED_PAUSES],
}

impl ShardPauses {
    pub(super) fn note_run(&mut self, now_ms: u64) {
        if let Some(ran_ms) = self.ran_ms.replace(now_ms).filter(|ran_ms| now_ms >= ran_ms + MIN_PAUSE_MS) {
            self.spans_ms.rotate_right(1);
            self.spans_ms[0] = (ran_ms, now_ms);
        }
    }

    /// Returns how long a client may make no progress before it may be closed: the time that the shard took for its
    /// last [`CLOSABLE_AFTER_MS`] of running.
    pub(super) fn patience_ms(mut self, now_ms: u64) -> u64 {
        // Housekeeping may not have run since the latest pause.
        self.note_run(now_ms);
        self.spans_ms.iter().fold(CLOSABLE_AFTER_MS, |patience_ms, (start_ms, end_ms)| {
            if now_ms < end_ms + patience_ms { patience_ms + (end_ms - start_ms) } else { patience_ms }
        })
    }
}

/// Returns whether the node has waited for a client for `patience_ms`: to read, or else to write.
pub(super) fn is_stalled(io: &mut ShardIo, client: &mut Client, now_ms: u64, patience_ms: u64) -> bool {
    if client.waits_for_node() {
        client.output.held_ms = now_ms;
    }
    let output = &mut client.output;
    if output.sending_bytes == 0 {
        // After a slow command, the shard may not have seen the client's input yet.
        return now_ms.abs_diff(client.traffic.active_ms.max(output.held_ms)) >= patience_ms
            && !(io.is_receiving(client.socket) && io.unread_bytes(client.socket) > 0);
    }
    // A send reports progress only when a third of the kernel's buffer is free, which can take a slow reader seconds.
    if now_ms.abs_diff(output.sent_ms) >= STALLED_MS {
        let kernel_bytes = io.fd(client.socket).map_or(0, unsent_bytes);
        if std::mem::replace(&mut output.kernel_bytes, kernel_bytes) != kernel_bytes {
            output.sent_ms = now_ms;
        }
    }
    now_ms.abs_diff(output.sent_ms) >= patience_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time that a shard adds to its patience at `now_ms`, after housekeeping at the other times.
    fn allowance(runs_ms: &[u64], now_ms: u64) -> u64 {
        let mut pauses = ShardPauses::default();
        runs_ms.iter().for_each(|run_ms| pauses.note_run(*run_ms));
        pauses.patience_ms(now_ms) - CLOSABLE_AFTER_MS
    }

    #[test]
    fn a_pause_counts_until_the_shard_has_run_for_a_second() {
        assert_eq!(allowance(&[100], 399), 0);
        assert_eq!(allowance(&[100], 400), 300);
        assert_eq!(allowance(&[0, 5000, 5250, 5500, 5750], 5999), 5000);
        assert_eq!(allowance(&[0, 5000, 5250, 5500, 5750], 6000), 0);
    }

    #[test]
    fn the_last_four_pauses_add_up() {
        assert_eq!(allowance(&[0, 5000, 5900], 6000), 5900);
        assert_eq!(allowance(&[0, 5000, 5400, 5800], 6200), 6200);
        assert_eq!(allowance(&[0, 5000, 5400, 5800, 6200], 6600), 1600);
    }
}
