//! Checks a source's directives and users with the code that reads them at Basalt's start.

use std::collections::BTreeSet;
use std::io;

use super::Source;
use super::report::Findings;
use crate::acl::{self, Compiler};
use crate::admin::client::{pairs, refusal};
use crate::admin::users;
use crate::commands::lookup::Commands;
use crate::config::{Config, Kind, table};
use crate::resp::reply::Reply;
use crate::types::byte_text;
use crate::types::left_out::{Family, note};

/// A replica that has less of these than its primary may refuse that one's data.
const MUST_MATCH: [&str; 2] = ["databases", "proto-max-bulk-len"];
/// Parts of the names of ignored directives whose defaults differ between Redis and Valkey.
const VARYING_DEFAULTS: [&str; 3] = ["lazyfree", "lazy-flush", "hide-user-data"];

pub(super) fn check_directives(source: &mut Source, findings: &mut Findings<'_>) -> io::Result<()> {
    let reply = source.client.run("CONFIG GET *")?;
    let text = |reply: &Reply| if let Reply::Bulk(bytes) = reply { byte_text::encode(bytes) } else { String::new() };
    let settings = Vec::from_iter(pairs(&reply).map(|(name, value)| (text(name), text(value))));
    if !MUST_MATCH.iter().all(|wanted| settings.iter().any(|(name, _)| name == wanted)) {
        findings.not_checked("CONFIG GET shows only a part of the directives");
    }
    let mut config = Config::default();
    let (mut unknown, mut ignored) = (BTreeSet::new(), BTreeSet::new());
    for (name, value) in &settings {
        match (Family::switched_on_by(name, value), table::find(name)) {
            (Some(family), _) => findings.blocks(format!("'{name}' is set{}.", note(Some(family)))),
            (None, None) if Family::of_directive(name).is_some() => {}
            (None, None) => _ = unknown.insert(name.as_str()),
            // The folder is on another machine.
            (None, Some(directive)) if matches!(directive.kind, Kind::Directory) || !directive.has_value() => {}
            (None, Some(directive)) => match directive.assign_shown(&mut config, value) {
                Err(_) if directive.is_secret() => findings.blocks(format!("Basalt refuses the value of '{name}'.")),
                Err(reason) => findings.blocks(format!("Basalt refuses the value of '{name}': {reason}.")),
                Ok(()) if VARYING_DEFAULTS.iter().any(|part| name.contains(part)) => {}
                Ok(()) if directive.warning(&config).is_some() => _ = ignored.insert(directive.name),
                Ok(()) => {}
            },
        }
    }
    if let Err(reason) = config.check_tls_algorithms() {
        findings.blocks(reason);
    }
    for (names, what) in [(unknown, "Basalt does not know, and refuses in a file"), (ignored, "Basalt ignores")] {
        if !names.is_empty() {
            findings.differs(format!("{what}: {}.", Vec::from_iter(names).join(", ")));
        }
    }
    for directive in MUST_MATCH.into_iter().filter_map(table::find) {
        if directive.value(&config) != directive.default_value() {
            findings.differs(format!("Basalt needs '{} {}' too.", directive.name, directive.show(&config)));
        }
    }
    if config.port == 0 && config.tls_port != 0 && !config.tls_replication {
        findings.differs(
            "Basalt needs 'tls-replication yes' to follow this node, and so does this node after the failover.",
        );
    }
    Ok(())
}

pub(super) fn check_users(source: &mut Source, commands: &Commands, findings: &mut Findings<'_>) -> io::Result<()> {
    if source.version() < (6, 0) {
        return Ok(());
    }
    let lines = users::list(&mut source.client)?;
    if lines.is_empty() {
        return Err(refusal("ACL LIST is empty"));
    }
    let compiler = Compiler { commands, config: &Config::default() };
    let mut compiled = Vec::new();
    for line in &lines {
        let name = users::name_in(line);
        let is_password = |rule: &&str| rule.starts_with(['#', '>']);
        let rules = line.split(' ').skip(2).filter(|rule| !is_password(rule)).map(str::as_bytes);
        match compiler.new_user(name.as_bytes()).and_then(|user| compiler.apply(user, rules)) {
            Ok(user) => compiled.push(user),
            Err(error) => findings.blocks(format!("Basalt refuses the user '{name}': {error}.")),
        }
    }
    if let Some(warning) = acl::absent::warning(&compiled) {
        findings.differs(warning + ".");
    }
    if lines.len() > 1 {
        findings.differs("Replication copies no users. Give Basalt the same 'user' lines or ACL file.");
    }
    Ok(())
}
