//! A data command that is about to run, and how it is routed to a shard.

use crate::commands::lookup::{CommandId, Commands};
use crate::commands::stream::is_short_read;
use crate::commands::{Command, Ctx, Flags, Group, Handler, Outcome, keys};
use crate::keyspace::KeyHash;
use crate::resp::{Args, Overflow, Proto};
use crate::session::Routing;
use crate::session::batch::{Origin, Request, Response};
use crate::session::client::Client;
use crate::shard::limits::SEQUENCED_STREAM_ENTRIES;

/// A data command about to run.
#[derive(Clone, Copy)]
pub(in crate::shard) struct Call {
    pub id: CommandId,
    pub handler: DataHandler,
    pub database: usize,
    pub proto: Proto,
    /// Whether the command counts as an access to its keys.
    pub touches: bool,
    /// Whether the keys that the command reads are recorded for CLIENT TRACKING.
    pub tracks: bool,
    /// Whether the command comes from this node's primary.
    pub applied: bool,
    pub routing: Routing,
    /// The hash of the command's only key, if already computed.
    pub hash: Option<KeyHash>,
    /// Whether keys borrowed from other shards are available.
    pub visiting: bool,
    /// Whether the command may block on a key.
    pub blocks: bool,
    /// Whether the caller runs the command again if its reply is dropped for lack of memory (`clients/replies.rs`).
    pub may_wait: bool,
}

impl Call {
    /// Creates a non-blocking call on this shard's keys, in the client's selected database.
    #[inline]
    pub(crate) fn of(client: &Client, id: CommandId, handler: DataHandler, touches: bool) -> Call {
        Call {
            id,
            handler,
            database: client.session.database,
            proto: client.session.proto,
            touches,
            tracks: client.tracks,
            applied: client.session.modes.from_primary,
            routing: client.routing,
            hash: None,
            visiting: false,
            blocks: false,
            may_wait: false,
        }
    }

    /// Builds the `Call` for a batched request. Returns `None` if the request is not a data command.
    #[inline]
    pub(crate) fn of_request(commands: &Commands, request: &Request, visiting: bool) -> Option<Call> {
        let Handler::Data(handler) = commands.get(request.command).handler else { return None };
        Some(Call { hash: request.hash, visiting, ..Call::of_origin(&request.origin, request.command, handler) })
    }

    /// Builds the `Call` for a sequenced command, which shares its origin with others.
    #[inline(always)]
    pub(crate) fn of_sequenced(commands: &Commands, origin: &Origin, id: CommandId) -> Call {
        let Handler::Data(handler) = commands.get(id).handler else { unreachable!("only data commands are sequenced") };
        Call { touches: origin.touches || commands.always_touches(id), ..Call::of_origin(origin, id, handler) }
    }

    /// Returns whether the command must run again. `response.reply_bytes` is then the size of its reply.
    #[inline(always)]
    pub(crate) fn is_dropped(&self, response: &Response) -> bool {
        response.overflow == Overflow::Headroom && self.may_wait
    }

    #[inline(always)]
    fn of_origin(origin: &Origin, id: CommandId, handler: DataHandler) -> Call {
        let Origin { database, proto, touches, tracks, from_primary: applied, routing, .. } = *origin;
        Call {
            id,
            handler,
            database: usize::from(database),
            proto,
            touches,
            tracks,
            applied,
            routing,
            hash: None,
            visiting: false,
            blocks: false,
            may_wait: false,
        }
    }
}

pub(in crate::shard) type DataHandler = fn(&mut Ctx<'_>, &Args<'_>) -> Outcome;

/// How a command is routed to a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    /// No keys: any shard can run it.
    Keyless,
    /// A single key, at this argument index.
    One(u8),
    /// The keys must be extracted from the arguments.
    Many,
    /// The keys must be extracted from the arguments, and the command may block on them.
    Blocking,
}

impl Route {
    /// Returns the route of every command, indexed by id.
    pub(crate) fn table(commands: &Commands) -> Vec<Route> {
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

/// Returns whether a command is an XREAD or XREADGROUP that can be sequenced: it has a small COUNT, and no BLOCK.
pub(in crate::shard) fn is_short_stream_read(command: &Command, args: &Args<'_>) -> bool {
    command.flags.has(Flags::BLOCKING)
        && command.group == Group::Stream
        && is_short_read(args, SEQUENCED_STREAM_ENTRIES)
}
