//! Black-box tests of expiry, eviction under each policy, and SCAN's guarantee.
//!
//! Eviction is based on sampling, so the tests compare survival rates of large groups of keys, never single keys.

use crate::common::conn::{Conn, Reply, encode_into};
use crate::common::{Server, data_bytes, info_number, sized, wait_until, wait_until_data_fits};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const MIB: u64 = 1024 * 1024;

/// Runs many commands in pipelines. Returns the number of error replies.
fn pipeline(conn: &mut Conn, commands: impl Iterator<Item = Vec<String>>) -> usize {
    let mut errors = 0;
    let mut commands = commands.peekable();
    while commands.peek().is_some() {
        let mut bytes = Vec::new();
        let mut count = 0;
        for args in commands.by_ref().take(200) {
            encode_into(&mut bytes, &args);
            count += 1;
        }
        conn.send_raw(&bytes).unwrap();
        errors += (0..count).filter(|_| conn.read().unwrap().is_error()).count();
    }
    errors
}

fn command<const N: usize>(args: [&str; N]) -> Vec<String> {
    args.map(str::to_owned).to_vec()
}

fn oom() -> Reply {
    Reply::Error(b"OOM command not allowed when used memory > 'maxmemory'.".to_vec())
}

#[test]
fn a_key_is_gone_at_its_time_even_if_nothing_collects_it() {
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards, "--enable-debug-command", "yes"]);
        let mut conn = server.conn();
        conn.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for i in 0..20 {
            conn.ok(&format!("SET soon:{i} v PX 30"));
        }
        conn.ok("SET late v PX 100000000");
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(21));
        wait_until("the key has expired", || conn.cmd("GET soon:0").is_nil());
        wait_until("the last of them too", || conn.cmd("EXISTS soon:19") == Reply::Int(0));
        assert_eq!(conn.cmd("TTL soon:2"), Reply::Int(-2));
        assert_eq!(conn.cmd("TYPE soon:3"), Reply::Simple(b"none".to_vec()));
        assert_eq!(conn.cmd("SETNX soon:4 new"), Reply::Int(1));
        assert_eq!(conn.cmd("TTL soon:4"), Reply::Int(-1));
        assert_eq!(conn.cmd("INCR soon:5"), Reply::Int(1));
        assert_eq!(conn.cmd("RENAME soon:6 soon:6"), Reply::Error(b"ERR no such key".to_vec()));
        assert_eq!(conn.cmd("KEYS late"), Reply::Array(vec![Reply::Bulk(b"late".to_vec())]));
        assert_eq!(conn.cmd("GET late"), Reply::Bulk(b"v".to_vec()));
        let held = conn.cmd("DBSIZE").int();
        assert!(held > 10, "the untouched keys are still held, {held} in all");
        assert!(info_number(&mut conn, "expired_keys") >= 5);
        conn.ok("DEBUG SET-ACTIVE-EXPIRE 1");
        wait_until("the rest is collected", || conn.cmd("DBSIZE") == Reply::Int(3));
    }
}

#[test]
fn active_expiry_removes_keys_that_are_never_accessed() {
    const KEYS: usize = 20_000;
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        let doomed = (0..KEYS).map(|i| command(["SET", &format!("doomed:{i}"), "v", "PX", "200"]));
        assert_eq!(pipeline(&mut conn, doomed), 0);
        let kept = (0..KEYS).map(|i| command(["SET", &format!("kept:{i}"), "v", "EX", "10000"]));
        assert_eq!(pipeline(&mut conn, kept), 0);
        assert_eq!(pipeline(&mut conn, (0..KEYS).map(|i| command(["SET", &format!("plain:{i}"), "v"]))), 0);
        wait_until("the expired keys are collected", || conn.cmd("DBSIZE") == Reply::Int(2 * KEYS as i64));
        assert_eq!(info_number(&mut conn, "expired_keys"), KEYS as u64);
        let keyspace = conn.cmd("INFO keyspace").text();
        assert!(keyspace.contains(&format!("db0:keys={},expires={KEYS},", 2 * KEYS)), "{keyspace}");
    }
}

