//! The network between the members of a group: a TCP proxy in front of each member, which needs no root.
//!
//! Each member dials from its own loopback address (`source_address`), so the proxy knows both ends of a connection.
//! A `Route` applies to the bytes from one member to another, whichever of the two has dialled. Connections from other
//! addresses, such as those of clients, are never disturbed.
//!
//! One thread serves all connections, and sleeps in `poll` while nothing is due.

use crate::common::wait_until;
use socket2::SockRef;
use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 64 * 1024;
/// A direction stops reading while it has this many undelivered chunks.
const MAX_CHUNKS: usize = 256;
/// A connection on loopback takes this long only if the backlog of a paused member is full.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// What happens to the bytes from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Open,
    Delayed(Duration),
    /// Bytes and closes are held, and arrive when the route opens again.
    Blackholed,
    /// The connections that the first member has dialled are reset, and so are new ones.
    Refused,
}

/// The `bind-source-addr` of a member.
pub(crate) fn source_address(member: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, member as u8 + 1)
}

fn member_at(source: IpAddr) -> Option<usize> {
    let IpAddr::V4(source) = source else { return None };
    let [127, 0, 1, last] = source.octets() else { return None };
    usize::from(last).checked_sub(1)
}

pub(crate) struct Network {
    state: Arc<Mutex<State>>,
    waker: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Network {
    pub(super) fn new() -> Network {
        let state = Arc::new(Mutex::new(State::default()));
        let (waker, woken) = UnixStream::pair().expect("a socket pair");
        let shared = Arc::clone(&state);
        Network { state, waker, thread: Some(thread::spawn(move || serve(&shared, &woken))) }
    }

    /// Sets the route of one direction.
    pub(crate) fn set(&self, from: usize, to: usize, route: Route) {
        self.change(|state| {
            state.routes.0.insert((from, to), route);
            if route == Route::Refused {
                state.reset(|connection| (connection.dialler, connection.target) == (Some(from), to));
            }
        });
    }

    /// Sets the routes of both directions between each member of `one_side` and each other member of `other_side`.
    pub(crate) fn set_between(&self, one_side: &[usize], other_side: &[usize], route: Route) {
        for &one in one_side {
            for &other in other_side.iter().filter(|&&other| other != one) {
                self.set(one, other, route);
                self.set(other, one, route);
            }
        }
    }

    /// Resets all connections to and from a member once.
    pub(crate) fn reset(&self, member: usize) {
        self.change(|state| state.reset(|c| c.dialler.is_some_and(|from| from == member || c.target == member)));
    }

    /// Opens all routes.
    pub(crate) fn heal(&self) {
        self.change(|state| state.routes.0.clear());
    }

    /// Forwards the connections to `port` to a member's `target_port`.
    pub(super) fn listen(&self, member: usize, port: u16, target_port: u16) {
        self.stop_listening(member);
        let mut socket = None;
        // A `poll` in progress, or a child before its exec, keeps the previous listener open for a moment.
        wait_until("the proxy's port is free", || {
            socket = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
            socket.is_some()
        });
        let socket = socket.expect("the wait has ended");
        socket.set_nonblocking(true).expect("a listener that can be polled");
        self.change(|state| state.listeners.push(Listener { member, socket, target_port }));
    }

    /// Lets the kernel refuse connections to a member, as it does without a proxy when the process has ended.
    pub(super) fn stop_listening(&self, member: usize) {
        self.change(|state| state.listeners.retain(|listener| listener.member != member));
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        change(state);
        state.connections.iter_mut().for_each(|it| it.routes = state.routes.of(it.dialler, it.target));
        drop(guard);
        (&self.waker).write_all(&[0]).expect("the proxy's thread runs");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // An error only means that the thread has ended already.
        drop(self.waker.shutdown(Shutdown::Both));
        let has_panicked = self.thread.take().is_some_and(|thread| thread.join().is_err());
        assert!(!has_panicked || thread::panicking(), "the proxy's thread has panicked");
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(|e| e.into_inner())
}

fn serve(state: &Mutex<State>, mut woken: &UnixStream) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let mut interest = Interest::default();
        interest.add(woken, libc::POLLIN);
        lock(state).register(&mut interest);
        let ready = interest.wait();
        if ready.contains(&woken.as_raw_fd()) && matches!(woken.read(&mut buffer), Ok(0)) {
            return;
        }
        // The state may have changed during the wait. All sockets are non-blocking, so stale readiness is harmless.
        lock(state).advance(&ready, &mut buffer);
    }
}

/// The arguments of one `poll`.
#[derive(Default)]
struct Interest {
    fds: Vec<libc::pollfd>,
    deadline: Option<Instant>,
}

impl Interest {
    fn add(&mut self, socket: &impl AsRawFd, events: libc::c_short) {
        self.fds.push(libc::pollfd { fd: socket.as_raw_fd(), events, revents: 0 });
    }

    fn wait(mut self) -> Vec<RawFd> {
        let timeout_ms = self.deadline.map_or(-1, |at| (at - Instant::now()).as_millis() as libc::c_int + 1);
        // SAFETY: the pointer and the count are those of one vector, alive during the call.
        unsafe { libc::poll(self.fds.as_mut_ptr(), self.fds.len() as libc::nfds_t, timeout_ms) };
        self.fds.iter().filter(|fd| fd.revents != 0).map(|fd| fd.fd).collect()
    }
}

