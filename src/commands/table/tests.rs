//! Compares the command table with the recorded COMMAND output of Redis 7.0.15.

use super::*;
use crate::commands::{BeginSearch, FindKeys};

const RECORDED_REDIS_TABLE: &str = include_str!("redis-7.0.15.txt");

/// Differences from Redis 7.0.15 that Redis 7.2 introduced: (command, column, Basalt's value).
const DIFFERENCES_FROM_REDIS_7_0: &[(&str, &str, &str)] = &[
    // In Redis 7.2, these subcommands also accept a command name without arguments.
    ("command|getkeys", "arity", "-3"),
    ("command|getkeysandflags", "arity", "-3"),
    // Basalt allows these subcommands while loading. Redis versions after 7.0 also allow the first three.
    ("cluster|info", "flags", "loading,stale"),
    ("cluster|myid", "flags", "loading,stale"),
    ("cluster|nodes", "flags", "loading,stale"),
    ("cluster|shards", "flags", "loading,stale"),
    ("cluster|slots", "flags", "loading,stale"),
    // Redis 7.2 added or corrected these command tips for cluster proxies.
    ("acl|deluser", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("acl|save", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("acl|setuser", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("client|setname", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("config|resetstat", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("config|rewrite", "tips", "request_policy:all_nodes,response_policy:all_succeeded"),
    ("latency|reset", "tips", "request_policy:all_nodes,response_policy:agg_sum"),
    ("msetnx", "tips", "-"),
    ("randomkey", "tips", "request_policy:all_shards,response_policy:special,nondeterministic_output"),
    // Blocking commands may be called in scripts, where they do not block.
    ("blmove", "flags", "write,denyoom,blocking"),
    ("blpop", "flags", "write,blocking"),
    ("brpop", "flags", "write,blocking"),
    ("brpoplpush", "flags", "write,denyoom,blocking"),
    ("wait", "flags", "blocking"),
    ("wait", "categories", "slow,blocking,connection"),
    ("bzpopmax", "flags", "write,blocking,fast"),
    ("bzpopmin", "flags", "write,blocking,fast"),
    // Valkey 9 added CLUSTER REPLICATE NO ONE.
    ("cluster|replicate", "arity", "-3"),
    // Redis 7.2 added the WITHSCORE option.
    ("zrank", "arity", "-3"),
    ("zrevrank", "arity", "-3"),
    ("scan", "tips", "nondeterministic_output,request_policy:special,response_policy:special"),
];

/// Commands that Redis 7.0.15 does not have or does not list.
const NEWER: &[&str] = &[
    "blmovem",
    "client|capa",
    "client|import-source",
    "client|maint_notifications",
    "client|no-touch",
    "client|setinfo",
    "clusterscan",
    "cluster|cancelslotmigrations",
    "cluster|flushslot",
    "cluster|getslotmigrations",
    "cluster|groups",
    "cluster|migrateslots",
    "cluster|migration",
    "cluster|myshardid",
    "cluster|slot-stats",
    "cluster|syncslots",
    "commandlog",
    "commandlog|get",
    "commandlog|help",
    "commandlog|len",
    "commandlog|reset",
    "delex",
    "delifeq",
    "digest",
    "group",
    "group|add",
    "group|form",
    "group|help",
    "group|recover",
    "group|remove",
    "group|replace",
    "group|status",
    "group|verify",
    "hexpire",
    "hexpireat",
    "hexpiretime",
    "hgetdel",
    "hgetex",
    "hotkeys",
    "hotkeys|get",
    "hotkeys|help",
    "hotkeys|reset",
    "hotkeys|start",
    "hotkeys|stop",
    "hpersist",
    "hpexpire",
    "hpexpireat",
    "hpexpiretime",
    "hpttl",
    "hsetex",
    "httl",
    "increx",
    "lmovem",
    "memory|prefixes",
    "msetex",
    "saddex",
    "script|show",
    "sdiffcard",
    "sexpire",
    "sexpireat",
    "sexpiretime",
    "spersist",
    "spexpire",
    "spexpireat",
    "spexpiretime",
    "spttl",
    "sttl",
    "sunioncard",
    "trimslots",
    "waitaof",
    "xackdel",
    "xcfgset",
    "xdelex",
    "xidmprecord",
    "xnack",
];

const COLUMNS: [&str; 8] = ["arity", "flags", "first", "last", "step", "categories", "tips", "keys"];

fn join<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let words: Vec<&str> = words.collect();
    if words.is_empty() { "-".to_owned() } else { words.join(",") }
}

/// Formats the start position of a key specification. Unknown positions are not compared.
fn format_begin_search(begin: BeginSearch) -> String {
    match begin {
        BeginSearch::Index(index) => index.to_string(),
        BeginSearch::Keyword(word, from) => format!("{word}/{from}"),
        BeginSearch::Unknown => "unknown".to_owned(),
    }
}

fn key_spec(spec: &KeySpec) -> String {
    let access = spec.access.names().collect::<Vec<_>>().join("+");
    match (spec.begin, spec.find) {
        (BeginSearch::Unknown, _) | (_, FindKeys::Unknown) => format!("{access}@unknown"),
        (begin, FindKeys::Range { last, step, limit }) => {
            format!("{access}@{}:{last}:{step}:{limit}", format_begin_search(begin))
        }
        (begin, FindKeys::Counted { count, first, step }) => {
            format!("{access}@{}:#{count}:{first}:{step}", format_begin_search(begin))
        }
    }
}

fn row(command: &Command) -> [String; 8] {
    let (first, last, step) = command.legacy_key_range();
    let keys: Vec<String> = command.keys.iter().map(key_spec).collect();
    [
        command.arity.to_string(),
        join(command.flags.names()),
        first.to_string(),
        last.to_string(),
        step.to_string(),
        join(command.categories().names()),
        join(command.tips.iter().copied()),
        if keys.is_empty() { "-".to_owned() } else { keys.join(";") },
    ]
}

fn all_commands() -> impl Iterator<Item = (String, &'static Command)> {
    COMMANDS.iter().flat_map(|command| {
        let subcommands = command.subcommands.iter().map(|sub| (format!("{}|{}", command.name, sub.name), sub));
        std::iter::once((command.name.to_owned(), command)).chain(subcommands)
    })
}

/// Returns whether a command has no keys. Sharded pub/sub channels are not keys.
fn has_no_keys(command: &Command) -> bool {
    command.keys.iter().all(|spec| spec.access.has(KeyAccess::NOT_KEY))
}

#[test]
fn the_table_matches_redis() {
    // The recording comes from a data node, not a Sentinel, and it had no modules.
    let of_nodes =
        all_commands().filter(|(_, command)| command.group != Group::Sentinel && command.group.module().is_none());
    let mut missing: Vec<String> = of_nodes.map(|(name, _)| name).collect();
    let mut changes_seen = 0;
    for line in RECORDED_REDIS_TABLE.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_once(' ').expect(line);
        let (_, command) = all_commands().find(|(own, _)| own == name).unwrap_or_else(|| panic!("{name} is missing"));
        missing.retain(|own| own != name);
        let recorded: Vec<&str> = rest.split(' ').collect();
        assert_eq!(recorded.len(), COLUMNS.len(), "{name}");
        for ((column, recorded), own) in COLUMNS.into_iter().zip(recorded).zip(row(command)) {
            match DIFFERENCES_FROM_REDIS_7_0.iter().find(|(changed, of, _)| (*changed, *of) == (name, column)) {
                None => assert_eq!(own, recorded, "{column} of {name}"),
                Some((_, _, changed)) => {
                    changes_seen += 1;
                    assert_eq!(own, *changed, "{column} of {name}");
                    assert_ne!(own, recorded, "{column} of {name} did not change");
                }
            }
        }
    }
    assert_eq!(changes_seen, DIFFERENCES_FROM_REDIS_7_0.len());
    missing.sort();
    assert_eq!(missing, NEWER);
}

#[test]
fn every_entry_is_complete() {
    for (name, command) in all_commands() {
        assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_-|.".contains(&byte)), "{name}");
        assert!(command.arity != 0, "{name}");
        assert!(command.summary.ends_with('.') && command.summary.len() <= 100, "{name}");
        assert!(command.since.split('.').count() == 3, "{name}");
        assert!(!command.complexity.is_empty() || ["lolwut", "monitor", "psync", "sync"].contains(&&*name), "{name}");
        for sub in command.subcommands {
            assert!(sub.subcommands.is_empty(), "{name}");
            assert!(sub.arity.unsigned_abs() >= 2, "{name} {}", sub.name);
        }
        // Keys that follow an option need a parser, because the keyword search in COMMAND INFO is not sufficient to
        // find them.
        let is_option = |spec: &KeySpec| matches!(spec.begin, BeginSearch::Keyword(..));
        assert!(command.keys.iter().all(|spec| !is_option(spec) || spec.parser.is_some()), "{name}");
        match command.handler {
            Handler::Container => assert!(!command.subcommands.is_empty() && command.arity == -2, "{name}"),
            // A command with a data handler needs key specifications, unless it is a HELP subcommand.
            Handler::Data(_) => {
                assert!(!command.keys.is_empty() || name.ends_with("|help") || name == "pfselftest", "{name}");
            }
            // MIGRATE, WATCH and scripts name keys but are not data handlers.
            Handler::Server(_) => {
                assert!(
                    has_no_keys(command) || ["migrate", "watch"].contains(&&*name) || command.group == Group::Scripting,
                    "{name}"
                )
            }
        }
        let last = command.subcommands.last();
        assert!(last.is_none_or(|last| last.name == "help") || name == "debug", "{name}");
    }
}

#[test]
fn commands_that_need_pipeline_order_are_barriers() {
    let free: Vec<String> = all_commands()
        .filter(|(_, command)| has_no_keys(command) && !command.flags.has(Flags::BARRIER))
        .map(|(name, _)| name)
        .collect();
    let without_state = |name: &str| {
        ["ping", "echo", "time", "lolwut", "command", "pfselftest"].contains(&name)
            || name.starts_with("command|")
            || name.ends_with("|help")
            || all_commands().any(|(own, command)| own == name && matches!(command.handler, Handler::Container))
    };
    for name in free {
        assert!(without_state(&name), "{name}");
    }
    let waits = |command: &Command| !has_no_keys(command) && command.flags.has(Flags::BARRIER);
    let with_keys: Vec<String> = all_commands().filter(|(_, command)| waits(command)).map(|(name, _)| name).collect();
    // These commands may block or access undeclared keys, so they must wait until earlier commands have replied.
    let expected = [
        &["blmove", "blmovem", "blmpop", "blpop", "brpop", "brpoplpush"][..],
        &["bzmpop", "bzpopmax", "bzpopmin", "xread", "xreadgroup"],
        &["migrate", "sort", "sort_ro", "watch", "eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"],
    ];
    assert_eq!(with_keys, expected.concat());
}

#[test]
fn compatibility_lists_every_command_once() {
    let rows: Vec<_> = compatibility().collect();
    assert_eq!(rows.len(), all_commands().filter(|(name, _)| !name.starts_with("debug|")).count());
    assert!(rows.contains(&(Group::Connection, "client|kill".to_owned(), "2.4.0")));
    let mut names: Vec<_> = rows.iter().map(|(_, name, _)| name).collect();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), rows.len());
}

#[test]
#[should_panic(expected = "the arity admits a call without its keys")]
fn an_arity_must_cover_the_keys() {
    Command::new("short", -1, Group::String, Handler::Container).keys(const { &[first(RO)] });
}
