//! Decides whether a client has stalled. It is not closed for the time in which its shard did not run. It may lose its
//! credit in that time, because clients of other shards wait for that.

use crate::runtime::unsent_bytes;
use crate::session::client::Client;
use crate::shard::ShardIo;
use crate::shard::limits::{CLOSABLE_AFTER_MS, MIN_PAUSE_MS, STALLED_MS};

/// The longest recent time in which a shard did not run its housekeeping, because of a slow command or a lack of CPU
/// time. A pause is recent until clients have had [`CLOSABLE_AFTER_MS`] to recover from it.
#[derive(Clone, Copy, Default)]
pub(super) struct ShardPause {
    ran_ms: Option<u64>,
    ended_ms: u64,
    length_ms: u64,
}

impl ShardPause {
    pub(super) fn note_run(&mut self, now_ms: u64) {
        let current_ms = self.current_ms(now_ms);
        if current_ms >= self.recent_ms(now_ms) {
            (self.length_ms, self.ended_ms) = (current_ms, now_ms);
        }
        self.ran_ms = Some(now_ms);
    }

    /// Returns how long a client may make no progress before it may be closed.
    pub(super) fn patience_ms(self, now_ms: u64) -> u64 {
        CLOSABLE_AFTER_MS + self.current_ms(now_ms).max(self.recent_ms(now_ms))
    }

    fn current_ms(self, now_ms: u64) -> u64 {
        self.ran_ms.map(|ran_ms| now_ms.saturating_sub(ran_ms)).filter(|gap_ms| *gap_ms >= MIN_PAUSE_MS).unwrap_or(0)
    }

    fn recent_ms(self, now_ms: u64) -> u64 {
        if now_ms < self.ended_ms + CLOSABLE_AFTER_MS { self.length_ms } else { 0 }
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

    /// Returns the time that the shard adds to its patience after it has run at these times.
    fn allowance_after(runs_ms: &[u64]) -> u64 {
        let mut pause = ShardPause::default();
        runs_ms.iter().for_each(|now_ms| pause.note_run(*now_ms));
        pause.patience_ms(runs_ms[runs_ms.len() - 1]) - CLOSABLE_AFTER_MS
    }

    #[test]
    fn a_pause_counts_for_a_second_after_its_end() {
        assert_eq!(allowance_after(&[100, 399]), 0);
        assert_eq!(allowance_after(&[100, 400]), 300);
        assert_eq!(allowance_after(&[0, 5000, 5250, 5500, 5750, 5999]), 5000);
        assert_eq!(allowance_after(&[0, 5000, 5250, 5500, 5750, 6000]), 0);
    }

    #[test]
    fn a_short_pause_neither_replaces_nor_prolongs_a_long_one() {
        assert_eq!(allowance_after(&[0, 5000, 5400]), 5000);
        assert_eq!(allowance_after(&[0, 5000, 5400, 5800, 6200]), 400);
    }
}
