//! Commands that Redis 7.0 lacks: their replies, which are those of Redis 8.8 or Valkey 9.1, and that a Redis 7.0 can
//! replicate their effects.

use crate::common::conn::encode;
use crate::common::{Kind, Node, info_number, wait_until};
use crate::differential::generator::words;
use crate::replication::support::fake::{Answer, FakePrimary, SnapshotFraming, full_resync, take_snapshot};
use crate::replication::support::{expect_replies, wait_synced};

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

/// The replies are from the documents of Redis 8.10 and Valkey 9.2.
const DOCUMENTED: &str = r#"
    RPUSH from 1 2 3 4 5 6 7 8 9 a b c d e f => :15
    LMOVEM from to LEFT RIGHT => ["1"]
    LMOVEM from to LEFT LEFT COUNT 2 OBO => ["3", "2"]
    LMOVEM from to LEFT LEFT EXACTLY 2 BULK => ["4", "5"]
    LMOVEM from to RIGHT RIGHT COUNT 2 OBO => ["f", "e"]
    LMOVEM from to RIGHT RIGHT COUNT 2 BULK => ["c", "d"]
    BLMOVEM from to RIGHT LEFT 0 COUNT 2 OBO => ["a", "b"]
    LRANGE to 0 -1 => ["a", "b", "4", "5", "3", "2", "1", "f", "e", "c", "d"]
    LMOVEM from to LEFT LEFT EXACTLY 5 BULK => *-1
    BLMOVEM from to LEFT LEFT 0.01 EXACTLY 5 BULK => *-1
    LMOVEM missing to LEFT LEFT => *-1
    LMOVEM from to LEFT LEFT COUNT 0 OBO => -ERR count should be greater than 0
    LMOVEM from to LEFT LEFT COUNT 1 => -ERR syntax error
    LMOVEM from x LEFT LEFT => -WRONGTYPE Operation against a key holding the wrong kind of value
    PEXPIREAT from 4000000000000 => :1
    LMOVEM from from LEFT LEFT EXACTLY 2 OBO => ["7", "6"]
    LMOVEM from from RIGHT RIGHT COUNT 9 OBO => ["9", "8", "6", "7"]
    LMOVEM from from LEFT RIGHT COUNT 3 BULK => ["9", "8", "6"]
    LRANGE from 0 -1 => ["7", "9", "8", "6"]
    PEXPIRETIME from => :4000000000000
    RPUSH short 1 2 => :2
    LMOVEM short to LEFT RIGHT COUNT 9 BULK => ["1", "2"]
    EXISTS short => :0
    SADD more c d 1 => :3
    SUNIONCARD 3 names missing more => :4
    SUNIONCARD 9 names more more more more more more more more APPROX => :4
    SUNIONCARD 2 names more LIMIT 3 APPROX => :3
    SDIFFCARD 2 more names => :2
    SDIFFCARD 2 more names LIMIT 1 => :1
    SDIFFCARD 2 missing names => :0
    SDIFFCARD 1 more APPROX => -ERR syntax error
    XADD s1 1 f v => "1-0"
    XADD s1 2 f v => "2-0"
    XGROUP CREATE s1 g 0 => +OK
    COPY s1 s2 => :1
    XREAD MAXCOUNT 2 STREAMS s1 s2 1 0 => [["s1", [["2-0", ["f", "v"]]]], ["s2", [["1-0", ["f", "v"]]]]]
    XREAD MAXSIZE 1 STREAMS s1 s2 0 0 => [["s1", [["1-0", ["f", "v"]]]]]
    XREAD COUNT 3 MAXCOUNT 2 STREAMS s1 0 => -ERR MAXCOUNT must be greater than or equal to COUNT
    XREAD MAXSIZE 0 STREAMS s1 0 => -ERR MAXSIZE must be a positive integer
    XREADGROUP GROUP g c MAXSIZE 1 STREAMS s1 s2 > > => [["s1", [["1-0", ["f", "v"]]]]]
    XREADGROUP GROUP g c MAXCOUNT 2 STREAMS s1 s2 > > => [["s1", [["2-0", ["f", "v"]]]], ["s2", [["1-0", ["f", "v"]]]]]
    XREADGROUP GROUP g c MAXCOUNT 1 STREAMS s1 s2 0 0 => [["s1", [["1-0", ["f", "v"]]]]]
    INCREX moved XX => [:0, :0]
    INCREX moved NX BYINT 2 => [:2, :2]
    INCREX moved NX BYFLOAT 2 => ["2", "0"]
    MOVE moved 1 REPLACE => :1
    SADD moved a => :1
    PEXPIREAT moved 4000000000000 => :1
    SISMEMBER moved b XX => :0
    MOVE moved 1 => :0
    MOVE moved 1 REPLACE => :1
    MOVE moved 1 REPLACE => :0
    MOVE moved 1 OTHER => -ERR wrong number of arguments for \'move\' command
    SISMEMBER moved a XX => :-1
    PHSET => -ERR unknown command \'PHSET\', with args beginning with: (Basalt does not support path hashes)
