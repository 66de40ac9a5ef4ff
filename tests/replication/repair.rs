//! A node that returns needs no full sync: it resumes after an absence, and is repaired after it has diverged.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::Kind::{Basalt, Redis};
use crate::common::link::{Direction, Ending, Link};
use crate::common::{Node, wait_until};
use crate::replication::support::{Load, Mix, expect_replies, in_parallel, wait_link_up, wait_synced};

/// The keys that no test changes.
const KEYS: i64 = 5000;
const LOGS: [(&str, &str); 2] = [("appendonly", "yes"), ("appendfsync", "always")];

fn run(node: &Node, lines: &str) {
    let mut conn = node.conn();
    lines.split(';').for_each(|line| drop(conn.ok(line)));
}

fn fill(node: &Node, prefix: &str, keys: usize, value: &str) {
    let script = "for i = 1, tonumber(ARGV[2]) do redis.call('SET', ARGV[1] .. i, ARGV[3]) end";
    assert!(node.conn().argv(&["EVAL", script, "0", prefix, &keys.to_string(), value]).is_nil());
}

fn write_mib(node: &Node, count: usize) {
    (0..count * 8).for_each(|_| fill(node, "large", 8, &"v".repeat(16 << 10)));
}

/// Returns the numbers of full syncs and of repairs that a node has sent.
fn syncs(node: &Node) -> (i64, i64) {
    let info = node.info();
    (info.number("sync_full"), info.number("sync_repair"))
}

fn follow(replica: &Node, primary: &Node) {
    replica.replicate(primary.port);
    wait_synced(primary, &[replica]);
}

fn in_sync(directives: &[(&str, &str)]) -> (Node, Node) {
    let (old, new) = (Node::start(Basalt(2), directives), Node::start(Basalt(3), directives));
    fill(&old, "{kept}", KEYS as usize, "v");
    run(&old, "MSET a 0 b 0 c 0 d 0;RPUSH list 2 1");
    follow(&new, &old);
    (old, new)
}

/// Returns a primary and its promoted replica, which have both written since.
fn diverged(directives: &[(&str, &str)]) -> (Node, Node) {
    let (old, new) = in_sync(directives);
    new.promote();
    run(&old, "MSET a old lost old;DEL b");
    run(&new, "MSET c new added new;DEL d");
    (old, new)
}

#[test]
fn a_replica_resumes_after_an_absence_longer_than_the_backlog() {
    in_parallel(vec![(Basalt(1), false), (Basalt(1), true), (Redis, false)], |&(kind, restarts)| {
        let primary = Node::start(Basalt(1), &[("client-output-buffer-limit", "replica 2mb 0 0")]);
        run(&primary, "DEBUG POPULATE 200 key 50000");
        let link = Link::to(primary.port);
        let mut replica = Node::start(kind, &[("replicaof", &format!("127.0.0.1 {}", link.port)), ("save", "3600 1")]);
        wait_link_up(&replica);
        run(&primary, "SET a 1;WAIT 1 0");
        link.stall(true);
        write_mib(&primary, 2);
        link.refuse(true);
        link.cut(Ending::Reset);
        write_mib(&primary, 3);
        assert!(primary.info().number("mem_not_counted_for_evict") > 3 << 20);
        if restarts {
            replica.stop();
            replica.restart();
        }
        link.stall(false);
        link.refuse(false);
        wait_synced(&primary, &[&replica]);
        assert_eq!(syncs(&primary), (1, 0));
        wait_until("the backlog shrinks", || primary.info().number("repl_backlog_histlen") < 2 << 20);
    });
}

fn write_all_kinds(old: &Node, new: &Node) {
    for (node, name, db) in [(old, "old", 1), (new, "new", 2)] {
        let key = |number: i64| format!("{{kept}}{}", number * 10 + db);
        run(node, &format!("MOVE {} {db};COPY a {name} DB 3;SORT list STORE sorted:{name}", key(1)));
        run(node, &format!("PEXPIRE {} 1;EXPIRE {} 1000;HSETEX {name} EX 1000 FIELDS 1 f v", key(2), key(3)));
        run(node, &format!("SET bull:{name}:1 v;SETRANGE long:{name} 300000 v"));
        run(node, &(0..5000).fold(format!("SADD set:{name}"), |line, number| format!("{line} m{number}")));
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
        assert_eq!(node.conn().argv(&["FUNCTION", "LOAD", &code]).text(), name);
    }
}

