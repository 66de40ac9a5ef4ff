//! ACL permission checks: whether a user may run a command with given arguments, and the text of the NOPERM error if
//! not. `shard/pipeline/admission/acl.rs` calls them.

use std::collections::BTreeSet;

use super::limits::LOGGED_NAME_BYTES;
use super::selector::{READ, Selector, WRITE};
use super::user::User;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::options::database;
use crate::commands::{Acl, Command, Error, Flags, Handler, KeyAccess, Outcome, Server, generic, keys, sort};
use crate::pubsub::Kind;
use crate::resp::Args;

/// A command to check, with valid arity, and the database that it runs in.
pub struct Request<'a> {
    pub commands: &'a Commands,
    pub id: CommandId,
    pub args: Args<'a>,
    pub database: usize,
}

/// The reason for an ACL denial. If a user's selectors deny a command for different reasons, the reason that comes last
/// in this enum is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Database,
    Command,
    Key,
    Channel,
    Auth,
    TlsCertificate,
}

/// A denied access: the reason, the user and the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub reason: Reason,
    pub(super) user: Vec<u8>,
    /// The command, key, channel or database to which access was denied.
    pub(super) object: Vec<u8>,
}

impl Denial {
    pub fn new(reason: Reason, user: &[u8], object: &[u8]) -> Denial {
        let clip = |name: &[u8]| name[..name.len().min(LOGGED_NAME_BYTES)].to_vec();
        Denial { reason, user: clip(user), object: clip(object) }
    }

    /// Returns the error reply for the denied client.
    pub fn error(&self, prefix: &str) -> Error {
        let text = match self.reason {
            Reason::Database => b"No permissions to access database".to_vec(),
            Reason::Key => b"No permissions to access a key".to_vec(),
            Reason::Channel => b"No permissions to access a channel".to_vec(),
            Reason::Command | Reason::Auth | Reason::TlsCertificate => self.explain(),
        };
        Error::concat(&[prefix.as_bytes(), &text])
    }

    /// Returns the explanation that ACL DRYRUN gives.
    pub fn explain(&self) -> Vec<u8> {
        let (before, after) = match self.reason {
            Reason::Database => ("access database ", ""),
            Reason::Key => ("access the '", "' key"),
            Reason::Channel => ("access the '", "' channel"),
            Reason::Command | Reason::Auth | Reason::TlsCertificate => ("run the '", "' command"),
        };
        [b"User ", &self.user[..], b" has no permissions to ", before.as_bytes(), &self.object, after.as_bytes()]
            .concat()
    }

    /// Returns the error for a command that was allowed when MULTI queued it but is denied at EXEC.
    pub fn error_at_exec(&self) -> Error {
        let what = match self.reason {
            Reason::Database => "access the specified database",
            Reason::Key => "touch the specified keys",
            Reason::Channel => "access one of the channels used as arguments",
            Reason::Command | Reason::Auth | Reason::TlsCertificate => "execute the command or subcommand",
        };
        Error::with(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: no permission to {what}"
        ))
    }
}

impl User {
    pub fn check(&self, request: &Request<'_>) -> Result<(), Denial> {
        let Some(mut reported) = denial_reason(&self.root, request) else { return Ok(()) };
        for selector in &self.others {
            let Some(next) = denial_reason(selector, request) else { return Ok(()) };
            reported = reported.max(next);
        }
        let (reason, index) = reported;
        let object =
            if index == 0 { request.commands.full_name(request.id).as_bytes() } else { request.args.get(index) };
        Err(Denial::new(reason, self.name().as_bytes(), object))
    }

