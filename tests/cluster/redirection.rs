//! Tests of redirection on one node, compared with redis-server. The peer exists only in the node table.
//!
//! Hash tags: `b` and `f` belong to the node and `a` to the peer. `c` is migrating to the peer and `d` is being
//! imported from it.

use crate::cluster::support::{Cluster, cluster_info, start_node};
use crate::common::server::TempDir;
use crate::common::{Conn, Kind, Node, Reply, info_field, info_number, wait_until};

const ME: &str = "1111111111111111111111111111111111111111";
const PEER: &str = "2222222222222222222222222222222222222222";
const SHARDS: usize = 3;

fn start_with(kind: Kind, me: &str, slots_of_peer: &str, directives: &[(&str, &str)]) -> (Node, TempDir) {
    let dir = TempDir::new();
    let file = dir.path().join("nodes.conf");
    let peer = format!("{PEER} 127.0.0.1:1@2,peer.invalid master - 0 0 2 connected {slots_of_peer}");
    std::fs::write(&file, format!("{ME} :0@0 myself,{me}\n{peer}\nvars currentEpoch 2 lastVoteEpoch 0\n")).unwrap();
    let own = [("cluster-config-file", file.to_str().unwrap()), ("cluster-node-timeout", "600000")];
    let node = start_node(kind, &[&own, directives].concat());
    wait_until("the node serves", || cluster_info(&node, "cluster_state") == "ok");
    (node, dir)
}

fn start_primary(kind: Kind, directives: &[(&str, &str)]) -> (Node, TempDir) {
    start_with(kind, "master - 0 0 1 connected 0-8191", "8192-16383", directives)
}

fn open_slots(conn: &mut Conn) {
    conn.ok("CLUSTER SETSLOT 7365 STABLE");
    conn.ok("FLUSHALL");
    conn.ok("MSET {c}1 1 {c}2 2 {c}3 3");
    conn.ok("RPUSH {c}list 1 2 3 4");
    conn.ok(&format!("CLUSTER SETSLOT 7365 MIGRATING {PEER}"));
    conn.ok(&format!("CLUSTER SETSLOT 11298 IMPORTING {PEER}"));
}

/// Opens one connection per shard.
fn conns(node: &Node) -> Vec<Conn> {
    let count = if let Kind::Basalt(shards) = node.kind { shards } else { 1 };
    (0..count).map(|_| node.conn()).collect()
}

/// Runs commands that are separated by `;`. In a word `~` is a space and `|` a line break.
fn run<'a>(conn: &mut Conn, commands: &'a str) -> Vec<(&'a str, Reply)> {
    let words = |line: &str| line.split(' ').map(|word| word.replace('~', " ").replace('|', "\n")).collect::<Vec<_>>();
    commands.split([';', '\n']).map(str::trim).map(|line| (line, conn.argv(&words(line)))).collect()
}

/// Asserts that the reply to the last command contains `text`.
#[track_caller]
fn expect(conn: &mut Conn, commands: &str, text: &str) {
    let replies = run(conn, commands);
    assert!(format!("{:?}", replies.last().unwrap().1).contains(text), "no {text} in {replies:?}");
}

const WHILE_UP: &str = "SET b 1; GET b; GET a; SET a 1; MGET b f; MGET b {b}x; MGET a {a}x; BLPOP a 0; BLPOP b f 0; WATCH a; WATCH b f
    OBJECT ENCODING a; MEMORY USAGE a; XREAD STREAMS a 0; SORT b STORE f; ZUNION x a; READONLY; GET a; READWRITE
    GET {c}1; GET {c}no; SET {c}no 1; MGET {c}1 {c}2; MGET {c}1 {c}no; MGET {c}no {c}none; DEL {c}3; GET {c}3
    MEMORY USAGE {c}no; BLPOP {c}no 0; BLPOP {c}list 0; WATCH {c}no; WATCH {c}1; UNWATCH
    MIGRATE 127.0.0.1 1 {c}no 0 10; MIGRATE 127.0.0.1 1 {d}no 0 10; MIGRATE 127.0.0.1 1 a 0 10
    GET d; ASKING; SET d 1; GET d; ASKING; ASKING; GET d; ASKING; GET a; GET d; ASKING; NOSUCH; GET d; ASKING; PING; GET d
    ASKING; MGET d {d}no; ASKING; MGET {d}no {d}no; ASKING; RESET; GET d; RESTORE-ASKING {d}x 0 bad; RESTORE {d}x 0 bad
    ASKING; MULTI; INCR d; INCR d; EXEC; GET d; ASKING; MULTI; GET d; GET {d}no; EXEC; GET d; MULTI; ASKING; EXEC; GET d
    MULTI; SET b 2; SET f 2; EXEC; EXEC; MULTI; SET b 3; GET a; EXEC; MULTI; GET a; EXEC; GET b
    WATCH f; MULTI; INCR b; PING; EXEC; MULTI; INCR {c}1; DBSIZE; EXEC; MULTI; DEL {c}2; SET {c}2 2; EXEC
    EVAL return~1 1 a; EVAL return~1 2 b f; EVAL return~1 1 {c}no; EVAL return~redis.call('get',KEYS[1]) 1 {c}1
    EVAL return~redis.call('get','a') 0; EVAL return~redis.call('get','{c}no') 0; EVAL return~redis.call('get','{c}1') 1 b
    ASKING; EVAL return~redis.call('incr','d') 1 d; ASKING; MULTI; EVAL return~redis.call('incr','d') 1 d; EXEC
    EVAL #!lua|redis.call('get','b')redis.call('get','f') 0; EVAL #!lua~flags=no-cluster|return~1 0
    EVAL #!lua~flags=allow-cross-slot-keys|redis.call('get','b')redis.call('get','f') 0
    SPUBLISH a m; SPUBLISH b m; SPUBLISH c m; SSUBSCRIBE a; SSUBSCRIBE b f; PUBLISH a m
    SELECT 0; SWAPDB 0 0; REPLICAOF no one; INFO cluster
    CONFIG SET cluster-preferred-endpoint-type hostname; GET a; CONFIG SET cluster-preferred-endpoint-type unknown-endpoint; GET {c}no
    CONFIG SET cluster-preferred-endpoint-type ip";

