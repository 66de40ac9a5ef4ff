//! Redis's RDB format, which serializes values for DUMP, snapshot files and replicas.
//!
//! Invariants
//! - Output is byte-identical to that of Redis 7.0 for the same value. A value that Redis 7.0 cannot hold is written in
//!   the chosen [`Dialect`].
//! - Input is untrusted. It is decoded or rejected without a panic, and allocation is bounded by what the received
//!   bytes can expand to.
//!
//! Entry points
//! - [`write_record`] appends one key to a batch of records. [`Records`] reads a batch, and [`Record::decode`] decodes
//!   a value.
//! - [`StreamWriter`] combines batches into a stream or file that Redis 7.0 and later can load.
//! - [`Reader`] reads such a stream in arbitrary chunks. `version.rs` says which versions it accepts.
//! - [`frame`] is the format between two Basalt nodes: compressed batches that the receiving shards decode.
//! - [`pieces`] carries a large record to its shard, and decodes it there, in bounded steps.
//! - [`dump`] and [`restore`] handle the payloads of DUMP and RESTORE.
//! - [`Recipient`] converts a value for the RESTORE of Redis or Valkey.
//!
//! Knows nothing of connections, files or commands.

mod convert;
pub mod crc;
mod dialect;
mod dump;
mod error;
pub(crate) mod frame;
mod hash;
mod large;
pub(crate) mod length;
mod list;
pub(crate) mod lzf;
mod module;
mod packed_read;
pub(crate) mod packed_write;
pub mod pieces;
mod reader;
pub(crate) mod readers;
mod record;
pub(crate) mod set;
mod source;
mod stream;
pub(crate) mod string;
pub(crate) mod value;
mod version;
mod writer;
mod zset;

pub(crate) use convert::{Recipient, feature_name};
pub use dialect::Dialect;
pub(crate) use dump::{Portable, dump_exactly, dump_in, serialized_len};
pub use dump::{RestoreError, add_missing_checksum, checked_content, dump, dump_ref, restore, seal};
pub use error::{Error, Reason};
pub(crate) use large::approximate_bytes;
pub use large::{LargeWriter, Piece, SplitMode, append, is_large, unpacked};
pub use module::ModuleId;
pub use reader::{FUNCTION, Item, Reader, library_name};
pub(crate) use record::write_record_in;
pub use record::{Access, Record, RecordFormat, Records, write_record};
pub(crate) use stream::Supplement;
pub use string::{Compression, Text};
pub use version::{SIGNATURE_BYTES, has_signature};
pub(crate) use version::{Version, is_compressed};
pub use writer::{Header, StreamPosition, StreamWriter};

use crate::types::Encodings;
use crate::types::value::Value;

/// The RDB version that Basalt writes. It is that of Redis 7.0, which every later Redis version reads.
pub const WRITE_VERSION: u16 = 10;

/// The newest RDB version of Redis that Basalt reads even without a checksum. It is that of Redis 8.10.
pub const MAX_READ_VERSION: u16 = 15;

/// Decodes all of `bytes` as one value, allowing strings of at most `max_string_bytes`.
pub fn decode_value(kind: u8, mut bytes: &[u8], max_string_bytes: u64, encodings: &Encodings) -> Result<Value, Reason> {
    let value = value::read(kind, &mut bytes, max_string_bytes, encodings)?;
    if bytes.is_empty() { Ok(value) } else { Err(Reason::Trailing) }
}

/// Consumes and returns the first `len` bytes of `input`.
#[inline]
pub fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], Reason> {
    let Some((taken, rest)) = input.split_at_checked(len) else {
        return Err(Reason::Incomplete { missing: (len - input.len()) as u64 });
    };
    *input = rest;
    Ok(taken)
}

/// Consumes the first `N` bytes of `input` and returns them as an array.
#[inline]
pub fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Reason> {
    let Some((taken, rest)) = input.split_first_chunk() else {
        return Err(Reason::Incomplete { missing: (N - input.len()) as u64 });
    };
    *input = rest;
    Ok(*taken)
}
