//! A cluster after the loss of a majority, of data, of a whole group, or of the saved routes.

use super::scene::{MOVING, Scene, Stage};
use crate::common::{Conn, WAIT_TIMEOUT, skip, slot_of, tool, wait_until};
use crate::group::support::{Cluster, DURABLE, Group, Member, Route};
use std::time::Instant;
use std::{fs, iter, thread};

/// Forces a recovery on the first running member that accepts it.
#[track_caller]
fn recover(group: &Group) {
    wait_until("a member recovers the group", || {
        let mut running = group.current().into_iter().filter(|&member| group[member].is_up());
        running.any(|member| !group[member].conn().cmd("GROUP RECOVER FORCE").is_error())
    });
}

#[test]
fn a_group_without_a_majority_takes_down_only_its_slots() {
    let mut scene = Scene::start(&DURABLE);
    scene.reach(Stage::Closed);
    let survivor = scene.cluster[1].primary();
    let others = scene.cluster[1].others(survivor);
    others.iter().for_each(|&member| scene.cluster[1][member].kill());
    scene.cluster[1].wait_for_field(survivor, "group_state", "no-quorum");
    let reply = scene.cluster[1][survivor].conn().cmd(&format!("INCR {}", scene.staying_key(1)));
    assert!(reply.text().starts_with("CLUSTERDOWN"), "{reply:?}");
    scene.wait_for(0, "none");
    scene.ok(0, &format!("INCR {}", scene.staying_key(0)));
    scene.ok(0, &format!("GET {}", scene.moving_key()));
    others.iter().for_each(|&member| scene.cluster[1][member].start());
    assert!(!scene.finish());
}

#[test]
fn a_source_that_is_recovered_from_before_given_does_not_take_its_slots_back() {
    let mut scene = Scene::start(&DURABLE);
    scene.reach(Stage::Copy);
    let stale = scene.cluster[0].others(scene.cluster[0].primary())[0];
    let mut conn = scene.cluster.conn(0);
    conn.ok(&format!("INCR {}", scene.staying_key(0)));
    conn.ok("WAITAOF 1 2 0");
    scene.cluster[0][stale].kill();
    scene.release();
    scene.wait_for(0, "none");
    let key = scene.moving_key();
    assert_eq!(scene.ok(1, &format!("DEL {key}")).int(), 1);
    scene.expect_empty(|slot| slot == slot_of(key.as_bytes()));

    scene.set_routes_from(1, Route::Blackholed);
    let group = &mut scene.cluster[0];
    for member in group.others(stale) {
        group[member].kill();
        group[member].wipe();
    }
    group[stale].start();
    recover(group);
    group.others(stale).into_iter().for_each(|member| group[member].start());
    group.settle();
    scene.assert_refused(0, &format!("GET {key}"), "CLUSTERDOWN");
    assert!(scene.finish());
}

#[test]
fn all_groups_are_recovered_after_a_power_loss_without_data_files() {
    let mut scene = Scene::start(&[]);
    scene.reach(Stage::Given);
    scene.kill_all();
    scene.cluster[0].network().heal();
    scene.on_members(&[0, 1], Member::start);
    scene.cluster.groups.iter().for_each(recover);
    scene.expect_empty(|_| true);
    scene.finish();
    scene.reach(Stage::Copy);
    assert!(scene.finish());
}

/// Loses a group after Given. The other one has all keys of the moving slots, and keeps them.
fn forget(lost: usize) {
    let mut scene = Scene::start(&DURABLE);
    let (kept, command) = (1 - lost, format!("CLUSTER GROUPS FORGET g{lost}"));
    scene.assert_refused(kept, &format!("{command} FORCE"), "is up");
    scene.reach(Stage::Given);
    let (slots, key) = (scene.cluster.share(lost), scene.staying_key(lost));
    scene.on_members(&[lost], Member::kill);
    wait_until("the group is down", || scene.cluster.info(kept).number("cluster_groups_down") == 1);
    scene.assert_refused(kept, &command, "add FORCE");
    scene.cluster.ask_until_ok(kept, &format!("{command} FORCE"));
    scene.expect_empty(|slot| slots.contains(&slot) && !MOVING.contains(&slot));
    let group = scene.cluster.groups.remove(lost);
    scene.release();
    scene.check();

    let group = group.started();
    group.wait_for_field(group.primary(), "cluster_groups_state", "forgotten");
    assert!(group[group.primary()].conn().cmd(&format!("INCR {key}")).is_error());
    scene.check();
}

