//! A fault-injecting TCP proxy that runs in the test process, in front of a node.
//!
//! - `cut` closes or resets all connections. New ones are accepted immediately, unless `refuse` was called.
//! - `stall` silently stops forwarding in both directions, like a network that drops all packets.
//! - `limit` cuts the connections once, after a given number of bytes in one direction.
//! - `damage` changes one byte on its way down.
//!
//! "Down" is from the node to the client, and "up" is towards the node.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const CHUNK_BYTES: usize = 64 * 1024;
/// How often a waiting pump checks whether it should stop.
const POLL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Down,
    Up,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Orderly,
    Reset,
}

#[derive(Default)]
struct Way {
    passed: AtomicU64,
    /// The value of `passed` at which the link is cut once. `u64::MAX` means never.
    cut_at: AtomicU64,
    /// The number of bytes to pass before one is damaged.
    damage_in: Mutex<Option<usize>>,
}

impl Way {
    fn damage(&self, chunk: &mut [u8]) {
        let mut damage_in = self.damage_in.lock().unwrap();
        if let Some(byte) = damage_in.and_then(|at| chunk.get_mut(at)) {
            *byte ^= 0x40;
        }
        *damage_in = damage_in.and_then(|at| at.checked_sub(chunk.len()));
    }
}

#[derive(Default)]
struct Shared {
    target: AtomicU16,
    closing: AtomicBool,
    refusing: AtomicBool,
    stalled: AtomicBool,
    down: Way,
    up: Way,
    /// Times that a limit was reached.
    cuts: AtomicU64,
    accepted: AtomicU64,
    connections: Mutex<Vec<Arc<Connection>>>,
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
    dead: AtomicBool,
}

impl Connection {
    fn end(&self, ending: Ending) {
        if self.dead.swap(true, Ordering::SeqCst) {
            return;
        }
        for stream in [&self.client, &self.server] {
            match ending {
                // An error only means that the peer has closed already.
                Ending::Orderly => drop(stream.shutdown(Shutdown::Both)),
                Ending::Reset => linger_zero(stream),
            }
        }
    }
}

/// Makes the last close of the socket a reset.
fn linger_zero(stream: &TcpStream) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    // SAFETY: the option's value is a `linger` of the size given, alive during the call.
    let done = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw const linger).cast(),
            size_of::<libc::linger>() as libc::socklen_t,
        )
    };
    assert_eq!(done, 0, "SO_LINGER: {}", std::io::Error::last_os_error());
}

impl Shared {
    fn way(&self, direction: Direction) -> &Way {
        match direction {
            Direction::Down => &self.down,
            Direction::Up => &self.up,
        }
    }

    fn end_all(&self, ending: Ending) {
        let mut connections = self.connections.lock().unwrap_or_else(|e| e.into_inner());
        connections.drain(..).for_each(|connection| connection.end(ending));
    }
}

pub(crate) struct Link {
    pub port: u16,
    shared: Arc<Shared>,
    listener: Option<JoinHandle<()>>,
}

impl Link {
    /// Starts a proxy to a local port.
    pub(crate) fn to(target: u16) -> Link {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port for the link");
        listener.set_nonblocking(true).expect("a listener that can be polled");
        let port = listener.local_addr().expect("a bound listener").port();
        let shared = Arc::new(Shared::default());
        shared.target.store(target, Ordering::SeqCst);
        shared.down.cut_at.store(u64::MAX, Ordering::SeqCst);
        shared.up.cut_at.store(u64::MAX, Ordering::SeqCst);
        let theirs = Arc::clone(&shared);
        let listener = Some(thread::spawn(move || accept(&listener, &theirs)));
        Link { port, shared, listener }
    }

    pub(crate) fn cut(&self, ending: Ending) {
        self.shared.end_all(ending);
    }

    /// Sets whether new connections are closed immediately. Existing connections are unaffected.
    pub(crate) fn refuse(&self, refusing: bool) {
        self.shared.refusing.store(refusing, Ordering::SeqCst);
    }

    pub(crate) fn stall(&self, stalled: bool) {
        self.shared.stalled.store(stalled, Ordering::SeqCst);
    }

    /// Cuts all connections once, after `bytes` more bytes have passed in this direction.
    pub(crate) fn limit(&self, direction: Direction, bytes: u64) {
        let way = self.shared.way(direction);
        way.cut_at.store(way.passed.load(Ordering::SeqCst) + bytes, Ordering::SeqCst);
    }

