//! Parses EVAL and FCALL: which script a command names, its declared keys, and its command flags.

use std::rc::Rc;

use super::Scripts;
use super::expected::KeySet;
use crate::acl::User;
use crate::commands::lookup::CommandId;
use crate::commands::options::int;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Error, Flags, Handler, Server};
use crate::journal::log::LogBlock;
use crate::resp::Args;
use crate::runtime::ExecutorId;
use crate::script::{Program, Source};
use crate::session::batch::Origin;
use crate::shard::Env;
use crate::shard::cluster::{ClusterPart, ScriptSlots};
use crate::shard::data::Data;
use crate::shard::limits::MAX_PENDING_SCRIPTS;
use crate::transaction::checkout::KeyUse;

/// The index of a script's first key among the arguments.
const FIRST_KEY: usize = 3;

/// The client that sent a script. [`Invocation`] describes the fields.
pub(super) struct Caller {
    pub client_shard: ExecutorId,
    pub origin: Origin,
    pub user: Option<Rc<User>>,
    pub in_block: bool,
}

/// The parts of an EVAL or FCALL that outlast a rollback of the script.
pub(super) struct Invocation {
    /// The client's shard.
    pub client_shard: ExecutorId,
    pub origin: Origin,
    /// The ACL user that the script's commands run as, if that user is restricted.
    pub user: Option<Rc<User>>,
    pub id: CommandId,
    pub program: Program,
    pub keys: usize,
    /// The undeclared keys that the script locks together with the declared ones.
    pub expected: Option<Rc<KeySet>>,
    pub traits: CombinedFlags,
    /// Whether the script is part of a MULTI block, which holds the whole-node lock.
    pub in_block: bool,
}

impl Invocation {
    pub(super) fn caller(&self) -> Caller {
        Caller {
            client_shard: self.client_shard,
            origin: self.origin,
            user: self.user.clone(),
            in_block: self.in_block,
        }
    }

    pub(super) fn expected_keys(&self) -> impl Iterator<Item = KeyUse<'_>> {
        self.expected.iter().flat_map(|keys| keys.iter())
    }

    /// Returns the initial state of the script's slot checks in cluster mode. A script from the primary has none.
    pub(super) fn slots(&self, cluster: &ClusterPart, args: &Args<'_>) -> Option<ScriptSlots> {
        (!self.origin.from_primary).then(|| {
            let mut slots = cluster.script_slots(declared_keys(args, self.keys).next(), self.origin.routing);
            slots.may_cross = self.program.flags().is_none_or(|flags| flags.allow_cross_slot_keys);
            slots
        })
    }

    /// Takes the logged writes of the enclosing MULTI block, so that the script can append its own. Returns an empty
    /// buffer outside MULTI.
    pub(super) fn take_block_log(&self, data: &mut Data) -> LogBlock {
        if self.in_block { data.log_mut().leave_block() } else { LogBlock::default() }
    }
}

impl Scripts {
    /// Returns the command flags to check against the node's state. For a script, they depend on its shebang flags.
    #[inline]
    pub(crate) fn traits(&mut self, command: &Command, args: &Args<'_>) -> CombinedFlags {
        match source_of(command).and_then(|source| self.engine.program(source, args.get(1)).ok()) {
            Some(program) => traits_of(command, &program),
            None => CombinedFlags::of(command),
        }
    }

