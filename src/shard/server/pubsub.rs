//! SUBSCRIBE, UNSUBSCRIBE and their variants, and PUBSUB.
//!
//! A subscription is confirmed once every shard has counted it, so a message published on any shard after the
//! confirmation reaches the subscriber. The client is not a subscriber before that, so no message can precede the
//! confirmation.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Error, Handler, Outcome, Server};
use crate::observe::stats::CallResult;
use crate::pubsub::{Change, Counts, Kind, Registry};
use crate::resp::{Args, Out, Proto, Writer};
use crate::runtime::SocketId;
use crate::session::client::Client;
use crate::shard::mesh::tasks::{Call, build_reply};
use crate::shard::{Notice, Shard, ShardIo};
use crate::types::glob::{self, Case};

/// As in Redis, this applies only to shard channels.
const NOT_IN_BLOCK: Error = Error::text("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");

/// Returns whether a RESP2 subscriber may use the command. The replies to other commands could not be distinguished
/// from messages.
pub fn is_for_subscribers(command: &Command) -> bool {
    match command.handler {
        Handler::Server(server) => matches!(
            server,
            Server::Subscribe
                | Server::Psubscribe
                | Server::Ssubscribe
                | Server::Unsubscribe
                | Server::Punsubscribe
                | Server::Sunsubscribe
                | Server::Ping
                | Server::Quit
                | Server::Reset
        ),
        Handler::Data(_) | Handler::Container => false,
    }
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
    out.int(counts.for_confirmation(kind) as i64);
}

fn names(args: &Args<'_>) -> Vec<Bytes> {
    args.iter_from(1).map(Bytes::copy_from_slice).collect()
}

/// Returns the distinct `names` that the client is not yet subscribed to.
fn new_subscriptions(registry: &Registry, kind: Kind, client: SocketId, names: &[Bytes]) -> Arc<[Bytes]> {
    let mut seen = hashbrown::HashSet::new();
    let is_new = |name: &&Bytes| !registry.is_subscribed(kind, name, client) && seen.insert((*name).clone());
    names.iter().filter(is_new).cloned().collect()
}

/// Notifies every other shard of added or removed subscriptions, and waits until all have applied them.
async fn announce(call: &Call, kind: Kind, names: Arc<[Bytes]>, change: Change) {
    let owner = call.here(|shard, _| shard.env.id);
    call.on_all(move |shard, _| shard.on_subscription_change(owner, kind, &names, change)).await;
}

/// Runs SUBSCRIBE or a variant when other shards must be notified first.
async fn subscribe(call: Rc<Call>, id: CommandId, kind: Kind, fresh: Arc<[Bytes]>) -> Result<Out, Error> {
    announce(&call, kind, fresh.clone(), Change::Joined).await;
    let check = call.slot_check(id);
    if let Err(redirection) = call.here(|shard, _| check(shard)) {
        call.here(|shard, io| shard.announce(io, kind, fresh, Change::Left));
        return Err(redirection);
    }
    let names = names(&call.args());
    let confirmed = call.here(|shard, _| {
        shard.with_connection(call.socket, |shard, connection| {
            let client = &mut connection.client;
            let mut out = Out::default();
            shard.add_subscriptions(client, kind, &names, &mut out);
            shard.confirm_from_task(client, out)
        })
    });
    if confirmed.is_none() {
        // The client disconnected before it became a subscriber.
        call.here(|shard, io| shard.announce(io, kind, fresh, Change::Left));
    }
    Ok(confirmed.unwrap_or_default())
}

impl Shard {
    // Other shards

    pub(in crate::shard) fn on_subscription_change(
        &mut self,
        owner: usize,
        kind: Kind,
        names: &[Bytes],
        change: Change,
    ) {
        if self.env.id != owner {
            names.iter().for_each(|name| self.pubsub.registry.on_announcement(kind, name, owner, change));
        }
    }

