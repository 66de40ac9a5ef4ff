//! Hands connections over to the control executor when they become replicas or links between members, or import
//! migrating slots.
//!
//! A connection is handed over once nothing is in flight: all its replies are sent and its receive has ended. Any input
//! after the PSYNC is passed along. `ClientTable::hand_over` starts the handover.

use crate::commands::{Handler, Server};
use crate::runtime::CONTROL;
use crate::session::client::{Client, Connection};
use crate::shard::{Env, Handover, HandoverPeer, Message, ShardIo};

/// Returns whether a client awaiting handover has no I/O in flight.
#[inline]
pub(super) fn is_ready(io: &mut ShardIo, client: &Client) -> bool {
    client.replica_handover.is_some() && client.output_bytes() == 0 && !io.is_receiving(client.socket)
}

/// Passes a drained connection to the control executor.
pub(super) fn finish(env: &Env, io: &mut ShardIo, connection: Connection) {
    let Connection { mut input, client } = connection;
    let (Some(pending), Some(connection)) = (client.replica_handover, io.detach(client.socket)) else { return };
    let (request, capabilities) = *pending;
    let handler = env.commands.lookup(&request.args()).map(|id| env.commands.get(id).handler);
    let handover = Handover {
        peer: match handler {
            Some(Handler::Server(Server::SlotMigration)) => HandoverPeer::SlotSource,
            Some(Handler::Server(Server::ReplConf)) => HandoverPeer::Member,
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
        rest: std::mem::take(&mut input.bytes).to_vec(),
    };
    io.post(CONTROL, Message::Handover(Box::new(handover)));
}
