//! Idempotent producers, XNACK and XREADGROUP ... CLAIM: their replies, which are those of Redis 8.8, and their state on
//! replicas, in files and in payloads.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::server::{basalt_binary, free_port};
use crate::common::{Conn, Kind, Node, Reply, info_number, slot_of, wait_until};
use crate::replication::support::{expect_replies, wait_synced};

/// Creates the streams `ids` (RDB type 26), `nacks` (27) and `plain` (19). The sample file holds the same. The IDs are
/// ahead of the clock, so no record expires.
const STATE: &str = r#"
    XADD ids 9999999999999-0 f v => "9999999999999-0"
    XCFGSET ids IDMP-DURATION 500 IDMP-MAXSIZE 2 => +OK
    XADD ids IDMP p evicted * f v => "9999999999999-1"
    XADD ids IDMP p 12 * f v => "9999999999999-2"
    XADD ids IDMP p 12 MAXLEN 0 * other fields => "9999999999999-2"
    XIDMPRECORD ids p first 9999999999999-0 => +OK
    XIDMPRECORD ids p first 9999999999999-1 => -ERR IID already exists for this producer with a different stream ID
    XIDMPRECORD ids p missing 5 => -ERR No such message in stream
    XADD ids IDMPAUTO q MAXLEN 0 * a 1 b 2 => "9999999999999-3"
    XADD ids IDMP p i 5 f v => -ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs
    XCFGSET ids IDMP-MAXSIZE 10001 => -ERR IDMP-MAXSIZE must be between 1 and 10000 entries
    XGROUP CREATE nacks g 0 MKSTREAM => +OK
    XADD nacks 1 f v => "1-0"
    XADD nacks 2 f v => "2-0"
    XADD nacks 3 f v => "3-0"
    XADD nacks 4 f v => "4-0"
    XREADGROUP GROUP g c COUNT 1 CLAIM 0 STREAMS nacks > => [["nacks", [["1-0", ["f", "v"], :0, :0]]]]
    XREADGROUP GROUP g c COUNT 2 STREAMS nacks > => [["nacks", [["2-0", ["f", "v"]], ["3-0", ["f", "v"]]]]]
    XNACK nacks g FATAL IDS 2 3 4 => :1
    XNACK nacks g FAIL IDS 2 4 5 FORCE RETRYCOUNT 7 => :1
    XNACK nacks g SILENT IDS 1 1 => :1
    XNACK nacks g FAIL IDS 2 1 => -ERR number of IDs doesn\'t match numids
    XADD plain 1 f v => "1-0"
"#;

/// Checks the state that [`STATE`] leaves, by using it.
#[track_caller]
fn use_state(conn: &mut Conn) {
    assert_eq!(idempotency(conn, "ids"), [500, 2, 2, 3, 4, 1]);
    expect_replies(
        conn,
        r#"
        XADD ids IDMPAUTO q * b 2 a 1 => "9999999999999-3"
        XADD ids IDMP p first * f v => "9999999999999-0"
        XADD ids IDMP p evicted * f v => "9999999999999-4"
        XADD ids IDMP p first * f v => "9999999999999-0"
        XADD ids IDMP p 12 * f v => "9999999999999-5"
        XPENDING nacks g => [:4, "1-0", "4-0", [["c", "1"]]]
        XPENDING nacks g IDLE 9999999999999 - 3 9 => [["1-0", "", :-1, :0], ["3-0", "", :-1, :9223372036854775807]]
        "#,
    );
    assert_eq!(claimed(&conn.ok("XREADGROUP GROUP g d CLAIM 0 COUNT 4 STREAMS nacks >")), ["3-0", "4-0", "1-0", "2-0"]);
}

fn idempotency(conn: &mut Conn, key: &str) -> [i64; 6] {
    let info = conn.ok(&format!("XINFO STREAM {key}"));
    ["idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"]
        .map(|field| info.get(field).expect(field).int())
}

/// Returns the IDs in the reply of XREADGROUP for one stream.
fn claimed(reply: &Reply) -> Vec<String> {
    reply.items()[0].items()[1].items().iter().map(|entry| entry.items()[0].text()).collect()
}

fn sample_file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrade/stream-types-26-27.rdb")
}

