//! Raises the shard count at run time with `CONFIG SET shards`. New shards must behave like old ones for every client.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{
    Conn, Launch, Reply, Server, config, free_port, info_field, info_number, proc, release_port, shard_of, wait_until,
};

fn start(shards: &str, args: &[&str]) -> Server {
    Server::basalt(&[&["--shards", shards, "--shards-balance", "no", "--enable-debug-command", "yes"], args].concat())
}

/// Waits until `shards` shards have equal shares of the slots.
#[track_caller]
fn wait_for_shards(conn: &mut Conn, shards: usize) {
    let last = format!("{}-16383={}", (16384 * (shards - 1)).div_ceil(shards), shards - 1);
    wait_until(&format!("{shards} shards serve"), || {
        info_number(conn, "active_shards") == shards as u64
            && info_field(conn, "slot_map").is_some_and(|map| map.ends_with(&last))
    });
}

#[track_caller]
fn grow(conn: &mut Conn, shards: usize) {
    conn.ok(&format!("CONFIG SET shards {shards}"));
    wait_for_shards(conn, shards);
}

fn key_on(shard: usize, shards: usize) -> String {
    (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), shards) == shard).unwrap()
}

/// Opens a connection that `shard` serves, with `first` as its first command.
fn conn_on(server: &Server, shard: usize, first: &str) -> Conn {
    // New connections go to the shard with the fewest.
    let (mut others, shard) = (Vec::new(), shard.to_string());
    loop {
        let mut conn = server.conn();
        conn.ok(first);
        if conn.ok("CLIENT INFO").text().split_whitespace().any(|field| field.strip_prefix("shard=") == Some(&shard)) {
            return conn;
        }
        others.push(conn);
        assert!(others.len() < 100, "no connection gets to shard {shard}");
    }
}

fn last_item(conn: &mut Conn) -> Reply {
    conn.read().unwrap().items().pop().unwrap()
}

#[test]
fn operations_in_progress_continue_with_new_shards() {
    for first in ["1", "2"] {
        let mut server = start(first, &[]);
        let [mut conn, mut blocked, mut watching, mut tracking, mut monitor, mut subscriber, mut leaving] =
            std::array::from_fn(|_| server.conn());
        let key = key_on(3, 4);
        blocked.send(&["BLPOP", &format!("{{{key}}}list"), "0"]).unwrap();
        for line in [&format!("WATCH {key}"), "MULTI", "PING"] {
            watching.ok(line);
        }
        tracking.ok("HELLO 3");
        tracking.ok("CLIENT TRACKING ON BCAST PREFIX k");
        subscriber.ok("SUBSCRIBE news");
        subscriber.ok("PSUBSCRIBE n*");
        leaving.ok("SUBSCRIBE news");
        conn.ok("DEBUG POPULATE 5000 other");
        let digest = conn.ok("DEBUG DIGEST");
        monitor.ok("MONITOR");
        grow(&mut conn, 4);

        let mut new = conn_on(&server, 3, "PING");
        assert_eq!(new.ok("DEBUG DIGEST"), digest);
        new.ok(&format!("SET {key} new"));
        while !monitor.read().unwrap().text().ends_with("\"new\"") {}
        assert_eq!(last_item(&mut tracking).items()[0].text(), key);
        assert!(watching.cmd("EXEC").is_nil());
        new.ok(&format!("RPUSH {{{key}}}list pushed"));
        assert_eq!(last_item(&mut blocked).text(), "pushed");
        assert_eq!(new.ok("PUBLISH news text").int(), 3);
        assert_eq!([(); 2].map(|()| last_item(&mut subscriber).text()), ["text", "text"]);
        drop(leaving);
        wait_until("one subscriber is left", || new.ok("PUBSUB NUMSUB news").items()[1].int() == 1);
        new.ok("FLUSHALL");
        assert!(last_item(&mut tracking).is_nil());
        server.assert_healthy();
        assert!(server.stop().success());
    }
}

#[test]
fn new_shards_get_all_runtime_changes() {
    let server = start("1", &[]);
    let (mut conn, key) = (server.conn(), key_on(2, 3));
    conn.ok("ACL SETUSER reader on >secret ~* +@read +@connection");
    let library =
        "#!lua name=lib\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";
    conn.argv(&["FUNCTION", "LOAD", library]);
    let sha = conn.argv(&["SCRIPT", "LOAD", "return 7"]).text();
    conn.ok("HOTKEYS START METRICS 1 NET");
    // The pause keeps the new shards waiting while the configuration changes once more.
    conn.ok("CLIENT PAUSE 600000 WRITE");
    conn.ok("CONFIG SET shards 3");
    wait_until("that is put off", || server.log().contains("from 1 to more shards put off"));
    conn.ok("CONFIG SET requirepass word hash-max-listpack-entries 0");
    conn.ok("CLIENT UNPAUSE");
    wait_for_shards(&mut conn, 3);

    let mut new = conn_on(&server, 2, "AUTH word");
    new.ok(&format!("SET {key} v"));
    assert_eq!(new.ok(&format!("FCALL get 1 {key}")).text(), "v");
    assert_eq!(new.ok(&format!("EVALSHA {sha} 1 {key}")).int(), 7);
    new.ok(&format!("HSET {{{key}}}hash f v"));
    assert_eq!(new.ok(&format!("OBJECT ENCODING {{{key}}}hash")).text(), "hashtable");
    assert!(format!("{:?}", new.ok("HOTKEYS GET")).contains("hash"));
    new.ok("AUTH reader secret");
    assert!(new.cmd(&format!("SET {key} v")).text().starts_with("NOPERM"));
}

