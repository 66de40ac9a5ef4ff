//! A cache whose SSD tier is full, or cannot take its values: each shortage evicts only what relieves it.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use crate::commands::compression::for_keys;
use crate::commands::tier::{KEYS, LRU, MAXMEMORY, count_lost, filled, is_cold, set, start, value};
use crate::common::conn::{Conn, Reply, encode_into};
use crate::common::{Kind, Node, Rng, data_bytes, info_number, wait_for_tier_writes, wait_until};

fn live_percent(conn: &mut Conn) -> u64 {
    100 * info_number(conn, "tier_values_bytes") / info_number(conn, "tier_size_bytes")
}

fn count_present(conn: &mut Conn, keys: impl Iterator<Item = String>) -> usize {
    conn.argv(&Vec::from_iter(["EXISTS".to_owned()].into_iter().chain(keys))).int() as usize
}

#[test]
fn values_that_cannot_be_spilled_displace_no_cold_keys() {
    for (shards, faults, command) in [(1, "0 0 0", "RPUSH"), (3, "0 0 0", "RPUSH"), (2, "0 0 1", "SET")] {
        let (_node, mut conn) = filled(shards, &[LRU]);
        conn.ok(&format!("DEBUG TIER-FAULTS {faults}"));
        let cold = info_number(&mut conn, "tier_values");
        for key in 0..100 {
            assert!(!conn.argv(&[command, &format!("large{key}"), &"v".repeat(200_000)]).is_error());
        }
        let left = info_number(&mut conn, "tier_values");
        assert!(info_number(&mut conn, "evicted_keys") > 0 && left > cold * 9 / 10, "{command}: {left} of {cold}");
    }
}

#[test]
fn unread_cold_keys_give_way_to_small_values_that_are_in_use() {
    for (shards, policy) in [(1, "allkeys-lru"), (3, "allkeys-lru"), (2, "allkeys-adaptive")] {
        let node = start(shards, &[("maxmemory-policy", policy)]);
        let mut conn = node.conn();
        for_keys(&mut conn, 60_000, |key, out| encode_into(out, &["SET", &format!("old{key}"), &"v".repeat(600)]));
        // These values are too short for the tier, and fit into the memory only without most of the cold keys.
        let hot = |key: usize| format!("hot{key}");
        wait_until(&format!("{policy} keeps the keys in use"), || {
            let replies = for_keys(&mut conn, 13_000, |key, out| {
                encode_into(out, &["SET", &hot(key), &"v".repeat(400), "NX", "GET"]);
            });
            replies.iter().filter(|reply| reply.is_nil()).count() < 13_000 / 20
        });
    }
}

#[test]
fn cold_keys_are_evicted_when_their_names_fill_the_memory() {
    let node = start(2, &[("maxmemory-policy", "allkeys-lfu")]);
    let mut conn = node.conn();
    let hot = || (0..200).map(|key| format!("hot{key}"));
    for key in hot() {
        for_keys(&mut conn, 50, |_, out| encode_into(out, &["INCR", &key]));
    }
    let replies = for_keys(&mut conn, 12_000, |key, out| {
        encode_into(out, &[b"SET".to_vec(), format!("{key:01000}").into(), value(key)])
    });
    assert!(!replies.iter().any(Reply::is_error) && info_number(&mut conn, "evicted_keys") > 0);
    assert!(count_present(&mut conn, hot()) > 180);
}

#[test]
fn locks_stay_although_all_other_keys_with_an_expiry_are_cold() {
    let node = start(1, &[("maxmemory-policy", "volatile-ttl")]);
    let mut conn = node.conn();
    for_keys(&mut conn, KEYS, |key, out| encode_into(out, &["SETEX", &key.to_string(), "9000", &"v".repeat(1000)]));
    let locks = || (0..5).map(|key| format!("lock{key}"));
    locks().for_each(|lock| _ = conn.ok(&format!("SET {lock} 1 NX EX 90000")));
    for round in 0.. {
        if info_number(&mut conn, "evicted_keys") > 2000 {
            break;
        }
        let replies =
            for_keys(&mut conn, 100, |key, out| encode_into(out, &["SET", &format!("{round}:{key:0400}"), "v"]));
        assert!(!replies.iter().any(Reply::is_error));
    }
    assert_eq!(count_present(&mut conn, locks()), 5);
}

#[test]
fn a_full_cache_keeps_its_size_promotes_hot_keys_and_fits_into_its_replica() {
    for policy in ["allkeys-lru", "allkeys-random"] {
        let settings = [("tier-size", "32mb"), ("maxmemory-policy", policy)];
        let ((node, mut conn), replica) = (filled(2, &settings), start(2, &settings));
        replica.replicate(node.port);
        wait_until("the link is up", || replica.info().link_up());
        assert_eq!(set(&mut conn, KEYS..3 * KEYS), 0);
        wait_until("the file is three quarters full", || (70..=78).contains(&live_percent(&mut conn)));
        wait_until("the replica has all", || replica.conn().cmd("DEBUG DIGEST") == conn.ok("DEBUG DIGEST"));
        wait_until("the replica fits", || data_bytes(&mut replica.conn()) < MAXMEMORY);
        let is_stored_cold = |key: &usize| conn.ok(&format!("EXISTS {key}")).int() == 1 && is_cold(&mut conn, *key);
        let key = (0..3 * KEYS).rev().find(is_stored_cold).unwrap();
        wait_until("it is promoted", || count_lost(&mut conn, key..key + 1) == 0 && !is_cold(&mut conn, key));
        assert_eq!(info_number(&mut conn, "tier_full"), 0);
    }
}

