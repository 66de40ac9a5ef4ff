//! Failovers by Basalt's Sentinel in which a node with less data must not win.

use crate::common::sentinels::{FAILOVER_TIMEOUT, field, primary_port};
use crate::common::{Kind, Link, Node, Reply, Sentinels, wait_until, wait_up_to};
use crate::replication::support::{in_parallel, wait_link_up};

const OWN: Kind = Kind::Basalt(1);

/// A primary with a key, and its replica, which is connected through a link that can be stalled.
struct Pair {
    primary: Node,
    replica: Node,
    link: Link,
}

impl Pair {
    fn start(kind: Kind) -> Pair {
        let directives = [("repl-timeout", "60")];
        let (primary, replica) = (Node::start(kind, &directives), Node::start(kind, &directives));
        let link = Link::to(primary.port);
        replica.replicate(link.port);
        wait_link_up(&replica);
        let mut conn = primary.conn();
        conn.ok("SET first 1");
        assert_eq!(conn.cmd("WAIT 1 60000").int(), 1);
        Pair { primary, replica, link }
    }

    /// Starts one Sentinel and waits until it has read the replica's INFO.
    fn watch(&self, lines: &str) -> Sentinels {
        let monitor = format!("sentinel monitor group 127.0.0.1 {} 1\n{lines}", self.primary.port);
        let sentinel = Node::start_sentinel(OWN, &monitor);
        wait_up_to(FAILOVER_TIMEOUT, "the Sentinel sees the replica", || {
            let replicas = sentinel.conn().cmd("SENTINEL REPLICAS group").items();
            replicas.iter().any(|replica| replica.get("master-link-status").is_some_and(|status| status.text() == "ok"))
        });
        Sentinels(vec![sentinel])
    }
}

/// ACL rules with which a primary denies commands to the Sentinel.
const DENIALS: [&str; 2] = ["-failover", "-failover -client|pause"];

fn denying() -> Vec<(Kind, &'static str)> {
    [OWN, Kind::Redis].into_iter().flat_map(|kind| DENIALS.map(|rule| (kind, rule))).collect()
}

#[test]
fn a_primary_that_denies_failover_is_replaced_when_the_replica_has_caught_up() {
    in_parallel(denying(), |(kind, rule)| {
        let pair = Pair::start(*kind);
        let sentinel = pair.watch("");
        pair.primary.conn().ok(&format!("ACL SETUSER default {rule}"));
        pair.link.stall(true);
        pair.primary.conn().ok("SET last 1");
        // Retry, because the leader gives up after a few seconds, which a busy machine may exceed.
        wait_up_to(FAILOVER_TIMEOUT, "the replica takes over", || {
            sentinel.0[0].conn().cmd("SENTINEL FAILOVER group");
            if sentinel.0[0].log().contains("does not hand over by itself") {
                pair.link.stall(false);
            }
            primary_port(&sentinel.0[0]) == pair.replica.port && {
                assert_eq!(pair.replica.conn().cmd("EXISTS first last").int(), 2, "{kind:?} {rule}");
                true
            }
        });
    });
}

#[test]
fn a_replica_that_stays_behind_is_promoted_only_by_force() {
    in_parallel(denying(), |(kind, rule)| {
        let pair = Pair::start(*kind);
        let sentinel = pair.watch("sentinel failover-timeout group 600");
        let sentinel_log = || sentinel.0[0].log();
        pair.primary.conn().ok(&format!("ACL SETUSER default {rule}"));
        pair.link.stall(true);
        pair.primary.conn().ok("SET last 1");
        sentinel.fail_over();
        wait_up_to(FAILOVER_TIMEOUT, "it ends", || {
            ["-failover-abort", "+promoted"].iter().any(|end| sentinel_log().contains(end))
        });
        assert!(pair.replica.info().is_replica(), "{kind:?} {rule}");
        wait_until("the primary has its role", || !pair.primary.info().is_replica());
        pair.primary.conn().ok("SET after 1");
        assert_eq!(pair.primary.conn().cmd("EXISTS first last after").int(), 3);

        sentinel.0[0].conn().ok("SENTINEL SET group failover-timeout 60000");
        sentinel.0[0].conn().ok("SENTINEL FAILOVER group FORCE");
        sentinel.wait_for_primary(&pair.replica);
    });
}

/// A write pause blocks PUBLISH, and so the hello message too.
#[test]
fn a_primary_that_holds_writes_back_is_not_down() {
    let primary = Node::start(OWN, &[]);
    let lines =
        format!("sentinel monitor group 127.0.0.1 {} 2\nsentinel down-after-milliseconds group 3000", primary.port);
    let sentinel = Node::start_sentinel(OWN, &lines);
    sentinel.conn().ok("SENTINEL DEBUG publish-period 100");
    wait_until("it is connected", || field(&sentinel, "flags") == "master");
    let mut conn = primary.conn();
    let mut connection = || {
        let clients = conn.cmd("CLIENT LIST").text();
        clients.lines().rfind(|line| line.contains("-cmd ")).and_then(|line| line.split(' ').next().map(str::to_owned))
    };
    wait_until("it has a name", || connection().is_some());
    let first = connection();
    primary.conn().ok("CLIENT PAUSE 600000 WRITE");
    wait_up_to(FAILOVER_TIMEOUT, "it reconnects", || connection().is_some_and(|id| Some(id) != first));
    assert!(!sentinel.log().contains("+sdown"), "{}", sentinel.log());
}

#[test]
fn a_primary_that_restarts_empty_is_replaced() {
    in_parallel(vec![OWN, Kind::Redis], |kind| {
        let mut pair = Pair::start(*kind);
        let sentinel = pair.watch("");
        // Simulates the delay before a full sync.
        pair.link.refuse(true);
        pair.primary.kill();
        pair.primary.restart();
        sentinel.wait_for_primary(&pair.replica);
        wait_until("the old primary has the key again", || {
            let mut conn = pair.primary.conn();
            conn.send(&["EXISTS", "first"]).and_then(|()| conn.read()).is_ok_and(|reply| reply == Reply::Int(1))
        });
    });
}

#[test]
fn a_primary_takes_its_role_back_when_the_target_of_its_failover_is_gone() {
    let (primary, mut target) = (Node::start(OWN, &[("repl-timeout", "60")]), Node::start(OWN, &[]));
    target.replicate(primary.port);
    wait_link_up(&target);
    wait_until("it is online", || primary.info().text("slave0").contains("state=online"));
    target.pause();
    let mut conn = primary.conn();
    conn.ok("SET before 1");
    conn.ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 50 FORCE", target.port));
    target.kill();
    primary.set("repl-timeout", "3");
    wait_up_to(FAILOVER_TIMEOUT, "it has given up", || primary.info().text("master_failover_state") == "no-failover");
    conn.ok("SET after 1");
    assert_eq!(conn.cmd("EXISTS before after").int(), 2);
}
