//! Decides where each command of a forwarded client runs.
//!
//! The primary has the client's MULTI block and watched keys, and checks its permissions. This node keeps its
//! subscriptions and answers the commands about itself, such as INFO and ROLE.
//!
//! Invariants
//! - A command runs here only when no reply of the primary is outstanding, so replies stay in order.
//! - Each forwarded command has exactly one reply, and causes no push on the link.

use crate::commands::clients::ReplyMode;
use crate::commands::lookup::CommandId;
use crate::commands::options::database;
use crate::commands::{Command, Flags, Handler, Server};
use crate::resp::{Args, OwnedArgs, Proto};
use crate::session::client::{Blocked, Client, PauseReason};
use crate::session::upstream::{Owed, Purpose};
use crate::shard::pipeline::Step;
use crate::shard::transactions::multi::forget_block;
use crate::shard::{Env, Shard, ShardIo};

#[derive(PartialEq, Eq)]
enum Place {
    Primary,
    Here,
    /// The command can run on neither node alone, so the client must connect again.
    Nowhere,
}

/// Whether a command reads or changes what only the primary has up to date.
pub(super) fn needs_primary(command: &Command) -> bool {
    use Server::{Eval, EvalSha, Fcall, Function, PubSub, Script, Wait, WaitAof, Watch};
    match command.handler {
        Handler::Server(Script | Function) => !matches!(command.name, "kill" | "stats" | "debug"),
        Handler::Server(Eval | EvalSha | Fcall | PubSub | Wait | WaitAof | Watch) => true,
        _ => [Flags::WRITE, Flags::READONLY, Flags::MAY_REPLICATE].into_iter().any(|flag| command.flags.has(flag)),
    }
}

fn place_of(command: &Command, in_multi: bool) -> Place {
    use Server::{Auth, Discard, Echo, Exec, Hello, Info, Multi, Ping, Quit, Reset, Select, Time, Unwatch};
    match command.handler {
        _ if is_scan(command) => Place::Nowhere,
        _ if needs_primary(command) => Place::Primary,
        Handler::Server(Multi | Exec | Discard | Unwatch | Select) => Place::Primary,
        Handler::Server(Ping | Echo | Time | Info) if in_multi => Place::Primary,
        Handler::Server(Auth | Hello | Reset) => Place::Nowhere,
        Handler::Server(Quit) => Place::Here,
        _ if in_multi => Place::Nowhere,
        _ => Place::Here,
    }
}

/// Whether a command would succeed on a replica, but is meant to change the primary.
pub(super) fn reconfigures(env: &Env, id: CommandId) -> bool {
    matches!(env.commands.full_name(id), "config|set" | "client|pause" | "acl|setuser" | "acl|deluser" | "acl|load")
}

/// Whether a command uses a cursor. It is never forwarded, because a pool could mix the cursors of the two nodes.
pub(super) fn is_scan(command: &Command) -> bool {
    matches!(command.name, "scan" | "hscan" | "sscan" | "zscan")
}

