//! The CLIENT command family, plus READONLY and READWRITE. Subcommands about other clients query the live shards.
//! `shard/clients/pauses.rs` enforces CLIENT PAUSE, and `tracking.rs` has CLIENT TRACKING.

use std::rc::Rc;

use hashbrown::HashSet;

use super::client_info::{candidates, describe, describe_connection, links};
use super::session::ok;
use crate::base::transit;
use crate::commands::clients::{
    ClientInfo, FilterContext, KillRequest, ListRequest, PauseMode, PauseRequest, ReplyMode, SetInfo, Switch,
    UnblockRequest, parse_name, redirect_client_id, set_caching, write_tracking_info,
};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Outcome};
use crate::resp::{Args, Out, Writer};
use crate::runtime::{Core, SocketId};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::control::ControlRequest;
use crate::shard::failover::notices::set_notices;
use crate::shard::limits::INPUT_POLL;
use crate::shard::mesh::tasks::{TaskCall, ask_control, ask_task, build_reply, on_each};
use crate::shard::scripts::admin::await_writing_scripts;
use crate::shard::scripts::check_no_busy_locks;
use crate::shard::{Env, Pause, Shard, ShardIo};

/// The clients that CLIENT KILL has closed on one shard.
struct Killed {
    shard: usize,
    count: u64,
    /// The clients that had commands on other shards.
    unanswered: HashSet<SocketId>,
}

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
                    describe(&shard.env, shard.pubsub.registry(), client, fd, 0).write_line(&mut line);
                    Writer::new(out, client.session.proto).verbatim(&line);
                    Ok(())
                });
            }
            "reply" => match ReplyMode::parse(args.get(2)) {
                Ok(mode) => {
                    set_reply_mode(client, mode);
                    if mode == ReplyMode::On {
                        self.answer(client, id, args, |_, client, out| ok(client, out));
                    }
                }
                Err(error) => self.answer(client, id, args, |_, _, _| Err(error)),
            },
            "tracking" => self.client_tracking(io, client, id, args),
            _ => {
                self.answer(client, id, args, |shard, client, out| client_attribute(&shard.env, client, id, args, out))
            }
        }
    }

    /// Closes this shard's matching clients.
    fn kill(&mut self, io: &mut ShardIo, request: &KillRequest, asking: u64) -> Killed {
        let mut describe = |connection| describe_connection(&self.env, self.pubsub.registry(), io, connection);
        let sockets: Vec<_> = candidates(&self.clients, &request.filter)
            .filter(|connection| request.matches(&describe(*connection), asking))
            .map(|connection| (connection.client.id, connection.client.socket))
            .collect();
        let mut killed = Killed { shard: self.env.id, count: sockets.len() as u64, unanswered: HashSet::new() };
        for (id, socket) in sockets {
            if id == asking {
                // The calling client still gets its reply.
                self.clients.with_client(socket, ClientTable::end);
            } else {
                if self.clients.get(socket).is_some_and(|client| !client.output.replies.is_empty()) {
                    killed.unanswered.insert(socket);
                }
                self.close(io, socket);
            }
        }
        killed
    }
}

