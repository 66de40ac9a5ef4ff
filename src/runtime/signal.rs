//! An `eventfd` through which any other thread can wake an executor.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// An eventfd for [`Io::watch`](super::Io::watch). It is readable from [`Signal::raise`] until the next
/// [`Signal::take`].
pub struct Signal(OwnedFd);

impl Signal {
    pub fn new() -> io::Result<Signal> {
        // SAFETY: `eventfd` takes no pointer. The new descriptor is checked before `OwnedFd` takes ownership.
        unsafe {
            match libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) {
                -1 => Err(io::Error::last_os_error()),
                fd => Ok(Signal(OwnedFd::from_raw_fd(fd))),
            }
        }
    }

    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    pub fn raise(&self) {
        raise(self.fd());
    }

    pub fn take(&self) {
        take(self.fd());
    }
}

/// Performs [`Signal::raise`] on a raw descriptor.
pub(super) fn raise(fd: RawFd) {
    let one = 1u64;
    // SAFETY: the kernel reads the eight bytes of the local `one`. A full counter (EAGAIN) means that the signal is
    // already pending.
    unsafe { libc::write(fd, (&raw const one).cast(), size_of::<u64>()) };
}

/// Performs [`Signal::take`] on a raw descriptor.
pub(super) fn take(fd: RawFd) {
    let mut count = 0u64;
    // SAFETY: the kernel writes eight bytes to the local `count`. EAGAIN means that the signal was not raised.
    unsafe { libc::read(fd, (&raw mut count).cast(), size_of::<u64>()) };
}
