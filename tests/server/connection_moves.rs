//! Moves connections between shards constantly. Clients must not notice, and must not escape commands such as CLIENT
//! KILL.

use std::thread::{scope, sleep};
use std::time::Duration;

use crate::common::conn::{encode, encode_into};
use crate::common::{Conn, Launch, Rng, Server, info_number, line_field, ok, pong, seed, shard_of, wait_until};

const DRIVERS: [&str; 2] = ["auto", "epoll"];
/// Number of moves that each client must observe.
const MOVES: usize = 8;

fn start(driver: &str) -> Server {
    let args = ["--shards", "3", "--enable-debug-command", "yes", "--io-driver", driver];
    Launch::basalt().args(&args).with_unix_socket().start()
}

/// Moves connections around while `work` runs. It uses one connection, opened before `work` starts.
pub(crate) fn while_shuffling(server: &Server, work: impl FnOnce() + Send) {
    let mut shuffler = server.conn();
    shuffler.ok("PING");
    scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            shuffler.ok("DEBUG SHUFFLE-CLIENTS");
            sleep(Duration::from_millis(1));
        }
    });
}

fn field(line: &str, name: &str) -> String {
    line_field(line.trim_end(), name).unwrap_or_else(|| panic!("no {name} in {line}")).to_owned()
}

/// Repeats `step` until the connection has been seen on a different shard [`MOVES`] times.
fn across_moves(conn: &mut Conn, mut step: impl FnMut(&mut Conn)) {
    let mut last = field(&conn.cmd("CLIENT INFO").text(), "shard");
    for _ in 0..MOVES {
        wait_until("the connection moves", || {
            step(conn);
            let now = field(&conn.cmd("CLIENT INFO").text(), "shard");
            std::mem::replace(&mut last, now) != last
        });
    }
}

/// Sends fragmented pipelines with muted commands, multi-shard commands, a transaction and a large value.
pub(crate) fn run_pipelines(conn: &mut Conn, name: &str) {
    let mut rng = Rng::new(seed());
    let value = rng.bytes(300_000);
    let keys: Vec<_> = (0..20).map(|key| format!("{name}:{key}")).collect();
    let mut count = 0;
    across_moves(conn, |conn| {
        count += 2;
        let value = &value[rng.below(value.len())..];
        let mut bytes = encode(&[b"SET", name.as_bytes(), value]);
        for key in &keys {
            bytes.extend(format!("CLIENT REPLY SKIP\r\nINCR {key}\r\nINCR {key}\r\n").bytes());
            encode_into(&mut bytes, &["EXISTS", key, name]);
        }
        bytes.extend(format!("MULTI\r\nGET {name}\r\nGET {name}:0\r\nEXEC\r\n").bytes());
        let (first, rest) = bytes.split_at(rng.below(bytes.len()));
        conn.send_raw(first).unwrap();
        sleep(Duration::from_millis(rng.pick(&[0, 2, 12])));
        conn.send_raw(rest).unwrap();
        let mut read = || conn.read().unwrap();
        assert_eq!(read(), ok());
        keys.iter().for_each(|_| assert_eq!([read().int(), read().int()], [count, 2]));
        assert_eq!([read().text(), read().text(), read().text()], ["OK", "QUEUED", "QUEUED"]);
        assert!(read().items()[0].bytes() == value);
    });
}

#[test]
fn pipelines_and_large_values_are_unharmed() {
    for driver in DRIVERS {
        let mut server = start(driver);
        let (mut tcp, mut unix) = (server.conn(), Conn::open_unix(&server.unix_socket()).unwrap());
        while_shuffling(&server, || {
            scope(|scope| {
                scope.spawn(|| run_pipelines(&mut tcp, "tcp"));
                run_pipelines(&mut unix, "unix");
            })
        });
        server.assert_healthy();
    }
}

#[test]
fn a_pipeline_moves_before_its_end_and_is_answered_after_a_half_close() {
    for driver in DRIVERS {
        let server = start(driver);
        while_shuffling(&server, || {
            wait_until("a move inside a pipeline", || {
                let mut conn = server.conn();
                conn.ok("DEL a b");
                conn.send_raw(&b"INCR a\r\nINCR b\r\nCLIENT INFO\r\n".repeat(400)).unwrap();
                let mut cores = Vec::new();
                for count in 1..=400 {
                    assert_eq!([conn.read().unwrap().int(), conn.read().unwrap().int()], [count; 2]);
                    cores.push(field(&conn.read().unwrap().text(), "shard"));
                    if count == 200 {
                        conn.finish_writing();
                    }
                }
                assert!(conn.closed());
                cores.iter().any(|core| *core != cores[0])
            })
        });
    }
}

#[test]
fn a_client_keeps_its_state() {
    let server = start("auto");
    while_shuffling(&server, || {
        let mut conn = server.conn();
        conn.ok("ACL SETUSER app on >secret ~app:* +@all");
        conn.ok("HELLO 3 AUTH app secret SETNAME mover");
        for line in [
            "SELECT 5",
            "CLIENT NO-EVICT ON",
            "CLIENT SETINFO lib-name lib",
            "ACL SETUSER app off",
            "CONFIG SET requirepass x",
        ] {
            conn.ok(line);
        }
        let mut stranger = server.conn();
        let mut before = conn.cmd("CLIENT INFO").text();
        across_moves(&mut conn, |conn| {
            assert!(stranger.cmd("GET a").text().starts_with("NOAUTH"));
            assert!(conn.cmd("GET a").text().starts_with("NOPERM"));
            let now = conn.cmd("CLIENT INFO").text();
            for name in ["id", "addr", "fd", "name", "flags", "db", "user", "resp", "lib-name"] {
                assert_eq!(field(&now, name), field(&before, name));
            }
            let commands = |line| field(line, "tot-cmds").parse::<u64>().unwrap();
            assert_eq!(commands(&now), commands(&before) + 3);
            before = now;
        });
    });
}

