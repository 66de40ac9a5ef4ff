//! A primary restarts without its data. A watched replica keeps its own; an unwatched one copies, as in Redis.

use crate::common::Kind::{self, Basalt, Redis};
use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS, Sentinels};
use crate::common::{Conn, Node, wait_until, wait_up_to};
use crate::replication::support::{in_parallel, wait_link_up, wait_synced};

const KEYS: i64 = 100;

fn group(kind: Kind, directives: &[(&str, &str)]) -> (Node, Node) {
    let primary = Node::start(kind, &[]);
    let address = format!("127.0.0.1 {}", primary.port);
    let replica = Node::start(Basalt(2), &[&[("replicaof", address.as_str())], directives].concat());
    wait_link_up(&replica);
    populate(&primary, &replica);
    (primary, replica)
}

fn populate(primary: &Node, replica: &Node) {
    let pairs: String = (0..KEYS).map(|key| format!(" key:{key} value")).collect();
    primary.conn().ok(&format!("MSET{pairs}"));
    wait_synced(primary, &[replica]);
}

/// Subscribes like a Sentinel that never fails over.
fn watch(node: &Node) -> Conn {
    let mut conn = node.conn();
    conn.ok("SUBSCRIBE __sentinel__:hello");
    conn
}

/// Returns DBSIZE, after waiting for any load to finish.
fn keys(node: &Node) -> i64 {
    let mut count = None;
    wait_until("the node serves", || {
        count = node.conn().cmd("DBSIZE").text().parse().ok();
        count.is_some()
    });
    count.unwrap_or_default()
}

/// Restarts the primary, which takes `writes` before the replica can reconnect.
fn restart_empty(primary: &mut Node, replica: &Node, writes: usize) {
    replica.pause();
    primary.kill();
    primary.restart();
    (0..writes).for_each(|key| drop(primary.conn().ok(&format!("SET new:{key} value"))));
    replica.resume();
}

#[track_caller]
fn wait_for_refusal(replica: &Node) {
    wait_until("the replica refuses", || replica.info().has("master_sync_refused") || keys(replica) < KEYS);
    let info = replica.info();
    assert_eq!((keys(replica), info.link_up()), (KEYS, false));
    assert_eq!(info.text("master_sync_refused"), "empty-primary");
    assert!(info.text("master_link_refused").contains("REPLICAOF"), "INFO says what to do");
}

#[test]
fn a_watched_replica_keeps_its_data_until_it_is_told_to_copy() {
    let cases = vec![
        (Basalt(2), "disabled", 0),
        (Basalt(1), "swapdb", 3),
        (Basalt(1), "flushdb", 3),
        (Redis, "on-empty-db", 3),
    ];
    in_parallel(cases, |&(kind, load, writes)| {
        let (mut primary, replica) = group(kind, &[("repl-diskless-load", load)]);
        let (_sentinel, before) = (watch(&replica), replica.info());
        // A REPLICAOF that changes nothing does not authorise copying after a later restart.
        let replicaof = format!("REPLICAOF 127.0.0.1 {}", primary.port);
        replica.conn().ok(&replicaof);
        restart_empty(&mut primary, &replica, writes);
        wait_for_refusal(&replica);
        let info = replica.info();
        assert_eq!(info.text("master_replid"), before.text("master_replid"));
        assert!(info.offset() >= before.offset());

        primary.conn().ok("DEBUG POPULATE 1000");
        let refusals = || replica.log().matches("Refusing to copy").count();
        let so_far = refusals();
        wait_until("the primary is refused although it has filled up", || refusals() > so_far);
        assert_eq!(keys(&replica), KEYS);

        wait_until("the order is taken", || !replica.conn().cmd(&replicaof).is_error());
        wait_synced(&primary, &[&replica]);
        assert!(!replica.info().has("master_sync_refused") && !replica.info().has("master_link_refused"));
    });
}

