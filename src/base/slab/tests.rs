use std::collections::HashSet;
use std::sync::mpsc;
use std::thread;

use proptest::prelude::*;

use super::classes::{CLASSES, MAX_BLOCK_BYTES};
use super::pool::PAGE_BYTES;
use super::*;

/// An owned block that is filled with one byte, and checks that it still is when it is dropped.
struct Block {
    at: NonNull<u8>,
    bytes: usize,
    fill: u8,
}

// SAFETY: a `Block` owns its memory, and any thread may free it.
unsafe impl Send for Block {}

impl Block {
    fn new(bytes: usize, fill: u8) -> Block {
        let at = allocate(bytes);
        // SAFETY: the block has this size.
        unsafe { at.write_bytes(fill, bytes) };
        Block { at, bytes, fill }
    }

    fn resize(&mut self, bytes: usize) {
        // SAFETY: the block has the old size before, and the new size afterwards.
        unsafe {
            self.at = resize(self.at, self.bytes, bytes);
            self.at.add(self.bytes.min(bytes)).write_bytes(self.fill, bytes.saturating_sub(self.bytes));
        }
        self.bytes = bytes;
    }

    fn relocate(&mut self) -> bool {
        // SAFETY: the old address is replaced.
        unsafe { relocate(self.at, self.bytes) }.map(|moved| self.at = moved).is_some()
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        assert!(self.at.addr().get().is_multiple_of(if self.bytes.is_multiple_of(8) { 8 } else { 4 }));
        // SAFETY: the block is initialised, and is not used after it is freed.
        unsafe {
            assert!(std::slice::from_raw_parts(self.at.as_ptr(), self.bytes).iter().all(|byte| *byte == self.fill));
            free(self.at, self.bytes);
        }
    }
}

fn pages_of(blocks: &[Block]) -> HashSet<usize> {
    blocks.iter().map(|block| block.at.addr().get() / PAGE_BYTES).collect()
}

#[test]
fn a_page_holds_at_least_as_many_blocks_as_one_of_the_global_allocator() {
    for bytes in 8..=MAX_BLOCK_BYTES {
        let block = block_bytes(bytes);
        let max_waste = 3.max(if bytes <= 8 << 10 { bytes / 7 } else { block / 4 });
        assert!(block >= bytes && block <= bytes + max_waste, "{bytes} in {block}");
        assert!(PAGE_BYTES / block >= PAGE_BYTES / memory::good_size(bytes), "{bytes} in {block}");
        assert!(!bytes.is_multiple_of(8) || block.is_multiple_of(8), "{bytes} in {block}");
    }
    assert_eq!(Class::of(MAX_BLOCK_BYTES).map(|class| usize::from(class.index)), Some(CLASSES - 1));
    assert!(Class::of(MAX_BLOCK_BYTES + 1).is_none());
}

#[test]
#[cfg_attr(feature = "address-sanitizer", ignore = "gaps and the quarantine take more pages")]
fn relocation_packs_the_survivors_whichever_thread_freed_the_rest() {
    const BYTES: usize = 500;
    for is_remote in [false, true] {
        let blocks = (0..20_000).map(|n| Block::new(BYTES, (n % 20) as u8));
        let (mut kept, freed): (Vec<_>, Vec<_>) = blocks.partition(|block| block.fill == 0);
        if is_remote {
            thread::spawn(move || drop(freed)).join().expect("the blocks are intact");
        } else {
            drop(freed);
        }
        assert!(pages_of(&kept).len() > 150);
        collect();
        kept.iter_mut().for_each(|block| _ = block.relocate());
        // The page that was being filled at the start may be left over, and the last one is partly filled.
        assert!(pages_of(&kept).len() <= kept.len() * block_bytes(BYTES) / PAGE_BYTES + 2, "remote: {is_remote}");
    }
}

#[test]
#[cfg_attr(feature = "address-sanitizer", ignore = "gaps and the quarantine take more pages")]
fn blocks_that_another_thread_frees_are_used_again() {
    let (sender, receiver) = mpsc::sync_channel::<Vec<Block>>(1);
    let consumer = thread::spawn(move || receiver.into_iter().for_each(drop));
    // One block in each page stays, so that no page passes through the pool, which other tests use too.
    let (mut pages, mut anchors) = (HashSet::new(), Vec::new());
    for round in 0..400 {
        let blocks = (0..500).map(|_| Block::new(100, round as u8));
        let (first, rest): (Vec<_>, _) = blocks.partition(|block| pages.insert(block.at.addr().get() / PAGE_BYTES));
        anchors.extend(first);
        sender.send(rest).expect("the blocks are intact");
    }
    drop(sender);
    consumer.join().expect("the blocks are intact");
    assert!(pages.len() <= 8, "{} pages", pages.len());
}

#[test]
fn blocks_outlive_their_thread() {
    let make = |fill| thread::spawn(move || (0..3000).map(|_| Block::new(60, fill)).collect::<Vec<_>>()).join();
    let mut blocks = make(1).expect("the thread ends");
    blocks.truncate(1000);
    blocks.extend(make(2).expect("the thread ends"));
    assert_eq!(blocks.iter().map(|block| block.at).collect::<HashSet<_>>().len(), 4000);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn blocks_keep_their_contents(steps in proptest::collection::vec((0..8u8, any::<u16>(), 1..40usize), 1..3000)) {
        let size = |choice: usize| if choice < 30 { 8 + choice * 3 } else { (choice - 29) * 2000 };
        let mut blocks = vec![Block::new(8, 0)];
        let mut counted = memory::thread_bytes();
        for (action, pick, choice) in steps {
            let at = usize::from(pick) % blocks.len();
            match action {
                0..4 => blocks.push(Block::new(size(choice), pick as u8)),
                4 if blocks.len() > 1 => drop(blocks.swap_remove(at)),
                4 | 5 => blocks[at].resize(size(choice)),
                6 => _ = blocks[at].relocate(),
                _ if choice == 1 => memory::release(),
                _ => collect(),
            }
        }
        counted += blocks.iter().map(|block| block_bytes(block.bytes) as i64).sum::<i64>();
        counted += memory::good_size(blocks.capacity() * size_of::<Block>()) as i64;
        // The pool's queues and the list of steps account for the difference.
        prop_assert!(memory::thread_bytes().abs_diff(counted) < 200_000);
    }
}
