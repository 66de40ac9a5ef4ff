//! Replicas that cannot apply a command: what they are sent, and that they do not count as having it.

use std::net::TcpListener;

use crate::common::conn::encode;
use crate::common::server::free_port;
use crate::common::{Conn, Kind, Node, Reply, wait_until};
use crate::differential::generator::words;
use crate::replication::support::fake::{SnapshotFraming, await_psync, full_resync};
use crate::replication::support::{in_parallel, wait_link_up};

const IDEMPOTENT: &str = "XADD s IDMP shop order-1 * f v";
const EXPIRING_FIELD: &str = "HSETEX h EX 1000 FIELDS 1 f v";
const EXPIRING_MEMBER: &str = "SEXPIRE set 1000 MEMBERS 1 a";
const RELEASE: &str = "XNACK s g FAIL IDS 1 1-0 FORCE";
const JSON: &str = "JSON.SET doc $ 1";
const PASSWORD: &[(&str, &str)] = &[("requirepass", "secret")];

struct Pair {
    primary: Node,
    replica: Node,
    conn: Conn,
}

impl Pair {
    fn start(kind: Kind, directives: &[(&str, &str)]) -> Pair {
        let patient = [("repl-timeout", "60")];
        let (primary, replica) =
            (Node::start(Kind::Basalt(2), &patient), Node::start(kind, &[&patient, directives].concat()));
        let mut conn = primary.conn();
        ["SADD set a", "XADD s 1 f v", "XGROUP CREATE s g 0"].iter().for_each(|line| drop(conn.ok(line)));
        replica.replicate(primary.port);
        wait_link_up(&replica);
        Pair { primary, replica, conn }
    }

    /// Makes the replica reconnect and announce `port`, as it would seem to from behind a proxy.
    fn announce(&mut self, port: u16) {
        self.replica.conn().ok(&format!("CONFIG SET replica-announce-port {port}"));
        self.replica.conn().ok("CLIENT KILL TYPE master");
        wait_until("the replica is back", || self.primary.info().number("sync_partial_ok") > 0);
    }

    /// Returns whether WAIT counts the replica for a new write that it has acknowledged.
    fn counts(&mut self) -> bool {
        self.conn.ok("INCR writes");
        self.conn.ok("WAIT 1 1");
        let offset = self.primary.info().offset();
        wait_until("the replica has acknowledged", || {
            let info = self.primary.info();
            let mut fields = if info.has("slave0") { info.text("slave0") } else { "" }.split(',');
            fields.find_map(|field| field.strip_prefix("offset=")?.parse().ok()) >= Some(offset)
        });
        let is_named = self.primary.log().contains("does not count");
        self.conn.ok(if is_named { "WAIT 1 300" } else { "WAIT 1 0" }).int() == 1
    }

    /// Runs `command` in a block with an ordinary write. Returns whether that arrives, and whether the replica counts.
    fn outcome(&mut self, command: &str) -> (bool, bool) {
        ["MULTI", "INCR order", command].iter().for_each(|line| drop(self.conn.ok(line)));
        assert!(!self.conn.ok("EXEC").items()[1].is_error(), "{command}");
        let counts = self.counts();
        (self.replica.conn().cmd("GET order") == self.conn.cmd("GET order"), counts)
    }
}

/// The replica counts after each command of `kept`, and no longer after `lost`. It never drops the rest of a block.
fn check(kind: Kind, directives: &[(&str, &str)], kept: &[&str], lost: &str) {
    let mut pair = Pair::start(kind, directives);
    for command in kept {
        assert_eq!(pair.outcome(command), (true, true), "{command}");
    }
    assert_eq!(pair.replica.conn().cmd("XRANGE s - +"), pair.conn.cmd("XRANGE s - +"));
    assert_eq!(pair.outcome(lost), (true, false), "{lost}");
    assert!(pair.primary.log().contains("has lost a write"), "{}", pair.primary.log());
    assert_eq!(pair.replica.info().number("unexpected_error_replies"), 0);
}

