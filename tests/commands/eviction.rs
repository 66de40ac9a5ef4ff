//! Black-box tests of which keys a node evicts: the coldest of all shards, and those that the adaptive and LRM policies
//! choose. `expiry_memory.rs` tests the limit itself and Redis's older policies.

use crate::common::conn::{Conn, encode_into};
use crate::common::{Server, info_number, shard_of, wait_until, wait_until_data_fits};

const SHARDS: usize = 3;
const VALUE_BYTES: usize = 2000;
/// The number of values that fit.
const ROOM_KEYS: usize = 2000;
const HOT_KEYS: usize = 200;

fn start(policy: &str) -> (Server, Conn) {
    let shards = SHARDS.to_string();
    let args = ["--shards", &shards, "--shards-active", &shards, "--maxmemory-policy", policy];
    // Without decay, the turn of a minute does not cool the hot keys.
    let server = Server::basalt(&[&args[..], &["--lfu-decay-time", "0", "--enable-debug-command", "yes"]].concat());
    let conn = server.conn();
    (server, conn)
}

fn limited(policy: &str) -> (Server, Conn) {
    let (server, mut conn) = start(policy);
    let limit = info_number(&mut conn, "used_memory") + (ROOM_KEYS * 2048) as u64;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    (server, conn)
}

/// Returns keys that belong to one shard, or to all.
fn keys(prefix: &str, count: usize, shard: Option<usize>) -> Vec<String> {
    let all = (0..).map(|n| format!("{prefix}:{n}"));
    all.filter(|key| shard.is_none_or(|shard| shard_of(key.as_bytes(), SHARDS) == shard)).take(count).collect()
}

/// Runs commands in one pipeline. None may fail.
fn run(conn: &mut Conn, commands: &[Vec<&str>]) {
    let mut bytes = Vec::new();
    commands.iter().for_each(|args| encode_into(&mut bytes, args));
    conn.send_raw(&bytes).unwrap();
    for args in commands {
        let reply = conn.read().unwrap();
        assert!(!reply.is_error(), "{}: {reply:?}", args[0]);
    }
}

/// The ways in which a write reaches its shard.
#[derive(Clone, Copy, Debug)]
enum Path {
    Single,
    Block,
    Script,
    Sequenced,
}

fn write(conn: &mut Conn, keys: &[String], path: Path) {
    const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'EX', 9999) end";
    let value = "v".repeat(VALUE_BYTES);
    for keys in keys.chunks(20) {
        let (count, keys) = (keys.len().to_string(), keys.iter().map(String::as_str));
        let sets = keys.clone().map(|key| vec!["SET", key, &value, "EX", "9999"]);
        let commands: Vec<Vec<&str>> = match path {
            Path::Single => sets.collect(),
            Path::Block => [vec!["MULTI"]].into_iter().chain(sets).chain([vec!["EXEC"]]).collect(),
            Path::Script => vec![["EVAL", SCRIPT, &count].into_iter().chain(keys).chain([value.as_str()]).collect()],
            Path::Sequenced => vec![["MSET"].into_iter().chain(keys.flat_map(|key| [key, &value])).collect()],
        };
        run(conn, &commands);
    }
}

/// Runs a command with all the keys as its arguments, and returns its integer reply.
fn count(conn: &mut Conn, command: &str, keys: &[String]) -> usize {
    conn.argv(&[&[command.to_owned()], keys].concat()).int() as usize
}

fn heat(conn: &mut Conn, keys: &[String]) {
    (0..30).for_each(|_| _ = count(conn, "TOUCH", keys));
}

