//! Limits on the number and duration of HTTP connections.
//!
//! Invariants
//! - At most [`MAX_CONNECTIONS`] slots exist.
//! - When all slots are taken, a new connection evicts the oldest unauthenticated connection of the address with the
//!   most such connections. If all connections are authenticated, it waits.

use std::cmp::Reverse;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

/// The maximum number of open connections, each with its own thread. It is enough for several scrapers and viewers,
/// whose requests take milliseconds.
pub(super) const MAX_CONNECTIONS: usize = 32;

#[derive(Default)]
pub(super) struct Connections {
    /// The open connections, oldest first.
    open: Mutex<Vec<Entry>>,
    closed: Condvar,
}

struct Entry {
    socket: Arc<Socket>,
    peer: IpAddr,
    authenticated: bool,
}

/// A connection's place among the [`MAX_CONNECTIONS`] open HTTP connections. Dropping it frees the place.
pub(super) struct Slot {
    connections: Arc<Connections>,
    pub socket: Arc<Socket>,
}

impl Connections {
    /// Registers a connection, blocking until fewer than [`MAX_CONNECTIONS`] are open.
    pub(super) fn admit(self: &Arc<Self>, socket: Socket, peer: IpAddr) -> Slot {
        let mut open = self.lock();
        while open.len() >= MAX_CONNECTIONS {
            let anonymous = || open.iter().filter(|entry| !entry.authenticated);
            let from = |peer| anonymous().filter(|entry| entry.peer == peer).count();
            if let Some(displaced) = anonymous().min_by_key(|entry| Reverse(from(entry.peer))) {
                // This fails only if the connection is already closed.
                let _ = displaced.socket.shutdown(Shutdown::Both);
            }
            open = self.closed.wait(open).unwrap_or_else(PoisonError::into_inner);
        }
        let socket = Arc::new(socket);
        open.push(Entry { socket: socket.clone(), peer, authenticated: false });
        Slot { connections: self.clone(), socket }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    pub(super) fn set_authenticated(&self) {
        if let Some(own) = self.connections.lock().iter_mut().find(|entry| Arc::ptr_eq(&entry.socket, &self.socket)) {
            own.authenticated = true;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.lock().retain(|entry| !Arc::ptr_eq(&entry.socket, &self.socket));
        self.connections.closed.notify_all();
    }
}

/// A blocking socket on which all I/O fails after a deadline, however slowly the peer sends its bytes.
pub(super) struct DeadlineSocket {
    socket: Arc<Socket>,
    deadline: Instant,
}

impl DeadlineSocket {
    pub(super) fn new(socket: Arc<Socket>, timeout: Duration) -> DeadlineSocket {
        DeadlineSocket { socket, deadline: Instant::now() + timeout }
    }

    fn time_left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        // A timeout that rounds to zero would disable the timeout.
        if left < Duration::from_millis(1) { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(self.time_left()?))?;
        (&*self.socket).read(buffer)
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(self.time_left()?))?;
        (&*self.socket).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
