//! MIGRATE between standalone nodes, and to a mock target.

use std::net::TcpListener;

use crate::common::conn::Conn;
use crate::common::{Kind, Node, Reply, info_number, wait_until};

/// Sends MIGRATE with an empty key argument; `rest` begins with the database.
fn send_migrate(conn: &mut Conn, port: u16, rest: &str) {
    conn.send(&format!("MIGRATE localhost {port}  {rest}").split(' ').collect::<Vec<_>>()).unwrap();
}

fn migrate(conn: &mut Conn, port: u16, rest: &str) -> String {
    send_migrate(conn, port, rest);
    conn.read().unwrap().text()
}

#[test]
fn every_type_goes_to_redis_and_back_and_replicas_follow() {
    let [source, replica, redis] = [Kind::Basalt(3), Kind::Basalt(2), Kind::Redis].map(|kind| Node::start(kind, &[]));
    replica.replicate(source.port);
    wait_until("the replica follows", || replica.info().link_up());
    let (mut conn, mut other) = (source.conn(), redis.conn());
    conn.ok("CONFIG SET rdbcompression no");
    for line in ["SET a 1 EX 1000", "RPUSH b x y", "SADD c x", "HSET d f v", "ZADD e 1 x", "XADD f 1-1 f v"] {
        conn.ok(line);
    }
    // Needs more than one batch on a shard.
    conn.ok("SETRANGE {a}large 2000000 x");
    let (digest, keys) = (conn.ok("DEBUG DIGEST"), "KEYS {a}large a b c missing d e f");
    wait_until("the replica has the keys", || replica.conn().cmd("DEBUG DIGEST") == digest);
    assert_eq!(migrate(&mut conn, redis.port, &format!("3 60000 {keys}")), "OK");
    assert_eq!(migrate(&mut conn, redis.port, &format!("3 60000 {keys}")), "NOKEY");
    assert_eq!(migrate(&mut conn, redis.port, "3 60000 KEYS"), "NOKEY");
    assert_eq!(info_number(&mut conn, "migrate_cached_sockets"), 1);
    wait_until("the replica has deleted them", || replica.conn().ok("DBSIZE").int() == 0);
    other.ok("SELECT 3");
    assert!((1..=1000).contains(&other.ok("TTL a").int()));
    assert_eq!(migrate(&mut other, source.port, &format!("0 60000 {keys}")), "OK");
    assert_eq!(conn.ok("DEBUG DIGEST"), digest);

    let port = redis.port;
    for line in ["MULTI", "SET a 2", &format!("MIGRATE 127.0.0.1 {port} a 3 60000"), "INCR a"] {
        conn.ok(line);
    }
    assert_eq!(conn.ok("EXEC").items()[2].int(), 1);
    conn.ok(&format!("EVAL redis.call('migrate','127.0.0.1',{port},'b',3,60000) 1 b"));
    assert_eq!((other.ok("GET a").text(), other.ok("LLEN b").int(), conn.ok("LLEN b").int()), ("2".into(), 2, 0));
    wait_until("the replica is equal", || replica.conn().cmd("DEBUG DIGEST") == conn.ok("DEBUG DIGEST"));
}

#[test]
fn keys_that_the_target_refuses_are_kept() {
    let [source, target] = [(); 2].map(|()| Node::start(Kind::Basalt(2), &[("slowlog-log-slower-than", "0")]));
    let (mut conn, mut other) = (source.conn(), target.conn());
    conn.ok("MSET a 1 b 2 c 3");
    other.ok("SET b old");
    other.ok("CONFIG SET requirepass keys");
    for (rest, error, left) in [
        ("0 60000 AUTH wrong KEYS a", "WRONGPASS", 3),
        ("99 60000 AUTH keys KEYS a", "ERR DB index", 3),
        ("0 60000 AUTH keys KEYS a b c", "BUSYKEY", 1),
        ("0 60000 REPLACE KEYS b", "NOAUTH", 1),
    ] {
        let reply = migrate(&mut conn, target.port, rest);
        assert!(reply.starts_with(&format!("ERR Target instance replied with error: {error}")), "{rest}: {reply}");
        assert_eq!((conn.ok("DBSIZE").int(), other.ok("DBSIZE").int()), (left, 4 - left), "{rest}");
    }
    assert_eq!(migrate(&mut conn, target.port, "0 60000 COPY REPLACE AUTH2 default keys KEYS b"), "OK");
    let logged: Vec<_> = conn.ok("SLOWLOG GET 1").items()[0].items()[3].items().iter().map(Reply::text).collect();
    assert_eq!(logged[8..], ["AUTH2", "(redacted)", "(redacted)", "KEYS", "b"]);
    assert_eq!([conn.ok("GET b").text(), other.ok("GET b").text()], ["2", "2"]);
    assert_eq!(migrate(&mut conn, 1, "0 60000 KEYS b"), "IOERR error or timeout connecting to the client");
    assert_eq!(migrate(&mut conn, 1, "0 60000 AUTH2 user"), "ERR syntax error");
    conn.ok("ACL SETUSER default resetkeys ~a");
    assert!(migrate(&mut conn, 1, "0 60000 KEYS a b").starts_with("NOPERM"));
    assert_eq!(migrate(&mut conn, 1, "0 60000 AUTH keys KEYS a"), "NOKEY");
}

