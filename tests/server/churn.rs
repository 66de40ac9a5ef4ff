//! A churn test: every kind of client at once, most of them disconnecting at a bad moment, while others do ordinary
//! work.
//!
//! Ordinary clients must always be answered. Once all clients are gone, the node must hold no locks and no waiters, and
//! must have released its descriptors and memory. The worst PING and MSET latencies are printed, but not asserted.
//!
//! `BASALT_CHURN_SECONDS` prolongs the test to that time. `BASALT_TEST_SEED` sets the seed.

use crate::common::{Conn, Rng, Server, proc, wait_until};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Number of keys that all clients share, spread over the shards.
const KEYS: usize = 64;

/// The test ends after this many connections.
const CONNECTIONS: u64 = 15_000;

/// Pause between two clients of one kind.
const PAUSE: Duration = Duration::from_millis(2);

struct Churn {
    port: u16,
    seed: u64,
    over: AtomicBool,
    connections: AtomicU64,
    worst_ping_us: AtomicU64,
    worst_mset_us: AtomicU64,
}

fn key(rng: &mut Rng) -> String {
    format!("key:{}", rng.below(KEYS))
}

/// Returns random keys, most likely on several shards.
fn keys(rng: &mut Rng, count: usize) -> String {
    (0..count).map(|_| key(rng)).collect::<Vec<_>>().join(" ")
}

impl Churn {
    fn is_running(&self) -> bool {
        !self.over.load(Ordering::Relaxed)
    }

    fn open(&self) -> Conn {
        self.connections.fetch_add(1, Ordering::Relaxed);
        Conn::open(self.port)
    }

    /// Sends commands without reading any reply, then closes or resets the connection.
    fn die_after(&self, rng: &mut Rng, lines: &[String]) {
        let mut conn = self.open();
        let words = lines.iter().map(|line| line.split(' ').collect::<Vec<_>>());
        let bytes: Vec<u8> = words.flat_map(|words| crate::common::conn::encode(&words)).collect();
        // Cut anywhere, even in the middle of a command.
        let sent = if rng.below(3) == 0 { rng.below(bytes.len()) } else { bytes.len() };
        // Another client may have killed this one, which is expected.
        let _ = conn.send_raw(&bytes[..sent]);
        if rng.below(2) == 0 {
            conn.reset();
        }
    }

