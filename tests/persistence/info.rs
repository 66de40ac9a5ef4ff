//! What INFO reports while files are being written.

use crate::common::{Kind, Node, wait_until};

#[test]
fn a_running_snapshot_shows_its_progress_and_the_rewrite_that_waits() {
    let node = Node::start(Kind::Basalt(1), &[("appendonly", "yes")]);
    let mut conn = node.conn();
    let state = || {
        let info = node.info();
        (info.text("current_fork_perc").parse::<f64>().expect("a number"), info.number("aof_pending_rewrite"))
    };
    conn.argv(&["EVAL", "for n = 1, 20000 do redis.call('SET', n, 1) end", "0"]);
    wait_until("the first rewrite is done", || node.info().number("aof_rewrite_in_progress") == 0 && state().1 == 0);
    conn.ok("CONFIG SET rdb-key-save-delay 2000");
    conn.ok("BGSAVE");
    conn.ok("BGREWRITEAOF");
    wait_until("some keys are written", || state().0 > 0.0);
    let (percent, pending) = state();
    assert!(percent < 100.0 && pending == 1, "{percent} %, {pending} pending");
    conn.ok("CONFIG SET rdb-key-save-delay 0");
    // Cancels the slow snapshot.
    conn.ok("FLUSHALL");
    wait_until("both are done", || node.info().number("aof_rewrite_in_progress") == 0 && state() == (0.0, 0));
}

#[test]
fn writes_that_await_a_sync_count_once_as_memory() {
    const MIB: i64 = 1 << 20;
    let directives = [("appendonly", "yes"), ("appendfsync", "no"), ("repl-backlog-size", "1mb")];
    let node = Node::start(Kind::Basalt(1), &directives);
    let (mut conn, value) = (node.conn(), "v".repeat(100_000));
    wait_until("the file is complete", || {
        let info = node.info();
        info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
    });
    let mut info = node.info();
    wait_until("8 MiB await a sync", || {
        (0..10).for_each(|_| drop(conn.argv(&["SET", "key", &value])));
        info = node.info();
        info.number("aof_buffer_length") >= 8 * MIB
    });
    let [file, backlog, replicas, overhead, used] =
        ["mem_aof_buffer", "mem_replication_backlog", "mem_clients_slaves", "used_memory_overhead", "used_memory"]
            .map(|field| info.number(field));
    assert!(overhead < used + MIB, "{overhead} of {used} bytes are overhead");
    assert!(file >= 7 * MIB && backlog <= MIB && replicas < 2 * MIB, "{file}, {backlog}, {replicas}");
    conn.ok("CONFIG SET appendfsync everysec");
    wait_until("the buffer is freed", || node.info().number("mem_aof_buffer") == 0);
}
