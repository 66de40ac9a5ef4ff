//! Set member expiry: its visibility to commands, and consistency across replicas, snapshots and copies.

use crate::common::{Conn, Kind, Node, Reply, wait_until};
use crate::replication::support::{expect_replies, wait_synced};

/// More members than the test's commands remove lazily, and enough to be written in several chunks.
const MANY: usize = 10_000;

fn primary_and_replica() -> Option<(Node, Node)> {
    let (primary, replica) = (Node::start(Kind::Basalt(2), &[]), Node::start(Kind::Basalt(3), &[]));
    replica.replicate(primary.port);
    wait_synced(&primary, &[&replica]);
    primary.server().is_basalt_or_skip("expiry of set members").then_some((primary, replica))
}

fn add_many(conn: &mut Conn, key: &str, expiry: &str) {
    let members: Vec<String> = (0..MANY).map(|n| format!("m{n}")).collect();
    conn.ok(&format!("SADDEX {key} {expiry} MEMBERS {MANY} {}", members.join(" ")));
}

#[test]
fn expiries_are_set_copied_and_replicated() {
    const SCRIPT: &str = r#"
        SADD s 1 2 3 4 => :4
        SEXPIRE s 100 XX MEMBERS 2 1 9 => [:0, :-2]
        OBJECT ENCODING s => "intset"
        SEXPIREAT s 4000000000 NX MEMBERS 3 1 1 2 => [:1, :0, :1]
        SPEXPIREAT s 4000000000001 MEMBERS 2 1 3 GT => [:1, :0]
        SEXPIRE s 100 XX LT MEMBERS 1 3 => [:0]
        SPERSIST s MEMBERS 3 2 2 9 => [:1, :-1, :-2]
        SPEXPIRE s 0 MEMBERS 2 4 4 => [:2, :-2]
        SADD s 1 => :0
        SEXPIRETIME s MEMBERS 3 1 2 4 => [:4000000001, :-1, :-2]
        SADDEX s MNX MEMBERS 2 1 5 => :0
        SADDEX s MXX MEMBERS 2 1 5 => :0
        SADDEX s MEMBERS 2 5 6 EX 1000 => :1
        SADDEX s MEMBERS 1 5 => :1
        SREM s 6 => :1
        SADDEX s KEEPTTL MEMBERS 2 1 6 => :1
        STTL s MEMBERS 2 5 6 => [:-1, :-1]
        STTL s MEMBERS 2 5 => -ERR The `nummembers` parameter must match the number of arguments
        COPY s copy => :1
        SMOVE s large 1 => :1
    "#;
    const RESULT: &str = "
        SPEXPIRETIME copy MEMBERS 2 1 2 => [:4000000000001, :-1]
        SPEXPIRETIME restored MEMBERS 2 1 2 => [:4000000000001, :-1]
        SPEXPIRETIME large MEMBERS 2 1 m7 => [:4000000000001, :4100000000000]
    ";
    let Some((primary, replica)) = primary_and_replica() else { return };
    let mut conn = primary.conn();
    add_many(&mut conn, "large", "EXAT 4100000000");
    expect_replies(&mut conn, SCRIPT);
    let dump = conn.ok("DUMP copy").bytes();
    assert_eq!(conn.argv(&[&b"RESTORE"[..], b"restored", b"0", &dump]).text(), "OK");
    conn.ok("SUNIONSTORE plain copy");
    assert_ne!(conn.ok("DEBUG DIGEST-VALUE plain"), conn.ok("DEBUG DIGEST-VALUE copy"));
    let late = Node::start(Kind::Basalt(1), &[]);
    late.replicate(primary.port);
    wait_synced(&primary, &[&replica, &late]);
    for node in [&primary, &replica, &late] {
        expect_replies(&mut node.conn(), RESULT);
    }
}

#[test]
fn expired_members_are_hidden_until_they_are_removed() {
    const READS: &str = r#"
        SCARD s => :1
        SMEMBERS s => ["a"]
        SMISMEMBER s a m1 => [:1, :0]
        SPTTL s MEMBERS 1 m1 => [:-2]
        SSCAN s 0 COUNT 100000 => ["0", ["a"]]
        SRANDMEMBER s => "a"
        SRANDMEMBER s -2 => ["a", "a"]
        SINTER s other => ["a"]
        SDIFF other s => ["m1"]
        SORT_RO s ALPHA => ["a"]
        ZUNION 1 s => ["a"]
        ZINTERCARD 2 s other => :1
    "#;
    const WRITES: &str = r#"
        SUNIONSTORE union s other => :2
        SINTERSTORE inter s s => :1
        SDIFFSTORE diff s other => :0
        ZUNIONSTORE scored 2 s other WEIGHTS 0.1 inf => :2
        SMOVE s other m2 => :0
        SREM s m3 => :0
        SPERSIST s MEMBERS 1 m4 => [:-2]
        SPOP s => "a"
        SPOP s => $-1
        SADD s m5 m6 => :2
    "#;
    let Some((primary, replica)) = primary_and_replica() else { return };
    let mut conn = primary.conn();
    for line in ["DEBUG SET-ACTIVE-EXPIRE 0", "SADD s a", "SADD other a m1"] {
        conn.ok(line);
    }
    add_many(&mut conn, "s", "PX 1");
    wait_synced(&primary, &[&replica]);
    wait_until("the members have expired", || replica.conn().cmd("SISMEMBER s m1").int() == 0);
    expect_replies(&mut replica.conn(), READS);
    expect_replies(&mut conn, READS);
    expect_replies(&mut conn, WRITES);
    assert!(matches!(conn.ok("SPOP s 1").items()[0].text().as_str(), "m5" | "m6"));
    assert!(primary.info().number("expired_subkeys") < MANY as i64);
    conn.ok("DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the active cycle removes the rest", || primary.info().number("expired_subkeys") == MANY as i64);

    conn.ok("CONFIG SET notify-keyspace-events Ksg");
    let mut subscriber = primary.conn();
    subscriber.ok("SUBSCRIBE __keyspace@0__:short");
    conn.ok("SADDEX short PX 1 MEMBERS 1 a");
    for event in ["sadd", "sexpire", "sexpired", "del"] {
        assert_eq!(subscriber.read().expect(event).items()[2], Reply::Bulk(event.into()));
    }
    wait_synced(&primary, &[&replica]);
}
