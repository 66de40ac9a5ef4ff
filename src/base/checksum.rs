//! The CRC-64/XZ of bytes that pass through a single thread: the replication stream and the append-only file.
//!
//! It equals crc64fast's, but crc-fast also uses the processor's 512-bit instructions.

use crc_fast::{CrcAlgorithm, Digest};

#[derive(Clone)]
pub(crate) struct StreamDigest(Digest);

impl Default for StreamDigest {
    fn default() -> StreamDigest {
        StreamDigest(Digest::new(CrcAlgorithm::Crc64Xz))
    }
}

impl StreamDigest {
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn sum64(&self) -> u64 {
        self.0.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_equals_the_checksum_of_released_nodes() {
        let bytes: Vec<u8> = (0..5000u32).map(|n| (n * n / 7) as u8).collect();
        let (mut ours, mut released) = (StreamDigest::default(), crc64fast::Digest::new());
        for len in 0..2500 {
            ours.write(&bytes[len..2 * len]);
            released.write(&bytes[len..2 * len]);
            assert_eq!(ours.sum64(), released.sum64(), "{len}");
        }
    }
}
