//! MEMORY PREFIXES, `INFO keysizes` and CLUSTER GROUPS SIZES: takes a pass over the node's keys from shard to shard, in
//! slices between other commands. `keyspace/usage/` does the counting.

use std::rc::Rc;
use std::time::Duration;

use crate::acl::User;
use crate::base::clock;
use crate::base::sort::IndirectSort;
use crate::base::swarm::threshold;
use crate::commands::Error;
use crate::keyspace::usage::{Census, Collector, Counts, KeySizes, Passes, SlotSizes, Watch};
use crate::keyspace::{Kind, slot_at};
use crate::resp::{Out, Writer};
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, build_reply};
use crate::types::numbers::parse_u64;

/// The work of one STEP per active shard, and the least time between two. Any number of viewers costs about 2 %.
const STEP_WORK_US: usize = 20_000;
const STEP_INTERVAL_MS: u64 = 900;
/// The time after which a STEP ends on a busy node.
const MAX_STEP_US: u64 = 400_000;
/// A pass is stale once this fraction of the keys has come or gone.
const STALE_DIVISOR: usize = 4;
/// How often, and at most how many times, a pass asks for a slot that is moving between shards.
const MOVE_POLL: Duration = Duration::from_millis(5);
const MAX_MOVE_POLLS: usize = 2000;
const MOVING: Error = Error::text("TRYAGAIN Slots are moving between shards");

/// Continues a pass at position `from` until `is_enough`, which gets the microseconds of work. Returns the next position,
/// or `None` at the end.
async fn pass<C: Collector>(
    call: &TaskCall,
    mut collector: C,
    mut from: u64,
    is_enough: impl Fn(u64) -> bool,
) -> Result<(C, Option<u64>), Error> {
    let (mut work_us, mut polls) = (0, 0);
    while !is_enough(work_us) {
        let owner = call.here(|shard, _| shard.env.slots.shard_of(slot_at(from)));
        let slice = call.on(owner, move |shard, _| {
            let began_us = clock::steady_us();
            let keyspace = (!shard.slot_moves.has_keys_in_transit()).then(|| shard.data.keyspace());
            let last = keyspace.and_then(|keyspace| keyspace.collect_slice(from, &mut collector));
            (collector, last, work_us + clock::steady_us().saturating_sub(began_us))
        });
        let last;
        (collector, last, work_us) = slice.await.ok_or(SHUTTING_DOWN)?;
        match last {
            Some(u64::MAX) => return Ok((collector, None)),
            Some(last) => {
                (from, polls) = (last + 1, 0);
                call.core.tasks.turn().await;
            }
            None if polls == MAX_MOVE_POLLS => return Err(MOVING),
            None => {
                polls += 1;
                call.core.tasks.sleep(MOVE_POLL).await;
            }
        }
    }
    Ok((collector, Some(from)))
}

pub(super) async fn key_sizes(call: &TaskCall) -> Result<String, Error> {
    Ok(pass(call, KeySizes::default(), 0, |_| false).await?.0.to_string())
}

/// CLUSTER GROUPS SIZES cursor
pub(in crate::shard) async fn slot_sizes(call: Rc<TaskCall>) -> Result<Out, Error> {
    let from = parse_u64(call.args().get(3)).ok_or(Error::text("ERR invalid cursor"))?;
    let end_us = clock::steady_us() + MAX_STEP_US;
    let is_enough = |work_us: u64| work_us >= STEP_WORK_US as u64 || clock::steady_us() >= end_us;
    let (sizes, next) = pass(&call, SlotSizes::new(), from, is_enough).await?;
    // A step that has not advanced must not return the cursor 0, which means the end.
    if next == Some(0) {
        return Err(MOVING);
    }
    build_reply(call.proto, |out| {
        out.array(2);
        out.bulk_str(&next.unwrap_or(0).to_string());
        out.bulk_str(&sizes.text());
        Ok(())
    })
}

/// Runs `f` with a shard's watch and time.
async fn with_watch<R: Send + 'static>(
    call: &TaskCall,
    shard: usize,
    f: impl FnOnce(&mut Watch, u64) -> R + Send + 'static,
) -> Result<R, Error> {
    let asked = call.on(shard, move |shard, _| {
        let now_ms = shard.env.now.steady_ms;
        f(shard.data.keyspace_mut().watch_usage(now_ms), now_ms)
    });
    asked.await.ok_or(SHUTTING_DOWN)
}

