//! Accepting connections: `maxclients`, `protected-mode` (DENIED), and the choice of the shard that serves a new
//! client. `shard/rebalance/client_moves.rs` may move the client later.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use super::listeners::{self, Listener};
use super::reserve;
use super::tls::begin_handshake;
use crate::acl::Users;
use crate::config::Config;
use crate::net::{self, Endpoints};
use crate::observe::stats::Counters;
use crate::session::Session;
use crate::session::client::{Client, Connection, Input};
use crate::session::upstream::Purpose;
use crate::shard::{Arrival, Env, Message, Shard, ShardIo};

pub(crate) const MAX_CLIENTS_ERROR_REPLY: &[u8] = b"-ERR max number of clients reached\r\n";
pub(crate) const PROTECTED_MODE_ERROR_REPLY: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";

/// Refuses a new connection or assigns it to a shard. Returns the connection if this shard was chosen to serve it.
fn accept(env: &Env, users: &Users, counters: &mut Counters, io: &mut ShardIo, arrival: Arrival) -> Option<Arrival> {
    let Arrival { fd, ends, listener, path } = arrival;
    let is_plain = !listeners::uses_tls(listener, &env.config);
    // A client of a per-shard port has chosen its shard. Any other goes to the shard with the fewest clients.
    let target = if listener == Listener::Shard { env.id } else { shard_with_fewest_clients(env) };
    if !env.shared.try_add_client(target, env.config.maxclients as usize) {
        if !is_refused_by_protected_mode(&env.config, users, &ends)
            && let Some(listener) = reserve::admit(env, listener)
        {
            return send_to_shard(env, io, 0, Arrival { fd, ends, listener, path });
        }
        counters.connections_rejected += 1;
        // A TLS client gets the error only through the reserve, which bounds the handshakes.
        if is_plain {
            net::refuse(fd, MAX_CLIENTS_ERROR_REPLY);
        }
        return None;
    }
    // A TLS client gets the error after its handshake.
    if is_plain && is_refused_by_protected_mode(&env.config, users, &ends) {
        env.shared.remove_client(target);
        counters.connections_rejected += 1;
        net::refuse(fd, PROTECTED_MODE_ERROR_REPLY);
        return None;
    }
    send_to_shard(env, io, target, Arrival { fd, ends, listener, path })
}

/// Assigns a connection to a shard regardless of `maxclients`. Returns the connection if this shard was chosen.
pub(super) fn assign_to_shard(env: &Env, io: &mut ShardIo, arrival: Arrival) -> Option<Arrival> {
    let target = shard_with_fewest_clients(env);
    env.shared.add_client(target);
    send_to_shard(env, io, target, arrival)
}

/// Sends a counted connection to the shard `target`, or returns it if that is this shard.
fn send_to_shard(env: &Env, io: &mut ShardIo, target: usize, arrival: Arrival) -> Option<Arrival> {
    if target == env.id {
        Some(arrival)
    } else {
        io.post(target, Message::Connection(Box::new(arrival)));
        None
    }
}

/// Returns whether protected mode refuses a connection.
pub(crate) fn is_refused_by_protected_mode(config: &Config, users: &Users, ends: &Endpoints) -> bool {
    let is_remote = |ip: IpAddr| !ip.to_canonical().is_loopback();
    config.protected_mode
        && users.default_user().takes_any_password()
        && ends.peer.is_some_and(|peer| is_remote(peer.ip()))
}

/// Returns the active shard with the fewest clients, preferring this one in a tie.
fn shard_with_fewest_clients(env: &Env) -> usize {
    let count = |shard: usize| env.shared.of(shard).clients.load(Ordering::Relaxed);
    let active = env.shared.active_shards();
    let avoided = env.shared.shards.avoided.load(Ordering::Relaxed);
    (0..active)
        .min_by_key(|shard| (env.is_slow(*shard), *shard == avoided, count(*shard), *shard != env.id))
        .unwrap_or(env.id)
}

impl Env {
    /// Returns whether this is the first active shard that is not slow.
    pub(in crate::shard) fn accepts_for_slow_shards(&self) -> bool {
        self.id < self.shared.active_shards() && (0..self.id).all(|shard| self.is_slow(shard))
    }
}

impl Shard {
    /// Refuses a new connection, or starts serving it on this shard or another.
    pub(in crate::shard) fn accept(&mut self, io: &mut ShardIo, arrival: Arrival) {
        if let Some(arrival) = accept(&self.env, &self.access.users, &mut self.metrics.stats.counters, io, arrival) {
            self.on_arrival(io, arrival);
        }
    }

    /// Accepts the connections that wait at the listeners of slow shards, if that is this shard's job.
    #[cold]
    pub(in crate::shard) fn accept_for_slow_shards(&mut self, io: &mut ShardIo) {
        if !self.env.accepts_for_slow_shards() || self.env.shared.process.stopping.load(Ordering::Relaxed) {
            return;
        }
        let of_slow = self.env.slow_shards().filter_map(|(shard, _)| self.env.shared.of(shard).listeners.get());
        let is_shared = |token| Listener::from(token) != Listener::Shard;
        let waiting: Vec<_> = of_slow.flat_map(|listeners| listeners.accept(is_shared)).collect();
        for (listener, fd) in waiting {
            self.accept(io, Arrival::accepted(fd, listener.into()));
        }
    }

    /// Starts serving a connection that is already included in this shard's client count, or enters the reserve.
    pub(crate) fn on_arrival(&mut self, io: &mut ShardIo, arrival: Arrival) {
        let Arrival { fd, ends, listener, path } = arrival;
        // A client of the primary port must not stay on a member that has lost the role while it was on its way.
        let needs_primary = matches!(listener, Listener::Primary | Listener::Forwarded);
        if needs_primary && !self.failover.is_gateway(&self.env) {
            return self.env.shared.remove_client(self.env.id);
        }
        let is_reserved = matches!(listener, Listener::Reserve | Listener::ReserveTls);
        self.metrics.stats.counters.connections_received += u64::from(!is_reserved);
        let socket = io.attach(fd.into());
        let id = self.env.shared.clients.next_id.fetch_add(1, Ordering::Relaxed);
        let unix_path = (listener == Listener::Unix).then(|| self.env.config.unixsocket.display().to_string());
        let session = Session::new(&self.access.users).reserved_if(is_reserved);
        let mut client = Client::new(id, socket, ends, unix_path, session, self.env.now.steady_ms);
        client.identity.path = path;
        let purpose = if needs_primary {
            Purpose::Primary
        } else {
            self.failover.purpose_of_new_client(&self.env, &self.replication)
        };
        self.failover.set_purpose(&self.env, &mut client, purpose);
        client.placement.pinned.set(is_reserved || matches!(listener, Listener::Shard | Listener::InProcess));
        self.client_memory.admit(&mut client);
        self.clients.insert(Box::new(Connection { input: Input::default(), client }));
        if !listeners::uses_tls(listener, &self.env.config) {
            io.start_receiving(socket);
        } else if let Err(error) = begin_handshake(&self.env.config, io, socket) {
            self.fail_tls(io, socket, error);
        }
        if is_reserved {
            self.enter_reserve(io, socket);
        }
    }
}
