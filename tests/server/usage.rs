//! MEMORY PREFIXES and `INFO keysizes`.

use crate::common::{Conn, Reply, Server, wait_until};

fn start() -> (Server, Conn) {
    let server = Server::basalt(&["--shards", "3", "--shards-balance", "no", "--enable-debug-command", "yes"]);
    let conn = server.conn();
    (server, conn)
}

/// Runs `command` for each number below `count`, which replaces the `#`.
fn repeat(conn: &mut Conn, count: usize, command: &str) {
    for batch in (0..count).collect::<Vec<_>>().chunks(500) {
        let lines: Vec<String> = batch.iter().map(|n| command.replace('#', &n.to_string()) + "\r\n").collect();
        conn.send_raw(lines.concat().as_bytes()).unwrap();
        batch.iter().for_each(|_| assert!(!conn.read().unwrap().is_error()));
    }
}

/// Returns the names in a table of the report, each with one of its figures.
fn column(report: &Reply, table: &str, field: &str) -> Vec<(String, f64)> {
    let number = |reply| if let Reply::Int(number) = reply { number as f64 } else { reply.text().parse().unwrap() };
    let rows = report.get(table).unwrap().items();
    rows.iter().map(|row| (row.get("name").unwrap().text(), number(row.get(field).unwrap()))).collect()
}

