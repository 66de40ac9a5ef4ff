//! Bloom filters in snapshots and in the append-only file.

use crate::common::bloom::{contents, create_large, write_randomly};
use crate::common::{Kind, Node, Rng, seed, wait_until};
use crate::persistence::wait_loaded;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn kill_and_restart(node: &mut Node) {
    node.kill();
    node.restart();
    wait_loaded(node);
}

#[test]
fn filters_survive_a_kill_whatever_the_settings_at_the_restart() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let (mut conn, mut rng) = (node.conn(), Rng::new(seed()));
    conn.ok("CONFIG SET bf-initial-size 3 bf-error-rate 0.2 bf-expansion-factor 4");
    create_large(&mut conn, "large");
    write_randomly(&mut conn, &mut rng, &KEYS, 50);
    conn.ok("BGREWRITEAOF");
    wait_until("the file is rewritten", || node.info().number("aof_rewrite_in_progress") == 0);
    conn.ok("BF.MADD implicit a b c d e");
    write_randomly(&mut conn, &mut rng, &KEYS, 50);
    let digest = conn.ok("DEBUG DIGEST");
    kill_and_restart(&mut node);
    assert_eq!(node.conn().ok("DEBUG DIGEST"), digest);
}

#[test]
fn a_snapshot_has_a_large_filter_as_it_was_at_the_start() {
    let mut node = Node::start(Kind::Basalt(1), &[("rdb-key-save-delay", "20000")]);
    let mut conn = node.conn();
    create_large(&mut conn, "large");
    write_randomly(&mut conn, &mut Rng::new(seed()), &KEYS, 50);
    let (digest, original) = (conn.ok("DEBUG DIGEST"), contents(&mut conn, "large"));
    conn.ok("BGSAVE");
    let mut writes = 0;
    wait_until("the snapshot is written", || {
        writes += conn.ok(&format!("BF.ADD large later{writes}")).int();
        node.info().number("rdb_bgsave_in_progress") == 0
    });
    assert!(writes > 1 && contents(&mut conn, "large") != original, "{writes} writes");
    kill_and_restart(&mut node);
    assert_eq!(node.conn().ok("DEBUG DIGEST"), digest);
}

#[test]
fn a_large_filter_loads_without_a_copy_of_its_record() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    let mut conn = node.conn();
    // 110 MB in the file, and a few pages in memory.
    conn.ok("BF.INSERT large CAPACITY 80000000 ITEMS a b c");
    conn.ok("EXPIRE large 1000");
    conn.ok("SAVE");
    kill_and_restart(&mut node);
    let (mut conn, peak) = (node.conn(), node.server().peak_rss());
    assert!(peak < 80_000_000, "{peak} bytes were resident");
    assert_eq!(node.info().number("rdb_last_load_keys_loaded"), 1);
    let found = ["a", "b", "c", "d"].map(|item| conn.ok(&format!("BF.EXISTS large {item}")).int());
    assert_eq!((found, conn.ok("BF.CARD large").int()), ([1, 1, 1, 0], 3));
    assert!(conn.ok("TTL large").int() > 0);
}
