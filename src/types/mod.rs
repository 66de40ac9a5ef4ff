//! Value types: the collection data structures, and helpers for numbers, quoting, glob patterns and bit strings.
//!
//! Guarantees
//! - No operation on a collection stalls, whatever its size. Each touches a bounded number of nodes, clones share
//!   nodes, and freeing is incremental. Only a [copy] for another key takes time in proportion to the value.
//! - The helpers parse and print exactly as Redis 7 does, accept any bytes without panicking, and use time and memory
//!   bounded by their arguments.
//!
//! Knows nothing about keys, commands, replies or configuration.

pub(crate) mod bits;
pub(crate) mod bloom;
pub(crate) mod byte_text;
pub(crate) mod cold;
pub(crate) mod compressed;
mod copy;
pub(crate) mod dict;
#[expect(unsafe_code)]
pub(crate) mod extendible;
pub(crate) mod fixed_text;
pub(crate) mod float_text;
pub(crate) mod geo;
pub(crate) mod glob;
pub(crate) mod hash;
pub(crate) mod hll;
pub(crate) mod json;
pub(crate) mod lazy_free;
pub(crate) mod left_out;
pub(crate) mod list;
pub(crate) mod long_double;
mod lz4;
#[expect(unsafe_code)]
mod member;
mod murmur;
pub mod numbers;
mod object;
pub(crate) mod packed;
pub(crate) mod prefix_map;
pub(crate) mod quote;
pub(crate) mod retired;
pub(crate) mod rng;
mod scratch;
pub(crate) mod set;
pub(crate) mod stream;
pub mod value;
#[expect(unsafe_code)]
pub(crate) mod zset;

pub use object::{Collection, Encodings, Kind, MemoryLimit, Object, packed_encoding};
pub(crate) use object::{Growth, module_kind, module_object, never_packed};
