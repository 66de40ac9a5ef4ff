//! `group-sentinel-port`: what Sentinel clients see of a group.

use crate::common::conn::is_gone;
use crate::common::{Conn, Launch, Reply, is_port_free, line_field, ok, pong, wait_until};
use crate::group::support::Group;
use redis::sentinel::{SentinelClient, SentinelServerType};
use std::net::TcpListener;

fn sentinel(group: &Group, member: usize) -> Conn {
    Conn::open(group[member].sentinel_port)
}

fn texts(reply: &Reply) -> Vec<String> {
    reply.items().iter().map(Reply::text).collect()
}

#[track_caller]
fn field(instance: &Reply, name: &str) -> String {
    instance.get(name).expect(name).text()
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert!(reply.is_error() && reply.text().contains(part), "no '{part}' in {reply:?}");
}

/// Returns the port of the primary that a Sentinel names, or `None` if it closes the connection or is electing.
fn named_port(conn: &mut Conn) -> Option<u16> {
    conn.send(&["SENTINEL", "get-master-addr-by-name", "g"]).unwrap();
    let reply = conn.read().inspect_err(|error| assert!(is_gone(error), "{error}")).ok()?;
    assert!(!reply.is_nil(), "go-redis takes a null for a missing key");
    assert!(!reply.is_error() || reply.text().starts_with("MASTERDOWN"), "Predis passes on {reply:?}");
    (!reply.is_error()).then(|| reply.items()[1].text().parse().unwrap())
}

fn closes_on(mut conn: Conn, command: &[&str]) -> bool {
    conn.send(command).unwrap();
    conn.read().is_err_and(|error| is_gone(&error))
}

fn replica_flags(conn: &mut Conn, address: &str) -> Option<String> {
    let replicas = conn.ok("SENTINEL replicas g").items();
    replicas.iter().find(|replica| field(replica, "name") == address).map(|replica| field(replica, "flags"))
}

/// Reads a pattern's events until one of `channel` arrives, and returns its message.
fn next_event(subscriber: &mut Conn, channel: &str) -> String {
    std::iter::repeat_with(|| texts(&subscriber.read().unwrap())).find(|event| event[2] == channel).unwrap().remove(3)
}

#[test]
fn every_member_describes_the_group_as_a_sentinel_would() {
    let group = Group::start(3, &[("group-timeout", "5000")]);
    let primary = group.settle();
    let own_ids: Vec<String> = (0..3).map(|member| sentinel(&group, member).ok("SENTINEL myid").text()).collect();
    for (member, proto) in [(0, "2"), (1, "3"), (2, "2")] {
        let mut conn = sentinel(&group, member);
        assert_eq!(field(&conn.ok(&format!("HELLO {proto}")), "mode"), "sentinel");
        assert_eq!(named_port(&mut conn), Some(group[primary].port));
        let described = conn.ok("SENTINEL primary g");
        assert_eq!(matches!(described, Reply::Map(_)), proto == "3");
        assert_eq!(conn.ok("SENTINEL masters").items(), std::slice::from_ref(&described));
        let fields = ["flags", "num-slaves", "num-other-sentinels", "quorum"].map(|name| field(&described, name));
        assert_eq!(fields, ["master", "2", "2", "2"]);
        for replica in group.others(primary) {
            assert_eq!(replica_flags(&mut conn, &group[replica].address).unwrap(), "slave");
        }
        let others = conn.ok("SENTINEL sentinels g").items();
        assert_eq!(others.len(), 2);
        for other in group.others(member) {
            let found = others.iter().find(|found| field(found, "runid") == own_ids[other]).unwrap();
            assert_eq!(field(found, "port"), group[other].sentinel_port.to_string());
        }
        assert!(conn.ok("SENTINEL ckquorum g").text().starts_with("OK 3 usable Sentinels"));
        assert_eq!(conn.ok("ROLE").items()[0].text(), "sentinel");
        let summary = format!("master0:name=g,status=ok,address={},slaves=2,sentinels=3", group[primary].address);
        assert!(conn.ok("INFO sentinel").text().contains(&summary));
    }

    let mut conn = sentinel(&group, 0);
    for line in ["SET g quorum 1", "MONITOR h 127.0.0.1 1 2", "REMOVE g", "RESET *"] {
        assert_error(conn.cmd(&format!("SENTINEL {line}")), "has no Sentinel settings");
    }
    assert_error(conn.cmd("SENTINEL FAILOVER g FORCE"), "can lose writes");
    assert_error(conn.cmd("SENTINEL FAILOVER other"), "No such master");
    assert!(!texts(&conn.ok("SENTINEL help")).iter().any(|line| line.starts_with("MONITOR")));
}

