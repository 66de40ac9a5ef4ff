//! Commands that wait or run while their slot moves, or while the primary changes.

use super::{SLOT_B, SPIN, after, assert_refused, fail_over, moved_to, primary, send, start, wait_for_blocked};
use crate::common::conn::is_gone;
use crate::common::{Conn, Reply, wait_until};
use crate::group::support::{Cluster, Member, Route};
use std::thread;

const SHARDS: [(&str, &str); 2] = [("shards", "3"), ("busy-reply-threshold", "60000")];

/// Starts a script with the given keys, and returns once it runs.
fn begin_script(member: &Member, body: &str, keys: &[&str], milliseconds: &str) -> Conn {
    let mut conn = after(member, "CONFIG RESETSTAT");
    conn.send(&[&["EVAL", body, &keys.len().to_string()], keys, &[milliseconds]].concat()).unwrap();
    wait_for_script(member);
    conn
}

fn wait_for_script(member: &Member) {
    wait_until("the script runs", || member.conn().ok("INFO commandstats").text().contains("cmdstat_time"));
}

/// Increments a counter in pipelines until it is refused, and returns its last value.
fn count_until_refused(mut conn: Conn, lines: &str) -> i64 {
    let (mut count, mut is_refused) = (0, false);
    while !is_refused {
        send(&mut conn, &[lines; 20].join("; "));
        for _ in 0..20 {
            let replies: Vec<_> = lines.split("; ").map(|_| conn.read().unwrap()).collect();
            if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
                assert!(["MOVED", "TRYAGAIN"].iter().any(|code| error.text().starts_with(code)), "{replies:?}");
                is_refused = true;
                continue;
            }
            count += 1;
            let value = match replies.last().unwrap() {
                Reply::Array(items) => items.last().unwrap().int(),
                other => other.int(),
            };
            assert_eq!((value, is_refused), (count, false), "{lines}");
        }
    }
    count
}

fn assert_pipelines_stop_cleanly(cluster: &Cluster, from: usize, to: usize) {
    let kinds = [
        "INCR {b}0",
        "MULTI; INCR {b}1; EXEC",
        "MULTI; DBSIZE; INCR {b}2; EXEC",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 {b}3",
    ];
    let conns = kinds.map(|lines| (cluster.conn(from), lines));
    let writers = conns.map(|(conn, lines)| thread::spawn(move || count_until_refused(conn, lines)));
    wait_until("all write", || cluster.conn(from).ok("EXISTS {b}0 {b}1 {b}2 {b}3").int() == 4);
    cluster.move_slots(from, to, SLOT_B);
    for (index, writer) in writers.into_iter().enumerate() {
        assert_eq!(cluster.conn(to).ok(&format!("GET {{b}}{index}")).text(), writer.join().unwrap().to_string());
    }
}

#[test]
fn a_transfer_redirects_exactly_the_commands_that_have_not_run() {
    let cluster = start(&SHARDS);
    let source = primary(&cluster[0]);
    let mut tracker = after(source, "SET b 1; HELLO 3; CLIENT TRACKING ON; GET b");
    let [mut watcher, mut patient] = [(); 2].map(|()| after(source, "WATCH b; MULTI; SET b 0"));
    let mut blocked = ["BLPOP {b}list 0", "XREAD BLOCK 0 STREAMS {b}stream $", "BLPOP c 0"].map(|line| {
        let mut conn = source.conn();
        send(&mut conn, line);
        conn
    });
    wait_for_blocked(source, 3);
    assert_pipelines_stop_cleanly(&cluster, 0, 1);
    assert_eq!(watcher.cmd("EXEC"), moved_to(&cluster[1]));
    assert_eq!(tracker.read().unwrap().items()[0].text(), "invalidate");
    blocked[..2].iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap(), moved_to(&cluster[1])));
    source.conn().ok("RPUSH c item");
    assert_eq!(blocked[2].read().unwrap().items()[1].text(), "item");

    let twice = format!("redis.call('INCR', 'b') {SPIN} return redis.call('INCR', 'b')");
    let mut script = begin_script(primary(&cluster[1]), &twice, &["b"], "300");
    cluster.move_slots(1, 0, SLOT_B);
    assert_eq!(script.read().unwrap().int(), 3);
    assert!(patient.cmd("EXEC").is_nil());
    assert_eq!(source.conn().ok("GET b").text(), "3");
}

