//! Sends a forwarded client's commands to the primary, and follows their effects on its session there.
//!
//! Each forwarded command has exactly one reply. The only pushes on a link are invalidations.

use super::Failover;
use super::machine::{Route, Situation, has_portable_tracking};
use super::places::{self, Place, is_scan, parse_cursor};
use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::options::database;
use crate::commands::{Command, Flags, Group, Handler, Server};
use crate::resp::{Args, OwnedArgs};
use crate::session::client::{Blocked, Client, PauseReason};
use crate::session::table::ClientTable;
use crate::session::upstream::{Owed, Purpose, Upstream};
use crate::shard::pipeline::Step;
use crate::shard::push::tracking::{Invalidator, Tracking};
use crate::shard::scripts::Scripts;
use crate::shard::transactions::multi::forget_block;
use crate::shard::{Env, Shard, ShardIo};
use crate::tracking::{Mode, Settings};

/// Asks the primary to track the reads of a new session.
fn push_tracking(upstream: &mut Upstream, settings: &Settings) {
    let option_and_answer: Option<(&[u8], &[u8])> = match settings.mode {
        Mode::OptIn => Some((b"OPTIN", b"YES")),
        Mode::OptOut => Some((b"OPTOUT", b"NO")),
        Mode::Reads | Mode::Broadcast => None,
    };
    let mut words: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"ON"];
    words.extend(option_and_answer.map(|(option, _)| option));
    if settings.noloop {
        words.push(b"NOLOOP");
    }
    upstream.push(&words, Owed::Setup);
    upstream.is_tracked = true;
    if let Some((_, answer)) = option_and_answer.filter(|_| settings.caching) {
        upstream.push(&[b"CLIENT", b"CACHING", answer], Owed::Setup);
        upstream.has_caching_flag = true;
    }
}

/// Returns a blocked command's arguments, with the time that it has left.
pub(super) fn with_remaining_timeout(env: &Env, blocked: &Blocked) -> OwnedArgs {
    let args = blocked.args.args();
    let Some(until_ms) = blocked.until_ms else { return args.to_owned() };
    let left_ms = until_ms.saturating_sub(env.now.steady_ms).max(1);
    let seconds = format!("{}.{:03}", left_ms / 1000, left_ms % 1000);
    let (index, timeout) = match env.commands.get(blocked.command).name {
        "xread" | "xreadgroup" => (block_argument(&args, blocked.keys.start), left_ms.to_string()),
        "wait" | "waitaof" => (Some(args.len() - 1), left_ms.to_string()),
        "blmovem" => (Some(5), seconds),
        "blmpop" | "bzmpop" => (Some(1), seconds),
        "blpop" | "brpop" | "blmove" | "brpoplpush" | "bzpopmin" | "bzpopmax" => (Some(args.len() - 1), seconds),
        _ => return args.to_owned(),
    };
    (0..args.len()).map(|at| if Some(at) == index { timeout.as_bytes() } else { args.get(at) }).collect()
}

/// Returns the index of the value of a stream read's BLOCK option.
fn block_argument(args: &Args<'_>, first_key: usize) -> Option<usize> {
    let mut at = 1;
    while at < first_key && !args.is(at, "block") {
        // A group or a consumer may be called "block".
        at += if args.is(at, "group") { 3 } else { 1 };
    }
    (at < first_key).then_some(at + 1)
}

/// Queues a command for the primary. Clients assume that a connection keeps the scripts that it has run. So this member
/// keeps them too, and EVALSHA takes its script along: once per link, and always in a block, which NOSCRIPT would tear.
fn push(env: &Env, scripts: &mut Scripts, client: &mut Client, id: CommandId, args: &Args<'_>, owed: Owed) {
    let command = env.commands.get(id);
    client.identity.has_forwarded_write |=
        command.flags.has(Flags::WRITE) || command.group == Group::Scripting && !only_reads(command);
    let name: Option<&[u8]> = match command.name {
        "evalsha" => Some(b"eval"),
        "evalsha_ro" => Some(b"eval_ro"),
        _ => None,
    };
    let may_use = |id| {
        let request = env.acl_request(id, args, client.session.database);
        client.session.restricted_user().is_none_or(|user| user.check(&request).is_ok())
    };
    if matches!(command.handler, Handler::Server(Server::Eval)) && may_use(id) {
        scripts.cache(args.get(1));
    }
    let name = name.filter(|name| may_use(id) && env.commands.find(name).is_some_and(may_use));
    let Some(upstream) = &mut client.upstream else { return };
    let name = name.filter(|_| upstream.in_multi || !upstream.has_script(args.get(1)));
    let body = name.and_then(|_| env.shared.scripting.registry.body_of(args.get(1)));
    let mut words = Vec::from_iter(args.iter_from(0));
    if let (Some(name), Some(body)) = (name, &body) {
        if !upstream.in_multi {
            upstream.note_script(args.get(1));
        }
        words[0] = name;
        words[1] = body;
    }
    upstream.has_published |= matches!(command.name, "publish" | "spublish");
    upstream.push(&words, owed);
}