/// Advances the pass that all viewers share, if a step is due. Begins anew after a large change in the number of `keys`.
async fn step(call: &TaskCall, keys: usize) -> Result<Passes, Error> {
    let claim = move |watch: &mut Watch, now_ms: u64| {
        if watch.passes.keys.abs_diff(keys) > keys / STALE_DIVISOR {
            watch.passes = Passes { keys, ..Passes::default() };
        }
        let is_due = now_ms >= watch.passes.due_ms;
        if is_due {
            watch.passes.due_ms = now_ms + STEP_INTERVAL_MS;
        }
        (watch.passes.clone(), is_due)
    };
    let (mut passes, is_due) = with_watch(call, 0, claim).await?;
    if is_due {
        let max_work_us = (threshold!(STEP_WORK_US) * call.here(|shard, _| shard.env.shared.active_shards())) as u64;
        let end_us = clock::steady_us() + MAX_STEP_US;
        let is_enough = |work_us| work_us >= max_work_us || clock::steady_us() >= end_us;
        match pass(call, std::mem::take(&mut passes.running), passes.position, is_enough).await? {
            (census, Some(next)) => (passes.running, passes.position) = (census, next),
            (census, None) => (passes.complete, passes.position, passes.keys) = (Some(census), 0, keys),
        }
        let kept = passes.clone();
        with_watch(call, 0, move |watch, _| watch.passes = kept).await?;
    }
    Ok(passes)
}

/// MEMORY PREFIXES [STEP]
pub(super) async fn prefixes(call: Rc<TaskCall>, user: Option<Rc<User>>) -> Result<Out, Error> {
    let (scanned, mut census) = match call.args().len() {
        2 => (1.0, pass(&call, Census::default(), 0, |_| false).await?.0),
        3 if call.args().is(2, "step") => {
            let keys = call.on_live(|shard, _| shard.data.key_count()).await.iter().sum();
            match step(&call, keys).await? {
                Passes { complete: Some(census), .. } => (1.0, census),
                Passes { mut running, .. } => (running.extrapolate(keys), running),
            }
        }
        _ => return Err(Error::Syntax),
    };
    for &shard in call.live().iter() {
        let add_rates = move |watch: &mut Watch, now_ms| {
            watch.add_rates_to(&mut census.prefixes, now_ms);
            census
        };
        census = with_watch(&call, shard, add_rates).await?;
    }
    build_reply(call.proto, |out| {
        write_census(out, census, scanned, user.as_deref());
        Ok(())
    })
}

fn write_census(out: &mut Writer<'_>, census: Census, scanned: f64, user: Option<&User>) {
    let may_show = |name: &[u8]| user.is_none_or(|user| user.may_read_everywhere(name));
    let int = |out: &mut Writer<'_>, name: &str, value: f64| {
        out.bulk_str(name);
        out.int(value.round() as i64);
    };
    let double = |out: &mut Writer<'_>, name: &str, value: f64| {
        out.bulk_str(name);
        out.double((value * 1000.0).round() / 1000.0);
    };
    let has_tier = crate::tier::get().is_some();
    let begin_row = |out: &mut Writer<'_>, fields: usize, name: &[u8], counts: &Counts| {
        out.map(fields + usize::from(has_tier));
        out.bulk_str("name");
        out.bulk(name);
        int(out, "bytes", (counts.bytes - counts.cold_bytes).max(0.0));
        if has_tier {
            int(out, "cold-bytes", counts.cold_bytes);
        }
    };
    out.map(5);
    double(out, "scanned-share", scanned);
    int(out, "may-read-all-keys", user.is_none_or(User::may_read_all_keys).into());

    let prefixes = census.prefixes.into_rows(may_show);
    out.bulk_str("prefixes");
    out.array(prefixes.len());
    for (name, counts) in &prefixes {
        begin_row(out, 7, name, counts);
        int(out, "keys", counts.keys);
        int(out, "keys-without-ttl", counts.keys_without_ttl);
        double(out, "hits-per-second", counts.hits);
        double(out, "misses-per-second", counts.misses);
        double(out, "evictions-per-second", counts.evictions);
    }

    let largest: Vec<_> = census.largest.iter().filter(|key| may_show(&key.name)).collect();
    out.bulk_str("largest-keys");
    out.array(largest.len());
    for key in largest {
        begin_row(out, 4, &key.name, &key.counts);
        int(out, "db", key.db as f64);
        out.bulk_str("type");
        out.bulk_str(key.kind.name());
    }

    let mut kinds: Vec<_> = Kind::ALL.iter().zip(&census.kinds).filter(|(_, counts)| counts.keys > 0.0).collect();
    kinds.indirect_sort_by(|a, b| b.1.bytes.total_cmp(&a.1.bytes));
    out.bulk_str("types");
    out.array(kinds.len());
    for (kind, counts) in kinds {
        begin_row(out, 3, kind.name().as_bytes(), counts);
        int(out, "keys", counts.keys);
    }
}
