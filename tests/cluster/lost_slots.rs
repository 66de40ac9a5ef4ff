//! Tests of key removal for slots that a node loses or flushes.

use crate::cluster::failover::wait_for_promotion;
use crate::cluster::migration::{await_state, begin, restart, stored_keys, tagged_keys};
use crate::cluster::support::{Cluster, cluster_info, line_of, start_node};
use crate::common::copying_tool::CopyingTool;
use crate::common::{Conn, Kind, Reply, info_number, slot_of, wait_until};

/// More keys than one removal step handles.
const KEYS: usize = 5000;

/// Fills slot 3300.
fn fill(conn: &mut Conn) {
    conn.ok(&(0..KEYS).fold("MSET".to_owned(), |line, n| line + &format!(" {{b}}{n} 1")));
}

/// Makes primary `winner` take slot 3300 without the other primary's consent.
fn seize(cluster: &Cluster, winner: usize) {
    let (mut conn, mut loser) = (cluster.nodes[winner].conn(), cluster.nodes[1 - winner].conn());
    conn.ok(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.ids[1 - winner]));
    conn.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", cluster.ids[winner]));
    wait_until("the loser redirects", || loser.cmd("GET b").is_error());
}

#[test]
fn a_lost_slots_keys_are_removed_but_not_those_written_after_its_return() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[Kind::Basalt(1)], &[]);
    let (mut conn, mut tracker) = (cluster.nodes[0].conn(), cluster.nodes[0].conn());
    let wait_for_keys = |keys: usize| {
        for node in [&cluster.nodes[0], &cluster.nodes[2]] {
            let counts = || [stored_keys(&node.conn().ok("INFO keyspace")), node.conn().ok("DBSIZE").int()];
            wait_until("a node has the expected number of keys", || counts() == [keys as i64; 2]);
        }
    };
    conn.ok("SET f stays");
    fill(&mut conn);
    wait_for_keys(KEYS + 1);
    for line in ["HELLO 3", "CLIENT TRACKING on", "GET {b}7"] {
        tracker.ok(line);
    }
    seize(&cluster, 1);
    wait_for_keys(1);
    assert_eq!(tracker.read().unwrap().items()[0].text(), "invalidate");

    seize(&cluster, 0);
    fill(&mut conn);
    wait_for_keys(KEYS + 1);
    conn.ok("CLUSTER FLUSHSLOT 3300");
    wait_for_keys(1);

    // The pause delays the removal until the slot has returned.
    fill(&mut conn);
    conn.ok("CLIENT PAUSE 600000 WRITE");
    seize(&cluster, 1);
    cluster.nodes[1].pause();
    conn.ok("CLUSTER BUMPEPOCH");
    conn.ok("CLUSTER DELSLOTS 3300");
    conn.ok("CLUSTER ADDSLOTS 3300");
    assert_eq!(conn.ok("DBSIZE").int(), KEYS as i64 + 1);
    conn.ok("CLIENT UNPAUSE");
    let again: String = (0..100).map(|n| format!(" {{b}}{n} 2")).collect();
    assert_eq!(conn.ok(&format!("MSETNX{again}")).int(), 1);
    wait_for_keys(101);
    assert_eq!(info_number(&mut conn, "sync_full"), 1);
}

#[test]
fn a_slot_is_not_given_away_under_a_write() {
    let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[], &[]);
    let (mut admin, mut writer) = (cluster.nodes[0].conn(), cluster.nodes[0].conn());
    let keys = (0..).map(|n| format!("k{n}")).filter(|key| cluster.slots(0).contains(&slot_of(key.as_bytes())));
    for (round, key) in keys.take(100).enumerate() {
        admin.send(&["CLUSTER", "SETSLOT", &slot_of(key.as_bytes()).to_string(), "NODE", &cluster.ids[1]]).unwrap();
        // Varies when the write arrives.
        for _ in 0..round % 4 {
            writer.ok("PING");
        }
        let (written, given) = (writer.argv(&["SET", &key, "1"]), admin.read().unwrap());
        assert!(written.is_error() != given.is_error(), "{key}: {written:?}, {given:?}");
    }
}