#[test]
fn expiry_in_other_databases() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    for db in 0..16 {
        conn.ok(&format!("SELECT {db}"));
        conn.ok("MSET a 1 b 2 c 3");
        conn.ok("PEXPIRE a 50");
        conn.ok("PEXPIRE b 100000000");
    }
    for db in 0..16 {
        conn.ok(&format!("SELECT {db}"));
        wait_until("the expired key of this database is collected", || conn.cmd("DBSIZE") == Reply::Int(2));
    }
}

/// The memory that a limited server may use on top of its usage when empty.
const ROOM_BYTES: u64 = 16 * MIB;
const VALUE_BYTES: usize = 1000;
/// Twice what fits.
const FILL_KEYS: usize = 32_000;
/// Allowed overshoot of the limit, for client buffers and the insert in progress.
const OVERSHOOT_BYTES: u64 = 2 * MIB;

fn limited(policy: &str) -> (Server, Conn) {
    let server = Server::basalt(&["--shards", "2", "--maxmemory-policy", policy, "--maxmemory-samples", "10"]);
    let mut conn = server.conn();
    let limit = info_number(&mut conn, "used_memory") + ROOM_BYTES;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    (server, conn)
}

fn fill(conn: &mut Conn, prefix: &str, keys: usize) -> usize {
    let value = "v".repeat(VALUE_BYTES);
    pipeline(conn, (0..keys).map(|i| command(["SET", &format!("{prefix}:{i}"), &value])))
}

fn fill_with_ttl(conn: &mut Conn, prefix: &str, keys: usize, seconds: impl Fn(usize) -> u64) -> usize {
    let value = "v".repeat(VALUE_BYTES);
    pipeline(conn, (0..keys).map(|i| command(["SET", &format!("{prefix}:{i}"), &value, "EX", &seconds(i).to_string()])))
}

#[track_caller]
fn assert_within_limit(conn: &mut Conn) {
    let limit = info_number(conn, "maxmemory");
    // The last insert may exceed the limit until the next command triggers eviction.
    wait_until("used memory is within the limit", || {
        conn.cmd("SET trigger v");
        info_number(conn, "used_memory") <= limit + OVERSHOOT_BYTES
    });
}

/// Returns how many of the keys still exist.
fn survivors(conn: &mut Conn, prefix: &str, keys: std::ops::Range<usize>) -> usize {
    let names: Vec<String> = keys.map(|i| format!("{prefix}:{i}")).collect();
    let count = |part: &[String]| {
        let mut args = vec!["EXISTS".to_owned()];
        args.extend_from_slice(part);
        conn.argv(&args).int() as usize
    };
    names.chunks(500).map(count).sum()
}

#[test]
fn noeviction_refuses_commands_that_use_more_memory() {
    let (mut server, mut conn) = limited("noeviction");
    let refused = fill(&mut conn, "fill", FILL_KEYS);
    assert!(refused > FILL_KEYS / 4, "only {refused} refused");
    assert_within_limit(&mut conn);
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
    // Lower the limit so that the node is certainly over it.
    let used = data_bytes(&mut conn);
    conn.ok(&format!("CONFIG SET maxmemory {}", used - MIB));
    for denied in [
        "SET k v",
        "APPEND k v",
        "INCR k",
        "SETRANGE k 0 v",
        "MSET k v",
        "SETBIT k 1 1",
        "BITFIELD k SET u8 0 1",
        "GETSET k v",
        "SETNX k v",
        "SETEX k 10 v",
        "INCRBYFLOAT k 1",
        "COPY fill:1 fill:1",
        "BITOP NOT k k",
    ] {
        assert_eq!(conn.cmd(denied), oom(), "{denied}");
    }
    // A refused command does not count as a call.
    let figures = conn.cmd("INFO commandstats").text();
    let getset = figures.lines().find(|line| line.starts_with("cmdstat_getset:")).expect("a line");
    assert!(getset.contains(":calls=0,") && getset.ends_with(",rejected_calls=1,failed_calls=0"), "{getset}");
    for allowed in [
        "GET fill:1",
        "DEL fill:1",
        "EXISTS fill:2",
        "EXPIRE fill:2 100",
        "PERSIST fill:2",
        "TTL fill:2",
        "GETDEL fill:3",
        "STRLEN fill:4",
        "MGET fill:4",
        "UNLINK fill:5",
        "PING",
        "DBSIZE",
        "CONFIG GET maxmemory",
        "SCAN 0",
        "GETEX fill:6 EX 100",
        "TOUCH fill:6",
        "RENAME fill:7 fill:7",
    ] {
        let reply = conn.cmd(allowed);
        assert_ne!(reply, oom(), "{allowed}");
        assert!(!reply.is_error(), "{allowed}: {reply:?}");
    }
    let limit = used + 2 * MIB;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    conn.ok("SET k v");
    server.assert_healthy();
}

