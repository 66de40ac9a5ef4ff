//! A replica whose full synchronisation is interrupted either finishes it or reports that it holds nothing.

use crate::common::{Kind, Node, wait_until};
use crate::replication::support::fake::{Answer, FakePrimary, ID, SnapshotFraming, full_resync, take_snapshot};
use crate::replication::support::{in_parallel, wait_link_up, wait_synced};
use std::sync::mpsc;

const KEYS: i64 = 100;
const OFFSET: i64 = 5000;
/// In any other mode, a replica finds the damage before it drops its data.
const FLUSH_FIRST: (&str, &str) = ("repl-diskless-load", "flushdb");

fn snapshot() -> Vec<u8> {
    let source = Node::start(Kind::Redis, &[]);
    source.conn().ok(&format!("DEBUG POPULATE {KEYS}"));
    take_snapshot(source.port).expect("a snapshot of a redis-server")
}

/// A primary that sends each answer once, and refuses replicas while it has none.
fn scripted_primary() -> (FakePrimary, mpsc::Sender<Answer>) {
    let (sender, answers) = mpsc::channel();
    let refusal = || Answer { bytes: b"-NOMASTERLINK not now\r\n".to_vec(), hang_up: true };
    (FakePrimary::start(move |_, _| answers.try_recv().unwrap_or_else(|_| refusal())), sender)
}

/// A replica in sync at [`OFFSET`], which then reconnects and gets the `next` answer.
fn resynchronising(directives: &[(&str, &str)], load_delay_us: &str, next: Answer) -> (Node, FakePrimary) {
    let (primary, answers) = scripted_primary();
    let bytes = full_resync(OFFSET, SnapshotFraming::Length, &snapshot(), b"");
    answers.send(Answer { bytes, hang_up: false }).and_then(|()| answers.send(next)).expect("the primary runs");
    let replica = Node::start(Kind::Basalt(1), &[&[("repl-timeout", "600")], directives].concat());
    replica.replicate(primary.port);
    wait_link_up(&replica);
    wait_until("the files have the data", || {
        let info = replica.info();
        info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
            && !replica.conn().cmd("SAVE").is_error()
    });
    replica.set("key-load-delay", load_delay_us);
    assert_eq!(replica.conn().ok("CLIENT KILL TYPE master").int(), 1);
    (replica, primary)
}

/// The load takes long enough for two keep-alive lines, of which the second finds the connection reset.
#[test]
fn a_whole_snapshot_is_loaded_although_the_primary_has_died() {
    in_parallel(vec!["disabled", "swapdb"], |load| {
        let bytes = full_resync(2 * OFFSET, SnapshotFraming::EofMark, &snapshot(), b"");
        let directives = [("repl-diskless-load", *load), ("replica-serve-stale-data", "no")];
        let (replica, _primary) = resynchronising(&directives, "30000", Answer { bytes, hang_up: true });
        wait_until("the load is over", || replica.log().matches("Finished with success").count() == 2);
        wait_until("the link is down", || replica.conn().cmd("GET key:1").text().starts_with("MASTERDOWN"));
        let info = replica.info();
        assert_eq!((info.text("master_replid"), info.offset()), (ID, 2 * OFFSET));
        replica.promote();
        assert_eq!(replica.conn().ok("DBSIZE").int(), KEYS);
    });
}

/// The primary asks a replica that had all its writes to take over, but the replica has since restarted from its files.
#[test]
fn a_takeover_needs_the_acknowledged_offset() {
    let (replica, _primary) = resynchronising(&[], "0", Answer { bytes: Vec::new(), hang_up: true });
    let take_over = |offset: i64| replica.conn().cmd(&format!("PSYNC {ID} {} FAILOVER SYNCED", offset + 1)).text();
    assert_eq!(take_over(OFFSET + 1), "ERR PSYNC FAILOVER offset is ahead of my offset.");
    assert!(replica.info().is_replica());
    assert_eq!(take_over(OFFSET), "CONTINUE");
}

#[test]
fn after_a_damaged_load_the_offset_is_zero_and_the_files_stay() {
    in_parallel(vec![("save", "3600 1"), ("appendonly", "yes")], |directive| {
        let mut damaged = snapshot();
        *damaged.last_mut().expect("a checksum") ^= 1;
        let bytes = full_resync(2 * OFFSET, SnapshotFraming::Length, &damaged, b"");
        let directives = [*directive, FLUSH_FIRST];
        let (mut replica, _primary) = resynchronising(&directives, "0", Answer { bytes, hang_up: false });
        wait_until("the load has failed", || {
            replica.log().contains("Failed trying to load") && replica.info().number("loading") == 0
        });
        let info = replica.info();
        assert_eq!(replica.conn().ok("DBSIZE").int(), 0);
        assert_eq!((info.offset(), info.number("slave_read_repl_offset")), (0, 0));
        assert_ne!(info.text("master_replid"), ID);
        replica.stop();
        replica.restart();
        wait_until("the files are loaded", || replica.info().number("loading") == 0);
        assert_eq!(replica.conn().ok("DBSIZE").int(), KEYS);
    });
}

#[test]
fn a_former_primary_does_not_report_the_offset_of_an_earlier_primary() {
    let (mut primary, node) = (Node::start(Kind::Basalt(1), &[]), Node::start(Kind::Basalt(1), &[FLUSH_FIRST]));
    node.replicate(primary.port);
    wait_link_up(&node);
    primary.conn().argv(&["SET", "key", &"v".repeat(1000)]);
    wait_synced(&primary, &[&node]);
    primary.kill();
    let damaged = || full_resync(OFFSET, SnapshotFraming::Length, b"REDIS0010", b"");
    let fake = FakePrimary::start(move |_, _| Answer { bytes: damaged(), hang_up: false });
    node.replicate(fake.port);
    wait_until("the load has failed", || node.log().contains("Failed trying to load"));
    wait_until("the node is promoted", || !node.conn().cmd("REPLICAOF NO ONE").is_error());
    node.replicate(primary.port);
    assert_eq!((node.info().offset(), node.conn().ok("DBSIZE").int()), (0, 0));
}
