//! SORT whose BY or GET patterns reach keys on other shards. A task locks all keys and queries one shard after another.
//! The sorting itself is in `commands/sort/`.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::memory::good_size;
use crate::base::transit::{Transit, capacity_of};
use crate::commands::Error;
use crate::commands::lookup::CommandId;
use crate::commands::sort::{
    Pattern, Query, StringList, look_up_all, propagate_stored, propagated_command_count, store,
};
use crate::journal::log::LogBatch;
use crate::keyspace::ExpiryMode;
use crate::resp::{Args, Out, Writer};
use crate::runtime::SocketId;
use crate::session::Routing;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::barrier::NO_CLIENT;
use crate::shard::data::Data;
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall};
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::locks::Mode;

impl ObservedKeys<'_> {
    /// Runs `f` on this shard's keys on behalf of a task on any shard.
    fn run_for_sort_task<R>(&mut self, io: &mut ShardIo, task: Task, f: impl FnOnce(&Env, &mut Data) -> R) -> R {
        // On a replica, a SORT that writes ignores expiry, like any write from the primary. Otherwise expired keys are
        // hidden, and their removal is left to active expiry, because this task may be part of a MULTI block that wrote
        // those keys and is not logged yet.
        let mode = if task.writes && self.env.role.is_replica() {
            ExpiryMode::Ignored
        } else if self.env.shows_expired_to(task.client) {
            ExpiryMode::Imported
        } else {
            ExpiryMode::Hidden
        };
        self.data.keyspace_mut().set_expiry_mode(mode);
        let result = f(self.env, self.data);
        self.data.reset_expiry_mode(self.env, self.gates);
        if !self.data.keyspace().changes.is_empty() {
            self.process_key_changes(io, Some(task.author));
        }
        result
    }
}

impl Shard {
    pub(in crate::shard) fn sort_across_shards(&mut self, client: &mut Client, id: CommandId, args: &Args<'_>) {
        self.start_call(client, id, args, move |call| sort(call, id));
    }
}

/// The details of a SORT command that each queried shard needs.
#[derive(Clone, Copy)]
struct Task {
    author: (usize, SocketId),
    client: Routing,
    database: usize,
    writes: bool,
}

pub(super) async fn sort(call: Rc<TaskCall>, id: CommandId) -> Result<Out, Error> {
    let name = call.here(|shard, _| shard.env.commands.get(id).name);
    call.make_room(id)?;
    let mut query = Query::of(name, &call.args())?;
    query.in_script = call.socket == NO_CLIENT;
    let writes = name == "sort";
    let lock = call.lock_all(if writes { Mode::Exclusive } else { Mode::Shared }).await;
    let lock = lock.map_err(|refusal| call.redirection_or(id, refusal))?;
    let task = Task { author: call.sender, client: call.routing, database: call.database, writes };
    let outcome = run(&call, id, task, query).await;
    call.unlock(lock);
    outcome
}

async fn run(call: &TaskCall, id: CommandId, task: Task, mut query: Query) -> Result<Out, Error> {
    let args = call.args();
    let slots = call.slots();
    let key = args.get(1).to_vec();
    let check = call.slot_check(id);
    let loaded = call.on(slots.shard_of_key(&key), move |shard, io| {
        check(shard)?;
        let loaded = shard
            .observed_keys()
            .run_for_sort_task(io, task, |env, data| query.load(&mut data.view(task.database, env.now, false), &key));
        loaded.map(|elements| (query, elements))
    });
    let (query, elements) = loaded.await.ok_or(SHUTTING_DOWN)??;
    let weights = match query.by() {
        Some(pattern) => Some(values_of(call, task, pattern, &elements, 0..elements.len()).await?),
        None => None,
    };
    let order = query.order(&elements, weights.as_ref())?;
    let _transit = Transit::of(good_size(capacity_of(&order)));
    let max_bytes = if query.store.is_some() { usize::MAX } else { call.max_reply_bytes() };
    let mut values = Vec::new();
    let mut bytes = 0;
    for pattern in query.gets() {
        let found = values_of(call, task, pattern, &elements, order.iter().copied()).await?;
        bytes += found.bytes();
        values.push(found);
        if bytes > max_bytes {
            return Err(call.reply_too_large());
        }
    }
    let Some(at) = query.store else {
        let mut out = Out::default();
        // Read the reply size limit again, because it may have been raised meanwhile. Writing with the older, lower
        // limit would send a truncated reply.
        let max_bytes = call.max_reply_bytes();
        query.write(&mut Writer::new(&mut out, call.proto).with_limit(max_bytes), &elements, &order, &values);
        return Ok(out);
    };
    let destination = args.get(at).to_vec();
    let result = query.result(&elements, &order, &values);
    let stored = result.len();
    let _unlogged = call.begin_unlogged_write();
    // The slot may have been lost since the elements were read.
    let check = call.slot_check(id);
    let done = call.on(slots.shard_of_key(&destination), move |shard, io| {
        check(shard)?;
        let mut outcome = Ok(());
        let changed = shard.observed_keys().run_for_sort_task(io, task, |env, data| {
            data.write_unlogged(task.database, env.now, |ctx| outcome = store(ctx, &destination, &result))
        });
        outcome.map(|()| (changed, destination, result))
    });
    let (changed, destination, result) = done.await.ok_or(SHUTTING_DOWN)??;
    if changed {
        call.here(|shard, _| log_sorted(&mut shard.data, &mut shard.clients, call, &destination, &result));
    }
    call.int(stored as i64)
}

/// Logs the result of SORT ... STORE for replicas and the append-only file.
fn log_sorted(data: &mut Data, clients: &mut ClientTable, call: &TaskCall, key: &[u8], result: &StringList) {
    let write = |batch: &mut LogBatch| propagate_stored(key, result, |words| batch.words(call.database, words));
    data.log_for_call(clients, call, |data| data.log_mut().enter(propagated_command_count(key, result), write));
}

/// Looks up a pattern's values for the elements at `indexes`, in that order.
async fn values_of(
    call: &TaskCall,
    task: Task,
    pattern: &Pattern,
    elements: &StringList,
    indexes: impl Iterator<Item = usize>,
) -> Result<StringList, Error> {
    let slots = call.slots();
    let pattern = Arc::new(pattern.clone());
    let mut asked: Vec<StringList> = (0..slots.shard_count()).map(|_| StringList::default()).collect();
    let mut places = Vec::new();
    let mut key = Vec::new();
    for index in indexes {
        let element = elements.element(index);
        pattern.write_key(element, &mut key);
        let shard = slots.shard_of_key(&key);
        places.push((shard, asked[shard].len()));
        asked[shard].push(Some(element));
    }
    let _transit = Transit::of(good_size(capacity_of(&places)));
    let mut answers = Vec::new();
    for (shard, elements) in asked.into_iter().enumerate() {
        if elements.len() == 0 {
            answers.push(elements);
            continue;
        }
        let pattern = pattern.clone();
        let answer = call.on(shard, move |shard, io| {
            shard.observed_keys().run_for_sort_task(io, task, |env, data| {
                look_up_all(&mut data.view(task.database, env.now, false), &pattern, elements.elements())
            })
        });
        answers.push(answer.await.ok_or(SHUTTING_DOWN)??);
    }
    Ok(StringList::gather(answers.iter(), places.into_iter().map(Some)))
}