#[derive(Default)]
struct Routes(HashMap<(usize, usize), Route>);

impl Routes {
    /// Returns the routes of a connection: from the dialler, and back.
    fn of(&self, dialler: Option<usize>, target: usize) -> [Route; 2] {
        let Some(dialler) = dialler else { return [Route::Open; 2] };
        [(dialler, target), (target, dialler)].map(|pair| self.0.get(&pair).copied().unwrap_or(Route::Open))
    }
}

#[derive(Default)]
struct State {
    routes: Routes,
    listeners: Vec<Listener>,
    connections: Vec<Connection>,
}

impl State {
    fn register(&self, interest: &mut Interest) {
        for listener in &self.listeners {
            interest.add(&listener.socket, libc::POLLIN);
        }
        for connection in &self.connections {
            for (side, route) in connection.routes.into_iter().enumerate() {
                if route != Route::Blackholed {
                    connection.pipes[side].register(&connection.sockets[side], &connection.sockets[1 - side], interest);
                }
            }
        }
    }

    fn advance(&mut self, ready: &[RawFd], buffer: &mut [u8]) {
        for listener in self.listeners.iter().filter(|listener| ready.contains(&listener.socket.as_raw_fd())) {
            self.connections.extend(listener.accept(&self.routes));
        }
        for Connection { routes, sockets, pipes, .. } in &mut self.connections {
            for (side, route) in routes.iter().copied().enumerate() {
                let delay = match route {
                    Route::Blackholed => continue,
                    Route::Delayed(delay) => delay,
                    Route::Open | Route::Refused => Duration::ZERO,
                };
                if ready.contains(&sockets[side].as_raw_fd()) {
                    pipes[side].receive(&sockets[side], delay, buffer);
                }
                pipes[side].deliver(&sockets[1 - side]);
            }
        }
        self.connections.retain(|connection| !connection.pipes.iter().all(Pipe::is_finished));
    }

    fn reset(&mut self, is_affected: impl Fn(&Connection) -> bool) {
        for connection in self.connections.extract_if(.., |connection| is_affected(connection)) {
            connection.sockets.iter().for_each(reset_on_close);
        }
    }
}

fn reset_on_close(socket: &TcpStream) {
    SockRef::from(socket).set_linger(Some(Duration::ZERO)).expect("SO_LINGER on an open socket");
}

struct Listener {
    member: usize,
    socket: TcpListener,
    target_port: u16,
}

impl Listener {
    fn accept(&self, routes: &Routes) -> Option<Connection> {
        let (incoming, source) = self.socket.accept().ok()?;
        let dialler = member_at(source.ip());
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, self.target_port));
        let routes = routes.of(dialler, self.member);
        let is_refused = routes[0] == Route::Refused;
        let outgoing = if is_refused { None } else { TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).ok() };
        let Some(outgoing) = outgoing else {
            reset_on_close(&incoming);
            return None;
        };
        let sockets = [incoming, outgoing];
        for socket in &sockets {
            socket.set_nonblocking(true).and_then(|()| socket.set_nodelay(true)).ok()?;
        }
        Some(Connection { dialler, target: self.member, routes, sockets, pipes: Default::default() })
    }
}

struct Connection {
    dialler: Option<usize>,
    target: usize,
    /// From the dialler, and back.
    routes: [Route; 2],
    /// The dialler's side, then the target's.
    sockets: [TcpStream; 2],
    /// `pipes[n]` carries what `sockets[n]` has received.
    pipes: [Pipe; 2],
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Undelivered bytes and when they are due. An empty chunk is the end of the stream.
    chunks: VecDeque<(Instant, Vec<u8>)>,
    has_ended: bool,
}

impl Pipe {
    fn is_finished(&self) -> bool {
        self.has_ended && self.chunks.is_empty()
    }

    fn can_receive(&self) -> bool {
        !self.has_ended && self.chunks.len() < MAX_CHUNKS
    }

    fn register(&self, from: &TcpStream, to: &TcpStream, interest: &mut Interest) {
        if self.can_receive() {
            interest.add(from, libc::POLLIN);
        }
        match self.chunks.front() {
            Some(&(due, _)) if due <= Instant::now() => interest.add(to, libc::POLLOUT),
            Some(&(due, _)) => interest.deadline = Some(interest.deadline.map_or(due, |other| other.min(due))),
            None => {}
        }
    }

    fn receive(&mut self, mut from: &TcpStream, delay: Duration, buffer: &mut [u8]) {
        if !self.can_receive() {
            return;
        }
        let len = match from.read(buffer) {
            Err(e) if e.kind() == ErrorKind::WouldBlock => return,
            result => result.unwrap_or(0),
        };
        self.has_ended = len == 0;
        self.chunks.push_back((Instant::now() + delay, buffer[..len].to_vec()));
    }

    fn deliver(&mut self, mut to: &TcpStream) {
        while let Some((_, bytes)) = self.chunks.front_mut().filter(|(due, _)| *due <= Instant::now()) {
            if bytes.is_empty() {
                // An error only means that the receiver has closed already.
                drop(to.shutdown(Shutdown::Write));
            } else {
                match to.write(bytes) {
                    Ok(written) => drop(bytes.drain(..written)),
                    Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                    // The sender notices through the opposite direction, which may be blackholed.
                    Err(_) => bytes.clear(),
                }
            }
            if bytes.is_empty() {
                self.chunks.pop_front();
            }
        }
    }
}
