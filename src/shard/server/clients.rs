//! The CLIENT command family, plus READONLY and READWRITE. Subcommands about other clients query every shard.

use std::net::SocketAddr;
use std::rc::Rc;

use hashbrown::HashSet;

use super::replication;
use crate::commands::clients::{
    ClientFlags, ClientInfo, Events, FilterContext, KillRequest, ListRequest, PauseMode, PauseRequest, ReplyMode,
    SetInfo, Switch, UnblockRequest, parse_name, redirection, set_caching, write_tracking_info,
};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Outcome};
use crate::observe::replication::{LinkState, LinkStatus, ReplicaStatus};
use crate::resp::{Args, Out, Writer};
use crate::session::client::{Client, Connection, PauseReason};
use crate::shard::control::Control;
use crate::shard::mesh::tasks::{Call, ask_control, build_reply};
use crate::shard::scripts::admin::await_writing_scripts;
use crate::shard::scripts::check_no_busy_script;
use crate::shard::{Pause, Shard, ShardIo};
use crate::tracking::Mode;

impl Shard {
    pub(super) fn client_command(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        match self.env.commands.get(id).name {
            "list" => self.start_call(client, id, args, list),
            "kill" => self.start_call(client, id, args, kill),
            "pause" => self.start_call(client, id, args, pause),
            "unpause" => self.start_call(client, id, args, unpause),
            "unblock" => self.start_call(client, id, args, unblock),
            "info" => {
                let fd = io.fd(client.socket).unwrap_or(-1);
                self.answer(client, id, args, |shard, client, out| {
                    let mut line = String::new();
                    shard.describe(client, fd, 0).write_line(&mut line);
                    Writer::new(out, client.session.proto).verbatim(&line);
                    Ok(())
                });
            }
            "reply" => self.client_reply(client, id, args),
            "tracking" => self.client_tracking(io, client, id, args),
            _ => self.answer(client, id, args, |shard, client, out| shard.client_attribute(client, id, args, out)),
        }
    }