#[test]
fn a_primary_and_its_replica_grow_under_writes() {
    let mut primary =
        start("1", &["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]);
    let replica = start("2", &["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    let (mut conn, mut following) = (primary.conn(), replica.conn());
    wait_until("the link is up", || info_field(&mut following, "master_link_status").unwrap() == "up");
    let (over, mut writer) = (AtomicBool::new(false), primary.conn());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in (0..).take_while(|_| !over.load(Ordering::Relaxed)) {
                writer.ok(&format!("MSET a{} {n} b{n} {n}", n % 100));
                assert_eq!(writer.ok("INCR count").int(), n + 1);
            }
        });
        let growing = scope.spawn(|| {
            for shards in [3, 4] {
                grow(&mut conn, shards);
                grow(&mut following, shards + 1);
            }
        });
        let grown = growing.join();
        over.store(true, Ordering::Relaxed);
        grown.unwrap();
    });
    conn.ok(&format!("SET {} v", key_on(3, 4)));
    assert_eq!(conn.ok("WAIT 1 0").int(), 1);
    let digest = conn.ok("DEBUG DIGEST");
    assert_eq!(following.ok("DEBUG DIGEST"), digest);
    assert_eq!(info_number(&mut conn, "sync_full"), 1);
    assert!(conn_on(&replica, 4, "PING").cmd("SET a b").text().starts_with("READONLY"));

    // Do a full sync from all shards into all shards.
    following.ok("REPLICAOF NO ONE");
    following.ok("FLUSHALL");
    following.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the replica has all again", || following.cmd("DEBUG DIGEST") == digest);
    assert!(primary.stop().success());
    let again = start("1", &["--appendonly", "yes", "--dir", primary.dir().to_str().unwrap()]);
    wait_until("the file has all writes", || again.conn().cmd("DEBUG DIGEST") == digest);
}

#[test]
fn shards_that_never_join_end_and_hold_up_no_shutdown() {
    let mut server = start("1", &[]);
    let mut conn = server.conn();
    conn.ok("CLIENT PAUSE 600000 WRITE");
    let (threads, used) = (proc::threads(server.pid()), info_number(&mut conn, "used_memory"));
    conn.ok("CONFIG SET shards 4");
    conn.ok("CONFIG SET shards 3");
    assert!(proc::threads(server.pid()) > threads);
    conn.ok("CONFIG SET shards 1");
    wait_until("their threads have ended", || proc::threads(server.pid()) <= threads);
    assert!(info_number(&mut conn, "used_memory") < used + (1 << 20), "their buffers are freed");
    conn.ok("CONFIG SET shards 2");
    assert!(server.stop().success());
}

#[test]
fn no_shards_are_added_that_would_displace_the_data() {
    let server = start("1", &["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut conn = server.conn();
    grow(&mut conn, 6);
    let refused = conn.cmd("CONFIG SET shards 20").text();
    assert!(refused.contains("20 shards would take") && refused.contains("'maxmemory'"), "{refused}");
}

#[test]
fn a_node_that_cannot_start_more_executors_keeps_serving() {
    let mut server = start("1", &[]);
    let mut conn = server.conn();
    // Fewer descriptors are left than there are new shards, whatever the I/O driver needs for each.
    let count = 190 - proc::open_files(server.pid()).len();
    let clients: Vec<Conn> = (0..count).map(|_| conn_on(&server, 0, "PING")).collect();
    // The limit would allow this many shards, but existing connections have used it up.
    conn.ok("CONFIG SET maxclients 1");
    proc::limit_open_files(server.pid(), 200);
    let refused = conn.cmd("CONFIG SET shards 16").text();
    assert!(refused.contains("argument 'shards'") && refused.contains("Too many open files"), "{refused}");
    drop(clients);
    wait_until("the clients have gone", || info_number(&mut conn, "connected_clients") == 1);
    grow(&mut conn, 16);
    conn.ok("CONFIG SET maxclients 10");
    server.assert_healthy();
}

#[test]
fn a_new_shard_has_its_endpoint_or_is_refused() {
    let port = free_port();
    let args = ["--shards", "1", "--core-endpoints", "yes", "--core-port-base", &(port + 1).to_string()];
    let server = Launch::basalt().port(port).args(&args).start();
    let (mut conn, taken) = (server.conn(), TcpListener::bind(("127.0.0.1", port + 3)).unwrap());
    let refused = conn.cmd("CONFIG SET shards 3").text();
    assert!(refused.contains("argument 'shards'") && refused.contains(&(port + 3).to_string()), "{refused}");
    assert_eq!(config(&mut conn, "shards"), "1");
    release_port(taken);
    // The port is taken again between the command and the shard's join.
    conn.ok("CLIENT PAUSE 600000 WRITE");
    conn.ok("CONFIG SET shards 3");
    let taken = TcpListener::bind(("127.0.0.1", port + 3)).unwrap();
    conn.ok("CLIENT UNPAUSE");
    wait_until("the port is missed", || {
        info_field(&mut conn, "last_rebalance").unwrap().contains(&(port + 3).to_string())
    });
    assert_eq!(conn.ok("CLUSTER SLOTS").items().len(), 1);
    release_port(taken);
    wait_for_shards(&mut conn, 3);
    assert_eq!(conn.ok("CLUSTER SLOTS").items().len(), 3);
    let mut own = Conn::open(port + 3);
    own.ok(&format!("SET {} v", key_on(2, 3)));
    let line = info_field(&mut conn, "shard2").unwrap();
    assert!(line.contains(",keys=1,expires=0,connections=1,"), "{line}");
}
