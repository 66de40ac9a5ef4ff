//! Decides where a MULTI block runs, and which keys it locks or fetches. [`multi`](super::multi) acts on the answers.

use super::locks::Locks;
use crate::base::swarm::threshold;
use crate::commands::Handler;
use crate::commands::sort::uses_pattern_keys;
use crate::keyspace::{Hasher, Keyspace};
use crate::session::batch::Batch;
use crate::session::client::Client;
use crate::session::multi::{Needs, Running};
use crate::shard::Env;
use crate::shard::limits::COMMANDS_PER_FETCH;
use crate::slots;
use crate::transaction::checkout::{Plan, for_each_claim, lock_key};
use crate::transaction::locks::Mode;
use crate::transaction::watch::Watched;

/// Returns the single shard on which a MULTI block can run without a cross-shard transaction, if there is one.
pub(super) fn single_shard_for_block(env: &Env, client: &Client, watched: &[Watched], needs: Needs) -> Option<usize> {
    let slots = &env.slots;
    if needs > Needs::HomeShard {
        // The MULTI block will wait for other shards, and needs a transaction to lock its keys meanwhile. Only a block
        // without keys can do without one.
        let locks_nothing = needs == Needs::RemoteReplies && watched.is_empty() && !block_has_keys(env, client);
        return locks_nothing.then_some(env.id);
    }
    if slots.owns_all_slots(env.id) {
        return Some(env.id);
    }
    let batch = &client.block.running.as_ref()?.batch;
    // Run an empty MULTI block on the client's shard, because a batch identifies its client only through its commands.
    let home = needs == Needs::HomeShard || batch.requests.is_empty();
    let mut only = home.then_some(env.id);
    let mut several = false;
    let mut meet = |slot: u16| {
        let shard = slots.shard_of(slot);
        several |= *only.get_or_insert(shard) != shard;
    };
    watched.iter().for_each(|watched| meet(watched.hash.slot));
    for request in &batch.requests {
        let command = env.commands.get(request.command);
        for_each_claim(command, &batch.args(request), 0, |_, key, _| meet(slots::slot_of(key)));
    }
    if several { None } else { Some(only.unwrap_or(env.id)) }
}

/// Returns whether any command of the client's MULTI block names keys.
fn block_has_keys(env: &Env, client: &Client) -> bool {
    let Some(running) = &client.block.running else { return false };
    running.batch.requests.iter().any(|request| {
        let mut any = false;
        for_each_claim(env.commands.get(request.command), &running.batch.args(request), 0, |_, _, _| any = true);
        any
    })
}

/// Returns whether a MULTI block with only local keys is free of lock conflicts. Watched keys are checked too, because
/// another shard may have changed and acknowledged a borrowed key without having returned it yet.
pub(super) fn is_block_free(env: &Env, hasher: &Hasher, locks: &Locks, client: &Client, watched: &[Watched]) -> bool {
    let Some(running) = &client.block.running else { return true };
    let unlocked = |watched: &Watched| locks.table().is_free(lock_key(watched.hash), Mode::Shared);
    watched.iter().all(unlocked)
        && running
            .batch
            .requests
            .iter()
            .all(|request| locks.are_free(env.commands.get(request.command), &running.batch.args(request), hasher))
}

/// Adds the keys of all commands of a MULTI block to `plan`.
pub(super) fn plan_block(env: &Env, keyspace: &Keyspace, plan: &mut Plan, batch: &Batch) {
    for request in &batch.requests {
        let command = env.commands.get(request.command);
        plan.command(keyspace, command, &batch.args(request), request.origin.database.into());
    }
}

/// Plans the fetch of remote keys for the next commands of a MULTI block that holds the whole-node lock. The plan stops
/// before the first command that is not a plain data command, and `running.fetched` advances to that point. Returns
/// `None` if all the keys are on this shard.
pub(super) fn plan_fetch(env: &Env, keyspace: &Keyspace, client: &Client, running: &mut Running) -> Option<Plan> {
    let mut plan = Plan::new(&env.slots, client.socket);
    running.fetched = running.next;
    for request in running.batch.requests[running.next..].iter().take(threshold!(COMMANDS_PER_FETCH)) {
        let command = env.commands.get(request.command);
        let args = running.batch.args(request);
        if !matches!(command.handler, Handler::Data(_)) || uses_pattern_keys(command.name, &args) {
            break;
        }
        plan.command(keyspace, command, &args, client.session.database);
        running.fetched += 1;
    }
    if !plan.involves_other_shards(env.id) {
        return None;
    }
    plan.mark_locked();
    Some(plan)
}
