//! The ACL command family. User changes work like configuration changes: they are serialised on the first shard, and
//! reach every shard before the reply is sent. Permissions are enforced in `shard/pipeline/admission/acl.rs`.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use tracing::warn;

use super::group_users;
use super::sentinel::is_sentinel;
use crate::acl::limits::MAX_USERS;
use crate::acl::utilities::{self, write_list};
use crate::acl::{Change, Compiler, DEFAULT_USER, User, Users, absent, file};
use crate::commands::lookup::CommandId;
use crate::commands::options::int;
use crate::commands::{Error, Outcome, clipped};
use crate::config::Config;
use crate::resp::{Args, Out, OwnedArgs, Writer};
use crate::runtime::Core;
use crate::session::client::Client;
use crate::shard::control::ControlRequest;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, on_all};
use crate::shard::rebalance::client_moves::hold_moves;
use crate::shard::rebalance::coordinator::with_config_lock;
use crate::shard::server::reconfigure;
use crate::shard::{Env, Shard};

const DEFAULT_LOG_ENTRIES: i64 = 10;

const NO_ACL_FILE_ERROR: Error = Error::text(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
);
const ACL_SAVE_FAILED_ERROR: Error =
    Error::text("ERR There was an error trying to save the ACLs. Please check the server logs for more information");

impl Shard {
    pub(super) fn acl_command(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        match self.env.commands.get(id).name {
            "setuser" => self.start_call(client, id, args, set_user),
            "deluser" => self.start_call(client, id, args, delete_users),
            "load" => self.start_call(client, id, args, load),
            "save" => self.start_call(client, id, args, save),
            "log" => self.start_call(client, id, args, log),
            name => self.answer(client, id, args, |shard, client, out| {
                query(&shard.env, &shard.access.users, client, name, args, &mut Writer::new(out, client.session.proto))
            }),
        }
    }
}

/// Answers the subcommands that only read this shard's copy of the users.
fn query(env: &Env, users: &Users, client: &Client, name: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    match (name, args.len()) {
        ("whoami", _) => match client.session.user() {
            Some(user) => out.bulk_str(user.name()),
            None => out.null(),
        },
        ("getuser", _) => match users.get(args.get(2)) {
            Some(user) => user.write(out),
            None => out.null(),
        },
        ("users", _) => write_list(out, users.iter().map(User::name)),
        ("list", _) => write_list(out, users.iter().map(User::describe)),
        ("dryrun", _) => dry_run(env, users, client, args, out)?,
        _ => utilities::execute(&env.commands, name, args, out)?,
    }
    Ok(())
}

fn dry_run(env: &Env, users: &Users, client: &Client, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    let not_found =
        |what: &[u8], at: usize| Error::concat(&[b"ERR ", what, b" '", clipped(args.get(at)), b"' not found"]);
    let user = users.get(args.get(2)).ok_or_else(|| not_found(b"User", 2))?;
    let mut command = OwnedArgs::default();
    (3..args.len()).for_each(|index| command.push_from(args, index));
    let command = command.args();
    let id = env.commands.lookup(&command).ok_or_else(|| not_found(b"Command", 3))?;
    env.commands.check(id, &command)?;
    match user.check(&env.acl_request(id, &command, client.session.database)) {
        Ok(()) => out.ok(),
        Err(denial) => out.bulk(&denial.explain()),
    }
    Ok(())
}

fn acl_file(config: &Config) -> Result<&Path, Error> {
    if config.aclfile.is_empty() { Err(NO_ACL_FILE_ERROR) } else { Ok(Path::new(&config.aclfile)) }
}

/// Derives a change from the current users and a command's arguments.
type Plan = fn(&Users, Compiler<'_>, &Args<'_>) -> Result<Change, Error>;

/// Applies the change that `plan` derives from the current users, under the configuration lock. Returns the number of
/// users removed.
async fn change(call: &TaskCall, plan: Plan) -> Result<usize, Error> {
    let args = call.args.clone();
    let asking = call.client_id;
    let made = with_config_lock(&call.core, move |core| async move {
        let change = core.with(|shard, _| {
            let compiler = Compiler { commands: &shard.env.commands, config: &shard.env.config };
            plan(&shard.access.users, compiler, &args.args()).map(Arc::new)
        })?;
        let mut removed = change.removed.clone();
        core.with(|shard, _| removed.retain(|name| shard.access.users.get(name.as_bytes()).is_some()));
        let receipt = group_users::publish(&core, &change).await?;
        if let Some(warning) = absent::warning(&change.set) {
            warn!("{warning}");
        }
        apply(&core, change, Some(asking)).await;
        // A Sentinel rewrites its own file from the control executor's copy of the configuration.
        let for_sentinel = core.with(|shard, _| {
            is_sentinel(&shard.env.config).then(|| reconfigure::with_users(&shard.env.config, &shard.access.users))
        });
        if let Some(config) = for_sentinel {
            reconfigure::broadcast_config(&core, config).await;
        }
        Ok::<_, Error>((removed, receipt))
    });
    let (removed, receipt) = made.await.ok_or(SHUTTING_DOWN)??;
    close_replicas_of(&call.core, &removed).await;
    group_users::confirm(&call.core, receipt).await?;
    Ok(removed.len())
}