    /// Runs the subcommands that read or set an attribute of the calling client.
    fn client_attribute(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>, out: &mut Out) -> Outcome {
        let mut writer = Writer::new(out, client.session.proto);
        match self.env.commands.get(id).name {
            "id" => writer.int(client.id as i64),
            "getname" if client.identity.name.is_empty() => writer.null(),
            "getname" => writer.bulk_str(&client.identity.name),
            "setname" => {
                client.identity.name = parse_name(args.get(2))?;
                writer.ok();
            }
            "setinfo" => {
                match SetInfo::parse(args.get(2), args.get(3))? {
                    SetInfo::LibName(name) => client.identity.lib_name = name,
                    SetInfo::LibVer(version) => client.identity.lib_version = version,
                }
                writer.ok();
            }
            "no-evict" => {
                client.session.no_evict = Switch::parse(args.get(2))? == Switch::On;
                writer.ok();
            }
            "no-touch" => {
                client.session.no_touch = Switch::parse(args.get(2))? == Switch::On;
                writer.ok();
            }
            "capa" => {
                // Unknown capabilities are ignored, so that a newer client can name them.
                client.identity.follows_redirects |= (2..args.len()).any(|at| args.is(at, "redirect"));
                writer.ok();
            }
            "asking" if !(self.gates.cluster || self.env.config.core_endpoints) => {
                return Err(crate::shard::cluster::NOT_ENABLED);
            }
            "asking" => {
                client.session.asking = !client.session.modes.in_block;
                writer.ok();
            }
            name @ ("readonly" | "readwrite") => {
                client.session.read_only = name == "readonly";
                writer.ok();
            }
            "caching" => {
                set_caching(args.get(2), client.tracking.as_deref_mut())?;
                client.tracks = client.tracking.as_ref().is_some_and(|settings| settings.tracks_reads());
                writer.ok();
            }
            "getredir" => writer.int(redirection(client.tracking.as_deref())),
            "trackinginfo" => write_tracking_info(&mut writer, client.tracking.as_deref()),
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }

    fn client_reply(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let mode = match ReplyMode::parse(args.get(2)) {
            Ok(mode) => mode,
            Err(error) => return self.answer(client, id, args, |_, _, _| Err(error)),
        };
        match mode {
            ReplyMode::On => {
                // As in Redis, an earlier SKIP in the same block applies to the command after the block.
                if !(client.session.modes.in_block && client.session.reply_mode == ReplyMode::Skip) {
                    client.session.reply_mode = ReplyMode::On;
                }
                client.output.muted = false;
                self.answer(client, id, args, |_, client, out| {
                    Writer::new(out, client.session.proto).ok();
                    Ok(())
                });
            }
            ReplyMode::Off => {
                client.session.reply_mode = ReplyMode::Off;
                // As in Redis, this also applies to the rest of a block.
                client.output.muted |= client.session.modes.in_block;
            }
            ReplyMode::Skip if client.session.reply_mode == ReplyMode::Off => {}
            ReplyMode::Skip => client.session.reply_mode = ReplyMode::Skip,
        }
    }

    /// Returns a client's CLIENT LIST entry. `input` is the length of its unparsed input.
    pub(in crate::shard) fn describe(&self, client: &Client, fd: i32, input: usize) -> ClientInfo {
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
            (client.paused_by.has(PauseReason::PAUSE) || client.blocked.is_some(), ClientFlags::BLOCKED),
            (client.paused_by.has(PauseReason::ENDING), ClientFlags::CLOSE_AFTER_REPLY),
        ] {
            if on {
                flags = flags.with(flag);
            }
        }
        let output = client.output_bytes();
        let is_running = client.paused_by.has(PauseReason::WORKING) || client.blocked.is_some();
        let subscriptions = self.pubsub.registry.counts(client.socket);
        ClientInfo {
            id: client.id,
            addr: client.address(),
            laddr: client.local_address(),
            fd,
            name: client.identity.name.clone(),
            age: self.env.now_ms.saturating_sub(client.identity.connected_ms) / 1000,
            idle: self.env.now_ms.saturating_sub(client.traffic.active_ms) / 1000,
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
            multi_memory: client.block.queued.as_ref().map_or(0, |multi| multi.bytes()),
            reply_buffer_size: client.output.ready.buf.capacity(),
            reply_buffer_peak: client.output.ready.buf.capacity(),
            output_buffer: output,
            output_list: client.output.ready.attached.len(),
            output_memory: output,
            total_memory: size_of::<Connection>() + input + output,
            events: Events {
                read: !client.paused_by.any() || client.paused_by == PauseReason::MOVING || is_running,
                write: client.output.sending_bytes > 0,
            },
            command: client.traffic.last_command.map(|id| self.env.commands.full_name(id).to_owned()),
            user: client.session.user().map(|user| user.name().to_owned()),
            redirect: Some(redirection(client.tracking.as_deref())),
            proto: client.session.proto,
            lib_name: client.identity.lib_name.clone(),
            lib_ver: client.identity.lib_version.clone(),
            received_bytes: client.traffic.received_bytes,
            sent_bytes: client.traffic.sent_bytes,
            // A running command is counted only when it has finished.
            commands: client.traffic.commands.saturating_sub(is_running.into()),
            shard: self.env.id,
        }
    }

    fn describe_all(&self, io: &mut ShardIo) -> Vec<ClientInfo> {
        self.clients
            .iter()
            .map(|Connection { input, client }| {
                let fd = io.fd(client.socket).unwrap_or(-1);
                self.describe(client, fd, input.bytes.len())
            })
            .collect()
    }

    /// Closes this shard's matching clients and returns their number.
    fn kill(&mut self, io: &mut ShardIo, request: &KillRequest, asking: u64) -> u64 {
        let matching: HashSet<u64> = self
            .describe_all(io)
            .into_iter()
            .filter(|client| request.matches(client, asking))
            .map(|client| client.id)
            .collect();
        let sockets: Vec<_> = self
            .clients
            .iter()
            .filter(|connection| matching.contains(&connection.client.id))
            .map(|connection| (connection.client.id, connection.client.socket))
            .collect();
        for (id, socket) in sockets {
            if id == asking {
                // The calling client still gets its reply.
                self.with_connection(socket, |shard, connection| shard.end_client(&mut connection.client));
            } else {
                self.close(io, socket);
            }
        }
        matching.len() as u64
    }

    fn set_pause(&mut self, pause: Pause) {
        // As in Redis, a pause in force is never shortened or weakened.
        let pause = match self.pauses.by_client() {
            Some(old) => {
                Pause { until_ms: old.until_ms.max(pause.until_ms), writes_only: old.writes_only && pause.writes_only }
            }
            None => pause,
        };
        self.pause(pause);
    }
}

