//! Runtime configuration changes: concurrent changes, extreme values, and changes of the listening address.

use crate::common::conn::{Conn, Reply};
use crate::common::{Launch, Server, config, free_port, ok, pong, wait_until};
use basalt::config::Kind;
use basalt::config::table::{self, Change};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const SHARDS: u16 = 3;

/// Starts a node with a separate port for each shard.
fn with_shard_ports(launch: Launch, port: u16) -> Server {
    let base = (port + 1).to_string();
    let shards = SHARDS.to_string();
    launch.port(port).args(&["--shards", &shards, "--core-endpoints", "yes", "--core-port-base", &base]).start()
}

/// Opens one connection to each shard.
fn connect_to_each_shard(server: &Server) -> Vec<Conn> {
    (1..=SHARDS).map(|shard| Conn::open(server.port + shard)).collect()
}

/// Returns a shard's reply to `CONFIG GET *`.
fn view(conn: &mut Conn) -> Vec<String> {
    conn.cmd("CONFIG GET *").items().iter().map(Reply::text).collect()
}

#[track_caller]
fn assert_one_view(server: &Server) {
    let views: Vec<_> = connect_to_each_shard(server).iter_mut().map(view).collect();
    for other in &views[1..] {
        let differing: Vec<_> = views[0].iter().zip(other).filter(|(one, other)| one != other).collect();
        assert!(differing.is_empty(), "cores differ: {differing:?}");
    }
}

fn files(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|f| f.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn several_clients_change_and_rewrite_at_once() {
    const ROUNDS: u32 = 40;
    const OPERATORS: &str = "# the operator's own words\nport {port}\nbind 127.0.0.1\ndir {dir}\nsave \"\"\n\
         include {dir}/more.conf\nrename-command FLUSHALL \"\"\n# and more of them\ntimeout 0\n";
    let port = free_port();
    let launch = Launch::basalt().bare().port(port).config("node.conf", OPERATORS).config("more.conf", "hz 20\n");
    let server = with_shard_ports(launch, port);
    if !server.is_basalt_or_skip("a port for each shard") {
        return;
    }
    let before = files(server.dir());
    let names = [
        "latency-monitor-threshold",
        "slowlog-max-len",
        "lfu-log-factor",
        "repl-timeout",
        "maxmemory-samples",
        "tcp-keepalive",
    ];
    thread::scope(|scope| {
        for (number, name) in names.iter().enumerate() {
            let (mut own, mut other) = {
                let mut conns = connect_to_each_shard(&server);
                let other = conns.remove((number + 1) % 3);
                (conns.remove(0), other)
            };
            scope.spawn(move || {
                for value in 1..=ROUNDS {
                    assert_eq!(own.cmd(&format!("CONFIG SET {name} {value}")), ok());
                    assert_eq!(config(&mut other, name), value.to_string(), "{name} on another shard after OK");
                    assert_eq!(own.cmd("CONFIG REWRITE"), ok());
                }
            });
        }
    });
    assert_one_view(&server);
    let text = fs::read_to_string(server.dir().join("node.conf")).unwrap();
    for line in ["# the operator's own words", "# and more of them", "rename-command FLUSHALL \"\""] {
        assert_eq!(text.matches(line).count(), 1, "{line}:\n{text}");
    }
    assert!(text.contains("\ninclude "), "{text}");
    for name in names {
        assert!(text.lines().any(|line| line == format!("{name} {ROUNDS}")), "{name}:\n{text}");
    }
    assert_eq!(files(server.dir()), before, "no temporary file is left");
}

/// A file size limit simulates a full disk.
#[test]
fn a_rewrite_that_fails_leaves_the_old_file() {
    const LIMIT: libc::rlim_t = 64 << 10;
    let limit_files = || {
        let limit = libc::rlimit { rlim_cur: LIMIT, rlim_max: LIMIT };
        // SAFETY: reads a live local.
        match unsafe { libc::setrlimit(libc::RLIMIT_FSIZE, &limit) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        }
    };
    let text = format!("port {{port}}\nbind 127.0.0.1\ndir {{dir}}\n# {}\n", "long ".repeat(LIMIT as usize / 5));
    let mut server = Launch::basalt().bare().config("node.conf", &text).prepare(limit_files).start();
    let path = server.dir().join("node.conf");
    let before = (fs::read(&path).unwrap(), files(server.dir()));
    let reply = server.conn().cmd("CONFIG REWRITE");
    assert_eq!(reply, Reply::Error(b"ERR Rewriting config file: File too large".to_vec()));
    assert_eq!((fs::read(&path).unwrap(), files(server.dir())), before);
    server.assert_healthy();
}

#[test]
fn a_change_of_role_and_other_changes_at_once() {
    const ROUNDS: usize = 40;
    /// Bounds the other changes, in case the test fails before it stops them.
    const MAX_ITERATIONS: usize = 100_000;
    let server = with_shard_ports(Launch::basalt(), free_port());
    if !server.is_basalt_or_skip("a port for each shard") {
        return;
    }
    let nobody = free_port();
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut conns = connect_to_each_shard(&server);
        let mut operator = conns.remove(0);
        for (mut other, name) in conns.into_iter().zip(["slowlog-max-len", "hz"]) {
            let done = &done;
            scope.spawn(move || {
                for value in (1..=100).cycle().take(MAX_ITERATIONS).take_while(|_| !done.load(Ordering::Relaxed)) {
                    other.ok(&format!("CONFIG SET {name} {value}"));
                    assert_eq!(config(&mut other, name), value.to_string());
                }
            });
        }
        let wrong = (nobody..).take(ROUNDS).find(|port| {
            operator.ok(&format!("REPLICAOF 127.0.0.1 {port}"));
            config(&mut operator, "replicaof") != format!("127.0.0.1 {port}")
        });
        done.store(true, Ordering::Relaxed);
        assert_eq!(wrong, None, "the other changes have undone it");
    });
    assert_one_view(&server);
}

