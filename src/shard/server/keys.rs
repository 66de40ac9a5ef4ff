//! Commands on the whole keyspace: DBSIZE, SCAN, KEYS, RANDOMKEY, FLUSHALL and FLUSHDB (`lazyfree-lazy-user-flush`).
//! `control/persistence/flushall.rs` empties the RDB file.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::saving::sync_log;
use crate::base::random::random_u64;
use crate::commands::Error;
use crate::commands::options::int;
use crate::commands::sort::StringList;
use crate::keyspace::{Kind, Next, ScannedKey, cursor_of, first_position, position_of, slot_at};
use crate::resp::{Args, Out, Writer};
use crate::shard::control::ControlRequest;
use crate::shard::data::Data;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_control, build_reply};
use crate::shard::rebalance::dormancy::changes_of_dormant;
use crate::shard::{Shard, ShardIo};
use crate::slots::SLOTS;
use crate::transaction::locks::{Claims, Mode};
use crate::types::glob;
use crate::types::numbers::parse_u64;

/// Interval at which a synchronous flush checks whether the memory has been freed.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) async fn dbsize(call: Rc<TaskCall>) -> Result<Out, Error> {
    let database = call.database;
    let lock = call.lock_all(Mode::Shared).await?;
    let sizes = call.on_live(move |shard, _| shard.data.visible_keys(database)).await;
    call.unlock(lock);
    build_reply(call.proto, |writer| {
        writer.int(sizes.iter().sum::<usize>() as i64);
        Ok(())
    })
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
    let lock = call.lock_all(Mode::Exclusive).await?;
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
    let lock = call.lock_all(Mode::Exclusive).await?;
    flush(&call, call.database..call.database + 1).await;
    call.unlock(lock);
    await_freeing(&call, freeing).await;
    call.ok()
}

/// Empties databases at once and returns the node's change count afterwards. The caller has locked all keys.
async fn flush(call: &TaskCall, databases: Range<usize>) -> u64 {
    let live = call.live();
    let id = call.here(|shard, _| shard.tracking.begin_flush(&shard.env, live.len()));
    let _unlogged = call.begin_unlogged_write();
    let shards = live.clone();
    let parts = call
        .on_each(&live, move |shard, io| {
            shard.flush(databases.clone());
            shard.data.importing().fail_all(io);
            shard.invalidator().announce_flush(io, id, &shards);
            (shard.data.changes(), shard.tracking.client_count() > 0)
        })
        .await;
    call.here(|shard, _| shard.data.log_call(&mut shard.clients, call));
    // Tracking clients must get their invalidation before the flush is answered, and so before anything that the
    // flushing client does next.
    let is_tracked = parts.iter().any(|(_, is_tracked)| *is_tracked);
    while is_tracked && call.on_each(&live, move |shard, _| shard.tracking.awaits_flush(id)).await.contains(&true) {}
    parts.iter().map(|(changes, _)| changes).sum::<u64>() + call.here(|shard, _| changes_of_dormant(&shard.env, &live))
}

/// For SYNC, waits until the flushed keys have been freed in the background.
async fn await_freeing(call: &TaskCall, freeing: FlushMode) {
    if freeing == FlushMode::Now {
        while call.on_live(|shard, _| shard.data.upkeep().has_garbage()).await.contains(&true) {
            call.core.tasks.sleep(FLUSH_POLL_INTERVAL).await;
        }
    }
}

impl Shard {
    /// Empties this shard's part of the databases, and runs the hooks for WATCH and blocked clients.
    fn flush(&mut self, databases: Range<usize>) {
        self.data.own_expiries_mut().move_databases(|db| (!databases.contains(&db)).then_some(db));
        for database in databases {
            self.transactions.touch_watched_keys(self.data.keyspace(), database, None);
            self.data.add_changes(self.data.keyspace().len(database) as u64);
            let garbage = self.data.keyspace_mut().flush(database);
            self.data.upkeep_mut().discard(&self.env, garbage);
            self.rounds().database_changed(database);
        }
    }
}

