//! Hands connections over to the control executor when they become replicas or import migrating slots.
//!
//! A connection is handed over once nothing is in flight: all its replies are sent and its receive has ended. Any input
//! after the PSYNC is passed along.

use crate::commands::{Handler, Server};
use crate::runtime::{REPLICATION, SocketId};
use crate::session::client::{Client, Connection, HeldBackOn, PauseReason};
use crate::shard::mesh::backpressure;
use crate::shard::{Handover, Message, Shard, ShardIo};

impl Shard {
    /// Returns whether a client awaiting handover has no I/O in flight.
    pub(super) fn is_ready_for_handover(&self, io: &mut ShardIo, client: &Client) -> bool {
        client.replica_handover.is_some() && client.output_bytes() == 0 && !io.is_receiving(client.socket)
    }

    /// Passes a drained connection to the control executor.
    pub(super) fn finish_handover(&mut self, io: &mut ShardIo, socket: SocketId) {
        let Some(connection) = self.remove_connection(io, socket) else { return };
        let Connection { mut input, client } = *connection;
        let (Some(leaves), Some(connection)) = (client.replica_handover, io.detach(socket)) else { return };
        let (request, capabilities) = *leaves;
        let handler = self.env.commands.lookup(&request.args()).map(|id| self.env.commands.get(id).handler);
        let handover = Handover {
            imports_slots: matches!(handler, Some(Handler::Server(Server::SlotMigration))),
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
        io.post(REPLICATION, Message::Handover(Box::new(handover)));
    }

    /// Removes a connection and every reference to it on this shard.
    pub(in crate::shard) fn remove_connection(
        &mut self,
        io: &mut ShardIo,
        socket: SocketId,
    ) -> Option<Box<Connection>> {
        let mut connection = self.clients.remove(socket)?;
        self.end_waiting(io, &mut connection.client);
        if let Some(number) = connection.client.block.transaction {
            self.cancel_transaction(io, number, socket);
        }
        if connection.client.output.held_back != HeldBackOn::Nowhere {
            connection.client.paused_by.remove(PauseReason::OUTPUT);
            backpressure::regulate_remote_commands(&self.env, io, &mut connection.client);
        }
        self.unwatch(io, &mut connection.client);
        self.stop_tracking(io, &mut connection.client);
        if !connection.client.session.modes.from_primary {
            self.env.shared.remove_client(self.env.id);
        }
        self.stop_monitor(io, &mut connection.client);
        if connection.client.subscribed {
            self.unsubscribe_all(io, socket);
        }
        Some(connection)
    }
}
