//! Compresses a log batch on its shard, while the control executor cannot keep up with compressing the stream.
//!
//! A packed piece is the payload of one frame (`control/replication/frames`). It is only a shortcut: the batch keeps its
//! plain bytes, so any piece may be dropped.

use std::ops::Range;

use super::log::LogBatch;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Transit};

/// A shorter piece needs the preceding stream as its dictionary, which only the control executor has.
const MIN_PACKED_BYTES: usize = 8 << 10;
pub(crate) const MAX_PACKED_BYTES: usize = 64 << 10;
/// A shard compresses no more of one batch, because its clients and all later batches wait meanwhile.
const MAX_PIECES: usize = 32;
/// Compression must save this fraction of the bytes.
const MIN_SAVING_DIVISOR: usize = 8;

#[derive(Debug)]
pub(crate) struct Packed {
    /// The plain bytes within their batch, or within the stream once the batch is merged.
    pub span: Range<u64>,
    /// An LZ4 block without a dictionary.
    pub payload: Box<[u8]>,
    _transit: Transit,
}

pub(crate) fn saves_enough(plain_len: usize, packed_len: usize) -> bool {
    packed_len <= plain_len - plain_len / MIN_SAVING_DIVISOR
}

impl LogBatch {
    /// Compresses the long runs of the batch, up to the first piece that saves too little.
    pub(crate) fn pack(&self) -> Vec<Packed> {
        let mut start = 0;
        let runs = self.runs.iter().map(|run| std::mem::replace(&mut start, run.end)..run.end);
        let pieces = runs.filter(|run| run.len() >= threshold!(MIN_PACKED_BYTES)).flat_map(|run| {
            let len = run.len().div_ceil(run.len().div_ceil(MAX_PACKED_BYTES));
            run.clone().step_by(len).map(move |from| from..run.end.min(from + len))
        });
        let packed = pieces.take(MAX_PIECES).map_while(|piece| {
            rare_path!("a shard compresses its batch");
            let (payload, _transit) =
                transit::counted(|| lz4_flex::block::compress(&self.bytes[piece.clone()]).into_boxed_slice());
            let span = piece.start as u64..piece.end as u64;
            saves_enough(piece.len(), payload.len()).then_some(Packed { span, payload, _transit })
        });
        packed.collect()
    }
}
