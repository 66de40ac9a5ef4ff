//! Decides where a command of a forwarded client runs. A command without a place closes the client without running.
//!
//! The primary has the client's MULTI block and watched keys, and checks its permissions. This node keeps its login and
//! its subscriptions. It also answers INFO and ROLE, with which a client of the ordinary port notices the hand-over.

use super::machine::Situation;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Flags, Group, Handler, Server};
use crate::session::client::Client;
use crate::session::upstream::Purpose;
use crate::shard::Env;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Primary,
    Here,
    /// The command changes what a link starts with, so it runs here after the current link has ended.
    BetweenLinks,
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

/// Whether a command uses a cursor, which is valid only on the node that has returned it.
pub(super) fn is_scan(command: &Command) -> bool {
    matches!(command.name, "scan" | "hscan" | "sscan" | "zscan")
}

pub(super) fn parse_cursor(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.trim_end().parse().ok()
}

/// Returns a command's place, unless [`for_client`] has one.
pub(super) fn usual(env: &Env, id: CommandId, in_multi: bool) -> Place {
    use Server::{Auth, Discard, Echo, Exec, Hello, Info, Multi, Ping, Quit, Reset, Select, Time, Unwatch};
    let command = env.commands.get(id);
    match command.handler {
        // A pool could mix the cursors of the two nodes.
        _ if is_scan(command) => Place::Nowhere,
        _ if needs_primary(command) => Place::Primary,
        Handler::Server(Multi | Exec | Discard | Unwatch | Select) => Place::Primary,
        Handler::Server(Ping | Echo | Time | Info) if in_multi => Place::Primary,
        Handler::Server(Quit) => Place::Here,
        _ if in_multi => Place::Nowhere,
        Handler::Server(Auth | Hello | Reset) => Place::BetweenLinks,
        _ if matches!(env.commands.full_name(id), "client|tracking" | "client|no-touch") => Place::BetweenLinks,
        _ => Place::Here,
    }
}

/// Returns the place of a command that would succeed on a replica, but that this client means for the primary.
/// Administrative commands are never forwarded.
pub(super) fn for_client(env: &Env, situation: &Situation<'_>, client: &Client, id: CommandId) -> Option<Place> {
    let command = env.commands.get(id);
    match env.commands.full_name(id) {
        _ if client.identity.purpose != Purpose::Primary => None,
        "config|set" | "client|pause" | "acl|setuser" | "acl|deluser" | "acl|load" => Some(Place::Nowhere),
        // These read this node's data, which may still lack forwarded writes. An operator who has only handed over means
        // this node's files, and would be harmed by a close between SAVE and SHUTDOWN NOSAVE.
        "debug" => Some(Place::Nowhere),
        "save" | "bgsave" | "bgrewriteaof" | "sync" if client.identity.has_forwarded_write => Some(Place::Nowhere),
        _ if !situation.is_fully_forwarded(client) => None,
        _ if command.flags.has(Flags::ADMIN) => Some(Place::Nowhere),
        // These can end the forwarding, and a close just after their success would be harder to handle.
        "subscribe" | "psubscribe" | "ssubscribe" | "client|tracking" => Some(Place::Nowhere),
        "ping" | "echo" | "client|id" | "script|kill" | "function|kill" | "function|stats" => Some(Place::Primary),
        _ => (command.group == Group::Server || is_scan(command)).then_some(Place::Primary),
    }
}

/// Whether the client has queued a command that must not run on a replica.
pub(super) fn has_block_for_primary(env: &Env, situation: &Situation<'_>, client: &Client) -> bool {
    let Some(multi) = &client.block.queued else { return false };
    let mut ids = multi.batch.requests.iter().map(|request| request.command);
    ids.any(|id| needs_primary(env.commands.get(id)) || for_client(env, situation, client, id).is_some())
}
