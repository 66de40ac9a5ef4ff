//! Closes *stranded* subscribers in a cluster of groups: those that have lost a shard channel or were refused one, and
//! have no other use for their connection. So are all subscribers of a primary that reaches no other node.
//!
//! Some clients, such as go-redis, ignore both `sunsubscribe` and an error in reply to SSUBSCRIBE. They subscribe again
//! only after a close, and may return to the same node until their slot map is current. The close comes after
//! [`STRANDED_SUBSCRIBER_MS`]. That paces such retries, and lets other clients ask for the slots on the same connection.

use super::ClusterPart;
use super::route::Redirect;
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::STRANDED_SUBSCRIBER_MS;
use crate::shard::pipeline::Request;
use crate::shard::{Env, is_allowed_in_subscriber_mode};
use crate::slots::cluster_slot_of;

/// Records that a client has lost a shard channel, or was refused one.
pub(crate) fn note_missing_channel(env: &Env, client: &mut Client) {
    if env.config.is_in_group_cluster() {
        client.traffic.stranded_ms = Some(env.now.steady_ms);
    }
}

/// Ends a stranded subscriber whose time is up, after its pending output. Returns whether the client needs a flush.
pub(crate) fn end_if_stranded(env: &Env, cluster: &ClusterPart, client: &mut Client) -> bool {
    // A paused client may be waiting to subscribe again.
    if client.paused_by.any() {
        return false;
    }
    let is_due = |since_ms: u64| env.now.steady_ms >= since_ms + STRANDED_SUBSCRIBER_MS;
    let lacks_channel =
        client.traffic.stranded_ms.take_if(|since_ms| is_due(*since_ms)).is_some() && !has_other_use(env, client);
    let gets_no_messages = client.subscribed && cluster.is_isolated() && is_due(client.identity.connected_ms);
    if !lacks_channel && !gets_no_messages {
        return false;
    }
    client.paused_by.add(PauseReason::ENDING);
    true
}

/// Returns the refusal that makes a client leave a primary that reaches no other node, for a command without keys.
pub(super) fn refusal_if_isolated(
    env: &Env,
    cluster: &ClusterPart,
    client: &Client,
    request: &Request<'_>,
) -> Option<Redirect> {
    let member = cluster.topology().group.as_ref()?.fallback?;
    match env.commands.full_name(request.id) {
        // Some clients reload their slots from the node that has answered MOVED, and ask another only after an error.
        "cluster|slots" | "cluster|shards" => Some(Redirect::Down),
        // GLIDE returns to the channel's node after a close. Lettuce would follow MOVED too, but then drop the messages.
        "subscribe" | "psubscribe" if client.identity.lib_name.starts_with("Glide") => {
            Some(Redirect::Moved(cluster_slot_of(request.args.get(1)), member))
        }
        // Lettuce sends it to the channel's node, and reloads its slots only after a redirection.
        "publish" => Some(Redirect::Moved(cluster_slot_of(request.args.get(1)), member)),
        _ => None,
    }
}

fn has_other_use(env: &Env, client: &Client) -> bool {
    client.is_listening()
        || client.tracking.is_some()
        || client.block.queued.is_some()
        || client.traffic.last_command.is_some_and(|id| !is_allowed_in_subscriber_mode(env.commands.get(id)))
}
