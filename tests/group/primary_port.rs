//! `group-primary-port`: any member leads any client to the primary.

use crate::common::conn::encode;
use crate::common::tls::{ALICE, Client, Pki, raw_client};
use crate::common::{Conn, Launch, Reply, Rng, info_field, line_field, ok, pong, wait_until};
use crate::group::operation::make_primary;
use crate::group::support::Group;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

pub(super) fn port_of(group: &Group, member: usize) -> u16 {
    group[member].spare_port + 1
}

pub(super) fn with_ports(mut group: Group) -> Group {
    for member in group.current() {
        let port = port_of(&group, member).to_string();
        group[member].configure("group-primary-port", &port);
    }
    group
}

pub(super) fn start(directives: &[(&str, &str)]) -> Group {
    with_ports(Group::prepare(3, directives)).started()
}

pub(super) fn through(group: &Group, member: usize) -> Conn {
    Conn::open(port_of(group, member))
}

/// Returns the client port of the node that answers.
fn served_by(conn: &mut Conn) -> u16 {
    info_field(conn, "tcp_port").unwrap().parse().unwrap()
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert!(reply.is_error() && reply.text().contains(part), "no '{part}' in {reply:?}");
}

#[test]
fn every_kind_of_client_reaches_the_primary() {
    let group = start(&[("shards", "2"), ("group-timeout", "5000")]);
    let primary = group.settle();
    let value = Rng::new(1).bytes(3 << 20);
    for member in [primary, group.others(primary)[0]] {
        let (mut conn, mut other) = (through(&group, member), through(&group, member));
        assert_eq!(served_by(&mut conn), group[primary].port);
        assert_eq!(conn.argv(&[b"SET", &b"large"[..], &value]), ok());
        assert!(conn.ok("GET large").bytes() == value);

        other.send(&["BLPOP", "jobs", "0"]).unwrap();
        conn.ok("RPUSH jobs a");
        assert_eq!(other.read().unwrap().items()[1].text(), "a");
        other.ok("SUBSCRIBE news");
        conn.ok("PUBLISH news b");
        assert_eq!(other.read().unwrap().items()[2].text(), "b");
        other.reset();
        wait_until("the subscriber is gone", || conn.ok("PUBLISH news c").int() == 0);

        conn.send_raw(&[encode(&["SET", "n", "0"]), encode(&["INCR", "n"]).repeat(2000)].concat()).unwrap();
        conn.finish_writing();
        assert!(conn.read_to_end().unwrap().ends_with(b":1999\r\n:2000\r\n"));
        let mut quitter = through(&group, member);
        assert!(quitter.cmd("QUIT") == ok() && quitter.closed());
    }
}

#[test]
fn a_long_pipeline_waits_on_the_primary_and_not_in_the_relay() {
    let group = start(&[("group-timeout", "5000")]);
    let member = group.others(group.settle())[0];
    let text = vec![b'x'; 8000];
    let request = encode(&[b"ECHO", &text[..]]);
    let mut stream = TcpStream::connect(("127.0.0.1", port_of(&group, member))).unwrap();
    stream.set_write_timeout(Some(Duration::from_secs(30))).unwrap();
    // Far more than the kernel's buffers of two connections hold.
    let sent = (256 << 20) / request.len();
    (0..sent).for_each(|_| stream.write_all(&request).unwrap());
    assert!(crate::common::info_number(&mut group[member].conn(), "used_memory") < 32 << 20);
    assert_eq!(through(&group, member).cmd("PING"), pong());
    let mut conn = Conn::over(stream).unwrap();
    (0..sent).for_each(|_| assert!(conn.read().unwrap().bytes() == text));
}

