//! MIGRATE: a task on the client's shard locks the keys, sends them to the target as RESTORE commands, and deletes
//! those that the target accepted.
//!
//! Invariants
//! - The keys are locked from before they are read until their DEL is logged. All other keys are served meanwhile.
//! - A key is deleted only after the target has answered its RESTORE with OK. After an I/O error it may exist on both
//!   nodes.
//! - No key is sent before the target has accepted AUTH and SELECT.
//! - The target announces no RDB dialect. A key whose payload it cannot read is sent once more, in Valkey's dialect.
//! - At most [`MIGRATE_BATCH_BYTES`] plus one value are serialised at a time.

mod pool;

pub(crate) use pool::MigratePool;

use std::rc::Rc;
use std::time::Duration;
use std::vec;

use self::pool::{Endpoint, Failure, Lease, Pipeline, Replies};
use crate::cluster::migration::MIGRATED_KEYS;
use crate::commands::generic::migrate::Options;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Outcome};
use crate::keyspace::EventClass;
use crate::rdb::{self, Compression, Dialect, RestoreError};
use crate::resp::{Out, OwnedArgs, auth_command};
use crate::shard::Env;
use crate::shard::data::Data;
use crate::shard::limits::MIGRATE_BATCH_BYTES;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, build_reply};
use crate::types::numbers::parse_u64;

/// Interval at which CLIENT PAUSE checks whether a MIGRATE is still transferring keys.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

type Key = Vec<u8>;

pub(super) async fn migrate(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let args = call.args();
    let options = Options::parse(&args)?;
    let keys = options.keys.clone().map(|at| args.get(at));
    let lock = call.lock_keys(keys.clone()).await?;
    // The slot may have been lost while waiting for the locks.
    let check = call.slot_check(id);
    call.here(|shard, _| check(shard)).inspect_err(|_| call.unlock(lock))?;
    call.here(|shard, _| shard.migrate_pool.transfers += 1);
    let mut transfer =
        Transfer { call: &call, options, lease: None, restored: Vec::new(), unreadable: Vec::new(), refusal: None };
    let mut sent = transfer.send_all(group_by_shard(&call, keys), Dialect::Redis).await;
    if sent.is_ok() {
        let unreadable = std::mem::take(&mut transfer.unreadable);
        sent = transfer.send_all(group_by_shard(&call, unreadable.iter().map(Vec::as_slice)), Dialect::Valkey).await;
    }
    let Transfer { options, lease, restored, refusal, .. } = transfer;
    if let Some(lease) = lease {
        call.here(|shard, io| shard.migrate_pool.release(io, lease));
    }
    let deleted = if options.copy { Ok(()) } else { delete(&call, &restored).await };
    call.here(|shard, _| shard.migrate_pool.transfers -= 1);
    call.unlock(lock);
    refusal.map_or(sent, Err).and(deleted)?;
    build_reply(call.proto, |out| {
        out.simple(if restored.is_empty() { "NOKEY" } else { "OK" });
        Ok(())
    })
}

/// Waits until no MIGRATE is transferring keys, or until `until_ms`. CLIENT PAUSE calls this first, because MIGRATE
/// deletes keys and none may be deleted during a pause.
pub(super) async fn await_transfers(call: &TaskCall, until_ms: u64) {
    while call
        .on_all(move |shard, _| shard.migrate_pool.transfers > 0 && shard.env.now.steady_ms < until_ms)
        .await
        .contains(&true)
    {
        call.core.tasks.sleep(PAUSE_POLL_INTERVAL).await;
    }
}

/// Groups `keys` by the shard that owns them.
fn group_by_shard<'a>(call: &TaskCall, keys: impl Iterator<Item = &'a [u8]>) -> Vec<(usize, Vec<Key>)> {
    let slots = call.slots();
    let mut owned = vec![Vec::new(); slots.shard_count()];
    keys.for_each(|key| owned[slots.shard_of_key(key)].push(key.to_vec()));
    owned.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()).collect()
}

