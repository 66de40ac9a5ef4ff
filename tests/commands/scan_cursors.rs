//! Cursors survive clients that keep them in doubles, as JavaScript, PHP and Lua do. A pipelined SCAN keeps its
//! place among the connection's commands.

use crate::common::{Conn, Reply, Server, info_number, wait_until};
use std::collections::BTreeSet;

const ELEMENTS: usize = 2000;
/// Lua and PHP print doubles with 14 digits.
const CURSOR_LIMIT: u64 = 100_000_000_000_000;

/// Half of the names share a slot, so that scans stop both within and between slots.
fn names() -> BTreeSet<String> {
    (0..ELEMENTS).map(|n| if n % 2 == 0 { format!("{{tag}}{n}") } else { format!("key:{n}") }).collect()
}

fn with_keys(shards: &str) -> Server {
    let server = Server::basalt(&["--shards", shards]);
    let pairs: Vec<String> = names().iter().map(|name| format!("{name} 1")).collect();
    server.conn().ok(&format!("MSET {}", pairs.join(" ")));
    server
}

/// Returns all results of a full scan, in order. `between` runs after each page.
fn scan(conn: &mut Conn, command: &str, mut between: impl FnMut(&mut Conn)) -> Vec<String> {
    let (mut cursor, mut found) = (0, Vec::new());
    loop {
        let page = conn.ok(&format!("{command} {cursor} COUNT 50")).items();
        found.extend(page[1].items().iter().map(|name| name.text()));
        cursor = page[0].text().parse().expect("a number");
        assert!(cursor < CURSOR_LIMIT, "{command} returned the cursor {cursor}");
        if cursor == 0 {
            return found;
        }
        between(conn);
    }
}

#[test]
fn scan_has_small_cursors_and_returns_each_key_once() {
    for shards in ["1", "3"] {
        let server = with_keys(shards);
        let mut found = scan(&mut server.conn(), "SCAN", |_| ());
        found.sort();
        assert!(found.iter().eq(&names()), "{} keys with {shards} shards", found.len());
    }
}

#[test]
fn scan_misses_nothing_while_tables_grow_and_shrink() {
    let server = with_keys("3");
    let extra: Vec<String> = (0..ELEMENTS).map(|n| format!("{{tag}}extra:{n}")).collect();
    let changes = [format!("MSET {} 1", extra.join(" 1 ")), format!("DEL {}", extra.join(" "))];
    let mut changes = changes.iter().cycle();
    let found = scan(&mut server.conn(), "SCAN", |conn| drop(conn.ok(changes.next().expect("a cycle"))));
    assert!(names().is_subset(&found.into_iter().collect()));
}

#[test]
fn a_script_can_convert_the_cursor_to_a_number_and_to_text() {
    let script = "local cursor, count = 0, 0
        for _ = 1, 1000 do
            local page = redis.call('SCAN', tostring(cursor), 'COUNT', 50)
            cursor, count = tonumber(page[1]), count + #page[2]
            if cursor == 0 then return count end
        end";
    assert_eq!(with_keys("3").conn().argv(&["EVAL", script, "0"]).int(), ELEMENTS as i64);
}

#[test]
fn scans_of_collections_have_small_cursors() {
    let server = Server::basalt(&[]);
    let mut conn = server.conn();
    let names: Vec<String> = names().into_iter().collect();
    conn.ok(&format!("SADD set {}", names.join(" ")));
    conn.ok(&format!("HSET hash {} 1", names.join(" 1 ")));
    conn.ok(&format!("ZADD zset 1 {}", names.join(" 1 ")));
    for (command, parts) in [("SSCAN set", 1), ("HSCAN hash", 2), ("ZSCAN zset", 2)] {
        assert_eq!(scan(&mut conn, command, |_| ()).len(), parts * ELEMENTS, "{command}");
    }
}

fn pipeline(conn: &mut Conn, commands: Vec<String>) -> Vec<Reply> {
    conn.send_raw((commands.join("\r\n") + "\r\n").as_bytes()).expect("a connection");
    commands.iter().map(|_| conn.read().expect("a reply")).collect()
}

#[test]
fn scan_and_dbsize_keep_their_place_in_a_pipeline() {
    for shards in ["1", "3"] {
        let server = Server::basalt(&["--shards", shards]);
        let round = |n| [format!("SET key:{n} 1"), "SCAN 0".into(), "DBSIZE".into(), format!("DEL key:{n}")];
        let replies = pipeline(&mut server.conn(), (0..20).flat_map(round).collect());
        for (n, replies) in replies.chunks(4).enumerate() {
            let keys: Vec<String> = replies[1].items()[1].items().iter().map(|key| key.text()).collect();
            assert_eq!((keys, replies[2].int()), (vec![format!("key:{n}")], 1), "{shards} shards");
        }
    }
}

#[test]
fn pipelined_scans_of_the_own_shard_share_sends() {
    const SCANS: usize = 1000;
    let server = Server::basalt(&["--shards", "1"]);
    let mut conn = server.conn();
    let before = info_number(&mut conn, "total_writes_processed");
    pipeline(&mut conn, vec!["SCAN 0".into(); SCANS]);
    let sends = info_number(&mut conn, "total_writes_processed") - before;
    assert!((sends as usize) < SCANS, "{sends} sends");
}

#[test]
fn a_key_that_scan_expires_is_invalidated_for_the_scanning_client() {
    let server = Server::basalt(&["--shards", "1", "--enable-debug-command", "yes"]);
    let mut conn = server.conn();
    for command in ["HELLO 3", "DEBUG SET-ACTIVE-EXPIRE 0", "SET key 1 PX 1", "CLIENT TRACKING ON BCAST"] {
        conn.ok(command);
    }
    wait_until("the invalidation", || matches!(conn.cmd("SCAN 0"), Reply::Push(_)));
}
