//! The reply queue of one connection, which sends replies in command order, whichever shard responds first.
//!
//! Invariants
//! - While no command is pending on another shard, the queue is empty and replies are written directly to the output.
//! - A reply that is ready before an earlier one stays in a buffer, the stash, until all earlier replies are output.
//! - The stash is empty when the queue is empty.
//! - A push message inserted after a reply is output immediately after that reply.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::window::Window;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Transit;
use crate::resp::{Mark, Out};
use crate::runtime::ExecutorId;

/// The size at which the buffer of out-of-order replies is compacted, by removing the replies that were already output.
const STASH_COMPACTION_THRESHOLD_BYTES: usize = 256 * 1024;

enum Slot {
    /// Awaiting a reply from shard `on`. `bytes` is the request size, and `muted` means that the reply is discarded.
    Waiting { on: ExecutorId, muted: bool, bytes: usize },
    /// A finished reply that waits in the `stash` buffer for earlier replies. `start` and `end` are absolute positions,
    /// so they stay valid when the buffer is compacted.
    Ready { start: Mark, end: Mark },
}

impl Slot {
    #[inline]
    fn request_bytes(&self) -> usize {
        match self {
            Slot::Waiting { bytes, .. } => *bytes,
            Slot::Ready { .. } => 0,
        }
    }
}

#[derive(Default)]
pub(crate) struct Replies {
    slots: VecDeque<Slot>,
    /// The sequence number of the oldest reply in the queue.
    head: u32,
    stash: Out,
    /// The total amount that compaction has removed from the front of `stash`. Subtracting it from an absolute position
    /// gives a position in `stash`.
    dropped: Mark,
    /// The positions of buffered push messages in `stash`, keyed by the sequence number of the reply that they follow.
    pushes: BTreeMap<u32, Vec<Range<Mark>>>,
    /// Whether the queue may contain the reply to a command on keys. It is false if only PUBLISH replies are pending.
    awaits_key_command: bool,
    /// Whether the queue may await a reply that is discarded.
    awaits_muted: bool,
    /// The total size of the commands whose replies are pending.
    awaited_bytes: usize,
    /// The weight of the sequenced commands since the queue was last empty.
    sequenced_weight: usize,
    pub window: Window,
    transit: Transit,
}

impl Replies {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the number of bytes buffered for replies that wait for earlier replies.
    #[inline]
    pub(crate) fn stashed_bytes(&self) -> usize {
        self.stash.len()
    }

    /// Counts the queue as in transit.
    #[inline]
    pub(crate) fn count(&mut self) {
        self.transit.cover([self.slots.capacity() * size_of::<Slot>()]);
    }

    /// Returns the sequence number of the next reply.
    #[inline]
    pub(crate) fn next_sequence(&self) -> u32 {
        self.head.wrapping_add(self.slots.len() as u32)
    }

    /// Consumes one sequence number for a reply that bypassed the queue and was written directly to the output.
    pub(crate) fn skip_sequence(&mut self) {
        if self.slots.is_empty() {
            self.head = self.head.wrapping_add(1);
        }
    }

    /// Returns whether the reply with this sequence number is in the queue.
    pub(crate) fn contains(&self, sequence: u32) -> bool {
        (sequence.wrapping_sub(self.head) as usize) < self.slots.len()
    }

    /// Returns whether all replies before the one with this sequence number have left the queue.
    pub(crate) fn is_next(&self, sequence: u32) -> bool {
        sequence == self.head
    }

    /// Writes a push to be sent immediately after the queued reply `sequence`.
    pub(crate) fn insert_after(&mut self, sequence: u32, write: impl FnOnce(&mut Out)) {
        debug_assert!(self.contains(sequence), "the reply has already been released; write to the output");
        let start = self.stash_end();
        write(&mut self.stash);
        let end = self.stash_end();
        self.pushes.entry(sequence).or_default().push(start..end);
    }

    /// Reserves the next place in the queue for a reply from shard `on`, and returns its sequence number.
    pub(crate) fn wait(&mut self, on: ExecutorId, muted: bool) -> u32 {
        self.awaits_key_command = true;
        self.wait_for_publish(on, muted)
    }