#[test]
fn a_hand_over_closes_unused_connections_and_new_ones_reach_the_successor() {
    let mut group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let replica = Launch::basalt().args(&["--repl-diskless-sync-delay", "0"]).start();
    replica.conn().ok(&format!("REPLICAOF 127.0.0.1 {}", port_of(&group, old)));
    let conns: Vec<Conn> = (0..3).map(|member| through(&group, member)).collect();
    let conns: Vec<Conn> = conns.into_iter().map(|mut conn| (conn.ok("INCR n"), conn).1).collect();
    group[old].conn().ok("FAILOVER");
    let new = group.primary_among(&group.others(old));
    group.settle();
    conns.into_iter().for_each(|mut conn| assert!(conn.closed()));
    (0..3).for_each(|member| assert_eq!(served_by(&mut through(&group, member)), group[new].port));

    // This connection arrives while there is no primary, and waits for one.
    group[new].kill();
    assert_eq!(through(&group, old).ok("INCR n").int(), 4);
    wait_until("an ordinary replica has followed", || replica.conn().cmd("GET n").text_or_nil() == "4");
}

fn read_invalidation(conn: &mut Conn) -> Reply {
    let push = conn.read().unwrap().items();
    assert_eq!(push[0].text(), "invalidate");
    push[1].clone()
}

#[test]
fn connections_follow_the_primary_while_a_long_forwarding_time_lasts() {
    let mut group = start(&[("group-timeout", "5000"), ("shards", "2"), ("group-forwarding-time", "3600000")]);
    let first = group.settle();
    let [second, third] = [1, 2].map(|step| (first + step) % 3);
    let mut conns = [first, second, third].map(|member| through(&group, member));
    let [mut watcher, mut blocked, mut cache, mut admin] = [(); 4].map(|()| through(&group, first));
    let mut ordinary = group[first].conn();
    for conn in conns.iter_mut().chain([&mut ordinary, &mut watcher, &mut admin]) {
        conn.ok("SELECT 1");
    }
    cache.ok("HELLO 3");
    cache.ok("CLIENT TRACKING ON OPTIN");
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    group.wait_for_field(first, "blocked_clients", "1");
    make_primary(&group, second);
    assert!(read_invalidation(&mut cache).is_nil());
    for conn in conns.iter_mut().chain([&mut watcher, &mut cache, &mut admin]) {
        conn.ok("PING");
    }
    assert!(ordinary.closed());
    std::thread::sleep(Duration::from_millis(basalt::shard::limits::FORWARDING_GRACE_MS));
    assert_eq!(admin.ok("SCAN 0").items()[0].text(), "0");
    admin.send(&["SHUTDOWN"]).unwrap();
    assert!(admin.closed());

    let mut count = 0;
    for new in [third, first, second] {
        cache.send_raw(b"CLIENT CACHING YES\r\nGET cached\r\nPING\r\n").unwrap();
        while cache.read().unwrap() != pong() {}
        through(&group, new).ok("INCR cached");
        let keys = std::iter::repeat_with(|| read_invalidation(&mut cache)).find(|keys| !keys.is_nil());
        assert_eq!(keys.unwrap().items()[0].text(), "cached");
        watcher.ok("WATCH n");
        make_primary(&group, new);
        assert!(read_invalidation(&mut cache).is_nil());
        cache.send(&["PING"]).unwrap();
        while cache.read().unwrap() != pong() {}
        for conn in &mut conns {
            count += 1;
            assert_eq!(conn.ok("INCR n").int(), count);
            assert_eq!(conn.ok("ROLE").items()[0].text(), "master");
            assert_eq!(served_by(conn), group[new].port);
        }
        watcher.ok("MULTI");
        assert!(watcher.ok("EXEC").is_nil());
    }
    group[second].conn().ok("RPUSH jobs a");
    assert_eq!(blocked.read().unwrap().items()[1].text(), "a");
    wait_until("no chain of links remains", || !group[third].conn().ok("CLIENT LIST").text().contains(" db=1 "));
    let address = cache.local_address();
    wait_until("the primary can close an idle client", || {
        group[second].conn().ok(&format!("CLIENT KILL ADDR {address}")).int() == 1
    });
    cache.read_to_end().unwrap();
    group[second].kill();
    assert!(conns.iter_mut().all(Conn::closed));
}

