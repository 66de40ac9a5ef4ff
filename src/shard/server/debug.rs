//! DEBUG: introspection and fault injection for tests and operators, enabled by `enable-debug-command`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::cluster::ask_cluster_state_machine;
use super::debug_crashes::crash_if_asked;
use crate::base::sys::total_system_bytes;
use crate::base::{swarm, transit};
use crate::commands::Error;
use crate::commands::options::{STRING_TOO_LONG, int};
use crate::commands::traits::CombinedFlags;
use crate::keyspace::{Expiry, ExpiryMode, Held, Keyspace, NewStr, Next};
use crate::observe::digest::{self, Digest};
use crate::rdb::{self, Compression};
use crate::resp::{Args, Out, OwnedArgs, Proto};
use crate::shard::control::ControlRequest;
use crate::shard::data::Data;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask, ask_control, build_reply};
use crate::shard::rebalance::coordinator::slot_moves::{MoveUrgency, move_slots};
use crate::shard::send_to_control;
use crate::shard::transactions::multi::NOT_ALLOWED_IN_MULTI_ERROR;
use crate::shard::{Env, Shard};
use crate::slots::{self, SlotMap};
use crate::tier::{Unreadable, Values, max_fetching_bytes};
use crate::transaction::locks::{Claims, Mode};
use crate::types::numbers::parse_f64;

const INCOMPLETE_SLOT_COUNTS_ERROR: Error =
    Error::text("ERR a count for each core is needed, and 16384 slots altogether");

pub(super) async fn debug(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    crash_if_asked(&args);
    let sub = args.get(1).to_ascii_lowercase();
    match (sub.as_slice(), args.len()) {
        (b"help", 2) => help(&call),
        (b"shuffle-clients", 2) => {
            call.on_all(|shard, io| shard.moves.shuffle(&shard.env, &mut shard.clients, &mut shard.fairness, io)).await;
            call.ok()
        }
        (b"sleep", 3) => sleep(&call).await,
        (b"object", 3) => object(call.revealing_data()?).await,
        (b"core-slots", 2..) => core_slots(&call).await,
        (b"digest", 2) => whole_digest(call.revealing_data()?).await,
        (b"digest-value", 2..) => value_digests(call.revealing_data()?).await,
        (b"jmap", 2) => jmap(&call).await,
        (b"populate", 3..=5) => populate(call.revealing_data()?).await,
        (b"protocol", 3) => protocol(&call),
        (b"reload", 2) => reload(&call).await,
        // These tune Redis structures that this server does not have, so they do nothing.
        (b"dict-resizing" | b"quicklist-packed-threshold", 3) => call.ok(),
        (b"set-disable-deny-scripts", 3) => {
            let may = args.get(2) != b"0";
            call.on_all(move |shard, _| shard.scripts.may_debug = may).await;
            call.ok()
        }
        (b"set-active-expire", 3) => set_active_expire(&call).await,
        (b"drop-cluster-packet-filter", 3) => ask_cluster_state_machine(&call, "drop-cluster-packet-filter").await,
        (b"close-cluster-link-on-packet-drop", 3) => {
            ask_cluster_state_machine(&call, "close-cluster-link-on-packet-drop").await
        }
        (b"assume-internal-secret", 3) => ask_cluster_state_machine(&call, "assume-internal-secret").await,
        (b"clusterlink", 5) => ask_cluster_state_machine(&call, "clusterlink").await,
        (b"slotmigration", 4) => crate::shard::migration::command(call.clone(), "slotmigration").await,
        (b"short-memory", 4) if cfg!(debug_assertions) => {
            swarm::shorten_memory(int(args.get(2))? as usize, int(args.get(3))? as usize);
            call.ok()
        }
        (b"tier-faults", 5) => {
            let tier = crate::tier::get().ok_or(Error::text("ERR This node has no tier"))?;
            let number = |at| int(args.get(at)).map(i64::unsigned_abs);
            tier.faults.set(number(2)?, number(3)?, number(4)?);
            call.ok()
        }
        (b"error", 3) => Err(Error::with(args.get(2))),
        (b"log", 3) => {
            tracing::warn!("DEBUG LOG: {}", String::from_utf8_lossy(args.get(2)));
            call.ok()
        }
        _ => Err(Error::subcommand_syntax(&args)),
    }
}

