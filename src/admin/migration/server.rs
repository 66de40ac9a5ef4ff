//! Checks a source's version, the commands that it has run, its modules and its functions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{io, iter};

use super::report::Findings;
use super::{Source, parse_version};
use crate::admin::client::{Info, entry, items, part, refusal};
use crate::commands::lookup::Commands;
use crate::config::{BUILT_IN_MODULES, Config};
use crate::rdb::{self, FUNCTION};
use crate::resp::reply::Reply;
use crate::script::Engine;
use crate::types::left_out::{Family, note};

/// The newest versions that the tests run.
const TESTED_REDIS: (u32, u32) = (8, 8);
const TESTED_VALKEY: (u32, u32) = (9, 1);
/// The commands into which a primary translates others.
const PROPAGATED: [&str; 4] = ["SET", "DEL", "PEXPIREAT", "SREM"];
/// A shorter history may lack the commands of a daily job.
const DAY_SECONDS: u64 = 86_400;

pub(super) fn product(info: &Info) -> String {
    let products = [("basalt_version", "Basalt"), ("valkey_version", "Valkey"), ("redis_version", "Redis")];
    let found = products.into_iter().find_map(|(field, name)| Some(format!("{name} {}", info.get(field)?)));
    found.unwrap_or_else(|| "an unknown server".to_owned())
}

pub(super) fn check_replication(source: &mut Source, findings: &mut Findings<'_>) -> io::Result<()> {
    let is_newer = match source.info.get("valkey_version") {
        Some(version) => parse_version(version) > TESTED_VALKEY,
        None => source.version() > TESTED_REDIS,
    };
    if is_newer {
        findings.differs(format!("Basalt has never been run beside {}.", product(&source.info)));
    }
    if source.needs_login {
        findings.differs("Basalt needs 'masterauth' to follow this node, and so does this node after the failover.");
    }
    for name in PROPAGATED {
        // COMMAND INFO would nest the key specifications too deeply for the client.
        let keys = source.client.request(&["COMMAND", "GETKEYS", name, "key", "1"])?;
        if matches!(keys, Reply::Error(text) if text.starts_with("ERR Invalid command")) {
            findings.blocks(format!("{name} is disabled or renamed, but the node sends its replicas that name."));
        }
    }
    let known = source.client.run("COMMAND INFO psync replconf failover")?;
    let [psync, replconf, failover] = items(&known) else { return Err(refusal("COMMAND INFO is malformed")) };
    if [psync, replconf].contains(&&Reply::Null) {
        findings
            .blocks("PSYNC or REPLCONF is disabled or renamed, so no replica can follow. Copy the keys with a tool.");
    } else if *failover == Reply::Null && source.info.number("cluster_enabled") == 0 {
        findings.differs("There is no FAILOVER. Stop the writers, and then send Basalt REPLICAOF NO ONE.");
    }
    Ok(())
}

pub(super) fn check_commands(source: &mut Source, commands: &Commands, findings: &mut Findings<'_>) -> io::Result<()> {
    let mut missing: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut has_statistics = false;
    for (field, line) in source.info.fields() {
        let Some(name) = field.strip_prefix("cmdstat_") else { continue };
        has_statistics = true;
        let count = |name| part(line, name).and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
        // A library may try a command, and do without it after an error.
        if count("calls") > count("failed_calls") && commands.find_full(name.as_bytes()).is_none() {
            let container = name.split('|').next().unwrap_or_default();
            missing.entry(note(Family::of_command(container.as_bytes()))).or_default().push(name.to_uppercase());
        }
    }
    for (note, mut names) in missing {
        names.sort_unstable();
        findings.blocks(format!(
            "Clients use {}, which Basalt lacks{note}. If they no longer do, run CONFIG RESETSTAT.",
            names.join(", ")
        ));
    }
    if source.info.number("number_of_cached_scripts") > 0 {
        findings.caveat("The source of EVAL scripts cannot be listed. See scripts.md in the manual.");
    }
    if !has_statistics && source.info.number("total_commands_processed") > 1 {
        return Err(refusal("INFO has no statistics of commands"));
    } else if source.info.number("uptime_in_seconds") < DAY_SECONDS {
        findings.caveat("The node has run for less than a day, so a rare command may be missing from its statistics.");
    }
    Ok(())
}

pub(super) fn check_modules(source: &mut Source, findings: &mut Findings<'_>) -> io::Result<()> {
    if source.version() < (4, 0) {
        return Ok(());
    }
    let mut unused = Vec::new();
    let modules = source.client.run("MODULE LIST")?;
    for module in items(&modules) {
        let name = entry(module, "name").text().unwrap_or("?");
        match Family::of_module(name) {
            None if BUILT_IN_MODULES.contains(&name) => {}
            None => findings.blocks(format!("Basalt cannot load the module '{name}'.")),
            // It is a part of the server, and has no line in the configuration.
            Some(_) if entry(module, "path").text() == Some("") => {}
            Some(_) => unused.push(name),
        }
    }
    if unused.contains(&"search") {
        // FT._LIST would count as a command in use at the next check.
        let search = Info::of(Reply::Bulk(source.client.fetch("INFO search")?))?;
        match search.get("search_number_of_indexes") {
            None => findings.not_checked("INFO does not say whether there are search indexes"),
            Some("0") => {}
            Some(_) => findings.blocks(format!("There are search indexes{}.", note(Family::of_module("search")))),
        }
    }
    if !unused.is_empty() {
        unused.sort_unstable();
        findings.differs(format!("Basalt starts without these modules: {}.", unused.join(", ")));
    }
    Ok(())
}

/// Loads the libraries as a replica would, but continues after a failure in order to report them all.
pub(super) fn check_functions(source: &mut Source, findings: &mut Findings<'_>) -> io::Result<()> {
    if source.version() < (7, 0) {
        return Ok(());
    }
    let payload = source.client.fetch("FUNCTION DUMP")?;
    let mut content = rdb::checked_content(&payload).ok_or(refusal("FUNCTION DUMP is malformed"))?;
    let mut engine = Engine::new(Arc::default());
    engine.set_memory_limit(Config::default().script_max_memory as usize);
    while let Some((&FUNCTION, rest)) = content.split_first() {
        content = rest;
        let code = rdb::string::read_text(&mut content, u32::MAX.into()).map_err(io::Error::other)?;
        if let Err(error) = engine.compile_libraries(iter::once(&code[..])) {
            let name = String::from_utf8_lossy(rdb::library_name(&code).unwrap_or(b"?"));
            findings.blocks(format!("The library '{name}' does not load: {error}"));
        }
    }
    if content.is_empty() { Ok(()) } else { Err(refusal("FUNCTION DUMP has an unknown format")) }
}
