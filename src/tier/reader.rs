//! One shard's background reads. A *fetch* is a list of stubs, and each *run* of neighbouring records is one read.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crossbeam_queue::SegQueue;
use slab::Slab;

use super::record::Record;
use super::{Blocks, Job, PendingRead, Stub, Unreadable, opened};
use crate::base::clock;
use crate::base::margin::Margin;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{Transit, capacity_of};

/// The values that a shard fetches at once. Further fetches wait in their order.
pub const MAX_FETCHING_BYTES: usize = 4 << 20;
/// The shard reads a fetch up to this size itself. For a longer one, the threads' CPU is worth their wake-ups.
pub const MAX_SHORT_FETCH_BYTES: usize = 16 << 10;
const MAX_RUN_BYTES: u64 = 256 << 10;
/// A run includes a gap of up to this many times the next record's length.
const MAX_GAP_FACTOR: usize = 3;

/// Returns [`MAX_FETCHING_BYTES`], or less in a small container.
pub(crate) fn max_fetching_bytes() -> usize {
    threshold!(MAX_FETCHING_BYTES).min(Margin::now().max_queue_bytes())
}

/// The result of a fetch, in the order of its stubs.
#[derive(Debug, Default)]
pub(crate) struct Values {
    bytes: Vec<u8>,
    /// Each stub, with the start of its value in `bytes`.
    found: Vec<(Stub, Option<usize>)>,
    transit: Transit,
}

impl Values {
    /// Fetches the values together, and blocks the thread meanwhile.
    pub(crate) fn read(stubs: Vec<Stub>) -> Values {
        if stubs.is_empty() {
            return Values::default();
        }
        opened().stats.blocking_reads.fetch_add(stubs.len() as u64, Relaxed);
        let thread = std::thread::current();
        let mut reader = Reader::new(|_, stub| stub.len(), move || thread.unpark());
        reader.fetch((), stubs);
        reader.take_short_reads().for_each(Read::queue);
        loop {
            if let Some(((), values)) = reader.next_done() {
                values.report_damage();
                return values;
            }
            std::thread::park();
        }
    }

    pub(crate) fn get(&self, index: usize) -> Result<&[u8], Unreadable> {
        let (stub, start) = &self.found[index];
        start.map(|start| &self.bytes[start..][..stub.len()]).ok_or(Unreadable)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Stub, Result<&[u8], Unreadable>)> {
        self.found.iter().enumerate().map(|(index, (stub, _))| (stub, self.get(index)))
    }

    /// Counts the unreadable values, so that their shards look for their keys.
    pub(crate) fn report_damage(&self) {
        self.found.iter().filter(|(_, start)| start.is_none()).for_each(|(stub, _)| _ = stub.report_damage());
    }

    /// Allocates the values, and copies the records that are still in memory. Returns the others, by position.
    fn begin(&mut self) -> Vec<Wanted> {
        self.bytes = vec![0; self.total_bytes(Stub::len)];
        self.transit.cover([self.bytes.capacity(), capacity_of(&self.found)]);
        let mut wanted = Vec::new();
        let mut start = 0;
        for (index, (stub, value_start)) in self.found.iter_mut().enumerate() {
            *value_start = Some(start);
            for record in stub.records() {
                let place = &mut self.bytes[start..][..record.len];
                if record.with_unwritten(|content| place.copy_from_slice(content)).is_none() {
                    wanted.push(Wanted { record, stub: index, start });
                }
                start += record.len;
            }
        }
        wanted.sort_unstable_by_key(|it| (it.record.extent, it.record.offset));
        wanted
    }

    fn total_bytes(&self, size_of: impl Fn(&Stub) -> usize) -> usize {
        self.found.iter().map(|(stub, _)| size_of(stub)).sum()
    }
}

/// A record that needs the disk.
#[derive(Clone, Copy)]
struct Wanted {
    record: Record,
    /// The index of its stub, and the place of its content in [`Values::bytes`].
    stub: usize,
    start: usize,
}

struct Fetch<T> {
    purpose: T,
    values: Values,
    order: Vec<Wanted>,
    pending_runs: usize,
}

struct Run {
    fetch: usize,
    /// A part of the fetch's `order`.
    members: Range<usize>,
    range: Range<u64>,
    is_retry: bool,
    began_us: u64,
}

struct Inbox {
    results: SegQueue<(Run, Blocks)>,
    is_woken: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Inbox {
    /// Returns whether the reader has been woken already.
    fn deliver(&self, run: Run, result: io::Result<Blocks>) -> bool {
        let blocks = opened().blocks_of_read(result, run.is_retry);
        self.results.push((run, blocks));
        self.is_woken.swap(true, SeqCst)
    }
}

pub(crate) struct Read {
    run: Run,
    inbox: Arc<Inbox>,
    pending: Option<PendingRead>,
}

impl Read {
    pub(crate) fn range(&self) -> &Range<u64> {
        &self.run.range
    }

    /// Passes the read to the storage threads.
    pub(crate) fn queue(mut self) {
        self.pending = Some(PendingRead::begin());
        opened().queue.submit(Job::Read(self));
    }

