//! Writers for the packed encodings of small collections in RDB data. [`ListpackWriter`] serves hashes (type 16),
//! sorted sets (17) and list nodes (18, [`list`]).
//!
//! By default the output is byte-identical to that of Redis 7.0 for the same elements. Knows nothing of RDB strings,
//! lengths and compression.

pub(super) mod list;
mod listpack;

pub(crate) use listpack::ListpackWriter;