    fn timed(&self, worst_us: &AtomicU64, conn: &mut Conn, line: &str) {
        let start = Instant::now();
        let reply = conn.cmd(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
        worst_us.fetch_max(start.elapsed().as_micros() as u64, Ordering::Relaxed);
    }
}

/// One kind of client, as a function that is called repeatedly.
type Kind = fn(&Churn, &mut Rng);

const KINDS: [Kind; 11] = [
    // Connects, sends one command, and disconnects.
    |churn, rng| {
        let mut conn = churn.open();
        let name = key(rng);
        let _ = conn.send(&["SET", &name, "value"]);
        let _ = conn.read();
    },
    // Disconnects in the middle of a multi-shard block.
    |churn, rng| {
        let mut lines = vec!["MULTI".to_owned()];
        for _ in 0..rng.below(6) + 1 {
            lines.push(match rng.below(6) {
                0 => format!("MGET {}", keys(rng, 4)),
                1 => "DBSIZE".to_owned(),
                2 => "CONFIG GET maxmemory".to_owned(),
                3 => format!("PUBLISH channel {}", key(rng)),
                4 => format!("RENAME {}", keys(rng, 2)),
                _ => format!("SET {} value", key(rng)),
            });
        }
        lines.push("EXEC".to_owned());
        churn.die_after(rng, &lines);
    },
    // Disconnects in the middle of a block with watched keys.
    |churn, rng| {
        let lines =
            [format!("WATCH {}", keys(rng, 3)), "MULTI".to_owned(), format!("DEL {}", keys(rng, 3)), "EXEC".to_owned()];
        churn.die_after(rng, &lines);
    },
    // Blocks on lists on several shards, and may disconnect before it is served.
    |churn, rng| {
        let line = match rng.below(3) {
            0 => format!("BLMOVE list:{} list:{} LEFT RIGHT 0.05", rng.below(8), rng.below(8)),
            1 => format!("BLMPOP 0.05 3 list:{} list:{} list:{} LEFT", rng.below(8), rng.below(8), rng.below(8)),
            _ => format!("BLPOP list:{} list:{} 0.05", rng.below(8), rng.below(8)),
        };
        if rng.below(2) == 0 {
            return churn.die_after(rng, &[line]);
        }
        let mut conn = churn.open();
        let _ = conn.send(&line.split(' ').collect::<Vec<_>>());
        let _ = conn.read();
    },
    |churn, rng| {
        let mut conn = churn.open();
        for _ in 0..20 {
            let _ = conn.send(&["RPUSH", &format!("list:{}", rng.below(8)), "element"]);
            let _ = conn.read();
        }
    },
    // Subscribes to a lot of output and reads none of it.
    |churn, rng| {
        let mut conn = churn.open();
        let _ = conn.send([["MONITOR"].as_slice(), &["PSUBSCRIBE", "*"]][rng.below(2)]);
        let until = Instant::now() + Duration::from_millis(300);
        while churn.is_running() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
    },
    |churn, rng| {
        let mut conn = churn.open();
        let _ = conn.send(&["HELLO", "3"]);
        let _ = conn.read();
        let _ =
            conn.send([["CLIENT", "TRACKING", "ON"].as_slice(), &["CLIENT", "TRACKING", "ON", "BCAST"]][rng.below(2)]);
        for _ in 0..20 {
            let _ = conn.send(&["GET", &key(rng)]);
        }
    },
    // Runs administrative commands.
    |churn, rng| {
        let mut conn = churn.open();
        let line = match rng.below(10) {
            0 => "INFO everything".to_owned(),
            1 => "CLIENT LIST".to_owned(),
            2 => "SWAPDB 1 2".to_owned(),
            // Keep this rare: back-to-back pauses would block writers forever, in Redis too.
            3 if rng.below(100) == 0 => "CLIENT PAUSE 5 WRITE".to_owned(),
            4 => "FLUSHALL ASYNC".to_owned(),
            5 => "KEYS *".to_owned(),
            6 => format!("CONFIG SET timeout {}", 1000 + rng.below(1000)),
            7 => "CLIENT KILL TYPE pubsub".to_owned(),
            8 => "RANDOMKEY".to_owned(),
            _ => format!("SORT list:{} BY key:* GET key:*", rng.below(8)),
        };
        let _ = conn.send(&line.split(' ').collect::<Vec<_>>());
        if rng.below(4) > 0 {
            let _ = conn.read();
        }
    },
    // Ordinary clients, which must be answered.
    |churn, rng| {
        let mut conn = churn.open();
        for _ in 0..200 {
            let pairs: Vec<String> = (0..4).map(|_| format!("{} value", key(rng))).collect();
            churn.timed(&churn.worst_mset_us, &mut conn, &format!("MSET {}", pairs.join(" ")));
        }
    },
    |churn, _| {
        let mut conn = churn.open();
        for _ in 0..200 {
            churn.timed(&churn.worst_ping_us, &mut conn, "PING");
            std::thread::sleep(Duration::from_millis(1));
        }
    },
    |churn, rng| {
        let mut conn = churn.open();
        for _ in 0..50 {
            conn.ok("MULTI");
            conn.ok(&format!("SET {} value", key(rng)));
            conn.ok(&format!("MGET {}", keys(rng, 3)));
            assert_eq!(conn.ok("EXEC").items().len(), 2);
        }
    },
];

fn run(churn: &Churn, seconds: u64) {
    std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for (number, kind) in KINDS.iter().enumerate() {
            clients.push(scope.spawn(move || {
                let mut rng = Rng::new(churn.seed + number as u64);
                while churn.is_running() {
                    kind(churn, &mut rng);
                    // Without a pause, clients that read no replies could connect faster than any node serves them, up
                    // to `maxclients`.
                    std::thread::sleep(PAUSE);
                }
            }));
        }
        std::thread::sleep(Duration::from_secs(seconds));
        // A client ends early only if it has failed.
        while churn.connections.load(Ordering::Relaxed) < CONNECTIONS && !clients.iter().any(|it| it.is_finished()) {
            std::thread::sleep(PAUSE);
        }
        churn.over.store(true, Ordering::Relaxed);
    });
}

/// Returns the sum of an INFO field over all shards.
fn sum_over_shards(conn: &mut Conn, field: &str) -> u64 {
    let info = conn.ok("INFO shards").text();
    let values = info.split([',', '\n', ':']).filter_map(|pair| pair.trim().strip_prefix(field)?.strip_prefix('='));
    values.map(|value| value.parse::<u64>().expect(field)).sum()
}

fn info(conn: &mut Conn, field: &str) -> u64 {
    let info = conn.ok("INFO").text();
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("no {field}"))
}

#[test]
fn after_churn_the_node_is_at_rest() {
    let seconds = crate::common::amount("BASALT_CHURN_SECONDS", 0) as u64;
    let mut server = Server::basalt(&["--shards", "4"]);
    if !server.is_basalt_or_skip("a shard's locked keys") {
        return;
    }
    let descriptors_before = proc::open_files(server.pid()).len();
    let churn = Churn {
        port: server.port,
        seed: crate::common::seed(),
        over: AtomicBool::new(false),
        connections: AtomicU64::new(0),
        worst_ping_us: AtomicU64::new(0),
        worst_mset_us: AtomicU64::new(0),
    };
    run(&churn, seconds);
    println!(
        "{} connections; worst PING {} us, worst MSET {} us",
        churn.connections.load(Ordering::Relaxed),
        churn.worst_ping_us.load(Ordering::Relaxed),
        churn.worst_mset_us.load(Ordering::Relaxed),
    );
    server.assert_healthy();
    let mut conn = server.conn();
    wait_until("all clients are gone", || info(&mut conn, "connected_clients") == 1);
    wait_until("no client waits", || info(&mut conn, "blocked_clients") == 0);
    for figure in ["locks", "watched_keys"] {
        wait_until(figure, || sum_over_shards(&mut conn, figure) == 0);
    }
    // Allow for this test's own connection.
    wait_until("descriptors are closed", || proc::open_files(server.pid()).len() <= descriptors_before + 1);
    conn.ok("FLUSHALL");
    // The shards release their cached buffers gradually.
    let at_rest = info(&mut conn, "used_memory_startup") + (8 << 20);
    wait_until("memory is given back", || info(&mut conn, "used_memory") < at_rest);
}
