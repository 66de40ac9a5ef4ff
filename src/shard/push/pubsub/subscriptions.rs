//! Adds and removes subscriptions, writes their confirmations, and announces them to the other shards.

use bytes::Bytes;

use super::{PubSub, push_message};
use crate::pubsub::{Audience, Change, Counts, Kind, Name};
use crate::resp::{Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::Env;
use crate::shard::cluster::stranded;

impl PubSub {
    /// Returns whether a change of subscriptions must follow a round trip to the live shards: if an earlier message
    /// may not have arrived yet. That always holds with keyspace events, because the owner of a lent key publishes them
    /// after the command's reply.
    pub(crate) fn needs_round_trip(&self, env: &Env) -> bool {
        !env.is_alone()
            && (env.config.notify_keyspace_events.any() || env.shared.of(env.id).publications.expects_batches())
    }

    /// Subscribes a client and writes the confirmations.
    pub(crate) fn subscribe(&mut self, env: &Env, client: &mut Client, kind: Kind, names: &[Bytes], out: &mut Out) {
        self.receive_announcements(env);
        let registry = &mut self.registry;
        let mut joined = Vec::new();
        for name in names {
            joined.extend(registry.subscribe(kind, name, client.socket));
            let counts = registry.counts(client.socket);
            write_confirmation(&mut Writer::new(out, client.session.proto), kind, Change::Joined, Some(name), counts);
        }
        client.subscribed = true;
        let since = self.announce(env, kind, &joined, Change::Joined);
        // A block receives its own later messages, although its audience is fixed.
        if !client.session.modes.in_block {
            joined.iter().for_each(|name| self.registry.date_newest(kind, name, since));
        }
    }

    /// Unsubscribes a client from `names`, or from everything of this kind if there are none, and writes the
    /// confirmations.
    pub(crate) fn unsubscribe(&mut self, env: &Env, client: &mut Client, kind: Kind, names: Vec<Bytes>, out: &mut Out) {
        let registry = &mut self.registry;
        let all = if names.is_empty() { registry.subscriptions(kind, client.socket) } else { Vec::new() };
        let mut out = Writer::new(out, client.session.proto);
        let mut left = Vec::new();
        for name in names.iter().map(|name| &name[..]).chain(all.iter().map(|name| &name[..])) {
            left.extend(registry.unsubscribe(kind, name, client.socket));
            write_confirmation(&mut out, kind, Change::Left, Some(name), registry.counts(client.socket));
        }
        let counts = registry.counts(client.socket);
        if names.is_empty() && all.is_empty() {
            write_confirmation(&mut out, kind, Change::Left, None, counts);
        }
        client.subscribed = counts.total() > 0;
        self.announce(env, kind, &left, Change::Left);
    }

    /// Ends all subscriptions of a client that disconnects or resets.
    #[cold]
    pub(crate) fn unsubscribe_all(&mut self, env: &Env, client: SocketId) {
        for (kind, names) in self.registry.unsubscribe_all(client) {
            self.announce(env, kind, &names, Change::Left);
        }
    }

    /// Unsubscribes this shard's clients from shard channels, and notifies them.
    pub(crate) fn close_shard_channels(&mut self, env: &Env, clients: &mut ClientTable, names: &[Name]) {
        let (kind, mut left) = (Kind::ShardChannel, Vec::new());
        for name in names {
            let mut subscribers = Vec::new();
            self.registry.for_each_match(kind, name, |_, topic| subscribers.extend(topic.subscribers()));
            for socket in subscribers {
                left.extend(self.registry.unsubscribe(kind, name, socket));
                clients.with_client(socket, |clients, client| {
                    let counts = self.registry.counts(socket);
                    let mut out = Out::default();
                    let mut writer = Writer::new(&mut out, client.session.proto);
                    write_confirmation(&mut writer, kind, Change::Left, Some(name), counts);
                    push_message(env, clients, client, &out);
                    client.subscribed = counts.total() > 0;
                    stranded::note_missing_channel(env, client);
                });
            }
        }
        self.announce(env, kind, &left, Change::Left);
    }

    /// Announces a change, and returns the first audience that reflects it.
    fn announce(&mut self, env: &Env, kind: Kind, names: &[Name], change: Change) -> Audience {
        if names.is_empty() {
            return Audience::default();
        }
        self.registry.announce(&env.shared.subscriptions, (kind, change), names, self.fixed_audience.is_some())
    }

    /// Returns the audience of a message that is published now.
    #[inline]
    pub(crate) fn audience(&self) -> Audience {
        self.fixed_audience.unwrap_or(self.registry.audience())
    }

    /// Sets or clears the audience of the running block or script, and returns the previous setting. Restore that
    /// before any other client's command runs.
    #[inline]
    pub(crate) fn fix_audience(&mut self, audience: Option<Audience>) -> Option<Audience> {
        std::mem::replace(&mut self.fixed_audience, audience)
    }

    /// Updates the counts of the other shards' subscribers. Call it before using them.
    #[inline]
    pub(crate) fn receive_announcements(&mut self, env: &Env) {
        if self.fixed_audience.is_none() {
            self.registry.receive_announcements(&env.shared.subscriptions);
        }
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
