//! Users with `group-replicate-acl yes`: the primary publishes each change in the group's catalog, and every member
//! adopts the catalog's users. `control/group/catalog/` has the other end.
//!
//! Invariants
//! - Publishing and adopting hold the configuration lock, so an adoption never undoes a later change.
//! - The wait for the other members does not hold it, because a failover needs it.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::{acl, reconfigure};
use crate::acl::{Change, Compiler, Users, list, member};
use crate::commands::{Error, Outcome};
use crate::config::{Config, PrimaryAddress};
use crate::group::catalog::Receipt;
use crate::runtime::Core;
use crate::shard::control::{Adoption, CatalogRequest, ControlRequest, UsersEdit};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, ask_control};
use crate::shard::pipeline::admission::node_state::READ_ONLY;
use crate::shard::rebalance::coordinator::with_config_lock;
use crate::shard::{Env, Shard, send_to_control};

/// Cluster clients send ACL commands to all nodes, and take READONLY for a failover. redis-rs then panics.
const ASK_THE_PRIMARY: Error = Error::text("ERR This replica gets its users from its primary. Change them there.");
const PROTECTED_MODE_LOCKS_OUT: Error = Error::text(
    "ERR The change would lock the members out of each other, because protected mode needs a password for the default \
     user.",
);

/// Passes a change to the group, if that replicates users. The caller holds the configuration lock, and applies the
/// change unless this fails. A replica accepts only a change without effect.
pub(super) async fn publish(core: &Rc<Core<Shard>>, change: &Change) -> Result<Option<Receipt>, Error> {
    let planned = core.with(|shard, _| {
        let config = &shard.env.config;
        if !config.replicates_users() {
            return Ok(None);
        }
        let (old, new) = shard.access.users.preview(change);
        if !shard.env.leads_group() {
            let refusal = if config.cluster_enabled { ASK_THE_PRIMARY } else { READ_ONLY };
            return if list::describe(new.iter()) == list::describe(old.iter()) { Ok(None) } else { Err(refusal) };
        }
        let edit =
            UsersEdit::Command { list: list::describe(&change.set), names: change.names().map(Into::into).collect() };
        Ok(Some((edit, check_access(&shard.env, &old, &new)?)))
    });
    let Some((edit, needs_logins)) = planned? else { return Ok(None) };
    write(core, edit, needs_logins).await.map(Some)
}

/// Returns whether the members need their own logins after this change of the users. Fails if even those do not help.
fn check_access(env: &Env, old: &Users, new: &Users) -> Result<bool, Error> {
    let drops_password = new.default_user().takes_any_password() && !old.default_user().takes_any_password();
    if drops_password && env.config.protected_mode && has_remote_members(&env.config) {
        return Err(PROTECTED_MODE_LOCKS_OUT);
    }
    Ok(member::loses_access(&env.config, &env.commands, old, new))
}

async fn write(core: &Rc<Core<Shard>>, edit: UsersEdit, needs_logins: bool) -> Result<Receipt, Error> {
    let request = |answer| ControlRequest::Catalog(CatalogRequest::SetUsers { edit, needs_logins, answer });
    ask_control(core, request).await.ok_or(SHUTTING_DOWN)?
}

fn has_remote_members(config: &Config) -> bool {
    let is_local = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let addresses = config.group.iter().flat_map(|line| &line.addresses);
    addresses.filter_map(|address| PrimaryAddress::of_member(address)).any(|address| !is_local(&address.host))
}

/// Waits until the other members, and in a cluster the other groups, have a published change.
pub(super) async fn confirm(core: &Rc<Core<Shard>>, receipt: Option<Receipt>) -> Outcome {
    let Some(receipt) = receipt else { return Ok(()) };
    let request = |answer| ControlRequest::Catalog(CatalogRequest::Confirm { receipt, answer });
    ask_control(core, request).await.ok_or(SHUTTING_DOWN)?
}

/// Starts applying the catalog's users and logins to all shards.
pub(in crate::shard) fn start_adoption(env: &Env) {
    let Some((core, tasks)) = env.executor() else { return };
    tasks.spawn(async move {
        // `None` means that the process is exiting.
        let _ = with_config_lock(&core, adopt).await;
    });
}

/// Starts a merge with another group's users, unless its `amendments` would lock the members out.
pub(in crate::shard) fn start_merge(env: &Env, amendments: Vec<u8>) {
    let Some((core, tasks)) = env.executor() else { return };
    let merge = move |core: Rc<Core<Shard>>| async move {
        let needs_logins = core.with(|shard, _| {
            let users = &shard.access.users;
            let (old, new) = users.preview(&list::change_by(&amendments, users, compiler(&shard.env)));
            check_access(&shard.env, &old, &new)
        })?;
        let receipt = write(&core, UsersEdit::Merge, needs_logins).await?;
        adopt(core).await;
        Ok(Some(receipt))
    };
    tasks.spawn(async move {
        let result = with_config_lock(&core, merge).await.unwrap_or(Err(SHUTTING_DOWN));
        core.with(|_, io| send_to_control(io, ControlRequest::Catalog(CatalogRequest::Merged(result))));
    });
}

fn compiler(env: &Env) -> Compiler<'_> {
    Compiler { commands: &env.commands, config: &env.config }
}

async fn adopt(core: Rc<Core<Shard>>) {
    let read = ask_control(&core, |answer| ControlRequest::Catalog(CatalogRequest::Read(answer)));
    let Some(Adoption { logins, version, list, is_whole }) = read.await else { return };
    let mut config = core.with(|shard, _| Config::clone(&shard.env.config));
    let digests = logins.logins().map(|(_, login)| login.to_owned()).collect();
    if std::mem::replace(&mut config.member_logins, digests) != config.member_logins {
        reconfigure::broadcast_config(&core, config).await;
    }
    let plan = if is_whole { list::change_to } else { list::change_by };
    let change = Arc::new(core.with(|shard, _| plan(&list, &shard.access.users, compiler(&shard.env))));
    if !change.set.is_empty() || !change.removed.is_empty() {
        acl::apply(&core, change.clone(), None).await;
        acl::close_replicas_of(&core, &change.removed).await;
    }
    let adopted = CatalogRequest::Adopted { logins: logins.version, users: version };
    core.with(|_, io| send_to_control(io, ControlRequest::Catalog(adopted)));
}
