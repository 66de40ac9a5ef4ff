//! The commands that a primary may send, and how each is divided among the shards. The table is computed once.

use std::sync::Arc;

use super::{FollowError, IN_FLIGHT_BYTES, IN_FLIGHT_UNITS, MAX_GROWING_COMMANDS, NEW_VALUE_STEPS, UNBOUNDED_STEPS};
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::split::Split;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Flags, Group, Growth, Handler, Server, clipped, keys};
use crate::resp::Args;

/// The weight of a command that may copy a string of any length for a snapshot. Other commands weigh 1.
const STRING_COPY_WEIGHT: u8 = 32;

#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// A single key, at this argument index.
    OneKey(u8),
    /// Keys that do not depend on each other, with this number of arguments per key.
    EachKey(u8),
    /// Keys that must be extracted from the arguments, and are needed together.
    SeveralKeys,
    Publish,
    /// A command about the whole node, or a script.
    Node,
}

#[derive(Clone, Copy)]
pub(super) struct Route {
    pub id: CommandId,
    pub command: &'static Command,
    pub shape: Shape,
    pub weight: u8,
    /// The number of steps that each of its steps counts as, in the limits on unapplied work.
    pub steps: u16,
    /// Whether the length to which it pads a string counts too, because the node has an SSD tier.
    pub counts_padding: bool,
    pub may_fail: bool,
}

#[derive(Clone)]
pub(super) struct Routes {
    commands: Arc<Commands>,
    /// Indexed by command ID. `None` for a command that a primary never propagates.
    table: Arc<[Option<Route>]>,
}

impl Routes {
    pub(super) fn new(commands: Arc<Commands>) -> Routes {
        let table = (0..commands.count() as u16).map(CommandId).map(|id| {
            let command = commands.get(id);
            let counts_padding = matches!(command.growth, Growth::Padded(_)) && crate::tier::get().is_some();
            let weight = if command.growth.is_in_place() { STRING_COPY_WEIGHT } else { 1 };
            is_replicated(command).then(|| Route {
                id,
                command,
                shape: shape(command),
                weight,
                counts_padding,
                steps: counted_steps(command),
                may_fail: may_fail(command),
            })
        });
        Routes { table: table.collect(), commands }
    }

    /// Looks up a command. Returns `None` unless a primary may propagate it.
    #[inline(always)]
    pub(super) fn find(&self, args: &Args<'_>) -> Option<&Route> {
        let route = self.table[self.commands.find(args.get(0))?.index()].as_ref();
        let plain = route.filter(|route| route.command.subcommands.is_empty());
        plain.or_else(|| self.find_subcommand(*args)).filter(|route| route.command.accepts(args))
    }

    #[cold]
    fn find_subcommand(&self, args: Args<'_>) -> Option<&Route> {
        self.table[self.commands.lookup(&args)?.index()].as_ref()
    }

    /// Returns the reason why [`Routes::find`] has not found a command.
    #[cold]
    pub(super) fn refusal(&self, args: &Args<'_>) -> FollowError {
        match self.commands.lookup(args).filter(|id| self.commands.get(*id).accepts(args)) {
            Some(id) => FollowError::NotReplicated(self.commands.full_name(id).to_owned()),
            None => FollowError::Unknown(clipped(args.get(0)).escape_ascii().to_string()),
        }
    }
}

impl Route {
    /// Returns the further steps for a padded string, which count as its bytes would in the stream.
    #[inline(never)]
    pub(super) fn padding_steps(&self, args: &Args<'_>) -> usize {
        let Growth::Padded(length) = self.command.growth else { return 0 };
        (length(args) / (IN_FLIGHT_BYTES / IN_FLIGHT_UNITS)).min(IN_FLIGHT_UNITS / MAX_GROWING_COMMANDS)
    }
}

fn counted_steps(command: &Command) -> u16 {
    match command.growth {
        Growth::NewValue if crate::tier::get().is_some() => (IN_FLIGHT_UNITS / MAX_GROWING_COMMANDS) as u16,
        _ if command.cost().is_bounded() => 1,
        Growth::NewValue => NEW_VALUE_STEPS.into(),
        Growth::Carried | Growth::Appended | Growth::Padded(_) | Growth::Unknown => UNBOUNDED_STEPS.into(),
    }
}

fn shape(command: &Command) -> Shape {
    match (&command.handler, Split::of(command)) {
        (Handler::Data(_), Some(split)) => Shape::EachKey(split.step as u8),
        (Handler::Data(_), None) => keys::single_key(command).map_or(Shape::SeveralKeys, Shape::OneKey),
        (Handler::Server(Server::Publish | Server::Spublish), _) => Shape::Publish,
        (Handler::Server(_) | Handler::Container, _) => Shape::Node,
    }
}

/// Returns whether a member's settings could make a command fail that has succeeded on its primary.
fn may_fail(command: &Command) -> bool {
    match command.group {
        Group::String | Group::Bitmap | Group::HyperLogLog | Group::Hash | Group::List => false,
        Group::Set | Group::SortedSet | Group::Geo | Group::Stream => false,
        Group::Generic => !matches!(command.name, "del" | "unlink" | "pexpireat" | "persist"),
        _ => !matches!(shape(command), Shape::Publish),
    }
}

/// Whether a primary propagates `command`, which is the case if it changes data or publishes a message. Blocking
/// commands are replaced by their non-blocking effects. The stream handles SELECT, PING, MULTI, EXEC and REPLCONF
/// itself.
fn is_replicated(command: &Command) -> bool {
    match command.handler {
        Handler::Data(_) => {
            let changes = command.flags.has(Flags::WRITE) || command.flags.has(Flags::MAY_REPLICATE);
            changes && !command.flags.has(Flags::BLOCKING)
        }
        // Accept script calls, because Redis before version 5 propagated and logged them verbatim.
        Handler::Server(Server::Eval | Server::EvalSha | Server::Fcall | Server::Function) => {
            CombinedFlags::of(command).may_propagate()
        }
        Handler::Server(Server::Script) => matches!(command.name, "load" | "flush"),
        Handler::Server(Server::Cluster) => matches!(command.name, "setslot" | "flushslot"),
        Handler::Server(server) => {
            matches!(
                server,
                Server::FlushAll
                    | Server::FlushDb
                    | Server::SwapDb
                    | Server::TrimSlots
                    | Server::Publish
                    | Server::Spublish
            )
        }
        Handler::Container => false,
    }
}