#[test]
fn forwarding_ends_for_busy_and_blocked_clients_and_runs_nothing_twice() {
    let mut group = start(&[("group-timeout", "20000"), ("group-forwarding-time", "3600000")]);
    let old = group.settle();
    let new = (old + 1) % 3;
    let [mut busy, mut blocked, mut pipeline] = [(); 3].map(|()| through(&group, old));
    pipeline.ok("PING");
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    group.wait_for_field(old, "blocked_clients", "1");
    let mut count = busy.ok("INCR n").int();
    make_primary(&group, new);
    pipeline.ok("PING");
    group[new].pause();
    pipeline.send_raw(b"INCR late\r\nBLPOP jobs 0\r\n").unwrap();
    group[old].set("group-forwarding-time", "0");
    busy.send(&["INCR", "n"]).unwrap();
    std::thread::sleep(Duration::from_millis(basalt::shard::limits::FORWARDING_GRACE_MS * 3 / 2));
    group[new].resume();
    assert_eq!(pipeline.read_to_end().unwrap(), b":1\r\n");
    count = busy.read().map_or(count, |reply| reply.int());
    wait_until("the busy client is closed", || {
        let reply = busy.send(&["INCR", "n"]).and_then(|()| busy.read());
        reply.map(|reply| count = reply.int()).is_err()
    });
    assert_eq!(blocked.read_to_end().unwrap(), b"");
    let mut conn = through(&group, new);
    assert_eq!(conn.ok("GET n").text(), count.to_string());
    conn.ok("RPUSH jobs a");
    assert_eq!(conn.ok("LLEN jobs").int(), 1);
}

/// A library that resends its unanswered commands would run the rest of the transaction on its next connection.
#[test]
fn forwarding_ends_between_two_transactions() {
    let group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "3600000")]);
    // A slow machine may need another attempt, because the wait for a transaction is limited.
    wait_until("only the start of a transaction is refused", || {
        let old = group.settle();
        let mut conn = through(&group, old);
        conn.ok("PING");
        make_primary(&group, (old + 1) % 3);
        conn.ok("WATCH n");
        group[old].set("group-forwarding-time", "0");
        let mut transaction = || {
            std::thread::sleep(Duration::from_millis(150));
            let mut lines = ["MULTI", "INCR n", "EXEC\r\nWATCH n"].into_iter();
            let is_whole =
                lines.all(|line| conn.send_raw(format!("{line}\r\n").as_bytes()).and_then(|()| conn.read()).is_ok());
            (is_whole, is_whole && conn.read().is_ok())
        };
        let mut outcomes = std::iter::repeat_with(&mut transaction);
        let is_between = outcomes.find(|(_, continues)| !continues).is_some_and(|(is_whole, _)| is_whole);
        group[old].set("group-forwarding-time", "3600000");
        is_between
    });
}

#[test]
fn a_link_carries_a_script_once_and_the_next_link_has_it_too() {
    let group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "3600000")]);
    let first = group.settle();
    let mut conn = through(&group, first);
    conn.ok("PING");
    make_primary(&group, (first + 1) % 3);
    let script = format!("--{}\nreturn redis.call('INCR', 'n')", "x".repeat(1 << 20));
    let sha = conn.argv(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", &script]).text();
    assert_eq!(conn.argv(&["EVAL", &script, "0"]).int(), 1);
    let last = (first + 2) % 3;
    make_primary(&group, last);
    let call = format!("EVALSHA {sha} 0");
    conn.ok("MULTI");
    conn.ok(&call);
    assert_eq!(conn.ok("EXEC").items()[0].int(), 2);
    assert!(conn.cmd(&format!("EVALSHA {sha} 5")).is_error());
    let received_bytes = || crate::common::info_number(&mut group[last].conn(), "total_net_input_bytes");
    let before = received_bytes();
    (3..23).for_each(|count| assert_eq!(conn.ok(&call).int(), count));
    assert!(received_bytes() < before + (3 << 20));
}

/// Connects a client that has a key in its cache.
fn cache_through(group: &Group, member: usize) -> Conn {
    let mut cache = through(group, member);
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET cached"] {
        cache.ok(line);
    }
    cache
}

