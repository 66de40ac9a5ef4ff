//! Black-box tests of `value-compression`: clients, files and replicas see no difference, and the memory is saved.

use crate::common::conn::{Conn, Reply, encode_into};
use crate::common::{Kind, Node, Rng, config, data_bytes, info_number, seed, wait_until};

const ON: (&str, &str) = ("value-compression", "lz4");
const MIB: u64 = 1 << 20;

/// Returns JSON that LZ4 shrinks to about a third.
fn json(rng: &mut Rng, length: usize) -> Vec<u8> {
    let mut text = Vec::new();
    while text.len() < length {
        let (id, state) = (rng.below(1 << 20), rng.pick(&["active", "blocked", "invited"]));
        text.extend(format!(r#"{{"id":{id},"state":"{state}","role":"user"}},"#).bytes());
    }
    text.truncate(length);
    text
}

/// Returns values of 2 to 8 KB.
fn documents() -> Vec<Vec<u8>> {
    let mut rng = Rng::new(1);
    (0..61).map(|n| json(&mut rng, 2000 + 100 * n)).collect()
}

/// Runs a command for each of the keys `0..keys` in pipelines, and returns the replies.
pub(crate) fn for_keys(conn: &mut Conn, keys: usize, command: impl Fn(usize, &mut Vec<u8>)) -> Vec<Reply> {
    let mut replies = Vec::new();
    for first in (0..keys).step_by(20) {
        let (mut bytes, batch) = (Vec::new(), first..keys.min(first + 20));
        batch.clone().for_each(|n| command(n, &mut bytes));
        conn.send_raw(&bytes).unwrap();
        replies.extend(batch.map(|_| conn.read().unwrap()));
    }
    replies
}

/// Sets the keys `0..keys` to the [`documents`], and returns how many were accepted.
fn fill(conn: &mut Conn, keys: usize) -> usize {
    let values = documents();
    let set = |n: usize, out: &mut Vec<u8>| {
        encode_into(out, &[b"SET".as_slice(), n.to_string().as_bytes(), &values[n % values.len()]])
    };
    for_keys(conn, keys, set).iter().filter(|reply| !reply.is_error()).count()
}

/// Reads each key `times` times in a row, and checks the values that exist.
fn read_all(conn: &mut Conn, keys: usize, times: usize) {
    let values = documents();
    let replies = for_keys(conn, keys * times, |n, out| encode_into(out, &["GET", &(n / times).to_string()]));
    for (n, reply) in replies.iter().enumerate() {
        assert!(reply.is_nil() || reply.bytes() == values[n / times % values.len()], "key {}", n / times);
    }
}

/// Sets `maxmemory` to leave this much room.
fn limit(conn: &mut Conn, room: u64) -> u64 {
    let limit = data_bytes(conn) + room;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    limit
}

pub(crate) fn random_command(rng: &mut Rng) -> Vec<Vec<u8>> {
    #[rustfmt::skip]
    const COMMANDS: &[&str] = &[
        "SET K V", "SET K V", "SET K V", "SET K V", "SET K V PXAT 99999999999999", "SET K V KEEPTTL GET",
        "SET K V IFNE V", "MSET K V K V", "MSETNX K V K V", "GETSET K V", "GET K", "GET K", "GET K", "MGET K K K",
        "GETDEL K", "GETEX K PXAT 88888888888888", "PERSIST K", "PEXPIRETIME K", "STRLEN K", "GETRANGE K N N",
        "GETRANGE K N -1", "GETRANGE K -N -N", "APPEND K V", "SETRANGE K N V", "SETRANGE K N x", "SETBIT K N 1",
        "GETBIT K N", "BITCOUNT K N -N", "BITPOS K 1 N", "BITFIELD K INCRBY u8 N 3", "BITFIELD_RO K GET i32 N",
        "BITOP XOR K K K", "INCR K", "INCRBYFLOAT K 1", "DIGEST K", "DELIFEQ K V", "LCS K short LEN", "COPY K K REPLACE",
        "RENAME K K", "MOVE K 1", "SWAPDB 0 1", "DUMP K", "TYPE K", "OBJECT ENCODING K", "LPUSH K x", "ZUNION 1 K",
        "PFADD h N N", "PFDEBUG TODENSE h", "PFCOUNT h", "PFCOUNT h K", "PFMERGE K h", "COPY h K REPLACE",
        "SORT names BY k* ALPHA GET k*", "DEBUG DIGEST-VALUE K",
        "EVAL return{redis.call('GET',KEYS[1]),redis.call('STRLEN',KEYS[2])} 2 K K",
        // The second key is not declared, so the script may be rolled back and run again.
        "EVAL redis.call('APPEND',KEYS[1],'x')return(redis.call('GETSET',ARGV[1],ARGV[2])) 1 K K V",
    ];
    let number = |rng: &mut Rng| {
        let bound = rng.pick(&[100, 5000, 5000, 140_000]);
        rng.below(bound)
    };
    let line = rng.pick(COMMANDS);
    let word = |word: &str| match word {
        "K" => format!("k{}", rng.below(8)).into_bytes(),
        "N" => number(rng).to_string().into_bytes(),
        "-N" => format!("-{}", 1 + number(rng)).into_bytes(),
        "V" => {
            let length = number(rng);
            if rng.chance(6) { rng.bytes(length) } else { json(rng, length) }
        }
        _ => word.as_bytes().to_vec(),
    };
    line.split(' ').map(word).collect()
}

#[test]
fn random_commands_get_the_same_replies_as_without_compression() {
    let mut rng = Rng::new(seed());
    let (plain, node) = (Node::start(Kind::Basalt(1), &[]), Node::start(Kind::Basalt(3), &[ON]));
    let replica = Node::start(Kind::Basalt(2), &[ON]);
    replica.replicate(node.port);
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    for line in ["SET short state", "RPUSH names 0 1 2 3"] {
        assert_eq!(conn.ok(line), expected.ok(line));
    }
    let mut compressed = 0;
    for round in 0..40 {
        conn.ok(&format!("CONFIG SET value-compression {}", if round % 5 == 3 { "no" } else { "lz4" }));
        if round % 8 == 7 {
            conn.ok(&format!("CONFIG SET shards-active {}", 1 + rng.below(3)));
        }
        for _ in 0..60 {
            let command = random_command(&mut rng);
            let shown: Vec<_> =
                command.iter().map(|word| String::from_utf8_lossy(&word[..word.len().min(30)])).collect();
            assert!(conn.argv(&command) == expected.argv(&command), "{shown:?}");
        }
        assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
        compressed += info_number(&mut conn, "compressed_values");
    }
    assert!(compressed > 20, "only {compressed} values were seen compressed");
    wait_until("the replica is equal", || replica.conn().cmd("DEBUG DIGEST") == expected.ok("DEBUG DIGEST"));
    conn.ok("FLUSHALL");
    for field in ["compressed_values", "compressed_values_bytes", "compression_saved_bytes"] {
        wait_until("the totals return to zero", || info_number(&mut conn, field) == 0);
    }
}

#[test]
fn existing_values_are_compressed_and_info_shows_the_saving() {
    const KEYS: usize = 610;
    let node = Node::start(Kind::Basalt(2), &[]);
    let mut conn = node.conn();
    assert_eq!(config(&mut conn, "value-compression"), "no");
    fill(&mut conn, KEYS);
    let (used, usage) = (data_bytes(&mut conn), conn.ok("MEMORY USAGE 60").int());
    assert_eq!(info_number(&mut conn, "compressed_values"), 0);
    node.set("value-compression", "LZ4");
    wait_until("all are compressed", || info_number(&mut conn, "compressed_values") == KEYS as u64);
    let saved = info_number(&mut conn, "compression_saved_bytes");
    assert_eq!(saved + info_number(&mut conn, "compressed_values_bytes"), KEYS as u64 * 5000);
    assert!(data_bytes(&mut conn) < used - saved / 2);
    assert!((usage / 8..usage / 2).contains(&conn.ok("MEMORY USAGE 60").int()));
    assert_eq!(conn.ok("OBJECT ENCODING 60").text(), "raw");
    for off in ["off", "none", "no"] {
        node.set("value-compression", off);
        conn.ok(&format!("COPY 60 {off}"));
        assert!(conn.ok(&format!("MEMORY USAGE {off}")).int() > 8000);
    }
    assert!(conn.cmd("CONFIG SET value-compression zstd").is_error());
    read_all(&mut conn, KEYS, 1);
}

#[test]
fn a_full_cache_holds_more_keys_and_reads_do_not_inflate_it() {
    const KEYS: usize = 4000;
    for (shards, policy) in [(1, "allkeys-lru"), (4, "allkeys-adaptive"), (2, "noeviction")] {
        let node = Node::start(Kind::Basalt(shards), &[ON, ("maxmemory-policy", policy)]);
        let mut conn = node.conn();
        fill(&mut conn, 200);
        read_all(&mut conn, 200, 1);
        conn.ok("FLUSHALL SYNC");
        let maxmemory = limit(&mut conn, 4 * MIB);
        fill(&mut conn, KEYS);
        let (held, stored) = (conn.ok("DBSIZE").int(), info_number(&mut conn, "compressed_values_bytes"));
        assert!(held < KEYS as i64 && held as u64 * 5000 > 8 * MIB && stored > 3 * MIB, "{held} keys, {stored} bytes");
        read_all(&mut conn, KEYS, 1);
        // The cache is at its limit, so keys may be evicted between two queries.
        wait_until("both counts are of the same keys", || {
            let (keys, compressed) = (conn.ok("DBSIZE").int(), info_number(&mut conn, "compressed_values"));
            let is_steady = conn.ok("DBSIZE").int() == keys;
            assert!(!is_steady || compressed == keys as u64, "{compressed} of {keys} keys are compressed");
            is_steady
        });
        read_all(&mut conn, KEYS / 4, 5);
        let (left, compressed) = (conn.ok("DBSIZE").int(), info_number(&mut conn, "compressed_values"));
        assert!(left > held * 3 / 4, "{policy}: {left} of {held} keys are left");
        assert!(data_bytes(&mut conn) < maxmemory + MIB);
        assert_eq!(compressed == left as u64, policy == "noeviction", "{policy}: {compressed} of {left}");
    }
}

#[test]
fn files_and_full_syncs_are_loaded_without_the_uncompressed_size() {
    const KEYS: usize = 1000;
    const LARGE_KEYS: usize = 30;
    let mut node = Node::start(Kind::Basalt(2), &[ON]);
    let mut conn = node.conn();
    fill(&mut conn, KEYS);
    for n in 0..LARGE_KEYS {
        conn.argv(&[b"SET".as_slice(), format!("large:{n}").as_bytes(), &vec![n as u8; MIB as usize]]);
    }
    let all = (KEYS + LARGE_KEYS) as u64;
    wait_until("the large values are compressed", || info_number(&mut conn, "compressed_values") == all);
    let digest = conn.ok("DEBUG DIGEST");
    let (replica, redis) = (Node::start(Kind::Basalt(3), &[ON]), Node::start(Kind::Redis, &[]));
    for replica in [&replica, &redis] {
        replica.replicate(node.port);
        wait_until("the replica follows", || replica.info().link_up());
        assert_eq!(replica.conn().ok("DEBUG DIGEST"), digest);
        replica.promote();
    }
    conn.ok("SAVE");
    assert_eq!(info_number(&mut conn, "compressed_values"), all);
    node.kill();
    node.restart();
    wait_until("the file is loaded", || node.conn().cmd("DEBUG DIGEST") == digest);
    for node in [&node, &replica] {
        assert_eq!(node.info().number("compressed_values"), all as i64);
        assert!(node.info().number("used_memory_peak") < 30 * MIB as i64, "{}", node.info().text("used_memory_peak"));
    }
}

#[test]
fn the_append_only_file_and_migrate_carry_the_original_bytes() {
    const KEYS: usize = 100;
    let mut node = Node::start(Kind::Basalt(2), &[ON, ("appendonly", "yes"), ("appendfsync", "always")]);
    let mut conn = node.conn();
    fill(&mut conn, KEYS / 2);
    conn.ok("BGREWRITEAOF");
    fill(&mut conn, KEYS);
    let digest = conn.ok("DEBUG DIGEST");
    wait_until("the rewrite has ended", || node.info().number("aof_rewrite_in_progress") == 0);
    node.kill();
    node.restart();
    wait_until("the file is loaded", || node.conn().cmd("DEBUG DIGEST") == digest);
    assert_eq!(node.info().number("compressed_values"), KEYS as i64);
    let (mut conn, redis) = (node.conn(), Node::start(Kind::Redis, &[]));
    for key in 0..KEYS {
        conn.ok(&format!("MIGRATE 127.0.0.1 {} {key} 0 60000 COPY", redis.port));
    }
    assert_eq!(redis.conn().ok("DEBUG DIGEST"), digest);
}
