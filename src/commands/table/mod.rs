//! The command table: all commands and their metadata.
//!
//! Arity, flags, key specifications, categories and tips follow the Redis 7.2 documentation. A test compares them with
//! the output of Redis 7.0.15 and lists each difference with its reason. `since` is the Redis version that introduced
//! the command, or the Valkey version if only Valkey has it.
//!
//! The BARRIER flag is specific to Basalt. It marks commands that name no key and read or change connection or server
//! state. They wait until all earlier commands on their connection have replied.
//!
//! There is one file per documentation group.

mod bitmap;
mod bloom;
mod cluster;
mod connection;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod json;
mod list;
mod pubsub;
mod scripting;
mod sentinel;
mod server;
mod set;
mod sorted_set;
mod stream;
mod string;
#[cfg(test)]
mod tests;
mod transactions;

use super::cost::{Cost, Growth};
use super::spec::{Acl, Command, Flags, Group, Handler, KeyAccess, KeySpec, Server};

const GROUPS: &[&[Command]] = &[
    string::COMMANDS,
    bitmap::COMMANDS,
    hash::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    sorted_set::COMMANDS,
    stream::COMMANDS,
    geo::COMMANDS,
    hyperloglog::COMMANDS,
    bloom::COMMANDS,
    json::COMMANDS,
    generic::COMMANDS,
    connection::COMMANDS,
    transactions::COMMANDS,
    scripting::COMMANDS,
    server::COMMANDS,
    cluster::COMMANDS,
    pubsub::COMMANDS,
    sentinel::COMMANDS,
];

/// Every command, in the order of the groups.
pub static COMMANDS: &[Command] = &concat::<{ total_command_count() }>();

const fn total_command_count() -> usize {
    let (mut total, mut i) = (0, 0);
    while i < GROUPS.len() {
        total += GROUPS[i].len();
        i += 1;
    }
    total
}

const fn concat<const N: usize>() -> [Command; N] {
    let mut all = [GROUPS[0][0]; N];
    let (mut group, mut i, mut n) = (0, 0, 0);
    while n < N {
        while i == GROUPS[group].len() {
            (group, i) = (group + 1, 0);
        }
        all[n] = GROUPS[group][i];
        (i, n) = (i + 1, n + 1);
    }
    all
}

/// Finds a top-level command by its lower-case name.
pub fn find(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}

/// Returns (group, full name, since) for every command and subcommand, for the compatibility page of the documentation.
pub fn compatibility() -> impl Iterator<Item = (Group, String, &'static str)> {
    COMMANDS.iter().flat_map(|command| {
        let own = (command.group, command.name.to_owned(), command.since);
        let full_name = |sub: &Command| (sub.group, format!("{}|{}", command.name, sub.name), sub.since);
        let subcommands = command.subcommands.iter().map(full_name);
        std::iter::once(own).chain(subcommands)
    })
}

const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = READ.or(Flags::FAST);
const WRITE: Flags = Flags::WRITE;
const WRITE_FAST: Flags = WRITE.or(Flags::FAST);
const WRITE_OOM: Flags = WRITE.or(Flags::DENYOOM);
const WRITE_OOM_FAST: Flags = WRITE_OOM.or(Flags::FAST);
const LOADING_STALE: Flags = Flags::LOADING.or(Flags::STALE);
/// The flags of most connection commands.
const NOSCRIPT_LOADING_STALE: Flags = LOADING_STALE.or(Flags::NOSCRIPT);
const ADMIN: Flags = NOSCRIPT_LOADING_STALE.or(Flags::ADMIN);

const RO: KeyAccess = KeyAccess::RO;
const RO_ACCESS: KeyAccess = RO.or(KeyAccess::ACCESS);
const RW_UPDATE: KeyAccess = KeyAccess::RW.or(KeyAccess::UPDATE);
const RW_ACCESS_UPDATE: KeyAccess = RW_UPDATE.or(KeyAccess::ACCESS);
const RW_ACCESS_DELETE: KeyAccess = KeyAccess::RW.or(KeyAccess::ACCESS).or(KeyAccess::DELETE);
const RW_INSERT: KeyAccess = KeyAccess::RW.or(KeyAccess::INSERT);
const OW_UPDATE: KeyAccess = KeyAccess::OW.or(KeyAccess::UPDATE);
const OW_INSERT: KeyAccess = KeyAccess::OW.or(KeyAccess::INSERT);
const RM_DELETE: KeyAccess = KeyAccess::RM.or(KeyAccess::DELETE);

const fn first(access: KeyAccess) -> KeySpec {
    KeySpec::one(1, access)
}

const TIP_NONDETERMINISTIC_OUTPUT: &str = "nondeterministic_output";
const TIP_NONDETERMINISTIC_ORDER: &str = "nondeterministic_output_order";
const TIP_MULTI_SHARD: &str = "request_policy:multi_shard";
const TIP_ALL_SHARDS: &str = "request_policy:all_shards";
const TIP_ALL_NODES: &str = "request_policy:all_nodes";
const TIP_SPECIAL_REQUEST_POLICY: &str = "request_policy:special";
const TIP_ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
const TIP_SUM_REPLIES: &str = "response_policy:agg_sum";
const TIP_SPECIAL_RESPONSE_POLICY: &str = "response_policy:special";

const COMPLEXITY_O1: &str = "O(1)";
const COMPLEXITY_DEPENDS_ON_SUBCOMMAND: &str = "Depends on subcommand.";

/// Returns the entry of the HELP subcommand, which every command with subcommands has.
const fn help(group: Group, handler: Handler, since: &'static str) -> Command {
    Command::new("help", 2, group, handler).about(since, COMPLEXITY_O1, "Print this help.").flags(LOADING_STALE)
}
