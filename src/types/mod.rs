//! Value types: the collection data structures, and helpers for numbers, quoting, glob patterns and bit strings.
//!
//! Guarantees
//! - No operation on a collection stalls, whatever its size. Each touches a bounded number of nodes, clones share
//!   nodes, and freeing is incremental.
//! - The helpers parse and print exactly as Redis 7 does, accept any bytes without panicking, and use time and memory
//!   bounded by their arguments.
//!
//! Knows nothing about keys, commands, replies or configuration.

pub mod bits;
pub mod byte_text;
pub mod dict;
pub mod extendible;
pub mod float_text;
pub mod geo;
pub mod glob;
pub mod hash;
pub mod hll;
pub mod lazy_free;
pub mod list;
pub mod long_double;
mod lz4;
mod member;
pub mod numbers;
mod object;
pub mod packed;
pub mod quote;
pub mod rng;
mod scratch;
pub mod set;
pub mod stream;
pub mod value;
pub mod zset;

pub use object::{Collection, Encodings, Kind, Object, packed_encoding};