/// Returns the cursor of a scan, unless the command begins one.
fn continued_cursor(command: &Command, args: &Args<'_>) -> Option<u64> {
    let index = is_scan(command).then_some(if command.name == "scan" { 1 } else { 2 })?;
    parse_cursor(args.opt(index)?).filter(|cursor| *cursor != 0)
}

/// Whether a command shows no intent to write.
fn only_reads(command: &Command) -> bool {
    match command.handler {
        Handler::Server(Server::Select | Server::PubSub) => true,
        Handler::Server(Server::Script | Server::Function) => matches!(command.name, "exists" | "list" | "dump"),
        _ => command.flags.has(Flags::READONLY) || command.name == "caching",
    }
}

/// Queues a new command for the primary, and follows its effect on the session there.
fn push_new(env: &Env, scripts: &mut Scripts, client: &mut Client, id: CommandId, args: &Args<'_>) {
    let is_muted = client.session.reply_mode != ReplyMode::On;
    if client.session.reply_mode == ReplyMode::Skip {
        client.session.reply_mode = ReplyMode::On;
    }
    let Some(upstream) = &mut client.upstream else { return };
    let command = env.commands.get(id);
    upstream.has_caching_flag = command.name == "caching";
    if let Some(cursor) = continued_cursor(command, args)
        && let Some(index) = upstream.cursors.iter().position(|open| *open == cursor)
    {
        upstream.cursors.remove(index);
    }
    if !only_reads(command) {
        client.identity.purpose = Purpose::Primary;
    }
    let may_block = command.flags.has(Flags::BLOCKING)
        && (!command.name.starts_with("xread") || block_argument(args, args.len()).is_some());
    let mut selected = None;
    match command.handler {
        Handler::Server(Server::Select) => {
            selected = database(env.config.databases as usize, args.get(1)).ok();
            if upstream.in_multi {
                upstream.block_database = selected.take().or(upstream.block_database);
            }
        }
        Handler::Server(Server::Multi) => upstream.in_multi = true,
        Handler::Server(end @ (Server::Exec | Server::Discard)) if upstream.in_multi => {
            upstream.in_multi = false;
            upstream.is_watching = false;
            selected = upstream.block_database.take().filter(|_| matches!(end, Server::Exec));
            if std::mem::take(&mut upstream.has_broken_watch) && matches!(end, Server::Exec) {
                return upstream.push(&[b"DISCARD"], if is_muted { Owed::Discard } else { Owed::NullArray });
            }
        }
        Handler::Server(Server::Watch) => upstream.is_watching = true,
        Handler::Server(Server::Unwatch) if !upstream.in_multi => {
            upstream.is_watching = false;
            upstream.has_broken_watch = false;
        }
        // A hang-up then cancels the command, so that the primary does not serve the client.
        _ if !upstream.in_multi && may_block => {
            client.paused_by.add(PauseReason::BLOCKED);
        }
        _ => {}
    }
    let owed = match selected {
        Some(database) => Owed::Select { database, is_muted },
        None if is_muted => Owed::Discard,
        None if is_scan(command) => Owed::Scan,
        None => Owed::Deliver,
    };
    push(env, scripts, client, id, args, owed);
}