    /// Checks the BY and GET options of SORT, which may read any key. As in Redis, a denial is a run-time error that
    /// neither MULTI nor ACL DRYRUN detects in advance.
    pub fn check_sort(&self, request: &Request<'_>) -> Outcome {
        let suffices =
            |selector: &Selector| selector.allows_every_key(READ) && denial_reason(selector, request).is_none();
        match sort::option_with_pattern(request.commands.get(request.id).name, &request.args) {
            Some(option) if !self.selectors().any(suffices) => {
                Err(Error::with(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the key permissions allow reading `key` in every database.
    pub(crate) fn may_read_everywhere(&self, key: &[u8]) -> bool {
        self.selectors().any(|selector| selector.databases.is_none() && selector.allows_key(key, READ))
    }

    pub(crate) fn may_read_all_keys(&self) -> bool {
        self.selectors().any(|selector| selector.databases.is_none() && selector.allows_every_key(READ))
    }

    pub fn may_stay_subscribed(&self, kind: Kind, name: &[u8]) -> bool {
        self.selectors().any(|selector| match kind {
            Kind::Channel | Kind::ShardChannel => selector.allows_channel(name),
            Kind::Pattern => selector.allows_channel_pattern(name),
        })
    }
}

/// Returns the reason that the selector denies the request, and the index of the offending argument (0 for the command
/// itself). Returns `None` if the selector allows the request.
fn denial_reason(selector: &Selector, request: &Request<'_>) -> Option<(Reason, usize)> {
    let (command, args) = (request.commands.get(request.id), &request.args);
    if let Some(index) = selector.databases.as_ref().and_then(|allowed| denied_database(allowed, command, request)) {
        return Some((Reason::Database, index));
    }
    if !selector.commands.allows(request.id, args) && !command.flags.has(Flags::NO_AUTH) {
        return Some((Reason::Command, 0));
    }
    if let Some(index) = denied_key(selector, command, args) {
        return Some((Reason::Key, index));
    }
    denied_channel(selector, command, args).map(|index| (Reason::Channel, index))
}

fn denied_key(selector: &Selector, command: &Command, args: &Args<'_>) -> Option<usize> {
    if selector.all_keys {
        return None;
    }
    // SYNCSLOTS requires write access to all keys. It starts a slot migration, whose later writes on this connection
    // are not checked individually.
    if command.name == "syncslots" && !selector.allows_every_key(WRITE) {
        return Some(0);
    }
    // Arguments from which the keys cannot be extracted are not denied, because the command handler rejects them.
    let mut keys = keys::keys(command, args).ok()?;
    keys.find(|(index, access)| !selector.allows_key(args.get(*index), permissions_for(*access)))
        .map(|(index, _)| index)
}

/// Returns the key permissions that an access needs. Checking a key's existence, type or size needs neither READ nor
/// WRITE, so any matching pattern allows it.
fn permissions_for(access: KeyAccess) -> u8 {
    let writes = access.has(KeyAccess::INSERT) || access.has(KeyAccess::UPDATE) || access.has(KeyAccess::DELETE);
    (if access.has(KeyAccess::ACCESS) { READ } else { 0 }) | (if writes { WRITE } else { 0 })
}

fn denied_channel(selector: &Selector, command: &Command, args: &Args<'_>) -> Option<usize> {
    let is_denied = |index: &usize| !selector.allows_channel(args.get(*index));
    match command.handler {
        Handler::Server(Server::Publish | Server::Spublish) => Some(1).filter(is_denied),
        Handler::Server(Server::Subscribe | Server::Ssubscribe) => (1..args.len()).find(is_denied),
        Handler::Server(Server::Psubscribe) => {
            (1..args.len()).find(|index| !selector.allows_channel_pattern(args.get(*index)))
        }
        Handler::Server(_) | Handler::Data(_) | Handler::Container => None,
    }
}

fn denied_database(allowed: &BTreeSet<usize>, command: &Command, request: &Request<'_>) -> Option<usize> {
    let args = &request.args;
    let is_denied = |index: &usize| database(usize::MAX, args.get(*index)).is_ok_and(|db| !allowed.contains(&db));
    match command.name {
        "select" | "swapdb" => (1..args.len()).find(is_denied),
        "flushall" | "flushslot" | "trimslots" | "syncslots" | "migrateslots" => Some(0),
        "getkeysinslot" | "countkeysinslot" if !allowed.contains(&request.database) => Some(0),
        _ if !allowed.contains(&request.database) && uses_database(command) => Some(0),
        "move" => Some(2).filter(is_denied),
        "copy" if !allowed.contains(&generic::copy_destination_db(args, request.database)) => Some(0),
        _ => None,
    }
}

fn uses_database(command: &Command) -> bool {
    command.keys.iter().any(|spec| !spec.access.has(KeyAccess::NOT_KEY))
        || [Acl::KEYSPACE, Acl::READ, Acl::WRITE].into_iter().any(|category| command.categories().has(category))
}