#[test]
fn the_connection_commands_match_those_of_a_redis_sentinel() {
    let group = Group::start(3, &[("group-timeout", "5000")]);
    group.settle();
    let redis = Launch::redis().config("sentinel.conf", "").args(&["--sentinel"]).start();
    let lines = "PING; PING a; PING a b; GET a; AUTH a; AUTH a b; HELLO 4; CLIENT GETNAME; CLIENT SETNAME a; \
        CLIENT GETNAME; SENTINEL; SENTINEL nothing; SENTINEL master; SENTINEL master x; SENTINEL replicas x; \
        SENTINEL sentinels x; SENTINEL ckquorum x; SENTINEL get-master-addr-by-name x; UNSUBSCRIBE; SUBSCRIBE a; \
        PSUBSCRIBE *; PING; ROLE; UNSUBSCRIBE; PUNSUBSCRIBE *; PING";
    let in_both_protocols = "CLIENT TRACKINGINFO; CLIENT CACHING YES; CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; \
        CLIENT TRACKINGINFO; PING; CLIENT TRACKINGINFO; CLIENT GETREDIR; CLIENT TRACKING ON BCAST; \
        CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST PREFIX a; CLIENT TRACKINGINFO; CLIENT TRACKING OFF; \
        CLIENT GETREDIR; CLIENT NO-EVICT ON; CLIENT NO-EVICT x; CLIENT UNBLOCK 99; CLIENT UNPAUSE; CLIENT LIST ID 99; \
        ACL WHOAMI; ACL GENPASS 0; COMMAND INFO get; SENTINEL pending-scripts; SENTINEL info-cache x";
    let (mut ours, mut theirs) = (sentinel(&group, 0), redis.conn());
    for line in lines.split(';') {
        assert_eq!(ours.cmd(line), theirs.cmd(line), "{line}");
    }
    for hello in ["HELLO 2", "HELLO 3"] {
        for conn in [&mut ours, &mut theirs] {
            conn.ok(hello);
            conn.send_raw(b"CLIENT REPLY OFF\r\nPING\r\nCLIENT REPLY ON\r\nCLIENT REPLY SKIP\r\nPING\r\n").unwrap();
            assert_eq!(conn.read().unwrap(), ok());
        }
        for line in in_both_protocols.split(';') {
            assert_eq!(ours.cmd(line), theirs.cmd(line), "{hello}: {line}");
        }
    }
    // The Sentinel of Redis 7.0 lacks QUIT.
    assert!(ours.cmd("QUIT") == ok() && ours.closed());
}

#[test]
fn every_command_of_a_sentinel_is_answered_unless_it_administers() {
    let refused = "acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users \
        client|kill client|pause publish shutdown sentinel|config sentinel|debug sentinel|flushconfig \
        sentinel|is-master-down-by-addr sentinel|is-primary-down-by-addr sentinel|monitor sentinel|remove \
        sentinel|reset sentinel|set sentinel|simulate-failure";
    let group = Group::start(3, &[("group-timeout", "5000"), ("requirepass", "secret"), ("masterauth", "secret")]);
    group.settle();
    let redis = Launch::redis().config("sentinel.conf", "").args(&["--sentinel"]).start();
    let mut bystander = sentinel(&group, 0);
    let names = texts(&bystander.ok("COMMAND LIST"));
    for name in texts(&redis.conn().ok("COMMAND LIST")) {
        assert!(names.contains(&name), "{name}");
    }
    for name in &names {
        let arity = bystander.ok(&format!("COMMAND INFO {name}")).items()[0].items()[1].int();
        let mut words: Vec<&str> = name.split('|').collect();
        words.resize(arity.unsigned_abs() as usize, "g");
        for hello in ["HELLO 2", "HELLO 3"] {
            let mut conn = sentinel(&group, 0);
            conn.ok(hello);
            let reply = conn.argv(&words);
            let is_refused = reply.is_error() && reply.text().contains("of a group");
            assert_eq!(is_refused, refused.split(' ').any(|known| known == name), "{name}: {reply:?}");
        }
    }

    let mut conn = sentinel(&group, 0);
    conn.ok("COMMAND DOCS");
    assert_error(conn.cmd(&format!("COMMAND DOCS{}", " client".repeat(200))), "too long");
    assert_eq!(conn.ok("CLIENT LIST").text().lines().count(), 1);
    assert_eq!(conn.ok("CLIENT LIST USER unknown").text(), "");
    conn.ok("AUTH secret");
    conn.ok("RESET");
    assert_error(conn.cmd("SENTINEL FAILOVER g"), "NOAUTH");
}

