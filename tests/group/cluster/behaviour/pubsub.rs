//! Published messages between the nodes.

use super::{SLOT_B, after, assert_silent, members, moved_to, primary, replica, send, start, wait_for_blocked};
use crate::common::conn::encode;
use crate::common::{Conn, wait_until};
use crate::group::support::Member;
use basalt::control::cluster::groups::{MAX_UNSENT_BYTES, SILENCE_MS};
use basalt::shard::limits::WITHHELD_BUS_BYTES;
use std::thread;
use std::time::Duration;

/// Ways to publish the message `TEXT`.
const WAYS: [&str; 5] = [
    "PUBLISH b TEXT",
    "MULTI; PUBLISH b TEXT; EXEC",
    "MULTI; PUBLISH b TEXT; DBSIZE; EXEC",
    "EVAL redis.call('PUBLISH','b','TEXT') 0",
    "EVAL redis.call('PUBLISH','b','TEXT');redis.call('DBSIZE') 0",
];

fn subscribe(members: &[&Member], line: &str) -> Vec<Conn> {
    members.iter().map(|member| after(member, line)).collect()
}

#[track_caller]
fn assert_next(subscribers: &mut [Conn], text: &str) {
    subscribers.iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap().items()[2].text(), text));
}

#[test]
fn each_message_arrives_once_and_after_the_commit_of_the_writes_before_it() {
    let mut cluster = start(&[("shards", "2")]);
    let all = members(&cluster);
    let (mut everywhere, mut in_shard) = (subscribe(&all, "SUBSCRIBE b"), subscribe(&all[..3], "SSUBSCRIBE b"));
    for member in [primary(&cluster[0]), replica(&cluster[0])] {
        for (index, way) in WAYS.iter().enumerate() {
            let lines = way.replace("TEXT", &index.to_string());
            after(member, &lines);
            assert_next(&mut everywhere, &index.to_string());
            after(member, &lines.replace("PUBLISH", "SPUBLISH"));
            assert_next(&mut in_shard, &index.to_string());
        }
    }
    assert_eq!(cluster.conn(1).cmd("SPUBLISH b 1"), moved_to(&cluster[0]));

    let followers = cluster[0].others(cluster[0].primary());
    let mut publishers = WAYS.map(|_| cluster.conn(0));
    followers.iter().for_each(|member| cluster[0][*member].pause());
    publishers.iter_mut().zip(WAYS).for_each(|(conn, way)| send(conn, &format!("INCR b; {way}")));
    assert_silent(&mut everywhere);
    followers.iter().for_each(|member| cluster[0][*member].resume());
    WAYS.iter().for_each(|_| assert_next(&mut everywhere, "TEXT"));

    cluster.move_slots(0, 1, SLOT_B);
    for (conn, member) in in_shard.iter_mut().zip(members(&cluster)) {
        assert_eq!(conn.read().unwrap().items()[0].text(), "sunsubscribe");
        assert_eq!(member.conn().cmd("SSUBSCRIBE b"), moved_to(&cluster[1]));
    }
    assert_silent(&mut everywhere);
}

#[test]
fn a_node_that_stalls_for_seconds_misses_no_message() {
    let mut cluster = start(&[]);
    let slow = cluster[1].primary();
    let (mut publisher, mut subscriber) = (cluster.conn(0), [after(&cluster[1][slow], "SUBSCRIBE b")]);
    cluster[1][slow].pause();
    publisher.ok("PUBLISH b early");
    thread::sleep(Duration::from_millis(SILENCE_MS));
    publisher.ok("PUBLISH b late");
    cluster[1][slow].resume();
    ["early", "late"].iter().for_each(|text| assert_next(&mut subscriber, text));
}

