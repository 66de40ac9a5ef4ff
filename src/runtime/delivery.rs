//! Follows the delivery of a connection's last bytes. Closing it earlier lets the peer's next write reset the
//! connection, and the kernel would discard the rest.

use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use super::unsent_bytes;

/// Returns whether the peer has received all data of a socket whose output has ended.
pub(crate) fn is_delivered(fd: Option<RawFd>) -> bool {
    // The end of the stream counts as one byte.
    fd.map_or(0, unsent_bytes) <= 1
}

/// The length of a socket's send queue, and when it last changed. A send reports progress only when a third of the
/// kernel's buffer is free, which can take a slow reader seconds.
#[derive(Default)]
pub(crate) struct DeliveryProgress(Option<(usize, Instant)>);

impl DeliveryProgress {
    /// Returns for how long the calls have found the same length.
    pub(crate) fn stalled_for(&mut self, fd: Option<RawFd>) -> Duration {
        let bytes = fd.map_or(0, unsent_bytes);
        self.0.take_if(|(earlier_bytes, _)| *earlier_bytes != bytes);
        let (_, since) = self.0.get_or_insert_with(|| (bytes, Instant::now()));
        since.elapsed()
    }
}
