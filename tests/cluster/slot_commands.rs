//! Tests of CLUSTERSCAN and CLUSTER SLOT-STATS.

use std::collections::BTreeMap;

use crate::cluster::support::{Cluster, Router};
use crate::common::{Kind, Reply, slot_of, wait_until};

/// Runs a complete scan and returns the sorted keys.
fn scan(router: &mut Router, mut cursor: String, options: &str) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let line = format!("CLUSTERSCAN {cursor} {options}");
        let page = router.run(&line.split(' ').collect::<Vec<_>>()).unwrap().items();
        keys.extend(page[1].items().iter().map(Reply::text));
        cursor = page[0].text();
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

#[test]
fn a_scan_covers_every_node_and_shard() {
    let cluster = Cluster::start(&[Kind::Basalt(3), Kind::Basalt(3)], &[], &[]);
    let mut router = Router::new(cluster.nodes[0].port);
    let mut keys: Vec<_> = (0..100).flat_map(|n| [format!("k{n}"), format!("{{a}}{n}")]).collect();
    keys.sort();
    keys.iter().for_each(|key| assert_eq!(router.run(&["SET", key, "v"]).unwrap().text(), "OK"));
    let tagged = &keys[100..];
    cluster.nodes[1].conn().ok(&format!("CLUSTER SETSLOT 15495 MIGRATING {}", cluster.ids[0]));
    for (cursor, options, expected) in [
        ("0", "COUNT 7", &keys[..]),
        ("0", "COUNT 1000 TYPE string", &keys),
        ("0", "SLOT 15495", tagged),
        ("0", "MATCH {a}*", tagged),
        ("0", "MATCH {a}* SLOT 3", &[]),
        // A cursor that Valkey returns in the middle of that slot.
        ("3bW]01-{a}-81031", "SLOT 15495", tagged),
    ] {
        assert_eq!(scan(&mut router, cursor.into(), options), expected, "{cursor} {options}");
    }
    let mut conn = cluster.nodes[1].conn();
    assert_eq!(conn.cmd("CLUSTERSCAN 0-{a}-x").text(), "ERR Invalid cursor");
    assert_eq!(conn.cmd("CLUSTERSCAN 0-{a}-0 SLOT 3").text(), "ERR Cursor slot mismatch with SLOT argument");
}

#[test]
fn slot_stats_cover_all_shards() {
    let cluster = Cluster::start(&[Kind::Basalt(3)], &[Kind::Basalt(2)], &[]);
    let node = &cluster.nodes[0];
    let stats = |query: &str, metric: &str| -> Vec<(i64, i64)> {
        let rows = node.conn().ok(&format!("CLUSTER SLOT-STATS {query}")).items();
        rows.iter().map(Reply::items).map(|row| (row[0].int(), row[1].get(metric).unwrap().int())).collect()
    };
    let mut conns = [(); 3].map(|()| node.conn());
    assert!(conns[0].cmd("CLUSTER SLOT-STATS ORDERBY cpu-usec").is_error());
    cluster.nodes.iter().for_each(|node| node.set("cluster-slot-stats-enabled", "yes"));
    for conn in &mut conns {
        conn.ok("SET a 1");
    }
    conns[0].ok("GET b");
    assert_eq!(stats("ORDERBY network-bytes-in LIMIT 3", "network-bytes-in"), [(15495, 81), (3300, 20), (0, 0)]);
    assert_eq!(stats("SLOTSRANGE 15495 15495", "network-bytes-out"), [(15495, 15 + 81)]);
    wait_until("the replica counts what it applies", || {
        let rows = cluster.nodes[1].conn().ok("CLUSTER SLOT-STATS SLOTSRANGE 15495 15495").items();
        rows[0].items()[1].get("network-bytes-in").unwrap().int() == 81
    });

    // Slots that share a segment, and one that has several.
    let mut counts = BTreeMap::from([(15495, 5001)]);
    (0..2000).for_each(|n| *counts.entry(slot_of(format!("k:{n}").as_bytes()).into()).or_default() += 1);
    conns[0].ok("DEBUG POPULATE 5000 {a}");
    conns[0].ok("DEBUG POPULATE 2000 k");
    assert_eq!(BTreeMap::from_iter(stats(&format!("ORDERBY key-count LIMIT {}", counts.len()), "key-count")), counts);

    conns[0].ok("CLUSTER DELSLOTS 3300");
    assert_eq!(stats("SLOTSRANGE 3300 3300", "key-count"), []);
    conns[0].ok("CLUSTER ADDSLOTS 3300");
    wait_until("the slot starts anew", || stats("SLOTSRANGE 3300 3300", "network-bytes-in") == [(3300, 0)]);
    conns[0].ok("CONFIG RESETSTAT");
    assert_eq!(stats("ORDERBY network-bytes-in LIMIT 1", "network-bytes-in"), [(0, 0)]);
}
