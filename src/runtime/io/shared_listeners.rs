//! An executor's listeners, at which another executor can accept while their owner is busy.

use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use socket2::SockRef;

use crate::runtime::limits::ACCEPTS_PER_TICK;

/// Non-blocking listeners with their tokens. Their owner removes each before it closes it.
#[derive(Clone, Default)]
pub(crate) struct SharedListeners(Arc<Mutex<Vec<(u32, RawFd)>>>);

impl SharedListeners {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<(u32, RawFd)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Accepts up to [`ACCEPTS_PER_TICK`] waiting connections at each listener whose token is wanted. Errors are left to
    /// the owner.
    pub(crate) fn accept(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<(u32, OwnedFd)> {
        let (listeners, mut accepted) = (self.lock(), Vec::new());
        for &(token, fd) in listeners.iter().filter(|(token, _)| is_wanted(*token)) {
            // SAFETY: a listed descriptor is open, and the lock keeps it listed.
            let listener = unsafe { BorrowedFd::borrow_raw(fd) };
            let waiting = (0..ACCEPTS_PER_TICK).map_while(|_| SockRef::from(&listener).accept().ok());
            accepted.extend(waiting.map(|(socket, _)| (token, socket.into())));
        }
        accepted
    }
}
