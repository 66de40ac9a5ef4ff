//! Hands connections over to the control executor when they become replicas or links between members, or
//! migrate slots. A connection on which another member forwards a client starts anew instead.
//!
//! A connection is handed over once nothing is in flight: all its replies are sent and its receive has ended. Any input
//! after the PSYNC is passed along. `ClientTable::hand_over` starts the handover.

use super::listeners::Listener;
use crate::commands::{Handler, Server};
use crate::net::Endpoints;
use crate::runtime::CONTROL;
use crate::session::client::{Client, Connection};
use crate::shard::failover::Failover;
use crate::shard::server::forwarded_peer;
use crate::shard::{Arrival, Env, Handover, HandoverPeer, Message, ShardIo};

/// Returns whether a client awaiting handover has no I/O in flight.
#[inline]
pub(super) fn is_ready(io: &mut ShardIo, client: &Client) -> bool {
    client.replica_handover.is_some() && client.output_bytes() == 0 && !io.is_receiving(client.socket)
}

/// Passes a drained connection to the control executor, or returns it if it now belongs to a forwarded client.
pub(super) fn finish(env: &Env, failover: &Failover, io: &mut ShardIo, connection: Connection) -> Option<Arrival> {
    let Connection { input, mut client } = connection;
    let (pending, mut connection) = client.replica_handover.take().zip(io.detach(client.socket))?;
    let (request, capabilities) = *pending;
    let handler = env.commands.lookup(&request.args()).map(|id| env.commands.get(id).handler);
    if let (Some(Handler::Server(Server::ReplConf)), Some(peer)) = (handler, forwarded_peer(&request.args())) {
        // Nothing of the member's session remains: neither its user, nor its input, nor its TLS session.
        let ends = Endpoints { peer: Some(peer), ..client.identity.ends };
        let is_confirmed = input.is_empty() && connection.send_now(b"+OK\r\n");
        let path = failover.path_through(&client);
        return is_confirmed.then(|| Arrival { fd: connection.into_bare(), ends, listener: Listener::Forwarded, path });
    }
    let handover = Handover {
        peer: match handler {
            Some(Handler::Server(Server::SlotMigration)) => HandoverPeer::SlotSource,
            Some(Handler::Server(Server::Auth)) => HandoverPeer::SlotTarget,
            Some(Handler::Server(Server::ReplConf)) if request.args().is(1, "group-link") => HandoverPeer::Member,
            Some(Handler::Server(Server::ReplConf)) => HandoverPeer::Node,
            _ => HandoverPeer::Replica,
        },
        connection,
        ends: client.identity.ends,
        client_id: client.id,
        name: client.identity.name,
        user: client.session.user().map(|user| user.name().to_owned()),
        connected_ms: client.identity.connected_ms,
        capabilities,
        request,
        rest: input.into_vec(),
    };
    io.post(CONTROL, Message::Handover(Box::new(handover)));
    None
}
