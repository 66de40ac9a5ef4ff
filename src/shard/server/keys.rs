//! Commands on the whole keyspace: DBSIZE, KEYS, RANDOMKEY, FLUSHALL and FLUSHDB (`lazyfree-lazy-user-flush`).
//! `control/persistence/flushall.rs` empties the RDB file.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::saving::sync_log;
use crate::base::random::random_u64;
use crate::base::swarm::threshold;
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::commands::sort::StringList;
use crate::keyspace::{Next, ScannedKey};
use crate::resp::{Args, Out, Writer};
use crate::session::client::Client;
use crate::session::hold::Hold;
use crate::shard::control::ControlRequest;
use crate::shard::data::Data;
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::pipeline::admission::Gates;
use crate::shard::rebalance::dormancy::changes_of_dormant;
use crate::shard::{Shard, ShardIo};
use crate::transaction::locks::Mode;
use crate::types::glob;

/// Interval at which a synchronous flush checks whether the memory has been freed.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The number of keys that KEYS sorts and then reads while they are in the CPU's cache.
const KEYS_PER_STEP: usize = 1024;

impl Shard {
    /// Runs a read that [`may_read_keyspace`] has allowed. Its reply passes the reply gate.
    pub(super) fn read_keyspace(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        read: impl FnOnce(&mut Data, &mut Writer<'_>),
    ) {
        if self.gates.holds_replies {
            client.output.hold |= Hold::WRITES;
        }
        self.answer(client, id, args, |shard, client, out| {
            read(&mut shard.data, &mut Writer::new(out, client.session.proto));
            Ok(())
        });
        // The next command's duration and the client's time slice are measured from here.
        self.metrics.begin_command();
        // The read may have removed expired keys.
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
            self.pubsub.flush_deferred(&mut self.clients, client);
        }
    }

    pub(super) fn dbsize_command(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        if !(self.env.slots.owns_all_slots(self.env.id) && may_read_keyspace(&self.gates, &self.data, client)) {
            return self.start_call(client, id, args, dbsize);
        }
        let database = client.session.database;
        self.read_keyspace(io, client, id, args, |data, out| out.int(data.visible_keys(database) as i64));
    }

    pub(super) fn random_key_command(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        if !(self.env.slots.owns_all_slots(self.env.id) && may_read_keyspace(&self.gates, &self.data, client)) {
            return self.start_call(client, id, args, random_key);
        }
        let database = client.session.database;
        let now_ms = self.env.listing_ms(client.routing);
        self.read_keyspace(io, client, id, args, |data, out| match data.random_visible_key(database, now_ms) {
            Some(key) => out.bulk(&key),
            None => out.null(),
        });
    }
}

/// Returns whether a command may read all of this shard's keys now, without a task and its lock.
pub(super) fn may_read_keyspace(gates: &Gates, data: &Data, client: &Client) -> bool {
    !gates.locks && !client.session.modes.in_block && !data.in_script()
}

pub(super) async fn dbsize(call: Rc<TaskCall>) -> Result<Out, Error> {
    let database = call.database;
    let mut leads = false;
    if !call.locked && !call.applied {
        match call.here(|shard, _| shard.shared_calls.counts.join(&call.core.tasks, database)) {
            Some(shared) => {
                if let Some(count) = shared.await {
                    return call.int(count as i64);
                }
            }
            None => leads = true,
        }
    }
    let lock = call.lock_all(Mode::Shared).await;
    let followers = if leads { call.here(|shard, _| shard.shared_calls.counts.close(&database)) } else { Vec::new() };
    let lock = lock?;
    let count = call.on_live(move |shard, _| shard.data.visible_keys(database)).await.iter().sum();
    call.unlock(lock);
    if lock.is_some() {
        followers.into_iter().for_each(|follower| follower.send(count));
    }
    call.int(count as i64)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushMode {
    Now,
    Background,
}

/// Parses the optional SYNC or ASYNC argument of FLUSHALL and FLUSHDB.
fn freeing(call: &TaskCall) -> Result<FlushMode, Error> {
    let args = call.args();
    let lazy = call.here(|shard, _| shard.env.config.lazyfree_lazy_user_flush);
    match args.len() {
        1 if lazy => Ok(FlushMode::Background),
        1 => Ok(FlushMode::Now),
        2 if args.is(1, "async") => Ok(FlushMode::Background),
        2 if args.is(1, "sync") => Ok(FlushMode::Now),
        _ => Err(Error::Syntax),
    }
}

pub(super) async fn flush_all(call: Rc<TaskCall>) -> Result<Out, Error> {
    let freeing = freeing(&call)?;
    let databases = call.here(|shard, _| shard.env.config.databases as usize);
    let lock = call.lock_for_flush().await?;
    let changes = flush(&call, 0..databases).await;
    // Send this under the lock, so that any snapshot containing later writes counts as newer than the empty snapshot
    // that FLUSHALL saves.
    let emptied = ask_control(&call.core, |answer| ControlRequest::FlushedAll { changes, answer });
    call.unlock(lock);
    let logged = sync_log(&call).await;
    let saved = emptied.await.ok_or(SHUTTING_DOWN)?.and(logged);
    await_freeing(&call, freeing).await;
    // A disk error on a replica must not break the primary's stream.
    if !call.applied {
        saved?;
    }
    call.ok()
}

pub(super) async fn flush_db(call: Rc<TaskCall>) -> Result<Out, Error> {
    let freeing = freeing(&call)?;
    let lock = call.lock_for_flush().await?;
    flush(&call, call.database..call.database + 1).await;
    call.unlock(lock);
    await_freeing(&call, freeing).await;
    call.ok()
}

/// Empties databases at once and returns the node's change count afterwards. The caller has locked all keys.
async fn flush(call: &TaskCall, databases: Range<usize>) -> u64 {
    let live = call.live();
    let changes = replace_databases(call, move |shard, io| {
        shard.observed_keys().flush(databases.clone());
        shard.data.importing().fail_all(io);
        shard.data.changes()
    });
    changes.await.iter().sum::<u64>() + call.here(|shard, _| changes_of_dormant(&shard.env, &live))
}

/// Runs `replace` on every live shard, logs the command, and invalidates all keys for tracking clients. The caller has
/// locked all keys.
pub(in crate::shard) async fn replace_databases<R: Send + 'static>(
    call: &TaskCall,
    replace: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + Sync + 'static,
) -> Vec<R> {
    let live = call.live();
    let id = call.here(|shard, _| shard.tracking.begin_flush(&shard.env, live.len()));
    let _unlogged = call.begin_unlogged_write();
    let shards = live.clone();
    let parts = call
        .on_each(&live, move |shard, io| {
            let result = replace(shard, io);
            shard.invalidator().announce_flush(io, id, &shards);
            (result, shard.tracking.client_count() > 0)
        })
        .await;
    call.here(|shard, _| shard.data.log_call(&mut shard.clients, call));
    // Tracking clients must get their invalidation before the command is answered, and so before anything that its
    // client does next.
    let is_tracked = parts.iter().any(|(_, is_tracked)| *is_tracked);
    while is_tracked && call.on_each(&live, move |shard, _| shard.tracking.awaits_flush(id)).await.contains(&true) {}
    parts.into_iter().map(|(result, _)| result).collect()
}

