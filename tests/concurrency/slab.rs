//! The model of a slab page's remote frees.

#[path = "../../src/base/slab/remote.rs"]
mod remote;

use std::rc::Rc;

use loom::cell::Cell;
use loom::thread;

use crate::base::sync::SegQueue;
use crate::weakening::{Verdict, check, ensure};

#[derive(Default)]
struct Page {
    remote: remote::RemoteFrees,
    /// The first word of each block. Loom reports an unsynchronised access as a data race.
    links: [Cell<u16>; 3],
    notifications: SegQueue<()>,
}

impl Page {
    /// Follows `heap::free`.
    fn free(&self, block: u16) {
        if self.remote.push(block, |next| self.links[usize::from(block)].set(next)) {
            self.notifications.push(());
        }
    }

    /// Follows `Heap::collect_remote_frees`, and then overwrites the blocks as their next user would.
    fn collect(&self, blocks: &mut Vec<u16>) -> Verdict {
        while self.notifications.pop().is_some() {
            let list = self.remote.take();
            ensure(list.len > 0, "a notification has no block")?;
            let mut block = list.first;
            for _ in 0..list.len {
                blocks.push(block);
                block = self.links[usize::from(block)].replace(u16::MAX);
            }
            ensure(blocks.last() == Some(&list.last), "the links do not lead to the last block")?;
        }
        Ok(())
    }
}

fn two_threads_free_while_the_owner_collects() -> Verdict {
    let (page, mut blocks) = (Rc::new(Page::default()), Vec::new());
    let threads = [0..2, 2..3].map(|blocks| {
        let page = page.clone();
        thread::spawn(move || blocks.for_each(|block| page.free(block)))
    });
    page.collect(&mut blocks)?;
    threads.into_iter().for_each(|thread| thread.join().expect("the thread ends"));
    page.collect(&mut blocks)?;
    blocks.sort_unstable();
    ensure(blocks == [0, 1, 2] && page.remote.len() == 0, "a block is lost or collected twice")
}

#[test]
fn the_owner_gets_each_remotely_freed_block_once() {
    check(&[("remote frees", two_threads_free_while_the_owner_collects)], &[]);
}