const HELP: &[&str] = &[
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CLOSE-CLUSTER-LINK-ON-PACKET-DROP <0|1>",
    "    Also close the link on which a packet is dropped.",
    "ASSUME-INTERNAL-SECRET <secret>",
    "    Migrate slots as if the other nodes were Redis nodes with this secret; an empty one ends that.",
    "CLUSTERLINK KILL <to|from|all> <node-id>",
    "    Close the bus links with a node.",
    "CORE-SLOTS [<count of the first core> <of the second> ... [PIN <slot> <core> ...]]",
    "    How many slots each core has; with counts, moves them.",
    "DIGEST",
    "    A 40 hex digit signature of all data, comparable between servers.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    The signature of each value.",
    "DROP-CLUSTER-PACKET-FILTER <type>",
    "    Drop the bus packets of a type; -1 for none.",
    "ERROR <string>",
    "    Answer with this error.",
    "JMAP",
    "    Tables of each core: keys, segments, bytes beside the entries.",
    "LOG <message>",
    "    Write a line to the log.",
    "OBJECT <key>",
    "    How a value is stored.",
    "OOM",
    "    Crash the server by a failed allocation.",
    "PANIC [<message>]",
    "    Crash the server by a panic.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Create so many string keys, which reach replicas only in a group.",
    "PROTOCOL <type>",
    "    Answer with a value of a type of the protocol.",
    "RELOAD",
    "    Save a snapshot, and load all data anew from it.",
    "SEGFAULT",
    "    Crash the server by a memory fault.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Stop or resume the search for expired keys.",
    "SET-DISABLE-DENY-SCRIPTS <0|1>",
    "    Let scripts call DEBUG PROTOCOL and SLEEP.",
    "SHUFFLE-CLIENTS",
    "    Move every connection that can move to another active core.",
    "SLEEP <seconds>",
    "    Stop every core for so long; decimals allowed.",
    "SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>",
    "    Keep slot migrations from their last steps, on the source or on the target.",
    "STACK-OVERFLOW",
    "    Crash the server by an endless recursion.",
    "TIER-FAULTS <microseconds> <n> <m>",
    "    Delay the tier's I/O, spoil one in n first reads, and fail one in m writes; 0 for none.",
    "HELP",
    "    Print this help.",
];

fn help(call: &TaskCall) -> Result<Out, Error> {
    build_reply(call.proto, |out| {
        out.array(HELP.len());
        for line in HELP {
            out.simple(line);
        }
        Ok(())
    })
}

/// Stalls the whole server, as DEBUG SLEEP does in Redis.
async fn sleep(call: &TaskCall) -> Result<Out, Error> {
    let args = call.args();
    let seconds = parse_f64(args.get(2)).filter(|seconds| (0.0..1e6).contains(seconds)).ok_or(Error::NotFloat)?;
    let pause = Duration::from_secs_f64(seconds);
    let own = call.here(|shard, _| shard.env.id);
    let others = (0..call.shards()).filter(|shard| *shard != own);
    let others: Vec<_> = others.map(|shard| ask(&call.core, shard, move |_, _| std::thread::sleep(pause))).collect();
    call.here(|shard, io| {
        if shard.env.config.cluster_enabled || shard.env.config.group.is_some() {
            send_to_control(io, ControlRequest::Sleep(pause));
        }
    });
    // Messages are sent at the end of a tick, so yield before this executor sleeps.
    call.core.tasks.turn().await;
    std::thread::sleep(pause);
    for other in others {
        other.await;
    }
    call.ok()
}

async fn reload(call: &TaskCall) -> Result<Out, Error> {
    // Inside a MULTI block, the reload would deadlock on the lock that the block holds.
    if call.locked {
        return Err(NOT_ALLOWED_IN_MULTI_ERROR);
    }
    let done = ask_control(&call.core, |answer| ControlRequest::SaveNow { reloads: true, answer });
    done.await.ok_or(SHUTTING_DOWN)??;
    call.ok()
}

async fn object(call: &TaskCall) -> Result<Out, Error> {
    let key = call.args().get(2).to_vec();
    let owner = call.slots().shard_of_key(&key);
    let database = call.database;
    let found = call
        .on_locked(owner, Claims::all(Mode::Shared), move |shard, _| {
            // As in Redis, an expired key that has not been removed yet is shown.
            shard.data.keyspace_mut().set_expiry_mode(ExpiryMode::Ignored);
            let text = describe_object(&shard.env, &mut shard.data, database, &key);
            shard.data.reset_expiry_mode(&shard.env, &shard.gates);
            text
        })
        .await;
    let text = found??;
    build_reply(call.proto, |out| {
        out.simple(&text);
        Ok(())
    })
}

