//! Adds and removes subscriptions, writes their confirmations, and keeps the other shards' counts up to date.

use bytes::Bytes;

use super::{PubSub, push_message};
use crate::pubsub::{Announcement, Audience, Change, Counts, Kind};
use crate::resp::{Out, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::Env;
use crate::shard::cluster::stranded;
use crate::shard::limits::ANNOUNCEMENT_BYTES;

impl PubSub {
    /// Returns whether a change of subscriptions must follow a round trip to the live shards: if an inbox of
    /// announcements is full, or an earlier message may not have arrived yet. The latter always holds with keyspace
    /// events, because the owner of a lent key publishes them after the command's reply.
    pub(crate) fn needs_round_trip(&self, env: &Env) -> bool {
        !env.is_alone()
            && (self.has_filled_inbox
                || env.config.notify_keyspace_events.any()
                || env.shared.of(env.id).publications.expects_batches())
    }

    /// Subscribes a client and writes the confirmations.
    pub(crate) fn subscribe(&mut self, env: &Env, client: &mut Client, kind: Kind, names: &[Bytes], out: &mut Out) {
        let (registry, mut joined) = (&mut self.registry, Vec::new());
        for name in names {
            if registry.subscribe(kind, name.clone(), client.socket) {
                joined.push(name.clone());
            }
            let counts = registry.counts(client.socket);
            write_confirmation(&mut Writer::new(out, client.session.proto), kind, Change::Joined, Some(name), counts);
        }
        client.subscribed = true;
        let since = self.announce(env, &env.live, kind, joined.clone(), Change::Joined);
        // A block receives its own later messages, although its audience is fixed.
        if !client.session.modes.in_block {
            joined.iter().for_each(|name| self.registry.date_newest(kind, name, since));
            self.receive_announcements(env);
        }
    }

    /// Unsubscribes a client from `names`, or from everything of this kind if there are none, and writes the
    /// confirmations.
    pub(crate) fn unsubscribe(&mut self, env: &Env, client: &mut Client, kind: Kind, names: Vec<Bytes>, out: &mut Out) {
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
        self.announce(env, &env.live, kind, left, Change::Left);
    }

    /// Ends all subscriptions of a client that disconnects or resets.
    #[cold]
    pub(crate) fn unsubscribe_all(&mut self, env: &Env, client: SocketId) {
        let left = self.registry.unsubscribe_all(client);
        for kind in Kind::ALL {
            let names = left.iter().filter(|(of, _)| *of == kind).map(|(_, name)| name.clone()).collect();
            self.announce(env, &env.live, kind, names, Change::Left);
        }
    }

    /// Unsubscribes this shard's clients from shard channels, and notifies them.
    pub(crate) fn close_shard_channels(&mut self, env: &Env, clients: &mut ClientTable, names: &[Bytes]) {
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
                    stranded::note_missing_channel(env, client);
                });
            }
        }
        self.announce(env, &env.live, kind, left, Change::Left);
    }

    /// Announces or withdraws all subscriptions of this shard's clients, for shards that become live or dormant.
    pub(crate) fn announce_all(&mut self, env: &Env, to: &[usize], change: Change) {
        for kind in Kind::ALL {
            let names = self.registry.all_subscriptions(kind).cloned().collect();
            self.announce(env, to, kind, names, change);
        }
    }

    /// Announces a change, and returns the first audience that reflects it.
    fn announce(&mut self, env: &Env, to: &[usize], kind: Kind, names: Vec<Bytes>, change: Change) -> Audience {
        if names.is_empty() {
            return Audience::default();
        }
        let announcement = Announcement { from: env.id, kind, names: names.into(), change };
        let (number, inbox_bytes) = env.shared.subscriptions.send(to, &announcement);
        self.has_filled_inbox = inbox_bytes > ANNOUNCEMENT_BYTES;
        Audience(number)
    }

    /// Returns the audience of a message that is published now.
    #[inline]
    pub(crate) fn audience(&self) -> Audience {
        self.fixed_audience.unwrap_or(Audience(self.received_announcements))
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
        if env.shared.subscriptions.count() != self.received_announcements && self.fixed_audience.is_none() {
            self.empty_inbox(env);
        }
    }

    #[cold]
    fn empty_inbox(&mut self, env: &Env) {
        let (announcements, count) = env.shared.subscriptions.receive(env.id);
        self.received_announcements = count;
        for Announcement { from, kind, names, change } in announcements {
            names.iter().for_each(|name| self.registry.on_announcement(kind, name, from, change));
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