/// Fills a cache again after a hand-over has emptied it.
fn refill(cache: &mut Conn) {
    assert!(read_invalidation(cache).is_nil());
    assert!(cache.ok("GET cached").is_nil());
}

/// Jedis serves from its cache without noticing a close.
#[track_caller]
fn assert_emptied_and_closed(mut cache: Conn) {
    let rest = cache.read_to_end().unwrap();
    assert!(rest.ends_with(b">2\r\n$10\r\ninvalidate\r\n_\r\n"), "{}", rest.escape_ascii());
}

#[test]
fn caches_are_emptied_when_any_member_on_their_way_stops() {
    let mut group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "3600000")]);
    let old = group.settle();
    let [new, relaying] = [1, 2].map(|step| (old + step) % 3);
    let mut forwarded = [old, new, relaying].map(|member| cache_through(&group, member));
    make_primary(&group, new);
    forwarded.iter_mut().for_each(refill);
    let [on_old, through_new, through_relaying] = forwarded;
    for (member, mut caches) in [(relaying, vec![through_relaying]), (old, vec![on_old, through_new]), (new, vec![])] {
        caches.push(cache_through(&group, member));
        assert!(group[member].stop().success());
        caches.into_iter().for_each(assert_emptied_and_closed);
        group[member].start();
        group.settle();
    }
}

#[test]
fn an_exit_waits_for_a_relayed_client_that_reads_late_and_keeps_sending() {
    let mut group = start(&[("group-timeout", "5000")]);
    // A slow machine may need another attempt, because the exit's wait is limited.
    wait_until("all replies arrive", || {
        let relaying = (group.settle() + 1) % 3;
        let mut conn = through(&group, relaying);
        conn.send_raw(b"SETRANGE long 400000 x\r\nGET long\r\nECHO last\r\n").unwrap();
        assert_eq!(conn.read().unwrap().int(), 400_001);
        group[relaying].server().signal(libc::SIGTERM);
        std::thread::sleep(Duration::from_millis(700));
        let last = conn.send(&["PING"]).and_then(|()| conn.read()).and_then(|_| conn.read());
        assert!(group[relaying].wait_for_end().success());
        group[relaying].start();
        last.is_ok_and(|reply| reply.text() == "last")
    });
}

#[test]
fn a_removed_primary_forwards_its_relayed_clients_before_it_closes_them() {
    let group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let relaying = (old + 1) % 3;
    let mut cache = cache_through(&group, relaying);
    group[relaying].conn().ok(&format!("GROUP REMOVE {}", group[old].address));
    group.wait_for_field(relaying, "group_members", "2");
    refill(&mut cache);
    // This outlasts the grace period of a relay to a failed member.
    assert!(cache.ok("BLPOP jobs 0.3").is_nil());
    assert_emptied_and_closed(cache);
}

#[test]
fn a_forwarded_scan_is_complete_or_fails() {
    let group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let mut conn = through(&group, old);
    conn.ok(&(0..1000).fold("SADD set".to_owned(), |line, number| format!("{line} m{number}")));
    let old_cursor = conn.ok("SSCAN set 0").items()[0].text();
    let mut queued = through(&group, old);
    queued.ok("MULTI");
    make_primary(&group, (old + 1) % 3);
    queued.send(&["SSCAN", "set", "0"]).unwrap();
    assert!(queued.closed());
    let mut members = std::collections::BTreeSet::new();
    let mut cursor = "0".to_owned();
    while cursor != "0" || members.is_empty() {
        let page = conn.ok(&format!("SSCAN set {cursor} COUNT 100")).items();
        members.extend(page[1].items().iter().map(Reply::text));
        cursor = page[0].text();
    }
    assert_eq!(members.len(), 1000);
    conn.send(&["SSCAN", "set", &old_cursor]).unwrap();
    assert!(conn.closed());
}

