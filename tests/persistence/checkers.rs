//! `check-rdb` and `check-aof` pass exactly the files that a node loads whole.

use std::fs;
use std::process::Command;

use crate::common::server::{TempDir, basalt_binary};
use crate::common::{Rng, Server, free_port, seed};
use crate::persistence::unloadable::{INCREMENT, LISTING, MANIFEST, commands, start_from};

/// The end of RDB data without a checksum.
const END: &[u8] = b"\xff\0\0\0\0\0\0\0\0";
const KEY: &[u8] = b"\0\x01k\x01v";

/// Returns whether a node with `directive` loads the files, and asserts that the checker of the first one agrees.
#[track_caller]
fn loads(files: &[(&str, &[u8])], directive: Option<&str>) -> bool {
    let dir = TempDir::new();
    fs::create_dir(dir.path().join("appendonlydir")).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(dir.path().join(name), bytes).unwrap());
    let (tool, appends) = if files[0].0 == MANIFEST { ("check-aof", "yes") } else { ("check-rdb", "no") };
    let mut check = Command::new(basalt_binary());
    check.current_dir(dir.path()).arg(tool);
    let option = directive.map(|line| {
        fs::write(dir.path().join("node.conf"), line).unwrap();
        check.args(["--config", "node.conf"]);
        format!("--{line}")
    });
    let checked = check.arg(files[0].0).output().unwrap();
    assert!(files.iter().all(|(name, bytes)| fs::read(dir.path().join(name)).unwrap() == *bytes));
    let mut args = vec!["--appendonly", appends, "--aof-load-truncated", "no"];
    args.extend(option.as_deref());
    let refusal = start_from(files, &args).err();
    let said = String::from_utf8_lossy(&checked.stdout);
    assert_eq!(checked.status.code(), Some(refusal.is_some().into()), "{said}\n{refusal:?}");
    refusal.is_none()
}

#[track_caller]
fn log_loads(bytes: &[u8], directive: Option<&str>) -> bool {
    loads(&[(MANIFEST, LISTING.as_bytes()), (INCREMENT, bytes)], directive)
}

#[test]
fn check_rdb_agrees_with_the_loader() {
    let long_member = [&b"\x80\0\x10\0\0"[..], &vec![b'm'; 1 << 20]].concat();
    let cases: [(&str, &[&[u8]], bool); 9] = [
        ("an early end", &[END, KEY], false),
        ("a key twice", &[KEY, b"\xfe\x01\xfe\0", KEY], false),
        ("a key in two databases", &[KEY, b"\xfe\x01", KEY], true),
        ("an empty set", &[b"\x02\x01k\0", KEY], true),
        ("a member twice in a large set", &[b"\x02\x01s\x02", &long_member, &long_member], false),
        ("a library that does not compile", &[b"\xf5\x0e#!lua name=a\n("], false),
        ("a database that no node has", &[b"\xfe\x80\0\x01\0\0", KEY], false),
        ("a supplement without its stream", &[b"\xfa\x0dbasalt-stream\x06\xf3\0\x01k\x01x"], true),
        ("a supplement for a string", &[KEY, b"\xfa\x0dbasalt-stream\x06\xf3\0\x01k\x01x"], true),
    ];
    for (what, items, expected) in cases {
        assert_eq!(
            loads(&[("dump.rdb", &[b"REDIS0010", &items.concat()[..], END].concat())], None),
            expected,
            "{what}"
        );
    }
    let wrong_sum = [b"REDIS0010\xfe\x02", KEY, b"\xff12345678"].concat();
    assert!(loads(&[("dump.rdb", &wrong_sum)], Some("rdbchecksum no")));
    assert!(!loads(&[("dump.rdb", &wrong_sum)], Some("rdbchecksum no\ndatabases 2")));
}

#[test]
fn check_aof_agrees_with_the_loader() {
    for (text, directive, expected) in [
        ("SAT a 1", None, false),
        ("SAT a 1", Some("rename-command SET SAT"), true),
        ("SET a", None, false),
        ("GET a", None, false),
        ("SELECT x", None, false),
        ("SELECT 2", Some("databases 2"), false),
        ("SET a 1; LPUSH a x", None, false),
        ("SET a 1; LPUSH a x", Some("aof-load-skip-failed yes"), true),
        ("MULTI; SET a 1", None, false),
        ("MULTI; SET a 1; DISCARD; SET b 1; FLUSHALL", None, true),
    ] {
        assert_eq!(log_loads(&commands(text), directive), expected, "{text}");
    }
    assert!(log_loads(&[b"REDIS0010", KEY, END, &commands("RENAME k l")].concat(), None));
    assert!(!loads(&[(MANIFEST, b"file a.base.rdb seq 1 type b\n"), ("appendonlydir/a.base.rdb", b"")], None));
    assert!(!loads(&[(MANIFEST, b"")], None));
    assert!(loads(&[(MANIFEST, format!("\n{LISTING}").as_bytes()), (INCREMENT, &commands("SET a 1"))], None));
}

/// A member has no local writes that could explain a conflict.
#[test]
fn a_member_skips_no_command_for_being_writable() {
    let [one, two, three] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let member = format!("replica-read-only no\ngroup-sentinel-port 0\ngroup g {one} {two} {three}");
    let conflict = commands("SET a 1; LPUSH a x");
    assert!(log_loads(&conflict, Some("replica-read-only no")));
    assert!(log_loads(&commands("SET a 1"), Some(&member)));
    assert!(!log_loads(&conflict, Some(&member)));
}

/// `BASALT_FUZZ_FILES` sets the number of files of each kind.
#[test]
fn the_checkers_agree_with_the_loader_on_random_damage() {
    const WRITES: &str = "SET a 1 PXAT 4102444800000; SET c 2; RPUSH l x 2; SADD s 1 2; HSET h f v; ZADD z 1 m; SELECT 1; \
        XADD x 1-1 f v; XGROUP CREATE x g 0; XGROUP CREATECONSUMER x g c; MULTI; JSON.SET j $ [1]; BF.RESERVE b 0.1 2; EXEC";
    let server = Server::basalt(&["--rdbchecksum", "no"]);
    let mut conn = server.conn();
    WRITES.split("; ").chain(["SAVE"]).for_each(|line| drop(conn.ok(line)));
    let snapshot = fs::read(server.dir().join("dump.rdb")).unwrap();
    let mut rng = Rng::new(seed());
    let mut damaged = |mut bytes: Vec<u8>| {
        let at = rng.below(bytes.len());
        match rng.below(6) {
            0 => bytes.truncate(at),
            1 => drop(bytes.remove(at)),
            2 => bytes.extend_from_within(at..),
            _ => bytes[at] ^= 1 << rng.below(8),
        }
        bytes
    };
    for _ in 0..std::env::var("BASALT_FUZZ_FILES").map_or(8, |count| count.parse().unwrap()) {
        loads(&[("dump.rdb", &damaged(snapshot.clone()))], Some("databases 16"));
        log_loads(&damaged(commands(WRITES)), Some("databases 16"));
    }
}