#[test]
fn clients_with_an_operation_in_progress_do_not_move() {
    for driver in DRIVERS {
        let server = start(driver);
        let (mut admin, mut target, mut slow) = (server.conn(), server.conn(), server.conn());
        let mut ids = vec![target.cmd("CLIENT ID").int(), slow.cmd("CLIENT ID").int()];
        slow.ok("SETRANGE big 16000000 x");
        slow.send_raw(b"GET big\r\n").unwrap();
        let redirect = format!("CLIENT TRACKING ON REDIRECT {}", ids[0]);
        let _conns = ["MULTI", "WATCH a", "SUBSCRIBE a", "MONITOR", &redirect, "PING\r\nBLPOP list 0"].map(|line| {
            let mut conn = server.conn();
            ids.push(conn.cmd("CLIENT ID").int());
            conn.send_raw(format!("{line}\r\n").as_bytes()).unwrap();
            assert!(!conn.read().unwrap().is_error());
            conn
        });
        let show = |admin: &mut Conn, id: i64, name| field(&admin.cmd(&format!("CLIENT LIST ID {id}")).text(), name);
        wait_until("the clients wait", || {
            info_number(&mut admin, "blocked_clients") == 1 && show(&mut admin, ids[1], "events").contains('w')
        });
        let cores = |admin: &mut Conn| ids.iter().map(|id| show(admin, *id, "shard")).collect::<Vec<_>>();
        let before = cores(&mut admin);
        while_shuffling(&server, || across_moves(&mut admin, |admin| assert_eq!(cores(admin), before)));
        assert_eq!(slow.read().unwrap().bytes().len(), 16_000_001);
        assert_eq!(slow.cmd("PING"), pong());
    }
}

#[test]
fn no_client_escapes_in_transit() {
    const CLIENTS: usize = 20;
    for driver in DRIVERS {
        let server = start(driver);
        let mut admin = server.conn();
        while_shuffling(&server, || {
            for round in 0..10 {
                admin.ok("ACL SETUSER app on nopass ~* +@all");
                let mut conns = [(); CLIENTS].map(|()| server.conn());
                conns.iter_mut().for_each(|conn| assert_eq!(conn.cmd("AUTH app x"), ok()));
                let mut amid_moves = |line: &str| {
                    admin.send_raw(format!("DEBUG SHUFFLE-CLIENTS\r\n{line}\r\n").as_bytes()).unwrap();
                    assert_eq!(admin.read().unwrap(), ok());
                    admin.read().unwrap()
                };
                assert_eq!(amid_moves("CLIENT LIST").text().matches(" user=app ").count(), CLIENTS);
                let id = conns[0].cmd("CLIENT ID").int();
                assert_eq!(amid_moves(&format!("CLIENT TRACKING ON REDIRECT {id}")), ok());
                assert_eq!(amid_moves("ACL SETUSER app -get"), ok());
                assert!(conns.iter_mut().all(|conn| conn.cmd("GET a").text().starts_with("NOPERM")));
                assert_eq!(amid_moves(&format!("CONFIG SET maxclients {}", CLIENTS + 2)), ok());
                assert!(Conn::open(server.port).read().unwrap().text().contains("max number of clients"));
                match round % 2 {
                    0 => assert_eq!(amid_moves("CLIENT KILL USER app").int(), CLIENTS as i64),
                    _ => assert_eq!(amid_moves("ACL DELUSER app").int(), 1),
                }
                assert!(conns.iter_mut().all(Conn::closed));
            }
        });
    }
}

#[test]
fn a_blocked_client_moves_when_its_wait_ends() {
    for driver in DRIVERS {
        let server = start(driver);
        let [mut worker, mut producer] = [(); 2].map(|()| server.conn());
        across_moves(&mut worker, |worker| {
            worker.send_raw(b"BLPOP jobs 0\r\nLLEN jobs\r\n").unwrap();
            wait_until("the worker blocks", || info_number(&mut producer, "blocked_clients") == 1);
            producer.ok("DEBUG SHUFFLE-CLIENTS");
            producer.ok("RPUSH jobs job");
            assert_eq!(worker.read().unwrap().items()[1].text(), "job");
            assert_eq!(worker.read().unwrap().int(), 0);
        });
    }
}

#[test]
fn a_worker_follows_its_queue() {
    let server = Server::basalt(&["--shards", "2", "--shards-active", "2", "--shards-balance", "yes"]);
    let mut worker = server.conn();
    let shard = |worker: &mut Conn| field(&worker.cmd("CLIENT INFO").text(), "shard").parse::<usize>().unwrap();
    let other = 1 - shard(&mut worker);
    let queue = (0..).map(|n| format!("jobs{n}")).find(|key| shard_of(key.as_bytes(), 2) == other).unwrap();
    wait_until("the worker has moved", || {
        (0..10).for_each(|_| drop(worker.ok(&format!("BLPOP {queue} 0.002"))));
        shard(&mut worker) == other
    });
}