/// Parses the slot map from the arguments of DEBUG CORE-SLOTS.
fn parse_slot_map(args: &Args<'_>, shards: usize) -> Result<SlotMap, Error> {
    let below = |at: usize, end: usize| u16::try_from(int(args.opt(at)?).ok()?).ok().filter(|n| usize::from(*n) < end);
    let pins_at = (2..args.len()).find(|at| args.is(*at, "pin")).unwrap_or(args.len());
    let counts: Option<Vec<u16>> = (2..pins_at).map(|at| below(at, usize::MAX)).collect();
    let map = counts.filter(|counts| counts.len() == shards).and_then(|counts| SlotMap::with_counts(&counts));
    let pin = |at: usize| Some((below(at, slots::SLOTS.into())?, below(at + 1, shards)?.into()));
    let pins: Option<Vec<_>> = (pins_at + 1..args.len()).step_by(2).map(pin).collect();
    Ok(map
        .ok_or(INCOMPLETE_SLOT_COUNTS_ERROR)?
        .with_pins(pins.ok_or(Error::text("ERR PIN takes pairs of a slot and a core"))?))
}

async fn core_slots(call: &TaskCall) -> Result<Out, Error> {
    let args = call.args();
    if args.len() > 2 {
        if call.locked {
            // The move locks all keys, so it would deadlock on the locks of the client's own MULTI block.
            return Err(Error::text("ERR slots cannot move in a transaction"));
        }
        let target = parse_slot_map(&args, call.shards())?;
        if args.len() > 2 + call.shards() && call.here(|shard, _| shard.env.config.core_endpoints) {
            return Err(Error::text("ERR a core with an endpoint has one range of slots, so none can be pinned"));
        }
        move_slots(&call.core, &target, MoveUrgency::Required).await?;
    }
    let counts = call.here(|shard, _| shard.env.slots.slot_counts());
    build_reply(call.proto, |out| {
        out.array(counts.len());
        counts.iter().for_each(|count| out.int(*count as i64));
        Ok(())
    })
}

async fn value_digests(call: &TaskCall) -> Result<Out, Error> {
    let keys: Vec<Vec<u8>> = call.args().iter_from(2).map(<[u8]>::to_vec).collect();
    let slots = call.slots();
    let database = call.database;
    let mut digests = Vec::new();
    for key in keys {
        let owner = slots.shard_of_key(&key);
        let digest = call
            .on_locked(owner, Claims::all(Mode::Shared), move |shard, _| {
                value_digest(&shard.env, &mut shard.data, database, &key)
            })
            .await;
        digests.push(digest??);
    }
    build_reply(call.proto, |out| {
        out.array(digests.len());
        for digest in &digests {
            out.simple(&digest.hex());
        }
        Ok(())
    })
}

async fn whole_digest(call: &TaskCall) -> Result<Out, Error> {
    let lock = call.lock_all(Mode::Shared).await?;
    let parts = call.on_all(|shard, _| database_digests(&shard.env, shard.data.keyspace())).await;
    call.unlock(lock);
    let mut databases: BTreeMap<u32, Digest> = BTreeMap::new();
    for (database, part) in parts.into_iter().collect::<Result<Vec<_>, _>>()?.iter().flatten() {
        databases.entry(*database).or_default().join(part);
    }
    build_reply(call.proto, |out| {
        out.simple(&digest::dataset_digest(databases).hex());
        Ok(())
    })
}

async fn jmap(call: &TaskCall) -> Result<Out, Error> {
    let lines = call.on_all(|shard, _| table_map(&shard.env, shard.data.keyspace())).await;
    build_reply(call.proto, |out| {
        out.verbatim(&lines.concat());
        Ok(())
    })
}

/// Keys and bytes that a shard creates for DEBUG POPULATE before it yields.
const POPULATE_KEYS_PER_TURN: usize = 1024;
const POPULATE_BYTES_PER_TURN: usize = 1024 * 1024;

/// Minimum memory per key, in addition to its prefix and its value's padding.
const MIN_KEY_BYTES: usize = 16;

