//! Opens TCP and UNIX listening sockets, and detects addresses that other processes use.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};

/// A failure to open a listener. Its message suggests a fix.
#[derive(Debug)]
pub(crate) struct ListenError {
    pub at: String,
    pub error: io::Error,
}

impl ListenError {
    /// Returns whether this host lacks the address or its address family.
    pub(crate) fn is_missing_address(&self) -> bool {
        matches!(
            self.error.raw_os_error(),
            Some(
                libc::EADDRNOTAVAIL
                    | libc::EAFNOSUPPORT
                    | libc::EPROTONOSUPPORT
                    | libc::ENOPROTOOPT
                    | libc::EPFNOSUPPORT
            )
        )
    }
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hint = match self.error.kind() {
            io::ErrorKind::AddrInUse => ": another process listens there; stop it or choose another 'port'",
            io::ErrorKind::AddrNotAvailable => {
                ": this host has no such address; correct 'bind', or prefix it with '-' to make it optional"
            }
            io::ErrorKind::PermissionDenied => ": not permitted; ports below 1024 need CAP_NET_BIND_SERVICE",
            _ => "",
        };
        write!(f, "Could not create server listening socket {}: {}{hint}", self.at, self.error)
    }
}

impl std::error::Error for ListenError {}

/// Opens a TCP listener that shares its port with the listeners of the other shards.
pub(crate) fn listen_tcp(address: SocketAddr, backlog: i32, keepalive: Duration) -> Result<OwnedFd, ListenError> {
    let open = || -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), Some(Protocol::TCP))?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        super::prepare_tcp(&socket, keepalive);
        socket.bind(&address.into())?;
        socket.listen(backlog)?;
        Ok(socket.into())
    };
    open().map_err(|error| ListenError { at: address.to_string(), error })
}

/// A TCP listener that this process owns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnListener {
    pub address: SocketAddr,
    /// The inode that identifies the socket in /proc.
    inode: u64,
}

impl OwnListener {
    /// Identifies the listener `fd`. Returns `None` for a UNIX socket.
    pub(crate) fn of(fd: BorrowedFd<'_>) -> io::Result<Option<OwnListener>> {
        let Some(address) = SockRef::from(&fd).local_addr()?.as_socket() else { return Ok(None) };
        let inode = File::from(fd.try_clone_to_owned()?).metadata()?.ino();
        Ok(Some(OwnListener { address, inode }))
    }
}

/// Fails if another process keeps listening on `address` for longer than `timeout`. `held` lists this process's own
/// listeners.
///
/// The shards of a node share a port, so the kernel alone would let a second node bind it too. The timeout covers a
/// killed process, whose listeners close shortly after it exits.
pub(crate) fn check_address_is_free(
    address: SocketAddr,
    held: &[OwnListener],
    timeout: Duration,
) -> Result<(), ListenError> {
    const PAUSE: Duration = Duration::from_millis(10);
    let deadline = Instant::now() + timeout;
    loop {
        let probed = match try_exclusive_bind(address) {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && held.iter().any(|own| addresses_overlap(own.address, address)) =>
            {
                check_no_foreign_listener(address, held, error)
            }
            probed => probed.map(drop),
        };
        match probed {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                thread::sleep(PAUSE);
            }
            result => return result.map_err(|error| ListenError { at: address.to_string(), error }),
        }
    }
}

/// Returns whether one listener would receive connections for the other's address.
pub(crate) fn addresses_overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let same_ip = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && one.is_ipv4() == other.is_ipv4() && same_ip
}

/// Fails with `in_use` if another process listens on an overlapping address.
fn check_no_foreign_listener(address: SocketAddr, held: &[OwnListener], in_use: io::Error) -> io::Result<()> {
    let table = File::open(if address.is_ipv4() { "/proc/self/net/tcp" } else { "/proc/self/net/tcp6" })?;
    for line in BufReader::new(table).lines().skip(1) {
        // The kernel lists listening sockets first, so stop at the first other socket.
        let Some((at, inode)) = parse_proc_net_listener(&line?) else { break };
        if addresses_overlap(at, address) && held.iter().all(|own| own.inode != inode) {
            return Err(in_use);
        }
    }
    Ok(())
}