#[test]
fn a_forwarded_client_with_too_many_scans_loses_the_oldest() {
    let group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let mut conn = through(&group, old);
    conn.ok(&(0..1000).fold("SADD set".to_owned(), |line, number| format!("{line} m{number}")));
    make_primary(&group, (old + 1) % 3);
    let mut begin_scan = |count: usize| conn.ok(&format!("SSCAN set 0 COUNT {count}")).items()[0].text();
    let oldest = begin_scan(500);
    let kept: Vec<String> = (0..basalt::shard::limits::MAX_OPEN_CURSORS).map(|_| begin_scan(1)).collect();
    for cursor in kept {
        assert!(cursor != "0" && cursor != oldest);
        assert_eq!(conn.ok(&format!("SSCAN set {cursor} COUNT 10000 MATCH none")).items()[0].text(), "0");
    }
    conn.send(&["SSCAN", "set", &oldest]).unwrap();
    assert_eq!(conn.read_to_end().unwrap(), b"");
}

#[test]
fn a_member_that_loses_sight_of_the_primary_closes_and_refuses() {
    let group = with_ports(Group::prepare_proxied(3, &[])).started();
    let member = group.others(group.settle())[0];
    let mut conn = through(&group, member);
    assert_eq!(conn.cmd("PING"), pong());
    group.isolate(member);
    assert!(conn.closed());
    let mut conn = through(&group, member);
    assert_error(conn.cmd("SET a 1"), "NOQUORUM");
    assert!(conn.closed());
}

#[test]
fn the_commands_of_a_client_that_has_stopped_waiting_do_not_run() {
    let mut group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let others = group.others(old);
    group[old].conn().ok("RPUSH jobs job");
    group[old].pause();
    let mut conn = through(&group, others[0]);
    conn.send(&["BLPOP", "jobs", "0"]).unwrap();
    conn.finish_writing();
    assert_error(conn.read().unwrap(), "NOQUORUM");
    let new = group.primary_among(&others);
    assert_eq!(through(&group, new).ok("LLEN jobs").int(), 1);
    group[old].resume();
}

#[test]
fn the_primary_judges_the_real_client() {
    let group = start(&[
        ("group-timeout", "5000"),
        ("requirepass", "secret"),
        ("user", "member on >pw +psync +replconf +ping"),
        ("masteruser", "member"),
        ("masterauth", "pw"),
        ("enable-debug-command", "local"),
    ]);
    let primary = group.settle();
    let member = group.others(primary)[0];
    let mut conn = through(&group, member);
    assert_error(conn.cmd("PING"), "NOAUTH");
    assert_error(conn.cmd("REPLCONF group-client g from 127.0.0.1:1"), "NOAUTH");
    assert_error(conn.cmd("AUTH wrong"), "WRONGPASS");
    conn.ok("AUTH secret");
    let logged = conn.ok("ACL LOG").items()[0].get("client-info").unwrap().text();
    for line in [logged, conn.ok("CLIENT INFO").text()] {
        assert_eq!(line_field(&line, "addr"), Some(&*conn.local_address()));
        assert_eq!(line_field(&line, "user"), Some("default"));
    }
    assert_error(conn.cmd("DEBUG SLEEP 0"), "DEBUG command not allowed");
    group[primary].conn().ok("DEBUG SLEEP 0");

    conn.ok("ACL SETUSER app on >pw ~* +@all -@admin");
    conn.ok("AUTH app pw");
    assert_error(conn.cmd("REPLCONF group-client g from 127.0.0.1:1"), "NOPERM");
    assert_error(group[primary].conn().cmd("REPLCONF group-client other from 127.0.0.1:1"), "another group");
    assert_error(group[member].conn().cmd("REPLCONF group-client g from 127.0.0.1:1"), "not the primary");

    group[member].set("masterauth", "wrong");
    assert_error(through(&group, member).cmd("PING"), "refuses this member");
    assert!(group[member].log().contains("check 'masteruser' and 'masterauth'"));
}

