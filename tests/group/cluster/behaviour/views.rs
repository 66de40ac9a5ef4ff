//! The descriptions of the cluster, redirections, and reads from replicas.

use super::{SLOT_B, after, assert_refused, members, moved_to, prepare, primary, replica, send, start};
use crate::common::node::{Kind, Node};
use crate::common::{Conn, Reply, wait_until};
use crate::group::support::{Cluster, Group, Member};
use std::collections::BTreeSet;

fn id(member: &Member) -> String {
    member.conn().ok("CLUSTER MYID").text()
}

fn ids(group: &Group) -> BTreeSet<String> {
    group.current().into_iter().map(|member| id(&group[member])).collect()
}

/// Checks that every node describes the current members of both groups.
#[track_caller]
fn assert_described(cluster: &Cluster) {
    cluster.settle();
    let count = members(cluster).len();
    for (index, group) in cluster.groups.iter().enumerate() {
        let (leader, ids, share) = (primary(group), ids(group), cluster.share(index));
        let (leader_id, bounds) = (id(leader), [*share.start(), *share.end()].map(|slot| Reply::Int(slot.into())));
        for member in members(cluster) {
            let (mut conn, mut row) = (member.conn(), Vec::new());
            wait_until("CLUSTER SLOTS has all members", || {
                row = conn.ok("CLUSTER SLOTS").items()[index].items();
                row[2..].iter().map(|node| node.items()[2].text()).collect::<BTreeSet<_>>() == ids
            });
            assert_eq!((&row[..2], row[2].items()[1].int()), (&bounds[..], i64::from(leader.port)));

            let shards = conn.ok("CLUSTER SHARDS").items();
            let shard = shards.iter().find(|shard| shard.get("slots").unwrap().items() == bounds).unwrap();
            let nodes = shard.get("nodes").unwrap().items();
            assert_eq!((shards.len(), nodes.len()), (2, ids.len()));
            for node in nodes {
                let [id, role, health] = ["id", "role", "health"].map(|field| node.get(field).unwrap().text());
                assert_eq!((ids.contains(&id), role == "master", &*health), (true, id == leader_id, "online"));
            }

            let nodes = conn.ok("CLUSTER NODES").text();
            let line = |id: &str| nodes.lines().find(|line| line.starts_with(id)).unwrap();
            assert!(line(&leader_id).ends_with(&format!(" connected {}-{}", share.start(), share.end())), "{nodes}");
            assert!(line(&id(member)).contains(" myself,"), "{nodes}");
            assert_eq!(nodes.matches(&format!("slave {leader_id}")).count(), ids.len() - 1, "{nodes}");
            assert_eq!(conn.ok(&format!("CLUSTER REPLICAS {leader_id}")).items().len(), ids.len() - 1);
        }
    }
    for member in members(cluster) {
        for field in ["state:ok", "slots_ok:16384", "size:2", &format!("known_nodes:{count}")] {
            wait_until(field, || member.conn().ok("CLUSTER INFO").text().contains(&format!("cluster_{field}\r")));
        }
    }
}

#[test]
fn all_nodes_describe_the_cluster_through_a_failover_and_changes_of_members() {
    let mut cluster = start(&[]);
    assert_described(&cluster);
    cluster.conn(0).ok("SET b 1");
    let (old, ids_before) = (cluster[0].primary(), ids(&cluster[0]));
    cluster[0][old].kill();
    wait_until("the other group knows", || cluster.conn(1).ok("CLUSTER NODES").text().contains("slave,fail"));
    assert_eq!(cluster.conn(1).ok("CLUSTER SLOTS").items()[0].items().len(), 2 + 2);
    cluster[0][old].start();
    cluster[0].settle();
    assert_eq!(ids(&cluster[0]), ids_before);

    let (old, new) = (cluster[0].primary(), cluster[0].add_member());
    cluster[0][new].start();
    assert_refused(&mut cluster[0][new].conn(), "GET b", "CLUSTERDOWN");
    replica(&cluster[0]).conn().ok(&format!("GROUP REPLACE {} {}", cluster[0][old].address, cluster[0][new].address));
    cluster[0].retire(old);
    let added = cluster[1].add_member();
    cluster[1][added].start();
    cluster.conn(1).ok(&format!("GROUP ADD {}", cluster[1][added].address));
    cluster.groups.iter().for_each(|group| _ = group.settle());
    assert_described(&cluster);
    assert_eq!(cluster[1][added].conn().cmd("GET b"), moved_to(&cluster[0]));
    assert_eq!(after(&cluster[0][new], "READONLY").cmd("GET b").text(), "1");
    cluster[0].wait_for_field(old, "group_state", "removed");
    assert_refused(&mut after(&cluster[0][old], "READONLY"), "GET b", "CLUSTERDOWN");
}