const WHILE_DOWN: &str = "GET f; GET b; SET b 1; GET a; SPUBLISH b m; EVAL return~redis.call('get','b') 0
    CONFIG SET cluster-allow-reads-when-down yes cluster-allow-pubsubshard-when-down no
    GET b; SET b 1; GET a; SPUBLISH b m; EVAL return~redis.call('del','b') 1 b; EVAL #!lua|return~1 1 b
    EVAL #!lua~flags=no-writes|return~1 1 b";

#[track_caller]
fn assert_same(ours: &[(&str, Reply)], theirs: &[(&str, Reply)]) {
    let different: Vec<_> = ours.iter().zip(theirs).filter(|(ours, theirs)| ours != theirs).collect();
    assert!(different.is_empty(), "{different:#?}");
}

#[test]
fn a_primary_answers_as_redis_does() {
    let replies = |kind| {
        let (node, _dir) = start_primary(kind, &[]);
        let up = |conn: &mut Conn| {
            open_slots(conn);
            run(conn, WHILE_UP)
        };
        let up: Vec<_> = conns(&node).iter_mut().map(up).collect();
        node.conn().ok("CLUSTER DELSLOTS 3168");
        wait_until("the cluster is down", || cluster_info(&node, "cluster_state") == "fail");
        (up, run(&mut node.conn(), WHILE_DOWN))
    };
    let nodes =
        [Kind::Redis, Kind::Basalt(1), Kind::Basalt(SHARDS)].map(|kind| std::thread::spawn(move || replies(kind)));
    let [redis, basalt @ ..] = nodes.map(|thread| thread.join().unwrap());
    for (up, down) in basalt {
        up.iter().for_each(|up| assert_same(up, &redis.0[0]));
        assert_same(&down, &redis.1);
    }
}

#[test]
fn a_replica_answers_as_redis_does() {
    let commands =
        "GET a; SET a 1; FLUSHALL; SPUBLISH a m; EVAL return~1 1 a; READONLY; GET a; MGET a {a}x; SET a 1; BLPOP a 0
        MULTI; GET a; EXEC; MULTI; GET a; SET a 1; EXEC; EVAL return~redis.call('get','a') 1 a; EVAL #!lua|return~1 1 a
        EVAL return~redis.call('del','a') 1 a; READWRITE; GET a";
    let start = |kind| start_with(kind, &format!("slave {PEER} 0 0 2 connected"), "0-16383", &[]);
    let (redis, basalt) = (start(Kind::Redis), start(Kind::Basalt(SHARDS)));
    wait_until("Redis has its role", || redis.0.info().is_replica());
    let expected = run(&mut redis.0.conn(), commands);
    for conn in &mut conns(&basalt.0) {
        assert_same(&run(conn, commands), &expected);
    }
}