    /// Reserves the next `count` places in the queue for the replies to sequenced commands or blocks. `weight` is a
    /// positive measure of their size.
    #[inline]
    pub(crate) fn wait_in_sequence(&mut self, on: ExecutorId, muted: bool, count: usize, weight: usize) {
        self.sequenced_weight += weight;
        self.awaits_key_command = true;
        self.awaits_muted |= muted;
        self.slots.extend((0..count).map(|_| Slot::Waiting { on, muted, bytes: 0 }));
    }

    /// Returns whether the pending replies are those of sequenced commands, which later commands must follow.
    #[inline]
    pub(crate) fn is_sequenced(&self) -> bool {
        self.sequenced_weight > 0
    }

    pub(crate) fn sequenced_weight(&self) -> usize {
        self.sequenced_weight
    }

    /// Reserves the next place in the queue for the reply to a PUBLISH or SUBSCRIBE, and returns its sequence number.
    pub(crate) fn wait_for_publish(&mut self, on: ExecutorId, muted: bool) -> u32 {
        self.slots.push_back(Slot::Waiting { on, muted, bytes: 0 });
        self.head.wrapping_add(self.slots.len() as u32 - 1)
    }

    /// Adds `weight` bytes to the recorded request size of the newest queue entry.
    pub(crate) fn add_request_bytes(&mut self, weight: usize) {
        if let Some(Slot::Waiting { bytes, .. }) = self.slots.back_mut() {
            *bytes += weight;
            self.awaited_bytes += weight;
        }
    }

    /// Returns the total size of the commands whose replies are pending.
    pub(crate) fn awaited_bytes(&self) -> usize {
        self.awaited_bytes
    }

    /// Returns the shard from which the oldest pending reply is expected.
    pub(crate) fn shard_of_oldest_pending_reply(&self) -> Option<ExecutorId> {
        match self.slots.front() {
            Some(Slot::Waiting { on, .. }) => Some(*on),
            Some(Slot::Ready { .. }) | None => None,
        }
    }

    /// Returns whether a reply to a command on keys, as opposed to PUBLISH, may still be pending.
    pub(crate) fn awaits_key_command(&self) -> bool {
        self.awaits_key_command
    }

    /// Buffers a finished reply that cannot be sent yet, because replies to earlier commands are still pending.
    pub(crate) fn stash<R>(&mut self, write: impl FnOnce(&mut Out) -> R) -> R {
        debug_assert!(!self.slots.is_empty(), "the queue is empty; write to the output");
        let start = self.stash_end();
        let result = write(&mut self.stash);
        self.slots.push_back(Slot::Ready { start, end: self.stash_end() });
        result
    }

    /// Discards buffered replies from the end of the queue until the queue's length is `slots`.
    pub(crate) fn truncate_stashed_replies(&mut self, slots: usize) {
        while self.slots.len() > slots
            && let Some(Slot::Ready { start, .. }) = self.slots.back()
        {
            self.stash.truncate(relative_to(*start, self.dropped));
            self.slots.pop_back();
        }
    }

    /// Accepts the reply with number `sequence`, which occupies `range` in the buffer `from`. Then moves every reply
    /// that has no pending predecessor to `out`. Returns false if the reply was suppressed and therefore discarded.
    pub(crate) fn answer(&mut self, sequence: u32, from: &Out, range: Range<Mark>, out: &mut Out) -> bool {
        self.answer_with(sequence, out, |out| out.append_range(from, range))
    }

    /// Accepts the reply with number `sequence`, which `write` appends to the buffer that it is given. Then moves every
    /// reply that has no pending predecessor to `out`. Returns false if the reply was suppressed and therefore
    /// discarded.
    #[inline]
    pub(crate) fn answer_with(&mut self, sequence: u32, out: &mut Out, write: impl FnOnce(&mut Out)) -> bool {
        self.answer_series(sequence, 1, out, |out, _| {
            write(out);
            1
        })
    }