#[test]
fn clients_follow_planned_and_unplanned_failovers() {
    let mut group = Group::start(3, &[("group-timeout", "5000")]);
    let first = group.settle();
    let witness = group.others(first)[0];
    let urls: Vec<String> = (0..3).map(|member| format!("redis://127.0.0.1:{}", group[member].sentinel_port)).collect();
    let mut client = SentinelClient::build(urls, "g".to_owned(), None, SentinelServerType::Master).unwrap();
    let mut write = |key: &str| {
        wait_until("redis-rs writes", || {
            client.get_connection().and_then(|mut conn| redis::cmd("SET").arg(key).arg(1).exec(&mut conn)).is_ok()
        })
    };
    write("before");
    let mut subscriber = sentinel(&group, witness);
    subscriber.ok("PSUBSCRIBE *");
    // The port's channels are not the node's.
    assert_eq!(group[witness].conn().ok("PUBLISH +switch-master x").int(), 0);

    assert_eq!(sentinel(&group, witness).cmd("SENTINEL FAILOVER g"), ok());
    let switch = next_event(&mut subscriber, "+switch-master");
    let second = group.settle();
    assert_eq!(switch, format!("g 127.0.0.1 {} 127.0.0.1 {}", group[first].port, group[second].port));
    write("planned");

    let mut subscriber = sentinel(&group, first);
    subscriber.ok("HELLO 3");
    subscriber.ok("PSUBSCRIBE *");
    group[second].kill();
    let switch = next_event(&mut subscriber, "+switch-master");
    let third = group.primary();
    assert_eq!(switch, format!("g 127.0.0.1 {} 127.0.0.1 {}", group[second].port, group[third].port));
    write("unplanned");
    assert_eq!(group[third].conn().ok("EXISTS before planned unplanned").int(), 3);

    let mut conn = sentinel(&group, third);
    assert_eq!(replica_flags(&mut conn, &group[second].address).unwrap(), "s_down,slave,disconnected");
    group[second].start();
    wait_until("the old primary is readable", || replica_flags(&mut conn, &group[second].address).unwrap() == "slave");
}

#[test]
fn a_member_without_a_majority_sends_clients_to_the_next_sentinel() {
    let group = Group::start_proxied(3, &[("group-timeout", "3000")]);
    let old = group.settle();
    let (mut conn, mut subscriber) = (sentinel(&group, old), sentinel(&group, old));
    subscriber.ok("PSUBSCRIBE *");
    let mut rueidis = sentinel(&group, old);
    rueidis.ok("SUBSCRIBE +sentinel");
    let listed = |member: usize| group[member].address.replace(':', " ");
    assert_eq!(format!("127.0.0.1 {}", named_port(&mut conn).unwrap()), listed(old));
    group.isolate(old);
    assert_eq!(next_event(&mut subscriber, "+odown").split(' ').next(), Some("master"));
    group.wait_for_field(old, "group_state", "no-quorum");
    // The close shows that the ports' thread has the new state too.
    assert!(rueidis.closed());
    assert_eq!(named_port(&mut sentinel(&group, old)), None);
    assert_eq!(field(&conn.ok("SENTINEL master g"), "flags"), "s_down,o_down,master,disconnected");
    assert_error(conn.cmd("SENTINEL ckquorum g"), "NOQUORUM");
    assert_error(conn.cmd("SENTINEL failover g"), "NOGOODSLAVE");
    assert!(closes_on(sentinel(&group, old), &["SENTINEL", "sentinels", "g"]));
    assert!(conn.ok("SENTINEL get-master-addr-by-name other").is_nil());
    assert!(field(&conn.ok("SENTINEL masters").items()[0], "flags").contains("o_down"));
    assert!(conn.ok("INFO").text().contains("status=odown"));
    assert!(closes_on(sentinel(&group, old), &["HELLO", "3"]));
    let mut redisson = sentinel(&group, old);
    assert_eq!(redisson.cmd("PING"), pong());
    assert_error(redisson.cmd("SENTINEL get-master-addr-by-name g"), "NOQUORUM");
    assert_error(redisson.cmd("SENTINEL sentinels g"), "NOQUORUM");
    assert!(closes_on(redisson, &["HELLO", "3"]));

    let new = group.primary_among(&group.others(old));
    group.network().heal();
    let switch = format!("g {} {}", listed(old), listed(new));
    assert_eq!(next_event(&mut subscriber, "+switch-master"), switch);
    // This client got the old address, and subscribes only after the change.
    conn.ok("PSUBSCRIBE *");
    assert_eq!(next_event(&mut conn, "+switch-master"), switch);
    sentinel(&group, old).ok("HELLO 3");
}

#[test]
fn a_stalled_primary_stops_naming_itself() {
    let group = Group::start(3, &[]);
    let old = group.settle();
    let mut conn = sentinel(&group, old);
    let mut sleeper = group[old].conn();
    sleeper.send(&["DEBUG", "SLEEP", "60"]).unwrap();
    wait_until("the port distrusts its status", || named_port(&mut conn).is_none());
    wait_until("the port fails handshakes", || closes_on(sentinel(&group, old), &["HELLO", "3"]));
}

