//! DEBUG TIER-FAULTS: simulates a slow or failing disk.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Blocks;
use crate::base::random::random_u64;

/// Zero turns each of these off.
#[derive(Default)]
pub(crate) struct Faults {
    delay_us: AtomicU64,
    bad_read_one_in: AtomicU64,
    bad_write_one_in: AtomicU64,
}

impl Faults {
    pub(crate) fn set(&self, delay_us: u64, bad_read_one_in: u64, bad_write_one_in: u64) {
        self.delay_us.store(delay_us, Relaxed);
        self.bad_read_one_in.store(bad_read_one_in, Relaxed);
        self.bad_write_one_in.store(bad_write_one_in, Relaxed);
    }

    pub(crate) fn delay(&self) -> Duration {
        Duration::from_micros(self.delay_us.load(Relaxed))
    }

    /// Lets some first reads fail or flip a bit.
    pub(super) fn spoil(&self, mut blocks: Blocks, is_retry: bool) -> Blocks {
        if !is_retry && strikes(&self.bad_read_one_in) {
            let at = random_u64() as usize % (2 * blocks.bytes().len() + 1);
            match blocks.bytes_mut().get_mut(at) {
                Some(byte) => *byte ^= 1,
                None => return Blocks::default(),
            }
        }
        blocks
    }

    pub(super) fn check_write(&self) -> io::Result<()> {
        if strikes(&self.bad_write_one_in) { Err(io::Error::other("a simulated fault")) } else { Ok(()) }
    }
}

fn strikes(one_in: &AtomicU64) -> bool {
    let one_in = one_in.load(Relaxed);
    one_in > 0 && random_u64().is_multiple_of(one_in)
}
