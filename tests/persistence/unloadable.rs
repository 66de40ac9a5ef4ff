//! Files that cannot be loaded completely: the node reports the cause, skips no write, and destroys nothing.

use crate::common::conn::encode;
use crate::common::node::Info;
use crate::common::{Kind, Launch, Node, Server, wait_until};
use crate::persistence::wait_loaded;
use basalt::config::cli::Checker;
use basalt::persistence::check;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub(crate) const INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";
pub(crate) const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
pub(crate) const LISTING: &str = "file appendonly.aof.1.incr.aof seq 1 type i\n";

/// Commands are separated by `;` and their words by spaces.
pub(crate) fn commands(text: &str) -> Vec<u8> {
    text.split(';').flat_map(|line| encode(&line.split_whitespace().collect::<Vec<_>>())).collect()
}

fn script(body: &str) -> Vec<u8> {
    encode(&["EVAL", body, "0"])
}

/// Starts a node from these files. If it refuses, which must leave them as they are, returns its log.
pub(crate) fn start_from(files: &[(&str, &[u8])], args: &[&str]) -> Result<Server, String> {
    let launch = Launch::basalt().args(&["--shards", "2", "--appendonly", "yes"]).args(args);
    fs::create_dir(launch.dir().join("appendonlydir")).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(launch.dir().join(name), bytes).unwrap());
    let mut server = launch.spawn();
    wait_until("it serves or ends", || {
        !server.running()
            || server.log().contains("DB loaded") && Info::of(server.port).is_ok_and(|info| info.number("loading") == 0)
    });
    if server.running() {
        return Ok(server);
    }
    assert_eq!(server.wait_for_end().code(), Some(1), "{}", server.log());
    for (name, bytes) in files {
        assert!(fs::read(server.dir().join(name)).unwrap() == *bytes, "{name} was changed");
    }
    Err(server.log())
}

fn start(increment: &[u8], args: &[&str]) -> Result<Server, String> {
    start_from(&[(MANIFEST, LISTING.as_bytes()), (INCREMENT, increment)], args)
}

#[track_caller]
fn refusal(started: Result<Server, String>, cause: &str) -> String {
    let log = started.err().unwrap_or_else(|| panic!("the node starts in spite of: {cause}"));
    assert!(log.contains(cause), "no {cause:?} in:\n{log}");
    log
}

/// Runs `check-aof --fix` and agrees to its question. Returns whether it succeeded, and its output.
fn fix(path: &Path) -> (bool, String) {
    let mut out = Vec::new();
    let is_well = check::run(Checker::Aof, &["--fix".into(), path.into()], &mut out, &mut &b"y\n"[..]).unwrap();
    (is_well, String::from_utf8_lossy(&out).into_owned())
}

#[test]
fn a_converted_file_is_refused_with_the_cause_and_not_cut() {
    let text = String::from_utf8(commands("SET a 1; SET b 2")).unwrap();
    let noted = format!("#TS:1\r\n{text}");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, cause) in [
        (text.replace("\r\n", "\n").into_bytes(), "CRLF to LF"),
        (noted.replace("\r\n", "\n").into_bytes(), "CRLF to LF"),
        (text.replace("\r\n", "\n").repeat(3000).into_bytes(), "CRLF to LF"),
        ((text.clone() + &text.replace("\r\n", "\n")).into_bytes(), "CRLF to LF"),
        (noted.replace("\r\n", "\r").into_bytes(), "CRLF to CR."),
        (text.replace('\n', "\r\n").into_bytes(), "CRLF to CRCRLF"),
        (format!("\u{feff}{text}").into_bytes(), "byte order mark"),
        (utf16, "UTF-16"),
        (format!("{text}<<<<<<< HEAD\n{text}").into_bytes(), "merge conflict"),
        (b"version https://git-lfs.github.com/spec/v1\n".to_vec(), "Git LFS"),
    ] {
        assert!(!refusal(start(&bytes, &[]), cause).contains("--fix"), "{cause}");
        let launch = Launch::basalt();
        let path = launch.dir().join("file.aof");
        fs::write(&path, &bytes).unwrap();
        let (is_well, said) = fix(&path);
        assert!(!is_well && said.contains(cause) && fs::read(&path).unwrap() == bytes, "{said}");
    }
}

#[test]
fn damage_that_reaches_the_end_is_not_taken_for_a_torn_end() {
    let text = String::from_utf8(commands("SET a 1; SET b 22; SET c 3")).unwrap();
    for note in ["", "#REPL-END\r\n"] {
        let edited = text.replace("$2\r", "$200\r") + note;
        refusal(start(edited.as_bytes(), &[]), "the length is probably wrong");
    }
    refusal(start(format!("{}\n", text.trim_end()).as_bytes(), &[]), "Bad file format");
    refusal(start(format!("{text}*3 and other text").as_bytes(), &[]), "Bad file format");
}

