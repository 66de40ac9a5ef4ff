//! Tests of pub/sub between cluster nodes.

use crate::cluster::support::Cluster;
use crate::common::{Conn, Kind};

fn next_message(conn: &mut Conn) -> String {
    conn.read().unwrap().items()[2].text()
}

#[test]
fn a_message_reaches_each_subscriber_once_and_in_order() {
    let events = [("notify-keyspace-events", "E$")];
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[Kind::Basalt(2), Kind::Redis], &events);
    let subscribe = |node: usize, line: &str| {
        let mut conn = cluster.nodes[node].conn();
        conn.ok(line);
        conn
    };
    let mut all = [0, 1, 2, 3].map(|node| subscribe(node, "SUBSCRIBE news"));
    let mut shard = [0, 2].map(|node| subscribe(node, "SSUBSCRIBE b"));
    // If keyspace events crossed nodes, this subscriber would receive one before the messages.
    all[1].ok("SUBSCRIBE __keyevent@0__:set");
    let large = "x".repeat(100_000);
    for (command, channel, publishers, subscribers) in
        [("PUBLISH", "news", &[0, 2, 3][..], &mut all[..]), ("SPUBLISH", "b", &[0, 2], &mut shard)]
    {
        cluster.nodes[0].conn().ok("SET b 1");
        for node in publishers {
            let mut conn = cluster.nodes[*node].conn();
            conn.ok(&format!("{command} {channel} {large}"));
            conn.ok(&format!("EVAL redis.call('{command}','{channel}','script') 0"));
            for line in ["MULTI", &format!("{command} {channel} block"), "EXEC"] {
                conn.ok(line);
            }
            for conn in subscribers.iter_mut() {
                assert!([(); 3].map(|()| next_message(conn)) == [&large, "script", "block"], "{command} on {node}");
            }
        }
    }
}