/// Whichever change comes last, all shards must listen on its address and no other.
#[test]
fn two_clients_move_the_node_at_once() {
    const ROUNDS: usize = 15;
    let server = with_shard_ports(Launch::basalt(), free_port());
    if !server.is_basalt_or_skip("a port for each shard") {
        return;
    }
    let ports = [free_port(), free_port()];
    let addresses = ["127.0.0.1 127.0.0.2", "127.0.0.1 127.0.0.3"];
    let mut conns = connect_to_each_shard(&server);
    for _ in 0..ROUNDS {
        let commands = ports.map(|port| vec!["CONFIG".into(), "SET".into(), "port".into(), port.to_string()]);
        send_concurrently(&mut conns, commands);
        let port: u16 = config(&mut conns[0], "port").parse().unwrap();
        let left = ports.into_iter().find(|other| *other != port).unwrap();
        let commands = addresses.map(|to| vec!["CONFIG".into(), "SET".into(), "bind".into(), to.to_owned()]);
        send_concurrently(&mut conns, commands);
        let bind = config(&mut conns[0], "bind");
        for core in &mut conns {
            assert_eq!((config(core, "port"), config(core, "bind")), (port.to_string(), bind.clone()));
        }
        assert!(Conn::try_open(&format!("127.0.0.1:{left}")).is_err(), "{left} is left");
        for host in ["127.0.0.1", "127.0.0.2", "127.0.0.3"] {
            // Connect more often than there are shards, to detect one that does not serve its listener.
            for _ in 0..2 * SHARDS {
                let answer = Conn::try_open(&format!("{host}:{port}")).map(|mut conn| conn.cmd("PING"));
                assert_eq!(answer.is_ok(), bind.contains(host), "{host} with bind {bind}");
            }
        }
    }
}

/// Sends each command through a different shard before reading any reply.
fn send_concurrently(conns: &mut [Conn], commands: [Vec<String>; 2]) {
    for (core, order) in conns.iter_mut().zip(&commands) {
        core.send(order).unwrap();
    }
    for core in &mut conns[..commands.len()] {
        assert_eq!(core.read().unwrap(), ok());
    }
}

#[test]
fn bind_changes_between_all_addresses_and_one() {
    let server = Server::basalt(&["--shards", "2"]);
    let at = |address: &str| Conn::try_open(&format!("{address}:{}", server.port));
    let mut conn = server.conn();
    for _ in 0..3 {
        conn.argv(&["CONFIG", "SET", "bind", "*"]);
        assert_eq!(config(&mut conn, "bind"), "*");
        (0..4).for_each(|_| assert_eq!(at("127.0.0.2").unwrap().cmd("PING"), pong()));
        assert_eq!(conn.argv(&["CONFIG", "SET", "bind", "127.0.0.1"]), ok());
        (0..4).for_each(|_| assert_eq!(at("127.0.0.1").unwrap().cmd("PING"), pong()));
        assert!(at("127.0.0.2").is_err());
    }
    assert_eq!(conn.cmd("PING"), pong(), "connections stay");
}

