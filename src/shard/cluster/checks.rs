//! Applies the cluster redirection rules to commands, MULTI blocks and scripts. The rules and their replies, such as
//! MOVED, are in `route.rs`.
//!
//! A command is checked twice: on arrival, by its slot alone, and again under its locks on the shard that runs it. The
//! topology may have changed in between. Also, only that shard knows which keys are present in an open slot (one that
//! is being migrated key by key).
//!
//! A MULTI block or a script is checked when it begins. After that only the loss of its slot stops it. A script is then
//! rolled back and checked again. A MULTI block, or a script that has locked the whole node, cannot be rolled back: its
//! further writes are refused and an error replaces its reply.
//!
//! In a cluster of groups nothing stops them once they hold a key. A transfer waits for their locks. After a failover
//! their writes may still commit, so they must be complete, and the reply gate withholds the reply.

use std::rc::Rc;

use super::route::{Presence, Redirect, RoutingRequirements, ServeCondition, View, moves_keys};
use super::{ClusterPart, is_bus_behind, stranded};
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Flags, Outcome, sort};
use crate::resp::Args;
use crate::session::Routing;
use crate::session::batch::{Batch, Origin};
use crate::session::client::{Client, PauseReason};
use crate::shard::data::Data;
use crate::shard::mesh::tasks;
use crate::shard::pipeline::call::Call;
use crate::shard::pipeline::{Request, Step};
use crate::shard::role::Role;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots::{SlotSet, slot_of};
use crate::transaction::checkout::for_each_claim;
use crate::transaction::locks::Mode;

const OTHER_SLOT: Error = Error::text("ERR Script attempted to access keys that do not hash to the same slot");
const SLOT_LOST: Error = Error::text("ERR This node lost a slot while the script was writing to it");

/// The slot state against which a running script's commands are checked.
pub(crate) struct ScriptSlots {
    /// The topology at the script's start, so that a slot migration that begins later does not stop the script halfway.
    view: Rc<View>,
    routing: Routing,
    /// The slot of the declared keys, or else of the first key accessed.
    slot: Option<u16>,
    /// In a cluster of groups: the slot of the first key that the script has locked. Until it has one, a transfer does
    /// not wait for it, so it follows the current topology.
    locked: Option<u16>,
    /// The slot of the first write. `also_written` holds the other slots written to.
    written: Option<u16>,
    also_written: Option<Box<SlotSet>>,
    pub may_cross: bool,
}

/// A command with its database.
type Invocation<'a> = (CommandId, Args<'a>, usize);

/// The cluster checks that run when a command arrives.
impl Shard {
    /// The cluster mode variant of [`Shard::execute_command`].
    #[inline(never)]
    pub(in crate::shard) fn execute_in_cluster(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        request: &Request<'_>,
    ) -> Step {
        let Request { command, known, .. } = *request;
        client.capture_routing_flags();
        let is_served = known.slot.is_some_and(|slot| self.cluster.view.serves_all(slot) && !self.gates.guarded);
        let step = if !is_served && let Some(step) = self.route(io, client, request) {
            step
        } else if self.gates.any_rare() {
            self.execute_gated(io, client, request)
        } else {
            self.execute_command(io, client, request)
        };
        if client.session.asking && !matches!(step, Step::Wait) && command.name != "asking" {
            client.session.clear_asking_flag();
        }
        step
    }

    /// Redirects or delays a command. Returns `None` if it may run.
    #[inline(never)]
    fn route(&mut self, io: &mut ShardIo, client: &mut Client, request: &Request<'_>) -> Option<Step> {
        let Request { id, command, args, known } = *request;
        if client.session.modes.from_primary
            || known.slot.is_some_and(|slot| self.cluster.is_replica_read(&self.env, id, slot, client.routing))
        {
            return None;
        }
        if let Some(redirect) = stranded::refusal_if_isolated(&self.env, &self.cluster, client, request) {
            let error = self.cluster.redirection(&self.env, redirect, client.routing);
            return Some(self.reject(io, client, id, &error));
        }
        let demand = match &client.block.queued {
            Some(multi) if id == self.dispatch.exec_id => demand_of_block(&self.env, &multi.batch),
            _ => RoutingRequirements::of(command, args),
        };
        let slot = demand.ok().and_then(|demand| demand.slot);
        if !slot.is_some_and(|slot| self.cluster.view.serves_all(slot)) {
            // Redisson leaves a moved channel on its old node, and waits for the confirmation before it subscribes again.
            if slot.is_some() && command.name == "sunsubscribe" && self.cluster.topology().group.is_some() {
                return None;
            }
            let traits = request.traits(&self.dispatch, &mut self.scripts, client);
            let view = &self.cluster.view;
            if view.holds(slot, traits.flags().has(Flags::WRITE)) && !client.session.modes.in_block {
                return Some(self.cluster.hold(client));
            }
            if let Err(redirect) =
                demand.and_then(|demand| view.check_route(demand.with(traits), client.routing, &self.env.config))
            {
                client.traffic.last_command = Some(id);
                if slot.is_some() && command.name == "ssubscribe" {
                    stranded::note_missing_channel(&self.env, client);
                }
                let error = self.cluster.redirection(&self.env, redirect, client.routing);
                return Some(self.reject_with_redirect(io, client, id, &error));
            }
        }
        if matches!(self.env.role, Role::Replica { .. }) && slot.is_some_and(|slot| self.cluster.view.is_mine(slot)) {
            return Some(self.cluster.hold(client));
        }
        let may_publish = command.flags.has(Flags::MAY_REPLICATE) || id == self.dispatch.exec_id;
        if may_publish && self.cluster.outgoing.is_full() {
            return Some(self.cluster.hold(client));
        }
        if may_publish && is_bus_behind(self.gates, io) {
            self.clients.throttle(client);
            return Some(Step::Wait);
        }
        None
    }
}