/// Runs the subcommands that read or set an attribute of the calling client.
fn client_attribute(env: &Env, client: &mut Client, id: CommandId, args: &Args<'_>, out: &mut Out) -> Outcome {
    let mut writer = Writer::new(out, client.session.proto);
    match env.commands.get(id).name {
        "id" => writer.int(client.id as i64),
        "getname" if client.identity.name.is_empty() => writer.null(),
        "getname" => writer.bulk_str(&client.identity.name),
        "setname" => {
            client.identity.name = parse_name(args.get(2))?;
            writer.ok();
        }
        "setinfo" => {
            match SetInfo::parse(args.get(2), args.get(3))? {
                SetInfo::LibName(name) => client.identity.lib_name = name.into(),
                SetInfo::LibVer(version) => client.identity.lib_version = version.into(),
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
        "import-source" => {
            if !env.config.import_mode && !args.is(2, "off") {
                return Err(Error::text("ERR Server is not in import mode"));
            }
            client.set_import_source(Switch::parse(args.get(2))? == Switch::On);
            writer.ok();
        }
        "maint_notifications" => {
            set_notices(&env.config, client, args)?;
            writer.ok();
        }
        "capa" => {
            // Unknown capabilities are ignored, so that a newer client can name them.
            client.identity.follows_redirects |= (2..args.len()).any(|at| args.is(at, "redirect"));
            writer.ok();
        }
        "asking" if !(env.config.cluster_enabled || env.config.core_endpoints) => {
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
        "getredir" => writer.int(redirect_client_id(client.tracking.as_deref())),
        "trackinginfo" => write_tracking_info(&mut writer, client.tracking.as_deref()),
        _ => return Err(Error::Syntax),
    }
    Ok(())
}

/// Applies CLIENT REPLY.
fn set_reply_mode(client: &mut Client, mode: ReplyMode) {
    match mode {
        ReplyMode::On => {
            // As in Redis, an earlier SKIP in the same MULTI block stays in force, and applies to the command after
            // EXEC.
            if !(client.session.modes.in_block && client.session.reply_mode == ReplyMode::Skip) {
                client.session.reply_mode = ReplyMode::On;
            }
            client.output.muted = false;
        }
        ReplyMode::Off => {
            client.session.reply_mode = ReplyMode::Off;
            // As in Redis, CLIENT REPLY OFF also silences the rest of a MULTI block.
            client.output.muted |= client.session.modes.in_block;
        }
        ReplyMode::Skip if client.session.reply_mode == ReplyMode::Off => {}
        ReplyMode::Skip => client.session.reply_mode = ReplyMode::Skip,
    }
}

/// Combines a new pause with the current pause. As in Redis, the current pause is never shortened or weakened.
fn extend_pause(old: Option<Pause>, new: Pause) -> Pause {
    old.map_or(new, |old| Pause {
        until_ms: old.until_ms.max(new.until_ms),
        writes_only: old.writes_only && new.writes_only,
    })
}

fn with_filter_context<R>(call: &TaskCall, parse: impl FnOnce(&FilterContext<'_>) -> R) -> R {
    call.here(|shard, _| {
        let is_user = &|user: &[u8]| shard.access.users.get(user).is_some();
        parse(&FilterContext { databases: shard.env.config.databases as usize, is_user })
    })
}

async fn list(call: Rc<TaskCall>) -> Result<Out, Error> {
    let request = with_filter_context(&call, |existing| ListRequest::parse(&call.args(), existing))?;
    let links = links(&call).await?;
    let filter = request.filter.clone();
    let describe = move |shard: &mut Shard, io: &mut ShardIo| {
        let describe = |connection| describe_connection(&shard.env, shard.pubsub.registry(), io, connection);
        transit::counted(|| candidates(&shard.clients, &filter).map(describe).collect::<Vec<_>>())
    };
    let clients = call.on_all_clients(describe).await;
    let clients = clients.iter().flat_map(|(clients, _)| clients).chain(&links);
    let text = request.render(clients, call.client_id, call.max_reply_bytes()).ok_or_else(|| call.reply_too_large())?;
    build_reply(call.proto, |out| {
        out.verbatim(&text);
        Ok(())
    })
}

async fn kill(call: Rc<TaskCall>) -> Result<Out, Error> {
    let request = with_filter_context(&call, |existing| KillRequest::parse(&call.args(), existing))?;
    let wanted = request.clone();
    let asking = call.client_id;
    let links = links(&call).await?;
    let killed = call.on_all_clients(move |shard, io| shard.kill(io, &wanted, asking)).await;
    call.here(|shard, _| kill_on_sentinel_port(&shard.env, &request, &call));
    let count: u64 = killed.iter().map(|killed| killed.count).sum();
    // A block may hold the locks that those commands need.
    for killed in killed.into_iter().filter(|killed| !killed.unanswered.is_empty() && !call.locked) {
        ask_task(&call.core, killed.shard, |core| run_last_commands(core, killed)).await;
    }
    let killed_links = kill_links(&call, links.into_iter().filter(|link| request.matches(link, asking))).await;
    build_reply(call.proto, |out| {
        request.write_reply(out, count + killed_links);
        Ok(())
    })
}

/// Closes the clients that have logged in to a group's Sentinel port as the user that CLIENT KILL names. They are not
/// in CLIENT LIST, so they are not counted, and a filter for an ID or an address excludes them.
fn kill_on_sentinel_port(env: &Env, request: &KillRequest, call: &TaskCall) {
    let (Some(ports), args) = (&env.shared.process.group_ports, call.args()) else { return };
    for at in (3..args.len()).filter(|at| args.is(at - 1, "user")) {
        let user = Some(String::from_utf8_lossy(args.get(at)).into_owned());
        let client = ClientInfo { user, ..ClientInfo::default() };
        if request.matches(&client, call.client_id) {
            ports.publish(|news| news.killed_users.extend(client.user));
        }
    }
}

/// Has the other shards run the commands that backpressure holds for killed clients, before CLIENT KILL replies. Dropping
/// them would leave gaps in a pipeline. A command that needs a lock or the end of a pause still waits for that.
///
/// This runs on the clients' shard, whose messages arrive in order.
async fn run_last_commands(core: Rc<Core<Shard>>, killed: Killed) {
    let live = core.with(|shard, io| {
        // A polling shard may still be filling the batches with these commands.
        shard.post_publications(io);
        shard.batches.post_all(&mut shard.metrics.stats.counters, io, None);
        shard.env.live.clone()
    });
    let run = move |shard: &mut Shard, io: &mut ShardIo| shard.run_last_commands(io, killed.shard, &killed.unanswered);
    while on_each(&core, &live, run.clone()).await.contains(&true) {
        // The rest waits for eviction, or follows large replies.
        core.tasks.sleep(INPUT_POLL).await;
    }
}

/// Closes replication links of the control executor and returns their number.
async fn kill_links(call: &TaskCall, links: impl Iterator<Item = ClientInfo>) -> u64 {
    let ids: Vec<u64> = links.map(|link| link.id).collect();
    if ids.is_empty() {
        return 0;
    }
    let killed = ask_control(&call.core, |answer| ControlRequest::Kill { clients: ids, answer });
    killed.await.unwrap_or(0) as u64
}

async fn pause(call: Rc<TaskCall>) -> Result<Out, Error> {
    let now_ms = call.here(|shard, _| shard.env.now.steady_ms);
    let request = PauseRequest::parse(&call.args(), now_ms as i64)?;
    if request.until_ms > 0 {
        let pause = Pause { until_ms: request.until_ms as u64, writes_only: request.mode == PauseMode::Write };
        call.here(|shard, _| check_no_busy_locks(&shard.env))?;
        call.on_all(|shard, _| {
            shard.pauses.begin_pending();
            shard.apply_holds();
        })
        .await;
        super::migrate::await_transfers(&call, pause.until_ms).await;
        let waited = await_writing_scripts(&call, pause.until_ms).await;
        let is_granted = waited.is_ok();
        call.on_all(move |shard, _| {
            if is_granted {
                let extended = extend_pause(shard.pauses.by_client(), pause);
                shard.pause(extended);
            }
            shard.pauses.end_pending();
            shard.apply_holds();
        })
        .await;
        waited?;
    }
    call.ok()
}

async fn unblock(call: Rc<TaskCall>) -> Result<Out, Error> {
    let UnblockRequest { id, reason } = UnblockRequest::parse(&call.args())?;
    let unblocked = call.on_all_clients(move |shard, io| shard.unblock(io, id, reason)).await;
    call.int(i64::from(unblocked.contains(&true)))
}

async fn unpause(call: Rc<TaskCall>) -> Result<Out, Error> {
    call.on_all(|shard, _| shard.unpause()).await;
    call.ok()
}
