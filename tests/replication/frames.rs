//! Frames between Basalt nodes: compression, damage, and the stream that travels beside a snapshot.

use std::sync::LazyLock;

use crate::common::link::{Direction, Ending};
use crate::common::{Conn, Kind, Launch, Link, Node, Rng, info_number, wait_until};
use crate::replication::support::{in_parallel, wait_link_up, wait_synced, wait_synced_to};

const BASALT: Kind = Kind::Basalt(2);
const PATIENT: (&str, &str) = ("repl-timeout", "2000");
const HELD: &str = "replica_full_sync_buffer_size";
/// The pause per key, in microseconds, that keeps a snapshot from ending.
const CRAWL: &str = "20000";

fn number(port: u16, field: &str) -> i64 {
    info_number(&mut Conn::open(port), field) as i64
}

/// Starts a node that neither sends nor misses PINGs, which would change the counts of bytes and resyncs.
fn start(directives: &[(&str, &str)]) -> Node {
    let quiet = [("repl-diskless-sync-delay", "0"), ("repl-ping-replica-period", "1000"), PATIENT];
    Node::start(BASALT, &[&quiet, directives].concat())
}

/// Writes 256 KiB that do not compress, and a command that must be applied exactly once.
fn write_noise(primary: &Node) {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| Rng::new(1).bytes(256 << 10));
    let mut conn = primary.conn();
    conn.ok("INCR count");
    assert!(!conn.argv(&[&b"SET"[..], b"noise", NOISE.as_slice()]).is_error());
}

/// Starts a full sync that lasts until [`finish_sync`].
fn begin_endless_sync(primary: &Node, replica: u16) {
    primary.conn().ok("DEBUG POPULATE 4000 key 1500");
    // The pause is taken per chunk, and would last a minute for a chunk of compressed values.
    primary.set("rdbcompression", "no");
    primary.set("rdb-key-save-delay", CRAWL);
    Conn::open(replica).ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the sync begins", || number(replica, "master_sync_in_progress") == 1);
}

/// Returns a replica that has received its snapshot and is loading it, and its link.
fn begin_slow_load(primary: &Node) -> (Node, Link) {
    let replica = start(&[("repl-diskless-load", "disabled"), ("key-load-delay", "4000")]);
    let link = Link::to(primary.port);
    replica.replicate(link.port);
    wait_until("the load begins", || number(replica.port, "loading") == 1);
    (replica, link)
}

fn finish_sync(primary: &Node, replica: u16) {
    primary.set("rdb-key-save-delay", "0");
    wait_synced_to(primary.port, &[replica]);
    assert_eq!((number(primary.port, "sync_full"), number(replica, HELD)), (1, 0), "{}", primary.log());
}

/// Writes until the replica holds `bytes`, without outrunning the link.
fn write_until_held(primary: &Node, replica: u16, bytes: i64) {
    for mib in 1..=bytes >> 20 {
        (0..4).for_each(|_| write_noise(primary));
        wait_until("the writes arrive", || number(replica, HELD) >= mib << 20);
    }
}

#[test]
fn each_node_of_a_chain_compresses_as_its_directive_says() {
    let [primary, middle, last] = [(); 3].map(|()| start(&[]));
    let (link, redis) = (Link::to(primary.port), Node::start(Kind::Redis, &[PATIENT]));
    for (node, port) in [(&middle, link.port), (&last, middle.port), (&redis, middle.port)] {
        node.replicate(port);
        wait_link_up(node);
    }
    // Only the preceding stream makes this value compressible.
    let value = Rng::new(1).bytes(1000);
    for settings in [["yes", "no"], ["no", "yes"], ["yes", "yes"]] {
        primary.set("repl-compression", settings[0]);
        middle.set("repl-compression", settings[1]);
        [&primary, &middle, &last].iter().for_each(|node| drop(node.conn().ok("CONFIG RESETSTAT")));
        let (mut conn, offset, passed) = (primary.conn(), primary.info().offset(), link.passed(Direction::Down));
        (0..200).for_each(|key| drop(conn.argv(&[b"SET", key.to_string().as_bytes(), &value])));
        wait_synced(&primary, &[&middle, &last, &redis]);
        let sizes = |node: &Node, way| {
            ["plain", "wire"].map(|form| number(node.port, &format!("repl_frames_{way}_{form}_bytes")))
        };
        for (from, to, setting) in [(&primary, &middle, settings[0]), (&middle, &last, settings[1])] {
            let [plain, wire] = sizes(from, "output");
            assert_eq!((plain, plain), (primary.info().offset() - offset, sizes(to, "input")[0]));
            assert_eq!(wire < plain / 5, setting == "yes", "{wire} of {plain}");
        }
        let wire = sizes(&middle, "input")[1] as u64;
        wait_until("the link has counted the same", || link.passed(Direction::Down) - passed == wire);
    }
}

