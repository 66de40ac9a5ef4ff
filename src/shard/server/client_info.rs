//! Describes connections as CLIENT LIST entries: a shard's clients, and the control executor's replication links.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use super::replication;
use crate::commands::Error;
use crate::commands::clients::{ClientFlags, ClientInfo, Events, Filter, redirect_client_id};
use crate::observe::replication::{LinkState, LinkStatus, ReplicaStatus};
use crate::pubsub::Registry;
use crate::session::client::{Client, Connection, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::clients::memory::{input_bytes, total_bytes};
use crate::shard::mesh::tasks::TaskCall;
use crate::shard::{Env, ShardIo};
use crate::tracking::Mode;

/// Returns a client's CLIENT LIST entry. `input` is the length of its unparsed input.
pub(crate) fn describe(env: &Env, registry: &Registry, client: &Client, fd: i32, input: usize) -> ClientInfo {
    let mut flags = ClientFlags::NONE;
    let tracking = client.tracking.as_deref();
    for (on, flag) in [
        (client.block.queued.is_some() || client.block.running.is_some(), ClientFlags::MULTI),
        (client.monitor, ClientFlags::MONITOR.with(ClientFlags::REPLICA)),
        (client.subscribed, ClientFlags::PUBSUB),
        (client.identity.unix_path.is_some(), ClientFlags::UNIX_SOCKET),
        (tracking.is_some(), ClientFlags::TRACKING),
        (tracking.is_some_and(|settings| settings.is_broken()), ClientFlags::TRACKING_BROKEN_REDIRECT),
        (tracking.is_some_and(|settings| settings.mode == Mode::Broadcast), ClientFlags::TRACKING_BROADCAST),
        (client.session.read_only, ClientFlags::READONLY),
        (client.session.no_evict, ClientFlags::NO_EVICT),
        (client.session.no_touch, ClientFlags::NO_TOUCH),
        (client.session.import_source, ClientFlags::IMPORT_SOURCE),
        (client.paused_by.has(PauseReason::PAUSE) || client.blocked.is_some(), ClientFlags::BLOCKED),
        (client.paused_by.has(PauseReason::ENDING), ClientFlags::CLOSE_AFTER_REPLY),
    ] {
        if on {
            flags = flags.with(flag);
        }
    }
    let output = client.output_bytes();
    let is_running = client.paused_by.has(PauseReason::WORKING) || client.blocked.is_some();
    let subscriptions = registry.counts(client.socket);
    ClientInfo {
        id: client.id,
        addr: client.address(),
        laddr: client.local_address(),
        fd,
        name: client.identity.name.clone(),
        age: env.now.steady_ms.saturating_sub(client.identity.connected_ms) / 1000,
        idle: env.now.steady_ms.saturating_sub(client.traffic.active_ms) / 1000,
        flags,
        follows_redirects: client.identity.follows_redirects,
        db: client.session.database,
        subscriptions: subscriptions.channels,
        pattern_subscriptions: subscriptions.patterns,
        shard_subscriptions: subscriptions.shard_channels,
        multi: client.block.queued.as_ref().map(|multi| multi.commands()),
        watch: client.block.watched.len(),
        query_buffer: input,
        query_buffer_free: 0,
        argv_memory: 0,
        multi_memory: client.block.queued_bytes(),
        reply_buffer_size: client.output.ready.buf.capacity(),
        reply_buffer_peak: client.output.ready.buf.capacity(),
        output_buffer: output,
        output_list: client.output.ready.attached.len(),
        output_memory: output,
        total_memory: total_bytes(registry, input, client),
        events: Events {
            read: !client.paused_by.any() || client.paused_by == PauseReason::MOVING || is_running,
            write: client.output.sending_bytes > 0,
        },
        command: client.traffic.last_command.map(|id| env.commands.full_name(id).to_owned()),
        user: client.session.user().map(|user| user.name().to_owned()),
        redirect: Some(redirect_client_id(client.tracking.as_deref())),
        proto: client.session.proto,
        lib_name: client.identity.lib_name.to_string(),
        lib_ver: client.identity.lib_version.to_string(),
        received_bytes: client.traffic.received_bytes,
        sent_bytes: client.traffic.sent_bytes,
        // A running command is counted only when it has finished.
        commands: client.traffic.commands.saturating_sub(is_running.into()),
        shard: env.id,
    }
}

/// Iterates over this shard's connections that may pass a filter.
pub(super) fn candidates<'a>(clients: &'a ClientTable, filter: &Filter) -> impl Iterator<Item = &'a Connection> {
    let may_pass = filter.preselection();
    clients.iter().filter(move |Connection { client, .. }| may_pass(client.id, client.identity.ends.peer))
}

/// Returns the entry of a client that is not running a command, with its input.
pub(crate) fn describe_connection(
    env: &Env,
    registry: &Registry,
    io: &mut ShardIo,
    connection: &Connection,
) -> ClientInfo {
    let Connection { input, client } = connection;
    ClientInfo {
        query_buffer: input.len() + input.parser.large_bytes_received(),
        ..describe(env, registry, client, io.fd(client.socket).unwrap_or(-1), input_bytes(input))
    }
}

/// Returns the control executor's replication links as CLIENT LIST entries.
pub(super) async fn links(call: &TaskCall) -> Result<Vec<ClientInfo>, Error> {
    let may_have_links =
        |env: &Env| env.role.is_replica() || env.shared.replication.replicas.load(Ordering::Relaxed) > 0;
    if !call.here(|shard, _| may_have_links(&shard.env)) {
        return Ok(Vec::new());
    }
    let status = replication::status(call).await?;
    let (now_ms, executor) = call.here(|shard, _| (shard.env.now.steady_ms, shard.env.shards()));
    let mut links: Vec<ClientInfo> = status.replicas.iter().map(|replica| describe_replica(replica, now_ms)).collect();
    let connected = status.link.as_ref().filter(|link| link.state == LinkState::Connected);
    links.extend(connected.map(|link| describe_primary(link, now_ms)));
    links.iter_mut().for_each(|link| link.shard = executor);
    Ok(links)
}

fn describe_replica(replica: &ReplicaStatus, now_ms: u64) -> ClientInfo {
    let output = replica.output_bytes as usize;
    ClientInfo {
        id: replica.client_id,
        addr: format_address(replica.peer),
        laddr: format_address(replica.local),
        fd: replica.fd,
        name: replica.name.clone(),
        age: now_ms.saturating_sub(replica.connected_ms) / 1000,
        idle: now_ms.saturating_sub(replica.active_ms) / 1000,
        flags: ClientFlags::REPLICA,
        output_memory: output,
        total_memory: output,
        sent_bytes: replica.sent_bytes,
        events: Events { read: true, write: output > 0 },
        command: Some("replconf".to_owned()),
        user: replica.user.clone(),
        ..ClientInfo::default()
    }
}

fn describe_primary(link: &LinkStatus, now_ms: u64) -> ClientInfo {
    ClientInfo {
        id: link.client_id,
        addr: format_address(link.peer),
        laddr: format_address(link.local),
        fd: -1,
        age: now_ms.saturating_sub(link.connected_ms) / 1000,
        idle: now_ms.saturating_sub(link.active_ms) / 1000,
        flags: ClientFlags::MASTER,
        events: Events { read: true, write: false },
        ..ClientInfo::default()
    }
}

fn format_address(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "?:0".to_owned(), |address| address.to_string())
}
