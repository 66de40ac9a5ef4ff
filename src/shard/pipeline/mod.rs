//! The path of a command from bytes to reply.
//!
//! | step | file | job |
//! |---|---|---|
//! | parse | `parse.rs` | Cuts a client's input into commands, for one turn. `lookahead.rs` prefetches their keys. |
//! | admit | `admission/` | Looks the command up, then refuses it, delays it, or passes it on as a [`Request`]. |
//! | route | `route.rs` | Queues it in MULTI, or sends it to a server handler or to the shard that owns its keys. |
//! | run | `run.rs` | Runs a data command, described by a [`call::Call`], and the key-change hooks. |
//! | reply | `reply.rs` | Drops muted replies, and writes the replies of refused commands. |
//!
//! Consecutive commands with one key each share their admission and routing, in `series.rs`.
//! `fairness.rs` decides when a heavy client gets its turn, and `metrics.rs` records finished commands. A command for
//! another shard continues in `mesh/batches/`, and rejoins this path there at `run.rs`. A command for several shards
//! continues in `sequenced/` or `transactions/`. `borrowing.rs` lets the commands after it use the same check-out.

pub(crate) mod admission;
pub(super) mod borrowing;
pub(crate) mod call;
pub(super) mod fairness;
pub(super) mod lookahead;
pub(crate) mod metrics;
mod parse;
mod reply;
mod route;
mod run;
pub(super) mod series;

use call::Route;
use lookahead::{Lookahead, LookaheadHints};

use super::scripts::Scripts;
use crate::commands::lookup::{CommandId, Commands};
use crate::commands::split::Split;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Cost, Flags, Handler, Server};
use crate::config::Config;
use crate::resp::{Args, MAX_REPLY_BYTES, Out, Overflow};
use crate::session::client::{Client, PauseReason};
use crate::shard::data::eviction::Demand;

/// A client's command that has been looked up and has the right number of arguments.
#[derive(Clone, Copy)]
pub(in crate::shard) struct Request<'a> {
    pub id: CommandId,
    pub command: &'a Command,
    pub args: &'a Args<'a>,
    pub known: LookaheadHints,
}

impl Request<'_> {
    /// Returns the command flags that decide whether the command may run now. For EXEC, these combine the flags of all
    /// queued commands.
    pub(super) fn traits(&self, dispatch: &Dispatch, scripts: &mut Scripts, client: &Client) -> CombinedFlags {
        match &client.block.queued {
            _ if client.session.modes.from_primary => CombinedFlags::default(),
            Some(multi) if self.id == dispatch.exec_id => multi.traits(),
            _ => scripts.traits(self.command, self.args),
        }
    }

    /// Returns the room that the command needs. For EXEC, that is the room for all queued commands.
    fn demand(&self, client: &Client) -> Demand {
        match (&client.block.queued, self.command.handler) {
            (Some(multi), Handler::Server(Server::Exec)) => {
                Demand { bytes: multi.bytes(), is_open_ended: multi.growth_bytes > 0 || multi.new_values > 0 }
            }
            _ => Demand::of(self.command, self.args.request_bytes()),
        }
    }
}

/// The result of dispatching a command.
pub(in crate::shard) enum Step {
    Done,
    /// Queued until EXEC.
    Queued,
    /// Cannot run yet, and will be dispatched again from the start.
    Wait,
}

impl Step {
    /// Makes a client's command wait until its earlier commands have been answered.
    pub(super) fn after_earlier_commands(client: &mut Client) -> Step {
        client.paused_by.add(PauseReason::BARRIER);
        Step::Wait
    }
}

/// Per-shard dispatch state.
pub(in crate::shard) struct Dispatch {
    /// The route of each command, indexed by id.
    routes: Vec<Route>,
    /// How each command can be split among shards, indexed by id.
    splits: Vec<Option<Split>>,
    costs: Vec<Cost>,
    deferrable: Vec<bool>,
    repeatable: Vec<bool>,
    pub multi_id: CommandId,
    pub exec_id: CommandId,
    /// Maximum size of one reply, from `client-output-buffer-limit`.
    pub max_reply_bytes: usize,
    /// Reusable buffer for commands parsed ahead.
    lookahead: Option<Box<Lookahead>>,
    pub borrowing: borrowing::Borrowing,
    probes: admission::fetching::Probes,
    /// When the warning about HTTP requests was last logged.
    http_logged_ms: u64,
}

impl Dispatch {
    pub(super) fn new(commands: &Commands, config: &Config) -> Dispatch {
        Dispatch {
            routes: Route::table(commands),
            splits: (0..commands.count()).map(|id| Split::of(commands.get(CommandId(id as u16)))).collect(),
            costs: (0..commands.count()).map(|id| commands.get(CommandId(id as u16)).cost()).collect(),
            deferrable: (0..commands.count()).map(|id| commands.get(CommandId(id as u16)).is_deferrable).collect(),
            repeatable: (0..commands.count()).map(|id| is_repeatable(commands.get(CommandId(id as u16)))).collect(),
            multi_id: commands.find(b"multi").unwrap_or(CommandId(0)),
            exec_id: commands.find(b"exec").unwrap_or(CommandId(0)),
            max_reply_bytes: max_reply_bytes(config),
            lookahead: None,
            borrowing: Default::default(),
            probes: Default::default(),
            http_logged_ms: 0,
        }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.max_reply_bytes = max_reply_bytes(config);
    }

    /// Compares a reply with the client's output limit. The replies of a MULTI block count as one reply.
    pub(super) fn overflow_of(&self, client: &Client, reply: &Out) -> Overflow {
        let before = if client.session.modes.in_block { client.output.ready.len() } else { 0 };
        Overflow::of(reply.len(), self.max_reply_bytes.saturating_sub(before))
    }

    #[inline]
    pub(super) fn route(&self, id: CommandId) -> Route {
        self.routes[id.index()]
    }

    #[inline]
    pub(super) fn split(&self, id: CommandId) -> Option<Split> {
        self.splits[id.index()]
    }

    #[inline]
    pub(super) fn cost(&self, id: CommandId) -> Cost {
        self.costs[id.index()]
    }

    #[inline]
    pub(super) fn is_deferrable(&self, id: CommandId) -> bool {
        self.deferrable[id.index()]
    }

    #[inline]
    pub(in crate::shard) fn is_repeatable(&self, id: CommandId) -> bool {
        self.repeatable[id.index()]
    }
}

/// Returns whether a command has changed nothing if its reply is long. With STORE, these writes reply with a number.
fn is_repeatable(command: &Command) -> bool {
    command.flags.has(Flags::READONLY) || matches!(command.name, "sort" | "georadius" | "georadiusbymember")
}

fn max_reply_bytes(config: &Config) -> usize {
    match config.client_output_buffer_limit.normal.hard_bytes {
        0 => MAX_REPLY_BYTES,
        bytes => bytes.min(MAX_REPLY_BYTES as u64) as usize,
    }
}
