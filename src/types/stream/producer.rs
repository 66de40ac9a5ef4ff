//! The records of one idempotent producer: a queue with a hash index on the iid.
//!
//! Invariants
//! - The records have consecutive serial numbers, and the index holds each of them once.
//! - The index is divided into parts that clones share, so the first write after a clone copies little.

use std::sync::Arc;

use hashbrown::HashTable;

use super::sequence::Sequence;
use super::{Id, IdempotencyLimits};
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{DONE, Mover, Relocate, Walk};
use crate::types::dict::hash;

/// The mean number of records in one part of a full index.
const PART_RECORDS: usize = 100;
/// A serial number and a control byte, in a table that is half full.
const INDEX_BYTES_PER_RECORD: usize = 6;

/// It wraps around.
type Serial = u16;

const _: () = assert!(*IdempotencyLimits::MAX_SIZES.end() <= Serial::MAX as u32);

#[derive(Clone)]
struct Record {
    iid: Arc<[u8]>,
    id: Id,
}

/// A queue of records that may begin anywhere in its sequence, so that a full one replaces a record without moving others.
#[derive(Clone, Default)]
struct Ring {
    records: Sequence<Record>,
    oldest: usize,
}

impl Ring {
    fn index(&self, position: usize) -> usize {
        let index = self.oldest + position;
        index.checked_sub(self.records.len()).unwrap_or(index)
    }

    fn get(&self, position: usize) -> &Record {
        &self.records[self.index(position)]
    }

    fn push(&mut self, record: Record) {
        if self.oldest == 0 {
            return self.records.push(record);
        }
        self.records.insert(self.oldest, record);
        self.oldest += 1;
    }

    fn displace_oldest(&mut self, record: Record) -> Record {
        let old = std::mem::replace(&mut self.records[self.oldest], record);
        self.oldest = self.index(1);
        old
    }

    fn remove(&mut self, position: usize) -> Option<Record> {
        let index = self.index(position);
        let record = self.records.remove(index);
        self.oldest -= usize::from(index < self.oldest);
        self.oldest = self.index(0);
        record
    }
}

#[derive(Clone, Default)]
struct IndexPart(HashTable<Serial>);

#[derive(Clone)]
pub struct Producer {
    order: Ring,
    oldest_serial: Serial,
    /// An empty part is `None`.
    index: Vec<Option<Arc<IndexPart>>>,
    /// The size of the iids' allocations.
    iid_bytes: usize,
}

impl Producer {
    pub(super) fn new(max_size: usize) -> Producer {
        let index = vec![None; max_size.div_ceil(PART_RECORDS).max(1)];
        Producer { order: Ring::default(), oldest_serial: 0, index, iid_bytes: 0 }
    }

    /// Iterates over the records, oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (&[u8], Id)> {
        (0..self.len()).map(|at| self.order.get(at)).map(|record| (&*record.iid, record.id))
    }

    pub(super) fn len(&self) -> usize {
        self.order.records.len()
    }

    pub(super) fn oldest(&self) -> Option<Id> {
        self.order.records.get(self.order.oldest).map(|record| record.id)
    }

    pub(super) fn find(&self, iid: &[u8]) -> Option<Id> {
        self.position(hash(iid), iid).map(|at| self.order.get(at).id)
    }

    /// Uses bits of the hash that a table does not.
    fn part_of(&self, hash: u64) -> usize {
        (usize::from((hash >> 32) as u16) * self.index.len()) >> u16::BITS
    }

    fn position(&self, hash: u64, iid: &[u8]) -> Option<usize> {
        let position = |serial: &Serial| position_of(*serial, self.oldest_serial);
        let IndexPart(serials) = self.index[self.part_of(hash)].as_deref()?;
        serials.find(hash, |serial| *self.order.get(position(serial)).iid == *iid).map(position)
    }

    pub(super) fn remove_at(&mut self, at: usize) {
        if let Some(record) = self.order.remove(at) {
            self.forget(at, record);
        }
    }

    /// Updates the index after a record has left the position `at`.
    fn forget(&mut self, at: usize, Record { iid, .. }: Record) {
        let position = |serial: &Serial| position_of(*serial, self.oldest_serial);
        let hash = hash(&iid);
        let part = self.part_of(hash);
        self.index[part].take_if(|part| {
            let IndexPart(serials) = Arc::make_mut(part);
            if let Ok(entry) = serials.find_entry(hash, |serial| position(serial) == at) {
                entry.remove();
            }
            serials.is_empty()
        });
        if at > 0 {
            // The older records close the gap.
            let serials = self.index.iter_mut().flatten().flat_map(|part| Arc::make_mut(part).0.iter_mut());
            serials.filter(|serial| position(serial) < at).for_each(|serial| *serial = serial.wrapping_add(1));
        }
        self.oldest_serial = self.oldest_serial.wrapping_add(1);
        self.iid_bytes -= ARC_HEADER_BYTES + iid.len();
    }

    /// Adds a record as the newest. It displaces a record with the same iid, or else the oldest if the queue is full.
    pub(super) fn push(&mut self, iid: &[u8], id: Id, max_size: usize) {
        let iid_hash = hash(iid);
        if let Some(at) = self.position(iid_hash, iid) {
            // Only on a replica that has yet to expire the record.
            self.remove_at(at);
        }
        let record = Record { iid: iid.into(), id };
        if self.len() < max_size {
            self.order.push(record);
        } else {
            let oldest = self.order.displace_oldest(record);
            self.forget(0, oldest);
        }
        let serial = self.oldest_serial.wrapping_add(self.len() as Serial - 1);
        let rehash = |serial: &Serial| hash(&self.order.get(position_of(*serial, self.oldest_serial)).iid);
        let part = self.part_of(iid_hash);
        Arc::make_mut(self.index[part].get_or_insert_default()).0.insert_unique(iid_hash, serial, rehash);
        self.iid_bytes += ARC_HEADER_BYTES + iid.len();
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let part_bytes = self.index.len().min(self.len()) * (ARC_HEADER_BYTES + size_of::<IndexPart>());
        let index_bytes = size_of_val(&*self.index) + part_bytes + self.len() * INDEX_BYTES_PER_RECORD;
        self.iid_bytes + self.order.records.heap_bytes() + index_bytes
    }
}

fn position_of(serial: Serial, oldest: Serial) -> usize {
    usize::from(serial.wrapping_sub(oldest))
}

impl Relocate for Producer {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.order.records, &mut self.index])
    }
}

impl Relocate for IndexPart {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        if self.0.iter().next().is_some_and(|serial| mover.should_move(serial, self.0.allocation_size())) {
            *self = self.clone();
        }
        DONE
    }
}

impl Relocate for Record {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.arc_bytes(&mut self.iid);
        DONE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn a_producer_finds_its_records_after_displacements_and_when_its_serials_wrap() {
        let (mut producer, mut model, mut rng) = (Producer::new(1000), Vec::new(), Rng::new(1));
        for n in 0..u64::from(Serial::MAX) + 1000 {
            let iid = [rng.below(60) as u8];
            let found = producer.position(hash(&iid), &iid);
            assert_eq!(found, model.iter().position(|old| *old == iid));
            if found.is_some() || model.len() == 30 {
                model.remove(found.unwrap_or(0));
            }
            model.push(iid);
            producer.push(&iid, Id::new(n, 0), 30);
            assert_eq!(producer.index.iter().flatten().map(|part| part.0.len()).sum::<usize>(), model.len());
        }
    }
}