pub(super) async fn keys(call: Rc<TaskCall>) -> Result<Out, Error> {
    let pattern = call.args().get(1).to_vec();
    let (database, client) = (call.database, call.routing);
    let lock = call.lock_all(Mode::Shared).await?;
    let found =
        call.on_live(move |shard, _| matching_keys(&shard.data, shard.env.listing_ms(client), database, &pattern));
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
fn matching_keys(data: &Data, now_ms: u64, database: usize, pattern: &[u8]) -> StringList {
    let (mut found, mut cursor) = (StringList::default(), 0);
    loop {
        let next = data.keyspace().scan(database, cursor, usize::MAX, now_ms, |ScannedKey { key, is_due, .. }| {
            if !is_due
                && !data.importing().hides(key)
                && (pattern == b"*" || glob::matches(pattern, key, glob::Case::Sensitive))
            {
                found.push(Some(key));
            }
        });
        match next {
            Next::At(at) => cursor = at,
            Next::End => return found,
        }
    }
}

pub(super) async fn random_key(call: Rc<TaskCall>) -> Result<Out, Error> {
    let (database, client) = (call.database, call.routing);
    let lock = call.lock_all(Mode::Shared).await?;
    let live = call.live();
    let sizes = call.on_each(&live, move |shard, _| shard.data.visible_keys(database)).await;
    let total: usize = sizes.iter().sum();
    let mut key = None;
    if total > 0 {
        let mut pick = random_u64() as usize % total;
        let mut chosen = 0;
        while pick >= sizes[chosen] {
            pick -= sizes[chosen];
            chosen += 1;
        }
        // The chosen shard may hold only expired keys. In that case, take a key from any other shard.
        for shard in (0..sizes.len()).map(|i| live[(chosen + i) % sizes.len()]) {
            let found =
                call.on(shard, move |shard, _| shard.data.random_visible_key(database, shard.env.listing_ms(client)));
            key = found.await.flatten();
            if key.is_some() {
                break;
            }
        }
    }
    call.unlock(lock);
    build_reply(call.proto, |writer| {
        match &key {
            Some(key) => writer.bulk(key),
            None => writer.null(),
        }
        Ok(())
    })
}

/// The options of SCAN.
pub(super) struct ScanOptions {
    pattern: Option<Vec<u8>>,
    kind: Option<Kind>,
    pub count: usize,
}

impl Default for ScanOptions {
    fn default() -> ScanOptions {
        ScanOptions { pattern: None, kind: None, count: 10 }
    }
}

impl ScanOptions {
    /// Parses the option at argument `at`, with its value.
    pub(super) fn take(&mut self, args: &Args<'_>, at: usize) -> Result<(), Error> {
        let value = args.opt(at + 1).ok_or(Error::Syntax)?;
        if args.is(at, "count") {
            self.count = usize::try_from(int(value)?).ok().filter(|count| *count > 0).ok_or(Error::Syntax)?;
        } else if args.is(at, "match") {
            self.pattern = (value != b"*").then(|| value.to_vec());
        } else if args.is(at, "type") {
            let unknown = || Error::concat(&[b"ERR unknown type name '", value, b"'"]);
            self.kind = Some(Kind::named(value).ok_or_else(unknown)?);
        } else {
            return Err(Error::Syntax);
        }
        Ok(())
    }

    pub(super) fn pattern(&self) -> Option<&[u8]> {
        self.pattern.as_deref()
    }

    pub(super) fn wants(&self, met: &ScannedKey<'_>) -> bool {
        self.kind.is_none_or(|kind| kind == met.kind)
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, met.key, glob::Case::Sensitive))
    }
}

/// One shard's contribution to a SCAN reply.
struct Page {
    keys: Vec<Vec<u8>>,
    /// Number of keys examined, matching or not.
    examined: usize,
    next: Next,
}

/// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
pub(super) async fn scan(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let cursor = parse_u64(args.get(1)).ok_or(Error::text("ERR invalid cursor"))?;
    let mut options = ScanOptions::default();
    (2..args.len()).step_by(2).try_for_each(|at| options.take(&args, at))?;
    let (next, found) = scan_range(&call, position_of(cursor), SLOTS, options).await?;
    write_page(&call, &next.map_or(0, cursor_of).to_string(), &found)
}

/// Scans one page of the slots below `end`. Also returns the position after the page, or `None` after the very last
/// slot.
///
/// If a shard finishes a contiguous range of its slots before COUNT is reached, the scan continues on the owner of the
/// next range. A small data set thus fits in one page, as clients that read only the first page expect.
pub(super) async fn scan_range(
    call: &TaskCall,
    mut cursor: u64,
    end: u16,
    options: ScanOptions,
) -> Result<(Option<u64>, Vec<Vec<u8>>), Error> {
    let (slots, database, options) = (call.slots(), call.database, Arc::new(options));
    let (mut left, client) = (options.count, call.routing);
    let mut found = Vec::new();
    while left > 0 {
        let (owner, run_end) = slots.run_from(slot_at(cursor));
        let options = options.clone();
        let work = move |shard: &mut Shard, _: &mut ShardIo| {
            scan_page(&mut shard.data, shard.env.listing_ms(client), database, cursor, run_end.min(end), left, &options)
        };
        // Lock the owning shard's keys. Otherwise the scan would miss keys that it has lent to another shard.
        let page = call.on_locked(owner, Claims::all(Mode::Shared), work).await?;
        found.extend(page.keys);
        (cursor, left) = match page.next {
            Next::At(at) => (at, 0),
            Next::End if run_end < end => (first_position(run_end), left.saturating_sub(page.examined)),
            Next::End => return Ok(((end < SLOTS).then(|| first_position(end)), found)),
        };
    }
    Ok((Some(cursor), found))
}

pub(super) fn write_page(call: &TaskCall, cursor: &str, keys: &[Vec<u8>]) -> Result<Out, Error> {
    build_reply(call.proto, |writer: &mut Writer<'_>| {
        writer.array(2);
        writer.bulk_str(cursor);
        writer.array(keys.len());
        keys.iter().for_each(|key| writer.bulk(key));
        Ok(())
    })
}

/// Scans one page of this shard's keys, from `cursor` up to the slot `end`.
fn scan_page(
    data: &mut Data,
    now_ms: u64,
    database: usize,
    cursor: u64,
    end: u16,
    count: usize,
    options: &ScanOptions,
) -> Page {
    let (mut keys, mut due, mut examined) = (Vec::new(), Vec::new(), 0);
    let next = data.keyspace().scan_below(database, cursor, end, count, now_ms, |met| {
        examined += 1;
        if options.wants(&met) && !data.importing().hides(met.key) {
            if met.is_due { &mut due } else { &mut keys }.push(met.key.to_vec());
        }
    });
    // As with any command, expired keys are removed when they are encountered.
    let mut view = data.view(database, now_ms, false);
    due.iter().for_each(|key| {
        view.exists(key);
    });
    Page { keys, examined, next }
}
