//! Finds the keys whose values a data command needs in memory, so that they can be fetched from the SSD tier first.
//!
//! A mistake here changes no reply: a missing key costs a blocking read, and a surplus key a needless one.

use super::json::is_root;
use super::string::Comparison;
use super::{Command, Group, KeyAccess, keys};
use crate::resp::Args;

/// Calls `f` with each such key. `has_collections` says whether hashes and documents may be cold.
pub(crate) fn for_each_fetched_key(
    command: &Command,
    args: &Args<'_>,
    has_collections: bool,
    mut f: impl FnMut(&[u8]),
) {
    if needs_values(command, args, has_collections)
        && let Ok(keys) = keys::keys(command, args)
    {
        keys.filter(|(_, access)| !access.has(KeyAccess::OW)).for_each(|(index, _)| f(args.get(index)));
    }
}

fn needs_values(command: &Command, args: &Args<'_>, has_collections: bool) -> bool {
    match command.group {
        // A counter is too short to be cold, and commands like GETSET only pass the value on to their reply.
        Group::String => match command.name {
            "append" | "setrange" | "lcs" | "delifeq" => true,
            "delex" => args.len() > 2,
            "set" => args.iter_from(3).any(|word| Comparison::from_word(word).is_some()),
            _ => false,
        },
        Group::Bitmap | Group::HyperLogLog => !command.is_deferrable,
        Group::Hash | Group::Json if has_collections => match command.name {
            "json.set" | "json.del" | "json.forget" => !args.opt(2).is_none_or(is_root),
            _ => !command.is_deferrable,
        },
        Group::Generic => command.name == "copy",
        _ => false,
    }
}
