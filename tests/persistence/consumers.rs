//! The state of streams that Redis 7.0's format lacks survives, and Redis 7.0 still reads the streams.

use crate::common::{Kind, Node, Reply, wait_until};
use crate::persistence::wait_loaded;
use crate::replication::support::{wait_link_up, wait_synced};

/// One stream that is written at once, and one that is written in pieces.
const STREAMS: [(&str, i64); 2] = [("short", 3), ("long", 3000)];

/// Starts a node whose streams each have a consumer that was never active, and one that was seen after it was active.
fn filled(directives: &[(&str, &str)]) -> Node {
    let node = Node::start(Kind::Basalt(2), directives);
    let mut conn = node.conn();
    for (key, entries) in STREAMS {
        let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], i .. '-0', 'f', i) end";
        conn.argv(&["EVAL", script, "1", key, &entries.to_string()]);
        conn.ok(&format!("XGROUP CREATE {key} g {}", entries - 1));
        conn.ok(&format!("XGROUP CREATECONSUMER {key} g never"));
        wait_until("the two times differ", || {
            conn.ok(&format!("XREADGROUP GROUP g earlier STREAMS {key} >"));
            let consumer = conn.ok(&format!("XINFO CONSUMERS {key} g")).items().remove(0);
            consumer.get("idle") != consumer.get("inactive")
        });
    }
    node
}

fn groups(node: &Node) -> [Reply; 2] {
    STREAMS.map(|(key, _)| node.conn().ok(&format!("XINFO STREAM {key} FULL")).get("groups").unwrap())
}

fn restart(node: &mut Node) {
    node.kill();
    node.restart();
    wait_loaded(node);
}

#[test]
fn active_times_survive_a_restart() {
    for (directive, save) in [
        (("rdb-dialect", "redis"), "SAVE"),
        (("rdb-dialect", "valkey"), "SAVE"),
        (("appendonly", "yes"), "BGREWRITEAOF"),
    ] {
        let mut node = filled(&[directive]);
        let before = groups(&node);
        node.conn().ok(save);
        wait_until("the base is written", || node.info().number("aof_rewrite_in_progress") == 0);
        restart(&mut node);
        assert_eq!(groups(&node), before, "{directive:?}");
        assert_eq!(node.info().number("rdb_last_load_keys_loaded"), 2);
    }
}

#[test]
fn active_times_survive_a_full_sync() {
    let primary = filled(&[]);
    let replicas = [Kind::Basalt(3), Kind::Redis].map(|kind| Node::start(kind, &[]));
    replicas.iter().for_each(|replica| replica.replicate(primary.port));
    wait_synced(&primary, &replicas.each_ref());
    assert_eq!(groups(&replicas[0]), groups(&primary));
}

#[test]
fn active_times_survive_migrate() {
    let source = filled(&[]);
    let [old, new] = [Kind::Redis, Kind::Basalt(1)].map(|kind| Node::start(kind, &[]));
    let migrate = |target: &Node| {
        for (key, entries) in STREAMS {
            source.conn().ok(&format!("MIGRATE 127.0.0.1 {} {key} 0 60000 COPY", target.port));
            assert_eq!(target.conn().ok(&format!("XLEN {key}")).int(), entries);
        }
    };
    migrate(&old);
    old.replicate(new.port);
    wait_link_up(&old);
    migrate(&new);
    assert_eq!(groups(&new), groups(&source));
    wait_synced(&new, &[&old]);
}

#[test]
fn the_counters_of_expired_producers_survive_a_restart() {
    let mut node = Node::start(Kind::Basalt(1), &[("stream-idmp-duration", "1")]);
    let field = |node: &Node, name: &str| node.conn().ok("XINFO STREAM s").get(name).unwrap().int();
    let counters = |node: &Node| ["iids-added", "iids-duplicates"].map(|name| field(node, name));
    (0..3).for_each(|_| drop(node.conn().ok("XADD s IDMP producer message * f v")));
    wait_until("the producer has expired", || field(&node, "pids-tracked") == 0);
    let before = counters(&node);
    node.conn().ok("SAVE");
    restart(&mut node);
    assert_eq!(counters(&node), before);
}
