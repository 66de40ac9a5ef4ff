//! Stubs: counted references to the records of a cold value.
//!
//! A value that spans extents has several *parts*, each a stub of one record. Reclaiming moves single parts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use super::record::Record;
use super::{Unreadable, opened};
use crate::base::swarm::rare_path;

/// The bit of [`Stub::place`] that marks a list of parts. Neither an address nor an offset reaches it.
const LIST_BIT: u64 = 1 << 63;

/// A stub needs no alignment, so an entry stores it without padding.
#[derive(Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub struct Stub {
    /// The record's offset above its extent, or the address of an `Arc<Vec<Stub>>` that this stub owns.
    place: u64,
    /// The length of the value, and its label in the lowest byte.
    len_and_label: u32,
}

impl Stub {
    fn new(place: u64, len: usize, label: u8) -> Stub {
        Stub { place, len_and_label: (len as u32) << u8::BITS | u32::from(label) }
    }

    pub(super) fn of_record(record: Record, label: u8) -> Stub {
        opened().extents.retain(record.extent, record.size_bytes());
        Stub::new(u64::from(record.offset) << u32::BITS | u64::from(record.extent), record.len, label)
    }

    /// Returns the stub of a value with these parts, of which there is at least one.
    pub(super) fn join(mut parts: SmallVec<Stub, 1>) -> Stub {
        if parts.len() == 1 {
            return parts.remove(0);
        }
        rare_path!("a cold value spans extents");
        let len = parts.iter().map(Stub::len).sum();
        let label = parts[0].label();
        Stub::new(Arc::into_raw(Arc::new(parts.into_vec())).expose_provenance() as u64 | LIST_BIT, len, label)
    }

    /// Returns the stub of the same value, after its `part` has been copied to `copy`.
    pub(crate) fn with_moved_part(&self, part: &Stub, copy: &Stub) -> Stub {
        Stub::join(self.parts().iter().flat_map(|own| if own == part { copy } else { own }.parts()).cloned().collect())
    }

    fn list(&self) -> Option<*const Vec<Stub>> {
        (self.place & LIST_BIT != 0).then(|| std::ptr::with_exposed_provenance((self.place & !LIST_BIT) as usize))
    }

    pub(crate) fn parts(&self) -> &[Stub] {
        match self.list() {
            // SAFETY: this stub holds a reference to the list, which never changes.
            Some(list) => unsafe { &*list },
            None => std::slice::from_ref(self),
        }
    }

    /// Returns the record of a part.
    fn record(&self) -> Record {
        Record { extent: self.place as u32, offset: (self.place >> u32::BITS) as u32, len: self.len() }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        self.parts().iter().map(Stub::record)
    }

    /// Returns the length of the value.
    pub(crate) fn len(&self) -> usize {
        (self.len_and_label >> u8::BITS) as usize
    }

    /// Returns the byte that was passed to [`Packer::pack`](super::Packer::pack).
    pub(crate) fn label(&self) -> u8 {
        self.len_and_label as u8
    }

    /// Returns the parts in extents that are draining or damaged.
    pub(crate) fn parts_to_move(&self) -> impl Iterator<Item = &Stub> {
        self.parts().iter().filter(|part| {
            let extent = part.record().extent();
            extent.is_draining.load(Relaxed) || extent.is_damaged.load(Relaxed)
        })
    }

    /// Reads the value, and blocks the thread meanwhile.
    #[cold]
    pub(crate) fn read(&self) -> Result<Vec<u8>, Unreadable> {
        let mut value = Vec::with_capacity(self.len());
        if self.records().all(|record| record.read_into(&mut value)) { Ok(value) } else { Err(self.report_damage()) }
    }

    /// Records that the node keeps the key of this unreadable value.
    pub(crate) fn report_loss(&self) {
        self.records().for_each(|record| opened().extents.set_loss(record.extent(), true));
    }

    pub(crate) fn report_damage(&self) -> Unreadable {
        self.records().for_each(|record| record.extent().is_damaged.store(true, Relaxed));
        opened().stats.unreadable.fetch_add(1, Relaxed);
        Unreadable
    }
}

impl Clone for Stub {
    fn clone(&self) -> Stub {
        let Some(list) = self.list() else { return Stub::of_record(self.record(), self.label()) };
        // SAFETY: the address came from `Arc::into_raw`, and this stub keeps it alive.
        unsafe { Arc::increment_strong_count(list) };
        Stub { ..*self }
    }
}

impl Drop for Stub {
    #[inline(never)]
    fn drop(&mut self) {
        match self.list() {
            // SAFETY: the address came from `Arc::into_raw`, and this stub gives up its reference.
            Some(list) => unsafe { Arc::decrement_strong_count(list) },
            None => opened().extents.release(self.record().extent, self.record().size_bytes()),
        }
    }
}
