//! Socket options, addresses and hang-up checks of a connection. Its data goes through [`Io`](crate::runtime::Io).

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tracing::debug;

use crate::base::sys;

/// The peer and local addresses of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoints {
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
}

/// Returns the addresses of a connected socket. Both are `None` for a UNIX socket.
pub(crate) fn endpoints(fd: &impl AsFd) -> Endpoints {
    let socket = SockRef::from(fd);
    Endpoints {
        peer: socket.peer_addr().ok().and_then(|address| address.as_socket()),
        local: socket.local_addr().ok().and_then(|address| address.as_socket()),
    }
}

/// The largest keepalive idle time and probe interval that the kernel accepts.
const MAX_KEEPALIVE: Duration = Duration::from_secs(32767);

/// Sets `TCP_NODELAY`, and keepalive probes after `keepalive` of idle time (zero disables them). The connection works
/// without these options, so failures are only logged. A listener passes them on to its connections.
pub(crate) fn prepare_tcp(fd: &impl AsFd, keepalive: Duration) {
    let socket = SockRef::from(fd);
    if let Err(error) = socket.set_tcp_nodelay(true) {
        debug!("TCP_NODELAY: {error}");
    }
    // As in Redis: three probes, at intervals of one third of the idle time.
    let silence = keepalive.min(MAX_KEEPALIVE);
    let probes = TcpKeepalive::new().with_time(silence).with_interval((silence / 3).max(Duration::from_secs(1)));
    let outcome = if keepalive.is_zero() {
        socket.set_keepalive(false)
    } else {
        socket.set_tcp_keepalive(&probes.with_retries(3))
    };
    if let Err(error) = outcome {
        debug!("TCP keepalive after {silence:?}: {error}");
    }
}

/// The longest pause between retransmissions on a replication link. The kernel accepts no shorter one.
const MAX_RETRANSMISSION_PAUSE_MS: i32 = 1000;
/// When the kernel gives up on a replication link. `repl-timeout` normally ends it long before.
const REPLICATION_USER_TIMEOUT: Duration = Duration::from_secs(3600);

/// Makes a replication link resume within a second after a partition. TCP otherwise doubles its pauses, and can stay
/// silent for as long again as the partition has lasted. Does nothing before Linux 6.15.
///
/// If the peer's window was closed, the kernel may end the connection after `tcp_retries2` seconds of a partition.
pub(crate) fn retransmit_often(fd: &impl AsFd) {
    // Without a timeout, the kernel would give up after `tcp_retries2` of the short pauses.
    let set_timeout = |()| SockRef::from(fd).set_tcp_user_timeout(Some(REPLICATION_USER_TIMEOUT));
    if let Err(error) = sys::set_max_retransmission_pause(fd, MAX_RETRANSMISSION_PAUSE_MS).and_then(set_timeout) {
        debug!("TCP_RTO_MAX_MS: {error}");
    }
}

/// Clears `TCP_NODELAY`, so that the kernel may delay small packets.
pub(crate) fn disable_tcp_nodelay(fd: &impl AsFd) -> io::Result<()> {
    SockRef::from(fd).set_tcp_nodelay(false)
}

/// Returns whether sending to the peer has become impossible. A peer that has only half-closed may still read.
pub(crate) fn is_broken(fd: RawFd) -> bool {
    sys::poll_now(&[fd], libc::POLLHUP | libc::POLLERR) == [true]
}

/// Writes a final line to a rejected connection without blocking, and closes it.
pub(crate) fn refuse(fd: OwnedFd, line: &[u8]) {
    if let Err(error) = SockRef::from(&fd).send_with_flags(line, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) {
        debug!("Writing to a refused connection: {error}");
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::runtime::{detect_hang_ups, unread_bytes};

    #[test]
    fn short_retransmission_pauses_come_with_a_long_timeout() {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        retransmit_often(&socket);
        let has_option = std::path::Path::new("/proc/sys/net/ipv4/tcp_rto_max_ms").exists();
        assert_eq!(socket.tcp_user_timeout().expect("a TCP socket"), has_option.then_some(REPLICATION_USER_TIMEOUT));
    }

    #[test]
    fn hang_ups_are_detected_per_connection() {
        let pair = || UnixStream::pair().expect("sockets");
        let (mut alive, half, gone) = (pair(), pair(), pair());
        alive.1.write_all(b"more").expect("room");
        half.1.shutdown(Shutdown::Write).expect("open");
        drop(gone.1);
        let fds = [alive.0.as_raw_fd(), half.0.as_raw_fd(), -1, gone.0.as_raw_fd()];
        assert_eq!(detect_hang_ups(&fds), [false, true, false, true]);
        assert_eq!(fds.map(is_broken), [false, false, false, true]);
        assert_eq!(fds.map(unread_bytes), [4, 0, 0, 0]);
    }
}