struct Transfer<'a> {
    call: &'a TaskCall,
    options: Options,
    /// The link to the target, opened for the first key that exists.
    lease: Option<Lease>,
    /// The keys that the target has accepted.
    restored: Vec<Key>,
    /// The keys whose payload the target could not read in Redis's dialect.
    unreadable: Vec<Key>,
    /// The target's first error reply to a RESTORE. The other keys are sent regardless.
    refusal: Option<Error>,
}

/// Keys with their RESTORE commands.
#[derive(Default)]
struct Batch {
    keys: Vec<Key>,
    commands: Pipeline,
}

impl Transfer<'_> {
    async fn send_all(&mut self, keys: Vec<(usize, Vec<Key>)>, dialect: Dialect) -> Outcome {
        let (database, replace) = (self.call.database, self.options.replace);
        for (owner, keys) in keys {
            let mut keys = keys.into_iter();
            while keys.len() > 0 {
                let dumped = self.call.on(owner, move |shard, _| {
                    (dump_keys(&shard.env, &mut shard.data, database, &mut keys, replace, dialect), keys)
                });
                let batch;
                (batch, keys) = dumped.await.ok_or(SHUTTING_DOWN)?;
                let batch = batch?;
                if !batch.keys.is_empty() {
                    self.send(batch, dialect).await?;
                }
            }
        }
        Ok(())
    }

    async fn send(&mut self, batch: Batch, dialect: Dialect) -> Outcome {
        let replies = loop {
            match self.try_send(&batch.commands).await {
                // The retry loop terminates, because each retry closes one cached link and a newly opened link is never
                // stale.
                Ok(Replies { failure: Some(Failure::Stale), .. }) => self.lease = None,
                replies => break replies?,
            }
        };
        for (key, outcome) in batch.keys.into_iter().zip(replies.outcomes) {
            match outcome {
                Ok(()) => self.restored.push(key),
                Err(error) if dialect == Dialect::Redis && is_unreadable(&error) => self.unreadable.push(key),
                Err(error) => drop(self.refusal.get_or_insert(error)),
            }
        }
        replies.failure.map_or(Ok(()), |failure| Err(failure.error()))
    }

    /// Sends `commands`, after AUTH and SELECT where the link needs them.
    async fn try_send(&mut self, commands: &Pipeline) -> Result<Replies, Error> {
        let (call, options) = (self.call, &self.options);
        if let Some(lease) = &self.lease {
            return exchange(call, lease, commands, options.timeout).await;
        }
        let endpoint = endpoint(call, options).ok_or(Failure::Connecting.error())?;
        let lease = self.lease.insert(call.here(|shard, io| shard.migrate_pool.lease(io, &shard.env.config, endpoint)));
        let preamble = preamble(call, options, lease.database.take());
        if !preamble.is_empty() {
            let Replies { outcomes, failure } = exchange(call, lease, &preamble, options.timeout).await?;
            outcomes.into_iter().collect::<Outcome>()?;
            if failure.is_some() {
                return Ok(Replies { outcomes: Vec::new(), failure });
            }
        }
        lease.database = Some(options.database);
        exchange(call, lease, commands, options.timeout).await
    }
}

fn is_unreadable(refusal: &Error) -> bool {
    let errors = [RestoreError::BadFormat, RestoreError::BadChecksumOrVersion];
    errors.iter().any(|error| refusal.message().ends_with(error.message().as_bytes()))
}

/// Returns the target's endpoint, or `None` if the arguments are not a host and a port.
fn endpoint(call: &TaskCall, options: &Options) -> Option<Endpoint> {
    let args = call.args();
    Some(Endpoint {
        host: str::from_utf8(args.get(1)).ok()?.to_owned(),
        port: parse_u64(args.get(2))?.try_into().ok()?,
        uses_tls: call.here(|shard, _| shard.env.config.tls_cluster),
        authenticates: !options.credentials.is_empty(),
    })
}

