//! Redaction of passwords in command arguments, regardless of `rename-command`.
//!
//! Invariants
//! - All code that displays a client's arguments (MONITOR, SLOWLOG, errors) takes [`RedactedArgs`], so it cannot reveal
//!   a password.
//! - If a command with passwords is malformed, too much is hidden rather than too little.

use super::generic::migrate;
use super::{Command, Handler, Server};
use crate::config;
use crate::resp::Args;

/// The placeholder for a secret argument.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

/// The arguments of a command, with secrets replaced by [`REDACTED`].
pub(crate) struct RedactedArgs<'a> {
    args: Args<'a>,
    /// Indices of the secret arguments, in ascending order.
    secret: Vec<usize>,
}

impl<'a> RedactedArgs<'a> {
    /// Redacts `args`. `command` is `None` if the command is unknown under any name.
    pub(crate) fn of(command: Option<&Command>, args: &Args<'a>) -> RedactedArgs<'a> {
        let secret = match command.map(|command| (&command.handler, command.name)) {
            Some((Handler::Server(Server::Auth), _)) => (1..args.len()).collect(),
            Some((Handler::Server(Server::Hello), _)) => hello_secrets(args),
            Some((Handler::Server(Server::Migrate), _)) => migrate::secret_arg_indices(args),
            Some((Handler::Server(Server::Config), "set")) => config_set_secrets(args),
            Some((Handler::Server(Server::Acl), "setuser" | "getuser" | "deluser")) => (2..args.len()).collect(),
            Some((Handler::Server(Server::Debug), _)) if args.len() > 1 && args.is(1, "assume-internal-secret") => {
                (2..args.len()).collect()
            }
            // The command given to ACL DRYRUN may contain a password.
            Some((Handler::Server(Server::Acl), "dryrun")) => (4..args.len()).collect(),
            _ => Vec::new(),
        };
        RedactedArgs { args: *args, secret }
    }

    #[allow(clippy::len_without_is_empty)] // a command has at least its name
    pub(crate) fn len(&self) -> usize {
        self.args.len()
    }

    pub(crate) fn get(&self, index: usize) -> &'a [u8] {
        if self.secret.binary_search(&index).is_ok() { REDACTED } else { self.args.get(index) }
    }

    pub(crate) fn iter_from(&self, from: usize) -> impl Iterator<Item = &'a [u8]> {
        (from..self.len()).map(|index| self.get(index))
    }
}

/// Returns the indices of the secret arguments of HELLO. The options are parsed in order instead of searched for,
/// because the value of SETNAME may be the word `auth`. An unknown option and all arguments after it count as secret.
fn hello_secrets(args: &Args<'_>) -> Vec<usize> {
    let mut secret = Vec::new();
    let mut at = 2;
    while at < args.len() {
        if args.is(at, "setname") {
            at += 2;
        } else if args.is(at, "auth") {
            secret.extend(at + 1..args.len().min(at + 3));
            at += 3;
        } else {
            secret.extend(at..args.len());
            break;
        }
    }
    secret
}

/// Returns the indices of the secret values in CONFIG SET. The value of an unknown directive counts as secret, because
/// the name may be a misspelled password directive.
fn config_set_secrets(args: &Args<'_>) -> Vec<usize> {
    let is_secret = |name: &usize| config::is_secret(args.get(*name)).unwrap_or(true);
    (2..args.len()).step_by(2).filter(is_secret).map(|name| name + 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::lookup::Commands;
    use crate::resp::OwnedArgs;

    fn redacted_line(commands: &Commands, line: &str) -> String {
        let args: OwnedArgs = line.split(' ').collect();
        let args = args.args();
        let command = commands.lookup(&args).map(|id| commands.get(id));
        let shown: Vec<_> = RedactedArgs::of(command, &args).iter_from(0).map(String::from_utf8_lossy).collect();
        shown.join(" ")
    }

    /// Checks that passwords are redacted. The first cases expect the same output as redis-server 7.0.15.
    #[test]
    fn passwords_are_hidden() {
        let mut commands = Commands::new();
        for (command, text) in [
            ("auth x", "auth (redacted)"),
            ("AUTH default y", "AUTH (redacted) (redacted)"),
            ("hello 3 auth default zz", "hello 3 auth (redacted) (redacted)"),
            ("hello 3 setname a AUTH u p", "hello 3 setname a AUTH (redacted) (redacted)"),
            ("config set masterauth abc maxmemory 0", "config set masterauth (redacted) maxmemory 0"),
            ("config set maxmemory 0 PrimaryAuth abc", "config set maxmemory 0 PrimaryAuth (redacted)"),
            ("config set requirepass abc masteruser u", "config set requirepass (redacted) masteruser (redacted)"),
            ("get auth", "get auth"),
            // The remaining cases are specific to Basalt.
            ("hello 3 setname auth AUTH u p", "hello 3 setname auth AUTH (redacted) (redacted)"),
            ("hello 3 auth u p setname auth", "hello 3 auth (redacted) (redacted) setname auth"),
            ("hello 3 auth p", "hello 3 auth (redacted)"),
            ("hello 3 auth u pass word", "hello 3 auth (redacted) (redacted) (redacted)"),
            ("hello 3 name a auth u p", "hello 3 (redacted) (redacted) (redacted) (redacted) (redacted)"),
            ("config set requirepas abc", "config set requirepas (redacted)"),
            ("config set requirepass", "config set requirepass"),
            ("config get requirepass", "config get requirepass"),
        ] {
            assert_eq!(redacted_line(&commands, command), text);
        }
        for (old, new) in [("auth", "enter"), ("hello", "hi"), ("config", "adjust")] {
            commands.rename(old.as_bytes(), new.as_bytes()).unwrap();
        }
        for (command, text) in [
            ("enter x", "enter (redacted)"),
            ("hi 3 auth u p", "hi 3 auth (redacted) (redacted)"),
            ("adjust set requirepass x", "adjust set requirepass (redacted)"),
        ] {
            assert_eq!(redacted_line(&commands, command), text);
        }
    }
}