/// The hot half of the keys is read again after the cold half has been idle, so more of the hot half must survive.
#[test]
fn allkeys_lru_evicts_the_idle() {
    let (_server, mut conn) = limited("allkeys-lru");
    const KEYS: usize = 5000;
    fill(&mut conn, "cold", KEYS);
    fill(&mut conn, "hot", KEYS);
    // Redis's LRU clock has a resolution of one second.
    wait_until("the cold keys are idle", || conn.cmd("OBJECT IDLETIME cold:0").int() >= 2);
    assert_eq!(survivors(&mut conn, "hot", 0..KEYS), KEYS);
    pipeline(&mut conn, (0..KEYS).map(|i| command(["GET", &format!("hot:{i}")])));
    assert_eq!(fill(&mut conn, "fill", 10_000), 0);
    assert_within_limit(&mut conn);
    let (hot, cold) = (survivors(&mut conn, "hot", 0..KEYS), survivors(&mut conn, "cold", 0..KEYS));
    println!("of {KEYS} each: {hot} hot and {cold} cold keys survive");
    assert!(info_number(&mut conn, "evicted_keys") > 0);
    assert!(hot > KEYS * 7 / 10 && cold < hot / 2, "{hot} hot and {cold} cold keys survive");
}

#[test]
fn allkeys_lfu_evicts_the_rarely_used() {
    let (_server, mut conn) = limited("allkeys-lfu");
    // Without decay, the turn of a minute does not cool the hot keys.
    conn.ok("CONFIG SET lfu-decay-time 0");
    const KEYS: usize = 4000;
    fill(&mut conn, "hot", KEYS);
    for _ in 0..30 {
        pipeline(&mut conn, (0..KEYS).map(|i| command(["GET", &format!("hot:{i}")])));
    }
    assert!(conn.cmd("OBJECT FREQ hot:0").int() > 5);
    assert_eq!(fill(&mut conn, "fill", FILL_KEYS), 0);
    assert_within_limit(&mut conn);
    let (hot, rest) = (survivors(&mut conn, "hot", 0..KEYS), survivors(&mut conn, "fill", 0..FILL_KEYS));
    println!("{hot} of {KEYS} hot keys and {rest} of {FILL_KEYS} others survive");
    assert!(hot > KEYS * 9 / 10, "{hot} of {KEYS} hot keys survive");
}

#[test]
fn allkeys_random_evicts_across_the_board() {
    let (_server, mut conn) = limited("allkeys-random");
    assert_eq!(fill(&mut conn, "fill", FILL_KEYS), 0);
    assert_within_limit(&mut conn);
    let half = FILL_KEYS / 2;
    let (older, newer) = (survivors(&mut conn, "fill", 0..half), survivors(&mut conn, "fill", half..FILL_KEYS));
    println!("{older} of the older half and {newer} of the newer survive");
    assert!(older > half / 20, "random victims leave some of the oldest");
    assert!(newer > older, "the older had more occasions to be picked");
    let held = conn.cmd("DBSIZE").int();
    assert!(held as u64 * VALUE_BYTES as u64 > ROOM_BYTES / 2, "far more was evicted than needed: {held} keys left");
}

