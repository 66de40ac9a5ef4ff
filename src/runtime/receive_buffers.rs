//! The provided buffers from which io_uring picks when a socket receives.
//!
//! They have their own mapping with small pages, so only buffers that were used are resident. Like the io_uring rings,
//! they do not count towards `used_memory`, so they never cause evictions.
//!
//! Invariants
//! - Once a buffer is made available, the kernel owns it, except between its completion and
//!   [`ReceiveBuffers::give_back`].

use std::io;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::BufRingEntry;

use super::limits::{FIRST_RECEIVE_BUFFERS, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS};
use crate::base::sys;

/// The buffers of one executor. Dropping this does not unmap them: the kernel may write to them until the process ends.
pub(super) struct ReceiveBuffers {
    /// The buffer ring entries that the kernel reads, at the start of the mapping. The ring's tail index is stored in
    /// the `resv` field of the first entry.
    entries: NonNull<BufRingEntry>,
    memory: NonNull<u8>,
    tail: u16,
    /// The number of buffers that have been made available to the kernel. Their IDs are `0..circulating`.
    circulating: u16,
}

/// The page-aligned address of the buffer table: [`RECEIVE_BUFFERS`] entries that are registered with an io_uring ring.
#[derive(Clone, Copy)]
pub(super) struct BufferTable(u64);

impl BufferTable {
    pub(super) fn address(self) -> u64 {
        self.0
    }
}

/// Returns the size of the buffer table, rounded up to whole pages. The kernel pins whole pages for the table, and
/// rejects a table that does not start at a page boundary.
fn table_bytes(page_bytes: usize) -> usize {
    (usize::from(RECEIVE_BUFFERS) * size_of::<BufRingEntry>()).next_multiple_of(page_bytes)
}

fn mapping_bytes() -> usize {
    table_bytes(sys::page_bytes()) + usize::from(RECEIVE_BUFFERS) * RECEIVE_BUFFER_BYTES
}

impl ReceiveBuffers {
    pub(super) fn new() -> io::Result<ReceiveBuffers> {
        let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new anonymous mapping, at an address that the kernel chooses.
        let start = unsafe { libc::mmap(ptr::null_mut(), mapping_bytes(), access, kind, -1, 0) };
        let Some(start) = NonNull::new(start.cast::<u8>()).filter(|_| start != libc::MAP_FAILED) else {
            return Err(io::Error::last_os_error());
        };
        sys::avoid_huge_pages(start.addr().get()..start.addr().get() + mapping_bytes());
        // SAFETY: the buffers follow the table within the mapping.
        let memory = unsafe { start.add(table_bytes(sys::page_bytes())) };
        let mut buffers = ReceiveBuffers { entries: start.cast(), memory, tail: 0, circulating: 0 };
        buffers.double_available_buffers(RECEIVE_BUFFERS);
        Ok(buffers)
    }

    pub(super) fn table(&self) -> BufferTable {
        BufferTable(self.entries.as_ptr() as u64)
    }

    /// Doubles the number of buffers that are available to the kernel, up to `max`.
    #[cold]
    pub(super) fn double_available_buffers(&mut self, max: u16) {
        let wanted = (self.circulating * 2).clamp(FIRST_RECEIVE_BUFFERS, max.max(self.circulating));
        (self.circulating..wanted).for_each(|id| self.give_back(id));
        self.circulating = wanted;
        self.publish();
    }

    /// # Safety
    /// No receive has been submitted to a ring that has these buffers, and none will be.
    pub(super) unsafe fn unmap(self) {
        // SAFETY: `new` created the mapping with this length. The kernel accesses it only for a receive, and the caller
        // guarantees that there is none.
        unsafe { libc::munmap(self.entries.as_ptr().cast(), mapping_bytes()) };
    }

    /// Returns the first `len` bytes of buffer `id`, which a completion has just named.
    pub(super) fn get(&self, id: u16, len: usize) -> &[u8] {
        assert!(id < RECEIVE_BUFFERS && len <= RECEIVE_BUFFER_BYTES);
        // SAFETY: the assertion keeps the slice within the buffer. The kernel does not write to a buffer between its
        // completion and `publish`.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().add(id as usize * RECEIVE_BUFFER_BYTES), len) }
    }

    /// Queues buffer `id` for the kernel; [`ReceiveBuffers::publish`] makes it visible.
    pub(super) fn give_back(&mut self, id: u16) {
        assert!(id < RECEIVE_BUFFERS);
        let index = self.tail & (RECEIVE_BUFFERS - 1);
        // SAFETY: the index is in range, and the kernel reads the entry only once the tail has passed it. Only the
        // address, length and ID are written, because the first entry's remaining field stores the tail.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(index as usize);
            entry.set_addr(self.memory.as_ptr().add(id as usize * RECEIVE_BUFFER_BYTES) as u64);
            entry.set_len(RECEIVE_BUFFER_BYTES as u32);
            entry.set_bid(id);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    /// Makes all returned buffers visible to the kernel.
    pub(super) fn publish(&mut self) {
        // SAFETY: the tail is a 16-bit field of the first entry, shared with the kernel.
        unsafe {
            let tail = BufRingEntry::tail(self.entries.as_ptr()) as *const AtomicU16;
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_whole_pages_of_any_size() {
        assert_eq!([4 << 10, 16 << 10, 64 << 10].map(table_bytes), [4 << 10, 16 << 10, 64 << 10]);
        let buffers = ReceiveBuffers::new().expect("a mapping");
        assert!(buffers.table().address().is_multiple_of(sys::page_bytes() as u64));
    }

    #[test]
    fn the_number_of_buffers_doubles_up_to_the_limit() {
        let mut buffers = ReceiveBuffers::new().expect("a mapping");
        for expected in [16, 32, 64, 128, 256, 256] {
            assert_eq!((buffers.circulating, buffers.tail), (expected, expected));
            buffers.double_available_buffers(RECEIVE_BUFFERS);
        }
    }
}