fn listed(report: &Reply, table: &str, field: &str) -> String {
    column(report, table, field).iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_key_counts_once_under_its_longest_common_prefix() {
    let (_server, mut conn) = start();
    repeat(&mut conn, 20_000, "SET shop:user:#:name x");
    repeat(&mut conn, 9000, "SET shop:{cart}:# x EX 1000");
    conn.ok("SELECT 3");
    repeat(&mut conn, 1000, "HSET task-meta-# a b");
    repeat(&mut conn, 300, "RPUSH jobs #");
    let report = conn.ok("MEMORY PREFIXES");
    assert_eq!(listed(&report, "prefixes", "keys"), "shop:user:=20000 shop:{cart}:=9000 task-meta-=1000 =1");
    assert!(listed(&report, "prefixes", "keys-without-ttl").contains("shop:user:=20000 shop:{cart}:=0"));
    assert_eq!(listed(&report, "types", "keys"), "string=29000 hash=1000 list=1");
    assert_eq!(column(&report, "largest-keys", "bytes")[0], ("jobs".into(), conn.ok("MEMORY USAGE jobs").int() as f64));
    wait_until("the steps give the same report", || {
        conn.ok("MEMORY PREFIXES STEP").get("types") == report.get("types")
    });
    assert!(conn.cmd("MEMORY PREFIXES ALL").is_error());
    conn.ok("FLUSHALL");
    assert_eq!(listed(&conn.ok("MEMORY PREFIXES STEP"), "types", "keys"), "");
}

#[test]
fn prefixes_are_found_in_the_names_of_common_frameworks() {
    let (_server, mut conn) = start();
    let prefixes =
        ["app:prod:v2:user:", "app:prod:v2:cart:", "cache_", "s3_", ":1:views.cache_page.", "https://a.org/p/"];
    prefixes.iter().for_each(|prefix| repeat(&mut conn, 500, &format!("SET {prefix}#:data x")));
    repeat(&mut conn, 5, "SETRANGE app:report:# 100000 x");
    let rows = column(&conn.ok("MEMORY PREFIXES"), "prefixes", "keys");
    assert!(prefixes.iter().all(|prefix| rows.iter().any(|row| row.0 == *prefix && row.1 > 495.0)), "{rows:?}");
    assert_eq!(rows[0], ("app:report:".into(), 5.0));
}

#[test]
fn the_first_key_of_a_deep_prefix_counts_under_it() {
    let (_server, mut conn) = start();
    repeat(&mut conn, 50, "SET acme-web-shop:cart:# x");
    assert_eq!(listed(&conn.ok("MEMORY PREFIXES"), "prefixes", "keys"), "acme-web-shop:cart:=50");
}

#[test]
fn a_pass_follows_slots_that_move_between_shards() {
    let (server, mut conn) = start();
    repeat(&mut conn, 30_000, "SET k:# x");
    let mut mover = server.conn();
    for slots in ["1 16382 1", "8000 384 8000", "16000 0 384"].repeat(10) {
        conn.send(&["MEMORY", "PREFIXES"]).unwrap();
        mover.ok(&format!("DEBUG CORE-SLOTS {slots}"));
        assert_eq!(listed(&conn.read().unwrap(), "prefixes", "keys"), "k:=30000");
    }
}

#[test]
fn the_tables_are_bounded_and_rare_prefixes_do_not_hide_a_common_one() {
    let (_server, mut conn) = start();
    repeat(&mut conn, 150, "SET p#:k x");
    conn.argv(&["SET", &"k".repeat(1000), "x"]);
    let report = conn.ok("MEMORY PREFIXES");
    let largest = column(&report, "largest-keys", "bytes");
    assert!(column(&report, "prefixes", "keys").len() == 65 && largest.len() == 16 && largest[0].0.len() == 512);
    repeat(&mut conn, 50_000, "SET p#:k x");
    repeat(&mut conn, 1000, "SET common:# x");
    let rows = column(&conn.ok("MEMORY PREFIXES"), "prefixes", "keys");
    assert!(rows.len() == 2 && rows[1].0 == "common:" && (950.0..=1000.0).contains(&rows[1].1), "{rows:?}");
}

#[test]
fn reads_and_evictions_count_from_the_first_call() {
    let (_server, mut conn) = start();
    repeat(&mut conn, 1000, "SET kept:# x");
    repeat(&mut conn, 1000, "SET volatile:# x EX 1000");
    conn.ok("MEMORY PREFIXES");
    repeat(&mut conn, 1000, "MGET kept:# absent:#");
    conn.ok("CONFIG SET maxmemory-policy volatile-lru maxmemory 1");
    wait_until("the eviction", || conn.ok("DBSIZE").int() == 1000);
    let report = conn.ok("MEMORY PREFIXES");
    for (field, prefix) in [("hits", "kept:"), ("misses", "absent:"), ("evictions", "volatile:")] {
        let rows = column(&report, "prefixes", &format!("{field}-per-second"));
        assert_eq!(rows.iter().filter(|row| row.1 > 0.0).map(|row| &row.0).collect::<Vec<_>>(), [prefix], "{field}");
    }
}

#[test]
fn a_user_sees_only_the_names_that_it_may_read() {
    let (_server, mut conn) = start();
    conn.ok("MSET own:1 x secret:1 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx");
    conn.ok("ACL SETUSER app on nopass +@all ~own:* %W~secret:*");
    conn.ok("AUTH app x");
    let report = conn.ok("MEMORY PREFIXES");
    assert_eq!(listed(&report, "prefixes", "keys"), "=1 own:=1");
    assert_eq!(listed(&report, "largest-keys", "db"), "own:1=0");
    assert!(conn.argv(&["EVAL", "return redis.call('MEMORY', 'PREFIXES')", "0"]).is_error());
    conn.ok("ACL SETUSER app -@dangerous");
    assert!(conn.cmd("MEMORY PREFIXES").text().starts_with("NOPERM"));
}

/// The format is that of Redis 8.8.
#[test]
fn key_sizes_are_counted_on_request() {
    let (_server, mut conn) = start();
    conn.argv(&["SET", "a", ""]);
    "SET b 12; SETRANGE c 5000 x; SETRANGE d 3000000 x; SADD s a; HSET h a b; RPUSH l 1 2 3; ZADD z 1 a; XADD x * a b; SELECT 2"
        .split("; ")
        .for_each(|line| drop(conn.ok(line)));
    repeat(&mut conn, 2000, "SADD large m#");
    let expected = "# Keysizes\r\ndb0_distrib_strings_sizes:0=1,2=1,4K=1,2M=1\r\ndb0_distrib_lists_items:2=1\r\n\
        db0_distrib_sets_items:1=1\r\ndb0_distrib_zsets_items:1=1\r\ndb0_distrib_hashes_items:1=1\r\n\
        db2_distrib_sets_items:1K=1\r\n";
    assert_eq!(conn.ok("INFO keysizes").text(), expected);
    assert!(!conn.ok("INFO everything").text().contains("Keysizes"));
}