#[test]
fn a_damaged_frame_applies_nothing_and_ends_in_a_partial_resync() {
    let (primary, replica) = (start(&[("repl-compression", "yes")]), start(&[]));
    let link = Link::to(primary.port);
    replica.replicate(link.port);
    wait_link_up(&replica);
    // The high byte of the length, the checksum and the payload.
    for (round, at) in [(1, 2), (2, 9), (3, 20)] {
        primary.conn().ok("SET key old");
        wait_synced(&primary, &[&replica]);
        link.refuse(true);
        link.damage(at);
        primary.conn().ok(&format!("SET key {}", "new".repeat(100)));
        wait_until("the link closes", || !replica.info().link_up());
        assert_eq!(replica.conn().ok("GET key").text(), "old");
        link.refuse(false);
        wait_synced(&primary, &[&replica]);
        assert_eq!(number(replica.port, "repl_frames_damaged"), round);
        assert_eq!(["sync_full", "sync_partial_ok"].map(|field| number(primary.port, field)), [1, round]);
    }
}

#[test]
fn writes_beyond_the_output_limit_travel_beside_the_snapshot_in_every_mode() {
    let loads = ["disabled", "on-empty-db", "swapdb", "flushdb"];
    in_parallel(loads.iter().flat_map(|load| [(*load, "yes"), (*load, "no")]).collect(), |(load, diskless)| {
        let primary = start(&[("repl-diskless-sync", diskless), ("client-output-buffer-limit", "replica 2mb 0 0")]);
        let replica = start(&[("repl-diskless-load", load)]);
        replica.conn().ok("SET old 1");
        begin_endless_sync(&primary, replica.port);
        write_until_held(&primary, replica.port, 4 << 20);
        let mut conn = primary.conn();
        conn.ok("INCR count");
        assert_eq!(conn.ok("WAIT 1 20").int(), 0, "held writes are not acknowledged");
        finish_sync(&primary, replica.port);
        assert!(number(replica.port, "replica_full_sync_buffer_peak") >= 4 << 20);
    });
}

#[test]
fn the_stream_travels_during_the_load_and_outlives_its_link() {
    in_parallel(vec![false, true], |is_damaged| {
        let primary = start(&[("repl-backlog-size", "512kb")]);
        primary.conn().ok("DEBUG POPULATE 1000");
        let (replica, link) = begin_slow_load(&primary);
        write_until_held(&primary, replica.port, 1 << 20);
        if *is_damaged {
            link.damage(0)
        } else {
            link.cut(Ending::Reset)
        }
        primary.conn().ok("INCR count");
        replica.set("key-load-delay", "0");
        finish_sync(&primary, replica.port);
        assert_eq!(number(primary.port, "sync_partial_ok"), 1);
    });
}

#[test]
fn the_backlog_grows_for_a_replica_that_loses_its_link_during_the_load() {
    let primary = start(&[]);
    primary.conn().ok("DEBUG POPULATE 1000 key 20000");
    let (replica, link) = begin_slow_load(&primary);
    write_until_held(&primary, replica.port, 1 << 20);
    link.refuse(true);
    link.cut(Ending::Reset);
    wait_until("the link is lost", || number(primary.port, "connected_slaves") == 0);
    (0..16).for_each(|_| write_noise(&primary));
    link.refuse(false);
    replica.set("key-load-delay", "0");
    finish_sync(&primary, replica.port);
}

