//! The bounds of HTTP connections, in number and in time.
//!
//! Invariants
//! - at most [`MAX_CONNECTIONS`] slots exist
//! - when all are taken, a new connection displaces the oldest unauthenticated one of the address that has the most. If there is none, it waits

use std::cmp::Reverse;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

/// Each has a thread. Enough for several scrapers and viewers, whose requests take milliseconds.
pub const MAX_CONNECTIONS: usize = 32;

#[derive(Default)]
pub struct Connections {
    /// Oldest first.
    open: Mutex<Vec<Entry>>,
    closed: Condvar,
}

struct Entry {
    socket: Arc<Socket>,
    peer: IpAddr,
    authenticated: bool,
}

/// A connection's place among the open ones, until it is dropped.
pub struct Slot {
    connections: Arc<Connections>,
    pub socket: Arc<Socket>,
}

impl Connections {
    /// Blocks until there is room.
    pub fn admit(self: &Arc<Self>, socket: Socket, peer: IpAddr) -> Slot {
        let mut open = self.lock();
        while open.len() >= MAX_CONNECTIONS {
            let anonymous = || open.iter().filter(|entry| !entry.authenticated);
            let from = |peer| anonymous().filter(|entry| entry.peer == peer).count();
            if let Some(displaced) = anonymous().min_by_key(|entry| Reverse(from(entry.peer))) {
                // Fails only if the connection has ended anyway.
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
    pub fn set_authenticated(&self) {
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

/// A blocking socket on which everything fails from a deadline on, however the peer spreads its bytes.
pub struct Timed {
    socket: Arc<Socket>,
    deadline: Instant,
}

impl Timed {
    pub fn new(socket: Arc<Socket>, timeout: Duration) -> Timed {
        Timed { socket, deadline: Instant::now() + timeout }
    }

    fn left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        // A timeout that is rounded to zero would mean none.
        if left < Duration::from_millis(1) { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(self.left()?))?;
        (&*self.socket).read(buffer)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.set_write_timeout(Some(self.left()?))?;
        (&*self.socket).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
