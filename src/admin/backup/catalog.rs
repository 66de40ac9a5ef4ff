//! The users and function libraries of a backup, and the library that marks an unfinished restore.
//!
//! The mark is a library because those are replicated and saved with the keys, and never evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use super::manifest::Manifest;
use super::primaries::Deployment;
use crate::admin::client::{Client, accepted, at, entry, items, refusal};
use crate::admin::users::{self, name_in};
use crate::base::terminal;
use crate::rdb::library_name;
use crate::resp::reply::Reply;
use crate::slots::Ranges;

const MARK_PREFIX: &str = "basalt_restore_";
/// Neither a variable of Lua nor a rule of ACL. It ends a library or a user on trial, so the node checks all the rest
/// and then discards it.
const TRIAL_END: &str = "basalt_trial_end";
/// The only user of a node without access control, in its [`portable`] form. It has no rules to restore.
const STOCK_USER: &str = "user default on nopass ~* &* +@all";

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
        Reply::Error(text) if is_duplicate(&text) => Ok(false),
        reply => stored(reply).map(|()| true),
    }
}

fn is_duplicate(error: &str) -> bool {
    error.starts_with("ERR Library") && error.ends_with("already exists")
}

/// Checks that the node would load a library. Of a language other than Lua, only the engine is checked. The Lua
/// statements of `prelude` run first.
fn try_library(client: &mut Client, code: &[u8], prelude: &str) -> io::Result<()> {
    let (shebang, body) = code.split_at(code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len()));
    let is_lua = shebang.to_ascii_lowercase().starts_with(b"#!lua");
    let mut trial = [shebang, b"\n"].concat();
    if is_lua {
        // The body becomes a function, because it may return early. Its lines keep their numbers.
        write!(trial, "{prelude}local function library(...) ")?;
        trial.extend_from_slice(body.get(1..).unwrap_or_default());
        write!(trial, "\nend library() return {TRIAL_END}")?;
    }
    match client.request(&[&b"FUNCTION"[..], b"LOAD", trial.as_slice()])? {
        Reply::Error(text) if text.contains(TRIAL_END) || is_duplicate(&text) => Ok(()),
        Reply::Error(text) if text.contains("Function already exists") => {
            Err(refusal("another library already has a function of the same name"))
        }
        Reply::Error(text) if !is_lua && !text.starts_with("ERR Engine") => Ok(()),
        reply => stored(reply),
    }
}

pub(super) fn is_mark(code: &[u8]) -> bool {
    library_name(code).is_some_and(|name| name.starts_with(MARK_PREFIX.as_bytes()))
}

pub(super) fn warn_of_mark() -> io::Result<()> {
    writeln!(
        terminal::stderr(),
        "Warning: a source of this backup had not finished a restore, and may have lacked keys"
    )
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
            writeln!(terminal::stderr(), "Warning: the files differ in library '{name}'. The first file counts")?;
        }
        Ok(())
    }

    pub(super) fn try_on(&self, client: &mut Client) -> io::Result<()> {
        // A node compares names with other libraries only after a load, so the trial registers those names itself.
        let existing = client.request(&["FUNCTION", "LIST"])?;
        let functions = items(&existing).iter().flat_map(|library| items(entry(library, "functions")));
        let mut prelude = String::new();
        for name in functions.filter_map(|function| entry(function, "name").text()) {
            prelude.extend(["redis.register_function('", name, "', function() end) "]);
        }
        self.0.iter().try_for_each(|(name, code)| {
            try_library(client, code, &prelude).map_err(|error| at(format!("library '{}'", name.escape_ascii()), error))
        })
    }

    pub(super) fn add_to(&self, client: &mut Client) -> io::Result<()> {
        for (name, code) in &self.0 {
            if !add_library(client, code)? {
                writeln!(
                    terminal::stdout(),
                    "The target already has a library '{}', and keeps it",
                    name.escape_ascii()
                )?;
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

    fn code(&self) -> String {
        let function = format!("function_name = '{}', callback = function() end, flags = {{'no-writes'}}", self.0);
        format!("#!lua name={}\nredis.register_function{{{function}}}", self.0)
    }

    /// Checks that the mark could be set and removed.
    pub(super) fn try_on(&self, client: &mut Client) -> io::Result<()> {
        try_library(client, self.code().as_bytes(), "")?;
        // No library can have this name.
        match client.request(&["FUNCTION", "DELETE", "-"])? {
            Reply::Error(text) if text.starts_with("ERR Library not found") => Ok(()),
            reply => stored(reply),
        }
    }

    pub(super) fn set(&self, client: &mut Client) -> io::Result<()> {
        add_library(client, self.code().as_bytes()).map(drop)
    }

    pub(super) fn remove(&self, client: &mut Client) -> io::Result<()> {
        if self.is_on(client)? { stored(client.request(&["FUNCTION", "DELETE", &self.0])?) } else { Ok(()) }
    }
}

/// Returns the users that all sources had, and the others.
fn users_of(manifest: &Manifest) -> (Vec<&String>, Vec<&String>) {
    let all = manifest.parts.iter().flat_map(|part| &part.users);
    let lines: BTreeSet<&String> = all.filter(|line| portable(line) != STOCK_USER).collect();
    lines.into_iter().partition(|line| manifest.parts.iter().all(|part| part.users.contains(line)))
}

/// Removes the default rules that only some servers list. Redis rejects `alldbs` of Valkey 9.1, and Redis 7.0 omits
/// `sanitize-payload`.
fn portable(line: &str) -> String {
    let words = line
        .split(' ')
        .enumerate()
        .filter(|(index, word)| *index < 2 || !matches!(*word, "alldbs" | "sanitize-payload"));
    words.map(|(_, word)| word).collect::<Vec<_>>().join(" ").replace(" (alldbs ", " (")
}

/// Checks that the node would accept the users that it lacks.
pub(super) fn try_users(manifest: &Manifest, client: &mut Client) -> io::Result<()> {
    let existing = users::list(client)?;
    let (common, _) = users_of(manifest);
    for line in common.into_iter().filter(|line| !users::has_user(&existing, name_in(line))) {
        match users::set(client, &format!("{} {TRIAL_END}", portable(line)))? {
            Reply::Error(text) if text.contains(TRIAL_END) => {}
            reply => stored(reply).map_err(|it| at(format!("user '{}' (--merge skips users)", name_in(line)), it))?,
        }
    }
    Ok(())
}

/// Creates the backup's users on all nodes that lack them. A user that some source lacked may have been deleted on
/// purpose, and an existing user may be the one with which the nodes log in to each other.
pub(super) fn restore_users(manifest: &Manifest, deployment: &mut Deployment) -> io::Result<()> {
    let (common, disputed) = users_of(manifest);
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
    warnings.iter().try_for_each(|warning| writeln!(terminal::stderr(), "Warning: {warning}"))
}

fn add_users(client: &mut Client, lines: &[&String], warnings: &mut BTreeSet<String>) -> io::Result<()> {
    let existing: Vec<String> = users::list(client)?.iter().map(|line| portable(line)).collect();
    for line in lines.iter().map(|line| portable(line)).filter(|line| !existing.contains(line)) {
        let name = name_in(&line);
        if users::has_user(&existing, name) {
            warnings.insert(format!("user '{name}' exists with other rules than in the manifest, and keeps them"));
        } else {
            stored(users::set(client, &line)?)?;
        }
    }
    Ok(())
}