fn preamble(call: &TaskCall, options: &Options, selected: Option<i64>) -> Pipeline {
    let (args, mut commands) = (call.args(), Pipeline::default());
    let mut credentials = options.credentials.clone().map(|at| args.get(at));
    if let Some(password) = credentials.next_back() {
        commands.push(&auth_command(credentials.next(), password));
    }
    if selected != Some(options.database) {
        commands.push(&[b"SELECT", options.database.to_string().as_bytes()]);
    }
    commands
}

async fn exchange(call: &TaskCall, lease: &Lease, commands: &Pipeline, timeout: Duration) -> Result<Replies, Error> {
    let (sender, receiver) = call.core.tasks.oneshot();
    call.here(|shard, io| shard.migrate_pool.send(io, lease, commands, timeout, sender));
    receiver.await.ok_or(SHUTTING_DOWN)
}

/// Deletes locked keys, and propagates that as one DEL.
async fn delete(call: &TaskCall, keys: &[Key]) -> Outcome {
    if keys.is_empty() {
        return Ok(());
    }
    let (database, author) = (call.database, call.sender);
    let _unlogged = call.begin_unlogged_write();
    let keys = keys.iter().map(Vec::as_slice);
    for (owner, keys) in group_by_shard(call, keys.clone()) {
        let deleted = call.on(owner, move |shard, io| {
            delete_migrated(&shard.env, &mut shard.data, database, &keys);
            shard.observed_keys().process_key_changes(io, Some(author));
        });
        deleted.await.ok_or(SHUTTING_DOWN)?;
    }
    let command: OwnedArgs = [&b"DEL"[..]].into_iter().chain(keys).collect();
    call.here(|shard, _| {
        shard.data.log_for_call(&mut shard.clients, call, |data| {
            if shard.env.config.cluster_enabled {
                let notice: OwnedArgs = [&b"PING"[..], MIGRATED_KEYS].into_iter().collect();
                data.log_command(database, &notice.args());
            }
            data.log_command(database, &command.args());
        })
    });
    Ok(())
}

/// Serialises keys from `keys` until a batch is full, skipping those that do not exist.
fn dump_keys(
    env: &Env,
    data: &mut Data,
    database: usize,
    keys: &mut vec::IntoIter<Key>,
    replace: bool,
    dialect: Dialect,
) -> Result<Batch, Error> {
    let name: &[u8] = if env.config.cluster_enabled { b"RESTORE-ASKING" } else { b"RESTORE" };
    let (compression, now_ms) = (Compression::from_directive(env.config.rdbcompression), env.now.unix_ms);
    let mut view = data.view(database, env.now, false);
    let mut batch = Batch::default();
    while batch.commands.bytes() < MIGRATE_BATCH_BYTES
        && let Some(key) = keys.next()
    {
        let Some(taken) = view.exists(&key).then(|| view.try_copy(&key)).transpose()?.flatten() else { continue };
        // Send a relative TTL, because the target's clock may differ. 0 means no expiry.
        let ttl_ms = taken.expire_at_ms.map_or(0, |at_ms| at_ms.saturating_sub(now_ms).max(1)).to_string();
        let payload = match dialect {
            Dialect::Redis => rdb::dump_exactly(taken.value.as_ref(), compression),
            // Redis 7.0 reads a stream in this form too.
            Dialect::Valkey => rdb::dump_in(dialect, taken.value.as_ref(), compression),
        };
        let words = [name, &key, ttl_ms.as_bytes(), &payload, b"REPLACE"];
        batch.commands.push(if replace { &words } else { &words[..4] });
        batch.keys.push(key);
    }
    Ok(batch)
}

fn delete_migrated(env: &Env, data: &mut Data, database: usize, keys: &[Key]) {
    for key in keys {
        let mut view = data.view(database, env.now, false);
        if view.discard(key) {
            view.event(key, EventClass::Generic, "del");
            data.add_changes(1);
        }
    }
}
