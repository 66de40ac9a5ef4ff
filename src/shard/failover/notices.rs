//! Maintenance notifications, which client libraries request with CLIENT MAINT_NOTIFICATIONS.
//!
//! | push | meaning |
//! |---|---|
//! | `MOVING sequence seconds endpoint` | A planned event will close the connection. With a null endpoint, the library dials its configured address again. |
//! | `SMIGRATED sequence [[source, target, slots], ...]` | Slots have moved to another group. |
//!
//! A wrong notice is worse than none, so each library gets only a form that `tests/clients` has shown it to survive.
//! The protocol's other pushes only lengthen timeouts, and a group's pauses are shorter than those.

use super::machine::Situation;
use crate::commands::clients::Switch;
use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::resp::{Args, Proto, Writer};
use crate::session::Routing;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::session::upstream::Notices;
use crate::shard::Env;
use crate::shard::limits::NOTICE_SECONDS;
use crate::shard::push::tracking::push_after_replies;
use crate::slots::SLOTS;

/// The beginnings of the names of the libraries that accept a null endpoint without asking for it. It ends the process
/// of node-redis.
const ACCEPT_NULL: [&str; 4] = ["go-redis", "ioredis", "Lettuce", "redis-py"];
const ENDPOINT_TYPES: [&str; 5] = ["internal-ip", "internal-fqdn", "external-ip", "external-fqdn", "none"];

/// `CLIENT MAINT_NOTIFICATIONS <ON | OFF> [moving-endpoint-type type]`
pub(in crate::shard) fn set_notices(config: &Config, client: &mut Client, args: &Args<'_>) -> Outcome {
    let is_on = Switch::parse(args.get(2))? == Switch::On;
    let is_type = || args.is(3, "moving-endpoint-type") && ENDPOINT_TYPES.iter().any(|name| args.is(4, name));
    if args.len() != 3 && !(args.len() == 5 && is_type()) {
        return Err(Error::Syntax);
    } else if is_on && !config.sends_notices() {
        return Err(Error::text("ERR Only a group with 'group-client-notices yes' sends maintenance notifications."));
    }
    client.identity.notices = match args.len() {
        _ if !is_on => Notices::Off,
        5 if args.is(4, "none") => Notices::WithoutEndpoint,
        _ => Notices::On,
    };
    Ok(())
}

fn listens(env: &Env, client: &Client) -> bool {
    client.identity.notices != Notices::Off && client.session.proto == Proto::Resp3 && env.config.sends_notices()
}

fn is_known(client: &Client) -> bool {
    ACCEPT_NULL.iter().any(|name| client.identity.lib_name.starts_with(name))
}

fn takes_null(client: &Client) -> bool {
    is_known(client) || client.identity.notices == Notices::WithoutEndpoint
}

pub(super) fn is_due(env: &Env, situation: &Situation<'_>, client: &Client) -> bool {
    let has_endpoint = || !env.config.group_primary_endpoint.is_empty() && situation.uses_primary_port(client);
    listens(env, client)
        && situation.is_time_for_notice(client)
        && (takes_null(client) || has_endpoint())
        // node-redis forgets its subscriptions and a SELECT, and keeps a cache that its new connection does not track.
        && !client.is_listening()
        && (is_known(client) || client.session.database == 0 && client.tracking.is_none())
}

/// Sends a client its only notice.
pub(super) fn send(env: &Env, clients: &mut ClientTable, client: &mut Client) {
    let takes_null = takes_null(client);
    client.identity.notices = Notices::Off;
    // redis-py acts once per sequence number, for all connections of a pool, so each event needs another.
    let sequence = env.now.unix_ms / 1000;
    push_after_replies(env, clients, client, |out: &mut Writer<'_>| {
        out.push(4);
        out.bulk_str("MOVING");
        out.int(sequence as i64);
        out.int(NOTICE_SECONDS);
        if takes_null { out.null() } else { out.bulk_str(&env.config.group_primary_endpoint) }
    });
}

/// Tells the clients of a cluster's primary where its slots have gone. `moves` returns the source, the target and the
/// slots of each transfer, with the addresses that the client uses.
pub(in crate::shard) fn report_transfers(
    env: &Env,
    clients: &mut ClientTable,
    first_slot: u16,
    moves: impl Fn(Routing) -> Vec<[String; 3]>,
) {
    // Libraries act once per sequence number, so all shards should give the same, and other transfers another.
    let sequence = env.now.unix_ms / 1000 * u64::from(SLOTS) + u64::from(first_slot);
    let listeners = clients.iter().map(|connection| &connection.client).filter(|client| listens(env, client));
    for socket in Vec::from_iter(listeners.map(|client| client.socket)) {
        clients.with_client(socket, |clients, client| {
            let moves = moves(client.routing);
            push_after_replies(env, clients, client, |out| {
                out.push(3);
                out.bulk_str("SMIGRATED");
                out.int(sequence as i64);
                out.array(moves.len());
                for words in &moves {
                    out.array(words.len());
                    words.iter().for_each(|word| out.bulk_str(word));
                }
            });
        });
    }
}
