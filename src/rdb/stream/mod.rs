//! Reads and writes streams in RDB data.
//!
//! | type | Redis | adds |
//! |---|---|---|
//! | 15 | 5.0 | |
//! | 19 | 7.0 | the counters of the stream and of its groups |
//! | 21 | 7.2 | the consumers' active times |
//! | 26 | 8.6 | idempotent producers |
//! | 27 | 8.8 | entries released by XNACK |
//!
//! Basalt reads them all. It writes type 19, unless the stream has state that needs 26 or 27.
//!
//! A value consists of:
//! - the block count, then each block's ID and listpack
//! - the counters
//! - the group count, then each group with its pending entries, its consumers with the IDs that they own, and the
//!   released IDs in order of release
//! - the limits for idempotent producers, each producer with its records, and two counters

mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use read::{Flaw, read, skip};
pub(super) use write::{type_of, write, write_blocks, write_metadata, write_part};

use super::{Compression, Reason};
use crate::types::stream::IdempotencyLimits;

const LISTPACKS: u8 = 15;
pub(super) const LISTPACKS_2: u8 = 19;
const LISTPACKS_3: u8 = 21;
pub(super) const LISTPACKS_4: u8 = 26;
pub(super) const LISTPACKS_5: u8 = 27;

/// Appends the encoded stream `value`, of type `kind`, as a value of type 19 without a type byte, for a peer older than
/// Redis 8.6. See `Stream::drop_newer_state` for what changes. `value` may be one part of a split stream.
pub fn write_stream_as_type_19(
    out: &mut Vec<u8>,
    kind: u8,
    mut value: &[u8],
    compression: Compression,
) -> Result<(), Reason> {
    let mut stream = read::read_stream(kind, &mut value, u64::MAX, IdempotencyLimits::DEFAULT)?;
    stream.drop_newer_state();
    write(out, &stream, compression);
    Ok(())
}