#[test]
fn only_the_keys_that_differ_are_sent() {
    let (old, new) = diverged(&[]);
    let below = Node::start(Basalt(1), &[]);
    follow(&below, &old);
    write_all_kinds(&old, &new);
    follow(&old, &new);
    assert_eq!(syncs(&new), (0, 1));
    assert!(new.info().number("sync_repair_keys") < 30 && !old.log().contains("Flushing old data"));
    assert_eq!(old.conn().ok("FUNCTION DUMP").bytes(), new.conn().ok("FUNCTION DUMP").bytes());
    run(&new, "INCR a");
    wait_synced(&new, &[&old, &below]);
}

#[test]
fn random_writes_on_both_sides_are_repaired_under_load() {
    let (mut old, mut new) = in_sync(&[]);
    run(&old, "CONFIG RESETSTAT");
    for round in 0..4 {
        let lost = Load::start(old.port, round, Mix::KEEPING);
        lost.wait_for(300);
        new.promote();
        let load = Load::start(new.port, 10 + round, Mix::KEEPING);
        lost.wait_for(600);
        lost.stop();
        old.replicate(new.port);
        wait_link_up(&old);
        load.wait_for(100);
        load.stop();
        wait_synced(&new, &[&old]);
        assert_eq!(syncs(&new), (0, 1 + round as i64 / 2), "{}", new.log());
        std::mem::swap(&mut old, &mut new);
    }
}

#[test]
fn a_replica_that_was_ahead_and_a_primary_that_missed_two_failovers_are_repaired() {
    let (first, second) = in_sync(&[]);
    let [ahead, third] = [(); 2].map(|()| Node::start(Basalt(1), &[]));
    follow(&ahead, &first);
    follow(&third, &second);
    for (node, line) in [(&second, "INCR b"), (&third, "INCR c")] {
        node.promote();
        run(node, line);
        if node.port != third.port {
            wait_synced(node, &[&third]);
        }
    }
    run(&first, "INCR a");
    wait_synced(&first, &[&ahead]);
    [&ahead, &first].into_iter().for_each(|node| follow(node, &third));
    assert_eq!(syncs(&third), (0, 2));
}

#[test]
fn a_full_sync_follows_when_the_backlogs_do_not_name_every_change() {
    let overflow = "CONFIG SET repl-backlog-size 16384;MSET x LONGLONGLONG y LONGLONGLONG";
    let either = ["FLUSHDB", "SWAPDB 0 1", "SET LONG 1", overflow, "DEBUG POPULATE 3", "CONFIG SET repl-repair no"];
    let (old, new) = in_sync(&[]);
    let cases = either.into_iter().flat_map(|line| [(&old, line), (&new, line)]);
    for (node, lines) in cases.chain([(&new, "CONFIG SET replica-read-only no")]) {
        new.promote();
        run(&new, "INCR own");
        run(&old, "INCR counter;CONFIG RESETSTAT");
        run(
            node,
            &lines.replace("LONG", &"x".repeat(20_000)).replace("POPULATE 3", &format!("POPULATE 3 {}", node.port)),
        );
        if lines == overflow {
            wait_until("the backlog is trimmed", || node.info().number("repl_backlog_histlen") < 100_000);
        }
        follow(&new, &old);
        assert_eq!(syncs(&old).0, 1, "{lines}");
        run(node, "CONFIG SET repl-backlog-size 1mb repl-repair yes");
    }
}

#[test]
fn a_former_writable_replica_repairs_no_other_node() {
    let (old, new) = in_sync(&[]);
    run(&new, "CONFIG SET replica-read-only no;SET a local;REPLICAOF NO ONE;CONFIG SET replica-read-only yes");
    run(&old, "INCR b");
    old.replicate(new.port);
    wait_link_up(&old);
    assert_eq!((old.conn().ok("GET a").text(), syncs(&new)), ("local".into(), (1, 0)));
}

/// Detaches a replica, lets it write, and attaches it to `primary`.
fn diverge_and_return(replica: &Node, primary: &Node) {
    run(replica, "REPLICAOF NO ONE;INCR other");
    replica.replicate(primary.port);
    wait_link_up(replica);
}

