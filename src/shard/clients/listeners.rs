//! The node's listening sockets: the `bind` addresses with `port` and `tls-port`, shared by all shards; one port per
//! shard with `core-endpoints`; and `unixsocket` with `unixsocketperm` and `unixsocketgroup`. Applies `tcp-backlog` and
//! `tcp-keepalive`.
//! Connections are accepted or refused in `accepting.rs`.
//!
//! A configuration change opens missing listeners and closes unwanted ones. The rest are untouched, so clients that
//! connect meanwhile are not refused.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use tracing::warn;

use crate::base::sys;
use crate::config::Config;
use crate::net::{self, ListenError, OwnListener};
use crate::runtime::{Io, tokens};
use crate::shard::ShardIo;

tokens! {
    /// The way in which a connection reaches a shard. Only the first four are sockets.
    pub(crate) enum Listener {
        Tcp,
        Unix,
        /// A shard's own port (`core-endpoints`).
        Shard,
        Tls,
        /// From another thread of the node (`in_process.rs`).
        InProcess,
        /// From `group-primary-port` of this member.
        Primary,
        /// From `group-primary-port` of another member.
        Forwarded,
        /// Beyond `maxclients` (`reserve.rs`).
        Reserve,
        ReserveTls,
    }
}

/// How long start-up waits for a previous process to release an address.
const ADDRESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The listening sockets of one executor, each with its token.
pub(crate) type Listeners = Vec<(u32, OwnedFd)>;

/// The TCP listeners of a configuration.
pub(crate) struct NewListeners {
    /// The newly opened listeners, by shard.
    pub opened: Vec<Listeners>,
    /// All configured addresses, each with its token.
    pub wanted: Vec<(u32, SocketAddr)>,
}

/// Returns the ID of `unixsocketgroup`, if the node has a Unix socket. A number needs no entry in /etc/group.
pub(crate) fn unix_socket_group(config: &Config) -> Result<Option<u32>, String> {
    let name = &config.unixsocketgroup;
    if name.is_empty() || config.unixsocket.is_empty() {
        return Ok(None);
    }
    let failed = |reason: String| format!("The 'unixsocketgroup' {} cannot be used: {reason}.", name.display());
    let named = sys::group_id(name).map_err(|error| failed(error.to_string()))?;
    let id = named.or_else(|| name.to_str()?.parse().ok());
    id.map(Some).ok_or_else(|| failed("there is no such group. Give a name from /etc/group, or a number".to_owned()))
}

/// Opens the node's initial listening sockets and returns them grouped by shard.
pub(crate) fn open(config: &Config, shards: usize) -> Result<Vec<Listeners>, String> {
    let nothing: Vec<_> = (0..shards).map(|_| Vec::new()).collect();
    // Tools that launch many servers match this text to try the next port.
    let aborting = |error: String| format!("{error}. Failed listening on port {}, aborting.", config.main_port());
    let mut listeners = open_tcp(config, &nothing, ADDRESS_RELEASE_TIMEOUT).map_err(aborting)?.opened;
    if !config.unixsocket.is_empty() {
        let backlog = config.tcp_backlog as i32;
        let fd =
            net::listen_unix(Path::new(&config.unixsocket), config.unixsocketperm, unix_socket_group(config)?, backlog)
                .map_err(|error| error.to_string())?;
        listeners[0].push((Listener::Unix.into(), fd));
    }
    if listeners.iter().all(Vec::is_empty) {
        return Err("Configured to not listen anywhere, exiting.".into());
    }
    Ok(listeners)
}

/// Opens listeners on `port` at every `bind` address, for use by a single executor.
pub(crate) fn open_single(config: &Config, port: u16, token: impl Into<u32>) -> Result<Listeners, String> {
    let nothing = [Vec::new()];
    let mut opening = ListenerOpener::new(config, &nothing, ADDRESS_RELEASE_TIMEOUT);
    match opening.open_port(config, port, 0..1, token.into()) {
        Ok(1..) => Ok(opening.new.opened.swap_remove(0)),
        Ok(0) => Err(format!("'bind' names no address of this host. Failed listening on port {port}, aborting.")),
        Err(error) => Err(format!("{error}. Failed listening on port {port}, aborting.")),
    }
}

/// Checks that the shards to be added can open their `core-endpoints` ports.
pub(crate) fn check_shard_ports(config: &Config, shards: Range<usize>) -> Result<(), String> {
    let nothing = [Vec::new()];
    shards.filter(|_| config.core_endpoints).try_for_each(|shard| {
        let mut opening = ListenerOpener::new(config, &nothing, Duration::ZERO);
        opening.open_port(config, shard_port(config, shard)?, 0..1, Listener::Shard.into()).map(drop)
    })
}

/// Returns a shard's TCP listeners, each with its token.
pub(crate) fn held(io: &ShardIo) -> Vec<(u32, OwnListener)> {
    let mut held = Vec::new();
    for (token, fd) in io.listeners() {
        match OwnListener::of(fd) {
            Ok(Some(own)) => held.push((token, own)),
            Ok(None) => {}
            Err(error) => warn!("Failed to read a listener's address: {error}"),
        }
    }
    held
}

