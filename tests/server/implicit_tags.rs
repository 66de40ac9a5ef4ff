//! Tests `shards-implicit-tags`: where keys live, and that clients, files and replicas do not depend on it.

use crate::common::conn::encode_into;
use crate::common::{
    Conn, Kind, Launch, Node, Reply, Server, free_port, info_field, shard_number, shard_of, slot_of, wait_until,
};

const SHARDS: usize = 3;
const DIRECTIVE: &str = "shards-implicit-tags";
/// A node without patterns writes and routes frames as the releases without implicit tags do.
const SETTINGS: [&str; 3] = ["\"\"", "bull:*: rq:", "bull: user:"];

fn is_basalt() -> bool {
    Server::basalt(&[]).is_basalt_or_skip("implicit tags")
}

fn start(directives: &[(&str, &str)]) -> Node {
    Node::start(Kind::Basalt(SHARDS), directives)
}

fn names(prefixes: &[&str]) -> Vec<String> {
    prefixes.iter().flat_map(|prefix| (0..200).map(move |n| format!("{prefix}{n}"))).collect()
}

fn mixed_keys() -> Vec<String> {
    names(&["bull:mail:", "bull:video:", "bull:mail:{x}", "rq:job:", "user:", "{rq}"])
}

fn fill(conn: &mut Conn, keys: &[String]) {
    conn.ok(&keys.iter().fold("MSET".to_owned(), |line, key| line + " " + key + " v"));
}

/// Asserts that each key is found by its name, and that the database has no others.
#[track_caller]
fn assert_holds(conn: &mut Conn, keys: &[String]) {
    assert_eq!(conn.ok(&format!("EXISTS {}", keys.join(" "))).int(), keys.len() as i64);
    assert_eq!(conn.ok("DBSIZE").int(), keys.len() as i64);
}

/// Asserts that keys with this prefix live on the shard of `tag`, or else on the shards of their slots in Redis.
#[track_caller]
fn assert_placed(conn: &mut Conn, prefix: &str, tag: Option<&str>) {
    let keys = names(&[prefix]);
    conn.ok("FLUSHALL");
    fill(conn, &keys);
    for shard in 0..SHARDS {
        let wanted = keys.iter().filter(|key| shard_of(tag.unwrap_or(key).as_bytes(), SHARDS) == shard).count();
        assert_eq!(shard_number(conn, shard, "keys"), wanted as u64, "{prefix} on shard {shard}");
    }
}

#[test]
fn a_queue_lives_on_one_shard() {
    if !is_basalt() {
        return;
    }
    let fixed = ["--shards", &SHARDS.to_string(), "--shards-balance", "no"];
    let node = Server::basalt(&fixed);
    let mut conn = node.conn();
    for tag in ["bull:mail", "bull:video", "dramatiq", "rq"] {
        assert_placed(&mut conn, &format!("{tag}:job:"), Some(tag));
    }
    for prefix in ["user:", "celery-task-meta-", "bull:", "rq:{a}", "rq:{b}"] {
        assert_placed(&mut conn, prefix, None);
    }
    assert_eq!(info_field(&mut conn, "implicit_tags").unwrap(), "bull:*: dramatiq: rq: celery%06 unacked_");
    assert!(conn.cmd("CONFIG SET shards-implicit-tags user:").is_error());

    let node = Server::basalt(&[&fixed[..], &["--shards-implicit-tags", "user:"]].concat());
    assert_placed(&mut node.conn(), "user:", Some("user"));
    assert_placed(&mut node.conn(), "rq:", None);
}

#[test]
fn a_bare_name_lives_with_the_keys_that_extend_it() {
    if !is_basalt() {
        return;
    }
    let node = Server::basalt(&["--shards", "7", "--shards-balance", "no"]);
    let mut conn = node.conn();
    for (name, suffix) in [("dramatiq", ":default.msgs"), ("celery", "\x06\x163"), ("unacked", "_index")] {
        assert_eq!(conn.argv(&["EVAL", "return redis.call('INCR', KEYS[1] .. ARGV[1])", "1", name, suffix]).int(), 1);
        assert_eq!(info_field(&mut conn, "script_fetches").unwrap(), "0", "{name}");
    }
}

#[test]
fn nodes_that_show_slots_have_no_implicit_tags() {
    if !is_basalt() {
        return;
    }
    for (mode, port) in [("cluster-enabled", "cluster-port"), ("core-endpoints", "core-port-base")] {
        let node = Node::start(Kind::Basalt(1), &[(mode, "yes"), (port, &free_port().to_string())]);
        let (mut conn, slot) = (node.conn(), slot_of(b"rq:job:1"));
        if mode == "cluster-enabled" {
            conn.ok("CLUSTER ADDSLOTSRANGE 0 16383");
            wait_until("the cluster is up", || conn.ok("CLUSTER INFO").text().contains("state:ok"));
        }
        conn.ok("SET rq:job:1 v");
        assert_eq!(conn.ok("CLUSTER KEYSLOT rq:job:1").int(), i64::from(slot));
        assert_eq!(conn.ok(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).int(), 1);
    }
}

#[test]
fn a_bad_pattern_stops_the_start() {
    if !is_basalt() {
        return;
    }
    let (status, output) = Launch::basalt().args(&["--shards-implicit-tags", "rq:", "jobs:*"]).run();
    assert!(!status.success());
    assert!(output.contains("pattern \"jobs:*\" is a prefix, and may have * only between two colons"), "{output}");
}