/// Makes the first node lose slot 3300 during CLIENT PAUSE, which blocks the removal. Returns the pausing connection.
fn lose_slot_during_pause(cluster: &Cluster) -> Conn {
    let mut conn = cluster.nodes[0].conn();
    fill(&mut conn);
    assert_eq!(conn.ok("WAIT 1 0").int(), 1);
    conn.ok("CLIENT PAUSE 600000 WRITE");
    seize(cluster, 1);
    conn
}

/// Opens the slot of `key` for import on the first node and writes the key there, as MIGRATE would.
fn import_key(cluster: &Cluster, key: &str) {
    let mut conn = cluster.nodes[0].conn();
    conn.ok(&format!("CLUSTER SETSLOT {} IMPORTING {}", slot_of(key.as_bytes()), cluster.ids[1]));
    conn.ok("ASKING");
    conn.ok(&format!("SET {key} 1"));
    assert_eq!(conn.ok("WAIT 1 0").int(), 1);
}

/// Promotes the replica with `command` and asserts that `key` is all it has once any removal has ended.
#[track_caller]
fn promote_and_expect_only(cluster: &Cluster, command: &str, key: &str) {
    let (replica, mut conn) = (&cluster.nodes[2], cluster.nodes[2].conn());
    conn.ok(command);
    wait_until("the replica is promoted", || !replica.info().is_replica());
    for slot in [3300, slot_of(key.as_bytes())] {
        // This waits for the removal. It fails harmlessly if the node owns the slot.
        conn.cmd(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.ids[1]));
    }
    assert_eq!(conn.ok("KEYS *").items(), [Reply::Bulk(key.into())]);
}

/// Waits until the replica has received a repetition of the removal's note, the only traffic of a paused primary.
fn wait_for_removal_note(cluster: &Cluster) {
    let replica = &cluster.nodes[2];
    wait_until("the replica knows the owner", || line_of(replica, &cluster.ids[1]).contains(" 3300 "));
    wait_until("the link is up", || replica.info().link_up());
    let offset = cluster.nodes[0].info().offset();
    wait_until("the note has arrived", || replica.info().offset() > offset);
}

const NO_PINGS: (&str, &str) = ("repl-ping-replica-period", "50");

#[track_caller]
fn assert_lists_only_f(conn: &mut Conn) {
    let key = Reply::Bulk(b"f".to_vec());
    let keys = Reply::Array(vec![key.clone()]);
    for (line, expected) in [
        ("DBSIZE", Reply::Int(1)),
        ("SCAN 0 COUNT 100000", Reply::Array(vec![Reply::Bulk(b"0".to_vec()), keys.clone()])),
        ("KEYS *", keys),
        ("RANDOMKEY", key),
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Int(0)),
        ("CLUSTER GETKEYSINSLOT 3300 1", Reply::Array(Vec::new())),
    ] {
        assert_eq!(conn.ok(line), expected, "{line}");
        assert_eq!(conn.ok(&format!("EVAL_RO return(redis.call(unpack(ARGV))) 0 {line}")), expected, "script: {line}");
        let [.., replies] = ["MULTI", line, "EXEC"].map(|line| conn.ok(line));
        assert_eq!(replies.items(), [expected], "block: {line}");
    }
}

#[test]
fn a_lost_slots_keys_are_hidden_before_their_removal() {
    let mut cluster = Cluster::start(&[Kind::Basalt(3), Kind::Basalt(1)], &[Kind::Basalt(1)], &[NO_PINGS]);
    cluster.nodes[0].conn().ok("SET f stays");
    lose_slot_during_pause(&cluster);
    let mut on_each_shard = [(); 3].map(|()| cluster.nodes[0].conn());
    on_each_shard.iter_mut().for_each(assert_lists_only_f);
    for restarts in [false, true] {
        if restarts {
            cluster.nodes[2].stop();
            restart(&mut cluster.nodes[2]);
        }
        let replica = &cluster.nodes[2];
        wait_until("the replica hides the keys", || replica.conn().cmd("DBSIZE") == Reply::Int(1));
        assert_lists_only_f(&mut replica.conn());
        assert_eq!(tagged_keys(replica), KEYS as i64);
    }
}