#[test]
fn a_replica_fits_while_its_save_keeps_overwritten_values_in_the_file() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let replica = start(1, &[("tier-size", "32mb"), ("rdbcompression", "no")]);
    replica.replicate(primary.port);
    wait_until("the link is up", || replica.info().link_up());
    let (mut writer, mut conn) = (primary.conn(), replica.conn());
    // The values fit into the replica once, but not twice.
    let mut write_all = |conn: &mut Conn| {
        for first in (0..7000).step_by(200) {
            assert_eq!(set(&mut writer, first..first + 200), 0);
            wait_until("the replica has the values", || writer.ok("WAIT 1 100").int() == 1);
            let bytes = data_bytes(conn);
            assert!(bytes < MAXMEMORY * 3 / 2, "{bytes} bytes of data at key {first}");
        }
    };
    write_all(&mut conn);
    conn.ok("CONFIG SET rdb-key-save-delay 1000");
    wait_until("the save starts", || !conn.cmd("BGSAVE").is_error());
    write_all(&mut conn);
    conn.ok("CONFIG SET rdb-key-save-delay 0");
    wait_until("the save ends", || info_number(&mut conn, "rdb_bgsave_in_progress") == 0);
    assert!(conn.ok("INFO persistence").text().contains("rdb_last_bgsave_status:ok"));
    assert_eq!(conn.ok("DEBUG DIGEST"), writer.ok("DEBUG DIGEST"));
}

#[test]
fn the_file_evicts_the_coldest_keys_of_any_shard() {
    let node = start(3, &[("tier-size", "32mb"), ("maxmemory-policy", "volatile-ttl")]);
    let mut conn = node.conn();
    // Half of the first keys are permanent, so no extent becomes empty by itself. The later keys share one shard.
    let replies = for_keys(&mut conn, 9000, |key, out| {
        let (name, options) = match key {
            7000.. => (format!("{{new}}{key}"), "EX 90000"),
            _ => (key.to_string(), ["EX 9000", "NX"][key % 2]),
        };
        encode_into(out, &Vec::from_iter(["SET", &name, &"v".repeat(4000)].into_iter().chain(options.split(' '))))
    });
    assert!(!replies.iter().any(Reply::is_error));
    wait_until("the file has room", || live_percent(&mut conn) <= 78);
    assert!((1..2500).contains(&info_number(&mut conn, "evicted_keys")));
    assert!(count_present(&mut conn, (7000..9000).map(|key| format!("{{new}}{key}"))) > 1500);
}

#[test]
fn long_strings_and_hash_tables_survive_reclaiming_edits_and_a_restart() {
    let (plain, mut node) = (Node::start(Kind::Basalt(1), &[]), start(2, &[("tier-collections", "yes")]));
    let (mut expected, mut conn, mut rng) = (plain.conn(), node.conn(), Rng::new(1));
    let noise = rng.bytes(2_000_000);
    for _ in 0..1500 {
        let (key, len) = (rng.below(130), rng.pick(&[4000, 70_000, 200_000, 1_000_000]));
        let text = &noise[rng.below(1_000_000)..][..len];
        let lines: &[&str] = match key % 2 {
            0 => &["SET # $", "SET # $", "GET #", "APPEND # x", "GETRANGE # 65000 140000"],
            _ => &[
                "HSET # f $ n 1",
                "HSET # f $",
                "HMGET # f n",
                "HINCRBY # n 1",
                "OBJECT ENCODING #",
                "COPY # c REPLACE",
            ],
        };
        let line = rng.pick(lines).replace('#', &key.to_string());
        let command = Vec::from_iter(line.split(' ').map(|word| if word == "$" { text } else { word.as_bytes() }));
        assert!(conn.argv(&command) == expected.argv(&command), "{line}");
    }
    let [written, spilled] = ["tier_written_bytes", "tier_spilled_bytes"].map(|name| info_number(&mut conn, name));
    assert!(written > 2 * info_number(&mut conn, "tier_size_bytes") && written < 2 * spilled);
    conn.ok("SAVE");
    node.stop();
    node.restart();
    wait_until("the load", || !node.conn().cmd("DBSIZE").is_error());
    assert_eq!(node.conn().ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
}

#[test]
fn one_save_finds_all_damaged_values() {
    let (node, mut conn) = filled(2, &[LRU]);
    let file = OpenOptions::new().write(true).open(node.server().dir().join("basalt.tier")).unwrap();
    wait_until("the first extents are written", || info_number(&mut conn, "tier_written_bytes") > 30 << 20);
    wait_for_tier_writes(&mut conn);
    (0..20).for_each(|mib| file.write_all_at(b"damage", (mib << 20) + 100).unwrap());
    file.sync_all().unwrap();
    assert!(conn.cmd("SAVE").is_error());
    wait_until("their keys are evicted", || info_number(&mut conn, "evicted_keys") == 20);
    conn.ok("SAVE");
    assert_eq!(count_lost(&mut conn, 0..KEYS), 20);
}
