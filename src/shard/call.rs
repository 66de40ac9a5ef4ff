//! A data command that is about to run, and how it finds its core.

use crate::commands::lookup::{CommandId, Commands};
use crate::commands::{Command, Ctx, Flags, Outcome, keys};
use crate::keyspace::KeyHash;
use crate::resp::{Args, Proto};
use crate::session::Routing;
use crate::session::client::Client;

/// A data command about to run.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub id: CommandId,
    pub handler: DataHandler,
    pub database: usize,
    pub proto: Proto,
    /// Whether it counts as an access to its keys.
    pub touches: bool,
    /// Whether the keys it reads are to be remembered.
    pub tracks: bool,
    /// Whether it comes from this node's primary.
    pub applied: bool,
    pub routing: Routing,
    /// Of its single key, if that was computed already.
    pub hash: Option<KeyHash>,
    /// Keys of other cores are at hand.
    pub visiting: bool,
    /// Whether it may wait for a key.
    pub blocks: bool,
}

impl Call {
    /// A client's command on keys of this core, in its selected database; it does not wait for any.
    #[inline]
    pub fn of(client: &Client, id: CommandId, handler: DataHandler, touches: bool) -> Call {
        Call {
            id,
            handler,
            database: client.session.database,
            proto: client.session.proto,
            touches,
            tracks: client.tracks,
            applied: client.session.modes.applies,
            routing: client.routing,
            hash: None,
            visiting: false,
            blocks: false,
        }
    }
}

pub(super) type DataHandler = fn(&mut Ctx<'_>, &Args<'_>) -> Outcome;

/// How a command finds its core.
#[derive(Clone, Copy, Debug)]
pub enum Route {
    /// It names no keys: any core will do.
    Keyless,
    /// Its one key is this argument.
    One(u8),
    /// Its keys are to be looked for.
    Many,
    /// The same, and it may wait for them.
    Blocking,
}

impl Route {
    /// The route of every command, by id.
    pub fn table(commands: &Commands) -> Vec<Route> {
        (0..commands.count()).map(|id| Route::of(commands.get(CommandId(id as u16)))).collect()
    }

    fn of(command: &Command) -> Route {
        match keys::single_key(command) {
            _ if command.flags.has(Flags::BLOCKING) && !command.keys.is_empty() => Route::Blocking,
            Some(index) => Route::One(index),
            None if command.keys.is_empty() => Route::Keyless,
            None => Route::Many,
        }
    }
}
