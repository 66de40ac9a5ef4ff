//! Commands that Redis 7.0 lacks: their replies, which are those of Redis 8.8, and that a Redis 7.0 can replicate their
//! effects.

use crate::common::{Kind, Node};
use crate::support::{expect_replies, wait_synced};

const STRINGS: &str = r#"
    MSETEX 2 a 1 b 2 NX PXAT 4000000000000 => :1
    MSETEX 2 a 5 c 5 XX => :0
    MSETEX 2 c 5 a 5 NX => :0
    MSETEX 2 a 2 c 3 KEEPTTL => :1
    PEXPIRETIME a => :4000000000000
    MSETEX 2 a 1 => -ERR wrong number of key-value pairs
    MSETEX 0 a 1 => -ERR invalid numkeys value
    MSETEX 1 a 1 GET => -ERR syntax error
    DIGEST a => "fb95a7322f5da314"
    SET a 3 IFDNE fb95a7322f5da314 => $-1
    SET a 3 IFDEQ short GET => -ERR must be exactly 16 hexadecimal characters
    SET a 3 IFDEQ FB95A7322F5DA314 => +OK
    SET a 4 IFNE 3 GET => "3"
    SET d 4 IFNE 3 XX => $-1
    SET d 4 IFNE 3 => +OK
    DELEX a IFNE 3 => :0
    DELEX a IFEQ 3 => :1
    DELEX a IFNE 3 => :0
    DELEX c => :1
    INCREX n BYINT 5 PXAT 4000000000000 ENX => [:5, :5]
    INCREX n BYINT 5 UBOUND 7 PERSIST => [:5, :0]
    INCREX n BYINT 5 UBOUND 7 SATURATE EX 1000 ENX => [:7, :2]
    PEXPIRETIME n => :4000000000000
    INCREX n BYINT 9223372036854775807 => [:7, :0]
    INCREX n BYFLOAT -9 LBOUND -0.5 SATURATE PERSIST => ["-0.5", "-7.5"]
    TTL n => :-1
    INCREX d PXAT 1 => [:5, :1]
    INCREX d LBOUND 2 UBOUND 1 => -ERR LBOUND can\'t be greater than UBOUND
    MSET x g y ca z i => +OK
    BITOP DIFF diff x y z => :2
    BITOP DIFF1 diff1 x y z => :2
    BITOP ANDOR andor x y z => :2
    BITOP ONE one x y z => :2
    BITFIELD diff GET u8 0 GET u8 8 => [:4, :0]
    BITFIELD diff1 GET u8 0 GET u8 8 => [:8, :97]
    BITFIELD andor GET u8 0 GET u8 8 => [:99, :0]
    BITFIELD one GET u8 0 GET u8 8 => [:12, :97]
    BITOP ONE z missing => :0
    BITOP diff z x => -ERR BITOP DIFF must be called with at least two source keys.
"#;

/// For a stream of the entries 1 to 12, of which 1 to 10 are pending in the groups `g` and `h`.
const STREAMS: &str = r#"
    XDELEX s ACKED IDS 2 1 12 => [:2, :2]
    XACKDEL s g ACKED IDS 2 1 12 => [:2, :-1]
    XACKDEL s h ACKED IDS 1 1 => [:1]
    XDELEX s IDS 2 2 2 => [:1, :-1]
    XDELEX s IDS 1 2 DELREF => [:-1]
    XACKDEL s g DELREF IDS 2 2 3 => [:-1, :1]
    XACKDEL s missing IDS 1 4 => [:-1]
    XDELEX s IDS 2 4 x => -ERR Invalid stream ID specified as stream command argument
    XDELEX s IDS 2 4 => -ERR The `numids` parameter must match the number of arguments
    XACK s g 4 6 7 => :3
    XACK s h 3 4 6 => :2
    XTRIM s MAXLEN 0 ACKED => :2
    XADD s DELREF MINID 8 13 f v => "13-0"
    XTRIM s KEEPREF MAXLEN 5 => :1
    XADD s KEEPREF 14 f v => "14-0"
    XPENDING s h => [:3, "8-0", "10-0", [["c", "3"]]]
"#;

#[test]
fn older_replicas_follow_newer_commands() {
    let primary = Node::start(Kind::Basalt(2), &[("stream-node-max-entries", "3")]);
    if !primary.server().is_basalt_or_skip("commands of Redis 8") {
        return;
    }
    let replicas = [&Node::start(Kind::Redis, &[]), &Node::start(Kind::Basalt(3), &[])];
    replicas.iter().for_each(|replica| replica.replicate(primary.port));
    wait_synced(&primary, &replicas);
    let mut conn = primary.conn();
    expect_replies(&mut conn, STRINGS);
    for id in 1..=12 {
        conn.ok(&format!("XADD s {id} f v"));
    }
    for group in ["g", "h"] {
        conn.ok(&format!("XGROUP CREATE s {group} 0"));
        conn.ok(&format!("XREADGROUP GROUP {group} c COUNT 10 STREAMS s >"));
    }
    expect_replies(&mut conn, STREAMS);
    wait_synced(&primary, &replicas);
    for replica in replicas {
        for line in ["XPENDING s g", "XPENDING s h"] {
            assert_eq!(replica.conn().cmd(line), conn.cmd(line), "{line}");
        }
        assert_eq!(replica.info().number("unexpected_error_replies"), 0);
    }
}

#[test]
fn a_stream_dumped_by_redis_8_8_is_restored() {
    const DUMP: &str = "1b0110000000000000000100000000000000001d1d0000000a0001010001010181610200010201000100018162020401\
        ff010100010000000101016701000101000000000000000100000000000000002d14a8aaa2010000010101632d14a8aa\
        a20100002d14a8aaa2010000010000000000000001000000000000000000406440640000000e006a694ba8af4667d1";
    let node = Node::start(Kind::Basalt(1), &[]);
    if !node.server().is_basalt_or_skip("RDB version 14") {
        return;
    }
    let bytes = (0..DUMP.len()).step_by(2).map(|at| u8::from_str_radix(&DUMP[at..at + 2], 16).expect("hexadecimal"));
    let mut conn = node.conn();
    assert_eq!(conn.argv(&[&b"RESTORE"[..], b"s", b"0", &bytes.collect::<Vec<u8>>()]).text(), "OK");
    expect_replies(&mut conn, r#"XREADGROUP GROUP g c STREAMS s 0 => [["s", [["1-0", ["a", "b"]]]]]"#);
}
