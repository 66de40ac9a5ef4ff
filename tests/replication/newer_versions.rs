//! Files, snapshots, payloads and directives of servers after Redis 8.8 and Valkey 9.1. No such server is available, so the
//! data is built here from the published formats.

use std::fs;
use std::io::Write;
use std::process::Command;

use basalt::rdb::{crc::crc64, seal};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use crate::common::conn::{encode, escape};
use crate::common::server::basalt_binary;
use crate::common::{Conn, Kind, Launch, Node, Reply, config, wait_until};
use crate::replication::support::fake::{Answer, FakePrimary, SnapshotFraming, full_resync};
use crate::replication::support::{expect_replies, in_parallel, wait_link_up};

const STRING: &[u8] = b"\x00\x01k\x01v";
const AT_MS: [u8; 8] = 4_000_000_000_000_u64.to_le_bytes();

fn unsummed(header: &str, records: &[u8]) -> Vec<u8> {
    [header.as_bytes(), STRING, records, b"\xff\0\0\0\0\0\0\0\0"].concat()
}

fn file(header: &str, records: &[u8]) -> Vec<u8> {
    let body = [header.as_bytes(), STRING, records, b"\xff"].concat();
    [&body[..], &crc64(&body).to_le_bytes()].concat()
}

/// Returns a short listpack of encoded elements, as an RDB string.
fn listpack(elements: &[&[u8]]) -> Vec<u8> {
    let body: Vec<u8> = elements.iter().flat_map(|element| [element, &[element.len() as u8][..]].concat()).collect();
    let len = body.len() as u8 + 7;
    [&[len, len, 0, 0, 0, elements.len() as u8, 0][..], &body, b"\xff"].concat()
}

/// The template ID 7, and the values `x` and 2.
fn values() -> Vec<u8> {
    listpack(&[b"\x07", b"\x81x", b"\x02"])
}

/// Valid as Redis's type 23. Valkey gives that number to path hashes.
fn type_23() -> Vec<u8> {
    listpack(&[b"\x81f", b"\x81v", b"\x00"])
}

/// Returns snapshots that load, each with commands that check the result.
fn readable() -> Vec<(Vec<u8>, &'static str)> {
    let hashes =
        [&b"\xf2\x07\x02\x01a\x01b\x20\x01g\x07\x01y\xc0\x03\xfc"[..], &AT_MS, b"\x1e\x01h", &values()].concat();
    let members = listpack(&[b"\x81a", &[&b"\xf4"[..], &AT_MS].concat(), b"\x81b", b"\x00"]);
    vec![
        (
            unsummed("REDIS0015", &hashes),
            r#"HGETALL g => ["a", "y", "b", "3"]
               HGETALL h => ["a", "x", "b", "2"]
               PEXPIRETIME h => :4000000000000"#,
        ),
        (
            file("REDIS0017", &[&b"\x22\x01s"[..], &AT_MS, &members].concat()),
            "SPEXPIRETIME s MEMBERS 2 a b => [:4000000000000, :-1]",
        ),
        (
            file("REDIS0016", &[&b"\xf1\x00\x01a\x01x\xfc"[..], &AT_MS, b"\xf9\x05\xf1\x00\x01b\x01y"].concat()),
            r#"MGET a b => ["x", "y"]
               PEXPIRETIME b => :4000000000000"#,
        ),
        // A forkless snapshot announces all databases first, and returns to each of them.
        (
            file("VALKEY081", b"\xfe\x00\xfb\x02\x00\xfe\x01\xfb\x01\x00\x00\x01a\x01x\xfe\x00\x00\x01a\x01y"),
            r#"MGET k a => ["v", "y"]"#,
        ),
        (
            file("VALKEY090", &[&b"\xf3\x01n\x00\x16\x01h\x01\x01f\x01v"[..], &AT_MS].concat()),
            "HPEXPIRETIME h FIELDS 1 f => [:4000000000000]",
        ),
    ]
}

/// Returns snapshots that are refused, each with a part of the reason.
fn unreadable() -> Vec<(Vec<u8>, &'static str)> {
    let mut changed = file("REDIS0070", b"");
    changed[11] = b'K';
    vec![
        (unsummed("REDIS0070", b""), "version 70 without a checksum"),
        (changed, "wrong checksum"),
        (
            file("REDIS0016", b"\x21\x01b\x00"),
            "unknown RDB type 33 of format version 16 (Basalt does not support compressed bitmaps)",
        ),
        (file("REDIS0015", b"\x20\x01h\x05\x01v"), "hash template 5"),
        (file("REDIS0015", b"\x10\x01h\x01?"), "packed collection"),
        (file("VALKEY081", &[&b"\x17\x01p"[..], &type_23()].concat()), "unknown RDB type 23"),
        (
            file("VALKEY081", b"\xf2\x07\x01\x01a"),
            "unknown RDB type 242 of format version 81 (a command inside a forkless",
        ),
        (file("VALKEY081", b"\xf1\x00\x01b\x01v"), "unknown RDB type 241"),
        (file("VCS\x01\x01\0\0", b""), "compressed as a whole"),
    ]
}