/// Runs DEBUG POPULATE in small steps, with all keys locked throughout. As in Redis, the keys are not replicated: the
/// command is meant for a primary without replicas. In a group, whose members must not differ, it is a write.
async fn populate(call: &TaskCall) -> Result<Out, Error> {
    let args = call.args();
    let count = parse_amount(args.get(2))?;
    let prefix: Arc<[u8]> = args.opt(3).unwrap_or(b"key").into();
    let size = args.opt(4).map_or(Ok(0), parse_amount)?;
    if size as u64 > call.here(|shard, _| shard.env.config.max_bulk_bytes()) {
        return Err(STRING_TOO_LONG);
    }
    let key_bytes = prefix.len() + size + MIN_KEY_BYTES;
    if count.saturating_mul(key_bytes) as u64 > total_system_bytes() {
        return Err(Error::text("ERR OOM in dictTryExpand"));
    }
    let database = call.database;
    let lock = call.lock_all(Mode::Exclusive).await?;
    if let Err(error) = call.here(|shard, _| check_member_may_populate(&shard.env, call.locked)) {
        call.unlock(lock);
        return Err(error);
    }
    let step = (POPULATE_BYTES_PER_TURN / key_bytes).clamp(1, POPULATE_KEYS_PER_TURN);
    for from in (0..count).step_by(step) {
        let (numbers, prefix) = (from..count.min(from + step), prefix.clone());
        call.on_all(move |shard, _| create_keys(shard, database, numbers.clone(), &prefix, size)).await;
        call.core.tasks.turn().await;
        while crate::tier::is_behind() {
            call.core.tasks.sleep(crate::shard::TIER_POLL).await;
        }
    }
    call.unlock(lock);
    call.ok()
}

fn check_member_may_populate(env: &Env, is_in_block: bool) -> Result<(), Error> {
    match env.commands.find_original(b"set").filter(|_| env.config.group.is_some()) {
        None => Ok(()),
        // The keys would enter the stream before the block's earlier writes.
        Some(_) if is_in_block => Err(NOT_ALLOWED_IN_MULTI_ERROR),
        Some(set) => env.check_node_state(CombinedFlags::of(env.commands.get(set)), false),
    }
}

fn parse_amount(arg: &[u8]) -> Result<usize, Error> {
    usize::try_from(int(arg)?).map_err(|_| Error::text("ERR value is out of range, must be positive"))
}

