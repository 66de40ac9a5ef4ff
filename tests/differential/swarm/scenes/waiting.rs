//! Clients that wait for a key, watch it or track it while its slot moves, and clients that read their pushes late.

use std::collections::BTreeSet;

use super::{Scene, Twins};
use crate::common::{Conn, Reply, Rng, wait_up_to};
use crate::differential::swarm::nodes::PATIENCE;
use crate::differential::swarm::plan::Plan;

const CLIENTS: usize = 8;

pub(super) const MOVED_KEYS: Scene = Scene {
    name: "moved-keys",
    plan: |seed| Plan::plain(seed, &[4]),
    paths: &[
        "a client changes its shard",
        "a command meets a woken move",
        "a key moves with its blocked clients",
        "a key moves with its tracking readers",
        "slots change their shard",
    ],
    min_plays: 20,
    play: move_awaited_keys,
};

pub(super) const SLOW_READERS: Scene = Scene {
    name: "slow-readers",
    plan: |seed| Plan { thresholds: "OUTPUT_PAUSE_BYTES=32768 BLOCK_BYTES=4000".to_owned(), ..Plan::plain(seed, &[2]) },
    paths: &["a slow reader misses invalidations", "output waits in blocks", "pushed messages form a backlog"],
    min_plays: 4,
    play: read_late,
};

/// A Unix socket has a small buffer, so output soon waits in the node.
fn connect(twins: &Twins, lines: &str) -> Conn {
    let mut conn = Conn::open_unix(&twins.nodes.primary().dir.path().join("server.sock")).expect("a node");
    conn.set_timeout(PATIENCE);
    lines.split(';').for_each(|line| _ = conn.ok(line));
    conn
}

fn track(twins: &Twins, keys: &[String]) -> Conn {
    connect(twins, &format!("HELLO 3;CLIENT TRACKING ON;MGET {}", keys.join(" ")))
}

fn assert_invalidated(reader: &mut Conn, keys: &[String]) {
    let mut stale: BTreeSet<&String> = keys.iter().collect();
    while !stale.is_empty() {
        let push = reader.read().unwrap_or_else(|error| panic!("{} keys are not invalidated: {error}", stale.len()));
        match &push.items()[1] {
            Reply::Null => stale.clear(),
            names => names.items().iter().for_each(|name| _ = stale.remove(&name.text())),
        }
    }
}

fn move_awaited_keys(twins: &mut Twins, rng: &mut Rng) {
    let node = twins.nodes.primary();
    let keys: Vec<String> = (0..CLIENTS).map(|_| rng.next().to_string()).collect();
    let mut reader = track(twins, &keys);
    let watch = |key: &String| connect(twins, &format!("WATCH {key}:watched;MULTI;PING"));
    let mut watchers: Vec<Conn> = keys.iter().map(watch).collect();
    let mut movers: Vec<Conn> = keys.iter().map(|_| connect(twins, "PING")).collect();
    for (mover, key) in movers.iter_mut().zip(&keys) {
        mover.send(&["BLMOVE", key, &format!("{key}:done"), "LEFT", "LEFT", "0"]).expect("the node reads");
    }
    wait_up_to(PATIENCE, "the clients block", || node.info().number("blocked_clients") == CLIENTS as i64);
    // A third of the watched keys change before the move, a third after it, and a third never.
    keys.iter().step_by(3).for_each(|key| _ = twins.ask(&format!("INCR {key}:watched")));
    keys.iter().for_each(|key| _ = twins.ask(&format!("SET {key}:expiring 1 PX 20")));
    twins.move_slots(rng);
    twins.ask("DEBUG SHUFFLE-CLIENTS");
    keys.iter().skip(1).step_by(3).for_each(|key| _ = twins.ask(&format!("INCR {key}:watched")));
    let mut pusher = connect(twins, "PING");
    for (index, key) in keys.iter().enumerate() {
        assert_eq!(watchers[index].ok("EXEC").is_nil(), index % 3 != 2, "whether WATCH {index} has failed");
        pusher.send_raw(format!("RPUSH {key} job\r\nLPOP {key}:done\r\n").as_bytes()).expect("the node reads");
        assert_eq!(pusher.read().expect("a reply"), Reply::Int(1));
        assert_eq!(pusher.read().expect("a reply").text_or_nil(), "job", "a command has overtaken a woken move");
        assert_eq!(movers[index].read().expect("a blocked client is served").text(), "job");
        pusher.ok(&format!("DEL {key}:watched"));
    }
    assert_invalidated(&mut reader, &keys);
    node.ok("CONFIG SET hz 100");
    wait_up_to(PATIENCE, "moved keys expire", || pusher.ok("DBSIZE").int() == 0);
}

fn read_late(twins: &mut Twins, rng: &mut Rng) {
    let keys: Vec<String> = (0..1000).map(|_| format!("{:0800}", rng.next())).collect();
    let mut reader = track(twins, &keys);
    twins.run_lines(&keys.iter().map(|key| format!("INCR {key};")).collect::<String>());
    assert_invalidated(&mut reader, &keys);
    // Tracking must work again afterwards.
    reader.send(&["GET", "last"]).expect("the node reads");
    while matches!(reader.read().expect("a reply"), Reply::Push(_)) {}
    twins.run_lines("INCR last");
    assert_invalidated(&mut reader, &["last".to_owned()]);

    let subscribers = [(); 3].map(|()| connect(twins, "SUBSCRIBE news"));
    let messages: Vec<String> =
        (0..400).map(|n| format!("{n:09}.").repeat(rng.pick(&[1, 10, 10, 50, 300, 2000]))).collect();
    messages.iter().for_each(|message| _ = twins.ask(&format!("PUBLISH news {message}")));
    for mut subscriber in subscribers {
        for (index, message) in messages.iter().enumerate() {
            assert!(subscriber.read().expect("a message").items()[2].text() == *message, "message {index} is wrong");
        }
    }
}