/// For SYNC, waits until the flushed keys have been freed in the background.
async fn await_freeing(call: &TaskCall, freeing: FlushMode) {
    if freeing == FlushMode::Now {
        while call.on_live(|shard, _| shard.data.upkeep().has_garbage()).await.contains(&true) {
            call.core.tasks.sleep(FLUSH_POLL_INTERVAL).await;
        }
    }
}

impl ObservedKeys<'_> {
    /// Empties this shard's part of the databases, and runs the hooks for WATCH and blocked clients.
    fn flush(&mut self, databases: Range<usize>) {
        self.data.own_expiries_mut().move_databases(|db| (!databases.contains(&db)).then_some(db));
        for database in databases {
            self.transactions.touch_watched_keys(self.data.keyspace(), database, None);
            self.data.add_changes(self.data.keyspace().len(database) as u64);
            let garbage = self.data.keyspace_mut().flush(database);
            self.data.upkeep_mut().discard(self.env, garbage);
            self.rounds().database_changed(database);
        }
    }
}

pub(super) async fn keys(call: Rc<TaskCall>) -> Result<Out, Error> {
    let pattern = call.args().get(1).to_vec();
    let database = call.database;
    let client = call.routing;
    let lock = call.lock_all(Mode::Shared).await?;
    let found =
        call.on_live(move |shard, _| matching_keys(&mut shard.data, shard.env.listing_ms(client), database, &pattern));
    let found = found.await;
    call.unlock(lock);
    build_reply(call.proto, |writer| {
        writer.array(found.iter().map(StringList::len).sum());
        for key in found.iter().flat_map(StringList::elements) {
            writer.bulk(key);
        }
        Ok(())
    })
}

/// Returns this shard's visible keys that match a glob pattern.
fn matching_keys(data: &mut Data, now_ms: u64, database: usize, pattern: &[u8]) -> StringList {
    let mut found = StringList::default();
    let mut cursor = 0;
    loop {
        data.keyspace_mut().sort_for_scan(database, cursor, threshold!(KEYS_PER_STEP));
        let next = data.keyspace().scan(
            database,
            cursor,
            threshold!(KEYS_PER_STEP),
            now_ms,
            |ScannedKey { key, is_due, .. }| {
                if !is_due
                    && !data.hides(key)
                    && (pattern == b"*" || glob::matches(pattern, key, glob::Case::Sensitive))
                {
                    found.push(Some(key));
                }
            },
        );
        match next {
            Next::At(at) => cursor = at,
            Next::End => return found,
        }
    }
}

/// One shard's candidate for RANDOMKEY, with the number of keys that it stands for.
type Candidate = Option<(Vec<u8>, usize)>;

fn choose(candidates: Vec<Candidate>) -> Option<Vec<u8>> {
    let total = candidates.iter().flatten().map(|(_, weight)| weight).sum();
    let pick = (random_u64() as usize).checked_rem(total)?;
    let mut passed = 0;
    candidates.into_iter().flatten().find_map(|(key, weight)| {
        passed += weight;
        (pick < passed).then_some(key)
    })
}

pub(super) async fn random_key(call: Rc<TaskCall>) -> Result<Out, Error> {
    let database = call.database;
    let client = call.routing;
    let draw = move |shard: &mut Shard, _: &mut ShardIo| -> Candidate {
        let key = shard.data.random_visible_key(database, shard.env.listing_ms(client))?;
        Some((key, shard.data.visible_keys(database).max(1)))
    };
    let try_draw = move |shard: &mut Shard, io: &mut ShardIo| {
        (!(shard.gates.locks | shard.gates.guarded | shard.gates.moving)).then(|| draw(shard, io))
    };
    // A key of an unlocked shard exists at that instant. Only an empty reply needs one instant for all shards.
    let unlocked = if call.locked { None } else { call.on_live(try_draw).await.into_iter().collect() };
    let mut key = unlocked.and_then(choose);
    if key.is_none() {
        let lock = call.lock_all(Mode::Shared).await?;
        key = choose(call.on_live(draw).await);
        call.unlock(lock);
    }
    build_reply(call.proto, |writer| {
        match &key {
            Some(key) => writer.bulk(key),
            None => writer.null(),
        }
        Ok(())
    })
}
