//! The node-wide parts of SCRIPT and FUNCTION: KILL (NOTBUSY) and STATS query the live shards, and library changes are
//! written to the log. `pending.rs` decides whether a script can be killed. The other subcommands are in
//! `script/commands.rs`.

use std::rc::Rc;
use std::time::Duration;

use tracing::warn;

use super::Scripts;
use super::long::Stage;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags, Outcome};
use crate::rdb;
use crate::resp::{Args, Out, OwnedArgs, Proto, Writer};
use crate::session::client::Client;
use crate::shard::barrier::lock_all;
use crate::shard::control::{CatalogRequest, ControlRequest};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::pipeline::admission::node_state::READ_ONLY;
use crate::shard::transactions::busy::ScriptKind;
use crate::shard::{Env, Shard, ShardIo, send_to_control};
use crate::transaction::locks::Mode;

const NOT_BUSY_ERROR: Error = Error::text("NOTBUSY No scripts in execution right now.");

impl Shard {
    pub(in crate::shard) fn script_command(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        if self.env.commands.get(id).name == "kill" {
            return self.start_call(client, id, args, |call| kill(call, ScriptKind::Eval));
        }
        if self.env.leads_group() && matches!(self.env.commands.get(id).name, "load" | "flush") {
            return self.start_call(client, id, args, change_scripts_of_group);
        }
        self.answer(client, id, args, |shard, client, out| {
            shard.scripts.engine.script_command(args, &mut Writer::new(out, client.session.proto))
        });
    }

    /// Changes the libraries for another node. The caller has locked this shard's keys. That excludes other library
    /// changes and the start of a snapshot, which lock all shards.
    pub(in crate::shard) fn restore_functions(&mut self, io: &mut ShardIo, args: &Args<'_>) -> Outcome {
        build_reply(Proto::Resp2, |out| self.scripts.engine.function_command(args, out))?;
        self.data.add_changes(1);
        self.data.log_command(0, &portable(args).args());
        self.close_log(io);
        Ok(())
    }

    pub(in crate::shard) fn function_command(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let command = self.env.commands.get(id);
        match command.name {
            "kill" => self.start_call(client, id, args, |call| kill(call, ScriptKind::Function)),
            "stats" => self.start_call(client, id, args, stats),
            _ if command.flags.has(Flags::WRITE) => {
                self.start_call(client, id, args, move |call| change_libraries(call, id))
            }
            _ => self.answer(client, id, args, |shard, client, out| {
                shard.env.check_quorum()?;
                let outcome = shard.scripts.engine.function_command(args, &mut Writer::new(out, client.session.proto));
                client.output.hold |= shard.data.hold_for_libraries(&shard.env, &shard.transactions);
                outcome
            }),
        }
    }
}

impl Scripts {
    /// Ends the long scripts of a primary whose successor serves. Their writes can never commit, and a repair undoes them.
    pub(in crate::shard) fn end_deposed_scripts(&mut self, env: &Env) {
        for (status, _) in self.pending.long_running().filter(|_| env.leads_group()) {
            if !std::mem::replace(&mut status.is_killed, true) {
                warn!("Group: a running script is ended, because another member has become the primary.");
            }
        }
    }
}

/// Runs SCRIPT LOAD or SCRIPT FLUSH on a group's primary, and waits until a majority has the change.
async fn change_scripts_of_group(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let reply = call.here(|shard, _| build_reply(call.proto, |out| shard.scripts.engine.script_command(&args, out)))?;
    let loaded = args.is(1, "load").then(|| args.get(2).to_vec());
    let request = |answer| ControlRequest::Catalog(CatalogRequest::ChangeScripts { loaded, answer });
    match ask_control(&call.core, request).await.ok_or(SHUTTING_DOWN)? {
        // A cluster's clients stay connected through a hand-over, and get a replica's reply.
        Err(error) if error == READ_ONLY && call.here(|shard, _| shard.env.config.cluster_enabled) => Ok(reply),
        confirmed => confirmed.map(|()| reply),
    }
}

/// Changes the function libraries under the whole-node lock, so that the change cannot overlap with the start of a
/// snapshot or with another library change.
async fn change_libraries(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    call.make_room(id)?;
    let lock = call.lock_all(Mode::Exclusive).await?;
    // Other shards see the new libraries at once.
    let _unlogged = call.begin_unlogged_write();
    let reply = call.here(|shard, _| {
        let reply = build_reply(call.proto, |out| shard.scripts.engine.function_command(&call.args(), out))?;
        shard.data.add_changes(1);
        let logged = portable(&call.args());
        shard.data.log_for_call(&mut shard.clients, &call, |data| data.log_command(call.database, &logged.args()));
        Ok(reply)
    });
    call.unlock(lock);
    reply
}

