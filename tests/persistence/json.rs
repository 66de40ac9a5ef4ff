//! JSON documents in snapshots and in the append-only file.

use std::process::Command;

use crate::common::json::{Generator, create_huge};
use crate::common::server::basalt_binary;
use crate::common::{Kind, Node, seed, tool, wait_until};
use crate::persistence::unloadable::{INCREMENT, LISTING, MANIFEST, commands, start_from};
use crate::persistence::wait_loaded;

#[track_caller]
fn digest_after_a_kill(node: &mut Node) -> String {
    node.kill();
    node.restart();
    wait_loaded(node);
    node.conn().ok("DEBUG DIGEST").text()
}

#[test]
fn documents_survive_a_restart_from_a_snapshot() {
    let mut node = Node::start(Kind::Basalt(2), &[]);
    let mut generator = Generator::new(seed(), "doc");
    for compression in ["yes", "no"] {
        let mut conn = node.conn();
        node.set("rdbcompression", compression);
        generator.fill(&mut conn);
        generator.run_writes(&mut conn, 60);
        conn.ok("SAVE");
        let digest = conn.ok("DEBUG DIGEST").text();
        assert_eq!(digest_after_a_kill(&mut node), digest);
    }
}

#[test]
fn documents_survive_a_kill_with_an_append_only_file() {
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let (mut conn, mut generator) = (node.conn(), Generator::new(seed(), "doc"));
    generator.fill(&mut conn);
    generator.run_writes(&mut conn, 30);
    conn.ok("BGREWRITEAOF");
    wait_until("the file is rewritten", || {
        generator.run_writes(&mut conn, 2);
        node.info().number("aof_rewrite_in_progress") == 0
    });
    generator.run_writes(&mut conn, 80);
    let digest = conn.ok("DEBUG DIGEST").text();
    assert_eq!(digest_after_a_kill(&mut node), digest);
}

#[test]
fn a_snapshot_has_a_large_document_as_it_was_at_the_start() {
    let mut node = Node::start(Kind::Basalt(1), &[("rdb-key-save-delay", "20000")]);
    let mut conn = node.conn();
    create_huge(&mut conn, "doc", 2);
    let digest = conn.ok("DEBUG DIGEST").text();
    conn.ok("BGSAVE");
    let mut rounds = 0;
    wait_until("the snapshot is written", || {
        rounds += 1;
        conn.ok("JSON.ARRINSERT doc $.a 0 null");
        conn.ok("JSON.NUMINCRBY doc $.a[-1][0] 1");
        conn.ok(&format!("JSON.DEL doc $.o.k{rounds}"));
        conn.ok(r#"JSON.STRAPPEND doc $.s "later""#);
        node.info().number("rdb_bgsave_in_progress") == 0
    });
    assert!(rounds > 1, "no write ran during the snapshot");
    assert_ne!(conn.ok("DEBUG DIGEST").text(), digest);
    assert_eq!(digest_after_a_kill(&mut node), digest);
}

#[test]
fn check_rdb_reads_documents_and_finds_invalid_text() {
    let node = Node::start(Kind::Basalt(1), &[("rdbcompression", "no"), ("rdbchecksum", "no")]);
    let mut conn = node.conn();
    Generator::new(seed(), "doc").fill(&mut conn);
    conn.ok("JSON.SET marked $ [1234567]");
    conn.ok("SAVE");
    let file = node.server().dir().join("dump.rdb");
    let check = || {
        let output = Command::new(basalt_binary()).arg("check-rdb").arg(&file).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (is_valid, report) = check();
    assert!(is_valid && report.contains("5 keys read"), "{report}");

    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(9).position(|window| window == b"[1234567]").unwrap();
    bytes[at] = b'{';
    std::fs::write(&file, bytes).unwrap();
    let (is_valid, report) = check();
    assert!(!is_valid && report.contains("ReJSON-RL"), "{report}");
}

/// Earlier versions logged the option, which only a RESP3 client may send.
#[test]
fn a_file_with_the_reply_format_of_a_pop_loads() {
    let file = commands(
        "JSON.SET doc $ [1,2,3,{},5]; JSON.ARRPOP doc FORMAT STRINGS; JSON.ARRPOP doc FORMAT EXPAND $; \
         MULTI; JSON.ARRPOP doc format expand1 $ 0; EXEC",
    );
    let server = start_from(&[(MANIFEST, LISTING.as_bytes()), (INCREMENT, &file)], &[]).unwrap();
    assert_eq!(server.conn().ok("JSON.GET doc").text(), "[2,3]");
    tool::run(&format!("check-aof {}", server.dir().join(MANIFEST).display()));
}

/// Earlier versions cannot replay the option.
#[test]
fn the_reply_format_of_a_pop_is_not_logged() {
    let mut node = Node::start(Kind::Basalt(1), &[("appendonly", "yes"), ("appendfsync", "always")]);
    let mut conn = node.conn();
    conn.ok("HELLO 3");
    conn.ok(r#"JSON.SET doc $ {"format":[1,2,3]}"#);
    conn.ok("JSON.ARRPOP doc FORMAT EXPAND $.format");
    conn.ok("JSON.ARRPOP doc FORMAT STRINGS format 0");
    let file = std::fs::read_to_string(node.file.with_file_name(INCREMENT)).unwrap();
    assert!(!file.contains("FORMAT"), "{file}");
    let digest = conn.ok("DEBUG DIGEST").text();
    assert_eq!(digest_after_a_kill(&mut node), digest);
}