    /// Accepts one or more of `count` consecutive replies to sequenced commands, from number `sequence` on. `write`
    /// gets a buffer and the most replies that it may append, and returns their number. Returns false if they were
    /// discarded.
    #[inline(always)]
    pub(crate) fn answer_series(
        &mut self,
        sequence: u32,
        count: usize,
        out: &mut Out,
        write: impl FnOnce(&mut Out, usize) -> usize,
    ) -> bool {
        let index = sequence.wrapping_sub(self.head) as usize;
        let Some(&Slot::Waiting { muted, bytes, .. }) = self.slots.get(index) else {
            debug_assert!(false, "no slot is waiting for this reply");
            write(&mut Out::default(), count);
            return false;
        };
        self.awaited_bytes -= bytes;
        let (start, slots_before, bytes_before) = (self.stash_end(), self.slots.len(), out.len());
        // A reply needs an entry of its own if it is stashed or discarded, or if a push may follow it.
        let max_count = if index == 0 && !self.awaits_muted && self.pushes.is_empty() { count } else { 1 };
        let target = if index == 0 { &mut *out } else { &mut self.stash };
        let before = target.end();
        let further = write(target, max_count) - 1;
        if muted {
            target.truncate(before);
        }
        if index == 0 {
            self.pop(out);
            if further > 0 {
                self.awaited_bytes -= self.slots.drain(..further).map(|slot| slot.request_bytes()).sum::<usize>();
                self.head = self.head.wrapping_add(further as u32);
            }
            if !matches!(self.slots.front(), Some(Slot::Waiting { .. })) || !self.stash.buf.is_empty() {
                self.release(out);
            }
            self.window.note_released(slots_before - self.slots.len(), out.len() - bytes_before);
        } else {
            self.slots[index] = Slot::Ready { start, end: self.stash_end() };
        }
        !muted
    }

    /// Removes the first queue entry, whose reply is already in `out`, and outputs the pushes that follow it.
    #[inline]
    fn pop(&mut self, out: &mut Out) {
        if !self.pushes.is_empty() {
            self.release_pushes(out);
        }
        self.slots.pop_front();
        self.head = self.head.wrapping_add(1);
    }

    #[cold]
    fn release_pushes(&mut self, out: &mut Out) {
        rare_path!("a push waits for a reply");
        for Range { start, end } in self.pushes.remove(&self.head).unwrap_or_default() {
            out.take_range(&mut self.stash, relative_to(start, self.dropped)..relative_to(end, self.dropped));
        }
    }

    /// Moves the ready replies at the front into `out`.
    fn release(&mut self, out: &mut Out) {
        while let Some(Slot::Ready { start, end }) = self.slots.front() {
            let range = relative_to(*start, self.dropped)..relative_to(*end, self.dropped);
            // Move large values to the output instead of copying them. Copies left in `stash` would still count as
            // pending output after the client has read them.
            out.take_range(&mut self.stash, range);
            self.pop(out);
        }
        if self.slots.is_empty() {
            self.stash.clear();
            self.dropped = Mark::default();
            self.awaits_key_command = false;
            self.awaits_muted = false;
            self.sequenced_weight = 0;
        } else if self.stash.buf.len() > threshold!(STASH_COMPACTION_THRESHOLD_BYTES) {
            self.compact();
        }
    }

    /// Compacts the buffer of out-of-order replies by dropping the prefix that has already been output.
    fn compact(&mut self) {
        let starts = self.slots.iter().filter_map(|slot| match slot {
            Slot::Waiting { .. } => None,
            Slot::Ready { start, .. } => Some(*start),
        });
        let starts = starts.chain(self.pushes.values().filter_map(|pushes| Some(pushes.first()?.start)));
        let oldest = starts.min_by_key(|start| (start.bytes, start.attached)).unwrap_or_else(|| self.stash_end());
        if oldest.bytes - self.dropped.bytes >= self.stash.buf.len() / 2 {
            self.stash.drop_front(relative_to(oldest, self.dropped));
            self.dropped = oldest;
        }
    }