#[test]
fn publishers_wait_for_their_own_group_and_not_for_a_stuck_node() {
    let mut cluster = start(&[]);
    let text = "x".repeat(1 << 20);
    let (leader, mut subscriber) = (cluster[0].primary(), [after(primary(&cluster[1]), "SUBSCRIBE b")]);
    let (followers, mut publisher) = (cluster[0].others(leader), cluster.conn(0));
    followers.iter().for_each(|member| cluster[0][*member].pause());
    send(&mut publisher, "SET b 1");
    let count = 3 * WITHHELD_BUS_BYTES / text.len();
    let (mut writer, flood) = (publisher.writer(), encode(&["PUBLISH", "b", &text]).repeat(count));
    let flooding = thread::spawn(move || writer.write_all(&flood).unwrap());
    wait_for_blocked(&cluster[0][leader], 1);
    followers.iter().for_each(|member| cluster[0][*member].resume());
    (0..count).for_each(|_| assert_next(&mut subscriber, &text));
    flooding.join().unwrap();

    let (stuck, mut publisher) = (followers[0], cluster.conn(0));
    let mut healthy = [after(&cluster[0][followers[1]], "SSUBSCRIBE b")];
    cluster[0][stuck].pause();
    for _ in 0..3 * MAX_UNSENT_BYTES / 2 / text.len() {
        assert_eq!(publisher.argv(&["SPUBLISH", "b", &text]).int(), 0);
        assert_next(&mut healthy, &text);
        let queued = cluster[0][leader].info().number("mem_cluster_links") as usize;
        assert!(queued < MAX_UNSENT_BYTES + 4 * text.len(), "{queued}");
    }
    cluster[0][stuck].resume();
    let mut late = after(&cluster[0][stuck], "SSUBSCRIBE c");
    wait_until("the node gets messages again", || {
        publisher.ok("SPUBLISH c 1");
        late.try_read().unwrap().is_some()
    });
}

#[test]
fn a_removed_group_invalidates_missing_keys_and_keeps_its_subscribers_while_messages_reach_it() {
    let mut cluster = start(&[("shards", "2")]);
    let nodes = [primary(&cluster[1]), replica(&cluster[1])];
    let (caches, mut subscribers) =
        (subscribe(&nodes, "HELLO 3; READONLY; CLIENT TRACKING ON; GET a"), subscribe(&nodes, "SUBSCRIBE b"));
    let by_prefix = subscribe(&nodes, "HELLO 3; CLIENT TRACKING ON BCAST");
    cluster.move_slots(1, 0, cluster.share(1));
    for mut cache in by_prefix {
        assert!(cache.read().unwrap().items()[1].is_nil());
    }
    for mut cache in caches {
        assert_eq!(cache.read().unwrap().items()[1].items()[0].text(), "a");
    }
    cluster.ask_until_ok(1, "CLUSTER GROUPS LEAVE");
    subscribers.extend(subscribe(&nodes, "SUBSCRIBE b"));
    for pause_ms in [0, SILENCE_MS] {
        thread::sleep(Duration::from_millis(pause_ms));
        for publisher in [primary(&cluster[0]), replica(&cluster[0]), nodes[0]] {
            after(publisher, "PUBLISH b news");
            assert_next(&mut subscribers, "news");
        }
    }
    let mut late = nodes[0].conn();
    assert_eq!(late.cmd("GET b"), moved_to(&cluster[0]));

    (0..3).for_each(|member| cluster[0][member].pause());
    for (index, mut conn) in subscribers.into_iter().enumerate() {
        if let Err(error) = conn.read_to_end() {
            panic!("subscriber {index} is not closed: {error}. A new one gets {:?}", late.cmd("PSUBSCRIBE *"));
        }
    }
    assert!(late.cmd("PSUBSCRIBE *").text().starts_with("CLUSTERDOWN"));
}

#[test]
fn a_subscriber_without_its_shard_channel_is_closed_unless_it_has_another_use() {
    let cluster = start(&[("shards", "2")]);
    let nodes = [primary(&cluster[0]), replica(&cluster[0])];
    let mut pure = [after(nodes[0], "HELLO 3; SSUBSCRIBE b; PING"), after(nodes[1], "SSUBSCRIBE b")];
    let mut shared = ["SSUBSCRIBE c", "SUBSCRIBE c", "GET c", "CLIENT TRACKING ON; PING"]
        .map(|lines| after(nodes[0], &format!("HELLO 3; SSUBSCRIBE b; {lines}")));
    cluster.move_slots(0, 1, SLOT_B);
    for conn in pure.iter_mut().chain(&mut shared) {
        assert_eq!(conn.read().unwrap().items()[0].text(), "sunsubscribe");
    }
    assert!(pure.iter_mut().all(Conn::closed));
    for mut returning in nodes.map(|node| after(node, "HELLO 3")) {
        assert_eq!(returning.cmd("SSUBSCRIBE b"), moved_to(&cluster[1]));
        assert!(returning.closed());
    }
    for conn in &mut shared {
        assert_eq!(conn.ok("SUNSUBSCRIBE b").items()[0].text(), "sunsubscribe");
    }
}
