//! A patch: commands that take the data of an append-only file to a position in another replication history.
//!
//! It becomes three increments, which one change of the manifest lists together. Every version, and Redis, loads them.
//! 1. A head, which proves the end of the previous increment.
//! 2. The commands, in a history of their own.
//! 3. A head with the new position, after which the stream continues.
//!
//! The second has no `#PART` line. Otherwise a crash before the manifest lists it would look like a damaged manifest.

use super::annotations::{Annotation, position_annotation};
use super::checksums::{Checksum, part_head};
use crate::base::random::random_hex;
use crate::base::transit::Transit;
use crate::journal::log::LogBatch;
use crate::resp::write_command;

#[derive(Default)]
pub(crate) struct Patch {
    pieces: Vec<Vec<u8>>,
    transit: Transit,
}

impl Patch {
    pub(crate) fn bytes(&self) -> usize {
        self.transit.capacity()
    }

    pub(crate) fn add(&mut self, commands: &LogBatch) {
        let mut piece = Vec::new();
        for (db, bytes) in commands.iter() {
            write_command(&mut piece, 2, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
            piece.extend_from_slice(bytes);
        }
        self.transit.add(piece.capacity());
        self.pieces.push(piece);
    }

    /// Passes the pieces of each increment to `write`, and returns the last increment. `previous` covers the increment
    /// before them, and `position` is the annotation of the new position. `offset` must be above the old and the new
    /// one, because the loader takes equal offsets for one history.
    pub(super) fn write<E>(
        &self,
        previous: &Checksum,
        offset: u64,
        position: &[u8],
        write: impl FnOnce(&[&[&[u8]]]) -> Result<(), E>,
    ) -> Result<Vec<u8>, E> {
        let (own_position, mut closed) = (position_annotation(&random_hex(), offset, 0), Vec::new());
        Annotation::Closed.write(&mut closed);
        let mut commands: Vec<&[u8]> =
            [&own_position].into_iter().chain(&self.pieces).chain([&closed]).map(Vec::as_slice).collect();
        let mut sum = Checksum::default();
        commands.iter().for_each(|piece| sum.add(piece));
        let proof = sum.next_line();
        commands.push(&proof);
        let (first, last) = (part_head(&own_position, Some(previous)), part_head(position, Some(&sum)));
        write(&[&[&first], &commands, &[&last]]).map(|()| last)
    }
}
