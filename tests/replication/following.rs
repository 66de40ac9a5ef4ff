//! How a replica applies its primary's stream: in order, including anything that the primary accepted, however large.
//! It stops at a command that it cannot or must not apply.

use crate::common::conn::{encode, encode_into};
use crate::common::{Conn, Kind, Node, Reply, shard_of, wait_until};
use crate::replication::support::fake::{
    Answer, FakePrimary, SnapshotFraming, await_psync, full_resync, take_snapshot,
};
use crate::replication::support::{in_parallel, wait_link_up, wait_synced};
use std::net::TcpListener;
use std::time::Duration;

/// Client limits that are lower than what the primary accepts.
const LOW_LIMITS: &[(&str, &str)] = &[("client-query-buffer-limit", "1mb"), ("proto-max-bulk-len", "1mb")];

/// Returns the first numbered key with this name that `shard` owns on a node with two shards.
fn key_of(shard: usize, name: &str) -> String {
    let mut names = (0..).map(|i| format!("{name}:{i}"));
    names.find(|key| shard_of(key.as_bytes(), 2) == shard).expect("some key is there")
}

fn send_block(conn: &mut Conn, commands: &[Vec<&[u8]>]) {
    let mut bytes = encode(&["MULTI"]);
    commands.iter().for_each(|command| encode_into(&mut bytes, command));
    encode_into(&mut bytes, &["EXEC"]);
    conn.send_raw(&bytes).expect("sending");
    (0..commands.len() + 1).for_each(|_| assert!(!conn.read().expect("a reply").is_error()));
    let all = conn.read().expect("a reply").items();
    assert!(all.iter().all(|reply| !reply.is_error()), "{all:?}");
}

/// A replica accepts everything that its primary accepted: large values, blocks, values built by commands, and
/// snapshots of them.
#[test]
fn client_limits_do_not_apply_to_the_primary() {
    let kinds = vec![(Kind::Redis, Kind::Basalt(2)), (Kind::Basalt(2), Kind::Basalt(2))];
    in_parallel(kinds, |&(primary, replica)| {
        let primary = Node::start(primary, &[("repl-backlog-size", "50mb")]);
        let replica = Node::start(replica, LOW_LIMITS);
        let (large, part) = (vec![b'v'; 1_500_000], vec![b'p'; 50_000]);
        let mut writer = primary.conn();
        writer.argv(&[&b"SET"[..], b"in the snapshot", &large]);
        replica.replicate(primary.port);
        wait_link_up(&replica);
        writer.argv(&[&b"SET"[..], b"alone", &large]);
        let keys = [key_of(0, "a"), key_of(1, "b")];
        for key in &keys {
            writer.argv(&[&b"SET"[..], key.as_bytes(), &large[..900_000]]);
            writer.argv(&[&b"APPEND"[..], key.as_bytes(), &large[..900_000]]);
        }
        writer.argv(&[&b"MSET"[..], keys[0].as_bytes(), &large, keys[1].as_bytes(), &large]);
        let of_one: Vec<Vec<&[u8]>> = vec![vec![b"APPEND", b"block", &part]; 40];
        send_block(&mut writer, &of_one);
        let one_of = |i: usize| vec![&b"APPEND"[..], keys[i % 2].as_bytes(), &part];
        send_block(&mut writer, &(0..40).map(one_of).collect::<Vec<_>>());
        send_block(&mut writer, &[vec![b"SET", keys[0].as_bytes(), &large], vec![b"SET", keys[1].as_bytes(), &large]]);
        wait_synced(&primary, &[&replica]);
        let info = primary.info();
        assert_eq!((info.number("sync_full"), info.number("sync_partial_ok")), (1, 0), "the link was never lost");
    });
}

/// Commands that wait on their shard are not overtaken by later ones. They wait here because the shard cannot send its
/// keyspace events to another shard.
#[test]
fn blocks_do_not_overtake_commands() {
    let primary = Node::start(Kind::Basalt(2), &[]);
    let port = crate::common::free_port();
    let base = port + 1;
    let directives = [
        ("core-endpoints", "yes"),
        ("core-port-base", &*base.to_string()),
        ("notify-keyspace-events", "KEA"),
        ("replica-read-only", "no"),
    ];
    let replica = Node::start_on(port, Kind::Basalt(2), &directives);
    if !replica.is_basalt() {
        crate::common::skip("a redis-server has no shards");
        return;
    }
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let mut subscriber = Conn::open(base + 1);
    subscriber.cmd("PSUBSCRIBE __key*");
    let mut sleeper = Conn::open(base + 1);
    sleeper.send(&["DEBUG", "SLEEP", "2"]).expect("sending");
    // Write until the queue to the sleeping shard is full, which blocks this client. It holds a few thousand messages.
    let (mut writer, local) = (Conn::open(base), key_of(0, "local"));
    writer.set_timeout(Duration::from_millis(100));
    let is_answered = |_: &i32| writer.send(&["SET", &local, "1"]).is_ok() && writer.read().is_ok();
    (0..4000).take_while(is_answered).for_each(drop);
    let (mut client, list) = (primary.conn(), key_of(0, "list"));
    let mut bytes = Vec::new();
    for i in 0..20 {
        encode_into(&mut bytes, &["RPUSH", &list, &i.to_string()]);
        encode_into(&mut bytes, &["MULTI"]);
        encode_into(&mut bytes, &["RPUSH", &list, "a"]);
        encode_into(&mut bytes, &["RPUSH", &list, "b"]);
        encode_into(&mut bytes, &["EXEC"]);
        client.send_raw(&bytes).expect("sending");
        bytes.clear();
        (0..5).for_each(|_| drop(client.read().expect("a reply")));
    }
    sleeper.read().expect("a reply");
    let offset = primary.info().offset();
    wait_until("the replica has it all", || replica.info().offset() >= offset);
    let read = format!("LRANGE {list} 0 -1");
    assert_eq!(replica.conn().cmd(&read), client.cmd(&read));
}