/// Checks that a volatile policy evicts only keys with an expiry, and returns the OOM error once none is left.
#[track_caller]
fn assert_only_volatile_keys_are_evicted(policy: &str) {
    let (_server, mut conn) = limited(policy);
    const PLAIN: usize = 5000;
    assert_eq!(fill(&mut conn, "plain", PLAIN), 0);
    assert_eq!(fill_with_ttl(&mut conn, "volatile", FILL_KEYS, |_| 100_000), 0);
    assert_within_limit(&mut conn);
    assert_eq!(survivors(&mut conn, "plain", 0..PLAIN), PLAIN, "{policy} evicted keys without expiry");
    let volatile = survivors(&mut conn, "volatile", 0..FILL_KEYS);
    assert!(volatile > 1000, "far more was evicted than needed: {volatile} left");
    let refused = fill(&mut conn, "more", FILL_KEYS);
    assert!(refused > 0, "nothing is refused with no volatile key left");
    assert_eq!(survivors(&mut conn, "plain", 0..PLAIN), PLAIN);
    assert_eq!(survivors(&mut conn, "volatile", 0..FILL_KEYS), 0);
}

#[test]
fn volatile_lru_spares_keys_without_expiry() {
    assert_only_volatile_keys_are_evicted("volatile-lru");
}

#[test]
fn volatile_lfu_spares_keys_without_expiry() {
    assert_only_volatile_keys_are_evicted("volatile-lfu");
}

#[test]
fn volatile_random_spares_keys_without_expiry() {
    assert_only_volatile_keys_are_evicted("volatile-random");
}

#[test]
fn volatile_ttl_spares_keys_without_expiry() {
    assert_only_volatile_keys_are_evicted("volatile-ttl");
}

#[test]
fn volatile_ttl_evicts_the_shortest_ttls() {
    let (_server, mut conn) = limited("volatile-ttl");
    const KEYS: usize = 12_000;
    // TTLs alternate, so that a key's age does not predict its TTL.
    assert_eq!(fill_with_ttl(&mut conn, "k", KEYS, |i| if i % 2 == 0 { 1_000 } else { 1_000_000 }), 0);
    assert_eq!(fill_with_ttl(&mut conn, "last", 7000, |_| 2_000_000), 0);
    assert_within_limit(&mut conn);
    let mut left = [0, 0];
    for i in 0..KEYS {
        left[i % 2] += conn.cmd(&format!("EXISTS k:{i}")).int();
    }
    println!("{} that end soon and {} that end late survive, of {} each", left[0], left[1], KEYS / 2);
    assert!(left[1] > 2 * left[0] && left[1] as usize > KEYS / 2 * 7 / 10, "soon, late: {left:?}");
}

/// Every shard's memory counts against one budget: keys of a single slot may use nearly all of it.
#[test]
fn a_skewed_key_space_is_not_evicted_early() {
    let (_server, mut conn) = limited("allkeys-lru");
    let keys = (ROOM_BYTES as usize / 2) / (VALUE_BYTES + 200);
    assert_eq!(fill(&mut conn, "{one}", keys), 0);
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
    assert_eq!(survivors(&mut conn, "{one}", 0..keys), keys);
}

/// Once the budget is full it stays nearly full: no shard evicts to reserve a share for another.
#[test]
fn a_skewed_key_space_fills_the_budget() {
    let (_server, mut conn) = limited("allkeys-lru");
    assert_eq!(fill(&mut conn, "{one}", FILL_KEYS), 0);
    assert_within_limit(&mut conn);
    let held = survivors(&mut conn, "{one}", 0..FILL_KEYS);
    assert!(held * VALUE_BYTES > ROOM_BYTES as usize * 8 / 10, "only {held} keys of one shard fit");
    // The other shard is almost empty, and still accepts writes.
    assert_eq!(fill(&mut conn, "{other}", 200), 0);
    assert!(survivors(&mut conn, "{one}", 0..FILL_KEYS) > held * 9 / 10);
}