#[test]
fn a_promoted_replica_removes_the_keys_of_lost_slots_but_not_imported_ones() {
    for (restarts, crashes) in [(false, false), (true, false), (false, true)] {
        let directives = [("appendonly", "yes"), ("appendfsync", "always"), NO_PINGS];
        let mut cluster = Cluster::start(&[Kind::Basalt(3), Kind::Basalt(1)], &[Kind::Basalt(2)], &directives);
        let imported = cluster.key_of(1);
        import_key(&cluster, &imported);
        lose_slot_during_pause(&cluster);
        if restarts {
            cluster.nodes[2].stop();
            restart(&mut cluster.nodes[2]);
        }
        if restarts || crashes {
            wait_for_removal_note(&cluster);
        }
        if crashes {
            cluster.nodes[0].kill();
        }
        assert_eq!(tagged_keys(&cluster.nodes[2]), KEYS as i64);
        let command = if crashes { "CLUSTER FAILOVER TAKEOVER" } else { "CLUSTER FAILOVER" };
        promote_and_expect_only(&cluster, command, &imported);
    }
}

#[test]
fn a_promoted_replica_keeps_the_keys_of_an_import_closed_with_stable() {
    let cluster = Cluster::start(&[Kind::Basalt(2); 2], &[Kind::Basalt(1)], &[]);
    // The slot has been through a removal, whose end the replica must have noted.
    fill(&mut cluster.nodes[0].conn());
    seize(&cluster, 1);
    import_key(&cluster, "b");
    let is_open = || line_of(&cluster.nodes[2], &cluster.ids[2]).contains("-<-");
    wait_until("the replica knows the open slot", is_open);
    cluster.nodes[0].conn().ok("CLUSTER SETSLOT 3300 STABLE");
    wait_until("the replica knows that it is closed", || !is_open());
    promote_and_expect_only(&cluster, "CLUSTER FAILOVER", "b");
}

#[test]
fn a_promoted_replica_keeps_imported_keys_after_missed_heartbeats() {
    let mut cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &[]);
    let (imported, mut conn) = (cluster.key_of(1), cluster.nodes[2].conn());
    conn.ok("DEBUG DROP-CLUSTER-PACKET-FILTER -2");
    import_key(&cluster, &imported);
    cluster.nodes[0].kill();
    assert!(!line_of(&cluster.nodes[2], &cluster.ids[2]).contains("-<-"));
    promote_and_expect_only(&cluster, "CLUSTER FAILOVER TAKEOVER", &imported);
}

#[test]
fn a_replica_that_missed_the_end_of_a_removal_keeps_later_imports() {
    let directives = [NO_PINGS, ("repl-backlog-size", "16384")];
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &directives);
    let (mut conn, replica) = (lose_slot_during_pause(&cluster), &cluster.nodes[2]);
    wait_for_removal_note(&cluster);
    // A wrong password keeps the replica away until it needs a full sync.
    replica.set("masterauth", "wrong");
    conn.ok("CLIENT KILL TYPE replica");
    conn.ok("CLIENT UNPAUSE");
    conn.ok(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.ids[1]));
    conn.argv(&["SET", "f", &"x".repeat(2 << 20)]);
    for line in ["DEL f", "ASKING", "SET b 1", "CLUSTER SETSLOT 3300 STABLE"] {
        conn.ok(line);
    }
    replica.set("masterauth", "");
    wait_until("the replica has resynchronised", || replica.info().link_up() && tagged_keys(replica) == 1);
    assert_eq!(info_number(&mut conn, "sync_full"), 2);
    promote_and_expect_only(&cluster, "CLUSTER FAILOVER", "b");
}

#[test]
fn a_restarted_replica_ignores_an_unfinished_import_in_its_append_only_file() {
    let start = |directives: &[(&str, &str)]| start_node(Kind::Basalt(1), directives);
    let target = start(&[("save", "3600 1"), ("cluster-failover-on-sigterm", "no")]);
    let mut cluster = Cluster::of(vec![target, start(&[]), start(&[("appendonly", "yes")])], 2);
    let (key, mut source) = (cluster.key_of(1), cluster.nodes[1].conn());
    let slot = slot_of(key.as_bytes());
    source.ok("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", cluster.ids[0]));
    await_state(&cluster.nodes[1], "waiting-to-pause");
    // A snapshot does not record the import, so the restarted target never logs its end.
    cluster.nodes[0].stop();
    restart(&mut cluster.nodes[0]);
    wait_until("the target serves", || cluster_info(&cluster.nodes[0], "cluster_state") == "ok");
    import_key(&cluster, &key);
    cluster.nodes[0].conn().ok(&format!("CLUSTER SETSLOT {slot} STABLE"));
    cluster.nodes[2].stop();
    restart(&mut cluster.nodes[2]);
    let replica = &cluster.nodes[2];
    wait_until("the link is up", || replica.info().link_up());
    wait_until("the replica does not hide the key", || replica.conn().cmd("DBSIZE") == Reply::Int(1));
    promote_and_expect_only(&cluster, "CLUSTER FAILOVER TAKEOVER", &key);
}