impl ClusterPart {
    /// Makes a client wait until [`ClusterPart::release_held`].
    fn hold(&mut self, client: &mut Client) -> Step {
        client.paused_by.add(PauseReason::PAUSE);
        self.held.push(client.socket);
        Step::Wait
    }

    #[inline]
    fn is_replica_read(&self, env: &Env, id: CommandId, slot: u16, routing: Routing) -> bool {
        self.view.serves_reads(slot, routing) && !env.commands.get(id).flags.has(Flags::WRITE)
    }

    // The checks that run when a command executes

    /// Checks a data command on the shard that holds its keys.
    #[inline]
    pub(crate) fn check_call(&self, env: &Env, data: &mut Data, call: &Call, args: &Args<'_>) -> Outcome {
        let is_served = |slot| self.view.serves_all(slot) || self.is_replica_read(env, call.id, slot, call.routing);
        if call.applied || call.hash.is_some_and(|hash| is_served(hash.slot)) {
            Ok(())
        } else if data.log().is_in_block() {
            self.check_in_block(env, call.id, args, call.routing)
        } else {
            self.check_command(env, data, (call.id, *args, call.database), call.routing)
        }
    }

    fn check_command(&self, env: &Env, data: &mut Data, used: Invocation<'_>, routing: Routing) -> Outcome {
        let command = env.commands.get(used.0);
        self.check(env, data, RoutingRequirements::of(command, &used.1), routing, std::iter::once(used))?;
        sort::check_slots(command.name, &used.1)
    }

    /// Checks a command inside a running MULTI block or script, which may have begun several ticks ago.
    fn check_in_block(&self, env: &Env, id: CommandId, args: &Args<'_>, routing: Routing) -> Outcome {
        let command = env.commands.get(id);
        if command.flags.has(Flags::WRITE) {
            let kept = RoutingRequirements::of(command, args).and_then(|demand| self.check_not_lost(demand));
            kept.map_err(|redirect| self.redirection(env, redirect, routing))?;
        }
        sort::check_slots(command.name, args)
    }

    fn check_not_lost(&self, demand: RoutingRequirements) -> Result<(), Redirect> {
        demand.slot.and_then(|slot| self.redirect_if_slot_lost(slot)).map_or(Ok(()), Err)
    }

    fn redirect_if_slot_lost(&self, slot: u16) -> Option<Redirect> {
        let is_lost = !self.view.accepts_writes(slot) && self.topology().group.is_none();
        let owner = is_lost.then(|| self.topology().owner(slot))?;
        Some(owner.map_or(Redirect::Unassigned, |owner| Redirect::Moved(slot, owner)))
    }

    /// Fails with a redirection if this node has lost `slot`, which a MULTI block or a task has written to.
    pub(crate) fn check_slot_kept(&self, env: &Env, slot: u16, routing: Routing) -> Outcome {
        self.redirect_if_slot_lost(slot).map_or(Ok(()), |redirect| Err(self.redirection(env, redirect, routing)))
    }

    /// Returns the slot of a MULTI block's keys, if this node accepts writes to it.
    pub(crate) fn writable_slot(&self, env: &Env, batch: &Batch) -> Option<u16> {
        demand_of_block(env, batch).ok()?.slot.filter(|slot| self.view.accepts_writes(*slot))
    }

    /// Checks a MULTI block that is about to run, on the shard that holds its keys.
    pub(crate) fn check_block_slot(&self, env: &Env, data: &mut Data, batch: &Batch, traits: CombinedFlags) -> Outcome {
        let Some(first) = batch.requests.first().filter(|first| !first.origin.from_primary) else { return Ok(()) };
        let demand = demand_of_block(env, batch).map(|demand| demand.with(traits));
        let uses = batch.requests.iter().map(|it| (it.command, batch.args(it), usize::from(it.origin.database)));
        self.check(env, data, demand, first.origin.routing, uses)
    }

