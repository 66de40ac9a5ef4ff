//! Restarts of several or all members, and recovery when a majority has lost its data.

use super::writers::Writers;
use super::{SAVES, assert_refused, end_all, kill_all, on_primary, start, start_all, wait_for_problem};
use crate::common::{Rng, seed, wait_until};
use crate::group::support::{DURABLE, Group};

/// Restarts a replica without its data, and returns when its full sync has begun.
fn begin_full_sync(group: &mut Group) {
    let primary = group.settle();
    let replica = group.others(primary)[0];
    let syncs = group[primary].info().number("sync_full");
    group[replica].kill();
    group[replica].lose_data();
    group[replica].start();
    wait_until("the full sync has begun", || group[primary].info().number("sync_full") > syncs);
}

/// Writes so much that a snapshot is not done at once.
fn fill(group: &Group) {
    let (mut conn, mut rng) = (group[group.primary()].conn(), Rng::new(seed()));
    for key in 0..10 {
        assert!(!conn.argv(&[b"SET".to_vec(), format!("{key}").into_bytes(), rng.bytes(100_000)]).is_error());
    }
}

#[test]
fn killing_all_members_loses_nothing_with_appendfsync_always() {
    let mut group = start(&DURABLE);
    fill(&group);
    let writers = Writers::on(&group);
    let preludes: [fn(&mut Group); 4] = [
        |_| {},
        |group| _ = on_primary(group, "FAILOVER"),
        |group| (0..3).for_each(|member| _ = group[member].conn().cmd("BGREWRITEAOF")),
        begin_full_sync,
    ];
    for prelude in preludes {
        group.settle();
        writers.wait_for_progress();
        prelude(&mut group);
        kill_all(&mut group);
        start_all(&mut group);
    }
    group.settle();
    writers.assert_nothing_lost(&group);
}

#[test]
fn an_old_snapshot_does_not_stand_in_for_a_lost_append_only_file() {
    let mut group = start(&DURABLE);
    let member = group.others(group.settle())[0];
    group[member].conn().ok("SAVE");
    on_primary(&group, "SET key 1");
    kill_all(&mut group);
    std::fs::remove_dir_all(group[member].dir().join("appendonlydir")).expect("an append-only file");
    // The second start finds the append-only file that the first has made from the snapshot.
    for _ in 0..2 {
        group[member].start();
        wait_for_problem(&group[member], "may have lost writes");
        group[member].kill();
    }
    start_all(&mut group);
    assert_eq!(group[group.settle()].conn().ok("GET key").text(), "1");
}

#[test]
fn an_orderly_restart_of_all_members_loses_nothing() {
    for files in [SAVES, ("appendonly", "yes")] {
        let mut group = start(&[files]);
        let writers = Writers::on(&group);
        end_all(&mut group, libc::SIGTERM);
        start_all(&mut group);
        group.settle();
        writers.wait_for_progress();
        (0..3).for_each(|member| assert!(group[member].stop().success()));
        start_all(&mut group);
        writers.assert_nothing_lost(&group);
    }
}

#[test]
fn a_rolling_restart_needs_no_files() {
    let mut group = start(&[]);
    let writers = Writers::on(&group);
    for member in group.current() {
        assert!(group[member].stop().success());
        group[member].start();
        group.settle();
    }
    writers.assert_nothing_lost(&group);
}

#[test]
fn a_crash_of_the_primary_during_a_full_sync_loses_nothing() {
    let mut group = start(&DURABLE);
    fill(&group);
    let (writers, primary) = (Writers::on(&group), group.primary());
    begin_full_sync(&mut group);
    group[primary].kill();
    group[primary].start();
    group.settle();
    writers.assert_nothing_lost(&group);
}

#[test]
fn a_majority_without_its_data_stops_until_it_is_recovered() {
    let mut group = start(&[]);
    on_primary(&group, "SET key 1");
    assert_refused(&group[0], "GROUP RECOVER FORCE", "needs no recovery");
    wait_until("the last member has the write", || !group[2].conn().ok("GET key").is_nil());
    group[2].conn().ok("SAVE");
    kill_all(&mut group);
    start_all(&mut group);
    for member in group.current() {
        group.wait_for_field(member, "group_state", "no-quorum");
        wait_for_problem(&group[member], "Too few members are sure to have all acknowledged writes");
        wait_until("it has heard of the data of all", || {
            let problem = group[member].info().text("group_problem").to_owned();
            problem.matches("may have lost writes").count() == 3
        });
        assert_refused(&group[member], "GET key", "NOQUORUM");
    }
    assert_refused(&group[0], "GROUP RECOVER FORCE", &format!("{} has newer data", group[2].address));
    assert_refused(&group[2], "GROUP RECOVER", "Later acknowledged writes would be lost");
    assert_refused(&group[2], "SET key 2", "NOQUORUM");
    group[2].conn().ok("GROUP RECOVER FORCE");
    group.settle();
    assert_eq!(group[0].conn().ok("GET key").text(), "1");
}

#[test]
fn the_last_member_recovers_a_group_that_has_lost_two_volumes() {
    let mut group = start(&[]);
    let survivor = group.primary();
    on_primary(&group, "SET key 1");
    for member in group.others(survivor) {
        group[member].kill();
        group[member].wipe();
    }
    group.wait_for_field(survivor, "group_state", "no-quorum");
    assert_refused(&group[survivor], "GROUP RECOVER", "Make sure that these members are stopped");
    group[survivor].conn().ok("GROUP RECOVER FORCE");
    group.others(survivor).into_iter().for_each(|member| group[member].start());
    group.settle();
    assert_eq!(on_primary(&group, "GET key").text(), "1");
}

#[test]
fn an_asynchronous_group_continues_with_the_best_data() {
    let mut group = start(&[("durability", "async")]);
    on_primary(&group, "SET key 1");
    wait_until("the last member has the write", || !group[2].conn().ok("GET key").is_nil());
    group[2].conn().ok("SAVE");
    kill_all(&mut group);
    // Two members elect a primary without waiting for the third, so the one with data must be among them.
    [2, 0, 1].into_iter().for_each(|member| group[member].start());
    group.settle();
    assert_eq!(on_primary(&group, "GET key").text(), "1");
}

#[test]
fn a_member_on_a_full_disk_starts_when_there_is_room() {
    let mut group = start(&DURABLE);
    on_primary(&group, "SET key 1");
    group[0].kill();
    let mut server = group[0].launch().through(&["prlimit", "--fsize=0:unlimited"]).spawn();
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert!(server.running());
    on_primary(&group, "SET key 2");
    let room = ["--fsize=unlimited".to_owned(), format!("--pid={}", server.pid())];
    assert!(std::process::Command::new("prlimit").args(room).status().unwrap().success());
    group.wait_for_field(group.primary(), "group_redundant", "1");
    wait_until("the member serves", || server.conn().cmd("GET key").text() == "2");
}
