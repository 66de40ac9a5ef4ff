//! Commands and nodes that would bypass the groups' records, and the commands that work as in a plain group.

use super::{SLOT_B, assert_refused, prepare, primary, replica, start};
use crate::common::node::{Kind, Node};
use crate::common::{Conn, free_port, wait_until};
use crate::group::support::{Cluster, Group};
use std::fs;

/// `ID` and `PORT` stand for those of the other group's primary.
const BYPASSING: &[&str] = &[
    "SETSLOT 3300 NODE ID",
    "SETSLOT 3300 MIGRATING ID",
    "SETSLOT 16000 IMPORTING ID",
    "SETSLOT 3300 STABLE",
    "ADDSLOTS 16000",
    "ADDSLOTSRANGE 16000 16001",
    "DELSLOTS 3300",
    "DELSLOTSRANGE 0 4000",
    "FLUSHSLOTS",
    "MEET 127.0.0.1 PORT",
    "FORGET ID",
    "RESET",
    "RESET HARD",
    "REPLICATE ID",
    "REPLICATE NO ONE",
    "FAILOVER FORCE",
    "FAILOVER TAKEOVER",
    "BUMPEPOCH",
    "SET-CONFIG-EPOCH 99",
    "SYNCSLOTS ESTABLISH SOURCE ID NAME ID SLOTSRANGE 16000 16001",
    "MIGRATION IMPORT 16000 16001",
];

fn state(cluster: &Cluster) -> [String; 2] {
    cluster.settle();
    [0, 1].map(|group| {
        let fields = ["primary", "epoch", "serial", "ranges"].map(|field| cluster.field(group, field));
        format!("{fields:?} {:?} {}", cluster.conn(group).ok("KEYS *"), cluster.info(group).text("cluster_groups"))
    })
}

fn assert_commands_are_refused(cluster: &Cluster) {
    let (id, port) = (cluster.conn(1).ok("CLUSTER MYID").text(), primary(&cluster[1]).port);
    for mut conn in [cluster.conn(0), replica(&cluster[0]).conn()] {
        for line in BYPASSING {
            let line =
                format!("CLUSTER {line}").replace(" ID", &format!(" {id}")).replace(" PORT", &format!(" {port}"));
            assert_refused(&mut conn, &line, "not allowed in a cluster of groups");
        }
        assert_refused(&mut conn, "REPLICAOF NO ONE", "not allowed in a group");
        assert_refused(&mut conn, "CONFIG SET durability async", "immutable");
    }
    for (line, text) in [
        ("TRIMSLOTS RANGES 1 3300 3300", "served by this node"),
        ("CLUSTER FAILOVER", "to a replica"),
        ("CLUSTER GROUPS CREATE", "already in a cluster"),
        ("CLUSTER GROUPS LEAVE", "still has 8192 slots"),
        ("CLUSTER GROUPS CANCEL", "No migrations"),
        ("CLUSTER GROUPS MOVE g0 0 1", "no other group"),
        ("CLUSTER GROUPS MOVE g1 8000 9000", "Slot 8192 does not belong"),
        ("CLUSTER GROUPS MOVE g1 0 16384", "out of range"),
        ("CLUSTER GROUPS MOVE g1 0", "syntax"),
        ("CLUSTER GROUPS JOIN nowhere", "HOST:PORT"),
    ] {
        assert_refused(&mut cluster.conn(0), line, text);
    }
}

fn assert_joins_are_refused(cluster: &Cluster) {
    let join = |port: u16| format!("CLUSTER GROUPS JOIN 127.0.0.1:{port}");
    let (contact, patient) = (join(replica(&cluster[0]).port), [("group-timeout", "20000")]);
    let namesake = cluster.prepare_group("g1", &patient).started();
    let mut conn = primary(&namesake).conn();
    assert_refused(&mut conn, &contact, "already has a group named 'g1'");
    assert_refused(&mut conn, &join(replica(&namesake).port), "member of this group");
    assert_refused(&mut conn, &join(free_port()), "refused");
    let bus_port = free_port().to_string();
    let ordinary = Node::start(Kind::Basalt(1), &[("cluster-enabled", "yes"), ("cluster-port", &bus_port)]);
    let (redis, mut plain) = (Node::start(Kind::Redis, &[]), Group::start(3, &patient));
    for port in [ordinary.port, redis.port, plain[0].port] {
        assert_refused(&mut conn, &join(port), "lacks 'cluster-enabled yes' or a 'group' directive");
    }
    assert_refused(&mut ordinary.conn(), &contact, "no 'group' directive");
    assert_refused(&mut primary(&plain).conn(), &contact, "cluster support disabled");

    primary(&plain).conn().ok("SET a 1");
    for member in plain.current() {
        plain[member].stop();
        plain[member].configure("cluster-enabled", "yes");
        plain[member].start();
        plain.settle();
    }
    assert_refused(&mut primary(&plain).conn(), &contact, "has keys");
    assert_eq!(primary(&plain).conn().ok("INCR a").int(), 2);
}

#[test]
fn bypassing_commands_and_unfit_groups_are_refused_and_change_nothing() {
    let cluster = start(&[]);
    cluster.conn(0).ok("SET b 1");
    let before = state(&cluster);
    assert_commands_are_refused(&cluster);
    assert_joins_are_refused(&cluster);
    assert_eq!(state(&cluster), before);
}

#[test]
fn a_node_with_async_durability_does_not_start() {
    let (status, output) = prepare(&[("durability", "async")])[0][0].launch().run();
    assert!(!status.success() && output.contains("needs 'durability quorum'"), "{output}");
}

#[test]
fn the_ports_and_the_administration_of_a_group_work_in_a_cluster() {
    let mut cluster = prepare(&[]);
    for member in 0..3 {
        let port = cluster[0][member].spare_port.to_string();
        cluster[0][member].configure("group-primary-port", &port);
    }
    let mut cluster = cluster.started().joined();
    let follower = replica(&cluster[0]);
    let address = Conn::open(follower.sentinel_port).ok("SENTINEL GET-MASTER-ADDR-BY-NAME g0");
    assert_eq!(address.items()[1].text(), primary(&cluster[0]).port.to_string());
    let mut forwarded = Conn::open(follower.spare_port);
    forwarded.ok("SET b 1");
    follower.conn().ok("CONFIG REWRITE");
    let file = fs::read_to_string(follower.dir().join("member.conf")).unwrap();
    assert!(file.contains("cluster-enabled yes") && !file.contains("replicaof"), "{file}");
    follower.conn().ok("CLUSTER SAVECONFIG");
    assert!(!follower.dir().join("nodes.conf").exists());

    cluster.conn(0).ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    cluster.begin_move(0, 1, SLOT_B);
    wait_until("the key is copied", || cluster.info(0).number("cluster_transfer_copied_slots") == 1);
    cluster.conn(1).ok("DEBUG RELOAD");
    cluster.conn(0).ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    cluster.settle();
    assert_eq!(cluster.router().run(&["GET", "b"]).unwrap().text_or_nil(), "1");
    assert_refused(&mut forwarded, "GET a", "MOVED");

    let old = cluster[0].primary();
    cluster.conn(0).send(&["SHUTDOWN"]).unwrap();
    assert!(cluster[0][old].wait_for_end().success());
    cluster.settle();
    assert_eq!(cluster.router().run(&["INCR", "c"]).unwrap().int(), 1);
}