#[test]
fn redis_7_gets_what_it_can_apply_and_counts_until_it_loses_data() {
    let cases: Vec<(&[_], &[_], _)> = vec![
        (&[], &[IDEMPOTENT, IDEMPOTENT, "XCFGSET s IDMP-MAXSIZE 5"], RELEASE),
        (&[], &[], EXPIRING_MEMBER),
        (&[], &[], "BF.ADD filter a"),
        (PASSWORD, &[IDEMPOTENT], EXPIRING_FIELD),
    ];
    in_parallel(cases, |(directives, kept, lost)| check(Kind::Redis, directives, kept, lost));
}

#[test]
fn a_loss_prevents_a_failover_and_lasts_until_a_full_sync() {
    let mut pair = Pair::start(Kind::Redis, &[]);
    let other = Node::start(Kind::Basalt(1), &[]);
    other.conn().ok(JSON);
    assert_eq!(pair.conn.argv(&[&b"RESTORE"[..], b"doc", b"0", &other.conn().ok("DUMP doc").bytes()]).text(), "OK");
    assert!(!pair.counts());
    assert!(pair.primary.log().contains("lacks JSON.SET"), "{}", pair.primary.log());
    pair.conn.ok("CLIENT KILL TYPE replica");
    assert!(!pair.counts());
    assert_eq!(pair.primary.info().number("sync_partial_ok"), 1);
    pair.conn.ok("FAILOVER");
    wait_until("the failover is aborted", || pair.primary.log().contains("aborted: Replica has lost a write"));
    pair.conn.ok("DEL doc");
    pair.replica.promote();
    pair.replica.replicate(pair.primary.port);
    assert_eq!(pair.conn.ok("WAIT 1 0").int(), 1);
}

#[test]
fn a_replica_that_cannot_be_asked_gets_the_stream_and_does_not_count() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    in_parallel(vec![silent.local_addr().expect("a bound listener").port(), free_port()], |port| {
        let mut pair = Pair::start(Kind::Redis, &[("replica-announce-port", &port.to_string())]);
        assert_eq!(pair.outcome("INCR plain"), (true, true));
        assert_eq!(pair.outcome(IDEMPOTENT), (true, true));
        assert_eq!(pair.outcome(JSON), (false, false));
        assert!(pair.primary.log().contains("may lack JSON.SET"), "{}", pair.primary.log());
    });
}

#[test]
fn the_operator_can_vouch_for_a_replica_that_cannot_be_asked() {
    let mut pair = Pair::start(Kind::Redis, &[("replica-announce-port", &free_port().to_string())]);
    assert!(!pair.outcome(JSON).1);
    assert!(pair.primary.log().contains("repl-count-unverified"), "{}", pair.primary.log());
    pair.conn.ok("CONFIG SET repl-count-unverified yes");
    assert!(pair.counts());
    pair.announce(pair.replica.port);
    assert!(pair.counts());
    assert!(!pair.outcome(JSON).1, "a known loss is still one");
}

#[test]
fn the_answer_of_another_server_is_not_taken_for_the_replicas() {
    let strangers = [Node::start(Kind::Redis, &[]), Node::start(Kind::Basalt(1), PASSWORD)];
    in_parallel(vec![None, Some(strangers[0].port), Some(strangers[1].port)], |port| {
        let mut pair = Pair::start(Kind::Redis, &[]);
        pair.announce(port.unwrap_or(pair.primary.port));
        assert_eq!(pair.outcome(JSON), (false, false), "{port:?}");
        assert!(pair.primary.log().contains("may lack JSON.SET"), "{}", pair.primary.log());
    });
}

#[test]
fn a_replica_can_answer_while_it_loads_its_snapshot() {
    let primary = Node::start(Kind::Basalt(1), &[("repl-diskless-sync", "no"), ("repl-timeout", "60")]);
    let slow = [("key-load-delay", "10000"), ("loading-process-events-interval-bytes", "1024"), ("repl-timeout", "60")];
    let mut pair = Pair { conn: primary.conn(), primary, replica: Node::start(Kind::Redis, &slow) };
    (0..300).for_each(|key| drop(pair.conn.ok(&format!("SETRANGE {key} 50000 x"))));
    pair.replica.replicate(pair.primary.port);
    wait_until("the replica loads", || pair.replica.log().contains("Loading DB in memory"));
    assert_eq!(pair.outcome(JSON), (true, false));
}