fn protocol(call: &TaskCall) -> Result<Out, Error> {
    let kind = call.args().get(2).to_ascii_lowercase();
    let is_resp3 = call.proto == Proto::Resp3;
    build_reply(call.proto, |out| {
        match kind.as_slice() {
            b"string" => out.bulk_str("Hello World"),
            b"integer" => out.int(12345),
            b"double" => out.double(3141.0 / 1000.0),
            b"bignum" if is_resp3 => out.raw(b"(1234567999999999999999999999999999999\r\n"),
            b"bignum" => out.bulk_str("1234567999999999999999999999999999999"),
            b"null" => out.null(),
            b"array" | b"set" => {
                if kind == b"set" {
                    out.set(3)
                } else {
                    out.array(3)
                }
                (0..3).for_each(|n| out.int(n));
            }
            b"map" => {
                out.map(3);
                for n in 0..3 {
                    out.int(n);
                    out.bool(n == 1);
                }
            }
            b"attrib" => {
                if is_resp3 {
                    out.raw(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
                }
                out.bulk_str("Some real reply following the attribute");
            }
            b"push" if is_resp3 => {
                out.push(2);
                out.bulk_str("server-cpu-usage");
                out.int(42);
                out.bulk_str("Some real reply following the push reply");
            }
            b"push" => return Err(Error::text("ERR RESP2 is not supported by this command")),
            b"true" | b"false" => out.bool(kind == b"true"),
            b"verbatim" => out.verbatim("This is a verbatim\nstring"),
            _ => {
                return Err(Error::text(
                    "ERR Wrong protocol type name. Please use one of the following: \
                     string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
                ));
            }
        }
        Ok(())
    })
}

async fn set_active_expire(call: &TaskCall) -> Result<Out, Error> {
    let on = int(call.args().get(2))? != 0;
    call.on_all(move |shard, _| shard.data.upkeep_mut().set_active_expiry(on)).await;
    call.ok()
}

/// Creates the keys that belong to this shard and do not exist yet. A group leaves out the slots that are changing
/// their owner.
fn create_keys(shard: &mut Shard, database: usize, numbers: Range<usize>, prefix: &[u8], size: usize) {
    let Shard { env, data, cluster, .. } = shard;
    let mut slots = data.keyspace().slots().clone();
    if let Some(group) = &cluster.topology().group {
        slots = slots.difference(&group.closed).iter().filter(|slot| !data.importing().contains(*slot)).collect();
    }
    for number in numbers {
        let mut view = data.view(database, env.now, false);
        let digits = number.to_string();
        let key = [prefix, b":", digits.as_bytes()].concat();
        if slots.contains(slots::slot_of(&key)) && view.kind(&key).is_none() {
            let mut value = format!("value:{digits}").into_bytes();
            if size > 0 {
                value.resize(size, 0);
            }
            view.set_string(&key, NewStr::Copy(&value), Expiry::None);
            if env.leads_group() {
                let command: OwnedArgs = [&b"SET"[..], &key, &value].into_iter().collect();
                data.log_command(database, &command.args());
            }
        }
    }
}

fn describe_object(env: &Env, data: &mut Data, database: usize, key: &[u8]) -> Result<String, Error> {
    let mut view = data.view(database, env.now, false);
    let meta = view.meta(key).ok_or(Error::NoSuchKey)?;
    let compression = Compression::from_directive(env.config.rdbcompression);
    // Without room for a copy and its serialised form, the size in memory serves as an estimate.
    let copy = if transit::may_allocate(3 * meta.bytes) { view.try_copy(key)? } else { None };
    let dialect = env.config.rdb_dialect.into();
    let length = copy.map_or(meta.bytes, |copy| rdb::serialized_len(dialect, copy.value.as_ref(), compression));
    let idle_s = meta.idle_ms / 1000;
    Ok(format!(
        "Value at:{:#x} refcount:1 encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{idle_s}",
        meta.bytes,
        meta.encoding,
        length,
        (env.now.unix_ms / 1000).saturating_sub(idle_s) & 0x00ff_ffff,
    ))
}

fn value_digest(env: &Env, data: &mut Data, database: usize, key: &[u8]) -> Result<Digest, Unreadable> {
    let mut view = data.view(database, env.now, false);
    let expires = view.expire_at_ms(key).flatten().into();
    Ok(match view.value(key) {
        Some(Held::Cold(stub)) => stub.with_value(&stub.read()?, |value| digest::value_digest(value, expires)),
        Some(Held::Warm(value)) => digest::value_digest(value, expires),
        None => Digest::default(),
    })
}

/// Returns the combined digest of this shard's keys for each non-empty database.
fn database_digests(env: &Env, keyspace: &Keyspace) -> Result<Vec<(u32, Digest)>, Unreadable> {
    /// The keys whose cold values are fetched together, unless they exceed [`max_fetching_bytes`].
    const KEYS_PER_FETCH: usize = 128;
    let mut digests = Vec::new();
    for database in 0..keyspace.databases() {
        let mut joined = Digest::default();
        let mut any = false;
        let mut cursor = 0;
        loop {
            let mut cold = Vec::new();
            let next =
                keyspace.for_each_from(database, cursor, KEYS_PER_FETCH, env.now.unix_ms, |key, value, expiry| {
                    any = true;
                    match value {
                        Held::Warm(value) => joined.join(&digest::key_digest(key, value, expiry.into())),
                        Held::Cold(stub) => cold.push((key.to_vec(), expiry, stub.clone())),
                    }
                });
            while !cold.is_empty() {
                let (mut keys, mut stubs, mut batch_bytes) = (Vec::new(), Vec::new(), 0);
                while batch_bytes <= max_fetching_bytes()
                    && let Some((key, expiry, stub)) = cold.pop()
                {
                    batch_bytes += stub.len();
                    keys.push((key, expiry));
                    stubs.push(stub);
                }
                for ((key, expiry), (stub, bytes)) in keys.into_iter().zip(Values::read(stubs).iter()) {
                    joined.join(&stub.with_value(bytes?, |value| digest::key_digest(&key, value, expiry.into())));
                }
            }
            match next {
                Next::At(at) => cursor = at,
                Next::End => break,
            }
        }
        if any {
            digests.push((database as u32, joined));
        }
    }
    Ok(digests)
}

fn table_map(env: &Env, keyspace: &Keyspace) -> String {
    (0..keyspace.databases())
        .filter(|database| keyspace.len(*database) > 0)
        .map(|database| {
            format!(
                "shard{}:db{database}:keys={},segments={},table_bytes={}\n",
                env.id,
                keyspace.len(database),
                keyspace.segments(database),
                keyspace.overhead_bytes(database)
            )
        })
        .collect()
}
