//! Command table entries for the Bloom filter commands. `since` is the version of RedisBloom.

use super::*;
use crate::commands::{Ctx, Outcome, bloom};
use crate::resp::Args;

const fn command(name: &'static str, arity: i16, run: fn(&mut Ctx<'_>, &Args<'_>) -> Outcome) -> Command {
    Command::new(name, arity, Group::Bloom, Handler::Data(run)).flags(Flags::MODULE)
}

const ONE_ITEM: &str = "O(K) for K hashes in all sub-filters.";
const MANY_ITEMS: &str = "O(K*N) for N items and K hashes in all sub-filters.";
const ONE_CHUNK: &str = "O(N) where N is the size of the chunk.";

pub(super) const COMMANDS: &[Command] = &[
    command("bf.add", 3, bloom::add)
        .grows(Growth::Unknown)
        .about("1.0.0", ONE_ITEM, "Adds an item to a Bloom filter, creating the key if it is missing.")
        .syntax("key item")
        .flags(WRITE_OOM)
        .keys(&[first(RW_INSERT)]),
    command("bf.card", 2, bloom::card)
        .about("2.4.4", COMPLEXITY_O1, "Returns the number of items that were new when added to a Bloom filter.")
        .syntax("key")
        .flags(READ_FAST)
        .acl(Acl::FAST)
        .keys(&[first(RO)]),
    // RedisBloom states -1, which does not cover the key.
    command("bf.debug", -2, bloom::debug)
        .about("1.0.0", "O(N) for N sub-filters.", "Describes the sub-filters of a Bloom filter.")
        .syntax("key")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("bf.exists", 3, bloom::exists)
        .about("1.0.0", ONE_ITEM, "Returns whether an item may have been added to a Bloom filter.")
        .syntax("key item")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("bf.info", -2, bloom::info)
        .about("1.0.0", COMPLEXITY_O1, "Returns the capacity, size and other properties of a Bloom filter.")
        .syntax("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]")
        .flags(READ_FAST)
        .acl(Acl::FAST)
        .keys(&[first(RO)]),
    command("bf.insert", -4, bloom::insert)
        .grows(Growth::Unknown)
        .about(
            "1.0.0",
            MANY_ITEMS,
            "Adds items to a Bloom filter, creating it with the given options if it is missing.",
        )
        .syntax(
            "key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
        )
        .flags(WRITE_OOM)
        .keys(&[first(RW_INSERT)]),
    command("bf.loadchunk", 4, bloom::loadchunk)
        .grows(Growth::Unknown)
        .about("1.0.0", ONE_CHUNK, "Restores a chunk of a Bloom filter that BF.SCANDUMP returned.")
        .syntax("key iterator data")
        .flags(WRITE_OOM)
        .keys(&[first(RW_UPDATE)]),
    command("bf.madd", -3, bloom::madd)
        .grows(Growth::Unknown)
        .about("1.0.0", MANY_ITEMS, "Adds items to a Bloom filter, creating the key if it is missing.")
        .syntax("key item [item ...]")
        .flags(WRITE_OOM)
        .keys(&[first(RW_INSERT)]),
    command("bf.mexists", -3, bloom::mexists)
        .about("1.0.0", MANY_ITEMS, "Returns for each item whether it may have been added to a Bloom filter.")
        .syntax("key item [item ...]")
        .flags(READ_FAST)
        .keys(&[first(RO)]),
    command("bf.reserve", -4, bloom::reserve)
        .grows(Growth::NewValue)
        .about("1.0.0", COMPLEXITY_O1, "Creates an empty Bloom filter.")
        .syntax("key error_rate capacity [EXPANSION expansion] [NONSCALING]")
        .flags(WRITE_OOM)
        .acl(Acl::FAST)
        .keys(&[first(RW_INSERT)]),
    command("bf.scandump", 3, bloom::scandump)
        .about("1.0.0", ONE_CHUNK, "Returns the next chunk of a Bloom filter.")
        .syntax("key iterator")
        .flags(READ_FAST)
        .keys(&[first(RO_ACCESS)]),
];
