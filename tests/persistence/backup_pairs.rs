//! Backups between Basalt, Redis 8.8 and Valkey 9.1, in all nine pairs. A restore yields equal data, or is refused
//! before its first write.

use crate::common::contents::Contents;
use crate::common::server::TempDir;
use crate::common::tool::{Tool, assert_says, run};
use crate::common::{Conn, Kind, Node, Rng};
use crate::persistence::backup::assert_refused;

const BASALT: Kind = Kind::Basalt(2);
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end) return";
/// The servers disagree about the encoding of a listpack element of this size.
const DISPUTED_BYTES: usize = 16_378;

/// Commands that only some servers have, those servers, and the cause that the others must name.
const FEATURES: [(&str, &[Kind], &str); 6] = [
    ("XADD k IDMP p i * a b", &[BASALT, Kind::Redis8], "key 'k' (a stream with idempotent producers"),
    (
        "XADD k 1-1 a b;XGROUP CREATE k g 0;XREADGROUP GROUP g c STREAMS k >;XNACK k g FAIL IDS 1 1-1",
        &[BASALT, Kind::Redis8],
        "XNACK",
    ),
    ("SADDEX k EX 9999 MEMBERS 1 a", &[BASALT], "set with expiring members"),
    ("JSON.SET k $ [1]", &[BASALT], "JSON"),
    ("BF.ADD k a", &[BASALT], "Bloom"),
    ("ACL SETUSER app +delifeq", &[BASALT, Kind::Valkey], "user 'app'"),
];

/// The nodes check every element of a payload.
fn start(kind: Kind) -> Node {
    Node::start(kind, &[("sanitize-dump-payload", "yes"), ("repl-timeout", "60")])
}

fn line(tool: &str, folder: &TempDir, node: &Node) -> String {
    format!("{tool} {} 127.0.0.1:{}", folder.path().display(), node.port)
}

fn run_all(conn: &mut Conn, lines: &str) {
    lines.split(';').for_each(|line| drop(conn.ok(line)));
}

fn clear(node: &Node) {
    run_all(&mut node.conn(), "FLUSHALL;FUNCTION FLUSH;ACL DELUSER app");
}

/// Stores each common type in each encoding, and in a size that the tool reads in pieces.
fn fill(conn: &mut Conn) {
    let mut rng = Rng::new(1);
    for (size, count, len) in
        [("small", 3, 5), ("many", 600, 5), ("disputed", 2, DISPUTED_BYTES), ("large", 30, 60_000)]
    {
        for i in 1..=count {
            let element = rng.bytes(len);
            for head in [
                format!("APPEND string:{size}"),
                format!("RPUSH list:{size}"),
                format!("SADD set:{size}"),
                format!("ZADD zset:{size} {i}.5"),
                format!("HSET hash:{size} f{i}"),
                format!("HSET expiring:{size} f{i}"),
                format!("XADD stream:{size} {i}-1 f"),
                format!("PFADD hll:{size}"),
            ] {
                let words: Vec<&[u8]> = head.split(' ').map(str::as_bytes).chain([&element[..]]).collect();
                assert!(!conn.argv(&words).is_error(), "{head}");
            }
            conn.ok(&format!("SADD integers:{size} {i}"));
        }
        conn.ok(&format!("HPEXPIREAT expiring:{size} 9999999999999 FIELDS 1 f1"));
        conn.ok(&format!("XGROUP CREATE stream:{size} g 0"));
        conn.ok(&format!("XREADGROUP GROUP g c COUNT 2 STREAMS stream:{size} >"));
    }
    assert_eq!(conn.argv(&["FUNCTION", "LOAD", LIBRARY]).text(), "lib");
    conn.ok("ACL SETUSER app on >secret ~app:* +get (~other +set)");
    run_all(conn, "XDEL stream:small 2-1;XGROUP CREATE empty g 0 MKSTREAM;SETBIT bits 9999 1;GEOADD geo 1 2 a");
    run_all(conn, "SELECT 9;SET number 7 PXAT 9999999999999");
}

fn assert_restored(folder: &TempDir, source: &Node, target: &Node) {
    let restore = line("restore", folder, target);
    let (mut from, mut to) = (source.conn(), target.conn());
    run(&format!("{restore} --dry-run"));
    assert_eq!(to.ok("DBSIZE").int(), 0);
    assert!(to.ok("FUNCTION LIST").items().is_empty());
    assert_eq!(to.ok("ACL USERS").items().len(), 1);
    run(&restore);
    for select in ["SELECT 0", "SELECT 9"] {
        for line in [select, "DBSIZE", "ACL USERS"] {
            assert_eq!(from.ok(line), to.ok(line), "{line}");
        }
        for key in from.ok("KEYS *").items() {
            let difference = Contents::of(&mut from, &key.bytes()).difference(&Contents::of(&mut to, &key.bytes()), 0);
            assert_eq!(difference, None, "{key:?} from {:?} to {:?}", source.kind, target.kind);
        }
    }
    if source.kind == target.kind {
        assert_eq!(from.ok("DEBUG DIGEST"), to.ok("DEBUG DIGEST"));
    }
}

fn check_pairs_from(kind: Kind) {
    let (source, folder) = (start(kind), TempDir::new());
    let targets = [BASALT, Kind::Redis8, Kind::Valkey].map(start);
    fill(&mut source.conn());
    run(&line("backup", &folder, &source));
    for target in &targets {
        assert_restored(&folder, &source, target);
        run_all(&mut target.conn(), "FCALL f 0;AUTH app secret;GET app:1;SET other 1");
    }
    for (lines, kinds, cause) in FEATURES.into_iter().filter(|(_, kinds, _)| kinds.contains(&kind)) {
        let folder = TempDir::new();
        clear(&source);
        run_all(&mut source.conn(), &format!("SET plain 1;{lines}"));
        run(&line("backup", &folder, &source));
        for target in &targets {
            clear(target);
            match kinds.contains(&target.kind) {
                true => assert_restored(&folder, &source, target),
                false => assert_refused(&line("restore", &folder, target), &mut target.conn(), cause),
            }
        }
    }
}

mod peers {
    use super::*;

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn all_nine_pairs_restore_equal_data_or_nothing() {
        [BASALT, Kind::Redis8, Kind::Valkey].into_iter().for_each(check_pairs_from);
    }

    #[test]
    #[ignore = "needs Redis 8.8 or Valkey 9.1: run tests/peers.sh"]
    fn a_backup_names_a_type_that_it_cannot_copy() {
        let (source, folder) = (start(Kind::Redis8), TempDir::new());
        for (command, cause) in [("ARSET k 0 x", "array"), ("VADD k VALUES 1 1 a", "vectorset")] {
            clear(&source);
            source.conn().ok(command);
            let output = Tool::start(&line("backup", &folder, &source)).finish(1);
            assert_says(&output, cause);
            assert!(!output.contains("damaged"), "{output}");
        }
    }
}