/// Lowering the limit evicts without any write.
#[test]
fn a_lowered_limit_is_met_at_once() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-ttl", "volatile-random"] {
        let (_server, mut conn) = limited(policy);
        assert_eq!(fill_with_ttl(&mut conn, "k", 10_000, |i| 1000 + i as u64), 0);
        let limit = data_bytes(&mut conn) - 6 * MIB;
        conn.ok(&format!("CONFIG SET maxmemory {limit}"));
        wait_until_data_fits(&mut conn, limit);
        let left = conn.cmd("DBSIZE").int();
        assert!((2000..8000).contains(&left), "{left} of 10000 keys are left with {policy}");
    }
}

#[test]
fn info_counts_what_the_limit_counts() {
    for shards in ["1", "4"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        conn.ok("SET k v");
        let used = info_number(&mut conn, "used_memory");
        conn.ok(&format!("CONFIG SET maxmemory {}", used - 64 * 1024));
        assert_eq!(conn.cmd("SET k v"), oom(), "with {shards} shards");
        conn.ok(&format!("CONFIG SET maxmemory {}", used + 64 * 1024));
        conn.ok("SET k v");
    }
}

/// Each new value needs far more eviction than one command may do. Writers wait for it, whichever shard owns their
/// keys, and none is refused.
#[test]
fn large_values_in_place_of_small_ones_stay_within_the_limit() {
    const SMALL: usize = 100_000;
    const LARGE_BYTES: usize = 500_000;
    const WRITERS: usize = 3;
    // Each writer's request buffer, plus the value built from it.
    const SENT_BYTES: u64 = 2 * (WRITERS * LARGE_BYTES) as u64;
    for shards in ["1", "4"] {
        let server = Server::basalt(&["--shards", shards, "--maxmemory-policy", "allkeys-lru"]);
        let mut conn = server.conn();
        let limit = info_number(&mut conn, "used_memory") + ROOM_BYTES;
        conn.ok(&format!("CONFIG SET maxmemory {limit}"));
        let small = "v".repeat(100);
        assert_eq!(pipeline(&mut conn, (0..SMALL).map(|i| command(["SET", &format!("small:{i}"), &small]))), 0);
        let write = |writer: usize, mut conn: Conn| {
            let value = "v".repeat(LARGE_BYTES);
            let last = (LARGE_BYTES - 1).to_string();
            let sent = (0..50).map(|i| command(["SET", &format!("sent:{writer}:{i}"), &value]));
            // These create large values from tiny requests.
            let made = (0..150).map(|i| command(["SETRANGE", &format!("made:{writer}:{i}"), &last, "v"]));
            pipeline(&mut conn, made) + pipeline(&mut conn, sent)
        };
        let mut most = 0;
        std::thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| (writer, server.conn()))
                .map(|(w, c)| scope.spawn(move || write(w, c)))
                .collect();
            while writers.iter().any(|writer| !writer.is_finished()) {
                // The input of writers that wait is held for clients, and has its own budget.
                let info = conn.cmd("INFO memory").text();
                let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
                let (used, held) = (field("used_memory:").unwrap(), field("mem_not_counted_for_evict:").unwrap());
                assert!(used < limit + 24 * MIB, "{} MiB above the limit", (used - limit) / MIB);
                most = most.max(used.saturating_sub(held));
            }
            for writer in writers {
                assert_eq!(writer.join().unwrap(), 0, "no write is refused");
            }
        });
        println!("{shards} shards: {} KiB above the limit at most", most.saturating_sub(limit) / 1024);
        // Each shard may be in the middle of other shards' commands.
        let at_work = shards.parse::<u64>().unwrap() * (MIB + LARGE_BYTES as u64);
        assert!(most <= limit + OVERSHOOT_BYTES + SENT_BYTES + at_work, "{} MiB above the limit", (most - limit) / MIB);
        // Eviction must finish even without further writes.
        wait_until("used memory is below the limit", || info_number(&mut conn, "used_memory") <= limit + MIB / 4);
    }
}