/// Returns the address and inode from a line of /proc/net/tcp or tcp6, if the line describes a listener.
fn parse_proc_net_listener(line: &str) -> Option<(SocketAddr, u64)> {
    const LISTEN: &str = "0A";
    let mut fields = line.split_ascii_whitespace();
    let (ip, port) = fields.nth(1)?.split_once(':')?;
    let is_listener = fields.nth(1)? == LISTEN;
    let inode = fields.nth(5)?.parse().ok()?;
    // The address is printed as 32-bit words in native byte order.
    let word = |at: usize| u32::from_str_radix(ip.get(at * 8..at * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        _ => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            IpAddr::from(<[u8; 16]>::try_from(words.as_flattened()).ok()?)
        }
    };
    is_listener.then_some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), inode))
}

/// Binds a socket, which fails if another listens there. It does not listen, since closing it would reset early clients.
fn try_exclusive_bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Returns whether a process listens at `path`, even if it is too busy to accept.
fn has_unix_listener(path: &Path) -> io::Result<bool> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec().nonblocking(), None)?;
    // `WouldBlock` means that a listener exists but its accept queue is full.
    let is_full = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
    Ok(socket.connect(&SockAddr::unix(path)?).map_or_else(is_full, |()| true))
}

/// Opens a UNIX listener; a stale socket file is replaced.
pub(crate) fn listen_unix(
    path: &Path,
    permissions: u32,
    group: Option<u32>,
    backlog: i32,
) -> Result<OwnedFd, ListenError> {
    let open = || -> io::Result<OwnedFd> {
        if !has_unix_listener(path)? {
            match std::fs::remove_file(path) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec(), None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        // Set the group and the permissions before any client can connect.
        if let Some(group) = group {
            std::os::unix::fs::chown(path, None, Some(group)).map_err(|error| {
                io::Error::new(error.kind(), format!("it cannot be given to 'unixsocketgroup': {error}"))
            })?;
        }
        if permissions != 0 {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(permissions))?;
        }
        socket.listen(backlog)?;
        Ok(socket.into())
    };
    open().map_err(|error| ListenError { at: path.display().to_string(), error })
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn listeners_are_parsed_from_proc_net_lines() {
        let rest = "00000000:00000000 00:00000000 00000000     0        0 4711 1 0000000000000000 100 0 0 10 0";
        let ipv6 =
            format!("   0: 00000000000000000000000001000000:18EB 00000000000000000000000000000000:0000 0A {rest}");
        assert_eq!(parse_proc_net_listener(&ipv6), Some(("[::1]:6379".parse().unwrap(), 4711)));
        let ipv4 = format!("  12: 0100007F:18EB 00000000:0000 0A {rest}");
        assert_eq!(parse_proc_net_listener(&ipv4), Some(("127.0.0.1:6379".parse().unwrap(), 4711)));
        assert_eq!(parse_proc_net_listener(&ipv4.replace(" 0A ", " 01 ")), None, "a connection");
    }

    #[test]
    fn a_unix_socket_with_a_full_accept_queue_is_not_treated_as_stale() {
        let path = std::env::temp_dir().join(format!("basalt-listen-{}", std::process::id()));
        let busy = listen_unix(&path, 0o600, None, 0).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let _waits = std::os::unix::net::UnixStream::connect(&path).unwrap();
        let error = listen_unix(&path, 0, None, 1).unwrap_err();
        assert_eq!(error.error.kind(), io::ErrorKind::AddrInUse);
        drop(busy);
        drop(listen_unix(&path, 0, None, 1).unwrap());
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn the_check_of_an_address_accepts_no_client() {
        assert!(!try_exclusive_bind("127.0.0.1:0".parse().unwrap()).unwrap().is_listener().unwrap());
    }

    #[test]
    fn only_listeners_of_other_processes_conflict() {
        let [all, one] = ["0.0.0.0:0", "127.0.0.1:0"].map(|address| address.parse::<SocketAddr>().unwrap());
        let own = listen_tcp(one, 1, Duration::ZERO).unwrap();
        let held = OwnListener::of(own.as_fd()).unwrap().unwrap();
        let all = SocketAddr::new(all.ip(), held.address.port());
        check_address_is_free(all, &[held], Duration::ZERO).unwrap();
        // Simulates another process that shares the port: this listener is not in `held`.
        let _other = listen_tcp(held.address, 1, Duration::ZERO).unwrap();
        let error = check_address_is_free(all, &[held], Duration::ZERO).unwrap_err();
        assert_eq!(error.error.kind(), io::ErrorKind::AddrInUse);
    }
}
