//! Checks that the epoll driver behaves like the io_uring one. `BASALT_TEST_IO_DRIVER=epoll` runs any other suite on it
//! too.

use crate::common::conn::{Conn, Reply, encode, encode_into};
use crate::common::{
    Flavour, Kind, Launch, Node, Rng, Server, info_field, info_number, ok, pong, proc, seed, wait_until,
};
use std::time::{Duration, Instant};

const EPOLL: [&str; 2] = ["--io-driver", "epoll"];

fn launch(shards: &str) -> Launch {
    Launch::basalt().args(&EPOLL).args(&["--shards", shards])
}

/// Starts a server on epoll. Returns `None`, with a message, if a redis-server stands in for Basalt.
fn server(shards: &str) -> Option<Server> {
    let server = launch(shards).start();
    server.is_basalt_or_skip("a choice of drivers").then_some(server)
}

#[test]
fn info_and_log_name_the_driver() {
    let Some(server) = server("2") else { return };
    assert_eq!(info_field(&mut server.conn(), "io_driver").as_deref(), Some("epoll"));
    assert_eq!(info_field(&mut server.conn(), "multiplexing_api").as_deref(), Some("epoll"));
    wait_until("the log names the driver", || server.log().contains("I/O driver: "));
    let log = server.log();
    assert_eq!(log.lines().filter(|line| line.contains("I/O driver: epoll")).count(), 1, "{log}");
}

/// Sends each size a few times, whole and fragmented. Some values are received in place, and some are sent in many
/// parts.
#[test]
fn values_of_every_size() {
    let Some(mut server) = server("2") else { return };
    let mut rng = Rng::new(seed());
    let mut conn = server.conn();
    let sizes = [0, 1, 8191, 16 * 1024 - 40, 16 * 1024, 16 * 1024 + 1, 100_000, 1 << 20, 9_000_000];
    for size in sizes {
        let value = rng.bytes(size);
        for round in 0..3 {
            let mut request = encode(&[b"SET".as_slice(), format!("k:{round}").as_bytes(), &value]);
            encode_into(&mut request, &["PING"]);
            let cut = rng.below(request.len());
            conn.send_raw(&request[..cut]).expect("the server reads");
            conn.send_raw(&request[cut..]).expect("the server reads");
            assert_eq!((conn.read().unwrap(), conn.read().unwrap()), (ok(), pong()));
            // The reader sends all its requests before reading, so that the server hits a full socket.
            let mut reader = server.conn();
            reader.send_raw(&encode(&["GET", &format!("k:{round}")]).repeat(3)).unwrap();
            for _ in 0..3 {
                assert!(reader.read().unwrap().bytes() == value, "a value of {size} bytes");
            }
        }
    }
    server.assert_healthy();
}

/// Several clients send pipelines longer than a receive buffer, with keys on both shards.
#[test]
fn pipelines_keep_their_order() {
    const CLIENTS: usize = 20;
    const COMMANDS: usize = 5000;
    let Some(server) = server("2") else { return };
    let port = server.port;
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            std::thread::spawn(move || {
                let mut conn = Conn::open(port);
                let mut request = Vec::new();
                for i in 0..COMMANDS {
                    encode_into(&mut request, &["INCR".to_owned(), format!("{client}:{}", i % 7)]);
                    encode_into(&mut request, &["ECHO".to_owned(), i.to_string()]);
                }
                conn.send_raw(&request).expect("the server reads");
                for i in 0..COMMANDS {
                    assert_eq!(conn.read().unwrap(), Reply::Int((i / 7 + 1) as i64));
                    assert_eq!(conn.read().unwrap().text(), i.to_string());
                }
            })
        })
        .collect();
    clients.into_iter().for_each(|client| client.join().expect("replies in order"));
}

/// A client half-closes right after its last request, so the data and the EOF arrive as one event.
#[test]
fn requests_before_a_half_close_are_answered() {
    let Some(server) = server("1") else { return };
    for commands in [1, 2000] {
        let mut conn = server.conn();
        conn.send_raw(&encode(&["PING"]).repeat(commands)).unwrap();
        conn.finish_writing();
        assert_eq!(conn.read_to_end().unwrap(), b"+PONG\r\n".repeat(commands));
    }
    let mut admin = server.conn();
    wait_until("they are gone", || info_number(&mut admin, "connected_clients") == 1);
}

#[test]
fn blocked_clients_that_hang_up() {
    let Some(server) = server("2") else { return };
    let mut admin = server.conn();
    for round in 0..10 {
        let key = format!("list:{round}");
        let mut waiting: Vec<Conn> = (0..4).map(|_| server.conn()).collect();
        waiting.iter_mut().for_each(|conn| conn.send(&["BLPOP", &key, "0"]).unwrap());
        wait_until("all wait", || info_number(&mut admin, "blocked_clients") == 4);
        let mut last = waiting.pop().expect("four");
        // One client closes normally, one resets, and one closes with unread input pending.
        waiting.pop().expect("three").reset();
        waiting[0].send(&["PING"]).unwrap();
        drop(waiting);
        wait_until("one waits", || info_number(&mut admin, "blocked_clients") == 1);
        assert_eq!(admin.cmd(&format!("RPUSH {key} value")), Reply::Int(1));
        assert_eq!(last.read().unwrap().items()[1].text(), "value");
    }
}