#[test]
fn a_target_keeps_the_prepared_keys_of_a_forgotten_source() {
    forget(0);
}

#[test]
fn a_source_keeps_the_keys_that_it_gave_to_a_forgotten_target() {
    forget(1);
}

#[test]
fn groups_find_each_other_after_a_power_loss_right_after_their_first_transfer() {
    let mut scene = Scene::start(&DURABLE);
    scene.kill_all();
    scene.on_members(&[0, 1], Member::start);
    scene.finish();
}

#[test]
fn a_restarted_member_knows_its_slots_from_the_first_command() {
    let mut cluster = Cluster::start(1, &[]);
    let replica = cluster[0].others(cluster[0].primary())[0];
    let member = &mut cluster[0][replica];
    for _ in 0..3 {
        member.stop();
        let address = member.address.clone();
        let ask = move || {
            Conn::try_open(&address).and_then(|mut conn| conn.send_raw(b"GET a\r\n").and_then(|()| conn.read())).ok()
        };
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let first =
            thread::spawn(move || iter::repeat_with(ask).take_while(|_| Instant::now() < deadline).flatten().next());
        member.start();
        let reply = first.join().unwrap().expect("a reply");
        assert!(!reply.is_error() || !reply.text().contains("not served"), "{reply:?}");
    }
}

#[test]
fn a_hung_write_of_the_routes_only_delays_a_change() {
    let cluster = Cluster::prepare(2, &[]).started();
    let primary = cluster[1].primary();
    let Ok(hung) = cluster[1][primary].hang_threads(&["nodes-conf"]) else { return skip("hung threads need ptrace") };
    let cluster = cluster.joined();
    drop(hung);
    cluster.assert_ownership();
    wait_until("the log warns", || cluster[1][primary].log().contains("group.routes is still being written"));
}

#[test]
fn a_transfer_continues_without_the_saved_routes() {
    let mut scene = Scene::start(&DURABLE);
    for losers in [&[1][..], &[0, 1]] {
        scene.reach(Stage::Given);
        scene.on_members(&[0, 1], |member| {
            let routes = || fs::read_to_string(member.dir().join("group.routes")).unwrap_or_default();
            wait_until("the routes are saved", || routes().contains("g0") && routes().contains("g1"));
        });
        scene.kill_all();
        scene.on_members(losers, |member| fs::remove_file(member.dir().join("group.routes")).unwrap());
        scene.cluster[0].network().heal();
        scene.on_members(&[0, 1], Member::start);
        if losers.len() == 2 {
            scene.cluster.ask_until_ok(1, &format!("CLUSTER GROUPS JOIN {}", scene.primary(0).address));
        }
        assert!(scene.finish());
    }
}

/// Kills all nodes at each stage of a transfer and after its end. No key that was on disk before may be lost.
fn assert_saved_keys_survive(directives: &[(&str, &str)], persist: &str) {
    let mut scene = Scene::start(directives);
    for stage in Stage::ALL.map(Some).into_iter().chain([None]) {
        scene.write();
        for group in 0..2 {
            let mut conn = scene.cluster.conn(group);
            conn.ok(&format!("INCR {}", scene.staying_key(group)));
            wait_until("the keys are on disk", || !conn.cmd(persist).is_error());
        }
        scene.begin();
        match stage {
            Some(stage) => scene.advance(stage),
            None => assert!(scene.finish()),
        }
        scene.kill_all();
        scene.cluster[0].network().heal();
        scene.on_members(&[0, 1], Member::start);
        if directives != DURABLE {
            for group in &scene.cluster.groups {
                let sees_all =
                    |member: usize| group[member].info().text("group_problem").matches("has restarted").count() == 3;
                wait_until("the members can compare their data", || (0..3).all(sees_all));
                recover(group);
            }
        }
        scene.finish();
    }
}