/// Shards share their port, so the kernel would also let another node of the same user share it.
#[test]
fn an_address_of_another_node_is_refused() {
    let server = Server::basalt(&["--shards", "2"]);
    let other = Launch::basalt().port(server.port).args(&["--bind", "127.0.0.2", "--shards", "2"]).start();
    let at = |address: &str| Conn::try_open(&format!("{address}:{}", server.port));
    wait_until("the other node answers", || at("127.0.0.2").is_ok_and(|mut conn| conn.cmd("PING") == pong()));
    let mut conn = server.conn();
    let refused =
        "ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses.";
    for taken in ["*", "127.0.0.1 127.0.0.2", "127.0.0.2"] {
        let reply = conn.argv(&["CONFIG", "SET", "timeout", "7", "bind", taken]);
        assert_eq!(reply, Reply::Error(refused.as_bytes().to_vec()), "{taken}");
        assert_eq!((config(&mut conn, "bind"), config(&mut conn, "timeout")), ("127.0.0.1".into(), "0".into()));
        assert_eq!(at("127.0.0.1").unwrap().cmd("PING"), pong());
        assert!(at("127.0.0.3").is_err());
    }
    drop(other);
    wait_until("the address is free", || conn.argv(&["CONFIG", "SET", "bind", "*"]) == ok());
    conn.argv(&["CONFIG", "SET", "bind", "127.0.0.1"]);
}

#[test]
fn no_client_is_refused_while_an_address_is_added() {
    /// Bounds the number of clients, in case the test fails before it stops them.
    const MAX_ITERATIONS: usize = 10_000;
    let server = Server::basalt(&["--shards", "2"]);
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let clients = scope.spawn(|| {
            let clients = (0..MAX_ITERATIONS).take_while(|_| !done.load(Ordering::Relaxed));
            clients.inspect(|_| assert_eq!(server.conn().cmd("PING"), pong())).count()
        });
        let mut conn = server.conn();
        for addresses in ["127.0.0.1 127.0.0.2", "127.0.0.1"].iter().cycle().take(60) {
            assert_eq!(conn.argv(&["CONFIG", "SET", "bind", addresses]), ok());
        }
        done.store(true, Ordering::Relaxed);
        assert!(clients.join().unwrap() > 0);
    });
}

/// Directives whose purpose is to refuse clients or their writes.
const KEEPS_OUT: [&str; 5] = ["port", "maxclients", "maxmemory", "min-replicas-to-write", "timeout"];

/// With 1024 shards on a few busy CPUs, a round trip to all of them takes seconds, and a move of slots ten or more.
const MANY_SHARDS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(180);

/// The node keeps serving with any number that a directive accepts.
#[test]
fn no_accepted_number_breaks_the_node() {
    let mut server = Server::basalt(&["--shards", "2"]);
    let mut operator = server.conn();
    operator.set_timeout(MANY_SHARDS_TIMEOUT);
    let numbers = table::all().filter(|directive| directive.has_value() && directive.change == Change::Runtime);
    for directive in numbers {
        let (min, max) = match directive.kind {
            Kind::Number { min, max } | Kind::ByteCount { min, max } => (min.to_string(), max.to_string()),
            Kind::Bytes { min, max } => (min.to_string(), max.to_string()),
            Kind::BytesOrPercent { min_percent, .. } => (format!("{min_percent}%"), u64::MAX.to_string()),
            _ => continue,
        };
        let name = directive.name;
        let usual = config(&mut operator, name);
        for value in [&min, &max, "0", "1", "40000", "4294967296", "9223372036854775807"] {
            if KEEPS_OUT.contains(&name) || operator.argv(&["CONFIG", "SET", name, value]) != ok() {
                continue;
            }
            serves(&server, &format!("{name} {value}"));
        }
        assert_eq!(operator.argv(&["CONFIG", "SET", name, &usual]), ok(), "{name} {usual}");
    }
    server.assert_healthy();
}

#[track_caller]
fn serves(server: &Server, when: &str) {
    let mut conn = Conn::try_open(&format!("127.0.0.1:{}", server.port)).unwrap_or_else(|e| panic!("{when}: {e}"));
    conn.set_timeout(MANY_SHARDS_TIMEOUT);
    let long = "v".repeat(5000);
    for (key, command) in [("a", "APPEND"), ("b", "SET"), ("s", "SADD"), ("l", "RPUSH"), ("p", "PFADD")] {
        assert!(!conn.argv(&[command, key, &long]).is_error(), "{when}: {command}");
    }
    assert_eq!(conn.cmd("GET b"), Reply::Bulk(long.into_bytes()), "{when}");
    for command in ["HSET h f v g w", "ZADD z 1 a 2 b", "XADD x * f v", "SADD s 1 2 3", "SET e v EX 100"] {
        assert!(!conn.cmd(command).is_error(), "{when}: {command}");
    }
    assert_eq!(conn.cmd("DEL a b s l p h z x e"), Reply::Int(9), "{when}");
}