/// Applies a change to all shards. The caller holds the configuration lock. `asking` is the ID of the change's client.
pub(super) async fn apply(core: &Rc<Core<Shard>>, change: Arc<Change>, asking: Option<u64>) {
    let _hold = hold_moves(core).await;
    on_all(core, move |shard, io| shard.change_users(io, &change, asking)).await;
}

/// Closes the replicas that have logged in as one of `users`.
pub(super) async fn close_replicas_of(core: &Rc<Core<Shard>>, users: &[String]) {
    if users.is_empty() {
        return;
    }
    let Some(status) = ask_control(core, ControlRequest::Status).await else { return };
    let theirs = status.replicas.iter().filter(|link| link.user.as_ref().is_some_and(|user| users.contains(user)));
    let clients: Vec<u64> = theirs.map(|link| link.client_id).collect();
    if !clients.is_empty() {
        ask_control(core, |answer| ControlRequest::Kill { clients, answer }).await;
    }
}

async fn set_user(call: Rc<TaskCall>) -> Result<Out, Error> {
    let changed = change(&call, |users, compiler, args| {
        let old = match users.get(args.get(2)) {
            Some(user) => Ok(User::clone(user)),
            None if users.iter().len() >= MAX_USERS => Err(format!("There can be at most {MAX_USERS} users")),
            None => compiler.new_user(args.get(2)),
        };
        let new = old.and_then(|old| compiler.apply(old, args.iter_from(3)));
        Ok(Change { set: vec![new.map_err(|error| Error::with(format!("ERR {error}")))?], ..Change::default() })
    });
    changed.await?;
    call.ok()
}

async fn delete_users(call: Rc<TaskCall>) -> Result<Out, Error> {
    let changed = change(&call, |users, compiler, args| {
        // Another group of the cluster may have a user that this one lacks.
        let elsewhere = |name| compiler.config.is_in_group_cluster().then(|| compiler.new_user(name).ok()).flatten();
        let named = args
            .iter_from(2)
            .filter_map(|name| users.get(name).map(|user| User::clone(user)).or_else(|| elsewhere(name)));
        let names: BTreeSet<String> = named.map(|user| user.name().to_owned()).collect();
        if names.contains(DEFAULT_USER) {
            return Err(Error::text("ERR The 'default' user cannot be removed"));
        }
        Ok(Change { removed: names.into_iter().collect(), ..Change::default() })
    });
    let removed = changed.await?;
    call.int(removed as i64)
}

async fn load(call: Rc<TaskCall>) -> Result<Out, Error> {
    let changed = change(&call, |users, compiler, _| {
        acl_file(compiler.config)?;
        let declared = file::load(compiler).map_err(|error| {
            Error::with(format!(
                "ERR {error}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
            ))
        })?;
        let names = users.iter().map(User::name);
        let removed = names.filter(|name| !declared.contains_key(*name)).map(str::to_owned).collect();
        Ok(Change { set: declared.into_values().collect(), removed })
    });
    changed.await?;
    call.ok()
}

async fn save(call: Rc<TaskCall>) -> Result<Out, Error> {
    let saved = call.on(0, |shard, _| {
        file::save(&shard.access.users, acl_file(&shard.env.config)?).map_err(|error| {
            warn!("Writing ACL file for ACL SAVE: {error}");
            ACL_SAVE_FAILED_ERROR
        })
    });
    saved.await.ok_or(SHUTTING_DOWN)??;
    call.ok()
}

async fn log(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let proto = call.proto;
    let count = match args.len() {
        2 => Some(DEFAULT_LOG_ENTRIES),
        3 if args.is(2, "reset") => None,
        3 => Some(int(args.get(2))?.max(0)),
        _ => return Err(Error::subcommand_syntax(&args)),
    };
    // Take the configuration lock. Otherwise a concurrent ACL LOG would miss the entries that this call is still
    // collecting from the shards.
    let reply = with_config_lock(&call.core, move |core| async move {
        let recent = on_all(&core, |shard, _| std::mem::take(&mut shard.access.recent)).await;
        let mut out = Out::default();
        core.with(|shard, _| {
            let log = &mut shard.access.log;
            let mut out = Writer::new(&mut out, proto);
            log.merge_from(recent);
            if let Some(count) = count {
                log.write(&mut out, count as usize);
            } else {
                log.clear();
                out.ok();
            }
        });
        out
    });
    reply.await.ok_or(SHUTTING_DOWN)
}