#[test]
fn rules_that_are_newer_than_redis_7_0() {
    let (node, _dir) = start_primary(Kind::Basalt(SHARDS), &[("cluster-databases", "2")]);
    for conn in &mut conns(&node) {
        open_slots(conn);
        expect(conn, "SET b moved; MOVE b 1; SELECT 1; GET b", "moved");
        expect(conn, "GET {c}1", "ASK 7365");
        expect(conn, "SELECT 0; SELECT 2", "out of range");
        expect(conn, "MOVE {c}1 1", "TRYAGAIN");
        expect(conn, "COPY {c}1 {c}2 DB 1", "TRYAGAIN");
        // The three cases: the block is sent to its keys' shard, checks the keys out, or locks the whole node.
        for beside in ["GET {c}no", "PING", "DBSIZE"] {
            expect(conn, &format!("MULTI; SET {{c}}no 1; {beside}; EXEC"), "ASK 7365");
            expect(conn, &format!("MULTI; MGET {{c}}no {{c}}1; {beside}; EXEC"), "TRYAGAIN");
        }
        expect(conn, "RPUSH b 1; SET {b}1 found; SORT b BY {b}no* GET # GET {b}*", "found");
        expect(conn, "SORT b BY {*}", "BY option of SORT denied");
        expect(conn, "MULTI; SORT_RO b GET {f}*; EXEC", "GET option of SORT denied");
        expect(conn, "SORT {c}no BY {c}*", "ASK 7365");
        expect(conn, "SET {c}1 found; EVAL return~redis.call('sort','{c}list','get','{c}*') 0", "found");
        expect(conn, "EVAL #!lua|redis.call('get','f') 1 b", "do not hash to the same slot");
        expect(conn, "EVAL redis.call('mget','b','f') 0", "in script attempted to access keys");
        assert_eq!(conn.argv(&["EVAL", "return redis.call('cluster', 'slots')", "1", "b"]), conn.ok("CLUSTER SLOTS"));
        expect(conn, "HELLO", "cluster");
        run(conn, "CONFIG RESETSTAT; GET a; GET {c}no");
        assert_eq!(info_field(conn, "errorstat_ASK").unwrap(), "count=1");
        assert!(conn.ok("INFO commandstats").text().contains("rejected_calls=2"));
    }
}

#[test]
fn clients_waiting_on_a_lost_slot_are_redirected() {
    let (node, _dir) = start_primary(Kind::Basalt(SHARDS), &[]);
    let mut admin = node.conn();
    let sent = |words: &[&str]| {
        let mut all = conns(&node);
        all.iter_mut().for_each(|conn| conn.send(words).unwrap());
        all
    };
    let next_is = |conns: &mut Vec<Conn>, text: &str| {
        for reply in conns.iter_mut().map(|conn| format!("{:?}", conn.read().unwrap())) {
            assert!(reply.contains(text), "no {text} in {reply}");
        }
    };
    let (mut leaving, mut staying) = (sent(&["BLPOP", "b", "0"]), sent(&["BZPOPMIN", "c", "0"]));
    wait_until("all are blocked", || info_number(&mut admin, "blocked_clients") == 2 * SHARDS as u64);
    let mut subscribers = sent(&["SSUBSCRIBE", "b"]);
    next_is(&mut subscribers, "ssubscribe");
    let mut queued = conns(&node);
    queued.iter_mut().for_each(|conn| expect(conn, "MULTI; SET b 1", "QUEUED"));

    // The block gives the slot away while it has the whole node locked.
    expect(&mut admin, &format!("MULTI; CLUSTER SETSLOT 3300 NODE {PEER}; SET b 1; EXEC"), "MOVED 3300");
    next_is(&mut leaving, "MOVED 3300 127.0.0.1:1");
    next_is(&mut subscribers, "sunsubscribe");
    subscribers.iter_mut().for_each(|conn| expect(conn, "GET b", "MOVED"));
    wait_until("no shard counts a subscriber", || admin.ok("PUBSUB SHARDCHANNELS").items().is_empty());
    queued.iter_mut().for_each(|conn| expect(conn, "EXEC", "MOVED 3300"));
    admin.ok("CLUSTER DELSLOTS 0");
    next_is(&mut staying, "CLUSTERDOWN The cluster is down");
}

#[test]
fn a_running_script_and_a_write_that_waits_for_it_are_checked_again() {
    let (node, _dir) = start_primary(Kind::Basalt(SHARDS), &[("busy-reply-threshold", "600000")]);
    let (mut admin, mut holder) = (node.conn(), node.conn());
    node.set("cluster-require-full-coverage", "no");
    holder.send(&["EVAL", "redis.call('set', 'b', 2) while true do end", "1", "b"]).unwrap();
    // Until the script has begun, writes are answered.
    let mut writer = node.conn();
    writer.send(&["SET", "b", "1"]).unwrap();
    wait_until("a write waits for the script", || {
        if writer.try_read().unwrap().is_some() {
            writer.send(&["SET", "b", "1"]).unwrap();
        }
        let shards = admin.ok("INFO shards").text();
        shards.split(',').any(|field| field.starts_with("lock_waits=") && field != "lock_waits=0")
    });
    admin.ok("CLUSTER DELSLOTS 3300");
    assert_eq!(holder.read().unwrap().text(), "CLUSTERDOWN Hash slot not served");
    assert_eq!(writer.read().unwrap().text(), "CLUSTERDOWN Hash slot not served");
}

#[test]
fn a_redirection_names_the_shard_endpoint_and_the_client_address() {
    let directives = [("core-endpoints", "yes"), ("cluster-announce-client-ipv4", "192.0.2.1")];
    let cluster = Cluster::start(&[Kind::Basalt(1), Kind::Basalt(2)], &[], &directives);
    let expected = format!("MOVED 15495 192.0.2.1:{}", cluster.nodes[1].port + 2);
    wait_until("the second core is named", || cluster.nodes[0].conn().cmd("GET a").text() == expected);
}