/// A reply queued while an earlier one waits for socket space follows it immediately, not at the server's next wake-up.
#[test]
fn a_reply_behind_one_that_waits_for_its_reader() {
    const PROMPT_ROUNDS: usize = 5;
    const PAUSE: Duration = Duration::from_millis(20);
    let server = launch("1").with_unix_socket().start();
    if !server.is_basalt_or_skip("a choice of drivers") {
        return;
    }
    let mut conn = Conn::open_unix(&server.unix_socket()).unwrap();
    // More than the socket buffer holds.
    assert_eq!(conn.argv(&["SET", "large", &"v".repeat(300_000)]), ok());
    // An idle server wakes up every 100 ms. If replies waited for that, each round would begin at a wake-up and read for
    // 60 ms. A busy machine only delays the series of prompt rounds.
    let mut prompt_rounds = 0;
    wait_until("several replies in a row arrive between two wake-ups", || {
        conn.send(&["GETRANGE", "large", "0", "-1"]).unwrap();
        std::thread::sleep(PAUSE);
        conn.send(&["PING"]).unwrap();
        std::thread::sleep(PAUSE);
        let began = Instant::now();
        assert_eq!(conn.read().unwrap().bytes().len(), 300_000);
        assert_eq!(conn.read().unwrap(), pong());
        prompt_rounds = if began.elapsed() < PAUSE { prompt_rounds + 1 } else { 0 };
        prompt_rounds == PROMPT_ROUNDS
    });
}

#[test]
fn a_unix_socket() {
    let server = launch("2").with_unix_socket().start();
    if !server.is_basalt_or_skip("a choice of drivers") {
        return;
    }
    let value = "v".repeat(3_000_000);
    let mut conn = Conn::open_unix(&server.unix_socket()).unwrap();
    assert_eq!(conn.argv(&["SET", "large", &value]), ok());
    // Overflow the socket buffer twice, so that backpressure starts and ends in between.
    for _ in 0..2 {
        conn.send_raw(&encode(&["GET", "large"]).repeat(5)).unwrap();
        for _ in 0..5 {
            assert!(conn.read().unwrap().text() == value);
        }
        assert_eq!(conn.cmd("PING"), pong());
    }
}

/// Replicates with each driver at each end, first by snapshot and then by stream.
#[test]
fn replication_links() {
    for drivers in [["epoll", "epoll"], ["epoll", "auto"], ["auto", "epoll"]] {
        let [primary, replica] = drivers.map(|driver| {
            let is_basalt = Launch::basalt().flavour() == Flavour::Basalt;
            is_basalt.then(|| Node::start(Kind::Basalt(2), &[("io-driver", driver)]))
        });
        let (Some(primary), Some(replica)) = (primary, replica) else {
            crate::common::skip("a redis-server plays Basalt here");
            return;
        };
        let mut conn = primary.conn();
        let large = "l".repeat(2_000_000);
        conn.argv(&["SET", "before", &large]);
        replica.replicate(primary.port);
        wait_until("the snapshot is there", || replica.conn().cmd("STRLEN before") == Reply::Int(2_000_000));
        let mut writes = Vec::new();
        (0..20_000).for_each(|i| encode_into(&mut writes, &["SET".to_owned(), format!("key:{i}"), i.to_string()]));
        conn.send_raw(&writes).unwrap();
        (0..20_000).for_each(|_| assert_eq!(conn.read().unwrap(), ok()));
        conn.argv(&["SET", "behind", &large]);
        assert_eq!(conn.cmd("WAIT 1 10000"), Reply::Int(1));
        wait_until("all is there", || replica.conn().cmd("DBSIZE") == Reply::Int(20_002));
        assert_eq!(replica.conn().cmd("STRLEN behind"), Reply::Int(2_000_000));
    }
}

/// A node uses no CPU time while it is idle or waiting for a slow reader.
#[test]
fn the_driver_sleeps_while_it_cannot_make_progress() {
    const WATCHED: Duration = Duration::from_secs(1);
    let Some(server) = server("2") else { return };
    let mut conn = server.conn();
    conn.argv(&["SET", "k", &"v".repeat(1_000_000)]);
    let mut slow = server.conn();
    let id = slow.cmd("CLIENT ID").int();
    slow.send_raw(&encode(&["GET", "k"]).repeat(20)).unwrap();
    wait_until("it has all that it takes", || {
        let list = conn.cmd("CLIENT LIST").text();
        list.lines().any(|line| line.starts_with(&format!("id={id} ")) && !line.contains(" omem=0 "))
    });
    let (cpu, switches) = (server.cpu(), proc::voluntary_switches(server.pid()));
    std::thread::sleep(WATCHED);
    let (cpu, switches) = (server.cpu().since(cpu), proc::voluntary_switches(server.pid()) - switches);
    println!("in {WATCHED:?}: {:?} of CPU time, {switches} wake-ups", cpu.total);
    assert!(switches < 1000 && cpu.total < WATCHED / 4, "{switches} wake-ups, {:?} of CPU time", cpu.total);
    for _ in 0..20 {
        assert_eq!(slow.read().unwrap().bytes().len(), 1_000_000);
    }
}
