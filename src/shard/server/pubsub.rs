//! PUBLISH, SUBSCRIBE, UNSUBSCRIBE and their variants, and PUBSUB. The state and the delivery are in `push::pubsub`.
//!
//! A change of subscriptions is announced to the node's directory before its confirmation, so each later publish on any
//! shard counts it. That takes no message. If earlier messages may still be on their way to this shard, the change
//! follows a round trip, so that they reach the earlier subscribers. Consecutive SUBSCRIBE and PSUBSCRIBE commands
//! then wait together, and the client's next command of any other kind waits for them.

use std::rc::Rc;

use bytes::Bytes;

use crate::base::clock;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Error, Handler, Outcome, Server};
use crate::observe::stats::CallResult;
use crate::pubsub::{Kind, Registry};
use crate::resp::{Args, Out, Writer};
use crate::runtime::Core;
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::shard::cluster::stranded;
use crate::shard::mesh::backpressure;
use crate::shard::mesh::tasks::{TaskCall, on_each};
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::confirm_from_task;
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

/// Waits until the live shards' earlier messages have arrived.
pub(super) async fn round_trip(core: &Rc<Core<Shard>>) {
    let live = core.with(|shard, _| shard.env.live.clone());
    let synchronise = |shard: &mut Shard, io: &mut ShardIo| shard.post_publications(io);
    on_each(core, &live, synchronise).await;
}

/// Confirms the queued subscriptions, with one round trip for all that queued during the previous one.
async fn confirm_queued(core: Rc<Core<Shard>>) {
    while let Some(round) = core.with(|shard, _| shard.pubsub.begin_round()) {
        round_trip(&core).await;
        core.with(|shard, _| shard.pubsub.end_round(&shard.env, &mut shard.clients, round));
    }
}

/// Runs SUBSCRIBE or a variant after a round trip of its own.
async fn subscribe(call: Rc<TaskCall>, id: CommandId, kind: Kind, names: Vec<Bytes>) -> Result<Out, Error> {
    round_trip(&call.core).await;
    let check = call.slot_check(id);
    call.here(|shard, _| {
        if let Err(refusal) = check(shard) {
            shard.clients.with_client(call.socket, |_, client| stranded::note_missing_channel(&shard.env, client));
            return Err(refusal);
        }
        let confirmations = shard.clients.with_client(call.socket, |clients, client| {
            let mut out = Out::default();
            shard.pubsub.confirm(&shard.env, clients, client, kind, &names, &mut out);
            confirm_from_task(&shard.env, clients, client, out)
        });
        Ok(confirmations.unwrap_or_default())
    })
}

/// Runs UNSUBSCRIBE or a variant after a round trip.
async fn unsubscribe(call: Rc<TaskCall>, kind: Kind) -> Result<Out, Error> {
    round_trip(&call.core).await;
    let names = names(&call.args());
    let confirmations = call.here(|shard, _| {
        shard.clients.with_client(call.socket, |clients, client| {
            let mut out = Out::default();
            shard.pubsub.unsubscribe(&shard.env, client, kind, names, &mut out);
            confirm_from_task(&shard.env, clients, client, out)
        })
    });
    Ok(confirmations.unwrap_or_default())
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
        client.output.hold |= Hold::PUSH;
        if !self.gates.cluster {
            self.data.log_command(client.session.database, args);
        } else if !client.session.modes.from_primary {
            let message = args.separate(2).cloned().unwrap_or_else(|| Bytes::copy_from_slice(args.get(2)));
            self.cluster.publish_on_bus(&self.env, io, kind, channel, message);
        }
        if client.session.modes.in_block {
            let receivers = self.publisher().publish_now(io, kind, channel, args.get(2));
            return self.finish_publish(client, id, args, started, Some(receivers));
        }
        let receivers = self.publisher().publish_for(io, client, kind, args);
        if receivers.is_none() {
            backpressure::apply(&mut self.clients, io, client);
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
        if client.is_subscribing || self.pubsub.needs_round_trip(&self.env) {
            // A shard channel needs its slot checked again, and in the other two cases the confirmations are no
            // ordinary reply.
            if kind == Kind::ShardChannel || client.output.muted || client.session.modes.in_block {
                return self.start_call(client, id, args, move |call| subscribe(call, id, kind, names));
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
        self.pubsub.subscribe(&self.env, client, kind, &names, &mut out);
        self.pubsub.send_confirmations(&mut self.clients, client, &out);
        record_success(&self.env, &mut self.metrics, client, id, args, started, out.len());
    }

    pub(super) fn unsubscribe(&mut self, client: &mut Client, id: CommandId, kind: Kind, args: &Args<'_>) {
        if client.subscribed && self.pubsub.needs_round_trip(&self.env) {
            return self.start_call(client, id, args, move |call| unsubscribe(call, kind));
        }
        let started = clock::ticks();
        let mut out = Out::default();
        self.pubsub.unsubscribe(&self.env, client, kind, names(args), &mut out);
        self.pubsub.send_confirmations(&mut self.clients, client, &out);
        record_success(&self.env, &mut self.metrics, client, id, args, started, out.len());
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
        "numpat" => out.int(registry.name_count(Kind::Pattern) as i64),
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
    let mut names = registry.names(kind);
    names.retain(|name| args.opt(2).is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive)));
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