#[test]
fn a_query_waits_for_a_hand_over_but_not_for_ever() {
    let mut group = Group::start(3, &[("group-timeout", "20000")]);
    let primary = group.settle();
    let successor = group.others(primary)[0];
    let mut admin = group[primary].conn();
    // The successor still counts as up, and cannot get the last write.
    group[successor].pause();
    admin.ok("SET a 1");
    admin.ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 60000", group[successor].port));
    let mut conn = sentinel(&group, primary);
    conn.send_raw(b"SENTINEL get-master-addr-by-name g\r\nPING\r\n").unwrap();
    assert_eq!(texts(&conn.read().unwrap())[1], group[primary].port.to_string());
    assert_eq!(conn.read().unwrap(), pong());
    assert_error(conn.cmd("SENTINEL FAILOVER g"), "INPROG");
}

#[test]
fn only_a_failover_needs_a_user() {
    let group = Group::start(3, &[("group-timeout", "5000"), ("requirepass", "secret"), ("masterauth", "secret")]);
    let primary = group.settle();
    let member = group.others(primary)[0];
    let (mut admin, mut conn) = (group[member].conn(), sentinel(&group, member));
    conn.ok("HELLO 3");
    assert_eq!(named_port(&mut conn), Some(group[primary].port));
    assert_error(conn.cmd("SENTINEL FAILOVER g"), "NOAUTH");
    assert_error(conn.cmd("AUTH wrong"), "WRONGPASS");
    wait_until("ACL LOG has the attempt", || !admin.ok("ACL LOG").items().is_empty());
    let logged = field(&admin.ok("ACL LOG").items()[0], "client-info");
    assert_eq!(line_field(&logged, "addr"), Some(&*conn.local_address()));

    admin.ok("ACL SETUSER app on >pw +@all -failover");
    conn.ok("HELLO 2 AUTH app pw");
    assert_error(conn.cmd("SENTINEL FAILOVER g"), "NOPERM");
    admin.ok("ACL DELUSER app");
    assert!(conn.closed());

    admin.ok("CONFIG SET requirepass new");
    let mut conn = sentinel(&group, member);
    assert_error(conn.cmd("AUTH secret"), "WRONGPASS");
    conn.ok("AUTH new");
    admin.ok("CONFIG SET requirepass secret");
    assert_eq!(conn.cmd("SENTINEL FAILOVER g"), ok());
    group.primary_among(&group.others(primary));
}

#[test]
fn connections_requests_and_subscriptions_are_limited() {
    let mut group = Group::prepare(3, &[("maxclients", "8")]);
    group[0].start();
    let mut conns: Vec<Conn> = (0..8).map(|_| sentinel(&group, 0)).collect();
    conns.iter_mut().for_each(|conn| assert_eq!(conn.cmd("PING"), pong()));
    assert_error(sentinel(&group, 0).read().unwrap(), "max number of clients");
    assert_error(conns[0].cmd("SENTINEL get-master-addr-by-name g"), "NOQUORUM");

    let channels: Vec<String> = (0..129).map(|number| number.to_string()).collect();
    assert_error(conns[0].cmd(&format!("SUBSCRIBE {}", channels.join(" "))), "at most 128 subscriptions");
    conns[1].send_raw(b"*2\r\n$4\r\nPING\r\n$100000\r\n").unwrap();
    assert_error(conns[1].read().unwrap(), "Protocol error");
    conns[2].send_raw(&[b'a'; 16 << 10]).unwrap();
    assert_error(conns[2].read().unwrap(), "Protocol error");
    conns[3].send_raw(b"POST / HTTP/1.1\r\nPING\r\n").unwrap();
    assert_eq!(conns[3].read_to_end().unwrap(), b"");

    // A pipeline far beyond the buffers is answered completely, also after a half-close.
    conns[4].send_raw(&b"PING\r\n".repeat(10_000)).unwrap();
    conns[4].finish_writing();
    assert!(conns[4].read_to_end().unwrap() == b"+PONG\r\n".repeat(10_000));
}

#[test]
fn a_taken_port_ends_the_start_and_an_impossible_default_does_not() {
    let mut group = Group::prepare(3, &[]);
    let taken = TcpListener::bind(("127.0.0.1", group[0].sentinel_port)).unwrap();
    let (status, output) = group[0].launch().run();
    assert!(!status.success() && output.contains("'group-sentinel-port'"), "{output}");
    drop(taken);

    // The kernel's ephemeral ports end below this range.
    let port = (61_000..65_000).find(|port| is_port_free(*port)).unwrap();
    group[1].port = port;
    group[1].configure("port", &port.to_string());
    group[1].unconfigure("group-sentinel-port");
    group[1].start();
    assert!(group[1].log().contains("there is no Sentinel port"));
}