#[test]
fn clients_are_sent_to_announced_addresses_and_to_the_ports_of_shards() {
    let mut cluster = prepare(&[]);
    for index in 0..3 {
        let member = &mut cluster[1][index];
        member.configure("shards", "2");
        member.configure("core-endpoints", "yes");
        member.configure("core-port-base", &(member.port + 4).to_string());
    }
    let cluster = cluster.started().joined();
    let redirection = cluster.conn(0).cmd("SET a 1").text();
    let port: u16 = redirection.rsplit(':').next().unwrap().parse().unwrap();
    assert_eq!(port, primary(&cluster[1]).port + 5, "{redirection}");
    Conn::open(port).ok("SET a 1");
    assert_eq!(
        cluster.conn(0).ok("CLUSTER SLOTS").items().last().unwrap().items()[2].items()[1].int(),
        i64::from(port)
    );

    let (owner, mut other) = (primary(&cluster[0]), replica(&cluster[1]).conn());
    let spare = owner.spare_port;
    owner.conn().ok(&format!(
        "CONFIG SET cluster-announce-ip 127.0.0.9 cluster-announce-port {spare} cluster-announce-hostname localhost"
    ));
    wait_until("the address is known", || other.cmd("GET b").text() == format!("MOVED 3300 127.0.0.9:{spare}"));
    other.ok("CONFIG SET cluster-preferred-endpoint-type hostname");
    assert_eq!(other.cmd("GET b").text(), format!("MOVED 3300 localhost:{spare}"));
    // The groups keep using the addresses of their `group` lines.
    cluster.move_slots(1, 0, cluster.share(1));
    assert_eq!(cluster.conn(0).cmd("GET a").text(), "1");
}

#[test]
fn a_replica_serves_a_key_or_redirects_even_if_it_has_missed_the_transfer() {
    // The paused replica may be Raft's leader, and must be replaced before the request for a transfer times out.
    let mut cluster = start(&[("group-timeout", "4000")]);
    let outside = Node::start(Kind::Basalt(1), &[("repl-timeout", "60")]);
    outside.replicate(primary(&cluster[0]).port);
    cluster.conn(0).ok("SET b 1");
    wait_until("the outside replica has the key", || outside.conn().cmd("GET b").text_or_nil() == "1");
    assert_eq!(cluster.conn(0).ok("CLUSTER NODES").text().lines().count(), 6);
    assert_eq!(replica(&cluster[0]).conn().cmd("GET b"), moved_to(&cluster[0]));
    for line in ["SET b 2", "EVAL #!lua\nreturn(1) 1 b"] {
        let words: Vec<_> = line.split(' ').collect();
        assert_eq!(after(replica(&cluster[0]), "READONLY").argv(&words), moved_to(&cluster[0]));
    }
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        let late = cluster[from].others(cluster[from].primary())[0];
        let mut reader = after(&cluster[from][late], "READONLY");
        wait_until("the replica has the key", || reader.cmd("GET b").text_or_nil() == "1");
        cluster[from][late].pause();
        cluster.move_slots(from, to, SLOT_B);
        cluster[from][late].resume();
        let moved = moved_to(&cluster[to]);
        wait_until("the replica knows the new owner", || {
            send(&mut reader, &["GET b"; 100].join("; "));
            let replies: Vec<_> = (0..100).map(|_| reader.read().unwrap()).collect();
            assert!(!replies.iter().any(Reply::is_nil), "{replies:?}");
            replies.contains(&moved)
        });
    }
    wait_until("the outside replica has deleted the key", || outside.conn().cmd("GET b").is_nil());
}