#[test]
fn a_client_cannot_forge_the_note_of_a_removal() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &[]);
    let (imported, mut conn) = (cluster.key_of(1), cluster.nodes[0].conn());
    import_key(&cluster, &imported);
    conn.ok(&format!("CLUSTER SETSLOT {} STABLE", slot_of(imported.as_bytes())));
    let note = "removing-slots:0-16383";
    let script = "redis.call('SET', KEYS[1], 1) redis.call('PING', ARGV[1]) redis.call('DEL', KEYS[1])";
    assert!(!conn.argv(&["EVAL", script, "1", "f", note]).is_error());
    let ping = format!("PING {note}");
    for line in [&ping, "MULTI", "SET f 1", &ping, "DEL f", "EXEC"] {
        conn.ok(line);
    }
    promote_and_expect_only(&cluster, "CLUSTER FAILOVER", &imported);
}

#[test]
fn a_promoted_replica_keeps_keys_whose_import_began_during_its_stall() {
    let mut cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &[]);
    let (imported, mut conn) = (cluster.key_of(1), cluster.nodes[0].conn());
    let import = format!("CLUSTER SETSLOT {} IMPORTING {}", slot_of(imported.as_bytes()), cluster.ids[1]);
    cluster.nodes[2].pause();
    // The primary replaces a link that stays silent. On the new one it cannot report the import before an answer.
    conn.ok(&format!("DEBUG CLUSTERLINK KILL TO {}", cluster.ids[2]));
    conn.ok(&import);
    conn.ok("ASKING");
    conn.ok(&format!("SET {imported} 1"));
    conn.ok("CONFIG SET cluster-node-timeout 500");
    wait_until("the replica is suspected", || line_of(&cluster.nodes[0], &cluster.ids[2]).contains("fail"));
    cluster.nodes[0].kill();

    let replica = &cluster.nodes[2];
    replica.resume();
    replica.set("cluster-node-timeout", "500");
    wait_until("the primary is suspected", || line_of(replica, &cluster.ids[0]).contains("fail"));
    let mut conn = replica.conn();
    conn.ok("CLUSTER FAILOVER TAKEOVER");
    // This waits for any removal of the slot's keys.
    conn.ok(&import);
    assert_eq!(conn.ok("KEYS *").items(), [Reply::Bulk(imported.into_bytes())]);
}

#[test]
fn a_redis_replica_takes_over_after_the_removal() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Redis], &[]);
    let mut conn = lose_slot_during_pause(&cluster);
    cluster.nodes[2].conn().ok("CLUSTER FAILOVER");
    wait_until("the primary has the request", || cluster.nodes[0].log().contains("Manual failover requested"));
    conn.ok("CLIENT UNPAUSE");
    wait_for_promotion(&cluster.nodes[2], "f");
    assert_eq!(tagged_keys(&cluster.nodes[2]), 0);
}

#[test]
fn a_slot_is_opened_for_import_only_after_its_removal() {
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[Kind::Basalt(1)], &[]);
    let (mut conn, mut importer) = (lose_slot_during_pause(&cluster), cluster.nodes[0].conn());
    importer.send(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &cluster.ids[1]]).unwrap();
    wait_until("the command has arrived", || conn.ok("CLIENT LIST").text().contains("cmd=cluster|setslot"));
    conn.ok("CLUSTER SAVECONFIG");
    assert!(!line_of(&cluster.nodes[0], &cluster.ids[0]).contains("-<-"));
    conn.ok("CLIENT UNPAUSE");
    assert_eq!((importer.read().unwrap().text().as_str(), tagged_keys(&cluster.nodes[0])), ("OK", 0));
}