#[test]
fn a_crash_at_any_stage_keeps_the_keys_of_the_snapshots() {
    assert_saved_keys_survive(&[("save", "3600 1")], "SAVE");
}

#[test]
fn a_crash_at_any_stage_keeps_the_keys_of_the_append_only_files() {
    assert_saved_keys_survive(&[("appendonly", "yes")], "WAITAOF 1 0 0");
    assert_saved_keys_survive(&DURABLE, "PING");
}

#[test]
fn a_target_that_cannot_save_takes_no_slots() {
    let mut scene = Scene::start(&[("save", "3600 1"), ("stop-writes-on-bgsave-error", "no")]);
    scene.write();
    let file = scene.primary(1).dir().join("dump.rdb");
    fs::remove_file(&file).and_then(|()| fs::create_dir(&file)).unwrap();
    scene.cluster.begin_move(0, 1, MOVING);
    scene.assert_aborted("cannot be saved");
    scene.cluster.move_slots(1, 0, scene.cluster.share(1));
    scene.check();
}

#[test]
fn an_emptied_group_is_not_ready_and_returns_by_itself_if_it_may() {
    let directives = [("group-timeout", "5000"), ("group-replicate-acl", "yes"), ("user", "former on >old")];
    let cluster = Cluster::prepare(2, &directives).started();
    cluster.conn(0).ok("ACL DELUSER former");
    let (sha, mut cluster) = (cluster.conn(0).argv(&["SCRIPT", "LOAD", "return 1"]).text(), cluster.joined());
    let library = "#!lua name=lib\nredis.register_function('f', function() return 2 end)";
    assert_eq!(cluster.conn(0).argv(&["FUNCTION", "LOAD", library]).text(), "lib");
    (0..3).for_each(|member| cluster[1][member].kill());
    for member in 0..3 {
        cluster[1][member].wipe();
        cluster[1][member].start();
    }
    cluster[1].settle();
    let check = format!("--healthcheck -p {}", cluster[1][0].port);
    cluster[1].wait_for_field(0, "cluster_groups_miss_this_group", "1");
    tool::assert_fails(&check, "has lost its slots");
    cluster[1].set_on_all("cluster-replace-lost", "yes");
    cluster.assert_ownership();
    tool::run(&check);
    assert_eq!(cluster.conn(1).ok(&format!("EVALSHA {sha} 1 a")).int(), 1);
    assert_eq!(cluster.conn(1).ok("FCALL f 1 a").int(), 2);
    assert_eq!(cluster.conn(1).ok("ACL USERS").items().len(), 1);
}

#[test]
fn a_group_that_is_recovered_from_before_cluster_mode_keeps_only_its_own_slots() {
    let mut cluster = Cluster::prepare(2, &[("group-timeout", "5000"), ("save", "3600 1")]);
    (0..3).for_each(|member| cluster[0][member].configure("cluster-enabled", "no"));
    let mut cluster = cluster.started();
    cluster.conn(0).ok("MSET a old b old");
    cluster[0].settle();
    (0..3).for_each(|member| _ = cluster[0][member].stop());
    let files = ["group.state", "dump.rdb"]
        .map(|name| cluster[0][0].dir().join(name))
        .map(|path| (fs::read(&path).unwrap(), path));
    for member in 0..3 {
        cluster[0][member].configure("cluster-enabled", "yes");
        cluster[0][member].start();
    }
    let mut cluster = cluster.joined();
    cluster.conn(1).ok("SET a new");
    (0..3).for_each(|member| cluster[0][member].kill());
    (0..3).for_each(|member| cluster[0][member].wipe());
    files.iter().for_each(|(content, path)| fs::write(path, content).unwrap());
    cluster[0][0].start();
    recover(&cluster[0]);
    (1..3).for_each(|member| cluster[0][member].start());
    wait_until("the group stops serving", || cluster.conn(0).cmd("GET a").text().starts_with("CLUSTERDOWN"));
    cluster.ask_until_ok(0, "CLUSTER GROUPS REPLACE");
    cluster.assert_ownership();
    assert_eq!(["a", "b"].map(|key| cluster.router().run(&["GET", key]).unwrap().text()), ["new", "old"]);
}