fn expect(link: &mut Conn, command: &str, reply: &str) {
    assert_eq!(link.read().unwrap().items()[0].text(), command);
    link.send_raw(reply.as_bytes()).unwrap();
}

#[test]
fn keys_in_flight_are_locked_and_survive_a_failing_target() {
    let source = Node::start(Kind::Basalt(2), &[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let accept = || {
        let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
        expect(&mut link, "SELECT", "+OK\r\n");
        link
    };
    let (mut conn, mut writer, mut watcher) = (source.conn(), source.conn(), source.conn());
    conn.ok("MSET a 10 {a}2 20");
    send_migrate(&mut conn, port, "0 60000 KEYS a");
    let mut link = accept();
    expect(&mut link, "RESTORE", "+O");
    writer.send(&["INCR", "a"]).unwrap();
    assert_eq!(watcher.ok("INCR {a}2").int(), 21);
    watcher.send_raw(b"CLIENT PAUSE 60000 WRITE\r\nCLIENT UNPAUSE\r\n").unwrap();
    source.info();
    assert!(watcher.try_read().unwrap().is_none(), "the key would be deleted in the pause");
    link.send_raw(b"K\r\n").unwrap();
    assert_eq!([watcher.read().unwrap().text(), watcher.read().unwrap().text()], ["OK", "OK"]);
    assert_eq!((conn.read().unwrap().text(), writer.read().unwrap().int()), ("OK".into(), 1));

    // The cached link turns out to be dead; on the next one only the first key is confirmed.
    watcher.ok("WATCH a");
    send_migrate(&mut conn, port, "0 60000 KEYS a {a}2");
    expect(&mut link, "RESTORE", "");
    drop(link);
    let mut link = accept();
    expect(&mut link, "RESTORE", "+OK\r\n");
    expect(&mut link, "RESTORE", ":1\r\n");
    assert!(conn.read().unwrap().text().starts_with("IOERR"));
    watcher.ok("MULTI");
    assert!(watcher.ok("EXEC").is_nil());

    assert!(migrate(&mut conn, port, "0 1 KEYS {a}2").starts_with("IOERR"));
    assert_eq!((conn.ok("EXISTS a").int(), conn.ok("INCR {a}2").int()), (0, 22));
    assert_eq!(info_number(&mut conn, "migrate_cached_sockets"), 0);
}

#[test]
fn noloop_covers_what_a_script_migrates_or_sorts() {
    let [source, target] = [(); 2].map(|()| Node::start(Kind::Basalt(2), &[]));
    let mut conn = source.conn();
    for line in ["RPUSH list 1", "HELLO 3", "CLIENT TRACKING on BCAST NOLOOP"] {
        conn.ok(line);
    }
    assert_eq!(conn.ok("EVAL return(redis.call('sort','list','by','w*','store','a')) 0").int(), 1);
    let script = format!("EVAL return(redis.call('migrate','127.0.0.1',{},'a',0,60000)) 0", target.port);
    assert_eq!(conn.ok(&script).text(), "OK");
    source.conn().ok("SET {a}other 1");
    let invalidated: Vec<_> = conn.read().unwrap().items()[1].items().iter().map(Reply::text).collect();
    assert_eq!(invalidated, ["{a}other"]);
}
