//! The number of shards, and how connections and keys spread over them.

use crate::common::conn::{Conn, Reply};
use crate::common::{Server, info_number, line_field, ok, pong, proc, shard_of, wait_until};
use std::time::Duration;

/// One connection reaches every key, wherever it lives; commands over all keys see all of them.
#[test]
fn one_connection_serves_every_shard() {
    const KEYS: usize = 500;
    for shards in [1, 2, 3, 5] {
        let mut server = Server::basalt(&["--shards", &shards.to_string()]);
        let mut conn = server.conn();
        let mut of_shard = vec![0; shards];
        for i in 0..KEYS {
            let key = format!("key:{i}");
            of_shard[shard_of(key.as_bytes(), shards)] += 1;
            assert_eq!(conn.argv(&["SET", &key, &i.to_string()]), ok());
        }
        assert!(of_shard.iter().all(|&n| n > 0), "keys on every shard: {of_shard:?}");
        for i in 0..KEYS {
            assert_eq!(conn.cmd(&format!("INCR key:{i}")), Reply::Int(i as i64 + 1));
        }
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(KEYS as i64));
        assert_eq!(conn.cmd("KEYS *").items().len(), KEYS);
        let all: Vec<String> = (0..KEYS).map(|i| format!("key:{i}")).collect();
        let values = conn.argv(&[vec!["MGET".to_owned()], all.clone()].concat()).items();
        assert!(values.iter().enumerate().all(|(i, v)| v.text() == (i + 1).to_string()), "MGET over {shards} shards");
        assert_eq!(conn.argv(&[vec!["EXISTS".to_owned()], all.clone()].concat()), Reply::Int(KEYS as i64));
        assert_eq!(conn.argv(&[vec!["DEL".to_owned()], all[..100].to_vec()].concat()), Reply::Int(100));
        conn.ok("SELECT 5");
        conn.ok("SET key:0 elsewhere");
        conn.ok("SELECT 0");
        assert_eq!(conn.cmd("FLUSHDB"), ok());
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
        conn.ok("SELECT 5");
        assert_eq!(conn.cmd("GET key:0"), Reply::Bulk(b"elsewhere".to_vec()));
        conn.ok("FLUSHALL");
        assert_eq!(conn.cmd("DBSIZE"), Reply::Int(0));
        assert_eq!(server.stop().code(), Some(0));
    }
}

/// Even a few connections are spread evenly, as the `shard` field of CLIENT LIST shows.
#[test]
fn connections_are_spread_evenly() {
    for shards in [2usize, 3] {
        let server = Server::basalt(&["--shards", &shards.to_string()]);
        if !server.is_basalt_or_skip("the spreading of connections over shards") {
            return;
        }
        wait_until("the harness's own connection is gone", || {
            info_number(&mut server.conn(), "connected_clients") == 1
        });
        for count in [2 * shards, 10 * shards] {
            let mut conns: Vec<Conn> = (0..count).map(|_| server.conn()).collect();
            conns.iter_mut().for_each(|c| assert_eq!(c.cmd("PING"), pong()));
            let list = conns[0].cmd("CLIENT LIST").text();
            let mut of_shard = vec![0usize; shards];
            for line in list.lines() {
                let shard: usize = line_field(line, "shard").expect("a field shard").parse().unwrap();
                of_shard[shard] += 1;
            }
            let (fewest, most) = (of_shard.iter().min().unwrap(), of_shard.iter().max().unwrap());
            assert!(most - fewest <= 2, "{count} connections over {shards} shards: {of_shard:?}");
            drop(conns);
            wait_until("they are gone", || info_number(&mut server.conn(), "connected_clients") == 1);
        }
    }
}

#[test]
fn more_shards_than_processors() {
    let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
    let mut server = Server::basalt(&["--shards", &(cpus * 2 + 1).to_string()]);
    let mut conn = server.conn();
    for i in 0..2000 {
        assert_eq!(conn.cmd(&format!("SET key:{i} {i}")), ok());
    }
    assert_eq!(conn.cmd("DBSIZE"), Reply::Int(2000));
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
}

/// An idle node sleeps. The bound on wake-ups is far above what timers need and far below a busy loop.
#[test]
fn an_idle_node_sleeps() {
    const WATCHED: Duration = Duration::from_secs(2);
    let server = Server::basalt(&["--shards", "2"]);
    // A node with connected clients and long TTLs must also be idle.
    let mut conns: Vec<Conn> = (0..10).map(|_| server.conn()).collect();
    for (i, conn) in conns.iter_mut().enumerate() {
        conn.ok(&format!("SET key:{i} v EX 100000"));
    }
    let (cpu, switches) = (server.cpu(), proc::voluntary_switches(server.pid()));
    std::thread::sleep(WATCHED);
    let (cpu, switches) = (server.cpu().since(cpu), proc::voluntary_switches(server.pid()) - switches);
    println!("in {WATCHED:?} idle: {:?} of CPU time, {switches} wake-ups", cpu.total);
    assert!(switches < 2000, "{switches} wake-ups in {WATCHED:?}");
    assert!(cpu.total < WATCHED / 4, "{:?} of CPU time in {WATCHED:?}", cpu.total);
}

/// By default one CPU is left free, even if the CPU count comes from a quota. With two CPUs, the second is held in
/// reserve.
#[test]
fn by_default_a_node_leaves_one_cpu_free() {
    let processors = std::thread::available_parallelism().unwrap().get();
    let but_one = (processors - 1).max(1);
    for (args, active, most) in
        [(&[][..], 1, but_one.max(processors.min(2))), (&["--shards-balance", "no"], but_one, but_one)]
    {
        let server = Server::basalt(args);
        if !server.is_basalt_or_skip("the number of shards") {
            return;
        }
        let info = server.conn().cmd("INFO shards").text();
        assert_eq!(info.lines().filter(|line| line.starts_with("shard")).count(), most, "{info}");
        assert!(info.contains(&format!("active_shards:{active}\r")), "{info}");
    }
}

#[test]
fn pinned_shards_serve() {
    let mut server = Server::basalt(&["--shards", "2", "--pin", "yes"]);
    let mut conn = server.conn();
    for i in 0..100 {
        assert_eq!(conn.cmd(&format!("SET key:{i} {i}")), ok());
    }
    assert_eq!(conn.cmd("DBSIZE"), Reply::Int(100));
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
}
