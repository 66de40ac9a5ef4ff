//! Passes data of every type between Basalt and Redis through their files, and checks that it is unchanged.

use crate::common::conn::escape;
use crate::common::{Kind, Node, seed};
use crate::persistence::wait_loaded;
use crate::replication::support::{Load, Mix};
use std::collections::BTreeMap;

/// Maps each (database, key) to a description of its value.
type Contents = BTreeMap<(usize, String), String>;

/// Returns all data. Keys that would expire before they can be compared are deleted first.
pub(crate) fn contents(node: &Node) -> Contents {
    const SOON_MS: i64 = 100_000;
    let (mut conn, mut all) = (node.conn(), Contents::new());
    for db in 0..4 {
        conn.ok(&format!("SELECT {db}"));
        for key in conn.cmd("KEYS *").items() {
            let key = key.bytes();
            let expires_ms = conn.argv(&[&b"PTTL"[..], &key]).int();
            if (0..SOON_MS).contains(&expires_ms) {
                conn.argv(&[&b"DEL"[..], &key]);
                continue;
            }
            let kind = conn.argv(&[&b"TYPE"[..], &key]).text();
            let digest = if kind == "zset" {
                // The digest is over scores as text, which has fewer digits since Redis 7.2.
                let items = conn.argv(&[&b"ZRANGE"[..], &key, b"0", b"-1", b"WITHSCORES"]).items();
                // Adding 0 makes -0 into 0, as a listpack does.
                let score = |text: String| text.parse::<f64>().expect("a score") + 0.0;
                items.chunks(2).map(|pair| format!("{:?}={:?}", pair[0].bytes(), score(pair[1].text()))).collect()
            } else {
                conn.argv(&[&b"DEBUG"[..], b"DIGEST-VALUE", &key]).items()[0].text()
            };
            let at = conn.argv(&[&b"PEXPIRETIME"[..], &key]).int();
            all.insert((db, escape(&key)), format!("{kind} {digest} until {at}"));
        }
    }
    all
}

#[track_caller]
pub(crate) fn assert_same(now: &Contents, before: &Contents, what: &str) {
    let differs = |key: &&(usize, String)| now.get(*key) != before.get(*key);
    if let Some(key) = now.keys().chain(before.keys()).find(differs) {
        panic!("{what}: {key:?} is {:?}, and was {:?}", now.get(key), before.get(key));
    }
}

/// Restarts the node as another kind of server, on the same files.
pub(crate) fn restart_as(node: &mut Node, kind: Kind) {
    let mut text: String = node
        .config_file()
        .lines()
        .filter(|line| !line.starts_with("shards"))
        .fold(String::new(), |text, line| text + line + "\n");
    if let Kind::Basalt(shards) = kind {
        text += &format!("shards {shards}\n");
    }
    node.write_file(&text);
    node.kind = kind;
    node.restart();
    wait_loaded(node);
}

#[track_caller]
fn round_trip(directives: &[(&str, &str)]) {
    let mix = Mix { short_ttls: false, ..Mix::KEEPING };
    let mut node = Node::start(Kind::Redis, directives);
    for (round, kind) in [Kind::Basalt(2), Kind::Redis, Kind::Basalt(4), Kind::Basalt(1)].into_iter().enumerate() {
        let load = Load::start(node.port, seed() + round as u64, mix);
        load.wait_for(2500);
        load.stop();
        let before = contents(&node);
        node.stop();
        restart_as(&mut node, kind);
        assert_same(&contents(&node), &before, &format!("round {round}, to {kind:?}"));
    }
}

#[test]
fn snapshots_round_trip() {
    round_trip(&[("save", "10000 100000000")]);
}

#[test]
fn append_only_files_round_trip() {
    round_trip(&[("appendonly", "yes"), ("auto-aof-rewrite-min-size", "100kb")]);
}

#[test]
fn append_only_files_without_a_preamble_round_trip() {
    round_trip(&[("appendonly", "yes"), ("aof-use-rdb-preamble", "no"), ("aof-timestamp-enabled", "yes")]);
}
