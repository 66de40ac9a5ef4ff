//! Compressed strings stay compressed in the SSD tier, and clients see only their plain form.

use crate::commands::tier::{is_cold, move_to_disk, spill_all, start};
use crate::common::conn::Conn;
use crate::common::{Kind, Node, info_number, wait_until};

/// The lengths of keys 0 to 3: on both sides of a power of two, and of several blocks.
const LENGTHS: [usize; 4] = [4095, 4096, 600, 200_001];
const VALUES: u64 = LENGTHS.len() as u64;

fn store(conn: &mut Conn) {
    conn.ok("FLUSHALL SYNC");
    for (key, len) in LENGTHS.into_iter().enumerate() {
        let text: String = (0..len).map(|at| char::from(b'a' + ((key + at / 100) % 26) as u8)).collect();
        assert!(!conn.argv(&["SET", &key.to_string(), &text]).is_error());
    }
}

/// Stores the strings, and moves them to the disk. Returns the size that they had in memory.
fn store_cold(conn: &mut Conn) -> u64 {
    conn.ok("CONFIG SET value-compression lz4");
    store(conn);
    wait_until("all is compressed", || info_number(conn, "compressed_values") == VALUES);
    let compressed_bytes = info_number(conn, "compressed_values_bytes");
    spill_all(conn, VALUES);
    // Plain values push the strings out of the open extents.
    conn.ok("CONFIG SET value-compression no");
    move_to_disk(conn, VALUES);
    compressed_bytes
}

#[test]
fn a_compressed_string_is_spilled_and_promoted_as_it_is() {
    let node = start(1, &[]);
    let mut conn = node.conn();
    let compressed_bytes = store_cold(&mut conn);
    wait_until("only the strings are cold", || info_number(&mut conn, "tier_values") == VALUES);
    assert!(info_number(&mut conn, "tier_values_bytes") <= compressed_bytes);
    assert_eq!(info_number(&mut conn, "compressed_values"), 0);
    // Four reads promote a value, and more would make it hot. Compression is off, so nothing compresses it again.
    let replies = conn.ok("MGET 3 3 3 3").items();
    wait_until("the promotion", || !is_cold(&mut conn, 3));
    assert_eq!(info_number(&mut conn, "compressed_values"), 1);
    assert!(conn.ok("GET 3") == replies[0] && replies[0].bytes().len() == LENGTHS[3]);
    conn.ok("DEL 0 1 2 3");
    wait_until("the tier is empty", || info_number(&mut conn, "tier_values_bytes") == 0);
}

#[test]
fn cold_compressed_strings_give_the_same_replies() {
    const WITHOUT_DISK: &str = "STRLEN #|TYPE #;OBJECT ENCODING #;HGET # f|RENAME # to#;STRLEN to#|DEL #|\
        PEXPIREAT # 4000000000000;STRLEN #|EVAL return(redis.call('STRLEN','#')) 0";
    const DEFERRED: &str = "GET #|MGET # none|GETRANGE # 90 70000|BITCOUNT #|DUMP #|GETDEL #";
    const OTHERS: &str = "APPEND # x|SETRANGE # 5 x|COPY # to#|DEBUG DIGEST-VALUE #|\
        EVAL return(redis.call('GET','#')) 0|EVAL return(redis.call('GETRANGE','#',90,110)) 0|\
        EVAL return(redis.call('APPEND','#','x')) 0";
    let (plain, node) = (Node::start(Kind::Basalt(1), &[]), start(2, &[]));
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    for (cases, unchanged) in
        [(WITHOUT_DISK, Some("tier_hits")), (DEFERRED, Some("tier_blocking_reads")), (OTHERS, None)]
    {
        for case in cases.split('|') {
            store(&mut expected);
            store_cold(&mut conn);
            let before = unchanged.map(|field| info_number(&mut conn, field));
            for key in 0..VALUES {
                for line in case.replace('#', &key.to_string()).split(';') {
                    let words = Vec::from_iter(line.split(' '));
                    assert!(conn.argv(&words) == expected.argv(&words), "{line}");
                }
            }
            assert_eq!(unchanged.map(|field| info_number(&mut conn, field)), before, "{case}");
            assert_eq!(conn.ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"), "{case}");
        }
    }
}

#[test]
fn cold_compressed_strings_are_counted_and_saved_in_their_plain_form() {
    let (plain, mut node) = (Node::start(Kind::Basalt(1), &[]), start(2, &[]));
    let (mut expected, mut conn) = (plain.conn(), node.conn());
    store(&mut expected);
    store_cold(&mut conn);
    for line in ["INFO keysizes", "DEL 2", "INFO keysizes", "SAVE"] {
        assert_eq!(conn.ok(line), expected.ok(line), "{line}");
    }
    node.stop();
    node.restart();
    wait_until("the file is loaded", || info_number(&mut node.conn(), "loading") == 0);
    assert_eq!(node.conn().ok("DEBUG DIGEST"), expected.ok("DEBUG DIGEST"));
}

#[test]
fn edited_strings_are_compressed_before_they_are_spilled() {
    let node = start(1, &[("value-compression", "lz4")]);
    let mut conn = node.conn();
    for key in 0..400 {
        conn.ok(&format!("SETRANGE {key} 100000 x"));
    }
    spill_all(&mut conn, 400);
    assert!(info_number(&mut conn, "tier_values_bytes") < 400 * 1000);
}