impl Failover {
    /// Routes a command of a forwarded client. Returns `None` if it runs here now.
    #[cold]
    pub(in crate::shard) fn forward(
        &mut self,
        env: &Env,
        scripts: &mut Scripts,
        client: &mut Client,
        args: &Args<'_>,
    ) -> Option<Step> {
        let id = env.commands.resolve(args).ok().map(|(id, _)| id);
        let situation = self.situation(env);
        let place = id.zip(client.upstream.as_deref()).map(|(id, it)| place_of(env, &situation, client, it, id, args));
        let step = match situation.route(client, place) {
            Route::Here => return None,
            Route::AfterEarlierCommands => return Some(Step::after_earlier_commands(client)),
            Route::Dismiss => return Some(self.dismiss(client)),
            Route::AfterSession => {
                client.paused_by.add(PauseReason::SUCCESSOR);
                Step::Wait
            }
            Route::Primary => {
                push_new(env, scripts, client, id?, args);
                client.traffic.last_command = id;
                client.clear_caching_flag(&env.commands, id);
                Step::Done
            }
        };
        self.mark_due(client.socket);
        Some(step)
    }

    /// Ends a session that owes no reply, and lets the client continue.
    pub(super) fn end_forwarding(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        tracking: &mut Tracking,
        io: &mut ShardIo,
        client: &mut Client,
    ) {
        let upstream = self.links.close(io, client);
        if upstream.is_some_and(|upstream| upstream.is_tracked) {
            Invalidator { tracking, env, clients }.invalidate_cache_of(client);
            clients.mark_for_flush(client);
        }
        self.needs_check = true;
        // WAIT must cover the forwarded writes.
        client.wrote = true;
        clients.resume(&env.commands, client, PauseReason::SUCCESSOR);
    }
}

impl Shard {
    /// Gives a client a session on the primary, with the block that it has queued. Returns false if the block cannot move.
    pub(super) fn begin_forwarding(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        if let Some(multi) = &client.block.queued {
            let mut places = multi.batch.requests.iter().map(|request| places::usual(&self.env, request.command, true));
            let is_renamed = self.env.commands.find(b"multi").is_none();
            if is_renamed || multi.failed || places.any(|place| place != Place::Primary) {
                return false;
            }
        }
        let is_tracked = has_portable_tracking(client);
        let upstream = client.upstream.insert(Box::default());
        upstream.began_ms = self.env.now.steady_ms;
        if let Some(settings) = client.tracking.as_ref().filter(|_| is_tracked) {
            push_tracking(upstream, settings);
        }
        upstream.has_broken_watch = !client.block.watched.is_empty();
        if let Some(multi) = client.block.queued.take() {
            client.identity.purpose = Purpose::Primary;
            upstream.in_multi = true;
            upstream.block_database = Some(multi.database);
            upstream.push(&[b"MULTI"], Owed::Discard);
            for request in &multi.batch.requests {
                let args = multi.batch.args(request);
                push(&self.env, &mut self.scripts, client, request.command, &args, Owed::Discard);
            }
            forget_block(&mut self.batches, client);
        }
        self.unwatch(io, client);
        self.failover.needs_check = true;
        self.failover.mark_due(client.socket);
        true
    }
}

fn place_of(
    env: &Env,
    situation: &Situation<'_>,
    client: &Client,
    upstream: &Upstream,
    id: CommandId,
    args: &Args<'_>,
) -> Place {
    let command = env.commands.get(id);
    if is_scan(command) && client.identity.purpose == Purpose::Unknown {
        return Place::Here;
    }
    let has_unknown_cursor = continued_cursor(command, args).is_some_and(|cursor| !upstream.cursors.contains(&cursor));
    // A cursor within the reply to EXEC would go unrecorded.
    if has_unknown_cursor || is_scan(command) && upstream.in_multi {
        return Place::Nowhere;
    }
    let begins_transaction = matches!(command.handler, Handler::Server(Server::Multi | Server::Watch));
    if begins_transaction && !upstream.has_state() && situation.is_too_late_for_transaction(client) {
        return Place::Nowhere;
    }
    let request = || env.acl_request(id, args, client.session.database);
    let is_denied = || client.session.restricted_user().is_some_and(|user| user.check(&request()).is_err());
    match places::for_client(env, situation, client, id).unwrap_or_else(|| places::usual(env, id, upstream.in_multi)) {
        Place::Here if upstream.is_tracked && command.name == "caching" => Place::Primary,
        Place::Nowhere if !upstream.in_multi && is_denied() => Place::Here,
        Place::BetweenLinks if upstream.has_state() => Place::Nowhere,
        place => place,
    }
}