    /// Whether a MULTI block's keys are in an open slot (one that is being migrated key by key), so that its routing
    /// depends on which of them are present.
    pub(crate) fn is_in_open_slot(&self, env: &Env, batch: &Batch) -> bool {
        demand_of_block(env, batch).is_ok_and(|demand| demand.slot.is_some_and(|slot| self.is_open(slot)))
    }

    /// Whether a slot is being migrated key by key.
    pub(crate) fn is_open(&self, slot: u16) -> bool {
        let topology = self.topology();
        topology.migrating.contains_key(&slot) || topology.importing.contains_key(&slot)
    }

    /// Checks that a blocked command may keep waiting. It may not while the cluster is down, because no write can
    /// unblock it.
    pub(crate) fn check_blocked(&self, env: &Env, client: &Client) -> Outcome {
        let Some(blocked) = client.blocked.as_ref().filter(|blocked| !blocked.keys.is_empty()) else { return Ok(()) };
        let view = &self.view;
        let served = if view.topology.is_down {
            Err(Redirect::Down)
        } else {
            let demand = RoutingRequirements::of(env.commands.get(blocked.command), &blocked.args.args());
            if demand.is_ok_and(|demand| view.holds(demand.slot, false)) {
                return Ok(());
            }
            demand.and_then(|demand| view.check_route(demand, client.routing, &env.config))
        };
        match served {
            // The client is redirected once the slot has its new owner.
            Ok(_) | Err(Redirect::Closed) => Ok(()),
            Err(redirect) => Err(self.redirection(env, redirect, client.routing)),
        }
    }

    // Scripts

    /// Checks a script that is about to run outside a MULTI block, on the shard that holds its declared keys.
    pub(crate) fn check_script(
        &self,
        env: &Env,
        data: &mut Data,
        id: CommandId,
        args: &Args<'_>,
        origin: Origin,
        traits: CombinedFlags,
    ) -> Outcome {
        let demand = RoutingRequirements::of(env.commands.get(id), args).map(|demand| demand.with(traits));
        self.check(env, data, demand, origin.routing, std::iter::once((id, *args, origin.database.into())))
    }

    pub(crate) fn script_slots(&self, first_key: Option<&[u8]>, routing: Routing) -> ScriptSlots {
        ScriptSlots {
            view: self.view.clone(),
            routing,
            slot: first_key.map(slot_of),
            locked: first_key.filter(|_| self.topology().group.is_some()).map(slot_of),
            written: None,
            also_written: None,
            may_cross: false,
        }
    }

    /// Checks a command called by a script, on the shard that holds its keys.
    pub(crate) fn check_script_call(
        &self,
        env: &Env,
        data: &mut Data,
        script: &mut ScriptSlots,
        used: Invocation<'_>,
    ) -> Outcome {
        let command = env.commands.get(used.0);
        let slot = RoutingRequirements::of(command, &used.1).and_then(|demand| {
            let holds_nothing = script.locked.is_none() && self.topology().group.is_some();
            if holds_nothing {
                script.view = self.view.clone();
            }
            // The locked slot has been checked, perhaps with the script's MULTI block under an earlier topology.
            if demand.slot != script.locked {
                check_route_and_keys(env, data, &script.view, demand, script.routing, std::iter::once(used))?;
            }
            if holds_nothing && (command.flags.has(Flags::WRITE) || command.flags.has(Flags::READONLY)) {
                script.locked = demand.slot;
            }
            if command.flags.has(Flags::WRITE) {
                self.check_not_lost(demand)?;
                if let Some(slot) = demand.slot.filter(|slot| *script.written.get_or_insert(*slot) != *slot) {
                    script.also_written.get_or_insert_default().insert(slot);
                }
            }
            Ok(demand.slot)
        });
        match slot.map_err(|redirect| redirect.to_script_error(env.commands.full_name(used.0)))? {
            Some(slot) if !script.may_cross && *script.slot.get_or_insert(slot) != slot => Err(OTHER_SLOT),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if a slot that a suspended script has written to is lost. The error is a redirection only if the script is
    /// safe to retry, that is, if it has written to no other slot.
    pub(crate) fn check_script_writes(&self, env: &Env, script: &ScriptSlots) -> Outcome {
        let Some(first) = script.written else { return Ok(()) };
        match &script.also_written {
            None => self.check_slot_kept(env, first, script.routing),
            Some(others) if others.iter().chain([first]).any(|slot| self.redirect_if_slot_lost(slot).is_some()) => {
                Err(SLOT_LOST)
            }
            Some(_) => Ok(()),
        }
    }

    // Shared helpers

    fn check<'a>(
        &self,
        env: &Env,
        data: &mut Data,
        demand: Result<RoutingRequirements, Redirect>,
        routing: Routing,
        uses: impl Iterator<Item = Invocation<'a>>,
    ) -> Outcome {
        let served = demand.and_then(|demand| check_route_and_keys(env, data, &self.view, demand, routing, uses));
        served.map_err(|redirect| self.redirection(env, redirect, routing))
    }

    fn redirection(&self, env: &Env, redirect: Redirect, routing: Routing) -> Error {
        self.view.error(redirect, routing, &env.config)
    }
}

fn demand_of_block(env: &Env, batch: &Batch) -> Result<RoutingRequirements, Redirect> {
    let mut commands = batch.requests.iter().map(|request| (env.commands.get(request.command), batch.args(request)));
    commands.try_fold(RoutingRequirements::default(), |demand, (command, args)| demand.and(command, &args))
}

/// Routes by the topology and, if the slot is being migrated key by key, by which keys are present.
fn check_route_and_keys<'a>(
    env: &Env,
    data: &mut Data,
    view: &View,
    demand: RoutingRequirements,
    routing: Routing,
    uses: impl Iterator<Item = Invocation<'a>>,
) -> Result<(), Redirect> {
    match (view.check_route(demand, routing, &env.config)?, demand.slot) {
        (ServeCondition::Always, _) | (_, None) => Ok(()),
        (served, Some(slot)) => served.check_presence(slot, &find_present_keys(env, data, slot, uses)),
    }
}