/// The client's shard holds only hot keys in one of the rounds, whichever shard that is.
#[test]
fn a_shard_with_only_hot_keys_keeps_them() {
    let cases = [
        ("allkeys-lfu", Path::Block),
        ("volatile-lfu", Path::Script),
        ("allkeys-adaptive", Path::Sequenced),
        ("volatile-adaptive", Path::Single),
    ];
    for (policy, path) in cases {
        let (_server, mut conn) = limited(policy);
        for hot_shard in 0..SHARDS {
            conn.ok("FLUSHALL");
            let hot = keys("hot", HOT_KEYS, Some(hot_shard));
            write(&mut conn, &hot, path);
            heat(&mut conn, &hot);
            let mut cold = keys(&format!("cold{hot_shard}"), ROOM_KEYS * 5 / 2, None);
            cold.retain(|key| shard_of(key.as_bytes(), SHARDS) != hot_shard);
            for part in cold.chunks(200) {
                write(&mut conn, part, path);
                // A command on the hot shard finds memory full.
                conn.cmd(&format!("GET {}", hot[0]));
            }
            let left = count(&mut conn, "EXISTS", &hot);
            assert!(left >= HOT_KEYS * 98 / 100, "{left} hot keys are left on shard {hot_shard}: {policy}, {path:?}");
        }
    }
}

#[test]
fn a_shard_without_writes_gives_up_its_colder_keys() {
    for policy in ["allkeys-lru", "volatile-ttl", "allkeys-adaptive"] {
        let (_server, mut conn) = limited(policy);
        let (old, new) = (keys("old", ROOM_KEYS * 3 / 4, Some(1)), keys("new", ROOM_KEYS * 3 / 4, Some(2)));
        write(&mut conn, &old[..1], Path::Single);
        let dump = conn.cmd(&format!("DUMP {}", old[0])).bytes();
        for key in &old {
            let words: [&[u8]; 7] = [b"RESTORE", key.as_bytes(), b"999000", &dump, b"REPLACE", b"IDLETIME", b"999"];
            assert!(!conn.argv(&words).is_error());
        }
        write(&mut conn, &new, Path::Single);
        let left = count(&mut conn, "EXISTS", &new);
        assert!(left >= new.len() * 9 / 10, "{left} of {} new keys are left under {policy}", new.len());
    }
}

#[test]
fn equally_cold_shards_lose_equal_shares() {
    let (_server, mut conn) = limited("allkeys-random");
    let held = [keys("few", ROOM_KEYS / 4, Some(0)), keys("many", ROOM_KEYS / 2, Some(1))];
    held.iter().for_each(|keys| write(&mut conn, keys, Path::Single));
    write(&mut conn, &keys("new", ROOM_KEYS, Some(2)), Path::Block);
    // Random eviction of three quarters of the room spares a little less than half of any group.
    for keys in held {
        let percent = count(&mut conn, "EXISTS", &keys) * 100 / keys.len();
        assert!((30..60).contains(&percent), "{percent}% of {} keys are left", keys.len());
    }
}

#[test]
fn the_adaptive_policy_survives_changes_to_a_full_node() {
    let (_server, mut conn) = limited("allkeys-lru");
    let hot = keys("hot", HOT_KEYS, None);
    write(&mut conn, &keys("first", ROOM_KEYS, None), Path::Single);
    conn.ok("CONFIG SET maxmemory-policy allkeys-adaptive");
    write(&mut conn, &hot, Path::Single);
    heat(&mut conn, &hot);
    let limit = info_number(&mut conn, "maxmemory");
    let lower = format!("CONFIG SET maxmemory {}", limit - (ROOM_KEYS * VALUE_BYTES / 2) as u64);
    for (round, change) in ["SWAPDB 0 1", &lower, "CONFIG SET shards-active 1", "SWAPDB 0 1"].into_iter().enumerate() {
        conn.ok(change);
        write(&mut conn, &keys(&format!("scan{round}"), ROOM_KEYS, None), Path::Single);
    }
    let left = count(&mut conn, "EXISTS", &hot);
    assert!(left >= HOT_KEYS * 9 / 10, "{left} hot keys are left");
    conn.ok("CONFIG SET maxmemory-policy allkeys-lfu");
    write(&mut conn, &keys("last", ROOM_KEYS, None), Path::Single);
    let limit = info_number(&mut conn, "maxmemory");
    wait_until_data_fits(&mut conn, limit);
}