    /// Finds the script that a command names, and checks its key count.
    pub(super) fn invoke(
        &mut self,
        env: &Env,
        caller: Caller,
        id: CommandId,
        args: &Args<'_>,
    ) -> Result<Invocation, Error> {
        let Caller { client_shard, origin, user, in_block } = caller;
        let command = env.commands.get(id);
        let Some(source) = source_of(command) else { unreachable!("{} runs no script", command.name) };
        if self.pending.len() >= MAX_PENDING_SCRIPTS && !origin.from_primary {
            return Err(Error::text("ERR Too many scripts are waiting"));
        }
        // As in Redis, a bad key count is reported before an unknown script. The order is reversed for FCALL and for a
        // malformed SHA.
        let keys = key_count(command, args);
        let is_malformed_sha = matches!(source, Source::Sha) && args.get(1).len() != 40;
        if !matches!(source, Source::Function) && !is_malformed_sha {
            keys.clone()?;
        }
        let program = self.engine.program(source, args.get(1))?;
        let traits = if origin.from_primary { CombinedFlags::default() } else { traits_of(command, &program) };
        // A guess must not make the call wait for a long script, or fail with BUSY.
        let long = &env.shared.scripting.long;
        let expected = self.expectations.of(&program).filter(|_| !long.is_any_blocking() && long.busy_kind().is_none());
        Ok(Invocation { client_shard, origin, user, id, program, keys: keys?, expected, traits, in_block })
    }
}

/// Returns whether a command runs a script.
#[inline]
pub(crate) fn is_script(command: &Command) -> bool {
    source_of(command).is_some()
}

/// Returns the first key that a script declares, without validating the key count.
#[inline]
pub(crate) fn first_script_key<'a>(command: &Command, args: &Args<'a>) -> Option<&'a [u8]> {
    args.opt(FIRST_KEY).filter(|_| is_script(command) && args.get(FIRST_KEY - 1) != b"0")
}

/// Returns the keys that a script declares, or none if the key count is invalid.
pub(crate) fn script_keys<'a>(command: &Command, args: &Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    declared_keys(args, key_count(command, args).unwrap_or(0))
}

/// Returns the shard that owns all the declared keys, if there is one.
pub(crate) fn shard_of_script(env: &Env, id: CommandId, args: &Args<'_>) -> Option<ExecutorId> {
    if env.slots.owns_all_slots(env.id) {
        return Some(env.id);
    }
    let keys = key_count(env.commands.get(id), args).ok()?;
    let mut owners = declared_keys(args, keys).map(|key| env.slots.shard_of_key(key));
    owners.next().filter(|first| owners.all(|owner| owner == *first))
}

/// Returns how a command identifies its script, if it runs one.
#[inline]
fn source_of(command: &Command) -> Option<Source> {
    match command.handler {
        Handler::Server(Server::Eval) => Some(Source::Body),
        Handler::Server(Server::EvalSha) => Some(Source::Sha),
        Handler::Server(Server::Fcall) => Some(Source::Function),
        Handler::Server(_) | Handler::Data(_) | Handler::Container => None,
    }
}

/// Returns the command flags that apply to a script. A script with shebang flags declares whether it writes. A script
/// without them may write, and is refused only when it actually tries to.
fn traits_of(command: &Command, program: &Program) -> CombinedFlags {
    let base = command.flags.without(Flags::STALE);
    let Some(script) = program.flags() else { return CombinedFlags::of_flags(base) };
    let only_if = |holds: bool, flag: Flags| if holds { flag } else { Flags::NONE };
    CombinedFlags::of_flags(
        base.without(Flags::MAY_REPLICATE)
            | only_if(!script.no_writes, Flags::WRITE)
            | only_if(!script.no_writes && !script.allow_oom, Flags::DENYOOM)
            | only_if(script.allow_stale, Flags::STALE),
    )
}

fn key_count(command: &Command, args: &Args<'_>) -> Result<usize, Error> {
    let count = int(args.get(2)).map_err(|error| match source_of(command) {
        Some(Source::Function) => Error::text("ERR Bad number of keys provided"),
        _ => error,
    })?;
    match usize::try_from(count) {
        Ok(count) if count <= args.len() - FIRST_KEY => Ok(count),
        Ok(_) => Err(Error::text("ERR Number of keys can't be greater than number of args")),
        Err(_) => Err(Error::text("ERR Number of keys can't be negative")),
    }
}

pub(super) fn declared_keys<'a>(args: &Args<'a>, count: usize) -> impl Iterator<Item = &'a [u8]> {
    args.iter_from(FIRST_KEY).take(count)
}
