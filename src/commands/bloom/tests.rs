//! Tests the BF.* commands against recorded replies of RedisBloom, and what they log and refuse.

use proptest::prelude::*;

use crate::commands::testing::Node;
use crate::resp::{OwnedArgs, Proto};
use crate::types::bloom::Settings;
use crate::types::bloom::{MAX_BYTES, Outline};
use crate::types::quote::split_quoted;

const RECORDING: &str = include_str!("redisbloom-8.8.txt");
/// The end of a reply to DUMP: the RDB version and the checksum, which differ, and the line end.
const DUMP_TRAILER_BYTES: usize = 12;

#[test]
fn replies_and_bits_match_redis() {
    let mut node = Node::new();
    for line in RECORDING.lines().filter(|line| !line.starts_with('#')) {
        let Some((command, reply)) = line.split_once('\t') else {
            node.proto = Proto::Resp3;
            continue;
        };
        let replies = [node.run(command), split_quoted(reply.as_bytes()).expect(line).concat()];
        let ignored = if command.starts_with("dump") { DUMP_TRAILER_BYTES } else { 0 };
        let [own, recorded] = replies.map(|reply| reply[..reply.len() - ignored].escape_ascii().to_string());
        assert_eq!(own, recorded, "{command}");
    }
}

/// Runs `line` on the primary and what it logs on the replica, and compares the key `k`.
fn replicate(primary: &mut Node, replica: &mut Node, line: &str) {
    for logged in primary.propagated(line) {
        assert!(!replica.ask(&logged).starts_with('-'), "{logged}");
    }
    assert_eq!(primary.run("bf.debug k"), replica.run("bf.debug k"), "{line}");
    assert!(primary.run("dump k") == replica.run("dump k"), "{line}");
}

#[test]
fn a_replica_ignores_its_own_settings() {
    for line in
        ["bf.add k a", "bf.madd k a b", "bf.insert k nonscaling items a", "bf.reserve k 0.1 5", "bf.insert k i a"]
    {
        let (mut primary, mut replica) = (Node::new(), Node::new());
        replica.encodings.bloom = Settings { error_rate: 0.2, capacity: 1, expansion: 0 };
        replicate(&mut primary, &mut replica, line);
        replicate(&mut primary, &mut replica, "bf.madd k c d e f g h i");
        assert_eq!(primary.changes("bf.add k c") + primary.changes("bf.madd k d e"), 0);
    }
}

#[test]
fn a_filter_that_exceeds_maxmemory_is_refused_and_not_logged() {
    for evicts in [false, true] {
        let (mut primary, mut replica) = (Node::new(), Node::new());
        primary.encodings.memory = crate::types::MemoryLimit { maxmemory: 100_000, evicts, ..Default::default() };
        assert!(primary.ask("bf.reserve k 0.01 1000000").starts_with("-OOM"));
        assert!(primary.ask("bf.insert k capacity 1000000 items a").starts_with("-OOM"));
        let header = Outline::new(1_000_000, 0.01, 2, true).expect("valid parameters").encode();
        assert!(load_header(&mut primary, &header).starts_with(b"-OOM"));
        assert_eq!(primary.ask("exists k"), ":0\r\n");

        replicate(&mut primary, &mut replica, "bf.reserve k 0.01 3 expansion 32768");
        replicate(&mut primary, &mut replica, "bf.madd k a b c d a e");
        assert!(primary.ask("bf.add k d").starts_with("-OOM"));
        assert_eq!(primary.ask("bf.card k"), ":3\r\n");
    }
}

#[test]
fn the_size_limit_is_named() {
    let reply = Node::new().ask("bf.reserve k 1e-100 1073741824");
    assert_eq!(reply, format!("-ERR filter would exceed the maximum size of {MAX_BYTES} bytes\r\n"));
}

fn load_header(node: &mut Node, header: &[u8]) -> Vec<u8> {
    node.run_args(&OwnedArgs::from_iter([&b"bf.loadchunk"[..], b"k", b"1", header]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// A header is refused without a trace, or gives a filter that works.
    #[test]
    fn a_damaged_header_is_harmless(
        damage in prop::collection::vec((0..126_usize, prop_oneof![Just(0), Just(255), 0..16_u8, any::<u8>()]), 1..4),
        len in prop_oneof![9 => Just(126), 1 => 0..140_usize],
        iterator in prop_oneof![-2..80_i64, any::<i64>()],
        chunk in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut outline = Outline::new(3, 0.01, 2, true).expect("valid parameters");
        outline.layers.push(outline.layers[0]);
        let mut header = outline.encode();
        damage.into_iter().for_each(|(at, byte)| header[at] = byte);
        header.resize(len, 0);
        let mut node = Node::new();
        if load_header(&mut node, &header) != b"+OK\r\n" {
            prop_assert_eq!(node.ask("exists k"), ":0\r\n");
            return Ok(());
        }
        let (before, iterator) = (node.run("dump k"), iterator.to_string());
        let load = OwnedArgs::from_iter([&b"bf.loadchunk"[..], b"k", iterator.as_bytes(), &chunk]);
        prop_assert!(node.run_args(&load) == b"+OK\r\n" || node.run("dump k") == before);
        for line in ["bf.madd k a b c d e f", "bf.info k", "bf.debug k", &format!("bf.scandump k {iterator}")] {
            prop_assert!(node.run(line).starts_with(b"*"), "{}", line);
        }
    }
}
