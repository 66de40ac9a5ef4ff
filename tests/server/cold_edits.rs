//! One block, script or command uses more cold data than its real control group holds, and the node survives.

use std::ops::Range;
use std::time::Duration;

use crate::common::cgroup::ControlGroup;
use crate::common::{Conn, Kind, Node, Rng, Server, info_number};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Containers for a `maxmemory` of 64 MiB. Small borrowed values need more, because nothing compacts their pages.
const TIGHT_BYTES: u64 = 112 << 20;
const ROOMY_BYTES: u64 = 160 << 20;

struct Values {
    count: usize,
    bytes: Range<usize>,
}

const LARGE: Values = Values { count: 400, bytes: 900_000..900_001 };
/// Values of mixed sizes leave sparse pages when they are spilled, which only compaction empties.
const SMALL: Values = Values { count: 15_000, bytes: 4000..16_000 };

#[test]
fn a_block_edits_large_values() {
    append_to_all(1, TIGHT_BYTES, LARGE, in_a_block);
}

#[test]
fn a_block_edits_many_small_values() {
    append_to_all(1, TIGHT_BYTES, SMALL, in_a_block);
}

/// A watched key makes the block borrow the keys of other shards.
#[test]
fn a_block_edits_borrowed_values() {
    append_to_all(4, ROOMY_BYTES, SMALL, |conn, keys| {
        conn.ok("WATCH other");
        in_a_block(conn, keys);
    });
}

#[test]
fn a_script_edits_declared_values_of_other_shards() {
    append_to_all(4, TIGHT_BYTES, LARGE, |conn, keys| {
        let script = "for _, key in ipairs(KEYS) do redis.call('append', key, 'x') end";
        let head = ["EVAL".to_owned(), script.to_owned(), keys.len().to_string()];
        assert!(conn.argv(&[&head, keys].concat()).is_nil());
    });
}

/// This script is rolled back once, and then borrows whole tables.
#[test]
fn a_script_edits_undeclared_values_of_other_shards() {
    append_to_all(4, ROOMY_BYTES, SMALL, |conn, keys| {
        let script = "for number = 0, ARGV[1] - 1 do redis.call('append', 'k' .. number, 'x') end";
        assert!(conn.argv(&["EVAL", script, "0", &keys.len().to_string()]).is_nil());
    });
}

#[test]
fn a_borrowed_value_in_steady_use_is_not_spilled_after_each_edit() {
    const VALUE_BYTES: usize = 50_000;
    const STEADY_BYTES: usize = 500_000;
    const EDITS: usize = 2000;
    let Some(group) = ControlGroup::new(256 << 20) else { return };
    let (_server, mut conn) = start(&group, 4, "192mb");
    let text = random_text(&mut Rng::new(1), STEADY_BYTES);
    let keys = Vec::from_iter((0..6000).map(|number| format!("k{number}")));
    let steady = ["log{a}", "log{b}", "log{c}", "log{d}"];
    keys.iter().for_each(|key| assert!(!conn.argv(&["SET", key, &text[..VALUE_BYTES]]).is_error()));
    steady.iter().for_each(|key| assert!(!conn.argv(&["SET", key, &text]).is_error()));

    let before = info_number(&mut conn, "tier_spilled_bytes");
    conn.ok("WATCH other");
    conn.ok("MULTI");
    keys[..1500].iter().for_each(|key| _ = conn.ok(&format!("APPEND {key} x")));
    steady.iter().cycle().take(EDITS).for_each(|key| _ = conn.ok(&format!("APPEND {key} x")));
    conn.ok("EXEC");
    let spilled = info_number(&mut conn, "tier_spilled_bytes") - before;
    assert!(spilled < (keys.len() * VALUE_BYTES) as u64, "{spilled}");
    for key in steady {
        assert!(conn.ok(&format!("GET {key}")).text() == text.clone() + &"x".repeat(EDITS / steady.len()), "{key}");
    }
}

#[test]
fn a_digest_reads_large_values() {
    let text = random_text(&mut Rng::new(1), LARGE.bytes.start);
    let digest = |conn: &mut Conn| {
        for number in 0..LARGE.count / 2 {
            assert!(!conn.argv(&["SET", &format!("k{number}"), &text[number..]]).is_error());
        }
        conn.ok("DEBUG DIGEST")
    };
    let Some(group) = ControlGroup::new(TIGHT_BYTES) else { return };
    let (_server, mut conn) = start(&group, 4, "64mb");
    assert_eq!(digest(&mut conn), digest(&mut Node::start(Kind::Redis, &[]).conn()));
}

fn in_a_block(conn: &mut Conn, keys: &[String]) {
    conn.ok("MULTI");
    keys.iter().for_each(|key| _ = conn.ok(&format!("APPEND {key} x")));
    conn.ok("EXEC");
}

/// Stores the values, lets `append` add an `x` to each, and checks them.
fn append_to_all(shards: usize, container_bytes: u64, values: Values, append: impl FnOnce(&mut Conn, &[String])) {
    let Some(group) = ControlGroup::new(container_bytes) else { return };
    let (_server, mut conn) = start(&group, shards, "64mb");
    let mut rng = Rng::new(1);
    let Range { start, end } = values.bytes;
    let text = random_text(&mut rng, end);
    let keys = Vec::from_iter((0..values.count).map(|number| format!("k{number}")));
    let texts = Vec::from_iter(keys.iter().map(|_| &text[..start + rng.below(end - start)]));
    for (key, text) in keys.iter().zip(&texts) {
        assert!(!conn.argv(&["SET", key, text]).is_error());
    }
    append(&mut conn, &keys);
    for (key, text) in keys.iter().zip(&texts) {
        assert!(conn.ok(&format!("GET {key}")).text() == format!("{text}x"), "{key}");
    }
}

fn start(group: &ControlGroup, shards: usize, maxmemory: &str) -> (Server, Conn) {
    let launch = group.launch();
    let args = format!(
        "--shards {shards} --shards-active {shards} --maxmemory {maxmemory} --tier-dir {} --tier-size 2gb \
         --enable-debug-command yes",
        launch.dir().display()
    );
    let server = launch.args(&args.split(' ').collect::<Vec<_>>()).start();
    let conn = server.conn();
    conn.set_timeout(TIMEOUT);
    (server, conn)
}

fn random_text(rng: &mut Rng, bytes: usize) -> String {
    (0..bytes).map(|_| char::from(b'!' + rng.below(90) as u8)).collect()
}