#[test]
fn a_promotion_applies_the_held_writes_first() {
    in_parallel(vec![false, true], |is_cut| {
        let primary = start(&[]);
        primary.conn().ok("DEBUG POPULATE 1000");
        let (replica, link) = begin_slow_load(&primary);
        write_until_held(&primary, replica.port, 2 << 20);
        if *is_cut {
            link.refuse(true);
            link.cut(Ending::Reset);
        }
        replica.conn().ok("REPLICAOF NO ONE");
        assert_eq!(replica.conn().ok("INCR count").int(), 9);
    });
}

#[test]
fn at_the_buffer_limit_the_primary_keeps_the_stream() {
    let (primary, replica) = (start(&[]), start(&[("replica-full-sync-buffer-limit", "1mb")]));
    begin_endless_sync(&primary, replica.port);
    write_until_held(&primary, replica.port, 1 << 20);
    wait_until("the replica asks for a pause", || replica.log().contains("stopped buffering"));
    (0..24).for_each(|_| write_noise(&primary));
    finish_sync(&primary, replica.port);
    assert!(number(replica.port, "replica_full_sync_buffer_peak") < 4 << 20);
}

#[test]
fn a_replica_leaves_its_memory_to_the_snapshot_and_uses_the_disk_until_that_is_full() {
    // The replica may hold 4 MiB in memory, and 24 MiB in a file.
    let script = r#"ulimit -d 200000 && ulimit -f 50000 && exec "$@""#;
    let launch = Launch::basalt().through(&["sh", "-c", script, "sh"]);
    let (primary, replica) = (start(&[]), launch.args(&["--shards", "1", "--enable-debug-command", "yes"]).start());
    begin_endless_sync(&primary, replica.port);
    write_until_held(&primary, replica.port, 24 << 20);
    assert!(number(replica.port, "used_memory") < 20 << 20);
    wait_until("the disk is full", || {
        (0..4).for_each(|_| write_noise(&primary));
        replica.log().contains("stopped buffering")
    });
    assert!(replica.log().contains("cannot be kept in a temporary file"));
    write_noise(&primary);
    finish_sync(&primary, replica.port);
    assert_eq!(number(primary.port, "sync_partial_ok"), 0);
}

/// Writes about 5 MB of short commands and blocks in two databases, each of which must be applied exactly once.
fn write_burst(primary: &Node) {
    let (mut rng, mut conn, mut bytes) = (Rng::new(1), primary.conn(), b"CLIENT REPLY OFF\r\n".to_vec());
    for round in 0..10_000 {
        let (key, value) = (round % 700, (0..40).map(|_| rng.below(30).to_string() + "-value").collect::<String>());
        bytes.extend(format!("MSET a{key} {value} b{key} 1\r\nMULTI\r\nINCR c{key}\r\nINCR count\r\nEXEC\r\n").bytes());
        if round % 1500 == 0 {
            bytes.extend(format!("COPY count d{key}\r\nSELECT {}\r\n", round / 1500 % 2).bytes());
        }
    }
    conn.send_raw(&bytes).unwrap();
    conn.ok("CLIENT REPLY ON");
}

#[test]
fn the_shards_of_a_replica_parse_a_stream_that_has_piled_up() {
    let primary = start(&[("repl-backlog-size", "32mb")]);
    let (replica, last) = (start(&[("shards-active", "2"), ("appendonly", "yes")]), start(&[]));
    let link = Link::to(primary.port);
    for (node, port) in [(&replica, link.port), (&last, replica.port)] {
        node.replicate(port);
        wait_link_up(node);
    }
    let pile_up = || {
        replica.pause();
        write_burst(&primary);
        replica.resume();
        wait_synced(&primary, &[&replica, &last]);
        number(replica.port, "repl_frames_input_offloaded_bytes")
    };
    // Whether a shard or the control executor gets to a lot first depends on the scheduler.
    assert!((0..20).any(|_| pile_up() > 0));
    link.limit(Direction::Down, 2_500_000);
    pile_up();
    assert!(link.cuts() > 0);
    assert_eq!([&primary, &replica].map(|node| number(node.port, "sync_full")), [1, 1]);
}
