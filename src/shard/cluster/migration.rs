//! A shard's part in atomic slot migration (see [`crate::cluster::migration`]).
//!
//! The shard reads the parts of an export and runs the commands of an import. `data/hidden.rs` hides the imported
//! keys.

use std::rc::Rc;
use std::time::{Duration, Instant};

use subtle::{Choice, ConstantTimeEq};

use super::{ClusterPart, NOT_ENABLED, drop_slots};
use crate::acl::log::Context;
use crate::acl::{Denial, Reason, Users};
use crate::cluster::migration::redis::INTERNAL_USER;
use crate::cluster::migration::{OUT_OF_MEMORY, Part, PartRequest, Subcommand, requests};
use crate::commands::lookup::CommandId;
use crate::commands::replication::FRAMED_CAPABILITY;
use crate::commands::{Error, Handler, Outcome, Server, clipped};
use crate::keyspace::ExpiryMode;
use crate::observe::stats::CallResult;
use crate::resp::{Args, Out, OwnedArgs, Proto};
use crate::runtime::{CONTROL, Core};
use crate::session::batch::Batch;
use crate::session::client::Client;
use crate::shard::clients::pauses::Pauses;
use crate::shard::control::ControlRequest;
use crate::shard::data::Data;
use crate::shard::data::eviction::Demand;
use crate::shard::mesh::backpressure;
use crate::shard::mesh::tasks::{Answer, SHUTTING_DOWN, TaskCall, ask_control};
use crate::shard::role::Role;
use crate::shard::server::slot_sizes;
use crate::shard::{Env, Shard, ShardIo, WritePauseReason, send_to_control};
use crate::slots::SlotSet;
use crate::transaction::locks::{Claims, Mode};

/// The delay before a shard retries work that it could not do.
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// How long imported commands wait for eviction to free memory. After that the import fails, on the assumption that
/// only imported keys remain, which cannot be evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// An order from the control executor. `task` is echoed in the [`Report`].
pub(crate) enum MigrationOrder {
    /// Replaces the set of slots being imported, whose keys are hidden from clients.
    Hide(SlotSet),
    /// Hides the keys of slots that the primary is emptying. A replica that has just started has not seen them move.
    HideRemoved(SlotSet),
    /// Logs the state of a job for Redis replicas. Sent to the first shard.
    Announce(String),
    /// Removes the keys of these slots on all shards. Sent to the first shard.
    Purge {
        task: u64,
        slots: SlotSet,
    },
    Read {
        task: u64,
        wanted: PartRequest,
    },
    Run {
        task: u64,
        batch: Box<Batch>,
    },
}

/// A message to the control executor.
pub(crate) enum Report {
    /// A client's CLUSTER command for the migration driver on the control executor. `name` is the subcommand.
    Command {
        name: &'static str,
        args: Box<OwnedArgs>,
        proto: Proto,
        answer: Answer<Result<Out, Error>>,
    },
    Purged {
        task: u64,
    },
    /// The requested part of a slot's data, or `None` if the slot has moved to another shard.
    Read {
        task: u64,
        part: Option<Box<Part>>,
    },
    Ran {
        task: u64,
        core: usize,
        result: Result<(), String>,
    },
    /// Imported keys were removed or moved by a command.
    Flushed,
}

/// Forwards a command to the slot migration driver on the control executor.
pub(crate) async fn command(call: Rc<TaskCall>, name: &'static str) -> Result<Out, Error> {
    if !call.here(|shard, _| shard.env.config.cluster_enabled) {
        return Err(NOT_ENABLED);
    }
    let args = Box::new(call.args().to_owned());
    let proto = call.proto;
    let asked =
        ask_control(&call.core, |answer| ControlRequest::Migration(Report::Command { name, args, proto, answer }));
    asked.await.ok_or(SHUTTING_DOWN)?
}

/// TRIMSLOTS, which a Redis primary sends to make its replicas remove the keys of slots.
pub(crate) async fn trim_slots(call: Rc<TaskCall>) -> Result<Out, Error> {
    let slots = requests::trim_slots(&call.args())?;
    call.here(|shard, _| {
        let is_served = |slot: &u16| shard.cluster.topology().owner(*slot) == Some(crate::slots::Topology::MYSELF);
        match slots.iter().find(is_served) {
            _ if shard.env.role.is_replica() => Ok(()),
            _ if !shard.env.config.cluster_enabled => Err(NOT_ENABLED),
            Some(slot) => Err(Error::with(format!("ERR the slot {slot} is served by this node"))),
            None => Ok(()),
        }
    })?;
    super::removal::flush(&call, slots).await
}

const INTERNAL_LOGIN_REFUSED: Error = Error::text(
    "NOPERM this node restricts access, and accepts an internal connection only with 'cluster-allow-internal-login yes'",
);