fn restore(conn: &mut Conn, key: &str, payload: &[u8]) -> Reply {
    conn.argv(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"])
}

/// Starts a Basalt node, or returns `None` if a redis-server plays Basalt.
fn basalt(shards: usize) -> Option<Node> {
    let node = Node::start(Kind::Basalt(shards), &[]);
    node.server().is_basalt_or_skip("stream commands of Redis 8.8").then_some(node)
}

/// Passes the state to one replica as commands and to another in a snapshot, with a stream large enough to be written
/// in pieces.
fn replicas_get_the_state(primary: &Node, kind: Kind) {
    let (early, late) = (Node::start(kind, &[]), Node::start(kind, &[]));
    early.replicate(primary.port);
    wait_synced(primary, &[&early]);
    let mut conn = primary.conn();
    expect_replies(&mut conn, STATE);
    conn.ok("XGROUP CREATE large g 0 MKSTREAM");
    let fill = "for n=1,2500 do redis.call('XADD',KEYS[1],'IDMP',n%3,n,'*','f',string.rep(n,100)) end";
    conn.ok("XADD large 9999999999999-0 f v");
    assert!(conn.argv(&["EVAL", fill, "1", "large"]).is_nil());
    conn.ok("XNACK large g FAIL IDS 1 9999999999999-7 FORCE");
    late.replicate(primary.port);
    wait_synced(primary, &[&early, &late]);
    for replica in [early, late] {
        assert_eq!(replica.info().number("unexpected_error_replies"), 0);
        replica.promote();
        assert_eq!(idempotency(&mut replica.conn(), "large"), [100, 100, 3, 300, 2500, 0]);
        use_state(&mut replica.conn());
    }
}

/// Restarts a stopped node, and waits until it has loaded its files.
fn restart(node: &mut Node) {
    node.restart();
    wait_until("the files are loaded", || node.info().number("loading") == 0);
}

/// Loads `file` as the snapshot of a new node.
fn start_from(kind: Kind, file: &Path) -> Node {
    let mut node = Node::start(kind, &[]);
    let dir = node.server().dir().to_owned();
    node.kill();
    std::fs::copy(file, dir.join("dump.rdb")).expect("a snapshot to copy");
    restart(&mut node);
    node
}

#[test]
fn replicas_of_basalt_get_the_state() {
    let Some(primary) = basalt(2) else { return };
    replicas_get_the_state(&primary, Kind::Basalt(3));
}

#[test]
fn the_state_survives_copies_payloads_and_a_crash() {
    let Some(mut node) = basalt(3) else { return };
    node.kill();
    node.write_file(&format!("{}\nappendonly yes\nappendfsync always\n", node.config_file()));
    restart(&mut node);
    let mut conn = node.conn();
    expect_replies(&mut conn, STATE);
    for (key, kind) in [("ids", 26), ("nacks", 27), ("plain", 19)] {
        conn.ok(&format!("COPY {key} copy"));
        conn.ok(&format!("RENAME copy {key}"));
        let payload = conn.ok(&format!("DUMP {key}")).bytes();
        assert_eq!(payload[0], kind, "{key}");
        assert_eq!(restore(&mut conn, key, &payload).text(), "OK");
    }
    // A change to a copy leaves the original alone.
    conn.ok("COPY ids copy");
    conn.ok("XADD copy IDMP p new * f v");
    node.kill();
    restart(&mut node);
    use_state(&mut node.conn());
    assert_eq!(node.conn().ok("DUMP nacks").bytes()[0], 19, "no entry is released any more");
}

#[test]
fn the_state_moves_with_its_slot() {
    let Some(_) = basalt(1) else { return };
    let bus_ports = [free_port(), free_port()].map(|port| port.to_string());
    let [source, target] = bus_ports
        .each_ref()
        .map(|port| Node::start(Kind::Basalt(2), &[("cluster-enabled", "yes"), ("cluster-port", port.as_str())]));
    let (mut there, mut here) = (source.conn(), target.conn());
    there.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    there.ok(&format!("CLUSTER MEET 127.0.0.1 {} {}", target.port, bus_ports[1]));
    let target_id = here.ok("CLUSTER MYID").text();
    wait_until("the cluster is up", || {
        there.ok("CLUSTER NODES").text().contains(&target_id)
            && [&mut there, &mut here].iter_mut().all(|conn| conn.ok("CLUSTER INFO").text().contains("state:ok"))
    });
    expect_replies(&mut there, STATE);
    let [ids, nacks] = ["ids", "nacks"].map(|key| slot_of(key.as_bytes()));
    there.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ids} {ids} {nacks} {nacks} NODE {target_id}"));
    wait_until("the slots have moved", || ["XLEN ids", "XLEN nacks"].iter().all(|line| !here.cmd(line).is_error()));
    use_state(&mut here);
}

#[test]
fn the_sample_file_loads() {
    let Some(_) = basalt(1) else { return };
    use_state(&mut start_from(Kind::Basalt(2), &sample_file()).conn());
    let checked = Command::new(basalt_binary()).arg("check-rdb").arg(sample_file()).output().expect("basalt runs");
    assert!(checked.status.success(), "{checked:?}");
}