#[test]
fn only_files_without_local_writes_are_repaired() {
    let saves = ("save", "3600 1");
    let cases = vec![
        (Basalt(1), saves, true),
        (Basalt(1), saves, false),
        (Basalt(1), LOGS[0], true),
        (Basalt(1), LOGS[0], false),
        (Redis, saves, true),
    ];
    in_parallel(cases, |&(kind, files, writes)| {
        let primary = Node::start(Basalt(1), &[]);
        let mut replica = Node::start(kind, &[files, ("replicaof", &format!("127.0.0.1 {}", primary.port))]);
        run(&primary, "SET a primary");
        wait_synced(&primary, &[&replica]);
        if writes {
            run(&replica, "CONFIG SET replica-read-only no;SET a local;CONFIG SET replica-read-only yes");
        }
        if files != saves {
            let fields = ["aof_rewrite_scheduled", "aof_rewrite_in_progress"];
            let is_idle = || fields.iter().all(|field| replica.info().number(field) == 0);
            wait_until("the first rewrite ends", is_idle);
            run(&replica, "BGREWRITEAOF");
            wait_until("the second rewrite ends", is_idle);
        }
        for _ in 0..2 {
            replica.stop();
            replica.kind = Basalt(1);
            replica.restart();
            wait_link_up(&replica);
        }
        assert_eq!(syncs(&primary), (1, 0));
        diverge_and_return(&replica, &primary);
        assert_eq!(replica.conn().ok("GET a").text(), "primary");
        diverge_and_return(&replica, &primary);
        assert_eq!(syncs(&primary), if writes { (2, 1) } else { (1, 2) });
    });
}

#[test]
fn a_primary_that_starts_from_an_older_file_sends_repairs() {
    let mut primary = Node::start(Redis, &[("save", "3600 1")]);
    run(&primary, "SET a primary");
    // Only a primary that has had a replica saves its position.
    follow(&Node::start(Basalt(1), &[]), &primary);
    primary.stop();
    primary.kind = Basalt(1);
    primary.restart();
    let replica = Node::start(Basalt(1), &[]);
    follow(&replica, &primary);
    diverge_and_return(&replica, &primary);
    assert_eq!(syncs(&primary), (1, 1));
}

#[test]
fn a_copy_of_a_writable_replica_is_not_repaired() {
    let (primary, writable) = in_sync(&[]);
    run(&writable, "CONFIG SET replica-read-only no;SET a local");
    let below = Node::start(Basalt(1), &[]);
    follow(&below, &writable);
    diverge_and_return(&below, &primary);
    assert_eq!(below.conn().ok("GET a").text(), "0");
}

#[test]
fn a_cut_off_primary_that_has_outwritten_its_backlog_is_repaired() {
    in_parallel(vec![false, true], |&notices| {
        let [old, new] = [(); 2].map(|()| Node::start(Basalt(1), &[("repl-compression", "yes")]));
        run(&old, "DEBUG POPULATE 200 key 50000");
        let link = Link::to(old.port);
        new.replicate(link.port);
        wait_link_up(&new);
        run(&old, "SET a 1;WAIT 1 0");
        link.stall(true);
        new.promote();
        if notices {
            link.cut(Ending::Reset);
        }
        run(&old, "SET lost 1");
        [&old, &new].into_iter().for_each(|node| write_mib(node, 3));
        follow(&old, &new);
        assert_eq!(syncs(&new), (0, 1));
    });
}

#[test]
fn a_shutdown_during_a_repair_saves_the_data() {
    let (mut old, new) = diverged(&[("save", "3600 1000000")]);
    // The repair ends while the final snapshot is being written.
    run(&old, "CONFIG SET key-load-delay 50000 rdb-key-save-delay 100");
    old.replicate(new.port);
    wait_until("the keys arrive", || old.log().contains("Loading DB in memory"));
    old.stop();
    old.restart();
    wait_until("the file is loaded", || !old.conn().cmd("DBSIZE").is_error());
    assert_eq!(old.conn().ok("DBSIZE").int(), KEYS + 5);
    follow(&old, &new);
}

#[test]
fn clients_see_the_old_data_or_the_new_and_learn_of_the_change() {
    let (old, new) = diverged(&[]);
    // The list of these keys takes several sends, and their installation several steps.
    fill(&old, "{only}:on:the:old:", 8000, "v");
    run(&new, "XADD events 1-1 f v");
    let link = Link::to(new.port);
    link.stall(true);
    old.replicate(link.port);
    let [mut watcher, mut cache, mut blocked, mut reader] = [(); 4].map(|()| old.conn());
    watcher.ok("WATCH a");
    ["HELLO 3", "CLIENT TRACKING ON", "GET a"].into_iter().for_each(|line| drop(cache.ok(line)));
    blocked.send(&["XREAD", "BLOCK", "0", "STREAMS", "events", "0"]).unwrap();
    let views = ["MGET a b c d lost added", "DBSIZE"]
        .map(|line| (line, [&old, &new].map(|node| format!("{:?}", node.conn().ok(line)))));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            link.stall(false);
            wait_link_up(&old);
            is_done.store(true, Ordering::Relaxed);
        });
        wait_until("the repair is over", || {
            for (line, allowed) in views.iter().cycle().take(500) {
                let seen = format!("{:?}", reader.cmd(line));
                assert!(allowed.contains(&seen) || seen.contains("LOADING"), "{seen}");
            }
            is_done.load(Ordering::Relaxed)
        });
    });
    watcher.ok("MULTI");
    assert!(watcher.cmd("EXEC").is_nil());
    assert!(format!("{:?}", cache.read().unwrap()).contains("invalidate"));
    assert!(format!("{:?}", blocked.read().unwrap()).contains("1-1"));
    assert_eq!(syncs(&new), (0, 1));
}