/// Loads and logs the libraries that a group's primary lacks, and reports to the control executor.
pub(in crate::shard) fn start_adding_libraries(env: &Env, codes: Vec<Vec<u8>>) {
    let Some((core, tasks)) = env.executor() else { return };
    tasks.spawn(async move {
        let Some(lock) = lock_all(&core).await else { return };
        core.with(|shard, io| {
            let leads = shard.env.leads_group();
            for code in codes.iter().filter(|_| leads) {
                let load: OwnedArgs = [&b"FUNCTION"[..], b"LOAD", code].into_iter().collect();
                if let Err(error) = shard.restore_functions(io, &load.args()) {
                    warn!("Cluster: a function library of another group is left out: {error}");
                }
            }
            shard.end_transaction(io, lock);
            send_to_control(
                io,
                ControlRequest::Catalog(CatalogRequest::Merged(leads.then_some(None).ok_or(READ_ONLY))),
            );
        });
    });
}

/// Returns a library change in a form that every replica accepts. Libraries have the same encoding in all RDB versions,
/// but a server refuses a payload whose version is newer than its own.
fn portable(args: &Args<'_>) -> OwnedArgs {
    let payload = args.opt(2).filter(|_| args.is(1, "restore"));
    let Some(content) = payload.and_then(rdb::checked_content) else { return args.iter_from(0).collect() };
    let mut payload = content.to_vec();
    rdb::seal(&mut payload, rdb::WRITE_VERSION);
    [args.get(0), args.get(1), payload.as_slice()].into_iter().chain(args.iter_from(3)).collect()
}

/// For CLIENT PAUSE: waits until running scripts that may write have ended, or until the pause would be over. Fails
/// with BUSY if a script takes too long.
pub(crate) async fn await_writing_scripts(call: &TaskCall, until_ms: u64) -> Outcome {
    while call.here(|shard, _| shard.env.now.steady_ms) < until_ms {
        let found = call.on_live(|shard, _| {
            shard
                .scripts
                .pending
                .iter()
                .filter(|status| status.may_write && status.running_since.is_some())
                .map(|status| (status.stage >= Stage::Delayed, status.kind))
                .max_by_key(|(is_busy, _)| *is_busy)
        });
        match found.await.into_iter().flatten().max_by_key(|(is_busy, _)| *is_busy) {
            None => break,
            Some((true, kind)) => return Err(kind.busy()),
            Some((false, _)) => call.core.tasks.turn().await,
        }
    }
    Ok(())
}

/// Kills all long-running scripts of one kind that have not written yet. Replies OK if any script was killed.
async fn kill(call: Rc<TaskCall>, kind: ScriptKind) -> Result<Out, Error> {
    let outcomes = call.on_live(move |shard, io| {
        let outcomes: Vec<Outcome> =
            shard.scripts.pending.long_running().map(|(status, _)| status.kill(kind)).collect();
        // A killed script ends only when it is next resumed. Clear its busy state now, because PING must succeed as
        // soon as the kill is answered.
        for index in shard.scripts.pending.killed() {
            shard.set_script_stage(io, index, Stage::Unnoticed);
        }
        outcomes
    });
    outcomes.await.into_iter().flatten().reduce(Result::or).unwrap_or(Err(NOT_BUSY_ERROR))?;
    call.ok()
}

/// Runs FUNCTION STATS, reporting the longest-running function.
async fn stats(call: Rc<TaskCall>) -> Result<Out, Error> {
    let longest = call.on_live(|shard, _| {
        let functions = shard.scripts.pending.long_running().filter(|(status, _)| status.kind == ScriptKind::Function);
        functions.max_by_key(|(_, running)| *running).map(|(status, running)| (status.args.clone(), running))
    });
    let longest = longest.await.into_iter().flatten().max_by_key(|(_, running)| *running);
    let counts = call.here(|shard, _| shard.env.shared.scripting.registry.stats());
    build_reply(call.proto, |out| {
        out.map(2);
        out.bulk_str("running_script");
        match longest {
            Some((args, running)) => write_running(out, &args.args(), running),
            None => out.null(),
        }
        out.bulk_str("engines");
        out.map(1);
        out.bulk_str("LUA");
        out.map(2);
        out.bulk_str("libraries_count");
        out.int(counts.libraries as i64);
        out.bulk_str("functions_count");
        out.int(counts.functions as i64);
        Ok(())
    })
}

fn write_running(out: &mut Writer<'_>, args: &Args<'_>, running: Duration) {
    out.map(3);
    out.bulk_str("name");
    out.bulk(args.get(1));
    out.bulk_str("command");
    out.array(args.len());
    args.iter_from(0).for_each(|arg| out.bulk(arg));
    out.bulk_str("duration_ms");
    out.int(running.as_millis() as i64);
}
