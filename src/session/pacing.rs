//! What the node's budget for client memory knows about one client. `shard/clients/pacing.rs` has the rules.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::limits::MAX_PENDING_REPLIES;

/// What one client, or all clients of a shard, add to the node's sums. All figures are bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Charge {
    /// Buffers that wait for the client and do not count themselves.
    pub buffers: usize,
    /// Values that its replies share with the keyspace, or did when they were written.
    pub values: usize,
    /// Memory whose growth a pause does not stop: pushes, and what a long pipeline adds before its client reads.
    pub backlog: usize,
    /// The size that `maxmemory-clients` counts.
    pub total: usize,
}

impl Charge {
    /// Replaces the part `old` of a sum with `new`.
    pub(crate) fn exchange(&mut self, old: Charge, new: Charge) {
        self.buffers = self.buffers - old.buffers + new.buffers;
        self.values = self.values - old.values + new.values;
        self.backlog = self.backlog - old.backlog + new.backlog;
        self.total = self.total - old.total + new.total;
    }
}

/// The state of a client whose commands run only while its socket has room for their replies.
pub(crate) struct Paced {
    /// The output after which the client's turn ends.
    pub turn_bytes: usize,
    /// The size of the latest large send. The next turn probably produces as much.
    pub burst_bytes: usize,
    pub paused_since: Option<Instant>,
    /// Whether the client is in the shard's list of sockets to check again.
    pub is_polled: bool,
    pub read_ahead: Option<ReadAhead>,
    /// The client's input and output when reading ahead was last considered.
    pub held_bytes: usize,
    pub long: Option<LongPipeline>,
}

static HAS_LONG_PIPELINE: AtomicBool = AtomicBool::new(false);

/// The right of one client of the node to a backlog beyond the limit. Pipelines that do not fit side by side would wait
/// forever. With it, they finish one after another.
pub(crate) struct LongPipeline(());

impl LongPipeline {
    /// Returns `None` while another client has the right.
    pub(crate) fn claim() -> Option<LongPipeline> {
        if HAS_LONG_PIPELINE.swap(true, Ordering::Relaxed) { None } else { Some(LongPipeline(())) }
    }
}

impl Drop for LongPipeline {
    fn drop(&mut self) {
        HAS_LONG_PIPELINE.store(false, Ordering::Relaxed);
    }
}

/// The state of a paused client whose input is buffered beyond the usual limit, because it may write a whole pipeline
/// before it reads.
#[derive(Clone, Copy)]
pub(crate) struct ReadAhead {
    /// The input and output that the client had when this began, and that any paused client may have.
    pub base_bytes: usize,
    /// The client's totals when this began.
    pub base_flow: Flow,
    /// False once the client has begun to read.
    pub is_growing: bool,
    /// Whether the log has reported that there is no room for more.
    pub has_warned: bool,
}

/// The bytes of commands that a client has run, and of their replies.
#[derive(Clone, Copy)]
pub(crate) struct Flow {
    pub commands: u64,
    pub replies: u64,
}

impl Flow {
    /// Returns whether the replies are larger than the commands: since `base` if any have run, or else in total.
    pub(crate) fn expands(self, base: Flow) -> bool {
        match self.commands.saturating_sub(base.commands) {
            0 => self.replies > self.commands,
            commands => self.replies.saturating_sub(base.replies) > commands,
        }
    }
}

/// The number of replies that a client may await from other shards. Their size is unknown until they arrive, so under a
/// budget the window starts at one reply, and grows as far as the recent replies are small.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    replies: usize,
    was_reached: bool,
    /// The number and size of the replies that have left the reply queue since the last adjustment.
    released: usize,
    released_bytes: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window::of(MAX_PENDING_REPLIES)
    }
}

impl Window {
    /// The factor by which a window grows per round trip. It is fully open after six.
    const GROWTH: usize = 4;

    pub(crate) fn of(replies: usize) -> Window {
        Window { replies, was_reached: false, released: 0, released_bytes: 0 }
    }

    /// Returns whether a client that awaits `pending` replies must pause.
    #[inline]
    pub(crate) fn is_reached_by(&mut self, pending: usize) -> bool {
        let is_reached = pending >= self.replies;
        if is_reached {
            self.was_reached = true;
        }
        is_reached
    }

    /// Returns whether a paused client that awaits `pending` replies may resume.
    #[inline]
    pub(crate) fn has_room_after(&self, pending: usize) -> bool {
        2 * pending < self.replies
    }

    #[inline]
    pub(crate) fn note_released(&mut self, replies: usize, bytes: usize) {
        self.released = self.released.wrapping_add(replies);
        self.released_bytes = self.released_bytes.wrapping_add(bytes);
    }

    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        self.released > 0
    }

    /// Resizes the window, so that replies like the recent ones fill about `room_bytes`.
    #[inline]
    pub(crate) fn adjust(&mut self, room_bytes: usize) {
        let fitting = room_bytes.saturating_mul(self.released) / self.released_bytes.max(1);
        let wanted = if self.was_reached { self.replies * Window::GROWTH } else { self.replies };
        *self = Window::of(wanted.min(fitting).clamp(1, MAX_PENDING_REPLIES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills the window, lets replies of `bytes` each arrive, and returns the new size.
    fn round_trip(window: &mut Window, bytes: usize) -> usize {
        assert!(window.is_reached_by(window.replies) && window.has_room_after(0));
        window.note_released(window.replies, window.replies * bytes);
        window.adjust(1 << 20);
        window.replies
    }

    #[test]
    fn a_window_opens_for_small_replies_and_closes_for_large_ones() {
        let mut window = Window::of(1);
        assert_eq!([(); 7].map(|()| round_trip(&mut window, 10)), [4, 16, 64, 256, 1024, 4096, 4096]);
        assert_eq!(round_trip(&mut window, 1 << 16), 16);
        assert_eq!(round_trip(&mut window, 1 << 30), 1);
        window.note_released(1, 10);
        window.adjust(1 << 20);
        assert_eq!(window.replies, 1, "a window that was not used up does not grow");
    }
}