#[test]
fn replicas_with_one_address_do_not_answer_for_each_other() {
    let mut pair = Pair::start(Kind::Redis, &[]);
    let sibling = Node::start(Kind::Basalt(1), &[]);
    pair.announce(sibling.port);
    sibling.replicate(pair.primary.port);
    wait_link_up(&sibling);
    pair.conn.ok(JSON);
    assert!(pair.conn.ok("WAIT 2 1500").int() < 2);
    wait_until("the doubt is logged", || pair.primary.log().contains("may lack JSON.SET"));
}

/// Acts as the primary of a node, and returns the link after an empty sync at offset 0.
fn link_to(replica: &Node) -> Conn {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    replica.replicate(listener.local_addr().expect("a bound listener").port());
    let mut link = Conn::over(listener.accept().expect("the replica connects").0).expect("a socket");
    await_psync(&mut link).expect("a handshake");
    link.send_raw(&full_resync(0, SnapshotFraming::Length, b"REDIS0003\xff", b"")).expect("an open link");
    wait_link_up(replica);
    link
}

#[test]
fn a_basalt_replica_does_not_acknowledge_a_command_that_has_failed() {
    let replica = Node::start(Kind::Basalt(2), &[]);
    let mut link = link_to(&replica);
    let stream = ["SET k v NEWER-OPTION", "REPLCONF GETACK *"].map(|line| encode(&words(line)));
    link.send_raw(&stream.concat()).expect("an open link");
    let said = String::from_utf8(link.read_to_end().expect("the replica closes the link")).expect("text");
    assert_eq!(said.matches("ACK").count(), said.matches("ACK\r\n$1\r\n0\r\n").count(), "{said}");
}

#[test]
fn a_basalt_replica_does_not_report_a_command_as_synced_while_it_may_fail() {
    let replica = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let mut link = link_to(&replica);
    let synced_offset = |ack: Reply| ack.items().get(4).map(Reply::text);
    let valid = encode(&words("SET k v"));
    let expected = Some(valid.len().to_string());
    link.send_raw(&valid).expect("an open link");
    wait_until("the write is synced", || synced_offset(link.read().expect("an acknowledgement")) == expected);

    // The next command reaches the file while the shard sleeps, and acknowledgements continue each second.
    let mut sleeper = replica.conn();
    sleeper.send(&["DEBUG", "SLEEP", "3"]).expect("sent");
    link.read().expect("an acknowledgement");
    link.send(&["SET", "k", "v", "NEWER-OPTION"]).expect("an open link");
    wait_until("the replica closes the link", || {
        let Ok(ack) = link.read() else { return true };
        assert_eq!(synced_offset(ack), expected);
        false
    });
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn each_peer_counts_for_the_commands_that_it_has() {
        check(Kind::Redis8, &[], &[EXPIRING_FIELD, IDEMPOTENT, RELEASE], EXPIRING_MEMBER);
        check(Kind::Redis8, PASSWORD, &[IDEMPOTENT, RELEASE], JSON);
        check(Kind::Valkey, &[], &[EXPIRING_FIELD, IDEMPOTENT, IDEMPOTENT], RELEASE);
        let mut pair = Pair::start(Kind::Valkey, PASSWORD);
        assert_eq!([EXPIRING_FIELD, IDEMPOTENT].map(|command| pair.outcome(command)), [(true, true); 2]);
        assert!(!pair.outcome(JSON).1);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn waitaof_does_not_count_a_lost_write() {
        let mut pair = Pair::start(Kind::Valkey, &[("appendonly", "yes"), ("appendfsync", "always")]);
        pair.outcome(IDEMPOTENT);
        assert_eq!(pair.conn.ok("WAITAOF 0 1 0").items()[1].int(), 1);
        pair.outcome(JSON);
        assert_eq!(pair.conn.ok("WAITAOF 0 1 1500").items()[1].int(), 0);
    }
}