#[test]
fn a_removal_waits_for_a_long_script_without_stalling_other_clients() {
    const LIBRARY: &str = "#!lua name=lib\nredis.register_function('endless', function() while true do end end)";
    let cluster = Cluster::start(&[Kind::Basalt(1); 2], &[], &[("busy-reply-threshold", "600000")]);
    let (mut conn, mut runner) = (cluster.nodes[0].conn(), cluster.nodes[0].conn());
    fill(&mut conn);
    conn.argv(&["FUNCTION", "LOAD", LIBRARY]);
    runner.send(&["FCALL", "endless", "1", "{f}script"]).unwrap();
    wait_until("the script is long", || !conn.ok("FUNCTION STATS").items()[1].is_nil());
    seize(&cluster, 1);
    (1..=20).for_each(|count| assert_eq!(conn.ok("INCR {f}other").int(), count));
    conn.ok("FUNCTION KILL");
    wait_until("the keys are gone", || tagged_keys(&cluster.nodes[0]) == 0);
}

#[test]
fn writes_that_are_running_when_their_slot_is_lost_are_not_acknowledged() {
    // DBSIZE makes the script lock the whole node, so it cannot be rolled back. It ends when its slot is lost.
    const SCRIPT: &str = "redis.call('DBSIZE') for _, key in ipairs(ARGV) do redis.call('SET', key, 1) end \
                          while not redis.pcall('SET', KEYS[1], 1).err do for _ = 1, 100000 do end end return 'done'";
    let cluster = Cluster::start(&[Kind::Basalt(2); 2], &[], &[("busy-reply-threshold", "1")]);
    // Each case: the command before the script if it runs in a block, the script's argument, and the expected reply.
    let cases = [
        (Some("INCR {b}counter"), None, Some("MOVED 3300")),
        (None, None, Some("MOVED 3300")),
        (None, Some("f"), Some("ERR This node lost a slot")),
        (Some("GET {b}large"), None, None),
    ];
    for (before, other_key, expected) in cases {
        let (loser, mut conn) = (&cluster.nodes[0], cluster.nodes[0].conn());
        let slow_scripts = || loser.log().matches("Slow script").count();
        let earlier = slow_scripts();
        conn.ok("SETRANGE {b}large 2000000 x");
        let script: Vec<&str> = ["EVAL", SCRIPT, "1", "b"].into_iter().chain(other_key).collect();
        if let Some(command) = before {
            conn.ok("MULTI");
            conn.ok(command);
            conn.argv(&script);
            conn.send(&["EXEC"]).unwrap();
        } else {
            conn.send(&script).unwrap();
        }
        wait_until("the script runs", || slow_scripts() > earlier);
        seize(&cluster, 1);
        match (conn.read(), expected) {
            (Ok(reply), Some(start)) => assert!(reply.is_error() && reply.text().starts_with(start), "{reply:?}"),
            (reply, _) => assert!(reply.is_err() && expected.is_none(), "{before:?}"),
        }
        // The script's locks outlast its reply for a moment, and commands get BUSY meanwhile.
        wait_until("the keys are gone", || !loser.conn().cmd("DBSIZE").is_error() && tagged_keys(loser) == 0);
        seize(&cluster, 0);
    }
}

#[test]
fn every_kind_of_move_stops_a_copying_tool_but_no_replica() {
    let by_key = |cluster: &Cluster| {
        cluster.nodes[1].conn().ok(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", cluster.ids[0]));
        cluster.nodes[0].conn().ok(&format!("MIGRATE 127.0.0.1 {} {{b}}list 0 60000", cluster.nodes[1].port));
    };
    let moves: [fn(&Cluster); 3] = [|cluster| begin(cluster, 0), |cluster| seize(cluster, 1), by_key];
    for move_key in moves {
        let cluster = Cluster::start(&[Kind::Basalt(2), Kind::Basalt(1)], &[Kind::Basalt(1)], &[]);
        let mut conn = cluster.nodes[0].conn();
        let tool = CopyingTool::attach(cluster.nodes[0].conn(), &mut conn);
        let replica_keys = || stored_keys(&cluster.nodes[2].conn().ok("INFO keyspace"));
        conn.ok("RPUSH {b}list item");
        wait_until("the replica has the key", || replica_keys() == 1);
        move_key(&cluster);
        tool.assert_stopped("{b}list", 1);
        wait_until("the replica has deleted the key", || replica_keys() == 0);
        assert_eq!(info_number(&mut conn, "sync_full"), 2);
    }
}