/// Whether an AUTH command is the login of a Redis node.
pub(crate) fn is_internal_login(args: &Args<'_>) -> bool {
    args.len() == 3 && args.get(1) == INTERNAL_USER.as_bytes()
}

impl ClusterPart {
    pub(in crate::shard) fn on_migration_order(
        &self,
        env: &Env,
        data: &mut Data,
        pauses: &Pauses,
        order: MigrationOrder,
    ) {
        let Some((core, tasks)) = env.executor() else {
            return; // the executor is ending
        };
        match order {
            MigrationOrder::Hide(slots) => data.set_importing(env, pauses, slots),
            MigrationOrder::HideRemoved(slots) => self.hide_foreign_slots(data, &slots),
            MigrationOrder::Announce(task) => data.log_task_note(env, pauses, &task),
            MigrationOrder::Purge { task, slots } => tasks.spawn(async move {
                drop_slots(&core, slots).await;
                report(&core, Report::Purged { task });
            }),
            MigrationOrder::Read { task, wanted } => tasks.spawn(async move {
                let part = run_with_all_keys_locked(&core, Mode::Shared, wanted, |shard, io, wanted| {
                    Ok(shard.read_part(io, wanted))
                })
                .await;
                let mut part = part.flatten();
                if let Some(part) = &mut part
                    && let Some(values) = crate::shard::data::tier::fetch(&core, part.stubs()).await
                {
                    part.add_cold_values(&values);
                }
                report(&core, Report::Read { task, part });
            }),
            MigrationOrder::Run { task, batch } => {
                let id = env.id;
                tasks.spawn(async move {
                    if let Some(result) =
                        run_with_all_keys_locked(&core, Mode::Exclusive, (batch, None), Shard::try_import).await
                    {
                        report(&core, Report::Ran { task, core: id, result });
                    }
                });
            }
        }
    }
}

impl Shard {
    /// Runs the AUTH of a Redis node. It accepts the secrets that the cluster's Redis nodes have announced, so it fails
    /// in a cluster without any. The connection then leaves for the control executor, and gains no client's rights.
    ///
    /// Any node can join the bus and announce a secret, so the secret proves nothing. Unless the operator allows it, the
    /// login therefore works only where a client without a password could take the keys too.
    pub(in crate::shard) fn internal_login(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
    ) {
        let secrets = self.cluster.topology().nodes.iter().filter_map(|node| node.secret.as_ref());
        let is_known = secrets.fold(Choice::from(0), |found, secret| found | secret.expose().ct_eq(args.get(2)));
        let is_open = |users: &Users| users.allows_anonymous() && users.default_user().is_unrestricted();
        let error = if !self.env.config.cluster_enabled {
            Error::text("ERR Cannot authenticate as an internal connection on non-cluster instances")
        } else if !bool::from(is_known) || client.session.modes.any() || client.subscribed {
            Error::text("WRONGPASS invalid internal password")
        } else if self.env.config.cluster_allow_internal_login || is_open(self.authorizer().users()) {
            return self.clients.hand_over(client, args, Default::default());
        } else {
            INTERNAL_LOGIN_REFUSED
        };
        let denial = Denial::new(Reason::Auth, args.get(1), args.get(0));
        self.authorizer().deny(Some(io), client, denial, Context::TopLevel);
        self.answer(client, id, args, |_, _, _| Err(error));
    }

    pub(in crate::shard) fn migration_command(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let name = self.env.commands.get(id).name;
        if name == "groups" && args.len() == 4 && args.is(2, "sizes") && self.env.config.cluster_enabled {
            return self.start_call(client, id, args, slot_sizes);
        }
        if name != "syncslots"
            || args.is(2, "export")
            || !self.env.config.cluster_enabled
            || self.env.config.group.is_some()
        {
            return self.start_call(client, id, args, move |call| command(call, name));
        }
        let error = match Subcommand::parse(args.get(2)) {
            None if args.is(2, "establish") => {
                match requests::establish(args, self.cluster.topology(), |slot| self.data.importing().contains(slot)) {
                    Ok(_) => {
                        let capabilities = client.identity.capabilities.take().unwrap_or_default();
                        return self.clients.hand_over(client, args, *capabilities);
                    }
                    Err(error) => error,
                }
            }
            // As in Valkey, SYNCSLOTS CAPA gets no reply.
            Some(Subcommand::Capa) => {
                client.identity.capabilities.get_or_insert_default().framed |=
                    args.iter_from(3).any(|name| name == FRAMED_CAPABILITY);
                return;
            }
            Some(word) => Error::with(format!(
                "ERR CLUSTER SYNCSLOTS {} should only be used by slot migration clients",
                word.name()
            )),
            None if args.is(2, "finish") => Error::text("ERR No such slot migration job"),
            None if ["conf", "sync", "rdbchannel"].iter().any(|word| args.is(2, word)) => {
                Error::text("ERR CLUSTER SYNCSLOTS subcommands are only allowed for internal clients")
            }
            None => Error::Syntax,
        };
        self.answer(client, id, args, |_, _, _| Err(error));
    }

