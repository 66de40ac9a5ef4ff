//! Replicas and Sentinels over TLS.

use super::*;
use crate::common::sentinels::FAILOVER_TIMEOUT;
use crate::common::{Rng, free_port, info_field, ok, wait_up_to};

fn is_linked(replica: &mut Conn) -> bool {
    info_field(replica, "master_link_status").as_deref() == Some("up")
}

#[test]
fn a_node_replicates_from_and_to_redis() {
    let (pki, value) = (Pki::new(), Rng::new(2).bytes(1_000_000));
    for driver in DRIVERS {
        let chain = [Launch::redis(), Launch::basalt().args(&["--io-driver", driver]), Launch::redis()];
        let chain = chain.map(|launch| pki.launch(launch, "repl-diskless-sync-delay 0").start());
        let [mut first, mut middle, mut last] = chain.each_ref().map(Server::conn);
        assert_eq!(first.argv(&[b"SET".as_slice(), b"snapshot", &value]), ok());
        for (replica, primary) in [(&mut middle, &chain[0]), (&mut last, &chain[1])] {
            replica.ok(&format!("REPLICAOF localhost {}", primary.port + 1));
            wait_until("the link is up", || is_linked(replica));
        }
        assert_eq!(first.argv(&[b"SET".as_slice(), b"stream", &value]), ok());
        wait_until("the write has arrived", || last.cmd("EXISTS stream").int() == 1);
        assert!(last.cmd("GET snapshot").bytes() == value && last.cmd("GET stream").bytes() == value);
        assert!(info_field(&mut first, "slave0").unwrap().contains(&format!("port={},", chain[1].port + 1)));
    }
}

#[test]
fn a_replica_refuses_a_primary_of_a_foreign_authority() {
    let (ours, foreign) = (Pki::new(), Pki::new());
    let (replica, primary) =
        (ours.basalt(&[]), foreign.basalt(&["--tls-auth-clients", "no", "--repl-diskless-sync-delay", "0"]));
    let mut conn = replica.conn();
    conn.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port + 1));
    wait_for_log(&replica, "invalid peer certificate");
    assert!(!is_linked(&mut conn));
    conn.ok(&format!("CONFIG SET tls-ca-cert-file {}", foreign.path("ca.crt")));
    wait_until("the link is up", || is_linked(&mut conn));
}

const NODE: &str = "repl-diskless-sync-delay 0
user replica on >copies +psync +replconf +ping
user sentinel on >watches allchannels +multi +exec +slaveof +replicaof +ping +subscribe +publish +info +role +client +config|rewrite +script|kill
masteruser replica
masterauth copies
";

const SENTINEL: &str = "sentinel auth-user group sentinel
sentinel auth-pass group watches
sentinel failover-timeout group 6000
";

#[test]
fn a_group_without_plain_ports_fails_over() {
    let pki = Pki::new();
    let start = |lines: &str, args: &[&str]| {
        let port = free_port();
        let text = pki.directives(port) + "port 0\nbind 127.0.0.1\ndir {dir}\nrequirepass secret\n" + lines;
        let server = Launch::basalt().bare().port(port).config("tls.conf", &text).args(args).spawn();
        wait_for_log(&server, "Ready to accept connections tls");
        server
    };
    let connect = |port| {
        let mut client = pki.connect(port, ALICE);
        client.ok("AUTH secret");
        client
    };
    let primary = start(NODE, &[]);
    let replicas = [(); 2].map(|()| start(&format!("{NODE}replicaof 127.0.0.1 {}", primary.port), &[]));
    let mut client = connect(primary.port);
    client.ok("INCR n");
    wait_until("both replicas have the write", || client.cmd("WAIT 2 100").int() == 2);
    let lines = format!("sentinel monitor group 127.0.0.1 {} 2\n{SENTINEL}", primary.port);
    let processes = [(); 3].map(|()| start(&lines, &["--sentinel"]));
    let mut sentinels = processes.each_ref().map(|sentinel| connect(sentinel.port));
    let field = |sentinel: &mut Conn, name| sentinel.cmd("SENTINEL MASTER group").get(name).unwrap().text();
    wait_up_to(FAILOVER_TIMEOUT, "the Sentinels know the group", || {
        sentinels.iter_mut().all(|one| field(one, "num-other-sentinels") == "2" && field(one, "num-slaves") == "2")
    });

    drop(primary);
    for sentinel in &mut sentinels {
        sentinel.ok("SENTINEL SET group down-after-milliseconds 1000");
    }
    let mut promoted = None;
    wait_up_to(FAILOVER_TIMEOUT, "the Sentinels have switched to a replica", || {
        promoted =
            replicas.iter().find(|node| sentinels.iter_mut().all(|one| field(one, "port") == node.port.to_string()));
        promoted.is_some()
    });
    let mut client = connect(promoted.unwrap().port);
    assert_eq!(client.cmd("INCR n").int(), 2);
    wait_up_to(FAILOVER_TIMEOUT, "the other replica follows", || client.cmd("WAIT 1 100").int() == 1);
}

#[test]
fn the_cluster_bus_wants_a_certificate_where_clients_need_none() {
    let pki = Pki::new();
    let start = |launch: Launch| {
        let bus = free_port();
        let lines = "cluster-enabled yes\ntls-cluster yes\ntls-auth-clients no\nrepl-diskless-sync-delay 0";
        (pki.launch(launch, &format!("{lines}\ncluster-port {bus}")).start(), bus)
    };
    let ((redis, _), (basalt, bus)) = (start(Launch::redis()), start(Launch::basalt()));
    let (mut primary, mut replica) = (redis.conn(), basalt.conn());
    primary.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    primary.ok(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", basalt.port + 1));
    let replicate = format!("CLUSTER REPLICATE {}", primary.ok("CLUSTER MYID").text());
    wait_until("they have met", || !replica.cmd(&replicate).is_error());
    wait_until("the link is up", || is_linked(&mut replica));
    let moved = |port: u16| format!("MOVED 15495 127.0.0.1:{port}");
    wait_until("a plain client gets the plain port", || replica.cmd("GET a").text() == moved(redis.port));
    assert_eq!(pki.connect(basalt.port + 1, "").cmd("GET a").text(), moved(redis.port + 1));
    let _stranger = pki.connect(bus, "");
    wait_for_log(&basalt, "peer sent no certificates");
}

#[test]
fn other_nodes_need_the_expected_name_and_clients_do_not() {
    let (pki, bus) = (Pki::new(), free_port());
    let primary = pki.basalt(&["--repl-diskless-sync-delay", "0"]);
    // The common name does not count beside a DNS name.
    let replica = pki.basalt(&["--tls-expected-peer-name", "server other"]);
    let mut conn = replica.conn();
    conn.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port + 1));
    wait_for_log(&replica, "none of the names in 'tls-expected-peer-name'");
    assert!(!is_linked(&mut conn) && pki.is_served(&replica, ALICE));
    for value in [" ", "a\tb"] {
        assert!(conn.argv(&["CONFIG", "SET", "tls-expected-peer-name", value]).text().contains("an empty string"));
    }
    assert!(!conn.argv(&["CONFIG", "SET", "tls-expected-peer-name", "other LocalHost"]).is_error());
    wait_until("the link is up", || is_linked(&mut conn));

    let lines = format!("cluster-enabled yes\ntls-cluster yes\ncluster-port {bus}\ntls-expected-peer-name node");
    let node = pki.launch(Launch::basalt(), &lines).start();
    let _stranger = pki.connect(bus, ALICE);
    wait_for_log(&node, "none of the names");
}
