//! PUBLISH, SUBSCRIBE, UNSUBSCRIBE and their variants, and PUBSUB. The state and the delivery are in `push::pubsub`.
//!
//! A subscription is confirmed once every live shard has counted it, so a message published on any shard after the
//! confirmation reaches the subscriber. The client is not a subscriber before that, so no message can precede the
//! confirmation. Consecutive SUBSCRIBE and PSUBSCRIBE commands wait together, and the client's next command of any
//! other kind waits for them.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Error, Handler, Outcome, Server};
use crate::observe::stats::CallResult;
use crate::pubsub::{Change, Kind, Registry};
use crate::resp::{Args, Out, Writer};
use crate::runtime::Core;
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::shard::mesh::backpressure;
use crate::shard::mesh::tasks::{TaskCall, build_reply, sync_with_live};
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::{announce_to_others, confirm_from_task};
use crate::shard::{Env, Shard, ShardIo};
use crate::types::glob::{self, Case};

/// The error for SSUBSCRIBE inside MULTI. As in Redis, the other subscribe commands are allowed there.
const SSUBSCRIBE_IN_MULTI_ERROR: Error = Error::text("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");

/// Returns whether a RESP2 subscriber may use the command. The replies to other commands could not be distinguished
/// from messages.
pub(crate) fn is_allowed_in_subscriber_mode(command: &Command) -> bool {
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

fn names(args: &Args<'_>) -> Vec<Bytes> {
    args.iter_from(1).map(Bytes::copy_from_slice).collect()
}

/// Returns whether a command may run while the client's earlier subscriptions await their confirmation.
pub(in crate::shard) fn joins_unconfirmed(command: &Command) -> bool {
    matches!(command.handler, Handler::Server(Server::Subscribe | Server::Psubscribe))
}

/// Confirms the queued subscriptions, with one round trip for all that queued during the previous one.
async fn confirm_queued(core: Rc<Core<Shard>>) {
    while let Some(round) = core.with(|shard, io| shard.pubsub.begin_round(&shard.env, io)) {
        sync_with_live(&core).await;
        core.with(|shard, io| shard.pubsub.end_round(&shard.env, &mut shard.clients, io, round));
    }
}

/// Runs SUBSCRIBE or a variant with a round trip of its own.
async fn subscribe(call: Rc<TaskCall>, id: CommandId, kind: Kind, fresh: Arc<[Bytes]>) -> Result<Out, Error> {
    let announcement = call.here(|shard, io| shard.pubsub.announce(&shard.env, io, kind, fresh.clone()));
    sync_with_live(&call.core).await;
    let (check, names) = (call.slot_check(id), names(&call.args()));
    call.here(|shard, io| {
        shard.pubsub.end_announcement(announcement);
        let confirmed = check(shard).map(|()| {
            shard.clients.with_client(call.socket, |clients, client| {
                let mut out = Out::default();
                shard.pubsub.confirm(clients, client, kind, &names, &mut out);
                confirm_from_task(&shard.env, clients, client, out)
            })
        });
        if !matches!(confirmed, Ok(Some(_))) {
            // The slot has left the node, or the client has disconnected.
            announce_to_others(&shard.env, io, kind, fresh, Change::Left);
        }
        confirmed.map(Option::unwrap_or_default)
    })
}

impl Shard {
    /// Runs PUBLISH or SPUBLISH. Replies at once if no other shard has a subscriber, otherwise when those shards have
    /// answered.
    pub(super) fn publish(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        kind: Kind,
        args: &Args<'_>,
    ) {
        let started = clock::ticks();
        let channel = args.get(1);
        if !self.gates.cluster {
            self.data.log_command(client.session.database, args);
            client.output.hold |= Hold::PUSH;
        } else if !client.session.modes.from_primary {
            let message = args.separate(2).cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(2)));
            self.cluster.publish_on_bus(io, kind, channel, message);
        }
        if client.session.modes.in_block {
            let receivers = self.publisher().publish_now(io, kind, channel, args.get(2));
            return self.finish_publish(client, id, args, started, Some(receivers));
        }
        let receivers = self.publisher().publish_for(io, client, kind, args);
        if receivers.is_none() {
            backpressure::apply(&self.env, &mut self.clients, io, client);
        }
        self.finish_publish(client, id, args, started, receivers);
    }

    fn finish_publish(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        started: u64,
        receivers: Option<i64>,
    ) {
        if let Some(receivers) = receivers {
            self.clients.reply(&mut self.metrics.stats, client, |out| {
                out.int(receivers);
                Ok(())
            });
        }
        self.pubsub.flush_deferred(&mut self.clients, client);
        // The number of receivers may not be known yet, so record the size of the shortest reply.
        record_success(&self.env, &mut self.metrics, client, id, args, started, ":0\r\n".len());
    }

    pub(super) fn subscribe(&mut self, client: &mut Client, id: CommandId, kind: Kind, args: &Args<'_>) {
        if kind == Kind::ShardChannel && client.session.modes.in_block {
            return self.answer(client, id, args, |_, _, _| Err(SSUBSCRIBE_IN_MULTI_ERROR));
        }
        let started = clock::ticks();
        let names = names(args);
        let fresh = if self.env.is_alone() {
            Arc::default()
        } else {
            self.pubsub.new_subscriptions(kind, client.socket, &names)
        };
        if client.is_subscribing || !fresh.is_empty() {
            // A shard channel needs its slot checked again, and in the other two cases the confirmations are no
            // ordinary reply.
            if kind == Kind::ShardChannel || client.output.muted || client.session.modes.in_block {
                return self.start_call(client, id, args, move |call| subscribe(call, id, kind, fresh));
            }
            // The confirmations are not written yet, so record only the size of their names.
            let reply_bytes = names.iter().map(Bytes::len).sum();
            if self.pubsub.queue_subscribe(&self.env, client, kind, names)
                && let Some((core, tasks)) = self.env.executor()
            {
                tasks.spawn(confirm_queued(core));
            }
            return record_success(&self.env, &mut self.metrics, client, id, args, started, reply_bytes);
        }
        let mut out = Out::default();
        self.pubsub.subscribe(client, kind, &names, &mut out);
        self.pubsub.send_confirmations(&mut self.clients, client, &out);
        record_success(&self.env, &mut self.metrics, client, id, args, started, out.len());
    }

    pub(super) fn unsubscribe(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        kind: Kind,
        args: &Args<'_>,
    ) {
        let started = clock::ticks();
        let mut out = Out::default();
        let left = self.pubsub.unsubscribe(client, kind, names(args), &mut out);
        if self.env.is_alone() || left.is_empty() {
            self.pubsub.send_confirmations(&mut self.clients, client, &out);
            return record_success(&self.env, &mut self.metrics, client, id, args, started, out.len());
        }
        announce_to_others(&self.env, io, kind, left, Change::Left);
        self.start_call(client, id, args, move |call| async move {
            sync_with_live(&call.core).await;
            let unmuted = |shard: &mut Shard, _: &mut ShardIo| {
                shard
                    .clients
                    .with_client(call.socket, |clients, client| confirm_from_task(&shard.env, clients, client, out))
            };
            Ok(call.here(unmuted).unwrap_or_default())
        });
    }

    /// Runs RESET for a subscriber. Replies once the live shards know that its subscriptions have ended.
    pub(super) fn reset_subscriber(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        self.pubsub.unsubscribe_all(&self.env, io, client.socket);
        client.subscribed = false;
        self.start_call(client, id, args, move |call| async move {
            sync_with_live(&call.core).await;
            build_reply(call.proto, |out| {
                out.simple("RESET");
                Ok(())
            })
        });
    }
}

/// Records the statistics of a successful command that began at `started`, in clock ticks.
fn record_success(
    env: &Env,
    metrics: &mut Metrics,
    client: &Client,
    id: CommandId,
    args: &Args<'_>,
    started: u64,
    reply_bytes: usize,
) {
    let nanoseconds = metrics.nanoseconds_since(started);
    metrics.stats.record_call(id.index(), nanoseconds, CallResult::Ok);
    if metrics.charge_and_should_observe(nanoseconds) {
        metrics.observe(env, client, id, args, nanoseconds, reply_bytes);
    }
}

/// Runs a PUBSUB subcommand.
pub(super) fn query(registry: &Registry, name: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    match name {
        "numpat" => out.int(registry.names(Kind::Pattern).len() as i64),
        "channels" => return write_names(registry, Kind::Channel, args, out),
        "shardchannels" => return write_names(registry, Kind::ShardChannel, args, out),
        "numsub" => write_subscribers(registry, Kind::Channel, args, out),
        "shardnumsub" => write_subscribers(registry, Kind::ShardChannel, args, out),
        _ => return Err(Error::Syntax),
    }
    Ok(())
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
