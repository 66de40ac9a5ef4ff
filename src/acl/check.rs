//! Whether a user may run a command with these arguments, and what is said if not.

use std::collections::BTreeSet;

use super::limits::LOGGED_NAME_BYTES;
use super::selector::{READ, Selector, WRITE};
use super::user::User;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::options::database;
use crate::commands::{Acl, Command, Error, Flags, Handler, KeyAccess, Outcome, Server, generic, keys, sort};
use crate::pubsub::Kind;
use crate::resp::Args;

/// A command whose number of arguments is right, and the database that it is to run in.
pub struct Request<'a> {
    pub commands: &'a Commands,
    pub id: CommandId,
    pub args: Args<'a>,
    pub database: usize,
}

/// What was not allowed. Of the reasons that several selectors have, the last in this order is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Database,
    Command,
    Key,
    Channel,
    Auth,
    TlsCertificate,
}

/// What was denied to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub reason: Reason,
    pub(super) user: Vec<u8>,
    /// The command, key, channel or database.
    pub(super) object: Vec<u8>,
}

impl Denial {
    pub fn new(reason: Reason, user: &[u8], object: &[u8]) -> Denial {
        let clip = |name: &[u8]| name[..name.len().min(LOGGED_NAME_BYTES)].to_vec();
        Denial { reason, user: clip(user), object: clip(object) }
    }

    /// For the client that was denied.
    pub fn error(&self, prefix: &str) -> Error {
        let text = match self.reason {
            Reason::Database => b"No permissions to access database".to_vec(),
            Reason::Key => b"No permissions to access a key".to_vec(),
            Reason::Channel => b"No permissions to access a channel".to_vec(),
            Reason::Command | Reason::Auth | Reason::TlsCertificate => self.explain(),
        };
        Error::concat(&[prefix.as_bytes(), &text])
    }

    /// For ACL DRYRUN.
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

    /// For a command that was allowed when it was queued, and is not at EXEC.
    pub fn error_in_block(&self) -> Error {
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
        let Some(mut told) = objection(&self.root, request) else { return Ok(()) };
        for selector in &self.others {
            let Some(next) = objection(selector, request) else { return Ok(()) };
            told = told.max(next);
        }
        let (reason, index) = told;
        let object =
            if index == 0 { request.commands.full_name(request.id).as_bytes() } else { request.args.get(index) };
        Err(Denial::new(reason, self.name().as_bytes(), object))
    }

    /// BY and GET of SORT may read any key. As in Redis, this is an error of the running command, which neither MULTI nor ACL DRYRUN foresees.
    pub fn check_sort(&self, request: &Request<'_>) -> Outcome {
        let suffices = |selector: &Selector| selector.allows_every_key(READ) && objection(selector, request).is_none();
        match sort::option_with_pattern(request.commands.get(request.id).name, &request.args) {
            Some(option) if !self.selectors().any(suffices) => {
                Err(Error::with(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")))
            }
            _ => Ok(()),
        }
    }

    pub fn may_stay_subscribed(&self, kind: Kind, name: &[u8]) -> bool {
        self.selectors().any(|selector| match kind {
            Kind::Channel | Kind::ShardChannel => selector.allows_channel(name),
            Kind::Pattern => selector.allows_channel_pattern(name),
        })
    }
}

/// Why a selector does not allow a request, with the index of the argument; 0 stands for the command.
fn objection(selector: &Selector, request: &Request<'_>) -> Option<(Reason, usize)> {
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
    // The writes that follow on such a connection are not checked one by one.
    if command.name == "syncslots" && !selector.allows_every_key(WRITE) {
        return Some(0);
    }
    // Arguments in which no keys can be found are the handler's to refuse.
    let mut keys = keys::keys(command, args).ok()?;
    keys.find(|(index, access)| !selector.allows_key(args.get(*index), permissions_for(*access)))
        .map(|(index, _)| index)
}

/// Neither is needed to learn that a key exists, or its type or size: any pattern that matches will do.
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
        "copy" if !allowed.contains(&generic::copied_to(args, request.database)) => Some(0),
        _ => None,
    }
}

fn uses_database(command: &Command) -> bool {
    command.keys.iter().any(|spec| !spec.access.has(KeyAccess::NOT_KEY))
        || [Acl::KEYSPACE, Acl::READ, Acl::WRITE].into_iter().any(|category| command.categories().has(category))
}