/// Prepares a start from a snapshot file or from the preamble of an append-only file. Also returns the check tool's verdict.
fn launch_from(snapshot: &[u8], is_preamble: bool) -> (Launch, bool) {
    let (name, tool, append_only, tail) = match is_preamble {
        true if snapshot.starts_with(b"VCS") => ("appendonly.aof", "check-aof", "yes", Vec::new()),
        true => ("appendonly.aof", "check-aof", "yes", encode(&["SET", "k", "v"])),
        false => ("dump.rdb", "check-rdb", "no", Vec::new()),
    };
    let launch = Launch::basalt().args(&["--shards", "2", "--rdbchecksum", "no", "--appendonly", append_only]);
    let path = launch.dir().join(name);
    fs::write(&path, [snapshot, &tail].concat()).expect("a writable folder");
    let checked = Command::new(basalt_binary()).arg(tool).arg(path).output().expect("basalt runs");
    (launch, checked.status.success())
}

fn primary_of(snapshot: &[u8]) -> FakePrimary {
    let bytes = full_resync(0, SnapshotFraming::Length, snapshot, b"");
    FakePrimary::start(move |_, _| Answer { bytes: bytes.clone(), hang_up: false })
}

#[test]
fn a_newer_file_loads_if_its_records_are_known_and_the_tools_agree() {
    in_parallel(vec![false, true], |&is_preamble| {
        for (snapshot, script) in readable() {
            let (launch, is_ok) = launch_from(&snapshot, is_preamble);
            assert!(is_ok, "{}", escape(&snapshot));
            let server = launch.start();
            wait_until("the file is loaded", || !server.conn().cmd("GET k").is_error());
            expect_replies(&mut server.conn(), script);
            assert!(server.log().contains("which is newer"), "{}", server.log());
        }
        for (snapshot, reason) in unreadable() {
            let (launch, is_ok) = launch_from(&snapshot, is_preamble);
            let (status, log) = launch.run();
            assert!(!is_ok && !status.success() && log.contains(reason), "{reason}: {log}");
        }
    });
}