#[test]
fn scan_and_keys_find_every_key_while_slots_move() {
    if !is_basalt() {
        return;
    }
    let (node, keys) = (start(&[]), mixed_keys());
    let mut conn = node.conn();
    fill(&mut conn, &keys);
    let mut maps = ["1 1 16382", "16382 1 1", "1 16382 1"].iter().cycle();
    for prefix in ["", "bull:mail:", "bull:mail:{x}", "{rq}"] {
        let (mut cursor, mut scanned) = ("0".to_owned(), Vec::new());
        loop {
            let page = conn.ok(&format!("SCAN {cursor} MATCH {prefix}* COUNT 150")).items();
            scanned.extend(page[1].items());
            cursor = page[0].text();
            if cursor == "0" {
                break;
            }
            conn.ok(&format!("DEBUG CORE-SLOTS {}", maps.next().unwrap()));
        }
        let mut wanted: Vec<_> = keys.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
        wanted.sort();
        for found in [scanned, conn.ok(&format!("KEYS {prefix}*")).items()] {
            let mut found: Vec<_> = found.iter().map(Reply::text).collect();
            found.sort();
            assert_eq!(found, wanted);
        }
    }
}

#[test]
fn replicas_work_with_any_two_settings() {
    if !is_basalt() {
        return;
    }
    for setting in SETTINGS {
        let (primary, mut keys) = (start(&[(DIRECTIVE, setting)]), mixed_keys());
        let mut conn = primary.conn();
        conn.ok("SELECT 1");
        fill(&mut conn, &keys);
        // A large list travels in parts, which must stay in order.
        let elements: Vec<_> = (0..5000).map(|n| format!("{n:0100}")).collect();
        let mut candidates = names(&["rq:large:"]).into_iter();
        for shard in 0..SHARDS {
            let mut next_key = || candidates.find(|key| shard_of(key.as_bytes(), SHARDS) == shard).unwrap();
            let (list, string) = (next_key(), next_key());
            conn.ok(&format!("RPUSH {list} {}", elements.join(" ")));
            conn.ok(&format!("SETRANGE {string} 200000 x"));
            keys.extend([list, string]);
        }
        for (n, setting) in SETTINGS.into_iter().enumerate() {
            let replica = start(&[(DIRECTIVE, setting)]);
            replica.replicate(primary.port);
            wait_until("the replica is in sync", || replica.info().link_up());
            assert!(replica.log().contains("keys in frames"));
            let streamed = names(&[&format!("bull:later{n}:")]);
            fill(&mut conn, &streamed);
            keys.extend(streamed);
            let mut copy = replica.conn();
            copy.ok("SELECT 1");
            wait_until("the stream is applied", || copy.ok("DBSIZE").int() == keys.len() as i64);
            assert_holds(&mut copy, &keys);
            assert_eq!(copy.ok("DEBUG DIGEST"), conn.ok("DEBUG DIGEST"));
        }
    }
}

#[test]
fn files_load_with_any_setting() {
    if !is_basalt() {
        return;
    }
    for appendonly in ["no", "yes"] {
        let (mut node, keys) = (start(&[("appendonly", appendonly)]), mixed_keys());
        fill(&mut node.conn(), &keys);
        for setting in SETTINGS {
            node.conn().ok("SAVE");
            node.stop();
            node.write_file(&format!("{}{DIRECTIVE} {setting}\n", node.config_file()));
            node.restart();
            wait_until("the data is loaded", || !node.conn().cmd("GET a").is_error());
            assert_holds(&mut node.conn(), &keys);
        }
    }
}

#[test]
fn slots_in_the_log_of_a_cluster_node_are_those_of_redis() {
    if !is_basalt() {
        return;
    }
    let (mut node, mut keys) = (start(&[("appendonly", "yes")]), mixed_keys());
    let dir = node.server().dir().to_owned();
    node.stop();
    let flushed = [slot_of(b"rq"), slot_of(b"bull:mail:7")];
    let mut log = Vec::new();
    keys.iter().for_each(|key| encode_into(&mut log, &["SET", key, "v"]));
    flushed.iter().for_each(|slot| encode_into(&mut log, &["CLUSTER", "FLUSHSLOT", &slot.to_string()]));
    std::fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    std::fs::write(dir.join("appendonly.aof"), log).unwrap();
    node.restart();
    wait_until("the data is loaded", || !node.conn().cmd("GET a").is_error());
    keys.retain(|key| !flushed.contains(&slot_of(key.as_bytes())));
    assert_holds(&mut node.conn(), &keys);
}

#[test]
fn the_node_names_a_prefix_that_would_gain() {
    if !is_basalt() {
        return;
    }
    let node = Server::basalt(&["--shards", "2", "--shards-active", "1"]);
    let mut conn = node.conn();
    for (prefix, hint) in [("bull:", ""), ("cart:", "cart:*:")] {
        for key in names(&[prefix, prefix]) {
            conn.argv(&["EVAL", "return redis.call('INCR', KEYS[1] .. ':total')", "1", &key]).int();
        }
        assert_eq!(info_field(&mut conn, "implicit_tag_hint").unwrap(), hint);
    }
}