    /// Notifies every other shard of added or removed subscriptions, without waiting.
    fn announce(&mut self, io: &mut ShardIo, kind: Kind, names: Arc<[Bytes]>, change: Change) {
        self.notify_all(io, || Notice::Subscriptions { kind, names: names.clone(), change });
    }

    /// Ends all subscriptions of a disconnecting client.
    #[cold]
    pub(in crate::shard) fn unsubscribe_all(&mut self, io: &mut ShardIo, client: SocketId) {
        for (kind, names) in self.remove_subscriptions(client) {
            self.announce(io, kind, names, Change::Left);
        }
    }

    /// Unsubscribes this shard's clients from shard channels, and notifies them.
    pub(in crate::shard) fn close_shard_channels(&mut self, io: &mut ShardIo, names: &[Bytes]) {
        let (kind, mut left) = (Kind::ShardChannel, Vec::new());
        for name in names {
            let mut subscribers = Vec::new();
            self.pubsub.registry.for_each_match(kind, name, |_, topic| subscribers.extend(topic.subscribers()));
            for socket in subscribers {
                self.pubsub.registry.unsubscribe(kind, name, socket);
                left.push(name.clone());
                self.with_connection(socket, |shard, connection| {
                    let (client, counts, mut out) =
                        (&mut connection.client, shard.pubsub.registry.counts(socket), Out::default());
                    write_confirmation(
                        &mut Writer::new(&mut out, client.session.proto),
                        kind,
                        Change::Left,
                        Some(name),
                        counts,
                    );
                    shard.push_message(client, &out);
                    client.subscribed = counts.total() > 0;
                });
            }
        }
        if !left.is_empty() {
            self.announce(io, kind, left.into(), Change::Left);
        }
    }

    /// Removes a client's subscriptions from this shard's registry and returns them.
    fn remove_subscriptions(&mut self, client: SocketId) -> Vec<(Kind, Arc<[Bytes]>)> {
        let left = self.pubsub.registry.leave(client);
        let of = |wanted: Kind| left.iter().filter(|(kind, _)| *kind == wanted).map(|(_, name)| name.clone()).collect();
        [Kind::Channel, Kind::Pattern, Kind::ShardChannel]
            .into_iter()
            .map(|kind| (kind, of(kind)))
            .filter(|(_, names): &(Kind, Arc<[Bytes]>)| !names.is_empty())
            .collect()
    }

    // Commands

    pub(super) fn subscribe(&mut self, client: &mut Client, id: CommandId, kind: Kind, args: &Args<'_>) {
        if kind == Kind::ShardChannel && client.session.modes.in_block {
            return self.answer(client, id, args, |_, _, _| Err(NOT_IN_BLOCK));
        }
        let started = clock::ticks();
        let names = names(args);
        let fresh = new_subscriptions(&self.pubsub.registry, kind, client.socket, &names);
        if self.env.shards() > 1 && !fresh.is_empty() {
            return self.start_call(client, id, args, move |call| subscribe(call, id, kind, fresh));
        }
        let mut out = Out::default();
        self.add_subscriptions(client, kind, &names, &mut out);
        self.confirm(client, &out);
        self.record_command(client, id, args, started, out.len());
    }

    /// Subscribes a client and writes the confirmations.
    fn add_subscriptions(&mut self, client: &mut Client, kind: Kind, names: &[Bytes], out: &mut Out) {
        let registry = &mut self.pubsub.registry;
        for name in names {
            registry.subscribe(kind, name.clone(), client.socket);
            let counts = registry.counts(client.socket);
            write_confirmation(&mut Writer::new(out, client.session.proto), kind, Change::Joined, Some(name), counts);
        }
        client.subscribed = true;
    }