    /// Returns the end position of the `stash` buffer, counting the bytes that compaction has dropped from its front.
    fn stash_end(&self) -> Mark {
        let end = self.stash.end();
        Mark { bytes: self.dropped.bytes + end.bytes, attached: self.dropped.attached + end.attached }
    }

    /// Frees the memory that an idle connection does not need.
    pub(crate) fn shrink(&mut self) {
        if self.slots.is_empty() {
            *self = Replies { head: self.head, window: self.window, ..Replies::default() };
        }
    }
}

/// Converts an absolute position to a position in a buffer from whose front `dropped` has been removed.
fn relative_to(mark: Mark, dropped: Mark) -> Mark {
    Mark { bytes: mark.bytes - dropped.bytes, attached: mark.attached - dropped.attached }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    #[test]
    fn local_replies_wait_for_remote_ones() {
        let mut replies = Replies::default();
        let mut out = Out::default();
        let at = |bytes| Mark { bytes, attached: 0 };
        let first = replies.wait(1, false);
        replies.stash(|stash| stash.buf.extend_from_slice(b"two "));
        let third = replies.wait(2, false);
        assert_eq!(replies.shard_of_oldest_pending_reply(), Some(1));
        let answer = Out::from(b"three one ".to_vec());
        replies.answer(third, &answer, at(0)..at(6), &mut out);
        assert!(out.is_empty());
        replies.answer(first, &answer, at(6)..at(10), &mut out);
        assert_eq!(out.buf, b"one two three ");
        assert!(replies.is_empty());
    }

    #[test]
    fn a_series_is_answered_together_only_at_the_front_and_without_pushes() {
        let (mut replies, mut out) = (Replies::default(), Out::default());
        replies.wait_in_sequence(0, false, 6, 6);
        replies.add_request_bytes(100);
        let mut answer = |replies: &mut Replies, sequence: u32, count| {
            let mut written = 0;
            replies.answer_series(sequence, count, &mut out, |out, max_count| {
                out.buf.extend((sequence..).take(max_count).map(|number| b'0' + number as u8));
                written = max_count;
                max_count
            });
            written
        };
        assert_eq!(answer(&mut replies, 2, 4), 1);
        replies.insert_after(0, |stash| stash.buf.push(b'p'));
        assert_eq!([answer(&mut replies, 0, 2), answer(&mut replies, 1, 1)], [1, 1]);
        assert_eq!((replies.len(), replies.awaited_bytes()), (3, 100));
        assert_eq!(answer(&mut replies, 3, 3), 3);
        assert_eq!((replies.len(), replies.awaited_bytes(), replies.next_sequence()), (0, 0, 6));
        assert_eq!(to_client_text(&out), "0p12345");
    }

    #[test]
    fn a_push_is_output_right_after_its_reply() {
        let (mut replies, mut out) = (Replies::default(), Out::default());
        let awaited = [1, 2].map(|core| replies.wait(core, false));
        let stashed = replies.next_sequence();
        replies.insert_after(awaited[1], |stash| stash.buf.push(b'b'));
        // Large enough to trigger compaction while the earlier push is still queued.
        replies.insert_after(awaited[0], |stash| stash.buf.extend(vec![b' '; 2 * STASH_COMPACTION_THRESHOLD_BYTES]));
        replies.stash(|stash| stash.buf.push(b'3'));
        replies.insert_after(stashed, |stash| stash.buf.push(b'c'));
        replies.insert_after(awaited[0], |stash| stash.buf.push(b'a'));
        for (sequence, reply) in awaited.into_iter().zip([b"1", b"2"]) {
            let reply = Out::from(reply.to_vec());
            replies.answer(sequence, &reply, Mark::default()..reply.end(), &mut out);
        }
        assert_eq!(to_client_text(&out).replace(' ', ""), "1a2b3c");
        assert!(!replies.contains(stashed) && replies.stashed_bytes() == 0);
    }

    #[test]
    fn released_large_values_do_not_count_as_stashed() {
        let value = Bytes::from(vec![b'x'; 20_000]);
        let (mut replies, mut out) = (Replies::default(), Out::default());
        let mut awaited = replies.wait(1, false);
        for _ in 0..100 {
            replies.stash(|stash| stash.attach(value.clone()));
            assert_eq!(replies.stashed_bytes(), value.len());
            // Reserve another reply first, so that the queue never becomes empty.
            let next = replies.wait(1, false);
            replies.answer(awaited, &Out::default(), Mark::default()..Mark::default(), &mut out);
            assert_eq!(replies.stashed_bytes(), 0);
            awaited = next;
        }
        assert_eq!(out.len(), 100 * value.len());
    }

    /// Returns the text that the client would read.
    fn to_client_text(out: &Out) -> String {
        String::from_utf8(out.to_vec()).expect("text")
    }

    /// How a command is answered.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Kind {
        Local,
        /// The reply is written and then dropped, as for a muted command.
        LocalMuted,
        Remote,
        RemoteMuted,
    }

    #[derive(Clone, Debug)]
    struct Step {
        kind: Kind,
        /// The offsets in the reply at which separately stored large values are inserted. Offsets may repeat, and may
        /// be at the very start or end of the reply.
        attached: Vec<usize>,
        /// The number of replies that arrive in one batch after this step.
        answers: usize,
    }

    fn step() -> impl Strategy<Value = Step> {
        let kind = prop::sample::select(vec![Kind::Local, Kind::LocalMuted, Kind::Remote, Kind::RemoteMuted]);
        let attached = prop::collection::vec(0usize..=2, 0..4);
        (kind, attached, 0usize..5).prop_map(|(kind, mut attached, answers)| {
            attached.sort_unstable();
            Step { kind, attached, answers }
        })
    }

    /// Builds a two-byte reply with large values attached at the given offsets. Each part is labelled with the
    /// command's number.
    fn reply(number: usize, attached: &[usize]) -> Out {
        let bytes = |place: &usize| (*place, Bytes::from(format!("[{number}@{place}]")).into());
        Out::with(b"<>", attached.iter().map(bytes))
    }

    proptest! {
        /// Replies are released complete and in order, whatever order they arrive in and however long the queue stays
        /// non-empty. Dropping a muted reply does not affect its neighbours.
        #[test]
        fn replies_are_output_in_command_order(steps in prop::collection::vec(step(), 1..200), seed in any::<u64>()) {
            let (mut replies, mut out) = (Replies::default(), Out::default());
            let (mut waiting, mut expected, mut random) = (Vec::new(), String::new(), seed);
            let deliver = |replies: &mut Replies, out: &mut Out, answers: Vec<(u32, Out)>| {
                // Put all replies in one buffer, as a batch does.
                let mut batch = Out::default();
                let mut ends = Vec::new();
                for (sequence, reply) in &answers {
                    batch.append(reply);
                    ends.push((*sequence, batch.end()));
                }
                let mut start = Mark::default();
                for (sequence, end) in ends {
                    replies.answer(sequence, &batch, start..end, out);
                    start = end;
                }
            };
            for (number, Step { kind, attached, answers }) in steps.into_iter().enumerate() {
                let reply = reply(number, &attached);
                if matches!(kind, Kind::Local | Kind::Remote) {
                    expected += &to_client_text(&reply);
                }
                match kind {
                    Kind::Remote | Kind::RemoteMuted => waiting.push((replies.wait(1, kind == Kind::RemoteMuted), reply)),
                    Kind::Local | Kind::LocalMuted => {
                        let (start, slots) = (out.end(), replies.len());
                        if replies.is_empty() { out.append(&reply) } else { replies.stash(|stash| stash.append(&reply)) }
                        if kind == Kind::LocalMuted {
                            out.truncate(start);
                            replies.truncate_stashed_replies(slots);
                        }
                    }
                }
                let mut back = Vec::new();
                for _ in 0..answers.min(waiting.len()) {
                    random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                    back.push(waiting.swap_remove((random >> 33) as usize % waiting.len()));
                }
                deliver(&mut replies, &mut out, back);
            }
            deliver(&mut replies, &mut out, waiting);
            prop_assert!(replies.is_empty() && replies.stash.is_empty());
            prop_assert_eq!(to_client_text(&out), expected);
        }
    }
}