    fn read_part(&mut self, io: &mut ShardIo, wanted: PartRequest) -> Option<Box<Part>> {
        self.close_log(io);
        let keyspace = self.data.keyspace();
        let number = self.env.shared.sequencer.next();
        // A target may have disabled RESTORE, which carries access data. Only groups are configured like this node.
        let sends_access = self.env.config.group.is_some() && self.env.commands.find(b"restore").is_some();
        let policy = sends_access.then(|| self.data.policy());
        let now_ms = self.env.now.steady_ms;
        keyspace.slots().contains(wanted.slot()).then(|| Box::new(Part::read(keyspace, policy, now_ms, wanted, number)))
    }

    /// Runs a batch of imported commands. While writes must wait, returns the batch as `Err` so that the caller can
    /// retry.
    fn try_import(
        &mut self,
        io: &mut ShardIo,
        (batch, full_since): DelayedImport,
    ) -> Result<Result<(), String>, DelayedImport> {
        if self.env.role != Role::Primary {
            return Ok(Err("A failover occurred during slot import".to_owned()));
        }
        // Ignore the write pause of this node's own slot export. Otherwise two nodes that export to each other would
        // deadlock.
        if self.pauses.is_paused_except_for(WritePauseReason::Migration)
            || !backpressure::may_run_remote_commands(&self.env, &self.gates, io)
        {
            return Err((batch, None));
        }
        if self.gates.full && self.evictor().lacks_room(Demand::OPEN_ENDED) {
            // Spilling has its own timeout.
            let since = full_since.filter(|_| !self.data.tier_makes_room(&self.env)).unwrap_or_else(Instant::now);
            return if since.elapsed() < EVICTION_TIMEOUT {
                Err((batch, Some(since)))
            } else {
                Ok(Err(OUT_OF_MEMORY.to_owned()))
            };
        }
        let result = self.run_imported(io, &batch);
        self.data.reset_expiry_mode(&self.env, &self.gates);
        Ok(result)
    }

    fn run_imported(&mut self, io: &mut ShardIo, batch: &Batch) -> Result<(), String> {
        self.env.check_can_persist().map_err(|error| error.message().escape_ascii().to_string())?;
        self.metrics.begin_command();
        let mut reply = Out::default();
        for request in &batch.requests {
            reply.clear();
            if matches!(self.env.commands.get(request.command).handler, Handler::Server(Server::Function)) {
                self.restore_functions(io, &batch.args(request)).map_err(|error| {
                    format!("The source's functions cannot be loaded: {}", clipped(error.message()).escape_ascii())
                })?;
                continue;
            }
            self.data.keyspace_mut().set_expiry_mode(ExpiryMode::Ignored);
            let response = self.run_request(io, CONTROL, request, &batch.args(request), &mut reply);
            if reply.buf.starts_with(b"-OOM") {
                return Err(OUT_OF_MEMORY.to_owned());
            } else if response.result != CallResult::Ok {
                let name = self.env.commands.full_name(request.command);
                let error = clipped(reply.buf.trim_ascii()).escape_ascii();
                return Err(format!("Failed to process command during slot migration: '{name}': {error}"));
            }
        }
        Ok(())
    }
}

/// Imported commands, and when they began to wait for memory.
type DelayedImport = (Box<Batch>, Option<Instant>);

fn report(core: &Rc<Core<Shard>>, report: Report) {
    core.with(|shard, io| {
        shard.close_log(io);
        send_to_control(io, ControlRequest::Migration(report));
    });
}

/// Runs `work` with all keys of this shard locked. Retries for as long as `work` hands its input back as `Err`. Returns
/// `None` if the executor is shutting down.
async fn run_with_all_keys_locked<I: 'static, R: 'static>(
    core: &Rc<Core<Shard>>,
    mode: Mode,
    mut input: I,
    work: fn(&mut Shard, &mut ShardIo, I) -> Result<R, I>,
) -> Option<R> {
    loop {
        let (sender, receiver) = core.tasks.oneshot();
        // The lock is refused while a script runs for too long.
        let job = move |shard: &mut Shard, io: &mut ShardIo, lock: Outcome| {
            sender.send(if lock.is_ok() { work(shard, io, input) } else { Err(input) });
        };
        core.with(|shard, io| shard.run_locked(io, &Claims::all(mode), Box::new(job)));
        match receiver.await? {
            Ok(result) => return Some(result),
            Err(returned) => input = returned,
        }
        core.tasks.sleep(RETRY_DELAY).await;
    }
}
