//! The reserve: connections accepted beyond `maxclients`, because they may come from another member of the group, or
//! need a TLS handshake before they can receive the error.
//!
//! Invariants
//! - Such a connection can only open a link between members. Any other command gets the error of `maxclients`.
//! - It is served by the first shard, and does not count as a client.
//! - A new one displaces the oldest that has sent nothing, so such clients cannot keep a member out.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::listeners::{Listener, uses_tls};
use crate::acl::member;
use crate::commands::Error;
use crate::observe::stats::ShardStats;
use crate::resp::Args;
use crate::runtime::SocketId;
use crate::session::client::{Client, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::limits::{RESERVE_TIMEOUT_MS, RESERVED_CONNECTIONS};
use crate::shard::{Env, Shard, ShardIo};

pub(in crate::shard) const MAX_CLIENTS_ERROR: Error = Error::text("ERR max number of clients reached");

/// The reserved connections, oldest first. Some may have ended.
#[derive(Default)]
pub(crate) struct Reserve(VecDeque<SocketId>);

/// Returns whether a command is one with which a member opens a link to another.
pub(in crate::shard) fn is_link_command(client: &Client, args: &Args<'_>) -> bool {
    let follows_as_member = || client.identity.capabilities.as_ref().is_some_and(|known| known.group_member.is_some());
    [member::AUTH, member::PING].contains(&args.get(0))
        || args.is(0, "auth") && client.identity.has_begun_member_login
        || args.is(0, "replconf")
        || args.is(0, "psync") && follows_as_member()
}

/// Returns the pseudo-listener under which a connection travels to the first shard, if it may enter the reserve.
pub(super) fn admit(env: &Env, listener: Listener) -> Option<Listener> {
    let has_plain_links = env.config.group.is_some() && env.config.replication_tls().is_none();
    let reserved = match listener {
        Listener::Tcp if has_plain_links => Listener::Reserve,
        _ if uses_tls(listener, &env.config) => Listener::ReserveTls,
        _ => return None,
    };
    let add = |count: usize| (count < RESERVED_CONNECTIONS).then_some(count + 1);
    env.shared.clients.entering_reserve.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok().map(|_| reserved)
}

impl Shard {
    pub(super) fn enter_reserve(&mut self, io: &mut ShardIo, socket: SocketId) {
        self.env.shared.clients.entering_reserve.fetch_sub(1, Ordering::Relaxed);
        self.reserve.0.push_back(socket);
        self.trim_reserve(io);
    }

    /// Refuses the reserved connections that are too many or too old.
    pub(super) fn trim_reserve(&mut self, io: &mut ShardIo) {
        self.reserve.0.retain(|socket| self.clients.get(*socket).is_some());
        let is_silent = |socket: &SocketId| self.clients.get(*socket).is_some_and(|c| c.traffic.received_bytes == 0);
        if self.reserve.0.len() > RESERVED_CONNECTIONS
            && let Some(place) = self.reserve.0.iter().take(RESERVED_CONNECTIONS).position(is_silent)
        {
            self.reserve.0.make_contiguous()[..=place].rotate_right(1);
        }
        while let Some(client) = self.reserve.0.front().and_then(|socket| self.clients.get(*socket))
            && (self.reserve.0.len() > RESERVED_CONNECTIONS
                || self.env.now.steady_ms.abs_diff(client.identity.connected_ms) > RESERVE_TIMEOUT_MS)
        {
            let socket = client.socket;
            // The error could wait forever after replies that the client does not read.
            let takes_error = client.traffic.received_bytes == 0 && !io.is_handshaking(socket);
            let is_counted = client.paused_by.has(PauseReason::ENDING);
            self.reserve.0.pop_front();
            if takes_error && !is_counted {
                self.with_connection(socket, |shard, connection| {
                    refuse_reserved(&mut shard.clients, &mut shard.metrics.stats, &mut connection.client)
                });
            } else {
                self.metrics.stats.counters.connections_rejected += u64::from(!is_counted);
                self.close(io, socket);
            }
        }
    }
}

/// Ends a reserved connection with the error of `maxclients`.
#[cold]
pub(in crate::shard) fn refuse_reserved(clients: &mut ClientTable, stats: &mut ShardStats, client: &mut Client) {
    stats.counters.connections_rejected += 1;
    clients.end_with_error(stats, client, &MAX_CLIENTS_ERROR);
}