/// Nothing is executed after a command that a replica cannot apply. The link closes, the node logs the reason, and it
/// can still be promoted.
#[test]
fn a_stream_ends_where_it_cannot_be_followed() {
    let empty = take_snapshot(Node::start(Kind::Redis, &[]).port).expect("a snapshot of a redis-server");
    let cases: Vec<(&str, &str)> = vec![
        ("TS.DEL s", "'TS.DEL'"),
        ("REPLICAOF 127.0.0.1 1", "'replicaof'"),
        ("QUIT", "'quit'"),
        ("SHUTDOWN NOSAVE", "'shutdown'"),
        ("BLPOP nothing 0", "'blpop'"),
        // These have succeeded on the primary.
        ("INCR text", "'incr'"),
        ("RPUSH text a", "'rpush'"),
        ("SORT text BY w* STORE sorted", "'sort'"),
        ("MSETNX one", "'MSETNX'"),
    ];
    let replica = Node::start(Kind::Basalt(2), &[]);
    if !replica.is_basalt() {
        crate::common::skip("a redis-server continues the stream");
        return;
    }
    // Even a writable replica does not skip an unknown option.
    let options =
        [("SET text x IFNEWER 1", "'set'"), ("XADD s UNIQUE 1-1 f v", "'xadd'"), ("BITOP NAND a b c", "'bitop'")];
    let cases = cases.into_iter().map(|case| ("yes", case)).chain(options.map(|case| ("no", case)));
    for (read_only, (line, name)) in cases {
        replica.set("replica-read-only", read_only);
        let words: Vec<&str> = line.split(' ').collect();
        let stream = [encode(&["SET", "text", "abc"]), encode(&words)].concat();
        let snapshot = full_resync(1000, SnapshotFraming::Length, &empty, &stream);
        let fake = FakePrimary::start(move |_, _| Answer { bytes: snapshot.clone(), hang_up: false });
        replica.replicate(fake.port);
        wait_until(&format!("the link ends: {line}"), || fake.ended() > 0);
        wait_until(&format!("INFO says why: {line}"), || replica.info().has("master_link_refused"));
        let info = replica.info();
        assert!(info.text("master_link_refused").contains(name), "{line}: {}", info.text("master_link_refused"));
        assert!(!info.link_up());
        assert!(replica.log().contains(&format!("command {name}")), "{line}: the log names it");
        replica.promote();
        let mut conn = replica.conn();
        assert_eq!(conn.cmd("GET text").text_or_nil(), "abc", "{line}: earlier commands are applied");
        conn.ok("SET text def");
    }
}

/// A read on a replica sees the writes that the primary has already sent.
#[test]
fn a_read_waits_for_the_writes_that_came_before_it() {
    const TRIES: usize = 300;
    in_parallel(vec![Kind::Basalt(1), Kind::Basalt(3)], |&kind| {
        let empty = take_snapshot(Node::start(Kind::Basalt(1), &[]).port).expect("an empty snapshot");
        let replica = Node::start(kind, &[]);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        replica.replicate(listener.local_addr().expect("a bound listener").port());
        let mut link = Conn::over(listener.accept().expect("the replica").0).expect("a connection");
        await_psync(&mut link).expect("a handshake");
        link.send_raw(&full_resync(0, SnapshotFraming::Length, &empty, b"")).expect("sending");
        wait_link_up(&replica);
        let mut reader = replica.conn();
        let mut late = 0;
        for i in 0..TRIES {
            let (key, value) = (format!("k:{}", i % 7), i.to_string());
            link.send_raw(&encode(&["SET", &key, &value])).expect("sending");
            let found = reader.cmd(&format!("GET {key}"));
            late += usize::from(found != Reply::Bulk(value.into_bytes()));
        }
        // Only a shard that is busy with other reads does not wait.
        assert!(late < TRIES / 20, "{late} of {TRIES} reads missed an earlier write");
    });
}

/// Load balancers and Sentinels act on a single answer.
#[test]
fn a_replica_that_changes_its_primary_never_reports_itself_as_one() {
    let replica = Node::start(Kind::Basalt(2), &[]);
    let ports = [crate::common::free_port(), crate::common::free_port()];
    replica.replicate(ports[1]);
    let (mut changer, mut watcher) = (replica.conn(), replica.conn());
    let mut role = || watcher.argv(&["ROLE"]).items()[0].text();
    wait_until("it is a replica", || role() == "slave");
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for port in ports.iter().cycle().take(100) {
                assert!(!changer.argv(&["REPLICAOF", "127.0.0.1", &port.to_string()]).is_error());
            }
        });
        while !changes.is_finished() {
            assert_eq!(role(), "slave");
        }
    });
    changer.argv(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(role(), "master");
}