#[cold]
fn find_present_keys<'a>(
    env: &Env,
    data: &mut Data,
    slot: u16,
    uses: impl Iterator<Item = Invocation<'a>>,
) -> Presence {
    let mut presence = Presence::default();
    let mut first = None;
    let space = data.keyspace_with(slot);
    for (id, args, database) in uses.filter(|(id, ..)| !moves_keys(env.commands.get(*id))) {
        for_each_claim(env.commands.get(id), &args, database, |db, key, _| {
            let hash = space.hash(key, slot);
            presence.several |= *first.get_or_insert(hash.hash) != hash.hash;
            if db != database {
                presence.crosses_databases = true;
            } else if space.peek(db, hash, key, env.now.unix_ms).is_some() {
                presence.any_present = true;
            } else {
                presence.any_missing = true;
            }
        });
    }
    presence
}

impl tasks::TaskCall {
    /// Locks all keys for a command that deletes keys of any slot. That fails while two groups may both have the keys
    /// of a slot, because the wrong copy could survive.
    pub(crate) async fn lock_for_flush(&self) -> Result<Option<usize>, Error> {
        let lock = self.lock_all(Mode::Exclusive).await?;
        let is_closed = |shard: &mut Shard, _: &mut ShardIo| {
            shard.cluster.topology().group.as_ref().is_some_and(|group| !group.closed.is_empty())
        };
        if !self.applied && self.here(is_closed) {
            self.unlock(lock);
            return Err(Error::text(
                "ERR Keys cannot be flushed while the owner of a slot is undecided. See INFO cluster.",
            ));
        }
        Ok(lock)
    }

    /// Returns the cluster redirection error for this command if one applies, and otherwise `refusal`. A node that has
    /// just become a replica thus answers MOVED, not READONLY.
    pub(crate) fn redirection_or(&self, id: CommandId, refusal: Error) -> Error {
        let check = |Shard { cluster, env, .. }: &mut Shard| {
            let demand = RoutingRequirements::of(env.commands.get(id), &self.args());
            let redirect = demand.and_then(|demand| cluster.view.check_route(demand, self.routing, &env.config)).err();
            redirect.map(|redirect| cluster.redirection(env, redirect, self.routing))
        };
        self.here(|shard, _| if shard.gates.cluster { check(shard) } else { None }).unwrap_or(refusal)
    }

    /// Returns the slot check for a command that runs as a task. Call it under the command's locks, on a shard that
    /// holds its keys.
    pub(crate) fn slot_check(&self, id: CommandId) -> impl FnOnce(&mut Shard) -> Outcome + Send + use<> {
        let is_checked = self.here(|shard, _| shard.gates.cluster) && !self.applied;
        let args = is_checked.then(|| self.args().to_owned());
        let in_block = self.locked;
        let database = self.database;
        let routing = self.routing;
        move |shard| match args {
            None => Ok(()),
            Some(args) if in_block => shard.cluster.check_in_block(&shard.env, id, &args.args(), routing),
            Some(args) => {
                shard.cluster.check_command(&shard.env, &mut shard.data, (id, args.args(), database), routing)
            }
        }
    }
}
