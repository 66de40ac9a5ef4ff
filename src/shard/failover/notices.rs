//! Maintenance notifications, which client libraries request with CLIENT MAINT_NOTIFICATIONS.
//!
//! | push | meaning |
//! |---|---|
//! | `MOVING sequence seconds null` | A planned event will close the connection, so dial the configured address again. |
//! | `SMIGRATED sequence [[source, target, slots], ...]` | Slots have moved to another group. |
//!
//! A wrong notice is worse than none, so `MOVING` goes only to redis-py, which replaces a connection between two uses.
//! node-redis 6.4 cannot reconnect ever after. Lettuce and ioredis would move in the middle of a transaction, and like
//! go-redis they need no notice. The protocol's other pushes only lengthen timeouts, which outlast a group's pauses anyway.

use std::ops::RangeInclusive;

use super::machine::Situation;
use crate::commands::clients::Switch;
use crate::commands::{Error, Outcome};
use crate::config::Config;
use crate::resp::{Args, Proto, Writer};
use crate::session::Routing;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::Env;
use crate::shard::limits::{MAX_REPORTED_RANGES, NOTICE_SECONDS};
use crate::shard::push::tracking::push_after_replies;
use crate::slots::{NodeIndex, SLOTS, Topology};

const MOVING_LIBRARY: &str = "redis-py";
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
    client.identity.wants_notices = is_on;
    Ok(())
}

fn listens(env: &Env, client: &Client) -> bool {
    client.identity.wants_notices && client.session.proto == Proto::Resp3 && env.config.sends_notices()
}

pub(super) fn is_due(env: &Env, situation: &Situation<'_>, client: &Client) -> bool {
    listens(env, client)
        && client.identity.lib_name.starts_with(MOVING_LIBRARY)
        && !client.is_listening()
        && situation.is_time_for_notice(client)
}

/// Sends a client its only `MOVING`.
pub(super) fn send(env: &Env, clients: &mut ClientTable, client: &mut Client) {
    client.identity.wants_notices = false;
    // redis-py acts once per sequence number, for all connections of a pool, so each event needs another.
    let sequence = env.now.unix_ms / 1000;
    push_after_replies(env, clients, client, |out: &mut Writer<'_>| {
        out.push(4);
        out.bulk_str("MOVING");
        out.int(sequence as i64);
        out.int(NOTICE_SECONDS);
        out.null();
    });
}

/// Tells the clients of a cluster's primary which nodes have its former slots. `address` names a node for a client.
pub(in crate::shard) fn report_transfers(
    env: &Env,
    clients: &mut ClientTable,
    moved: &[(NodeIndex, RangeInclusive<u16>)],
    address: impl Fn(NodeIndex, u16, Routing) -> String,
) {
    // Without a notice, clients follow redirections.
    let Some((_, first)) = moved.first().filter(|_| moved.len() <= MAX_REPORTED_RANGES) else { return };
    // Libraries act once per sequence number, so all shards should give the same, and other transfers another.
    let sequence = env.now.unix_ms / 1000 * u64::from(SLOTS) + u64::from(*first.start());
    let listeners = clients.iter().map(|connection| &connection.client).filter(|client| listens(env, client));
    for socket in Vec::from_iter(listeners.map(|client| client.socket)) {
        clients.with_client(socket, |clients, client| {
            let routing = client.routing;
            push_after_replies(env, clients, client, |out| {
                out.push(3);
                out.bulk_str("SMIGRATED");
                out.int(sequence as i64);
                out.array(moved.len());
                for (owner, range) in moved {
                    out.array(3);
                    out.bulk_str(&address(Topology::MYSELF, *range.start(), routing));
                    out.bulk_str(&address(*owner, *range.start(), routing));
                    out.bulk_str(&format!("{}-{}", range.start(), range.end()));
                }
            });
        });
    }
}