"#;

const COLLECTIONS: &str = r#"
    ZADD scores 5 a 7 b => :2
    SADD names b c => :2
    ZUNION 2 scores names AGGREGATE COUNT WITHSCORES => ["a", "1", "c", "1", "b", "2"]
    ZINTER 2 scores names WEIGHTS 2 0.5 AGGREGATE count WITHSCORES => ["b", "2.5"]
    ZUNIONSTORE union 2 scores names AGGREGATE COUNT => :3
    ZINTERSTORE scores 2 scores missing AGGREGATE COUNT => :0
    GEOADD map 1 1 in 3 1 notch 3 3.5 top 9 9 out => :4
    GEOSEARCH map BYPOLYGON 6 0 0 2 0 2 3 4 3 4 4 0 4 ASC WITHDIST => [["top", "170756.2332"], ["in", "185412.9564"]]
    GEOSEARCHSTORE found map BYPOLYGON 6 0 0 2 0 2 3 4 3 4 4 0 4 STOREDIST => :2
    GEOSEARCH map BYPOLYGON 3 0 0 1 1 2 => -ERR GEOSEARCH BYPOLYGON must have at least 3 vertices
    GEOSEARCH map BYPOLYGON x 0 0 1 1 2 0 => -ERR invalid number of vertices
    GEOSEARCH map BYPOLYGON 3 0 0 1 1 2 0 FROMMEMBER in => -ERR syntax error
    HSETEX hash XX FIELDS 1 a 1 => :0
    HSETEX hash NX FXX FIELDS 1 a 1 => :0
    HSETEX hash NX FIELDS 1 a 1 => :1
    HSETEX hash NX FIELDS 1 b 1 => :0
    HSETEX hash XX FNX FIELDS 1 b 2 => :1
    HSETEX hash NX XX FIELDS 1 b 1 => -ERR syntax error
    HGETEX hash FIELDS 2 a c PXAT 1 => ["1", $-1]
    HGETALL hash => ["b", "2"]
"#;

const LEFT_OUT: &str = r#"
    arset k 0 => -ERR unknown command \'arset\', with args beginning with: \'k\' \'0\' (Basalt does not support arrays)
    VSIM => -ERR unknown command \'VSIM\', with args beginning with: (Basalt does not support vector sets)
    FT._LIST => -ERR unknown command \'FT._LIST\', with args beginning with: (Basalt does not support search)
    ts.add => -ERR unknown command \'ts.add\', with args beginning with: (Basalt does not support time series)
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
    expect_replies(&mut conn, COLLECTIONS);
    expect_replies(&mut conn, DOCUMENTED);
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

/// Starts a replica of an empty primary that then sends `commands`. Returns `None` if the test is skipped.
fn replica_of_stream(commands: &[&str]) -> Option<(Node, FakePrimary)> {
    let replica = Node::start(Kind::Basalt(2), &[]);
    if !replica.server().is_basalt_or_skip("commands of Redis 8 and Valkey") {
        return None;
    }
    let empty = take_snapshot(Node::start(Kind::Redis, &[]).port).expect("a snapshot of a redis-server");
    let stream: Vec<u8> = commands.iter().flat_map(|line| encode(&words(line))).collect();
    let bytes = full_resync(0, SnapshotFraming::Length, &empty, &stream);
    let primary = FakePrimary::start(move |_, _| Answer { bytes: bytes.clone(), hang_up: false });
    replica.replicate(primary.port);
    Some((replica, primary))
}