#[test]
fn a_killed_primary_is_repaired_from_its_append_only_file_and_the_file_follows() {
    let (mut old, new) = diverged(&LOGS);
    for repairs in [1, 2] {
        old.kill();
        old.restart();
        wait_until("the file is loaded", || !old.conn().cmd("INCR restarts").is_error());
        follow(&old, &new);
        assert_eq!(syncs(&new), (0, repairs));
        run(&new, "INCR a;WAITAOF 0 1 0");
    }
}

#[test]
fn a_link_may_break_anywhere_in_a_repair() {
    let (primary, node) = in_sync(&[]);
    let link = Link::to(primary.port);
    for direction in [Direction::Up, Direction::Down] {
        for bytes in (1..).step_by(47) {
            node.promote();
            run(&node, "INCRBY a 5;SET lost 1");
            run(&primary, "INCR b");
            let cuts = link.cuts();
            link.limit(direction, bytes);
            node.replicate(link.port);
            wait_until("the attempt is over", || link.cuts() > cuts || node.info().link_up());
            let was_cut = link.cuts() > cuts;
            wait_until("the node is promoted", || !node.conn().cmd("REPLICAOF NO ONE").is_error());
            let state = node.conn().ok("MGET a lost").items();
            assert_eq!(state[0].text() == "0", state[1].is_nil(), "a mixture after {bytes} bytes");
            node.replicate(primary.port);
            wait_link_up(&node);
            expect_replies(&mut node.conn(), "EXISTS lost => :0");
            if !was_cut {
                link.limit(direction, u64::MAX / 2);
                break;
            }
        }
    }
    wait_synced(&primary, &[&node]);
    assert_eq!(syncs(&primary).0, 1);
}

#[test]
fn a_watched_replica_is_not_repaired_into_the_empty_files_of_its_primary() {
    let (mut primary, replica) = (Node::start(Basalt(1), &[]), Node::start(Basalt(1), &[]));
    follow(&replica, &primary);
    run(&primary, "SAVE;MSET a 1 b 2 c 3");
    wait_synced(&primary, &[&replica]);
    let mut sentinel = replica.conn();
    sentinel.ok("SUBSCRIBE __sentinel__:hello");
    primary.kill();
    primary.restart();
    wait_until("the replica refuses", || replica.info().has("master_sync_refused"));
    assert!(syncs(&primary).1 > 0);
    expect_replies(&mut replica.conn(), "DBSIZE => :3");
}

/// Returns a description of the keys and functions.
fn contents(node: &Node) -> String {
    wait_until("the data is loaded", || !node.conn().cmd("DBSIZE").is_error());
    format!("{:?}", ["DEBUG DIGEST", "FUNCTION LIST"].map(|line| node.conn().ok(line)))
}

#[test]
fn a_repair_is_in_the_append_only_file_without_a_rewrite() {
    let (mut old, new) = diverged(&LOGS);
    write_all_kinds(&old, &new);
    old.set("rdb-key-save-delay", "1000000");
    for _ in 0..2 {
        run(&old, "REPLICAOF NO ONE;SELECT 3;INCR discarded");
        follow(&old, &new);
        let mut conn = new.conn();
        conn.ok("INCR a");
        assert_eq!(conn.ok("WAITAOF 0 1 20000").items()[1].int(), 1);
    }
    old.kill();
    assert!(old.log().matches("AOF rewrite finished").count() == 0);
    old.write_file(&format!("{}\nreplicaof 127.0.0.1 {}\n", old.config_file(), new.port));
    old.restart();
    wait_synced(&new, &[&old]);
    assert_eq!((contents(&old), syncs(&new)), (contents(&new), (0, 2)));
}

#[test]
fn a_node_that_is_promoted_after_a_sync_keeps_its_acknowledged_writes() {
    in_parallel(vec!["yes", "no"], |repairs| {
        let (mut old, new) = diverged(&LOGS);
        run(&old, &format!("CONFIG SET rdb-key-save-delay 300 repl-repair {repairs}"));
        follow(&old, &new);
        run(&old, "REPLICAOF NO ONE;INCR acknowledged");
        let before = contents(&old);
        old.kill();
        old.restart();
        assert_eq!(contents(&old), before);
    });
}

