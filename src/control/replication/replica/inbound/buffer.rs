//! The queue for the stream that arrives during a full sync: blocks in memory, and beyond an allowance in a file.
//!
//! Invariants
//! - Bytes leave in the order in which they came.
//! - A block stays in memory until it has been written, so a full disk loses nothing.
//! - Places in the file are reused, so the file is no larger than the queue has ever been.
//!
//! Does no I/O: the caller carries out one [`Job`] at a time.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use tracing::warn;

use crate::base::transit::{Transit, share_counted};

pub(super) const BLOCK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 1 << 20 };
/// The blocks at the front that are kept in memory, or read ahead.
const FRONT_BLOCKS: usize = 2;
/// The blocks beyond the allowance that may wait for the disk before the replica stops reading.
const MAX_UNWRITTEN_BLOCKS: usize = 4;

/// The transfer of one block at a file offset. Its result is the block.
pub(super) enum Job {
    Write(u64, Bytes),
    Read(u64),
}

enum Block {
    Memory(Bytes),
    File(u64),
}

struct Running {
    /// The block's number, counted from the first block ever.
    number: usize,
    place: u64,
    is_write: bool,
}

#[derive(Default)]
pub(super) struct Buffer {
    blocks: VecDeque<Block>,
    /// The number of blocks that have left the queue.
    popped: usize,
    blocks_in_memory: usize,
    allowed_blocks: Option<usize>,
    /// The block that is being filled.
    tail: (Vec<u8>, Transit),
    running: Option<Running>,
    free_places: Vec<u64>,
    file_bytes: u64,
    has_write_failed: bool,
}

impl Buffer {
    pub(super) fn set_allowance(&mut self, bytes: usize) {
        self.allowed_blocks = Some((bytes / BLOCK_BYTES).max(FRONT_BLOCKS));
    }

    fn excess_blocks(&self) -> usize {
        self.allowed_blocks.map_or(0, |allowed| self.blocks_in_memory.saturating_sub(allowed))
    }

    /// Whether neither the memory nor the file has room.
    pub(super) fn is_full(&self) -> bool {
        self.has_write_failed && self.excess_blocks() > 0
    }

    pub(super) fn awaits_writes(&self) -> bool {
        !self.has_write_failed && self.excess_blocks() >= MAX_UNWRITTEN_BLOCKS
    }

    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (tail, transit) = &mut self.tail;
            let room = BLOCK_BYTES - tail.len();
            let (now, rest) = bytes.split_at(bytes.len().min(room));
            tail.reserve_exact(room);
            transit.cover([tail.capacity()]);
            tail.extend_from_slice(now);
            bytes = rest;
            if now.len() == room {
                let block = self.take_tail();
                self.blocks.push_back(Block::Memory(block));
                self.blocks_in_memory += 1;
            }
        }
    }

    fn take_tail(&mut self) -> Bytes {
        let (tail, transit) = std::mem::take(&mut self.tail);
        share_counted(tail, transit)
    }

    /// Takes the oldest bytes. Returns `None` if there are none, or if they have yet to be read from the file.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let bytes = match self.blocks.front_mut() {
            Some(Block::Memory(bytes)) => std::mem::take(bytes),
            Some(Block::File(_)) => return None,
            None => return Some(self.take_tail()).filter(|bytes| !bytes.is_empty()),
        };
        self.blocks.pop_front();
        self.popped += 1;
        self.blocks_in_memory -= 1;
        Some(bytes)
    }

    /// Returns the next job, unless one is running. The newest block is written first, because it is needed last.
    pub(super) fn next_job(&mut self) -> Option<Job> {
        if self.running.is_some() {
            return None;
        }
        let unread = self.blocks.iter().take(FRONT_BLOCKS).position(|block| matches!(block, Block::File(_)));
        let at = match unread {
            Some(at) => at,
            None if self.has_write_failed || self.excess_blocks() == 0 => return None,
            None => self.blocks.iter().rposition(|block| matches!(block, Block::Memory(_)))?,
        };
        let (place, job) = match &self.blocks[at] {
            Block::File(place) => (*place, Job::Read(*place)),
            Block::Memory(bytes) => {
                let place = self.free_places.pop().unwrap_or(self.file_bytes);
                self.file_bytes = self.file_bytes.max(place + BLOCK_BYTES as u64);
                (place, Job::Write(place, bytes.clone()))
            }
        };
        self.running = Some(Running { number: self.popped + at, place, is_write: unread.is_none() });
        Some(job)
    }

    /// Takes the result of the running job. An error means that bytes are lost.
    pub(super) fn on_job_done(&mut self, result: io::Result<Bytes>) -> io::Result<()> {
        let Some(Running { number, place, is_write }) = self.running.take() else { return Ok(()) };
        match (result, number.checked_sub(self.popped)) {
            (Err(error), _) if is_write => {
                warn!("The writes that arrive during the full sync cannot be kept in a temporary file: {error}");
                self.has_write_failed = true;
            }
            (Err(error), _) => return Err(error),
            (Ok(_), None) => self.free_places.push(place),
            (Ok(_), Some(at)) if is_write => {
                self.blocks[at] = Block::File(place);
                self.blocks_in_memory -= 1;
            }
            (Ok(bytes), Some(at)) => {
                self.blocks[at] = Block::Memory(bytes);
                self.blocks_in_memory += 1;
                self.free_places.push(place);
            }
        }
        Ok(())
    }
}
