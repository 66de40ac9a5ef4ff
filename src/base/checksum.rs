//! The CRC-64/XZ of bytes that pass through a single thread: the replication stream and the append-only file.
//!
//! crc-fast and crc64fast give the same value, and the CPU decides which of them computes it.

use crc_fast::CrcAlgorithm;

#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "a box would cost an allocation for each frame")]
pub(crate) enum StreamDigest {
    /// Uses 512-bit instructions if the CPU has them.
    Wide(crc_fast::Digest),
    Narrow(crc64fast::Digest),
}

/// Returns whether the CPU has AVX-512 without its carry-less multiplication, as Skylake and Cascade Lake servers do.
/// crc-fast gains nothing from 512-bit registers there, but the compiler uses them to copy its constants. That lowers
/// the core's clock, and a node with a replica then takes a fifth more CPU time on all threads.
fn has_early_avx512() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("avx512vl") && !is_x86_feature_detected!("vpclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

impl Default for StreamDigest {
    fn default() -> StreamDigest {
        if has_early_avx512() { StreamDigest::narrow() } else { StreamDigest::wide() }
    }
}

impl StreamDigest {
    fn wide() -> StreamDigest {
        StreamDigest::Wide(crc_fast::Digest::new(CrcAlgorithm::Crc64Xz))
    }

    fn narrow() -> StreamDigest {
        StreamDigest::Narrow(crc64fast::Digest::new())
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        match self {
            StreamDigest::Wide(digest) => digest.update(bytes),
            StreamDigest::Narrow(digest) => digest.write(bytes),
        }
    }

    pub(crate) fn sum64(&self) -> u64 {
        match self {
            StreamDigest::Wide(digest) => digest.finalize(),
            StreamDigest::Narrow(digest) => digest.sum64(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_equals_the_checksum_of_released_nodes() {
        let bytes: Vec<u8> = (0..5000u32).map(|n| (n * n / 7) as u8).collect();
        for mut ours in [StreamDigest::wide(), StreamDigest::narrow()] {
            let mut released = crc64fast::Digest::new();
            for len in 0..2500 {
                ours.write(&bytes[len..2 * len]);
                released.write(&bytes[len..2 * len]);
                assert_eq!(ours.sum64(), released.sum64(), "{len}");
            }
        }
    }
}