    /// Damages the byte that goes down after `bytes` more.
    pub(crate) fn damage(&self, bytes: usize) {
        *self.shared.down.damage_in.lock().unwrap() = Some(bytes);
    }

    /// How often a limit was reached.
    pub(crate) fn cuts(&self) -> u64 {
        self.shared.cuts.load(Ordering::SeqCst)
    }

    /// Returns the number of accepted connections.
    pub(crate) fn accepted(&self) -> u64 {
        self.shared.accepted.load(Ordering::SeqCst)
    }

    pub(crate) fn passed(&self, direction: Direction) -> u64 {
        self.shared.way(direction).passed.load(Ordering::SeqCst)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.closing.store(true, Ordering::SeqCst);
        self.shared.end_all(Ending::Orderly);
        if let Some(listener) = self.listener.take()
            && listener.join().is_err()
            && !thread::panicking()
        {
            panic!("the link's listener has panicked");
        }
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    while !shared.closing.load(Ordering::SeqCst) {
        match listener.accept() {
            Ok((client, _)) => connect(client, shared),
            Err(e) if e.kind() == ErrorKind::WouldBlock => thread::sleep(POLL),
            Err(e) => panic!("accepting on a link: {e}"),
        }
    }
}

fn connect(client: TcpStream, shared: &Arc<Shared>) {
    shared.accepted.fetch_add(1, Ordering::SeqCst);
    if shared.refusing.load(Ordering::SeqCst) {
        return;
    }
    // If the target is down, close the client's connection immediately.
    let Ok(server) = TcpStream::connect(("127.0.0.1", shared.target.load(Ordering::SeqCst))) else { return };
    let prepared = client.set_nonblocking(false).and_then(|()| client.set_nodelay(true));
    if prepared.and_then(|()| server.set_nodelay(true)).is_err() {
        return;
    }
    let connection = Arc::new(Connection { client, server, dead: AtomicBool::new(false) });
    shared.connections.lock().unwrap_or_else(|e| e.into_inner()).push(Arc::clone(&connection));
    for direction in [Direction::Down, Direction::Up] {
        let (shared, connection) = (Arc::clone(shared), Arc::clone(&connection));
        thread::spawn(move || {
            pump(&shared, &connection, direction);
            connection.end(Ending::Orderly);
            let mut connections = shared.connections.lock().unwrap_or_else(|e| e.into_inner());
            connections.retain(|other| !Arc::ptr_eq(other, &connection));
        });
    }
}

/// Forwards bytes until either end closes or the link is cut.
fn pump(shared: &Shared, connection: &Connection, direction: Direction) {
    let way = shared.way(direction);
    let (mut from, mut to) = match direction {
        Direction::Down => (&connection.server, &connection.client),
        Direction::Up => (&connection.client, &connection.server),
    };
    if from.set_read_timeout(Some(POLL)).is_err() || to.set_write_timeout(Some(POLL)).is_err() {
        return;
    }
    let mut chunk = vec![0; CHUNK_BYTES];
    while !connection.dead.load(Ordering::SeqCst) {
        if shared.stalled.load(Ordering::SeqCst) {
            thread::sleep(POLL);
            continue;
        }
        let got = match from.read(&mut chunk) {
            Ok(0) => return,
            Ok(got) => got,
            Err(e) if is_pause(e.kind()) => continue,
            Err(_) => return,
        };
        // The stall may have begun during the read.
        while shared.stalled.load(Ordering::SeqCst) && !connection.dead.load(Ordering::SeqCst) {
            thread::sleep(POLL);
        }
        let left = way.cut_at.load(Ordering::SeqCst).saturating_sub(way.passed.load(Ordering::SeqCst));
        let allowed = (got as u64).min(left) as usize;
        way.damage(&mut chunk[..allowed]);
        if !write_all(&mut to, &chunk[..allowed], connection) {
            return;
        }
        way.passed.fetch_add(allowed as u64, Ordering::SeqCst);
        if allowed as u64 == left {
            way.cut_at.store(u64::MAX, Ordering::SeqCst);
            shared.cuts.fetch_add(1, Ordering::SeqCst);
            shared.end_all(Ending::Orderly);
            return;
        }
    }
}

fn is_pause(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

fn write_all(to: &mut &TcpStream, mut bytes: &[u8], connection: &Connection) -> bool {
    while !bytes.is_empty() {
        match to.write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(e) if is_pause(e.kind()) && !connection.dead.load(Ordering::SeqCst) => {}
            Err(_) => return false,
        }
    }
    true
}