#[test]
fn a_repair_runs_beside_a_save_and_leaves_its_cut() {
    let (old, mut new) = diverged(&[]);
    let saved = contents(&new);
    run(&new, "CONFIG SET rdb-key-save-delay 600;BGSAVE");
    write_all_kinds(&old, &new);
    follow(&old, &new);
    assert_eq!((syncs(&new), contents(&old)), ((0, 1), contents(&new)));
    wait_until("the save ends", || new.log().contains("DB saved on disk"));
    assert!(new.log().find("Repairing") < new.log().find("DB saved on disk"));
    new.kill();
    new.restart();
    assert_eq!(contents(&new), saved);
}

#[test]
fn a_crash_at_any_step_of_a_repair_leaves_the_old_data_or_the_new() {
    let steps =
        ["has diverged", "only the keys that differ", "Loading DB", "Done loading RDB", "Finished with success"];
    in_parallel(
        vec![(&LOGS[..], "PING"), (&LOGS[..1], "WAITAOF 1 0 0"), (&[("save", "3600 1")], "SAVE")],
        |&(files, persist)| {
            for step in steps {
                let (mut old, mut new) = diverged(files);
                fill(&old, "lost", 3000, "v");
                for node in [&old, &new] {
                    let mut conn = node.conn();
                    conn.ok("INCR last");
                    wait_until("the data is on disk", || !conn.cmd(persist).is_error());
                }
                let before = [&old, &new].map(contents);
                old.set("key-load-delay", "5000");
                old.replicate(new.port);
                wait_until(step, || old.log().contains(step));
                [&mut old, &mut new].into_iter().for_each(Node::kill);
                [&mut old, &mut new].into_iter().for_each(Node::restart);
                assert!(before.contains(&contents(&old)) && before[1] == contents(&new), "{step}");
            }
        },
    );
}

#[test]
fn a_repair_with_a_huge_value_waits_for_the_save_and_the_rewrite() {
    let (mut old, new) = diverged(&LOGS);
    run(&new, "CONFIG SET rdb-key-save-delay 600;BGSAVE;SETRANGE huge 70000000 v");
    follow(&old, &new);
    assert!(["too large or cold to be copied", "DB saved on disk"].iter().all(|line| new.log().contains(line)));
    run(&new, "INCR a;WAITAOF 0 1 0");
    old.kill();
    old.restart();
    assert_eq!((contents(&old), syncs(&new).0), (contents(&new), 0));
}

fn limit_files(node: &Node, bytes: &str) {
    let options = [format!("--fsize={bytes}:unlimited"), format!("--pid={}", node.server().pid())];
    assert!(std::process::Command::new("prlimit").args(options).status().unwrap().success());
}

#[test]
fn a_replica_that_can_append_but_not_rewrite_answers_ping() {
    let (primary, replica) = (Node::start(Basalt(1), &[]), Node::start(Basalt(1), &LOGS));
    run(&primary, "DEBUG POPULATE 20000");
    run(&replica, "CONFIG SET repl-diskless-load swapdb");
    limit_files(&replica, "50000");
    follow(&replica, &primary);
    wait_until("the rewrite fails", || replica.info().text("aof_last_bgrewrite_status") == "err");
    assert_eq!(replica.conn().cmd("PING").text(), "PONG");
    replica.promote();
    assert!(replica.conn().cmd("INCR a").text().starts_with("MISCONF"));
}

#[test]
fn a_promoted_node_refuses_writes_until_it_can_store_its_synced_data() {
    let (old, new) = diverged(&LOGS);
    limit_files(&old, "0");
    follow(&old, &new);
    wait_until("the rewrite fails", || old.info().text("aof_last_bgrewrite_status") == "err");
    old.promote();
    assert!(old.conn().cmd("INCR a").text().starts_with("MISCONF"));
    limit_files(&old, "unlimited");
    wait_until("writes resume", || !old.conn().cmd("INCR a").is_error());
}

#[test]
fn the_disk_position_of_the_old_history_confirms_no_write() {
    let (old, new) = diverged(&LOGS);
    fill(&old, "lost", 100, "v");
    // The link reads that position while the keys load.
    old.set("key-load-delay", "100000");
    follow(&old, &new);
    old.pause();
    let mut conn = new.conn();
    conn.ok("INCR a");
    assert_eq!(conn.ok("WAITAOF 0 1 100").items()[1].int(), 0);
}