#[test]
fn the_adaptive_policy_reports_and_restores_a_frequency() {
    let (_server, mut conn) = start("allkeys-adaptive");
    conn.ok("SET k v");
    assert_eq!(conn.cmd("OBJECT FREQ k").int(), 5);
    assert!(conn.cmd("OBJECT IDLETIME k").is_error());
    let dump = conn.cmd("DUMP k").bytes();
    for (option, given, frequency) in [("IDLETIME", "100", 5), ("FREQ", "0", 5), ("FREQ", "255", 22), ("FREQ", "9", 9)]
    {
        let words: [&[u8]; 7] = [b"RESTORE", b"k", b"0", &dump, b"REPLACE", option.as_bytes(), given.as_bytes()];
        assert!(!conn.argv(&words).is_error());
        assert_eq!(conn.cmd("OBJECT FREQ k").int(), frequency, "{option} {given}");
    }
    conn.ok("DEBUG RELOAD");
    assert_eq!(conn.cmd("OBJECT FREQ k").int(), 9);
}

/// The expectations are those of Redis 8.8.
#[test]
fn lrm_counts_modifications_only() {
    const STREAM: &str = "XADD k 1-1 a 1;XADD k 2-1 a 1;XGROUP CREATE k g 0;XREADGROUP GROUP g c COUNT 1 STREAMS k >";
    // The commands that create the key, those that modify it, and those that do not.
    let cases = [
        ("SET k 1", "SET k 1;INCR k;APPEND k x;SETBIT k 0 1;EXPIRE k 99", "GET k;TOUCH k;SET k 2 NX;PERSIST k"),
        ("RPUSH k a b", "LPUSH k x;LPOP k;LSET k 0 x;LMOVE k other LEFT LEFT", "LRANGE k 0 1;LREM k 0 x"),
        ("HSET k a 1 b 2", "HSET k a 1;HDEL k a;HEXPIRE k 99 FIELDS 1 a", "HGET k a;HSETNX k a 2;HDEL k x"),
        ("SADD k a b", "SADD k x;SPOP k;SMOVE k other a", "SADD k a;SREM k x;SUNIONSTORE other k"),
        ("ZADD k 1 a 2 b", "ZADD k 3 a;ZPOPMIN k", "ZADD k 1 a;ZREM k x;ZSCORE k a"),
        (STREAM, "XADD k * a 1;XDEL k 1-1;XSETID k 9-9;XACK k g 1-1;XCLAIM k g c 0 1-1", "XACK k g 9-9;XLEN k"),
        (STREAM, "XGROUP SETID k g 0;XGROUP CREATECONSUMER k g d;XREADGROUP GROUP g c STREAMS k >", "XDEL k 9-9"),
    ];
    let (_server, mut conn) = start("allkeys-lrm");
    for (setup, modifying, others) in cases {
        conn.ok("FLUSHALL");
        setup.split(';').for_each(|command| assert!(!conn.cmd(command).is_error()));
        let dump = conn.cmd("DUMP k").bytes();
        let commands = modifying.split(';').map(|command| (command, true));
        for (command, modifies) in commands.chain(others.split(';').map(|command| (command, false))) {
            let words: [&[u8]; 7] = [b"RESTORE", b"k", b"0", &dump, b"REPLACE", b"IDLETIME", b"1000"];
            assert!(!conn.argv(&words).is_error());
            let reply = conn.cmd(command);
            assert!(!reply.is_error(), "{command}: {reply:?}");
            assert_eq!(conn.cmd("OBJECT IDLETIME k").int() < 1000, modifies, "{command}");
        }
    }
}

#[test]
fn an_excess_is_evicted_without_a_command_on_keys() {
    const NAME_BYTES: usize = ROOM_KEYS * VALUE_BYTES / 2;
    let (_server, mut conn) = limited("allkeys-lru");
    let stored = keys("key", ROOM_KEYS * 3 / 4, None);
    write(&mut conn, &stored, Path::Single);
    assert_eq!(conn.argv(&["CLIENT", "SETNAME", &"n".repeat(NAME_BYTES)]).text(), "OK");
    wait_until("keys have made room for the name", || conn.cmd("DBSIZE").int() < ROOM_KEYS as i64 * 5 / 8);
}
