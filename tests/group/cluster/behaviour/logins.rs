//! How groups log in to each other: passwords, users, TLS and `maxclients`, and what a link accepts.

use super::{SLOT_B, after, assert_refused, members, prepare, primary, replica};
use crate::common::server::TempDir;
use crate::common::{Conn, wait_until};
use crate::group::operation::access::issue;
use crate::group::support::{Cluster, Member};
use basalt::control::group::MAX_BUFFER_BYTES;
use std::process::Command;

fn link_request(member: &Member) -> String {
    format!("REPLCONF cluster-link g1 to {}", member.address)
}

fn assert_links_need_the_login(member: &Member) {
    member.conn().ok("ACL SETUSER shop on >secret ~* &* +@all -@admin");
    member.conn().ok("ACL SETUSER half on >secret +replconf");
    for line in [&link_request(member), "REPLCONF cluster-copy g1 for 1", "CLUSTER GROUPS MOVE g1 0 1"] {
        assert_refused(&mut Conn::open(member.port), line, "NOAUTH");
        assert_refused(&mut after(member, "AUTH shop secret"), line, "NOPERM");
        assert_refused(&mut after(member, "AUTH half secret"), line, "NOPERM");
    }
    assert!(after(member, "AUTH member secret").cmd("REPLCONF cluster-copy g1 for 1").is_error());
}

fn assert_malformed_input_is_harmless(member: &Member) {
    let id = u64::from_str_radix(member.info().text("cluster_groups_id"), 16).unwrap();
    let (mut link, mut subscriber) = (after(member, &link_request(member)), after(member, "SUBSCRIBE b"));
    for kind in ["heartbeat", "summary", "have", "apply", "verdict", "hand-over", "unknown", ""] {
        for rest in ["", "0", "-1", "%", "1 1 1 1 1 1 1 1 1 1 1 1", &format!("{0} {0} {0} {0}", u64::MAX)] {
            link.send_raw(format!("{id} {} {kind} {rest}\n{rest}\n", member.address).as_bytes()).unwrap();
        }
    }
    link.send_raw(format!("publish {} 0 1 7\nbforeignpublish {id} 0 1 3\nbown", id ^ 1).as_bytes()).unwrap();
    assert_eq!(subscriber.read().unwrap().items()[2].text(), "own");
    let endless = vec![b'x'; MAX_BUFFER_BYTES];
    for input in [&b"\xff\n"[..], b"publish 1\n", b"publish 1 2 1 1\n", b"publish 1 0 1 99999999999999\n", &endless] {
        let mut link = after(member, &link_request(member));
        link.send_raw(input).unwrap();
        assert!(link.read_to_end().unwrap().trim_ascii().is_empty());
    }
}

#[test]
fn the_rights_of_a_replica_are_enough_and_necessary() {
    let user = ("user", "member on >secret +psync +replconf +ping");
    let cluster = prepare(&[("requirepass", "admin"), user, ("masteruser", "member"), ("masterauth", "secret")]);
    let cluster = cluster.started().joined();
    assert_links_need_the_login(primary(&cluster[0]));
    assert_malformed_input_is_harmless(primary(&cluster[0]));
    cluster.conn(0).ok("SET b 1");
    cluster.move_slots(0, 1, SLOT_B);
    assert_eq!(cluster.conn(1).ok("GET b").text(), "1");
}

#[test]
fn a_wrong_password_is_explained_and_full_nodes_take_links() {
    let cluster = prepare(&[("requirepass", "right"), ("masterauth", "right")]).started();
    cluster.ask_until_ok(0, "CLUSTER GROUPS CREATE");
    let join = format!("CLUSTER GROUPS JOIN {}", primary(&cluster[0]).address);
    let (mut source, mut target) = (cluster.conn(0), cluster.conn(1));
    target.ok("CONFIG SET masterauth wrong");
    assert_refused(&mut target, &join, "WRONGPASS");
    target.ok("CONFIG SET masterauth right maxclients 1");
    source.ok("CONFIG SET maxclients 1");
    source.ok("SET b 1");
    target.ok(&join);
    wait_until("the move begins", || !source.cmd("CLUSTER GROUPS MOVE g1 3300 3300").is_error());
    wait_until("the key has moved", || target.cmd("GET b").text() == "1");
}

/// Starts a cluster whose links use TLS. Only group 0 has `tls-cluster`.
fn start_with_tls([cert, key, ca]: &[String; 3]) -> Cluster {
    let files = [("tls-cert-file", &**cert), ("tls-key-file", key), ("tls-ca-cert-file", ca)];
    let mut cluster = prepare(&[&files[..], &[("tls-replication", "yes")]].concat());
    for (group, tls_cluster) in cluster.groups.iter_mut().zip(["yes", "no"]) {
        for member in group.current() {
            let tls_port = group[member].spare_port;
            group[member].configure("tls-port", &tls_port.to_string());
            group[member].configure("tls-cluster", tls_cluster);
            group[member].address = format!("127.0.0.1:{tls_port}");
        }
        group.configure_group_lines();
    }
    cluster.started().joined()
}

#[test]
fn groups_use_tls_and_send_each_client_to_its_kind_of_port() {
    let folder = TempDir::new();
    issue(folder.path(), "node");
    let files = ["node.crt", "node.key", "node-ca.crt"].map(|name| folder.path().join(name).display().to_string());
    let cluster = start_with_tls(&files);
    let cli = |port: u16, line: &str| {
        let options = ["-c", "--tls", "--cert", &files[0], "--key", &files[1], "--cacert", &files[2], "-p"];
        let output = Command::new("redis-cli").args(options).arg(port.to_string()).args(line.split(' ')).output();
        String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned()
    };
    for (from, to, line) in [(0, 1, "GET a"), (1, 0, "GET b")] {
        assert_refused(&mut cluster.conn(from), line, &format!(":{}", primary(&cluster[to]).port));
    }
    let (leader, followers) = (primary(&cluster[0]).spare_port, [0, 1].map(|it| replica(&cluster[it]).spare_port));
    members(&cluster).iter().for_each(|member| member.set("port", "0"));
    assert_eq!(followers.map(|port| cli(port, "INCR b")), ["1", "2"]);
    assert_eq!(cli(leader, "CLUSTER GROUPS MOVE g1 3300 3300"), "OK");
    wait_until("the slot has moved", || cli(leader, "CLUSTER COUNTKEYSINSLOT 3300") == "0");
    for port in followers {
        wait_until("the key is served", || cli(port, "GET b") == "2");
        wait_until("redis-cli accepts the cluster", || {
            let output = cli(port, &format!("--cluster check 127.0.0.1:{port}"));
            output.contains("All nodes agree") && output.contains("All 16384 slots covered")
        });
    }
}