/// A pause stops eviction while commands from another shard are waiting for it. Reads must not queue up after those
/// commands.
#[test]
fn a_pause_while_memory_is_full_holds_up_no_reads() {
    const SMALL: usize = 100_000;
    const PAUSE_MS: u64 = 600_000;
    // Many samples make eviction slow, so the pause begins in the middle of it.
    let policy = "--maxmemory-policy allkeys-lru --maxmemory-samples 64";
    let args: Vec<&str> = ["--shards", "2"].into_iter().chain(policy.split(' ')).collect();
    let server = Server::basalt(&args);
    let mut conn = server.conn();
    let small = "v".repeat(100);
    assert_eq!(pipeline(&mut conn, (0..SMALL).map(|i| command(["SET", &format!("small:{i}"), &small]))), 0);
    let limit = data_bytes(&mut conn) - 8 * MIB;
    // The clients are spread over both shards.
    let (mut writers, readers): (Vec<Conn>, Vec<Conn>) = (0..8).map(|_| (server.conn(), server.conn())).unzip();
    let mut made = Vec::new();
    (0..1000).for_each(|i| encode_into(&mut made, &["SETRANGE", &format!("{{a}}{i}"), "200000", "v"]));
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    for writer in &mut writers {
        writer.send_raw(&made).unwrap();
    }
    conn.ok(&format!("CLIENT PAUSE {PAUSE_MS} WRITE"));
    for mut reader in readers {
        assert!(reader.cmd("GET {a}none").is_nil());
    }
}

#[test]
fn deleting_everything_gives_the_memory_back() {
    for flush in ["FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB"] {
        let server = Server::basalt(&["--shards", "2"]);
        let mut conn = server.conn();
        let (before, used) = (server.rss(), info_number(&mut conn, "used_memory"));
        assert_eq!(fill(&mut conn, "fill", 100_000), 0);
        assert!(server.rss() > before + 90 * MIB);
        assert!(info_number(&mut conn, "used_memory") > used + 90 * MIB);
        conn.ok(flush);
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
        wait_until("used memory is back", || info_number(&mut conn, "used_memory") < used + 2 * MIB);
        wait_until("resident memory is back", || {
            conn.cmd("PING");
            server.rss() < before + 40 * MIB
        });
        wait_until("nothing waits to be freed", || info_number(&mut conn, "lazyfree_pending_objects") == 0);
        assert_eq!(info_number(&mut conn, "lazyfreed_objects"), 100_000);
    }
}

/// Every tenth key survives, with mixed sizes, so deletion alone frees almost no pages.
#[test]
fn a_few_surviving_keys_pin_little_memory() {
    const KEYS: usize = 30_000;
    const SIZES: [usize; 5] = [100, 700, 3000, 9000, 17_000];
    for shards in ["1", "3"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        let text = "v".repeat(SIZES[4]);
        let value = |i: usize| &text[..SIZES[i * 7 / 10 % 5]];
        assert_eq!(pipeline(&mut conn, (0..KEYS).map(|i| command(["SET", &format!("k:{i}"), value(i)]))), 0);
        let full = server.rss();
        assert!(full > 150 * MIB);
        pipeline(&mut conn, (0..KEYS).filter(|i| i % 10 != 0).map(|i| command(["DEL", &format!("k:{i}")])));
        // Most of the remainder is the process's baseline.
        wait_until("most of the memory is given back", || server.rss() < full / 2);
        for i in (0..KEYS).step_by(10) {
            assert_eq!(conn.cmd(&format!("GET k:{i}")).text(), value(i));
        }
    }
}

#[test]
fn expired_fields_are_counted() {
    let server = Server::basalt(&["--shards", "2"]);
    let mut conn = server.conn();
    for key in 0..10 {
        conn.cmd(&format!("HSET h:{key} a 1 b 2 c 3"));
        conn.cmd(&format!("HPEXPIRE h:{key} 1 FIELDS 2 a b"));
    }
    wait_until("they have expired", || info_number(&mut conn, "expired_subkeys") == 20);
    assert_eq!(info_number(&mut conn, "expired_keys"), 0);
}

