//! The miss ratio estimate: against the known miss ratios of uniform reads, and in INFO, the metrics and `basalt top`.

use std::process::Command;

use crate::common::conn::encode_into;
use crate::common::server::{basalt_binary, exchange};
use crate::common::{Conn, Rng, Server, free_port, info_field, info_number, wait_until};

const VALUE_BYTES: usize = 2000;
const KEYS: usize = 4000;
const BATCH: usize = 50;

/// Sends a command for each key, and returns the keys whose reply is nil.
fn for_keys(conn: &mut Conn, command: &str, keys: &[usize], value: Option<&str>) -> Vec<usize> {
    let mut requests = Vec::new();
    for key in keys {
        let name = format!("key:{key}");
        encode_into(&mut requests, &[command, &name].into_iter().chain(value).collect::<Vec<_>>());
    }
    conn.send_raw(&requests).unwrap();
    keys.iter().copied().filter(|_| conn.read().unwrap().is_nil()).collect()
}

/// Reads random keys and refills the missing ones. Every policy then misses in proportion to the keys that do not fit.
fn read_uniformly(conn: &mut Conn, rng: &mut Rng, reads: usize) {
    let value = "v".repeat(VALUE_BYTES);
    for _ in 0..reads / BATCH {
        let keys: Vec<usize> = (0..BATCH).map(|_| rng.below(KEYS)).collect();
        let missing = for_keys(conn, "GET", &keys, None);
        for_keys(conn, "SET", &missing, Some(&value));
    }
}

fn state(conn: &mut Conn) -> String {
    info_field(conn, "miss_ratio_estimate").unwrap()
}

/// Returns the estimates for half and twice `maxmemory`.
fn estimates(conn: &mut Conn) -> [f64; 2] {
    wait_until("there is an estimate", || state(conn) == "ready");
    ["half", "double"]
        .map(|size| info_field(conn, &format!("estimated_miss_ratio_{size}_maxmemory")).unwrap().parse().unwrap())
}

/// Gives the node room for about a third of the keys.
fn limit_memory(conn: &mut Conn) -> u64 {
    let maxmemory = info_number(conn, "used_memory") + (KEYS * VALUE_BYTES / 3) as u64;
    conn.ok(&format!("CONFIG SET maxmemory {maxmemory}"));
    maxmemory
}

#[test]
fn the_estimates_match_the_keys_that_fit_at_the_other_sizes() {
    for (policy, shards) in [("allkeys-lfu", "1"), ("allkeys-adaptive", "4")] {
        let server = Server::basalt(&["--maxmemory-policy", policy, "--shards", shards, "--shards-active", shards]);
        let (mut conn, mut rng) = (server.conn(), Rng::new(1));
        let maxmemory = limit_memory(&mut conn);
        read_uniformly(&mut conn, &mut rng, 3 * KEYS);
        conn.ok("CONFIG RESETSTAT");
        // With this many reads, the estimates have a standard deviation below 0.01.
        read_uniformly(&mut conn, &mut rng, 16 * KEYS);
        let estimates = estimates(&mut conn);
        for (estimate, size) in estimates.into_iter().zip([maxmemory / 2, maxmemory * 2]) {
            conn.ok(&format!("CONFIG SET maxmemory {size}"));
            read_uniformly(&mut conn, &mut rng, if size < maxmemory { KEYS / 4 } else { 2 * KEYS });
            let real = 1.0 - conn.cmd("DBSIZE").int() as f64 / KEYS as f64;
            // The sample is drawn anew in each run, so leave room for its error.
            assert!((estimate - real).abs() < 0.06, "{policy} with {size} bytes: {estimate} is not {real}");
        }
    }
}

#[test]
fn more_memory_does_not_bring_deleted_keys_back() {
    let server = Server::basalt(&["--maxmemory-policy", "allkeys-lru"]);
    let mut conn = server.conn();
    limit_memory(&mut conn);
    let keys: Vec<usize> = (0..KEYS / 2).collect();
    for removal in ["nothing", "DEL", "FLUSHALL"] {
        for batch in keys.chunks(BATCH) {
            for_keys(&mut conn, "SET", batch, Some(&"v".repeat(VALUE_BYTES)));
        }
        match removal {
            "DEL" => drop(for_keys(&mut conn, "DEL", &keys, None)),
            "FLUSHALL" => drop(conn.ok("FLUSHALL")),
            _ => {}
        }
        conn.ok("CONFIG RESETSTAT");
        for batch in keys.chunks(BATCH).cycle().take(4 * keys.len() / BATCH) {
            for_keys(&mut conn, "GET", batch, None);
        }
        let [_, double] = estimates(&mut conn);
        assert!(if removal == "nothing" { double < 0.15 } else { double > 0.95 }, "{removal}: {double}");
    }
}

#[test]
fn the_state_shows_whether_there_is_an_estimate() {
    let server = Server::basalt(&["--maxmemory", "100mb", "--shards", "2"]);
    let (mut conn, mut rng) = (server.conn(), Rng::new(1));
    assert_eq!(state(&mut conn), "off", "nothing is evicted");
    conn.ok("CONFIG SET maxmemory-policy allkeys-lru");
    for restart in ["CONFIG RESETSTAT", "CONFIG SET maxmemory 200mb", "CONFIG SET maxmemory-policy allkeys-lfu"] {
        read_uniformly(&mut conn, &mut rng, KEYS);
        estimates(&mut conn);
        conn.ok(restart);
        assert_eq!(state(&mut conn), "collecting", "{restart}");
        assert_eq!(info_field(&mut conn, "estimated_miss_ratio_half_maxmemory"), None, "{restart}");
    }
    let no_primary = format!("REPLICAOF 127.0.0.1 {}", free_port());
    for (stop, start) in [
        ("CONFIG SET miss-ratio-estimate no", "CONFIG SET miss-ratio-estimate yes"),
        ("CONFIG SET maxmemory 0", "CONFIG SET maxmemory 1gb"),
        (&no_primary, "REPLICAOF NO ONE"),
    ] {
        conn.ok(stop);
        wait_until(stop, || state(&mut conn) == "off");
        conn.ok(start);
        wait_until(start, || state(&mut conn) == "collecting");
    }
}

#[test]
fn the_metrics_and_top_show_the_estimates() {
    let metrics_port = free_port();
    let limits = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
    let server = Server::basalt(&[&limits[..], &["--metrics-port", &metrics_port.to_string()]].concat());
    let metrics = || String::from_utf8(exchange(metrics_port, b"GET /metrics HTTP/1.0\r\n\r\n")).unwrap();
    assert!(!metrics().contains("miss_ratio"));
    let mut conn = server.conn();
    for_keys(&mut conn, "GET", &(0..1000).collect::<Vec<_>>(), None);
    assert_eq!(estimates(&mut conn), [1.0, 1.0]);
    for name in ["recent_miss_ratio", "estimated_miss_ratio_half_maxmemory", "estimated_miss_ratio_double_maxmemory"] {
        assert!(metrics().contains(&format!("\nbasalt_{name} 1\n")), "{}", metrics());
    }
    let top = Command::new(basalt_binary()).args(["top", "--once", "-p", &server.port.to_string()]).output().unwrap();
    let screen = String::from_utf8_lossy(&top.stdout);
    assert!(screen.contains("Misses, 2x   100.0 %  est. at 200 MiB"), "{screen}");
}