/// Opens the TCP listeners of `config` that are missing from `held`, which is indexed by shard.
pub(crate) fn reopen(config: &Config, held: &[Vec<(u32, OwnListener)>]) -> Result<NewListeners, String> {
    // The node is already serving, so do not wait for an address to become free.
    open_tcp(config, held, Duration::ZERO)
}

/// Applies a change of `tcp-keepalive` to an executor's TCP listeners. Their connections inherit it, which saves five
/// system calls each.
pub(crate) fn configure<M>(io: &Io<M>, old: &Config, new: &Config) {
    if new.keepalive() != old.keepalive() {
        for (_, fd) in io.listeners().filter(|(_, fd)| net::endpoints(fd).local.is_some()) {
            net::prepare_tcp(&fd, new.keepalive());
        }
    }
}

/// Whether connections to this kind of listener begin with a TLS handshake.
pub(crate) fn uses_tls(listener: Listener, config: &Config) -> bool {
    match listener {
        Listener::Shard => config.has_tls_core_endpoints(),
        Listener::Primary | Listener::Forwarded => config.replication_tls().is_some(),
        _ => matches!(listener, Listener::Tls | Listener::ReserveTls),
    }
}

/// Starts accepting on `opened`, and closes TCP listeners that are not in `wanted`. Existing connections stay open.
pub(crate) fn replace_listeners(io: &mut ShardIo, opened: Listeners, wanted: &[(u32, SocketAddr)]) {
    for (token, fd) in opened {
        io.listen(token, fd);
    }
    let is_wanted = |token, address| wanted.contains(&(token, address));
    io.retain_listeners(|token, fd| net::endpoints(&fd).local.is_none_or(|address| is_wanted(token, address)));
}

fn open_tcp(config: &Config, held: &[Vec<(u32, OwnListener)>], free_within: Duration) -> Result<NewListeners, String> {
    let shards = held.len();
    let mut opening = ListenerOpener::new(config, held, free_within);
    for (port, token) in [(config.port, Listener::Tcp), (config.tls_port, Listener::Tls)] {
        if port != 0 && !config.bind.is_empty() && opening.open_port(config, port, 0..shards, token.into())? == 0 {
            return Err("Failed listening on any address of 'bind', aborting.".into());
        }
    }
    if config.core_endpoints {
        for shard in 0..shards {
            opening.open_port(config, shard_port(config, shard)?, shard..shard + 1, Listener::Shard.into())?;
        }
    }
    Ok(opening.new)
}

fn shard_port(config: &Config, shard: usize) -> Result<u16, String> {
    config.core_port(shard as u32).ok_or_else(|| {
        format!("core-port-base leaves no port for shard {shard}: ports end at 65535. Choose a lower one.")
    })
}

/// Listeners that are being opened.
struct ListenerOpener<'a> {
    backlog: i32,
    keepalive: Duration,
    free_within: Duration,
    /// The existing listeners, by shard.
    held: &'a [Vec<(u32, OwnListener)>],
    all_held: Vec<OwnListener>,
    new: NewListeners,
}

impl<'a> ListenerOpener<'a> {
    fn new(config: &Config, held: &'a [Vec<(u32, OwnListener)>], free_within: Duration) -> ListenerOpener<'a> {
        ListenerOpener {
            backlog: config.tcp_backlog as i32,
            keepalive: config.keepalive(),
            free_within,
            held,
            all_held: held.iter().flatten().map(|(_, own)| *own).collect(),
            new: NewListeners { opened: held.iter().map(|_| Vec::new()).collect(), wanted: Vec::new() },
        }
    }

    /// Makes the shards in `owners` listen on `port` at every `bind` address. Returns the number of addresses.
    fn open_port(&mut self, config: &Config, port: u16, owners: Range<usize>, token: u32) -> Result<usize, String> {
        let mut listening = 0;
        for host in &config.bind {
            let opened = host
                .resolve(port)
                .map_err(|error| ListenError { at: format!("{host}:{port}"), error })
                .and_then(|address| self.open_address(address, owners.clone(), token));
            match opened {
                Ok(()) => listening += 1,
                Err(error) if host.optional && error.is_missing_address() => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(listening)
    }

    /// Makes the shards in `owners` listen on `address`. Fails if anything else uses the address.
    fn open_address(&mut self, address: SocketAddr, owners: Range<usize>, token: u32) -> Result<(), ListenError> {
        if self.new.wanted.iter().any(|(_, other)| net::addresses_overlap(*other, address)) {
            let error = io::Error::other(
                "the configuration names it twice; correct 'bind', 'port', 'tls-port' or 'core-port-base'",
            );
            return Err(ListenError { at: address.to_string(), error });
        }
        let has = |shard: &usize| self.held[*shard].iter().any(|(of, own)| (*of, own.address) == (token, address));
        let missing: Vec<usize> = owners.filter(|shard| !has(shard)).collect();
        if !missing.is_empty() {
            net::check_address_is_free(address, &self.all_held, self.free_within)?;
        }
        for shard in missing {
            self.new.opened[shard].push((token, net::listen_tcp(address, self.backlog, self.keepalive)?));
        }
        self.new.wanted.push((token, address));
        Ok(())
    }
}