    pub(crate) fn finish(self, result: io::Result<Blocks>) {
        if !self.inbox.deliver(self.run, result) {
            (self.inbox.wake)();
        }
    }

    /// Finishes the read on its reader's thread, which needs no wake-up.
    pub(crate) fn finish_on_shard(self, blocks: Blocks) {
        self.inbox.deliver(self.run, Ok(blocks));
    }
}

/// `T` is the purpose of a fetch.
pub(crate) struct Reader<T> {
    inbox: Arc<Inbox>,
    waiting: VecDeque<(T, Values)>,
    running: Slab<Fetch<T>>,
    running_bytes: usize,
    size_of: fn(&T, &Stub) -> usize,
    done: VecDeque<usize>,
    short_reads: Vec<Read>,
}

impl<T> Reader<T> {
    /// Any thread calls `wake` when [`Reader::next_done`] has work. `size_of` gives the memory that a value takes
    /// for its purpose, which counts towards [`MAX_FETCHING_BYTES`].
    pub(crate) fn new(size_of: fn(&T, &Stub) -> usize, wake: impl Fn() + Send + Sync + 'static) -> Reader<T> {
        let inbox = Arc::new(Inbox { results: SegQueue::new(), is_woken: false.into(), wake: Box::new(wake) });
        Reader {
            inbox,
            waiting: VecDeque::new(),
            running: Slab::new(),
            running_bytes: 0,
            size_of,
            done: VecDeque::new(),
            short_reads: Vec::new(),
        }
    }

    pub(crate) fn fetch(&mut self, purpose: T, stubs: Vec<Stub>) {
        let found = stubs.into_iter().map(|stub| (stub, None)).collect();
        self.waiting.push_back((purpose, Values { found, ..Values::default() }));
        self.start_waiting();
    }

    /// Takes the reads of short fetches, which the caller must start.
    pub(crate) fn take_short_reads(&mut self) -> impl Iterator<Item = Read> {
        self.short_reads.drain(..)
    }

    pub(crate) fn next_done(&mut self) -> Option<(T, Values)> {
        if self.inbox.is_woken.swap(false, SeqCst) {
            while let Some((run, blocks)) = self.inbox.results.pop() {
                self.on_read(&run, blocks.bytes());
            }
        }
        let Fetch { purpose, values, .. } = self.running.remove(self.done.pop_front()?);
        self.running_bytes -= values.total_bytes(|stub| (self.size_of)(&purpose, stub));
        self.start_waiting();
        Some((purpose, values))
    }

    fn start_waiting(&mut self) {
        while self.running_bytes < max_fetching_bytes()
            && let Some((purpose, mut values)) = self.waiting.pop_front()
        {
            self.running_bytes += values.total_bytes(|stub| (self.size_of)(&purpose, stub));
            let order = values.begin();
            let count = order.len();
            let (fetch, mut next) = (self.running.insert(Fetch { purpose, values, order, pending_runs: 0 }), 0);
            while next < count {
                next = self.submit_run(fetch, next..count, false);
            }
            if count == 0 {
                self.done.push_back(fetch);
                (self.inbox.wake)();
            }
        }
    }

    /// Reads the longest run at the start of `candidates`, and returns its end.
    fn submit_run(&mut self, fetch: usize, candidates: Range<usize>, is_retry: bool) -> usize {
        let Fetch { order, pending_runs, values, .. } = &mut self.running[fetch];
        let mut members = candidates.start..candidates.start + 1;
        let mut range = order[candidates.start].record.range();
        for Wanted { record, .. } in &order[members.end..candidates.end] {
            let next = record.range();
            if next.start > range.end + (MAX_GAP_FACTOR * record.len) as u64 || next.end > range.start + MAX_RUN_BYTES {
                break;
            }
            (members.end, range.end) = (members.end + 1, next.end);
        }
        *pending_runs += 1;
        let (end, run) = (members.end, Run { fetch, members, range, is_retry, began_us: clock::steady_us() });
        let read = Read { run, inbox: self.inbox.clone(), pending: None };
        if values.bytes.len() <= threshold!(MAX_SHORT_FETCH_BYTES) && !is_retry {
            self.short_reads.push(read);
        } else {
            read.queue();
        }
        end
    }

    /// Takes a run's records. Each that is missing or damaged gets a second read of its own.
    fn on_read(&mut self, run: &Run, bytes: &[u8]) {
        let mut is_sound = true;
        for member in run.members.clone() {
            let Fetch { values, order, .. } = &mut self.running[run.fetch];
            let Wanted { record, stub, start } = order[member];
            let rest = bytes.get((record.range().start - run.range.start) as usize..).unwrap_or_default();
            if let Some(content) = record.content_in(rest) {
                values.bytes[start..][..record.len].copy_from_slice(content);
                continue;
            }
            is_sound = false;
            if run.is_retry {
                values.found[stub].1 = None;
            } else {
                rare_path!("a read of the tier is repeated");
                self.submit_run(run.fetch, member..member + 1, true);
            }
        }
        opened().stats.count_read(bytes.len(), run.began_us, is_sound);
        self.running[run.fetch].pending_runs -= 1;
        if self.running[run.fetch].pending_runs == 0 {
            self.done.push_back(run.fetch);
        }
    }
}
