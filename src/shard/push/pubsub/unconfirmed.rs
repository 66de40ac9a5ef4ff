//! Subscriptions that wait for the other live shards to count them. `shard/server/pubsub.rs` drives the waiting.
//!
//! The SUBSCRIBE and PSUBSCRIBE commands of all clients of a shard queue here, and share one round trip. Each has a
//! place in its client's reply queue, whose limits therefore bound this queue.

use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashSet;
use slab::Slab;

use super::{PubSub, announce_to_others};
use crate::pubsub::{Change, Kind};
use crate::resp::{Mark, Out};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::{Env, ShardIo};

#[derive(Default)]
pub(super) struct Unconfirmed {
    /// The subscriptions that the other shards count, but this shard's registry does not yet.
    announced: Slab<(Kind, Arc<[Bytes]>)>,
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
    /// The names that were announced for this command: those that add a subscription.
    fresh: Vec<Bytes>,
}

/// Names that were announced ahead of their subscription. Pass it to [`PubSub::end_announcement`].
#[must_use]
pub(crate) struct Announcement(usize);

/// The commands that share one round trip.
pub(crate) struct Round {
    commands: Vec<QueuedCommand>,
    announcements: Vec<Announcement>,
}

impl PubSub {
    /// Returns the subscriptions of this shard that the other live shards count, with one name per subscriber.
    pub(crate) fn announced_names(&self, kind: Kind) -> Arc<[Bytes]> {
        let ahead = self.unconfirmed.announced.iter().filter(|(_, (of, _))| *of == kind);
        self.registry.all_subscriptions(kind).chain(ahead.flat_map(|(_, (_, names))| names.iter())).cloned().collect()
    }

    /// Announces subscriptions that this shard is about to add.
    pub(crate) fn announce(&mut self, env: &Env, io: &mut ShardIo, kind: Kind, names: Arc<[Bytes]>) -> Announcement {
        announce_to_others(env, io, kind, names.clone(), Change::Joined);
        Announcement(self.unconfirmed.announced.insert((kind, names)))
    }

    /// Forgets an announcement. The caller must at once add or withdraw each of its subscriptions.
    pub(crate) fn end_announcement(&mut self, announcement: Announcement) {
        self.unconfirmed.announced.remove(announcement.0);
    }

    /// Subscribes a client after the round trip, and writes the confirmations. Ends the client if its user has lost a
    /// permission meanwhile, as that change did with the existing subscribers.
    pub(crate) fn confirm(
        &mut self,
        clients: &mut ClientTable,
        client: &mut Client,
        kind: Kind,
        names: &[Bytes],
        out: &mut Out,
    ) {
        self.subscribe(client, kind, names, out);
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
        let command = QueuedCommand { socket: client.socket, sequence, kind, names, fresh: Vec::new() };
        self.unconfirmed.queued.push(command);
        !std::mem::replace(&mut self.unconfirmed.has_task, true)
    }

    /// Announces the queued commands, in one notice per kind and shard. If there are none, the task must end.
    pub(crate) fn begin_round(&mut self, env: &Env, io: &mut ShardIo) -> Option<Round> {
        let mut commands = std::mem::take(&mut self.unconfirmed.queued);
        if commands.is_empty() {
            self.unconfirmed.has_task = false;
            return None;
        }
        let mut seen = HashSet::new();
        for QueuedCommand { socket, kind, names, fresh, .. } in &mut commands {
            let is_new = |name: &&Bytes| {
                !self.registry.is_subscribed(*kind, name, *socket) && seen.insert((*socket, *kind, (*name).clone()))
            };
            fresh.extend(names.iter().filter(is_new).cloned());
        }
        let announce = |kind: Kind| {
            let of_kind = commands.iter().filter(|command| command.kind == kind);
            let names: Arc<[Bytes]> = of_kind.flat_map(|command| &command.fresh).cloned().collect();
            (!names.is_empty()).then(|| self.announce(env, io, kind, names))
        };
        let announcements = Kind::ALL.into_iter().filter_map(announce).collect();
        Some(Round { commands, announcements })
    }

    /// Adds and confirms the subscriptions of a round, after every live shard has counted them.
    pub(crate) fn end_round(&mut self, env: &Env, clients: &mut ClientTable, io: &mut ShardIo, round: Round) {
        round.announcements.into_iter().for_each(|announcement| self.end_announcement(announcement));
        let mut out = Out::default();
        for QueuedCommand { socket, sequence, kind, names, fresh } in round.commands {
            let confirmed = clients.with_client(socket, |clients, client| {
                out.clear();
                self.confirm(clients, client, kind, &names, &mut out);
                clients.ensure_output_buffer(client);
                let output = &mut client.output;
                output.replies.answer(sequence, &out, Mark::default()..out.end(), &mut output.ready);
                client.is_subscribing = !output.replies.is_empty();
                clients.on_remote_reply(&env.commands, client);
            });
            if confirmed.is_none() && !fresh.is_empty() {
                // The client disconnected before it became a subscriber.
                announce_to_others(env, io, kind, fresh.into(), Change::Left);
            }
        }
    }
}