#[test]
fn the_stream_of_redis_8_10_and_valkey_9_2_is_applied() {
    let commands = ["RPUSH a 1 2 3", "lmovem a b left left EXACTLY 2 BULK", "COPY a b DB 1", "MOVE b 1 REPLACE"];
    let Some((replica, _primary)) = replica_of_stream(&commands) else { return };
    let mut conn = replica.conn();
    conn.ok("SELECT 1");
    wait_until("the list has moved", || format!("{:?}", conn.cmd("LRANGE b 0 -1")) == r#"["1", "2"]"#);
}

#[test]
fn blmovem_waits_for_enough_elements_and_lets_later_clients_pass() {
    for shards in [1, 3] {
        let node = Node::start(Kind::Basalt(shards), &[]);
        let (mut conn, mut many, mut one) = (node.conn(), node.conn(), node.conn());
        // The list is too large to be packed.
        let long = "x".repeat(9000);
        for grow in ["RPUSH a 3", "LINSERT a AFTER 2 3", "LMOVE c a LEFT RIGHT"] {
            conn.ok("RPUSH c 3");
            many.send(&words("BLMOVEM a b RIGHT RIGHT 0 EXACTLY 3 OBO")).expect("an open connection");
            wait_until("one client waits", || info_number(&mut conn, "blocked_clients") == 1);
            one.send(&words("BLPOP a 0")).expect("an open connection");
            wait_until("two clients wait", || info_number(&mut conn, "blocked_clients") == 2);
            conn.ok(&format!("RPUSH a 0 {long}"));
            assert_eq!(one.read().expect("a reply").items()[1].text(), "0");
            conn.ok("RPUSH a 2");
            conn.ok(grow);
            let moved: Vec<String> = many.read().expect("a reply").items().iter().map(|item| item.text()).collect();
            assert!(moved == ["3", "2", &long], "{grow}");
        }
        assert_eq!((conn.ok("LLEN a").int(), conn.ok("LLEN b").int()), (0, 9));
    }
}

/// The peers propagate these forms, which Basalt refuses from a client.
#[test]
fn repeated_options_and_distant_times_of_a_primary_are_applied() {
    let Some((replica, _primary)) = replica_of_stream(&[
        "HSETEX h EX 5 PXAT 4000000000000 FIELDS 1 a 1",
        "HSETEX h KEEPTTL KEEPTTL FIELDS 1 a 2",
        "HSETEX h PXAT 9223372036854775000 FIELDS 1 b 1",
        "MSETEX 1 last 1 NX NX EX 5 PXAT 4000000000000",
    ]) else {
        return;
    };
    wait_until("all is applied", || replica.info().link_up() && replica.conn().cmd("HLEN h").int() == 2);
    wait_until("MSETEX is applied", || replica.conn().cmd("PEXPIRETIME last").int() == 4_000_000_000_000);
    expect_replies(&mut replica.conn(), "HPEXPIRETIME h FIELDS 2 a b => [:4000000000000, :70368744177663]");
}

#[test]
fn a_primarys_lset_index_is_cut_to_32_bits() {
    let commands = ["RPUSH l a b c", "LSET l 4294967296 x", "LSET l 9223372036854775807 z", "RPUSH l d"];
    let Some((replica, _primary)) = replica_of_stream(&commands) else { return };
    wait_until("all is applied", || replica.info().link_up() && replica.conn().cmd("LLEN l").int() == 4);
    let mut conn = replica.conn();
    expect_replies(&mut conn, r#"LRANGE l 0 -1 => ["x", "b", "z", "d"]"#);
    conn.ok("REPLICAOF NO ONE");
    expect_replies(&mut conn, "LSET l 4294967296 y => -ERR index out of range");
}

/// Valkey sends this in `import-mode`.
#[test]
fn a_primarys_negative_expiry_does_not_delete_the_key() {
    let commands = ["SET k 1", "PEXPIREAT k -5", "PERSIST k", "APPEND k 2"];
    let Some((replica, _primary)) = replica_of_stream(&commands) else { return };
    wait_until("the key is kept", || replica.info().link_up() && replica.conn().cmd("STRLEN k").int() == 2);
}

#[test]
fn families_that_are_left_out_are_named() {
    let Some((replica, _primary)) = replica_of_stream(&["VADD points VALUES 1 1 a"]) else { return };
    wait_until("the log names the family", || replica.log().contains("'VADD' (Basalt does not support vector sets)"));
    let mut conn = replica.conn();
    expect_replies(&mut conn, LEFT_OUT);
    let error = conn.argv(&["EVAL", "return redis.call('TS.GET', 'k')", "0"]).text();
    assert!(error.contains("called from script (Basalt does not support time series)"), "{error}");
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
