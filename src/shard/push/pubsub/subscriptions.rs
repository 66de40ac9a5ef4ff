//! Adds and removes subscriptions, writes their confirmations, and keeps the other shards' counts up to date.

use std::sync::Arc;

use bytes::Bytes;

use super::{PubSub, push_message};
use crate::pubsub::{Change, Counts, Kind};
use crate::resp::{Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::{Env, Notice, ShardIo, post_notice_to_others};

impl PubSub {
    /// Returns the distinct `names` that the client is not yet subscribed to.
    pub(crate) fn new_subscriptions(&self, kind: Kind, client: SocketId, names: &[Bytes]) -> Arc<[Bytes]> {
        let mut seen = hashbrown::HashSet::new();
        let is_new = |name: &&Bytes| !self.registry.is_subscribed(kind, name, client) && seen.insert((*name).clone());
        names.iter().filter(is_new).cloned().collect()
    }

    /// Subscribes a client and writes the confirmations.
    pub(crate) fn subscribe(&mut self, client: &mut Client, kind: Kind, names: &[Bytes], out: &mut Out) {
        let registry = &mut self.registry;
        for name in names {
            registry.subscribe(kind, name.clone(), client.socket);
            let counts = registry.counts(client.socket);
            write_confirmation(&mut Writer::new(out, client.session.proto), kind, Change::Joined, Some(name), counts);
        }
        client.subscribed = true;
    }

    /// Unsubscribes a client from `names`, or from everything of this kind if there are none, and writes the
    /// confirmations. Returns the names that it had been subscribed to.
    pub(crate) fn unsubscribe(
        &mut self,
        client: &mut Client,
        kind: Kind,
        names: Vec<Bytes>,
        out: &mut Out,
    ) -> Arc<[Bytes]> {
        let registry = &mut self.registry;
        let names = if names.is_empty() { registry.subscriptions(kind, client.socket) } else { names };
        let mut out = Writer::new(out, client.session.proto);
        let mut left = Vec::new();
        for name in &names {
            if registry.unsubscribe(kind, name, client.socket) {
                left.push(name.clone());
            }
            write_confirmation(&mut out, kind, Change::Left, Some(name), registry.counts(client.socket));
        }
        let counts = registry.counts(client.socket);
        if names.is_empty() {
            write_confirmation(&mut out, kind, Change::Left, None, counts);
        }
        client.subscribed = counts.total() > 0;
        left.into()
    }

    /// Ends all subscriptions of a client that disconnects or resets.
    #[cold]
    pub(crate) fn unsubscribe_all(&mut self, env: &Env, io: &mut ShardIo, client: SocketId) {
        let left = self.registry.unsubscribe_all(client);
        for kind in Kind::ALL {
            let names: Arc<[Bytes]> = left.iter().filter(|(of, _)| *of == kind).map(|(_, name)| name.clone()).collect();
            if !names.is_empty() {
                announce_to_others(env, io, kind, names, Change::Left);
            }
        }
    }

    /// Unsubscribes this shard's clients from shard channels, and notifies them.
    pub(crate) fn close_shard_channels(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        io: &mut ShardIo,
        names: &[Bytes],
    ) {
        let (kind, mut left) = (Kind::ShardChannel, Vec::new());
        for name in names {
            let mut subscribers = Vec::new();
            self.registry.for_each_match(kind, name, |_, topic| subscribers.extend(topic.subscribers()));
            for socket in subscribers {
                self.registry.unsubscribe(kind, name, socket);
                left.push(name.clone());
                clients.with_client(socket, |clients, client| {
                    let counts = self.registry.counts(socket);
                    let mut out = Out::default();
                    let mut writer = Writer::new(&mut out, client.session.proto);
                    write_confirmation(&mut writer, kind, Change::Left, Some(name), counts);
                    push_message(env, clients, client, &out);
                    client.subscribed = counts.total() > 0;
                });
            }
        }
        if !left.is_empty() {
            announce_to_others(env, io, kind, left.into(), Change::Left);
        }
    }

    /// Updates the subscription counts after another shard has added or removed subscriptions.
    pub(crate) fn on_subscription_change(&mut self, owner: usize, kind: Kind, names: &[Bytes], change: Change) {
        names.iter().for_each(|name| self.registry.on_announcement(kind, name, owner, change));
    }

    /// Sends (un)subscribe confirmations to the client whose command is running. CLIENT REPLY does not silence them.
    pub(crate) fn send_confirmations(&mut self, clients: &mut ClientTable, client: &mut Client, out: &Out) {
        if client.output.muted {
            return self.defer_for(client, out);
        }
        clients.write(client, |output| output.append(out));
    }
}

/// Returns the (un)subscribe confirmations for a task to use as its reply. If CLIENT REPLY has muted the client, pushes
/// them directly and returns an empty reply.
pub(crate) fn confirm_from_task(env: &Env, clients: &mut ClientTable, client: &mut Client, out: Out) -> Out {
    if !client.output.muted {
        return out;
    }
    push_message(env, clients, client, &out);
    Out::default()
}

/// Notifies every other live shard of added or removed subscriptions, without waiting.
pub(crate) fn announce_to_others(env: &Env, io: &mut ShardIo, kind: Kind, names: Arc<[Bytes]>, change: Change) {
    post_notice_to_others(env, io, || Notice::Subscriptions { kind, names: names.clone(), change });
}

fn confirmation(kind: Kind, change: Change) -> &'static str {
    match (kind, change) {
        (Kind::Channel, Change::Joined) => "subscribe",
        (Kind::Pattern, Change::Joined) => "psubscribe",
        (Kind::ShardChannel, Change::Joined) => "ssubscribe",
        (Kind::Channel, Change::Left) => "unsubscribe",
        (Kind::Pattern, Change::Left) => "punsubscribe",
        (Kind::ShardChannel, Change::Left) => "sunsubscribe",
    }
}

fn write_confirmation(out: &mut Writer<'_>, kind: Kind, change: Change, name: Option<&[u8]>, counts: Counts) {
    out.push(3);
    out.bulk_str(confirmation(kind, change));
    match name {
        Some(name) => out.bulk(name),
        None => out.null(),
    }
    out.int(counts.count_for_reply(kind) as i64);
}