#[test]
fn the_automatic_id_is_that_of_redis() {
    let Some(node) = basalt(1) else { return };
    let mut conn = node.conn();
    let id = conn.ok("XADD s IDMPAUTO p * f v");
    let iid = b"\x6e\x95\x72\x9e\xe7\x27\xf0\x81\x4a\xed\xff\xba\x55\x73\x00\x79";
    assert_eq!(conn.argv::<&[u8]>(&[b"XADD", b"s", b"IDMP", b"p", iid, b"*", b"other", b"fields"]), id);
}

#[test]
fn records_expire_on_every_node_and_free_their_memory() {
    let Some(primary) = basalt(2) else { return };
    let replica = Node::start(Kind::Basalt(3), &[("stream-idmp-duration", "1")]);
    primary.set("stream-idmp-duration", "1");
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let mut conn = primary.conn();
    conn.ok("MULTI");
    for producer in 0..300 {
        conn.ok(&format!("XADD s IDMP {producer} i MAXLEN 0 * f v"));
    }
    for line in ["RENAME s moved", "MEMORY USAGE moved"] {
        conn.ok(line);
    }
    let used = conn.ok("EXEC").items()[301].int();
    assert!(used > 300 * 100, "{used}");
    assert!(conn.ok("INFO keyspace").text().contains("subexpiry=0"));
    wait_synced(&primary, &[&replica]);
    for node in [&primary, &replica] {
        wait_until("the records expire", || idempotency(&mut node.conn(), "moved") == [1, 100, 0, 0, 300, 0]);
    }
    assert!(conn.ok("MEMORY USAGE moved").int() < 1000);
    assert_eq!(conn.ok("DUMP moved").bytes()[0], 19, "the RDB type of Redis 7.0");
}

/// Replicates a message that the primary has forgotten and the replica has not, and a duplicate of the opposite kind.
fn the_primary_decides_what_is_a_duplicate(primary: Kind, replica: Kind, replica_size: &str) {
    let primary = Node::start(primary, &[("stream-idmp-maxsize", "2")]);
    let replica = Node::start(replica, &[("stream-idmp-maxsize", replica_size)]);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let mut conn = primary.conn();
    for iid in ["a", "b", "a", "c", "a"] {
        conn.ok(&format!("XADD s IDMP p {iid} * f v"));
    }
    wait_synced(&primary, &[&replica]);
    assert_eq!(replica.conn().ok("XLEN s").int(), 4);
}

#[test]
fn a_replica_with_other_limits_has_the_same_entries() {
    let Some(_) = basalt(1) else { return };
    for size in ["1", "3"] {
        the_primary_decides_what_is_a_duplicate(Kind::Basalt(1), Kind::Basalt(2), size);
    }
}

#[test]
fn a_duplicate_adds_no_entry_on_a_replica_after_xsetid() {
    let Some(primary) = basalt(1) else { return };
    let replica = Node::start(Kind::Basalt(1), &[("stream-idmp-maxsize", "1")]);
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    let mut conn = primary.conn();
    for line in
        ["XADD s IDMP p 1 * f 1", "XADD s IDMP p 2 * f 1", "XTRIM s MAXLEN 0", "XSETID s 5-0", "XADD s IDMP p 1 * f 1"]
    {
        conn.ok(line);
    }
    wait_synced(&primary, &[&replica]);
    assert_eq!(replica.conn().ok("XLEN s").int(), 0);
}

#[test]
fn a_blocked_claim_wakes_after_its_stream_is_replaced() {
    let Some(node) = basalt(2) else { return };
    let (mut admin, mut reader) = (node.conn(), node.conn());
    for line in ["XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATE t g 0 MKSTREAM", "XADD t 1 f v"] {
        admin.ok(line);
    }
    reader.send(&["XREADGROUP", "GROUP", "g", "d", "BLOCK", "0", "CLAIM", "200", "STREAMS", "s", ">"]).unwrap();
    wait_until("the client is blocked", || info_number(&mut admin, "blocked_clients") == 1);
    for line in ["MULTI", "XREADGROUP GROUP g c STREAMS t >", "RENAME t s", "EXEC"] {
        admin.ok(line);
    }
    assert_eq!(claimed(&reader.read().unwrap()), ["1-0"]);
}

