//! Subscriptions that wait for a round trip to the live shards. `shard/server/pubsub.rs` drives the waiting.
//!
//! The SUBSCRIBE and PSUBSCRIBE commands of all clients of a shard queue here, and share one round trip. Each has a
//! place in its client's reply queue, whose limits therefore bound this queue.

use bytes::Bytes;

use super::PubSub;
use crate::pubsub::Kind;
use crate::resp::{Mark, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::Env;

#[derive(Default)]
pub(super) struct Unconfirmed {
    /// The commands for the next round.
    queued: Vec<QueuedCommand>,
    /// Whether a task runs rounds.
    has_task: bool,
}

struct QueuedCommand {
    socket: SocketId,
    /// Position in the client's reply queue.
    sequence: u32,
    kind: Kind,
    names: Vec<Bytes>,
}

/// The commands that share one round trip.
pub(crate) struct Round(Vec<QueuedCommand>);

impl PubSub {
    /// Subscribes a client after the round trip, and writes the confirmations. Ends the client if its user has lost a
    /// permission meanwhile, as that change did with the existing subscribers.
    pub(crate) fn confirm(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        client: &mut Client,
        kind: Kind,
        names: &[Bytes],
        out: &mut Out,
    ) {
        self.subscribe(env, client, kind, names, out);
        let user = client.session.restricted_user();
        if user.is_some_and(|user| !names.iter().all(|name| user.may_stay_subscribed(kind, name))) {
            clients.end(client);
        }
    }

    /// Queues a command for the next round. Returns whether the caller must start the task that runs the rounds.
    pub(crate) fn queue_subscribe(&mut self, env: &Env, client: &mut Client, kind: Kind, names: Vec<Bytes>) -> bool {
        let sequence = client.output.replies.wait_for_publish(env.id, false);
        client.output.replies.add_request_bytes(names.iter().map(|name| size_of::<Bytes>() + name.len()).sum());
        client.is_subscribing = true;
        let command = QueuedCommand { socket: client.socket, sequence, kind, names };
        self.unconfirmed.queued.push(command);
        !std::mem::replace(&mut self.unconfirmed.has_task, true)
    }

    /// Takes the queued commands. If there are none, the task must end.
    pub(crate) fn begin_round(&mut self) -> Option<Round> {
        let commands = std::mem::take(&mut self.unconfirmed.queued);
        self.unconfirmed.has_task = !commands.is_empty();
        self.unconfirmed.has_task.then_some(Round(commands))
    }

    /// Adds and confirms the subscriptions of a round, after its round trip.
    pub(crate) fn end_round(&mut self, env: &Env, clients: &mut ClientTable, round: Round) {
        let mut out = Out::default();
        for QueuedCommand { socket, sequence, kind, names } in round.0 {
            clients.with_client(socket, |clients, client| {
                out.clear();
                self.confirm(env, clients, client, kind, &names, &mut out);
                clients.ensure_output_buffer(client);
                let output = &mut client.output;
                output.replies.answer(sequence, &out, Mark::default()..out.end(), &mut output.ready);
                client.is_subscribing = !output.replies.is_empty();
                clients.on_remote_reply(&env.commands, client);
            });
        }
    }
}
