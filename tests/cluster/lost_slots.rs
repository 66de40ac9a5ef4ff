//! The keys of slots that a node loses or flushes.

use crate::common::{Conn, Kind, info_number, slot_of, wait_until};
use crate::support::Cluster;

/// More than one step removes.
const KEYS: usize = 5000;

/// Fills slot 3300.
fn fill(conn: &mut Conn) {
    conn.ok(&(0..KEYS).fold("MSET".to_owned(), |line, n| line + &format!(" {{b}}{n} 1")));
}

/// A primary takes slot 3300 without asking the other one.
fn seize(cluster: &Cluster, winner: usize) {
    let (mut conn, mut loser) = (cluster.nodes[winner].conn(), cluster.nodes[1 - winner].conn());
    conn.ok(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.ids[1 - winner]));
    conn.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", cluster.ids[winner]));
    wait_until("the loser redirects", || loser.cmd("GET b").is_error());
}

#[test]
fn keys_go_with_their_slot_but_not_those_written_after_its_return() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[Kind::Basalt(1)], &[]);
    let (mut conn, mut tracker) = (cluster.nodes[0].conn(), cluster.nodes[0].conn());
    let wait_for_keys = |keys: usize| {
        for node in [&cluster.nodes[0], &cluster.nodes[2]] {
            wait_until("a node has so many keys", || node.conn().ok("DBSIZE").int() == keys as i64);
        }
    };
    conn.ok("SET f stays");
    fill(&mut conn);
    wait_for_keys(KEYS + 1);
    for line in ["HELLO 3", "CLIENT TRACKING on", "GET {b}7"] {
        tracker.ok(line);
    }
    seize(&cluster, 1);
    wait_for_keys(1);
    assert_eq!(tracker.read().unwrap().items()[0].text(), "invalidate");

    seize(&cluster, 0);
    fill(&mut conn);
    wait_for_keys(KEYS + 1);
    conn.ok("CLUSTER FLUSHSLOT 3300");
    wait_for_keys(1);

    // A pause keeps the removal from beginning until the slot is back.
    fill(&mut conn);
    conn.ok("CLIENT PAUSE 600000 WRITE");
    seize(&cluster, 1);
    cluster.nodes[1].pause();
    conn.ok("CLUSTER BUMPEPOCH");
    conn.ok("CLUSTER DELSLOTS 3300");
    conn.ok("CLUSTER ADDSLOTS 3300");
    assert_eq!(conn.ok("DBSIZE").int(), KEYS as i64 + 1);
    conn.ok("CLIENT UNPAUSE");
    let again: String = (0..100).map(|n| format!(" {{b}}{n} 2")).collect();
    assert_eq!(conn.ok(&format!("MSETNX{again}")).int(), 1);
    wait_for_keys(101);
    assert_eq!(info_number(&mut conn, "sync_full"), 1);
}

#[test]
fn a_slot_is_not_given_away_under_a_write() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[], &[]);
    let (mut admin, mut writer) = (cluster.nodes[0].conn(), cluster.nodes[0].conn());
    let keys = (0..).map(|n| format!("k{n}")).filter(|key| cluster.slots(0).contains(&slot_of(key.as_bytes())));
    for (round, key) in keys.take(100).enumerate() {
        admin.send(&["CLUSTER", "SETSLOT", &slot_of(key.as_bytes()).to_string(), "NODE", &cluster.ids[1]]).unwrap();
        // Varies when the write arrives.
        for _ in 0..round % 4 {
            writer.ok("PING");
        }
        let (written, given) = (writer.argv(&["SET", &key, "1"]), admin.read().unwrap());
        assert!(written.is_error() != given.is_error(), "{key}: {written:?}, {given:?}");
    }
}