/// The other replica is a redis-server. It copies the empty primary, and must not be promoted.
#[test]
fn sentinels_replace_the_empty_primary() {
    let (mut primary, replica) = group(Redis, &[]);
    let copier = Node::start(Redis, &[("replica-priority", "1")]);
    copier.replicate(primary.port);
    wait_synced(&primary, &[&copier]);
    let lines = format!("sentinel down-after-milliseconds group {NEVER_DOWN_MS}");
    let sentinels = Sentinels::of([Basalt(1); 3], &primary, &[&replica, &copier], &lines);
    replica.pause();
    primary.kill();
    primary.restart();
    wait_until("Redis has copied the empty primary", || keys(&copier) == 0);
    replica.resume();
    sentinels.wait_for_primary(&replica);
    wait_up_to(FAILOVER_TIMEOUT, "the other nodes follow", || {
        [&primary, &copier].iter().all(|node| {
            let info = node.info();
            info.link_up() && info.number("master_port") == i64::from(replica.port)
        })
    });
    wait_synced(&replica, &[&primary, &copier]);
    assert_eq!(keys(&primary), KEYS);
}

#[test]
fn an_unwatched_replica_copies() {
    let (mut primary, replica) = group(Basalt(1), &[]);
    restart_empty(&mut primary, &replica, 0);
    wait_until("the replica is empty", || keys(&replica) == 0);
}

#[test]
fn flushall_and_a_restart_from_files_reach_a_watched_replica() {
    let (mut primary, replica) = group(Redis, &[]);
    let _sentinel = watch(&replica);
    // The replica misses FLUSHALL, which the backlog does not keep.
    primary.set("repl-backlog-size", "16384");
    replica.pause();
    let mut conn = primary.conn();
    conn.ok("CLIENT KILL TYPE replica");
    (0..50).for_each(|_| drop(conn.argv(&["SET", "filler", &"v".repeat(10_000)])));
    conn.ok("FLUSHALL");
    replica.resume();
    wait_synced(&primary, &[&replica]);
    assert_eq!((keys(&replica), primary.info().number("sync_full")), (0, 2));

    // Redis's append-only file has the data but not the history.
    populate(&primary, &replica);
    primary.set("appendonly", "yes");
    primary.conn().ok("CONFIG REWRITE");
    wait_until("the file is written", || {
        let info = primary.info();
        info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
    });
    primary.stop();
    primary.restart();
    wait_until("the replica has copied", || primary.info().number("sync_full") == 1);
    wait_synced(&primary, &[&replica]);
    assert_eq!(keys(&replica), KEYS);
}

#[test]
fn expired_keys_do_not_count_as_lost() {
    let (mut primary, replica) = group(Redis, &[]);
    let _sentinel = watch(&replica);
    let mut conn = primary.conn();
    conn.ok("SAVE");
    conn.ok("DEBUG SET-ACTIVE-EXPIRE 0");
    (0..3 * KEYS).for_each(|key| drop(conn.ok(&format!("SET volatile:{key} value PX 20"))));
    wait_until("the replica has the keys", || keys(&replica) == 4 * KEYS);
    let exists = format!("EXISTS volatile:{}", 3 * KEYS - 1);
    wait_until("the keys have expired", || replica.conn().cmd(&exists).text() == "0");
    primary.kill();
    primary.restart();
    wait_until("the replica decides", || replica.info().has("master_sync_refused") || keys(&replica) == KEYS);
    assert_eq!(keys(&replica), KEYS);
}

#[test]
fn keys_that_were_deleted_while_the_replica_was_away_are_not_defended() {
    let (primary, mut replica) = group(Redis, &[("save", "3600 1")]);
    replica.stop();
    // The ID also changes when the primary frees its backlog, an hour after its last replica has left.
    primary.conn().ok("FLUSHALL");
    primary.conn().ok("DEBUG CHANGE-REPL-ID");
    replica.restart();
    let _sentinel = watch(&replica);
    wait_until("the replica decides", || replica.info().has("master_sync_refused") || keys(&replica) == 0);
    assert_eq!(keys(&replica), 0);
}

#[test]
fn a_replica_that_restarts_from_its_files_waits_for_sentinels() {
    in_parallel(vec![("save", "3600 1"), ("appendonly", "yes")], |directive| {
        let (mut primary, mut replica) = group(Basalt(1), &[*directive]);
        replica.stop();
        primary.kill();
        primary.restart();
        primary.conn().ok("SET new value");
        replica.restart();
        let _sentinel = watch(&replica);
        wait_for_refusal(&replica);
        replica.promote();
        primary.replicate(replica.port);
        wait_synced(&replica, &[&primary]);
        assert_eq!(keys(&primary), KEYS);
    });
}