#[test]
fn a_torn_value_is_cut_whatever_it_contains() {
    const PAGE_BYTES: usize = 4096;
    let head = [&commands("SET a 1")[..], b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$9000\r\n"].concat();
    let command = [&b"\r\n"[..], &commands("SET c 3")].concat();
    for (begins, ends) in [(&b"\x1f\x8b\x08"[..], &[][..]), (b"#!/bin/sh\n#", &[]), (&[], &command[..])] {
        let filler = vec![b'x'; PAGE_BYTES - head.len() - begins.len() - ends.len()];
        let bytes = [&head[..], begins, &filler, ends].concat();
        let server = start(&[&bytes[..], &[0; 100]].concat(), &[]).unwrap();
        assert_eq!(server.conn().cmd("DBSIZE").int(), 1);
        let path = server.dir().join("other.aof");
        fs::write(&path, &bytes).unwrap();
        assert!(fix(&path).0);
    }
}

#[test]
fn whatever_is_cut_is_kept_in_a_side_file() {
    let (whole, torn) = (commands("SET a 1"), commands("MULTI; SET a 2"));
    let bytes = [&whole[..], &torn].concat();
    let server = start(&bytes, &[]).unwrap();
    let side = format!("{INCREMENT}.cut-{}", whole.len());
    assert_eq!(fs::read(server.dir().join(&side)).unwrap(), torn);
    assert!(server.log().contains(&side));

    let path = server.dir().join("other.aof");
    fs::write(&path, &bytes).unwrap();
    assert!(fix(&path).0);
    assert_eq!(fs::read(&path).unwrap(), whole);
    assert_eq!(fs::read(server.dir().join(format!("other.aof.cut-{}", whole.len()))).unwrap(), torn);
}

#[test]
fn an_edited_manifest_destroys_nothing() {
    const LATER: &str = "appendonlydir/appendonly.aof.2.incr.aof";
    let (manifest, later) = (format!("\u{feff}{}", LISTING.replace('\n', "\r\n")), commands("SET b 2"));
    let files = [(MANIFEST, manifest.as_bytes()), (INCREMENT, &commands("SET a 1")), (LATER, &later)];
    let server = start_from(&files, &[]).unwrap();
    assert_eq!(server.conn().cmd("GET a").text(), "1");
    assert_eq!(fs::read(server.dir().join(format!("{LATER}.unlisted"))).unwrap(), later);

    let manifest = b"file appendonly.aof.1.base.rdb seq 1 type b\n";
    refusal(start_from(&[(MANIFEST, manifest), ("appendonlydir/appendonly.aof.1.base.rdb", b"")], &[]), "0 bytes");
}

#[test]
fn a_command_that_fails_ends_the_start() {
    for (failing, cause) in [
        (commands("SET k v FUTURE"), "'SET k ...' failed with 'ERR syntax error'"),
        (commands("MULTI; SET k v FUTURE; EXEC"), "ERR syntax error"),
        (commands("MULTI; MSET a 1 b 2 c 3 d 4; SET k v FUTURE; SET l v; EXEC"), "ERR syntax error"),
        (commands("LPUSH a x"), "WRONGTYPE"),
        (commands("MOVE a 20"), "Raise 'databases'"),
        (commands("SWAPDB 0 20"), "Raise 'databases'"),
        (commands("EVALSHA 0123456789012345678901234567890123456789 0"), "NOSCRIPT"),
        (script("redis.call('set', 'k', 'v', 'future')"), "ERR syntax error"),
        (script("redis.pcall('future.set', 'k', 'v')"), "Unknown Redis command"),
        (script("redis.future()"), "attempt to call"),
    ] {
        let bytes = [commands("SET a 1"), failing, commands("SET last 1")].concat();
        assert!(!refusal(start(&bytes, &[]), cause).contains("--fix"));
    }
}

#[test]
fn failed_commands_are_skipped_only_where_the_configuration_says_so() {
    let conflict = commands("SET a 1; LPUSH a x; SET last 1");
    for args in [["--aof-load-skip-failed", "yes"], ["--replica-read-only", "no"]] {
        let server = start(&conflict, &args).unwrap();
        assert_eq!(server.conn().cmd("DBSIZE").int(), 2);
        assert!(server.log().contains("1 commands of the append-only file failed"), "{}", server.log());
    }
    let hidden = commands("SET a 1; MULTI; MSET b 2 c 3 d 4; LPUSH a x; SET k v FUTURE; EXEC");
    refusal(start(&hidden, &["--replica-read-only", "no"]), "ERR syntax error");
}

/// Redis before 7 logs a script verbatim if it has written, however it ended.
#[test]
fn scripts_that_failed_originally_are_replayed() {
    let ends =
        ["return redis.error_reply('LIMIT')", "error('stop')", "redis.call('lpush', 'n', 'x')", "return {{err='x'}}"];
    let scripts = ends.map(|end| script(&format!("redis.call('incr', 'n') {end}")));
    assert_eq!(start(&scripts.concat(), &[]).unwrap().conn().cmd("GET n").text(), "4");
}

#[test]
fn commands_on_keys_that_have_expired_since_are_replayed() {
    let text = "SET a 1 PXAT 5; RENAME a b; RPUSH l x; PEXPIREAT l 5; LSET l 0 y; XADD s 1-1 f v; PEXPIREAT s 5; \
                XGROUP CREATE s g 0; HSET h f 1; HPEXPIREAT h 5 FIELDS 1 f; RENAME h i; PERSIST b; PERSIST l";
    assert_eq!(start(&commands(text), &[]).unwrap().conn().cmd("EXISTS b l s").int(), 2);
}

#[test]
fn a_stream_id_that_only_redis_7_0_accepts_is_replayed() {
    let text = "XADD s 1-0 f v; XADD s 9-0 f v; XDEL s 9-0; XSETID s 2-0; XADD s 3-0 f v";
    assert_eq!(start(&commands(text), &[]).unwrap().conn().cmd("XLEN s").int(), 2);
}

#[test]
fn maxmemory_does_not_apply_to_a_load() {
    let bytes = commands("SETRANGE large 30000000 x; SET a 1; MULTI; SET b 1; SET c 1; EXEC");
    let server = start(&bytes, &["--maxmemory", "20mb", "--replica-ignore-maxmemory", "no"]).unwrap();
    assert_eq!(server.conn().cmd("DBSIZE").int(), 4);
}

#[test]
fn sound_files_are_not_called_damaged() {
    let rdb = |head: &[u8]| [head, b"\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0"].concat();
    for (bytes, cause) in [
        (commands("SELECT 20; SET k v"), "Raise 'databases'"),
        (commands("TS.ADD k 1 1"), "'TS.ADD'"),
        (rdb(b"REDIS0009\xfe\x14"), "Raise 'databases'"),
        (rdb(b"REDIS0099"), "does not support"),
        (rdb(b"REDIS0009\x07\x01m\x01"), "does not support"),
    ] {
        let log = refusal(start(&bytes, &[]), cause);
        assert!(["damaged", "Bad file format", "--fix"].iter().all(|word| !log.contains(word)), "{log}");
    }
}

#[test]
fn a_snapshot_that_is_newer_than_the_append_only_file_is_reported_and_kept() {
    const KEPT: &str = "dump.rdb.not-loaded";
    let mut node = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("save", "10000 100000000")]);
    let dir = node.file.parent().unwrap().to_owned();
    // Simulates the time that passes before the next save.
    let age_log = || {
        for entry in fs::read_dir(dir.join("appendonlydir")).unwrap() {
            let earlier = SystemTime::now() - Duration::from_secs(60);
            fs::File::open(entry.unwrap().path()).unwrap().set_modified(earlier).unwrap();
        }
    };
    let restart = |node: &mut Node| {
        node.kill();
        node.restart();
        wait_loaded(node);
    };
    let mut conn = node.conn();
    conn.ok("SET a old");
    conn.ok("WAITAOF 1 0 0");
    age_log();
    conn.ok("SAVE");
    restart(&mut node);
    assert!(!dir.join(KEPT).exists() && !node.log().contains("is newer"), "{}", node.log());

    let mut conn = node.conn();
    conn.ok("CONFIG SET appendonly no");
    conn.ok("SET a new");
    conn.ok("SAVE");
    let newer = fs::read(dir.join("dump.rdb")).unwrap();
    node.kill();
    age_log();
    restart(&mut node);
    assert!(node.log().contains("# dump.rdb is newer than the append-only file"), "{}", node.log());
    node.conn().ok("SAVE");
    assert_eq!(fs::read(dir.join(KEPT)).unwrap(), newer);

    fs::remove_file(dir.join("dump.rdb")).unwrap();
    node.write_file(&(node.config_file() + "appendonly no\n"));
    restart(&mut node);
    assert!(node.log().contains("is not loaded because 'appendonly' is no"), "{}", node.log());
}
