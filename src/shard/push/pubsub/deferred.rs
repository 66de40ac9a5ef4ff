//! Messages for a client whose own command is running. They are held back, so that none is written inside a reply.

use super::{PubSub, index, push_message};
use crate::resp::Out;
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::session::table::ClientTable;
use crate::shard::Env;

/// The messages held back for each client, encoded in both RESP2 and RESP3. Empty while no command is running.
#[derive(Default)]
pub(super) struct DeferredMessages(Vec<(SocketId, [Out; 2])>);

impl DeferredMessages {
    /// Returns a client's held messages, indexed by protocol.
    pub(super) fn of(&mut self, client: SocketId) -> &mut [Out; 2] {
        let at = self.0.iter().position(|(socket, _)| *socket == client).unwrap_or_else(|| {
            self.0.push((client, Default::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }
}

impl PubSub {
    /// Defers a message for the running client until after its command's reply.
    pub(crate) fn defer_for(&mut self, client: &Client, message: &Out) {
        self.deferred.of(client.socket)[index(client.session.proto)].append(message);
    }

    /// Takes the messages deferred for the running client.
    #[inline]
    pub(crate) fn take_deferred(&mut self, client: &Client) -> Option<Out> {
        let at = self.deferred.0.iter().position(|(socket, _)| *socket == client.socket)?;
        let (_, mut messages) = self.deferred.0.swap_remove(at);
        Some(std::mem::take(&mut messages[index(client.session.proto)]))
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.0.is_empty()
    }

    /// Writes the messages that a client received during its own command, placing them after that command's reply.
    /// Inside a MULTI block the messages stay deferred.
    #[inline]
    pub(crate) fn flush_deferred(&mut self, clients: &mut ClientTable, client: &mut Client) {
        if self.has_deferred() && !client.output.muted && !client.session.modes.in_block {
            self.write_deferred(clients, client);
        }
    }

    #[cold]
    fn write_deferred(&mut self, clients: &mut ClientTable, client: &mut Client) {
        let Some(messages) = self.take_deferred(client) else { return };
        client.output.hold |= Hold::PUSH;
        clients.write(client, |output| output.append(&messages));
    }

    /// Delivers all deferred messages. Runs at the end of the tick, when no command is running.
    #[cold]
    pub(crate) fn flush_all_deferred(&mut self, env: &Env, clients: &mut ClientTable) {
        for (socket, messages) in std::mem::take(&mut self.deferred.0) {
            clients.with_client(socket, |clients, client| {
                push_message(env, clients, client, &messages[index(client.session.proto)]);
            });
        }
    }
}