fn with_existing<R>(call: &Call, parse: impl FnOnce(&FilterContext<'_>) -> R) -> R {
    call.here(|shard, _| {
        let is_user = &|user: &[u8]| shard.access.users.get(user).is_some();
        parse(&FilterContext { databases: shard.env.config.databases as usize, is_user })
    })
}

async fn list(call: Rc<Call>) -> Result<Out, Error> {
    let request = with_existing(&call, |existing| ListRequest::parse(&call.args(), existing))?;
    let links = links(&call).await?;
    let clients = call.on_all_clients(|shard, io| shard.describe_all(io)).await;
    let clients = clients.into_iter().flatten().chain(links).collect();
    let text = request.render(clients, call.client_id, call.max_reply_bytes()).ok_or_else(|| call.reply_too_large())?;
    build_reply(call.proto, |out| {
        out.verbatim(&text);
        Ok(())
    })
}

/// Returns the control executor's connections as CLIENT LIST entries.
pub(super) async fn links(call: &Call) -> Result<Vec<ClientInfo>, Error> {
    let status = replication::status(call).await?;
    let (now_ms, executor) = call.here(|shard, _| (shard.env.now_ms, shard.env.shards()));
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
        addr: shown(replica.peer),
        laddr: shown(replica.local),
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
        addr: shown(link.peer),
        laddr: shown(link.local),
        fd: -1,
        age: now_ms.saturating_sub(link.connected_ms) / 1000,
        idle: now_ms.saturating_sub(link.active_ms) / 1000,
        flags: ClientFlags::MASTER,
        events: Events { read: true, write: false },
        ..ClientInfo::default()
    }
}

fn shown(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "?:0".to_owned(), |address| address.to_string())
}

async fn kill(call: Rc<Call>) -> Result<Out, Error> {
    let request = with_existing(&call, |existing| KillRequest::parse(&call.args(), existing))?;
    let (wanted, asking) = (request.clone(), call.client_id);
    let links = links(&call).await?;
    let killed = call.on_all_clients(move |shard, io| shard.kill(io, &wanted, asking)).await;
    let killed_links = kill_links(&call, links.into_iter().filter(|link| request.matches(link, asking))).await;
    build_reply(call.proto, |out| {
        request.write_reply(out, killed.iter().sum::<u64>() + killed_links);
        Ok(())
    })
}

/// Closes connections of the control executor and returns their number.
pub(super) async fn kill_links(call: &Call, links: impl Iterator<Item = ClientInfo>) -> u64 {
    let ids: Vec<u64> = links.map(|link| link.id).collect();
    if ids.is_empty() {
        return 0;
    }
    let killed = ask_control(&call.core, |answer| Control::Kill { clients: ids, answer });
    killed.await.unwrap_or(0) as u64
}

async fn pause(call: Rc<Call>) -> Result<Out, Error> {
    let now_ms = call.here(|shard, _| shard.env.now_ms);
    let request = PauseRequest::parse(&call.args(), now_ms as i64)?;
    if request.until_ms > 0 {
        let pause = Pause { until_ms: request.until_ms as u64, writes_only: request.mode == PauseMode::Write };
        call.here(|shard, _| check_no_busy_script(&shard.env))?;
        call.on_all(|shard, _| shard.begin_pending_pause()).await;
        super::migrate::await_transfers(&call, pause.until_ms).await;
        let waited = await_writing_scripts(&call, pause.until_ms).await;
        let is_granted = waited.is_ok();
        call.on_all(move |shard, _| {
            if is_granted {
                shard.set_pause(pause);
            }
            shard.end_pending_pause();
        })
        .await;
        waited?;
    }
    call.ok()
}

async fn unblock(call: Rc<Call>) -> Result<Out, Error> {
    let UnblockRequest { id, reason } = UnblockRequest::parse(&call.args())?;
    let unblocked = call.on_all_clients(move |shard, io| shard.unblock(io, id, reason)).await;
    call.int(i64::from(unblocked.contains(&true)))
}

async fn unpause(call: Rc<Call>) -> Result<Out, Error> {
    call.on_all(|shard, _| shard.unpause()).await;
    call.ok()
}
