//! The users and function libraries of a backup, and the library that marks an unfinished restore.
//!
//! The mark is a library because those are replicated and saved with the keys, and never evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use super::manifest::Manifest;
use super::primaries::Deployment;
use crate::admin::client::{Client, accepted, at, refusal};
use crate::admin::users::{self, name_in};
use crate::rdb::library_name;
use crate::resp::reply::Reply;
use crate::slots::Ranges;

const MARK_PREFIX: &str = "basalt_restore_";

/// Turns an error reply into an error, which is final unless a failover or a move of slots may be its cause.
pub(super) fn stored(reply: Reply) -> io::Result<()> {
    match reply {
        Reply::Error(text) if text.starts_with("BUSYKEY") => Ok(()),
        Reply::Error(text) if text.starts_with("OOM") => Err(refusal(format!("{text} Raise maxmemory."))),
        Reply::Error(text) if text.starts_with("ERR") || text.starts_with("MISCONF") => Err(refusal(text)),
        reply => accepted(reply).map(drop),
    }
}

/// Loads a library. Returns false if the node already has one of that name.
fn add_library(client: &mut Client, code: &[u8]) -> io::Result<bool> {
    match client.request(&[b"FUNCTION", &b"LOAD"[..], code])? {
        Reply::Error(text) if text.starts_with("ERR Library") && text.ends_with("already exists") => Ok(false),
        reply => stored(reply).map(|()| true),
    }
}

pub(super) fn is_mark(code: &[u8]) -> bool {
    library_name(code).is_some_and(|name| name.starts_with(MARK_PREFIX.as_bytes()))
}

pub(super) fn warn_of_mark() -> io::Result<()> {
    writeln!(io::stderr(), "Warning: a source of this backup had not finished a restore, and may have lacked keys")
}

#[derive(Default)]
pub(super) struct Libraries(BTreeMap<Vec<u8>, Vec<u8>>);

impl Libraries {
    pub(super) fn note(&mut self, code: &[u8]) -> io::Result<()> {
        let name = library_name(code).unwrap_or(code);
        if is_mark(code) {
            warn_of_mark()?;
        } else if self.0.entry(name.into()).or_insert_with(|| code.into()) != code {
            let name = name.escape_ascii();
            writeln!(io::stderr(), "Warning: the files differ in library '{name}'. The first file counts")?;
        }
        Ok(())
    }

    pub(super) fn add_to(&self, client: &mut Client) -> io::Result<()> {
        for (name, code) in &self.0 {
            if !add_library(client, code)? {
                writeln!(io::stdout(), "The target already has a library '{}', and keeps it", name.escape_ascii())?;
            }
        }
        Ok(())
    }
}

/// Shows that a primary's keys come from an unfinished restore of certain slots from a certain backup.
pub(super) struct Mark(String);

impl Mark {
    pub(super) fn of(manifest: &Manifest, slots: &Ranges) -> Mark {
        let subject = format!("{}{slots}", manifest.checksum());
        Mark(format!("{MARK_PREFIX}{:016x}", crate::rdb::crc::crc64(subject.as_bytes())))
    }

    pub(super) fn is_on(&self, client: &mut Client) -> io::Result<bool> {
        match client.request(&["FCALL_RO", &self.0, "0"])? {
            Reply::Error(text) if text.starts_with("ERR Function not found") => Ok(false),
            reply => stored(reply).map(|()| true),
        }
    }

    pub(super) fn set(&self, client: &mut Client) -> io::Result<()> {
        let function = format!("function_name = '{}', callback = function() end, flags = {{'no-writes'}}", self.0);
        add_library(client, format!("#!lua name={}\nredis.register_function{{{function}}}", self.0).as_bytes())
            .map(drop)
    }

    pub(super) fn remove(&self, client: &mut Client) -> io::Result<()> {
        if self.is_on(client)? { stored(client.request(&["FUNCTION", "DELETE", &self.0])?) } else { Ok(()) }
    }
}

/// Creates the backup's users on all nodes that lack them. A user that some source lacked may have been deleted on
/// purpose, and an existing user may be the one with which the nodes log in to each other.
pub(super) fn restore_users(manifest: &Manifest, deployment: &mut Deployment) -> io::Result<()> {
    let lines: BTreeSet<&String> = manifest.parts.iter().flat_map(|part| &part.users).collect();
    let (common, disputed): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| manifest.parts.iter().all(|part| part.users.contains(line)));
    let mut warnings: BTreeSet<String> = disputed
        .iter()
        .map(|line| format!("user '{}' differs between the backup's sources, and is left out", name_in(line)))
        .collect();
    deployment.with_primaries(|nodes| {
        nodes.iter().try_for_each(|node| node.with(|client| add_users(client, &common, &mut warnings)))
    })?;
    for options in deployment.all_nodes() {
        let add = |mut client| add_users(&mut client, &common, &mut warnings).map_err(|it| at(options.address(), it));
        if let Err(error) = options.connect().and_then(add) {
            warnings.insert(format!("a replica may lack the users: {error}"));
        }
    }
    warnings.iter().try_for_each(|warning| writeln!(io::stderr(), "Warning: {warning}"))
}

fn add_users(client: &mut Client, lines: &[&String], warnings: &mut BTreeSet<String>) -> io::Result<()> {
    let existing = users::list(client)?;
    for line in lines.iter().filter(|line| !existing.contains(line)) {
        let name = name_in(line);
        if users::has_user(&existing, name) {
            warnings.insert(format!("user '{name}' exists with other rules than in the manifest, and keeps them"));
        } else {
            stored(users::set(client, line)?)?;
        }
    }
    Ok(())
}