#[test]
fn a_blocked_claim_wakes_on_a_release_and_on_idle_time() {
    let Some(node) = basalt(3) else { return };
    let older = Node::start(Kind::Redis, &[]);
    older.replicate(node.port);
    wait_synced(&node, &[&older]);
    let (mut admin, mut watcher) = (node.conn(), node.conn());
    let block = |admin: &mut Conn, key: &str, consumer: &str, idle: &str| {
        let (mut conn, before) = (node.conn(), info_number(admin, "blocked_clients"));
        conn.send(&["XREADGROUP", "GROUP", "g", consumer, "BLOCK", "0", "CLAIM", idle, "STREAMS", key, ">"]).unwrap();
        wait_until("the client is blocked", || info_number(admin, "blocked_clients") > before);
        conn
    };
    for key in ["a", "b", "c"] {
        admin.ok(&format!("XGROUP CREATE {key} g 0 MKSTREAM"));
        let mut readers = ["first", "second"].map(|consumer| block(&mut admin, key, consumer, "50"));
        admin.ok(&format!("XADD {key} 1 f v"));
        for (deliveries, reader) in readers.iter_mut().enumerate() {
            let entry = reader.read().unwrap().items()[0].items()[1].items()[0].items();
            assert_eq!((entry[0].text(), entry[3].int()), ("1-0".to_owned(), deliveries as i64));
        }
    }
    // Redis 7.0 follows a claim, but not a release.
    wait_synced(&node, &[&older]);
    expect_replies(&mut older.conn(), r#"XPENDING a g => [:1, "1-0", "1-0", [["second", "1"]]]"#);
    older.promote();
    for key in ["a", "b", "c"] {
        let mut reader = block(&mut admin, key, "third", "100000000");
        watcher.ok(&format!("WATCH {key}"));
        admin.ok(&format!("XNACK {key} g FAIL IDS 1 1"));
        assert_eq!(admin.ok(&format!("XPENDING {key} g - + 1 third")).items().len(), 1, "served at once");
        assert_eq!(claimed(&reader.read().unwrap()), ["1-0"]);
        watcher.ok("MULTI");
        assert!(!watcher.ok("EXEC").is_nil(), "WATCH ignores a release");
    }
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn replicas_get_the_state_in_both_directions() {
        for (primary, replica) in [(Kind::Redis8, Kind::Basalt(2)), (Kind::Basalt(2), Kind::Redis8)] {
            replicas_get_the_state(&Node::start(primary, &[]), replica);
            for size in ["1", "3"] {
                the_primary_decides_what_is_a_duplicate(primary, replica, size);
            }
        }
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn files_and_payloads_load_in_both_directions() {
        for (from, to) in [(Kind::Redis8, Kind::Basalt(2)), (Kind::Basalt(2), Kind::Redis8)] {
            let (source, target) = (Node::start(from, &[]), Node::start(to, &[]));
            let (mut there, mut here) = (source.conn(), target.conn());
            expect_replies(&mut there, STATE);
            for key in ["ids", "nacks", "plain"] {
                assert_eq!(restore(&mut here, key, &there.ok(&format!("DUMP {key}")).bytes()).text(), "OK");
            }
            let full = "XINFO STREAM nacks FULL";
            assert_eq!(here.ok(full), there.ok(full));
            use_state(&mut here);
            there.ok("SAVE");
            use_state(&mut start_from(to, &source.server().dir().join("dump.rdb")).conn());
        }
        use_state(&mut start_from(Kind::Redis8, &sample_file()).conn());
    }

    /// The log holds the commands as Redis propagates them. A rewrite without a preamble uses XNACK and XIDMPRECORD.
    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn the_append_only_file_of_redis_loads() {
        for rewrites in [false, true] {
            let directives = [("appendonly", "yes"), ("aof-use-rdb-preamble", "no")];
            let mut redis = Node::start(Kind::Redis8, &directives);
            expect_replies(&mut redis.conn(), STATE);
            redis.conn().ok("XADD plain IDMP p i * f v");
            if rewrites {
                redis.conn().ok("BGREWRITEAOF");
                wait_until("the rewrite ends", || redis.info().number("aof_rewrite_in_progress") == 0);
            }
            let mut basalt = Node::start(Kind::Basalt(2), &directives);
            let [from, to] = [&redis, &basalt].map(|node| node.server().dir().join("appendonlydir"));
            redis.stop();
            basalt.stop();
            std::fs::remove_dir_all(&to).unwrap();
            assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
            restart(&mut redis);
            restart(&mut basalt);
            for key in ["ids", "plain"] {
                assert_eq!(idempotency(&mut basalt.conn(), key), idempotency(&mut redis.conn(), key), "{key}");
            }
            let [here, there] =
                [&basalt, &redis].map(|node| node.conn().ok("XREADGROUP GROUP g d CLAIM 0 STREAMS nacks >"));
            assert_eq!(claimed(&here), claimed(&there));
        }
    }
}
