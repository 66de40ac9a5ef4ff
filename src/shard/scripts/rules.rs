//! The checks on a script: whether it may start in the node's current state (flags such as `no-writes` and
//! `allow-oom`), and which commands it may call.

use super::footprint::Footprint;
use super::invocation::Invocation;
use crate::acl::Denial;
use crate::acl::limits::MAX_LOGGED_PER_SCRIPT;
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Flags, Outcome};
use crate::observe::stats::CallResult;
use crate::resp::Args;
use crate::shard::Env;
use crate::shard::cluster::ClusterPart;
use crate::shard::data::Data;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;

const NO_CLUSTER_FLAG_ERROR: Error = Error::text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const WRITE_SCRIPT_IN_RO_COMMAND_ERROR: Error =
    Error::text("ERR Can not execute a script with write flag using *_ro command.");
pub(super) const WRONG_ARITY_ERROR: Error = Error::text("ERR Wrong number of args calling Redis command from script");
pub(super) const COMMAND_NOT_ALLOWED_ERROR: Error = Error::text("ERR This Redis command is not allowed from script");
const READ_ONLY_SCRIPT_ERROR: Error = Error::text("ERR Write commands are not allowed from read-only scripts.");
const STALE_REPLICA_ERROR: Error = Error::text("ERR Can not execute the command on a stale replica");
const WRITES_TOO_LARGE: Error =
    Error::text("OOM the writes of this script take more than script-max-memory in the replication log");

/// A script invocation together with the node state that decides whether it may start and which commands it may call.
pub(super) struct Rules<'a> {
    env: &'a Env,
    gates: &'a Gates,
    invocation: &'a Invocation,
}

impl<'a> Rules<'a> {
    #[inline]
    pub(super) fn new(env: &'a Env, gates: &'a Gates, invocation: &'a Invocation) -> Rules<'a> {
        Rules { env, gates, invocation }
    }

    /// Checks that the node's state allows the script to start now. The error includes how the refusal is counted in
    /// the command statistics.
    #[inline]
    pub(super) fn check_start(
        &self,
        cluster: &ClusterPart,
        data: &mut Data,
        args: &Args<'_>,
        is_out_of_memory: bool,
    ) -> Result<(), (Error, CallResult)> {
        let Invocation { id, ref program, origin, traits, in_block, .. } = *self.invocation;
        let rejected = |error| (error, CallResult::Rejected);
        if self.gates.cluster && !origin.from_primary {
            if !in_block {
                cluster.check_script(self.env, data, id, args, origin, traits).map_err(rejected)?;
            }
            if program.flags().is_some_and(|flags| flags.no_cluster) {
                return Err((NO_CLUSTER_FLAG_ERROR, CallResult::Failed));
            }
        }
        if self.gates.guarded && !self.outlasts_quorum() {
            self.env.check_quorum().map_err(rejected)?;
            self.env.check_node_state(traits, data.in_script()).map_err(rejected)?;
        }
        if is_out_of_memory && traits.flags().has(Flags::DENYOOM) && !in_block {
            return Err(rejected(Error::OutOfMemory));
        }
        if traits.flags().has(Flags::READONLY | Flags::WRITE) {
            return Err((WRITE_SCRIPT_IN_RO_COMMAND_ERROR, CallResult::Failed));
        }
        Ok(())
    }

    /// Returns whether the script may write, and the quorum was lost after its MULTI block began. Refusing it would
    /// leave a partial block in the log, which may still commit.
    fn outlasts_quorum(&self) -> bool {
        self.invocation.in_block && self.invocation.traits.may_propagate() && self.env.check_quorum().is_err()
    }

    /// Checks that a script may call a command, in the same order as Redis. Once a script has written, the node's state
    /// no longer causes its commands to be refused.
    #[inline]
    pub(super) fn check_call(
        &self,
        metrics: &mut Metrics,
        may_debug: bool,
        footprint: &Footprint,
        denials: &mut Vec<Denial>,
        id: CommandId,
        args: &Args<'_>,
    ) -> Outcome {
        let command = self.env.commands.get(id);
        if !command.accepts(args) {
            return Err(WRONG_ARITY_ERROR);
        }
        let is_exempt = may_debug && command.name == "debug" && (args.is(1, "protocol") || args.is(1, "sleep"));
        if command.flags.has(Flags::NOSCRIPT) && !is_exempt {
            return Err(COMMAND_NOT_ALLOWED_ERROR);
        }
        if self.invocation.origin.from_primary {
            return Ok(());
        }
        if self.gates.guarded && self.env.refuses_stale_data() && !command.flags.has(Flags::STALE) {
            return Err(STALE_REPLICA_ERROR);
        }
        if let Some(user) = &self.invocation.user {
            let request = self.env.acl_request(id, args, footprint.database);
            if let Err(denial) = user.check(&request) {
                let error = denial.error("ERR ACL failure in script: ");
                metrics.count_denial(denial.reason);
                denials.extend((denials.len() < MAX_LOGGED_PER_SCRIPT).then_some(denial));
                return Err(error);
            }
            user.check_sort(&request)?;
        }
        let traits = CombinedFlags::of_flags(command.flags);
        if traits.may_propagate() && !self.invocation.traits.may_propagate() {
            return Err(READ_ONLY_SCRIPT_ERROR);
        }
        if traits.may_propagate() && footprint.log.bytes() as u64 > self.env.config.script_max_memory {
            return Err(WRITES_TOO_LARGE);
        }
        if !footprint.wrote && self.gates.guarded && !self.outlasts_quorum() {
            let in_script = true;
            self.env.check_node_state(traits, in_script)?;
            if command.flags.has(Flags::WRITE) && !footprint.is_busy {
                self.env.shared.scripting.long.check_writes(self.env.role)?;
            }
        }
        if !footprint.wrote && footprint.is_out_of_memory && command.flags.has(Flags::DENYOOM) {
            return Err(Error::OutOfMemory);
        }
        Ok(())
    }
}
