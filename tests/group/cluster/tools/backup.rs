//! `basalt backup` and `basalt restore` for groups and clusters.

use super::{KEYS, PATIENT, Tool, assert_fails, assert_says, count_to, create_line, fields, run};
use crate::common::server::TempDir;
use crate::common::wait_until;
use crate::group::cluster::scene::{Scene, Stage};
use crate::group::support::{Cluster, Group};
use std::fs;

/// The manual's user for backups.
const BACKUP_USER: &str = "backup on >secret +info +cluster|nodes +acl|list +replconf +sync";

fn line(tool: &str, folder: &TempDir, group: &Group) -> String {
    format!("{tool} {} {}", folder.path().join("backup").display(), group[group.primary()].address)
}

#[test]
fn three_groups_are_restored_into_two_and_one_through_failovers() {
    let (mut source, folder) = (Cluster::start(3, &[PATIENT, ("user", BACKUP_USER)]), TempDir::new());
    count_to(&source, 1);
    source[1].others(3).into_iter().for_each(|member| drop(source[1][member].conn().ok("ACL SETUSER former on")));
    let (password, old) = (folder.path().join("password"), source[0].settle());
    fs::write(&password, "secret").unwrap();
    source[0][old].set("repl-diskless-sync-delay", "1000");
    let login = format!("--user backup --pass-file {}", password.display());
    let tool = Tool::start(&format!("{} {login}", line("backup", &folder, &source[0])));
    wait_until("another group is saved", || folder.path().join("backup/part-2.rdb").exists());
    source[0][old].kill();
    assert_says(&tool.finish(0), "complete: 100 keys");
    drop(source);

    let mut target = Cluster::start(2, &[PATIENT]);
    let old = target[1].settle();
    target.conn(1).ok("CLIENT PAUSE 100000 WRITE");
    let tool = Tool::start(&line("restore", &folder, &target[1]));
    wait_until("the restore begins", || tool.output().contains("Plan"));
    target[1][old].kill();
    assert_says(&tool.finish(0), "user 'former' differs");
    count_to(&target, 2);
    (0..3).for_each(|member| assert_eq!(target[0][member].conn().ok("ACL USERS").items().len(), 2));
    drop(target);

    let group = Group::start(3, &[PATIENT, ("group-replicate-acl", "yes")]);
    let replica = &group[group.others(group.settle())[0]];
    run(&format!("restore {}/backup {}", folder.path().display(), replica.address));
    assert_eq!(group[group.primary()].conn().ok("DBSIZE").int(), KEYS as i64);
    group[group.primary()].conn().ok("AUTH backup secret");
}

#[test]
fn a_restore_leaves_a_frozen_primary_once_it_is_replaced() {
    let mut group = Group::start(3, &[PATIENT]);
    let old = group.settle();
    group[old].conn().ok("CLIENT PAUSE 100000 WRITE");
    let tool = Tool::start(&format!("restore tests/upgrade/backup-1 {} --timeout 1000", group[old].address));
    wait_until("the restore waits", || group[old].conn().ok("INFO clients").text().contains("blocked_clients:1"));
    group[old].pause();
    assert_says(&tool.finish(0), "has been replaced");
    group[old].kill();
    assert_eq!(group[group.primary()].conn().ok("GET key").text(), "value");
}

#[test]
fn a_backup_at_any_stage_of_a_transfer_has_each_key_once() {
    let mut scene = Scene::start(&[]);
    for stage in Stage::ALL {
        let folder = TempDir::new();
        scene.reach(stage);
        let tool = Tool::start(&line("backup", &folder, &scene.cluster[0]));
        wait_until("the backup begins", || tool.output().contains("Saved"));
        scene.finish();
        let keys: i64 = (0..2).map(|group| scene.ok(group, "DBSIZE").int()).sum();
        tool.finish(0);
        (0..2).for_each(|group| drop(scene.ok(group, "FLUSHALL")));
        assert_says(&run(&line("restore", &folder, &scene.cluster[0])), &format!("restore {keys} keys"));
        scene.check();
    }
}

#[test]
fn a_lost_group_gets_its_slots_and_keys_back() {
    let (mut cluster, folder) = (Cluster::start(3, &[PATIENT]), TempDir::new());
    count_to(&cluster, 1);
    run(&line("backup", &folder, &cluster[0]));
    let (ranges, keys) = (fields(&cluster, "ranges"), cluster.conn(2).ok("DBSIZE").int());
    cluster.conn(0).ok("FLUSHALL");
    (0..3).for_each(|member| cluster[2][member].kill());
    for member in 0..3 {
        cluster[2][member].wipe();
        cluster[2][member].start();
    }
    cluster[2].settle();
    assert_fails(&create_line(&cluster, "--wait 1"), "--replace-lost");
    assert_says(&run(&create_line(&cluster, "--replace-lost")), &format!("--slots {}\n", ranges[2]));
    assert_eq!(fields(&cluster, "ranges"), ranges);
    let restore = line("restore", &folder, &cluster[1]);
    assert_fails(&restore, "'g1' already has");
    run(&format!("{restore} --slots {}", ranges[2]));
    assert_eq!([0, 2].map(|group| cluster.conn(group).ok("DBSIZE").int()), [0, keys]);
    run(&format!("{restore} --slots {}", ranges[0]));
    count_to(&cluster, 2);
}