#[test]
fn a_replica_keeps_its_data_until_a_snapshot_proves_readable() {
    in_parallel(vec!["on-empty-db", "flushdb", "swapdb"], |&load| {
        let replica = Node::start(Kind::Basalt(2), &[("repl-diskless-load", load)]);
        let mut conn = replica.conn();
        conn.ok("SET mine 1");
        let mut cases = unreadable();
        if load != "flushdb" {
            cases.extend([
                (file("REDIS0014", b"\x1c\x01a"), "array values"),
                (file("REDIS0010", b"\xfe\x20"), "database 32"),
                (file("REDIS0010", b"\xf5\x0e#!lua name=l\n("), "a library of functions does not load"),
                (file("VALKEY080", b"\xf5\x0e#!wasm name=l\n"), "'wasm' not found"),
            ]);
        }
        for (snapshot, reason) in cases {
            let primary = primary_of(&snapshot);
            replica.replicate(primary.port);
            wait_until("the replica hangs up", || primary.ended() > 0);
            replica.promote();
            expect_replies(&mut conn, r#"KEYS * => ["mine"]"#);
            wait_until(reason, || replica.log().contains(reason));
        }
        for (snapshot, script) in readable() {
            let primary = primary_of(&snapshot);
            replica.replicate(primary.port);
            wait_link_up(&replica);
            replica.promote();
            expect_replies(&mut conn, script);
        }
    });
}

#[test]
fn a_replica_asks_for_an_unreadable_snapshot_less_and_less_often() {
    let (primary, replica) = (primary_of(&file("REDIS0016", b"\x21")), Node::start(Kind::Basalt(1), &[]));
    replica.replicate(primary.port);
    wait_until("the pause has doubled", || replica.log().contains("will be tried in 2 s"));
}

fn restore(conn: &mut Conn, content: &[&[u8]], version: u16) -> Reply {
    let mut payload = content.concat();
    seal(&mut payload, version);
    conn.argv(&[&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE"])
}

#[test]
fn a_newer_payload_is_restored_if_its_type_is_known() {
    let (primary, replica) = (Node::start(Kind::Basalt(1), &[]), Node::start(Kind::Redis, &[]));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let conn = &mut primary.conn();
    for version in [15, 70, 81, 200] {
        assert_eq!(restore(conn, &[b"\x00\x01v"], version).text(), "OK");
    }
    assert_eq!(restore(conn, &[b"\x17", &type_23()], 12).text(), "OK");
    assert!(restore(conn, &[b"\x17", &type_23()], 81).is_error());
    assert!(restore(conn, &[b"\x1e", &values()], 15).is_error(), "a payload has no templates");
    assert!(restore(conn, &[b"\x1d\x01\x01\x01a", &values()], 15).is_error(), "more values than names");
    for names in [b"\x01\x02\x01a\x01b".to_vec(), [vec![0], listpack(&[b"\x81a", b"\x81b"])].concat()] {
        for (kind, values) in [(29, values()), (31, b"\x01x\xc0\x02".to_vec())] {
            assert_eq!(restore(conn, &[&[kind], &names, &values], 15).text(), "OK");
            conn.ok("WAIT 1 0");
            expect_replies(&mut replica.conn(), r#"HGETALL k => ["a", "x", "b", "2"]"#);
        }
    }
}

/// The size of an element whose back-length has three bytes in Redis 7, and two in Redis 8.8 and Valkey 9.1.
const DISPUTED_BYTES: usize = 16_378;

#[test]
fn both_forms_of_a_back_length_are_read() {
    let node = Node::start(Kind::Basalt(1), &[]);
    let (conn, element) = (&mut node.conn(), [b'x'; DISPUTED_BYTES]);
    for back in [&b"\x00\xff\xff"[..], b"\x7f\xff"] {
        let len = (DISPUTED_BYTES + 12 + back.len()) as u32;
        let head =
            [&b"\x12\x01\x02\x80"[..], &len.to_be_bytes(), &len.to_le_bytes(), b"\x01\0\xf0\xfa\x3f\0\0"].concat();
        assert_eq!(restore(conn, &[&head, &element, back, b"\xff"], 14).text(), "OK");
        assert!(conn.ok("LINDEX k 0").bytes() == element);
    }
}

/// Adds a stream with a consumer that was never active, and values of the disputed sizes after `entries` others.
fn add_disputed_stream(conn: &mut Conn, key: &str, entries: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'f', i) end";
    conn.argv(&["EVAL", script, "1", key, &entries.to_string()]);
    for bytes in [DISPUTED_BYTES, 2_097_146] {
        conn.argv(&["XADD", key, "*", "f", &"x".repeat(bytes)]);
    }
    conn.ok(&format!("XGROUP CREATE {key} g 0"));
    conn.ok(&format!("XGROUP CREATECONSUMER {key} g never"));
}

/// Checks that streams reach a server of this kind whole, as payloads and in a full sync.
fn check_newer_reader(kind: Kind) {
    let (node, peer) = (Node::start(Kind::Basalt(1), &[("rdb-older-readers", "no")]), Node::start(kind, &[]));
    let check = |key: &str| {
        let range = format!("XRANGE {key} - +");
        assert!(peer.conn().ok(&range) == node.conn().ok(&range), "{key} on {kind:?}");
        let consumer = peer.conn().ok(&format!("XINFO CONSUMERS {key} g")).items().remove(0);
        assert_eq!(consumer.get("inactive"), Some(Reply::Int(-1)), "{key} on {kind:?}");
    };
    for (key, entries) in [("short", 0), ("long", 3000)] {
        add_disputed_stream(&mut node.conn(), key, entries);
        let payload = node.conn().ok(&format!("DUMP {key}")).bytes();
        assert_eq!(peer.conn().argv(&[b"RESTORE", key.as_bytes(), b"0", &payload]).text(), "OK");
        check(key);
    }
    peer.replicate(node.port);
    wait_link_up(&peer);
    ["short", "long"].into_iter().for_each(check);
}

#[test]
fn a_directive_selects_the_form_for_newer_readers() {
    let node = Node::start(Kind::Basalt(1), &[("rdbcompression", "no")]);
    let conn = &mut node.conn();
    add_disputed_stream(conn, "s", 0);
    for (are_older, end) in [("no", &b"x\x7f\xff"[..]), ("yes", b"x\x00\xff\xff")] {
        conn.ok(&format!("CONFIG SET rdb-older-readers {are_older}"));
        assert_eq!(conn.ok("DUMP s").bytes().windows(end.len()).filter(|bytes| *bytes == end).count(), 2);
    }
    wait_until("the log names the directive", || node.log().contains("set 'rdb-older-readers no'"));
    check_newer_reader(Kind::Basalt(2));
}

#[test]
fn the_directives_of_newer_servers_are_accepted() {
    let directives = [
        ("backupdirname", "\"backupdir\""),
        ("backup-sealed-ttl", "0"),
        ("hash-min-template-entries", "4"),
        ("hash-max-template-entries", "0"),
        ("hash-rdb-load-min-template-entries", "0"),
        ("hash-rdb-load-max-template-entries", "0"),
        ("hash-rdb-load-template-disassembly-threshold", "0"),
        ("off-cpu-tracking", "yes"),
        ("forkless-policy", "prefer-forkless"),
        ("repl-compression", "lz4"),
        ("rdbcompression", "zstd"),
    ];
    let node = Node::start(Kind::Basalt(1), &directives);
    assert!(node.log().contains("'hash-min-template-entries' has no effect"), "{}", node.log());
    assert_eq!(config(&mut node.conn(), "rdbcompression"), "yes");
    assert!(node.conn().cmd("CONFIG SET tls-groups X25519").is_error(), "a protection is never ignored");
}

/// Returns a snapshot of several blocks in each of Valkey's compressed forms. Its RDB checksum is wrong.
fn compressed_files() -> [Vec<u8>; 2] {
    let records = (0..20_000).flat_map(|n| format!("\x00\x06{n:06}\x01v").into_bytes()).collect::<Vec<u8>>();
    let mut plain = file("VALKEY081", &records);
    *plain.last_mut().unwrap() ^= 1;
    let frame = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked).content_checksum(true);
    let mut lz4 = FrameEncoder::with_frame_info(frame, b"VCS\x01\x01\0\x01".to_vec());
    lz4.write_all(&plain).unwrap();
    [
        lz4.finish().unwrap(),
        [b"VCS\x01\x02\0\x01".to_vec(), compress_to_vec(&plain[..], CompressionLevel::Fastest)].concat(),
    ]
}

#[test]
fn a_file_that_is_compressed_as_a_whole_loads_unless_it_is_damaged() {
    in_parallel(vec![false, true], |&is_base| {
        for whole in compressed_files() {
            let (launch, is_ok) = launch_from(&whole, is_base);
            let server = launch.start();
            wait_until("the file is loaded", || !server.conn().cmd("GET k").is_error());
            assert!(is_ok && server.conn().ok("DBSIZE").int() == 20_001);
            let mut changed = whole.clone();
            *changed.last_mut().unwrap() ^= 1;
            for damaged in
                [&changed[..], &whole[..whole.len() / 2], &whole[..whole.len() - 8], &[&whole[..], b"*"].concat()]
            {
                let (launch, is_ok) = launch_from(damaged, is_base);
                let (status, log) = launch.run();
                assert!(!is_ok && !status.success() && log.contains("cannot be unpacked"), "{log}");
            }
        }
    });
}

/// Redis 8.12 can create the missing parents of a path.
#[test]
fn a_replica_does_not_acknowledge_a_json_write_that_it_cannot_apply() {
    for command in ["JSON.SET", "JSON.MERGE"] {
        // The first write finds no key, as on a replica that has evicted it.
        let writes = [
            &["JSON.SET", "doc", "$", "1", "XX"][..],
            &["JSON.SET", "doc", "$", "{}"],
            &[command, "doc", "$.a.b", "5"],
        ];
        let stream = writes.map(encode).concat();
        let bytes = full_resync(0, SnapshotFraming::Length, &file("REDIS0017", b""), &stream);
        let primary = FakePrimary::start(move |_, _| Answer { bytes: bytes.clone(), hang_up: false });
        let replica = Node::start(Kind::Basalt(2), &[]);
        replica.replicate(primary.port);
        wait_until("the replica hangs up", || primary.ended() > 0);
        wait_until("the log names the cause", || replica.log().contains("json-auto-create-deep-paths"));
        assert_eq!(replica.info().number("unexpected_error_replies"), 1);
    }
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn newer_readers_get_whole_streams() {
        [Kind::Redis8, Kind::Valkey].into_iter().for_each(check_newer_reader);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn an_element_with_a_disputed_back_length_travels() {
        let (node, element) = (Node::start(Kind::Basalt(1), &[]), "x".repeat(DISPUTED_BYTES));
        node.conn().ok(&format!("RPUSH list a {element} b"));
        for kind in [Kind::Redis, Kind::Redis8, Kind::Valkey] {
            let peer = Node::start(kind, &[("sanitize-dump-payload", "yes")]);
            peer.conn().ok(&format!("XADD stream 1 f {element}"));
            for (from, to, key) in [(&peer, &node, "stream"), (&node, &peer, "list")] {
                from.conn().ok(&format!("MIGRATE 127.0.0.1 {} {key} 0 5000 COPY REPLACE", to.port));
            }
            for line in ["XRANGE stream - +", "LRANGE list 0 -1"] {
                assert!(node.conn().ok(line) == peer.conn().ok(line), "{line} on {kind:?}");
            }
        }
    }
}
