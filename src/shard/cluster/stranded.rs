//! Closes *stranded* subscribers in a cluster of groups: those that have lost a shard channel or were refused one, and
//! have no other use for their connection. So are all subscribers of a primary that reaches no other node.
//!
//! Some clients, such as go-redis, ignore both `sunsubscribe` and an error in reply to SSUBSCRIBE. They subscribe again
//! only after a close, and may return to the same node until their slot map is current. The close comes after
//! [`STRANDED_SUBSCRIBER_MS`]. That paces such retries, and lets other clients ask for the slots on the same connection.

use super::ClusterPart;
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::STRANDED_SUBSCRIBER_MS;
use crate::shard::{Env, is_allowed_in_subscriber_mode};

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

fn has_other_use(env: &Env, client: &Client) -> bool {
    client.is_listening()
        || client.tracking.is_some()
        || client.block.queued.is_some()
        || client.traffic.last_command.is_some_and(|id| !is_allowed_in_subscriber_mode(env.commands.get(id)))
}
