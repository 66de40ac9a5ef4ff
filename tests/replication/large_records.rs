//! Large values in a full sync and in a file: the memory that they need, and faults in the middle of one.

use std::net::TcpListener;

use crate::common::{Conn, Kind, Node, wait_until};
use crate::replication::support::fake::{SnapshotFraming, await_psync, full_resync, take_snapshot_with};
use crate::replication::support::{in_parallel, wait_link_up};

const MIB: usize = 1 << 20;
const FRAMES: &str = "capa basalt-frames";
const PIECES: &str = "capa basalt-frames capa basalt-pieces";

/// Commands that each add an element to the key `large`. `N` is its number, and `TEXT` is a JSON string.
const APPEND: &str = "APPEND large TEXT";
const HSET: &str = "HSET large N TEXT";
const JSON: &str = "JSON.ARRAPPEND large $ TEXT";

/// Starts a node whose only value has about `bytes` bytes.
fn primary_with(command: &str, bytes: usize) -> Node {
    const ELEMENT_BYTES: usize = 64 << 10;
    let node = Node::start(Kind::Basalt(1), &[("repl-diskless-sync-delay", "0")]);
    let mut conn = node.conn();
    if command == JSON {
        conn.ok("JSON.SET large $ []");
    }
    for n in 0..bytes / ELEMENT_BYTES {
        let (number, text) = (n.to_string(), format!("\"{}\"", format!("{n:08}").repeat(ELEMENT_BYTES / 8)));
        let word = |word| match word {
            "N" => &number[..],
            "TEXT" => &text,
            word => word,
        };
        assert!(!conn.argv(&command.split(' ').map(word).collect::<Vec<_>>()).is_error());
    }
    conn.ok("PEXPIREAT large 4102444800123");
    node
}

fn assert_same(primary: &Node, replica: &Node) {
    for line in ["DEBUG DIGEST", "PEXPIRETIME large"] {
        assert_eq!(replica.conn().ok(line), primary.conn().ok(line));
    }
}

#[test]
fn a_large_value_is_sent_and_loaded_without_a_second_copy() {
    const BYTES: usize = 96 * MIB;
    let peak = |node: &Node| node.server().peak_rss() as usize;
    in_parallel(vec![APPEND, HSET], |command| {
        let mut primary = primary_with(command, BYTES);
        // A restart forgets the peak of building the value.
        primary.conn().ok("SAVE");
        primary.kill();
        primary.restart();
        wait_until("the file is loaded", || primary.info().number("loading") == 0);
        // Without a diskless sync, the snapshot is plain RDB. It then passes through a spool on both sides.
        for (diskless, load) in [("yes", "swapdb"), ("no", "disabled")] {
            primary.set("repl-diskless-sync", diskless);
            let replica = Node::start(Kind::Basalt(2), &[("repl-diskless-load", load)]);
            let bound = peak(&replica) + 2 * BYTES - BYTES / 8;
            replica.conn().ok("SET old 1");
            replica.replicate(primary.port);
            wait_link_up(&replica);
            let peaks = [peak(&primary), peak(&replica)];
            assert!(peaks.iter().all(|peak| *peak < bound), "diskless {diskless}: {peaks:?}, not below {bound}");
            assert_same(&primary, &replica);
        }
    });
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Damage,
    LostLink,
    Abort,
}

/// Makes `replica` follow a new fake primary. Returns the link after its PSYNC.
fn accept_link(replica: &Node) -> Conn {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    replica.replicate(listener.local_addr().unwrap().port());
    let mut link = Conn::over(listener.accept().unwrap().0).unwrap();
    await_psync(&mut link).unwrap();
    link
}

#[test]
fn a_fault_within_a_large_record_keeps_the_old_data_and_frees_the_new() {
    in_parallel(vec![(APPEND, PIECES), (APPEND, ""), (HSET, ""), (JSON, "")], |(command, options)| {
        let primary = primary_with(command, 8 * MIB);
        let answer = full_resync(0, SnapshotFraming::EofMark, &take_snapshot_with(primary.port, options).unwrap(), b"");
        let (most, rest) = answer.split_at(answer.len() / 8 * 7);
        let replica = Node::start(Kind::Basalt(2), &[("repl-diskless-load", "swapdb")]);
        replica.conn().ok("SET old 1");
        let used = || replica.info().number("used_memory") as usize;
        let before = used();
        for fault in [Fault::Damage, Fault::LostLink, Fault::Abort] {
            let mut link = accept_link(&replica);
            link.send_raw(most).unwrap();
            wait_until("most of the value is loaded", || used() > before + 6 * MIB);
            match fault {
                // The replica may hang up before it has read everything.
                Fault::Damage => drop(link.send_raw(&[&[rest[0] ^ 1], &rest[1..]].concat())),
                Fault::LostLink => link.finish_writing(),
                Fault::Abort => replica.promote(),
            }
            wait_until(&format!("the value is freed: {fault:?}"), || used() < before + 3 * MIB);
            replica.promote();
            assert_eq!(replica.conn().ok("EXISTS old large large").int(), 1, "{fault:?}");
        }
        let mut link = accept_link(&replica);
        link.send_raw(&answer).unwrap();
        wait_link_up(&replica);
        assert_same(&primary, &replica);
    });
}

#[test]
fn a_replica_that_announces_no_pieces_gets_a_string_as_one_record() {
    let primary = primary_with(APPEND, 5 * MIB);
    // The last frame ends with the number of records.
    let records =
        |options| u64::from_le_bytes(*take_snapshot_with(primary.port, options).unwrap().last_chunk().unwrap());
    assert_eq!((records(FRAMES), records(PIECES)), (1, 81));
}