    pub(super) fn unsubscribe(&mut self, client: &mut Client, id: CommandId, kind: Kind, args: &Args<'_>) {
        let started = clock::ticks();
        let mut out = Out::default();
        let left = self.end_subscriptions(client, kind, args, &mut out);
        if self.env.shards() == 1 || left.is_empty() {
            self.confirm(client, &out);
            return self.record_command(client, id, args, started, out.len());
        }
        self.start_call(client, id, args, move |call| async move {
            announce(&call, kind, left, Change::Left).await;
            let unmuted = |shard: &mut Shard, _: &mut ShardIo| {
                shard.with_connection(call.socket, |shard, connection| {
                    shard.confirm_from_task(&mut connection.client, out)
                })
            };
            Ok(call.here(unmuted).unwrap_or_default())
        });
    }

    /// Unsubscribes a client and writes the confirmations. Returns the names that it had been subscribed to.
    fn end_subscriptions(&mut self, client: &mut Client, kind: Kind, args: &Args<'_>, out: &mut Out) -> Arc<[Bytes]> {
        let registry = &mut self.pubsub.registry;
        let names = if args.len() > 1 { names(args) } else { registry.subscriptions(kind, client.socket) };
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

    /// Sends a client confirmations, which CLIENT REPLY does not silence.
    fn confirm(&mut self, client: &mut Client, out: &Out) {
        if client.output.muted {
            return self.pubsub.defer_for(client, out);
        }
        self.reply(client, |writer| {
            writer.out().append(out);
            Ok(())
        });
    }

    /// Returns confirmations for a task to reply with. For a muted client, pushes them directly and returns nothing.
    fn confirm_from_task(&mut self, client: &mut Client, out: Out) -> Out {
        if !client.output.muted {
            return out;
        }
        self.push_message(client, &out);
        Out::default()
    }

    pub(in crate::shard) fn record_command(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        started: u64,
        reply_bytes: usize,
    ) {
        let nanoseconds = self.metrics.nanoseconds_since(started);
        self.metrics.stats.record_call(id.index(), nanoseconds, CallResult::Ok);
        if self.metrics.observes(nanoseconds) {
            self.observe(client, id, args, nanoseconds, reply_bytes);
        }
    }

    /// Runs RESET for a subscriber. Replies once all shards know that its subscriptions have ended.
    pub(super) fn reset_subscriber(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let left = self.remove_subscriptions(client.socket);
        client.subscribed = false;
        self.start_call(client, id, args, move |call| async move {
            for (kind, names) in left {
                announce(&call, kind, names, Change::Left).await;
            }
            build_reply(call.proto, |out| {
                out.simple("RESET");
                Ok(())
            })
        });
    }

    pub(super) fn pubsub_command(&self, proto: Proto, id: CommandId, args: &Args<'_>, out: &mut Out) -> Outcome {
        let registry = &self.pubsub.registry;
        let mut out = Writer::new(out, proto);
        match self.env.commands.get(id).name {
            "numpat" => out.int(registry.names(Kind::Pattern).len() as i64),
            "channels" => return write_names(registry, Kind::Channel, args, &mut out),
            "shardchannels" => return write_names(registry, Kind::ShardChannel, args, &mut out),
            "numsub" => write_subscribers(registry, Kind::Channel, args, &mut out),
            "shardnumsub" => write_subscribers(registry, Kind::ShardChannel, args, &mut out),
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }
}

fn write_names(registry: &Registry, kind: Kind, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::subcommand_syntax(args));
    }
    let matches = |name: &&Bytes| args.opt(2).is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive));
    let names: Vec<&Bytes> = registry.names(kind).filter(matches).collect();
    out.array(names.len());
    names.into_iter().for_each(|name| out.bulk(name));
    Ok(())
}

fn write_subscribers(registry: &Registry, kind: Kind, args: &Args<'_>, out: &mut Writer<'_>) {
    out.array(2 * (args.len() - 2));
    for name in args.iter_from(2) {
        out.bulk(name);
        out.int(registry.subscribers(kind, name) as i64);
    }
}