/// Returns a blocked command's arguments, with the time that it has left.
pub(super) fn with_remaining_timeout(env: &Env, blocked: &Blocked) -> OwnedArgs {
    let args = blocked.args.args();
    let Some(until_ms) = blocked.until_ms else { return args.to_owned() };
    let left_ms = until_ms.saturating_sub(env.now.steady_ms).max(1);
    let seconds = format!("{}.{:03}", left_ms / 1000, left_ms % 1000);
    let (index, timeout) = match env.commands.get(blocked.command).name {
        "xread" | "xreadgroup" => (block_argument(&args, blocked.keys.start), left_ms.to_string()),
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

/// Queues a command for the primary. EVALSHA takes its script along, because clients assume that a connection keeps the
/// scripts that it has run.
fn push(env: &Env, client: &mut Client, id: CommandId, args: &Args<'_>, owed: Owed) {
    let name: Option<&[u8]> = match env.commands.get(id).name {
        "evalsha" => Some(b"eval"),
        "evalsha_ro" => Some(b"eval_ro"),
        _ => None,
    };
    let may_use = |id| {
        let request = env.acl_request(id, args, client.session.database);
        client.session.restricted_user().is_none_or(|user| user.check(&request).is_ok())
    };
    let name = name.filter(|name| may_use(id) && env.commands.find(name).is_some_and(may_use));
    let body = name.and_then(|_| env.shared.scripting.registry.body_of(args.get(1)));
    let mut words = Vec::from_iter(args.iter_from(0));
    if let (Some(name), Some(body)) = (name, &body) {
        words[0] = name;
        words[1] = body;
    }
    if let Some(upstream) = &mut client.upstream {
        upstream.push(&words, owed);
    }
}

/// Queues a new command for the primary, and follows its effect on the session there.
fn push_new(env: &Env, client: &mut Client, id: CommandId, args: &Args<'_>) {
    let is_muted = client.session.reply_mode != ReplyMode::On;
    if client.session.reply_mode == ReplyMode::Skip {
        client.session.reply_mode = ReplyMode::On;
    }
    let Some(upstream) = &mut client.upstream else { return };
    let command = env.commands.get(id);
    if !command.flags.has(Flags::READONLY) && command.name != "select" {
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
            selected = upstream.block_database.take().filter(|_| matches!(end, Server::Exec));
            if std::mem::take(&mut upstream.has_broken_watch) && matches!(end, Server::Exec) {
                return upstream.push(&[b"DISCARD"], if is_muted { Owed::Discard } else { Owed::NullArray });
            }
        }
        Handler::Server(Server::Unwatch) if !upstream.in_multi => upstream.has_broken_watch = false,
        // A blocked client that hangs up is closed at once, so that the primary does not serve it.
        _ if !upstream.in_multi && may_block => {
            client.paused_by.add(PauseReason::BLOCKED);
        }
        _ => {}
    }
    let owed = match selected {
        Some(database) => Owed::Select { database, is_muted },
        None if is_muted => Owed::Discard,
        None => Owed::Deliver,
    };
    push(env, client, id, args, owed);
}

impl Shard {
    /// Gives a client a session on the primary, with the block that it has queued. Returns false if the block cannot move.
    pub(super) fn begin_forwarding(&mut self, io: &mut ShardIo, client: &mut Client) -> bool {
        if let Some(multi) = &client.block.queued {
            let mut commands = multi.batch.requests.iter().map(|request| self.env.commands.get(request.command));
            let is_renamed = self.env.commands.find(b"multi").is_none();
            if is_renamed || multi.failed || commands.any(|command| place_of(command, true) != Place::Primary) {
                return false;
            }
        }
        client.placement.pinned.set(true);
        let upstream = client.upstream.insert(Box::default());
        upstream.has_broken_watch = !client.block.watched.is_empty();
        if let Some(multi) = client.block.queued.take() {
            client.identity.purpose = Purpose::Primary;
            upstream.in_multi = true;
            upstream.block_database = Some(multi.database);
            upstream.push(&[b"MULTI"], Owed::Discard);
            for request in &multi.batch.requests {
                push(&self.env, client, request.command, &multi.batch.args(request), Owed::Discard);
            }
            forget_block(&mut self.batches, client);
        }
        self.unwatch(io, client);
        self.failover.needs_check = true;
        self.failover.mark_due(client.socket);
        true
    }

    /// Routes a command of a forwarded client. Returns `None` if it runs here now.
    #[cold]
    pub(in crate::shard) fn forward(&mut self, client: &mut Client, args: &Args<'_>) -> Option<Step> {
        let resolved = self.env.commands.resolve(args).ok();
        let is_late = self.env.now.steady_ms >= self.failover.view.window.deadline_ms();
        let only_listens = client.subscribed && client.session.proto == Proto::Resp2;
        let purpose = client.identity.purpose;
        if self.failover.stays_as_reader(&self.env, client) {
            client.paused_by.add(PauseReason::SUCCESSOR);
            self.failover.mark_due(client.socket);
            return Some(Step::Wait);
        }
        let upstream = client.upstream.as_ref()?;
        let place = match resolved {
            _ if is_late => Place::Nowhere,
            Some((id, _)) if purpose == Purpose::Primary && reconfigures(&self.env, id) => Place::Nowhere,
            Some((_, command)) if purpose == Purpose::Unknown && is_scan(command) => Place::Here,
            Some((_, command)) => place_of(command, upstream.in_multi),
            // The error must abort the block, but a command that is disabled here must not run there.
            None if upstream.in_multi => Place::Nowhere,
            None => Place::Here,
        };
        let runs_here = place == Place::Here || only_listens;
        if place == Place::Nowhere {
            Some(self.failover.dismiss(client))
        } else if upstream.is_full() || runs_here && !upstream.owed.is_empty() {
            client.paused_by.add(PauseReason::SUCCESSOR);
            Some(Step::Wait)
        } else if runs_here {
            None
        } else if !client.output.replies.is_empty() {
            Some(Step::after_earlier_commands(client))
        } else {
            let (id, _) = resolved?;
            push_new(&self.env, client, id, args);
            client.traffic.last_command = Some(id);
            client.clear_caching_flag(&self.env.commands, Some(id));
            self.failover.mark_due(client.socket);
            Some(Step::Done)
        }
    }
}