/// Many programs look at the first page only.
#[test]
fn scan_shows_a_small_data_set_in_one_page() {
    for shards in ["1", "2", "4"] {
        let server = Server::basalt(&["--shards", shards, "--enable-debug-command", "yes"]);
        let mut conn = server.conn();
        let page = |conn: &mut Conn, options: &str| {
            let reply = conn.cmd(&format!("SCAN 0 {options}")).items();
            let mut keys: Vec<String> = reply[1].items().iter().map(Reply::text).collect();
            keys.sort();
            (reply[0].text(), keys)
        };
        assert_eq!(page(&mut conn, ""), ("0".into(), vec![]), "{shards} shards");
        let keys: Vec<String> = (0..9).map(|i| format!("key:{i}")).collect();
        for key in &keys {
            conn.ok(&format!("SET {key} v"));
        }
        assert_eq!(page(&mut conn, ""), ("0".into(), keys.clone()), "{shards} shards");
        assert_eq!(page(&mut conn, "TYPE STRING MATCH key:[34]").1, keys[3..5]);
        assert_eq!(page(&mut conn, "TYPE list"), ("0".into(), vec![]));
        assert_eq!(page(&mut conn, "TYPE nonsense"), ("0".into(), vec![]));
        assert_eq!(page(&mut conn, "TYPE vectorset TYPE string").1, keys);
        let (next, some) = page(&mut conn, "COUNT 4");
        assert!(next != "0" && some.len() == 4, "{next} {some:?}");
        // SCAN removes the expired keys that it visits.
        conn.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        for key in &keys[1..] {
            assert_eq!(conn.cmd(&format!("PEXPIRE {key} 5")), Reply::Int(1));
        }
        wait_until("they have expired", || page(&mut conn, "").1 == keys[..1]);
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(1));
    }
}

/// A key that exists for a whole iteration is returned at least once, while another client makes the tables grow and
/// shrink.
#[test]
fn scan_returns_all_stable_keys_under_churn() {
    let (stable_keys, churn_keys): (usize, usize) = sized((1500, 9000), (5000, 30_000));
    for shards in ["1", "2"] {
        let server = Server::basalt(&["--shards", shards]);
        let mut conn = server.conn();
        pipeline(&mut conn, (0..stable_keys).map(|i| command(["SET", &format!("stable:{i}"), "v"])));
        let stop = Arc::new(AtomicBool::new(false));
        let churn = {
            let (stop, mut other) = (stop.clone(), server.conn());
            std::thread::spawn(move || {
                let mut rounds = 0;
                while !stop.load(Ordering::Relaxed) {
                    pipeline(
                        &mut other,
                        (0..churn_keys).map(|i| command(["SET", &format!("churn:{rounds}:{i}"), "v"])),
                    );
                    pipeline(&mut other, (0..churn_keys).map(|i| command(["DEL", &format!("churn:{rounds}:{i}")])));
                    rounds += 1;
                }
                rounds
            })
        };
        for (count, pattern) in [("10", "*"), ("100", "stable:*"), ("1", "stable:1*"), ("1000", "*"), ("50", "*")] {
            let mut seen = HashSet::new();
            let mut cursor = "0".to_owned();
            loop {
                let reply = conn.argv(&["SCAN", &cursor, "COUNT", count, "MATCH", pattern]).items();
                seen.extend(reply[1].items().iter().map(Reply::text));
                cursor = reply[0].text();
                if cursor == "0" {
                    break;
                }
            }
            let expected = (0..stable_keys)
                .map(|i| format!("stable:{i}"))
                .filter(|k| pattern != "stable:1*" || k.starts_with("stable:1"));
            let missing: Vec<String> = expected.filter(|k| !seen.contains(k)).collect();
            assert!(
                missing.is_empty(),
                "COUNT {count} MATCH {pattern}: {} missing, as {:?}",
                missing.len(),
                missing[0]
            );
            assert!(pattern == "*" || seen.iter().all(|k| k.starts_with("stable:")));
        }
        stop.store(true, Ordering::Relaxed);
        println!("{} rounds of churn", churn.join().unwrap());
    }
}
