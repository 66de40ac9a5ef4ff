//! The SSD tier's reads that run on a shard's own ring, which saves two wake-ups per read.
//!
//! A read that the ring cannot take, or does not finish in one attempt, goes to the threads of `storage.rs`.

use std::ops::Range;
use std::os::fd::AsRawFd;

use io_uring::{opcode, squeue, types};
use slab::Slab;

use crate::base::clock;
use crate::base::swarm::{rare_path, threshold};
use crate::runtime::limits::MAX_RING_READS;
use crate::tier::{Blocks, OverdueRing, Read, Tier};

/// The time without a completion after which the reads count towards a stall of the disk.
const OVERDUE_MS: u64 = 100;

struct Running {
    read: Read,
    blocks: Blocks,
    wanted: Range<usize>,
}

#[derive(Default)]
pub(super) struct ColdReads {
    running: Slab<Running>,
    /// When the current wait for a completion began.
    waits_since_ms: Option<u64>,
    overdue: Option<OverdueRing>,
}

impl ColdReads {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.running.len() < threshold!(MAX_RING_READS)
    }

    /// Returns the read's submission entry, and the token for [`ColdReads::finish`]. The buffer lives until then.
    pub(super) fn begin(&mut self, tier: &Tier, read: Read) -> (squeue::Entry, u32) {
        let (position, len, wanted) = tier.file.blocks_around(read.range());
        let mut blocks = Blocks::new(len);
        let entry = opcode::Read::new(types::Fd(tier.file.as_raw_fd()), blocks.bytes_mut().as_mut_ptr(), len as u32);
        (entry.offset(position).build(), self.running.insert(Running { read, blocks, wanted }) as u32)
    }

    #[inline(never)]
    pub(super) fn finish(&mut self, token: u32, result: i32) {
        let Running { read, blocks, wanted } = self.running.remove(token as usize);
        self.waits_since_ms = None;
        self.overdue = None;
        if usize::try_from(result).is_ok_and(|len| len >= wanted.end) {
            rare_path!("a shard reads the tier on its ring");
            read.finish_on_shard(blocks.into_part(wanted));
        } else {
            read.queue();
        }
    }

    /// Call this at the end of each tick, with the time at which that collected its completions.
    pub(super) fn check_progress(&mut self, tick_ms: u64) {
        if !self.is_empty() && tick_ms > *self.waits_since_ms.get_or_insert_with(clock::steady_ms) + OVERDUE_MS {
            self.overdue.get_or_insert_with(OverdueRing::begin).confirm(tick_ms);
        }
    }
}

impl Drop for ColdReads {
    fn drop(&mut self) {
        // The disk may write to these buffers even after the ring is closed.
        self.running.drain().for_each(|running| std::mem::forget(running.blocks));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::WRITE_STALL_MS;

    #[test]
    fn a_read_counts_as_a_wait_once_it_is_overdue_and_the_threads_repeat_a_failed_one() {
        for (result, is_repeated) in [(512, false), (3, true), (-libc::EAGAIN, true)] {
            let (tier, read) = crate::tier::tests::short_read();
            let is_waiting = || tier.queue.waited_ms(0).is_some();
            let mut reads = ColdReads::default();
            let (_, token) = reads.begin(tier, read);
            reads.check_progress(clock::steady_ms());
            assert!(!is_waiting());
            reads.check_progress(clock::steady_ms() + 2 * OVERDUE_MS);
            assert!(is_waiting());
            reads.finish(token, result);
            assert_eq!((is_waiting(), tier.queue.jobs.len()), (is_repeated, is_repeated.into()));
        }
    }

    #[test]
    fn a_new_read_does_not_inherit_the_time_of_a_long_command() {
        let (tier, _read) = crate::tier::tests::short_read();
        let ring = OverdueRing::begin();
        ring.confirm(clock::steady_ms());
        std::thread::sleep(std::time::Duration::from_millis(20));
        let (before_ms, waited_ms) = (clock::steady_ms(), tier.queue.waited_ms(0).unwrap());
        let other = OverdueRing::begin();
        other.confirm(before_ms);
        assert!(tier.queue.waited_ms(before_ms).unwrap() <= waited_ms);
    }

    #[test]
    fn an_overdue_read_waits_only_as_long_as_its_shard_has_seen_and_is_not_repeated() {
        let (tier, read) = crate::tier::tests::short_read();
        let (mut reads, now_ms) = (ColdReads::default(), clock::steady_ms());
        let (_, token) = reads.begin(tier, read);
        reads.check_progress(now_ms);
        reads.check_progress(now_ms + WRITE_STALL_MS);
        // The shard runs a long command meanwhile, and collects no completion.
        assert!(!tier.queue.is_failing(now_ms + 10 * WRITE_STALL_MS));
        reads.check_progress(now_ms + 10 * WRITE_STALL_MS);
        assert!(tier.queue.is_failing(now_ms + 10 * WRITE_STALL_MS));
        reads.finish(token, 512);
        assert!(!tier.queue.is_failing(now_ms + 10 * WRITE_STALL_MS) && tier.queue.jobs.is_empty());
    }
}
