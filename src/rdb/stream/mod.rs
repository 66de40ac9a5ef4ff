//! Reads and writes streams in RDB data.
//!
//! Basalt writes type 19 (Redis 7.0, with counters). It also reads 15 (5.0) and 21 (7.2, with the consumers' active
//! times). Types 26 (8.6, with idempotent producers) and 27 (8.8, with entries released by XNACK) are read if the
//! stream uses neither feature.
//!
//! A value consists of:
//! - the block count, then each block's ID and listpack
//! - the counters
//! - the group count, then each group with its pending entries, and its consumers with the IDs that they own

mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use read::{Flaw, read, skip};
pub(super) use write::{write, write_blocks, write_metadata, write_part};

const LISTPACKS: u8 = 15;
/// The RDB type byte that Basalt writes for streams.
pub(super) const LISTPACKS_2: u8 = 19;
const LISTPACKS_3: u8 = 21;
const LISTPACKS_4: u8 = 26;
const LISTPACKS_5: u8 = 27;
