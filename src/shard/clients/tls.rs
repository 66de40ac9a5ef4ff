//! Clients of a TLS port. Each counts as a client from its arrival, so `maxclients` also bounds the handshakes in
//! progress. With `tls-auth-clients-user`, the client's certificate logs it in. `net/tls/verify.rs` verifies the
//! certificate.

use std::fmt::Display;
use std::io;

use tracing::warn;

use super::accepting::{PROTECTED_MODE_ERROR_REPLY, is_refused_by_protected_mode};
use super::reserve::refuse_reserved;
use crate::acl::Users;
use crate::commands::Error;
use crate::config::{Config, TlsUserField};
use crate::net::tls;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::session::{Routing, Session};
use crate::shard::server::log_in_as;
use crate::shard::{Shard, ShardIo};

/// Starts the server's side of the TLS handshake on a new connection.
pub(super) fn begin_handshake(config: &Config, io: &mut ShardIo, socket: SocketId) -> io::Result<()> {
    let context =
        config.tls.as_ref().ok_or_else(|| io::Error::other("TLS is turned off (see 'tls-port' and 'tls-cluster')"))?;
    io.accept_handshake(socket, context.accept()?);
    Ok(())
}

/// Ends a client whose connection is near its limit of records, after the replies to the commands that have taken
/// effect. A blocked command has not. Returns whether the client needs a flush.
pub(super) fn end_if_worn_out(io: &mut ShardIo, client: &mut Client) -> bool {
    if !io.is_worn_out(client.socket) || client.paused_by.has(PauseReason::ENDING) {
        return false;
    }
    warn!(
        "Closing the client {}, because its TLS 1.2 connection has sent as many records as its keys allow. Use TLS 1.3 \
         or a ChaCha20 cipher to avoid this.",
        client.address()
    );
    client.paused_by.add(PauseReason::ENDING);
    true
}

/// Returns the user name that `tls-auth-clients-user` selects from a certificate. Among several URIs, prefers the
/// first that names an enabled user.
pub(crate) fn user_named_by(config: &Config, users: &Users, certificate: &[u8]) -> Option<Vec<u8>> {
    match config.tls_auth_clients_user {
        TlsUserField::Off => None,
        TlsUserField::CommonName => tls::common_name(certificate),
        TlsUserField::Uri => {
            let names = tls::uri_names(certificate);
            let is_user = |name: &&Vec<u8>| users.get(name).is_some_and(|user| user.is_enabled());
            names.iter().find(is_user).or(names.first()).cloned()
        }
    }
}

impl Shard {
    /// Starts receiving the client's commands after its TLS handshake.
    pub(in crate::shard) fn on_handshake_done(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.serve(io, socket, |shard, io, connection| {
            let client = &mut connection.client;
            let config = &shard.env.config;
            let users = &shard.access.users;
            client.routing = client.routing.with(Routing::TLS, true);
            // If a password was set during the handshake, protected mode is off, so the client must be asked for that
            // password. Start a fresh session.
            client.session = Session::new(users).reserved_if(client.session.is_reserved());
            if is_refused_by_protected_mode(config, users, &client.identity.ends) {
                shard.metrics.stats.counters.connections_rejected += 1;
                let text = String::from_utf8_lossy(PROTECTED_MODE_ERROR_REPLY[1..].trim_ascii_end());
                shard.clients.end_with_error(&mut shard.metrics.stats, client, &Error::with(text.into_owned()));
            } else if client.session.is_reserved() && (config.group.is_none() || config.replication_tls().is_none()) {
                // No member connects with TLS, so the first command need not be awaited.
                refuse_reserved(&mut shard.clients, &mut shard.metrics.stats, client);
            } else if let Some(user) = io.peer_certificate(socket).and_then(|der| user_named_by(config, users, der)) {
                // If the certificate names no usable user, the client stays connected and may still use AUTH.
                log_in_as(&mut shard.authorizer(), client, &user);
            }
        });
    }

    /// Logs the reason and closes the connection.
    #[cold]
    pub(in crate::shard) fn fail_tls(&mut self, io: &mut ShardIo, socket: SocketId, reason: impl Display) {
        tls::log_failure(self.clients.get(socket).and_then(|client| client.identity.ends.peer), reason);
        self.close(io, socket);
    }
}
