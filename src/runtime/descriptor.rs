//! System calls on sockets that bypass the I/O drivers.

use std::io;
use std::net::Shutdown;
use std::os::fd::{OwnedFd, RawFd};

use socket2::SockRef;

use crate::base::sys;

/// Shuts down a connection in both directions while its descriptor is still in use.
pub(super) fn hang_up(fd: RawFd) {
    // SAFETY: the call only looks up the descriptor. It fails harmlessly if the socket is not connected.
    unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
}

/// Shows the peer the end of a connection that is about to be closed.
///
/// The receiving side stays open while it has unread bytes. A pending receive would otherwise take them without
/// reopening the TCP window, and a peer that is still writing would get no reset for minutes.
pub(super) fn announce_close(fd: RawFd) {
    let sides = if unread_bytes(fd) > 0 { libc::SHUT_WR } else { libc::SHUT_RDWR };
    // SAFETY: the call only looks up the descriptor. It fails harmlessly if the socket is not connected.
    unsafe { libc::shutdown(fd, sides) };
}

/// Shuts down the receiving side, so that reads return EOF after the data already received.
pub(super) fn shutdown_read(fd: RawFd) {
    // SAFETY: the call only looks up the descriptor. It fails harmlessly if the connection is gone.
    unsafe { libc::shutdown(fd, libc::SHUT_RD) };
}

/// Shuts down the sending side, so that the peer reads EOF after the data already sent.
pub(super) fn shutdown_write(fd: RawFd) {
    // SAFETY: the call only looks up the descriptor. It fails harmlessly if the connection is gone.
    unsafe { libc::shutdown(fd, libc::SHUT_WR) };
}

/// Sends as much as fits without blocking, and returns the byte count. On a broken connection all bytes count as sent,
/// and the next read reports the error.
pub(super) fn send_now(fd: RawFd, bytes: &[u8]) -> usize {
    const FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: `bytes` outlives the call.
    let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), FLAGS) };
    match usize::try_from(sent) {
        Ok(sent) => sent,
        Err(_) if io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock => 0,
        Err(_) => bytes.len(),
    }
}

/// Shuts down a listener whose descriptor is still in use.
pub(super) fn stop_accepting(fd: &OwnedFd) {
    // Fails only if the listener has already stopped accepting.
    let _ = SockRef::from(fd).shutdown(Shutdown::Both);
}

/// Returns whether an accept error is transient, such as a client that aborted, so that accepting can continue without
/// a pause.
pub(super) fn is_transient_accept_error(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(libc::ECONNABORTED | libc::EPROTO | libc::EPERM | libc::EINTR | libc::EAGAIN))
}

/// Returns, for each connection, whether the peer has closed or reset it, even if unread data remains. Uses one system
/// call.
pub(crate) fn detect_hang_ups(fds: &[RawFd]) -> Vec<bool> {
    sys::poll_now(fds, libc::POLLRDHUP | libc::POLLHUP | libc::POLLERR)
}

/// Returns the number of bytes waiting in the socket's receive queue.
pub fn unread_bytes(fd: RawFd) -> usize {
    queue_bytes(fd, libc::FIONREAD)
}

/// Returns the number of bytes in the socket's send queue that the peer has not received.
pub(crate) fn unsent_bytes(fd: RawFd) -> usize {
    queue_bytes(fd, libc::TIOCOUTQ)
}

fn queue_bytes(fd: RawFd, request: libc::Ioctl) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one `c_int` to the local `bytes`, or nothing on failure.
    unsafe { libc::ioctl(fd, request, &raw mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}
