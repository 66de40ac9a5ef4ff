//! The number of replies that a client may await from other shards. Their size and their commands' time are unknown
//! until they arrive, so the window follows the recent replies. Under `maxmemory` it starts at one reply.

use super::limits::MAX_PENDING_REPLIES;
use crate::base::swarm::threshold;

#[derive(Clone, Copy)]
pub(crate) struct Window {
    replies: usize,
    was_reached: bool,
    /// The number and size of the replies that have left the reply queue since the last adjustment.
    released: usize,
    released_bytes: usize,
    /// The time that their commands have run outside time slices, and the time that a full window may take.
    nanoseconds: u64,
    slice_ns: u64,
}

impl Default for Window {
    fn default() -> Window {
        Window::of(threshold!(MAX_PENDING_REPLIES))
    }
}

impl Window {
    /// The factor by which a window grows per round trip. It is fully open after six.
    const GROWTH: usize = 4;

    pub(crate) fn of(replies: usize) -> Window {
        Window { replies, was_reached: false, released: 0, released_bytes: 0, nanoseconds: 0, slice_ns: u64::MAX }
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

    /// Returns how many more replies a client that awaits `pending` replies may order before it must pause.
    #[inline]
    pub(crate) fn room_after(&self, pending: usize) -> usize {
        self.replies.saturating_sub(pending)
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
    pub(crate) fn note_time(&mut self, nanoseconds: u64, slice_ns: u64) {
        self.slice_ns = slice_ns;
        self.nanoseconds = self.nanoseconds.wrapping_add(nanoseconds);
    }

    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        self.released > 0
    }

    /// Resizes the window, so that replies like the recent ones fill at most `room_bytes` and one time slice.
    #[inline]
    pub(crate) fn adjust(&mut self, room_bytes: usize) {
        let fitting = room_bytes.saturating_mul(self.released) / self.released_bytes.max(1);
        let quick = (self.slice_ns.saturating_mul(self.released as u64) / self.nanoseconds.max(1)) as usize;
        let wanted = if self.was_reached { self.replies * Window::GROWTH } else { self.replies };
        *self = Window::of(wanted.min(fitting).min(quick).clamp(1, threshold!(MAX_PENDING_REPLIES)));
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
    fn a_window_closes_for_slow_commands() {
        let mut window = Window::of(64);
        window.note_time(8000, 1000);
        assert_eq!(round_trip(&mut window, 10), 8);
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