#[test]
fn nothing_writes_to_a_slot_after_its_last_keys_are_copied() {
    let cluster = start(&SHARDS);
    let (source, target) = (primary(&cluster[0]), primary(&cluster[1]));
    source.conn().ok("SET b 1");
    source.conn().ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    target.conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    cluster.begin_move(0, 1, SLOT_B);
    // A script without keys holds no lock that the transfer could wait for. A channel has a slot, but no lock.
    let mut script = begin_script(
        source,
        &format!("redis.call('SPUBLISH', 'b', 1) {SPIN} return redis.call('INCR', 'b')"),
        &[],
        "1500",
    );
    source.conn().ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    let expected = if script.read().unwrap().is_error() { "1" } else { "2" };
    wait_until("the slot is closed", || source.conn().cmd("GET b").text().starts_with("TRYAGAIN"));
    for line in ["FLUSHALL", "FLUSHDB", "CLUSTER FLUSHSLOT 3300"] {
        assert_refused(&mut source.conn(), line, "undecided");
    }
    assert_refused(&mut source.conn(), &format!("MIGRATE 127.0.0.1 {} b 0 1000", target.port), "TRYAGAIN");
    assert_eq!(after(target, "ASKING").cmd("SET b 0"), moved_to(&cluster[0]));
    for member in [source, target] {
        member.conn().ok("DEBUG POPULATE 1 {b}");
    }
    source.conn().ok("SET c 1");
    target.conn().ok("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    cluster.settle();
    assert_eq!(target.conn().ok("GET b").text(), expected);
    assert_eq!(target.conn().ok("DBSIZE").int(), 1);
}

#[test]
fn a_hand_over_keeps_connections_and_a_lost_quorum_closes_them() {
    let mut cluster = start(&SHARDS);
    let old = primary(&cluster[0]);
    let mut watcher = after(old, "SET b 1; WATCH b; MULTI; SET b 0");
    let mut tracker = after(old, "HELLO 3; CLIENT TRACKING ON; GET b");
    let (mut subscriber, mut blocked) = (after(old, "SSUBSCRIBE b"), old.conn());
    send(&mut blocked, "BLPOP {b}list 0");
    wait_for_blocked(old, 1);
    let twice = format!("redis.call('INCR', 'c') {SPIN} return redis.call('INCR', 'c')");
    let mut script = begin_script(old, &twice, &["c"], "300");
    fail_over(&cluster[0]);
    cluster.settle();
    assert_eq!(script.read().unwrap().int(), 2);
    assert_eq!(watcher.cmd("EXEC"), moved_to(&cluster[0]));
    assert_eq!(blocked.read().unwrap(), moved_to(&cluster[0]));
    let mut writer = after(primary(&cluster[0]), "SET b 2; SPUBLISH b news");
    assert_eq!(tracker.read().unwrap().items()[0].text(), "invalidate");
    assert_eq!(subscriber.read().unwrap().items()[2].text(), "news");
    assert_eq!(writer.ok("GET c").text(), "2");

    let (last, others) = (cluster[0].primary(), cluster[0].others(cluster[0].primary()));
    others.iter().for_each(|member| cluster[0][*member].pause());
    send(&mut writer, "INCR b");
    wait_until("the write has run", || cluster[0][last].conn().ok("CLIENT LIST").text().contains("cmd=incr"));
    others.iter().for_each(|member| cluster[0][*member].kill());
    cluster[0][last].set("group-timeout", "300");
    assert_eq!(writer.read().ok(), None, "the write may still commit, so no error may invite a retry");
    for line in ["GET b", "SET b 1", "EVAL return(1) 1 b", "SPUBLISH b 1", "PUBLISH b 1", "DBSIZE", "FLUSHALL"] {
        assert_refused(&mut cluster[0][last].conn(), line, "CLUSTERDOWN");
    }
    assert_refused(&mut cluster[0][last].conn(), "GET a", "MOVED");
    cluster.conn(1).ok("SET a 1");
}

#[test]
fn a_block_that_outlasts_the_quorum_runs_to_its_end() {
    let mut cluster = start(&SHARDS);
    let leader = cluster[0].primary();
    let epoch = cluster.info(0).number("group_epoch");
    let mut conn = after(&cluster[0][leader], "CONFIG RESETSTAT; MULTI; INCR b");
    conn.argv(&["EVAL", SPIN, "0", "1500"]);
    send(&mut conn, "EVAL redis.call('INCR','b') 1 b; INCR b; EXEC");
    wait_for_script(&cluster[0][leader]);
    let others = cluster[0].others(leader);
    others.iter().for_each(|member| cluster[0][*member].pause());
    cluster[0][leader].set("group-timeout", "200");
    cluster[0].wait_for_field(leader, "group_state", "no-quorum");
    wait_until("the block has ended", || {
        let mut conn = cluster[0][leader].conn();
        send(&mut conn, "INFO commandstats");
        conn.read().is_ok_and(|stats| stats.text().contains("cmdstat_exec"))
    });
    cluster[0][leader].set("group-timeout", "20000");
    others.iter().for_each(|member| cluster[0][*member].resume());
    let read = || {
        cluster[0].settle();
        cluster.router().run(&["GET", "b"])
    };
    // The resumed members first read beacons from the time without a majority, and may seal the epoch for that. This
    // can take effect after the group looks settled, and the primary then closes its clients.
    let reply = read().unwrap_or_else(|error| {
        let reply = read().unwrap();
        assert!(is_gone(&error) && cluster.info(0).number("group_epoch") > epoch, "no election explains: {error}");
        reply
    });
    assert!(["(nil)", "3"].contains(&&*reply.text_or_nil()), "{reply:?}");
}

#[test]
fn a_primary_that_reaches_no_node_sends_its_clients_away() {
    let cluster = Cluster::start_proxied(2, &[]);
    let old = cluster[0].primary();
    let all = [cluster[0].nodes(), cluster[1].nodes()].concat();
    cluster[0].network().set_between(&[cluster[0].node(old)], &all, Route::Blackholed);
    cluster[0].wait_for_field(old, "group_state", "no-quorum");
    cluster[0].primary_among(&cluster[0].others(old));
    wait_until("it redirects", || cluster[0][old].conn().cmd("SET b 1").text().starts_with("MOVED"));
    assert!(after(&cluster[0][old], "SUBSCRIBE news").closed());
    assert_refused(&mut after(&cluster[0][old], "CLIENT SETINFO LIB-NAME GlideJS"), "SUBSCRIBE news", "MOVED");
    assert_refused(&mut cluster[0][old].conn(), "PUBLISH news 1", "MOVED");
    assert_refused(&mut cluster[0][old].conn(), "CLUSTER SLOTS", "CLUSTERDOWN");
    assert!(cluster[0][old].conn().ok("CLUSTER INFO").text().contains("cluster_state:fail"));
}