#[test]
fn protected_mode_and_maxclients_apply() {
    let group = start(&[("group-timeout", "5000")]);
    let primary = group.settle();
    let mut forwarder = group[primary].conn();
    forwarder.ok("REPLCONF group-client g from 203.0.113.7:1");
    assert_error(forwarder.read().unwrap(), "DENIED");

    let member = group.others(primary)[0];
    let mut admin = group[member].conn();
    admin.ok("CONFIG SET maxclients 2");
    let mut conns = [through(&group, member), through(&group, member)];
    conns.iter_mut().for_each(|conn| assert_eq!(conn.cmd("PING"), pong()));
    assert_error(through(&group, member).read().unwrap(), "max number of clients");
    admin.ok("CONFIG SET maxclients 100");
    conns[0].ok("CONFIG SET maxclients 2");
    assert_error(through(&group, member).cmd("PING"), "max number of clients");
}

fn start_with_tls(pki: &Pki) -> Group {
    let [cert, key, ca] = ["server.crt", "server.key", "ca.crt"].map(|name| pki.path(name));
    let mut group = with_ports(Group::prepare(
        3,
        &[
            ("tls-cert-file", &cert),
            ("tls-key-file", &key),
            ("tls-ca-cert-file", &ca),
            ("tls-replication", "yes"),
            ("tls-auth-clients-user", "CN"),
            ("user", "alice on ~* +@all -failover"),
        ],
    ));
    for member in group.current() {
        let port = group[member].spare_port;
        group[member].configure("tls-port", &port.to_string());
        group[member].address = format!("127.0.0.1:{port}");
    }
    group.configure_group_lines();
    group.started()
}

#[test]
fn both_ports_speak_tls_and_check_client_certificates() {
    let pki = Pki::new();
    let mut group = start_with_tls(&pki);
    let primary = group.settle();
    let cli = |port: u16, words: &str| {
        let output = pki.command(&format!("redis-cli --tls --cacert ca.crt -p {port} {words}")).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let as_alice = |port: u16, words: &str| cli(port, &format!("--cert alice.crt --key alice.key {words}"));
    for member in group.current() {
        let (port, sentinel) = (port_of(&group, member), group[member].sentinel_port);
        assert_eq!(as_alice(port, "ACL WHOAMI"), "alice\n");
        assert_eq!(as_alice(port, "SET a 1"), "OK\n");
        assert!(!cli(port, "PING").contains("PONG") && !cli(sentinel, "PING").contains("PONG"));
        let address = as_alice(sentinel, "SENTINEL get-master-addr-by-name g");
        assert_eq!(address, format!("127.0.0.1\n{}\n", group[primary].spare_port));
        assert!(as_alice(sentinel, "SENTINEL FAILOVER g").starts_with("NOPERM User alice"));
    }
    group.others(0).into_iter().for_each(|member| group[member].kill());
    group.wait_for_field(0, "group_state", "no-quorum");
    assert!(as_alice(port_of(&group, 0), "PING").starts_with("NOQUORUM"));
}

/// Without it, libraries report a TLS error instead of a close.
#[test]
fn closed_and_refused_tls_clients_get_a_close_notification() {
    let pki = Pki::new();
    let mut group = start_with_tls(&pki);
    let primary = group.settle();
    let port = port_of(&group, primary);
    // `s_client` fails if the stream ends without the notification.
    let is_notified = |mut client: Client| {
        client.read_to_end().expect("the node closes the connection");
        client.process.wait().unwrap().success()
    };
    let mut busy = pki.connect(port, ALICE);
    assert_eq!(busy.cmd("PING"), pong());
    // The socket of a client with a recent reply lingers.
    busy.send_raw("BLPOP none 0.1\r\n".repeat(500).as_bytes()).unwrap();
    group.others(primary).into_iter().for_each(|member| group[member].kill());
    assert!(is_notified(busy));

    group.wait_for_field(primary, "group_state", "no-quorum");
    let mut refused = pki.connect(port, ALICE);
    assert_error(refused.read().unwrap(), "NOQUORUM");
    assert!(is_notified(refused));

    // An invalid record after the notification ends only its connection.
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    raw_client(&pki, "alice", "alice", &rustls::version::TLS13).complete_io(&mut stream).unwrap();
    let mut raw = Conn::over(stream).unwrap();
    raw.read_to_end().unwrap();
    wait_until("the node has closed it", || raw.send(&["PING"]).is_err());
    assert_error(pki.connect(port, ALICE).read().unwrap(), "NOQUORUM");
}
